//! Checks the rule in every state of a bounded model, in which the local server has two or four peers. Each mutant
//! ignores one part of the evidence, and must be caught.

use super::{Evidence, LeaderEvidence, OldData};

/// The log index of the last acknowledged write.
const ACKNOWLEDGED: u64 = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Peer {
    /// Running, with every acknowledged write.
    Current,
    /// The same, but its agent does not respond.
    Silent,
    /// Running on a backup, which its agent cannot detect.
    Restored,
    /// Running in another cluster.
    Foreign,
    /// Stopped, or without data.
    Down,
}
const PEERS: [Peer; 5] = [
    Peer::Current,
    Peer::Silent,
    Peer::Restored,
    Peer::Foreign,
    Peer::Down,
];

#[derive(Debug, Clone)]
struct State {
    peers: Vec<Peer>,
    /// The peer that claims to lead. It may have lost its majority without noticing yet.
    leader: Option<usize>,
    /// True if the local server is in the leader's configuration.
    is_member: bool,
    data: OldData,
}

impl State {
    fn all() -> Vec<Self> {
        let mut states = Vec::new();
        for count in [2, 4] {
            for number in 0..PEERS.len().pow(count) {
                let peers: Vec<_> = (0..count)
                    .map(|at| PEERS[number / PEERS.len().pow(at) % PEERS.len()])
                    .collect();
                let leaders = (0..peers.len())
                    .filter(|at| peers[*at] != Peer::Down)
                    .map(Some);
                for leader in leaders.chain([None]) {
                    for data in [
                        OldData::Removed,
                        OldData::RolledBack {
                            reached: Some(ACKNOWLEDGED),
                        },
                    ] {
                        let state = |is_member| Self {
                            peers: peers.clone(),
                            leader,
                            is_member,
                            data,
                        };
                        states.extend([true, false].map(state));
                    }
                }
            }
        }
        states
    }

    fn evidence(&self) -> Evidence {
        let leader = self
            .leader
            .map(|at| self.peers[at])
            .filter(|peer| *peer != Peer::Silent);
        let running = self
            .peers
            .iter()
            .filter(|peer| matches!(peer, Peer::Current | Peer::Restored));
        Evidence {
            data: self.data,
            leader: leader.map(|peer| LeaderEvidence {
                name: String::new(),
                is_same_cluster: peer != Peer::Foreign,
                lists_server: self.is_member && peer != Peer::Foreign,
                applied: Some(ACKNOWLEDGED - u64::from(peer == Peer::Restored)),
            }),
            // A list that wrongly omits the local server is one voter short.
            voters: self.peers.len() + usize::from(self.is_member && self.data != OldData::Removed),
            running: running.map(|_| String::new()).collect(),
        }
    }

    /// Returns true if the cluster loses neither its quorum, nor a good member, nor a write along with the local data.
    /// A leader on a backup that no longer lists the server is the result of `voters recover`, which accepts the loss.
    fn is_safe_to_move(&self) -> bool {
        let is_ours = |peer: &Peer| !matches!(peer, Peer::Foreign | Peer::Down);
        let voters = self.peers.len() + usize::from(self.is_member);
        let has_quorum = self.peers.iter().filter(|peer| is_ours(peer)).count() > voters / 2;
        let Some(leader) = self.leader.map(|at| self.peers[at]).filter(is_ours) else {
            return false;
        };
        has_quorum && (!self.is_member || self.data != OldData::Removed && leader != Peer::Restored)
    }
}

fn counterexample(mutate: fn(&mut Evidence)) -> Option<State> {
    State::all().into_iter().find(|state| {
        let mut evidence = state.evidence();
        mutate(&mut evidence);
        evidence.check().is_ok() && !state.is_safe_to_move()
    })
}

#[test]
fn data_is_moved_only_if_cluster_does_not_need_it() {
    let found = counterexample(|_| {});
    assert!(found.is_none(), "{found:?}");
}

#[test]
fn old_data_is_moved_if_all_peers_are_healthy() {
    let is_healthy =
        |state: &State| state.leader.is_some() && state.peers.iter().all(|it| *it == Peer::Current);
    for state in State::all().into_iter().filter(is_healthy) {
        assert_eq!(
            state.evidence().check().is_ok(),
            state.is_safe_to_move(),
            "{state:?}"
        );
    }
}

#[test]
fn every_mutant_is_caught() {
    fn leader(evidence: &mut Evidence) -> impl Iterator<Item = &mut LeaderEvidence> {
        evidence.leader.iter_mut()
    }
    let assumes_leader = |it: &mut Evidence| {
        let name = String::new();
        it.leader.get_or_insert(LeaderEvidence {
            name,
            is_same_cluster: true,
            lists_server: false,
            applied: None,
        });
    };
    assert!(counterexample(assumes_leader).is_some());
    assert!(counterexample(|it| it.running = vec![String::new(); it.voters]).is_some());
    assert!(
        counterexample(|it| leader(it).for_each(|leader| leader.is_same_cluster = true)).is_some()
    );
    assert!(
        counterexample(|it| leader(it).for_each(|leader| leader.lists_server = false)).is_some()
    );
    assert!(
        counterexample(|it| leader(it).for_each(|leader| leader.applied = Some(u64::MAX)))
            .is_some()
    );
}
