//! Reads the catalog from Chronik 2.10's metadata log, and encodes the segment that restores it.
//!
//! Chronik replays the segments in the order of their numbers, and then appends to a new one. Its own segments hold only what
//! was requested through that server.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
    time::SystemTime,
};

use serde_json::{Value, json};

use super::{
    catalog::{Assignment, Catalog, Layout, Topic},
    segment::{self, AgentFields, Event, Events},
};

const SEGMENTS: &str = "metadata_wal/__chronik_metadata/0";
/// The version of the agent's segment. Version 1 has no [`AgentFields`], and release 0.5.0 added one at every start.
const FORMAT_VERSION: u32 = 2;
/// Chronik's default.
const SEGMENT_BYTES: u64 = 1 << 30;
/// The events that a later creation of their topic resets.
const OFFSET_EVENTS: [&str; 2] = ["HighWatermarkUpdated", "LogStartOffsetUpdated"];

/// What the log held before the server started, apart from the catalog.
#[derive(Debug, Default)]
pub(super) struct MetadataLog {
    agent_segments: Vec<PathBuf>,
    /// What the server's own segments say about each topic.
    own: BTreeMap<String, OwnTopic>,
    /// For each deleted topic, a time at which the local server was without it.
    absent_at: BTreeMap<String, SystemTime>,
}

#[derive(Debug, Default)]
struct OwnTopic {
    /// The settings, if the topic was created through this server.
    config: Option<Value>,
    /// The number of partitions that a replay gives it.
    count: u32,
    /// The latest event about each offset and archived file, with its position in the log.
    progress: BTreeMap<String, (usize, Value)>,
}

/// A change to the topics.
enum TopicChange<'a> {
    Created {
        name: &'a str,
        count: u32,
    },
    Assigned {
        name: &'a str,
        partition: u32,
        assignment: Assignment,
    },
    Deleted {
        name: &'a str,
    },
}

impl MetadataLog {
    /// Reads the log in the data directory `dir`. It has three kinds of segments:
    ///
    /// - The agent's, since format version 2. Each holds the whole catalog, so only the last one counts.
    /// - The agent's, in format version 1. They contribute changes to the topics.
    /// - The server's own. They contribute changes too, and are also recorded in `own`.
    pub(super) fn replay_segments(
        dir: &Path,
        me: u16,
        voters: &[u16],
    ) -> io::Result<(Self, Catalog)> {
        let mut log = Self::default();
        let mut stored_catalog = Vec::new();
        let mut changes = Vec::new();
        let mut position = 0;

        for (_, path) in segments(dir)? {
            let bytes = fs::read(&path)?;
            let is_from_agent = is_agent_segment(&bytes);
            if is_from_agent {
                log.agent_segments.push(path);
            }

            if holds_whole_catalog(&bytes) {
                stored_catalog = Events::new(&bytes).collect();
                continue;
            }

            for event in Events::new(&bytes) {
                position += 1;
                if !is_from_agent {
                    log.record_own(&event.payload, position);
                }
                if TopicChange::of(&event.payload).is_some() {
                    changes.push(event);
                }
            }
        }

        let catalog = log.build_catalog(&stored_catalog, &changes, me, voters);
        Ok((log, catalog))
    }

    /// Returns the segments that `exec` has written.
    pub(super) fn agent_segments(&self) -> &[PathBuf] {
        &self.agent_segments
    }

    /// Returns true if the server's own segments create this topic.
    pub(super) fn creates(&self, name: &str) -> bool {
        self.own.get(name).is_some_and(|topic| topic.count > 0)
    }

    /// Returns true if a log that was last written at `written_at` belongs to a later topic than the deleted one.
    pub(super) fn is_created_again(&self, name: &str, written_at: SystemTime) -> bool {
        self.absent_at
            .get(name)
            .is_some_and(|absent_at| written_at > *absent_at)
    }

    /// Returns the segment that turns the result of the server's own segments into `catalog`, as of the time
    /// `listed_at`. Only creations and deletions carry the agent's fields, from which `read` rebuilds the catalog. Node
    /// id 0 marks the events as the agent's.
    pub(super) fn encode(&self, catalog: &Catalog, listed_at: SystemTime) -> Vec<u8> {
        let timestamp = humantime::format_rfc3339_nanos(listed_at).to_string();
        let mut events = Vec::new();

        for (name, topic) in &catalog.topics {
            let mut fields = AgentFields {
                version: FORMAT_VERSION,
                ..AgentFields::default()
            };
            let payloads = match topic {
                Topic::Live { layout, is_shared } => {
                    fields.is_shared = *is_shared;
                    self.restore(name, layout)
                }
                Topic::Deleted { unaware } => {
                    fields.unaware = unaware.iter().copied().collect();
                    vec![deletion(name)]
                }
            };

            for payload in payloads {
                let is_about_topic = matches!(
                    payload["type"].as_str(),
                    Some("TopicCreated" | "TopicDeleted")
                );
                let agent = if is_about_topic {
                    Some(fields.clone())
                } else {
                    None
                };
                events.push(Event {
                    agent,
                    created_by_node: 0,
                    event_id: uuid::Builder::from_random_bytes(rand::random()).into_uuid(),
                    payload,
                    timestamp: timestamp.clone(),
                    version: 1,
                });
            }
        }
        segment::encode(&events)
    }

    /// Returns the events that give the topic `name` this `layout` when Chronik replays them after its own segments.
    fn restore(&self, name: &str, layout: &Layout) -> Vec<Value> {
        let own = self.own.get(name);
        let mut payloads = Vec::new();

        // Replaying a creation never lowers the number of partitions, so a topic that must shrink is deleted first.
        let must_shrink = own.is_some_and(|own| own.count > layout.count);
        if must_shrink {
            payloads.push(deletion(name));
        }

        // Chronik does not report a topic's settings, so only their creator keeps them.
        let replication_factor = layout
            .assignments
            .values()
            .map(|assignment| assignment.replicas.len())
            .max()
            .unwrap_or(1);
        let defaults = json!({
            "replication_factor": replication_factor,
            "retention_ms": null,
            "segment_bytes": SEGMENT_BYTES,
            "config": {},
        });
        let mut config = own.and_then(|own| own.config.clone()).unwrap_or(defaults);
        config["partition_count"] = layout.count.into();
        payloads.push(json!({"type": "TopicCreated", "name": name, "config": config}));

        for (partition, Assignment { leader, replicas }) in &layout.assignments {
            let assignment = json!({
                "topic": name,
                "partition": partition,
                "broker_id": leader,
                "is_leader": true,
                "replicas": replicas,
                "leader_id": leader,
            });
            payloads.push(json!({"type": "PartitionAssigned", "assignment": assignment}));
        }

        // Repeat the server's own events that the ones above undo. A creation resets the partitions' offsets, and a
        // deletion also drops the consumers' offsets and the archived files.
        let mut progress = Vec::from_iter(own.iter().flat_map(|own| own.progress.values()));
        progress.sort_by_key(|(position, _)| *position);
        for (_, payload) in progress {
            let is_offset = OFFSET_EVENTS.iter().any(|kind| payload["type"] == *kind);
            if must_shrink || is_offset {
                payloads.push(payload.clone());
            }
        }
        payloads
    }

    /// Applies an event from one of the server's own segments to what is known about its topic.
    fn record_own(&mut self, payload: &Value, position: usize) {
        match TopicChange::of(payload) {
            Some(TopicChange::Created { name, count }) => {
                let own = self.own.entry(name.to_owned()).or_default();
                own.config = Some(payload["config"].clone());
                own.count = own.count.max(count);
            }
            Some(TopicChange::Assigned {
                name, partition, ..
            }) => {
                let own = self.own.entry(name.to_owned()).or_default();
                own.count = own.count.max(partition.saturating_add(1));
            }
            Some(TopicChange::Deleted { name }) => {
                self.own.remove(name);
            }
            None => self.record_progress(payload, position),
        }
    }

    /// Keeps an event about an offset or an archived file, in place of an earlier one about the same subject.
    fn record_progress(&mut self, payload: &Value, position: usize) {
        let subject = payload
            .get("offset")
            .or(payload.get("metadata"))
            .unwrap_or(payload);
        let Some(name) = subject["topic"].as_str() else {
            return;
        };

        let key = json!([
            payload["type"],
            subject["partition"],
            subject["group_id"],
            subject["segment_id"]
        ]);
        let own = self.own.entry(name.to_owned()).or_default();
        own.progress
            .insert(key.to_string(), (position, payload.clone()));
    }

    /// Applies the `changes` in the other segments to the `stored` catalog, unless it already reflects them.
    ///
    /// Also records in `absent_at` when the local server, node `me`, was without each deleted topic. All `voters` count
    /// as unaware of a deletion that is found among the `changes`.
    fn build_catalog(
        &mut self,
        stored: &[Event],
        changes: &[Event],
        me: u16,
        voters: &[u16],
    ) -> Catalog {
        let mut catalog = Catalog::default();
        for event in stored {
            let fields = event.agent.clone().unwrap_or_default();
            apply(
                &mut catalog,
                &event.payload,
                fields.is_shared,
                &fields.unaware,
            );
        }

        // When the catalog was stored, the local server was without each topic whose deletion it had seen.
        let listed_at = stored.first().and_then(event_time);
        if let Some(listed_at) = listed_at {
            for (name, topic) in &catalog.topics {
                if let Topic::Deleted { unaware } = topic
                    && !unaware.contains(&me)
                {
                    self.absent_at.insert(name.clone(), listed_at);
                }
            }
        }

        let stored_topics = BTreeSet::from_iter(catalog.topics.keys().cloned());
        for event in changes {
            let Some(change) = TopicChange::of(&event.payload) else {
                continue;
            };
            let changed_at = event_time(event);
            let predates_catalog = changed_at
                .zip(listed_at)
                .is_some_and(|(changed_at, listed_at)| changed_at < listed_at);
            if predates_catalog && stored_topics.contains(change.name()) {
                continue;
            }

            if let TopicChange::Deleted { name } = change
                && let Some(changed_at) = changed_at
            {
                self.absent_at.insert(name.to_owned(), changed_at);
            }

            // Release 0.5.0 of the agent wrote its events with node id 0, and copied their topics from the other
            // voters. Such a topic is therefore shared, unless the local server created it itself.
            let is_from_agent = event.created_by_node == 0;
            let is_shared = is_from_agent && !self.creates(change.name());
            apply(&mut catalog, &event.payload, is_shared, voters);
        }
        catalog
    }
}

/// Applies one event as Chronik's replay does.
///
/// `is_shared` is used only if the event creates a topic that is not live yet, and `unaware` only if it deletes one.
fn apply(catalog: &mut Catalog, payload: &Value, is_shared: bool, unaware: &[u16]) {
    let Some(change) = TopicChange::of(payload) else {
        return;
    };
    let name = change.name().to_owned();

    match change {
        TopicChange::Created { count, .. } => {
            if let Some(Topic::Live { layout, .. }) = catalog.topics.get_mut(&name) {
                layout.count = layout.count.max(count);
                return;
            }
            let layout = Layout {
                count,
                ..Layout::default()
            };
            catalog
                .topics
                .insert(name, Topic::Live { layout, is_shared });
        }
        TopicChange::Assigned {
            partition,
            assignment,
            ..
        } => {
            if let Some(Topic::Live { layout, .. }) = catalog.topics.get_mut(&name) {
                layout.add(partition, Some(assignment.leader), &assignment.replicas);
            }
        }
        TopicChange::Deleted { .. } => {
            let unaware = unaware.iter().copied().collect();
            catalog.topics.insert(name, Topic::Deleted { unaware });
        }
    }
}

fn event_time(event: &Event) -> Option<SystemTime> {
    humantime::parse_rfc3339(&event.timestamp).ok()
}

impl<'a> TopicChange<'a> {
    /// Parses an event's payload. Returns `None` if the event does not change a topic, or lacks a field. An update
    /// counts as a creation.
    fn of(payload: &'a Value) -> Option<Self> {
        let number = |value: &Value| u32::try_from(value.as_u64()?).ok();

        match payload["type"].as_str()? {
            "TopicCreated" | "TopicUpdated" => {
                let count = number(&payload["config"]["partition_count"])?;
                Some(Self::Created {
                    name: payload["name"].as_str()?,
                    count,
                })
            }
            "TopicDeleted" => Some(Self::Deleted {
                name: payload["name"].as_str()?,
            }),
            "PartitionAssigned" => {
                let fields = &payload["assignment"];
                let assignment = Assignment {
                    leader: u16::try_from(fields["leader_id"].as_u64()?).ok()?,
                    replicas: serde_json::from_value(fields["replicas"].clone()).ok()?,
                };
                let partition = number(&fields["partition"])?;
                Some(Self::Assigned {
                    name: fields["topic"].as_str()?,
                    partition,
                    assignment,
                })
            }
            _ => None,
        }
    }

    fn name(&self) -> &'a str {
        let (Self::Created { name, .. } | Self::Assigned { name, .. } | Self::Deleted { name }) =
            self;
        name
    }
}

fn deletion(name: &str) -> Value {
    json!({"type": "TopicDeleted", "name": name})
}

/// Returns true if `exec` wrote this segment: it begins with an event about a topic, and no event has a node id.
/// Chronik's own transactions have no node id either, but its events about topics always do.
fn is_agent_segment(bytes: &[u8]) -> bool {
    let begins_with_topic = Events::new(bytes)
        .next()
        .is_some_and(|first| TopicChange::of(&first.payload).is_some());
    begins_with_topic && Events::new(bytes).all(|event| event.created_by_node == 0)
}

/// Returns true for an agent's segment of format version 2 or later, which begins with an event that has [`AgentFields`].
fn holds_whole_catalog(bytes: &[u8]) -> bool {
    Events::new(bytes)
        .next()
        .is_some_and(|first| first.agent.is_some())
}

pub(super) fn has_agent_segment(dir: &Path) -> bool {
    let segments = segments(dir).unwrap_or_default();
    segments
        .iter()
        .rev()
        .any(|(_, path)| fs::read(path).is_ok_and(|bytes| is_agent_segment(&bytes)))
}

/// Returns the path of a new last segment.
pub(super) fn next_segment(dir: &Path) -> io::Result<PathBuf> {
    let next = segments(dir)?
        .last()
        .map_or(0, |(number, _)| number.saturating_add(1));
    Ok(dir.join(SEGMENTS).join(format!("wal_0_{next}.log")))
}

/// Returns the path for a segment that is first written while the server runs. Chronik replays it, and never gives this name
/// to one of its own.
pub(super) fn first_segment(dir: &Path) -> PathBuf {
    dir.join(SEGMENTS).join("wal_0_00.log")
}

/// Lists the segments with their numbers, in the order of the replay.
fn segments(dir: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    let dir = dir.join(SEGMENTS);
    if !dir.try_exists()? {
        return Ok(Vec::new());
    }

    let mut segments = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let number = name
            .strip_prefix("wal_0_")
            .and_then(|rest| rest.strip_suffix(".log")?.parse().ok());
        if let Some(number) = number {
            segments.push((number, path));
        }
    }
    segments.sort();
    Ok(segments)
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    const FIXTURES: &str = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../tests/golden/state/auxiliary-files"
    );
    const VOTERS: [u16; 3] = [1, 2, 3];

    #[test]
    fn segments_of_both_versions_open() {
        let events = Topic::Live {
            layout: layout(&[[1, 2, 3], [2, 1, 3], [3, 1, 2]]),
            is_shared: true,
        };
        let old = Topic::Deleted {
            unaware: [3].into(),
        };

        for (fixture, topics) in [
            ("chronik-segment-1", vec![("events", events.clone())]),
            ("chronik-segment-2", vec![("events", events), ("old", old)]),
        ] {
            let dir = tempfile::tempdir().unwrap();
            append(
                dir.path(),
                &fs::read(format!("{FIXTURES}/{fixture}/wal_0_0.log")).unwrap(),
            );

            let (log, catalog) = MetadataLog::replay_segments(dir.path(), 1, &VOTERS).unwrap();
            assert_eq!(log.agent_segments().len(), 1);
            assert_eq!(
                catalog.topics,
                topics
                    .into_iter()
                    .map(|(name, it)| (name.to_owned(), it))
                    .collect()
            );
        }
    }

    #[test]
    fn own_events_count_only_if_they_are_newer_than_the_stored_topics() {
        for (created_at, is_deleted) in [(10, true), (30, false)] {
            let dir = tempfile::tempdir().unwrap();
            let mut stored = Catalog::default();
            stored.topics.insert(
                "events".to_owned(),
                Topic::Deleted {
                    unaware: BTreeSet::new(),
                },
            );
            append(
                dir.path(),
                &MetadataLog::default().encode(&stored, time(20)),
            );
            append(
                dir.path(),
                &own_segment(created_at, [created("events", 2), created("brief", 1)]),
            );

            let (log, catalog) = MetadataLog::replay_segments(dir.path(), 1, &VOTERS).unwrap();
            assert_eq!(
                log.agent_segments().len(),
                1,
                "the server's segment is never removed"
            );
            assert_eq!(catalog.is_deleted("events"), is_deleted);
            assert!(catalog.knows("brief") && !catalog.is_deleted("brief"));
        }
    }

    #[test]
    fn messages_after_a_deletion_are_a_new_topic_unless_the_server_missed_it() {
        for (unaware, written_at, is_new) in [(3, 30, true), (3, 10, false), (1, 30, false)] {
            let dir = tempfile::tempdir().unwrap();
            let mut stored = Catalog::default();
            stored.topics.insert(
                "events".to_owned(),
                Topic::Deleted {
                    unaware: [unaware].into(),
                },
            );
            append(
                dir.path(),
                &MetadataLog::default().encode(&stored, time(20)),
            );

            let (log, _) = MetadataLog::replay_segments(dir.path(), 1, &VOTERS).unwrap();
            assert_eq!(
                log.is_created_again("events", time(written_at)),
                is_new,
                "{unaware}, {written_at}"
            );
        }
    }

    #[test]
    fn restored_topic_keeps_its_settings_and_offsets() {
        let watermark = |offset: u64| json!({"type": "HighWatermarkUpdated", "topic": "events", "partition": 0, "new_watermark": offset});
        let commit = json!({"type": "OffsetCommitted", "offset": {"topic": "events", "partition": 0, "group_id": "g"}});
        let dir = tempfile::tempdir().unwrap();
        append(
            dir.path(),
            &own_segment(
                10,
                [
                    created("events", 2),
                    watermark(4),
                    commit.clone(),
                    watermark(9),
                ],
            ),
        );
        let (log, _) = MetadataLog::replay_segments(dir.path(), 1, &VOTERS).unwrap();

        let restore = |count| {
            log.restore(
                "events",
                &Layout {
                    count,
                    ..Layout::default()
                },
            )
        };
        assert_eq!(restore(3), [created("events", 3), watermark(9)]);
        assert_eq!(
            restore(1),
            [
                deletion("events"),
                created("events", 1),
                commit,
                watermark(9)
            ]
        );
    }

    fn layout(replicas: &[[u16; 3]]) -> Layout {
        let mut layout = Layout::default();
        for (partition, replicas) in (0..).zip(replicas) {
            layout.add(partition, Some(replicas[0]), replicas);
        }
        layout
    }

    fn created(name: &str, count: u32) -> Value {
        json!({"type": "TopicCreated", "name": name, "config": {"partition_count": count, "retention_ms": 5}})
    }

    fn time(seconds: u64) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(seconds)
    }

    fn own_segment<const N: usize>(seconds: u64, payloads: [Value; N]) -> Vec<u8> {
        let timestamp = humantime::format_rfc3339(time(seconds)).to_string();
        segment::encode(&payloads.map(|payload| Event {
            agent: None,
            created_by_node: 1,
            event_id: uuid::Uuid::nil(),
            payload,
            timestamp: timestamp.clone(),
            version: 1,
        }))
    }

    fn append(dir: &Path, segment: &[u8]) {
        fs::create_dir_all(dir.join(SEGMENTS)).unwrap();
        fs::write(next_segment(dir).unwrap(), segment).unwrap();
    }
}
