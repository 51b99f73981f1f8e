//! Drives the shipped view of one agent as the event loop does, and replays its events as handlers do.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::{Duration, Instant},
};

use chronik_core::{
    discovery::{Listing, PollResult, ProviderSeeds, ProviderTraits},
    machine::Machine,
    membership::{Member, Membership},
    node::NodeId,
    view::{
        View, ViewInputs, ViewTracker,
        list_pacer::{ListChange, ListPacer},
        member_events::{self, HandlerGate, MemberChange},
        probe::{Probe, ProbeKind, ProbeOutcome},
    },
};
use rand::RngExt as _;

use super::{
    ViewMutant,
    host::{Check, WebHost, is_for_closed_port},
};
use crate::world::{HostIndex, Simulation, process::SimProcess};

/// The longest time between two snapshots of an agent.
const REFRESH_INTERVAL: Duration = Duration::from_millis(1_400);
/// The time after which Linux repeats an unanswered SYN.
pub(super) const SYN_RETRY: Duration = Duration::from_secs(1);

pub(super) struct Client {
    pub(super) host: HostIndex,
    pub(super) tracker: ViewTracker,
    /// The hosts that the current view offers.
    pub(super) offered: BTreeSet<HostIndex>,
    /// The view in the last run of `servers-changed`.
    pub(super) handled_view: Arc<View>,
    pub(super) list_runs: usize,
    pub(super) roster: Roster,
    providers: Vec<Arc<ProviderSeeds>>,
    /// The probes in flight, each with the time and the result of its end.
    probes: Vec<(Instant, Probe, ProbeOutcome)>,
    /// The probes whose first SYN has had no answer, each with its start.
    unanswered: Vec<(Instant, Probe)>,
    /// The ports that a probe has failed to reach. Only a mutant reads them.
    unreachable: BTreeSet<SocketAddr>,
    pacer: ListPacer,
    gate: HandlerGate<()>,
    /// The members at the time of the last events about them.
    reported: Membership,
    seen_index: u64,
    refresh_at: Instant,
    mutant: Option<ViewMutant>,
}

/// What handlers in Serf's style have left, which add and delete members by name, by address or by id.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Roster {
    pub(super) names: BTreeSet<String>,
    pub(super) addrs: BTreeSet<SocketAddr>,
    pub(super) ids: BTreeSet<NodeId>,
    /// True if an update has named a member that was not listed, which a handler might then add.
    pub(super) has_unlisted_update: bool,
}

impl Client {
    pub(super) fn new(host: HostIndex, world: &Simulation, mutant: Option<ViewMutant>) -> Self {
        let traits = ProviderTraits {
            is_fixed: true,
            ..ProviderTraits::default()
        };
        let listing = Listing {
            addrs: world.hosts[host].seeds.clone(),
            ..Listing::default()
        };
        let mut seeds = ProviderSeeds::new("static", String::new(), traits);
        seeds.handle_poll(PollResult::Complete(listing), world.now);

        Self {
            host,
            tracker: ViewTracker::new(&world.hosts[host].discovery.cached, world.now),
            offered: BTreeSet::new(),
            handled_view: Arc::default(),
            list_runs: 0,
            roster: Roster::default(),
            providers: vec![seeds.into()],
            probes: Vec::new(),
            unanswered: Vec::new(),
            unreachable: BTreeSet::new(),
            pacer: ListPacer::default(),
            gate: HandlerGate::default(),
            reported: Membership::default(),
            seen_index: 0,
            refresh_at: world.now,
            mutant,
        }
    }

    pub(super) fn step(&mut self, world: &mut Simulation, hosts: &[WebHost]) {
        if world.is_paused(self.host) {
            return;
        }

        let now = world.now;
        for (_, probe, outcome) in self.probes.extract_if(.., |(ends_at, ..)| *ends_at <= now) {
            self.tracker.handle_probe(probe.id, outcome, now);
        }

        let deadlines = [
            Some(self.refresh_at),
            self.tracker.next_update(),
            self.pacer.deadline(),
        ];
        let is_due = deadlines.into_iter().flatten().any(|at| at <= now);
        if is_due || world.gossip(self.host).index() != self.seen_index {
            self.refresh(world, hosts);
        }

        let repeated = self
            .unanswered
            .extract_if(.., |(at, _)| *at + SYN_RETRY <= now);
        for (started, probe) in Vec::from_iter(repeated) {
            self.send_syn(probe, started, world, hosts);
        }
        for probe in self.tracker.poll_probes(now) {
            self.send_syn(probe, now, world, hosts);
        }
    }

    fn refresh(&mut self, world: &mut Simulation, hosts: &[WebHost]) {
        let now = world.now;
        let gossip = world.gossip(self.host);
        let process = world.hosts[self.host].process.as_ref();
        let machine = process.and_then(SimProcess::machine);
        let membership = machine.map_or_else(|| gossip.membership(), |it| it.membership().clone());
        if let Some(seeds) = &world.hosts[self.host].discovery.seeds {
            self.providers = vec![seeds.clone().into()];
        }
        // The agent gathers changes for a varying time, so any grouping must lead to the same result.
        let is_quiet = self.seen_index == gossip.index();
        self.seen_index = gossip.index();
        self.refresh_at = now + REFRESH_INTERVAL;

        let inputs = ViewInputs {
            me: gossip.me(),
            membership: &membership,
            is_trusted: machine.is_none_or(Machine::is_trusted_by_others),
            has_joined: gossip.joined(),
            is_stale: gossip.is_stale(now),
            last_silence: gossip.last_silence(now),
            is_unreachable: &|member| {
                self.mutant != Some(ViewMutant::TrustsAdvertisedAddress)
                    && gossip.is_unreachable(member.id)
            },
            has_proven_address: &|member| gossip.has_proven_address(member),
            providers: &self.providers,
            has_clients: true,
            confirmed_servers: &BTreeSet::new(),
        };
        if self.tracker.update(&inputs, now) {
            self.offered = offered_hosts(self.tracker.current(), world, hosts);
        }

        let is_complete = self.tracker.current().is_complete();
        if self.mutant == Some(ViewMutant::WithholdsEvents) && !is_complete {
            return;
        }
        self.report_list(now);

        for (change, member, ()) in self.gate.release(&membership, self.tracker.current()) {
            self.roster.apply(change, &member);
        }
        if is_quiet || world.rng.random() {
            self.report_members(membership, world.id(self.host));
        }
    }

    fn report_list(&mut self, now: Instant) {
        let view = self.tracker.current();
        let has_changed = view
            .members()
            .is_some_and(|members| members != self.handled_view.members);
        let change = has_changed.then_some(ListChange::Members);

        let is_due = self.pacer.poll(change, self.tracker.activity(), now);
        if is_due || (has_changed && self.mutant == Some(ViewMutant::NoPacing)) {
            self.handled_view = view.clone();
            self.list_runs += 1;
        }
    }

    fn report_members(&mut self, membership: Membership, me: NodeId) {
        let mut changes = member_events::between(&self.reported, &membership, me);
        if self.mutant == Some(ViewMutant::JoinsFirst) {
            changes.sort_by_key(|(change, _)| *change != MemberChange::Joined);
        }
        if self.mutant == Some(ViewMutant::UpdatesDepartedMember) {
            let departures = changes
                .iter()
                .filter(|(change, _)| *change == MemberChange::Left);
            let updates =
                Vec::from_iter(departures.map(|(_, member)| (MemberChange::Updated, *member)));
            changes.extend(updates);
        }

        // The local member is updated although the roster never lists it.
        changes.retain(|(change, member)| (*change, member.id) != (MemberChange::Updated, me));
        for (change, member) in changes {
            if self.gate.admit(change, member, (), self.tracker.current()) {
                self.roster.apply(change, member);
            }
        }
        self.reported = membership;
    }

    fn send_syn(&mut self, probe: Probe, started: Instant, world: &Simulation, hosts: &[WebHost]) {
        let target = &hosts[host_at(probe.addr.ip(), world)];
        let outcome = target.respond(&probe, &hosts[self.host], world);

        // A proxy accepts the connection at once, and then repeats its own SYN.
        let waits_in_proxy = outcome == ProbeOutcome::Hung && !hosts[self.host].reaches(target);
        if (outcome == ProbeOutcome::Unreachable || waits_in_proxy) && started == world.now {
            if waits_in_proxy {
                self.probes
                    .push((started, probe.clone(), ProbeOutcome::Connected));
            }
            self.unanswered.push((started, probe));
            return;
        }

        let is_for_agent = probe.kind == ProbeKind::Agent;
        let outcome = match (self.mutant, outcome) {
            (Some(ViewMutant::TrustsOpenPort), ProbeOutcome::Hung | ProbeOutcome::Status(_))
                if !is_for_agent =>
            {
                ProbeOutcome::Status(200)
            }
            (Some(ViewMutant::MissesFrozenAgent), ProbeOutcome::Hung) if is_for_agent => {
                ProbeOutcome::Closed
            }
            (Some(ViewMutant::NoProbeSucceeds), _) => ProbeOutcome::Refused,
            (Some(ViewMutant::FailureIsFinal), _) if self.unreachable.contains(&probe.addr) => {
                ProbeOutcome::Unreachable
            }
            (
                Some(ViewMutant::OverlooksVacancy),
                ProbeOutcome::Refused | ProbeOutcome::Unreachable,
            ) if matches!(probe.kind, ProbeKind::Http { .. }) => ProbeOutcome::Hung,
            (Some(ViewMutant::TrustsProxy), _) if is_for_closed_port(&probe) => {
                ProbeOutcome::Refused
            }
            _ => outcome,
        };

        let mut ends_at = world.now;
        if outcome == ProbeOutcome::Unreachable {
            ends_at = started + probe.connect_timeout();
            self.unreachable.insert(probe.addr);
        } else if outcome == ProbeOutcome::Hung {
            ends_at = started + probe.response_timeout();
            self.probes
                .push((world.now, probe.clone(), ProbeOutcome::Connected));
        }
        self.probes.push((ends_at, probe, outcome));
    }
}

impl Roster {
    fn apply(&mut self, change: MemberChange, member: &Member) {
        match change {
            MemberChange::Joined => {
                self.names.insert(member.name.to_string());
                self.addrs.insert(member.addr);
                self.ids.insert(member.id);
            }
            MemberChange::Left | MemberChange::Failed | MemberChange::Removed => {
                self.names.remove(member.name.as_str());
                self.addrs.remove(&member.addr);
                self.ids.remove(&member.id);
            }
            MemberChange::Updated => {
                self.has_unlisted_update |= !self.ids.contains(&member.id);
            }
        }
    }
}

/// Returns the hosts whose endpoint is in `view`. One that has no endpoint counts if it is listed at all.
fn offered_hosts(view: &View, world: &Simulation, hosts: &[WebHost]) -> BTreeSet<HostIndex> {
    let mut offered = BTreeSet::new();
    for member in &view.members {
        let host = host_at(member.ip, world);
        if !member.endpoints.is_empty() || hosts[host].check == Check::NoEndpoint {
            offered.insert(host);
        }
    }
    offered
}

pub(super) fn host_at(ip: IpAddr, world: &Simulation) -> HostIndex {
    let gossip_port = Simulation::addr_of(0).port();
    world.by_addr[&SocketAddr::new(ip, gossip_port)]
}
