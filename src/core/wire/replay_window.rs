//! Replay protection: keeps a sliding window of recently seen packet numbers for each sender.

use std::collections::BTreeMap;

use super::packet_id::{BootId, PacketId};
use crate::node::NodeId;

/// Size of the replay window: a packet is rejected if its number is this far behind the highest seen from its sender.
/// The window is large because a sender uses one sequence for its packets to all members. It covers ten seconds at a
/// hundred packets per second, or a burst to every member of a large cluster.
const WINDOW: u64 = 1024;
const WORDS: usize = (WINDOW / 64) as usize;
/// Maximum number of senders tracked. Each start of each member counts as one sender, and only holders of a gossip key
/// can add entries.
pub(super) const MAX_SENDERS: usize = 16_384;
/// Number of senders that are not members and that pruning keeps, such as joining nodes. It waits for twice as many,
/// because each eviction invalidates the challenges in flight.
const KEPT_NON_MEMBERS: usize = 128;

/// The result of checking a packet against the replay window.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Freshness {
    /// The packet was not seen before.
    New,
    /// The packet was seen before, or is older than the replay window.
    Replayed,
    /// The sender of the packet is unknown.
    UnknownSender,
}

/// One sender's replay window: a bit for each recent packet number up to `top`, set if that packet was seen.
#[derive(Debug)]
struct ReplayWindow {
    top: u64,
    seen: [u64; WORDS],
    /// Value of the use counter when this window last accepted a packet, for least-recently-used eviction.
    used: u64,
    /// The node that the sender's datagrams name, once one has been accepted.
    member: Option<NodeId>,
}

impl ReplayWindow {
    /// Creates a window in which every number up to `top` counts as seen.
    fn after(top: u64) -> Self {
        Self {
            top,
            seen: [u64::MAX; WORDS],
            used: 0,
            member: None,
        }
    }

    /// Marks a packet number as seen. Returns false if it was already seen or is older than the window.
    fn try_mark(&mut self, number: u64) -> bool {
        if number > self.top {
            // Mark the skipped numbers as unseen, going back at most one window length.
            let first = (self.top + 1).max(number.saturating_sub(WINDOW - 1));
            for skipped in first..number {
                self.clear(skipped);
            }
            self.top = number;
        } else if self.top - number >= WINDOW || self.is_set(number) {
            return false;
        }
        self.mark(number);
        true
    }

    fn is_set(&self, number: u64) -> bool {
        let (word, bit) = bit_position(number);
        self.seen[word] & bit != 0
    }

    fn mark(&mut self, number: u64) {
        let (word, bit) = bit_position(number);
        self.seen[word] |= bit;
    }

    fn clear(&mut self, number: u64) {
        let (word, bit) = bit_position(number);
        self.seen[word] &= !bit;
    }
}

fn bit_position(number: u64) -> (usize, u64) {
    let at = number % WINDOW;
    (
        usize::try_from(at / 64).expect("below the window's size"),
        1 << (at % 64),
    )
}

/// The replay windows of all senders that are or recently were running.
#[derive(Debug, Default)]
pub(super) struct ReplayWindows {
    windows: BTreeMap<BootId, ReplayWindow>,
    uses: u64,
}

impl ReplayWindows {
    /// Checks a packet against its sender's replay window and marks it as seen. Records nothing if the sender is
    /// unknown.
    pub(super) fn check_and_mark(&mut self, packet: PacketId) -> Freshness {
        self.uses += 1;
        let Some(window) = self.windows.get_mut(&packet.boot) else {
            return Freshness::UnknownSender;
        };
        if !window.try_mark(packet.number) {
            return Freshness::Replayed;
        }
        window.used = self.uses;
        Freshness::New
    }

    /// Starts tracking a sender from this packet on. If the table is full, evicts the least recently active sender and
    /// returns its boot id. For a sender that is already tracked, only marks the packet as seen.
    pub(super) fn admit(&mut self, packet: PacketId) -> Option<BootId> {
        let freshness = self.check_and_mark(packet);
        if freshness != Freshness::UnknownSender {
            return None;
        }

        let evicted = self.evict_if_full();
        let window = ReplayWindow {
            used: self.uses,
            ..ReplayWindow::after(packet.number)
        };
        self.windows.insert(packet.boot, window);
        evicted
    }

    /// Records which member a sender is.
    pub(super) fn name_sender(&mut self, boot: BootId, member: NodeId) {
        if let Some(window) = self.windows.get_mut(&boot) {
            window.member = Some(member);
        }
    }

    /// Evicts the least recently active senders that are not members, if there are many. Returns true if it did. A
    /// member's window stays, because its old datagrams would be accepted again without one.
    pub(super) fn prune(&mut self, is_member: impl Fn(&NodeId) -> bool) -> bool {
        let mut non_members: Vec<_> = self
            .windows
            .iter()
            .filter(|(_, window)| !window.member.as_ref().is_some_and(&is_member))
            .map(|(boot, window)| (window.used, *boot))
            .collect();
        if non_members.len() < 2 * KEPT_NON_MEMBERS {
            return false;
        }

        non_members.sort_unstable();
        for (_, boot) in non_members.iter().rev().skip(KEPT_NON_MEMBERS) {
            self.windows.remove(boot);
        }
        true
    }

    /// Returns the number of tracked senders.
    pub(super) fn stored_entries(&self) -> usize {
        self.windows.len()
    }

    /// Removes the least recently active sender if the table is full, and returns its boot id.
    fn evict_if_full(&mut self) -> Option<BootId> {
        if self.windows.len() < MAX_SENDERS {
            return None;
        }

        let (&boot, _) = self.windows.iter().min_by_key(|(_, window)| window.used)?;
        self.windows.remove(&boot);
        Some(boot)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    fn packet(boot: u64, number: u64) -> PacketId {
        PacketId {
            boot: BootId(u128::from(boot).to_be_bytes()),
            number,
        }
    }

    #[test]
    fn accepts_reordered_packets_only_within_window() {
        const SENDER: u64 = 1;
        let mut senders = ReplayWindows::default();
        assert_eq!(
            senders.check_and_mark(packet(SENDER, 5)),
            Freshness::UnknownSender
        );

        // The sender becomes known with its packet 5.
        senders.admit(packet(SENDER, 5));
        let receive =
            |senders: &mut ReplayWindows, number| senders.check_and_mark(packet(SENDER, number));
        assert_eq!(receive(&mut senders, 5), Freshness::Replayed);
        assert_eq!(
            receive(&mut senders, 4),
            Freshness::Replayed,
            "sent before its sender was known"
        );

        // The window moves forward, so that it begins at packet 6.
        assert_eq!(receive(&mut senders, 5 + WINDOW), Freshness::New);
        assert_eq!(
            receive(&mut senders, 6),
            Freshness::New,
            "the oldest in the window"
        );
        assert_eq!(receive(&mut senders, 6), Freshness::Replayed);

        // It moves again, and now begins at packet 8.
        assert_eq!(receive(&mut senders, 7 + WINDOW), Freshness::New);
        assert_eq!(
            receive(&mut senders, 7),
            Freshness::Replayed,
            "behind the window"
        );
        assert_eq!(receive(&mut senders, 8), Freshness::New);
    }

    #[test]
    fn evicts_least_recently_active_sender() {
        const FIRST: u64 = 10;
        const SECOND: u64 = 11;
        const THIRD: u64 = 12;
        const NEWCOMER: u64 = 1;
        const NEXT_NEWCOMER: u64 = 2;
        let mut senders = ReplayWindows::default();
        for boot in FIRST..FIRST + MAX_SENDERS as u64 {
            assert_eq!(
                senders.admit(packet(boot, 1)),
                None,
                "sender {boot} evicts nobody"
            );
        }

        // The table is full. Its first sender is active again, so the newcomers evict the second and third.
        assert_eq!(senders.check_and_mark(packet(FIRST, 2)), Freshness::New);
        assert_eq!(
            senders.admit(packet(NEWCOMER, 1)),
            Some(packet(SECOND, 1).boot)
        );
        assert_eq!(
            senders.admit(packet(NEXT_NEWCOMER, 1)),
            Some(packet(THIRD, 1).boot),
            "the newest sender is not evicted"
        );

        assert_eq!(senders.windows.len(), MAX_SENDERS);
        assert_eq!(senders.check_and_mark(packet(FIRST, 3)), Freshness::New);
        assert_eq!(
            senders.check_and_mark(packet(SECOND, 2)),
            Freshness::UnknownSender
        );
    }

    proptest! {
        #[test]
        fn packet_number_is_accepted_at_most_once(numbers in proptest::collection::vec(0..3 * WINDOW, 1..400)) {
            let mut senders = ReplayWindows::default();
            senders.admit(packet(1, 0));
            let mut seen = BTreeSet::from([0]);
            let mut highest = 0;

            for number in numbers {
                let is_new = senders.check_and_mark(packet(1, number)) == Freshness::New;
                let expected = !seen.contains(&number) && number + WINDOW > highest;
                prop_assert_eq!(is_new, expected, "number {} below {}", number, highest);

                if is_new {
                    seen.insert(number);
                    highest = highest.max(number);
                }
            }
        }
    }
}
