//! Model checks for servers outside the initial configuration: their data, and their overrides.

use super::harness::{Node, bootstrapped_state, find_violation, live_peer};
use crate::bootstrap::{
    Author, BootstrapPolicy, BootstrapRecord, Config, DataLoss, Decision, DirectiveScope, PeerView,
    ServerReport,
    fixture::{config, electorate_of, id, key},
};

/// Index of the server outside the initial configuration. Servers 0 to 2 are the founders.
const OUTSIDER: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutant {
    /// Data without a cluster id is attributed to the known cluster.
    AssumesCluster,
    /// The agent does not remember that the server was empty when it was told to join.
    ForgetsJoin,
    /// A join-only agent accepts an override that names only itself.
    AcceptsOverride,
    /// A founder treats the join-only member as a server that may bootstrap.
    CountsOutsider,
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

/// Invariant: once the cluster is known, a server that never reports a cluster id is told to join unless its data is
/// foreign. The voters have confirmed their list; `reinstalled_host` checks the wait for that.
fn data_violation(mutant: Option<Mutant>) -> Option<Vec<DataStep>> {
    use DataStep::*;
    let cluster = bootstrapped_state(0..OUTSIDER);
    let joins = |node: &Node| matches!(node.machine.decision(), Decision::Join(_));
    find_violation(&[LearnCluster, Attest, Wipe, Join, Restart], |trace| {
        let mut node = Node::start(config(OUTSIDER), BootstrapRecord::blank(key(OUTSIDER)));
        let (mut data, mut attested) = (Data::Foreign, None);
        for step in trace {
            match step {
                LearnCluster => node.receive(1, &cluster, true),
                Wipe if data == Data::Foreign => data = Data::Empty,
                Join if attested == Some(Data::Empty) && joins(&node) => data = Data::Joined,
                Restart => (node, attested) = (Node::start(config(OUTSIDER), node.disk), None),
                Attest | Wipe | Join => {}
            }
            if matches!(step, Attest | Join) {
                if mutant == Some(Mutant::ForgetsJoin) {
                    node = Node::start(config(OUTSIDER), node.disk);
                }
                (0..OUTSIDER)
                    .for_each(|voter| node.machine.rollback_guard.record_response(id(voter)));
                let assumed = node
                    .machine
                    .cluster()
                    .filter(|_| mutant == Some(Mutant::AssumesCluster));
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
fn override_violation(
    scope: DirectiveScope,
    is_old: bool,
    mutant: Option<Mutant>,
) -> Option<Vec<OverrideStep>> {
    use OverrideStep::*;
    let record = BootstrapRecord {
        knowledge: bootstrapped_state(0..OUTSIDER),
        ..BootstrapRecord::blank(key(0))
    };
    let peer_view = PeerView {
        nodes: (0..=OUTSIDER)
            .map(|peer| (id(peer), live_peer(peer, None)))
            .collect(),
        counted: electorate_of(OUTSIDER + usize::from(mutant == Some(Mutant::CountsOutsider))),
        ..PeerView::default()
    };
    let is_unchecked = is_old || mutant == Some(Mutant::AcceptsOverride);
    let admission = if is_unchecked {
        BootstrapPolicy::Found
    } else {
        BootstrapPolicy::JoinOnly
    };
    let joiner = Config {
        words: scope,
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
                words: scope,
                ..config(0)
            },
            record.clone(),
        );
        let mut outsider = Node::start(joiner.clone(), BootstrapRecord::blank(key(OUTSIDER)));
        founder
            .machine
            .handle_sightings(peer_view.clone(), founder.now);
        outsider
            .machine
            .handle_sightings(peer_view.clone(), outsider.now);
        let before = founder.machine.decision().clone();
        assert!(matches!(before, Decision::Bootstrap(_)));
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
                OutsiderSyncs => outsider.receive(0, &founder.disk.knowledge, true),
                FounderSyncs => founder.receive(OUTSIDER, &outsider.disk.knowledge, true),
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

    assert_eq!(data_violation(no_mutant), None);
}

/// A join-only agent is given an override that names it as the sole founder. The real founder keeps its decision,
/// even if the join-only agent is too old to refuse the override.
#[test]
fn join_only_member_cannot_displace_founders() {
    let no_mutant = None;

    // An operator's command applies `Everywhere` with a gossip key, and only `Here` without one.
    for (scope, is_old) in [
        (DirectiveScope::Here, false),
        (DirectiveScope::Everywhere, false),
        (DirectiveScope::Here, true),
    ] {
        // Searches for an order of events that changes the founder's decision, or lets a current join-only agent
        // bootstrap.
        let trace = override_violation(scope, is_old, no_mutant);

        assert!(trace.is_none(), "{scope:?}, old agent: {is_old}: {trace:?}");
    }
}

/// Each mutant breaks a rule that decides whether a non-founder may join with its data, or override the founders.
#[test]
fn each_mutant_is_caught() {
    const OLD_AGENT: bool = true;
    const CURRENT_AGENT: bool = false;

    assert!(data_violation(Some(Mutant::AssumesCluster)).is_some());
    assert!(data_violation(Some(Mutant::ForgetsJoin)).is_some());

    for (scope, outsider, mutant) in [
        (
            DirectiveScope::Everywhere,
            CURRENT_AGENT,
            Mutant::AcceptsOverride,
        ),
        (DirectiveScope::Here, OLD_AGENT, Mutant::CountsOutsider),
    ] {
        let trace = override_violation(scope, outsider, Some(mutant));

        assert!(trace.is_some(), "{scope:?}, old agent: {outsider}");
    }
}
