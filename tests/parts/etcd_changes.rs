//! Tests etcd membership changes at awkward moments and over TLS. Clusters are bootstrapped with the commands in
//! docs/servers/etcd.md.

use std::{fs, path::Path, process::Command};

use super::{
    etcd::PARTS,
    need,
    site::{Host, PATIENCE, Places, Site},
};
use crate::{
    awaiting::within,
    cluster,
    founding_api::{LOOK, wait_until},
    running::{Dir, run},
};

const PLACES: Places = &[
    ("--server etcd", "--server etcd=http://ADDR:2379"),
    ("/var/lib/etcd", "DIR/data"),
    ("http://0.0.0.0:2380", "http://ADDR:2380"),
    ("http://0.0.0.0:2379", "http://ADDR:2379"),
    ("http://10.0.0.1:2379", "http://ADDR:2379"),
];

fn site(more: &[&str]) -> Site {
    need(&PARTS);
    Site::of(include_str!("../../docs/servers/etcd.md"), PLACES, more)
}

/// Returns the members' peer addresses, as reported by the etcd at `host`.
fn addresses(host: &Host) -> Vec<String> {
    let answer = host.agent.get("/v1/voters").json();
    let members = answer["members"].as_array().unwrap().iter();
    members.map(|member| member["address"].as_str().unwrap().to_owned()).collect()
}

/// Runs the shipped systemd unit's command with the agent command from the documentation.
#[test]
fn the_shipped_unit_starts_an_etcd_that_votes() {
    const OF_THE_UNIT: Places = &[
        ("--server etcd", "--server etcd=http://ADDR:2379"),
        ("%S/etcd", "DIR/data"),
        ("http://0.0.0.0", "http://ADDR"),
        ("http://%H", "http://ADDR"),
    ];
    need(&PARTS);
    let (_, page) = include_str!("../../docs/servers/etcd.md").split_once("```sh\n").unwrap();
    let (agent, _) = page.split_once("chronik-agent exec").unwrap();
    let unit = include_str!("../../deploy/systemd/etcd.service");
    let exec = unit.lines().find_map(|line| line.strip_prefix("ExecStart=")).unwrap();
    Site::of(&format!("```sh\n{agent}{exec}\n```"), OF_THE_UNIT, &[]).found();
}

#[test]
fn a_spare_takes_the_place_of_a_voter_right_after_its_death_by_one_command() {
    let site = site(&["--voters", "3"]);
    let mut hosts = site.found();
    hosts.push(site.host("d"));
    hosts[3].exec();
    hosts[3].wait_for_reason("enough_voters");
    hosts[2].kill();
    let ended = run(["voters", "replace", "c", "--yes", &hosts[0].agent.at()]);
    assert_eq!((ended.code, ended.out.as_str()), (0, "done\n"), "{ended:?}");
    hosts[0].wait_for_voters(&["a", "b", "d"]);
}

#[test]
fn a_voter_that_comes_back_at_another_address_votes_again() {
    let site = site(&[]);
    let mut hosts = site.found();
    hosts[2].kill();
    let (before, after) = (hosts[2].addr.clone(), cluster::loopback().to_string());
    let mut moved = site.host_in(hosts[2].agent.dir.clone(), "c", &after);
    moved.exec();
    within(PATIENCE, || {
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
fn a_new_host_at_the_place_of_a_dead_one_waits_for_a_vote_of_its_own() {
    let site = site(&["--replace-failed", "5s"]);
    let mut hosts = site.found();
    hosts[2].kill();
    let mut anew = site.host_in(Dir::new(), "c", &hosts[2].addr);
    anew.exec();
    anew.wait_for_reason("voter_to_replace");
    assert!(!anew.data().join("member/snap").exists(), "it was started");
    anew.wait_for_voters(&["a", "b", "c"]);
}

/// Replaces the directory `to` with a copy of `from`.
fn copy(from: &Path, to: &Path) {
    fs::remove_dir_all(to).ok();
    assert!(Command::new("cp").arg("-r").args([from, to]).status().unwrap().success());
}

/// A server restored from a backup lacks the writes that it has acknowledged since.
#[test]
fn an_etcd_from_a_backup_is_not_started_until_an_operator_has_spoken() {
    let site = site(&[]);
    let mut hosts = site.found();
    let backup = |host: &Host| host.data().with_extension("backup");
    hosts.iter().for_each(|host| copy(&host.data(), &backup(host)));
    let applied = |host: &Host| host.agent.get("/v1/self").json()["driver"]["applied_index"].as_u64();
    let before = applied(&hosts[2]);
    for number in 0..20 {
        let endpoint = format!("http://{}:2379", hosts[0].addr);
        let put = ["--endpoints", &endpoint, "put", &format!("k{number}"), "x"];
        assert!(Command::new("etcdctl").env("ETCDCTL_API", "3").args(put).output().unwrap().status.success());
    }
    let is_seen = |host: &Host| {
        let now = applied(host);
        if now >= before.map(|before| before + 20) {
            Ok(())
        } else {
            Err(format!("{now:?}, {before:?} before"))
        }
    };
    hosts.iter().for_each(|host| _ = within(PATIENCE, || is_seen(host)));

    // A single restored server is replaced.
    hosts[2].kill_server();
    copy(&backup(&hosts[2]), &hosts[2].data());
    hosts[2].exec();
    hosts[2].wait_for_reason("server_state_old");
    fs::remove_dir_all(hosts[2].data()).unwrap();
    hosts[2].wait_for_reason("server_state_lost");
    hosts[0].command(&["voters", "replace", "c", "--yes"]);
    hosts[0].wait_for_voters(&["a", "b", "c"]);

    // All servers were restored: the cluster is recovered from one of them.
    for host in &mut hosts[..2] {
        host.kill_server();
        copy(&backup(host), &host.data());
        host.exec();
        host.wait_for_reason("server_state_old");
    }
    hosts[2].kill();
    hosts[0].command(&["voters", "recover", "--keep", "a", "--i-will-lose-data", "--yes"]);
    hosts[0].wait_for_voters(&["a"]);
    fs::remove_dir_all(hosts[1].data()).unwrap();
    hosts[0].wait_for_voters(&["a", "b"]);
}

/// The client and peer ports of each etcd both require a certificate signed by its CA.
#[cfg(feature = "tls")]
#[test]
fn members_come_and_go_over_client_certificates() {
    const SECURED: Places = &[
        ("--server etcd", "--server etcd=https://ADDR:2379"),
        ("/var/lib/etcd", "DIR/data"),
        ("http://0.0.0.0:2380", "https://ADDR:2380"),
        ("http://0.0.0.0:2379", "https://ADDR:2379"),
        ("http://10.0.0.1:2379", "https://ADDR:2379"),
    ];
    need(&PARTS);
    need(&[("openssl", "openssl")]);
    let (dir, fourth) = (Dir::new(), cluster::loopback().to_string());
    let file = |name: &str| dir.0.join(name).display().to_string();
    let (ca, cert, key) = (file("ca.pem"), file("cert.pem"), file("key.pem"));
    let more = ["--server-ca-file", &ca, "--server-cert-file", &cert, "--server-key-file", &key];
    let page = include_str!("../../docs/servers/etcd.md");
    let mut site = Site::of(page, SECURED, &more);
    let addrs = site.addrs.iter().chain([&fourth]).map(String::as_str);
    // etcd checks a peer's certificate against its source address, which on loopback is 127.0.0.1.
    let addrs: Vec<&str> = addrs.chain(["127.0.0.1"]).collect();
    super::etcd_server::certify(&dir.0, &addrs);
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
    let mut hosts = site.found();
    hosts.push(site.host_in(Dir::new(), "d", &fourth));
    hosts[3].exec();
    hosts[0].wait_for_voters(&["a", "b", "c", "d"]);
    let ended = run(["voters", "remove", "d", "--yes", &hosts[0].agent.at()]);
    assert_eq!((ended.code, ended.out.as_str()), (0, "done\n"), "{ended:?}");
    hosts[0].wait_for_voters(&["a", "b", "c"]);
}

/// An etcd that had not written a byte has lost nothing.
#[test]
fn an_etcd_whose_first_start_failed_votes_once_the_reason_is_gone() {
    site(&[]).found_with_taken(2380);
    site(&[]).found_with_all_taken(2380);
}

/// The files that etcd wrote before it died are not a Raft log, and it has acknowledged nothing.
#[test]
fn an_etcd_that_died_before_its_log_was_whole_begins_anew() {
    need(&[("strace", "strace")]);
    let site = site(&[]);
    let mut hosts = site.hosts();
    hosts[..2].iter_mut().for_each(Host::exec);
    let dies = "inject=fallocate:signal=KILL:when=1";
    hosts[2].exec_under(&["strace", "-f", "-o", "/dev/null", "-e", dies]);
    let begun = hosts[2].data().join("member/snap/db");
    within(PATIENCE, || if begun.exists() { Ok(()) } else { Err("no etcd has begun".to_owned()) });
    wait_until(&hosts[0].agent, LOOK, |answer| answer["established"] == true);
    hosts[2].kill_server();
    hosts[2].exec();
    hosts[0].wait_for_voters(&["a", "b", "c"]);
}
