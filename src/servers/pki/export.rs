//! Issues the last certificates of a host that leaves automatic TLS, and splits the CA file for use with OpenSSL.

use std::{path::Path, time::SystemTime};

use zeroize::Zeroizing;

use super::{
    authority::{Authority, Credential, encode, parse_certificates, read_certificates},
    certificate::{HOST_NAME, Request, Usage},
    host,
    settings::parse_name,
    x509,
};

/// All of it is PEM. Both certificates last as long as the CA, because nothing renews them.
pub struct TlsExport {
    pub server: Credential,
    pub root: Credential,
    pub trusted: String,
    /// True if the server trusts a CA that the CA file has dropped. It stays trusted, because a peer may need it.
    pub has_retired_ca: bool,
    /// The signing certificate and its key.
    pub issuer: Zeroizing<String>,
    /// What must follow each certificate that the issuer signs.
    pub chain: String,
}

impl TlsExport {
    /// Issues a certificate for etcd and one for its root user. The server's names are those of the certificate in
    /// `data_dir`, which may have expired, and the valid ones among `peer_hosts`.
    pub fn new(
        authority: &Authority,
        data_dir: &Path,
        peer_hosts: &[&str],
        now: SystemTime,
    ) -> Result<Self, String> {
        // These are the files that `exec` wrote for etcd: the CAs that it trusts, and its certificate.
        let [ca_file, cert_file, _] = host::files(data_dir);
        let loaded_cas = read_certificates(&ca_file);
        let Some(current) = read_certificates(&cert_file).into_iter().next() else {
            return Err(format!(
                "{} is not a certificate: restart etcd while its agent runs",
                cert_file.display()
            ));
        };
        if !authority.is_trusted_by(&loaded_cas) {
            let path = ca_file.display();
            return Err(format!(
                "--ca-file is not the CA that etcd trusts in {path}: give this cluster's file"
            ));
        }

        let mut names = current.names;
        names.extend(peer_hosts.iter().filter_map(|host| parse_name(host).ok()));
        // `HOST_NAME` is the fixed CommonName that all hosts share, and the only one that etcd accepts from a peer.
        let server = authority.issue(&Request {
            common_name: HOST_NAME,
            usage: Usage::Host,
            names: &Vec::from_iter(names),
            validity: authority.validity(now, None)?,
            key: &x509::generate_key()?,
        })?;
        // etcd takes the CommonName of a client certificate as the user, so this one logs in as root.
        let root = authority.issue_client("root", now, None)?;

        let mut retired_cas = loaded_cas;
        retired_cas.retain(|ca| !authority.certificates().contains(ca));

        // The CA file, with the signing certificate in place of all the trusted ones.
        let issuer: Zeroizing<String> = authority
            .to_pem()
            .replace(&authority.bundle(), &encode([authority.signer()]))
            .into();
        let chain = encode(parse_certificates(&server.cert)?.iter().skip(1));

        Ok(Self {
            server,
            root,
            trusted: authority.bundle() + &encode(&retired_cas),
            has_retired_ca: !retired_cas.is_empty(),
            issuer,
            chain,
        })
    }
}
