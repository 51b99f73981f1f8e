//! Implements `bootstrap adopt`, which registers a cluster that predates its agents, or replaces the voter list of a
//! known cluster.

use std::collections::BTreeSet;

use clap::Args;

use crate::{
    api::{
        self,
        bootstrap::{Bootstrap, EstablishedRequest, VoterRequest},
    },
    bootstrap::ClusterId,
    cli::{
        api_flags::ApiFlags,
        client::Client,
        confirm::ask_confirmation,
        error::CliError,
        output::{Outcome, Output},
    },
    membership::MemberStatus,
    node::{ClusterName, NodeId, Role},
};

/// The flags of `bootstrap adopt`.
#[derive(Debug, Args)]
pub(crate) struct AdoptArgs {
    #[command(flatten)]
    at: ApiFlags,
    /// Node id of an agent whose server is a voter, as listed by `members`; repeatable [default: all live servers]
    #[arg(long, value_name = "ID")]
    voter: Vec<NodeId>,
    /// Skip the confirmation prompt
    #[arg(long)]
    yes: bool,
}

pub(crate) async fn run(mut args: AdoptArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    let client = args.at.client()?;
    let members: api::Members = client.get_json("/v1/members").await?;
    args.voter.iter_mut().for_each(|id| *id = api::former_id::resolve(&members, *id));
    let is_selected = |member: &&api::Member| {
        let all =
            args.voter.is_empty() && member.role == Role::Server && member.status == MemberStatus::Alive;
        all || args.voter.contains(&member.id)
    };
    let selected: Vec<&api::Member> = members.members.iter().filter(is_selected).collect();
    if let Some(unknown) = args.voter.iter().find(|id| selected.iter().all(|member| member.id != **id)) {
        writeln!(output.err, "unknown agent {unknown}: `chronik-agent members` lists the known agents")?;
        return Ok(Outcome::Failed);
    }
    let names: Vec<String> = selected.iter().map(|member| member.name.to_string()).collect();
    let known = client.peek_bootstrap().await?.cluster_id;
    match known {
        None => writeln!(
            output.err,
            "This registers the servers on {} as the voters of an existing cluster: all other servers will join it, \
             and no new cluster will be bootstrapped.",
            names.join(", ")
        )?,
        Some(id) => writeln!(
            output.err,
            "This registers the servers on {} as the voters of cluster {id}, replacing all earlier reports of its \
             voters.",
            names.join(", ")
        )?,
    }
    if !ask_confirmation(args.yes, output)? {
        return Ok(Outcome::Failed);
    }
    let ids: BTreeSet<NodeId> = selected.iter().map(|member| member.id).collect();
    let cluster_id = match known {
        Some(known) => known,
        None => derive_cluster_id(&client, &members.cluster, &ids).await?,
    };
    let voter = |id: &NodeId| VoterRequest { id: Some(id.to_string()), ..VoterRequest::default() };
    let request = EstablishedRequest {
        cluster_id: cluster_id.to_string(),
        config_index: None,
        voters: ids.iter().map(voter).collect(),
        adopt: true,
    };
    let response: Bootstrap = client.put("/v1/bootstrap/established", &request).await?;
    writeln!(
        output.out,
        "cluster {cluster_id} is adopted; the decision for the local server is {}",
        response.decision
    )?;
    Ok(Outcome::Done)
}

/// Computes the cluster id to give to an existing cluster that is being adopted. If the agent has read the server's own
/// cluster identifier, the id is derived from that, so every node computes the same one. Otherwise it is derived from
/// the node ids in `voters`.
async fn derive_cluster_id(
    client: &Client,
    name: &ClusterName,
    voters: &BTreeSet<NodeId>,
) -> Result<ClusterId, CliError> {
    let myself: api::LocalAgentInfo = client.get_json("/v1/self").await?;
    let group = myself.driver.and_then(|driver| Some((driver.server, driver.group?)));
    Ok(match group {
        Some((server, group)) => {
            let kind = server.split_once('=').map_or(server.as_str(), |(kind, _)| kind);
            ClusterId::adopted_group(name, kind, &group)
        }
        None => ClusterId::adopted(name, voters),
    })
}
