//! Finds the user at the other end of a TCP connection within this network namespace.

use std::{
    fs,
    io::{BufRead as _, BufReader},
    net::{IpAddr, SocketAddr},
};

use crate::sock_diag::{self, TcpSocket};

/// The id that the kernel shows for every user that the reader's user namespace does not map.
pub const OVERFLOW_UID: u32 = 65_534;

/// Returns the user who has connected from `client` to `server`. Returns `None` if the client has closed its socket, or
/// if that socket is in another network namespace.
pub async fn find(client: SocketAddr, server: SocketAddr) -> Option<u32> {
    let [client, server] =
        [client, server].map(|addr| SocketAddr::new(addr.ip().to_canonical(), addr.port()));

    if let Ok(Some(socket)) = sock_diag::find(client, server) {
        return owner(socket);
    }

    // Some sandboxes and small kernels lack `sock_diag`. The tables are slower, because they list every socket.
    let search = tokio::task::spawn_blocking(move || search_tables(client, server));
    owner(search.await.ok()??)
}

/// Returns true if [`OVERFLOW_UID`] can only stand for users that this process cannot tell apart, as under systemd's
/// `PrivateUsers=`.
pub fn are_users_hidden() -> bool {
    fs::read_to_string("/proc/self/uid_map").is_ok_and(|map| !is_mapped(&map, OVERFLOW_UID))
}

fn owner(socket: TcpSocket) -> Option<u32> {
    // The kernel shows a closed socket as root's. It also answers with a listener if the connection is gone.
    let is_open_connection = socket.inode != 0 && !socket.is_listener;
    is_open_connection.then_some(socket.uid)
}

/// Looks in both tables, because an IPv6 socket can connect to an IPv4 address.
fn search_tables(client: SocketAddr, server: SocketAddr) -> Option<TcpSocket> {
    let as_ipv6 = |addr: SocketAddr| match addr.ip() {
        IpAddr::V4(ip) => SocketAddr::new(ip.to_ipv6_mapped().into(), addr.port()),
        IpAddr::V6(_) => addr,
    };

    // systemd's `ProcSubset=pid` hides `/proc/net`, but not these paths.
    search_table("/proc/self/net/tcp", client, server)
        .or_else(|| search_table("/proc/self/net/tcp6", as_ipv6(client), as_ipv6(server)))
}

fn search_table(path: &str, local: SocketAddr, peer: SocketAddr) -> Option<TcpSocket> {
    let addresses = format!(": {} {} ", table_address(local), table_address(peer));
    let table = BufReader::new(fs::File::open(path).ok()?);
    let mut rows = table.lines().map_while(Result::ok);
    let row = rows.find(|row| row.contains(&addresses))?;

    let columns: Vec<_> = row.split_whitespace().collect();
    Some(TcpSocket {
        is_listener: false,
        uid: columns.get(7)?.parse().ok()?,
        inode: columns.get(9)?.parse().ok()?,
    })
}

/// Formats an address as the tables do: in hexadecimal, as words in this machine's byte order.
fn table_address(addr: SocketAddr) -> String {
    let octets = match addr.ip() {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    let (words, _) = octets.as_chunks();
    let words = words
        .iter()
        .map(|word| format!("{:08X}", u32::from_ne_bytes(*word)));
    format!("{}:{:04X}", Vec::from_iter(words).concat(), addr.port())
}

/// Each line of `map` has a first id, the same id in the parent namespace, and a count.
fn is_mapped(map: &str, uid: u32) -> bool {
    map.lines().any(|line| {
        let numbers = line.split_whitespace().flat_map(str::parse::<u64>);
        let [first, _, count] = Vec::from_iter(numbers)[..] else {
            return false;
        };
        (first..first + count).contains(&u64::from(uid))
    })
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[tokio::test]
    async fn client_has_an_owner_until_it_closes() {
        let me = Some(rustix::process::geteuid().as_raw());
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap();
        let stream = TcpStream::connect(server).unwrap();
        let (_accepted, client) = listener.accept().unwrap();

        assert_eq!(find(client, server).await, me);
        assert_eq!(sock_diag::find(client, server).unwrap().and_then(owner), me);
        assert_eq!(search_tables(client, server).and_then(owner), me);

        drop(stream);
        assert_eq!(find(client, server).await, None);
        assert_eq!(search_tables(client, server).and_then(owner), None);
    }

    #[tokio::test]
    async fn listener_at_the_address_of_a_client_is_not_its_owner() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = listener.local_addr().unwrap();

        assert_eq!(find(client, ([127, 0, 0, 1], 1).into()).await, None);
    }

    #[test]
    fn overflow_id_is_a_user_only_if_the_namespace_maps_it() {
        for (map, expected) in [
            ("         0          0 4294967295\n", true),
            ("0 100000 65536\n", true),
            ("0 0 1\n61234 61234 1\n", false),
            ("0 100000 65534\n", false),
        ] {
            assert_eq!(is_mapped(map, OVERFLOW_UID), expected, "{map}");
        }
    }
}
