//! Runs the agent as a process: handles signals, and restarts the agent after a reset, a change of address or the rollout of a key.

use chronik_os::{
    fd_limit,
    log::{Log, subscriber::Levels},
    signals::Signals,
    systemd::ServiceManager,
    watchdog,
};
use futures_util::future::BoxFuture;
use tokio::sync::watch;

use super::{
    address::{
        address_watch,
        bridge_watch::BridgeWatch,
        selection::{AddressHints, may_use_outer_address},
    },
    configuration::{persistent_tags, reload::ConfigReloader},
    error::AgentError,
    event_loop::AgentExit,
    instance::Agent,
    pending_key::{self, KeyUse},
    state::future_start,
    stranded,
    system::clock,
};
use crate::{
    config::{Config, sources::Sources},
    handle::live_config::LiveConfig,
    net::{advertise, outer_address::OwnNetworks},
    storage::location::LocationRecord,
};

/// Runs an agent until SIGTERM, SIGINT or a `leave` request. If the agent hangs, a watchdog logs an error and exits the
/// process. SIGHUP reloads `sources`, from which `config` was built.
///
/// # Errors
/// Fails if the agent cannot start, if its network namespace dies, or if a second signal interrupts the graceful leave.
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
    #[cfg(feature = "k8s")]
    let (config, sources) = super::configuration::start_ordinal::apply(config, sources).await;
    let (mut reloader, configuration) = ConfigReloader::new(config, sources, levels)?;

    let mut hints = AddressHints::default();
    let mut key_use = KeyUse::AfterRollout;
    loop {
        let running = run_until_restart(
            configuration.clone(),
            &mut reloader,
            &mut hints,
            &mut key_use,
            log,
            &mut signals,
        );
        match Box::pin(running).await? {
            AgentExit::Left => return Ok(()),
            AgentExit::StartOver => tracing::info!("starting over as a new node"),
            AgentExit::Moved => tracing::info!("restarting with a new address, identity or key"),
        }
    }
}

/// Binds and runs the agent once, until it leaves or must restart. `hints` carries a better address over to the next run.
async fn run_until_restart(
    configuration: LiveConfig,
    reloader: &mut ConfigReloader,
    hints: &mut AddressHints,
    key_use: &mut KeyUse,
    log: &Log,
    signals: &mut Signals,
) -> Result<AgentExit, AgentError> {
    // Binding records the new address, so read the previous one first.
    let config = configuration.now().config.clone();
    let previous_ip = LocationRecord::read(&config.state_dir).map(|record| record.home.addr.ip());
    let mut agent = Agent::bind_with(configuration, hints, *key_use).await?;

    let handle = agent.handle();
    let current = handle.snapshot().about.advertised;

    // An outer address is on no interface, so no change of the interfaces is a reason to give it up.
    let is_automatic = advertise::is_automatic(config.advertise.as_ref(), config.bind);
    let is_outer = agent.is_outer;
    let has_pending_key = agent.has_pending_key;
    let is_first_choice = hints.preferred.is_none() && !is_outer;
    let may_return_to_previous_ip = is_automatic && is_first_choice;
    let follows_seeds = agent.may_change_address && is_first_choice;
    if may_return_to_previous_ip {
        let stand_in = address_watch::StandIn::new(current, previous_ip);
        agent.event_loop.set_stand_in(stand_in);
    }

    if may_use_outer_address(&config) && !is_outer && !agent.is_quarantined() {
        // A server that has run at this address may be known by it, to the other containers on its bridge.
        let is_known_here = agent.has_started_server && previous_ip == Some(current.ip());
        let watch = BridgeWatch::new(
            OwnNetworks::read()?,
            !is_known_here,
            previous_ip.is_none(),
            hints.outer.clone(),
        );
        agent.event_loop.set_bridge_watch(watch);
    }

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
            next = address_watch::wait_for_address_change(&config, current), if !is_outer => tracing::info!(
                was = %current, now = %next.addr, because = next.because,
                "this host's address has changed; the agent is moving to the new one"
            ),
            next = address_watch::wait_for_seed_address(&handle), if follows_seeds => {
                tracing::info!(
                    was = %current, now = %next.addr, because = next.because,
                    "the seeds point to another address of this host; the agent is moving to it"
                );
                hints.preferred = Some(next);
            }
            next = address_watch::wait_for_previous_address(&handle, previous_ip),
                if may_return_to_previous_ip =>
            {
                tracing::info!(
                    was = %current, now = %next.addr,
                    "the address of the previous run has appeared; the agent is moving back to it"
                );
                hints.preferred = Some(next);
            }
            outer = address_watch::wait_for_outer_address(&handle) => {
                tracing::info!(
                    was = %current, now = %outer,
                    "a listed instance leads back to this agent; the agent is moving to that address"
                );
                hints.outer.push(outer);
            }
            () = pending_key::wait_for_rollout(&handle, &config), if has_pending_key => {
                tracing::info!("no member lacks the new gossip key; the agent begins to use it");
                *key_use = KeyUse::AtOnce;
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
        // No member could hear a leave message.
        error = stranded::wait(current.ip()) => return Err(error.into()),
        () = reloader.serve(&handle) => return Err(AgentError::TaskEnded("configuration")),
    };

    // A second one aborts it, unless it follows so closely that it counts as a duplicate. After a signal, the process
    // exits even if a reset has asked for a restart.
    tokio::select! {
        ended = running => ended.map(|_| AgentExit::Left),
        () = signals.next_stop() => Err(AgentError::Aborted),
    }
}
