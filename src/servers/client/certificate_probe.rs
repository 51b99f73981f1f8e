//! Finds out which certificate a port presents. That can differ from the server's file, which the agent may not read.

use std::time::Duration;

use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader},
    net::TcpStream,
    time::timeout,
};

use super::tls::TlsFiles;
use crate::pki::{certificate::Certificate, x509};

const TIMEOUT: Duration = Duration::from_secs(2);
const MAX_GREETING_BYTES: u64 = 64 << 10;

/// Returns the certificate chain at `HOST:PORT`, valid or not. It is empty for a plain port, and `None` if that is
/// unknown. `has_greeting` is true for a server that sends a line before the TLS handshake, as NATS does.
pub async fn presented_chain(
    address: &str,
    files: &TlsFiles,
    has_greeting: bool,
) -> Option<Vec<Certificate>> {
    let mut stream = timeout(TIMEOUT, TcpStream::connect(address))
        .await
        .ok()?
        .ok()?;
    if has_greeting {
        // NATS sends no greeting with `handshake_first`, so a timeout here is ignored.
        let mut greeting = BufReader::new(&mut stream).take(MAX_GREETING_BYTES);
        timeout(TIMEOUT, greeting.read_until(b'\n', &mut Vec::new()))
            .await
            .ok();
    }

    let chain = timeout(TIMEOUT, Box::pin(handshake(stream, address, files)))
        .await
        .ok()??;
    chain.iter().map(|der| x509::parse(der).ok()).collect()
}

/// Returns the certificates that the server presents, in DER: none for a plain port, and `None` if that is unknown.
#[cfg(feature = "tls")]
async fn handshake(stream: TcpStream, address: &str, files: &TlsFiles) -> Option<Vec<Vec<u8>>> {
    use std::io::ErrorKind::{ConnectionReset, UnexpectedEof};

    use tokio::io::AsyncWriteExt as _;
    use tokio_rustls::rustls::Error;

    let (connector, chain) =
        super::tls::connector::recording(files.cert.as_deref(), files.key.as_deref()).ok()?;
    let (host, _) = address.rsplit_once(':')?;
    let name = host.trim_matches(['[', ']']).to_owned();

    let is_plain = match connector.connect(name.try_into().ok()?, stream).await {
        Ok(mut stream) => {
            stream.shutdown().await.ok();
            // Closing with unread session tickets would reset the connection, which the server logs.
            timeout(TIMEOUT / 10, stream.read_u8()).await.ok();
            false
        }
        Err(error) => {
            // A plain port closes the connection or replies with something that is not TLS. Any other failure, such as
            // a TLS alert, does not show a plain port.
            let is_closed = matches!(error.kind(), UnexpectedEof | ConnectionReset);
            let tls_error = error.get_ref().and_then(|cause| cause.downcast_ref());
            is_closed || matches!(tls_error, Some(Error::InvalidMessage(_)))
        }
    };

    // The chain may have been recorded even if the handshake then failed.
    if let Some(chain) = chain.get() {
        return Some(chain.clone());
    }
    if is_plain { Some(Vec::new()) } else { None }
}

#[cfg(not(feature = "tls"))]
#[expect(clippy::unused_async, reason = "same signature as with TLS")]
async fn handshake(_: TcpStream, _: &str, _: &TlsFiles) -> Option<Vec<Vec<u8>>> {
    None
}
