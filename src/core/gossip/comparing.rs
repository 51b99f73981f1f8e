//! Comparisons with others over streams: they make good what rumours missed, and if so many nodes join at once that there
//! would be more rumours than the network can carry, they do most of the work.

use std::{collections::BTreeSet, net::SocketAddr, time::Duration};

use rand::{rngs::StdRng, seq::IndexedRandom as _};

use super::{
    action::Action,
    clock::{Chain, Tick, Wait},
    engine::Backlog,
    facts::Facts,
    peer::Peer,
    roster::Roster,
    state::{self, EntryHash, MAX_TOLD_AT_ONCE, Reply},
    timing::Timing,
};
use crate::node::NodeId;

/// Numbers of rumours that may wait to be passed on; introductions beyond that are left to the comparisons. Each goes out a
/// dozen to two dozen times, and each of the thirty datagrams a second of `lan` holds 33 updates or five items with signed metadata:
/// either queue lasts three to five seconds in the largest cluster. Without a bound, each of 10,000 that join at once would pass the
/// others' introductions on for half an hour.
const CROWDED: Backlog = Backlog { updates: 128, items: 32 };
/// Shortest wait between two questions for what is missing: a comparison takes two round trips, of a quarter of a second at worst.
const SOONEST_ASKED_AGAIN: Duration = Duration::from_millis(250);
/// Longest wait between them: as seldom as a join whose seeds do not answer.
const LATEST_ASKED_AGAIN: Duration = Duration::from_secs(2);

/// Schedule of comparisons and of questions for what is missing.
#[derive(Debug)]
pub(super) struct Comparing {
    /// Time between the scheduled comparison and the one after it.
    interval: Duration,
    /// Chain of comparisons that counts; ticks of an older one are void.
    chain: Chain,
    /// Set while the rumour queue is full; new members are then announced by state comparison only.
    crowded: bool,
    missing: Missing,
    /// A node that knows more than was asked of it, and the hashes of that.
    knows_more: Option<(SocketAddr, Vec<EntryHash>)>,
}

/// The rest of a difference that took more than one trade.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Rest {
    /// These entries are asked for next.
    Wanted(Vec<EntryHash>),
    /// All were asked for. The other node may have learnt more meanwhile, which a new comparison shows.
    Unknown,
}

/// Schedule of questions for what has not come: members' metadata, and proofs of lives of which others speak.
#[derive(Debug, Default)]
struct Missing {
    /// Set while a timer for the next question runs.
    is_due: bool,
    /// The last one who spoke of a life that is not proven.
    speaker: Option<SocketAddr>,
    /// Number of records at the last question.
    known: usize,
    /// Wait after that question.
    wait: Duration,
}

impl Missing {
    /// Wait after a question: twice as long each time that nothing has come of it.
    fn next_wait(&mut self, known: usize) -> Duration {
        let has_changed = std::mem::replace(&mut self.known, known) != known;
        self.wait = if has_changed { SOONEST_ASKED_AGAIN } else { (self.wait * 2).min(LATEST_ASKED_AGAIN) };
        self.wait
    }
}

/// A comparison to schedule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Scheduled {
    pub(super) after: Duration,
    pub(super) chain: Chain,
}

impl Comparing {
    /// A schedule that begins with one comparison a period.
    pub(super) fn new(timing: &Timing) -> Self {
        Self {
            interval: timing.compare_period,
            chain: Chain::default(),
            crowded: false,
            missing: Missing::default(),
            knows_more: None,
        }
    }

    /// The next comparison of the chain: soon after the first, then ever later, up to once a period.
    pub(super) fn next(&mut self, timing: &Timing) -> Scheduled {
        let after = self.interval;
        self.interval = (after * 2).min(timing.compare_period);
        Scheduled { after, chain: self.chain }
    }

    /// The first comparison of a new chain, which comes soon: this node has joined, or a difference was found.
    pub(super) fn begin_chain(&mut self, timing: &Timing) -> Scheduled {
        self.chain = Chain(self.chain.0 + 1);
        // The first partner may lack the same entries, so that the second comes soon, too.
        self.interval = timing.gossip_period * 5 / 2;
        // A round of rumours has gone by, and everybody has heard of most.
        Scheduled { after: timing.gossip_period, chain: self.chain }
    }

    /// True if ticks of `chain` count.
    pub(super) fn is_current(&self, chain: Chain) -> bool {
        chain == self.chain
    }

    /// Takes note of the rumours that wait. Once their queue is full, introductions are not queued any more, and a chain
    /// of comparisons begins.
    pub(super) fn note_backlog(&mut self, backlog: Backlog, out: &mut Vec<Action>) {
        let crowded = room_for_rumours(backlog) == 0;
        if crowded != std::mem::replace(&mut self.crowded, crowded) && crowded {
            out.push(Action::CompareSoon);
        }
    }

    /// Sees to it that metadata is asked for that does not come by itself within one round of rumours, with the news of its owner or
    /// shortly after it.
    pub(super) fn note_missing(&mut self, timing: &Timing, out: &mut Vec<Action>) {
        self.ask_after(timing.gossip_period, out);
    }

    /// Sees to it that proofs which do not come by themselves are asked for, of whoever spoke of lives that lack them.
    pub(super) fn note_unproven(&mut self, speaker: SocketAddr, timing: &Timing, out: &mut Vec<Action>) {
        self.missing.speaker = Some(speaker);
        self.ask_after(timing.gossip_period, out);
    }

    /// Returns the first entries to ask the node at `to` for, and keeps the others for the next trades. A comparison before each
    /// trade would cost three times the bytes of the entries themselves among 10,000 members.
    pub(super) fn begin_trades(&mut self, to: SocketAddr, mut wanted: Vec<EntryHash>) -> Vec<EntryHash> {
        let first = take_some(&mut wanted);
        self.knows_more = (!wanted.is_empty()).then_some((to, wanted));
        first
    }

    /// Takes the next question for the node at `to`, which has answered; `None` if there is none. After a trade that brought no news
    /// the next would not either: two nodes may know the same members in other lives.
    pub(super) fn take_rest(&mut self, to: SocketAddr, brought_news: bool) -> Option<Rest> {
        let (_, mut wanted) = self.knows_more.take_if(|(known, _)| *known == to).filter(|_| brought_news)?;
        if wanted.is_empty() {
            return Some(Rest::Unknown);
        }
        let next = take_some(&mut wanted);
        self.knows_more = Some((to, wanted));
        Some(Rest::Wanted(next))
    }

    /// Picks a node to compare states with for the sake of what is missing, and asks again until all has come or the members
    /// are gone: one that spoke of a life that is not proven, or a member whose metadata has not come. If many have joined at
    /// once, what one of them brings is what most lack.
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

/// Number of introductions that may still be passed on.
pub(super) fn room_for_rumours(backlog: Backlog) -> usize {
    CROWDED.updates.saturating_sub(backlog.updates).min(CROWDED.items.saturating_sub(backlog.items))
}

/// Entries that another node lacks, and hashes of those that this node lacks, from the hashes that the other sent, sorted.
///
/// Each node begins at its own place. If all took the same ones first, all would lack the same others, and would have to have them from
/// the one or two who know them.
pub(super) fn difference(theirs: &[EntryHash], roster: &Roster, me: NodeId) -> Difference {
    let mut ours: Vec<_> = roster.hashes().map(|(_, hash)| hash).collect();
    ours.sort_unstable();
    let lacking = roster.hashes().filter(|(_, hash)| theirs.binary_search(hash).is_err());
    let mut lacking = beginning_at(me, lacking.map(|(id, _)| id).collect());
    let wanted = theirs.iter().copied().filter(|hash| ours.binary_search(hash).is_err());
    let wanted = beginning_at(state::place_of(me), wanted.collect());
    Difference { lacking: take_some(&mut lacking).into_iter().collect(), wanted }
}

/// A sorted list from this place on, and round to it again.
fn beginning_at<T: Ord>(place: T, mut sorted: Vec<T>) -> Vec<T> {
    let first = sorted.partition_point(|one| *one < place);
    sorted.rotate_left(first);
    sorted
}

/// Takes as many from the front as are looked at in one frame.
fn take_some<T>(all: &mut Vec<T>) -> Vec<T> {
    all.drain(..all.len().min(MAX_TOLD_AT_ONCE)).collect()
}

/// The members whose entries have these hashes, which are sorted.
pub(super) fn asked_for(wanted: &[EntryHash], roster: &Roster) -> BTreeSet<NodeId> {
    let (Some(first), Some(last)) = (wanted.first(), wanted.last()) else { return BTreeSet::new() };
    // The hashes of one trade lie close together, which spares nearly all entries the search.
    let near = roster.hashes().filter(|(_, hash)| hash.wrapping_sub(*first) <= last - first);
    near.filter(|(_, hash)| wanted.binary_search(hash).is_ok()).map(|(id, _)| id).collect()
}

/// Difference between two states.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Difference {
    /// Members of which the other node lacks the entry, as many as are told at once.
    pub(super) lacking: BTreeSet<NodeId>,
    /// Hashes of all entries that this node lacks, in the order in which it asks for them.
    pub(super) wanted: Vec<EntryHash>,
}

/// Answers another node's comparison of digests.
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

    /// A record that never comes does not make the next one wait.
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

    /// When all took the same ones first, three hundred that joined at once sent 1.8 GB in seven seconds: what all lacked then, only
    /// the first of them knew.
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
        // Round to the first ones again.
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
