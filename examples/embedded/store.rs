//! Implements the Raft log and the key-value state machine. Both are held in memory and do not survive a restart.

use std::{
    collections::BTreeMap,
    fmt::{self, Debug},
    io,
    ops::RangeBounds,
};

use futures_util::{Stream, TryStreamExt as _};
use openraft::{
    EntryPayload, LogState, OptionalSend, RaftLogReader, RaftSnapshotBuilder, StoredMembership,
    storage::{EntryResponder, IOFlushed, RaftLogStorage, RaftStateMachine},
    type_config::alias,
};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

openraft::declare_raft_types!(
    /// The openraft type configuration for this cluster.
    pub(crate) KeyValue: D = Put, R = (), NodeId = u16
);

pub(crate) type Raft = openraft::Raft<KeyValue, StateMachine>;
pub(crate) type Snapshot = alias::SnapshotOf<KeyValue, State>;
pub(crate) type SnapshotMeta = alias::SnapshotMetaOf<KeyValue>;
pub(crate) type Vote = alias::VoteOf<KeyValue>;
type Entry = alias::EntryOf<KeyValue>;
type LogId = alias::LogIdOf<KeyValue>;
type Members = alias::StoredMembershipOf<KeyValue>;

/// The state machine's only command: set a key to a value.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Put {
    pub(crate) key: String,
    pub(crate) value: String,
}

impl fmt::Display for Put {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.key, self.value)
    }
}

/// In-memory storage for the Raft log and vote. The watch channel serves as a cell shared with log readers.
#[derive(Debug, Clone, Default)]
pub(crate) struct LogStore(watch::Sender<Log>);

#[derive(Debug, Default)]
struct Log {
    vote: Option<Vote>,
    entries: BTreeMap<u64, Entry>,
    purged: Option<LogId>,
}

impl RaftLogReader<KeyValue> for LogStore {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<Entry>> {
        Ok(self
            .0
            .borrow()
            .entries
            .range(range)
            .map(|(_, entry)| entry.clone())
            .collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.0.borrow().vote)
    }
}

impl RaftLogStorage<KeyValue> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<KeyValue>> {
        let log = self.0.borrow();
        let last = log.entries.last_key_value().map(|(_, entry)| entry.log_id);
        Ok(LogState {
            last_purged_log_id: log.purged,
            last_log_id: last.or(log.purged),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.0.send_modify(|log| log.vote = Some(*vote));
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, done: IOFlushed<KeyValue>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries = entries.into_iter().map(|entry| (entry.log_id.index, entry));
        self.0.send_modify(|log| log.entries.extend(entries));
        done.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let is_kept = |index: u64| last.is_some_and(|last| index <= last.index);
        self.0
            .send_modify(|log| log.entries.retain(|index, _| is_kept(*index)));
        Ok(())
    }

    async fn purge(&mut self, to: LogId) -> io::Result<()> {
        self.0.send_modify(|log| {
            log.entries.retain(|index, _| *index > to.index);
            log.purged = Some(to);
        });
        Ok(())
    }
}

/// The state produced by applying the committed entries. It is small, so a clone of it serves as the snapshot.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct State {
    pub(crate) applied: Option<LogId>,
    pub(crate) members: Members,
    pub(crate) values: BTreeMap<String, String>,
}

impl State {
    fn apply(&mut self, entry: Entry) {
        self.applied = Some(entry.log_id);
        match entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Normal(Put { key, value }) => {
                self.values.insert(key, value);
            }
            EntryPayload::Membership(voters) => {
                self.members = StoredMembership::new(Some(entry.log_id), voters);
            }
        }
    }
}

#[derive(Debug, Clone, Default)]
pub(crate) struct StateMachine(pub(crate) watch::Sender<State>);

impl RaftSnapshotBuilder<KeyValue> for StateMachine {
    type SnapshotData = State;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let state = self.0.borrow().clone();
        let meta = SnapshotMeta {
            last_log_id: state.applied,
            last_membership: state.members.clone(),
        };
        Ok(Snapshot {
            meta,
            snapshot: state,
        })
    }
}

impl RaftStateMachine<KeyValue> for StateMachine {
    type SnapshotData = State;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, Members)> {
        let state = self.0.borrow();
        Ok((state.applied, state.members.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<KeyValue>>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            self.0.send_modify(|state| state.apply(entry));
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, _meta: &SnapshotMeta, snapshot: State) -> io::Result<()> {
        self.0.send_replace(snapshot);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let is_empty = self.0.borrow().applied.is_none();
        if is_empty {
            Ok(None)
        } else {
            self.build_snapshot().await.map(Some)
        }
    }
}
