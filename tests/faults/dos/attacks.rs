//! Implements the worst-case attacks. Each runs until its deadline and ignores the agent's requests.

use std::{
    io::{Read as _, Write as _},
    net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use rand::{Rng as _, RngExt as _, SeedableRng as _, rngs::StdRng};
use socket2::{Domain, Socket, Type};

use super::{
    envelope::EnvelopeBuilder,
    frames::{self, FakeNode},
};
use crate::support::{
    cluster::loopback,
    process::AgentProcess,
    wait::{now, poll_until},
};

/// Datagrams sent per second.
const DATAGRAMS_PER_SECOND: u64 = 20_000;
/// Number of fake nodes. Each signature costs the attacker as much as the victim.
const FAKE_NODES: usize = 400;

/// The agent under attack, and when the attack ends.
#[derive(Clone, Copy)]
pub(crate) struct AttackTarget {
    pub(crate) gossip: SocketAddr,
    pub(crate) http: SocketAddr,
    pub(crate) id: [u8; 16],
    pub(crate) epoch: u64,
    /// The gossip key, if the attackers have it.
    pub(crate) stolen: Option<[u8; 32]>,
    pub(crate) until: Instant,
}

impl AttackTarget {
    pub(crate) fn of(agent: &AgentProcess, stolen: Option<[u8; 32]>, until: Instant) -> Self {
        let myself = agent.get("/v1/self").json();
        let id: uuid::Uuid = myself["id"].as_str().unwrap().parse().unwrap();
        let gossip = myself["bound"].as_str().unwrap().parse().unwrap();
        let epoch = myself["epoch"].as_u64().unwrap();
        Self {
            gossip,
            http: agent.http,
            id: *id.as_bytes(),
            epoch,
            stolen,
            until,
        }
    }

    fn is_past_deadline(&self) -> bool {
        now() >= self.until
    }

    fn generation(&self) -> Vec<u8> {
        [&self.id[..], &(self.epoch << 16).to_be_bytes()].concat()
    }

    /// Sends a request from an address, and waits a second for its answer.
    fn request(&self, from: Ipv4Addr, envelopes: &mut EnvelopeBuilder, payload: &[u8]) {
        let Some(mut stream) = connect_from(from, self.gossip) else {
            return;
        };
        stream
            .set_write_timeout(Some(Duration::from_secs(1)))
            .unwrap();
        stream
            .set_read_timeout(Some(Duration::from_secs(1)))
            .unwrap();
        // The agent may close the connection early.
        stream.write_all(&envelopes.request(payload)).ok();
        let mut answer = vec![0; 1 << 20];
        let length = stream.read(&mut answer).unwrap_or(0);
        envelopes.record_packet_id(&answer[..length]);
    }
}

/// Opens a TCP connection from the given loopback address.
fn connect_from(host: Ipv4Addr, to: SocketAddr) -> Option<TcpStream> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(async {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind((host, 0).into()).unwrap();
        let connected = tokio::time::timeout(Duration::from_secs(1), socket.connect(to)).await;
        let stream = connected.ok()?.ok()?.into_std().unwrap();
        stream.set_nonblocking(false).unwrap();
        Some(stream)
    })
}

fn fake_nodes(
    rng: &mut StdRng,
    count: usize,
    mut addr: impl FnMut(usize) -> SocketAddr,
) -> Vec<FakeNode> {
    (0..count)
        .map(|number| FakeNode::new(rng, addr(number)))
        .collect()
}

fn metadata(number: usize) -> Vec<u8> {
    frames::metadata(&format!("made-up-{number}"), "127.0.0.1:1", &[])
}

/// Floods the target with datagrams: garbage, truncated ones, and every SWIM message from fake nodes that claim a third
/// party's address.
pub(crate) fn datagrams(target: AttackTarget, third: SocketAddr, sent: &AtomicU64) {
    let mut rng = StdRng::seed_from_u64(1);
    let mut envelopes = EnvelopeBuilder::new(&mut rng, target.stolen);
    let host = loopback();
    let socket = UdpSocket::bind((host, 0)).unwrap();
    let fakes = fake_nodes(&mut rng, FAKE_NODES, |_| third);
    if target.stolen.is_some() {
        introduce(target, host, &mut envelopes, &fakes);
    }
    let dst = target.generation();
    let mut kinds: Vec<Vec<u8>> = Vec::new();
    for (number, fake) in fakes.iter().enumerate() {
        let (src, rumour) = (fake.peer(), fake.rumour(1, &metadata(number)));
        let other = fakes[(number + 1) % FAKE_NODES].peer();
        kinds.push(frames::swim(&src, &dst, 1, &[7], &[], &[rumour]));
        for (tag, rest) in [(1, vec![8]), (7, vec![]), (9, vec![]), (11, vec![])] {
            kinds.push(frames::swim(&src, &dst, tag, &rest, &[], &[]));
        }
        for tag in 3..=6 {
            kinds.push(frames::swim(
                &src,
                &dst,
                tag,
                &[&[9], &other[..]].concat(),
                &[],
                &[],
            ));
        }
        let accused = frames::member(&frames::peer(&dst, target.gossip), 3, 2);
        kinds.push(frames::swim(&src, &dst, 9, &[], &[accused], &[]));
    }
    let whole = kinds.len();
    for at in 0..whole {
        let mut torn = kinds[at].clone();
        torn.truncate(rng.random_range(0..torn.len()));
        kinds.push(torn);
    }
    for _ in 0..whole {
        let mut rubbish = vec![0; rng.random_range(0..1_400)];
        rng.fill_bytes(&mut rubbish);
        kinds.push(rubbish);
    }
    let begin = now();
    for (number, payload) in (0_u64..).zip(kinds.iter().cycle()) {
        if number.is_multiple_of(64) {
            while begin.elapsed().as_secs_f64() * (DATAGRAMS_PER_SECOND as f64) < number as f64 {
                // Nothing unparks this thread; the pause gives the agents CPU time.
                thread::park_timeout(Duration::from_millis(1));
            }
            // The signatures and the introduction can take most of a short attack, which must still send every kind.
            if target.is_past_deadline() && number >= kinds.len() as u64 {
                return;
            }
        }
        let datagram = envelopes.datagram(payload);
        if socket.send_to(&datagram, target.gossip).is_ok() {
            sent.fetch_add(datagram.len() as u64, Ordering::Relaxed);
        }
    }
}

/// Joins the fake nodes to the cluster, because with a gossip key only members' messages are accepted.
fn introduce(
    target: AttackTarget,
    host: Ipv4Addr,
    envelopes: &mut EnvelopeBuilder,
    fakes: &[FakeNode],
) {
    let members: Vec<u8> = fakes
        .iter()
        .flat_map(|fake| frames::member(&fake.peer(), 0, 0))
        .collect();
    let records: Vec<_> = fakes
        .iter()
        .enumerate()
        .map(|(number, one)| one.record(1, &metadata(number)))
        .collect();
    let state = frames::variant(
        0,
        &[frames::state(&fakes[0].peer(), &members, &[], &records)],
    );
    // The first request is answered with a challenge.
    (0..2).for_each(|_| target.request(host, envelopes, &state));
}

/// Sends well-formed, maximum-size frames: unproven generations, forged and valid leave messages, member records,
/// endless requests, and many empty lists.
pub(crate) fn frames(target: AttackTarget) {
    let mut rng = StdRng::seed_from_u64(2);
    let mut envelopes = EnvelopeBuilder::new(&mut rng, target.stolen);
    let hosts = [loopback(), loopback(), loopback()];
    let nowhere: SocketAddr = ([127, 0, 0, 1], 9).into();
    let fakes = fake_nodes(&mut rng, FAKE_NODES, |number| {
        (
            [
                127,
                200,
                u8::try_from(number / 250).unwrap(),
                u8::try_from(1 + number % 250).unwrap(),
            ],
            7,
        )
            .into()
    });
    let sender = FakeNode::new(&mut rng, nowhere);
    let me = sender.peer();
    let own = sender.record(1, &metadata(0));
    let ids = |rng: &mut StdRng, count: usize| -> Vec<u8> {
        let generation = |rng: &mut StdRng| {
            [&rng.random::<[u8; 16]>()[..], &(5_u64 << 16).to_be_bytes()].concat()
        };
        (0..count)
            .flat_map(|_| frames::member(&frames::peer(&generation(rng), nowhere), 0, 0))
            .collect()
    };
    let records: Vec<_> = fakes
        .iter()
        .enumerate()
        .map(|(number, fake)| fake.record(1, &metadata(number)))
        .collect();
    let members: Vec<u8> = fakes
        .iter()
        .flat_map(|fake| frames::member(&fake.peer(), 0, 0))
        .collect();
    let leave_messages = |is_right: bool| -> Vec<u8> {
        fakes
            .iter()
            .flat_map(|one| one.leave_message(is_right))
            .collect()
    };
    let (right, forged) = (leave_messages(true), leave_messages(false).repeat(100));
    let state = |members: &[u8], left: &[u8], records: &[Vec<u8>]| {
        frames::state(
            &me,
            members,
            left,
            &[std::slice::from_ref(&own), records].concat(),
        )
    };
    let later: Vec<_> = fakes
        .iter()
        .map(|fake| fake.record(2, &metadata(9)))
        .collect();
    let mine = frames::member(
        &frames::peer(&[&target.id[..], &[0; 8]].concat(), nowhere),
        0,
        0,
    );
    let requests = frames::bytes(&vec![7; 7 << 20]);
    let few = |all: &[u8], each: usize| all[..4 * each].to_vec();
    let (member, leave) = (members.len() / FAKE_NODES, right.len() / FAKE_NODES);
    let some = few(&members, member);
    let payloads = [
        // Short frames are also useful as fuzzer inputs.
        frames::variant(0, &[state(&some, &few(&right, leave), &records[..4])]),
        frames::variant(0, &[state(&some, &few(&forged, leave), &later[..4])]),
        frames::variant(1, &[frames::number(0, 7)]),
        frames::variant(2, &[frames::bytes(&[0; 96]), frames::bytes(&[0x80; 64])]),
        frames::variant(3, &[frames::bytes(&some)]),
        frames::variant(
            4,
            &[state(&some, &[], &records[..4]), frames::bytes(&[7; 64])],
        ),
        frames::variant(0, &[state(&ids(&mut rng, 20_000), &[], &[])]),
        frames::variant(0, &[state(&ids(&mut rng, 200_000), &[], &[])]),
        frames::variant(0, &[state(&members, &right, &records)]),
        frames::variant(0, &[state(&members, &forged, &later)]),
        frames::variant(0, &[state(&mine.repeat(1_000), &[], &[])]),
        frames::variant(4, &[state(&[], &[], &[]), requests]),
        frames::variant(3, &[frames::bytes(&vec![0; 7 << 20])]),
        frames::variant(
            2,
            &[frames::bytes(&[0; 96]), frames::bytes(&vec![0x80; 7 << 20])],
        ),
        [
            frames::number(4, 2),
            frames::number(0, 0),
            frames::number(4, 7 << 20),
            vec![0x80; 7 << 20],
        ]
        .concat(),
        vec![0x9f; 1 << 20],
        vec![0; 64],
    ];
    for (number, payload) in payloads.iter().cycle().enumerate() {
        if target.is_past_deadline() {
            return;
        }
        target.request(hosts[number % hosts.len()], &mut envelopes, payload);
    }
}

/// Sends bootstrap state with as many signatures as fit in a message. Verifying one costs more than the rest of the
/// frame.
pub(crate) fn send_signed_state(target: AttackTarget) {
    let mut rng = StdRng::seed_from_u64(8);
    let mut envelopes = EnvelopeBuilder::new(&mut rng, target.stolen);
    let sender = FakeNode::new(&mut rng, ([127, 0, 0, 1], 9).into());
    let request = sender.bootstrap_request(target.id);
    let host = loopback();
    while !target.is_past_deadline() {
        target.request(host, &mut envelopes, &request);
    }
}

/// Opens connections that announce a maximum-size frame and then stall, at its start or just before its end.
pub(crate) fn half_open(target: AttackTarget) {
    let hosts: Vec<_> = (0..6).map(|_| loopback()).collect();
    let piece = vec![0xc7; 64 << 10];
    while !target.is_past_deadline() {
        let mut streams = Vec::new();
        for (number, host) in hosts.iter().cycle().take(120).enumerate() {
            let Some(mut stream) = connect_from(*host, target.gossip) else {
                continue;
            };
            stream
                .set_write_timeout(Some(Duration::from_millis(50)))
                .unwrap();
            // The agent may close at any moment.
            stream.write_all(&(8_u32 << 20).to_be_bytes()).ok();
            let pieces = if number % 3 == 0 { 100 } else { 0 };
            (0..pieces).try_for_each(|_| stream.write_all(&piece)).ok();
            streams.push(stream);
            if target.is_past_deadline() {
                return;
            }
        }
    }
}

/// Acts as a dialled peer that replies with a maximum-size response, slowly, or with a list of empty entries.
pub(crate) fn serve_malicious_replies(target: AttackTarget) {
    let listeners: Vec<_> = (0..12)
        .map(|_| TcpListener::bind((loopback(), 7946)).unwrap())
        .collect();
    let addrs: Vec<_> = listeners
        .iter()
        .map(|listener| listener.local_addr().unwrap().to_string())
        .collect();
    let nothings = [
        frames::number(4, 2),
        frames::number(0, 4),
        frames::number(4, 1),
        frames::number(4, 7 << 20),
        vec![0x40; 7 << 20],
    ];
    let nothings = Arc::new(nothings.concat());
    for (number, listener) in listeners.into_iter().enumerate() {
        let nothings = nothings.clone();
        let mut envelopes =
            EnvelopeBuilder::new(&mut StdRng::seed_from_u64(number as u64), target.stolen);
        // The threads end with the process, since a connection may arrive at any time.
        thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                stream
                    .set_write_timeout(Some(Duration::from_secs(2)))
                    .unwrap();
                stream
                    .set_read_timeout(Some(Duration::from_secs(2)))
                    .unwrap();
                let mut begin = [0; 64];
                stream.read_exact(&mut begin).ok();
                let answer = envelopes.reply(&nothings, &begin[4..]);
                stream.write_all(&answer[..answer.len() - number % 2]).ok();
            }
        });
    }
    while !target.is_past_deadline() {
        post(
            target.http,
            "/v1/join",
            &format!("{{\"addrs\":[\"{}\"]}}", addrs.join("\",\"")),
        );
    }
}

/// Returns a listener whose queue is full after one connection. Later attempts hang, as if the address had no host.
fn silent_listener(host: Ipv4Addr) -> TcpListener {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.bind(&SocketAddr::from((host, 0)).into()).unwrap();
    socket.listen(0).unwrap();
    socket.into()
}

/// Sends many valid API requests to join addresses that never answer: twice as many as an agent may dial at once.
pub(crate) fn joins(target: AttackTarget) {
    let listeners: Vec<_> = (1..=128)
        .map(|host| silent_listener(Ipv4Addr::new(127, 0, 2, host)))
        .collect();
    let mut silent_addrs = listeners
        .iter()
        .map(|listener| listener.local_addr().unwrap().to_string())
        .cycle();

    while !target.is_past_deadline() {
        let addrs: Vec<_> = silent_addrs.by_ref().take(64).collect();
        post(
            target.http,
            "/v1/join",
            &format!("{{\"addrs\":[\"{}\"]}}", addrs.join("\",\"")),
        );
    }
}

/// Runs API clients that request the largest responses and never read them, and clients that never finish their
/// request.
pub(crate) fn slow_readers(target: AttackTarget) {
    while !target.is_past_deadline() {
        let mut clients = Vec::new();
        for number in 0..200 {
            let Ok(mut client) = TcpStream::connect(target.http) else {
                continue;
            };
            let paths = [
                "/v1/members",
                "/v1/members?role=server",
                "/v1/events",
                "/v1/bootstrap",
                "/openapi.json",
            ];
            let head = format!(
                "GET {} HTTP/1.1\r\nHost: localhost\r\n",
                paths[number % paths.len()]
            );
            let end = if number % 4 == 0 { "" } else { "\r\n" };
            client.write_all(format!("{head}{end}").as_bytes()).ok();
            clients.push(client);
        }
        let begin = now();
        poll_until(Duration::from_secs(60), || {
            let is_over = target.is_past_deadline() || begin.elapsed() > Duration::from_secs(2);
            is_over
                .then_some(())
                .ok_or_else(|| "the clients are still connected".to_owned())
        });
    }
}

/// Sends a request and does not wait for its answer.
fn post(http: SocketAddr, path: &str, body: &str) {
    let Ok(mut stream) = TcpStream::connect(http) else {
        return;
    };
    let length = body.len();
    let head = format!(
        "POST {path} HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: {length}\r\n\r\n"
    );
    stream
        .set_read_timeout(Some(Duration::from_millis(20)))
        .unwrap();
    if stream.write_all(format!("{head}{body}").as_bytes()).is_ok() {
        // Give the request time to arrive; the response is ignored.
        stream.peek(&mut [0; 64]).ok();
    }
}
