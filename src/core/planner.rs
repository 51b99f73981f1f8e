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
//! 7. Start the next round [`Plan::interval`] after the start of this one.
//!
//! Store the replica's [`History`] whenever it changes, and restore it with an update after a restart.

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
pub mod second_voter;
mod space;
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

use self::{
    comparison::Comparator,
    coordination::{Coordination, others_verdict},
    divergence::Divergence,
    findings::Findings,
    observation::Observer,
    progress::Progress,
    recorder::{Intended, ListWatch, Recorder},
    turn_guard::TurnGuard,
    turns::Turns,
    versions::Versions,
};
pub use self::{
    comparison::{HashRequest, Hashes, MemberHash},
    inputs::{
        Abilities, Checks, Desired, Evidence, Inputs, ListedMember, Request, Safeguard, ServerView,
        Takeover, WriteCheck,
    },
    space::is_defragmenting,
    waiting::{WaitingServer, delay_from_error},
};
pub use crate::shared_state::{
    HostReport, LocalServer, Replica, SharedState, TIMEOUT_GRACE, Update,
    comparison::Comparison,
    history::{ChangeAction, ChangeRecord, History, SizeRecord},
    verdict::{Assessment, Finding, Health, MemberState, MemberVerdict, NextStep, Verdict},
};
use crate::{
    admission::{
        AgentServerState, Change, ClusterObservation, Decider, Facts, JoiningServer,
        ObservedHealth, Removal, RepairCause, Scheduled, Step, takeover,
    },
    bootstrap::{AdmissionStatus, ServerId},
    membership_rpc::{ChangeResult, ChangeResultKind},
    node::NodeId,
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
    decider: Decider,
    progress: Progress,
    versions: Versions,
    coordination: Coordination,
    list: ListWatch,
    turns: Turns,
    comparator: Comparator,
    /// The last known agent of each member, which outlasts that agent's place in gossip.
    agents: BTreeMap<ServerId, NodeId>,
    /// The local server as of the last round.
    own: LocalServer,
    /// The members that failed their probe or had no index in the last round.
    in_doubt: Vec<ServerId>,
    defragmenting: space::Defragmenting,
    /// The time at which the evidence of this round expires.
    expires_at: Option<Instant>,
    requested_at: Option<Instant>,
    /// True if this round reads the placement afresh. Between rounds, true if the next one must.
    checks_placement: bool,
    /// The agent that has taken over a voter's ordinal, until its server has started.
    successor: Option<NodeId>,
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
    /// True if it gives a listed member's ordinal to another server. Only the agents' voter list then changes.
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

impl Planner {
    /// Returns a planner that lacks one rule, for mutation tests.
    pub fn without(safeguard: Safeguard) -> Self {
        Self {
            disabled: Some(safeguard),
            ..Self::default()
        }
    }

    /// Returns the checks that this round needs, and an update that publishes the result of the poll. While all is
    /// well, only the leader's agent makes any.
    pub fn checks(&mut self, inputs: &Inputs<'_>) -> (Checks, Update) {
        let server = &self.complete(inputs.server);
        let inputs = &Inputs { server, ..*inputs };
        let is_calm = others_verdict(inputs).is_some_and(|it| {
            it.is_writable
                && it.next.is_none()
                && it.member(inputs.me).is_some()
                && it
                    .members
                    .iter()
                    .all(|it| it.state_now(inputs.agents) == MemberState::Current)
        });
        let has_trouble = !is_calm || inputs.is_voter() && !inputs.has_leader();
        let surveys = inputs.is_leader() || has_trouble || inputs.request.is_some();
        let about = self.agents.values().copied().collect();
        self.checks_placement |= inputs.request.is_some();
        let checks = Checks {
            placement: self.checks_placement,
            survey: surveys.then(|| self.coordination.survey(inputs, &about)),
            writes: surveys && inputs.is_voter() && inputs.has_leader(),
            acknowledgements: inputs.is_leader()
                && (self
                    .in_doubt
                    .iter()
                    .any(|id| server.members.contains_key(id))
                    || about.iter().any(|it| !inputs.is_active(*it))),
            about,
        };
        (self.own.applied, self.own.is_leader) = (server.index, inputs.is_leader());
        self.expires_at = Some(inputs.now + EVIDENCE_LIFETIME);
        (checks, self.update(inputs, History::default()))
    }

    /// Returns the health of the cluster, the change to make now, and the reason why each other change must wait.
    pub fn plan(&mut self, inputs: &Inputs<'_>, evidence: &Evidence) -> Plan {
        let server = &self.complete(inputs.server);
        let inputs = &Inputs { server, ..*inputs };
        let is_fresh = self.expires_at.is_some_and(|at| inputs.now < at);
        if is_fresh {
            self.weigh(inputs, evidence);
        } else {
            self.coordination.is_reporter = false;
        }
        let observation = Observer {
            inputs,
            evidence,
            progress: &self.progress,
        }
        .observation();
        let evidence = &*self.complete_evidence(inputs, evidence, &observation);
        let mut shared = inputs.shared.clone();
        let confirmed = self.record_outcomes(inputs, &observation, &mut shared.history);
        let (before, inputs) = (
            inputs.shared,
            &Inputs {
                shared: &shared,
                ..*inputs
            },
        );
        self.decider.facts = self.facts(inputs, evidence, &observation);
        let (hashes, divergence) = self.compare(inputs, evidence, &observation);
        let mut schedule = self.decider.schedule(&observation, inputs.now);
        schedule.retain(|it| is_supported(&it.candidate.change, &server.abilities));
        let next = schedule.iter().find(|it| it.candidate.removes.is_some());
        let due = schedule.first().filter(|it| it.due <= inputs.now);
        let is_acting =
            is_fresh && self.coordination.leads(inputs) && server.abilities.changes.is_some();
        let (intended, response, awaits_proof) = self.decide(inputs, &observation, due, is_acting);
        let mut update = self.update(inputs, shared.history.clone());
        let waited = due.map_or(Duration::ZERO, |it| {
            inputs.now.saturating_duration_since(it.since)
        });
        let recorder = Recorder {
            inputs,
            observation: &observation,
            history: &mut update.history,
        };
        let step = intended.map(|it| self.begin(it, waited, recorder));
        let observer = Observer {
            inputs,
            evidence,
            progress: &self.progress,
        };
        let (is_change_due, divergence) = (step.is_some() || awaits_proof, divergence.as_ref());
        let guard = TurnGuard {
            observer,
            observation: &observation,
            is_change_due,
            next,
            divergence,
        };
        let (decides, disabled) = (
            self.coordination.is_reporter && self.own.reaches_quorum,
            self.disabled,
        );
        let round = turns::Round {
            guard,
            decides,
            is_placement_fresh: self.checks_placement,
            disabled,
        };
        let (ledger, hands_over_to) = self.turns.advance(round);
        update
            .host
            .turn
            .iter_mut()
            .for_each(|report| report.ledger.merge(&ledger));
        self.checks_placement =
            awaits_proof || self.turns.is_busy() || is_acting && is_imminent(&schedule, inputs.now);
        let findings = Findings {
            of_turns: turn_findings::findings(&guard, &ledger),
            divergence,
            is_comparing: self.comparator.is_unconfirmed(),
            observer,
            observation: &observation,
            decider: &self.decider,
            next,
            is_stuck: self.coordination.is_stuck(inputs),
        };
        update.verdict = self
            .coordination
            .is_reporter
            .then(|| self.versions.describe(findings.verdict()));
        self.coordination.note_news(before, &update, inputs.now);
        let waits = is_acting.then(|| {
            self.decider.waits(
                step.as_ref().map(|it| it.step.clone()),
                &observation,
                inputs.now,
            )
        });
        Plan {
            unknown: observer.unknown_members(),
            moves_leadership: has_work(inputs, &observation, &schedule)
                && self.coordination.take_move(inputs),
            clears_space_alarm: self.coordination.is_reporter
                && space::may_clear_alarm(observer, self.disabled),
            waiting: waits
                .as_ref()
                .map(|it| waiting::servers(&observation, it))
                .unwrap_or_default(),
            statuses: waits
                .map(|it| waiting::statuses(observer, &observation, &it, self.successor))
                .unwrap_or_default(),
            shrink_target: intent::shrink_target(inputs),
            interval: self.interval(inputs, &observation, &schedule, is_acting),
            observation,
            update,
            is_acting,
            hands_over_to,
            hashes,
            step,
            response,
            awaits_proof,
            confirmed,
        }
    }

    /// Notes that the server has made the plan's change, and returns the update that says so.
    pub fn applied(&mut self, plan: &Plan, now: Instant) -> Update {
        let records = plan.step.iter().flat_map(|step| &step.records);
        let changes: Vec<_> = records
            .map(|record| ChangeRecord {
                is_done: true,
                ..record.clone()
            })
            .collect();
        if changes
            .iter()
            .filter_map(ChangeRecord::repair_cause)
            .any(|cause| cause != RepairCause::NotReady)
        {
            self.decider.record_repair(now);
        }
        self.coordination.news_at = Some(now);
        if let Some((.., joiner)) = plan
            .step
            .as_ref()
            .and_then(|it| takeover(&it.step.change, &plan.observation))
        {
            self.successor = Some(joiner.node);
        }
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

    /// Polls fast only while a change or news of one is imminent. An idle spare is no reason to.
    fn interval(
        &self,
        inputs: &Inputs<'_>,
        observation: &ClusterObservation,
        schedule: &[Scheduled],
        is_acting: bool,
    ) -> Duration {
        let is_settling = |id| {
            self.progress.state(id) == MemberState::Current && self.progress.index(id).is_some()
        };
        let is_busy = self.coordination.has_news(inputs)
            || self.turns.is_busy()
            || self.coordination.is_reporter && self.comparator.is_busy()
            || is_acting && is_imminent(schedule, inputs.now)
            || is_acting
                && observation
                    .learners()
                    .any(|(id, it)| it.seen == ObservedHealth::Up && is_settling(id));
        if is_busy {
            FAST_POLL_INTERVAL
        } else {
            POLL_INTERVAL
        }
    }

    /// Returns the server's view with the agents that were identified in earlier rounds.
    fn complete(&mut self, server: &ServerView) -> ServerView {
        let mut server = server.clone();
        for (id, member) in &mut server.members {
            member.node = member.node.or(self.agents.get(id).copied());
        }
        self.agents = server
            .members
            .iter()
            .filter_map(|(id, it)| Some((id.clone(), it.node?)))
            .collect();
        server.abilities.has_comparable_index &= self.disabled != Some(Safeguard::Progress);
        if self.disabled == Some(Safeguard::Takeover) {
            server.abilities.takeover = Takeover::Unsupported;
        }
        server
    }

    /// Returns the evidence with what the other agents know about the placement, and forgets a finished takeover.
    fn complete_evidence<'a>(
        &mut self,
        inputs: &Inputs<'_>,
        evidence: &'a Evidence,
        observation: &ClusterObservation,
    ) -> Cow<'a, Evidence> {
        if !evidence.placement.is_pinned {
            return Cow::Borrowed(evidence);
        }
        self.successor.take_if(|node| {
            observation
                .member_of(*node)
                .is_some_and(|(_, it)| it.is_up())
                || observation
                    .agents
                    .get(node)
                    .is_none_or(|it| it.server == AgentServerState::Begun)
        });
        let placement = Observer {
            inputs,
            evidence,
            progress: &self.progress,
        }
        .pinned_placement(observation);
        Cow::Owned(Evidence {
            placement,
            ..evidence.clone()
        })
    }

    /// Updates the members' states and this agent's part from the evidence.
    fn weigh(&mut self, inputs: &Inputs<'_>, evidence: &Evidence) {
        let server = inputs.server;
        self.progress.observe(inputs, evidence);
        self.defragmenting.observe(inputs, &self.progress);
        if self.disabled != Some(Safeguard::CompatibleVersion) {
            self.versions.observe(inputs, evidence);
        }
        let others = server.members.keys().filter(|id| **id != server.me);
        self.in_doubt = others
            .filter(|id| !evidence.answering.contains(id) || self.progress.index(id).is_none())
            .cloned()
            .collect();
        let reported = others_verdict(inputs).and_then(|verdict| verdict.member(inputs.me));
        let state = reported.map_or(self.progress.state(&server.me), |me| me.state);
        self.own.is_lagging_learner = !inputs.is_voter() && state != MemberState::Current;
        self.own.reaches_quorum = inputs.has_leader() && evidence.writes != WriteCheck::TimedOut;
        let placement = &evidence.placement;
        self.own.data_groups = placement.known_groups();
        self.own.has_unlisted_data =
            (placement.is_pinned && !placement.unlisted.is_empty()).then_some(true);
        self.coordination.observe(inputs, evidence, self.own);
    }

    /// Advances the comparison of the members' data if this agent reports, and restricts the changes if that data differs.
    fn compare<'a>(
        &mut self,
        inputs: &Inputs<'_>,
        evidence: &Evidence,
        observation: &'a ClusterObservation,
    ) -> (Option<HashRequest>, Option<Divergence<'a>>) {
        let is_own = inputs.shared.history.cluster_id == Some(inputs.cluster.id);
        self.comparator
            .adopt(inputs.shared.comparison.as_ref().filter(|_| is_own));
        let round = divergence::round(Observer {
            inputs,
            evidence,
            progress: &self.progress,
        });
        let commits =
            round.commits && self.coordination.is_reporter && inputs.server.abilities.has_hashes;
        let request = self
            .comparator
            .advance(&comparison::Round { commits, ..round });
        let divergence = self
            .comparator
            .result
            .as_ref()
            .and_then(|it| Divergence::of(it, observation));
        divergence
            .iter()
            .for_each(|it| it.restrict(&mut self.decider.facts, inputs.server.leader.as_ref()));
        (request, divergence)
    }

    /// Brings the history up to date with the member list, and returns the changes that this completes.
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
        let before = self.list.observe(&observation.list.members, inputs.now);
        if !self.coordination.is_reporter {
            return Vec::new();
        }
        let mut recorder = Recorder {
            inputs,
            observation,
            history,
        };
        let confirmed = recorder.confirm();
        before.inspect(|before| recorder.record_external(before));
        recorder.record_size();
        confirmed
    }

    /// Returns the change to make now, the response if there is a request, and whether a removal awaits proof.
    fn decide(
        &mut self,
        inputs: &Inputs<'_>,
        observation: &ClusterObservation,
        due: Option<&Scheduled>,
        is_acting: bool,
    ) -> (Option<Intended>, Option<ChangeResult>, bool) {
        match self.choose(inputs, observation, due, is_acting) {
            (Some(it), response) if self.awaits_proof(&it.change, inputs, observation) => (
                None,
                response
                    .map(|_| ChangeResult::of(ChangeResultKind::Waits)(AWAITS_PROOF.to_owned())),
                true,
            ),
            (intended, response) => (intended, response, false),
        }
    }

    /// Returns the change that the rules allow, and the response if there is a request.
    fn choose(
        &mut self,
        inputs: &Inputs<'_>,
        observation: &ClusterObservation,
        due: Option<&Scheduled>,
        is_acting: bool,
    ) -> (Option<Intended>, Option<ChangeResult>) {
        let requested_at = self.requested_at.get_or_insert(inputs.now);
        if !is_acting {
            return (None, inputs.request.map(|_| ChangeResult::not_leader()));
        }
        if !self.own.reaches_quorum {
            let why = "the leader cannot reach a majority of the voters";
            return (
                None,
                inputs
                    .request
                    .map(|_| ChangeResult::of(ChangeResultKind::Waits)(why.to_owned())),
            );
        }
        if let Some(request) = inputs.request {
            *requested_at = if request.execute {
                inputs.now
            } else {
                *requested_at
            };
            let (intended, response) =
                requests::answer(&mut self.decider, request, inputs, observation);
            return (intended, Some(response));
        }
        let may_resume =
            inputs.now >= *requested_at + intent::RESUME_DELAY && inputs.desired.has_gossip_key;
        let resumed = may_resume
            .then(|| requests::resume(&mut self.decider, inputs, observation))
            .flatten();
        (resumed.or_else(|| due.map(automatic)), None)
    }

    /// Returns true if `change` needs newer evidence. A removal needs a fresh placement and, for a running voter, proof
    /// that the others still replicate. A server that returns under its old id must first have heard of its removal.
    fn awaits_proof(
        &mut self,
        change: &Change,
        inputs: &Inputs<'_>,
        observation: &ClusterObservation,
    ) -> bool {
        if let Change::AdmitVoter(JoiningServer {
            node, number: None, ..
        }) = change
        {
            return inputs.server.abilities.is_status_optional
                && observation
                    .agents
                    .get(node)
                    .is_some_and(|it| it.server == AgentServerState::Lost);
        }
        let Change::Remove(removed, _) = change else {
            return false;
        };
        !self.checks_placement
            || observation
                .voters()
                .any(|(id, voter)| *id == removed.id && voter.is_up())
                && self.disabled != Some(Safeguard::CurrentCopies)
                && !self.progress.confirm_removal(&removed.id, inputs)
    }

    /// Records the intent to make a change.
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
        let is_new = *recorder.history != inputs.shared.history;
        let others = self
            .agents
            .values()
            .copied()
            .filter(|it| is_new && *it != inputs.me && inputs.is_active(*it));
        let optimistic = self.decider.facts.safeguards.assume_up(observation);
        PlannedChange {
            also_gone: self
                .decider
                .gone_beside(&intended.change, &optimistic, inputs.now),
            data_given_up: self.decider.data_given_up(&intended.change, observation),
            is_takeover: takeover(&intended.change, observation).is_some(),
            step: Step {
                change: intended.change,
                on_version: observation.list.version,
            },
            announce_to: others.collect(),
            records,
            waited,
            expires_at: self.expires_at.unwrap_or(inputs.now),
        }
    }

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

    fn facts(
        &self,
        inputs: &Inputs<'_>,
        evidence: &Evidence,
        observation: &ClusterObservation,
    ) -> Facts {
        let mut facts = self.mutate(
            Observer {
                inputs,
                evidence,
                progress: &self.progress,
            }
            .facts(observation, self.defragmenting.agents()),
        );
        facts.unfit.extend(self.versions.holds(observation));
        facts
    }

    fn mutate(&self, facts: Facts) -> Facts {
        let none = Facts::default();
        match self.disabled {
            None
            | Some(
                Safeguard::Progress
                | Safeguard::CompatibleVersion
                | Safeguard::DataOfIncompatibleServer
                | Safeguard::Takeover
                | Safeguard::TurnTolerance
                | Safeguard::StoppedRollout
                | Safeguard::DefragTurn
                | Safeguard::DefragConditions
                | Safeguard::SpareRoom
                | Safeguard::SecondVoter
                | Safeguard::RemovalIntent
                | Safeguard::ResumeGuard,
            ) => facts,
            Some(Safeguard::CurrentCopies) => Facts {
                lagging: none.lagging,
                ..facts
            },
            Some(Safeguard::DefragHold) => Facts {
                defragmenting: none.defragmenting,
                ..facts
            },
            Some(Safeguard::Spread) => Facts {
                failure_domains: none.failure_domains,
                ..facts
            },
            Some(Safeguard::WorkingSuccessor) => Facts {
                failed_joins: none.failed_joins,
                unfit: none.unfit,
                ..facts
            },
            Some(Safeguard::ProvenSpare) => Facts {
                learners: none.learners,
                ..facts
            },
            Some(Safeguard::TurnHold) => Facts {
                turn: None,
                ..facts
            },
            Some(Safeguard::Deadline) => Facts {
                deadlines: none.deadlines,
                ..facts
            },
        }
    }
}

fn is_supported(change: &Change, abilities: &Abilities) -> bool {
    abilities.changes.is_some()
        && (abilities.can_move_voter || !matches!(change, Change::UpdateAddress { .. }))
}

fn is_imminent(schedule: &[Scheduled], now: Instant) -> bool {
    schedule
        .first()
        .is_some_and(|it| it.due <= now + 2 * POLL_INTERVAL)
}

/// Returns true if something needs an agent on the leader's host.
fn has_work(inputs: &Inputs<'_>, observation: &ClusterObservation, schedule: &[Scheduled]) -> bool {
    // A learner may need the leader's agent in order to start.
    !schedule.is_empty()
        || inputs.request.is_some()
        || observation.learners().any(|(_, it)| !it.is_up())
        || intent::unfinished(inputs).next().is_some()
}

fn automatic(Scheduled { candidate, .. }: &Scheduled) -> Intended {
    let routine = match candidate.change {
        Change::AdmitLearner(_)
        | Change::AdmitVoter(_)
        | Change::Promote(_)
        | Change::RemoveAndPromote { .. } => ChangeRecord::JOINED,
        Change::Remove(_, Removal::Leaves) => ChangeRecord::LEAVING,
        Change::Remove(..) | Change::UpdateAddress { .. } => ChangeRecord::ADDRESS_CHANGED,
    };
    Intended {
        change: candidate.change.clone(),
        cause: candidate.cause().map_or(routine, RepairCause::code),
        requester: None,
        replacement: candidate.replacement.clone(),
        replaces: candidate
            .removes
            .as_ref()
            .map(|(member, _)| member.id.clone()),
    }
}
