//! Tests the limits on HTTP clients that request too much, send too slowly or never read. Neither the agent nor its
//! other clients may be affected. Prints memory use and latency.

use std::{
    io::{BufRead as _, BufReader, ErrorKind, Read, Write},
    net::TcpStream,
    time::Duration,
};

use rustix::process::{Resource, getrlimit, setrlimit};

use crate::support::{
    memory::resident_kb,
    process::AgentProcess,
    wait::{now, poll_until},
};

/// The number of requests that are timed for one percentile.
const LATENCY_SAMPLES: usize = 200;

/// Request timeout: the agent allows 10 s each for head, body and response, and the machine may be busy.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Allowed memory growth: 1,024 request heads of 16 KiB, plus twice that for allocator overhead.
const MAX_GROWTH_KB: u64 = 48 * 1024;

fn start_with_max_open_files() -> AgentProcess {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    setrlimit(Resource::Nofile, limit).unwrap();
    AgentProcess::start(&[])
}

/// Returns the 99th percentile latency of `requests` requests, each on a new connection.
pub(crate) fn p99(agent: &AgentProcess, requests: usize) -> Duration {
    let mut took: Vec<Duration> = (0..requests)
        .map(|_| {
            let begin = now();
            assert_eq!(agent.get("/v1/members").status(), 200);
            begin.elapsed()
        })
        .collect();
    took.sort();
    took[requests * 99 / 100 - 1]
}

fn connect(agent: &AgentProcess) -> TcpStream {
    let stream = TcpStream::connect(agent.http).unwrap();
    stream.set_read_timeout(Some(REQUEST_TIMEOUT)).unwrap();
    stream
}

/// Reads until the agent closes the connection.
fn read_until_closed(stream: &mut TcpStream) -> String {
    let mut text = Vec::new();
    match stream.read_to_end(&mut text) {
        // If the agent closes the connection with unread data, the client sees a reset.
        Err(error) if error.kind() != ErrorKind::ConnectionReset => panic!("{error}"),
        _ => String::from_utf8_lossy(&text).into_owned(),
    }
}

/// A request may have 64 headers and a head of 16 KiB. Beyond that, the status is 431.
#[test]
fn request_head_size_and_header_count_are_limited() {
    let agent = start_with_max_open_files();
    let status_with_headers = |more: String| {
        let mut stream = connect(&agent);
        write!(
            stream,
            "GET /livez HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{more}\r\n"
        )
        .ok();
        read_until_closed(&mut stream)
            .split(' ')
            .nth(1)
            .unwrap_or("closed")
            .to_owned()
    };
    let headers = |count: usize| {
        (0..count)
            .map(|number| format!("x{number}: y\r\n"))
            .collect::<String>()
    };

    assert_eq!(status_with_headers(headers(60)), "200");
    assert_eq!(status_with_headers(headers(70)), "431");

    assert_eq!(
        status_with_headers(format!("x: {}\r\n", "y".repeat(12_000))),
        "200"
    );
    assert_eq!(
        status_with_headers(format!("x: {}\r\n", "y".repeat(20_000))),
        "431"
    );

    // A long URL is accepted too, as long as the head stays within its limit.
    let long_query = "x".repeat(9_000);
    assert_eq!(agent.get(&format!("/livez?{long_query}")).status(), 200);
}

/// The agent holds long polls up to its limit, and rejects the others with status 503. Those that it holds would last
/// ten minutes, so their responses show that the change woke them.
#[test]
fn thousand_long_polls_take_little_memory_and_a_change_wakes_them() {
    const POLLS: usize = 1000;
    const MAX_LONG_POLLS: usize = 512;

    let agent = start_with_max_open_files();
    let before_kb = resident_kb(agent.pid());
    let quiet_p99 = p99(&agent, LATENCY_SAMPLES);

    let index = agent
        .get("/v1/bootstrap")
        .header("x-chronik-index")
        .to_owned();
    let head = format!(
        "GET /v1/bootstrap?index={index}&wait=10m HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"
    );
    let start_poll = |_| {
        let mut poll = connect(&agent);
        poll.write_all(head.as_bytes()).unwrap();
        poll
    };
    let mut polls: Vec<_> = (0..POLLS).map(start_poll).collect();
    let busy_p99 = p99(&agent, LATENCY_SAMPLES);
    let during_kb = resident_kb(agent.pid());

    // A server's report changes the bootstrap response, which wakes the polls.
    let begin = now();
    let put = agent.put(
        "/v1/server",
        r#"{"server_id":"s1","has_state":false,"cluster_id":null}"#,
    );
    assert_eq!(put.status(), 200, "{}", put.body);
    let answers: Vec<String> = polls.iter_mut().map(read_until_closed).collect();
    let woken = begin.elapsed();

    let count = |status: &str| {
        answers
            .iter()
            .filter(|answer| answer.starts_with(&format!("HTTP/1.1 {status} ")))
            .count()
    };
    assert_eq!(count("200"), MAX_LONG_POLLS);
    assert_eq!(count("503"), POLLS - MAX_LONG_POLLS);

    eprintln!(
        "1,000 long polls: RSS {before_kb} -> {during_kb} kB, p99 {quiet_p99:?} -> {busy_p99:?}, 512 woken and read in {woken:?}"
    );
    assert!(
        during_kb < before_kb + MAX_GROWTH_KB,
        "RSS {before_kb} -> {during_kb} kB"
    );
}

/// Above 32 connections, each new one evicts the oldest. Every poll here has an outdated index, and so returns at once.
#[test]
fn evicted_connection_stays_open_only_for_long_polls() {
    const WATCHERS: usize = 100;
    const POLL: &str = "HEAD /v1/quorum?index=1 HTTP/1.1\r\nHost: localhost\r\n\r\n";

    let agent = start_with_max_open_files();
    let poll = |stream: &mut TcpStream| {
        stream.write_all(POLL.as_bytes()).unwrap();
        let lines = BufReader::new(stream).lines().map(Result::unwrap);
        let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
        assert_eq!(head.first().map(String::as_str), Some("HTTP/1.1 200 OK"));
    };

    let mut watchers = Vec::new();
    for _ in 0..WATCHERS {
        let mut stream = connect(&agent);
        poll(&mut stream);
        watchers.push(stream);
    }
    watchers.iter_mut().for_each(poll);

    // After any other request, the eviction takes effect.
    let oldest = &mut watchers[0];
    write!(oldest, "GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
    assert!(read_until_closed(oldest).starts_with("HTTP/1.1 200 "));
    // An idle timeout would have closed the others too.
    poll(&mut watchers[1]);
}

/// Three kinds of slow client open 900 + 40 + 20 connections, just below the agent's limit of 1,024.
#[test]
fn slow_clients_time_out_while_others_are_served() {
    let agent = start_with_max_open_files();
    let before_kb = resident_kb(agent.pid());
    let quiet_p99 = p99(&agent, LATENCY_SAMPLES);

    let connect_and_send = |head: &str| {
        let mut stream = connect(&agent);
        stream.write_all(head.as_bytes()).unwrap();
        stream
    };

    let head_without_end = format!("GET / HTTP/1.1\r\nx: {}", "y".repeat(15_000));
    let mut unfinished_heads: Vec<_> = (0..900)
        .map(|_| connect_and_send(&head_without_end))
        .collect();

    let one_byte_of_body = "POST /v1/join HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: 60000\r\n\r\n{";
    let mut unfinished_bodies: Vec<_> = (0..40)
        .map(|_| connect_and_send(one_byte_of_body))
        .collect();

    let mut never_reading: Vec<_> = (0..20).map(|_| connect(&agent)).collect();
    never_reading.iter_mut().for_each(fill_socket_buffers);

    // Ordinary requests are answered meanwhile.
    let busy_p99 = p99(&agent, LATENCY_SAMPLES);
    let during_kb = resident_kb(agent.pid());
    eprintln!(
        "960 slow clients: RSS {before_kb} -> {during_kb} kB, p99 {quiet_p99:?} -> {busy_p99:?}"
    );
    assert!(
        during_kb < before_kb + MAX_GROWTH_KB,
        "RSS {before_kb} -> {during_kb} kB"
    );

    // Every slow client is eventually disconnected.
    for body in &mut unfinished_bodies {
        let answer = read_until_closed(body);
        assert!(answer.starts_with("HTTP/1.1 408 "), "{answer}");
    }
    for head in &mut unfinished_heads {
        let answer = read_until_closed(head);
        assert!(!answer.starts_with("HTTP/1.1 2"), "{answer}");
    }
    for stream in &mut never_reading {
        poll_until(REQUEST_TIMEOUT, || match stream.write(b"x") {
            Err(error) if error.kind() != ErrorKind::WouldBlock => Ok(()),
            _ => Err("a client that does not read is still connected".to_owned()),
        });
    }
}

/// Sends requests without reading responses until the socket's buffers are full.
fn fill_socket_buffers(stream: &mut TcpStream) {
    stream.set_nonblocking(true).unwrap();
    let request = "GET /ui HTTP/1.1\r\nHost: localhost\r\n\r\n".repeat(100);
    let mut full = None;
    poll_until(REQUEST_TIMEOUT, || {
        loop {
            match stream.write(request.as_bytes()) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => panic!("{error}"),
                Ok(_) => full = None,
            }
        }
        // If the buffer stays full across polls, the agent has stopped reading because its responses are not read.
        let full_since = full.get_or_insert_with(now);
        (full_since.elapsed() > Duration::from_millis(30))
            .then_some(())
            .ok_or_else(|| "the socket buffers are not full yet".to_owned())
    });
}

/// Idle connections fill every slot. The agent frees a slot by closing the oldest, but only after a grace period.
#[test]
fn connections_over_limit_wait_and_are_eventually_served() {
    const MAX_CONNECTIONS: usize = 1024;
    const IDLE_CONNECTIONS: usize = MAX_CONNECTIONS + 76;
    const GRACE_PERIOD: Duration = Duration::from_secs(1);

    let agent = start_with_max_open_files();
    let before_kb = resident_kb(agent.pid());

    let before_first_connection = now();
    let mut idle: Vec<_> = (0..IDLE_CONNECTIONS).map(|_| connect(&agent)).collect();

    let over_limit = agent.get("/livez");
    let served_after = before_first_connection.elapsed();
    // Only now is it certain that the agent has accepted the idle connections.
    let during_kb = resident_kb(agent.pid());

    assert_eq!(over_limit.status(), 200);
    assert!(
        served_after >= GRACE_PERIOD,
        "served after {served_after:?}, before a slot could be free"
    );
    assert_eq!(
        read_until_closed(&mut idle[0]),
        "",
        "the oldest connection must close without a response"
    );

    eprintln!(
        "1,100 idle connections: RSS {before_kb} -> {during_kb} kB, the next was served after {served_after:?}"
    );
    assert!(
        during_kb < before_kb + MAX_GROWTH_KB,
        "RSS {before_kb} -> {during_kb} kB"
    );
}
