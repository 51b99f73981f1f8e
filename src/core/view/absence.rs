//! Gathers what probes show about a host while its agent is not known to be alive.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    time::{Duration, Instant},
};

use super::{
    announced_check::{self, AnnouncedChecks},
    own_check::CHECK_INTERVAL,
    probe::{Probe, ProbeId, ProbeKind, ProbeOutcome},
    probe_series::{EndpointProbes, Finding, ProbeSeries, VacancyExcuse},
};
use crate::{
    membership::{Member, check_results},
    node::{EndpointName, NodeId},
};

/// The time allowed for a host's first response, beyond two round trips. A dead host stays listed at most this much longer.
const FIRST_RESPONSE_TIME: Duration = Duration::from_millis(250);
/// A first response that takes this long answers a repeated SYN, which Linux sends after a second. The address was vacant.
const LATE_RESPONSE_TIME: Duration = Duration::from_millis(900);
/// A port at which no server listens: that of the obsolete TCPMUX.
pub(super) const CLOSED_PORT: u16 = 1;

/// What the gossip port shows about the agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AgentState {
    Unknown,
    Running,
    Frozen,
    Stopped,
}

#[derive(Debug)]
pub(super) struct Absence {
    member: NodeId,
    rtt: Duration,
    agent: AgentState,
    agent_probes: ProbeSeries,
    /// One probe of a port that must be closed.
    proxy_test: ProbeSeries,
    /// True if a proxy accepts connections to any port of the host, as in a service mesh.
    pub(super) is_behind_proxy: bool,
    /// The endpoints that were usable when the agent was last heard.
    endpoints: BTreeMap<EndpointName, EndpointProbes>,
    pub(super) started_at: Instant,
    first_probe_at: Option<Instant>,
    has_responded: bool,
    /// True if the last probe of the gossip port has had no response.
    is_agent_silent: bool,
}

impl Absence {
    pub(super) fn new(
        member: &Member,
        has_proven_address: bool,
        was_listed: bool,
        min_interval: Duration,
        now: Instant,
    ) -> Self {
        // A member can advertise any address, so requests go only to one that is known to be its own.
        let mut checks = if has_proven_address {
            announced_check::checks_of(member)
        } else {
            AnnouncedChecks::new()
        };
        for checked in check_results::results_of(member).into_keys() {
            checks.entry(checked).or_default();
        }

        let mut endpoints = BTreeMap::new();
        for (name, endpoint) in check_results::usable_endpoints(member) {
            if let Some(probes) = EndpointProbes::new(
                member.addr,
                &endpoint,
                checks.remove(&name),
                was_listed,
                min_interval,
                now,
            ) {
                endpoints.insert(name, probes);
            }
        }

        let mut closed_port = member.addr;
        closed_port.set_port(CLOSED_PORT);

        Self {
            member: member.id,
            rtt: member.rtt.unwrap_or_default(),
            agent: AgentState::Unknown,
            agent_probes: ProbeSeries::new(member.addr, ProbeKind::Agent, now),
            proxy_test: ProbeSeries::new(closed_port, ProbeKind::Port, now),
            is_behind_proxy: false,
            endpoints,
            started_at: now,
            first_probe_at: None,
            has_responded: false,
            is_agent_silent: false,
        }
    }

    pub(super) fn agent(&self) -> AgentState {
        // A proxy also holds a connection to a host that does not exist.
        if self.is_behind_proxy && self.agent == AgentState::Frozen {
            return AgentState::Unknown;
        }
        self.agent
    }

    /// Returns the finding for each endpoint. That of a silent host does not stay pending until its probe times out.
    pub(super) fn findings(&self, now: Instant) -> impl Iterator<Item = (&EndpointName, Finding)> {
        let is_overdue = self.response_deadline().is_some_and(|at| at <= now);

        self.endpoints.iter().map(move |(name, probes)| {
            if is_overdue {
                (name, Finding::Down)
            } else {
                (name, probes.finding)
            }
        })
    }

    /// Returns the time by which the host must respond, unless it has done so.
    pub(super) fn response_deadline(&self) -> Option<Instant> {
        if self.has_responded {
            return None;
        }
        Some(self.first_probe_at? + FIRST_RESPONSE_TIME + 2 * self.rtt)
    }

    pub(super) fn next_probe(&self) -> Option<Instant> {
        self.series().filter_map(ProbeSeries::due_at).min()
    }

    /// Starts a probe that is due, and gives it this `number`.
    pub(super) fn poll_probe(&mut self, number: u64, now: Instant) -> Option<Probe> {
        let of_endpoints = self.endpoints.values_mut().map(|probes| &mut probes.series);
        let mut all = of_endpoints.chain([&mut self.agent_probes, &mut self.proxy_test]);
        let series = all.find(|series| series.due_at().is_some_and(|at| at <= now))?;

        series.start(number, now);
        self.first_probe_at.get_or_insert(now);
        Some(Probe {
            id: ProbeId {
                member: self.member,
                number,
            },
            addr: series.addr,
            kind: series.kind.clone(),
            rtt: self.rtt,
        })
    }

    /// Records the outcome of a probe, and returns true if it is news.
    pub(super) fn handle_outcome(
        &mut self,
        number: u64,
        outcome: ProbeOutcome,
        now: Instant,
    ) -> bool {
        let endpoint = self
            .endpoints
            .values_mut()
            .find(|probes| probes.series.awaits(number));
        let is_news = if let Some(probes) = endpoint {
            let before = probes.finding;
            probes.handle_outcome(outcome, self.is_behind_proxy);
            if probes.finding == Finding::Down && before != Finding::Down {
                log_failure(probes.series.addr, outcome);
            }
            probes.finding != before
        } else if self.agent_probes.awaits(number) {
            let before = self.agent;
            self.handle_agent_outcome(outcome);
            self.agent != before
        } else if self.proxy_test.awaits(number) {
            self.handle_proxy_test(outcome);
            self.is_behind_proxy
        } else {
            return false;
        };

        let is_first_response = outcome != ProbeOutcome::Unreachable && !self.has_responded;
        if is_first_response {
            self.handle_first_response(now);
        }
        is_news || is_first_response
    }

    /// Returns true if a probe of an endpoint has succeeded during this absence.
    pub(super) fn has_working_service(&self) -> bool {
        self.endpoints.values().any(|probes| probes.has_worked)
    }

    /// Returns true if no further probe can show that the same services work. An agent that `is_cut_off` still waits for a
    /// silent host, because a refusal would show that its own network works.
    pub(super) fn is_hopeless(&self, is_cut_off: bool) -> bool {
        let has_no_service = self
            .endpoints
            .values()
            .all(|probes| probes.series.has_ended());
        let has_vanished = self.is_agent_silent && !is_cut_off;
        has_no_service && (self.agent == AgentState::Stopped || has_vanished)
    }

    pub(super) fn give_up_vacated_endpoints(&mut self, excuse: VacancyExcuse) {
        for probes in self.endpoints.values_mut() {
            probes.give_up_if_vacated(excuse);
        }
    }

    pub(super) fn give_up_endpoints(&mut self) {
        for probes in self.endpoints.values_mut() {
            probes.give_up();
        }
    }

    pub(super) fn give_up(&mut self) {
        self.give_up_endpoints();
        self.agent_probes.end();
        self.proxy_test.end();
    }

    fn handle_first_response(&mut self, now: Instant) {
        self.has_responded = true;

        let allowed = LATE_RESPONSE_TIME + 2 * self.rtt;
        if self.first_probe_at.is_some_and(|at| now >= at + allowed) {
            self.give_up_endpoints();
        }
    }

    fn handle_proxy_test(&mut self, outcome: ProbeOutcome) {
        self.is_behind_proxy =
            matches!(outcome, ProbeOutcome::Connected | ProbeOutcome::Open { .. });
        self.proxy_test.end();
    }

    fn handle_agent_outcome(&mut self, outcome: ProbeOutcome) {
        self.is_agent_silent = outcome == ProbeOutcome::Unreachable;

        match outcome {
            ProbeOutcome::Connected => return,
            ProbeOutcome::Refused => self.agent = AgentState::Stopped,
            // An agent that is starting opens its port some time before it answers there.
            ProbeOutcome::Hung if self.agent == AgentState::Stopped => {}
            ProbeOutcome::Hung => self.agent = AgentState::Frozen,
            ProbeOutcome::Closed | ProbeOutcome::Open { .. } | ProbeOutcome::Status(_) => {
                self.agent = AgentState::Running
            }
            ProbeOutcome::Unreachable => {
                // The other states stay. A frozen agent's port falls silent once its backlog is full.
                if self.agent == AgentState::Running {
                    self.agent = AgentState::Unknown;
                }
            }
        }
        self.agent_probes.repeat_after(CHECK_INTERVAL);
    }

    fn series(&self) -> impl Iterator<Item = &ProbeSeries> {
        let of_endpoints = self.endpoints.values().map(|probes| &probes.series);
        of_endpoints.chain([&self.agent_probes, &self.proxy_test])
    }
}

/// Explains why an endpoint whose port is open is dropped. The events about a dead host say enough.
fn log_failure(addr: SocketAddr, outcome: ProbeOutcome) {
    let error = match outcome {
        ProbeOutcome::Status(status) => format!("status {status}"),
        ProbeOutcome::Hung => "no response in time".to_owned(),
        ProbeOutcome::Closed => "no valid response".to_owned(),
        ProbeOutcome::Connected
        | ProbeOutcome::Open { .. }
        | ProbeOutcome::Refused
        | ProbeOutcome::Unreachable => return,
    };
    tracing::info!(%addr, error, "the endpoint of an absent member fails its check");
}
