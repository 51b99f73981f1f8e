//! The encrypted envelope: XChaCha20-Poly1305 around every datagram and frame, using the shared gossip key.
//!
//! ```text
//! magic 0xC7 | version 2 | kind | key id 4 | boot id 16 | number 6 | ciphertext | tag 16
//! ```
//!
//! Frames of 4 KiB or more use version 3 and have a second tag before the ciphertext, which authenticates the header
//! and the frame length. The receiver can therefore check from the first bytes that the sender has the key, and buffers
//! nothing further from unauthenticated peers. That tag's nonce is the packet's nonce with the first of its two zero
//! bytes set to one.
//!
//! The associated data consists of everything before the ciphertext (including the kind, and thus the direction), the
//! cluster name, which is not transmitted, and, in a response, the request's boot id and number, which bind the
//! response to that request. [`Kind::Refusal`], which only asks for or states a cluster name, is not bound to a name.
//!
//! **Nonces never repeat.** A nonce is the boot id, two zero bytes and the packet number. The boot id is 16 random
//! bytes generated at process start. The number increases with every packet on either transport, and never restarts
//! under the same boot id. Two packets therefore share a nonce only if two processes generate the same 128 bits. After
//! 2^40 starts, more than a million nodes perform in a lifetime, the probability of that is 2^80 / 2^129 = 2^-49.
//! Restarts, lost disks and wrong clocks do not matter, because neither disk nor clock is used. 10^12 packets need 40
//! of the number's 48 bits; if the numbers ever run out, the next boot id is derived by hashing the previous one. (Two
//! copies of one running virtual machine do share nonces: a snapshot that includes memory must not be resumed twice.)
//!
//! **Replayed packets are rejected.** An attacker without the key can record packets and resend them. Each process
//! remembers the numbers it has seen for each boot id, so it never accepts a packet twice. A packet from a sender that
//! it does not remember is accepted only with proof of freshness:
//!
//! * A request must quote the id of a packet sent by the receiving process. Otherwise the response is a challenge,
//!   whose id the sender can then quote. This binds the request to one process. If that process has just started or has
//!   evicted a sender, none of the ids that old requests quote are valid.
//! * A response is bound to its request, which was sent moments earlier.
//! * A datagram with an unknown boot id must come from a generation (node id, epoch and rejoins) that is an active member
//!   in the local view, which this node can only have learnt from fresh packets. Each datagram also identifies its
//!   recipient's generation by a four-byte checksum. Packets recorded before either side restarted are therefore
//!   invalid, and packets recorded between two running generations are in the receiver's replay window. An attacker who
//!   can hold back datagrams can only delay a sender's first one, as the network itself can.
//! * A leave message names no recipient. Replaying it is harmless, because it only says that a generation has ended,
//!   and generations never return.
//!
//! None of this depends on the wall clock, so even a clock that is wrong by a year does not isolate a node.

use bytes::{BufMut as _, Bytes, BytesMut};
use chacha20poly1305::{
    AeadInOut as _, KeyInit as _, Tag, XChaCha20Poly1305, XNonce, aead::inout::InOutBuf,
};
use sha2::{Digest as _, Sha256};

use super::{
    error::WireError,
    key::{Key, KeyId, Keyring},
    packet::{
        Kind, LONG_FRAME, LONG_VERSION, MAGIC, MAX_DATAGRAM, MAX_PAYLOAD, OpenedPacket,
        PLAIN_VERSION, PacketOrigin, ReplayCheck, SEALED_VERSION,
    },
    packet_id::{BOOT_ID_LEN, BootId, MAX_NUMBER, NUMBER_LEN, PacketId},
    replay_window::{Freshness, ReplayWindows},
};
use crate::node::{ClusterName, NodeId};

/// Length of the header, which is everything before the ciphertext, in bytes.
const HEADER_LEN: usize = 3 + 4 + BOOT_ID_LEN + NUMBER_LEN;
/// Length of the Poly1305 authentication tag, in bytes.
const TAG_LEN: usize = 16;
/// Total overhead of the encrypted envelope, in bytes.
const OVERHEAD: usize = HEADER_LEN + TAG_LEN;
// foca fills a message up to MAX_PAYLOAD, and it is then shortened by twenty bytes.
const _: () = assert!(MAX_PAYLOAD - 20 + OVERHEAD <= MAX_DATAGRAM);
const _: () = assert!(OVERHEAD <= 45);

/// What an agent needs to encrypt gossip: the keys, and a random id for this run of the process, which keeps nonces
/// unique.
#[derive(Debug, Clone)]
pub struct Encryption {
    /// The gossip encryption keys.
    pub keyring: Keyring,
    /// The boot id, which prefixes every nonce. It must be freshly generated at each start by a cryptographically
    /// secure random number generator.
    pub boot: [u8; 16],
}

/// An encrypted packet and its id.
pub(super) struct SealedPacket {
    pub(super) packet: Bytes,
    pub(super) id: PacketId,
}

/// Returns true if the packet's first bytes mark it as encrypted.
pub(super) fn is_sealed(packet: &[u8]) -> bool {
    matches!(packet, [MAGIC, SEALED_VERSION | LONG_VERSION, ..])
}

/// Encrypts and decrypts packets, and tracks replay protection state.
#[derive(Debug)]
pub(super) struct Sealer {
    keyring: Keyring,
    boot: BootId,
    /// Number of the last packet sent.
    sent: u64,
    /// The oldest of this process's packet numbers that a new sender may include in a request to prove that the request
    /// is not a replay. It is raised whenever a sender is evicted from the replay table, so that the evicted sender's
    /// old requests cannot be replayed.
    min_fresh_number: u64,
    replay_windows: ReplayWindows,
}

impl Sealer {
    pub(super) fn new(encryption: Encryption) -> Self {
        let Encryption { keyring, boot } = encryption;
        Self {
            keyring,
            boot: BootId(boot),
            sent: 0,
            min_fresh_number: 1,
            replay_windows: ReplayWindows::default(),
        }
    }

    pub(super) fn keyring(&self) -> &Keyring {
        &self.keyring
    }

    pub(super) fn set_keyring(&mut self, keyring: Keyring) {
        self.keyring = keyring;
    }

    /// Returns the id of the next packet. If the numbers run out, a new boot id keeps nonces unique.
    fn next(&mut self) -> PacketId {
        if self.sent == MAX_NUMBER {
            let digest = Sha256::digest(self.boot.0);
            self.boot = BootId(digest.first_chunk().copied().unwrap_or_default());
            self.sent = 0;
            self.min_fresh_number = 1;
        }

        self.sent += 1;
        PacketId {
            boot: self.boot,
            number: self.sent,
        }
    }

    /// Encrypts the concatenated parts of `payload` with `key`, or with the primary key if `key` is not in the keyring.
    /// For a response, `request` is the id of the request that it answers.
    pub(super) fn seal(
        &mut self,
        cluster: &ClusterName,
        key: Option<KeyId>,
        kind: Kind,
        payload: &[&[u8]],
        request: Option<PacketId>,
    ) -> SealedPacket {
        let packet_id = self.next();
        let key = key
            .and_then(|id| self.keyring.get(id))
            .unwrap_or_else(|| self.keyring.sending());

        let payload_len: usize = payload.iter().map(|part| part.len()).sum();
        let long_frame_len = OVERHEAD + TAG_LEN + payload_len;
        let is_long = OVERHEAD + payload_len >= LONG_FRAME;
        let version = if is_long {
            LONG_VERSION
        } else {
            SEALED_VERSION
        };

        let mut packet = BytesMut::with_capacity(long_frame_len);
        packet.put_slice(&[MAGIC, version, kind as u8]);
        packet.put_slice(&key.id().0);
        packet.put_slice(&packet_id.to_bytes());

        // A long frame has an extra tag over its header and length, which the receiver checks before reading on.
        if is_long {
            let associated = associated_data(&packet, cluster, request);
            let (nonce, aad) = header_tag_input(packet_id, &associated, long_frame_len);
            let header_tag = cipher(key)
                .encrypt_inout_detached(&nonce, &aad, InOutBuf::from(&mut [][..]))
                .expect("an empty message is within the cipher's length limit");
            packet.put_slice(&header_tag);
        }

        // Everything so far is authenticated, and the payload is encrypted in place.
        let aad = associated_data(&packet, cluster, request);
        let payload_start = packet.len();
        for part in payload {
            packet.put_slice(part);
        }
        let plaintext = InOutBuf::from(&mut packet[payload_start..]);
        let tag = cipher(key)
            .encrypt_inout_detached(&packet_id.nonce(), &aad, plaintext)
            .expect("a packet is shorter than 256 GiB");
        packet.put_slice(&tag);

        SealedPacket {
            packet: packet.freeze(),
            id: packet_id,
        }
    }

    /// Decrypts a packet in place, since there may be no memory to spare for a copy of a long frame. For a response,
    /// `request` is the id of the request that it must answer.
    ///
    /// # Errors
    /// Fails if the packet is not encrypted, uses an unknown key, or does not authenticate for this cluster and
    /// request.
    pub(super) fn open<'a>(
        &self,
        cluster: &ClusterName,
        packet: &'a mut [u8],
        request: Option<PacketId>,
    ) -> Result<OpenedPacket<'a>, WireError> {
        let [MAGIC, version, kind, rest @ ..] = &*packet else {
            return Err(WireError::Foreign);
        };
        let payload_start = match *version {
            SEALED_VERSION if packet.len() < LONG_FRAME => HEADER_LEN,
            LONG_VERSION => HEADER_LEN + TAG_LEN,
            PLAIN_VERSION => return Err(WireError::Plain),
            // A long frame with version 2 comes from an older agent, which authenticates frames only at their end.
            other => return Err(WireError::Version(other)),
        };

        let kind = Kind::from_byte(*kind);
        let (key_id, rest) = rest.split_first_chunk::<4>().ok_or(WireError::Foreign)?;
        let key_id = KeyId(*key_id);
        let packet_id = rest
            .first_chunk::<{ PacketId::LEN }>()
            .ok_or(WireError::Foreign)?;
        let packet_id = PacketId::from_bytes(packet_id);

        let (head, rest) = packet
            .split_at_mut_checked(payload_start)
            .ok_or(WireError::Foreign)?;
        let (payload, tag) = rest
            .split_last_chunk_mut::<TAG_LEN>()
            .ok_or(WireError::Foreign)?;

        let key = self
            .keyring
            .get(key_id)
            .ok_or(WireError::UnknownKey(key_id))?;
        cipher(key)
            .decrypt_inout_detached(
                &packet_id.nonce(),
                &associated_data(head, cluster, request),
                InOutBuf::from(&mut *payload),
                &Tag::from(*tag),
            )
            .map_err(|_| WireError::Forged(key_id))?;

        // An unknown kind is rejected only after authentication, so a modified kind byte is reported as forged.
        let kind = kind.ok_or(WireError::Foreign)?;
        Ok(OpenedPacket {
            kind,
            payload: (&*payload).into(),
            origin: Some(PacketOrigin {
                packet: packet_id,
                key: key_id,
            }),
        })
    }

    /// See [`ReplayWindows::name_sender`].
    pub(super) fn name_sender(&mut self, packet: PacketId, member: NodeId) {
        self.replay_windows.name_sender(packet.boot, member);
    }

    /// See [`ReplayWindows::prune`]. As in [`Self::admit`], the evicted senders' requests cannot be replayed.
    pub(super) fn prune_senders(&mut self, is_member: impl Fn(&NodeId) -> bool) {
        let has_evicted = self.replay_windows.prune(is_member);
        if has_evicted {
            self.min_fresh_number = self.sent + 1;
        }
    }

    /// Returns the number of replay windows.
    pub(super) fn stored_entries(&self) -> usize {
        self.replay_windows.stored_entries()
    }

    /// Checks whether a packet is a replay, and marks it as seen. See [`ReplayWindows::check_and_mark`].
    pub(super) fn check_and_mark(&mut self, packet: PacketId) -> Freshness {
        self.replay_windows.check_and_mark(packet)
    }

    /// Starts replay protection for the sender of `packet`; see [`ReplayWindows::admit`]. If that evicts another sender
    /// from the table, requests from unknown senders must from then on include a newer packet id of this process, so
    /// that the evicted sender's requests cannot be replayed.
    pub(super) fn admit(&mut self, packet: PacketId) {
        let evicted = self.replay_windows.admit(packet);
        if evicted.is_some() {
            self.min_fresh_number = self.sent + 1;
        }
    }

    /// Checks that a TCP request is not a replay. See [`super::Wire::admit_request`].
    ///
    /// `packet` is the request's own id. Its `payload` begins with `proof`, the id of a packet that the sender has
    /// received from this process, and the rest is returned if the request is fresh.
    pub(super) fn admit_request<'a>(
        &mut self,
        packet: PacketId,
        payload: &'a [u8],
    ) -> ReplayCheck<'a> {
        let Some((proof, request_payload)) = payload.split_first_chunk::<{ PacketId::LEN }>()
        else {
            return ReplayCheck::PossibleReplay;
        };
        let proof = PacketId::from_bytes(proof);

        // The quoted packet must be one of this process. Without this check, a recorded request to one member could be
        // sent to another.
        if proof.boot != self.boot {
            return ReplayCheck::PossibleReplay;
        }

        // An unknown sender must quote a packet that this process has sent since it last evicted a sender.
        let is_proof_recent = (self.min_fresh_number..=self.sent).contains(&proof.number);
        match self.check_and_mark(packet) {
            Freshness::New => ReplayCheck::Fresh(request_payload),
            Freshness::UnknownSender if is_proof_recent => {
                self.admit(packet);
                ReplayCheck::Fresh(request_payload)
            }
            Freshness::UnknownSender | Freshness::Replayed => ReplayCheck::PossibleReplay,
        }
    }
}

/// A filter that checks from the first bytes of a long frame whether its sender holds a gossip key.
#[derive(Debug, Clone)]
pub struct Gate {
    pub(super) cluster: ClusterName,
    /// The accepted keys. `None` means that encryption is off and every frame is allowed.
    pub(super) keyring: Option<Keyring>,
}

impl Gate {
    /// Returns true if the rest of a frame may be read, given its first bytes and total length. For a response,
    /// `request` is the id of the request that it must answer.
    pub fn admits(&self, begin: &[u8], length: usize, request: Option<PacketId>) -> bool {
        let Some(keyring) = &self.keyring else {
            return true;
        };
        length < LONG_FRAME
            || self
                .is_proven(keyring, begin, length, request)
                .unwrap_or(false)
    }

    /// Returns whether the header tag of a long frame is valid, or `None` if its header is malformed or names an unknown
    /// key.
    fn is_proven(
        &self,
        keyring: &Keyring,
        begin: &[u8],
        length: usize,
        request: Option<PacketId>,
    ) -> Option<bool> {
        let (head, rest) = begin.split_at_checked(HEADER_LEN)?;
        let [MAGIC, LONG_VERSION, _kind, fields @ ..] = head else {
            return None;
        };
        let (key_id, fields) = fields.split_first_chunk::<4>()?;
        let packet_id = PacketId::from_bytes(fields.first_chunk()?);
        let key = keyring.get(KeyId(*key_id))?;
        let tag = Tag::from(*rest.first_chunk()?);

        // The tag authenticates an empty message, with the header and the length as its associated data.
        let associated = associated_data(head, &self.cluster, request);
        let (nonce, aad) = header_tag_input(packet_id, &associated, length);
        let empty = InOutBuf::from(&mut [][..]);
        let verified = cipher(key).decrypt_inout_detached(&nonce, &aad, empty, &tag);
        Some(verified.is_ok())
    }
}

/// Returns the nonce and associated data for the extra authentication tag at the start of a large TCP frame. That tag
/// lets the receiver check that the sender has the key before it reads the rest.
fn header_tag_input(packet_id: PacketId, associated: &[u8], length: usize) -> (XNonce, Vec<u8>) {
    let mut nonce = packet_id.nonce();
    nonce[BOOT_ID_LEN] = 1;
    (nonce, [associated, &(length as u64).to_be_bytes()].concat())
}

fn cipher(key: &Key) -> XChaCha20Poly1305 {
    XChaCha20Poly1305::new(key.to_bytes().into())
}

/// Builds the AEAD associated data: the header, the length-prefixed cluster name and, for a response, the request's id.
fn associated_data(head: &[u8], cluster: &ClusterName, request: Option<PacketId>) -> Vec<u8> {
    // With encryption, a `Refusal` asks for or states a cluster name. It is bound to no name, because clusters that
    // share a key must be able to tell each other their names.
    let is_name_exchange = head.get(2) == Some(&(Kind::Refusal as u8));
    let name = if is_name_exchange {
        &[]
    } else {
        cluster.as_str().as_bytes()
    };
    let length = u8::try_from(name.len()).expect("a cluster name has at most 32 bytes");

    let mut all = Vec::with_capacity(HEADER_LEN + 1 + name.len() + PacketId::LEN);
    all.extend_from_slice(head);
    all.push(length);
    all.extend_from_slice(name);
    if let Some(request) = request {
        all.extend_from_slice(&request.to_bytes());
    }
    all
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use zeroize::Zeroizing;

    use super::*;

    /// Selects no particular key, so that the primary key is used.
    const PRIMARY_KEY: Option<KeyId> = None;
    /// The packet is not a response to a request.
    const NO_REQUEST: Option<PacketId> = None;

    const SHARED_KEY: u8 = 1;
    const OTHER_KEY: u8 = 2;

    // The boot ids of three processes.
    const SENDER: u8 = 1;
    const RECEIVER: u8 = 2;
    const BYSTANDER: u8 = 3;

    fn cluster(name: &str) -> ClusterName {
        name.parse().unwrap()
    }

    fn key(number: u8) -> Key {
        Key::new(Zeroizing::new([number; 32]))
    }

    fn sealer(boot: u8, key_number: u8) -> Sealer {
        Sealer::new(Encryption {
            keyring: Keyring::single(key(key_number)),
            boot: [boot; BOOT_ID_LEN],
        })
    }

    #[test]
    fn packet_opens_only_in_its_own_cluster() {
        let mut sender = sealer(SENDER, SHARED_KEY);
        let receiver = sealer(RECEIVER, SHARED_KEY);

        let SealedPacket { packet, id } = sender.seal(
            &cluster("chronik"),
            PRIMARY_KEY,
            Kind::Swim,
            &[b"pay", b"load"],
            NO_REQUEST,
        );
        assert_eq!(packet.len(), b"payload".len() + OVERHEAD);

        let mut copy = packet.to_vec();
        let opened = receiver
            .open(&cluster("chronik"), &mut copy, NO_REQUEST)
            .unwrap();
        assert_eq!(opened.kind, Kind::Swim);
        assert_eq!(&*opened.payload, &b"payload"[..]);
        assert_eq!(
            opened.origin,
            Some(PacketOrigin {
                packet: id,
                key: key(SHARED_KEY).id()
            })
        );

        // A name that is a prefix or an extension of the cluster name must be rejected too.
        for other in ["chronic", "chroni", "chronika"] {
            let error = receiver
                .open(&cluster(other), &mut packet.to_vec(), NO_REQUEST)
                .unwrap_err();
            assert_eq!(error, WireError::Forged(key(SHARED_KEY).id()), "{other}");
        }
    }

    #[test]
    fn packet_cannot_be_passed_off_as_another_kind() {
        let name = cluster("chronik");
        let mut sender = sealer(SENDER, SHARED_KEY);
        let receiver = sealer(RECEIVER, SHARED_KEY);
        let sealed = sender.seal(&name, PRIMARY_KEY, Kind::Swim, &[b"payload"], NO_REQUEST);
        let mut packet = sealed.packet.to_vec();

        let kind_offset = 2;
        assert_eq!(packet[kind_offset], Kind::Swim as u8);
        packet[kind_offset] = Kind::Reply as u8;

        assert!(receiver.open(&name, &mut packet, NO_REQUEST).is_err());
    }

    #[test]
    fn receiver_with_another_key_names_the_key_that_it_lacks() {
        let name = cluster("chronik");
        let mut sender = sealer(SENDER, SHARED_KEY);
        let receiver = sealer(RECEIVER, OTHER_KEY);
        let sealed = sender.seal(&name, PRIMARY_KEY, Kind::Swim, &[b"payload"], NO_REQUEST);
        let mut packet = sealed.packet.to_vec();

        let error = receiver.open(&name, &mut packet, NO_REQUEST).unwrap_err();

        assert_eq!(error, WireError::UnknownKey(key(SHARED_KEY).id()));
    }

    #[test]
    fn receiver_with_a_key_rejects_plaintext() {
        let receiver = sealer(RECEIVER, SHARED_KEY);
        let plain = crate::wire::plaintext::seal(&cluster("chronik"), Kind::Swim, b"payload");
        assert_eq!(
            receiver
                .open(&cluster("chronik"), &mut plain.to_vec(), NO_REQUEST)
                .unwrap_err(),
            WireError::Plain
        );
    }

    /// A long frame has an extra authentication tag after its header, so that a forgery is rejected early.
    #[test]
    fn frames_round_trip_and_only_long_ones_have_a_header_tag() {
        let mut sender = sealer(SENDER, SHARED_KEY);
        let name = cluster("chronik");

        let request = sender
            .seal(&name, PRIMARY_KEY, Kind::Request, &[b"?"], NO_REQUEST)
            .id;
        let longest_short = LONG_FRAME - OVERHEAD - 1;

        for (payload_len, header_tag_len) in [
            (0, 0),
            (longest_short, 0),
            (longest_short + 1, TAG_LEN),
            (100_000, TAG_LEN),
        ] {
            let sealed = sender
                .seal(
                    &name,
                    PRIMARY_KEY,
                    Kind::Reply,
                    &[&vec![7; payload_len]],
                    Some(request),
                )
                .packet;
            assert_eq!(
                sealed.len(),
                payload_len + OVERHEAD + header_tag_len,
                "{payload_len} bytes"
            );

            let mut copy = sealed.to_vec();
            let opened = sealer(RECEIVER, SHARED_KEY)
                .open(&name, &mut copy, Some(request))
                .unwrap();
            assert_eq!(
                &*opened.payload,
                vec![7; payload_len],
                "{payload_len} bytes"
            );
        }
    }

    /// The gate decides from the first bytes and the announced length of a frame whether to read the rest. A short
    /// frame always passes, and is authenticated once it has been read.
    #[test]
    fn long_frame_is_authenticated_from_its_first_bytes() {
        let mut sender = sealer(SENDER, SHARED_KEY);
        let name = cluster("chronik");
        let gate = |key_number, name: &str| Gate {
            cluster: cluster(name),
            keyring: Some(Keyring::single(key(key_number))),
        };
        let request = Some(
            sender
                .seal(&name, PRIMARY_KEY, Kind::Request, &[b"?"], NO_REQUEST)
                .id,
        );
        let longest_short = LONG_FRAME - OVERHEAD - 1;

        for payload_len in [0, longest_short, longest_short + 1, 100_000] {
            let payload = vec![7; payload_len];
            let reply = sender
                .seal(&name, PRIMARY_KEY, Kind::Reply, &[&payload], request)
                .packet;
            let first_bytes = &reply[..reply.len().min(HEADER_LEN + TAG_LEN)];

            let right_gate = gate(SHARED_KEY, "chronik");
            let forged_len = 8 << 20;
            assert!(
                right_gate.admits(first_bytes, reply.len(), request),
                "{payload_len} bytes"
            );
            assert!(
                !right_gate.admits(first_bytes, forged_len, request),
                "{payload_len} bytes"
            );

            let is_short = payload_len <= longest_short;
            for (case, gate, awaited_request) in [
                ("wrong key", gate(OTHER_KEY, "chronik"), request),
                ("wrong cluster", gate(SHARED_KEY, "other"), request),
                ("unrequested reply", right_gate, NO_REQUEST),
            ] {
                let is_admitted = gate.admits(first_bytes, reply.len(), awaited_request);
                assert_eq!(is_admitted, is_short, "{case}, {payload_len} bytes");
            }
        }
    }

    /// The gate decides from the first bytes and the announced length of a frame whether to read the rest.
    #[test]
    fn gate_requires_authentication_only_for_long_frames_and_only_with_a_key() {
        let with_key = Gate {
            cluster: cluster("chronik"),
            keyring: Some(Keyring::single(key(SHARED_KEY))),
        };
        let without_key = Gate {
            cluster: cluster("chronik"),
            keyring: None,
        };
        let unauthenticated: &[u8] = &[];
        let eight_mib = 8 << 20;

        assert!(with_key.admits(unauthenticated, LONG_FRAME - 1, NO_REQUEST));
        assert!(!with_key.admits(unauthenticated, LONG_FRAME, NO_REQUEST));
        assert!(without_key.admits(unauthenticated, eight_mib, NO_REQUEST));
    }

    #[test]
    fn long_frame_from_older_agent_is_a_version_error() {
        const OLDER_VERSION: u8 = 2;
        let mut sender = sealer(SENDER, SHARED_KEY);
        let name = cluster("chronik");

        // An older agent gives a long frame the envelope version of a short one.
        let mut frame = sender
            .seal(
                &name,
                PRIMARY_KEY,
                Kind::Reply,
                &[&[7; 2 * LONG_FRAME]],
                NO_REQUEST,
            )
            .packet
            .to_vec();
        let version_offset = 1;
        assert_ne!(frame[version_offset], OLDER_VERSION);
        frame[version_offset] = OLDER_VERSION;
        let gate = Gate {
            cluster: name.clone(),
            keyring: Some(Keyring::single(key(SHARED_KEY))),
        };

        // The gate rejects the frame from its first bytes, and opening those gives the reason.
        let first_bytes = &frame[..LONG_FRAME];
        assert!(!gate.admits(first_bytes, frame.len(), NO_REQUEST));
        let error = sealer(RECEIVER, SHARED_KEY)
            .open(&name, &mut first_bytes.to_vec(), NO_REQUEST)
            .unwrap_err();
        assert_eq!(error, WireError::Version(OLDER_VERSION));
        assert!(error.to_string().contains("upgrade the older"), "{error}");
    }

    #[test]
    fn response_opens_only_for_its_own_request() {
        let mut sender = sealer(SENDER, SHARED_KEY);
        let mut receiver = sealer(RECEIVER, SHARED_KEY);
        let name = cluster("chronik");
        let request = sender
            .seal(&name, PRIMARY_KEY, Kind::Request, &[b"?"], NO_REQUEST)
            .id;
        let other = sender
            .seal(&name, PRIMARY_KEY, Kind::Request, &[b"?"], NO_REQUEST)
            .id;
        let reply = receiver
            .seal(&name, PRIMARY_KEY, Kind::Reply, &[b"!"], Some(request))
            .packet;

        assert!(
            sender
                .open(&name, &mut reply.to_vec(), Some(request))
                .is_ok()
        );
        assert!(
            sender
                .open(&name, &mut reply.to_vec(), Some(other))
                .is_err()
        );
        assert!(sender.open(&name, &mut reply.to_vec(), NO_REQUEST).is_err());

        let unasked = receiver
            .seal(&name, PRIMARY_KEY, Kind::Reply, &[b"!"], NO_REQUEST)
            .packet;
        assert!(
            sender
                .open(&name, &mut unasked.to_vec(), Some(request))
                .is_err()
        );
    }

    #[test]
    fn request_is_accepted_once_and_only_by_intended_process() {
        let mut sender = sealer(SENDER, SHARED_KEY);
        let mut receiver = sealer(RECEIVER, SHARED_KEY);
        let mut bystander = sealer(BYSTANDER, SHARED_KEY);
        let name = cluster("chronik");

        // The request proves its freshness by quoting the id of the receiver's challenge.
        let challenge = receiver
            .seal(&name, PRIMARY_KEY, Kind::Challenge, &[], NO_REQUEST)
            .id
            .to_bytes();
        let request = sender
            .seal(
                &name,
                PRIMARY_KEY,
                Kind::Request,
                &[&challenge, b"ask"],
                NO_REQUEST,
            )
            .packet;
        let accepts_request = |sealer: &mut Sealer| {
            let mut copy = request.to_vec();
            let opened = sealer
                .open(&cluster("chronik"), &mut copy, NO_REQUEST)
                .unwrap();
            let packet = opened.origin.unwrap().packet;
            matches!(
                sealer.admit_request(packet, &opened.payload),
                ReplayCheck::Fresh(b"ask")
            )
        };

        // The bystander must reject the request, even though it knows both other processes.
        for process in [RECEIVER, SENDER] {
            bystander.admit(PacketId {
                boot: BootId([process; BOOT_ID_LEN]),
                number: 0,
            });
        }
        assert!(
            !accepts_request(&mut bystander),
            "the request was meant for another process"
        );

        assert!(accepts_request(&mut receiver));
        assert!(!accepts_request(&mut receiver), "the request is a replay");

        let mut same_id_without_history = sealer(RECEIVER, SHARED_KEY);
        assert!(
            !accepts_request(&mut same_id_without_history),
            "the process has not sent the quoted challenge"
        );
    }

    /// Pruning drops the replay windows of senders that are not members. Their old requests must not become valid
    /// again.
    #[test]
    fn pruning_allows_no_replay() {
        let first_packet_of = |sender: u128| PacketId {
            boot: BootId(sender.to_be_bytes()),
            number: 1,
        };
        let mut receiver = sealer(RECEIVER, SHARED_KEY);
        let challenge = receiver.seal(
            &cluster("chronik"),
            PRIMARY_KEY,
            Kind::Challenge,
            &[],
            NO_REQUEST,
        );

        // A thousand senders each get a request accepted, by quoting the challenge as their proof of freshness.
        let proof = challenge.id.to_bytes();
        for sender in 0..1_000 {
            receiver.admit_request(first_packet_of(sender), &proof);
        }

        // Only sender 0 is a member, so it keeps its window, and sender 1 is forgotten.
        let member = crate::signing::fixture::key(1).id();
        let of_member = first_packet_of(0);
        let of_departed = first_packet_of(1);
        receiver.name_sender(of_member, member);

        receiver.prune_senders(|id| *id == member);

        assert_eq!(receiver.check_and_mark(of_member), Freshness::Replayed);
        assert_eq!(
            receiver.check_and_mark(of_departed),
            Freshness::UnknownSender
        );

        // The forgotten sender's request is still refused, because its proof predates the pruning.
        let replayed = receiver.admit_request(of_departed, &proof);
        assert!(matches!(replayed, ReplayCheck::PossibleReplay));
    }

    /// A request proves that it is fresh by quoting the id of a challenge from the receiver.
    #[test]
    fn freshness_proof_from_before_eviction_is_rejected() {
        let mut sender = sealer(SENDER, SHARED_KEY);
        let mut receiver = sealer(RECEIVER, SHARED_KEY);
        let name = cluster("chronik");
        let issue_challenge = |receiver: &mut Sealer| {
            receiver
                .seal(&name, PRIMARY_KEY, Kind::Challenge, &[], NO_REQUEST)
                .id
                .to_bytes()
        };
        let before_eviction = issue_challenge(&mut receiver);

        // One sender too many evicts a replay window, so a request that quotes an earlier challenge could be a replay.
        for boot in 0..=crate::wire::replay_window::MAX_SENDERS as u128 {
            receiver.admit(PacketId {
                boot: BootId(boot.to_be_bytes()),
                number: 1,
            });
        }

        let after_eviction = issue_challenge(&mut receiver);

        for (case, proof, expected) in [
            ("before", before_eviction, false),
            ("after", after_eviction, true),
        ] {
            let request = sender.seal(
                &name,
                PRIMARY_KEY,
                Kind::Request,
                &[&proof, b"ask"],
                NO_REQUEST,
            );
            let mut copy = request.packet.to_vec();
            let opened = receiver.open(&name, &mut copy, NO_REQUEST).unwrap();

            let check = receiver.admit_request(request.id, &opened.payload);
            let is_fresh = matches!(check, ReplayCheck::Fresh(_));
            assert_eq!(is_fresh, expected, "challenge from {case} the eviction");
        }
    }

    #[test]
    fn boot_id_changes_when_packet_numbers_run_out() {
        let mut sealer = sealer(SENDER, SHARED_KEY);
        let first = sealer.next();

        sealer.sent = MAX_NUMBER - 1;
        let last = sealer.next();
        let next = sealer.next();

        assert_eq!(first.number, 1);
        assert_eq!(last.number, MAX_NUMBER);
        assert_eq!(next.number, 1);
        assert_eq!(first.boot, last.boot);
        assert_ne!(next.boot, last.boot);
        assert_ne!(first.nonce(), next.nonce(), "a nonce must never repeat");
    }

    proptest! {
        #[test]
        fn rejects_modified_or_truncated_packet(
            payload in proptest::collection::vec(any::<u8>(), 0..64),
            bit in 0_usize..(64 + OVERHEAD) * 8,
            length in 0_usize..64 + OVERHEAD,
        ) {
            let mut sender = sealer(SENDER, SHARED_KEY);
            let receiver = sealer(RECEIVER, SHARED_KEY);
            let name = cluster("chronik");
            let packet = sender.seal(&name, PRIMARY_KEY, Kind::Swim, &[&payload], NO_REQUEST).packet;

            let mut copy = packet.to_vec();
            let opened = receiver.open(&name, &mut copy, NO_REQUEST).unwrap();
            prop_assert_eq!(&*opened.payload, payload.as_slice());

            let bit = bit % (packet.len() * 8);
            let mut changed = packet.to_vec();
            changed[bit / 8] ^= 1 << (bit % 8);
            prop_assert!(receiver.open(&name, &mut changed.to_vec(), NO_REQUEST).is_err());

            prop_assert!(receiver.open(&name, &mut packet[..length % packet.len()].to_vec(), NO_REQUEST).is_err());
        }
    }
}
