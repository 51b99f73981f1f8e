//! Recovers from a start under a clock that was over a year ahead.
//!
//! Peers refuse such a start timestamp, and every later start inherits it, because the timestamp only increases. It is
//! set back only if a peer and the local clock both contradict it: the clock alone may be the one that is behind.

use std::time::Duration;

use chronik_core::node::Epoch;
use tokio::time::sleep;

use crate::{
    config::Config,
    handle::Handle,
    storage::state_dir::{StateDir, StateError},
};

/// Interval at which a refused agent checks whether its clock has been corrected.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Waits until a peer refuses this run's start timestamp, and a start at the present time would be much earlier.
pub(crate) async fn wait_for_corrected_clock(handle: &Handle, unix_ms: impl Fn() -> u64) {
    let mut refusals = handle.channels.refused_epoch.subscribe();
    while mistaken_epoch(handle, unix_ms()).is_none() {
        // The handle owns the sender, so the wait cannot fail.
        refusals.wait_for(Option::is_some).await.ok();
        sleep(CHECK_INTERVAL).await;
    }
}

/// Sets the stored start timestamp back to the present if it is mistaken. The agent must have stopped.
pub(crate) fn correct(handle: &Handle, config: &Config, unix_ms: u64) -> Result<(), StateError> {
    let Some(mistaken) = mistaken_epoch(handle, unix_ms) else {
        return Ok(());
    };

    // A run under a temporary id has not stored its timestamp, and must leave the state alone.
    let state = StateDir::open(&config.state_dir)?;
    if let Ok(Some(mut node)) = state.node()
        && node.epoch == mistaken
    {
        node.epoch = Epoch(unix_ms);
        state.keep_node(&node)?;
    }
    Ok(())
}

fn mistaken_epoch(handle: &Handle, unix_ms: u64) -> Option<Epoch> {
    let refused = *handle.channels.refused_epoch.borrow();
    refused.filter(|epoch| chronik_core::gossip::is_far_ahead(*epoch, Epoch(unix_ms)))
}
