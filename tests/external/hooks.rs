//! Tests an etcd cluster that its agents manage only through the three hook programs in docs/servers/hooks.md.

use std::{fs, os::unix::fs::PermissionsExt as _};

use super::{
    etcd::{EtcdHost, REQUIRED_COMMANDS, TIMEOUT, etcdctl, members, wait_for_health},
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

/// Writes the documented hook programs to files; the second line of each gives its name.
fn write_programs(page: &str, dir: &TestDir) -> String {
    let programs: Vec<&str> = page.split("```sh\n#!/bin/sh\n").skip(1).collect();
    for program in &programs {
        let (program, _) = program.split_once("```").unwrap();
        let name = program.lines().next().and_then(|line| line.strip_prefix("# /etc/chronik-agent/hooks/"));
        let Some(name) = name else { continue };
        let path = dir.file(name, &format!("#!/bin/sh\n{program}"));
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }
    assert!(["members", "admit", "remove"].iter().all(|name| dir.0.join(name).exists()));
    format!("hooks={}", dir.0.display())
}

/// The names of the members at `pair`.
fn names(pair: &EtcdHost) -> Result<Vec<String>, String> {
    let name = |member: &serde_json::Value| member["name"].as_str().unwrap_or("-").to_owned();
    Ok(members(pair)?.iter().map(name).collect())
}

#[test]
fn etcd_grows_and_shrinks_via_hooks() {
    require_commands(&REQUIRED_COMMANDS);
    let dir = TestDir::new();
    let server = write_programs(include_str!("../../docs/servers/hooks.md"), &dir);
    let key = dir.gossip_key_file();
    let (addrs, seeds) = cluster::addrs(3);
    let pair = |name: &str, addr: &str| {
        EtcdHost::with(
            name,
            addr,
            &seeds,
            &["--server", &server, "--encrypt-key-file", &key, "--voters", "5"],
        )
    };
    let mut pairs: Vec<EtcdHost> =
        ["a", "b", "c"].iter().zip(&addrs).map(|(name, addr)| pair(name, addr)).collect();
    pairs.iter_mut().for_each(EtcdHost::exec);
    wait_for_health(&pairs);
    pairs.iter().for_each(|pair| {
        wait_until(&pair.agent, PEEK_DECISION_PATH, |answer| {
            answer["decision"] == "resume" && answer["established"] == true
        });
    });
    assert_eq!(etcdctl(&pairs[0], &["put", "key", "before"]).unwrap(), "OK\n");

    let mut fourth = pair("d", &cluster::loopback().to_string());
    fourth.exec();
    poll_until(TIMEOUT * 2, || match names(&pairs[0])? {
        found if found == ["a", "b", "c", "d"] => Ok(()),
        found => Err(format!("{found:?}")),
    });
    wait_for_health([&fourth]);
    assert_eq!(etcdctl(&fourth, &["get", "key"]).unwrap(), "key\nbefore\n");

    poll_until(TIMEOUT, || {
        let ended = run(["voters", "remove", "d", "--yes", &pairs[0].agent.http_flag()]);
        if ended.code == 0 { Ok(()) } else { Err(format!("{ended:?}")) }
    });
    assert_eq!(names(&pairs[0]).unwrap(), ["a", "b", "c"]);
}
