//! Lists of addresses, some of which are names: the system's resolver looks them up.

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
    discovery::Seeds,
};

/// Number of look-ups at a time. Each holds a thread of the runtime's pool for blocking calls, which has 512.
const LOOKUPS: usize = 64;

/// Time in which names are answered as a rule.
const USUAL: Duration = Duration::from_secs(3);

/// Longest time. Where a name server or a firewall drops the questions for IPv6, the C library asks three times, five seconds each,
/// and has the address of IPv4 all the same.
const LONGEST: Duration = Duration::from_secs(16);

/// The look-ups of one provider.
#[derive(Debug)]
pub(crate) struct Names {
    default_port: u16,
    usual: Duration,
    longest: Duration,
    /// True if some took longer than usual last time: from then on all are waited for. At the first time they do not hold up those
    /// that are there already.
    are_slow: AtomicBool,
}

/// The addresses of a name, or what is wrong with it, and its place in the list.
type Answer = (usize, Result<Vec<SocketAddr>, String>);

impl Names {
    pub(crate) fn new(default_port: u16) -> Self {
        Self { default_port, usual: USUAL, longest: LONGEST, are_slow: AtomicBool::new(false) }
    }

    /// Looks up all names of a list. One that cannot be looked up is a warning.
    ///
    /// # Errors
    /// The warnings, if nothing was found.
    pub(crate) async fn look_up(&self, list: &[Address]) -> Result<Seeds, String> {
        let default_port = self.default_port;
        let lookups = stream::iter(list.iter().cloned().enumerate()).map(move |(place, addr)| async move {
            let answer = lookup(&addr.host, addr.port_or(default_port)).await;
            (place, answer)
        });
        let answers = self.gather(lookups.buffer_unordered(LOOKUPS)).await;
        let mut answers = BTreeMap::from_iter(answers);
        let mut seeds = Seeds::default();
        for (place, addr) in list.iter().enumerate() {
            match answers.remove(&place) {
                Some(Ok(addrs)) => seeds.addrs.extend(addrs),
                Some(Err(problem)) => seeds.warnings.push(format!("{}: {problem}", addr.host)),
                None => seeds.warnings.push(format!("{}: the name servers have not answered yet", addr.host)),
            }
        }
        if seeds.addrs.is_empty() { Err(seeds.warnings.join("; ")) } else { Ok(seeds) }
    }

    /// The answers that come in time.
    async fn gather(&self, lookups: impl Stream<Item = Answer>) -> Vec<Answer> {
        let (mut lookups, mut answers) = (pin!(lookups), vec![]);
        let all = async {
            while let Some(answer) = lookups.next().await {
                answers.push(answer);
            }
        };
        let are_slow = timeout(self.usual, all).await.is_err();
        let were_slow = self.are_slow.swap(are_slow, Ordering::Relaxed);
        if are_slow {
            let more = async {
                let mut has_address = answers.iter().any(|(_, answer)| answer.is_ok());
                while were_slow || !has_address {
                    let Some(answer) = lookups.next().await else { break };
                    has_address |= answer.1.is_ok();
                    answers.push(answer);
                }
            };
            // Whatever has come by then is all that there is.
            timeout(self.longest.saturating_sub(self.usual), more).await.ok();
        }
        answers
    }
}

async fn lookup(host: &Host, port: u16) -> Result<Vec<SocketAddr>, String> {
    let ips = host.lookup().await.map_err(|e| format!("the name cannot be looked up: {e}"))?;
    if ips.is_empty() {
        return Err("the name has no address".to_owned());
    }
    Ok(ips.into_iter().map(|ip| SocketAddr::new(ip, port)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::address::HostName;

    /// A name with a label that is too long, so that the look-up fails before a name server is asked.
    fn unknown() -> Address {
        Address { host: Host::Name(HostName::unchecked("a".repeat(64))), port: None }
    }

    #[tokio::test]
    async fn a_failed_lookup_is_a_warning_beside_the_addresses_found() {
        let seeds = Names::new(1).look_up(&[unknown(), "10.0.0.1:2".parse().unwrap()]).await.unwrap();
        assert_eq!(seeds.addrs, ["10.0.0.1:2".parse().unwrap()]);
        let [warning] = seeds.warnings.as_slice() else { panic!("{seeds:?}") };
        let expected = format!("{}: the name cannot be looked up: ", "a".repeat(64));
        assert!(warning.starts_with(&expected), "{warning}");
    }

    #[tokio::test]
    async fn nothing_found_is_a_failure() {
        let error = Names::new(1).look_up(&[unknown(), unknown()]).await.unwrap_err();
        assert_eq!(error.lines().count(), 1, "{error}");
    }

    /// The places of the answers that are there in time, of names that take so many milliseconds each.
    async fn gathered(names: &Names, took: &[u64]) -> Vec<usize> {
        let lookups = stream::iter(took.iter().enumerate()).map(async |(place, took)| {
            timeout(Duration::from_millis(*took), std::future::pending::<()>()).await.ok();
            (place, Ok(vec![SocketAddr::from(([10, 0, 0, 1], 1))]))
        });
        let answers = names.gather(lookups.buffer_unordered(LOOKUPS)).await;
        let mut places: Vec<_> = answers.into_iter().map(|(place, _)| place).collect();
        places.sort_unstable();
        places
    }

    #[tokio::test]
    async fn names_that_take_long_are_found_and_hold_up_no_others_at_the_first_time() {
        let names =
            Names { usual: Duration::from_millis(50), longest: Duration::from_secs(10), ..Names::new(1) };
        assert_eq!(gathered(&names, &[0, 200]).await, [0], "the first poll has what is there");
        assert_eq!(gathered(&names, &[0, 200]).await, [0, 1], "the next one all");
        assert_eq!(gathered(&names, &[0, 0]).await, [0, 1]);
        assert_eq!(gathered(&names, &[200, 60_000]).await, [0], "nothing is there before");
        let names = Names { longest: Duration::from_millis(100), ..names };
        assert_eq!(gathered(&names, &[0, 60_000]).await, [0], "and there is an end");
    }
}
