//! Reports the progress of a wait. Prints the reason and start time to standard error, and sends them to systemd with a
//! request to extend the start timeout.

use std::{
    io,
    pin::pin,
    time::{Duration, Instant, SystemTime},
};

use chronik_core::escape::shown;
use chronik_os::{clock::now, systemd};

use super::{Outcome, Output};
use crate::cli::client::ClientError;

/// The delay between retries while the agent is unavailable, for example because it is still starting.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// The delay before the first progress message and between messages, so that short waits print nothing.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// The agent holds a request for up to 3 s while its answer depends on a ballot.
const HELD_REQUEST_TIME: Duration = Duration::from_secs(4);
/// The extra start-up time that a waiting command repeatedly requests from systemd, so that the unit does not time out
/// during the wait. It is below systemd's shortest usual timeout, and far longer than a busy host needs to repeat the
/// request.
const SYSTEMD_EXTENSION: Duration = Duration::from_secs(30);
const SYSTEMD_EXTENSION_INTERVAL: Duration = Duration::from_secs(5);
/// The extra start-up time that is requested from systemd just before the server is launched. It equals systemd's
/// default start timeout, so the server gets the usual time however long the wait before it was.
const SERVER_START_TIMEOUT: Duration = Duration::from_secs(90);
/// The same for a new member, which may be ready only once it has copied the data. The agents remove one that is stuck.
const JOIN_TIMEOUT: Duration = Duration::from_secs(3600);

/// Tracks the timeout of a command that is waiting for the agent or for a condition, and prints why it is waiting.
pub(crate) struct WaitProgress<'a, 'b> {
    /// The output streams of the waiting command.
    pub(crate) output: &'a mut Output<'b>,
    /// True while [`Self::retry`] returns the first error, because the caller can do without the agent.
    pub(crate) fails_fast: bool,
    timeout: Option<Duration>,
    since: SystemTime,
    started_at: Instant,
    /// The current reason for waiting.
    reason: String,
    printed_reason: String,
    printed_at: Instant,
    extended_at: Option<Instant>,
}

impl<'a, 'b> WaitProgress<'a, 'b> {
    /// Starts a wait with an optional timeout.
    #[expect(
        clippy::disallowed_methods,
        reason = "the CLI is outside the sans-IO core"
    )]
    pub(crate) fn new(timeout: Option<Duration>, output: &'a mut Output<'b>) -> Self {
        let since = SystemTime::now();
        let started_at = now();
        let reason = "the agent has not answered yet".to_owned();
        Self {
            output,
            fails_fast: false,
            timeout,
            since,
            started_at,
            reason,
            printed_reason: String::new(),
            printed_at: started_at,
            extended_at: None,
        }
    }

    /// Returns the remaining time, or `None` if there is no timeout.
    pub(crate) fn remaining(&self) -> Option<Duration> {
        self.timeout
            .map(|timeout| timeout.saturating_sub(self.started_at.elapsed()))
    }

    /// Returns the time elapsed since the wait began.
    pub(crate) fn elapsed(&self) -> Duration {
        self.started_at.elapsed()
    }

    /// Returns true once the timeout has expired.
    pub(crate) fn is_expired(&self) -> bool {
        self.remaining() == Some(Duration::ZERO)
    }

    /// Sets the current reason for waiting.
    pub(crate) fn set_reason(&mut self, why: impl Into<String>) {
        self.reason = why.into();
    }

    /// Prints a message, and keeps going even if standard error is closed.
    pub(crate) fn note(&mut self, message: &str) {
        writeln!(self.output.err, "{}", shown(message)).ok();
    }

    /// Awaits `step`, printing the reason for waiting in the meantime.
    pub(crate) async fn report_during<T>(&mut self, step: impl Future<Output = T>) -> T {
        let mut step = pin!(step);
        loop {
            self.report_progress();
            tokio::select! {
                biased;
                done = &mut step => return done,
                () = tokio::time::sleep(PROGRESS_INTERVAL) => {}
            }
        }
    }

    /// Awaits a `request` that the agent may hold back. The last reason is probably outdated if it does, so nothing is
    /// printed unless the response is overdue.
    pub(crate) async fn report_if_overdue<T>(&mut self, request: impl Future<Output = T>) -> T {
        let mut request = pin!(request);
        match tokio::time::timeout(HELD_REQUEST_TIME, &mut request).await {
            Ok(response) => response,
            Err(_overdue) => self.report_during(request).await,
        }
    }

    /// Retries a request until the agent responds, since it may be starting or restarting.
    ///
    /// # Errors
    /// Fails if the error is not temporary, the timeout has expired, or `fails_fast` is set.
    pub(crate) async fn retry<T>(
        &mut self,
        mut request: impl AsyncFnMut() -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        loop {
            let error = match self.report_during(request()).await {
                Err(error) if error.is_transient() => error,
                result => return result,
            };

            self.set_reason(error.to_string());
            if self.fails_fast || self.is_expired() {
                return Err(error);
            }

            let pause = self
                .remaining()
                .map_or(RETRY_INTERVAL, |left| left.min(RETRY_INTERVAL));
            self.report_during(tokio::time::sleep(pause)).await;
        }
    }

    /// Prints the reason for waiting if it has changed, and keeps extending systemd's start timeout.
    fn report_progress(&mut self) {
        // This keeps a short wait silent, and limits how often a changing reason is printed.
        if self.printed_at.elapsed() < PROGRESS_INTERVAL {
            return;
        }

        let since =
            humantime::format_rfc3339_seconds(chronik_node::snapshot::printable_time(self.since));
        let message = format!("waiting since {since}: {}", shown(&self.reason));
        let is_new = self.reason != self.printed_reason;

        let is_extension_due = self
            .extended_at
            .is_none_or(|at| at.elapsed() >= SYSTEMD_EXTENSION_INTERVAL);
        if is_new || is_extension_due {
            systemd::ask_for_time(&message, SYSTEMD_EXTENSION);
            self.extended_at = Some(now());
        }

        if is_new {
            // Keep waiting even if standard error is closed.
            writeln!(self.output.err, "{message}").ok();
            self.printed_reason.clone_from(&self.reason);
            self.printed_at = now();
        }
    }

    /// Prints a timeout message with the last reason for waiting.
    pub(crate) fn report_timeout(&mut self) -> io::Result<Outcome> {
        let timeout = humantime::format_duration(self.timeout.unwrap_or_default());
        writeln!(
            self.output.err,
            "timed out after {timeout}: {}",
            self.reason
        )?;
        Ok(Outcome::TimedOut)
    }

    /// Tells systemd that the server is about to start, and extends the unit's start timeout. `decision` is the name of
    /// the bootstrap decision, which is shown in the unit's status.
    pub(crate) fn notify_starting(&self, decision: &str, is_joining: bool) {
        let time = if is_joining {
            JOIN_TIMEOUT
        } else {
            SERVER_START_TIMEOUT
        };
        systemd::ask_for_time(&format!("started: {decision}"), time);
    }
}
