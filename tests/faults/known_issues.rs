//! Reproduces problems that hosts, containers and networks have caused for other agents. Each test links to the report.

use std::{
    fs,
    io::{Read as _, Write as _},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream, UdpSocket},
    os::unix::fs::{PermissionsExt as _, symlink},
    thread,
    time::Duration,
};

use socket2::SockRef;

use crate::support::{
    cluster::{addrs, all_list_members, ever_logged_status, loopback, start, statuses},
    process::{AgentProcess, TestDir, run},
    wait::poll_until,
};

/// Exit code for an invalid command line or configuration.
const EXIT_USAGE: i32 = 64;
const TIMEOUT: Duration = Duration::from_secs(30);
/// TCP segment size that fits every path: the minimum IPv6 MTU minus the headers.
const SAFE_SEGMENT_SIZE: u32 = 1_220;

fn gossip_port(addr: &str) -> SocketAddr {
    format!("{addr}:7946").parse().unwrap()
}

/// Reported in <https://github.com/netbirdio/netbird/issues/3800>: a tunnel drops large packets, so connections open
/// but carry no data.
///
/// The agent therefore limits its TCP segments to a size that fits every path.
#[test]
fn tcp_segments_are_small_enough_for_tunnels() {
    let agent_addr = loopback().to_string();
    let seed = TcpListener::bind((loopback(), 7946)).unwrap();
    let agent = start(
        "n",
        &agent_addr,
        &["--join", &seed.local_addr().unwrap().to_string()],
    );

    let (from_agent, _) = seed.accept().unwrap();
    let to_agent = TcpStream::connect(gossip_port(&agent_addr)).unwrap();

    for (stream, what) in [
        (from_agent, "outgoing connection"),
        (to_agent, "incoming connection"),
    ] {
        let segment = SockRef::from(&stream).tcp_mss().unwrap();
        assert!(segment <= SAFE_SEGMENT_SIZE, "{what}: {segment}");
    }
    drop(agent);
}

/// Reported in <https://github.com/hashicorp/consul/issues/2642>: an agent bound to loopback logs `sendto: invalid
/// argument` indefinitely.
#[test]
fn unroutable_bind_address_is_diagnosed() {
    // TEST-NET-1: this host has no address in it.
    let agent = start("n", &loopback().to_string(), &["--join", "192.0.2.7"]);

    poll_until(TIMEOUT, || {
        let log = agent.log();
        let is_logged = log.contains("other hosts cannot be reached from the --bind address");
        is_logged.then_some(()).ok_or(log)
    });
}

/// Reported in <https://github.com/kubernetes/kubernetes/issues/28317>: secrets are mounted world-readable, and `chmod`
/// cannot change that.
#[test]
fn kubernetes_secret_mount_is_read_or_rejected_with_fix() {
    let dir = TestDir::new();
    // Kubernetes mounts a secret behind two symbolic links.
    fs::create_dir(dir.0.join("..2026")).unwrap();
    let file = dir.file("..2026/key", &run(["keygen"]).stdout);
    symlink("..2026", dir.0.join("..data")).unwrap();
    symlink("..data/key", dir.0.join("key")).unwrap();
    let key = dir.0.join("key").display().to_string();
    let check_with_mode = |mode| {
        fs::set_permissions(&file, fs::Permissions::from_mode(mode)).unwrap();
        run([
            "--check",
            "--bind",
            "127.0.0.1:0",
            "--http",
            "127.0.0.1:0",
            "--encrypt-key-file",
            &key,
        ])
    };

    let refused = check_with_mode(0o644);
    assert_eq!(refused.code, EXIT_USAGE, "{refused:?}");
    assert!(
        refused.stderr.contains("`defaultMode: 0400`"),
        "{refused:?}"
    );

    // A mount that only the owner and the group can read is accepted.
    assert_eq!(check_with_mode(0o440).code, 0);
}

/// Reported in <https://github.com/nulab/backlog-mcp-server/issues/214>: the `Host` check rejects load balancer health
/// checks.
#[test]
fn health_check_accepts_any_host_header() {
    let agent = AgentProcess::start(&[]);
    let status_of = |path: &str| {
        agent
            .send(
                &format!("GET {path} HTTP/1.1\r\nHost: lb-17.elb.example\r\n"),
                "",
            )
            .status()
    };

    assert_eq!(status_of("/livez"), 200);
    assert_eq!(status_of("/readyz"), 200);

    // Other routes still answer an unknown host with 421 Misdirected Request.
    assert_eq!(status_of("/v1/self"), 421);
    assert_eq!(status_of("/metrics"), 421);
}

/// Reported in <https://github.com/hashicorp/consul/issues/2113>: a rebuilt host cannot reuse its name for three days.
#[test]
fn rebuilt_host_reuses_its_name_immediately() {
    let (addrs, seeds) = addrs(2);
    let flags = ["--join", &seeds, "--profile", "local"];
    let watcher = start("watcher", &addrs[0], &flags);
    let web_members = || -> Vec<(String, String)> {
        let members = watcher.get("/v1/members").json();
        let text = |value: &serde_json::Value| value.as_str().unwrap().to_owned();
        let webs = members["members"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|member| member["name"] == "web");
        webs.map(|member| (text(&member["status"]), text(&member["id"])))
            .collect()
    };
    let count = |status: &str| {
        web_members()
            .iter()
            .filter(|(listed, _)| listed == status)
            .count()
    };

    let wait_for_one_live_web = || {
        poll_until(TIMEOUT, || {
            (count("alive") == 1)
                .then_some(())
                .ok_or_else(|| format!("{:?}", web_members()))
        });
    };

    // Two hosts called `web` start and crash in turn, each with a new node id.
    for earlier_failures in 0..2 {
        let mut web = start("web", &addrs[1], &flags);
        wait_for_one_live_web();
        web.kill();
        poll_until(TIMEOUT, || {
            (count("failed") > earlier_failures)
                .then_some(())
                .ok_or_else(|| format!("{:?}", web_members()))
        });
    }

    // The third is admitted at once, and the name refers to it.
    let _web = start("web", &addrs[1], &flags);
    wait_for_one_live_web();
    let (_, alive_id) = web_members()
        .into_iter()
        .find(|(status, _)| status == "alive")
        .unwrap();
    // This route looks a member up by name, and must pick the live one of the three.
    let rtt = watcher.get("/v1/rtt?to=web");
    assert_eq!(rtt.status(), 200);
    assert_eq!(rtt.json()["to"]["id"].as_str(), Some(alive_id.as_str()));

    // Forgetting the name removes the two failed members, with a line for each, and keeps the live one.
    let forgotten = run(["forget", "web", "--yes", &watcher.http_flag()]);
    assert_eq!(forgotten.code, 0, "{forgotten:?}");
    assert_eq!(forgotten.stdout.lines().count(), 2, "{forgotten:?}");
    poll_until(TIMEOUT, || {
        (web_members().len() == 1)
            .then_some(())
            .ok_or_else(|| format!("{:?}", web_members()))
    });
    assert_eq!(web_members(), [("alive".to_owned(), alive_id)]);
}

/// Reported in <https://github.com/kubernetes/kubernetes/issues/5128>: etcd exits at boot because its address is not
/// assigned yet.
#[test]
fn not_yet_assigned_address_is_diagnosed() {
    let unassigned_addr = "192.0.2.9";
    let dir = TestDir::new();
    let state = dir.0.join("state").display().to_string();

    let ended = run([
        "--bind",
        unassigned_addr,
        "--http",
        "127.0.0.1:0",
        "--state-dir",
        &state,
    ]);

    // The systemd unit restarts the agent after a general failure, but not after a usage error (64).
    let general_failure = 1;
    assert_eq!(ended.code, general_failure);
    assert!(
        ended.stderr.contains("this host has no such address"),
        "{}",
        ended.stderr
    );
}

/// Reported in <https://github.com/hashicorp/consul/issues/598>: health checks on the gossip port flood the log.
#[test]
fn gossip_port_probes_are_not_logged() {
    let addr = loopback().to_string();
    let agent = start("n", &addr, &[]);
    let log_before = agent.log();
    let datagrams = UdpSocket::bind((loopback(), 0)).unwrap();
    let tls_client_hello = [&[0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3][..], &[7; 300]].concat();

    for probe in [
        &b""[..],
        b"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
        &tls_client_hello,
        b"\0\0\0\x04ping",
        b"\0",
    ]
    .repeat(20)
    {
        let mut stream = TcpStream::connect(gossip_port(&addr)).unwrap();
        // The agent may close the connection early.
        stream.write_all(probe).ok();
        stream.shutdown(Shutdown::Write).ok();
        stream.read_to_end(&mut Vec::new()).ok();
        datagrams.send_to(probe, gossip_port(&addr)).unwrap();
    }

    assert_eq!(agent.get("/livez").status(), 200);
    assert_eq!(agent.log(), log_before);
}

/// Reported in <https://github.com/grafana/mimir/issues/6187>: a pod reuses the address of another cluster's member,
/// and the clusters merge.
#[test]
fn address_reused_by_other_cluster_does_not_merge_clusters() {
    let (addrs, seeds) = addrs(2);
    let flags = ["--join", &seeds, "--profile", "local"];
    let ours = start("ours", &addrs[0], &flags);
    let mut gone = start("gone", &addrs[1], &flags);
    poll_until(TIMEOUT, || {
        all_list_members([&ours, &gone], &[("ours", "alive"), ("gone", "alive")])
    });

    gone.kill();
    let theirs = start(
        "theirs",
        &addrs[1],
        &["--cluster", "theirs", "--profile", "local"],
    );

    // Our agent keeps probing that address. The new agent counts those packets as foreign.
    poll_until(TIMEOUT, || {
        let metrics = theirs.get("/metrics").body;
        let has_foreign_packet = !metrics.contains("\nchronik_agent_foreign_total 0\n");
        has_foreign_packet
            .then_some(())
            .ok_or_else(|| "no packet from the other cluster has arrived".to_owned())
    });
    poll_until(TIMEOUT, || {
        all_list_members([&ours], &[("ours", "alive"), ("gone", "failed")])
    });
    assert_eq!(statuses(&theirs).len(), 1, "it must list only itself");
}

/// Forwards TCP but not UDP, like a container whose port is published without `/udp`.
fn relay_tcp_only(from: &TcpListener, to: SocketAddr) {
    for mut outside in from.incoming().flatten() {
        let Ok(mut inside) = TcpStream::connect(to) else {
            continue;
        };
        let mut answers = inside.try_clone().unwrap();
        let mut back = outside.try_clone().unwrap();
        thread::spawn(move || {
            forward(&mut answers, &mut back);
        });
        thread::spawn(move || forward(&mut outside, &mut inside));
    }
}

fn forward(from: &mut TcpStream, to: &mut TcpStream) {
    let mut buffer = [0; 4096];
    while let Ok(length @ 1..) = from.read(&mut buffer) {
        if to.write_all(&buffer[..length]).is_err() {
            break;
        }
    }
    to.shutdown(Shutdown::Write).ok();
}

/// Reported in <https://github.com/hashicorp/consul/issues/5195>: the port is open for TCP only, and every probe logs a
/// warning.
#[test]
fn member_reachable_only_over_tcp_stays_alive() {
    let (addrs, seeds) = addrs(2);
    // The container advertises the address of a relay, which forwards TCP to it but no UDP.
    let outside = TcpListener::bind((loopback(), 7946)).unwrap();
    let published = outside.local_addr().unwrap().to_string();
    let inside = gossip_port(&addrs[1]);
    // The thread ends with the process, since a connection may arrive at any time.
    thread::spawn(move || relay_tcp_only(&outside, inside));

    let peer = start("peer", &addrs[0], &["--profile", "local"]);
    let container = start(
        "container",
        &addrs[1],
        &[
            "--join",
            &seeds,
            "--advertise",
            &published,
            "--profile",
            "local",
        ],
    );

    // A `reach` of "stream" means that the member answers probes only over TCP.
    poll_until(TIMEOUT, || {
        let members = peer.get("/v1/members").json();
        let listed = members["members"]
            .as_array()
            .unwrap()
            .iter()
            .find(|member| member["name"] == "container");
        let is_reached = listed.is_some_and(|member| member["reach"] == "stream");
        is_reached.then_some(()).ok_or_else(|| members.to_string())
    });
    poll_until(TIMEOUT, || {
        all_list_members(
            [&peer, &container],
            &[("peer", "alive"), ("container", "alive")],
        )
    });
    assert!(!ever_logged_status(&peer, "container", "suspect"));
    assert!(!ever_logged_status(&peer, "container", "failed"));

    poll_until(TIMEOUT, || {
        let status = peer.get("/v1/status").body;
        let names_fix = status.contains("open port 7946 for UDP in both directions");
        names_fix.then_some(()).ok_or(status)
    });
}
