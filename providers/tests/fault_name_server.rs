//! Provides a name server on loopback (UDP and TCP) that simulates faults. The first label of the queried name selects
//! the fault.

use std::{
    collections::BTreeSet,
    io::{Read, Write},
    net::{Ipv6Addr, TcpListener, UdpSocket},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
};

use crate::daemon::free_port;

/// DNS record types (RFC 1035, RFC 3596, RFC 2782).
const A: u16 = 1;
const CNAME: u16 = 5;
const AAAA: u16 = 28;
const SRV: u16 = 33;

/// Length of the header in front of the question (RFC 1035, 4.1.1).
const HEADER_LEN: usize = 12;

/// Header flags of an authoritative response with recursion available. The low four bits are the response code.
const NO_ERROR: u16 = 0x8580;

/// The TC flag, which marks a response that was truncated to fit into a datagram.
const TRUNCATED: u16 = 0x0200;

/// The server's reaction to a query.
enum FaultServerReply {
    Nothing,
    Bytes(Vec<u8>),
}

/// The transport over which a query arrived.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Transport {
    Udp,
    Tcp,
}

/// The name and record type of a query.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Question {
    name: String,
    kind: u16,
}

/// A running server, which lives as long as the test.
pub(crate) struct FaultNameServer {
    /// The port, the same for UDP and TCP.
    pub(crate) port: u16,
    faults_disabled: Arc<AtomicBool>,
}

impl FaultNameServer {
    /// Starts a server that misbehaves.
    pub(crate) fn start() -> Self {
        let faults_disabled = Arc::new(AtomicBool::new(false));
        let port = free_port();
        let udp = UdpSocket::bind(("127.0.0.1", port)).unwrap();
        let tcp = TcpListener::bind(("127.0.0.1", port)).unwrap();
        let udp_faults_disabled = Arc::clone(&faults_disabled);
        thread::spawn(move || serve_udp(&udp, &udp_faults_disabled));
        thread::spawn(move || serve_tcp(&tcp));
        Self {
            port,
            faults_disabled,
        }
    }

    /// Returns a spec that queries this server for `LABELS.bad.test`.
    pub(crate) fn spec(&self, labels: &str) -> String {
        format!(
            "provider=dns resolver=127.0.0.1:{} name={labels}.bad.test",
            self.port
        )
    }

    /// Turns off the faults over UDP, so that every name resolves to an address.
    pub(crate) fn disable_faults(&self) {
        self.faults_disabled.store(true, Ordering::SeqCst);
    }
}

fn serve_udp(udp: &UdpSocket, faults_disabled: &AtomicBool) {
    let mut seen = BTreeSet::new();
    let mut buffer = [0; 1500];
    while let Ok((length, from)) = udp.recv_from(&mut buffer) {
        let query = &buffer[..length];
        let reply = if faults_disabled.load(Ordering::SeqCst) {
            correct_reply(query)
        } else {
            faulty_reply(query, &mut seen, Transport::Udp)
        };
        if let FaultServerReply::Bytes(bytes) = reply {
            let _ = udp.send_to(&bytes, from);
        }
    }
}

fn serve_tcp(tcp: &TcpListener) {
    for mut stream in tcp.incoming().map_while(Result::ok) {
        let mut length = [0; 2];
        if stream.read_exact(&mut length).is_err() {
            continue;
        }
        let mut query = vec![0; u16::from_be_bytes(length).into()];
        if stream.read_exact(&mut query).is_ok()
            && let FaultServerReply::Bytes(bytes) =
                faulty_reply(&query, &mut BTreeSet::new(), Transport::Tcp)
        {
            let length = u16::try_from(bytes.len()).unwrap().to_be_bytes();
            let _ = stream.write_all(&[length.as_slice(), &bytes].concat());
        }
    }
}

/// Responds with the fault that the name's first label selects. `seen` holds the earlier questions.
fn faulty_reply(
    query: &[u8],
    seen: &mut BTreeSet<Question>,
    transport: Transport,
) -> FaultServerReply {
    let Question { name, kind } = question(query);
    let fault = name
        .split('.')
        .next()
        .unwrap_or_default()
        .trim_start_matches('_')
        .to_owned();
    let is_first = seen.insert(Question { name, kind });
    match (fault.as_str(), kind) {
        ("drop", _) | ("aonly", AAAA) | ("half", AAAA) => FaultServerReply::Nothing,
        ("id", _) => reply(query, id(query) ^ 1, NO_ERROR, &[v4()]),
        ("garbage", _) => FaultServerReply::Bytes(vec![0xff; 40]),
        ("second", _) if is_first => FaultServerReply::Nothing,
        ("servfail", _) | ("halffail", AAAA) => reply(query, id(query), NO_ERROR | 2, &[]),
        ("nxdomain", _) => reply(query, id(query), NO_ERROR | 3, &[]),
        ("nodata", _) => reply(query, id(query), NO_ERROR, &[]),
        ("refused", _) => reply(query, id(query), NO_ERROR | 5, &[]),
        ("cut", _) if transport == Transport::Udp => {
            reply(query, id(query), NO_ERROR | TRUNCATED, &[])
        }
        ("mixed", SRV) => reply(
            query,
            id(query),
            NO_ERROR,
            &[target("good"), target("drop"), target("aonly")],
        ),
        ("mute", SRV) => reply(query, id(query), NO_ERROR, &[target("drop")]),
        ("zeroport", SRV) => reply(
            query,
            id(query),
            NO_ERROR,
            &[target_at("good", 0), target("good")],
        ),
        ("none", SRV) => reply(query, id(query), NO_ERROR, &[record(SRV, &[0; 7])]),
        ("dual", SRV) => reply(query, id(query), NO_ERROR, &[target_at("dual", 7001)]),
        ("dual", AAAA) => reply(query, id(query), NO_ERROR, &[v6()]),
        ("gone", SRV) => reply(query, id(query), NO_ERROR, &[target("nxdomain")]),
        ("foreign", A) => reply(query, id(query), NO_ERROR, &[unrelated_record(), v4()]),
        ("blocked", A) => reply(query, id(query), NO_ERROR, &[record(A, &[0, 0, 0, 0])]),
        (ttl, A) if ttl.starts_with("ttl-") => {
            let ttl: u32 = ttl.trim_start_matches("ttl-").parse().unwrap();
            let mut record = v4();
            record[6..10].copy_from_slice(&ttl.to_be_bytes());
            reply(query, id(query), NO_ERROR, &[record])
        }
        (chain, _) if chain.starts_with("chain-") && chain != "chain-0" => {
            reply(query, id(query), NO_ERROR, &[next_alias(chain)])
        }
        (_, A) => reply(query, id(query), NO_ERROR, &[v4()]),
        _ => reply(query, id(query), NO_ERROR, &[]),
    }
}

/// Responds correctly: with one address to an address query, and with one target to an SRV query.
fn correct_reply(query: &[u8]) -> FaultServerReply {
    let records = match question(query).kind {
        A => vec![v4()],
        SRV => vec![target("good")],
        _ => vec![],
    };
    reply(query, id(query), NO_ERROR, &records)
}

fn id(query: &[u8]) -> u16 {
    u16::from_be_bytes([query[0], query[1]])
}

fn question(query: &[u8]) -> Question {
    let mut labels = Vec::new();
    let mut at = HEADER_LEN;
    while query[at] != 0 {
        let end = at + 1 + usize::from(query[at]);
        labels.push(String::from_utf8_lossy(&query[at + 1..end]).into_owned());
        at = end;
    }
    Question {
        name: labels.join("."),
        kind: u16::from_be_bytes([query[at + 1], query[at + 2]]),
    }
}

fn reply(query: &[u8], id: u16, flags: u16, records: &[Vec<u8>]) -> FaultServerReply {
    let end = query
        .iter()
        .skip(HEADER_LEN)
        .position(|byte| *byte == 0)
        .unwrap()
        + HEADER_LEN
        + 5;
    let count = u16::try_from(records.len()).unwrap();
    let header = [id, flags, 1, count, 0, 0].map(u16::to_be_bytes).concat();
    FaultServerReply::Bytes([&header[..], &query[HEADER_LEN..end], &records.concat()].concat())
}

fn v4() -> Vec<u8> {
    record(A, &[10, 9, 0, 1])
}

fn v6() -> Vec<u8> {
    record(AAAA, &Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 1).octets())
}

/// Returns an address record for a name that was not queried (the root).
fn unrelated_record() -> Vec<u8> {
    [&[0], &v4()[2..]].concat()
}

/// Returns a record for the queried name, with a TTL of 7 s.
fn record(kind: u16, data: &[u8]) -> Vec<u8> {
    let length = u16::try_from(data.len()).unwrap();
    [
        &[0xc0, 12],
        &kind.to_be_bytes()[..],
        &[0, 1, 0, 0, 0, 7],
        &length.to_be_bytes(),
        data,
    ]
    .concat()
}

/// Returns an SRV record for `LABEL.bad.test` at port 7946.
fn target(label: &str) -> Vec<u8> {
    target_at(label, 7946)
}

/// Returns an SRV record for `LABEL.bad.test` at `port`.
fn target_at(label: &str, port: u16) -> Vec<u8> {
    let mut data = [0, 0, port].map(u16::to_be_bytes).concat();
    data.extend(encode_name(label));
    record(SRV, &data)
}

/// Returns a CNAME record that leads from `chain-N` to the name with the next lower number.
fn next_alias(label: &str) -> Vec<u8> {
    let number: u8 = label.trim_start_matches("chain-").parse().unwrap();
    record(CNAME, &encode_name(&format!("chain-{}", number - 1)))
}

/// Returns `LABEL.bad.test` in wire format.
fn encode_name(label: &str) -> Vec<u8> {
    let mut data = Vec::new();
    for label in [label, "bad", "test"] {
        data.push(u8::try_from(label.len()).unwrap());
        data.extend(label.bytes());
    }
    data.push(0);
    data
}
