//! Decoding and filtering of a SWIM message: header, membership updates and piggybacked items.

use bytes::Buf as _;

use crate::{
    gossip::{
        identity::peer::Peer,
        swim::{
            codec::{CodecError, get_header, get_member, restore},
            member::MemberState,
            message::{MessageType, SwimHeader},
        },
    },
    node::NodeId,
};

/// A decoded SWIM message that borrows its original bytes.
#[derive(Debug)]
pub(crate) struct SwimPacket<'a> {
    pub(crate) header: SwimHeader,
    /// The encoded header.
    head: &'a [u8],
    /// The bytes after the header.
    body: &'a [u8],
    /// The membership updates, up to the first malformed one.
    updates: Vec<EncodedUpdate<'a>>,
    /// The encoded items, such as metadata rumours, that are piggybacked after the membership updates. `None` if an
    /// update is malformed; the SWIM engine then rejects the message.
    items: Option<&'a [u8]>,
}

/// A membership update, in decoded and encoded form.
#[derive(Debug)]
struct EncodedUpdate<'a> {
    member: MemberState,
    bytes: &'a [u8],
}

/// A filtered SWIM message, ready to be passed to the engine.
#[derive(Debug)]
pub(crate) struct FilteredMessage {
    /// The encoded message without the updates that were filtered out.
    pub(crate) bytes: Vec<u8>,
    /// Members whose state the message may change.
    pub(crate) affected: Vec<NodeId>,
    /// The membership updates that were kept.
    pub(crate) updates: Vec<MemberState>,
    /// True if a membership update was dropped because this node has not yet seen that member's own signature over its
    /// start time and address.
    pub(crate) has_unproven: bool,
}

/// Number of this node's previous identities for which pings are still recognised. A node gets a new one when it
/// rejoins after being declared failed, which is rare, so peers know only the latest few.
const MAX_OLD_GENERATIONS: usize = 3;

/// Returns the sender of `payload` if it is a ping addressed to an outdated identity of this node (`me`). This node
/// takes a new identity each time it rejoins. A sender that missed the change would get no ack and declare the old
/// identity failed.
pub(crate) fn prober_of_old_generation(payload: &[u8], me: &Peer) -> Option<Peer> {
    let bumps = (0..me.bump()).rev().take(MAX_OLD_GENERATIONS);
    let mut messages =
        bumps.filter_map(|bump| restore(payload, &me.with_generation(me.epoch(), bump)));
    let message = messages.find(|message| !message.is_empty())?;
    let header = SwimPacket::decode(&message).ok()?.header;
    matches!(header.message, MessageType::Ping(_)).then_some(header.src)
}

/// What to do with one received membership update.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum UpdateDisposition {
    /// Pass the update to the SWIM engine.
    Keep,
    /// Drop the update, because it is redundant or not acceptable.
    Drop,
    /// The update declares an active member failed, so the failure detector evaluates it first.
    Declaration,
    /// Drop the update, because this node has not yet seen the member's own signature over its start time and address.
    Unproven,
}

impl<'a> SwimPacket<'a> {
    /// Decodes a received SWIM message after `restore` has filled in its destination. Returns `None` for empty input,
    /// which is how `restore` marks a message that is not addressed to this node's current identity.
    ///
    /// # Errors
    /// Fails if the header is malformed.
    pub(crate) fn open(message: &'a [u8]) -> Result<Option<Self>, CodecError> {
        if message.is_empty() {
            Ok(None)
        } else {
            Self::decode(message).map(Some)
        }
    }

    /// Decodes a complete SWIM message.
    ///
    /// # Errors
    /// Fails if the header is malformed.
    pub(crate) fn decode(message: &'a [u8]) -> Result<Self, CodecError> {
        let mut body = message;
        let header = get_header(&mut body)?;
        let head = &message[..message.len() - body.len()];
        let mut rest = body;
        let count = rest.try_get_u16().unwrap_or(0);
        let mut updates = Vec::with_capacity(usize::from(count.min(64)));
        let mut items = None;
        for _ in 0..count {
            let before = rest;
            let Ok(member) = get_member(&mut rest) else {
                return Ok(Self {
                    header,
                    head,
                    body,
                    updates,
                    items,
                });
            };
            updates.push(EncodedUpdate {
                member,
                bytes: &before[..before.len() - rest.len()],
            });
        }
        items.replace(rest);
        Ok(Self {
            header,
            head,
            body,
            updates,
            items,
        })
    }

    /// Sorts the message's membership updates with `classify`. Returns a copy of the message with only the updates to
    /// keep, and a separate list of the updates that declare an active member failed. A message with a malformed update
    /// is returned unchanged, so that the SWIM engine rejects it.
    pub(crate) fn filter_updates(
        &self,
        classify: impl Fn(&MemberState) -> UpdateDisposition,
    ) -> (FilteredMessage, Vec<MemberState>) {
        let classified: Vec<_> = self
            .updates
            .iter()
            .map(|update| (update, classify(&update.member)))
            .collect();
        let with = |wanted| {
            classified
                .iter()
                .filter(move |(_, disposition)| *disposition == wanted)
                .map(|(update, _)| *update)
        };
        let updates: Vec<_> = with(UpdateDisposition::Keep)
            .map(|update| update.member)
            .collect();
        let affected = updates.iter().map(|member| member.peer.id).collect();
        let kept = updates.len();
        let (Some(items), false) = (self.items, kept == classified.len()) else {
            let bytes = [self.head, self.body].concat();
            return (
                FilteredMessage {
                    bytes,
                    affected,
                    updates,
                    has_unproven: false,
                },
                vec![],
            );
        };
        let declarations = with(UpdateDisposition::Declaration)
            .map(|update| update.member)
            .collect();
        let mut bytes = self.head.to_vec();
        bytes.extend(u16::try_from(kept).unwrap_or(0).to_be_bytes());
        with(UpdateDisposition::Keep).for_each(|update| bytes.extend_from_slice(update.bytes));
        bytes.extend_from_slice(items);
        let has_unproven = with(UpdateDisposition::Unproven).next().is_some();
        (
            FilteredMessage {
                bytes,
                affected,
                updates,
                has_unproven,
            },
            declarations,
        )
    }

    /// Removes the items for which `is_redundant` returns true from `filtered`, a result of [`Self::filter_updates`].
    pub(crate) fn drop_items(
        &self,
        filtered: &mut FilteredMessage,
        is_redundant: impl Fn(&[u8]) -> bool,
    ) {
        let Some(mut rest) = self.items else { return };
        filtered.bytes.truncate(filtered.bytes.len() - rest.len());
        for item in self.items() {
            let encoded;
            (encoded, rest) = rest.split_at(size_of::<u16>() + item.len());
            if !is_redundant(item) {
                filtered.bytes.extend_from_slice(encoded);
            }
        }
        // A truncated item stays, so that the SWIM engine rejects it.
        filtered.bytes.extend_from_slice(rest);
    }

    /// Returns the message reduced to its header, for use when the member table is full.
    pub(crate) fn header_only(&self) -> FilteredMessage {
        FilteredMessage {
            bytes: self.head.to_vec(),
            affected: vec![],
            updates: vec![],
            has_unproven: false,
        }
    }

    /// Returns the piggybacked items that follow the updates.
    pub(crate) fn items(&self) -> impl Iterator<Item = &'a [u8]> {
        let mut rest = self.items.unwrap_or_default();
        std::iter::from_fn(move || {
            let length = usize::from(rest.try_get_u16().ok()?);
            let (item, after) = rest.split_at_checked(length)?;
            rest = after;
            Some(item)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        gossip::swim::{
            codec::{put_header, put_member},
            member::SwimStatus,
        },
        node::Epoch,
    };

    fn peer(last: u8) -> Peer {
        let id = NodeId::try_from([last; 16]).unwrap();
        Peer::new(id, ([10, 0, 0, last], 7946).into(), Epoch(1), 0)
    }

    fn message(updates: &[MemberState], items: &[u8]) -> Vec<u8> {
        let header = SwimHeader {
            src: peer(1),
            src_incarnation: 0,
            dst: peer(2),
            message: MessageType::Gossip,
        };
        let mut out = Vec::new();
        put_header(&header, &mut out);
        out.extend(u16::try_from(updates.len()).unwrap().to_be_bytes());
        updates
            .iter()
            .for_each(|update| put_member(update, &mut out));
        out.extend(items);
        out
    }

    fn fate(update: &MemberState) -> UpdateDisposition {
        match update.status {
            SwimStatus::Alive => UpdateDisposition::Drop,
            SwimStatus::Suspect => UpdateDisposition::Keep,
            SwimStatus::Down => UpdateDisposition::Declaration,
        }
    }

    #[test]
    fn filter_drops_repeats_and_separates_failure_declarations() {
        let [known, news, declaration] = [
            MemberState::alive(peer(3)),
            MemberState::new(peer(4), 0, SwimStatus::Suspect),
            MemberState::down(peer(5)),
        ];
        let whole = message(&[known, news, declaration], b"items");
        let (filtered, declarations) = SwimPacket::decode(&whole).unwrap().filter_updates(fate);
        assert_eq!(filtered.bytes, message(&[news], b"items"));
        assert_eq!(
            (filtered.affected, filtered.updates, declarations),
            (vec![news.peer.id], vec![news], vec![declaration])
        );
    }

    #[test]
    fn malformed_message_reaches_foca_unfiltered() {
        let mut whole = message(
            &[MemberState::alive(peer(3)), MemberState::down(peer(4))],
            b"",
        );
        whole.pop();
        let (filtered, declarations) = SwimPacket::decode(&whole).unwrap().filter_updates(fate);
        assert_eq!((filtered.bytes, declarations), (whole.clone(), vec![]));
        let unproven = SwimPacket::decode(&whole)
            .unwrap()
            .filter_updates(|_| UpdateDisposition::Unproven)
            .0;
        assert!(
            unproven.updates.is_empty(),
            "an unproven generation must not be returned as an update"
        );
        let bare = message(&[], b"");
        for length in [bare.len(), bare.len() - 1, bare.len() - 2] {
            assert_eq!(
                SwimPacket::decode(&bare[..length])
                    .unwrap()
                    .filter_updates(fate)
                    .0
                    .bytes,
                bare[..length]
            );
        }
    }
}
