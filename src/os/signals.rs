//! Handles signals: the first SIGTERM or SIGINT requests a graceful shutdown, the second an immediate one, and SIGHUP a
//! reload.

use std::{
    io,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    time::sleep,
};

/// Window in which repeated signals count as one stop request. `timeout`, wrappers that forward Ctrl-C, and some
/// supervisors signal both the process and its group within a few milliseconds. A person who presses Ctrl-C twice takes
/// longer.
const DUPLICATE_SIGNAL_WINDOW: Duration = Duration::from_millis(300);

/// True once the program handles SIGTERM and SIGINT itself. Like a signal's handler, this applies to the whole process,
/// and is never undone.
static HANDLES_STOP: AtomicBool = AtomicBool::new(false);

/// Starts listening for a signal, which then no longer ends the process.
///
/// # Errors
/// Fails if the handler cannot be installed.
pub fn listen(kind: SignalKind) -> io::Result<Signal> {
    let listener = signal(kind)?;
    if [SignalKind::terminate(), SignalKind::interrupt()].contains(&kind) {
        HANDLES_STOP.store(true, Ordering::SeqCst);
    }
    Ok(listener)
}

/// Returns a future that completes on a SIGTERM or SIGINT for which nothing has called [`listen`]. Such a signal ends
/// any process except PID 1, which must exit by itself.
///
/// # Errors
/// Fails if a handler cannot be installed.
pub fn unhandled_stop() -> io::Result<impl Future<Output = ()>> {
    let mut signals = Signals {
        terminate: signal(SignalKind::terminate())?,
        interrupt: signal(SignalKind::interrupt())?,
    };

    Ok(async move {
        signals.next().await;
        if HANDLES_STOP.load(Ordering::SeqCst) {
            std::future::pending::<()>().await;
        }
    })
}

/// A listener for SIGTERM and SIGINT, active from its creation.
#[derive(Debug)]
pub struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    /// Installs handlers for SIGTERM, SIGINT and SIGHUP.
    ///
    /// # Errors
    /// Fails if a handler cannot be installed.
    pub fn catch() -> io::Result<Self> {
        // By default SIGHUP would end the process; once caught it does not, even if nothing listens to it.
        let _hangup = signal(SignalKind::hangup())?;
        Ok(Self {
            terminate: listen(SignalKind::terminate())?,
            interrupt: listen(SignalKind::interrupt())?,
        })
    }

    /// Waits for a second stop request, ignoring duplicates that arrive just after the first signal.
    pub async fn next_stop(&mut self) {
        let duplicate_window = sleep(DUPLICATE_SIGNAL_WINDOW);
        tokio::pin!(duplicate_window);
        loop {
            tokio::select! {
                () = &mut duplicate_window => break,
                () = self.next() => {}
            }
        }
        self.next().await;
    }

    /// Completes at the next SIGTERM or SIGINT.
    pub async fn next(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}

/// A SIGHUP listener for a task that reloads something.
#[derive(Debug)]
pub struct SighupListener(Option<Signal>);

impl SighupListener {
    /// Starts listening for SIGHUP. On failure, logs a warning that includes `fallback`, the remaining way to reload.
    pub fn catch(fallback: &str) -> Self {
        let caught = signal(SignalKind::hangup());
        Self(
            caught
                .inspect_err(|error| tracing::warn!(%error, "SIGHUP cannot be caught; {fallback}"))
                .ok(),
        )
    }

    /// Completes at the next SIGHUP.
    pub async fn next(&mut self) {
        match &mut self.0 {
            Some(hangups) => _ = hangups.recv().await,
            None => std::future::pending().await,
        }
    }
}

/// Completes on SIGINT or SIGTERM. The handlers are installed on the first poll, so a command that never polls this
/// future is killed by either signal.
pub async fn interrupted() {
    let terminate = listen(SignalKind::terminate());
    let interrupt = listen(SignalKind::interrupt());
    let Ok(mut terminate) = terminate else {
        return std::future::pending().await;
    };
    let Ok(mut interrupt) = interrupt else {
        return std::future::pending().await;
    };

    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
}
