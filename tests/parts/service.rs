//! Restarts a program whenever it exits, as systemd does with the units in `deploy`.

use std::{
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
        mpsc::{RecvTimeoutError, Sender, channel},
    },
    thread::JoinHandle,
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};

use super::site::PATIENCE;
use crate::awaiting::within;

/// Delay before a restart: the `RestartSec` of those units.
const REST: Duration = Duration::from_secs(1);

/// A supervised program.
pub(super) struct Service {
    /// The id of the current process.
    process: Arc<AtomicU32>,
    ends: Sender<()>,
    keeper: JoinHandle<()>,
}

impl Service {
    pub(super) fn start(mut command: Command) -> Self {
        let mut child = command.spawn().unwrap();
        let process = Arc::new(AtomicU32::new(child.id()));
        let (ends, end) = channel();
        let present = process.clone();
        let keeper = std::thread::spawn(move || {
            loop {
                child.wait().unwrap();
                if end.recv_timeout(REST) != Err(RecvTimeoutError::Timeout) {
                    return;
                }
                child = command.spawn().unwrap();
                present.store(child.id(), Ordering::Relaxed);
            }
        });
        Self { process, ends, keeper }
    }

    /// Returns the id of the current process, which changes with each restart.
    pub(super) fn process(&self) -> u32 {
        self.process.load(Ordering::Relaxed)
    }

    /// Stops the program with this signal, and does not restart it.
    pub(super) fn end(self, signal: Signal) {
        self.ends.send(()).ok();
        let mut told = None;
        within(PATIENCE, || {
            // It may have been started once more in between.
            let process = Some(self.process());
            if told != process {
                let id = process.and_then(|id| Pid::from_raw(id.try_into().ok()?)).unwrap();
                kill_process(id, signal).ok();
                told = process;
            }
            if self.keeper.is_finished() { Ok(()) } else { Err(format!("{process:?} goes on")) }
        });
    }
}
