//! Turns the errors of `exec`, and what it can observe on the host, into obstacles. It guesses no cause.

use std::{
    fs::File,
    io::{self, ErrorKind, Read as _},
    net::SocketAddr,
    path::Path,
};

use chronik_rules::launch::{Data, Obstacle, ObstacleKind};
use chronik_servers::{
    DataError,
    launch::{data_dir::DataDirInspection, error::ExecError},
    mounts,
};
use rustix::fs::{Access, access, statvfs};
use tokio::net::TcpSocket;

use super::{decision::Prepared, local_server::LocalServer};

/// etcd and ZooKeeper allocate their logs in files of about this size.
const MIN_FREE_MIB: u64 = 64;

/// Classifies the result of an inspection. `Unreadable` means damaged data or a faulty disk. `Inaccessible` means
/// missing permissions, or an error that is not about the data.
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

/// Reads one byte of the unreadable file, to tell missing permissions and a failing disk from damaged data.
fn of_data(DataError { path, problem }: &DataError) -> Obstacle {
    let detail = format!("cannot read the data in {} ({problem})", path.display());
    let Err(error) = File::open(path).and_then(|mut file| file.read(&mut [0])) else {
        return ObstacleKind::DataUnreadable.because(detail);
    };

    if error.kind() == ErrorKind::PermissionDenied {
        return ObstacleKind::Refused.because(format!(
            "{detail}: run `exec` as its owner, or correct its permissions"
        ));
    }
    let kind = mounts::disk_fault(&error).unwrap_or(ObstacleKind::DataUnreadable);
    kind.because(detail)
}

/// Returns what may make the coming start fail. That does not prevent the start, because the server may be another
/// user, or have other mounts and ports.
pub(super) fn observe(server: &LocalServer, prepared: &Prepared) -> Option<Obstacle> {
    let log_obstacle = server.dirs.log_dir.as_deref().and_then(of_volume);
    if let Some(obstacle) = log_obstacle.or_else(|| of_volume(&server.dirs.dir)) {
        return Some(obstacle);
    }

    if let Some(addr) = address_in_use(server, prepared) {
        return Some(exits_and(&format!("another process listens on {addr}")));
    }

    let warning = prepared.warning.as_ref()?;
    Some(ObstacleKind::Refused.because(warning))
}

/// Returns the first of the server's own addresses on which another process listens.
fn address_in_use(server: &LocalServer, prepared: &Prepared) -> Option<SocketAddr> {
    let kind = server.flag()?.kind();
    for endpoint in kind.properties().endpoints {
        // The endpoint of a companion process, such as Sentinel, is skipped, because that process rightly holds its
        // port. It is recognised by a template without programs of its own, whose name ends the endpoint's name.
        let is_companions = kind.properties().templates.iter().any(|template| {
            template.programs.is_empty() && endpoint.names[0].ends_with(template.name)
        });
        if is_companions {
            continue;
        }

        // An endpoint with a host name instead of an IP address is not checked.
        if let Some((_, address)) = endpoint.of(&prepared.endpoints)
            && let Ok(addr) = address.parse()
            && is_in_use(addr)
        {
            return Some(addr);
        }
    }
    None
}

/// Returns the obstacle if `dir` is not writable, or its volume is full. An error that proves no fault of the volume,
/// such as a missing directory, gives none.
fn of_volume(dir: &Path) -> Option<Obstacle> {
    let name = dir.display();
    if let Err(error) = access(dir, Access::WRITE_OK).map_err(io::Error::from) {
        let detail = format!("cannot write to {name}: {error}");
        if error.kind() == ErrorKind::PermissionDenied {
            // The server may run as another user, so this is only a possible cause if it keeps exiting.
            return Some(exits_and(&format!("`exec` {detail}")));
        }
        return mounts::disk_fault(&error).map(|kind| kind.because(detail));
    }

    let volume = statvfs(dir).ok()?;
    let free_bytes = volume.f_bavail.saturating_mul(volume.f_frsize);
    // Some file systems report no totals, and so nothing free.
    let lack = if volume.f_files > 0 && volume.f_favail == 0 {
        "no free inodes".to_owned()
    } else if volume.f_blocks > 0 && free_bytes < (MIN_FREE_MIB << 20) {
        format!("less than {MIN_FREE_MIB} MiB of free space")
    } else {
        return None;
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
