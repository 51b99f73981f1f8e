//! Counts the results of endpoint checks and the drains that the live members announce, for the metrics.

use std::collections::BTreeMap;

use chronik_core::{
    membership::{
        Membership,
        check_results::{self, CheckState},
    },
    node::EndpointName,
};

#[derive(Debug, Default)]
pub(crate) struct ServiceHealth<'a> {
    pub(crate) endpoints: BTreeMap<&'a EndpointName, EndpointHosts>,
    pub(crate) draining: usize,
}

/// The members that have one endpoint. Each counts once: the service of a draining member is expected to stop.
#[derive(Debug, Default)]
pub(crate) struct EndpointHosts {
    /// The number of members whose check passes, or that have none.
    pub(crate) usable: usize,
    pub(crate) draining: usize,
    pub(crate) failing: usize,
}

impl<'a> ServiceHealth<'a> {
    pub(crate) fn of(membership: &'a Membership) -> Self {
        let mut health = Self::default();
        for member in membership.active() {
            let is_draining = check_results::is_draining(member);
            if is_draining {
                health.draining += 1;
            }

            let results = check_results::results_of(member);
            for endpoint in member.endpoints.keys() {
                let hosts = health.endpoints.entry(endpoint).or_default();
                if is_draining {
                    hosts.draining += 1;
                } else if results.get(endpoint) == Some(&CheckState::Failing) {
                    hosts.failing += 1;
                } else {
                    hosts.usable += 1;
                }
            }
        }
        health
    }
}
