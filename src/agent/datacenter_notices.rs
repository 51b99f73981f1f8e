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
        let status =
            |view: &Membership, id: &NodeId| view.members.get(id).map(|member| member.status);
        let is_returning = |lost: &BTreeSet<NodeId>| {
            let has = |wanted| lost.iter().any(|id| status(current, id) == Some(wanted));
            has(MemberStatus::Alive) && has(MemberStatus::Failed)
        };
        let datacenters_of = |wanted: &dyn Fn(&Member) -> bool| -> BTreeSet<&str> {
            current
                .members
                .values()
                .filter(|it| wanted(it))
                .filter_map(|it| datacenter::of(&it.tags))
                .collect()
        };
        let failing = datacenters_of(&|it| {
            it.status == MemberStatus::Failed && status(reported, &it.id) != Some(it.status)
        });
        !failing.is_disjoint(&datacenters_of(&|it| it.status == MemberStatus::Suspect))
            || self.reported.values().any(is_returning)
    }

    /// Returns the notices for new outages and recoveries, and takes their members out of `joined` and `failed`.
    pub(super) fn update(
        &mut self,
        membership: &Membership,
        (joined, failed): (&mut Vec<Subject>, &mut Vec<Subject>),
        times: (Instant, Instant),
    ) -> Vec<Event> {
        let unreachable = datacenter::unreachable(membership);
        let mut notices = Vec::new();
        let mut report = |row, name: &str, subjects: &mut Vec<Subject>| {
            let is_there = |subject: &mut Subject| {
                let member = subject.id.and_then(|id| membership.members.get(&id));
                member.is_some_and(|member| datacenter::of(&member.tags) == Some(name))
            };
            let subjects: Vec<_> = subjects.extract_if(.., is_there).collect();
            let more = [("datacenter", name.to_owned())];
            notices.extend(
                (!subjects.is_empty()).then(|| Event::new(row, times, subjects, None, &more)),
            );
        };
        for name in self
            .reported
            .keys()
            .filter(|name| !unreachable.contains_key(name.as_str()))
        {
            report(&notice::DATACENTER_RECOVERED, name, joined);
        }
        unreachable
            .keys()
            .for_each(|name| report(&notice::DATACENTER_UNREACHABLE, name, failed));
        let ids = |members: Vec<&Member>| members.iter().map(|member| member.id).collect();
        self.reported = unreachable
            .into_iter()
            .map(|(name, lost)| (name.to_owned(), ids(lost)))
            .collect();
        notices
    }

    /// Returns true if a node was lost in the current outage of its datacenter.
    pub(super) fn contains(&self, id: NodeId) -> bool {
        self.reported.values().any(|lost| lost.contains(&id))
    }
}
