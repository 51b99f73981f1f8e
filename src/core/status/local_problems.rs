//! Finds the problems of this host, and those that other hosts report about themselves.

use super::{
    advice::{Advice, Platform},
    cluster_problems::silent_seeds,
    condition::condition_of,
    facts::{LocalServer, Probe},
    problem::Problem,
    reason_advice::{DIVERGED_FIX, ReasonContext, degrades},
    situation::{Phase, Situation},
    voters::ServerStatus,
};
use crate::{
    bootstrap::{Attestation, Reason, WaitCause},
    disaster_recovery::{ControllerState, Hold},
    membership::Member,
    problem_code::Code,
    survivors::Position,
};

/// Maximum number of other hosts whose conditions are listed.
const MAX_CONDITIONS: usize = 10;
const POD_CREDENTIAL_FIX: &str = "put root:PASSWORD under the key `secret` of a Secret, and name it in the chart's server.existingSecret";

/// Returns this host's problems, apart from those that are `listed`.
pub(super) fn local_problems(situation: &Situation<'_>, listed: &[Problem]) -> Vec<Problem> {
    let (facts, bootstrap) = (situation.facts, situation.facts.bootstrap);
    let waits = if situation.phase == Phase::DiscoveryOnly {
        &[]
    } else {
        bootstrap.decision.reasons()
    };
    let fault = bootstrap
        .fault
        .iter()
        .filter(|it| !waits.contains(it) && !bootstrap.remarks.contains(it));
    let reasons = waits.iter().chain(&bootstrap.remarks).chain(fault);
    (reasons.filter_map(|reason| reason_problem(situation, reason)))
        .chain(
            facts
                .server
                .iter()
                .flat_map(|server| server_problems(situation, server)),
        )
        .filter(|local| {
            !listed
                .iter()
                .any(|it| it.code == local.code && it.node == local.node)
        })
        .chain(duplicate_address(situation))
        .chain(settings_notes(situation))
        .chain(facts.store().into_iter().flat_map(store_notes))
        .chain(
            facts
                .standalone
                .iter()
                .filter(|note| {
                    !listed
                        .iter()
                        .any(|it| it.code == note.code && it.node == note.node)
                })
                .cloned(),
        )
        .collect()
}

/// Finds a copied `--advertise`. A reinstalled host shares its address too, but only until its predecessor has failed.
fn duplicate_address(situation: &Situation<'_>) -> Option<Problem> {
    let facts = situation.facts;
    let me = facts.membership.members.get(&facts.me)?;
    let other = facts
        .membership
        .active()
        .find(|it| it.addr == me.addr && it.name != me.name)?;
    let message = format!(
        "{} and {} both advertise {}, so one of them cannot be reached",
        me.name, other.name, me.addr
    );
    let fix = "if both hosts exist, correct --advertise on the one that does not have this address, and restart its agent";
    Some(Problem::note(Code::DuplicateAddress, Some(&situation.own_name), message).with_fix(fix))
}

/// Returns the conditions that are not `listed`. They degrade the cluster only if they are faults of a voter.
pub(super) fn host_conditions(situation: &Situation<'_>, listed: &[Problem]) -> Vec<Problem> {
    let facts = situation.facts;
    let describe = |agent: &Member| {
        let name = agent.name.as_str();
        if Position::of(agent) == Some(Position::Diverged) {
            let message =
                format!("the data of {name} may have writes that the recovered cluster lacks");
            return Some(
                Problem {
                    is_first: true,
                    ..Problem::new(Code::DataDiverged, Some(name), message)
                }
                .with_fix(DIVERGED_FIX),
            );
        }
        let condition = condition_of(facts, agent)?;
        let voter = situation
            .voters
            .iter()
            .find(|voter| voter.id == Some(agent.id));
        let is_repeated = listed
            .iter()
            .any(|it| it.is_about(&condition.code, Some(name)))
            || condition.code == Code::StartDelayed && voter.is_some()
            || agent.id == facts.me && !condition.is_obstacle();
        // Clients may still reach the server of a former voter.
        let has_data = agent.founding.attestation == Attestation::HoldsData;
        let is_stray = has_data && condition.code == Code::LocalServer && voter.is_none();
        let degrades = is_stray && situation.replicates_nothing()
            || voter.is_some()
                && matches!(
                    condition.code,
                    Code::Fault | Code::LocalServer | Code::CertificateExpired
                );
        (!is_repeated).then(|| Problem {
            degrades,
            ..condition.describe(name, agent.id == facts.me)
        })
    };
    let heard = facts
        .membership
        .active_servers()
        .filter(|it| it.id == facts.me || !facts.quorum.stale);
    let mut problems: Vec<_> = heard.filter_map(describe).collect();
    problems.sort_by_cached_key(|it| {
        (
            !it.degrades,
            it.node.as_ref() != Some(&situation.own_name),
            it.node.clone(),
        )
    });
    problems.truncate(MAX_CONDITIONS);
    problems
}

#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "the other reasons have advice that always applies"
)]
fn reason_problem(situation: &Situation<'_>, reason: &Reason) -> Option<Problem> {
    let (facts, cause) = (situation.facts, WaitCause::of(reason));
    let passes_in_regrowth = matches!(
        cause,
        Some(WaitCause::CLUSTER_EXISTS | WaitCause::CLUSTER_REPLACED)
    ) || matches!(
        reason,
        Reason::RemovedVoter { .. } | Reason::ServerHoldsData | Reason::ClaimUnconfirmed { .. }
    );
    let advice = match reason {
        // It is listed with the voter, in the words that the other agents use.
        Reason::ServerStateLost { .. } if facts.data_lost.contains(&facts.me) => return None,
        Reason::ServerStateLost { .. } if facts.server.is_some() => None,
        // A spare has this reason whenever the leader's agent is late to confirm that it is a member.
        Reason::RemovedVoter { .. }
            if facts.bootstrap.admits.is_none() && facts.may_follow_leader() =>
        {
            return None;
        }
        Reason::Alone if !facts.silent_seeds.is_empty() => {
            return silent_seeds(situation, Code::named(reason.code()));
        }
        Reason::VoterDown { .. } | Reason::VoterToReplace { .. } => None,
        Reason::TwoClusters { ours, rival, .. } => {
            let keep = |id| format!("`chronik-agent bootstrap resolve --keep {id}`");
            Some(Advice::Text(format!(
                "if both clusters are wanted, see \"Split brain\" in runbook.md; only if one is to be abandoned, run either {} or {}",
                keep(ours),
                keep(rival)
            )))
        }
        _ if passes_in_regrowth && situation.patience().is_some() => situation.patience(),
        _ => Some(Advice::Text(ReasonContext::of(facts).fix(reason))),
    };
    // After a restore, the quorum is lost only until the operator confirms the data.
    let confirms_restore = matches!(reason, Reason::ServerDisagrees { .. })
        || cause == Some(WaitCause::SNAPSHOT_RESTORED);
    let problem = Problem {
        cause: cause.map(|cause| Code::named(cause.code)),
        degrades: degrades(reason),
        is_first: confirms_restore && situation.phase == Phase::NoQuorum,
        ..Problem::new(
            Code::named(reason.code()),
            Some(&situation.own_name),
            reason.sentence(),
        )
    };
    Some(problem.with(advice))
}

fn server_problems(situation: &Situation<'_>, server: &LocalServer) -> Vec<Problem> {
    let (facts, mut problems) = (situation.facts, Vec::new());
    let (may_start, is_forming) = (
        facts.bootstrap.decision.reasons().is_empty(),
        situation.phase == Phase::Forming,
    );
    // A server that must wait or has yet to start is expected not to respond.
    let is_unexpected = match server.probe {
        _ if facts
            .standalone
            .iter()
            .any(|it| it.code == Code::Defragmenting) =>
        {
            false
        }
        Probe::Up | Probe::WrongCluster | Probe::LoginRefused => true,
        Probe::Inconclusive => may_start || is_forming,
        Probe::Down | Probe::Slow | Probe::Hung => {
            may_start && !is_forming && facts.obstacle.is_none()
        }
    };
    if is_unexpected && situation.phase != Phase::Recovering {
        let needs_secret =
            server.probe == Probe::LoginRefused && facts.settings.platform == Platform::Pod;
        problems.extend(server.errors.iter().map(|error| {
            Problem {
                cause: (server.probe == Probe::LoginRefused).then_some(Code::LoginRefused),
                ..Problem::new(
                    Code::LocalServer,
                    Some(&situation.own_name),
                    format!("local server: {error}"),
                )
            }
            .with(needs_secret.then(|| Advice::Text(POD_CREDENTIAL_FIX.to_owned())))
        }));
    }
    problems.extend(server.replication_pending.iter().map(|detail| Problem {
        degrades: facts.is_voter(),
        ..Problem::new(
            Code::ReplicationPending,
            None,
            format!("replication is not complete: {detail}"),
        )
    }));
    for (name, code, message) in facts.server_view().iter().flat_map(|server| &server.waits) {
        // These waits repeat the problem of a voter or of the quorum, with advice that may not apply.
        let is_repeated = ["quorum_lost", "voter_down", "voter_to_replace"].contains(code)
 // The other cluster's voters look like removed members of this one.
 || facts.bootstrap.remarks.iter().any(|it| matches!(it, Reason::TwoClusters { .. }))
            || situation.voters.iter().any(|it| it.name == *name && it.server == ServerStatus::DataLost)
            || ["removed_voter", "admitted_not_up"].contains(code)
                && (situation.patience().is_some()
                    || facts
                        .membership
                        .active_servers()
                        .filter_map(Position::of)
                        .any(Position::has_diverged));
        if !is_repeated {
            problems.push(Problem::note(
                Code::named(code),
                Some(name),
                format!("{name} is waiting: {message}"),
            ));
        }
    }
    problems
}

fn settings_notes(situation: &Situation<'_>) -> Vec<Problem> {
    let (facts, mut notes) = (situation.facts, Vec::new());
    if facts.server.is_some() && situation.phase == Phase::Quorate && situation.voters.len() > 1 {
        let off = |why| {
            Problem::note(
                Code::RepairOff,
                None,
                format!("failed voters are not replaced automatically, because {why}"),
            )
        };
        if !facts.has_key() {
            notes.push(
                off("there is no gossip key")
                    .with_fix("give every agent the same --encrypt-key-file"),
            );
        } else if !facts.settings.repairs && situation.available < situation.voters.len() {
            notes.push(off("--replace-failed is never"));
        }
    }
    let foreign = facts
        .foreign_sender()
        .map(|it| format!("gossip from {} is rejected: {}", it.from.ip(), it.why));
    let keys = foreign.into_iter().chain(facts.encryption.trouble.clone());
    notes.extend(
        keys.map(|message| Problem::note(Code::GossipKey, Some(&situation.own_name), message)),
    );
    notes
}

/// Failures of the store are only notes, because rollouts wait for a healthy cluster, and the store must not hold them up.
fn store_notes(store: &ControllerState) -> Vec<Problem> {
    let error = store.store_error.as_ref().or(store.backup_error.as_ref());
    let mut notes = Vec::from_iter(error.map(|it| {
        Problem::note(
            Code::BackupFailed,
            None,
            format!("backups are failing: {it}"),
        )
    }));
    if store.is_overdue {
        let note = Problem::note(Code::BackupOverdue, None, "recent writes have no backup");
        let fix = "run `chronik-agent backup now` on the leader's host to see why";
        notes.push(if error.is_none() {
            note.with_fix(fix)
        } else {
            note
        });
    }
    if let (Some(other), false) = (store.conflict, store.hold == Some(Hold::Replaced)) {
        let message = format!(
            "the backup store belongs to another cluster, {other}, so this one is not backed up"
        );
        notes.push(
            Problem::note(Code::BackupConflict, None, message)
                .with_fix(
                    "if this host should join that cluster, correct its seeds and gossip key; otherwise give it its own --backup URL",
                ),
        );
    }
    notes.extend(store.unprepared.iter().map(|(name, why)| {
        Problem::note(
            Code::RecoveryUnprepared,
            Some(name),
            format!("{name} is not ready for a recovery: {why}"),
        )
    }));
    notes
}
