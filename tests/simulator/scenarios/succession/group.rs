//! Plays the platform of a group of hosts.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use chronik_core::{
    bootstrap::ClusterId,
    machine::{RecordKind, Save},
    membership::ReservedTag,
    node::Role,
    seats::{HANDOVER_TIMEOUT, Inventory, Participation},
};

use super::{Cluster, Encryption, FOUNDERS, SECOND};
use crate::world::{HostIndex, Simulation, servers::SimBootstrapSettings};

const TICK: Duration = Duration::from_millis(20);

/// Plays the platform, which keeps no record of a terminated host, and the agents' event loops.
pub(super) struct Group {
    pub(super) cluster: Cluster,
    /// The hosts that exist, whether or not they run.
    pub(super) existing: BTreeSet<HostIndex>,
    /// The hosts that exist, but no longer match the providers' spec.
    pub(super) untagged: BTreeSet<HostIndex>,
    handover_deadlines: BTreeMap<HostIndex, Instant>,
    write_time: Duration,
    /// The writes in progress on slow disks, each with its end.
    writes: BTreeMap<HostIndex, (Instant, Save)>,
}

pub(super) fn instance(host: HostIndex) -> String {
    format!("cloud:{host}")
}

impl Group {
    pub(super) fn with_three_voters(seed: u64, encryption: Encryption) -> Self {
        Self::of(Cluster::start(seed, encryption, Participation::Successor))
    }

    pub(super) fn of(cluster: Cluster) -> Self {
        let mut group = Self {
            cluster,
            existing: FOUNDERS.into(),
            untagged: BTreeSet::new(),
            handover_deadlines: BTreeMap::new(),
            write_time: Duration::ZERO,
            writes: BTreeMap::new(),
        };
        for host in FOUNDERS {
            group.announce_scope(host, "here");
        }
        group.run_for(2 * SECOND);
        group
    }

    pub(super) fn announce_scope(&mut self, host: HostIndex, scope: &str) {
        let instance = instance(host);
        let tags = [
            (ReservedTag::Instance, Some(instance.as_str())),
            (ReservedTag::Scope, Some(scope)),
        ];
        let now = self.cluster.world.now;
        self.cluster
            .world
            .machine_mut(host)
            .unwrap()
            .set_tags(tags, now);
    }

    pub(super) fn launch(&mut self, count: usize) -> Vec<HostIndex> {
        let hosts: Vec<_> = (0..count).map(|_| self.cluster.add_host()).collect();
        for host in &hosts {
            self.existing.insert(*host);
            self.announce_scope(*host, "here");
        }
        self.run_for(3 * SECOND);
        hosts
    }

    pub(super) fn add_observer(&mut self) -> HostIndex {
        let settings = SimBootstrapSettings {
            role: Role::Observer,
            ..SimBootstrapSettings::expect(0)
        };
        let observer = self.cluster.world.add_server(settings, Vec::new());
        self.cluster
            .world
            .set_participation(observer, Participation::Voter);
        self.cluster.world.start(observer);
        self.poll_provider(observer);
        observer
    }

    pub(super) fn poll_provider(&mut self, host: HostIndex) {
        let seeds = self.existing.iter().copied().map(Simulation::addr_of);
        self.cluster.world.set_seeds(host, seeds.collect());
        self.run_for(10 * SECOND);
    }

    /// Sends SIGTERM. The hosts still exist afterwards, so only a handover can save the quorum.
    pub(super) fn stop_gracefully(&mut self, hosts: &[HostIndex]) {
        self.cluster.hosts.retain(|host| !hosts.contains(host));
        for host in hosts {
            let deadline = self.cluster.world.now + HANDOVER_TIMEOUT;
            self.cluster
                .world
                .machine_mut(*host)
                .unwrap()
                .begin_handover();
            self.handover_deadlines.insert(*host, deadline);
            self.run_for(TICK);
        }
        while !self.handover_deadlines.is_empty() {
            self.run_for(TICK);
        }
        self.run_for(3 * SECOND);
    }

    pub(super) fn power_off(&mut self, hosts: &[HostIndex]) {
        self.cluster.hosts.retain(|host| !hosts.contains(host));
        for host in hosts {
            self.cluster.world.crash(*host);
        }
    }

    pub(super) fn terminate(&mut self, hosts: &[HostIndex]) {
        self.power_off(hosts);
        self.existing.retain(|host| !hosts.contains(host));
    }

    pub(super) fn power_on(&mut self, host: HostIndex) {
        self.cluster.world.start(host);
        self.cluster.hosts.push(host);
        self.announce_scope(host, "here");
    }

    pub(super) fn set_maintenance(&mut self, is_on: bool) {
        for host in &self.cluster.hosts {
            self.cluster
                .world
                .machine_mut(*host)
                .unwrap()
                .set_maintenance(is_on);
        }
    }

    pub(super) fn run_for(&mut self, duration: Duration) {
        let end = self.cluster.world.now + duration;
        while self.cluster.world.now < end {
            self.leave_after_handovers();
            self.advance_slow_writes();
            for host in self.cluster.hosts.clone() {
                self.answer_request(host);
            }
            self.cluster.world.run_for(TICK);
        }
    }

    pub(super) fn slow_down_disks(&mut self, write_time: Duration) {
        self.cluster.world.disk.holds_succession_writes = true;
        self.write_time = write_time;
    }

    fn advance_slow_writes(&mut self) {
        let world = &mut self.cluster.world;
        if !world.disk.holds_succession_writes {
            return;
        }

        for &host in self
            .cluster
            .hosts
            .iter()
            .chain(self.handover_deadlines.keys())
        {
            if let Some((end, _)) = self.writes.get(&host)
                && world.now < *end
            {
                continue;
            }
            if let Some((_, save)) = self.writes.remove(&host) {
                world.drive_machine(host, |machine, now| machine.saved(save, now));
            }
            let machine = world.machine_mut(host).unwrap();
            if let Some(save) = machine.poll_save_of(RecordKind::Succession) {
                self.writes
                    .insert(host, (world.now + self.write_time, save));
            }
        }
    }

    fn leave_after_handovers(&mut self) {
        let world = &mut self.cluster.world;
        for (host, deadline) in self.handover_deadlines.clone() {
            if world.now >= deadline || !world.machine(host).can_hand_over() {
                self.handover_deadlines.remove(&host);
                world.leave(host);
            }
        }
    }

    fn answer_request(&mut self, host: HostIndex) {
        let now = self.cluster.world.now;
        let machine = self.cluster.world.machine_mut(host).unwrap();
        let Some(request) = machine.inventory_request() else {
            return;
        };

        let listed = self.existing.difference(&self.untagged);
        let inventory = Inventory {
            number: request.number,
            hosts: listed
                .map(|host| (instance(*host), [Simulation::addr_of(*host)].into()))
                .collect(),
            terminated: BTreeSet::new(),
            existing: self.existing.iter().copied().map(instance).collect(),
        };
        machine.handle_inventory(&inventory, now);
    }

    pub(super) fn has_quorum(&self, host: HostIndex) -> bool {
        self.cluster.world.quorum(host).has_quorum()
    }

    pub(super) fn cluster_id_on(&self, host: HostIndex) -> Option<ClusterId> {
        let cluster = self
            .cluster
            .world
            .machine(host)
            .bootstrap_status()
            .cluster
            .as_ref();
        cluster.map(|cluster| cluster.id)
    }

    #[track_caller]
    pub(super) fn assert_reaches_full_quorum(&mut self) {
        self.run_for(5 * SECOND);
        for _ in 0..60 {
            if self.cluster.hosts.iter().all(|host| self.has_quorum(*host)) {
                break;
            }
            self.run_for(SECOND);
        }
        self.cluster.assert_all_come_to_agree_on_three_live_voters();
    }

    #[track_caller]
    pub(super) fn assert_stays_without_quorum(&mut self) {
        self.run_for(60 * SECOND);
        for host in &self.cluster.hosts {
            assert!(!self.has_quorum(*host), "host {host}");
        }
    }
}
