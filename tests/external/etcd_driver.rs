//! Tests agents with `--server etcd`: the driver queries a real etcd, and no manual reports are needed.

use std::fs;

use serde_json::{Value, json};

use super::{
    etcd::{EtcdHost, REQUIRED_COMMANDS, TIMEOUT, etcdctl, members, wait_for_health, wait_for_quorum},
    require_commands,
};
use crate::{
    api::bootstrap::{PEEK_DECISION_PATH, wait_until},
    support::{cluster, wait::poll_until},
};

/// Bootstraps agents with a driver, each running etcd through `exec` without a template or data directory flag.
#[track_caller]
fn bootstrap_hosts(names: &[&str]) -> (Vec<EtcdHost>, String) {
    let (addrs, seeds) = cluster::addrs(names.len());
    let mut pairs: Vec<EtcdHost> =
        names.iter().zip(&addrs).map(|(name, addr)| start_host(name, addr, &seeds)).collect();
    for pair in &mut pairs {
        pair.exec_with(&[]);
    }
    wait_for_health(&pairs);
    (pairs, seeds)
}

fn start_host(name: &str, addr: &str, seeds: &str) -> EtcdHost {
    EtcdHost::with(name, addr, seeds, &["--server", &format!("etcd=http://{addr}:2379")])
}

#[track_caller]
fn wait_for_report(pair: &EtcdHost, decision: &str, voters: usize) -> Value {
    wait_until(&pair.agent, PEEK_DECISION_PATH, |answer| {
        answer["decision"] == decision
            && answer["established"] == true
            && answer["voters"].as_array().is_some_and(|listed| {
                listed.len() == voters && listed.iter().all(|voter| !voter["id"].is_null())
            })
    })
}

/// Waits until the driver's status satisfies a condition, and returns it.
#[track_caller]
fn wait_for_driver(pair: &EtcdHost, is_so: impl Fn(&Value) -> bool) -> Value {
    wait_until(&pair.agent, "/v1/self", |answer| is_so(&answer["driver"]))["driver"].clone()
}

#[test]
fn driver_reports_cluster_and_member_loss() {
    require_commands(&REQUIRED_COMMANDS);
    let (mut pairs, seeds) = bootstrap_hosts(&["a", "b", "c"]);
    for pair in &pairs {
        let answer = wait_for_report(pair, "resume", 3);
        assert_eq!(answer["reasons"], json!([]));
        assert!(answer["config_index"].as_u64().unwrap() > 0, "{answer}");
        let driver = wait_for_driver(pair, |driver| !driver["leader"].is_null());
        assert_eq!(
            (&driver["answers"], &driver["voters"], &driver["troubles"]),
            (&json!(true), &json!(3), &json!([]))
        );
        assert!(["a", "b", "c"].contains(&driver["leader"]["name"].as_str().unwrap()), "{driver}");
        assert!(
            !pair.data().join(".chronik-server-id").exists(),
            "exec must not write to etcd's data directory"
        );
    }
    let leaders =
        pairs.iter().filter(|pair| pair.agent.get("/metrics").body.contains("chronik_agent_server_leads 1"));
    assert_eq!(leaders.count(), 1);

    // One server stops: its agent stays alive, and all agents learn that the server is unresponsive.
    pairs[2].kill_server();
    for pair in &pairs {
        wait_until(&pair.agent, "/v1/members", |answer| {
            let members = answer["members"].as_array().unwrap();
            members.iter().any(|member| member["name"] == "c" && member["server"] == "silent")
        });
        wait_for_quorum(pair, 3, 2);
    }
    let driver = wait_for_driver(&pairs[2], |driver| driver["answers"] == false);
    let problem = driver["troubles"][0].as_str().unwrap();
    let place = format!("etcd at {}", pairs[2].client());
    assert!(
        problem.starts_with(&place) && problem.contains("start the server, or set --server to"),
        "{problem}"
    );

    // Restarted with its data, the server resumes.
    pairs[2].exec_with(&[]);
    wait_for_quorum(&pairs[0], 3, 3);
    assert_eq!(etcdctl(&pairs[0], &["put", "key", "acknowledged"]).unwrap(), "OK\n");

    // Without its data, the server is held back with a reason.
    pairs[2].kill_server();
    fs::remove_dir_all(pairs[2].data().join("member")).unwrap();
    pairs[2].exec_with(&[]);
    wait_until(&pairs[2].agent, PEEK_DECISION_PATH, |answer| {
        answer["decision"] == "wait" && answer["reasons"][0]["code"] == "server_state_lost"
    });
    pairs[2].kill_server();

    // A fourth server replaces it through `etcdctl`: every agent learns of both changes from its local server.
    let listed = members(&pairs[0]).unwrap();
    let lost = listed.iter().find(|member| member["name"] == "c").unwrap();
    let lost = format!("{:x}", lost["ID"].as_u64().unwrap());
    poll_until(TIMEOUT, || etcdctl(&pairs[0], &["member", "remove", &lost]));
    wait_for_report(&pairs[1], "resume", 2);
    let mut fourth = start_host("d", &cluster::loopback().to_string(), &seeds);
    wait_until(&fourth.agent, PEEK_DECISION_PATH, |answer| answer["reasons"][0]["code"] == "not_admitted");
    let peers = format!("--peer-urls={}", fourth.peer());
    poll_until(TIMEOUT, || etcdctl(&pairs[0], &["member", "add", "d", &peers]));
    wait_until(&fourth.agent, PEEK_DECISION_PATH, |answer| {
        answer["voters"].as_array().is_some_and(|voters| voters.len() == 3)
    });
    fourth.exec_with(&[]);
    wait_for_health([&fourth]);
    wait_for_report(&fourth, "resume", 3);
    wait_for_quorum(&fourth, 3, 3);
    assert_eq!(etcdctl(&fourth, &["get", "key"]).unwrap(), "key\nacknowledged\n");
}

#[test]
fn etcd_of_other_cluster_is_diagnosed_and_not_reported() {
    require_commands(&REQUIRED_COMMANDS);
    let (mut pairs, _seeds) = bootstrap_hosts(&["a", "b", "c"]);
    for pair in &pairs {
        wait_for_report(pair, "resume", 3);
    }
    pairs[2].kill_server();
    fs::remove_dir_all(pairs[2].data()).unwrap();
    // An unrelated etcd is started at the same address.
    let (peer, client, data) = (pairs[2].peer(), pairs[2].client(), pairs[2].data());
    let server = std::process::Command::new("etcd")
        .args(["--name", "x", "--data-dir", data.to_str().unwrap(), "--listen-peer-urls", &peer])
        .args(["--initial-advertise-peer-urls", &peer, "--initial-cluster", &format!("x={peer}")])
        .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
        .stdout(std::process::Stdio::null())
        .stderr(std::process::Stdio::null())
        .spawn();
    pairs[2].server = Some(server.unwrap());
    wait_until(&pairs[2].agent, PEEK_DECISION_PATH, |answer| {
        answer["decision"] == "wait" && answer["reasons"][0]["code"] == "server_disagrees"
    });
    // While etcd is starting, it may cut a response short.
    wait_for_driver(&pairs[2], |driver| {
        let problem = driver["troubles"][0].as_str().unwrap_or_default();
        problem.contains("is in the wrong cluster") && problem.contains(&client)
    });
    let answer = wait_for_report(&pairs[0], "resume", 3);
    assert_eq!(answer["reasons"], json!([]), "the other servers must be unaffected");
}

#[test]
fn driver_detects_server_of_other_agent() {
    require_commands(&REQUIRED_COMMANDS);
    let (pairs, seeds) = bootstrap_hosts(&["a", "b", "c"]);
    wait_for_report(&pairs[0], "resume", 3);
    let wrong = ["--server", &format!("etcd={}", pairs[0].client())];
    let lost = EtcdHost::with("d", &cluster::loopback().to_string(), &seeds, &wrong);
    let expected = format!(
        "etcd at {} is the local server of agent a: point --server at this agent's local server",
        pairs[0].client()
    );
    wait_for_driver(&lost, |driver| driver["troubles"] == json!([expected]));
    wait_until(&lost.agent, PEEK_DECISION_PATH, |answer| answer["reasons"][0]["code"] == "not_admitted");
    assert_eq!(
        lost.agent.get("/v1/self").json()["server"],
        Value::Null,
        "the agent must not report this server as its own"
    );
}

/// Creates a CA and a certificate for these addresses signed by it, as files in this directory.
#[cfg(feature = "tls")]
pub(super) fn create_certificates(dir: &std::path::Path, addrs: &[&str]) {
    let addrs = addrs.join(",IP:");
    let script = format!(
        "openssl req -x509 -newkey rsa:2048 -nodes -keyout ca.key -out ca.pem -subj /CN=ca -days 2 &&
         openssl req -newkey rsa:2048 -nodes -keyout key.pem -out req.pem -subj /CN=etcd &&
         printf 'subjectAltName=IP:{addrs}\\nextendedKeyUsage=serverAuth,clientAuth\\n' >ext &&
         openssl x509 -req -in req.pem -CA ca.pem -CAkey ca.key -CAcreateserial -out cert.pem -days 2 -extfile ext"
    );
    let made = std::process::Command::new("sh").args(["-c", &script]).current_dir(dir).output().unwrap();
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
}

#[cfg(feature = "tls")]
#[test]
fn check_parses_certificates_and_matches_key() {
    require_commands(&[("openssl", "openssl")]);
    let dir = crate::support::process::TestDir::new();
    create_certificates(&dir.0, &["127.0.0.1"]);
    for name in ["ca.pem", "cert.pem", "key.pem"] {
        let pem = fs::read_to_string(dir.0.join(name)).unwrap();
        dir.file(name, &format!("\u{feff}{}", pem.replace('\n', " \r\n  ")));
    }
    for (ca, key, code, cause) in [
        ("ca.pem", "key.pem", 0, ""),
        ("ext", "key.pem", 64, "--server-ca-file ext: it is not in PEM format"),
        ("ca.pem", "ca.key", 64, "--server-key-file ca.key: it is not a valid key for cert.pem"),
        ("ca.pem", "cert.pem", 64, "--server-key-file cert.pem: no private key"),
    ] {
        let words = format!(
            "--check --bind 127.0.0.1:0 --http 127.0.0.1:0 --state-dir state --server etcd=https://127.0.0.1:2379 \
             --server-ca-file {ca} --server-cert-file cert.pem --server-key-file {key}"
        );
        let output = crate::support::process::agent_command()
            .current_dir(&dir.0)
            .args(words.split(' '))
            .output()
            .unwrap();
        let error = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.code() == Some(code) && error.contains(cause), "{ca} {key}: {error}");
    }
}

#[cfg(feature = "tls")]
#[test]
fn driver_queries_etcd_over_mutual_tls() {
    require_commands(&REQUIRED_COMMANDS);
    require_commands(&[("openssl", "openssl")]);
    let addr = cluster::loopback().to_string();
    let dir = crate::support::process::TestDir::new();
    create_certificates(&dir.0, &[&addr]);
    let file = |name: &str| dir.0.join(name).display().to_string();
    let (url, ca, cert, key) =
        (format!("https://{addr}:2379"), file("ca.pem"), file("cert.pem"), file("key.pem"));
    let server = format!("etcd={url}");
    let with_ca = ["--bootstrap-expect", "1", "--server", &server, "--server-ca-file", &ca];
    let own = ["--server-cert-file", &cert, "--server-key-file", &key];
    let agent = cluster::start("a", &addr, &[&with_ca[..], &own].concat());
    let mut pair = EtcdHost { agent, server: None, addr: addr.clone() };
    let started = crate::support::process::agent_command()
        .args(["exec", &pair.agent.http_flag(), "--", "etcd", "--data-dir", pair.data().to_str().unwrap()])
        .args([
            "--listen-peer-urls",
            &pair.peer(),
            "--listen-client-urls",
            &url,
            "--advertise-client-urls",
            &url,
        ])
        .args(["--cert-file", &cert, "--key-file", &key, "--trusted-ca-file", &ca, "--client-cert-auth"])
        .stdout(std::process::Stdio::null())
        .stderr(fs::File::create(pair.agent.dir.0.join("etcd.log")).unwrap())
        .spawn();
    pair.server = Some(started.unwrap());
    wait_for_report(&pair, "resume", 1);
    wait_for_driver(&pair, |driver| driver["leader"]["name"] == "a" && driver["troubles"] == json!([]));

    // The files are re-read: the driver gets no answer without a valid client key, or without a CA that verifies etcd.
    for name in ["key.pem", "ca.pem"] {
        let right = fs::read(file(name)).unwrap();
        fs::write(file(name), "no PEM").unwrap();
        let driver = wait_for_driver(&pair, |driver| driver["answers"] == false);
        let problem = driver["troubles"][0].as_str().unwrap();
        assert!(
            problem.contains(&url)
                && problem.contains("cannot be reached over TLS")
                && problem.contains(name),
            "{problem}"
        );
        fs::write(file(name), right).unwrap();
        wait_for_driver(&pair, |driver| driver["answers"] == true);
    }
    // A certificate of a different CA.
    let other = crate::support::process::TestDir::new();
    create_certificates(&other.0, &[&addr]);
    fs::copy(other.0.join("ca.pem"), file("ca.pem")).unwrap();
    let driver = wait_for_driver(&pair, |driver| driver["answers"] == false);
    assert!(driver["troubles"][0].as_str().unwrap().contains("invalid peer certificate"), "{driver}");
}
