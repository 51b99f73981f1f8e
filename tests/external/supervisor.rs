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

use super::documented_cluster::TIMEOUT;
use crate::support::wait::poll_until;

/// Delay before a restart: the `RestartSec` of those units.
const RESTART_DELAY: Duration = Duration::from_secs(1);

/// A supervised program.
pub(super) struct SupervisedService {
    /// The id of the current process.
    pid: Arc<AtomicU32>,
    stop_sender: Sender<()>,
    supervisor: JoinHandle<()>,
}

impl SupervisedService {
    pub(super) fn start(mut command: Command) -> Self {
        let mut child = command.spawn().unwrap();
        let process = Arc::new(AtomicU32::new(child.id()));
        let (stop_sender, stop_receiver) = channel();
        let present = process.clone();
        let supervisor = std::thread::spawn(move || {
            loop {
                child.wait().unwrap();
                if stop_receiver.recv_timeout(RESTART_DELAY) != Err(RecvTimeoutError::Timeout) {
                    return;
                }
                child = command.spawn().unwrap();
                present.store(child.id(), Ordering::Relaxed);
            }
        });
        Self { pid: process, stop_sender, supervisor }
    }

    /// Returns the id of the current process, which changes with each restart.
    pub(super) fn pid(&self) -> u32 {
        self.pid.load(Ordering::Relaxed)
    }

    /// Stops the program with this signal, and does not restart it.
    pub(super) fn stop(self, signal: Signal) {
        self.stop_sender.send(()).ok();
        let mut signalled = None;
        poll_until(TIMEOUT, || {
            // It may have been started once more in between.
            let process = Some(self.pid());
            if signalled != process {
                let id = process.and_then(|id| Pid::from_raw(id.try_into().ok()?)).unwrap();
                kill_process(id, signal).ok();
                signalled = process;
            }
            if self.supervisor.is_finished() {
                Ok(())
            } else {
                Err(format!("process {process:?} is still running"))
            }
        });
    }
}
