//! Builds the attackers' packet envelopes, unencrypted or sealed with a stolen gossip key. Like the frames, they are
//! implemented independently of the agent.

use std::{
    fs,
    path::PathBuf,
    sync::{
        OnceLock,
        atomic::{AtomicUsize, Ordering},
    },
};

use chacha20poly1305::{
    AeadInOut as _, KeyInit as _, XChaCha20Poly1305, XNonce, aead::inout::InOutBuf,
};
use chronik_core::wire::{self, Kind, LONG_FRAME};
use rand::{RngExt as _, rngs::StdRng};
use sha2::{Digest as _, Sha256};

use super::frames::CLUSTER;

/// Length of a packet id, which identifies the process run and the packet's sequence number.
const PACKET_ID_LEN: usize = 22;
const TAG_LEN: usize = 16;

/// Limits on the number and size of the inputs saved for each fuzzer.
const MAX_CORPUS_INPUTS: usize = 500;
const MAX_CORPUS_INPUT_LEN: usize = 4_096;

/// Directory in which attack payloads are saved for the fuzzers. Nothing is saved unless it is set.
pub(crate) static CORPUS: OnceLock<PathBuf> = OnceLock::new();

/// Saves a payload as an input for the given fuzzer.
fn save_to_corpus(target: &str, kept: &AtomicUsize, payload: &[u8]) {
    let Some(corpus) = CORPUS.get() else { return };
    if payload.len() <= MAX_CORPUS_INPUT_LEN
        && kept.fetch_add(1, Ordering::Relaxed) < MAX_CORPUS_INPUTS
    {
        let dir = corpus.join(target);
        let name: String = Sha256::digest(payload)[..8]
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect();
        fs::create_dir_all(&dir).unwrap();
        fs::write(dir.join(name), payload).unwrap();
    }
}

/// One attacker's state for building envelopes.
pub(crate) struct EnvelopeBuilder {
    /// The stolen key and its id.
    stolen: Option<([u8; 32], [u8; 4])>,
    boot: [u8; 16],
    sent: u64,
    /// Id of a packet from the target, which each request must cite.
    cited_packet_id: [u8; PACKET_ID_LEN],
}

impl EnvelopeBuilder {
    pub(crate) fn new(rng: &mut StdRng, stolen: Option<[u8; 32]>) -> Self {
        let with_id = |key: [u8; 32]| {
            let digest = Sha256::new_with_prefix("chronik-agent key id 1")
                .chain_update(key)
                .finalize();
            (key, *digest.first_chunk().unwrap())
        };
        Self {
            stolen: stolen.map(with_id),
            boot: rng.random(),
            sent: 0,
            cited_packet_id: [0; PACKET_ID_LEN],
        }
    }

    pub(crate) fn datagram(&mut self, payload: &[u8]) -> Vec<u8> {
        static DATAGRAMS: AtomicUsize = AtomicUsize::new(0);
        save_to_corpus("swim", &DATAGRAMS, payload);
        self.seal(Kind::Swim, payload, &[])
    }

    /// Returns a length-prefixed request.
    pub(crate) fn request(&mut self, payload: &[u8]) -> Vec<u8> {
        static REQUESTS: AtomicUsize = AtomicUsize::new(0);
        save_to_corpus("frame", &REQUESTS, payload);
        let proof = if self.stolen.is_some() {
            self.cited_packet_id.to_vec()
        } else {
            vec![]
        };
        framed(&self.seal(Kind::Request, &[proof, payload.to_vec()].concat(), &[]))
    }

    /// Returns a length-prefixed reply, given the start of the request.
    pub(crate) fn reply(&mut self, payload: &[u8], request: &[u8]) -> Vec<u8> {
        framed(&self.seal(
            Kind::Reply,
            payload,
            request.get(7..7 + PACKET_ID_LEN).unwrap_or_default(),
        ))
    }

    /// Records a response's packet id for the next request to cite.
    pub(crate) fn record_packet_id(&mut self, answer: &[u8]) {
        if let Some(id) = answer.get(4 + 7..).and_then(|rest| rest.first_chunk()) {
            self.cited_packet_id = *id;
        }
    }

    fn seal(&mut self, kind: Kind, payload: &[u8], request: &[u8]) -> Vec<u8> {
        let Some((key, id)) = &self.stolen else {
            return wire::seal(&CLUSTER.parse().unwrap(), kind, payload).to_vec();
        };
        self.sent += 1;
        let number = self.sent.to_be_bytes();
        let length = 7 + PACKET_ID_LEN + payload.len() + TAG_LEN;
        let is_long = length >= LONG_FRAME;
        let head = [
            &[0xc7, if is_long { 3 } else { 2 }, kind as u8],
            &id[..],
            &self.boot,
            &number[2..],
        ]
        .concat();
        let cipher = XChaCha20Poly1305::new(key.into());
        let seal = |mark: u8, before: &[u8], more: &[u8], text: &mut [u8]| {
            let mut nonce = XNonce::default();
            nonce[..16].copy_from_slice(&self.boot);
            nonce[16..].copy_from_slice(&number);
            nonce[16] = mark;
            let name = [&[u8::try_from(CLUSTER.len()).unwrap()], CLUSTER.as_bytes()].concat();
            let associated_data = [before, &name, request, more].concat();
            cipher
                .encrypt_inout_detached(&nonce, &associated_data, InOutBuf::from(text))
                .unwrap()
                .to_vec()
        };
        let shown = if is_long {
            seal(
                1,
                &head,
                &((length + TAG_LEN) as u64).to_be_bytes(),
                &mut [],
            )
        } else {
            vec![]
        };
        let begin = [head, shown].concat();
        let mut text = payload.to_vec();
        let tag = seal(0, &begin, &[], &mut text);
        [begin, text, tag].concat()
    }
}

/// Prefixes a frame with its length.
pub(crate) fn framed(frame: &[u8]) -> Vec<u8> {
    [
        &u32::try_from(frame.len()).unwrap().to_be_bytes()[..],
        frame,
    ]
    .concat()
}
