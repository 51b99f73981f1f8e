//! Tests that agents grow and repair an etcd cluster by admitting, promoting and replacing members, with and without a
//! gossip encryption key.

use std::{fs, time::Duration};

use serde_json::Value;

use super::{
    documented_cluster::BackgroundWriter,
    etcd::{EtcdHost, REQUIRED_COMMANDS, TIMEOUT, etcdctl, members, wait_for_health},
    require_commands,
};
use crate::{
    api::bootstrap::{PEEK_DECISION_PATH, wait_until},
    support::{
        cluster, limits,
        process::{TestDir, run},
        wait::poll_until,
    },
};

/// The flags shared by all agents of a growing cluster.
struct EtcdDeployment {
    seeds: String,
    key: Option<String>,
    extra_flags: Vec<String>,
    /// Keeps the key file from being deleted.
    _dir: TestDir,
}

impl EtcdDeployment {
    /// Bootstraps a cluster of three hosts.
    #[track_caller]
    fn bootstrap(has_key: bool, more: &[&str]) -> (Self, Vec<EtcdHost>) {
        require_commands(&REQUIRED_COMMANDS);
        let dir = TestDir::new();
        let key = has_key.then(|| dir.gossip_key_file());
        let (addrs, seeds) = cluster::addrs(3);
        let more = more.iter().map(|word| (*word).to_owned()).collect();
        let site = Self { seeds, key, extra_flags: more, _dir: dir };
        let mut pairs: Vec<EtcdHost> =
            ["a", "b", "c"].iter().zip(&addrs).map(|(name, addr)| site.start_host(name, addr)).collect();
        pairs.iter_mut().for_each(|pair| pair.exec_with(&[]));
        wait_for_health(&pairs);
        for pair in &pairs {
            wait_until(&pair.agent, PEEK_DECISION_PATH, |answer| answer["decision"] == "resume");
        }
        (site, pairs)
    }

    fn start_host(&self, name: &str, addr: &str) -> EtcdHost {
        let server = format!("etcd=http://{addr}:2379");
        let mut flags = vec!["--server", &server];
        if let Some(key) = &self.key {
            flags.extend(["--encrypt-key-file", key]);
        }
        flags.extend(self.extra_flags.iter().map(String::as_str));
        EtcdHost::with(name, addr, &self.seeds, &flags)
    }

    fn start_extra_host(&self, name: &str) -> EtcdHost {
        self.start_host(name, &cluster::loopback().to_string())
    }
}

/// Returns the voters' names, as reported by the etcd at `pair`.
fn voters(pair: &EtcdHost) -> Result<Vec<String>, String> {
    let votes = |member: &&Value| member["isLearner"] != true && member["name"] != "";
    let listed = members(pair)?;
    Ok(listed.iter().filter(votes).map(|member| member["name"].as_str().unwrap_or("-").to_owned()).collect())
}

/// Waits until exactly these members are voters; returns the time taken.
#[track_caller]
fn wait_for_voters(pair: &EtcdHost, wanted: &[&str], timeout: Duration) -> Duration {
    let (_, took) = poll_until(timeout, || {
        let found = voters(pair)?;
        if found == wanted {
            Ok(())
        } else {
            Err(format!("the voters are {found:?}, expected {wanted:?}: {:?}", members(pair)))
        }
    });
    took
}

/// Starts a client that writes continuously, each value once.
fn start_writer(pairs: &[&EtcdHost]) -> BackgroundWriter<u32> {
    let endpoints: Vec<String> = pairs.iter().map(|pair| pair.client()).collect();
    let endpoints = endpoints.join(",");
    BackgroundWriter::start(move |number| {
        let (key, value) = (format!("k{number}"), number.to_string());
        let put = std::process::Command::new("etcdctl")
            .env("ETCDCTL_API", "3")
            .args(["--command-timeout=2s", "--endpoints", &endpoints, "put", &key, &value])
            .output();
        put.is_ok_and(|put| put.status.success()).then_some(number)
    })
}

/// Stops a client, and checks that every acknowledged write can be read at `pair`.
#[track_caller]
fn check_writes(writer: BackgroundWriter<u32>, pair: &EtcdHost) {
    let acknowledged = writer.finish();
    let (found, _) = poll_until(TIMEOUT, || etcdctl(pair, &["get", "--prefix", "k", "--keys-only"]));
    let lost = acknowledged.iter().filter(|number| !found.lines().any(|key| key == format!("k{number}")));
    assert_eq!(lost.collect::<Vec<_>>(), Vec::<&u32>::new(), "of {}", acknowledged.len());
}

#[test]
fn fourth_server_is_promoted_automatically() {
    let (site, pairs) = EtcdDeployment::bootstrap(true, &[]);
    let writer = start_writer(&pairs.iter().collect::<Vec<_>>());
    let mut fourth = site.start_extra_host("d");
    fourth.exec_with(&[]);
    let took = wait_for_voters(&pairs[0], &["a", "b", "c", "d"], limits::timeout(Duration::from_secs(15)));
    println!("the fourth server was promoted after {took:?}");
    wait_until(&fourth.agent, PEEK_DECISION_PATH, |answer| {
        answer["decision"] == "resume"
            && answer["me"]["voter"] == true
            && answer["reasons"] == serde_json::json!([])
    });
    let log = fourth.log();
    assert!(
        log.contains("the server is not among the members yet") && !log.contains("must first be added"),
        "{log}"
    );
    check_writes(writer, &fourth);

    // Two more servers start at once, and are admitted one at a time.
    let mut more = [site.start_extra_host("e"), site.start_extra_host("f")];
    more.iter_mut().for_each(|pair| pair.exec_with(&[]));
    wait_for_voters(&pairs[0], &["a", "b", "c", "d", "e", "f"], TIMEOUT * 2);
    wait_for_health(&more);
}

/// Waits until the agent's first reason has this code; returns its message.
#[track_caller]
fn wait_for_reason(pair: &EtcdHost, code: &str) -> String {
    let answer = wait_until(&pair.agent, PEEK_DECISION_PATH, |answer| answer["reasons"][0]["code"] == code);
    answer["reasons"][0]["message"].as_str().unwrap().to_owned()
}

#[test]
fn failed_voter_is_replaced_automatically() {
    let (site, mut pairs) = EtcdDeployment::bootstrap(true, &["--replace-failed", "5s"]);
    let writer = start_writer(&pairs[..2].iter().collect::<Vec<_>>());
    pairs[2].kill();
    let mut fourth = site.start_extra_host("d");
    fourth.exec_with(&[]);
    let message = wait_for_reason(&fourth, "voter_to_replace");
    assert!(message.starts_with("voter c is gone and not replaced yet"), "{message}");
    let took = wait_for_voters(&pairs[0], &["a", "b", "d"], TIMEOUT);
    println!("the failed voter was replaced {took:?} after it was reported as gone");
    check_writes(writer, &fourth);

    // The old voter returns with its data, which is moved aside so that it joins as a new member.
    pairs[2].agent.restart();
    pairs[2].exec_with(&[]);
    wait_for_voters(&pairs[0], &["a", "b", "c", "d"], TIMEOUT);
    assert_eq!(fs::read_dir(pairs[2].data().join(".chronik-old-data")).unwrap().count(), 1);
}

/// A host shuts down gracefully while a fourth is already running as a learner.
#[test]
fn spare_replaces_voter_that_left() {
    let (site, mut pairs) = EtcdDeployment::bootstrap(true, &["--replace-failed", "5s", "--voters", "3"]);
    let mut spare = site.start_extra_host("d");
    spare.exec_with(&[]);
    let answer = wait_until(&spare.agent, PEEK_DECISION_PATH, |answer| {
        answer["voting"] == false && answer["reasons"][0]["code"] == "enough_voters"
    });
    assert_eq!((&answer["decision"], answer["members"].as_array().unwrap().len()), (&"join".into(), 4));
    assert_eq!(voters(&pairs[0]), Ok(["a", "b", "c"].map(str::to_owned).to_vec()));
    let writer = start_writer(&pairs[..2].iter().collect::<Vec<_>>());
    pairs[2].kill_server();
    pairs[2].agent.signal("TERM");
    assert_eq!(pairs[2].agent.wait_for_exit(), 0);
    let took = wait_for_voters(&pairs[0], &["a", "b", "d"], TIMEOUT);
    println!("the spare replaced the voter after {took:?}");
    check_writes(writer, &spare);
}

#[test]
fn etcd_with_auth_is_changed_using_admin_credential() {
    let dir = TestDir::new();
    let set_password = |password: &str| dir.private_file("secret", &format!("root:{password}\n"));
    let (site, pairs) = EtcdDeployment::bootstrap(true, &["--server-secret-file", &set_password("wrong")]);
    for words in [&["user", "add", "root:hush"][..], &["auth", "enable"]] {
        etcdctl(&pairs[0], words).unwrap();
    }
    let mut fourth = site.start_extra_host("d");
    fourth.exec_with(&[]);
    poll_until(TIMEOUT, || {
        let message = wait_for_reason(&fourth, "not_admitted");
        if message.contains("authentication failed") { Ok(()) } else { Err(message) }
    });
    set_password("hush");
    wait_for_voters(&pairs[0], &["a", "b", "c", "d"], TIMEOUT);
}

#[test]
fn no_automatic_admission_without_gossip_key() {
    let (site, pairs) = EtcdDeployment::bootstrap(false, &["--replace-failed", "1s"]);
    let mut fourth = site.start_extra_host("d");
    fourth.exec_with(&[]);
    let message = wait_for_reason(&fourth, "not_admitted");
    assert!(message.starts_with("the server is not among the members yet"), "{message}");
    let (message, _) = poll_until(TIMEOUT, || {
        let message = wait_for_reason(&fourth, "not_admitted");
        if message.contains("admit this server with `chronik-agent voters add NODE`") {
            Ok(message)
        } else {
            Err(message)
        }
    });
    assert_eq!(members(&pairs[0]).unwrap().len(), 3);

    for (name, wanted) in [
        ("nobody", "no agent or member is called \"nobody\""),
        (&"x".repeat(200), "the name is too long for a node name"),
    ] {
        let refused = run(["voters", "add", name, "--yes", &follower(&pairs).agent.http_flag()]);
        assert!(refused.code == 1 && refused.stderr.contains(wanted), "{refused:?}");
    }

    // The joining server's agent is not a voter's agent, so its membership change requests are refused.
    let refused = run(["voters", "add", "d", "--yes", &fourth.agent.http_flag()]);
    assert_eq!(refused.code, 1);
    assert!(refused.stderr.contains("run the command on one of them"), "{refused:?}");
    run_suggested_command(follower(&pairs), &message, "d");
    wait_for_voters(&pairs[0], &["a", "b", "c", "d"], TIMEOUT);
}

/// Returns a host whose server is not the leader.
fn follower(pairs: &[EtcdHost]) -> &EtcdHost {
    let leads = |pair: &&EtcdHost| {
        let driver = pair.agent.get("/v1/self").json()["driver"].clone();
        driver["leader"]["id"] == pair.agent.get("/v1/self").json()["id"]
    };
    pairs.iter().find(|pair| !leads(pair)).unwrap()
}

/// Runs the `voters` command that a message suggests, for this node; returns its standard error.
#[track_caller]
fn run_suggested_command(pair: &EtcdHost, message: &str, node: &str) -> String {
    let (_, command) = message.split_once("`chronik-agent voters ").unwrap_or_else(|| panic!("{message}"));
    let (verb, _) = command.split_once([' ', '`']).unwrap();
    let ended = run(["voters", verb, node, "--yes", &pair.agent.http_flag()]);
    assert_eq!((ended.code, ended.stdout.as_str()), (0, "done\n"), "{ended:?}");
    ended.stderr
}

#[test]
fn one_command_readmits_founder_after_disk_loss() {
    for has_key in [true, false] {
        let (_site, mut pairs) = EtcdDeployment::bootstrap(has_key, &[]);
        let writer = start_writer(&pairs[..2].iter().collect::<Vec<_>>());
        pairs[2].kill_server();
        fs::remove_dir_all(pairs[2].data()).unwrap();
        pairs[2].exec_with(&[]);
        let message = wait_for_reason(&pairs[2], "server_state_lost");
        let refused = run(["voters", "remove", "a", "--yes", &pairs[0].agent.http_flag()]);
        assert_eq!(refused.code, 1, "a removal that loses quorum must be refused: {refused:?}");
        assert!(refused.stderr.contains("voter c is down"), "{refused:?}");

        let (did, took) = poll_until(Duration::from_secs(20), || {
            Ok::<_, String>(run_suggested_command(&pairs[1], &message, "c"))
        });
        println!("the command took {took:?}: {did}");
        let plan = "first remove c, then start the server of c, then promote c to voter";
        // If c was the leader, the command first waits for the election.
        let first = did.lines().find(|line| !line.starts_with("waiting: "));
        assert!(first.is_some_and(|line| line.starts_with(plan)), "{did}");
        limits::check(took < Duration::from_secs(20), &format!("the command took {took:?}"));
        assert_eq!(voters(&pairs[0]), Ok(["a", "b", "c"].map(str::to_owned).to_vec()));
        check_writes(writer, &pairs[2]);
        wait_until(&pairs[2].agent, PEEK_DECISION_PATH, |answer| answer["decision"] == "resume");
    }
}

#[test]
fn suggested_command_replaces_down_voter_with_waiting_server() {
    let (site, mut pairs) = EtcdDeployment::bootstrap(true, &[]);
    pairs[2].kill_server();
    let mut fourth = site.start_extra_host("d");
    fourth.exec_with(&[]);
    let message = wait_for_reason(&fourth, "voter_down");
    assert!(message.contains("voter c is down"), "{message}");
    run_suggested_command(&pairs[0], &message, "c");
    wait_for_voters(&pairs[0], &["a", "b", "d"], TIMEOUT);
    let table = run(["voters", &pairs[0].agent.http_flag()]);
    let rows: Vec<&str> = table.stdout.lines().collect();
    assert!(rows.len() >= 4 && rows[0].starts_with("NAME"), "{table:?}");
    assert_eq!(rows[1..4].iter().filter(|row| row.contains("  yes    leads")).count(), 1, "{table:?}");
}

#[test]
fn every_agent_shows_a_lost_disk_and_the_same_fix() {
    let (_site, mut pairs) = EtcdDeployment::bootstrap(true, &[]);
    pairs[2].kill_server();
    let down = wait_until(&pairs[0].agent, "/v1/status", |status| status["voters"][2]["server"] == "down");
    assert_eq!(down["problems"][0]["code"], "server_down", "a crash is not data loss");
    fs::remove_dir_all(pairs[2].data()).unwrap();
    pairs[2].exec_with(&[]);
    let cause = "the server of c has lost its data";
    let fix = "if the data of c still exists, mount it and restart the server; otherwise run \
               `chronik-agent voters replace c` on a";
    let line = format!("{cause}: {fix}");
    for EtcdHost { agent, .. } in &pairs {
        let status = wait_until(agent, "/v1/status", |status| status["voters"][2]["server"] == "data_lost");
        assert_eq!(
            (&status["problems"][0]["message"], &status["problems"][0]["fix"]),
            (&cause.into(), &fix.into())
        );
        assert_eq!(run(["status", &agent.http_flag()]).code, 5);
        let voters = run(["voters", &agent.http_flag()]);
        assert!(voters.stderr.contains(&line), "{voters:?}");
        poll_until(TIMEOUT, || if agent.log().contains(&line) { Ok(()) } else { Err(agent.log()) });
    }
    run_suggested_command(&pairs[0], fix, "c");
    for pair in &pairs {
        wait_until(&pair.agent, "/v1/status", |status| status["health"] == "healthy");
    }
}

#[test]
fn permanent_leave_removes_member_unless_it_is_last() {
    let (_site, mut pairs) = EtcdDeployment::bootstrap(true, &[]);
    let healthy = |pair: &EtcdHost| run(["health", "--for", "vote", &pair.agent.http_flag()]).code;
    poll_until(TIMEOUT, || if healthy(&pairs[2]) == 0 { Ok(()) } else { Err("not a voter yet".to_owned()) });
    for (leaver, left) in [(2, &["a", "b"][..]), (1, &["a"][..])] {
        let ended = run(["leave", "--for-good", &pairs[leaver].agent.http_flag()]);
        let expected = (0, "the agent has left and is stopping\n");
        assert_eq!((ended.code, ended.stdout.as_str()), expected, "{ended:?}");
        assert_eq!(voters(&pairs[0]).unwrap(), left);
        assert_eq!(pairs[leaver].agent.wait_for_exit(), 0);
    }
    let ended = run(["leave", "--for-good", "--timeout", "2s", &pairs[0].agent.http_flag()]);
    assert_eq!(ended.code, 3, "{ended:?}");
    assert!(ended.stderr.contains("it is the last voter"), "{ended:?}");
    assert_eq!(healthy(&pairs[0]), 0);
    pairs[0].kill_server();
    poll_until(TIMEOUT, || if healthy(&pairs[0]) == 1 { Ok(()) } else { Err("it is healthy".to_owned()) });
}

#[test]
fn one_command_recovers_lost_quorum_and_cluster_regrows() {
    let (_site, mut pairs) = EtcdDeployment::bootstrap(true, &[]);
    assert_eq!(etcdctl(&pairs[0], &["put", "key", "before"]).unwrap(), "OK\n");
    let recover = |pair: &EtcdHost, more: &[&str]| {
        let at = pair.agent.http_flag();
        run([&["voters", "recover", "--keep", "a", "--yes", "--timeout", "1s", &at], more].concat())
    };
    poll_until(TIMEOUT, || {
        let early = recover(&pairs[0], &["--i-will-lose-data"]);
        assert_eq!(early.code, 1, "{early:?}");
        let is_known = early.stderr.contains("is the leader, so quorum is not lost");
        if is_known { Ok(()) } else { Err(early.stderr) }
    });
    pairs[1].kill();
    pairs[2].kill();
    poll_until(TIMEOUT, || {
        let ended = recover(&pairs[0], &["--i-will-lose-data"]);
        if ended.code == 3 { Ok(()) } else { Err(format!("{ended:?}")) }
    });
    let unconfirmed = recover(&pairs[0], &[]);
    assert!(
        unconfirmed.code == 1 && unconfirmed.stderr.contains("confirm with --i-will-lose-data"),
        "{unconfirmed:?}"
    );
    pairs[0].kill_server();
    pairs[0].exec_with(&[]);
    wait_for_voters(&pairs[0], &["a"], TIMEOUT);
    assert_eq!(etcdctl(&pairs[0], &["get", "key"]).unwrap(), "key\nbefore\n");
    let alone = |answer: &Value| {
        let voters = answer["voters"].as_array();
        answer["decision"] == "resume"
            && answer.get("recover").is_none()
            && voters.is_some_and(|it| it.len() == 1)
    };
    wait_until(&pairs[0].agent, PEEK_DECISION_PATH, alone);

    // The others return with their old data, and rejoin once it has been moved aside.
    for pair in &mut pairs[1..] {
        pair.agent.restart();
        pair.exec_with(&[]);
    }
    wait_for_voters(&pairs[0], &["a", "b", "c"], TIMEOUT * 2);
    assert!(pairs[1..].iter().all(|pair| pair.data().join(".chronik-old-data").is_dir()));
}
