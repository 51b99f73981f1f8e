//! Model check of restoring an etcd snapshot: runs three production state machines through each [`Case`] under each
//! [`Schedule`], with late and reordered messages and agent restarts.
//!
//! Safety: restored data never starts without an `adopt` of its own, no agent leaves a cluster that is still running,
//! and no agent gives a reason that lets `exec` move data aside. Liveness: after the command, all restored servers run
//! in one cluster.

mod world;

use world::{HOSTS, Identity, Mutant, Network, Step, Violation, World};

use crate::bootstrap::DirectiveScope;

/// The scope of an operator's commands with and without a gossip encryption key.
const WITH_GOSSIP_KEY: DirectiveScope = DirectiveScope::Everywhere;
const WITHOUT_GOSSIP_KEY: DirectiveScope = DirectiveScope::Here;

/// An event in the cluster's past, which ended with all servers running.
#[derive(Debug, Clone, Copy)]
enum Past {
    Restore(Identity),
    /// The operator set the voters of the running cluster with `adopt`.
    VotersSet,
}

/// Each past, with the identity that the next restore gives the data. The cluster was bootstrapped as `a`.
const HISTORIES: [(&[Past], Identity); 5] = [
    (&[], "a"),
    (&[], "b"),
    (&[Past::VotersSet], "a"),
    (&[Past::Restore("b"), Past::Restore("b")], "b"),
    (&[Past::Restore("b")], "c"),
];

/// What the operator does. The command is given on host 0 first, which is always restored.
#[derive(Debug, Clone, Copy)]
struct Case {
    /// The number of restored hosts.
    restored: usize,
    /// True if the other servers keep running. Otherwise they stay stopped until the end, with the newest data.
    others_run: bool,
    adopts: bool,
}

const DOCUMENTED: Case = Case {
    restored: HOSTS,
    others_run: false,
    adopts: true,
};
const DEVIATIONS: [Case; 5] = [
    Case {
        adopts: false,
        ..DOCUMENTED
    },
    Case {
        restored: 1,
        others_run: true,
        adopts: false,
    },
    Case {
        restored: 1,
        others_run: true,
        adopts: true,
    },
    Case {
        restored: 2,
        others_run: true,
        adopts: true,
    },
    Case {
        restored: 2,
        ..DOCUMENTED
    },
];

/// The steps after the restore: all servers wait before the command, one comes after the others have elected a leader,
/// or the command comes first.
const SCRIPTS: [[Step; 5]; 3] = {
    use Step::{Adopt, Poll};
    [
        [Poll(1), Poll(2), Adopt(0), Poll(0), Poll(1)],
        [Poll(1), Adopt(0), Poll(0), Poll(1), Poll(0)],
        [Adopt(0), Poll(2), Poll(1), Poll(2), Poll(1)],
    ]
};

#[derive(Debug, Clone)]
struct Schedule {
    steps: Vec<Step>,
    network: Network,
}

impl Schedule {
    /// Returns `script` on each network: as it is, and with a restart of each agent after each step in `positions`.
    fn variations(script: [Step; 5], positions: &[usize]) -> Vec<Self> {
        let with_restart =
            |at: usize, host| [&script[..=at], &[Step::Restart(host)], &script[at + 1..]].concat();
        let restarts = positions
            .iter()
            .flat_map(|at| (0..HOSTS).map(|host| with_restart(*at, host)));
        let networks = [Network::Prompt, Network::Reordering, Network::Isolating(2)];
        let on_each_network = |steps: Vec<Step>| {
            networks.map(|network| Self {
                steps: steps.clone(),
                network,
            })
        };
        [script.to_vec()]
            .into_iter()
            .chain(restarts)
            .flat_map(on_each_network)
            .collect()
    }
}

fn run(
    world: &mut World,
    identity: Identity,
    case: Case,
    schedule: &Schedule,
) -> Result<(), Violation> {
    world.restore(identity, case.restored, case.others_run);
    for step in schedule
        .steps
        .iter()
        .filter(|step| case.adopts || !matches!(step, Step::Adopt(_)))
    {
        world.apply(*step, schedule.network)?;
    }
    world.settle()?;
    if case.adopts && !case.others_run {
        // Without a gossip key, the command is repeated on each host whose server still waits.
        for host in 1..case.restored {
            if !world.has_key() && !world.is_running(host) {
                world.apply(Step::Adopt(host), Network::Prompt)?;
                world.settle()?;
            }
        }
        world.check_converged(case.restored)?;
    }
    world.start_stopped_servers()
}

fn world_after(
    past: &[Past],
    scope: DirectiveScope,
    mutant: Option<Mutant>,
) -> Result<World, Violation> {
    let mut world = World::bootstrapped(scope, mutant)?;
    for event in past {
        match event {
            Past::Restore(identity) => {
                let schedule = Schedule {
                    steps: SCRIPTS[0].into(),
                    network: Network::Prompt,
                };
                run(&mut world, identity, DOCUMENTED, &schedule)?;
            }
            Past::VotersSet => world.apply(Step::Adopt(0), Network::Prompt)?,
        }
        world.settle()?;
    }
    Ok(world)
}

/// Returns the first violation, with a description of the run that leads to it.
fn check_restore_schedules(
    scope: DirectiveScope,
    mutant: Option<Mutant>,
) -> Result<(), (Violation, String)> {
    let deviations = DEVIATIONS.map(|case| (case, Schedule::variations(SCRIPTS[0], &[2])));
    let documented = SCRIPTS.map(|script| (DOCUMENTED, Schedule::variations(script, &[1, 3])));
    for (case, schedules) in deviations.iter().chain(&documented) {
        for (past, identity) in HISTORIES {
            let start = world_after(past, scope, mutant)
                .map_err(|found| (found, format!("during {past:?}")))?;
            // If the identity is unchanged, the command also sets the voters of a running cluster and is not refused.
            if case.adopts && case.others_run && start.identity() == identity {
                continue;
            }
            for schedule in schedules {
                run(&mut start.duplicate(), identity, *case, schedule).map_err(|found| {
                    (
                        found,
                        format!("{past:?}, then {identity}: {case:?} {schedule:?}"),
                    )
                })?;
            }
        }
    }
    Ok(())
}

/// Three hosts restore an etcd snapshot, with late messages and agent restarts. The data starts only after `adopt`,
/// which gossip spreads, and all servers end up in one cluster.
#[test]
fn restore_takes_one_command_with_a_gossip_key() {
    let no_mutant = None;

    assert_eq!(check_restore_schedules(WITH_GOSSIP_KEY, no_mutant), Ok(()));
}

/// Three hosts restore an etcd snapshot, with late messages and agent restarts. Without a key, `adopt` applies only
/// where it is run. All servers still end up in one cluster.
#[test]
fn restore_takes_a_command_on_each_host_without_a_gossip_key() {
    let no_mutant = None;

    assert_eq!(
        check_restore_schedules(WITHOUT_GOSSIP_KEY, no_mutant),
        Ok(())
    );
}

/// Three hosts restore an etcd snapshot. The data may start only after the operator's `adopt` command, and all
/// servers must then converge on one cluster. The model check must report each injected bug.
#[test]
fn each_mutant_is_caught() {
    for (mutant, scope, expected) in [
        // The restore goes unnoticed if the log's length is not compared.
        (
            Mutant::IgnoresLogIndex,
            WITH_GOSSIP_KEY,
            Violation::StartedWithoutCommand,
        ),
        // The `adopt` of an earlier restore also covers this one.
        (
            Mutant::KeepsConfirmation,
            WITH_GOSSIP_KEY,
            Violation::StartedWithoutCommand,
        ),
        // Restored data passes for an outdated copy, which `exec` may move aside.
        (
            Mutant::TakesRestoreForBackup,
            WITH_GOSSIP_KEY,
            Violation::DataMayBeMoved,
        ),
        // `adopt` is accepted while the old cluster still runs.
        (
            Mutant::IgnoresRunningVoters,
            WITH_GOSSIP_KEY,
            Violation::ClusterReplaced,
        ),
        // `adopt` does not give up the old cluster.
        (
            Mutant::KeepsKnownCluster,
            WITH_GOSSIP_KEY,
            Violation::NotConverged,
        ),
        // A host refuses `adopt` because other restored servers already run.
        (
            Mutant::CountsRestoredVoters,
            WITHOUT_GOSSIP_KEY,
            Violation::NotConverged,
        ),
    ] {
        let (violation, trace) = check_restore_schedules(scope, Some(mutant))
            .expect_err(&format!("{mutant:?} was not caught"));

        assert_eq!(violation, expected, "{mutant:?}: {trace}");
    }
}
