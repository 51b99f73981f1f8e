//! Streams: each carries one frame each way, its length in four bytes before it.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use memmap2::MmapMut;
use socket2::SockRef;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpSocket, TcpStream},
    sync::{mpsc, oneshot, watch},
    task::{JoinSet, yield_now},
    time::timeout,
};

use crate::{
    accepting::{AcceptFailures, Crowd},
    budget::{Budget, Held, Short, Use},
    descriptors,
    gossip::{Dial, ExchangeId, NoAnswer},
    hindrance::Hindrances,
    sockets::SEGMENT,
    wire::{Gate, LONG_FRAME, MAX_FRAME, PacketId},
};

pub use crate::compat::transport::*;

/// Time for a whole exchange; the state of 10,000 members is below 10 MB.
const EXCHANGE_WITHIN: Duration = Duration::from_secs(10);
/// Number of streams that others may have open at once; one more takes the place of the eldest that has said nothing yet. With those
/// that this node opens and the clients of its API they stay below 256 descriptors.
const MAX_ACCEPTED: usize = 64;
/// Number of these that may come from one host. Members need one or two at a time, for milliseconds; all that is behind one
/// address, a translated network too, is so held to less than half and cannot keep the others waiting.
const MAX_OF_ONE: usize = 24;
/// Divisor of the limit of file descriptors: a quarter may be such streams, because the API and the state directory need
/// theirs.
const STREAM_SHARE: u64 = 4;
/// Bytes of memory for all frames that come in, of strangers and in answer, beyond the first of each: one that is as long as may be,
/// which one source may have, and beside it all that a cluster of thousands has to say at a time.
const FRAMES: usize = 5 * MAX_FRAME / 4;
/// Bytes of memory for all answers that others have not taken yet, in the same shares.
const ANSWERS: usize = 5 * MAX_FRAME / 4;
/// First bytes of a frame, which are free, and where there are keys all that is read of whoever has none.
const FREE: usize = LONG_FRAME;
/// Size of the pieces in which the rest is read and written. After each one other tasks have their turn, the API's answers among them: a
/// fast peer has the next there already.
const PIECE: usize = 64 << 10;
/// Time for one piece: whoever is slower than 64 KB a second gives back what it holds.
const PIECE_WITHIN: Duration = Duration::from_secs(1);

/// A frame as it came. A long one lies in memory of its own, which is the system's again once it is handled: frames of all lengths would
/// leave holes in the heap that the next ones do not fit into.
#[derive(Debug)]
pub enum Frame {
    /// One that is no longer than what is read first.
    Short(Vec<u8>),
    /// A longer one.
    Long(MmapMut),
}

impl Frame {
    /// The bytes, which are decrypted where they lie.
    pub fn bytes(&mut self) -> &mut [u8] {
        match self {
            Self::Short(bytes) => bytes,
            Self::Long(bytes) => bytes,
        }
    }
}

/// A frame that came over a stream of another agent, and the way back for its answer.
#[derive(Debug)]
pub struct Request {
    /// The other end of the stream.
    pub from: SocketAddr,
    /// The frame.
    pub frame: Frame,
    /// Takes the answer; dropped if there is none.
    pub reply: oneshot::Sender<Answer>,
    /// Memory that the frame takes until it is handled.
    pub(crate) held: Option<Held>,
}

/// An answer, and the memory that it takes until it is written.
#[derive(Debug)]
pub struct Answer {
    frame: Bytes,
    _held: Held,
}

/// The answer to a dial, and the memory that it takes until it is handled.
#[derive(Debug)]
pub struct Dialled {
    /// The dial.
    pub exchange: ExchangeId,
    /// The frame, or the reason for which there is none.
    pub answer: Result<Frame, NoAnswer>,
    /// Memory that the frame takes until it is handled.
    pub(crate) held: Option<Held>,
}

/// Accounts of what others may have of the streams, and the gate before all that is long.
#[derive(Debug, Clone)]
pub struct Budgets {
    gate: Arc<watch::Sender<Gate>>,
    frames: Arc<Budget>,
    answers: Arc<Budget>,
    streams: Arc<Budget>,
    hindrances: Arc<Hindrances>,
}

impl Budgets {
    /// Accounts of which nothing is taken.
    pub fn new(gate: Gate) -> Self {
        let share = usize::try_from(descriptors::allowed() / STREAM_SHARE).unwrap_or(MAX_ACCEPTED);
        Self {
            gate: Arc::new(watch::Sender::new(gate)),
            frames: Budget::new("frames_bytes", FRAMES, MAX_FRAME),
            answers: Budget::new("answers_bytes", ANSWERS, MAX_FRAME),
            streams: Budget::new("streams", share.min(MAX_ACCEPTED), MAX_OF_ONE),
            hindrances: Arc::default(),
        }
    }

    /// Lets others through from now on.
    pub(crate) fn change_gate(&self, gate: Gate) {
        self.gate.send_replace(gate);
    }

    /// Takes note of a packet that did not get out.
    pub(crate) fn note_unsent(&self, to: SocketAddr, error: &io::Error) {
        self.hindrances.note(to, error);
    }

    /// An answer to a source, if that has not left too many untaken.
    pub(crate) fn answer(&self, to: IpAddr, frame: Bytes) -> Option<Answer> {
        let held = self.answers.take(to, frame.len().saturating_sub(FREE)).ok()?;
        Some(Answer { frame, _held: held })
    }

    /// State of each.
    pub fn use_now(&self) -> [Use; 3] {
        [&self.frames, &self.answers, &self.streams].map(|budget| budget.use_now())
    }
}

/// Accepts streams and hands their frames on, for ever.
pub async fn accept(listener: TcpListener, requests: mpsc::Sender<Request>, budgets: Budgets) {
    let mut failures = AcceptFailures::default();
    let (mut streams, mut silent) = (JoinSet::new(), Crowd::default());
    loop {
        let (stream, from) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                failures.pause("a stream", &error).await;
                continue;
            }
        };
        while streams.try_join_next().is_some() {}
        let mut place = budgets.streams.take(from.ip(), 1);
        while matches!(place, Err(Short::All)) {
            silent.send_eldest_away();
            streams.join_next().await;
            place = budgets.streams.take(from.ip(), 1);
        }
        let Ok(place) = place else { continue };
        let (requests, budgets, sent_away) = (requests.clone(), budgets.clone(), silent.admit());
        streams.spawn(async move {
            let _place = place;
            let answered = answer(stream, from, requests, &budgets, sent_away);
            if let Err(error) = timeout(EXCHANGE_WITHIN, answered).await {
                tracing::debug!(%from, %error, "stream given up");
            }
        });
    }
}

async fn answer(
    mut stream: TcpStream,
    from: SocketAddr,
    requests: mpsc::Sender<Request>,
    budgets: &Budgets,
    sent_away: oneshot::Receiver<()>,
) {
    let begin = async {
        let length = stream.read_u32().await.ok()? as usize;
        Some((length, read_first(&mut stream, length).await))
    };
    let begin = tokio::select! {
        begin = begin => begin,
        Ok(()) = sent_away => None,
    };
    let Some((length, first)) = begin else {
        // The caller only looked if the port is open, or was silent for too long.
        return tracing::debug!(%from, "no frame");
    };
    let read = match first {
        Ok(first) => read_rest(&mut stream, first, length, from.ip(), None, budgets).await,
        Err(error) => Err(error),
    };
    let (frame, held) = match read {
        Ok(read) => read,
        Err(error) => {
            tracing::debug!(%from, %error, "no frame");
            // An empty frame is refused, and counted with all that is not ours.
            (Frame::Short(Vec::new()), None)
        }
    };
    let (reply, answered) = oneshot::channel();
    if requests.send(Request { from, frame, reply, held }).await.is_err() {
        return;
    }
    let Ok(answer) = answered.await else { return };
    if let Err(error) = write_frame(&mut stream, &answer.frame).await {
        tracing::debug!(%from, %error, "answer not sent");
    }
}

/// Opens a stream, from `source` unless that is unspecified, writes the frame and reads the answer.
pub async fn dial(dial: Dial, source: IpAddr, budgets: Budgets) -> Dialled {
    let exchange = async {
        let connected = timeout(dial.connect_within, connect(dial.to, source)).await;
        let mut stream = connected
            .map_err(|_| NoAnswer::Unreached(dial.connect_within))?
            .inspect_err(|error| budgets.note_unsent(dial.to, error))
            .map_err(reason)?;
        stream.set_nodelay(true).map_err(reason)?;
        write_frame(&mut stream, &dial.frame).await.map_err(reason)?;
        let length = stream.read_u32().await.map_err(reason)? as usize;
        let first = read_first(&mut stream, length).await.map_err(reason)?;
        read_rest(&mut stream, first, length, dial.to.ip(), dial.stamp, &budgets).await.map_err(reason)
    };
    let answer = timeout(EXCHANGE_WITHIN, exchange).await;
    let answer = answer.unwrap_or_else(|_| Err(failed(format!("no answer within {EXCHANGE_WITHIN:?}"))));
    let (answer, held) = match answer {
        Ok((frame, held)) => (Ok(frame), held),
        Err(error) => (Err(error), None),
    };
    Dialled { exchange: dial.exchange, answer, held }
}

/// Connects from the address that datagrams come from, so that firewalls and other members see one host.
async fn connect(to: SocketAddr, source: IpAddr) -> io::Result<TcpStream> {
    let socket = if to.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    SockRef::from(&socket).set_tcp_mss(SEGMENT)?;
    if !source.is_unspecified() && source.is_ipv4() == to.is_ipv4() {
        socket.bind(SocketAddr::new(source, 0))?;
    }
    socket.connect(to).await
}

/// The system's error, in words that help.
fn reason(error: io::Error) -> NoAnswer {
    if error.kind() == io::ErrorKind::ConnectionRefused {
        NoAnswer::Refused
    } else if matches!(
        error.kind(),
        io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe
    ) {
        NoAnswer::Closed
    } else if error.kind() == io::ErrorKind::InvalidData {
        failed("something else than gossip answers there: give the port of --bind, not that of --http")
    } else {
        failed(error.kind().to_string())
    }
}

fn failed(why: impl Into<String>) -> NoAnswer {
    NoAnswer::Failed(why.into())
}

async fn write_frame(stream: &mut TcpStream, frame: &[u8]) -> io::Result<()> {
    let length = u32::try_from(frame.len()).map_err(|_| io::ErrorKind::InvalidInput)?;
    let (first, rest) = frame.split_at(frame.len().min(FREE));
    // In one piece, so that a short frame is one packet.
    stream.write_all(&[&length.to_be_bytes(), first].concat()).await?;
    for piece in rest.chunks(PIECE) {
        timeout(PIECE_WITHIN, stream.write_all(piece)).await??;
        yield_now().await;
    }
    Ok(())
}

/// Reads the beginning of a frame of `length` bytes, all of most.
async fn read_first(stream: &mut TcpStream, length: usize) -> io::Result<Vec<u8>> {
    if length > MAX_FRAME {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "frame too long"));
    }
    let mut first = vec![0; length.min(FREE)];
    stream.read_exact(&mut first).await?;
    Ok(first)
}

/// Reads the rest of a frame of `length` bytes, which answers `request` if there is one. Its memory is there only where bytes have
/// arrived, so that a claim of a length takes nothing, and each piece is taken from the account of its source. Of a long one that does
/// not show a key where one is wanted no more is read: the beginning says why it is refused.
async fn read_rest(
    stream: &mut TcpStream,
    first: Vec<u8>,
    length: usize,
    from: IpAddr,
    request: Option<PacketId>,
    budgets: &Budgets,
) -> io::Result<(Frame, Option<Held>)> {
    if first.len() == length || !budgets.gate.borrow().admits(&first, length, request) {
        return Ok((Frame::Short(first), None));
    }
    let mut frame = MmapMut::map_anon(length)?;
    let (begin, rest) = frame.split_at_mut(first.len());
    begin.copy_from_slice(&first);
    let mut held = None::<Held>;
    for piece in rest.chunks_mut(PIECE) {
        let taken = match &mut held {
            Some(held) => held.grow(from, piece.len()),
            None => budgets.frames.take(from, piece.len()).map(|taken| held = Some(taken)),
        };
        taken.map_err(|short| io::Error::other(format!("no memory for it: {short:?}")))?;
        timeout(PIECE_WITHIN, stream.read_exact(piece)).await??;
        yield_now().await;
    }
    Ok((Frame::Long(frame), held))
}
