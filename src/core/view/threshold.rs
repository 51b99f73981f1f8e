//! Decides whether an answer needs the hosts that have lost their agents, like Envoy's panic threshold.
//!
//! Nothing shows who answers the probes at such a host's address, and it cannot be drained, so clients avoid it if they can.

use std::collections::BTreeMap;

use super::usable_member::UsableMember;
use crate::node::EndpointName;

/// Returns the hosts of one answer, given all that match its question and work.
///
/// A host without an agent keeps an endpoint only if fewer than half of the hosts with that endpoint have an agent.
pub fn offered<'a>(working: impl Iterator<Item = &'a UsableMember> + Clone) -> Vec<UsableMember> {
    if !working.clone().any(|host| host.has_lost_agent) {
        return working.cloned().collect();
    }

    // By how many the hosts without an agent outnumber the others.
    let mut shortfall = BTreeMap::<&EndpointName, isize>::new();
    for host in working.clone().filter(|host| !host.is_draining) {
        for name in host.endpoints.keys() {
            *shortfall.entry(name).or_default() += if host.has_lost_agent { 1 } else { -1 };
        }
    }

    let is_needed = |name: &EndpointName| shortfall.get(name).is_some_and(|hosts| *hosts > 0);
    let narrow = |host: &UsableMember| {
        if host.has_lost_agent {
            host.with_endpoints(is_needed)
        } else {
            Some(host.clone())
        }
    };
    working.filter_map(narrow).collect()
}
