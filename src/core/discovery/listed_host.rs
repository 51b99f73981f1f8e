//! Describes the host behind a seed, as its provider last listed it.

use std::{collections::BTreeSet, net::SocketAddr};

use crate::membership::{Member, ReservedTag};

/// Whether a listed host runs, the most likely first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Power {
    On,
    Unknown,
    Off,
}

/// What a platform says about the host at an address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlatformHost {
    /// Its instance, as `PROVIDER:ID`.
    pub instance: String,
    pub power: Power,
}

/// A seed, and its host if a platform has described that.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ListedHost<'a> {
    pub(crate) addr: SocketAddr,
    pub(super) host: Option<&'a PlatformHost>,
    /// All listed addresses of the host, if it has several.
    pub(super) addrs: Option<&'a BTreeSet<SocketAddr>>,
}

impl ListedHost<'_> {
    /// A provider that knows no instances lists only what it takes for running.
    pub(crate) fn power(self) -> Power {
        self.host.map_or(Power::On, |host| host.power)
    }

    pub(crate) fn is_instance(self, instance: Option<&str>) -> bool {
        self.host
            .is_some_and(|host| Some(host.instance.as_str()) == instance)
    }

    /// Returns true if `agent` has the listed port on this host, at any of its addresses.
    pub(crate) fn has_agent(self, agent: &Member) -> bool {
        let is_on_instance = self.is_instance(ReservedTag::Instance.of(&agent.tags));
        agent.addr == self.addr
            || self.addrs.is_some_and(|addrs| addrs.contains(&agent.addr))
            || (is_on_instance && agent.addr.port() == self.addr.port())
    }
}
