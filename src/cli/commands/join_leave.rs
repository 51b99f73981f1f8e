//! Implements the `join`, `leave` and `health` commands.

use std::time::Duration;

use bytes::Bytes;
use clap::{ArgGroup, Args, ValueEnum};

use super::voters;
use crate::{
    api::{
        self,
        statefulset::StatefulSetStatus,
        status::{ClusterStatus, Progress, StatusProblem},
    },
    cli::{
        api_flags::ApiFlags,
        client::{Client, ClientError},
        error::CliError,
        output::{Outcome, Output},
    },
    escape::shown,
    servers::{LocalServerState, ServerFlag},
};

/// The flags of `join`.
#[derive(Debug, Args)]
pub struct JoinArgs {
    #[command(flatten)]
    at: ApiFlags,
    /// Gossip addresses of other agents, as ADDR or ADDR:PORT
    #[arg(required = true, value_name = "ADDR")]
    addrs: Vec<String>,
}

pub(crate) async fn join(args: JoinArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    let client = args.at.client()?;
    let request = api::JoinRequest { addrs: args.addrs };
    let response: api::JoinResponse = client.post("/v1/join", &request).await?;
    for result in &response.results {
        match &result.error {
            None => writeln!(output.out, "{} joined", result.addr)?,
            Some(error) => writeln!(output.out, "{} failed: {error}", result.addr)?,
        }
    }
    Ok(if response.joined > 0 { Outcome::Done } else { Outcome::Failed })
}

/// The flags of `leave`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("removal").args(["for_good", "if_scaled_down"])))]
pub struct LeaveArgs {
    #[command(flatten)]
    at: ApiFlags,
    /// Remove the local server from the server cluster before stopping
    ///
    /// The agent stops only once the server has been removed. Use this to decommission a host, never for a rolling
    /// restart.
    #[arg(long)]
    for_good: bool,
    /// Remove the local server only if its StatefulSet is being scaled down, and keep the agent running
    ///
    /// Use this as the server container's preStop hook. The agent needs --statefulset.
    #[arg(long)]
    if_scaled_down: bool,
    /// How long to wait for the server to be removed
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration, default_value = "10m", requires = "removal")]
    timeout: Duration,
}

pub(crate) async fn leave(args: LeaveArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    let client = args.at.client()?;
    let myself: api::LocalAgentInfo = client.get_json("/v1/self").await?;
    if args.if_scaled_down && !client.get_json::<StatefulSetStatus>("/v1/statefulset").await?.scaled_down {
        writeln!(output.out, "this pod is not being scaled down, so its server stays a member")?;
        return Ok(Outcome::Done);
    }
    let removes_server = args.for_good || args.if_scaled_down;
    if removes_server && myself.driver.is_none() {
        writeln!(
            output.err,
            "this agent does not manage its server's membership: start it with --server, or remove the server with \
             its own tool and then leave without --for-good"
        )?;
        return Ok(Outcome::Failed);
    }
    if removes_server && !voters::remove_local_server(&client, myself.id, args.timeout, output).await? {
        let timeout = humantime::format_duration(args.timeout);
        writeln!(
            output.err,
            "timed out after {timeout}: the agent keeps running, and its server is still a member"
        )?;
        return Ok(Outcome::TimedOut);
    }
    if args.if_scaled_down {
        writeln!(output.out, "the server has been removed from its cluster")?;
        return Ok(Outcome::Done);
    }
    client.post_bytes("/v1/leave", Bytes::new()).await?;
    writeln!(output.out, "the agent has left and is stopping")?;
    Ok(Outcome::Done)
}

/// The flags of `health`.
#[derive(Debug, Args)]
pub struct HealthArgs {
    #[command(flatten)]
    at: ApiFlags,
    /// Also check the local server. Use this for readiness or to pace a rolling change, not as a liveness probe
    #[arg(long = "for", value_enum)]
    what: Option<ServerHealthCheck>,
}

/// The additional server check that `health --for` performs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum ServerHealthCheck {
    /// The local server is a voter in the expected cluster, has a leader and has not stalled.
    Vote,
    /// In addition, all replicas have caught up and writes commit, so the next host may be stopped.
    Replicated,
    /// The local server is a voter or a learner and has caught up, the cluster has a leader, and all voters are up, so
    /// an instance refresh may terminate an old host.
    CaughtUp,
}

pub(crate) async fn health(args: HealthArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    let client = args.at.client()?;
    match args.what {
        Some(ServerHealthCheck::CaughtUp) => return check_caught_up(&client, output).await,
        Some(what) => return check_voter_health(&client, what, output).await,
        None => {}
    }
    let response = client.get("/livez", Duration::ZERO).await?;
    output.out.write_all(&response.body)?;
    Ok(Outcome::Done)
}

/// Checks that the local server is a voter and, if the agent has a driver, that it is healthy.
async fn check_voter_health(
    client: &Client,
    what: ServerHealthCheck,
    output: &mut Output<'_>,
) -> Result<Outcome, CliError> {
    let known = client.peek_bootstrap().await?;
    let info: api::Info = client.get_json("/v1/info").await?;
    let mut problems = Vec::new();
    if !(known.established && known.me.is_some_and(|me| me.voter)) {
        problems.push(
            "the local server is not a voter: \
                see `chronik-agent bootstrap` and `chronik-agent voters`"
                .to_owned(),
        );
    }
    if info.config.server.is_some() {
        problems.extend(server_problem(client.get_json("/v1/voters").await?, what, false));
        match client.get_json("/v1/status").await {
            // Older agents do not have this route.
            Err(ClientError::Refused { status: 404, .. }) => {}
            status => problems.extend(progress_problems(&status?, what)),
        }
    }
    report_health(&problems, "the local server is a voter", output)
}

/// Checks that the local server could take the place of a voter, and that the cluster can spare one.
async fn check_caught_up(client: &Client, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    let known = client.peek_bootstrap().await?;
    let myself: api::LocalAgentInfo = client.get_json("/v1/self").await?;
    let mut problems = Vec::new();
    let mut is_learner = false;
    if myself.driver.is_some() {
        let response: api::voters::VotersResponse = client.get_json("/v1/voters").await?;
        is_learner =
            response.voters.members.iter().any(|member| member.id == Some(myself.id) && !member.votes);
        problems.extend(server_problem(response, ServerHealthCheck::CaughtUp, is_learner));
    }
    let is_voter = known.established && known.me.is_some_and(|me| me.voter);
    if !is_voter && !is_learner {
        problems
            .push("the local server is neither a voter nor a learner: see `chronik-agent status`".to_owned());
    }
    let status: ClusterStatus = client.get_json("/v1/status").await?;
    problems.extend(progress_problems(&status, ServerHealthCheck::CaughtUp));
    let down =
        status.voters.iter().filter(|voter| !voter.available && voter.progress != Some(Progress::Stalled));
    problems.extend(down.map(|voter| format!("voter {} is not up", shown(&voter.name))));
    report_health(&problems, "the local server has caught up, and all voters are up", output)
}

/// Returns the reasons why the check fails although the servers respond.
///
/// A readiness probe ignores faults of the whole cluster, such as a full database. Failing on every host would cut off
/// the readers, and the operator who must free the space.
fn progress_problems(status: &ClusterStatus, what: ServerHealthCheck) -> Vec<String> {
    let is_readiness = what == ServerHealthCheck::Vote;
    let others = status.voters.iter().filter(|voter| !is_readiness && voter.name != status.node);
    let servers =
        others.map(|voter| (&voter.name, voter.progress)).chain([(&status.node, status.local_progress)]);
    let lagging = servers.filter_map(|(name, progress)| match progress {
        Some(Progress::Stalled) => {
            Some(format!("the server of {} responds, but does not replicate", shown(name)))
        }
        Some(Progress::Behind) if !is_readiness => {
            Some(format!("the server of {} lags behind the leader", shown(name)))
        }
        Some(_) | None => None,
    });
    let mut problems: Vec<_> = lagging.collect();
    if !is_readiness {
        problems.extend(
            (status.writable == Some(false)).then(|| "the cluster does not accept writes".to_owned()),
        );
        let unconfirmed = status.problems.iter().filter(|problem| problem.code == StatusProblem::UNCONFIRMED);
        problems.extend(unconfirmed.map(|problem| shown(&problem.message).into_owned()));
    }
    problems
}

/// Prints the problems and fails, or prints `healthy` if there are none.
fn report_health(problems: &[String], healthy: &str, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    if problems.is_empty() {
        writeln!(output.out, "{healthy}")?;
        return Ok(Outcome::Done);
    }
    writeln!(output.err, "{}", problems.join("\n"))?;
    Ok(Outcome::Failed)
}

/// Returns the reason why the local server is not a healthy member, if there is one.
fn server_problem(
    response: api::voters::VotersResponse,
    what: ServerHealthCheck,
    is_learner: bool,
) -> Option<String> {
    let voters = &response.voters;
    if !voters.answers || response.state == Some(LocalServerState::WrongCluster) {
        let cause = response.troubles.join("; ");
        return Some(if cause.is_empty() {
            "the server does not respond: see `chronik-agent self`".to_owned()
        } else {
            cause
        });
    }
    let is_leader_optional = |server: ServerFlag| server.kind().properties().is_status_optional;
    // An etcd learner that requires a login cannot name the leader, but it reports a problem if there is none.
    let has_leader = voters.leader.is_some() || is_learner && response.troubles.is_empty();
    if !has_leader && !voters.server.parse().is_ok_and(is_leader_optional) {
        return Some("the server has no leader: check that it can reach a majority of the voters".to_owned());
    }
    response
        .replication_pending
        .filter(|_| what != ServerHealthCheck::Vote)
        .map(|detail| format!("replication is not complete: {detail}"))
}
