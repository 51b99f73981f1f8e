//! Tests that agents bootstrap, grow and repair real ZooKeeper ensembles, started with the commands in
//! docs/servers/zookeeper.md.

use std::{
    io::{self, Read as _, Write as _},
    net::TcpStream,
    path::Path,
    time::Duration,
};

use super::{
    documented_cluster::{BackgroundWriter, DocumentedCluster, DocumentedHost},
    etcd::TIMEOUT,
    require_commands,
};
use crate::{
    api::bootstrap::{PEEK_DECISION_PATH, wait_until},
    support::{cluster, process::run, wait::poll_until},
};

fn site(more: &[&str]) -> DocumentedCluster {
    require_commands(&[("java", "default-jre-headless")]);
    let jar = "/usr/share/java/zookeeper.jar";
    assert!(Path::new(jar).exists(), "not installed: {jar} (zookeeper on Debian)");
    let places = &[
        ("--server zookeeper", "--server zookeeper=ADDR:2181"),
        ("/var/lib/zookeeper", "DIR/data"),
        // Several servers share each core here.
        ("-- java", "-- java -Xmx128m -XX:TieredStopAtLevel=1 -XX:+UseSerialGC"),
    ];
    DocumentedCluster::from_page(include_str!("../../docs/servers/zookeeper.md"), places, more)
}

/// A minimal client that speaks ZooKeeper's wire protocol to one server.
struct ZooKeeperTestClient(TcpStream);

/// Prefixes bytes with their length.
fn length_prefixed(bytes: &[u8]) -> Vec<u8> {
    [&u32::try_from(bytes.len()).unwrap().to_be_bytes(), bytes].concat()
}

impl ZooKeeperTestClient {
    fn open(addr: &str) -> io::Result<Self> {
        let stream = TcpStream::connect((addr, 2181))?;
        stream.set_read_timeout(Some(Duration::from_secs(2)))?;
        let mut client = Self(stream);
        // Version, last transaction, 10 s for the session, its id and password.
        let session = [&[0; 12][..], &10_000_u32.to_be_bytes(), &[0; 8], &length_prefixed(&[0; 16])].concat();
        client.exchange(&session)?;
        Ok(client)
    }

    fn exchange(&mut self, message: &[u8]) -> io::Result<Vec<u8>> {
        self.0.write_all(&length_prefixed(message))?;
        let mut length = [0; 4];
        self.0.read_exact(&mut length)?;
        let mut answer = vec![0; u32::from_be_bytes(length) as usize];
        self.0.read_exact(&mut answer)?;
        Ok(answer)
    }

    /// Sends a request about a path; returns the response without its header (xid, zxid and error code).
    fn request(&mut self, operation: u32, path: &str, more: &[u8]) -> io::Result<Vec<u8>> {
        let head = [1_u32.to_be_bytes(), operation.to_be_bytes()].concat();
        let answer = self.exchange(&[&head[..], &length_prefixed(path.as_bytes()), more].concat())?;
        match answer.get(12..16) {
            Some([0, 0, 0, 0]) => Ok(answer[16..].to_vec()),
            code => Err(io::Error::other(format!("{path}: {code:?}"))),
        }
    }

    fn create(&mut self, path: &str) -> io::Result<()> {
        // No data, one ACL that grants everything to anyone, and a persistent node.
        let anyone =
            [&31_u32.to_be_bytes()[..], &length_prefixed(b"world"), &length_prefixed(b"anyone")].concat();
        self.request(1, path, &[&length_prefixed(b"")[..], &1_u32.to_be_bytes(), &anyone, &[0; 4]].concat())?;
        Ok(())
    }

    /// Syncs with the leader, and returns the names of the root's children.
    fn names(&mut self) -> io::Result<Vec<String>> {
        self.request(9, "/", &[])?;
        let answer = self.request(8, "/", &[0])?;
        let mut rest = &answer[4..];
        let mut names = Vec::new();
        while let Some((length, more)) = rest.split_first_chunk::<4>() {
            let (name, left) = more.split_at(u32::from_be_bytes(*length) as usize);
            names.push(String::from_utf8_lossy(name).into_owned());
            rest = left;
        }
        Ok(names)
    }
}

/// Starts writing numbers, moving to the next of these hosts after each failure.
fn start_writer(hosts: &[DocumentedHost]) -> BackgroundWriter<String> {
    let addrs: Vec<String> = hosts.iter().map(|host| host.addr.clone()).collect();
    let mut addrs = addrs.into_iter().cycle();
    let mut client = None;
    BackgroundWriter::start(move |number| {
        let mut open = client.take().or_else(|| ZooKeeperTestClient::open(&addrs.next()?).ok())?;
        let name = format!("n{number}");
        open.create(&format!("/{name}")).ok()?;
        client = Some(open);
        Some(name)
    })
}

/// Stops a client, and checks that every acknowledged write still exists at `host`; returns their number.
#[track_caller]
fn check_writes(writer: BackgroundWriter<String>, host: &DocumentedHost) -> usize {
    let acknowledged = writer.finish();
    let (names, _) = poll_until(TIMEOUT, || {
        ZooKeeperTestClient::open(&host.addr)
            .and_then(|mut client| client.names())
            .map_err(|error| error.to_string())
    });
    let lost: Vec<_> = acknowledged.iter().filter(|name| !names.contains(name)).collect();
    assert!(lost.is_empty(), "lost writes, out of {}: {lost:?}", acknowledged.len());
    acknowledged.len()
}

/// Waits until the local agent knows its server's number, and returns it.
fn wait_for_ordinal(host: &DocumentedHost) -> Option<u64> {
    wait_until(&host.agent, PEEK_DECISION_PATH, |answer| answer["me"]["ordinal"].is_u64())["me"]["ordinal"]
        .as_u64()
}

#[test]
fn zookeeper_admits_fourth_server_and_recovers_from_disk_loss() {
    let site = site(&[]);
    let mut hosts = site.bootstrap();
    let writer = start_writer(&hosts[..2]);
    hosts.push(site.host("d"));
    hosts[3].exec();
    hosts[0].wait_for_voters(&["a", "b", "c", "d"]);
    assert_eq!(wait_for_ordinal(&hosts[3]), Some(4));

    hosts[3].lose_disk();
    let ended = run(["voters", "replace", "d", "--yes", &hosts[1].agent.http_flag()]);
    assert_eq!((ended.code, ended.stdout.as_str()), (0, "done\n"), "{ended:?}");
    hosts[0].wait_for_voters(&["a", "b", "c", "d"]);
    assert_eq!(wait_for_ordinal(&hosts[3]), Some(5), "an ordinal must never be reused");

    // All servers stop, and restart with the same members.
    hosts.iter_mut().for_each(DocumentedHost::kill_server);
    hosts.iter_mut().for_each(DocumentedHost::exec);
    hosts.iter().for_each(|host| host.wait_for_voters(&["a", "b", "c", "d"]));
    check_writes(writer, &hosts[3]);
}

#[test]
fn failed_zookeeper_is_replaced_by_non_voting_spare() {
    let site = site(&["--voters", "3", "--replace-failed", "5s"]);
    let mut hosts = site.bootstrap();
    let writer = start_writer(&hosts[..2]);
    hosts.push(site.host("d"));
    hosts[3].exec();
    poll_until(TIMEOUT, || ZooKeeperTestClient::open(&hosts[3].addr).map_err(|error| error.to_string()));
    hosts[2].kill();
    hosts[0].wait_for_voters(&["a", "b", "d"]);
    check_writes(writer, &hosts[3]);
}

#[test]
fn one_command_recovers_lost_zookeeper_quorum() {
    let site = site(&[]);
    let mut hosts = site.bootstrap();
    ZooKeeperTestClient::open(&hosts[0].addr).and_then(|mut client| client.create("/before")).unwrap();
    hosts[1..].iter_mut().for_each(DocumentedHost::kill);
    poll_until(TIMEOUT, || {
        let words = ["voters", "recover", "--keep", "a", "--yes", "--timeout", "1s", "--i-will-lose-data"];
        let ended = run(words.into_iter().chain([hosts[0].agent.http_flag().as_str()]));
        if ended.code == 3 { Ok(()) } else { Err(format!("{ended:?}")) }
    });
    hosts[0].kill_server();
    hosts[0].exec();
    hosts[0].wait_for_voters(&["a"]);
    let names = ZooKeeperTestClient::open(&hosts[0].addr).and_then(|mut client| client.names()).unwrap();
    assert!(names.iter().any(|name| name == "before"), "{names:?}");
}

#[test]
fn zookeeper_becomes_voter_after_failed_first_start() {
    site(&[]).bootstrap_with_port_conflict(2181);
    site(&[]).bootstrap_with_port_conflict_on_all(2181);
}

/// ZooKeeper servers store all member addresses in their own files.
#[test]
fn zookeepers_rejoin_at_new_addresses_singly_or_together() {
    let mut site = site(&[]);
    let mut hosts = site.bootstrap();
    let writer = start_writer(&hosts[..2]);
    let moved = |site: &DocumentedCluster, host: &mut DocumentedHost, name: &str, addr: &str| {
        host.kill();
        let mut moved = site.host_in(host.agent.dir.clone(), name, addr);
        moved.exec();
        moved
    };
    hosts[2] = moved(&site, &mut hosts[2], "c", &cluster::loopback().to_string());
    hosts.iter().for_each(|host| host.wait_for_voters(&["a", "b", "c"]));
    check_writes(writer, &hosts[2]);

    hosts.iter_mut().for_each(DocumentedHost::kill);
    site.addrs = cluster::addrs(3).0;
    let again = hosts.iter_mut().zip(["a", "b", "c"]).zip(&site.addrs);
    let again: Vec<DocumentedHost> =
        again.map(|((host, name), addr)| moved(&site, host, name, addr)).collect();
    again.iter().for_each(|host| host.wait_for_voters(&["a", "b", "c"]));
}
