//! Stores the ejections of other members, and makes this agent's own known before it stops.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use chronik_os::{clock::now, systemd, systemd_unit::EJECTING};
use chronik_rules::survivors::Ejected;
use tokio::{task::spawn_blocking, time::sleep};

use crate::{handle::Handle, storage::ejected_members};

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long an agent that is being ejected waits for the others to store that.
const ANNOUNCEMENT_TIMEOUT: Duration = Duration::from_secs(8);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Publishes the stored ejections. It must precede the event loop.
pub(crate) fn restore(handle: &Handle, state_dir: &Path) {
    let stored = ejected_members::load(state_dir);
    handle.operator.repair.state.update(|state| {
        state.absent.unmanaged.ejected = stored.members.clone();
        // `unaware_hosts` is the result of an earlier `eject` on this host, which the next one might print. Setting
        // `stored` to `None` makes `watch` rewrite the file without it.
        state.absent.stored = if stored.unaware_hosts.is_some() {
            None
        } else {
            Some(stored.members)
        };
    });
}

/// Writes the ejections whenever the event loop changes them, and retries a failed write. An ejected member is one that
/// `eject` has taken from its agent. Its server starts unchecked, so the set must survive restarts.
pub(crate) async fn watch(handle: Handle, state_dir: PathBuf) -> ! {
    let repair = &handle.operator.repair;
    let mut changes = repair.state.subscribe();
    loop {
        let is_unsaved = changes.wait_for(|state| {
            state.absent.stored.as_ref() != Some(&state.absent.unmanaged.ejected)
        });
        drop(is_unsaved.await);

        let ejected = repair.get().absent.unmanaged.ejected.clone();
        let is_saved = save(&handle, &state_dir, ejected.clone(), None).await;
        if is_saved {
            repair
                .state
                .update(|state| state.absent.stored = Some(ejected));
        } else {
            sleep(RETRY_INTERVAL).await;
        }
    }
}

/// If `eject` is stopping this agent, so that its server will start unchecked from now on, waits for up to
/// `ANNOUNCEMENT_TIMEOUT` until the hosts that could begin a recovery have stored that: the live agents with a server
/// and the voters, unless they are ejected too. It records those that have not, and `eject` warns about them. A failure
/// to record them appears in the status.
pub(crate) async fn announce(handle: Handle, state_dir: PathBuf) {
    if !Path::new(EJECTING).exists() {
        return;
    }
    let repair = &handle.operator.repair;
    // The event loop announces this flag in gossip.
    repair.state.update(|state| state.absent.is_ejecting = true);
    systemd::ask_for_time(
        "telling the other agents of the ejection",
        2 * ANNOUNCEMENT_TIMEOUT,
    );

    let deadline = now() + ANNOUNCEMENT_TIMEOUT;
    let mut unaware = unaware_hosts(&handle);
    while !unaware.is_empty() && now() < deadline {
        sleep(POLL_INTERVAL).await;
        unaware = unaware_hosts(&handle);
    }

    if !unaware.is_empty() {
        tracing::warn!(
            hosts = unaware.join(", "),
            "these agents do not know yet that this host's etcd will run without an agent"
        );
    }
    let ejected = repair.get().absent.unmanaged.ejected.clone();
    save(&handle, &state_dir, ejected, Some(unaware)).await;
}

/// Returns the names of the hosts whose agents have yet to store this host's ejection.
fn unaware_hosts(handle: &Handle) -> Vec<String> {
    let snapshot = handle.snapshot();
    let voters = snapshot
        .founding
        .cluster
        .as_ref()
        .map_or(&[][..], |cluster| &cluster.voters);
    let repair = handle.operator.repair.get();
    repair
        .absent
        .unmanaged
        .ejected
        .unaware_hosts(snapshot.about.id, &snapshot.membership, voters)
}

/// Writes the ejected members to the state directory, and returns true on success. A failure appears in the status.
/// `unaware` is given only when this host is ejected, and names the hosts that have not stored that.
async fn save(
    handle: &Handle,
    state_dir: &Path,
    ejected: Ejected,
    unaware: Option<Vec<String>>,
) -> bool {
    let dir = state_dir.to_owned();
    let written = spawn_blocking(move || ejected_members::save(&dir, ejected, unaware)).await;
    let result = written.unwrap_or_else(|error| Err(error.into()));

    handle
        .operator
        .repair
        .record_write("which members are ejected", &result);
    result.is_ok()
}
