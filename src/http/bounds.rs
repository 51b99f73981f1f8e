//! Defines the API's limits on request size, timeouts and concurrent clients.

use std::time::Duration;

/// The maximum size of a request body, in bytes. The longest list of addresses to join takes about 4 KiB.
pub(super) const BODY_MAX: usize = 64 * 1024;
/// The timeout for receiving a request body, which equals the timeout for the headers.
pub(super) const BODY_WITHIN: Duration = HEAD_WITHIN;
/// The maximum size of the request line and headers, in bytes. A long query and a token take about 2 KiB; the rest
/// allows for a browser's `localhost` cookies.
pub(super) const HEAD_MAX: usize = 16 * 1024;
/// The maximum number of headers in a request.
pub(super) const HEADERS_MAX: usize = 64;
/// The timeout for receiving the request headers, so that a slow client cannot hold a connection indefinitely.
pub(super) const HEAD_WITHIN: Duration = Duration::from_secs(10);
/// The number of connections at which each new one evicts the oldest, so that a client with many idle connections
/// cannot lock others out. Ordinary long polling stays below this number.
pub(super) const CROWD: usize = 32;
/// The grace period in which an evicted connection that has sent no request yet may still send one.
pub(super) const HEAD_WITHIN_CROWD: Duration = Duration::from_secs(1);
/// The write timeout: a connection is closed if its client reads nothing of the response for this long.
pub(super) const WRITE_STALL_MAX: Duration = Duration::from_secs(10);
/// The time allowed for in-flight responses at shutdown. It keeps the whole graceful shutdown within its 3 s limit.
pub(super) const DRAIN_MAX: Duration = Duration::from_secs(1);
/// The size in bytes up to which a response is exempt from the quota on unread responses. Nearly all responses are
/// smaller.
pub(super) const UNCOUNTED_MAX: u64 = 64 * 1024;
/// The maximum total size in bytes of large responses that clients have not read yet: enough for four lists of 16,384
/// members.
pub(super) const UNTAKEN_MAX: usize = 32 << 20;
/// The maximum number of addresses in one join request.
pub(super) const JOIN_ADDRS_MAX: usize = 64;
/// The maximum duration of a long poll, as in Consul's blocking queries.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(600);
/// The default duration of a long poll without `wait`. It is shorter than the 60 s idle timeout of common proxies.
pub(super) const WAIT_DEFAULT: Duration = Duration::from_secs(30);

/// The maximum number of connections, separately for local and exposed listeners. See [`Capacity::connections`].
const CONNECTIONS_MAX: usize = 1024;
/// The divisor applied to the file descriptor limit. Local and exposed connections may each use a quarter, which leaves
/// descriptors for gossip and the state directory.
const CONNECTION_SHARE: u64 = 4;
/// The maximum number of concurrent long polls.
const LONG_POLLS_MAX: usize = 512;

/// The API's concurrency limits, derived from the process's file descriptor limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Capacity {
    /// The maximum number of open connections; further ones wait in the listen backlog. Local and exposed listeners
    /// have separate pools of this size, so remote clients cannot lock out the local server.
    pub(super) connections: usize,
    /// The maximum number of concurrent long polls. It is at most half of the connections, so long polls cannot starve
    /// other requests.
    pub(super) long_polls: usize,
}

impl Capacity {
    /// Computes the limits for a process that may open this many file descriptors.
    pub(super) fn of(descriptors: u64) -> Self {
        let share = usize::try_from(descriptors / CONNECTION_SHARE).unwrap_or(CONNECTIONS_MAX);
        let connections = share.min(CONNECTIONS_MAX);
        Self { connections, long_polls: LONG_POLLS_MAX.min(connections / 2) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_descriptors_leave_room_for_gossip() {
        assert_eq!(Capacity::of(u64::MAX), Capacity { connections: 1024, long_polls: 512 });
        assert_eq!(Capacity::of(256), Capacity { connections: 64, long_polls: 32 });
    }
}
