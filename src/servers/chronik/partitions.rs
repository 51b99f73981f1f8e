//! Works out where Chronik's messages are, from the servers' lists of partitions.

use std::collections::{BTreeMap, BTreeSet};

use chronik_rules::admission::{Placement, Redundancy, ReplicaGroup};

use super::{admin_api::Partition, server_lists::List};

/// The in-sync replicas that a write with `acks=all` needs. Chronik does not report it, so this is what `exec` sets.
const MIN_IN_SYNC: usize = 2;
/// The most partitions that get a group of their own. The planner examines every group in every poll.
const MAX_NAMED: usize = 3_000;

/// The servers that have one partition.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Copies {
    /// The node ids that should have a copy.
    assigned: BTreeSet<u16>,
    /// The node ids whose copy is up to date.
    in_sync: BTreeSet<u16>,
}

/// Collects the groups, and merges the partitions beyond [`MAX_NAMED`] that have the same copies.
#[derive(Default)]
struct Groups {
    named: Vec<ReplicaGroup>,
    merged: BTreeMap<Copies, usize>,
}

/// Returns which servers hold each partition. The local server, node `me`, names the partitions and their leaders. Each
/// leader's own list gives the in-sync replicas. Without `counts_followers`, a partition is only on its leader.
///
/// `lists` has an entry for every member. The placement is marked as unfinished if the local list is missing, or the
/// in-sync replicas of some partition are unknown.
pub(super) fn placement(me: u16, lists: &BTreeMap<u16, List>, counts_followers: bool) -> Placement {
    // `pinned` says that Chronik finds data by node id, and reassigns all of it when the number of members changes.
    // `unfinished` says that any member may hold data that the placement does not show.
    let members = || lists.keys().map(u16::to_string).collect();
    let Some(List::Finished { status, .. }) = lists.get(&me) else {
        let pending = unlisted_by(me, lists.get(&me));
        return Placement::new(Vec::new(), Some(pending))
            .pinned()
            .unfinished(members());
    };

    // A partition whose in-sync replicas are unknown gets no group. The placement's pending reason names such a
    // partition, or else the first one that has a replica out of sync.
    let mut groups = Groups::default();
    let mut lag_reason = None;
    let mut unknown_reason = None;
    for partition in &status.partitions {
        let mut in_sync = match in_sync_replicas(partition, lists) {
            Ok(in_sync) => in_sync,
            Err(reason) => {
                unknown_reason = Some(reason);
                continue;
            }
        };

        let mut assigned = BTreeSet::from_iter(partition.replicas.iter().copied());
        if !counts_followers {
            assigned.retain(|id| Some(*id) == partition.leader);
            in_sync.retain(|id| assigned.contains(id));
        }

        if lag_reason.is_none() && !assigned.is_subset(&in_sync) {
            let current = assigned.intersection(&in_sync).count();
            let all = assigned.len();
            lag_reason = Some(format!(
                "{} has {current} of {all} replicas in sync",
                partition.name()
            ));
        }
        groups.add(partition, Copies { assigned, in_sync });
    }

    let is_unfinished = unknown_reason.is_some();
    let pending = unknown_reason.or(lag_reason);
    let placement = Placement::new(groups.finish(), pending).pinned();
    if is_unfinished {
        placement.unfinished(members())
    } else {
        placement
    }
}

/// Returns true if `partition` takes no writes without node `id`, even if all other replicas are in sync.
pub(super) fn is_indispensable(id: u16, partition: &Partition) -> bool {
    partition.replicas.contains(&id) && partition.replicas.len() <= MIN_IN_SYNC
}

/// Returns the replicas that the partition's leader reports as in sync, or says why they are unknown.
///
/// A partition has no in-sync replica if its leader is unassigned, is not a member, or is `Absent`: unreachable or
/// stalled. They are unknown if the leader may be running but its list is missing or does not show it as the leader.
pub(super) fn in_sync_replicas(
    partition: &Partition,
    lists: &BTreeMap<u16, List>,
) -> Result<BTreeSet<u16>, String> {
    let Some(leader) = partition.leader else {
        return Ok(BTreeSet::new());
    };
    let status = match lists.get(&leader) {
        Some(List::Finished { status, .. }) => status,
        Some(List::Absent) | None => return Ok(BTreeSet::new()),
        list @ Some(List::Unknown | List::Failed(_)) => return Err(unlisted_by(leader, list)),
    };

    match status.led_row(partition) {
        Some(row) => Ok(row.isr.iter().copied().collect()),
        // The two lists were read at different times.
        None => Err(format!(
            "node {leader} has not reported on {} yet",
            partition.name()
        )),
    }
}

fn unlisted_by(id: u16, list: Option<&List>) -> String {
    if let Some(List::Failed(error)) = list {
        return format!("cannot list the partitions of node {id}: {error}");
    }
    format!("node {id} has not listed its partitions yet")
}

impl Groups {
    fn add(&mut self, partition: &Partition, copies: Copies) {
        if self.named.len() < MAX_NAMED {
            self.named.push(copies.group(partition.name()));
        } else {
            *self.merged.entry(copies).or_default() += 1;
        }
    }

    /// The merged groups come first, because messages name only the first few.
    fn finish(self) -> Vec<ReplicaGroup> {
        let merged = self
            .merged
            .iter()
            .map(|(copies, count)| copies.group(format!("{count} partitions")));
        merged.chain(self.named).collect()
    }
}

impl Copies {
    fn group(&self, name: String) -> ReplicaGroup {
        let redundancy = if self.assigned.len() > 1 {
            Redundancy::Replicated(MIN_IN_SYNC)
        } else {
            Redundancy::Fixed
        };
        let names = |ids: &BTreeSet<u16>| ids.iter().map(u16::to_string).collect();
        ReplicaGroup::new(
            name,
            redundancy,
            names(&self.assigned),
            names(&self.in_sync),
        )
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use chronik_os::clock::now;

    use super::*;
    use crate::chronik::admin_api::Status;

    #[test]
    fn leader_holds_the_only_copy_if_followers_do_not_count() {
        let list = finished(vec![partition(0, Some(1), &[1, 2, 3])]);

        let placement = placement(1, &[(1, list)].into(), false);

        let leader = || ["1".to_owned()].into();
        let name = "partition 0 of topic events".to_owned();
        let group = ReplicaGroup::new(name, Redundancy::Fixed, leader(), leader());
        assert_eq!(placement.groups, [group]);
    }

    #[test]
    fn only_the_leader_of_a_partition_is_believed() {
        let local = finished(vec![partition(0, Some(2), &[1, 2, 3])]);

        for (of_leader, current, pending) in [
            (local.clone(), Some(3), None),
            (
                finished(vec![partition(0, Some(2), &[2, 3])]),
                Some(2),
                Some("partition 0 of topic events has 2 of 3 replicas in sync"),
            ),
            (
                List::Absent,
                Some(0),
                Some("partition 0 of topic events has 0 of 3 replicas in sync"),
            ),
            (
                List::Unknown,
                None,
                Some("node 2 has not listed its partitions yet"),
            ),
            (
                finished(vec![partition(0, Some(3), &[1, 2, 3])]),
                None,
                Some("node 2 has not reported on partition 0 of topic events yet"),
            ),
        ] {
            let placement = placement(
                1,
                &[(1, local.clone()), (2, of_leader), (3, local.clone())].into(),
                true,
            );
            assert_eq!(placement.groups.first().map(|it| it.current.len()), current);
            assert_eq!(placement.pending.as_deref(), pending);
            assert_eq!(placement.unlisted.is_empty(), current.is_some());
        }
    }

    #[test]
    fn weak_partition_is_found_among_thirty_thousand() {
        let mut partitions =
            Vec::from_iter((0..30_000).map(|at| partition(at, Some(1), &[1, 2, 3])));
        partitions[29_999].isr = vec![1];

        let placement = placement(1, &[(1, finished(partitions))].into(), true);
        assert_eq!(placement.groups.len(), MAX_NAMED + 2);
        assert_eq!(
            placement.groups.iter().map(|it| it.current.len()).min(),
            Some(1)
        );
    }

    fn partition(partition: u32, leader: Option<u16>, isr: &[u16]) -> Partition {
        let topic = "events".to_owned();
        Partition {
            topic,
            partition,
            leader,
            replicas: vec![1, 2, 3],
            isr: isr.to_vec(),
            replica_lag: Vec::new(),
        }
    }

    fn finished(partitions: Vec<Partition>) -> List {
        List::Finished {
            began: now(),
            status: Arc::new(Status {
                nodes: Vec::new(),
                leader_id: Some(1),
                partitions,
            }),
        }
    }
}
