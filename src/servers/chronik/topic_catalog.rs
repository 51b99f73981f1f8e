//! Writes the topics that a Chronik server must know before it starts.
//!
//! Chronik never sends a new server the existing assignments, and only the server that created a topic keeps it across a
//! restart. At a producer's first request, any other would create the topic again with other leaders, and all servers would
//! adopt those and stop serving their messages. No request sets an assignment, so they are written as a further segment of
//! the metadata log, in the format of Chronik 2.10.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

use serde_json::{Value, json};

use super::partitions::Partition;

const SEGMENTS: &str = "metadata_wal/__chronik_metadata/0";
/// How the versions that read this format begin.
pub(super) const VERSION: &str = "2.10.";
const LOG_NAME: &str = "__chronik_metadata";
/// The magic number, the record version and the flags.
const RECORD_START: [u8; 4] = [0x7e, 0xca, 2, 0];
/// Chronik's default.
const SEGMENT_BYTES: u64 = 1 << 30;

/// A voter's response to the request for its partitions.
#[derive(Debug, Clone)]
pub(super) enum CatalogReply {
    Listed(Vec<Partition>),
    /// The voter is running, but the request failed, for example because it has another API key.
    Withheld(String),
    /// The voter does not answer at its address.
    Absent(String),
}

/// Returns the partitions that a starting server must know, given the reply of each voter.
///
/// # Errors
/// Says why the server must wait. A new one always needs a list. A member waits for one only while a majority runs
/// without it, so that the wait cannot keep a cluster down.
pub(super) fn collect(replies: Vec<CatalogReply>, is_member: bool) -> Result<Vec<Partition>, String> {
    let (voters, mut lists, mut withheld, mut absent) = (replies.len(), Vec::new(), Vec::new(), Vec::new());
    for reply in replies {
        match reply {
            CatalogReply::Listed(partitions) => lists.push(partitions),
            CatalogReply::Withheld(error) => withheld.push(error),
            CatalogReply::Absent(error) => absent.push(error),
        }
    }
    let must_wait = if is_member { withheld.len() > voters / 2 } else { voters > 1 };
    if !lists.is_empty() || !must_wait {
        return Ok(lists.into_iter().flatten().collect());
    }
    let (errors, fix) = if withheld.is_empty() {
        (absent, "start a voter, and make its API port reachable from this host")
    } else {
        (withheld, "give this host the same admin API key as the running servers")
    };
    Err(format!(
        "the server could lose messages if it started without the topics, and no voter lists them: {fix} ({})",
        errors.join("; ")
    ))
}

/// Returns the path of a new last segment. Chronik replays it after the others, and appends to yet another.
pub(super) fn next_segment(data_dir: &Path) -> io::Result<PathBuf> {
    let (dir, mut next) = (data_dir.join(SEGMENTS), 0);
    for entry in if dir.try_exists()? { Some(fs::read_dir(&dir)?) } else { None }.into_iter().flatten() {
        let name = entry?.file_name();
        let number =
            name.to_str().and_then(|it| it.strip_prefix("wal_0_")?.strip_suffix(".log")?.parse().ok());
        next = next.max(number.map_or(0, |it: u64| it.saturating_add(1)));
    }
    Ok(dir.join(format!("wal_0_{next}.log")))
}

/// Returns a log that creates the topics of `partitions`, or `None` if there are none. The first leader that is listed for
/// a partition counts. Chronik does not report a topic's settings, so no retention is set.
pub(super) fn encode(partitions: &[Partition], timestamp: &str) -> Option<Vec<u8>> {
    let mut topics = BTreeMap::<&str, BTreeMap<u32, &Partition>>::new();
    for partition in partitions {
        let known =
            topics.entry(&partition.topic).or_default().entry(partition.partition).or_insert(partition);
        if known.leader.is_none() {
            *known = partition;
        }
    }
    let payloads = topics.iter().flat_map(|(name, partitions)| {
        let config = json!({
            "partition_count": partitions.keys().max().map_or(0, |last| last.saturating_add(1)),
            "replication_factor": partitions.values().map(|it| it.replicas.len().max(1)).max(),
            "retention_ms": null,
            "segment_bytes": SEGMENT_BYTES,
            "config": {},
        });
        let created = json!({"type": "TopicCreated", "name": name, "config": config});
        [created].into_iter().chain(partitions.values().filter_map(|it| assignment(it)))
    });
    let records = payloads.zip(0..).flat_map(|(payload, offset)| {
        let id = uuid::Builder::from_random_bytes(rand::random()).into_uuid();
        let event =
            json!({"event_id": id, "timestamp": timestamp, "version": 1, "created_by_node": 0, "payload": payload});
        record(event.to_string().as_bytes(), offset)
    });
    Some(records.collect()).filter(|log: &Vec<u8>| !log.is_empty())
}

fn assignment(Partition { topic, partition, leader, replicas }: &Partition) -> Option<Value> {
    let assignment = json!({
        "topic": topic,
        "partition": partition,
        "broker_id": (*leader)?,
        "is_leader": true,
        "replicas": replicas,
        "leader_id": leader,
    });
    Some(json!({"type": "PartitionAssigned", "assignment": assignment}))
}

/// Frames one event. All integers are little-endian, and the checksum covers everything but itself.
fn record(event: &[u8], offset: i64) -> Vec<u8> {
    let length =
        |bytes: &[u8]| u32::try_from(bytes.len()).expect("a reply is shorter than 4 GB").to_le_bytes();
    let (partition, count) = (0_i32, 1_i32);
    let body = [
        &length(LOG_NAME.as_bytes())[..2],
        LOG_NAME.as_bytes(),
        &partition.to_le_bytes(),
        &length(event),
        event,
        &offset.to_le_bytes(),
        &offset.to_le_bytes(),
        &count.to_le_bytes(),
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
    fn member_waits_for_the_topics_only_while_a_majority_runs() {
        let (listed, withheld, absent) = (
            CatalogReply::Listed(Vec::new()),
            CatalogReply::Withheld(String::new()),
            CatalogReply::Absent(String::new()),
        );
        for (others, member_starts, newcomer_starts) in [
            ([&listed, &withheld], true, true),
            ([&withheld, &withheld], false, false),
            ([&withheld, &absent], true, false),
            ([&absent, &absent], true, false),
        ] {
            let replies = || others.into_iter().chain([&absent]).cloned().collect();
            let starts = [true, false].map(|is_member| collect(replies(), is_member).is_ok());
            assert_eq!(starts, [member_starts, newcomer_starts], "{others:?}");
        }
    }

    /// Returns the events in a log, after checking each record's checksum.
    fn events(log: &[u8]) -> Vec<Value> {
        let mut events = Vec::new();
        let mut rest = log;
        while !rest.is_empty() {
            let number = |at: usize| u32::from_le_bytes(rest[at..at + 4].try_into().unwrap());
            let end = 12 + number(4) as usize;
            assert_eq!(number(8), crc32fast::hash(&[&rest[..8], &rest[12..end]].concat()));
            events.push(serde_json::from_slice(&rest[22 + LOG_NAME.len()..end - 20]).unwrap());
            rest = &rest[end..];
        }
        events
    }

    #[test]
    fn segment_has_the_released_format() {
        let fixture = "/tests/golden/state/auxiliary-files/chronik-segment-1/wal_0_0.log";
        let released = fs::read(format!("{}{fixture}", env!("CARGO_MANIFEST_DIR"))).unwrap();
        let released_events = events(&released);
        let listed = |partition, replicas: [u64; 3]| Partition {
            topic: "events".to_owned(),
            partition,
            leader: Some(replicas[0]),
            replicas: replicas.to_vec(),
        };
        let partitions = [listed(0, [1, 2, 3]), listed(1, [2, 1, 3]), listed(2, [3, 1, 2])];
        let log = encode(&partitions, released_events[0]["timestamp"].as_str().unwrap()).unwrap();

        // Only the events' ids are random.
        let mut with_released_ids = Vec::new();
        for (offset, mut event) in events(&log).into_iter().enumerate() {
            event["event_id"] = released_events[offset]["event_id"].clone();
            with_released_ids.extend(record(event.to_string().as_bytes(), offset.try_into().unwrap()));
        }
        assert_eq!(with_released_ids, released);
    }

    #[test]
    fn log_creates_each_topic_once_with_every_known_leader() {
        let listed =
            |partition, leader| Partition { topic: "a\"b".to_owned(), partition, leader, replicas: vec![] };
        let partitions = [listed(0, None), listed(3, None), listed(0, Some(2)), listed(0, Some(1))];
        let log = encode(&partitions, "2026-01-01T00:00:00Z").unwrap();
        let payloads: Vec<_> = events(&log).iter().map(|event| event["payload"].clone()).collect();
        let [created, assigned] = &payloads[..] else { panic!("{payloads:?}") };
        assert_eq!((&created["name"], &created["config"]["partition_count"]), (&json!("a\"b"), &json!(4)));
        assert_eq!(assigned["assignment"]["leader_id"], 2);
        assert_eq!(encode(&[], ""), None);
    }
}
