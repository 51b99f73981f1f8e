//! Turns a stopped member's database and log into a snapshot: a database followed by its SHA-256.

use std::{
    ffi::OsString,
    fs::{self, File},
    io::{self, BufRead as _, BufReader, Read as _, Seek as _, Write as _},
    path::Path,
};

use sha2::{Digest as _, Sha256};

use super::{
    WAL_BYTES, database,
    installation::Installation,
    restore::{check_space, command_line, stored_data},
    restore_tools::{DATABASE, RestoreTools},
    wal::number,
};
use crate::servers::{driver::ServerDataDirs, staging::Staging};

/// `AlarmType.CORRUPT`.
const CORRUPT: u64 = 2;
pub(super) const CORRUPT_ALARM: &str =
    "etcd has a CORRUPT alarm: replace the damaged member, then disarm the alarm";
const BUFFER_BYTES: usize = 1 << 20;

pub(super) fn export(
    dirs: &ServerDataDirs,
    command: &[OsString],
    installed: &Installation,
) -> io::Result<File> {
    let own = dirs.dir.join(DATABASE);
    if database::is_in_use(&own) {
        return Err(io::Error::other(format!(
            "etcd still uses {}: stop it first",
            own.display()
        )));
    }
    let (source, tail) = stored_data(dirs)?;
    let (requests, owner) = (tail.requests(), fs::metadata(&own)?);
    Staging::for_export(&dirs.dir)?.with_work_dir(|work| {
        if requests.is_empty() {
            let (bytes, copy) = (database::used_bytes(&source)?, work.join("copy"));
            check_space(work, bytes)?;
            io::copy(
                &mut File::open(&source)?.take(bytes),
                &mut File::create(&copy)?,
            )?;
            return seal(&copy);
        }
        // The requests go into both the log and the database.
        let added: u64 = requests
            .iter()
            .map(|request| 2 * request.len() as u64)
            .sum();
        check_space(work, fs::metadata(&source)?.len() + added + WAL_BYTES)?;
        seal(
            &RestoreTools::new(&command_line(command), installed, work, &owner)?
                .replay(&source, requests)?,
        )
    })
}

/// Makes a snapshot of the database `copy`, in place.
fn seal(copy: &Path) -> io::Result<File> {
    if database::alarms(copy)?
        .iter()
        .any(|alarm| number(alarm, 2) == Some(CORRUPT))
    {
        return Err(io::Error::other(CORRUPT_ALARM));
    }
    let mut file = File::options().read(true).write(true).open(copy)?;
    file.set_len(database::used_bytes(copy)?)?;
    let (mut reader, mut hash) = (BufReader::with_capacity(BUFFER_BYTES, &file), Sha256::new());
    while !reader.fill_buf()?.is_empty() {
        hash.update(reader.buffer());
        reader.consume(reader.buffer().len());
    }
    file.write_all(&hash.finalize())?;
    file.rewind().map(|()| file)
}
