//! Finds the problems of the whole cluster, and decides when advice that loses data is given.

use std::time::Duration;

use chronik_core::{
    bootstrap::Reason,
    membership::{Member, ReservedTag},
    problem_code::Code,
    shared_state::verdict::{Finding, Health, MemberState},
    suggestion::Suggestion,
};

use super::{
    advice::{Advice, LastResort, Task, list},
    agent_voters, host_problems, pending_recovery,
    problem::{Problem, first_step_for},
    situation::{Phase, Situation},
    voter_problems::{is_about_voter, scale_up},
    voters::{ServerStatus, VoterState},
};
use crate::survivors::{self, Position, Refusal, Support};

/// How long a host that has just started expects the others to do so too.
const BOOT_TIME: Duration = Duration::from_secs(20);
const START_AGAIN: &str =
    "if you deleted the data on purpose, see \"Start again with an empty cluster\" in runbook.md";
const BEFORE_STOPPING: &str = "before you stop an EC2 instance, snapshot its volumes and suspend \
                               its Auto Scaling group, which would terminate it; \
                               see \"Recover from a lost majority\" in autoscaling.md";

/// Returns the problems that concern the whole cluster. `of_voters` are the voters' own problems.
pub(super) fn cluster_problems(situation: &Situation<'_>, of_voters: &[Problem]) -> Vec<Problem> {
    let problem_of_phase = match situation.phase {
        Phase::DiscoveryOnly => gossip_problem(situation),
        Phase::Forming | Phase::Unreached => {
            stalled_bootstrap(situation).or_else(|| hidden_silent_seeds(situation))
        }
        Phase::Unconfirmed => Some(slow_servers()),
        Phase::NoQuorum if pending_recovery::kept_host(situation).is_some() => None,
        Phase::NoQuorum => Some(lost_quorum(situation, of_voters)),
        Phase::Quorate => agent_voters::vacancy(situation),
        // The verdict's findings, or bootstrap's reasons among the local problems, explain these phases.
        Phase::NotWritable | Phase::Recovering | Phase::Conflict | Phase::Quarantine => None,
    };

    let mut problems = old_servers(situation);
    problems.extend(blocked_recovery(situation));
    problems.extend(problem_of_phase);
    problems
}

/// Names the silent seeds if a wait for the backup store hides the reason `alone`, which would name them itself.
fn hidden_silent_seeds(situation: &Situation<'_>) -> Option<Problem> {
    let facts = situation.facts;
    let waits_for_store = facts.store().is_some_and(|store| store.hold.is_some());
    if !waits_for_store || facts.bootstrap.decision.reasons().contains(&Reason::Alone) {
        return None;
    }
    silent_seeds(situation, Code::NoContact)
}

fn slow_servers() -> Problem {
    let message = "the servers are slow to answer, or are electing a leader";
    let fix = "wait a few seconds; if this recurs, check the CPU, memory and disk load on the \
               voters";
    Problem::new(Code::HealthUnconfirmed, None, message).with_fix(fix)
}

/// Returns the problem of a cluster in which this host sees no quorum, with the advice that applies.
fn lost_quorum(situation: &Situation<'_>, of_voters: &[Problem]) -> Problem {
    let quorum = situation.facts.quorum;
    if let Some(problem) = agent_voters::unseated_heirs(situation) {
        return problem;
    }
    if situation.facts.cluster_of_agents().is_some()
        && situation.has_only_agents
        && agent_voters::replaces_quickly(situation)
        && !situation.unseen().is_empty()
    {
        return agent_voters::lost_quorum(situation);
    }

    if let Some(problem) = unmanaged_voters(situation) {
        return problem;
    }

    // A stale view means that this agent was paused or hears too few peers, so it reports its own lack of contact.
    let problem = if quorum.stale {
        let message = "this agent has no contact with a majority of the voters";
        silent_seeds(situation, Code::NoContact)
            .unwrap_or_else(|| Problem::new(Code::NoContact, Some(&situation.own_name), message))
    } else if situation.voters.is_empty() || situation.needed() == 0 {
        // No voter is known, or enough of them are available. There is none to bring back, and so no advice.
        return Problem::new(Code::QuorumUnknown, None, quorum.reasons.join("; "));
    } else if situation.has_only_agents {
        Problem::new(Code::QuorumLost, None, "most voters are out of reach")
    } else if situation.facts.cluster_of_agents().is_some() {
        Problem::new(Code::QuorumLost, None, "most voters are unavailable")
    } else if situation.may_be_cut_off() {
        // The voters that this host cannot see are enough for a quorum of their own.
        let message = "most voters are out of reach; if this host is the one that is cut off, \
                       they still accept writes";
        Problem::new(Code::QuorumLost, None, message)
    } else {
        Problem::new(Code::QuorumLost, None, "the cluster cannot accept writes")
    };

    // A scale-down or a recent recovery explains the outage by itself, and its advice replaces all other.
    let any_pod = None;
    if let Some(advice) = scale_up(situation, any_pod).or_else(|| situation.regrowth_advice()) {
        return problem.with([advice]);
    }

    let outage = Outage::of(situation);
    let mut advice = harmless_advice(situation, &outage, of_voters);
    if outage.is_hopeless(situation) {
        advice.extend(last_resort_advice(situation, outage));
    } else if advice.is_empty() && has_just_started(situation) {
        let wait = "this agent has only just started; check again in half a minute";
        advice.push(Advice::Text(wait.to_owned()));
    }
    problem.with(advice)
}

/// Returns how to regain contact with the agents of the `running` servers. Another gossip key comes first: only its last
/// sender is known, so it may explain the others' silence too.
fn contact_advice(situation: &Situation<'_>, running: &[String]) -> Vec<Advice> {
    let mut advice = Vec::new();
    let mut silent = running.to_vec();
    if let Some(voter) = situation.voters.iter().find(|voter| voter.has_other_key) {
        advice.push(Task::ShareKey.on(&voter.name));
        silent.retain(|name| *name != voter.name);
    }

    if !silent.is_empty() {
        advice.push(Advice::On(situation.agent_task(), silent));
    }
    advice
}

/// Returns the problem of a cluster that may well work, because enough servers may run without their agents.
fn unmanaged_voters(situation: &Situation<'_>) -> Option<Problem> {
    let facts = situation.facts;
    let majority = facts.unmanaged_majority()?;
    let names: Vec<String> = majority.answering().into_iter().map(String::from).collect();
    let advice = contact_advice(situation, &names);

    // A host that has missed a rotation cannot identify the voters. It needs their secrets, and no recovery.
    let has_other_key = situation.voters.iter().any(|voter| voter.has_other_key);
    if !majority.is_identified() && !has_other_key {
        let message = format!(
            "most voters have no agent in contact, and this host cannot tell whether they run: {}",
            majority.describe_answers()
        );
        let command = if facts.can_restore() {
            "`chronik-agent backup restore --force`"
        } else {
            "`chronik-agent voters recover --keep NODE --force`"
        };
        let if_lost = format!(
            "only if those voters are lost for good and their addresses have been reused, run \
             {command}, which can lose writes"
        );
        let problem = Problem::new(Code::QuorumUnknown, None, message);
        return Some(problem.with(advice).with_fix(if_lost));
    }

    if names.len() < facts.quorum.required {
        return None;
    }
    let message = "most voters run without an agent in contact, so this host cannot tell \
                   whether they accept writes";
    Some(Problem::new(Code::QuorumUnknown, None, message).with(advice))
}

/// The voters that a lost quorum lacks.
struct Outage<'a> {
    /// The unavailable voters whose state is known, from their agent or from the fault that it has announced.
    down: Vec<&'a VoterState>,
    /// The names of those among them that keep failing, and whose data may be damaged.
    suspects: Vec<String>,
    /// The names of the voters of which nothing is known.
    unseen: Vec<String>,
    /// The number of voters that a quorum would still lack if all of `down` with usable data were started.
    shortfall: usize,
}

impl<'a> Outage<'a> {
    fn of(situation: &'a Situation<'_>) -> Self {
        let down: Vec<&VoterState> = situation
            .voters
            .iter()
            .filter(|voter| !voter.is_available && (voter.is_in_contact || voter.held.is_some()))
            .collect();
        let suspects = down
            .iter()
            .filter(|voter| voter.has_condition(&[Code::CrashLoop, Code::DiskFailing]))
            .map(|voter| voter.name.clone())
            .collect();
        // A suspect's data may be damaged and so is not usable: `shortfall` counts no suspect as coming back.
        let restartable = down.iter().filter(|voter| voter.has_usable_data()).count();

        Self {
            down,
            suspects,
            unseen: situation.unseen(),
            shortfall: situation.needed().saturating_sub(restartable),
        }
    }

    /// Returns true if the voters within reach cannot restore the quorum, and nothing suggests that the outage will pass.
    fn is_hopeless(&self, situation: &Situation<'_>) -> bool {
        // The other hosts may still be booting too, and a voter with another gossip key is running but cannot be heard.
        // If the local voter names a leader, the outage may already be over.
        let has_key_mismatch = situation.voters.iter().any(|voter| voter.has_other_key);

        // Until such a disk is usable, nothing shows whether it is the best copy.
        let awaits_disk = self
            .down
            .iter()
            .any(|voter| voter.has_condition(&[Code::VolumeMissing, Code::DiskFull]));

        self.shortfall > 0
            && !has_key_mismatch
            && !has_just_started(situation)
            && !awaits_disk
            && !situation.has_local_leader()
    }
}

fn has_just_started(situation: &Situation<'_>) -> bool {
    let facts = situation.facts;
    let me = facts.membership.members.get(&facts.me);
    me.is_some_and(|me| facts.now < me.since + BOOT_TIME)
}

/// Returns the steps towards a quorum that lose no data.
fn harmless_advice(
    situation: &Situation<'_>,
    outage: &Outage<'_>,
    of_voters: &[Problem],
) -> Vec<Advice> {
    let mut advice = Vec::new();
    if let Some(voter) = situation.voters.iter().find(|voter| voter.has_other_key) {
        advice.push(Task::ShareKey.on(&voter.name));
    }

    // A reinstalled host is already back, and only its data is missing.
    let is_reinstalled = |name: &String| {
        let mut voters = situation.voters.iter();
        voters.any(|voter| voter.name == *name && situation.has_new_agent(voter))
    };
    let (reinstalled, absent): (Vec<String>, Vec<String>) = situation
        .unseen_but_existing()
        .into_iter()
        .partition(is_reinstalled);
    if situation.facts.quorum.stale || (situation.may_be_cut_off() && !absent.is_empty()) {
        advice.push(Advice::CheckOwnNetwork);
    }

    // A recovery is needed if the quorum would be out of reach even with the suspects back. It compares the stopped
    // servers' disks, so a sound voter that reports its position is then not to be started. Nor does a server that only
    // waits for the others need any step.
    let needs_recovery = outage.shortfall > outage.suspects.len();
    let mut steps = Vec::new();
    for voter in &outage.down {
        let is_waiting = voter.has_condition(&[Code::StartDelayed]);
        let is_stopped_for_comparison = needs_recovery
            && voter.is_ranked
            && voter.condition.is_none()
            && voter.has_usable_data();
        if !is_waiting && !is_stopped_for_comparison {
            steps.extend(first_step_for(&voter.name, of_voters));
        }
    }
    advice.extend(Advice::merge(steps.into_iter()));

    // This is advice only if too many voters have changed their addresses, and all of them are intact.
    advice.extend(situation.readdressing());
    if outage.shortfall > 0 && !absent.is_empty() {
        advice.push(Advice::BringBack(outage.shortfall, absent));
    }
    if outage.shortfall > 0 && !reinstalled.is_empty() {
        advice.push(Advice::On(Task::FindData, reinstalled));
    }
    advice.extend(agent_voters::renewal_advice(situation).map(Advice::Text));
    advice
}

/// Returns the advice for a hopeless outage: the step that loses data, and what to consider before it.
fn last_resort_advice(situation: &Situation<'_>, outage: Outage<'_>) -> Vec<Advice> {
    let agents_alive = situation.voters.iter().filter(|voter| voter.is_in_contact);
    let has_lost_agents = agents_alive.count() <= situation.voters.len() / 2;
    if has_lost_agents && situation.facts.cluster_of_agents().is_some() {
        return Vec::from_iter(agent_voters::renew_advice(situation));
    }

    let Outage {
        unseen, suspects, ..
    } = outage;
    let has_unseen_voters = !unseen.is_empty();

    let mut advice = Vec::new();
    if has_unusable_backups(situation) {
        advice.push(Advice::RepairStore);
    }
    if let Some(step) = last_resort(situation) {
        advice.push(Advice::LastResort {
            step,
            unseen,
            suspects,
        });
    } else if let Some(voter) = situation.voters.iter().find(|voter| is_silent(voter)) {
        advice.push(Advice::Text(survivors::describe_silence(&voter.name)));
    }

    // If every voter has lost its data, that may have been on purpose. Otherwise the operator must make sure that the
    // unseen voters are shut down, which on EC2 can destroy their data.
    let is_all_data_lost = situation
        .voters
        .iter()
        .all(|voter| voter.server == ServerStatus::DataLost);
    if is_all_data_lost {
        advice.push(Advice::Text(START_AGAIN.to_owned()));
    } else if has_unseen_voters && is_on_ec2(situation) {
        advice.push(Advice::Text(BEFORE_STOPPING.to_owned()));
    }
    advice
}

/// Returns true if this cluster's store keeps snapshots, but fails or cannot be restored from because a host is unprepared.
fn has_unusable_backups(situation: &Situation<'_>) -> bool {
    let Some(backups) = &situation.facts.backups else {
        return false;
    };
    let store = backups.state;
    if !backups.has_snapshots || store.conflict.is_some() {
        return false;
    }

    let is_blocked_by_host = !store.can_restore && !store.unprepared.is_empty();
    store.store_error.is_some() || is_blocked_by_host
}

fn is_on_ec2(situation: &Situation<'_>) -> bool {
    let me = situation.facts.membership.members.get(&situation.facts.me);
    let instance = me.and_then(|me| ReservedTag::Instance.of(&me.tags));
    instance.is_some_and(|instance| instance.starts_with("aws:"))
}

/// Returns the step that rebuilds the cluster and may lose data, or what the operator must do first or by hand. Returns
/// `None` if the agents would refuse or delay a recovery for a reason that no such step removes.
fn last_resort(situation: &Situation<'_>) -> Option<LastResort> {
    let facts = situation.facts;

    // A failed agent is still listed as alive for a while, and a recovery would wait for it. A majority that runs
    // without agents could not be stopped.
    let has_silent_agent = situation.voters.iter().any(is_silent);
    if has_silent_agent || facts.unmanaged_majority().is_some() {
        return None;
    }

    // A restore through the backup store is preferred.
    if facts.can_restore() {
        return Some(LastResort::Restore);
    }
    step_known_elsewhere(situation).or_else(|| recovery_from_survivor(situation))
}

fn is_silent(voter: &VoterState) -> bool {
    voter.has_agent() && !voter.is_in_contact
}

/// Returns where to find the step if this agent has neither a driver nor a store, as on an observer, but gossip shows that
/// the servers' agents can recover the cluster.
fn step_known_elsewhere(situation: &Situation<'_>) -> Option<LastResort> {
    let facts = situation.facts;
    if facts.server.is_some() || facts.backups.is_some() {
        return None;
    }

    // The first tag shows a store, and the second a server that `voters recover` supports.
    let can_recover = |agent: &&Member| {
        ReservedTag::Recovery.of(&agent.tags).is_some() || Position::of(agent).is_some()
    };
    let live = facts.membership.active_servers().filter(can_recover);
    if let Some(name) = live.map(|agent| agent.name.to_string()).min() {
        return Some(LastResort::AskHost(name));
    }

    let absent = facts.membership.members.values().find(can_recover);
    absent.map(|_| LastResort::Manual)
}

/// Returns the step that follows from the survivor that `voters recover` would keep, or from its reason to refuse.
fn recovery_from_survivor(situation: &Situation<'_>) -> Option<LastResort> {
    let facts = situation.facts;
    let server = facts.server.as_ref();
    let support = server.map_or(Support::None, |server| server.recovery);
    let unmanaged = server
        .map(|server| server.unmanaged.clone())
        .unwrap_or_default();
    let survivor_named_by_operator = None;
    let choice = survivors::choose(
        (facts.membership, facts.bootstrap, facts.quorum),
        &unmanaged,
        support,
        survivor_named_by_operator,
    );

    let voters = &situation.voters;
    let is_damaged = |id| {
        voters
            .iter()
            .any(|voter| voter.id == Some(id) && voter.may_be_damaged())
    };
    let has_sound_copy = voters
        .iter()
        .any(|voter| voter.is_in_contact && voter.has_usable_data());

    match choice {
        // The most advanced copy may be damaged, so its server cannot be the one to keep.
        Ok(keep) | Err(Refusal::Running { keep, .. } | Refusal::Uncompared(keep))
            if is_damaged(keep.id) =>
        {
            Some(if has_sound_copy {
                LastResort::GiveUp(keep.name.to_string())
            } else {
                LastResort::Manual
            })
        }
        Ok(keep) => Some(LastResort::Recover(keep.name.to_string())),
        // `voters recover` does not support this kind of server.
        Err(Refusal::Unsupported) => Some(LastResort::ServerProcedure),
        // Another survivor's server may still run, and must be stopped first.
        Err(Refusal::Running { other, .. }) => {
            Some(LastResort::StopSurvivors(vec![other.name.to_string()]))
        }
        // The agents cannot tell which copy to keep, so the operator must follow the runbook.
        Err(Refusal::NoData | Refusal::Uncompared(_) | Refusal::Unchecked(_)) => {
            Some(LastResort::Manual)
        }
        // `voters recover` is not called for, as when the quorum is not lost or a recovery through the store has begun.
        // With `Unmanaged`, it would make a second cluster beside a majority that no agent can stop. `Behind` means
        // that the survivor named by the operator is not the most advanced, and none is named here.
        Err(
            Refusal::Preempted
            | Refusal::Unmanaged(_)
            | Refusal::NoCluster
            | Refusal::HasLeader
            | Refusal::Silent(_)
            | Refusal::Behind(_),
        ) => None,
    }
}

/// Returns the problem of a cluster that cannot form, because too many of its initial members are gone.
///
/// The agents cannot bootstrap again by themselves: the missing members may be running behind a partition.
fn stalled_bootstrap(situation: &Situation<'_>) -> Option<Problem> {
    let quorum = situation.facts.quorum;
    let voters = &situation.voters;
    let gone: Vec<String> = voters
        .iter()
        .filter(|voter| !voter.has_agent() && !voter.is_available)
        .map(|voter| voter.name.clone())
        .collect();

    // A stale view may be wrong about who is gone, so it gives no such advice.
    let can_still_form = voters.len() - gone.len() >= quorum.required;
    if gone.is_empty() || can_still_form || quorum.stale {
        return None;
    }

    let message = format!(
        "the cluster cannot form without its initial members {}",
        list(&gone)
    );
    let bootstrap_again = Advice::LastResort {
        step: new_bootstrap(situation),
        unseen: gone,
        suspects: Vec::new(),
    };
    let problem = Problem::new(Code::BootstrapStalled, None, message)
        .with_fix("bring them back with their --state-dir")
        .with([bootstrap_again]);
    Some(problem)
}

/// Returns the override that bootstraps again with as many live hosts as the cluster should have voters. Its list of
/// founders is empty if there are too few hosts.
fn new_bootstrap(situation: &Situation<'_>) -> LastResort {
    let voters = &situation.voters;
    let mut servers: Vec<_> = situation
        .facts
        .membership
        .active_servers()
        .map(|member| member.id)
        .collect();
    // The present voters come first, because `false` sorts before `true`.
    servers.sort_by_key(|id| !voters.iter().any(|voter| voter.id == Some(*id)));

    // The agents' own list may have a vacancy.
    let size = voters.len().max(situation.facts.roster.list.target_size);
    LastResort::Override(servers.get(..size).unwrap_or_default().to_vec())
}

/// Returns a problem for each server that still runs in a cluster that a recovery has replaced.
fn old_servers(situation: &Situation<'_>) -> Vec<Problem> {
    let mut names: Vec<&String> = situation.rivals.iter().collect();
    if let Some(store) = situation.facts.store() {
        let known_to_store = store.replaced_servers.iter();
        names.extend(known_to_store.filter(|name| !situation.rivals.contains(name)));
    }

    let mut problems = Vec::new();
    for name in names {
        let message = format!(
            "the server of {name} still runs in a replaced cluster, where any writes are lost"
        );
        let mut problem = Problem::new(Code::OldClusterRunning, Some(name), message);
        problem.is_first = true;
        problems.push(problem.with([Task::StopServer.on(name)]));
    }
    problems
}

/// Returns the reason why an unavailable cluster is not recovered automatically, unless a recovery has been ordered.
fn blocked_recovery(situation: &Situation<'_>) -> Option<Problem> {
    let store = situation.facts.store()?;
    let is_unavailable = matches!(
        situation.phase,
        Phase::NoQuorum | Phase::NotWritable | Phase::Unreached
    );
    let is_ordered = store
        .record
        .as_ref()
        .is_some_and(|record| record.order.is_some());
    if !is_unavailable || is_ordered {
        return None;
    }

    // The backup controller sets `waiting` to what a recovery that is needed is waiting for.
    let why = store.waiting.as_ref()?;
    let message = format!("the cluster is not recovered automatically, because {why}");
    Some(Problem::new(Code::RecoveryBlocked, None, message))
}

/// Returns the verdict's findings that no other problem covers.
pub(super) fn other_findings(situation: &Situation<'_>) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (code, finding) in situation.findings() {
        if !is_about_voter(situation, &code, finding) {
            problems.extend(finding_as_problem(situation, &code, finding));
        }
    }
    problems
}

/// Adapts a finding to what this agent knows besides. Returns `None` if it is outdated or says nothing new.
fn finding_as_problem(
    situation: &Situation<'_>,
    code: &Code,
    finding: &Finding,
) -> Option<Problem> {
    let mut problem = Problem::from(finding);

    if matches!(code, Code::NoLeader | Code::WritesFailing) {
        // The problem of the lost quorum, or of the unconfirmed health, already says as much. But if enough voters are
        // available, this finding is the cause of the outage, and goes first.
        let lacks_voters = situation.needed() > 0;
        let follows_from_lost_quorum =
            *code == Code::NoLeader && situation.phase == Phase::NoQuorum && lacks_voters;
        if follows_from_lost_quorum || situation.phase == Phase::Unconfirmed {
            return None;
        }
        problem.is_first = !lacks_voters;
        return Some(problem);
    }

    // A finding of too few voters is outdated if this agent already knows of more voters than the verdict.
    let has_grown_since_verdict = situation
        .facts
        .verdict
        .is_some_and(|verdict| verdict.voters().count() < situation.voters.len());
    if *code == Code::BelowTarget && has_grown_since_verdict {
        return None;
    }

    // Missing members are normal just after a recovery. A fault gets the advice to wait, and a mere note is dropped.
    if matches!(code, Code::BelowTarget | Code::SpareNotReady)
        && let Some(wait) = situation.regrowth_advice()
    {
        problem.advice = vec![wait];
        return finding.degrades.then_some(problem);
    }

    if matches!(
        code,
        Code::ScaleDown | Code::ZoneImbalance | Code::SpareNotReady
    ) && let Some(node) = &finding.node
    {
        // The planner may be about to correct this by itself, and its step is then shown with the problem.
        problem.next = situation.next_step_for(node);
    }
    Some(problem)
}

/// Returns the planner's next step, unless a `listed` problem has it.
pub(super) fn planned_removal(situation: &Situation<'_>, listed: &[Problem]) -> Option<Problem> {
    let next = situation.next_step()?;
    if listed.iter().any(|problem| problem.next.is_some()) {
        return None;
    }

    let message = format!("{} is due to be removed", next.member);
    let mut note = Problem::note(Code::RemovalPlanned, Some(&next.member), message);
    note.next = Some(next.clone());
    Some(note)
}

/// Returns a problem if the `listed` ones may give a wrong picture (see [`is_health_in_doubt`]). It names a voter that
/// has been admitted but has not started if there is one, and otherwise says that health is unconfirmed.
pub(super) fn unconfirmed(situation: &Situation<'_>, listed: &[Problem]) -> Option<Problem> {
    if !is_health_in_doubt(situation, listed) {
        return None;
    }

    // A server that joins by itself is in the verdict from its admission, but among the voters only once it has started.
    let not_started = situation
        .facts
        .verdict
        .iter()
        .flat_map(|verdict| verdict.voters())
        .filter(|member| member.state == MemberState::Down)
        .find(|member| situation.voters.iter().all(|voter| voter.id != member.node));
    if let Some(member) = not_started {
        let name = &member.name;
        let message =
            format!("the server of {name} is expected to vote, but is not running as a member");
        let fix = format!("if this persists, see the server's log on {name}");
        return Some(Problem::new(Code::AdmittedNotUp, Some(name), message).with_fix(fix));
    }

    let message = "nothing confirms yet that writes commit and that every voter keeps up";
    let fix = "wait a few seconds; if this persists, check that the voters' agents have --server \
               and can reach this agent";
    Some(Problem::new(Code::HealthUnconfirmed, None, message).with_fix(fix))
}

/// Returns true if the `listed` problems show a healthy cluster that no verdict confirms, or an outage although the local
/// server has a leader.
fn is_health_in_doubt(situation: &Situation<'_>, listed: &[Problem]) -> bool {
    if situation.phase != Phase::Quorate {
        let shows_outage = listed
            .iter()
            .any(|problem| matches!(problem.code, Code::NoLeader | Code::QuorumLost));
        return shows_outage && situation.has_local_leader();
    }

    if listed.iter().any(|problem| problem.degrades) {
        return false;
    }
    let facts = situation.facts;
    match facts.verdict {
        Some(verdict) => verdict.assess(facts.membership).health != Health::Healthy,
        // A missing verdict casts doubt only if this agent expects one, which it does not without a driver, for
        // example.
        None => facts.lacks_verdict(),
    }
}

/// Returns the problem of a cluster that is used only for discovery: its failed agents or, if there are none, its
/// silent seeds.
fn gossip_problem(situation: &Situation<'_>) -> Option<Problem> {
    host_problems::failed_members(situation, &[])
        .or_else(|| silent_seeds(situation, Code::NoContact))
}

/// Returns a problem with this `code` that names the seeds, if this agent has reached none of them. The fix mentions
/// the gossip key, because an agent does not answer a host with another key, which looks like a fault of the network.
pub(super) fn silent_seeds(situation: &Situation<'_>, code: Code) -> Option<Problem> {
    let facts = situation.facts;
    let seed = facts.contact.silent_seeds.first()?;
    let seeds = Vec::from_iter(facts.contact.silent_seeds.iter().map(ToString::to_string));
    let message = format!("no seed is responding: {}", list(&seeds));
    let problem = Problem::new(code, Some(&situation.own_name), message);

    let me = facts.membership.members.get(&facts.me);
    let own_ip = me.map(|me| me.addr.ip());
    if own_ip.is_some_and(|ip| ip.is_loopback()) && !seed.ip().is_loopback() {
        return Some(problem.with_fix(
            "restart this agent without a loopback address in --bind and --advertise, because no \
             other host can reach that",
        ));
    }

    let key = if facts.has_key() {
        "that this host has their gossip key, and not the key or secrets of another cluster"
    } else {
        "whether they have a gossip key, which this host lacks"
    };
    Some(problem.with_fix(format!(
        "start the agents there; if they run, check that these are their gossip ports (7946 by \
         default) and open for TCP and UDP, and {key}; {} shows why that seed fails",
        Suggestion::Join(&seed.to_string())
    )))
}
