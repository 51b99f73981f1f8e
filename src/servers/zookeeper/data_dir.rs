//! Inspects ZooKeeper's files on disk. `DIR/version-2` holds a snapshot once the server has been started, and
//! `DIR/myid` holds the server's id.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

use chronik_providers::text;

use super::members::Server;
use crate::driver::{DataError, Identity};

/// Size limit of ZooKeeper's text files, as for all server configuration.
const FILE_LIMIT: usize = 8 << 20;
const SNAPSHOT: &str = "snapshot.";
/// The setting in ZooKeeper's configuration that names the dynamic configuration file, which lists the members once it
/// exists.
const MEMBERS: &str = "dynamicConfigFile=";

/// Returns the snapshot directory within the data directory `dir`.
pub(super) fn snapshots(dir: &Path) -> PathBuf {
    dir.join("version-2")
}

/// Reads the identity of the server whose data is in `dir`. Returns `None` if there is no snapshot, which ZooKeeper
/// treats as having no data.
pub(super) fn identity(dir: &Path) -> Result<Option<Identity>, DataError> {
    let data = snapshots(dir);
    let entries = match fs::read_dir(&data) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(DataError::at(&data)(error)),
    };

    let mut has_snapshot = false;
    for entry in entries {
        let name = entry.map_err(DataError::at(&data))?.file_name();
        has_snapshot |= name.to_string_lossy().starts_with(SNAPSHOT);
    }
    if !has_snapshot {
        return Ok(None);
    }

    let file = dir.join("myid");
    let id = text::read(&file, FILE_LIMIT).map_err(DataError::at(&file))?;
    let id: u16 = id.trim().parse().map_err(|_| DataError {
        path: file,
        problem: "it does not contain a valid server id".to_owned(),
    })?;
    Ok(Some(Identity {
        // A ZooKeeper ensemble has no name or id.
        group: String::new(),
        member: id.to_string(),
    }))
}

/// Updates the member addresses for the ZooKeeper configuration file `configuration`, without writing anything.
/// `addresses` maps server ids to current peer addresses. Returns the path and new contents of the file that lists the
/// members, which may be a separate dynamic configuration file.
///
/// Returns `None` if no address has changed, or if `configuration` does not exist yet and so will be written with the
/// current addresses.
pub(super) fn updated_member_file(
    configuration: &Path,
    addresses: &BTreeMap<u16, &str>,
) -> Result<Option<(PathBuf, String)>, DataError> {
    if !configuration.exists() {
        return Ok(None);
    }

    let read = |file: &Path| text::read(file, FILE_LIMIT).map_err(DataError::at(file));
    let text = read(configuration)?;
    let (file, text) = match text.lines().find_map(|line| line.strip_prefix(MEMBERS)) {
        Some(dynamic_file) => (PathBuf::from(dynamic_file), read(Path::new(dynamic_file))?),
        None => (configuration.to_owned(), text),
    };

    let mut new_text = String::new();
    let mut has_changed = false;
    for line in text.lines() {
        let new_line = with_current_address(line, addresses).map_err(|problem| DataError {
            path: file.clone(),
            problem,
        })?;
        has_changed |= new_line != line;
        new_text.push_str(&new_line);
        new_text.push('\n');
    }

    if !has_changed {
        return Ok(None);
    }
    Ok(Some((file, new_text)))
}

/// Rewrites a `server.ID=…` line if that member has moved. Any other line is returned unchanged.
fn with_current_address(line: &str, addresses: &BTreeMap<u16, &str>) -> Result<String, String> {
    if let Ok(server) = line.parse::<Server>()
        && let Some(address) = addresses.get(&server.id)
        && !server.has_address(address)
    {
        return Ok(server.with_address(address)?.to_string());
    }
    Ok(line.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_file_is_updated_with_new_address() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path();
        let (configuration, members) = (dir.join("zoo.cfg"), dir.join("zoo.cfg.dynamic.1"));
        let moved =
            |address| updated_member_file(&configuration, &BTreeMap::from([(2, address)])).unwrap();
        assert_eq!(
            moved("10.0.0.9:2888"),
            None,
            "there is no configuration yet"
        );
        fs::write(
            &configuration,
            format!("tickTime=2000\n{MEMBERS}{}\n", members.display()),
        )
        .unwrap();
        let first = "server.1=10.0.0.1:2888:3888:participant;0.0.0.0:2181\n";
        let line = |host| format!("{first}server.2={host}:2888:3888:participant;{host}:2181\n");
        fs::write(&members, line("10.0.0.2")).unwrap();
        assert_eq!(moved("10.0.0.2:2888"), None);
        assert_eq!(
            moved("10.0.0.9:2888"),
            Some((members.clone(), line("10.0.0.9")))
        );
    }
}
