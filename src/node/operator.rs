//! The cluster operator, with one folder per feature. This file starts the features' tasks.

pub(crate) mod backup;
pub(crate) mod clients;
pub(crate) mod cloud;
pub(crate) mod launch;
pub(crate) mod loop_hooks;
mod published;
pub(crate) mod repair;
pub(crate) mod space;
pub(crate) mod state;
pub(crate) mod status;
pub(crate) mod tls;
pub(crate) mod turns;

use std::sync::Arc;

use chronik_core::machine::Machine;
use futures_util::{
    FutureExt as _,
    future::{BoxFuture, OptionFuture},
};
use tokio::sync::mpsc;

use self::{
    backup::{state::Backups, task::BackupTask},
    loop_hooks::LoopHooks,
    repair::reconciler::{LocalServer, Reconciler, data_loss, removal_watch},
    state::OperatorState,
};
use crate::{
    config::Config,
    handle::{Handle, live_config::LiveConfig, operator_requests::QueuedChangeRequest},
};

/// The operator before its tasks have started.
#[derive(Debug)]
pub(crate) struct Operator {
    state: Arc<OperatorState>,
    server: Option<LocalServer>,
    change_requests: mpsc::Receiver<QueuedChangeRequest>,
    backup: Option<BackupTask>,
}

pub(crate) struct OperatorTasks {
    /// Manages the local server's cluster. Without `--server`, it only checks whether voters have lost their data.
    pub(crate) reconciler: BoxFuture<'static, ()>,
    /// The other features, none of which stops the agent by ending.
    pub(crate) watchers: BoxFuture<'static, !>,
}

impl Operator {
    /// Creates the operator, and the hooks through which the event loop serves it. A server's agent with `--backup`
    /// gets a backup task, which makes `machine` hold back the local server until the store has been read. It gets none
    /// if `is_copy`, which means that its state may be a copy of another host's.
    pub(crate) fn new(
        config: &Config,
        machine: &mut Machine,
        server: Option<LocalServer>,
        change_requests: mpsc::Receiver<QueuedChangeRequest>,
        is_copy: bool,
    ) -> (Self, LoopHooks) {
        // A copy must not touch its original's store.
        let backup = if is_copy {
            None
        } else {
            BackupTask::new(config, machine)
        };
        let link = backup.as_ref().map(|task| task.link.clone());
        let state = Arc::new(OperatorState::new(Backups { link }));

        let hooks = LoopHooks::new(state.clone());
        let operator = Self {
            state,
            server,
            change_requests,
            backup,
        };
        (operator, hooks)
    }

    pub(crate) fn attach(&self, mut handle: Handle) -> Handle {
        handle.status_link = self.server.as_ref().and_then(|server| server.link.clone());
        handle.operator = self.state.clone();
        handle
    }

    /// Returns a future that completes after `stop`, once no feature needs the event loop any more.
    pub(crate) fn delay_stop<F: Future<Output = ()>>(
        &self,
        stop: F,
        handle: Handle,
        config: &Config,
    ) -> impl Future<Output = ()> + use<F> {
        let link = self.state.backup.link.clone();
        let state_dir = config.state_dir.clone();
        async move {
            stop.await;
            Box::pin(repair::ejections::announce(handle, state_dir)).await;
            backup::task::outlast_launcher(link).await;
        }
    }

    /// Publishes the initial state, which must precede the event loop and the API, and returns the tasks to spawn.
    pub(crate) fn start(self, handle: Handle, configuration: LiveConfig) -> OperatorTasks {
        let config = configuration.now().config.clone();
        // These mark the secrets as not read yet, and load any saved maintenance turn and the ejected members.
        tls::secrets_watch::publish_unread(&handle, &config);
        turns::task::restore(&handle, &config);
        repair::ejections::restore(&handle, &config.state_dir);

        let reconciler = match self.server {
            Some(server) => Reconciler::new(
                server,
                configuration.clone(),
                handle.clone(),
                self.change_requests,
            )
            .run()
            .boxed(),
            None => data_loss::watch(handle.clone()).map(drop).boxed(),
        };
        OperatorTasks {
            reconciler,
            watchers: watch(handle, configuration, self.backup).boxed(),
        }
    }
}

/// Runs the background tasks of all features concurrently. Some of them end early, but the first never does.
async fn watch(handle: Handle, configuration: LiveConfig, backup: Option<BackupTask>) -> ! {
    let config = configuration.now().config.clone();
    let backup = backup.map(|task| Box::pin(task.run(handle.clone(), configuration.clone())));
    #[cfg(feature = "drivers")]
    let etcd_auth = tls::etcd_auth::watch(&handle, &config);
    #[cfg(not(feature = "drivers"))]
    let etcd_auth = std::future::ready(());

    let seat_turns = config
        .server
        .is_none()
        .then(|| turns::seat_turn::watch(handle.clone()));

    let (never, ..) = tokio::join!(
        removal_watch::watch(handle.clone(), configuration.clone()),
        cloud::task::watch(handle.clone(), configuration.clone()),
        status::host_checks::watch(handle.clone(), configuration.clone()),
        Box::pin(tls::task::watch(handle.clone(), config.clone())),
        Box::pin(tls::secrets_watch::watch(handle.clone(), config.clone())),
        Box::pin(space::task::watch(handle.clone(), configuration.clone())),
        repair::history_store::watch(handle.clone(), config.state_dir.clone()),
        Box::pin(repair::ejections::watch(
            handle.clone(),
            config.state_dir.clone()
        )),
        Box::pin(repair::unmanaged_ports::watch(handle.clone(), &config)),
        turns::task::watch(handle.clone(), config.state_dir.clone()),
        OptionFuture::from(seat_turns),
        etcd_auth,
        OptionFuture::from(backup),
    );
    never
}
