//! Determines the state of a host's endpoints. An endpoint works exactly if the view offers it to clients.

pub(super) use chronik_core::membership::check_results::is_draining;
use chronik_core::{
    membership::{
        Member,
        check_results::{self, CheckState},
    },
    node::EndpointName,
    view::{
        View,
        check_failures::{self, FailureKind},
    },
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Service {
    pub name: EndpointName,
    pub state: ServiceState,
    /// How the check fails, if it does and the agent says how.
    pub failure: Option<FailureKind>,
}

/// The state of an endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ServiceState {
    /// The check passes.
    Passing,
    /// The check fails.
    Failing,
    /// The endpoint has no check.
    Unchecked,
    /// The host is drained.
    Draining,
    /// The host's server does not work, so clients are not sent to any of its endpoints.
    Down,
    /// The host's agent has failed, has left or is out of reach, and nothing shows that the service works.
    Unknown,
}

impl Service {
    pub fn is_offered(&self) -> bool {
        matches!(self.state, ServiceState::Passing | ServiceState::Unchecked)
    }

    /// Records that the host's server does not work, unless the endpoint has a reason of its own to be out of service.
    pub(super) fn mark_down(&mut self) {
        if !matches!(self.state, ServiceState::Failing | ServiceState::Draining) {
            self.state = ServiceState::Down;
        }
    }
}

pub(super) fn of(member: &Member, view: &View) -> Vec<Service> {
    if member.endpoints.is_empty() {
        return Vec::new();
    }

    let is_live = member.status.is_active();
    let is_drained = is_draining(member);
    let results = check_results::results_of(member);
    let failures = check_failures::of(member);

    let mut services = Vec::with_capacity(member.endpoints.len());
    for name in member.endpoints.keys() {
        let state = match results.get(name) {
            // The service of a draining member is expected to stop.
            _ if is_drained && is_live => ServiceState::Draining,
            Some(CheckState::Failing) if is_live => ServiceState::Failing,
            _ if !is_in_view(member, name, view) => ServiceState::Unknown,
            Some(_) => ServiceState::Passing,
            None => ServiceState::Unchecked,
        };
        let failure = failures.get(name).copied();

        services.push(Service {
            name: name.clone(),
            state,
            failure: failure.filter(|_failure| state == ServiceState::Failing),
        });
    }
    services
}

/// While the agent joins, it has no view yet, and the member's own word counts.
fn is_in_view(member: &Member, endpoint: &EndpointName, view: &View) -> bool {
    if view.members().is_none() {
        return member.status.is_active();
    }

    view.member(member.id)
        .is_some_and(|usable| usable.endpoints.contains_key(endpoint))
}
