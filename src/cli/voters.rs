//! Implements `voters`, which lists the server cluster's members and lets an operator change them.

mod list;

use std::time::{Duration, Instant};

use clap::{Args, Subcommand};

use super::{
    at::At,
    client::{Client, ClientError},
    consent::is_agreed,
    error::CliError,
    output::{Format, Outcome, Output},
};
use crate::{
    api::{
        self,
        voters::{RecoverRequest, VerdictName, Voters, WishAnswer, WishRequest},
    },
    node::NodeId,
    servers::{Recovery, ServerFlag},
};

/// The interval between polls while a membership change is in progress.
const EVERY: Duration = Duration::from_millis(500);
/// The time allowed for the servers to elect a leader. Membership requests fail until there is one.
const LED_WITHIN: Duration = Duration::from_secs(10);

/// The flags of `voters`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct VotersArgs {
    /// The subcommand to run instead of listing the members
    #[command(subcommand)]
    act: Option<Act>,
    #[command(flatten)]
    at: At,
    /// Output format
    #[arg(long, value_enum, default_value = "table")]
    format: Format,
}

/// The subcommands of `voters`.
#[derive(Debug, Subcommand)]
enum Act {
    /// Add a server to the cluster
    ///
    /// The server must have no data. It is promoted to voter once it has caught up.
    Add(WishArgs),
    /// Remove a member from the cluster
    ///
    /// The removal is refused if it would cause the loss of quorum.
    Remove(WishArgs),
    /// Replace a voter with a waiting server
    ///
    /// The replacement can also be the same server with an empty data directory.
    Replace(WishArgs),
    /// Recover from permanent quorum loss by keeping a single server
    ///
    /// The kept server becomes the only member. Run this command against that server's own agent.
    Recover(RecoverArgs),
}

/// The flags of `voters recover`.
#[derive(Debug, Args)]
struct RecoverArgs {
    #[command(flatten)]
    at: At,
    /// Id or name of the agent whose server is kept
    #[arg(long, value_name = "NODE")]
    keep: String,
    /// Accept the loss of all writes that were not replicated to the kept server
    #[arg(long)]
    i_will_lose_data: bool,
    /// Skip the confirmation prompt
    #[arg(long)]
    yes: bool,
    /// How long to wait for the kept server to become leader and sole member
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration, default_value = "2m")]
    timeout: Duration,
}

/// The flags of `voters add`, `voters remove` and `voters replace`.
#[derive(Debug, Args)]
struct WishArgs {
    #[command(flatten)]
    at: At,
    /// Id or name of the agent or member
    #[arg(value_name = "NODE")]
    node: String,
    /// Skip the confirmation prompt
    #[arg(long)]
    yes: bool,
    /// How long to wait for the change to complete
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration, default_value = "2m")]
    timeout: Duration,
}

pub(super) async fn run(args: VotersArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    match args.act {
        None => list::run(&args.at.client()?, args.format, output).await,
        Some(Act::Add(args)) => carry_out("add", args, output).await,
        Some(Act::Remove(args)) => carry_out("remove", args, output).await,
        Some(Act::Replace(args)) => carry_out("replace", args, output).await,
        Some(Act::Recover(args)) => recover(args, output).await,
    }
}

/// Prints the plan for a membership change, asks for confirmation, and executes it step by step. Requests a new plan
/// for each step.
async fn carry_out(verb: &str, args: WishArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    let client = args.at.client()?;
    let (until, led_by) = (now() + args.timeout, now() + LED_WITHIN);
    let node = match args.node.parse() {
        Ok(id) => api::former_id::resolve(&client.read_now("/v1/members").await?, id).to_string(),
        Err(_) => args.node,
    };
    let mut wish = Wish { client: &client, verb, node, planned: None };
    let mut said = String::new();
    // Set once the user has confirmed the plan.
    let mut has_begun = false;
    loop {
        let asked = wish.say(None).await;
        let answer = match asked {
            Ok(answer) => answer,
            Err(error) if now() < until && may_pass(&error, has_begun, led_by) => {
                wish.follow_if_removed().await;
                tokio::time::sleep(EVERY).await;
                continue;
            }
            // Retry: a replacement server that has just started with an empty directory is discovered within seconds.
            Err(ClientError::Refused { status: 409, detail, .. })
                if wish.verb == "replace" && now() < led_by =>
            {
                progress(format!("waiting: {detail}"), &mut said, output)?;
                tokio::time::sleep(EVERY).await;
                continue;
            }
            Err(error) => return refused(error, output),
        };
        match (answer.verdict, answer.ticket) {
            (VerdictName::Done, _) => {
                writeln!(output.out, "done")?;
                return Ok(Outcome::Done);
            }
            (VerdictName::Plan, Some(ticket)) => {
                if !has_begun {
                    writeln!(output.err, "{}", answer.text)?;
                    if !is_agreed(args.yes, output)? {
                        return Ok(Outcome::Failed);
                    }
                    has_begun = true;
                }
                wish.planned = answer.newcomer;
                match wish.say(Some(ticket)).await {
                    Ok(made) => {
                        progress(made.text.clone(), &mut said, output)?;
                        wish.follow(made.newcomer);
                    }
                    Err(ClientError::Refused { status: 409, detail, .. }) => {
                        progress(format!("waiting: {detail}"), &mut said, output)?;
                    }
                    Err(error) if is_passing(&error) => {}
                    Err(error) => return refused(error, output),
                }
            }
            (VerdictName::Plan | VerdictName::Made | VerdictName::Waits, _) => {
                progress(format!("waiting: {}", answer.text), &mut said, output)?;
            }
        }
        if now() >= until {
            let timeout = humantime::format_duration(args.timeout);
            writeln!(
                output.err,
                "timed out after {timeout}; any change already started continues: see `chronik-agent voters`"
            )?;
            return Ok(Outcome::TimedOut);
        }
        tokio::time::sleep(EVERY).await;
    }
}

/// Prints a progress line unless it repeats the previous one.
fn progress(line: String, previous: &mut String, output: &mut Output<'_>) -> Result<(), CliError> {
    if line != *previous {
        writeln!(output.err, "{line}")?;
        *previous = line;
    }
    Ok(())
}

/// Returns the quorum recovery method of the kind of server named in the response, if it has one.
fn recovery(voters: &Voters) -> Option<Recovery> {
    let server = voters.server.parse::<ServerFlag>().ok()?;
    server.kind().facts().recovery
}

/// Warns about data loss, asks for confirmation, starts quorum recovery, and waits until the kept server is the leader
/// and only member.
async fn recover(args: RecoverArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    let client = args.at.client()?;
    if !args.i_will_lose_data {
        writeln!(
            output.err,
            "any writes that the server of {} has not received will be lost: keep the most up-to-date server (highest \
             `applied_index` in `chronik-agent self`), and confirm with --i-will-lose-data",
            args.keep
        )?;
        return Ok(Outcome::Failed);
    }
    writeln!(
        output.err,
        "The server of {} becomes the only member, with its current data; any writes that it has not received are \
         lost. Every other server is marked as removed, and joins as a new member once its data directory is empty.",
        args.keep
    )?;
    if !is_agreed(args.yes, output)? {
        return Ok(Outcome::Failed);
    }
    let request = RecoverRequest { keep: args.keep.clone(), i_will_lose_data: true };
    match client.post::<Voters>("/v1/voters/recover", &request).await {
        Ok(voters) if recovery(&voters) == Some(Recovery::Running) => {}
        Ok(_) => writeln!(
            output.err,
            "start the server of {} through `chronik-agent exec` now, and stop it first if it is running",
            args.keep
        )?,
        Err(error) => return refused(error, output),
    }
    let until = now() + args.timeout;
    while now() < until {
        let voters: Voters = client.read_now("/v1/voters").await?;
        if voters.leader.is_some() && voters.members.len() == 1 {
            writeln!(output.out, "done")?;
            return Ok(Outcome::Done);
        }
        tokio::time::sleep(EVERY).await;
    }
    let timeout = humantime::format_duration(args.timeout);
    writeln!(
        output.err,
        "timed out after {timeout}: the server will continue as the only member as soon as it \
        starts"
    )?;
    Ok(Outcome::TimedOut)
}

/// A membership change request in progress.
struct Wish<'a> {
    client: &'a Client,
    verb: &'a str,
    node: String,
    /// The replacement server named by the latest plan.
    planned: Option<String>,
}

impl Wish<'_> {
    async fn say(&self, ticket: Option<u64>) -> Result<WishAnswer, ClientError> {
        let request = WishRequest { node: self.node.clone(), ticket };
        self.client.post(&format!("/v1/voters/{}", self.verb), &request).await
    }

    /// Switches to adding the planned replacement if the voter's removal completed after its request timed out.
    async fn follow_if_removed(&mut self) {
        let Ok(voters) = self.client.read_now::<Voters>("/v1/voters").await else { return };
        let is_listed = voters.members.iter().any(|it| {
            [&it.name, &it.member].contains(&&self.node)
                || it.id.is_some_and(|id| id.to_string() == self.node)
        });
        if voters.leader.is_some() && !is_listed {
            self.follow(self.planned.clone());
        }
    }

    /// Switches a `replace` request to adding `newcomer`, once the old voter has been removed.
    fn follow(&mut self, newcomer: Option<String>) {
        if let Some(newcomer) = newcomer.filter(|_| self.verb == "replace") {
            (self.verb, self.node) = ("add", newcomer);
        }
    }
}

/// Returns true if the error may be temporary. The agents re-evaluate the cluster on every request.
fn is_passing(error: &ClientError) -> bool {
    match error {
        ClientError::Refused { status, .. } => matches!(status, 409 | 503 | 504),
        ClientError::Silent { .. } => true,
        ClientError::Unreachable { .. } | ClientError::Broken { .. } | ClientError::NotUnderstood { .. } => {
            false
        }
    }
}

/// Returns true if a failed request for a plan should be retried.
fn may_pass(error: &ClientError, has_begun: bool, led_by: Instant) -> bool {
    match error {
        // The leader may have just failed while the other servers still report it as leader.
        ClientError::Refused { status: 504, .. } => true,
        ClientError::Refused { status: 503, .. } if !has_begun => now() < led_by,
        // A change in progress can briefly block the next step, for example after an election or while members
        // reconnect.
        error @ (ClientError::Refused { .. }
        | ClientError::Silent { .. }
        | ClientError::Unreachable { .. }
        | ClientError::Broken { .. }
        | ClientError::NotUnderstood { .. }) => has_begun && is_passing(error),
    }
}

/// Prints a refusal from the leader's agent (HTTP 409) and returns a failed outcome. Propagates any other error.
fn refused(error: ClientError, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    match error {
        ClientError::Refused { status: 409, detail, .. } => {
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
pub(super) async fn remove_own(
    client: &Client,
    myself: NodeId,
    timeout: Duration,
    output: &mut Output<'_>,
) -> Result<bool, CliError> {
    let until = now() + timeout;
    let wish = Wish { client, verb: "remove", node: myself.to_string(), planned: None };
    let mut said = String::new();
    loop {
        let why = match wish.say(None).await {
            Ok(WishAnswer { verdict: VerdictName::Done, .. }) => return Ok(true),
            Ok(WishAnswer { verdict: VerdictName::Plan, ticket: Some(ticket), text, .. }) => {
                if said != text {
                    writeln!(output.err, "{text}")?;
                    said = text;
                }
                match wish.say(Some(ticket)).await {
                    // The next request shows the result of this step.
                    Ok(_) => String::new(),
                    Err(error) if is_passing(&error) => String::new(),
                    Err(error) => return Err(error.into()),
                }
            }
            Ok(answer) => answer.text,
            Err(ClientError::Refused { status: 409, detail, .. }) => detail,
            Err(error) if is_passing(&error) => error.to_string(),
            Err(error) => return Err(error.into()),
        };
        if !why.is_empty() && why != said {
            writeln!(output.err, "waiting: {why}")?;
            said = why;
        }
        if now() >= until {
            return Ok(false);
        }
        tokio::time::sleep(EVERY).await;
    }
}

#[expect(clippy::disallowed_methods, reason = "a command at the edge: the user's own limit of time")]
fn now() -> Instant {
    Instant::now()
}
