//! Implements `bootstrap`, which shows the decision and its reasons, and the subcommands with which an operator changes
//! it.

pub(crate) mod adopt;
pub(crate) mod affected_nodes_text;
mod create;
pub(crate) mod override_founders;
pub(crate) mod verify_certificate;

use adopt::AdoptArgs;
use affected_nodes_text::describe_directive_scope;
use chronik_core::{
    bootstrap::{ClusterId, Reason},
    node::NodeId,
};
use chronik_node::api::{
    bootstrap::{
        BootstrapResponse, EstablishedRequest, ResetRequest, ResetResponse, ResolveRequest, Voter,
        VoterRequest, VouchRequest,
    },
    former_id,
    status::ClusterStatus,
};
use clap::{Args, Subcommand};
use create::CreateArgs;
use override_founders::OverrideArgs;
use serde::Serialize;
use verify_certificate::VerifyArgs;

use crate::cli::{
    api_flags::ApiFlags,
    client::{BOOTSTRAP_PEEK_PATH, Client, RawApiResponse},
    confirm::ask_confirmation,
    error::CliError,
    output::{Format, Outcome, Output, summary, table, watch::WatchFlags},
};

/// The flags of `bootstrap`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct BootstrapArgs {
    /// The subcommand to run instead of showing the decision
    #[command(subcommand)]
    act: Option<BootstrapSubcommand>,
    #[command(flatten)]
    view: WatchFlags,
    /// Output format; the table starts with a summary of what to do
    #[arg(long, value_enum, default_value = "table")]
    format: Format,
}

/// The subcommands of `bootstrap`.
#[derive(Debug, Subcommand)]
enum BootstrapSubcommand {
    /// Tell the agent that the cluster has formed
    ///
    /// Use this for a server that does not tell its agent itself.
    Complete(CompleteArgs),
    /// Adopt an existing cluster that the agents did not bootstrap
    ///
    /// Use this when the servers already have data.
    Adopt(AdoptArgs),
    /// Make this host the one that creates the server's cluster
    ///
    /// Use this if `status` says that no host may create it, and you have verified that no server has data. It changes
    /// the answer of /v1/peers.
    Create(CreateArgs),
    /// Force a bootstrap with exactly the given initial cluster members
    ///
    /// Overrides the agents' current bootstrap state. Requires --i-will-lose-data if a cluster has already formed or a
    /// server has already been started.
    Override(OverrideArgs),
    /// Undo `bootstrap complete`: withdraw the cluster id and voter list that this node published
    Retract(RetractArgs),
    /// Resolve a split brain by choosing which cluster to keep
    ///
    /// All other clusters with the same name are abandoned.
    Resolve(ResolveArgs),
    /// Reset this agent to a new node, or abandon a cluster
    Reset(ResetArgs),
    /// Declare that an agent is permanently gone
    ///
    /// Bootstrap no longer counts that agent, unless it responds again. If it is only unreachable and has already
    /// voted, this can cause a split brain.
    Vouch(VouchArgs),
    /// Verify a bootstrap certificate from a file, without an agent
    Verify(VerifyArgs),
}

/// The flags of `bootstrap retract`.
#[derive(Debug, Args)]
struct RetractArgs {
    #[command(flatten)]
    at: ApiFlags,
}

/// The flags of `bootstrap resolve`.
#[derive(Debug, Args)]
struct ResolveArgs {
    #[command(flatten)]
    at: ApiFlags,
    /// Id of the cluster to keep
    #[arg(long, value_name = "ID")]
    keep: ClusterId,
    /// Skip the confirmation prompt
    #[arg(long)]
    yes: bool,
}

/// The flags of `bootstrap vouch`.
#[derive(Debug, Args)]
struct VouchArgs {
    #[command(flatten)]
    at: ApiFlags,
    /// Node id or address of the agent that is permanently gone; separate several with commas
    #[arg(long, value_name = "ADDR|ID", required = true, value_delimiter = ',')]
    gone: Vec<String>,
    /// Skip the confirmation prompt
    #[arg(long)]
    yes: bool,
}

/// The flags of `bootstrap complete`.
#[derive(Debug, Args)]
struct CompleteArgs {
    #[command(flatten)]
    at: ApiFlags,
    /// Version of the voter list, such as the log index of the server's configuration; the highest wins [default: newer
    /// than all lists reported without a version]
    #[arg(long, value_name = "N")]
    config_index: Option<u64>,
    /// A voter, by node id, ordinal or endpoint (such as `raft=10.0.0.9:5001`); use `4=ID` to give a new voter's
    /// number; repeatable [default: the known voters]
    #[arg(long, value_name = "[N=]ID|ORDINAL|NAME=ADDR", value_parser = parse_voter)]
    voter: Vec<VoterRequest>,
    /// Adopt the cluster given by --cluster-id, which this agent did not bootstrap
    #[arg(long, requires = "cluster_id")]
    adopt: bool,
    /// Id of the cluster [default: the cluster known to this agent]
    #[arg(long, value_name = "ID")]
    cluster_id: Option<ClusterId>,
}

/// The flags of `bootstrap reset`.
#[derive(Debug, Args)]
struct ResetArgs {
    #[command(flatten)]
    at: ApiFlags,
    /// Abandon this cluster instead of resetting the agent
    #[arg(long, value_name = "ID", conflicts_with = "i_will_lose_data")]
    cluster: Option<ClusterId>,
    /// Reset the agent even if its cluster has already formed
    #[arg(long)]
    i_will_lose_data: bool,
    /// Skip the confirmation prompt
    #[arg(long)]
    yes: bool,
}

/// Parses a `--voter` value: a node id, an ordinal or `NAME=ADDR`. A leading `N=` gives the voter's number.
fn parse_voter(text: &str) -> Result<VoterRequest, String> {
    let mut voter = VoterRequest::default();

    if let Some((name, value)) = text.split_once('=') {
        if let Ok(number) = name.parse() {
            voter = parse_voter(value)?;
            if voter.ordinal.is_some() {
                return Err(format!("has two numbers: write {number}=ID"));
            }
            voter.ordinal = Some(number);
        } else {
            voter.endpoint = Some([(name.to_owned(), value.to_owned())].into());
        }
    } else if let Ok(ordinal) = text.parse() {
        voter.ordinal = Some(ordinal);
    } else if let Ok(id) = text.parse::<NodeId>() {
        voter.id = Some(id.to_string());
    } else {
        let advice =
            "write a node id, an ordinal such as 2, or an endpoint such as raft=10.0.0.9:5001";
        return Err(advice.to_owned());
    }

    Ok(voter)
}

pub(crate) async fn run(args: BootstrapArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    match args.act {
        None => {
            let show =
                async |client: &Client, response: &RawApiResponse, output: &mut Output<'_>| {
                    show_decision(client, response, output)
                };
            args.view
                .run(BOOTSTRAP_PEEK_PATH, args.format, output, show)
                .await
        }
        Some(BootstrapSubcommand::Complete(args)) => complete(args, output).await,
        Some(BootstrapSubcommand::Adopt(args)) => adopt::run(args, output).await,
        Some(BootstrapSubcommand::Create(args)) => create::run(args, output).await,
        Some(BootstrapSubcommand::Override(args)) => override_founders::run(args, output).await,
        Some(BootstrapSubcommand::Retract(args)) => retract(args, output).await,
        Some(BootstrapSubcommand::Resolve(args)) => resolve(args, output).await,
        Some(BootstrapSubcommand::Reset(args)) => reset(args, output).await,
        Some(BootstrapSubcommand::Vouch(args)) => vouch(args, output).await,
        Some(BootstrapSubcommand::Verify(args)) => verify_certificate::run(&args, output),
    }
}

/// Prints a summary of the bootstrap decision, followed by its fields. A terminal gets only the short ones.
fn show_decision(
    client: &Client,
    response: &RawApiResponse,
    output: &mut Output<'_>,
) -> Result<Outcome, CliError> {
    let decision: BootstrapResponse = client.parse(BOOTSTRAP_PEEK_PATH, response)?;
    writeln!(output.out, "{}\n", summary::bootstrap(&decision))?;

    // The warning that no server has reported is for a server that reads the JSON.
    let mut fields: serde_json::Value = client.parse(BOOTSTRAP_PEEK_PATH, response)?;
    if let Some(reasons) = fields["reasons"].as_array_mut() {
        reasons.retain(|reason| reason["code"] != Reason::ServerUnknown.code());
    }
    if !output.terminal {
        table::show_fields(output, &fields)?;
        return Ok(Outcome::Done);
    }

    // The lists and the signatures would fill a screen.
    if let Some(fields) = fields.as_object_mut() {
        fields.retain(|_, value| !value.is_array() && !value.is_object() && !value.is_null());
    }
    table::show_fields(output, &fields)?;
    writeln!(
        output.out,
        "\nThe members and all other fields: --format json"
    )?;
    Ok(Outcome::Done)
}

/// Runs `bootstrap complete`, which tells the agent that the cluster has formed. Fails if no cluster id is given or
/// known, or if the agent has recorded the report but still shows other voters.
async fn complete(args: CompleteArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    let client = args.at.client()?;
    let known = client.peek_bootstrap().await?.cluster_id;
    let Some(cluster_id) = args.cluster_id.or(known) else {
        writeln!(
            output.err,
            "no cluster is known here: bootstrap one first, see `chronik-agent bootstrap`"
        )?;
        return Ok(Outcome::Failed);
    };

    let request = EstablishedRequest {
        cluster_id: cluster_id.to_string(),
        config_index: args.config_index,
        voters: args.voter,
        adopt: args.adopt,
    };
    let response: BootstrapResponse = client.put("/v1/bootstrap/established", &request).await?;
    if !are_voters_in_effect(&client, &request.voters).await {
        writeln!(
            output.err,
            "the voters have not changed, because another list takes precedence \
             or this host is not a voter: run this on a voter with a higher --config-index, \
             or, if the cluster has no server, use `chronik-agent voters replace`"
        )?;
        return Ok(Outcome::Failed);
    }

    writeln!(
        output.out,
        "cluster {cluster_id} is recorded as formed; \
         the bootstrap decision for this host is {}",
        response.decision
    )?;

    for voter in response.voters.iter().flatten() {
        if voter.ordinal.is_none() {
            writeln!(
                output.err,
                "voter {} has no number: servers that use numeric ids, such as Chronik and \
                 ZooKeeper, do not start without one; set it with --voter N=ID, \
                 and list all other voters too",
                voter_label(voter)
            )?;
        }
    }
    Ok(Outcome::Done)
}

/// Returns the voter's name, or else its id, or else its first endpoint.
fn voter_label(voter: &Voter) -> String {
    if let Some(name) = &voter.name {
        return name.to_string();
    }
    if let Some(id) = voter.id {
        return id.to_string();
    }
    match voter.endpoints.iter().next() {
        Some((name, address)) => format!("{name}={address}"),
        None => String::new(),
    }
}

/// Returns false if the agent's status shows other voters than the `requested` ones. Returns true if none were
/// requested, or if the agent cannot be queried. A voter that is requested by ordinal
/// or endpoint is only counted, not compared.
async fn are_voters_in_effect(client: &Client, requested: &[VoterRequest]) -> bool {
    if requested.is_empty() {
        return true;
    }
    let Ok(status) = client.get_json::<ClusterStatus>("/v1/status").await else {
        return true;
    };
    let Ok(members) = client.get_json("/v1/members").await else {
        return true;
    };

    let is_voter = |id: NodeId| {
        // The request may name a node by an id that it had earlier.
        let current_id = former_id::resolve(&members, id);
        status
            .voters
            .iter()
            .any(|voter| voter.id == Some(id) || voter.id == Some(current_id))
    };
    let mut ids = requested
        .iter()
        .filter_map(|voter| voter.id.as_ref()?.parse().ok());
    status.voters.len() == requested.len() && ids.all(is_voter)
}

/// Runs `bootstrap reset`. After confirmation, it abandons the named cluster, or else gives this agent a new id.
async fn reset(args: ResetArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    let client = args.at.client()?;
    let known = client.peek_bootstrap().await?;
    let request = ResetRequest {
        i_will_lose_data: args.i_will_lose_data,
        cluster_id: args.cluster.map(|id| id.to_string()),
    };

    if let Some(id) = args.cluster {
        writeln!(
            output.err,
            "This abandons cluster {id}: no server will be told to start in it \
             or join it any more, and its servers will wait until you move \
             their data directories aside."
        )?;
    } else {
        let cluster = known
            .cluster_id
            .map_or_else(|| "no cluster".to_owned(), |id| format!("cluster {id}"));
        writeln!(
            output.err,
            "This agent belongs to {cluster}. It will discard its state and bootstrap votes, \
             and start over as a new node with a new id. The server's data is not changed; \
             if the server still has data, the agent learns the cluster from it again."
        )?;
    }
    if !ask_confirmation(args.yes, output)? {
        return Ok(Outcome::Failed);
    }

    let response: ResetResponse = client.post("/v1/bootstrap/reset", &request).await?;
    // The agent returns a new id only if it has reset itself.
    if let Some(id) = response.new_id {
        writeln!(output.out, "the agent was reset; its new node id is {id}")?;
    } else if let Some(id) = args.cluster {
        let scope = describe_directive_scope(&client).await?;
        writeln!(output.out, "cluster {id} is abandoned{scope}")?;
    }
    Ok(Outcome::Done)
}

async fn retract(args: RetractArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    let client = args.at.client()?;
    let response: BootstrapResponse = client.delete("/v1/bootstrap/established").await?;
    writeln!(
        output.out,
        "the cluster id and voter list that this node published are retracted; \
         the bootstrap decision for this host is {}",
        response.decision
    )?;
    Ok(Outcome::Done)
}

/// Runs `bootstrap resolve`, which ends a split brain by keeping one cluster. It fails unless the user confirms.
async fn resolve(args: ResolveArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    let client = args.at.client()?;
    writeln!(
        output.err,
        "Cluster {} is kept, and all other clusters with the same name are abandoned: \
         their servers will wait until you move their data directories aside, \
         and then join it.",
        args.keep
    )?;
    if !ask_confirmation(args.yes, output)? {
        return Ok(Outcome::Failed);
    }

    let request = ResolveRequest {
        keep: args.keep.to_string(),
    };
    let done = format!("cluster {} is kept", args.keep);
    send_directive(&client, "/v1/bootstrap/resolve", &request, &done, output).await
}

async fn vouch(args: VouchArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    let client = args.at.client()?;
    writeln!(
        output.err,
        "Bootstrap will ignore the agent {} unless it responds again. \
         If it is only unreachable and has already agreed to bootstrap a cluster, \
         this can cause a split brain: continue only if the agent is permanently gone.",
        args.gone.join(", ")
    )?;
    if !ask_confirmation(args.yes, output)? {
        return Ok(Outcome::Failed);
    }

    let mut outcome = Outcome::Failed;
    for gone in args.gone {
        let done = format!("{gone} no longer counts for bootstrap");
        let request = VouchRequest { gone };
        outcome = send_directive(&client, "/v1/bootstrap/vouch", &request, &done, output).await?;
    }
    Ok(outcome)
}

/// Posts an operator command that changes the bootstrap state to the agent's API. Then prints the `done` message, the
/// nodes on which the command takes effect, and the resulting bootstrap decision.
async fn send_directive(
    client: &Client,
    path: &str,
    request: &impl Serialize,
    done: &str,
    output: &mut Output<'_>,
) -> Result<Outcome, CliError> {
    let response: BootstrapResponse = client.post(path, request).await?;
    writeln!(
        output.out,
        "{done}{}; the bootstrap decision for this host is {}",
        describe_directive_scope(client).await?,
        response.decision
    )?;
    Ok(Outcome::Done)
}
