//! TLS connections to a server, and diagnosis of TLS mismatches. Certificates are read for each connection, so renewed
//! ones need no restart.

#[cfg(feature = "tls")]
pub(crate) mod connector;

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::TcpStream,
};

use super::url::Url;
use crate::driver::Fault;

/// Timeout for the extra connection with which [`diagnose`] checks for a TLS mismatch. It is short enough that a failed
/// request and this check together fit into the two seconds allowed for probing a member.
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_millis(400);

/// The files of `--server-ca-file`, `--server-cert-file` and `--server-key-file` (all PEM), and of
/// `--server-secret-file`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TlsFiles {
    /// Trusted CA certificates, or the server's self-signed certificate.
    pub ca: Option<PathBuf>,
    /// The agent's certificate chain.
    pub cert: Option<PathBuf>,
    /// The agent's private key.
    pub key: Option<PathBuf>,
    /// The server's admin credential.
    pub secret: Option<PathBuf>,
}

/// Performs the TLS handshake. With TLS 1.3, a rejected client certificate only fails the next read or write: see
/// [`diagnose`].
pub(crate) async fn connect_tls<S: AsyncRead + AsyncWrite + Unpin>(
    stream: S,
    url: &Url,
    files: &TlsFiles,
) -> Result<impl AsyncRead + AsyncWrite + Unpin + use<S>, Fault> {
    secured_with_alpn(stream, url, files, &[]).await
}

/// Like [`connect_tls`], offering these application protocols.
#[cfg(feature = "tls")]
pub(crate) async fn secured_with_alpn<S: AsyncRead + AsyncWrite + Unpin>(
    stream: S,
    url: &Url,
    files: &TlsFiles,
    protocols: &[&str],
) -> Result<tokio_rustls::client::TlsStream<S>, Fault> {
    use tokio_rustls::rustls::{Error, pki_types::ServerName};

    let connector = connector::load(
        files.ca.as_deref(),
        files.cert.as_deref(),
        files.key.as_deref(),
        protocols,
    );
    let connector = connector.map_err(Fault::Tls)?;
    let name = url.host.to_string().trim_matches(['[', ']']).to_owned();
    let name = ServerName::try_from(name).map_err(|error| Fault::Tls(error.to_string()))?;

    let error = match Box::pin(connector.connect(name, stream)).await {
        Ok(stream) => return Ok(stream),
        Err(error) => error,
    };

    let tls_error = error.get_ref().and_then(|cause| cause.downcast_ref());
    let may_be_plain_port = matches!(tls_error, None | Some(Error::InvalidMessage(_)));
    if may_be_plain_port {
        return Err(Fault::Tls(format!(
            "{error}; if the port does not use TLS, use {}:// in --server",
            url.schemes.plain
        )));
    }
    Err(Fault::Tls(error.to_string()))
}

/// Always fails in a build without TLS.
#[cfg(not(feature = "tls"))]
#[expect(clippy::unused_async, reason = "same signature as with TLS")]
pub(crate) async fn secured_with_alpn<S: AsyncRead + AsyncWrite + Unpin>(
    _: S,
    _: &Url,
    _: &TlsFiles,
    _: &[&str],
) -> Result<S, Fault> {
    Err(Fault::Tls("this build has no TLS".to_owned()))
}

/// Performs the handshake of an endpoint check. Without `ca`, it accepts any certificate.
#[cfg(feature = "tls")]
pub async fn connect_for_check(
    stream: TcpStream,
    host: &str,
    ca: Option<&Path>,
) -> Result<tokio_rustls::client::TlsStream<TcpStream>, String> {
    use tokio_rustls::rustls::pki_types::ServerName;

    let connector = if ca.is_some() {
        connector::load(ca, None, None, &[])?
    } else {
        connector::unverified()?
    };
    let name = host.trim_matches(['[', ']']).to_owned();
    let name = ServerName::try_from(name).map_err(|error| format!("{host}: {error}"))?;

    let handshake = Box::pin(connector.connect(name, stream)).await;
    handshake.map_err(|error| format!("the TLS handshake failed: {error}"))
}

/// Always fails in a build without TLS.
#[cfg(not(feature = "tls"))]
pub async fn connect_for_check(
    _: TcpStream,
    _: &str,
    _: Option<&Path>,
) -> Result<TcpStream, String> {
    Err("this build has no TLS".to_owned())
}

/// Checks whether a request failed with `fault` because the agent's TLS settings do not match the server's. Returns
/// [`Fault::Tls`] if so, and `fault` unchanged otherwise.
///
/// Many servers just close or stall a mismatched connection, which looks like a crash. This function opens one more
/// connection, without sending a password, to tell the two apart. Do not use it for protocols that send a plain-text
/// greeting before TLS.
pub(crate) async fn diagnose(url: &Url, files: &TlsFiles, fault: Fault) -> Fault {
    let check = Box::pin(find_mismatch(url, files, &fault));
    let result = tokio::time::timeout(DIAGNOSIS_TIMEOUT, check).await;
    match result {
        Ok(Some(problem)) => Fault::Tls(problem),
        Ok(None) | Err(_) => fault,
    }
}

/// Tests for the TLS mismatch that could have caused `fault`, and describes it if there is one.
async fn find_mismatch(url: &Url, files: &TlsFiles, fault: &Fault) -> Option<String> {
    match (fault, url.is_secure) {
        // A TLS port closes, garbles or stalls a plain request, but it answers a TLS greeting.
        (Fault::Broken(_) | Fault::NotUnderstood(_) | Fault::Silent(_), false) => {
            let port_uses_tls = replies_with_tls(url, &client_hello()).await?;
            if !port_uses_tls {
                return None;
            }
            Some(format!(
                "the port requires TLS; use {}:// in --server",
                url.schemes.secure
            ))
        }
        // With TLS 1.3, a server rejects the client certificate only after the handshake, which breaks the request.
        (Fault::Broken(_), true) => detect_certificate_rejection(url, files).await,
        // A plain, line-based server takes the TLS handshake for an unfinished command, and keeps waiting. It does
        // reply to a complete line.
        (Fault::Silent(_), true) => {
            let port_uses_tls = replies_with_tls(url, b"PING\r\n").await?;
            if port_uses_tls {
                return None;
            }
            Some(format!(
                "the port does not use TLS; use {}:// in --server",
                url.schemes.plain
            ))
        }
        _ => None,
    }
}

/// Sends `message`, and returns true if the reply is a TLS alert or handshake record; `None` without a reply.
async fn replies_with_tls(url: &Url, message: &[u8]) -> Option<bool> {
    let mut stream = TcpStream::connect(url.authority()).await.ok()?;
    stream.write_all(message).await.ok()?;
    Some(matches!(stream.read_u16().await.ok()?, 0x1503 | 0x1603))
}

/// Builds a minimal TLS 1.2 ClientHello (RFC 5246, section 7.4.1.2), spelled out so that a build without TLS can send
/// it too.
fn client_hello() -> Vec<u8> {
    let record_header = [0x16, 3, 1, 0, 45];
    let handshake_header = [1, 0, 0, 41];
    let version = [3, 3];
    let random = [0; 32];
    let no_session = [0];
    let one_cipher_suite = [0, 2, 0xc0, 0x2f];
    let no_compression = [1, 0];

    [
        &record_header[..],
        &handshake_header,
        &version,
        &random,
        &no_session,
        &one_cipher_suite,
        &no_compression,
    ]
    .concat()
}

/// Returns an error message if the server completes the handshake and then closes an idle connection, which suggests
/// that it rejects the client certificate.
async fn detect_certificate_rejection(url: &Url, files: &TlsFiles) -> Option<String> {
    let stream = TcpStream::connect(url.authority()).await.ok()?;
    let mut stream = connect_tls(stream, url, files).await.ok()?;
    let error = stream.read_u8().await.err()?;

    let cause = if files.cert.is_some() {
        "rejects the"
    } else {
        "requires a"
    };
    Some(format!(
        "the server closes the connection after the handshake, so it probably {cause} client \
         certificate: {error}"
    ))
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn tls_mismatch_requires_reply_in_other_protocol() {
        let alert: &[u8] = &[0x15, 3, 3, 0, 2, 2, 40];
        let (broken, silent) = (
            Fault::Broken("closed".to_owned()),
            Fault::Silent(Duration::ZERO),
        );
        for (scheme, fault, reply, mismatch) in [
            (
                "http",
                &broken,
                alert,
                Some("the port requires TLS; use https:// in --server"),
            ),
            ("http", &broken, b"HTTP/1.1 400", None),
            ("http", &broken, b"", None),
            (
                "https",
                &silent,
                b"+PONG\r\n",
                Some("the port does not use TLS; use http:// in --server"),
            ),
            ("https", &silent, alert, None),
        ] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let url = format!("{scheme}://{}", listener.local_addr().unwrap())
                .parse()
                .unwrap();
            let server = async {
                let (mut stream, _) = listener.accept().await.unwrap();
                assert_ne!(stream.read(&mut [0; 64]).await.unwrap(), 0);
                stream.write_all(reply).await.unwrap();
            };
            let files = TlsFiles::default();
            let (found, ()) = tokio::join!(diagnose(&url, &files, fault.clone()), server);
            assert_eq!(
                found,
                mismatch.map_or(fault.clone(), |text| Fault::Tls(text.to_owned()))
            );
        }
    }
}
