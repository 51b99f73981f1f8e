//! Encodes frames and datagrams independently of the agent, so that tests can send messages that the agent refuses to
//! produce.

use std::net::{IpAddr, SocketAddr};

use ed25519_dalek::{Signer as _, SigningKey};
use rand::{RngExt as _, rngs::StdRng};
use sha2::{Digest as _, Sha256};

pub(crate) const CLUSTER: &str = "chronik";

/// A fake node: a signing key and the identity that it claims.
pub(crate) struct FakeNode {
    key: SigningKey,
    pub(crate) id: [u8; 16],
    pub(crate) addr: SocketAddr,
    pub(crate) epoch: u64,
}

impl FakeNode {
    pub(crate) fn new(rng: &mut StdRng, addr: SocketAddr) -> Self {
        let key = SigningKey::from_bytes(&rng.random());
        let digest = Sha256::new_with_prefix("chronik-agent node 1")
            .chain_update(key.verifying_key())
            .finalize();
        let mut first = [0; 16];
        first.copy_from_slice(&digest[..16]);
        let id = *uuid::Builder::from_custom_bytes(first).as_uuid().as_bytes();
        Self {
            key,
            id,
            addr,
            epoch: 1_800_000_000_000,
        }
    }

    fn sign(&self, domain: &str, content: &[u8]) -> Vec<u8> {
        sign(&self.key, domain, content)
    }

    pub(crate) fn generation(&self) -> Vec<u8> {
        [&self.id[..], &(self.epoch << 16).to_be_bytes()].concat()
    }

    pub(crate) fn peer(&self) -> Vec<u8> {
        peer(&self.generation(), self.addr)
    }

    /// Encodes the node's metadata version, process number and signature for this generation.
    fn sign_metadata(&self, version: u32, metadata: &[u8]) -> Vec<u8> {
        let ip = match self.addr.ip() {
            IpAddr::V4(ip) => ip.to_ipv6_mapped().octets(),
            IpAddr::V6(ip) => ip.octets(),
        };
        let content = [
            &self.addr.port().to_be_bytes()[..],
            &ip,
            &self.epoch.to_be_bytes(),
            &version.to_be_bytes(),
            &7_u64.to_be_bytes(),
            &Sha256::digest(metadata),
        ]
        .concat();
        self.sign("chronik-agent life 1", &content)
    }

    /// Encodes the node's record for a state exchange.
    pub(crate) fn record(&self, version: u32, metadata: &[u8]) -> Vec<u8> {
        let seal = self.sign_metadata(version, metadata);
        map(&[
            (2, number(0, version.into())),
            (3, bytes(metadata)),
            (4, bytes(&self.peer())),
            (5, number(0, 7)),
            (6, bytes(&seal)),
        ])
    }

    /// Encodes the node's record for a datagram.
    pub(crate) fn rumour(&self, version: u32, metadata: &[u8]) -> Vec<u8> {
        let seal = self.sign_metadata(version, metadata);
        [
            &[1],
            &self.peer()[..],
            &version.to_be_bytes(),
            &7_u64.to_be_bytes(),
            &seal,
            metadata,
        ]
        .concat()
    }

    /// Encodes a maximum-size bootstrap request to node `to`, filled with signed reports that each have a different
    /// number.
    pub(crate) fn bootstrap_request(&self, to: [u8; 16]) -> Vec<u8> {
        let report = |number: u64| {
            let content = map(&[(0, super::frames::number(0, number)), (3, vec![0xa0])]);
            statement(&self.key, "chronik-agent report 1", &content)
        };
        let reports: Vec<_> = (1..=8_000).map(report).collect();
        let known = map(&[
            (0, list(&[])),
            (1, list(&reports)),
            (2, list(&[])),
            (3, list(&[])),
        ]);
        let message = map(&[(0, text(CLUSTER)), (1, variant(7, &[known]))]);
        let seal = self.sign("chronik-agent message 1", &[&to[..], &message].concat());
        variant(2, &[bytes(&seal), bytes(&message)])
    }

    /// Encodes the node's leave message, valid or forged, for a state exchange.
    pub(crate) fn leave_message(&self, is_right: bool) -> Vec<u8> {
        let mut seal = self.sign("chronik-agent goodbye 1", &self.generation());
        seal[40] ^= u8::from(!is_right);
        [self.generation(), seal].concat()
    }
}

/// Returns the public key and its signature over `content` in the given domain.
fn sign(key: &SigningKey, domain: &str, content: &[u8]) -> Vec<u8> {
    let length = |text: &str| u8::try_from(text.len()).unwrap();
    let bytes = [
        &[length(domain)],
        domain.as_bytes(),
        &[length(CLUSTER)],
        CLUSTER.as_bytes(),
        content,
    ]
    .concat();
    [
        key.verifying_key().to_bytes().to_vec(),
        key.sign(&bytes).to_bytes().to_vec(),
    ]
    .concat()
}

/// Encodes a signed statement.
pub(crate) fn statement(key: &SigningKey, domain: &str, content: &[u8]) -> Vec<u8> {
    list(&[
        text(CLUSTER),
        bytes(content),
        bytes(&sign(key, domain, content)),
    ])
}

pub(crate) fn peer(generation: &[u8], addr: SocketAddr) -> Vec<u8> {
    let ip = match addr.ip() {
        IpAddr::V4(ip) => [&[4], &ip.octets()[..]].concat(),
        IpAddr::V6(ip) => [&[6], &ip.octets()[..]].concat(),
    };
    [generation, &ip, &addr.port().to_be_bytes()].concat()
}

/// Encodes a member's state: 0 alive, 1 suspect, 2 failed.
pub(crate) fn member(peer: &[u8], incarnation: u16, state: u8) -> Vec<u8> {
    [peer, &incarnation.to_be_bytes(), &[state]].concat()
}

pub(crate) fn number(major: u8, value: u64) -> Vec<u8> {
    let head = major << 5;
    match value {
        0..24 => vec![head | u8::try_from(value).unwrap()],
        24..0x1_0000 => [
            &[head | 25][..],
            &u16::try_from(value).unwrap().to_be_bytes(),
        ]
        .concat(),
        0x1_0000..0x1_0000_0000 => [
            &[head | 26][..],
            &u32::try_from(value).unwrap().to_be_bytes(),
        ]
        .concat(),
        _ => [&[head | 27][..], &value.to_be_bytes()].concat(),
    }
}

pub(crate) fn bytes(bytes: &[u8]) -> Vec<u8> {
    [number(2, bytes.len() as u64), bytes.to_vec()].concat()
}

pub(crate) fn text(text: &str) -> Vec<u8> {
    [number(3, text.len() as u64), text.as_bytes().to_vec()].concat()
}

pub(crate) fn list(items: &[Vec<u8>]) -> Vec<u8> {
    [number(4, items.len() as u64), items.concat()].concat()
}

pub(crate) fn map(fields: &[(u64, Vec<u8>)]) -> Vec<u8> {
    let inside: Vec<u8> = fields
        .iter()
        .flat_map(|(key, value)| [number(0, *key), value.clone()].concat())
        .collect();
    [number(5, fields.len() as u64), inside].concat()
}

/// Encodes a request or reply variant.
pub(crate) fn variant(which: u64, fields: &[Vec<u8>]) -> Vec<u8> {
    list(&[number(0, which), list(fields)])
}

pub(crate) fn state(sender: &[u8], members: &[u8], left: &[u8], records: &[Vec<u8>]) -> Vec<u8> {
    map(&[
        (0, bytes(sender)),
        (1, bytes(members)),
        (2, bytes(left)),
        (3, list(records)),
    ])
}

pub(crate) fn metadata(name: &str, endpoint: &str, tags: &[(String, String)]) -> Vec<u8> {
    let pairs = |pairs: &[(String, String)]| {
        let inside: Vec<u8> = pairs
            .iter()
            .flat_map(|(key, value)| [text(key), text(value)].concat())
            .collect();
        [number(5, pairs.len() as u64), inside].concat()
    };
    let endpoints = [("raft".to_owned(), endpoint.to_owned())];
    map(&[
        (0, text(name)),
        (1, vec![0xf4]),
        (3, pairs(&endpoints)),
        (4, pairs(tags)),
    ])
}

/// Encodes the payload of a SWIM datagram from `src` to `dst`: message tag, body, updates and broadcast items.
pub(crate) fn swim(
    src: &[u8],
    dst: &[u8],
    tag: u8,
    rest: &[u8],
    updates: &[Vec<u8>],
    items: &[Vec<u8>],
) -> Vec<u8> {
    let mark = crc32fast::hash(dst).to_be_bytes();
    let items: Vec<u8> = items
        .iter()
        .flat_map(|item| [&u16::try_from(item.len()).unwrap().to_be_bytes()[..], item].concat())
        .collect();
    let count = u16::try_from(updates.len()).unwrap().to_be_bytes();
    [
        src,
        &[0, 0],
        &mark,
        &[tag],
        rest,
        &count,
        &updates.concat(),
        &items,
    ]
    .concat()
}
