//! Turns the errors of `exec`, and what it can observe on the host, into obstacles. It guesses no cause.

use std::{
    fs::File,
    io::{self, ErrorKind, Read as _},
    net::SocketAddr,
    path::Path,
};

use chronik_core::launch::{Data, Obstacle, ObstacleKind};
use rustix::fs::{Access, access, statvfs};
use tokio::net::TcpSocket;

use super::{decision::Prepared, local_server::LocalServer};
use crate::{
    os::mounts,
    servers::{
        DataError,
        launch::{data_dir::DataDirInspection, error::ExecError},
    },
};

/// etcd and ZooKeeper allocate their logs in files of about this size.
const MIN_FREE_MIB: u64 = 64;

pub(super) fn classify(found: &Result<DataDirInspection, ExecError>) -> Data {
    match found {
        Ok(found) if found.has_state => Data::Present,
        Ok(_) => Data::Empty,
        Err(ExecError::Data(error)) => match of_data(error) {
            Obstacle {
                kind: ObstacleKind::Refused,
                ..
            } => Data::Inaccessible,
            obstacle => Data::Unreadable(obstacle),
        },
        Err(_) => Data::Inaccessible,
    }
}

pub(super) fn of_error(error: &ExecError) -> Obstacle {
    let kind = match error {
        ExecError::Data(error) => return of_data(error),
        ExecError::File { error, .. } => mounts::disk_fault(error),
        ExecError::Template(_)
        | ExecError::Usage(_)
        | ExecError::Secret(_)
        | ExecError::Start { .. } => None,
    };
    // Further lines may quote a configuration file, which must not leave this host.
    kind.unwrap_or(ObstacleKind::Refused)
        .because(error.to_string().lines().next().unwrap_or_default())
}

fn of_data(DataError { path, problem }: &DataError) -> Obstacle {
    let detail = format!("cannot read the data in {} ({problem})", path.display());
    match File::open(path)
        .and_then(|mut file| file.read(&mut [0]))
        .err()
    {
        Some(error) if error.kind() == ErrorKind::PermissionDenied => ObstacleKind::Refused
            .because(format!(
                "{detail}: run `exec` as its owner, or correct its permissions"
            )),
        error => error
            .as_ref()
            .and_then(mounts::disk_fault)
            .unwrap_or(ObstacleKind::DataUnreadable)
            .because(detail),
    }
}

/// Returns what may make the coming start fail. That does not prevent the start, because the server may be another
/// user, or have other mounts and ports.
pub(super) fn observe(server: &LocalServer, prepared: &Prepared) -> Option<Obstacle> {
    let mut dirs = server.dirs.log_dir.iter().chain([&server.dirs.dir]);
    dirs.find_map(|dir| of_volume(dir))
        .or_else(|| {
            let kind = server.flag()?.kind();
            // A companion process, such as Sentinel, rightly holds its port.
            let companions = || {
                kind.properties()
                    .templates
                    .iter()
                    .filter(|it| it.programs.is_empty())
            };
            let own = kind
                .facts()
                .endpoints
                .iter()
                .filter(|it| !companions().any(|other| it.names[0].ends_with(other.name)));
            let taken = own
                .filter_map(|it| it.of(&prepared.endpoints)?.1.parse().ok())
                .find(|addr| is_in_use(*addr))?;
            Some(exits_and(&format!("another process listens on {taken}")))
        })
        .or_else(|| Some(ObstacleKind::Refused.because(prepared.warning.as_ref()?)))
}

fn of_volume(dir: &Path) -> Option<Obstacle> {
    let name = dir.display();
    if let Err(error) = access(dir, Access::WRITE_OK).map_err(io::Error::from) {
        let detail = format!("cannot write to {name}: {error}");
        let denied = (error.kind() == ErrorKind::PermissionDenied)
            .then(|| exits_and(&format!("`exec` {detail}")));
        return denied.or_else(|| Some(mounts::disk_fault(&error)?.because(detail)));
    }
    // Some file systems report no totals, and so nothing free.
    let lack = match statvfs(dir).ok()? {
        it if it.f_files > 0 && it.f_favail == 0 => "no free inodes".to_owned(),
        it if it.f_blocks > 0 && it.f_bavail.saturating_mul(it.f_frsize) < MIN_FREE_MIB << 20 => {
            format!("less than {MIN_FREE_MIB} MiB of free space")
        }
        _ => return None,
    };
    Some(ObstacleKind::DiskFull.because(format!("the volume of {name} has {lack}")))
}

fn exits_and(observation: &str) -> Obstacle {
    ObstacleKind::CrashLoop.because(format!(
        "the server exits after each start, and {observation}"
    ))
}

/// Binds without listening, which neither accepts a peer's connection nor keeps a server from binding.
fn is_in_use(addr: SocketAddr) -> bool {
    let socket = if addr.is_ipv4() {
        TcpSocket::new_v4()
    } else {
        TcpSocket::new_v6()
    };
    let bound =
        socket.and_then(|socket| socket.set_reuseaddr(true).and_then(|()| socket.bind(addr)));
    bound.is_err_and(|error| error.kind() == ErrorKind::AddrInUse)
}
