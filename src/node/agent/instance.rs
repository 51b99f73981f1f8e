//! Builds one agent from its parts, and runs its tasks until one of them ends.

mod channels;
mod listeners;
mod startup;
mod supervisor;

use std::sync::Arc;

use chronik_core::wire::KeyChange;
use futures_util::{FutureExt as _, future::join};
use rand::{Rng as _, SeedableRng as _, rngs::StdRng};
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::JoinSet,
};

use self::{
    listeners::{ClientListeners, bind_listeners},
    startup::{PreparedMachine, Startup},
    supervisor::{FinishedTask, supervise},
};
use super::{
    address::selection::{AddressHints, bind_gossip, may_change_address},
    checks::{crash_watch::CrashWatch, endpoint_names, own_endpoints},
    configuration::key_reload,
    error::AgentError,
    event_loop::{AgentExit, EventLoop},
    events::{
        dispatch::Dispatcher,
        handler::{self, Handler},
        user_events::UserEventTask,
    },
    gossip_runtime::GossipRuntime,
    pending_key::KeyUse,
    publishing::publish_snapshots::{Publisher, SnapshotSources},
    quarantine::Clearance,
    seeds::{cloud_tags, seed_polling},
    state::{
        persist::StatePersister,
        restore::{restore_recovery, start_succession},
    },
    system::{clock, new_key, system_rng},
};
use crate::{
    config::Config,
    handle::{Handle, LoopChannels, live_config::LiveConfig},
    http,
    net::transport,
    operator::{
        Operator,
        repair::{history_store, reconciler::LocalServer},
    },
    retry_join::{ProviderPoller, SeedUpdate},
    services::own_checks::OwnChecks,
    storage::{api_token::Token, state_dir::StateDir},
};

/// An agent with its sockets and its state, ready to run.
#[derive(Debug)]
pub struct Agent {
    configuration: LiveConfig,
    /// The event loop. Boxed because it is large and is moved into its task.
    pub(super) event_loop: Box<EventLoop>,
    /// The seed providers, and the RNG for providers created by a later reload.
    pollers: (Vec<ProviderPoller>, StdRng),
    operator: Operator,
    listeners: ClientListeners,
    streams: tokio::net::TcpListener,
    requests: mpsc::Sender<transport::Request>,
    updates: mpsc::Sender<SeedUpdate>,
    changed_keys: mpsc::Receiver<KeyChange>,
    handle: Handle,
    clearance: Clearance,
    /// True if the agent has chosen its address itself, and no cluster's configuration can have it yet.
    pub(super) may_change_address: bool,
    /// True if the agent advertises the address of its container's host, which it has found itself.
    pub(super) is_outer: bool,
    /// True if a server has been started beside this node, and may have stored its address.
    pub(super) has_started_server: bool,
    /// True if the agent announces its gossip key, but does not use it yet.
    pub(super) has_pending_key: bool,
    /// Runs the event loop and `streams`.
    gossip_runtime: GossipRuntime,
}

impl Agent {
    /// Binds all sockets and loads the state, so that startup errors are detected before the node joins. If the state
    /// belongs to another host, this first searches for its original, which takes a few seconds.
    ///
    /// # Errors
    /// Returns the first problem found, with its flag, value and a suggested fix.
    pub async fn bind(config: impl Into<Arc<Config>>) -> Result<Self, AgentError> {
        let config = config.into();
        let token = config
            .http_token_file
            .as_deref()
            .map(Token::read)
            .transpose()?;
        let configuration = LiveConfig::fixed(config, token);
        Self::bind_with(configuration, &AddressHints::default(), KeyUse::AtOnce).await
    }

    /// Builds an agent that is ready to run: locks the state directory, binds the sockets, loads the node's identity,
    /// and creates the state machine and the event loop. No task is started yet. If the stored state may be a copy of a
    /// node on which a cluster may depend, such as one that has voted or is a voter, the agent is built for quarantine,
    /// with a temporary id, a derived cluster name and no server. `hints` are the addresses that earlier runs in
    /// this process have found to be better than the default.
    pub(super) async fn bind_with(
        configuration: LiveConfig,
        hints: &AddressHints,
        key_use: KeyUse,
    ) -> Result<Self, AgentError> {
        let config = configuration.now().config.clone();
        let state = StateDir::open(&config.state_dir)?;
        let listeners = bind_listeners(&config).await?;
        let gossip_runtime = GossipRuntime::start()?;
        let binding = Box::pin(bind_gossip(&config, &state, hints));
        let binding = gossip_runtime.adopt(binding).await?;
        let is_quarantined = binding.clearance.quarantine().is_some();

        let started = clock();
        let mut rng = StdRng::from_rng(&mut system_rng());
        let startup = Startup {
            config: &config,
            state: &state,
            binding: &binding,
            started,
        };

        let node = startup.load_node(key_use, &mut rng)?;
        let may_change_address = may_change_address(&config, &node.record);
        let has_started_server = node.record.bootstrap.has_started_server();
        let has_pending_key = node.pending_key.is_some();
        let has_run_before = node.settings.former.is_some();
        let is_draining = node.is_draining;

        // An agent in quarantine may be a copy of another node, so it does not manage the local server.
        let mut server = LocalServer::new(&config, &node.settings);
        if is_quarantined {
            server = None;
        }
        let driver = server.as_ref().map(|server| &*server.driver);

        let PreparedMachine {
            mut machine,
            about,
            pollers,
            remembered,
        } = startup.create_machine(node, driver, &mut rng)?;
        history_store::restore(&mut machine, &config.state_dir, started.instant);
        restore_recovery(&mut machine, &state, driver, started);
        let has_succession =
            start_succession(&mut machine, &config, rng.next_u64(), started.instant);

        // A driver polls its server. Without a driver, a crash is noticed by watching the server's ports.
        let crash_watch = driver.is_none().then(CrashWatch::default);
        let (inputs, outputs, ends) = channels::connect(binding.sockets.datagrams, crash_watch);
        let (operator, loop_hooks) = Operator::new(
            &config,
            &mut machine,
            server,
            ends.change_requests,
            is_quarantined,
        );

        let sources = SnapshotSources::new(&about, &pollers, loop_hooks, &remembered);
        let (publisher, snapshots) = Publisher::new(&machine, about, &sources);
        let mut handle = operator.attach(Handle::new(snapshots, ends.commands));
        handle.peers = ends.peers;
        handle.channels = sources.channels.clone();
        set_initial_values(&handle.channels, &config, is_draining, has_run_before);
        cloud_tags::restore(&config.state_dir, &pollers, &handle);

        // The event loop's timer belongs to the runtime in which it is created.
        let entered = gossip_runtime.handle().enter();
        let persister = StatePersister::new(state, has_succession);
        let event_loop = Box::new(EventLoop::new(
            machine, persister, inputs, sources, publisher, outputs, new_key,
        ));
        drop(entered);

        Ok(Self {
            configuration,
            event_loop,
            pollers: (pollers, rng),
            operator,
            listeners,
            streams: binding.sockets.tcp,
            requests: ends.requests,
            updates: ends.updates,
            changed_keys: ends.changed_keys,
            handle,
            clearance: binding.clearance,
            may_change_address,
            is_outer: binding.is_outer,
            has_started_server,
            has_pending_key,
            gossip_runtime,
        })
    }

    /// Returns a handle through which other code in this process can query and control the agent.
    pub fn handle(&self) -> Handle {
        self.handle.clone()
    }

    pub(super) fn is_quarantined(&self) -> bool {
        self.clearance.quarantine().is_some()
    }

    /// Runs until `stop` completes or a client asks the agent to leave, then leaves the cluster gracefully. A reset of
    /// the node's state and a move end the run in the same way, and the result then tells the caller to bind again.
    ///
    /// Gossip runs on two threads of its own, and all other tasks on the caller's runtime.
    ///
    /// # Errors
    /// Fails if a task exits unexpectedly or panics.
    pub async fn run(
        self,
        stop: impl Future<Output = ()> + Send + 'static,
    ) -> Result<AgentExit, AgentError> {
        let (api_stop_tx, mut api_stop_rx) = watch::channel(false);
        let mut tasks = JoinSet::new();
        let config = self.configuration.now().config.clone();
        endpoint_names::resolve_once(&self.handle).await;
        own_endpoints::check_once(&self.handle).await;

        // After `stop`, the leave waits until none of the operator's features needs the event loop any more.
        let stop = self.operator.delay_stop(stop, self.handle.clone(), &config);
        let operator = self
            .operator
            .start(self.handle.clone(), self.configuration.clone());

        // The event loop moves into its task, so first take what the other tasks need from it.
        let mut event_loop = self.event_loop;
        let keyring = event_loop.keyring().cloned();
        let quotas = event_loop.quotas();

        // An agent in quarantine may run on a copy of another node's state, and its handlers would act on the
        // original's behalf.
        if self.clearance.quarantine().is_none() {
            let handlers = Handler::all(&config.reactions);
            event_loop.set_handlers(Dispatcher::new(handlers.clone()));

            let user_events = UserEventTask::open(
                config.state_dir.clone(),
                handlers.clone(),
                self.handle.clone(),
            );
            tasks.spawn(user_events.run().map(|()| FinishedTask::Other("events")));
            let hooks = handler::run_hooks(handlers, self.handle.clone());
            tasks.spawn(hooks.map(|never| match never {}));
        }

        // The caller's future stays on the caller's runtime.
        let (stop_tx, stop_rx) = oneshot::channel();
        tasks.spawn(async move {
            stop.await;
            stop_tx.send(()).ok();
            std::future::pending().await
        });

        let gossip = async move {
            let stop = async {
                // An error means that the agent is being dropped, which is no reason to leave the cluster.
                if stop_rx.await.is_err() {
                    std::future::pending::<()>().await;
                }
            };
            let exit = Box::pin(event_loop.run(stop)).await;
            FinishedTask::EventLoop(event_loop, exit)
        };
        tasks.spawn_on(gossip, self.gossip_runtime.handle());

        let configuration = self.configuration.clone();
        let handle = self.handle.clone();
        tasks.spawn(async move {
            let stop = async move {
                // An error means that the agent is gone, which ends the API as well.
                api_stop_rx.wait_for(|ended| *ended).await.ok();
            };
            http::serve(self.listeners.http, handle, configuration, stop).await;
            FinishedTask::Api
        });

        let streams = transport::accept(self.streams, self.requests, quotas);
        let streams = streams.map(|()| FinishedTask::Other("stream"));
        tasks.spawn_on(streams, self.gossip_runtime.handle());

        #[cfg(feature = "dns")]
        if let Some(dns) = self.listeners.dns {
            tasks.spawn(dns.serve(self.handle.clone()).map(|never| match never {}));
        }

        let checks = own_endpoints::run_checks(self.handle.clone());
        tasks.spawn(checks.map(|never| match never {}));

        let names = endpoint_names::keep_resolving(self.handle.clone());
        tasks.spawn(names.map(|never| match never {}));

        let cloud_tags = cloud_tags::store_changes(config.state_dir.clone(), &self.handle);
        tasks.spawn(cloud_tags.map(|never| match never {}));

        // The quarantine may end without stopping the agent, so it shares a task with the watchers, which never end.
        let quarantine = self
            .clearance
            .watch(self.handle.clone(), self.configuration.clone());
        tasks.spawn(join(operator.watchers, quarantine).map(|(never, ())| match never {}));

        let (pollers, rng) = self.pollers;
        let handle = self.handle.clone();
        tasks.spawn(async move {
            seed_polling::poll_providers(pollers, rng, self.configuration, handle, self.updates)
                .await;
            FinishedTask::Other("retry-join")
        });

        tasks.spawn(operator.reconciler.map(|()| FinishedTask::Other("server")));

        // This task reloads the gossip key file, and applies the key changes that the event loop passes on.
        if let Some(path) = config.encrypt_key_file.clone()
            && let Some(keyring) = keyring
        {
            let handle = self.handle.clone();
            let changes = self.changed_keys;
            tasks.spawn(async move {
                key_reload::watch_key_file(path, keyring, changes, handle).await;
                FinishedTask::Other("keys")
            });
        }

        supervise(&mut tasks, &api_stop_tx).await
    }
}

/// Gives the channels the values that follow from the configuration and the stored state.
fn set_initial_values(
    channels: &LoopChannels,
    config: &Config,
    is_draining: bool,
    has_run_before: bool,
) {
    let has_clients = config.dns.is_some() || !config.reactions.is_empty();
    let checks = OwnChecks::new(&config.member.endpoint_checks);

    channels.has_clients.send_replace(has_clients);
    channels.endpoint_checks.send_replace(checks);
    channels.is_draining.send_replace(is_draining);
    channels.replace_after.send_replace(config.replace_failed.0);
    channels.has_started_up.send_replace(has_run_before);
}
