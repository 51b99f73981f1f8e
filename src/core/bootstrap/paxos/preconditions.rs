//! Checks the preconditions for starting a Paxos ballot, and finds the servers that are eligible to take part.

use std::{collections::BTreeSet, net::SocketAddr, time::Instant};

use super::{electorate::Electorate, instance::PaxosInstance};
use crate::{
    bootstrap::{
        cluster::founder_expectation::FounderExpectation,
        config::BootstrapPolicy,
        inputs::DecisionInputs,
        peer_view::{Contact, PeerViewEntry, SeedListing},
        reason::{
            Reason,
            list_format::{DisplayList, ElectorateSummary, OtherExpect, SilentAddr},
            wait_cause::WaitCause,
        },
        storage::{distrust_reasons::UntrustedRecord, record::BootstrapRecord},
    },
    cluster_id::ClusterId,
    membership::Attestation,
    node::{NodeId, Role},
    suggestion::Suggestion,
};

/// Number of addresses in a suggested command. It covers only instances that the message names.
const MAX_VOUCHED_AT_ONCE: usize = 8;

/// The result of checking the preconditions for a ballot.
#[derive(Debug)]
pub(crate) struct BallotPreconditions {
    /// The reasons why this node may not start a Paxos ballot yet. It may start one once this list has stayed empty for
    /// a short time (`BallotTiming::settle`).
    pub(crate) reasons: Vec<Reason>,
    /// The servers that are currently eligible as initial cluster members, including this one unless `--founders` omits
    /// it. Empty if this agent is not configured to bootstrap.
    pub(crate) eligible: BTreeSet<NodeId>,
}

impl BallotPreconditions {
    /// Checks all preconditions at the time `now`. An agent that is an observer, only joins or has no bootstrap
    /// settings gets a reason that says so, and its servers and seeds are not checked.
    pub(crate) fn check(inputs: &DecisionInputs, paxos: &PaxosInstance, now: Instant) -> Self {
        let record = paxos.record();
        let config = inputs.config();
        let mut reasons = local_obstacles(inputs, record);

        // A peer advertises a cluster, so this node must fetch its details instead of bootstrapping another.
        if let Some(cluster_id) = unknown_advertised_cluster(inputs, record) {
            reasons.push(Reason::Learning { cluster_id });
        }
        // An agent with an incompatible protocol may belong to a running cluster that this one cannot learn about.
        let incompatible = inputs.protocols().reason(inputs.electorate());
        let has_incompatible_peer = incompatible.is_some();
        reasons.extend(incompatible);

        let mut eligible = BTreeSet::new();
        if config.role == Role::Observer {
            reasons.push(Reason::Observer);
        } else if let BootstrapPolicy::Only(cluster_id) = config.admission {
            reasons.push(Reason::OnlyCluster { cluster_id });
        } else if config.admission == BootstrapPolicy::JoinOnly {
            reasons.push(Reason::JoinOnly);
        } else if let Some(expectation) = &config.terms {
            eligible = eligible_servers(inputs, expectation, record.node_id());
            check_servers(inputs, paxos, expectation, eligible.len(), &mut reasons);
            // These checks are skipped while an incompatible peer is known. That peer already blocks the ballot, and
            // their reasons would wrongly describe it as silent.
            if !has_incompatible_peer {
                check_server_limit(inputs, paxos, expectation, &eligible, now, &mut reasons);
                check_coverage(inputs, &mut reasons);
                check_seeds(inputs, now, &mut reasons);
            }
        } else {
            reasons.push(Reason::ExpectNotSet);
        }

        if !has_incompatible_peer {
            reasons.extend(isolation_reason(inputs));
        }
        Self { reasons, eligible }
    }
}

/// Returns the reasons against a ballot that lie in this agent's own state or in its server's.
fn local_obstacles(inputs: &DecisionInputs, record: &BootstrapRecord) -> Vec<Reason> {
    let mut reasons = Vec::new();
    reasons.extend(inputs.fault().cloned());
    reasons.extend(record.doubt.map(UntrustedRecord::reason));

    // A pending override blocks the ballot, and any reason serves for that. This one is never shown, because the
    // decision reports the pending override instead.
    if record.pending_override().is_some() {
        reasons.push(Reason::AboutToAgree);
    }
    if inputs.server_holds_data() {
        reasons.push(Reason::ServerHoldsData);
    }
    reasons
}

/// Returns a cluster that a live peer advertises, unless it is already known here as retired.
fn unknown_advertised_cluster(
    inputs: &DecisionInputs,
    record: &BootstrapRecord,
) -> Option<ClusterId> {
    let peers = inputs.peer_view().nodes.values();
    peers
        .filter(|node| node.is_alive())
        .filter_map(|node| node.cluster_id)
        .find(|id| !record.replicated_state.initial_configs.contains_key(id))
}

/// Returns the reason to wait if this node needs other servers, but knows no live peer.
fn isolation_reason(inputs: &DecisionInputs) -> Option<Reason> {
    let peer_view = inputs.peer_view();
    let expectation = inputs.config().terms.as_ref();
    let needs_others = expectation.is_none_or(|expectation| expectation.expect() > 1);
    if !needs_others || peer_view.nodes.values().any(PeerViewEntry::is_alive) {
        return None;
    }

    if peer_view.seeds == 0 {
        Some(Reason::NoSeeds)
    } else {
        Some(Reason::Alone)
    }
}

/// Returns the servers that could become initial members now: this one, and the live peers that are in contact, have
/// the same settings, and announce neither a cluster nor data. With `--founders`, only the named servers are kept, so
/// this one may be left out too.
fn eligible_servers(
    inputs: &DecisionInputs,
    expectation: &FounderExpectation,
    me: NodeId,
) -> BTreeSet<NodeId> {
    // A server must normally be in direct contact. That is waived in a large ballot (more than 2N - 1 servers), where
    // probes take long to reach each server, and every new contact would restart the settle timer.
    let is_large = expectation
        .large_quorum(inputs.electorate().len())
        .is_some();
    let named = expectation.named_digest();

    let mut eligible = BTreeSet::from([me]);
    for node in inputs.alive_servers() {
        let is_in_contact = node.contact == Contact::Direct || is_large;
        let is_unused = node.cluster_id.is_none() && node.attestation != Attestation::HoldsData;
        let has_same_settings =
            node.expect.map(usize::from) == Some(expectation.expect()) && node.named == named;
        if is_in_contact && is_unused && has_same_settings {
            eligible.insert(node.founder.id);
        }
    }

    eligible.retain(|id| expectation.counts(*id));
    eligible
}

/// Checks that this node may vote under `expectation`, that the `have` eligible servers are enough, and that no live
/// server that waits to bootstrap has other settings. Each failed check adds to `reasons`.
fn check_servers(
    inputs: &DecisionInputs,
    paxos: &PaxosInstance,
    expectation: &FounderExpectation,
    have: usize,
    reasons: &mut Vec<Reason>,
) {
    let record = paxos.record();
    // This is the node's last Paxos accept, unless it has become void, for example because its cluster was abandoned.
    let accepted = record.binding_accept();
    let expect = expectation.expect();

    if let Some(accepted) = accepted
        && accepted.terms != *expectation
    {
        reasons.push(Reason::TermsChanged {
            accepted: accepted.terms.expect(),
            expect,
        });
    }
    if !expectation.counts(record.node_id()) {
        reasons.push(Reason::NotNamed);
    }

    // With `--founders`, a majority is enough to complete a configuration that was already accepted.
    let need = if accepted.is_some() {
        expectation.quorum()
    } else {
        expect
    };
    if have < need {
        reasons.push(Reason::TooFewServers { have, need });
    }

    check_peer_settings(inputs, expectation, reasons);
}

/// Checks that every live server that waits to bootstrap has the same `--bootstrap-expect` or `--founders` as this one.
fn check_peer_settings(
    inputs: &DecisionInputs,
    expectation: &FounderExpectation,
    reasons: &mut Vec<Reason>,
) {
    let expect = expectation.expect();
    let named = expectation.named_digest();

    let mut with_other_count = Vec::new();
    let mut with_other_founders = Vec::new();
    for node in inputs
        .alive_servers()
        .filter(|node| node.cluster_id.is_none())
    {
        // A server that advertises no count has no bootstrap settings, and so cannot disagree.
        let Some(their_count) = node.expect else {
            continue;
        };
        let name = &node.founder.name;
        if usize::from(their_count) != expect {
            with_other_count.push(OtherExpect {
                name: name.clone(),
                expect: their_count,
            });
        }
        if node.named != named {
            with_other_founders.push(name.clone());
        }
    }

    if !with_other_count.is_empty() {
        let others = DisplayList(with_other_count);
        reasons.push(Reason::ExpectMismatch { expect, others });
    }
    if !with_other_founders.is_empty() {
        let others = DisplayList(with_other_founders);
        reasons.push(Reason::FoundersDiffer { others });
    }
}

/// Checks that the counted servers are within the server limit, and that enough of them can vote in a large ballot.
fn check_server_limit(
    inputs: &DecisionInputs,
    paxos: &PaxosInstance,
    expectation: &FounderExpectation,
    eligible: &BTreeSet<NodeId>,
    now: Instant,
    reasons: &mut Vec<Reason>,
) {
    // Both limits are `None` with `--founders`, where the number of other servers does not matter.
    let Some(limit) = expectation.server_limit() else {
        return;
    };
    let Some(small_limit) = expectation.most_servers() else {
        return;
    };

    let counted = inputs.electorate();
    let voting = eligible
        .iter()
        .filter(|id| counted.ids.contains_key(id))
        .count();

    // A large ballot needs all but N - 1 of the counted servers, and all of them to adopt an accepted configuration. See
    // `PaxosRound::can_propose`.
    let may_be_absent = if paxos.record().binding_accept().is_some() {
        0
    } else {
        expectation.expect() - 1
    };
    // `max` is the largest number of counted servers with which a ballot can succeed. Up to `small_limit` (2N - 1)
    // servers need no large ballot, and more than `limit` are never allowed.
    let max = (voting + may_be_absent).clamp(small_limit, limit);

    if counted.len() > max {
        reasons.push(too_many_servers_reason(inputs, counted, max, now));
    } else if let Some(electorate) = paxos.oversized_electorate() {
        // This node counts few enough servers, but its last ballot learned of too many from the acceptors.
        reasons.push(too_many_servers_reason(inputs, electorate, limit, now));
    }
}

/// Describes an unanswered seed address, with how long it has been unresponsive and which providers list it.
fn describe_unanswered_seed(inputs: &DecisionInputs, addr: SocketAddr, now: Instant) -> SilentAddr {
    let listing = inputs.peer_view().unanswered_seeds.get(&addr);
    let listed = listing.map(|SeedListing { since, by }| {
        let silence = now.saturating_duration_since(*since);
        (silence.into(), by.clone())
    });
    SilentAddr { addr, listed }
}

/// Builds the `too_many_servers` reason, listing every counted server and unanswered address. `max` is the number of
/// servers that the reason presents as the limit.
pub(super) fn too_many_servers_reason(
    inputs: &DecisionInputs,
    electorate: &Electorate,
    max: usize,
    now: Instant,
) -> Reason {
    // A long list is truncated for display, so the servers that are down come first.
    let mut servers: Vec<_> = electorate.ids.iter().collect();
    servers.sort_by_cached_key(|(id, _)| inputs.is_alive(**id));

    let servers = servers
        .into_iter()
        .map(|(id, addr)| (name_with_id(inputs, *id), *addr))
        .collect();
    let silent = electorate
        .silent
        .iter()
        .map(|addr| describe_unanswered_seed(inputs, *addr, now))
        .collect();
    Reason::TooManyServers {
        known: electorate.len(),
        most: max,
        who: ElectorateSummary { servers, silent },
    }
}

/// Returns `NAME (ID)`, or only the id if the node's name is unknown.
fn name_with_id(inputs: &DecisionInputs, id: NodeId) -> String {
    let name = inputs.name_of(id);
    let id = id.to_string();
    if name == id {
        id
    } else {
        format!("{name} ({id})")
    }
}

/// Checks that the providers' lists are complete and current, because a missing host may belong to a cluster.
fn check_coverage(inputs: &DecisionInputs, reasons: &mut Vec<Reason>) {
    let coverage = inputs.seed_coverage();
    // A list is partial while an outage hides some of a provider's instances.
    if coverage.has_outage {
        let remedy = "wait until it ends; the provider's warning in the log has details";
        reasons.push(WaitCause::PARTIAL_SEEDS.reason("", remedy));
    }
    if inputs.peer_view().unheard_providers {
        reasons.push(Reason::UnheardProviders);
    }
    if coverage.is_address_pending {
        let remedy = "if this lasts, bring the network up, or set --advertise";
        reasons.push(WaitCause::ADDRESS_PENDING.reason("", remedy));
    }
    if coverage.has_failed_lookup {
        let remedy =
            "fix the lookup that `chronik-agent discovery` shows, or remove it from the seeds";
        reasons.push(WaitCause::LOOKUP_FAILED.reason("", remedy));
    }
}

/// Checks that every seed has answered, because a silent one may belong to a cluster.
fn check_seeds(inputs: &DecisionInputs, now: Instant, reasons: &mut Vec<Reason>) {
    let mut older = Vec::new();
    let mut awaited = Vec::new();
    for (addr, listing) in &inputs.peer_view().unanswered_seeds {
        // Skip addresses that an operator has declared gone.
        if !inputs.electorate().silent.contains(addr) {
            continue;
        }

        // Until then, the first connection to the instance may still be under way.
        let is_overdue = listing.since + inputs.config().timing.patience <= now;
        match inputs.protocols().unreachable.get(addr) {
            Some(instance) if is_overdue => older.push((addr, instance)),
            _ => awaited.push(describe_unanswered_seed(inputs, *addr, now)),
        }
    }

    if !older.is_empty() {
        let addrs = older
            .iter()
            .take(MAX_VOUCHED_AT_ONCE)
            .map(|(addr, _)| addr.to_string());
        let addrs = Vec::from_iter(addrs).join(",");
        let remedy = format!(
            "start those that are stopped, and open the gossip port between these hosts, for TCP and \
             UDP; if they belong to another deployment, as in another VPC, give this one another tag; \
             if they have no data, as in a warm pool, run {} (on every waiting agent if there is no \
             gossip key)",
            Suggestion::Vouch(&addrs)
        );
        let names = older
            .iter()
            .map(|(addr, instance)| format!("{instance} at {addr}"));
        let names = DisplayList(names.collect()).to_string();
        reasons.push(WaitCause::INSTANCE_UNREACHABLE.reason(&names, &remedy));
    }
    if !awaited.is_empty() {
        reasons.push(Reason::UnheardSeeds {
            addrs: DisplayList(awaited),
        });
    }
}
