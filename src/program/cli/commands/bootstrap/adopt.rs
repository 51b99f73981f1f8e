//! Implements `bootstrap adopt`, which registers a cluster that predates its agents, continues one that was restored
//! from a snapshot, or replaces the voter list of a known cluster.

use std::collections::BTreeSet;

use chronik_core::{
    bootstrap::ClusterId,
    escape::shown,
    membership::MemberStatus,
    node::{NodeId, NodeName, Role},
    string_enum::StringEnum as _,
};
use chronik_node::api::{
    self,
    bootstrap::{BootstrapResponse, EstablishedRequest, VoterRequest},
};
use chronik_servers::{
    Kind,
    running_settings::{Announcement, NODE_ID, Values},
};
use clap::Args;

use crate::cli::{
    api_flags::ApiFlags,
    confirm::ask_confirmation,
    error::CliError,
    output::{Outcome, Output},
};

/// The flags of `bootstrap adopt`.
#[derive(Debug, Args)]
pub(crate) struct AdoptArgs {
    #[command(flatten)]
    at: ApiFlags,
    /// Node id of an agent whose server is a voter, as in `members --format wide`; repeatable [default: all live servers]
    #[arg(long, value_name = "ID")]
    voter: Vec<NodeId>,
    /// Adopt even if a server's settings would keep the agents from managing or replacing it
    #[arg(long)]
    skip_checks: bool,
    /// Skip the confirmation prompt
    #[arg(long)]
    yes: bool,
}

/// Runs `bootstrap adopt`, which registers existing servers as the voters of a cluster, after confirmation. They are
/// those that `--voter` names, or else all live servers.
pub(crate) async fn run(mut args: AdoptArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    let client = args.at.client()?;
    let members: api::Members = client.get_json("/v1/members").await?;
    // A node's former id is replaced with its current one.
    for id in &mut args.voter {
        *id = api::former_id::resolve(&members, *id);
    }

    let selected = select_voters(&members, &args.voter);
    let is_unknown = |id: &&NodeId| selected.iter().all(|member| member.id != **id);
    if let Some(unknown) = args.voter.iter().find(is_unknown) {
        writeln!(
            output.err,
            "unknown agent {unknown}: `chronik-agent members` lists the known agents"
        )?;
        return Ok(Outcome::Failed);
    }

    let decision = client.peek_bootstrap().await?;
    let mut myself: api::LocalAgentInfo = client.get_json("/v1/self").await?;
    // If neither the agent nor the server's data gives a cluster id, it is derived from `group`, the server's own name
    // for its cluster. If the driver has not read that name, the one that the selected servers announce is used.
    if let Some(driver) = &mut myself.driver
        && driver.group.is_none()
    {
        driver.group = announced_cluster_name(&selected);
    }

    // The settings are checked only at the first adoption, which is when the agents begin to manage the servers.
    let known = decision.cluster_id;
    let must_check = known.is_none() && !args.skip_checks;
    if must_check && let Some(problems) = find_problems(&selected) {
        writeln!(output.err, "cannot adopt the cluster:{problems}")?;
        return Ok(Outcome::Failed);
    }

    // The server's data may belong to another cluster than the known one, as after a restore from a snapshot.
    let disagrees = decision
        .reasons
        .iter()
        .any(|reason| reason.code == "server_disagrees");
    let restored = id_from_data(&myself).filter(|id| disagrees && known != Some(*id));

    let effect = describe_effect(&selected, known, restored.is_some());
    writeln!(output.err, "{effect}")?;
    if !ask_confirmation(args.yes, output)? {
        return Ok(Outcome::Failed);
    }

    let ids: BTreeSet<NodeId> = selected.iter().map(|member| member.id).collect();
    let cluster_id = restored
        .or(known)
        .unwrap_or_else(|| derive_cluster_id(&myself, &ids));
    let request = EstablishedRequest {
        cluster_id: cluster_id.to_string(),
        config_index: None,
        voters: ids.iter().map(|id| voter(*id, &selected)).collect(),
        adopt: true,
    };
    let response: BootstrapResponse = client.put("/v1/bootstrap/established", &request).await?;

    writeln!(
        output.out,
        "cluster {cluster_id} is adopted; the bootstrap decision for the local server is {}",
        response.decision
    )?;
    Ok(Outcome::Done)
}

/// Returns the members whose ids are `requested`, or all live servers if none are.
fn select_voters<'a>(members: &'a api::Members, requested: &[NodeId]) -> Vec<&'a api::Member> {
    let is_selected = |member: &&api::Member| {
        if requested.is_empty() {
            member.role == Role::Server && member.status == MemberStatus::Alive
        } else {
            requested.contains(&member.id)
        }
    };
    members.members.iter().filter(is_selected).collect()
}

/// Describes what the adoption does, for the confirmation prompt. `known` is the agent's present cluster, if any.
/// `is_restored` is true if the local server's data belongs to another cluster, as after a restore from a snapshot.
fn describe_effect(
    selected: &[&api::Member],
    known: Option<ClusterId>,
    is_restored: bool,
) -> String {
    let names: Vec<String> = selected
        .iter()
        .map(|member| member.name.to_string())
        .collect();
    let names = names.join(", ");

    let Some(id) = known else {
        return format!(
            "This registers the servers on {names} as the voters of an existing cluster: \
             all other servers will join it, and no new cluster will be bootstrapped."
        );
    };
    if is_restored {
        format!(
            "This abandons cluster {id} and continues with the different cluster in this \
             server's data, with the servers on {names} as its voters. \
             Writes that this data lacks are lost."
        )
    } else {
        format!(
            "This registers the servers on {names} as the voters of cluster {id}, \
             replacing the voter list that the agents have now."
        )
    }
}

fn voter(id: NodeId, selected: &[&api::Member]) -> VoterRequest {
    let ordinal = selected
        .iter()
        .find(|member| member.id == id)
        .and_then(|member| node_id(member));
    VoterRequest {
        id: Some(id.to_string()),
        ordinal,
        ..VoterRequest::default()
    }
}

/// Lists what must be fixed before the adoption, each problem on a new line, or returns `None` if nothing must. Each
/// agent announces in a gossip tag its server's settings, and any reason why that server cannot be adopted. The
/// `shared` settings must be equal on all servers.
fn find_problems(selected: &[&api::Member]) -> Option<String> {
    // Chronik lists its members by number alone, so if one server announces a number, all must.
    let is_numbered = selected.iter().any(|member| node_id(member).is_some());
    let mut problems = Vec::new();
    // The first server that announces shared settings, with which the others are compared.
    let mut reference: Option<(&NodeName, Values)> = None;

    for member in selected {
        let name = &member.name;
        let Announcement { settings, problem } = Announcement::of(&member.tags);
        if let Some(problem) = problem {
            problems.push(format!("{name}: {problem}"));
            continue;
        }
        if is_numbered && node_id(member).is_none() {
            problems.push(format!(
                "{name}: its node id is not known yet; start its server, and try again"
            ));
            continue;
        }
        // There is nothing to compare until the agent has read its server's settings.
        if settings.shared.is_empty() {
            continue;
        }

        let ours = settings.shared;
        let Some((other, theirs)) = &reference else {
            reference = Some((name, ours));
            continue;
        };
        let keys: BTreeSet<_> = theirs.keys().chain(ours.keys()).collect();
        for key in keys {
            let here = ours.get(key).map_or("unset", String::as_str);
            let there = theirs.get(key).map_or("unset", String::as_str);
            if here != there {
                problems.push(format!(
                    "{name}: `{key}` is {here}, but {there} on {other}; \
                     give all servers the same value"
                ));
            }
        }
    }

    if problems.is_empty() {
        return None;
    }
    let lines = problems
        .iter()
        .map(|problem| format!("\n  {}", shown(problem)));
    Some(lines.collect())
}

/// Returns the name that other servers report for their cluster, from which its id must be derived.
fn announced_cluster_name(selected: &[&api::Member]) -> Option<String> {
    selected.iter().find_map(|member| {
        Announcement::of(&member.tags)
            .settings
            .shared
            .remove("cluster_name")
    })
}

/// Returns the numeric id of a server whose cluster cannot tell which agent it belongs to.
fn node_id(member: &api::Member) -> Option<u16> {
    Announcement::of(&member.tags)
        .settings
        .own
        .get(NODE_ID)?
        .parse()
        .ok()
}

/// Computes the cluster id to give to an existing cluster that is being adopted. If the agent has read the server's own
/// cluster identifier, the id is derived from that, so every node computes the same one. Otherwise it is derived from
/// the node ids in `voters`.
fn derive_cluster_id(myself: &api::LocalAgentInfo, voters: &BTreeSet<NodeId>) -> ClusterId {
    id_from_data(myself)
        .or_else(|| id_from_driver(myself))
        .unwrap_or_else(|| ClusterId::adopted(&myself.cluster, voters))
}

/// Derives the cluster id from the server's own identifier for its cluster, if the driver has read it.
fn id_from_driver(myself: &api::LocalAgentInfo) -> Option<ClusterId> {
    let driver = myself.driver.as_ref()?;
    let group = driver.group.as_ref()?;
    let kind = match driver.server.split_once('=') {
        Some((kind, _address)) => kind,
        None => driver.server.as_str(),
    };

    // `exec` uses the cluster id as the name of a NATS cluster, and that name must not change.
    if kind == Kind::Nats.word()
        && let Ok(id) = group.parse()
    {
        return Some(id);
    }
    Some(ClusterId::adopted_group(&myself.cluster, kind, group))
}

/// Returns the id of the cluster that the local server's data names. The server need not be running.
fn id_from_data(myself: &api::LocalAgentInfo) -> Option<ClusterId> {
    let server = myself.server.as_ref().filter(|server| server.has_state)?;
    ClusterId::of_server_data(&myself.cluster, &server.server_id.clone().try_into().ok()?)
}
