//! Defines the gossip tag in which an agent says how its endpoint checks fail.
//!
//! It is separate from the results, because a change of those runs the event handlers. It holds no error text, which
//! could quote a secret.

use std::{collections::BTreeMap, fmt};

use crate::{
    membership::{
        Member, ReservedTag,
        check_results::{self, CheckState},
    },
    node::EndpointName,
};

/// The number of consecutive checks after which another kind of failure is announced. Every member verifies each
/// change, so a service that alternates between two kinds must cause none.
const STABLE_CHECKS: u32 = 5;

/// The way in which a check has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureKind {
    Refused,
    /// The connection has failed in another way, such as a missing route or an unknown name.
    Unreachable,
    Timeout,
    Tls,
    /// The connection was closed, or the response is not HTTP.
    BadResponse,
    Status(u16),
    /// The option `copy` lacks its file, or leads to the server of another host.
    NoCopy,
}

/// The kinds of a member's failures, by endpoint.
pub type CheckFailures = BTreeMap<EndpointName, FailureKind>;

impl FailureKind {
    const WITHOUT_STATUS: [Self; 6] = [
        Self::Refused,
        Self::Unreachable,
        Self::Timeout,
        Self::Tls,
        Self::BadResponse,
        Self::NoCopy,
    ];

    fn encode(self) -> String {
        match self {
            Self::Refused => "refused".to_owned(),
            Self::Unreachable => "unreachable".to_owned(),
            Self::Timeout => "timeout".to_owned(),
            Self::Tls => "tls".to_owned(),
            Self::BadResponse => "response".to_owned(),
            Self::Status(status) => status.to_string(),
            Self::NoCopy => "copy".to_owned(),
        }
    }

    fn decode(word: &str) -> Option<Self> {
        if let Ok(status) = word.parse() {
            return Some(Self::Status(status));
        }
        Self::WITHOUT_STATUS
            .into_iter()
            .find(|kind| kind.encode() == word)
    }
}

impl fmt::Display for FailureKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused => f.write_str("connection refused"),
            Self::Unreachable => f.write_str("unreachable"),
            Self::Timeout => f.write_str("timeout"),
            Self::Tls => f.write_str("TLS error"),
            Self::BadResponse => f.write_str("no HTTP response"),
            Self::Status(status) => write!(f, "status {status}"),
            Self::NoCopy => f.write_str("no complete copy"),
        }
    }
}

/// Returns the value of [`ReservedTag::CheckFailures`], such as `api=503,kafka=refused`.
pub fn encode(failures: &CheckFailures) -> Option<String> {
    let entries: Vec<String> = failures
        .iter()
        .map(|(endpoint, kind)| format!("{endpoint}={}", kind.encode()))
        .collect();
    (!entries.is_empty()).then(|| entries.join(","))
}

/// Returns the kinds that `member` announces for its failing checks, except for those of a later release.
pub fn of(member: &Member) -> CheckFailures {
    let Some(announced) = ReservedTag::CheckFailures.of(&member.tags) else {
        return CheckFailures::new();
    };

    let results = check_results::results_of(member);
    let mut failures = decode(announced);
    failures.retain(|endpoint, _| results.get(endpoint) == Some(&CheckState::Failing));
    failures
}

fn decode(announced: &str) -> CheckFailures {
    let parse = |entry: &str| {
        let (endpoint, kind) = entry.split_once('=')?;
        Some((endpoint.parse().ok()?, FailureKind::decode(kind)?))
    };
    announced.split(',').filter_map(parse).collect()
}

/// Chooses the kind to announce during one period in which a check fails.
#[derive(Debug, Default)]
pub struct AnnouncedFailure {
    announced: Option<FailureKind>,
    latest: Option<FailureKind>,
    repetitions: u32,
}

impl AnnouncedFailure {
    /// Returns the kind to announce after a check that has failed with `kind`.
    pub fn handle_failure(&mut self, kind: FailureKind) -> FailureKind {
        if self.latest != Some(kind) {
            self.latest = Some(kind);
            self.repetitions = 0;
        }
        self.repetitions = self.repetitions.saturating_add(1);

        if self.repetitions >= STABLE_CHECKS {
            self.announced = Some(kind);
        }
        *self.announced.get_or_insert(kind)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use FailureKind::{Refused, Status, Timeout};

    use super::*;
    use crate::view::tests::{start_time, web_server};

    #[test]
    fn every_kind_survives_the_tag() {
        for kind in FailureKind::WITHOUT_STATUS.into_iter().chain([Status(503)]) {
            let failures = CheckFailures::from([("web".parse().unwrap(), kind)]);

            assert_eq!(decode(&encode(&failures).unwrap()), failures);
        }
    }

    #[test]
    fn unknown_entries_are_ignored() {
        let failures = decode("api=<b>,web=503,db,cache=99999");

        assert_eq!(failures, [("web".parse().unwrap(), Status(503))].into());
    }

    #[test]
    fn alternating_kinds_change_nothing() {
        let mut failure = AnnouncedFailure::default();

        for _ in 0..20 {
            assert_eq!(failure.handle_failure(Timeout), Timeout);
            assert_eq!(failure.handle_failure(Status(503)), Timeout);
        }
    }

    #[test]
    fn lasting_kind_replaces_the_first() {
        let mut failure = AnnouncedFailure::default();
        failure.handle_failure(Refused);

        let announced = [Status(503); 5].map(|kind| failure.handle_failure(kind));

        assert_eq!(announced, [Refused, Refused, Refused, Refused, Status(503)]);
    }

    #[test]
    fn kind_is_shown_only_while_its_check_fails() {
        let mut member = web_server(2, start_time());
        let tags = &mut Arc::make_mut(&mut member.metadata).tags;
        ReservedTag::Checks.write(tags, Some("db=passing,web=failing"));
        ReservedTag::CheckFailures.write(tags, Some("api=tls,db=timeout,web=refused"));

        assert_eq!(of(&member), [("web".parse().unwrap(), Refused)].into());
    }
}
