//! Gives a new state machine what the previous run has left, before its first input.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv6Addr, SocketAddr},
    time::Instant,
};

use chronik_core::{
    gossip::{self, Gossip, Settings},
    machine::Machine,
    node::NodeId,
    seats::Participation,
    trust::TrustSettings,
};
use chronik_servers::{Driver, Recovery};

use super::load::StateOnDisk;
use crate::{
    config::Config,
    net::outer_address::OwnNetworks,
    retry_join::ProviderPoller,
    snapshot::{AgentStartupInfo, Clock},
    storage::{
        state_dir::{StateDir, recovery},
        succession_record, trusted_ids,
    },
};

/// Starts gossip with the ids of the cached peers, before any provider has answered.
pub(crate) fn start_gossip(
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

/// Returns what the agent trusts besides its providers' lists.
pub(crate) fn trust_settings(
    config: &Config,
    remembered: &BTreeMap<SocketAddr, NodeId>,
) -> std::io::Result<TrustSettings> {
    // Only trusted members are cached, and the cache may be older than `trusted.json`.
    let mut ids = trusted_ids::load(&config.state_dir);
    let stored = BTreeSet::from_iter(ids.iter().copied());
    ids.extend(remembered.values().filter(|id| !stored.contains(id)));

    Ok(TrustSettings {
        named_networks: config.trusted_networks.clone(),
        own_networks: OwnNetworks::read()?.into_vec(),
        remembered: ids,
    })
}

/// Tells a new state machine what it must know before its first input.
pub(crate) fn prepare_machine(
    machine: &mut Machine,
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
    if is_dual_stack {
        // A bootstrap needs a response from every reachable seed, and this socket reaches IPv4 and IPv6 ones.
        machine.await_both_families();
    }

    match on_disk {
        StateOnDisk::Saved => {}
        StateOnDisk::Unsaved => machine.note_unsaved_epoch(),
        StateOnDisk::Unused(fault) => machine.handle_fault(fault, now),
    }
}

/// Continues a `voters recover` request from before the restart, if it takes effect at the server's next start.
pub(crate) fn restore_recovery(
    machine: &mut Machine,
    state: &StateDir,
    driver: Option<&dyn Driver>,
    started: Clock,
) {
    let needs_start = driver
        .is_some_and(|driver| driver.kind().properties().recovery_method == Some(Recovery::Start));
    let stored = recovery::load(state, started.wall);

    if needs_start && let Some((request, has_expired)) = stored {
        machine
            .bootstrap()
            .restore_recovery(request, has_expired, started.instant);
        machine.finish_input(started.instant);
    }
}

/// Starts `machine`'s part in replacing voters, from the stored record. An agent with `--server` only learns the
/// outcome. Returns false if the record is unreadable, in which case the agent takes no part. `seed` must be random.
pub(crate) fn start_succession(
    machine: &mut Machine,
    config: &Config,
    seed: u64,
    now: Instant,
) -> bool {
    let participation = if config.server.is_some() {
        Participation::Driver
    } else if config.replace_voters {
        Participation::Successor
    } else {
        Participation::Voter
    };

    match succession_record::load(&config.state_dir) {
        Ok(stored) => {
            machine.start_succession(participation, Some(stored), seed, now);
            true
        }
        Err(error) => {
            tracing::warn!(%error, "this agent takes no part in replacing voters");
            false
        }
    }
}
