//! Retries of a request: with a freshness proof, under another key, as a probe for an older protocol, or as a query for
//! the peer's cluster name.

use std::net::SocketAddr;

use bytes::Bytes;

use crate::{
    gossip::{action::DialPurpose, encoding::protocol_version::PROBE},
    wire::{KeyId, PacketId, Wire},
};

/// A request and its remaining attempts.
#[derive(Debug)]
pub(crate) struct RequestRetries {
    payload: Vec<u8>,
    attempt: RequestAttempt,
    /// Remaining attempts, the next one last.
    untried: Vec<RequestAttempt>,
    /// Set once the peer has asked for a freshness proof.
    challenged: bool,
}

#[derive(Debug, Clone, Copy)]
enum RequestAttempt {
    Request(Option<KeyId>),
    /// An attempt that sends [`PROBE`] to detect an agent of protocol 1, which cannot decode the real request.
    Probe(Option<KeyId>),
    /// An attempt that asks for the peer's cluster name. An agent of another cluster cannot decrypt the real request
    /// even with the right key, but it can answer this query.
    NameQuery(KeyId),
}

/// Outcome of an attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AttemptOutcome {
    /// The peer closed the connection.
    Closed,
    /// The peer wants a freshness proof.
    Challenged,
    /// A response, or a failure that a retry would not fix.
    Final,
}

impl RequestRetries {
    /// Plans the attempts for an encrypted request: first with `key`, then with each of `others` in reverse order.
    pub(crate) fn new(payload: Vec<u8>, key: KeyId, others: &[KeyId], purpose: DialPurpose) -> Self {
        let keys = others.iter().copied().chain([key]).filter(|_| may_be_seed(purpose));
        let queries = keys.clone().map(RequestAttempt::NameQuery);
        let probes = keys.map(Some).map(RequestAttempt::Probe);
        let requests = others.iter().copied().map(Some).map(RequestAttempt::Request);
        let untried = queries.chain(probes).chain(requests).collect();
        Self { payload, attempt: RequestAttempt::Request(Some(key)), untried, challenged: false }
    }

    /// Plans the attempts that follow an unencrypted request, which itself is never repeated.
    pub(crate) fn plain(purpose: DialPurpose) -> Option<Self> {
        may_be_seed(purpose).then(|| Self {
            payload: Vec::new(),
            attempt: RequestAttempt::Request(None),
            untried: vec![RequestAttempt::Probe(None)],
            challenged: true,
        })
    }

    /// True if the current attempt is the probe for an older protocol.
    pub(crate) fn is_probe(&self) -> bool {
        matches!(self.attempt, RequestAttempt::Probe(_))
    }

    /// The attempt to make after this outcome, if any.
    pub(crate) fn next(mut self, answer: AttemptOutcome) -> Option<Self> {
        match answer {
            AttemptOutcome::Challenged if !self.challenged => Some(Self { challenged: true, ..self }),
            AttemptOutcome::Closed => Some(Self { attempt: self.untried.pop()?, ..self }),
            AttemptOutcome::Challenged | AttemptOutcome::Final => None,
        }
    }

    /// Encrypts the current attempt. Returns the frame and the id to which the response is bound.
    pub(crate) fn seal(&self, wire: &mut Wire, to: SocketAddr) -> (Bytes, Option<PacketId>) {
        match self.attempt {
            RequestAttempt::Request(key) => wire.seal_request(to, key, &self.payload),
            RequestAttempt::Probe(key) => wire.seal_request(to, key, PROBE),
            RequestAttempt::NameQuery(key) => wire.seal_name_query(key),
        }
    }

    /// Number of bytes kept for retries.
    pub(crate) fn kept_bytes(&self) -> usize {
        self.payload.len()
    }
}

fn may_be_seed(purpose: DialPurpose) -> bool {
    matches!(purpose, DialPurpose::JoinRound | DialPurpose::Exchange | DialPurpose::OperatorJoin(_))
}
