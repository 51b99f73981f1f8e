//! Implements `provider=static`, a fixed list of addresses. Names are resolved again on every poll, so a host's IP
//! address may change.

use std::{
    net::{IpAddr, SocketAddr},
    num::NonZeroU16,
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;

use crate::{
    address::{self, Address, AddressFault, Host},
    discover::{Cadence, Discover, DiscoverError, FailureKind, Seeds},
    registration::{Registration, Source},
    resolve_hosts::HostNameResolver,
    spec::{
        error::SpecError,
        keys::{Keys, Schema},
    },
    validate_poll_results,
};

/// The provider's name, as in `provider=NAME`.
pub(crate) const NAME: &str = "static";

/// The `static` provider's only key. A plain address list, without `KEY=`, is treated as its value.
pub(crate) const ADDRS: &str = "addrs";

/// This provider's entry in the registry.
pub(crate) const REGISTRATION: Registration = Registration {
    schema: &Schema {
        provider: NAME,
        keys: &[ADDRS],
        secrets: &[],
    },
    read: |keys| Ok(Arc::new(StaticSourceSpec::read(keys)?)),
};

/// Maximum number of addresses in the list, far more than are needed to find one member.
const MAX_ADDRS: usize = 256;

/// Poll intervals. Polling once a second is cheap, because the list is local and the local resolver has a cache. In
/// steady state, a lookup every 30 s (the usual TTL of cluster resolvers) finds a host whose address has changed.
const CADENCE: Cadence = Cadence {
    floor: Duration::from_secs(1),
    settled: Duration::from_secs(30),
    rationed: false,
};

/// The validated addresses of a `static` spec. Never empty.
#[derive(Clone)]
struct StaticSourceSpec(Vec<Address>);

impl StaticSourceSpec {
    /// Parses `addrs`, a list of addresses separated by commas or whitespace.
    fn read(mut keys: Keys) -> Result<Self, SpecError> {
        let text = keys.take_required(ADDRS, "addrs=10.0.0.1:7946,node-2.example.com")?;
        let mut addrs = Vec::new();
        for addr in address::split_list(address::without_brackets(&text)).map(address::authority) {
            let read: Address = addr.parse().map_err(|fault| match other_meaning(addr) {
                Some(remedy) => keys.bad_value(ADDRS, addr, remedy),
                None => keys.bad_value(ADDRS, addr, fault),
            })?;
            if let Some(remedy) = invalid_address_message(&read) {
                return Err(keys.bad_value(ADDRS, addr, remedy));
            }
            addrs.push(read);
        }
        if addrs.is_empty() {
            return Err(keys.bad_value(
                ADDRS,
                &text,
                "lists no address: write addrs=HOST:PORT,HOST",
            ));
        }
        match too_many_message(addrs.len()) {
            Some(problem) => Err(keys.conflict(problem)),
            None => Ok(Self(addrs)),
        }
    }
}

/// Creates a `static` source from addresses that are already parsed.
pub(crate) fn from_addrs(addrs: &[SocketAddr]) -> Result<Arc<dyn Source>, SpecError> {
    let checked = |addr: &SocketAddr| {
        let bad = |remedy| SpecError::BadValue {
            provider: NAME,
            key: ADDRS.to_owned(),
            value: addr.to_string(),
            remedy,
        };
        let port =
            NonZeroU16::new(addr.port()).ok_or_else(|| bad(AddressFault::Port.to_string()))?;
        let read = Address {
            host: Host::Ip(addr.ip()),
            port: Some(port),
        };
        match invalid_address_message(&read) {
            Some(remedy) => Err(bad(remedy)),
            None => Ok(read),
        }
    };
    match too_many_message(addrs.len()) {
        Some(problem) => Err(SpecError::Conflict {
            provider: NAME,
            problem,
        }),
        None => Ok(Arc::new(StaticSourceSpec(
            addrs.iter().map(checked).collect::<Result<_, _>>()?,
        ))),
    }
}

/// Returns the fix for a word that is not an address, if its form shows what was meant.
fn other_meaning(word: &str) -> Option<&'static str> {
    let is_network = word
        .split_once('/')
        .is_some_and(|(ip, _)| ip.parse::<IpAddr>().is_ok());
    if word.starts_with("provider:") {
        Some("is not an address: write a spec with `=`, as in provider=NAME KEY=VALUE")
    } else if word.starts_with(['/', '~']) || word.starts_with("./") || word.starts_with("file:/") {
        Some("is a path: to read addresses from a file, write provider=file path=FILE")
    } else if word.starts_with('$') {
        Some("is a variable, which is not expanded here: write its value")
    } else {
        is_network.then_some(
            "is a network, which is not scanned: list the addresses of a few of its hosts",
        )
    }
}

/// Returns a warning if a host name in the valid `list` was probably meant as something else.
pub(crate) fn doubt(list: &str, providers: &[&str]) -> Option<String> {
    address::split_list(list)
        .map(address::authority)
        .find_map(|name| {
            let fix = if name == "provider" || providers.contains(&name) {
                "for a provider, write provider=NAME KEY=VALUE".to_owned()
            } else if name.starts_with('_') && name.contains("._") {
                format!("for its SRV records, write provider=dns name={name}")
            } else {
                return None;
            };
            Some(format!("`{name}` is read as a host name: {fix}"))
        })
}

/// Returns an error message, with the fix, if `addr` cannot identify a reachable host.
fn invalid_address_message(addr: &Address) -> Option<String> {
    let fault = match &addr.host {
        Host::Ip(ip) => validate_poll_results::invalid_seed_reason(ip.to_canonical())?,
        Host::Name(_) => return None,
    };
    Some(format!("{fault}: give the address of one host"))
}

fn too_many_message(count: usize) -> Option<String> {
    let problem =
        || format!("addrs lists {count} addresses: {MAX_ADDRS} at most, and a few are enough");
    (count > MAX_ADDRS).then(problem)
}

impl Source for StaticSourceSpec {
    fn connect(&self, default_port: u16) -> Result<Box<dyn Discover>, SpecError> {
        Ok(Box::new(Provider {
            list: self.clone(),
            resolver: HostNameResolver::new(default_port),
        }))
    }
}

/// The `static` provider, ready to be polled.
struct Provider {
    list: StaticSourceSpec,
    resolver: HostNameResolver,
}

#[async_trait]
impl Discover for Provider {
    async fn discover(&self) -> Result<Seeds, DiscoverError> {
        let found = self.resolver.look_up(&self.list.0).await;
        found.map_err(|message| DiscoverError {
            provider: NAME,
            kind: FailureKind::Unavailable,
            message,
        })
    }

    fn cadence(&self) -> Cadence {
        CADENCE
    }
}
