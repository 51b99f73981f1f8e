//! Provides a handle for reading the live configuration and requesting changes to it while the agent runs.

use std::{collections::BTreeMap, sync::Arc};

use chronik_core::node::TagKey;
use tokio::sync::{mpsc, oneshot, watch};

use crate::{
    config::{Change, Config},
    storage::api_token::Token,
};

pub use crate::compat::handle_live_config::*;

/// Capacity of the queue of change requests. Each is handled within milliseconds.
const MAX_QUEUED_REQUESTS: usize = 16;

/// The running agent's configuration at one moment.
#[derive(Debug)]
pub struct ActiveConfig {
    /// The settings in effect.
    pub config: Arc<Config>,
    /// The API token read from `--http-token-file`.
    pub token: Option<Token>,
    /// Changes that take effect only after a restart.
    pub waiting: Vec<Change>,
    /// Number of times the configuration has been loaded, including at startup.
    pub readings: u64,
}

/// A requested change to the live configuration.
#[derive(Debug)]
pub enum ConfigUpdate {
    /// Reload the config file.
    Reading,
    /// Override tags or the log level at run time.
    Saying {
        /// The tags to set. A value of `None` removes the tag.
        tags: BTreeMap<TagKey, Option<String>>,
        /// The new log level, unparsed.
        log_level: Option<String>,
    },
}

/// The result of a change request: the changed settings, or the reason why nothing was changed.
pub type ConfigUpdateResult = Result<Vec<Change>, String>;

/// A configuration change request and its reply channel.
pub(crate) type ConfigUpdateRequest = (ConfigUpdate, oneshot::Sender<ConfigUpdateResult>);

/// A handle for reading the live configuration and requesting changes.
#[derive(Debug, Clone)]
pub struct LiveConfig {
    active: watch::Receiver<Arc<ActiveConfig>>,
    requests: mpsc::Sender<ConfigUpdateRequest>,
    /// True if the latest reload failed.
    pub(crate) is_rejected: watch::Sender<bool>,
    /// The error with which the agent would fail to start from the files on disk.
    pub(crate) start_error: watch::Sender<Option<String>>,
}

impl LiveConfig {
    /// Creates a configuration that cannot change, for an agent embedded in another program.
    pub fn fixed(config: Arc<Config>, token: Option<Token>) -> Self {
        Self::new(config, token).0
    }

    /// Creates a changeable configuration. Also returns the sender of updates and the receiver of change requests.
    pub(crate) fn new(
        config: Arc<Config>,
        token: Option<Token>,
    ) -> (
        Self,
        watch::Sender<Arc<ActiveConfig>>,
        mpsc::Receiver<ConfigUpdateRequest>,
    ) {
        let (changes, active) = watch::channel(Arc::new(ActiveConfig {
            config,
            token,
            waiting: Vec::new(),
            readings: 1,
        }));
        let (requests, requested) = mpsc::channel(MAX_QUEUED_REQUESTS);
        let (is_rejected, start_error) = Default::default();
        (
            Self {
                active,
                requests,
                is_rejected,
                start_error,
            },
            changes,
            requested,
        )
    }

    /// Returns the current configuration.
    pub fn now(&self) -> Arc<ActiveConfig> {
        self.active.borrow().clone()
    }

    /// Waits until the configuration has been loaded more than `readings` times.
    pub(crate) async fn wait_for_reload(&mut self, readings: u64) {
        if self
            .active
            .wait_for(|now| now.readings > readings)
            .await
            .is_err()
        {
            std::future::pending().await
        }
    }

    /// Requests a reload or a run-time override, and returns the resulting changes.
    ///
    /// # Errors
    /// Returns the reason why the configuration was left unchanged.
    pub async fn change(&self, update: ConfigUpdate) -> ConfigUpdateResult {
        let embedded =
            |_| "this agent runs inside another program: change its configuration there".to_owned();
        let (reply, answer) = oneshot::channel();
        self.requests
            .send((update, reply))
            .await
            .map_err(embedded)?;
        answer
            .await
            .map_err(|_| "the agent is stopping".to_owned())?
    }
}
