//! Decides what becomes of a server whose data has arrived at a new address.
//!
//! Chronik cannot update a voter's address, so the others cannot answer such a server. They still count its pre-votes as
//! life, so its partitions never fail over while it runs. It therefore stays stopped until they have. With
//! `--auto-replace`, it then gives its data up, and is replaced like a host that has lost its disk.

use std::{fs, path::PathBuf};

use super::admin_api::Partition;

/// What becomes of a server that both other voters expect at another address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Outcome {
    /// It stays stopped, for this reason.
    Wait(String),
    Start,
    /// Its data is moved aside.
    Replace,
}

/// Returns true if the configuration of the server's last start advertises another Raft address than `address`.
pub(super) fn has_moved(outputs: &[PathBuf], address: &str) -> bool {
    let previous = outputs.iter().find_map(|file| {
        let table: toml::Table = fs::read_to_string(file).ok()?.parse().ok()?;
        Some(table.get("advertise")?.get("raft")?.as_str()?.to_owned())
    });
    previous.is_some_and(|previous| previous != address)
}

/// Decides for node `me`. Each partition has the in-sync replicas that its leader lists, or none if `me` leads it.
pub(super) fn decide(
    me: u16,
    survivors: [u16; 2],
    partitions: &[Partition],
    may_replace: bool,
) -> Outcome {
    let cannot_do_without = |partition: &&Partition| {
        if may_replace {
            !is_complete_without(me, survivors, partition)
        } else {
            partition.leader == Some(me) && partition.replicas.len() > 1
        }
    };

    match partitions.iter().find(cannot_do_without) {
        Some(partition) => Outcome::Wait(format!(
            "the other servers cannot reach this one at its new address, so it stays stopped until \
             they can do without it for {}; if this lasts, see \"A server that moves with its \
             disk\" in chronik.md",
            partition.name()
        )),
        None if may_replace => Outcome::Replace,
        None => Outcome::Start,
    }
}

/// A new leader lists all replicas as in sync until it has measured them, so the list counts only once it lacks `me`.
fn is_complete_without(me: u16, survivors: [u16; 2], partition: &Partition) -> bool {
    !partition.isr.contains(&me) && survivors.iter().all(|id| partition.isr.contains(id))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    const ME: u16 = 3;
    const SURVIVORS: [u16; 2] = [1, 2];

    /// A partition, and which survivors really have all its messages.
    struct Case {
        partition: Partition,
        complete: Vec<u16>,
    }

    /// Returns each state of a partition after `ME` has stopped: led by `ME`, just failed over, or measured.
    fn cases() -> Vec<Case> {
        let mut cases = Vec::new();
        for complete in [vec![], vec![1], vec![2], vec![1, 2]] {
            let mut states = vec![(ME, vec![]), (1, vec![1, 2, ME])];
            if complete.contains(&1) {
                states.push((1, complete.clone()));
            }

            for (leader, isr) in states {
                let partition = Partition {
                    leader: Some(leader),
                    replicas: vec![1, 2, ME],
                    isr,
                    ..Partition::default()
                };
                let complete = complete.clone();
                cases.push(Case {
                    partition,
                    complete,
                });
            }
        }
        cases
    }

    /// Returns true if the data is given up in exactly the case where both survivors are measured as complete.
    fn is_right(mutant: fn(&mut Partition)) -> bool {
        let mut replaced = Vec::new();
        for mut case in cases() {
            mutant(&mut case.partition);
            if decide(ME, SURVIVORS, &[case.partition], true) == Outcome::Replace {
                replaced.push(case.complete);
            }
        }
        replaced == [SURVIVORS]
    }

    #[test]
    fn data_is_given_up_only_if_both_survivors_are_measured_as_complete() {
        assert!(is_right(|_| {}));
    }

    #[test]
    fn every_mutant_is_caught() {
        let trusts_unmeasured_list = |it: &mut Partition| it.isr.retain(|id| *id != ME);
        let accepts_one_survivor = |it: &mut Partition| it.isr.push(2);

        assert!(!is_right(trusts_unmeasured_list));
        assert!(!is_right(accepts_one_survivor));
    }

    #[test]
    fn without_auto_replace_the_server_starts_after_the_failover() {
        for case in cases() {
            let leads = case.partition.leader == Some(ME);

            let outcome = decide(ME, SURVIVORS, &[case.partition], false);

            assert_eq!(outcome == Outcome::Start, !leads);
            assert_ne!(outcome, Outcome::Replace);
        }
    }

    #[test]
    fn only_copy_of_a_topic_stays() {
        let partition = Partition {
            leader: Some(ME),
            replicas: vec![ME],
            ..Partition::default()
        };

        assert_matches!(decide(ME, SURVIVORS, &[partition], true), Outcome::Wait(_));
    }
}
