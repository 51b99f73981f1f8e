//! Node keys and signed statements, which prevent one node from impersonating another. A node's id is derived from its
//! public key, so a signature identifies its author without any key directory.

#[cfg(any(test, fuzzing))]
pub(crate) mod fixture;

use std::{cmp::Ordering, fmt, hash, sync::Arc};

use data_encoding::BASE64;
use ed25519_dalek::{Signature, Signer as _, SigningKey, VerifyingKey};
use minicbor::{
    Decode, Encode,
    bytes::{ByteArray, ByteVec},
};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use zeroize::Zeroizing;

use crate::node::{ClusterName, InvalidName, NodeId};

/// Length of a secret or public key, in bytes.
pub const KEY_LEN: usize = 32;
/// Length of a signature, in bytes.
const SIGNATURE_LEN: usize = 64;

/// The kind of a signed statement, used for domain separation: a signature for one kind is invalid for every other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Domain {
    /// A node's signed claim of its start time, its address and the metadata that it publishes.
    Generation,
    /// The message with which a node announces that it is leaving.
    Goodbye,
    /// A bootstrap message addressed to one node.
    Message,
    /// The status that a node gossips about its local server, including its voter list.
    Report,
    /// An operator's command, such as `forget`, signed by the node that received it from the operator.
    Directive,
    /// A node's declaration that its id will never be used again.
    Retirement,
    /// A node's Paxos vote that accepts a proposed initial cluster configuration.
    Acceptance,
    /// A challenge that asks the process at an address to prove that it holds a node's key.
    Challenge,
    /// The response with which a process proves that it holds a node's key.
    Proof,
}

impl Domain {
    const fn text(self) -> &'static str {
        match self {
            Self::Generation => "chronik-agent life 1",
            Self::Goodbye => "chronik-agent goodbye 1",
            Self::Message => "chronik-agent message 1",
            Self::Report => "chronik-agent report 1",
            Self::Directive => "chronik-agent word 1",
            Self::Retirement => "chronik-agent retirement 1",
            Self::Acceptance => "chronik-agent acceptance 1",
            Self::Challenge => "chronik-agent challenge 1",
            Self::Proof => "chronik-agent proof 1",
        }
    }

    /// Returns the bytes to sign: the statement kind and cluster name, each length-prefixed so that the encoding is
    /// unambiguous, followed by the content.
    fn bytes(self, cluster: &ClusterName, content: &[u8]) -> Vec<u8> {
        let kind = self.text();
        let name = cluster.as_str();
        let length = |text: &str| u8::try_from(text.len()).unwrap_or(u8::MAX);
        [
            &[length(kind)],
            kind.as_bytes(),
            &[length(name)],
            name.as_bytes(),
            content,
        ]
        .concat()
    }
}

/// A node's Ed25519 key pair. It is stored in the node's persistent state; anyone with a copy can impersonate the node.
#[derive(Clone)]
pub struct NodeKey(Arc<NodeKeyPair>);

struct NodeKeyPair {
    secret: SigningKey,
    id: NodeId,
}

impl NodeKey {
    /// Creates a key pair from a random secret.
    pub fn new(secret: &Zeroizing<[u8; KEY_LEN]>) -> Self {
        let secret = SigningKey::from_bytes(secret);
        let id = id_of(secret.verifying_key().as_bytes());
        Self(Arc::new(NodeKeyPair { secret, id }))
    }

    /// Returns the node id derived from this key.
    pub fn id(&self) -> NodeId {
        self.0.id
    }

    /// Derives a separate secret for `purpose`, for use outside the gossip network. The secret does not reveal the node
    /// key and cannot be used to sign as this node.
    pub fn derive(&self, purpose: &str) -> Zeroizing<[u8; KEY_LEN]> {
        let digest = Sha256::new()
            .chain_update("chronik-agent secret 1 ")
            .chain_update(purpose)
            .chain_update(self.0.secret.as_bytes())
            .finalize();
        Zeroizing::new(digest.into())
    }

    /// Signs a statement.
    pub(crate) fn sign(
        &self,
        domain: Domain,
        cluster: &ClusterName,
        content: &[u8],
    ) -> SignatureWithKey {
        let signature = self.0.secret.sign(&domain.bytes(cluster, content));
        SignatureWithKey {
            key: self.0.secret.verifying_key().to_bytes(),
            signature: signature.to_bytes(),
        }
    }
}

impl fmt::Debug for NodeKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NodeKey of {}", self.0.id)
    }
}

impl PartialEq for NodeKey {
    fn eq(&self, other: &Self) -> bool {
        self.0.id == other.0.id
    }
}

impl Eq for NodeKey {}

impl PartialOrd for NodeKey {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for NodeKey {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.id.cmp(&other.0.id)
    }
}

impl hash::Hash for NodeKey {
    fn hash<H: hash::Hasher>(&self, state: &mut H) {
        self.0.id.hash(state);
    }
}

/// Serialises the 32-byte secret key as base64.
impl Serialize for NodeKey {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let text = Zeroizing::new(BASE64.encode(self.0.secret.as_bytes()));
        serializer.serialize_str(&text)
    }
}

impl<'de> Deserialize<'de> for NodeKey {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = Zeroizing::new(String::deserialize(deserializer)?);
        let bytes = Zeroizing::new(
            BASE64
                .decode(text.as_bytes())
                .map_err(serde::de::Error::custom)?,
        );
        let secret = bytes
            .as_slice()
            .try_into()
            .map_err(serde::de::Error::custom)?;
        Ok(Self::new(&Zeroizing::new(secret)))
    }
}

/// Derives a node id from a public key: its SHA-256 digest, truncated to a version 8 UUID.
fn id_of(key: &[u8; KEY_LEN]) -> NodeId {
    let digest = Sha256::new_with_prefix("chronik-agent node 1")
        .chain_update(key)
        .finalize();
    let first = digest.first_chunk().copied().unwrap_or_default();
    NodeId::try_from(*uuid::Builder::from_custom_bytes(first).as_uuid())
        .expect("a UUID with a version is not nil")
}

/// A signature together with the public key that verifies it, 96 bytes in total.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SignatureWithKey {
    key: [u8; KEY_LEN],
    signature: [u8; SIGNATURE_LEN],
}

/// The error returned when a signature does not match the statement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the signature does not match the signed data")]
pub struct Forged;

impl SignatureWithKey {
    /// Length on the wire, in bytes.
    pub(crate) const LEN: usize = KEY_LEN + SIGNATURE_LEN;

    /// Verifies the signature and returns the id of the node that signed the statement.
    ///
    /// # Errors
    /// Fails if the public key or the signature is invalid.
    pub(crate) fn signer(
        &self,
        domain: Domain,
        cluster: &ClusterName,
        content: &[u8],
    ) -> Result<NodeId, Forged> {
        let key = VerifyingKey::from_bytes(&self.key).map_err(|_| Forged)?;
        let signature = Signature::from_bytes(&self.signature);
        key.verify_strict(&domain.bytes(cluster, content), &signature)
            .map_err(|_| Forged)?;
        Ok(id_of(&self.key))
    }

    /// Encodes the public key followed by the signature.
    pub(crate) fn to_bytes(self) -> [u8; Self::LEN] {
        let mut bytes = [0; Self::LEN];
        bytes[..KEY_LEN].copy_from_slice(&self.key);
        bytes[KEY_LEN..].copy_from_slice(&self.signature);
        bytes
    }

    /// Decodes a public key followed by a signature, without verifying either.
    pub(crate) fn from_bytes(bytes: &[u8; Self::LEN]) -> Self {
        let mut key = [0; KEY_LEN];
        let mut signature = [0; SIGNATURE_LEN];
        key.copy_from_slice(&bytes[..KEY_LEN]);
        signature.copy_from_slice(&bytes[KEY_LEN..]);
        Self { key, signature }
    }
}

/// Encodes the public key and signature as a 96-byte CBOR byte string.
impl<C> Encode<C> for SignatureWithKey {
    fn encode<W: minicbor::encode::Write>(
        &self,
        e: &mut minicbor::Encoder<W>,
        _: &mut C,
    ) -> Result<(), minicbor::encode::Error<W::Error>> {
        e.bytes(&self.to_bytes())?.ok()
    }
}

impl<'b, C> Decode<'b, C> for SignatureWithKey {
    fn decode(
        d: &mut minicbor::Decoder<'b>,
        context: &mut C,
    ) -> Result<Self, minicbor::decode::Error> {
        let bytes: ByteArray<{ Self::LEN }> = d.decode_with(context)?;
        Ok(Self::from_bytes(&bytes))
    }
}

/// Content that a node can sign.
pub trait Statement: Encode<()> + for<'b> Decode<'b, ()> {
    /// The statement kind under which this type is signed.
    const DOMAIN: Domain;
}

/// A signed statement and the id of its signer. The signature is always valid, because a value can only be created by
/// signing or by verifying during decoding.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Signed<T> {
    content: T,
    signer: NodeId,
    cluster: ClusterName,
    /// The exact bytes that were signed, including any fields that only a later version understands.
    bytes: Vec<u8>,
    seal: SignatureWithKey,
}

impl<T> Signed<T> {
    /// Returns the id of the node that signed the statement.
    pub fn signer(&self) -> NodeId {
        self.signer
    }

    /// Returns the name of the cluster that the statement was signed for.
    pub fn cluster(&self) -> &ClusterName {
        &self.cluster
    }

    /// Returns the encoded statement, including fields that `T` does not have.
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }
}

impl<T: Statement> Signed<T> {
    /// Signs a statement.
    pub(crate) fn new(key: &NodeKey, cluster: &ClusterName, content: T) -> Self {
        let bytes = minicbor::to_vec(&content).expect("writing to a vector cannot fail");
        Self::with_bytes(key, cluster, content, bytes)
    }

    /// Signs `bytes`, which must decode to `content` and may have additional fields.
    pub(crate) fn with_bytes(
        key: &NodeKey,
        cluster: &ClusterName,
        content: T,
        bytes: Vec<u8>,
    ) -> Self {
        let seal = key.sign(T::DOMAIN, cluster, &bytes);
        Self {
            content,
            signer: key.id(),
            cluster: cluster.clone(),
            bytes,
            seal,
        }
    }

    /// Verifies the signature of an encoded statement, and then decodes its content.
    fn verify(sealed: SignedEncoding) -> Result<Self, SignedDecodeError> {
        let cluster = sealed.cluster.parse()?;
        let bytes = Vec::from(sealed.bytes);
        let seal = sealed.seal;

        let signer = seal.signer(T::DOMAIN, &cluster, &bytes)?;
        let content = minicbor::decode(&bytes)?;
        Ok(Self {
            content,
            signer,
            cluster,
            bytes,
            seal,
        })
    }

    fn to_encoding(&self) -> SignedEncoding {
        SignedEncoding {
            cluster: self.cluster.to_string(),
            bytes: self.bytes.clone().into(),
            seal: self.seal,
        }
    }
}

impl<T> std::ops::Deref for Signed<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.content
    }
}

/// The reason that a signed statement was rejected.
#[derive(Debug, thiserror::Error)]
enum SignedDecodeError {
    #[error(transparent)]
    Forged(#[from] Forged),
    #[error(transparent)]
    Name(#[from] InvalidName),
    #[error(transparent)]
    Content(#[from] minicbor::decode::Error),
}

/// Returns the claimed signer and content of an encoded statement without verifying the signature, so that the caller
/// can decide whether verification is worth its cost.
///
/// # Errors
/// Fails if the bytes do not decode as a statement of this type.
pub(crate) fn decode_unverified<T: Statement>(
    bytes: &[u8],
) -> Result<(NodeId, T), minicbor::decode::Error> {
    let sealed: SignedEncoding = minicbor::decode(bytes)?;
    Ok((id_of(&sealed.seal.key), minicbor::decode(&sealed.bytes)?))
}

/// The encoding of a signed statement on the wire and on disk.
#[derive(Encode, Decode)]
struct SignedEncoding {
    #[n(0)]
    cluster: String,
    #[n(1)]
    bytes: ByteVec,
    #[n(2)]
    seal: SignatureWithKey,
}

impl<C, T: Statement> Encode<C> for Signed<T> {
    fn encode<W: minicbor::encode::Write>(
        &self,
        e: &mut minicbor::Encoder<W>,
        context: &mut C,
    ) -> Result<(), minicbor::encode::Error<W::Error>> {
        self.to_encoding().encode(e, context)
    }
}

impl<'b, C, T: Statement> Decode<'b, C> for Signed<T> {
    fn decode(
        d: &mut minicbor::Decoder<'b>,
        context: &mut C,
    ) -> Result<Self, minicbor::decode::Error> {
        Self::verify(d.decode_with(context)?).map_err(minicbor::decode::Error::custom)
    }
}

/// Serialises the statement as the base64 of its wire encoding.
impl<T: Statement> Serialize for Signed<T> {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        use serde::ser::Error as _;
        let bytes = minicbor::to_vec(self.to_encoding()).map_err(S::Error::custom)?;
        serializer.serialize_str(&BASE64.encode(&bytes))
    }
}

impl<'de, T: Statement> Deserialize<'de> for Signed<T> {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let bytes = BASE64
            .decode(text.as_bytes())
            .map_err(serde::de::Error::custom)?;
        let sealed = minicbor::decode(&bytes).map_err(serde::de::Error::custom)?;
        Self::verify(sealed).map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests;
