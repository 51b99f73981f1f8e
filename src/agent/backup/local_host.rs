//! Applies the store's last known record to this host, and gossips the host's report.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use chronik_core::{
    bootstrap::{Attestation, Author, ClusterId, DirectiveAction, Reason, ServerId, Status, WaitCause},
    disaster_recovery::{
        ClusterRecord, DataCopy, Hold, HostReport, LocalHost, Peer, RECORD_POLL_INTERVAL, ServerState,
    },
    escape::shown,
    machine::Machine,
    node::NodeId,
};
use chronik_providers::text::abridged;
use tokio::sync::{mpsc, oneshot};

use super::context::{self, Context};
use crate::{
    agent::reserved_tags,
    backup_state::{BackupState, KnownRecord, LauncherReport, REPORT_TAG, describe_recovery},
    config::Config,
    notice::{self, Event},
    os::{clock::now, kubernetes},
    repair_inputs::termination::digest,
    servers::LocalServerState,
    snapshot::Snapshot,
    storage::state_dir::copy_detection::machine_digest,
};

const INTERVAL: Duration = Duration::from_secs(1);
const INTERVAL_WHILE_HELD: Duration = Duration::from_millis(200);
/// How long replaced data stays in place while the new cluster has no backup. If its only member is lost, this is the best copy.
const FIRST_BACKUP_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_ERROR_LEN: usize = 400;
/// The name under which a recovery abandons the old cluster in gossip.
pub(crate) const AUTHOR: &str = "recovery";

/// What the event loop must apply.
#[derive(Debug)]
pub(crate) struct HostUpdate {
    hold: Option<Reason>,
    replaced: BTreeSet<ClusterId>,
    adopt: Option<ClusterId>,
    report: HostReport,
    event: Option<Event>,
    /// Receives the cluster in which the local server was last started.
    reply: oneshot::Sender<Option<ClusterId>>,
}

impl HostUpdate {
    /// Returns the event to publish, if any.
    pub(crate) fn apply(self, machine: &mut Machine, by: &Author, now: Instant) -> Option<Event> {
        machine.bootstrap().set_hold(self.hold, now);
        machine.bootstrap().replace_clusters(&self.replaced, self.adopt, by, now);
        reserved_tags::publish(machine, REPORT_TAG, serde_json::to_string(&self.report).ok().as_deref(), now);
        // The task may have ended.
        self.reply.send(machine.bootstrap().started_cluster()).ok();
        self.event
    }
}

/// What one round passes to the next.
#[derive(Default)]
struct Memory {
    /// The token of the record that the event loop has applied, and since when.
    applied: Option<(Option<u64>, Instant)>,
    started_cluster: Option<ClusterId>,
    host: Option<String>,
    /// The time of the last recovery that was reported as an event.
    announced: Option<u64>,
    /// The agents that have another record than this one, and since when.
    differing: BTreeMap<NodeId, Instant>,
}

pub(super) async fn run(context: &Context, updates: mpsc::Sender<HostUpdate>) {
    let mut memory = Memory::default();
    let machine = kubernetes::namespace_identity().or_else(machine_digest);
    loop {
        let (snapshot, state) = (context.handle.snapshot(), context.read(BackupState::clone));
        if let Some((machine, launcher)) = machine.as_ref().zip(state.launcher(now())) {
            memory.host = host_digest(machine, &context.config(), &snapshot, launcher);
        }
        let (local, record) = (observe(context, &snapshot, &state, &memory), state.record());
        let (duty, mut report) = (local.duty(record), local.report(record));
        let token = report.token;
        report.token = token.filter(|_| state.known.as_ref().is_some_and(|known| known.is_durable));
        // Until the event loop has named the cluster of the last start, the data may be mistaken for another's.
        let hold = duty.hold.or(memory.applied.is_none().then_some(Hold::StoreUnread));
        let (reply, applied) = oneshot::channel();
        let update = HostUpdate {
            hold: hold.map(|hold| explain(hold, &state, context.link.has_snapshots)),
            replaced: record.map(ClusterRecord::replaced).unwrap_or_default(),
            adopt: duty.adopt,
            report,
            event: recovery_event(record, &snapshot, &mut memory.announced),
            reply,
        };
        let (Ok(()), Ok(started_cluster)) = (updates.send(update).await, applied.await) else { return };
        memory.started_cluster = started_cluster;
        memory.applied = memory.applied.filter(|(known, _)| *known == token).or(Some((token, now())));
        let peers = context::responsive_peers(&snapshot);
        let replaced = record.map(|it| find_replaced_servers(it, &peers)).unwrap_or_default();
        let unprepared =
            record.filter(|_| context.link.has_snapshots).map(|it| find_unprepared(it, peers, &mut memory));
        context.update(|state| {
            (state.duty, state.unprepared, state.replaced_servers) =
                (duty, unprepared.unwrap_or_default(), replaced)
        });
        tokio::time::sleep(if hold.is_some() { INTERVAL_WHILE_HELD } else { INTERVAL }).await;
    }
}

fn observe(context: &Context, snapshot: &Snapshot, state: &BackupState, memory: &Memory) -> LocalHost {
    let (bootstrap, launcher) = (&snapshot.founding, state.launcher(now()));
    // A launcher that reported before the record took effect may have started its server since.
    let is_fenced = memory.applied.zip(state.launcher.as_ref()).is_some_and(|((token, since), (at, _))| {
        token == state.record().map(|record| record.token) && since < *at
    });
    let is_down = context.handle.server_health.borrow().state == LocalServerState::Down;
    let responds = snapshot.server.as_ref().is_some_and(|seen| seen.answers);
    let server = match launcher {
        _ if context.is_serving(snapshot) => ServerState::Serving,
        _ if responds => ServerState::Running,
        Some(it) if it.is_running => ServerState::Running,
        // A server that is about to start empty has lost nothing.
        Some(it) if it.server_id.is_none() && !it.is_unreadable && bootstrap.decision.group().is_some() => {
            ServerState::Unknown
        }
        Some(_) if is_fenced && is_down => ServerState::Stopped,
        Some(_) | None => ServerState::Unknown,
    };
    let copy = |id: Option<ServerId>, index| {
        let derived = id.and_then(|id| ClusterId::of_server_data(&snapshot.about.cluster, &id));
        DataCopy { cluster_id: derived.or(memory.started_cluster), index, ..DataCopy::default() }
    };
    let data = if let Some(it) = launcher.filter(|it| !it.is_running) {
        let id = it.server_id.clone().and_then(|id| id.try_into().ok());
        (it.server_id.is_some() || it.is_unreadable).then(|| DataCopy {
            log_end: it.log_end,
            is_unreadable: it.is_unreadable,
            ..copy(id, it.index)
        })
    } else {
        let leaderless = snapshot.server.as_ref().filter(|it| it.answers && !snapshot.quorum.has_quorum());
        let index = leaderless.filter(|_| server == ServerState::Running).and_then(|seen| seen.applied);
        let is_blank = snapshot.myself().is_some_and(|me| me.founding.attestation == Attestation::Blank);
        let id = bootstrap.server.as_ref().map(|it| it.report.server_id.clone());
        (!is_blank && (id.is_some() || memory.started_cluster.is_some())).then(|| copy(id, index))
    };
    // A new launcher can report an empty directory before its paths. The previous one's must not stand in for them.
    let has_paths = data.is_some() || launcher.is_some_and(|it| !it.is_running);
    let paths = state.launcher.as_ref().filter(|_| has_paths).map(|(_, it)| digest(&it.paths.join("\n")));
    let error = state
        .obstacle(snapshot.about.started.instant, responds, now())
        .filter(|_| context.link.has_snapshots);
    let error = error.map(|error| abridged(error, MAX_ERROR_LEN).into_owned());
    let is_served = |KnownRecord { record, since, .. }: &KnownRecord| {
        let is_safe = state.latest(record.cluster_id).is_some() || since.elapsed() > FIRST_BACKUP_TIMEOUT;
        is_safe && context::peers(snapshot).values().any(|peer| peer.report.is_serving(record))
    };
    LocalHost {
        node: snapshot.about.id,
        cluster_id: bootstrap.cluster.as_ref().map(|cluster| cluster.id),
        is_cluster_confirmed: bootstrap.cluster.as_ref().is_some_and(|cluster| {
            cluster.established || cluster.founding.as_ref().is_some_and(|it| it.operator().is_some())
        }),
        report: HostReport { token: None, host: memory.host.clone(), paths, server, data, error },
        staged: launcher.and_then(|it| it.staged.clone()),
        access: state.access,
        is_record_served: state.known.as_ref().is_some_and(is_served),
        is_replaced_in_gossip: is_replaced_in_gossip(bootstrap),
    }
}

/// The server of a cluster that an operator has abandoned keeps running, so that its data can be copied.
fn is_replaced_in_gossip(bootstrap: &Status) -> bool {
    let is_replaced = |id| {
        bootstrap.words.iter().any(|it| it.said == DirectiveAction::Over(id) && it.by.to_string() == AUTHOR)
    };
    bootstrap
        .decision
        .reasons()
        .iter()
        .any(|it| matches!(it, Reason::ClusterGivenUp { cluster_id } if is_replaced(*cluster_id)))
}

/// Returns the names of the hosts whose servers still run in a replaced cluster.
fn find_replaced_servers(record: &ClusterRecord, peers: &BTreeMap<NodeId, Peer>) -> Vec<String> {
    let runs_replaced = |Peer { report, .. }: &&Peer| {
        report.is_running()
            && report.data.and_then(|data| data.cluster_id).is_some_and(|id| record.is_replaced(id))
    };
    peers.values().filter(runs_replaced).map(|peer| peer.name.clone()).collect()
}

/// Returns the hosts that would hold up a recovery, so that this is noticed before one is needed.
fn find_unprepared(
    record: &ClusterRecord,
    peers: BTreeMap<NodeId, Peer>,
    memory: &mut Memory,
) -> Vec<(String, String)> {
    let differing = peers.iter().filter(|(_, peer)| peer.report.token != Some(record.token));
    memory.differing =
        differing.map(|(node, _)| (*node, memory.differing.get(node).copied().unwrap_or_else(now))).collect();
    let describe = |(node, Peer { name, report, .. })| {
        if memory.differing.get(&node).is_some_and(|since| now() - *since > RECORD_POLL_INTERVAL) {
            return Some((
                name,
                "it has not read the same record as this host; all agents must reach the same --backup"
                    .to_owned(),
            ));
        }
        Some((name, shown(report.error.as_ref().filter(|_| report.is_running())?).into_owned()))
    };
    peers.into_iter().filter_map(describe).collect()
}

/// Identifies this host without the agent's state. The mounts are part of it, so that a host whose volume is not mounted
/// does not pass for one that has lost its data.
fn host_digest(
    machine: &str,
    config: &Config,
    snapshot: &Snapshot,
    launcher: &LauncherReport,
) -> Option<String> {
    let place = if kubernetes::is_in_pod() {
        // A StatefulSet runs at most one pod of a name, and only with its claim.
        config.draft.statefulset.clone()?
    } else {
        let mounts: Vec<_> =
            launcher.dirs.iter().map(|dir| (&dir.mount_point, &dir.path_in_volume)).collect();
        serde_json::to_string(&(&snapshot.myself()?.endpoints, mounts)).ok()?
    };
    Some(digest(&format!("{machine}\n{}\n{place}", config.node_name)))
}

/// Describes a hold, with its fix.
pub(crate) fn explain(hold: Hold, state: &BackupState, has_snapshots: bool) -> Reason {
    let detail = |text: Option<&String>| text.map(|text| format!(" ({})", shown(text))).unwrap_or_default();
    let error = state.launcher(now()).and_then(|it| it.error.as_ref());
    match hold {
        Hold::StoreUnread => WaitCause::STORE_UNREAD
            .reason(&detail(state.store_error.as_ref()), "make sure that this host can read the --backup URL"),
        Hold::ClusterExists => WaitCause::CLUSTER_EXISTS.reason(
            &state.record().map(|record| record.cluster_id.to_string()).unwrap_or_default(),
            if has_snapshots {
                "wait for its members, or if they are lost, run `chronik-agent backup restore`; to start empty, use another --backup URL"
            } else {
                "bring its members back; to start again, use another --backup URL"
            },
        ),
        Hold::Recovering => WaitCause::RECOVERING.reason(
            &detail(state.store_error.as_ref().or(state.waiting.as_ref()).or(error)),
            "correct any error, or else wait; if it cannot finish, see \"A recovery that cannot finish\" in backup.md",
        ),
        Hold::Replaced => WaitCause::CLUSTER_REPLACED.reason(
            &detail(error),
            "run the server through `exec`, which moves the data aside once it reaches the new cluster",
        ),
    }
}

fn recovery_event(
    record: Option<&ClusterRecord>,
    snapshot: &Snapshot,
    announced: &mut Option<u64>,
) -> Option<Event> {
    let recovery =
        record?.last_recovery.as_ref().filter(|it| announced.replace(it.unix_ms) != Some(it.unix_ms))?;
    let started = snapshot.about.started;
    let age = Duration::from_millis(started.unix_ms().saturating_sub(recovery.unix_ms));
    let at = started.instant.checked_sub(age).filter(|_| !age.is_zero()).unwrap_or_else(now);
    let values = [("details", shown(&describe_recovery(recovery)).into_owned())];
    Some(Event {
        is_past: !age.is_zero(),
        ..Event::new(&notice::RECOVERED, (at, at), Vec::new(), None, &values)
    })
}
