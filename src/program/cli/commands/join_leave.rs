//! Implements the `join` and `leave` commands.

use std::{io, time::Duration};

use chronik_core::{
    escape::shown,
    mode::VoterSource,
    node::NodeId,
    seats::{HANDOVER_TIMEOUT, RECHECK_TIMEOUT},
};
use chronik_node::{
    api::{self, statefulset::StatefulSetStatus},
    config::parse_value::{SeedAddr, seed_addr},
};
use chronik_servers::ServerFlag;
use clap::{ArgGroup, Args};

use crate::cli::{
    api_flags::ApiFlags,
    client::{Client, ClientError},
    error::CliError,
    output::{Outcome, Output},
};

/// Time in which a removed server receives `stop` through the API.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// The flags of `join`.
#[derive(Debug, Args)]
pub(crate) struct JoinArgs {
    #[command(flatten)]
    at: ApiFlags,
    /// Gossip addresses or host names of other agents, each with an optional :PORT
    #[arg(required = true, value_name = "ADDR", value_delimiter = ',')]
    addrs: Vec<String>,
}

/// Asks the agent to contact the given addresses, and prints each result. Succeeds if at least one was joined.
pub(crate) async fn join(args: JoinArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    let client = args.at.client()?;

    let mut addrs = Vec::new();
    for text in args.addrs {
        match resolve(&text).await {
            Ok(resolved) => addrs.extend(resolved),
            Err(error) => writeln!(output.out, "{} failed: {error}", shown(&text))?,
        }
    }
    if addrs.is_empty() {
        return Ok(Outcome::Failed);
    }

    let request = api::JoinRequest { addrs };
    let response: api::JoinResponse = client.post("/v1/join", &request).await?;

    for result in &response.results {
        match &result.error {
            None => writeln!(output.out, "{} joined", result.addr)?,
            Some(error) => writeln!(output.out, "{} failed: {error}", result.addr)?,
        }
    }
    Ok(if response.joined > 0 {
        Outcome::Done
    } else {
        Outcome::Failed
    })
}

/// Returns the addresses of a host name. Any other text is left to the agent, which explains a mistake.
async fn resolve(text: &str) -> io::Result<Vec<String>> {
    let Ok(SeedAddr::Name(name, port)) = seed_addr(text) else {
        return Ok(vec![text.to_owned()]);
    };

    let addrs = tokio::net::lookup_host((name, 0)).await?;
    let seeds = addrs.map(|addr| SeedAddr::Ip(addr.ip(), port));
    Ok(seeds.map(|seed| seed.to_string()).collect())
}

/// The flags of `leave`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("removal").args(["for_good", "if_scaled_down"])))]
pub(crate) struct LeaveArgs {
    #[command(flatten)]
    at: ApiFlags,
    /// Remove the local server from the server cluster before stopping
    ///
    /// The agent stops only once the server has been removed. Use this to decommission a host, never for a rolling
    /// restart. If the agents keep the list of voters, it frees this host's vote for a waiting host instead.
    #[arg(long)]
    for_good: bool,
    /// Remove the local server only if its StatefulSet is being scaled down, and keep the agent running
    ///
    /// Use this as the server container's preStop hook. The agent needs --statefulset.
    #[arg(long)]
    if_scaled_down: bool,
    /// How long to wait for the server to be removed
    #[arg(
        long,
        value_name = "DURATION",
        value_parser = humantime::parse_duration,
        default_value = "10m",
        requires = "removal"
    )]
    timeout: Duration,
}

/// Runs `leave`, which stops the agent gracefully. With `--for-good`, the server is first removed from its cluster.
/// `--if-scaled-down` only removes the server, and only if its pod is being scaled down.
///
/// `remove_server` removes the local server from its cluster, and returns false on a timeout.
pub(crate) async fn leave(
    args: LeaveArgs,
    remove_server: impl AsyncFnOnce(
        &Client,
        NodeId,
        Duration,
        &mut Output<'_>,
    ) -> Result<bool, CliError>,
    output: &mut Output<'_>,
) -> Result<Outcome, CliError> {
    let client = args.at.client()?;
    let myself: api::LocalAgentInfo = client.get_json("/v1/self").await?;

    // A pod also stops for a restart or an update, and its server must then stay a member.
    if args.if_scaled_down {
        let statefulset: StatefulSetStatus = client.get_json("/v1/statefulset").await?;
        if !statefulset.scaled_down {
            writeln!(
                output.out,
                "this pod is not being scaled down, so its server stays a member"
            )?;
            return Ok(Outcome::Done);
        }
    }

    // Without a server's list there is nothing to remove.
    let vote = if args.for_good && myself.driver.is_none() {
        OwnVote::read(&client).await?
    } else {
        OwnVote::default()
    };
    if vote.is_kept_by_agents && vote.is_handed_over && vote.is_needed {
        writeln!(
            output.err,
            "warning: this ends the quorum, unless a waiting host takes the vote: check the status on another host"
        )?;
    }

    let removes_server = (args.for_good && !vote.is_kept_by_agents) || args.if_scaled_down;
    if removes_server {
        // The driver is the part of the agent that polls the server and changes its membership. It is absent without
        // `--server`, and until its first poll has ended. Both cases get the same message.
        let Some(driver) = &myself.driver else {
            writeln!(
                output.err,
                "this agent does not manage its server's membership: start it with --server, \
                 or remove the server with its own tool and then leave without --for-good. \
                 If it has only just started with --server, try again"
            )?;
            return Ok(Outcome::Failed);
        };

        let is_removed = remove_server(&client, myself.id, args.timeout, output).await?;
        if !is_removed {
            // The last request may have removed the server, or its answer may have been lost.
            let timeout = humantime::format_duration(args.timeout);
            writeln!(
                output.err,
                "timed out after {timeout}: the agent keeps running, \
                 and its server may still be a member"
            )?;
            return Ok(Outcome::TimedOut);
        }

        // With --if-scaled-down, the agent keeps running.
        if args.if_scaled_down {
            writeln!(output.out, "the server has been removed from its cluster")?;
            return Ok(Outcome::Done);
        }

        // A server that reports through the API gets the stop request from its agent, which must still be running.
        if driver.server == ServerFlag::API {
            match tokio::time::timeout(STOP_TIMEOUT, wait_for_stop(&client)).await {
                Ok(stopped) => stopped?,
                Err(_) => writeln!(output.err, "the removed server is still running: stop it")?,
            }
        }
    }

    // A handover, or the other hosts' checks, can outlast the usual timeout.
    let path = if vote.can_retire {
        "/v1/leave/for-good"
    } else {
        "/v1/leave"
    };
    client
        .post_within(path, HANDOVER_TIMEOUT + RECHECK_TIMEOUT)
        .await?;
    writeln!(output.out, "the agent has left and is stopping")?;
    if vote.can_retire {
        writeln!(
            output.out,
            "if a server runs on this host, remove it from its cluster with its own tool"
        )?;
    }
    Ok(Outcome::Done)
}

/// What a permanent leave means for the vote of a host without a driver.
#[derive(Default)]
struct OwnVote {
    is_kept_by_agents: bool,
    /// True if the other voters can replace this one, once it announces that it will not return.
    can_retire: bool,
    /// True with `--replace-voters`.
    is_handed_over: bool,
    /// True if the quorum ends without it.
    is_needed: bool,
}

impl OwnVote {
    async fn read(client: &Client) -> Result<Self, CliError> {
        let quorum: api::Quorum = client.get_json("/v1/quorum").await?;
        let info: api::Info = client.get_json("/v1/info").await?;
        let decision = client.peek_bootstrap().await?;

        // Nobody could replace the only voter.
        let can_retire = quorum.voter_source == VoterSource::Agents && quorum.voters > 1;
        let is_voter = decision.me.is_some_and(|me| me.voter);
        Ok(Self {
            is_kept_by_agents: can_retire || decision.serverless,
            can_retire,
            is_handed_over: info.config.replace_voters,
            is_needed: is_voter && quorum.voters_alive == quorum.required,
        })
    }
}

/// Waits for a server that only its agent can tell to stop, and that might otherwise join again.
async fn wait_for_stop(client: &Client) -> Result<(), ClientError> {
    loop {
        let myself: api::LocalAgentInfo = client.get_json("/v1/self").await?;
        let is_running = myself.driver.is_some_and(|driver| driver.answers);
        if !is_running {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}
