//! A size-limited TCP or TLS connection for protocols made of lines and length-prefixed bodies.

use std::io;

use tokio::{
    io::{
        AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _,
        BufReader,
    },
    net::TcpStream,
};

use super::{
    http::unreachable,
    tls::{self, TlsFiles},
    url::Url,
};
use crate::driver::Fault;

/// Default read limit per connection: twice the size of a detailed list of a hundred servers.
const MAX_BYTES: u64 = 512 << 10;

trait Stream: AsyncRead + AsyncWrite + Unpin + Send + Sync {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send + Sync> Stream for T {}

/// A connection to a server.
pub(crate) struct LineConnection {
    stream: BufReader<Box<dyn Stream>>,
    limit: u64,
    /// Bytes that may still be read.
    remaining: u64,
    /// True between the TLS handshake and the first reply. A TLS 1.3 server rejects a client certificate only after the
    /// client has finished its handshake, and the alert can be lost to a connection reset.
    is_handshake_unconfirmed: bool,
}

impl LineConnection {
    /// Connects without TLS.
    pub(crate) async fn open(url: &Url) -> Result<Self, Fault> {
        let stream = TcpStream::connect(url.authority())
            .await
            .map_err(|error| unreachable(&error))?;
        Ok(Self {
            stream: BufReader::new(Box::new(stream)),
            limit: MAX_BYTES,
            remaining: MAX_BYTES,
            is_handshake_unconfirmed: false,
        })
    }

    /// Upgrades the connection to TLS, discarding any unread plain text.
    pub(crate) async fn upgrade_to_tls(self, url: &Url, files: &TlsFiles) -> Result<Self, Fault> {
        let stream = tls::connect_tls(self.stream.into_inner(), url, files).await?;
        Ok(Self {
            stream: BufReader::new(Box::new(stream)),
            is_handshake_unconfirmed: true,
            ..self
        })
    }

    /// Allows `limit` bytes to be read from now on.
    pub(crate) fn reset_limit(&mut self, limit: u64) {
        self.limit = limit;
        self.remaining = limit;
    }

    pub(crate) async fn send(&mut self, text: &str) -> Result<(), Fault> {
        self.send_bytes(text.as_bytes()).await
    }

    pub(crate) async fn send_bytes(&mut self, bytes: &[u8]) -> Result<(), Fault> {
        self.stream
            .write_all(bytes)
            .await
            .map_err(|error| self.fault(&error))?;
        self.stream
            .flush()
            .await
            .map_err(|error| self.fault(&error))
    }

    /// Reads one line and strips its terminator.
    pub(crate) async fn line(&mut self) -> Result<String, Fault> {
        let mut line = Vec::new();
        let read = (&mut self.stream)
            .take(self.remaining)
            .read_until(b'\n', &mut line)
            .await;
        self.finish_read(read, line.ends_with(b"\n"))?;
        Ok(String::from_utf8_lossy(&line).trim_end().to_owned())
    }

    /// Reads a body of `length` bytes and the CRLF that follows it.
    pub(crate) async fn body(&mut self, length: u64) -> Result<Vec<u8>, Fault> {
        let body = self.bytes(length).await?;
        if self.bytes(2).await? != b"\r\n" {
            return Err(Fault::not_understood(
                "a message does not have its declared length",
            ));
        }
        Ok(body)
    }

    /// Reads exactly `length` bytes.
    pub(crate) async fn bytes(&mut self, length: u64) -> Result<Vec<u8>, Fault> {
        let mut bytes = Vec::new();
        let read = (&mut self.stream)
            .take(length.min(self.remaining))
            .read_to_end(&mut bytes)
            .await;
        self.finish_read(read, bytes.len() as u64 == length)?;
        Ok(bytes)
    }

    /// Reads until the server closes the connection. An empty reply is an error.
    pub(crate) async fn read_until_closed(&mut self) -> Result<Vec<u8>, Fault> {
        let mut bytes = Vec::new();
        let read = (&mut self.stream)
            .take(self.remaining)
            .read_to_end(&mut bytes)
            .await;

        // A reply that reaches the limit may have been cut off.
        let is_complete = !bytes.is_empty() && (bytes.len() as u64) < self.remaining;
        self.finish_read(read, is_complete)?;
        Ok(bytes)
    }

    /// Checks the result of a read, and subtracts its size from the bytes that this connection may still read. If the
    /// read was incomplete, fails with the cause: either the size limit was reached or the server closed the
    /// connection.
    fn finish_read(&mut self, read: io::Result<usize>, is_complete: bool) -> Result<(), Fault> {
        let bytes_read = read.map_err(|error| self.fault(&error))?;
        if bytes_read > 0 {
            self.is_handshake_unconfirmed = false;
        }
        self.remaining = self.remaining.saturating_sub(bytes_read as u64);

        if is_complete {
            return Ok(());
        }
        if self.remaining == 0 {
            let limit = usize::try_from(self.limit).unwrap_or(usize::MAX);
            return Err(Fault::TooLong(limit));
        }
        Err(self.fault(&io::Error::other("it closed the connection")))
    }

    fn fault(&self, error: &io::Error) -> Fault {
        // rustls reports alerts and malformed records as `InvalidData`; a socket never does.
        if error.kind() == io::ErrorKind::InvalidData {
            Fault::Tls(error.to_string())
        } else if self.is_handshake_unconfirmed {
            Fault::Tls(format!(
                "the server may have rejected the client certificate: {error}"
            ))
        } else {
            Fault::Broken(error.to_string())
        }
    }
}
