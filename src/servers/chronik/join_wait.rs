//! Keeps an empty server of a replicating version stopped until it leads no partition.
//!
//! Within 30 seconds of a change in the number of voters, Chronik gives every partition a new leader, without regard to
//! its copies. If that leader is empty and running, the followers truncate their logs to match it. If it is stopped, the
//! partition fails over to an in-sync replica instead. A replacement can also inherit its predecessor's leaderships.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use super::admin_api::Partition;

/// Longer than the interval at which Chronik counts its voters.
const REASSIGNMENT_DELAY: Duration = Duration::from_secs(35);
/// A reassignment commits one partition at a time. It has ended once no partition has changed for this long. That also
/// covers the five seconds after which a failover uses the in-sync replicas that a leader reports.
const QUIET_TIME: Duration = Duration::from_secs(6);
/// A partition that has not failed over after this many times the failover time, although all other servers run, has no
/// in-sync replica left. The operator has accepted its loss with the change.
const FAILOVER_ATTEMPTS: u32 = 4;

/// The wait of a server that has just been added.
#[derive(Debug, Clone)]
pub(super) struct JoinWait {
    began: Instant,
    /// The replicas of each partition in the last list.
    replicas: BTreeMap<(String, u32), Vec<u16>>,
    /// The last time at which a partition's replicas changed, or the joining node's id was listed as in sync.
    changed_at: Instant,
    /// The time since which every other voter has been running.
    all_running_since: Option<Instant>,
    failover_time: Duration,
    /// False if the change may have been automatic, so that nobody has accepted the loss of a partition.
    pub(super) may_give_up: bool,
}

impl JoinWait {
    pub(super) fn new(failover_time: Duration, now: Instant) -> Self {
        Self {
            began: now,
            replicas: BTreeMap::new(),
            changed_at: now,
            all_running_since: None,
            failover_time,
            may_give_up: true,
        }
    }

    /// Returns why node `me` must not start yet, given the partitions as a follower of the Raft leader lists them. The
    /// caller has replaced each partition's in-sync replicas with those that its leader reports.
    ///
    /// `are_all_running` is true if every other voter answers and knows a Raft leader. Returns `None` if the server may
    /// start.
    pub(super) fn obstacle(
        &mut self,
        me: u16,
        partitions: &[Partition],
        are_all_running: bool,
        now: Instant,
    ) -> Option<String> {
        self.observe(me, partitions, are_all_running, now);
        if partitions.is_empty() {
            return None;
        }

        let reassignment_may_begin = now < self.began + REASSIGNMENT_DELAY;
        let reassignment_may_continue = now < self.changed_at + QUIET_TIME;
        if reassignment_may_begin || reassignment_may_continue {
            return Some(format!(
                "Chronik may yet make this empty server the leader of a partition, which would \
                 delete its messages, so it stays stopped for {} s or more",
                REASSIGNMENT_DELAY.as_secs()
            ));
        }

        let has_failover_timed_out = self
            .all_running_since
            .is_some_and(|since| now >= since + FAILOVER_ATTEMPTS * self.failover_time);
        // A partition that has still not failed over has no in-sync replica left, so waiting longer saves nothing.
        if has_failover_timed_out && self.may_give_up {
            return None;
        }

        // A partition with only one replica has no other copy to lose or to fail over to, so it is no obstacle.
        let led_partition = partitions
            .iter()
            .find(|partition| partition.leader == Some(me) && partition.replicas.len() > 1)?;
        if has_failover_timed_out {
            return Some(format!(
                "this empty server is the leader of {}, which does not fail over; to accept the \
                 loss of its messages, turn off --auto-replace on this host",
                led_partition.name()
            ));
        }
        Some(format!(
            "this empty server is the leader of {}, whose messages it would delete; it starts when \
             the partition has failed over, which needs its other replicas to run",
            led_partition.name()
        ))
    }

    /// Records that no server with a Raft leader has listed the partitions, so that no failover can have happened.
    pub(super) fn interrupt(&mut self) {
        self.all_running_since = None;
    }

    /// Records the latest list of partitions. Restarts the quiet time if a partition has been reassigned or lists node
    /// `me` as in sync, and tracks since when all other voters have been running.
    fn observe(&mut self, me: u16, partitions: &[Partition], are_all_running: bool, now: Instant) {
        let previous = std::mem::take(&mut self.replicas);
        for partition in partitions {
            let key = (partition.topic.clone(), partition.partition);
            let is_reassigned = previous
                .get(&key)
                .is_some_and(|replicas| *replicas != partition.replicas);
            // Node `me` is stopped, so an in-sync entry with its id is left from the server that it replaces. While
            // that entry remains, a failover could choose the empty server as the leader.
            if is_reassigned || partition.isr.contains(&me) {
                self.changed_at = now;
            }
            // Chronik has seen this node removed once more, and will reassign again when it notices the addition.
            if is_reassigned && !partition.replicas.contains(&me) {
                self.began = now;
            }
            self.replicas.insert(key, partition.replicas.clone());
        }

        if !are_all_running {
            self.all_running_since = None;
        } else if self.all_running_since.is_none() {
            self.all_running_since = Some(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use chronik_os::clock::now;

    use super::*;
    use crate::chronik::failover::FAILOVER_TIME;

    const ME: u16 = 3;
    const FAILOVER_SECONDS: u64 = FAILOVER_TIME.as_secs();

    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    enum Mutant {
        None,
        /// The server does not wait for the reassignment.
        NoDelay,
        /// The server starts although it leads the partition.
        IgnoreLeader,
        /// The wait ends although the in-sync replica is down.
        IgnoreOutage,
    }

    /// One partition, whose only in-sync replica is node 1. Times are seconds after the addition of this server.
    #[derive(Debug)]
    struct Run {
        leads_at_first: bool,
        /// The time at which Chronik makes this server the leader.
        reassignment: Option<u64>,
        /// The time for which node 1 is down.
        outage: std::ops::Range<u64>,
    }

    impl Run {
        /// Returns true if the server starts, and never leads while it is running.
        fn is_lossless(&self, mutant: Mutant) -> bool {
            let start = now() + REASSIGNMENT_DELAY;
            let mut wait = JoinWait::new(
                FAILOVER_TIME,
                if mutant == Mutant::NoDelay {
                    start - REASSIGNMENT_DELAY
                } else {
                    start
                },
            );
            let mut leads_since = self.leads_at_first.then_some(0);

            for second in 0..400 {
                let is_replica_up = !self.outage.contains(&second);
                if self.reassignment == Some(second) {
                    leads_since = Some(second);
                }
                if is_replica_up
                    && leads_since.is_some_and(|since| second >= since + FAILOVER_SECONDS)
                {
                    leads_since = None;
                }

                let is_seen_leading = leads_since.is_some() && mutant != Mutant::IgnoreLeader;
                let leader = Some(if is_seen_leading { ME } else { 1 });
                let partitions = [Partition {
                    leader,
                    replicas: vec![1, 2, ME],
                    ..Partition::default()
                }];
                let are_all_running = is_replica_up || mutant == Mutant::IgnoreOutage;
                if wait
                    .obstacle(
                        ME,
                        &partitions,
                        are_all_running,
                        start + Duration::from_secs(second),
                    )
                    .is_none()
                {
                    return leads_since.is_none()
                        && self.reassignment.is_none_or(|at| at <= second);
                }
            }
            false
        }
    }

    fn all_runs() -> Vec<Run> {
        let mut runs = Vec::new();
        for leads_at_first in [false, true] {
            for reassignment in (0..=30).map(Some).chain([None]) {
                for outage in [0..0, 0..20, 20..70, 0..200, 50..250] {
                    runs.push(Run {
                        leads_at_first,
                        reassignment,
                        outage,
                    });
                }
            }
        }
        runs
    }

    #[test]
    fn empty_server_never_leads_while_it_runs() {
        let runs = all_runs();
        for run in &runs {
            assert!(run.is_lossless(Mutant::None), "{run:?}");
        }
        for mutant in [Mutant::NoDelay, Mutant::IgnoreLeader, Mutant::IgnoreOutage] {
            assert!(
                runs.iter().any(|run| !run.is_lossless(mutant)),
                "{mutant:?}"
            );
        }
    }

    #[test]
    fn server_waits_until_its_predecessor_is_out_of_sync() {
        let start = now();
        let mut wait = JoinWait::new(FAILOVER_TIME, start);

        for (second, isr, starts) in [
            (40, vec![1, ME], false),
            (42, vec![1], false),
            (46, vec![1], true),
        ] {
            let partitions = [Partition {
                leader: Some(1),
                replicas: vec![1, ME],
                isr,
                ..Partition::default()
            }];
            let obstacle =
                wait.obstacle(ME, &partitions, true, start + Duration::from_secs(second));
            assert_eq!(obstacle.is_none(), starts, "after {second} s");
        }
    }

    #[test]
    fn automatic_replacement_never_gives_up_a_partition() {
        let start = now();
        let mut wait = JoinWait::new(FAILOVER_TIME, start);
        wait.may_give_up = false;
        let stranded = [Partition {
            leader: Some(ME),
            replicas: vec![ME, 1, 2],
            ..Partition::default()
        }];

        wait.obstacle(ME, &stranded, true, start);
        let obstacle = wait.obstacle(ME, &stranded, true, start + 40 * FAILOVER_TIME);

        assert!(obstacle.unwrap().contains("does not fail over"));
    }

    #[test]
    fn repeated_takeover_restarts_the_wait() {
        let start = now();
        let mut wait = JoinWait::new(FAILOVER_TIME, start);

        for (second, replicas, starts) in [
            (0, vec![1, 2, ME], false),
            (30, vec![1, 2], false),
            (59, vec![1, 2], false),
            (60, vec![1, 2, ME], false),
            (66, vec![1, 2, ME], true),
        ] {
            let partitions = [Partition {
                leader: Some(1),
                replicas,
                ..Partition::default()
            }];
            let time = start + Duration::from_secs(second);

            let obstacle = wait.obstacle(ME, &partitions, true, time);

            assert_eq!(obstacle.is_none(), starts, "after {second} s");
        }
    }

    #[test]
    fn server_starts_at_once_without_topics_and_at_last_without_an_in_sync_replica() {
        let start = now();
        assert_eq!(
            JoinWait::new(FAILOVER_TIME, start).obstacle(ME, &[], true, start),
            None
        );

        let mut wait = JoinWait::new(FAILOVER_TIME, start);
        let lost = [Partition {
            leader: Some(ME),
            replicas: vec![ME, 1],
            ..Partition::default()
        }];
        let starts = [0, 119, 120].map(|at| {
            wait.obstacle(ME, &lost, true, start + Duration::from_secs(at))
                .is_none()
        });
        assert_eq!(starts, [false, false, true]);
    }
}
