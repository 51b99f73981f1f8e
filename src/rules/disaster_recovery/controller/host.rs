//! Works out the state of this host from the reports of its launcher and its driver. It never waits for the store.

use std::time::{Duration, Instant};

use chronik_core::bootstrap::{Attestation, ClusterId, ServerId};

use super::{
    messages::{Action, HostUpdate, Launcher, Outbox},
    records::Records,
    view::{ServerFacts, View},
};
use crate::disaster_recovery::{
    choice::latest_backup,
    data_dirs::DataDirs,
    evidence::{DataCopy, HostReport, ServerState, StoredBackup},
    local::{LocalHost, StoreAccess},
};

/// How long a report of `exec` holds. It is repeated every second.
const REPORT_TTL: Duration = Duration::from_secs(5);
/// The interval at which an unchanged update is applied again, because gossip may have brought back a replaced cluster.
const REPEAT_INTERVAL: Duration = Duration::from_secs(1);
/// How long replaced data stays in place while the new cluster has no backup. If its only member is lost, this is the best copy.
const FIRST_BACKUP_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(super) struct Host {
    started: Instant,
    /// The launcher's last report, however old, and the time of its arrival. [`Self::launcher`] returns it while fresh.
    launcher: Option<(Instant, Launcher)>,
    /// The last update, with its time and the token of its record.
    sent: Option<(HostUpdate, Instant, Option<u64>)>,
    is_applying: bool,
    /// The token of the record that bootstrap obeys, and since when.
    applied: Option<(Option<u64>, Instant)>,
    /// The cluster in which the local server was last started.
    started_cluster: Option<ClusterId>,
}

impl Host {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            started: now,
            launcher: None,
            sent: None,
            is_applying: false,
            applied: None,
            started_cluster: None,
        }
    }

    pub(super) fn handle_launcher(&mut self, launcher: Launcher, now: Instant) {
        self.launcher = Some((now, launcher));
    }

    pub(super) fn launcher(&self, now: Instant) -> Option<&Launcher> {
        self.launcher
            .as_ref()
            .filter(|(at, _)| now - *at < REPORT_TTL)
            .map(|(_, report)| report)
    }

    /// Has the agent apply `update`, which follows from the record with `token`, if it is new or due to be repeated.
    pub(super) fn apply(
        &mut self,
        update: HostUpdate,
        token: Option<u64>,
        now: Instant,
        out: &mut Outbox,
    ) {
        // Only one update is applied at a time. A later poll offers this one again.
        if self.is_applying {
            return;
        }
        if let Some((last_update, sent_at, last_token)) = &self.sent {
            let is_unchanged = *last_update == update && *last_token == token;
            if is_unchanged && now < *sent_at + REPEAT_INTERVAL {
                return;
            }
        }

        self.sent = Some((update.clone(), now, token));
        self.is_applying = true;
        out.actions.push(Action::Apply(update));
    }

    pub(super) fn handle_applied(&mut self, started_cluster: Option<ClusterId>, now: Instant) {
        let token = self.sent.as_ref().and_then(|(.., token)| *token);
        let is_same_record = self.applied.is_some_and(|(obeyed, _)| obeyed == token);
        if !is_same_record {
            self.applied = Some((token, now));
        }

        self.started_cluster = started_cluster;
        self.is_applying = false;
    }

    /// Returns false until the cluster of the last start is known. The data may be mistaken for another's before that.
    pub(super) fn is_ready(&self) -> bool {
        self.applied.is_some()
    }

    /// Returns the time since which bootstrap has obeyed the known record.
    pub(super) fn obeys_since(&self, records: &Records) -> Option<Instant> {
        self.applied
            .filter(|(token, _)| *token == records.token())
            .map(|(_, since)| since)
    }

    /// Returns the state of this host, as the rules for its duty and its report need it.
    pub(super) fn observe(
        &self,
        records: &Records,
        backups: &[StoredBackup],
        view: &View<'_>,
    ) -> LocalHost {
        // The cluster is confirmed if a server has reported it as running, or if an operator has ordered its bootstrap.
        // An empty host in an unconfirmed cluster is held back if the store records another one.
        let is_cluster_confirmed = view.bootstrap.cluster.as_ref().is_some_and(|cluster| {
            let initial_config = cluster.initial_config.as_ref();
            let is_ordered =
                initial_config.is_some_and(|initial_config| initial_config.operator().is_some());
            cluster.established || is_ordered
        });

        // Until the recorded cluster serves, and has a backup or has had time for one, replaced data stays in place.
        let is_current_cluster_settled = records.known().is_some_and(|record| {
            let is_backed_up = latest_backup(backups, record.cluster_id).is_some();
            let has_had_time = records.age(view.now) > FIRST_BACKUP_TIMEOUT;
            let is_served = view
                .peers
                .values()
                .any(|peer| peer.report.is_serving(record));
            is_served && (is_backed_up || has_had_time)
        });

        // An empty store that the other hosts do not share is no better than one that cannot be read.
        let access = if records.unshared_with(view).is_some() {
            StoreAccess::Failed
        } else {
            records.access()
        };

        LocalHost {
            node: view.me,
            cluster_id: view.cluster_id(),
            is_cluster_confirmed,
            report: self.report(records, view),
            staged: self
                .launcher(view.now)
                .and_then(|launcher| launcher.staged.clone()),
            access,
            is_current_cluster_settled,
            is_replaced_in_gossip: view.bootstrap.replaced_data().is_some(),
        }
    }

    /// Returns the part of this host's report that describes its server, its data and its launcher.
    fn report(&self, records: &Records, view: &View<'_>) -> HostReport {
        let facts = view.server.clone().unwrap_or_default();
        let server = self.server_state(records, &facts, view);
        let data = self.data(server, &facts, view);

        // What the launcher says about the host and about itself outlasts its report.
        let last_report = self.launcher.as_ref().map(|(_, launcher)| launcher);

        // A report of no data at the recorded paths proves that the data is lost. The agent can learn that a new
        // launcher's directory is empty while `last_report` is still the previous launcher's, with other paths. Without
        // data, the paths are therefore given only from a fresh report of a stopped server.
        let is_launcher_waiting = self
            .launcher(view.now)
            .is_some_and(|launcher| !launcher.is_running);
        let source_of_paths = if data.is_some() || is_launcher_waiting {
            last_report
        } else {
            None
        };
        let dirs = DataDirs {
            paths: source_of_paths.map(|launcher| launcher.paths.clone()),
            resolved: source_of_paths.and_then(|launcher| launcher.resolved.clone()),
        };

        HostReport {
            host: last_report.and_then(|launcher| launcher.host.clone()),
            dirs,
            server,
            data,
            error: self.restore_error(records, &facts, view),
            version: last_report.and_then(|launcher| launcher.version),
            can_prepare: last_report.is_some_and(|launcher| launcher.can_prepare),
            can_export: last_report.is_some_and(|launcher| launcher.can_export),
            // An odd voter holds other data than the majority.
            has_odd_data: data.is_some() && view.odd_voters.contains(&view.me),
            ..HostReport::default()
        }
    }

    /// Returns the reason why this host has failed to restore a copy, or could not take part in a recovery.
    fn restore_error(
        &self,
        records: &Records,
        facts: &ServerFacts,
        view: &View<'_>,
    ) -> Option<String> {
        if !view.settings.has_snapshots {
            return None;
        }

        // A server that responds although no launcher has ever reported was not started through `exec`.
        let has_never_reported =
            self.launcher.is_none() && view.now - self.started > 2 * REPORT_TTL;
        if has_never_reported && facts.responds {
            let why = "the server cannot be stopped until it has been restarted through `exec`";
            return Some(why.to_owned());
        }

        // A copy that could not be staged for another order says nothing about this host.
        let launcher = self.launcher(view.now)?;
        let is_about_other_order =
            launcher.failed_order.is_some() && launcher.failed_order != records.token();
        if is_about_other_order {
            return None;
        }
        launcher.error.clone()
    }

    /// Returns the state of the local server. It counts as stopped only if the driver finds it down, and the launcher
    /// has reported it stopped since the known record took effect.
    fn server_state(&self, records: &Records, facts: &ServerFacts, view: &View<'_>) -> ServerState {
        // A server that is shutting down is not serving, because the hosts that stop next must not count on it.
        let launcher = self.launcher(view.now);
        if launcher.is_some_and(|launcher| launcher.shutdown.is_some()) {
            return ServerState::Running;
        }
        if view.is_serving() {
            return ServerState::Serving;
        }
        if facts.responds {
            return ServerState::Running;
        }

        let Some(launcher) = launcher else {
            return ServerState::Unknown;
        };
        if launcher.is_running {
            return ServerState::Running;
        }

        // A stopped server without data would count as proof that its data is lost. One that bootstrap is about to start
        // empty has lost nothing, so its state is left unknown.
        let is_empty = launcher.server_id.is_none() && !launcher.is_unreadable;
        if is_empty && view.bootstrap.decision.group().is_some() {
            return ServerState::Unknown;
        }

        // A launcher that reported before the record took effect may have started its server since.
        let is_fenced = match (self.obeys_since(records), &self.launcher) {
            (Some(obeyed_since), Some((reported_at, _))) => obeyed_since < *reported_at,
            _ => false,
        };
        if is_fenced && facts.is_down {
            ServerState::Stopped
        } else {
            ServerState::Unknown
        }
    }

    /// Describes the local data, or returns `None` if the host has none. The launcher's report is used if its server is
    /// stopped or it names the data. Otherwise the description rests on what the agent knows.
    fn data(&self, server: ServerState, facts: &ServerFacts, view: &View<'_>) -> Option<DataCopy> {
        if let Some(launcher) = self.launcher(view.now)
            && (!launcher.is_running || launcher.server_id.is_some())
        {
            let is_empty = launcher.server_id.is_none() && !launcher.is_unreadable;
            if is_empty {
                return None;
            }
            return Some(DataCopy {
                cluster_id: self.cluster_of(launcher.server_id.as_ref(), view),
                index: launcher.index,
                log_end: launcher.log_end,
                is_unreadable: launcher.is_unreadable,
                branch: None,
            });
        }

        // Without such a report, the host has data if a server has been started here and is not known to be empty.
        let me = view.membership.members.get(&view.me);
        let is_empty = me.is_some_and(|me| me.bootstrap.attestation == Attestation::Empty);
        let server_id = view
            .bootstrap
            .server
            .as_ref()
            .map(|known| &known.report.server_id);
        let has_been_started = server_id.is_some() || self.started_cluster.is_some();
        if is_empty || !has_been_started {
            return None;
        }

        // The index is reported only if the server has no quorum, because otherwise it may still be receiving writes.
        let is_leaderless =
            facts.responds && !view.quorum.has_quorum() && server == ServerState::Running;
        Some(DataCopy {
            cluster_id: self.cluster_of(server_id, view),
            index: if is_leaderless { facts.applied } else { None },
            ..DataCopy::default()
        })
    }

    /// Returns the cluster that the data of `server_id` names, or else the one in which the server was last started.
    fn cluster_of(&self, server_id: Option<&ServerId>, view: &View<'_>) -> Option<ClusterId> {
        let derived =
            server_id.and_then(|id| ClusterId::of_server_data(&view.settings.cluster, id));
        derived.or(self.started_cluster)
    }
}

/// Returns true if this host, which has `report`, must hold a reinstatement back because the other cluster may still run
/// on its seeds. The host that restores the data may have other seeds, or be unable to reach these.
pub(super) fn is_checking_seeds(report: &HostReport, records: &Records, view: &View<'_>) -> bool {
    let Some(record) = records.known() else {
        return false;
    };
    let Some(order) = &record.order else {
        return false;
    };
    let is_reinstatement = order.reinstated().is_some();
    // A host with the current data belongs to the cluster that is being stopped.
    if !is_reinstatement || report.has_current_data(record) {
        return false;
    }

    let check = &view.unmanaged.last_check;
    let is_checked = check.order == Some(record.token) && check.cluster == view.cluster_id();
    if !is_checked {
        return true;
    }

    let majority = view.unmanaged_majority(record);
    if order.is_forced() {
        return majority.is_some_and(|majority| majority.is_identified());
    }
    check.lacks_seeds || majority.is_some()
}
