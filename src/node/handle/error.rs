//! Defines the errors that a request to the agent can return.

/// The error returned once the agent has stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the agent has stopped")]
pub struct Stopped;

/// The error for a request that was accepted but could not be persisted, so a crash would lose it. The write is retried
/// automatically, except for a reset, which has no effect and must be requested again.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("not on disk yet: {0}")]
pub struct Unwritten(pub String);

/// The reason why a request failed. `R` is the state machine's error type for rejecting it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HandleError<R = !> {
    /// The agent has stopped.
    #[error(transparent)]
    Stopped(#[from] Stopped),
    /// The disk write failed.
    #[error(transparent)]
    Unwritten(#[from] Unwritten),
    /// The request was rejected because it conflicts with this node's state.
    #[error("{0}")]
    Refused(R),
}
