//! Stands in for `exec` under a service manager: makes the checks that the shipped table asks for, and obeys it.

use std::{path::Path, time::Duration};

use chronik_core::bootstrap::{Decision, ServerReport};
use chronik_rules::{
    launch::{
        self, Check, Data, Disk, Facts, HostHistory, Instruction, LaunchStage, Obstacle,
        ObstacleKind, Permission, Report,
        old_data::{Evidence, Local, VoterResponse},
        resume_guard::Resume,
    },
    planner::{HostReport, Safeguard},
};

use super::{
    Deployment, Lifecycle, Recovery,
    faults::{CLUSTER_VERSION, DirContents, FaultKind},
    raft, server_id,
};
use crate::world::HostIndex;

/// The size of the server's data.
pub(super) const DATA_BYTES: u64 = 1 << 30;
/// The bytes that a new member copies in a second.
const COPY_RATE: u64 = 512 << 10;
/// The interval of `exec`'s reports.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The service manager's delay before it restarts a server, and `exec`'s before it moves old data aside.
const RETRY_DELAY: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Launcher {
    due: Duration,
    /// How often the data directory has been emptied, which is part of an empty server's id.
    generation: u32,
    old_since: Option<Duration>,
    /// What ended the last round.
    obstacle: Option<Obstacle>,
    /// The agent's memory of the reports.
    pub(super) history: HostHistory,
}

impl Deployment {
    pub(super) fn run_launcher(&mut self, host: HostIndex) {
        let blockers = [
            FaultKind::ServerStop,
            FaultKind::OrderlyStop,
            FaultKind::Shutdown,
            FaultKind::HungDisk,
        ];
        self.hosts[host]
            .launcher
            .history
            .handle_poll(self.raft.answers(host), self.world.now);
        if self.raft.servers[host].process.is_some()
            || self.now < self.hosts[host].launcher.due
            || self.suffers(host, &blockers)
        {
            return;
        }
        self.hosts[host].launcher.due = self.now + REPORT_INTERVAL;

        // With a mistyped directory, the launcher only reports what it finds there.
        let other_dir = self.other_data_dir(host);
        if other_dir.is_some_and(|contents| contents != DirContents::OwnData) {
            return self.advance_recovery(host);
        }

        let mut facts = Facts::default();
        loop {
            match launch::decide(&facts) {
                Instruction::Check(check) => self.check_for_launch(host, check, &mut facts),
                Instruction::Wait(obstacle) => {
                    // The agent finds a missing volume itself.
                    self.hosts[host].launcher.obstacle = facts.data.and(Some(obstacle));
                    return;
                }
                Instruction::AwaitDecision | Instruction::Fail => return,
                Instruction::StartFromRecord => unreachable!("the agent is usable"),
                Instruction::Start => return self.start_server(host),
                Instruction::MoveAside(_) => {
                    self.note(format_args!("n{host} moves its data aside"));
                    return self.clear_data_dir(host);
                }
            }
        }
    }

    /// Returns the reason that the host's agent knows why its server does not run.
    pub(crate) fn obstacle(&self, host: HostIndex) -> Option<Obstacle> {
        self.hosts[host].launcher.history.obstacle(self.world.now)
    }

    pub(crate) fn is_launching(&self, host: HostIndex) -> bool {
        let is_supervised = false;
        let history = &self.hosts[host].launcher.history;
        history.is_launching(is_supervised, self.world.now)
    }

    fn check_for_launch(&mut self, host: HostIndex, check: Check, facts: &mut Facts) {
        match check {
            Check::Disk => {
                let obstacle = self.hosts[host].launcher.obstacle.take();
                facts.disk = Some(self.report_disk(
                    host,
                    Report {
                        obstacle,
                        ..Report::default()
                    },
                ));
            }
            Check::Data => {
                facts.data = Some(if self.has_data(host) {
                    Data::Present
                } else {
                    Data::Empty
                })
            }
            Check::Tasks => {
                self.advance_recovery(host);
                let busy = self
                    .advance_without_store(host)
                    .then(|| ObstacleKind::Delayed.because("restoring"));
                (facts.tasks, facts.data) = (Some(busy.map_or(Ok(()), Err)), None);
            }
            Check::Permission => facts.permission = Some(self.ask_permission(host)),
            Check::OldData => facts.old_data = Some(self.check_old_data(host)),
            Check::Sync => facts.sync = Some(Ok(())),
            Check::PackageData => facts.package_data = Some(Ok(())),
            Check::Founders => facts.founders = Some(Ok(())),
            Check::Record => unreachable!("the agent is usable"),
            Check::Peers => facts.peers = Some(self.check_successors(host)),
        }
    }

    fn report_disk(&mut self, host: HostIndex, report: Report) -> Disk {
        let is_missing = self.suffers(host, &[FaultKind::LateVolume]);
        let volume =
            is_missing.then(|| ObstacleKind::VolumeMissing.because("the volume is not mounted"));
        let refusal = self.check_resume(host);
        let is_mutant = self.setup.mutant == Some(Safeguard::DataOfIncompatibleServer);

        let installed_version = Some(self.server_version(host));
        let known_version = (!is_mutant).then_some(CLUSTER_VERSION);
        let cluster_version = if self.setup.lowers_cluster_version {
            installed_version.min(Some(CLUSTER_VERSION))
        } else {
            known_version
        };
        let stored_version = if self.has_data(host) {
            known_version
        } else {
            None
        };

        self.hosts[host].launcher.history.handle_report(
            Report {
                installed_version,
                cluster_version,
                stored_version,
                ..report
            },
            Disk {
                volume,
                refusal,
                ..Disk::default()
            },
            self.world.now,
        )
    }

    fn check_resume(&self, host: HostIndex) -> Option<Obstacle> {
        if !self.setup.rejoins_on_start
            || !self.has_data(host)
            || self.setup.mutant == Some(Safeguard::ResumeGuard)
        {
            return None;
        }
        let machine = self.world.machine(host);
        // No fault brings an old volume back.
        let (is_superseded, needs_contact) = (false, true);
        let resume = Resume::of(
            (
                machine.membership(),
                machine.bootstrap_status(),
                machine.quorum(),
            ),
            machine.me().id,
            is_superseded,
            needs_contact,
        )?;
        resume.refusal(&format!("n{host}"), Path::new("volumes.json"))
    }

    fn ask_permission(&mut self, host: HostIndex) -> Permission {
        let report = self.inspect_data_dir(host);
        let installed = self.host_report(host).installed_version;
        let decision = self.world.drive_machine(host, |machine, now| {
            machine
                .membership_rpc()
                .replica()
                .set_installed_version(installed);
            machine.server_attests(report.clone(), now);
            machine.server_asks(Some(&report.server_id), now)
        });
        let permission = match &decision {
            Decision::Bootstrap(_) | Decision::Join(_) => Permission::Start,
            Decision::Resume(_) => Permission::Resume,
            _ if report.has_state
                && self
                    .world
                    .machine(host)
                    .bootstrap_status()
                    .replaced_data()
                    .is_some() =>
            {
                Permission::DataIsOld
            }
            Decision::Wait { .. } | Decision::Conflict(_) => {
                Permission::of_wait(decision.reasons().first().map(|it| it.code()))
            }
        };
        let since = &mut self.hosts[host].launcher.old_since;
        *since = (permission == Permission::DataIsOld).then(|| since.unwrap_or(self.now));
        if since.is_some_and(|since| self.now < since + RETRY_DELAY) {
            Permission::Withheld
        } else {
            permission
        }
    }

    fn start_server(&mut self, host: HostIndex) {
        let report = self.inspect_data_dir(host);
        let (has_data, is_full) = (report.has_state, self.suffers(host, &[FaultKind::FullDisk]));
        let stage = if has_data {
            LaunchStage::StartingOnData
        } else {
            LaunchStage::StartingEmpty
        };
        let obstacle = is_full.then(|| ObstacleKind::DiskFull.because("the volume is full"));
        let can_move_data = self.setup.repairs && !is_full;
        self.report_disk(
            host,
            Report {
                stage,
                can_move_data,
                obstacle,
                ..Report::default()
            },
        );
        let report = ServerReport {
            starts: (!has_data).then_some(1),
            ..report
        };
        let decision = self
            .world
            .drive_machine(host, |machine, now| machine.server_begins(report, now));
        if decision.group().is_some()
            && self.server_version(host) >= CLUSTER_VERSION
            && !self.suffers(host, &[FaultKind::BrokenServer, FaultKind::FullDisk])
        {
            if let (Decision::Bootstrap(group), false) = (&decision, has_data) {
                let host_of = |id| {
                    (0..self.setup.voters)
                        .find(|host| self.node_id(*host) == id)
                        .unwrap()
                };
                let founders: Vec<_> = group
                    .founders
                    .iter()
                    .map(|founder| host_of(founder.id))
                    .collect();
                self.raft
                    .bootstrap(host, &founders, self.setup.is_unnumbered);
            } else if !has_data {
                self.raft.join(host);
            }
            self.renew_launcher(host);
            self.hosts[host].alone.start_server();
            self.raft.start(host);
        }
        self.hosts[host].launcher.due = self.now + RETRY_DELAY;
    }

    fn inspect_data_dir(&self, host: HostIndex) -> ServerReport {
        let report = if let Some(data) = &self.raft.servers[host].data {
            let cluster = self
                .world
                .machine(host)
                .bootstrap_status()
                .cluster
                .as_ref()
                .map(|cluster| cluster.id);
            // After a recovery, the data need not belong to the cluster that the agent knows.
            let cluster = cluster.filter(|_| self.setup.recovery == Recovery::Off);
            ServerReport::running(server_id(data.member), cluster, None)
        } else {
            let id = format!(
                "model:blank/{host}-{}",
                self.hosts[host].launcher.generation
            );
            ServerReport {
                unwritten: true,
                ..ServerReport::blank(id.try_into().unwrap())
            }
        };
        ServerReport {
            once: true,
            ..report
        }
    }

    /// Collects the responses that the agent would get, for the shipped rules.
    fn check_old_data(&self, host: HostIndex) -> Result<String, Obstacle> {
        let local = Local {
            is_repair_off: !self.setup.repairs,
            is_incompatible: self.hosts[host]
                .launcher
                .history
                .mismatch(self.world.now)
                .is_some(),
            is_kept_out: self.hosts[host].is_removal_recorded || self.is_removed_on_request(host),
            is_of_other_voter: self
                .world
                .machine(host)
                .bootstrap_status()
                .other_voter_with_local_data(self.node_id(host))
                .is_some(),
            ..Local::default()
        };
        let (data, cluster) = local.check(
            self.world.machine(host).bootstrap_status(),
            self.node_id(host),
        )?;
        let responds = |peer: &HostIndex| {
            self.agents_connect(host, *peer)
                && self.raft.answers(*peer)
                && cluster.has_voter(self.node_id(*peer))
        };
        let lists_server = raft::member_at(self.raft.configuration(), host).is_some();
        let leader = self
            .raft
            .leader
            .filter(responds)
            .map(|leader| (self.node_id(leader), lists_server));
        let machine = self.world.machine(host);
        let responses = Vec::from_iter((0..self.hosts.len()).filter(responds).filter_map(|peer| {
            let member = machine
                .membership()
                .active()
                .find(|it| it.id == self.node_id(peer))?;
            Some(VoterResponse {
                member,
                has_begun: true,
                applied: None,
            })
        }));
        Evidence::from_responses(
            (data, cluster),
            machine.bootstrap_status(),
            leader,
            &responses,
            false,
        )
        .check()
    }

    pub(super) fn agents_connect(&self, host: HostIndex, peer: HostIndex) -> bool {
        self.has_agent(host)
            && self.has_agent(peer)
            && !self.world.network.is_cut_either_way(host, peer)
    }

    fn is_removed_on_request(&self, host: HostIndex) -> bool {
        !self.world.never_ran(host)
            && self.hosts[host].history.keeps_out(self.node_id(host)) == Some(true)
    }

    /// Returns true if the host's server is a voter or a learner.
    pub(crate) fn is_member(&self, host: HostIndex) -> bool {
        raft::member_at(self.raft.configuration(), host).is_some()
    }

    /// Returns true if the host's server is a member or can become one.
    pub(super) fn is_usable(&self, host: HostIndex) -> bool {
        self.hosts[host].lifecycle == Lifecycle::InService
            && !self.is_removed_on_request(host)
            && !self.suffers(host, &[FaultKind::BrokenServer])
    }

    pub(super) fn clear_data_dir(&mut self, host: HostIndex) {
        self.raft.servers[host].data = None;
        self.hosts[host].recovery.staged = None;
        self.hosts[host].alone.clear_data_dir();
        let launcher = &mut self.hosts[host].launcher;
        *launcher = Launcher {
            generation: launcher.generation + 1,
            history: std::mem::take(&mut launcher.history),
            ..Launcher::default()
        };
    }

    /// Returns what the launcher and the cloud have told the agent about its host.
    pub(super) fn host_report(&self, host: HostIndex) -> HostReport {
        let is_full = self.suffers(host, &[FaultKind::FullDisk]);
        let facts = self.hosts[host].launcher.history.facts(self.world.now);
        let notice = self
            .active_faults
            .iter()
            .find(|it| it.host == host && it.kind == FaultKind::SpotNotice);
        let left = self
            .raft
            .snapshot_time_left(host)
            .filter(|_| self.site.can_measure);
        HostReport {
            stored_bytes: left.map(|it| DATA_BYTES.saturating_sub(it.as_secs() * COPY_RATE)),
            free_bytes: Some(if is_full { 0 } else { 10 * DATA_BYTES }),
            is_volume_missing: facts.is_volume_missing,
            installed_version: facts.installed_version,
            can_rebuild: facts.can_rebuild,
            turn: Some(self.hosts[host].turn.report(self.world.now)),
            has_room: self.hosts[host].space.defragmenter.has_room(),
            deadline_in_ms: notice.map(|it| (it.end() - self.now).as_millis().try_into().unwrap()),
            ..HostReport::default()
        }
    }
}
