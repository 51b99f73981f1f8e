//! Keeps this host's maintenance turn across restarts of the agent, and logs its start and release.

use std::path::PathBuf;

use chronik_core::turn::HostTurn;
use chronik_os::{clock::now, shutdown};

use crate::{config::Config, handle::Handle, storage::held_turn};

pub(crate) fn restore(handle: &Handle, config: &Config) {
    let turn = HostTurn::new(
        rand::random(),
        held_turn::load(&config.state_dir),
        shutdown::is_scheduled(),
        now(),
    );
    handle
        .operator
        .turns
        .turn
        .update(|current| *current = turn.with_drain_time(config.drain_time()));
}

/// Saves the turn whenever it changes. A failure does not hold up the turn, because a reboot may be the cure.
pub(crate) async fn watch(handle: Handle, state_dir: PathBuf) {
    let mut changes = handle.operator.turns.turn.subscribe();
    let mut saved = held_turn::load(&state_dir);
    loop {
        let changed = changes.wait_for(|turn| turn.held() != saved);
        let Ok(held) = changed.await.map(|turn| turn.held()) else {
            return;
        };

        match (&saved, &held) {
            (None, Some((_, ask))) => {
                tracing::info!(owner = ask.owner, "this host has the maintenance turn")
            }
            (_, None) => tracing::info!("this host has released its maintenance turn"),
            (Some(_), Some(_)) => {}
        }

        saved.clone_from(&held);
        let dir = state_dir.clone();
        let written = tokio::task::spawn_blocking(move || held_turn::save(&dir, held)).await;
        if let Ok(Err(error)) = written {
            tracing::warn!(%error, "cannot save the maintenance turn; a restart of the agent releases it");
        }
    }
}
