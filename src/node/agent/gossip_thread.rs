//! Runs a thread with a runtime of its own for the event loop and the gossip sockets, so that they never wait for a
//! client of the API, or for the tasks of a program that embeds the agent.

use std::{future::poll_fn, io, pin::pin, sync::mpsc, thread, time::Duration};

use tokio::{
    runtime::{Builder, Handle},
    sync::oneshot,
};

/// The longest wait for the thread to drop its tasks. It takes that long only if the event loop hangs.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// Dropping this drops the thread's tasks, which releases their sockets and the state directory.
#[derive(Debug)]
pub(super) struct GossipThread {
    runtime: Handle,
    /// Stops the thread, which confirms that on the channel that it is given.
    stop: Option<oneshot::Sender<mpsc::SyncSender<()>>>,
}

impl GossipThread {
    pub(super) fn start() -> io::Result<Self> {
        let (stop, stopped) = oneshot::channel::<mpsc::SyncSender<()>>();
        let (started, start_result) = mpsc::sync_channel(1);

        // The thread builds the runtime itself, because async code must not drop one, as a failed start would.
        let run = move || {
            let runtime = match Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => runtime,
                Err(error) => return drop(started.send(Err(error))),
            };
            started.send(Ok(runtime.handle().clone())).ok();

            let confirmation = runtime.block_on(stopped);
            // Disk I/O cannot be cancelled, and the event loop has waited for the writes that it needs.
            runtime.shutdown_background();
            if let Ok(confirmation) = confirmation {
                confirmation.send(()).ok();
            }
        };
        thread::Builder::new()
            .name("gossip".to_owned())
            .spawn(run)?;

        Ok(Self {
            runtime: start_result.recv().map_err(io::Error::other)??,
            stop: Some(stop),
        })
    }

    pub(super) fn runtime(&self) -> &Handle {
        &self.runtime
    }

    /// Runs `future` in the calling task. The sockets that it opens belong to this thread.
    pub(super) async fn adopt<T>(&self, future: impl Future<Output = T>) -> T {
        let mut future = pin!(future);
        poll_fn(|context| {
            let _entered = self.runtime.enter();
            future.as_mut().poll(context)
        })
        .await
    }
}

impl Drop for GossipThread {
    fn drop(&mut self) {
        let (confirmation, confirmed) = mpsc::sync_channel(1);
        if let Some(stop) = self.stop.take() {
            stop.send(confirmation).ok();
            confirmed.recv_timeout(STOP_TIMEOUT).ok();
        }
    }
}
