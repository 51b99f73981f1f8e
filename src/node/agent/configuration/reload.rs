//! Changes the configuration at run time, on SIGHUP or an API request. Each change is validated first and applied
//! atomically.

use std::sync::Arc;

use chronik_core::membership::Metadata;
use chronik_os::{log::subscriber::Levels, signals::SighupListener};
use tokio::sync::{mpsc, watch};

use super::{core_settings, next_start, persistent_tags};
use crate::{
    agent::{checks::own_endpoints, error::AgentError},
    config::{Change, Config, sources::Sources},
    handle::{
        Handle,
        live_config::{
            ActiveConfig, ConfigUpdate, ConfigUpdateRequest, ConfigUpdateResult, LiveConfig,
        },
    },
    storage::{api_token::Token, key_file},
};

/// The owner of the live configuration. It outlives in-process restarts of the agent.
#[derive(Debug)]
pub(crate) struct ConfigReloader {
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
    pub(crate) fn new(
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

        let reloader = Self {
            sources,
            levels,
            active,
            requests,
            sighup,
            is_rejected: configuration.is_rejected.clone(),
            start_error: configuration.start_error.clone(),
        };
        Ok((reloader, configuration))
    }

    /// Applies each reload or override request to the agent behind `handle`.
    pub(crate) async fn serve(&mut self, handle: &Handle) {
        // While this loop waits, it also checks regularly whether the agent could start again from the files on disk.
        let mut file_check = Box::pin(next_start::watch(
            self.sources.clone(),
            self.start_error.clone(),
        ));

        loop {
            let (update, reply) = tokio::select! {
                never = &mut file_check => never,
                () = self.sighup.next() => (ConfigUpdate::reload(), None),
                Some((update, reply)) = self.requests.recv() => (update, Some(reply)),
            };

            let is_reload = update.is_reload();
            let result = self.apply(update, handle).await;
            if is_reload {
                // This records whether the files on disk were refused. A run-time override says nothing about them.
                self.is_rejected.send_replace(result.is_err());
            }

            log_result(&result);
            if let Some(reply) = reply {
                // The client may have gone.
                reply.send(result).ok();
            }
        }
    }

    /// Validates `update` and puts it into effect. Returns the settings that have changed.
    async fn apply(&mut self, update: ConfigUpdate, handle: &Handle) -> ConfigUpdateResult {
        let before = self.active.borrow().clone();
        let is_reload = update.is_reload();

        // Disk I/O may be slow, so it runs on a blocking thread.
        let sources = self.sources.clone();
        let current = before.config.clone();
        let validation =
            tokio::task::spawn_blocking(move || validate_change(&current, &sources, update));
        let ValidatedConfigChange {
            sources,
            config,
            token,
            mut changes,
        } = validation.await.map_err(|error| error.to_string())??;

        persistent_tags::save(&config, &self.sources, &sources).await?;

        // Announcing the new endpoints and tags is the last step that can fail. It comes before any change in memory, so
        // that a failure leaves the old configuration fully in place.
        let metadata = core_settings::metadata(&config, handle.snapshot().about.advertised);
        let checks = &config.member.endpoint_checks;
        let announcement = announce(metadata.clone(), handle);
        let reload = own_endpoints::reload(checks, &metadata.endpoints, announcement, handle);
        if let Err(error) = reload.await {
            persistent_tags::save(&config, &sources, &self.sources).await?;
            return Err(error);
        }

        if let Some(new) = &token
            && let Some(old) = &before.token
            && !new.is_same_as(old)
        {
            tracing::info!("replaced the API token");
        }
        self.levels.set(&config.log_level);
        handle
            .channels
            .replace_after
            .send_replace(config.replace_failed.0);
        self.sources = sources;

        // A change that `waits` is not in effect: `config` keeps the old value until the agent restarts.
        let awaiting_restart = changes
            .iter()
            .filter(|change| change.waits)
            .cloned()
            .collect();
        self.active.send_replace(Arc::new(ActiveConfig {
            config: Arc::new(config),
            token,
            waiting: awaiting_restart,
            // A higher count restarts the pollers of the seed providers, so only a reload does that.
            readings: before.readings + u64::from(is_reload),
        }));

        // Report changes that need a restart only for a reload, not for a run-time override.
        if !is_reload {
            changes.retain(|change| !change.waits);
        }
        Ok(changes)
    }
}

async fn announce(metadata: Metadata, handle: &Handle) -> Result<(), String> {
    let announced = handle.announce(metadata.endpoints, metadata.tags).await;
    announced
        .map_err(|stopped| stopped.to_string())?
        .map_err(|too_large| too_large.to_string())
}

/// Builds the new configuration and validates it, including its token file, key file and providers, as at startup.
fn validate_change(
    current: &Config,
    sources: &Sources,
    update: ConfigUpdate,
) -> Result<ValidatedConfigChange, String> {
    let mut sources = update
        .apply_to(sources)
        .map_err(|error| error.to_string())?;
    if current.flags.member.persists_tags {
        sources
            .drop_redundant_tag_overrides()
            .map_err(|error| error.to_string())?;
    }

    let requested = sources.config().map_err(|error| error.to_string())?;
    // `follow` takes over the settings that can change at run time, and marks the other changes as waiting for a
    // restart. It fails if the new values conflict with those that must wait.
    let (config, changes) = current
        .follow(&requested)
        .map_err(|error| error.to_string())?;

    let token = match &config.http_token_file {
        Some(path) => Some(Token::read(path).map_err(|error| error.to_string())?),
        None => None,
    };

    // The providers and the keys are only tried here. Their own tasks load them.
    let reach = crate::agent::seeds::seed_polling::reach(&config);
    for spec in &config.retry_join {
        spec.connect_within(reach, config.seed_port())
            .map_err(|error| format!("--retry-join {spec}: {error}"))?;
    }
    if let Some(path) = &config.encrypt_key_file {
        key_file::read(path).map_err(|error| error.to_string())?;
    }

    #[cfg(feature = "tls")]
    check_new_ca_files(current, &config)?;

    Ok(ValidatedConfigChange {
        sources,
        config,
        token,
        changes,
    })
}

/// Refuses a new check with an unusable `ca_file`, which would take a working service out of the answers.
#[cfg(feature = "tls")]
fn check_new_ca_files(current: &Config, next: &Config) -> Result<(), String> {
    let mut new_checks = next.flags.member.endpoint_checks.clone();
    new_checks.retain(|check| !current.flags.member.endpoint_checks.contains(check));

    let problems = crate::config::endpoint_cas::check_endpoint_cas(&new_checks);
    if problems.is_empty() {
        Ok(())
    } else {
        Err(problems.join("; "))
    }
}

/// Logs one line per change, or the error.
fn log_result(result: &ConfigUpdateResult) {
    match result {
        Ok(changes) if changes.is_empty() => {
            tracing::info!("reloaded the configuration: no setting has changed")
        }
        Ok(changes) => {
            for change in changes {
                if change.waits && chronik_os::kubernetes::is_in_pod() {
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
