//! Does the I/O of the backup controller as `src/node/operator/backup` does, and carries out its tasks as `exec` does.

use std::time::Duration;

use chronik_core::{
    bootstrap::{Author, AuthorName, ClusterId},
    membership::ReservedTag,
};
use chronik_rules::disaster_recovery::{
    self, Action, BackupKind, ClusterRecord, Controller, ControllerState, Event, Hold, HostUpdate,
    LastBackup, Launcher, Plan, RECOVERY_AUTHOR, RecordedMember, Request, Restoration, ServerFacts,
    ServerState, Settings, Shutdown, Staged, Task, View,
};

use super::{
    Deployment, Recovery,
    faults::{DirContents, FaultKind},
    raft::{self, ClusterNumber, MemberId, TICK},
    server_id,
    store::StoreMutant,
};
use crate::world::HostIndex;

/// `--backup-interval`.
const BACKUP_INTERVAL: Duration = Duration::from_secs(60);
/// The time within which a request must be answered.
const REQUEST_LIMIT: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct HostRecovery {
    /// The copy in the agent's state directory.
    pub(super) record: Option<ClusterRecord>,
    /// The journal in the data directory.
    pub(super) staged: Option<(Staged, ClusterNumber)>,
    pub(super) controller: Option<Controller>,
    /// The actions under way, each with the time at which it takes effect.
    pending: Vec<(Duration, Action)>,
    failed_order: Option<u64>,
    has_exported: bool,
    /// The time at which the launcher began to stage or export.
    copying_since: Option<Duration>,
    response: Option<Result<Plan, String>>,
}

impl Deployment {
    /// Holds back an agent that has just started, and discards what is not on its disks.
    pub(super) fn restart_recovery(&mut self, host: HostIndex) {
        let HostRecovery { record, staged, .. } = std::mem::take(&mut self.hosts[host].recovery);
        let seed = self.unix_ms() << 16 | u64::from(self.site.number) << 8 | host as u64;
        let controller = Controller::new(record.clone(), seed, self.world.now);
        self.world.drive_machine(host, |machine, now| {
            machine
                .bootstrap()
                .set_hold(Some(controller.initial_hold()), now)
        });
        self.set_tag(host, ReservedTag::Instance, Some(self.site.instance(host)));
        self.hosts[host].recovery = HostRecovery {
            record,
            staged,
            controller: Some(controller),
            ..HostRecovery::default()
        };
    }

    pub(crate) fn backup_state(&self, host: HostIndex) -> &ControllerState {
        self.hosts[host]
            .recovery
            .controller
            .as_ref()
            .unwrap()
            .state()
    }

    pub(crate) fn knows_cluster(&self, host: HostIndex) -> bool {
        self.world
            .machine(host)
            .bootstrap_status()
            .cluster
            .is_some()
    }

    /// Runs `backup restore` on `host`, until the cluster is closed or the request is refused.
    pub(crate) fn restore(&mut self, host: HostIndex, request: Request) -> Result<Plan, String> {
        self.request_restore(host, request);
        self.run_until(REQUEST_LIMIT + self.site.copy_time, |run| {
            run.hosts[host].recovery.response.is_some()
        });
        self.hosts[host].recovery.response.take().unwrap()
    }

    /// Runs `backup restore` on `host` in the background.
    pub(crate) fn request_restore(&mut self, host: HostIndex, request: Request) {
        self.note(format_args!(
            "n{host} is asked to restore {:?}",
            request.wanted
        ));
        self.hosts[host].recovery.response = None;
        self.watch_absent_voters(host);
        self.control(
            host,
            vec![Event::RestoreRequested(
                0,
                Request {
                    is_confirmed: true,
                    ..request
                },
            )],
        );
    }

    pub(crate) fn request_cancellation(&mut self, host: HostIndex) {
        self.note(format_args!("n{host} is asked to cancel"));
        self.control(host, vec![Event::CancelRequested(1)]);
    }

    /// Returns the hosts whose servers a recovery keeps from running, although it has not replaced their cluster.
    pub(crate) fn held_hosts(&self) -> Vec<HostIndex> {
        let is_held = |host: &HostIndex| {
            self.backup_state(*host).hold == Some(Hold::Recovering) && self.has_data(*host)
        };
        self.hosts_with_agent()
            .into_iter()
            .filter(is_held)
            .collect()
    }

    pub(super) fn run_recovery(&mut self, host: HostIndex) {
        let due: Vec<_> = self.hosts[host]
            .recovery
            .pending
            .extract_if(.., |(at, _)| *at <= self.now)
            .collect();
        let events: Vec<_> = due
            .into_iter()
            .filter_map(|(_, action)| self.carry_out(host, action))
            .collect();
        let is_tick = self.now.subsec_nanos() == 0;
        let is_supervising = self.raft.servers[host].process.is_some()
            && !self.raft.servers[host].is_hung
            || self.suffers(host, &[FaultKind::OrderlyStop]);
        if !events.is_empty() || is_tick && !is_supervising {
            self.control(host, events);
        }
        if is_tick && is_supervising {
            self.advance_recovery(host);
        }
    }

    fn control(&mut self, host: HostIndex, events: Vec<Event>) {
        let Some(mut controller) = self.hosts[host].recovery.controller.take() else {
            return;
        };
        let is_writable = self.status(host).map(|(_, verdict)| verdict.is_writable);
        let machine = self.world.machine(host);
        let mut membership = machine.membership().clone();
        membership
            .members
            .values_mut()
            .for_each(|it| it.last_heard = machine.gossip().last_heard(it.id));
        let view = View {
            now: self.world.now,
            unix_ms: self.unix_ms(),
            me: self.node_id(host),
            settings: Settings {
                cluster: "chronik".parse().unwrap(),
                deployment: self.site.identity.clone(),
                has_snapshots: true,
                interval: BACKUP_INTERVAL,
                compresses: None,
                backup_keys: Ok(self.site.keys.get(&host).cloned().unwrap_or_default()),
                auto_recover: self.setup.recovery != Recovery::OnRequest,
                import_quorum: self.site.source.as_ref().map(|_| self.setup.voters),
            },
            membership: &membership,
            bootstrap: machine.bootstrap_status(),
            quorum: machine.quorum(),
            peers: disaster_recovery::peers(&membership, |text| serde_json::from_str(text).ok()),
            server: Some(self.server_facts(host)),
            is_writable,
            is_in_maintenance: self.suffers(host, &[FaultKind::Maintenance]),
            unmanaged: self.hosts[host].alone.unmanaged.clone(),
            odd_voters: self
                .site
                .odd_voters
                .iter()
                .map(|it| self.node_id(*it))
                .collect(),
        };
        events
            .into_iter()
            .for_each(|event| controller.handle(event, &view));
        let actions = controller.poll(&view);
        self.hosts[host].recovery.controller = Some(controller);
        for (position, action) in actions.into_iter().enumerate() {
            // Actions take different times, so that their results arrive out of order.
            let ticks = (self.now.as_secs() as usize + host + position) % 3;
            let delay = if matches!(action, Action::Apply(_)) {
                Duration::ZERO
            } else {
                TICK * ticks as u32
            };
            let due = self.now + delay + self.store_delay(host, &action);
            if matches!(action, Action::BackUp(..)) && due > self.now + BACKUP_INTERVAL {
                self.note(format_args!("n{host} begins a long backup"));
            }
            self.hosts[host].recovery.pending.push((due, action));
        }
    }

    fn store_delay(&self, host: HostIndex, action: &Action) -> Duration {
        let seconds = self
            .active_faults
            .iter()
            .filter(|it| it.host == host)
            .map(|it| match (it.kind, action) {
                (FaultKind::SlowRecords(seconds), Action::ReadRecord | Action::WriteRecord(..))
                | (FaultKind::SlowBackups(seconds), Action::BackUp(..)) => seconds,
                _ => 0,
            });
        Duration::from_secs(seconds.sum())
    }

    /// Returns the hosts that are taking a backup.
    pub(crate) fn backing_up(&self) -> Vec<HostIndex> {
        let has_backup = |host: &HostIndex| {
            self.hosts[*host]
                .recovery
                .pending
                .iter()
                .any(|(_, action)| matches!(action, Action::BackUp(..)))
        };
        (0..self.hosts.len())
            .filter(|host| self.has_agent(*host))
            .filter(has_backup)
            .collect()
    }

    /// Runs `backup now` on `host`, without waiting for it.
    pub(crate) fn request_backup(&mut self, host: HostIndex) {
        self.control(host, vec![Event::BackupRequested]);
    }

    fn server_facts(&self, host: HostIndex) -> ServerFacts {
        if !self.answers_in_known_cluster(host) {
            let responds = self.raft.answers(host);
            return ServerFacts {
                responds,
                is_down: !responds,
                ..ServerFacts::default()
            };
        }
        let members = self.server_view(host).members.into_values();
        let has_leader = self.raft.process(host).leader.is_some();
        ServerFacts {
            responds: true,
            is_up: true,
            has_leader,
            leader: self
                .raft
                .leader
                .filter(|it| has_leader && self.has_agent(*it))
                .map(|it| self.node_id(it)),
            members: members
                .map(|it| RecordedMember {
                    node: it.node,
                    name: it.name,
                    votes: it.is_voter,
                    ..RecordedMember::default()
                })
                .collect(),
            ..ServerFacts::default()
        }
    }

    fn carry_out(&mut self, host: HostIndex, action: Action) -> Option<Event> {
        let reached = self.reach_store(host);
        if matches!(
            action,
            Action::ReadRecord | Action::Review { .. } | Action::Survey(..)
        ) {
            *self.site.polls.entry(host).or_default() += 1;
        }
        Some(match action {
            Action::ReadRecord | Action::WriteRecord(..) if self.site.mistyped.contains(&host) => {
                Event::Record(Ok(super::store::Site::new(9).store.head()))
            }
            Action::ReadRecord => Event::Record(reached.map(|()| self.site.store.head())),
            Action::WriteRecord(number, record) => Event::Record(reached.map(|()| {
                self.write_record(host, number, record);
                self.site.store.head()
            })),
            Action::SaveRecord(record) => {
                self.hosts[host].recovery.record = record;
                Event::Saved(Ok(()))
            }
            Action::Apply(update) => {
                let (started, branch) = (
                    self.apply_update(host, update),
                    self.world.machine_mut(host)?.branch(),
                );
                Event::Applied(
                    started,
                    branch.filter(|_| {
                        self.operator.mutant != Some(super::operator::Mutant::NoBranches)
                    }),
                )
            }
            Action::FindVolumes(instances) => {
                Event::Volumes(instances.into_iter().map(|it| (it, Vec::new())).collect())
            }
            Action::Survey(id, _) => {
                let mut backups = self.site.store.list();
                if self.site.mutant == Some(StoreMutant::SkipsUnreadableBackups)
                    && !self.site.keys.contains_key(&host)
                {
                    backups.retain(|backup| backup.encoding.key().is_none());
                }
                Event::Surveyed(id, reached.map(|()| (self.census(host), backups)))
            }
            Action::Review { .. } => Event::Reviewed {
                backups: reached.ok().map(|()| self.site.store.list()),
                data_version: None,
            },
            Action::BackUp(..) if !self.answers_in_known_cluster(host) => {
                Event::BackedUp(Err("it is down".to_owned()))
            }
            Action::BackUp(cluster_id, kind) => Event::BackedUp(reached.map(|()| {
                (
                    self.back_up(host, cluster_id, kind == BackupKind::Final),
                    None,
                )
            })),
            Action::Verify(id, backup) => Event::Verified(
                id,
                reached.map(|()| self.site.store.contents(&backup).is_some()),
            ),
            Action::Import => Event::Imported(reached.map(|()| self.import())),
            Action::Planned(_, response) => {
                self.note(format_args!("n{host} responds: {response:?}"));
                self.hosts[host].recovery.response = Some(response);
                return None;
            }
            Action::RefuseBackup(_) | Action::Cancelled(..) => return None,
        })
    }

    fn apply_update(&mut self, host: HostIndex, update: HostUpdate) -> Option<ClusterId> {
        let HostUpdate {
            hold,
            replaced,
            adopt,
            mut report,
            ..
        } = update;
        report.is_watching |= self.site.mutant == Some(StoreMutant::AlwaysWatching);
        report.is_backing_up &= self.site.mutant != Some(StoreMutant::SilentBackups);
        report.has_odd_data &= self.site.mutant != Some(StoreMutant::HiddenDifference);
        if self.site.mutant == Some(StoreMutant::HiddenSeedCheck)
            && report.server == ServerState::CheckingSeeds
        {
            report.server = ServerState::Stopped;
        }
        self.check_undisturbed(host);
        self.set_tag(
            host,
            ReservedTag::Recovery,
            serde_json::to_string(&report).ok(),
        );
        let by = Author {
            by: RECOVERY_AUTHOR.parse().ok().map(AuthorName),
            ..Author::default()
        };
        self.world.drive_machine(host, |machine, now| {
            machine.bootstrap().set_hold(hold, now);
            machine.replace_clusters(&replaced, adopt, &by, now);
            machine.bootstrap().started_cluster()
        })
    }

    pub(super) fn launcher_report(&self, host: HostIndex) -> Launcher {
        let mut report = self.report_on_usual_dir(host);
        let Some(contents) = self.other_data_dir(host) else {
            return report;
        };

        // The agent's digest of a host includes the directory's place in its volume.
        report.host = Some(format!("{}/other", self.site.instance(host)));
        report.paths = "/other".to_owned();
        if self.site.mutant == Some(StoreMutant::DataInEveryDirectory) {
            return report;
        }

        report.server_id = match contents {
            DirContents::OwnData => return report,
            DirContents::ForeignData => Some("etcd:abcdef/1".to_owned().try_into().unwrap()),
            DirContents::Nothing | DirContents::UnreadableFiles => None,
        };
        report.is_unreadable = contents == DirContents::UnreadableFiles;
        report.index = None;
        report
    }

    fn report_on_usual_dir(&self, host: HostIndex) -> Launcher {
        let (server, state) = (&self.raft.servers[host], &self.hosts[host].recovery);
        let data = server.data.as_ref().filter(|_| server.process.is_none());
        let step = if state.has_exported {
            Shutdown::Finished
        } else {
            Shutdown::Exited
        };
        let shutdown = self
            .suffers(host, &[FaultKind::OrderlyStop])
            .then_some(step);
        Launcher {
            is_running: server.process.is_some() || shutdown.is_some(),
            host: Some(self.site.instance(host)),
            server_id: data.map(|data| server_id(data.member)),
            is_unreadable: data.is_some_and(|data| data.is_corrupt),
            index: data.map(|data| data.applied as u64),
            staged: state.staged.clone().map(|(staged, _)| staged),
            error: state.failed_order.map(|_| "the tool has failed".to_owned()),
            failed_order: state.failed_order,
            version: Some((
                3,
                if self.suffers(host, &[FaultKind::NewerServer]) {
                    6
                } else {
                    5
                },
            )),
            can_prepare: self.site.can_prepare,
            can_export: self.site.can_prepare && !state.has_exported,
            free_bytes: self.host_report(host).free_bytes,
            shutdown,
            ..Launcher::default()
        }
    }

    /// Lets the launcher report, and carry out its task.
    pub(super) fn advance_recovery(&mut self, host: HostIndex) {
        if self.hosts[host].recovery.controller.is_none() {
            return;
        }
        self.control(
            host,
            vec![Event::Launcher(Box::new(self.launcher_report(host)))],
        );
        let ControllerState {
            instruction,
            export,
            ..
        } = self.backup_state(host).clone();
        let staged = self.hosts[host].recovery.staged.clone();
        let exports = instruction.last_backup == Some(LastBackup::Export)
            && !self.hosts[host].recovery.has_exported;
        let stages = matches!(&instruction.task, Some(Task::Stage(wanted))
            if staged.as_ref().is_none_or(|(it, _)| it.restoration != *wanted));
        let is_broken = self.suffers(host, &[FaultKind::BrokenRestoreTool, FaultKind::FullDisk]);
        let state = &mut self.hosts[host].recovery;
        state.copying_since =
            (exports || stages && !is_broken).then(|| state.copying_since.unwrap_or(self.now));
        if let Some(since) = state.copying_since {
            state.failed_order = None;
            if self.now < since + self.site.copy_time {
                return;
            }
        }
        state.has_exported |= exports;
        if let Some(export) = export.filter(|_| exports && self.has_data(host))
            && self.reach_store(host).is_ok()
            && !self.suffers(host, &[FaultKind::BrokenExport])
        {
            self.note(format_args!("n{host} exports its data"));
            self.back_up(host, export.cluster_id, true);
        }
        match (instruction.task, staged) {
            (Some(Task::Stop), _) => self.raft.servers[host].process = None,
            (Some(Task::Install(_)), Some((staged, cluster))) => {
                self.note(format_args!("n{host} installs the restored data"));
                self.raft.install(cluster, host);
                self.hosts[host].alone.clear_data_dir();
                self.hosts[host].recovery.staged = Some((
                    Staged {
                        is_installed: true,
                        ..staged
                    },
                    cluster,
                ));
            }
            (Some(Task::MoveAside), _) => {
                self.note(format_args!("n{host} moves the replaced data aside"));
                self.clear_data_dir(host);
            }
            (Some(Task::Stage(wanted)), _) if stages => {
                let order = wanted.order;
                self.hosts[host].recovery.failed_order =
                    (is_broken || !self.stage(host, wanted)).then_some(order);
            }
            _ => {}
        }
    }

    pub(super) fn stage(&mut self, host: HostIndex, restoration: Restoration) -> bool {
        let contents = match &restoration.backup {
            Some(id) => self
                .reach_store(host)
                .ok()
                .and_then(|()| self.site.store.contents(id)),
            None => self.has_data(host).then(|| self.contents_on(host)),
        };
        let Some(contents) = contents else {
            return false;
        };
        self.note(format_args!("n{host} stages {contents:?}: {restoration:?}"));
        let cluster = self
            .inherited
            .keys()
            .next_back()
            .unwrap_or(&self.raft.cluster)
            + 1;
        self.inherited.insert(cluster, contents);
        let cluster_id = derived_id(raft::first_member(cluster)).unwrap();
        self.hosts[host].recovery.staged = Some((
            Staged {
                restoration,
                cluster_id,
                is_installed: false,
            },
            cluster,
        ));
        true
    }

    /// Each start of a server is followed by a new launcher.
    pub(super) fn renew_launcher(&mut self, host: HostIndex) {
        let state = &mut self.hosts[host].recovery;
        (state.staged, state.failed_order, state.has_exported) = (None, None, false);
    }

    pub(super) fn unix_ms(&self) -> u64 {
        self.now.as_millis().try_into().unwrap()
    }
}

/// Returns the cluster id that agents derive from a member's data.
pub(super) fn derived_id(member: MemberId) -> Option<ClusterId> {
    ClusterId::of_server_data(&"chronik".parse().unwrap(), &server_id(member))
}
