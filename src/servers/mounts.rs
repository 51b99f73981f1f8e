//! Finds the volume that holds a directory, from the mount table that `proc_pid_mountinfo(5)` describes.

use std::{
    fs,
    path::{Path, PathBuf},
};

use chronik_rules::launch::{
    ObstacleKind,
    volume::{DirLocation, locate_in},
};
use rustix::io::Errno;

/// The number of symbolic links that Linux follows in one path.
const MAX_LINKS: u32 = 40;

/// Returns where `dir` is, or would be created. Returns `None` if there is no mount table, or the path cannot be
/// resolved.
pub fn locate(dir: &Path) -> Option<DirLocation> {
    let table = fs::read("/proc/self/mountinfo").ok()?;
    let dir = resolve(&std::path::absolute(dir).ok()?, MAX_LINKS)?;
    locate_in(
        &String::from_utf8_lossy(&table),
        Path::new(&*dir.to_string_lossy()),
    )
}

/// Returns the absolute path of `dir` without symbolic links. `dir` need not exist, but the result is `None` if a link on
/// the way leads nowhere.
pub fn real_path(dir: &Path) -> Option<PathBuf> {
    let dangling_links = 0;
    resolve(&std::path::absolute(dir).ok()?, dangling_links)
}

/// Returns the space that an unprivileged process can still use in `dir`.
pub fn free_bytes(dir: &Path) -> std::io::Result<u64> {
    let space = rustix::fs::statvfs(dir)?;
    Ok(space.f_bavail.saturating_mul(space.f_frsize))
}

/// Returns the fault of the volume that `error` proves, if any.
pub fn disk_fault(error: &std::io::Error) -> Option<ObstacleKind> {
    match Errno::from_io_error(error)? {
        Errno::NOSPC | Errno::DQUOT => Some(ObstacleKind::DiskFull),
        Errno::IO | Errno::ROFS | Errno::UCLEAN | Errno::STALE => Some(ObstacleKind::DiskFailing),
        _ => None,
    }
}

/// Follows the links in `path`, even those whose target does not exist.
fn resolve(path: &Path, links_left: u32) -> Option<PathBuf> {
    if let Ok(existing) = fs::canonicalize(path) {
        return Some(existing);
    }

    let parent = resolve(path.parent()?, links_left)?;
    let path = parent.join(path.file_name()?);
    match fs::read_link(&path) {
        Ok(target) => resolve(&parent.join(target), links_left.checked_sub(1)?),
        Err(_) => Some(path),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn real_path_ignores_the_spelling_but_not_a_dangling_link() {
        let temp = tempfile::tempdir().unwrap();
        let root = temp.path().canonicalize().unwrap();
        fs::create_dir(root.join("data")).unwrap();
        symlink("data", root.join("link")).unwrap();
        symlink("unmounted/data", root.join("dangling")).unwrap();

        for (spelling, expected) in [
            ("data/", Some("data")),
            ("./data/../link/", Some("data")),
            ("link/missing/", Some("data/missing")),
            ("dangling", None),
            ("dangling/", None),
            ("dangling/wal", None),
        ] {
            let expected = expected.map(|path| root.join(path));
            assert_eq!(real_path(&root.join(spelling)), expected, "{spelling}");
        }
    }
}
