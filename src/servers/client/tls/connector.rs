//! The rustls client configuration, loaded from PEM files.

use std::{
    path::Path,
    sync::{Arc, OnceLock},
};

use chronik_os::private_file;
use tokio_rustls::{
    TlsConnector,
    rustls::{
        CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore,
        SignatureScheme,
        client::{
            WebPkiServerVerifier,
            danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        },
        crypto::{self, WebPkiSupportedAlgorithms, aws_lc_rs},
        pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject as _},
        sign::CertifiedKey,
    },
};
use zeroize::Zeroizing;

/// Builds a connector from the current contents of the files.
pub(super) fn load(
    ca: Option<&Path>,
    cert: Option<&Path>,
    key: Option<&Path>,
    protocols: &[&str],
) -> Result<TlsConnector, String> {
    let ca = ca.ok_or("the port uses TLS, but --server-ca-file is not set")?;

    let provider = Arc::new(aws_lc_rs::default_provider());
    let pinned = certificates(ca)?;
    let roots = roots(ca, &pinned)?;
    let standard = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider);
    let standard = standard.build().map_err(|error| in_file(ca, &error))?;

    let verifier = Verifier::Trusting { standard, pinned };
    build(verifier, cert.zip(key), protocols)
}

/// The certificates that a server has presented, in DER.
type RecordedChain = Arc<OnceLock<Vec<Vec<u8>>>>;

/// Builds a connector that accepts and records any certificate. Its connection must carry no data.
pub(crate) fn recording(
    cert: Option<&Path>,
    key: Option<&Path>,
) -> Result<(TlsConnector, RecordedChain), String> {
    let chain = RecordedChain::default();
    let build = |identity| build(Verifier::Recording(chain.clone()), identity, &[]);
    // Without a usable client certificate, the server still presents its own.
    let connector = build(cert.zip(key)).or_else(|_| build(None))?;
    Ok((connector, chain))
}

/// Builds a connector that does not authenticate the server at all. Its connection must carry no secret.
pub(super) fn unverified() -> Result<TlsConnector, String> {
    build(Verifier::None, None, &[])
}

/// Builds a connector that checks the server with `verifier` and offers the application `protocols`. `identity` holds
/// the paths of the client certificate and its key, if one is to be presented.
fn build(
    verifier: Verifier,
    identity: Option<(&Path, &Path)>,
    protocols: &[&str],
) -> Result<TlsConnector, String> {
    let config = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));

    let mut config = match identity {
        None => config.with_no_client_auth(),
        Some((cert_file, key_file)) => {
            let key = private_key(key_file)?;
            config
                .with_client_auth_cert(certificates(cert_file)?, key)
                .map_err(|error| in_file(key_file, &error))?
        }
    };

    config.alpn_protocols = protocols
        .iter()
        .map(|protocol| protocol.as_bytes().to_vec())
        .collect();
    Ok(TlsConnector::from(Arc::new(config)))
}

/// Checks a CA file as `load` would.
pub fn check_ca(path: &Path) -> Result<(), String> {
    roots(path, &certificates(path)?).map(drop)
}

/// Checks a certificate file as [`load`] would.
pub(crate) fn check_cert(path: &Path) -> Result<(), String> {
    certificates(path).map(drop)
}

/// Checks a key file as [`load`] would, and that it matches the certificate if that is readable.
pub(crate) fn check_key(path: &Path, cert: &Path) -> Result<(), String> {
    let key = private_key(path)?;
    let Ok(chain) = certificates(cert) else {
        return Ok(());
    };
    let matched = CertifiedKey::from_der(chain, key, &aws_lc_rs::default_provider());
    let problem = |error| format!("it is not a valid key for {} ({error})", cert.display());
    matched
        .map(drop)
        .map_err(|error| in_file(path, &problem(error)))
}

fn roots(path: &Path, certificates: &[CertificateDer<'static>]) -> Result<RootCertStore, String> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates {
        roots
            .add(certificate.clone())
            .map_err(|error| in_file(path, &error))?;
    }
    Ok(roots)
}

fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, String> {
    let pem = Zeroizing::new(private_file::read_pem(path).map_err(|error| in_file(path, &error))?);
    PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|error| {
        if pem.contains("ENCRYPTED") {
            in_file(
                path,
                &"the key is encrypted with a passphrase, which is not supported",
            )
        } else {
            in_file(path, &format!("no private key in PEM ({error})"))
        }
    })
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let pem = private_file::read_pem(path).map_err(|error| in_file(path, &error))?;
    let found = CertificateDer::pem_slice_iter(pem.as_bytes());
    let found: Vec<_> = found
        .collect::<Result<_, _>>()
        .map_err(|error| in_file(path, &error))?;
    if found.is_empty() {
        Err(in_file(path, &"no certificate in PEM"))
    } else {
        Ok(found)
    }
}

fn in_file(path: &Path, problem: &dyn std::fmt::Display) -> String {
    format!("{}: {problem}", path.display())
}

#[derive(Debug)]
enum Verifier {
    /// Standard verification, plus pinning: a self-signed certificate that is itself in the CA file is accepted for any
    /// host name while it is valid.
    ///
    /// The certificate of `etcd --auto-tls` needs this: it names the listen address, often 0.0.0.0, and newer versions
    /// mark it as a CA.
    Trusting {
        standard: Arc<WebPkiServerVerifier>,
        pinned: Vec<CertificateDer<'static>>,
    },
    Recording(RecordedChain),
    /// Does not read the certificate, which may be of a kind that rustls cannot parse, such as X.509 version 1.
    None,
}

fn algorithms() -> WebPkiSupportedAlgorithms {
    aws_lc_rs::default_provider().signature_verification_algorithms
}

impl ServerCertVerifier for Verifier {
    /// Accepts and records any certificate if this is `Recording`. Otherwise verifies it as usual, but forgives a
    /// pinned certificate, one that is itself in the CA file, a wrong name or an error of the kind `Other`.
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let (standard, pinned) = match self {
            Self::Trusting { standard, pinned } => (standard, pinned),
            Self::None => return Ok(ServerCertVerified::assertion()),
            Self::Recording(chain) => {
                let mut presented = vec![certificate.to_vec()];
                for intermediate in intermediates {
                    presented.push(intermediate.to_vec());
                }
                // Only the first handshake is recorded.
                chain.set(presented).ok();
                return Ok(ServerCertVerified::assertion());
            }
        };

        match standard.verify_server_cert(certificate, intermediates, name, ocsp, now) {
            // `Other` is any error for which rustls has no variant, and is listed for a CA certificate used by a
            // server. The validity period is checked before that mark and before the name.
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForName
                | CertificateError::NotValidForNameContext { .. }
                | CertificateError::Other(_),
            )) if pinned.contains(certificate) => Ok(ServerCertVerified::assertion()),
            result => result,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if matches!(self, Self::None) {
            return Ok(HandshakeSignatureValid::assertion());
        }
        crypto::verify_tls12_signature(message, certificate, signature, &algorithms())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if matches!(self, Self::None) {
            return Ok(HandshakeSignatureValid::assertion());
        }
        crypto::verify_tls13_signature(message, certificate, signature, &algorithms())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        algorithms().supported_schemes()
    }
}
