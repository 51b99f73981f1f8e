//! Reaps orphans if this program is PID 1, as in a container. Otherwise, each background job of a handler would remain a
//! zombie, until no process can start. This module belongs to the binary, because it takes over the main thread.
//!
//! Waiting for any child would take the exit statuses for which tokio and std are waiting. But on Linux, a child belongs
//! to the thread that started it, and an orphan goes to the main thread. So the program runs on another thread, and the
//! main thread waits only for its own children. A thread that exits leaves its children to the main thread too, so a
//! blocking task must wait for any child that it starts.

use std::{io, panic, process::ExitCode, thread};

use rustix::process::{WaitOptions, getpid, wait};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::oneshot,
};

/// `__WNOTHREAD` in wait(2): ignores the children of other threads.
const ONLY_THIS_THREAD: WaitOptions = WaitOptions::from_bits_retain(0x2000_0000);
/// The usual stack limit of a main thread.
const STACK_BYTES: usize = 8 << 20;

/// Runs `program`, and reaps orphans meanwhile if this process is PID 1. Call it on the main thread.
pub(crate) fn reap_during(program: fn() -> ExitCode) -> ExitCode {
    if !getpid().is_init() {
        return program();
    }

    let (running, ended) = oneshot::channel::<()>();
    let thread = thread::Builder::new().stack_size(STACK_BYTES);
    let spawned = thread.spawn(move || {
        let _running = running;
        program()
    });
    let Ok(thread) = spawned else {
        return program();
    };

    if let Err(error) = reap_until(ended) {
        crate::cli::exit::warn(&format_args!(
            "cannot reap orphaned processes: {error}; start the container with --init"
        ));
    }
    thread
        .join()
        .unwrap_or_else(|cause| panic::resume_unwind(cause))
}

fn reap_until(mut ended: oneshot::Receiver<()>) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .build()?;

    runtime.block_on(async {
        let mut child_exits = signal(SignalKind::child())?;
        loop {
            // One signal can stand for several exits.
            while let Ok(Some(_)) = wait(WaitOptions::NOHANG | ONLY_THIS_THREAD) {}

            tokio::select! {
                _ = child_exits.recv() => {}
                _ = &mut ended => return Ok(()),
            }
        }
    })
}
