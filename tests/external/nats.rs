//! Tests that agents bootstrap, grow and repair real NATS JetStream clusters, started with the commands in
//! docs/servers/nats.md.

use std::{
    fs,
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    net::TcpStream,
    process::Command,
    time::Duration,
};

use data_encoding::BASE64;
use serde_json::{Value, json};

use super::{
    documented_cluster::{BackgroundWriter, DocumentedCluster, DocumentedHost, TIMEOUT},
    require_commands,
    supervisor::SupervisedService,
};
use crate::{
    api::bootstrap::wait_until,
    support::{process::run, wait::poll_until},
};

const REQUIRED_COMMANDS: [(&str, &str); 1] = [("nats-server", "nats-server")];

fn site(more: &[&str]) -> DocumentedCluster {
    require_commands(&REQUIRED_COMMANDS);
    let places = &[("--server nats", "--server nats=nats://ADDR:4222"), ("/var/lib/nats", "DIR/data")];
    DocumentedCluster::from_page(include_str!("../../docs/servers/nats.md"), places, more)
}

/// A minimal client that speaks the NATS text protocol to one server.
struct NatsTestClient {
    stream: BufReader<TcpStream>,
    /// The subject on which replies arrive.
    inbox: String,
}

impl NatsTestClient {
    fn open(addr: &str) -> io::Result<Self> {
        let stream = TcpStream::connect((addr, 4222))?;
        stream.set_read_timeout(Some(Duration::from_secs(2)))?;
        let inbox = format!("answers.{}", stream.local_addr()?.to_string().replace('.', "-"));
        let mut client = Self { stream: BufReader::new(stream), inbox };
        let greeting = format!("CONNECT {{\"verbose\":false}}\r\nSUB {} 1\r\nPING\r\n", client.inbox);
        client.send(&greeting)?;
        while client.line()? != "PONG" {}
        Ok(client)
    }

    fn send(&mut self, text: &str) -> io::Result<()> {
        self.stream.get_mut().write_all(text.as_bytes())
    }

    fn line(&mut self) -> io::Result<String> {
        let mut line = String::new();
        if self.stream.read_line(&mut line)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(line.trim_end().to_owned())
    }

    /// Publishes a request or a stream message, and returns the reply.
    fn request(&mut self, subject: &str, body: &str) -> io::Result<Value> {
        let request = format!("PUB {subject} {} {}\r\n{body}\r\n", self.inbox, body.len());
        self.send(&request)?;
        loop {
            let line = self.line()?;
            if line == "PING" {
                self.send("PONG\r\n")?;
            } else if let Some((_, length)) = line.strip_prefix("MSG ").and_then(|head| head.rsplit_once(' '))
            {
                let mut body = vec![0; length.parse::<usize>().map_err(io::Error::other)? + 2];
                self.stream.read_exact(&mut body)?;
                return Ok(serde_json::from_slice(&body)?);
            }
        }
    }
}

/// Creates a stream with three replicas, and starts writing numbers to it through these hosts. Each number is recorded
/// with its sequence number.
fn start_writer(hosts: &[DocumentedHost]) -> BackgroundWriter<(u32, u64)> {
    let stream = json!({"name": "S", "subjects": ["s"], "num_replicas": 3}).to_string();
    poll_until(TIMEOUT, || {
        let made = NatsTestClient::open(&hosts[0].addr)
            .and_then(|mut it| it.request("$JS.API.STREAM.CREATE.S", &stream));
        made.map_err(|error| error.to_string()).and_then(|made| match made["config"]["name"].as_str() {
            Some("S") => Ok(()),
            _ => Err(made.to_string()),
        })
    });
    // An acknowledged message shows that the replicas have elected a leader, so a host may fail from then on.
    poll_until(TIMEOUT, || {
        let wrote = NatsTestClient::open(&hosts[0].addr).and_then(|mut it| it.request("s", "first"));
        let wrote = wrote.map_err(|error| error.to_string())?;
        if wrote["seq"].is_u64() { Ok(()) } else { Err(wrote.to_string()) }
    });
    let addrs: Vec<String> = hosts.iter().map(|host| host.addr.clone()).collect();
    let mut addrs = addrs.into_iter().cycle();
    let mut client = None;
    BackgroundWriter::start(move |number| {
        let mut open = client.take().or_else(|| NatsTestClient::open(&addrs.next()?).ok())?;
        let answer = open.request("s", &number.to_string()).ok()?;
        client = Some(open);
        Some((number, answer["seq"].as_u64()?))
    })
}

/// Waits until the stream has some messages and all three replicas are up to date.
fn wait_for_replicas(host: &DocumentedHost) {
    poll_until(TIMEOUT, || {
        let info =
            NatsTestClient::open(&host.addr).and_then(|mut it| it.request("$JS.API.STREAM.INFO.S", ""));
        let info = info.map_err(|error| error.to_string())?;
        let replicas = info["cluster"]["replicas"].as_array().cloned().unwrap_or_default();
        let has_all = |replica: &Value| replica["current"] == true && replica["offline"] != true;
        let is_written_to = info["state"]["messages"].as_u64() > Some(20);
        if is_written_to && replicas.len() == 2 && replicas.iter().all(has_all) {
            Ok(())
        } else {
            Err(info.to_string())
        }
    });
}

/// Stops a client, and checks that every acknowledged message still exists; returns their number.
#[track_caller]
fn check_writes(writer: BackgroundWriter<(u32, u64)>, host: &DocumentedHost) -> usize {
    let acknowledged = writer.finish();
    check_all(&acknowledged, host);
    acknowledged.len()
}

/// Checks that each of these messages can still be read from the server at `host`.
#[track_caller]
fn check_all(acknowledged: &[(u32, u64)], host: &DocumentedHost) {
    poll_until(TIMEOUT, || {
        let mut client = NatsTestClient::open(&host.addr).map_err(|error| error.to_string())?;
        for (number, place) in acknowledged {
            let message = client.request("$JS.API.STREAM.MSG.GET.S", &json!({"seq": place}).to_string());
            let message = message.map_err(|error| error.to_string())?;
            if message["message"]["data"] != BASE64.encode(number.to_string().as_bytes()) {
                return Err(format!("{number} of {} is lost: {message}", acknowledged.len()));
            }
        }
        Ok(())
    });
}

#[test]
fn failed_nats_server_is_replaced() {
    let site = site(&["--replace-failed", "5s"]);
    let mut hosts = site.bootstrap();
    let writer = start_writer(&hosts[..2]);

    // One host fails permanently, and a new one is started.
    hosts[2].kill();
    hosts.push(site.host("d"));
    hosts[3].exec();
    let message = hosts[3].wait_for_reason("voter_to_replace");
    assert!(message.starts_with("voter c is gone and not replaced yet"), "{message}");
    hosts[0].wait_for_voters(&["a", "b", "d"]);

    // The old host returns with its data, which is moved aside. It waits, because there are enough voters.
    hosts[2].agent.restart();
    hosts[2].exec();
    hosts[2].wait_for_data_moved_aside();
    hosts[2].wait_for_reason("enough_voters");
    check_writes(writer, &hosts[0]);
}

/// This is not tested after another server's failure: on a busy machine, NATS 2.9 may lose a stream that was just
/// copied to a new server.
#[test]
fn nats_recovers_from_disk_loss() {
    let site = site(&[]);
    let mut hosts = site.bootstrap();
    let writer = start_writer(&hosts);
    wait_for_replicas(&hosts[0]);

    // All servers stop, and one returns without its disk, so the leader knows it only by its id. They shut down
    // gracefully, because NATS loses recently acknowledged writes if all servers are killed at once. Nothing is written
    // meanwhile: a write held only by the last two servers would be lost with one of them.
    let acknowledged = writer.finish();
    hosts.iter_mut().for_each(DocumentedHost::stop_server);
    fs::remove_dir_all(hosts[1].data()).unwrap();
    hosts.iter_mut().for_each(DocumentedHost::exec);
    hosts[1].wait_for_reason("server_state_lost");
    hosts[2].command(&["voters", "replace", "b", "--yes"]);
    hosts[0].wait_for_voters(&["a", "b", "c"]);
    check_all(&acknowledged, &hosts[1]);
}

#[test]
fn extra_voters_are_admitted_and_can_leave_permanently() {
    let site = site(&["--voters", "5"]);
    let mut hosts = site.bootstrap();
    let writer = start_writer(&hosts);
    hosts.extend([site.host("d"), site.host("e")]);
    hosts[3..].iter_mut().for_each(DocumentedHost::exec);
    hosts[0].wait_for_voters(&["a", "b", "c", "d", "e"]);
    let ended = run(["leave", "--for-good", &hosts[4].agent.http_flag()]);
    assert_eq!((ended.code, ended.stdout.as_str()), (0, "the agent has left and is stopping\n"), "{ended:?}");
    hosts[0].wait_for_voters(&["a", "b", "c", "d"]);
    check_writes(writer, &hosts[3]);
}

#[test]
fn manually_started_nats_is_fixed_by_starting_with_exec() {
    let site = site(&[]);
    let mut hosts = site.bootstrap();
    hosts[2].kill_server();
    let by_hand = format!("listen: {}:4222\nauthorization {{ user: me, password: secret }}\n", hosts[2].addr);
    let by_hand = hosts[2].agent.dir.file("by-hand.conf", &by_hand);
    let mut command = Command::new("nats-server");
    command.args(["--config", &by_hand]);
    hosts[2].server = Some(SupervisedService::start(command));
    wait_until(&hosts[2].agent, "/v1/self", |answer| {
        answer["driver"]["troubles"].to_string().contains("start NATS with `chronik-agent exec`")
    });
    hosts[2].kill_server();
    hosts[2].exec();
    hosts[0].wait_for_voters(&["a", "b", "c"]);
    wait_until(&hosts[2].agent, "/v1/self", |answer| answer["driver"]["troubles"] == json!([]));
}

#[test]
fn nats_becomes_voter_after_failed_first_start() {
    site(&[]).bootstrap_with_port_conflict(4222);
    site(&[]).bootstrap_with_port_conflict_on_all(4222);
}
