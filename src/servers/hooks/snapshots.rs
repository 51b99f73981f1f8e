//! Takes and restores snapshots through the optional hooks `snapshot`, `restore` and `stored-index`.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{self, Path},
    sync::Arc,
    time::Duration,
};

use chronik_core::node::Endpoints;
use futures_util::{StreamExt as _, TryStreamExt as _, future::BoxFuture};
use serde_json::{Value, json};
use tokio::process::Command;

use super::programs::{MAX_OUTPUT_BYTES, Programs, RESTORE, SNAPSHOT, STORED_INDEX};
use crate::{
    driver::{Identity, ServerDataDirs},
    launch::{data_archive::data_bytes, data_dir::has_data},
    snapshots::{DataPosition, RestoreJob, SnapshotStream, Snapshots, StoredPosition},
    staging::Staging,
    subprocess,
};

const INDEX_TIMEOUT: Duration = Duration::from_secs(60);
/// The longest wait for output from `snapshot`, which may first write the whole snapshot to a file.
const STALL_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// The longest time in which `restore` leaves the size of its directory unchanged.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(60 * 60);

#[derive(Debug)]
struct HookSnapshots {
    programs: Programs,
}

/// Returns the snapshots of the hooks in `dir`, if they have any. The agent announces `own`.
pub(super) fn of(dir: &Path, own: &Endpoints) -> Option<Arc<dyn Snapshots>> {
    let has_hooks = !dir.as_os_str().is_empty()
        && [SNAPSHOT, RESTORE]
            .iter()
            .all(|name| dir.join(name).exists());
    if !has_hooks {
        return None;
    }

    let programs = Programs::new(dir, own, INDEX_TIMEOUT);
    Some(Arc::new(HookSnapshots { programs }))
}

impl HookSnapshots {
    /// Runs the hook `name`, and returns its output. `limit` is the stall timeout and the measure of progress.
    fn run(
        &self,
        name: &str,
        input: &Value,
        limit: (Duration, impl Fn() -> u64 + Send),
    ) -> io::Result<Vec<u8>> {
        let hook = self.programs.dir.join(name);
        let input = input.to_string();
        let command = Command::new(&hook);

        let running = subprocess::run_while(command, input.as_bytes(), limit, MAX_OUTPUT_BYTES);
        subprocess::block_on(running)?.map_err(|why| failed(&hook, why))
    }

    /// Has the `restore` hook write the new cluster's data to `staging_dir`.
    fn restore_into(&self, job: &RestoreJob, staging_dir: &Path) -> io::Result<()> {
        let input = json!({
            "endpoints": job.endpoints,
            "name": job.name,
            "cluster_id": job.token,
            "snapshot": job.snapshot.as_deref().map(path_value).transpose()?,
            "data_dir": path_value(&job.dirs.dir)?,
            "staging_dir": path_value(staging_dir)?,
            "set": job.set.iter().cloned().collect::<BTreeMap<_, _>>(),
        });
        self.run(
            RESTORE,
            &input,
            (RESTORE_TIMEOUT, || data_bytes(staging_dir)),
        )?;

        if !has_data(staging_dir, &[])? {
            let hook = self.programs.dir.join(RESTORE);
            return Err(failed(&hook, "it left staging_dir empty"));
        }
        Ok(())
    }
}

impl Snapshots for HookSnapshots {
    fn position(&self) -> BoxFuture<'_, Result<DataPosition, String>> {
        Box::pin(async {
            let status = self.programs.status().await;
            let index = status.map_err(|error| error.to_string())?.applied;
            Ok(DataPosition {
                index,
                data_version: index.map(|index| index.to_string()),
            })
        })
    }

    fn stream(&self) -> BoxFuture<'_, Result<SnapshotStream, String>> {
        Box::pin(async {
            let hook = self.programs.dir.join(SNAPSHOT);
            let input = json!({"endpoints": self.programs.own});

            let output =
                subprocess::stream(Command::new(&hook), input.to_string().into(), STALL_TIMEOUT);
            let output = output.map_err(|why| failed(&hook, why).to_string())?;
            Ok(output.map_err(move |why| failed(&hook, why)).boxed())
        })
    }

    /// Runs the `stored-index` hook on the stopped server's data. Without that hook, the position is unknown.
    fn stored_position(&self, dirs: &ServerDataDirs) -> io::Result<StoredPosition> {
        let hook = self.programs.dir.join(STORED_INDEX);
        if !hook.exists() {
            return Ok(StoredPosition::default());
        }

        let input = json!({"data_dir": path_value(&dirs.dir)?});
        let no_progress = || 0;
        let output = self.run(STORED_INDEX, &input, (INDEX_TIMEOUT, no_progress))?;
        let index = serde_json::from_slice(&output)
            .map_err(|_| failed(&hook, "it printed neither a number nor null"))?;
        Ok(StoredPosition {
            index,
            ..StoredPosition::default()
        })
    }

    fn prepare(&self, job: &RestoreJob) -> io::Result<Option<Identity>> {
        Staging::of(&job.dirs.dir)?.build(|work| {
            self.restore_into(job, work)?;
            Ok(work.to_owned())
        })?;
        Ok(None)
    }

    fn install(&self, dirs: &ServerDataDirs) -> io::Result<()> {
        let staging = Staging::of(&dirs.dir)?;
        let ready = staging.ready();
        // If nothing is staged but the directory has data, an earlier attempt has installed it, and only the cleanup is
        // left.
        if ready.try_exists()? {
            merge(&staging, &ready, &dirs.dir)?;
        } else if !has_data(&dirs.dir, &[])? {
            return Err(io::Error::other(format!(
                "the restored data is missing from {}",
                ready.display()
            )));
        }
        staging.remove()
    }
}

/// Moves the entries of `from` into `to`. Existing subdirectories stay, because they may hold generated configuration.
fn merge(staging: &Staging, from: &Path, to: &Path) -> io::Result<()> {
    for entry in fs::read_dir(from)?.collect::<io::Result<Vec<_>>>()? {
        // The files of `exec` are skipped, because a hook that copies the old directory also copies the old server's
        // id.
        let name = entry.file_name();
        if name.as_encoded_bytes().starts_with(b".chronik-") {
            continue;
        }

        let target = to.join(name);
        if entry.file_type()?.is_dir() && target.is_dir() {
            merge(staging, &entry.path(), &target)?;
        } else {
            // `place` first moves anything that is already at `target` to the archive.
            staging.place(&entry.path(), &target)?;
        }
    }
    Ok(())
}

fn path_value(path: &Path) -> io::Result<Value> {
    Ok(serde_json::to_value(path::absolute(path)?)?)
}

fn failed(hook: &Path, why: impl std::fmt::Display) -> io::Error {
    io::Error::other(format!("hook {} failed ({why})", hook.display()))
}
