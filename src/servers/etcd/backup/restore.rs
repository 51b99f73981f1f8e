//! Makes a one-member cluster with new ids from a snapshot or from a stopped member's data, using etcd's restore tool.
//!
//! `--force-new-cluster` would keep the cluster id, so the old members would still accept the new one as a peer. It also
//! fails on a learner, and drops entries whose commit was not yet flushed.

use std::{
    ffi::OsString,
    fs::{self, File},
    io::{self, Write as _},
    os::unix::fs::{MetadataExt as _, lchown},
    path::{Path, PathBuf},
};

use chronik_core::node::Endpoints;
use chronik_os::atomic_file::sync_dir;

use crate::{
    default_endpoints::etcd::PEER,
    driver::{Identity, ServerDataDirs},
    etcd::{
        WAL_BYTES,
        backup::{
            agent_user,
            installation::Installation,
            raft_index,
            restore_tools::{DATABASE, LOG, RestoreTools, has_checksum},
            revision,
        },
        client::messages::hex,
        data::{
            database,
            log_tail::{self, LogTail},
            wal,
        },
        settings::merge_user_config,
        wal_dir,
    },
    launch::{
        data_dir::{create_dir_inheriting_owner, parent_dir, unix_ms},
        setting_origin::split_address,
        template::sanitize_name,
        wrapped_command::ServerCommandLine,
    },
    mounts::free_bytes,
    snapshots::{Login, REVISION_BUMP, RestoreJob, StoredPosition},
    staging::{Staging, remove_tree, rename},
};

const SNAP_DIR: &str = "member/snap";
/// A higher index is taken for damage. A million entries a second need 285 years to reach it.
const MAX_INDEX: u64 = 1 << 53;

/// Returns the committed index and the end of the log in a stopped member's data. Both are unknown without a log.
pub(crate) fn stored_position(dirs: &ServerDataDirs) -> io::Result<StoredPosition> {
    if identity(&wal_dir(dirs))?.is_none() {
        return Ok(StoredPosition::default());
    }

    let (database, tail) = stored_data(dirs)?;
    // A database from the leader need not continue the log.
    let is_own_database = database.ends_with(DATABASE);
    let log_end = if is_own_database { tail.end() } else { None };
    let term = if is_own_database {
        tail.committed_term()
    } else {
        None
    };
    Ok(StoredPosition {
        index: Some(tail.committed_index()),
        term,
        log_end,
    })
}

/// Marks all entries in a stopped member's log as committed, in preparation for `--force-new-cluster`.
///
/// That flag drops the entries after the stored commit index, which etcd does not flush by itself. They may be
/// acknowledged, and even be in the database, so that members which join later would hold different data.
pub(crate) fn commit_log(dirs: &ServerDataDirs) -> io::Result<()> {
    if database::is_in_use(&dirs.dir.join(DATABASE)) {
        return Err(io::Error::other("another etcd is using the data: stop it"));
    }

    let (_, tail) = stored_data(dirs)?;
    log_tail::commit_all(&wal_dir(dirs), &tail)
}

/// Prepares the data for `clone detach`. The copy's clients are new, so its revisions stay as they are.
pub(crate) fn prepare_detached(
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
        etcd_cluster: None,
        revision_bump: 0,
        backed_up_index: None,
        command: server.to_vec(),
        set: Vec::new(),
        login: None,
    };
    prepare(&job, &Installation::default()).map(drop)
}

pub(crate) fn command_line(command: &[OsString]) -> ServerCommandLine {
    ServerCommandLine {
        argv: command.to_vec(),
        env: std::env::vars_os().collect(),
        programs: &["etcd"],
    }
}

/// Builds the new cluster's data in the staging directory, and returns its ids.
pub(crate) fn prepare(job: &RestoreJob, installed: &Installation) -> io::Result<Option<Identity>> {
    let launch = command_line(&job.command);
    let name = sanitize_name(&job.name);
    let url = peer_url(job, &launch)?;
    let flags = vec![
        format!("--name={name}"),
        format!("--initial-cluster={name}={url}"),
        format!("--initial-advertise-peer-urls={url}"),
        format!("--initial-cluster-token={}", job.token),
    ];

    // A certificate is no credential if this etcd takes no user name from it. `Some(&Login::None)` says that the agent
    // has no credential, whereas `None` skips setting up the agent's user.
    let has_certificate_login = matches!(job.login, Some(Login::Certificate { .. }));
    let login = if has_certificate_login && merge_user_config::ignores_certificate_names(&launch) {
        Some(&Login::None)
    } else {
        job.login.as_ref()
    };

    // `install` prefers data in the legacy staging directories, so any leftovers there must go first.
    remove_legacy_staging(&job.dirs)?;
    let staging = Staging::of(&job.dirs.dir)?;
    // `build` discards any earlier attempt, and renames the finished directory to `staging.ready()`.
    staging.build(|work| {
        // The tools run as this owner only if `exec` is root.
        let owner =
            fs::metadata(job.dirs.dir.join(DATABASE)).or_else(|_| fs::metadata(&job.dirs.dir))?;
        let tools = RestoreTools::new(&launch, installed, work, &owner)?;
        restore_data(&tools, job, login, flags)
    })?;
    identity(&staging.ready().join(LOG))
}

/// Runs the restore tool with `flags`, makes the result usable by the agent, and returns its directory.
fn restore_data(
    tools: &RestoreTools<'_>,
    job: &RestoreJob,
    login: Option<&Login>,
    flags: Vec<String>,
) -> io::Result<PathBuf> {
    let must_advance = job.revision_bump > 0;
    let is_old_tool = must_advance && !tools.can_bump_revision()?;

    // `share` makes the snapshot readable by the user that the tools run as. Without a snapshot, `survivor_source`
    // applies the rest of the stopped member's log to its database, in a copy.
    let mut source = match &job.snapshot {
        Some(snapshot) => {
            let shared = tools.share(snapshot)?;
            snapshot_source(tools, &job.dirs, &shared, login, is_old_tool)?
        }
        None => survivor_source(tools, &job.dirs, login)?,
    };
    if is_old_tool && job.snapshot.is_none() {
        // This may be the only copy, so it is restored even if its revision cannot be advanced.
        match prepare_revision(tools, &source) {
            Ok(prepared) => source = prepared,
            Err(error) => {
                let warning =
                    "cannot advance the revision, so restart etcd's clients after the recovery";
                writeln!(io::stderr(), "warning: {warning}: {error}").ok();
            }
        }
    }

    let restored = if must_advance {
        restore_ahead(tools, job, &source, flags, is_old_tool)?
    } else {
        tools.restore(&source, "restored", &flags)?
    };
    if let Some(cluster) = job.etcd_cluster {
        log_tail::set_cluster_id(&restored.join(LOG), cluster.0)?;
    }

    if let Some(login) = login {
        let result = agent_user::set_password(&restored.join(DATABASE), login);
        // A failure to set the password stops the restore of a snapshot. Without a snapshot, the source is the stopped
        // member's own data, which may be the only copy, so it is restored even without the agent's user.
        if job.snapshot.is_some() {
            result?;
        }
    }

    // A restored NOSPACE alarm would block writes. The new cluster clears it when it first applies its log.
    let disarm_requests: Vec<_> = database::alarms(&restored.join(DATABASE))?
        .iter()
        .filter_map(|alarm| log_tail::disarm_request(alarm))
        .collect();
    if !disarm_requests.is_empty() {
        log_tail::append(&restored.join(LOG), &disarm_requests)?;
    }
    Ok(restored)
}

/// Restores `source` at a later revision and Raft index than any client has seen, and returns the directory.
fn restore_ahead(
    tools: &RestoreTools<'_>,
    job: &RestoreJob,
    source: &Path,
    mut flags: Vec<String>,
    is_old_tool: bool,
) -> io::Result<PathBuf> {
    // `source` may be a replayed copy, whose index has started again.
    let old_index = match &job.snapshot {
        Some(snapshot) => database::applied_index(snapshot)?,
        None => stored_data(&job.dirs)?.1.committed_index(),
    };
    // The host may have no data, or damaged data.
    let local_index = database::applied_index(&job.dirs.dir.join(DATABASE)).ok();
    let bump = bump(
        job.revision_bump,
        old_index,
        local_index.max(job.backed_up_index),
    );

    if !is_old_tool {
        flags.push(format!("--bump-revision={bump}"));
        flags.push("--mark-compacted".to_owned());
    }
    let restored = tools.restore(source, "restored", &flags)?;
    if is_old_tool {
        revision::advance(&restored.join(DATABASE), bump)?;
    }

    raft_index::advance(&restored, old_index + bump)?;
    Ok(restored)
}

/// Returns how far to advance a copy at `index`. The `least` amount follows from the number of recoveries since, but an
/// import or a reinstatement takes a cluster further than that number says.
fn bump(least: u64, index: u64, highest_known: Option<u64>) -> u64 {
    let reached = highest_known.filter(|known| *known <= MAX_INDEX);
    let lag = reached.unwrap_or(index).saturating_sub(index);
    least.max(lag + REVISION_BUMP)
}

/// Returns a database like `source` whose revision can be advanced without the restore tool.
fn prepare_revision(tools: &RestoreTools<'_>, source: &Path) -> io::Result<PathBuf> {
    let request = revision::preparation(source)?;
    replay_if_needed(tools, source, Vec::from_iter(request))
}

/// Checks that `snapshot` ends in a checksum, which is not verified here, that there is room to restore it, and, if
/// etcd's executable was found, that etcd starts on a copy of it. Returns the file to restore: `snapshot` itself, or a
/// copy in which etcd has added the agent's user, or has prepared the revision for an old restore tool.
fn snapshot_source(
    tools: &RestoreTools<'_>,
    dirs: &ServerDataDirs,
    snapshot: &Path,
    login: Option<&Login>,
    is_old_tool: bool,
) -> io::Result<PathBuf> {
    let incomplete = || {
        io::Error::other(
            "the file is not a complete etcd snapshot: use another backup, or a file from \
             `etcdctl snapshot save`",
        )
    };
    let used_bytes = database::used_bytes(snapshot);
    if !has_checksum(snapshot)? {
        return Err(incomplete());
    }
    let bytes = used_bytes.map_err(|_| incomplete())?;

    let mut requests = match login {
        Some(login) => agent_user::requests(snapshot, login)?,
        None => Vec::new(),
    };
    if is_old_tool && tools.can_replay() {
        requests.extend(revision::preparation(snapshot)?);
    }

    // Applying requests leaves a second copy of the database beside the restored one.
    let copies = if requests.is_empty() { 1 } else { 2 };
    // A running etcd exits if it cannot allocate more of its log, so room is left for that log too.
    let is_etcd_running = database::is_in_use(&dirs.dir.join(DATABASE));
    let logs = if is_etcd_running { 2 } else { 1 };
    check_space(&dirs.dir, copies * bytes + logs * WAL_BYTES)?;

    if requests.is_empty() {
        tools.try_start(snapshot)?;
        return Ok(snapshot.to_owned());
    }
    tools.replay(snapshot, requests)
}

/// Returns a database with all the stopped member's data.
fn survivor_source(
    tools: &RestoreTools<'_>,
    dirs: &ServerDataDirs,
    login: Option<&Login>,
) -> io::Result<PathBuf> {
    // Transactions compare revisions, so they must be applied before the revision is advanced.
    let (database, tail) = stored_data(dirs)?;
    let complete = replay_if_needed(tools, &database, tail.requests())?;
    let Some(login) = login else {
        return Ok(complete);
    };

    // This may be the only copy, so it is restored even without the agent's user. The agent then reports its failed login.
    let Ok(user_requests) = agent_user::requests(&complete, login) else {
        return Ok(complete);
    };
    let with_user = replay_if_needed(tools, &complete, user_requests);
    Ok(with_user.unwrap_or(complete))
}

/// Returns a database with `requests` applied to `source`, which is `source` itself if there are none.
fn replay_if_needed(
    tools: &RestoreTools<'_>,
    source: &Path,
    requests: Vec<Vec<u8>>,
) -> io::Result<PathBuf> {
    if requests.is_empty() {
        return Ok(source.to_owned());
    }
    tools.replay(source, requests)
}

pub(crate) fn check_space(dir: &Path, needed: u64) -> io::Result<()> {
    let free = free_bytes(dir)?;
    if free >= needed {
        return Ok(());
    }

    let dir = dir.display();
    let needed = needed.div_ceil(1_000_000);
    let free = free / 1_000_000;
    let problem = format!(
        "a copy of the data needs {needed} MB in {dir}, which has {free} MB: free some space"
    );
    Err(io::Error::new(io::ErrorKind::StorageFull, problem))
}

/// Moves the prepared data into place, and removes the staging directories. It can be repeated after a crash. The old
/// data must have been moved aside first.
pub(crate) fn install(dirs: &ServerDataDirs) -> io::Result<()> {
    let staging = Staging::of(&dirs.dir)?;
    let legacy = legacy_staging(dirs);
    // An earlier `exec` may have staged an unfinished `clone detach` in the legacy directories.
    let staged = if legacy.dir.exists() {
        legacy
    } else {
        ServerDataDirs {
            dir: staging.ready(),
            log_dir: None,
        }
    };

    // The log is installed last. So if the data directory has a log and the staged database is gone, only the cleanup
    // is left. If the staged database is still there, that log is the old member's.
    let log_dir = wal_dir(dirs);
    let has_log = identity(&log_dir)?.is_some();
    if !has_log {
        move_into_place(&staging, &staged, dirs)?;
    } else if staged.dir.join(SNAP_DIR).exists() {
        return Err(io::Error::other(format!(
            "{} still holds the old log",
            log_dir.display()
        )));
    }

    remove_legacy_staging(dirs)?;
    staging.remove()
}

/// Moves the database, unless an earlier attempt has done so, and then the log from `staged` to `dirs`.
fn move_into_place(
    staging: &Staging,
    staged: &ServerDataDirs,
    dirs: &ServerDataDirs,
) -> io::Result<()> {
    let missing = || {
        io::Error::other(format!(
            "the restored data is missing from {}",
            staged.dir.display()
        ))
    };
    let mut segments = wal::files(&wal_dir(staged)).map_err(io::Error::other)?;
    let segment = segments.pop().ok_or_else(missing)?;

    let staged_database = staged.dir.join(SNAP_DIR);
    if staged_database.exists() {
        staging.place(&staged_database, &dirs.dir.join(SNAP_DIR))?;
    }
    let owner = fs::metadata(dirs.dir.join(DATABASE)).map_err(|_| missing())?;
    set_owner(&dirs.dir.join("member"), &owner);

    // The log comes last, because the member has data as soon as it has a log.
    install_log(&segment, &wal_dir(dirs), &owner)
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
            File::open(&copy)?.sync_all()?;
            rename(&copy, &target)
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
pub(crate) fn stored_data(dirs: &ServerDataDirs) -> io::Result<(PathBuf, LogTail)> {
    let mut best_path = dirs.dir.join(DATABASE);
    let mut best_index = database::applied_index(&best_path)?;

    for entry in fs::read_dir(dirs.dir.join(SNAP_DIR))? {
        let path = entry?.path();
        if !path.to_string_lossy().ends_with(".snap.db") {
            continue;
        }

        let index = database::applied_index(&path)?;
        // The path breaks a tie, so that the result does not depend on the order of the directory.
        let wins_tie = index == best_index && path > best_path;
        if index > best_index || wins_tie {
            best_index = index;
            best_path = path;
        }
    }

    let tail = LogTail::read(&wal_dir(dirs), best_index)?;
    Ok((best_path, tail))
}

fn identity(log: &Path) -> io::Result<Option<Identity>> {
    let ids = wal::identity(log).map_err(io::Error::other)?;
    Ok(ids.map(|ids| Identity {
        group: hex(ids.cluster),
        member: hex(ids.member),
    }))
}

/// Returns the new member's peer URL, with the scheme from the first of `--set`, the old data and etcd's listener that
/// has one, or else `http`.
fn peer_url(job: &RestoreJob, launch: &ServerCommandLine) -> io::Result<String> {
    let (_, address) = PEER
        .of(&job.endpoints)
        .ok_or_else(|| io::Error::other("the agent announces no peer endpoint"))?;
    let (_, port) = split_address(address);

    let from_set = job
        .set
        .iter()
        .find(|(key, _)| key == "scheme")
        .map(|(_, scheme)| scheme.clone());
    let scheme = from_set
        .or_else(|| stored_peer_scheme(&job.dirs))
        .or_else(|| merge_user_config::listener_scheme(launch, port))
        .unwrap_or_else(|| "http".to_owned());
    Ok(format!("{scheme}://{address}"))
}

/// Returns the scheme of the member's first peer URL in its data.
fn stored_peer_scheme(dirs: &ServerDataDirs) -> Option<String> {
    let (_, urls) = dirs.etcd_peer_urls().ok()??;
    let (scheme, _) = urls.first()?.split_once("://")?;
    Some(scheme.to_owned())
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
    if let Some(log_dir) = &staged.log_dir {
        remove_tree(log_dir)?;
    }
    remove_tree(&staged.dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    const BILLION: u64 = 1_000_000_000;

    #[test]
    fn copy_is_advanced_beyond_both_the_recoveries_since_and_the_known_indexes() {
        assert_eq!(bump(2 * BILLION, 40, None), 2 * BILLION);
        assert_eq!(bump(2 * BILLION, 40, Some(90)), 2 * BILLION);
        assert_eq!(bump(BILLION, 7 * BILLION, Some(90)), BILLION);
        assert_eq!(bump(2 * BILLION, 40, Some(7 * BILLION)), 8 * BILLION - 40);
    }

    #[test]
    fn index_of_damaged_data_is_ignored() {
        assert_eq!(bump(BILLION, 40, Some(u64::MAX)), BILLION);
    }
}
