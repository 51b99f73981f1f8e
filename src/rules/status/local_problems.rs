//! Finds the problems of this host, and those that other hosts report about themselves.

use chronik_core::{
    bootstrap::{ClusterId, Reason, WaitCause},
    membership::Member,
    node::Role,
    problem_code::Code,
    suggestion::Suggestion,
};

use super::{
    advice::{Advice, Platform, Task},
    agent_voters,
    cluster_problems::silent_seeds,
    condition::condition_of,
    facts::{Backups, LocalServer, Probe},
    ignored_settings,
    problem::Problem,
    reason_advice::{DIVERGED_FIX, ReasonContext, degrades},
    situation::{Phase, Situation},
    voters::ServerStatus,
};
use crate::{
    disaster_recovery::{ControllerState, Hold},
    survivors::Position,
};

/// Maximum number of hosts, this one included, whose conditions are listed.
const MAX_CONDITIONS: usize = 10;
/// How long a cancelled recovery is shown. The record keeps it until the next recovery.
const CANCELLATION_NOTE_MS: u64 = 3_600_000;
const POD_CREDENTIAL_FIX: &str = "put root:PASSWORD under the key `secret` of a Secret, and name \
                                  it in the chart's server.existingSecret";

/// Returns this host's problems. One that comes from bootstrap, the server or `facts.standalone` (independent checks,
/// such as a failing provider) is left out if a `listed` problem has the same code and node.
pub(super) fn local_problems(situation: &Situation<'_>, listed: &[Problem]) -> Vec<Problem> {
    let facts = situation.facts;
    let is_new = |problem: &Problem| {
        !listed
            .iter()
            .any(|other| other.code == problem.code && other.node == problem.node)
    };

    let mut problems = bootstrap_problems(situation);
    if let Some(server) = &facts.server {
        problems.extend(server_problems(situation, server));
    }
    problems.retain(is_new);

    problems.extend(duplicate_address(situation));
    problems.extend(agent_voters::list_problems(situation));
    problems.extend(ignored_settings::notes(situation));
    problems.extend(repair_off_note(situation));
    problems.extend(gossip_key_notes(situation));
    if let Some(backups) = &facts.backups {
        problems.extend(store_problems(backups.state));
        problems.extend(cancellation_note(backups));
    }

    let standalone = facts.standalone.iter().filter(|problem| is_new(problem));
    for problem in standalone {
        // Voters that have lost their quorum look like a few strays among the hosts without a vote.
        if problem.code == Code::HostExpectsCluster && situation.phase == Phase::NoQuorum {
            continue;
        }

        let mut problem = problem.clone();
        // A provider that finds nobody, or only another cluster, is the cause of the other problems of a lone agent.
        let is_foreign = problem.code == Code::named(WaitCause::FOREIGN_SEED.code);
        problem.is_first = problem.code == Code::ProviderEmpty || is_foreign;
        if problem.code == Code::HostExpectsCluster && situation.lacks_quorum() {
            problem = problem.leading();
        }
        problems.push(problem);
    }
    problems
}

/// Returns the problems for bootstrap's reasons to wait, its warnings and its fault.
fn bootstrap_problems(situation: &Situation<'_>) -> Vec<Problem> {
    let bootstrap = situation.facts.bootstrap;

    let mut reasons: Vec<&Reason> = Vec::new();
    // An agent that only provides discovery never bootstraps, so its reasons to wait are no problems.
    if situation.phase != Phase::DiscoveryOnly {
        reasons.extend(bootstrap.decision.reasons());
    }
    reasons.extend(&bootstrap.remarks);
    reasons.retain(|reason| reason.wait_cause() != Some(WaitCause::SEAT));
    if situation.has_only_agents {
        reasons.retain(|reason| !agent_voters::concerns_only_servers(reason));
    }
    if let Some(fault) = &bootstrap.fault
        && !reasons.contains(&fault)
    {
        reasons.push(fault);
    }

    reasons
        .into_iter()
        .filter_map(|reason| reason_problem(situation, reason))
        .collect()
}

/// Returns a note if another live agent advertises this agent's address, as when `--advertise` has been copied. A
/// reinstalled host shares the address of its predecessor too, but only until that has failed.
fn duplicate_address(situation: &Situation<'_>) -> Option<Problem> {
    let facts = situation.facts;
    let me = facts.membership.members.get(&facts.me)?;
    let other = facts
        .membership
        .active()
        .find(|member| member.addr == me.addr && member.name != me.name)?;

    let message = format!(
        "{} and {} both advertise {}, so one of them cannot be reached",
        me.name, other.name, me.addr
    );
    let fix = "if both hosts exist, correct --advertise on the one that does not have this \
               address, and restart its agent";
    Some(Problem::note(Code::DuplicateAddress, Some(&situation.own_name), message).with_fix(fix))
}

/// Returns the problems that the agents announce about their own hosts, apart from those that are `listed`.
/// While this agent's view is stale, it leaves out the other hosts, whose announcements may be outdated.
pub(super) fn host_conditions(situation: &Situation<'_>, listed: &[Problem]) -> Vec<Problem> {
    let facts = situation.facts;
    let mut problems: Vec<Problem> = facts
        .membership
        .active()
        .filter(|agent| agent.id == facts.me || !facts.quorum.stale)
        .filter_map(|agent| host_condition(situation, agent, listed))
        .collect();

    // Notes go last. Within each group, this host comes first, and then the others by name.
    problems.sort_by_cached_key(|problem| {
        let is_note = !problem.degrades;
        let is_remote = problem.node.as_ref() != Some(&situation.own_name);
        (is_note, is_remote, problem.node.clone())
    });
    problems.truncate(MAX_CONDITIONS);
    problems
}

/// Returns the problem that an agent announces about its host, unless it is shown elsewhere.
fn host_condition(
    situation: &Situation<'_>,
    agent: &Member,
    listed: &[Problem],
) -> Option<Problem> {
    let name = agent.name.as_str();
    // Data that may have writes which a recovery has missed outranks any other condition, and is always listed.
    if Position::of(agent) == Some(Position::Diverged) {
        let message =
            format!("the data of {name} may have writes that the recovered cluster lacks");
        let mut problem = Problem::new(Code::DataDiverged, Some(name), message);
        problem.is_first = true;
        return Some(problem.with_fix(DIVERGED_FIX));
    }

    let condition = condition_of(situation.facts, agent)?;
    // An observer's other conditions concern only itself.
    let is_handler_failing = condition.code == Code::HandlerFailing;
    if agent.role == Role::Observer && !is_handler_failing {
        return None;
    }

    let is_local = agent.id == situation.facts.me;
    let is_voter = situation
        .voters
        .iter()
        .any(|voter| voter.id == Some(agent.id));

    let is_listed = listed
        .iter()
        .any(|problem| problem.is_about(&condition.code, Some(name)));
    // A voter's delayed start is left to that voter's problem. A local condition that does not stop the server is left
    // to this host's own problems.
    let is_shown_with_voter = is_voter && condition.code == Code::StartDelayed;
    let is_shown_as_local_problem = is_local && !condition.is_obstacle();
    // A start is no fault. It only explains why a voter is down.
    let is_start = condition.code == Code::ServerStarting;
    if is_listed || is_shown_with_voter || is_shown_as_local_problem || is_start {
        return None;
    }

    let mut problem = condition.describe(name, is_local);
    // Few conditions degrade the cluster by themselves, and the others are notes. One that keeps a voter's server from
    // running is already part of that voter's problem.
    // The agents' own list still counts a voter whose server does not start, so that voter has no other problem.
    let has_seat = is_voter && situation.facts.cluster_of_agents().is_some();
    problem.degrades = if is_handler_failing || (has_seat && condition.needs_operator()) {
        true
    } else {
        is_voter
            && matches!(
                condition.code,
                Code::Fault | Code::LocalServer | Code::CertificateExpired
            )
    };
    Some(problem)
}

/// Returns the problem for one of bootstrap's reasons, or `None` if it is shown elsewhere or would be a false alarm.
fn reason_problem(situation: &Situation<'_>, reason: &Reason) -> Option<Problem> {
    let facts = situation.facts;
    let code = Code::named(reason.code());
    let cause = reason.wait_cause();

    // A confirmed loss of the local data is listed as this voter's problem, in the words that the other agents use.
    if matches!(reason, Reason::ServerStateLost { .. }) && facts.data_lost.contains(&facts.me) {
        return None;
    }
    // A spare server looks like a removed voter whenever the leader's agent is late to confirm that it is a member, so
    // that `admits` is `None`. That is a false alarm as long as the server may be following a leader.
    let may_await_confirmation = facts.bootstrap.admits.is_none() && facts.may_follow_leader();
    if matches!(reason, Reason::RemovedVoter { .. }) && may_await_confirmation {
        return None;
    }
    // An agent that has found no other is better served by the names of the seeds that do not respond.
    if *reason == Reason::Alone && !facts.contact.silent_seeds.is_empty() {
        return silent_seeds(situation, code);
    }

    // If the servers were restored from a snapshot, the quorum is lost only until the operator confirms the data. This
    // problem's advice must then come before that for the lost quorum.
    let may_follow_restore = matches!(reason, Reason::ServerDisagrees { .. })
        || cause == Some(WaitCause::SNAPSHOT_RESTORED);
    // A refused agent looks like one that is down, so the advice for that would mislead.
    let is_peer_refused = cause == Some(WaitCause::PEER_REFUSED);
    let problem = Problem {
        cause: cause.map(|cause| Code::named(cause.code)),
        degrades: degrades(reason),
        is_first: is_peer_refused || (may_follow_restore && situation.phase == Phase::NoQuorum),
        ..Problem::new(code, Some(&situation.own_name), reason.sentence())
    };
    Some(problem.with(advice_for_reason(situation, reason, cause)))
}

/// Returns the advice for one of bootstrap's reasons, or `None` if that is left to the problem of a voter.
fn advice_for_reason(
    situation: &Situation<'_>,
    reason: &Reason,
    cause: Option<WaitCause>,
) -> Option<Advice> {
    let has_driver = situation.facts.server.is_some();
    // With a driver, lost data is left to the voter's problem, as are the reasons that concern another voter.
    let is_managed_data_loss = has_driver && matches!(reason, Reason::ServerStateLost { .. });
    let is_about_other_voter = matches!(
        reason,
        Reason::VoterDown { .. } | Reason::VoterToReplace { .. }
    );
    if is_managed_data_loss || is_about_other_voter {
        return None;
    }

    if let Reason::TwoClusters { ours, rival, .. } = reason {
        let keep = |id: &ClusterId| Suggestion::Resolve(&id.to_string()).to_string();
        return Some(Advice::Text(format!(
            "if both clusters are wanted, see \"Split brain\" in runbook.md; only if one is to be \
             abandoned, run either {} or {}",
            keep(ours.min(rival)),
            keep(ours.max(rival))
        )));
    }

    // These reasons go away by themselves while a cluster that has just been recovered takes its members back.
    let passes_in_regrowth = matches!(
        cause,
        Some(WaitCause::CLUSTER_EXISTS | WaitCause::CLUSTER_REPLACED)
    ) || matches!(
        reason,
        Reason::RemovedVoter { .. } | Reason::ServerHoldsData | Reason::ClaimUnconfirmed { .. }
    );
    let needs_operator = is_start_refused(situation, &situation.own_name);
    if passes_in_regrowth
        && !needs_operator
        && let Some(wait) = situation.regrowth_advice()
    {
        return Some(wait);
    }

    Some(Advice::Text(ReasonContext::of(situation.facts).fix(reason)))
}

/// Returns the local server's errors, its unfinished replication, and the servers that wait for it to admit them.
fn server_problems(situation: &Situation<'_>, server: &LocalServer) -> Vec<Problem> {
    let mut problems = Vec::new();
    if are_errors_unexpected(situation, server) {
        for error in &server.errors {
            problems.push(server_error_problem(situation, server, error));
        }
    }

    if let Some(detail) = &server.replication_pending {
        let message = format!("replication is not complete: {detail}");
        let mut problem = Problem::new(Code::ReplicationPending, None, message);
        // On a non-voter, this is only a note.
        problem.degrades = situation.facts.is_voter();
        problems.push(problem);
    }

    // The list of waiting servers is current only if the last poll succeeded.
    if server.responds {
        for (name, code, message) in &server.waits {
            if !is_wait_explained(situation, name, code) {
                let message = format!("{name} is waiting: {message}");
                problems.push(Problem::note(Code::named(code), Some(name), message));
            }
        }
    }
    problems
}

/// Returns true if the errors from polling the local server are worth reporting. They are not if the server is expected
/// not to respond: it must wait, has yet to start, or is paused on purpose.
fn are_errors_unexpected(situation: &Situation<'_>, server: &LocalServer) -> bool {
    let facts = situation.facts;
    let is_defragmenting = facts
        .standalone
        .iter()
        .any(|problem| problem.code == Code::Defragmenting);
    if is_defragmenting || situation.phase == Phase::Recovering {
        return false;
    }

    let may_start = facts.bootstrap.decision.reasons().is_empty();
    let is_forming = situation.phase == Phase::Forming;
    match server.probe {
        // The server has responded, so its absence cannot be the cause of the error.
        Probe::Up | Probe::WrongCluster | Probe::LoginRefused => true,
        // Something listens, but rejects the agent or is not understood. Unlike silence, that is reported while the
        // cluster forms, even if the server must wait.
        Probe::Inconclusive => may_start || is_forming,
        // Silence is expected while bootstrap holds the server back, while the cluster forms, and while `exec` reports
        // an `obstacle` to the start, which is shown by itself.
        Probe::Down | Probe::Slow | Probe::Hung | Probe::Stalled => {
            may_start && !is_forming && facts.launcher.obstacle.is_none()
        }
    }
}

fn server_error_problem(situation: &Situation<'_>, server: &LocalServer, error: &str) -> Problem {
    let message = format!("local server: {error}");
    let mut problem = Problem::new(Code::LocalServer, Some(&situation.own_name), message);

    if server.probe == Probe::LoginRefused {
        problem.cause = Some(Code::LoginRefused);
        if situation.facts.settings.platform == Platform::Pod {
            return problem.with_fix(POD_CREDENTIAL_FIX);
        }
    }
    problem
}

/// Returns true if another problem, or a recent recovery, explains why the server of `name` waits with this `code`.
fn is_wait_explained(situation: &Situation<'_>, name: &str, code: &str) -> bool {
    let facts = situation.facts;

    // These waits repeat the problem of a voter or of the quorum, with advice that may not apply.
    let has_lost_data = situation
        .voters
        .iter()
        .any(|voter| voter.name == name && voter.server == ServerStatus::DataLost);
    if has_lost_data || matches!(code, "quorum_lost" | "voter_down" | "voter_to_replace") {
        return true;
    }

    // The other cluster's voters look like removed members of this one.
    let mut remarks = facts.bootstrap.remarks.iter();
    if remarks.any(|remark| matches!(remark, Reason::TwoClusters { .. })) {
        return true;
    }

    // The usual advice, to move the data aside, would override the reason for which `exec` keeps it.
    if code == "removed_voter" && is_start_refused(situation, name) {
        return true;
    }

    // The remaining two waits are normal while a recovered cluster grows back. Diverged data on any host, not only on
    // `name`, also explains them, and has a problem of its own.
    if !matches!(code, "removed_voter" | "admitted_not_up") {
        return false;
    }
    let mut positions = facts.membership.active_servers().filter_map(Position::of);
    situation.regrowth_advice().is_some() || positions.any(Position::has_diverged)
}

/// Returns true if `exec` on the host `name` waits for an operator.
fn is_start_refused(situation: &Situation<'_>, name: &str) -> bool {
    let facts = situation.facts;
    let mut agents = facts.membership.active_servers();
    agents
        .find(|agent| agent.name.as_str() == name)
        .and_then(|agent| condition_of(facts, agent))
        .is_some_and(|condition| condition.code == Code::StartRefused)
}

/// Returns a note if this agent's settings keep a failed voter from being replaced automatically.
fn repair_off_note(situation: &Situation<'_>) -> Option<Problem> {
    let facts = situation.facts;
    let could_repair =
        facts.server.is_some() && situation.phase == Phase::Quorate && situation.voters.len() > 1;
    if !could_repair {
        return None;
    }

    let note = |why| {
        let message = format!("failed voters are not replaced automatically, because {why}");
        Problem::note(Code::RepairOff, None, message)
    };
    if !facts.has_key() {
        // Without a key, any host could pose as a member, and no server is added or replaced automatically.
        let fix = "give every agent the same --encrypt-key-file";
        return Some(note("there is no gossip key").with_fix(fix));
    }

    let has_failed_voter = situation.available < situation.voters.len();
    let has_pinned_data = facts.server.as_ref().is_some_and(|it| it.has_pinned_data);
    if has_failed_voter && !facts.settings.repairs && !has_pinned_data {
        return Some(note("--replace-failed is never"));
    }
    None
}

/// Returns the notes on rejected gossip, and on trouble with this agent's own keys.
fn gossip_key_notes(situation: &Situation<'_>) -> Vec<Problem> {
    let note = |message| Problem::note(Code::GossipKey, Some(&situation.own_name), message);

    let mut notes = Vec::new();
    if let Some(sender) = situation.facts.foreign_sender() {
        let message = format!(
            "gossip from {} is rejected: {}",
            sender.from.ip(),
            sender.why
        );
        let is_alone = situation.facts.membership.active().count() == 1;
        let is_of_voter = situation.voters.iter().any(|voter| voter.has_other_key);

        if is_alone && situation.lacks_quorum() && !is_of_voter {
            let advice = Task::ShareKey.on(&sender.from.ip().to_string());
            notes.push(note(message).with([advice]).leading());
        } else {
            notes.push(note(message));
        }
    }
    // `trouble` is the error from the last change of the keyring or reload of the key file.
    if let Some(trouble) = &situation.facts.encryption.trouble {
        notes.push(note(trouble.clone()));
    }
    notes
}

/// Returns the problems and notes on the backup store.
fn store_problems(store: &ControllerState) -> Vec<Problem> {
    let mut problems = Vec::new();

    let error = store.store_error.as_ref().or(store.backup_error.as_ref());
    if let Some(error) = error {
        // A retention lock can refuse deletions for a long time, while every backup succeeds.
        problems.push(
            if store.store_error.is_none() && store.has_only_expiry_failed {
                let message = format!("backups need attention: {error}");
                Problem::note(Code::BackupFailed, None, message)
            } else {
                let message = format!("backups are failing: {error}");
                Problem::new(Code::BackupFailed, None, message)
            },
        );
    }

    if store.is_overdue {
        let mut problem = Problem::new(Code::BackupOverdue, None, "recent writes have no backup");
        if error.is_none() {
            problem =
                problem.with_fix("run `chronik-agent backup now` on the leader's host to see why");
        }
        problems.push(problem);
    }

    // If a recovery has replaced this host's cluster, the reason for that hold describes the conflict instead.
    if let Some(other) = store.conflict
        && store.hold != Some(Hold::Replaced)
    {
        let message = format!(
            "the backup store belongs to another cluster, {other}, so this one is not backed up"
        );
        let fix = "if this host should join that cluster, correct its seeds and gossip key; \
                   otherwise give it its own --backup URL";
        problems.push(Problem::new(Code::BackupConflict, None, message).with_fix(fix));
    }

    for (name, why) in &store.unprepared {
        let message = format!("{name} is not ready for a recovery: {why}");
        problems.push(Problem::note(Code::RecoveryUnprepared, Some(name), message));
    }
    problems
}

/// Says why the agents have recently given up a recovery.
fn cancellation_note(backups: &Backups<'_>) -> Option<Problem> {
    let store = backups.state;
    let (cancelled_ms, why) = store.record.as_ref()?.given_up.as_ref()?;

    // A replaced host may have asked to be reinstated.
    let is_of_other_cluster = store.conflict.is_some() && store.hold != Some(Hold::Replaced);
    if is_of_other_cluster || backups.unix_ms.abs_diff(*cancelled_ms) >= CANCELLATION_NOTE_MS {
        return None;
    }

    let message = format!("the last recovery was cancelled: {why}");
    Some(Problem::note(Code::RecoveryCancelled, None, message))
}
