//! Model check of the rollback guard: voter 0 restarts from a snapshot, and its inputs arrive in any order.
//!
//! A witness is a peer that remembers progress made after the snapshot. Safety: if every majority contains a witness,
//! or gossip shows one alive, the server is never told to start. Liveness: without a witness, a majority's answers let
//! it start. Peers only merge and serve replicated state, which agents without the guard do too.

use std::{collections::BTreeSet, time::Duration};

use super::harness::{Node, bootstrapped_state, find_violation, live_peer};
use crate::bootstrap::{
    BootstrapRecord, DirectiveScope, PeerView, ReplicatedState, ServerReport,
    fixture::{config, id, key, name},
    storage::data_progress,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutant {
    StartsAfterTimeout,
    CountsReplayedAnswer,
    OneAnswerSuffices,
    DoesNotAwaitLiveVoters,
    StartsBeforeSavingAnswers,
    PublishesReportWhileWaiting,
    RepublishesOldProgress,
    IgnoresReportWithReusedNumber,
}

#[derive(Debug, Clone, Copy)]
enum Step {
    Attest,
    HourPasses,
    Answer(usize),
    ReplayedAnswer,
    PeersSync,
    Restart,
    RevertAgain,
}

/// The moment at which the snapshot was taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Snapshot {
    BeforeFirstStart,
    BeforeFirstReport,
    WhileRunning,
}

struct Model {
    taken: Snapshot,
    snapshot: BootstrapRecord,
    peers: Vec<ReplicatedState>,
    has_witness: bool,
    /// True if gossip shows all peers alive.
    are_live: bool,
    mutant: Option<Mutant>,
}

#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
struct State {
    peers: Vec<ReplicatedState>,
    answered: BTreeSet<usize>,
    is_attested: bool,
    has_reverted: bool,
}

fn server(progress: u64) -> ServerReport {
    ServerReport::running("s".to_owned().try_into().unwrap(), None, Some(progress))
}

impl Model {
    /// Builds the model. `remembered` gives, for each peer, the number of reports that it received after the snapshot.
    fn new(taken: Snapshot, remembered: &[usize], are_live: bool, mutant: Option<Mutant>) -> Self {
        let state = bootstrapped_state(0..=remembered.len());
        let mut node = Node::start(
            config(0),
            BootstrapRecord {
                replicated_state: state,
                ..BootstrapRecord::empty(key(0))
            },
        );
        let cluster_id = node.machine.cluster().unwrap().id;
        node.machine.rollback_guard.waive(cluster_id);
        let history = [
            (taken == Snapshot::WhileRunning).then_some(10),
            Some(20),
            Some(30),
        ]
        .map(|progress| {
            progress
                .into_iter()
                .for_each(|at| node.machine.server_attests(server(at), node.now));
            node.save();
            node.disk.clone()
        });
        let peers = remembered
            .iter()
            .map(|count| history[*count].replicated_state.clone())
            .collect();
        let has_witness = remembered.iter().any(|count| *count > 0);
        Self {
            taken,
            snapshot: history[0].clone(),
            peers,
            has_witness,
            are_live,
            mutant,
        }
    }

    fn violation(&self) -> Option<Vec<Step>> {
        use Step::*;
        let mut steps: Vec<_> = (1..=self.peers.len()).map(Answer).chain([Attest]).collect();
        // Larger clusters differ only in how answers are counted, so the other steps are explored with up to three
        // voters.
        if self.peers.len() <= 2 {
            steps.extend([HourPasses, ReplayedAnswer, PeersSync, Restart]);
            // An empty server withdraws its published progress, so a second rollback to an empty snapshot is not
            // detectable.
            let is_detectable = self.has_witness && self.taken != Snapshot::BeforeFirstStart;
            steps.extend(is_detectable.then_some(RevertAgain));
        }
        find_violation(&steps, |trace| self.run(trace))
    }

    fn start(&self, disk: &BootstrapRecord, state: &mut State) -> Node {
        state.answered = BTreeSet::new();
        state.is_attested = false;
        let mut node = Node::start(config(0), disk.clone());
        if self.are_live && self.mutant != Some(Mutant::DoesNotAwaitLiveVoters) {
            let peers = (1..).zip(&state.peers);
            let nodes = peers.map(|(peer, knows)| {
                (
                    id(peer),
                    live_peer(peer, knows.digest(DirectiveScope::Everywhere)),
                )
            });
            node.machine.handle_sightings(
                PeerView {
                    nodes: nodes.collect(),
                    ..PeerView::default()
                },
                node.now,
            );
        }
        node
    }

    fn run(&self, trace: &[Step]) -> Option<(State, BootstrapRecord, bool)> {
        let mut state = State {
            peers: self.peers.clone(),
            ..State::default()
        };
        let mut node = self.start(&self.snapshot, &mut state);
        let starts = |node: &Node| node.machine.decision().group().is_some();
        for step in trace {
            self.step(*step, &mut node, &mut state);
            self.mutate(*step, &mut node);
            let starts_unsaved = starts(&node);
            node.save();
            let has_majority = state.answered.len() >= self.peers.len().div_ceil(2);
            let is_wrong = if self.has_witness {
                starts_unsaved || starts(&node)
            } else {
                starts(&node) != has_majority
            };
            if state.is_attested && is_wrong {
                return None;
            }
        }
        Some((state, node.disk.clone(), starts(&node)))
    }

    fn step(&self, step: Step, node: &mut Node, state: &mut State) {
        match step {
            Step::Attest => {
                state.is_attested = true;
                // The data is ahead of the record in the same snapshot, because progress is saved only periodically.
                for report in [server(11), server(12)] {
                    let is_empty = self.taken == Snapshot::BeforeFirstStart;
                    let report = if is_empty {
                        ServerReport::blank(report.server_id)
                    } else {
                        report
                    };
                    node.machine.server_attests(report, node.now);
                    self.mutate(step, node);
                }
            }
            Step::HourPasses => {
                node.now += Duration::from_hours(1);
                node.machine.handle_timeout(node.now);
            }
            Step::Answer(peer) => {
                let mut knows = state.peers[peer - 1].clone();
                if self.mutant == Some(Mutant::IgnoresReportWithReusedNumber) {
                    knows.reports.retain(|_, report| {
                        report.number > node.disk.replicated_state.last_report_number(id(0))
                    });
                }
                state.answered.insert(peer);
                node.receive(peer, &knows, true);
            }
            Step::ReplayedAnswer => {
                node.receive(
                    1,
                    &self.snapshot.replicated_state,
                    self.mutant == Some(Mutant::CountsReplayedAnswer),
                );
            }
            Step::PeersSync => {
                for (peer, knows) in (1..).zip(&mut state.peers) {
                    knows.merge(
                        &node.disk.replicated_state,
                        &name(),
                        id(peer),
                        DirectiveScope::Everywhere,
                    );
                }
            }
            Step::RevertAgain if !state.has_reverted => {
                state.has_reverted = true;
                *node = self.start(&self.snapshot, state);
            }
            Step::Restart | Step::RevertAgain => *node = self.start(&node.disk, state),
        }
    }

    fn mutate(&self, step: Step, node: &mut Node) {
        let Some(mutant) = self.mutant else { return };
        let machine = &mut node.machine;
        let cluster = machine.cluster().unwrap().clone();
        match (mutant, step) {
            (Mutant::StartsAfterTimeout, Step::HourPasses)
            | (Mutant::OneAnswerSuffices, Step::Answer(_)) => {
                machine.rollback_guard.waive(cluster.id);
            }
            (Mutant::StartsBeforeSavingAnswers, _) => machine.rollback_guard.mark_durable(),
            (Mutant::PublishesReportWhileWaiting, _) => {
                data_progress::record_server_data(
                    &mut machine.bootstrap.paxos,
                    &mut machine.bootstrap.inputs,
                    Some(&cluster),
                    false,
                );
            }
            (Mutant::RepublishesOldProgress, Step::Answer(_)) => {
                machine.paxos.update_report(|own| {
                    own.holds
                        .clone_from(&self.snapshot.own_report().unwrap().holds)
                });
            }
            _ => return,
        }
        machine.finish_input(node.now);
    }
}

const PEERS_SEEN_ALIVE: bool = true;
const PEERS_NOT_SEEN_ALIVE: bool = false;

const EVERY_SNAPSHOT_TIME: [Snapshot; 3] = [
    Snapshot::BeforeFirstStart,
    Snapshot::BeforeFirstReport,
    Snapshot::WhileRunning,
];
const NO_MUTANT: Option<Mutant> = None;

/// A voter restarts from a snapshot. Both peers remember later reports, so any majority reveals the rollback.
#[test]
fn rolled_back_voter_of_three_never_starts() {
    let later_reports_per_peer = [1, 2];

    for snapshot in EVERY_SNAPSHOT_TIME {
        let model = Model::new(
            snapshot,
            &later_reports_per_peer,
            PEERS_NOT_SEEN_ALIVE,
            NO_MUTANT,
        );

        let steps_that_start_server = model.violation();

        assert!(
            steps_that_start_server.is_none(),
            "{snapshot:?}: {steps_that_start_server:?}"
        );
    }
}

/// A voter restarts from a snapshot. One peer missed its later report, but any majority includes one that did not.
#[test]
fn rolled_back_voter_of_five_never_starts() {
    let later_reports_per_peer = [0, 1, 1, 1];

    for snapshot in EVERY_SNAPSHOT_TIME {
        let model = Model::new(
            snapshot,
            &later_reports_per_peer,
            PEERS_NOT_SEEN_ALIVE,
            NO_MUTANT,
        );

        let steps_that_start_server = model.violation();

        assert!(
            steps_that_start_server.is_none(),
            "{snapshot:?}: {steps_that_start_server:?}"
        );
    }
}

/// A voter restarts from a snapshot, and only one peer remembers later reports. Gossip shows that peer alive, so
/// the voter waits for it and never starts.
#[test]
fn one_live_witness_reveals_rollback() {
    let later_reports_per_peer = [0, 2];

    for snapshot in EVERY_SNAPSHOT_TIME {
        let model = Model::new(
            snapshot,
            &later_reports_per_peer,
            PEERS_SEEN_ALIVE,
            NO_MUTANT,
        );

        let steps_that_start_server = model.violation();

        assert!(
            steps_that_start_server.is_none(),
            "{snapshot:?}: {steps_that_start_server:?}"
        );
    }
}

/// No peer remembers a report that the restarted voter lacks, so nothing suggests a rollback. In every order of
/// events, the model checks that the server may start if and only if a majority has responded.
#[test]
fn intact_voter_starts_exactly_when_majority_has_responded() {
    for peers in 0..=4 {
        let later_reports_per_peer = vec![0; peers];

        for snapshot in EVERY_SNAPSHOT_TIME {
            let model = Model::new(
                snapshot,
                &later_reports_per_peer,
                PEERS_NOT_SEEN_ALIVE,
                NO_MUTANT,
            );

            let early_or_missing_start = model.violation();

            assert!(
                early_or_missing_start.is_none(),
                "{peers} peers, {snapshot:?}: {early_or_missing_start:?}"
            );
        }
    }
}

/// A voter restarts from a snapshot. Its rollback guard holds the server back until enough peers have responded to
/// reveal this. With any one of the guard's rules broken, some order of events starts the outdated server.
#[test]
fn each_mutant_is_caught() {
    use {Mutant::*, Snapshot::*};

    // For each peer, how many reports it holds that the voter published after the snapshot.
    let both_peers_know: &[usize] = &[1, 2];
    let three_of_four_know: &[usize] = &[0, 1, 1, 1];
    let one_of_two_knows: &[usize] = &[0, 2];

    for (mutant, snapshot_taken, later_reports_per_peer) in [
        (StartsAfterTimeout, WhileRunning, both_peers_know),
        (StartsAfterTimeout, BeforeFirstStart, both_peers_know),
        (CountsReplayedAnswer, WhileRunning, both_peers_know),
        (OneAnswerSuffices, WhileRunning, three_of_four_know),
        (DoesNotAwaitLiveVoters, WhileRunning, one_of_two_knows),
        (StartsBeforeSavingAnswers, WhileRunning, both_peers_know),
        (PublishesReportWhileWaiting, WhileRunning, both_peers_know),
        (RepublishesOldProgress, WhileRunning, both_peers_know),
        (
            IgnoresReportWithReusedNumber,
            BeforeFirstReport,
            both_peers_know,
        ),
    ] {
        // Waiting for every live voter would hide the bugs in the rule that a majority must respond.
        let peers_seen_alive = mutant == DoesNotAwaitLiveVoters;
        let model = Model::new(
            snapshot_taken,
            later_reports_per_peer,
            peers_seen_alive,
            Some(mutant),
        );

        let steps_to_violation = model.violation();

        assert!(steps_to_violation.is_some(), "{mutant:?} was not caught");
    }
}
