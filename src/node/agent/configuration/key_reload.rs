//! Loads the gossip keyring at startup, and reloads it on SIGHUP or when the key file changes. If the file cannot be
//! loaded, the current keys stay in use.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use chronik_core::wire::{Encryption, KeyChange, Keyring};
use chronik_os::signals::SighupListener;
use rand::CryptoRng;
use tokio::{sync::mpsc, time::MissedTickBehavior};

use crate::{
    config::Config,
    handle::Handle,
    storage::key_file::{self, KeyFileError},
};

/// Maximum number of keyring changes waiting to be written. Further changes are rejected.
pub(crate) const MAX_QUEUED_CHANGES: usize = 16;
/// Interval between checks of the key file for changes. A key rotation takes longer than this.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Loads the gossip encryption settings at startup. Without a key file, returns `None` and logs a warning unless gossip
/// is bound to loopback. `rng` must be cryptographically secure.
pub(crate) fn load_at_startup(
    config: &Config,
    bound: SocketAddr,
    rng: &mut impl CryptoRng,
) -> Result<Option<Encryption>, KeyFileError> {
    let Some(path) = &config.encrypt_key_file else {
        if !bound.ip().is_loopback() {
            tracing::warn!(
                %bound,
                "gossip is not encrypted: anyone who can reach this port can read and disturb \
                 it; create a gossip key with `chronik-agent keygen` and give every agent \
                 --encrypt-key-file"
            );
        }
        return Ok(None);
    };

    let keyring = key_file::read(path)?;
    // The boot id prefixes every nonce, so it must be new at each start.
    let mut boot = [0; 16];
    rng.fill_bytes(&mut boot);

    let sends = keyring.sending().id();
    let keys = keyring.ids().count();
    tracing::info!(%sends, keys, "gossip is encrypted");
    Ok(Some(Encryption { keyring, boot }))
}

/// Watches the key file until the agent stops, and writes to it the keyring changes that authenticated members request.
/// `in_use` is the keyring loaded at startup.
pub(crate) async fn watch_key_file(
    path: PathBuf,
    mut in_use: Keyring,
    mut changes: mpsc::Receiver<KeyChange>,
    handle: Handle,
) {
    let mut sighup = SighupListener::catch("a new --encrypt-key-file is still noticed");
    let mut poll_timer = tokio::time::interval(POLL_INTERVAL);
    poll_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // No version counts as loaded at first, so the first poll reads the file again. It may have changed since startup.
    let mut loaded_version = None;

    loop {
        // Wait for a reason to load the file. Only a member's request comes with a change to apply.
        let change = tokio::select! {
            () = sighup.next() => None,
            Some(change) = changes.recv() => Some(change),
            _ = poll_timer.tick() => {
                let version = key_file::version(&path);
                // A poll skips a file that is unchanged, or whose metadata cannot be read.
                if version == loaded_version || version.is_none() {
                    continue;
                }
                None
            }
        };

        // Disk I/O may be slow, so it runs on a blocking thread.
        let file = path.clone();
        let reload = tokio::task::spawn_blocking(move || {
            with_version(&file, || reload_keyring(&file, change.as_ref()))
        });
        let Ok((version, keyring)) = reload.await else {
            continue;
        };
        loaded_version = version;

        // After an earlier load error, send even an unchanged keyring, to clear the error from snapshots.
        let is_unchanged = keyring.as_ref().ok() == Some(&in_use);
        if is_unchanged && handle.snapshot().encryption.trouble.is_none() {
            continue;
        }

        match &keyring {
            Ok(keyring) => {
                let sends = keyring.sending().id();
                let keys = keyring.ids().count();
                tracing::info!(%sends, keys, "loaded the gossip keys");
                in_use = keyring.clone();
            }
            Err(error) => {
                tracing::error!(%error, "cannot update the gossip keys; keeping the current ones")
            }
        }
        // A load error is sent too, so that the key status shows it. The call fails only if the agent has stopped.
        if handle.set_keyring(keyring).await.is_err() {
            return;
        }
    }
}

/// Returns the file's version and the result of `load`. The version is read first, so that a file which is replaced
/// meanwhile is loaded at the next poll.
fn with_version<T>(path: &Path, load: impl FnOnce() -> T) -> (Option<key_file::Version>, T) {
    let version = key_file::version(path);
    (version, load())
}

/// Reads the key file. If a change is given, applies it and writes the file back.
fn reload_keyring(path: &Path, change: Option<&KeyChange>) -> Result<Keyring, String> {
    let mut keyring = key_file::read(path).map_err(|error| error.to_string())?;
    if let Some(change) = change {
        let before = keyring.clone();
        change
            .apply(&mut keyring)
            .map_err(|error| error.to_string())?;
        if keyring != before {
            key_file::write(path, &keyring).map_err(|error| error.to_string())?;
        }
    }
    Ok(keyring)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// A key file counts as changed, and is reloaded, while its version differs from the one that was recorded as
    /// loaded.
    #[test]
    fn file_that_is_replaced_during_a_read_still_counts_as_changed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        let replacement = dir.path().join("key.new");
        fs::write(&path, "old").unwrap();
        fs::write(&replacement, "new").unwrap();

        let old_version = key_file::version(&path);

        let replace_during_read = || fs::rename(&replacement, &path).unwrap();
        let (recorded_version, ()) = with_version(&path, replace_during_read);

        let current_version = key_file::version(&path);
        assert_eq!(recorded_version, old_version);
        assert_ne!(recorded_version, current_version);
    }
}
