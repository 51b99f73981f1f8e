//! Checks the start of a new list, among hosts that are launched and terminated and that hand votes over at any time.
//! Invariant: no partition of the running hosts has two quorums.
//!
//! A new list has a single voter, which makes a second quorum as easy as it can be. A list may be learned from a
//! terminated host, whose messages and tags outlive it.

use super::{deliver, has_quorum, id, node_of, run_ballot, voters};
use crate::{
    seats::{
        consensus::{Consensus, DurableState, Message},
        voter_list::Voters,
    },
    state_search::StateSearch,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutant {
    /// The inventory has only the hosts that the caller can reach.
    IgnoresSilentHosts,
    /// The first inventory is used again.
    SkipsSecondInventory,
    /// A host answers more than one roll call for a list.
    AnswersEveryCaller,
}

/// The last of the `hosts` is launched at any time, and the others run from the start.
#[derive(Debug, Clone, Copy)]
struct Bounds {
    founders: usize,
    hosts: usize,
    handovers: usize,
    attempts: usize,
}

const HANDOVERS: Bounds = Bounds {
    founders: 1,
    hosts: 4,
    handovers: 2,
    attempts: 1,
};
const RIVAL_CALLERS: Bounds = Bounds {
    founders: 1,
    hosts: 4,
    handovers: 0,
    attempts: 2,
};
const SURVIVING_VOTER: Bounds = Bounds {
    founders: 3,
    hosts: 4,
    handovers: 1,
    attempts: 1,
};

#[derive(Clone, PartialEq, Eq, Hash)]
enum Attempt {
    Calling(Voters, Message),
    /// The second inventory is taken, but its caller has yet to read it.
    Listed(Voters),
    Done,
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct Group {
    nodes: Vec<Consensus>,
    attempts: Vec<Option<Attempt>>,
    running: Voters,
    terminated: Voters,
    handovers_left: usize,
    attempts_left: usize,
}

impl Group {
    fn new(bounds: Bounds) -> Self {
        let founders: Voters = (0..bounds.founders).map(id).collect();
        let node = |id| Consensus::new(id, DurableState::initial(id, founders.clone()));
        Self {
            nodes: (0..bounds.hosts).map(id).map(node).collect(),
            attempts: vec![None; bounds.hosts],
            running: (0..bounds.hosts - 1).map(id).collect(),
            terminated: Voters::new(),
            handovers_left: bounds.handovers,
            attempts_left: bounds.attempts,
        }
    }

    fn running_hosts(&self) -> impl Iterator<Item = usize> {
        self.running.iter().copied().map(node_of)
    }

    fn successors(&self, mutant: Option<Mutant>) -> Vec<Self> {
        let mut successors = Vec::from_iter(self.launch());

        for host in self.running_hosts() {
            successors.push(self.terminate(host));
            successors.extend(self.close(host, mutant));
            successors.extend(self.list_again(host, mutant));
            successors.extend(self.renew(host));

            for other in 0..self.nodes.len() {
                successors.extend(self.learn(host, other));
                successors.extend(self.take_over(host, other));
                successors.extend(self.answer(host, other, mutant));
            }
        }
        successors
    }

    fn launch(&self) -> Option<Self> {
        let last = id(self.nodes.len() - 1);
        if self.running.contains(&last) || self.terminated.contains(&last) {
            return None;
        }

        let mut next = self.clone();
        next.running.insert(last);
        Some(next)
    }

    fn terminate(&self, host: usize) -> Self {
        let mut next = self.clone();
        next.running.remove(&id(host));
        next.terminated.insert(id(host));

        // Only its list matters from now on.
        let mut state = DurableState::initial(id(host), Voters::new());
        state.list = self.nodes[host].list().clone();
        next.nodes[host] = Consensus::new(id(host), state);
        next.attempts[host] = None;
        next
    }

    fn learn(&self, host: usize, from: usize) -> Option<Self> {
        let list = self.nodes[from].list();
        if list.index <= self.nodes[host].list().index {
            return None;
        }

        let mut next = self.clone();
        next.nodes[host].learn(list);
        Some(next)
    }

    fn take_over(&self, host: usize, voter: usize) -> Option<Self> {
        let list = self.nodes[host].list();
        let is_possible = list.voters.contains(&id(voter))
            && !list.voters.contains(&id(host))
            && list.has_majority(|voter| self.running.contains(voter));
        if self.handovers_left == 0 || !is_possible {
            return None;
        }

        let with_both = &list.voters | &voters(&[host]);
        let without_voter = &with_both - &voters(&[voter]);
        let mut next = self.clone();
        next.handovers_left -= 1;
        run_ballot(&mut next.nodes, host, with_both, &self.running);
        run_ballot(&mut next.nodes, host, without_voter, &self.running);
        Some(next)
    }

    fn inventory(&self, caller: usize, mutant: Option<Mutant>) -> Voters {
        if mutant == Some(Mutant::IgnoresSilentHosts) {
            return voters(&[caller]);
        }
        self.running.clone()
    }

    fn close(&self, caller: usize, mutant: Option<Mutant>) -> Option<Self> {
        let attempts_left = self.attempts_left.checked_sub(1)?;
        let hosts = self.inventory(caller, mutant);

        let mut next = self.clone();
        let mut calls = next.nodes[caller].close(&self.terminated, hosts.clone(), caller as u64)?;
        let (_, call) = calls.pop()?;
        next.attempts[caller] = Some(Attempt::Calling(hosts, call));
        next.attempts_left = attempts_left;
        Some(next)
    }

    fn answer(&self, host: usize, caller: usize, mutant: Option<Mutant>) -> Option<Self> {
        let Some(Attempt::Calling(hosts, call)) = &self.attempts[caller] else {
            return None;
        };
        if !hosts.contains(&id(host)) {
            return None;
        }

        let mut next = self.clone();
        let replies = deliver(&mut next.nodes, caller, host, call);
        if mutant == Some(Mutant::AnswersEveryCaller) {
            next.nodes[host].forget_promise();
        }
        for (_, reply) in replies {
            deliver(&mut next.nodes, host, caller, &reply);
        }
        Some(next)
    }

    fn list_again(&self, caller: usize, mutant: Option<Mutant>) -> Option<Self> {
        let Some(Attempt::Calling(first, _)) = &self.attempts[caller] else {
            return None;
        };
        if !self.nodes[caller].is_roll_call_complete() {
            return None;
        }

        let hosts = if mutant == Some(Mutant::SkipsSecondInventory) {
            first.clone()
        } else {
            self.inventory(caller, mutant)
        };
        let mut next = self.clone();
        next.attempts[caller] = Some(Attempt::Listed(hosts));
        Some(next)
    }

    fn renew(&self, caller: usize) -> Option<Self> {
        let Some(Attempt::Listed(hosts)) = &self.attempts[caller] else {
            return None;
        };

        let mut next = self.clone();
        next.nodes[caller].renew(hosts, voters(&[caller]))?;
        next.attempts[caller] = Some(Attempt::Done);
        Some(next)
    }

    fn has_two_quorums(&self) -> bool {
        (1..1 << (self.nodes.len() - 1)).any(|mask| {
            let (one, other): (Vec<_>, Vec<_>) =
                self.running_hosts().partition(|host| mask >> host & 1 == 1);
            has_quorum(&self.nodes, &one, None) && has_quorum(&self.nodes, &other, None)
        })
    }
}

fn reaches_two_quorums(bounds: Bounds, mutant: Option<Mutant>) -> bool {
    let mut search = StateSearch::new(Group::new(bounds));
    let mut has_renewed = false;

    while let Some(group) = search.pop() {
        if group.has_two_quorums() {
            return true;
        }

        has_renewed |= group.attempts.contains(&Some(Attempt::Done));
        for next in group.successors(mutant) {
            search.push(next, ());
        }
    }

    assert!(has_renewed, "the model never starts a new list");
    false
}

/// A host may start a new voter list once the old majority is terminated. In no order of launches, terminations,
/// handovers and roll calls can the running hosts be split into two sides that both have a quorum.
#[test]
fn new_list_never_makes_a_second_quorum() {
    let no_mutant = None;

    for bounds in [HANDOVERS, RIVAL_CALLERS, SURVIVING_VOTER] {
        assert!(!reaches_two_quorums(bounds, no_mutant), "{bounds:?}");
    }
}

/// With each bug injected into the start of a new voter list, the model check must find two quorums.
#[test]
fn each_mutant_is_caught() {
    for (bounds, mutant) in [
        (HANDOVERS, Mutant::IgnoresSilentHosts),
        (HANDOVERS, Mutant::SkipsSecondInventory),
        (RIVAL_CALLERS, Mutant::AnswersEveryCaller),
    ] {
        assert!(reaches_two_quorums(bounds, Some(mutant)), "{mutant:?}");
    }
}

/// Before a host replaces a voter list whose voters are terminated, every running host must answer its roll call.
#[test]
fn roll_call_reaches_every_host_of_a_large_group() {
    const ONLY_VOTER: usize = 0;
    const CALLER: usize = 1;
    let mut group = Group::new(Bounds {
        founders: 1,
        hosts: 100,
        ..HANDOVERS
    })
    .terminate(ONLY_VOTER);
    let nodes = &mut group.nodes;

    // Closing the old list starts the roll call.
    let running_hosts = group.running.len();
    let nonce = 0;
    let mut calls = nodes[CALLER]
        .close(&group.terminated, group.running, nonce)
        .unwrap();
    assert!(calls.len() < running_hosts, "only a first batch is called");
    assert!(!nodes[CALLER].is_roll_call_complete());

    // Each reply may release further calls.
    while let Some((host, call)) = calls.pop() {
        for (_, reply) in deliver(nodes, CALLER, node_of(host), &call) {
            calls.extend(deliver(nodes, node_of(host), CALLER, &reply));
        }
    }

    assert!(nodes[CALLER].is_roll_call_complete());
}
