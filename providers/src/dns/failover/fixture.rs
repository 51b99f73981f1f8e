//! Provides simulated name servers on loopback, each with one fixed behaviour over UDP and TCP.

use std::{collections::BTreeSet, io, net::SocketAddr, time::Duration};

use futures_util::{StreamExt, stream::FuturesUnordered};
use hickory_resolver::proto::{
    op::{Message, MessageType, ResponseCode},
    rr::{
        Name, RData, Record, RecordType,
        rdata::{A, SOA},
    },
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpSocket, TcpStream, UdpSocket},
    sync::watch,
    task::JoinSet,
    time::sleep,
};

use crate::dns::single_query::Transport;

/// The TTL of all address records: one week.
pub(super) const LONG_TTL: u32 = 604_800;

/// The behaviour of a simulated name server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Behaviour {
    Good,
    /// Answers correctly after this many milliseconds.
    DelayMs(u64),
    /// Drops this many datagrams, and answers correctly from then on.
    LoseDatagrams(usize),
    Code(ResponseCode),
    /// Returns this code without repeating the question.
    WithoutQuestion(ResponseCode),
    /// Returns REFUSED without the question, and with the id of another query.
    RefusalWithWrongId,
    /// Answers a question that was not asked.
    WrongQuestion,
    /// Returns a response that ends in the middle of a record.
    Malformed,
    NoData,
    /// Returns an empty response with recursion available, as dnsmasq does.
    NoDataWithoutSoa,
    /// Returns an empty response without an error, authority records or recursion.
    Lame,
    Silent,
    Closed,
    /// Truncates its UDP response, and refuses TCP connections.
    TruncatedWithoutTcp,
    /// Truncates its UDP response, and answers in full over TCP.
    TruncatedOverUdp,
    /// Truncates its UDP response in the middle of a record, and answers in full over TCP.
    CutOverUdp,
    /// Returns more records than the advertised UDP payload size allows.
    Oversized,
    /// Answers correctly, and adds a record for another name.
    Unrelated,
    /// Answers plain queries correctly, but returns this code for EDNS queries.
    EdnsCode(ResponseCode),
    /// Answers plain queries correctly, but ignores EDNS queries.
    EdnsSilent,
}

/// A query that a server received. Retransmissions of a query compare equal.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Received {
    id: u16,
    pub(super) name: Name,
    pub(super) has_edns: bool,
}

/// A running server, which stops when dropped.
pub(super) struct NameServer {
    pub(super) addr: SocketAddr,
    received: watch::Receiver<BTreeSet<Received>>,
    _tasks: JoinSet<()>,
}

impl NameServer {
    /// Starts a server on a port that is free for both UDP and TCP.
    pub(super) fn start(behaviour: Behaviour) -> Self {
        let (tcp, udp) = loop {
            let tcp = TcpSocket::new_v4().unwrap();
            tcp.bind(([127, 0, 0, 1], 0).into()).unwrap();
            if let Ok(udp) = std::net::UdpSocket::bind(tcp.local_addr().unwrap()) {
                break (tcp, udp);
            }
        };
        let addr = udp.local_addr().unwrap();
        if behaviour == Behaviour::Closed {
            // The socket keeps the port reserved, but the kernel rejects datagrams from all other senders.
            udp.connect(addr).unwrap();
        }
        udp.set_nonblocking(true).unwrap();
        let (log, received) = watch::channel(BTreeSet::new());
        let responder = Responder { behaviour, log };
        let mut tasks = JoinSet::new();
        tasks.spawn(
            responder
                .clone()
                .serve_udp(UdpSocket::from_std(udp).unwrap()),
        );
        if matches!(
            behaviour,
            Behaviour::Closed | Behaviour::TruncatedWithoutTcp
        ) {
            tasks.spawn(async move {
                let _reserved = tcp;
                std::future::pending().await
            });
        } else {
            let listener = tcp.listen(16).unwrap();
            tasks.spawn(async move {
                while let Ok((stream, _)) = listener.accept().await {
                    let _closed = responder.serve_tcp(stream).await;
                }
            });
        }
        Self {
            addr,
            received,
            _tasks: tasks,
        }
    }

    /// Returns the distinct queries received so far.
    pub(super) fn queries(&self) -> BTreeSet<Received> {
        self.received.borrow().clone()
    }
}

#[derive(Clone)]
struct Responder {
    behaviour: Behaviour,
    log: watch::Sender<BTreeSet<Received>>,
}

impl Responder {
    async fn serve_udp(self, socket: UdpSocket) {
        let mut to_lose = if let Behaviour::LoseDatagrams(count) = self.behaviour {
            count
        } else {
            0
        };
        let delay = Duration::from_millis(if let Behaviour::DelayMs(ms) = self.behaviour {
            ms
        } else {
            0
        });
        let mut delayed = FuturesUnordered::new();
        let mut buffer = [0; 512];
        loop {
            tokio::select! {
                Ok((length, client)) = socket.recv_from(&mut buffer) => {
                    let response = self.respond(&buffer[..length], Transport::Udp).filter(|_| to_lose == 0);
                    to_lose = to_lose.saturating_sub(1);
                    delayed.extend(response.map(|response| async move {
                        sleep(delay).await;
                        (response, client)
                    }));
                }
                Some((response, client)) = delayed.next() => drop(socket.send_to(&response, client).await),
            }
        }
    }

    async fn serve_tcp(&self, mut stream: TcpStream) -> io::Result<()> {
        loop {
            let mut query = vec![0; stream.read_u16().await?.into()];
            stream.read_exact(&mut query).await?;
            if let Some(response) = self.respond(&query, Transport::Tcp) {
                stream
                    .write_u16(response.len().try_into().map_err(io::Error::other)?)
                    .await?;
                stream.write_all(&response).await?;
            }
        }
    }

    /// Records a query and returns the response to it, if any.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the other behaviours answer correctly"
    )]
    fn respond(&self, query: &[u8], transport: Transport) -> Option<Vec<u8>> {
        let mut message = Message::from_vec(query).ok()?;
        let (name, has_edns) = (message.queries[0].name().clone(), message.edns.is_some());
        let received = Received {
            id: message.metadata.id,
            name: name.clone(),
            has_edns,
        };
        self.log.send_modify(|log| log.extend([received]));
        let a = |name: &Name, last| {
            Record::from_rdata(name.clone(), LONG_TTL, RData::A(A::new(10, 0, 0, last)))
        };
        message.metadata.message_type = MessageType::Response;
        message.metadata.recursion_available = self.behaviour != Behaviour::Lame;
        match self.behaviour {
            Behaviour::Silent => return None,
            Behaviour::EdnsSilent if has_edns => return None,
            Behaviour::Code(code) => {
                // The upper bits of a code are carried in the EDNS record.
                message.edns.get_or_insert_default();
                message.metadata.response_code = code;
            }
            Behaviour::EdnsCode(code) if has_edns => message.metadata.response_code = code,
            Behaviour::WithoutQuestion(code) => {
                (message.queries, message.metadata.response_code) = (vec![], code)
            }
            Behaviour::RefusalWithWrongId => {
                (message.queries, message.metadata.response_code) = (vec![], ResponseCode::Refused);
                message.metadata.id ^= 1;
            }
            Behaviour::WrongQuestion => {
                message.queries[0].set_query_type(RecordType::AAAA);
                message.answers.push(a(&name, 1));
            }
            Behaviour::TruncatedWithoutTcp | Behaviour::TruncatedOverUdp
                if transport == Transport::Udp =>
            {
                message.metadata.truncation = true
            }
            Behaviour::CutOverUdp => {
                message.metadata.truncation = transport == Transport::Udp;
                message.answers.push(a(&name, 1));
            }
            Behaviour::NoData => {
                let soa = SOA::new(name.clone(), name.clone(), 1, 2, 3, 4, 5);
                message
                    .authorities
                    .push(Record::from_rdata(name, 1, RData::SOA(soa)));
            }
            Behaviour::Lame | Behaviour::NoDataWithoutSoa => {}
            Behaviour::Oversized => message.answers.extend((1..=120).map(|last| a(&name, last))),
            Behaviour::Unrelated => message
                .answers
                .extend([a(&name, 1), a(&name.base_name(), 2)]),
            _ => message.answers.push(a(&name, 1)),
        }
        let mut response = message.to_vec().ok()?;
        let is_cut = self.behaviour == Behaviour::CutOverUdp && transport == Transport::Udp;
        if is_cut || self.behaviour == Behaviour::Malformed {
            response.pop();
        }
        Some(response)
    }
}
