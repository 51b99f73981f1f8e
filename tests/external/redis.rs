//! Tests that agents bootstrap and repair real Redis servers with Sentinels, started with the commands in
//! docs/servers/redis.md.

use std::{
    io::{self, BufRead as _, BufReader, Write as _},
    net::TcpStream,
    process::Command,
    time::Duration,
};

use super::{
    documented_cluster::{BackgroundWriter, DocumentedCluster, DocumentedHost, PASSWORD, TIMEOUT},
    require_commands,
};
use crate::support::{
    process::{TestDir, run},
    wait::poll_until,
};

const PAGE: &str = include_str!("../../docs/servers/redis.md");
const REQUIRED_COMMANDS: [(&str, &str); 2] =
    [("redis-server", "redis-server"), ("redis-sentinel", "redis-sentinel")];

fn site(more: &[&str]) -> DocumentedCluster {
    require_commands(&REQUIRED_COMMANDS);
    let places = &[("--server redis", "--server redis=redis://ADDR:6379"), ("/var/lib/redis", "DIR/data")];
    DocumentedCluster::from_page(PAGE, places, more)
}

/// Authenticates, sends these commands, and returns the first line of each reply.
fn send_commands(addr: &str, commands: &[&str]) -> io::Result<Vec<String>> {
    let stream = TcpStream::connect((addr, 6379))?;
    stream.set_read_timeout(Some(Duration::from_secs(2)))?;
    let mut stream = BufReader::new(stream);
    let mut reply = |command: &&str| {
        stream.get_mut().write_all(format!("{command}\r\n").as_bytes())?;
        let mut line = String::new();
        stream.read_line(&mut line)?;
        Ok(line.trim_end().to_owned())
    };
    let password = format!("AUTH {PASSWORD}");
    let is_let_in = reply(&password.as_str())? == "+OK";
    if is_let_in { commands.iter().map(reply).collect() } else { Err(io::ErrorKind::PermissionDenied.into()) }
}

/// Starts writing numbers to the current master. A write counts as acknowledged once a replica has it.
fn start_writer(hosts: &[DocumentedHost]) -> BackgroundWriter<u32> {
    let addrs: Vec<String> = hosts.iter().map(|host| host.addr.clone()).collect();
    let (mut addrs, mut addr) = (addrs.into_iter().cycle(), None);
    BackgroundWriter::start(move |number| {
        let at: String = addr.take().or_else(|| addrs.next())?;
        let replies = send_commands(&at, &[&format!("SET k{number} {number}"), "WAIT 1 1000"]).ok()?;
        let is_written = replies[0] == "+OK" && replies[1] != ":0";
        addr = is_written.then_some(at);
        is_written.then_some(number)
    })
}

/// Stops a client, and checks that every acknowledged number still exists at `host`; returns their count.
#[track_caller]
fn check_writes(writer: BackgroundWriter<u32>, host: &DocumentedHost) -> usize {
    let acknowledged = writer.finish();
    let keys: Vec<String> = acknowledged.iter().map(|number| format!("EXISTS k{number}")).collect();
    let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
    poll_until(TIMEOUT, || {
        let replies = send_commands(&host.addr, &keys).map_err(|error| error.to_string())?;
        let lost = replies.iter().filter(|reply| *reply != ":1").count();
        if lost == 0 { Ok(()) } else { Err(format!("{lost} of {} are lost", keys.len())) }
    });
    acknowledged.len()
}

/// Returns the index of the host whose server is the master.
#[track_caller]
fn master(hosts: &[DocumentedHost]) -> usize {
    let leads = |host: &DocumentedHost| {
        let answer = host.agent.get("/v1/self").json();
        answer["driver"]["leader"]["id"] == answer["id"]
    };
    let (at, _) = poll_until(TIMEOUT, || {
        hosts.iter().position(leads).ok_or_else(|| "no server is the master".to_owned())
    });
    at
}

#[test]
fn redis_recovers_from_master_failure_and_disk_loss() {
    let site = site(&["--replace-failed", "5s"]);
    let mut hosts = site.bootstrap();
    let at = master(&hosts);
    let dead = ["a", "b", "c"][at];
    let living: Vec<&str> = ["a", "b", "c", "d"].into_iter().filter(|name| *name != dead).collect();
    hosts.swap(0, at);
    let writer = start_writer(&hosts);

    // The master fails permanently, and a new host is started.
    hosts[0].kill();
    hosts.push(site.host("d"));
    hosts[3].exec();
    hosts[1].wait_for_voters(&living);

    // The old master returns with its data, which is moved aside. It waits, because there are enough voters.
    hosts[0].agent.restart();
    hosts[0].exec();
    hosts[0].wait_for_data_moved_aside();
    hosts[0].wait_for_reason("enough_voters");
    hosts[0].kill();

    // A server loses its disk after every Sentinel has learned of it; any earlier, it would rejoin without a command.
    hosts[1..].iter().for_each(|host| host.wait_for_voters(&living));
    hosts[3].lose_disk();
    hosts[1].command(&["voters", "replace", "d", "--yes"]);
    hosts[1].wait_for_voters(&living);
    check_writes(writer, &hosts[3]);
}

/// A master that started with an empty directory would have its replicas throw away what they hold.
#[test]
fn master_with_lost_disk_does_not_wipe_replicas() {
    let site = site(&[]);
    let mut hosts = site.bootstrap();
    let at = master(&hosts);
    hosts.swap(0, at);
    let writer = start_writer(&hosts);
    hosts[0].lose_disk();
    let next = master(&hosts[1..]);
    check_writes(writer, &hosts[1 + next]);
}

#[test]
fn one_command_recovers_lost_redis_quorum_and_cluster_regrows() {
    let site = site(&["--replace-failed", "5s"]);
    let mut hosts = site.bootstrap();
    let at = master(&hosts);
    hosts.swap(0, at);
    let writer = start_writer(&hosts);
    // Keep a replica, which has all acknowledged writes.
    poll_until(TIMEOUT, || {
        send_commands(&hosts[1].addr, &["GET k20"])
            .map_err(|it| it.to_string())
            .and_then(|it| if it[0] == "$2" { Ok(()) } else { Err(it[0].clone()) })
    });
    hosts[0].kill();
    hosts[2].kill();
    let kept = hosts[1].agent.get("/v1/self").json()["name"].as_str().unwrap().to_owned();
    let at = hosts[1].agent.http_flag();
    poll_until(TIMEOUT, || {
        let ended = run([
            "voters",
            "recover",
            "--keep",
            &kept,
            "--yes",
            "--timeout",
            "1s",
            "--i-will-lose-data",
            &at,
        ]);
        if ended.code == 3 { Ok(()) } else { Err(format!("{ended:?}")) }
    });
    hosts[1].wait_for_voters(&[&kept]);

    // The others return with their old data, and rejoin once it has been moved aside.
    let others: Vec<&str> = ["a", "b", "c"].into_iter().filter(|name| *name != kept).collect();
    for at in [0, 2] {
        hosts[at].agent.restart();
        hosts[at].exec();
        hosts[at].wait_for_data_moved_aside();
    }
    // A single server admits no other automatically, because it would be unavailable until the second one runs.
    hosts[1].command(&["voters", "add", others[0], "--yes"]);
    hosts[1].wait_for_voters(&["a", "b", "c"]);
    check_writes(writer, &hosts[0]);

    // Run the documented commands that restore the previous write settings.
    let (_, last) = PAGE.rsplit_once("```sh\n").unwrap();
    let (last, _) = last.split_once("```").unwrap();
    let dir = TestDir::new();
    let last = last.replace("/etc/chronik-agent/secret", &dir.private_file("secret", PASSWORD));
    let last = last.replace("redis-cli", &format!("redis-cli -h {}", hosts[1].addr));
    let output = Command::new("sh").args(["-c", &last]).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), "OK\nOK\n", "{output:?}");
}

#[test]
fn redis_becomes_voter_after_failed_first_start() {
    site(&[]).bootstrap_with_port_conflict_on_all(6379);
}
