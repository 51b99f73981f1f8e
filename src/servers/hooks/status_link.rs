//! Connects the driver of `--server api` to the server's status reports.
//!
//! The agent holds each report's call open, and answers it when it has a step or needs a newer report. It thus polls a
//! server that it never connects to, and a call that is abandoned reveals a crash at once.

use std::time::Duration;

use tokio::{
    sync::{oneshot, watch},
    time::{Instant, sleep, sleep_until, timeout, timeout_at},
};

use super::contract::{ServerStatus, ServerStep};
use crate::{driver::SERVER_POLL_TIMEOUT, error::Fault};

/// The longest time for which a call is held. It exceeds the interval between polls.
const MAX_HOLD: Duration = Duration::from_secs(3);
/// The age up to which a report counts as the server's present state.
const FRESH: Duration = Duration::from_millis(100);
/// Time in which a running server finds a restarted agent. It retries every second.
const FIRST_CALL_GRACE: Duration = Duration::from_secs(3);
/// Time in which a server may call again after its connection has closed.
const RECONNECT_GRACE: Duration = Duration::from_millis(300);
/// Time for which the agents must count a server as removed before it receives `stop`. A restarted agent needs a few
/// seconds to hear from the leader that its server is a learner.
const STOP_DELAY: Duration = Duration::from_secs(10);

/// The reason why a status report was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StatusRefused {
    /// The agent does not take status reports.
    #[error("this agent takes no status reports: start it with --server api")]
    NotEnabled,
    /// The report is invalid.
    #[error("{0}")]
    Invalid(String),
}

/// The meeting point of the server's calls and the driver.
#[derive(Debug, Clone, Default)]
pub struct StatusLink(watch::Sender<State>);

#[derive(Debug, Default)]
struct State {
    /// The number of calls so far, which is also the number of the latest one.
    calls: u64,
    /// The call that is waiting for an answer.
    held: Option<Call>,
    connection: Connection,
    removed_since: Option<Instant>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Connection {
    /// The agent has just started, and a running server has yet to retry its call.
    #[default]
    Expected,
    /// The server has not called in time.
    Silent,
    Open,
    /// The server has abandoned its last call, or was told to stop.
    Closed,
}

#[derive(Debug)]
struct Call {
    status: ServerStatus,
    at: Instant,
    reply: oneshot::Sender<Option<ServerStep>>,
}

/// Records how a call ended, even if its future is dropped.
struct CallGuard<'a> {
    link: &'a StatusLink,
    number: u64,
    state_on_drop: Connection,
}

impl Drop for CallGuard<'_> {
    fn drop(&mut self) {
        self.link.0.send_modify(|state| {
            let is_latest_call = state.calls == self.number;
            if is_latest_call {
                state.held = None;
                state.connection = self.state_on_drop;
            }
        });
    }
}

impl StatusLink {
    /// Takes a report, and returns when there is a step or the next report is due. `is_removed` is true if the local
    /// agent finds that the server has data but is not a member, as after a removal.
    pub async fn report(
        &self,
        status: ServerStatus,
        is_removed: bool,
    ) -> Result<Option<ServerStep>, StatusRefused> {
        status.check().map_err(StatusRefused::Invalid)?;

        let stop = ServerStep::stop(&status);

        // The guard is dropped when this function returns or its future is dropped. It then sets the connection's
        // state, unless a newer call has arrived.
        let at = now();
        let (reply, answer) = oneshot::channel();
        let mut guard = self.hold(Call { status, at, reply }, is_removed);

        let step = match timeout(MAX_HOLD, answer).await {
            Ok(Ok(step)) => step,
            // The call has timed out, or a newer call has displaced it. A displaced call also waits for the full time,
            // because two callers would otherwise displace each other in a busy loop.
            Ok(Err(_)) | Err(_) => {
                sleep_until(at + MAX_HOLD).await;
                None
            }
        };

        // A server that has counted as removed for `STOP_DELAY` is told to stop, unless the driver has a step for it.
        let removed_since = self.0.borrow().removed_since;
        let is_stop_due = removed_since.is_some_and(|since| at >= since + STOP_DELAY);
        if step.is_none() && is_stop_due {
            // The guard marks the connection as closed, because the server is told to stop.
            self.0.send_modify(|state| state.removed_since = None);
            return Ok(Some(stop));
        }

        guard.state_on_drop = Connection::Open;
        Ok(step)
    }

    /// Holds `call` for the driver to answer, in place of any earlier one, and notes since when the server has counted as
    /// removed. On drop, the returned guard discards the call and sets the connection to its `state_on_drop`, which
    /// starts as closed. It does neither if a newer call has arrived.
    fn hold(&self, call: Call, counts_as_removed: bool) -> CallGuard<'_> {
        let at = call.at;
        let mut guard = CallGuard {
            link: self,
            number: 0,
            state_on_drop: Connection::Closed,
        };
        self.0.send_modify(|state| {
            state.calls += 1;
            guard.number = state.calls;
            state.held = Some(call);
            state.connection = Connection::Open;

            if !counts_as_removed {
                state.removed_since = None;
            } else if state.removed_since.is_none() {
                state.removed_since = Some(at);
            }
        });
        guard
    }

    /// Answers a report with `stop` at once.
    pub fn stop(&self, status: &ServerStatus) -> ServerStep {
        self.0.send_modify(|state| {
            state.connection = Connection::Closed;
            state.removed_since = None;
        });
        ServerStep::stop(status)
    }

    /// Returns true if the server has abandoned its last call, or was told to stop.
    pub fn is_closed(&self) -> bool {
        self.0.borrow().connection == Connection::Closed
    }

    /// Returns the server's present state, after asking for a new report if the held one is stale. A newly started
    /// agent first waits up to `FIRST_CALL_GRACE` for the server to find it. A server that does not call in time is
    /// marked as silent, so that later polls fail quickly.
    pub(super) async fn status(&self) -> Result<ServerStatus, Fault> {
        let mut states = self.0.subscribe();
        let first_call = states.wait_for(|state| state.connection != Connection::Expected);
        let has_timed_out = timeout(FIRST_CALL_GRACE, first_call).await.is_err();
        if has_timed_out {
            self.mark_silent();
        }

        // Answering a stale report makes the server send a new one.
        self.answer_if(|call| call.at.elapsed() >= FRESH, None);

        let report = self.next_report(SERVER_POLL_TIMEOUT).await;
        if matches!(report, Err(Fault::Silent(_))) {
            self.mark_silent();
        }
        report
    }

    fn mark_silent(&self) {
        self.0
            .send_modify(|state| state.connection = Connection::Silent);
    }

    /// Gives `step` to the server, but only in response to a report of the configuration that it was planned for. Then
    /// waits for a report that shows the result.
    pub(super) async fn apply(
        &self,
        step: &ServerStep,
        planned_for: &ServerStatus,
        within: Duration,
    ) -> Result<(), Fault> {
        // Fetching the status makes sure that the held call, which the step will answer, has a current report.
        self.status().await?;
        let is_delivered = self.answer_if(
            |call| call.status.has_configuration_of(planned_for),
            Some(step),
        );
        if !is_delivered {
            return Err(Fault::refused("its leader or members have just changed"));
        }

        let deadline = now() + within;
        let outcome = timeout_at(deadline, self.wait_until_done(step, within)).await;
        outcome.unwrap_or_else(|_| {
            let within = humantime::format_duration(within);
            Err(Fault::Refused(format!(
                "its reports show no result after --server-timeout {within}"
            )))
        })
    }

    /// Asks for reports, each due `within` this time, until one shows the result of `step` or an error.
    async fn wait_until_done(&self, step: &ServerStep, within: Duration) -> Result<(), Fault> {
        loop {
            let status = self.next_report(within).await?;
            if let Some(error) = &status.error {
                return Err(Fault::refused(error));
            }
            if step.is_done(&status) {
                return Ok(());
            }

            sleep(FRESH).await;
            self.answer_if(|_| true, None);
        }
    }

    /// Answers the held call if it passes `test`. Returns true if it did.
    fn answer_if(&self, test: impl FnOnce(&mut Call) -> bool, step: Option<&ServerStep>) -> bool {
        self.0.send_if_modified(|state| {
            let Some(call) = state.held.take_if(test) else {
                return false;
            };
            call.reply.send(step.cloned()).is_ok()
        })
    }

    /// Returns the report of the held call, after waiting for one if necessary.
    async fn next_report(&self, within: Duration) -> Result<ServerStatus, Fault> {
        let mut states = self.0.subscribe();

        // A connected server has `within` to call again.
        let call_or_disconnect =
            states.wait_for(|state| state.held.is_some() || state.connection != Connection::Open);
        let has_timed_out = timeout(within, call_or_disconnect).await.is_err();
        if has_timed_out {
            return Err(Fault::Silent(within));
        }

        // A call is now held, or the server is not connected. In the second case it has only a short grace period.
        let next_call = states.wait_for(|state| state.held.is_some());
        if let Ok(Ok(state)) = timeout(RECONNECT_GRACE, next_call).await
            && let Some(call) = &state.held
        {
            return Ok(call.status.clone());
        }
        Err(Fault::Unreachable("it sends no status reports".to_owned()))
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "drivers are outside the sans-IO core"
)]
pub(super) fn now() -> Instant {
    Instant::now()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hooks::contract::{ReportedMember, StepAction};

    const WITHIN: Duration = Duration::from_secs(3);

    fn status(leader: &str, members: &str) -> ServerStatus {
        let members = members
            .chars()
            .map(|id| ReportedMember::new(id, format!("{id}:1")));
        ServerStatus {
            leader: Some(leader.to_owned()),
            ..ServerStatus::new("a", members)
        }
    }

    /// Removes `c`, planned for three members under `a`. Returns the result, and how often the server got the step.
    async fn remove(before: ServerStatus, after: ServerStatus) -> (Result<(), Fault>, usize) {
        let (link, planned_for, mut steps) = (StatusLink::default(), status("a", "abc"), 0);
        let step = ServerStep::new(
            StepAction::Remove,
            ReportedMember::new("c", "c:1"),
            &planned_for,
        );
        let server = async {
            loop {
                let status = if steps == 0 { &before } else { &after };
                steps += link
                    .report(status.clone(), false)
                    .await
                    .unwrap()
                    .iter()
                    .count();
            }
        };
        let result = tokio::select! {
            result = link.apply(&step, &planned_for, WITHIN) => result,
            result = server => result,
        };
        (result, steps)
    }

    #[tokio::test]
    async fn step_is_given_only_for_its_configuration() {
        assert_eq!(
            remove(status("a", "cba"), status("a", "ab")).await,
            (Ok(()), 1)
        );
        let mut demoted = status("a", "abc");
        demoted.members[1].votes = false;
        for changed in [
            status("b", "abc"),
            status("a", "ac"),
            status("a", "abcd"),
            demoted,
        ] {
            assert!(matches!(
                remove(changed.clone(), changed).await,
                (Err(Fault::Refused(_)), 0)
            ));
        }
    }

    #[tokio::test]
    async fn step_fails_on_an_error_or_without_a_result() {
        let failed = ServerStatus {
            error: Some("disk full".to_owned()),
            ..status("a", "abc")
        };
        assert_eq!(
            remove(status("a", "abc"), failed).await,
            (Err(Fault::refused("disk full")), 1)
        );
        let (result, steps) = remove(status("a", "abc"), status("a", "abc")).await;
        assert!(
            result
                .unwrap_err()
                .to_string()
                .contains("--server-timeout 3s")
        );
        assert_eq!(steps, 1);
    }

    #[tokio::test]
    async fn first_poll_waits_for_the_server_to_retry() {
        let link = StatusLink::default();
        let started = now();
        assert!(matches!(link.status().await, Err(Fault::Unreachable(_))));
        assert!(started.elapsed() >= FIRST_CALL_GRACE);
    }

    #[tokio::test]
    async fn only_an_abandoned_call_closes_the_link() {
        let link = StatusLink::default();
        assert_eq!(link.report(status("a", "a"), false).await, Ok(None));
        assert!(matches!(link.status().await, Err(Fault::Silent(_))) && !link.is_closed());
        timeout(FRESH, link.report(status("a", "a"), false))
            .await
            .unwrap_err();
        assert!(matches!(link.status().await, Err(Fault::Unreachable(_))) && link.is_closed());
    }

    #[tokio::test]
    async fn server_is_stopped_only_after_a_lasting_removal() {
        let link = StatusLink::default();
        for (seconds, is_removed, action) in [
            (0, true, None),
            (10, false, None),
            (10, true, Some(StepAction::Stop)),
        ] {
            link.0
                .send_modify(|it| it.removed_since = Some(now() - Duration::from_secs(seconds)));
            let poll = async { link.answer_if(|_| true, None) };
            let (step, _) = tokio::join!(link.report(status("b", "ab"), is_removed), poll);
            assert_eq!(step.unwrap().map(|it| it.action), action);
        }
    }

    #[test]
    fn learner_with_a_leader_counts_as_removed_only_once_that_is_confirmed() {
        let mut report = status("b", "ab");
        let is_confirmed = true;
        assert!(!report.refutes_removal(!is_confirmed), "a voter");

        report.members[0].votes = false;
        assert!(report.refutes_removal(!is_confirmed));
        assert!(!report.refutes_removal(is_confirmed));

        report.joins_itself = true;
        assert!(report.refutes_removal(is_confirmed));

        report.leader = None;
        assert!(!report.refutes_removal(!is_confirmed));
    }
}
