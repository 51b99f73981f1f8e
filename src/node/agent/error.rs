//! Defines the errors that stop the agent or prevent it from starting.

use std::io;

use chronik_core::gossip::MetadataTooLarge;
use chronik_providers::SpecError;
use tokio::task::JoinError;

use crate::{
    http,
    net::{advertise, sockets},
    storage::{api_token::TokenError, key_file::KeyFileError, state_dir::StateError},
};

/// The reason why the agent failed to start or did not shut down cleanly.
#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    /// The gossip address cannot be bound.
    #[error(transparent)]
    Bind(#[from] sockets::BindError),
    /// The API's address cannot be bound.
    #[error(transparent)]
    Http(#[from] http::BindError),
    /// The API token file is unusable.
    #[error(transparent)]
    Token(#[from] TokenError),
    /// No address to advertise can be chosen.
    #[error(transparent)]
    Advertise(#[from] advertise::AdvertiseError),
    /// The state directory is unusable.
    #[error(transparent)]
    State(#[from] StateError),
    /// The gossip key file cannot be loaded.
    #[error(transparent)]
    Keys(#[from] KeyFileError),
    /// The metadata of this node is too large.
    #[error(transparent)]
    Metadata(#[from] MetadataTooLarge),
    /// A seed provider's spec is invalid.
    #[error("--retry-join: {0}")]
    Spec(#[from] SpecError),
    /// An operating system call failed.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// A second signal interrupted the graceful leave.
    #[error(
        "stopped by a second signal before the leave was announced; \
         other members will mark this node as failed"
    )]
    Aborted,
    /// A task exited unexpectedly.
    #[error("the {0} task exited unexpectedly; this is a bug in the agent, please report it")]
    TaskEnded(&'static str),
    /// A task panicked.
    #[error("a task failed: {0}; this is a bug in the agent, please report it")]
    TaskFailed(#[from] JoinError),
}

impl AgentError {
    /// Returns true if only a configuration change can fix the error. Other errors may be transient, so a restart may
    /// succeed.
    pub fn is_of_configuration(&self) -> bool {
        let is_of_keys =
            matches!(self, Self::Keys(error) if !matches!(error, KeyFileError::Io { .. }));
        is_of_keys || matches!(self, Self::Metadata(_) | Self::Spec(_))
    }
}
