//! Runs the task that sends and receives user events. It stores each step before that takes effect, so that a restart
//! neither loses nor repeats an event.

use std::{
    io,
    path::PathBuf,
    time::{Duration, Instant},
};

use chronik_core::{
    gossip::{self, MAX_METADATA},
    membership::{Member, Metadata, ReservedTag},
};
use chronik_os::clock::now;
use tokio::{sync::mpsc, time::sleep_until};

use super::{handler::Handler, queue::MAX_QUEUED};
use crate::{
    handle::{
        Handle, Stopped,
        user_event_link::{SendRefused, UserEventRequest},
    },
    notice::{
        Event,
        user_event::{RETENTION_MS, ReceivedEvent, UserEvent},
    },
    snapshot::{Clock, Snapshot},
    storage::user_events::{PendingRun, UserEventRecord},
};

/// Further clients wait for their turn.
const MAX_QUEUED_REQUESTS: usize = 8;
/// Time after joining in which the members see this agent's record without events. A new member would take the events
/// in the first record that it sees for old ones.
const INTRODUCTION_TIME: Duration = Duration::from_secs(2);
/// Room in the record for the agent's version, and for the ages of the events to grow.
const RECORD_MARGIN: usize = 128;

pub(crate) struct UserEventTask {
    handle: Handle,
    handlers: Vec<Handler>,
    state_dir: PathBuf,
    record: UserEventRecord,
    requests: mpsc::Receiver<UserEventRequest>,
    /// The index of the member list that was last read.
    read_index: Option<u64>,
    renew_at: Option<Instant>,
}

impl UserEventTask {
    /// Loads the stored events. Call it before the event loop runs, so that this run's first record has them.
    pub(crate) fn open(state_dir: PathBuf, handlers: Vec<Handler>, handle: Handle) -> Self {
        let (request_tx, requests) = mpsc::channel(MAX_QUEUED_REQUESTS);
        handle
            .channels
            .user_events
            .requests
            .get_or_init(|| request_tx);

        let mut task = Self {
            record: UserEventRecord::load(&state_dir, handle.snapshot().about.id),
            handle,
            handlers,
            state_dir,
            requests,
            read_index: None,
            renew_at: None,
        };
        task.announce();
        task.resume_pending_runs();
        task
    }

    /// Runs until the agent stops.
    pub(crate) async fn run(mut self) {
        let mut snapshots = self.handle.subscribe();

        loop {
            self.receive().await;

            let renewal = sleep_until(self.renew_at.unwrap_or_else(now).into());
            tokio::select! {
                changed = snapshots.changed() => {
                    if changed.is_err() {
                        return;
                    }
                }
                Some(request) = self.requests.recv() => self.handle_request(request).await,
                () = renewal, if self.renew_at.is_some() => {
                    self.announce();
                    if self.renew_at.is_none() {
                        self.save_or_warn().await;
                    }
                }
            }
        }
    }

    async fn handle_request(&mut self, request: UserEventRequest) {
        // The dropped reply tells the caller.
        if self.handle.snapshot().leaving {
            return;
        }

        match request {
            UserEventRequest::Send {
                name,
                payload,
                reply,
            } => {
                let result = self.send(name, payload).await;
                reply.send(result).ok();
            }
            UserEventRequest::Withdraw { ltime, reply } => {
                self.record.outbox.withdraw(ltime);
                self.save_or_warn().await;
                self.announce();
                reply.send(()).ok();
            }
            UserEventRequest::BeginRun {
                handler,
                received,
                reply,
            } => {
                self.record
                    .pending
                    .retain(|run| run.handler != handler || run.received != received);
                self.save_or_warn().await;
                reply.send(()).ok();
            }
        }
    }

    async fn send(&mut self, name: String, payload: String) -> Result<UserEvent, SendRefused> {
        self.receive().await;
        if let Some(contact_at) = self.record.inbox.contact_at() {
            sleep_until((contact_at + INTRODUCTION_TIME).into()).await;
        }
        let snapshot = self.handle.snapshot();
        if snapshot.leaving {
            return Err(Stopped.into());
        }
        let me = snapshot.myself().ok_or(Stopped)?;

        let now_ms = self.now_ms();
        let mut outbox = self.record.outbox.clone();
        let event = outbox.add(name, payload, self.record.inbox.last_ltime(), now_ms)?;
        let tag = outbox.announce(now_ms).map(|announcement| announcement.tag);
        check_room(me, tag.as_deref())?;

        let received = vec![ReceivedEvent {
            sender: me.id,
            sender_name: me.name.clone(),
            event: event.clone(),
        }];
        let before = self.record.clone();
        self.record.outbox = outbox;
        self.add_pending_runs(&received);
        if let Err(error) = self.save().await {
            self.record = before;
            return Err(SendRefused::Unwritten(error));
        }

        self.announce();
        self.deliver(received);
        Ok(event)
    }

    async fn receive(&mut self) {
        let snapshot = self.handle.snapshot();
        let Snapshot {
            membership, about, ..
        } = &*snapshot;
        if snapshot.leaving || self.read_index == Some(membership.index) {
            return;
        }
        self.read_index = Some(membership.index);

        let now_ms = self.now_ms();
        let received = self.record.inbox.read(membership, about.id, now(), now_ms);
        if self.record.inbox.take_unsaved() {
            self.add_pending_runs(&received);
            self.save_or_warn().await;
            self.deliver(received);
        }
    }

    fn announce(&mut self) {
        let now_ms = self.now_ms();
        let announcement = self.record.outbox.announce(now_ms);
        self.renew_at = announcement
            .as_ref()
            .map(|announcement| now() + Duration::from_millis(announcement.renew_after_ms));

        let link = &self.handle.channels.user_events;
        link.tag
            .send_replace(announcement.map(|announcement| announcement.tag));
        self.handle.channels.refresh.notify_one();
    }

    fn deliver(&self, received: Vec<ReceivedEvent>) {
        let link = &self.handle.channels.user_events;
        link.received.send_modify(|queued| queued.extend(received));
        self.handle.channels.refresh.notify_one();
    }

    fn add_pending_runs(&mut self, events: &[ReceivedEvent]) {
        let received_ms = self.now_ms();
        let pending = &mut self.record.pending;

        for received in events {
            for handler in &self.handlers {
                if handler.hook.matches_user_event(&received.event.name) {
                    pending.push_back(PendingRun {
                        handler: handler.id.clone(),
                        received_ms,
                        received: received.clone(),
                    });
                }
            }
        }
        while pending.len() > MAX_QUEUED {
            pending.pop_front();
        }
    }

    /// Queues the recent events that were waiting for a handler when the agent stopped.
    fn resume_pending_runs(&mut self) {
        let now_ms = self.now_ms();

        for run in std::mem::take(&mut self.record.pending) {
            let handler = self
                .handlers
                .iter()
                .find(|handler| handler.id == run.handler);
            if let Some(handler) = handler
                && now_ms.saturating_sub(run.received_ms) < RETENTION_MS
            {
                handler.offer(&Event::of_user(run.received.clone(), None, now()));
                self.record.pending.push_back(run);
            }
        }
    }

    async fn save(&self) -> io::Result<()> {
        let record = self.record.clone();
        let state_dir = self.state_dir.clone();
        tokio::task::spawn_blocking(move || record.save(&state_dir)).await?
    }

    async fn save_or_warn(&self) {
        if let Err(error) = self.save().await {
            tracing::warn!(
                %error,
                "cannot store the state of user events, so a restart may repeat or skip some: \
                 make the state directory writable"
            );
        }
    }

    /// Returns the wall time, without any step that the clock has made since the agent started.
    fn now_ms(&self) -> u64 {
        let instant = now();
        let wall = self.handle.snapshot().about.started.wall_at(instant);
        Clock { instant, wall }.unix_ms()
    }
}

/// Fails if this agent's record would be too large with `tag`.
fn check_room(me: &Member, tag: Option<&str>) -> Result<(), SendRefused> {
    let mut metadata = Metadata::clone(&me.metadata);
    ReservedTag::Events.write(&mut metadata.tags, tag);
    let encoded = gossip::encode(&metadata).map_err(|_| SendRefused::NoRoom)?;

    (encoded.len() + RECORD_MARGIN <= MAX_METADATA).ok_or(SendRefused::NoRoom)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::sync::oneshot;

    use super::*;
    use crate::http::fixture;

    #[test]
    fn event_is_refused_if_the_record_has_no_room() {
        let snapshot = fixture::snapshot(7);
        let me = snapshot.myself().unwrap();
        let fits = |size: usize| {
            let mut tag = "x".repeat(size - RECORD_MARGIN);
            while encoded_size(me, &tag) + RECORD_MARGIN > size {
                tag.pop();
            }
            check_room(me, Some(&tag)).is_ok()
        };

        assert!(fits(MAX_METADATA));
        assert!(!fits(MAX_METADATA + 1));
    }

    #[tokio::test]
    async fn run_that_begins_is_the_only_one_that_a_restart_does_not_repeat() {
        let dir = tempfile::tempdir().unwrap();
        let handle = Arc::unwrap_or_clone(fixture::api().0.handle);
        let mut task = UserEventTask::open(dir.path().to_owned(), Vec::new(), handle);
        task.record
            .pending
            .extend([run("a", 1), run("a", 2), run("b", 1)]);

        let PendingRun {
            handler, received, ..
        } = run("a", 1);
        let (reply, _stored) = oneshot::channel();
        task.handle_request(UserEventRequest::BeginRun {
            handler,
            received,
            reply,
        })
        .await;

        let stored = UserEventRecord::load(dir.path(), fixture::id(1)).pending;
        let stored = stored
            .iter()
            .map(|run| (run.handler.as_str(), run.received.event.ltime));
        assert_eq!(Vec::from_iter(stored), [("a", 2), ("b", 1)]);
    }

    fn run(handler: &str, ltime: u64) -> PendingRun {
        let event = UserEvent {
            name: "deploy".to_owned(),
            payload: String::new(),
            ltime,
        };
        PendingRun {
            handler: handler.to_owned(),
            received_ms: 0,
            received: ReceivedEvent {
                sender: fixture::id(2),
                sender_name: "node-2".parse().unwrap(),
                event,
            },
        }
    }

    fn encoded_size(me: &Member, tag: &str) -> usize {
        let mut metadata = Metadata::clone(&me.metadata);
        ReservedTag::Events.write(&mut metadata.tags, Some(tag));
        gossip::encode(&metadata).map_or(MAX_METADATA + 1, |bytes| bytes.len())
    }
}
