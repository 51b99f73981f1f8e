//! Decides what must be copied before the number of voters changes.
//!
//! Chronik then gives every partition new replicas and a new leader, whatever they hold. If every server that stays has
//! every partition, any choice has the messages, except the last ones that only some replicas had received.

use std::collections::{BTreeMap, BTreeSet};

use super::{admin_api::Partition, partitions::in_sync_replicas, server_lists::List};

#[derive(Debug)]
pub(super) enum Step {
    /// These partitions must get the replicas that they name.
    Reassign(Vec<Partition>),
    /// The change waits, for this reason.
    Wait(String),
    Done,
}

/// Returns the next step, given the servers' lists. `staying` has the running voters that remain after the change.
pub(super) fn next_step(me: u16, lists: &BTreeMap<u16, List>, staying: &BTreeSet<u16>) -> Step {
    let Some(List::Finished { status, .. }) = lists.get(&me) else {
        return Step::Wait("the partitions have not been listed yet".to_owned());
    };

    let mut reassigned = Vec::new();
    let mut step = Step::Done;
    for partition in &status.partitions {
        let in_sync = match in_sync_replicas(partition, lists) {
            // Nothing can be copied from a leader that is down.
            Ok(in_sync) if in_sync.is_empty() => continue,
            Ok(in_sync) => in_sync,
            Err(reason) => return Step::Wait(reason),
        };

        // The order stays, so that the partition keeps its leader.
        let mut target = partition.clone();
        let lacking = staying.iter().filter(|id| !partition.replicas.contains(id));
        target.replicas.extend(lacking);
        if target.replicas != partition.replicas {
            reassigned.push(target);
        } else if let Some(id) = staying.difference(&in_sync).next() {
            step = Step::Wait(format!("node {id} is copying {}", partition.name()));
        }
    }

    if reassigned.is_empty() {
        step
    } else {
        Step::Reassign(reassigned)
    }
}

#[cfg(test)]
mod model_check {
    //! Explores one partition among four running voters, with every set of replicas and of those that are in sync.

    use std::sync::Arc;

    use chronik_os::clock::now;

    use super::*;
    use crate::chronik::admin_api::Status;

    const LEADER: u16 = 1;
    const VOTERS: [u16; 4] = [1, 2, 3, 4];

    #[test]
    fn size_changes_only_once_every_staying_voter_has_the_messages() {
        assert_eq!(explore(|_| {}), Ok(()));
    }

    #[test]
    fn assigned_replica_is_no_copy() {
        let trusts_assignment =
            |partition: &mut Partition| partition.isr = partition.replicas.clone();

        assert_eq!(explore(trusts_assignment), Err("an empty server may lead"));
    }

    fn explore(mutant: fn(&mut Partition)) -> Result<(), &'static str> {
        let with_leader = |bits: u16| {
            let ids = VOTERS.into_iter();
            Vec::from_iter(ids.filter(|id| *id == LEADER || bits >> id & 1 == 1))
        };
        for leaving in [None, Some(LEADER), Some(4)] {
            let staying = BTreeSet::from_iter(VOTERS.into_iter().filter(|id| Some(*id) != leaving));
            for replicas in 0..32 {
                for in_sync in 0..32 {
                    let partition = Partition {
                        leader: Some(LEADER),
                        replicas: with_leader(replicas),
                        isr: with_leader(replicas & in_sync),
                        ..Partition::default()
                    };
                    run(partition, &staying, mutant)?;
                }
            }
        }
        Ok(())
    }

    /// Follows the steps. The replicas catch up during a wait.
    fn run(
        mut partition: Partition,
        staying: &BTreeSet<u16>,
        mutant: fn(&mut Partition),
    ) -> Result<(), &'static str> {
        for _ in 0..3 {
            let mut listed = partition.clone();
            mutant(&mut listed);
            let status = Arc::new(Status {
                leader_id: Some(LEADER),
                nodes: Vec::new(),
                partitions: vec![listed],
            });
            let began = now();
            let lists = [(LEADER, List::Finished { began, status })].into();

            match next_step(LEADER, &lists, staying) {
                Step::Reassign(targets) if targets[0].replicas.starts_with(&partition.replicas) => {
                    partition.replicas.clone_from(&targets[0].replicas);
                }
                Step::Reassign(_) => return Err("a replica is dropped"),
                Step::Wait(_) => partition.isr.clone_from(&partition.replicas),
                Step::Done if staying.iter().all(|id| partition.isr.contains(id)) => return Ok(()),
                Step::Done => return Err("an empty server may lead"),
            }
        }
        Err("the wait never ends")
    }
}
