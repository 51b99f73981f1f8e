//! Checks the steps of a scenario. A failed check is an error instead of a panic, because a mutant is expected to fail.

use std::{fmt::Debug, time::Duration};

use chronik_rules::{planner::Health, status::Code};

use crate::world::{HostIndex, deployment::Deployment};

/// The error says which expectation failed.
pub(super) type Checked = Result<(), String>;

pub(super) fn ensure(holds: bool, expectation: &str) -> Checked {
    if !holds {
        return Err(format!("expected that {expectation}"));
    }
    Ok(())
}

pub(super) fn ensure_eq<T: Debug + PartialEq<U>, U: Debug>(
    actual: T,
    expected: U,
    subject: &str,
) -> Checked {
    if actual != expected {
        return Err(format!(
            "{subject}: expected {expected:?}, found {actual:?}"
        ));
    }
    Ok(())
}

impl Deployment {
    /// Runs until `event` has happened, which must be within `limit`.
    pub(super) fn expect_within(
        &mut self,
        limit: Duration,
        event: &str,
        has_happened: impl Fn(&mut Self) -> bool,
    ) -> Checked {
        match self.run_until(limit, has_happened) {
            Some(_) => Ok(()),
            None => Err(format!("expected within {limit:?}: {event}")),
        }
    }

    /// Runs for `time`, during which `event` must not happen.
    pub(super) fn expect_never(
        &mut self,
        time: Duration,
        event: &str,
        has_happened: impl Fn(&mut Self) -> bool,
    ) -> Checked {
        match self.run_until(time, has_happened) {
            Some(elapsed) => Err(format!("unexpected after {elapsed:?}: {event}")),
            None => Ok(()),
        }
    }

    /// Runs until these hosts, in ascending order, are the voters and all of them work.
    pub(super) fn expect_voters(&mut self, voters: &[HostIndex], limit: Duration) -> Checked {
        let event = format!("the voters are {voters:?}, and all work");
        self.expect_within(limit, &event, |run| {
            run.voters() == voters && run.working_voters() == voters
        })
    }

    pub(super) fn expect_voters_unchanged_for(&mut self, time: Duration) -> Checked {
        let before = self.oracle.changes.len();
        self.expect_never(time, "the voters change", |run| {
            run.oracle.changes.len() > before
        })
    }

    /// Checks the health of the cluster, as the agent on `host` reports it.
    pub(super) fn expect_health(&mut self, host: HostIndex, expected: Health) -> Checked {
        let health = self.status(host).map(|(status, _)| status.health);
        ensure_eq(health, Some(expected), &format!("the health on n{host}"))
    }

    /// Returns true if the status on every host has a problem with this code, whose message contains `text`.
    pub(super) fn all_report(&mut self, code: &Code, text: &str) -> bool {
        let hosts = self.hosts_with_agent();
        hosts.into_iter().all(|host| self.reports(host, code, text))
    }

    /// Returns true if the status on no host has a problem with this code.
    pub(super) fn none_reports(&mut self, code: &Code) -> bool {
        let hosts = self.hosts_with_agent();
        !hosts.into_iter().any(|host| self.reports(host, code, ""))
    }

    fn reports(&mut self, host: HostIndex, code: &Code, text: &str) -> bool {
        let mut problems = self.assess(host).problems.into_iter();
        problems.any(|problem| problem.code == *code && problem.message.contains(text))
    }

    pub(super) fn expect_no_violation(&self) -> Checked {
        match self.oracle.violations.values().next() {
            Some(violation) => Err(violation.clone()),
            None => Ok(()),
        }
    }
}
