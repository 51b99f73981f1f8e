//! Encoding and lazy decoding of the metadata records in a state. A frame may hold thousands of records, most of them
//! already known, so they are decoded one at a time and copied only if needed.

use std::sync::Arc;

use minicbor::{Decode, Decoder, Encode, Encoder, bytes::ByteSlice, decode, encode};

use crate::{
    gossip::identity::{
        peer::{get_peer, put_peer},
        signed_record::{DIGEST_LEN, Record, Stamp, UnverifiedProof},
    },
    signing::SignatureWithKey,
};

/// A list of metadata records, either local ones to be encoded or received ones that are not yet decoded.
#[derive(Debug)]
pub(super) enum LazyRecords {
    Decoded(Vec<Arc<Record>>),
    /// The encoded list, as received in a frame.
    Encoded(Vec<u8>),
}

impl LazyRecords {
    /// Returns a list of one record without an owner, which protocol 2 skips. An agent of protocol 1 cannot decode it,
    /// whereas it would accept an empty list and add the sender as a member.
    pub(super) fn unreadable_in_protocol_1() -> Self {
        let empty = <&ByteSlice>::from(&[][..]);
        let record = EncodedRecord {
            version: 0,
            bytes: empty,
            peer: empty,
            instance: 0,
            seal: SignatureWithKey::from_bytes(&[0; _]),
        };
        Self::Encoded(minicbor::to_vec([record]).expect("writing to a vector cannot fail"))
    }

    /// Returns the list in encoded form.
    pub(super) fn into_encoded(self) -> Vec<u8> {
        match self {
            Self::Decoded(_) => minicbor::to_vec(&self).expect("writing to a vector cannot fail"),
            Self::Encoded(encoded) => encoded,
        }
    }
}

impl<C> Encode<C> for LazyRecords {
    fn encode<W: encode::Write>(
        &self,
        e: &mut Encoder<W>,
        context: &mut C,
    ) -> Result<(), encode::Error<W::Error>> {
        match self {
            Self::Decoded(records) => {
                e.array(records.len() as u64)?;
                records
                    .iter()
                    .try_for_each(|record| EncodedRecord::write(record, e, context))
            }
            Self::Encoded(encoded) => e
                .writer_mut()
                .write_all(encoded)
                .map_err(encode::Error::write),
        }
    }
}

impl<'b, C> Decode<'b, C> for LazyRecords {
    fn decode(d: &mut Decoder<'b>, _: &mut C) -> Result<Self, decode::Error> {
        let begin = d.position();
        d.skip()?;
        Ok(Self::Encoded(d.input()[begin..d.position()].to_vec()))
    }
}

/// Returns an iterator that decodes the records one at a time, starting at index `from` modulo the length and wrapping
/// around.
///
/// # Errors
/// Fails if the list header is malformed or the list has more than `max` records.
pub(super) fn read(
    encoded: &[u8],
    max: usize,
    from: u64,
) -> Result<impl Iterator<Item = Result<EncodedRecord<'_>, decode::Error>>, decode::Error> {
    let mut list = Decoder::new(encoded);
    let count = list.array()?.ok_or_else(|| {
        decode::Error::message("the member metadata list does not state its length")
    })?;
    if count > max as u64 {
        return Err(decode::Error::message(
            "the message lists more members than the limit allows",
        ));
    }

    // Records vary in length, so the starting one is reached by decoding those before it. A second decoder reads
    // them again after wrapping around.
    let first = from.checked_rem(count).unwrap_or_default();
    let mut list_from_start = list.clone();
    let from_first = (0..count)
        .map(move |_| list.decode())
        .skip(usize::try_from(first).unwrap_or(usize::MAX));
    let before_first = (0..first).map(move |_| list_from_start.decode());
    Ok(from_first.chain(before_first))
}

/// The wire format of a node's metadata record, with the node's signature over its start time and address.
#[derive(Debug, Encode, Decode)]
#[cbor(map)]
pub(super) struct EncodedRecord<'b> {
    #[n(2)]
    version: u32,
    #[b(3)]
    pub(super) bytes: &'b ByteSlice,
    /// The owner's encoded id, generation (which start or rejoin of the node) and address.
    #[b(4)]
    peer: &'b ByteSlice,
    #[n(5)]
    instance: u64,
    #[n(6)]
    seal: SignatureWithKey,
}

impl EncodedRecord<'_> {
    /// Encodes a verified record.
    fn write<C, W: encode::Write>(
        record: &Record,
        e: &mut Encoder<W>,
        context: &mut C,
    ) -> Result<(), encode::Error<W::Error>> {
        let mut peer = Vec::new();
        put_peer(&record.generation().peer(), &mut peer);

        let proof = record.generation().claimed();
        let encoded = EncodedRecord {
            version: proof.stamp.version,
            bytes: record.bytes().into(),
            peer: peer.as_slice().into(),
            instance: proof.instance,
            seal: proof.seal,
        };
        encoded.encode(e, context)
    }

    /// Returns what the record claims about its owner (id, address, start time and metadata version) with the
    /// signature, which is not verified here. The metadata digest is left as zeros. Returns `None` if the owner's
    /// identity is malformed.
    pub(super) fn claimed(&self) -> Option<UnverifiedProof> {
        let owner = get_peer(&mut &**self.peer).ok()?;
        let stamp = Stamp {
            epoch: owner.epoch(),
            version: self.version,
        };

        Some(UnverifiedProof {
            owner: owner.id,
            addr: owner.addr(),
            stamp,
            instance: self.instance,
            digest: [0; DIGEST_LEN],
            seal: self.seal,
        })
    }
}
