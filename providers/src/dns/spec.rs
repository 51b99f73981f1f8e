//! Defines the keys of `provider=dns`, and parses their values into a query.

use std::{net::IpAddr, num::NonZeroU16};

use hickory_resolver::proto::rr::Name;

use crate::{
    address::{Address, HostName},
    spec::{
        error::SpecError,
        keys::{Keys, Schema},
    },
};

/// The provider's name, as in `provider=NAME`.
pub(crate) const NAME: &str = "dns";

/// The accepted keys, documented in `docs/reference/providers.md`.
pub(crate) const SCHEMA: Schema = Schema {
    provider: NAME,
    keys: &["name", "port", "resolver", "search"],
    secrets: &[],
};

/// The keys of `provider=srv`, which is go-discover's way to name SRV records.
pub(crate) const SRV_SCHEMA: Schema = Schema {
    provider: "srv",
    keys: &["service", "proto", "domain", "resolver"],
    secrets: &[],
};

/// The validated values of a DNS spec.
#[derive(Clone)]
pub(crate) struct DnsSourceSpec {
    /// The records that list the seeds.
    pub(crate) query: Query,
    /// The name server to query; `None` for the system's name servers.
    pub(crate) resolver: Option<Address>,
    /// Whether the search list applies to the name.
    pub(crate) search_mode: DnsSearchMode,
}

/// The type and name of the DNS records that list the seeds.
#[derive(Clone)]
pub(crate) enum Query {
    /// SRV records, which name hosts and ports.
    Service(Name),
    /// A and AAAA records, and the port to use with them; `None` for the gossip port.
    Hosts(Name, Option<NonZeroU16>),
}

impl Query {
    /// Returns the name to query.
    pub(crate) fn name(&self) -> &Name {
        match self {
            Self::Service(name) | Self::Hosts(name, _) => name,
        }
    }

    /// Returns a query of the same type for another name.
    pub(crate) fn with_name(&self, name: Name) -> Self {
        match self {
            Self::Service(_) => Self::Service(name),
            Self::Hosts(_, port) => Self::Hosts(name, *port),
        }
    }
}

/// How a DNS name is interpreted with respect to the search list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DnsSearchMode {
    /// The name ends with a dot, so it is fully qualified.
    FullyQualified,
    /// The name is treated as fully qualified, although the user may have expected the search list to apply.
    NoSearch,
    /// The system's search list is applied, as in the C library.
    Search,
}

impl DnsSourceSpec {
    /// Parses and validates the values of a spec.
    pub(crate) fn read(mut keys: Keys) -> Result<Self, SpecError> {
        let text = keys.take_required(
            "name",
            "name=_gossip._udp.example.com, or name=HOST port=PORT",
        )?;
        if text.parse::<IpAddr>().is_ok() {
            let remedy = format!("is an address, not a name: use provider=static addrs={text}");
            return Err(keys.bad_value("name", &text, remedy));
        }
        if let Some((host, port)) = text.split_once(':')
            && port.parse::<u16>().is_ok()
        {
            let remedy = format!("includes a port: write name={host} port={port}");
            return Err(keys.bad_value("name", &text, remedy));
        }

        let name = parse_name(&keys, "name", &text)?;
        let port = keys.take_port()?;
        // SRV records carry their own ports, so `port` selects A and AAAA records even for a name in the SRV form.
        let query = if port.is_none() && is_service(&text) {
            Query::Service(name)
        } else {
            Query::Hosts(name, port)
        };

        Ok(Self {
            query,
            resolver: take_resolver(&mut keys)?,
            search_mode: parse_search_mode(&mut keys, &text)?,
        })
    }

    /// Parses and validates the values of a `provider=srv` spec. As in go-discover, the search list applies.
    pub(crate) fn read_srv(mut keys: Keys) -> Result<Self, SpecError> {
        let service = keys.take_required("service", "service=chronik")?;
        let protocol = keys
            .take_optional("proto")
            .unwrap_or_else(|| "tcp".to_owned());
        let domain = keys.take_required("domain", "domain=example.com")?;
        let name = parse_name(&keys, "domain", &format!("_{service}._{protocol}.{domain}"))?;

        let search_mode = if domain.ends_with('.') {
            DnsSearchMode::FullyQualified
        } else {
            DnsSearchMode::Search
        };
        Ok(Self {
            query: Query::Service(name),
            resolver: take_resolver(&mut keys)?,
            search_mode,
        })
    }
}

fn parse_name(keys: &Keys, key: &'static str, text: &str) -> Result<Name, SpecError> {
    text.parse::<HostName>()
        .map_err(|e| keys.bad_value(key, text, e))?;
    let mut name = Name::from_ascii(text)
        .map_err(|e| keys.bad_value(key, text, format!("is not a valid DNS name: {e}")))?;
    name.set_fqdn(true);
    Ok(name)
}

fn take_resolver(keys: &mut Keys) -> Result<Option<Address>, SpecError> {
    let Some(text) = keys.take_optional("resolver") else {
        return Ok(None);
    };
    let resolver = text
        .parse()
        .map_err(|e| keys.bad_value("resolver", &text, e))?;
    Ok(Some(resolver))
}

fn parse_search_mode(keys: &mut Keys, name: &str) -> Result<DnsSearchMode, SpecError> {
    let wants_search = match keys.take_optional("search").as_deref() {
        Some("yes") => true,
        Some("no") | None => false,
        Some(other) => return Err(keys.bad_value("search", other, "is neither yes nor no")),
    };

    let is_fully_qualified = name.ends_with('.');
    match (wants_search, is_fully_qualified) {
        (true, true) => Err(keys.conflict(format!(
            "name={name} ends with a dot, so no search list is tried: leave out either the dot or \
             search=yes"
        ))),
        (true, false) => Ok(DnsSearchMode::Search),
        (false, true) => Ok(DnsSearchMode::FullyQualified),
        (false, false) => Ok(DnsSearchMode::NoSearch),
    }
}

/// Returns true if `name` has the SRV form `_SERVICE._PROTOCOL.DOMAIN` (RFC 2782).
fn is_service(name: &str) -> bool {
    let Some((service, rest)) = name.split_once('.') else {
        return false;
    };
    service.starts_with('_') && rest.starts_with('_')
}
