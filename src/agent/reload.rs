//! Changes the configuration at run time, on SIGHUP or an API request. Each change is validated first and applied
//! atomically.

use std::sync::Arc;

use tokio::sync::{mpsc, oneshot, watch};

use super::{core_settings, error::AgentError, next_start};
use crate::{
    config::{Change, Config, DEFAULT_GOSSIP_PORT, sources::Sources},
    handle::{
        Handle,
        live_config::{
            ActiveConfig, ConfigUpdate, ConfigUpdateRequest, ConfigUpdateResult, LiveConfig,
        },
    },
    os::{log::subscriber::Levels, signals::SighupListener},
    storage::{api_token::Token, key_file},
};

/// The owner of the live configuration. It outlives in-process restarts of the agent.
#[derive(Debug)]
pub(super) struct ConfigReloader {
    sources: Sources,
    levels: Levels,
    active: watch::Sender<Arc<ActiveConfig>>,
    requests: mpsc::Receiver<ConfigUpdateRequest>,
    sighup: SighupListener,
    is_rejected: watch::Sender<bool>,
    start_error: watch::Sender<Option<String>>,
}

/// A configuration change that has been validated but not yet applied.
struct ValidatedConfigChange {
    sources: Sources,
    config: Config,
    token: Option<Token>,
    changes: Vec<Change>,
}

impl ConfigReloader {
    /// Creates the owner of `config`, which was built from `sources`, and returns it with a handle for readers.
    ///
    /// # Errors
    /// Fails if the API token file is unusable.
    pub(super) fn new(
        config: Config,
        sources: Sources,
        levels: Levels,
    ) -> Result<(Self, LiveConfig), AgentError> {
        let token = config
            .http_token_file
            .as_deref()
            .map(Token::read)
            .transpose()?;
        let (configuration, active, requests) = LiveConfig::new(Arc::new(config), token);
        let sighup =
            SighupListener::catch("run `chronik-agent config reload` to reload the --config file");
        let LiveConfig {
            is_rejected,
            start_error,
            ..
        } = configuration.clone();
        Ok((
            Self {
                sources,
                levels,
                active,
                requests,
                sighup,
                is_rejected,
                start_error,
            },
            configuration,
        ))
    }

    /// Applies each reload or override request to the agent behind `handle`.
    pub(super) async fn serve(&mut self, handle: &Handle) {
        let mut file_check = Box::pin(next_start::watch(
            self.sources.clone(),
            self.start_error.clone(),
        ));
        loop {
            let (update, reply) = tokio::select! {
                never = &mut file_check => match never {},
                () = self.sighup.next() => (ConfigUpdate::Reading, None),
                Some((update, reply)) = self.requests.recv() => (update, Some(reply)),
            };
            let is_reload = matches!(update, ConfigUpdate::Reading);
            let changed = self.change(update, handle).await;
            if is_reload {
                self.is_rejected.send_replace(changed.is_err());
            }
            log_result(&changed);
            // The client may have gone.
            reply.map(|reply: oneshot::Sender<ConfigUpdateResult>| reply.send(changed).ok());
        }
    }

    async fn change(&mut self, update: ConfigUpdate, handle: &Handle) -> ConfigUpdateResult {
        let (sources, before) = (self.sources.clone(), self.active.borrow().clone());
        let is_reload = matches!(update, ConfigUpdate::Reading);
        let used = before.config.clone();
        // Disk I/O may be slow, so it runs on a blocking thread.
        let checked = tokio::task::spawn_blocking(move || validate_change(&used, &sources, update));
        let checked = checked.await.map_err(|error| error.to_string())??;
        let ValidatedConfigChange {
            sources,
            config,
            token,
            mut changes,
        } = checked;
        let announced = core_settings::metadata(&config, handle.snapshot().about.advertised);
        let announced = handle.announce(announced.endpoints, announced.tags).await;
        announced
            .map_err(|error| error.to_string())?
            .map_err(|error| error.to_string())?;
        if token
            .as_ref()
            .zip(before.token.as_ref())
            .is_some_and(|(new, old)| !new.is_same_as(old))
        {
            tracing::info!("replaced the API token");
        }
        self.levels.set(&config.log_level);
        self.sources = sources;
        let waiting = changes
            .iter()
            .filter(|change| change.waits)
            .cloned()
            .collect();
        let readings = before.readings + u64::from(is_reload);
        self.active.send_replace(Arc::new(ActiveConfig {
            config: Arc::new(config),
            token,
            waiting,
            readings,
        }));
        // Report changes that need a restart only for a reload, not for a run-time override.
        changes.retain(|change| is_reload || !change.waits);
        Ok(changes)
    }
}

/// Builds the new configuration and validates it, including its token file, key file and providers, as at startup.
fn validate_change(
    used: &Config,
    sources: &Sources,
    update: ConfigUpdate,
) -> Result<ValidatedConfigChange, String> {
    let sources = match update {
        ConfigUpdate::Reading => sources.reread(),
        ConfigUpdate::Saying { tags, log_level } => sources.say(tags, log_level.as_deref()),
    };
    let sources = sources.map_err(|error| error.to_string())?;
    let next = sources.config().map_err(|error| error.to_string())?;
    let (config, changes) = used.follow(&next).map_err(|error| error.to_string())?;
    let token = config
        .http_token_file
        .as_deref()
        .map(Token::read)
        .transpose();
    let token = token.map_err(|error| error.to_string())?;
    let reach = super::seed_polling::reach(&config);
    for spec in &config.retry_join {
        let ready = spec.connect_within(reach, DEFAULT_GOSSIP_PORT);
        ready.map_err(|error| format!("--retry-join {spec}: {error}"))?;
    }
    if let Some(path) = &config.encrypt_key_file {
        key_file::read(path).map_err(|error| error.to_string())?;
    }
    Ok(ValidatedConfigChange {
        sources,
        config,
        token,
        changes,
    })
}

/// Logs one line per change, or the error.
fn log_result(changed: &ConfigUpdateResult) {
    match changed {
        Ok(changes) if changes.is_empty() => {
            tracing::info!("reloaded the configuration: no setting has changed")
        }
        Ok(changes) => {
            for change in changes {
                if change.waits && crate::os::kubernetes::is_in_pod() {
                    tracing::warn!("{change}: this takes effect when the pod restarts");
                } else if change.waits {
                    tracing::warn!("{change}: run `systemctl restart chronik-agent`");
                } else {
                    tracing::info!("{change}");
                }
            }
        }
        Err(error) => {
            tracing::error!("cannot apply the new configuration; keeping the current one: {error}")
        }
    }
}
