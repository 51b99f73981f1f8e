//! Runs the Paxos model check on each instance, and verifies that each mutant is detected.

use std::time::Instant;

use super::{
    explore,
    model::{Instance, Mutant},
};
use crate::bootstrap::{cluster::founder_expectation::FounderExpectation, fixture::id};

/// The possible assignments of two ballots (`TWO_BALLOTS`) and three ballots (`THREE_BALLOTS`) to proposers, up to
/// renaming.
const TWO_BALLOTS: [&[usize]; 2] = [&[0, 0], &[0, 1]];
const THREE_BALLOTS: [&[usize]; 5] = [&[0, 0, 0], &[0, 0, 1], &[0, 1, 0], &[0, 1, 1], &[0, 1, 2]];

const THREE_SERVERS: usize = 3;
const FOUR_SERVERS: usize = 4;
const FIVE_SERVERS: usize = 5;
const SIX_SERVERS: usize = 6;

/// The protocol variant to explore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PaxosVariant {
    /// A ballot completes only if all the proposed founders accept.
    Strict,
    /// Any quorum may complete a ballot.
    Relaxed,
    /// Like `Relaxed`, and servers also learn the chosen configuration.
    Learning,
    /// Like `Relaxed`, and a server may also lose its votes, detect this, and stop voting.
    Forgetting,
}

fn bootstrap_expect(n: u16) -> FounderExpectation {
    FounderExpectation::Count(n.try_into().unwrap())
}

/// A cluster and the ballots that its servers may start.
#[derive(Debug)]
struct BallotModel<'a> {
    servers: usize,
    expectation: FounderExpectation,
    ballots: &'a [&'static [usize]],
    variant: PaxosVariant,
    mutant: Option<Mutant>,
}

/// Explores every order of events for each assignment of ballots, and returns the trace of the first violation.
fn find_safety_violation(model: &BallotModel<'_>) -> Option<String> {
    let mut states = 0;
    #[expect(
        clippy::disallowed_methods,
        reason = "the elapsed time is only printed"
    )]
    let start = Instant::now();

    for owners in model.ballots {
        let explored = explore(&Instance {
            servers: model.servers,
            terms: model.expectation.clone(),
            proposers: owners,
            relaxed: model.variant != PaxosVariant::Strict,
            learning: model.variant == PaxosVariant::Learning,
            loses_votes: model.variant == PaxosVariant::Forgetting,
            mutant: model.mutant,
        });
        states += explored.states;
        if let Some(trace) = explored.violation {
            println!("{model:?}: violation in {owners:?} after {states} states:\n{trace}\n");
            return Some(trace);
        }
    }

    let seconds = start.elapsed().as_secs_f64();
    println!("{model:?}: {states} states, {seconds:.1} s");
    None
}

/// Any quorum may complete a ballot. No order of messages and crashes chooses two configurations.
#[test]
fn three_servers_expecting_two_agree_in_three_ballots() {
    let model = BallotModel {
        servers: THREE_SERVERS,
        expectation: bootstrap_expect(2),
        ballots: &THREE_BALLOTS,
        variant: PaxosVariant::Relaxed,
        mutant: None,
    };

    let violation = find_safety_violation(&model);

    assert_eq!(violation, None);
}

/// Agreement holds in every order of messages and crashes when servers also learn the chosen configuration.
#[test]
fn three_servers_expecting_two_agree_and_learn_in_two_ballots() {
    let model = BallotModel {
        servers: THREE_SERVERS,
        expectation: bootstrap_expect(2),
        ballots: &TWO_BALLOTS,
        variant: PaxosVariant::Learning,
        mutant: None,
    };

    let violation = find_safety_violation(&model);

    assert_eq!(violation, None);
}

/// A server that has lost its votes must stop voting. [`Mutant::WipedDisk`] shows what happens otherwise.
#[test]
#[ignore = "5.8 million states: a minute or two with --release"]
fn servers_that_abstain_after_losing_votes_agree_in_three_ballots() {
    let model = BallotModel {
        servers: THREE_SERVERS,
        expectation: bootstrap_expect(2),
        ballots: &THREE_BALLOTS,
        variant: PaxosVariant::Forgetting,
        mutant: None,
    };

    let violation = find_safety_violation(&model);

    assert_eq!(violation, None);
}

/// A server may lose its votes at any time. It notices and stops voting, so only one configuration is chosen.
#[test]
fn servers_that_abstain_after_losing_votes_agree_in_two_ballots() {
    let model = BallotModel {
        servers: THREE_SERVERS,
        expectation: bootstrap_expect(2),
        ballots: &TWO_BALLOTS,
        variant: PaxosVariant::Forgetting,
        mutant: None,
    };

    let violation = find_safety_violation(&model);

    assert_eq!(violation, None);
}

/// Any two quorums of three overlap, so no order of messages and crashes chooses two configurations.
#[test]
fn four_servers_expecting_three_agree_in_two_ballots() {
    let model = BallotModel {
        servers: FOUR_SERVERS,
        expectation: bootstrap_expect(3),
        ballots: &TWO_BALLOTS,
        variant: PaxosVariant::Relaxed,
        mutant: None,
    };

    let violation = find_safety_violation(&model);

    assert_eq!(violation, None);
}

/// Five is the most servers among which any two quorums of three overlap, so only one configuration is chosen.
#[test]
#[ignore = "6.6 million states: a minute or two with --release"]
fn five_servers_expecting_three_agree_in_two_ballots() {
    let model = BallotModel {
        servers: FIVE_SERVERS,
        expectation: bootstrap_expect(3),
        ballots: &TWO_BALLOTS,
        variant: PaxosVariant::Relaxed,
        mutant: None,
    };

    let violation = find_safety_violation(&model);

    assert_eq!(violation, None);
}

/// With founders listed by id instead of counted, no order of messages and crashes chooses two configurations.
#[test]
fn three_named_servers_agree_in_three_ballots() {
    let named = (0..3).map(id).collect::<std::collections::BTreeSet<_>>();

    let model = BallotModel {
        servers: THREE_SERVERS,
        expectation: FounderExpectation::Named(named.try_into().unwrap()),
        ballots: &THREE_BALLOTS,
        variant: PaxosVariant::Relaxed,
        mutant: None,
    };

    let violation = find_safety_violation(&model);

    assert_eq!(violation, None);
}

/// Two disjoint pairs can each choose a configuration. A strict ballot needs all its founders to accept, so no
/// server is a founder of both.
#[test]
fn strict_configs_of_four_servers_never_overlap_in_two_ballots() {
    let model = BallotModel {
        servers: FOUR_SERVERS,
        expectation: bootstrap_expect(2),
        ballots: &TWO_BALLOTS,
        variant: PaxosVariant::Strict,
        mutant: None,
    };

    let violation = find_safety_violation(&model);

    assert_eq!(violation, None);
}

/// A strict ballot needs all its founders to accept, so no server is a founder of two chosen configurations.
#[test]
#[ignore = "1.2 million states: half a minute with --release"]
fn strict_configs_of_four_servers_never_overlap_in_three_ballots() {
    let model = BallotModel {
        servers: FOUR_SERVERS,
        expectation: bootstrap_expect(2),
        ballots: &THREE_BALLOTS,
        variant: PaxosVariant::Strict,
        mutant: None,
    };

    let violation = find_safety_violation(&model);

    assert_eq!(violation, None);
}

/// A strict ballot needs all its founders to accept, so no server is a founder of two chosen configurations.
#[test]
#[ignore = "1.7 million states: a minute with --release"]
fn strict_configs_of_six_servers_never_overlap_in_two_ballots() {
    let model = BallotModel {
        servers: SIX_SERVERS,
        expectation: bootstrap_expect(3),
        ballots: &TWO_BALLOTS,
        variant: PaxosVariant::Strict,
        mutant: None,
    };

    let violation = find_safety_violation(&model);

    assert_eq!(violation, None);
}

/// A server that responds and crashes before saving forgets its vote, which breaks agreement.
#[test]
fn catches_reply_before_fsync() {
    let model = BallotModel {
        servers: THREE_SERVERS,
        expectation: bootstrap_expect(2),
        ballots: &TWO_BALLOTS,
        variant: PaxosVariant::Relaxed,
        mutant: Some(Mutant::ReplyBeforeFsync),
    };

    let violation = find_safety_violation(&model);

    assert!(violation.is_some(), "the mutant was not caught");
}

/// A proposer that sends `Prepare` and crashes before saving forgets its own ballot, which is unsafe.
#[test]
fn catches_prepare_sent_before_fsync() {
    let model = BallotModel {
        servers: THREE_SERVERS,
        expectation: bootstrap_expect(2),
        ballots: &TWO_BALLOTS,
        variant: PaxosVariant::Relaxed,
        mutant: Some(Mutant::PrepareBeforeFsync),
    };

    let violation = find_safety_violation(&model);

    assert!(violation.is_some(), "the mutant was not caught");
}

/// Quorums that are one server too small need not overlap, which breaks agreement.
#[test]
fn catches_undersized_quorum() {
    let model = BallotModel {
        servers: THREE_SERVERS,
        expectation: bootstrap_expect(2),
        ballots: &TWO_BALLOTS,
        variant: PaxosVariant::Relaxed,
        mutant: Some(Mutant::SmallQuorum),
    };

    let violation = find_safety_violation(&model);

    assert!(violation.is_some(), "the mutant was not caught");
}

/// If a promise hides what the server has accepted, the second ballot can choose another configuration.
#[test]
fn catches_promise_that_omits_accepted_value() {
    let model = BallotModel {
        servers: THREE_SERVERS,
        expectation: bootstrap_expect(2),
        ballots: &TWO_BALLOTS,
        variant: PaxosVariant::Relaxed,
        mutant: Some(Mutant::OmitAccepted),
    };

    let violation = find_safety_violation(&model);

    assert!(violation.is_some(), "the mutant was not caught");
}

/// A proposer that prefers its own configuration to an accepted one can get a second one chosen.
#[test]
fn catches_proposer_that_ignores_accepted_value() {
    let model = BallotModel {
        servers: THREE_SERVERS,
        expectation: bootstrap_expect(2),
        ballots: &TWO_BALLOTS,
        variant: PaxosVariant::Relaxed,
        mutant: Some(Mutant::OwnValue),
    };

    let violation = find_safety_violation(&model);

    assert!(violation.is_some(), "the mutant was not caught");
}

/// If an acceptor breaks its promise, an earlier and a later ballot can choose different configurations.
#[test]
fn catches_accept_below_promised_ballot() {
    let model = BallotModel {
        servers: THREE_SERVERS,
        expectation: bootstrap_expect(2),
        ballots: &TWO_BALLOTS,
        variant: PaxosVariant::Relaxed,
        mutant: Some(Mutant::AcceptBelowPromise),
    };

    let violation = find_safety_violation(&model);

    assert!(violation.is_some(), "the mutant was not caught");
}

/// A server that loses its votes and keeps voting under the same id can help to choose two configurations.
#[test]
fn catches_wiped_disk_that_keeps_node_id() {
    let model = BallotModel {
        servers: THREE_SERVERS,
        expectation: bootstrap_expect(2),
        ballots: &TWO_BALLOTS,
        variant: PaxosVariant::Relaxed,
        mutant: Some(Mutant::WipedDisk),
    };

    let violation = find_safety_violation(&model);

    assert!(violation.is_some(), "the mutant was not caught");
}

/// Four servers contain two disjoint quorums of two, so Paxos alone is unsafe even without a mutant.
#[test]
fn excess_servers_cause_split_brain_without_server_limit() {
    let model = BallotModel {
        servers: FOUR_SERVERS,
        expectation: bootstrap_expect(2),
        ballots: &TWO_BALLOTS,
        variant: PaxosVariant::Relaxed,
        mutant: None,
    };

    let violation = find_safety_violation(&model);

    assert!(violation.is_some(), "the model is unexpectedly safe");
}

/// A strict proposer may adopt an accepted configuration only if its founders have promised, since they may belong
/// to another one by now.
#[test]
fn catches_adopting_config_without_promises_from_its_founders() {
    let three_different_proposers: &[usize] = &[0, 1, 2];

    let model = BallotModel {
        servers: FOUR_SERVERS,
        expectation: bootstrap_expect(2),
        ballots: &[three_different_proposers],
        variant: PaxosVariant::Strict,
        mutant: Some(Mutant::TakeOverWithoutFounders),
    };

    let violation = find_safety_violation(&model);

    assert!(violation.is_some(), "the mutant was not caught");
}

/// A server that has not promised may be a founder elsewhere, so choosing it lets two configurations overlap.
#[test]
fn catches_choosing_founders_that_have_not_promised() {
    let model = BallotModel {
        servers: FOUR_SERVERS,
        expectation: bootstrap_expect(2),
        ballots: &TWO_BALLOTS,
        variant: PaxosVariant::Strict,
        mutant: Some(Mutant::FoundersFromOutside),
    };

    let violation = find_safety_violation(&model);

    assert!(violation.is_some(), "the mutant was not caught");
}
