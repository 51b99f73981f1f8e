//! Breaks one membership change rule at a time, so that tests can show what fails without it.
//!
//! A mutant runs the shipped rules. It falsifies the input that its rule reads, or alters the changes that result.
//!
//! Re-checking that a voter is still dead before each change is not a separate rule. [`AbsenceTimers`] resets the timer
//! of a voter that has recovered, and the caller must not pass a stale observation.

use std::time::Duration;

use super::{
    AgentLiveness, AgentServerState, Candidate, Change, ClusterMemberEntry, ClusterObservation,
    ObservedHealth, Removal, Step, Timeout,
    absence_timers::AbsenceTimers,
    fixture,
    majority::VoterTally,
    policy::{PolicyEvaluator, STARTUP_TIMEOUT},
    policy_input::AbsenceReason,
};

/// The index of a server that no test has.
const INVENTED_SERVER: usize = 25;

/// One membership change rule. Disabling any of them makes the model check or the property tests fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rule {
    /// A change needs a quorum in both the old and the new configuration.
    Majority,
    /// If the server supports learners, a joining server is never added directly as a voter.
    LearnerFirst,
    /// A learner is promoted only once it is running and has caught up.
    CaughtUp,
    /// While a voter is unreachable, no voter is added if that would make the voter count even.
    NoGrowthWhileVoterDown,
    /// A voter that the leader cannot reach counts as down, even if it is not confirmed dead.
    UnreachableIsDown,
    /// Without learners, no server is added while a previously added one has not started.
    OneAtATime,
    /// Without learners, a majority of the new configuration must be up, not counting the joining server.
    NewMajority,
    /// The voter count never exceeds `--voters`.
    VoterLimit,
    /// If the cluster already has the maximum number of voters, a joining server is still added, and stays a learner.
    SurplusRunsAsLearner,
    /// A server that has data is not added, because a removed voter still holds its old Raft votes.
    EmptyDataOnly,
    /// Without a gossip encryption key, no server is added automatically.
    GossipKeyRequired,
    /// A server is added only if its agent has proved that it holds the gossip encryption key.
    KeyProofRequired,
    /// A voter counts as dead only if all live voters' agents see its agent as absent.
    DeadConfirmedByAll,
    /// A dead voter is replaced only after the `--replace-failed` timeout.
    ReplaceTimeout,
    /// If the number of voters is even, a dead voter is removed without waiting for a replacement server.
    ShrinkEvenCount,
    /// With learners and an odd voter count, a dead voter is removed only once a learner has caught up.
    LearnerBeforeRemoval,
    /// If no learner can run beforehand, and the voter count is odd, a voter is removed only if a joining server is
    /// waiting.
    JoinerBeforeRemoval,
    /// Without a running spare, a voter on a live host is removed only from a cluster that is otherwise complete.
    FullStrength,
    /// If an added server does not start, the current leader's agent removes it.
    RemoveNeverStarted,
    /// An added server is given two minutes to start before it is removed.
    StartupGrace,
    /// With an odd voter count, no voter leaves permanently while another voter is down.
    NoLeaveWhileVoterDown,
    /// Each change is conditional on the observed configuration version.
    Version,
}

impl Rule {
    /// Every rule.
    pub(super) const ALL: &'static [Self] = &[
        Self::Majority,
        Self::LearnerFirst,
        Self::CaughtUp,
        Self::NoGrowthWhileVoterDown,
        Self::UnreachableIsDown,
        Self::OneAtATime,
        Self::NewMajority,
        Self::VoterLimit,
        Self::SurplusRunsAsLearner,
        Self::EmptyDataOnly,
        Self::GossipKeyRequired,
        Self::KeyProofRequired,
        Self::DeadConfirmedByAll,
        Self::ReplaceTimeout,
        Self::ShrinkEvenCount,
        Self::LearnerBeforeRemoval,
        Self::JoinerBeforeRemoval,
        Self::FullStrength,
        Self::RemoveNeverStarted,
        Self::StartupGrace,
        Self::NoLeaveWhileVoterDown,
        Self::Version,
    ];
}

/// The rules for one observation, less the one that is `disabled`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Mutant<'a> {
    pub(super) policy: PolicyEvaluator<'a>,
    pub(super) disabled: Option<Rule>,
}

impl Mutant<'_> {
    /// Like [`PolicyEvaluator::allowed_steps`].
    pub(super) fn allowed_steps(self) -> Vec<Step> {
        let candidates = self.candidates().into_iter();
        candidates
            .filter(|candidate| candidate.wait == Timeout::None)
            .map(|candidate| self.conditional_step(candidate.change))
            .collect()
    }

    /// Like [`PolicyEvaluator::conditional_step`].
    pub(super) fn conditional_step(self, change: Change) -> Step {
        let mut step = self.policy.conditional_step(change);
        if self.disabled == Some(Rule::Version) {
            step.on_version = None;
        }
        step
    }

    /// Like [`PolicyEvaluator::candidates`].
    pub(super) fn candidates(self) -> Vec<Candidate> {
        let policy = self.policy;
        let Some(rule) = self.disabled else {
            return policy.candidates();
        };

        match rule {
            Rule::Majority => ignoring_quorum(policy),
            Rule::LearnerFirst => {
                let broken = falsified(policy, forbid_learners);
                splice(policy, broken, adds_voter)
            }
            Rule::CaughtUp => {
                let broken = falsified(policy, catch_learners_up);
                splice(policy, broken, |change| !removes_newcomer(change))
            }
            Rule::NoGrowthWhileVoterDown => {
                let broken = with_voters_up(policy, |_| true);
                splice(policy, broken, gives_new_vote)
            }
            Rule::UnreachableIsDown => {
                with_voters_up(policy, |voter| !policy.observation.is_dead(voter))
            }
            Rule::OneAtATime => {
                let timers = &AbsenceTimers::default();
                let broken = PolicyEvaluator { timers, ..policy }.candidates();
                splice(policy, broken, adds_voter)
            }
            Rule::NewMajority => counting_new_voter_as_up(policy),
            Rule::VoterLimit => falsified(policy, lift_voter_limit),
            Rule::SurplusRunsAsLearner => omitting(policy, |candidate| {
                matches!(candidate.change, Change::AdmitLearner(_))
                    && !policy.is_below_voter_limit()
            }),
            Rule::EmptyDataOnly => falsified(policy, hide_data),
            Rule::GossipKeyRequired => {
                let broken = falsified(policy, |it| it.settings.has_group_key = true);
                splice(policy, broken, adds_server)
            }
            Rule::KeyProofRequired => {
                let broken = falsified(policy, prove_agents);
                splice(policy, broken, adds_server)
            }
            Rule::DeadConfirmedByAll => taking_down_for_dead(policy),
            Rule::ReplaceTimeout => falsified(policy, expire_replace_timeout),
            Rule::ShrinkEvenCount => omitting(policy, |candidate| {
                let has_successor = candidate.replacement.is_some();
                repairs_voter(&candidate.change) && !has_successor && policy.tally.is_even()
            }),
            Rule::LearnerBeforeRemoval => {
                let broken = falsified(policy, forbid_learners);
                splice(policy, broken, repairs_voter)
            }
            Rule::JoinerBeforeRemoval => with_invented_joiner(policy),
            Rule::FullStrength => without_extended_waits(policy),
            Rule::RemoveNeverStarted => {
                omitting(policy, |candidate| removes_newcomer(&candidate.change))
            }
            Rule::StartupGrace => {
                let now = policy.now + STARTUP_TIMEOUT;
                let broken = PolicyEvaluator { now, ..policy }.candidates();
                splice(policy, broken, removes_newcomer)
            }
            Rule::NoLeaveWhileVoterDown => {
                let broken = with_voters_up(policy, |_| true);
                splice(policy, broken, is_departure)
            }
            // This rule concerns only the steps.
            Rule::Version => policy.candidates(),
        }
    }
}

/// Returns the changes for an altered observation. The tally, the timers and the facts stay true.
pub(super) fn falsified(
    policy: PolicyEvaluator<'_>,
    alter: impl FnOnce(&mut ClusterObservation),
) -> Vec<Candidate> {
    let mut altered = policy.observation.clone();
    alter(&mut altered);

    let observation = &altered;
    PolicyEvaluator {
        observation,
        ..policy
    }
    .candidates()
}

/// Returns the changes if the selected voters seem to be up. They still count as down for the quorum. A voter that
/// has yet to start is never selected.
pub(super) fn with_voters_up(
    policy: PolicyEvaluator<'_>,
    is_selected: impl Fn(&ClusterMemberEntry) -> bool,
) -> Vec<Candidate> {
    falsified(policy, |observation| {
        for (id, member) in &mut observation.list.members {
            let has_started = policy.timers.not_up_since(id).is_none();
            if member.is_voter && has_started && is_selected(member) {
                member.seen = ObservedHealth::CaughtUp;
            }
        }
    })
}

/// Takes the changes that a rule affects from `broken`, and the others from the shipped rules.
fn splice(
    policy: PolicyEvaluator<'_>,
    mut broken: Vec<Candidate>,
    is_affected: fn(&Change) -> bool,
) -> Vec<Candidate> {
    let mut candidates = omitting(policy, |candidate| is_affected(&candidate.change));
    broken.retain(|candidate| is_affected(&candidate.change));
    candidates.extend(broken);
    candidates
}

fn omitting(
    policy: PolicyEvaluator<'_>,
    is_omitted: impl Fn(&Candidate) -> bool,
) -> Vec<Candidate> {
    let mut candidates = policy.candidates();
    candidates.retain(|candidate| !is_omitted(candidate));
    candidates
}

/// Counts every voter as up, and two more, so that even the last one can go. Two leave an odd number odd.
fn ignoring_quorum(policy: PolicyEvaluator<'_>) -> Vec<Candidate> {
    let voters = policy.tally.voters + 2;
    let tally = VoterTally { voters, up: voters };
    let broken = PolicyEvaluator { tally, ..policy }.candidates();

    // The invented voters would count towards the voter limit.
    splice(policy, broken, |change| !gives_new_vote(change))
}

fn counting_new_voter_as_up(policy: PolicyEvaluator<'_>) -> Vec<Candidate> {
    let mut tally = policy.tally;
    if tally.has_quorum() {
        tally.up += 1;
    }

    let broken = PolicyEvaluator { tally, ..policy }.candidates();
    splice(policy, broken, adds_voter)
}

/// Replaces a voter as soon as it is down, whatever the agents see.
fn taking_down_for_dead(policy: PolicyEvaluator<'_>) -> Vec<Candidate> {
    let mut observation = policy.observation.clone();
    expire_replace_timeout(&mut observation);
    for (_, voter) in policy.observation.voters() {
        let agent = voter
            .node
            .and_then(|node| observation.agents.get_mut(&node));
        if let Some(agent) = agent
            && !voter.is_up()
        {
            agent.liveness = AgentLiveness::AwayForAll(AbsenceReason::Failed);
        }
    }

    let mut timers = policy.timers.clone();
    timers.observe(&observation, policy.now);
    let broken = PolicyEvaluator::new(&observation, &timers, policy.now).candidates();
    splice(policy, broken, repairs_voter)
}

/// Pretends that a server is waiting, but never adds it.
fn with_invented_joiner(policy: PolicyEvaluator<'_>) -> Vec<Candidate> {
    let node = fixture::id(INVENTED_SERVER);
    let agent = fixture::agent(INVENTED_SERVER, AgentServerState::Waiting);
    let mut candidates = falsified(policy, |observation| {
        observation.agents.insert(node, agent);
    });

    candidates.retain(|candidate| {
        !matches!(&candidate.change, Change::AdmitLearner(it) | Change::AdmitVoter(it) if it.node == node)
    });
    candidates
}

/// Gives one of several faults the wait of a single one.
fn without_extended_waits(policy: PolicyEvaluator<'_>) -> Vec<Candidate> {
    let mut candidates = policy.candidates();
    for candidate in &mut candidates {
        if candidate.wait == Timeout::Extended {
            candidate.wait = Timeout::Long("it counts as the only fault");
        }
    }
    candidates
}

/// Makes the server one without learners, but keeps the voter limit, whose default depends on that.
fn forbid_learners(observation: &mut ClusterObservation) {
    observation.settings.founders = observation.max_voters();
    observation.list.kind.learner_room = 0;
    observation.list.kind.can_swap = false;
}

fn catch_learners_up(observation: &mut ClusterObservation) {
    for member in observation.list.members.values_mut() {
        if !member.is_voter {
            member.seen = ObservedHealth::CaughtUp;
        }
    }
}

fn lift_voter_limit(observation: &mut ClusterObservation) {
    observation.settings.voters = None;
    observation.settings.founders = usize::MAX;
}

fn hide_data(observation: &mut ClusterObservation) {
    for agent in observation.agents.values_mut() {
        if agent.server == AgentServerState::Begun {
            agent.server = AgentServerState::Empty;
        }
    }
}

fn prove_agents(observation: &mut ClusterObservation) {
    for agent in observation.agents.values_mut() {
        agent.is_proven = true;
    }
}

fn expire_replace_timeout(observation: &mut ClusterObservation) {
    if let Some(timeout) = &mut observation.settings.replace_failed {
        *timeout = Duration::ZERO;
    }
}

fn adds_server(change: &Change) -> bool {
    matches!(change, Change::AdmitLearner(_) | Change::AdmitVoter(_))
}

fn adds_voter(change: &Change) -> bool {
    matches!(change, Change::AdmitVoter(_))
}

fn gives_new_vote(change: &Change) -> bool {
    matches!(change, Change::AdmitVoter(_) | Change::Promote(_))
}

fn repairs_voter(change: &Change) -> bool {
    matches!(
        change,
        Change::Remove(_, Removal::Gone) | Change::RemoveAndPromote { .. }
    )
}

fn removes_newcomer(change: &Change) -> bool {
    matches!(change, Change::Remove(_, Removal::NotUp))
}

fn is_departure(change: &Change) -> bool {
    matches!(change, Change::Remove(_, Removal::Leaves))
}
