//! The typed result of a poll, which also says whether a missing address is evidence that its host is gone.
//!
//! [`Seeds`] and [`DiscoverError`] are exhaustive, so these types carry what they cannot.

use std::{collections::BTreeMap, net::SocketAddr, time::SystemTime};

use crate::seeds::{DiscoverError, FailureKind, Seeds};

/// The result of a successful poll.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Lookup {
    pub seeds: Seeds,
    pub coverage: Coverage,
    /// When the running instance at each address was launched, if the cloud says so.
    pub launched: BTreeMap<SocketAddr, SystemTime>,
    /// True if a query for IPv6 addresses has failed. That reduces the coverage only for a caller that can reach them.
    pub(crate) lacks_ipv6: bool,
}

/// How much of its source a poll has read, from best to worst.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Coverage {
    /// All of it. A name that does not exist has been read too.
    #[default]
    Complete,
    /// Some entries could not be resolved to addresses, which may never change.
    Unresolved,
    /// The source has an outage that hides some of its hosts.
    Outage,
}

/// How a source's list comes about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ListKind {
    /// It is part of the spec.
    Fixed,
    /// It may be written by hand, and name only some of the hosts.
    Manual,
    /// A program lists every host.
    Generated,
    /// A platform lists every host, with its instance.
    Instances,
}

/// A poll that has found no address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LookupError {
    pub kind: FailureKind,
    pub message: String,
    /// True if the name servers have confirmed that none of the names has an address.
    pub is_absence: bool,
}

impl Lookup {
    pub(crate) fn complete(seeds: Seeds) -> Self {
        Self {
            seeds,
            ..Self::default()
        }
    }

    /// Converts the result of a provider that has only the public interface, in which [`Seeds::PARTIAL`] marks an outage.
    pub(crate) fn from_public(seeds: Seeds) -> Self {
        let mut warnings = seeds.warnings.iter();
        let has_outage = warnings.any(|warning| warning.starts_with(Seeds::PARTIAL));

        let mut lookup = Self::complete(seeds);
        if has_outage {
            lookup.coverage = Coverage::Outage;
        }
        lookup
    }

    pub(crate) fn mark_unresolved(&mut self) {
        self.coverage = self.coverage.max(Coverage::Unresolved);
    }
}

impl LookupError {
    pub(crate) fn map_message(mut self, change: impl FnOnce(&str) -> String) -> Self {
        self.message = change(&self.message);
        self
    }
}

impl From<String> for LookupError {
    fn from(message: String) -> Self {
        Self {
            kind: FailureKind::Unavailable,
            message,
            is_absence: false,
        }
    }
}

impl From<DiscoverError> for LookupError {
    fn from(error: DiscoverError) -> Self {
        Self {
            kind: error.kind,
            ..error.message.into()
        }
    }
}

/// Converts a typed result to that of the public interface.
pub(crate) fn to_public(
    provider: &'static str,
    result: Result<Lookup, LookupError>,
) -> Result<Seeds, DiscoverError> {
    match result {
        Ok(lookup) => Ok(lookup.seeds),
        Err(error) => Err(DiscoverError {
            provider,
            kind: error.kind,
            message: error.message,
        }),
    }
}
