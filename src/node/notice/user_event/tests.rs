//! Passes events from outboxes to an inbox, on simulated time.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use chronik_core::membership::{Member, MemberStatus, Membership, ReservedTag};

use super::{
    inbox::Inbox,
    outbox::{Outbox, OutboxFull},
    *,
};
use crate::http::fixture;

const DAY_MS: u64 = 86_400_000;
const RECEIVER: u8 = 1;
const SENDER: u8 = 2;
const OTHER_SENDER: u8 = 3;
// What a sender's clock shows at second 0. The receiver's shows `DAY_MS`.
const CLOCK_BEHIND: u64 = 0;
const CLOCK_AHEAD: u64 = 2 * DAY_MS;
const NOTHING: [&str; 0] = [];

/// The sender's gossip record repeats an event for minutes, so the second read sees `v1` again and must skip it.
#[test]
fn event_arrives_once_whatever_the_senders_clock_shows() {
    let same_clock_as_receiver = DAY_MS;

    for clock_ms in [CLOCK_BEHIND, same_clock_as_receiver, CLOCK_AHEAD] {
        let mut sender = Sender::new(SENDER, clock_ms);
        let mut receiver = Receiver::knowing(&mut sender);

        sender.send_at_second("v1", 1);

        assert_eq!(
            receiver.read_new_events_at_second([sender.record_at_second(1)], 1),
            ["v1"],
            "clock at {clock_ms} ms"
        );
        assert_eq!(
            receiver.read_new_events_at_second([sender.record_at_second(9)], 9),
            NOTHING,
            "clock at {clock_ms} ms"
        );
    }
}

#[test]
fn withdrawn_event_does_not_arrive() {
    let mut sender = Sender::new(SENDER, DAY_MS);
    let mut receiver = Receiver::knowing(&mut sender);
    let refused = sender.send_at_second("v1", 1);
    sender.outbox.withdraw(refused.ltime);
    sender.send_at_second("v2", 2);

    let payloads = receiver.read_new_events_at_second([sender.record_at_second(3)], 3);

    assert_eq!(payloads, ["v2"]);
}

#[test]
fn restarted_member_gets_only_what_it_has_missed() {
    let mut sender = Sender::new(SENDER, CLOCK_BEHIND);
    let mut receiver = Receiver::knowing(&mut sender);
    sender.send_at_second("v1", 1);
    receiver.read_new_events_at_second([sender.record_at_second(1)], 1);

    sender.send_at_second("v2", 2);
    // The receiver restarts from its stored inbox.
    let stored = serde_json::to_string(&receiver.inbox).unwrap();
    receiver.inbox = serde_json::from_str(&stored).unwrap();

    assert_eq!(
        receiver.read_new_events_at_second([sender.record_at_second(300)], 300),
        ["v2"]
    );
}

#[test]
fn new_member_that_meets_the_sender_late_gets_only_the_events_after_its_join() {
    let mut sender = Sender::new(SENDER, CLOCK_AHEAD);
    let mut other_newcomer = Sender::new(OTHER_SENDER, CLOCK_BEHIND);
    let mut receiver = Receiver::new();

    sender.send_at_second("before", 0);
    // The receiver joins at second 1, when it first sees another member.
    receiver.read_new_events_at_second([other_newcomer.record_at_second(1)], 1);
    sender.send_at_second("after", 30);

    assert_eq!(
        receiver.read_new_events_at_second([sender.record_at_second(40)], 42),
        ["after"]
    );
}

/// Until a member's metadata arrives, it is listed with no tags and with its id as its name. That placeholder does not
/// show that the member had sent no events, so an event in its full record is not necessarily new.
#[test]
fn event_from_before_the_join_is_skipped_although_the_senders_metadata_arrives_late() {
    let mut sender = Sender::new(SENDER, CLOCK_BEHIND);
    let mut placeholder = sender.record_at_second(0);
    Arc::make_mut(&mut placeholder.metadata).name = sender.id.to_string().parse().unwrap();
    let mut receiver = Receiver::new();

    sender.send_at_second("before", 0);
    // The receiver joins with this first read, after the event was sent.
    receiver.read_new_events_at_second([placeholder], 1);

    let full_record = sender.record_at_second(2);
    let delivered = receiver.read_new_events_at_second([full_record], 2);

    assert_eq!(delivered, NOTHING);
}

/// A sender that has left cannot withdraw its events, so the receiver ignores them once they are well past retention.
#[test]
fn events_of_a_departed_sender_expire() {
    let retention_s = RETENTION_MS / 1000;

    for (second, expected) in [(retention_s, vec!["v1"]), (retention_s + 100, vec![])] {
        let mut sender = Sender::new(SENDER, CLOCK_BEHIND);
        let mut receiver = Receiver::knowing(&mut sender);

        sender.send_at_second("v1", 0);
        let second_zero = receiver.start;
        let departed = Member {
            status: MemberStatus::Left,
            since: second_zero,
            ..sender.record_at_second(0)
        };

        assert_eq!(
            receiver.read_new_events_at_second([departed], second),
            expected,
            "second {second}"
        );
    }
}

#[test]
fn fresh_event_arrives_after_a_long_partition() {
    let mut sender = Sender::new(SENDER, CLOCK_BEHIND);
    let mut receiver = Receiver::knowing(&mut sender);

    let partition_began = receiver.start;
    let sent_s = 3 * RETENTION_MS / 1000;
    sender.send_at_second("v1", sent_s);

    // The time since a sender failed is added to its events' age, so this event looks expired at first.
    let still_failed = Member {
        status: MemberStatus::Failed,
        since: partition_began,
        ..sender.record_at_second(sent_s + 1)
    };
    let while_failed = receiver.read_new_events_at_second([still_failed], sent_s + 1);
    assert_eq!(while_failed, NOTHING);

    let alive_again = Member {
        status: MemberStatus::Alive,
        ..sender.record_at_second(sent_s + 2)
    };
    let once_alive = receiver.read_new_events_at_second([alive_again], sent_s + 2);
    assert_eq!(once_alive, ["v1"]);
}

/// Events are ordered by their logical time (`ltime`), which exceeds that of every event their sender has seen.
#[test]
fn missed_events_of_two_senders_arrive_in_causal_order() {
    let mut behind = Sender::new(SENDER, CLOCK_BEHIND);
    let mut ahead = Sender::new(OTHER_SENDER, CLOCK_AHEAD);
    let mut receiver = Receiver::knowing(&mut behind);

    // `behind` sends v2 after it has seen v1, although its clock shows an earlier time.
    let v1 = ahead.send_at_second("v1", 100);
    behind.seen_ltime = v1.ltime;
    let v2 = behind.send_at_second("v2", 101);
    assert!(v2.ltime > v1.ltime);

    let records = [behind.record_at_second(102), ahead.record_at_second(102)];
    assert_eq!(
        receiver.read_new_events_at_second(records, 102),
        ["v1", "v2"]
    );
}

/// A sender announces its events in a gossip tag, whose JSON other releases must be able to read.
#[test]
fn tag_keeps_its_format_and_expires() {
    let mut outbox = Outbox::default();
    let seen_ltime = 0;
    let sent_ms = 1000;

    outbox
        .add("deploy".to_owned(), "a\nb".to_owned(), seen_ltime, sent_ms)
        .unwrap();

    let logical_time = sent_ms + 1;
    // The sender first renews the tag after five seconds, and states the age that the event will have then.
    let age_at_renewal_s = 5;
    assert_eq!(
        outbox.announce(sent_ms).unwrap().tag,
        format!(
            r#"[{{"name":"deploy","payload":"a\nb","ltime":{logical_time},"max_age_s":{age_at_renewal_s}}}]"#
        )
    );
    assert!(outbox.announce(sent_ms + RETENTION_MS).is_none());
}

/// The outbox limits both the number and the size of its events. It has room when the oldest expires.
#[test]
fn full_outbox_says_when_it_has_room() {
    // It holds 32 events or 4096 bytes, so with their names and JSON syntax only seven payloads of 512 bytes fit.
    for (payload, capacity) in [(String::new(), 32), ("x".repeat(512), 7)] {
        let mut outbox = Outbox::default();
        let seen_ltime = 0;
        let mut add = |now_ms| outbox.add("deploy".to_owned(), payload.clone(), seen_ltime, now_ms);

        for second in 0..capacity {
            add(second * 1000).unwrap();
        }

        // The oldest event was added at time 0, and is kept for five minutes.
        let oldest_expires_ms = 5 * 60 * 1000;
        assert_eq!(
            add(oldest_expires_ms - 200_000),
            Err(OutboxFull { retry_after_s: 200 }),
            "capacity {capacity}"
        );
        assert!(add(oldest_expires_ms).is_ok(), "capacity {capacity}");
    }
}

#[test]
fn invalid_event_of_a_peer_is_ignored() {
    let mut sender = Sender::new(SENDER, CLOCK_BEHIND);
    let mut receiver = Receiver::knowing(&mut sender);

    // A payload may not contain NUL.
    sender.send_at_second("a\0b", 1);
    sender.send_at_second("v2", 1);

    assert_eq!(
        receiver.read_new_events_at_second([sender.record_at_second(1)], 1),
        ["v2"]
    );
}

struct Sender {
    id: NodeId,
    clock_ms: u64,
    seen_ltime: u64,
    outbox: Outbox,
}

impl Sender {
    fn new(number: u8, clock_ms: u64) -> Self {
        Self {
            id: fixture::id(number),
            clock_ms,
            seen_ltime: 0,
            outbox: Outbox::default(),
        }
    }

    fn send_at_second(&mut self, payload: &str, second: u64) -> UserEvent {
        let now_ms = self.clock_ms + second * 1000;
        let name = "deploy".to_owned();
        let added = self
            .outbox
            .add(name, payload.to_owned(), self.seen_ltime, now_ms);
        added.unwrap()
    }

    fn record_at_second(&mut self, second: u64) -> Member {
        let mut member = fixture::snapshot(0).membership.members[&self.id].clone();
        member.status = MemberStatus::Alive;

        let tags = &mut Arc::make_mut(&mut member.metadata).tags;
        tags.clear();
        if let Some(announcement) = self.outbox.announce(self.clock_ms + second * 1000) {
            ReservedTag::Events.write(tags, Some(&announcement.tag));
        }
        member
    }
}

struct Receiver {
    start: Instant,
    inbox: Inbox,
}

impl Receiver {
    fn new() -> Self {
        Self {
            start: fixture::snapshot(0).taken,
            inbox: Inbox::default(),
        }
    }

    fn knowing(sender: &mut Sender) -> Self {
        let mut receiver = Self::new();
        receiver.read_new_events_at_second([sender.record_at_second(0)], 0);
        receiver
    }

    /// Returns the payloads of the new events.
    fn read_new_events_at_second(
        &mut self,
        others: impl IntoIterator<Item = Member>,
        second: u64,
    ) -> Vec<String> {
        let me = Sender::new(RECEIVER, 0).record_at_second(0);
        let members = others.into_iter().chain([me]);
        let membership = Membership {
            index: 0,
            members: members.map(|member| (member.id, member)).collect(),
        };

        let now = self.start + Duration::from_secs(second);
        let now_ms = DAY_MS + second * 1000;
        let received = self
            .inbox
            .read(&membership, fixture::id(RECEIVER), now, now_ms);
        received.into_iter().map(|one| one.event.payload).collect()
    }
}
