//! Retries of a request: with a freshness proof, under another key, or as a query for the peer's cluster name.

use std::net::SocketAddr;

use bytes::Bytes;

use crate::{
    gossip::inter_component_action::DialPurpose,
    wire::{KeyId, PacketId, Wire},
};

/// Number of challenges after which a request is still repeated. The first is normal between agents that have not met.
/// A second occurs if both dial at once: the peer starts its replay window at this node's response, and the repeated
/// request, which was sent earlier, falls before that window. The next attempt is newer, and so is accepted.
const MAX_CHALLENGES: u8 = 2;

/// A request and its remaining attempts.
#[derive(Debug)]
pub(crate) struct RequestRetries {
    payload: Vec<u8>,
    attempt: RequestAttempt,
    /// Remaining attempts, the next one last.
    untried: Vec<RequestAttempt>,
    /// Number of times that the request is still repeated if the peer rejects it as a possible replay.
    challenges_left: u8,
}

#[derive(Debug, Clone, Copy)]
enum RequestAttempt {
    Request(KeyId),
    /// An attempt that asks for the peer's cluster name. An agent of another cluster cannot decrypt the real request
    /// even with the right key, but it can answer this query.
    NameQuery(KeyId),
}

/// Outcome of an attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AttemptOutcome {
    /// The peer closed the connection.
    Closed,
    /// The peer rejected the request as a possible replay, and wants it repeated with proof that it is new.
    Challenged,
    /// A response, or a failure that a retry would not fix.
    Final,
}

impl RequestRetries {
    /// Plans how to send an encrypted request. It is first encrypted with `key`. Each time the peer closes the
    /// connection without answering, the next of the keys in `others` is tried, last one first. If the peer may be a
    /// seed, and so need not be a member, further attempts under each key then find out whether it belongs to
    /// another cluster.
    pub(crate) fn new(
        payload: Vec<u8>,
        key: KeyId,
        others: &[KeyId],
        purpose: DialPurpose,
    ) -> Self {
        // Attempts are taken from the end: the request under the other keys, then name queries.
        let mut untried = Vec::new();
        if may_be_seed(purpose) {
            let all_keys = others.iter().copied().chain([key]);
            untried.extend(all_keys.map(RequestAttempt::NameQuery));
        }
        untried.extend(others.iter().copied().map(RequestAttempt::Request));

        Self {
            payload,
            attempt: RequestAttempt::Request(key),
            untried,
            challenges_left: MAX_CHALLENGES,
        }
    }

    /// Returns the next attempt at the request, given how the current attempt ended, or `None` if there is nothing more
    /// to try.
    pub(crate) fn next(mut self, outcome: AttemptOutcome) -> Option<Self> {
        match outcome {
            AttemptOutcome::Challenged => {
                self.challenges_left = self.challenges_left.checked_sub(1)?;
                Some(self)
            }
            AttemptOutcome::Closed => {
                self.attempt = self.untried.pop()?;
                Some(self)
            }
            AttemptOutcome::Final => None,
        }
    }

    /// Builds the TCP frame for the current attempt at the request. With encryption, also returns its packet id, which
    /// is needed to authenticate the response.
    pub(crate) fn seal(&self, wire: &mut Wire, to: SocketAddr) -> (Bytes, Option<PacketId>) {
        match self.attempt {
            RequestAttempt::Request(key) => wire.seal_request(to, Some(key), &self.payload),
            RequestAttempt::NameQuery(key) => wire.seal_name_query(key),
        }
    }

    /// Number of bytes kept for retries.
    pub(crate) fn kept_bytes(&self) -> usize {
        self.payload.len()
    }
}

fn may_be_seed(purpose: DialPurpose) -> bool {
    matches!(
        purpose,
        DialPurpose::JoinRound | DialPurpose::Exchange | DialPurpose::OperatorJoin(_)
    )
}
