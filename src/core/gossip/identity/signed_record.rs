//! Signed statements that a node makes about itself: metadata records and leave messages. A record is replaced as a
//! whole, and the newest one wins.

use std::{net::SocketAddr, sync::Arc};

use sha2::{Digest as _, Sha256};

use super::peer::{Peer, put_generation, socket_bytes};
use crate::{
    gossip::encoding::{
        metadata::{
            MAX_METADATA, MetadataError, MetadataTooLarge, decode_with_version, encode_with_version,
        },
        protocol_version,
    },
    membership::Metadata,
    node::{ClusterName, Epoch, NodeId},
    signing::{Domain, NodeKey, SignatureWithKey},
};

/// The version of a node's metadata, ordered by epoch (the agent's start timestamp) and then by a counter within that
/// epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Stamp {
    /// Epoch (start timestamp) of the agent run that wrote the metadata.
    pub(crate) epoch: Epoch,
    /// Metadata update counter within one run of the agent, starting at 1.
    pub(crate) version: u32,
}

/// A node's signed metadata record: the original bytes, the decoded metadata and the owner's signature. Every record
/// has a valid signature, so no node can forge another node's identity.
#[derive(Debug, Clone)]
pub struct Record {
    generation: GenerationProof,
    bytes: Vec<u8>,
    metadata: Arc<Metadata>,
    agent_version: Option<Arc<str>>,
}

/// A verified statement, signed by a node, of its epoch (start timestamp), its gossip address and the digest of its
/// metadata.
#[derive(Debug, Clone, Copy)]
pub struct GenerationProof(UnverifiedProof);

/// A node's signed statement of its epoch (start timestamp), address and metadata digest, before verification.
#[derive(Debug, Clone, Copy)]
pub struct UnverifiedProof {
    /// The node that supposedly signed the statement.
    pub owner: NodeId,
    /// The node's gossip address during this run of its agent.
    pub addr: SocketAddr,
    /// Epoch (the agent's start timestamp) and version of the metadata.
    pub stamp: Stamp,
    /// Random instance id of the process that signed the statement.
    pub instance: u64,
    /// SHA-256 of the metadata.
    pub digest: [u8; DIGEST_LEN],
    /// Signature of the owner.
    pub seal: SignatureWithKey,
}

/// Length of a SHA-256 digest in bytes.
pub(crate) const DIGEST_LEN: usize = 32;

impl UnverifiedProof {
    /// Returns the signed bytes: port, IP, start timestamp, version, instance id and metadata digest.
    fn signed_bytes(&self) -> Vec<u8> {
        let Stamp { epoch, version } = self.stamp;
        let numbers = [
            &epoch.0.to_be_bytes()[..],
            &version.to_be_bytes(),
            &self.instance.to_be_bytes(),
        ];
        [
            &socket_bytes(self.addr)[..],
            &numbers.concat(),
            &self.digest,
        ]
        .concat()
    }
}

impl GenerationProof {
    /// Verifies the signature of a node's statement about itself.
    ///
    /// # Errors
    /// Fails if the statement is not signed by its owner.
    pub fn verify(cluster: &ClusterName, claimed: UnverifiedProof) -> Result<Self, MetadataError> {
        let signer = claimed
            .seal
            .signer(Domain::Generation, cluster, &claimed.signed_bytes());
        if signer == Ok(claimed.owner) {
            Ok(Self(claimed))
        } else {
            Err(MetadataError(
                "the member metadata is not signed by the node that it describes".to_owned(),
            ))
        }
    }

    /// Returns the node that signed the proof.
    pub fn owner(&self) -> NodeId {
        self.0.owner
    }

    /// Returns the epoch (the agent's start timestamp) and version of the metadata.
    pub fn stamp(&self) -> Stamp {
        self.0.stamp
    }

    /// Returns the fields of this signed statement, so that it can be encoded and sent on.
    pub fn claimed(&self) -> UnverifiedProof {
        self.0
    }

    /// Returns the gossip identity (id, address and start time) of the node that signed this statement. The rejoin
    /// count is zero, because it is not signed.
    pub(crate) fn peer(&self) -> Peer {
        Peer::new(self.0.owner, self.0.addr, self.0.stamp.epoch, 0)
    }

    /// Returns true if this proof matches the peer's id, epoch (start timestamp) and address.
    pub(crate) fn proves(&self, peer: &Peer) -> bool {
        self.0.owner == peer.id && self.0.stamp.epoch == peer.epoch() && self.0.addr == peer.addr()
    }
}

impl Record {
    /// Verifies and decodes a received metadata record.
    ///
    /// # Errors
    /// Fails if the record is not signed by its owner or the metadata is invalid.
    pub fn read(
        cluster: &ClusterName,
        claimed: UnverifiedProof,
        bytes: &[u8],
    ) -> Result<Arc<Self>, MetadataError> {
        // The digest is not transmitted. Computing it here makes the signature cover these bytes.
        let digest = Sha256::digest(bytes).into();
        let generation = GenerationProof::verify(cluster, UnverifiedProof { digest, ..claimed })?;

        let (metadata, agent_version) = decode_with_version(bytes)?;
        Ok(Arc::new(Self {
            generation,
            bytes: bytes.to_vec(),
            metadata: metadata.into(),
            agent_version,
        }))
    }

    /// Encodes and signs a node's own metadata record.
    ///
    /// # Errors
    /// Fails if the encoded metadata exceeds the size limit.
    pub fn write(
        key: &NodeKey,
        cluster: &ClusterName,
        generation: (SocketAddr, Stamp, u64),
        metadata: Metadata,
    ) -> Result<Arc<Self>, MetadataTooLarge> {
        Self::write_as(
            env!("CARGO_PKG_VERSION"),
            key,
            cluster,
            generation,
            metadata,
        )
    }

    /// As [`Self::write`], but the record names the given version of the agent.
    pub(super) fn write_as(
        agent_version: &str,
        key: &NodeKey,
        cluster: &ClusterName,
        (addr, stamp, instance): (SocketAddr, Stamp, u64),
        metadata: Metadata,
    ) -> Result<Arc<Self>, MetadataTooLarge> {
        // Omit the agent version if the metadata would otherwise exceed the size limit.
        let (bytes, agent_version) = match encode_with_version(&metadata, Some(agent_version)) {
            Ok(bytes) => (bytes, Some(Arc::from(agent_version))),
            Err(_) => (encode_with_version(&metadata, None)?, None),
        };

        let unsigned = UnverifiedProof {
            owner: key.id(),
            addr,
            stamp,
            instance,
            digest: Sha256::digest(&bytes).into(),
            seal: SignatureWithKey::from_bytes(&[0; SignatureWithKey::LEN]),
        };
        let seal = key.sign(Domain::Generation, cluster, &unsigned.signed_bytes());

        Ok(Arc::new(Self {
            generation: GenerationProof(UnverifiedProof { seal, ..unsigned }),
            bytes,
            metadata: metadata.into(),
            agent_version,
        }))
    }

    /// Returns the signed statement with which the node that owns this metadata proves its start timestamp and address.
    pub fn generation(&self) -> &GenerationProof {
        &self.generation
    }

    /// Returns the node that the record describes.
    pub fn owner(&self) -> NodeId {
        self.generation.owner()
    }

    /// Returns the metadata record's epoch (the agent's start timestamp) and version.
    pub fn stamp(&self) -> Stamp {
        self.generation.stamp()
    }

    /// Returns the decoded metadata.
    pub fn metadata(&self) -> &Arc<Metadata> {
        &self.metadata
    }

    /// The version of the owner's agent, if it reports one.
    pub(crate) fn agent_version(&self) -> Option<&Arc<str>> {
        self.agent_version.as_ref()
    }

    /// Returns true if the owner runs a release that this agent refuses.
    pub(crate) fn is_outdated(&self) -> bool {
        /// More than any release needs to encode its version.
        const VERSION_BYTES: usize = 32;

        match &self.agent_version {
            Some(version) => protocol_version::is_outdated(version),
            // An accepted release omits its version only from a full record.
            None => self.bytes.len() + VERSION_BYTES <= MAX_METADATA,
        }
    }

    /// Returns the encoded metadata exactly as its owner signed it.
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }
}

/// A function that verifies and decodes a metadata record. Normally [`Record::read`]; a simulation of thousands of
/// nodes in one process substitutes one that shares identical records.
pub type ReadRecord =
    fn(&ClusterName, UnverifiedProof, &[u8]) -> Result<Arc<Record>, MetadataError>;

/// A verifier for the signed records and leave messages of one cluster.
#[derive(Debug, Clone)]
pub(crate) struct RecordVerifier {
    cluster: ClusterName,
    read: ReadRecord,
}

impl RecordVerifier {
    pub(crate) fn new(cluster: ClusterName, read: ReadRecord) -> Self {
        Self { cluster, read }
    }

    /// Verifies and decodes a metadata record.
    ///
    /// # Errors
    /// Fails in the same cases as [`Record::read`].
    pub(crate) fn read(
        &self,
        claimed: UnverifiedProof,
        bytes: &[u8],
    ) -> Result<Arc<Record>, MetadataError> {
        (self.read)(&self.cluster, claimed, bytes)
    }

    /// Verifies a node's signed statement of its start time and address, without the metadata that it covers.
    ///
    /// # Errors
    /// Fails in the same cases as [`GenerationProof::verify`].
    pub(crate) fn verify_proof(
        &self,
        claimed: UnverifiedProof,
    ) -> Result<GenerationProof, MetadataError> {
        GenerationProof::verify(&self.cluster, claimed)
    }

    /// Verifies a leave message. Returns `None` unless the leaving node signed it.
    pub(crate) fn verify_leave(&self, peer: Peer, seal: SignatureWithKey) -> Option<LeaveMessage> {
        let signer = seal.signer(Domain::Goodbye, &self.cluster, &leave_signed_bytes(&peer));
        (signer == Ok(peer.id)).then_some(LeaveMessage { peer, seal })
    }
}

/// A leave message for one generation (start or rejoin) of a node, signed by that node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LeaveMessage {
    peer: Peer,
    seal: SignatureWithKey,
}

impl LeaveMessage {
    /// Signs a leave message for a generation (start or rejoin) of the node that owns `key`.
    pub(crate) fn sign(key: &NodeKey, cluster: &ClusterName, peer: Peer) -> Self {
        Self {
            peer,
            seal: key.sign(Domain::Goodbye, cluster, &leave_signed_bytes(&peer)),
        }
    }

    /// Returns the gossip identity of the node that has left.
    pub(crate) fn peer(&self) -> &Peer {
        &self.peer
    }

    /// Returns the leaving node's signature.
    pub(crate) fn seal(&self) -> SignatureWithKey {
        self.seal
    }
}

fn leave_signed_bytes(peer: &Peer) -> Vec<u8> {
    let mut content = Vec::new();
    put_generation(peer, &mut content);
    content
}
