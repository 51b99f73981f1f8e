//! Starts the agent: binds the sockets, loads the persistent state, and runs the tasks until one of them ends.

mod address_watch;
mod checks;
mod cloud_region;
mod cloud_tags;
mod core_settings;
mod crash_watch;
mod directive_log;
mod error;
mod event_loop;
mod events;
mod future_start;
mod key_reload;
mod member_servers;
mod membership_rpc;
mod next_start;
mod peer_cache;
mod pending_replies;
mod per_source_cpu_limit;
mod persist;
mod persistent_tags;
mod provider_updates;
mod publish_snapshots;
mod quarantine;
mod reload;
mod seed_polling;
mod snapshot_schedule;
mod succession_store;
mod timerfd;
mod view_driver;
mod wait_reason_log;

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv6Addr, SocketAddr},
    sync::Arc,
    time::{Instant, SystemTime},
};

use chronik_core::{
    bootstrap::{BootstrapRecord, NodeRecord, Reason, SeedGate},
    gossip::{self, Gossip, Peer, Settings},
    machine::Machine,
    node::{Epoch, NodeId},
    signing::NodeKey,
    string_enum::StringEnum as _,
    wire::KeyChange,
};
use futures_util::{
    FutureExt as _,
    future::{BoxFuture, join},
};
use rand::{Rng as _, RngExt as _, SeedableRng as _, rngs::StdRng};
use tokio::{
    sync::{mpsc, watch},
    task::JoinSet,
};
use zeroize::Zeroizing;

use self::{
    checks::own_endpoints,
    crash_watch::CrashWatch,
    event_loop::{EventLoop, EventLoopInputs, EventLoopOutputs},
    events::{
        dispatch::Dispatcher,
        handler::{self, Handler},
        user_events::UserEventTask,
    },
    publish_snapshots::Publisher,
    quarantine::{Arrival, Clearance},
    reload::ConfigReloader,
    succession_store::SuccessionStore,
};
pub use self::{error::AgentError, event_loop::AgentExit};
use crate::{
    config::{Config, sources::Sources},
    handle::{Command, Handle, live_config::LiveConfig, planner_link::PlannerLink},
    http,
    net::{
        advertise::{self, AdvertiseError, Advertised, InterfaceAddr},
        sockets::{self, Sockets},
        transport,
    },
    operator::{
        Operator,
        repair::{history_store, reconciler::LocalServer},
    },
    os::{
        fd_limit,
        log::{Log, subscriber::Levels},
        signals::Signals,
        systemd::ServiceManager,
        watchdog,
    },
    retry_join::{ProviderPoller, SeedUpdate},
    servers::{Driver, Recovery},
    services::own_checks::OwnChecks,
    snapshot::{AgentStartupInfo, Clock, Snapshot},
    storage::{
        api_token::Token,
        drain_record, files,
        location::LocationRecord,
        peer_ids,
        state_dir::{StateDir, StateError, recovery},
        succession_record,
    },
};

pub use crate::compat::agent::*;

/// Capacity of each channel between tasks. A sender waits if the channel is full.
const CHANNEL_CAPACITY: usize = 256;

/// Runs an agent until SIGTERM, SIGINT or a `leave` request. If the agent hangs, a watchdog logs an error and exits the
/// process. SIGHUP reloads `sources`, from which `config` was built.
///
/// # Errors
/// Fails if the agent cannot start, or if a second signal interrupts the graceful leave.
pub async fn run(
    config: Config,
    sources: Sources,
    (log, levels): (&Log, Levels),
) -> Result<(), AgentError> {
    run_boxed(config, sources, log, levels).await
}

/// An async function is compiled in the crate that polls it. Boxing it here keeps the binary's crate from compiling the
/// whole agent a second time.
#[inline(never)]
fn run_boxed(
    config: Config,
    sources: Sources,
    log: &Log,
    levels: Levels,
) -> BoxFuture<'_, Result<(), AgentError>> {
    Box::pin(run_until_left(config, sources, log, levels))
}

/// Runs the agent, and restarts it in this process after each reset or move, until it leaves the cluster.
async fn run_until_left(
    config: Config,
    sources: Sources,
    log: &Log,
    levels: Levels,
) -> Result<(), AgentError> {
    let mut signals = Signals::catch()?;
    fd_limit::raise();
    let (config, sources) = persistent_tags::restore(config, sources);
    let (mut reloader, configuration) = ConfigReloader::new(config, sources, levels)?;

    let mut preferred = None;
    loop {
        let running = run_until_restart(
            configuration.clone(),
            &mut reloader,
            &mut preferred,
            log,
            &mut signals,
        );
        match Box::pin(running).await? {
            AgentExit::Left => return Ok(()),
            AgentExit::StartOver => tracing::info!("starting over as a new node"),
            AgentExit::Moved => tracing::info!("restarting with a new address or identity"),
        }
    }
}

/// Binds and runs the agent once, until it leaves or must restart. `preferred` carries an address over to the next run:
/// the one to which the seeds have pointed, or that of the previous run if it appeared late. It is set at most once per
/// process, so that providers which disagree cannot keep the agent moving.
async fn run_until_restart(
    configuration: LiveConfig,
    reloader: &mut ConfigReloader,
    preferred: &mut Option<Advertised>,
    log: &Log,
    signals: &mut Signals,
) -> Result<AgentExit, AgentError> {
    // Binding records the new address, so read the previous one first.
    let config = configuration.now().config.clone();
    let previous_ip = LocationRecord::read(&config.state_dir).map(|record| record.home.addr.ip());
    let mut agent = Agent::bind_with(configuration, preferred.clone()).await?;

    let may_return_to_previous_ip =
        advertise::is_automatic(config.advertise.as_ref(), config.bind) && preferred.is_none();
    let follows_seeds = agent.may_change_address && preferred.is_none();
    let handle = agent.handle();
    let current = handle.snapshot().about.advertised;

    agent
        .event_loop
        .set_service_manager(ServiceManager::of_this_process());
    // This starts a thread that exits the process if the event loop's heartbeat stops.
    watchdog::watch(agent.event_loop.heartbeat(), log.clone())?;

    let (stop, mut stop_requested) = watch::channel(false);
    let running = agent.run(async move {
        // An error means that the sender was dropped without a stop signal, so none can arrive.
        if stop_requested.wait_for(|stop| *stop).await.is_err() {
            std::future::pending::<()>().await;
        }
    });
    tokio::pin!(running);

    // This never completes. It only asks the agent to leave, and `running` then ends with `AgentExit::Moved`.
    let address_change = async {
        tokio::select! {
            next = address_watch::wait_for_address_change(&config, current) => tracing::info!(
                was = %current, now = %next.addr, because = next.because,
                "this host's address has changed; the agent is moving to the new one"
            ),
            next = address_watch::wait_for_seed_address(&handle), if follows_seeds => {
                tracing::info!(
                    was = %current, now = %next.addr, because = next.because,
                    "the seeds point to another address of this host; the agent is moving to it"
                );
                *preferred = Some(next);
            }
            next = address_watch::wait_for_previous_address(&handle, previous_ip),
                if may_return_to_previous_ip =>
            {
                tracing::info!(
                    was = %current, now = %next.addr,
                    "the address of the previous run has appeared; the agent is moving back to it"
                );
                *preferred = Some(next);
            }
            () = future_start::wait_for_corrected_clock(&handle, || clock().unix_ms()) => tracing::warn!(
                "this agent once started under a clock that was over a year ahead; it is correcting its start time"
            ),
        }
        handle.leave_to_move().await;
        std::future::pending::<()>().await;
    };

    // The first signal starts a graceful leave. Until then, `reloader` serves configuration changes. It never returns
    // by itself.
    tokio::select! {
        ended = &mut running => {
            if let Err(error) = future_start::correct(&handle, &config, clock().unix_ms()) {
                tracing::error!(%error, "cannot correct the stored start time");
            }
            return ended;
        }
        () = signals.next() => stop.send_replace(true),
        () = address_change => return Ok(AgentExit::Moved),
        () = reloader.serve(&handle) => return Err(AgentError::TaskEnded("configuration")),
    };

    // A second one aborts it, unless it follows so closely that it counts as a duplicate. After a signal, the process
    // exits even if a reset has asked for a restart.
    tokio::select! {
        ended = running => ended.map(|_| AgentExit::Left),
        () = signals.next_stop() => Err(AgentError::Aborted),
    }
}

/// Checks that the node name, endpoints and tags fit into the member entry that is gossiped to other nodes, as is done
/// at startup.
///
/// # Errors
/// Fails if they are too large.
pub fn check_metadata(config: &Config, advertised: SocketAddr) -> Result<(), AgentError> {
    gossip::encode(&core_settings::metadata(config, advertised))?;
    Ok(())
}

/// An agent with its sockets and its state, ready to run.
#[derive(Debug)]
pub struct Agent {
    configuration: LiveConfig,
    /// The event loop. Boxed because it is large and is moved into its task.
    event_loop: Box<EventLoop>,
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
    may_change_address: bool,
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
        Self::bind_with(LiveConfig::fixed(config, token), None).await
    }

    /// Builds an agent that is ready to run: locks the state directory, binds the sockets, loads the node's identity,
    /// and creates the state machine and the event loop. No task is started yet. If the stored state may be a copy of a
    /// node on which a cluster may depend, such as one that has voted or is a voter, the agent is built for quarantine,
    /// with a temporary id, a derived cluster name and no server. `preferred` is the address that an earlier run in
    /// this process has chosen to advertise instead of the default, if any.
    async fn bind_with(
        configuration: LiveConfig,
        preferred: Option<Advertised>,
    ) -> Result<Self, AgentError> {
        // Lock the state directory, and bind every socket. `clearance` says whether the stored identity may be used at
        // the advertised address. `quarantine` is `Some` if it may not.
        let config = configuration.now().config.clone();
        let state = StateDir::open(&config.state_dir)?;
        let listeners = bind_listeners(&config).await?;
        let (sockets, advertised, clearance) = bind_gossip(&config, &state, preferred).await?;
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
        let settings = Settings {
            cluster,
            timing: core_settings::timing(&config),
            key: node.founding.key.clone(),
            addr: advertised.addr,
            epoch: node.epoch,
            former: previous_epoch,
            metadata,
            cached,
            encryption: key_reload::load_at_startup(&config, bound, &mut system_rng())?,
            read_record: gossip::Record::read,
            seed: rng.next_u64(),
        };
        // This is true if the address was chosen automatically, and no cluster's configuration can name this node yet.
        // The agent may then move to an address to which the seeds point.
        let may_change_address = may_change_address(&config, &node);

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
        prepare_machine(&mut machine, &config, &about, &pollers, on_disk);
        restore_recovery(&mut machine, &state, driver, started);

        // Connect the other tasks to the event loop.
        let (command_tx, command_rx) = mpsc::channel(CHANNEL_CAPACITY);
        let (request_tx, request_rx) = mpsc::channel(CHANNEL_CAPACITY);
        let (update_tx, update_rx) = mpsc::channel(CHANNEL_CAPACITY);
        let (planner_tx, planner_rx) = mpsc::channel(1);
        let (change_tx, change_rx) = mpsc::channel(membership_rpc::MAX_QUEUED_REQUESTS);
        let (key_change_tx, key_change_rx) = mpsc::channel(key_reload::MAX_QUEUED_CHANGES);

        // A driver polls its server. Without a driver, a crash is noticed by watching the server's ports.
        let crash_watch = driver.is_none().then(CrashWatch::default);
        // In a cluster that has no server, the agents agree on replacements of voters themselves. This loads their
        // record and starts that protocol in the machine. An agent with `--server` only learns the outcome.
        let succession_store =
            SuccessionStore::open(&config, &mut machine, rng.next_u64(), started.instant);
        let inputs = EventLoopInputs {
            datagrams,
            commands: command_rx,
            planner: planner_rx,
            requests: request_rx,
            provider_updates: provider_updates::ProviderUpdates::new(update_rx),
            crash_watch,
            succession_store,
        };
        let outputs = EventLoopOutputs {
            key_changes: key_change_tx,
            change_requests: change_tx,
        };

        let reconciler_channels = (change_rx, PlannerLink(planner_tx));
        let is_quarantined = quarantine.is_some();
        // The operator holds the tasks that manage the server. `loop_hooks` is the part of it that runs inside the
        // event loop. In quarantine, the operator gets no backup task, because the node may be a copy.
        let (operator, loop_hooks) = Operator::new(
            &config,
            &mut machine,
            server,
            reconciler_channels,
            is_quarantined,
        );

        // The publisher makes the first snapshot. The handle reads the snapshots, sends commands to the event loop, and
        // carries the operator's state.
        let (publisher, snapshots) =
            Publisher::new(&machine, about.clone(), &pollers, loop_hooks, &remembered);
        let handle = operator.attach(create_handle(snapshots, command_tx, &publisher, &config));
        let channels = &handle.channels;
        channels.is_draining.send_replace(is_draining);
        channels
            .has_started_up
            .send_replace(previous_epoch.is_some());
        cloud_tags::restore(&config.state_dir, &pollers, &handle);

        let event_loop = Box::new(EventLoop::new(
            machine, state, inputs, about, publisher, outputs, new_key,
        ));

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
        })
    }

    /// Returns a handle through which other code in this process can query and control the agent.
    pub fn handle(&self) -> Handle {
        self.handle.clone()
    }

    /// Runs until `stop` completes or a client asks the agent to leave, then leaves the cluster gracefully. A reset of
    /// the node's state and a move end the run in the same way, and the result then tells the caller to bind again.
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
            let handlers = Handler::all(&config.flags.hooks());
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

        tasks.spawn(async move {
            let exit = Box::pin(event_loop.run(stop)).await;
            FinishedTask::EventLoop(event_loop, exit)
        });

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

        tasks.spawn(async move {
            transport::accept(self.streams, self.requests, quotas).await;
            FinishedTask::Other("stream")
        });

        #[cfg(feature = "dns")]
        if let Some(dns) = self.listeners.dns {
            tasks.spawn(dns.serve(self.handle.clone()).map(|never| match never {}));
        }

        let checks = own_endpoints::run_checks(self.handle.clone());
        tasks.spawn(checks.map(|never| match never {}));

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

/// Creates the handle, which shares the publisher's channels.
fn create_handle(
    snapshots: watch::Receiver<Arc<Snapshot>>,
    commands: mpsc::Sender<Command>,
    publisher: &Publisher,
    config: &Config,
) -> Handle {
    let mut handle = Handle::new(snapshots, commands);
    handle.channels = publisher.channels.clone();

    let has_clients = config.flags.dns.is_some() || !config.flags.hooks().is_empty();
    handle.channels.has_clients.send_replace(has_clients);

    let checks = OwnChecks::new(&config.flags.member.endpoint_checks);
    handle.channels.endpoint_checks.send_replace(checks);
    handle
}

/// Binds the gossip sockets, and decides whether the stored identity may be used at their address.
async fn bind_gossip(
    config: &Config,
    state: &StateDir,
    preferred: Option<Advertised>,
) -> Result<(Sockets, Advertised, Clearance), AgentError> {
    let interfaces = advertise::interfaces()?;
    let sockets = sockets::bind(advertise::bound_for(config.bind, &interfaces)).await?;
    let bound = sockets.addr;
    let rng = StdRng::from_rng(&mut system_rng());

    let advertised = choose_address(config, state, bound, &interfaces, preferred)?;
    let arrival = Arrival::read(
        state,
        config,
        advertised.addr,
        &interfaces,
        clock().unix_ms(),
    )?;

    // The node is displaced if its stored state belongs in another place. `decide` then searches for the original, the
    // node from which the state may have been copied, and the sockets are closed meanwhile. Another displaced node,
    // which had this address before, may be searching too, and would take the open port for its own original.
    let open_sockets = if arrival.is_displaced() {
        drop(sockets);
        None
    } else {
        Some(sockets)
    };
    let clearance = Box::pin(arrival.decide(state, config, rng)).await?;

    let sockets = match open_sockets {
        Some(sockets) => sockets,
        None => sockets::bind(bound).await?,
    };
    Ok((sockets, advertised, clearance))
}

/// Chooses the address to advertise. An address that the flags determine always wins. Otherwise the order is:
/// `preferred` if this host still has it, then the address of the previous run if it is still usable, and last the
/// automatic choice.
fn choose_address(
    config: &Config,
    state: &StateDir,
    bound: SocketAddr,
    interfaces: &[InterfaceAddr],
    preferred: Option<Advertised>,
) -> Result<Advertised, AdvertiseError> {
    let default = advertise::choose(config.advertise.as_ref(), bound, interfaces)?;
    if !advertise::is_automatic(config.advertise.as_ref(), bound) {
        return Ok(default);
    }

    if let Some(Advertised { addr, because }) = preferred
        && interfaces.iter().any(|interface| interface.ip == addr.ip())
    {
        return Ok(Advertised {
            addr: SocketAddr::new(addr.ip(), bound.port()),
            because,
        });
    }

    let previous = LocationRecord::read(&config.state_dir).map(|record| record.home.addr.ip());
    let Some(previous) = previous.filter(|ip| *ip != default.addr.ip()) else {
        return Ok(default);
    };

    let stored_node = state.node().ok().flatten();
    let is_configured = stored_node.is_some_and(|node| is_configured(&node));
    // The previous address is kept if this host still has it. One that other hosts are unlikely to reach is kept only
    // if a cluster's configuration may name it, and a loopback address never.
    let kept = advertise::keep_previous(previous, is_configured, bound, interfaces);
    Ok(kept.unwrap_or(default))
}

fn may_change_address(config: &Config, node: &NodeRecord) -> bool {
    advertise::is_automatic(config.advertise.as_ref(), config.bind) && !is_configured(node)
}

/// Returns true if a cluster's configuration may name this node, and so its address.
fn is_configured(node: &NodeRecord) -> bool {
    node.founding.afresh(new_key()).is_none()
}

async fn bind_listeners(config: &Config) -> Result<ClientListeners, AgentError> {
    let mut listeners = http::bind(&config.http).await?;
    if let Some(addr) = config.flags.metrics {
        listeners.push(http::bind_metrics(addr).await?);
    }
    Ok(ClientListeners {
        http: listeners,
        #[cfg(feature = "dns")]
        dns: crate::dns::DnsServer::bind(config.flags.dns).await?,
    })
}

/// Starts gossip with the ids of the cached peers, before any provider has answered.
fn start_gossip(
    settings: Settings,
    config: &Config,
    remembered: &BTreeMap<SocketAddr, NodeId>,
    now: Instant,
) -> Result<Gossip, gossip::MetadataTooLarge> {
    let has_providers = !config.retry_join.is_empty();

    let mut gossip = Gossip::new(settings, now)?;
    gossip.remember(remembered, has_providers, now);
    Ok(gossip)
}

/// Tells a new state machine what it must know before its first input.
fn prepare_machine(
    machine: &mut Machine,
    config: &Config,
    about: &AgentStartupInfo,
    pollers: &[ProviderPoller],
    on_disk: StateOnDisk,
) {
    let now = about.started.instant;
    // The change indexes differ from those of earlier runs, so a long poll from before a restart returns at once.
    machine.offset_indexes(about.index_base());

    let providers: Vec<_> = pollers.iter().map(ProviderPoller::seeds).collect();
    machine.set_providers(&providers, now);

    let is_dual_stack = about.bound.ip() == IpAddr::V6(Ipv6Addr::UNSPECIFIED);
    if config.seed_gate == SeedGate::Strict && is_dual_stack {
        // The strict gate needs a response from every reachable seed, and this socket reaches IPv4 and IPv6 ones.
        machine.await_both_families();
    }

    match on_disk {
        StateOnDisk::Saved => {}
        StateOnDisk::Unsaved => machine.note_unsaved_epoch(),
        StateOnDisk::Unused(fault) => machine.handle_fault(fault, now),
    }
    // This loads the stored history of membership changes, unless it is another cluster's.
    history_store::restore(machine, &config.state_dir, now);
}

/// Continues a `voters recover` request from before the restart, if it takes effect at the server's next start.
fn restore_recovery(
    machine: &mut Machine,
    state: &StateDir,
    driver: Option<&dyn Driver>,
    started: Clock,
) {
    let needs_start =
        driver.is_some_and(|driver| driver.kind().facts().recovery == Some(Recovery::Start));
    let stored = recovery::load(state, started.wall);

    if needs_start && let Some((request, has_expired)) = stored {
        machine
            .bootstrap()
            .restore_recovery(request, has_expired, started.instant);
        machine.finish_input(started.instant);
    }
}

/// A task that has ended.
enum FinishedTask {
    EventLoop(Box<EventLoop>, AgentExit),
    Api,
    /// Any other task, with its name for the error message.
    Other(&'static str),
}

/// The persistent state with which the node starts.
struct StartupState {
    node: NodeRecord,
    /// The start timestamp of the agent's previous run, if one was recorded.
    previous_epoch: Option<Epoch>,
    /// The members' addresses from the previous run.
    cached: Vec<SocketAddr>,
    on_disk: StateOnDisk,
}

impl StartupState {
    /// Creates a node with a temporary id, for a run that cannot use the stored state because of `fault`.
    fn temporary(fault: Reason, cached: Vec<SocketAddr>, unix_ms: u64) -> Self {
        let node = NodeRecord {
            epoch: Epoch::next(None, unix_ms),
            founding: BootstrapRecord::blank(new_key()),
        };
        Self {
            node,
            previous_epoch: None,
            cached,
            on_disk: StateOnDisk::Unused(fault),
        }
    }
}

/// How the state on disk relates to the one with which the node starts.
enum StateOnDisk {
    Saved,
    /// It lacks the new epoch. The event loop repeats the write, and reports its failure.
    Unsaved,
    /// The node runs under a temporary id, and does not vote in bootstrap.
    Unused(Reason),
}

/// Saves this run's start timestamp to disk, before any other node can learn of it. If the stored state is unreadable,
/// or is held in quarantine as a possible copy, it is left untouched and the node runs under a temporary id. A copy
/// that is not held (`is_copy`) is used, normally under a new key and id.
fn load_startup_state(
    state: &StateDir,
    config: &Config,
    clearance: &Clearance,
    started: Clock,
) -> Result<StartupState, StateError> {
    let unix_ms = started.unix_ms();
    // The result is examined only after the quarantine, which takes precedence over an unreadable file.
    let loaded = load_node(state, config);

    let (location, is_copy) = match clearance {
        Clearance::Free { record, is_copy } => (record, *is_copy),
        Clearance::Held(quarantine) => {
            let reason = quarantine.reason(config);
            tracing::warn!("{reason}");
            return Ok(StartupState::temporary(reason, Vec::new(), unix_ms));
        }
    };
    let stored = match loaded {
        Ok(stored) => stored,
        Err(error) => {
            log_unusable_state(&error);
            return Ok(StartupState::temporary(
                error.reason(),
                state.peers(),
                unix_ms,
            ));
        }
    };

    let previous_epoch = stored.as_ref().map(|node| node.epoch);
    let epoch = Epoch::next(previous_epoch, unix_ms);
    let founding = match stored {
        // A copy keeps its key and id if a cluster may depend on them. Such a copy is not held in quarantine if it runs
        // in the place that its state records, as after a restore on the same host.
        Some(node) if is_copy => renew_copied_identity(node.founding, state, config)?,
        Some(node) => node.founding,
        None => BootstrapRecord::blank(new_key()),
    };
    let node = NodeRecord { epoch, founding };

    // A failed write stops the start, unless this node has already started a server. Such a node starts anyway, and the
    // event loop repeats the write.
    let on_disk = match state.keep_node(&node) {
        Ok(()) => StateOnDisk::Saved,
        Err(_) if node.founding.has_started_server() => StateOnDisk::Unsaved,
        Err(error) => return Err(error),
    };
    // These two records let a later start detect a copy: the directory's fingerprint, and the place in which the node
    // runs. A failure to write either is only logged.
    state.record_location(state.locations());
    quarantine::store_location(location, &config.state_dir);

    Ok(StartupState {
        node,
        previous_epoch,
        cached: state.peers(),
        on_disk,
    })
}

/// Gives a copied record a new key and id. Returns it unchanged if a cluster may depend on its id.
fn renew_copied_identity(
    copied: BootstrapRecord,
    state: &StateDir,
    config: &Config,
) -> Result<BootstrapRecord, StateError> {
    // Copies of one state directory, for example from a machine image, would otherwise share a node id.
    let Some(renewed) = copied.afresh(new_key()) else {
        return Ok(copied);
    };
    tracing::info!(
        "the state directory was copied, so this agent starts as a new node with a new id"
    );

    // An image is often taken from a drained host. Its copies serve, and have their own tags in the cloud.
    if let Err(error) = files::remove_host_facts(&config.state_dir) {
        tracing::warn!(%error, "cannot remove the original's drain and cloud tags: make --state-dir writable");
    }

    if !config.retry_join.is_empty() {
        // The original's peers would connect this agent's seeds to the original's cluster.
        state.keep_peers(&[])?;
    }
    Ok(renewed)
}

/// Reads the stored node. Without a server, its record of the voters must be readable too: the node would otherwise count
/// voters that have been replaced, and report a second quorum with them.
fn load_node(state: &StateDir, config: &Config) -> Result<Option<NodeRecord>, StateError> {
    let node = state.node()?;
    if config.server.is_none() {
        succession_record::load(&config.state_dir)?;
    }
    Ok(node)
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

#[expect(
    clippy::disallowed_methods,
    reason = "the shell reads both clocks, once and together"
)]
fn clock() -> Clock {
    Clock {
        instant: Instant::now(),
        wall: SystemTime::now(),
    }
}

#[expect(clippy::disallowed_methods, reason = "the only source of randomness")]
fn system_rng() -> rand::rngs::ThreadRng {
    rand::rng()
}

/// Generates the signing key for a new node.
fn new_key() -> NodeKey {
    NodeKey::new(&Zeroizing::new(system_rng().random()))
}

fn log_unusable_state(error: &impl std::fmt::Display) {
    tracing::error!(
        %error,
        "the state file is unusable, so this agent cannot take part in bootstrapping a cluster: \
         run `chronik-agent bootstrap` and follow its advice"
    );
}
