//! `provider=static`: a list of addresses. Names in it are looked up again at every poll, so that a host may move.

use std::{net::SocketAddr, num::NonZeroU16, sync::Arc, time::Duration};

use async_trait::async_trait;

use crate::{
    address::{self, Address, AddressFault, Host},
    checked,
    discovery::{Cadence, Discover, DiscoverError, FailureKind, Seeds},
    hosts::Names,
    registration::{Registration, Source},
    spec::{
        error::SpecError,
        keys::{Keys, Schema},
    },
};

const NAME: &str = "static";

/// The one key; a spec without keys is its value.
pub(crate) const ADDRS: &str = "addrs";

/// The provider, as the registry lists it.
pub(crate) const REGISTRATION: Registration = Registration {
    schema: &Schema { provider: NAME, keys: &[ADDRS], secrets: &[] },
    read: |keys| Ok(Arc::new(List::read(keys)?)),
};

/// Most addresses in a list: far more than are needed to find one member.
const MAX_ADDRS: usize = 256;

/// Floor: the list is local, or the resolver is local and has its own cache, so asking once a second is cheap. Settled: a
/// look-up every 30 s (the time to live that cluster resolvers give their names) finds a host that moved.
const CADENCE: Cadence =
    Cadence { floor: Duration::from_secs(1), settled: Duration::from_secs(30), rationed: false };

/// The addresses of a spec, checked. Never empty.
#[derive(Clone)]
struct List(Vec<Address>);

impl List {
    /// Reads `addrs`: addresses with commas or blanks between them.
    fn read(mut keys: Keys) -> Result<Self, SpecError> {
        let text = keys.take_required(ADDRS, "addrs=10.0.0.1:7946,node-2.example.com")?;
        let mut addrs = Vec::new();
        for addr in address::words(address::without_brackets(&text)).map(address::authority) {
            let read: Address = addr.parse().map_err(|e| keys.bad_value(ADDRS, addr, e))?;
            if let Some(remedy) = fault_of(&read) {
                return Err(keys.bad_value(ADDRS, addr, remedy));
            }
            addrs.push(read);
        }
        if addrs.is_empty() {
            return Err(keys.bad_value(ADDRS, &text, "lists no address: write addrs=HOST:PORT,HOST"));
        }
        match too_many(addrs.len()) {
            Some(problem) => Err(keys.conflict(problem)),
            None => Ok(Self(addrs)),
        }
    }
}

/// Makes a provider of addresses that need not be read.
pub(crate) fn of_addrs(addrs: &[SocketAddr]) -> Result<Arc<dyn Source>, SpecError> {
    let checked = |addr: &SocketAddr| {
        let bad = |remedy| SpecError::BadValue {
            provider: NAME,
            key: ADDRS.to_owned(),
            value: addr.to_string(),
            remedy,
        };
        let port = NonZeroU16::new(addr.port()).ok_or_else(|| bad(AddressFault::Port.to_string()))?;
        let read = Address { host: Host::Ip(addr.ip()), port: Some(port) };
        match fault_of(&read) {
            Some(remedy) => Err(bad(remedy)),
            None => Ok(read),
        }
    };
    match too_many(addrs.len()) {
        Some(problem) => Err(SpecError::Conflict { provider: NAME, problem }),
        None => Ok(Arc::new(List(addrs.iter().map(checked).collect::<Result<_, _>>()?))),
    }
}

/// The fault of an address that no other host can be reached at, with the remedy.
fn fault_of(addr: &Address) -> Option<String> {
    let fault = match &addr.host {
        Host::Ip(ip) => checked::fault(ip.to_canonical())?,
        Host::Name(_) => return None,
    };
    Some(format!("{fault}: give the address of one host"))
}

fn too_many(count: usize) -> Option<String> {
    let problem = || format!("addrs lists {count} addresses: {MAX_ADDRS} at most, and a few are enough");
    (count > MAX_ADDRS).then(problem)
}

impl Source for List {
    fn connect(&self, default_port: u16) -> Result<Box<dyn Discover>, SpecError> {
        Ok(Box::new(Provider { list: self.clone(), names: Names::new(default_port) }))
    }
}

/// The provider, ready to be asked.
struct Provider {
    list: List,
    names: Names,
}

#[async_trait]
impl Discover for Provider {
    async fn discover(&self) -> Result<Seeds, DiscoverError> {
        let found = self.names.look_up(&self.list.0).await;
        found.map_err(|message| DiscoverError { provider: NAME, kind: FailureKind::Unavailable, message })
    }

    fn cadence(&self) -> Cadence {
        CADENCE
    }
}
