//! Enforces a quota on the total size of member metadata, so that the full state fits in one frame and memory use is
//! bounded.

use crate::gossip::identity::signed_record::Record;

/// Maximum total size of all metadata, including per-entry overhead: enough for 10,000 members with 350 bytes each.
const MAX_BYTES: usize = 6 << 20;
/// Overhead in bytes of each entry in the encoded state: the member, its start timestamp, its instance id and the
/// signature.
const ENTRY_OVERHEAD: usize = 280;

/// Number of bytes of the metadata quota in use.
#[derive(Debug, Default)]
pub(super) struct MetadataQuota(usize);

impl MetadataQuota {
    /// Reserves quota for a record that replaces `before`. Returns false if the record is larger than its predecessor
    /// and would exceed the quota.
    pub(super) fn try_reserve(&mut self, record: &Record, before: Option<&Record>) -> bool {
        let new = cost(record);
        let old = before.map_or(0, cost);

        // Two records from the same owner in one batch are both counted, until the next recount.
        let bytes = (self.0 + new).saturating_sub(old);
        let fits = bytes <= MAX_BYTES || new <= old;
        if fits {
            self.0 = bytes;
        }
        fits
    }

    pub(super) fn free_bytes(&self) -> usize {
        MAX_BYTES.saturating_sub(self.0)
    }

    /// Recomputes the quota usage from `records`.
    pub(super) fn recount<'a>(&mut self, records: impl Iterator<Item = &'a Record>) {
        self.0 = records.map(cost).sum();
    }
}

/// Returns the bytes of the quota that a record takes.
pub(super) fn cost(record: &Record) -> usize {
    ENTRY_OVERHEAD + record.bytes().len()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gossip::fixture::record;

    #[test]
    fn full_quota_rejects_new_records_but_allows_replacement() {
        let mut quota = MetadataQuota::default();
        let stored = record(2, 1);
        let replaces_nothing = None;
        let fitting = MAX_BYTES / cost(&stored);

        let mut accepted = 0;
        for _ in 0..fitting + 9 {
            if quota.try_reserve(&stored, replaces_nothing) {
                accepted += 1;
            }
        }
        assert_eq!(accepted, fitting);

        let next_version = record(2, 2);
        assert!(quota.try_reserve(&next_version, Some(&stored)));

        // A recount that finds only one record frees the remaining room.
        quota.recount([&*stored].into_iter());
        assert!(quota.try_reserve(&stored, replaces_nothing));
    }
}
