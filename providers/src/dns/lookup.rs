//! Resolves a DNS name to addresses and ports, keeping partial results if some queries fail.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    pin::pin,
    time::Duration,
};

use futures_util::{StreamExt, stream};
use hickory_resolver::proto::rr::{Name, RData, RecordType, rdata::SRV};
use tokio::time::sleep;

use super::{
    failover::NameServerPool,
    response::{ConclusiveDnsAnswer, MAX_ALIASES, NegativeAnswerKind, WithTtl},
};

/// Number of SRV targets resolved concurrently. At two queries each, this is well below dnsmasq's default limit of 150
/// concurrent queries.
const MAX_CONCURRENT_LOOKUPS: usize = 16;

/// Timeout for resolving all SRV targets; answers received by then are kept. Resolving 120 targets takes 0.07 s if the
/// server responds.
const TARGETS_TIMEOUT: Duration = Duration::from_secs(6);

/// The result of a successful DNS lookup.
#[derive(Debug, Default)]
pub(crate) struct DnsLookupResult {
    /// The addresses, ordered by SRV priority, lowest value first.
    pub(crate) addrs: BTreeSet<PrioritizedAddr>,
    /// The lowest TTL of the records used, in seconds, as the server reported it.
    pub(crate) min_ttl: Option<u32>,
    /// Non-fatal problems encountered during the lookup.
    pub(crate) warnings: Vec<String>,
}

impl DnsLookupResult {
    fn record_ttl(&mut self, ttl: u32) {
        self.min_ttl = Some(self.min_ttl.map_or(ttl, |min| min.min(ttl)));
    }
}

/// An address found by a lookup. Values sort in the order in which clients should use them.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PrioritizedAddr {
    /// Priority of the SRV record, where lower is preferred; 0 if there is no SRV record.
    priority: u16,
    /// The address.
    pub(crate) addr: SocketAddr,
}

/// The reason why a lookup found no addresses.
#[derive(Debug)]
pub(crate) enum DnsLookupError {
    /// The name definitely has no records, as the message explains. Another name from the search list may have some.
    NotFound(String),
    /// The lookup failed, so it is unknown whether records exist.
    Failed(String),
}

impl DnsLookupError {
    /// Returns the error message.
    pub(crate) fn message(&self) -> &str {
        match self {
            Self::NotFound(text) | Self::Failed(text) => text,
        }
    }
}

/// The priority and port of one SRV record for a target.
struct SrvTargetPort {
    priority: u16,
    port: u16,
}

/// The addresses of one name.
struct Addresses {
    records: Vec<WithTtl<IpAddr>>,
    /// The reason why there are no addresses, or why some may be missing.
    problem: Option<DnsLookupError>,
}

/// Resolves the SRV records of a service to addresses and ports. All targets are included regardless of priority,
/// because standby targets are cluster members too.
pub(crate) async fn service(
    servers: &NameServerPool,
    name: &Name,
) -> Result<DnsLookupResult, DnsLookupError> {
    let mut found = DnsLookupResult::default();
    let mut targets: BTreeMap<Name, Vec<SrvTargetPort>> = BTreeMap::new();
    for WithTtl { data, ttl } in records(servers, name, RecordType::SRV).await? {
        let Some(SRV {
            priority,
            port,
            target,
            ..
        }) = srv(data)
        else {
            continue;
        };
        found.record_ttl(ttl);
        // The target `.` means that the service is not offered (RFC 2782).
        if !target.is_root() {
            targets
                .entry(target)
                .or_default()
                .push(SrvTargetPort { priority, port });
        }
    }
    let mut missing: BTreeSet<Name> = targets.keys().cloned().collect();
    let lookups = stream::iter(targets).map(async |(target, ports)| {
        let hosts = addresses(servers, &target).await;
        (target, ports, hosts)
    });
    let mut answers = pin!(
        lookups
            .buffer_unordered(MAX_CONCURRENT_LOOKUPS)
            .take_until(sleep(TARGETS_TIMEOUT))
    );
    while let Some((target, ports, hosts)) = answers.next().await {
        missing.remove(&target);
        for WithTtl { data: ip, ttl } in hosts.records {
            found.record_ttl(ttl);
            found
                .addrs
                .extend(ports.iter().map(|entry| PrioritizedAddr {
                    priority: entry.priority,
                    addr: SocketAddr::new(ip, entry.port),
                }));
        }
        found
            .warnings
            .extend(hosts.problem.map(|problem| problem.message().to_owned()));
    }
    found.warnings.sort();
    if !missing.is_empty() {
        let problem = format!(
            "{} SRV targets were not resolved within {TARGETS_TIMEOUT:?}",
            missing.len()
        );
        found.warnings.push(problem);
    }
    if found.addrs.is_empty() && !found.warnings.is_empty() {
        let message = format!(
            "no target of {name} has an address: {}",
            found.warnings.join("; ")
        );
        return Err(DnsLookupError::Failed(message));
    }
    Ok(found)
}

/// Resolves the A and AAAA records of `name`, and gives every address the same port.
pub(crate) async fn hosts(
    servers: &NameServerPool,
    name: &Name,
    port: u16,
) -> Result<DnsLookupResult, DnsLookupError> {
    let Addresses { records, problem } = addresses(servers, name).await;
    let mut found = DnsLookupResult::default();
    for WithTtl { data: ip, ttl } in records {
        found.record_ttl(ttl);
        found.addrs.insert(PrioritizedAddr {
            priority: 0,
            addr: SocketAddr::new(ip, port),
        });
    }
    match problem {
        Some(problem) if found.addrs.is_empty() => Err(problem),
        problem => {
            found
                .warnings
                .extend(problem.map(|problem| problem.message().to_owned()));
            Ok(found)
        }
    }
}

/// Queries the A and AAAA records of a name concurrently.
async fn addresses(servers: &NameServerPool, name: &Name) -> Addresses {
    let (v4, v6) = tokio::join!(
        records(servers, name, RecordType::A),
        records(servers, name, RecordType::AAAA)
    );
    let mut found = Vec::new();
    let mut absent = None;
    let mut failed = None;
    for answer in [v4, v6] {
        match answer {
            Ok(records) => found.extend(records.into_iter().filter_map(ip)),
            // A host without an IPv6 address is not an error.
            Err(error @ DnsLookupError::NotFound(_)) => absent = Some(error),
            Err(error @ DnsLookupError::Failed(_)) => failed = Some(error),
        }
    }
    let nothing =
        || DnsLookupError::NotFound(format!("{name} has neither an A nor an AAAA record"));
    let problem = match (failed, absent) {
        (Some(error), _) => Some(error),
        (None, _) if !found.is_empty() => None,
        (None, Some(error)) if error.message().ends_with(NXDOMAIN) => Some(error),
        (None, _) => Some(nothing()),
    };
    Addresses {
        records: found,
        problem,
    }
}

/// The suffix of the error message for a name that does not exist.
const NXDOMAIN: &str = "does not exist (NXDOMAIN)";

/// Queries the records of a name, following CNAME records.
async fn records(
    servers: &NameServerPool,
    name: &Name,
    kind: RecordType,
) -> Result<Vec<WithTtl<RData>>, DnsLookupError> {
    let mut asked = WithTtl {
        data: name.clone(),
        ttl: u32::MAX,
    };
    for _ in 0..MAX_ALIASES {
        match servers
            .query(&asked.data, kind)
            .await
            .map_err(DnsLookupError::Failed)?
        {
            ConclusiveDnsAnswer::Records(records) => {
                let bounded = |WithTtl { data, ttl }| WithTtl {
                    data,
                    ttl: asked.ttl.min(ttl),
                };
                return Ok(records.into_iter().map(bounded).collect());
            }
            ConclusiveDnsAnswer::Alias(alias) => {
                asked = WithTtl {
                    ttl: asked.ttl.min(alias.ttl),
                    ..alias
                }
            }
            ConclusiveDnsAnswer::Negative(NegativeAnswerKind::NxDomain) => {
                return Err(DnsLookupError::NotFound(format!(
                    "{} {NXDOMAIN}",
                    asked.data
                )));
            }
            ConclusiveDnsAnswer::Negative(NegativeAnswerKind::NoData) => {
                return Err(DnsLookupError::NotFound(format!(
                    "{} has no {kind} record",
                    asked.data
                )));
            }
        }
    }
    Err(DnsLookupError::Failed(format!(
        "{name} has a CNAME chain of more than {MAX_ALIASES} aliases"
    )))
}

#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "one kind of record out of thirty"
)]
fn srv(data: RData) -> Option<SRV> {
    match data {
        RData::SRV(srv) => Some(srv),
        _ => None,
    }
}

#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "two kinds of record out of thirty"
)]
fn ip(record: WithTtl<RData>) -> Option<WithTtl<IpAddr>> {
    let data = match record.data {
        RData::A(ip) => IpAddr::V4(ip.0),
        RData::AAAA(ip) => IpAddr::V6(ip.0),
        _ => return None,
    };
    Some(WithTtl {
        data,
        ttl: record.ttl,
    })
}
