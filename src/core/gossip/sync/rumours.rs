//! Items piggybacked on SWIM messages. Rumours (metadata, leave messages and accusations) are forwarded by each node
//! that receives them for the first time. Point-to-point items use the same encoding but are not forwarded.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, mpsc},
};

use bytes::{Buf, BufMut};

use crate::{
    gossip::{
        encoding::metadata::MAX_RUMOUR,
        identity::{
            peer::{Peer, PeerError, get_generation, get_peer, put_generation, put_peer},
            signed_record::{
                DIGEST_LEN, GenerationProof, LeaveMessage, Record, RecordVerifier, Stamp,
                UnverifiedProof,
            },
        },
        net::anti_amplification::is_echo_or_cookie,
    },
    membership::{Coordinate, ImpossibleCoordinate},
    node::{Epoch, NodeId},
    signing::SignatureWithKey,
};

/// An item piggybacked on a SWIM message: a rumour or a point-to-point item.
#[derive(Debug, Clone)]
pub(crate) enum Rumour {
    /// A node's signed metadata record, which also introduces that node as a member.
    Metadata(Peer, Arc<Record>),
    /// A notice that a node has new metadata that is too large to gossip and must be fetched over TCP. The notice
    /// includes the node's signature over its start time and address.
    Announced(Peer, Box<GenerationProof>),
    /// A signed leave message.
    Left(Box<LeaveMessage>),
    /// One node suspects that another has failed.
    Accused(Accusation),
    /// A notice that one side of a healed partition is rejoining the other.
    Healed {
        /// The node that has rejoined.
        who: Peer,
        /// A node on the other side of the partition.
        there: Peer,
    },
    /// A request to probe a member in order to confirm a suspicion. Not forwarded.
    Check {
        /// The requesting node.
        asker: Peer,
        /// The suspected member.
        accused: Peer,
        /// Incarnation at which the member is suspected.
        incarnation: u16,
    },
    /// A relay's response that the indirect probe with this sequence number got no ack. Not forwarded.
    Nack(u8),
    /// The sender's network coordinate. Not forwarded.
    Coordinate(Peer, Coordinate),
}

/// The evidence that a member has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Evidence {
    /// The member did not respond, or other nodes report that it did not.
    Silent,
    /// The member's host refused the connection, so no process is listening.
    Refused,
}

/// A gossip message saying that the node `from` suspects that the member `accused` has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Accusation {
    pub(crate) from: NodeId,
    pub(crate) accused: Peer,
    pub(crate) incarnation: u16,
    pub(crate) evidence: Evidence,
}

const METADATA: u8 = 1;
const ANNOUNCED: u8 = 2;
const LEFT: u8 = 3;
const ACCUSED: u8 = 4;
const CHECK: u8 = 5;
const NACK: u8 = 6;
const HEALED: u8 = 7;
const COORDINATE: u8 = 8;

impl Rumour {
    /// Returns the highest epoch (node start timestamp) that the rumour mentions.
    pub(crate) fn epoch(&self) -> Epoch {
        match self {
            Self::Metadata(owner, record) => owner.epoch().max(record.stamp().epoch),
            Self::Announced(owner, generation) => owner.epoch().max(generation.stamp().epoch),
            Self::Left(leave) => leave.peer().epoch(),
            Self::Coordinate(peer, _) => peer.epoch(),
            Self::Accused(accusation) => accusation.accused.epoch(),
            Self::Healed { who, there } => who.epoch().max(there.epoch()),
            Self::Check { asker, accused, .. } => asker.epoch().max(accused.epoch()),
            Self::Nack(_) => Epoch(0),
        }
    }

    /// Encodes the rumour. Metadata that is too large to gossip is encoded as an announcement with only its digest.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = vec![self.kind()];
        match self {
            Self::Metadata(owner, record) => {
                // `generation` is the owner's signed statement of its start time, address and metadata digest.
                put_proof(owner, &record.generation().claimed(), &mut out);
                if self.kind() == METADATA {
                    out.put_slice(record.bytes());
                } else {
                    out.put_slice(&record.generation().claimed().digest);
                }
            }
            Self::Announced(owner, generation) => {
                put_proof(owner, &generation.claimed(), &mut out);
                out.put_slice(&generation.claimed().digest);
            }
            Self::Left(leave) => {
                put_generation(leave.peer(), &mut out);
                out.put_slice(&leave.seal().to_bytes());
            }
            Self::Accused(Accusation {
                from,
                accused,
                incarnation,
                evidence,
            }) => {
                out.put_slice(from.as_bytes());
                put_generation(accused, &mut out);
                out.put_u16(*incarnation);
                out.put_u8(u8::from(*evidence == Evidence::Refused));
            }
            Self::Healed { who, there } => {
                put_generation(who, &mut out);
                put_peer(there, &mut out);
            }
            // The asker is not encoded, because the recipient takes it from the message header.
            Self::Check {
                accused,
                incarnation,
                ..
            } => {
                put_generation(accused, &mut out);
                out.put_u16(*incarnation);
            }
            Self::Nack(number) => out.put_u8(*number),
            Self::Coordinate(_, coordinate) => out.put_slice(&coordinate.to_bytes()),
        }
        out
    }

    fn kind(&self) -> u8 {
        match self {
            Self::Metadata(_, record) if record.bytes().len() > MAX_RUMOUR => ANNOUNCED,
            Self::Metadata(..) => METADATA,
            Self::Announced(..) => ANNOUNCED,
            Self::Left(_) => LEFT,
            Self::Accused(_) => ACCUSED,
            Self::Healed { .. } => HEALED,
            Self::Check { .. } => CHECK,
            Self::Nack(_) => NACK,
            Self::Coordinate(..) => COORDINATE,
        }
    }
}

/// Encodes a node's signed statement of its start time and address, without its metadata digest.
fn put_proof(owner: &Peer, claimed: &UnverifiedProof, out: &mut Vec<u8>) {
    put_peer(
        &owner.with_generation(claimed.stamp.epoch, owner.rejoins()),
        out,
    );
    out.put_u32(claimed.stamp.version);
    out.put_u64(claimed.instance);
    out.put_slice(&claimed.seal.to_bytes());
}

/// Decodes the output of `put_proof`, leaving the digest zeroed.
fn get_proof(bytes: &mut &[u8]) -> Result<(Peer, UnverifiedProof), PeerError> {
    let (owner, stamp) = get_stamp(bytes)?;
    let instance = bytes.try_get_u64()?;
    let seal = get_seal(bytes)?;

    let proof = UnverifiedProof {
        owner: owner.id,
        addr: owner.addr(),
        stamp,
        instance,
        digest: [0; DIGEST_LEN],
        seal,
    };
    Ok((owner, proof))
}

/// Decodes the body of an `ACCUSED` item: the accuser, the suspect's generation, its incarnation and the evidence.
fn read_accusation(mut bytes: &[u8]) -> Result<Accusation, RumourError> {
    let mut from = [0; NodeId::LEN];
    bytes
        .try_copy_to_slice(&mut from)
        .map_err(PeerError::from)?;
    let from = NodeId::try_from(from).map_err(|_| PeerError::Invalid("nil id"))?;

    let accused = get_generation(&mut bytes)?;
    let incarnation = bytes.try_get_u16().map_err(PeerError::from)?;
    let refused = bytes.try_get_u8().map_err(PeerError::from)? != 0;
    let evidence = if refused {
        Evidence::Refused
    } else {
        Evidence::Silent
    };

    Ok(Accusation {
        from,
        accused,
        incarnation,
        evidence,
    })
}

/// Decodes the owner and version of a metadata record.
fn get_stamp(bytes: &mut &[u8]) -> Result<(Peer, Stamp), PeerError> {
    let owner = get_peer(bytes)?;
    Ok((
        owner,
        Stamp {
            epoch: owner.epoch(),
            version: bytes.try_get_u32()?,
        },
    ))
}

/// Decodes one item received from `sender`, verifying its signature if it has one. A peer that is read with
/// `get_generation` has no address.
pub(crate) fn read(
    mut bytes: &[u8],
    sender: &Peer,
    reader: &RecordVerifier,
) -> Result<Rumour, RumourError> {
    match bytes.try_get_u8().map_err(PeerError::from)? {
        METADATA => {
            let (owner, claimed) = get_proof(&mut bytes)?;
            Ok(Rumour::Metadata(owner, reader.read(claimed, bytes)?))
        }
        ANNOUNCED => {
            let (owner, mut claimed) = get_proof(&mut bytes)?;
            bytes
                .try_copy_to_slice(&mut claimed.digest)
                .map_err(PeerError::from)?;
            Ok(Rumour::Announced(
                owner,
                reader.verify_proof(claimed)?.into(),
            ))
        }
        LEFT => {
            let peer = get_generation(&mut bytes)?;
            let leave = reader
                .verify_leave(peer, get_seal(&mut bytes)?)
                .ok_or(RumourError::Forged)?;
            Ok(Rumour::Left(leave.into()))
        }
        ACCUSED => Ok(Rumour::Accused(read_accusation(bytes)?)),
        CHECK => {
            let accused = get_generation(&mut bytes)?;
            let incarnation = bytes.try_get_u16().map_err(PeerError::from)?;
            Ok(Rumour::Check {
                asker: *sender,
                accused,
                incarnation,
            })
        }
        HEALED => {
            let who = get_generation(&mut bytes)?;
            Ok(Rumour::Healed {
                who,
                there: get_peer(&mut bytes)?,
            })
        }
        NACK => Ok(Rumour::Nack(bytes.try_get_u8().map_err(PeerError::from)?)),
        COORDINATE => {
            let mut read = [0; Coordinate::LEN];
            bytes
                .try_copy_to_slice(&mut read)
                .map_err(PeerError::from)?;
            Ok(Rumour::Coordinate(*sender, Coordinate::from_bytes(&read)?))
        }
        kind => Err(RumourError::Kind(kind)),
    }
}

/// Reads which node and which metadata version a gossiped item is about, without verifying its signature. Returns
/// `None` if the item is not about metadata.
pub(crate) fn peek_proof(mut bytes: &[u8]) -> Option<(Peer, Stamp)> {
    match bytes.try_get_u8().ok()? {
        METADATA | ANNOUNCED => get_stamp(&mut bytes).ok(),
        _ => None,
    }
}

/// Returns true if an item announces a record that is too large to gossip.
pub(crate) fn is_announcement(item: &[u8]) -> bool {
    item.first() == Some(&ANNOUNCED)
}

/// Decodes only what a rumour is about and its version, which is enough to detect a duplicate. Returns `None` for an
/// item that is never forwarded, such as a nack.
fn read_topic(mut bytes: &[u8]) -> Result<Option<RumourKey>, RumourError> {
    let key = match bytes.try_get_u8().map_err(PeerError::from)? {
        METADATA | ANNOUNCED => {
            let (owner, stamp) = get_stamp(&mut bytes)?;
            RumourKey {
                about: (owner.id, RumourSubject::Metadata),
                stamp,
            }
        }
        LEFT => RumourKey::of_generation(&get_generation(&mut bytes)?, RumourSubject::Leave),
        ACCUSED => RumourKey::of_accusation(&read_accusation(bytes)?),
        HEALED => RumourKey::of_generation(&get_generation(&mut bytes)?, RumourSubject::Healed),
        CHECK | NACK | COORDINATE => return Ok(None),
        kind => return Err(RumourError::Kind(kind)),
    };
    Ok(Some(key))
}

fn get_seal(bytes: &mut &[u8]) -> Result<SignatureWithKey, PeerError> {
    let mut seal = [0; SignatureWithKey::LEN];
    bytes.try_copy_to_slice(&mut seal)?;
    Ok(SignatureWithKey::from_bytes(&seal))
}

/// The reason why a rumour was rejected.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RumourError {
    /// The rumour is truncated or has an invalid peer identity.
    #[error(transparent)]
    Peer(#[from] PeerError),
    /// The metadata is malformed or has an invalid signature.
    #[error(transparent)]
    Metadata(#[from] crate::gossip::encoding::metadata::MetadataError),
    /// The leave message is not signed by the leaving node.
    #[error("leave message has an invalid signature")]
    Forged,
    /// The network coordinate is out of range.
    #[error(transparent)]
    Coordinate(#[from] ImpossibleCoordinate),
    /// The type tag is unknown, possibly because it comes from a later version.
    #[error("unknown kind of rumour {0}")]
    Kind(u8),
}

/// A rumour's subject and version. A newer rumour replaces a queued one with the same subject.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RumourKey {
    about: (NodeId, RumourSubject),
    stamp: Stamp,
}

/// The kind of statement that a rumour makes about a node. Accusations are tracked per accuser.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum RumourSubject {
    Metadata,
    Leave,
    Accused(NodeId),
    Healed,
}

impl RumourKey {
    /// Returns the key of a rumour that occurs once per generation of a node.
    fn of_generation(peer: &Peer, subject: RumourSubject) -> Self {
        Self {
            about: (peer.id, subject),
            stamp: Stamp {
                epoch: peer.epoch(),
                version: peer.rejoins().into(),
            },
        }
    }

    /// Returns the key of an accusation. A later or stronger accusation by the same accuser has a higher version.
    fn of_accusation(accusation: &Accusation) -> Self {
        // The version orders accusations by rejoin count, then by incarnation, then by the strength of the evidence.
        let accused = &accusation.accused;
        let rejoins = u32::from(accused.rejoins());
        let incarnation = u32::from(accusation.incarnation);
        let is_refused = u32::from(accusation.evidence == Evidence::Refused);
        let version = (rejoins << 17) | (incarnation << 1) | is_refused;

        Self {
            about: (accused.id, RumourSubject::Accused(accusation.from)),
            stamp: Stamp {
                epoch: accused.epoch(),
                version,
            },
        }
    }

    /// Returns true if a rumour with this subject and version replaces a queued rumour with the key `other`.
    pub(crate) fn replaces(&self, other: &Self) -> bool {
        self.about == other.about && self.stamp >= other.stamp
    }
}

/// Maximum number of rumour subjects whose latest version is remembered, in order to drop duplicates. At the limit the
/// cache is cleared, so old rumours may be gossiped once more.
const MAX_TOPICS: usize = 65_536;

/// The SWIM engine's broadcast handler. It filters out duplicate rumours and queues new ones for the state machine,
/// which decides what to forward.
#[derive(Debug)]
pub(crate) struct RumourHandler {
    /// Newest metadata version seen for each node. Stored separately because every member has one.
    newest_metadata: BTreeMap<NodeId, Stamp>,
    /// Newest version seen of each rumour that is not about metadata, by node and kind of rumour. Used to drop
    /// duplicates.
    newest: BTreeMap<(NodeId, RumourSubject), Stamp>,
    received: mpsc::SyncSender<Rumour>,
    removed: mpsc::Receiver<NodeId>,
    reader: RecordVerifier,
}

/// The only way to reach a [`RumourHandler`] once the SWIM engine owns it.
#[derive(Debug)]
pub(crate) struct RumourChannels {
    /// Yields the new rumours.
    pub(crate) received: mpsc::Receiver<Rumour>,
    /// Takes the members that were removed. The next rumour empties it.
    pub(crate) removed: mpsc::Sender<NodeId>,
}

/// Capacity of the queue of received rumours. The queue is drained after each datagram, so it only has to hold one
/// datagram's worth, which is at most 48 forwarded rumours. It is preallocated, at 104 bytes per slot.
const MAX_PENDING: usize = 64;

impl RumourHandler {
    pub(crate) fn new(reader: RecordVerifier) -> (Self, RumourChannels) {
        let (received_tx, received_rx) = mpsc::sync_channel(MAX_PENDING);
        let (removed_tx, removed_rx) = mpsc::channel();
        let handler = Self {
            received: received_tx,
            removed: removed_rx,
            reader,
            newest_metadata: BTreeMap::new(),
            newest: BTreeMap::new(),
        };
        let channels = RumourChannels {
            received: received_rx,
            removed: removed_tx,
        };
        (handler, channels)
    }

    fn forget_removed_members(&mut self) {
        let removed: BTreeSet<_> = self.removed.try_iter().collect();
        if removed.is_empty() {
            return;
        }

        self.newest_metadata.retain(|id, _| !removed.contains(id));
        self.newest.retain(|(id, _), _| !removed.contains(id));
    }

    fn newest(&self, (node, subject): (NodeId, RumourSubject)) -> Option<&Stamp> {
        match subject {
            RumourSubject::Metadata => self.newest_metadata.get(&node),
            RumourSubject::Leave | RumourSubject::Accused(_) | RumourSubject::Healed => {
                self.newest.get(&(node, subject))
            }
        }
    }

    /// Records `stamp` as the newest version seen of a rumour about `node`. If the cache is full, it is emptied first.
    fn remember(&mut self, (node, subject): (NodeId, RumourSubject), stamp: Stamp) {
        self.forget_removed_members();
        if self.newest.len() + self.newest_metadata.len() >= MAX_TOPICS {
            self.newest.clear();
            self.newest_metadata.clear();
        }
        match subject {
            RumourSubject::Metadata => self.newest_metadata.insert(node, stamp),
            RumourSubject::Leave | RumourSubject::Accused(_) | RumourSubject::Healed => {
                self.newest.insert((node, subject), stamp)
            }
        };
    }

    /// Handles a gossip item that was received from `sender`, or that this node wants to gossip if `sender` is `None`.
    ///
    /// For this node's own item, returns the key under which the SWIM engine should queue it. For a received item,
    /// always returns `None`: a new one is handed to the gossip state machine, which decides whether to forward it.
    pub(crate) fn receive(
        &mut self,
        bytes: &[u8],
        sender: Option<&Peer>,
    ) -> Result<Option<RumourKey>, RumourError> {
        // Address validation items are no rumours, and have been handled before the engine got the message.
        if is_echo_or_cookie(bytes) {
            return Ok(None);
        }
        let topic = read_topic(bytes)?;

        let Some(sender) = sender else {
            // Locally queued rumours are not deduplicated, because a refresh repeats the same version.
            if let Some(topic) = &topic {
                self.remember(topic.about, topic.stamp);
            }
            return Ok(topic);
        };

        // Check for duplicates first: most rumours are repeats, and decoding them would dominate the cost.
        if let Some(topic) = &topic
            && let Some(newest) = self.newest(topic.about)
            && *newest >= topic.stamp
        {
            return Ok(None);
        }

        // If the queue is full, drop the rumour, as the network might have done.
        let rumour = read(bytes, sender, &self.reader)?;
        let is_queued = self.received.try_send(rumour).is_ok();
        if is_queued && let Some(topic) = topic {
            self.remember(topic.about, topic.stamp);
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gossip::fixture::{cluster, peer, record, signed_leave};

    /// To drop repeats, the handler remembers the newest rumours about each member. Here each member announces its
    /// metadata, leaves, and is removed from the member table.
    #[test]
    fn rumours_about_removed_members_are_forgotten() {
        let verifier = RecordVerifier::new(cluster(), Record::read);
        let (mut handler, channels) = RumourHandler::new(verifier);

        let no_sender = None;
        for number in 2..=20 {
            let metadata = Rumour::Metadata(peer(number), record(number, 1));
            let leave = Rumour::Left(signed_leave(number).into());
            handler.receive(&metadata.encode(), no_sender).unwrap();
            handler.receive(&leave.encode(), no_sender).unwrap();
            channels.removed.send(peer(number).id).unwrap();
        }

        // Removals take effect when the next rumour arrives, so only the last member's entries remain.
        let with_metadata: Vec<_> = handler.newest_metadata.keys().copied().collect();
        let with_leave: Vec<_> = handler.newest.keys().map(|(id, _)| *id).collect();
        assert_eq!(with_metadata, [peer(20).id]);
        assert_eq!(with_leave, [peer(20).id]);
    }
}
