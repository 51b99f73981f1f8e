//! Model checks of the shipped `Consensus`.
//!
//! The first runs competing ballots for one list, with lost, repeated and reordered requests and with restarts.
//! Invariant: only one list is chosen.
//!
//! The second runs a series of changes, each learned by any subset of the nodes. Invariant: however the network is then
//! split, the two sides never both have a quorum, once each node has heard the announcements on its own side.

mod data;
mod renewal;
mod routes;

use std::collections::BTreeSet;

use super::{
    consensus::{Body, Consensus, DurableState, Message},
    voter_list::{VoterList, Voters},
};
use crate::{node::NodeId, state_search::StateSearch};

const FOUNDERS: usize = 3;
const NODES: usize = 5;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutant {
    /// A restarted voter has lost its promise and its vote.
    ForgetsVotes,
    /// A promise omits the vote that was accepted before.
    HidesAcceptedVote,
    /// One change both removes a voter and adds its successor.
    ReplacesInOneStep,
    /// A node that is no longer a voter stops announcing its list.
    SilentFormerVoter,
}

/// The order of a replacement's two changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Order {
    RemoveFirst,
    /// A voter that is stopping hands over in this order.
    AddFirst,
}

fn id(node: usize) -> NodeId {
    [u8::try_from(node).unwrap() + 1; 16].try_into().unwrap()
}

fn node_of(id: NodeId) -> usize {
    usize::from(id.as_bytes()[0]) - 1
}

fn voters(nodes: &[usize]) -> Voters {
    nodes.iter().copied().map(id).collect()
}

fn start() -> Vec<Consensus> {
    let node = |node| {
        Consensus::new(
            id(node),
            DurableState::initial(id(node), voters(&[0, 1, 2])),
        )
    };
    (0..NODES).map(node).collect()
}

/// Delivers a message to a node that trusts its sender and agrees to everything, and returns what that node sends.
fn deliver(
    nodes: &mut [Consensus],
    from: usize,
    to: usize,
    message: &Message,
) -> Vec<(NodeId, Message)> {
    nodes[to].learn(&message.list);
    nodes[to].handle(id(from), message.clone(), |_| true)
}

/// The state of the first check. Nodes 3 and 4 propose to remove different voters.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Contest {
    nodes: Vec<Consensus>,
    /// Every request ever sent, with its proposer. Each may reach any voter at any time.
    requests: BTreeSet<(usize, Message)>,
    ballots: usize,
}

impl Contest {
    const MAX_BALLOTS: usize = 2;

    fn send(&mut self, proposer: usize, messages: Vec<(NodeId, Message)>) {
        // A list that a voter learns only ends the instance, so leaving it out allows more behaviours.
        let requests = messages
            .into_iter()
            .filter(|(_, message)| message.body != Body::Learn);
        self.requests
            .extend(requests.map(|(_, message)| (proposer, message)));
    }

    fn successors(&self, mutant: Option<Mutant>) -> Vec<Self> {
        let mut successors = Vec::new();

        for (proposer, proposed) in [(3, [0, 1]), (4, [1, 2])] {
            if self.ballots < Self::MAX_BALLOTS && self.nodes[proposer].list().index == 0 {
                let mut next = Self {
                    ballots: self.ballots + 1,
                    ..self.clone()
                };
                let requests =
                    next.nodes[proposer].propose(voters(&proposed), None, proposer as u64);
                next.send(proposer, requests);
                successors.push(next);
            }
        }

        for voter in 0..FOUNDERS {
            for (proposer, request) in &self.requests {
                successors.extend(self.exchange(*proposer, voter, request, mutant));
            }

            let mut state = self.nodes[voter].state().clone();
            if mutant == Some(Mutant::ForgetsVotes) {
                state.promised = None;
                state.accepted = None;
            }
            let mut restarted = self.clone();
            restarted.nodes[voter] = Consensus::new(id(voter), state);
            successors.push(restarted);
        }
        successors
    }

    /// Returns the states in which `voter` has handled the request, and its reply was lost or has arrived.
    fn exchange(
        &self,
        proposer: usize,
        voter: usize,
        request: &Message,
        mutant: Option<Mutant>,
    ) -> [Self; 2] {
        let mut lost = self.clone();
        let replies = deliver(&mut lost.nodes, proposer, voter, request);

        let mut arrived = lost.clone();
        for (_, mut reply) in replies {
            if let Body::Promise(_, accepted) = &mut reply.body
                && mutant == Some(Mutant::HidesAcceptedVote)
            {
                *accepted = None;
            }
            let requests = deliver(&mut arrived.nodes, voter, proposer, &reply);
            arrived.send(proposer, requests);
        }
        [lost, arrived]
    }
}

/// Returns true if two different lists can be chosen for one index.
fn search_finds_two_chosen_lists(mutant: Option<Mutant>) -> bool {
    let mut search = StateSearch::new(Contest {
        nodes: start(),
        requests: BTreeSet::new(),
        ballots: 0,
    });
    let mut has_both_chosen = false;

    while let Some(state) = search.pop() {
        let [one, other] = [3, 4].map(|proposer| state.nodes[proposer].list());
        if one.index == 1 && other.index == 1 {
            has_both_chosen = true;
            if one != other {
                return true;
            }
        }
        for next in state.successors(mutant) {
            search.push(next, ());
        }
    }

    assert!(
        has_both_chosen,
        "the model never lets both proposers finish"
    );
    false
}

/// Runs one whole ballot of `proposer`, which reaches only the voters in `reached`. Nobody else learns the result.
fn run_ballot(nodes: &mut [Consensus], proposer: usize, proposed: Voters, reached: &Voters) {
    let mut requests = nodes[proposer].propose(proposed, None, 0);

    while let Some((voter, request)) = requests.pop() {
        if !reached.contains(&voter) || request.body == Body::Learn {
            continue;
        }
        for (_, reply) in deliver(nodes, proposer, node_of(voter), &request) {
            requests.extend(deliver(nodes, node_of(voter), proposer, &reply));
        }
    }
}

/// Returns the states after one more change, or after a node has learned a list.
fn later_histories(
    nodes: &[Consensus],
    order: Order,
    mutant: Option<Mutant>,
) -> Vec<Vec<Consensus>> {
    const MAX_CHANGES: u64 = 4;
    let mut histories = Vec::new();

    for (from, to) in (0..NODES).flat_map(|from| (0..NODES).map(move |to| (from, to))) {
        if nodes[from].list().index > nodes[to].list().index {
            let mut next = nodes.to_vec();
            next[to].learn(nodes[from].list());
            histories.push(next);
        }
    }

    // The first check shows that a proposer with an earlier list cannot choose another.
    let list = nodes.iter().map(Consensus::list).max().unwrap().clone();
    if list.index >= MAX_CHANGES {
        return histories;
    }

    // The hosts 3 and 4 succeed one voter each.
    let successor = if list.voters.contains(&id(3)) || list.index >= 2 {
        4
    } else {
        3
    };
    let is_full = match order {
        Order::RemoveFirst => list.voters.len() == FOUNDERS,
        Order::AddFirst => list.voters.len() > FOUNDERS,
    };
    let proposals: Vec<Voters> = match list.index {
        // The founders are interchangeable.
        0 if is_full => vec![voters(&[0, 1])],
        1 if order == Order::AddFirst => vec![voters(&[0, 1, 3])],
        _ if is_full => list
            .voters
            .iter()
            .map(|gone| &list.voters - &[*gone].into())
            .collect(),
        _ => vec![&list.voters | &voters(&[successor])],
    };

    for proposed in proposals {
        for unreached in list.voters.iter().copied().chain([id(successor)]) {
            let mut next = nodes.to_vec();
            next[successor].learn(&list);
            run_ballot(
                &mut next,
                successor,
                proposed.clone(),
                &(&list.voters - &[unreached].into()),
            );

            let mut chosen = next[successor].state().clone();
            if chosen.list.index == list.index {
                continue;
            }
            if mutant == Some(Mutant::ReplacesInOneStep) {
                chosen.list.voters.insert(id(successor));
                chosen.was_voter = true;
                next[successor] = Consensus::new(id(successor), chosen);
            }
            histories.push(next);
        }
    }
    histories
}

/// Returns true if a node among `side` sees a quorum, once it has heard the announcements of the others there.
fn has_quorum(nodes: &[Consensus], side: &[usize], mutant: Option<Mutant>) -> bool {
    let announced = |node: &usize| {
        let list = nodes[*node].announced()?;
        let is_silent =
            mutant == Some(Mutant::SilentFormerVoter) && !list.voters.contains(&id(*node));
        (!is_silent).then_some(list)
    };
    let latest_announced: Option<&VoterList> = side.iter().filter_map(announced).max();

    side.iter().any(|node| {
        let own = nodes[*node].list();
        let list = latest_announced.map_or(own, |announced| announced.max(own));
        list.has_majority(|voter| side.contains(&node_of(*voter)))
    })
}

/// Returns true if some history and some partition give both sides a quorum.
fn search_finds_two_quorums(order: Order, mutant: Option<Mutant>) -> bool {
    let mut search = StateSearch::new(start());
    let mut latest_index = 0;

    while let Some(nodes) = search.pop() {
        for mask in 1..1 << (NODES - 1) {
            let (one, other): (Vec<_>, Vec<_>) = (0..NODES).partition(|node| mask >> node & 1 == 1);
            if has_quorum(&nodes, &one, mutant) && has_quorum(&nodes, &other, mutant) {
                return true;
            }
        }

        latest_index = nodes
            .iter()
            .map(|node| node.list().index)
            .fold(latest_index, u64::max);
        for next in later_histories(&nodes, order, mutant) {
            search.push(next, ());
        }
    }

    assert_eq!(
        latest_index, 4,
        "the model never completes two replacements"
    );
    false
}

/// Two proposers each try to remove a different one of three voters. However requests are lost, repeated or
/// reordered, and whichever voters restart, they never choose different voter lists.
#[test]
fn competing_ballots_choose_one_list() {
    let no_mutant = None;

    assert!(!search_finds_two_chosen_lists(no_mutant));
}

/// Two voters are replaced in turn, each removed before its successor is added. Whichever nodes have learned of each
/// change, no split of the network gives both sides a quorum.
#[test]
fn no_partition_has_two_quorums() {
    let no_mutant = None;

    assert!(!search_finds_two_quorums(Order::RemoveFirst, no_mutant));
}

/// Two voters hand over in turn, each removed after its successor is added. Whichever nodes have learned of each
/// change, no split of the network gives both sides a quorum.
#[test]
fn no_partition_has_two_quorums_during_a_handover() {
    let no_mutant = None;

    assert!(!search_finds_two_quorums(Order::AddFirst, no_mutant));
}

/// Shows that the model check of competing ballots can fail: with each injected bug, it finds a run in which two
/// proposers choose different voter lists.
#[test]
fn ballot_check_catches_lost_votes() {
    for mutant in [Mutant::ForgetsVotes, Mutant::HidesAcceptedVote] {
        assert!(search_finds_two_chosen_lists(Some(mutant)), "{mutant:?}");
    }
}

/// Shows that the model check of voter replacements can fail: with each injected bug, it finds a partition in which
/// both sides have a quorum.
#[test]
fn partition_check_catches_unsafe_replacements() {
    for mutant in [Mutant::ReplacesInOneStep, Mutant::SilentFormerVoter] {
        assert!(
            search_finds_two_quorums(Order::RemoveFirst, Some(mutant)),
            "{mutant:?}"
        );
    }
}

/// A ballot may add or remove only one voter, so that the old and the new majority overlap.
#[test]
fn voter_ignores_a_change_of_two_voters() {
    const NEWCOMER: usize = 3;
    let founders = voters(&[0, 1, 2]);
    let list_after_proposing = |proposed: &Voters| {
        let mut nodes = start();
        let reached = &founders;
        run_ballot(&mut nodes, NEWCOMER, proposed.clone(), reached);
        nodes[NEWCOMER].list().clone()
    };

    let one_added = voters(&[0, 1, 2, NEWCOMER]);
    assert_eq!(list_after_proposing(&one_added).voters, one_added);

    let one_added_and_one_removed = voters(&[0, 1, NEWCOMER]);
    let list = list_after_proposing(&one_added_and_one_removed);
    assert_eq!(list.voters, founders);
    assert_eq!(list.index, 0, "no new list is chosen");
}
