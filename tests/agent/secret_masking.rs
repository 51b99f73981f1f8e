//! Gives an agent every kind of secret, and checks that none appears in any output, at any log level.

use std::{
    fs::{self, Permissions},
    io::{Read as _, Write as _},
    net::{SocketAddr, TcpListener, TcpStream},
    os::unix::fs::PermissionsExt as _,
    path::Path,
    thread,
    time::Duration,
};

use crate::support::{
    process::{AgentProcess, TestDir, request, run},
    wait::poll_until,
};

const TOKEN: &str = "tokentoken-9d1f2c3b4a59687786";
const WRONG_TOKEN: &str = "guessguess-1122334455";
const ID: &str = "AKIAGIVENGIVENGIVEN1";
const KEY: &str = "givenSECRETgivenSECRETgivenSECRET1234567";
const SESSION: &str = "sessionSESSIONsessionSESSION1234567";
const FILE_ID: &str = "AKIAFILEFILEFILEFIL1";
const FILE_KEY: &str = "fileSECRETfileSECRETfileSECRETfile123456";
const FILE_SESSION: &str = "fileSESSIONfileSESSIONfileSESSION12";
const CHECK_TOKEN: &str = "swordfish4711";
/// All test secrets. None is a substring of another, or of normal output.
const SECRETS: [(&str, &str); 9] = [
    ("a token in the path of a check", CHECK_TOKEN),
    ("the token", TOKEN),
    ("a wrong token that a client guessed", WRONG_TOKEN),
    ("the id of a key in the configuration", ID),
    ("a key in the configuration", KEY),
    ("a session token in the configuration", SESSION),
    ("the id of a key in a file", FILE_ID),
    ("a key in a file", FILE_KEY),
    ("a session token in a file", FILE_SESSION),
];

const PATHS: [&str; 17] = [
    "/v1/hosts",
    "/v1/servers",
    "/v1/status",
    "/v1/members",
    "/v1/rtt?to=box",
    "/v1/self",
    "/v1/quorum",
    "/v1/bootstrap",
    "/v1/discovery",
    "/v1/info",
    "/v1/config",
    "/v1/notices",
    "/livez",
    "/readyz",
    "/metrics",
    "/ui",
    "/v1/nothing",
];

/// Starts a mock EC2 endpoint that rejects all credentials.
fn start_rejecting_ec2() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap();
    // The thread ends with the test's process.
    thread::spawn(move || {
        for mut stream in listener.incoming().map_while(Result::ok) {
            let mut head = [0; 16 * 1024];
            let Ok(1..) = stream.read(&mut head) else {
                continue;
            };
            let body = "<Response><Errors><Error><Code>AuthFailure</Code><Message>no</Message></Error></Errors>\
                        <RequestID>1</RequestID></Response>";
            write!(
                stream,
                "HTTP/1.1 401 Unauthorized\r\nContent-Type: text/xml\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
                body.len()
            )
            .ok();
        }
    });
    addr
}

fn write_secret(dir: &TestDir, name: &str, secret: &str) {
    let path = dir.file(name, &format!("{secret}\n"));
    fs::set_permissions(path, Permissions::from_mode(0o600)).unwrap();
}

/// Asserts that no secret is in `message`.
fn assert_no_secret(place: &str, message: &str) {
    for (what, secret) in SECRETS {
        let at = message.find(secret);
        let around = at.map(|at| message.get(at.saturating_sub(200)..at).unwrap_or_default());
        assert_eq!(around, None, "{what} appears in {place}, after this text");
    }
}

/// The agent has an API token, and AWS credentials both inline and in files. A mock EC2 rejects the credentials, so
/// that error messages are covered too.
#[test]
fn no_output_contains_a_secret() {
    let dir = TestDir::new();
    for (name, secret) in [
        ("token", TOKEN),
        ("id", FILE_ID),
        ("key", FILE_KEY),
        ("session", FILE_SESSION),
    ] {
        write_secret(&dir, name, secret);
    }
    let place = dir.0.display().to_string();
    let ec2 = start_rejecting_ec2();
    let common = format!(
        "provider=aws tag_key=chronik tag_value=server region=us-east-1 endpoint=http://{ec2}"
    );
    let inline_spec =
        format!("{common} access_key_id={ID} secret_access_key={KEY} session_token={SESSION}");
    let file_spec = format!(
        "{common} access_key_id=file:{place}/id secret_access_key=file:{place}/key session_token=file:{place}/session"
    );
    dir.file(
        "config.toml",
        &format!(
            "retry-join = [{inline_spec:?}, {file_spec:?}]\nhttp-token-file = \"{place}/token\"\n\
             endpoint = \"web={ec2}\"\nendpoint-check = \"web=http:/health?token={CHECK_TOKEN}\"\n"
        ),
    );

    let config = format!("{place}/config.toml");
    let flags = [
        "--bind",
        "127.0.0.1:0",
        "--node-name",
        "box",
        "--log-level",
        "trace",
        "--config",
        &config,
    ];
    let mut agent = AgentProcess::launch(dir, &flags);
    poll_until(Duration::from_secs(60), || {
        let discovery = agent.get("/v1/discovery").json();
        let refused = |provider: &serde_json::Value| provider["failures"].as_u64().unwrap() > 1;
        let all_refused = discovery["providers"]
            .as_array()
            .unwrap()
            .iter()
            .all(refused);
        if all_refused {
            Ok(())
        } else {
            Err(discovery.to_string())
        }
    });

    // API responses, with no token, the right one and a wrong one.
    for path in PATHS {
        assert_no_secret(path, &agent.get(path).body);
        for token in [TOKEN, WRONG_TOKEN] {
            let head = format!(
                "GET {path} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {token}\r\n"
            );
            assert_no_secret(path, &agent.send(&head, "").body);
            let head = format!(
                "POST /v1/join HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {token}\r\nContent-Type: application/json\r\n"
            );
            let response = request(
                &mut TcpStream::connect(agent.http).unwrap(),
                &head,
                r#"{"addrs":[]}"#,
            );
            assert_no_secret("the answer to a join", &response.body);
        }
    }

    // The output of commands.
    let token = format!("--http-token-file={place}/token");
    let bind = "127.0.0.1:0";
    let commands: [&[&str]; 8] = [
        &["--check", "--bind", bind, "--config", &config],
        &[
            "--check",
            "--bind",
            bind,
            "--retry-join",
            &inline_spec,
            "--http-token-file",
            &format!("{place}/id"),
        ],
        &[
            "--check",
            "--bind",
            bind,
            "--retry-join",
            &format!("{inline_spec} nonsense=1"),
        ],
        &["discover", &inline_spec],
        &["discover", &file_spec],
        &["info", &agent.http_flag(), &token],
        &["discovery", &agent.http_flag(), &token, "--format", "json"],
        &[
            "debug",
            "bundle",
            &agent.http_flag(),
            &token,
            "--output",
            "-",
        ],
    ];
    for command in commands {
        let output = run(command);
        assert_no_secret(command[0], &output.stdout);
        assert_no_secret(command[0], &output.stderr);
    }

    // What `ps` shows.
    let process = format!("/proc/{}", agent.pid());
    for file in ["cmdline", "comm"] {
        assert_no_secret(
            file,
            &fs::read_to_string(format!("{process}/{file}")).unwrap(),
        );
    }

    // The log and the state directory.
    agent.signal("TERM");
    agent.wait_for_exit();
    let log = agent.log();
    assert!(log.contains("DEBUG"), "nothing was logged");
    assert!(log.contains("AuthFailure"), "the provider was not polled");
    assert_no_secret("the log", &log);

    let state_dir = agent.dir.0.join("state");
    assert!(state_dir.join("node.json").is_file(), "no state was saved");
    assert_no_secret_in_any_file(&state_dir);
}

#[test]
fn error_in_a_check_does_not_quote_its_path() {
    for check in [
        "other=http:/SECRET",
        "web=tcp,web=http:/SECRET",
        "web=http:/SECRET port=0",
        "web=http://host/SECRET",
        "web=htp:/SECRET",
        "http:/SECRET",
        "http:/SECRET?a=1",
        "/SECRET?a=tcp",
        "web=http:/up?a=1,SECRET",
        "web=http:/up?auth=Bearer SECRET",
    ] {
        let check = check.replace("SECRET", CHECK_TOKEN);

        let output = run([
            "--check",
            "--endpoint",
            "web=:80",
            "--endpoint-check",
            &check,
        ]);

        assert_eq!(output.code, 64, "{check}");
        assert_no_secret(&check, &output.stderr);
    }
}

fn assert_no_secret_in_any_file(dir: &Path) {
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            assert_no_secret_in_any_file(&path);
        } else {
            let contents = fs::read(&path).unwrap();
            assert_no_secret(&path.to_string_lossy(), &String::from_utf8_lossy(&contents));
        }
    }
}
