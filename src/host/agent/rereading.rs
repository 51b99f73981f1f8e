//! Changes the configuration at run time, on SIGHUP or an API request. Each change is validated first and applied
//! atomically.

use std::sync::Arc;

use chronik_providers::Reach;
use tokio::sync::{mpsc, oneshot, watch};

use super::{error::AgentError, settings};
use crate::{
    config::{Change, Config, DEFAULT_GOSSIP_PORT, sources::Sources},
    configuration::{Answered, Configuration, InUse, Request, Wanted},
    handle::Handle,
    key_file,
    log::subscriber::Levels,
    shutdown::Hangups,
    token::Token,
};

/// The owner of the live configuration. It outlives in-process restarts of the agent.
#[derive(Debug)]
pub(super) struct Keeper {
    sources: Sources,
    levels: Levels,
    in_use: watch::Sender<Arc<InUse>>,
    requests: mpsc::Receiver<Request>,
    hangups: Hangups,
}

/// A configuration change that has been validated but not yet applied.
struct Checked {
    sources: Sources,
    config: Config,
    token: Option<Token>,
    changes: Vec<Change>,
}

impl Keeper {
    /// Creates the owner of `config`, which was built from `sources`, and returns it with a handle for readers.
    ///
    /// # Errors
    /// Fails if the API token file is unusable.
    pub(super) fn new(
        config: Config,
        sources: Sources,
        levels: Levels,
    ) -> Result<(Self, Configuration), AgentError> {
        let token = config.http_token_file.as_deref().map(Token::read).transpose()?;
        let (configuration, in_use, requests) = Configuration::new(Arc::new(config), token);
        let hangups = Hangups::catch("run `chronik-agent config reload` to reload the --config file");
        Ok((Self { sources, levels, in_use, requests, hangups }, configuration))
    }

    /// Applies each reload or override request to the agent behind `handle`.
    pub(super) async fn keep(&mut self, handle: &Handle) {
        loop {
            let (wanted, reply) = tokio::select! {
                () = self.hangups.next() => (Wanted::Reading, None),
                Some((wanted, reply)) = self.requests.recv() => (wanted, Some(reply)),
            };
            let changed = self.change(wanted, handle).await;
            tell(&changed);
            // The client may have gone.
            reply.map(|reply: oneshot::Sender<Answered>| reply.send(changed).ok());
        }
    }

    async fn change(&mut self, wanted: Wanted, handle: &Handle) -> Answered {
        let (sources, before) = (self.sources.clone(), self.in_use.borrow().clone());
        let reads = matches!(wanted, Wanted::Reading);
        let used = before.config.clone();
        // Disk I/O may be slow, so it runs on a blocking thread.
        let checked = tokio::task::spawn_blocking(move || check(&used, &sources, wanted));
        let checked = checked.await.map_err(|error| error.to_string())??;
        let Checked { sources, config, token, mut changes } = checked;
        let announced = settings::metadata(&config, handle.snapshot().about.advertised);
        let announced = handle.announce(announced.endpoints, announced.tags).await;
        announced.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
        self.levels.set(&config.log_level);
        self.sources = sources;
        let waiting = changes.iter().filter(|change| change.waits).cloned().collect();
        let readings = before.readings + u64::from(reads);
        self.in_use.send_replace(Arc::new(InUse { config: Arc::new(config), token, waiting, readings }));
        // Report changes that need a restart only for a reload, not for a run-time override.
        changes.retain(|change| reads || !change.waits);
        Ok(changes)
    }
}

/// Builds the new configuration and validates it, including its token file, key file and providers, as at startup.
fn check(used: &Config, sources: &Sources, wanted: Wanted) -> Result<Checked, String> {
    let sources = match wanted {
        Wanted::Reading => sources.reread(),
        Wanted::Saying { tags, log_level } => sources.say(tags, log_level.as_deref()),
    };
    let sources = sources.map_err(|error| error.to_string())?;
    let next = sources.config().map_err(|error| error.to_string())?;
    let (config, changes) = used.follow(&next).map_err(|error| error.to_string())?;
    let token = config.http_token_file.as_deref().map(Token::read).transpose();
    let token = token.map_err(|error| error.to_string())?;
    for spec in &config.retry_join {
        let ready = spec.connect_within(Reach::of(config.bind), DEFAULT_GOSSIP_PORT);
        ready.map_err(|error| format!("--retry-join {spec}: {error}"))?;
    }
    if let Some(path) = &config.encrypt_key_file {
        key_file::read(path).map_err(|error| error.to_string())?;
    }
    Ok(Checked { sources, config, token, changes })
}

/// Logs one line per change, or the error.
fn tell(changed: &Answered) {
    match changed {
        Ok(changes) if changes.is_empty() => {
            tracing::info!("reloaded the configuration: nothing has changed")
        }
        Ok(changes) => {
            for change in changes {
                if change.waits {
                    tracing::warn!("{change}: run `systemctl restart chronik-agent`");
                } else {
                    tracing::info!("{change}");
                }
            }
        }
        Err(error) => tracing::error!("cannot apply the new configuration; keeping the current one: {error}"),
    }
}
