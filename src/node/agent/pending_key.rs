//! Holds back a new gossip key until every member has it. [`chronik_core::key_rollout`] has the rule.

use std::time::Duration;

use chronik_core::{key_rollout::KeyRollout, wire::KeyId};
use chronik_os::clock::now;

use crate::{
    config::Config,
    handle::Handle,
    storage::{
        key_file::{self, KeyFileError},
        plain_gossip,
    },
};

const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// When a run of the agent uses its gossip key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KeyUse {
    AtOnce,
    /// If the key is new, the run only announces it. The caller restarts the agent after [`wait_for_rollout`].
    AfterRollout,
}

/// Returns the id of the configured key, if the agent's last run had none.
pub(super) fn new_key_id(config: &Config) -> Result<Option<KeyId>, KeyFileError> {
    let Some(path) = &config.encrypt_key_file else {
        return Ok(None);
    };
    if config.require_encryption || !plain_gossip::exists(&config.state_dir) {
        return Ok(None);
    }

    let id = key_file::read(path)?.sending().id();
    tracing::warn!(key = %id, "gossip is not encrypted until every member has been restarted with this key");
    Ok(Some(id))
}

/// Records for the next run whether this one gossips without a key.
pub(super) fn record(config: &Config, is_plain: bool) {
    if let Err(error) = plain_gossip::set(&config.state_dir, is_plain) {
        tracing::warn!(%error, "cannot record whether gossip is encrypted: make the state directory writable");
    }
}

/// Returns once the agent must restart with the key that it announces.
pub(super) async fn wait_for_rollout(handle: &Handle) {
    let mut rollout = KeyRollout::default();
    loop {
        let snapshot = handle.snapshot();
        if rollout.is_due(snapshot.about.id, &snapshot.membership, now()) {
            return;
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
