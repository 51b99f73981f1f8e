//! Anti-entropy (push/pull) sync over TCP, which repairs what gossip missed. If so many nodes join at once that the
//! network cannot carry all the rumours, sync does most of the dissemination.

use std::{collections::BTreeSet, net::SocketAddr, time::Duration};

use rand::{rngs::StdRng, seq::IndexedRandom as _};

use super::{
    action::Action,
    clock::{Chain, Tick, Wait},
    facts::Facts,
    peer::Peer,
    roster::Roster,
    state::{self, EntryHash, MAX_TOLD_AT_ONCE, Reply},
    swim::foca_adapter::Backlog,
    timing::Timing,
};
use crate::node::NodeId;

/// Rumour queue lengths at which new members are no longer gossiped and are left to anti-entropy sync. Each rumour is
/// sent 12 to 24 times, and the `lan` profile sends 30 datagrams a second, each holding 33 updates or five signed
/// metadata items. Either queue therefore drains in three to five seconds in the largest cluster. Without a limit, each
/// of 10,000 nodes joining at once would gossip the others' joins for half an hour.
const CROWDED: Backlog = Backlog { updates: 128, items: 32 };
/// Minimum delay between requests for missing records. A sync takes two round trips, of a quarter of a second at worst.
const SOONEST_ASKED_AGAIN: Duration = Duration::from_millis(250);
/// Maximum delay between requests for missing records, similar to the retry interval of a join whose seeds do not
/// respond.
const LATEST_ASKED_AGAIN: Duration = Duration::from_secs(2);

/// The schedule of anti-entropy syncs and of requests for missing metadata records.
#[derive(Debug)]
pub(super) struct Comparing {
    /// Delay between the scheduled sync and the one after it.
    interval: Duration,
    /// Sequence number of the current schedule. Timers of earlier schedules are ignored.
    chain: Chain,
    /// Set while the rumour queue is full; new members are then announced by state comparison only.
    crowded: bool,
    missing: Missing,
    /// The peer of a sync that takes several exchanges, and the hashes of the entries still to be requested from it.
    knows_more: Option<(SocketAddr, Vec<EntryHash>)>,
}

/// The next step of a sync whose difference did not fit in one exchange.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Rest {
    /// Request the entries with these hashes.
    Wanted(Vec<EntryHash>),
    /// All entries have been requested. Compare digests again, because the peer may have learnt more in the meantime.
    Unknown,
}

/// Retry state for fetching missing records: members' metadata, and signed proofs of generations that peers have
/// mentioned.
#[derive(Debug, Default)]
struct Missing {
    /// True while a timer for the next request is scheduled.
    is_due: bool,
    /// Address of the last peer that mentioned a generation for which this node has no proof.
    speaker: Option<SocketAddr>,
    /// Number of records known at the last request.
    known: usize,
    /// Delay chosen after the last request.
    wait: Duration,
}

impl Missing {
    /// Returns the delay before the next request. It doubles, up to a limit, while the number of known records stays
    /// the same.
    fn next_wait(&mut self, known: usize) -> Duration {
        let has_changed = std::mem::replace(&mut self.known, known) != known;
        self.wait = if has_changed { SOONEST_ASKED_AGAIN } else { (self.wait * 2).min(LATEST_ASKED_AGAIN) };
        self.wait
    }
}

/// An anti-entropy sync to be scheduled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Scheduled {
    pub(super) after: Duration,
    pub(super) chain: Chain,
}

impl Comparing {
    /// Creates a schedule with one sync per `compare_period`.
    pub(super) fn new(timing: &Timing) -> Self {
        Self {
            interval: timing.compare_period,
            chain: Chain::default(),
            crowded: false,
            missing: Missing::default(),
            knows_more: None,
        }
    }

    /// Returns the next sync to schedule. The interval doubles each time, up to `compare_period`.
    pub(super) fn next(&mut self, timing: &Timing) -> Scheduled {
        let after = self.interval;
        self.interval = (after * 2).min(timing.compare_period);
        Scheduled { after, chain: self.chain }
    }

    /// Restarts the schedule with short intervals and returns its first sync. Used after joining or after a difference
    /// is found.
    pub(super) fn begin_chain(&mut self, timing: &Timing) -> Scheduled {
        self.chain = Chain(self.chain.0 + 1);
        // The first sync partner may lack the same entries, so the second sync also comes soon.
        self.interval = timing.gossip_period * 5 / 2;
        // Wait for one gossip round, which delivers most updates anyway.
        Scheduled { after: timing.gossip_period, chain: self.chain }
    }

    /// Returns true if `chain` is the current schedule.
    pub(super) fn is_current(&self, chain: Chain) -> bool {
        chain == self.chain
    }

    /// Checks the rumour queue. When it becomes full, new members are no longer gossiped, so an early sync is
    /// scheduled.
    pub(super) fn note_backlog(&mut self, backlog: Backlog, out: &mut Vec<Action>) {
        let crowded = room_for_rumours(backlog) == 0;
        if crowded != std::mem::replace(&mut self.crowded, crowded) && crowded {
            out.push(Action::CompareSoon);
        }
    }

    /// Schedules a request for a member's metadata, in case it does not arrive by gossip within one round.
    pub(super) fn note_missing(&mut self, timing: &Timing, out: &mut Vec<Action>) {
        self.ask_after(timing.gossip_period, out);
    }

    /// Records that `speaker` mentioned a generation with no signed proof, and schedules a request for the proof.
    pub(super) fn note_unproven(&mut self, speaker: SocketAddr, timing: &Timing, out: &mut Vec<Action>) {
        self.missing.speaker = Some(speaker);
        self.ask_after(timing.gossip_period, out);
    }

    /// Returns the first batch of entries to request from `to` and saves the rest for later exchanges. With 10,000
    /// members, comparing hashes before each batch would cost three times as many bytes as the entries themselves.
    pub(super) fn begin_trades(&mut self, to: SocketAddr, mut wanted: Vec<EntryHash>) -> Vec<EntryHash> {
        let first = take_some(&mut wanted);
        self.knows_more = (!wanted.is_empty()).then_some((to, wanted));
        first
    }

    /// Returns the next step of the sync with `to` after it has responded, or `None` if the sync is finished. The sync
    /// also ends if the last exchange changed nothing, because two nodes may keep different generations of the same
    /// members.
    pub(super) fn take_rest(&mut self, to: SocketAddr, brought_news: bool) -> Option<Rest> {
        let (_, mut wanted) = self.knows_more.take_if(|(known, _)| *known == to).filter(|_| brought_news)?;
        if wanted.is_empty() {
            return Some(Rest::Unknown);
        }
        let next = take_some(&mut wanted);
        self.knows_more = Some((to, wanted));
        Some(Rest::Wanted(next))
    }

    /// Picks a node to sync with in order to fetch missing records: a member whose metadata is missing, or the peer
    /// that mentioned an unproven generation. Schedules a retry while there are candidates. After a mass join, one sync
    /// supplies most of the missing records.
    pub(super) fn choose_asked(
        &mut self,
        facts: &Facts<'_>,
        rng: &mut StdRng,
        out: &mut Vec<Action>,
    ) -> Option<SocketAddr> {
        self.missing.is_due = false;
        let lacking = facts.engine.members().filter(|peer| facts.roster.record(&peer.id).is_none());
        let lacking: Vec<_> = lacking.map(Peer::addr).chain(self.missing.speaker.take()).collect();
        let wait = self.missing.next_wait(facts.roster.records().count());
        let chosen = lacking.choose(rng).copied();
        if chosen.is_some() {
            self.ask_after(wait, out);
        }
        chosen
    }

    fn ask_after(&mut self, wait: Duration, out: &mut Vec<Action>) {
        if !std::mem::replace(&mut self.missing.is_due, true) {
            out.push(Action::After(Wait::Around(wait), Tick::AskRecords));
        }
    }
}

/// Returns how many more new members can be gossiped before the rumour queue counts as full.
pub(super) fn room_for_rumours(backlog: Backlog) -> usize {
    CROWDED.updates.saturating_sub(backlog.updates).min(CROWDED.items.saturating_sub(backlog.items))
}

/// Compares the peer's sorted entry hashes with the local member table, and returns what each side lacks.
///
/// Each node starts at an offset derived from its id. If all nodes fetched the same entries first, they would all lack
/// the same remainder and would have to fetch it from the one or two nodes that have it.
pub(super) fn difference(theirs: &[EntryHash], roster: &Roster, me: NodeId) -> Difference {
    let mut ours: Vec<_> = roster.hashes().map(|(_, hash)| hash).collect();
    ours.sort_unstable();
    let lacking = roster.hashes().filter(|(_, hash)| theirs.binary_search(hash).is_err());
    let mut lacking = beginning_at(me, lacking.map(|(id, _)| id).collect());
    let wanted = theirs.iter().copied().filter(|hash| ours.binary_search(hash).is_err());
    let wanted = beginning_at(state::place_of(me), wanted.collect());
    Difference { lacking: take_some(&mut lacking).into_iter().collect(), wanted }
}

/// Rotates a sorted list so that it starts at `place` and wraps around.
fn beginning_at<T: Ord>(place: T, mut sorted: Vec<T>) -> Vec<T> {
    let first = sorted.partition_point(|one| *one < place);
    sorted.rotate_left(first);
    sorted
}

/// Removes and returns as many leading elements as one frame may carry.
fn take_some<T>(all: &mut Vec<T>) -> Vec<T> {
    all.drain(..all.len().min(MAX_TOLD_AT_ONCE)).collect()
}

/// Returns the members whose entry hashes are in `wanted`, which must be sorted.
pub(super) fn asked_for(wanted: &[EntryHash], roster: &Roster) -> BTreeSet<NodeId> {
    let (Some(first), Some(last)) = (wanted.first(), wanted.last()) else { return BTreeSet::new() };
    // The hashes in one batch lie in a narrow range, so this check avoids the binary search for nearly all entries.
    let near = roster.hashes().filter(|(_, hash)| hash.wrapping_sub(*first) <= last - first);
    near.filter(|(_, hash)| wanted.binary_search(hash).is_ok()).map(|(id, _)| id).collect()
}

/// The difference between this node's state and a peer's.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Difference {
    /// Members whose entries the peer lacks, limited to one batch.
    pub(super) lacking: BTreeSet<NodeId>,
    /// Hashes of all entries that this node lacks, in the order in which to request them.
    pub(super) wanted: Vec<EntryHash>,
}

/// Answers a peer's digest: either confirms that the states match or returns the hashes of all local entries.
pub(super) fn answer(theirs: EntryHash, roster: &Roster) -> Reply {
    if theirs == roster.digest() {
        Reply::Same
    } else {
        Reply::Differ(state::put_hashes(roster.hashes().map(|(_, hash)| hash)))
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;

    use super::{super::fixture::View, *};

    /// A record that never arrives must not delay requests for other records.
    #[test]
    fn the_wait_for_records_begins_anew_once_one_has_come() {
        let mut missing = Missing::default();
        let waits: Vec<_> = [1, 1, 1, 1, 1, 2, 2].map(|known| missing.next_wait(known).as_millis()).into();
        assert_eq!(waits, [250, 500, 1_000, 2_000, 2_000, 250, 500]);
    }

    #[test]
    fn whoever_spoke_of_a_life_without_proof_is_asked_once() {
        let mut comparing = Comparing::new(&Timing::LAN);
        let (view, mut rng) = (View::of([]), StdRng::seed_from_u64(1));
        let (speaker, mut out) = (([10, 0, 0, 2], 7946).into(), vec![]);
        (0..3).for_each(|_| comparing.note_unproven(speaker, &Timing::LAN, &mut out));
        assert_eq!(out.len(), 1);
        assert_eq!(comparing.choose_asked(&view.facts(), &mut rng, &mut out), Some(speaker));
        assert_eq!(comparing.choose_asked(&view.facts(), &mut rng, &mut out), None);
        assert_eq!(out.len(), 2);
    }

    /// If all nodes request the same entries first, only one node has the remainder. With 300 nodes joining at once,
    /// that causes 1.8 GB of traffic in seven seconds.
    #[test]
    fn of_much_that_is_missing_each_node_asks_for_another_part() {
        let view = View::of([]);
        let theirs: Vec<EntryHash> = (0..2_000).map(|number| number << 53).collect();
        let wanted = |first: u8| {
            let me = [first; NodeId::LEN].try_into().unwrap();
            let mut wanted = difference(&theirs, view.facts().roster, me).wanted;
            assert_eq!(wanted.len(), theirs.len());
            BTreeSet::from_iter(take_some(&mut wanted))
        };
        assert!(wanted(1).is_disjoint(&wanted(100)));
        // The order wraps around to the lowest hashes.
        assert!(wanted(255).contains(&0));
    }

    #[test]
    fn a_large_difference_is_traded_part_by_part_while_that_brings_news_and_then_compared_anew() {
        let mut comparing = Comparing::new(&Timing::LAN);
        let [to, other] = [2, 3].map(|host| SocketAddr::from(([10, 0, 0, host], 7946)));
        let all: Vec<EntryHash> = (0..).take(MAX_TOLD_AT_ONCE + 5).collect();
        let (first, second) = all.split_at(MAX_TOLD_AT_ONCE);
        assert_eq!(comparing.begin_trades(to, all.clone()), first);
        let rests = [other, to, to, to].map(|from| comparing.take_rest(from, true));
        assert_eq!(rests, [None, Some(Rest::Wanted(second.into())), Some(Rest::Unknown), None]);
        comparing.begin_trades(to, all.clone());
        assert_eq!([false, true].map(|news| comparing.take_rest(to, news)), [None, None]);
        comparing.begin_trades(to, first.into());
        assert_eq!(comparing.take_rest(to, true), None, "one trade was enough");
    }

    #[test]
    fn a_chain_of_comparisons_begins_soon_slows_down_and_makes_the_one_before_void() {
        let timing = Timing::LAN;
        let mut comparing = Comparing::new(&timing);
        let former = comparing.next(&timing);
        assert_eq!(former.after, timing.compare_period);
        let first = comparing.begin_chain(&timing);
        assert!(comparing.is_current(first.chain) && !comparing.is_current(former.chain));
        let waits: Vec<_> = (0..9).map(|_| comparing.next(&timing).after.as_millis()).collect();
        assert_eq!(
            (first.after, waits),
            (Duration::from_millis(100), vec![250, 500, 1_000, 2_000, 4_000, 8_000, 16_000, 30_000, 30_000])
        );
    }

    #[test]
    fn comparisons_begin_when_the_rumours_become_too_many() {
        let mut comparing = Comparing::new(&Timing::LAN);
        let mut begins = |items| {
            let mut out = vec![];
            comparing.note_backlog(Backlog { updates: 0, items }, &mut out);
            out.len()
        };
        let full = CROWDED.items;
        assert_eq!([full - 1, full, full + 9, 5, full].map(&mut begins), [0, 1, 0, 0, 1]);
    }
}
