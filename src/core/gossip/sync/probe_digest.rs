//! Detects a missed change: pings carry a short digest of its sender's member table.
//!
//! Tables differ for a moment after every change, so a difference counts only once both have settled, or if the same one
//! is seen twice. Tables can also differ permanently, so each difference causes one sync.

use std::{
    collections::VecDeque,
    net::SocketAddr,
    time::{Duration, Instant},
};

use crate::{
    gossip::{
        encoding::tcp_messages::EntryHash, members::MemberTable, net::anti_amplification::ECHO,
        read_only_context::GossipContext,
    },
    membership::MemberStatus,
};

/// Number of gossip periods within which a change normally reaches all members.
const SETTLE_PERIODS: u32 = 4;
/// Number of differences that are remembered until they recur, which covers at least as many probe periods.
const MAX_RECENT: usize = 8;
/// Number of differences that are remembered as synced. One that is evicted counts as new again.
const MAX_SYNCED: usize = 64;
/// Number of syncs that may start in quick succession, for each kind of difference.
const BURST: u32 = 5;
/// The time between further syncs about active members, per member. It is a second in a fleet of 100.
const PAUSE_PER_MEMBER: Duration = Duration::from_millis(10);
/// Number of gossip periods without a change after which the table is at rest. A miss is repaired well before that.
const REST_PERIODS: u32 = 50;
/// Number of pings of which only one has a digest while the table is at rest. A member that has missed a change hears
/// from those that have not, whose tables are not at rest.
const PINGS_PER_DIGEST_AT_REST: u8 = 4;
/// The bit of the encoded digest that holds `is_settled`.
const SETTLED_BIT: u16 = 1;

/// What a ping says about its sender's table.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ProbeDigest {
    active: u16,
    /// Agents may keep different departed members, so those are compared apart. The lowest bit is zero.
    departed: u16,
    /// True if the table has not changed for so long that every member should have the same.
    is_settled: bool,
}

impl ProbeDigest {
    /// Encodes the digest as an echo of another length than a cookie's.
    pub(crate) fn encode(self) -> Vec<u8> {
        let flagged = self.departed | u16::from(self.is_settled);
        [
            &[ECHO][..],
            &self.active.to_be_bytes(),
            &flagged.to_be_bytes(),
        ]
        .concat()
    }

    pub(crate) fn decode(item: &[u8]) -> Option<Self> {
        let [ECHO, a, b, c, d] = *item else {
            return None;
        };

        let flagged = u16::from_be_bytes([c, d]);
        Some(Self {
            active: u16::from_be_bytes([a, b]),
            departed: flagged & !SETTLED_BIT,
            is_settled: flagged & SETTLED_BIT != 0,
        })
    }

    fn of(members: &MemberTable) -> Self {
        let mut digest = Self::default();
        for (status, hash) in members.hashes_by_status() {
            let [a, b, c, d, ..] = hash.to_be_bytes();
            match status {
                MemberStatus::Alive | MemberStatus::Suspect => {
                    digest.active ^= u16::from_be_bytes([a, b]);
                }
                // An entry has the same hash whether the member has failed or left, so these take different parts.
                MemberStatus::Failed => digest.departed ^= u16::from_be_bytes([a, b]),
                MemberStatus::Left => digest.departed ^= u16::from_be_bytes([c, d]),
            }
        }

        digest.departed &= !SETTLED_BIT;
        digest
    }

    fn difference(self, other: Self) -> Option<Difference> {
        if self.active != other.active {
            return Some(Difference::Active(self.active ^ other.active));
        }
        let departed = self.departed ^ other.departed;
        (departed != 0).then_some(Difference::Departed(departed))
    }
}

/// The XOR of two digests. It stays the same for as long as the same entries differ, whatever else changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Difference {
    Active(u16),
    Departed(u16),
}

/// The last sync that a difference has caused.
#[derive(Debug, Clone, Copy)]
struct Attempt {
    difference: Difference,
    peer: SocketAddr,
    /// The time from which to try again, if the sync has failed.
    retry_at: Option<Instant>,
    /// The wait after a failure. It doubles each time, because a firewall may block TCP.
    retry_wait: Duration,
}

/// Compares the digests in pings with this node's, and decides when to sync.
#[derive(Debug, Default)]
pub(crate) struct DigestComparison {
    /// This node's digest, and the version of the table for which it was computed.
    own: Option<(u64, ProbeDigest)>,
    /// The table's full digest, and the time at which it last changed.
    last_change: Option<(EntryHash, Instant)>,
    /// The latest differences that have caused no sync, each with the time at which it was first seen.
    recent: VecDeque<(Difference, Instant)>,
    /// The differences that have caused a sync, the latest first.
    attempts: VecDeque<Attempt>,
    for_active: SyncBudget,
    for_departed: SyncBudget,
    /// The last time at which a peer had the same active members.
    matched_at: Option<Instant>,
}

impl DigestComparison {
    /// Notes whether the table has changed. Call it after each input.
    pub(crate) fn track_changes(&mut self, members: &MemberTable, now: Instant) {
        let digest = members.digest();
        if self.last_change.is_none_or(|(last, _)| last != digest) {
            self.last_change = Some((digest, now));
        }
    }

    /// Returns the digest to send in the ping with this `number`, if any.
    pub(crate) fn digest_for_ping(
        &mut self,
        number: u8,
        context: &GossipContext<'_>,
    ) -> Option<ProbeDigest> {
        let digest = self.own_digest(context);

        let is_at_rest = self
            .last_change
            .is_some_and(|(_, at)| context.now >= at + context.timing.gossip_period * REST_PERIODS);
        (!is_at_rest || number.is_multiple_of(PINGS_PER_DIGEST_AT_REST)).then_some(digest)
    }

    fn own_digest(&mut self, context: &GossipContext<'_>) -> ProbeDigest {
        let members = context.members;
        self.track_changes(members, context.now);

        let current = self.own.filter(|(index, _)| *index == members.index());
        let digest = current.map_or_else(|| ProbeDigest::of(members), |(_, digest)| digest);
        self.own = Some((members.index(), digest));

        let is_settled = self
            .last_change
            .is_some_and(|(_, at)| context.now >= at + settle_time(context));
        ProbeDigest {
            is_settled,
            ..digest
        }
    }

    /// Compares the digest in a peer's ping with this node's. Returns true if the caller must sync with that peer.
    pub(crate) fn compare(
        &mut self,
        theirs: ProbeDigest,
        peer: SocketAddr,
        can_sync: bool,
        context: &GossipContext<'_>,
    ) -> bool {
        let ours = self.own_digest(context);
        if ours.active == theirs.active {
            self.matched_at = Some(context.now);
        }
        let Some(difference) = ours.difference(theirs) else {
            return false;
        };
        let earlier = self
            .attempts
            .iter()
            .find(|it| it.difference == difference)
            .copied();
        if earlier.is_some_and(|attempt| attempt.retry_at.is_none_or(|at| context.now < at)) {
            return false;
        }

        let has_lasted =
            context.now >= self.first_seen(difference, context.now) + settle_time(context);
        let is_miss = has_lasted || (ours.is_settled && theirs.is_settled);
        if !is_miss || !can_sync || !self.try_spend(difference, context) {
            return false;
        }

        let retry_wait = earlier.map_or(context.timing.gossip_period, |it| it.retry_wait * 2);
        self.attempts.retain(|it| it.difference != difference);
        self.attempts.truncate(MAX_SYNCED - 1);
        self.attempts.push_front(Attempt {
            difference,
            peer,
            retry_at: None,
            retry_wait: retry_wait.min(context.timing.compare_period),
        });
        true
    }

    /// Lets the difference from `peer` cause another sync, because one with that peer has failed.
    pub(crate) fn handle_failed_sync(&mut self, peer: SocketAddr, now: Instant) {
        if let Some(attempt) = self.attempts.iter_mut().find(|it| it.peer == peer) {
            attempt.retry_at = Some(now + attempt.retry_wait);
        }
    }

    /// Returns true if a ping has recently shown the same active members.
    pub(crate) fn has_recent_match(&self, context: &GossipContext<'_>) -> bool {
        self.matched_at
            .is_some_and(|at| context.now < at + context.timing.compare_period)
    }

    fn first_seen(&mut self, difference: Difference, now: Instant) -> Instant {
        if let Some((_, at)) = self.recent.iter().find(|(seen, _)| *seen == difference) {
            return *at;
        }

        self.recent.truncate(MAX_RECENT - 1);
        self.recent.push_front((difference, now));
        now
    }

    fn try_spend(&mut self, difference: Difference, context: &GossipContext<'_>) -> bool {
        let longest = context.timing.compare_period;
        match difference {
            Difference::Active(_) => {
                let size = u32::try_from(context.size()).unwrap_or(u32::MAX);
                let pause = (PAUSE_PER_MEMBER * size).max(settle_time(context));
                self.for_active.try_spend(pause.min(longest), context.now)
            }
            // While hosts keep being replaced, each agent drops the departed ones at another moment.
            Difference::Departed(_) => self.for_departed.try_spend(longest, context.now),
        }
    }
}

fn settle_time(context: &GossipContext<'_>) -> Duration {
    context.timing.gossip_period * SETTLE_PERIODS * context.cpu.interval_factor()
}

/// A token bucket that holds `BURST` syncs.
#[derive(Debug, Default)]
struct SyncBudget {
    full_at: Option<Instant>,
}

impl SyncBudget {
    /// Takes a sync from the budget, which regains one in each `pause`. Returns false if none is left.
    fn try_spend(&mut self, pause: Duration, now: Instant) -> bool {
        let full_at = self.full_at.map_or(now, |at| at.max(now)) + pause;
        let is_allowed = full_at <= now + pause * BURST;
        if is_allowed {
            self.full_at = Some(full_at);
        }
        is_allowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gossip::{
        fixture::{ClusterFixture, peer},
        net::anti_amplification::is_echo_or_cookie,
    };

    const SETTLE_TIME: Duration = Duration::from_millis(400);

    #[test]
    fn digest_survives_an_encoding_that_earlier_releases_skip() {
        let digest = ProbeDigest {
            active: 0x1234,
            departed: 0x5678,
            is_settled: true,
        };

        let item = digest.encode();

        assert_eq!(item, [10, 0x12, 0x34, 0x56, 0x79]);
        assert!(is_echo_or_cookie(&item));
        assert_eq!(ProbeDigest::decode(&item), Some(digest));
        assert_eq!(ProbeDigest::decode(&[ECHO; 9]), None);
    }

    #[test]
    fn difference_of_settled_tables_causes_one_sync_unless_that_fails() {
        let (mut view, mut comparison, mut theirs) = settled();
        theirs.active ^= 1;

        assert!(comparison.compare(theirs, peer(2).addr(), true, &view.context()));
        assert!(!comparison.compare(theirs, peer(2).addr(), true, &view.context()));

        for wait_ms in [100, 200, 400] {
            comparison.handle_failed_sync(peer(2).addr(), view.now);
            view.advance(Duration::from_millis(wait_ms - 1));
            assert!(!comparison.compare(theirs, peer(2).addr(), true, &view.context()));

            view.advance(Duration::from_millis(1));
            assert!(comparison.compare(theirs, peer(2).addr(), true, &view.context()));
        }
    }

    #[test]
    fn difference_from_a_changing_table_counts_only_if_it_recurs() {
        let (mut view, mut comparison, mut theirs) = settled();
        theirs.is_settled = false;

        for change in 1..=3 {
            let changed = ProbeDigest {
                active: theirs.active ^ change,
                ..theirs
            };
            assert!(!comparison.compare(changed, peer(2).addr(), true, &view.context()));
            view.advance(SETTLE_TIME);
        }

        theirs.active ^= 1;
        assert!(comparison.compare(theirs, peer(2).addr(), true, &view.context()));
    }

    #[test]
    fn differences_in_departed_members_are_limited_and_delay_no_other_sync() {
        let (view, mut comparison, mut theirs) = settled();

        let mut syncs = 0;
        for departed in 1..=20 {
            theirs.departed = departed << 1;
            syncs += u32::from(comparison.compare(theirs, peer(2).addr(), true, &view.context()));
        }
        assert_eq!(syncs, BURST);
        assert!(comparison.has_recent_match(&view.context()));

        theirs.active ^= 1;
        assert!(comparison.compare(theirs, peer(2).addr(), true, &view.context()));
    }

    /// Returns a cluster at rest, and this node's digest of it.
    fn settled() -> (ClusterFixture, DigestComparison, ProbeDigest) {
        let mut view = ClusterFixture::of([2, 3]);
        let mut comparison = DigestComparison::default();
        assert!(!comparison.own_digest(&view.context()).is_settled);

        view.advance(SETTLE_TIME);
        let digest = comparison.own_digest(&view.context());
        assert!(digest.is_settled);
        (view, comparison, digest)
    }
}
