//! The CA file. All of its certificates are trusted, and its one key signs.
//!
//! etcd reads its trusted CAs only when it starts. A rotation therefore cross-signs the new CA with the old one, so that
//! servers and clients that know only the old CA accept the new certificates.

use std::{
    iter::{once, successors},
    path::Path,
    time::{Duration, SystemTime},
};

use chronik_os::private_file::{self, AllowedOwner, PrivateFileError};
use chronik_providers::text;
use chronik_rules::certificate::Validity;
use zeroize::Zeroizing;

use super::{
    certificate::{
        Certificate, HOST_NAME, Request, Usage, format_time, key_ids, system_time, unix_seconds,
    },
    pem, x509,
};

const CA_LIFETIME: Duration = Duration::from_hours(3_653 * 24);
/// A new CA is already valid for a host whose clock is this far behind.
const BACKDATING: Duration = Duration::from_hours(30 * 24);
/// Clients reject much longer chains.
const MAX_INTERMEDIATES: usize = 4;
const MAX_COMMON_NAME: usize = 64;
/// Begins the name of a generated CA. Its family follows and, after a rotation, a hyphen and a random number.
const CA_NAME: &str = "chronik-agent CA ";
const PRIVATE_KEY: &str = "PRIVATE KEY";

#[derive(Clone, PartialEq, Eq)]
pub struct Authority {
    certificates: Vec<Certificate>,
    signer: Certificate,
    key: Zeroizing<Vec<u8>>,
    /// The PEM label, which names the key's encoding.
    key_label: String,
}

/// A certificate with its chain, and its key, in PEM.
pub struct Credential {
    pub cert: String,
    pub key: Zeroizing<String>,
    pub expires: SystemTime,
}

impl Authority {
    pub fn generate(now: SystemTime) -> Result<Self, String> {
        Self::create(now, None)
    }

    /// Returns a new CA that also trusts all that this one does.
    pub fn rotate(&self, now: SystemTime) -> Result<Self, String> {
        if !self.signer.can_delegate {
            return Err(
                "this CA may not sign another (pathlen:0): see \"Your own CA\" in how-to/tls.md"
                    .to_owned(),
            );
        }
        Self::create(now, Some(self))
    }

    /// Generates a key and a self-signed CA. With a `previous` CA, the result also trusts all of that one's
    /// certificates.
    fn create(now: SystemTime, previous: Option<&Self>) -> Result<Self, String> {
        let key = x509::generate_key()?;
        let random = rand::random::<u32>();
        let common_name = match previous.and_then(|previous| family(&previous.signer)) {
            Some(family) => format!("{CA_NAME}{family}-{random:08x}"),
            None => format!("{CA_NAME}{random:08x}"),
        };
        let request = Request {
            common_name: &common_name,
            usage: Usage::Ca,
            names: &[],
            validity: Validity {
                not_before: unix_seconds(now - BACKDATING),
                not_after: unix_seconds(now + CA_LIFETIME),
            },
            key: &key,
        };
        let signer = x509::sign(&request, None)?;

        let mut certificates = vec![signer.clone()];
        if let Some(previous) = previous {
            // The cross-signed certificate makes the new CA acceptable to those that know only the previous one.
            certificates.push(previous.sign(&request)?);
            certificates.extend_from_slice(&previous.certificates);
        }
        Ok(Self {
            certificates,
            signer,
            key,
            key_label: PRIVATE_KEY.to_owned(),
        })
    }

    /// Returns this CA without trust in any other. Its cross-signed certificate stays, and gives the old CA no power.
    pub fn retire_others(&self) -> Self {
        let mut retired = self.clone();
        retired
            .certificates
            .retain(|certificate| certificate.public_key == self.signer.public_key);
        retired
    }

    pub fn read(path: &Path) -> Result<Self, String> {
        read_private(path)
            .and_then(|text| Self::parse(&text))
            .map_err(|error| format!("{}: {error}", path.display()))
    }

    /// Parses a CA file. It must hold exactly one private key, and for that key a CA certificate without name
    /// constraints, which becomes the signer. All certificates in the file are trusted.
    pub fn parse(text: &str) -> Result<Self, String> {
        let blocks = pem::blocks(text)?;
        let certificates = parse_certificates(text)?;

        let key_blocks: Vec<_> = blocks
            .iter()
            .filter(|block| block.label.ends_with(PRIVATE_KEY))
            .collect();
        let [key_block] = key_blocks[..] else {
            return Err(format!(
                "it has {} private keys: put the CA's certificate and its key in one PEM file",
                key_blocks.len()
            ));
        };
        let key = Zeroizing::new(key_block.decode()?);
        let public_key = x509::public_key(&key)?;

        // The key may have several certificates. The one that expires last signs, and in a tie a self-signed one.
        let signer = certificates
            .iter()
            .filter(|certificate| certificate.public_key == public_key)
            .max_by_key(|certificate| (certificate.validity.not_after, certificate.is_self_signed))
            .cloned()
            .ok_or("it has no certificate for its key: add the CA's certificate")?;
        if !signer.is_ca || signer.has_name_constraints {
            return Err(format!(
                "{:?} cannot sign for every host: use a certificate with CA:TRUE, keyCertSign and \
                 no name constraints",
                signer.subject
            ));
        }

        Ok(Self {
            certificates,
            signer,
            key,
            key_label: key_block.label.to_owned(),
        })
    }

    pub fn to_pem(&self) -> Zeroizing<String> {
        (self.bundle() + &Zeroizing::new(pem::encode(&self.key_label, &self.key))).into()
    }

    /// Returns `text` with this CA in place of its PEM blocks.
    pub fn replace_in(&self, text: &str) -> Result<Zeroizing<String>, String> {
        let other = Zeroizing::new(pem::other_text(text)?);
        Ok(format!("{}\n{}", other.trim_end(), *self.to_pem())
            .trim_start_matches('\n')
            .to_owned()
            .into())
    }

    /// Returns the trusted certificates in PEM.
    pub fn bundle(&self) -> String {
        encode(&self.certificates)
    }

    /// Returns a client's bundle, and whether it has the root, without which OpenSSL rejects an intermediate CA. The CAs
    /// above this one are kept from the client's `previous` bundle.
    pub fn client_bundle(&self, previous: &[Certificate]) -> (String, bool) {
        let mut chain = vec![&self.signer];
        let mut last = &self.signer;
        while !last.is_self_signed && chain.len() <= MAX_INTERMEDIATES {
            let mut known = self.certificates.iter().chain(previous);
            let Some(issuer) = known.find(|ca| x509::is_signed_by(last, ca)) else {
                break;
            };
            chain.push(issuer);
            last = issuer;
        }
        let has_root = last.is_self_signed;

        chain.retain(|ca| !self.certificates.contains(ca));
        (self.bundle() + &encode(chain), has_root)
    }

    /// Returns the ids of the trusted CAs, beginning with the one that signs.
    pub fn ids(&self) -> Vec<String> {
        key_ids(once(&self.signer).chain(&self.certificates))
    }

    pub fn signer(&self) -> &Certificate {
        &self.signer
    }

    pub fn certificates(&self) -> &[Certificate] {
        &self.certificates
    }

    /// Returns true if a server that has loaded the CAs `trusted` accepts this one's certificates.
    pub fn is_trusted_by(&self, trusted: &[Certificate]) -> bool {
        let mut chain = vec![self.signer.clone()];
        chain.extend(self.intermediates().cloned());
        find_anchor(trusted, &chain).is_some()
    }

    /// Returns true if hosts with this file and hosts with the `installed` one accept each other, and if it brings
    /// back no CA that has been retired.
    pub fn can_follow(&self, installed: &Self) -> bool {
        // A retired CA is gone from the installed file, but a certificate that it cross-signed is still there.
        let is_retired = |ca: &Certificate| {
            let remaining = &installed.certificates;
            let is_present = remaining
                .iter()
                .any(|other| other.public_key == ca.public_key);
            !is_present && remaining.iter().any(|other| x509::is_signed_by(other, ca))
        };
        if self.certificates.iter().any(is_retired) {
            return false;
        }

        self.is_trusted_by(&installed.certificates) && installed.is_trusted_by(&self.certificates)
    }

    /// Without a `lifetime`, the certificate lasts as long as the CA.
    pub fn issue_client(
        &self,
        name: &str,
        now: SystemTime,
        lifetime: Option<Duration>,
    ) -> Result<Credential, String> {
        check_client_name(name).map_err(|problem| format!("{name:?} {problem}"))?;

        let validity = self.validity(now, lifetime)?;
        let key = x509::generate_key()?;
        self.issue(&Request {
            common_name: name,
            usage: Usage::Client,
            names: &[],
            validity,
            key: &key,
        })
    }

    /// Returns the validity of a certificate that is issued at `now`. Without a `lifetime`, it lasts as long as the CA.
    /// Fails if the CA is not valid at that time.
    pub(super) fn validity(
        &self,
        now: SystemTime,
        lifetime: Option<Duration>,
    ) -> Result<Validity, String> {
        let ca_validity = self.signer.validity;
        let lifetime_seconds = lifetime.map(|lifetime| lifetime.as_secs());
        if let Some(validity) = ca_validity.for_issue(unix_seconds(now), lifetime_seconds) {
            return Ok(validity);
        }

        let from = format_time(ca_validity.not_before);
        let to = format_time(ca_validity.not_after);
        Err(format!(
            "the CA is valid only from {from} to {to}: correct this host's clock, or rotate the CA"
        ))
    }

    pub(super) fn issue(&self, request: &Request<'_>) -> Result<Credential, String> {
        Ok(Credential {
            cert: encode(once(&self.sign(request)?).chain(self.intermediates())),
            key: pem::encode(PRIVATE_KEY, request.key).into(),
            expires: system_time(request.validity.not_after),
        })
    }

    fn sign(&self, request: &Request<'_>) -> Result<Certificate, String> {
        let signed = x509::sign(request, Some((&self.signer, &self.key)))?;

        // rcgen keeps only one attribute of each type in the issuer's name.
        if !x509::is_signed_by(&signed, &self.signer) {
            return Err(format!(
                "cannot sign as {:?}: use a P-256, P-384 or RSA CA whose name repeats no attribute",
                self.signer.subject
            ));
        }
        Ok(signed)
    }

    /// Returns the certificates that lead from the key to a root, or to the CAs before a rotation.
    fn intermediates(&self) -> impl Iterator<Item = &Certificate> {
        let non_roots = || self.certificates.iter().filter(|ca| !ca.is_self_signed);
        let first = non_roots().find(|ca| ca.public_key == self.signer.public_key);
        let chain = successors(first, move |last| {
            non_roots().find(|issuer| x509::is_signed_by(last, issuer))
        });
        chain.take(MAX_INTERMEDIATES)
    }
}

/// Returns the longest-lived of the `trusted` certificates to which `chain` leads. It only serves diagnosis.
pub fn find_anchor<'a>(
    trusted: &'a [Certificate],
    chain: &[Certificate],
) -> Option<&'a Certificate> {
    trusted
        .iter()
        .filter(|ca| chain.iter().any(|link| leads_to(link, ca)))
        .max_by_key(|ca| ca.validity.not_after)
}

/// Returns true if rotations have made one of `issuers` from one of the `trusted` CAs. The signature shows one rotation.
/// The next retires that signature, and only the family is left to show the descent.
pub fn descends_from(issuers: &[Certificate], trusted: &[Certificate]) -> bool {
    // A company's root also signs the CAs of other deployments, so only a generated CA counts.
    let mut generated = issuers.iter().filter(|issuer| family(issuer).is_some());
    generated.any(|issuer| {
        trusted
            .iter()
            .any(|ca| x509::is_signed_by(issuer, ca) || family(ca) == family(issuer))
    })
}

/// Returns the random id that a generated CA passes on in each rotation.
fn family(ca: &Certificate) -> Option<&str> {
    let (_, ids) = ca.subject.split_once(CA_NAME)?;
    ids.get(..8)
}

/// Returns true if `certificate` is one of `ca` itself, or is signed by it.
fn leads_to(certificate: &Certificate, ca: &Certificate) -> bool {
    let is_same_ca = certificate.public_key == ca.public_key && certificate.subject == ca.subject;
    is_same_ca || x509::is_signed_by(certificate, ca)
}

/// Checks that `name` can be the CommonName of a client certificate. `HOST_NAME` is refused, because etcd would accept
/// such a certificate from a peer. The error is worded to follow the name.
pub fn check_client_name(name: &str) -> Result<(), String> {
    if name.eq_ignore_ascii_case(HOST_NAME) {
        return Err("is reserved for the servers: choose another name".to_owned());
    }

    let is_valid = name.starts_with(char::is_alphanumeric)
        && name.len() <= MAX_COMMON_NAME
        && name
            .chars()
            .all(|char| char.is_alphanumeric() || "-_.:@".contains(char));
    if is_valid {
        Ok(())
    } else {
        Err(format!(
            "is not a name of up to {MAX_COMMON_NAME} letters, digits and -_.:@"
        ))
    }
}

/// Returns the certificates in a file, or none if it is unusable.
pub fn read_certificates(path: &Path) -> Vec<Certificate> {
    private_file::read_pem(path)
        .ok()
        .and_then(|text| parse_certificates(&text).ok())
        .unwrap_or_default()
}

pub(super) fn parse_certificates(text: &str) -> Result<Vec<Certificate>, String> {
    pem::blocks(text)?
        .iter()
        .filter(|block| block.label == pem::CERTIFICATE)
        .map(|block| x509::parse(&block.decode()?))
        .collect()
}

/// Any user may own the file, because the agent and the server share it.
pub fn read_private(path: &Path) -> Result<Zeroizing<String>, String> {
    match private_file::read(path, AllowedOwner::Any) {
        Ok(bytes) => text::decode_commented(&bytes)
            .map(Zeroizing::new)
            .map_err(|error| error.to_string()),
        Err(PrivateFileError::Io(error)) => Err(error.to_string()),
        Err(PrivateFileError::TooPermissive { .. } | PrivateFileError::WrongOwner { .. }) => {
            Err("other users can read or change it: set its mode to 0600 or 0640".to_owned())
        }
    }
}

pub(super) fn encode<'a>(certificates: impl IntoIterator<Item = &'a Certificate>) -> String {
    certificates
        .into_iter()
        .map(|certificate| pem::encode(pem::CERTIFICATE, &certificate.der))
        .collect()
}
