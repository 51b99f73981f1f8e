//! Simulates one web host: its service, the check that its own agent runs, and its response to a probe.

use std::{num::NonZeroU16, time::Instant};

use chronik_core::{
    membership::{
        BootstrapSummary, Metadata, ReservedTag,
        check_results::{self, CheckResults, CheckState},
    },
    node::{EndpointName, Endpoints, Role, Tags},
    view::{
        own_check::{DEFAULT_TIMEOUT, OwnCheck},
        probe::{Probe, ProbeKind, ProbeOutcome},
    },
};

use crate::world::{HostIndex, Simulation};

const WEB_PORT: u16 = 8080;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Check {
    Http,
    /// An HTTP check of release 0.7.0, which announces only its result.
    UnannouncedHttp,
    Tcp,
    Unchecked,
    NoEndpoint,
}

impl Check {
    pub(super) const MIX: [Self; 7] = [
        Self::Http,
        Self::Http,
        Self::Http,
        Self::UnannouncedHttp,
        Self::Tcp,
        Self::Unchecked,
        Self::NoEndpoint,
    ];
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Service {
    Working,
    Stopped,
    /// The kernel accepts connections, and nothing answers.
    Frozen,
    /// It answers with status 503.
    Failing,
    PoweredOff,
    /// Another web server has the address, and answers with this status.
    Unrelated(u16),
}

pub(super) struct WebHost {
    pub(super) index: HostIndex,
    pub(super) name: String,
    pub(super) role: Role,
    pub(super) check: Check,
    pub(super) service: Service,
    pub(super) is_isolated: bool,
    pub(super) is_gossip_blocked: bool,
    pub(super) is_udp_blocked: bool,
    /// The agent's `--bootstrap-expect`.
    pub(super) expect: Option<NonZeroU16>,
    /// Its advertised address leads to another web server, as that of a container on a bridge does.
    pub(super) is_misaddressed: bool,
    /// A local proxy accepts each connection that the host opens, and only then dials the destination.
    pub(super) has_mesh_proxy: bool,
    /// The gossip port is not exempt from that proxy.
    pub(super) is_gossip_proxied: bool,
    pub(super) is_leaving: bool,
    pub(super) is_draining: bool,
    own_check: OwnCheck,
    check_starts_at: Instant,
    state: CheckState,
}

impl WebHost {
    pub(super) fn new(index: HostIndex, check: Check, now: Instant) -> Self {
        Self {
            index,
            name: format!("web-{index}"),
            role: Role::Server,
            check,
            service: Service::Working,
            is_isolated: false,
            is_gossip_blocked: false,
            is_udp_blocked: false,
            expect: None,
            is_misaddressed: false,
            has_mesh_proxy: false,
            is_gossip_proxied: false,
            is_leaving: false,
            is_draining: false,
            own_check: OwnCheck::default(),
            check_starts_at: now,
            state: CheckState::Passing,
        }
    }

    pub(super) fn reaches(&self, other: &Self) -> bool {
        let have_power =
            self.service != Service::PoweredOff && other.service != Service::PoweredOff;
        have_power && self.is_isolated == other.is_isolated
    }

    pub(super) fn gossips_with(&self, other: &Self) -> bool {
        let is_blocked = self.is_gossip_blocked || other.is_gossip_blocked;
        self.index == other.index || (self.reaches(other) && !is_blocked)
    }

    pub(super) fn has_working_agent(&self, world: &Simulation) -> bool {
        world.is_running(self.index) && !world.is_paused(self.index) && !self.is_leaving
    }

    /// Returns what a probe from the host `from` finds.
    pub(super) fn respond(&self, probe: &Probe, from: &Self, world: &Simulation) -> ProbeOutcome {
        let outcome = self.respond_directly(probe, from, world);
        let is_exempt = probe.kind == ProbeKind::Agent && !from.is_gossip_proxied;
        if !from.has_mesh_proxy || is_exempt {
            return outcome;
        }

        match (&probe.kind, outcome) {
            (ProbeKind::Port, _) => ProbeOutcome::Open { was_seen: false },
            (_, ProbeOutcome::Unreachable) => ProbeOutcome::Hung,
            (ProbeKind::Agent, ProbeOutcome::Refused) => ProbeOutcome::Closed,
            (ProbeKind::Http { .. }, ProbeOutcome::Refused) => ProbeOutcome::Status(503),
            _ => outcome,
        }
    }

    fn respond_directly(&self, probe: &Probe, from: &Self, world: &Simulation) -> ProbeOutcome {
        if !from.reaches(self) {
            return ProbeOutcome::Unreachable;
        }

        let service = if self.is_misaddressed {
            Service::Unrelated(200)
        } else {
            self.service
        };
        match (&probe.kind, service) {
            (ProbeKind::Agent, _) if self.is_misaddressed => ProbeOutcome::Refused,
            (ProbeKind::Agent, _) if !from.gossips_with(self) => ProbeOutcome::Unreachable,
            (ProbeKind::Agent, _) if !world.is_running(self.index) => ProbeOutcome::Refused,
            (ProbeKind::Agent, _) if world.is_paused(self.index) => ProbeOutcome::Hung,
            (ProbeKind::Agent, _) => ProbeOutcome::Closed,
            _ if is_for_closed_port(probe) => ProbeOutcome::Refused,
            (_, Service::PoweredOff) => ProbeOutcome::Unreachable,
            (_, Service::Stopped) => ProbeOutcome::Refused,
            (ProbeKind::Port, _) => ProbeOutcome::Open { was_seen: false },
            (ProbeKind::Http { .. }, Service::Working) => ProbeOutcome::Status(200),
            (ProbeKind::Http { .. }, Service::Frozen) => ProbeOutcome::Hung,
            (ProbeKind::Http { .. }, Service::Failing) => ProbeOutcome::Status(503),
            (ProbeKind::Http { .. }, Service::Unrelated(status)) => ProbeOutcome::Status(status),
        }
    }

    /// Runs the check as an agent does before it joins.
    pub(super) fn check_once(&mut self, now: Instant) {
        self.own_check = OwnCheck::default();
        self.check_starts_at = now;

        let state = self.own_check.handle_result(self.passes_own_check());
        self.state = state.unwrap_or(CheckState::Failing);
    }

    pub(super) fn run_own_check(&mut self, world: &mut Simulation) {
        if world.now < self.check_starts_at {
            return;
        }
        if !self.has_working_agent(world) {
            self.check_starts_at = world.now;
            return;
        }

        let has_passed = self.passes_own_check();
        let hangs = !has_passed && self.service == Service::Frozen;
        if hangs && world.now < self.check_starts_at + DEFAULT_TIMEOUT {
            return;
        }

        self.check_starts_at = OwnCheck::next_start(self.check_starts_at, None);
        if let Some(state) = self.own_check.handle_result(has_passed)
            && state != self.state
        {
            self.state = state;
            self.announce_metadata(world);
        }
    }

    pub(super) fn announce_metadata(&self, world: &mut Simulation) {
        if world.machine_mut(self.index).is_some() {
            let tags = self.metadata().tags;
            let own =
                [ReservedTag::Checks, ReservedTag::CheckSpecs].map(|tag| (tag, tag.of(&tags)));
            world.drive_machine(self.index, |machine, now| machine.set_tags(own, now));
            return;
        }

        world
            .drive_gossip(self.index, |gossip, now| {
                gossip.set_metadata(self.metadata(), now)
            })
            .unwrap();
    }

    pub(super) fn metadata(&self) -> Metadata {
        let web: EndpointName = "web".parse().unwrap();
        let mut endpoints = Endpoints::new();
        if self.check != Check::NoEndpoint {
            let ip = Simulation::addr_of(self.index).ip();
            endpoints.insert(web.clone(), format!("{ip}:{WEB_PORT}"));
        }

        let mut results = CheckResults::new();
        if !matches!(self.check, Check::Unchecked | Check::NoEndpoint) {
            results.insert(web, self.state);
        }

        let mut tags = Tags::new();
        let announced = check_results::encode(&results, false, self.is_draining);
        ReservedTag::Checks.write(&mut tags, announced.as_deref());
        if self.check == Check::Http {
            ReservedTag::CheckSpecs.write(&mut tags, Some("web=http/health"));
        }

        Metadata {
            name: self.name.parse().unwrap(),
            role: self.role,
            expect: self.expect,
            endpoints,
            tags,
            bootstrap: BootstrapSummary::default(),
        }
    }

    fn passes_own_check(&self) -> bool {
        match self.check {
            Check::Http | Check::UnannouncedHttp => self.service == Service::Working,
            Check::Tcp => self.service != Service::Stopped,
            Check::Unchecked | Check::NoEndpoint => true,
        }
    }
}

pub(super) fn is_for_closed_port(probe: &Probe) -> bool {
    probe.kind != ProbeKind::Agent && probe.addr.port() != WEB_PORT
}
