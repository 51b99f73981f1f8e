//! Reads and writes the store's record, one request at a time, and keeps its copy in the state directory.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use super::{
    encoding,
    messages::{Action, ControllerState, Outbox},
    view::View,
};
use crate::{
    bootstrap::ClusterId,
    disaster_recovery::{
        evidence::{Census, Evidence},
        local::StoreAccess,
        ownership::{Reader, Reading, StoreHead},
        record::{ClusterRecord, Encoding, imported_cluster},
        steps::RECORD_POLL_INTERVAL,
    },
    node::NodeId,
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
    known: Option<ClusterRecord>,
    /// The time at which `known` was first read, and its number.
    since: Instant,
    number: u64,
    head: StoreHead,
    access: StoreAccess,
    occupant: Option<ClusterId>,
    pending: Option<(Operation, Occasion)>,
    last: Option<Occasion>,
    /// The duration of the last successful operation, and of the longest one since `known` was first read.
    latency: Duration,
    max_latency: Duration,
    is_read_wanted: bool,
    read_error: Option<String>,
    write_error: Option<(Instant, String)>,
    copy: SavedCopy,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operation {
    Read,
    Write,
    Rewrite,
}

/// What the agent knew when a read began. News about either is a reason to read again.
#[derive(Debug)]
struct Occasion {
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
        self.known()
            .map(|it| it.encoding.clone())
            .or_else(|| Some(self.head.description()?.encoding))
    }

    /// Returns true if other hosts may rely on this one's reads. It turns false early enough for them to read the record
    /// themselves, and to object to a recovery in time.
    pub(super) fn is_watching(&self, view: &View<'_>) -> bool {
        let is_working = if view.settings.has_snapshots {
            view.is_serving()
        } else {
            view.is_voter()
        };
        is_working
            && self.access == StoreAccess::Read
            && self
                .last
                .as_ref()
                .is_some_and(|it| view.now < it.at + RECORD_POLL_INTERVAL + RETRY_INTERVAL)
    }

    /// Returns a voter that would gossip the successor of the known record.
    pub(super) fn watcher(&self, view: &View<'_>) -> Option<NodeId> {
        let token = self
            .token()
            .filter(|_| self.access == StoreAccess::Read && !view.is_voter())?;
        let mut peers = view
            .responsive_peers()
            .filter(|(node, _)| **node != view.me);
        peers
            .find(|(_, it)| it.report.is_watching && it.report.token == Some(token))
            .map(|(node, _)| *node)
    }

    pub(super) fn is_durable(&self) -> bool {
        self.copy.record == self.known && !self.copy.is_saving && self.copy.error.is_none()
    }

    /// Returns true if the known record was written for another store.
    pub(super) fn is_copy(&self) -> bool {
        !self.head.names.is_empty()
            && self
                .known()
                .is_some_and(|record| !record.counts_in(&self.head.names))
    }

    /// Returns true if the known record is the store's latest, and says so.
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

    pub(super) fn error(&self, view: &View<'_>) -> Option<String> {
        let unsaved = self.copy.error.as_ref();
        let unsaved = unsaved
            .map(|(_, error)| format!("cannot keep the store's record in --state-dir: {error}"));
        let unshared = self.unshared_with(view).map(|peer| {
            format!(
                "the store lacks the record that {peer} has read: all hosts must share one store"
            )
        });
        self.request_error().cloned().or(unsaved).or(unshared)
    }

    /// Returns the name of a peer that obeys a record, if this agent's store was empty even after that.
    pub(super) fn unshared_with<'a>(&self, view: &'a View<'_>) -> Option<&'a str> {
        let (Some(last), None, None) = (&self.last, &self.known, self.occupant) else {
            return None;
        };
        let peer = view
            .peers
            .values()
            .find(|it| it.report.token.is_some_and(|it| last.tokens.contains(&it)));
        peer.map(|peer| peer.name.as_str())
    }

    /// Returns the store's cluster, if this agent has another one.
    pub(super) fn conflict(&self, view: &View<'_>) -> Option<ClusterId> {
        // The successor of a cluster can be known from gossip before its record has been read.
        let id = view.cluster_id().filter(|id| {
            self.last
                .as_ref()
                .is_some_and(|it| it.cluster_id == Some(*id))
        })?;
        let is_other = |record: &&ClusterRecord| {
            view.derived_id()
                .into_iter()
                .chain([id])
                .all(|id| record.generation(id).is_none())
        };
        let recorded = self
            .known()
            .filter(is_other)
            .map(|record| record.cluster_id);
        let other = self
            .occupant
            .or(recorded)
            .filter(|other| !view.abandoned().contains(other));
        let other = other.filter(|_| !self.lacks_recovery(view));
        if self.access == StoreAccess::Read {
            other
        } else {
            None
        }
    }

    /// Returns true if a recovery without the store has replaced the recorded cluster by this agent's.
    pub(super) fn lacks_recovery(&self, view: &View<'_>) -> bool {
        let is_replaced = |(record, own): (&ClusterRecord, _)| {
            record.generation(own).is_none()
                && view.replaced().iter().any(|id| record.is_current(*id))
        };
        self.occupant.is_none()
            && !self.is_copy()
            && self.known().zip(view.cluster_id()).is_some_and(is_replaced)
    }

    /// Checks that the store is the place for the backups of `cluster_id`, and that this host can encode them.
    pub(super) fn check_upload(
        &self,
        cluster_id: ClusterId,
        view: &View<'_>,
    ) -> Result<(), String> {
        let is_own = match self.known() {
            Some(record) => record.is_current(cluster_id) && !self.is_copy(),
            // A store that cannot hold a record still gets backups.
            None => self.write_error.is_some(),
        };
        match (self.conflict(view), &self.read_error) {
            (Some(other), _) => Err(describe_conflict(other)),
            // Backups go on while the records are unreadable, once they have shown the owner.
            _ if is_own && self.occupant.is_none() && !self.head.names.is_empty() => {
                encoding::for_upload(self.known(), view).map(drop)
            }
            (None, Some(error)) => Err(error.clone()),
            (None, None) => Err("the store does not record this cluster yet: try again".to_owned()),
        }
    }

    pub(super) fn can_write(&self, view: &View<'_>) -> bool {
        self.is_settled()
            && self.access == StoreAccess::Read
            && self
                .last
                .as_ref()
                .is_some_and(|last| last.cluster_id == view.cluster_id())
            && self.conflict(view).is_none()
            && self
                .write_error
                .as_ref()
                .is_none_or(|(at, _)| view.now >= *at + RETRY_INTERVAL)
    }

    /// Writes the successor of the known record. Requires [`Self::can_write`]. It has won if `token` is known afterwards.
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

    pub(super) fn poll(&mut self, state: &ControllerState, view: &View<'_>, out: &mut Outbox) {
        let is_retry_due = self
            .copy
            .error
            .as_ref()
            .map(|(at, _)| view.now >= *at + RETRY_INTERVAL);
        if !self.copy.is_saving && is_retry_due.unwrap_or(self.copy.record != self.known) {
            (self.copy.record, self.copy.is_saving) = (self.known.clone(), true);
            out.actions.push(Action::SaveRecord(self.known.clone()));
        }
        if let Some((operation, Occasion { at, .. })) = &self.pending {
            if *operation == Operation::Read && view.now >= *at + PATIENCE + 2 * self.latency {
                let late =
                    "the store has not responded yet: check that this host can reach the store";
                self.fail(
                    self.read_error.clone().unwrap_or_else(|| late.to_owned()),
                    view.now,
                );
            }
            return;
        }
        // A write that is still needed has been repeated by now.
        self.write_error
            .take_if(|(at, _)| view.now > *at + RECORD_POLL_INTERVAL);
        let is_urgent =
            state.hold.is_some() || self.access != StoreAccess::Read || view.cluster_id().is_none();
        let interval = if is_urgent {
            RETRY_INTERVAL
        } else {
            RECORD_POLL_INTERVAL
        };
        let is_due = self.last.as_ref().is_none_or(|last| {
            let is_news =
                |token: &u64| !last.tokens.contains(token) && Some(*token) != self.token();
            state.watcher.is_none() && view.now >= last.at + interval
                || last.cluster_id != view.cluster_id()
                || view.tokens().iter().any(is_news)
        });
        if std::mem::take(&mut self.is_read_wanted) || is_due {
            out.actions.push(Action::ReadRecord);
            self.begin(Operation::Read, view);
        }
    }

    fn begin(&mut self, operation: Operation, view: &View<'_>) {
        self.pending = Some((
            operation,
            Occasion {
                at: view.now,
                tokens: view.tokens(),
                cluster_id: view.cluster_id(),
            },
        ));
    }

    pub(super) fn handle_saved(&mut self, result: Result<(), String>, now: Instant) {
        (self.copy.is_saving, self.copy.error) = (false, result.err().map(|error| (now, error)));
    }

    pub(super) fn handle_head(
        &mut self,
        head: Result<StoreHead, String>,
        view: &View<'_>,
        out: &mut Outbox,
    ) {
        let Some((operation, occasion)) = self.pending.take() else {
            return;
        };
        let took = view.now - occasion.at;
        (self.last, self.max_latency) = (Some(occasion), self.max_latency.max(took));
        if operation == Operation::Write {
            self.write_error = head.as_ref().err().map(|error| (view.now, error.clone()));
        }
        self.head = match head {
            Ok(head) => head,
            // The record may have been written although the response was lost.
            Err(_) if operation == Operation::Write => return self.read_again(),
            Err(error) => return self.fail(error, view.now),
        };
        self.latency = took;
        let reader = Reader {
            known: self.known.as_ref(),
            number: self.number,
            cluster_id: view.cluster_id(),
            is_blank: view
                .bootstrap
                .server
                .as_ref()
                .is_some_and(|server| !server.report.has_state),
            tokens: view.tokens(),
        };
        let (number, record, occupant) = match (reader.interpret(&self.head), self.known.clone()) {
            (Reading::Rewrite, _) if operation == Operation::Rewrite => {
                return self.fail(
                    "the store has lost a record that was just written".to_owned(),
                    view.now,
                );
            }
            (Reading::Rewrite, Some(mut known)) => {
                if self.head.description().is_none() && !known.names(&self.head.names) {
                    known.encoding = encoding::after_move(&known.encoding, view);
                }
                self.write(known, out.token(), view, out);
                return self.begin(Operation::Rewrite, view);
            }
            (Reading::Empty | Reading::Rewrite, _) => (0, None, None),
            (Reading::Record(number, record), _) => (number, Some(record), None),
            (Reading::Occupied(other), known) => (0, known, Some(other)),
        };
        if record != self.known {
            (self.known, self.since, self.max_latency) = (record, view.now, took);
        }
        (self.number, self.occupant, self.access, self.read_error) =
            (number, occupant, StoreAccess::Read, None);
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

    /// Returns the evidence that takes no request. An empty store gets a placeholder.
    pub(super) fn evidence(&self, view: &View<'_>) -> Evidence {
        let record = self.known.clone().unwrap_or_else(|| ClusterRecord {
            encoding: encoding::next(None, view),
            ..ClusterRecord::new(imported_cluster())
        });
        let is_current = view.cluster_id().is_some_and(|id| record.is_current(id));
        let heard = view
            .membership
            .active()
            .filter(|member| member.last_heard > Some(self.since));
        Evidence {
            unmanaged: view.unmanaged_majority(&record),
            record,
            is_copy: self.is_copy(),
            deployment: view.settings.deployment.clone(),
            // Every wait for the other hosts, such as the objection period, thus grows with the store's latency.
            record_age: self.age(view.now).saturating_sub(self.slack()),
            me: view.me,
            peers: view.peers.clone(),
            heard: heard.map(|member| member.id).collect(),
            contacts: view.membership.members.keys().copied().collect(),
            voters: if is_current {
                view.voters()
            } else {
                Vec::new()
            },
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
