//! Makes a one-member cluster with new ids from a snapshot or from a stopped member's data, using etcd's restore tool.
//!
//! `--force-new-cluster` would keep the cluster id, so the old members would still accept the new one as a peer. It also
//! fails on a learner, and drops entries whose commit was not yet flushed.

use std::{
    ffi::OsString,
    fs::{self, File},
    io,
    os::unix::fs::{MetadataExt as _, lchown},
    path::{Path, PathBuf},
};

use chronik_core::node::Endpoints;

use super::{
    PEER, WAL_BYTES, agent_user, database,
    installation::Installation,
    log_tail::{self, LogTail},
    merge_user_config,
    messages::hex,
    restore_tools::{DATABASE, LOG, RestoreTools, has_checksum},
    wal, wal_dir,
};
use crate::{
    os::{atomic_file::sync_dir, mounts::free_bytes},
    servers::{
        driver::{Identity, ServerDataDirs},
        launch::{
            data_dir::{create_dir_inheriting_owner, parent_dir, unix_ms},
            setting_origin::split_address,
            template::sanitize_name,
            wrapped_command::ServerCommandLine,
        },
        snapshots::{Login, RestoreJob, StoredPosition},
        staging::{Staging, remove_tree, rename},
    },
};

const SNAP_DIR: &str = "member/snap";

pub(super) fn stored_position(dirs: &ServerDataDirs) -> io::Result<StoredPosition> {
    if identity(&wal_dir(dirs))?.is_none() {
        return Ok(StoredPosition::default());
    }
    let (database, tail) = stored_data(dirs)?;
    // A database from the leader need not continue the log.
    let log_end = tail.end().filter(|_| database.ends_with(DATABASE));
    Ok(StoredPosition {
        index: Some(tail.committed_index()),
        log_end,
    })
}

/// `--force-new-cluster` drops the entries after the stored commit index, which etcd does not flush by itself. They may be
/// acknowledged, and even be in the database, so that members which join later would hold different data.
pub(super) fn commit_log(dirs: &ServerDataDirs) -> io::Result<()> {
    if database::is_in_use(&dirs.dir.join(DATABASE)) {
        return Err(io::Error::other("another etcd is using the data: stop it"));
    }
    log_tail::commit_all(&wal_dir(dirs), &stored_data(dirs)?.1)
}

/// Prepares the data for `clone detach`. The copy's clients are new, so its revisions stay as they are.
pub(super) fn prepare_detached(
    dirs: &ServerDataDirs,
    own: &Endpoints,
    server: &[OsString],
) -> io::Result<()> {
    let job = RestoreJob {
        dirs: dirs.clone(),
        snapshot: None,
        name: "detached".to_owned(),
        endpoints: own.clone(),
        token: format!("detached-{}", unix_ms()),
        revision_bump: 0,
        command: server.to_vec(),
        set: Vec::new(),
        login: None,
    };
    prepare(&job, &Installation::default()).map(drop)
}

pub(super) fn command_line(command: &[OsString]) -> ServerCommandLine {
    ServerCommandLine {
        argv: command.to_vec(),
        env: std::env::vars_os().collect(),
        programs: &["etcd"],
    }
}

pub(super) fn prepare(job: &RestoreJob, installed: &Installation) -> io::Result<Option<Identity>> {
    let launch = command_line(&job.command);
    let (name, url) = (sanitize_name(&job.name), peer_url(job, &launch)?);
    let mut flags = vec![
        format!("--name={name}"),
        format!("--initial-cluster={name}={url}"),
        format!("--initial-advertise-peer-urls={url}"),
        format!("--initial-cluster-token={}", job.token),
    ];
    let login = match &job.login {
        Some(Login::Certificate { .. })
            if merge_user_config::ignores_certificate_names(&launch) =>
        {
            Some(&Login::None)
        }
        login => login.as_ref(),
    };
    remove_legacy_staging(&job.dirs)?;
    let staging = Staging::of(&job.dirs.dir)?;
    staging.build(|work| {
        let owner =
            fs::metadata(job.dirs.dir.join(DATABASE)).or_else(|_| fs::metadata(&job.dirs.dir))?;
        let tools = RestoreTools::new(&launch, installed, work, &owner)?;
        let source = match &job.snapshot {
            Some(snapshot) => snapshot_source(&tools, &job.dirs, &tools.share(snapshot)?, login)?,
            None => survivor_source(&tools, &job.dirs, login)?,
        };
        if job.revision_bump > 0 && tools.can_bump_revision()? {
            flags.extend([
                format!("--bump-revision={}", job.revision_bump),
                "--mark-compacted".to_owned(),
            ]);
        }
        let restored = tools.restore(&source, "restored", &flags)?;
        if let Some(login) = login
            && let Err(error) = agent_user::set_password(&restored.join(DATABASE), login)
            && job.snapshot.is_some()
        {
            return Err(error);
        }
        let alarms = database::alarms(&restored.join(DATABASE))?;
        let disarm: Vec<_> = alarms
            .iter()
            .filter_map(|alarm| log_tail::disarm_request(alarm))
            .collect();
        if !disarm.is_empty() {
            log_tail::append(&restored.join(LOG), &disarm)?;
        }
        Ok(restored)
    })?;
    identity(&staging.ready().join(LOG))
}

/// Returns the file to restore for `snapshot`, once etcd has started on a copy.
fn snapshot_source(
    tools: &RestoreTools<'_>,
    dirs: &ServerDataDirs,
    snapshot: &Path,
    login: Option<&Login>,
) -> io::Result<PathBuf> {
    let (Ok(bytes), true) = (database::used_bytes(snapshot), has_checksum(snapshot)?) else {
        return Err(io::Error::other(
            "the file is not a complete etcd snapshot: use another backup, or a file from `etcdctl snapshot save`",
        ));
    };
    let requests = login
        .map(|login| agent_user::requests(snapshot, login))
        .transpose()?
        .unwrap_or_default();
    let copies = if requests.is_empty() { 1 } else { 2 };
    // A running etcd exits if it cannot allocate more of its log.
    let logs = if database::is_in_use(&dirs.dir.join(DATABASE)) {
        2
    } else {
        1
    };
    check_space(&dirs.dir, copies * bytes + logs * WAL_BYTES)?;
    if requests.is_empty() {
        tools.try_start(snapshot).map(|()| snapshot.to_owned())
    } else {
        tools.replay(snapshot, requests)
    }
}

/// Returns a database with all the stopped member's data.
fn survivor_source(
    tools: &RestoreTools<'_>,
    dirs: &ServerDataDirs,
    login: Option<&Login>,
) -> io::Result<PathBuf> {
    let (database, tail) = stored_data(dirs)?;
    let replay = |source: &Path, requests: Vec<_>| {
        if requests.is_empty() {
            Ok(source.to_owned())
        } else {
            tools.replay(source, requests)
        }
    };
    // Transactions compare revisions, so they must be applied before the revision is advanced.
    let complete = replay(&database, tail.requests())?;
    // This may be the only copy, so it is restored even without the agent's user. The agent then reports its failed login.
    let with_user = login
        .and_then(|login| replay(&complete, agent_user::requests(&complete, login).ok()?).ok());
    Ok(with_user.unwrap_or(complete))
}

pub(super) fn check_space(dir: &Path, needed: u64) -> io::Result<()> {
    let free = free_bytes(dir)?;
    if free >= needed {
        return Ok(());
    }
    let (dir, needed, free) = (dir.display(), needed.div_ceil(1_000_000), free / 1_000_000);
    let problem = format!(
        "a copy of the data needs {needed} MB in {dir}, which has {free} MB: free some space"
    );
    Err(io::Error::new(io::ErrorKind::StorageFull, problem))
}

pub(super) fn install(dirs: &ServerDataDirs) -> io::Result<()> {
    let staging = Staging::of(&dirs.dir)?;
    let legacy = Some(legacy_staging(dirs)).filter(|legacy| legacy.dir.exists());
    let staged = legacy.unwrap_or_else(|| ServerDataDirs {
        dir: staging.ready(),
        log_dir: None,
    });
    let (database, log) = (staged.dir.join(SNAP_DIR), wal_dir(dirs));
    if identity(&log)?.is_none() {
        let missing = || {
            io::Error::other(format!(
                "the restored data is missing from {}",
                staged.dir.display()
            ))
        };
        let segment = wal::files(&wal_dir(&staged))
            .map_err(io::Error::other)?
            .pop()
            .ok_or_else(missing)?;
        if database.exists() {
            staging.place(&database, &dirs.dir.join(SNAP_DIR))?;
        }
        let owner = fs::metadata(dirs.dir.join(DATABASE)).map_err(|_| missing())?;
        set_owner(&dirs.dir.join("member"), &owner);
        // The log comes last, because the member has data as soon as it has a log.
        install_log(&segment, &log, &owner)?;
    } else if database.exists() {
        return Err(io::Error::other(format!(
            "{} still holds the old log",
            log.display()
        )));
    }
    remove_legacy_staging(dirs).and_then(|()| staging.remove())
}

/// Atomically puts the restored log's only file into `dir`, which may be on another file system.
fn install_log(segment: &Path, dir: &Path, owner: &fs::Metadata) -> io::Result<()> {
    create_dir_inheriting_owner(dir)?;
    set_owner(dir, owner);
    sync_dir(parent_dir(dir))?;
    let target = dir.join(segment.file_name().unwrap_or_default());
    match rename(segment, &target) {
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
            let copy = target.with_extension("tmp");
            fs::copy(segment, &copy)?;
            set_owner(&copy, owner);
            File::open(&copy)?
                .sync_all()
                .and_then(|()| rename(&copy, &target))
        }
        renamed => renamed,
    }
}

fn set_owner(path: &Path, like: &fs::Metadata) {
    // Only root may change the owner, and only root needs to.
    lchown(path, Some(like.uid()), Some(like.gid())).ok();
}

/// Returns a stopped member's most advanced database, and the log entries after it. That may be a database from the
/// leader, which etcd had received but not yet installed.
pub(super) fn stored_data(dirs: &ServerDataDirs) -> io::Result<(PathBuf, LogTail)> {
    let own = dirs.dir.join(DATABASE);
    let mut best = (database::applied_index(&own)?, own);
    for entry in fs::read_dir(dirs.dir.join(SNAP_DIR))? {
        let path = entry?.path();
        if path.to_string_lossy().ends_with(".snap.db") {
            best = best.max((database::applied_index(&path)?, path));
        }
    }
    Ok((best.1, LogTail::read(&wal_dir(dirs), best.0)?))
}

fn identity(log: &Path) -> io::Result<Option<Identity>> {
    let ids = wal::identity(log).map_err(io::Error::other)?;
    Ok(ids.map(|ids| Identity {
        group: hex(ids.cluster),
        member: hex(ids.member),
    }))
}

/// Returns the new member's peer URL, with the scheme from `--set`, the old data or etcd's listener.
fn peer_url(job: &RestoreJob, launch: &ServerCommandLine) -> io::Result<String> {
    let (_, peer) = PEER
        .of(&job.endpoints)
        .ok_or_else(|| io::Error::other("the agent announces no peer endpoint"))?;
    let set = job
        .set
        .iter()
        .find(|(key, _)| key == "scheme")
        .map(|(_, scheme)| scheme.clone());
    let stored = || {
        Some(
            job.dirs
                .etcd_peer_urls()
                .ok()??
                .1
                .first()?
                .split_once("://")?
                .0
                .to_owned(),
        )
    };
    let listening = || merge_user_config::listener_scheme(launch, split_address(peer).1);
    Ok(format!(
        "{}://{peer}",
        set.or_else(stored)
            .or_else(listening)
            .as_deref()
            .unwrap_or("http")
    ))
}

/// Returns the directories in which an earlier `exec` may have staged the data of an unfinished `clone detach`.
fn legacy_staging(dirs: &ServerDataDirs) -> ServerDataDirs {
    const NAME: &str = ".chronik-detached";
    let beside = |log: &PathBuf| {
        log.with_file_name(format!(
            "{NAME}-{}",
            log.file_name().unwrap_or_default().display()
        ))
    };
    ServerDataDirs {
        dir: dirs.dir.join(NAME),
        log_dir: dirs.log_dir.as_ref().map(beside),
    }
}

fn remove_legacy_staging(dirs: &ServerDataDirs) -> io::Result<()> {
    let staged = legacy_staging(dirs);
    staged
        .log_dir
        .iter()
        .chain([&staged.dir])
        .try_for_each(|dir| remove_tree(dir))
}
