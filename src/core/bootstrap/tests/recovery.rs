//! Model check of a stored recovery request: every short sequence of events after `voters recover`.

use super::*;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    /// The agent restarts with the stored request, which is never removed in this model.
    Restart,
    RestartAfterExpiry,
    Wait,
    /// The local server runs, and reports itself as the only voter.
    Recovered,
    MajorityReturns,
    /// As with ZooKeeper, the returned majority reports the same index as before.
    MajorityReturnsAtSameIndex,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutant {
    /// Injected bug: the request is not stored.
    Forgets,
    /// Injected bug: a stored request is issued again without any check.
    Reissues,
}

/// The server is told to recover exactly if the request is open and the agent has waited for its peers since it
/// restarted. A cancelled request leaves the previous voters in effect.
fn holds(trace: [Step; 3], mutant: Option<Mutant>) -> bool {
    let initial_config = initial_config_of(0..3, 1);
    let cluster = initial_config.id();
    let mut host = Host::with_initial_config(config(3), &initial_config);
    host.receive(1, group_report_push(1, 1, group(cluster, 5, 0..3)));
    host.machine.recover(cluster, host.now).unwrap();
    host.drain();
    let request = host.machine.pending_recovery().unwrap();
    let (mut is_open, mut is_held, mut voters) = (true, false, 1);
    for step in trace {
        match step {
            Step::Restart | Step::RestartAfterExpiry => {
                host = Host::restarted(config(3), host.disk);
                match mutant {
                    None => host
                        .machine
                        .restore_recovery(request, step != Step::Restart, host.now),
                    Some(Mutant::Reissues) => host.machine.recover(cluster, host.now).unwrap(),
                    Some(Mutant::Forgets) => {}
                }
                is_held = true;
            }
            Step::Wait => {
                host.wait(30 * SECOND);
                is_held = false;
            }
            Step::Recovered if !is_open => {}
            Step::Recovered => {
                host.machine
                    .established(&report(cluster, 8, &[VoterRef::Id(id(0))]), host.now)
                    .unwrap();
                is_open = false;
            }
            Step::MajorityReturnsAtSameIndex => {
                let heard = Some(ReportRef {
                    reporter: id(0),
                    number: request.report_number,
                });
                host.receive(
                    2,
                    group_report_push(
                        2,
                        1,
                        GroupReport {
                            heard,
                            ..group(cluster, 5, 0..3)
                        },
                    ),
                );
            }
            Step::MajorityReturns => {
                _ = host.receive(2, group_report_push(2, 1, group(cluster, 7, 0..3)))
            }
        }
        host.drain();
        if is_open
            && matches!(
                step,
                Step::RestartAfterExpiry | Step::MajorityReturns | Step::MajorityReturnsAtSameIndex
            )
        {
            (is_open, voters) = (false, 3);
        }
        let recovers = host
            .machine
            .decision()
            .group()
            .is_some_and(|group| group.recovers);
        if recovers != (is_open && !is_held)
            || host.machine.cluster().unwrap().voters.len() != voters
        {
            return false;
        }
    }
    true
}

fn find_violation(mutant: Option<Mutant>) -> Option<[Step; 3]> {
    let steps = [
        Step::Restart,
        Step::RestartAfterExpiry,
        Step::Wait,
        Step::Recovered,
        Step::MajorityReturns,
        Step::MajorityReturnsAtSameIndex,
    ];
    let traces = steps.map(|first| steps.map(|second| steps.map(|third| [first, second, third])));
    traces
        .as_flattened()
        .as_flattened()
        .iter()
        .copied()
        .find(|trace| !holds(*trace, mutant))
}

#[test]
fn stored_recovery_takes_effect_once_and_never_after_the_majority_returns() {
    assert_eq!(find_violation(None), None);
}

#[test]
fn each_mutant_is_caught() {
    for mutant in [Mutant::Forgets, Mutant::Reissues] {
        assert!(find_violation(Some(mutant)).is_some(), "{mutant:?}");
    }
}
