//! Provides a handle for reading the live configuration and requesting changes to it while the agent runs.

use std::{collections::BTreeMap, sync::Arc};

use chronik_core::node::TagKey;
use tokio::sync::{mpsc, oneshot, watch};

use crate::{
    config::{Change, Config, ConfigError, sources::Sources},
    storage::api_token::Token,
};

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
    /// Reload the configuration, as on SIGHUP or `POST /v1/config/reload`: read the config file again, and apply the
    /// settings that can change without a restart.
    Reading,
    /// Set tags and the log level, as `POST /v1/config/set` does. These values override every other source until the
    /// process exits. No config file is read.
    Saying {
        /// The tags to set. A value of `None` removes the tag.
        tags: BTreeMap<TagKey, Option<String>>,
        /// The new log level, unparsed. `None` leaves it as it is, and `configured` removes an earlier override.
        log_level: Option<String>,
    },
}

impl ConfigUpdate {
    /// Creates a request to reload the config file.
    pub(crate) fn reload() -> Self {
        Self::Reading
    }

    /// Creates a request to override tags and the log level at run time.
    pub(crate) fn set_tags_and_log_level(
        tags: BTreeMap<TagKey, Option<String>>,
        log_level: Option<String>,
    ) -> Self {
        Self::Saying { tags, log_level }
    }

    /// Returns true for a reload, and false for a run-time override.
    pub(crate) fn is_reload(&self) -> bool {
        matches!(self, Self::Reading)
    }

    /// Returns the sources as they are after this update. A reload reads the config file, so it blocks.
    pub(crate) fn apply_to(self, sources: &Sources) -> Result<Sources, ConfigError> {
        match self {
            Self::Reading => sources.reread(),
            Self::Saying { tags, log_level } => sources.say(tags, log_level.as_deref()),
        }
    }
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
        let initial = ActiveConfig {
            config,
            token,
            waiting: Vec::new(),
            readings: 1,
        };
        let (active_tx, active_rx) = watch::channel(Arc::new(initial));
        let (request_tx, request_rx) = mpsc::channel(MAX_QUEUED_REQUESTS);

        let live_config = Self {
            active: active_rx,
            requests: request_tx,
            is_rejected: watch::Sender::default(),
            start_error: watch::Sender::default(),
        };
        (live_config, active_tx, request_rx)
    }

    /// Returns the current configuration.
    pub fn now(&self) -> Arc<ActiveConfig> {
        self.active.borrow().clone()
    }

    /// Waits until the configuration has been loaded more than `readings` times.
    pub(crate) async fn wait_for_reload(&mut self, readings: u64) {
        let reload = self.active.wait_for(|active| active.readings > readings);
        // A fixed configuration has no sender, and is never reloaded.
        if reload.await.is_err() {
            std::future::pending().await
        }
    }

    /// Requests a reload or a run-time override, and returns the resulting changes.
    ///
    /// # Errors
    /// Returns the reason why the configuration was left unchanged.
    pub async fn change(&self, update: ConfigUpdate) -> ConfigUpdateResult {
        let (reply, answer) = oneshot::channel();

        // Nothing receives the requests for a fixed configuration.
        if self.requests.send((update, reply)).await.is_err() {
            return Err(
                "this agent runs inside another program: change its configuration there".to_owned(),
            );
        }
        answer
            .await
            .map_err(|_| "the agent is stopping".to_owned())?
    }
}
