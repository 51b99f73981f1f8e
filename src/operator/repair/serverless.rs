//! Handles `voters`, `voters replace` and `voters add` while the agents keep the voter list.

use std::{
    collections::BTreeMap,
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
    time::Duration,
};

use chronik_core::{
    bootstrap::Cluster,
    membership::{Member, former_id},
    membership_rpc::ChangeOperation,
    mode::VoterSource,
    node::NodeId,
    succession::{self, SuccessionRequest},
};
use tokio::time::timeout;

use crate::{
    api::voters::{
        self, ChangeRequestBody, VoterChangeResponse, VoterChangeStatus, Voters, VotersResponse,
    },
    handle::Handle,
    http::response::problem::Problem,
    os::clock::now,
    snapshot::Snapshot,
};

/// Time for which one request waits for the voters to agree. The client repeats it.
const AGREEMENT_TIMEOUT: Duration = Duration::from_secs(4);

/// A change that the voters are expected to accept.
struct Plan {
    successor: NodeId,
    predecessor: Option<NodeId>,
    text: String,
}

/// Returns the cluster, if the agents keep its voter list themselves.
pub(super) fn cluster<'a>(handle: &Handle, snapshot: &'a Snapshot) -> Option<&'a Cluster> {
    if handle.voter_list().source != VoterSource::Agents {
        return None;
    }
    snapshot.founding.cluster.as_ref()
}

/// Lists the voters in the form of a server's members.
pub(super) fn list(snapshot: &Snapshot) -> VotersResponse {
    let cluster = snapshot.founding.cluster.iter();
    let mut members = Vec::new();
    for voter in cluster.flat_map(|cluster| &cluster.voters) {
        let agent = snapshot.membership.agent_of(voter);
        let is_missing = snapshot
            .quorum
            .missing
            .iter()
            .any(|missing| missing.id == voter.id);
        members.push(voters::Member {
            member: voter.to_string(),
            name: voter.to_string(),
            id: voter.id,
            address: agent.map(|agent| agent.addr.to_string()),
            votes: true,
            up: !is_missing,
        });
    }

    VotersResponse {
        voters: Voters {
            index: snapshot.quorum.index,
            server: String::new(),
            answers: true,
            leader: None,
            members,
            waits: Vec::new(),
        },
        state: None,
        troubles: Vec::new(),
        unknown: BTreeMap::new(),
        replication_pending: None,
        data_lost: BTreeMap::new(),
        versions: BTreeMap::new(),
        cluster_version: None,
    }
}

/// Returns the plan for a request, or carries it out if the request has the plan's ticket. Adding a node that is
/// already a voter gives `Done`. A removal, a lack of quorum and an outdated ticket give a conflict.
pub(super) async fn change(
    handle: &Handle,
    (snapshot, cluster): (&Snapshot, &Cluster),
    operation: ChangeOperation,
    request: &ChangeRequestBody,
) -> Result<VoterChangeResponse, Problem> {
    let node = former_id::resolve_text(&snapshot.membership, &request.node);
    let size = handle.voter_list().target_size;
    let plan = match operation {
        ChangeOperation::Replace => Some(plan_replacement(snapshot, cluster, size, &node)?),
        ChangeOperation::Add => plan_addition(snapshot, cluster, size, &node)?,
        ChangeOperation::Remove => {
            return Err(Problem::conflict(
                &"the agents keep as many voters as --bootstrap-expect says: lower it on every \
                  voter, or use `chronik-agent voters replace`",
            ));
        }
    };
    let Some(plan) = plan else {
        return Ok(response(
            VoterChangeStatus::Done,
            format!("{node} is a voter"),
        ));
    };

    if !snapshot.quorum.has_quorum() {
        return Err(Problem::conflict(
            &"a majority of the voters must agree, and too few are alive: see \
              `chronik-agent status`",
        ));
    }

    // The ticket is a hash of this plan and the current voters, so any change invalidates it. The shift leaves 53 bits,
    // which a JSON number holds exactly.
    let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one((
        &cluster.voters,
        plan.successor,
        plan.predecessor,
    ));
    let ticket = hash >> 11;
    match request.ticket {
        None => {
            // Only a replacement has a `newcomer`: the host that the client adds once the old voter is removed.
            let newcomer = plan
                .predecessor
                .is_some()
                .then(|| plan.successor.to_string());
            Ok(VoterChangeResponse {
                ticket: Some(ticket),
                newcomer,
                ..response(VoterChangeStatus::Plan, plan.text)
            })
        }
        Some(given) if given == ticket => execute(handle, plan).await,
        Some(_) => Err(Problem::conflict(
            &"the voters have changed since that plan: request a new one",
        )),
    }
}

/// Asks the voters to agree to `plan`, and waits briefly for the result.
async fn execute(handle: &Handle, plan: Plan) -> Result<VoterChangeResponse, Problem> {
    let Plan {
        successor,
        predecessor,
        text,
    } = plan;
    let request = SuccessionRequest {
        successor,
        predecessor,
        until: now() + AGREEMENT_TIMEOUT,
    };
    // The event loop proposes the change to the voters until the request expires.
    handle
        .channels
        .succession_request
        .send_replace(Some(request));

    let is_voter = |snapshot: &Snapshot, id| {
        snapshot
            .founding
            .cluster
            .as_ref()
            .is_some_and(|cluster| cluster.has_voter(id))
    };
    let is_complete = |snapshot: &Snapshot| {
        is_voter(snapshot, successor) && predecessor.is_none_or(|id| !is_voter(snapshot, id))
    };
    // A timeout is no error, because the progress is read below. The wait fails only if the agent stops.
    if let Ok(waited) = timeout(AGREEMENT_TIMEOUT, handle.wait_for(is_complete)).await {
        waited?;
    }

    let snapshot = handle.snapshot();
    // A replacement removes the predecessor first. Once that is done, the response names the successor as `newcomer`,
    // and the client continues with `voters add`.
    let has_begun = match predecessor {
        Some(predecessor) => !is_voter(&snapshot, predecessor),
        None => is_voter(&snapshot, successor),
    };
    if !has_begun {
        let text = "the voters have not agreed yet; each must see the same members, and run \
                    release 0.6.0 or later, or 0.8.0 once a server reports";
        return Ok(response(VoterChangeStatus::Waits, text.to_owned()));
    }

    let newcomer = predecessor.is_some().then(|| successor.to_string());
    Ok(VoterChangeResponse {
        newcomer,
        ..response(
            VoterChangeStatus::Made,
            format!("the voters agreed to {text}"),
        )
    })
}

/// Plans to replace the voter that `node` names with a waiting host. Fails if `node` names no voter or only live ones,
/// if no host is waiting, or if an earlier replacement has left the cluster short of a voter.
fn plan_replacement(
    snapshot: &Snapshot,
    cluster: &Cluster,
    size: usize,
    node: &str,
) -> Result<Plan, Problem> {
    let members = &snapshot.membership.members;
    let is_alive = |id: &NodeId| {
        members
            .get(id)
            .is_some_and(|member| member.status.is_active())
    };

    let mut named_voters = Vec::new();
    for voter in &cluster.voters {
        let Some(id) = voter.id else {
            continue;
        };
        let name = match members.get(&id) {
            Some(member) => member.name.to_string(),
            None => voter.to_string(),
        };
        if name == node || id.is_printed_as(node) {
            named_voters.push(id);
        }
    }
    if named_voters.is_empty() {
        return Err(Problem::conflict(&format!(
            "{node} is not a voter: `chronik-agent status` lists the voters"
        )));
    }

    // A successor often has the name of the host that it replaces, so look for the voter that is gone.
    let Some(predecessor) = named_voters.into_iter().find(|id| !is_alive(id)) else {
        return Err(Problem::conflict(&format!(
            "{node} is alive: run `chronik-agent leave` on it first"
        )));
    };

    // Possible clients come last, and otherwise this host first, because `false` sorts before `true`.
    // A waiting host is a live agent with the role `server` that is not a voter.
    let waiting = succession::waiting_hosts(cluster, &snapshot.membership);
    let Some(successor) = waiting.min_by_key(|member| {
        (
            !succession::seeks_vote(member),
            member.id != snapshot.about.id,
            member.id,
        )
    }) else {
        return Err(Problem::conflict(&format!(
            "no host is waiting to take the place of {node}: start an agent with the role \
             `server` on a new one"
        )));
    };
    if cluster.voters.len() < size {
        return Err(Problem::conflict(&format!(
            "an earlier replacement is unfinished: first run `chronik-agent voters add {}`",
            successor.id
        )));
    }

    let text = format!("replace voter {node} with {}", successor.name);
    Ok(Plan {
        successor: successor.id,
        predecessor: Some(predecessor),
        text,
    })
}

/// Plans to add the live agent `node` as a voter, which is allowed only while the cluster is below its size. Returns
/// `None` if the node is a voter already.
fn plan_addition(
    snapshot: &Snapshot,
    cluster: &Cluster,
    size: usize,
    node: &str,
) -> Result<Option<Plan>, Problem> {
    let is_named = |member: &&Member| member.name.as_str() == node || member.id.is_printed_as(node);
    let Some(member) = snapshot.membership.active_servers().find(is_named) else {
        return Err(Problem::conflict(&format!(
            "{node} is not a live agent with the role `server`: see `chronik-agent members`"
        )));
    };

    if cluster.has_voter(member.id) {
        return Ok(None);
    }
    if cluster.voters.len() >= size {
        return Err(Problem::conflict(&format!(
            "the cluster keeps its {} voters: raise --bootstrap-expect on each of them, or use \
             `chronik-agent voters replace` for one that is gone",
            cluster.voters.len()
        )));
    }
    Ok(Some(Plan {
        successor: member.id,
        predecessor: None,
        text: format!("add {} as a voter", member.name),
    }))
}

fn response(verdict: VoterChangeStatus, text: String) -> VoterChangeResponse {
    VoterChangeResponse {
        verdict,
        text,
        ticket: None,
        newcomer: None,
    }
}
