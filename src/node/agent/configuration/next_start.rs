//! Finds out whether the agent could start again from the files that are on disk now.

use std::{sync::Arc, time::Duration};

use tokio::{sync::watch, task::spawn_blocking, time::sleep};
use tracing::subscriber::{NoSubscriber, with_default};

use crate::{
    config::sources::Sources,
    storage::{api_token::Token, key_file, state_dir::StateDir},
};

const INTERVAL: Duration = Duration::from_secs(10);

/// Checks every `INTERVAL` whether the agent could start again, and stores the obstacle in `error` for the status, or
/// `None` if there is none. Only a new error is logged. A check that panics counts as passed.
pub(crate) async fn watch(sources: Sources, error: watch::Sender<Option<String>>) -> ! {
    let sources = Arc::new(sources);
    loop {
        sleep(INTERVAL).await;

        // The start has already logged the warnings about these files.
        let sources = sources.clone();
        let silent_check =
            spawn_blocking(move || with_default(NoSubscriber::new(), || check(&sources).err()));
        let found = silent_check.await.unwrap_or_default();
        if found == *error.borrow() {
            continue;
        }

        if let Some(error) = &found {
            tracing::warn!(error, "the agent would fail its next start");
        }
        error.send_replace(found);
    }
}

/// Reads the files that a start needs, and returns the first error.
fn check(sources: &Sources) -> Result<(), String> {
    let sources = sources.reread().map_err(|error| error.to_string())?;
    let config = sources.config().map_err(|error| error.to_string())?;

    if let Some(path) = &config.http_token_file {
        Token::read(path).map_err(|error| error.to_string())?;
    }
    if let Some(path) = &config.encrypt_key_file {
        key_file::read(path).map_err(|error| error.to_string())?;
    }

    StateDir::check_record(&config.state_dir).map_err(|error| error.to_string())
}
