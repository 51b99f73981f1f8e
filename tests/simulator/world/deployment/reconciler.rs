//! Drives each agent's planner as `src/node/operator/repair` does, with the drivers' timeouts.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use chronik_core::{
    membership::ReservedTag,
    membership_rpc::{AgentStatusReport, ChangeOperation, ChangeResult, ChangeResultKind, Event},
    node::NodeId,
};
use chronik_rules::{
    admission::{Change, ClusterObservation, JoiningServer, NamedMember, Step},
    planner::{
        AwaitedStep, Desired, Evidence, Inputs, POLL_INTERVAL, Plan, Planner, Request, Safeguard,
        ServerView, StepError, Takeover, Update, WriteCheck, removal_intent::RemovalIntent,
        second_voter::NewVoter,
    },
};

use super::{
    Deployment, LONG_TIMEOUT,
    faults::FaultKind,
    raft::{Configuration, Seat},
    server_id,
};
use crate::world::{HostIndex, Simulation};

const COMMIT_TIMEOUT: Duration = Duration::from_secs(2);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);
/// How often and for how long a command repeats its request.
const COMMAND_INTERVAL: Duration = Duration::from_secs(1);
const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);
/// The time that the cloud takes to confirm a termination.
const TERMINATION_DELAY: Duration = Duration::from_secs(5);

/// The part of an agent's memory that is outside its state machine.
#[derive(Default)]
pub(super) struct Reconciler {
    planner: Planner,
    new_voter: NewVoter,
    pub(super) removal: RemovalIntent,
    /// True if the server responded to the last poll, and named a leader if its kind can.
    pub(super) serves: bool,
    round: Option<Round>,
    next_round: Duration,
    is_acting: bool,
    /// The version of the configuration whose voters were last reported, and the index of the agents' list then.
    pub(super) reported: Option<(usize, u64)>,
    shrink_target: Option<usize>,
    successor: Option<chronik_core::bootstrap::ServerId>,
    /// The responses to the latest survey; `None` while it is in progress.
    reports: Option<BTreeMap<NodeId, AgentStatusReport>>,
}

struct Round {
    start: Duration,
    view: ServerView,
    request: Option<Request>,
    phase: Phase,
}

/// What a round is waiting for.
enum Phase {
    /// The survey, the end of the probes, and the commit of the entry at this index.
    Checks {
        evidence: Evidence,
        probed_at: Duration,
        entry: Option<usize>,
    },
    Announcement(Plan),
    /// The commit of this version of the configuration.
    Change {
        plan: Plan,
        version: usize,
        deadline: Duration,
    },
}

/// A running `voters add`, `remove` or `replace`, or a host's request to leave.
pub(super) struct OperatorCommand {
    operation: ChangeOperation,
    node: String,
    /// The host that asks to leave. An operator uses the acting agent.
    leaver: Option<HostIndex>,
    due: Duration,
    pub(super) deadline: Duration,
}

impl Deployment {
    pub(super) fn start_agent(&mut self, host: HostIndex) {
        self.world.start(host);
        self.restart_defragmenter(host);
        self.hosts[host].alone.restart_agent();
        self.hosts[host].launcher.history = Default::default();
        self.restore_turn(host);
        let planner = self
            .setup
            .mutant
            .map_or_else(Planner::default, Planner::without);
        self.hosts[host].reconciler = Reconciler {
            planner,
            ..Reconciler::default()
        };
        self.publish(
            host,
            Update {
                history: self.hosts[host].history.clone(),
                ..Update::default()
            },
        );
        if let Some(request) = self.operator.requests.get(&host).copied() {
            self.world.drive_machine(host, |machine, now| {
                machine.bootstrap().restore_recovery(request, false, now)
            });
        }
        if self.setup.has_store() {
            self.restart_recovery(host);
        }
    }

    pub(super) fn submit(&mut self, operation: ChangeOperation, host: HostIndex, is_leaving: bool) {
        let leaver = (is_leaving && !self.world.never_ran(host)).then_some(host);
        let node = leaver.map_or(format!("n{host}"), |host| self.node_id(host).to_string());
        self.operator.commands.push(OperatorCommand {
            operation,
            node,
            leaver,
            due: self.now,
            deadline: self.now + COMMAND_TIMEOUT,
        });
    }

    /// Stops the operator's commands, as Ctrl-C does.
    pub(crate) fn interrupt_commands(&mut self) {
        self.operator.commands.clear();
    }

    pub(super) fn run_reconciler(&mut self, host: HostIndex) {
        let now = self.world.now;
        let machine = self.world.machine_mut(host).unwrap();
        let stored = &mut self.hosts[host];
        if let Some(Event::Surveyed(_, mut reports)) = machine.membership_rpc().poll_event() {
            reports.insert(machine.me().id, machine.account(now));
            stored.reconciler.reports = Some(reports);
        }
        let history = &machine.membership_rpc().replica().state().history;
        if stored.history != *history {
            stored.history = history.clone();
        }
        let round = stored
            .reconciler
            .round
            .take()
            .filter(|_| machine.bootstrap_status().cluster.is_some());
        let round = round.and_then(|round| self.continue_round(host, round));
        if self.has_agent(host) {
            self.hosts[host].reconciler.round = round.or_else(|| self.begin_round(host));
        }
    }

    fn begin_round(&mut self, host: HostIndex) -> Option<Round> {
        let is_due = self.now >= self.hosts[host].reconciler.next_round;
        let request = if is_due {
            None
        } else {
            Some(self.take_request(host)?)
        };
        if is_due {
            self.hosts[host].reconciler.next_round = self.now + POLL_INTERVAL;
        }
        let view = self.poll_server(host);
        self.hosts[host].reconciler.serves = view
            .as_ref()
            .is_some_and(|it| it.leader.is_some() || it.abilities.is_status_optional);
        self.notify_second_voter(host);
        let Some(view) = view else {
            self.hosts[host].reconciler.is_acting = false;
            self.observe_turn(host, false);
            self.publish(
                host,
                Update {
                    host: self.host_report(host),
                    ..Update::default()
                },
            );
            return None;
        };
        let (checks, update) = self.with_inputs(host, &view, request.as_ref(), Planner::checks);
        self.publish(host, update);
        self.survey(host, checks.survey, &checks.about);
        let (evidence, took) = self.probe_members(host, checks.acknowledgements);
        let entry = checks
            .writes
            .then(|| self.raft.write(host).unwrap_or(usize::MAX));
        let phase = Phase::Checks {
            evidence,
            probed_at: self.now + took,
            entry,
        };
        Some(Round {
            start: self.now,
            view,
            request,
            phase,
        })
    }

    /// Returns the round unless it is over.
    fn continue_round(&mut self, host: HostIndex, mut round: Round) -> Option<Round> {
        let is_surveyed = self.hosts[host].reconciler.reports.is_some();
        round.phase = match round.phase {
            Phase::Checks {
                mut evidence,
                probed_at,
                mut entry,
            } => {
                if entry
                    .take_if(|index| {
                        self.raft.answers(host) && self.raft.data(host).applied >= *index
                    })
                    .is_some()
                {
                    let refused = || WriteCheck::Refused {
                        problem: "NOSPACE".to_owned(),
                        fix: "compact".to_owned(),
                    };
                    evidence.writes = if self.raft.is_out_of_space {
                        refused()
                    } else {
                        WriteCheck::Committed
                    };
                } else if entry
                    .take_if(|_| self.now >= round.start + COMMIT_TIMEOUT)
                    .is_some()
                {
                    evidence.writes = WriteCheck::TimedOut;
                }
                if is_surveyed && entry.is_none() && self.now >= probed_at {
                    evidence.reports = self.hosts[host].reconciler.reports.take()?;
                    let plan = self.with_inputs(
                        host,
                        &round.view,
                        round.request.as_ref(),
                        |it, inputs| it.plan(inputs, &evidence),
                    );
                    let next_round = &mut self.hosts[host].reconciler.next_round;
                    *next_round = (*next_round).min(round.start + plan.interval);
                    self.follow_plan(host, plan, round.request.as_ref())?
                } else {
                    Phase::Checks {
                        evidence,
                        probed_at,
                        entry,
                    }
                }
            }
            Phase::Announcement(plan) if is_surveyed => self.make_change(host, plan)?,
            Phase::Change { plan, version, .. } if self.raft.version() == version => {
                let update = self.hosts[host]
                    .reconciler
                    .planner
                    .applied(&plan, self.world.now);
                self.publish(host, update);
                self.report_new_voter(host, &plan, &round.view);
                self.respond(round.request.as_ref(), plan.response);
                self.hosts[host].reconciler.next_round = self.now;
                return None;
            }
            Phase::Change { deadline, .. } if self.now >= deadline => return None,
            waiting @ (Phase::Announcement(_) | Phase::Change { .. }) => waiting,
        };
        Some(round)
    }

    fn report_new_voter(&mut self, host: HostIndex, plan: &Plan, view: &ServerView) {
        let cluster_id = self
            .world
            .machine(host)
            .bootstrap_status()
            .cluster
            .as_ref()
            .unwrap()
            .id;
        let new_voter = &mut self.hosts[host].reconciler.new_voter;
        if self.setup.mutant != Some(Safeguard::SecondVoter)
            && let Some(report) = new_voter.applied(plan, &view.abilities, view.index, cluster_id)
        {
            let result = self
                .world
                .drive_machine(host, |machine, now| machine.established(&report, now));
            self.note(format_args!("n{host} records the new voter: {result:?}"));
        }
    }

    fn notify_second_voter(&mut self, host: HostIndex) {
        let (machine, new_voter) = (
            self.world.machine(host),
            &mut self.hosts[host].reconciler.new_voter,
        );
        if let Some((to, status)) =
            new_voter.status(machine.bootstrap_status(), machine.membership())
        {
            self.world
                .drive_machine(host, |machine, _| machine.membership_rpc().tell(to, status));
        }
    }

    fn follow_plan(
        &mut self,
        host: HostIndex,
        plan: Plan,
        request: Option<&Request>,
    ) -> Option<Phase> {
        self.publish(host, plan.update.clone());
        self.hosts[host].reconciler.is_acting = plan.is_acting;
        if std::mem::replace(
            &mut self.hosts[host].reconciler.shrink_target,
            plan.shrink_target,
        ) != plan.shrink_target
        {
            self.set_tag(
                host,
                ReservedTag::Voters,
                plan.shrink_target.map(|count| count.to_string()),
            );
        }
        if plan.clears_space_alarm {
            let result = self.check_accepts_steps(host);
            if result.is_ok() {
                self.clear_space_alarm();
            }
            self.record_attempt(host, AwaitedStep::ClearAlarm, result);
        }
        if let Some(step) = &plan.step {
            self.survey(host, Some(step.announce_to.clone()), &BTreeSet::new());
            return Some(Phase::Announcement(plan));
        }
        self.respond(request, plan.response);
        for (to, status) in plan.statuses {
            self.world
                .drive_machine(host, |machine, _| machine.membership_rpc().tell(to, status));
        }
        self.hosts[host].reconciler.successor = plan.hands_over_to;
        if plan.moves_leadership
            && self
                .raft
                .leader
                .is_some_and(|leader| self.can_probe(host, leader))
            && self.raft.answers(host)
        {
            let result = self.raft.move_leadership(host, self.raft.data(host).member);
            self.note(format_args!("n{host} asks for the leadership: {result:?}"));
        }
        None
    }

    /// Runs after the replication of a tick, because a leader first sends its successor the missing entries.
    pub(super) fn hand_over(&mut self, host: HostIndex) {
        let Some(successor) = self.hosts[host].reconciler.successor.take() else {
            return;
        };
        let successor = self
            .raft
            .voters()
            .find(|(id, _)| server_id(*id) == successor);
        if let Some((id, to)) = successor.filter(|_| self.raft.leader == Some(host)) {
            let mut result = self.check_accepts_steps(host);
            if result.is_ok() && !self.suffers(host, &[FaultKind::IgnoredSteps]) {
                result = self.raft.move_leadership(host, id);
            }
            self.note(format_args!("n{host} hands over to n{to}: {result:?}"));
            self.record_attempt(host, AwaitedStep::HandOver, result);
        }
    }

    fn make_change(&mut self, host: HostIndex, plan: Plan) -> Option<Phase> {
        let planned = plan
            .step
            .as_ref()
            .filter(|planned| self.world.now < planned.expires_at)?;
        let (step, before) = (&planned.step, self.raft.version());
        if self.setup.restarts_at_each_step
            && self.interrupted_version.replace(before) != Some(before)
        {
            self.note(format_args!(
                "n{host} is killed before it can {}",
                step.change
            ));
            self.kill_agent(host);
            return None;
        }
        let result = self.propose(host, step, &plan.observation);
        self.note(format_args!(
            "n{host}: {} ({}): {result:?}",
            step.change, planned.records[0].cause
        ));
        self.record_attempt(
            host,
            AwaitedStep::Change(step.change.clone()),
            result.map(drop),
        );
        let version = result.ok()?;
        self.check_change(version, &planned.records[0]);
        if self.setup.restarts_at_each_step {
            self.kill_agent(host);
        }
        Some(Phase::Change {
            plan,
            version,
            deadline: self.now + CHANGE_TIMEOUT,
        })
    }

    /// Asks the server on `host` to make a change. Returns the version that the configuration will have.
    fn propose(
        &mut self,
        host: HostIndex,
        step: &Step,
        observation: &ClusterObservation,
    ) -> Result<usize, &'static str> {
        self.check_accepts_steps(host)?;
        if self.suffers(host, &[FaultKind::IgnoredSteps]) {
            return Ok(self.raft.version());
        }

        let unused = self.raft.unused_id();
        let find = |members: &Configuration, it: &NamedMember| {
            members.keys().copied().find(|id| server_id(*id) == it.id)
        };
        let remove =
            |members: &mut Configuration, it| members.remove(&find(members, it)?).map(drop);
        let promote = |members: &mut Configuration, it| {
            members
                .get_mut(&find(members, it)?)
                .map(|seat| seat.is_voter = true)
        };
        let add = |members: &mut Configuration, it: &JoiningServer, is_voter| {
            let address = observation.agents[&it.node]
                .address
                .as_ref()?
                .parse()
                .ok()?;
            let seat = Seat {
                host: self.host_at(address)?,
                is_voter,
                number: it.number,
                address,
                is_respelled: false,
            };
            let is_new = members.values().all(|other| other.host != seat.host);
            is_new.then(|| members.extend([(unused, seat)]))
        };
        let update = |members: &mut Configuration, it, address: &str| {
            let spelling = self.spelling(address, members);
            let seat = members.get_mut(&find(members, it)?)?;
            seat.address = spelling.parse().ok()?;
            seat.is_respelled = spelling != address;
            Some(())
        };

        let leader = self.raft.leader_of(host).ok_or("no leader")?;
        let (version, members) = self.raft.applied_configuration(leader).unwrap();
        let members = &mut members.clone();
        let edited = match &step.change {
            _ if step.on_version.is_some_and(|it| it != version as u64) => None,
            Change::AdmitLearner(it) => add(members, it, false),
            Change::AdmitVoter(it) => add(members, it, true),
            Change::Promote(it) => promote(members, it),
            Change::Remove(it, _) => remove(members, it),
            Change::RemoveAndPromote { voter, learner } => {
                remove(members, voter).and(promote(members, learner))
            }
            Change::UpdateAddress { member, address } => update(members, member, address),
        };
        edited.ok_or("the configuration has changed")?;
        self.raft.propose(leader, members.clone())
    }

    fn check_accepts_steps(&self, host: HostIndex) -> Result<(), &'static str> {
        if self.suffers(host, &[FaultKind::RefusedSteps]) {
            return Err("permission denied");
        }
        Ok(())
    }

    fn record_attempt(&mut self, host: HostIndex, step: AwaitedStep, result: Result<(), &str>) {
        let now = self.world.now;
        let result = result.map_err(|error| StepError {
            message: error.to_owned(),
            needs_operator: false,
        });
        let planner = &mut self.hosts[host].reconciler.planner;
        planner.attempts.record(step, result, now..now);
    }

    fn take_request(&mut self, host: HostIndex) -> Option<Request> {
        let is_due = |it: &OperatorCommand| {
            (it.due..it.deadline).contains(&self.now)
                && self.hosts[host].reconciler.is_acting
                && self.agents_connect(it.leaver.unwrap_or(host), host)
        };
        let command = self
            .operator
            .commands
            .remove(self.operator.commands.iter().position(is_due)?);
        let requester = self.node_id(command.leaver.unwrap_or(host));
        let request = Request {
            operation: command.operation,
            node: command.node.clone(),
            requester,
            execute: true,
            accepts_data_loss: false,
        };
        self.operator.commands.push(OperatorCommand {
            due: self.now + COMMAND_INTERVAL,
            ..command
        });
        Some(request)
    }

    fn respond(&mut self, request: Option<&Request>, response: Option<ChangeResult>) {
        let Some((request, response)) = request.zip(response) else {
            return;
        };
        let is_sender = |it: &&mut OperatorCommand| {
            it.node == request.node && it.operation == request.operation
        };
        let Some(command) = self.operator.commands.iter_mut().rfind(is_sender) else {
            return;
        };
        let is_refused = response.verdict == ChangeResultKind::Refused && command.leaver.is_none();
        if is_refused || response.verdict == ChangeResultKind::Done {
            command.deadline = self.now;
            self.operator.refusal = is_refused.then(|| response.text.clone());
            self.note(format_args!(
                "{:?} {} ends: {}",
                request.operation, request.node, response.text
            ));
        } else if let Some(node) = response
            .newcomer
            .filter(|_| request.operation == ChangeOperation::Replace)
        {
            (command.operation, command.node) = (ChangeOperation::Add, node);
        }
    }

    fn survey(
        &mut self,
        host: HostIndex,
        asked: Option<BTreeSet<NodeId>>,
        about: &BTreeSet<NodeId>,
    ) {
        self.hosts[host].reconciler.reports = asked.is_none().then(BTreeMap::new);
        if let Some(asked) = asked {
            self.world.drive_machine(host, |machine, now| {
                machine.membership_rpc().survey(asked, about, now)
            });
        }
    }

    fn publish(&mut self, host: HostIndex, update: Update) {
        let now = self.world.now;
        self.world
            .machine_mut(host)
            .unwrap()
            .membership_rpc()
            .replica()
            .update(update, now);
    }

    pub(crate) fn set_tag(&mut self, host: HostIndex, tag: ReservedTag, value: Option<String>) {
        if tag.of(&self.world.machine(host).gossip().own_metadata().tags) != value.as_deref() {
            self.world.drive_machine(host, |machine, now| {
                machine.set_tag(tag, value.as_deref(), now)
            });
        }
    }

    /// Returns the hosts whose termination the cloud confirms.
    pub(super) fn terminated(&self) -> impl Iterator<Item = HostIndex> {
        let ended = self
            .faults
            .iter()
            .filter(|it| it.kind == FaultKind::Termination);
        ended
            .filter(|it| self.now >= it.at + TERMINATION_DELAY)
            .map(|it| it.host)
    }

    fn with_inputs<R>(
        &mut self,
        host: HostIndex,
        server: &ServerView,
        request: Option<&Request>,
        call: impl FnOnce(&mut Planner, &Inputs<'_>) -> R,
    ) -> R {
        self.observe_turn(host, true);
        let shared = self
            .world
            .machine_mut(host)
            .unwrap()
            .membership_rpc()
            .replica()
            .state()
            .clone();
        let machine = self.world.machine(host);
        let ended: Vec<_> = self.terminated().map(Simulation::addr_of).collect();
        let terminated = machine
            .membership()
            .members
            .values()
            .filter(|it| !it.status.is_active() && ended.contains(&it.addr));
        let mut server = server.clone();
        server.abilities.has_comparable_index &= self.setup.mutant != Some(Safeguard::Progress);
        if self.setup.mutant == Some(Safeguard::Takeover) {
            server.abilities.takeover = Takeover::Unsupported;
        }

        let inputs = Inputs {
            me: machine.me().id,
            desired: Desired {
                voters: u16::try_from(self.setup.voters).unwrap().try_into().ok(),
                replace_failed: self.setup.repairs.then_some(LONG_TIMEOUT),
                is_timeout_explicit: false,
                has_gossip_key: true,
                is_in_maintenance: false,
                skips_periodic_comparison: false,
            },
            server: &server,
            cluster: machine.bootstrap_status().cluster.as_ref().unwrap(),
            agents: machine.membership(),
            terminated: &terminated.map(|agent| agent.id).collect(),
            unhealthy: &Default::default(),
            host: &self.host_report(host),
            shared: &shared,
            request,
            now: self.world.now,
            unix_ms: self.world.unix_ms + u64::try_from(self.now.as_millis()).unwrap(),
        };
        call(&mut self.hosts[host].reconciler.planner, &inputs)
    }
}
