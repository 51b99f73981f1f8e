//! Watches for a reason to advertise another address: this host's has changed, or the seeds point to a better one.

use std::{
    collections::BTreeSet,
    io,
    net::{IpAddr, SocketAddr},
    os::fd::OwnedFd,
    time::{Duration, Instant},
};

use chronik_core::{
    bootstrap::{Attestation, InitialConfig},
    machine::Machine,
};
use chronik_os::{clock::now, fd_limit};
use rustix::net::{
    AddressFamily, RecvFlags, SocketFlags, SocketType, bind, netlink::SocketAddrNetlink, recv,
    socket_with,
};
use tokio::{
    io::{Interest, unix::AsyncFd},
    time::{sleep, timeout},
};

use crate::{
    config::Config,
    handle::Handle,
    net::{
        advertise::{self, Advertised, InterfaceAddr},
        seed_address::{self, Seed},
    },
    snapshot::Snapshot,
};

/// Interval between the two checks that must agree before a new address is used.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(2);
/// Fallback polling interval, for environments that deliver no netlink notifications, such as some sandboxes.
const FALLBACK_POLL_INTERVAL: Duration = Duration::from_secs(60);
/// How long after its start the agent still moves back to the address of its previous run.
const LATE_ADDRESS_TIMEOUT: Duration = Duration::from_secs(300);
/// The netlink(7) groups for link and address changes: `RTMGRP_LINK`, `RTMGRP_IPV4_IFADDR`, `RTMGRP_IPV6_IFADDR`.
const NETLINK_GROUPS: u32 = 0x1 | 0x10 | 0x100;

/// Waits until two consecutive checks find the same replacement for the advertised address `current`, and returns it.
pub(crate) async fn wait_for_address_change(config: &Config, current: SocketAddr) -> Advertised {
    let netlink = open_netlink_socket().ok();
    let mut candidate = None;

    loop {
        // Listing the interfaces worked at startup, so treat a failure as transient. An empty list has no replacement.
        let interfaces = advertise::interfaces().unwrap_or_default();
        // `moved` returns the address to use instead of `current`, or `None` if there is no reason to change.
        match advertise::moved(config.advertise.as_ref(), config.bind, current, &interfaces) {
            Some(next) if candidate.as_ref() == Some(&next) => return next,
            next => candidate = next,
        }

        // A candidate is checked again soon. Without one, the kernel's notification is the time to look.
        if candidate.is_none()
            && let Some(netlink) = &netlink
        {
            timeout(FALLBACK_POLL_INTERVAL, wait_for_notification(netlink))
                .await
                .ok();
        } else {
            sleep(CONFIRM_INTERVAL).await;
        }
    }
}

/// Tells whether an address that the agent has chosen itself only stands in for one on a network that is not up yet.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StandIn {
    /// The time until which the agent waits for the address of its previous run.
    awaits_previous_until: Option<Instant>,
}

impl StandIn {
    pub(crate) fn new(current: SocketAddr, previous: Option<IpAddr>) -> Self {
        let interfaces = advertise::interfaces().unwrap_or_default();
        let has_network = interfaces.iter().any(InterfaceAddr::is_external);
        let has_lost_address = previous.is_some_and(|ip| ip != current.ip() && !ip.is_loopback());
        Self {
            awaits_previous_until: (has_lost_address && !has_network)
                .then(|| now() + LATE_ADDRESS_TIMEOUT),
        }
    }

    /// A loopback address is given up whenever another appears, so it serves only a cluster that was formed on loopback.
    pub(crate) fn is_in_use(self, machine: &Machine, now: Instant) -> bool {
        let cluster = machine.bootstrap_status().cluster.as_ref();
        let config = cluster.and_then(|cluster| cluster.initial_config.as_ref());
        let mut founders = config.into_iter().flat_map(InitialConfig::founders);
        let needs_network = founders.any(|founder| !founder.addr.ip().is_loopback());

        (needs_network && machine.me().addr().ip().is_loopback())
            || self.awaits_previous_until.is_some_and(|until| now < until)
    }
}

/// Waits until the previous run's address appears on an interface that comes up later than the agent, and returns it.
/// Never returns if the agent has that address already, or the host does not get it in time.
pub(crate) async fn wait_for_previous_address(
    handle: &Handle,
    previous: Option<IpAddr>,
) -> Advertised {
    let about = handle.snapshot().about.clone();

    if let Some(previous) = previous
        && previous != about.advertised.ip()
        && let Ok(found) = timeout(LATE_ADDRESS_TIMEOUT, wait_for_ip(previous, about.bound)).await
    {
        return found;
    }
    std::future::pending().await
}

/// Polls the interfaces until one that other hosts can reach has the address `ip`.
async fn wait_for_ip(ip: IpAddr, bound: SocketAddr) -> Advertised {
    // With `true`, an interface that other hosts are unlikely to reach would count too.
    let is_in_cluster_configuration = false;

    loop {
        sleep(CONFIRM_INTERVAL).await;

        let interfaces = advertise::interfaces().unwrap_or_default();
        if let Some(found) =
            advertise::keep_previous(ip, is_in_cluster_configuration, bound, &interfaces)
        {
            return found;
        }
    }
}

/// Waits until the seeds point to another of this host's addresses, and returns it. Never returns once the current
/// address is confirmed, or may have entered a cluster's configuration.
pub(crate) async fn wait_for_seed_address(handle: &Handle) -> Advertised {
    let mut snapshots = handle.subscribe();
    let mut aliases = handle.channels.addresses.alias_seeds.subscribe();
    let mut checked_seeds = Vec::new();
    let mut checked_members = Vec::new();

    loop {
        let snapshot = snapshots.borrow_and_update().clone();
        let seeds = describe_seeds(&snapshot, &aliases.borrow_and_update());
        let members = some_member_addrs(&snapshot);
        let current = snapshot.about.advertised;
        // If a provider lists the current address, other agents already dial it.
        let is_confirmed = seeds.iter().any(|seed| seed.addr.ip() == current.ip());
        if may_be_configured(&snapshot) || is_confirmed {
            break;
        }
        drop(snapshot);

        if seeds != checked_seeds || members != checked_members {
            let interfaces = advertise::interfaces().unwrap_or_default();
            if let Some(next) = seed_address::choose(
                current,
                &seeds,
                &members,
                &interfaces,
                seed_address::route_source,
            ) {
                return next;
            }
            // No better address was found. If one of the seeds is already a member, the current address works, so stop
            // looking.
            if seeds.iter().any(|seed| seed.is_member) {
                break;
            }
            checked_seeds = seeds;
            checked_members = members;
        }

        let changed = tokio::select! {
            changed = snapshots.changed() => changed,
            changed = aliases.changed() => changed,
        };
        if changed.is_err() {
            break;
        }
    }
    std::future::pending().await
}

/// Waits until the event loop has found the address of the host behind a container bridge, and returns it.
pub(crate) async fn wait_for_outer_address(handle: &Handle) -> SocketAddr {
    let mut found = handle.channels.addresses.outer_address.subscribe();
    loop {
        if let Some(addr) = *found.borrow_and_update() {
            return addr;
        }
        if found.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

fn some_member_addrs(snapshot: &Snapshot) -> Vec<SocketAddr> {
    let others = snapshot
        .membership
        .active()
        .filter(|member| member.id != snapshot.about.id);
    others
        .map(|member| member.addr)
        .take(seed_address::MAX_ROUTES)
        .collect()
}

/// Lists every provider's seeds, with what is known about each.
fn describe_seeds(snapshot: &Snapshot, aliases: &BTreeSet<SocketAddr>) -> Vec<Seed> {
    let members: BTreeSet<_> = snapshot
        .membership
        .active()
        .map(|member| member.addr)
        .collect();

    let mut seeds = Vec::new();
    for report in &snapshot.discovery.providers {
        seeds.extend(report.addrs.iter().map(|addr| Seed {
            addr: *addr,
            is_instance: report.instances.contains_key(addr),
            is_member: members.contains(addr),
            is_alias: aliases.contains(addr),
        }));
    }
    seeds
}

/// Returns true if a cluster's configuration may name this node's address: the node has voted, is a founder or a voter,
/// has a server with data, or is being admitted. It also returns true if that cannot be told, because the node's own
/// entry is missing or its stored state has a fault.
fn may_be_configured(snapshot: &Snapshot) -> bool {
    let Some(me) = snapshot.myself() else {
        return true;
    };
    let bootstrap = &snapshot.founding;

    let is_voter = bootstrap
        .cluster
        .as_ref()
        .is_some_and(|cluster| cluster.has_say(me.id));
    let has_server =
        me.bootstrap.attestation == Attestation::HoldsData || bootstrap.admits.is_some();
    me.bootstrap.has_voted || is_voter || has_server || bootstrap.fault.is_some()
}

/// Opens a netlink socket that receives notifications of interface and address changes.
fn open_netlink_socket() -> io::Result<AsyncFd<OwnedFd>> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    // The default protocol is `NETLINK_ROUTE`, which covers routes, links and addresses.
    let socket = socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, None)?;
    bind(&socket, &SocketAddrNetlink::new(0, NETLINK_GROUPS))?;
    fd_limit::register_readable(socket)
}

/// Waits for a netlink notification, then drains the socket. The content is not needed.
async fn wait_for_notification(netlink: &AsyncFd<OwnedFd>) {
    if netlink.readable().await.is_err() {
        // An error means that the runtime is being shut down.
        std::future::pending::<()>().await;
    }

    let discard_one = |socket: &OwnedFd| Ok(recv(socket, &mut [0; 64], RecvFlags::TRUNC)?);
    while netlink.try_io(Interest::READABLE, discard_one).is_ok() {}
}
