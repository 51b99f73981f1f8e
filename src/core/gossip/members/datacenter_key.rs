//! A compact form of a member's datacenter, which the failure detector compares for every member in each probe period.

use crate::membership::{Metadata, datacenter};

/// A hash of a datacenter's name. A collision only makes two datacenters share their timeouts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct DatacenterKey(u32);

impl DatacenterKey {
    /// The key of a member that announces no datacenter.
    const UNNAMED: Self = Self(0);
    /// The key of a member whose metadata has not arrived. It may be far away, so it counts as remote.
    pub(super) const UNKNOWN: Self = Self(1);

    pub(super) fn of(metadata: &Metadata) -> Self {
        let Some(name) = datacenter::of(&metadata.tags) else {
            return Self::UNNAMED;
        };
        // The values 0 and 1 are `UNNAMED` and `UNKNOWN`.
        Self(crc32fast::hash(name.as_bytes()).max(2))
    }

    /// Returns false for a member that announces no datacenter.
    pub(crate) fn is_named(self) -> bool {
        self != Self::UNNAMED
    }

    /// Returns true if the datacenters differ. A member that announces none is
    /// local to every other.
    pub(crate) fn is_remote_from(self, other: Self) -> bool {
        self != other && self.is_named() && other.is_named()
    }
}
