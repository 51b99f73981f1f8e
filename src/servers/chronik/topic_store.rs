//! Stores the topics of Chronik 2.10, which does not. This module is the whole workaround.
//!
//! Only the server that created a topic keeps it across a restart. Any other deletes that topic's log as it starts, and at
//! a producer's first request creates the topic again with other leaders. No request sets an assignment, so `exec` keeps
//! the topics in one further segment of Chronik's metadata log, and rewrites it whenever they change.

mod catalog;
mod metadata_log;
#[cfg(test)]
mod model_check;
mod segment;

use std::{
    collections::BTreeMap,
    fs,
    io::{self, Write as _},
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use chronik_core::escape::shown;
use chronik_os::{
    atomic_file::{self, sync_dir},
    clock::{now, wall_time},
};
use chronik_rules::launch::{Obstacle, ObstacleKind};
use futures_util::future::join_all;
use tokio::time::sleep;

use self::{
    catalog::{Catalog, Lists, TopicList},
    metadata_log::MetadataLog,
};
use super::{
    admin_api::{AdminApi, STATUS_TIMEOUT, Status, pause_after},
    versions::Behaviour,
};
use crate::{
    driver::PROBE_TIMEOUT,
    launch::data_dir::{ARCHIVE_DIR, create_dir_inheriting_owner, parent_dir},
};

/// The directory that has one subdirectory of messages for each topic.
const MESSAGE_LOGS: &str = "wal";
/// Chronik's own logs, such as that of Raft, begin like this.
const INTERNAL_PREFIX: &str = "__";
/// The directory in the archive that receives the logs of deleted topics.
const DELETED_TOPICS: &str = "deleted-topics";
const SEGMENT_MODE: u32 = 0o644;
/// The shortest pause between two comparisons with the running servers.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A peer's list may take this long, plus three times as long as the local one took.
const PEER_TIMEOUT: Duration = Duration::from_secs(5);
/// The most topics that one message names.
const MAX_NAMES: usize = 5;

/// The topics of one data directory.
pub(super) struct TopicStore {
    local: AdminApi,
    /// The other voters, by node id. One without an address never answers.
    peers: BTreeMap<u16, Option<AdminApi>>,
    me: u16,
    dir: PathBuf,
    log: MetadataLog,
    catalog: Catalog,
    /// The file that is rewritten while the server runs.
    segment: PathBuf,
}

/// Returns true if `exec` has stored topics in `dir`.
pub(super) fn exists(dir: &Path) -> bool {
    metadata_log::has_agent_segment(dir)
}

impl TopicStore {
    /// Reads the stored topics, and updates them from the `lists` of the running voters. It writes nothing.
    ///
    /// # Errors
    /// Fails if the data cannot be read, or if the server would delete the messages of a topic that is not known to
    /// have been deleted.
    pub(super) fn open(
        local: AdminApi,
        peers: BTreeMap<u16, Option<AdminApi>>,
        dir: PathBuf,
        me: u16,
        lists: BTreeMap<u16, Status>,
    ) -> Result<Self, Obstacle> {
        let unreadable = |error| {
            ObstacleKind::Refused.because(format!(
                "cannot read the topics in {}: {error}",
                dir.display()
            ))
        };
        let mut voters: Vec<u16> = peers.keys().copied().collect();
        voters.push(me);
        let (log, mut catalog) =
            MetadataLog::replay_segments(&dir, me, &voters).map_err(unreadable)?;

        // A log that was written after its topic's deletion belongs to a new topic of the same name. The record of the
        // deletion is dropped, so that the topic counts as unknown unless a running voter lists it.
        let stored = stored_topics(&dir).map_err(unreadable)?;
        for (name, written_at) in &stored {
            if catalog.is_deleted(name) && log.is_created_again(name, *written_at) {
                catalog.topics.remove(name);
            }
        }

        let answers = lists
            .iter()
            .map(|(id, status)| (*id, topic_list(status)))
            .collect();
        let lists = Lists {
            me,
            voters,
            answers,
        };
        catalog.update(&lists);

        let unknown = Vec::from_iter(stored.keys().filter(|name| !catalog.knows(name)));
        if !unknown.is_empty() {
            return Err(unknown_topics(&dir, &unknown));
        }

        // If all other voters have answered, a deletion is forgotten once no list, no segment of the server and no
        // message log has the topic.
        catalog.prune(&lists, |name| {
            log.creates(name) || stored.contains_key(name)
        });
        Ok(Self {
            local,
            peers,
            me,
            segment: metadata_log::first_segment(&dir),
            dir,
            log,
            catalog,
        })
    }

    /// Makes the topics the last segment in `dir`, so that they override what the server has logged itself. First moves
    /// the logs of deleted topics to the archive, and adds a note about each to `notes`.
    pub(super) fn prepare_start(
        &mut self,
        dir: PathBuf,
        notes: &mut Vec<String>,
    ) -> io::Result<()> {
        self.segment = metadata_log::first_segment(&dir);
        self.dir = dir;
        let moved_topic_notes = self.set_deleted_topics_aside()?;
        notes.extend(moved_topic_notes);

        let bytes = self.log.encode(&self.catalog, wall_time());
        // An empty catalog needs no segment yet. Topics that appear later are written to `first_segment`, a name that
        // Chronik never uses.
        if !bytes.is_empty() {
            self.segment = metadata_log::next_segment(&self.dir)?;
            write_segment(&self.segment, &bytes)?;
        }

        // The agent's earlier segments are removed last. The new one supersedes them, so a crash at any point loses
        // nothing.
        for old in self.log.agent_segments() {
            fs::remove_file(old)?;
            sync_dir(parent_dir(old))?;
        }
        Ok(())
    }

    /// Keeps the segment up to date while the server runs. Returns only if that server's version is not known to forget
    /// its topics. A failure is printed as a warning, unless it repeats the previous one, and is retried in the next
    /// round.
    pub(super) async fn follow_server(mut self) {
        let version = self.wait_for_version().await;
        let forgets_topics =
            Behaviour::of(&version).is_some_and(|behaviour| behaviour.forgets_topics);
        if !forgets_topics {
            return;
        }

        let mut saved = self.catalog.clone();
        let mut last_problem = None;
        loop {
            // The segment is dated before the lists are read. The next start then applies every change that the server
            // has logged since, including one that the lists just missed.
            let listed_at = wall_time();
            let (mut result, pause) = self.compare().await;
            if result.is_ok() && !self.catalog.has_same_topics(&saved) {
                result = self.save(listed_at).await;
            }

            match result {
                Ok(()) => {
                    self.warn_of_missed_deletions(&saved);
                    saved.clone_from(&self.catalog);
                    last_problem = None;
                }
                Err(problem) => {
                    let is_repeated = last_problem.as_ref() == Some(&problem);
                    if !is_repeated {
                        writeln!(
                            io::stderr(),
                            "chronik-agent: warning: cannot store the topics: {}",
                            shown(&problem)
                        )
                        .ok();
                    }
                    last_problem = Some(problem);
                }
            }

            sleep(pause.max(POLL_INTERVAL)).await;
        }
    }

    /// Polls the local server until it reports its version.
    async fn wait_for_version(&self) -> String {
        loop {
            if let Ok(version) = self.local.version(PROBE_TIMEOUT).await {
                return version;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Names the topics that the local server still serves, although they have been deleted since `before`.
    fn warn_of_missed_deletions(&self, before: &Catalog) {
        for name in &self.catalog.served {
            if self.catalog.is_deleted(name) && !before.is_deleted(name) {
                writeln!(
                    io::stderr(),
                    "chronik-agent: warning: this server has missed the deletion of the topic \
                     {name:?}, and still serves it: delete it again, or restart this server"
                )
                .ok();
            }
        }
    }

    /// Updates the catalog from the lists of the local server and of the peers that answer. Fails only if the local
    /// server has another node id or cannot be listed. The second result is the pause before the next comparison, also
    /// after a failure.
    async fn compare(&mut self) -> (Result<(), String>, Duration) {
        let local = match self.local.identify(self.me).await {
            Ok(local) => local,
            Err(error) => return (Err(error.to_string()), Duration::ZERO),
        };

        let began = now();
        let result = local.status(STATUS_TIMEOUT).await;
        let took = now() - began;
        let pause = pause_after(took, &result);
        let own = match result {
            Ok(status) => status,
            Err(error) => return (Err(error.to_string()), pause),
        };

        let list_of = async |(id, peer): (&u16, &Option<AdminApi>)| {
            let api = peer.as_ref()?.identify(*id).await.ok()?;
            let status = api.status(PEER_TIMEOUT + 3 * took).await.ok()?;
            Some((*id, topic_list(&status)))
        };
        let peer_lists = join_all(self.peers.iter().map(list_of)).await;
        let mut answers = BTreeMap::from_iter(peer_lists.into_iter().flatten());
        answers.insert(self.me, topic_list(&own));

        let mut voters: Vec<u16> = self.peers.keys().copied().collect();
        voters.push(self.me);
        self.catalog.update(&Lists {
            me: self.me,
            voters,
            answers,
        });
        (Ok(()), pause)
    }

    async fn save(&self, listed_at: SystemTime) -> Result<(), String> {
        let bytes = self.log.encode(&self.catalog, listed_at);
        let path = self.segment.clone();

        // A hung disk must not keep signals from reaching the server.
        let writing = tokio::task::spawn_blocking(move || write_segment(&path, &bytes));
        writing
            .await
            .map_err(|error| error.to_string())?
            .map_err(|error| error.to_string())
    }

    /// Moves the logs of deleted topics to the archive, and returns a note about each. Chronik would delete them, but they
    /// may have messages that this server accepted after it had missed the deletion.
    fn set_deleted_topics_aside(&self) -> io::Result<Vec<String>> {
        let time = humantime::format_rfc3339_millis(wall_time()).to_string();
        let archive = self.dir.join(ARCHIVE_DIR).join(DELETED_TOPICS).join(time);

        let mut notes = Vec::new();
        for name in stored_topics(&self.dir)?.into_keys() {
            if !self.catalog.is_deleted(&name) {
                continue;
            }

            let target = archive.join(&name);
            create_dir_inheriting_owner(&archive)?;
            fs::rename(self.dir.join(MESSAGE_LOGS).join(&name), &target)?;
            sync_dir(&archive)?;
            notes.push(format!(
                "the topic {name:?} has been deleted; its log is now in {}",
                target.display()
            ));
        }
        Ok(notes)
    }
}

fn topic_list(status: &Status) -> TopicList {
    let mut topics = TopicList::new();
    for partition in &status.partitions {
        let layout = topics.entry(partition.topic.clone()).or_default();
        layout.add(partition.partition, partition.leader, &partition.replicas);
    }
    topics
}

/// Returns the topics that have messages in the log directory, each with the time of its last write.
fn stored_topics(dir: &Path) -> io::Result<BTreeMap<String, SystemTime>> {
    let logs = dir.join(MESSAGE_LOGS);
    if !logs.try_exists()? {
        return Ok(BTreeMap::new());
    }

    let mut topics = BTreeMap::new();
    for entry in fs::read_dir(logs)? {
        let path = entry?.path();
        let name = path
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned();
        if path.is_dir()
            && !name.starts_with(INTERNAL_PREFIX)
            && let Some(written_at) = last_write(&path)?
        {
            topics.insert(name, written_at);
        }
    }
    Ok(topics)
}

/// Returns the latest change to a file below `path` that is not empty.
fn last_write(path: &Path) -> io::Result<Option<SystemTime>> {
    let metadata = fs::metadata(path)?;
    if !metadata.is_dir() {
        if metadata.len() == 0 {
            return Ok(None);
        }
        return metadata.modified().map(Some);
    }

    let mut times = Vec::new();
    for entry in fs::read_dir(path)? {
        if let Some(time) = last_write(&entry?.path())? {
            times.push(time);
        }
    }
    Ok(times.into_iter().max())
}

fn unknown_topics(dir: &Path, names: &[&String]) -> Obstacle {
    let mut list =
        Vec::from_iter(names.iter().take(MAX_NAMES).map(|name| format!("{name:?}"))).join(", ");
    if names.len() > MAX_NAMES {
        list += &format!(" and {} more", names.len() - MAX_NAMES);
    }
    ObstacleKind::Refused.because(format!(
        "Chronik would delete its messages of the topics {list}, which neither this host nor a \
         running voter knows: start the other servers; or, to accept their loss, move those \
         topics' directories out of {}. If every server waits, see \
         \"A server waits for a topic\" in chronik-2.10.md",
        dir.join(MESSAGE_LOGS).display()
    ))
}

fn write_segment(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let written = create_dir_inheriting_owner(parent_dir(path))
        .and_then(|()| atomic_file::replace(path, bytes, SEGMENT_MODE));
    written.map_err(|error| {
        io::Error::new(
            error.kind(),
            format!("cannot write {}: {error}", path.display()),
        )
    })
}
