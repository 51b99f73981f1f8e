//! Model check of voter lists that change back, using the production code.
//!
//! Three servers without a version for their list go through every history of three changes. A change adds or removes
//! one voter, or moves the leadership. A removed server keeps its last view, in which it may be the leader. After each
//! change, the agents' list must become the servers' list, and the agents must then stop reporting.

use std::time::Instant;

use crate::{
    bootstrap::{
        EstablishedReport, VoterRef,
        fixture::{active_clusters_of, certify, id, sample_config, start_agent},
        replicated::state::ReplicatedState,
    },
    start::fixture::Agent,
};

const SERVERS: usize = 3;
const CHANGES: usize = 3;
/// The rounds of polls within which the agents must have agreed.
const ROUNDS: usize = 3;
const VOTER_SETS: [&[usize]; 4] = [&[0, 1, 2], &[0, 1], &[0, 2], &[1, 2]];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutant {
    LeaderDoesNotCorrect,
    FollowerDoesNotCorrect,
    /// Every agent whose server differs reports its list under a new index.
    RemovedServerCorrects,
}

/// What a server says about its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct View {
    voters: &'static [usize],
    leader: usize,
}

#[derive(Clone)]
struct World {
    /// The replicated state, which reaches every agent between two polls.
    state: ReplicatedState,
    views: [View; SERVERS],
    history: Vec<View>,
}

#[test]
fn agents_follow_a_voter_list_that_changes_back() {
    assert_eq!(find_violation(None), None);
}

#[test]
fn each_mutant_is_caught() {
    for mutant in [
        Mutant::LeaderDoesNotCorrect,
        Mutant::FollowerDoesNotCorrect,
        Mutant::RemovedServerCorrects,
    ] {
        assert!(find_violation(Some(mutant)).is_some(), "{mutant:?}");
    }
}

/// Returns a history after which the agents do not settle on the servers' list.
fn find_violation(mutant: Option<Mutant>) -> Option<Vec<View>> {
    let mut pending = vec![World::start()];
    while let Some(world) = pending.pop() {
        for view in world.next_views() {
            let mut next = world.clone();
            next.change_to(view);

            if !next.settles(mutant) {
                return Some(next.history);
            }
            if next.history.len() <= CHANGES {
                pending.push(next);
            }
        }
    }
    None
}

impl World {
    fn start() -> Self {
        let view = View {
            voters: VOTER_SETS[0],
            leader: 0,
        };
        let state = ReplicatedState {
            initial_configs: [(sample_config().id(), certify(&sample_config()))].into(),
            ..ReplicatedState::default()
        };

        let mut world = Self {
            state,
            views: [view; SERVERS],
            history: Vec::new(),
        };
        world.change_to(view);
        world
    }

    fn current(&self) -> View {
        *self.history.last().unwrap()
    }

    /// Returns the views that one change leads to. Any of the new voters may be the leader.
    fn next_views(&self) -> Vec<View> {
        let current = self.current();

        let mut views = Vec::new();
        for voters in VOTER_SETS {
            let is_exchange = voters != current.voters && voters.len() == current.voters.len();
            if !is_exchange {
                views.extend(voters.iter().map(|&leader| View { voters, leader }));
            }
        }
        views.retain(|view| *view != current);
        views
    }

    /// Applies a change, which the leader's agent reports.
    fn change_to(&mut self, view: View) {
        self.history.push(view);
        for &server in view.voters {
            self.views[server] = view;
        }

        self.report(view.leader, view.voters);
    }

    /// Lets the agents poll their servers. Returns true if they end up silent, and with the right list.
    fn settles(&mut self, mutant: Option<Mutant>) -> bool {
        for _ in 0..ROUNDS {
            let before = self.state.clone();
            for server in 0..SERVERS {
                self.poll(server, mutant);
            }

            if self.state == before {
                return self.agents_have(self.current().voters);
            }
        }
        false
    }

    fn poll(&mut self, server: usize, mutant: Option<Mutant>) {
        let view = self.views[server];
        if self.agents_have(view.voters) {
            return;
        }

        let is_leader = view.leader == server;
        match mutant {
            Some(Mutant::LeaderDoesNotCorrect) if is_leader => {}
            Some(Mutant::FollowerDoesNotCorrect) if !is_leader => {}
            Some(Mutant::RemovedServerCorrects) => {
                // The list in between makes the second one count as changed.
                self.report(server, &[server]);
                self.report(server, view.voters);
            }
            Some(Mutant::LeaderDoesNotCorrect | Mutant::FollowerDoesNotCorrect) | None => {
                self.drive(server, |agent, now| {
                    agent.correct_voter_list(&voter_list(view.voters), id(view.leader), now);
                });
            }
        }
    }

    fn report(&mut self, server: usize, voters: &[usize]) {
        self.drive(server, |agent, now| {
            agent.established(&voter_list(voters), now).unwrap();
        });
    }

    fn drive(&mut self, server: usize, input: impl FnOnce(&mut Agent, Instant)) {
        let (mut agent, now) = start_agent(server, self.state.clone());

        input(&mut agent, now);
        self.state = agent.paxos.replicated_state().clone();
    }

    fn agents_have(&self, voters: &[usize]) -> bool {
        let cluster = active_clusters_of(&self.state)
            .cluster(sample_config().id(), &|_| true)
            .unwrap();

        cluster.voters.len() == voters.len()
            && voters.iter().all(|server| cluster.has_voter(id(*server)))
    }
}

fn voter_list(voters: &[usize]) -> EstablishedReport {
    let voters = voters.iter().map(|server| VoterRef::Id(id(*server)).into());
    EstablishedReport {
        cluster_id: sample_config().id(),
        config_index: None,
        voters: voters.collect(),
        highest_number: None,
        adopt: false,
    }
}
