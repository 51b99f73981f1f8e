//! Holds the user events that this agent has sent, until they expire.

use chronik_core::node::Epoch;
use serde::{Deserialize, Serialize};

use super::{AnnouncedEvent, MAX_RENEWAL_MS, RETENTION_MS, UserEvent};

/// With short names and payloads, this many fill about half of [`MAX_TAG_BYTES`].
const MAX_EVENTS: usize = 32;
/// A quarter of a member's record.
const MAX_TAG_BYTES: usize = 4096;
/// Time until the first renewal of the tag. The intervals then double, because every member verifies each version.
const MIN_RENEWAL_MS: u64 = 5_000;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Outbox {
    last_ltime: u64,
    /// The oldest comes first.
    events: Vec<SentEvent>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct SentEvent {
    sent_ms: u64,
    event: UserEvent,
}

/// A value of the tag, and the time for which its ages hold.
pub(crate) struct Announcement {
    pub(crate) tag: String,
    pub(crate) renew_after_ms: u64,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "an agent can send {MAX_EVENTS} events, of {MAX_TAG_BYTES} bytes in all, within five minutes: \
     try again in {retry_after_s} s"
)]
pub(crate) struct OutboxFull {
    pub(crate) retry_after_s: u64,
}

impl Outbox {
    /// Adds an event that follows the received one with the logical time `seen_ltime`.
    pub(crate) fn add(
        &mut self,
        name: String,
        payload: String,
        seen_ltime: u64,
        now_ms: u64,
    ) -> Result<UserEvent, OutboxFull> {
        self.expire(now_ms);

        // The wall clock keeps the times rising if the stored one is lost. The limit keeps a peer from using them up.
        let floor = seen_ltime.max(now_ms).min(Epoch::LAST.0);
        let event = UserEvent {
            name,
            payload,
            ltime: self.last_ltime.max(floor).saturating_add(1),
        };
        let mut events = self.events.clone();
        events.push(SentEvent {
            sent_ms: now_ms,
            event: event.clone(),
        });

        let last_to_expire = (0..events.len()).rfind(|first| !fits(&events[*first..], now_ms));
        if let Some(position) = last_to_expire {
            let wait_ms = events[position].sent_ms + RETENTION_MS - now_ms;
            return Err(OutboxFull {
                retry_after_s: wait_ms.div_ceil(1000),
            });
        }

        self.last_ltime = event.ltime;
        self.events = events;
        Ok(event)
    }

    /// Blanks an event, so that no member runs it any more. The tag still shows that this host has tried to send one.
    pub(crate) fn withdraw(&mut self, ltime: u64) {
        if let Some(sent) = self.events.iter_mut().find(|it| it.event.ltime == ltime) {
            sent.event.name.clear();
            sent.event.payload.clear();
        }
    }

    /// Drops the expired events, and returns the tag for the others.
    pub(crate) fn announce(&mut self, now_ms: u64) -> Option<Announcement> {
        self.expire(now_ms);

        let quiet_ms = now_ms - self.events.last()?.sent_ms;
        let until_expiry_ms = self.events.first()?.sent_ms + RETENTION_MS - now_ms;
        let renew_after_ms = quiet_ms
            .clamp(MIN_RENEWAL_MS, MAX_RENEWAL_MS)
            .min(until_expiry_ms);
        Some(Announcement {
            tag: encode(&self.events, now_ms + renew_after_ms),
            renew_after_ms,
        })
    }

    fn expire(&mut self, now_ms: u64) {
        // The clock may have been set back while the agent was stopped.
        for sent in &mut self.events {
            sent.sent_ms = sent.sent_ms.min(now_ms);
        }
        self.events
            .retain(|sent| now_ms - sent.sent_ms < RETENTION_MS);
    }
}

/// Returns true if `events` stay within the limits, even once their ages have the most digits.
fn fits(events: &[SentEvent], now_ms: u64) -> bool {
    events.len() <= MAX_EVENTS && encode(events, now_ms + RETENTION_MS).len() <= MAX_TAG_BYTES
}

fn encode(events: &[SentEvent], renewal_ms: u64) -> String {
    let mut announced = Vec::new();
    for sent in events {
        let max_age_s = (renewal_ms - sent.sent_ms).div_ceil(1000);
        announced.push(AnnouncedEvent {
            event: sent.event.clone(),
            max_age_s: max_age_s.try_into().unwrap_or(u32::MAX),
        });
    }
    serde_json::to_string(&announced).expect("texts and numbers serialise infallibly")
}
