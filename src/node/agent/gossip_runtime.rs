//! Gives the event loop and the gossip sockets a runtime of their own, so that they never wait for a client of the API,
//! or for the tasks of a program that embeds the agent.

use std::{future::poll_fn, io, pin::pin, thread, time::Duration};

use tokio::runtime::{Builder, Handle, Runtime};

/// The event loop occupies one at a time. With no second, a flood of TCP frames would delay its probes and acks.
const WORKER_THREADS: usize = 2;
/// The longest wait for the threads to end. It takes that long only if the event loop or the disk hangs.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// Dropping this drops its tasks, which releases their sockets and the state directory.
#[derive(Debug)]
pub(super) struct GossipRuntime {
    handle: Handle,
    /// `None` once it has been shut down.
    runtime: Option<Runtime>,
}

impl GossipRuntime {
    pub(super) fn start() -> io::Result<Self> {
        let runtime = Builder::new_multi_thread()
            .worker_threads(WORKER_THREADS)
            .thread_name("gossip")
            .enable_all()
            .build()?;

        Ok(Self {
            handle: runtime.handle().clone(),
            runtime: Some(runtime),
        })
    }

    pub(super) fn handle(&self) -> &Handle {
        &self.handle
    }

    /// Runs `future` in the calling task. The sockets that it opens belong to this runtime.
    pub(super) async fn adopt<T>(&self, future: impl Future<Output = T>) -> T {
        let mut future = pin!(future);
        poll_fn(|context| {
            let _entered = self.handle.enter();
            future.as_mut().poll(context)
        })
        .await
    }
}

impl Drop for GossipRuntime {
    fn drop(&mut self) {
        // Tokio refuses to wait for a runtime on a thread that runs async code.
        thread::scope(|scope| {
            let shut_down = || {
                if let Some(runtime) = self.runtime.take() {
                    runtime.shutdown_timeout(STOP_TIMEOUT);
                }
            };
            thread::Builder::new().spawn_scoped(scope, shut_down).ok();
        });

        // No thread could be started.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
