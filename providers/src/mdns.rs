//! Implements `provider=mdns`, which browses for a DNS-SD service on the local network, with go-discover's keys.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    num::NonZeroU16,
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use futures_util::future::try_join_all;
use mdns_sd::{ServiceDaemon, ServiceEvent};

use crate::{
    discover::{Cadence, Discover},
    registration::{Registration, Source},
    seeds::{DiscoverError, FailureKind, Seeds},
    spec::{
        error::SpecError,
        keys::{Keys, Schema},
    },
};

const NAME: &str = "mdns";

/// This provider's entry in the registry.
pub(crate) const REGISTRATION: Registration = Registration {
    schema: &Schema {
        provider: NAME,
        keys: &["service", "domain", "timeout", "v4", "v6", "port"],
        secrets: &[],
    },
    read: |keys| Ok(Arc::new(Browser::read(keys)?)),
};

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest `timeout`, which must end before the limit on any poll.
const MAX_TIMEOUT: Duration = Duration::from_secs(25);
/// Every host on the link receives each query, so the agents share one rate.
const CADENCE: Cadence = Cadence {
    floor: Duration::from_secs(2),
    settled: Duration::from_secs(30),
    rationed: true,
};

/// The validated values of an `mdns` spec.
#[derive(Clone)]
struct Browser {
    /// The service types, such as `_chronik._udp.local.`.
    services: Vec<String>,
    /// How long to collect responses.
    timeout: Duration,
    v4: bool,
    v6: bool,
    /// A port that overrides the ports of the services.
    port: Option<NonZeroU16>,
}

impl Browser {
    fn read(mut keys: Keys) -> Result<Self, SpecError> {
        let service = keys.take_required("service", "service=_chronik._udp")?;
        let Some(services) = service_types(&service) else {
            let remedy = "is not a service type: write NAME, _NAME._tcp or _NAME._udp";
            return Err(keys.bad_value("service", &service, remedy));
        };

        if let Some(domain) = keys.take_optional("domain")
            && domain.trim_matches('.') != "local"
        {
            let remedy = "is not served by multicast DNS: write domain=local, or use provider=srv";
            return Err(keys.bad_value("domain", &domain, remedy));
        }

        let timeout = take_timeout(&mut keys)?;

        let v4 = keys.take_bool("v4")?.unwrap_or(true);
        let v6 = keys.take_bool("v6")?.unwrap_or(true);
        if !v4 && !v6 {
            let problem = "v4 and v6 are both false, so no address could be found: enable one";
            return Err(keys.conflict(problem));
        }

        Ok(Self {
            services,
            timeout,
            v4,
            v6,
            port: keys.take_port()?,
        })
    }

    /// Returns true if the spec allows the address. Responders list link-local ones as a rule, but these cannot be seeds.
    fn accepts(&self, ip: IpAddr) -> bool {
        match ip {
            IpAddr::V4(_) => self.v4,
            IpAddr::V6(ip) => self.v6 && !ip.is_unicast_link_local(),
        }
    }

    /// Queries all service types at once. Returns loopback addresses only if no others were found.
    async fn browse(&self) -> mdns_sd::Result<Seeds> {
        let daemon = Daemon(ServiceDaemon::new()?);
        let queries = self
            .services
            .iter()
            .map(|service| self.collect(&daemon.0, service));
        let found = try_join_all(queries).await?;

        // The local responder also answers on the loopback interface, where the agent may not listen.
        let (loopback, others): (Vec<_>, Vec<_>) = found
            .into_iter()
            .flatten()
            .partition(|addr| addr.ip().is_loopback());
        let mut seeds = Seeds::default();
        seeds.extend(if others.is_empty() { loopback } else { others });
        Ok(seeds)
    }

    /// Returns the addresses that respond for one service type within the timeout.
    async fn collect(
        &self,
        daemon: &ServiceDaemon,
        service: &str,
    ) -> mdns_sd::Result<BTreeSet<SocketAddr>> {
        let events = daemon.browse(service)?;

        let mut addrs = BTreeSet::new();
        let receive = async {
            while let Ok(event) = events.recv_async().await {
                let ServiceEvent::ServiceResolved(service) = event else {
                    continue;
                };
                let port = self.port.map_or(service.port, NonZeroU16::get);
                let ips = service
                    .addresses
                    .iter()
                    .map(|ip| ip.to_ip_addr())
                    .filter(|ip| self.accepts(*ip));
                addrs.extend(ips.map(|ip| SocketAddr::new(ip, port)));
            }
        };

        // Multicast DNS has no last response, so the timeout is the normal end.
        tokio::time::timeout(self.timeout, receive).await.ok();
        Ok(addrs)
    }
}

/// Returns the DNS-SD service types that `service` names. Without a protocol, it names both TCP and UDP.
fn service_types(service: &str) -> Option<Vec<String>> {
    let service = service.trim_end_matches('.').trim_start_matches('_');
    let labels: Vec<_> = service.split('.').collect();
    match labels[..] {
        ["", ..] => None,
        [name] => Some(vec![
            format!("_{name}._tcp.local."),
            format!("_{name}._udp.local."),
        ]),
        [name, protocol @ ("_tcp" | "_udp")] => Some(vec![format!("_{name}.{protocol}.local.")]),
        _ => None,
    }
}

fn take_timeout(keys: &mut Keys) -> Result<Duration, SpecError> {
    let Some(text) = keys.take_optional("timeout") else {
        return Ok(DEFAULT_TIMEOUT);
    };
    match humantime::parse_duration(&text) {
        Ok(timeout) if !timeout.is_zero() && timeout <= MAX_TIMEOUT => Ok(timeout),
        _ => Err(keys.bad_value("timeout", &text, "is not a duration of up to 25s: write 5s")),
    }
}

/// The library's thread and sockets. They last for one poll, even if it is cancelled, so nothing is cached.
struct Daemon(ServiceDaemon);

impl Drop for Daemon {
    fn drop(&mut self) {
        // This fails only if the thread has already ended.
        self.0.shutdown().ok();
    }
}

impl Source for Browser {
    fn connect(&self, _: u16) -> Result<Box<dyn Discover>, SpecError> {
        Ok(Box::new(self.clone()))
    }
}

#[async_trait]
impl Discover for Browser {
    async fn discover(&self) -> Result<Seeds, DiscoverError> {
        self.browse().await.map_err(|error| DiscoverError {
            provider: NAME,
            kind: FailureKind::Unavailable,
            message: format!(
                "cannot browse for services ({error}): check that UDP port 5353 can be shared"
            ),
        })
    }

    fn cadence(&self) -> Cadence {
        CADENCE
    }
}
