//! A stub of etcd's JSON gateway that serves responses from files, for errors that a real etcd cannot produce on
//! demand.

use std::{
    fs,
    io::{Read as _, Write as _},
    net::TcpListener,
    path::Path,
    thread,
};

use serde_json::{Value, json};

use crate::support::process::TestDir;

/// The stub's etcd cluster id, in the agents' notation.
pub(crate) const ETCD_CLUSTER_ID: &str = "2a";
const STATUS: &str = "v3-maintenance-status";
const LIST: &str = "v3-cluster-member-list";

/// A stub server on loopback. A request without a response file gets no response.
pub(crate) struct EtcdStub {
    dir: TestDir,
    pub(crate) url: String,
}

impl EtcdStub {
    pub(crate) fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (dir, url) = (
            TestDir::new(),
            format!("http://{}", listener.local_addr().unwrap()),
        );
        let place = dir.0.clone();
        // It ends with the test's process.
        thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let place = place.clone();
                thread::spawn(move || serve_request(stream, &place));
            }
        });
        Self { dir, url }
    }

    /// Returns the `--server` value that points at this stub.
    pub(crate) fn flag(&self) -> String {
        format!("etcd={}", self.url)
    }

    /// Makes the stub report members with the given addresses. The first is the stub itself, and is the leader.
    pub(crate) fn set_members(&self, index: u32, members: &[&str]) {
        let header = json!({"cluster_id": "42", "member_id": "1"});
        let listed: Vec<Value> = (1..)
            .zip(members)
            .map(|(id, addr)| json!({"ID": id.to_string(), "name": format!("m{id}"), "peerURLs": [format!("http://{addr}")]}))
            .collect();
        let status = json!({"header": header, "version": "3.4.99", "leader": "1", "raftAppliedIndex": index.to_string()});
        self.set_response(
            LIST,
            &ok(&json!({"header": header, "members": listed}).to_string()),
        );
        self.set_response(STATUS, &ok(&status.to_string()));
    }

    /// Sets the raw response to the status request.
    pub(crate) fn set_status_response(&self, response: &str) {
        self.set_response(STATUS, response);
    }

    /// Makes the stub stop responding.
    pub(crate) fn stop_responding(&self) {
        fs::remove_file(self.dir.0.join(STATUS)).unwrap();
    }

    fn set_response(&self, file: &str, response: &str) {
        // Replace the file atomically.
        let new = self.dir.file("new", response);
        fs::rename(new, self.dir.0.join(file)).unwrap();
    }
}

/// Returns a 200 response with the given body.
pub(crate) fn ok(body: &str) -> String {
    format!(
        "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    )
}

fn serve_request(mut stream: std::net::TcpStream, place: &Path) {
    let mut bytes = [0; 4096];
    let length = stream.read(&mut bytes).unwrap_or(0);
    let head = String::from_utf8_lossy(&bytes[..length]).into_owned();
    // Like an HTTP-only etcd port, close connections that start with HTTP/2 or TLS.
    if !head.starts_with("POST ") {
        return;
    }
    let path = head
        .split(' ')
        .nth(1)
        .unwrap_or("/")
        .trim_start_matches('/')
        .replace('/', "-");
    match fs::read(place.join(path)) {
        Ok(response) => _ = stream.write_all(&response),
        // Held open until the client gives up.
        Err(_) => _ = stream.read(&mut bytes),
    }
}
