//! Sends status notifications to systemd, or another service manager that sets `NOTIFY_SOCKET` (sd_notify(3)):
//! `READY=1` once the sockets are bound and the API responds, `STOPPING=1` when leaving, and `WATCHDOG=1` while the
//! event loop is not stalled. A command that is waiting to start a server sends `STATUS=` and `EXTEND_TIMEOUT_USEC=`.

use std::{path::Path, time::Duration};

use sd_notify::NotifyState;

/// The shortest systemd watchdog timeout that the agent supports. Two keep-alives must fit into the timeout, and the
/// event loop sends one per second through [`ServiceManager::tell`].
const MIN_WATCHDOG_PERIOD: Duration = Duration::from_secs(2);

/// Sends the service manager a status text that says what startup is waiting for, and extends the startup timeout.
pub fn ask_for_time(status: &str, time: Duration) {
    let time = u32::try_from(time.as_micros()).unwrap_or(u32::MAX);
    // Nothing can be done if the service manager is gone. Without `NOTIFY_SOCKET` this sends nothing.
    sd_notify::notify(&[
        NotifyState::ExtendTimeoutUsec(time),
        NotifyState::Status(status),
    ])
    .ok();
}

/// Extends the timeout of a start or a stop that is making progress. Leaves a watchdog alone, which systemd would extend too.
pub fn extend_timeout(time: Duration) {
    if sd_notify::watchdog_enabled().is_none() {
        let time = u32::try_from(time.as_micros()).unwrap_or(u32::MAX);
        sd_notify::notify(&[NotifyState::ExtendTimeoutUsec(time)]).ok();
    }
}

/// Sends a watchdog keep-alive in place of an event loop that is late, if the service manager expects them.
pub(crate) fn keep_alive() {
    if sd_notify::watchdog_enabled().is_some() {
        sd_notify::notify(&[NotifyState::Watchdog]).ok();
    }
}

/// Returns true if this process is a service whose `StateDirectory=` is `dir`. Other variables of systemd, such as
/// `INVOCATION_ID`, also reach the commands in a desktop's terminal.
pub fn manages_state_dir(dir: &Path) -> bool {
    std::env::var_os("STATE_DIRECTORY").is_some_and(|managed| managed == dir)
}

/// Returns true if this process is a service with a `StateDirectory=`, as the agent's unit has.
pub fn is_service() -> bool {
    std::env::var_os("STATE_DIRECTORY").is_some()
}

/// A client for notifying this process's service manager, if it has one.
#[derive(Debug, Default)]
pub struct ServiceManager {
    /// False if the agent is embedded in another program.
    is_enabled: bool,
    /// True if the service manager expects watchdog keep-alives.
    watchdog: bool,
    last_sent: NotifiedState,
}

/// The last state that was sent.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum NotifiedState {
    #[default]
    Nothing,
    Ready,
    Stopping,
}

/// The agent's lifecycle stage, as reported to the service manager.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// The sockets are bound and the API is responding.
    Running,
    /// The agent is leaving the cluster, and the process will exit.
    Stopping,
}

impl ServiceManager {
    /// Creates a client for the service manager named in the environment. An embedded agent must not send notifications
    /// for its host program, so it uses `Default` instead, which sends nothing.
    pub fn of_this_process() -> Self {
        let watchdog = sd_notify::watchdog_enabled();
        if let Some(period) = watchdog.filter(|period| *period < MIN_WATCHDOG_PERIOD) {
            tracing::warn!(
                ?period, least = ?MIN_WATCHDOG_PERIOD,
                "the watchdog timeout is too short; raise WatchdogSec"
            );
        }
        Self {
            is_enabled: true,
            watchdog: watchdog.is_some(),
            last_sent: NotifiedState::Nothing,
        }
    }

    /// Sends the stage if it has changed, and a watchdog keep-alive if enabled. The event loop calls this about once a
    /// second.
    pub fn tell(&mut self, stage: Stage) {
        if !self.is_enabled {
            return;
        }

        let (state, notification) = match stage {
            Stage::Running => (NotifiedState::Ready, NotifyState::Ready),
            Stage::Stopping => (NotifiedState::Stopping, NotifyState::Stopping),
        };
        let mut notifications = Vec::with_capacity(2);
        if self.last_sent != state {
            notifications.push(notification);
            self.last_sent = state;
        }
        if self.watchdog {
            notifications.push(NotifyState::Watchdog);
        }
        if notifications.is_empty() {
            return;
        }

        // Without a `NOTIFY_SOCKET` this sends nothing, and succeeds.
        if let Err(error) = sd_notify::notify(&notifications) {
            tracing::warn!(%error, "cannot notify the service manager");
        }
    }
}
