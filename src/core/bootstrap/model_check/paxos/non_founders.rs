//! Model checks for servers outside the initial configuration: their data, and their overrides.

use std::assert_matches;

use super::harness::{Node, bootstrapped_state, find_violation, live_peer};
use crate::bootstrap::{
    Author, BootstrapPolicy, BootstrapRecord, Config, DataLoss, Decision, DirectiveScope, PeerView,
    ServerReport,
    fixture::{config, electorate_of, id, key},
};

/// The scope of an operator's commands with and without a gossip encryption key.
const WITH_GOSSIP_KEY: DirectiveScope = DirectiveScope::Everywhere;
const WITHOUT_GOSSIP_KEY: DirectiveScope = DirectiveScope::Here;

/// Index of the server outside the initial configuration. Servers 0 to 2 are the founders.
const OUTSIDER: usize = 3;

const OLD_AGENT: bool = true;
const CURRENT_AGENT: bool = false;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutant {
    /// Data without a cluster id is attributed to the known cluster.
    AssumesDataIsOfKnownCluster,
    /// The agent does not remember that the server was empty when it was told to join.
    ForgetsThatServerJoinedEmpty,
    /// A join-only agent accepts an override that names only itself.
    JoinOnlyAgentAcceptsOverride,
    /// A founder treats the join-only member as a server that may bootstrap.
    FounderCountsJoinOnlyAgent,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DataStep {
    LearnCluster,
    Attest,
    Wipe,
    Join,
    Restart,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Data {
    Foreign,
    Empty,
    Joined,
}

/// Invariant: once the cluster is known, a server that never reports a cluster id may join unless its data is
/// foreign. The voters have confirmed their list; `reinstalled_host` checks the wait for that.
fn find_wrong_join_decision(mutant: Option<Mutant>) -> Option<Vec<DataStep>> {
    use DataStep::*;
    let cluster = bootstrapped_state(0..OUTSIDER);
    let joins = |node: &Node| matches!(node.machine.decision(), Decision::Join(_));
    find_violation(&[LearnCluster, Attest, Wipe, Join, Restart], |trace| {
        let mut node = Node::start(config(OUTSIDER), BootstrapRecord::empty(key(OUTSIDER)));
        let mut data = Data::Foreign;
        let mut attested = None;
        for step in trace {
            match step {
                LearnCluster => node.receive(1, &cluster, true),
                Wipe if data == Data::Foreign => data = Data::Empty,
                Join if attested == Some(Data::Empty) && joins(&node) => data = Data::Joined,
                Restart => {
                    node = Node::start(config(OUTSIDER), node.disk);
                    attested = None;
                }
                Attest | Wipe | Join => {}
            }
            if matches!(step, Attest | Join) {
                if mutant == Some(Mutant::ForgetsThatServerJoinedEmpty) {
                    node = Node::start(config(OUTSIDER), node.disk);
                }
                (0..OUTSIDER)
                    .for_each(|voter| node.machine.rollback_guard.record_response(id(voter)));
                let assumed = if mutant == Some(Mutant::AssumesDataIsOfKnownCluster) {
                    node.machine.cluster()
                } else {
                    None
                };
                let report = ServerReport::running(
                    "s".to_owned().try_into().unwrap(),
                    assumed.map(|it| it.id),
                    None,
                );
                node.machine.server_attests(
                    ServerReport {
                        has_state: data != Data::Empty,
                        ..report
                    },
                    node.now,
                );
                attested = Some(data);
            }
            node.save();
        }
        let is_wrong = attested.is_some_and(|data| joins(&node) == (data == Data::Foreign));
        (!is_wrong || node.machine.cluster().is_none()).then_some((node.disk, data, attested))
    })
}

#[derive(Debug, Clone, Copy)]
enum OverrideStep {
    Post(DataLoss),
    OutsiderSyncs,
    FounderSyncs,
    FounderAsks,
}

/// Invariants: the founder keeps its decision, and the outsider is never told to bootstrap unless its agent `is_old`
/// and lacks the check.
fn find_takeover_by_join_only_agent(
    scope: DirectiveScope,
    is_old: bool,
    mutant: Option<Mutant>,
) -> Option<Vec<OverrideStep>> {
    use OverrideStep::*;
    let record = BootstrapRecord {
        replicated_state: bootstrapped_state(0..OUTSIDER),
        ..BootstrapRecord::empty(key(0))
    };
    let peer_view = PeerView {
        nodes: (0..=OUTSIDER)
            .map(|peer| (id(peer), live_peer(peer, None)))
            .collect(),
        counted: electorate_of(
            OUTSIDER + usize::from(mutant == Some(Mutant::FounderCountsJoinOnlyAgent)),
        ),
        ..PeerView::default()
    };
    let is_unchecked = is_old || mutant == Some(Mutant::JoinOnlyAgentAcceptsOverride);
    let admission = if is_unchecked {
        BootstrapPolicy::Found
    } else {
        BootstrapPolicy::JoinOnly
    };
    let joiner = Config {
        directive_scope: scope,
        admission,
        terms: None,
        ..config(OUTSIDER)
    };
    let steps = [
        Post(DataLoss::Refused),
        Post(DataLoss::Allowed),
        OutsiderSyncs,
        FounderSyncs,
        FounderAsks,
    ];
    find_violation(&steps, |trace| {
        let mut founder = Node::start(
            Config {
                directive_scope: scope,
                ..config(0)
            },
            record.clone(),
        );
        let mut outsider = Node::start(joiner.clone(), BootstrapRecord::empty(key(OUTSIDER)));
        founder
            .machine
            .handle_sightings(peer_view.clone(), founder.now);
        outsider
            .machine
            .handle_sightings(peer_view.clone(), outsider.now);
        let before = founder.machine.decision().clone();
        assert_matches!(before, Decision::Bootstrap(_));
        for step in trace {
            match step {
                Post(loss) if outsider.machine.offers().is_empty() => {
                    let alone = [id(OUTSIDER)].into();
                    outsider
                        .machine
                        .override_founders(&alone, *loss, Author::default(), outsider.now)
                        .ok();
                }
                Post(_) => {}
                OutsiderSyncs => outsider.receive(0, &founder.disk.replicated_state, true),
                FounderSyncs => founder.receive(OUTSIDER, &outsider.disk.replicated_state, true),
                FounderAsks => _ = founder.machine.server_asks(None, founder.now),
            }
            founder.save();
            outsider.save();
        }
        let splits = !is_old && matches!(outsider.machine.decision(), Decision::Bootstrap(_));
        (*founder.machine.decision() == before && !splits).then_some((founder.disk, outsider.disk))
    })
}

/// A server outside the initial configuration has data from an unknown cluster. No order of events lets it join.
#[test]
fn unidentified_data_never_joins() {
    let no_mutant = None;

    assert_eq!(find_wrong_join_decision(no_mutant), None);
}

/// An operator's override names a join-only agent as the sole founder. In no order of events may it take over: the
/// real founder's decision must not change, and the join-only agent must not bootstrap unless it is too old to refuse
/// the override.
#[test]
fn join_only_member_cannot_displace_founders() {
    let no_mutant = None;

    for (scope, is_old) in [
        (WITHOUT_GOSSIP_KEY, CURRENT_AGENT),
        (WITH_GOSSIP_KEY, CURRENT_AGENT),
        (WITHOUT_GOSSIP_KEY, OLD_AGENT),
    ] {
        let steps_to_takeover = find_takeover_by_join_only_agent(scope, is_old, no_mutant);

        assert!(
            steps_to_takeover.is_none(),
            "{scope:?}, old agent: {is_old}: {steps_to_takeover:?}"
        );
    }
}

/// A non-founder's server reports data without a cluster id. It may join only if it got that data by joining earlier.
/// With a bug injected on either side of this rule, the model check must find steps to a wrong decision.
#[test]
fn catches_misjudged_origin_of_unidentified_data() {
    let steps_to_join_with_foreign_data =
        find_wrong_join_decision(Some(Mutant::AssumesDataIsOfKnownCluster));
    let steps_to_wait_with_own_data =
        find_wrong_join_decision(Some(Mutant::ForgetsThatServerJoinedEmpty));

    assert!(steps_to_join_with_foreign_data.is_some());
    assert!(steps_to_wait_with_own_data.is_some());
}

/// An override names a join-only agent as the sole founder. A current agent must refuse it. An old agent does not, so
/// the real founders must disregard it. Each mutant drops one of these rules.
#[test]
fn catches_override_that_makes_join_only_agent_the_founder() {
    for (scope, agent, mutant) in [
        (
            WITH_GOSSIP_KEY,
            CURRENT_AGENT,
            Mutant::JoinOnlyAgentAcceptsOverride,
        ),
        (
            WITHOUT_GOSSIP_KEY,
            OLD_AGENT,
            Mutant::FounderCountsJoinOnlyAgent,
        ),
    ] {
        let trace = find_takeover_by_join_only_agent(scope, agent, Some(mutant));

        assert!(trace.is_some(), "{mutant:?} was not caught");
    }
}
