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

const EXIT_USAGE: i32 = 64;

pub(crate) const TOKEN: &str = "correct-horse-battery-staple";

fn write_token(dir: &TestDir, mode: u32) -> String {
    let path = dir.file("token", &format!("{TOKEN}\n"));
    fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
    path
}

/// Starts an agent with a token, a loopback listener and a public listener. Also returns the public listener's port.
pub(crate) fn start_with_token(more: &[&str]) -> (AgentProcess, u16) {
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
    assert_eq!(ended, CliOutput::failed(EXIT_USAGE, expected));
}

#[test]
fn browser_on_another_host_gets_the_page_but_no_data() {
    let (agent, public_port) = start_with_token(&[]);
    let as_browser = |path: &str| {
        send_request(
            public_port,
            &format!("GET {path}\nAccept: text/html,*/*\r\n"),
        )
    };

    let page = as_browser("/ui?zone=a");

    assert_eq!(page.status(), 200);
    assert_eq!(page.body, agent.get("/ui").body);
    for path in [
        "/v1/hosts",
        "/v1/status",
        "/ui/../v1/members",
        "/openapi.json",
    ] {
        assert_eq!(as_browser(path).status(), 401, "{path}");
    }
}

#[test]
fn world_readable_token_file_is_rejected() {
    let dir = TestDir::new();
    let file = write_token(&dir, 0o644);

    let refused = run([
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
    assert_eq!(refused.code, EXIT_USAGE);
    assert_eq!(refused.stderr, expected);
}

/// The agent listens on 127.0.0.1 and on 0.0.0.0. Every request to the latter, public port counts as remote.
#[test]
fn writes_and_remote_reads_require_token() {
    let (agent, public_port) = start_with_token(&[]);
    let loopback_port = agent.http.port();
    let detail = "this request needs the token in the agent's --http-token-file: send `Authorization: Bearer TOKEN`, or run \
                  the command as a user who can read that file, with --http-token-file FILE";

    let truncated_token = &TOKEN[..TOKEN.len() - 1];
    let mistyped_token = format!("{truncated_token}f");
    let refused = [
        send_request(loopback_port, "POST /v1/leave"),
        send_request(
            loopback_port,
            &with_token("POST /v1/leave", truncated_token),
        ),
        send_request(loopback_port, "PUT /v1/nothing"),
        send_request(public_port, "GET /v1/members"),
        send_request(public_port, "GET /metrics"),
        send_request(public_port, "GET /ui"),
        // Only the exact path of a probe is exempt.
        send_request(public_port, "GET //livez"),
        send_request(public_port, &with_token("GET /v1/members", &mistyped_token)),
    ];

    for (case, response) in refused.iter().enumerate() {
        assert_eq!(
            response.header("www-authenticate"),
            "Bearer realm=\"chronik-agent\"",
            "request {case}"
        );
        assert_eq!(
            response.problem(),
            (401, detail.to_owned()),
            "request {case}"
        );
    }

    // Probes and local reads need no token.
    for path in ["GET /livez", "GET /readyz"] {
        assert_eq!(send_request(public_port, path).status(), 200, "{path}");
    }
    assert_eq!(send_request(loopback_port, "GET /v1/members").status(), 200);

    // The right token allows a remote read.
    assert_eq!(
        send_request(public_port, &with_token("GET /v1/members", TOKEN)).status(),
        200
    );

    // A cross-origin request is rejected even with the right token.
    let cross_origin = format!(
        "{}Origin: http://evil.example\r\n",
        with_token("GET /v1/members", TOKEN)
    );
    assert_eq!(send_request(public_port, &cross_origin).status(), 403);
}

/// Commands on the public listener take the token file from a flag or a variable. `health` needs none.
#[test]
fn cli_sends_token() {
    let (mut agent, port) = start_with_token(&[]);
    let http_flag = format!("--http=127.0.0.1:{port}");

    let without_token = run(["members", &http_flag]);
    assert_eq!(without_token.code, 1, "{without_token:?}");
    assert!(
        without_token
            .stderr
            .contains("refused /v1/members: this request needs the token"),
        "{without_token:?}"
    );

    let file = agent.dir.0.join("token").display().to_string();
    assert_eq!(
        run(["members", &http_flag, "--http-token-file", &file]).code,
        0
    );
    assert_eq!(run(["health", &http_flag]).code, 0);

    let mut leave = agent_command();
    leave
        .args(["leave", &http_flag])
        .env("CHRONIK_AGENT_HTTP_TOKEN_FILE", &file)
        .stdout(Stdio::null());

    assert!(leave.status().unwrap().success());
    assert_eq!(agent.wait_for_exit(), 0);
}

/// Collects the command line, the responses, the commands' output and the most verbose log, and searches them
/// all.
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
        let ended = run(args
            .into_iter()
            .chain([file.as_str(), &format!("--http=127.0.0.1:{port}")]));
        outputs.extend([ended.stdout, ended.stderr]);
    }

    // The error for a malformed token file must not quote it.
    for broken in [
        format!("{TOKEN}\n{TOKEN}"),
        format!("{TOKEN} {TOKEN}"),
        format!("{TOKEN}\u{e9}"),
    ] {
        fs::write(&file, broken).unwrap();
        let refused = run(["members", "--http-token-file", &file]);
        assert_eq!(refused.code, EXIT_USAGE, "{refused:?}");
        outputs.extend([refused.stdout, refused.stderr]);
    }

    outputs.push(agent.log());
    for text in &outputs {
        assert!(!text.contains(TOKEN), "{text}");
    }
}

/// `maintenance token` derives a password from the API token, for clients that take turns to reboot. As a bearer token
/// or a Basic login, it opens only the two routes of their FleetLock protocol: `pre-reboot` and `steady-state`.
#[test]
fn turn_password_allows_only_fleet_lock_requests() {
    const ACCEPTED: bool = true;
    const REFUSED: bool = false;
    const UNAUTHORIZED: u16 = 401;

    let (_agent, port) = start_with_token(&[]);
    let dir = TestDir::new();

    // Users keep it in their clients' settings, so it must be the same in every release.
    let password = "6076d84e16fdd665869cb83606ea82dd427b78448de3d2c70cb62fe3c729bdb2";
    let token_file = dir.private_file("token", &format!("{TOKEN}\n"));
    let printed = run(["maintenance", "token", "--http-token-file", &token_file]);
    assert_eq!(printed.stdout.trim(), password);

    let truncated_password = &password[1..];
    for (line, secret, is_accepted) in [
        ("POST /v1/pre-reboot", password, ACCEPTED),
        ("POST /v1/steady-state", password, ACCEPTED),
        ("POST /v1/pre-reboot", TOKEN, ACCEPTED),
        ("POST /v1/pre-reboot", truncated_password, REFUSED),
        ("DELETE /v1/maintenance/turn?node=a", password, REFUSED),
        ("POST /v1/leave", password, REFUSED),
        ("GET /v1/members", password, REFUSED),
    ] {
        let login = data_encoding::BASE64.encode(format!("agent:{secret}").as_bytes());
        for head in [
            with_token(line, secret),
            format!("{line}\nAuthorization: Basic {login}\r\n"),
        ] {
            // The requests have no body, so even an accepted one may fail with another status.
            let status = send_request(port, &head).status();
            assert_eq!(status != UNAUTHORIZED, is_accepted, "{head}: {status}");
        }
    }
}
