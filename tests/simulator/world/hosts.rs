//! Controls simulated hosts and their disks: starting, pausing, killing and restarting processes.

use std::{num::NonZeroU16, time::Duration};

use chronik_core::{
    bootstrap::{BootstrapRecord, NodeRecord},
    gossip::{DialError, Gossip, Peer, Record, Settings},
    membership::{BootstrapSummary, Metadata, datacenter},
    node::{Epoch, Role},
    signing::NodeKey,
    wire::Encryption,
};
use rand::RngExt as _;
use zeroize::Zeroizing;

use super::{HostIndex, SimEvent, Simulation, plain_foca, process::SimProcess, record_cache};

impl Simulation {
    /// Starts the process of a host, with whatever is on its disk.
    pub(crate) fn start(&mut self, node: HostIndex) {
        let passed = i64::try_from(self.now.duration_since(self.start).as_millis()).unwrap();
        let secret = Zeroizing::new(self.rng.random());
        let host = &mut self.hosts[node];
        let unix_ms = self
            .unix_ms
            .checked_add_signed(passed + host.skew_ms)
            .unwrap();
        let former = host.disk.as_ref().map(|disk| disk.epoch);
        let epoch = Epoch::next(former, unix_ms);
        let record = host.disk.take().map(|disk| disk.bootstrap);
        let record = record.unwrap_or_else(|| BootstrapRecord::empty(NodeKey::new(&secret)));
        let key = record.key.clone();
        let record = NodeRecord {
            epoch,
            bootstrap: record,
        };
        host.disk = Some(record.clone());
        host.boot += 1;
        host.next_wake = None;
        host.seen_index = 0;
        host.discovery.restart();
        if let Some(config) = &self.plain_foca_config {
            let me = Peer::new(key.id(), host.addr, epoch, 0);
            let bare = plain_foca::PlainFoca::new(me, config.clone(), self.rng.random());
            host.process = Some(SimProcess::PlainFoca(Box::new(bare)));
            return;
        }
        let zone = host
            .bootstrap_settings
            .as_ref()
            .map_or(Some("a"), |plan| plan.zone);
        let site = self
            .network
            .datacenters
            .get(&node)
            .map(|number| (datacenter::TAG, format!("dc{number}")));
        let tags = zone
            .map(|zone| ("zone", zone.to_owned()))
            .into_iter()
            .chain(site);
        let metadata = Metadata {
            name: host.name.parse().unwrap(),
            role: host
                .bootstrap_settings
                .as_ref()
                .map_or(Role::Server, |plan| plan.role),
            expect: host
                .bootstrap_settings
                .as_ref()
                .map_or(NonZeroU16::new(3), |plan| plan.expect),
            endpoints: [("raft".parse().unwrap(), host.addr.to_string())].into(),
            tags: tags
                .map(|(key, value)| (key.parse().unwrap(), value))
                .collect(),
            bootstrap: BootstrapSummary::default(),
        };
        let settings = Settings {
            cluster: host.cluster.clone(),
            timing: self.timing,
            key,
            addr: host.addr,
            epoch,
            former,
            metadata: host.metadata.clone().unwrap_or(metadata),
            cached: host.discovery.cached.keys().copied().collect(),
            encryption: self.keyring.clone().map(|keyring| Encryption {
                keyring,
                boot: self.rng.random(),
            }),
            read_record: if self.verifies_every_record {
                Record::read
            } else {
                record_cache::decode_cached
            },
            seed: self.rng.random(),
        };
        let mut gossip = Gossip::new(settings, self.now).unwrap();
        if host.lacks_sweeps {
            gossip.disable_sweeps();
        }
        if self.ignores_starvation {
            gossip.ignore_starvation();
        }
        if self.ignores_lineage {
            gossip.ignore_lineage();
        }
        gossip.remember(&host.discovery.cached, true, self.now);
        if host.bootstrap_settings.is_some() {
            self.start_machine(node, gossip, record);
        } else {
            gossip.set_seeds(host.seeds.iter().copied(), self.now);
            host.process = Some(SimProcess::Gossip(Box::new(gossip)));
        }
        self.drain(node);
    }

    /// Turns off sweeps, relays and the digests in pings from the host's next start, as a mutant.
    pub(crate) fn disable_sweeps(&mut self, node: HostIndex) {
        self.hosts[node].lacks_sweeps = true;
    }

    /// Starts all `nodes` within the next 50 ms, in random order.
    pub(crate) fn start_all(&mut self, nodes: &[HostIndex]) {
        let mut order: Vec<_> = nodes
            .iter()
            .map(|node| (self.rng.random_range(0..50), *node))
            .collect();
        order.sort_unstable();
        let begin = self.now;
        for (after, node) in order {
            self.run_until_time(begin + Duration::from_millis(after));
            self.start(node);
        }
    }

    /// Kills a process. Its host stays up, resets the connections that were waiting, and refuses new ones.
    pub(crate) fn crash(&mut self, node: HostIndex) {
        self.hosts[node].process = None;
        self.close_connections_of(node);
        for event in self.hosts[node].paused.take().unwrap_or_default() {
            if let SimEvent::Request {
                from,
                boot,
                exchange,
                ..
            } = event
            {
                let answer = Err(DialError::Failed("connection reset".to_owned()));
                self.push(
                    self.now,
                    SimEvent::Reply {
                        to: from,
                        boot,
                        exchange,
                        answer,
                    },
                );
            }
        }
    }

    /// Wipes the disk of a host whose process does not run.
    pub(crate) fn wipe(&mut self, node: HostIndex) {
        assert!(self.hosts[node].process.is_none());
        self.hosts[node].disk = None;
        self.hosts[node].discovery.cached.clear();
        self.hosts[node].discovery.trusted.clear();
        if let Some((_, record)) = &mut self.hosts[node].succession {
            *record = None;
        }
        if let Some(server) = &mut self.hosts[node].server {
            server.lose_data();
        }
    }

    /// Copies one host's disk to another, as a cloned volume does.
    pub(crate) fn clone_disk(&mut self, from: HostIndex, to: HostIndex) {
        self.hosts[to].disk = self.hosts[from].disk.clone();
    }

    /// Sets the epoch on a disk, as restoring an old volume does.
    pub(crate) fn set_epoch_on_disk(&mut self, node: HostIndex, epoch: Epoch) {
        if let Some(disk) = &mut self.hosts[node].disk {
            disk.epoch = epoch;
        }
    }

    pub(crate) fn epoch_on_disk(&self, node: HostIndex) -> Epoch {
        self.hosts[node].disk.as_ref().unwrap().epoch
    }

    /// Pauses a process.
    pub(crate) fn pause(&mut self, node: HostIndex) {
        self.hosts[node].paused.get_or_insert_default();
    }

    /// Resumes a paused process. Buffered input is delivered before timers fire, as `Gossip` requires.
    pub(crate) fn resume(&mut self, node: HostIndex) {
        for event in self.hosts[node].paused.take().unwrap() {
            self.deliver(node, event);
        }
        self.hosts[node].next_wake = None;
        self.wake(node);
    }
}
