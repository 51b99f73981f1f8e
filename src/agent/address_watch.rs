//! Watches for changes to this host's IP address while the agent runs.

use std::{io, net::SocketAddr, os::fd::OwnedFd, time::Duration};

use rustix::net::{
    AddressFamily, RecvFlags, SocketFlags, SocketType, bind, netlink::SocketAddrNetlink, recv, socket_with,
};
use tokio::{
    io::{Interest, unix::AsyncFd},
    time::{sleep, timeout},
};

use crate::{
    config::Config,
    net::advertise::{self, Advertised},
    os::fd_limit,
};

/// Interval between the two checks that must agree before a new address is used.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(2);
/// Fallback polling interval, for environments that deliver no netlink notifications, such as some sandboxes.
const FALLBACK_POLL_INTERVAL: Duration = Duration::from_secs(60);
/// The netlink(7) groups for link and address changes: `RTMGRP_LINK`, `RTMGRP_IPV4_IFADDR`, `RTMGRP_IPV6_IFADDR`.
const NETLINK_GROUPS: u32 = 0x1 | 0x10 | 0x100;

/// Waits until two consecutive checks find the same replacement for the advertised address `now`, and returns it.
pub(super) async fn wait_for_address_change(config: &Config, now: SocketAddr) -> Advertised {
    let netlink = open_netlink_socket().ok();
    let mut candidate = None;
    loop {
        // Listing the interfaces worked at startup, so treat a failure as transient.
        let interfaces = advertise::interfaces().unwrap_or_default();
        let next = advertise::moved(config.advertise.as_ref(), config.bind, now, &interfaces);
        match next {
            Some(next) if candidate.as_ref() == Some(&next) => return next,
            next => candidate = next,
        }
        match (&candidate, &netlink) {
            (Some(_), _) | (None, None) => sleep(CONFIRM_INTERVAL).await,
            (None, Some(netlink)) => {
                _ = timeout(FALLBACK_POLL_INTERVAL, wait_for_notification(netlink)).await
            }
        }
    }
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
    let take = |socket: &OwnedFd| Ok(recv(socket, &mut [0; 64], RecvFlags::TRUNC)?);
    while netlink.try_io(Interest::READABLE, take).is_ok() {}
}
