//! Tests etcd membership changes at awkward moments and over TLS. Clusters are bootstrapped with the commands in
//! docs/servers/etcd.md.

use std::{fs, path::Path, process::Command};

use super::{
    documented_cluster::{DocumentedCluster, DocumentedHost, Substitutions, TIMEOUT},
    etcd::REQUIRED_COMMANDS,
    require_commands,
};
use crate::{
    api::bootstrap::{PEEK_DECISION_PATH, wait_until},
    support::{
        cluster,
        process::{TestDir, run},
        wait::poll_until,
    },
};

const SUBSTITUTIONS: Substitutions = &[
    ("--server etcd", "--server etcd=http://ADDR:2379"),
    ("/var/lib/etcd", "DIR/data"),
    ("http://0.0.0.0:2380", "http://ADDR:2380"),
    ("http://0.0.0.0:2379", "http://ADDR:2379"),
    ("http://10.0.0.1:2379", "http://ADDR:2379"),
];

fn site(more: &[&str]) -> DocumentedCluster {
    require_commands(&REQUIRED_COMMANDS);
    DocumentedCluster::from_page(include_str!("../../docs/servers/etcd.md"), SUBSTITUTIONS, more)
}

/// Returns the members' peer addresses, as reported by the etcd at `host`.
fn addresses(host: &DocumentedHost) -> Vec<String> {
    let answer = host.agent.get("/v1/voters").json();
    let members = answer["members"].as_array().unwrap().iter();
    members.map(|member| member["address"].as_str().unwrap().to_owned()).collect()
}

/// Runs the shipped systemd unit's command with the agent command from the documentation.
#[test]
fn shipped_systemd_unit_starts_voting_etcd() {
    const UNIT_SUBSTITUTIONS: Substitutions = &[
        ("--server etcd", "--server etcd=http://ADDR:2379"),
        ("%S/etcd", "DIR/data"),
        ("http://0.0.0.0", "http://ADDR"),
        ("http://%H", "http://ADDR"),
    ];
    require_commands(&REQUIRED_COMMANDS);
    let (_, page) = include_str!("../../docs/servers/etcd.md").split_once("```sh\n").unwrap();
    let (agent, _) = page.split_once("chronik-agent exec").unwrap();
    let unit = include_str!("../../deploy/systemd/etcd.service");
    let exec = unit.lines().find_map(|line| line.strip_prefix("ExecStart=")).unwrap();
    DocumentedCluster::from_page(&format!("```sh\n{agent}{exec}\n```"), UNIT_SUBSTITUTIONS, &[]).bootstrap();
}

#[test]
fn one_command_replaces_just_failed_voter_with_spare() {
    let site = site(&["--voters", "3"]);
    let mut hosts = site.bootstrap();
    hosts.push(site.host("d"));
    hosts[3].exec();
    hosts[3].wait_for_reason("enough_voters");
    hosts[2].kill();
    let ended = run(["voters", "replace", "c", "--yes", &hosts[0].agent.http_flag()]);
    assert_eq!((ended.code, ended.stdout.as_str()), (0, "done\n"), "{ended:?}");
    hosts[0].wait_for_voters(&["a", "b", "d"]);
}

#[test]
fn voter_rejoins_at_new_address() {
    let site = site(&[]);
    let mut hosts = site.bootstrap();
    hosts[2].kill();
    let (before, after) = (hosts[2].addr.clone(), cluster::loopback().to_string());
    let mut moved = site.host_in(hosts[2].agent.dir.clone(), "c", &after);
    moved.exec();
    poll_until(TIMEOUT, || {
        let found = addresses(&hosts[0]);
        let has = |addr: &str| found.contains(&format!("{addr}:2380"));
        if has(&after) && !has(&before) { Ok(()) } else { Err(format!("{found:?}")) }
    });
    hosts[0].wait_for_voters(&["a", "b", "c"]);
    moved.wait_for_voters(&["a", "b", "c"]);
}

/// A founder's host is lost right after bootstrap and rebuilt with its old name and address. Its empty server must not
/// inherit the lost server's vote.
#[test]
fn rebuilt_host_does_not_inherit_lost_vote() {
    let site = site(&["--replace-failed", "5s"]);
    let mut hosts = site.bootstrap();
    hosts[2].kill();
    let mut anew = site.host_in(TestDir::new(), "c", &hosts[2].addr);
    anew.exec();
    anew.wait_for_reason("voter_to_replace");
    assert!(!anew.data().join("member/snap").exists(), "the empty server was started");
    anew.wait_for_voters(&["a", "b", "c"]);
}

/// Replaces the directory `to` with a copy of `from`.
fn copy(from: &Path, to: &Path) {
    fs::remove_dir_all(to).ok();
    assert!(Command::new("cp").arg("-r").args([from, to]).status().unwrap().success());
}

/// A server restored from a backup lacks the writes that it has acknowledged since.
#[test]
fn etcd_restored_from_backup_does_not_start_on_it() {
    let site = site(&[]);
    let mut hosts = site.bootstrap();
    let backup = |host: &DocumentedHost| host.data().with_extension("backup");
    hosts.iter().for_each(|host| copy(&host.data(), &backup(host)));
    let applied =
        |host: &DocumentedHost| host.agent.get("/v1/self").json()["driver"]["applied_index"].as_u64();
    let before = applied(&hosts[2]);
    for number in 0..20 {
        let endpoint = format!("http://{}:2379", hosts[0].addr);
        let put = ["--endpoints", &endpoint, "put", &format!("k{number}"), "x"];
        assert!(Command::new("etcdctl").env("ETCDCTL_API", "3").args(put).output().unwrap().status.success());
    }
    let is_seen = |host: &DocumentedHost| {
        let now = applied(host);
        if now >= before.map(|before| before + 20) {
            Ok(())
        } else {
            Err(format!("{now:?}, {before:?} before"))
        }
    };
    hosts.iter().for_each(|host| _ = poll_until(TIMEOUT, || is_seen(host)));

    // A single restored server is replaced.
    hosts[2].kill_server();
    copy(&backup(&hosts[2]), &hosts[2].data());
    hosts[2].exec();
    hosts[2].wait_for_data_moved_aside();
    hosts[2].wait_for_reason("server_state_lost");
    hosts[0].command(&["voters", "replace", "c", "--yes"]);
    hosts[0].wait_for_voters(&["a", "b", "c"]);

    // All servers were restored: the cluster is recovered from one of them.
    hosts.iter_mut().for_each(DocumentedHost::kill_server);
    for host in &mut hosts[..2] {
        copy(&backup(host), &host.data());
        host.exec();
        host.wait_for_reason("server_state_old");
    }
    hosts[2].kill();
    hosts[0].command(&["voters", "recover", "--keep", "a", "--i-will-lose-data", "--yes"]);
    hosts[0].wait_for_voters(&["a"]);
    hosts[0].wait_for_voters(&["a", "b"]);
    assert!(hosts[1].data().join(".chronik-old-data").is_dir());
}

/// The client and peer ports of each etcd both require a certificate signed by its CA.
#[cfg(feature = "tls")]
#[test]
fn membership_changes_work_with_client_certificates() {
    const TLS_SUBSTITUTIONS: Substitutions = &[
        ("--server etcd", "--server etcd=https://ADDR:2379"),
        ("/var/lib/etcd", "DIR/data"),
        ("http://0.0.0.0:2380", "https://ADDR:2380"),
        ("http://0.0.0.0:2379", "https://ADDR:2379"),
        ("http://10.0.0.1:2379", "https://ADDR:2379"),
    ];
    require_commands(&REQUIRED_COMMANDS);
    require_commands(&[("openssl", "openssl")]);
    let (dir, fourth) = (TestDir::new(), cluster::loopback().to_string());
    let file = |name: &str| dir.0.join(name).display().to_string();
    let (ca, cert, key) = (file("ca.pem"), file("cert.pem"), file("key.pem"));
    let more = ["--server-ca-file", &ca, "--server-cert-file", &cert, "--server-key-file", &key];
    let page = include_str!("../../docs/servers/etcd.md");
    let mut site = DocumentedCluster::from_page(page, TLS_SUBSTITUTIONS, &more);
    let addrs = site.addrs.iter().chain([&fourth]).map(String::as_str);
    // etcd checks a peer's certificate against its source address, which on loopback is 127.0.0.1.
    let addrs: Vec<&str> = addrs.chain(["127.0.0.1"]).collect();
    super::etcd_driver::create_certificates(&dir.0, &addrs);
    site.add(
        &["--set", "scheme=https"],
        &[
            "--client-cert-auth",
            "--trusted-ca-file",
            &ca,
            "--cert-file",
            &cert,
            "--key-file",
            &key,
            "--peer-client-cert-auth",
            "--peer-trusted-ca-file",
            &ca,
            "--peer-cert-file",
            &cert,
            "--peer-key-file",
            &key,
        ],
    );
    let mut hosts = site.bootstrap();
    hosts.push(site.host_in(TestDir::new(), "d", &fourth));
    hosts[3].exec();
    hosts[0].wait_for_voters(&["a", "b", "c", "d"]);
    let ended = run(["voters", "remove", "d", "--yes", &hosts[0].agent.http_flag()]);
    assert_eq!((ended.code, ended.stdout.as_str()), (0, "done\n"), "{ended:?}");
    hosts[0].wait_for_voters(&["a", "b", "c"]);
}

/// An etcd that had not written a byte has lost nothing.
#[test]
fn etcd_becomes_voter_after_failed_first_start() {
    site(&[]).bootstrap_with_port_conflict(2380);
    site(&[]).bootstrap_with_port_conflict_on_all(2380);
}

/// The files that etcd wrote before it died are not a Raft log, and it has acknowledged nothing.
#[test]
fn etcd_with_incomplete_log_starts_afresh() {
    require_commands(&[("strace", "strace")]);
    let site = site(&[]);
    let mut hosts = site.hosts();
    hosts[..2].iter_mut().for_each(DocumentedHost::exec);
    let dies = "inject=fallocate:signal=KILL:when=1";
    hosts[2].exec_under(&["strace", "-f", "-o", "/dev/null", "-e", dies]);
    let begun = hosts[2].data().join("member/snap/db");
    poll_until(TIMEOUT, || {
        if begun.exists() { Ok(()) } else { Err("etcd has not written its database yet".to_owned()) }
    });
    wait_until(&hosts[0].agent, PEEK_DECISION_PATH, |answer| answer["established"] == true);
    hosts[2].kill_server();
    hosts[2].exec();
    hosts[0].wait_for_voters(&["a", "b", "c"]);
}
