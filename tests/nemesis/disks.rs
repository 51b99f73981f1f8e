//! Keeps a host's state and data directories on small tmpfs or ext4 disks, and applies disk faults to them.

use std::{
    fs, io,
    path::{Path, PathBuf},
    process::Command,
};

use rustix::fs::{FallocateFlags, fallocate};

use crate::{fault_schedule::FaultTarget, history::StartCounter};

/// Size of an agent's disk.
const AGENT_SIZE: &str = "4m";
/// Size of a server's disk: etcd preallocates 128 MB for its log.
const SERVER_SIZE: &str = "220m";
/// Size of a server's disk with room to move old data aside several times.
const ROOMY_SERVER_SIZE: &str = "1g";

/// The ext4 disks and their sizes. Their images are sparse.
const IMAGES: [(&str, &str); 2] = [("agent", "16m"), ("server", ROOMY_SERVER_SIZE)];
/// Sends `EXT4_IOC_SHUTDOWN` with `NOLOGFLUSH` to the given directory, provided that it is a mount of its own image.
const SHUT_DOWN: &str = "import fcntl, os, struct, sys
directory = os.open(sys.argv[1], os.O_RDONLY)
device = os.fstat(directory).st_dev
image = open(f'/sys/dev/block/{os.major(device)}:{os.minor(device)}/loop/backing_file').read().strip()
assert os.path.samefile(image, sys.argv[1] + '.img')
fcntl.ioctl(directory, 0x8004587D, struct.pack('I', 2))";

/// Name of the marker file in a state directory that was copied from another host.
const COPY_MARKER: &str = "copy-of-another";

/// The disks of a host.
#[derive(Debug)]
pub(crate) struct HostDisks {
    root: PathBuf,
}

/// A fault that destroyed the contents of a directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DiskFault {
    pub(crate) at: u64,
    pub(crate) host: usize,
    /// The affected directory; never `Both`, since each directory gets its own entry.
    pub(crate) part: FaultTarget,
    pub(crate) kind: DiskFaultKind,
    /// True if the server's directory held data of etcd.
    pub(crate) held_data: bool,
    /// The last start that the server's directory showed.
    pub(crate) last_start: Option<StartCounter>,
}

/// The way in which a directory's contents were lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DiskFaultKind {
    Wiped,
    /// Replaced by an earlier backup of itself.
    RolledBack {
        taken: u64,
    },
    /// Replaced by the copy of another host's.
    Copied {
        from: usize,
    },
}

impl HostDisks {
    pub(crate) fn mount(root: &Path, keeps_old_data: bool) -> Self {
        let server_size = if keeps_old_data {
            ROOMY_SERVER_SIZE
        } else {
            SERVER_SIZE
        };
        for (name, size) in [("agent", AGENT_SIZE), ("server", server_size)] {
            let dir = root.join(name);
            fs::create_dir_all(&dir).unwrap();
            let mut mount = Command::new("mount");
            mount
                .args(["-t", "tmpfs", "-o", &format!("size={size}"), "none"])
                .arg(&dir);
            assert!(mount.status().unwrap().success(), "{mount:?}");
        }
        Self {
            root: root.to_owned(),
        }
    }

    /// Creates disks that support [`Self::cut_power`]. This needs root.
    pub(crate) fn format(root: &Path) -> Self {
        let disks = Self {
            root: root.to_owned(),
        };
        for (name, size) in IMAGES {
            fs::create_dir_all(root.join(name)).unwrap();
            disks.run(&[
                "mkfs.ext4",
                "-q",
                "-m0",
                "-b4096",
                "-N1024",
                &format!("{name}.img"),
                size,
            ]);
            disks.run(&["mount", "-o", "loop", &format!("{name}.img"), name]);
        }
        disks
    }

    /// Discards everything that was not synced. The host's processes must have been killed.
    pub(crate) fn cut_power(&self) {
        for (name, _) in IMAGES {
            self.run(&["python3", "-c", SHUT_DOWN, name]);
            self.run(&["umount", name]);
            self.run(&["mount", "-o", "loop", &format!("{name}.img"), name]);
        }
    }

    fn run(&self, words: &[&str]) {
        let output = Command::new(words[0])
            .args(&words[1..])
            .current_dir(&self.root)
            .output()
            .unwrap();
        assert!(output.status.success(), "{words:?}: {output:?}");
    }

    /// Leaves an empty mount point in place of the server's disk.
    pub(crate) fn detach_server_volume(&self) {
        self.move_mount("server", "detached");
    }

    /// Mounts the server's disk again, and asserts that nothing was written in its place.
    pub(crate) fn attach_server_volume(&self) {
        assert!(
            !self.data().exists(),
            "{} was created while its volume was missing",
            self.data().display()
        );
        self.move_mount("detached", "server");
    }

    /// True if the agent has recorded the server's volume. After losing its state, it has not until the next start.
    pub(crate) fn is_volume_recorded(&self) -> bool {
        self.state().join("volumes.json").exists()
    }

    fn move_mount(&self, from: &str, to: &str) {
        fs::create_dir_all(self.root.join(to)).unwrap();
        let mut mount = Command::new("mount");
        mount
            .args(["--no-mtab", "--move"])
            .args([from, to].map(|name| self.root.join(name)));
        assert!(mount.status().unwrap().success(), "{mount:?}");
    }

    pub(crate) fn state(&self) -> PathBuf {
        self.root.join("agent/state")
    }

    pub(crate) fn data(&self) -> PathBuf {
        self.root.join("server/data")
    }

    /// True if there is data of etcd.
    pub(crate) fn holds_data(&self) -> bool {
        self.data().join("member/snap").exists()
    }

    /// The last start that the server's data shows.
    pub(crate) fn last_start(&self) -> Option<StartCounter> {
        let read = |name: &str| fs::read_to_string(self.data().join(name)).ok();
        let number = read(".chronik-server-starts")?
            .lines()
            .next()?
            .parse()
            .ok()?;
        Some(StartCounter {
            server: read(".chronik-server-id")?.trim().to_owned(),
            number,
        })
    }

    fn dir(&self, part: FaultTarget) -> PathBuf {
        if part == FaultTarget::Agent {
            self.state()
        } else {
            self.data()
        }
    }

    pub(crate) fn wipe(&self, part: FaultTarget) {
        fs::remove_dir_all(self.dir(part)).ok();
    }

    /// Makes a backup outside the small disks.
    pub(crate) fn back_up(&self, part: FaultTarget, name: &str) {
        let copy = self.root.join(name);
        fs::remove_dir_all(&copy).ok();
        copy_tree(&self.dir(part), &copy).unwrap();
    }

    /// Replaces a directory with a backup, freeing disk space first.
    pub(crate) fn restore(&self, part: FaultTarget, name: &str) -> io::Result<()> {
        self.wipe(part);
        self.free(part);
        let copied = copy_tree(&self.root.join(name), &self.dir(part));
        fs::remove_dir_all(self.root.join(name)).ok();
        copied
    }

    /// Replaces this host's agent state with another host's. The copy gets a marker file, which survives backup and
    /// restore.
    pub(crate) fn take_state_of(&self, other: &Self) -> io::Result<()> {
        self.wipe(FaultTarget::Agent);
        self.free(FaultTarget::Agent);
        copy_tree(&other.state(), &self.state())?;
        fs::write(self.state().join(COPY_MARKER), "")
    }

    /// True if another agent's state is here.
    pub(crate) fn has_copied_state(&self) -> bool {
        self.state().join(COPY_MARKER).exists()
    }

    /// Fills the disk completely.
    pub(crate) fn fill(&self, part: FaultTarget) {
        let (filler, mut length) = (fs::File::create(self.filler(part)).unwrap(), 0);
        for size in [1 << 20, 1 << 12] {
            while fallocate(&filler, FallocateFlags::empty(), length, size).is_ok() {
                length += size;
            }
        }
    }

    pub(crate) fn free(&self, part: FaultTarget) {
        fs::remove_file(self.filler(part)).ok();
    }

    fn filler(&self, part: FaultTarget) -> PathBuf {
        self.root.join(if part == FaultTarget::Agent {
            "agent/filler"
        } else {
            "server/filler"
        })
    }
}

/// Copies a directory tree, skipping sockets and etcd's preallocated files.
fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    let Ok(entries) = fs::read_dir(from) else {
        return Ok(());
    };
    fs::create_dir_all(to)?;
    fs::set_permissions(to, fs::metadata(from)?.permissions())?;
    for entry in entries {
        let entry = entry?;
        let target = to.join(entry.file_name());
        let kind = entry.file_type()?;
        if kind.is_dir() {
            copy_tree(&entry.path(), &target)?;
        } else if kind.is_file()
            && entry
                .path()
                .extension()
                .is_none_or(|ending| ending != "tmp")
        {
            match fs::copy(entry.path(), &target) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                copied => drop(copied?),
            }
        }
    }
    Ok(())
}
