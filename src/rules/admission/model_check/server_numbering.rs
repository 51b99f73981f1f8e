//! Model check of ordinal assignment, with three founders, two joining servers and one agent failure, in every order.
//!
//! A state consists of the member list, each server's ordinal, the highest ordinal persisted by each agent, and the set
//! of live agents. Any live voter's agent may act as the leader's agent. It gets responses from any set of live voters'
//! agents, and does whatever [`PersistedOrdinals`] allows.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    admission::{
        ClusterMemberEntry, ClusterMemberList, ObservedHealth, PersistedOrdinals,
        ReconfigCapabilities,
        fixture::{CHRONIK, id, member, member_entry},
        majority::majority,
    },
    state_search::StateSearch,
};

const FOUNDERS: usize = 3;
const SERVERS: usize = 5;

/// The variant of the rules to check: the correct one or a mutant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OrdinalRuleVariant {
    /// The production rules.
    Production,
    /// Mutant: the leader's agent uses only its own persisted ordinal, and queries no other agent.
    QueriesNoAgents,
    /// Mutant: a removal does not wait for the highest ordinal to be persisted.
    NoWait,
    /// Mutant: a change may be based on the previous member list.
    StaleList,
    /// Mutant: a change may be based on the previous member list, but the server rejects an ordinal that is in use.
    StaleListWithInUseCheck,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct OrdinalModelState {
    list: BTreeSet<usize>,
    previous_list: BTreeSet<usize>,
    ordinals: [u16; SERVERS],
    on_disk: [u16; SERVERS],
    alive: BTreeSet<usize>,
    crashes: u8,
}

impl OrdinalModelState {
    fn initial() -> Self {
        let founders: BTreeSet<usize> = (0..FOUNDERS).collect();
        Self {
            list: founders.clone(),
            previous_list: founders,
            ordinals: [1, 2, 3, 0, 0],
            on_disk: [3, 3, 3, 0, 0],
            alive: (0..SERVERS).collect(),
            crashes: 1,
        }
    }

    fn has_duplicate_ordinal(&self) -> bool {
        let given: Vec<_> = self.ordinals.iter().filter(|number| **number > 0).collect();
        given.iter().collect::<BTreeSet<_>>().len() < given.len()
    }

    fn list_of(&self, voters: &BTreeSet<usize>) -> ClusterMemberList {
        let kind: ReconfigCapabilities = CHRONIK;
        let voter = |server: &usize| ClusterMemberEntry {
            number: Some(self.ordinals[*server]),
            ..member_entry(*server, true, ObservedHealth::CaughtUp)
        };
        let members = voters
            .iter()
            .map(|server| (member(*server), voter(server)))
            .collect();
        ClusterMemberList {
            kind,
            version: None,
            members,
        }
    }

    fn successors(&self, variant: OrdinalRuleVariant) -> Vec<(Self, String)> {
        let live: BTreeSet<usize> = self.list.intersection(&self.alive).copied().collect();
        if live.len() < majority(self.list.len()) {
            return Vec::new();
        }
        let mut out = Vec::new();
        let known: BTreeSet<u16> = live
            .iter()
            .flat_map(|server| [self.on_disk[*server], self.ordinals[*server]])
            .collect();
        let numbers_of_voters = self.list.iter().map(|server| self.ordinals[*server]).max();
        for agent in &live {
            for number in known
                .iter()
                .filter(|number| **number > self.on_disk[*agent])
            {
                let is_known = live.iter().any(|other| self.on_disk[*other] == *number);
                if is_known || Some(*number) == numbers_of_voters {
                    let mut next = self.clone();
                    next.on_disk[*agent] = *number;
                    out.push((next, format!("{agent} persists ordinal {number}")));
                }
            }
            if self.crashes > 0 && live.len() > majority(self.list.len()) {
                let mut next = Self {
                    crashes: self.crashes - 1,
                    ..self.clone()
                };
                next.alive.remove(agent);
                out.push((next, format!("{agent} crashes")));
            }
        }
        let mut lists = vec![(&self.list, "")];
        if matches!(
            variant,
            OrdinalRuleVariant::StaleList | OrdinalRuleVariant::StaleListWithInUseCheck
        ) {
            lists.push((&self.previous_list, " using the previous member list"));
        }
        for (seen, tag) in lists {
            for (asked, numbers) in self.possible_responses(&live, variant) {
                let list = self.list_of(seen);
                out.extend(
                    self.admission(variant, &list, &numbers)
                        .map(|(next, name)| (next, format!("{asked:?} {name}{tag}"))),
                );
                let removals = self.removals(variant, &list, &numbers);
                out.extend(
                    removals
                        .into_iter()
                        .map(|(next, name)| (next, format!("{asked:?} {name}{tag}"))),
                );
            }
        }
        out
    }

    /// Returns every set of agents that could have responded, with their responses.
    fn possible_responses(
        &self,
        live: &BTreeSet<usize>,
        variant: OrdinalRuleVariant,
    ) -> Vec<(BTreeSet<usize>, PersistedOrdinals)> {
        let sets = (1_u32..1 << SERVERS)
            .map(|bits| (0..SERVERS).filter(|at| bits >> at & 1 == 1).collect());
        let sets = sets.filter(|set: &BTreeSet<usize>| set.is_subset(live));
        let on_disk = |server: &usize| (id(*server), self.on_disk[*server]);
        let mut out = Vec::new();
        for set in
            sets.filter(|set| variant != OrdinalRuleVariant::QueriesNoAgents || set.len() == 1)
        {
            let mut on_disk: BTreeMap<_, _> = set.iter().map(on_disk).collect();
            if variant == OrdinalRuleVariant::QueriesNoAgents {
                // Pretend that every agent responded with this agent's persisted ordinal.
                let own = self.on_disk[*set.first().unwrap()];
                on_disk = (0..SERVERS).map(|server| (id(server), own)).collect();
            }
            out.push((set, PersistedOrdinals { on_disk }));
        }
        out
    }

    fn admission(
        &self,
        variant: OrdinalRuleVariant,
        list: &ClusterMemberList,
        numbers: &PersistedOrdinals,
    ) -> Option<(Self, String)> {
        let joiner = (FOUNDERS..SERVERS).find(|server| self.ordinals[*server] == 0)?;
        let number = numbers.next(list).ok()?;
        let is_in_use = self
            .list
            .iter()
            .any(|server| self.ordinals[*server] == number);
        if variant == OrdinalRuleVariant::StaleListWithInUseCheck && is_in_use {
            return None;
        }
        let mut next = Self {
            previous_list: self.list.clone(),
            ..self.clone()
        };
        next.list.insert(joiner);
        next.ordinals[joiner] = number;
        Some((next, format!("admit {joiner} as {number}")))
    }

    fn removals(
        &self,
        variant: OrdinalRuleVariant,
        list: &ClusterMemberList,
        numbers: &PersistedOrdinals,
    ) -> Vec<(Self, String)> {
        let mut out = Vec::new();
        for removed in &self.list {
            let mut next = Self {
                previous_list: self.list.clone(),
                ..self.clone()
            };
            next.list.remove(removed);
            next.alive.remove(removed);
            let stay = next.list.len();
            let up = next.list.intersection(&next.alive).count();
            let mutant_allows = variant == OrdinalRuleVariant::NoWait
                || variant == OrdinalRuleVariant::QueriesNoAgents
                    && self.is_persisted_by_majority(numbers, list, *removed);
            let may = mutant_allows
                || variant != OrdinalRuleVariant::QueriesNoAgents
                    && numbers.may_remove(list, &member(*removed)).is_ok();
            if stay > 1 && up >= majority(stay) && may {
                out.push((next, format!("remove {removed}")));
            }
        }
        out
    }

    /// Returns true if a majority of the remaining voters has actually persisted the highest ordinal known to the
    /// removing agent.
    fn is_persisted_by_majority(
        &self,
        numbers: &PersistedOrdinals,
        list: &ClusterMemberList,
        removed: usize,
    ) -> bool {
        let highest = numbers.highest(list);
        let stay: Vec<_> = self
            .list
            .iter()
            .filter(|server| **server != removed)
            .collect();
        let has =
            |server: &&&usize| self.alive.contains(**server) && self.on_disk[***server] >= highest;
        stay.iter().filter(has).count() >= majority(stay.len())
    }
}

/// Returns the number of states explored, and a trace that assigns an ordinal twice if there is one.
fn explore(variant: OrdinalRuleVariant) -> (usize, Option<String>) {
    let mut search = StateSearch::<_, String>::new(OrdinalModelState::initial());
    while let Some(state) = search.pop() {
        if state.has_duplicate_ordinal() {
            return (search.states().len(), Some(search.trace().join(" > ")));
        }
        for (next, name) in state.successors(variant) {
            search.push(next, name);
        }
    }
    (search.states().len(), None)
}

#[test]
fn ordinal_is_never_assigned_twice() {
    assert_eq!(explore(OrdinalRuleVariant::Production), (20492, None));
}

#[test]
fn disabling_an_ordinal_rule_causes_reuse() {
    for variant in [
        OrdinalRuleVariant::QueriesNoAgents,
        OrdinalRuleVariant::NoWait,
        OrdinalRuleVariant::StaleList,
        OrdinalRuleVariant::StaleListWithInUseCheck,
    ] {
        let (states, trace) = explore(variant);
        println!("{variant:?}: {states} states: {trace:?}");
        assert!(trace.is_some(), "{variant:?}: {states} states");
    }
}
