//! Does the duties of PID 1, as in a container. This module belongs to the binary, because it takes over the main thread.
//!
//! The kernel drops a signal that PID 1 has no handler for, so SIGTERM and SIGINT end the program here, unless it has
//! begun to handle them. Orphans are reaped, because each background job of a handler would otherwise remain a zombie,
//! until no process can start.
//!
//! Waiting for any child would take the exit statuses for which tokio and std are waiting. But on Linux, a child belongs
//! to the thread that started it, and an orphan goes to the main thread. So the program runs on another thread, and the
//! main thread waits only for its own children. A thread that exits leaves its children to the main thread too, so a
//! blocking task must wait for any child that it starts.

use std::{io, panic, pin::pin, process::ExitCode, thread};

use chronik_os::signals::unhandled_stop;
use rustix::process::{WaitOptions, getpid, wait};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::oneshot,
};

use crate::cli::exit::{EXIT_FAILURE, EXIT_STOPPED, fail};

/// `__WNOTHREAD` in wait(2): ignores the children of other threads.
const ONLY_THIS_THREAD: WaitOptions = WaitOptions::from_bits_retain(0x2000_0000);
/// The usual stack limit of a main thread.
const STACK_BYTES: usize = 8 << 20;

/// Runs `program`, and does the duties of PID 1 meanwhile if this process has that id. Call it on the main thread, and
/// exit when it returns.
pub(crate) fn run(program: fn() -> ExitCode) -> ExitCode {
    if !getpid().is_init() {
        return program();
    }

    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .build();
    let ended = runtime.and_then(|runtime| runtime.block_on(supervise(program)));
    ended.unwrap_or_else(|error| {
        fail(
            &format_args!("cannot run as PID 1: {error}; start the container with --init"),
            EXIT_FAILURE,
        )
    })
}

async fn supervise(program: fn() -> ExitCode) -> io::Result<ExitCode> {
    let mut stop = pin!(unhandled_stop()?);
    let mut child_exits = signal(SignalKind::child())?;

    let (running, mut ended) = oneshot::channel::<()>();
    let thread = thread::Builder::new().stack_size(STACK_BYTES);
    let thread = thread.spawn(move || {
        let _running = running;
        program()
    })?;

    loop {
        // One signal can stand for several exits.
        while let Ok(Some(_)) = wait(WaitOptions::NOHANG | ONLY_THIS_THREAD) {}

        tokio::select! {
            _ = child_exits.recv() => {}
            () = &mut stop => return Ok(EXIT_STOPPED.into()),
            _ = &mut ended => break,
        }
    }

    Ok(thread
        .join()
        .unwrap_or_else(|cause| panic::resume_unwind(cause)))
}
