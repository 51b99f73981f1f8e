//! Models backup stores and the cloud, which deployments can share, and checks each recovery against the true state of the disks.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};

use chronik_core::bootstrap::ClusterId;
use chronik_rules::{
    disaster_recovery::{
        self, Census, ClusterRecord, Encoding, Hold, Order, StoreHead, StoredBackup,
        imported_cluster,
    },
    launch::Reply,
};

use super::{
    Deployment, Lifecycle, Recovery,
    faults::{Fault, FaultKind},
    oracle::Property,
    raft,
    recovery::derived_id,
};
use crate::world::{HostIndex, Simulation};

/// Tells deployments apart for the oracle, whatever their agents believe.
type SiteNumber = u16;

/// The surroundings of one deployment.
#[derive(Clone)]
pub(crate) struct Site {
    pub(crate) number: SiteNumber,
    pub(crate) identity: disaster_recovery::Deployment,
    /// `--backup` and `--restore-from`.
    pub(crate) store: Store,
    pub(crate) source: Option<Store>,
    /// The hosts whose `--backup` names an empty store instead.
    pub(crate) mistyped: Vec<HostIndex>,
    /// Whether each instance runs; `None` if it is terminated.
    pub(crate) cloud: Rc<RefCell<BTreeMap<String, Option<bool>>>>,
    /// False for an `exec` that neither stages beside a running server nor exports a stopped one.
    pub(crate) can_prepare: bool,
    /// How long a launcher takes to stage a copy, or to export one.
    pub(crate) copy_time: Duration,
    /// False for an `exec` that does not measure the server's data.
    pub(crate) can_measure: bool,
    /// Each host's `--backup-key-file`.
    pub(crate) keys: BTreeMap<HostIndex, Vec<String>>,
    /// How often each host has read the record or listed the backups.
    pub(crate) polls: BTreeMap<HostIndex, usize>,
    /// The voters that a comparison has found to differ from the majority.
    pub(crate) odd_voters: Vec<HostIndex>,
    /// The addresses among each host's seeds at which another deployment's servers listen.
    pub(crate) foreign_servers: BTreeMap<HostIndex, BTreeMap<String, Reply>>,
    pub(crate) mutant: Option<StoreMutant>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum StoreMutant {
    /// Encrypted backups count as corrupt on a host without keys.
    SkipsUnreadableBackups,
    /// Each host encrypts as its own key file says.
    IgnoresRecordedKey,
    /// A host claims to poll the store although it cannot reach it.
    AlwaysWatching,
    /// No order is renewed.
    NoRenewals,
    /// No host says that it is taking a backup.
    SilentBackups,
    /// No host says that its data differs.
    HiddenDifference,
    /// No host says that a server answers on its seeds.
    HiddenSeedCheck,
    /// A mistyped data directory counts as holding the cluster's data.
    DataInEveryDirectory,
}

#[derive(Clone)]
pub(crate) struct Store {
    names: BTreeSet<String>,
    owner: SiteNumber,
    /// Each record, in the order of the numbers, with its writer.
    records: Rc<RefCell<Vec<(ClusterRecord, SiteNumber)>>>,
    backups: Rc<RefCell<Vec<(StoredBackup, Contents)>>>,
}

/// What a copy of the data holds.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Contents {
    /// The deployment that made the copy.
    site: SiteNumber,
    /// The last cluster that an operator asked for, or 0. Only within an epoch do more writes make a better copy.
    epoch: raft::ClusterNumber,
    pub(crate) writes: usize,
}

impl Site {
    /// Returns a site with its own seeds, key, store and cloud.
    pub(crate) fn new(number: SiteNumber) -> Self {
        let name = BTreeSet::from([number.to_string()]);
        Self {
            number,
            identity: disaster_recovery::Deployment {
                seeds: name.clone(),
                keys: name.clone(),
            },
            store: Store {
                names: name,
                owner: number,
                records: Rc::default(),
                backups: Rc::default(),
            },
            source: None,
            mistyped: Vec::new(),
            cloud: Rc::default(),
            can_prepare: true,
            copy_time: Duration::ZERO,
            can_measure: true,
            keys: BTreeMap::new(),
            polls: BTreeMap::new(),
            odd_voters: Vec::new(),
            foreign_servers: BTreeMap::new(),
            mutant: None,
        }
    }

    pub(super) fn instance(&self, host: HostIndex) -> String {
        format!("site{}:n{host}", self.number)
    }
}

impl Store {
    /// Injected bug: agents cannot tell this store from `other`.
    pub(crate) fn named_like(self, other: &Self) -> Self {
        Self {
            names: other.names.clone(),
            ..self
        }
    }

    /// Copies the objects of `source` that this store lacks and, if it `overwrites`, those that differ.
    pub(crate) fn sync_from(&self, source: &Self, overwrites: bool) {
        let (mut records, copied) = (self.records.borrow_mut(), source.records.borrow());
        let common = records.len().min(copied.len());
        let first = if overwrites { 0 } else { common };
        records.splice(first..common, copied[first..].iter().cloned());
        let present = self.list();
        self.backups.borrow_mut().extend(
            source
                .backups
                .borrow()
                .iter()
                .filter(|(it, _)| !present.contains(it))
                .cloned(),
        );
    }

    /// Makes the records of the site `writer` look like those of release 0.3.0.
    pub(crate) fn strip_ownership(&self, writer: SiteNumber) {
        for (record, _) in self
            .records
            .borrow_mut()
            .iter_mut()
            .filter(|(_, site)| *site == writer)
        {
            (record.store, record.deployment) = Default::default();
        }
    }

    pub(super) fn head(&self) -> Box<StoreHead> {
        let (records, names) = (self.records.borrow(), self.names.clone());
        let latest = records.last().map(|(record, _)| record.clone());
        let own = records.iter().rposition(|(record, _)| record.names(&names));
        let is_buried = latest
            .as_ref()
            .is_some_and(|record| !record.counts_in(&names));
        Box::new(StoreHead {
            names,
            number: records.len() as u64,
            earlier: own
                .filter(|_| is_buried)
                .map(|at| (at as u64 + 1, records[at].0.clone())),
            backups: if latest.is_none() {
                self.list()
            } else {
                Vec::new()
            },
            latest,
        })
    }

    /// Returns the most writes in any backup, and from now on counts them as given up.
    pub(super) fn abandon(&self) -> usize {
        self.backups
            .borrow_mut()
            .iter_mut()
            .map(|(_, it)| std::mem::take(&mut it.writes))
            .max()
            .unwrap_or(0)
    }

    pub(crate) fn list(&self) -> Vec<StoredBackup> {
        self.backups
            .borrow()
            .iter()
            .map(|(backup, _)| backup.clone())
            .collect()
    }

    pub(crate) fn contents(&self, id: &str) -> Option<Contents> {
        self.backups
            .borrow()
            .iter()
            .find(|(backup, _)| backup.id == id)
            .map(|(_, contents)| *contents)
    }

    /// Deletes a backup, or finds it to be corrupt.
    pub(crate) fn lose(&self, id: &str) {
        self.backups
            .borrow_mut()
            .retain(|(backup, _)| backup.id != id);
    }
}

impl Deployment {
    /// Returns the store's current record.
    pub(crate) fn record(&self) -> ClusterRecord {
        self.site.store.head().description().unwrap()
    }

    /// Restarts the agents with another `--backup`. A clone's agents also have their original's `record`.
    pub(crate) fn use_store(&mut self, store: &Store, record: Option<&ClusterRecord>) {
        self.site.store = store.clone();
        for host in 0..self.hosts.len() {
            if self.has_agent(host) {
                self.kill_agent(host);
                let saved = &mut self.hosts[host].recovery.record;
                *saved = record.cloned().or(saved.take());
            }
        }
    }

    pub(super) fn write_record(&mut self, host: HostIndex, number: u64, record: ClusterRecord) {
        self.check_own_store();
        let head = self.site.store.head();
        if number != head.number + 1 {
            return;
        }
        if head.latest.as_ref() == Some(&record) {
            if self.site.mutant != Some(StoreMutant::NoRenewals) {
                self.site
                    .store
                    .records
                    .borrow_mut()
                    .push((record, self.site.number));
            }
            return;
        }
        let closed = head
            .description()
            .filter(|it| it.cluster_id != record.cluster_id)
            .and_then(|it| it.order);
        let staged = self
            .inherited
            .keys()
            .find(|it| derived_id(raft::first_member(**it)) == Some(record.cluster_id));
        if let (Some(order), Some(cluster)) = (closed, staged) {
            self.commit_recovery(host, *cluster, &order, &record);
        } else if let Some(order) = &record.order {
            self.note(format_args!("n{host} closes the cluster"));
            // The planners need as long to notice it as a fault.
            self.faults.push(Fault {
                kind: FaultKind::ServerStop,
                host,
                at: self.now,
                lasts: Duration::ZERO,
            });
            self.check_recovery_needed(order);
        } else if head.latest.is_some_and(|it| it.order.is_some()) {
            self.note(format_args!(
                "n{host} cancels the recovery: {:?}",
                record.given_up
            ));
        }
        self.site
            .store
            .records
            .borrow_mut()
            .push((record, self.site.number));
    }

    fn commit_recovery(
        &mut self,
        host: HostIndex,
        cluster: raft::ClusterNumber,
        order: &Order,
        next: &ClusterRecord,
    ) {
        self.note(format_args!("n{host} commits the recovery"));
        self.check_recovery_needed(order);
        let stored: Vec<_> = self
            .site
            .store
            .backups
            .borrow()
            .iter()
            .map(|(_, contents)| *contents)
            .collect();
        // An operator gives up the copies that the plan does not show.
        let counts = |host: &HostIndex| {
            order.requested_at.is_none()
                || order
                    .holders
                    .values()
                    .any(|name| *name == format!("n{host}"))
        };
        let copies = (0..self.hosts.len())
            .filter(counts)
            .map(|host| self.contents_on(host))
            .chain(stored);
        let copies = copies.filter(|it| (it.site, it.epoch) == (self.site.number, self.epoch()));
        let best = copies.map(|it| it.writes).max().unwrap_or(0);
        if order.request.is_some_and(|it| it.needs_undo) {
            let is_current = |host: &HostIndex| {
                self.raft.servers[*host]
                    .data
                    .as_ref()
                    .is_some_and(|it| raft::cluster_of(it.member) == self.raft.cluster)
            };
            let present = (0..self.hosts.len())
                .filter(counts)
                .filter(is_current)
                .map(|it| self.contents_on(it).writes);
            let undo = next
                .last_recovery
                .as_ref()
                .and_then(|it| it.undo_backup.as_ref());
            // A fault may have deleted it since.
            let saved = undo.map_or(0, |id| {
                self.site
                    .store
                    .contents(id)
                    .map_or(usize::MAX, |it| it.writes)
            });
            if present.max().unwrap_or(0) > saved {
                self.violate(Property::BestCopy, "the undo lacks writes");
            }
        }
        let Contents { site, writes, .. } = self.inherited[&cluster];
        if order.requested_at.is_none() && site != self.site.number {
            self.violate(Property::Isolation, "another cluster's data is restored");
        } else if order.backup.is_none() && writes < best {
            self.violate(
                Property::BestCopy,
                &format!("{writes} of {best} writes are restored"),
            );
        }
        if order.requested_at.is_some() {
            self.inherited
                .entry(cluster)
                .and_modify(|it| it.epoch = cluster);
        }
        self.raft.replace_cluster(cluster, host);
    }

    fn epoch(&self) -> raft::ClusterNumber {
        self.inherited
            .get(&self.raft.cluster)
            .map_or(0, |it| it.epoch)
    }

    fn check_recovery_needed(&mut self, order: &Order) {
        if order.requested_at.is_none() && self.has_majority_of_data() {
            self.violate(
                Property::NeededRecovery,
                "a majority of the voters has its data",
            );
        }
    }

    fn check_own_store(&mut self) {
        if self.site.store.owner != self.site.number {
            self.violate(Property::Isolation, "another cluster's store is written to");
        }
    }

    pub(super) fn check_undisturbed(&mut self, host: HostIndex) {
        let state = self.backup_state(host);
        let is_foreign = |(record, writer): &(_, _)| {
            Some(record) == state.record.as_ref() && *writer != self.site.number
        };
        if matches!(state.hold, Some(Hold::Recovering | Hold::Replaced))
            && self.has_data(host)
            && self.site.store.records.borrow().iter().any(is_foreign)
        {
            self.violate(
                Property::Isolation,
                "another cluster's record stops this one",
            );
        }
    }

    /// Counts the writes that a host has applied, including those from before a recovery.
    pub(crate) fn contents_on(&self, host: HostIndex) -> Contents {
        let data = self.raft.servers[host]
            .data
            .as_ref()
            .filter(|data| data.applied > 0 && !data.is_corrupt);
        let inherited = data.and_then(|it| self.inherited.get(&raft::cluster_of(it.member)));
        let (epoch, writes) = inherited.map_or((0, 0), |it| (it.epoch, it.writes));
        Contents {
            site: self.site.number,
            epoch,
            writes: data.map_or(0, |it| it.applied + writes),
        }
    }

    /// Returns the number of writes with which the current cluster began.
    pub(crate) fn restored_writes(&self) -> usize {
        self.inherited[&self.raft.cluster].writes
    }

    pub(super) fn back_up(
        &mut self,
        host: HostIndex,
        cluster_id: ClusterId,
        is_final: bool,
    ) -> String {
        let index = Some(self.raft.data(host).applied as u64);
        let own = self
            .site
            .keys
            .get(&host)
            .map(|keys| Encoding::Encrypted(keys[0].clone()));
        let is_mutant = self.site.mutant == Some(StoreMutant::IgnoresRecordedKey);
        let state = self.backup_state(host).clone();
        let encoding = if is_mutant { own } else { state.encoding }.unwrap_or_default();
        self.upload(
            cluster_id,
            (index, state.branch, is_final),
            encoding,
            self.contents_on(host),
        )
    }

    pub(super) fn import(&mut self) -> String {
        let (_, contents) = self
            .site
            .source
            .as_ref()
            .unwrap()
            .backups
            .borrow()
            .last()
            .unwrap()
            .clone();
        self.upload(
            imported_cluster(),
            (None, None, false),
            Encoding::Compressed,
            contents,
        )
    }

    fn upload(
        &mut self,
        cluster_id: ClusterId,
        (index, branch, is_final): (Option<u64>, Option<u64>, bool),
        encoding: Encoding,
        contents: Contents,
    ) -> String {
        self.check_own_store();
        let mut backups = self.site.store.backups.borrow_mut();
        let (number, unix_ms) = (
            backups.last().map_or(0, |(it, _)| it.number + 1),
            self.unix_ms(),
        );
        let id = format!("{number}-site{}", self.site.number);
        let backup = StoredBackup {
            id: id.clone(),
            cluster_id,
            number,
            unix_ms,
            index,
            bytes: 1,
            data_version: None,
            is_final,
            log_end: None,
            branch,
            encoding,
        };
        backups.push((backup, contents));
        id
    }

    pub(super) fn update_cloud(&self) {
        for host in
            (0..self.hosts.len()).filter(|host| self.hosts[*host].lifecycle != Lifecycle::Unused)
        {
            let runs = !self.suffers(host, &[FaultKind::PowerCut, FaultKind::Shutdown]);
            let exists = self.terminated().all(|ended| ended != host);
            self.site
                .cloud
                .borrow_mut()
                .insert(self.site.instance(host), exists.then_some(runs));
        }
    }

    /// Returns the cloud's answers to `asker`.
    pub(super) fn census(&self, asker: HostIndex) -> Census {
        self.update_cloud();
        let (cloud, agents) = (
            self.site.cloud.borrow(),
            self.world.machine(asker).membership(),
        );
        let silent = (0..self.hosts.len()).filter(|host| {
            self.setup.recovery != Recovery::WithoutInventory
                && cloud
                    .get(&self.site.instance(*host))
                    .is_some_and(Option::is_some)
                && agents
                    .active()
                    .all(|agent| agent.addr != Simulation::addr_of(*host))
        });
        Census {
            silent: Ok(silent.map(|host| format!("n{host}")).collect()),
            remains: cloud
                .iter()
                .map(|(id, state)| (id.clone(), state.map(|_| "it still exists".to_owned())))
                .collect(),
            running: cloud
                .iter()
                .filter(|(_, state)| **state == Some(true))
                .map(|(id, _)| id.clone())
                .collect(),
        }
    }

    /// A partition leaves the store within reach of both sides, so that either could recover.
    pub(super) fn reach_store(&self, host: HostIndex) -> Result<(), String> {
        if self.suffers(host, &[FaultKind::StoreOutage, FaultKind::OldSecrets]) {
            Err("the store is down".to_owned())
        } else {
            Ok(())
        }
    }
}
