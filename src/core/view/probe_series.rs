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
const LONGEST_BLIP: Duration = Duration::from_secs(5);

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

    fn running_since(&self) -> Option<Instant> {
        match self.stage {
            Stage::Running { since, .. } => Some(since),
            Stage::DueAt(_) | Stage::Ended => None,
        }
    }

    /// Schedules the next probe, counting from the start of the one that has ended.
    pub(super) fn repeat_after(&mut self, interval: Duration) {
        if let Some(since) = self.running_since() {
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

/// The reasons for which a probe that has found nobody at a port may prove nothing.
#[derive(Debug, Clone, Copy)]
pub(super) struct VacancyExcuse {
    /// The last time at which this agent was cut off. It would then not hear of the member's return either.
    pub(super) cut_off_at: Option<Instant>,
    /// True if this agent has no live peer, whose silence would reveal a blip of its own network.
    pub(super) may_be_own_blip: bool,
}

#[derive(Debug)]
pub(super) struct EndpointProbes {
    pub(super) series: ProbeSeries,
    pub(super) finding: Finding,
    min_interval: Duration,
    max_interval: Duration,
    is_at_own_address: bool,
    /// True if a probe has succeeded during this absence. A later one proves nothing without that.
    pub(super) has_worked: bool,
    /// The start of a probe that has found nobody at the port, so that another server may listen there next.
    vacant_at: Option<Instant>,
    /// The start of the first of the latest probes that have had no response at all.
    silent_since: Option<Instant>,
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
            has_worked: false,
            vacant_at: None,
            silent_since: None,
            may_hide_page: was_listed,
            seen_connections: 0,
        })
    }

    /// Records the outcome of a probe. Behind a proxy, a closed port or a dead host can cause any kind of failure.
    pub(super) fn handle_outcome(&mut self, outcome: ProbeOutcome, is_behind_proxy: bool) {
        if outcome == ProbeOutcome::Connected {
            return;
        }

        self.finding = self.judge(outcome);
        self.has_worked |= matches!(self.finding, Finding::Responding | Finding::Open);

        let has_found_nobody = matches!(
            outcome,
            ProbeOutcome::Refused | ProbeOutcome::Unreachable | ProbeOutcome::Closed
        );
        if self.finding == Finding::Down && (has_found_nobody || is_behind_proxy) {
            self.vacant_at = self.vacant_at.or(self.series.running_since());
        }

        self.silent_since = if outcome == ProbeOutcome::Unreachable {
            self.silent_since.or(self.series.running_since())
        } else {
            None
        };

        if matches!(outcome, ProbeOutcome::Status(200..=399)) {
            self.may_hide_page = false;
        }
        if matches!(outcome, ProbeOutcome::Open { was_seen: true }) {
            self.seen_connections += 1;
        }
        self.schedule_next();
    }

    /// Ends the probes of a port that was vacant, unless the fault may have been this agent's.
    pub(super) fn give_up_if_vacated(&mut self, excuse: VacancyExcuse) {
        let Some(vacant_at) = self.vacant_at.take() else {
            return;
        };

        let was_cut_off = excuse.cut_off_at.is_some_and(|at| at >= vacant_at);
        let is_blip = self
            .silent_since
            .is_some_and(|since| vacant_at < since + LONGEST_BLIP);
        let is_excused = was_cut_off || (is_blip && excuse.may_be_own_blip);
        if !is_excused {
            self.give_up();
        }
    }

    pub(super) fn give_up(&mut self) {
        self.finding = Finding::Down;
        self.series.end();
    }

    fn judge(&self, outcome: ProbeOutcome) -> Finding {
        let is_elsewhere = self.finding == Finding::Elsewhere;
        let may_be_elsewhere = self.finding == Finding::Pending && !self.is_at_own_address;

        match outcome {
            ProbeOutcome::Refused if is_elsewhere || may_be_elsewhere => Finding::Elsewhere,
            _ if is_elsewhere || self.vacant_at.is_some() => Finding::Down,
            ProbeOutcome::Status(status) if self.passes(status) => Finding::Responding,
            ProbeOutcome::Open { .. } => Finding::Open,
            ProbeOutcome::Connected
            | ProbeOutcome::Status(_)
            | ProbeOutcome::Closed
            | ProbeOutcome::Hung
            | ProbeOutcome::Refused
            | ProbeOutcome::Unreachable => Finding::Down,
        }
    }

    fn schedule_next(&mut self) {
        let is_down = self.finding == Finding::Down;

        if self.seen_connections >= MAX_SEEN_CONNECTIONS || (is_down && !self.has_worked) {
            self.give_up();
        } else if is_down {
            self.series.repeat_after(CHECK_INTERVAL);
        } else {
            let interval = self.min_interval.max(self.series.interval + INTERVAL_STEP);
            self.series.repeat_after(interval.min(self.max_interval));
        }
    }

    /// Returns true for a status that is no sign of a fault.
    fn passes(&self, status: u16) -> bool {
        let has_path =
            matches!(&self.series.kind, ProbeKind::Http { check, .. } if check.path.is_some());

        // Without the check's path, only a proxy's report of a missing backend means anything.
        if !has_path {
            return !matches!(status, 502..=504);
        }
        matches!(status, 200..=399 | 401 | 403 | 429)
            || (self.may_hide_page && matches!(status, 400..=499))
    }
}
