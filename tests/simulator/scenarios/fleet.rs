//! A fleet of whole agents with the default role and a gossip key, and the ordinary events that happen to it.

use std::time::Duration;

use chronik_core::{
    gossip::Backlog,
    membership::{MemberStatus, ReservedTag},
    seats::Participation,
    wire::Keyring,
};

use crate::{
    scenarios::encryption::key,
    world::{HostIndex, Simulation, servers::SimBootstrapSettings},
};

pub(super) const SECOND: Duration = Duration::from_secs(1);

/// The first hosts are the seeds, and bootstrap.
const VOTERS: u16 = 3;

/// The host to which single events happen. It is no voter.
const SUBJECT: HostIndex = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FleetEvent {
    Join,
    TagChange,
    /// Its 500 bytes make the sender's record too large to gossip.
    UserEvent,
    Restart,
    /// One host is off the network for 2 s.
    HostBlip,
    TagChangeOnAll,
    /// A tenth of the hosts restarts, in five batches.
    RollingRestart,
    /// A third of the hosts is cut off for 3 s.
    ZoneBlip,
    /// A third of the hosts is cut off for 20 s.
    HealedPartition,
}

impl FleetEvent {
    pub(super) fn is_about_one_member(self) -> bool {
        matches!(
            self,
            Self::Join | Self::TagChange | Self::UserEvent | Self::Restart | Self::HostBlip
        )
    }
}

pub(super) struct Fleet {
    pub(super) world: Simulation,
    pub(super) hosts: Vec<HostIndex>,
}

impl Fleet {
    /// Bootstraps three hosts, and starts the others over 20 s.
    pub(super) fn grow_to(size: u32, seed: u64) -> Self {
        Self::grow_in(Simulation::new(seed), size)
    }

    pub(super) fn grow_in(mut world: Simulation, size: u32) -> Self {
        world.keyring = Some(Keyring::single(key(1)));
        world.history.is_paused = true;
        let mut fleet = Self {
            world,
            hosts: Vec::new(),
        };

        for _ in 0..VOTERS {
            fleet.start_host();
        }
        fleet.world.run_for(3 * SECOND);
        assert!(fleet.world.quorum(0).has_quorum());

        for _ in u32::from(VOTERS)..size {
            fleet.start_host();
            fleet.world.run_for(20 * SECOND / size);
        }
        fleet.settle();
        fleet
    }

    fn start_host(&mut self) {
        let seeds = (0..VOTERS.into()).map(Simulation::addr_of).collect();
        let host = self
            .world
            .add_server(SimBootstrapSettings::expect(VOTERS), seeds);

        self.world.set_participation(host, Participation::Successor);
        self.world.start(host);
        self.hosts.push(host);
    }

    pub(super) fn cause(&mut self, event: FleetEvent) {
        let zone: Vec<_> = self.hosts.iter().copied().step_by(3).collect();

        match event {
            FleetEvent::Join => self.start_host(),
            FleetEvent::TagChange => self.set_release(SUBJECT, "v1"),
            FleetEvent::UserEvent => self.send_user_event(SUBJECT),
            FleetEvent::Restart => self.restart(&[SUBJECT]),
            FleetEvent::HostBlip => self.cut_off(&[SUBJECT], 2 * SECOND),
            FleetEvent::TagChangeOnAll => self.set_release_on_all("v2"),
            FleetEvent::RollingRestart => self.restart_a_tenth(),
            FleetEvent::ZoneBlip => self.cut_off(&zone, 3 * SECOND),
            FleetEvent::HealedPartition => self.cut_off(&zone, 20 * SECOND),
        }
    }

    fn set_release(&mut self, host: HostIndex, release: &str) {
        let mut own = self.world.gossip(host).own_metadata().clone();
        own.tags.retain(|key, _| key.as_str() == "zone");
        own.tags
            .insert("release".parse().unwrap(), release.to_owned());

        self.world.drive_machine(host, |machine, now| {
            machine.announce(own.endpoints, own.tags, now).unwrap();
        });
    }

    fn set_release_on_all(&mut self, release: &str) {
        let pause = SECOND / 2 / u32::try_from(self.hosts.len()).unwrap();

        for host in self.hosts.clone() {
            self.set_release(host, release);
            self.world.run_for(pause);
        }
    }

    pub(super) fn send_user_event(&mut self, host: HostIndex) {
        let payload = "x".repeat(500);
        let events =
            format!(r#"[{{"name":"deploy","payload":"{payload}","ltime":1,"max_age_s":60}}]"#);

        self.world.drive_machine(host, |machine, now| {
            machine.set_tag(ReservedTag::Events, Some(&events), now);
        });
    }

    fn restart(&mut self, hosts: &[HostIndex]) {
        for host in hosts {
            self.world.leave(*host);
        }
        self.world.run_for(SECOND);
        self.world.start_all(hosts);
    }

    fn restart_a_tenth(&mut self) {
        let tenth = self.hosts[SUBJECT..][..self.hosts.len() / 10].to_vec();

        for batch in tenth.chunks(tenth.len().div_ceil(5)) {
            self.restart(batch);
        }
    }

    fn cut_off(&mut self, side: &[HostIndex], time: Duration) {
        let mut others = self.hosts.clone();
        others.retain(|host| !side.contains(host));

        self.world.cut(side, &others);
        self.world.run_for(time);
        self.world.heal();
    }

    /// Cuts off a third for 3 s, while each host can do only `work_per_period`, as under a container's CPU limit. Returns the
    /// time from then until the fleet has settled, or `None` if it has not within a minute.
    pub(super) fn blip_under_cpu_limit(&mut self, work_per_period: u64) -> Option<Duration> {
        let (zone, others): (Vec<_>, Vec<_>) =
            self.hosts.iter().partition(|host| host.is_multiple_of(3));
        self.world.limit_cpu(work_per_period);
        self.world.run_for(3 * SECOND);

        self.world.cut(&zone, &others);
        self.world.run_for(3 * SECOND);
        self.world.heal();

        for seconds in 1..=60 {
            self.world.run_for(SECOND);
            if self.is_settled() {
                return Some(seconds * SECOND);
            }
        }
        None
    }

    /// Runs until every host has the truth about all others and nothing left to gossip. Returns how long that took.
    pub(super) fn settle(&mut self) -> Duration {
        let began = self.world.now;

        while !self.is_settled() {
            assert!(
                self.world.now < began + 30 * SECOND,
                "the fleet has not settled"
            );
            self.world.run_for(SECOND / 2);
        }
        self.world.now - began
    }

    fn is_settled(&self) -> bool {
        let is_quiet = |host: &HostIndex| self.world.gossip(*host).backlog() == Backlog::default();

        self.hosts.iter().all(is_quiet) && self.hosts.iter().all(|host| self.is_known_to_all(*host))
    }

    pub(super) fn is_known_to_all(&self, host: HostIndex) -> bool {
        let me = *self.world.gossip(host).me();
        let metadata = self.world.gossip(host).own_metadata();

        self.hosts.iter().all(|observer| {
            let gossip = self.world.gossip(*observer);
            gossip.peer(me.id) == Some(me)
                && gossip.status(me.id) == Some(MemberStatus::Alive)
                && gossip
                    .metadata(me.id)
                    .is_some_and(|known| **known == *metadata)
        })
    }
}
