//! Tests the HTTP API of a running agent: every endpoint, and the full text of every error.

pub(crate) mod bootstrap;
mod early_polling;
pub(crate) mod limits;
mod polling_faults;
pub(crate) mod token;

use std::{
    io::{BufRead as _, BufReader, Write as _},
    iter,
    net::TcpStream,
    time::Duration,
};

use serde_json::{Value, json};

use crate::support::{
    process::{AgentProcess, RawHttpResponse, TestDir, agent_command, request_over_unix},
    wait::poll_until,
};

/// Starts the agent `box`, which expects three servers and stays alone.
fn start_lone_agent_expecting_three() -> AgentProcess {
    AgentProcess::start(&[
        "--endpoint",
        "raft=:5001",
        "--tag",
        "zone=a",
        "--bootstrap-expect",
        "3",
    ])
}

fn keys(value: &Value) -> Vec<&str> {
    value
        .as_object()
        .unwrap()
        .keys()
        .map(String::as_str)
        .collect()
}

/// A lone agent, started with the tag `zone=a` and the endpoint `raft=:5001`, lists itself.
#[test]
fn members_response_has_all_fields() {
    let agent = start_lone_agent_expecting_three();

    let response = agent.get("/v1/members");

    assert_eq!(response.status(), 200);
    assert_eq!(response.header("content-type"), "application/json");
    let members = response.json();
    assert_eq!(
        keys(&members),
        ["cluster", "self", "index", "complete", "members"]
    );
    assert_eq!(
        response.header("x-chronik-index"),
        members["index"].to_string()
    );

    let listed = members["members"].as_array().unwrap();
    let mut myself = listed
        .iter()
        .find(|member| member["self"] == true)
        .unwrap()
        .clone();
    let since = myself["since"].as_str().unwrap();
    assert_eq!(since.len(), "2026-11-22T18:00:00.000Z".len(), "{since}");
    assert!(since.ends_with('Z'), "{since}");
    assert!(myself["addr"].as_str().unwrap().starts_with("127.0.0.1:"));

    // These fields differ from run to run.
    for key in ["addr", "epoch", "since"] {
        myself[key] = Value::Null;
    }
    let expected = json!({
        "id": members["self"], "name": "box", "addr": null, "status": "alive", "role": "server", "self": true,
        "tags": {"zone": "a"}, "endpoints": {"raft": "127.0.0.1:5001"}, "epoch": null, "server": null, "since": null,
        "last_heard_s": 0.0, "degraded": false, "rtt_s": null, "reach": null, "coordinate": null, "source": "self",
        "version": env!("CARGO_PKG_VERSION"), "datacenter": null,
    });
    assert_eq!(myself, expected);
}

/// The only member is a live server with the tag `zone=a`.
#[test]
fn member_filters_select_matching_members() {
    let agent = start_lone_agent_expecting_three();
    let count = |query: &str| {
        let members = agent.get(&format!("/v1/members?{query}")).json();
        members["members"].as_array().unwrap().len()
    };

    assert_eq!(count("status=alive&role=server&tag=zone=a"), 1);
    assert_eq!(count("status=failed,left"), 0);
    assert_eq!(count("role=observer"), 0);
    assert_eq!(count("tag=zone=b"), 0);
}

/// Reads the main routes besides `/v1/members` from the agent `box`, which is still waiting for two more servers.
#[test]
fn other_responses_have_expected_fields() {
    let agent = start_lone_agent_expecting_three();

    let quorum = agent.get("/v1/quorum").json();
    let expected = [
        "index",
        "status",
        "has_quorum",
        "voters",
        "voters_alive",
        "required",
        "expect",
        "expect_met",
        "basis",
        "missing",
        "stale",
        "reasons",
        "voter_source",
        "voter_list_restarted",
        "voter_list",
        "failure_domains",
    ];
    assert_eq!(keys(&quorum), expected);
    assert_eq!(quorum["status"], json!("forming"));
    assert_eq!(quorum["has_quorum"], json!(false));
    assert_eq!(quorum["voters"], json!(3));
    assert_eq!(quorum["required"], json!(2));
    assert_eq!(quorum["expect"], json!(3));

    assert_eq!(
        keys(&agent.get("/v1/discovery").json()),
        ["index", "providers"]
    );

    let myself = agent.get("/v1/self").json();
    assert_eq!(myself["name"], "box");
    assert_eq!(myself["joined"], false);

    let info = agent.get("/v1/info").json();
    assert_eq!(info["config"]["endpoint"], json!(["raft=:5001"]));
    assert_eq!(info["id"], myself["id"]);
    let expected = json!({"body_bytes": 65536, "head_bytes": 16384, "headers": 64, "connections": 1024, "long_polls": 512, "wait_s": 600.0});
    assert_eq!(info["limits"], expected);

    for probe in ["/livez", "/readyz"] {
        let response = agent.get(probe);
        assert_eq!(response.status(), 200, "{probe}");
        assert_eq!(response.body, "ok\n", "{probe}");
    }
}

/// `/readyz` needs no token, so it must not reveal why this agent's server cannot vote yet.
#[test]
fn readyz_withholds_the_reasons_of_a_failed_check() {
    let agent = start_lone_agent_expecting_three();

    let with_reasons = agent.get("/v1/health?for=vote");
    let probe = agent.get("/readyz?for=vote");

    assert_eq!(with_reasons.status(), 503);
    assert_eq!(probe.status(), 503);
    assert_eq!(
        probe.json()["detail"],
        "the check failed; /v1/health with the same query says why"
    );
    assert_ne!(with_reasons.json()["detail"], probe.json()["detail"]);
}

/// The agent is alone and expects three servers, so it is still waiting to bootstrap. The request has no `Accept`
/// header.
#[test]
fn metrics_default_to_prometheus_text_format() {
    let response = start_lone_agent_expecting_three().get("/metrics");

    assert_eq!(
        response.header("content-type"),
        "text/plain; version=0.0.4; charset=utf-8"
    );
    for line in [
        "chronik_agent_members{status=\"alive\"} 1",
        "chronik_agent_quorum_status{status=\"forming\"} 1",
        "chronik_agent_voters 3",
        "chronik_agent_bootstrap_decision{decision=\"wait\"} 1",
        "chronik_agent_conflict 0",
        "# TYPE chronik_agent_refused_total counter",
    ] {
        assert!(
            response.body.lines().any(|found| found == line),
            "{line} is not in\n{}",
            response.body
        );
    }

    // Every sample has one of our prefixes and a numeric value.
    for line in response.body.lines().filter(|line| !line.starts_with('#')) {
        let (name, value) = line.rsplit_once(' ').unwrap();
        let is_ours = name.starts_with("chronik_agent_") || name.starts_with("process_");
        assert!(is_ours, "{line}");
        assert!(value.parse::<f64>().is_ok(), "{line}");
    }
}

#[test]
fn metrics_use_openmetrics_if_accepted() {
    let agent = start_lone_agent_expecting_three();
    let accept = "application/openmetrics-text;version=1.0.0;q=0.5,text/plain;version=0.0.4;q=0.3";

    let response = agent.send(
        &format!("GET /metrics HTTP/1.1\r\nHost: localhost\r\nAccept: {accept}\r\n"),
        "",
    );

    assert!(
        response
            .header("content-type")
            .starts_with("application/openmetrics-text; version=1.0.0")
    );
    assert!(response.body.ends_with("\n# EOF\n"), "{}", response.body);

    // The next scrape counts the first one.
    let counted = agent.get("/metrics").body;
    assert!(
        counted.contains("chronik_agent_http_requests_total{code=\"200\"} 1\n"),
        "{counted}"
    );
}

#[test]
fn root_path_redirects_to_web_ui() {
    let response = start_lone_agent_expecting_three().get("/");

    assert_eq!(response.status(), 307);
    assert_eq!(response.header("location"), "ui");
}

#[test]
fn web_ui_loads_no_external_resources() {
    let response = start_lone_agent_expecting_three().get("/ui");

    assert_eq!(response.header("content-type"), "text/html; charset=utf-8");
    assert!(
        response
            .header("content-security-policy")
            .starts_with("default-src 'none'")
    );
    assert!(!response.body.contains("http://"));
    assert!(!response.body.contains("https://"));
}

#[test]
fn unchanged_response_is_not_resent() {
    let agent = start_lone_agent_expecting_three();
    for path in [
        "/v1/members",
        "/v1/quorum",
        "/v1/bootstrap",
        "/v1/discovery",
        "/v1/self",
    ] {
        let etag = agent.get(path).header("etag").to_owned();
        let head = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nIf-None-Match: {etag}\r\n");

        let again = agent.send(&head, "");

        assert_eq!(again.status(), 304, "{path}");
        assert_eq!(again.body, "", "{path}");
        assert_eq!(again.header("etag"), etag, "{path}");
    }
}

#[test]
fn long_poll_times_out_or_returns_at_once_for_unknown_index() {
    let agent = start_lone_agent_expecting_three();
    let index = agent
        .get("/v1/discovery")
        .header("x-chronik-index")
        .to_owned();

    let waited = agent.get(&format!("/v1/discovery?index={index}&wait=20ms"));

    assert_eq!(waited.status(), 200);
    assert_eq!(waited.header("x-chronik-index"), index.as_str());

    // If this request blocked, the test's client would time out.
    let unknown_index = agent.get("/v1/members?index=123456789&wait=10m");
    assert_eq!(unknown_index.status(), 200);
}

#[test]
fn errors_are_problem_documents_with_fix() {
    let agent = start_lone_agent_expecting_three();

    // Each case is a response with its expected status and detail.
    let cases: Vec<(RawHttpResponse, u16, String)> = vec![
        (agent.get("/v1/member"), 404, "there is nothing at /v1/member: did you mean /v1/members?".into()),
        (
            agent.get("/v1/keys/instal"),
            404,
            "there is nothing at /v1/keys/instal: did you mean /v1/keys/install?".into(),
        ),
        (
            agent.get("/v1/leave"),
            405,
            "/v1/leave does not support GET: the `Allow` header lists the supported methods".into(),
        ),
        (
            agent.get("/v1/members?state=alive"),
            400,
            "unknown query key `state`: did you mean `status`?".into(),
        ),
        (agent.get("/v1/quorum?tag=a=b"), 400, "unknown query key `tag`: valid keys: index, wait".into()),
        (
            agent.get("/v1/members?status=dead"),
            400,
            "`status=dead` is not one of alive, suspect, failed, left".into(),
        ),
        (agent.get("/v1/members?tag=zone"), 400, "`tag=zone` is not KEY=VALUE: write tag=zone=a".into()),
        (
            agent.get("/v1/members?index=x"),
            400,
            "`index=x` is not a valid index: send the X-Chronik-Index of the last response, or leave it out"
                .into(),
        ),
        (
            agent.get("/v1/members?index=1&wait=1h"),
            400,
            "`wait=1h` is too long: wait at most 10m, then repeat the request".into(),
        ),
        (
            agent.get("/v1/rtt?to=boxx"),
            404,
            "`to=boxx` does not match any member's name or id: did you mean `box`?".into(),
        ),
        (agent.get("/v1/rtt"), 400, "`to` is missing: send /v1/rtt?to=NAME, or from= and to=".into()),
    ];

    // `problem` also asserts that the response is a well-formed `application/problem+json` document.
    for (response, status, detail) in cases {
        assert_eq!(response.problem(), (status, detail.clone()), "{detail}");
    }
    assert_eq!(agent.get("/v1/leave").header("allow"), "POST");
}

#[test]
fn invalid_body_error_describes_expected_format() {
    let agent = start_lone_agent_expecting_three();
    let too_many_addrs = serde_json::to_string(&json!({"addrs": vec!["10.0.0.1"; 65]})).unwrap();
    let oversized_body = "x".repeat(70_000);
    let shape = r#"send {"addrs":["10.0.0.1:7946"]}"#;
    let post_without_content_type = |path: &str| {
        agent.send(
            &format!("POST {path} HTTP/1.1\r\nHost: localhost\r\n"),
            "{}",
        )
    };

    // Each case is a response with its expected status and detail.
    let cases: Vec<(RawHttpResponse, u16, String)> = vec![
        (
            agent.post("/v1/join", r#"{"addr":[]}"#),
            400,
            format!(
                "cannot read the body: unknown field `addr`, expected `addrs` at line 1 column 7; {shape}"
            ),
        ),
        (
            agent.post("/v1/join", r#"{"addrs":[]}"#),
            400,
            format!("`addrs` is empty: {shape}"),
        ),
        (
            agent.post("/v1/join", &too_many_addrs),
            400,
            "`addrs` has 65 addresses: send at most 64; one that works is enough".into(),
        ),
        (
            agent.post("/v1/join", r#"{"addrs":["db1:7946"]}"#),
            400,
            "\"db1:7946\" is not a valid address: send ADDR or ADDR:PORT; \
             for a host name, use --retry-join"
                .into(),
        ),
        (
            agent.post("/v1/join", &oversized_body),
            413,
            format!("the body is larger than 65536 bytes: {shape}"),
        ),
        (
            post_without_content_type("/v1/join"),
            415,
            "the body is declared as \"\": send `Content-Type: application/json`".into(),
        ),
    ];

    for (response, status, detail) in cases {
        assert_eq!(response.problem(), (status, detail.clone()), "{detail}");
    }
}

/// Only addresses and allowed names pass as `Host`, which protects against DNS rebinding.
#[test]
fn unknown_host_header_is_rejected() {
    let agent = AgentProcess::start(&["--http-allow-host", "node-1.example"]);
    let get_with_host =
        |host: &str| agent.send(&format!("GET /v1/self HTTP/1.1\r\nHost: {host}\r\n"), "");

    let detail = "host \"evil.example\" is not allowed: connect to localhost or 127.0.0.1, or start the agent with \
                  --http-allow-host and that name";
    assert_eq!(
        get_with_host("evil.example").problem(),
        (421, detail.to_owned())
    );
    assert_eq!(get_with_host("127.0.0.1:1").status(), 200);
    assert_eq!(get_with_host("node-1.example:7947").status(), 200);
}

#[test]
fn cross_origin_write_is_rejected() {
    let agent = start_lone_agent_expecting_three();
    let head = "POST /v1/leave HTTP/1.1\r\nHost: localhost\r\nOrigin: http://evil.example\r\n";

    let response = agent.send(head, "");

    let detail =
        "cross-origin requests from http://evil.example are not allowed: use the command line";
    assert_eq!(response.problem(), (403, detail.to_owned()));
    assert_eq!(
        agent.get("/livez").status(),
        200,
        "the agent must not leave"
    );
}

#[test]
fn join_reports_result_per_address() {
    let agent = start_lone_agent_expecting_three();

    // Nothing listens at port 1 of loopback.
    let response = agent.post("/v1/join", r#"{"addrs":["127.0.0.1:1"]}"#);

    assert_eq!(response.status(), 200);
    let answer = response.json();
    assert_eq!(answer["joined"], json!(0));
    assert_eq!(answer["results"][0]["addr"], json!("127.0.0.1:1"));
    assert!(answer["results"][0]["error"].is_string());
}

/// A server-sent event from `/v1/events`.
struct ServerSentEvent {
    name: String,
    data: Value,
}

/// Returns an iterator over the agent's event stream.
fn events(agent: &AgentProcess) -> impl Iterator<Item = ServerSentEvent> {
    let mut stream = TcpStream::connect(agent.http).unwrap();
    stream
        .set_read_timeout(Some(Duration::from_secs(30)))
        .unwrap();
    write!(stream, "GET /v1/events HTTP/1.0\r\nHost: localhost\r\n\r\n").unwrap();
    let mut lines = BufReader::new(stream).lines().map(Result::unwrap);
    let head: Vec<_> = lines.by_ref().take_while(|line| !line.is_empty()).collect();
    assert!(
        head.contains(&"content-type: text/event-stream".to_owned()),
        "{head:?}"
    );
    // Between two empty lines: an event, or a comment, which has no name.
    let next = move || {
        Some(
            lines
                .by_ref()
                .take_while(|line| !line.is_empty())
                .collect::<Vec<_>>(),
        )
    };
    let field = |event: &[String], name| {
        event
            .iter()
            .find_map(|line| line.strip_prefix(name))
            .map(str::to_owned)
    };
    iter::from_fn(next)
        .take_while(|event| !event.is_empty())
        .filter_map(move |event| {
            let name = field(&event, "event: ")?;
            let data = field(&event, "data: ")?;
            Some(ServerSentEvent {
                name,
                data: serde_json::from_str(&data).unwrap(),
            })
        })
}

#[test]
fn event_stream_reports_members_failures_and_shutdown() {
    let mut agent = start_lone_agent_expecting_three();
    let addr = agent.get("/v1/members").json()["members"][0]["addr"]
        .as_str()
        .unwrap()
        .to_owned();
    let mut other = AgentProcess::launch(
        TestDir::new(),
        &[
            "--bind",
            "127.0.0.1:0",
            "--node-name",
            "other",
            "--join",
            &addr,
        ],
    );

    // The stream opens with the current state.
    let mut events = events(&agent);
    let first: Vec<_> = events.by_ref().take(3).map(|event| event.name).collect();
    assert_eq!(first, ["members", "quorum", "bootstrap"]);

    // Once the other agent has joined, its crash becomes an event that agrees with the member list.
    poll_until(Duration::from_secs(30), || {
        match other.get("/v1/members").json()["members"]
            .as_array()
            .unwrap()
            .len()
        {
            2 => Ok(()),
            count => Err(format!("{count} members are listed")),
        }
    });

    other.kill();

    let mut failed = |ServerSentEvent { name, data }: &ServerSentEvent| {
        name == "member" && data["name"] == "other" && data["status"] == "failed"
    };
    let failure = events
        .find(&mut failed)
        .expect("no event reported the failed member")
        .data;
    let members = agent.get("/v1/members").json();
    let listed = members["members"]
        .as_array()
        .unwrap()
        .iter()
        .find(|member| member["name"] == "other");
    assert_eq!(failure["id"], listed.unwrap()["id"]);
    assert_eq!(failure["since"], listed.unwrap()["since"]);

    agent.signal("TERM");

    // The stream ends too, or this would not return.
    events.for_each(drop);
    assert_eq!(agent.wait_for_exit(), 0);
}

#[test]
fn leave_request_exits_agent_successfully() {
    let mut agent = start_lone_agent_expecting_three();

    let response = agent.post("/v1/leave", "");

    assert_eq!(response.status(), 200);
    assert_eq!(response.body, "{\"left\":true}\n");
    assert_eq!(agent.wait_for_exit(), 0);
}

/// Only the owner and the group may use the socket.
#[test]
fn unix_socket_is_private_and_removed_on_exit() {
    use std::os::unix::fs::PermissionsExt;
    let mut agent = AgentProcess::start(&["--http", "unix:DIR/api.sock"]);
    let path = agent.dir.0.join("api.sock").display().to_string();

    assert_eq!(
        std::fs::metadata(&path).unwrap().permissions().mode() & 0o777,
        0o660
    );

    // A browser cannot open a Unix socket, so any host name is accepted.
    let response = request_over_unix(&path, "GET /livez HTTP/1.1\r\nHost: anything\r\n");
    assert_eq!(response.status(), 200);
    assert_eq!(response.body, "ok\n");

    agent.post("/v1/leave", "");
    agent.wait_for_exit();

    assert!(!std::path::Path::new(&path).exists());
}

/// `start` replaces `DIR` with the agent's directory.
#[test]
fn unix_socket_of_a_running_agent_is_not_replaced() {
    let agent = AgentProcess::start(&["--http", "unix:DIR/api.sock"]);
    let path = agent.dir.0.join("api.sock");
    let flag = format!("unix:{}", path.display());

    // A second agent tries the socket on which the first is listening.
    let second = agent_command()
        .args(["--bind", "127.0.0.1:0", "--http", &flag, "--state-dir"])
        .arg(agent.dir.0.join("second"))
        .output()
        .unwrap();

    assert_eq!(second.status.code(), Some(1));
    let log = String::from_utf8(second.stderr).unwrap();
    let expected = format!(
        "--http {flag}: address in use: another agent is listening there; choose another --http"
    );
    assert!(log.contains(&expected), "{log}");
}

#[test]
fn stale_unix_socket_is_replaced() {
    let dir = TestDir::new();
    // A crash leaves a socket without a listener behind.
    let stale = dir.0.join("stale.sock");
    drop(std::os::unix::net::UnixListener::bind(&stale).unwrap());
    let agent = AgentProcess::start(&["--http", &format!("unix:{}", stale.display())]);

    assert_eq!(agent.get("/livez").status(), 200);
    assert_eq!(
        request_over_unix(
            stale.to_str().unwrap(),
            "GET /livez HTTP/1.1\r\nHost: x\r\n"
        )
        .status(),
        200
    );
}
