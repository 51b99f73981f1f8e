//! Lists the entries that make up a server's data, for moving it aside.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use super::{
    data_archive::DataEntries,
    data_dir::{ARCHIVE_DIR, DataDir, is_named_after, parent_dir},
};
use crate::driver::{Driver, ServerDataDirs};

impl DataDir {
    /// Lists the server's data. `generated` holds the configuration files that `exec` writes, which stay in place.
    ///
    /// If a driver reads the data, only the entries that it knows and those derived from a generated file are listed.
    /// Otherwise everything else counts as data, except the archive directory and `lost+found`.
    pub fn entries(&self, generated: &[PathBuf]) -> io::Result<DataEntries> {
        let dir = match self {
            Self::Generic { dir, .. } => dir,
            Self::DriverInspected { dirs, .. } => &dirs.dir,
        };
        let dir = fs::canonicalize(dir)?;
        let generated: Vec<PathBuf> = generated
            .iter()
            .filter_map(|file| resolve_parent(file).ok())
            .filter(|file| file.starts_with(&dir))
            .collect();

        let mut moved = Vec::new();
        for entry in list_except(&dir, &generated)? {
            moved.push((dir.clone(), entry));
        }
        if let Self::DriverInspected { driver, dirs, .. } = self {
            // A driver knows where the data is, so of the entries above only those that the server derives from a
            // generated configuration file are moved. The server names them after that file.
            moved.retain(|(_, entry)| generated.iter().any(|file| is_named_after(entry, file)));
            moved.extend(known_entries(&**driver, &dir, dirs.log_dir.as_deref())?);
        }

        // The generated files stay, but the archive gets a copy of each, because the next start rewrites them.
        let copied = generated
            .into_iter()
            .filter(|file| file.is_file())
            .collect();
        Ok(DataEntries { dir, moved, copied })
    }
}

/// Returns the existing entries in which `driver` knows its server to keep data, each with its parent directory.
fn known_entries(
    driver: &dyn Driver,
    dir: &Path,
    log_dir: Option<&Path>,
) -> io::Result<Vec<(PathBuf, PathBuf)>> {
    let first_written_dir = |log_dir: Option<&Path>| {
        driver.first_filled(&ServerDataDirs {
            dir: dir.to_owned(),
            log_dir: log_dir.map(Path::to_owned),
        })
    };

    // `first_filled` names the fixed directory that the server writes first, such as etcd's `member/wal`. The data is
    // in the subdirectory of `dir` that leads to it.
    let first_written = first_written_dir(None);
    let data_subdir = first_written
        .strip_prefix(dir)
        .ok()
        .and_then(|relative| relative.iter().next())
        .ok_or_else(|| io::Error::other("the layout of this server's data is unknown"))?;

    let mut entries = Vec::new();
    // The files that `exec` writes only for a server without data, such as ZooKeeper's `myid`, belong to that data.
    for template in driver.kind().properties().templates {
        for (name, _) in template.initial_files {
            entries.push(dir.join(name));
        }
    }
    entries.push(dir.join(data_subdir));

    if let Some(log_dir) = log_dir {
        // If the server writes directly into `log_dir`, as etcd does, it may delete and replace that directory, so no
        // copy may be kept inside it and the directory itself is moved. Otherwise only the server's subdirectory of it
        // is moved.
        let is_replaced_by_server = first_written_dir(Some(log_dir)) == log_dir;
        let log = if is_replaced_by_server {
            resolve_parent(log_dir)?
        } else {
            resolve_parent(&log_dir.join(data_subdir))?
        };

        let is_already_listed = entries.iter().any(|entry| log.starts_with(entry));
        if !is_already_listed {
            entries.push(log);
        }
    }

    entries.retain(|entry| fs::symlink_metadata(entry).is_ok());
    Ok(entries
        .into_iter()
        .map(|entry| (parent_dir(&entry).to_owned(), entry))
        .collect())
}

/// Lists the entries of `dir` other than `kept`, descending into the directories that lead to one of those.
fn list_except(dir: &Path, kept: &[PathBuf]) -> io::Result<Vec<PathBuf>> {
    let mut entries = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if kept.contains(&path) || path.ends_with(ARCHIVE_DIR) || path.ends_with("lost+found") {
            continue;
        }
        if kept.iter().any(|kept| kept.starts_with(&path)) {
            entries.extend(list_except(&path, kept)?);
        } else {
            entries.push(path);
        }
    }
    Ok(entries)
}

/// Returns the absolute form of `path`, without following a link in its last component.
fn resolve_parent(path: &Path) -> io::Result<PathBuf> {
    Ok(fs::canonicalize(parent_dir(path))?.join(path.file_name().unwrap_or_default()))
}
