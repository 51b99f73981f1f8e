//! Plays an operator who does what the first fix of a status says, and nothing else.

use std::{collections::BTreeMap, time::Duration};

use chronik_core::bootstrap::{ClusterId, RecoveryRequest};
use chronik_core::membership_rpc::ChangeOperation;
use chronik_rules::{
    disaster_recovery::Request,
    status::{Advice, Code, Health, LastResort, Task},
    survivors::{self, Support},
};

use super::{
    Deployment, Lifecycle,
    faults::FaultKind,
    oracle::{DETECTION_DELAY, Property},
    raft,
    reconciler::OperatorCommand,
};
use crate::world::HostIndex;

#[derive(Default)]
pub(crate) struct Operator {
    pub(super) commands: Vec<OperatorCommand>,
    /// The response to the last command that was refused.
    pub(super) refusal: Option<String>,
    /// The cluster that the advised command names with `--replace`.
    named: Option<ClusterId>,
    pub(crate) mutant: Option<Mutant>,
    /// True if `voters recover` is run with `--force`.
    pub(crate) forces_recovery: bool,
    /// True if an outage of the store is beyond the operator.
    pub(crate) is_store_lost: bool,
    /// True if `voters recover` cannot stage a new cluster.
    pub(crate) lacks_restore_tool: bool,
    /// The last request that each host's agent has stored.
    pub(super) requests: BTreeMap<HostIndex, RecoveryRequest>,
    /// How often each kind of step was taken.
    pub(crate) steps: BTreeMap<&'static str, u32>,
}

/// An injected bug in what the hosts report.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mutant {
    HiddenObstacles,
    ObstaclesAsDamage,
    EqualPositions,
    UnsupervisedServers,
    NoBranches,
    /// A voter whose agent is missing counts as down.
    NoPortChecks,
    /// A server that requires a password counts as an unidentified program.
    NoMemberIds,
    UnstoredEjections,
    /// A newer cluster holds a server back only while it answers.
    ForgottenSuccessors,
    /// A running server is not checked again.
    NoSuccessorWatch,
    /// A server that rejects the certificate counts as no answer.
    RejectionIsSilence,
    NoCancellation,
    /// A recovered cluster has a random id, as with release 0.6.0.
    NoLineage,
    /// Another cluster with a voter's name counts as a successor.
    TrustedNames,
    /// Whatever listens at a voter's address counts as that voter.
    TrustedPorts,
    /// The leader does not say which members it hears.
    NoAcknowledgements,
    /// The seeds count as checked although a provider fails.
    IgnoredProviderFailure,
}

impl Deployment {
    /// Returns the hosts on which `status` can be run.
    pub(crate) fn hosts_with_agent(&self) -> Vec<HostIndex> {
        (0..self.hosts.len())
            .filter(|host| self.has_agent(*host))
            .collect()
    }

    /// Starts an agent, which is the advice of a `status` command that reaches none.
    pub(crate) fn start_any_agent(&mut self) {
        match self
            .hosts
            .iter()
            .position(|it| it.lifecycle == Lifecycle::InService)
        {
            Some(host) => _ = self.cure(&[host], cures(Task::StartHost)),
            None => self.add_host(),
        }
    }

    /// Returns true if all voters work, and their agents say so.
    pub(crate) fn is_complete(&mut self) -> bool {
        self.working_voters().len() == self.setup.voters
            && self
                .voters()
                .into_iter()
                .all(|it| self.has_agent(it) && self.needs_no_repair(it))
    }

    /// The backups keep failing while the operator cannot bring their store back.
    fn needs_no_repair(&mut self, host: HostIndex) -> bool {
        let status = self.assess(host);
        let mut problems = status.problems.iter().filter(|problem| problem.degrades);
        let lacks_only_backups = self.operator.is_store_lost
            && status.health == Health::Degraded
            && problems.all(|problem| problem.code.concerns_only_backups());
        status.health == Health::Healthy || lacks_only_backups
    }

    pub(crate) fn has_intact_voter(&self) -> bool {
        self.raft
            .voters()
            .any(|(id, host)| self.raft.holds(id, host))
    }

    pub(crate) fn can_reach_store(&self) -> bool {
        self.setup.has_store() && self.reach_store(0).is_ok()
    }

    /// Reads the status on `host`, and takes the first step that is possible.
    pub(crate) fn obey(&mut self, host: HostIndex) {
        for problem in self
            .assess(host)
            .problems
            .into_iter()
            .filter(|it| it.degrades)
        {
            self.note(format_args!(
                "n{host} says: {}: {:?}",
                problem.message, problem.advice
            ));
            // A recovery or a backup names its obstacle in the message, and its fix is to correct that.
            let stopped = problem
                .message
                .split_once("no `exec` on ")
                .and_then(|(_, rest)| rest.split(' ').next());
            let silent = problem
                .message
                .split_once("being recovered (")
                .and_then(|(_, it)| it.split_once(" does not respond,"));
            let correction = stopped
                .map(|name| Task::StartServer.on(name))
                .or_else(|| silent.map(|(name, _)| Task::StartHost.on(name)))
                .or_else(|| (problem.code == Code::BackupFailed).then_some(Advice::RepairStore));
            for advice in problem.advice.iter().chain(&correction) {
                if let Some(step) = self.follow(host, &problem.code, advice) {
                    return *self.operator.steps.entry(step).or_default() += 1;
                }
            }
        }
    }

    /// Returns the kind of the step, unless it is impossible or changes nothing.
    fn follow(&mut self, host: HostIndex, code: &Code, advice: &Advice) -> Option<&'static str> {
        match advice {
            Advice::On(task, names) => self.cure(&hosts(names), cures(*task)),
            Advice::BringBack(_, names) => self.cure(&hosts(names), cures(Task::StartHost)),
            Advice::CheckOwnNetwork => self.cure(&[host], &[FaultKind::Isolation]),
            Advice::RepairStore if self.operator.is_store_lost => None,
            Advice::RepairStore => self.repair_store(),
            Advice::AddHost(_) | Advice::AddSuccessor => self.add_missing_host(),
            // The planner's findings travel as text.
            Advice::Text(_) if *code == Code::BelowTarget => self.add_missing_host(),
            Advice::Text(text)
                if text.contains("move its data directory aside") && self.has_data(host) =>
            {
                self.raft.servers[host].process = None;
                self.clear_data_dir(host);
                Some("move aside")
            }
            Advice::Text(text)
                if text.contains("if they are lost, run `chronik-agent backup restore") =>
            {
                let named = text
                    .split_once("--replace ")
                    .and_then(|(_, rest)| rest.split_once('`'));
                self.operator.named = named.map(|(id, _)| id.parse().unwrap());
                self.take_last_resort(host, &LastResort::Restore, &self.voters())
            }
            Advice::Text(_) | Advice::AwaitSuccessor(_) | Advice::Run { .. } => None,
            Advice::Replace { voter, .. }
                if self
                    .operator
                    .commands
                    .iter()
                    .all(|it| it.deadline <= self.now) =>
            {
                let was_settled = self.is_settled();
                self.operator.refusal = None;
                self.submit(ChangeOperation::Replace, index(voter), false);
                let version = self.raft.version();
                self.run_until(Duration::from_secs(5), |run| run.raft.version() != version);
                let refusal = self.operator.refusal.take().filter(|_| was_settled);
                self.check_accepted(refusal.map_or(Ok(()), Err), "replace")
            }
            Advice::Replace { .. } => None,
            Advice::LastResort { suspects, .. }
                if hosts(suspects).iter().any(|it| {
                    self.raft.servers[*it]
                        .data
                        .as_ref()
                        .is_some_and(|data| !data.is_corrupt)
                }) =>
            {
                None
            }
            Advice::LastResort { step, unseen, .. } => {
                self.take_last_resort(host, step, &hosts(unseen))
            }
        }
    }

    pub(crate) fn repair_store(&mut self) -> Option<&'static str> {
        self.cure(
            &Vec::from_iter(0..self.hosts.len()),
            &[FaultKind::StoreOutage],
        )
    }

    fn cure(&mut self, hosts: &[HostIndex], kinds: &[FaultKind]) -> Option<&'static str> {
        let faults = self
            .active_faults
            .iter_mut()
            .filter(|it| hosts.contains(&it.host) && kinds.contains(&it.kind));
        faults.fold(None, |_, fault| {
            fault.lasts = Duration::ZERO;
            Some("harmless")
        })
    }

    fn add_missing_host(&mut self) -> Option<&'static str> {
        let counts = |host: &HostIndex| {
            let is_faulty = self
                .active_faults
                .iter()
                .any(|it| it.host == *host && it.kind != FaultKind::StoreOutage);
            self.hosts[*host].lifecycle == Lifecycle::InService
                && (self
                    .raft
                    .voters()
                    .any(|(id, it)| it == *host && self.raft.holds(id, it))
                    || !is_faulty)
        };
        let in_service = (0..self.hosts.len()).filter(counts).count();
        self.hosts
            .iter()
            .find(|it| it.lifecycle == Lifecycle::Unused)?;
        (in_service < self.setup.voters)
            .then(|| self.add_host())
            .map(|()| "new host")
    }

    fn take_last_resort(
        &mut self,
        host: HostIndex,
        step: &LastResort,
        unseen: &[HostIndex],
    ) -> Option<&'static str> {
        // The operator checks only the hosts that the advice names.
        if unseen
            .iter()
            .any(|it| self.hosts[*it].lifecycle != Lifecycle::Gone)
        {
            return None;
        }
        if self.has_majority_of_data() {
            self.violate(
                Property::SafeAdvice,
                "a recovery is advised although a majority has its data",
            );
        }
        match step {
            LastResort::Restore => {
                // A lost host may hang, and still be listed as running.
                let changed_at = self.oracle.changed_at;
                unseen
                    .iter()
                    .for_each(|it| self.inject(FaultKind::PowerCut, *it, 4 * DETECTION_DELAY));
                self.oracle.changed_at = changed_at;
                let request = Request {
                    replace: self.operator.named.take(),
                    ..Request::default()
                };
                let result = self.restore(host, request).map(drop);
                self.check_accepted(result, "restore")
            }
            LastResort::Recover(name) => {
                let result = self.recover(index(name));
                self.check_accepted(result, "recover")
            }
            LastResort::StopSurvivors(names) => {
                // As runbook.md says, they are started again afterwards.
                hosts(names)
                    .into_iter()
                    .for_each(|it| self.inject(FaultKind::ServerStop, it, 4 * DETECTION_DELAY));
                Some("stop survivors")
            }
            LastResort::GiveUp(name) => {
                self.inject(FaultKind::HostLoss, index(name), Duration::ZERO);
                Some("give up")
            }
            LastResort::Override(_)
            | LastResort::Manual
            | LastResort::AskHost(_)
            | LastResort::ServerProcedure => None,
        }
    }

    /// Runs `voters recover` on `host`, without the store.
    pub(crate) fn recover(&mut self, host: HostIndex) -> Result<(), String> {
        if !self.has_agent(host) {
            return Err("its agent is down".to_owned());
        }
        self.watch_absent_voters(host);
        let mut unmanaged = self.hosts[host].alone.unmanaged.clone();
        if self.operator.forces_recovery {
            unmanaged = unmanaged.identified();
        }
        let machine = self.world.machine(host);
        survivors::choose(
            (
                machine.membership(),
                machine.bootstrap_status(),
                machine.quorum(),
            ),
            &unmanaged,
            Support::Ranked,
            Some(machine.me().id),
        )
        .map_err(|refusal| format!("{refusal:?}"))?;
        let cluster_id = machine.bootstrap_status().cluster.as_ref().unwrap().id;
        let intact =
            raft::voters(self.raft.configuration()).filter(|(id, it)| self.raft.holds(*id, *it));
        if intact.map(|(_, it)| self.raft.data(it).applied).max()
            > Some(self.raft.data(host).applied)
        {
            self.violate(
                Property::BestCopy,
                "the advised survivor is not the most advanced",
            );
        }
        self.world
            .drive_machine(host, |machine, now| machine.recover(cluster_id, now))
            .map_err(|why| why.to_string())?;
        if self.site.store.abandon() > self.contents_on(host).writes && !self.operator.is_store_lost
        {
            self.violate(Property::SafeAdvice, "the store has a newer copy");
        }
        if self.recovers_in_place() {
            self.raft.force_new_cluster(host);
        } else {
            self.operator.requests.extend(
                self.world
                    .machine(host)
                    .pending_recovery()
                    .map(|it| (host, it)),
            );
        }
        self.cure(
            &Vec::from_iter(0..self.hosts.len()),
            &[FaultKind::ServerStop],
        );
        Ok(())
    }

    fn check_accepted(
        &mut self,
        result: Result<(), String>,
        step: &'static str,
    ) -> Option<&'static str> {
        if let (Err(why), true) = (&result, self.is_settled()) {
            self.violate(
                Property::AcceptedAdvice,
                &format!("the advised {step} is refused: {why}"),
            );
        }
        result.ok().map(|()| step)
    }

    /// Returns true if every status has had time to notice the last fault, its end, and the last change of the voters.
    fn is_settled(&self) -> bool {
        self.now >= self.oracle.changed_at + DETECTION_DELAY
    }
}

/// Returns the faults that a task ends.
fn cures(task: Task) -> &'static [FaultKind] {
    match task {
        // Bringing a host back includes restoring its network.
        Task::StartHost | Task::ReachHost => &[
            FaultKind::PowerCut,
            FaultKind::Shutdown,
            FaultKind::AgentCrash,
            FaultKind::Isolation,
        ],
        Task::StartAgent | Task::ReachAgent => &[FaultKind::AgentCrash],
        Task::StartServer | Task::StartFirstServer => &[FaultKind::ServerStop],
        Task::Mount => &[FaultKind::LateVolume],
        Task::FreeSpace => &[FaultKind::FullDisk],
        Task::ReadLog => &[FaultKind::BrokenServer],
        Task::CheckPorts => &[FaultKind::PeerPortBlocked],
        Task::Correct
        | Task::InstallVersion
        | Task::ShareKey
        | Task::CheckLoad
        | Task::CheckHang
        | Task::RestoreAddress
        | Task::StopServer
        | Task::FindData
        | Task::RestoreData
        | Task::CheckDisk
        | Task::SeeStatus => &[],
    }
}

fn hosts(names: &[String]) -> Vec<HostIndex> {
    names.iter().map(|name| index(name)).collect()
}

fn index(name: &str) -> HostIndex {
    name[1..]
        .parse()
        .unwrap_or_else(|_| panic!("{name} is not a host's name"))
}
