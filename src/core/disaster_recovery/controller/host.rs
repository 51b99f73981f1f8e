//! Works out the state of this host from the reports of its launcher and its driver. It never waits for the store.

use std::time::{Duration, Instant};

use super::{
    messages::{Action, HostUpdate, Launcher, Outbox},
    records::Records,
    view::{ServerFacts, View},
};
use crate::{
    bootstrap::{Attestation, ClusterId, ServerId},
    disaster_recovery::{
        choice::latest_backup,
        evidence::{DataCopy, HostReport, ServerState, StoredBackup},
        local::{LocalHost, StoreAccess},
        record::ClusterRecord,
    },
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
    launcher: Option<(Instant, Launcher)>,
    /// The last update, with its time and the token of its record.
    sent: Option<(HostUpdate, Instant, Option<u64>)>,
    is_applying: bool,
    /// The token of the record that bootstrap obeys, and since when.
    applied: Option<(Option<u64>, Instant)>,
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

    pub(super) fn apply(
        &mut self,
        update: HostUpdate,
        token: Option<u64>,
        now: Instant,
        out: &mut Outbox,
    ) {
        let is_due = self.sent.as_ref().is_none_or(|(last, at, last_token)| {
            (last, *last_token) != (&update, token) || now >= *at + REPEAT_INTERVAL
        });
        if is_due && !self.is_applying {
            (self.sent, self.is_applying) = (Some((update.clone(), now, token)), true);
            out.actions.push(Action::Apply(update));
        }
    }

    pub(super) fn handle_applied(&mut self, started_cluster: Option<ClusterId>, now: Instant) {
        let token = self.sent.as_ref().and_then(|(.., token)| *token);
        self.applied = self
            .applied
            .filter(|(known, _)| *known == token)
            .or(Some((token, now)));
        (self.started_cluster, self.is_applying) = (started_cluster, false);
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

    pub(super) fn observe(
        &self,
        records: &Records,
        backups: &[StoredBackup],
        view: &View<'_>,
    ) -> LocalHost {
        let (launcher, last) = (
            self.launcher(view.now),
            self.launcher.as_ref().map(|(_, last)| last),
        );
        let facts = view.server.clone().unwrap_or_default();
        let server = self.server_state(records, &facts, view);
        let data = self.data(server, &facts, view);
        // A new launcher can report an empty directory before its paths. The previous one's must not stand in for them.
        let has_paths = data.is_some() || launcher.is_some_and(|it| !it.is_running);
        let error = match launcher {
            _ if !view.settings.has_snapshots => None,
            None if facts.responds
                && last.is_none()
                && view.now - self.started > 2 * REPORT_TTL =>
            {
                Some(
                    "the server cannot be stopped until it has been restarted through `exec`"
                        .to_owned(),
                )
            }
            // A copy that could not be staged for another order says nothing about this host.
            Some(it) if it.failed_order.is_none() || it.failed_order == records.token() => {
                it.error.clone()
            }
            Some(_) | None => None,
        };
        let is_served = |record: &ClusterRecord| {
            (latest_backup(backups, record.cluster_id).is_some()
                || records.age(view.now) > FIRST_BACKUP_TIMEOUT)
                && view
                    .peers
                    .values()
                    .any(|peer| peer.report.is_serving(record))
        };
        LocalHost {
            node: view.me,
            cluster_id: view.cluster_id(),
            is_cluster_confirmed: view.bootstrap.cluster.as_ref().is_some_and(|cluster| {
                cluster.established
                    || cluster
                        .founding
                        .as_ref()
                        .is_some_and(|it| it.operator().is_some())
            }),
            report: HostReport {
                host: last.and_then(|it| it.host.clone()),
                paths: if has_paths {
                    last.map(|it| it.paths.clone())
                } else {
                    None
                },
                server,
                data,
                error,
                version: last.and_then(|it| it.version),
                can_prepare: last.is_some_and(|it| it.can_prepare),
                can_export: Some(last.is_some_and(|it| it.can_export)),
                has_odd_data: data.is_some() && view.odd_voters.contains(&view.me),
                ..HostReport::default()
            },
            staged: launcher.and_then(|it| it.staged.clone()),
            access: records
                .unshared_with(view)
                .map_or(records.access(), |_| StoreAccess::Failed),
            is_record_served: records.known().is_some_and(is_served),
            is_replaced_in_gossip: view.bootstrap.replaced_data().is_some(),
        }
    }

    fn server_state(&self, records: &Records, facts: &ServerFacts, view: &View<'_>) -> ServerState {
        // A launcher that reported before the record took effect may have started its server since.
        let is_fenced = self
            .obeys_since(records)
            .zip(self.launcher.as_ref())
            .is_some_and(|(since, (at, _))| since < *at);
        match self.launcher(view.now) {
            // The hosts that stop next must not count on this one.
            Some(it) if it.shutdown.is_some() => ServerState::Running,
            _ if view.is_serving() => ServerState::Serving,
            _ if facts.responds => ServerState::Running,
            Some(it) if it.is_running => ServerState::Running,
            // A server that is about to start empty has lost nothing.
            Some(it)
                if it.server_id.is_none()
                    && !it.is_unreadable
                    && view.bootstrap.decision.group().is_some() =>
            {
                ServerState::Unknown
            }
            Some(_) if is_fenced && facts.is_down => ServerState::Stopped,
            Some(_) | None => ServerState::Unknown,
        }
    }

    fn data(&self, server: ServerState, facts: &ServerFacts, view: &View<'_>) -> Option<DataCopy> {
        let copy = |id: Option<&ServerId>, index| {
            let derived = id.and_then(|id| ClusterId::of_server_data(&view.settings.cluster, id));
            DataCopy {
                cluster_id: derived.or(self.started_cluster),
                index,
                ..DataCopy::default()
            }
        };
        if let Some(it) = self
            .launcher(view.now)
            .filter(|it| !it.is_running || it.server_id.is_some())
        {
            return (it.server_id.is_some() || it.is_unreadable).then(|| DataCopy {
                log_end: it.log_end,
                is_unreadable: it.is_unreadable,
                ..copy(it.server_id.as_ref(), it.index)
            });
        }
        let is_leaderless =
            facts.responds && !view.quorum.has_quorum() && server == ServerState::Running;
        let me = view.membership.members.get(&view.me);
        let is_blank = me.is_some_and(|me| me.founding.attestation == Attestation::Blank);
        let id = view
            .bootstrap
            .server
            .as_ref()
            .map(|it| &it.report.server_id);
        (!is_blank && (id.is_some() || self.started_cluster.is_some()))
            .then(|| copy(id, if is_leaderless { facts.applied } else { None }))
    }
}
