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

/// Explores an instance for every assignment of ballots, and panics with a trace if an invariant is violated.
fn assert_safe(
    servers: usize,
    expectation: &FounderExpectation,
    ballots: &[&'static [usize]],
    rules: PaxosVariant,
) {
    let mut states = 0;
    #[expect(
        clippy::disallowed_methods,
        reason = "the elapsed time is only printed"
    )]
    let start = Instant::now();
    for owners in ballots {
        let (relaxed, learning) = (
            rules != PaxosVariant::Strict,
            rules == PaxosVariant::Learning,
        );
        let (forgets, expectation) = (rules == PaxosVariant::Forgetting, expectation.clone());
        let instance = Instance {
            servers,
            terms: expectation,
            proposers: owners,
            relaxed,
            learning,
            loses_votes: forgets,
            mutant: None,
        };
        let explored = explore(&instance);
        states += explored.states;
        assert_eq!(explored.violation, None);
    }
    let seconds = start.elapsed().as_secs_f64();
    println!("{servers} servers, {expectation:?}, {rules:?}: {states} states, {seconds:.1} s");
}

/// Explores an instance that is expected to be unsafe, and panics if no invariant is violated.
fn assert_violation_found(
    servers: usize,
    expectation: &FounderExpectation,
    ballots: &[&'static [usize]],
    rules: PaxosVariant,
    mutant: Option<Mutant>,
) {
    let found = ballots.iter().find_map(|owners| {
        let expectation = expectation.clone();
        let relaxed = rules != PaxosVariant::Strict;
        let explored = explore(&Instance {
            servers,
            terms: expectation,
            proposers: owners,
            relaxed,
            learning: false,
            loses_votes: false,
            mutant,
        });
        explored
            .violation
            .map(|trace| (owners, explored.states, trace))
    });
    let (owners, states, trace) = found.unwrap_or_else(|| panic!("{mutant:?} was not caught"));
    println!("{mutant:?} caught in {owners:?} after {states} states:\n{trace}\n");
}

/// Any quorum may complete a ballot. No order of messages and crashes chooses two configurations.
#[test]
fn three_servers_expecting_two_agree_in_three_ballots() {
    assert_safe(
        THREE_SERVERS,
        &bootstrap_expect(2),
        &THREE_BALLOTS,
        PaxosVariant::Relaxed,
    );
}

/// Agreement holds in every order of messages and crashes when servers also learn the chosen configuration.
#[test]
fn three_servers_expecting_two_agree_and_learn_in_two_ballots() {
    assert_safe(
        THREE_SERVERS,
        &bootstrap_expect(2),
        &TWO_BALLOTS,
        PaxosVariant::Learning,
    );
}

/// A server that has lost its votes must stop voting. [`Mutant::WipedDisk`] shows what happens otherwise.
#[test]
#[ignore = "5.8 million states: a minute or two with --release"]
fn servers_that_abstain_after_losing_votes_agree_in_three_ballots() {
    assert_safe(
        THREE_SERVERS,
        &bootstrap_expect(2),
        &THREE_BALLOTS,
        PaxosVariant::Forgetting,
    );
}

/// A server may lose its votes at any time. It notices and stops voting, so only one configuration is chosen.
#[test]
fn servers_that_abstain_after_losing_votes_agree_in_two_ballots() {
    assert_safe(
        THREE_SERVERS,
        &bootstrap_expect(2),
        &TWO_BALLOTS,
        PaxosVariant::Forgetting,
    );
}

/// Any two quorums of three overlap, so no order of messages and crashes chooses two configurations.
#[test]
fn four_servers_expecting_three_agree_in_two_ballots() {
    assert_safe(
        FOUR_SERVERS,
        &bootstrap_expect(3),
        &TWO_BALLOTS,
        PaxosVariant::Relaxed,
    );
}

/// Five is the most servers among which any two quorums of three overlap, so only one configuration is chosen.
#[test]
#[ignore = "6.6 million states: a minute or two with --release"]
fn five_servers_expecting_three_agree_in_two_ballots() {
    assert_safe(
        FIVE_SERVERS,
        &bootstrap_expect(3),
        &TWO_BALLOTS,
        PaxosVariant::Relaxed,
    );
}

/// With founders listed by id instead of counted, no order of messages and crashes chooses two configurations.
#[test]
fn three_named_servers_agree_in_three_ballots() {
    let named = (0..3).map(id).collect::<std::collections::BTreeSet<_>>();

    assert_safe(
        THREE_SERVERS,
        &FounderExpectation::Named(named.try_into().unwrap()),
        &THREE_BALLOTS,
        PaxosVariant::Relaxed,
    );
}

/// Two disjoint pairs can each choose a configuration. A strict ballot needs all its founders to accept, so no
/// server is a founder of both.
#[test]
fn strict_configs_of_four_servers_never_overlap_in_two_ballots() {
    assert_safe(
        FOUR_SERVERS,
        &bootstrap_expect(2),
        &TWO_BALLOTS,
        PaxosVariant::Strict,
    );
}

/// A strict ballot needs all its founders to accept, so no server is a founder of two chosen configurations.
#[test]
#[ignore = "1.2 million states: half a minute with --release"]
fn strict_configs_of_four_servers_never_overlap_in_three_ballots() {
    assert_safe(
        FOUR_SERVERS,
        &bootstrap_expect(2),
        &THREE_BALLOTS,
        PaxosVariant::Strict,
    );
}

/// A strict ballot needs all its founders to accept, so no server is a founder of two chosen configurations.
#[test]
#[ignore = "1.7 million states: a minute with --release"]
fn strict_configs_of_six_servers_never_overlap_in_two_ballots() {
    assert_safe(
        SIX_SERVERS,
        &bootstrap_expect(3),
        &TWO_BALLOTS,
        PaxosVariant::Strict,
    );
}

/// A server that responds and crashes before saving forgets its vote, which breaks agreement.
#[test]
fn catches_reply_before_fsync() {
    assert_violation_found(
        THREE_SERVERS,
        &bootstrap_expect(2),
        &TWO_BALLOTS,
        PaxosVariant::Relaxed,
        Some(Mutant::ReplyBeforeFsync),
    );
}

/// A proposer that sends `Prepare` and crashes before saving forgets its own ballot, which is unsafe.
#[test]
fn catches_prepare_sent_before_fsync() {
    assert_violation_found(
        THREE_SERVERS,
        &bootstrap_expect(2),
        &TWO_BALLOTS,
        PaxosVariant::Relaxed,
        Some(Mutant::PrepareBeforeFsync),
    );
}

/// Quorums that are one server too small need not overlap, which breaks agreement.
#[test]
fn catches_undersized_quorum() {
    assert_violation_found(
        THREE_SERVERS,
        &bootstrap_expect(2),
        &TWO_BALLOTS,
        PaxosVariant::Relaxed,
        Some(Mutant::SmallQuorum),
    );
}

/// If a promise hides what the server has accepted, the second ballot can choose another configuration.
#[test]
fn catches_promise_that_omits_accepted_value() {
    assert_violation_found(
        THREE_SERVERS,
        &bootstrap_expect(2),
        &TWO_BALLOTS,
        PaxosVariant::Relaxed,
        Some(Mutant::OmitAccepted),
    );
}

/// A proposer that prefers its own configuration to an accepted one can get a second one chosen.
#[test]
fn catches_proposer_that_ignores_accepted_value() {
    assert_violation_found(
        THREE_SERVERS,
        &bootstrap_expect(2),
        &TWO_BALLOTS,
        PaxosVariant::Relaxed,
        Some(Mutant::OwnValue),
    );
}

/// If an acceptor breaks its promise, an earlier and a later ballot can choose different configurations.
#[test]
fn catches_accept_below_promised_ballot() {
    assert_violation_found(
        THREE_SERVERS,
        &bootstrap_expect(2),
        &TWO_BALLOTS,
        PaxosVariant::Relaxed,
        Some(Mutant::AcceptBelowPromise),
    );
}

/// A server that loses its votes and keeps voting under the same id can help to choose two configurations.
#[test]
fn catches_wiped_disk_that_keeps_node_id() {
    assert_violation_found(
        THREE_SERVERS,
        &bootstrap_expect(2),
        &TWO_BALLOTS,
        PaxosVariant::Relaxed,
        Some(Mutant::WipedDisk),
    );
}

/// Four servers contain two disjoint quorums of two, so Paxos alone is unsafe even without a mutant.
#[test]
fn excess_servers_cause_split_brain_without_server_limit() {
    let no_mutant = None;

    assert_violation_found(
        FOUR_SERVERS,
        &bootstrap_expect(2),
        &TWO_BALLOTS,
        PaxosVariant::Relaxed,
        no_mutant,
    );
}

/// A strict proposer may adopt an accepted configuration only if its founders have promised, since they may belong
/// to another one by now.
#[test]
fn catches_adopting_config_without_promises_from_its_founders() {
    let three_different_proposers: &[usize] = &[0, 1, 2];

    assert_violation_found(
        FOUR_SERVERS,
        &bootstrap_expect(2),
        &[three_different_proposers],
        PaxosVariant::Strict,
        Some(Mutant::TakeOverWithoutFounders),
    );
}

/// A server that has not promised may be a founder elsewhere, so choosing it lets two configurations overlap.
#[test]
fn catches_choosing_founders_that_have_not_promised() {
    assert_violation_found(
        FOUR_SERVERS,
        &bootstrap_expect(2),
        &TWO_BALLOTS,
        PaxosVariant::Strict,
        Some(Mutant::FoundersFromOutside),
    );
}
