//! Turns a stopped member's database and log into a snapshot: a database followed by its SHA-256.

use std::{
    ffi::OsString,
    fs::{self, File},
    io::{self, BufRead as _, BufReader, Read as _, Seek as _, Write as _},
    path::{Path, PathBuf},
};

use sha2::{Digest as _, Sha256};

use crate::{
    driver::ServerDataDirs,
    etcd::{
        WAL_BYTES,
        backup::{
            installation::Installation,
            restore::{check_space, command_line, stored_data},
            restore_tools::{DATABASE, RestoreTools},
        },
        data::{database, log_tail::ALARM_TYPE, wal::number},
    },
    staging::Staging,
};

/// `AlarmType.CORRUPT`.
const CORRUPT: u64 = 2;
pub(crate) const CORRUPT_ALARM: &str =
    "etcd has a CORRUPT alarm: replace the damaged member, then disarm the alarm";
const BUFFER_BYTES: usize = 1 << 20;

/// Returns an open snapshot of the stopped member's data, including the requests that are only in its log, even those
/// not known to be committed. Fails if etcd still runs, or if the data has a CORRUPT alarm.
pub(crate) fn export(
    dirs: &ServerDataDirs,
    command: &[OsString],
    installed: &Installation,
) -> io::Result<File> {
    let own_database = dirs.dir.join(DATABASE);
    if database::is_in_use(&own_database) {
        return Err(io::Error::other(format!(
            "etcd still uses {}: stop it first",
            own_database.display()
        )));
    }

    // `source` is the most advanced database in the data, and `tail` holds the log entries that it lacks.
    let (source, tail) = stored_data(dirs)?;
    let requests = tail.requests();
    let owner = fs::metadata(&own_database)?;

    // The working directory is deleted afterwards. The returned file stays readable because it is open.
    Staging::for_export(&dirs.dir)?.with_work_dir(|work| {
        if requests.is_empty() {
            let copy = copy_database(&source, work)?;
            return seal(&copy);
        }

        // The requests go into both the log and the database.
        let added_bytes: u64 = requests
            .iter()
            .map(|request| 2 * request.len() as u64)
            .sum();
        check_space(work, fs::metadata(&source)?.len() + added_bytes + WAL_BYTES)?;

        // A temporary etcd applies the requests to a copy, so the member's own data is not changed.
        let launch = command_line(command);
        let tools = RestoreTools::new(&launch, installed, work, &owner)?;
        let replayed = tools.replay(&source, requests)?;
        seal(&replayed)
    })
}

/// Copies the used part of the database `source` into the directory `work`, and returns the copy's path.
fn copy_database(source: &Path, work: &Path) -> io::Result<PathBuf> {
    let bytes = database::used_bytes(source)?;
    check_space(work, bytes)?;

    let copy = work.join("copy");
    let mut used_part = File::open(source)?.take(bytes);
    io::copy(&mut used_part, &mut File::create(&copy)?)?;
    Ok(copy)
}

/// Makes a snapshot of the database `copy`, in place: cuts off the preallocated space and appends the SHA-256. Fails if
/// the database has a CORRUPT alarm, because this member's data may be the damaged one.
fn seal(copy: &Path) -> io::Result<File> {
    let is_corrupt = database::alarms(copy)?
        .iter()
        .any(|alarm| number(alarm, ALARM_TYPE) == Some(CORRUPT));
    if is_corrupt {
        return Err(io::Error::other(CORRUPT_ALARM));
    }

    let mut file = File::options().read(true).write(true).open(copy)?;
    file.set_len(database::used_bytes(copy)?)?;

    let mut reader = BufReader::with_capacity(BUFFER_BYTES, &file);
    let mut hash = Sha256::new();
    while !reader.fill_buf()?.is_empty() {
        hash.update(reader.buffer());
        reader.consume(reader.buffer().len());
    }

    // Reading has moved the position to the end, so this appends the checksum.
    file.write_all(&hash.finalize())?;
    file.rewind()?;
    Ok(file)
}
