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
fn invariant_holds(trace: [Step; 3], mutant: Option<Mutant>) -> bool {
    let initial_config = founded_by([LOCAL, PEER_B, PEER_C]);
    let cluster = initial_config.id();
    let mut host = Host::with_initial_config(config_expecting(3), &initial_config);
    host.receive_voter_list(
        PEER_B,
        ReportNumber(1),
        voter_list(cluster, Index(5), [LOCAL, PEER_B, PEER_C]),
    );
    host.machine.recover(cluster, host.now).unwrap();
    host.save_and_send();
    let request = host.machine.pending_recovery().unwrap();

    let mut is_open = true;
    let mut is_held = false;
    let mut voters = 1;
    for step in trace {
        match step {
            Step::Restart | Step::RestartAfterExpiry => {
                host = Host::restarted(config_expecting(3), host.disk);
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
                host.server_reports_cluster(&cluster_report(
                    cluster,
                    Index(8),
                    &[VoterRef::Id(id(LOCAL))],
                ))
                .unwrap();
                is_open = false;
            }
            Step::MajorityReturnsAtSameIndex => {
                let heard = Some(ReportRef {
                    reporter: id(LOCAL),
                    number: request.report_number,
                });
                host.receive_voter_list(
                    PEER_C,
                    ReportNumber(1),
                    GroupReport {
                        heard,
                        ..voter_list(cluster, Index(5), [LOCAL, PEER_B, PEER_C])
                    },
                );
            }
            Step::MajorityReturns => {
                host.receive_voter_list(
                    PEER_C,
                    ReportNumber(1),
                    voter_list(cluster, Index(7), [LOCAL, PEER_B, PEER_C]),
                );
            }
        }
        host.save_and_send();

        if is_open
            && matches!(
                step,
                Step::RestartAfterExpiry | Step::MajorityReturns | Step::MajorityReturnsAtSameIndex
            )
        {
            is_open = false;
            voters = 3;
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
        .find(|trace| !invariant_holds(*trace, mutant))
}

/// After `voters recover`, runs every sequence of three events: restarts, waits, the recovery itself and the return of
/// the lost majority. The server must be told to recover exactly while the request is open and the agent has waited for
/// its peers since it restarted.
#[test]
fn stored_recovery_takes_effect_once_and_never_after_the_majority_returns() {
    let no_mutant = None;

    assert_eq!(find_violation(no_mutant), None);
}

/// The model check must fail for an agent that forgets a `voters recover` request when it restarts, and for one that
/// issues it again unchecked.
#[test]
fn each_mutant_is_caught() {
    for mutant in [Mutant::Forgets, Mutant::Reissues] {
        assert!(find_violation(Some(mutant)).is_some(), "{mutant:?}");
    }
}
