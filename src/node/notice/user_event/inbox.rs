//! Decides which of the user events in the members' records are new to this agent.
//!
//! A cursor for each sender prevents repeats. A new member also skips the events from before it joined. An event is
//! later than that if the member has seen the sender's record without it, or if its announced age is low enough.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use chronik_core::{
    membership::{Member, Membership, ReservedTag},
    node::NodeId,
};
use serde::{Deserialize, Serialize};

use super::{AnnouncedEvent, MAX_RENEWAL_MS, RETENTION_MS, ReceivedEvent, check};

/// The age beyond which an event is ignored. A sender that is gone cannot withdraw its events.
const MAX_AGE: Duration = Duration::from_millis(RETENTION_MS + MAX_RENEWAL_MS);
/// Time for which a cursor outlasts its sender's tag, of which a peer may still have a copy.
const CURSOR_LIFETIME_MS: u64 = 3_600_000;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Inbox {
    /// True once this node has met another, in this run or an earlier one.
    has_joined: bool,
    cursors: BTreeMap<NodeId, Cursor>,
    /// The time at which this run first saw another member.
    #[serde(skip)]
    contact_at: Option<Instant>,
    /// While this node is new, the members whose records it has seen.
    #[serde(skip)]
    seen_as_newcomer: Option<BTreeSet<NodeId>>,
    #[serde(skip)]
    is_unsaved: bool,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct Cursor {
    /// The logical time of the last event that was delivered or skipped.
    ltime: u64,
    tag_seen_ms: u64,
}

impl Inbox {
    /// Returns the new events of the members other than `me`, in the order of their logical times.
    pub(crate) fn read(
        &mut self,
        membership: &Membership,
        me: NodeId,
        now: Instant,
        now_ms: u64,
    ) -> Vec<ReceivedEvent> {
        if membership.members.len() <= 1 {
            return Vec::new();
        }
        if !self.has_joined {
            self.has_joined = true;
            self.seen_as_newcomer = Some(BTreeSet::new());
            self.is_unsaved = true;
        }
        let contact_at = *self.contact_at.get_or_insert(now);
        let in_contact = now.saturating_duration_since(contact_at);

        let mut received = Vec::new();
        for member in membership.members.values() {
            if member.id != me {
                received.extend(self.read_member(member, in_contact, now, now_ms));
            }
        }
        received.sort_by_key(|received| received.event.ltime);

        // By now, all events from before this run have expired, whatever has happened to the clock.
        if in_contact > MAX_AGE {
            self.seen_as_newcomer = None;
            self.cursors
                .retain(|_, cursor| now_ms.abs_diff(cursor.tag_seen_ms) < CURSOR_LIFETIME_MS);
        }
        received
    }

    pub(crate) fn contact_at(&self) -> Option<Instant> {
        self.contact_at
    }

    /// Returns the highest logical time of the recent events.
    pub(crate) fn last_ltime(&self) -> u64 {
        let times = self.cursors.values().map(|cursor| cursor.ltime);
        times.max().unwrap_or_default()
    }

    /// Returns true if the inbox must be stored, which the caller then does.
    pub(crate) fn take_unsaved(&mut self) -> bool {
        std::mem::take(&mut self.is_unsaved)
    }

    fn read_member(
        &mut self,
        member: &Member,
        in_contact: Duration,
        now: Instant,
        now_ms: u64,
    ) -> Vec<ReceivedEvent> {
        let is_first_record = self.note_record(member);
        let Some(tag) = ReservedTag::Events.of(&member.tags) else {
            return Vec::new();
        };
        let announced: Vec<AnnouncedEvent> = serde_json::from_str(tag).unwrap_or_default();
        let absence = if member.status.is_active() {
            Duration::ZERO
        } else {
            now.saturating_duration_since(member.since)
        };

        let cursor = self.cursors.entry(member.id).or_default();
        cursor.tag_seen_ms = now_ms;

        let mut received = Vec::new();
        for AnnouncedEvent { event, max_age_s } in announced {
            if event.ltime <= cursor.ltime || check(&event.name, &event.payload).is_err() {
                continue;
            }

            let max_age = Duration::from_secs(max_age_s.into()) + absence;
            let may_precede_join = is_first_record && max_age > in_contact;
            // The cursor stays, because after a partition a fresh record can arrive before its owner counts as alive.
            if max_age > MAX_AGE && !may_precede_join {
                continue;
            }

            cursor.ltime = event.ltime;
            self.is_unsaved = true;
            if !may_precede_join {
                received.push(ReceivedEvent {
                    sender: member.id,
                    sender_name: member.name.clone(),
                    event,
                });
            }
        }
        received
    }

    /// Returns true if this node is new, and sees a record of `member` for the first time.
    fn note_record(&mut self, member: &Member) -> bool {
        let Some(seen) = &mut self.seen_as_newcomer else {
            return false;
        };
        if seen.contains(&member.id) {
            return false;
        }

        // Until its record arrives, a member has no tags and is named after its id.
        if member.tags.is_empty() && member.name.as_str() == member.id.to_string() {
            return false;
        }
        seen.insert(member.id)
    }
}
