//! Reports the outage and the recovery of a whole datacenter as one notice each, instead of one per member.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Instant,
};

use chronik_core::{
    membership::{Member, MemberStatus, Membership, datacenter},
    node::NodeId,
};

use crate::notice::{self, Event, Subject};

/// The datacenters that were reported as unreachable, each with the members that were lost in its outage.
#[derive(Debug, Default)]
pub(super) struct DatacenterOutages {
    reported: BTreeMap<String, BTreeSet<NodeId>>,
}

impl DatacenterOutages {
    /// Returns true while an outage or a recovery has reached only some of a datacenter's members, so that the notice
    /// should wait for the others. `reported` is the membership at the time of the last notices.
    pub(super) fn is_spreading(&self, reported: &Membership, current: &Membership) -> bool {
        let with_new_failures = datacenters_with(current, |member| {
            member.status == MemberStatus::Failed
                && !has_status(reported, member.id, MemberStatus::Failed)
        });
        let with_suspects =
            datacenters_with(current, |member| member.status == MemberStatus::Suspect);
        let is_outage_spreading = !with_new_failures.is_disjoint(&with_suspects);

        is_outage_spreading
            || self
                .reported
                .values()
                .any(|lost| is_partly_back(lost, current))
    }

    /// Returns a notice for each unreachable datacenter that has members in `failed`, and for each recovered one that
    /// has members in `joined`, and remembers the current outages. The members that such a notice names are taken out
    /// of `failed` or `joined`, so that they are not reported twice. `times` are the time of the notices and the time
    /// at which the change began.
    pub(super) fn update(
        &mut self,
        membership: &Membership,
        joined: &mut Vec<Subject>,
        failed: &mut Vec<Subject>,
        times: (Instant, Instant),
    ) -> Vec<Event> {
        // These have no live member, and lost at least two members at about the same time.
        let unreachable = datacenter::unreachable(membership);

        let mut notices = Vec::new();
        let mut report = |template, name: &str, subjects: Vec<Subject>| {
            if !subjects.is_empty() {
                let placeholders = [("datacenter", name.to_owned())];
                notices.push(Event::new(template, times, subjects, None, &placeholders));
            }
        };
        for name in self.reported.keys() {
            if !unreachable.contains_key(name.as_str()) {
                let returned = take_members_in(name, joined, membership);
                report(&notice::DATACENTER_RECOVERED, name, returned);
            }
        }
        for name in unreachable.keys() {
            let lost = take_members_in(name, failed, membership);
            report(&notice::DATACENTER_UNREACHABLE, name, lost);
        }

        self.reported.clear();
        for (name, members) in unreachable {
            let ids = members.iter().map(|member| member.id).collect();
            self.reported.insert(name.to_owned(), ids);
        }
        notices
    }

    /// Returns true if a node was lost in the current outage of its datacenter.
    pub(super) fn contains(&self, id: NodeId) -> bool {
        self.reported.values().any(|lost| lost.contains(&id))
    }
}

/// Returns the datacenters that have a member for which `predicate` holds.
fn datacenters_with(
    membership: &Membership,
    predicate: impl Fn(&Member) -> bool,
) -> BTreeSet<&str> {
    membership
        .members
        .values()
        .filter(|member| predicate(member))
        .filter_map(|member| datacenter::of(&member.tags))
        .collect()
}

/// Returns true if some of the members that were `lost` in an outage are alive again, and others are still failed.
fn is_partly_back(lost: &BTreeSet<NodeId>, membership: &Membership) -> bool {
    let any_is = |status| lost.iter().any(|id| has_status(membership, *id, status));
    any_is(MemberStatus::Alive) && any_is(MemberStatus::Failed)
}

fn has_status(membership: &Membership, id: NodeId, status: MemberStatus) -> bool {
    membership
        .members
        .get(&id)
        .is_some_and(|member| member.status == status)
}

/// Removes the members of the datacenter `name` from `subjects`, and returns them.
fn take_members_in(
    name: &str,
    subjects: &mut Vec<Subject>,
    membership: &Membership,
) -> Vec<Subject> {
    let is_there = |subject: &mut Subject| {
        let member = subject.id.and_then(|id| membership.members.get(&id));
        member.is_some_and(|member| datacenter::of(&member.tags) == Some(name))
    };
    subjects.extract_if(.., is_there).collect()
}
