//! `health`: checks the agent or its server once.

use std::time::Duration;

use chronik_core::{seats::RECHECK_TIMEOUT, string_enum::StringEnum as _};
use chronik_node::api::{
    self,
    health::{HealthCheck, HealthEvidence},
    status::ClusterStatus,
};
use clap::Args;
use hyper::StatusCode;

use super::members::enum_parser;
use crate::cli::{
    api_flags::ApiFlags,
    client::{Client, ClientError, KeepAlive},
    error::CliError,
    output::{Outcome, Output},
};

/// The flags of `health`.
#[derive(Debug, Args)]
pub(crate) struct HealthArgs {
    #[command(flatten)]
    at: ApiFlags,
    /// Also check the local server. Use this for readiness or to pace a rolling change, not as a liveness probe
    #[arg(long = "for", value_parser = enum_parser::<HealthCheck>())]
    what: Option<HealthCheck>,
}

/// Runs `health`. Without a condition, it checks only that the agent responds; with one, it checks the local server. A
/// failed check (`Failed`) and a failed request (an error) both exit with 1.
pub(crate) async fn run(args: HealthArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    let client = args.at.client()?;
    let Some(what) = args.what else {
        // The duration is the extra time allowed for a long poll, which this is not. The usual timeout applies.
        let response = client.get("/livez", Duration::ZERO).await?;
        output.out.write_all(&response.body)?;
        return Ok(Outcome::Done);
    };

    match evaluate(&client, what).await?.result {
        Ok(passed) => {
            writeln!(output.out, "{passed}")?;
            Ok(Outcome::Done)
        }
        Err(problems) => {
            writeln!(output.err, "{}", problems.join("\n"))?;
            Ok(Outcome::Failed)
        }
    }
}

/// The result of a health check, and the status from which it follows.
pub(super) struct Evaluation {
    pub(super) result: Result<&'static str, Vec<String>>,
    pub(super) status: ClusterStatus,
}

pub(super) async fn evaluate(
    client: &Client,
    what: HealthCheck,
) -> Result<Evaluation, ClientError> {
    let evidence = fetch_evidence(client).await?;
    let mut result = evidence.check(what);
    let status = evidence.status;

    // The status has the last results of the endpoint checks. The route has them run again.
    if result.is_ok() && !what.is_readiness() && status.copies.is_some() {
        let path = format!("/v1/health?for={}", what.word());
        match client.get(&path, RECHECK_TIMEOUT).await {
            Ok(_) => {}
            Err(ClientError::Refused { detail, status, .. })
                if status == StatusCode::SERVICE_UNAVAILABLE =>
            {
                result = Err(vec![detail]);
            }
            Err(error) => return Err(error),
        }
    }
    Ok(Evaluation { result, status })
}

/// Collects from the agent what the health conditions are judged on.
async fn fetch_evidence(client: &Client) -> Result<HealthEvidence, ClientError> {
    let client = client.clone().with_keep_alive(&KeepAlive::default());

    // A peek does not make the agent record that the server has been given its bootstrap decision.
    let known = client.peek_bootstrap().await?;
    let info: api::Info = client.get_json("/v1/info").await?;
    let myself: api::LocalAgentInfo = client.get_json("/v1/self").await?;

    // A driver polls the server of `--server`. `myself.driver` alone would miss one that has not polled yet.
    let has_driver = info.config.server.is_some() || myself.driver.is_some();
    let voters = if has_driver {
        Some(client.get_json("/v1/voters").await?)
    } else {
        None
    };
    let status = client.get_json("/v1/status").await?;

    let reason_codes = known.reasons.iter().map(|reason| reason.code.as_str());
    Ok(HealthEvidence {
        id: myself.id,
        // A surplus server is one that must wait because the cluster has enough voters.
        is_surplus: HealthEvidence::is_surplus(known.decision, reason_codes),
        is_voter: known.has_vote(client.voter_source().await?),
        report: myself.server,
        voters,
        status,
    })
}
