//! Decides whether an empty directory is the one that last held a member's data, and so proves its loss.

use serde::{Deserialize, Serialize};

/// Identifies a host's data and log directories.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DataDirs {
    /// A digest of their paths, as they are spelled.
    pub paths: Option<String>,
    /// A stored record may lack this, and have only the spelling.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resolved: Option<ResolvedDirs>,
}

/// Where the paths lead.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ResolvedDirs {
    /// A digest of the paths without symbolic links; `None` if a link leads nowhere.
    pub paths: Option<String>,
    /// A digest of their places among the mounts.
    pub mounts: String,
}

impl DataDirs {
    pub(super) fn are_same_as(&self, recorded: &Self) -> bool {
        // The target of a dangling link may be on a volume that is missing.
        let has_dangling_link = self.resolved.as_ref().is_some_and(|it| it.paths.is_none());
        if has_dangling_link {
            return false;
        }

        let is_spelled_alike = self.paths == recorded.paths;
        let Some(now) = &self.resolved else {
            return is_spelled_alike;
        };
        let Some(before) = &recorded.resolved else {
            return is_spelled_alike;
        };

        // `exec` detects a missing volume only under the spelling with which the server last started. Any other spelling
        // must therefore lead to the same mounts too.
        now.paths == before.paths && (is_spelled_alike || now.mounts == before.mounts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dirs_are_the_recorded_ones_only_if_their_paths_lead_there() {
        let dirs = |paths: Option<&str>, mounts: &str| {
            Some(ResolvedDirs {
                paths: paths.map(str::to_owned),
                mounts: mounts.to_owned(),
            })
        };
        let usual = || dirs(Some("/mnt/etcd"), "volume");
        let other_mounts = || dirs(Some("/mnt/etcd"), "root");
        let other_target = || dirs(Some("/mnt/other"), "volume");
        let dangling = || dirs(None, "volume");

        for (recorded, spelling, resolved, expected) in [
            (usual(), "/data", usual(), true),
            (usual(), "/data/", usual(), true),
            (usual(), "/data", other_mounts(), true),
            (usual(), "/mnt/etcd", other_mounts(), false),
            (usual(), "/data", other_target(), false),
            (usual(), "/data", dangling(), false),
            (dangling(), "/data", dangling(), false),
            // The record or the report has only the spelling.
            (None, "/data", usual(), true),
            (None, "/data/", usual(), false),
            (None, "/data", dangling(), false),
            (usual(), "/data", None, true),
            (usual(), "/data/", None, false),
        ] {
            let recorded = DataDirs {
                paths: Some("/data".to_owned()),
                resolved: recorded,
            };
            let reported = DataDirs {
                paths: Some(spelling.to_owned()),
                resolved,
            };
            let are_same = reported.are_same_as(&recorded);
            assert_eq!(are_same, expected, "{recorded:?}, {reported:?}");
        }
    }
}
