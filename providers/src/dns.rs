//! Implements `provider=dns`, which discovers seeds from SRV records, or from A and AAAA records.
//!
//! hickory-resolver sends each query to one name server ([`single_query`]). This module adds failover between name servers
//! ([`failover`]), stricter reading of responses ([`response`]) and the lookup of seeds ([`lookup`], [`search_list`]). Each
//! of these explains why hickory's `Resolver` is not enough. Nothing is cached between polls.

mod failover;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzzing;
mod lookup;
mod resolv_conf;
mod response;
mod search_list;
mod single_query;
mod socket;
pub(crate) mod spec;

use std::{net::SocketAddr, sync::Arc, time::Duration};

use async_trait::async_trait;
use tokio::time::timeout;

use self::{
    failover::{DEFAULT_TIMEOUTS, NameServerPool},
    lookup::{DnsLookupError, DnsLookupResult},
    resolv_conf::{DNS_PORT, ResolvConf},
    single_query::{SocketDnsNetwork, Transport},
    spec::{DnsSearchMode, DnsSourceSpec, NAME, Query, SCHEMA, SRV_SCHEMA},
};
use crate::{
    address::Address,
    discover::{Cadence, Discover, ListKind},
    failure::Failure,
    registration::{Registration, Source},
    sanitize::one_line,
    seeds::{DiscoverError, Seeds},
    spec::error::SpecError,
};

/// This provider's entry in the registry.
pub(crate) const REGISTRATION: Registration = Registration {
    schema: &SCHEMA,
    read: |keys| Ok(Arc::new(DnsSourceSpec::read(keys)?)),
};

/// The entry for `provider=srv`.
pub(crate) const SRV_REGISTRATION: Registration = Registration {
    schema: &SRV_SCHEMA,
    read: |keys| Ok(Arc::new(DnsSourceSpec::read_srv(keys)?)),
};

/// Timeout for resolving the host name of the name server given in the spec's `resolver` key.
const RESOLVER_LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

/// The poll intervals of the DNS provider. The minimum, 2 s, is twice the time that a query waits before it tries the
/// next name server. Once the agent has found its peers, it polls every 30 s, which is the usual TTL of cluster
/// resolvers. More frequent queries would only get the cached answer again.
const CADENCE: Cadence = Cadence {
    floor: Duration::from_secs(2),
    settled: Duration::from_secs(30),
    rationed: false,
};

impl Source for DnsSourceSpec {
    /// Creates the provider from the spec's values only. The system's resolver configuration is read on each poll.
    fn connect(&self, default_port: u16) -> Result<Box<dyn Discover>, SpecError> {
        Ok(Box::new(Provider {
            records: self.clone(),
            default_port,
        }))
    }
}

/// The DNS provider, ready to be polled.
struct Provider {
    records: DnsSourceSpec,
    default_port: u16,
}

impl Provider {
    /// Performs the DNS lookup. Re-reads `/etc/resolv.conf` each time, so that changes take effect.
    async fn poll(&self) -> Result<DnsLookupResult, Failure> {
        let Some(resolver) = &self.records.resolver else {
            let conf = ResolvConf::read().await?;
            let servers = server_pool(conf.servers.clone(), conf.transport);
            return self.look_up_each(&servers, Some(&conf)).await;
        };

        // The spec names its own name server, so the file is needed only for its search list.
        let conf = if self.records.search_mode == DnsSearchMode::Search {
            Some(ResolvConf::read().await?)
        } else {
            None
        };
        let servers = server_pool(resolver_addrs(resolver).await?, Transport::Udp);
        self.look_up_each(&servers, conf.as_ref()).await
    }

    /// Looks up each candidate name from the search list until one lookup succeeds, and moves on after any error.
    /// `conf` is `None` if the spec names its own name server and uses no search list.
    async fn look_up_each(
        &self,
        servers: &NameServerPool,
        conf: Option<&ResolvConf>,
    ) -> Result<DnsLookupResult, Failure> {
        let DnsSourceSpec {
            query, search_mode, ..
        } = &self.records;
        let names = match conf {
            Some(conf) => search_list::candidate_names(query.name(), *search_mode, conf),
            None => vec![query.name().clone()],
        };

        // Name servers often refuse a short name as written. If a search domain has it, that form was not meant.
        let tried_before_search = usize::from(names.first() == Some(query.name()));

        let mut errors: Vec<DnsLookupError> = Vec::new();
        for name in names {
            match look_up(&query.with_name(name), servers, self.default_port).await {
                Ok(mut found) => {
                    // An earlier search domain whose lookup has failed may be the one that was meant.
                    let earlier_domains = errors.iter().skip(tried_before_search);
                    for error in earlier_domains.filter(|error| !error.is_absence()) {
                        found.record_problem(error);
                    }
                    return Ok(found);
                }
                Err(error) => errors.push(error),
            }
        }

        // Every name has failed, and `combine_errors` always returns `Err`. That is `NotFound` if each answer was
        // NXDOMAIN or NODATA, and may then get a hint that the search list was not tried.
        search_list::combine_errors(errors).map_err(|error| match (error, conf) {
            (DnsLookupError::NotFound(message), Some(conf)) => {
                let message =
                    search_list::add_search_hint(message, query.name(), *search_mode, conf);
                DnsLookupError::NotFound(message).into()
            }
            (error, _) => error.into(),
        })
    }
}

/// Resolves the name server that the spec names, with the system resolver.
async fn resolver_addrs(resolver: &Address) -> Result<Vec<SocketAddr>, String> {
    let ips = timeout(RESOLVER_LOOKUP_TIMEOUT, resolver.host.lookup())
        .await
        .unwrap_or_else(|elapsed| Err(elapsed.into()))
        .map_err(|e| format!("the resolver {} cannot be looked up: {e}", resolver.host))?;

    let port = resolver.port_or(DNS_PORT);
    Ok(ips
        .into_iter()
        .map(|ip| SocketAddr::new(ip, port))
        .collect())
}

fn server_pool(addrs: Vec<SocketAddr>, transport: Transport) -> NameServerPool {
    NameServerPool::new(
        Arc::new(SocketDnsNetwork),
        transport,
        DEFAULT_TIMEOUTS,
        addrs,
    )
}

async fn look_up(
    query: &Query,
    servers: &NameServerPool,
    default_port: u16,
) -> Result<DnsLookupResult, DnsLookupError> {
    match query {
        Query::Service(name) => lookup::service(servers, name).await,
        Query::Hosts(name, port) => {
            let port = port.map_or(default_port, u16::from);
            lookup::hosts(servers, name, port).await
        }
    }
}

/// Converts the result of a DNS lookup into the result of a poll.
fn into_seeds(found: Result<DnsLookupResult, Failure>) -> Result<Seeds, DiscoverError> {
    let found = found.map_err(|error| error.map_message(one_line).in_provider(NAME))?;

    let mut seeds = Seeds {
        valid_for: found.min_ttl.map(|ttl| Duration::from_secs(ttl.into())),
        warnings: found
            .warnings
            .iter()
            .map(|warning| one_line(warning))
            .collect(),

        coverage: found.coverage,
        lacks_ipv6: found.lacks_ipv6,
        same_host: found.same_host,
        ..Seeds::default()
    };
    seeds.extend(found.addrs.into_iter().map(|found| found.addr));
    Ok(seeds)
}

impl From<DnsLookupError> for Failure {
    fn from(error: DnsLookupError) -> Self {
        Self::of_names(error.message().to_owned(), error.is_absence())
    }
}

#[async_trait]
impl Discover for Provider {
    async fn discover(&self) -> Result<Seeds, DiscoverError> {
        into_seeds(self.poll().await)
    }

    fn list_kind(&self) -> ListKind {
        ListKind::Manual
    }

    fn cadence(&self) -> Cadence {
        CADENCE
    }
}
