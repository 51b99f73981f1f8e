//! Requests and replies sent over TCP, including the membership state. The full state is exchanged on joining, the
//! member list when a partition heals, and single entries when an anti-entropy sync finds a difference.

mod metadata_records;

use std::{collections::BTreeSet, net::SocketAddr, sync::Arc, time::Duration};

use minicbor::{Decode, Encode, bytes::ByteVec};
use sha2::{Digest as _, Sha256};

use self::metadata_records::LazyRecords;
use super::{
    cbor::FrameError,
    keyring_messages::{KeyReply, KeyRequest},
};
use crate::{
    cluster_id::ClusterId,
    gossip::{
        identity::{
            duplicate_challenge::{Challenge, ChallengeProof},
            peer::{Peer, get_generation, get_peer, put_generation, put_peer},
            signed_record::{LeaveMessage, Record, RecordVerifier, Stamp, UnverifiedProof},
        },
        swim::{
            codec::{get_member, put_member},
            member::{MemberState, SwimStatus},
        },
    },
    node::{Epoch, NodeId},
    signing::SignatureWithKey,
};

/// A request sent over TCP. Fields and variants are numbered, and unknown fields are skipped. New numbers may be added,
/// but never reused.
#[derive(Debug, Encode, Decode)]
pub(crate) enum Request {
    /// A push/pull exchange: the sender's full state, to be answered with the receiver's.
    #[n(0)]
    Exchange(#[n(0)] EncodedState),
    /// The digest of the sender's state. If the receiver's digest differs, it replies with the hashes of its entries.
    /// A large table adds the digests of its buckets (see `sync::buckets`). The last field is the digest of the failed
    /// members.
    #[n(1)]
    SyncDigest(#[n(0)] u64, #[n(1)] Option<ByteVec>, #[n(2)] Option<u64>),
    /// A bootstrap message, signed by the sender for this receiver. Any answer is sent as a separate request.
    #[n(2)]
    Bootstrap(#[n(0)] SignatureWithKey, #[n(1)] ByteVec),
    /// A SWIM message sent over TCP, as a fallback for a ping that UDP may have lost.
    #[n(3)]
    Swim(#[n(0)] ByteVec),
    /// The second step of an anti-entropy sync. Holds the member entries that the receiver lacks, and the hashes of the
    /// entries that the sender wants in return. The last field repeats the hashes of those whose records it has.
    #[n(4)]
    SyncEntries(
        #[n(0)] EncodedState,
        #[n(1)] ByteVec,
        #[n(2)] Option<ByteVec>,
    ),
    /// A request to list or change the receiver's gossip encryption keys.
    #[n(5)]
    Keys(#[n(0)] KeyRequest),
    /// A request that the receiver prove that it holds the same private key as the sender. It detects two processes
    /// that run under one node id.
    #[n(6)]
    Challenge(#[n(0)] Challenge),
}

/// The error message for a `Reply::Declined` response.
pub(crate) const DECLINED_ERROR: &str =
    "the agent there is leaving, or has stopped because of a duplicate node id";

/// The reply to a request sent over TCP. Variant number 8 is taken by a reply defined in `protocol_version`.
#[derive(Debug, Encode, Decode)]
pub(crate) enum Reply {
    /// The responder's state: either all of it or the requested entries.
    #[n(0)]
    State(#[n(0)] EncodedState),
    /// The two nodes' membership digests are equal, so there is nothing to sync.
    #[n(1)]
    Same,
    /// The responder declines the request: it is leaving, or has stopped because of a duplicate node id.
    #[n(2)]
    Declined,
    /// An acknowledgement that a bootstrap message has arrived.
    #[n(3)]
    Ack,
    /// The SWIM engine's responses, encoded as datagrams.
    #[n(4)]
    Swim(#[n(0)] EmbeddedDatagrams),
    /// The two nodes' membership digests differ. Holds the hash of each of the responder's member entries, so that the
    /// requester can tell which ones differ, and the responder's id.
    /// If only some buckets are listed, the third field has one bit for each. If the digests of the failed members
    /// differ, the last has their hashes.
    #[n(5)]
    Differ(
        #[n(0)] ByteVec,
        #[n(1)] NodeId,
        #[n(2)] Option<u64>,
        #[n(3)] Option<ByteVec>,
    ),
    /// The state of the responder's keyring.
    #[n(6)]
    Keys(#[n(0)] KeyReply),
    /// The signed proof that the responder holds the same private key as the requester.
    #[n(7)]
    Proof(#[n(0)] ChallengeProof),
    /// The responder belongs to another cluster than the one that the request names.
    #[n(9)]
    OtherCluster,
}

/// Datagrams embedded in a reply. Decoding limits their number: one message causes only a few, and a long list of empty
/// ones would take many times its encoded size in memory.
#[derive(Debug, Default)]
pub(crate) struct EmbeddedDatagrams(pub(crate) Vec<ByteVec>);

/// Maximum number of datagrams embedded in a reply.
const MAX_EMBEDDED: usize = 64;

impl<C> Encode<C> for EmbeddedDatagrams {
    fn encode<W: minicbor::encode::Write>(
        &self,
        e: &mut minicbor::Encoder<W>,
        context: &mut C,
    ) -> Result<(), minicbor::encode::Error<W::Error>> {
        self.0.encode(e, context)
    }
}

impl<'b, C> Decode<'b, C> for EmbeddedDatagrams {
    fn decode(
        d: &mut minicbor::Decoder<'b>,
        context: &mut C,
    ) -> Result<Self, minicbor::decode::Error> {
        read_list(d, context, MAX_EMBEDDED, "too many datagrams").map(Self)
    }
}

/// Decodes a list, and fails if it has more than `max` items. The limit bounds memory, because items may expand when
/// decoded, and the time spent in one event-loop iteration.
fn read_list<'b, C, T: Decode<'b, C>>(
    d: &mut minicbor::Decoder<'b>,
    context: &mut C,
    max: usize,
    too_many: &'static str,
) -> Result<Vec<T>, minicbor::decode::Error> {
    let mut items = Vec::new();
    for item in d.array_iter_with(context)? {
        if items.len() == max {
            return Err(minicbor::decode::Error::message(too_many));
        }
        items.push(item?);
    }
    Ok(items)
}

/// Maximum number of members, including this node. It bounds the memory that a hostile member can make a node use.
pub(crate) const MAX_MEMBERS: usize = 16_384;
/// Maximum number of members in the membership state received from a peer. The next constant limits its leave messages
/// and metadata records together, and allows for every member plus twice as many non-members.
const MAX_STATE_MEMBERS: usize = MAX_MEMBERS;
const MAX_STATE_STATEMENTS: usize = 3 * MAX_MEMBERS;
/// Maximum number of signatures verified per frame, at most half of them for leave messages. At 50 µs each, that is a
/// third of the 20 ms allowed for one event-loop iteration. Later syncs deliver the rest of a larger state.
pub(crate) const MAX_VERIFIED: usize = 128;
/// Maximum number of member entries requested or sent in one TCP frame. It is below `MAX_VERIFIED`, the number of
/// signatures that the receiver checks per frame, because a few entries carry two signatures: one for the metadata and
/// one for a leave message.
pub(crate) const MAX_BATCH_ENTRIES: usize = 4 * MAX_VERIFIED / 5;
/// Number of bytes of a received membership state that take as long to decode as one signature takes to verify. For
/// each such amount, one signature fewer is verified, so that a large frame takes no longer to process than a small
/// one.
const BYTES_PER_SIGNATURE: usize = 40 << 10;

/// The wire format of the membership state that nodes exchange over TCP. The members are packed into one byte string
/// and the leave messages into another, so that a frame cannot expand to many times its size when decoded.
#[derive(Debug, Encode, Decode)]
#[cbor(map)]
pub(crate) struct EncodedState {
    #[n(0)]
    sender: ByteVec,
    #[n(1)]
    members: ByteVec,
    #[n(2)]
    left: ByteVec,
    #[n(3)]
    records: LazyRecords,
    #[n(4)]
    strength: Option<SideStrength>,
    /// For each entry of `members` that is down, the number of seconds that it has been down, in four bytes.
    #[n(5)]
    absences: Option<ByteVec>,
    /// True if the sender has more metadata records than it included.
    #[n(6)]
    is_partial: Option<bool>,
    /// In a request, true if the sender only wants to know the receiver's id.
    #[n(7)]
    is_identity_query: Option<bool>,
    /// True in an exchange if the reply, like the request, needs only the records of the two nodes.
    #[n(8)]
    is_list_only: Option<bool>,
    /// In a request or an identity, the ids of the clusters that the sender knows (see `join::lineage`).
    #[n(9)]
    lineage: Option<ByteVec>,
}

/// The ids of the present and former clusters that an agent knows.
pub(crate) type Lineage = BTreeSet<ClusterId>;

/// Maximum number of cluster ids that are read from a state. No agent stores as many.
const MAX_LINEAGE: usize = 1_024;

/// The sender of an identity query. No key yields this id, because it is not a version 8 UUID.
const ANONYMOUS: [u8; NodeId::LEN] = [0xff; NodeId::LEN];

impl EncodedState {
    /// Returns a state that reveals nothing but the address of its sender. No release merges it, because the
    /// sender has no signed record.
    pub(crate) fn identity_query(addr: SocketAddr) -> Self {
        let id = NodeId::try_from(ANONYMOUS).expect("the id is not nil");
        Self {
            records: LazyRecords::unreadable_in_protocol_1(),
            is_identity_query: Some(true),
            ..SharedState::empty(Peer::new(id, addr, Epoch(1), 0)).encode()
        }
    }

    /// Asks for the receiver's state, even if this one is anonymous. Only that shows whether its release is outdated.
    pub(crate) fn checked(self) -> Self {
        Self {
            is_identity_query: Some(false),
            ..self
        }
    }

    /// Names the clusters that the sender knows.
    pub(crate) fn with_lineage(self, lineage: &Lineage) -> Self {
        let bytes = Vec::from_iter(lineage.iter().flat_map(|id| *id.as_bytes()));
        Self {
            lineage: (!bytes.is_empty()).then(|| bytes.into()),
            ..self
        }
    }

    pub(crate) fn lineage(&self) -> Lineage {
        let bytes = self.lineage.as_deref().map_or(&[][..], Vec::as_slice);
        let (ids, _) = bytes.as_chunks();
        ids.iter()
            .take(MAX_LINEAGE)
            .map(|id| ClusterId::from(*id))
            .collect()
    }

    /// Asks for a reply without the records of third nodes.
    pub(crate) fn list_only(self) -> Self {
        Self {
            is_list_only: Some(true),
            ..self
        }
    }

    pub(crate) fn is_list_only(&self) -> bool {
        self.is_list_only == Some(true)
    }

    /// Returns true if the sender only wants to know the receiver's id.
    pub(crate) fn is_identity_query(&self) -> bool {
        self.is_identity_query == Some(true)
    }

    /// Decodes only the departed members, with the time for which each has been absent.
    pub(crate) fn absences(&self) -> Result<Vec<(NodeId, Duration)>, FrameError> {
        match &self.absences {
            Some(bytes) if !bytes.is_empty() => {
                Ok(decode_absences(bytes, &decode_members(&self.members)?))
            }
            Some(_) | None => Ok(Vec::new()),
        }
    }

    /// Decodes only the nodes that the leave messages name, without verifying them.
    pub(crate) fn left_ids(&self) -> Result<BTreeSet<NodeId>, FrameError> {
        let mut bytes = self.left.as_slice();
        let mut ids = Vec::new();
        while !bytes.is_empty() && ids.len() < MAX_STATE_MEMBERS {
            let (peer, _) = get_leave(&mut bytes)?;
            ids.push(peer.id);
        }
        Ok(BTreeSet::from_iter(ids))
    }

    /// Decodes only the node that the state comes from.
    pub(crate) fn sender(&self) -> Result<Peer, FrameError> {
        get_peer(&mut self.sender.as_slice()).map_err(malformed)
    }
}

/// A measure of how much of the cluster a node can reach. When a network partition heals, the two sides compare it, and
/// the weaker side rejoins the stronger.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(crate) struct SideStrength {
    #[n(0)]
    pub(crate) majority: QuorumConfidence,
    /// Number of members that the node has recently heard from, including itself.
    #[n(1)]
    pub(crate) recent_contacts: u32,
}

/// A node's confidence that a quorum of the bootstrapped cluster's voters is on its side of a partition.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(index_only)]
pub(crate) enum QuorumConfidence {
    /// This side has no quorum, or no cluster has been bootstrapped.
    #[default]
    #[n(0)]
    No,
    /// A quorum of voters is listed as alive, but too few have been heard from recently.
    #[n(1)]
    Possible,
    /// The node has recently heard from a quorum of voters.
    #[n(2)]
    Certain,
}

/// A node's membership state, as exchanged with peers.
#[derive(Debug)]
pub(crate) struct SharedState {
    /// The node that the state comes from.
    pub(crate) sender: Peer,
    /// The members in the sender's SWIM engine, including failed ones.
    pub(crate) members: Vec<MemberState>,
    /// The signed leave messages that the sender knows.
    pub(crate) left: Vec<LeaveMessage>,
    /// The metadata records that the sender knows, including its own.
    pub(crate) records: Vec<Arc<Record>>,
    /// How much of the cluster the sender can reach. When a network partition heals, the side that reaches less rejoins
    /// the other.
    pub(crate) strength: SideStrength,
    /// The time for which each failed or departed member has been absent.
    pub(crate) absences: Vec<(NodeId, Duration)>,
    /// True if this state is incomplete: the sender left out metadata records, or decoding skipped some entries because
    /// only a limited number of signatures is verified per frame.
    pub(crate) is_partial: bool,
}

impl SharedState {
    /// Returns a state that only names its sender.
    pub(crate) fn empty(sender: Peer) -> Self {
        Self {
            sender,
            members: Vec::new(),
            left: Vec::new(),
            records: Vec::new(),
            strength: SideStrength::default(),
            absences: Vec::new(),
            is_partial: false,
        }
    }

    pub(crate) fn has_leave_of(&self, peer: &Peer) -> bool {
        self.left.iter().any(|leave| leave.peer() == peer)
    }

    /// Removes the entries whose node start timestamp fails `is_plausible`. Returns `None` if the sender's own
    /// timestamp fails.
    pub(crate) fn retain_plausible(mut self, is_plausible: impl Fn(Epoch) -> bool) -> Option<Self> {
        self.members
            .retain(|member| is_plausible(member.peer.epoch()));
        self.left.retain(|leave| is_plausible(leave.peer().epoch()));
        self.records
            .retain(|record| is_plausible(record.stamp().epoch));
        is_plausible(self.sender.epoch()).then_some(self)
    }

    /// Drops all records but those of the sender and the recipient, `reader`. The member list alone decides how a
    /// partition heals, and has an eighth of the size.
    pub(crate) fn list_for(mut self, reader: NodeId) -> Self {
        let kept = [self.sender.id, reader];

        self.records.retain(|record| kept.contains(&record.owner()));
        self
    }

    /// Cuts the metadata records down to the number whose signatures the recipient, `reader`, verifies per frame. The
    /// sender's and the recipient's own records are always kept, and live members come before departed ones. The
    /// choice also depends on the recipient's id, so that different recipients get different records.
    pub(crate) fn limit_for(self, reader: NodeId) -> Self {
        if self.records.len() <= MAX_BATCH_ENTRIES {
            return self;
        }

        let is_sender_or_reader =
            |record: &Arc<Record>| [self.sender.id, reader].contains(&record.owner());
        let (mut records, mut others): (Vec<_>, Vec<_>) =
            self.records.into_iter().partition(is_sender_or_reader);

        let first = start_offset(reader)
            .checked_rem(others.len() as u64)
            .unwrap_or_default();
        others.rotate_left(usize::try_from(first).unwrap_or_default());

        let departed = self
            .absences
            .iter()
            .map(|(id, _)| *id)
            .collect::<BTreeSet<_>>();
        others.sort_by_key(|record| departed.contains(&record.owner()));

        records.extend(others);
        records.truncate(MAX_BATCH_ENTRIES);
        Self {
            records,
            is_partial: true,
            ..self
        }
    }

    /// Converts the state to its wire form. The absences are sent without node ids, so there must be one for each
    /// member that is down, in the order of `members`.
    pub(crate) fn encode(&self) -> EncodedState {
        let mut sender = Vec::new();
        put_peer(&self.sender, &mut sender);

        let mut members = Vec::new();
        for member in &self.members {
            put_member(member, &mut members);
        }

        let mut left = Vec::new();
        for leave in &self.left {
            put_generation(leave.peer(), &mut left);
            left.extend(leave.seal().to_bytes());
        }

        let absences: Vec<u8> = self
            .absences
            .iter()
            .flat_map(|(_, absence)| encode_absence(*absence))
            .collect();

        EncodedState {
            sender: sender.into(),
            members: members.into(),
            left: left.into(),
            strength: Some(self.strength),
            absences: Some(absences.into()),
            records: LazyRecords::Decoded(self.records.clone()),
            is_partial: self.is_partial.then_some(true),
            is_identity_query: None,
            is_list_only: None,
            lineage: None,
        }
    }

    /// Decodes the membership state received from a peer, and verifies the signatures in it.
    ///
    /// Verification is slow, so only new information is kept: the metadata records for which `is_wanted` returns true,
    /// and the leave messages for which `is_news` returns true. At most `MAX_VERIFIED` signatures are checked; later
    /// syncs deliver the rest. `me` determines which record is read first, so that different nodes keep different
    /// records.
    ///
    /// # Errors
    /// Fails if the state is malformed, exceeds the size limits, or if one of the leave messages that are verified has
    /// an invalid signature. Nodes verify leave messages before forwarding them, so such a frame is forged and is
    /// rejected entirely.
    pub(crate) fn decode(
        encoded: EncodedState,
        is_wanted: impl Fn(&UnverifiedProof) -> bool,
        is_news: impl Fn(&Peer) -> bool,
        me: NodeId,
        verifier: &RecordVerifier,
    ) -> Result<Self, FrameError> {
        let mut state = Self::empty(encoded.sender()?);
        state.strength = encoded.strength.unwrap_or_default();
        state.is_partial = encoded.is_partial.unwrap_or_default();
        state.members = decode_members(&encoded.members)?;
        if let Some(absences) = &encoded.absences {
            state.absences = decode_absences(absences, &state.members);
        }

        // Two limits apply. `max_signatures` bounds the time spent on verification: entries beyond it are skipped, and
        // the state is marked as partial. A larger frame takes longer to decode and so gets fewer signatures, but at
        // least an eighth of `MAX_VERIFIED`. `MAX_STATE_STATEMENTS` bounds the number of records and leave messages
        // together, verified or not: a frame that exceeds it is rejected.
        let record_bytes = encoded.records.into_encoded();
        let frame_size = record_bytes.len() + encoded.members.len() + encoded.left.len();
        let max_signatures = MAX_VERIFIED
            .saturating_sub(frame_size / BYTES_PER_SIGNATURE)
            .max(MAX_VERIFIED / 8);

        let records = metadata_records::read(&record_bytes, MAX_STATE_MEMBERS, start_offset(me))
            .map_err(malformed)?;

        // Leave messages may use half of the signatures, so that some remain for the records. Those beyond that are not
        // verified, but are still parsed and counted towards `MAX_STATE_STATEMENTS`.
        let (record_count, _) = records.size_hint();
        let mut statements = record_count;
        let max_verified_leaves = max_signatures / 2;
        let mut postponed = BTreeSet::new();
        let mut leave_bytes = encoded.left.as_slice();
        while !leave_bytes.is_empty() {
            let (peer, seal) = get_leave(&mut leave_bytes)?;
            statements += 1;
            if statements > MAX_STATE_STATEMENTS {
                return Err(FrameError::new("more leave messages than the limit allows"));
            }

            if !is_news(&peer) {
                continue;
            }
            if state.left.len() == max_verified_leaves {
                state.is_partial = true;
                postponed.insert(peer.id);
            } else {
                let Some(leave) = verifier.verify_leave(peer, seal) else {
                    return Err(FrameError::new("leave message has an invalid signature"));
                };
                state.left.push(leave);
            }
        }

        // Without its leave message, a member would show as failed. It is left to the next sync.
        state.members.retain(|member| {
            let id = member.peer.id;
            member.status != SwimStatus::Down || id == me || !postponed.contains(&id)
        });

        // The records get the signatures that the leave messages have not used. A record that fails verification is
        // skipped instead of rejecting the whole state, because another version may have different validation rules.
        let mut signatures_checked = state.left.len();
        for record in records {
            let record = record.map_err(malformed)?;
            let Some(claimed) = record.claimed().filter(&is_wanted) else {
                continue;
            };
            if signatures_checked == max_signatures {
                state.is_partial = true;
                break;
            }

            signatures_checked += 1;
            if let Ok(verified) = verifier.read(claimed, record.bytes) {
                state.records.push(verified);
            }
        }

        Ok(state)
    }
}

fn malformed(error: impl std::fmt::Display) -> FrameError {
    FrameError::new(error.to_string())
}

/// Decodes the packed member list of a state.
fn decode_members(mut bytes: &[u8]) -> Result<Vec<MemberState>, FrameError> {
    let mut members = Vec::new();
    while !bytes.is_empty() {
        if members.len() == MAX_STATE_MEMBERS {
            return Err(FrameError::new(
                "the message lists more members than the limit allows",
            ));
        }
        members.push(get_member(&mut bytes).map_err(malformed)?);
    }
    Ok(members)
}

/// Pairs each of the `members` that is down with its time of absence. The times are listed in the same order.
fn decode_absences(bytes: &[u8], members: &[MemberState]) -> Vec<(NodeId, Duration)> {
    let (absences, _remainder) = bytes.as_chunks();
    members
        .iter()
        .filter(|member| member.status == SwimStatus::Down)
        .zip(absences)
        .map(|(member, absence)| (member.peer.id, decode_absence(*absence)))
        .collect()
}

/// Decodes the next leave message of a state, without verifying its signature.
fn get_leave(bytes: &mut &[u8]) -> Result<(Peer, SignatureWithKey), FrameError> {
    let peer = get_generation(bytes).map_err(malformed)?;
    let Some((seal, rest)) = bytes.split_first_chunk() else {
        return Err(FrameError::new("truncated"));
    };
    *bytes = rest;
    Ok((peer, SignatureWithKey::from_bytes(seal)))
}

/// Encodes how long a member has been failed or departed, in seconds, overstating it by one to two seconds.
///
/// Members are removed after being gone for a fixed time. Because the time grows with each hop, two nodes cannot keep
/// reintroducing a removed member to each other forever.
fn encode_absence(away: Duration) -> [u8; 4] {
    u32::try_from(away.as_secs() + 2)
        .unwrap_or(u32::MAX)
        .to_be_bytes()
}

fn decode_absence(seconds: [u8; 4]) -> Duration {
    Duration::from_secs(u32::from_be_bytes(seconds).into())
}

/// Hashes a member's entry for anti-entropy sync. The hash covers the member's id, start time and rejoin count, whether
/// it is active, and its metadata version. Suspicions and incarnations are left out, because they change often and
/// gossip spreads them faster than a sync would.
pub(crate) fn entry_hash(peer: &Peer, active: bool, stamp: Option<Stamp>) -> EntryHash {
    let mut hash = Sha256::new();
    hash.update(peer.id.as_bytes());
    hash.update(peer.epoch().0.to_be_bytes());
    hash.update(peer.rejoins().to_be_bytes());
    hash.update([u8::from(active)]);
    if let Some(stamp) = stamp {
        hash.update(stamp.epoch.0.to_be_bytes());
        hash.update(stamp.version.to_be_bytes());
    }
    hash.finalize()
        .first_chunk()
        .map_or(0, |first| u64::from_be_bytes(*first))
}

/// Returns a number, derived from the node's id, that selects where the node starts reading a list that is too long to
/// process at once. Different nodes thus process different parts first.
pub(crate) fn start_offset(me: NodeId) -> u64 {
    me.as_bytes()
        .first_chunk()
        .map_or(0, |first| u64::from_be_bytes(*first))
}

/// The hash of a member's entry, which two nodes use to find the entries that the other lacks. With 10,000 entries, a
/// collision occurs once in 10^11 syncs.
pub(crate) type EntryHash = u64;

/// Encodes entry hashes as one byte string.
pub(crate) fn put_hashes(hashes: impl Iterator<Item = EntryHash>) -> ByteVec {
    hashes
        .flat_map(EntryHash::to_be_bytes)
        .collect::<Vec<_>>()
        .into()
}

/// Decodes at most `MAX_MEMBERS` hashes from the output of `put_hashes`, and returns them sorted and deduplicated.
pub(crate) fn get_hashes(bytes: &[u8]) -> Vec<EntryHash> {
    let hashes = bytes.as_chunks().0.iter().take(MAX_MEMBERS);
    let mut hashes: Vec<_> = hashes.map(|hash| EntryHash::from_be_bytes(*hash)).collect();
    hashes.sort_unstable();
    hashes.dedup();
    hashes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gossip::fixture::{peer, record};

    /// A node needs these two records to detect that it has dialled itself, or that its own state directory was rolled
    /// back.
    #[test]
    fn truncated_state_keeps_sender_and_recipient_records() {
        let sender = peer(1);
        let state = || SharedState {
            sender,
            members: vec![],
            left: vec![],
            records: (1..=250).map(|number| record(number, 1)).collect(),
            strength: SideStrength::default(),
            absences: vec![],
            is_partial: false,
        };

        for number in 2..=250 {
            let recipient = peer(number).id;
            let limited = state().limit_for(recipient);

            let has_record_of = |id| limited.records.iter().any(|record| record.owner() == id);
            assert!(has_record_of(sender.id), "to {number}");
            assert!(has_record_of(recipient), "to {number}");
            assert!(limited.is_partial, "to {number}");
            assert_eq!(limited.records.len(), MAX_BATCH_ENTRIES, "to {number}");
        }

        // A state that fits is sent whole.
        let few = SharedState {
            records: vec![record(2, 1)],
            ..state()
        }
        .limit_for(peer(2).id);
        assert_eq!(few.records.len(), 1);
        assert!(!few.is_partial);
    }

    #[test]
    fn overlong_list_is_rejected_not_truncated() {
        const LIMIT: usize = 2;
        let read = |items: usize| {
            let bytes = minicbor::to_vec(vec![7_u8; items]).unwrap();
            read_list::<_, u8>(
                &mut minicbor::Decoder::new(&bytes),
                &mut (),
                LIMIT,
                "too many",
            )
        };

        assert_eq!(read(LIMIT).unwrap(), [7, 7]);
        assert!(
            read(LIMIT + 1)
                .unwrap_err()
                .to_string()
                .contains("too many")
        );
    }
}
