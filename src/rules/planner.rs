//! The planner: from the observed and the desired state of the server's cluster, it computes the health, the next
//! membership change and the reason. It is internal to the agent and its simulator, and may change in any release.
//!
//! # How to drive it
//!
//! Every agent with a driver owns one [`Planner`], and repeats these steps:
//!
//! 1. Poll the local server. If that fails, pass an [`Update`] with only the host's facts to [`Replica::update`].
//! 2. Call [`Planner::checks`], pass its update to the replica, probe the members and make the checks.
//! 3. Call [`Planner::plan`] with the same poll, and with the gossip state, shared state and time as they are now.
//! 4. Pass [`Plan::update`] to the replica, publish [`Plan::shrink_target`] in the tag `chronik.voters`, and start
//!    [`Plan::hashes`] in the background.
//! 5. If there is a [`Plan::step`], survey the agents in [`PlannedChange::announce_to`], which gives them the record of
//!    intent. Then ask the server to make the change, unless it has expired. If it does, pass the result of
//!    [`Planner::applied`] to the replica and start again at once. A refused change is not retried; the next round
//!    decides afresh.
//! 6. Otherwise, send [`Plan::statuses`], and move the leadership if [`Plan::moves_leadership`] or
//!    [`Plan::hands_over_to`] is set.
//! 7. Record the result of each [`AwaitedStep`] in [`Planner::attempts`].
//! 8. Start the next round [`Plan::interval`] after the start of this one.
//!
//! Store the replica's [`History`] whenever it changes, and restore it with an update after a restart.
//!
//! # Where each rule is
//!
//! `docs/repair.md` describes the rules. `admission`, `server_version` and `shared_state` are in the core.
//!
//! | Step | Module |
//! |---|---|
//! | Judge each member by its progress | `progress` |
//! | Choose the agent that reports and acts, and whom it surveys | `coordination` |
//! | Keep out incompatible versions | `versions`, `server_version` |
//! | Compare the members' data, and protect the majority's copy | `comparison`, `divergence` |
//! | Propose changes | `admission/{policy,repair,layout}`, and `admission/request_planner` for a request |
//! | Check and time each change | `admission/{guard,placement,schedule}` |
//! | Keep the member list of a server that finds its data by ordinal | `admission/pinned` |
//! | Replace a dead Chronik host without an operator | `admission/auto_replace` |
//! | Record the intent, and read it back | `recorder`, `intent` |
//! | Grant one host at a time the turn to stop its server | `turn_guard`, `turns` |
//! | Notice a step that keeps failing | `attempts` |
//! | State the health | `findings`, `data_findings`, `step_findings`, `shared_state/verdict` |
//! | Let a second voter start although its admission has suspended the quorum | `second_voter` |
//! | Tell whether the local server's removal was meant to keep it out | `removal_intent` |
//!
//! The surveys carry the verdict and the history to every agent. `admission/model_check` explores the rules without
//! time, and the simulator runs the whole planner.

mod address_findings;
mod address_spelling;
mod attempts;
mod comparison;
mod coordination;
mod data_findings;
mod divergence;
mod findings;
mod inputs;
mod intent;
mod observation;
mod progress;
mod recorder;
pub mod removal_intent;
mod requests;
mod restart_rule;
pub mod second_voter;
mod space;
mod step_findings;
mod turn_findings;
mod turn_guard;
mod turns;
mod versions;
mod waiting;

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use chronik_core::{
    bootstrap::{AdmissionStatus, ServerId},
    membership_rpc::{ChangeResult, ChangeResultKind},
    node::NodeId,
    shared_state::RepairCause,
};

pub use self::{
    address_spelling::unused_spelling,
    attempts::{Attempts, AwaitedStep, StepError},
    comparison::{HashRequest, Hashes, MemberHash},
    inputs::{
        Abilities, Checks, Desired, Evidence, Inputs, ListedMember, Request, Safeguard, ServerView,
        Takeover, WriteCheck,
    },
    space::is_defragmenting,
    waiting::{WaitingServer, delay_from_error},
};
use self::{
    comparison::Comparator,
    coordination::{Coordination, others_verdict},
    divergence::Divergence,
    findings::Findings,
    observation::Observer,
    progress::Progress,
    recorder::{Intended, ListWatch, Recorder},
    step_findings::StepFindings,
    turn_guard::TurnGuard,
    turns::Turns,
    versions::Versions,
};
use crate::admission::{
    AgentServerState, Change, ClusterObservation, Decider, Facts, ObservedHealth, Removal,
    Scheduled, Step, data_given_up, takeover,
};
pub use chronik_core::shared_state::{
    AutoReplaceReport, HostReport, LocalServer, Replica, SharedState, TIMEOUT_GRACE, Update,
    comparison::Comparison,
    history::{ChangeAction, ChangeRecord, History, SizeRecord},
    server_start::ServerStart,
    verdict::{Assessment, Finding, Health, MemberState, MemberVerdict, NextStep, Verdict},
};

/// Interval between rounds: short enough for changes to spread within seconds, and negligible load for the server.
pub const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Interval between rounds during a change, when an operator or a joining server is waiting for each step.
const FAST_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Time from the start of the checks for which their results may be used. The checks and the announcement take a few
/// seconds at most, so a longer round means that the agent was paused.
const EVIDENCE_LIFETIME: Duration = Duration::from_secs(8);

const AWAITS_PROOF: &str = "checking that the other voters still replicate";

/// One agent's planner. It remembers only timers and evidence, so a restart delays a change and loses nothing.
#[derive(Debug, Default)]
pub struct Planner {
    /// What has become of the steps that this agent has asked its server to make.
    pub attempts: Attempts,
    decider: Decider,
    progress: Progress,
    versions: Versions,
    coordination: Coordination,
    list: ListWatch,
    turns: Turns,
    comparator: Comparator,
    /// The last known agent of each member, which outlasts that agent's place in gossip.
    agents: BTreeMap<ServerId, NodeId>,
    /// The state of the local server as of the last round, which this agent reports to the others.
    own: LocalServer,
    /// The other members that failed their probe or had no index in the last round with fresh evidence.
    in_doubt: Vec<ServerId>,
    defragmenting: space::Defragmenting,
    /// The time at which the evidence of this round expires.
    expires_at: Option<Instant>,
    /// True if this round reads the placement afresh. Between rounds, true if the next one must.
    checks_placement: bool,
    /// The agent whose server has been given a listed voter's ordinal in a takeover, until that server has started.
    successor: Option<NodeId>,
    /// The rule that a mutation test has disabled.
    disabled: Option<Safeguard>,
}

/// The result of one round.
#[derive(Debug)]
pub struct Plan {
    /// The members and agents as the rules saw them.
    pub observation: ClusterObservation,
    /// The members that could not be checked, each with the error.
    pub unknown: BTreeMap<ServerId, String>,
    /// The health, the records of intent and the local host's report.
    pub update: Update,
    /// True if this agent is the one that makes changes.
    pub is_acting: bool,
    /// The change to make now.
    pub step: Option<PlannedChange>,
    /// True if the leadership must move to the local server, because there is work and the leader has no agent.
    pub moves_leadership: bool,
    /// The voter that must become the leader, because the local host is next to have a maintenance turn.
    pub hands_over_to: Option<ServerId>,
    /// True if this agent may clear a space alarm, because every member has room.
    pub clears_space_alarm: bool,
    /// The pass to start, in order to compare the members' data.
    pub hashes: Option<HashRequest>,
    /// The response to the request. If there is a step, it holds only once that has been made.
    pub response: Option<ChangeResult>,
    /// True if a removal waits only for the evidence of the next rounds.
    pub awaits_proof: bool,
    /// The servers that wait for a change.
    pub waiting: Vec<WaitingServer>,
    /// What to tell the agents of servers that are not yet running voters.
    pub statuses: Vec<(NodeId, AdmissionStatus)>,
    /// The changes that have turned out to be complete, although the server never confirmed them.
    pub confirmed: Vec<ChangeRecord>,
    /// The number of voters that this agent asks the cluster to shrink to.
    pub shrink_target: Option<usize>,
    /// The time from the start of this round to the next.
    pub interval: Duration,
}

/// A membership change that has passed the guard.
#[derive(Debug, Clone)]
pub struct PlannedChange {
    /// The change and its precondition.
    pub step: Step,
    /// Other dead voters that may be removed with it. Some servers cannot forget one without forgetting all.
    pub also_gone: BTreeSet<ServerId>,
    /// The data that it gives up, because that is already lost or an operator accepts its loss.
    pub data_given_up: Option<String>,
    /// True if it gives a listed member's ordinal to an empty server. The agents record that in their voter list. The
    /// server's member list ends up the same, although a replicating Chronik removes the node and adds it again.
    pub is_takeover: bool,
    /// Its records in the history.
    pub records: Vec<ChangeRecord>,
    /// The agents that must get those records first. Empty on a repeated attempt.
    pub announce_to: BTreeSet<NodeId>,
    /// How long the cause has held.
    pub waited: Duration,
    /// The time from which the change must not be made, because its evidence is too old.
    pub expires_at: Instant,
}

/// The inputs and the evidence of a round, completed with what the planner remembers and has just concluded.
struct PreparedRound<'a> {
    /// The inputs, whose history includes the changes that have taken effect.
    inputs: &'a Inputs<'a>,
    /// The shared state without this round's additions.
    shared_before: &'a SharedState,
    evidence: &'a Evidence,
    /// False if the evidence has expired.
    is_fresh: bool,
    observation: ClusterObservation,
    /// The changes that have turned out to be complete in this round.
    confirmed: Vec<ChangeRecord>,
}

/// What a round does about the next change and the operator's request.
#[derive(Default)]
struct Choice {
    /// The change to make now.
    intended: Option<Intended>,
    /// The response, if there is a request.
    response: Option<ChangeResult>,
    /// True if a change is allowed, and waits only for newer evidence.
    awaits_proof: bool,
}

impl Choice {
    /// Makes no change, and gives `response` if there is a request.
    fn decline(inputs: &Inputs<'_>, response: ChangeResult) -> Self {
        Self {
            response: inputs.request.is_some().then_some(response),
            ..Self::default()
        }
    }
}

impl Planner {
    /// Returns a planner that lacks one rule, for mutation tests.
    pub fn without(safeguard: Safeguard) -> Self {
        Self {
            disabled: Some(safeguard),
            ..Self::default()
        }
    }

    /// Returns the checks that this round needs, and an update that publishes the result of the poll.
    ///
    /// The leader's agent always surveys the other agents. Any other agent does so only if it has a request to answer,
    /// if its server is a voter without a leader, or if no other agent reports that all is well.
    pub fn checks(&mut self, inputs: &Inputs<'_>) -> (Checks, Update) {
        let server = &self.complete(inputs.server);
        let inputs = &Inputs { server, ..*inputs };
        let member_agents = BTreeSet::from_iter(self.agents.values().copied());

        let is_leaderless_voter = inputs.is_voter() && !inputs.has_leader();
        let has_trouble = !is_reported_calm(inputs) || is_leaderless_voter;
        let needs_survey = inputs.is_leader() || has_trouble || inputs.request.is_some();
        // `survey` only chooses the agents and notes them as surveyed. The caller sends the requests.
        let survey = if needs_survey {
            Some(self.coordination.survey(inputs, &member_agents))
        } else {
            None
        };

        // A request may remove a member, and a removal needs a fresh placement.
        if inputs.request.is_some() {
            self.checks_placement = true;
        }

        // The leader is asked which members acknowledge it only if probes and agents may not show that for some member.
        let has_member_in_doubt = self
            .in_doubt
            .iter()
            .any(|id| server.members.contains_key(id));
        let has_inactive_agent = member_agents.iter().any(|node| !inputs.is_active(*node));
        let checks = Checks {
            placement: self.checks_placement,
            survey,
            writes: needs_survey && inputs.is_voter() && inputs.has_leader(),
            acknowledgements: inputs.is_leader() && (has_member_in_doubt || has_inactive_agent),
            about: member_agents,
        };

        // The other agents get these two values at once. The rest of the report on the server needs the checks.
        self.own.applied = server.index;
        self.own.is_leader = inputs.is_leader();
        self.expires_at = Some(inputs.now + EVIDENCE_LIFETIME);
        (checks, self.update(inputs, History::default()))
    }

    /// Returns the health of the cluster, the change to make now, and the reason why each other change must wait.
    pub fn plan(&mut self, inputs: &Inputs<'_>, evidence: &Evidence) -> Plan {
        let server = &self.complete(inputs.server);
        let with_agents = &Inputs { server, ..*inputs };

        // After a pause of the agent, the evidence is too old to report or act on. The members then keep their states
        // from the last round.
        let is_fresh = self.expires_at.is_some_and(|at| inputs.now < at);
        if is_fresh {
            self.apply_evidence(with_agents, evidence);
        } else {
            self.coordination.is_reporter = false;
        }
        let observation = Observer::new(with_agents, evidence, &self.progress).observation();
        // A placement that only the local server knows is completed with the other agents' reports.
        let completed_evidence = self.complete_evidence(with_agents, evidence, &observation);

        // The rules read the history, so it must first show the changes that have taken effect.
        let mut shared = inputs.shared.clone();
        let confirmed = self.record_outcomes(with_agents, &observation, &mut shared.history);
        let with_outcomes = &Inputs {
            shared: &shared,
            ..*with_agents
        };

        self.plan_round(PreparedRound {
            inputs: with_outcomes,
            shared_before: inputs.shared,
            evidence: &completed_evidence,
            is_fresh,
            observation,
            confirmed,
        })
    }

    /// Chooses the change, then the maintenance turn, and then reports on both. Each step uses the results of the
    /// earlier ones.
    fn plan_round(&mut self, round: PreparedRound<'_>) -> Plan {
        let PreparedRound {
            inputs,
            shared_before,
            evidence,
            is_fresh,
            mut observation,
            confirmed,
        } = round;
        let now = inputs.now;
        let abilities = &inputs.server.abilities;

        // List the allowed changes. A difference in the members' data restricts them.
        observation.facts = self.facts(inputs, evidence, &observation);
        let hashes = self.compare(inputs, evidence);
        let comparison = self.comparator.result.as_ref();
        if let Some(comparison) = comparison {
            divergence::restrict(&mut observation, comparison, inputs.server.leader.as_ref());
        }
        let divergence = comparison.and_then(|result| Divergence::of(result, &observation));
        // `schedule` also updates the failure timers. Changes without a wait come first, and the others by due time.
        let mut schedule = self.decider.schedule(&observation, now);
        schedule.retain(|scheduled| is_supported(&scheduled.candidate.change, abilities));
        let next_removal = schedule
            .iter()
            .find(|scheduled| scheduled.candidate.removes.is_some());

        // Choose at most one change, and record the intent to make it.
        let is_acting = is_fresh && self.coordination.leads(inputs) && abilities.changes.is_some();
        if is_fresh {
            self.forget_finished_steps(inputs, evidence, &schedule, is_acting);
        }
        let due = self.due_change(&schedule, now);
        let choice = self.decide(inputs, &observation, due, is_acting);
        let mut update = self.update(inputs, inputs.shared.history.clone());
        let mut step = None;
        if let Some(intended) = choice.intended {
            // This describes `due` even if a request was chosen. It is only logged, for a removal with a repair cause.
            let waited = due.map_or(Duration::ZERO, |due| {
                now.saturating_duration_since(due.since)
            });
            let recorder = Recorder {
                inputs,
                observation: &observation,
                history: &mut update.history,
            };
            step = Some(self.begin(intended, waited, recorder));
        }

        // A maintenance turn lets one host restart or defragment its server, and the ledger records the turns. They
        // come after the choice, because none is granted while a change is being made or awaits its proof.
        let observer = Observer::new(inputs, evidence, &self.progress);
        let guard = TurnGuard {
            observer,
            observation: &observation,
            is_change_due: step.is_some() || choice.awaits_proof,
            next: next_removal,
            divergence: divergence.as_ref(),
        };
        let (ledger, hands_over_to) = self.turns.advance(turns::Round {
            guard,
            may_change_ledger: self.coordination.is_reporter && self.own.reaches_quorum,
            is_placement_fresh: self.checks_placement,
            is_handover_failing: self.attempts.problem(&AwaitedStep::HandOver).is_some(),
            disabled: self.disabled,
        });
        // The new ledger reaches the replica and the other agents in the local host's report.
        if let Some(report) = &mut update.host.turn {
            report.ledger.merge(&ledger);
        }

        // The next round needs a fresh placement if it may remove a member or grant a turn.
        let expects_change = is_acting && is_imminent(&schedule, now);
        self.checks_placement = choice.awaits_proof || self.turns.is_busy() || expects_change;

        // Only one agent states the cluster's health.
        if self.coordination.is_reporter {
            let mut of_turns = address_findings::findings(&guard);
            of_turns.extend(turn_findings::findings(&guard, &ledger));
            let findings = Findings {
                of_turns,
                divergence: divergence.as_ref(),
                is_comparing: self.comparator.is_unconfirmed(),
                observer,
                observation: &observation,
                decider: &self.decider,
                next: next_removal,
                steps: self.step_findings(&schedule, &observation),
                is_stuck: self.coordination.is_stuck(inputs),
            };
            update.verdict = Some(self.versions.describe(findings.verdict()));
        }
        // A changed verdict or history shortens the reporting agent's rounds until every agent has been sent it.
        self.coordination.note_news(shared_before, &update, now);

        // The agent that makes the changes also explains why the other servers must wait.
        let mut waiting = Vec::new();
        let mut statuses = Vec::new();
        if is_acting {
            let chosen_step = step.as_ref().map(|planned| planned.step.clone());
            let waits = self.decider.waits(chosen_step, &observation, now);
            waiting = waiting::servers(&observation, &waits);
            statuses = waiting::statuses(observer, &observation, &waits, self.successor);
        }

        // If the leader has no agent, the leadership is moved here only when there is something for that agent to do.
        let mut moves_leadership = false;
        if has_work(inputs, &observation, &schedule) {
            moves_leadership = self.coordination.take_move(inputs);
        }

        Plan {
            unknown: observer.unknown_members(),
            moves_leadership,
            clears_space_alarm: self.coordination.is_reporter
                && space::may_clear_alarm(observer, self.disabled),
            waiting,
            statuses,
            shrink_target: intent::shrink_target(inputs),
            interval: self.interval(inputs, &observation, &schedule, is_acting),
            observation,
            update,
            is_acting,
            hands_over_to,
            hashes,
            step,
            response: choice.response,
            awaits_proof: choice.awaits_proof,
            confirmed,
        }
    }

    /// Forgets the attempts at the steps that are done, or that this agent no longer makes.
    fn forget_finished_steps(
        &mut self,
        inputs: &Inputs<'_>,
        evidence: &Evidence,
        schedule: &[Scheduled],
        is_acting: bool,
    ) {
        let may_be_wanted = |step: &AwaitedStep| match step {
            AwaitedStep::Change(_) => is_acting,
            AwaitedStep::HandOver => inputs.is_leader(),
            AwaitedStep::ClearAlarm => evidence.writes != WriteCheck::Committed,
            AwaitedStep::RestoreReplicas => is_acting && evidence.placement.pending.is_some(),
        };
        self.attempts
            .forget_finished(schedule, may_be_wanted, inputs.now);
    }

    /// Returns the automatic change to attempt now, if the wait of any is over.
    fn due_change<'a>(&self, schedule: &'a [Scheduled], now: Instant) -> Option<&'a Scheduled> {
        let count = schedule.iter().take_while(|it| it.due <= now).count();
        let due = &schedule[..count];
        if self.disabled == Some(Safeguard::GivingWay) {
            return due.first();
        }
        self.attempts.choose(due)
    }

    /// Returns what the verdict must say about the steps that have yet to succeed.
    fn step_findings(
        &self,
        schedule: &[Scheduled],
        observation: &ClusterObservation,
    ) -> StepFindings {
        let mut steps = StepFindings::new(&self.attempts, schedule, observation);
        if self.disabled == Some(Safeguard::RegisteredAddresses) {
            steps.unregistered.clear();
        }
        if self.disabled == Some(Safeguard::FailingSteps) {
            steps.failing.clear();
        }
        steps
    }

    /// Notes that the server has made the plan's change, and returns an update that marks the change's records as done.
    pub fn applied(&mut self, plan: &Plan, now: Instant) -> Update {
        let mut changes = Vec::new();
        if let Some(planned) = &plan.step {
            changes.clone_from(&planned.records);
            // In a takeover, a server gets a listed voter's ordinal. Its agent is remembered, so that it can be told to
            // start although its server has lost its data.
            if let Some((.., joiner)) = takeover(&planned.step.change, &plan.observation) {
                self.successor = Some(joiner.node);
            }
        }
        for record in &mut changes {
            record.is_done = true;
        }

        // A removal for a repair or a layout change counts towards the rate limit, except that of a new member which
        // did not start or catch up (`NotReady`). Departures and requested removals do not count.
        let is_repair = changes
            .iter()
            .filter_map(ChangeRecord::repair_cause)
            .any(|cause| cause != RepairCause::NotReady);
        if is_repair {
            self.decider.record_repair(now);
        }

        // The completed records are news, which the next surveys must deliver.
        self.coordination.news_at = Some(now);
        Update {
            host: plan.update.host.clone(),
            verdict: None,
            comparison: None,
            history: History {
                changes,
                ..plan.update.history
            },
        }
    }

    /// Returns the time between the start of this round and the next. It is short while a maintenance turn is about to
    /// begin or end. For the reporting agent, it is also short while others have yet to be sent news or hashes are
    /// awaited, and for the acting one, while a change is imminent.
    fn interval(
        &self,
        inputs: &Inputs<'_>,
        observation: &ClusterObservation,
        schedule: &[Scheduled],
        is_acting: bool,
    ) -> Duration {
        // A learner that is `Up` rather than `CaughtUp` has not been current for long enough. If it is current now and
        // reports its index, it is about to become promotable. A spare that has caught up is no reason to poll fast.
        let has_settling_learner = observation.learners().any(|(id, learner)| {
            learner.seen == ObservedHealth::Up
                && self.progress.state(id) == MemberState::Current
                && self.progress.index(id).is_some()
        });
        let expects_change =
            is_acting && (is_imminent(schedule, inputs.now) || has_settling_learner);
        let expects_hashes = self.coordination.is_reporter && self.comparator.is_busy();

        let is_busy = self.coordination.has_news(inputs)
            || self.turns.is_busy()
            || expects_hashes
            || expects_change;
        if is_busy {
            FAST_POLL_INTERVAL
        } else {
            POLL_INTERVAL
        }
    }

    /// Returns the server's view, in which a member whose agent cannot be identified now has its agent from an earlier
    /// round. Also remembers the members' agents for the next round.
    fn complete(&mut self, server: &ServerView) -> ServerView {
        let mut server = server.clone();
        for (id, member) in &mut server.members {
            if member.node.is_none() {
                member.node = self.agents.get(id).copied();
            }
        }

        // Rebuilding the map forgets the members that have been removed.
        self.agents = server
            .members
            .iter()
            .filter_map(|(id, member)| Some((id.clone(), member.node?)))
            .collect();
        server
    }

    /// Returns the evidence unchanged, unless the placement is pinned. A pinned placement is only the local server's
    /// view, so it is completed with the other agents' reports. In that case, a finished takeover is also forgotten.
    ///
    /// A placement is pinned if the server finds its data by the members' ordinals. A dead voter is then replaced by a
    /// takeover, in which an empty server (the successor) gets its ordinal.
    fn complete_evidence<'a>(
        &mut self,
        inputs: &Inputs<'_>,
        evidence: &'a Evidence,
        observation: &ClusterObservation,
    ) -> Cow<'a, Evidence> {
        if !evidence.placement.is_pinned {
            return Cow::Borrowed(evidence);
        }

        // The takeover is finished once the successor's server has started, or its agent is no longer known.
        if let Some(node) = self.successor {
            let is_up = observation
                .member_of(node)
                .is_some_and(|(_, member)| member.is_up());
            let has_started_or_gone = observation
                .agents
                .get(&node)
                .is_none_or(|agent| agent.server == AgentServerState::Begun);
            if is_up || has_started_or_gone {
                self.successor = None;
            }
        }

        let observer = Observer::new(inputs, evidence, &self.progress);
        Cow::Owned(Evidence {
            placement: observer.pinned_placement(observation),
            ..evidence.clone()
        })
    }

    /// Updates from the evidence the members' states and versions, the report on the local server, and whether this
    /// agent reports the cluster's health or takes over from the leader's agent.
    fn apply_evidence(&mut self, inputs: &Inputs<'_>, evidence: &Evidence) {
        let server = inputs.server;
        if self.disabled == Some(Safeguard::CommittingLeader) {
            self.progress.observe(inputs, evidence);
        } else {
            let with_leader = evidence.with_committing_leader(server);
            self.progress.observe(inputs, &with_leader);
        }
        self.defragmenting.observe(inputs, &self.progress);
        if self.disabled != Some(Safeguard::CompatibleVersion) {
            self.versions.observe(inputs, evidence);
        }

        // While a member is in doubt, the leader's agent asks its server which members acknowledge it.
        let others = server.members.keys().filter(|id| **id != server.me);
        self.in_doubt = others
            .filter(|id| !evidence.answering.contains(id) || self.progress.index(id).is_none())
            .cloned()
            .collect();

        // The reporting agent's judgement of the local server takes precedence over this agent's.
        let reported = others_verdict(inputs).and_then(|verdict| verdict.member(inputs.me));
        let own_state = match reported {
            Some(member) => member.state,
            None => self.progress.state(&server.me),
        };
        self.own.is_lagging_learner = !inputs.is_voter() && own_state != MemberState::Current;
        self.own.reaches_quorum = inputs.has_leader() && evidence.writes != WriteCheck::TimedOut;

        let placement = &evidence.placement;
        // With a pinned placement, each server may know only some of the data, so the agents report what theirs knows.
        let has_unlisted_data = placement.is_pinned && !placement.unlisted.is_empty();
        self.own.data_groups = placement.known_groups();
        self.own.has_unlisted_data = has_unlisted_data.then_some(true);

        self.coordination.observe(inputs, evidence, self.own);
    }

    /// Advances the comparison of the members' data, and returns the hashing pass to start, if one is due. Only the
    /// reporting agent starts passes.
    fn compare(&mut self, inputs: &Inputs<'_>, evidence: &Evidence) -> Option<HashRequest> {
        // A newer result from another agent replaces this one's, unless the shared state is about another cluster.
        let is_same_cluster = inputs.shared.history.cluster_id == Some(inputs.cluster.id);
        if is_same_cluster {
            self.comparator.adopt(inputs.shared.comparison.as_ref());
        }

        // The comparator starts a pass only if `commits` is true, so clearing that flag keeps it from starting one.
        let mut round = divergence::round(Observer::new(inputs, evidence, &self.progress));
        let may_start_pass = self.coordination.is_reporter && inputs.server.abilities.has_hashes;
        if !may_start_pass {
            round.commits = false;
        }
        self.comparator.advance(&round)
    }

    /// Brings `history` up to date with the member list: it completes the records of changes that have taken effect,
    /// adds changes made outside the agents, and records the intended size. Returns the records that it has completed.
    fn record_outcomes(
        &mut self,
        inputs: &Inputs<'_>,
        observation: &ClusterObservation,
        history: &mut History,
    ) -> Vec<ChangeRecord> {
        // Without a quorum, the list may be out of date.
        if !self.own.reaches_quorum || !inputs.is_voter() {
            return Vec::new();
        }

        // Every voter's agent follows the list, but only the reporting one writes to the history.
        // `previous_members` is `Some` only in the round in which a changed list has settled.
        let previous_members = self.list.observe(&observation.list.members, inputs.now);
        if !self.coordination.is_reporter {
            return Vec::new();
        }

        let mut recorder = Recorder {
            inputs,
            observation,
            history,
        };
        let confirmed = recorder.confirm();
        if let Some(previous) = &previous_members {
            recorder.record_external(previous);
        }
        recorder.record_size();
        confirmed
    }

    /// Chooses a change by the rules, and holds it back if it needs newer evidence. A request is then told to wait.
    fn decide(
        &mut self,
        inputs: &Inputs<'_>,
        observation: &ClusterObservation,
        due: Option<&Scheduled>,
        is_acting: bool,
    ) -> Choice {
        let choice = self.choose(inputs, observation, due, is_acting);
        let Some(intended) = &choice.intended else {
            return choice;
        };

        let awaits_proof = self.awaits_proof(&intended.change, inputs, observation);
        if !awaits_proof {
            return choice;
        }

        let response = ChangeResult::of(ChangeResultKind::Waits)(AWAITS_PROOF.to_owned());
        Choice {
            awaits_proof,
            ..Choice::decline(inputs, response)
        }
    }

    /// Returns the change that the rules allow, and the response if there is a request. An operator's request comes
    /// first, then an interrupted request, and then `due`, the automatic change whose wait is over. No change is chosen
    /// unless this agent is the one that makes changes (`is_acting`) and its server reaches a quorum.
    fn choose(
        &mut self,
        inputs: &Inputs<'_>,
        observation: &ClusterObservation,
        due: Option<&Scheduled>,
        is_acting: bool,
    ) -> Choice {
        // A new agent does not know when the last request came, so it counts from its first round.
        let requested_at = *self.coordination.requested_at.get_or_insert(inputs.now);

        if !is_acting {
            return Choice::decline(inputs, ChangeResult::not_leader());
        }
        if !self.own.reaches_quorum {
            let why = "the leader cannot reach a majority of the voters";
            let response = ChangeResult::of(ChangeResultKind::Waits)(why.to_owned());
            return Choice::decline(inputs, response);
        }

        if let Some(request) = inputs.request {
            // A dry run (`execute` is false) does not postpone the resumption of an interrupted request.
            if request.execute {
                self.coordination.requested_at = Some(inputs.now);
            }
            let (intended, response) =
                requests::answer(&mut self.decider, request, inputs, observation);
            return Choice {
                intended,
                response: Some(response),
                awaits_proof: false,
            };
        }

        // A requested change whose command has been interrupted comes before any automatic one. It is resumed once no
        // request has come for `RESUME_DELAY`, and only with a gossip key, which authenticates the history that records
        // it.
        let has_command_stopped = inputs.now >= requested_at + intent::RESUME_DELAY;
        let resumed = if has_command_stopped && inputs.desired.has_gossip_key {
            requests::resume(&mut self.decider, inputs, observation)
        } else {
            None
        };
        Choice {
            intended: resumed.or_else(|| due.map(automatic)),
            ..Choice::default()
        }
    }

    /// Returns true if `change` must wait for newer evidence. That can apply to two kinds of change:
    ///
    /// A server with neither an ordinal nor a built-in driver may return under its old id. It is not added as a voter
    /// while its agent still reports its data as `Lost`, because it must first have heard of its removal.
    ///
    /// A removal needs a placement that was read in this round. The removal of a running voter also needs proof that
    /// the other voters still replicate; the first call for that voter starts the wait for the proof.
    fn awaits_proof(
        &mut self,
        change: &Change,
        inputs: &Inputs<'_>,
        observation: &ClusterObservation,
    ) -> bool {
        if let Change::AdmitVoter(joiner) = change {
            let may_reuse_id =
                joiner.number.is_none() && inputs.server.abilities.is_status_optional;
            let has_lost_data = observation
                .agents
                .get(&joiner.node)
                .is_some_and(|agent| agent.server == AgentServerState::Lost);
            return may_reuse_id && has_lost_data;
        }

        // No other change waits here, not even a swap (`RemoveAndPromote`), which promotes a caught-up learner in the
        // same step.
        let Change::Remove(removed, _) = change else {
            return false;
        };
        // This round has not read the placement afresh. Because the removal waits, the next one does.
        if !self.checks_placement {
            return true;
        }

        let is_running_voter = observation
            .voters()
            .any(|(id, voter)| *id == removed.id && voter.is_up());
        if !is_running_voter || self.disabled == Some(Safeguard::CurrentCopies) {
            return false;
        }

        let is_proven = self.progress.confirm_removal(&removed.id, inputs);
        !is_proven
    }

    /// Records the intent to make a change, and returns all that is needed to announce and make it. `waited` is the
    /// time for which the cause of the change has held.
    fn begin(
        &self,
        intended: Intended,
        waited: Duration,
        mut recorder: Recorder<'_>,
    ) -> PlannedChange {
        let Recorder {
            inputs,
            observation,
            ..
        } = recorder;
        let records = recorder.begin(&intended);

        // A repeated attempt adds no record, so there is nothing to announce.
        let is_first_attempt = *recorder.history != inputs.shared.history;
        let announce_to = if is_first_attempt {
            let agents = self.agents.values().copied();
            agents
                .filter(|node| *node != inputs.me && inputs.is_active(*node))
                .collect()
        } else {
            BTreeSet::new()
        };

        // Some servers cannot forget one dead voter without forgetting all, so `also_gone` lists those that may go too.
        // A member that could not be checked counts as up here, so that it is not among them.
        let optimistic = observation.assume_up();
        PlannedChange {
            also_gone: self
                .decider
                .gone_beside(&intended.change, &optimistic, inputs.now),
            data_given_up: data_given_up(&intended.change, observation),
            is_takeover: takeover(&intended.change, observation).is_some(),
            step: Step {
                change: intended.change,
                on_version: observation.list.version,
            },
            announce_to,
            records,
            waited,
            expires_at: self.expires_at.unwrap_or(inputs.now),
        }
    }

    /// Returns an update with the local host's report, the last comparison and `history`, but no verdict.
    fn update(&self, inputs: &Inputs<'_>, history: History) -> Update {
        let running_version = inputs
            .server
            .software_version
            .as_deref()
            .and_then(versions::sanitize);
        let host = HostReport {
            server: Some(self.own),
            running_version,
            ..inputs.host.clone()
        };

        Update {
            host,
            verdict: None,
            comparison: self.comparator.result.clone(),
            history: History {
                cluster_id: Some(inputs.cluster.id),
                ..history
            },
        }
    }

    /// Returns the facts that complete `observation`.
    fn facts(
        &self,
        inputs: &Inputs<'_>,
        evidence: &Evidence,
        observation: &ClusterObservation,
    ) -> Facts {
        let observer = Observer::new(inputs, evidence, &self.progress);
        let mut facts = observer.facts(observation, self.defragmenting.agents());
        facts.repair.auto_replace.starting = self.successor;
        self.clear_disabled_facts(&mut facts);
        // A server whose version the cluster does not accept is neither added nor promoted.
        facts.unfit.extend(self.versions.holds(observation));
        facts
    }

    /// Clears the facts that the disabled safeguard needs. Only mutation tests disable one.
    fn clear_disabled_facts(&self, facts: &mut Facts) {
        let Some(disabled) = self.disabled else {
            return;
        };

        match disabled {
            Safeguard::CurrentCopies => facts.lagging.clear(),
            Safeguard::DefragHold => facts.defragmenting.clear(),
            Safeguard::Spread => facts.failure_domains = Default::default(),
            Safeguard::WorkingSuccessor => {
                facts.failed_joins.clear();
                facts.unfit.clear();
            }
            Safeguard::ProvenSpare => facts.learners = Default::default(),
            Safeguard::TurnHold => facts.turn = None,
            Safeguard::Deadline => facts.deadlines.clear(),
            // These are disabled where they apply.
            Safeguard::Progress
            | Safeguard::CompatibleVersion
            | Safeguard::DataOfIncompatibleServer
            | Safeguard::Takeover
            | Safeguard::CommittingLeader
            | Safeguard::TurnTolerance
            | Safeguard::StoppedRollout
            | Safeguard::DefragTurn
            | Safeguard::DefragConditions
            | Safeguard::SpareRoom
            | Safeguard::SecondVoter
            | Safeguard::RemovalIntent
            | Safeguard::ConfirmedRemoval
            | Safeguard::ResumeGuard
            | Safeguard::AddressCycle
            | Safeguard::RegisteredAddresses
            | Safeguard::FailingSteps
            | Safeguard::GivingWay => {}
        }
    }
}

/// Returns true if another agent reports a writable cluster that lists this agent's server, in which every member is
/// current and no change is planned.
fn is_reported_calm(inputs: &Inputs<'_>) -> bool {
    let Some(verdict) = others_verdict(inputs) else {
        return false;
    };

    let are_all_current = verdict
        .members
        .iter()
        .all(|member| member.state_now(inputs.agents) == MemberState::Current);
    verdict.is_writable
        && verdict.next.is_none()
        && verdict.member(inputs.me).is_some()
        && are_all_current
}

fn is_supported(change: &Change, abilities: &Abilities) -> bool {
    let is_move = matches!(change, Change::UpdateAddress { .. });
    abilities.changes.is_some() && (!is_move || abilities.can_move_voter)
}

fn is_imminent(schedule: &[Scheduled], now: Instant) -> bool {
    schedule
        .first()
        .is_some_and(|first| first.due <= now + 2 * POLL_INTERVAL)
}

/// Returns true if something needs an agent on the leader's host.
fn has_work(inputs: &Inputs<'_>, observation: &ClusterObservation, schedule: &[Scheduled]) -> bool {
    // A learner may need the leader's agent in order to start.
    !schedule.is_empty()
        || inputs.request.is_some()
        || observation.learners().any(|(_, learner)| !learner.is_up())
        || intent::unfinished(inputs).next().is_some()
}

/// Describes a scheduled change for the history. A change that is part of a repair or a layout change has that as its
/// cause. The cause of any other follows from the kind of change.
fn automatic(scheduled: &Scheduled) -> Intended {
    let candidate = &scheduled.candidate;
    let routine_cause = match candidate.change {
        Change::AdmitLearner(_)
        | Change::AdmitVoter(_)
        | Change::Promote(_)
        | Change::RemoveAndPromote { .. } => ChangeRecord::JOINED,
        Change::Remove(_, Removal::Leaves) => ChangeRecord::LEAVING,
        // The only other removal without a cause of its own is that of a learner whose address cannot be updated. It
        // then joins again at its new address.
        Change::Remove(..) | Change::UpdateAddress { .. } => ChangeRecord::ADDRESS_CHANGED,
    };

    Intended {
        change: candidate.change.clone(),
        cause: candidate.cause().map_or(routine_cause, RepairCause::code),
        requester: None,
        // `replacement` is the name of the incoming server. `replaces` is the id of the outgoing member, which the
        // whole repair removes even if this step only adds its successor.
        replacement: candidate.replacement.clone(),
        replaces: candidate
            .removes
            .as_ref()
            .map(|(member, _)| member.id.clone()),
    }
}
