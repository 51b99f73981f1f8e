//! Wakes the event loop at a deadline, using a kernel timerfd. Tokio's timers cause one extra wake-up for each deadline
//! more than 64 ms away, and another for each deadline that is moved earlier. Those would be half of an idle agent's
//! wake-ups; a timerfd fires only once.

use std::{
    future::pending,
    io,
    os::fd::OwnedFd,
    time::{Duration, Instant},
};

use chronik_os::fd_limit::register_readable;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
use tokio::io::unix::AsyncFd;

/// A resettable timer: a timerfd, or a Tokio timer if no file descriptor is available.
#[derive(Debug)]
pub(crate) struct DeadlineTimer {
    timer: Option<AsyncFd<OwnedFd>>,
    /// The deadline that the timerfd is currently set to.
    armed_for: Option<Instant>,
}

impl DeadlineTimer {
    pub(crate) fn new() -> Self {
        let timer = kernel_timer()
            .inspect_err(|error| tracing::debug!(%error, "cannot create a kernel timer"));
        Self {
            timer: timer.ok(),
            armed_for: None,
        }
    }

    /// Waits until `at`; may return early. Cancel-safe: after the future is dropped, it may be called with any other
    /// deadline. An early return comes from the expiry of an earlier, cancelled wait. A Tokio timer is used if there is
    /// no timerfd, or if it cannot be set.
    pub(crate) async fn wait(&mut self, at: Instant, now: Instant) {
        let remaining = at.saturating_duration_since(now);
        let Some(timer) = &self.timer else {
            return tokio::time::sleep(remaining).await;
        };
        if remaining.is_zero() {
            return;
        }

        if self.armed_for != Some(at) {
            let armed = arm(timer, remaining);
            if armed.is_err() {
                return tokio::time::sleep(remaining).await;
            }
            self.armed_for = Some(at);
        }

        match timer.readable().await {
            // The timer is set again before the next wait, so its expiry count does not need to be read.
            Ok(mut guard) => guard.clear_ready(),
            // The runtime is being shut down.
            Err(_) => pending().await,
        }
        self.armed_for = None;
    }
}

fn kernel_timer() -> io::Result<AsyncFd<OwnedFd>> {
    let timer = timerfd_create(
        TimerfdClockId::Monotonic,
        TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC,
    )?;
    register_readable(timer)
}

/// Sets the timer to fire once, after `wait`.
fn arm(timer: &AsyncFd<OwnedFd>, wait: Duration) -> io::Result<()> {
    let once = Itimerspec {
        it_interval: Timespec::default(),
        it_value: timespec(wait)?,
    };
    timerfd_settime(timer, TimerfdTimerFlags::empty(), &once)?;
    Ok(())
}

fn timespec(wait: Duration) -> io::Result<Timespec> {
    Timespec::try_from(wait).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use chronik_os::clock::now;

    use super::*;

    #[tokio::test]
    async fn wakes_at_most_recently_set_deadline() {
        const MS: Duration = Duration::from_millis(1);
        let without_timerfd = DeadlineTimer {
            timer: None,
            armed_for: None,
        };

        for (kind, mut timer) in [
            ("timerfd", DeadlineTimer::new()),
            ("fallback", without_timerfd),
        ] {
            let deadline = now() + 20 * MS;
            timer.wait(deadline, now()).await;
            assert!(now() >= deadline, "{kind}: fired early");

            // Set a distant deadline, and stop waiting for it.
            let start = now();
            let distant = start + 10_000 * MS;
            let well_before_distant = distant - 1_000 * MS;
            let cancelled = tokio::time::timeout(20 * MS, timer.wait(distant, now())).await;
            assert!(cancelled.is_err(), "{kind}: fired early");

            // A sooner deadline replaces it.
            let sooner = start + 40 * MS;
            timer.wait(sooner, now()).await;
            assert!(now() >= sooner, "{kind}: fired early");
            assert!(now() < well_before_distant, "{kind}: fired late");

            // A deadline in the past does not block.
            let already_past = start + 10 * MS;
            timer.wait(already_past, now()).await;
            assert!(now() < well_before_distant, "{kind}: fired late");
        }
    }
}
