//! Model check of how voter 0 treats a newer report that is signed with its own key. The report proves either that its
//! state was rolled back, or that a copy of its state ran on another host.
//!
//! Safety: if the report is about the local server, under any id, the outdated data is never told to start. Liveness: if
//! a copy made the report about voter 2's server, the local server starts, and voter 0 never claims voter 2's server.

use super::harness::{Node, bootstrapped_state, find_violation};
use crate::{
    bootstrap::{
        BootstrapRecord, DirectiveScope, ReplicatedState, ServerReport,
        cluster::server_id::ServerId,
        fixture::{config, id, key, name, signed},
        replicated::signed_server_report::{Report, ServerDataClaim},
    },
    cluster_id::ClusterId,
};

/// The id in the local server's data directory, which `exec` reports.
const LOCAL: &str = "local";
/// The id under which a driver reports the local server.
const DRIVER: &str = "redis:/local";
/// The id of voter 2's server.
const OTHER: &str = "other";

/// What happened after the state that voter 0 starts from was saved.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Scenario {
    /// The host was rolled back.
    Rollback,
    /// The host was rolled back, and the last report used the driver's id.
    RollbackReportedUnderOtherServerId,
    /// As before, and another agent of the same host has reported the driver's id too.
    RollbackWithIdClaimedByFormerAgent,
    /// The host was rolled back, and voter 2's data is a clone with the same server id.
    RollbackWithIdClaimedByVoter,
    /// A copy of the agent's state ran on voter 2's host. The local data is current.
    CopiedState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutant {
    TakesEveryReportForLocalServer,
    IgnoresReportUnderOtherServerId,
    IgnoresServersOfAnyOtherAgent,
    IgnoresOwnServerIfVoterClaimsIt,
}

#[derive(Debug, Clone, Copy)]
enum Step {
    Attest,
    Answer(usize),
    PeerSyncs(usize),
    Restart,
}

struct Model {
    scenario: Scenario,
    saved: BootstrapRecord,
    peers: ReplicatedState,
    /// The newer claim under voter 0's key.
    remembered: ServerDataClaim,
    mutant: Option<Mutant>,
}

fn server_id(server: &str) -> ServerId {
    server.to_owned().try_into().unwrap()
}

fn claim(server: &str, cluster_id: ClusterId, starts: u64) -> ServerDataClaim {
    ServerDataClaim {
        server_id: server_id(server),
        cluster_id,
        starts: Some(starts),
    }
}

fn publish(state: &mut ReplicatedState, agent: usize, claim: ServerDataClaim) {
    let number = state.last_report_number(id(agent)) + 1;
    let report = Report {
        number,
        holds: Some(claim),
        ..Report::default()
    };
    state.reports.insert(id(agent), signed(agent, report));
}

fn attest(node: &mut Node) {
    node.machine.server_attests(
        ServerReport::running(server_id(LOCAL), None, Some(10)),
        node.now,
    );
}

impl Model {
    fn new(scenario: Scenario, mutant: Option<Mutant>) -> Self {
        let replicated_state = bootstrapped_state(0..3);
        let mut node = Node::start(
            config(0),
            BootstrapRecord {
                replicated_state,
                ..BootstrapRecord::empty(key(0))
            },
        );
        let cluster_id = node.machine.cluster().unwrap().id;
        node.machine.rollback_guard.waive(cluster_id);
        attest(&mut node);
        node.save();
        let (reported, (other_agent, its_server)) = match scenario {
            Scenario::Rollback => (LOCAL, (2, OTHER)),
            Scenario::RollbackReportedUnderOtherServerId => (DRIVER, (2, OTHER)),
            Scenario::RollbackWithIdClaimedByFormerAgent => (DRIVER, (5, DRIVER)),
            Scenario::RollbackWithIdClaimedByVoter => (LOCAL, (2, LOCAL)),
            Scenario::CopiedState => (OTHER, (2, OTHER)),
        };
        let remembered = claim(reported, cluster_id, 30);
        let mut peers = node.disk.replicated_state.clone();
        publish(&mut peers, other_agent, claim(its_server, cluster_id, 5));
        publish(&mut peers, 0, remembered.clone());
        Self {
            scenario,
            saved: node.disk,
            peers,
            remembered,
            mutant,
        }
    }

    fn violation(&self) -> Option<Vec<Step>> {
        use Step::*;
        let steps = [
            Attest,
            Answer(1),
            Answer(2),
            PeerSyncs(1),
            PeerSyncs(2),
            Restart,
        ];
        find_violation(&steps, |trace| self.run(trace))
    }

    fn run(&self, trace: &[Step]) -> Option<([ReplicatedState; 2], BootstrapRecord, [bool; 2])> {
        let mut peers = [self.peers.clone(), self.peers.clone()];
        let mut node = Node::start(config(0), self.saved.clone());
        let mut is_attested = false;
        let mut is_answered = false;
        for step in trace {
            match *step {
                Step::Attest => {
                    is_attested = true;
                    attest(&mut node);
                }
                Step::Answer(peer) => {
                    is_answered = true;
                    self.receive(&mut node, peer, peers[peer - 1].clone());
                }
                Step::PeerSyncs(peer) => {
                    peers[peer - 1].merge(
                        &node.disk.replicated_state,
                        &name(),
                        id(peer),
                        DirectiveScope::Everywhere,
                    );
                }
                Step::Restart => {
                    is_attested = false;
                    is_answered = false;
                    node = Node::start(config(0), node.disk.clone());
                }
            }
            node.save();
            let may_start = self.scenario == Scenario::CopiedState && is_answered;
            let starts = node.machine.decision().group().is_some();
            let published = node.disk.own_report()?.holds.as_ref()?;
            if is_attested && starts != may_start || published.server_id == server_id(OTHER) {
                return None;
            }
        }
        Some((peers, node.disk, [is_attested, is_answered]))
    }

    fn receive(&self, node: &mut Node, peer: usize, mut state: ReplicatedState) {
        let is_claimed_by = |agent| {
            let held = state
                .reports
                .get(&id(agent))
                .and_then(|report| report.holds.as_ref());
            held.is_some_and(|held| held.is_same_server(&self.remembered))
        };
        let is_ignored = match self.mutant {
            Some(Mutant::IgnoresReportUnderOtherServerId) => {
                self.remembered.server_id != server_id(LOCAL)
            }
            Some(Mutant::IgnoresServersOfAnyOtherAgent) => is_claimed_by(5),
            Some(Mutant::IgnoresOwnServerIfVoterClaimsIt) => is_claimed_by(2),
            Some(Mutant::TakesEveryReportForLocalServer) | None => false,
        };
        if is_ignored {
            state.reports.remove(&id(0));
        }
        node.receive(peer, &state, true);
        if self.mutant == Some(Mutant::TakesEveryReportForLocalServer) {
            node.machine
                .paxos
                .update_start_history(self.remembered.cluster_id, |history| {
                    history.record_progress(&server_id(LOCAL), 30, false);
                });
            node.machine.finish_input(node.now);
        }
    }
}

/// Peers hold a newer report about the local server, signed with this agent's own key. That proves a rollback, so
/// no order of events may start the outdated data.
#[test]
fn rolled_back_server_never_starts() {
    use Scenario::*;

    let no_mutant = None;

    // The variants make the report harder to attribute: it uses another server id, or another agent claims that id.
    for scenario in [
        Rollback,
        RollbackReportedUnderOtherServerId,
        RollbackWithIdClaimedByFormerAgent,
        RollbackWithIdClaimedByVoter,
    ] {
        let steps_that_start_server = Model::new(scenario, no_mutant).violation();

        assert!(
            steps_that_start_server.is_none(),
            "{scenario:?}: {steps_that_start_server:?}"
        );
    }
}

/// A copy of this agent's state ran on another voter's host and reported that server's start counter. The local
/// server was not rolled back, so it must start.
#[test]
fn counter_of_another_voter_does_not_hold_back_the_server() {
    let no_mutant = None;
    let steps_to_wrong_decision = Model::new(Scenario::CopiedState, no_mutant).violation();

    assert!(
        steps_to_wrong_decision.is_none(),
        "{steps_to_wrong_decision:?}"
    );
}

/// Peers hold a newer report under the agent's own key. If it is about the local server, that server was rolled back
/// and must wait. If a copy of the agent made it about another server, the local one must start. Each mutant confuses
/// the two in its scenario.
#[test]
fn each_mutant_is_caught() {
    use {Mutant::*, Scenario::*};
    for (mutant, scenario) in [
        (TakesEveryReportForLocalServer, CopiedState),
        (
            IgnoresReportUnderOtherServerId,
            RollbackReportedUnderOtherServerId,
        ),
        (
            IgnoresServersOfAnyOtherAgent,
            RollbackWithIdClaimedByFormerAgent,
        ),
        (
            IgnoresOwnServerIfVoterClaimsIt,
            RollbackWithIdClaimedByVoter,
        ),
    ] {
        let steps_to_wrong_decision = Model::new(scenario, Some(mutant)).violation();

        assert!(
            steps_to_wrong_decision.is_some(),
            "{mutant:?} was not caught"
        );
    }
}
