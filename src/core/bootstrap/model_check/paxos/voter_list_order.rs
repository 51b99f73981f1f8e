//! Model check of how unversioned voter lists are ordered, using the production code.
//!
//! Three servers repeatedly report their voter list, two of them switch to a new list, and any server may sync from any
//! other at any time. Once the new list has been reported with a higher index than every report of the old one, it must
//! win on every node that has that report. The mutant assigns a new index to every report, so merely repeating the old
//! list makes it win again.

#![expect(
    clippy::disallowed_types,
    reason = "hash order is irrelevant: states are visited in queue order"
)]

use std::collections::HashMap;

use super::Interner;
use crate::{
    bootstrap::{
        EstablishedReport, VoterRef,
        fixture::{active_clusters_of, certify, id, name, sample_config, signed, start_agent},
        replicated::state::{DirectiveScope, ReplicatedState},
    },
    state_search::StateSearch,
};

/// Maximum number of reports per server. It keeps the state space finite when the mutant renumbers every report.
const MAX_REPORTS_PER_SERVER: u64 = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct World {
    /// Each server's replicated state, as an index into the table of interned states.
    known: [u16; 3],
    /// For each server, true if it has the new voter list.
    is_new: [bool; 3],
    /// The reporter and number of the first report of the new list that outranked every report of the old list.
    settled: Option<(usize, u64)>,
}

fn report(
    known: &ReplicatedState,
    server: usize,
    is_new: bool,
    numbers_anew: bool,
) -> ReplicatedState {
    let mut state = known.clone();
    if numbers_anew && let Some(own) = state.reports.get_mut(&id(server)) {
        let mut cleared = (**own).clone();
        cleared
            .group
            .iter_mut()
            .for_each(|group| group.voters.clear());
        *own = signed(server, cleared);
    }
    let (mut machine, now) = start_agent(server, state);
    let voters: &[u16] = if is_new { &[1, 2] } else { &[1, 2, 3] };
    let report = EstablishedReport {
        cluster_id: sample_config().id(),
        config_index: None,
        voters: voters
            .iter()
            .map(|ordinal| VoterRef::Ordinal(*ordinal).into())
            .collect(),
        highest_number: None,
        adopt: false,
    };
    machine.established(&report, now).unwrap();
    machine.paxos.replicated_state().clone()
}

/// Returns the number of voters in the list that is in effect.
fn voters(known: &ReplicatedState) -> usize {
    active_clusters_of(known)
        .cluster(sample_config().id(), &|_| true)
        .unwrap()
        .voters
        .len()
}

/// Returns true if all other servers have reported, and every report of the old list has a lower index than this
/// server's report.
fn outranks_old_list(known: &ReplicatedState, server: usize) -> bool {
    let group = |of: usize| {
        known
            .reports
            .get(&id(of))
            .and_then(|own| own.group.as_ref())
    };
    (0..3).filter(|other| *other != server).all(|other| {
        group(other).is_some_and(|other| {
            other.voters.len() == 2 || Some(other.index) < group(server).map(|own| own.index)
        })
    })
}

fn last_report_number(known: &ReplicatedState, of: usize) -> u64 {
    known.reports.get(&id(of)).map_or(0, |own| own.number)
}

/// Returns true if the old list is in effect on a node that already has the report which superseded it.
fn violates_invariant(world: &World, known: &[ReplicatedState]) -> bool {
    let Some((reporter, number)) = world.settled else {
        return false;
    };
    let known = world.known.map(|number| &known[usize::from(number)]);
    known
        .into_iter()
        .any(|known| last_report_number(known, reporter) >= number && voters(known) == 3)
}

/// Returns the number of states explored, and a state in which the old list is back in effect if there is one.
fn search(numbers_anew: bool) -> (usize, Option<World>) {
    let certificates = [(sample_config().id(), certify(&sample_config()))].into();
    let mut numbers = Interner::new();
    let nothing = numbers.intern(ReplicatedState {
        initial_configs: certificates,
        ..ReplicatedState::default()
    });
    let start = World {
        known: [nothing; 3],
        is_new: [false; 3],
        settled: None,
    };
    let mut search = StateSearch::new(start);
    let mut reported = HashMap::new();
    let mut merged = HashMap::new();
    let mut broken = HashMap::new();
    while let Some(world) = search.pop() {
        let key = (world.known, world.settled);
        if *broken
            .entry(key)
            .or_insert_with(|| violates_invariant(&world, &numbers.values))
        {
            return (search.states().len(), Some(world));
        }
        for server in 0..3 {
            if !world.is_new[server] && server < 2 {
                let mut after = world;
                after.is_new[server] = true;
                search.push(after, ());
            }
            let mine = world.known[server];
            let is_new = world.is_new[server];
            if last_report_number(&numbers.values[usize::from(mine)], server)
                < MAX_REPORTS_PER_SERVER
            {
                let mut after = world;
                after.known[server] =
                    *reported.entry((mine, server, is_new)).or_insert_with(|| {
                        let known = report(
                            &numbers.values[usize::from(mine)],
                            server,
                            is_new,
                            numbers_anew,
                        );
                        numbers.intern(known)
                    });
                let all = world
                    .known
                    .map(|number| &numbers.values[usize::from(number)]);
                let knows_all = (0..3).all(|other| {
                    last_report_number(all[server], other) == last_report_number(all[other], other)
                });
                let known = &numbers.values[usize::from(after.known[server])];
                if world.settled.is_none()
                    && is_new
                    && knows_all
                    && outranks_old_list(known, server)
                {
                    after.settled = Some((server, last_report_number(known, server)));
                }
                search.push(after, ());
            }
            for other in (0..3).filter(|other| *other != server) {
                let mut after = world;
                let theirs = world.known[other];
                after.known[server] = *merged.entry((mine, theirs, server)).or_insert_with(|| {
                    let [mut known, theirs] =
                        [mine, theirs].map(|number| numbers.values[usize::from(number)].clone());
                    known.merge(&theirs, &name(), id(server), DirectiveScope::Everywhere);
                    numbers.intern(known)
                });
                search.push(after, ());
            }
        }
    }
    (search.states().len(), None)
}

/// Three servers repeat their unversioned voter lists and sync in any order, while two switch to a new list.
#[test]
fn superseded_voter_list_never_takes_effect_again() {
    let renumbers_unchanged_list = false;

    let (states, old_list_back_in_effect) = search(renumbers_unchanged_list);

    println!("{states} states");
    assert_eq!(old_list_back_in_effect, None);
}

/// If every report got a new index, merely repeating a superseded voter list would make it win again.
#[test]
fn catches_new_index_for_unchanged_voter_list() {
    let renumbers_unchanged_list = true;

    let (_, old_list_back_in_effect) = search(renumbers_unchanged_list);

    assert!(old_list_back_in_effect.is_some());
}
