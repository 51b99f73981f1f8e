//! Holds this agent's endpoint checks and their results, and carries them over a reload.

use std::{sync::Arc, time::Instant};

use chronik_core::{
    membership::check_results::{CheckResults, CheckState},
    view::{
        announced_check::AnnouncedChecks,
        check_failures::{CheckFailures, FailureKind},
    },
};

use super::{check_announcement, check_definition::EndpointCheck};

/// The checks in effect. A reload calls `stage`, announces its endpoints, and then calls `commit` or `abort`.
#[derive(Debug, Default)]
pub(crate) struct OwnChecks {
    /// A check is identified by its allocation, so that a late result of a replaced one does not count.
    checks: Vec<Arc<EndpointCheck>>,
    results: CheckResults,
    failures: CheckFailures,
    /// The checks whose own last result is a success. After a reload, `results` may still have that of a replaced one.
    passed: Vec<Pass>,
    /// The first results at the addresses that a reload is about to announce.
    staged: CheckResults,
}

/// A successful attempt of a check.
#[derive(Debug)]
struct Pass {
    check: Arc<EndpointCheck>,
    began: Instant,
}

impl OwnChecks {
    /// No endpoint is offered to clients until it has passed.
    pub(crate) fn new(checks: &[EndpointCheck]) -> Self {
        let results = checks
            .iter()
            .map(|check| (check.endpoint.clone(), CheckState::Failing));
        Self {
            checks: checks.iter().cloned().map(Arc::new).collect(),
            results: results.collect(),
            failures: CheckFailures::new(),
            passed: Vec::new(),
            staged: CheckResults::new(),
        }
    }

    pub(crate) fn checks(&self) -> &[Arc<EndpointCheck>] {
        &self.checks
    }

    pub(crate) fn contains(&self, check: &Arc<EndpointCheck>) -> bool {
        self.checks.iter().any(|own| Arc::ptr_eq(own, check))
    }

    /// Returns the results to announce. During a reload, an endpoint fails if it does at its old or its new address.
    pub(crate) fn results(&self) -> CheckResults {
        let mut results = self.results.clone();
        for (endpoint, state) in &self.staged {
            if *state == CheckState::Failing {
                results.insert(endpoint.clone(), *state);
            }
        }
        results
    }

    /// Returns true if there are checks with the option `copy`, and all of them pass.
    pub(crate) fn shows_copy(&self) -> bool {
        let mut declared = self
            .checks
            .iter()
            .filter(|check| check.copy.is_some())
            .peekable();
        declared.peek().is_some() && declared.all(|check| self.start_of_pass(check).is_some())
    }

    /// Returns the time since which every check has begun and passed an attempt, if all of them pass and show a copy.
    pub(crate) fn passed_since(&self) -> Option<Instant> {
        let starts = self.checks.iter().map(|check| self.start_of_pass(check));
        starts.min().flatten().filter(|_start| self.shows_copy())
    }

    fn start_of_pass(&self, check: &Arc<EndpointCheck>) -> Option<Instant> {
        let mut passed = self.passed.iter();
        Some(passed.find(|pass| Arc::ptr_eq(&pass.check, check))?.began)
    }

    pub(crate) fn failures(&self) -> &CheckFailures {
        &self.failures
    }

    pub(crate) fn announced(&self) -> AnnouncedChecks {
        self.checks
            .iter()
            .filter_map(|check| Some((check.endpoint.clone(), check_announcement::of(check)?)))
            .collect()
    }

    /// Stores a result, and returns true if it is a change. A success has the time at which its attempt began.
    pub(crate) fn record(
        &mut self,
        check: &Arc<EndpointCheck>,
        result: Result<Instant, FailureKind>,
    ) -> bool {
        if !self.contains(check) {
            return false;
        }

        let endpoint = &check.endpoint;
        let showed_copy = self.shows_copy();
        self.passed.retain(|pass| pass.check.endpoint != *endpoint);
        self.passed.extend(result.ok().map(|began| Pass {
            check: check.clone(),
            began,
        }));

        let (state, failure_before) = match result {
            Ok(_) => (CheckState::Passing, self.failures.remove(endpoint)),
            Err(kind) => (
                CheckState::Failing,
                self.failures.insert(endpoint.clone(), kind),
            ),
        };
        let state_before = self.results.insert(endpoint.clone(), state);
        state_before != Some(state)
            || failure_before != result.err()
            || showed_copy != self.shows_copy()
    }

    pub(crate) fn stage(&mut self, at_new_addresses: CheckResults) {
        self.staged = at_new_addresses;
    }

    pub(crate) fn abort(&mut self) {
        self.staged.clear();
    }

    /// Replaces the checks. An endpoint at an unchanged address keeps its result, or lack of one, until its check decides.
    pub(crate) fn commit(&mut self, checks: &[EndpointCheck]) {
        let mut reusable = std::mem::take(&mut self.checks);
        reusable.retain(|old| !self.staged.contains_key(&old.endpoint));
        for check in checks {
            let unchanged = reusable.iter().find(|old| old.as_ref() == check).cloned();
            self.checks
                .push(unchanged.unwrap_or_else(|| Arc::new(check.clone())));
        }

        // A failure at an old address says nothing about the new one.
        self.failures
            .retain(|endpoint, _| !self.staged.contains_key(endpoint));

        self.results.append(&mut self.staged);
        self.results
            .retain(|endpoint, _| checks.iter().any(|check| check.endpoint == *endpoint));
        self.failures
            .retain(|endpoint, _| self.results.contains_key(endpoint));
        self.passed.retain(|pass| self.checks.contains(&pass.check));
    }
}

#[cfg(test)]
mod tests {
    use CheckState::{Failing, Passing};
    use chronik_os::clock::now;

    use super::*;

    #[test]
    fn reload_keeps_the_result_until_the_check_is_removed() {
        let (mut own, check) = passing_web();

        own.commit(&["web=tcp".parse().unwrap()]);
        assert!(own.contains(&check));

        own.commit(&["web=http".parse().unwrap()]);
        own.record(&check, Err(FailureKind::Timeout));
        assert_eq!(own.results(), web(Passing));

        own.commit(&[]);
        assert_eq!(own.results(), CheckResults::new());
    }

    #[test]
    fn success_at_the_old_address_does_not_count_for_the_new_one() {
        let (mut own, check) = passing_web();

        own.stage(web(Failing));
        own.record(&check, Ok(now()));
        assert_eq!(own.results(), web(Failing));

        own.commit(&["web=tcp".parse().unwrap()]);
        own.record(&check, Ok(now()));
        assert_eq!(own.results(), web(Failing));
    }

    #[test]
    fn refused_reload_leaves_no_result() {
        let (mut own, _) = passing_web();

        own.stage(web(Failing));
        own.abort();

        assert_eq!(own.results(), web(Passing));
    }

    #[test]
    fn failure_ends_with_a_success_or_with_its_check() {
        let (mut own, check) = passing_web();

        own.record(&check, Err(FailureKind::Refused));
        assert!(own.record(&check, Err(FailureKind::Timeout)));
        assert_eq!(own.failures()[&check.endpoint], FailureKind::Timeout);

        own.record(&check, Ok(now()));
        assert!(own.failures().is_empty());

        own.record(&check, Err(FailureKind::Refused));
        own.commit(&[]);
        assert!(own.failures().is_empty());
    }

    #[test]
    fn copy_is_shown_only_while_the_declared_check_itself_passes() {
        let (mut own, _) = passing_web();
        assert!(!own.shows_copy());

        own.commit(&["web=http:/ready copy=true".parse().unwrap()]);
        assert!(!own.shows_copy());

        let declared = own.checks()[0].clone();
        assert!(own.record(&declared, Ok(now())));
        assert!(own.shows_copy());

        own.record(&declared, Err(FailureKind::Status(503)));
        assert!(!own.shows_copy());
    }

    #[test]
    fn checks_have_passed_only_since_the_earliest_of_their_attempts() {
        let mut own =
            OwnChecks::new(&["db=tcp copy=true", "web=tcp"].map(|it| it.parse().unwrap()));
        let [db, web] = [0, 1].map(|position| own.checks()[position].clone());
        let earlier = now();
        let later = earlier + std::time::Duration::from_secs(1);

        own.record(&db, Ok(later));
        assert_eq!(own.passed_since(), None);

        own.record(&web, Ok(earlier));
        assert_eq!(own.passed_since(), Some(earlier));
    }

    fn passing_web() -> (OwnChecks, Arc<EndpointCheck>) {
        let mut own = OwnChecks::new(&["web=tcp".parse().unwrap()]);
        let check = own.checks()[0].clone();
        own.record(&check, Ok(now()));
        (own, check)
    }

    fn web(state: CheckState) -> CheckResults {
        [("web".parse().unwrap(), state)].into()
    }
}
