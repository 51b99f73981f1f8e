//! Checks each membership change and each agent's status against the true state of the model.

use std::{collections::BTreeMap, time::Duration};

use chronik_core::membership_rpc::ChangeOperation;
use chronik_rules::{
    planner::{Assessment, ChangeRecord, Health, SharedState, Verdict},
    status,
};

use super::{
    Deployment,
    faults::FaultKind,
    raft::{self, MemberId},
    recovery::derived_id,
};
use crate::world::HostIndex;

/// An agent's status takes into account every fault and recovery that is older than this.
pub(crate) const DETECTION_DELAY: Duration = Duration::from_secs(25);
/// The same for an agent whose server is no member, if it may have missed a survey.
const NON_MEMBER_DETECTION_DELAY: Duration = Duration::from_secs(130);
/// A membership change takes into account every fault that is older than this.
pub(crate) const EVIDENCE_DELAY: Duration = Duration::from_secs(15);

/// The time within which an old cluster must notice a newer one that has come within reach.
const SPLIT_DELAY: Duration = Duration::from_secs(30);

/// What must hold in every run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Property {
    /// One cluster is bootstrapped, and none is writable after a recovery has replaced it.
    SingleCluster,
    /// Two clusters that reach each other's ports do not both accept writes. This holds even if an operator has recovered
    /// beside a majority that was only out of sight.
    OneReachableCluster,
    /// A promoted learner replicates, and so does a majority of the voters after each change.
    SafeChange,
    /// A voter that is removed for a fault does not replicate.
    NeededChange,
    /// One follower at a time is defragmented, with disk space and no snapshot, and no alarm is cleared too soon.
    SafeDefrag,
    TruthfulStatus,
    Convergence,
    /// No recovery begins or commits while a majority of the voters has its data.
    NeededRecovery,
    /// No disk or backup has more writes than the restored copy.
    BestCopy,
    /// No cluster writes to another's store, is stopped by its records, or gets its data without a request.
    Isolation,
    /// Following the status loses no write that waiting would keep.
    SafeAdvice,
    /// No advised command is refused in an unchanged situation.
    AcceptedAdvice,
    /// A majority of the voters works without the hosts that have a turn, and those do not lead.
    SafeTurn,
}

/// A change of the voters that the server has accepted.
#[derive(Debug, Clone)]
pub(crate) struct VoterChange {
    pub(crate) at: Duration,
    pub(crate) voters: usize,
    /// True if the change added a voter whose server had yet to start.
    pub(crate) is_unproven: bool,
}

#[derive(Default)]
pub(crate) struct Oracle {
    /// The first violation of each property.
    pub(crate) violations: BTreeMap<Property, String>,
    /// Each tick since the cluster formed, and whether a leader had a majority in it.
    pub(crate) had_quorum: Vec<(Duration, bool)>,
    pub(crate) changes: Vec<VoterChange>,
    /// The longest time for which a claim that is subject to [`DETECTION_DELAY`] has been false.
    pub(crate) longest_delay: Duration,
    /// The last time at which a fault began or ended, or the working voters changed.
    pub(super) changed_at: Duration,
    /// The time since which two clusters within reach of each other have both had a leader.
    split_since: Option<Duration>,
    /// The last time at which each fact held.
    held_at: BTreeMap<Fact, Duration>,
    /// The leader and the working voters, as last logged.
    logged: (Option<HostIndex>, Vec<HostIndex>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fact {
    Healthy,
    Writable,
    /// Writes fail, or depend on a slow disk or on a member that is catching up.
    Unavailable,
    Tolerates(usize),
    /// A voter at its registered address is left after this many failures.
    KeepsAddress(usize),
    Works(MemberId),
    /// The member does not replicate, or does so slowly.
    Fails(MemberId),
}

impl Deployment {
    /// Records the state of the model after a tick, and checks every status once a second.
    pub(super) fn observe(&mut self) {
        let (members, working) = (self.raft.configuration(), self.working_voters());
        let voters = self.raft.voters().count();
        let is_prompt =
            |id, host| self.raft.works(id, host) && self.raft.servers[host].write_delay.is_zero();
        let can_commit = |id, host| is_prompt(id, host) && !self.raft.is_catching_up(host);
        let tolerated = self.failures_tolerated();
        let registered = self
            .voters()
            .into_iter()
            .filter(|it| self.raft.is_registered(*it))
            .count();
        let is_writable = self.raft.leader.is_some() && !self.raft.is_out_of_space;
        let mut record =
            |fact, holds: bool| holds.then(|| self.oracle.held_at.insert(fact, self.now));
        record(
            Fact::Healthy,
            is_writable && working.len() == voters && voters >= self.setup.voters,
        );
        record(Fact::Writable, is_writable);
        record(
            Fact::Unavailable,
            !is_writable || !raft::is_majority(members, can_commit),
        );
        for failures in 1..=tolerated {
            record(Fact::Tolerates(failures), is_writable);
        }
        for failures in 1..registered {
            record(Fact::KeepsAddress(failures), true);
        }
        for (id, seat) in members {
            record(Fact::Works(*id), self.raft.works(*id, seat.host));
            record(Fact::Fails(*id), !is_prompt(*id, seat.host));
        }
        self.oracle
            .had_quorum
            .push((self.now, self.raft.leader.is_some()));
        let state = (self.raft.leader, working);
        if self.oracle.logged != state {
            self.note(format_args!(
                "leader {:?}, working {:?} of {:?}",
                state.0,
                state.1,
                self.voters()
            ));
            (self.oracle.logged, self.oracle.changed_at) = (state, self.now);
        }
        if self.raft.has_second_cluster {
            self.violate(Property::SingleCluster, "a replaced cluster is writable");
        }
        self.check_reachable_clusters();
        let is_restored = |id| {
            self.inherited
                .keys()
                .any(|it| derived_id(raft::first_member(*it)) == Some(id))
        };
        if self
            .world
            .invariants
            .clusters
            .iter()
            .filter(|id| !is_restored(**id))
            .count()
            > 1
        {
            self.violate(Property::SingleCluster, "a second cluster was bootstrapped");
        }
        if self.now.subsec_nanos() == 0 {
            (0..self.world.hosts.len()).for_each(|host| self.check_status(host));
        }
    }

    /// Returns how many working voters can fail. Those at unregistered addresses cannot reach each other, so one of the
    /// others must be left to lead them.
    pub(crate) fn failures_tolerated(&self) -> usize {
        let working = self.working_voters();
        let quorum = self.raft.voters().count() / 2 + 1;
        let registered = working.iter().filter(|it| self.raft.is_registered(**it));

        let by_quorum = working.len().saturating_sub(quorum);
        by_quorum.min(registered.count().saturating_sub(1))
    }

    fn check_reachable_clusters(&mut self) {
        let leaders = self.raft.leader.zip(self.raft.replaced_leader);
        if !leaders.is_some_and(|(new, old)| self.hosts_connect(new, old)) {
            self.oracle.split_since = None;
            return;
        }

        let since = *self.oracle.split_since.get_or_insert(self.now);
        if self.now >= since + SPLIT_DELAY {
            self.violate(
                Property::OneReachableCluster,
                "two clusters within reach of each other accept writes",
            );
        }
    }

    fn check_status(&mut self, host: HostIndex) {
        if !self.has_agent(host) {
            return;
        }
        let status = self.assess(host);
        if host < self.hosts.len() {
            self.announce_condition(host, &status);
        }
        let Some((_, verdict)) = self.status(host) else {
            return;
        };
        let health = match status.health {
            status::Health::Healthy => Some(Fact::Healthy),
            status::Health::Degraded => Some(Fact::Writable),
            // A partial view admits that the cluster may be in better condition.
            status::Health::Unavailable => {
                status.partial_reason.is_none().then_some(Fact::Unavailable)
            }
            status::Health::Forming => None,
        };
        let tolerance = status
            .failures_tolerated
            .filter(|it| *it > 0)
            .map(Fact::Tolerates);
        let is_member = verdict.member(self.node_id(host)).is_some();
        for claim in health.into_iter().chain(tolerance) {
            let age = self
                .age(claim)
                .min(self.age_of_parts(claim).unwrap_or(Duration::MAX));
            if is_member {
                self.oracle.longest_delay = self.oracle.longest_delay.max(age);
            }
            if age
                > if is_member {
                    DETECTION_DELAY
                } else {
                    NON_MEMBER_DETECTION_DELAY
                }
            {
                let problem =
                    format!("n{host} claims {claim:?}, which last held {age:?} ago: {verdict:?}");
                self.violate(Property::TruthfulStatus, &problem);
            }
        }
    }

    /// Checks a change that the server has just accepted as this version of its configuration.
    pub(super) fn check_change(&mut self, version: usize, record: &ChangeRecord) {
        let (old, new) = (
            self.raft.configuration(),
            &self.raft.configurations[version],
        );
        if raft::voters(old).eq(raft::voters(new)) {
            return;
        }
        let worked = |id| self.age(Fact::Works(id)) <= EVIDENCE_DELAY;
        let was_learner = |id| old.get(&id).is_some_and(|seat| !seat.is_voter);
        let is_safe = raft::voters(new).all(|(id, _)| !was_learner(id) || worked(id))
            && raft::is_majority(new, |id, _| worked(id));
        let is_needless = record
            .repair_cause()
            .is_some_and(|cause| !cause.is_layout_change())
            && raft::voters(old).any(|(id, _)| {
                !new.contains_key(&id) && self.age(Fact::Fails(id)) > EVIDENCE_DELAY
            });
        let change = VoterChange {
            at: self.now,
            voters: raft::voters(new).count(),
            is_unproven: new.len() > old.len(),
        };

        self.oracle.changes.push(change);
        if !is_safe {
            self.violate(
                Property::SafeChange,
                "the change relies on a member that does not replicate",
            );
        }
        if is_needless {
            self.violate(
                Property::NeededChange,
                "a working voter was removed as faulty",
            );
        }
    }

    /// Returns true if the cluster has its desired size, every voter works, and every agent says so.
    pub(super) fn has_converged(&mut self) -> bool {
        let added = self
            .faults
            .iter()
            .filter(|it| it.kind == FaultKind::Request(ChangeOperation::Add))
            .count();
        let is_settled = |(status, verdict): (Assessment, Verdict)| {
            status.health == Health::Healthy && !status.is_partial && verdict.next.is_none()
        };
        self.age(Fact::Healthy).is_zero()
            && self.raft.voters().count() <= self.setup.voters + added
            && self
                .operator
                .commands
                .iter()
                .all(|command| command.deadline <= self.now)
            && (0..self.world.hosts.len())
                .all(|host| !self.has_agent(host) || self.status(host).is_some_and(is_settled))
    }

    /// Returns true if a majority of the voters has its data, so that no operator is needed.
    pub(crate) fn has_majority_of_data(&self) -> bool {
        raft::is_majority(self.raft.configuration(), |id, host| {
            self.raft.holds(id, host)
        })
    }

    pub(crate) fn has_lost_writes(&self) -> bool {
        self.raft.has_lost_writes()
    }

    /// Returns what an agent's status claims, or `None` if it has no verdict and so says that its view is partial.
    pub(crate) fn status(&mut self, host: HostIndex) -> Option<(Assessment, Verdict)> {
        let (now, has_agent) = (self.world.now, self.has_agent(host));
        let machine = self.world.machine_mut(host).filter(|_| has_agent)?;
        let latest = machine.membership_rpc().replica().state().latest.clone();
        let shared = SharedState {
            latest,
            ..SharedState::default()
        };
        let (verdict, _) = shared.verdict(machine.me().id, machine.membership(), now)?;
        Some((verdict.assess(machine.membership()), shared.latest?.0))
    }

    pub(crate) fn violate(&mut self, property: Property, problem: &str) {
        if !self.oracle.violations.contains_key(&property) {
            self.note(format_args!("VIOLATION of {property:?}: {problem}"));
            self.oracle.violations.insert(property, problem.to_owned());
        }
    }

    /// Returns the time within which writes have committed and enough voters for `claim` have worked. They need not have
    /// done so together: one voter may recover before another's fault can be detected.
    fn age_of_parts(&self, claim: Fact) -> Option<Duration> {
        let mut ages: Vec<_> = self
            .raft
            .voters()
            .map(|(id, _)| self.age(Fact::Works(id)))
            .collect();
        ages.sort_unstable();
        let mut age = self.age(Fact::Writable);
        let needed = match claim {
            Fact::Healthy => ages.len().max(self.setup.voters),
            Fact::Tolerates(failures) => {
                age = age.max(self.age(Fact::KeepsAddress(failures)));
                ages.len() / 2 + 1 + failures
            }
            Fact::Writable
            | Fact::Unavailable
            | Fact::KeepsAddress(_)
            | Fact::Works(_)
            | Fact::Fails(_) => return None,
        };
        Some(age.max(*ages.get(needed - 1)?))
    }

    fn age(&self, fact: Fact) -> Duration {
        self.now - self.oracle.held_at.get(&fact).copied().unwrap_or_default()
    }
}
