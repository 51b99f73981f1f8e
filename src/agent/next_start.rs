//! Finds out whether the agent could start again from the files that are on disk now.

use std::{convert::Infallible, path::Path, sync::Arc, time::Duration};

use tokio::{sync::watch, task::spawn_blocking, time::sleep};
use tracing::subscriber::{NoSubscriber, with_default};

use crate::{
    config::sources::Sources,
    storage::{api_token::Token, key_file, state_dir::StateDir},
};

const INTERVAL: Duration = Duration::from_secs(10);

/// Keeps `error` up to date, and logs each new one.
pub(super) async fn watch(sources: Sources, error: watch::Sender<Option<String>>) -> Infallible {
    let sources = Arc::new(sources);
    loop {
        sleep(INTERVAL).await;
        let sources = sources.clone();
        // The start has already logged the warnings about these files.
        let checked =
            spawn_blocking(move || with_default(NoSubscriber::new(), || check(&sources).err()));
        let found = checked.await.unwrap_or_default();
        if found != *error.borrow() {
            found
                .iter()
                .for_each(|error| tracing::warn!(error, "the agent would fail its next start"));
            error.send_replace(found);
        }
    }
}

fn check(sources: &Sources) -> Result<(), String> {
    let config = sources
        .reread()
        .and_then(|it| it.config())
        .map_err(|it| it.to_string())?;
    // A pipe can be read only once.
    let is_file = |path: &&Path| !path.exists() || path.is_file();
    config
        .http_token_file
        .as_deref()
        .filter(is_file)
        .map(Token::read)
        .transpose()
        .map_err(|it| it.to_string())?;
    config
        .encrypt_key_file
        .as_deref()
        .filter(is_file)
        .map(key_file::read)
        .transpose()
        .map_err(|it| it.to_string())?;
    StateDir::check_record(&config.state_dir).map_err(|it| it.to_string())
}
