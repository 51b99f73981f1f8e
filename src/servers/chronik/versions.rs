//! The table of Chronik's behaviours by version. `docs/servers/chronik.md` prints it.

use std::fmt;

/// A Chronik release.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Version(u32, u32, u32);

/// What the agent can rely on in a range of versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Behaviour {
    /// The first version of the range, which ends where the next row begins.
    since: Version,
    /// True if messages are replicated, and the in-sync replicas that a partition's leader reports are true.
    pub(super) is_replicated: bool,
    /// True if the server forgets the topics that another server created, so that `exec` stores them.
    pub(super) forgets_topics: bool,
    /// True if the server discards its Raft log at startup, which blocks membership changes until the next election.
    pub(super) discards_raft_log: bool,
    pub(super) changes: Changes,
}

/// How the members are changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Changes {
    /// A replacement starts under the old node id, and Chronik's voters stay as they are.
    KeepVoter,
    /// A replacement's node id is removed and added again, which makes the leader forget that node's Raft log.
    AddAgain,
    /// The agents change nothing. The text says why, and follows the version.
    Refused(&'static str),
}

/// The first version that cannot use the data of 2.10, nor share a cluster with it.
pub(super) const REPLICATION: Version = Version(2, 12, 0);
/// The first version that keeps its metadata in `catalog-raft`.
pub(super) const RAFT_CATALOG: Version = Version(2, 17, 0);

/// The first version whose source has not been read. Its row assumes that nothing has changed.
const FIRST_UNKNOWN: Version = Version(2, 21, 0);
const UNKNOWN: &str = "is newer than any version that this agent knows";

const CANNOT_ADD: Changes = Changes::Refused("cannot add a server safely before 2.20.5");

/// The behaviours, in ascending order of version. They are taken from Chronik's source and changelog.
const TABLE: [Behaviour; 7] = [
    Behaviour {
        since: Version(0, 0, 0),
        is_replicated: false,
        forgets_topics: false,
        discards_raft_log: true,
        changes: Changes::Refused("is older than any version that this agent knows"),
    },
    Behaviour {
        since: Version(2, 10, 0),
        is_replicated: false,
        forgets_topics: true,
        discards_raft_log: true,
        changes: Changes::KeepVoter,
    },
    Behaviour {
        since: Version(2, 10, 5),
        is_replicated: false,
        forgets_topics: true,
        discards_raft_log: false,
        changes: Changes::KeepVoter,
    },
    Behaviour {
        since: REPLICATION,
        is_replicated: false,
        forgets_topics: false,
        discards_raft_log: false,
        changes: CANNOT_ADD,
    },
    Behaviour {
        since: Version(2, 16, 8),
        is_replicated: true,
        forgets_topics: false,
        discards_raft_log: false,
        changes: CANNOT_ADD,
    },
    Behaviour {
        since: Version(2, 20, 5),
        is_replicated: true,
        forgets_topics: false,
        discards_raft_log: false,
        changes: Changes::AddAgain,
    },
    Behaviour {
        since: FIRST_UNKNOWN,
        is_replicated: true,
        forgets_topics: false,
        discards_raft_log: false,
        changes: Changes::AddAgain,
    },
];

/// The rules for a cluster: for each question, the most careful answer among its servers' versions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct ClusterRules {
    pub(super) is_replicated: bool,
    /// Why the members must not be changed, if so.
    pub(super) refusal: Option<String>,
    /// Why the members are changed only with an operator's consent, even if no data seems to be at risk.
    pub(super) unknown_version: Option<String>,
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

    pub(super) fn behaviour(self) -> Behaviour {
        let row = TABLE.into_iter().rfind(|row| row.since <= self);
        row.expect("the first row covers every version")
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.0, self.1, self.2)
    }
}

impl Behaviour {
    /// Returns the behaviour of a server that reports the version `text`, or `None` if that is no version.
    pub(super) fn of(text: &str) -> Option<Self> {
        Version::parse(text).map(Version::behaviour)
    }
}

impl ClusterRules {
    /// Combines the versions that the servers report.
    pub(super) fn of(versions: &[&str]) -> Self {
        let replicates =
            |text: &&str| Behaviour::of(text).is_some_and(|behaviour| behaviour.is_replicated);
        Self {
            is_replicated: !versions.is_empty() && versions.iter().all(replicates),
            refusal: refusal(versions),
            unknown_version: unknown_version(versions),
        }
    }

    /// Returns true if `--auto-replace` applies: every server has a known version that replicates its messages.
    pub(super) fn allows_automatic_changes(&self) -> bool {
        self.is_replicated && self.refusal.is_none() && self.unknown_version.is_none()
    }
}

fn unknown_version(versions: &[&str]) -> Option<String> {
    let newer = versions
        .iter()
        .find(|text| Version::parse(text).is_some_and(|version| version >= FIRST_UNKNOWN))?;
    Some(format!("Chronik {newer} {UNKNOWN}"))
}

/// Returns why the members of a cluster with these versions must not be changed, if so.
fn refusal(versions: &[&str]) -> Option<String> {
    let mut first_server = None;
    for text in versions {
        let Some(behaviour) = Behaviour::of(text) else {
            return Some(format!("Chronik reports the unknown version {text:?}"));
        };
        if let Changes::Refused(why) = behaviour.changes {
            return Some(format!("Chronik {text} {why}"));
        }

        // All servers must change members by the same procedure.
        let Some((first, first_changes)) = first_server else {
            first_server = Some((text, behaviour.changes));
            continue;
        };
        if first_changes != behaviour.changes {
            return Some(format!("Chronik {first} and {text} cannot share a cluster"));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mixed_versions_get_the_more_careful_rule() {
        for (versions, is_replicated, refusal) in [
            (&["2.10.4"][..], false, None),
            (&["2.20.5", "2.20.7"], true, None),
            (
                &["2.20.7", "2.20.4"],
                true,
                Some("Chronik 2.20.4 cannot add a server safely before 2.20.5"),
            ),
            (
                &["2.20.7", "2.16.7"],
                false,
                Some("Chronik 2.16.7 cannot add a server safely before 2.20.5"),
            ),
            (
                &["2.20.7", "2.10.4"],
                false,
                Some("Chronik 2.20.7 and 2.10.4 cannot share a cluster"),
            ),
            (
                &["2.9.0"],
                false,
                Some("Chronik 2.9.0 is older than any version that this agent knows"),
            ),
            (
                &["2.20.7", "dev"],
                false,
                Some("Chronik reports the unknown version \"dev\""),
            ),
        ] {
            let expected = ClusterRules {
                is_replicated,
                refusal: refusal.map(str::to_owned),
                unknown_version: None,
            };
            assert_eq!(ClusterRules::of(versions), expected, "{versions:?}");
        }
    }

    #[test]
    fn newer_version_is_changed_only_with_consent() {
        let rules = ClusterRules::of(&["2.20.7", "3.0.0-rc1"]);

        assert_eq!(rules.refusal, None);
        assert_eq!(
            rules.unknown_version.as_deref(),
            Some("Chronik 3.0.0-rc1 is newer than any version that this agent knows")
        );
    }

    #[test]
    fn unsafe_version_stays_refused_beside_a_newer_one() {
        let rules = ClusterRules::of(&["2.21.0", "2.20.4"]);

        assert_eq!(
            rules.refusal.as_deref(),
            Some("Chronik 2.20.4 cannot add a server safely before 2.20.5")
        );
    }

    #[test]
    fn manual_prints_the_table() {
        let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/servers/chronik.md");
        let rows: Vec<String> = TABLE.iter().map(row).collect();
        let table = rows.join("\n");
        assert!(
            std::fs::read_to_string(page).unwrap().contains(&table),
            "{page} must contain:\n{table}"
        );
    }

    fn row(behaviour: &Behaviour) -> String {
        let copies = if behaviour.is_replicated {
            "The in-sync replicas"
        } else {
            "One"
        };
        let topics = if behaviour.forgets_topics {
            "`exec`"
        } else {
            "Chronik"
        };
        let changes = match behaviour.changes {
            Changes::KeepVoter if behaviour.discards_raft_log => {
                "With consent. After a restart, a change in size waits for an election".to_owned()
            }
            Changes::KeepVoter => "With consent".to_owned(),
            Changes::AddAgain if behaviour.since == FIRST_UNKNOWN => {
                format!("Only with consent: it {UNKNOWN}")
            }
            Changes::AddAgain => {
                "With consent or `--auto-replace`, by Chronik's join procedure".to_owned()
            }
            Changes::Refused(why) => format!("Refused: it {why}"),
        };
        format!("| {} | {copies} | {topics} | {changes} |", behaviour.since)
    }
}
