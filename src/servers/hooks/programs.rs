//! Runs the hook programs of `--server hooks=DIR`.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use chronik_core::{bootstrap::InitialConfig, node::Endpoints};
use chronik_providers::text;
use rustix::fs::{Access, access};
use serde::Serialize;
use serde_json::json;
use tokio::{process::Command, sync::watch, time::Instant};

use super::{
    contract::{ServerStatus, ServerStep, StepAction},
    status_link::now,
};
use crate::{
    error::{Fault, ServerRequestError},
    subprocess::{self, SubprocessError},
};

const MEMBERS: &str = "members";
const INITIALIZE: &str = "initialize";
/// A file that takes the place of `admit`. Its contents are ignored.
const JOINS_ITSELF: &str = "joins-itself";
pub(super) const SNAPSHOT: &str = "snapshot";
pub(super) const RESTORE: &str = "restore";
pub(super) const STORED_INDEX: &str = "stored-index";
const STEPS: [(StepAction, &str); 5] = [
    (StepAction::Add, "admit"),
    (StepAction::Remove, "remove"),
    (StepAction::Promote, "promote"),
    (StepAction::Handover, "handover"),
    (StepAction::Move, "move"),
];
/// Maximum size of a hook's output. A list of a hundred members with long names takes a tenth of this.
pub(super) const MAX_OUTPUT_BYTES: usize = 256 << 10;
/// Time that each founder leaves to the one before it to initialise the cluster.
const INITIALIZE_DELAY: Duration = Duration::from_secs(10);

/// A directory of hooks.
#[derive(Debug)]
pub(super) struct Programs {
    pub(super) dir: PathBuf,
    pub(super) own: Endpoints,
    timeout: Duration,
    /// The time at which the local server first waited to be initialised.
    uninitialized_since: watch::Sender<Option<Instant>>,
}

/// The JSON document on a hook's standard input.
#[derive(Serialize)]
struct Input<'a, T> {
    endpoints: &'a Endpoints,
    #[serde(flatten)]
    request: T,
}

/// Checks that `members` is executable, and also the optional programs that exist.
pub(super) fn check(dir: &Path) -> Result<(), String> {
    check_executable(&dir.join(MEMBERS))?;
    for (_, name) in STEPS {
        check_optional(&dir.join(name))?;
    }
    check_optional(&dir.join(INITIALIZE))
}

fn check_optional(path: &Path) -> Result<(), String> {
    if !path.exists() {
        return Ok(());
    }
    check_executable(path)
}

fn check_executable(path: &Path) -> Result<(), String> {
    let regular = fs::metadata(path).and_then(|metadata| text::require_regular(&metadata));
    let executable = regular.and_then(|()| Ok(access(path, Access::EXEC_OK)?));
    executable.map_err(|error| format!("hook {} is not executable: {error}", path.display()))
}

/// Checks the programs that only `--backup` uses.
pub fn check_snapshot_hooks(dir: &Path) -> Result<(), String> {
    for name in [SNAPSHOT, RESTORE, STORED_INDEX] {
        check_optional(&dir.join(name))?;
    }

    for (present, missing) in [(SNAPSHOT, RESTORE), (RESTORE, SNAPSHOT)] {
        if dir.join(present).exists() && !dir.join(missing).exists() {
            return Err(format!(
                "the hook `{present}` needs `{missing}`: add {}",
                dir.join(missing).display()
            ));
        }
    }
    Ok(())
}

fn program(action: StepAction) -> Option<&'static str> {
    STEPS
        .iter()
        .find(|(step, _)| *step == action)
        .map(|(_, name)| *name)
}

impl Programs {
    pub(super) fn new(dir: &Path, own: &Endpoints, timeout: Duration) -> Self {
        Self {
            dir: dir.to_owned(),
            own: own.clone(),
            timeout,
            uninitialized_since: Default::default(),
        }
    }

    /// Looks at the directory on each call, so a new hook takes effect at once.
    pub(super) fn supports(&self, action: StepAction) -> bool {
        program(action).is_some_and(|name| self.dir.join(name).exists())
    }

    pub(super) fn joins_itself(&self) -> bool {
        self.dir.join(JOINS_ITSELF).exists()
    }

    pub(super) async fn status(&self) -> Result<ServerStatus, ServerRequestError> {
        let output = self.run(MEMBERS, ()).await?;

        let invalid = |problem| self.error(MEMBERS, Fault::NotUnderstood(problem));
        let status: ServerStatus = text::decode(&output)
            .and_then(|json| Ok(serde_json::from_str(&json)?))
            .map_err(|error| invalid(error.to_string()))?;
        status.check().map_err(invalid)?;
        Ok(status)
    }

    pub(super) async fn apply(&self, step: &ServerStep) -> Result<(), ServerRequestError> {
        self.run(program(step.action).unwrap_or_default(), step)
            .await
            .map(drop)
    }

    /// Runs the `initialize` hook, if there is one and it is this founder's turn.
    pub(super) async fn initialize(
        &self,
        config: &InitialConfig,
    ) -> Result<(), ServerRequestError> {
        let numbered_founders = || (1u32..).zip(config.founders());
        let own_entry = numbered_founders().find(|(_, founder)| founder.endpoints == self.own);
        let Some((own_ordinal, _)) = own_entry else {
            return Ok(());
        };

        // The founders take turns in their order, `INITIALIZE_DELAY` apart, counted from this server's first wait. A
        // later one steps in if the cluster is still not initialised.
        let since = self.uninitialized_since.borrow().unwrap_or_else(now);
        self.uninitialized_since.send_replace(Some(since));
        let is_own_turn = since.elapsed() >= INITIALIZE_DELAY * (own_ordinal - 1);
        if !is_own_turn || !self.dir.join(INITIALIZE).exists() {
            return Ok(());
        }

        let mut founders = Vec::new();
        for (ordinal, founder) in numbered_founders() {
            founders.push(json!({
                "ordinal": ordinal,
                "name": founder.name,
                "endpoints": founder.endpoints,
            }));
        }
        let request = json!({"cluster_id": config.id(), "founders": founders});

        match self.run(INITIALIZE, request).await {
            // `Fault::Program` would count the server as down, although it has just answered. The hook's failure is
            // therefore reported as inconclusive.
            Err(ServerRequestError {
                fault: Fault::Program(why),
                ..
            }) => Err(self.error(INITIALIZE, Fault::NotUnderstood(why))),
            result => result.map(drop),
        }
    }

    /// Runs the hook `name` with `request` on its standard input, and returns its output.
    async fn run(
        &self,
        name: &str,
        request: impl Serialize,
    ) -> Result<Vec<u8>, ServerRequestError> {
        let input = serde_json::to_vec(&Input {
            endpoints: &self.own,
            request,
        })
        .expect("strings and numbers always serialise");
        let command = Command::new(self.dir.join(name));

        let fault = match subprocess::run(command, &input, self.timeout, MAX_OUTPUT_BYTES).await {
            Ok(output) => return Ok(output),
            // A slow hook says nothing about the server, so its timeout is reported as inconclusive.
            Err(SubprocessError::Late(timeout)) => {
                let timeout = humantime::format_duration(timeout);
                Fault::NotUnderstood(format!("it ran longer than --server-timeout {timeout}"))
            }
            // An exit with an error counts the server as down, unless its code is one of `INCONCLUSIVE_CODES`. A hook
            // that cannot start, or prints too much, is inconclusive too.
            Err(failure) => failure.into(),
        };
        Err(self.error(name, fault))
    }

    fn error(&self, name: &str, fault: Fault) -> ServerRequestError {
        ServerRequestError {
            place: self.dir.display().to_string(),
            path: format!("/{name}"),
            fault,
        }
    }
}
