//! Requests and replies of streams, among them the whole state, which is exchanged at a join, when two sides of a
//! partition meet again, and in part when a comparison shows a difference.

mod records;

use std::{sync::Arc, time::Duration};

use foca::{Codec as _, Member, State};
use minicbor::{Decode, Encode, bytes::ByteVec};
use sha2::{Digest as _, Sha256};

use self::records::Records;
use super::{
    challenge::{Challenge, Proof},
    codec::SwimCodec,
    frame::FrameError,
    key_frames::{KeyReply, KeyRequest},
    peer::{Peer, get_life, get_peer, put_life, put_peer},
    record::{Claimed, Goodbye, Reader, Record, Stamp},
};
use crate::{
    node::{Epoch, NodeId},
    signing::Seal,
};

/// Request of a stream. Fields and variants are numbered, unknown fields skipped: add freely, reuse none.
#[derive(Debug, Encode, Decode)]
pub(super) enum Request {
    /// Everything the sender knows, in exchange for everything the other knows.
    #[n(0)]
    Exchange(#[n(0)] EncodedState),
    /// Digest of the sender's state; if it differs, the other answers with the hashes of its entries.
    #[n(1)]
    Compare(#[n(0)] u64),
    /// Message about the founding, signed by its sender for the receiver; its answer is a message of its own.
    #[n(2)]
    Founding(#[n(0)] Seal, #[n(1)] ByteVec),
    /// SWIM message as in a datagram: a ping that datagrams may have lost.
    #[n(3)]
    Swim(#[n(0)] ByteVec),
    /// Entries that the other lacks, in exchange for those with these hashes, which the sender lacks.
    #[n(4)]
    Trade(#[n(0)] EncodedState, #[n(1)] ByteVec),
    /// Question about the keyring, and a change of it.
    #[n(5)]
    Keys(#[n(0)] KeyRequest),
    /// Question whether the key of the sender's node is there, too.
    #[n(6)]
    Challenge(#[n(0)] Challenge),
}

/// Reason given for a reply that tells nothing.
pub(super) const SILENT: &str = "the agent there is leaving, or has stopped over a duplicate node id";

/// Reply to a request. Number 8 is defined in `protocol`.
#[derive(Debug, Encode, Decode)]
pub(super) enum Reply {
    /// Everything it knows, or the entries asked for.
    #[n(0)]
    State(#[n(0)] EncodedState),
    /// The digests are equal.
    #[n(1)]
    Same,
    /// The agent is leaving, or has stopped over a duplicate node id, and tells nobody anything.
    #[n(2)]
    Silent,
    /// The message has arrived.
    #[n(3)]
    Taken,
    /// Answers of the engine, sealed as datagrams.
    #[n(4)]
    Swim(#[n(0)] Enclosed),
    /// Hashes of its entries, since the digests differ.
    #[n(5)]
    Differ(#[n(0)] ByteVec),
    /// State of its keyring.
    #[n(6)]
    Keys(#[n(0)] KeyReply),
    /// Life of the node there, signed with its key.
    #[n(7)]
    Proof(#[n(0)] Proof),
}

/// Datagrams in an answer. A few are all that one message brings about; a list of many empty ones would take a multiple of its
/// length in memory.
#[derive(Debug, Default)]
pub(super) struct Enclosed(pub(super) Vec<ByteVec>);

/// Upper bound on datagrams in an answer.
const MAX_ENCLOSED: usize = 64;

impl<C> Encode<C> for Enclosed {
    fn encode<W: minicbor::encode::Write>(
        &self,
        e: &mut minicbor::Encoder<W>,
        context: &mut C,
    ) -> Result<(), minicbor::encode::Error<W::Error>> {
        self.0.encode(e, context)
    }
}

impl<'b, C> Decode<'b, C> for Enclosed {
    fn decode(d: &mut minicbor::Decoder<'b>, context: &mut C) -> Result<Self, minicbor::decode::Error> {
        read_list(d, context, MAX_ENCLOSED, "too many datagrams").map(Self)
    }
}

/// Reads a list of no more than `most` items: each may take more memory than its bytes, and all are looked at in one turn.
fn read_list<'b, C, T: Decode<'b, C>>(
    d: &mut minicbor::Decoder<'b>,
    context: &mut C,
    most: usize,
    too_many: &'static str,
) -> Result<Vec<T>, minicbor::decode::Error> {
    let mut items = Vec::new();
    for item in d.array_iter_with(context)? {
        if items.len() == most {
            return Err(minicbor::decode::Error::message(too_many));
        }
        items.push(item?);
    }
    Ok(items)
}

/// Upper bound on members, this node included; a hostile member may not make a node hold more.
pub(super) const MAX_MEMBERS: usize = 16_384;
/// Upper bounds on what one state tells: no agent knows more members, nor more goodbyes and accounts than there are members
/// and strangers twice over.
const MAX_TOLD: usize = MAX_MEMBERS;
const MAX_HEARSAY_TOLD: usize = 3 * MAX_MEMBERS;
/// Upper bound on signatures that are looked at for one frame, goodbyes of them half at most: 50 µs each, a third of the 20 ms that
/// a turn of this node may take. The rest of a larger state comes by the comparisons that follow.
pub(super) const MAX_VERIFIED: usize = 128;
/// Number of entries that are asked for, offered or told at once: most come with one signature, and a few with that of a goodbye, too.
pub(super) const MAX_TOLD_AT_ONCE: usize = 4 * MAX_VERIFIED / 5;
/// Bytes of a state that take as long to read as one signature. Of the longest frame there is time for a quarter of them all.
const BYTES_A_SIGNATURE: usize = 40 << 10;

/// Everything a node knows, as bytes in the layouts of the datagrams: members and lives one after the other in one string
/// each, so that a frame cannot decode to many times its size.
#[derive(Debug, Encode, Decode)]
#[cbor(map)]
pub(super) struct EncodedState {
    #[n(0)]
    sender: ByteVec,
    #[n(1)]
    members: ByteVec,
    #[n(2)]
    left: ByteVec,
    #[n(3)]
    records: Records,
    #[n(4)]
    standing: Option<Standing>,
    /// Seconds for which each of `members` that is down has been so, four bytes each.
    #[n(5)]
    away: Option<ByteVec>,
    /// Set if the sender knows more records.
    #[n(6)]
    is_partial: Option<bool>,
}

/// The members of which a node is sure if it may be cut off from the others.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(super) struct Standing {
    #[n(0)]
    pub(super) majority: Majority,
    /// Number of members that it has heard of late, itself included.
    #[n(1)]
    pub(super) heard: u32,
}

/// Side on which most voters of the founded cluster are, as far as a node can tell.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(index_only)]
pub(super) enum Majority {
    /// They are not, or nothing is founded.
    #[default]
    #[n(0)]
    No,
    /// Nothing speaks against it.
    #[n(1)]
    Perhaps,
    /// The node has heard them.
    #[n(2)]
    Certain,
}

/// Everything a node knows.
#[derive(Debug)]
pub(super) struct SharedState {
    /// The node itself.
    pub(super) sender: Peer,
    /// The members of its engine, failed ones included.
    pub(super) members: Vec<Member<Peer>>,
    /// The goodbyes of lives.
    pub(super) left: Vec<Goodbye>,
    /// The metadata it has, its own included.
    pub(super) records: Vec<Arc<Record>>,
    /// The members of which it is sure.
    pub(super) standing: Standing,
    /// Times for which members that failed or left have been away.
    pub(super) away: Vec<(NodeId, Duration)>,
    /// True if its sender knows more, or told more than was looked at.
    pub(super) is_partial: bool,
}

impl SharedState {
    /// The part of it whose epochs are believed; `None` if that of its sender is not.
    pub(super) fn believed(mut self, is_believed: impl Fn(Epoch) -> bool) -> Option<Self> {
        self.members.retain(|member| is_believed(member.id().epoch()));
        self.left.retain(|goodbye| is_believed(goodbye.life().epoch()));
        self.records.retain(|record| is_believed(record.stamp().epoch));
        is_believed(self.sender.epoch()).then_some(self)
    }

    /// The state with no more records than its reader has time for: the two nodes' own, and others from the reader's place on.
    pub(super) fn for_reader(self, reader: NodeId) -> Self {
        if self.records.len() <= MAX_TOLD_AT_ONCE {
            return self;
        }
        let is_of_both = |record: &Arc<Record>| [self.sender.id, reader].contains(&record.owner());
        let (mut records, mut others): (Vec<_>, Vec<_>) = self.records.into_iter().partition(is_of_both);
        let first = place_of(reader).checked_rem(others.len() as u64).unwrap_or_default();
        others.rotate_left(usize::try_from(first).unwrap_or_default());
        records.extend(others);
        records.truncate(MAX_TOLD_AT_ONCE);
        Self { records, is_partial: true, ..self }
    }

    pub(super) fn encode(&self) -> EncodedState {
        let (mut sender, mut members, mut left) = (Vec::new(), Vec::new(), Vec::new());
        put_peer(&self.sender, &mut sender);
        for member in &self.members {
            SwimCodec.encode_member(member, &mut members).expect("a vector has room");
        }
        for goodbye in &self.left {
            put_life(goodbye.life(), &mut left);
            left.extend(goodbye.seal().to_bytes());
        }
        EncodedState {
            sender: sender.into(),
            members: members.into(),
            left: left.into(),
            standing: Some(self.standing),
            away: Some(self.away.iter().flat_map(|(_, away)| put_away(*away)).collect::<Vec<_>>().into()),
            records: Records::Known(self.records.clone()),
            is_partial: self.is_partial.then_some(true),
        }
    }

    /// Decodes a state; records for which `is_wanted` is false are skipped unread, and goodbyes for which `is_news` is, as most
    /// are, since they repeat what is known. Of the others as many are read as there is time for, records from the place on that is
    /// `me`'s.
    ///
    /// # Errors
    /// If it does not read, tells more than there can be, or has a goodbye that its node has not signed: each node looks at
    /// those before it passes them on, so that a frame with one is forged, and not worth a look at the rest.
    pub(super) fn decode(
        encoded: EncodedState,
        is_wanted: impl Fn(&Claimed) -> bool,
        is_news: impl Fn(&Peer) -> bool,
        me: NodeId,
        reader: &Reader,
    ) -> Result<Self, FrameError> {
        let failed = |error: &dyn std::fmt::Display| FrameError::new(error.to_string());
        let sender = get_peer(&mut encoded.sender.as_slice()).map_err(|error| failed(&error))?;
        let standing = encoded.standing.unwrap_or_default();
        let (members, left, records, away) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        let is_partial = encoded.is_partial.unwrap_or_default();
        let mut state = Self { sender, members, left, records, standing, away, is_partial };
        let mut members = encoded.members.as_slice();
        while !members.is_empty() {
            if state.members.len() == MAX_TOLD {
                return Err(failed(&"more members than there can be"));
            }
            state.members.push(SwimCodec.decode_member(&mut members).map_err(|error| failed(&error))?);
        }
        let down = state.members.iter().filter(|member| member.state() == State::Down);
        let away = encoded.away.as_ref().map_or(&[][..], |away| away.as_slice()).as_chunks().0;
        state.away = down.map(|member| member.id().id).zip(away.iter().copied().map(get_away)).collect();
        let accounts = encoded.records.into_told();
        let bytes = accounts.len() + encoded.members.len() + encoded.left.len();
        let most = MAX_VERIFIED.saturating_sub(bytes / BYTES_A_SIGNATURE).max(MAX_VERIFIED / 8);
        let accounts = records::read(&accounts, MAX_TOLD, place_of(me)).map_err(|error| failed(&error))?;
        let mut told = accounts.size_hint().0;
        let mut left = encoded.left.as_slice();
        while !left.is_empty() {
            let life = get_life(&mut left).map_err(|error| failed(&error))?;
            let (seal, rest) = left.split_first_chunk().ok_or_else(|| failed(&"cut short"))?;
            left = rest;
            told += 1;
            if told > MAX_HEARSAY_TOLD {
                return Err(failed(&"more goodbyes than there can be"));
            }
            if state.left.len() == most / 2 {
                state.is_partial = true;
            } else if is_news(&life) {
                let goodbye = reader.goodbye(life, Seal::from_bytes(seal));
                state.left.push(goodbye.ok_or_else(|| failed(&"a goodbye that its node has not signed"))?);
            }
        }
        let mut verified = state.left.len();
        // One node's bad record is no reason to refuse what is said of the others: another version may have other rules.
        for record in accounts {
            let record = record.map_err(|error| failed(&error))?;
            let Some(claimed) = record.claimed().filter(&is_wanted) else { continue };
            if verified == most {
                state.is_partial = true;
                break;
            }
            verified += 1;
            state.records.extend(reader.read(claimed, record.bytes).ok());
        }
        Ok(state)
    }
}

/// Writes for how long a member has been away, and a second or two more: who takes that over after it was reaped takes it off again
/// a little sooner than whom it heard it from, so that no member stays for ever because each tells the other of it.
fn put_away(away: Duration) -> [u8; 4] {
    u32::try_from(away.as_secs() + 2).unwrap_or(u32::MAX).to_be_bytes()
}

fn get_away(seconds: [u8; 4]) -> Duration {
    Duration::from_secs(u32::from_be_bytes(seconds).into())
}

/// Hash of an entry: equal for two nodes that show the same life of a member, active or not, with the same metadata.
/// Suspicions and incarnations are left out: they come and go, and rumours carry them faster than any comparison.
pub(super) fn entry_hash(peer: &Peer, active: bool, stamp: Option<Stamp>) -> EntryHash {
    let mut hash = Sha256::new();
    hash.update(peer.id.as_bytes());
    hash.update(peer.epoch().0.to_be_bytes());
    hash.update(peer.bump().to_be_bytes());
    hash.update([u8::from(active)]);
    if let Some(stamp) = stamp {
        hash.update(stamp.epoch.0.to_be_bytes());
        hash.update(stamp.version.to_be_bytes());
    }
    hash.finalize().first_chunk().map_or(0, |first| u64::from_be_bytes(*first))
}

/// The place at which a node begins to read what is more than it has time for: ids are spread evenly.
pub(super) fn place_of(me: NodeId) -> u64 {
    me.as_bytes().first_chunk().map_or(0, |first| u64::from_be_bytes(*first))
}

/// Name of an entry by which two nodes find out which ones the other lacks. Of 10,000 entries two are taken for one another
/// once in 10^11 comparisons.
pub(super) type EntryHash = u64;

/// Writes hashes one after the other.
pub(super) fn put_hashes(hashes: impl Iterator<Item = EntryHash>) -> ByteVec {
    hashes.flat_map(EntryHash::to_be_bytes).collect::<Vec<_>>().into()
}

/// Reads what `put_hashes` wrote, as far as there can be entries, and sorts it.
pub(super) fn get_hashes(bytes: &[u8]) -> Vec<EntryHash> {
    let hashes = bytes.as_chunks().0.iter().take(MAX_MEMBERS);
    let mut hashes: Vec<_> = hashes.map(|hash| EntryHash::from_be_bytes(*hash)).collect();
    hashes.sort_unstable();
    hashes.dedup();
    hashes
}

#[cfg(test)]
mod tests {
    use super::{
        super::fixture::{peer, record},
        *,
    };

    /// A node sees by them that it speaks to itself, or that its own record has gone back in time.
    #[test]
    fn a_state_for_a_reader_has_the_records_of_both_nodes_whatever_is_left_out() {
        let state = || SharedState {
            sender: peer(1),
            members: vec![],
            left: vec![],
            records: (1..=250).map(|number| record(number, 1)).collect(),
            standing: Standing::default(),
            away: vec![],
            is_partial: false,
        };
        for number in 2..=250 {
            let reader = peer(number).id;
            let told = state().for_reader(reader);
            let has = |id| told.records.iter().any(|record| record.owner() == id);
            assert!(has(peer(1).id) && has(reader) && told.is_partial, "to {number}");
            assert_eq!(told.records.len(), MAX_TOLD_AT_ONCE);
        }
        let few = SharedState { records: vec![record(2, 1)], ..state() }.for_reader(peer(2).id);
        assert!(few.records.len() == 1 && !few.is_partial);
    }

    #[test]
    fn a_list_that_is_too_long_is_refused_and_not_cut_short() {
        let read = |items: usize| {
            let bytes = minicbor::to_vec(vec![7_u8; items]).unwrap();
            read_list::<_, u8>(&mut minicbor::Decoder::new(&bytes), &mut (), 2, "too many")
        };
        assert_eq!(read(2).unwrap(), [7, 7]);
        assert!(read(3).unwrap_err().to_string().contains("too many"));
    }
}
