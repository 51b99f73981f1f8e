//! Implements the gossip TCP transport. A connection carries a request and its response, each with a four-byte length
//! prefix. If the response is a challenge or an identity, the next request follows on the same connection, because a load
//! balancer would send a new one to another agent.
//!
//! The latest connection that has stayed silent is kept open, because it may be a neighbour's.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use chronik_core::{
    gossip::{Dial, DialError, ExchangeId},
    wire::{Gate, LONG_FRAME, MAX_FRAME, PacketId},
};
use chronik_os::{
    accept_loop::{AcceptFailures, EvictionQueue},
    fd_limit,
    quota::{Quota, QuotaRejection, QuotaReservation, QuotaUsage},
};
use memmap2::MmapMut;
use socket2::SockRef;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpSocket, TcpStream},
    sync::{mpsc, oneshot, watch},
    task::{JoinSet, yield_now},
    time::timeout,
};

use crate::net::{send_errors::SendErrorLog, sockets::set_tcp_options};

/// Timeout for a whole request and response. The state of 10,000 members is under 10 MB.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for which a connection stays open for a request that follows a challenge or an identity. A peer that takes longer
/// opens a new connection.
const FOLLOW_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of requests on one connection: an identity query and the real request, each with two challenges.
const MAX_REQUESTS: usize = 6;
/// Maximum number of incoming connections. At the limit, a new one evicts the oldest that has not sent a request yet.
/// Together with outgoing connections and API clients, this stays below 256 file descriptors.
const MAX_ACCEPTED: usize = 64;
/// Maximum number of incoming connections from one source. A member needs one or two at a time, for milliseconds. One
/// address, even a NAT gateway, is thus held to less than half of the total and cannot starve the others.
const MAX_ACCEPTED_PER_SOURCE: usize = 24;
/// Divisor that limits incoming connections to a quarter of the file descriptor limit, leaving the rest for the API and
/// the state directory.
const FD_LIMIT_DIVISOR: u64 = 4;
/// Memory quota in bytes for all TCP frames being received from peers. The first few kilobytes of each frame do not
/// count. One peer may use enough for one frame of maximum size; the remainder covers the concurrent traffic of a
/// cluster of thousands.
const FRAME_QUOTA_BYTES: usize = 5 * MAX_FRAME / 4;
/// Memory quota in bytes for responses that peers have not read yet. One source may use up to one frame of maximum
/// size.
const RESPONSE_QUOTA_BYTES: usize = 5 * MAX_FRAME / 4;
/// Number of bytes at the start of each TCP frame that do not count against the memory quotas. With encryption, no more
/// than this is read from a peer that has no valid key.
const UNMETERED_BYTES: usize = LONG_FRAME;
/// Chunk size for reading and writing the rest of a frame. The task yields after each chunk, because a fast peer would
/// otherwise starve other tasks such as the API.
const CHUNK_SIZE: usize = 64 << 10;
/// Timeout for one chunk. A peer slower than 64 KB per second is disconnected, which frees its quota.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(1);

/// A received frame. A large frame gets its own memory mapping, which is returned to the system once it is handled,
/// because frames of varying sizes would fragment the heap.
#[derive(Debug)]
pub enum Frame {
    /// A frame that fits in the first read, stored on the heap.
    Short(Vec<u8>),
    /// A larger frame, stored in an anonymous memory mapping.
    Long(MmapMut),
}

impl Frame {
    /// Returns the frame's bytes, mutable so that they can be decrypted in place.
    pub fn bytes(&mut self) -> &mut [u8] {
        match self {
            Self::Short(bytes) => bytes,
            Self::Long(bytes) => bytes,
        }
    }
}

/// A request received from another agent over TCP, with the channel for its response.
#[derive(Debug)]
pub struct Request {
    /// The peer's address.
    pub from: SocketAddr,
    /// The request frame.
    pub frame: Frame,
    /// The channel for the response; dropped if there is none.
    pub reply: oneshot::Sender<TcpResponse>,
    /// The frame's memory reservation, held until the frame is handled.
    pub(crate) reservation: Option<QuotaReservation>,
}

/// A response frame, with its memory reservation, which is held until the frame is written.
#[derive(Debug)]
pub struct TcpResponse {
    frame: Bytes,
    /// True if the peer is expected to send another request on the connection.
    pub(crate) expects_follow_up: bool,
    _reservation: QuotaReservation,
}

/// The result of an outgoing TCP request.
#[derive(Debug)]
pub struct CompletedDial {
    /// The id of the request.
    pub exchange: ExchangeId,
    /// The response frame, or the reason why there is none.
    pub answer: Result<Frame, DialError>,
    /// The frame's memory reservation, held until the frame is handled.
    pub(crate) reservation: Option<QuotaReservation>,
    /// The connection, if there was a response and the request was sent with `send_request`.
    pub(crate) stream: Option<TcpStream>,
}

/// The limits on what peers may consume over TCP: quotas on connections and memory, and a check that lets only peers
/// that have a gossip key send large frames.
#[derive(Debug, Clone)]
pub struct TransportQuotas {
    gate: Arc<watch::Sender<Gate>>,
    frames: Arc<Quota>,
    responses: Arc<Quota>,
    streams: Arc<Quota>,
    send_errors: Arc<SendErrorLog>,
}

impl TransportQuotas {
    /// Creates the quotas, with nothing reserved.
    pub fn new(gate: Gate) -> Self {
        let share =
            usize::try_from(fd_limit::soft_limit() / FD_LIMIT_DIVISOR).unwrap_or(MAX_ACCEPTED);
        Self {
            gate: Arc::new(watch::Sender::new(gate)),
            frames: Quota::new("frames_bytes", FRAME_QUOTA_BYTES, MAX_FRAME),
            responses: Quota::new("answers_bytes", RESPONSE_QUOTA_BYTES, MAX_FRAME),
            streams: Quota::new("streams", share.min(MAX_ACCEPTED), MAX_ACCEPTED_PER_SOURCE),
            send_errors: Arc::default(),
        }
    }

    /// Replaces the check that a large frame is encrypted with a known gossip key, after the keyring has changed.
    pub(crate) fn set_gate(&self, gate: Gate) {
        self.gate.send_replace(gate);
    }

    /// Logs a failed send if this host is the cause.
    pub(crate) fn log_send_error(&self, to: SocketAddr, error: &io::Error) {
        self.send_errors.record(to, error);
    }

    /// Reserves memory for a response. Returns `None` if the quota for unread responses is exhausted.
    pub(crate) fn reserve_response(&self, to: IpAddr, frame: Bytes) -> Option<TcpResponse> {
        let reservation = self
            .responses
            .reserve(to, frame.len().saturating_sub(UNMETERED_BYTES))
            .ok()?;
        Some(TcpResponse {
            frame,
            expects_follow_up: false,
            _reservation: reservation,
        })
    }

    /// Returns the current usage of each quota.
    pub fn use_now(&self) -> [QuotaUsage; 3] {
        [&self.frames, &self.responses, &self.streams].map(|quota| quota.usage())
    }
}

/// Accepts TCP connections and forwards their requests to the event loop. Never returns.
pub async fn accept(
    listener: TcpListener,
    requests: mpsc::Sender<Request>,
    quotas: TransportQuotas,
) {
    let mut failures = AcceptFailures::default();
    let mut connections = JoinSet::new();
    let mut idle = EvictionQueue::default();
    let kept = watch::Sender::new(None);

    loop {
        let (mut stream, from) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                failures.pause("a stream", &error).await;
                continue;
            }
        };
        while connections.try_join_next().is_some() {}

        // At the total limit, make room by evicting the oldest connection that has yet to complete the first part of a
        // request, even if it has sent some of it. If there is none, wait for a connection to end.
        let mut slot = quotas.streams.reserve(from.ip(), 1);
        while matches!(slot, Err(QuotaRejection::All)) {
            idle.evict_oldest();
            connections.join_next().await;
            slot = quotas.streams.reserve(from.ip(), 1);
        }
        let Ok(slot) = slot else {
            // This source is at its own limit.
            continue;
        };

        let requests = requests.clone();
        let quotas = quotas.clone();
        let evicted = idle.register();
        let kept = kept.clone();
        connections.spawn(async move {
            let _slot = slot;
            let mut is_silent = true;
            let answered = answer(
                &mut stream,
                from,
                requests,
                &quotas,
                evicted,
                &mut is_silent,
            );
            match timeout(EXCHANGE_TIMEOUT, answered).await {
                Ok(()) => {}
                Err(_) if is_silent => drop(kept.send_replace(Some(stream))),
                Err(error) => tracing::debug!(%from, %error, "TCP connection timed out"),
            }
        });
    }
}

/// Answers the requests on one connection. Clears `is_silent` when anything arrives.
async fn answer(
    stream: &mut TcpStream,
    from: SocketAddr,
    requests: mpsc::Sender<Request>,
    quotas: &TransportQuotas,
    evicted: oneshot::Receiver<()>,
    is_silent: &mut bool,
) {
    let first_request = async {
        // `readable` would not do, because it may return although nothing has arrived.
        stream.peek(&mut [0]).await.ok()?;
        *is_silent = false;
        read_start(stream).await
    };
    let first = tokio::select! {
        start = first_request => start,
        Ok(()) = evicted => None,
    };
    let Some(mut start) = first else {
        // The peer only checked that the port is open, or was evicted to make room for another connection.
        return tracing::debug!(%from, "no frame");
    };

    for _ in 0..MAX_REQUESTS {
        let (frame, reservation) = read_request(stream, start, from, quotas).await;
        let (reply, answered) = oneshot::channel();
        let request = Request {
            from,
            frame,
            reply,
            reservation,
        };
        // Sending fails once the event loop has ended. The loop drops `reply` if the request gets no response.
        if requests.send(request).await.is_err() {
            return;
        }

        let Ok(response) = answered.await else { return };
        if let Err(error) = write_response(stream, &response).await {
            return tracing::debug!(%from, %error, "answer not sent");
        }
        // Only a challenge, an identity or a list of hashes is followed by another request.
        if !response.expects_follow_up {
            return;
        }

        let Ok(Some(next)) = timeout(FOLLOW_UP_TIMEOUT, read_start(stream)).await else {
            return;
        };
        start = next;
    }
}

/// The length of a request, and its first part.
type RequestStart = (usize, io::Result<Vec<u8>>);

/// Returns `None` if the connection ends before a request begins.
async fn read_start(stream: &mut TcpStream) -> Option<RequestStart> {
    let length = stream.read_u32().await.ok()? as usize;
    Some((length, read_first(stream, length).await))
}

/// Reads the rest of a request. One that cannot be read becomes an empty frame, so that it is rejected and counted with
/// other invalid packets.
async fn read_request(
    stream: &mut TcpStream,
    (length, first): RequestStart,
    from: SocketAddr,
    quotas: &TransportQuotas,
) -> (Frame, Option<QuotaReservation>) {
    let read = match first {
        Ok(first) => read_rest(stream, first, length, from.ip(), None, quotas).await,
        Err(error) => Err(error),
    };

    read.unwrap_or_else(|error| {
        tracing::debug!(%from, %error, "no frame");
        (Frame::Short(Vec::new()), None)
    })
}

/// Connects to a peer, sends the request frame and reads the response. Binds to `source` unless that is unspecified.
pub async fn dial(dial: Dial, source: IpAddr, quotas: TransportQuotas) -> CompletedDial {
    let completed = send_request(dial, None, source, quotas).await;
    CompletedDial {
        stream: None,
        ..completed
    }
}

/// As [`dial`], but tries the `open` connection of the exchange's previous request first, and keeps the connection open.
pub(crate) async fn send_request(
    dial: Dial,
    open: Option<TcpStream>,
    source: IpAddr,
    quotas: TransportQuotas,
) -> CompletedDial {
    let attempts = async {
        if let Some(stream) = open {
            let result = exchange_frames(stream, &dial, &quotas).await;
            // The peer may have closed the idle connection, so a new one is tried.
            if !matches!(result, Err(DialError::Closed)) {
                return result;
            }
        }

        let connected = timeout(dial.connect_within, connect(dial.to, source)).await;
        let stream = connected
            .map_err(|_| DialError::Unreached(dial.connect_within))?
            .inspect_err(|error| quotas.log_send_error(dial.to, error))
            .map_err(classify_error)?;
        exchange_frames(stream, &dial, &quotas).await
    };

    let error = match timeout(EXCHANGE_TIMEOUT, attempts).await {
        Ok(Ok(completed)) => return completed,
        Ok(Err(error)) => error,
        Err(_) => failed(format!("no answer within {EXCHANGE_TIMEOUT:?}")),
    };
    CompletedDial {
        exchange: dial.exchange,
        answer: Err(error),
        reservation: None,
        stream: None,
    }
}

/// Writes the request to `stream`, and reads the response.
async fn exchange_frames(
    mut stream: TcpStream,
    dial: &Dial,
    quotas: &TransportQuotas,
) -> Result<CompletedDial, DialError> {
    write_frame(&mut stream, &dial.frame)
        .await
        .map_err(classify_error)?;

    let length = stream.read_u32().await.map_err(classify_error)? as usize;
    let first = read_first(&mut stream, length)
        .await
        .map_err(classify_error)?;
    // With encryption, `stamp` is the request's id. A large response is read in full only if it answers that request.
    let rest = read_rest(&mut stream, first, length, dial.to.ip(), dial.stamp, quotas).await;
    let (frame, reservation) = rest.map_err(classify_error)?;

    Ok(CompletedDial {
        exchange: dial.exchange,
        answer: Ok(frame),
        reservation,
        stream: Some(stream),
    })
}

/// Connects from the same IP address that datagrams are sent from, so that firewalls and other members see one host.
pub(crate) async fn connect(to: SocketAddr, source: IpAddr) -> io::Result<TcpStream> {
    let socket = if to.is_ipv4() {
        TcpSocket::new_v4()?
    } else {
        TcpSocket::new_v6()?
    };
    set_tcp_options(&SockRef::from(&socket))?;
    // The kernel chooses the source if none is configured, or if it is of the other IP family.
    if !source.is_unspecified() && source.is_ipv4() == to.is_ipv4() {
        socket.bind(SocketAddr::new(source, 0))?;
    }
    socket.connect(to).await
}

/// Translates an I/O error into a more helpful reason for the missing response.
fn classify_error(error: io::Error) -> DialError {
    if error.kind() == io::ErrorKind::ConnectionRefused {
        DialError::Refused
    } else if matches!(
        error.kind(),
        io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe
    ) {
        DialError::Closed
    } else if error.kind() == io::ErrorKind::InvalidData {
        failed("the response is not gossip: use the peer's --bind port, not its --http port")
    } else {
        failed(error.kind().to_string())
    }
}

fn failed(why: impl Into<String>) -> DialError {
    DialError::Failed(why.into())
}

async fn write_response(stream: &mut TcpStream, response: &TcpResponse) -> io::Result<()> {
    if response.expects_follow_up {
        return write_frame(stream, &response.frame).await;
    }

    // The last response waits for the shutdown, so that one packet carries both. Without the option, it takes two.
    SockRef::from(&*stream).set_tcp_cork(true).ok();
    write_frame(stream, &response.frame).await?;
    stream.shutdown().await
}

async fn write_frame(stream: &mut TcpStream, frame: &[u8]) -> io::Result<()> {
    let length = u32::try_from(frame.len()).map_err(|_| io::ErrorKind::InvalidInput)?;
    let (first, rest) = frame.split_at(frame.len().min(UNMETERED_BYTES));
    // Use a single write, so that a short frame is one packet.
    stream
        .write_all(&[&length.to_be_bytes(), first].concat())
        .await?;
    for chunk in rest.chunks(CHUNK_SIZE) {
        timeout(CHUNK_TIMEOUT, stream.write_all(chunk)).await??;
        yield_now().await;
    }
    Ok(())
}

/// Reads the first part of a frame of `length` bytes. For most frames, that is the whole frame.
async fn read_first(stream: &mut TcpStream, length: usize) -> io::Result<Vec<u8>> {
    if length > MAX_FRAME {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "frame too long"));
    }
    let mut first = vec![0; length.min(UNMETERED_BYTES)];
    stream.read_exact(&mut first).await?;
    Ok(first)
}

/// Reads the rest of a TCP frame of `length` bytes, after its start, `first`. For an encrypted response, `request` is
/// the id of the request that it must answer.
///
/// Memory is committed and charged to the sender's quota only as data arrives, so a false length ties up none. If the
/// start of the frame does not prove that the sender has a gossip key and answers `request`, only the start is
/// returned, which is enough to report why the frame is rejected. Without encryption, no proof is needed.
async fn read_rest(
    stream: &mut TcpStream,
    first: Vec<u8>,
    length: usize,
    from: IpAddr,
    request: Option<PacketId>,
    quotas: &TransportQuotas,
) -> io::Result<(Frame, Option<QuotaReservation>)> {
    let is_complete = first.len() == length;
    if is_complete || !quotas.gate.borrow().admits(&first, length, request) {
        return Ok((Frame::Short(first), None));
    }

    let mut frame = MmapMut::map_anon(length)?;
    let (start, rest) = frame.split_at_mut(first.len());
    start.copy_from_slice(&first);

    let over_quota = |rejection: QuotaRejection| {
        io::Error::other(format!("frame exceeds the memory quota: {rejection:?}"))
    };
    let mut reservation = None::<QuotaReservation>;
    for chunk in rest.chunks_mut(CHUNK_SIZE) {
        if let Some(reservation) = &mut reservation {
            reservation.grow(from, chunk.len()).map_err(over_quota)?;
        } else {
            reservation = Some(
                quotas
                    .frames
                    .reserve(from, chunk.len())
                    .map_err(over_quota)?,
            );
        }

        timeout(CHUNK_TIMEOUT, stream.read_exact(chunk)).await??;
        yield_now().await;
    }
    Ok((Frame::Long(frame), reservation))
}
