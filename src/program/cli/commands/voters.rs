//! Implements `voters`, which lists the server cluster's members and lets an operator change them.

mod list;
mod renew;

use std::time::{Duration, Instant};

use chronik_core::{bootstrap::ClusterId, escape::shown, node::NodeId};
use chronik_node::api::{
    self,
    status::ClusterStatus,
    voters::{
        Member, RecoverRequest, VoterChangeRequest, VoterChangeResponse, VoterChangeStatus, Voters,
    },
};
use chronik_os::clock::now;
use chronik_servers::{Recovery, ServerFlag};
use clap::{Args, Subcommand};

use crate::cli::{
    api_flags::ApiFlags,
    client::{Client, ClientError},
    confirm::ask_confirmation,
    error::CliError,
    output::{Format, Outcome, Output},
};

/// The interval between polls while a membership change is in progress.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The time allowed for the servers to elect a leader. Membership requests fail until there is one.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(10);

/// The flags of `voters`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct VotersArgs {
    /// The subcommand to run instead of listing the members
    #[command(subcommand)]
    act: Option<VotersSubcommand>,
    #[command(flatten)]
    at: ApiFlags,
    /// Output format
    #[arg(long, value_enum, default_value = "table")]
    format: Format,
}

/// The subcommands of `voters`.
#[derive(Debug, Subcommand)]
enum VotersSubcommand {
    /// Add a server to the cluster
    ///
    /// The server must have no data. It is promoted to voter once it has caught up.
    Add(VoterChangeArgs),
    /// Remove a member from the cluster
    ///
    /// The removal is refused if it would cause the loss of quorum or of data.
    Remove(VoterChangeArgs),
    /// Replace a voter with a waiting server
    ///
    /// The replacement can also be the same server with an empty data directory.
    Replace(VoterChangeArgs),
    /// Recover from permanent quorum loss by keeping a single server
    ///
    /// The kept server's data starts a cluster with one member, which the others then join. Run this command against that server's own agent.
    Recover(RecoverArgs),
    /// Give the seats of a permanently lost majority to the waiting hosts
    ///
    /// Use this where the agents keep the list of voters, as they do without --server. The cluster keeps its id, no data is deleted, and no host is told to create a cluster. Running it again, on any host, changes nothing.
    Renew(renew::RenewArgs),
}

/// The flags of `voters recover`.
#[derive(Debug, Args)]
struct RecoverArgs {
    #[command(flatten)]
    at: ApiFlags,
    /// Id or name of the agent whose server is kept
    #[arg(long, value_name = "NODE")]
    keep: String,
    /// Accept the loss of all writes that were not replicated to the kept server
    #[arg(long)]
    i_will_lose_data: bool,
    /// Proceed although unidentified programs answer at the addresses of most voters
    #[arg(long)]
    force: bool,
    /// Skip the confirmation prompt
    #[arg(long)]
    yes: bool,
    /// How long to wait for the kept server to become leader and sole member
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration, default_value = "2m")]
    timeout: Duration,
}

/// The flags of `voters add`, `voters remove` and `voters replace`.
#[derive(Debug, Args)]
struct VoterChangeArgs {
    #[command(flatten)]
    at: ApiFlags,
    /// Id or name of the agent or member
    #[arg(value_name = "NODE")]
    node: String,
    /// Skip the confirmation prompt
    #[arg(long)]
    yes: bool,
    /// How long to wait for the change to complete
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration, default_value = "2m")]
    timeout: Duration,
    /// Make the change even if it may lose the only current copy of some data
    #[arg(long)]
    i_will_lose_data: bool,
}

pub(crate) async fn run(args: VotersArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    match args.act {
        None => list::run(&args.at.client()?, args.format, output).await,
        Some(VotersSubcommand::Add(args)) => execute_change("add", args, output).await,
        Some(VotersSubcommand::Remove(args)) => execute_change("remove", args, output).await,
        Some(VotersSubcommand::Replace(args)) => execute_change("replace", args, output).await,
        Some(VotersSubcommand::Recover(args)) => recover(args, output).await,
        Some(VotersSubcommand::Renew(args)) => renew::run(args, output).await,
    }
}

/// Prints the plan for a membership change, asks for confirmation, and executes it step by step. Requests a new plan
/// for each step.
async fn execute_change(
    verb: &str,
    args: VoterChangeArgs,
    output: &mut Output<'_>,
) -> Result<Outcome, CliError> {
    let client = args.at.client()?;
    let until = now() + args.timeout;
    let elected_by = now() + ELECTION_TIMEOUT;

    // A node id may be from before a migration of that agent's state, so it is translated to the current one.
    let node = match args.node.parse() {
        Ok(id) => api::former_id::resolve(&client.get_json("/v1/members").await?, id).to_string(),
        Err(_) => args.node,
    };
    let mut request = VoterChangeSession {
        i_will_lose_data: args.i_will_lose_data,
        ..VoterChangeSession::new(&client, verb, node)
    };

    let mut message = String::new();
    // Set once the user has confirmed the plan.
    let mut has_begun = false;
    loop {
        // A request without a ticket only asks for the plan of the next step.
        let result = request.send(None).await;
        let response = match result {
            Ok(response) => response,
            // The agent refuses a name that it no longer knows. If the member has left the list, the removal is done.
            Err(ClientError::Refused { status: 409, .. }) if request.is_removed().await => break,
            Err(error) if now() < until && should_retry_plan(&error, has_begun, elected_by) => {
                print_wait(error, &mut message, output)?;
                // A `replace` may have removed the old voter although its request failed.
                request.switch_to_add_if_removed().await;
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            }
            // Retry: a replacement server that has just started with an empty directory is discovered within seconds.
            // The deadline for an election also limits this wait.
            Err(ClientError::Refused {
                status: 409,
                detail,
                ..
            }) if request.operation == "replace" && now() < elected_by.min(until) => {
                print_progress(format!("waiting: {detail}"), &mut message, output)?;
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            }
            Err(error) => return report_refusal(error, output),
        };

        match (response.verdict, response.ticket) {
            (VoterChangeStatus::Done, _) => break,
            (VoterChangeStatus::Plan, Some(ticket)) => {
                if !has_begun {
                    writeln!(output.err, "{}", response.text)?;
                    if !ask_confirmation(args.yes, output)? {
                        return Ok(Outcome::Failed);
                    }
                    has_begun = true;
                }

                request.accept_plan(response.newcomer).await;
                match request.send(Some(ticket)).await {
                    Ok(made) => {
                        print_progress(made.text.clone(), &mut message, output)?;
                        // Once only the successor remains to be added, a `replace` continues as an `add`. It would
                        // otherwise go on to replace the server that it has just added.
                        request.switch_to_add(made.newcomer);
                    }
                    Err(error) => print_wait(error, &mut message, output)?,
                }
            }
            (VoterChangeStatus::Plan | VoterChangeStatus::Made | VoterChangeStatus::Waits, _) => {
                print_progress(format!("waiting: {}", response.text), &mut message, output)?;
            }
        }

        if now() >= until {
            let timeout = humantime::format_duration(args.timeout);
            let advice = "any change already started continues: see `chronik-agent voters` or \
                          `chronik-agent status`";
            writeln!(output.err, "timed out after {timeout}; {advice}")?;
            return Ok(Outcome::TimedOut);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    writeln!(output.out, "done")?;
    Ok(Outcome::Done)
}

/// Prints a progress line unless it repeats the previous one.
fn print_progress(
    line: String,
    previous: &mut String,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    if line != *previous {
        writeln!(output.err, "{line}")?;
        *previous = line;
    }
    Ok(())
}

/// Prints a temporary error as the reason to wait. Propagates any other error.
fn print_wait(
    error: ClientError,
    previous: &mut String,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    if !is_transient_error(&error) {
        return Err(error.into());
    }
    let why = if let ClientError::Refused { detail, .. } = error {
        detail
    } else {
        error.to_string()
    };
    print_progress(format!("waiting: {why}"), previous, output)
}

/// Returns how the kind of server named in `voters` recovers from permanent quorum loss, or `None` if it does not
/// support recovery.
fn recovery_method(voters: &Voters) -> Option<Recovery> {
    let server = voters.server.parse::<ServerFlag>().ok()?;
    server.kind().properties().recovery_method
}

/// Warns about data loss, asks for confirmation, starts quorum recovery, and waits for it.
async fn recover(args: RecoverArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    let client = args.at.client()?;
    if !args.i_will_lose_data {
        writeln!(
            output.err,
            "any writes that the server of {} has not received will be lost: keep the most \
             up-to-date server, which `chronik-agent status` names, and confirm with \
             --i-will-lose-data",
            args.keep
        )?;
        return Ok(Outcome::Failed);
    }

    writeln!(
        output.err,
        "The cluster is rebuilt from the data of {}, unless its backup store knows a more \
         advanced copy; any writes that this data lacks are lost. Every other server joins as a \
         new member once its data is moved aside, which `exec` does if there is a gossip key.\n\
         First verify on the other hosts that their servers are stopped. This host may be the \
         one that is cut off, and two clusters would then accept writes.",
        args.keep
    )?;

    let before = status(&client).await;
    // This problem means that an earlier recovery has left the local data behind.
    let is_given_up = before
        .iter()
        .flat_map(|status| &status.problems)
        .any(|problem| problem.code == "cluster_given_up");
    if is_given_up {
        writeln!(
            output.err,
            "Warning: this data is from before the last recovery. The later cluster stops, \
             and its writes are not carried over."
        )?;
    }
    let old = before.and_then(|status| status.cluster_id);
    if !ask_confirmation(args.yes, output)? {
        return Ok(Outcome::Failed);
    }

    let request = RecoverRequest {
        keep: args.keep.clone(),
        force: args.force,
        i_will_lose_data: true,
    };
    let response = client
        .post_slow::<Voters>("/v1/voters/recover", &request)
        .await;
    match response {
        // This kind of server recovers without a restart.
        Ok(voters) if recovery_method(&voters) == Some(Recovery::Running) => {}
        Ok(_) => writeln!(
            output.err,
            "unless `exec` restarts the server of {} by itself, stop it and start it \
             through `chronik-agent exec` now",
            args.keep
        )?,
        // The request may have taken effect in the agent although it has failed, so the message warns of that.
        Err(ClientError::Refused {
            status: 503,
            detail,
            ..
        }) => {
            writeln!(
                output.err,
                "{}; the recovery may begin once this is corrected",
                shown(&detail)
            )?;
            return Ok(Outcome::Failed);
        }
        Err(error) => return report_refusal(error, output),
    }

    wait_for_recovery(&client, old, args.timeout, output).await
}

/// Returns `None` if the request fails.
async fn status(client: &Client) -> Option<ClusterStatus> {
    client.get_json("/v1/status").await.ok()
}

/// Waits until the recovery is complete: either a cluster with another id than `old` accepts writes, or the kept server
/// is the leader and only member. Fails if the backup store shows that the recovery has ended while it still records
/// `old`, which means that the recovery was cancelled.
async fn wait_for_recovery(
    client: &Client,
    old: Option<ClusterId>,
    timeout: Duration,
    output: &mut Output<'_>,
) -> Result<Outcome, CliError> {
    let until = now() + timeout;
    // Set once the backup store has shown a recovery in progress.
    let mut has_seen_recovery = false;

    while now() < until {
        let voters: Voters = client.get_json("/v1/voters").await?;
        let status = status(client).await;
        let has_successor = status
            .as_ref()
            .is_some_and(|status| status.cluster_id != old && status.writable == Some(true));
        let leads_alone = voters.leader.is_some() && voters.members.len() == 1;
        let store = status.and_then(|status| status.backup);

        if has_successor || leads_alone {
            if has_seen_recovery && let Some(recovery) = store.and_then(|store| store.last_recovery)
            {
                writeln!(output.err, "{}", shown(&recovery.message))?;
            }
            writeln!(output.out, "done")?;
            return Ok(Outcome::Done);
        }

        if let Some(store) = store {
            if store.recovering {
                has_seen_recovery = true;
            } else if has_seen_recovery && store.recorded_cluster_id == old {
                writeln!(
                    output.err,
                    "the recovery was cancelled: `chronik-agent status` shows whether the \
                     cluster has a leader"
                )?;
                return Ok(Outcome::Failed);
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    let timeout = humantime::format_duration(timeout);
    writeln!(
        output.err,
        "timed out after {timeout}: the recovery continues; `chronik-agent status` says what it \
         waits for"
    )?;
    Ok(Outcome::TimedOut)
}

/// A membership change request in progress.
struct VoterChangeSession<'a> {
    client: &'a Client,
    /// The last segment of the request's path: `add`, `remove` or `replace`.
    operation: &'a str,
    node: String,
    i_will_lose_data: bool,
    /// The replacement server named by the latest plan.
    replacement: Option<String>,
    /// The server's own id of the member that `voters remove` is removing. It is set once the plan is accepted.
    member: Option<String>,
}

impl<'a> VoterChangeSession<'a> {
    fn new(client: &'a Client, operation: &'a str, node: String) -> Self {
        Self {
            client,
            operation,
            node,
            i_will_lose_data: false,
            replacement: None,
            member: None,
        }
    }

    async fn send(&self, ticket: Option<u64>) -> Result<VoterChangeResponse, ClientError> {
        let request = VoterChangeRequest {
            node: self.node.clone(),
            ticket,
            i_will_lose_data: self.i_will_lose_data,
        };
        self.client
            .post_slow(&format!("/v1/voters/{}", self.operation), &request)
            .await
    }

    /// Returns the member list, if the local server has a leader.
    async fn members(&self) -> Option<Vec<Member>> {
        let voters: Voters = self.client.get_json("/v1/voters").await.ok()?;
        voters.leader.is_some().then_some(voters.members)
    }

    /// Returns true if the request's `node` is the name, the member id or the agent's id of `member`.
    fn names(&self, member: &Member) -> bool {
        member.name == self.node
            || member.member == self.node
            || member.id.is_some_and(|id| id.to_string() == self.node)
    }

    /// Remembers the servers that a plan concerns, before its first step is made.
    async fn accept_plan(&mut self, replacement: Option<String>) {
        self.replacement = replacement;
        if self.operation == "remove" && self.member.is_none() {
            let members = self.members().await.unwrap_or_default();
            let named = members.into_iter().find(|listed| self.names(listed));
            self.member = named.map(|listed| listed.member);
        }
    }

    /// Returns true if this is a removal whose member has left the list.
    async fn is_removed(&self) -> bool {
        let Some(member) = &self.member else {
            return false;
        };
        self.members()
            .await
            .is_some_and(|members| members.iter().all(|listed| listed.member != *member))
    }

    /// Continues a `voters replace` command after its request to remove the old voter timed out. If the member list
    /// shows that the voter was removed anyway, the next request adds the replacement server.
    async fn switch_to_add_if_removed(&mut self) {
        let Some(members) = self.members().await else {
            return;
        };
        let is_listed = members.iter().any(|listed| self.names(listed));
        if !is_listed {
            self.switch_to_add(self.replacement.clone());
        }
    }

    /// Switches a `replace` request to adding `joiner`, once the old voter has been removed. The consent covered only that
    /// voter's data.
    fn switch_to_add(&mut self, joiner: Option<String>) {
        if self.operation == "replace"
            && let Some(joiner) = joiner
        {
            self.operation = "add";
            self.node = joiner;
            self.i_will_lose_data = false;
        }
    }
}

/// Returns true if the error may be temporary. The agents re-evaluate the cluster on every request.
fn is_transient_error(error: &ClientError) -> bool {
    match error {
        ClientError::Refused { status, .. } => matches!(status, 409 | 503 | 504),
        ClientError::Silent { .. } => true,
        ClientError::Unreachable { .. }
        | ClientError::Broken { .. }
        | ClientError::NotUnderstood { .. } => false,
    }
}

/// Returns true if the CLI should ask the agent again for the plan of a membership change, after a request failed with
/// `error`. `has_begun` is true once the user has confirmed the plan. Until then, a missing leader is waited for only
/// until `elected_by`.
fn should_retry_plan(error: &ClientError, has_begun: bool, elected_by: Instant) -> bool {
    match error {
        // The leader may have just failed while the other servers still report it as leader.
        ClientError::Refused { status: 504, .. } => true,
        ClientError::Refused { status: 503, .. } if !has_begun => now() < elected_by,
        // A change in progress can briefly block the next step, for example after an election or while members
        // reconnect.
        error @ (ClientError::Refused { .. }
        | ClientError::Silent { .. }
        | ClientError::Unreachable { .. }
        | ClientError::Broken { .. }
        | ClientError::NotUnderstood { .. }) => has_begun && is_transient_error(error),
    }
}

/// Prints a refusal (HTTP 409) from the local agent or the leader's, and returns a failed outcome. Propagates any other
/// error.
fn report_refusal(error: ClientError, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    match error {
        ClientError::Refused {
            status: 409,
            detail,
            ..
        } => {
            writeln!(output.err, "{detail}")?;
            Ok(Outcome::Failed)
        }
        error @ (ClientError::Refused { .. }
        | ClientError::Silent { .. }
        | ClientError::Unreachable { .. }
        | ClientError::Broken { .. }
        | ClientError::NotUnderstood { .. }) => Err(error.into()),
    }
}

/// Removes the local server from the cluster if it is a member. Returns false if it is still a member after `timeout`.
///
/// Each step takes two requests: one without a ticket gets the plan, and one with the plan's ticket carries it out. The
/// user is not asked for confirmation. A refusal (HTTP 409) is retried like any other temporary error.
pub(crate) async fn remove_local_server(
    client: &Client,
    myself: NodeId,
    timeout: Duration,
    output: &mut Output<'_>,
) -> Result<bool, CliError> {
    let until = now() + timeout;
    let request = VoterChangeSession::new(client, "remove", myself.to_string());
    // The last lines printed, which are not repeated.
    let mut plan = String::new();
    let mut message = String::new();

    loop {
        match request.send(None).await {
            Ok(VoterChangeResponse {
                verdict: VoterChangeStatus::Done,
                text,
                ..
            }) => {
                writeln!(output.err, "{text}")?;
                return Ok(true);
            }
            Ok(VoterChangeResponse {
                verdict: VoterChangeStatus::Plan,
                ticket: Some(ticket),
                text,
                ..
            }) => {
                print_progress(text, &mut plan, output)?;
                // The next request shows the result of a successful step.
                if let Err(error) = request.send(Some(ticket)).await {
                    print_wait(error, &mut message, output)?;
                }
            }
            Ok(response) => {
                print_progress(format!("waiting: {}", response.text), &mut message, output)?
            }
            Err(error) => print_wait(error, &mut message, output)?,
        }

        if now() >= until {
            return Ok(false);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
