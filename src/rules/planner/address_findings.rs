//! Reports the servers that still have an old address of a peer, and says when each may restart.

use chronik_core::{
    bootstrap::ServerId,
    node::NodeId,
    problem_code::Code,
    shared_state::{server_start::ServerStart, verdict::Finding},
    suggestion::Suggestion,
    turn::Purpose,
};

use super::turn_guard::TurnGuard;
use crate::admission::{ClusterMemberEntry, summarize};

/// A server that must restart.
struct StaleServer<'a> {
    guard: &'a TurnGuard<'a>,
    node: NodeId,
    name: &'a str,
    start: &'a ServerStart,
    moved: Vec<MovedPeer<'a>>,
}

struct MovedPeer<'a> {
    id: &'a ServerId,
    number: u16,
    old: &'a str,
    new: &'a str,
}

/// Returns a finding for each voter that has an old address, or whose addresses are not known yet.
pub(super) fn findings(guard: &TurnGuard<'_>) -> Vec<Finding> {
    let voters = guard.observation.voters();
    voters
        .filter_map(|(id, voter)| finding(guard, id, voter))
        .collect()
}

fn finding(guard: &TurnGuard<'_>, id: &ServerId, voter: &ClusterMemberEntry) -> Option<Finding> {
    let name = voter.name.as_str();
    let unconfirmed = || {
        let message = format!("{name} has not reported how its server was started");
        let fix = Some("wait a few seconds");
        Finding::problem(&Code::HealthUnconfirmed, Some(name), message, fix)
    };

    // Only the server's own agent knows its addresses, and whether its copy has a gap.
    let observer = guard.observer;
    let node = voter.node?;
    let has_missed_survey = observer.inputs.is_active(node) && observer.host(node).is_none();
    if observer.evidence.placement.is_pinned && voter.is_up() && has_missed_survey {
        return Some(unconfirmed());
    }

    let start = guard.start(voter)?;
    let Some(peers) = &start.peers else {
        return Some(unconfirmed());
    };

    let mut moved = Vec::new();
    for (peer_id, peer) in &guard.observer.inputs.server.members {
        if let Some(number) = peer.number
            && let Some(old) = peers.get(&number)
            && let Some(new) = peer.addresses.first()
            && old != new
            && peer_id != id
        {
            moved.push(MovedPeer {
                id: peer_id,
                number,
                old,
                new,
            });
        }
    }
    if moved.is_empty() {
        return None;
    }

    let server = StaleServer {
        guard,
        node,
        name,
        start,
        moved,
    };
    let (code, fix) = server.advice();
    Some(Finding::problem(
        &code,
        Some(name),
        server.message(),
        Some(&fix),
    ))
}

impl StaleServer<'_> {
    fn message(&self) -> String {
        let name = self.name;
        let describe = |MovedPeer {
                            number, old, new, ..
                        }: &MovedPeer<'_>| {
            format!("node {number} has moved to {new}, but {name} still connects to {old}")
        };
        Vec::from_iter(self.moved.iter().map(describe)).join("; ")
    }

    /// Returns the finding's code and its fix. On [`Code::RestartDue`], a host with `--auto-replace` asks for its turn.
    fn advice(&self) -> (Code, String) {
        let name = self.name;
        let Some(obstacle) = self.obstacle() else {
            return (Code::RestartDue, self.restart_advice());
        };
        let fix = if self.cuts_off_founder() {
            "see \"A server that moves with its disk\" in chronik.md".to_owned()
        } else {
            format!("keep the server of {name} running for now, because {obstacle}")
        };
        (Code::OldPeerAddress, fix)
    }

    /// Returns why the restart must wait. Unlike a turn, it waits for every other voter, however many there are.
    fn obstacle(&self) -> Option<String> {
        let faulty =
            self.guard.observation.voters().filter(|(id, voter)| {
                voter.node != Some(self.node) && !self.guard.works(id, voter)
            });
        if let Some(names) = summarize(faulty.map(|(_, voter)| voter.name.as_str())) {
            return Some(format!(
                "the server or agent of {names} is not known to work"
            ));
        }

        let every_voter_counts = |_| true;
        let checked = self
            .guard
            .check(self.node, Purpose::Restart, every_voter_counts);
        checked.err().map(|obstacle| obstacle.to_string())
    }

    /// Returns true if the old address keeps a founder out of the quorum, so that waiting does not help. Raft has the
    /// address of any other server from its addition.
    fn cuts_off_founder(&self) -> bool {
        let guard = self.guard;
        let inputs = guard.observer.inputs;
        // Any server of an adopted cluster may be a founder.
        let initial_config = inputs.cluster.initial_config.as_ref();

        guard.observation.voters().any(|(id, voter)| {
            let has_moved = self.moved.iter().any(|peer| peer.id == id);
            let is_founder = initial_config
                .is_none_or(|initial_config| initial_config.ids().any(|id| Some(id) == voter.node));
            let has_data = guard
                .start(voter)
                .is_some_and(|start| start.is_supervised && !start.is_settling);
            let is_cut_off = !guard.works(id, voter) || !inputs.has_leader();
            has_moved && is_founder && has_data && is_cut_off
        })
    }

    fn restart_advice(&self) -> String {
        let Self { name, start, .. } = self;
        let show = |command: Suggestion<'_>| {
            if start.needs_consent {
                command.accepting_loss().to_string()
            } else {
                command.to_string()
            }
        };
        let by_hand = if start.is_supervised {
            format!("run {} on {name}", show(Suggestion::Restart))
        } else {
            format!(
                "on {name}, run {}, restart the server through `exec`, and run \
                 `chronik-agent maintenance release`",
                show(Suggestion::AcquireTurn)
            )
        };

        if !start.is_automatic {
            return by_hand;
        }
        match &start.hold {
            Some(why) => format!("{by_hand}; --auto-replace does not restart it, because {why}"),
            None => format!("wait for `exec` to restart the server of {name} in its turn"),
        }
    }
}
