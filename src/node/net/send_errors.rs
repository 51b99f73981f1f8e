//! Logs send errors caused by this host, such as a firewall rule, port exhaustion or a wrong bind address. Other nodes
//! see only an unresponsive member, so the cause must appear in this node's log.

use std::{io, net::SocketAddr};

use chronik_os::quota::LogThrottle;
use rustix::io::Errno;

/// A rate-limited logger for send errors caused by this host.
#[derive(Debug, Default)]
pub(crate) struct SendErrorLog(LogThrottle);

impl SendErrorLog {
    /// Logs a send error if this host is the cause, at most once a minute.
    pub(crate) fn record(&self, to: SocketAddr, error: &io::Error) {
        if let Some(remedy) = Errno::from_io_error(error).and_then(remedy)
            && self.0.is_due()
        {
            tracing::warn!(
                %to, %error, remedy,
                "cannot send to peer because of a problem on this host \
                 (logged at most once a minute)"
            );
        }
    }
}

/// Returns a troubleshooting hint for a local error, or `None` if the network or the peer may be the cause.
fn remedy(error: Errno) -> Option<&'static str> {
    Some(match error {
        Errno::PERM | Errno::ACCESS => {
            "a rule of this host's firewall forbids it, or its connection tracking table is \
             full: see `nft list ruleset`, and `dmesg` for nf_conntrack"
        }
        Errno::ADDRINUSE | Errno::ADDRNOTAVAIL => {
            "this host has no free port for one more connection: see what is using the ports \
             with `ss -s`, or widen net.ipv4.ip_local_port_range"
        }
        Errno::INVAL => {
            "other hosts cannot be reached from the --bind address: \
             bind an address that they can reach"
        }
        Errno::NOBUFS => {
            "a queue or the neighbour (ARP) table is full: \
             see `dmesg`, and net.ipv4.neigh.default.gc_thresh3"
        }
        Errno::MFILE | Errno::NFILE => {
            "too many files are open: raise the limit (ulimit -n, LimitNOFILE=)"
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_local_errors_have_a_troubleshooting_hint() {
        for local in [
            Errno::PERM,
            Errno::ADDRNOTAVAIL,
            Errno::INVAL,
            Errno::NOBUFS,
        ] {
            assert!(remedy(local).is_some(), "{local:?}");
        }

        for remote in [Errno::CONNREFUSED, Errno::HOSTUNREACH, Errno::TIMEDOUT] {
            assert!(remedy(remote).is_none(), "{remote:?}");
        }
    }
}
