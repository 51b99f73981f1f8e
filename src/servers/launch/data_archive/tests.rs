//! Tests moving data aside on the real file system, with the layouts of several kinds of server.

use std::time::UNIX_EPOCH;

use chronik_core::node::Endpoints;

use super::*;
use crate::{ServerDataDirs, ServerFlag, TlsFiles, launch::data_dir::DataDir};

/// The directory of a copy that is made at the Unix epoch.
const COPY: &str = ".chronik-old-data/1970-01-01T00:00:00Z";

struct Disk(tempfile::TempDir);

impl Disk {
    fn new(files: &[&str]) -> Self {
        let root = fs::canonicalize(std::env::temp_dir()).unwrap();
        let disk = Self(tempfile::tempdir_in(root).unwrap());
        files.iter().for_each(|file| disk.write(file));
        disk
    }

    fn write(&self, file: &str) {
        fs::create_dir_all(parent_dir(&self.0.path().join(file))).unwrap();
        fs::write(self.0.path().join(file), file).unwrap();
    }

    fn files(&self) -> Vec<String> {
        let name = |(path, _): (PathBuf, _)| {
            path.strip_prefix(self.0.path())
                .unwrap()
                .display()
                .to_string()
        };
        let mut files: Vec<_> = list_files(self.0.path())
            .unwrap()
            .into_iter()
            .map(name)
            .collect();
        files.sort();
        files
            .iter()
            .map(|file| file.replace(COPY, "COPY"))
            .collect()
    }

    fn entries(&self, kind: &str, log_dir: Option<&str>, generated: &[&str]) -> DataEntries {
        let driver = kind.parse::<ServerFlag>().unwrap().driver(
            &Endpoints::new(),
            &TlsFiles::default(),
            None,
        );
        let generated: Vec<_> = generated
            .iter()
            .map(|file| self.0.path().join(file))
            .collect();
        let dir = self.0.path().join("data");
        let data = if driver.kind().properties().data.is_some() {
            let dirs = ServerDataDirs {
                dir,
                log_dir: log_dir.map(|dir| self.0.path().join(dir)),
            };
            DataDir::DriverInspected {
                driver,
                dirs,
                placeholder_id: String::new(),
            }
        } else {
            DataDir::generic(Some(driver), &dir, &generated, "box").unwrap()
        };
        data.entries(&generated).unwrap()
    }
}

/// etcd deletes its log directory when it creates a new log, so the copy must not be inside it.
#[test]
fn etcd_log_is_moved_next_to_its_directory_and_other_files_stay() {
    let disk = Disk::new(&["data/member/snap/db", "data/etcd.yml", "fast/wal/0.wal"]);
    disk.entries("etcd", Some("fast/wal"), &[])
        .move_aside(&[], UNIX_EPOCH)
        .unwrap();
    assert_eq!(
        disk.files(),
        [
            "data/COPY/member/snap/db",
            "data/etcd.yml",
            "fast/COPY/wal/0.wal"
        ]
    );
}

#[test]
fn zookeeper_keeps_its_configuration_and_log_directory() {
    let files = [
        "data/version-2/s",
        "data/myid",
        "data/zoo.cfg",
        "data/zoo.cfg.dynamic.1",
        "log/version-2/l",
    ];
    let disk = Disk::new(&files);
    disk.entries("zookeeper", Some("log"), &["data/zoo.cfg"])
        .move_aside(&[], UNIX_EPOCH)
        .unwrap();
    let copy = ["myid", "version-2/s", "zoo.cfg", "zoo.cfg.dynamic.1"]
        .map(|file| format!("data/COPY/{file}"));
    assert_eq!(
        disk.files(),
        [
            &copy[..],
            &["data/zoo.cfg".into(), "log/COPY/version-2/l".into()]
        ]
        .concat()
    );
}

#[test]
fn generic_directory_has_no_data_and_no_id_afterwards() {
    let disk = Disk::new(&[
        "data/.chronik-server-id",
        "data/own/its.conf",
        "data/own/log",
        "data/lost+found/1",
    ]);
    disk.entries("redis", None, &["data/own/its.conf"])
        .move_aside(&[], UNIX_EPOCH)
        .unwrap();
    let expected = [
        "COPY/.chronik-server-id",
        "COPY/own/its.conf",
        "COPY/own/log",
        "lost+found/1",
        "own/its.conf",
    ];
    assert_eq!(disk.files(), expected.map(|file| format!("data/{file}")));
    let generated = [disk.0.path().join("data/own/its.conf")];
    assert!(!crate::launch::data_dir::has_data(&disk.0.path().join("data"), &generated).unwrap());
}

#[test]
fn move_that_is_interrupted_at_any_step_is_completed() {
    for done in 0..=3 {
        let disk = Disk::new(&["data/a", "data/b/1", "data/c"]);
        let dir = disk.0.path().join("data");
        disk.entries("nats", None, &[])
            .begin(&[], UNIX_EPOCH)
            .unwrap();
        let renames: Vec<Rename> =
            serde_json::from_slice(&fs::read(journal_path(&dir)).unwrap()).unwrap();
        renames[..done]
            .iter()
            .for_each(|rename| fs::rename(&rename.from, &rename.to).unwrap());
        assert_eq!(
            [finish_move(&dir).unwrap(), finish_move(&dir).unwrap()],
            [true, false]
        );
        assert_eq!(
            disk.files(),
            ["data/COPY/a", "data/COPY/b/1", "data/COPY/c"]
        );
    }
}

/// The journal has absolute paths, so the test puts its own directory in place of `/var/lib`.
#[test]
fn move_that_a_release_began_is_completed() {
    let fixture = "/../../tests/golden/state/auxiliary-files/d1215ab/moving/moving.json";
    let released = fs::read_to_string(env!("CARGO_MANIFEST_DIR").to_owned() + fixture).unwrap();
    let disk = Disk::new(&["etcd/member/db", "fast/wal/0.wal"]);
    let copies =
        ["etcd", "fast"].map(|dir| format!("{dir}/.chronik-old-data/2026-12-26T02:32:50Z"));
    copies
        .iter()
        .for_each(|copy| fs::create_dir_all(disk.0.path().join(copy)).unwrap());
    let journal = released.replace("/var/lib", disk.0.path().to_str().unwrap());
    fs::write(
        disk.0.path().join("etcd/.chronik-old-data/moving.json"),
        journal,
    )
    .unwrap();
    assert!(finish_move(&disk.0.path().join("etcd")).unwrap());
    assert_eq!(
        disk.files(),
        [
            format!("{}/member/db", copies[0]),
            format!("{}/wal/0.wal", copies[1])
        ]
    );
}

#[test]
fn interrupted_move_is_not_completed_while_log_volume_is_missing() {
    let disk = Disk::new(&["data/member/db", "fast/wal/0.wal"]);
    disk.entries("etcd", Some("fast/wal"), &[])
        .begin(&[], UNIX_EPOCH)
        .unwrap();
    fs::rename(disk.0.path().join("fast"), disk.0.path().join("unmounted")).unwrap();
    assert!(finish_move(&disk.0.path().join("data")).is_err());
    fs::rename(disk.0.path().join("unmounted"), disk.0.path().join("fast")).unwrap();
    assert!(finish_move(&disk.0.path().join("data")).unwrap());
    assert_eq!(disk.files(), ["data/COPY/member/db", "fast/COPY/wal/0.wal"]);
}

#[test]
fn each_move_waits_twice_as_long_and_keeps_earlier_copies() {
    let disk = Disk::new(&[]);
    for (seconds, is_allowed) in [
        (100, true),
        (0, false),
        (159, false),
        (160, true),
        (279, false),
        (280, true),
    ] {
        disk.write("data/a");
        let moved = disk
            .entries("nats", None, &[])
            .move_aside(&[], UNIX_EPOCH + Duration::from_secs(seconds));
        assert_eq!(moved.is_ok(), is_allowed, "{seconds}: {moved:?}");
    }
    assert_eq!(disk.files().len(), 3);
}

#[test]
fn data_stays_if_it_is_open_or_holds_needed_file() {
    let disk = Disk::new(&["data/a", "data/agent/node.json"]);
    let refusal = |needed: &[PathBuf]| {
        disk.entries("nats", None, &[])
            .move_aside(needed, UNIX_EPOCH)
            .unwrap_err()
    };
    assert!(
        refusal(&[disk.0.path().join("data/agent")])
            .to_string()
            .ends_with("data/agent would move with it")
    );
    let _open = File::open(disk.0.path().join("data/a")).unwrap();
    assert!(
        refusal(&[])
            .to_string()
            .starts_with("a running process is using")
    );
    assert_eq!(disk.files(), ["data/a", "data/agent/node.json"]);
}
