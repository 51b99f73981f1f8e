//! A synthetic peer: two sockets that answer the agent as a member would, without a member table.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    io,
    net::SocketAddr,
    rc::Rc,
    time::Duration,
};

use chronik_core::{
    membership::Coordinate,
    wire::{Kind, MAX_DATAGRAM},
};
use rand::rngs::StdRng;
use socket2::{SockFilter, SockRef};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpSocket, TcpStream, UdpSocket},
    sync::Notify,
    task::spawn_local,
    time::timeout,
};

use super::messages::{
    CHECKSUM_LEN, GENERATION_LEN, KEY, PACKET_ID_LEN, PEER_LEN, SwimMessage, WirePeer, decrypt,
    item_type, message_type, read_variant, reply, request, status,
};
use crate::{
    support::wait::now,
    wire::{
        envelope::{EnvelopeBuilder, framed},
        frames,
    },
};

/// The BPF program `ret #0`, which drops every packet before the kernel can answer it.
const DROP_ALL: [SockFilter; 1] = [SockFilter::new(0x06, 0, 0, 0)];
/// A ping that has no ack by then is taken to be lost.
const ACK_TIMEOUT: Duration = Duration::from_secs(10);

/// What all peers know.
pub(crate) struct FleetView {
    pub(crate) agent: WirePeer,
    /// The generations of the peers that have fallen silent.
    pub(crate) silent: RefCell<BTreeSet<Vec<u8>>>,
}

impl FleetView {
    /// Returns true if `peer` starts with the generation of a silent peer.
    fn is_silent(&self, peer: &[u8]) -> bool {
        self.silent.borrow().contains(&peer[..GENERATION_LEN])
    }
}

pub(crate) struct SyntheticPeer {
    pub(crate) identity: WirePeer,
    view: Rc<FleetView>,
    incarnation: Cell<u16>,
    envelopes: RefCell<EnvelopeBuilder>,
    acked: Notify,
    udp: UdpSocket,
    tcp: TcpListener,
}

impl SyntheticPeer {
    /// Binds the peer's address, and serves it until the current `LocalSet` is dropped.
    pub(crate) async fn start(
        identity: WirePeer,
        view: Rc<FleetView>,
        rng: &mut StdRng,
    ) -> Rc<Self> {
        let requirement = "each peer needs a free address and two file descriptors";
        let peer = Rc::new(Self {
            identity,
            view,
            incarnation: Cell::new(0),
            envelopes: EnvelopeBuilder::new(rng, Some(KEY)).into(),
            acked: Notify::new(),
            udp: UdpSocket::bind(identity.addr()).await.expect(requirement),
            tcp: TcpListener::bind(identity.addr()).await.expect(requirement),
        });
        spawn_local(peer.clone().serve_datagrams());
        spawn_local(peer.clone().accept_connections());
        peer
    }

    /// Makes the peer's host unreachable.
    pub(crate) fn silence(&self) {
        SockRef::from(&self.udp).attach_filter(&DROP_ALL).unwrap();
        SockRef::from(&self.tcp).attach_filter(&DROP_ALL).unwrap();
        self.view
            .silent
            .borrow_mut()
            .insert(self.identity.generation().to_vec());
    }

    pub(crate) fn is_silent(&self) -> bool {
        self.view.is_silent(&self.identity.0)
    }

    /// Encodes a membership update about this peer.
    pub(crate) fn update(&self, status: u8) -> Vec<u8> {
        frames::member(&self.identity.0, self.incarnation.get(), status)
    }

    pub(crate) async fn ping(&self) {
        self.send(&self.datagram(message_type::PING, &[1], &[], &[coordinate()]))
            .await;
    }

    /// Pings the agent, and returns the time until its ack, or [`ACK_TIMEOUT`].
    pub(crate) async fn round_trip(&self) -> Duration {
        let ack = self.acked.notified();
        let sent = now();
        self.ping().await;
        timeout(ACK_TIMEOUT, ack).await.ok();
        sent.elapsed()
    }

    pub(crate) async fn gossip(&self, updates: &[Vec<u8>], items: &[Vec<u8>]) {
        self.send(&self.datagram(message_type::GOSSIP, &[], updates, items))
            .await;
    }

    pub(crate) async fn request(&self, payload: &[u8]) -> io::Result<Vec<u8>> {
        call(
            self.identity.addr(),
            self.view.agent.addr(),
            &self.envelopes,
            payload,
        )
        .await
    }

    async fn send(&self, datagram: &[u8]) {
        self.udp
            .send_to(datagram, self.view.agent.addr())
            .await
            .unwrap();
    }

    fn datagram(
        &self,
        message_type: u8,
        probe: &[u8],
        updates: &[Vec<u8>],
        items: &[Vec<u8>],
    ) -> Vec<u8> {
        let to = self.view.agent.generation();
        let mut message = frames::swim(&self.identity.0, to, message_type, probe, updates, items);
        message[PEER_LEN..][..2].copy_from_slice(&self.incarnation.get().to_be_bytes());
        self.envelopes.borrow_mut().datagram(&message)
    }

    async fn serve_datagrams(self: Rc<Self>) {
        let mut buffer = vec![0; MAX_DATAGRAM];
        loop {
            let length = self.udp.recv(&mut buffer).await.unwrap();
            let payload = decrypt(&buffer[..length], None);
            let message = SwimMessage::new(&payload, CHECKSUM_LEN);
            if message.message_type == message_type::ACK {
                self.acked.notify_waiters();
            }
            if let Some(answer) = self.answer_swim(&message) {
                self.send(&answer).await;
            }
        }
    }

    /// Answers probes, refutes a suspicion of this peer, and confirms that of a silent one.
    fn answer_swim(&self, message: &SwimMessage<'_>) -> Option<Vec<u8>> {
        for update in &message.updates {
            if update.peer == self.identity && update.status == status::SUSPECT {
                self.incarnation
                    .update(|own| own.max(update.incarnation + 1));
            }
        }

        let probe = message.probe;
        let answer = match message.message_type {
            message_type::PING => self.datagram(message_type::ACK, probe, &[], &[coordinate()]),
            message_type::PING_REQ if self.view.is_silent(&probe[1..]) => {
                let nack = vec![item_type::NACK, probe[0]];
                self.datagram(message_type::GOSSIP, &[], &[], &[nack])
            }
            message_type::PING_REQ => self.datagram(message_type::FORWARDED_ACK, probe, &[], &[]),
            _ => {
                let suspect = message.items.first()?.strip_prefix(&[item_type::CHECK])?;
                if !self.view.is_silent(suspect) {
                    return None;
                }
                let accusation =
                    [&[item_type::ACCUSED], self.identity.id(), suspect, &[0]].concat();
                self.datagram(message_type::GOSSIP, &[], &[], &[accusation])
            }
        };
        Some(answer)
    }

    async fn accept_connections(self: Rc<Self>) {
        loop {
            let (stream, _) = self.tcp.accept().await.unwrap();
            spawn_local(self.clone().serve_connection(stream));
        }
    }

    /// Answers requests until the agent closes the connection.
    async fn serve_connection(self: Rc<Self>, mut stream: TcpStream) -> io::Result<()> {
        loop {
            let frame = read_frame(&mut stream).await?;
            let payload = decrypt(&frame, None).split_off(PACKET_ID_LEN);
            let (variant, mut fields) = read_variant(&payload);

            let answer = match variant {
                request::SYNC_DIGEST => frames::variant(reply::SAME, &[]),
                request::BOOTSTRAP => frames::variant(reply::ACK, &[]),
                request::SWIM => {
                    let message = SwimMessage::new(fields.bytes().unwrap(), GENERATION_LEN);
                    let datagram = self.answer_swim(&message).as_deref().map(frames::bytes);
                    frames::variant(reply::SWIM, &[frames::list(datagram.as_slice())])
                }
                _ => frames::variant(
                    reply::STATE,
                    &[frames::state(&self.identity.0, &[], &[], &[])],
                ),
            };
            let sealed = self.envelopes.borrow_mut().reply(&answer, &frame);
            stream.write_all(&sealed).await?;

            // The average member answers as many syncs as it starts.
            if variant == request::SYNC_DIGEST {
                self.request(&payload).await?;
            }
        }
    }
}

/// Sends a request from the IP of `from`, repeats it after a challenge, and returns the reply.
pub(crate) async fn call(
    from: SocketAddr,
    to: SocketAddr,
    envelopes: &RefCell<EnvelopeBuilder>,
    payload: &[u8],
) -> io::Result<Vec<u8>> {
    let socket = TcpSocket::new_v4()?;
    socket.bind((from.ip(), 0).into())?;
    let mut stream = socket.connect(to).await?;

    loop {
        let request = envelopes.borrow_mut().request(payload);
        stream.write_all(&request).await?;

        let response = read_frame(&mut stream).await?;
        envelopes.borrow_mut().record_packet_id(&framed(&response));
        if response[2] != Kind::Challenge as u8 {
            return Ok(decrypt(&response, Some(&request[size_of::<u32>()..])));
        }
    }
}

async fn read_frame(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut frame = vec![0; stream.read_u32().await? as usize];
    stream.read_exact(&mut frame).await?;
    Ok(frame)
}

/// Encodes the network coordinate of a nearby host.
fn coordinate() -> Vec<u8> {
    let coordinate = Coordinate::new([0.0; 3], 100e-6, 0.2).unwrap();
    [&[item_type::COORDINATE][..], &coordinate.to_bytes()].concat()
}
