//! Resolves the host names in a list of addresses with the system resolver.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    pin::pin,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use futures_util::{Stream, StreamExt, stream};
use tokio::time::timeout;

use crate::{
    address::{Address, Host},
    failure::Failure,
    seeds::{Coverage, FailureKind, Seeds, dual_stack_host},
};

/// Maximum number of concurrent lookups. Each occupies one of the 512 threads in the runtime's blocking pool.
const MAX_CONCURRENT_LOOKUPS: usize = 64;

/// The time within which lookups normally complete.
const SOFT_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum time to wait for lookups. If a name server or firewall drops AAAA queries, the C library tries three times
/// for five seconds each, and then still returns the IPv4 address.
const HARD_TIMEOUT: Duration = Duration::from_secs(16);

/// The descriptions of `EAI_NONAME` and `EAI_NODATA` in glibc and musl. The standard library does not expose the code.
/// Any other text counts as a failure, which is the safe mistake.
const ABSENCE_MESSAGES: [&str; 4] = [
    "Name or service not known",
    "No address associated with hostname",
    "Name does not resolve",
    "Name has no usable address",
];

/// The host name resolver for one provider.
#[derive(Debug)]
pub(crate) struct HostNameResolver {
    default_port: u16,
    soft_timeout: Duration,
    hard_timeout: Duration,
    /// True if some host name lookups exceeded the soft timeout on the previous poll. If so, the next poll waits for
    /// all lookups, up to the hard timeout. If not, a poll stops waiting after the soft timeout once it has an address.
    was_slow: AtomicBool,
}

/// The result of one lookup: the name's index in the list, and its addresses or an error message.
type IndexedHostLookup = (usize, Result<Vec<SocketAddr>, Failure>);

impl HostNameResolver {
    pub(crate) fn new(default_port: u16) -> Self {
        Self {
            default_port,
            soft_timeout: SOFT_TIMEOUT,
            hard_timeout: HARD_TIMEOUT,
            was_slow: AtomicBool::new(false),
        }
    }

    /// Resolves all names in a list. A name that cannot be resolved produces a warning.
    ///
    /// # Errors
    /// Fails with the joined warnings if no address was found.
    pub(crate) async fn look_up(&self, list: &[Address]) -> Result<Seeds, Failure> {
        let default_port = self.default_port;
        let lookups =
            stream::iter(list.iter().cloned().enumerate()).map(move |(index, addr)| async move {
                let answer = lookup(&addr.host, addr.port_or(default_port)).await;
                (index, answer)
            });
        let answers = self
            .gather(lookups.buffer_unordered(MAX_CONCURRENT_LOOKUPS))
            .await;

        // The answers arrive in any order, but the seeds keep the order of the list.
        let mut answers = BTreeMap::from_iter(answers);
        let mut found = Seeds::default();
        for (index, addr) in list.iter().enumerate() {
            let error = match answers.remove(&index) {
                Some(Ok(addrs)) => {
                    let host = dual_stack_host(addrs.iter().copied());
                    found.same_host.extend(host);
                    found.addrs.extend(addrs);
                    continue;
                }
                Some(Err(error)) => error,
                None => "the name servers have not answered yet".to_owned().into(),
            };

            let warning = format!("{}: {}", addr.host, error.message);
            found.warnings.push(warning);
            if error.kind != FailureKind::Absent {
                found.coverage = Coverage::Unresolved;
            }
        }

        if found.addrs.is_empty() {
            let is_absence = found.coverage == Coverage::Complete;
            return Err(Failure::of_names(found.warnings.join("; "), is_absence));
        }
        Ok(found)
    }

    /// Collects the results of host name lookups until all are done or the soft timeout expires. Waits longer, up to
    /// the hard timeout, if no address has been found yet or if the previous poll was slow too.
    async fn gather(
        &self,
        lookups: impl Stream<Item = IndexedHostLookup>,
    ) -> Vec<IndexedHostLookup> {
        let mut lookups = pin!(lookups);
        let mut answers = Vec::new();

        let receive_all = async {
            while let Some(answer) = lookups.next().await {
                answers.push(answer);
            }
        };
        let is_slow = timeout(self.soft_timeout, receive_all).await.is_err();
        let was_slow = self.was_slow.swap(is_slow, Ordering::Relaxed);
        if !is_slow {
            return answers;
        }

        let receive_more = async {
            let mut has_address = answers.iter().any(|(_, result)| result.is_ok());
            // After a slow poll, wait for every name. One that is always slow would otherwise never be resolved.
            while was_slow || !has_address {
                let Some((index, result)) = lookups.next().await else {
                    break;
                };
                has_address |= result.is_ok();
                answers.push((index, result));
            }
        };
        // On timeout, keep the results received so far.
        let remaining = self.hard_timeout.saturating_sub(self.soft_timeout);
        timeout(remaining, receive_more).await.ok();
        answers
    }
}

async fn lookup(host: &Host, port: u16) -> Result<Vec<SocketAddr>, Failure> {
    let ips = host.lookup().await.map_err(|error| {
        let message = format!("the name cannot be looked up: {error}");
        let is_absence = ABSENCE_MESSAGES.iter().any(|text| message.ends_with(text));
        Failure::of_names(message, is_absence)
    })?;
    if ips.is_empty() {
        return Err("the name has no address".to_owned().into());
    }
    Ok(ips
        .into_iter()
        .map(|ip| SocketAddr::new(ip, port))
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::address::HostName;

    const DEFAULT_PORT: u16 = 1;

    fn unvalidated_address(name: &str) -> Address {
        Address {
            host: Host::Name(HostName::unchecked(name.to_owned())),
            port: None,
        }
    }

    #[tokio::test]
    async fn failed_lookup_is_a_warning_if_others_succeed() {
        // A label has at most 63 characters, so this lookup fails without a DNS query.
        let overlong = "a".repeat(64);

        let seeds = HostNameResolver::new(DEFAULT_PORT)
            .look_up(&[
                unvalidated_address(&overlong),
                "10.0.0.1:2".parse().unwrap(),
            ])
            .await
            .unwrap();

        assert_eq!(seeds.coverage, Coverage::Complete, "no such name exists");
        assert_eq!(seeds.addrs, ["10.0.0.1:2".parse().unwrap()]);
        let [warning] = seeds.warnings.as_slice() else {
            panic!("{seeds:?}")
        };

        let expected = format!("{overlong}: the name cannot be looked up: ");
        assert!(warning.starts_with(&expected), "{warning}");
    }

    #[tokio::test]
    async fn fails_if_no_name_resolves() {
        // A label has at most 63 characters, so these lookups fail without a DNS query.
        let first = "a".repeat(64);
        let second = "b".repeat(64);
        let addresses = [unvalidated_address(&first), unvalidated_address(&second)];

        let error = HostNameResolver::new(DEFAULT_PORT)
            .look_up(&addresses)
            .await
            .unwrap_err();

        assert_eq!(error.kind, FailureKind::Absent);
        let error = error.message;
        for name in [first, second] {
            let failure = format!("{name}: the name cannot be looked up: ");
            assert!(error.contains(&failure), "{name}: {error}");
        }
        assert_eq!(error.lines().count(), 1, "{error}");
    }

    /// Simulates a poll whose lookups take these numbers of milliseconds, and returns those that finish in time.
    async fn lookups_that_finish_in_one_poll(
        resolver: &HostNameResolver,
        took: &[u64],
    ) -> Vec<u64> {
        let lookups = stream::iter(took.iter().enumerate()).map(async |(index, took)| {
            timeout(Duration::from_millis(*took), std::future::pending::<()>())
                .await
                .ok();
            (index, Ok(vec![SocketAddr::from(([10, 0, 0, 1], 1))]))
        });
        let answers = resolver
            .gather(lookups.buffer_unordered(MAX_CONCURRENT_LOOKUPS))
            .await;
        let mut indexes: Vec<_> = answers.into_iter().map(|(index, _)| index).collect();
        indexes.sort_unstable();
        indexes.into_iter().map(|index| took[index]).collect()
    }

    /// A poll stops waiting after the soft timeout, once it has an address. If the previous poll also exceeded the soft
    /// timeout, it waits for all lookups, up to the hard timeout.
    #[tokio::test]
    async fn slow_lookups_are_skipped_on_first_poll_and_awaited_on_next() {
        let resolver = HostNameResolver {
            soft_timeout: Duration::from_millis(50),
            hard_timeout: Duration::from_secs(10),
            ..HostNameResolver::new(DEFAULT_PORT)
        };
        let instant_ms = 0;
        let slow_ms = 200;
        let hanging_ms = 60_000;

        let finished = lookups_that_finish_in_one_poll(&resolver, &[instant_ms, slow_ms]).await;
        assert_eq!(finished, [instant_ms], "the first poll skips slow lookups");

        let finished = lookups_that_finish_in_one_poll(&resolver, &[instant_ms, slow_ms]).await;
        assert_eq!(
            finished,
            [instant_ms, slow_ms],
            "the next poll waits for all"
        );

        // A poll that ends within the soft timeout restores the initial behaviour for the poll after it.
        let finished = lookups_that_finish_in_one_poll(&resolver, &[instant_ms, instant_ms]).await;
        assert_eq!(finished, [instant_ms, instant_ms]);

        // With no address at the soft timeout, that poll continues until it has one.
        let finished = lookups_that_finish_in_one_poll(&resolver, &[slow_ms, hanging_ms]).await;
        assert_eq!(finished, [slow_ms], "it waits only for the first address");

        // The last poll was slow, so the next one waits even for the hanging lookup.
        let resolver = HostNameResolver {
            hard_timeout: Duration::from_millis(100),
            ..resolver
        };
        let finished = lookups_that_finish_in_one_poll(&resolver, &[instant_ms, hanging_ms]).await;
        assert_eq!(finished, [instant_ms], "the hard timeout ends the wait");
    }
}
