//! Gets this host's seat, for a command whose templates use it.

use std::collections::BTreeSet;

use chronik_core::seats::DataIdentity;
use chronik_servers::launch::{error::ExecError, template::SEAT_VARIABLES};
use serde::Deserialize as _;
use serde_json::Value;

use crate::cli::{
    client::{Client, ClientError},
    error::CliError,
    output::wait_progress::WaitProgress,
};

/// Without a data directory, `exec` could not report the creator's start.
const CREATE_NEEDS_DATA_DIR: ExecError = ExecError::Usage(
    "`create` needs the server's data directory, so that a lost disk makes no second cluster: \
     name it with --attest DIR",
);

/// The variables that describe a seat, as far as a command uses them.
#[derive(Debug, Default)]
pub(super) struct SeatVariables(BTreeSet<&'static str>);

impl SeatVariables {
    /// Selects them from the variables that the command's templates use, and that `--set` does not define.
    pub(super) fn among(undefined: &BTreeSet<String>) -> Self {
        let used = SEAT_VARIABLES
            .into_iter()
            .filter(|name| undefined.contains(*name));
        Self(used.collect())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Fails if the command needs more than a server without a known data directory can be told.
    pub(super) fn check_without_data_dir(&self) -> Result<(), ExecError> {
        if self.0.contains("create") {
            return Err(CREATE_NEEDS_DATA_DIR);
        }
        Ok(())
    }
}

/// Returns the values for a server whose start will be reported, or the reason why it must wait.
pub(super) async fn request(client: &Client) -> Result<Result<Value, String>, CliError> {
    match client.get_json("/v1/peers?launcher=true").await {
        Ok(answer) => Ok(Ok(answer)),
        Err(ClientError::Refused {
            status: 503,
            detail,
            ..
        }) => Ok(Err(detail)),
        Err(error) if error.is_transient() => Ok(Err(error.to_string())),
        Err(error) => Err(error.into()),
    }
}

/// Waits for a seat without taking part in the choice of the creator, and returns the values.
pub(super) async fn wait(
    client: &Client,
    waiting: &mut WaitProgress<'_, '_>,
) -> Result<Value, CliError> {
    Ok(waiting
        .retry(async || client.get_json("/v1/peers?look=true").await)
        .await?)
}

/// Returns the identity that the server's data has if it starts on this `answer` of `GET /v1/peers`.
pub(super) fn identity(answer: &Value) -> Option<DataIdentity> {
    DataIdentity::deserialize(answer).ok()
}

/// Adds the fields of an `answer` of `GET /v1/peers` to the `values` for templates.
pub(super) fn add_variables(answer: &Value, values: &mut Value) {
    for name in SEAT_VARIABLES {
        values[name] = answer[name].clone();
    }
}
