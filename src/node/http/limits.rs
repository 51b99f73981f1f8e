//! Defines the API's limits on request size, timeouts and concurrent clients.

use std::time::Duration;

/// The maximum size of a request body, in bytes. The longest list of addresses to join takes about 4 KiB.
pub(super) const MAX_BODY_BYTES: usize = 64 * 1024;
/// The timeout for receiving a request body, which equals the timeout for the headers.
pub(super) const BODY_TIMEOUT: Duration = HEAD_TIMEOUT;
/// The maximum size of the request line and headers, in bytes. A long query and a token take about 2 KiB; the rest
/// allows for a browser's `localhost` cookies.
pub(super) const MAX_HEAD_BYTES: usize = 16 * 1024;
/// The maximum number of headers in a request.
pub(super) const MAX_HEADERS: usize = 64;
/// The timeout for receiving the request headers, so that a slow client cannot hold a connection indefinitely.
pub(super) const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of connections at which each new one evicts the oldest, so that a client with many idle connections
/// cannot lock others out.
pub(super) const EVICTION_THRESHOLD: usize = 32;
/// The grace period in which an evicted connection that has sent no request yet may still send one.
pub(super) const EVICTION_GRACE: Duration = Duration::from_secs(1);
/// The write timeout: a connection is closed if its client reads nothing of the response for this long.
pub(super) const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// The time allowed for in-flight responses at shutdown. It keeps the whole graceful shutdown within its 3 s limit.
pub(super) const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// The size in bytes up to which a response is exempt from the quota on unread responses. Nearly all responses are
/// smaller.
pub(super) const MAX_QUOTA_EXEMPT_BYTES: u64 = 64 * 1024;
/// The maximum total size in bytes of large responses that clients have not read yet: enough for four lists of 16,384
/// members.
pub(super) const MAX_UNREAD_BYTES: usize = 32 << 20;
/// The maximum number of cached responses: one for each route, and for each filter in use among several hundred clients.
pub(super) const MAX_CACHED_RESPONSES: usize = 256;
/// The maximum total size in bytes of the cached responses and their queries. Any response that can be sent fits.
pub(super) const MAX_CACHED_BYTES: usize = MAX_UNREAD_BYTES;
/// The maximum number of addresses in one join request.
pub(super) const MAX_JOIN_ADDRS: usize = 64;
/// The maximum duration of a long poll, as in Consul's blocking queries.
pub(super) const MAX_LONG_POLL_WAIT: Duration = Duration::from_secs(600);
/// The default duration of a long poll without `wait`. It is shorter than the 60 s idle timeout of common proxies.
pub(super) const DEFAULT_LONG_POLL_WAIT: Duration = Duration::from_secs(30);

/// The maximum number of connections, separately for local and exposed listeners. See
/// [`ApiConcurrencyLimits::connections`].
const MAX_CONNECTIONS: usize = 1024;
/// The divisor applied to the file descriptor limit. Local and exposed connections may each use a quarter, which leaves
/// descriptors for gossip and the state directory.
const FD_LIMIT_DIVISOR: u64 = 4;
/// The maximum number of concurrent long polls.
const MAX_LONG_POLLS: usize = 512;

/// The API's concurrency limits, derived from the process's file descriptor limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ApiConcurrencyLimits {
    /// The maximum number of open connections; further ones wait in the listen backlog. Local and exposed listeners
    /// have separate pools of this size, so remote clients cannot lock out the local server.
    pub(super) connections: usize,
    /// The maximum number of concurrent long polls. It is at most half of the connections, so long polls cannot starve
    /// other requests.
    pub(super) long_polls: usize,
}

impl ApiConcurrencyLimits {
    /// Computes the limits for a process that may open this many file descriptors.
    pub(super) fn from_fd_limit(descriptors: u64) -> Self {
        let share = usize::try_from(descriptors / FD_LIMIT_DIVISOR).unwrap_or(MAX_CONNECTIONS);
        let connections = share.min(MAX_CONNECTIONS);
        Self {
            connections,
            long_polls: MAX_LONG_POLLS.min(connections / 2),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn low_fd_limit_reserves_descriptors_for_gossip() {
        assert_eq!(
            ApiConcurrencyLimits::from_fd_limit(u64::MAX),
            ApiConcurrencyLimits {
                connections: 1024,
                long_polls: 512
            }
        );

        // The API gets a quarter of the descriptors, and long polls get half of those.
        assert_eq!(
            ApiConcurrencyLimits::from_fd_limit(256),
            ApiConcurrencyLimits {
                connections: 64,
                long_polls: 32
            }
        );
    }
}
