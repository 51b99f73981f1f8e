//! Refuses to start a Chronik version on data, or beside servers, that it cannot work with.
//!
//! Chronik itself accepts both. A replicating server on the data of 2.10 loses the messages that were not written to the
//! recorded leader, and 2.10 on newer data deletes the log of every topic.

use super::versions::{RAFT_CATALOG, REPLICATION, Version};

/// The name of the `--set` value by which an operator states the version that wrote the data.
pub(super) const DATA_VERSION: &str = "data_version";

/// What the files in the data directory show about the version that wrote them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DataOrigin {
    Empty,
    /// 2.10 or 2.11.
    Unreplicated,
    /// 2.12 or later.
    Replicated,
    /// Any version before 2.16.10. Their files look the same.
    Unknown,
}

impl DataOrigin {
    pub(super) fn of(version: Version) -> Self {
        if version < REPLICATION {
            Self::Unreplicated
        } else {
            Self::Replicated
        }
    }
}

/// Returns why the `installed` version must not start, given the versions of the other voters that answer.
pub(super) fn refusal(installed: Version, data: DataOrigin, peers: &[Version]) -> Option<String> {
    // Versions are compatible if both are older than 2.12, or neither is. Here, 2.12 and later count as replicating.
    let installed_kind = DataOrigin::of(installed);
    let is_replicating = installed_kind == DataOrigin::Replicated;
    let is_compatible = |peer: &Version| DataOrigin::of(*peer) == installed_kind;

    match data {
        DataOrigin::Empty => {
            // An empty server may start if some peer is compatible, or if no peer answers.
            if peers.iter().any(is_compatible) {
                return None;
            }
            let peer = peers.first()?;
            Some(format!(
                "Chronik {installed} cannot join servers of version {peer}: install {peer} on this \
                 host"
            ))
        }
        DataOrigin::Replicated => {
            if is_replicating {
                return None;
            }
            Some(format!(
                "Chronik {installed} would delete the messages that a later version has stored \
                 here: install that version again"
            ))
        }
        DataOrigin::Unreplicated => {
            if !is_replicating {
                return None;
            }
            Some(old_data(installed, "is"))
        }
        DataOrigin::Unknown => {
            if !is_replicating {
                return None;
            }

            // The versions from `REPLICATION` up to `RAFT_CATALOG` replicate, but their files can look like those of
            // 2.10. The data is accepted as theirs if this server or a peer has such a version, and no peer is older.
            let leaves_no_trace = |version: &Version| (REPLICATION..RAFT_CATALOG).contains(version);
            let is_plausible = leaves_no_trace(&installed) || peers.iter().any(leaves_no_trace);
            if is_plausible && peers.iter().all(is_compatible) {
                return None;
            }
            Some(format!(
                "{}; if 2.12 or later wrote it, name that version with --set \
                 {DATA_VERSION}=VERSION",
                old_data(installed, "may be")
            ))
        }
    }
}

fn old_data(installed: Version, verb: &str) -> String {
    format!(
        "the data {verb} from Chronik 2.10, which {installed} cannot use without losing messages: \
         install the earlier version again, and see \"Move to a new cluster\" in chronik-2.10.md"
    )
}

#[cfg(test)]
mod tests {
    use super::{DataOrigin::*, *};

    #[test]
    fn no_server_starts_across_the_introduction_of_replication() {
        for (installed, data, peers, starts) in [
            ("2.20.7", Empty, &[][..], true),
            ("2.20.7", Empty, &["2.10.4"], false),
            ("2.10.4", Empty, &["2.20.7"], false),
            ("2.20.7", Empty, &["2.10.4", "2.20.4"], true),
            ("2.20.7", Unreplicated, &["2.20.7"], false),
            ("2.14.0", Unreplicated, &[], false),
            ("2.20.7", Unknown, &[], false),
            ("2.20.7", Unknown, &["2.20.7"], false),
            ("2.20.7", Unknown, &["2.16.2"], true),
            ("2.14.0", Unknown, &[], true),
            ("2.14.0", Unknown, &["2.10.4"], false),
            ("2.20.7", Replicated, &["2.10.4"], true),
            ("2.10.4", Replicated, &[], false),
            ("2.10.4", Unknown, &["2.20.7"], true),
            ("2.10.4", Unreplicated, &[], true),
        ] {
            let versions = Vec::from_iter(peers.iter().filter_map(|it| Version::parse(it)));
            let refusal = refusal(Version::parse(installed).unwrap(), data, &versions);
            assert_eq!(
                refusal.is_none(),
                starts,
                "{installed} on {data:?} beside {peers:?}: {refusal:?}"
            );
        }
    }
}
