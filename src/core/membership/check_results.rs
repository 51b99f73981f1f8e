//! Defines the gossip tag in which an agent announces the results of its endpoint checks, and a drain.

use std::{collections::BTreeMap, time::Duration};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    membership::{Member, ReservedTag},
    node::{EndpointName, Endpoints},
};

/// Limits the time for which a member's check can occupy a socket of another agent, or delay its answer.
pub const MAX_TIMEOUT: Duration = Duration::from_secs(30);

/// The state of the entries that announce a drain. They are no results of a check.
const DRAINING: &str = "draining";
/// The entry that stands for the whole host, which may have no endpoint.
const HOST_DRAINING: &str = "chronik.host=draining";
/// The entry that is present while the checks with the option `copy` pass.
const COMPLETE_COPY: &str = "copy";

/// The result of an endpoint's health check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum CheckState {
    /// The endpoint responds.
    Passing,
    /// The endpoint has stopped responding, or has not responded since its agent started.
    #[serde(other)]
    Failing,
}

/// The results of a member's checks, by endpoint.
pub type CheckResults = BTreeMap<EndpointName, CheckState>;

/// Returns the value of [`ReservedTag::Checks`], such as `api=passing,kafka=failing`.
pub fn encode(results: &CheckResults, shows_copy: bool, is_draining: bool) -> Option<String> {
    let entry = |(endpoint, state): (&EndpointName, &CheckState)| match state {
        CheckState::Passing => format!("{endpoint}=passing"),
        CheckState::Failing => format!("{endpoint}=failing"),
    };
    let mut entries: Vec<_> = results.iter().map(entry).collect();

    if shows_copy {
        entries.push(COMPLETE_COPY.to_owned());
    }
    if is_draining {
        entries.push(HOST_DRAINING.to_owned());
    }

    (!entries.is_empty()).then(|| entries.join(","))
}

/// Returns true if `member` is drained, so that no list for clients may have it.
pub fn is_draining(member: &Member) -> bool {
    has_entry(member, HOST_DRAINING)
}

/// Returns true if `member` has a check that its operator has declared to show a complete copy, and that passes.
pub fn shows_copy(member: &Member) -> bool {
    has_entry(member, COMPLETE_COPY)
}

fn has_entry(member: &Member, wanted: &str) -> bool {
    let announced = ReservedTag::Checks.of(&member.tags).unwrap_or_default();
    announced.split(',').any(|entry| entry == wanted)
}

/// Returns the results that `member` announces. A drain does not change them.
pub fn results_of(member: &Member) -> CheckResults {
    let Some(announced) = ReservedTag::Checks.of(&member.tags) else {
        return CheckResults::new();
    };

    let parse = |entry: &str| {
        let (endpoint, state) = entry.split_once('=')?;
        let state = match state {
            DRAINING => return None,
            "passing" => CheckState::Passing,
            _ => CheckState::Failing,
        };
        Some((endpoint.parse().ok()?, state))
    };
    announced.split(',').filter_map(parse).collect()
}

/// Returns the member's endpoints, except for those whose check fails. A drained member has none.
pub fn usable_endpoints(member: &Member) -> Endpoints {
    if is_draining(member) {
        return Endpoints::new();
    }

    let results = results_of(member);
    let mut endpoints = member.endpoints.clone();
    endpoints.retain(|name, _| results.get(name) != Some(&CheckState::Failing));
    endpoints
}

/// Returns true if the member announces that a check of one of its endpoints fails.
pub fn has_failing_check(member: &Member) -> bool {
    results_of(member)
        .values()
        .any(|state| *state == CheckState::Failing)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drain_adds_one_entry_and_keeps_the_results() {
        let results = CheckResults::from([("web".parse().unwrap(), CheckState::Passing)]);
        let is_draining = true;

        let announced = encode(&results, false, is_draining).unwrap();

        assert_eq!(announced, "web=passing,chronik.host=draining");
    }
}
