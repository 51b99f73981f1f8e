//! Runs the decision model check on each instance, checks the final outcomes, and verifies that each mutant is
//! detected.
//!
//! The state counts are compared with an independent reference model of the same rules, written in another language. If
//! the check that all founders are empty is one atomic step, as in that model, the states before the write and their
//! outcomes match exactly. For `EEE` there are 340, 609 and 853 such states with zero, one and two lost disks.
//!
//! After the write there are fewer states here, because the production code combines steps that the reference model
//! separates: learning that the cluster is established cancels the check, reporting it records a start, and `exec` does
//! not act on a decision that has since changed. In production each founder queries every other founder separately in
//! two rounds, which adds states but preserves the properties.
//!
//! The reference model has one extra rule: a server that never reports itself is told to bootstrap only once. The
//! production code repeats the decision, with the warning `server_unknown`.
//! `disk_loss_of_server_that_never_reports_is_undetectable` shows the cost.

use std::collections::BTreeMap;

use super::{
    adapter::{Agent, ModelDecisionKind, appears_empty},
    final_outcomes::{FinalOutcomeClass, classify_outcomes},
    search::{DecisionExplorer, Write},
    state::{FounderModelState, Instance, Kind, ModelRecipient, Mutant},
    transitions,
};

/// Explores an instance, and panics with a trace if a property is violated.
fn explore_and_assert_safe(kinds: &str, change: impl FnOnce(&mut Instance)) -> DecisionExplorer {
    let mut instance = Instance::of(kinds);
    change(&mut instance);
    let mut explorer = DecisionExplorer::new(instance);
    if let Err(violation) = explorer.search() {
        panic!("{kinds}: {violation}");
    }
    explorer
}

// Three founders whose servers are of the same `Kind`.
const EXEC_SERVERS: &str = "EEE";
const POLLING_SERVERS: &str = "ppp";
const HEARTBEAT_SERVERS: &str = "HHH";
const ASK_FIRST_SERVERS: &str = "PPP";
const LATE_REPORTING_SERVERS: &str = "LLL";
const FIXED_ID_SERVERS: &str = "kkk";
const FIXED_ID_LATE_REPORTING_SERVERS: &str = "KKK";
const NEVER_REPORTING_SERVERS: &str = "UUU";

// The values of `Instance::atomic_check`.
const ATOMIC_EMPTY_CHECK: bool = true;
const TWO_ROUNDS_AS_IN_PRODUCTION: bool = false;

/// Explores every order of events. Prints and returns the trace of the first violation of a safety property.
fn find_safety_violation(instance: Instance) -> Option<String> {
    let mut explorer = DecisionExplorer::new(instance);
    let result = explorer.search();
    println!("{instance:?}: {} states", explorer.visited.len());

    let violation = result.err()?;
    println!("{violation}");
    Some(violation)
}

/// The number of servers that end up running from some state, in the best and in the worst order of events.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct RunningServers {
    best: usize,
    worst: usize,
}

/// Counts the states by their best and worst final outcome, including only the outcomes that match `is_included`.
fn count_states_by_outcome(
    explorer: &mut DecisionExplorer,
    is_included: impl Fn(&FinalOutcomeClass) -> bool,
) -> BTreeMap<RunningServers, usize> {
    let mut counted = BTreeMap::new();
    for (end, (count, _)) in classify_outcomes(explorer) {
        if is_included(&end) {
            let running = RunningServers {
                best: end.best,
                worst: end.worst,
            };
            *counted.entry(running).or_default() += count;
        }
    }
    counted
}

fn no_disk_lost(end: &FinalOutcomeClass) -> bool {
    end.lost == 0
}

fn before_first_write_with_lost_disks(lost: u8) -> impl Fn(&FinalOutcomeClass) -> bool {
    move |end| end.write == Write::None && end.lost == lost
}

/// Explores every order of starts, crashes and disk losses among three founders whose servers use the agent in the same
/// way. A lost write or a second leader in one Raft term is a safety violation.
#[test]
fn same_kind_servers_lose_no_write_and_elect_one_leader_per_term() {
    for kinds in [
        EXEC_SERVERS,
        POLLING_SERVERS,
        HEARTBEAT_SERVERS,
        ASK_FIRST_SERVERS,
        FIXED_ID_SERVERS,
    ] {
        for atomic_check in [ATOMIC_EMPTY_CHECK, TWO_ROUNDS_AS_IN_PRODUCTION] {
            let model = Instance {
                atomic_check,
                ..Instance::of(kinds)
            };

            assert_eq!(find_safety_violation(model), None, "{model:?}");
        }
    }

    let two_raft_terms = Instance {
        terms: 2,
        ..Instance::of(EXEC_SERVERS)
    };
    assert_eq!(find_safety_violation(two_raft_terms), None);
}

/// Explores every order of starts, crashes and disk losses among three founders whose servers use the agent in
/// different ways. A lost write or a second leader in one Raft term is a safety violation.
#[test]
fn mixed_kinds_lose_no_write_and_elect_one_leader_per_term() {
    // One letter per founder: `E` runs under `exec`, `p` polls, `P` asks before it reports, `k` has a fixed id.
    for kinds in ["EEp", "Epk", "EPP"] {
        let violation = find_safety_violation(Instance::of(kinds));

        assert_eq!(violation, None, "{kinds}");
    }
}

/// No interleaving of three founders loses a write or elects two leaders in one Raft term.
#[test]
fn all_kind_combinations_are_safe_over_two_terms() {
    // One letter per founder: `E` runs under `exec`, `p` polls, `P` asks before it reports, `k` has a fixed id.
    for kinds in [
        "EEE", "EEp", "EEP", "EEk", "Epp", "EpP", "Epk", "EPP", "EPk", "Ekk", "ppp", "ppP", "ppk",
        "pPP", "pPk", "pkk", "PPP", "PPk", "Pkk", "kkk",
    ] {
        let model = Instance {
            terms: 2,
            ..Instance::of(kinds)
        };

        assert_eq!(find_safety_violation(model), None, "{kinds}");
    }
}

/// Explores every state of three founders before a client's first write, and counts the states by how many servers
/// can end up running. A changed count means that the rules let more or fewer servers start. The figures for the
/// atomic check that all founders are empty come from an independent model of the same rules.
#[test]
fn outcomes_before_first_write_match_reference_model() {
    // Each row has an outcome, and the number of states that lead to it with zero, one and two lost disks.
    let reference_for_exec = [
        (RunningServers { best: 1, worst: 1 }, [18, 68, 123]),
        (RunningServers { best: 2, worst: 2 }, [90, 303, 365]),
        (RunningServers { best: 3, worst: 1 }, [0, 4, 12]),
        (RunningServers { best: 3, worst: 2 }, [0, 3, 3]),
        (RunningServers { best: 3, worst: 3 }, [232, 231, 350]),
    ];
    let reference_for_polling = [
        (RunningServers { best: 1, worst: 1 }, [21, 95, 165]),
        (RunningServers { best: 2, worst: 2 }, [158, 567, 641]),
        (RunningServers { best: 3, worst: 1 }, [0, 6, 18]),
        (RunningServers { best: 3, worst: 2 }, [0, 6, 6]),
        (RunningServers { best: 3, worst: 3 }, [545, 493, 629]),
    ];
    // The reference model has no two-round check, so these figures only pin the current behaviour.
    let recorded_for_two_rounds = [
        (RunningServers { best: 1, worst: 1 }, [147, 435, 643]),
        (RunningServers { best: 2, worst: 2 }, [560, 1130, 1408]),
        (RunningServers { best: 3, worst: 1 }, [0, 24, 44]),
        (RunningServers { best: 3, worst: 2 }, [28, 38, 60]),
        (RunningServers { best: 3, worst: 3 }, [710, 676, 982]),
    ];

    for (kinds, is_atomic, table) in [
        (EXEC_SERVERS, ATOMIC_EMPTY_CHECK, reference_for_exec),
        (POLLING_SERVERS, ATOMIC_EMPTY_CHECK, reference_for_polling),
        (
            POLLING_SERVERS,
            TWO_ROUNDS_AS_IN_PRODUCTION,
            recorded_for_two_rounds,
        ),
    ] {
        let mut explorer =
            explore_and_assert_safe(kinds, |instance| instance.atomic_check = is_atomic);
        for lost_disks in 0..=2_u8 {
            let expected: BTreeMap<RunningServers, usize> = table
                .into_iter()
                .map(|(outcome, counts)| (outcome, counts[usize::from(lost_disks)]))
                .filter(|(_, count)| *count > 0)
                .collect();
            let found = count_states_by_outcome(
                &mut explorer,
                before_first_write_with_lost_disks(lost_disks),
            );

            assert_eq!(
                found, expected,
                "{kinds}, {lost_disks} disks lost, atomic check {is_atomic}"
            );
        }
    }
}

/// A founder may retry a failed first start once a check, modelled as one step, finds all three founders empty. From
/// any state without a lost disk, as many servers end up running in the worst order of events as in the best.
#[test]
fn no_race_strands_server_unless_disk_is_lost() {
    let depends_on_order = |running: &RunningServers| running.best != running.worst;
    let some_disk_lost = |end: &FinalOutcomeClass| end.lost > 0;
    let all_run = RunningServers { best: 3, worst: 3 };

    for kinds in [EXEC_SERVERS, POLLING_SERVERS, FIXED_ID_SERVERS] {
        let mut explorer =
            explore_and_assert_safe(kinds, |instance| instance.atomic_check = ATOMIC_EMPTY_CHECK);

        let outcomes = count_states_by_outcome(&mut explorer, no_disk_lost);
        assert!(outcomes.contains_key(&all_run), "{kinds}: {outcomes:?}");
        assert!(
            !outcomes.keys().any(depends_on_order),
            "{kinds}: {outcomes:?}"
        );

        // One kind of server suffices to show the exception.
        if kinds == EXEC_SERVERS {
            let after_disk_loss = count_states_by_outcome(&mut explorer, some_disk_lost);
            assert!(
                after_disk_loss.keys().any(depends_on_order),
                "{after_disk_loss:?}"
            );
        }
    }
}

/// A founder may retry a failed first start only if it sees that the other servers are empty and waiting. If it cannot
/// see this of servers that poll for their decision, fewer states lead to a complete cluster.
#[test]
fn server_is_stranded_if_waiting_pollers_are_invisible() {
    const POLLERS_VISIBLE: bool = true;
    const POLLERS_INVISIBLE: bool = false;

    let all_three_run_in_any_order = RunningServers { best: 3, worst: 3 };
    let count_states_that_strand_no_server = |pollers_seen: bool| {
        let mut explorer = explore_and_assert_safe(POLLING_SERVERS, |instance| {
            instance.atomic_check = ATOMIC_EMPTY_CHECK;
            instance.pollers_seen = pollers_seen;
        });
        count_states_by_outcome(&mut explorer, no_disk_lost)[&all_three_run_in_any_order]
    };

    let if_visible = count_states_that_strand_no_server(POLLERS_VISIBLE);
    let if_invisible = count_states_that_strand_no_server(POLLERS_INVISIBLE);

    assert!(if_invisible < if_visible, "{if_invisible} >= {if_visible}");
}

/// Normally no server starts while a founder checks that all three are empty. Without that rule, the order of events
/// decides whether all three end up running or only one.
#[test]
fn server_is_stranded_if_another_starts_during_its_empty_check() {
    let mut explorer = explore_and_assert_safe(EXEC_SERVERS, |instance| {
        instance.atomic_check = TWO_ROUNDS_AS_IN_PRODUCTION;
        instance.holds_starts = false;
    });

    let outcomes = count_states_by_outcome(&mut explorer, no_disk_lost);

    let all_or_only_one = RunningServers { best: 3, worst: 1 };
    assert!(outcomes.contains_key(&all_or_only_one), "{outcomes:?}");
}

/// Monitors may request the decision at any time. That must not use up a founder's permission to bootstrap.
#[test]
fn anonymous_reads_lose_no_write_and_strand_no_founder() {
    for kinds in [
        EXEC_SERVERS,
        POLLING_SERVERS,
        HEARTBEAT_SERVERS,
        ASK_FIRST_SERVERS,
        FIXED_ID_SERVERS,
    ] {
        let with_monitors = Instance {
            readers: true,
            ..Instance::of(kinds)
        };
        let mut explorer = DecisionExplorer::new(with_monitors);

        let lost_write_or_second_leader = explorer.search().err();

        println!("{kinds} with readers: {} states", explorer.visited.len());
        assert_eq!(lost_write_or_second_leader, None, "{kinds}");
        assert_eq!(
            find_founder_that_cannot_bootstrap_after_read(&explorer),
            None,
            "{kinds}"
        );
    }
}

/// Returns a founder whose empty server may bootstrap before an anonymous read but not after it, if there is one.
fn find_founder_that_cannot_bootstrap_after_read(
    explorer: &DecisionExplorer,
) -> Option<FounderModelState> {
    let instance = &explorer.instance;
    let may_initialise = |founder: &FounderModelState| {
        let founder = FounderModelState {
            empty_check: None,
            disk: None,
            ..*founder
        };
        Agent::with_waiting_server(0, instance.kinds[0], &founder).decision()
            == ModelDecisionKind::Bootstrap
    };
    let founders = (0..explorer.founders()).map(|number| *explorer.founder(number));
    founders.filter(may_initialise).find(|founder| {
        let mut steps = transitions::steps(0, founder, instance).into_iter();
        steps.any(|step| step.label == transitions::READ && !may_initialise(&step.next))
    })
}

/// A monitor reads the decision without giving a server id. If that counted as a start, no data would be at risk, but
/// a founder that has never run could no longer bootstrap.
#[test]
fn catches_anonymous_read_counted_as_start() {
    let counts_read_as_start = Mutant::ReadClaims;

    for kinds in [EXEC_SERVERS, POLLING_SERVERS] {
        let explorer = explore_and_assert_safe(kinds, |instance| {
            instance.readers = true;
            instance.atomic_check = ATOMIC_EMPTY_CHECK;
            instance.mutant = Some(counts_read_as_start);
        });

        let stranded = find_founder_that_cannot_bootstrap_after_read(&explorer);

        let never_started = FounderModelState::NEW;
        assert_eq!(stranded, Some(never_started), "{kinds}");
    }
}

/// If a monitor's request hides which server was told to bootstrap, a wiped server can bootstrap again.
#[test]
fn catches_anonymous_read_that_hides_start() {
    for mutant in [Mutant::ReadReleases, Mutant::StaysAnonymous] {
        let instance = Instance {
            mutant: Some(mutant),
            readers: true,
            ..Instance::of(POLLING_SERVERS)
        };

        let violation = DecisionExplorer::new(instance)
            .search()
            .expect_err("the mutant was not caught");
        println!("{mutant:?}: {violation}");
    }
}

/// A server can start on the response to its heartbeat. Unless its agent records that, it bootstraps again after a disk
/// wipe, which is one of the events that the search tries.
#[test]
fn catches_unrecorded_heartbeat_response() {
    let model = Instance {
        mutant: Some(Mutant::IgnoresHeartbeat),
        atomic_check: TWO_ROUNDS_AS_IN_PRODUCTION,
        ..Instance::of(HEARTBEAT_SERVERS)
    };

    let violation = find_safety_violation(model);

    assert!(violation.is_some(), "the mutant was not caught");
}

/// A decision that was made for a server with data is unsafe once that data is lost.
#[test]
fn catches_empty_start_on_decision_made_before_data_loss() {
    for kinds in [EXEC_SERVERS, POLLING_SERVERS] {
        let model = Instance {
            mutant: Some(Mutant::StartsAfterDataLoss),
            atomic_check: TWO_ROUNDS_AS_IN_PRODUCTION,
            ..Instance::of(kinds)
        };

        let violation = find_safety_violation(model);

        assert!(violation.is_some(), "the mutant was not caught: {kinds}");
    }
}

/// One round of responses does not prove that all founders were empty at the same moment.
#[test]
fn catches_single_round_empty_data_check() {
    let model = Instance {
        mutant: Some(Mutant::OneRound),
        atomic_check: TWO_ROUNDS_AS_IN_PRODUCTION,
        ..Instance::of(EXEC_SERVERS)
    };

    let violation = find_safety_violation(model);

    assert!(violation.is_some(), "the mutant was not caught");
}

/// Founders may have written data since they were found empty, so the result is good for one start only.
#[test]
fn catches_reused_empty_data_check() {
    let model = Instance {
        mutant: Some(Mutant::ReusesEmptyCheck),
        atomic_check: ATOMIC_EMPTY_CHECK,
        ..Instance::of(EXEC_SERVERS)
    };

    let violation = find_safety_violation(model);

    assert!(violation.is_some(), "the mutant was not caught");
}

/// An agent that crashes before saving forgets that it told a server to bootstrap, and repeats that after a wipe.
#[test]
fn catches_decision_returned_before_it_is_persisted() {
    let model = Instance {
        mutant: Some(Mutant::PersistsDecisionLate),
        atomic_check: TWO_ROUNDS_AS_IN_PRODUCTION,
        ..Instance::of(POLLING_SERVERS)
    };

    let violation = find_safety_violation(model);

    assert!(violation.is_some(), "the mutant was not caught");
}

/// An agent that crashes before saving forgets that its server has run, and bootstraps it again after a wipe.
#[test]
fn catches_server_started_before_start_is_persisted() {
    let model = Instance {
        mutant: Some(Mutant::PersistsStartLate),
        atomic_check: TWO_ROUNDS_AS_IN_PRODUCTION,
        ..Instance::of(EXEC_SERVERS)
    };

    let violation = find_safety_violation(model);

    assert!(violation.is_some(), "the mutant was not caught");
}

/// If a server keeps its id through a wipe, only the saved report of its data distinguishes it from a new one.
#[test]
fn catches_reported_data_that_is_not_persisted() {
    let model = Instance {
        mutant: Some(Mutant::IgnoresData),
        atomic_check: TWO_ROUNDS_AS_IN_PRODUCTION,
        ..Instance::of(FIXED_ID_SERVERS)
    };

    let violation = find_safety_violation(model);

    assert!(violation.is_some(), "the mutant was not caught");
}

/// A founder that cannot be checked may hold data, so counting it as empty allows a second bootstrap.
#[test]
fn catches_unchecked_server_assumed_empty() {
    let model = Instance {
        mutant: Some(Mutant::AssumesUncheckedIsEmpty),
        atomic_check: TWO_ROUNDS_AS_IN_PRODUCTION,
        ..Instance::of(EXEC_SERVERS)
    };

    let violation = find_safety_violation(model);

    assert!(violation.is_some(), "the mutant was not caught");
}

/// The third founder may hold data, so finding one peer empty does not make another bootstrap safe.
#[test]
fn catches_empty_data_check_of_only_one_peer() {
    let model = Instance {
        mutant: Some(Mutant::ChecksOnePeer),
        atomic_check: ATOMIC_EMPTY_CHECK,
        ..Instance::of(EXEC_SERVERS)
    };

    let violation = find_safety_violation(model);

    assert!(violation.is_some(), "the mutant was not caught");
}

/// A founder that knows of the established cluster must not help a peer to bootstrap again by responding as empty.
#[test]
fn catches_empty_response_after_cluster_is_established() {
    let model = Instance {
        mutant: Some(Mutant::ReportsEmptyAfterEstablished),
        atomic_check: ATOMIC_EMPTY_CHECK,
        ..Instance::of(EXEC_SERVERS)
    };

    let violation = find_safety_violation(model);

    assert!(violation.is_some(), "the mutant was not caught");
}

/// Once the cluster is known to be established, an earlier finding that all founders are empty is void.
#[test]
fn catches_bootstrap_on_passed_check_after_cluster_is_established() {
    let model = Instance {
        mutant: Some(Mutant::BootstrapsAfterEstablished),
        atomic_check: ATOMIC_EMPTY_CHECK,
        ..Instance::of(EXEC_SERVERS)
    };

    let violation = find_safety_violation(model);

    assert!(violation.is_some(), "the mutant was not caught");
}

/// A known limit, without a mutant: a server that votes before reporting its data, and keeps its id through a wipe,
/// looks as if it had never started.
#[test]
fn server_id_that_survives_data_loss_is_unsafe() {
    let model = Instance {
        mutant: None,
        atomic_check: TWO_ROUNDS_AS_IN_PRODUCTION,
        ..Instance::of(FIXED_ID_LATE_REPORTING_SERVERS)
    };

    let violation = find_safety_violation(model);

    assert!(violation.is_some(), "the model is unexpectedly safe");
}

/// A known limit, without a mutant: a server starts on an anonymous request, votes, and loses its disk before it
/// reports itself. To the agent this looks like a monitor followed by a new server, so it repeats `bootstrap`, which
/// is unsafe.
#[test]
fn disk_loss_before_first_report_is_undetectable() {
    let model = Instance {
        mutant: None,
        atomic_check: TWO_ROUNDS_AS_IN_PRODUCTION,
        ..Instance::of(LATE_REPORTING_SERVERS)
    };

    let violation = find_safety_violation(model);

    assert!(violation.is_some(), "the model is unexpectedly safe");
}

/// A known limit, without a mutant: the agent cannot tell a wiped server from a new one, and repeats `bootstrap`.
#[test]
fn disk_loss_of_server_that_never_reports_is_undetectable() {
    let model = Instance {
        mutant: None,
        atomic_check: TWO_ROUNDS_AS_IN_PRODUCTION,
        ..Instance::of(NEVER_REPORTING_SERVERS)
    };

    let violation = find_safety_violation(model);

    assert!(violation.is_some(), "the model is unexpectedly safe");
}

/// To save states, the model check merges all histories after which a founder's server may have run: it has started,
/// or the bootstrap decision went to an earlier server on the host, or to several. This is sound only if a founder
/// has the same next steps in each, and gives the same answer to a peer that asks whether it is empty.
#[test]
fn equivalent_start_histories_have_same_transitions() {
    for kinds in [
        EXEC_SERVERS,
        POLLING_SERVERS,
        ASK_FIRST_SERVERS,
        FIXED_ID_SERVERS,
        FIXED_ID_LATE_REPORTING_SERVERS,
    ] {
        let explorer = explore_reachable_states(kinds);
        let instance = explorer.instance;
        let [kind, ..] = instance.kinds;

        for started in reachable_started_founders(&explorer) {
            let told_earlier_server = FounderModelState {
                started: false,
                recipient: ModelRecipient::Former,
                ..started
            };
            let told_several_servers = FounderModelState {
                started: false,
                recipient: ModelRecipient::Anybody,
                ..started
            };
            let told_and_started = FounderModelState {
                recipient: ModelRecipient::This,
                ..started
            };
            // `exec` records every start, so only the history with a recorded start is compared for it.
            let equivalents = if kind == Kind::Exec {
                vec![told_and_started]
            } else {
                vec![told_earlier_server, told_several_servers, told_and_started]
            };

            for equivalent in equivalents {
                assert_eq!(
                    next_steps(&started, &instance),
                    next_steps(&equivalent, &instance),
                    "{started:?} and {equivalent:?}"
                );
                assert_eq!(
                    tells_peer_it_is_empty(&started, kind),
                    tells_peer_it_is_empty(&equivalent, kind),
                    "{started:?} and {equivalent:?}"
                );
            }
        }
    }
}

fn reachable_started_founders(explorer: &DecisionExplorer) -> Vec<FounderModelState> {
    (0..explorer.founders())
        .map(|number| *explorer.founder(number))
        .filter(|founder| founder.started)
        .collect()
}

/// Returns the steps that change the first founder's state: the next state, the label, and whether data is lost.
fn next_steps(
    founder: &FounderModelState,
    instance: &Instance,
) -> Vec<(FounderModelState, &'static str, bool)> {
    let mut steps: Vec<_> = transitions::steps(0, founder, instance)
        .into_iter()
        .map(|step| (step.next.normalized(), step.label, step.loses_data))
        .filter(|(next, ..)| *next != founder.normalized())
        .collect();
    steps.sort_unstable();
    steps
}

fn tells_peer_it_is_empty(founder: &FounderModelState, kind: Kind) -> bool {
    let appears_empty_until_started = true;
    appears_empty(0, kind, founder, appears_empty_until_started)
}

/// Explores an instance, ignoring any property violation.
fn explore_reachable_states(kinds: &str) -> DecisionExplorer {
    let mut explorer = DecisionExplorer::new(Instance::of(kinds));
    explorer.search().ok();
    explorer
}

/// The model check builds a real agent from a founder's model state, and reads the state back from it. Without an
/// input in between, every reachable state must come back unchanged.
#[test]
fn model_state_round_trips_through_state_machine() {
    const LOCAL: usize = 1;

    // The agent does not track its own confirmation that it is empty. The model has one bit for each founder's.
    let without_own_confirmation = |mut founder: FounderModelState| {
        if let Some(check) = &mut founder.empty_check {
            check.confirmed &= !(1 << LOCAL);
        }
        founder
    };

    for kinds in [
        EXEC_SERVERS,
        ASK_FIRST_SERVERS,
        FIXED_ID_SERVERS,
        NEVER_REPORTING_SERVERS,
    ] {
        let explorer = explore_reachable_states(kinds);

        let reachable_states = (0..explorer.founders()).map(|number| *explorer.founder(number));
        for founder in reachable_states {
            // A check that all founders are empty runs only while an empty server waits, so a restart would lose it.
            let is_mid_check = founder.empty_check.is_some() && founder.disk.is_none();
            let agent = if is_mid_check {
                Agent::with_waiting_server(LOCAL, explorer.instance.kinds[LOCAL], &founder)
            } else {
                Agent::restarted(LOCAL, &founder)
            };

            let round_tripped = agent.to_model_state(&founder);

            assert_eq!(
                without_own_confirmation(round_tripped),
                without_own_confirmation(founder),
                "{kinds}"
            );
        }
    }
}
