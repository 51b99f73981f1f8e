//! Chooses the log index that the agent publishes in order to detect data restored from a backup.
//!
//! Every agent stores each new value, so entries that only check that writes commit must not change it.

use chronik_core::bootstrap::{Reason, ServerReport};
use chronik_servers::ServerMember;

/// Entries after which the index is published anyway, for the sake of writes that change no data version, such as
/// etcd's leases. An idle cluster reaches this in about eight minutes.
const MAX_UNPUBLISHED: u64 = 256;

#[derive(Debug, Default)]
pub(super) struct ProgressCounter {
    published: Option<PublishedIndex>,
    /// The end of the log on which `exec` started the server, until the server has applied that much.
    log_end: Option<u64>,
}

/// The published index, with the data version and the members at that time.
#[derive(Debug)]
struct PublishedIndex {
    index: u64,
    version: u64,
    members: Vec<ServerMember>,
}

impl ProgressCounter {
    /// Takes note of the `last` report about this server, and of its reasons to wait. Call this for every response.
    pub(super) fn observe(&mut self, last: Option<&ServerReport>, reasons: &[Reason]) {
        // This agent's own reports are heartbeats. If the last report is missing, or was sent only `once`, as by
        // `exec`, this is the first response since the server started. Its `starts` is then the end of the server's
        // log.
        let is_first_response = last.is_none_or(|last| last.once);
        if is_first_response {
            *self = Self {
                published: None,
                log_end: last.and_then(|last| last.starts),
            };
        } else if matches!(reasons, [Reason::ServerBehind { .. }]) {
            self.published = None;
        }
    }

    /// Returns the index to publish. That is `applied`, or the end of the log while a restarted server is still
    /// applying it. The previously published index is repeated instead if the data `version` and the `members` are
    /// unchanged, and the log has advanced by fewer than [`MAX_UNPUBLISHED`] entries.
    pub(super) fn next(
        &mut self,
        applied: u64,
        version: Option<u64>,
        members: &[ServerMember],
    ) -> u64 {
        if self.log_end.is_some_and(|end| applied >= end) {
            self.log_end = None;
        }
        let reached = self.log_end.unwrap_or(applied);

        // Without a data version, any entry may be a write.
        let Some(version) = version else {
            self.published = None;
            return reached;
        };

        if let Some(published) = &self.published {
            let is_near = reached
                .checked_sub(published.index)
                .is_some_and(|entries| entries < MAX_UNPUBLISHED);
            let is_unchanged = published.version == version && published.members == members;
            if is_near && is_unchanged {
                return published.index;
            }
        }

        self.published = Some(PublishedIndex {
            index: reached,
            version,
            members: members.to_vec(),
        });
        reached
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn index_is_published_after_a_write_a_restart_or_a_rollback_but_not_after_a_check() {
        let mut counter = ProgressCounter::default();
        let without_index = ServerReport::running("s".to_owned().try_into().unwrap(), None, None);
        for (what, log_end, applied, version, expected) in [
            ("first poll", None, 10, Some(1), 10),
            ("check", None, 11, Some(1), 10),
            ("write", None, 12, Some(2), 12),
            ("restart", Some(15), 16, Some(2), 16),
            ("restart with entries to apply", Some(21), 18, Some(2), 21),
            ("many checks", None, 277, Some(2), 277),
            ("rollback", None, 19, Some(2), 19),
            ("no data version", None, 31, None, 31),
            ("behind", None, 32, Some(2), 32),
        ] {
            let last = ServerReport {
                once: log_end.is_some(),
                starts: log_end,
                ..without_index.clone()
            };
            counter.observe(Some(&last), &[]);
            counter.observe(Some(&without_index), &[]);
            assert_eq!(counter.next(applied, version, &[]), expected, "{what}");
        }
        counter.observe(
            Some(&without_index),
            &[Reason::ServerBehind {
                shows: 32,
                known: 33,
            }],
        );
        assert_eq!(counter.next(33, Some(2), &[]), 33, "caught up");
    }
}
