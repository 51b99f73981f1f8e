//! The outcomes of streams: a request that has arrived, and a dial that has ended.

use std::net::SocketAddr;

use bytes::Bytes;

use super::{action::Purpose, output::NoAnswer, state::Request};
use crate::{
    bootstrap::protocols::Mismatch,
    wire::{Opened, Origin},
};

/// Error of a stream that was never opened.
pub(super) const GIVEN_UP: &str =
    "not dialled: too many addresses were asked for at once; ask again for fewer";

/// A request that opens.
#[derive(Debug)]
pub(super) enum Asked {
    /// It asks this; the answer is sealed for its origin.
    Request(Option<Request>, Option<Origin>),
    /// It is answered with this frame, or not at all.
    Answered(Option<Bytes>),
    /// It comes from an incompatible agent that gossips at this address.
    Incompatible(SocketAddr, Mismatch),
}

/// End of a stream.
#[derive(Debug)]
pub(super) struct Ended<'a> {
    pub(super) to: SocketAddr,
    pub(super) purpose: Purpose,
    /// Answer of the other, or the reason for which there is none.
    pub(super) answer: Result<Opened<'a>, String>,
    /// Failure of the stream itself, which tells of the other's host.
    pub(super) failure: Option<NoAnswer>,
    /// True if the peer answered with another cluster's name. With encryption, that answer is authenticated.
    pub(super) is_other_cluster: bool,
    /// Set if the peer has shown that it is incompatible. With encryption, that answer is authenticated.
    pub(super) mismatch: Option<Mismatch>,
}

impl Ended<'_> {
    /// False if the stream was dropped from the queue.
    pub(super) fn was_dialled(&self) -> bool {
        !matches!(&self.failure, Some(NoAnswer::Failed(why)) if why == GIVEN_UP)
    }
}
