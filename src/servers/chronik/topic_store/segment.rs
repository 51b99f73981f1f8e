//! Reads and writes the records of a segment of Chronik 2.10's metadata log.

use serde::{Deserialize, Serialize};
use serde_json::Value;

const LOG_NAME: &str = "__chronik_metadata";
/// The magic number, the record version and the flags.
const RECORD_START: [u8; 4] = [0x7e, 0xca, 2, 0];
/// The start, the length and the checksum.
const HEADER_BYTES: usize = 12;
/// Two offsets and the number of events.
const TRAILER_BYTES: usize = 20;

/// One entry of the log. The fields are in the order in which release 0.5.0 wrote them.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Event {
    pub(super) event_id: uuid::Uuid,
    pub(super) timestamp: String,
    pub(super) version: u32,
    /// The node id of the server that wrote the event; 0 for `exec`, and for Chronik's transactions.
    pub(super) created_by_node: u64,
    pub(super) payload: Value,
    /// What `exec` knows beyond the payload. Chronik ignores it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) agent: Option<AgentFields>,
}

/// The fields that version 2 of the agent's segment adds to `TopicCreated` and `TopicDeleted`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct AgentFields {
    pub(super) version: u32,
    #[serde(default)]
    pub(super) is_shared: bool,
    #[serde(default)]
    pub(super) unaware: Vec<u16>,
}

/// The events of a segment. Like Chronik, it ends at a record that is cut off.
pub(super) struct Events<'a> {
    rest: &'a [u8],
}

impl<'a> Events<'a> {
    pub(super) fn new(segment: &'a [u8]) -> Self {
        Self { rest: segment }
    }

    /// Returns the next record's event, and moves past that record. Returns `None` at the end, and at a record that is
    /// cut off or has another format. The checksum is not verified.
    fn next_record(&mut self) -> Option<&'a [u8]> {
        let read_u32 = |at: usize| {
            let bytes = self.rest.get(at..at + 4)?.try_into().ok()?;
            usize::try_from(u32::from_le_bytes(bytes)).ok()
        };

        let magic_and_version = self.rest.get(..3)?;
        if magic_and_version != &RECORD_START[..3] {
            return None;
        }

        // The log's name with its length, and the partition, come before the event's length.
        let length_at = HEADER_BYTES + 2 + LOG_NAME.len() + 4;
        let start = length_at + 4;
        let end = start.checked_add(read_u32(length_at)?)?;
        let event = self.rest.get(start..end)?;

        self.rest = self.rest.get(end + TRAILER_BYTES..)?;
        Some(event)
    }
}

impl Iterator for Events<'_> {
    type Item = Event;

    fn next(&mut self) -> Option<Event> {
        loop {
            // Chronik also skips an event that it cannot parse.
            if let Ok(event) = serde_json::from_slice(self.next_record()?) {
                return Some(event);
            }
        }
    }
}

pub(super) fn encode(events: &[Event]) -> Vec<u8> {
    let mut segment = Vec::new();
    for (offset, event) in (0..).zip(events) {
        let json = serde_json::to_vec(event).expect("an event has only text keys");
        segment.extend(record(&json, offset));
    }
    segment
}

/// Frames one event. All integers are little-endian, and the checksum covers everything but itself.
fn record(event: &[u8], offset: i64) -> Vec<u8> {
    let length = |bytes: &[u8]| {
        u32::try_from(bytes.len())
            .expect("an event is shorter than 4 GB")
            .to_le_bytes()
    };
    let partition = 0_i32;
    let event_count = 1_i32;
    let body = [
        // The name's length has only 16 bits.
        &length(LOG_NAME.as_bytes())[..2],
        LOG_NAME.as_bytes(),
        &partition.to_le_bytes(),
        &length(event),
        event,
        &offset.to_le_bytes(),
        &offset.to_le_bytes(),
        &event_count.to_le_bytes(),
    ]
    .concat();

    let header = [RECORD_START, length(&body)].concat();
    let checksum = crc32fast::hash(&[&header[..], &body].concat());
    [&header[..], &checksum.to_le_bytes(), &body].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_have_the_released_format_and_end_where_one_is_cut_off() {
        let fixture = "/../../tests/golden/state/auxiliary-files/chronik-segment-1/wal_0_0.log";
        let released = std::fs::read(format!("{}{fixture}", env!("CARGO_MANIFEST_DIR"))).unwrap();

        let events = Vec::from_iter(Events::new(&released));
        assert_eq!(events.len(), 4);
        assert_eq!(encode(&events), released);
        assert_eq!(Events::new(&released[..released.len() - 1]).count(), 3);
    }
}
