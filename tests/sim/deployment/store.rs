//! Models the backup store and the cloud, and checks each recovery against the true state of the disks.

use std::{collections::BTreeMap, time::Duration};

use chronik_core::disaster_recovery::{Census, ClusterRecord, StoredBackup};

use super::{
    Deployment, Lifecycle, Recovery,
    faults::FaultKind,
    oracle::Property,
    raft::{self, ClusterNumber},
};
use crate::sim::{HostIndex, Simulation};

/// `--backup-interval`.
const BACKUP_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct Store {
    /// A record's token is its position.
    pub(super) records: Vec<ClusterRecord>,
    /// Each backup, with the number of writes in it.
    pub(super) backups: Vec<(StoredBackup, usize)>,
    /// The number of writes with which each staged cluster begins. Its log starts again, as etcd's does.
    pub(super) inherited: BTreeMap<ClusterNumber, usize>,
}

impl Deployment {
    /// Returns the store's latest record.
    pub(crate) fn record(&self) -> &ClusterRecord {
        self.store.records.last().unwrap()
    }

    /// Writes the successor of the record that `host` knows, unless it exists.
    pub(super) fn write_record(&mut self, host: HostIndex, record: ClusterRecord) {
        let (known, token) = (&self.hosts[host].recovery.record, self.store.records.len() as u64);
        if known.as_ref() == self.store.records.last() {
            if known.as_ref().is_some_and(|known| known.generations.len() < record.generations.len()) {
                self.commit_recovery(host);
            } else if record.order.is_some() {
                self.note(format_args!("n{host} closes the cluster"));
                self.check_recovery_needed();
            }
            self.store.records.push(ClusterRecord { token, ..record });
        }
        self.read_record(host);
    }

    fn commit_recovery(&mut self, host: HostIndex) {
        self.note(format_args!("n{host} commits the recovery"));
        self.check_recovery_needed();
        let (_, cluster) = self.hosts[host].recovery.staged.clone().unwrap();
        let on_disks = (0..self.hosts.len()).map(|host| self.writes_on(host));
        let best = on_disks.chain(self.store.backups.iter().map(|(_, writes)| *writes)).max().unwrap();
        let restored = self.store.inherited[&cluster];
        if restored < best {
            self.violate(Property::BestCopy, &format!("{restored} of {best} writes are restored"));
        }
        self.raft.replace_cluster(cluster, host);
    }

    fn check_recovery_needed(&mut self) {
        if self.has_majority_of_data() {
            self.violate(Property::NeededRecovery, "a majority of the voters has its data");
        }
    }

    /// Returns the number of writes that a host has applied, including those from before a recovery.
    pub(super) fn writes_on(&self, host: HostIndex) -> usize {
        let data = self.raft.servers[host].data.as_ref().filter(|data| data.applied > 0 && !data.is_corrupt);
        data.map_or(0, |it| it.applied + self.store.inherited.get(&raft::cluster_of(it.member)).unwrap_or(&0))
    }

    pub(super) fn back_up_if_due(&mut self, host: HostIndex) {
        let cluster_id = self.world.machine(host).founding().cluster.as_ref().unwrap().id;
        let last = self.store.backups.iter().rfind(|(backup, _)| backup.cluster_id == cluster_id);
        if last.is_none_or(|(last, _)| self.now >= Duration::from_millis(last.unix_ms) + BACKUP_INTERVAL) {
            let (number, index) =
                (self.store.backups.len() as u64, Some(self.raft.data(host).applied as u64));
            let unix_ms = self.now.as_millis().try_into().unwrap();
            let backup = StoredBackup { id: number.to_string(), cluster_id, number, unix_ms, index };
            self.store.backups.push((backup, self.writes_on(host)));
        }
    }

    /// Returns the cloud's answers to `asker`. An instance has the name of its host.
    pub(super) fn census(&self, asker: HostIndex) -> Census {
        let exists = |host| self.terminated().all(|ended| ended != host);
        let launched = (0..self.hosts.len()).filter(|host| self.hosts[*host].lifecycle != Lifecycle::Unused);
        let agents = self.world.machine(asker).membership();
        let silent = launched.clone().filter(|host| {
            self.setup.recovery != Recovery::WithoutInventory
                && exists(*host)
                && agents.active().all(|agent| agent.addr != Simulation::addr_of(*host))
        });
        let remains = |host| (format!("n{host}"), exists(host).then(|| "it still exists".to_owned()));
        Census {
            silent: Ok(silent.map(|host| format!("n{host}")).collect()),
            remains: launched.map(remains).collect(),
        }
    }

    /// A partition leaves the store within reach of both sides, so that either could recover.
    pub(super) fn reaches_store(&self, host: HostIndex) -> bool {
        !self.suffers(host, &[FaultKind::StoreOutage])
    }
}
