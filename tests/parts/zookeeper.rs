//! Tests that agents bootstrap, grow and repair real ZooKeeper ensembles, started with the commands in
//! docs/servers/zookeeper.md.

use std::{
    io::{self, Read as _, Write as _},
    net::TcpStream,
    path::Path,
    time::Duration,
};

use super::{
    etcd::PATIENCE,
    need,
    site::{Host, Site, Writer},
};
use crate::{
    awaiting::within,
    cluster,
    founding_api::{LOOK, wait_until},
    running::run,
};

fn site(more: &[&str]) -> Site {
    need(&[("java", "default-jre-headless")]);
    let jar = "/usr/share/java/zookeeper.jar";
    assert!(Path::new(jar).exists(), "missing here: {jar} (zookeeper on Debian)");
    let places = &[
        ("--server zookeeper", "--server zookeeper=ADDR:2181"),
        ("/var/lib/zookeeper", "DIR/data"),
        // Several servers share each core here.
        ("-- java", "-- java -Xmx128m -XX:TieredStopAtLevel=1 -XX:+UseSerialGC"),
    ];
    Site::of(include_str!("../../docs/servers/zookeeper.md"), places, more)
}

/// A minimal client that speaks ZooKeeper's wire protocol to one server.
struct Client(TcpStream);

/// Prefixes bytes with their length.
fn counted(bytes: &[u8]) -> Vec<u8> {
    [&u32::try_from(bytes.len()).unwrap().to_be_bytes(), bytes].concat()
}

impl Client {
    fn open(addr: &str) -> io::Result<Self> {
        let stream = TcpStream::connect((addr, 2181))?;
        stream.set_read_timeout(Some(Duration::from_secs(2)))?;
        let mut client = Self(stream);
        // Version, last transaction, 10 s for the session, its id and password.
        let session = [&[0; 12][..], &10_000_u32.to_be_bytes(), &[0; 8], &counted(&[0; 16])].concat();
        client.exchange(&session)?;
        Ok(client)
    }

    fn exchange(&mut self, message: &[u8]) -> io::Result<Vec<u8>> {
        self.0.write_all(&counted(message))?;
        let mut length = [0; 4];
        self.0.read_exact(&mut length)?;
        let mut answer = vec![0; u32::from_be_bytes(length) as usize];
        self.0.read_exact(&mut answer)?;
        Ok(answer)
    }

    /// Sends a request about a path; returns the response without its header (xid, zxid and error code).
    fn ask(&mut self, operation: u32, path: &str, more: &[u8]) -> io::Result<Vec<u8>> {
        let head = [1_u32.to_be_bytes(), operation.to_be_bytes()].concat();
        let answer = self.exchange(&[&head[..], &counted(path.as_bytes()), more].concat())?;
        match answer.get(12..16) {
            Some([0, 0, 0, 0]) => Ok(answer[16..].to_vec()),
            code => Err(io::Error::other(format!("{path}: {code:?}"))),
        }
    }

    fn create(&mut self, path: &str) -> io::Result<()> {
        // No data, one ACL that grants everything to anyone, and a persistent node.
        let anyone = [&31_u32.to_be_bytes()[..], &counted(b"world"), &counted(b"anyone")].concat();
        self.ask(1, path, &[&counted(b"")[..], &1_u32.to_be_bytes(), &anyone, &[0; 4]].concat())?;
        Ok(())
    }

    /// Syncs with the leader, and returns the names of the root's children.
    fn names(&mut self) -> io::Result<Vec<String>> {
        self.ask(9, "/", &[])?;
        let answer = self.ask(8, "/", &[0])?;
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
fn write_at(hosts: &[Host]) -> Writer<String> {
    let addrs: Vec<String> = hosts.iter().map(|host| host.addr.clone()).collect();
    let mut addrs = addrs.into_iter().cycle();
    let mut client = None;
    Writer::start(move |number| {
        let mut open = client.take().or_else(|| Client::open(&addrs.next()?).ok())?;
        let name = format!("n{number}");
        open.create(&format!("/{name}")).ok()?;
        client = Some(open);
        Some(name)
    })
}

/// Stops a client, and checks that every acknowledged write still exists at `host`; returns their number.
#[track_caller]
fn check(writer: Writer<String>, host: &Host) -> usize {
    let acknowledged = writer.end();
    let (names, _) = within(PATIENCE, || {
        Client::open(&host.addr).and_then(|mut client| client.names()).map_err(|error| error.to_string())
    });
    let lost: Vec<_> = acknowledged.iter().filter(|name| !names.contains(name)).collect();
    assert!(lost.is_empty(), "lost of {}: {lost:?}", acknowledged.len());
    acknowledged.len()
}

/// Waits until the local agent knows its server's number, and returns it.
fn number(host: &Host) -> Option<u64> {
    wait_until(&host.agent, LOOK, |answer| answer["me"]["ordinal"].is_u64())["me"]["ordinal"].as_u64()
}

#[test]
fn a_fourth_zookeeper_is_admitted_and_a_lost_disk_is_filled_again() {
    let site = site(&[]);
    let mut hosts = site.found();
    let writer = write_at(&hosts[..2]);
    hosts.push(site.host("d"));
    hosts[3].exec();
    hosts[0].wait_for_voters(&["a", "b", "c", "d"]);
    assert_eq!(number(&hosts[3]), Some(4));

    hosts[3].lose_disk();
    let ended = run(["voters", "replace", "d", "--yes", &hosts[1].agent.at()]);
    assert_eq!((ended.code, ended.out.as_str()), (0, "done\n"), "{ended:?}");
    hosts[0].wait_for_voters(&["a", "b", "c", "d"]);
    assert_eq!(number(&hosts[3]), Some(5), "nobody is given the number of another again");

    // All servers stop, and restart with the same members.
    hosts.iter_mut().for_each(Host::kill_server);
    hosts.iter_mut().for_each(Host::exec);
    hosts.iter().for_each(|host| host.wait_for_voters(&["a", "b", "c", "d"]));
    check(writer, &hosts[3]);
}

#[test]
fn a_dead_zookeeper_is_replaced_by_one_that_ran_without_a_vote() {
    let site = site(&["--voters", "3", "--replace-failed", "5s"]);
    let mut hosts = site.found();
    let writer = write_at(&hosts[..2]);
    hosts.push(site.host("d"));
    hosts[3].exec();
    within(PATIENCE, || Client::open(&hosts[3].addr).map_err(|error| error.to_string()));
    hosts[2].kill();
    hosts[0].wait_for_voters(&["a", "b", "d"]);
    check(writer, &hosts[3]);
}

#[test]
fn a_lost_majority_of_zookeepers_is_recovered_by_one_command() {
    let site = site(&[]);
    let mut hosts = site.found();
    Client::open(&hosts[0].addr).and_then(|mut client| client.create("/before")).unwrap();
    hosts[1..].iter_mut().for_each(Host::kill);
    within(PATIENCE, || {
        let words = ["voters", "recover", "--keep", "a", "--yes", "--timeout", "1s", "--i-will-lose-data"];
        let ended = run(words.into_iter().chain([hosts[0].agent.at().as_str()]));
        if ended.code == 3 { Ok(()) } else { Err(format!("{ended:?}")) }
    });
    hosts[0].kill_server();
    hosts[0].exec();
    hosts[0].wait_for_voters(&["a"]);
    let names = Client::open(&hosts[0].addr).and_then(|mut client| client.names()).unwrap();
    assert!(names.iter().any(|name| name == "before"), "{names:?}");
}

#[test]
fn a_zookeeper_whose_first_start_failed_votes_once_the_reason_is_gone() {
    site(&[]).found_with_taken(2181);
    site(&[]).found_with_all_taken(2181);
}

/// ZooKeeper servers store all member addresses in their own files.
#[test]
fn zookeepers_come_back_at_other_addresses_one_or_all_at_once() {
    let mut site = site(&[]);
    let mut hosts = site.found();
    let writer = write_at(&hosts[..2]);
    let moved = |site: &Site, host: &mut Host, name: &str, addr: &str| {
        host.kill();
        let mut moved = site.host_in(host.agent.dir.clone(), name, addr);
        moved.exec();
        moved
    };
    hosts[2] = moved(&site, &mut hosts[2], "c", &cluster::loopback().to_string());
    hosts.iter().for_each(|host| host.wait_for_voters(&["a", "b", "c"]));
    check(writer, &hosts[2]);

    hosts.iter_mut().for_each(Host::kill);
    site.addrs = cluster::addrs(3).0;
    let again = hosts.iter_mut().zip(["a", "b", "c"]).zip(&site.addrs);
    let again: Vec<Host> = again.map(|((host, name), addr)| moved(&site, host, name, addr)).collect();
    again.iter().for_each(|host| host.wait_for_voters(&["a", "b", "c"]));
}
