//! Translates the agent's state and the reports of `exec` for the controller.

use std::{collections::BTreeSet, path::PathBuf, sync::Arc};

use chronik_backup::backup_state::{LauncherReport, seed_digests};
use chronik_core::bootstrap::BootstrapPolicy;
use chronik_core::seats::digest;
use chronik_os::{clock::now, kubernetes};
use chronik_providers::text::abridged;
use chronik_rules::disaster_recovery::{
    self, Deployment, Launcher, RecordedMember, ResolvedDirs, ServerFacts, Settings, View,
};
use chronik_servers::{LocalServerState, launch::data_dir::unix_ms};

use crate::{
    config::Config, handle::Handle, snapshot::Snapshot,
    storage::state_dir::copy_detection::machine_digest,
};

const MAX_ERROR_LEN: usize = 400;

type KeyIds = Result<Vec<String>, String>;

/// Holds what is read once for each configuration.
pub(super) struct Observer {
    pub(super) config: Arc<Config>,
    has_snapshots: bool,
    seeds: BTreeSet<String>,
    machine: Option<String>,
}

impl Observer {
    pub(super) fn new(config: Arc<Config>, has_snapshots: bool) -> Self {
        let machine = kubernetes::namespace_identity().or_else(machine_digest);
        Self {
            seeds: seed_digests(&config.retry_join, config.statefulset.as_ref()),
            config,
            has_snapshots,
            machine,
        }
    }

    /// Collects what the controller needs to know for one round. `keys` are the ids in the backup key file, or the
    /// error from reading it.
    pub(super) fn view<'a>(
        &self,
        handle: &Handle,
        snapshot: &'a Snapshot,
        keys: &KeyIds,
    ) -> View<'a> {
        let repair = &handle.operator.repair;
        let server = self.server_facts(snapshot, repair.get().server_health.state);
        let parse_report = |text: &str| serde_json::from_str(text).ok();

        View {
            now: now(),
            unix_ms: unix_ms(),
            me: snapshot.about.id,
            settings: self.settings(snapshot, keys.clone()),
            membership: &snapshot.membership,
            bootstrap: &snapshot.founding,
            quorum: &snapshot.quorum,
            peers: disaster_recovery::peers(&snapshot.membership, parse_report),
            server,
            // This comes from the planner's verdict on the cluster, and is `None` if there is none or it is outdated.
            is_writable: repair
                .get()
                .verdict
                .current
                .as_ref()
                .map(|(verdict, _)| verdict.is_writable),
            // These voters hold other data than the majority. Here, even an outdated verdict counts.
            odd_voters: repair
                .get()
                .shared
                .latest
                .iter()
                .flat_map(|(verdict, _)| verdict.odd_voters())
                .collect(),
            is_in_maintenance: handle.operator.turns.window().until(now()).is_some(),
            // These are the servers that were ejected, or that accept connections although their agents are absent.
            unmanaged: repair.get().absent.unmanaged.clone(),
        }
    }

    /// Describes the last poll of the local server. Returns `None` without `--server`.
    fn server_facts(&self, snapshot: &Snapshot, state: LocalServerState) -> Option<ServerFacts> {
        let flag = self.config.server.as_ref();
        let Some(polled) = &snapshot.server else {
            // A server that has not been polled yet has the default facts.
            return flag.is_some().then(ServerFacts::default);
        };

        let members = polled.members.iter().map(|member| RecordedMember {
            node: member.id,
            name: member.name.clone(),
            votes: member.votes,
            ..RecordedMember::default()
        });
        Some(ServerFacts {
            responds: polled.answers,
            is_up: state == LocalServerState::Up,
            is_down: state == LocalServerState::Down,
            has_leader: polled.leader.is_some(),
            is_leader_optional: flag
                .is_some_and(|flag| flag.kind().properties().is_status_optional),
            leader: polled.leader.as_ref().and_then(|leader| leader.id),
            applied: polled.applied,
            members: members.collect(),
        })
    }

    /// Collects the controller's settings from the flags and the current gossip keys.
    fn settings(&self, snapshot: &Snapshot, backup_keys: KeyIds) -> Settings {
        let config = &self.config;
        let backup = &config.backup;
        let keys = snapshot
            .encryption
            .keys
            .iter()
            .map(ToString::to_string)
            .collect();
        // `--restore-from` applies only to an agent that may found a new cluster.
        let imports = backup.restore_from.is_some() && config.admission == BootstrapPolicy::Found;

        Settings {
            cluster: config.cluster.clone(),
            // These tell hosts that replace the cluster's own from those of another environment that share the store.
            deployment: Deployment {
                seeds: self.seeds.clone(),
                keys,
            },
            has_snapshots: self.has_snapshots,
            interval: backup.interval,
            compresses: backup.compresses,
            backup_keys,
            auto_recover: backup.auto_recover,
            // An import creates a cluster, so it needs as many hosts as a bootstrap does.
            import_quorum: if imports {
                config.terms().map(|terms| terms.quorum())
            } else {
                None
            },
        }
    }

    /// Converts a report of `exec` for the controller. An invalid server id counts as unreadable data.
    pub(super) fn launcher(&self, report: LauncherReport, snapshot: &Snapshot) -> Launcher {
        let server_id = report.server_id.clone().map(TryInto::try_into).transpose();
        Launcher {
            is_running: report.is_running,
            host: self.host_digest(&report, snapshot),
            paths: digest(&report.paths.join("\n")),
            resolved: resolved_dirs(&report),
            is_unreadable: report.is_unreadable || server_id.is_err(),
            server_id: server_id.unwrap_or_default(),
            index: report.index,
            log_end: report.log_end,
            staged: report.staged,
            error: report
                .error
                .map(|error| abridged(&error, MAX_ERROR_LEN).into_owned()),
            failed_order: report.failed_order,
            version: report.version.map(Into::into),
            can_prepare: report.can_prepare,
            can_export: report.can_export,
            free_bytes: report.free_bytes,
            shutdown: report.shutdown,
        }
    }

    /// Identifies this host without the agent's state. The mounts are part of it, so that a host whose volume is not
    /// mounted does not pass for one that has lost its data. Returns `None` if the host cannot be identified, as in a
    /// pod without `--statefulset` or on a machine without an id.
    fn host_digest(&self, launcher: &LauncherReport, snapshot: &Snapshot) -> Option<String> {
        let place = if kubernetes::is_in_pod() {
            // A StatefulSet runs at most one pod of a name, and only with its claim.
            self.config.statefulset.clone()?
        } else {
            serde_json::to_string(&(&snapshot.myself()?.endpoints, mounts(launcher))).ok()?
        };

        let machine = self.machine.as_ref()?;
        let name = &self.config.node_name;
        Some(digest(&format!("{machine}\n{name}\n{place}")))
    }
}

/// Returns `None` if an older `exec` has not resolved its paths.
fn resolved_dirs(launcher: &LauncherReport) -> Option<ResolvedDirs> {
    if launcher.resolved_paths.is_empty() {
        return None;
    }

    let paths: Option<Vec<String>> = launcher.resolved_paths.iter().cloned().collect();
    let mounts = serde_json::to_string(&mounts(launcher)).ok()?;
    Some(ResolvedDirs {
        paths: paths.map(|paths| digest(&paths.join("\n"))),
        mounts: digest(&mounts),
    })
}

/// Leaves out the devices, which can change at a reboot.
fn mounts(launcher: &LauncherReport) -> Vec<(&PathBuf, &PathBuf)> {
    launcher
        .dirs
        .iter()
        .map(|dir| (&dir.mount_point, &dir.path_in_volume))
        .collect()
}
