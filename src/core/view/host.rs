//! Decides whether clients can use one member's host, from its agent's announcement or from probes.

use std::{
    net::IpAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use super::{
    absence::{Absence, AgentState},
    inputs::ViewInputs,
    probe_series::{Finding, VacancyExcuse},
    usable::Completeness,
    usable_member::{UsableMember, UsableServer},
};
use crate::{
    gossip::Silence,
    membership::{Member, MemberStatus, check_results, standing},
    node::{Endpoints, Role},
};

/// Time for which a host has the benefit of the doubt. It outlasts a blip, a pause and a quick restart.
pub(super) const GRACE_TIME: Duration = Duration::from_secs(5);
/// Time for which an agent that has left is expected back. It covers an upgrade of the package or the image.
const HOLD_AFTER_LEAVE: Duration = Duration::from_secs(60);
/// The same for a host with a server, from the last verdict that found no fault with it.
const HOLD_WITHOUT_VERDICT: Duration = Duration::from_secs(120);

/// This agent's own situation during one update.
pub(super) struct Situation {
    pub(super) is_cut_off: bool,
    pub(super) is_alone: bool,
    /// The last time at which this agent heard from nobody, so that gossip's `alive` meant nothing.
    pub(super) deaf_at: Option<Instant>,
    /// This agent's last silence, unless the absence of the other agents explains it.
    pub(super) possible_blip: Option<Silence>,
    pub(super) probes_services: bool,
    pub(super) min_probe_interval: Duration,
    pub(super) now: Instant,
}

#[derive(Debug)]
pub(super) struct Host {
    /// The member's latest entry, with the latest metadata that has arrived.
    pub(super) member: Member,
    announced: UsableMember,
    pub(super) has_metadata: bool,
    /// True if the host is in the current view.
    pub(super) is_listed: bool,
    /// True if it was in the last complete view, or in any since.
    pub(super) is_expected: bool,
    /// True if this agent has seen it live, or listed it before its own restart. The address of any other absent member
    /// may have been reused.
    is_familiar: bool,
    has_proven_address: bool,
    /// True if no agent reaches its advertised address, and nothing has ever shown that the address is its own.
    is_misaddressed: bool,
    /// True if another agent has taken over its address.
    pub(super) is_replaced: bool,
    /// True if the operator keeps its server, usually because a verdict would reveal a hang.
    is_confirmed: bool,
    /// True once this agent has seen its agent alive, or starting again.
    was_present: bool,
    /// The time since which its agent has not been known to be alive.
    pub(super) absent_since: Option<Instant>,
    /// `None` while the agent is alive, or if this agent does not probe it.
    pub(super) absence: Option<Box<Absence>>,
    hold_renewed_at: Option<Instant>,
    /// The time at which this agent learned of the current run of the member's agent.
    pub(super) run_seen_at: Instant,
}

impl Host {
    pub(super) fn new(member: &Member, is_remembered: bool, now: Instant) -> Self {
        Self {
            member: member.clone(),
            announced: describe(member),
            has_metadata: !is_placeholder(member),
            is_listed: false,
            is_expected: false,
            is_familiar: is_remembered || member.status.is_active(),
            // A member that went during this agent's restart can prove nothing, so the previous run vouches for it.
            has_proven_address: is_remembered
                && member.status != MemberStatus::Alive
                && !is_link_local(member.addr.ip()),
            is_misaddressed: false,
            is_replaced: false,
            is_confirmed: false,
            was_present: member.status == MemberStatus::Alive,
            absent_since: None,
            absence: None,
            hold_renewed_at: None,
            run_seen_at: now,
        }
    }

    pub(super) fn handle_member(&mut self, member: &Member, now: Instant) {
        if self.member == *member {
            return;
        }

        let before = std::mem::replace(&mut self.member, member.clone());
        self.is_familiar |= member.status.is_active();
        self.has_proven_address &= member.addr == before.addr;
        if member.epoch != before.epoch {
            self.run_seen_at = now;
            self.end_absence();
        }

        if is_placeholder(member) {
            self.member.metadata = before.metadata.clone();
        } else {
            self.has_metadata = true;
        }
        if self.member.metadata != before.metadata || member.addr != before.addr {
            self.announced = describe(&self.member);
            self.absence = None;
        }
    }

    /// Treats a member that gossip no longer lists as failed.
    pub(super) fn handle_removal(&mut self, now: Instant) {
        if self.member.status.is_active() {
            self.member.status = MemberStatus::Failed;
            self.member.since = now;
        }
    }

    /// Starts or ends the probes of the host.
    pub(super) fn update_absence(&mut self, inputs: &ViewInputs<'_>, situation: &Situation) {
        let now = situation.now;
        self.has_proven_address =
            self.has_proven_address || (inputs.has_proven_address)(&self.member);
        self.is_confirmed = inputs.confirmed_servers.contains(&self.member.id);

        let is_unreachable = (inputs.is_unreachable)(&self.member);
        self.is_misaddressed = is_unreachable && !self.has_proven_address;

        // At an address that is the member's own, a firewall may block only gossip, so probes decide.
        let is_present = !is_unreachable && self.is_agent_alive(situation);
        if self.member.id == inputs.me.id || is_present || self.is_misaddressed {
            self.end_absence();
            return;
        }
        self.absent_since.get_or_insert(now);

        // A firewall that rejects gossip makes all other agents look crashed.
        let may_be_own_fault = (situation.is_cut_off || situation.is_alone)
            && self.member.status == MemberStatus::Failed;
        if (may_be_own_fault || self.is_confirmed) && self.is_serving(now) {
            self.hold_renewed_at = Some(now);
        }

        if situation
            .possible_blip
            .is_some_and(|silence| self.was_first_probed_in(silence))
        {
            self.absence = None;
        }

        let may_stay = self.is_familiar && !self.is_replaced;
        let is_wanted = situation.probes_services || self.member.has_server();
        if self.absence.is_none() && may_stay && is_wanted {
            let absence = Absence::new(
                &self.member,
                self.has_proven_address,
                self.is_listed,
                situation.min_probe_interval,
                now,
            );
            self.absence = Some(Box::new(absence));
        }

        let Some(absence) = &mut self.absence else {
            return;
        };
        let excuse = VacancyExcuse {
            cut_off_at: situation
                .is_cut_off
                .then_some(now)
                .or(inputs.silent_at(now)),
            may_be_own_blip: may_be_own_fault,
        };
        absence.give_up_vacated_endpoints(excuse);
        if may_stay && !absence.is_hopeless(situation.is_cut_off) {
            return;
        }

        if self.member.status.is_active() {
            absence.give_up_endpoints();
        } else {
            absence.give_up();
            self.is_familiar = false;
        }
    }

    /// Returns the host's entry in the view, if it has one. `has_lost_only_gossip` is true if this agent is cut off,
    /// but reaches the services of other hosts.
    pub(super) fn usable(&self, has_lost_only_gossip: bool, now: Instant) -> Option<UsableMember> {
        if self.is_replaced || self.is_misaddressed || !standing::is_trusted(&self.member) {
            return None;
        }
        let is_active = self.member.status.is_active();
        let Some(absence) = &self.absence else {
            return is_active.then(|| self.announced.clone());
        };
        // A host that is already suspect when this agent starts may have been so for long, so its probes must list it first.
        let may_have_grace = self.was_present || self.is_listed;
        if is_active && may_have_grace && self.is_in_grace(now) {
            return Some(self.announced.clone());
        }

        if self.announced.endpoints.is_empty() {
            let is_running = is_active && absence.agent() == AgentState::Running;
            let is_last_known = has_lost_only_gossip && self.is_unaccounted_for();
            return (is_running || is_last_known).then(|| self.announced.clone());
        }

        let mut endpoints = Endpoints::new();
        for (name, finding) in absence.findings(now) {
            let is_usable = match finding {
                Finding::Pending => self.is_listed,
                Finding::Elsewhere => self.is_in_grace(now) || has_lost_only_gossip,
                Finding::Responding | Finding::Open | Finding::Down => {
                    self.shows_life(finding, now)
                }
            };
            if is_usable {
                endpoints.insert(name.clone(), self.announced.endpoints[name].clone());
            }
        }
        if endpoints.is_empty() {
            return None;
        }
        if endpoints == self.member.endpoints {
            return Some(self.announced.clone());
        }

        let mut server = UsableServer::clone(&self.announced.server);
        server.endpoints = endpoints.into();
        let checks = check_results::results_of(&self.member);
        server.has_failing_check |= checks
            .keys()
            .any(|name| !server.endpoints.contains_key(name));
        Some(UsableMember {
            server: Arc::new(server),
            ..self.announced
        })
    }

    /// Returns true if the agent has crashed, or has left and not returned, so that nothing shows who answers the probes
    /// at its address.
    pub(super) fn has_lost_agent(&self, now: Instant) -> bool {
        let hold = if self.member.has_server() {
            HOLD_WITHOUT_VERDICT
        } else {
            HOLD_AFTER_LEAVE
        };
        match self.member.status {
            MemberStatus::Alive | MemberStatus::Suspect => false,
            MemberStatus::Failed => !self.is_confirmed && !self.is_in_grace(now),
            MemberStatus::Left => now >= self.hold_start() + hold,
        }
    }

    pub(super) fn record_listing(&mut self, is_listed: bool, completeness: Completeness) {
        self.is_listed = is_listed;
        if is_listed || completeness == Completeness::Complete {
            self.is_expected = is_listed;
        }
    }

    /// Returns true if the member's agent is absent, and nothing shows that the fault is on its side.
    pub(super) fn is_unaccounted_for(&self) -> bool {
        let is_at_fault = matches!(self.agent(), AgentState::Stopped | AgentState::Frozen);
        let is_explained =
            is_at_fault || self.is_replaced || self.member.status == MemberStatus::Left;
        self.absent_since.is_some() && self.is_expected && !is_explained
    }

    /// Returns true if the host answers this agent's probes of an endpoint.
    pub(super) fn is_serving(&self, now: Instant) -> bool {
        self.findings(now)
            .any(|finding| self.shows_life(finding, now))
    }

    pub(super) fn has_pending_probe(&self, now: Instant) -> bool {
        self.findings(now)
            .any(|finding| finding == Finding::Pending)
    }

    /// Returns true if the probes began during a short outage of this agent that has ended, so that they prove nothing.
    fn was_first_probed_in(&self, silence: Silence) -> bool {
        let Some((absence, ended)) = self.absence.as_ref().zip(silence.ended) else {
            return false;
        };
        let is_within_silence = (silence.began..ended).contains(&absence.started_at);
        is_within_silence && !absence.has_working_service() && self.is_in_grace(ended)
    }

    pub(super) fn hold_start(&self) -> Instant {
        let since = self.member.since;
        self.hold_renewed_at.map_or(since, |at| at.max(since))
    }

    /// Returns the next time after `now` at which the host's entry may change without any input.
    pub(super) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let absence = self.absence.as_ref()?;
        let grace_end = self.absent_since.map(|since| since + GRACE_TIME);

        let deadlines = [absence.response_deadline(), grace_end];
        deadlines.into_iter().flatten().filter(|at| *at > now).min()
    }

    pub(super) fn is_in_grace(&self, now: Instant) -> bool {
        self.absent_since
            .is_some_and(|since| now < since + GRACE_TIME)
    }

    fn is_agent_alive(&self, situation: &Situation) -> bool {
        if self.member.status != MemberStatus::Alive || situation.deaf_at == Some(situation.now) {
            return false;
        }
        let Some(since) = self.absent_since else {
            return true;
        };
        let Some(deaf_at) = situation.deaf_at else {
            return true;
        };

        // Once contact is back, gossip needs a moment to learn who has died meanwhile.
        let has_news = self.member.since > since || self.member.last_heard > Some(since);
        has_news || self.agent() == AgentState::Running || situation.now >= deaf_at + GRACE_TIME
    }

    fn shows_life(&self, finding: Finding, now: Instant) -> bool {
        match finding {
            Finding::Responding | Finding::Elsewhere => true,
            Finding::Open => self.trusts_open_port() || self.is_confirmed || self.is_in_grace(now),
            Finding::Pending | Finding::Down => false,
        }
    }

    /// A proxy opens every port, and what has frozen the agent has probably frozen the whole host.
    fn trusts_open_port(&self) -> bool {
        let is_behind_proxy = self
            .absence
            .as_ref()
            .is_some_and(|absence| absence.is_behind_proxy);
        !is_behind_proxy && self.agent() != AgentState::Frozen
    }

    fn findings(&self, now: Instant) -> impl Iterator<Item = Finding> {
        let findings = self
            .absence
            .iter()
            .flat_map(move |absence| absence.findings(now));
        findings.map(|(_, finding)| finding)
    }

    fn agent(&self) -> AgentState {
        self.absence
            .as_ref()
            .map_or(AgentState::Unknown, |absence| absence.agent())
    }

    fn end_absence(&mut self) {
        self.was_present = true;
        self.absent_since = None;
        self.absence = None;
    }
}

/// A cloud's metadata service has such an address.
fn is_link_local(ip: IpAddr) -> bool {
    match ip.to_canonical() {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    }
}

fn describe(member: &Member) -> UsableMember {
    UsableMember {
        role: member.role,
        is_draining: check_results::is_draining(member),
        has_lost_agent: false,
        server: Arc::new(UsableServer::of(member, None)),
    }
}

/// Until its metadata arrives, a member appears as an observer that is named after its id.
fn is_placeholder(member: &Member) -> bool {
    member.role == Role::Observer && member.id.is_printed_as(member.name.as_str())
}
