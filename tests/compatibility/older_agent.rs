//! Tests the command line against the API of the first release. A proxy in front of a current agent rejects and omits
//! what that release did.

use std::{
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::{TcpListener, TcpStream},
    thread,
};

use serde_json::{Value, json};

use crate::{
    api::bootstrap::start_alone,
    support::process::{self, run},
};

/// The request fields that the first release accepted, by route.
const FIELDS: [(&str, &[&str]); 3] = [
    (
        "/v1/server",
        &["server_id", "has_state", "cluster_id", "once"],
    ),
    (
        "/v1/bootstrap/established",
        &["cluster_id", "config_index", "voters"],
    ),
    ("/v1/bootstrap/override", &["founders"]),
];
/// Response fields that it did not have, as pairs of a JSON pointer to the object and a name.
const MISSING: [(&str, &str); 9] = [
    ("/config", "replace_failed"),
    ("/config", "reap_failed"),
    ("/config", "reap_left"),
    ("/config", "on"),
    ("/config", "server"),
    ("/counters", "withheld"),
    ("", "complete"),
    ("", "certificate"),
    ("", "driver"),
];

/// A proxy makes a current agent look like the first release: it rejects newer request fields, and omits newer
/// response fields.
#[test]
fn commands_work_against_first_release_agent() {
    let agent = start_alone(&[]);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let proxy_flag = format!("--http={}", listener.local_addr().unwrap());
    let upstream = agent.http_flag().trim_start_matches("--http=").to_owned();
    // The thread ends with the test's process.
    thread::spawn(move || {
        listener
            .incoming()
            .map_while(Result::ok)
            .for_each(|stream| serve_as_first_release(stream, &upstream))
    });
    let succeeds = |command: &[&str], more: &[&str]| {
        let ended = run([command, &[&proxy_flag], more].concat());
        assert_eq!(ended.code, 0, "{command:?}: {ended:?}");
        ended.stdout
    };

    // The current commands take a cluster of one through its bootstrap, its server's launch and completion.
    let id = agent.get("/v1/self").json()["id"]
        .as_str()
        .unwrap()
        .to_owned();
    succeeds(&["bootstrap", "override"], &["--yes", "--founders", &id]);
    assert!(succeeds(&["bootstrap"], &["--format=json"]).contains(r#""decision":"bootstrap""#));

    let data = agent.dir.0.join("data").display().to_string();
    let exec = [
        "--timeout=30s",
        "--attest",
        &data,
        "--",
        "echo",
        "{{ decision }}",
    ];
    assert_eq!(succeeds(&["exec"], &exec), "bootstrap\n");

    succeeds(&["bootstrap", "complete"], &[]);
    assert_eq!(
        succeeds(&["health"], &["--for=vote"]),
        "the local server is a voter\n"
    );
}

fn serve_as_first_release(mut stream: TcpStream, upstream: &str) {
    let mut reader = BufReader::new(&stream);
    let head: Vec<String> = reader
        .by_ref()
        .lines()
        .map_while(Result::ok)
        .take_while(|line| !line.is_empty())
        .collect();
    let Some(line) = head.first() else { return };
    let length = head
        .iter()
        .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = String::new();
    reader
        .take(length.unwrap_or(0))
        .read_to_string(&mut body)
        .unwrap();
    let (status, body) = match rejection(line.split(' ').nth(1).unwrap(), &body) {
        Some(detail) => (
            400,
            json!({"type": "about:blank", "title": "Bad Request", "status": 400, "detail": detail}),
        ),
        None => {
            // That release recorded nothing on a read.
            let line = line
                .replace("/v1/bootstrap?", "/v1/bootstrap?look=true&")
                .replace("/v1/bootstrap ", "/v1/bootstrap?look=true ");
            let head = format!("{line}\r\nHost: localhost\r\nContent-Type: application/json\r\n");
            let response =
                process::request(&mut TcpStream::connect(upstream).unwrap(), &head, &body);
            let mut body = response.json();
            for (object, name) in MISSING {
                body.pointer_mut(object)
                    .and_then(Value::as_object_mut)
                    .map(|fields| fields.remove(name));
            }
            (response.status(), body)
        }
    };
    let body = body.to_string();
    // The client may have given up a long poll.
    write!(
        stream,
        "HTTP/1.1 {status} -\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    )
    .ok();
}

/// The first release's error for a request that it did not understand.
fn rejection(target: &str, body: &str) -> Option<String> {
    let (route, query) = target.split_once('?').unwrap_or((target, ""));
    if route == "/v1/bootstrap" {
        let mut keys = query
            .split('&')
            .filter_map(|pair| Some(pair.split_once('=')?.0));
        let key = keys.find(|key| !["index", "wait"].contains(key))?;
        return Some(format!(
            "unknown query key `{key}`: known here: index, wait"
        ));
    }
    let (_, known) = FIELDS.iter().find(|(path, _)| *path == route)?;
    let body: Value = serde_json::from_str(body).unwrap();
    let field = body
        .as_object()?
        .keys()
        .find(|field| !known.contains(&field.as_str()))?;
    Some(format!(
        "cannot read the body: unknown field `{field}`, expected one of `{}`",
        known.join("`, `")
    ))
}
