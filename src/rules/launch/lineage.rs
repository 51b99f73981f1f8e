//! Gives a recovered etcd cluster an id that shows which cluster it replaces.
//!
//! Every member reports the id at its peer port, with or without an agent, and no change of the members alters it.
//!
//! | Bits | Content | In a recovery |
//! |---|---|---|
//! | 63 to 32 | The family | Kept |
//! | 31 to 24 | The generation | Advanced, modulo 256 |
//! | 23 to 0 | Tells apart two recoveries of the same cluster | Random |
//!
//! The first cluster has the id that etcd gave it, which is a hash. An unrelated cluster therefore passes for a
//! successor once in 2³³ cases.

use std::{fmt, num::ParseIntError, str::FromStr};

use chronik_core::{
    bootstrap::{ClusterId, ServerId},
    node::ClusterName,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

const KIND: &str = "etcd";
const FAMILY_SHIFT: u32 = 32;
const GENERATION_SHIFT: u32 = 24;
/// Generations wrap around, so half of them count as later ones.
const MAX_GENERATIONS: u8 = 127;

/// etcd's own id for a cluster, in hexadecimal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
pub struct EtcdClusterId(pub u64);

impl EtcdClusterId {
    /// Returns the cluster of a server, if that is an etcd with data.
    pub fn of_server(server_id: &ServerId) -> Option<Self> {
        let server_id = server_id.to_string();
        let identity = server_id.strip_prefix(KIND)?.strip_prefix(':')?;
        let (cluster, _member) = identity.split_once('/')?;
        cluster.parse().ok()
    }

    /// Returns the id for a cluster that replaces this one.
    pub fn successor(self, random: u32) -> Self {
        let generation = u64::from(self.generation().wrapping_add(1));
        // etcd takes an id of zero for none.
        let suffix = u64::from(random % (1 << GENERATION_SHIFT)).max(1);
        Self((self.family() << FAMILY_SHIFT) | (generation << GENERATION_SHIFT) | suffix)
    }

    /// Returns true if recoveries have made this cluster from `other`. Two recoveries of the same cluster succeed each
    /// other, because a voter that has moved from one to the other has given the first up.
    pub fn succeeds(self, other: Self) -> bool {
        let generations = self.generation().wrapping_sub(other.generation());
        self != other && self.family() == other.family() && generations <= MAX_GENERATIONS
    }

    /// Returns the id that agents derive from this one.
    pub(crate) fn derived_id(self, name: &ClusterName) -> ClusterId {
        ClusterId::adopted_group(name, KIND, &self.to_string())
    }

    fn family(self) -> u64 {
        self.0 >> FAMILY_SHIFT
    }

    fn generation(self) -> u8 {
        (self.0 >> GENERATION_SHIFT) as u8
    }
}

impl fmt::Display for EtcdClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.0)
    }
}

impl FromStr for EtcdClusterId {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        u64::from_str_radix(text, 16).map(Self)
    }
}

impl TryFrom<String> for EtcdClusterId {
    type Error = ParseIntError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<EtcdClusterId> for String {
    fn from(id: EtcdClusterId) -> Self {
        id.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: EtcdClusterId = EtcdClusterId(0xcdf8_1819_fe3a_8c32);

    #[test]
    fn layout_is_fixed_because_other_releases_read_it() {
        assert_eq!(FIRST.successor(0x1234_5678).to_string(), "cdf81819ff345678");
    }

    #[test]
    fn descent_shows_after_many_recoveries_and_in_one_direction() {
        let mut latest = FIRST;
        for random in 0..MAX_GENERATIONS {
            latest = latest.successor(random.into());
            assert!(latest.succeeds(FIRST), "{latest}");
            assert!(!FIRST.succeeds(latest), "{latest}");
        }
    }

    #[test]
    fn two_recoveries_of_one_cluster_succeed_each_other() {
        assert!(FIRST.successor(1).succeeds(FIRST.successor(2)));
        assert!(FIRST.successor(2).succeeds(FIRST.successor(1)));
    }

    #[test]
    fn neither_the_same_cluster_nor_another_family_succeeds() {
        assert!(!FIRST.succeeds(FIRST));
        assert!(!EtcdClusterId(0xcdf8_1818_ff3a_8c32).succeeds(FIRST));
    }
}
