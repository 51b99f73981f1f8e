//! Tests the API token: which requests need it, how commands send it, and that the agent never reveals it.

use std::{
    fs::{self, Permissions},
    net::TcpStream,
    os::unix::fs::PermissionsExt,
    process::Stdio,
};

use crate::support::process::{
    AgentProcess, CliOutput, RawHttpResponse, TestDir, agent_command, request, run,
};

const TOKEN: &str = "correct-horse-battery-staple";

fn write_token(dir: &TestDir, mode: u32) -> String {
    let path = dir.file("token", &format!("{TOKEN}\n"));
    fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
    path
}

/// Starts an agent with a token, a loopback listener and a public listener. Also returns the public listener's port.
fn start_with_token(more: &[&str]) -> (AgentProcess, u16) {
    let dir = TestDir::new();
    write_token(&dir, 0o600);
    let own = [
        "--bind",
        "127.0.0.1:0",
        "--node-name",
        "box",
        "--http",
        "127.0.0.1:0",
        "--http",
        "0.0.0.0:0",
    ];
    let agent = AgentProcess::launch(
        dir,
        &[own.as_slice(), &["--http-token-file", "DIR/token"], more].concat(),
    );
    let port = crate::support::wait::poll_until(std::time::Duration::from_secs(30), || {
        let log = agent.log();
        let port = log
            .split_once("http://0.0.0.0:")
            .and_then(|(_, rest)| rest.split_once(['\n', '"']));
        port.map(|(port, _)| port.trim().parse().unwrap())
            .ok_or(log)
    });
    (agent, port.0)
}

/// Sends a request: its first line, then more headers.
fn send_request(port: u16, head: &str) -> RawHttpResponse {
    let (line, more) = head.split_once('\n').unwrap_or((head, ""));
    let head = format!("{line} HTTP/1.1\r\nHost: localhost\r\n{more}");
    request(
        &mut TcpStream::connect(("127.0.0.1", port)).unwrap(),
        &head,
        "",
    )
}

fn with_token(head: &str, token: &str) -> String {
    format!("{head}\nAuthorization: Bearer {token}\r\n")
}

#[test]
fn non_loopback_api_requires_token_file() {
    let ended = run(["--check", "--bind", "127.0.0.1:0", "--http", "0.0.0.0:7000"]);
    let expected = "chronik-agent: --http 0.0.0.0:7000 is not a loopback address, so other hosts could make changes \
                    without a token: give --http-token-file FILE, or listen on 127.0.0.1:7000 or unix:PATH\n";
    assert_eq!(ended, CliOutput::failed(64, expected));
    let dir = TestDir::new();
    let file = write_token(&dir, 0o644);
    let CliOutput {
        code,
        stderr: error,
        ..
    } = run([
        "--check",
        "--bind",
        "127.0.0.1:0",
        "--http",
        "[::]:7000",
        "--http-token-file",
        &file,
    ]);
    let expected = format!(
        "chronik-agent: --http-token-file {file}: others can read or change it (mode 0644): chmod 640 or 600; for a Kubernetes secret \
         volume, set `defaultMode: 0400`\n"
    );
    assert_eq!((code, error), (64, expected));
}

#[test]
fn writes_and_remote_reads_require_token() {
    let (agent, port) = start_with_token(&[]);
    let here = agent.http.port();
    let detail = "this request needs the token in the agent's --http-token-file: send `Authorization: Bearer TOKEN`, or run \
                  the command as a user who can read that file, with --http-token-file FILE";
    let refused = [
        send_request(here, "POST /v1/leave"),
        send_request(
            here,
            &with_token("POST /v1/leave", "correct-horse-battery-stapl"),
        ),
        send_request(here, "PUT /v1/nothing"),
        send_request(port, "GET /v1/members"),
        send_request(port, "GET /metrics"),
        send_request(port, "GET /ui"),
        send_request(port, "GET //livez"),
        send_request(
            port,
            &with_token("GET /v1/members", "correct-horse-battery-staplf"),
        ),
    ];
    for response in refused {
        assert_eq!(
            response.header("www-authenticate"),
            "Bearer realm=\"chronik-agent\""
        );
        assert_eq!(response.problem(), (401, detail.to_owned()));
    }
    for path in ["GET /livez", "GET /readyz"] {
        assert_eq!(send_request(port, path).status(), 200, "{path}");
    }
    assert_eq!(send_request(here, "GET /v1/members").status(), 200);
    assert_eq!(
        send_request(port, &with_token("GET /v1/members", TOKEN)).status(),
        200
    );
    // A cross-origin request is rejected before its token is checked.
    let page = format!(
        "{}Origin: http://evil.example\r\n",
        with_token("GET /v1/members", TOKEN)
    );
    assert_eq!(send_request(port, &page).status(), 403);
}

#[test]
fn cli_sends_token() {
    let (mut agent, port) = start_with_token(&[]);
    let at = format!("--http=127.0.0.1:{port}");
    let CliOutput {
        code,
        stderr: error,
        ..
    } = run(["members", &at]);
    assert!(
        code == 1 && error.contains("refused /v1/members: this request needs the token"),
        "{code} {error}"
    );
    let file = agent.dir.0.join("token").display().to_string();
    assert_eq!(run(["members", &at, "--http-token-file", &file]).code, 0);
    assert_eq!(run(["health", &at]).code, 0);
    let mut leave = agent_command();
    leave
        .args(["leave", &at])
        .env("CHRONIK_AGENT_HTTP_TOKEN_FILE", &file)
        .stdout(Stdio::null());
    assert!(leave.status().unwrap().success());
    assert_eq!(agent.wait_for_exit(), 0);
}

#[test]
fn agent_output_never_contains_token() {
    let (agent, port) = start_with_token(&["--log-level", "trace", "--log-format", "text"]);
    let file = agent.dir.0.join("token").display().to_string();
    let mut outputs = vec![fs::read_to_string(format!("/proc/{}/cmdline", agent.pid())).unwrap()];
    let paths = [
        "members",
        "self",
        "quorum",
        "bootstrap",
        "discovery",
        "info",
        "nothing",
    ]
    .map(|name| format!("/v1/{name}"));
    for path in paths
        .iter()
        .map(String::as_str)
        .chain(["/metrics", "/ui", "/livez", "/readyz"])
    {
        for head in [
            format!("GET {path}"),
            with_token(&format!("GET {path}"), TOKEN),
            with_token(&format!("POST {path}"), TOKEN),
        ] {
            let response = send_request(port, &head);
            outputs.push(response.body);
        }
    }
    // Commands that use the token, correctly and incorrectly.
    for args in [
        ["members", "--http-token-file"],
        ["leave", "--http-token-file"],
        ["--check", "--http-token-file"],
    ] {
        let CliOutput {
            stdout: out,
            stderr: error,
            ..
        } = run(args
            .into_iter()
            .chain([file.as_str(), &format!("--http=127.0.0.1:{port}")]));
        outputs.extend([out, error]);
    }
    for broken in [
        format!("{TOKEN}\n{TOKEN}"),
        format!("{TOKEN} {TOKEN}"),
        format!("{TOKEN}\u{e9}"),
    ] {
        fs::write(&file, broken).unwrap();
        let CliOutput {
            code,
            stdout: out,
            stderr: error,
        } = run(["members", "--http-token-file", &file]);
        assert_eq!(code, 64, "{error}");
        outputs.extend([out, error]);
    }
    outputs.push(agent.log());
    for text in &outputs {
        assert!(!text.contains(TOKEN), "{text}");
    }
}

#[test]
fn turn_password_allows_only_fleet_lock_requests() {
    let ((_agent, port), dir) = (start_with_token(&[]), TestDir::new());
    // Users keep it in their clients' settings, so it must be the same in every release.
    let password = "6076d84e16fdd665869cb83606ea82dd427b78448de3d2c70cb62fe3c729bdb2";
    assert_eq!(
        run([
            "maintenance",
            "token",
            "--http-token-file",
            &write_token(&dir, 0o600)
        ])
        .stdout
        .trim(),
        password
    );
    for (line, secret, is_accepted) in [
        ("POST /v1/pre-reboot", password, true),
        ("POST /v1/steady-state", password, true),
        ("POST /v1/pre-reboot", TOKEN, true),
        ("POST /v1/pre-reboot", &password[1..], false),
        ("DELETE /v1/maintenance/turn?node=a", password, false),
        ("POST /v1/leave", password, false),
        ("GET /v1/members", password, false),
    ] {
        let login = data_encoding::BASE64.encode(format!("agent:{secret}").as_bytes());
        for head in [
            with_token(line, secret),
            format!("{line}\nAuthorization: Basic {login}\r\n"),
        ] {
            assert_eq!(
                send_request(port, &head).status() != 401,
                is_accepted,
                "{head}"
            );
        }
    }
}
