//! Anti-entropy (push/pull) sync over TCP, which repairs what gossip missed. If so many nodes join at once that the
//! network cannot carry all the rumours, sync does most of the dissemination.

use std::{collections::BTreeSet, net::SocketAddr, time::Duration};

use rand::{rngs::StdRng, seq::IndexedRandom as _};

use super::{
    announcement_pacer::AnnouncementPacer, buckets::Buckets,
    lasting_differences::LastingDifferences, probe_digest::DigestComparison, relay::RecordRelay,
};
use crate::{
    gossip::{
        encoding::tcp_messages::{self, EntryHash, MAX_BATCH_ENTRIES, Reply},
        inter_component_action::Action,
        members::MemberTable,
        read_only_context::GossipContext,
        swim::foca_adapter::Backlog,
        timer_queue::{SyncScheduleId, TimerDelay, TimerEvent},
        timing_profiles::Timing,
    },
    node::NodeId,
};

/// Lengths of the two gossip queues at which this node stops gossiping about new members and leaves them to
/// anti-entropy sync. Without a limit, each of 10,000 nodes that join at once would gossip about the others for half an
/// hour.
///
/// A full queue drains in three to five seconds with the `lan` profile: each rumour is sent 12 to 24 times, at 30
/// datagrams a second, and a datagram holds 33 membership updates or five signed metadata items.
const FULL_BACKLOG: Backlog = Backlog {
    updates: 128,
    items: 32,
};
/// Minimum delay between requests for missing metadata records. A sync takes two round trips, of a quarter of a second
/// at worst.
const MIN_FETCH_DELAY: Duration = Duration::from_millis(250);
/// Maximum delay between requests for missing metadata records, similar to the retry interval of a join whose seeds do
/// not respond.
const MAX_FETCH_DELAY: Duration = Duration::from_secs(2);
/// Factor by which a sync without a difference lengthens the interval, in addition to the doubling.
const MATCH_BACKOFF: u32 = 8;
/// Number of consecutive periodic syncs that are left out while pings show no difference. One in ten minutes remains.
const MAX_SKIPPED: u32 = 19;

/// The schedule of anti-entropy syncs and of requests for missing metadata records.
#[derive(Debug)]
pub(crate) struct AntiEntropy {
    /// Interval between the next anti-entropy sync and the one after it. It doubles each time, up to a limit.
    interval: Duration,
    /// True if the scheduled sync follows the previous one after the longest interval.
    is_periodic: bool,
    skipped: u32,
    /// Sequence number of the current schedule. Timers of earlier schedules are ignored.
    schedule_id: SyncScheduleId,
    /// Set while the rumour queue is full; new members are then spread only by anti-entropy sync.
    is_backlog_full: bool,
    missing: MissingRecords,
    comparison: DigestComparison,
    relay: RecordRelay,
    pacer: AnnouncementPacer,
    lasting_differences: LastingDifferences,
    /// The peer of a sync that takes several exchanges, and the hashes of the entries still to be requested from it.
    pending_sync: Option<(SocketAddr, Vec<EntryHash>)>,
}

/// The next step of an anti-entropy sync in which the two nodes differ by more entries than fit in one exchange.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum SyncStep {
    /// Request the entries with these hashes.
    Fetch(Vec<EntryHash>),
    /// All entries have been requested. Compare digests again, because the peer may have learnt more in the meantime.
    CompareAgain,
}

/// Retry state for fetching missing records: members' metadata, and the signed start time and address of nodes that
/// peers have mentioned.
#[derive(Debug, Default)]
struct MissingRecords {
    /// True while a timer for the next request is scheduled.
    is_scheduled: bool,
    /// Address of the last peer that sent an update about a node whose signed start time and address this node lacks.
    /// That peer can be asked for them.
    mentioned_by: Option<SocketAddr>,
    /// Number of metadata records that this node had at its last request for missing ones.
    known: usize,
    /// The current backoff delay between requests for missing metadata records.
    wait: Duration,
}

impl MissingRecords {
    /// Returns the delay before the next request for missing metadata records. `known` is the number of records that
    /// this node has now. The delay doubles, up to a limit, each time that number has not changed.
    fn next_wait(&mut self, known: usize) -> Duration {
        let has_changed = self.known != known;
        self.known = known;

        self.wait = if has_changed {
            MIN_FETCH_DELAY
        } else {
            (self.wait * 2).min(MAX_FETCH_DELAY)
        };
        self.wait
    }
}

/// An anti-entropy sync to be scheduled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ScheduledSync {
    pub(crate) after: Duration,
    pub(crate) schedule_id: SyncScheduleId,
}

impl AntiEntropy {
    /// Creates a schedule with one sync per `compare_period`.
    pub(crate) fn new(timing: &Timing) -> Self {
        Self {
            interval: timing.compare_period,
            is_periodic: true,
            skipped: 0,
            schedule_id: SyncScheduleId::default(),
            is_backlog_full: false,
            missing: MissingRecords::default(),
            comparison: DigestComparison::default(),
            relay: RecordRelay::default(),
            pacer: AnnouncementPacer::default(),
            lasting_differences: LastingDifferences::default(),
            pending_sync: None,
        }
    }

    pub(crate) fn comparison(&mut self) -> &mut DigestComparison {
        &mut self.comparison
    }

    pub(crate) fn relay(&mut self) -> &mut RecordRelay {
        &mut self.relay
    }

    pub(crate) fn pacer(&mut self) -> &mut AnnouncementPacer {
        &mut self.pacer
    }

    /// Answers a peer's digest: either confirms that the states match or returns the hashes in the differing buckets. A
    /// lasting difference in the departed members mostly counts as a match.
    pub(crate) fn answer_digest(
        &mut self,
        from: SocketAddr,
        theirs: EntryHash,
        their_buckets: &[u8],
        their_failed: Option<EntryHash>,
        context: &GossipContext<'_>,
    ) -> Reply {
        let members = context.members;
        let difference = theirs ^ members.digest();
        let failed_difference = their_failed.map_or(0, |theirs| theirs ^ members.failed_digest());
        if difference == 0 && failed_difference == 0 {
            return Reply::Same;
        }

        if members.is_selective() {
            let period = context.timing.compare_period;
            let both = difference ^ failed_difference.rotate_left(1);
            let is_due = self
                .lasting_differences
                .try_report(from.ip(), both, period, context.now);
            if !is_due {
                return Reply::Same;
            }
        }

        let buckets = if difference == 0 {
            Buckets::NONE
        } else {
            Buckets::differing(their_buckets, members)
        };
        let hashes = tcp_messages::put_hashes(buckets.hashes(members).map(|(_, hash)| hash));
        let failed =
            (failed_difference != 0).then(|| tcp_messages::put_hashes(members.failed_hashes()));
        Reply::Differ(hashes, context.me().id, buckets.encode(), failed)
    }

    /// Returns true if the scheduled sync may be left out, because the digests in pings would have shown a difference.
    /// Some periodic syncs remain, in case two of those short digests collide.
    pub(crate) fn try_skip(&mut self, context: &GossipContext<'_>) -> bool {
        let may_skip = self.is_periodic
            && self.skipped < MAX_SKIPPED
            && self.comparison.has_recent_match(context);

        self.skipped = if may_skip { self.skipped + 1 } else { 0 };
        may_skip
    }

    /// Returns the next sync to schedule. The interval doubles each time, up to `compare_period`.
    pub(crate) fn next(&mut self, timing: &Timing) -> ScheduledSync {
        let after = self.interval;
        self.is_periodic = after == timing.compare_period;
        self.interval = (after * 2).min(timing.compare_period);
        ScheduledSync {
            after,
            schedule_id: self.schedule_id,
        }
    }

    /// Lengthens the interval after a sync that has found no difference. The sync that is already scheduled stays, in case
    /// both nodes lack the same entry.
    pub(crate) fn record_match(&mut self, timing: &Timing) {
        self.interval = (self.interval * MATCH_BACKOFF).min(timing.compare_period);
    }

    /// Restarts the schedule with short intervals and returns its first sync. Used after joining or after a difference
    /// is found.
    pub(crate) fn restart_schedule(&mut self, timing: &Timing) -> ScheduledSync {
        self.schedule_id = SyncScheduleId(self.schedule_id.0 + 1);
        self.is_periodic = false;
        // The first sync partner may lack the same entries, so the second sync also comes soon.
        self.interval = timing.gossip_period * 5 / 2;
        // Wait for one gossip round, which delivers most updates anyway.
        ScheduledSync {
            after: timing.gossip_period,
            schedule_id: self.schedule_id,
        }
    }

    /// Returns true if `schedule_id` is the current schedule.
    pub(crate) fn is_current(&self, schedule_id: SyncScheduleId) -> bool {
        schedule_id == self.schedule_id
    }

    /// Schedules an early anti-entropy sync if the gossip queue has just become full. New members are not gossiped
    /// while it is full, so only syncs spread them.
    pub(crate) fn check_backlog(&mut self, backlog: Backlog, out: &mut Vec<Action>) {
        let is_full = spare_rumour_capacity(backlog) == 0;
        if is_full && !self.is_backlog_full {
            out.push(Action::SyncSoon);
        }
        self.is_backlog_full = is_full;
    }

    /// Returns an early sync after an event that gossip may not have survived, if the peers' pings would not reveal that.
    pub(crate) fn sync_unless_compared(&self, context: &GossipContext<'_>) -> Option<Action> {
        (!self.comparison.has_recent_match(context)).then_some(Action::SyncSoon)
    }

    /// Schedules a request for a member's metadata, in case it does not arrive by gossip within one round.
    pub(crate) fn on_missing_record(&mut self, timing: &Timing, out: &mut Vec<Action>) {
        self.schedule_fetch(timing.gossip_period, out);
    }

    /// Schedules a sync, in case the node that has announced a large record does not deliver it.
    pub(crate) fn on_announced_record(&mut self, timing: &Timing, out: &mut Vec<Action>) {
        self.missing.wait = MIN_FETCH_DELAY / 2;
        self.schedule_fetch(timing.gossip_period * 3, out);
    }

    /// Records that `sender` mentioned a node whose signed start time and address are missing here, and schedules a
    /// request for them.
    pub(crate) fn on_unproven_generation(
        &mut self,
        sender: SocketAddr,
        timing: &Timing,
        out: &mut Vec<Action>,
    ) {
        self.missing.mentioned_by = Some(sender);
        self.schedule_fetch(timing.gossip_period, out);
    }

    /// Starts fetching from `to` the member entries whose hashes are in `wanted`. Returns as many hashes as fit in one
    /// request, and saves the rest for the following requests. Saving them avoids comparing all hashes again before
    /// each request, which with 10,000 members would cost three times as many bytes as the entries themselves.
    pub(crate) fn first_batch(
        &mut self,
        to: SocketAddr,
        mut wanted: Vec<EntryHash>,
    ) -> Vec<EntryHash> {
        let first = take_batch(&mut wanted);
        self.pending_sync = if wanted.is_empty() {
            None
        } else {
            Some((to, wanted))
        };
        first
    }

    /// Returns the next step of the anti-entropy sync with `to` after a response, or `None` if the sync is finished. It
    /// also finishes unless it `may_progress`, because some differences between two nodes are not resolved by syncing
    /// again.
    pub(crate) fn next_step(&mut self, to: SocketAddr, may_progress: bool) -> Option<SyncStep> {
        let (_, mut wanted) = self.pending_sync.take_if(|(peer, _)| *peer == to)?;
        if !may_progress {
            return None;
        }
        if wanted.is_empty() {
            return Some(SyncStep::CompareAgain);
        }

        let next = take_batch(&mut wanted);
        self.pending_sync = Some((to, wanted));
        Some(SyncStep::Fetch(next))
    }

    /// Picks a node to ask for the signed metadata records that this node lacks, and schedules a retry. The candidates
    /// are the last peer that mentioned a node without a record here and, for an announced record, a random member. Its
    /// owner is not preferred, because all nodes would ask it. Returns `None` if nothing is missing.
    pub(crate) fn choose_fetch_peer(
        &mut self,
        context: &GossipContext<'_>,
        rng: &mut StdRng,
        out: &mut Vec<Action>,
    ) -> Option<SocketAddr> {
        self.missing.is_scheduled = false;

        let mut candidates = Vec::new();
        if context.members.awaits_any_record() {
            candidates.extend(context.random_peer(rng));
        }
        if let Some(addr) = self.missing.mentioned_by.take() {
            candidates.push(addr);
        }

        let wait = self.missing.next_wait(context.members.records().count());
        let chosen = candidates.choose(rng).copied();
        if chosen.is_some() {
            self.schedule_fetch(wait, out);
        }
        chosen
    }

    fn schedule_fetch(&mut self, wait: Duration, out: &mut Vec<Action>) {
        if self.missing.is_scheduled {
            return;
        }

        self.missing.is_scheduled = true;
        out.push(Action::ScheduleAfter(
            TimerDelay::WideJitter(wait),
            TimerEvent::FetchRecords,
        ));
    }
}

/// Returns how many more new members can be gossiped before the rumour queue counts as full.
pub(crate) fn spare_rumour_capacity(backlog: Backlog) -> usize {
    FULL_BACKLOG
        .updates
        .saturating_sub(backlog.updates)
        .min(FULL_BACKLOG.items.saturating_sub(backlog.items))
}

/// Removes and returns as many leading elements as one frame may carry.
fn take_batch<T>(all: &mut Vec<T>) -> Vec<T> {
    all.drain(..all.len().min(MAX_BATCH_ENTRIES)).collect()
}

/// Returns the members whose entry hashes are in `wanted`, which must be sorted.
pub(crate) fn find_requested(wanted: &[EntryHash], members: &MemberTable) -> BTreeSet<NodeId> {
    let Some(&first) = wanted.first() else {
        return BTreeSet::new();
    };
    let last = wanted[wanted.len() - 1];

    // The hashes in one batch lie in a narrow range, so this check avoids the binary search for nearly all entries.
    let is_in_range = |hash: &EntryHash| hash.wrapping_sub(first) <= last - first;
    members
        .hashes()
        .filter(|(_, hash)| is_in_range(hash) && wanted.binary_search(hash).is_ok())
        .map(|(id, _)| id)
        .collect()
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;

    use super::*;
    use crate::gossip::{fixture::ClusterFixture, sync::difference::SyncDifference};

    /// A record that never arrives must not delay requests for other records.
    #[test]
    fn fetch_backoff_resets_when_record_arrives() {
        let mut missing = MissingRecords::default();

        let known_records = 1;
        for expected_millis in [250, 500, 1_000, 2_000, 2_000] {
            assert_eq!(
                missing.next_wait(known_records).as_millis(),
                expected_millis
            );
        }

        let known_records = 2;
        for expected_millis in [250, 500] {
            assert_eq!(
                missing.next_wait(known_records).as_millis(),
                expected_millis
            );
        }
    }

    /// A peer gossips three times about a node whose signed record is missing here, so that peer is asked for the
    /// record.
    #[test]
    fn peer_that_mentions_unproven_generation_is_queried_once() {
        let mut anti_entropy = AntiEntropy::new(&Timing::LAN);
        let view = ClusterFixture::of([]);
        let mut rng = StdRng::seed_from_u64(1);
        let sender = ([10, 0, 0, 2], 7946).into();
        let is_one_fetch_timer = |actions: &[Action]| {
            matches!(
                actions,
                [Action::ScheduleAfter(_, TimerEvent::FetchRecords)]
            )
        };

        let mut out = vec![];
        for _ in 0..3 {
            anti_entropy.on_unproven_generation(sender, &Timing::LAN, &mut out);
        }
        assert!(is_one_fetch_timer(&out), "{out:?}");

        // The timer fires. The sender is asked, and a retry is scheduled.
        out.clear();
        let asked = anti_entropy.choose_fetch_peer(&view.context(), &mut rng, &mut out);
        assert_eq!(asked, Some(sender));
        assert!(is_one_fetch_timer(&out), "{out:?}");

        // The retry has nobody left to ask.
        out.clear();
        let asked = anti_entropy.choose_fetch_peer(&view.context(), &mut rng, &mut out);
        assert_eq!(asked, None);
        assert!(out.is_empty(), "{out:?}");
    }

    /// If all nodes request the same entries first, only one node has the remainder. With 300 nodes joining at once,
    /// that causes 1.8 GB of traffic in seven seconds.
    #[test]
    fn nodes_request_different_batches_of_large_difference() {
        let view = ClusterFixture::of([]);

        // The peer has 2,000 entries, spread over the hash range. A node's id decides where its first batch begins.
        let spacing = EntryHash::MAX / 2_048 + 1;
        let theirs: Vec<EntryHash> = (0..2_000).map(|number| number * spacing).collect();
        let first_batch_of = |id_byte: u8| {
            let me = [id_byte; NodeId::LEN].try_into().unwrap();
            let mut wanted =
                SyncDifference::find(&theirs, Buckets::ALL, view.context().members, me).wanted;
            assert_eq!(wanted.len(), theirs.len(), "this node lacks them all");
            BTreeSet::from_iter(take_batch(&mut wanted))
        };

        let [low_id, middle_id, highest_id] = [1, 100, 255];
        assert!(first_batch_of(low_id).is_disjoint(&first_batch_of(middle_id)));

        let lowest_hash = theirs[0];
        assert!(
            first_batch_of(highest_id).contains(&lowest_hash),
            "the order wraps around"
        );
    }

    /// `next_step` is called after each response of a peer, and returns `None` if nothing is left to do.
    #[test]
    fn large_difference_is_fetched_in_batches_then_compared_again() {
        const PROGRESS: bool = true;
        let mut anti_entropy = AntiEntropy::new(&Timing::LAN);
        let [to, other] = [2, 3].map(|host| SocketAddr::from(([10, 0, 0, host], 7946)));
        let all: Vec<EntryHash> = (0..).take(MAX_BATCH_ENTRIES + 5).collect();
        let (first, second) = all.split_at(MAX_BATCH_ENTRIES);

        assert_eq!(anti_entropy.first_batch(to, all.clone()), first);
        assert_eq!(
            anti_entropy.next_step(other, PROGRESS),
            None,
            "no sync with that peer is open"
        );
        assert_eq!(
            anti_entropy.next_step(to, PROGRESS),
            Some(SyncStep::Fetch(second.into()))
        );
        assert_eq!(
            anti_entropy.next_step(to, PROGRESS),
            Some(SyncStep::CompareAgain)
        );
        assert_eq!(anti_entropy.next_step(to, PROGRESS), None);
    }

    #[test]
    fn response_without_progress_ends_the_sync_for_good() {
        const PROGRESS: bool = true;
        const NO_PROGRESS: bool = false;
        let mut anti_entropy = AntiEntropy::new(&Timing::LAN);
        let to = SocketAddr::from(([10, 0, 0, 2], 7946));
        let two_batches: Vec<EntryHash> = (0..).take(MAX_BATCH_ENTRIES + 5).collect();
        anti_entropy.first_batch(to, two_batches);

        assert_eq!(anti_entropy.next_step(to, NO_PROGRESS), None);
        assert_eq!(
            anti_entropy.next_step(to, PROGRESS),
            None,
            "the second batch is abandoned"
        );
    }

    #[test]
    fn difference_that_fits_in_one_batch_needs_no_further_step() {
        let mut anti_entropy = AntiEntropy::new(&Timing::LAN);
        let to = SocketAddr::from(([10, 0, 0, 2], 7946));
        let one_batch: Vec<EntryHash> = (0..).take(MAX_BATCH_ENTRIES).collect();

        let requested = anti_entropy.first_batch(to, one_batch.clone());

        assert_eq!(requested, one_batch);
        let response_made_progress = true;
        assert_eq!(anti_entropy.next_step(to, response_made_progress), None);
    }

    #[test]
    fn restarted_sync_schedule_backs_off_and_supersedes_old_one() {
        let timing = Timing::LAN;
        let mut anti_entropy = AntiEntropy::new(&timing);
        let former = anti_entropy.next(&timing);
        assert_eq!(former.after, timing.compare_period);

        let first = anti_entropy.restart_schedule(&timing);
        assert!(anti_entropy.is_current(first.schedule_id));
        assert!(!anti_entropy.is_current(former.schedule_id));
        assert_eq!(first.after, Duration::from_millis(100));

        let waits: Vec<_> = (0..9)
            .map(|_| anti_entropy.next(&timing).after.as_millis())
            .collect();
        assert_eq!(
            waits,
            [250, 500, 1_000, 2_000, 4_000, 8_000, 16_000, 30_000, 30_000]
        );
    }

    #[test]
    fn full_rumour_queue_triggers_sync() {
        let mut anti_entropy = AntiEntropy::new(&Timing::LAN);
        let mut syncs_at_backlog = |items| {
            let mut out = vec![];
            anti_entropy.check_backlog(Backlog { updates: 0, items }, &mut out);
            assert!(matches!(out[..], [] | [Action::SyncSoon]), "{out:?}");
            out.len()
        };
        let full = FULL_BACKLOG.items;

        assert_eq!(syncs_at_backlog(full - 1), 0);
        assert_eq!(syncs_at_backlog(full), 1);
        assert_eq!(syncs_at_backlog(full + 9), 0, "still full");

        // The queue drains and fills up again.
        assert_eq!(syncs_at_backlog(5), 0);
        assert_eq!(syncs_at_backlog(full), 1);
    }
}
