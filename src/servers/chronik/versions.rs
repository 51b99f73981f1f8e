//! What the agent knows about Chronik's releases. `docs/servers/chronik.md` lists the same versions.
//!
//! A newer release is assumed to behave like the newest one here. What matters for its data is checked instead; see
//! `copy_check`.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A Chronik release.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub(super) struct Version(u32, u32, u32);

/// The format of the catalog, which holds the members, topics and committed offsets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CatalogFormat(u8);

/// The oldest version that the agent works with. Earlier ones keep one copy, and forget their topics in a restart.
const OLDEST_SUPPORTED: Version = Version(2, 12, 0);
/// The first version whose leaders report their in-sync replicas truly.
const TRUE_IN_SYNC_REPLICAS: Version = Version(2, 16, 8);
/// The first version that can add a server safely.
const SAFE_ADDITION: Version = Version(2, 20, 5);
/// The first version whose archive no earlier one can read.
pub(super) const NEW_ARCHIVE: Version = Version(2, 21, 0);
/// The first version that takes Kafka's request to reassign partitions.
const REASSIGNMENT: Version = Version(2, 23, 7);
/// The newest version whose source has been read, and that the tests have run.
pub(super) const NEWEST_TESTED: Version = Version(2, 23, 11);

/// The versions that read only a catalog of their own format, in ascending order.
const CATALOG_FORMATS: [(Version, CatalogFormat); 3] = [
    (Version(2, 23, 0), CatalogFormat(3)),
    (Version(2, 23, 4), CatalogFormat(4)),
    (Version(2, 23, 7), CatalogFormat(5)),
];

/// The defects that lose acknowledged messages, each with the version that has fixed it, in ascending order.
const LOSSES: [(Version, &str); 3] = [
    (Version(2, 20, 8), "a follower skips some before a gap"),
    (Version(2, 23, 8), "a restart overwrites some"),
    (Version(2, 23, 10), "a power cut empties its archive"),
];

/// The rules for a cluster: for each question, the most careful answer among its servers' versions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct ClusterRules {
    /// False if only a partition's leader is known to have its messages.
    pub(super) counts_followers: bool,
    pub(super) can_reassign: bool,
    /// Why the members must not be changed, if so.
    pub(super) refusal: Option<String>,
    /// Describes how the oldest version loses messages, if it is known to.
    pub(super) known_losses: Option<String>,
}

impl Version {
    /// Parses a text such as `2.20.7` or `2.21.0-rc1`.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let release = text.trim().split(['-', '+']).next()?;
        let numbers: Result<Vec<u32>, _> = release.split('.').map(str::parse).collect();
        let [major, minor, patch] = numbers.ok()?[..] else {
            return None;
        };
        Some(Self(major, minor, patch))
    }

    /// Returns why the agent does not work with this version, and the way out, if it is too old.
    pub(super) fn unsupported(self) -> Option<String> {
        (self < OLDEST_SUPPORTED).then(|| {
            format!(
                "Chronik {self} is not supported: keep chronik-agent 0.10.0 beside it, and copy its \
                 messages as in \"Move to a new cluster\" in chronik.md"
            )
        })
    }

    /// Returns the latest format that this version is known to have reached.
    pub(super) fn catalog_format(self) -> CatalogFormat {
        let row = CATALOG_FORMATS.iter().rfind(|(since, _)| *since <= self);
        row.map_or(CatalogFormat::EARLIEST, |(_, format)| *format)
    }

    fn known_losses(self) -> Option<String> {
        let open = LOSSES.iter().filter(|(fixed_in, _)| self < *fixed_in);
        let causes = Vec::from_iter(open.map(|(_, cause)| *cause));
        (!causes.is_empty()).then(|| {
            format!(
                "Chronik {self} can lose acknowledged messages: {}",
                causes.join(", or ")
            )
        })
    }
}

impl CatalogFormat {
    /// Stands for all formats up to its own, between which Chronik converts.
    pub(super) const EARLIEST: Self = Self(2);

    pub(super) fn new(number: u8) -> Self {
        Self(number).max(Self::EARLIEST)
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.0, self.1, self.2)
    }
}

impl From<Version> for String {
    fn from(version: Version) -> Self {
        version.to_string()
    }
}

impl TryFrom<String> for Version {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        Self::parse(&text).ok_or_else(|| format!("{text:?} is not a version"))
    }
}

impl ClusterRules {
    /// Combines the versions that the servers report.
    pub(super) fn of(versions: &[&str]) -> Self {
        if let Some(text) = versions.iter().find(|text| Version::parse(text).is_none()) {
            return Self {
                refusal: Some(format!("Chronik reports the unknown version {text:?}")),
                ..Self::default()
            };
        }
        let Some(oldest) = versions.iter().copied().filter_map(Version::parse).min() else {
            return Self::default();
        };

        Self {
            counts_followers: oldest >= TRUE_IN_SYNC_REPLICAS,
            can_reassign: oldest >= REASSIGNMENT,
            refusal: (oldest < SAFE_ADDITION).then(|| {
                format!("Chronik {oldest} cannot add a server safely before {SAFE_ADDITION}")
            }),
            known_losses: oldest.known_losses(),
        }
    }

    /// Returns true if `--auto-replace` applies to every server's version.
    pub(super) fn allows_automatic_changes(&self) -> bool {
        self.counts_followers && self.refusal.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mixed_versions_get_the_more_careful_rule() {
        for (versions, counts_followers, refusal) in [
            (&["2.20.5", "2.20.7"][..], true, None),
            (&["2.23.11", "3.0.0-rc1"], true, None),
            (
                &["2.24.0", "2.20.4"],
                true,
                Some("Chronik 2.20.4 cannot add a server safely before 2.20.5"),
            ),
            (
                &["2.20.7", "2.16.7"],
                false,
                Some("Chronik 2.16.7 cannot add a server safely before 2.20.5"),
            ),
            (
                &["2.20.7", "dev"],
                false,
                Some("Chronik reports the unknown version \"dev\""),
            ),
        ] {
            let rules = ClusterRules::of(versions);

            assert_eq!(rules.counts_followers, counts_followers, "{versions:?}");
            assert_eq!(rules.refusal.as_deref(), refusal);
            assert_eq!(rules.allows_automatic_changes(), refusal.is_none());
        }
    }

    #[test]
    fn oldest_version_has_its_losses_named() {
        let losses = |versions| ClusterRules::of(versions).known_losses;

        assert_eq!(
            losses(&["2.23.11", "2.23.7"]).as_deref(),
            Some(
                "Chronik 2.23.7 can lose acknowledged messages: a restart overwrites some, or a \
                 power cut empties its archive"
            )
        );
        assert_eq!(losses(&["2.23.10", "2.24.0"]), None);
    }
}
