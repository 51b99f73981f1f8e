//! Simulates a web fleet in a cloud: a group of servers with a quorum, further tagged hosts, and untagged ones.
//!
//! Every agent answers clients. [`CloudFleet::settle`] states what they must offer.

use std::{collections::BTreeSet, time::Duration};

use chronik_core::{
    bootstrap::{Decision, DirectiveScope},
    membership::standing::{self, Standing},
    node::Role,
    seats::Participation,
    view::{self, UsableMember},
    wire::{Key, Keyring},
};
use rand::RngExt as _;

use super::{
    ServiceFleet,
    client::Client,
    host::{Check, Service, WebHost},
};
use crate::world::{HostIndex, Simulation, discovery::PollMutant, servers::SimBootstrapSettings};

const SECOND: Duration = Duration::from_secs(1);
/// The answers must be right within this time. It covers a poll that is due in a minute, and its confirmation.
const BOUND: Duration = Duration::from_secs(150);
/// They must then stay right for this long.
const STEADY_TIME: Duration = Duration::from_secs(10);

/// A rule that is reverted through the inputs or the results of the shipped code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CloudMutant {
    /// A client never leaves its cluster.
    NeverFollows,
    /// An agent whose provider fails gives no answer while it ignores any member.
    WaitsForIgnoredHost,
    /// A restart ends the trust in the members that are down.
    ForgetsTrust,
    /// One host with an agent displaces all that have lost theirs.
    OneAgentTakesAll,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// It has the tag, a service and `--bootstrap-expect 3`.
    Server,
    /// It has a service, and perhaps the tag.
    Web { is_tagged: bool },
    /// An observer without a service.
    Balancer { is_tagged: bool },
    /// It has the default role, and neither the tag nor a service.
    Idle,
}

impl Kind {
    fn is_tagged(self) -> bool {
        match self {
            Self::Server => true,
            Self::Web { is_tagged } | Self::Balancer { is_tagged } => is_tagged,
            Self::Idle => false,
        }
    }
}

pub(crate) struct CloudFleet {
    pub(crate) fleet: ServiceFleet,
    kinds: Vec<Kind>,
    terminated: BTreeSet<HostIndex>,
    /// The tagged hosts that the cloud does not list, because they are too new or are shutting down.
    hidden: BTreeSet<HostIndex>,
    is_cloud_down: bool,
    participation: Participation,
    mutant: Option<CloudMutant>,
}

impl CloudFleet {
    /// Starts three servers and a random mix of clients. Odd seeds have a gossip key.
    pub(crate) fn start(seed: u64, mutant: Option<CloudMutant>) -> Self {
        let mut world = Simulation::new(seed);
        world.history.is_paused = true;
        world.keyring = (seed % 2 == 1).then(|| Keyring::single(Key::new([1; 32].into())));
        if mutant == Some(CloudMutant::ForgetsTrust) {
            world.poll_mutant = Some(PollMutant::StoresOnlyLiveMembers);
        }

        let rng = &mut world.rng;
        let mut kinds = vec![Kind::Server; 3];
        kinds.extend([Kind::Balancer { is_tagged: false }, Kind::Idle]);
        let has_tagged_clients = rng.random();
        for _ in 0..rng.random_range(1..=4) {
            let is_tagged = has_tagged_clients && rng.random();
            kinds.push(if rng.random_bool(0.7) {
                Kind::Web { is_tagged }
            } else {
                Kind::Balancer { is_tagged }
            });
        }
        let participation = if rng.random() {
            Participation::Successor
        } else {
            Participation::Voter
        };

        let mut cloud = Self {
            fleet: ServiceFleet {
                answering_hosts: usize::MAX,
                ..ServiceFleet::launch(world, Vec::new(), None)
            },
            kinds: Vec::new(),
            terminated: BTreeSet::new(),
            hidden: BTreeSet::new(),
            is_cloud_down: false,
            participation,
            mutant,
        };
        for kind in kinds {
            cloud.launch(kind, false);
        }
        cloud
    }

    /// Starts a new host. The cloud lists one that `is_late` only after [`Self::list`].
    pub(crate) fn launch(&mut self, kind: Kind, is_late: bool) -> HostIndex {
        let world = &mut self.fleet.world;
        let mut settings = SimBootstrapSettings::expect(if kind == Kind::Server { 3 } else { 0 });
        if matches!(kind, Kind::Balancer { .. }) {
            settings.role = Role::Observer;
        }
        if world.keyring.is_some() {
            settings.directive_scope = DirectiveScope::Everywhere;
        }

        let index = world.add_server(settings.clone(), Vec::new());
        let participation = match (kind, self.mutant) {
            (Kind::Server, _) => self.participation,
            (_, Some(CloudMutant::NeverFollows)) => Participation::Driver,
            _ => Participation::Voter,
        };
        world.set_participation(index, participation);
        world.set_provider_down(index, self.is_cloud_down);

        let check = match kind {
            Kind::Server | Kind::Web { .. } => Check::Http,
            Kind::Balancer { .. } | Kind::Idle => Check::NoEndpoint,
        };
        let mut host = WebHost::new(index, check, world.now);
        host.expect = settings.expect;
        host.role = settings.role;
        self.fleet.hosts.push(host);
        self.kinds.push(kind);

        if is_late {
            self.hidden.insert(index);
        }
        self.update_listing();
        self.fleet.rewire();
        self.fleet.start_agent(index);
        index
    }

    pub(crate) fn terminate(&mut self, hosts: &[HostIndex]) {
        self.terminated.extend(hosts);
        self.fleet.power_off(hosts);
        self.update_listing();
    }

    /// Takes hosts out of the cloud's list, although they still run.
    pub(crate) fn hide(&mut self, hosts: &[HostIndex]) {
        self.hidden.extend(hosts);
        self.update_listing();
    }

    pub(crate) fn list(&mut self, host: HostIndex) {
        self.hidden.remove(&host);
        self.update_listing();
    }

    pub(crate) fn list_all(&mut self) {
        self.hidden.clear();
        self.update_listing();
    }

    pub(crate) fn set_cloud_down(&mut self, is_down: bool) {
        self.is_cloud_down = is_down;
        for host in 0..self.kinds.len() {
            self.fleet.world.set_provider_down(host, is_down);
        }
    }

    /// Makes the lookup of these hosts fail for everybody.
    pub(crate) fn fail_lookups(&mut self, hosts: &[HostIndex]) {
        let readers = Vec::from_iter(0..self.kinds.len());
        self.fleet.world.fail_lookups(&readers, hosts);
    }

    /// Returns the hosts that exist, and whose kind is `wanted`.
    pub(crate) fn hosts(&self, wanted: impl Fn(Kind) -> bool) -> Vec<HostIndex> {
        let existing = (0..self.kinds.len()).filter(|host| !self.terminated.contains(host));
        existing.filter(|host| wanted(self.kinds[*host])).collect()
    }

    /// Runs until every agent offers exactly the working, trusted hosts: by service, by tag and by name. Those that have
    /// lost their agents are in an answer only if it would otherwise have fewer than half of them.
    pub(crate) fn settle(&mut self) -> Result<(), String> {
        self.settle_with(|_| Ok(()))
    }

    /// Like [`Self::settle`], and also until every agent sees the quorum of one cluster.
    pub(crate) fn settle_with_quorum(&mut self) -> Result<(), String> {
        self.settle_with(Self::check_quorum)
    }

    fn settle_with(&mut self, also: fn(&Self) -> Result<(), String>) -> Result<(), String> {
        let deadline = self.fleet.world.now + BOUND;
        let mut wrong_at = self.fleet.world.now;
        while self.fleet.world.now < wrong_at + STEADY_TIME {
            self.fleet.advance(SECOND);

            let mut clients = self.fleet.clients.values();
            let outcome = clients.try_for_each(|client| self.check_answers(client));
            if let Err(error) = outcome.and_then(|()| also(self)) {
                wrong_at = self.fleet.world.now;
                if wrong_at > deadline {
                    let states = self.fleet.world.describe();
                    return Err(format!("{error}\n{:?}\n{states}", self.kinds));
                }
            }
        }
        Ok(())
    }

    fn check_quorum(&self) -> Result<(), String> {
        let world = &self.fleet.world;
        let mut clusters = BTreeSet::new();
        for &host in self.fleet.clients.keys() {
            if !world.quorum(host).has_quorum() {
                return Err(format!("web-{host} sees no quorum"));
            }
            let cluster = world.machine(host).bootstrap_status().cluster.as_ref();
            clusters.insert(cluster.map(|cluster| cluster.id));
        }

        if clusters.len() > 1 {
            return Err(format!("the agents belong to {clusters:?}"));
        }
        Ok(())
    }

    fn check_answers(&self, client: &Client) -> Result<(), String> {
        if matches!(
            self.fleet.world.decision(client.host),
            Decision::Conflict(_)
        ) {
            return Err(format!("web-{} reports a conflict", client.host));
        }

        let mut working = self.hosts(|kind| matches!(kind, Kind::Server | Kind::Web { .. }));
        working.retain(|host| {
            self.fleet.hosts[*host].service == Service::Working && self.is_trusted(*host)
        });

        self.check_answer(client, &working, "the service", |_| true)?;
        for zone in 0..2 {
            self.check_answer(client, &working, "a tag", |host| host % 2 == zone)?;
        }
        for named in &working {
            self.check_answer(client, &working, "a name", |host| host == *named)?;
        }
        Ok(())
    }

    fn check_answer(
        &self,
        client: &Client,
        working: &[HostIndex],
        question: &str,
        matches: impl Fn(HostIndex) -> bool,
    ) -> Result<(), String> {
        let world = &self.fleet.world;
        let mut expected = BTreeSet::from_iter(working.iter().copied().filter(|it| matches(*it)));
        let with_agent = expected.iter().filter(|it| world.is_running(**it)).count();
        if with_agent * 2 >= expected.len() {
            expected.retain(|host| world.is_running(*host));
        }

        let index_of = |host: &UsableMember| super::client::host_at(host.ip, world);
        let mut known = self.known_hosts(client);
        // An untrusted host learns that only from a server, of which there may be none.
        known.retain(|host| index_of(host) != client.host || self.is_trusted(client.host));
        let answer = view::offered(known.iter().filter(|host| matches(index_of(host))));
        let serving = answer.iter().filter(|host| !host.endpoints.is_empty());
        let offered = BTreeSet::from_iter(serving.map(index_of));
        if offered == expected {
            return Ok(());
        }
        let completeness = client.tracker.current().completeness;
        let members = world.machine(client.host).membership().members.values();
        let members =
            Vec::from_iter(members.map(|it| (it.name.as_str(), it.status, Standing::of(it))));
        Err(format!(
            "web-{} ({completeness:?}) offers {offered:?} for {question}, and not {expected:?}: {members:?}",
            client.host
        ))
    }

    /// Returns the hosts from which the agent chooses its answers.
    fn known_hosts(&self, client: &Client) -> Vec<UsableMember> {
        let mut hosts = client.tracker.current().working().to_vec();
        let world = &self.fleet.world;
        match self.mutant {
            Some(CloudMutant::WaitsForIgnoredHost) => {
                let seeds = &world.hosts[client.host].discovery.seeds;
                let has_answered = seeds.as_ref().is_some_and(|seeds| seeds.has_answered());
                let mut members = world.machine(client.host).membership().active();
                if !has_answered && members.any(standing::is_ignored) {
                    hosts.clear();
                }
            }
            Some(CloudMutant::OneAgentTakesAll) => {
                let serves =
                    |host: &UsableMember| !host.has_lost_agent && !host.endpoints.is_empty();
                if hosts.iter().any(serves) {
                    hosts.retain(serves);
                }
            }
            Some(CloudMutant::NeverFollows | CloudMutant::ForgetsTrust) | None => {}
        }
        hosts
    }

    fn is_trusted(&self, host: HostIndex) -> bool {
        self.fleet.world.keyring.is_some() || self.kinds[host].is_tagged()
    }

    fn update_listing(&mut self) {
        let mut listed = self.hosts(Kind::is_tagged);
        listed.retain(|host| !self.hidden.contains(host));

        let readers = Vec::from_iter(0..self.kinds.len());
        let addrs = listed.into_iter().map(Simulation::addr_of).collect();
        self.fleet.world.list_in_provider(&readers, addrs);
    }
}
