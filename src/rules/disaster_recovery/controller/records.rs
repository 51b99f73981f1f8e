//! Reads and writes the store's record, one request at a time, and keeps its copy in the state directory.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use chronik_core::{bootstrap::ClusterId, node::NodeId};

use super::{
    encoding,
    messages::{Action, ControllerState, Outbox},
    view::View,
};
use crate::disaster_recovery::{
    evidence::{Census, Evidence},
    local::StoreAccess,
    ownership::{Interpretation, Reader, StoreHead},
    record::{ClusterRecord, Encoding, imported_cluster},
    steps::RECORD_POLL_INTERVAL,
};

/// The pause after an error, and the interval between reads while the server is held back.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// How long failed reads hold a server back after the agent's start, when the network may not be ready yet. A read that takes
/// this much longer than usual counts as failed until it ends, so that no restart waits for the store's timeout.
const PATIENCE: Duration = Duration::from_secs(4);
/// The operations that another host needs to act on a new record: the read that just missed it, the next one, and a write.
const OPERATIONS_TO_REACT: u32 = 3;

#[derive(Debug)]
pub(super) struct Records {
    started: Instant,
    /// The record that this agent obeys. Before the first read, it is the one that was saved in the state directory.
    known: Option<ClusterRecord>,
    /// The time at which `known` was first read, and its number.
    since: Instant,
    number: u64,
    /// What the last successful read has found. It is empty before the first one.
    head: StoreHead,
    access: StoreAccess,
    /// The other cluster to which the store belongs, if the last successful read found its contents and rejected them.
    /// `known` then stays as it was. This is one of the two sources of [`Self::conflict`]; the other is a record that
    /// was accepted as `known`, but describes an unrelated cluster.
    occupant: Option<ClusterId>,
    /// The operation that is under way, and the last one that has ended.
    pending: Option<(Operation, OperationStart)>,
    last: Option<OperationStart>,
    /// The duration of the last successful operation, and of the longest one since `known` was first read.
    latency: Duration,
    max_latency: Duration,
    is_read_wanted: bool,
    read_error: Option<String>,
    write_error: Option<(Instant, String)>,
    /// The copy of `known` in the state directory.
    copy: SavedCopy,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operation {
    Read,
    Write,
    /// A write that restores the known record after the store has lost it.
    Rewrite,
}

/// What the agent knew when a read or write began: the tokens that the other agents gossiped, and its own cluster. News
/// about either is a reason to read again.
#[derive(Debug)]
struct OperationStart {
    at: Instant,
    tokens: BTreeSet<u64>,
    cluster_id: Option<ClusterId>,
}

#[derive(Debug, Default)]
struct SavedCopy {
    record: Option<ClusterRecord>,
    is_saving: bool,
    error: Option<(Instant, String)>,
}

impl Records {
    pub(super) fn new(saved: Option<ClusterRecord>, now: Instant) -> Self {
        Self {
            started: now,
            known: saved.clone(),
            since: now,
            number: 0,
            head: StoreHead::default(),
            access: StoreAccess::Pending,
            occupant: None,
            pending: None,
            last: None,
            latency: Duration::ZERO,
            max_latency: Duration::ZERO,
            is_read_wanted: false,
            read_error: None,
            write_error: None,
            copy: SavedCopy {
                record: saved,
                ..SavedCopy::default()
            },
        }
    }

    pub(super) fn known(&self) -> Option<&ClusterRecord> {
        self.known.as_ref()
    }

    pub(super) fn token(&self) -> Option<u64> {
        self.known().map(|record| record.token)
    }

    pub(super) fn number(&self) -> u64 {
        self.number
    }

    pub(super) fn age(&self, now: Instant) -> Duration {
        now - self.since
    }

    /// Returns the time by which a slow store may delay another host's reaction to the known record.
    pub(super) fn slack(&self) -> Duration {
        OPERATIONS_TO_REACT * self.max_latency
    }

    pub(super) fn access(&self) -> StoreAccess {
        self.access
    }

    /// Returns the store's encoding, unless it is empty.
    pub(super) fn encoding(&self) -> Option<Encoding> {
        match self.known() {
            Some(record) => Some(record.encoding.clone()),
            None => Some(self.head.description()?.encoding),
        }
    }

    /// Returns true if other hosts may rely on this one's reads. It turns false early enough for them to read the record
    /// themselves, and to object to a recovery in time.
    pub(super) fn is_watching(&self, view: &View<'_>) -> bool {
        let is_working = if view.settings.has_snapshots {
            view.is_serving()
        } else {
            view.is_voter()
        };
        let has_read_on_time = self
            .last
            .as_ref()
            .is_some_and(|last| view.now < last.at + RECORD_POLL_INTERVAL + RETRY_INTERVAL);

        is_working && self.access == StoreAccess::Read && has_read_on_time
    }

    /// Returns a voter that polls the store and would gossip the successor of the known record, so that this agent need
    /// not poll. Returns `None` if this agent is a voter itself, or if its last read has not succeeded.
    pub(super) fn watcher(&self, view: &View<'_>) -> Option<NodeId> {
        let token = self.token()?;
        if self.access != StoreAccess::Read || view.is_voter() {
            return None;
        }

        let mut others = view
            .responsive_peers()
            .filter(|(node, _)| **node != view.me);
        let (node, _) =
            others.find(|(_, peer)| peer.report.is_watching && peer.report.token == Some(token))?;
        Some(*node)
    }

    /// Returns true if the known record is saved in the state directory.
    pub(super) fn is_durable(&self) -> bool {
        self.copy.record == self.known && !self.copy.is_saving && self.copy.error.is_none()
    }

    /// Returns true if any read has succeeded since the agent's start. Each one yields the store's names.
    fn has_ever_been_read(&self) -> bool {
        !self.head.names.is_empty()
    }

    /// Returns true if the known record was written for another store, as when a store has been copied.
    pub(super) fn is_from_other_store(&self) -> bool {
        self.has_ever_been_read()
            && self
                .known()
                .is_some_and(|record| !record.counts_in(&self.head.names))
    }

    /// Returns true if the known record is the store's latest, and names this store as its own.
    pub(super) fn is_on_top(&self) -> bool {
        self.known == self.head.latest
            && self
                .known()
                .is_some_and(|record| record.names(&self.head.names))
    }

    /// Returns true if no request is under way or wanted.
    pub(super) fn is_settled(&self) -> bool {
        self.pending.is_none() && !self.is_read_wanted
    }

    pub(super) fn read_again(&mut self) {
        self.is_read_wanted = true;
    }

    pub(super) fn request_error(&self) -> Option<&String> {
        self.read_error
            .as_ref()
            .or(self.write_error.as_ref().map(|(_, error)| error))
    }

    /// Returns the reason why the record cannot be read, written or saved, or is not the one that the others have.
    pub(super) fn error(&self, view: &View<'_>) -> Option<String> {
        if let Some(error) = self.request_error() {
            return Some(error.clone());
        }
        if let Some((_, error)) = &self.copy.error {
            return Some(format!(
                "cannot keep the store's record in --state-dir: {error}"
            ));
        }

        let peer = self.unshared_with(view)?;
        Some(format!(
            "the store lacks the record that {peer} has read: all hosts must share one store"
        ))
    }

    /// Returns the name of a peer that seems to use another store: it already gossiped a record's token before this
    /// agent's last read began, and yet this agent has found no record.
    pub(super) fn unshared_with<'a>(&self, view: &'a View<'_>) -> Option<&'a str> {
        let last = self.last.as_ref()?;
        if self.known.is_some() || self.occupant.is_some() {
            return None;
        }

        let was_gossiped_before_read = |token| last.tokens.contains(&token);
        let peer = view
            .peers
            .values()
            .find(|peer| peer.report.token.is_some_and(was_gossiped_before_read))?;
        Some(peer.name.as_str())
    }

    /// Returns the cluster to which the store belongs, if this agent has another one and must not use the store.
    /// Returns `None` also while that cannot be told: the agent has no cluster, its last operation began before it
    /// learned of that cluster, or its latest read has failed or is overdue.
    pub(super) fn conflict(&self, view: &View<'_>) -> Option<ClusterId> {
        // Gossip can announce a recovered cluster before this agent has read its record. Only a read that began after
        // the agent learned of its present cluster can therefore show a conflict. `last` may be a write, which counts
        // because every write ends by reading the store. `StoreAccess::Read` means that the latest read succeeded.
        let own = view.cluster_id()?;
        let has_read_since = self
            .last
            .as_ref()
            .is_some_and(|last| last.cluster_id == Some(own));
        if !has_read_since || self.access != StoreAccess::Read {
            return None;
        }

        let other = self
            .occupant
            .or_else(|| self.unrelated_cluster(own, view))?;

        // There is no conflict if an operator has given up the other cluster in favour of this one. Nor is there if a
        // recovery without the store has replaced it by this one, and the record does not say so yet
        // (`lacks_recovery`). In both cases, this agent's cluster may write the next record.
        if view.abandoned().contains(&other) || self.lacks_recovery(view) {
            return None;
        }
        Some(other)
    }

    /// Returns the known record's cluster, unless one of its generations is the cluster `own` or the local data's.
    fn unrelated_cluster(&self, own: ClusterId, view: &View<'_>) -> Option<ClusterId> {
        let record = self.known()?;
        let is_recorded = |id| record.generation(id).is_some();
        if is_recorded(own) || view.derived_id().is_some_and(is_recorded) {
            return None;
        }
        Some(record.cluster_id)
    }

    /// Returns true if gossip shows that a recovery has replaced the recorded cluster, and the record does not list
    /// this agent's cluster yet. That is so after a recovery without the store, until some host records it.
    pub(super) fn lacks_recovery(&self, view: &View<'_>) -> bool {
        if self.occupant.is_some() || self.is_from_other_store() {
            return false;
        }
        let Some(record) = self.known() else {
            return false;
        };

        let is_own_unrecorded = view
            .cluster_id()
            .is_some_and(|own| record.generation(own).is_none());
        is_own_unrecorded && view.replaced().iter().any(|id| record.is_current(*id))
    }

    /// Checks that the store is the place for the backups of `cluster_id`, and that this host can encode them.
    ///
    /// The last read need not have succeeded: backups go on while the records are unreadable, provided that an earlier
    /// read has shown whose store it is.
    pub(super) fn check_upload(
        &self,
        cluster_id: ClusterId,
        view: &View<'_>,
    ) -> Result<(), String> {
        if let Some(other) = self.conflict(view) {
            return Err(describe_conflict(other));
        }

        let accepts_cluster = match self.known() {
            Some(record) => record.is_current(cluster_id) && !self.is_from_other_store(),
            // A store in which the first record cannot be written still gets backups.
            None => self.write_error.is_some(),
        };

        // `conflict` reports nothing while reads fail, so the owner that an earlier read has found is checked here.
        let is_known_to_be_unoccupied = self.has_ever_been_read() && self.occupant.is_none();
        if accepts_cluster && is_known_to_be_unoccupied {
            encoding::for_upload(self.known(), view)?;
            return Ok(());
        }

        match &self.read_error {
            Some(error) => Err(error.clone()),
            None => Err("the store does not record this cluster yet: try again".to_owned()),
        }
    }

    /// Returns true if the known record is fresh and not another cluster's, and no write has just failed.
    pub(super) fn can_write(&self, view: &View<'_>) -> bool {
        let has_read_for_this_cluster = self
            .last
            .as_ref()
            .is_some_and(|last| last.cluster_id == view.cluster_id());
        let has_just_failed = self
            .write_error
            .as_ref()
            .is_some_and(|(at, _)| view.now < *at + RETRY_INTERVAL);

        self.is_settled()
            && self.access == StoreAccess::Read
            && has_read_for_this_cluster
            && self.conflict(view).is_none()
            && !has_just_failed
    }

    /// Writes `record` as the store's next one. Requires [`Self::can_write`]. Several hosts may try that at once; this
    /// one has succeeded if the known record has `token` afterwards.
    pub(super) fn write(
        &mut self,
        record: ClusterRecord,
        token: u64,
        view: &View<'_>,
        out: &mut Outbox,
    ) {
        let record = ClusterRecord {
            token,
            store: self.head.names.clone(),
            ..record
        };
        out.actions
            .push(Action::WriteRecord(self.head.number + 1, record));
        self.begin(Operation::Write, view);
    }

    /// Saves the known record if it has changed, times out a slow read, and starts the next read when it is due.
    pub(super) fn poll(&mut self, state: &ControllerState, view: &View<'_>, out: &mut Outbox) {
        self.save_copy(view.now, out);

        if let Some((operation, start)) = &self.pending {
            // A slow read is reported as failed, but stays pending, so that its result still counts when it arrives.
            let is_late = view.now >= start.at + PATIENCE + 2 * self.latency;
            if *operation == Operation::Read && is_late {
                let late =
                    "the store has not responded yet: check that this host can reach the store";
                let error = self.read_error.clone().unwrap_or_else(|| late.to_owned());
                self.fail(error, view.now);
            }
            return;
        }

        // A write that is still needed would have been retried by now, so an old error is no longer worth reporting.
        let is_write_error_stale = self
            .write_error
            .as_ref()
            .is_some_and(|(at, _)| view.now > *at + RECORD_POLL_INTERVAL);
        if is_write_error_stale {
            self.write_error = None;
        }

        if self.is_read_wanted || self.is_read_due(state, view) {
            self.is_read_wanted = false;
            out.actions.push(Action::ReadRecord);
            self.begin(Operation::Read, view);
        }
    }

    /// Saves the known record in the state directory if the copy there differs, or retries after an error.
    fn save_copy(&mut self, now: Instant, out: &mut Outbox) {
        let is_due = match &self.copy.error {
            Some((failed_at, _)) => now >= *failed_at + RETRY_INTERVAL,
            None => self.copy.record != self.known,
        };
        if is_due && !self.copy.is_saving {
            self.copy.record.clone_from(&self.known);
            self.copy.is_saving = true;
            out.actions.push(Action::SaveRecord(self.known.clone()));
        }
    }

    /// Returns true if the poll interval has passed, or gossip suggests that the record has changed since the last read.
    fn is_read_due(&self, state: &ControllerState, view: &View<'_>) -> bool {
        let Some(last) = &self.last else {
            return true;
        };

        // An agent reads more often while its server is held back, its reads fail, or it knows no cluster.
        let is_urgent =
            state.hold.is_some() || self.access != StoreAccess::Read || view.cluster_id().is_none();
        let interval = if is_urgent {
            RETRY_INTERVAL
        } else {
            RECORD_POLL_INTERVAL
        };
        // An agent with a watcher does not poll, because that voter gossips the token of any new record. It has none
        // while its server has data or is held back, or while its reads fail.
        let is_poll_due = state.watcher.is_none() && view.now >= last.at + interval;

        let is_new_token =
            |token: &u64| !last.tokens.contains(token) && Some(*token) != self.token();
        is_poll_due
            || last.cluster_id != view.cluster_id()
            || view.tokens().iter().any(is_new_token)
    }

    fn begin(&mut self, operation: Operation, view: &View<'_>) {
        let start = OperationStart {
            at: view.now,
            tokens: view.tokens(),
            cluster_id: view.cluster_id(),
        };
        self.pending = Some((operation, start));
    }

    pub(super) fn handle_saved(&mut self, result: Result<(), String>, now: Instant) {
        self.copy.is_saving = false;
        self.copy.error = result.err().map(|error| (now, error));
    }

    /// Handles the result of the pending operation. A write ends with a read, so both yield the store's head. If the
    /// store has lost the known record, a rewrite may become the next pending operation.
    pub(super) fn handle_head(
        &mut self,
        head: Result<StoreHead, String>,
        view: &View<'_>,
        out: &mut Outbox,
    ) {
        let Some((operation, start)) = self.pending.take() else {
            return;
        };
        let took = view.now - start.at;
        self.last = Some(start);
        // The maximum applies to the known record, so `accept` resets it if that record changes.
        self.max_latency = self.max_latency.max(took);

        match head {
            Ok(head) => {
                if operation == Operation::Write {
                    self.write_error = None;
                }
                self.head = head;
                self.latency = took;
                self.follow_head(operation, view, out);
            }
            // The record may have been written although the response was lost, so the store is read again.
            Err(error) if operation == Operation::Write => {
                self.write_error = Some((view.now, error));
                self.read_again();
            }
            // A failed rewrite counts as a failed read. Within `PATIENCE` of the agent's start, access stays `Pending`.
            Err(error) => self.fail(error, view.now),
        }
    }

    /// Decides which record counts after `operation` has read the store, and restores the known one if that was lost.
    fn follow_head(&mut self, operation: Operation, view: &View<'_>, out: &mut Outbox) {
        let server = view.bootstrap.server.as_ref();
        let reader = Reader {
            known: self.known.as_ref(),
            number: self.number,
            cluster_id: view.cluster_id(),
            is_empty: server.is_some_and(|server| !server.report.has_state),
            tokens: view.tokens(),
        };

        match reader.interpret(&self.head) {
            // No record counts in the store, and this agent puts none back. It forgets any record that it knew.
            Interpretation::Empty => self.accept(None, 0, None, view.now),
            Interpretation::Obey(number, record) => {
                self.accept(Some(record), number, None, view.now)
            }
            // The store is another cluster's, so the agent keeps the record that it knows.
            Interpretation::Occupied(other) => {
                self.accept(self.known.clone(), 0, Some(other), view.now)
            }
            // The store lacks the known record. It is written again, unless that has only just been tried.
            Interpretation::Rewrite if operation == Operation::Rewrite => {
                let error = "the store has lost a record that was just written";
                self.fail(error.to_owned(), view.now);
            }
            Interpretation::Rewrite => match self.known.clone() {
                Some(known) => self.rewrite(known, view, out),
                None => self.accept(None, 0, None, view.now),
            },
        }
    }

    /// Concludes a successful read. `record` is the known one from now on, and has `number` in the store, or 0 if it
    /// does not count there. `occupant` is the other cluster to which the store has turned out to belong, if any.
    fn accept(
        &mut self,
        record: Option<ClusterRecord>,
        number: u64,
        occupant: Option<ClusterId>,
        now: Instant,
    ) {
        if record != self.known {
            self.known = record;
            self.since = now;
            self.max_latency = self.latency;
        }

        self.number = number;
        self.occupant = occupant;
        self.access = StoreAccess::Read;
        self.read_error = None;
    }

    /// Writes the known record to a store that lacks it.
    fn rewrite(&mut self, mut known: ClusterRecord, view: &View<'_>, out: &mut Outbox) {
        let has_moved_to_empty_store =
            self.head.description().is_none() && !known.names(&self.head.names);
        if has_moved_to_empty_store {
            known.encoding = encoding::after_move(&known.encoding, view);
        }

        // The operation is marked as a rewrite, so that a store which loses the record again causes no endless loop.
        self.write(known, out.token(), view, out);
        self.begin(Operation::Rewrite, view);
    }

    fn fail(&mut self, error: String, now: Instant) {
        let is_starting = now < self.started + PATIENCE;
        self.access = if is_starting {
            StoreAccess::Pending
        } else {
            StoreAccess::Failed
        };
        self.read_error = Some(error);
    }

    /// Returns the evidence that is at hand without a request to the store or the cloud. The backups and the census are
    /// left empty for a survey to fill in. If no record is known, a placeholder stands for the empty store.
    pub(super) fn evidence(&self, view: &View<'_>) -> Evidence {
        let record = self.known.clone().unwrap_or_else(|| ClusterRecord {
            encoding: encoding::next(None, view),
            ..ClusterRecord::new(imported_cluster())
        });

        // Gossip's voters are those of this agent's cluster, and say nothing about any other.
        let is_own_cluster = view.cluster_id().is_some_and(|id| record.is_current(id));
        let voters = if is_own_cluster {
            view.voters()
        } else {
            Vec::new()
        };
        let heard = view
            .membership
            .active()
            .filter(|member| member.last_heard.is_some_and(|at| at > self.since))
            .map(|member| member.id)
            .collect();

        Evidence {
            unmanaged: view.unmanaged_majority(&record),
            record,
            is_copy: self.is_from_other_store(),
            deployment: view.settings.deployment.clone(),
            // Every wait for the other hosts, such as the objection period, thus grows with the store's latency.
            record_age: self.age(view.now).saturating_sub(self.slack()),
            me: view.me,
            peers: view.peers.clone(),
            heard,
            contacts: view.membership.members.keys().copied().collect(),
            voters,
            backups: Vec::new(),
            census: Census {
                remains: BTreeMap::new(),
                silent: Err("the providers have not been asked".to_owned()),
                running: BTreeSet::new(),
            },
            unix_ms: view.unix_ms,
        }
    }
}

pub(super) fn describe_conflict(other: ClusterId) -> String {
    format!(
        "the backup store belongs to another cluster, {other}: give this one its own --backup URL"
    )
}
