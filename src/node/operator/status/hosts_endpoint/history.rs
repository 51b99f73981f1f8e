//! Remembers since when each host has had its health, and the latest changes of health and of seats.
//!
//! These changes are not notices: the handlers already get `member-updated`, and only one host's get a seat's move.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Instant,
};

use chronik_core::{
    membership::{Member, MemberStatus},
    node::NodeId,
    view::View,
};
use chronik_rules::status::{HostHealth, HostState, Status, list};

use super::seats;
use crate::{
    api::{Time, hosts::HostChange},
    snapshot::Snapshot,
};

/// The number of events that the status page shows.
pub(super) const MAX_CHANGES: usize = 60;

#[derive(Debug, Default, PartialEq, Eq)]
pub(in crate::operator::status) struct HostHistory {
    /// One for each present member, sorted by id.
    periods: Vec<Period>,
    /// The holder of each seat that has a number.
    holders: BTreeMap<u32, Option<NodeId>>,
    /// Oldest first.
    pub(super) changes: VecDeque<HostChange>,
}

/// The time in which a host has had its present health.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Period {
    id: NodeId,
    health: HostHealth,
    has_agent: bool,
    pub(super) observed_since: Instant,
    /// True if the host was already running when this agent started, and its health has not changed since.
    may_be_older: bool,
}

impl Period {
    pub(super) fn start(self) -> Option<Instant> {
        (!self.may_be_older).then_some(self.observed_since)
    }
}

impl HostHistory {
    /// Returns the history that includes `status`, or `None` if that adds nothing.
    pub(in crate::operator::status) fn next(
        &self,
        status: &Status,
        snapshot: &Snapshot,
        view: &View,
    ) -> Option<Self> {
        // What an agent learns while it joins is no change.
        view.members()?;

        let (periods, mut news) = self.follow_hosts(status, snapshot);
        let (holders, moves) = self.follow_seats(status, snapshot);
        if periods == self.periods && holders == self.holders {
            return None;
        }

        news.extend(moves);
        let mut changes = self.changes.clone();
        changes.extend(news);
        changes.drain(..changes.len().saturating_sub(MAX_CHANGES));
        Some(Self {
            periods,
            holders,
            changes,
        })
    }

    /// Returns the period of `host` as of `snapshot`, which may be newer than this history.
    pub(super) fn period_of(
        &self,
        host: &HostState,
        member: &Member,
        snapshot: &Snapshot,
    ) -> Period {
        let has_agent = member.status.is_active();
        let (observed_since, may_be_older) = match self.recorded(member.id) {
            // Gossip tells since when an agent has been absent, even if that was before this one started.
            _ if !has_agent => (member.since, false),
            Some(last) if last.health == host.health => (last.observed_since, last.may_be_older),
            Some(_) => (snapshot.taken, false),
            None => (member.since, member.epoch < snapshot.about.epoch),
        };

        Period {
            id: member.id,
            health: host.health,
            has_agent,
            observed_since,
            may_be_older,
        }
    }

    /// Returns the hosts' periods, and one change for all hosts that have entered the same state.
    fn follow_hosts(&self, status: &Status, snapshot: &Snapshot) -> (Vec<Period>, Vec<HostChange>) {
        let mut periods = Vec::with_capacity(self.periods.len());
        let mut names_by_state = BTreeMap::<_, Vec<_>>::new();

        // The status has the members first, in the same order.
        for (host, member) in status
            .hosts
            .iter()
            .zip(snapshot.membership.members.values())
        {
            // Until its metadata arrives, a member is named after its id, and nothing is known about its services.
            if member.id.is_printed_as(&host.name) {
                continue;
            }

            periods.push(self.period_of(host, member, snapshot));
            if self
                .recorded(member.id)
                .is_some_and(|last| is_news(last, host))
            {
                let state = (host.is_faulty(), describe_state(host));
                names_by_state
                    .entry(state)
                    .or_default()
                    .push(host.name.clone());
            }
        }

        let changes = names_by_state
            .into_iter()
            .map(|((faulty, state), mut names)| {
                alphanumeric_sort::sort_str_slice(&mut names);
                HostChange {
                    at: Time::at(&snapshot.about, snapshot.taken),
                    faulty,
                    text: format!("{}: {state}", list(&names)),
                }
            });
        (periods, changes.collect())
    }

    /// Returns the seats' holders, and a change for each seat that has another.
    fn follow_seats(
        &self,
        status: &Status,
        snapshot: &Snapshot,
    ) -> (BTreeMap<u32, Option<NodeId>>, Vec<HostChange>) {
        let list = &snapshot.roster.list;
        // The seats have no numbers while the address of one is unknown.
        if list.peers.is_empty() {
            return (self.holders.clone(), Vec::new());
        }

        let mut holders = BTreeMap::new();
        let mut changes = Vec::new();
        for seat in seats::describe(status, list) {
            let Some(number) = seat.number else {
                continue;
            };
            holders.insert(number, seat.id);
            if self.holders.is_empty() || self.holders.get(&number) == Some(&seat.id) {
                continue;
            }

            changes.push(HostChange {
                at: Time::at(&snapshot.about, snapshot.taken),
                faulty: seat.id.is_none(),
                text: match seat.name {
                    Some(name) => format!("{name} took seat {number}"),
                    None => format!("seat {number} is vacant"),
                },
            });
        }
        (holders, changes)
    }

    fn recorded(&self, id: NodeId) -> Option<&Period> {
        let position = self.periods.binary_search_by_key(&id, |period| period.id);
        self.periods.get(position.ok()?)
    }
}

/// The notices tell of agents that come and go, and warnings come and go in every start and election.
fn is_news(last: &Period, host: &HostState) -> bool {
    let matters = |health| matches!(health, HostHealth::Failing | HostHealth::Draining);
    let has_stayed = last.has_agent && host.agent == Some(MemberStatus::Alive);

    has_stayed && last.health != host.health && (matters(last.health) || matters(host.health))
}

fn describe_state(host: &HostState) -> String {
    if host.remarks.is_empty() {
        return "OK".to_owned();
    }
    Vec::from_iter(host.remarks.iter().map(ToString::to_string)).join(", ")
}
