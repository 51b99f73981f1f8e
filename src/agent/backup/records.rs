//! Reads and writes the store's record, and passes each new one to the state directory and the other tasks.

use std::time::Duration;

use chronik_core::disaster_recovery::{ClusterRecord, StoreAccess};

use super::context::Context;
use crate::{backup_state::KnownRecord, os::clock::now, storage::cluster_record};

/// How long failed reads hold a server back after the agent's start, when the network may not be ready yet.
const STARTUP_PATIENCE: Duration = Duration::from_secs(4);

pub(super) struct Records<'a> {
    context: &'a Context,
    /// The store's number for the known record.
    number: u64,
}

impl<'a> Records<'a> {
    pub(super) fn new(context: &'a Context) -> Self {
        Self { context, number: 0 }
    }

    pub(super) async fn read(&mut self) -> Result<(), String> {
        let mut stored = self.fetch().await;
        if stored == Ok(None) {
            stored = self.recreate().await;
        }
        if let Ok(Some((number, record))) = &stored
            && let Some(known) = self.context.read(|state| state.record().cloned())
            && known.is_replaced(record.cluster_id)
        {
            // The store was rolled back, or a replaced member has recreated its own record.
            stored = self.create(number + 1, known).await.and(self.fetch().await);
        }
        let is_starting = self.context.handle.snapshot().about.started.instant.elapsed() < STARTUP_PATIENCE;
        let access = if is_starting { StoreAccess::Pending } else { StoreAccess::Failed };
        let failed = |_: &String| self.context.update(|state| state.access = access);
        let (number, record) = stored.inspect_err(failed)?.unzip();
        self.publish(number.unwrap_or(0), record).await
    }

    /// Writes the successor of the known record. Returns false if another agent has written one first.
    pub(super) async fn write(&mut self, record: ClusterRecord) -> Result<bool, String> {
        let token = self.create(self.number + 1, record).await?;
        // Only a read shows who won, because a request whose response is lost is repeated.
        self.read().await?;
        Ok(self.context.read(|state| state.record().is_some_and(|record| record.token == token)))
    }

    async fn fetch(&self) -> Result<Option<(u64, ClusterRecord)>, String> {
        let stored = self.context.link.store.read_record().await.map_err(|error| error.to_string())?;
        stored.map(|(number, body)| Ok((number, parse(number, &body)?))).transpose()
    }

    /// Tries to create a record, and returns its token.
    async fn create(&self, number: u64, record: ClusterRecord) -> Result<u64, String> {
        let token = rand::random::<u32>().into();
        let body = serde_json::to_vec_pretty(&ClusterRecord { token, ..record })
            .map_err(|error| error.to_string())?;
        self.context.link.store.write_record(number, body.into()).await.map_err(|error| error.to_string())?;
        Ok(token)
    }

    /// Writes a missing record again, as after an expiry or a move to another store, so that replaced clusters stay replaced.
    async fn recreate(&self) -> Result<Option<(u64, ClusterRecord)>, String> {
        let snapshot = self.context.handle.snapshot();
        let has_data = snapshot.founding.server.as_ref().map(|server| server.report.has_state);
        let known = self.context.read(|state| state.record().cloned());
        let record = match &snapshot.founding.cluster {
            Some(cluster) => {
                known.filter(|it| it.generation(cluster.id).is_some() && has_data != Some(false))
            }
            None => self.infer_from_backups().await?,
        };
        let Some(record) = record else { return Ok(None) };
        self.create(1, record).await?;
        self.fetch().await
    }

    /// Describes the cluster of the newest backup. Its members are unknown, so only an operator can recover it.
    async fn infer_from_backups(&self) -> Result<Option<ClusterRecord>, String> {
        self.context.refresh_backups().await?;
        let newest = self
            .context
            .read(|state| Some(state.backups.iter().max_by_key(|it| it.origin.unix_ms)?.origin.cluster_id));
        Ok(newest.and_then(|id| ClusterRecord::of_running_cluster(None, (id, None), &[].into(), Vec::new())))
    }

    async fn publish(&mut self, number: u64, record: Option<ClusterRecord>) -> Result<(), String> {
        self.number = number;
        let mut known = self.context.read(|state| state.known.clone());
        let mut saved = Ok(());
        if known.as_ref().map(|it| (&it.record, it.is_durable)) != record.as_ref().map(|it| (it, true)) {
            let (dir, copy) = (self.context.config().state_dir.clone(), record.clone());
            let saving = tokio::task::spawn_blocking(move || cluster_record::write(&dir, copy.as_ref()));
            saved = saving.await.unwrap_or_else(|error| Err(error.into()));
            known = record.map(|record| KnownRecord { record, since: now(), is_durable: saved.is_ok() });
        }
        self.context.update(|state| (state.known, state.access) = (known, StoreAccess::Read));
        saved.map_err(|error| format!("cannot keep the store's record in --state-dir: {error}"))
    }
}

fn parse(number: u64, body: &[u8]) -> Result<ClusterRecord, String> {
    let damaged =
        |error| format!("the store's record {number} is unreadable ({error}): restore it, or delete it");
    let value: serde_json::Value = serde_json::from_slice(body).map_err(damaged)?;
    match value["version"].as_u64().filter(|version| *version != u64::from(ClusterRecord::VERSION)) {
        Some(version) => {
            Err(format!("the store's record has the unknown version {version}: upgrade this agent"))
        }
        None => serde_json::from_value(value).map_err(damaged),
    }
}
