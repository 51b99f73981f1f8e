//! Decides which departed members, failed or left, stay in the member table.
//!
//! One goes when its time is over, when enough later members have come and gone, or when live ones need its room.
//! Members that ran at the same time do not displace each other, so a mass failure or a partition stays listed whole.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use super::entries::PROPAGATION_TIME;
use crate::{gossip::identity::peer::Peer, node::NodeId};

/// Number of later members that displace a departed one, unless more members than that are alive. Their records fit in
/// about one frame of a join.
const MIN_SUCCESSORS: usize = 100;
/// Departures that lie further apart belong to different events. The largest mass failure is known sooner.
const LONGEST_EVENT: Duration = Duration::from_secs(600);
/// Time for which a departure is listed even in a full table, so that the last rumours cannot revive the member.
const MIN_LISTED: Duration = Duration::from_secs(10);
/// The room that is kept free for the members that join between two reviews.
const RESERVE: Room = Room {
    members: 512,
    bytes: 256 << 10,
};
/// Limit on the members that one review removes, because the SWIM engine scans its table for each.
const MAX_REMOVALS: usize = 512;

/// The members that must stay, and the result of the last review.
#[derive(Debug, Default)]
pub(crate) struct Retention {
    voters: BTreeSet<NodeId>,
    /// The members whose votes an unfinished bootstrap may count.
    possible_voters: BTreeSet<NodeId>,
    /// Members that departed before this time are not taken from peers.
    horizon: Option<Instant>,
    /// True if a member is listed only because it is a voter.
    has_overdue_voter: bool,
}

/// A member that has failed or left.
#[derive(Debug, Clone, Copy)]
pub(super) struct Departure {
    pub(super) peer: Peer,
    pub(super) at: Instant,
    /// The time for which it is listed if nothing displaces it.
    pub(super) timeout: Duration,
    /// The time for which it had run. This compares two wall clocks, and may be far off.
    pub(super) uptime: Duration,
    /// Its share of the metadata quota.
    pub(super) bytes: usize,
}

/// Free space in the member table.
#[derive(Debug, Clone, Copy)]
pub(super) struct Room {
    pub(super) members: usize,
    pub(super) bytes: usize,
}

impl Room {
    pub(super) fn is_short(self) -> bool {
        self.members < RESERVE.members || self.bytes < RESERVE.bytes
    }

    /// Returns true if a peer's departed members would soon have to be removed again.
    fn is_nearly_short(self) -> bool {
        self.members < 2 * RESERVE.members || self.bytes < 2 * RESERVE.bytes
    }
}

impl Retention {
    pub(crate) fn set_voters(&mut self, voters: BTreeSet<NodeId>) {
        self.voters = voters;
    }

    pub(crate) fn set_possible_voters(&mut self, possible_voters: BTreeSet<NodeId>) {
        self.possible_voters = possible_voters;
    }

    pub(super) fn is_voter(&self, id: &NodeId) -> bool {
        self.voters.contains(id)
    }

    /// Returns true if peers may list other departed members than this node, however often they sync.
    pub(crate) fn is_selective(&self) -> bool {
        self.horizon.is_some() || self.has_overdue_voter
    }

    /// Returns true if an unlisted member, which a peer reports as gone for `absence`, is to be added.
    pub(super) fn admits(
        &self,
        id: &NodeId,
        absence: Duration,
        timeout: Duration,
        now: Instant,
    ) -> bool {
        let is_expired = absence >= timeout;
        // The peer may have noticed the departure a little later than this node did.
        let is_displaced = self.horizon.is_some_and(|horizon| {
            absence + PROPAGATION_TIME > now.saturating_duration_since(horizon)
        });
        self.voters.contains(id) || !(is_expired || is_displaced)
    }

    /// Returns the members to remove now, the oldest departure first.
    pub(super) fn review(
        &mut self,
        mut departures: Vec<Departure>,
        live_members: usize,
        mut room: Room,
        now: Instant,
    ) -> Vec<Peer> {
        departures.sort_by_key(|departure| departure.at);
        let displaced_before = self.displaced_before(&departures, live_members);

        self.has_overdue_voter = false;
        let mut removed = Vec::new();
        for departure in departures {
            let id = departure.peer.id;
            let absence = now.saturating_duration_since(departure.at);
            let is_expired = absence >= departure.timeout;
            if self.voters.contains(&id) {
                self.has_overdue_voter |= is_expired;
                continue;
            }

            let is_displaced = displaced_before.is_some_and(|time| departure.at < time);
            let must_make_room =
                room.is_short() && absence >= MIN_LISTED && !self.possible_voters.contains(&id);
            if is_expired || is_displaced || must_make_room {
                room.members += 1;
                room.bytes += departure.bytes;
                removed.push(departure.peer);
            }
        }

        self.horizon = if room.is_nearly_short() {
            Some(now)
        } else {
            displaced_before
        };
        removed.truncate(MAX_REMOVALS);
        removed
    }

    /// Returns the latest time since which enough members have come and gone to displace earlier departures.
    fn displaced_before(&self, departures: &[Departure], live_members: usize) -> Option<Instant> {
        // During a bootstrap, any member that a peer reports may be a server whose vote counts.
        if !self.possible_voters.is_empty() {
            return None;
        }

        let mut arrivals: Vec<_> = departures
            .iter()
            .filter_map(|departure| {
                departure
                    .at
                    .checked_sub(departure.uptime.min(LONGEST_EVENT))
            })
            .collect();
        arrivals.sort_unstable();

        let successors = MIN_SUCCESSORS.max(live_members);
        arrivals.into_iter().nth_back(successors - 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gossip::{
        REAPED_AFTER,
        fixture::{peer, start},
    };

    const SECOND: Duration = Duration::from_secs(1);
    const HOUR: Duration = Duration::from_secs(3_600);
    const FEW_LIVE_MEMBERS: usize = 3;
    const AMPLE_ROOM: Room = Room {
        members: 10_000,
        bytes: 4 << 20,
    };

    /// A departed member is removed once a hundred others have both joined and departed after it. Here, peers 1 to 102
    /// run one after another, so that holds only for the first two.
    #[test]
    fn hundred_later_members_displace_a_departure() {
        let interval = 10 * SECOND;
        let uptime = SECOND;
        let (departures, now) = departure_series(102, interval, uptime);

        let removed = Retention::default().review(departures, FEW_LIVE_MEMBERS, AMPLE_ROOM, now);

        assert_eq!(removed, [peer(1), peer(2)]);
    }

    #[test]
    fn large_fleet_keeps_as_many_departed_members_as_live_ones() {
        let live_members = 200;
        let interval = 10 * SECOND;
        let uptime = SECOND;
        let (departures, now) = departure_series(201, interval, uptime);

        let removed = Retention::default().review(departures, live_members, AMPLE_ROOM, now);

        assert_eq!(removed, [peer(1)], "only the oldest departure is removed");
    }

    /// Members that ran at the same time do not displace each other, however many they are.
    #[test]
    fn mass_failure_is_kept_whole() {
        let interval = SECOND;
        let uptime = HOUR;
        let (departures, now) = departure_series(250, interval, uptime);

        let removed =
            Retention::default().review(departures, FEW_LIVE_MEMBERS, AMPLE_ROOM, now + HOUR);

        assert_eq!(removed, []);
    }

    /// A departed member is removed once a hundred others have joined and departed after it. A join time is derived
    /// from the uptime, which wrong clocks can inflate, so at most ten minutes of uptime count.
    #[test]
    fn wrong_clocks_keep_only_ten_more_minutes() {
        let interval = 60 * SECOND;
        let inflated_uptime = 1_000 * HOUR;
        let departures_in_ten_minutes = 10;
        let kept = 100 + departures_in_ten_minutes;
        let (departures, now) = departure_series(kept + 1, interval, inflated_uptime);
        let oldest = departures[0].peer;

        let removed = Retention::default().review(departures, FEW_LIVE_MEMBERS, AMPLE_ROOM, now);

        assert_eq!(removed, [oldest]);
    }

    #[test]
    fn full_table_loses_its_oldest_departure_that_has_no_vote() {
        let interval = 60 * SECOND;
        let uptime = SECOND;
        let (departures, now) = departure_series(5, interval, uptime);
        let [voter, possible_voter, oldest_non_voter] = [1, 2, 3].map(peer);
        let mut retention = Retention::default();
        retention.set_voters([voter.id].into());
        retention.set_possible_voters([possible_voter.id].into());

        // The table has one free slot fewer than it must keep in reserve.
        let room = Room {
            members: RESERVE.members - 1,
            ..AMPLE_ROOM
        };

        let removed = retention.review(departures, FEW_LIVE_MEMBERS, room, now);

        assert_eq!(removed, [oldest_non_voter]);

        // A peer that still lists this departure, the third of five, cannot bring it back.
        let absent_for = 2 * interval;
        let is_added_again = retention.admits(&oldest_non_voter.id, absent_for, REAPED_AFTER, now);
        assert!(!is_added_again);
    }

    /// Returns departures at a fixed interval, and the time of the last.
    fn departure_series(
        count: u8,
        interval: Duration,
        uptime: Duration,
    ) -> (Vec<Departure>, Instant) {
        let mut at = start() + HOUR;
        let mut departures = Vec::new();
        for number in 1..=count {
            at += interval;
            departures.push(Departure {
                peer: peer(number),
                at,
                timeout: REAPED_AFTER,
                uptime,
                bytes: 500,
            });
        }
        (departures, at)
    }
}
