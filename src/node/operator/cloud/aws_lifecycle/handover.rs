//! Holds an instance that is about to be terminated until its cluster can do without it.
//!
//! Each step returns what it waits for, or `None` once the instance may go.

use std::time::Duration;

use chronik_core::{
    bootstrap::Attestation,
    membership_rpc::{ChangeOperation, ChangeResponse, ChangeResultKind, ChangeTarget},
    mode::VoterSource,
    node::NodeId,
    seats::PlannedStop,
    turn::{self, Ask, Purpose, Until},
};
use chronik_os::clock::now;
use tokio::time::sleep;

use super::{data_copy::DataCopy, replacement};
use crate::{
    config::Config,
    handle::{Handle, live_config::LiveConfig},
    operator::{repair::change_request, turns::endpoint as turn_endpoint},
    snapshot::Snapshot,
    storage::removal_record,
};

const STEP_INTERVAL: Duration = Duration::from_millis(500);
/// Limit on the wait while no server has reported data. It lets the seats of a whole group pass on one by one, but does
/// not keep that group from shrinking to nothing.
const WAIT_WITHOUT_DATA: Duration = Duration::from_secs(60);
const TURN_OWNER: &str = "the termination hook";
/// Time for which the other hosts expect the instance to shut down.
const TURN_TIMEOUT: Duration = Duration::from_mins(30);

/// Returns once the instance may be terminated. A host whose data is needed is most useful if it runs until the hook
/// expires.
pub(super) async fn wait(handle: &Handle, configuration: &LiveConfig, hook: &str) {
    let began = now();
    let mut logged = String::new();

    loop {
        let config = configuration.now().config.clone();
        let snapshot = handle.snapshot();
        let is_voter = snapshot
            .founding
            .cluster
            .as_ref()
            .is_some_and(|cluster| cluster.has_voter(snapshot.about.id));

        // A spot interruption cannot be held, so it gets the best handover that is possible.
        let is_interrupted = handle.operator.launch.host().deadline.is_some();
        let no_replacement = if is_voter && !is_interrupted {
            replacement::obstacle(handle, &config)
        } else {
            None
        };
        handle
            .operator
            .cloud
            .record_hold(hook, no_replacement.as_ref());

        let obstacle = match &config.server {
            _ if let Some(reason) = &no_replacement => {
                // Removing the obstacle may take a restart, which needs the turn.
                turn_endpoint::release(handle, Some(TURN_OWNER));
                Some(reason.message.clone())
            }
            None if !has_data(&snapshot) && now() >= began + WAIT_WITHOUT_DATA => None,
            None => seat_step(handle, &snapshot),
            Some(server) if server.kind().properties().has_pinned_data && is_voter => {
                turn_step(handle)
            }
            Some(_) => removal_step(handle, &config).await,
        };
        let Some(progress) = obstacle else {
            return;
        };

        if progress != logged {
            tracing::info!(progress, "holding this instance before its termination");
            logged = progress;
        }
        sleep(STEP_INTERVAL).await;
    }
}

/// Returns false for the last voter, which has no host to hand over to.
pub(super) fn can_succeed(handle: &Handle) -> bool {
    handle.snapshot().quorum.voters > 1
}

/// Asks the voters to let a host without a driver go.
fn seat_step(handle: &Handle, snapshot: &Snapshot) -> Option<String> {
    match snapshot.roster.source {
        VoterSource::Agents => {
            handle.set_retiring(true);
            let answer = snapshot.roster.list.check_stop(PlannedStop::Permanent);
            answer.err().map(|reason| reason.to_string())
        }
        VoterSource::Expected => Some("this agent knows no cluster yet".to_owned()),
        // The agents cannot see whether a server that lists its own voters still needs this one.
        VoterSource::None | VoterSource::Server => None,
    }
}

fn has_data(snapshot: &Snapshot) -> bool {
    let own = snapshot.myself().map(|me| me.bootstrap.attestation);
    snapshot.roster.list.copies.has_data || own == Some(Attestation::HoldsData)
}

/// Takes a turn for a server whose removal could lose data. Its termination then lets another host take its place.
fn turn_step(handle: &Handle) -> Option<String> {
    // The restarts after the last replacement come first, and this host's own would need its turn.
    let status = handle.status();
    let mut problems = status.problems.iter();
    let restart = problems.find(|problem| {
        problem.is_old_peer_address() && problem.node.as_ref() != Some(&status.node)
    });
    if let Some(restart) = restart {
        turn_endpoint::release(handle, Some(TURN_OWNER));
        return Some(restart.message.clone());
    }

    let server = turn_endpoint::Server {
        has_driver: true,
        worst_cost: Some("the state of the server is unknown"),
    };
    let ask = Ask {
        owner: TURN_OWNER.to_owned(),
        purpose: Purpose::Restart,
        timeout: TURN_TIMEOUT,
        until: Until::Released,
    };
    let i_will_lose_data = false;
    match turn_endpoint::request_restart(handle, server, &ask, i_will_lose_data) {
        Ok(turn) if turn.state == turn::State::Granted => None,
        Ok(turn) => Some(
            turn.reason
                .unwrap_or_else(|| "waiting for this host's turn".to_owned()),
        ),
        Err(refusal) => Some(refusal),
    }
}

/// Takes the next step in the removal of the server, as `leave --for-good` does.
async fn removal_step(handle: &Handle, config: &Config) -> Option<String> {
    // The first request is a dry run. If it returns a plan, the second confirms it with the plan's ticket.
    let me = handle.snapshot().about.id;
    let node = me.to_string();
    let send = |ticket| {
        change_request::forward(
            handle,
            (ChangeOperation::Remove, ChangeTarget::new(&node)),
            ticket,
        )
    };
    let response = match send(None).await {
        Ok(ChangeResponse {
            verdict: ChangeResultKind::Plan,
            ticket: ticket @ Some(_),
            ..
        }) => send(ticket).await,
        other => other,
    };

    let snapshot = handle.snapshot();
    // Even a removed server keeps its instance if its data may be another cluster's, or may have writes that the other
    // side of a recovery lacks.
    let objection_to_deleting = || DataCopy::of(&snapshot, me).objection().map(str::to_owned);
    // The request has failed, so the leader's agent cannot say whether the server is needed. The local state decides.
    let Ok(ChangeResponse { verdict, text, .. }) = response else {
        if may_be_needed(&snapshot, me) {
            return Some("waiting for the leader's agent".to_owned());
        }
        return objection_to_deleting();
    };

    // `Made` means that this request has changed the membership. The removal is recorded, so that the server does not
    // rejoin. Only `Done`, the answer once nothing is left to do, lets the instance go.
    if verdict == ChangeResultKind::Made {
        let written = removal_record::write(config);
        handle
            .operator
            .repair
            .record_write(removal_record::SUBJECT, &written);
    }
    if verdict != ChangeResultKind::Done {
        return Some(text);
    }
    objection_to_deleting()
}

/// Returns true if the cluster is established, and the local server is one of its voters or has data. Without a leader,
/// a spare may have the best copy that is left.
fn may_be_needed(snapshot: &Snapshot, me: NodeId) -> bool {
    let Some(cluster) = &snapshot.founding.cluster else {
        return false;
    };
    let server = snapshot.founding.server.as_ref();
    let has_data = server.is_some_and(|server| server.report.has_state);
    cluster.established && (has_data || cluster.has_voter(me))
}
