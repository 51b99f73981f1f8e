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
    answer::{Absence, Answer, Dated, MAX_ALIASES},
    servers::Servers,
};

/// Number of SRV targets resolved concurrently. At two queries each, this is well below dnsmasq's default limit of 150
/// concurrent queries.
const LOOKUPS: usize = 16;

/// Timeout for resolving all SRV targets; answers received by then are kept. Resolving 120 targets takes 0.07 s if the
/// server responds.
const TARGETS_TIMEOUT: Duration = Duration::from_secs(6);

/// The result of a successful DNS lookup.
#[derive(Debug, Default)]
pub(crate) struct Found {
    /// The addresses, ordered by SRV priority, lowest value first.
    pub(crate) addrs: BTreeSet<FoundAddr>,
    /// The lowest TTL of the records used, in seconds, as the server reported it.
    pub(crate) min_ttl: Option<u32>,
    /// Non-fatal problems encountered during the lookup.
    pub(crate) warnings: Vec<String>,
}

impl Found {
    fn note_ttl(&mut self, ttl: u32) {
        self.min_ttl = Some(self.min_ttl.map_or(ttl, |min| min.min(ttl)));
    }
}

/// An address found by a lookup. Values sort in the order in which clients should use them.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FoundAddr {
    /// Priority of the SRV record, where lower is preferred; 0 if there is no SRV record.
    priority: u16,
    /// The address.
    pub(crate) addr: SocketAddr,
}

/// The reason why a lookup found no addresses.
#[derive(Debug)]
pub(crate) enum Miss {
    /// The name definitely has no records, as the message explains. Another name from the search list may have some.
    Absent(String),
    /// The lookup failed, so it is unknown whether records exist.
    Unknown(String),
}

impl Miss {
    /// Returns the error message.
    pub(crate) fn sentence(&self) -> &str {
        match self {
            Self::Absent(sentence) | Self::Unknown(sentence) => sentence,
        }
    }
}

/// The priority and port of one SRV record for a target.
struct Offer {
    priority: u16,
    port: u16,
}

/// The addresses of one name.
struct Addresses {
    records: Vec<Dated<IpAddr>>,
    /// The reason why there are no addresses, or why some may be missing.
    problem: Option<Miss>,
}

/// Resolves the SRV records of a service to addresses and ports. All targets are included regardless of priority,
/// because standby targets are cluster members too.
pub(crate) async fn service(servers: &Servers, name: &Name) -> Result<Found, Miss> {
    let mut found = Found::default();
    let mut targets: BTreeMap<Name, Vec<Offer>> = BTreeMap::new();
    for Dated { data, ttl } in records(servers, name, RecordType::SRV).await? {
        let Some(SRV { priority, port, target, .. }) = srv(data) else { continue };
        found.note_ttl(ttl);
        // The target `.` means that the service is not offered (RFC 2782).
        if !target.is_root() {
            targets.entry(target).or_default().push(Offer { priority, port });
        }
    }
    let mut missing: BTreeSet<Name> = targets.keys().cloned().collect();
    let lookups = stream::iter(targets).map(async |(target, offers)| {
        let hosts = addresses(servers, &target).await;
        (target, offers, hosts)
    });
    let mut answers = pin!(lookups.buffer_unordered(LOOKUPS).take_until(sleep(TARGETS_TIMEOUT)));
    while let Some((target, offers, hosts)) = answers.next().await {
        missing.remove(&target);
        for Dated { data: ip, ttl } in hosts.records {
            found.note_ttl(ttl);
            found.addrs.extend(
                offers.iter().map(|offer| FoundAddr {
                    priority: offer.priority,
                    addr: SocketAddr::new(ip, offer.port),
                }),
            );
        }
        found.warnings.extend(hosts.problem.map(|problem| problem.sentence().to_owned()));
    }
    found.warnings.sort();
    if !missing.is_empty() {
        let problem = format!("{} SRV targets were not resolved within {TARGETS_TIMEOUT:?}", missing.len());
        found.warnings.push(problem);
    }
    if found.addrs.is_empty() && !found.warnings.is_empty() {
        let sentence = format!("no target of {name} has an address: {}", found.warnings.join("; "));
        return Err(Miss::Unknown(sentence));
    }
    Ok(found)
}

/// Resolves the A and AAAA records of `name`, and gives every address the same port.
pub(crate) async fn hosts(servers: &Servers, name: &Name, port: u16) -> Result<Found, Miss> {
    let Addresses { records, problem } = addresses(servers, name).await;
    let mut found = Found::default();
    for Dated { data: ip, ttl } in records {
        found.note_ttl(ttl);
        found.addrs.insert(FoundAddr { priority: 0, addr: SocketAddr::new(ip, port) });
    }
    match problem {
        Some(problem) if found.addrs.is_empty() => Err(problem),
        problem => {
            found.warnings.extend(problem.map(|problem| problem.sentence().to_owned()));
            Ok(found)
        }
    }
}

/// Queries the A and AAAA records of a name concurrently.
async fn addresses(servers: &Servers, name: &Name) -> Addresses {
    let (v4, v6) =
        tokio::join!(records(servers, name, RecordType::A), records(servers, name, RecordType::AAAA));
    let mut found = Vec::new();
    let mut absent = None;
    let mut failed = None;
    for answer in [v4, v6] {
        match answer {
            Ok(records) => found.extend(records.into_iter().filter_map(ip)),
            // A host without an IPv6 address is not an error.
            Err(miss @ Miss::Absent(_)) => absent = Some(miss),
            Err(miss @ Miss::Unknown(_)) => failed = Some(miss),
        }
    }
    let nothing = || Miss::Absent(format!("{name} has neither an A nor an AAAA record"));
    let problem = match (failed, absent) {
        (Some(miss), _) => Some(miss),
        (None, _) if !found.is_empty() => None,
        (None, Some(miss)) if miss.sentence().ends_with(NXDOMAIN) => Some(miss),
        (None, _) => Some(nothing()),
    };
    Addresses { records: found, problem }
}

/// The suffix of the error message for a name that does not exist.
const NXDOMAIN: &str = "does not exist (NXDOMAIN)";

/// Queries the records of a name, following CNAME records.
async fn records(servers: &Servers, name: &Name, kind: RecordType) -> Result<Vec<Dated<RData>>, Miss> {
    let mut asked = Dated { data: name.clone(), ttl: u32::MAX };
    for _ in 0..MAX_ALIASES {
        match servers.ask(&asked.data, kind).await.map_err(Miss::Unknown)? {
            Answer::Records(records) => {
                let bounded = |Dated { data, ttl }| Dated { data, ttl: asked.ttl.min(ttl) };
                return Ok(records.into_iter().map(bounded).collect());
            }
            Answer::Alias(alias) => asked = Dated { ttl: asked.ttl.min(alias.ttl), ..alias },
            Answer::Absent(Absence::Name) => {
                return Err(Miss::Absent(format!("{} {NXDOMAIN}", asked.data)));
            }
            Answer::Absent(Absence::Records) => {
                return Err(Miss::Absent(format!("{} has no {kind} record", asked.data)));
            }
        }
    }
    Err(Miss::Unknown(format!("{name} has a CNAME chain of more than {MAX_ALIASES} aliases")))
}

#[expect(clippy::wildcard_enum_match_arm, reason = "one kind of record out of thirty")]
fn srv(data: RData) -> Option<SRV> {
    match data {
        RData::SRV(srv) => Some(srv),
        _ => None,
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "two kinds of record out of thirty")]
fn ip(record: Dated<RData>) -> Option<Dated<IpAddr>> {
    let data = match record.data {
        RData::A(ip) => IpAddr::V4(ip.0),
        RData::AAAA(ip) => IpAddr::V6(ip.0),
        _ => return None,
    };
    Some(Dated { data, ttl: record.ttl })
}
