//! Sends one DNS query to one name server and reads the response.

use std::{io, net::SocketAddr};

use async_trait::async_trait;
use hickory_resolver::proto::{
    op::{Edns, Message, MessageType, Query, ResponseCode},
    rr::{Name, RecordType},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpStream, UdpSocket},
};

/// The UDP payload size advertised with EDNS, chosen to avoid IP fragmentation (DNS flag day 2020).
const MAX_DATAGRAM: u16 = 1232;

/// Size of the UDP receive buffer. A server may send more than the advertised payload size.
const BUFFER: usize = 4096;

/// The transport protocol of a DNS query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Transport {
    /// A UDP datagram.
    Udp,
    /// A TCP stream, which can carry responses too large for a datagram.
    Tcp,
}

/// Whether a query uses EDNS to advertise a larger response size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Extension {
    /// The query uses EDNS (RFC 6891).
    Edns,
    /// A plain RFC 1035 query, which limits UDP responses to 512 bytes.
    Plain,
}

/// An encoded DNS query, with the id and question that its response must echo.
pub(crate) struct Question {
    id: u16,
    query: Query,
    /// The encoded message.
    pub(crate) bytes: Vec<u8>,
}

impl Question {
    /// Builds a query with a random id. Fails if the name is too long to encode.
    pub(crate) fn new(name: &Name, kind: RecordType, extension: Extension) -> io::Result<Self> {
        let query = Query::query(name.clone(), kind);
        let mut message = Message::query();
        message.metadata.recursion_desired = true;
        message.add_query(query.clone());
        if extension == Extension::Edns {
            let mut edns = Edns::new();
            edns.set_max_payload(MAX_DATAGRAM);
            message.set_edns(edns);
        }
        let bytes = message.to_vec().map_err(io::Error::other)?;
        Ok(Self { id: message.metadata.id, query, bytes })
    }

    /// Decodes `bytes` if they are a response to this query, with the same id and question. An error response may omit
    /// the question, as happens when the server cannot parse it.
    pub(crate) fn read(&self, bytes: &[u8]) -> Option<Message> {
        // Check the id first, to avoid decoding unrelated packets.
        (*bytes.first_chunk::<2>()? == self.id.to_be_bytes()).then_some(())?;
        let message = Message::from_vec(bytes).ok()?;
        let metadata = &message.metadata;
        let is_refusal = !matches!(metadata.response_code, ResponseCode::NoError | ResponseCode::NXDomain);
        let repeats = match message.queries.as_slice() {
            [query] => *query == self.query,
            [] => is_refusal,
            _ => false,
        };
        (metadata.message_type == MessageType::Response && repeats).then_some(message)
    }
}

/// An abstraction of the network over which name servers are queried.
#[async_trait]
pub(crate) trait Network: Send + Sync {
    /// Sends a query and waits for its response, without a timeout.
    async fn exchange(
        &self,
        server: SocketAddr,
        transport: Transport,
        question: &Question,
    ) -> io::Result<Message>;
}

/// The real network, reached through the host's sockets.
pub(crate) struct Host;

#[async_trait]
impl Network for Host {
    async fn exchange(
        &self,
        server: SocketAddr,
        transport: Transport,
        question: &Question,
    ) -> io::Result<Message> {
        match transport {
            Transport::Udp => exchange_datagrams(server, question).await,
            Transport::Tcp => exchange_on_stream(server, question).await,
        }
    }
}

/// Sends a query over UDP from a new port. The socket is connected, so that datagrams from other servers are dropped
/// and a closed port is detected immediately.
async fn exchange_datagrams(server: SocketAddr, question: &Question) -> io::Result<Message> {
    let any: SocketAddr = match server {
        SocketAddr::V4(_) => ([0, 0, 0, 0], 0).into(),
        SocketAddr::V6(_) => ([0_u16; 8], 0).into(),
    };
    let socket = UdpSocket::bind(any).await?;
    socket.connect(server).await?;
    socket.send(&question.bytes).await?;
    let mut buffer = [0; BUFFER];
    loop {
        let length = socket.recv(&mut buffer).await?;
        if let Some(message) = question.read(&buffer[..length]) {
            return Ok(message);
        }
    }
}

async fn exchange_on_stream(server: SocketAddr, question: &Question) -> io::Result<Message> {
    let mut stream = TcpStream::connect(server).await?;
    let length = u16::try_from(question.bytes.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), question.bytes.as_slice()].concat()).await?;
    let length = stream.read_u16().await?;
    let mut bytes = vec![0; length.into()];
    stream.read_exact(&mut bytes).await?;
    let stray = || io::Error::new(io::ErrorKind::InvalidData, "the response does not match the query");
    question.read(&bytes).ok_or_else(stray)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn question() -> Question {
        Question::new(&Name::from_ascii("a.test.").unwrap(), RecordType::A, Extension::Edns).unwrap()
    }

    /// Builds a response to `question` with this response code, then applies `change` to it.
    fn answer(question: &Question, code: ResponseCode, change: fn(&mut Message)) -> Vec<u8> {
        let mut message = Message::from_vec(&question.bytes).unwrap();
        message.metadata.message_type = MessageType::Response;
        message.metadata.response_code = code;
        change(&mut message);
        message.to_vec().unwrap()
    }

    #[test]
    fn an_answer_repeats_id_and_question() {
        let question = question();
        let reads = |code, change| question.read(&answer(&question, code, change)).is_some();
        assert!(reads(ResponseCode::NoError, |_| ()));
        assert!(reads(ResponseCode::NoError, |m| {
            m.queries[0].set_name(Name::from_ascii("A.TEST.").unwrap());
        }));
        assert!(!reads(ResponseCode::NoError, |m| m.metadata.id ^= 1));
        assert!(!reads(ResponseCode::NoError, |m| m.metadata.message_type = MessageType::Query));
        assert!(!reads(ResponseCode::NoError, |m| {
            m.queries[0].set_query_type(RecordType::AAAA);
        }));
        assert!(!reads(ResponseCode::NoError, |m| m.queries.clear()));
        assert!(!reads(ResponseCode::NXDomain, |m| m.queries.clear()));
        assert!(reads(ResponseCode::Refused, |m| m.queries.clear()), "unbound refuses so");
        assert!(question.read(&question.bytes[..11]).is_none() && question.read(&[]).is_none());
    }
}
