//! Schedules the probes of one port, and judges an endpoint by their outcomes.

use std::{
    net::SocketAddr,
    num::NonZeroU16,
    time::{Duration, Instant},
};

use super::{
    announced_check::AnnouncedCheck,
    own_check::CHECK_INTERVAL,
    probe::{ProbeKind, ProbeOutcome},
};

/// The interval grows by this much with each probe: a host that shuts down stops its service soon after its agent.
const INTERVAL_STEP: Duration = Duration::from_millis(200);
/// The longest interval for a working endpoint without a check. With the timeout, a dead host still goes within 10 s.
const UNCHECKED_INTERVAL: Duration = Duration::from_secs(5);
/// The most connections without a request that a server may see during one absence. MySQL blocks a host after 100.
const MAX_SEEN_CONNECTIONS: u32 = 20;

/// The probes of one port. At most one is in flight.
#[derive(Debug)]
pub(super) struct ProbeSeries {
    pub(super) addr: SocketAddr,
    pub(super) kind: ProbeKind,
    stage: Stage,
    interval: Duration,
}

#[derive(Debug, Clone, Copy)]
enum Stage {
    DueAt(Instant),
    Running { number: u64, since: Instant },
    Ended,
}

impl ProbeSeries {
    pub(super) fn new(addr: SocketAddr, kind: ProbeKind, now: Instant) -> Self {
        Self {
            addr,
            kind,
            stage: Stage::DueAt(now),
            interval: Duration::ZERO,
        }
    }

    pub(super) fn due_at(&self) -> Option<Instant> {
        match self.stage {
            Stage::DueAt(at) => Some(at),
            Stage::Running { .. } | Stage::Ended => None,
        }
    }

    pub(super) fn start(&mut self, number: u64, now: Instant) {
        self.stage = Stage::Running { number, since: now };
    }

    pub(super) fn awaits(&self, probe_number: u64) -> bool {
        matches!(self.stage, Stage::Running { number, .. } if number == probe_number)
    }

    /// Schedules the next probe, counting from the start of the one that has ended.
    pub(super) fn repeat_after(&mut self, interval: Duration) {
        if let Stage::Running { since, .. } = self.stage {
            self.interval = interval;
            self.stage = Stage::DueAt(since + interval);
        }
    }

    pub(super) fn end(&mut self) {
        self.stage = Stage::Ended;
    }

    pub(super) fn has_ended(&self) -> bool {
        matches!(self.stage, Stage::Ended)
    }
}

/// What the probes show about an endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Finding {
    Pending,
    /// A process answers requests.
    Responding,
    /// The port is open, which that of a frozen process is too.
    Open,
    /// The endpoint names another address, and nothing listens at the member's own.
    Elsewhere,
    Down,
}

#[derive(Debug)]
pub(super) struct EndpointProbes {
    pub(super) series: ProbeSeries,
    pub(super) finding: Finding,
    min_interval: Duration,
    max_interval: Duration,
    is_at_own_address: bool,
    /// True if the service has worked during this absence, and has not been seen to stop. Otherwise only its full check
    /// can bring it back, because another server may listen there now.
    is_same_service: bool,
    /// True if the member's own check has just passed, and this agent's never has. The page may be only for its own host.
    may_hide_page: bool,
    seen_connections: u32,
}

impl EndpointProbes {
    /// Prepares the probes of `endpoint` on the host of the agent at `agent`, whatever host the endpoint names.
    pub(super) fn new(
        agent: SocketAddr,
        endpoint: &str,
        check: Option<AnnouncedCheck>,
        was_listed: bool,
        min_interval: Duration,
        now: Instant,
    ) -> Option<Self> {
        let (host, own_port) = endpoint.rsplit_once(':')?;
        let own_port: NonZeroU16 = own_port.parse().ok()?;
        let max_interval = if check.is_some() {
            CHECK_INTERVAL
        } else {
            UNCHECKED_INTERVAL
        };
        let check = check.unwrap_or_default();

        let mut addr = agent;
        addr.set_port(check.port.unwrap_or(own_port).get());
        let kind = match check.http {
            Some(check) => {
                let host = check
                    .server_name
                    .clone()
                    .unwrap_or_else(|| format!("{host}:{}", addr.port()));
                ProbeKind::Http { check, host }
            }
            None => ProbeKind::Port,
        };

        let named = endpoint.parse::<SocketAddr>().ok().map(|addr| addr.ip());
        Some(Self {
            series: ProbeSeries::new(addr, kind, now),
            finding: Finding::Pending,
            min_interval,
            max_interval,
            is_at_own_address: named.is_some_and(|ip| ip == agent.ip() || ip.is_unspecified()),
            is_same_service: false,
            may_hide_page: was_listed,
            seen_connections: 0,
        })
    }

    pub(super) fn handle_outcome(&mut self, outcome: ProbeOutcome, is_cut_off: bool) {
        let is_first = self.finding == Finding::Pending;
        let is_trusted = is_first || self.is_same_service;
        let may_be_elsewhere =
            !self.is_at_own_address && (is_first || self.finding == Finding::Elsewhere);

        self.finding = match outcome {
            ProbeOutcome::Connected => return,
            ProbeOutcome::Status(200..=399) if self.has_full_check() => Finding::Responding,
            ProbeOutcome::Status(status) if is_trusted && self.tolerates(status) => {
                Finding::Responding
            }
            ProbeOutcome::Open { .. } if is_trusted => Finding::Open,
            ProbeOutcome::Refused if may_be_elsewhere => Finding::Elsewhere,
            ProbeOutcome::Status(_)
            | ProbeOutcome::Open { .. }
            | ProbeOutcome::Closed
            | ProbeOutcome::Hung
            | ProbeOutcome::Refused
            | ProbeOutcome::Unreachable => Finding::Down,
        };

        if matches!(self.finding, Finding::Responding | Finding::Open) {
            self.is_same_service = true;
        }
        if matches!(outcome, ProbeOutcome::Status(200..=399)) {
            self.may_hide_page = false;
        }
        // An agent that is cut off would never hear that the service has restarted.
        if outcome == ProbeOutcome::Refused && !is_cut_off {
            self.is_same_service = false;
        }
        if matches!(outcome, ProbeOutcome::Open { was_seen: true }) {
            self.seen_connections += 1;
        }
        self.schedule_next();
    }

    pub(super) fn give_up(&mut self) {
        self.finding = Finding::Down;
        self.series.end();
    }

    fn schedule_next(&mut self) {
        let is_down = self.finding == Finding::Down;
        let can_return = self.is_same_service || self.has_full_check();

        if self.seen_connections >= MAX_SEEN_CONNECTIONS || (is_down && !can_return) {
            self.give_up();
        } else if is_down {
            self.series.repeat_after(CHECK_INTERVAL);
        } else {
            let interval = self.min_interval.max(self.series.interval + INTERVAL_STEP);
            self.series.repeat_after(interval.min(self.max_interval));
        }
    }

    fn has_full_check(&self) -> bool {
        matches!(&self.series.kind, ProbeKind::Http { check, .. } if check.path.is_some())
    }

    /// Returns true for a status that is no sign of a fault.
    fn tolerates(&self, status: u16) -> bool {
        // Without the check's path, only a proxy's report of a missing backend means anything.
        if !self.has_full_check() {
            return !matches!(status, 502..=504);
        }
        matches!(status, 401 | 403 | 429) || (self.may_hide_page && matches!(status, 400..=499))
    }
}
