//! Tests gossip encryption between real agents: which agents can join, which packets get a reply, and key rotation.

use std::{
    fs::{self, Permissions},
    io::{ErrorKind, Read as _, Write as _},
    net::{SocketAddr, TcpStream, UdpSocket},
    os::unix::fs::PermissionsExt as _,
    time::Duration,
};

use chronik_core::wire::{self, Kind};

use crate::{
    agent::malicious_packets::assert_none_declared_failed,
    support::{
        cluster::{addrs, all_list_members, ever_logged_status, loopback},
        process::{AgentProcess, TestDir, run},
        wait::poll_until,
    },
};

/// Exit code for an invalid command line or configuration.
const EXIT_USAGE: i32 = 64;
const TIMEOUT: Duration = Duration::from_secs(20);

/// A generated gossip key and its id.
struct GeneratedKey {
    text: String,
    id: String,
}

fn keygen() -> GeneratedKey {
    let output = run(["keygen"]);
    assert_eq!(output.code, 0);
    let text = output.stdout.trim().to_owned();
    let id = wire::Key::parse(&text)
        .expect("keygen prints keys")
        .id()
        .to_string();
    GeneratedKey { text, id }
}

fn write_keys(dir: &TestDir, keys: &[&str]) {
    dir.private_file("keys", &keys.join("\n"));
}

fn start(name: &str, addr: &str, seeds: &str, keys: &[&str]) -> AgentProcess {
    start_with(name, addr, seeds, keys, &[])
}

fn start_with(name: &str, addr: &str, seeds: &str, keys: &[&str], flags: &[&str]) -> AgentProcess {
    let dir = TestDir::new();
    let own = [
        &["--node-name", name, "--bind", addr, "--join", seeds],
        flags,
    ]
    .concat();
    if keys.is_empty() {
        return AgentProcess::launch(dir, &own);
    }
    write_keys(&dir, keys);
    AgentProcess::launch(
        dir,
        &[
            own.as_slice(),
            &["--encrypt-key-file", "DIR/keys", "--require-encryption"],
        ]
        .concat(),
    )
}

fn start_encrypted_trio(key: &str) -> ([AgentProcess; 3], Vec<String>, String) {
    let (addrs, seeds) = addrs(3);
    let names = ["a", "b", "c"];
    let agents = std::array::from_fn(|n| start(names[n], &addrs[n], &seeds, &[key]));
    poll_until(TIMEOUT, || all_list_members(&agents, &ALL_ALIVE));
    (agents, addrs, seeds)
}

const ALL_ALIVE: [(&str, &str); 3] = [("a", "alive"), ("b", "alive"), ("c", "alive")];

/// Returns each member's key ids, sorted by member name. The first id is the primary key.
fn keyrings(agent: &AgentProcess) -> Vec<(String, Vec<String>)> {
    let answer = agent.get("/v1/keys").json();
    let text = |value: &serde_json::Value| value.as_str().unwrap().to_owned();
    let row = |member: &serde_json::Value| {
        (
            text(&member["name"]),
            member["keys"]
                .as_array()
                .unwrap()
                .iter()
                .map(text)
                .collect(),
        )
    };
    let mut rows: Vec<_> = answer["members"]
        .as_array()
        .unwrap()
        .iter()
        .map(row)
        .collect();
    rows.sort();
    rows
}

/// Checks that three members have exactly these keys.
fn all_have_keys(agent: &AgentProcess, keys: &[&str]) -> Result<(), String> {
    let found = keyrings(agent);
    let right = found.iter().all(|(_, found)| found == keys);
    if right && found.len() == 3 {
        Ok(())
    } else {
        Err(format!("{found:?}"))
    }
}

#[test]
fn key_is_added_by_a_rolling_restart() {
    let key = keygen();
    let (addrs, seeds) = addrs(4);
    let names = ["a", "b", "c"];
    let mut agents: [_; 3] = std::array::from_fn(|n| start(names[n], &addrs[n], &seeds, &[]));
    poll_until(TIMEOUT, || all_list_members(&agents, &ALL_ALIVE));

    for (n, still_lacking) in [(0, Some("b, c")), (1, Some("c")), (2, None)] {
        let dir = agents[n].dir.clone();
        poll_until(TIMEOUT, || {
            fs::metadata(dir.0.join("state/peers.json")).map_err(|error| error.to_string())
        });
        agents[n].kill();
        write_keys(&dir, &[&key.text]);
        // The API must keep its port when the agent restarts itself.
        let http = format!("{}:7947", addrs[n]);
        let own = [
            "--node-name",
            names[n],
            "--bind",
            &addrs[n],
            "--join",
            &seeds,
        ];
        let added = ["--encrypt-key-file", "DIR/keys", "--http", &http];
        agents[n] = AgentProcess::launch(dir, &[&own[..], &added].concat());

        let Some(hosts) = still_lacking else { break };
        let expected = format!("the key {} is missing on {hosts}\"", key.id);
        poll_until(TIMEOUT, || {
            let status = agents[2].get("/v1/status").json().to_string();
            status.contains(&expected).then_some(()).ok_or(status)
        });
        poll_until(TIMEOUT, || all_list_members(&agents, &ALL_ALIVE));
    }

    for agent in &agents {
        poll_until(TIMEOUT, || {
            let log = agent.log();
            let (_, since_switch) = log.split_once("gossip is encrypted").unwrap_or_default();
            since_switch
                .contains("the API is listening")
                .then_some(())
                .ok_or(log.clone())
        });
    }
    poll_until(TIMEOUT, || all_list_members(&agents, &ALL_ALIVE));
    poll_until(TIMEOUT, || all_have_keys(&agents[0], &[&key.id]));
    let keyless = start("d", &addrs[3], &seeds, &[]);
    assert_eq!(run(["join", &addrs[0], &keyless.http_flag()]).code, 1);
}

/// Three running agents move to a new gossip key with `keys install`, `keys use` and `keys remove`, and can still reach
/// each other: `all_have_keys` asks one agent to collect the keyrings of all three.
#[test]
fn key_rotation_causes_no_failures() {
    let old = keygen();
    let new = keygen();
    // A busy machine can pause an agent for longer than the default profile allows.
    let (addrs, seeds) = addrs(3);
    let [a, b, mut c] = [("a", 0), ("b", 1), ("c", 2)].map(|(name, at)| {
        start_with(
            name,
            &addrs[at],
            &seeds,
            &[&old.text],
            &["--profile", "wan"],
        )
    });
    poll_until(TIMEOUT, || all_list_members([&a, &b, &c], &ALL_ALIVE));
    let run_keys = |args: &[&str]| run([&["keys"], args, &[&a.http_flag()]].concat());
    let dir = TestDir::new();
    let file = dir.file("new", &new.text);

    let installed = run_keys(&["install", &file]);
    assert_eq!(installed.code, 0, "{installed:?}");
    assert_eq!(installed.stderr, "", "{installed:?}");
    all_have_keys(&a, &[&old.id, &new.id]).unwrap();

    // Every member must have a key before it is used, so switching to a key that is not installed is refused.
    let use_unknown = run_keys(&["use", "00000000"]);
    let refusal = "key 00000000 is not in the keyring: install it first";
    let refusing_members = use_unknown.stdout.matches(refusal).count();
    assert_eq!(use_unknown.code, 1, "{use_unknown:?}");
    assert_eq!(refusing_members, 3, "{use_unknown:?}");

    let use_new = run_keys(&["use", &new.id]);
    assert_eq!(use_new.code, 0, "{use_new:?}");

    let remove_primary = run_keys(&["remove", &new.id]);
    assert_eq!(remove_primary.code, 1, "{remove_primary:?}");
    assert!(
        remove_primary
            .stdout
            .contains("is the primary key, used for sending: make another key primary first"),
        "{remove_primary:?}"
    );

    assert_none_declared_failed(&[&a, &b, &c]);
    for agent in [&a, &b, &c] {
        let metrics = agent.get("/metrics").body;
        assert!(
            metrics.contains("chronik_agent_undecryptable_total 0\n"),
            "{metrics}"
        );
    }

    // A member that is down is reported, and takes part in the rotation again once it is back.
    c.kill();
    let listed = run_keys(&["list"]);
    assert_eq!(listed.code, 1, "{listed:?}");
    assert!(
        listed
            .stdout
            .contains("connection refused: nothing listens there"),
        "{listed:?}"
    );
    c.restart();
    poll_until(TIMEOUT, || all_list_members([&a, &b, &c], &ALL_ALIVE));

    let remove_old = run_keys(&["remove", &old.id]);
    assert_eq!(remove_old.code, 0, "{remove_old:?}");
    all_have_keys(&b, &[&new.id]).unwrap();

    // Only `c`, which was killed, may ever have been declared failed.
    poll_until(TIMEOUT, || all_list_members([&a, &b, &c], &ALL_ALIVE));
    assert!(!ever_logged_status(&a, "b", "failed"), "{}", a.log());
    assert!(!ever_logged_status(&b, "a", "failed"), "{}", b.log());

    // Every key file holds only the new key, and neither key has leaked.
    for agent in [&a, &b, &c] {
        let on_disk = fs::read_to_string(agent.dir.0.join("keys")).unwrap();
        assert_eq!(on_disk.trim(), new.text, "on {}", agent.http);
        for secret in [&old.text, &new.text] {
            assert!(
                !agent.log().contains(secret.as_str()),
                "a key is in the log of {}",
                agent.http
            );
        }
        for path in ["/v1/info", "/v1/keys", "/metrics", "/v1/self"] {
            let body = agent.get(path).body;
            assert!(!body.contains(&old.text), "a key is in {path}");
            assert!(!body.contains(&new.text), "a key is in {path}");
        }
    }
}

#[test]
fn member_with_unwritable_key_file_reports_error_and_stays() {
    let old = keygen();
    let new = keygen();
    let install_request = format!("{{\"key\":\"{}\"}}", new.text);
    let ([a, b, unwritable], ..) = start_encrypted_trio(&old.text);
    // A directory in the way of the new file stops even root from writing it. This member is called `c`.
    fs::create_dir(unwritable.dir.0.join(".keys.chronik-agent")).unwrap();

    let answer = a.post("/v1/keys/install", &install_request).json();

    assert_eq!(answer["done"], false);
    let rows = answer["members"].as_array().unwrap();
    let row = |name| rows.iter().find(|row| row["name"] == name).unwrap();
    let error = row("c")["error"].as_str().unwrap();
    assert!(error.starts_with("--encrypt-key-file "), "{error}");
    assert!(error.contains("/keys: "), "{error}");
    assert_eq!(row("b")["keys"], serde_json::json!([old.id, new.id]));
    assert_eq!(row("c")["keys"], serde_json::json!([old.id]));

    fs::remove_dir(unwritable.dir.0.join(".keys.chronik-agent")).unwrap();
    let answer = a.post("/v1/keys/install", &install_request).json();

    assert_eq!(answer["done"], true, "{answer}");
    assert_none_declared_failed(&[&a, &b, &unwritable]);
}

#[test]
fn key_mismatch_is_reported_by_both_sides_and_fixed_via_file() {
    let cluster_key = keygen();
    let wrong_key = keygen();
    let ([a, b, c], _, seeds) = start_encrypted_trio(&cluster_key.text);
    let outsider = start(
        "outsider",
        &loopback().to_string(),
        &seeds,
        &[&wrong_key.text],
    );

    let reports_wrong_key = |agent: &AgentProcess, id: &str| {
        let last = agent.get("/v1/info").json()["encryption"]["last_undecryptable"].clone();
        let error = last["error"].as_str().unwrap_or_default();
        let wanted = format!("wrong key: it is encrypted under key {id}");
        if error.starts_with(&wanted) {
            Ok(())
        } else {
            Err(format!("{last}"))
        }
    };
    poll_until(TIMEOUT, || reports_wrong_key(&a, &wrong_key.id));

    let join = run([
        "join",
        &outsider.http_flag(),
        seeds.split(',').next().unwrap(),
    ]);
    assert_eq!(join.code, 1, "{join:?}");
    assert!(
        join.stdout.contains("wrong key, or no chronik-agent there"),
        "{join:?}"
    );
    assert_none_declared_failed(&[&a, &b, &c]);
    all_list_members([&outsider], &[("outsider", "alive")]).unwrap();

    // A bad file changes nothing; a good one lets it join, without a restart.
    write_keys(&outsider.dir, &["nonsense"]);
    outsider.signal("HUP");
    let reports_invalid_file = || {
        let trouble = outsider.get("/v1/info").json()["encryption"]["trouble"].clone();
        let message = trouble.as_str().unwrap_or_default();
        if message.ends_with(
            "line 1 is not a valid key: write the base64 of 32 bytes, as `chronik-agent keygen` prints it",
        ) {
            Ok(())
        } else {
            Err(format!("{trouble}"))
        }
    };
    poll_until(TIMEOUT, reports_invalid_file);

    write_keys(&outsider.dir, &[&cluster_key.text]);
    poll_until(TIMEOUT, || {
        all_list_members(
            [&a, &b, &c, &outsider],
            &[&ALL_ALIVE[..], &[("outsider", "alive")]].concat(),
        )
    });
    assert_eq!(
        outsider.get("/v1/info").json()["encryption"]["sends"],
        cluster_key.id
    );
    assert_eq!(
        outsider.get("/v1/info").json()["encryption"]["trouble"],
        serde_json::Value::Null
    );
}

#[test]
fn peer_without_key_gets_no_response() {
    let key = keygen().text;
    let ([a, b, c], addrs, _) = start_encrypted_trio(&key);
    let to: SocketAddr = format!("{}:7946", addrs[0]).parse().unwrap();
    let socket = UdpSocket::bind((loopback(), 0)).unwrap();

    // The frames are garbage, every kind of plaintext packet, and packets that only claim to be encrypted.
    let cluster = "chronik".parse().unwrap();
    let mut frames = vec![b"GET / HTTP/1.1\r\n\r\n".to_vec(), vec![0xC7; 200]];
    for kind in [
        Kind::Swim,
        Kind::Goodbye,
        Kind::Request,
        Kind::Reply,
        Kind::Refusal,
        Kind::Challenge,
    ] {
        for name in ["chronik", "other"] {
            frames.push(wire::seal(&name.parse().unwrap(), kind, &[7; 60]).to_vec());
        }
        let mut sealed = wire::seal(&cluster, kind, &[9; 120]).to_vec();
        // The second byte is the version: this one says that the packet is encrypted.
        sealed[1] = 2;
        frames.push(sealed);
    }
    let refused_before = a.get("/v1/info").json()["counters"]["refused"]
        .as_u64()
        .unwrap();

    // Each frame is sent twice: over UDP and over TCP.
    for frame in &frames {
        socket.send_to(frame, to).unwrap();
        let mut stream = TcpStream::connect(to).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream
            .write_all(&u32::try_from(frame.len()).unwrap().to_be_bytes())
            .unwrap();
        stream.write_all(frame).unwrap();

        let mut answer = Vec::new();
        let ended = stream.read_to_end(&mut answer);
        if let Err(error) = ended {
            assert_eq!(error.kind(), ErrorKind::ConnectionReset, "{frame:?}");
        }
        assert!(answer.is_empty(), "{frame:?} was answered {answer:?}");
    }

    // Wait until all frames have been read, by which time any reply would have been sent.
    poll_until(TIMEOUT, || {
        let refused = a.get("/v1/info").json()["counters"]["refused"]
            .as_u64()
            .unwrap()
            - refused_before;
        if refused >= 2 * frames.len() as u64 {
            Ok(())
        } else {
            Err(format!("{refused} refused"))
        }
    });
    socket.set_nonblocking(true).unwrap();
    let answered = socket.recv_from(&mut [0; 2048]);
    assert!(
        answered.is_err_and(|error| error.kind() == ErrorKind::WouldBlock),
        "a datagram was answered"
    );
    assert_none_declared_failed(&[&a, &b, &c]);
}

#[test]
fn encrypting_agent_does_not_start_without_valid_key() {
    let dir = TestDir::new();
    let check = |flags: &[&str]| {
        let base = ["--check", "--bind", "127.0.0.1:0", "--http", "127.0.0.1:0"];
        let output = run([&base[..], flags].concat());
        (output.code, output.stderr)
    };

    // No key file is given.
    let (code, error) = check(&["--require-encryption"]);
    assert_eq!(code, EXIT_USAGE, "{error}");
    assert!(error.contains("--require-encryption"), "{error}");
    assert!(error.contains("--encrypt-key-file"), "{error}");

    // The file is readable by everyone.
    let path = dir.file("keys", "x\n");
    fs::set_permissions(&path, Permissions::from_mode(0o644)).unwrap();
    let (code, error) = check(&["--encrypt-key-file", &path]);
    assert_eq!(code, EXIT_USAGE, "{error}");
    assert!(error.contains(&format!("chmod 600 {path}")), "{error}");

    // The file is private, but holds no key.
    fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
    let (code, error) = check(&["--encrypt-key-file", &path]);
    assert_eq!(code, EXIT_USAGE, "{error}");
    assert!(error.contains("line 1 is not a valid key"), "{error}");

    let (code, error) = check(&["--encrypt-key-file", "/nowhere/keys"]);
    assert_eq!(code, EXIT_USAGE, "{error}");
    assert!(
        error.contains("--encrypt-key-file /nowhere/keys: No such file"),
        "{error}"
    );
}

#[test]
fn keys_endpoint_explains_how_to_enable_encryption() {
    let agent = AgentProcess::start(&[]);

    let (status, detail) = agent.get("/v1/keys").problem();

    assert_eq!(status, 409);
    assert_eq!(
        detail,
        "gossip is not encrypted: give every agent --encrypt-key-file first, even one that is down"
    );
}

#[test]
fn malformed_key_request_is_rejected_without_echoing_the_key() {
    let agent = AgentProcess::start(&[]);

    for (path, body, wanted) in [
        (
            "/v1/keys/install",
            r#"{"key":"c2VjcmV0"}"#,
            "`key` is not a valid gossip key: ",
        ),
        ("/v1/keys/use", r#"{"id":"12"}"#, "`id`: invalid key id: "),
    ] {
        let (status, detail) = agent.post(path, body).problem();
        assert_eq!(status, 400, "{path}: {detail}");
        assert!(detail.starts_with(wanted), "{path}: {detail}");
        assert!(!detail.contains("c2VjcmV0"), "{path}: {detail}");
    }
}

#[test]
fn agent_on_loopback_does_not_warn_of_unencrypted_gossip() {
    let mut agent = AgentProcess::launch(TestDir::new(), &["--bind", "127.0.0.1:0"]);

    // The log is complete once the agent has exited.
    agent.post("/v1/leave", "");
    agent.wait_for_exit();

    assert!(
        !agent.log().contains("gossip is not encrypted"),
        "{}",
        agent.log()
    );
}
