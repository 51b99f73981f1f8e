//! The word on a wait: why it lasts and since when, on standard error for people, and for the service manager as status, with a
//! request for more time.

use std::{
    io,
    pin::pin,
    time::{Duration, Instant, SystemTime},
};

use super::{
    client::ClientError,
    error::CliError,
    output::{Outcome, Output},
};
use crate::{service_manager, shown::shown};

/// Pause while the agent cannot be asked: it may be about to start.
const RETRY: Duration = Duration::from_millis(200);
/// Time after which a reason is told, and between two of them: what ends sooner needs no line.
const TELL_AFTER: Duration = Duration::from_secs(1);
/// Time that the service manager is asked for, again and again: less than its shortest usual limit, and far more than a busy host
/// needs to ask once more.
const MORE_TIME: Duration = Duration::from_secs(30);
const ASK_EVERY: Duration = Duration::from_secs(5);
/// Time that it is asked for at the end of the wait: systemd's own for a start, since the server starts only now.
const TIME_TO_START: Duration = Duration::from_secs(90);

/// A wait for the agent, or for something that it has to say.
pub(super) struct Waiting<'a, 'b> {
    /// The streams of the command that waits.
    pub(super) output: &'a mut Output<'b>,
    timeout: Option<Duration>,
    since: SystemTime,
    began: Instant,
    /// The last reason, and the last one that was told.
    lack: String,
    told: String,
    told_at: Instant,
    asked_at: Option<Instant>,
}

impl<'a, 'b> Waiting<'a, 'b> {
    /// A wait that begins now.
    #[expect(
        clippy::disallowed_methods,
        reason = "a command at the edge: people want to know since when it waits"
    )]
    pub(super) fn new(timeout: Option<Duration>, output: &'a mut Output<'b>) -> Self {
        let (since, began) = (SystemTime::now(), now());
        let lack = "the agent has not answered yet".to_owned();
        Self { output, timeout, since, began, lack, told: String::new(), told_at: began, asked_at: None }
    }

    /// The time that is left; `None` for all of it.
    pub(super) fn left(&self) -> Option<Duration> {
        self.timeout.map(|timeout| timeout.saturating_sub(self.began.elapsed()))
    }

    /// The time that it has lasted.
    pub(super) fn lasts(&self) -> Duration {
        self.began.elapsed()
    }

    /// True once its time is over.
    pub(super) fn is_over(&self) -> bool {
        self.left() == Some(Duration::ZERO)
    }

    /// Notes why it lasts.
    pub(super) fn lacks(&mut self, why: impl Into<String>) {
        self.lack = why.into();
    }

    /// Awaits a step of the wait, and says meanwhile why it lasts.
    pub(super) async fn during<T>(&mut self, step: impl Future<Output = T>) -> T {
        let mut step = pin!(step);
        loop {
            self.tell();
            tokio::select! {
                biased;
                done = &mut step => return done,
                () = tokio::time::sleep(TELL_AFTER) => {}
            }
        }
    }

    /// Asks the agent until it answers: it may be about to start, or to start again.
    ///
    /// # Errors
    /// It refuses, or the time is over.
    pub(super) async fn insist<T>(
        &mut self,
        mut ask: impl AsyncFnMut() -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        loop {
            match self.during(ask()).await {
                Err(error) if error.will_pass() => {
                    self.lacks(error.to_string());
                    if self.is_over() {
                        return Err(error);
                    }
                    let pause = self.left().map_or(RETRY, |left| left.min(RETRY));
                    self.during(tokio::time::sleep(pause)).await;
                }
                answered => return answered,
            }
        }
    }

    fn tell(&mut self) {
        if self.told_at.elapsed() < TELL_AFTER {
            return;
        }
        let since = humantime::format_rfc3339_seconds(crate::snapshot::printable_time(self.since));
        let words = format!("waiting since {since}: {}", shown(&self.lack));
        let is_new = self.lack != self.told;
        if is_new || self.asked_at.is_none_or(|at| at.elapsed() >= ASK_EVERY) {
            service_manager::ask_for_time(&words, MORE_TIME);
            self.asked_at = Some(now());
        }
        if is_new {
            // If nobody reads it, the wait goes on.
            writeln!(self.output.err, "{words}").ok();
            self.told.clone_from(&self.lack);
            self.told_at = now();
        }
    }

    /// Says that the time is over, and what was missing last.
    pub(super) fn time_out(&mut self) -> io::Result<Outcome> {
        let timeout = humantime::format_duration(self.timeout.unwrap_or_default());
        writeln!(self.output.err, "timed out after {timeout}: {}", self.lack)?;
        Ok(Outcome::TimedOut)
    }

    /// Tells the service manager that the server is started now, by this decision.
    pub(super) fn end(&self, decision: &str) {
        service_manager::ask_for_time(&format!("started: {decision}"), TIME_TO_START);
    }
}

/// Ends a wait at SIGTERM or SIGINT where this is the first process of a container: from that one the system keeps every signal that it
/// does not catch. Anywhere else the signal itself ends it, at any moment.
pub(super) async fn unless_stopped(
    wait: impl Future<Output = Result<Outcome, CliError>>,
    interrupt: impl Future<Output = ()>,
) -> Result<Outcome, CliError> {
    if std::process::id() != 1 {
        return wait.await;
    }
    tokio::select! {
        biased;
        done = wait => done,
        () = interrupt => Ok(Outcome::Stopped),
    }
}

#[expect(clippy::disallowed_methods, reason = "a command at the edge: the user's own limit of time")]
fn now() -> Instant {
    Instant::now()
}
