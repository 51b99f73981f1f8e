//! Shared model check harness: a complete bootstrap state machine with its disk, and a breadth-first search over its
//! inputs.

use std::{
    collections::{BTreeSet, VecDeque},
    time::Instant,
};

use rand::{SeedableRng as _, rngs::StdRng};

use crate::{
    bootstrap::{
        Attestation, Ballot, Body, BootstrapRecord, Config, Contact, InitialConfig, Message,
        PeerViewEntry, ReplicatedState, ReplicatedStateResponse,
        fixture::{certify, founder, id, name},
    },
    node::Role,
    start::fixture::Agent,
};

/// The agent under test.
pub(super) struct Node {
    pub(super) machine: Agent,
    pub(super) disk: BootstrapRecord,
    pub(super) now: Instant,
}

impl Node {
    pub(super) fn start(config: Config, disk: BootstrapRecord) -> Self {
        #[expect(
            clippy::disallowed_methods,
            reason = "only differences between instants matter"
        )]
        let now = Instant::now();
        Self {
            machine: Agent::new(config, disk.clone(), now, StdRng::seed_from_u64(7)),
            disk,
            now,
        }
    }

    pub(super) fn save(&mut self) {
        while let Some(unsaved) = self.machine.poll_save() {
            self.disk = unsaved.record().clone();
            self.machine.saved(unsaved, self.now);
        }
    }

    /// Delivers a peer's encoded response to a request from this process or, if `is_fresh` is false, from before a
    /// restart.
    pub(super) fn receive(&mut self, peer: usize, state: &ReplicatedState, is_fresh: bool) {
        let number = self.machine.timers.state_request_nonce(id(peer)) ^ u64::from(!is_fresh);
        let body = Body::Answer(Box::new(ReplicatedStateResponse {
            number,
            replicated_state: state.clone(),
        }));
        let bytes = minicbor::to_vec(Message {
            cluster_name: name(),
            body,
        })
        .unwrap();
        let message = self.machine.open(id(peer), &bytes).unwrap();
        self.machine.handle_message(id(peer), &message, self.now);
    }
}

/// Returns the replicated state of a cluster that these servers have just agreed to create.
pub(super) fn bootstrapped_state(founders: impl Iterator<Item = usize>) -> ReplicatedState {
    let initial_config = InitialConfig::new(
        &name(),
        Ballot {
            round: 1,
            node: id(1),
        },
        founders.map(founder).collect(),
        None,
    );
    ReplicatedState {
        initial_configs: [(initial_config.id(), certify(&initial_config))].into(),
        ..ReplicatedState::default()
    }
}

/// Returns the gossip entry of a live peer that advertises this digest of its replicated state.
pub(super) fn live_peer(peer: usize, replicated_state: Option<u64>) -> PeerViewEntry {
    PeerViewEntry {
        founder: founder(peer),
        zone: None,
        role: Role::Server,
        contact: Contact::Direct,
        expect: None,
        named: None,
        cluster_id: None,
        attestation: Attestation::Silent,
        replicated_state,
    }
}

/// Explores all reachable states and returns the shortest trace that violates an invariant. Machines cannot be cloned,
/// so `run` replays a trace and returns the resulting state, or `None` for a violation.
pub(super) fn find_violation<Step: Copy, State: Ord>(
    steps: &[Step],
    run: impl Fn(&[Step]) -> Option<State>,
) -> Option<Vec<Step>> {
    let (mut seen, mut queue) = (BTreeSet::new(), VecDeque::from([Vec::new()]));
    while let Some(trace) = queue.pop_front() {
        let Some(state) = run(&trace) else {
            return Some(trace);
        };
        if seen.insert(state) {
            queue.extend(steps.iter().map(|step| [&trace[..], &[*step]].concat()));
        }
    }
    println!("{} states", seen.len());
    None
}
