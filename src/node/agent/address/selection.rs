//! Binds the gossip sockets, and chooses the address to advertise.

use std::{io, net::SocketAddr};

use chronik_core::bootstrap::NodeRecord;
use chronik_os::kubernetes;
use rand::{SeedableRng as _, rngs::StdRng};

use crate::{
    agent::{
        error::AgentError,
        quarantine::{Arrival, Clearance},
        system::{clock, new_key, system_rng},
    },
    config::Config,
    net::{
        advertise::{self, AdvertiseError, Advertised, InterfaceAddr, ListenAddrs},
        outer_address::{self, OwnNetworks},
        sockets::{self, Sockets},
    },
    storage::{location::LocationRecord, state_dir::StateDir},
};

/// What earlier runs in this process have learnt about the address to advertise.
#[derive(Debug, Default)]
pub(crate) struct AddressHints {
    /// The address to which the seeds have pointed, or that of the previous run if it appeared late. It is set at most
    /// once, so that providers which disagree cannot keep the agent moving.
    pub(crate) preferred: Option<Advertised>,
    /// The listed addresses that have led back to the agent, the latest last. Each causes at most one restart.
    pub(crate) outer: Vec<SocketAddr>,
}

/// The gossip sockets, and the address at which peers are to reach them.
pub(crate) struct GossipBinding {
    pub(crate) sockets: Sockets,
    pub(crate) advertised: Advertised,
    /// True if `advertised` is the address of a container's host, which the agent has found itself.
    pub(crate) is_outer: bool,
    pub(crate) clearance: Clearance,
}

/// Binds the gossip sockets, and decides whether the stored identity may be used at their address.
pub(crate) async fn bind_gossip(
    config: &Config,
    state: &StateDir,
    hints: &AddressHints,
) -> Result<GossipBinding, AgentError> {
    let interfaces = advertise::interfaces()?;
    let sockets = sockets::bind(ListenAddrs::of(config, &interfaces).gossip).await?;
    let bound = sockets.addr;
    let mut rng = StdRng::from_rng(&mut system_rng());

    let outer = confirm_outer_address(config, hints, &sockets, &mut rng).await?;
    let is_outer = outer.is_some();
    let advertised = match outer {
        Some(outer) => outer,
        None => choose_address(config, state, bound, &interfaces, hints.preferred.clone())?,
    };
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
    Ok(GossipBinding {
        sockets,
        advertised,
        is_outer,
        clearance,
    })
}

/// Returns the outer address that this process has found, or else that of the previous run, if it leads back to
/// `sockets`. On another host it does not, so a copied state directory is still recognised by its address.
async fn confirm_outer_address(
    config: &Config,
    hints: &AddressHints,
    sockets: &Sockets,
    rng: &mut StdRng,
) -> io::Result<Option<Advertised>> {
    if !may_use_outer_address(config) {
        return Ok(None);
    }
    let stored = || LocationRecord::read(&config.state_dir)?.home.outer_addr();
    let Some(addr) = hints.outer.last().copied().or_else(stored) else {
        return Ok(None);
    };

    // The previous run may have had a virtual IP in `--advertise`.
    let networks = OwnNetworks::read()?;
    if networks.contains(addr.ip()) {
        return Ok(None);
    }
    if !outer_address::leads_back(addr, &sockets.tcp, &networks, rng).await {
        tracing::info!(%addr, "an outer address does not always lead to this agent, so it is not advertised");
        return Ok(None);
    }
    let because = "the host's address, which leads back to this agent; --advertise picks another";
    Ok(Some(Advertised {
        addr,
        because: because.to_owned(),
    }))
}

/// Returns false if a flag names the address, and in a pod, which Kubernetes makes reachable from every node.
pub(crate) fn may_use_outer_address(config: &Config) -> bool {
    advertise::is_automatic(config.advertise.as_ref(), config.bind) && !kubernetes::is_in_pod()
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

pub(crate) fn may_change_address(config: &Config, node: &NodeRecord) -> bool {
    advertise::is_automatic(config.advertise.as_ref(), config.bind) && !is_configured(node)
}

/// Returns true if a cluster's configuration may name this node, and so its address.
fn is_configured(node: &NodeRecord) -> bool {
    node.bootstrap.afresh(new_key()).is_none()
}
