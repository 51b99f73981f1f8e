//! Detects that the agent is stranded in a dead network namespace. That happens if it shares the network of a container
//! that restarts: the runtime deletes the interface, and gives the new container a new namespace, which the agent can
//! enter only by a restart of its own.

use std::{fs, io, net::IpAddr, path::Path, time::Duration};

use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// About 30 s: time to replace an interface, and far less than the 300 s for which a service stays without its agent.
const POLLS_WITHOUT_INTERFACE: u32 = 6;

/// Lists the namespace's interfaces, including those that are down or have no address.
const INTERFACE_TABLE: &str = "/proc/self/net/dev";
/// A setting that only the host's own network namespace has.
const HOST_ONLY_SETTING: &str = "/proc/sys/net/core/netdev_max_backlog";
/// The kernel creates these in every namespace: loopback, and the fallback device of each loaded tunnel module.
const BUILT_IN_INTERFACES: [&str; 10] = [
    "lo", "tunl0", "sit0", "gre0", "gretap0", "erspan0", "ip_vti0", "ip6_vti0", "ip6tnl0",
    "ip6gre0",
];

/// Waits until the namespace has lost its last interface, and returns the error with which to exit.
pub(super) async fn wait(advertised: IpAddr) -> io::Error {
    // A restart gives a host no other network, and an agent on loopback needs none.
    if Path::new(HOST_ONLY_SETTING).exists() || advertised.is_loopback() {
        return std::future::pending().await;
    }

    let mut network = Network::NotYetAttached;
    loop {
        if let Ok(table) = fs::read_to_string(INTERFACE_TABLE) {
            network = network.after_poll(has_interface(&table));
        }
        if network.is_dead() {
            return io::Error::new(
                io::ErrorKind::NetworkDown,
                "its last network interface was deleted, as when a container whose network it shares restarts; \
                 restart the agent's container, or give it a restart policy",
            );
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The history of a namespace's interfaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Network {
    NotYetAttached,
    Attached,
    Detached { polls: u32 },
}

impl Network {
    fn after_poll(self, has_interface: bool) -> Self {
        match self {
            _ if has_interface => Self::Attached,
            Self::NotYetAttached => self,
            Self::Attached => Self::Detached { polls: 1 },
            Self::Detached { polls } => Self::Detached { polls: polls + 1 },
        }
    }

    fn is_dead(self) -> bool {
        matches!(self, Self::Detached { polls } if polls >= POLLS_WITHOUT_INTERFACE)
    }
}

/// Returns true if `table`, the text of [`INTERFACE_TABLE`], lists an interface that is not built in.
fn has_interface(table: &str) -> bool {
    // The two header lines have no colon.
    let mut rows = table.lines().filter_map(|line| line.split_once(':'));
    rows.any(|(name, _counters)| !BUILT_IN_INTERFACES.contains(&name.trim()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_and_fallback_tunnels_do_not_count() {
        let built_in = "Inter-|   Receive\n face |bytes\n    lo: 0 0\n tunl0: 0 0\n  sit0: 0 0\nip6tnl0: 0 0\n";

        assert!(!has_interface(built_in));
        for name in ["eth0", "wg0", "sit1"] {
            assert!(has_interface(&format!("{built_in}  {name}: 0 0\n")));
        }
    }

    /// Each character is a poll, and `+` one that finds an interface.
    #[test]
    fn network_is_dead_only_after_a_lasting_loss() {
        for (polls, is_dead) in [
            ("+------", true),
            ("---+------", true),
            ("+-----", false),
            ("+-----+-----", false),
            ("------------", false),
        ] {
            let network = polls
                .chars()
                .fold(Network::NotYetAttached, |network, poll| {
                    network.after_poll(poll == '+')
                });

            assert_eq!(network.is_dead(), is_dead, "{polls}");
        }
    }
}
