//! Connects the task for user events to the API, the handlers and the event loop.

use std::{io, sync::OnceLock};

use tokio::sync::{mpsc, oneshot, watch};

use super::error::Stopped;
use crate::notice::user_event::{ReceivedEvent, UserEvent, outbox::OutboxFull};

#[derive(Debug, Default)]
pub(crate) struct UserEventLink {
    /// Unset in quarantine, where the task does not run.
    pub(crate) requests: OnceLock<mpsc::Sender<UserEventRequest>>,
    /// The value of the tag, which the event loop announces.
    pub(crate) tag: watch::Sender<Option<String>>,
    /// The new events, which the event loop takes with each snapshot.
    pub(crate) received: watch::Sender<Vec<ReceivedEvent>>,
}

#[derive(Debug)]
pub(crate) enum UserEventRequest {
    Send {
        name: String,
        payload: String,
        reply: oneshot::Sender<Result<UserEvent, SendRefused>>,
    },
    Withdraw {
        ltime: u64,
        reply: oneshot::Sender<()>,
    },
    /// Record that a handler starts, so that a restart of the agent does not repeat the run.
    BeginRun {
        handler: String,
        received: ReceivedEvent,
        reply: oneshot::Sender<()>,
    },
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum SendRefused {
    #[error(transparent)]
    Full(#[from] OutboxFull),
    #[error("this agent's tags leave no room for it: shorten them, or use another agent")]
    NoRoom,
    #[error("it cannot be stored: {0}: make the state directory writable, or use another agent")]
    Unwritten(io::Error),
    #[error("this agent has no contact with the other members: try again, or use another agent")]
    NoContact,
    #[error("this agent's state may be a copy of another host's: use another agent")]
    Quarantined,
    #[error("this agent is stopping: use another agent")]
    Stopped(#[from] Stopped),
}

impl UserEventLink {
    /// Sends a valid event, and returns once it is stored and announced.
    pub(crate) async fn send(
        &self,
        name: String,
        payload: String,
    ) -> Result<UserEvent, SendRefused> {
        if self.requests.get().is_none() {
            return Err(SendRefused::Quarantined);
        }

        let request = |reply| UserEventRequest::Send {
            name,
            payload,
            reply,
        };
        self.ask(request).await?
    }

    /// Keeps an event that this agent has sent from the members that have not accepted it yet.
    pub(crate) async fn withdraw(&self, ltime: u64) -> Result<(), Stopped> {
        self.ask(|reply| UserEventRequest::Withdraw { ltime, reply })
            .await
    }

    /// Fails if the agent is stopping. The run then stays pending for its next start.
    pub(crate) async fn begin_run(
        &self,
        handler: String,
        received: ReceivedEvent,
    ) -> Result<(), Stopped> {
        self.ask(|reply| UserEventRequest::BeginRun {
            handler,
            received,
            reply,
        })
        .await
    }

    async fn ask<T>(
        &self,
        request: impl FnOnce(oneshot::Sender<T>) -> UserEventRequest,
    ) -> Result<T, Stopped> {
        let requests = self.requests.get().ok_or(Stopped)?;
        let (reply, answer) = oneshot::channel();

        requests.send(request(reply)).await.map_err(|_| Stopped)?;
        answer.await.map_err(|_| Stopped)
    }
}
