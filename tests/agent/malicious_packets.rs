//! Sends malicious and corrupt packets to a running cluster: no member may be declared failed, no agent may exit, and
//! memory must stay bounded.

use std::{
    io::{ErrorKind, Read as _, Write as _},
    net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream, UdpSocket},
    time::Duration,
};

use chronik_core::wire;
use rand::{Rng as _, RngExt as _, SeedableRng as _, rngs::StdRng};

use crate::{
    faults::dos::peak_memory_kb,
    support::{
        cluster::{addrs, all_list_members, ever_logged_status, loopback, start, start_trio},
        process::{AgentProcess, STEP_TIMEOUT},
        wait::{now, poll_until},
    },
};

const ALL_ALIVE: [(&str, &str); 3] = [("a", "alive"), ("b", "alive"), ("c", "alive")];
const DATAGRAMS: u32 = 100_000;
/// Limit on resident memory without the debug build's code. Ten thousand seeds need the most, about 40 MB.
const MAX_RSS_MB: u64 = 80;
/// Time after which the agent closes any TCP connection from a peer.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) fn rss_mb(agent: &AgentProcess) -> u64 {
    peak_memory_kb(agent.pid()) / 1024
}

/// Checks the agent's peak resident memory against its limit.
#[track_caller]
pub(crate) fn check_peak_memory(agent: &AgentProcess) {
    let peak = rss_mb(agent);
    assert!(peak < MAX_RSS_MB, "{peak} MB of resident memory");
}

fn refused_packet_count(agent: &AgentProcess) -> u64 {
    agent.get("/v1/info").json()["counters"]["refused"]
        .as_u64()
        .unwrap()
}

pub(crate) fn gossip_addr(agent: &AgentProcess) -> SocketAddr {
    agent.get("/v1/self").json()["bound"]
        .as_str()
        .unwrap()
        .parse()
        .unwrap()
}

/// Asserts that no agent ever declared a member failed. Refuted suspicions are allowed, since they occur on a busy
/// machine.
pub(crate) fn assert_none_declared_failed(agents: &[&AgentProcess]) {
    for agent in agents {
        for name in ["a", "b", "c"] {
            assert!(
                !ever_logged_status(agent, name, "failed"),
                "{}",
                agent.log()
            );
        }
    }
    poll_until(STEP_TIMEOUT, || {
        all_list_members(agents.iter().copied(), &ALL_ALIVE)
    });
}

/// Forwards TCP connections in both directions indefinitely, so that a TCP probe of the tap's address reaches the agent
/// behind it.
fn forward_streams(tap: TcpListener, to: SocketAddr) {
    let pass = |mut from: TcpStream, mut to: TcpStream| {
        std::thread::spawn(move || {
            // If one end closes, both are closed.
            std::io::copy(&mut from, &mut to).ok();
            to.shutdown(Shutdown::Write).ok();
        })
    };
    for near in tap.incoming().flatten() {
        if let Ok(far) = TcpStream::connect(to) {
            pass(near.try_clone().unwrap(), far.try_clone().unwrap());
            pass(far, near);
        }
    }
}

/// Starts three agents, the first of which advertises the address of a forwarding tap. Also returns the datagrams
/// captured so far.
pub(crate) fn tapped_trio(more: &[&str]) -> ([AgentProcess; 3], Vec<Vec<u8>>) {
    let (addrs, seeds) = addrs(3);
    let tap = UdpSocket::bind((loopback(), 7946)).unwrap();
    let streams = TcpListener::bind(tap.local_addr().unwrap()).unwrap();
    let tap_addr = tap.local_addr().unwrap().to_string();
    let flags = [&["--join", &seeds, "--bootstrap-expect", "3"], more].concat();
    let a = start(
        "a",
        &addrs[0],
        &[&flags[..], &["--advertise", &tap_addr]].concat(),
    );
    let b = start("b", &addrs[1], &flags);
    let c = start("c", &addrs[2], &flags);
    let to = gossip_addr(&a);
    // The forwarding threads end with the test process.
    std::thread::spawn(move || forward_streams(streams, to));
    tap.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
    let mut packets = Vec::new();
    let mut buffer = [0; 2048];
    while packets.len() < 60 || all_list_members([&a, &b, &c], &ALL_ALIVE).is_err() {
        let (length, _) = tap.recv_from(&mut buffer).unwrap();
        tap.send_to(&buffer[..length], to).unwrap();
        packets.push(buffer[..length].to_vec());
    }
    std::thread::spawn(move || {
        while let Ok((length, _)) = tap.recv_from(&mut buffer) {
            tap.send_to(&buffer[..length], to).ok();
        }
    });
    ([a, b, c], packets)
}

/// Returns a random datagram such as a hostile or faulty network might deliver.
pub(crate) fn datagram(rng: &mut StdRng, packets: &[Vec<u8>]) -> Vec<u8> {
    let mut real = packets[rng.random_range(0..packets.len())].clone();
    match rng.random_range(0..5) {
        0 => {
            let mut random = vec![0; rng.random_range(0..1500)];
            rng.fill_bytes(&mut random);
            return random;
        }
        // A valid envelope with a garbage payload.
        1 => {
            rng.fill_bytes(&mut real);
            let ours = "chronik".parse().unwrap();
            return wire::seal(&ours, wire::Kind::Swim, &real).to_vec();
        }
        2 => real.truncate(rng.random_range(0..real.len())),
        3 => {
            for _ in 0..rng.random_range(1..4) {
                let at = rng.random_range(0..real.len());
                real[at] ^= 1 << rng.random_range(0..8);
            }
        }
        // The cluster name starts at the fifth byte and is followed by a checksum.
        _ => {
            let other = "chronic".parse().unwrap();
            return wire::seal(&other, wire::Kind::Swim, &real[4 + 7 + 4..]).to_vec();
        }
    }
    real
}

/// The datagrams are random bytes, or captured gossip that is truncated, corrupted or labelled for another cluster.
#[test]
fn hundred_thousand_malicious_datagrams_have_no_effect() {
    let seed = 20_261_122;
    println!("seed {seed}");
    let mut rng = StdRng::seed_from_u64(seed);
    // `captured` holds real datagrams that were sent to `a` while the cluster formed.
    let ([a, b, c], captured) = tapped_trio(&[]);
    let refused_before = refused_packet_count(&a);
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let targets = [&a, &b, &c].map(gossip_addr);

    let begin = now();
    for n in 0..DATAGRAMS {
        let malicious = datagram(&mut rng, &captured);
        let target = targets[n as usize % targets.len()];
        socket.send_to(&malicious, target).unwrap();
        // The kernel drops datagrams that arrive faster than the agents read them, so an occasional request paces the
        // sender.
        if n % 300 == 0 {
            assert_eq!(a.get("/livez").status(), 200, "after datagram {n}");
        }
    }
    println!("{DATAGRAMS} datagrams sent in {:?}", begin.elapsed());

    poll_until(STEP_TIMEOUT, || all_list_members([&a, &b, &c], &ALL_ALIVE));

    // The kernel may drop some datagrams, but `a` must have received and refused most of its share.
    let sent_to_a = u64::from(DATAGRAMS) / 3;
    let (refused, _) = poll_until(STEP_TIMEOUT, || {
        let refused = refused_packet_count(&a) - refused_before;
        if refused > sent_to_a / 2 {
            Ok(refused)
        } else {
            Err(format!("{refused} refused"))
        }
    });
    println!("refused by the first: {refused} of {sent_to_a}");

    for agent in [&a, &b, &c] {
        println!("peak of resident memory: {} MB", rss_mb(agent));
        check_peak_memory(agent);
    }
    assert_none_declared_failed(&[&a, &b, &c]);
}

#[test]
fn api_responds_during_datagram_flood() {
    let [flooded, b, c] = start_trio(&[]);
    let to = gossip_addr(&flooded);
    let stop = std::sync::Arc::new(std::sync::atomic::AtomicBool::new(false));
    // Garbage in a valid envelope for this cluster is the most expensive kind: it is read completely before it is rejected.
    let garbage = wire::seal(&"chronik".parse().unwrap(), wire::Kind::Swim, &[0xC7; 1100]);
    let flood = |_| {
        let stop = stop.clone();
        let garbage = garbage.clone();
        std::thread::spawn(move || {
            let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
            while !stop.load(std::sync::atomic::Ordering::Relaxed) {
                // An error means that the kernel dropped it; the next follows at once.
                socket.send_to(&garbage, to).ok();
            }
        })
    };

    let floods: Vec<_> = (0..2).map(flood).collect();
    let datagrams_received = || {
        flooded.get("/v1/info").json()["counters"]["datagrams_in"]
            .as_u64()
            .unwrap()
    };
    let flood_has_begun = || match datagrams_received() {
        count if count > 10_000 => Ok(count),
        count => Err(format!("only {count} datagrams have arrived")),
    };
    let (before, _) = poll_until(STEP_TIMEOUT, flood_has_begun);

    // Unlike a read, a join passes through the flooded event loop. Nothing listens at port 1, so it fails at once, and
    // the API reports that with status 200.
    for attempt in 0..5 {
        let begin = now();
        let response = flooded.post("/v1/join", "{\"addrs\":[\"127.0.0.1:1\"]}");
        assert_eq!(response.status(), 200, "join {attempt}");
        let took = begin.elapsed();
        println!("a join was answered in {took:?}");
    }

    // The flood must still have been arriving during the joins.
    // The counters are published once a second.
    let flood_continues = || match datagrams_received() {
        count if count > before => Ok(count),
        count => Err(format!("only {count} datagrams have arrived")),
    };
    let (after, _) = poll_until(STEP_TIMEOUT, flood_continues);

    stop.store(true, std::sync::atomic::Ordering::Relaxed);
    floods.into_iter().for_each(|flood| flood.join().unwrap());
    println!("{} datagrams meanwhile", after - before);
    assert_none_declared_failed(&[&flooded, &b, &c]);
}

/// Opens a TCP connection from the given loopback address.
fn connect_from(host: Ipv4Addr, to: SocketAddr) -> TcpStream {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .build()
        .unwrap();
    runtime.block_on(async {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind((host, 0).into()).unwrap();
        let stream = socket.connect(to).await.unwrap().into_std().unwrap();
        stream.set_nonblocking(false).unwrap();
        stream
    })
}

/// Returns true if the peer has closed the connection, and false if it has sent nothing.
fn is_closed(stream: &mut TcpStream) -> bool {
    let mut answer = [0; 64];
    stream
        .set_read_timeout(Some(Duration::from_millis(1)))
        .unwrap();
    match stream.read(&mut answer) {
        Ok(0) => true,
        Ok(_) => panic!("the agent responded to an untrusted peer: {answer:?}"),
        Err(error) => !matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut),
    }
}

#[test]
fn invalid_frame_closes_the_connection_and_is_counted() {
    let seed = 20_261_123;
    println!("seed {seed}");
    let mut rng = StdRng::seed_from_u64(seed);
    let [a, _b, _c] = start_trio(&["--log-level", "info,chronik_agent=debug"]);
    let to = gossip_addr(&a);
    let refused_before = refused_packet_count(&a);

    // A frame starts with its length, which is at most 8 MiB. An invalid frame closes the connection at once.
    let mut random = vec![0; 4096];
    rng.fill_bytes(&mut random);
    let mut framed_garbage = 100_u32.to_be_bytes().to_vec();
    framed_garbage.extend(&random[..100]);
    let nine_mib_length = (9_u32 << 20).to_be_bytes();
    let zero_length = 0_u32.to_be_bytes();
    let payloads: [&[u8]; 6] = [
        b"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
        &u32::MAX.to_be_bytes(),
        &nine_mib_length,
        &random,
        &framed_garbage,
        &zero_length,
    ];

    for payload in payloads {
        let mut stream = TcpStream::connect(to).unwrap();
        stream.write_all(payload).unwrap();
        let has_closed = || {
            is_closed(&mut stream)
                .then_some(())
                .ok_or_else(|| format!("open after {payload:?}"))
        };
        poll_until(EXCHANGE_TIMEOUT / 2, has_closed);
    }

    // The counters are published once a second.
    let counted = || match refused_packet_count(&a) - refused_before {
        count if count == payloads.len() as u64 => Ok(()),
        count => Err(format!("{count} of {} refused", payloads.len())),
    };
    poll_until(STEP_TIMEOUT, counted);

    check_peak_memory(&a);
}

/// Slow connections announce a frame of the maximum size, send two bytes and stay open. Without a limit for each source,
/// one host would use up all connection slots until `EXCHANGE_TIMEOUT` closes them.
#[test]
fn slow_connections_are_limited_per_source_and_time_out() {
    const GREEDY_CONNECTIONS: usize = 300;
    const OTHER_HOST_CONNECTIONS: usize = 64;
    const ACCEPTED_PER_SOURCE: usize = 24;
    const MAX_FRAME_BYTES: u32 = 8 << 20;

    let [a, mut b, c] = start_trio(&["--log-level", "info,chronik_agent=debug"]);
    let to = gossip_addr(&a);
    let open_slow = |host, count: usize| -> Vec<_> {
        (0..count)
            .map(|_| {
                let mut stream = connect_from(host, to);
                stream.write_all(&MAX_FRAME_BYTES.to_be_bytes()).unwrap();
                // A connection over the limit may already be closed.
                stream.write_all(&[0xC7, 1]).ok();
                stream
            })
            .collect()
    };

    let greedy_host = loopback();
    let other_host = loopback();
    let mut greedy = open_slow(greedy_host, GREEDY_CONNECTIONS);
    poll_until(Duration::from_secs(5), || {
        let closed = greedy
            .iter_mut()
            .map(is_closed)
            .filter(|closed| *closed)
            .count();
        if closed == GREEDY_CONNECTIONS - ACCEPTED_PER_SOURCE {
            Ok(())
        } else {
            Err(format!(
                "{closed} of {GREEDY_CONNECTIONS} streams of one host are closed"
            ))
        }
    });
    let opened = now();
    let slow: Vec<_> = greedy
        .into_iter()
        .chain(open_slow(other_host, OTHER_HOST_CONNECTIONS))
        .collect();

    // Meanwhile the cluster still detects a crash, and a rejoin, which needs a TCP connection.
    b.kill();
    let gone = [("a", "alive"), ("b", "failed"), ("c", "alive")];
    poll_until(STEP_TIMEOUT, || all_list_members([&a, &c], &gone));
    b.restart();
    poll_until(STEP_TIMEOUT, || all_list_members([&a, &b, &c], &ALL_ALIVE));
    assert!(
        opened.elapsed() < EXCHANGE_TIMEOUT,
        "the member rejoined only after the slow streams timed out"
    );

    println!(
        "peak of resident memory after {} slow streams: {} MB",
        slow.len(),
        rss_mb(&a)
    );
    check_peak_memory(&a);

    // In the end, every slow connection times out.
    for mut stream in slow {
        let has_closed = || {
            is_closed(&mut stream)
                .then_some(())
                .ok_or_else(|| "a slow stream is open".to_owned())
        };
        poll_until(Duration::from_secs(15), has_closed);
    }
}

#[test]
fn maximum_size_frames_do_not_exhaust_memory() {
    const MAX_CONNECTIONS_PER_HOST: u64 = 24;
    const SENT_MIB: u64 = 7;
    // An agent that buffered everything would exceed the memory limit.
    const { assert!(MAX_CONNECTIONS_PER_HOST * SENT_MIB > MAX_RSS_MB) };

    let [target, b, c] = start_trio(&[]);
    let to = gossip_addr(&target);

    // Each connection announces a frame of the maximum size, 8 MiB, sends most of it and stays open.
    let senders: Vec<_> = (0..MAX_CONNECTIONS_PER_HOST)
        .map(|_| {
            std::thread::spawn(move || {
                let mut stream = TcpStream::connect(to).unwrap();
                stream.write_all(&(8_u32 << 20).to_be_bytes()).unwrap();
                let mebibyte = vec![0xC7; 1 << 20];
                // The agent may close the connection first.
                (0..SENT_MIB)
                    .try_for_each(|_| stream.write_all(&mebibyte))
                    .ok();
                stream
            })
        })
        .collect();
    let streams: Vec<_> = senders
        .into_iter()
        .map(|sender| sender.join().unwrap())
        .collect();

    let peak_mb = rss_mb(&target);
    println!(
        "peak of resident memory with {} long frames: {peak_mb} MB",
        streams.len()
    );
    assert!(peak_mb < MAX_RSS_MB, "{peak_mb} MB of resident memory");
    assert_none_declared_failed(&[&target, &b, &c]);
}
