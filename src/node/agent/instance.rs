//! Builds one agent from its parts, and runs its tasks until one of them ends.

use std::{net::SocketAddr, sync::Arc};

use chronik_core::{
    gossip::{self, Peer, Settings},
    machine::Machine,
    membership::ReservedTag,
    string_enum::StringEnum as _,
    wire::KeyChange,
};
use futures_util::{FutureExt as _, future::join};
use rand::{Rng as _, SeedableRng as _, rngs::StdRng};
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::JoinSet,
};

use super::{
    address::selection::{AddressHints, GossipBinding, bind_gossip, may_change_address},
    checks::{crash_watch::CrashWatch, endpoint_names, own_endpoints},
    configuration::{core_settings, key_reload},
    error::AgentError,
    event_loop::{AgentExit, EventLoop, EventLoopInputs, EventLoopOutputs, membership_rpc},
    events::{
        dispatch::Dispatcher,
        handler::{self, Handler},
        user_events::UserEventTask,
    },
    gossip_runtime::GossipRuntime,
    pending_key::{self, KeyUse},
    publishing::publish_snapshots::{Publisher, SnapshotSources},
    quarantine::Clearance,
    seeds::{cloud_tags, provider_updates, seed_polling},
    state::{
        load::{StartupState, load_startup_state},
        persist::StatePersister,
        restore::{
            prepare_machine, restore_recovery, start_gossip, start_succession, trust_settings,
        },
    },
    system::{clock, new_key, system_rng},
};
use crate::{
    config::Config,
    handle::{Command, Handle, live_config::LiveConfig, peers_link::PeersLink},
    http,
    net::{
        advertise::{self, Advertised, ListenAddrs},
        sockets::Sockets,
        transport,
    },
    operator::{
        Operator,
        repair::{history_store, reconciler::LocalServer},
    },
    retry_join::{ProviderPoller, SeedUpdate},
    services::own_checks::OwnChecks,
    snapshot::{AgentStartupInfo, Clock, Snapshot},
    storage::{api_token::Token, drain_record, peer_ids, state_dir::StateDir},
};

/// Capacity of each channel between tasks. A sender waits if the channel is full.
const CHANNEL_CAPACITY: usize = 256;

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

/// The sockets on which the agent serves its clients.
#[derive(Debug)]
struct ClientListeners {
    http: Vec<http::Listener>,
    #[cfg(feature = "dns")]
    dns: Option<crate::dns::DnsServer>,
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
        // Lock the state directory, and bind every socket. `clearance` says whether the stored identity may be used at
        // the advertised address. `quarantine` is `Some` if it may not.
        let config = configuration.now().config.clone();
        let state = StateDir::open(&config.state_dir)?;
        let listeners = bind_listeners(&config).await?;
        let gossip_runtime = GossipRuntime::start()?;
        let binding = Box::pin(bind_gossip(&config, &state, hints));
        let GossipBinding {
            sockets,
            advertised,
            is_outer,
            clearance,
        } = gossip_runtime.adopt(binding).await?;
        let Sockets {
            datagrams,
            tcp,
            addr: bound,
        } = sockets;
        let quarantine = clearance.quarantine();
        let started = clock();
        let mut rng: StdRng = StdRng::from_rng(&mut system_rng());

        // Load the node's identity, after converting a state file from before nodes had keys. `cached` are the peers'
        // addresses from the previous run, and `on_disk` says whether this run's state has been saved.
        let mut metadata = core_settings::metadata(&config, advertised.addr);
        state.migrate(|old| {
            old.migrate(new_key(), &config.cluster, config.role, &metadata.endpoints)
        })?;
        let StartupState {
            node,
            previous_epoch,
            cached,
            on_disk,
        } = load_startup_state(&state, &config, &clearance, started)?;

        // A drained host must not be listed even by its first record and snapshot.
        let is_draining = drain_record::exists(&config.state_dir);
        if is_draining {
            tracing::info!("this host is still drained, so clients are not sent to it");
            own_endpoints::mark_draining(&mut metadata);
        }

        // In quarantine, the agent gossips under a derived cluster name, so that it meets only other copies.
        let cluster = match quarantine {
            Some(quarantine) => quarantine.cluster_name(&config),
            None => config.cluster.clone(),
        };
        let may_hold_key_back =
            key_use == KeyUse::AfterRollout && quarantine.is_none() && !cached.is_empty();
        let pending_key = if may_hold_key_back {
            pending_key::new_key_id(&config)?
        } else {
            None
        };
        let encryption = match pending_key {
            Some(_) => None,
            None => key_reload::load_at_startup(&config, bound, &mut system_rng())?,
        };
        pending_key::record(&config, encryption.is_none());

        let settings = Settings {
            cluster,
            timing: core_settings::timing(&config),
            key: node.bootstrap.key.clone(),
            addr: advertised.addr,
            epoch: node.epoch,
            former: previous_epoch,
            metadata,
            cached,
            encryption,
            read_record: gossip::Record::read,
            seed: rng.next_u64(),
        };
        // This is true if the address was chosen automatically, and no cluster's configuration can name this node yet.
        // The agent may then move to an address to which the seeds point.
        let may_change_address = may_change_address(&config, &node);
        let has_started_server = node.bootstrap.has_started_server();

        // `LocalServer` holds the driver, and is `None` without `--server`. An agent in quarantine may be a copy of
        // another node, so it does not manage the local server.
        let mut server = LocalServer::new(&config, &settings);
        if quarantine.is_some() {
            server = None;
        }
        let driver = server.as_ref().map(|server| &*server.driver);

        // Create the state machine. A former copy that has yet to find its new cluster may only join one, whatever the
        // configuration allows.
        let mut bootstrap = core_settings::bootstrap_config(&config, &settings, driver);
        bootstrap.admission = clearance.restrict(config.admission);
        let remembered = peer_ids::load(&config.state_dir, &settings.cached);
        let gossip = start_gossip(settings, &config, &remembered, started.instant)?;
        let machine_rng = StdRng::from_rng(&mut rng);
        let mut machine = Machine::new(gossip, bootstrap, node, machine_rng, started.instant);
        machine.limit_trust(trust_settings(&config, &remembered)?);
        if let Some(id) = pending_key {
            machine.set_tag(
                ReservedTag::PendingKey,
                Some(&id.to_string()),
                started.instant,
            );
        }

        // There is one poller for each `--retry-join` spec, and an invalid spec fails the start.
        let pollers = seed_polling::create_pollers(&config, bound, &mut rng)?;
        let about = Arc::new(log_startup(
            &config,
            machine.me(),
            bound,
            &advertised,
            started,
        ));
        // Before its first input, the machine learns that no provider has answered, whether its state is unsaved or
        // unusable, and the stored history of membership changes. It also gets back a stored `voters recover` request,
        // if this kind of server recovers at its next start.
        prepare_machine(&mut machine, &about, &pollers, on_disk);
        history_store::restore(&mut machine, &config.state_dir, started.instant);
        restore_recovery(&mut machine, &state, driver, started);

        // Connect the other tasks to the event loop.
        let (command_tx, command_rx) = mpsc::channel(CHANNEL_CAPACITY);
        let (request_tx, request_rx) = mpsc::channel(CHANNEL_CAPACITY);
        let (update_tx, update_rx) = mpsc::channel(CHANNEL_CAPACITY);
        let (peers_link, seats) = PeersLink::new(command_tx.clone());
        let (change_tx, change_rx) = mpsc::channel(membership_rpc::MAX_QUEUED_REQUESTS);
        let (key_change_tx, key_change_rx) = mpsc::channel(key_reload::MAX_QUEUED_CHANGES);

        // A driver polls its server. Without a driver, a crash is noticed by watching the server's ports.
        let crash_watch = driver.is_none().then(CrashWatch::default);
        let has_succession =
            start_succession(&mut machine, &config, rng.next_u64(), started.instant);
        let inputs = EventLoopInputs {
            datagrams,
            commands: command_rx,
            requests: request_rx,
            provider_updates: provider_updates::ProviderUpdates::new(update_rx),
            crash_watch,
        };
        let outputs = EventLoopOutputs {
            key_changes: key_change_tx,
            change_requests: change_tx,
            seats,
        };

        let is_quarantined = quarantine.is_some();
        // The operator holds the tasks that manage the server. `loop_hooks` is the part of it that runs inside the
        // event loop. In quarantine, the operator gets no backup task, because the node may be a copy.
        let (operator, loop_hooks) =
            Operator::new(&config, &mut machine, server, change_rx, is_quarantined);

        // The publisher makes the first snapshot. The handle reads the snapshots, sends commands to the event loop, and
        // carries the operator's state.
        let sources = SnapshotSources::new(&about, &pollers, loop_hooks, &remembered);
        let (publisher, snapshots) = Publisher::new(&machine, about, &sources);
        let mut handle = operator.attach(create_handle(snapshots, command_tx, &sources, &config));
        handle.peers = peers_link;
        let channels = &handle.channels;
        channels.is_draining.send_replace(is_draining);
        channels.replace_after.send_replace(config.replace_failed.0);
        channels
            .has_started_up
            .send_replace(previous_epoch.is_some());
        cloud_tags::restore(&config.state_dir, &pollers, &handle);

        // The event loop's timer belongs to the runtime in which it is created.
        let entered = gossip_runtime.handle().enter();
        let event_loop = Box::new(EventLoop::new(
            machine,
            StatePersister::new(state, has_succession),
            inputs,
            sources,
            publisher,
            outputs,
            new_key,
        ));
        drop(entered);

        Ok(Self {
            configuration,
            event_loop,
            pollers: (pollers, rng),
            operator,
            listeners,
            streams: tcp,
            requests: request_tx,
            updates: update_tx,
            changed_keys: key_change_rx,
            handle,
            clearance,
            may_change_address,
            is_outer,
            has_started_server,
            has_pending_key: pending_key.is_some(),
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

/// Waits for the first task to end, and then stops the others. It is an error unless that task is the event loop.
async fn supervise(
    tasks: &mut JoinSet<FinishedTask>,
    api_stop: &watch::Sender<bool>,
) -> Result<AgentExit, AgentError> {
    let first = tasks.join_next().await.transpose()?;
    api_stop.send_replace(true);

    let exit = match first {
        Some(FinishedTask::EventLoop(event_loop, exit)) => {
            // Drop the event loop only now. Dropping it ends the other tasks, and one of them could appear to have
            // exited first.
            drop(event_loop);
            exit
        }
        Some(FinishedTask::Api) => return Err(AgentError::TaskEnded("API")),
        Some(FinishedTask::Other(task)) => return Err(AgentError::TaskEnded(task)),
        None => return Err(AgentError::TaskEnded("only")),
    };

    // Only the API has work to finish: its in-flight responses, which take at most a second.
    while let Some(task) = tasks.join_next().await.transpose()? {
        if matches!(task, FinishedTask::Api) {
            break;
        }
    }

    // The agent may restart in this process and bind the same addresses, so the sockets must be closed first.
    tasks.shutdown().await;
    Ok(exit)
}

/// Creates the handle, which shares the event loop's channels.
fn create_handle(
    snapshots: watch::Receiver<Arc<Snapshot>>,
    commands: mpsc::Sender<Command>,
    sources: &SnapshotSources,
    config: &Config,
) -> Handle {
    let mut handle = Handle::new(snapshots, commands);
    handle.channels = sources.channels.clone();

    let has_clients = config.dns.is_some() || !config.reactions.is_empty();
    handle.channels.has_clients.send_replace(has_clients);

    let checks = OwnChecks::new(&config.member.endpoint_checks);
    handle.channels.endpoint_checks.send_replace(checks);
    handle
}

async fn bind_listeners(config: &Config) -> Result<ClientListeners, AgentError> {
    let addrs = ListenAddrs::of(config, &advertise::interfaces()?);
    let mut listeners = http::bind(&addrs.http).await?;
    if let Some(addr) = addrs.metrics {
        listeners.push(http::bind_metrics(addr).await?);
    }
    Ok(ClientListeners {
        http: listeners,
        #[cfg(feature = "dns")]
        dns: crate::dns::DnsServer::bind(addrs.dns).await?,
    })
}

/// A task that has ended.
enum FinishedTask {
    EventLoop(Box<EventLoop>, AgentExit),
    Api,
    /// Any other task, with its name for the error message.
    Other(&'static str),
}

/// Logs the startup message and returns the facts that stay fixed for this run.
fn log_startup(
    config: &Config,
    me: &Peer,
    bound: SocketAddr,
    advertised: &Advertised,
    started: Clock,
) -> AgentStartupInfo {
    tracing::info!(
        version = env!("CARGO_PKG_VERSION"),
        node = %me.id,
        name = %config.node_name,
        cluster = %config.cluster,
        epoch = me.epoch().0,
        %bound,
        advertised = %advertised.addr,
        because = advertised.because,
        "started"
    );
    if advertised.addr.ip().is_loopback() && bound.ip().is_unspecified() {
        tracing::warn!(
            advertised = %advertised.addr,
            "this host has no address that others could reach: \
             assign one, and the agent will use it within seconds"
        );
    }

    AgentStartupInfo {
        id: me.id,
        epoch: me.epoch(),
        cluster: config.cluster.clone(),
        bound,
        advertised: advertised.addr,
        advertised_because: advertised.because.clone(),
        state_dir: config.state_dir.display().to_string(),
        profile: config.profile.word(),
        started,
    }
}
