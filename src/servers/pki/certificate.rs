//! Describes certificates without the types of the libraries, which not every build has.

use std::{
    collections::BTreeSet,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use chronik_rules::certificate::Validity;

use crate::pki::fingerprints;

/// The CommonName of the hosts' certificates. etcd accepts no other from a peer, and no client gets it.
pub const HOST_NAME: &str = "chronik-agent";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Certificate {
    pub(super) der: Vec<u8>,
    pub public_key: Vec<u8>,
    pub subject: String,
    /// The DNS names and IP addresses for which it is valid.
    pub(super) names: BTreeSet<String>,
    pub validity: Validity,
    pub is_self_signed: bool,
    pub(super) is_ca: bool,
    /// False if the certificate has no basic constraints, or a path length of 0, which allows no CA below it.
    pub(super) can_delegate: bool,
    pub(super) has_name_constraints: bool,
}

impl Certificate {
    pub fn has_name(&self, name: &str) -> bool {
        self.names.iter().any(|own| own.eq_ignore_ascii_case(name))
    }
}

/// Returns the ids of the certificates' keys, without repetitions.
pub fn key_ids<'a>(certificates: impl IntoIterator<Item = &'a Certificate>) -> Vec<String> {
    let mut seen = BTreeSet::new();
    let mut ids = Vec::new();
    for certificate in certificates {
        let is_new = seen.insert(&certificate.public_key);
        if is_new {
            ids.push(fingerprints::id(&certificate.public_key));
        }
    }
    ids
}

/// The contents of a new certificate.
#[cfg_attr(
    not(feature = "tls"),
    expect(dead_code, reason = "this build signs nothing")
)]
pub(super) struct Request<'a> {
    pub(super) common_name: &'a str,
    pub(super) usage: Usage,
    /// DNS names and IP addresses.
    pub(super) names: &'a [String],
    pub(super) validity: Validity,
    /// The subject's private key.
    pub(super) key: &'a [u8],
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Usage {
    Ca,
    Host,
    Client,
}

pub fn unix_seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_secs()
}

pub(super) fn system_time(seconds: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(seconds)
}

pub fn format_time(seconds: u64) -> String {
    const END_OF_YEAR_9999: u64 = 253_402_300_799;
    humantime::format_rfc3339_seconds(system_time(seconds.min(END_OF_YEAR_9999))).to_string()
}
