//! Lists the entries that make up a server's data, for moving it aside.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use super::{
    data_archive::DataEntries,
    data_dir::{ARCHIVE_DIR, DataDir, parent_dir},
};
use crate::servers::driver::{Driver, ServerDataDirs};

impl DataDir {
    /// Lists the server's data. `generated` holds the configuration files that `exec` writes, which stay in place.
    ///
    /// If a driver reads the data, only the entries that it knows are listed. Otherwise everything else counts as data.
    pub(crate) fn entries(&self, generated: &[PathBuf]) -> io::Result<DataEntries> {
        let dir = fs::canonicalize(match self {
            Self::Generic { dir, .. } => dir,
            Self::DriverInspected { dirs, .. } => &dirs.dir,
        })?;
        let generated = generated
            .iter()
            .filter_map(|file| resolve_parent(file).ok());
        let generated: Vec<PathBuf> = generated.filter(|file| file.starts_with(&dir)).collect();
        let all = list_except(&dir, &generated)?;
        let mut moved: Vec<_> = all.into_iter().map(|entry| (dir.clone(), entry)).collect();
        if let Self::DriverInspected { driver, dirs, .. } = self {
            // A server names the files that it derives from a configuration file after it.
            let is_derived = |entry: &Path| {
                let name = entry.as_os_str().as_encoded_bytes();
                generated
                    .iter()
                    .any(|file| name.starts_with(file.as_os_str().as_encoded_bytes()))
            };
            moved.retain(|(_, entry)| is_derived(entry));
            moved.extend(known_entries(&**driver, &dir, dirs.log_dir.as_deref())?);
        }
        Ok(DataEntries {
            dir,
            moved,
            copied: generated
                .into_iter()
                .filter(|file| file.is_file())
                .collect(),
        })
    }
}

/// Returns the existing entries in which `driver` knows its server to keep data, each with its parent directory.
fn known_entries(
    driver: &dyn Driver,
    dir: &Path,
    log_dir: Option<&Path>,
) -> io::Result<Vec<(PathBuf, PathBuf)>> {
    let first_filled = |log_dir: Option<&Path>| {
        driver.first_filled(&ServerDataDirs {
            dir: dir.to_owned(),
            log_dir: log_dir.map(Path::to_owned),
        })
    };
    let default = first_filled(None);
    let subdir = default
        .strip_prefix(dir)
        .ok()
        .and_then(|below| below.iter().next());
    let subdir =
        subdir.ok_or_else(|| io::Error::other("the layout of this server's data is unknown"))?;
    let initial_files = driver
        .kind()
        .properties()
        .templates
        .iter()
        .flat_map(|template| template.initial_files);
    let mut entries: Vec<PathBuf> = initial_files.map(|(name, _)| dir.join(name)).collect();
    entries.push(dir.join(subdir));
    if let Some(log_dir) = log_dir {
        // etcd deletes and replaces its log directory, so no copy may be kept inside it.
        let is_replaced = first_filled(Some(log_dir)) == log_dir;
        let log = resolve_parent(&if is_replaced {
            log_dir.to_owned()
        } else {
            log_dir.join(subdir)
        })?;
        if !entries.iter().any(|entry| log.starts_with(entry)) {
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
