//! Implements `backup verify`, which restores a snapshot into a temporary directory.

use std::{
    fs::{self, DirBuilder, File},
    io::{self, Write as _},
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    pin::pin,
};

use chronik_backup::{KeyFile, source::OpenedSource};
use chronik_core::{escape::shown, node::Endpoints};
use chronik_servers::{
    ServerDataDirs, ServerFlag, TlsFiles, mounts::free_bytes, snapshots::RestoreJob,
};
use clap::Args;
use futures_util::TryStreamExt as _;
use serde::Deserialize;

use super::source::{AgentSettings, KeyFlag, SourceFlag, describe};
use crate::cli::{
    api_flags::ApiFlags,
    client::Client,
    error::CliError,
    output::{Outcome, Output},
};

/// Room for the restored log, and for a server that shares the disk to begin its next one.
const SPARE_BYTES: u64 = 256 << 20;

#[derive(Debug, Args)]
pub(super) struct VerifyArgs {
    #[command(flatten)]
    at: ApiFlags,
    /// Id of the backup [default: the latest]
    #[arg(value_name = "ID")]
    backup: Option<String>,
    #[command(flatten)]
    from: SourceFlag,
    #[command(flatten)]
    keys: KeyFlag,
    /// Check that this saved secrets file is current, and decrypt with it; a pipe or env:NAME works too
    #[arg(long, value_name = "FILE", conflicts_with = "backup_key_file")]
    secrets: Option<PathBuf>,
}

/// Downloads a backup into a temporary directory, and restores it there with the server's tool. The directory is
/// deleted afterwards, even after an `interrupt`.
pub(super) async fn run(
    args: &VerifyArgs,
    output: &mut Output<'_>,
    interrupt: impl Future<Output = ()>,
) -> Result<Outcome, CliError> {
    let (source, server, endpoints) = open(args).await?;
    let snapshots = server.snapshots(&TlsFiles::default());
    let snapshots = snapshots
        .ok_or_else(|| format!("cannot restore a snapshot for --server {server} on this host"))?;
    let description = describe(&source);
    let failed = |error: io::Error| format!("cannot restore {description}: {error}");
    snapshots.check_tools(&[]).map_err(failed)?;

    let mut interrupt = pin!(interrupt);
    // `interrupt` catches signals only from its first poll. It is polled first, so that no signal can end the process
    // and leave the directory behind.
    let scratch = tokio::select! {
        biased;
        () = &mut interrupt => return Ok(Outcome::Stopped),
        scratch = Scratch::with_snapshot(source) => scratch?,
    };

    let job = scratch.job(endpoints);
    let mut restore = tokio::task::spawn_blocking(move || snapshots.prepare(&job));
    tokio::select! {
        joined = &mut restore => {
            let restored = joined.map_err(io::Error::from).flatten();
            restored.map_err(failed)?;
        }
        () = interrupt => {
            // The tool does not receive Ctrl-C, and would create the directory again.
            writeln!(output.err, "waiting for the restore tool, to delete its files").ok();
            restore.await.ok();
            return Ok(Outcome::Stopped);
        }
    }

    writeln!(
        output.out,
        "{} is intact, and a trial restore succeeded",
        shown(&description)
    )?;
    Ok(Outcome::Done)
}

/// Returns the snapshot, and the kind and the endpoints of the server to restore it for.
async fn open(args: &VerifyArgs) -> Result<(OpenedSource, ServerFlag, Endpoints), CliError> {
    #[derive(Deserialize)]
    struct Node {
        endpoints: Endpoints,
    }

    let client = args.at.client()?;
    let (source, agent) = if let Some(source) = args.from.parse()? {
        // --from needs no agent. Without one, the default settings apply.
        let agent = AgentSettings::read(&client).await.unwrap_or_default();
        (source, agent)
    } else {
        let agent = AgentSettings::read(&client).await?;
        let url = agent
            .backup
            .as_ref()
            .ok_or_else(|| "the agent has no --backup: pass --from".to_owned())?;
        let source = url
            .parse()
            .map_err(|why| format!("the agent's --backup {why}"))?;
        (source, agent)
    };

    let keys = match &args.secrets {
        Some(path) => {
            // The secrets file is compared with those of the local agent's cluster only without --from, because the
            // source may belong to another cluster.
            let is_agents_store = args.from.parse()?.is_none();
            saved_keys(path, is_agents_store.then_some(&client)).await?
        }
        None => args.keys.or_agents(&agent),
    };
    // A saved secrets file must also have the key of the next backups, which may be newer than that of the latest.
    if args.secrets.is_some() {
        Box::pin(source.check_keys(&agent.cluster, &keys)).await?;
    }
    let source = source
        .open(&agent.cluster, args.backup.as_deref(), &keys)
        .await?;

    let server = agent.server.and_then(|server| server.parse().ok());
    // The `restore` hook is given the local server's real endpoints.
    if let Some(hooks @ ServerFlag::Hooks(_)) = server {
        let node: Node = client.get_json("/v1/self").await?;
        return Ok((source, hooks, node.endpoints));
    }

    // Any other snapshot is etcd's. The restored member is never started, so its address does not matter.
    let peer = (
        "peer".parse().expect("the name is valid"),
        "127.0.0.1:2380".to_owned(),
    );
    Ok((source, "etcd".parse()?, [peer].into()))
}

/// Returns the backup keys of the secrets file at `path`. With an `agent`, it fails if a live host in that agent's
/// cluster gossips a later revision of the secrets, or a backup key that the file lacks.
#[cfg(all(feature = "tls", feature = "backup"))]
async fn saved_keys(path: &Path, agent: Option<&Client>) -> Result<KeyFile, CliError> {
    use chronik_core::membership::ReservedTag;
    use chronik_node::api::Members;
    use chronik_servers::pki::fingerprints::Fingerprints;

    use crate::setup::install::secrets::Secrets;

    let saved = Secrets::read("--secrets", path)?;
    if let Some(agent) = agent {
        let hosts: Members = agent.get_json("/v1/members").await?;
        for host in hosts.members {
            if host.status.is_active()
                && let Some(ids) = ReservedTag::Secrets.of(&host.tags)
                && saved.is_older_than(&Fingerprints::decode(ids))
            {
                return Err(CliError::Failed(format!(
                    "--secrets {} lacks the current secrets of {}: save the current file, \
                     which `secrets export` writes there",
                    path.display(),
                    host.name
                )));
            }
        }
    }
    Ok(KeyFile::of_text(path.to_owned(), saved.backup_keys))
}

#[cfg(not(all(feature = "tls", feature = "backup")))]
fn saved_keys(_: &Path, _: Option<&Client>) -> std::future::Ready<Result<KeyFile, CliError>> {
    std::future::ready(Err(
        "--secrets needs a build with the features `tls` and `backup`"
            .to_owned()
            .into(),
    ))
}

/// A private directory that is deleted on drop.
struct Scratch(PathBuf);

impl Scratch {
    /// Creates the directory, if TMPDIR has room for the snapshot and its restored copy, and downloads `source` into
    /// it.
    async fn with_snapshot(mut source: OpenedSource) -> Result<Self, String> {
        let parent = std::env::temp_dir();
        let unusable = |error| {
            format!(
                "cannot use {}: {error}: set TMPDIR to another directory",
                parent.display()
            )
        };

        let scratch = Self::create(&parent, source.bytes).map_err(unusable)?;
        let mut file = File::create(scratch.0.join("snapshot")).map_err(unusable)?;
        while let Some(chunk) = source
            .data
            .try_next()
            .await
            .map_err(|error| error.to_string())?
        {
            file.write_all(&chunk).map_err(unusable)?;
        }
        Ok(scratch)
    }

    fn create(parent: &Path, snapshot_bytes: u64) -> io::Result<Self> {
        let needed = snapshot_bytes.saturating_mul(2).saturating_add(SPARE_BYTES);
        if free_bytes(parent)? < needed {
            return Err(io::Error::other(format!(
                "it has less than {} MiB free",
                needed >> 20
            )));
        }

        let path = parent.join(format!("chronik-verify-{:016x}", rand::random::<u64>()));
        DirBuilder::new().mode(0o700).create(&path)?;
        // From here on, a failure deletes the directory again.
        let scratch = Self(path);
        fs::create_dir(scratch.0.join("data"))?;
        Ok(scratch)
    }

    fn job(&self, endpoints: Endpoints) -> RestoreJob {
        RestoreJob {
            dirs: ServerDataDirs {
                dir: self.0.join("data"),
                log_dir: None,
            },
            snapshot: Some(self.0.join("snapshot")),
            name: "verify".to_owned(),
            endpoints,
            token: uuid::Uuid::from_bytes(rand::random()).to_string(),
            etcd_cluster: None,
            revision_bump: 0,
            backed_up_index: None,
            command: Vec::new(),
            set: Vec::new(),
            login: None,
        }
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        fs::remove_dir_all(&self.0).ok();
    }
}
