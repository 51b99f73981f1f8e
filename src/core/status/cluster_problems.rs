//! Finds the problems of the whole cluster, and decides when advice that loses data is given.

use std::time::Duration;

use super::{
    advice::{Advice, LastResort, Task, list, plural},
    problem::Problem,
    situation::{Phase, Situation},
    voter_problems::{is_about_voter, scale_up},
    voters::{ServerStatus, VoterState},
};
use crate::{
    bootstrap::Reason,
    membership::{MemberStatus, ReservedTag, datacenter},
    problem_code::Code,
    shared_state::verdict::{Health, MemberState},
    succession,
    survivors::{self, Refusal, Support},
};

/// How long a host that has just started expects the others to do so too.
const BOOT_TIME: Duration = Duration::from_secs(20);
const START_AGAIN: &str =
    "if you deleted the data on purpose, see \"Start again with an empty cluster\" in runbook.md";
const BEFORE_STOPPING: &str = "before you stop an EC2 instance, snapshot its volumes and suspend its Auto Scaling group, \
                               which would terminate it; see \"AWS\" in runbook.md";

/// `of_voters` are the voters' own problems.
pub(super) fn cluster_problems(situation: &Situation<'_>, of_voters: &[Problem]) -> Vec<Problem> {
    let outage = match situation.phase {
        Phase::DiscoveryOnly => gossip_problem(situation),
        Phase::Forming | Phase::Unreached => stalled_bootstrap(situation).or_else(|| {
            // `alone` names the seeds itself, unless a wait for the backup store hides it.
            let is_hidden = situation.facts.store().is_some_and(|store| store.hold.is_some())
                && !situation.facts.bootstrap.decision.reasons().contains(&Reason::Alone);
            silent_seeds(situation, Code::NoContact).filter(|_| is_hidden)
        }),
        Phase::Unconfirmed => Some(
            Problem::new(
                Code::HealthUnconfirmed,
                None,
                "the servers are slow to answer, or are electing a leader",
            )
            .with_fix(
                "wait a few seconds; if this recurs, check the CPU, memory and disk load on the voters",
            ),
        ),
        Phase::NoQuorum => Some(lost_quorum(situation, of_voters)),
        Phase::Quorate => vacancy(situation),
        Phase::NotWritable | Phase::Recovering | Phase::Conflict | Phase::Quarantine => None,
    };
    old_servers(situation)
        .chain(
            [
                pending_restart(situation),
                blocked_recovery(situation),
                outage,
            ]
            .into_iter()
            .flatten(),
        )
        .collect()
}

fn lost_quorum(situation: &Situation<'_>, of_voters: &[Problem]) -> Problem {
    let quorum = situation.facts.quorum;
    if let Some(majority) = situation.facts.unmanaged_majority()
        && majority.running.len() >= quorum.required
    {
        let message = "most voters run without an agent in contact, so this host cannot tell whether they accept writes";
        let steps = majority
            .running
            .iter()
            .map(|name| Task::StartAgent.on(name));
        let steps: Vec<Advice> = steps.collect();
        return Problem::new(Code::QuorumUnknown, None, message).with(Advice::merge(steps.iter()));
    }

    let problem = if quorum.stale {
        let message = "this agent has no contact with a majority of the voters";
        silent_seeds(situation, Code::NoContact)
            .unwrap_or_else(|| Problem::new(Code::NoContact, Some(&situation.own_name), message))
    } else if situation.voters.is_empty() || situation.needed() == 0 {
        return Problem::new(Code::QuorumUnknown, None, quorum.reasons.join("; "));
    } else if situation.may_be_cut_off() {
        let message = "most voters are out of reach; if this host is the one that is cut off, they still accept writes";
        Problem::new(Code::QuorumLost, None, message)
    } else {
        Problem::new(Code::QuorumLost, None, "the cluster cannot accept writes")
    };
    if let Some(advice) = scale_up(situation, None).or_else(|| situation.patience()) {
        return problem.with([advice]);
    }
    let down = || {
        situation
            .voters
            .iter()
            .filter(|it| !it.is_available && (it.is_in_contact || it.held.is_some()))
    };
    let lacking = situation
        .needed()
        .saturating_sub(down().filter(|it| it.has_usable_data()).count());
    let suspects = down().filter(|it| it.has_condition(&[Code::CrashLoop, Code::DiskFailing]));
    let suspects = Vec::from_iter(suspects.map(|it| it.name.clone()));
    // A server that only waits for the others needs nothing. Nor does one that is stopped for the comparison of the disks.
    let is_compared = |it: &VoterState| {
        lacking > suspects.len() && it.is_ranked && it.condition.is_none() && it.has_usable_data()
    };
    let active = down().filter(|it| !it.has_condition(&[Code::StartDelayed]) && !is_compared(it));
    let steps = active.filter_map(|voter| {
        of_voters
            .iter()
            .find(|it| it.node.as_ref() == Some(&voter.name))?
            .advice
            .first()
    });
    let unseen = situation.unseen();
    // Until such a disk is usable, nothing shows whether it is the best copy.
    let awaits_disk = down().any(|it| it.has_condition(&[Code::VolumeMissing, Code::DiskFull]));
    let other_key = situation
        .voters
        .iter()
        .find(|it| it.has_other_key)
        .map(|it| Task::ShareKey.on(&it.name));
    let store = situation
        .facts
        .backups
        .as_ref()
        .filter(|it| it.has_snapshots && it.state.conflict.is_none());
    let lacks_store = store.is_some_and(|it| {
        it.state.store_error.is_some() || !it.state.can_restore && !it.state.unprepared.is_empty()
    });
    let me = situation.facts.membership.members.get(&situation.facts.me);
    let has_just_started = me.is_some_and(|me| situation.facts.now < me.since + BOOT_TIME);
    let is_hopeless = lacking > 0
        && other_key.is_none()
        && !has_just_started
        && !awaits_disk
        && !situation.has_local_leader();
    let is_wiped = is_hopeless
        && situation
            .voters
            .iter()
            .all(|it| it.server == ServerStatus::DataLost);
    let is_on_ec2 = me
        .and_then(|me| ReservedTag::Instance.of(&me.tags))
        .is_some_and(|it| it.starts_with("aws:"));
    let caution = (is_hopeless && is_on_ec2 && !unseen.is_empty()).then_some(BEFORE_STOPPING);
    problem
        .with(other_key)
        .with((quorum.stale || situation.may_be_cut_off()).then_some(Advice::CheckOwnNetwork))
        .with(Advice::merge(steps))
        .with(situation.readdressing())
        .with(
            (lacking > 0 && !unseen.is_empty()).then(|| Advice::BringBack(lacking, unseen.clone())),
        )
        .with((is_hopeless && lacks_store).then_some(Advice::RepairStore))
        .with(
            is_hopeless
                .then(|| last_resort(situation))
                .flatten()
                .map(|step| Advice::LastResort {
                    step,
                    unseen,
                    suspects,
                }),
        )
        .with(
            is_wiped
                .then_some(START_AGAIN)
                .or(caution)
                .map(|text| Advice::Text(text.to_owned())),
        )
}

/// Returns the way to rebuild the cluster from one copy that would be accepted now.
fn last_resort(situation: &Situation<'_>) -> Option<LastResort> {
    // The others are still listed as alive for a while after they have failed, and a recovery would wait for them.
    if situation
        .voters
        .iter()
        .any(|it| it.has_agent() && !it.is_in_contact)
    {
        return None;
    }
    if situation.facts.unmanaged_majority().is_some() {
        return None;
    }
    if situation
        .facts
        .store()
        .is_some_and(|store| store.can_restore)
        && situation.facts.has_key()
    {
        return Some(LastResort::Restore);
    }
    if situation
        .facts
        .serverless_cluster()
        .is_some_and(|cluster| !cluster.established)
    {
        return Some(new_bootstrap(situation));
    }
    let facts = situation.facts;
    let support = facts
        .server
        .as_ref()
        .map_or(Support::None, |server| server.recovery);
    let is_damaged = |id| {
        situation
            .voters
            .iter()
            .any(|it| it.id == Some(id) && it.may_be_damaged())
    };
    let has_sound_copy = situation
        .voters
        .iter()
        .any(|it| it.is_in_contact && it.has_usable_data());
    let unmanaged = facts
        .server
        .as_ref()
        .map(|server| server.unmanaged.clone())
        .unwrap_or_default();
    match survivors::choose(
        (facts.membership, facts.bootstrap, facts.quorum),
        &unmanaged,
        support,
        None,
    ) {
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
        Err(Refusal::Unsupported) => Some(LastResort::ServerProcedure),
        Err(Refusal::Running { other, .. }) => {
            Some(LastResort::StopSurvivors(vec![other.name.to_string()]))
        }
        Err(Refusal::NoData | Refusal::Uncompared(_) | Refusal::Unchecked(_)) => {
            Some(LastResort::Manual)
        }
        Err(
            Refusal::Preempted
            | Refusal::Unmanaged(_)
            | Refusal::NoCluster
            | Refusal::HasLeader
            | Refusal::Behind(_),
        ) => None,
    }
}

/// The agents cannot bootstrap again by themselves: the missing members may be running behind a partition.
fn stalled_bootstrap(situation: &Situation<'_>) -> Option<Problem> {
    let (quorum, voters) = (situation.facts.quorum, &situation.voters);
    let gone = voters
        .iter()
        .filter(|voter| !voter.has_agent() && !voter.is_available);
    let gone: Vec<_> = gone.map(|voter| voter.name.clone()).collect();
    if gone.is_empty() || voters.len() - gone.len() >= quorum.required || quorum.stale {
        return None;
    }
    let restart = new_bootstrap(situation);
    let message = format!(
        "the cluster cannot form without its initial members {}",
        list(&gone)
    );
    let problem = Problem::new(Code::BootstrapStalled, None, message)
        .with_fix("bring them back with their --state-dir");
    Some(problem.with([Advice::LastResort {
        step: restart,
        unseen: gone,
        suspects: Vec::new(),
    }]))
}

/// Returns the override that starts again with as many live hosts as there are voters, preferring those voters.
fn new_bootstrap(situation: &Situation<'_>) -> LastResort {
    let voters = &situation.voters;
    let mut servers: Vec<_> = situation
        .facts
        .membership
        .active_servers()
        .map(|member| member.id)
        .collect();
    servers.sort_by_key(|id| !voters.iter().any(|voter| voter.id == Some(*id)));

    let size = situation
        .facts
        .serverless_cluster()
        .map_or(voters.len(), succession::target_size);
    LastResort::Override(servers.get(..size).unwrap_or_default().to_vec())
}

/// Returns the problem of a cluster without a server that has removed a voter, but has not added its successor.
fn vacancy(situation: &Situation<'_>) -> Option<Problem> {
    let cluster = situation.facts.serverless_cluster()?;
    let target = succession::target_size(cluster);
    if cluster.voters.len() >= target {
        return None;
    }

    let message = format!(
        "the cluster has {} of its {target} voters",
        cluster.voters.len()
    );
    let fix = match succession::waiting_hosts(cluster, situation.facts.membership).next() {
        Some(host) => format!(
            "if this persists, run `chronik-agent voters add {}`",
            host.name
        ),
        None => "start a new host with --replace-voters".to_owned(),
    };
    Some(Problem::new(Code::BelowTarget, None, message).with_fix(fix))
}

fn old_servers(situation: &Situation<'_>) -> impl Iterator<Item = Problem> {
    let replaced = situation
        .facts
        .store()
        .into_iter()
        .flat_map(|store| &store.replaced_servers);
    situation
        .rivals
        .iter()
        .chain(replaced.filter(|name| !situation.rivals.contains(name)))
        .map(|name| {
            let message = format!(
                "the server of {name} still runs in a replaced cluster, where any writes are lost"
            );
            Problem {
                is_first: true,
                ..Problem::new(Code::OldClusterRunning, Some(name), message)
            }
            .with([Task::StopServer.on(name)])
        })
}

/// Returns the step that is left after `voters recover`, which also suspends `--auto-recover`.
fn pending_restart(situation: &Situation<'_>) -> Option<Problem> {
    let (me, facts) = (&situation.own_name, situation.facts);
    let is_pending =
        facts.bootstrap.decision.group()?.recovers && facts.server.as_ref()?.recovers_on_start;
    let message =
        format!("{me} is to continue as the only voter, which takes a restart of its server");
    let problem = Problem {
        is_first: true,
        ..Problem::new(Code::RestartRequired, Some(me), message)
    };
    (is_pending && situation.phase != Phase::Quorate).then(|| {
        problem.with_fix(
            "restart it through `exec`, unless you just have or `exec` is staging the data",
        )
    })
}

fn blocked_recovery(situation: &Situation<'_>) -> Option<Problem> {
    let store = situation
        .facts
        .store()
        .filter(|it| it.record.as_ref().is_none_or(|it| it.order.is_none()))?;
    let message = format!(
        "the cluster is not recovered automatically, because {}",
        store.waiting.as_ref()?
    );
    matches!(
        situation.phase,
        Phase::NoQuorum | Phase::NotWritable | Phase::Unreached
    )
    .then(|| Problem::new(Code::RecoveryBlocked, None, message))
}

/// Returns the verdict's findings that no other problem covers.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "any other finding is shown as it is"
)]
pub(super) fn other_findings(situation: &Situation<'_>) -> Vec<Problem> {
    let has_grown = situation
        .facts
        .verdict
        .is_some_and(|it| it.voters().count() < situation.voters.len());
    let findings = situation
        .findings()
        .filter(|(code, finding)| !is_about_voter(situation, code, finding));
    let problems = findings.filter_map(|(code, finding)| match code {
        Code::NoLeader if situation.phase == Phase::NoQuorum && situation.needed() > 0 => None,
        Code::NoLeader | Code::WritesFailing if situation.phase == Phase::Unconfirmed => None,
        Code::NoLeader | Code::WritesFailing => Some(Problem {
            is_first: situation.needed() == 0,
            ..finding.into()
        }),
        Code::BelowTarget if has_grown => None,
        Code::BelowTarget | Code::SpareNotReady if situation.patience().is_some() => {
            finding.degrades.then(|| Problem {
                advice: Vec::from_iter(situation.patience()),
                ..finding.into()
            })
        }
        Code::ScaleDown | Code::ZoneImbalance | Code::SpareNotReady => Some(Problem {
            next: finding
                .node
                .as_ref()
                .and_then(|it| situation.next_step_for(it)),
            ..finding.into()
        }),
        _ => Some(finding.into()),
    });
    problems.collect()
}

/// Returns the planner's next step, unless a `listed` problem has it.
pub(super) fn planned_removal(situation: &Situation<'_>, listed: &[Problem]) -> Option<Problem> {
    let next = situation.next_step()?;
    let note = Problem::note(
        Code::RemovalPlanned,
        Some(&next.member),
        format!("{} is due to be removed", next.member),
    );
    listed.iter().all(|it| it.next.is_none()).then(|| Problem {
        next: Some(next.clone()),
        ..note
    })
}

/// Returns the problem of a cluster that has no `listed` fault but is not confirmed to be healthy, or that has just
/// elected a leader.
pub(super) fn unconfirmed(situation: &Situation<'_>, listed: &[Problem]) -> Option<Problem> {
    let facts = situation.facts;
    let is_in_doubt = if situation.phase == Phase::Quorate {
        let is_refuted = facts
            .verdict
            .is_some_and(|it| it.assess(facts.membership).health != Health::Healthy);
        !listed.iter().any(|problem| problem.degrades) && (facts.lacks_verdict() || is_refuted)
    } else {
        situation.has_local_leader()
            && listed
                .iter()
                .any(|it| matches!(it.code, Code::NoLeader | Code::QuorumLost))
    };
    // A server that joins by itself is in the verdict from its admission, but among the voters only once it has started.
    let mut down = facts
        .verdict
        .iter()
        .flat_map(|it| it.voters())
        .filter(|it| it.state == MemberState::Down);
    if is_in_doubt
        && let Some(late) = down.find(|it| situation.voters.iter().all(|voter| voter.id != it.node))
    {
        let message = format!(
            "the server of {} is expected to vote, but is not running as a member",
            late.name
        );
        let fix = format!("if this persists, see the server's log on {}", late.name);
        return Some(Problem::new(Code::AdmittedNotUp, Some(&late.name), message).with_fix(&fix));
    }
    let message = "nothing confirms yet that writes commit and that every voter keeps up";
    let fix = "wait a few seconds; if this persists, check that the voters' agents have --server and can reach this agent";
    is_in_doubt.then(|| Problem::new(Code::HealthUnconfirmed, None, message).with_fix(fix))
}

/// Returns the problem of a cluster that is used only for discovery.
fn gossip_problem(situation: &Situation<'_>) -> Option<Problem> {
    let membership = situation.facts.membership;
    let outages = datacenter::unreachable(membership);
    let failed = membership.members.values().filter(|member| {
        member.status == MemberStatus::Failed
            && datacenter::of(&member.tags).is_none_or(|it| !outages.contains_key(it))
    });
    let mut failed: Vec<_> = failed.map(|member| member.name.to_string()).collect();
    failed.sort_unstable();
    if let Some(first) = failed.first() {
        let message = format!(
            "{} failed: {}",
            plural(failed.len(), "agent"),
            list(&failed)
        );
        let forget = format!(
            "remove a member that is permanently gone, as in `chronik-agent forget {first}`"
        );
        return Some(
            Problem::new(Code::MemberFailed, None, message)
                .with([Advice::On(Task::StartAgent, failed)])
                .with_fix(forget),
        );
    }
    silent_seeds(situation, Code::NoContact)
}

/// Names the seeds of an agent that has reached none. An agent does not answer a host with another key, so that looks
/// like a fault of the network.
pub(super) fn silent_seeds(situation: &Situation<'_>, code: Code) -> Option<Problem> {
    let seeds = Vec::from_iter(situation.facts.silent_seeds.iter().map(ToString::to_string));
    let seed = seeds.first()?;
    let key = if situation.facts.has_key() {
        "that this host has their gossip key, and not the key or secrets of another cluster"
    } else {
        "whether they have a gossip key, which this host lacks"
    };
    let fix = format!(
        "start the agents there; if they run, check that these are their gossip ports (7946 by default) and open for TCP \
         and UDP, and {key}; `chronik-agent join {seed}` shows why that seed fails"
    );
    let message = format!("no seed is responding: {}", list(&seeds));
    Some(Problem::new(code, Some(&situation.own_name), message).with_fix(fix))
}
