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
    discover::{Cadence, Discover, ListKind},
    registration::{Registration, Source},
    resolve_hosts::HostNameResolver,
    seeds::{DiscoverError, Seeds},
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
        let list = keys.take_required(ADDRS, "addrs=10.0.0.1:7946,node-2.example.com")?;

        let mut addrs = Vec::new();
        for entry in address::split_list(address::without_brackets(&list)) {
            // A URL is accepted too, and only its host and port are used.
            let text = address::authority(entry);
            let addr: Address = text.parse().map_err(|fault| match other_meaning(text) {
                Some(remedy) => keys.bad_value(ADDRS, text, remedy),
                None => keys.bad_value(ADDRS, text, fault),
            })?;
            if let Some(remedy) = invalid_address_message(&addr) {
                return Err(keys.bad_value(ADDRS, text, remedy));
            }
            addrs.push(addr);
        }

        if addrs.is_empty() {
            let remedy = "lists no address: write addrs=HOST:PORT,HOST";
            return Err(keys.bad_value(ADDRS, &list, remedy));
        }
        if let Some(problem) = too_many_message(addrs.len()) {
            return Err(keys.conflict(problem));
        }
        Ok(Self(addrs))
    }
}

/// Creates a `static` source from addresses that are already parsed.
pub(crate) fn from_addrs(addrs: &[SocketAddr]) -> Result<Arc<dyn Source>, SpecError> {
    if let Some(problem) = too_many_message(addrs.len()) {
        return Err(SpecError::Conflict {
            provider: NAME,
            problem,
        });
    }

    let addresses = addrs
        .iter()
        .map(to_seed_address)
        .collect::<Result<_, _>>()?;
    Ok(Arc::new(StaticSourceSpec(addresses)))
}

/// Converts a socket address, and fails if it cannot be a seed.
fn to_seed_address(addr: &SocketAddr) -> Result<Address, SpecError> {
    let bad_value = |remedy| SpecError::BadValue {
        provider: NAME,
        key: ADDRS.to_owned(),
        value: addr.to_string(),
        remedy,
    };

    let Some(port) = NonZeroU16::new(addr.port()) else {
        return Err(bad_value(AddressFault::Port.to_string()));
    };
    let address = Address {
        host: Host::Ip(addr.ip()),
        port: Some(port),
    };
    match invalid_address_message(&address) {
        Some(remedy) => Err(bad_value(remedy)),
        None => Ok(address),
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
    } else if is_network {
        Some("is a network, which is not scanned: list the addresses of a few of its hosts")
    } else {
        None
    }
}

/// Returns a warning if a host name in the valid `list` was probably meant as something else.
pub(crate) fn doubt(list: &str, providers: &[&str]) -> Option<String> {
    for name in address::split_list(list).map(address::authority) {
        let fix = if name == "provider" || providers.contains(&name) {
            "for a provider, write provider=NAME KEY=VALUE".to_owned()
        } else if name.starts_with('_') && name.contains("._") {
            format!("for its SRV records, write provider=dns name={name}")
        } else {
            continue;
        };
        return Some(format!("`{name}` is read as a host name: {fix}"));
    }
    None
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
    if count <= MAX_ADDRS {
        return None;
    }
    Some(format!(
        "addrs lists {count} addresses: {MAX_ADDRS} at most, and a few are enough"
    ))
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
        found.map_err(|failure| failure.in_provider(NAME))
    }

    fn list_kind(&self) -> ListKind {
        ListKind::Fixed
    }

    fn cadence(&self) -> Cadence {
        CADENCE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_name_with_one_underscore_is_not_taken_for_a_service() {
        for list in ["_node.example.com", "node._internal.example.com"] {
            assert_eq!(doubt(list, &[]), None, "{list}");
        }
    }
}
