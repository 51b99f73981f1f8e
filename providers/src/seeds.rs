//! The results of a poll: its seeds, or its error.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::{Duration, SystemTime},
};

/// The result of a successful poll.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Seeds {
    /// Distinct addresses, in the provider's order of preference. An empty list is not an error.
    pub addrs: Vec<SocketAddr>,
    /// How long the source says that the result stays valid (the lowest TTL of the records used); `None` if the source
    /// does not say.
    pub valid_for: Option<Duration>,
    /// Non-fatal problems encountered during the poll, one line each.
    pub warnings: Vec<String>,
    /// The cloud instance behind each address, if the provider has that information.
    pub instances: BTreeMap<SocketAddr, Instance>,
    /// How much of its source the poll has read, and so whether a missing address is evidence that its host is gone.
    pub coverage: Coverage,
    /// When the running instance at each address was launched, if the cloud says so.
    pub launched: BTreeMap<SocketAddr, SystemTime>,
    /// The stopped instances that would otherwise be seeds, each with its id and the time of its first start.
    pub stopped: BTreeMap<SocketAddr, (String, SystemTime)>,
    /// True if a query for IPv6 addresses has failed. That reduces the coverage only for a caller that can reach them.
    pub lacks_ipv6: bool,
    /// The addresses of each host that has several, unless `instances` shows that.
    pub same_host: Vec<BTreeSet<SocketAddr>>,
}

/// How much of its source a poll has read, from best to worst.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Coverage {
    /// All of it. A name that does not exist has been read too.
    #[default]
    Complete,
    /// Some entries could not be resolved to addresses, which may never change.
    Unresolved,
    /// The source has an outage that hides some of its hosts. Such a list serves to join a cluster, but does not show
    /// that none exists.
    Outage,
}

/// A cloud machine, as reported by its provider.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Instance {
    /// The provider's unique id for the machine, which is never reused: `i-0123456789abcdef0`.
    pub id: String,
    /// The machine's state as the provider names it: `running`.
    pub state: String,
    /// The availability zone (failure domain) within the region: `eu-central-1a`.
    pub zone: Option<String>,
}

impl Seeds {
    /// Appends the addresses that are not listed yet.
    pub fn extend(&mut self, addrs: impl IntoIterator<Item = SocketAddr>) {
        let mut listed: BTreeSet<_> = self.addrs.iter().copied().collect();
        for addr in addrs {
            let is_new = listed.insert(addr);
            if is_new {
                self.addrs.push(addr);
            }
        }
    }
}

/// Returns the addresses of one name if they are those of one host: an IPv4 and an IPv6 address. A name with more may
/// stand for several hosts.
pub(crate) fn dual_stack_host(
    addrs: impl Iterator<Item = SocketAddr>,
) -> Option<BTreeSet<SocketAddr>> {
    let addrs = BTreeSet::from_iter(addrs);
    let ipv4 = addrs.iter().filter(|addr| addr.is_ipv4()).count();
    (addrs.len() == 2 && ipv4 == 1).then_some(addrs)
}

/// The category of a failed poll, which tells the caller how to react.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureKind {
    /// The source did not respond, or its response was invalid. Retry with backoff.
    Unavailable,
    /// The name servers have confirmed that none of the names has an address. Retry with backoff.
    Absent,
    /// The source is rate limiting requests. Reduce the poll rate immediately.
    Throttled,
    /// The source rejected the request, or the configuration is unusable. The failure lasts until an operator fixes it.
    Rejected,
}

/// A poll that failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{provider}: {message}")]
pub struct DiscoverError {
    /// The provider's name, as in `provider=NAME`.
    pub provider: &'static str,
    /// The category of the failure, which tells the caller how to react.
    pub kind: FailureKind,
    /// A one-line description of what failed and how to fix it.
    pub message: String,
}
