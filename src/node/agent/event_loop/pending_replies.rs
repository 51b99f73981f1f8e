//! Holds replies to clients until they can be sent.

use std::collections::BTreeMap;

use chronik_core::{
    gossip::{JoinId, KeysId, Stamp},
    wire::MemberKeys,
};
use tokio::sync::oneshot;

use crate::handle::{HandleError, JoinOutcome, Reply, Unwritten};

/// A reply deferred until the end of the current event loop iteration.
type DeferredReply = Box<dyn FnOnce() + Send>;

/// A reply deferred until a disk write finishes. It reports an error if the write fails.
type DurableReply = Box<dyn FnOnce(Result<(), Unwritten>) + Send>;

/// The pending replies, grouped by the event that each is waiting for.
#[derive(Default)]
pub(crate) struct PendingReplies {
    joins: BTreeMap<JoinId, oneshot::Sender<Vec<JoinOutcome>>>,
    keys: BTreeMap<KeysId, oneshot::Sender<Option<Vec<MemberKeys>>>>,
    offers: Vec<(Stamp, oneshot::Sender<()>)>,
    leaves: Vec<oneshot::Sender<()>>,
    deferred: Vec<DeferredReply>,
    durable: Vec<DurableReply>,
}

impl PendingReplies {
    pub(crate) fn reply_after_join(
        &mut self,
        join: JoinId,
        reply: oneshot::Sender<Vec<JoinOutcome>>,
    ) {
        self.joins.insert(join, reply);
    }

    /// Returns the number of join requests in progress.
    pub(crate) fn joins(&self) -> usize {
        self.joins.len()
    }

    pub(crate) fn reply_after_keys(
        &mut self,
        query: KeysId,
        reply: oneshot::Sender<Option<Vec<MemberKeys>>>,
    ) {
        self.keys.insert(query, reply);
    }

    pub(crate) fn reply_after_offer(&mut self, stamp: Stamp, reply: oneshot::Sender<()>) {
        self.offers.retain(|(_, reply)| !reply.is_closed());
        self.offers.push((stamp, reply));
    }

    pub(crate) fn record_accepted(&mut self, accepted: Stamp) {
        for (_, reply) in self.offers.extract_if(.., |(stamp, _)| *stamp <= accepted) {
            send(reply, ());
        }
    }

    pub(crate) fn reply_after_leave(&mut self, reply: oneshot::Sender<()>) {
        self.leaves.push(reply);
    }

    /// Sends `answer` at the end of this loop iteration. By then the agent's published state shows the change, so the
    /// client's next read sees it. Of the persistent state, only a new epoch is known to be on disk by then.
    pub(crate) fn reply_after_iteration<T: Send + 'static>(
        &mut self,
        reply: oneshot::Sender<T>,
        answer: T,
    ) {
        self.deferred.push(Box::new(move || send(reply, answer)));
    }

    /// Sends `answer` once the change is on disk, or an error if the write fails.
    pub(crate) fn reply_after_write<T: Send + 'static, R: Send + 'static>(
        &mut self,
        reply: Reply<T, R>,
        answer: Result<T, R>,
    ) {
        self.durable.push(Box::new(move |written| {
            let result = match written {
                Ok(()) => answer.map_err(HandleError::Refused),
                Err(unwritten) => Err(HandleError::Unwritten(unwritten)),
            };
            send(reply, result);
        }));
    }

    /// Sends `answer` once the write has ended, even if it has failed.
    pub(crate) fn reply_after_attempt<T: Send + 'static>(&mut self, reply: Reply<T>, answer: T) {
        self.durable
            .push(Box::new(move |_| send(reply, Ok(answer))));
    }

    pub(crate) fn join_ended(&mut self, join: JoinId, outcomes: Vec<JoinOutcome>) {
        if let Some(reply) = self.joins.remove(&join) {
            send(reply, outcomes);
        }
    }

    pub(crate) fn keys_answered(&mut self, query: KeysId, answers: Vec<MemberKeys>) {
        if let Some(reply) = self.keys.remove(&query) {
            send(reply, Some(answers));
        }
    }

    pub(crate) fn leave_announced(&mut self) {
        for reply in self.leaves.drain(..) {
            send(reply, ());
        }
    }

    /// Sends the client replies that were deferred to the end of this event loop iteration. If `written` holds the
    /// result of the disk writes, also sends the replies that were waiting for those. `None` means that a write is
    /// still in progress.
    pub(crate) fn flush(&mut self, written: Option<&Result<(), Unwritten>>) {
        for send_reply in self.deferred.drain(..) {
            send_reply();
        }

        if let Some(written) = written {
            for send_reply in self.durable.drain(..) {
                send_reply(written.clone());
            }
        }
    }

    pub(crate) fn needs_flush(&self) -> bool {
        !self.deferred.is_empty() || !self.durable.is_empty()
    }
}

fn send<T>(reply: oneshot::Sender<T>, answer: T) {
    // The client may have gone.
    reply.send(answer).ok();
}
