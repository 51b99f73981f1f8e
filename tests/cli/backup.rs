//! Tests how `backup` reaches a store. tests/conformance has the tests with real stores.

use std::{
    io::{BufRead as _, BufReader, Write as _},
    net::TcpListener,
    process::Stdio,
};

use crate::support::{
    process::{STEP_TIMEOUT, TestDir, agent_command},
    wait::poll_until,
};

const TOKEN: &str = r#"{"access_token":"secret","expires_in":3600,"expires_on":"4000000000"}"#;

#[test]
fn token_request_bypasses_the_proxy_and_the_store_request_does_not() {
    for url in [
        "gs://bucket/a?endpoint=http://127.0.0.1:1",
        "az://container/a?account=name&endpoint=http://127.0.0.1:1",
    ] {
        let home = TestDir::new();
        let [metadata, proxy] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let metadata_addr = metadata.local_addr().unwrap().to_string();
        let mut list = agent_command()
            .args(["backup", "list", "--from", url])
            .env_clear()
            .env("HOME", &home.0)
            .env(
                "HTTP_PROXY",
                format!("http://{}", proxy.local_addr().unwrap()),
            )
            .env("GCE_METADATA_HOST", &metadata_addr)
            .env("GCE_METADATA_IP", &metadata_addr)
            .env("IDENTITY_ENDPOINT", format!("http://{metadata_addr}/token"))
            .stdout(Stdio::null())
            .spawn()
            .unwrap();

        let direct = answer(&metadata, TOKEN);
        let proxied = answer(&proxy, "");
        list.kill().unwrap();
        list.wait().unwrap();

        assert!(direct.contains("/token?"), "{url}: {direct}");
        assert!(proxied.contains(" http://127.0.0.1:1/"), "{url}: {proxied}");
    }
}

/// Answers the next request with `body`, and returns the request's first line.
fn answer(listener: &TcpListener, body: &str) -> String {
    listener.set_nonblocking(true).unwrap();
    let ((mut stream, _), _) = poll_until(STEP_TIMEOUT, || {
        listener.accept().map_err(|error| error.to_string())
    });

    let lines = BufReader::new(&stream).lines().map(Result::unwrap);
    let mut head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();

    let length = body.len();
    write!(
        stream,
        "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}"
    )
    .unwrap();
    head.swap_remove(0)
}
