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
    ForgetsRequest,
    /// Injected bug: a stored request is issued again without any check.
    ReissuesRequestUnchecked,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Request {
    Open,
    Completed,
    Cancelled,
}

/// The situation after one step of a trace.
struct State {
    /// What the steps so far have done to the request.
    request: Request,
    /// True from a restart until the next `Step::Wait`.
    has_just_restarted: bool,
    /// Whether the agent's decision orders its server to restart as the only voter.
    agent_orders_recovery: bool,
    agent_voter_count: usize,
}

/// Runs `voters recover` on one of three voters, then the trace. Returns the state after each step.
fn request_recovery_then_run(trace: [Step; 3], mutant: Option<Mutant>) -> Vec<State> {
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

    let mut status = Request::Open;
    let mut has_just_restarted = false;
    let mut states = Vec::new();
    for step in trace {
        match step {
            Step::Restart | Step::RestartAfterExpiry => {
                host = Host::restarted(config_expecting(3), host.disk);
                match mutant {
                    None => host
                        .machine
                        .restore_recovery(request, step != Step::Restart, host.now),
                    Some(Mutant::ReissuesRequestUnchecked) => {
                        host.machine.recover(cluster, host.now).unwrap()
                    }
                    Some(Mutant::ForgetsRequest) => {}
                }
                has_just_restarted = true;
            }
            Step::Wait => {
                host.wait(30 * SECOND);
                has_just_restarted = false;
            }
            Step::Recovered if status != Request::Open => {}
            Step::Recovered => {
                host.server_reports_cluster(&cluster_report(
                    cluster,
                    Index(8),
                    &[VoterRef::Id(id(LOCAL))],
                ))
                .unwrap();
                status = Request::Completed;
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

        if status == Request::Open
            && matches!(
                step,
                Step::RestartAfterExpiry | Step::MajorityReturns | Step::MajorityReturnsAtSameIndex
            )
        {
            status = Request::Cancelled;
        }

        let recovers = host
            .machine
            .decision()
            .group()
            .is_some_and(|group| group.recovers);
        states.push(State {
            request: status,
            has_just_restarted,
            agent_orders_recovery: recovers,
            agent_voter_count: host.machine.cluster().unwrap().voters.len(),
        });
    }
    states
}

fn all_traces_of_three_steps() -> Vec<[Step; 3]> {
    let steps = [
        Step::Restart,
        Step::RestartAfterExpiry,
        Step::Wait,
        Step::Recovered,
        Step::MajorityReturns,
        Step::MajorityReturnsAtSameIndex,
    ];
    let traces = steps.map(|first| steps.map(|second| steps.map(|third| [first, second, third])));
    traces.as_flattened().as_flattened().to_vec()
}

/// An operator runs `voters recover` on one of three voters, to make it the only one. Each later step restarts the
/// agent, waits 30 seconds, completes the recovery, or cancels it through expiry or the return of the other voters.
#[test]
fn stored_recovery_takes_effect_once_and_never_after_the_majority_returns() {
    let no_mutant = None;

    for trace in all_traces_of_three_steps() {
        for state in request_recovery_then_run(trace, no_mutant) {
            // A restarted agent first waits for its peers, which may have returned.
            let must_recover = state.request == Request::Open && !state.has_just_restarted;
            assert_eq!(state.agent_orders_recovery, must_recover, "{trace:?}");

            let expected_voter_count = match state.request {
                Request::Open | Request::Completed => 1,
                Request::Cancelled => 3,
            };
            assert_eq!(state.agent_voter_count, expected_voter_count, "{trace:?}");
        }
    }
}

/// The model check's traces must expose two injected bugs in how a restarted agent treats a stored `voters recover`
/// request.
#[test]
fn each_mutant_is_caught() {
    let states_with = |mutant: Mutant| {
        all_traces_of_three_steps()
            .into_iter()
            .flat_map(move |trace| request_recovery_then_run(trace, Some(mutant)))
    };

    let ignores_open_request = states_with(Mutant::ForgetsRequest)
        .filter(|state| state.request == Request::Open && !state.has_just_restarted)
        .any(|state| !state.agent_orders_recovery);
    assert!(ignores_open_request);

    let acts_on_closed_request = states_with(Mutant::ReissuesRequestUnchecked)
        .filter(|state| state.request != Request::Open)
        .any(|state| state.agent_orders_recovery);
    assert!(acts_on_closed_request);
}
