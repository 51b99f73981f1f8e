//! Checks the preconditions for starting a Paxos ballot, and finds the servers that are eligible to take part.

use std::{collections::BTreeSet, net::SocketAddr, time::Instant};

use super::{electorate::Electorate, instance::PaxosInstance};
use crate::{
    bootstrap::{
        cluster::{founder_expectation::FounderExpectation, initial_config::ClusterId},
        config::{BootstrapPolicy, SeedGate},
        decision::{
            inputs::DecisionInputs,
            reason::{
                Reason,
                list_format::{DisplayList, ElectorateSummary, OtherExpect, SilentAddr},
                wait_cause::WaitCause,
            },
        },
        peer_view::{Attestation, Contact, PeerViewEntry, SeedListing},
        storage::distrust_reasons::UntrustedRecord,
    },
    node::{NodeId, Role},
};

/// The result of checking the preconditions for a ballot.
#[derive(Debug)]
pub(crate) struct BallotPreconditions {
    /// The reasons why this node may not start a Paxos ballot yet. It may start one once this list has stayed empty for
    /// a short time (`BallotTiming::settle`).
    pub(crate) reasons: Vec<Reason>,
    /// The servers that are currently eligible as initial cluster members, including this one.
    pub(crate) eligible: BTreeSet<NodeId>,
    /// The next time at which bootstrap stops waiting for one of the unresponsive seeds, so that the preconditions must
    /// be checked again. `None` if no such timeout is running.
    pub(crate) next_deadline: Option<Instant>,
}

impl BallotPreconditions {
    /// Checks all preconditions at the time `now`.
    pub(crate) fn check(inputs: &DecisionInputs, paxos: &PaxosInstance, now: Instant) -> Self {
        let record = paxos.record();
        let config = inputs.config();
        let mut reasons = Vec::new();
        let mut eligible = BTreeSet::new();
        let mut wake = None;
        reasons.extend(inputs.fault().cloned());
        reasons.extend(record.doubt.map(UntrustedRecord::reason));
        // This only blocks the ballot. The decision reports the pending override instead.
        if record.pending_override().is_some() {
            reasons.push(Reason::AboutToAgree);
        }
        if inputs.server_holds_data() {
            reasons.push(Reason::ServerHoldsData);
        }
        let peer_view = inputs.peer_view();
        let alive = peer_view.nodes.values().filter(|node| node.is_alive());
        // If a peer advertises a cluster, wait to learn about it, unless it is already known here as retired.
        let is_news = |id: &ClusterId| !record.knowledge.foundings.contains_key(id);
        if let Some(cluster_id) = alive
            .clone()
            .filter_map(|node| node.cluster_id)
            .find(is_news)
        {
            reasons.push(Reason::Learning { cluster_id });
        }
        let incompatible = inputs.protocols().reason(inputs.electorate());
        let is_blocked = incompatible.is_some();
        reasons.extend(incompatible);
        if config.role == Role::Observer {
            reasons.push(Reason::Observer);
        } else if let BootstrapPolicy::Only(cluster_id) = config.admission {
            reasons.push(Reason::OnlyCluster { cluster_id });
        } else if config.admission == BootstrapPolicy::JoinOnly {
            reasons.push(Reason::JoinOnly);
        } else if let Some(expectation) = &config.terms {
            eligible = eligible_servers(inputs, expectation, record.node_id());
            check_servers(inputs, paxos, expectation, eligible.len(), &mut reasons);
            // These reasons would describe an incompatible peer as silent.
            if !is_blocked {
                check_server_limit(inputs, paxos, expectation, &eligible, now, &mut reasons);
                wake = check_seeds(inputs, now, &mut reasons);
            }
        } else {
            reasons.push(Reason::ExpectNotSet);
        }
        let needs_others = config
            .terms
            .as_ref()
            .is_none_or(|expectation| expectation.expect() > 1);
        if alive.count() == 0 && needs_others && !is_blocked {
            reasons.push(if peer_view.seeds == 0 {
                Reason::NoSeeds
            } else {
                Reason::Alone
            });
        }
        Self {
            reasons,
            eligible,
            next_deadline: wake,
        }
    }
}

fn eligible_servers(
    inputs: &DecisionInputs,
    expectation: &FounderExpectation,
    me: NodeId,
) -> BTreeSet<NodeId> {
    // Among many servers, probes take long to reach each one, and every new contact would restart the settle timer.
    let is_large = expectation
        .large_quorum(inputs.electorate().len())
        .is_some();
    let fits = |node: &&PeerViewEntry| {
        (node.contact == Contact::Direct || is_large)
            && node.cluster_id.is_none()
            && node.attestation != Attestation::HoldsData
            && node.expect.map(usize::from) == Some(expectation.expect())
            && node.named == expectation.named_digest()
    };
    let others = inputs
        .alive_servers()
        .filter(fits)
        .map(|node| node.founder.id);
    others
        .chain([me])
        .filter(|id| expectation.counts(*id))
        .collect()
}

fn check_servers(
    inputs: &DecisionInputs,
    paxos: &PaxosInstance,
    expectation: &FounderExpectation,
    have: usize,
    reasons: &mut Vec<Reason>,
) {
    let record = paxos.record();
    let expect = expectation.expect();
    if let Some(accepted) = record
        .binding_accept()
        .filter(|accepted| accepted.terms != *expectation)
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
    let need = if record.binding_accept().is_some() {
        expectation.quorum()
    } else {
        expect
    };
    if have < need {
        reasons.push(Reason::TooFewServers { have, need });
    }
    let differs = |node: &PeerViewEntry| {
        let theirs = node
            .expect
            .filter(|theirs| usize::from(*theirs) != expect)?;
        node.cluster_id.is_none().then(|| OtherExpect {
            name: node.founder.name.clone(),
            expect: theirs,
        })
    };
    let others: Vec<_> = inputs.alive_servers().filter_map(differs).collect();
    if !others.is_empty() {
        reasons.push(Reason::ExpectMismatch {
            expect,
            others: DisplayList(others),
        });
    }
    let named = expectation.named_digest();
    let is_other = |node: &&PeerViewEntry| {
        node.cluster_id.is_none() && node.expect.is_some() && node.named != named
    };
    let others: Vec<_> = inputs
        .alive_servers()
        .filter(is_other)
        .map(|node| node.founder.name.clone())
        .collect();
    if !others.is_empty() {
        reasons.push(Reason::FoundersDiffer {
            others: DisplayList(others),
        });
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
    let (Some(limit), Some(small_limit)) = (expectation.server_limit(), expectation.most_servers())
    else {
        return;
    };
    let counted = inputs.electorate();
    let voting = eligible
        .iter()
        .filter(|id| counted.ids.contains_key(id))
        .count();
    // See `PaxosRound::can_propose`.
    let may_be_absent = if paxos.record().binding_accept().is_some() {
        0
    } else {
        expectation.expect() - 1
    };
    let max = (voting + may_be_absent).clamp(small_limit, limit);
    if counted.len() > max {
        reasons.push(too_many_servers_reason(inputs, counted, max, now));
    } else if let Some(electorate) = paxos.oversized_electorate() {
        reasons.push(too_many_servers_reason(inputs, electorate, limit, now));
    }
}

/// Describes an unanswered seed address, with how long it has been unresponsive and which providers list it.
fn describe_unanswered_seed(inputs: &DecisionInputs, addr: SocketAddr, now: Instant) -> SilentAddr {
    let listed = inputs
        .peer_view()
        .unanswered_seeds
        .get(&addr)
        .map(|SeedListing { since, by }| {
            (now.saturating_duration_since(*since).into(), by.clone())
        });
    SilentAddr { addr, listed }
}

/// Builds the `too_many_servers` reason, listing every counted server and unanswered address.
pub(super) fn too_many_servers_reason(
    inputs: &DecisionInputs,
    electorate: &Electorate,
    max: usize,
    now: Instant,
) -> Reason {
    let name = |(id, addr): (&NodeId, &SocketAddr)| {
        let name = inputs.name_of(*id);
        let id = id.to_string();
        (
            if name == id {
                id
            } else {
                format!("{name} ({id})")
            },
            *addr,
        )
    };
    // A long list is truncated for display, so the servers that are down come first.
    let mut servers: Vec<_> = electorate.ids.iter().collect();
    servers.sort_by_cached_key(|(id, _)| inputs.is_alive(**id));
    let who = ElectorateSummary {
        servers: servers.into_iter().map(name).collect(),
        silent: electorate
            .silent
            .iter()
            .map(|addr| describe_unanswered_seed(inputs, *addr, now))
            .collect(),
    };
    Reason::TooManyServers {
        known: electorate.len(),
        most: max,
        who,
    }
}

fn check_seeds(
    inputs: &DecisionInputs,
    now: Instant,
    reasons: &mut Vec<Reason>,
) -> Option<Instant> {
    let config = inputs.config();
    let timeout = config.timing.patience;
    let counts = |addr: &SocketAddr| inputs.electorate().silent.contains(addr);
    let unanswered = &inputs.peer_view().unanswered_seeds;
    // Skip addresses that an operator has declared gone.
    let unanswered: Vec<(&SocketAddr, Instant)> = unanswered
        .iter()
        .filter(|(addr, _)| counts(addr))
        .map(|(addr, listed)| (addr, listed.since))
        .collect();
    let strict = config.seed_gate == SeedGate::Strict;
    let unchecked = &inputs.protocols().unchecked;
    let holds = unanswered
        .iter()
        .filter(|(addr, since)| strict || now < *since + timeout || unchecked.contains(addr));
    let addrs: Vec<_> = holds
        .map(|(addr, _)| describe_unanswered_seed(inputs, **addr, now))
        .collect();

    let coverage = inputs.seed_coverage();
    if coverage.is_partial {
        reasons.push(WaitCause::PARTIAL_SEEDS.reason(
            "",
            "wait until it ends; the provider's warning in the log has details",
        ));
    }
    if coverage.is_first_poll_running || strict && inputs.peer_view().unheard_providers {
        reasons.push(Reason::UnheardProviders);
    }
    if !addrs.is_empty() {
        reasons.push(Reason::UnheardSeeds {
            addrs: DisplayList(addrs),
        });
    }
    unanswered
        .iter()
        .map(|(_, since)| *since + timeout)
        .filter(|end| !strict && *end > now)
        .min()
}
