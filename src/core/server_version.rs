//! Decides which server versions a cluster accepts. Only etcd has a cluster version, so the rule is etcd's.
//!
//! The cluster version rises to the lowest version among the members, learners included, once all of them answer
//! (`decideClusterVersion`). An older server exits (`MustDetectDowngrade`, `isCompatibleWithCluster`). etcd does not
//! refuse one that skips a minor version, but its upgrade policy says that this is unsupported and likely to fail.

use std::fmt;

use minicbor::{Decode, Encode};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A version without its patch number, which does not affect compatibility.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Encode,
    Decode,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct MinorVersion {
    /// The 3 of 3.5.30.
    #[n(0)]
    pub major: u32,
    /// The 5 of 3.5.30.
    #[n(1)]
    pub minor: u32,
}

/// A server version that the cluster does not accept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mismatch {
    server: MinorVersion,
    cluster: MinorVersion,
}

impl MinorVersion {
    /// Parses the start of a text such as `3.5.30`.
    pub fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split('.');
        Some(Self {
            major: parts.next()?.parse().ok()?,
            minor: parts.next()?.parse().ok()?,
        })
    }

    fn next(self) -> Self {
        Self {
            minor: self.minor.saturating_add(1),
            ..self
        }
    }
}

impl Mismatch {
    /// Returns `None` if the cluster accepts the server, or if either version is unknown.
    pub fn of(server: Option<MinorVersion>, cluster: Option<MinorVersion>) -> Option<Self> {
        let server = server?;
        let cluster = cluster?;

        let is_accepted = server == cluster || server == cluster.next();
        if is_accepted {
            return None;
        }
        Some(Self { server, cluster })
    }

    /// Returns true if the server is ahead of the cluster, and false if it is behind.
    pub fn is_too_new(self) -> bool {
        self.server > self.cluster
    }
}

impl fmt::Display for MinorVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}

impl fmt::Display for Mismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { server, cluster } = self;
        let age = if self.is_too_new() { "new" } else { "old" };
        write!(
            f,
            "version {server} is too {age} for the cluster, which accepts {cluster} and {}",
            cluster.next()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_accepts_its_own_version_and_the_next() {
        const ACCEPTED: Option<bool> = None;
        const TOO_OLD: Option<bool> = Some(false);
        const TOO_NEW: Option<bool> = Some(true);
        let cluster = "3.9.0";

        for (server, expected) in [
            ("2.5.0", TOO_OLD),
            ("3.8.45", TOO_OLD),
            ("3.9.1", ACCEPTED),
            ("3.10.0-rc.1", ACCEPTED),
            ("3.11.0", TOO_NEW),
            ("4.9.0", TOO_NEW),
            ("unknown", ACCEPTED),
        ] {
            let mismatch = Mismatch::of(MinorVersion::parse(server), MinorVersion::parse(cluster));

            assert_eq!(mismatch.map(Mismatch::is_too_new), expected, "{server}");
        }
    }
}
