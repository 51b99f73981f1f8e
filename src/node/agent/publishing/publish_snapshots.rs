//! Publishes the event loop's state as snapshots, and logs the changes between them.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use chronik_core::{
    gossip::DialStats, machine::Machine, membership::Membership, node::NodeId,
    quorum::QuorumStatus, view::View,
};
use chronik_os::quota::QuotaUsage;
use chronik_servers::PolledServerStatus;
use tokio::sync::watch;

use super::{
    directive_log, member_servers, snapshot_schedule::SnapshotSchedule, view_driver::ViewDriver,
    wait_reason_log::ReasonLog,
};
use crate::{
    agent::{
        events::{
            seat_changes::SeatChanges, server_changes::ServerChanges, snapshot_diff::SnapshotDiffer,
        },
        seeds::provider_reports::ProviderReports,
    },
    handle::LoopChannels,
    notice::{Event, History},
    operator::loop_hooks::{Assessment, LoopHooks},
    retry_join::ProviderPoller,
    services::server_list::{ServersUnknown, ShownServers},
    snapshot::{AgentStartupInfo, Discovery, MemberVersions, Snapshot, StateWriteStats},
};

/// Interval at which the other tasks' results are collected, and a snapshot is taken unless the fleet is large and at rest.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// Time by which the periodic publication of the agent's state may be delayed, so that it can share a wake-up with
/// other work such as a probe.
const REFRESH_SLACK: Duration = Duration::from_millis(400);
/// Log target of the per-member messages, for use in `--log-level`.
const MEMBERS_LOG_TARGET: &str = "chronik_agent::members";

/// What a snapshot is made of, beside the state machine. The event loop owns these, and forwards their inputs to them.
pub(crate) struct SnapshotSources {
    pub(crate) channels: Arc<LoopChannels>,
    pub(crate) providers: ProviderReports,
    pub(crate) view: ViewDriver,
    pub(crate) operator: LoopHooks,
}

impl SnapshotSources {
    pub(crate) fn new(
        about: &Arc<AgentStartupInfo>,
        pollers: &[ProviderPoller],
        operator: LoopHooks,
        remembered: &BTreeMap<SocketAddr, NodeId>,
    ) -> Self {
        let channels = Arc::new(LoopChannels::default());
        Self {
            providers: ProviderReports::new(pollers, about.clone(), channels.clone()),
            view: ViewDriver::new(remembered, about),
            operator,
            channels,
        }
    }

    /// Tells the status whether the other hosts fail to reach this agent's address.
    pub(crate) fn set_unreached(&self, is_unreached: bool) {
        self.operator.set_unreached(is_unreached);
    }

    /// Gossips the version of the local server's program.
    pub(crate) fn announce_installed_version(&self, machine: &mut Machine, now: Instant) {
        self.operator.announce_installed_version(machine, now);
    }

    /// Returns true if the last poll could not tell whether the local server is up.
    pub(crate) fn is_poll_inconclusive(&self) -> bool {
        self.operator.is_poll_inconclusive()
    }
}

/// The publisher of the agent's state for the API and other tasks.
pub(crate) struct Publisher {
    about: Arc<AgentStartupInfo>,
    /// The observed state of the local server, if a driver polls it.
    server: Option<Arc<PolledServerStatus>>,
    latest: Arc<Snapshot>,
    /// Wakes the readers that wait for a change.
    snapshots: watch::Sender<Arc<Snapshot>>,
    seat_changes: SeatChanges,
    server_changes: ServerChanges,
    differ: SnapshotDiffer,
    reasons: ReasonLog,
    refresh_at: Instant,
    schedule: SnapshotSchedule,
}

impl Publisher {
    /// Creates a publisher, and returns it with the receiver of the agent state that it publishes.
    pub(crate) fn new(
        machine: &Machine,
        about: Arc<AgentStartupInfo>,
        sources: &SnapshotSources,
    ) -> (Self, watch::Receiver<Arc<Snapshot>>) {
        let now = about.started.instant;
        let first = Arc::new(Snapshot {
            notices: Arc::new(History::starting_after(about.index_base())),
            servers: ShownServers {
                index: about.index_base(),
                ..ShownServers::default()
            },
            versions: versions(machine),
            ..snapshot(
                machine,
                &about,
                sources.providers.current(),
                None,
                None,
                now,
            )
        });

        let differ = SnapshotDiffer::new(&first);
        let (snapshots, receiver) = watch::channel(first.clone());

        let publisher = Self {
            about,
            server: None,
            latest: first,
            snapshots,
            seat_changes: SeatChanges::default(),
            server_changes: ServerChanges::default(),
            differ,
            reasons: ReasonLog::default(),
            refresh_at: now,
            schedule: SnapshotSchedule::new(now),
        };
        (publisher, receiver)
    }

    /// Returns the time at which the event loop must wake up to publish the agent's state again.
    pub(crate) fn next_deadline(&self, machine: &Machine, sources: &SnapshotSources) -> Instant {
        let paused_until = self.schedule.paused_until();
        let has_news = self.is_outdated(machine, sources) || self.has_discovery_news(sources);
        let changes = [
            has_news.then_some(paused_until),
            sources.view.next_update(),
            self.server_changes.deadline(),
        ];
        changes
            .into_iter()
            .flatten()
            .map(|at| at.max(paused_until))
            .chain(sources.view.tracker.next_probe())
            .fold(self.refresh_at + REFRESH_SLACK, Instant::min)
    }

    /// Forces the agent's state to be published in this loop iteration.
    pub(crate) fn refresh(&mut self, now: Instant) {
        self.refresh_at = now;
        self.schedule.record_activity(now);
    }

    pub(crate) fn latest(&self) -> &Arc<Snapshot> {
        &self.latest
    }

    /// Returns the latest observation of the local server, which may be newer than the latest snapshot.
    pub(crate) fn server(&self) -> Option<&PolledServerStatus> {
        self.server.as_deref()
    }

    /// Stores the latest observation of the local server.
    pub(crate) fn update_server(&mut self, latest: PolledServerStatus, now: Instant) {
        let has_changed = self
            .server
            .as_ref()
            .is_none_or(|last| last.index != latest.index);
        if has_changed {
            self.refresh(now);
        }
        self.server = Some(Arc::new(latest));
    }

    /// Returns true if a refresh is due, or a change that need not wait for others. None waits if it concerns the cluster,
    /// or if it `is_awaited` by a client whose next read must show it.
    pub(crate) fn is_due(
        &self,
        machine: &Machine,
        sources: &SnapshotSources,
        is_awaited: bool,
        now: Instant,
    ) -> bool {
        let concerns_cluster = self.has_cluster_news(machine)
            && (machine.bootstrap_status().cluster.is_some()
                || self.latest.founding.cluster.is_some());
        let may_publish = is_awaited || concerns_cluster || now >= self.schedule.paused_until();
        now >= self.refresh_at || (may_publish && self.has_change(machine, sources, now))
    }

    /// Returns true if the agent's state has changed since it was last published.
    pub(crate) fn has_change(
        &self,
        machine: &Machine,
        sources: &SnapshotSources,
        now: Instant,
    ) -> bool {
        self.is_outdated(machine, sources)
            || self.has_discovery_news(sources)
            || self.is_view_due(sources, now)
    }

    /// Records how long it took to publish the change in the latest snapshot.
    pub(crate) fn record_change(&mut self, duration: Duration) {
        let members = self.latest.membership.members.len();
        self.schedule
            .record_change(self.latest.taken, duration, members);
    }

    /// Schedules the next refresh, and returns true if this one needs a snapshot.
    pub(crate) fn begin_refresh(
        &mut self,
        machine: &Machine,
        sources: &mut SnapshotSources,
        now: Instant,
    ) -> bool {
        self.refresh_at = now + REFRESH_INTERVAL;
        sources.providers.update_other_clusters(machine);

        // The operator's rules, and the view, tell the time by the snapshots.
        let has_server = self.server.is_some() || machine.bootstrap_status().server.is_some();
        let tracker = &sources.view.tracker;
        let is_view_busy = !tracker.current().is_complete()
            || tracker.is_probing()
            || self.is_view_due(sources, now);
        if has_server || is_view_busy || self.is_outdated(machine, sources) {
            self.schedule.record_activity(now);
        }

        let taken = self.latest.taken;
        let members = machine.membership().members.len();
        let has_operator_news = sources.operator.take_news(machine);
        has_operator_news
            || self.has_discovery_news(sources)
            || self.schedule.is_due(taken, members, now)
    }

    fn is_view_due(&self, sources: &SnapshotSources, now: Instant) -> bool {
        let deadlines = [sources.view.next_update(), self.server_changes.deadline()];
        deadlines.into_iter().flatten().any(|at| at <= now)
    }

    /// A provider's poll gets a snapshot, but does not end the fleet's rest.
    fn has_discovery_news(&self, sources: &SnapshotSources) -> bool {
        self.latest.discovery.index != sources.providers.current().index
    }

    fn is_outdated(&self, machine: &Machine, sources: &SnapshotSources) -> bool {
        let last = &self.latest;
        last.membership.index != sources.view.tracker.members_index(machine.membership())
            || self.has_cluster_news(machine)
    }

    fn has_cluster_news(&self, machine: &Machine) -> bool {
        let published = &self.latest.roster.list;
        let list = &machine.roster().list;
        self.latest.founding.index != machine.bootstrap_status().index
            || self.latest.quorum.index != machine.quorum().index
            || published.planned_stop != list.planned_stop
            || published.rechecked != list.rechecked
            || self.latest.roster.hosts != machine.roster().hosts
    }

    /// Publishes the agent's state and logs what has changed since the last time. `leave_by` is the leave deadline, if
    /// the agent is leaving. Returns the new events, for their handlers.
    pub(crate) fn publish(
        &mut self,
        machine: &Machine,
        sources: &mut SnapshotSources,
        mut quotas: Vec<QuotaUsage>,
        writes: StateWriteStats,
        leave_by: Option<Instant>,
        now: Instant,
    ) -> Vec<Arc<Event>> {
        quotas.extend(dial_usage(machine.gossip().dial_use()));
        let last = self.latest.clone();
        let server = self.server.clone();
        let mut next = Snapshot {
            budgets: quotas,
            writes,
            notices: last.notices.clone(),
            versions: last.versions.clone(),
            ..snapshot(
                machine,
                &self.about,
                sources.providers.current(),
                server,
                leave_by,
                now,
            )
        };

        let has_new_view = if next.leaving {
            sources.view.stop();
            false
        } else {
            sources.view.update(
                machine,
                &sources.channels,
                &sources.operator.confirmed_servers(),
                now,
            )
        };
        let view = sources.view.tracker.current().clone();
        Arc::make_mut(&mut next.membership).index =
            sources.view.tracker.members_index(machine.membership());

        let Assessment {
            report,
            notices: operator_notices,
            has_changed: has_new_status,
        } = sources.operator.assess(&next, &view, now);
        let servers = self.list_servers(&next, machine, &mut sources.operator, &view);

        let mut notices = self.differ.diff(&last, &next, &report.status);
        notices.extend(operator_notices);
        notices.extend(self.seat_changes.poll(&next));
        // A list of voters can be known while the agent is still joining, but may yet grow.
        let list = view.members().and_then(|_| servers.with_all_endpoints());
        notices.extend(self.server_changes.poll(
            list.as_ref(),
            sources.view.tracker.activity(),
            &next,
        ));
        for received in sources
            .channels
            .user_events
            .received
            .send_replace(Vec::new())
        {
            let sender = next.membership.members.get(&received.sender);
            notices.push(Event::of_user(received, sender, now));
        }
        let new_events = record_notices(notices, &mut next);

        if last.membership.index != next.membership.index {
            next.versions = versions(machine);
            log_changes(&last.membership, &next.membership);
        }
        // These log the operator's findings, and each reason to wait that has lasted for a few seconds.
        sources.operator.log_findings(&report.status, now);
        self.reasons.update(&next, now);
        directive_log::log_new(&last, &next);

        let has_new_answers = has_new_view || has_new_status || servers.index != last.servers.index;
        next.view = view;
        next.servers = servers;
        self.replace_snapshot(next, has_new_answers);

        // The new status is announced only now that its snapshot can be read.
        sources.operator.publish_status(&self.latest, report);
        new_events
    }

    fn list_servers(
        &self,
        next: &Snapshot,
        machine: &Machine,
        operator: &mut LoopHooks,
        view: &View,
    ) -> ShownServers {
        if next.leaving {
            return self.latest.servers.clone();
        }

        let is_conflict = next.quorum.status == QuorumStatus::Conflict;
        let signs = next.server_signs();
        let lists_members =
            signs.lists_members_as_servers(machine.roster().source, view.is_complete());
        if lists_members && !is_conflict {
            let hosts = member_servers::as_servers(next, view);
            let list = view.members().map(|_members| hosts.list());
            let list = list.ok_or(ServersUnknown::Joining);
            return self.latest.servers.next(list, hosts, view);
        }

        let hosts = member_servers::beside_seats(next, view);
        let list = operator.usable_servers(next, view);
        self.latest.servers.next(list, hosts, view)
    }

    fn replace_snapshot(&mut self, next: Snapshot, has_new_answers: bool) {
        // A reader that waits for a change is not woken for a refresh.
        let wakes_readers = has_new_answers || has_changed(&self.latest, &next);
        if has_new_answers {
            self.schedule.record_activity(next.taken);
        }

        self.latest = Arc::new(next);
        self.snapshots.send_if_modified(|current| {
            *current = self.latest.clone();
            wakes_readers
        });
    }
}

/// Logs the notices and adds them to the history in `next`. Returns those for the handlers.
fn record_notices(notices: Vec<Event>, next: &mut Snapshot) -> Vec<Arc<Event>> {
    let mut new_events = Vec::new();
    for notice in notices {
        let notice = Arc::make_mut(&mut next.notices).add(notice);
        // A notice about something that happened before this agent started is kept in the history, but not logged.
        if !notice.is_past {
            let since = next.about.started.wall_at(notice.since);
            notice.log(&humantime::format_rfc3339_seconds(since).to_string());
            new_events.push(notice);
        }
    }
    new_events
}

/// Returns true if `next` is more than a periodic refresh of `last`.
fn has_changed(last: &Snapshot, next: &Snapshot) -> bool {
    last.membership.index != next.membership.index
        || last.roster != next.roster
        || last.quorum.index != next.quorum.index
        || last.founding.index != next.founding.index
        || last.discovery.index != next.discovery.index
        || last.notices.last() != next.notices.last()
        || server_index(last) != server_index(next)
        || last.joined != next.joined
        || last.leaving != next.leaving
}

/// Returns the agent version of each member that reports one.
fn versions(machine: &Machine) -> Arc<MemberVersions> {
    let ids = machine.membership().members.keys();
    let versions = ids.filter_map(|id| {
        let version = machine.gossip().agent_version(*id)?;
        Some((*id, version.clone()))
    });
    Arc::new(versions.collect())
}

fn server_index(snapshot: &Snapshot) -> Option<u64> {
    snapshot.server.as_ref().map(|server| server.index)
}

/// Builds a read-only view of the agent's current state. What the machine does not know is left
/// empty for the caller to fill in.
fn snapshot(
    machine: &Machine,
    about: &Arc<AgentStartupInfo>,
    discovery: &Arc<Discovery>,
    server: Option<Arc<PolledServerStatus>>,
    leave_by: Option<Instant>,
    now: Instant,
) -> Snapshot {
    Snapshot {
        about: about.clone(),
        membership: Arc::new(machine.membership().clone()),
        quorum: Arc::new(machine.quorum().clone()),
        founding: Arc::new(machine.bootstrap_status().clone()),
        discovery: discovery.clone(),
        server,
        counters: machine.counters(),
        budgets: Vec::new(),
        writes: StateWriteStats::default(),
        notices: Arc::default(),
        encryption: machine.secrecy(),
        joined: machine.gossip().joined(),
        leaving: leave_by.is_some(),
        taken: now,
        view: Arc::default(),
        servers: ShownServers::default(),
        versions: Arc::default(),
        roster: machine.roster().clone(),
    }
}

/// Describes the limits on outgoing TCP requests as quotas, for the metrics.
fn dial_usage(stats: DialStats) -> [QuotaUsage; 2] {
    let in_flight = QuotaUsage {
        name: "dials",
        used: stats.in_flight,
        limit: DialStats::MAX_IN_FLIGHT,
        refused: 0,
    };
    let waiting = QuotaUsage {
        name: "dials_waiting",
        used: stats.waiting,
        limit: DialStats::MAX_WAITING,
        refused: stats.given_up,
    };
    [in_flight, waiting]
}

/// Logs at debug level each member that is new or has restarted or has a new status. The events reported to operators
/// summarise the same changes.
fn log_changes(before: &Membership, after: &Membership) {
    if !tracing::enabled!(target: MEMBERS_LOG_TARGET, tracing::Level::DEBUG) {
        return;
    }

    for (id, member) in &after.members {
        let name = &member.name;
        let addr = member.addr;
        let status = member.status;

        let Some(known) = before.members.get(id) else {
            tracing::debug!(target: MEMBERS_LOG_TARGET, %name, %id, %addr, %status, "member");
            continue;
        };
        if known.status != status || known.epoch != member.epoch {
            tracing::debug!(
                target: MEMBERS_LOG_TARGET,
                %name, %id, %addr, %status, was = %known.status,
                "member"
            );
        }
    }
}
