//! The envelope around every UDP datagram and TCP frame, which is checked before foca or any codec sees the payload. It
//! carries a version and binds the packet to the cluster name, so that clusters never merge. `plaintext` implements the
//! unencrypted envelope and `encrypted` the encrypted one.

mod encrypted;
mod error;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzzing;
mod key;
mod key_status;
mod packet;
mod packet_id;
mod plaintext;
mod replay_window;

use std::{collections::BTreeMap, net::SocketAddr};

use bytes::Bytes;

use self::encrypted::{SealedPacket, Sealer};
pub use self::{
    encrypted::{Encryption, Gate},
    error::WireError,
    key::{Key, KeyChange, KeyError, KeyId, Keyring},
    key_status::{EncryptionStatus, ForeignSender, KeyState, MemberKeys},
    packet::{Kind, LONG_FRAME, MAX_DATAGRAM, MAX_FRAME, MAX_PAYLOAD},
    packet_id::PacketId,
    plaintext::{open, seal},
};
pub(crate) use self::{
    packet::{OpenedPacket, PacketOrigin, ReplayCheck},
    replay_window::Freshness,
};
use crate::node::{ClusterName, NodeId};

/// Wraps and unwraps this agent's packets, and tracks received ones for replay protection. Without a gossip key it only
/// calls [`seal`] and [`open`].
#[derive(Debug)]
pub(crate) struct Wire {
    cluster: ClusterName,
    sealer: Option<Sealer>,
    /// The packet id of the latest response from each address. The next request to that address includes this id, to
    /// prove that the request is not a replay.
    proofs: BTreeMap<SocketAddr, PacketId>,
    /// Peers whose last packet was encrypted with a key other than this node's primary key, and that key's id. Packets
    /// to them use the same key, so that a peer that missed a key rotation can still communicate.
    other_keys: BTreeMap<SocketAddr, KeyId>,
}

impl Wire {
    pub(crate) fn new(cluster: ClusterName, encryption: Option<Encryption>) -> Self {
        Self {
            cluster,
            sealer: encryption.map(Sealer::new),
            proofs: BTreeMap::new(),
            other_keys: BTreeMap::new(),
        }
    }

    /// Returns the overhead of the unencrypted envelope, in bytes.
    pub(crate) fn plain_overhead(&self) -> usize {
        plaintext::overhead(&self.cluster)
    }

    pub(crate) fn cluster(&self) -> &ClusterName {
        &self.cluster
    }

    /// Returns the gossip keyring, or `None` if encryption is off.
    pub(crate) fn keyring(&self) -> Option<&Keyring> {
        self.sealer.as_ref().map(Sealer::keyring)
    }

    /// Returns a filter that checks from the first bytes of a long frame whether its sender holds one of the gossip
    /// keys.
    pub(crate) fn gate(&self) -> Gate {
        Gate {
            cluster: self.cluster.clone(),
            keyring: self.keyring().cloned(),
        }
    }

    /// Replaces the keyring. Has no effect if encryption is off.
    pub(crate) fn set_keyring(&mut self, keyring: Keyring) {
        if let Some(sealer) = &mut self.sealer {
            self.other_keys
                .retain(|_, key| keyring.get(*key).is_some() && *key != keyring.sending().id());
            sealer.set_keyring(keyring);
        }
    }

    /// Returns the keys to try for an address, with the most likely one last. Empty if encryption is off.
    pub(crate) fn keys_for(&self, to: SocketAddr) -> Vec<KeyId> {
        let mut keys: Vec<_> = self
            .keyring()
            .map(|keyring| keyring.ids().collect())
            .unwrap_or_default();
        keys.reverse();
        if let Some(other) = self.other_keys.get(&to) {
            keys.retain(|key| key != other);
            keys.push(*other);
        }
        keys
    }

    /// Records which key the agent at `addr` has just used, so that packets to it use a key that it can decrypt. The
    /// primary key needs no entry, and nothing is recorded while the table is full.
    pub(crate) fn record_key(&mut self, addr: SocketAddr, origin: Option<PacketOrigin>) {
        let Some(sealer) = &self.sealer else {
            return;
        };
        let Some(PacketOrigin { key, .. }) = origin else {
            return;
        };

        if key == sealer.keyring().sending().id() {
            self.other_keys.remove(&addr);
        } else if self.other_keys.len() < replay_window::MAX_SENDERS {
            self.other_keys.insert(addr, key);
        }
    }

    /// Wraps a datagram for the agent at `to`.
    pub(crate) fn seal(&mut self, to: SocketAddr, kind: Kind, payload: &[u8]) -> Bytes {
        self.wrap(self.other_keys.get(&to).copied(), kind, payload, None)
    }

    /// Wraps the response to a request, encrypting it with the same key as the request.
    pub(crate) fn seal_reply(
        &mut self,
        kind: Kind,
        payload: &[u8],
        request: Option<PacketOrigin>,
    ) -> Bytes {
        let key = request.map(|origin| origin.key);
        let request_id = request.map(|origin| origin.packet);
        self.wrap(key, kind, payload, request_id)
    }

    fn wrap(
        &mut self,
        key: Option<KeyId>,
        kind: Kind,
        payload: &[u8],
        request: Option<PacketId>,
    ) -> Bytes {
        match &mut self.sealer {
            None => seal(&self.cluster, kind, payload),
            Some(sealer) => {
                sealer
                    .seal(&self.cluster, key, kind, &[payload], request)
                    .packet
            }
        }
    }

    /// Builds the packet for a TCP request to the agent at `to`. With encryption, also returns its packet id, which is
    /// needed to authenticate the response.
    pub(crate) fn seal_request(
        &mut self,
        to: SocketAddr,
        key: Option<KeyId>,
        payload: &[u8],
    ) -> (Bytes, Option<PacketId>) {
        let Some(sealer) = &mut self.sealer else {
            return (seal(&self.cluster, Kind::Request, payload), None);
        };

        // The request begins with the id of the peer's last response, which proves that it is not a replay.
        let proof = self.proofs.get(&to).copied().unwrap_or_default().to_bytes();
        let SealedPacket { packet, id } =
            sealer.seal(&self.cluster, key, Kind::Request, &[&proof, payload], None);
        (packet, Some(id))
    }

    /// Builds a packet that asks a peer for its cluster name, and returns it with its packet id. Unlike other packets,
    /// it can be decrypted by any agent that has `key`, even one in another cluster.
    pub(crate) fn seal_name_query(&mut self, key: KeyId) -> (Bytes, Option<PacketId>) {
        let Some(sealer) = &mut self.sealer else {
            return (seal(&self.cluster, Kind::Refusal, &[]), None);
        };
        let SealedPacket { packet, id } =
            sealer.seal(&self.cluster, Some(key), Kind::Refusal, &[], None);
        (packet, Some(id))
    }

    /// Builds the packet that answers a peer's query for this agent's cluster name.
    pub(crate) fn seal_name(&mut self, query: PacketOrigin) -> Bytes {
        let name = self.cluster.clone();
        self.seal_reply(Kind::Refusal, name.as_str().as_bytes(), Some(query))
    }

    /// Unwraps the response to `request`. A response with another cluster's name is [`WireError::OtherCluster`].
    pub(crate) fn open_reply<'a>(
        &self,
        frame: &'a mut [u8],
        request: Option<PacketId>,
    ) -> Result<OpenedPacket<'a>, WireError> {
        let opened = self.open_in_place(frame, request)?;
        if opened.kind != Kind::Refusal {
            return Ok(opened);
        }

        // With encryption, the payload of a refusal is the responder's cluster name.
        let name = str::from_utf8(&opened.payload)
            .ok()
            .and_then(|name| name.parse::<ClusterName>().ok());
        match name {
            Some(name) if name != self.cluster => Err(WireError::OtherCluster(name.into())),
            // A refusal that names this same cluster, or none, is not a valid response.
            Some(_) | None => Err(WireError::Foreign),
        }
    }

    /// Unwraps a datagram.
    pub(crate) fn open<'a>(&self, packet: &'a [u8]) -> Result<OpenedPacket<'a>, WireError> {
        if self.sealer.is_none() {
            return self.open_plain(packet);
        }

        // Decryption works in place, so it needs a copy.
        let mut copy = packet.to_vec();
        let OpenedPacket {
            kind,
            payload,
            origin,
        } = self.open_in_place(&mut copy, None)?;
        Ok(OpenedPacket {
            kind,
            payload: payload.into_owned().into(),
            origin,
        })
    }

    /// Unwraps a frame in place. If `request` is given, an encrypted frame is accepted only as the response to that
    /// request.
    pub(crate) fn open_in_place<'a>(
        &self,
        packet: &'a mut [u8],
        request: Option<PacketId>,
    ) -> Result<OpenedPacket<'a>, WireError> {
        match &self.sealer {
            Some(sealer) => sealer.open(&self.cluster, packet, request),
            None => self.open_plain(packet),
        }
    }

    fn open_plain<'a>(&self, packet: &'a [u8]) -> Result<OpenedPacket<'a>, WireError> {
        if encrypted::is_sealed(packet) {
            return Err(WireError::Encrypted);
        }
        let (kind, payload) = open(&self.cluster, packet)?;
        Ok(OpenedPacket {
            kind,
            payload: payload.into(),
            origin: None,
        })
    }

    /// Checks a datagram against its sender's replay window and marks it as seen. Records nothing if the sender is
    /// unknown.
    pub(crate) fn check_and_mark(&mut self, origin: Option<PacketOrigin>) -> Freshness {
        match (&mut self.sealer, origin) {
            (Some(sealer), Some(origin)) => sealer.check_and_mark(origin.packet),
            _ => Freshness::New,
        }
    }

    /// Records which member has sent an admitted datagram.
    pub(crate) fn name_sender(&mut self, origin: Option<PacketOrigin>, member: NodeId) {
        if let Some(sealer) = &mut self.sealer
            && let Some(origin) = origin
        {
            sealer.name_sender(origin.packet, member);
        }
    }

    /// Limits the replay windows of senders that are not members.
    pub(crate) fn prune_senders(&mut self, is_member: impl Fn(&NodeId) -> bool) {
        if let Some(sealer) = &mut self.sealer {
            sealer.prune_senders(is_member);
        }
    }

    /// Forgets the latest response from `addr`. The next request there is answered with a challenge.
    pub(crate) fn release(&mut self, addr: SocketAddr) {
        self.proofs.remove(&addr);
    }

    /// Returns the number of entries about senders and their addresses.
    pub(crate) fn stored_entries(&self) -> usize {
        let windows = self.sealer.as_ref().map_or(0, Sealer::stored_entries);
        windows + self.proofs.len() + self.other_keys.len()
    }

    /// Updates replay protection after a response from `from`, which proves that the sender is running now. The
    /// response's packet id is saved and included in the next request to that address, to show that the request is not
    /// a replay.
    pub(crate) fn record_response(&mut self, from: SocketAddr, origin: Option<PacketOrigin>) {
        let Some(PacketOrigin { packet, .. }) = origin else {
            return;
        };
        self.admit(origin);
        self.record_key(from, origin);
        if self.proofs.len() >= replay_window::MAX_SENDERS && !self.proofs.contains_key(&from) {
            self.proofs.pop_first();
        }
        self.proofs.insert(from, packet);
    }

    /// Starts replay protection for the sender of a packet that is known not to be a replay. All packets that it sent
    /// before this one count as replays from now on.
    pub(crate) fn admit(&mut self, origin: Option<PacketOrigin>) {
        if let Some(sealer) = &mut self.sealer
            && let Some(origin) = origin
        {
            sealer.admit(origin.packet);
        }
    }

    /// Checks that a TCP request is not a replay. The request must include the id of a packet that this process has
    /// sent, and must not have been seen before.
    ///
    /// If the sender is not in the replay table, its entry may have been evicted. The included id must then be newer
    /// than the last eviction, so that an old request cannot be accepted twice.
    pub(crate) fn admit_request<'a>(&mut self, opened: &'a OpenedPacket<'_>) -> ReplayCheck<'a> {
        match (&mut self.sealer, opened.origin) {
            (Some(sealer), Some(origin)) => sealer.admit_request(origin.packet, &opened.payload),
            _ => ReplayCheck::Fresh(&opened.payload),
        }
    }
}

#[cfg(test)]
mod tests;
