//! Checks this host's settings, state and free space for the status. That takes file I/O, which the event loop must not wait for.

use std::{path::Path, time::Duration};

use chronik_os::{clock::now, socket_owner, systemd};
use chronik_rules::status::{Code, Problem, list};

use crate::{
    config::{Config, HttpAddr},
    handle::{Handle, live_config::LiveConfig},
    storage::{
        disk_space::{OldCopies, VolumeSpace},
        state_dir::StateDir,
        volume_record,
    },
};

const INTERVAL: Duration = Duration::from_secs(10);

/// The note about old data returns with the remaining copies.
const MAX_NAMED_COPIES: usize = 10;

/// Publishes this host's notes, volumes and settings for the status. Repeats that after each reload, when `start_error`
/// changes, and at intervals. Only a host with `--server` has its volumes measured.
pub(crate) async fn watch(handle: Handle, mut configuration: LiveConfig) {
    let mut rejections = configuration.is_rejected.subscribe();
    let mut start_errors = configuration.start_error.subscribe();

    loop {
        let active = configuration.now();
        let is_rejected = *rejections.borrow_and_update();
        let config = active.config.clone();
        let reported = handle
            .operator
            .space
            .launcher()
            .report(now())
            .map(|report| report.volumes.clone());
        let copies = handle.operator.space.launcher().old_copies.clone();

        // Only an `exec` that keeps reporting would notice a deletion.
        let old_data = if reported.is_some() {
            old_data_note(config.node_name.as_str(), &copies)
        } else {
            None
        };

        let checked = tokio::task::spawn_blocking(move || {
            let volumes = if config.server.is_some() {
                measure(&config, reported)
            } else {
                Vec::new()
            };
            (check(&config, is_rejected, &volumes, &copies), volumes)
        });
        let (mut notes, volumes) = checked.await.unwrap_or_default();
        notes.extend(old_data);

        for error in start_errors.borrow_and_update().iter() {
            let me = Some(active.config.node_name.as_str());
            let message = format!("the agent would fail its next start: {error}");
            let fix = "correct that before the agent or its host restarts";
            notes.push(Problem::note(Code::NextStartFails, me, message).with_fix(fix));
        }

        handle.operator.status.state.update(|state| {
            state.volumes = volumes;
            state.notes = notes;
            state.is_repair_off =
                active.config.replace_failed.0.is_none() && !active.config.auto_replace;
            state.statefulset.clone_from(&active.config.statefulset);
        });

        tokio::select! {
            () = configuration.wait_for_reload(active.readings) => {}
            _ = rejections.changed() => {}
            _ = start_errors.changed() => {}
            () = tokio::time::sleep(INTERVAL) => {}
        }
    }
}

/// Returns the findings about a deleted state, a failed reload, nearly full volumes and an unprotected API.
fn check(
    config: &Config,
    is_rejected: bool,
    volumes: &[VolumeSpace],
    copies: &OldCopies,
) -> Vec<Problem> {
    let me = Some(config.node_name.as_str());
    let mut notes = Vec::new();

    if StateDir::lacks_node(&config.state_dir) {
        notes.push(deleted_state(config));
    }
    if is_rejected {
        let message = "the last reload failed, so the agent may not start again";
        let fix = "run `chronik-agent config reload` to reload and see the error";
        notes.push(Problem::note(Code::ConfigRejected, me, message).with_fix(fix));
    }
    if let Some(note) = nearly_full(me, volumes, copies) {
        notes.push(note);
    }
    if let Some(note) = unrestricted_api(config) {
        notes.push(note);
    }
    notes
}

/// Describes a state that was deleted under the running agent. It is not written again: some of its files exist only on
/// disk, the key without them could break a promise, and a deletion before a restart is how an operator starts afresh.
fn deleted_state(config: &Config) -> Problem {
    let me = config.node_name.as_str();
    let message = format!(
        "the state of {me} is gone from --state-dir {}, so its next start loses its id, its votes and any drain",
        config.state_dir.display()
    );
    let fix = format!(
        "if the directory was moved or unmounted, put it back, but never an older copy; otherwise restart the agent \
         on {me}, which joins as a new node"
    );
    Problem::new(Code::StateUnsaved, Some(me), message).with_fix(fix)
}

/// Returns the volumes of the data and the state. The agent may not see the server's mounts, so it prefers those that
/// `exec` has `reported`.
fn measure(config: &Config, reported: Option<Vec<VolumeSpace>>) -> Vec<VolumeSpace> {
    let mut volumes = reported.unwrap_or_else(|| {
        // The record lists the volumes on which the data was last seen. Here it only selects what to measure, so an
        // unreadable one counts as empty.
        let is_safe_without_record = true;
        let record =
            volume_record::read(&config.state_dir, is_safe_without_record).unwrap_or_default();
        record
            .mount_points()
            .filter_map(|dir| VolumeSpace::of(&dir))
            .collect()
    });
    if let Some(state_volume) = VolumeSpace::of(&config.state_dir) {
        volumes.push(state_volume);
    }

    volumes.sort_by(|one, other| one.path.cmp(&other.path));
    volumes.dedup_by(|one, other| one.path == other.path);
    volumes
}

/// Returns a note if any volume is nearly full. It names the old copies of the data that may be on such a volume.
fn nearly_full(me: Option<&str>, volumes: &[VolumeSpace], copies: &OldCopies) -> Option<Problem> {
    let full: Vec<_> = volumes
        .iter()
        .filter(|volume| volume.is_nearly_full())
        .map(|volume| volume.path.as_str())
        .collect();
    if full.is_empty() {
        return None;
    }

    // A copy is left out only if it is known to be on a volume that has room. A copy on no known volume is named,
    // because in a pod the agent knows the data's volume only by the path of its state directory.
    let is_on_other_volume = |copy: &str| {
        let holders = volumes
            .iter()
            .filter(|volume| Path::new(copy).starts_with(&volume.path));
        let innermost = holders.max_by_key(|volume| volume.path.len());
        innermost.is_some_and(|volume| !volume.is_nearly_full())
    };
    let copies: Vec<_> = copies
        .iter()
        .filter(|(path, _)| !is_on_other_volume(path))
        .map(|(path, bytes)| format!("{path} ({} MiB)", bytes.div_ceil(1 << 20)))
        .collect();

    let mut message = format!("the volume of {} is over 90% full", full.join(" and "));
    let mut fix = "free space there, or grow the volume";
    if !copies.is_empty() {
        message = format!("{message}; old data was moved aside to {}", list(&copies));
        fix = "grow the volume, or free space by deleting the copies that you do not need";
    }
    Some(Problem::note(Code::DiskNearlyFull, me, message).with_fix(fix))
}

/// Returns a note with the size of the data that was moved aside, and the command that deletes the oldest copies.
fn old_data_note(me: &str, copies: &OldCopies) -> Option<Problem> {
    if copies.is_empty() {
        return None;
    }

    let mebibytes = copies
        .values()
        .fold(0, |sum, bytes| bytes.saturating_add(sum))
        .div_ceil(1 << 20);
    let message = format!(
        "{me} keeps {mebibytes} MiB of old data, which may have writes that the cluster lacks"
    );

    let oldest = copies.keys().take(MAX_NAMED_COPIES).map(String::as_str);
    let paths = shlex::try_join(oldest).ok()?;
    let fix = format!("when you are sure that you need none of it, run `rm -r -- {paths}` on {me}");
    Some(Problem::note(Code::OldDataKept, Some(me), message).with_fix(fix))
}

/// Returns a note if the agent is a system service that cannot tell the server's user from the others. An agent that
/// was started by hand is usually an experiment.
fn unrestricted_api(config: &Config) -> Option<Problem> {
    // A Unix socket is protected by its file mode.
    let is_open = config.http_token_file.is_none()
        && config
            .http
            .iter()
            .any(|addr| matches!(addr, HttpAddr::Tcp(_)));
    let is_service = systemd::manages_state_dir(&config.state_dir);
    if !is_open || !is_service || !socket_owner::are_users_hidden() {
        return None;
    }

    let message = "the agent's user namespace hides this host's users, so any of them can report \
                   for a server that has its own user";
    let fix = "remove `PrivateUsers=` from the agent's unit, or create an API token, as under \
               \"Restrict changes\" in install.md";
    let me = Some(config.node_name.as_str());
    Some(Problem::note(Code::ApiUnrestricted, me, message).with_fix(fix))
}

#[cfg(test)]
mod tests {
    use std::{fs, process::Command};

    use chronik_rules::status::Platform;

    use super::*;

    #[test]
    fn note_on_old_data_has_its_size_and_a_command_that_deletes_only_the_copies() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("it's $data *");
        let [first, second, kept] = ["first", "second", "member"].map(|name| dir.join(name));
        for path in [&first, &second, &kept] {
            fs::create_dir_all(path).unwrap();
        }
        let copies = [&first, &second].map(|path| (path.display().to_string(), 3 << 20));

        let note = old_data_note("node-1", &copies.into()).unwrap();
        assert!(note.message.starts_with("node-1 keeps 6 MiB of old data"));

        let fix = Platform::Host.describe(&note.advice).unwrap();
        let command = fix.split('`').nth(1).unwrap();
        let status = Command::new("sh").args(["-c", command]).status().unwrap();
        assert!(status.success(), "{command}");
        assert!(!first.exists() && !second.exists() && kept.exists());
    }
}
