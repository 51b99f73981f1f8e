//! Sums up the endpoint checks and drains of the live members, for the status and the metrics.

use std::collections::{BTreeMap, BTreeSet};

use chronik_core::{
    membership::Membership,
    node::EndpointName,
    view::{
        check_failures,
        check_results::{self, CheckState},
    },
};

#[derive(Debug, Default)]
pub(crate) struct ServiceHealth<'a> {
    pub(crate) endpoints: BTreeMap<&'a EndpointName, EndpointHosts>,
    /// The names of the draining members, sorted.
    pub(crate) draining: Vec<String>,
}

/// The members that have one endpoint. Each counts once: the service of a draining member is expected to stop.
#[derive(Debug, Default)]
pub(crate) struct EndpointHosts {
    /// The number of members whose check passes, or that have none.
    pub(crate) usable: usize,
    pub(crate) draining: usize,
    /// The names of the others, sorted.
    pub(crate) failing: Vec<String>,
    /// The ways in which their checks fail, as far as their agents say.
    pub(crate) failures: BTreeSet<String>,
}

impl<'a> ServiceHealth<'a> {
    pub(crate) fn of(membership: &'a Membership) -> Self {
        let mut health = Self::default();
        for member in membership.active() {
            let is_draining = check_results::is_draining(member);
            if is_draining {
                health.draining.push(member.name.to_string());
            }

            let results = check_results::results_of(member);
            let failures = check_failures::of(member);
            for endpoint in member.endpoints.keys() {
                let hosts = health.endpoints.entry(endpoint).or_default();
                if is_draining {
                    hosts.draining += 1;
                } else if results.get(endpoint) == Some(&CheckState::Failing) {
                    hosts.failing.push(member.name.to_string());
                    hosts
                        .failures
                        .extend(failures.get(endpoint).map(ToString::to_string));
                } else {
                    hosts.usable += 1;
                }
            }
        }

        alphanumeric_sort::sort_str_slice(&mut health.draining);
        for hosts in health.endpoints.values_mut() {
            alphanumeric_sort::sort_str_slice(&mut hosts.failing);
        }
        health
    }
}
