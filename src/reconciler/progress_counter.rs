//! Chooses the log index that the agent publishes in order to detect data restored from a backup.
//!
//! Every agent stores each new value, so entries that only check that writes commit must not change it.

use crate::servers::ServerMember;

/// Entries after which the index is published anyway, for the sake of writes that change no data version, such as
/// etcd's leases. An idle cluster reaches this in about eight minutes.
const MAX_UNPUBLISHED: u64 = 256;

/// The published index, with the data version and the members at that time.
#[derive(Debug, Default)]
pub(super) struct ProgressCounter(Option<(u64, u64, Vec<ServerMember>)>);

impl ProgressCounter {
    /// Returns the index to publish. `last` is the latest published one, which `exec` sets at each start.
    pub(super) fn next(
        &mut self,
        last: Option<u64>,
        applied: u64,
        version: Option<u64>,
        members: &[ServerMember],
    ) -> u64 {
        self.0.take_if(|(index, old_version, old_members)| {
            let is_near = applied.checked_sub(*index).is_some_and(|entries| entries < MAX_UNPUBLISHED);
            !is_near || last > Some(*index) || version != Some(*old_version) || members != *old_members
        });
        version
            .map_or(applied, |version| self.0.get_or_insert_with(|| (applied, version, members.to_vec())).0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn index_is_published_after_a_write_a_restart_or_a_rollback_but_not_after_a_check() {
        let mut counter = ProgressCounter::default();
        for (what, last, applied, version, expected) in [
            ("first poll", 0, 10, Some(1), 10),
            ("check", 10, 11, Some(1), 10),
            ("write", 10, 12, Some(2), 12),
            ("restart", 20, 21, Some(2), 21),
            ("many checks", 21, 277, Some(2), 277),
            ("rollback", 277, 30, Some(2), 30),
            ("no data version", 30, 31, None, 31),
        ] {
            assert_eq!(counter.next(Some(last), applied, version, &[]), expected, "{what}");
        }
    }
}
