//! Keeps a launcher that was given the wrong directory from starting a full seat's server without its data.

use tokio::task::spawn_blocking;

use crate::{
    handle::Stopped,
    http::{response::problem::Problem, state::Api},
    storage::data_dir_record,
};

/// Refuses a `dir` without a member's data, if this host's seat is full and its data was found in another directory.
pub(super) async fn check_unidentified(api: &Api, dir: &str) -> Result<(), Problem> {
    let snapshot = api.handle.snapshot();
    let own = snapshot.roster.list.copies.holder(snapshot.about.id);
    // An agent that has just started may not have its seats yet.
    if own.is_some_and(|own| !own.is_full) || snapshot.founding.own_data.is_none() {
        return Ok(());
    }

    let state_dir = api.shared.configuration.now().config.state_dir.clone();
    let record = data_dir_record::path(&state_dir);
    let loading = spawn_blocking(move || data_dir_record::load(&state_dir));
    let known = loading.await.map_err(|_| Stopped)?;
    let Some(known) = known.filter(|known| known != dir) else {
        return Ok(());
    };

    api.handle.peers.refuse_directory().await?;
    Err(Problem::conflict(&format!(
        "{dir} has no member's data, but this host's data was in {known}: give that directory, mount \
         its volume, or move its hidden .chronik-* files too; to start empty in the new one, first \
         delete {}",
        record.display()
    )))
}

/// Records that `dir` has the data. A failure only warns, because it must not keep intact data from starting.
pub(super) async fn remember(api: &Api, dir: String) -> Result<(), Stopped> {
    let state_dir = api.shared.configuration.now().config.state_dir.clone();

    let saving = spawn_blocking(move || {
        if data_dir_record::load(&state_dir).as_ref() != Some(&dir)
            && let Err(error) = data_dir_record::save(&state_dir, dir)
        {
            tracing::warn!(%error, "cannot store the server's directory: make --state-dir writable");
        }
    });
    saving.await.map_err(|_| Stopped)
}
