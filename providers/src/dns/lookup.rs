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
use crate::seeds::{Coverage, dual_stack_host};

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
    pub(crate) coverage: Coverage,
    /// True if a name has IPv4 addresses, but its AAAA query has failed.
    pub(crate) lacks_ipv6: bool,
    /// The addresses of each host that has several.
    pub(crate) same_host: Vec<BTreeSet<SocketAddr>>,
}

impl DnsLookupResult {
    /// Adds a warning, and records whether the problem may hide addresses.
    pub(super) fn record_problem(&mut self, problem: &DnsLookupError) {
        self.warnings.push(problem.message().to_owned());
        match problem {
            DnsLookupError::NotFound(_) | DnsLookupError::NoSuchName(_) => {}
            DnsLookupError::Ipv6Failed(_) => self.lacks_ipv6 = true,
            DnsLookupError::Failed(_) => self.coverage = Coverage::Unresolved,
        }
    }

    /// Records SRV targets whose queries were not answered in time. They may well have addresses.
    fn record_timed_out_targets(&mut self, count: usize) {
        if count > 0 {
            let warning =
                format!("{count} SRV targets were not resolved within {TARGETS_TIMEOUT:?}");
            self.record_problem(&DnsLookupError::Failed(warning));
        }
    }

    /// Returns this result for the service `name`, or an error if none of its targets has an address.
    fn require_address(self, name: &Name) -> Result<Self, DnsLookupError> {
        // If every target is `.`, there are no warnings either, and the empty result is a success.
        if !self.addrs.is_empty() || self.warnings.is_empty() {
            return Ok(self);
        }

        let problems = self.warnings.join("; ");
        let message = format!("no target of {name} has an address: {problems}");
        if self.coverage == Coverage::Complete {
            Err(DnsLookupError::NotFound(message))
        } else {
            Err(DnsLookupError::Failed(message))
        }
    }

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

/// The reason why a lookup found no addresses, or not all.
#[derive(Debug)]
pub(crate) enum DnsLookupError {
    /// The name definitely has no records, as the message explains. Another name from the search list may have some.
    NotFound(String),
    /// Like [`Self::NotFound`], but the name does not even exist (NXDOMAIN).
    NoSuchName(String),
    /// The lookup failed, so it is unknown whether records exist.
    Failed(String),
    /// The name has IPv4 addresses, but its AAAA query failed.
    Ipv6Failed(String),
}

impl DnsLookupError {
    /// Returns true if the name servers have confirmed that there are no records.
    pub(super) fn is_absence(&self) -> bool {
        matches!(self, Self::NotFound(_) | Self::NoSuchName(_))
    }

    /// Returns the error message.
    pub(crate) fn message(&self) -> &str {
        match self {
            Self::NotFound(text)
            | Self::NoSuchName(text)
            | Self::Failed(text)
            | Self::Ipv6Failed(text) => text,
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
        let Some(record) = srv(data) else {
            continue;
        };
        found.record_ttl(ttl);

        // The target `.` means that the service is not offered (RFC 2782).
        if !record.target.is_root() {
            let ports = targets.entry(record.target).or_default();
            ports.push(SrvTargetPort {
                priority: record.priority,
                port: record.port,
            });
        }
    }

    resolve_targets(servers, targets, &mut found).await;
    found.require_address(name)
}

/// Adds the addresses of the SRV targets to `found`, and warnings about targets that fail or are not resolved in time.
async fn resolve_targets(
    servers: &NameServerPool,
    targets: BTreeMap<Name, Vec<SrvTargetPort>>,
    found: &mut DnsLookupResult,
) {
    let mut unresolved = targets.len();
    let lookups = stream::iter(targets).map(async |(target, ports)| {
        let hosts = addresses(servers, &target).await;
        (ports, hosts)
    });
    let mut answers = pin!(
        lookups
            .buffer_unordered(MAX_CONCURRENT_LOOKUPS)
            .take_until(sleep(TARGETS_TIMEOUT))
    );

    while let Some((ports, hosts)) = answers.next().await {
        unresolved -= 1;
        if hosts.records.len() > 1 {
            for SrvTargetPort { port, .. } in &ports {
                let addrs = hosts
                    .records
                    .iter()
                    .map(|ip| SocketAddr::new(ip.data, *port));
                found.same_host.push(addrs.collect());
            }
        }
        for WithTtl { data: ip, ttl } in hosts.records {
            found.record_ttl(ttl);
            for &SrvTargetPort { priority, port } in &ports {
                let addr = SocketAddr::new(ip, port);
                found.addrs.insert(PrioritizedAddr { priority, addr });
            }
        }
        if let Some(problem) = hosts.problem {
            found.record_problem(&problem);
        }
    }

    // The answers arrive in any order.
    found.warnings.sort();
    found.same_host.sort();
    found.record_timed_out_targets(unresolved);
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

    let host = dual_stack_host(found.addrs.iter().map(|found| found.addr));
    found.same_host.extend(host);

    if let Some(problem) = problem {
        if found.addrs.is_empty() {
            return Err(problem);
        }
        found.record_problem(&problem);
    }
    Ok(found)
}

/// Queries the A and AAAA records of a name concurrently.
async fn addresses(servers: &NameServerPool, name: &Name) -> Addresses {
    let (v4, v6) = tokio::join!(
        records(servers, name, RecordType::A),
        records(servers, name, RecordType::AAAA)
    );

    let has_ipv4 = v4.is_ok();
    let mut found = Vec::new();
    let mut negative_answer = None;
    let mut failure = None;
    for answer in [v4, v6] {
        match answer {
            Ok(records) => found.extend(records.into_iter().filter_map(ip)),
            Err(DnsLookupError::Failed(message)) if has_ipv4 => {
                failure = Some(DnsLookupError::Ipv6Failed(message));
            }
            Err(error @ DnsLookupError::Failed(_)) => failure = Some(error),
            Err(error) => negative_answer = Some(error),
        }
    }

    // A failed query is reported even if the other one found addresses, because some may be missing. Of two negative
    // answers, the one for AAAA decides whether the name is reported as nonexistent.
    let problem = if failure.is_some() {
        failure
    } else if !found.is_empty() {
        // A host without an IPv6 address is not an error.
        None
    } else if matches!(negative_answer, Some(DnsLookupError::NoSuchName(_))) {
        negative_answer
    } else {
        let message = format!("{name} has neither an A nor an AAAA record");
        Some(DnsLookupError::NotFound(message))
    };
    Addresses {
        records: found,
        problem,
    }
}

/// Queries the records of a name, following CNAME records.
async fn records(
    servers: &NameServerPool,
    name: &Name,
    kind: RecordType,
) -> Result<Vec<WithTtl<RData>>, DnsLookupError> {
    let mut current_name = name.clone();
    // A record is valid no longer than the aliases that led to it.
    let mut alias_ttl = u32::MAX;

    // The target of the last alias takes one more query.
    for _ in 0..=MAX_ALIASES {
        let answer = servers.query(&current_name, kind).await;
        match answer.map_err(DnsLookupError::Failed)? {
            ConclusiveDnsAnswer::Records(mut records) => {
                for record in &mut records {
                    record.ttl = record.ttl.min(alias_ttl);
                }
                return Ok(records);
            }
            ConclusiveDnsAnswer::Alias(alias) => {
                current_name = alias.data;
                alias_ttl = alias_ttl.min(alias.ttl);
            }
            ConclusiveDnsAnswer::Negative(NegativeAnswerKind::NxDomain) => {
                let message = format!("{current_name} does not exist (NXDOMAIN)");
                return Err(DnsLookupError::NoSuchName(message));
            }
            ConclusiveDnsAnswer::Negative(NegativeAnswerKind::NoData) => {
                let message = format!("{current_name} has no {kind} record");
                return Err(DnsLookupError::NotFound(message));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_is_absent_only_if_no_target_has_timed_out() {
        for (timed_out, is_absent) in [(0, true), (1, false)] {
            let mut found = DnsLookupResult::default();
            found.record_problem(&DnsLookupError::NoSuchName("a does not exist".to_owned()));
            found.record_timed_out_targets(timed_out);

            let error = found.require_address(&Name::root()).unwrap_err();

            assert_eq!(error.is_absence(), is_absent, "{error:?}");
        }
    }

    #[test]
    fn target_that_has_timed_out_leaves_the_list_incomplete() {
        let mut found = DnsLookupResult::default();
        found.addrs.insert(PrioritizedAddr {
            priority: 0,
            addr: "10.0.0.1:7946".parse().unwrap(),
        });
        found.record_timed_out_targets(1);

        let found = found.require_address(&Name::root()).unwrap();

        assert_eq!(found.coverage, Coverage::Unresolved);
    }
}
