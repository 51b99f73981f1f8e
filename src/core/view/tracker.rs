//! Keeps the [`View`] current, and asks for the probes on which it depends.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use super::{
    completeness::{CompletenessRule, hears_nobody},
    host::{GRACE_TIME, Host, Situation},
    inputs::ViewInputs,
    list_pacer::Activity,
    probe::{Probe, ProbeId, ProbeOutcome},
    usable::{Completeness, View},
    usable_member::UsableMember,
};
use crate::{
    gossip::Silence,
    membership::{Member, MemberStatus, Membership},
    node::NodeId,
};

/// With more live members, only agents that have clients probe, so that a service is not flooded when its agent restarts.
const SMALL_FLEET: usize = 16;
/// The shortest interval between two probes of an endpoint, per live member, because all of them may probe it.
const PROBE_INTERVAL_PER_MEMBER: Duration = Duration::from_millis(1);
/// Limits the sockets that a mass failure takes.
const MAX_PROBES_IN_FLIGHT: usize = 4_096;

/// Call `update` when the members change, at `next_update`, and about once a second while the tracker `is_probing`.
/// Start the probes from `poll_probes` after each update and at `next_probe`, and pass their outcomes to `handle_probe`.
#[derive(Debug)]
pub struct ViewTracker {
    hosts: BTreeMap<NodeId, Host>,
    rule: CompletenessRule,
    current: Arc<View>,
    /// How often the view has become complete or incomplete.
    completeness_changes: u64,
    /// The last time at which this agent heard from none of the live members.
    deaf_at: Option<Instant>,
    /// The last time at which a port has become unreachable.
    unreachable_at: Option<Instant>,
    activity: Activity,
    next_update: Option<Instant>,
    next_probe: Option<Instant>,
    started_probes: u64,
    probes_in_flight: usize,
}

impl ViewTracker {
    /// `remembered` are the members that the agent listed in its previous run.
    pub fn new(remembered: &BTreeMap<SocketAddr, NodeId>, now: Instant) -> Self {
        Self {
            hosts: BTreeMap::new(),
            rule: CompletenessRule::new(remembered.clone(), now),
            current: Arc::default(),
            completeness_changes: 0,
            deaf_at: None,
            unreachable_at: None,
            activity: Activity::Calm,
            next_update: None,
            next_probe: None,
            started_probes: 0,
            probes_in_flight: 0,
        }
    }

    pub fn current(&self) -> &Arc<View> {
        &self.current
    }

    /// Returns the index that readers see for `membership`. It also rises when the view becomes complete or incomplete,
    /// which ends their long polls.
    pub fn members_index(&self, membership: &Membership) -> u64 {
        membership.index + self.completeness_changes
    }

    /// Returns true if some answer may contain the member `id`.
    pub fn is_working(&self, id: NodeId) -> bool {
        let working = &self.current.working;
        working.binary_search_by_key(&id, |host| host.id).is_ok()
    }

    pub fn activity(&self) -> Activity {
        self.activity
    }

    pub fn is_probing(&self) -> bool {
        self.next_probe.is_some() || self.probes_in_flight > 0
    }

    pub fn next_update(&self) -> Option<Instant> {
        self.next_update
    }

    pub fn next_probe(&self) -> Option<Instant> {
        if self.probes_in_flight >= MAX_PROBES_IN_FLIGHT {
            return None;
        }
        self.next_probe
    }

    /// Updates the view, and returns true if it has changed.
    pub fn update(&mut self, inputs: &ViewInputs<'_>, now: Instant) -> bool {
        self.follow_members(inputs, now);
        self.mark_replaced_hosts();
        self.update_absences(inputs, now);

        let was_complete = self.current.is_complete();
        let has_changed = self.update_view(inputs, now);
        if self.current.is_complete() != was_complete {
            tracing::debug!(completeness = ?self.current.completeness, "the view of the members has changed");
            self.completeness_changes += 1;
        }

        self.activity = self.assess_activity(&self.current, now);
        self.next_update = self
            .hosts
            .values()
            .filter_map(|host| host.next_deadline(now))
            .min();
        self.next_probe = self.earliest_probe();
        has_changed
    }

    /// Returns the probes to start now.
    pub fn poll_probes(&mut self, now: Instant) -> Vec<Probe> {
        let mut probes = Vec::new();
        if self.next_probe().is_none_or(|at| now < at) {
            return probes;
        }

        for host in self.hosts.values_mut() {
            while self.probes_in_flight < MAX_PROBES_IN_FLIGHT
                && let Some(absence) = &mut host.absence
                && let Some(probe) = absence.poll_probe(self.started_probes, now)
            {
                self.started_probes += 1;
                self.probes_in_flight += 1;
                probes.push(probe);
            }
            self.next_update = earlier(self.next_update, host.next_deadline(now));

            // Further probes may be due, so `next_probe` stays.
            if self.probes_in_flight >= MAX_PROBES_IN_FLIGHT {
                return probes;
            }
        }

        self.next_probe = self.earliest_probe();
        probes
    }

    /// Records an outcome. That of a probe whose member has returned meanwhile has no effect.
    pub fn handle_probe(&mut self, id: ProbeId, outcome: ProbeOutcome, now: Instant) {
        if outcome != ProbeOutcome::Connected {
            self.probes_in_flight -= 1;
        }

        let Some(absence) = self
            .hosts
            .get_mut(&id.member)
            .and_then(|host| host.absence.as_mut())
        else {
            return;
        };
        if absence.handle_outcome(id.number, outcome, now) {
            self.next_update = Some(now);
            if outcome == ProbeOutcome::Unreachable {
                self.unreachable_at = Some(now);
            }
        }
        self.next_probe = earlier(self.next_probe, absence.next_probe());
    }

    /// Returns true if only agents that have started during `silence` are live, so that it was no fault of the network.
    fn was_left_alone(&self, inputs: &ViewInputs<'_>, silence: Silence) -> bool {
        let mut others = inputs.others().peekable();
        let has_just_started = |member: &Member| {
            let host = self.hosts.get(&member.id);
            host.is_some_and(|host| host.run_seen_at > silence.began)
        };
        others.peek().is_some() && others.all(has_just_started)
    }

    fn is_cut_off(&self) -> bool {
        self.current.completeness == Completeness::CutOff
    }

    fn earliest_probe(&self) -> Option<Instant> {
        self.hosts
            .values()
            .filter_map(|host| host.absence.as_ref()?.next_probe())
            .min()
    }

    fn follow_members(&mut self, inputs: &ViewInputs<'_>, now: Instant) {
        let members = &inputs.membership.members;
        for member in members.values() {
            if let Some(host) = self.hosts.get_mut(&member.id) {
                host.handle_member(member, now);
            } else {
                let host = Host::new(member, self.rule.remembers(member), now);
                self.hosts.insert(member.id, host);
            }
        }

        if self.hosts.len() == members.len() {
            return;
        }

        // An agent that is cut off may reap members that are alive. One that rejoins lacks the failed ones for a moment.
        let may_be_rejoining = inputs
            .silent_at(now)
            .is_some_and(|at| now < at + GRACE_TIME);
        let is_complete = self.current.is_complete();
        let is_kept = |host: &Host| may_be_rejoining || (!is_complete && host.is_expected);
        self.hosts
            .retain(|id, host| members.contains_key(id) || is_kept(host));
        for (id, host) in &mut self.hosts {
            if !members.contains_key(id) {
                host.handle_removal(now);
            }
        }
    }

    fn update_absences(&mut self, inputs: &ViewInputs<'_>, now: Instant) {
        if hears_nobody(inputs, now) {
            self.deaf_at = Some(now);
        }

        let live_members = inputs.membership.active().count();
        let situation = Situation {
            is_cut_off: self.is_cut_off(),
            is_alone: live_members == 1,
            deaf_at: self.deaf_at,
            possible_blip: inputs
                .last_silence
                .filter(|silence| !self.was_left_alone(inputs, *silence)),
            probes_services: inputs.has_clients || live_members <= SMALL_FLEET,
            min_probe_interval: PROBE_INTERVAL_PER_MEMBER
                * u32::try_from(live_members).unwrap_or(u32::MAX),
            now,
        };
        for host in self.hosts.values_mut() {
            host.update_absence(inputs, &situation);
        }

        if self.deaf_at == Some(now) {
            self.align_grace_times(now);
        }
    }

    /// Makes an agent without a network drop all members at once. A client that keeps its last answer then has them all.
    fn align_grace_times(&mut self, now: Instant) {
        let is_doubted = |host: &Host| host.member.status.is_active() && host.is_in_grace(now);
        let doubted = self.hosts.values().filter(|host| is_doubted(host));
        let earliest = doubted.filter_map(|host| host.absent_since).min();

        for host in self.hosts.values_mut() {
            if is_doubted(host) {
                host.absent_since = earliest;
            }
        }
    }

    fn update_view(&mut self, inputs: &ViewInputs<'_>, now: Instant) -> bool {
        let completeness = self
            .rule
            .update(self.current.completeness, inputs, &self.hosts, now);
        let is_cut_off = completeness == Completeness::CutOff;
        let has_lost_only_gossip = is_cut_off
            && self
                .hosts
                .values()
                .any(|host| host.is_unaccounted_for() && host.is_serving(now));

        let mut working = Vec::with_capacity(self.hosts.len());
        for host in self.hosts.values() {
            let is_hidden = host.member.id == inputs.me.id && !inputs.is_trusted;
            if !is_hidden && let Some(usable) = host.usable(has_lost_only_gossip, now) {
                // To an agent that is cut off, all others look crashed.
                working.push(UsableMember {
                    has_lost_agent: !is_cut_off && host.has_lost_agent(now),
                    ..usable
                });
            }
        }
        if completeness == self.current.completeness && working == self.current.working {
            return false;
        }

        let mut view = View::new(completeness, working);
        let lists_others = view.members.iter().any(|member| member.id != inputs.me.id);
        view.is_sole_survivor = is_cut_off && !lists_others;
        for (id, host) in &mut self.hosts {
            host.record_listing(view.member(*id).is_some(), completeness);
        }
        self.current = Arc::new(view);
        true
    }

    fn assess_activity(&self, view: &View, now: Instant) -> Activity {
        // An agent that regains contact gets its members back one by one.
        let may_be_returning = view.completeness == Completeness::CutOff && !view.is_sole_survivor;
        let is_undecided = |host: &Host| {
            if host.member.status.is_active() {
                host.is_in_grace(now) || (may_be_returning && !host.is_listed)
            } else {
                host.has_pending_probe(now)
            }
        };
        if self.hosts.values().any(is_undecided) {
            return Activity::Unsettled;
        }

        let is_recent = |at: Instant| now < at + GRACE_TIME;
        let has_just_failed = |host: &Host| {
            host.member.status == MemberStatus::Failed
                && host.absence.is_some()
                && is_recent(host.member.since)
        };
        if self.unreachable_at.is_some_and(is_recent) || self.hosts.values().any(has_just_failed) {
            return Activity::AfterFailure;
        }
        Activity::Calm
    }

    /// Marks the absent hosts whose gossip address a later agent has, as after a restart without state. That agent
    /// speaks for the services there.
    fn mark_replaced_hosts(&mut self) {
        let absent = self
            .hosts
            .values()
            .filter(|host| !host.member.status.is_active());
        let mut latest: BTreeMap<_, _> = absent.map(|host| (host.member.addr, None)).collect();
        for host in self.hosts.values().filter(|host| host.has_metadata) {
            if let Some(best) = latest.get_mut(&host.member.addr) {
                let rank = (host.member.status == MemberStatus::Alive, host.member.epoch);
                *best = Some(rank).max(*best);
            }
        }

        for host in self.hosts.values_mut() {
            let rank = (false, host.member.epoch);
            let has_successor = latest
                .get(&host.member.addr)
                .is_some_and(|best| *best > Some(rank));
            host.is_replaced = has_successor && !host.member.status.is_active();
        }
    }
}

fn earlier(one: Option<Instant>, other: Option<Instant>) -> Option<Instant> {
    [one, other].into_iter().flatten().min()
}
