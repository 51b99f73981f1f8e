//! Defines state directory errors. Each message names the path and a fix.

use std::{io, path::PathBuf};

use chronik_core::bootstrap::Reason;
use rustix::io::Errno;

/// A problem with the state directory, with a suggested fix.
#[derive(Debug, thiserror::Error)]
pub enum StateError {
    /// A file system operation failed.
    #[error("--state-dir {}: cannot {action}: {error}; {}", .path.display(), remedy(.error))]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The operation that failed.
        action: &'static str,
        /// The underlying I/O error.
        error: io::Error,
    },
    /// Another agent holds the directory's lock.
    #[error(
        "--state-dir {} is in use by another agent{}; \
         stop that one, or give this one a directory of its own",
        .path.display(),
        .pid.map(|pid| format!(" (process {pid})")).unwrap_or_default()
    )]
    Locked {
        /// The path of the state directory.
        path: PathBuf,
        /// The pid of the process that holds the lock, read from the lock file.
        pid: Option<u32>,
    },
    /// The directory's content is gone, although this agent holds its lock.
    #[error(
        "--state-dir {} was deleted or moved while the agent was running; \
         put it back, or restart the agent as a new node",
        .path.display()
    )]
    Deleted {
        /// The path of the state directory.
        path: PathBuf,
    },
    /// Other users can access the directory, and the agent cannot restrict its mode because it contains unrelated
    /// files.
    #[error(
        "--state-dir {} is open to others (mode {mode:04o}) and contains the unrelated entry \
         {other:?}: give the agent a directory of its own, or chmod 700 this one",
        .path.display()
    )]
    Open {
        /// The path of the state directory.
        path: PathBuf,
        /// The directory's permission bits.
        mode: u32,
        /// The name of one unrelated file in the directory.
        other: String,
    },
    /// The node's state file is in a legacy format without node keys, and holds a bootstrap vote or a cluster.
    #[error(
        "{} was written by an earlier version, in which nodes had no keys, and shows that this \
         node has taken part in a bootstrap or knows a cluster: \
         run `chronik-agent bootstrap reset`, and if the servers hold data, \
         run `chronik-agent bootstrap adopt` once every node has been reset",
        .path.display()
    )]
    Former {
        /// The path of the state file.
        path: PathBuf,
    },
    /// The file is corrupt, or is not one of the agent's state files.
    #[error(
        "{} is unreadable ({problem}); restoring an older copy would undo bootstrap votes: \
         run `chronik-agent bootstrap reset`, or move the whole directory aside, \
         to start as a new node",
        .path.display()
    )]
    Damaged {
        /// The path of the state file.
        path: PathBuf,
        /// A description of the corruption.
        problem: String,
    },
}

impl StateError {
    /// Converts this error into the explanation, shown to operators, of why the node does not vote in bootstrap.
    pub(crate) fn reason(&self) -> Reason {
        match self {
            Self::Former { .. } => Reason::OldRecord,
            Self::Io { .. }
            | Self::Locked { .. }
            | Self::Deleted { .. }
            | Self::Open { .. }
            | Self::Damaged { .. } => Reason::Fault {
                why: self.to_string(),
            },
        }
    }
}

/// Returns a suggested fix for an I/O error.
fn remedy(error: &io::Error) -> &'static str {
    let kind = error.kind();
    if matches!(
        kind,
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    ) {
        return "free some disk space";
    }
    if kind == io::ErrorKind::ReadOnlyFilesystem {
        return "find out why the file system is mounted read-only; if that is intended, \
                as in a container, mount a writable volume there or choose another directory";
    }

    match Errno::from_io_error(error) {
        Some(Errno::IO) => "check the disk",
        Some(Errno::MFILE | Errno::NFILE) => {
            "raise the limit of open files (ulimit -n, LimitNOFILE=)"
        }
        Some(Errno::NOLCK | Errno::NOSYS | Errno::OPNOTSUPP) => {
            "that file system does not support locks, like NFS without its lock service: \
             put the directory on a local disk, or mount it with locks"
        }
        Some(Errno::INVAL) => {
            "that file system does not support durable writes, like some shared folders, CIFS \
             and 9p: put the directory on a local disk"
        }
        Some(Errno::STALE | Errno::TIMEDOUT | Errno::NOTCONN | Errno::HOSTDOWN) => {
            "check the network file server that holds the directory"
        }
        Some(Errno::NOTDIR | Errno::LOOP | Errno::NAMETOOLONG) => {
            "part of the path is not a valid directory: specify another path"
        }
        Some(_) | None => "give the agent's user a directory it may write to",
    }
}
