//! Handles `voters`, `voters replace` and `voters add` while the agents keep the voter list.

use std::{
    collections::BTreeMap,
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
    time::Duration,
};

use chronik_core::{
    bootstrap::Cluster, membership::former_id, membership_rpc::ChangeOperation, mode::VoterSource,
    seats::SuccessionRequest,
};
use chronik_os::clock::now;
use chronik_rules::seat_change::{Plan, SeatChange};
use tokio::time::timeout;

use crate::{
    api::voters::{self, VoterChangeRequest, VoterChangeResponse, VoterChangeStatus, Voters},
    handle::Handle,
    http::response::problem::Problem,
    snapshot::Snapshot,
};

/// Time for which one request waits for the voters to agree. The client repeats it.
const AGREEMENT_TIMEOUT: Duration = Duration::from_secs(4);

/// Returns the cluster, if the agents keep its voter list themselves.
pub(super) fn cluster<'a>(handle: &Handle, snapshot: &'a Snapshot) -> Option<&'a Cluster> {
    if handle.roster().source != VoterSource::Agents {
        return None;
    }
    snapshot.founding.cluster.as_ref()
}

/// Lists the voters in the form of a server's members.
pub(super) fn list(snapshot: &Snapshot) -> Voters {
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
            name: agent.map_or_else(|| voter.to_string(), |agent| agent.name.to_string()),
            id: voter.id,
            address: agent.map(|agent| agent.addr.to_string()),
            votes: true,
            up: !is_missing,
        });
    }

    Voters {
        index: snapshot.quorum.index,
        server: String::new(),
        answers: true,
        leader: None,
        members,
        waits: Vec::new(),
        state: None,
        troubles: Vec::new(),
        unknown: BTreeMap::new(),
        replication_pending: None,
        catching_up: false,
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
    request: &VoterChangeRequest,
) -> Result<VoterChangeResponse, Problem> {
    let node = former_id::resolve_text(&snapshot.membership, &request.node);
    let contact = handle.operator.status.get();
    let mut last_copies = snapshot.roster.list.last_copies.clone();
    last_copies.retain(|_voter| !request.i_will_lose_data);
    let change = SeatChange {
        last_copies: &last_copies,
        me: snapshot.about.id,
        membership: &snapshot.membership,
        cluster,
        quorum: &snapshot.quorum,
        size: handle.roster().list.target_size,
        unreachable: &contact.unreachable,
    };
    let plan = match operation {
        ChangeOperation::Replace => change.plan_replacement(&node).map(Some),
        ChangeOperation::Add => change.plan_addition(&node),
        ChangeOperation::Remove => {
            return Err(Problem::conflict(
                &"the agents keep as many voters as --bootstrap-expect says: lower it on every \
                  voter, or use `chronik-agent voters replace`",
            ));
        }
    };
    let Some(plan) = plan.map_err(|refusal| Problem::conflict(&refusal))? else {
        return Ok(response(
            VoterChangeStatus::Done,
            format!("{node} is a voter"),
        ));
    };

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
        Some(given) if given == ticket => {
            let full = &snapshot.roster.list.full;
            if plan.predecessor.is_some_and(|id| full.contains(&id)) && !request.i_will_lose_data {
                let rechecked = handle.recheck_copies(snapshot).await;
                rechecked.map_err(|reason| Problem::conflict(&reason))?;
            }
            execute(handle, plan).await
        }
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
        let text = "the voters have not agreed yet; each must see the same members";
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

fn response(verdict: VoterChangeStatus, text: String) -> VoterChangeResponse {
    VoterChangeResponse {
        verdict,
        text,
        ticket: None,
        newcomer: None,
    }
}
