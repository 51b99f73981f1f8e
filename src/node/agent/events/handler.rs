//! Runs the handlers of `--on`. Each has its own queue, and reads its events as lines of JSON on standard input.

use std::{collections::VecDeque, time::Duration};

use chronik_core::{membership::ReservedTag, string_enum::StringEnum as _};
use chronik_os::clock::now;
use chronik_providers::subprocess::run_handler;
use futures_util::future::join_all;
use tokio::{process::Command, sync::watch, time::timeout};

use super::{queue::EventQueue, seat_changes};
use crate::{
    api::{notices, peers::Peer},
    config::event_hook::EventHook,
    handle::{Handle, Stopped},
    notice::Event,
    snapshot::Snapshot,
};

/// Timeout for one run of a handler.
const HOOK_TIMEOUT: Duration = Duration::from_secs(30);
/// The delay before a failed run with a state is repeated. It doubles up to [`MAX_RETRY_DELAY`].
const MIN_RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);

/// One value of `--on`, with the events that wait for it. Clones share the queue.
#[derive(Debug, Clone)]
pub(crate) struct Handler {
    /// Identifies the handler across restarts of the agent.
    pub(crate) id: String,
    pub(crate) hook: EventHook,
    queue: watch::Sender<EventQueue>,
}

impl Handler {
    pub(crate) fn all(hooks: &[EventHook]) -> Vec<Self> {
        let mut handlers = Vec::new();
        for (position, hook) in hooks.iter().enumerate() {
            // The text lacks the command's arguments, so several handlers may have the same.
            let text = hook.to_string();
            let namesakes = hooks[..position]
                .iter()
                .filter(|other| other.to_string() == text);
            handlers.push(Self {
                id: format!("{}:{text}", namesakes.count()),
                hook: hook.clone(),
                queue: watch::Sender::default(),
            });
        }
        handlers
    }

    /// Queues `event` if this handler takes it.
    pub(crate) fn offer(&self, event: &Event) {
        if self.hook.matches(event) {
            self.queue.send_modify(|queue| queue.push(event.clone()));
        }
    }

    /// Runs the command on the queued events, one run at a time. Only a run with a state is repeated after a failure,
    /// because the other events may trigger an action.
    async fn run(&self, handle: &Handle) -> Result<!, Stopped> {
        let mut failed_states = VecDeque::<Event>::new();
        let mut retry_delay = MIN_RETRY_DELAY;
        let mut retry_at = now();
        let mut has_action_failed = false;

        loop {
            let is_failing = has_action_failed || !failed_states.is_empty();
            handle.set_handler_failing(&self.id, is_failing.then(|| self.hook.to_string()));

            let batch = if failed_states.is_empty() {
                self.next_batch().await
            } else {
                let remaining = retry_at.saturating_duration_since(now());
                let next = timeout(remaining, self.next_batch()).await;
                next.unwrap_or_else(|_| {
                    Vec::from_iter(
                        failed_states
                            .pop_front()
                            .filter(|state| is_still_due(state, handle)),
                    )
                })
            };
            let Some(first) = batch.first() else {
                continue;
            };

            if let Some(received) = first.user.as_deref() {
                let link = &handle.channels.user_events;
                link.begin_run(self.id.clone(), received.clone()).await?;
            }
            let command = self.command(first, &handle.snapshot());
            let input = json_lines(&batch, &handle.snapshot());
            let result = run_handler(command, input.as_bytes(), HOOK_TIMEOUT).await;
            if let Err(failure) = &result {
                tracing::warn!(
                    event = first.kind.word(),
                    "the command of --on {} failed: {failure}",
                    self.hook
                );
            }

            has_action_failed = result.is_err() && !first.is_state();
            if !first.is_state() {
                continue;
            }
            failed_states.retain(|state| state.kind != first.kind);
            if result.is_ok() {
                retry_delay = MIN_RETRY_DELAY;
            } else {
                failed_states.push_back(first.clone());
                retry_at = now() + retry_delay;
                retry_delay = MAX_RETRY_DELAY.min(retry_delay * 2);
            }
        }
    }

    /// Waits for the events of the next run. Cancelling it loses none.
    pub(super) async fn next_batch(&self) -> Vec<Event> {
        let mut changes = self.queue.subscribe();
        changes.wait_for(|queue| !queue.is_empty()).await.ok();

        let mut batch = Vec::new();
        let mut dropped = 0;
        self.queue.send_modify(|queue| {
            batch = queue.take_batch();
            dropped = queue.take_dropped();
        });
        if dropped > 0 {
            tracing::warn!(
                "the command of --on {} is too slow, and has missed {dropped} events: \
                 move its work to a background job",
                self.hook
            );
        }
        batch
    }

    fn command(&self, event: &Event, snapshot: &Snapshot) -> Command {
        let mut shell = Command::new("sh");
        shell.args(["-c", &self.hook.command]);
        shell.env("CHRONIK_EVENT", event.kind.word());

        if let Some(me) = snapshot.myself() {
            shell.env("CHRONIK_SELF_NAME", me.name.as_str());
            for (key, value) in &me.tags {
                if !ReservedTag::is_internal(key) {
                    let name = key.as_str().to_ascii_uppercase().replace(['-', '.'], "_");
                    shell.env(format!("CHRONIK_TAG_{name}"), value);
                }
            }
        }

        if let Some(peers) = &event.peers {
            let hosts = peers.iter().map(|peer| Peer::of(peer).host);
            shell.env("CHRONIK_PEERS", Vec::from_iter(hosts).join(","));
        }
        if let Some(received) = &event.user {
            shell.env("CHRONIK_USER_EVENT", &received.event.name);
            shell.env("CHRONIK_USER_PAYLOAD", &received.event.payload);
            shell.env("CHRONIK_USER_LTIME", received.event.ltime.to_string());
        }
        shell
    }
}

pub(crate) async fn run_hooks(handlers: Vec<Handler>, handle: Handle) -> ! {
    join_all(handlers.iter().map(|handler| handler.run(&handle))).await;
    std::future::pending().await
}

/// Returns false for a move of the seats that another host now handles.
fn is_still_due(state: &Event, handle: &Handle) -> bool {
    state.peers.is_none() || seat_changes::acts_for_all(&handle.snapshot())
}

fn json_lines(events: &[Event], snapshot: &Snapshot) -> String {
    let mut lines = String::new();
    for event in events {
        let event = notices::Event::of(event, &snapshot.about);
        lines += &serde_json::to_string(&event).expect("texts and numbers serialise infallibly");
        lines.push('\n');
    }
    lines
}
