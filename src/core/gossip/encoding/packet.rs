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
    for rejoins in (0..me.rejoins()).rev().take(MAX_OLD_GENERATIONS) {
        let old_identity = me.with_generation(me.epoch(), rejoins);
        let message = restore(payload, &old_identity)?;
        let is_addressed_to_it = !message.is_empty();
        if is_addressed_to_it {
            let header = SwimPacket::decode(&message).ok()?.header;
            let is_ping = matches!(header.message, MessageType::Ping(_));
            return is_ping.then_some(header.src);
        }
    }
    None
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

        // A message may end after its header.
        let mut rest = body;
        let count = rest.try_get_u16().unwrap_or(0);

        let mut updates = Vec::with_capacity(usize::from(count.min(64)));
        for _ in 0..count {
            let before = rest;
            let Ok(member) = get_member(&mut rest) else {
                break;
            };
            let bytes = &before[..before.len() - rest.len()];
            updates.push(EncodedUpdate { member, bytes });
        }

        let are_updates_well_formed = updates.len() == usize::from(count);
        Ok(Self {
            header,
            head,
            body,
            updates,
            items: are_updates_well_formed.then_some(rest),
        })
    }

    /// Sorts the message's membership updates with `classify`. Returns a copy of the message with only the updates to
    /// keep, and a separate list of the updates that declare an active member failed. A message with a malformed update
    /// is returned unchanged, so that the SWIM engine rejects it.
    pub(crate) fn filter_updates(
        &self,
        classify: impl Fn(&MemberState) -> UpdateDisposition,
    ) -> (FilteredMessage, Vec<MemberState>) {
        let mut kept = Vec::with_capacity(self.updates.len());
        let mut declarations = Vec::new();
        let mut has_unproven = false;
        for update in &self.updates {
            match classify(&update.member) {
                UpdateDisposition::Keep => kept.push(update),
                UpdateDisposition::Declaration => declarations.push(update.member),
                UpdateDisposition::Unproven => has_unproven = true,
                UpdateDisposition::Drop => {}
            }
        }

        let bytes = match self.items {
            Some(items) => self.encode_with(&kept, items),
            // An update is malformed, so the engine will reject the message. Its declarations and unproven updates are
            // ignored too. The kept updates before the malformed one are still listed in `affected` and `updates`.
            None => {
                declarations.clear();
                has_unproven = false;
                [self.head, self.body].concat()
            }
        };

        let filtered = FilteredMessage {
            bytes,
            affected: kept.iter().map(|update| update.member.peer.id).collect(),
            updates: kept.iter().map(|update| update.member).collect(),
            has_unproven,
        };
        (filtered, declarations)
    }

    /// Encodes the message with only the `kept` ones of its updates, followed by the encoded `items`.
    fn encode_with(&self, kept: &[&EncodedUpdate<'_>], items: &[u8]) -> Vec<u8> {
        if kept.len() == self.updates.len() {
            return [self.head, self.body].concat();
        }

        let mut bytes = self.head.to_vec();
        let count = u16::try_from(kept.len()).unwrap_or(0);
        bytes.extend(count.to_be_bytes());
        for update in kept {
            bytes.extend_from_slice(update.bytes);
        }
        bytes.extend_from_slice(items);
        bytes
    }

    /// Removes the items for which `is_redundant` returns true from `filtered`, a result of [`Self::filter_updates`].
    pub(crate) fn drop_items(
        &self,
        filtered: &mut FilteredMessage,
        is_redundant: impl Fn(&[u8]) -> bool,
    ) {
        let Some(mut rest) = self.items else { return };

        // Cut off all items, and append again those that are needed, each with its length prefix.
        filtered.bytes.truncate(filtered.bytes.len() - rest.len());
        for item in self.items() {
            let (encoded, after) = rest.split_at(size_of::<u16>() + item.len());
            rest = after;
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

    fn keep_only_suspicions(update: &MemberState) -> UpdateDisposition {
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

        // The filter treats `Alive` as a repeat, `Suspect` as news and `Down` as a failure declaration.
        let (filtered, declarations) = SwimPacket::decode(&whole)
            .unwrap()
            .filter_updates(keep_only_suspicions);

        assert_eq!(filtered.bytes, message(&[news], b"items"));
        assert_eq!(filtered.affected, [news.peer.id]);
        assert_eq!(filtered.updates, [news]);
        assert_eq!(declarations, [declaration]);
    }

    /// foca, the SWIM engine, rejects a malformed message itself, so the filter must not repair it or act on it.
    #[test]
    fn malformed_message_reaches_foca_unfiltered() {
        let mut truncated = message(
            &[MemberState::alive(peer(3)), MemberState::down(peer(4))],
            b"",
        );
        truncated.pop();

        // From an intact message, this filter would remove both updates and return the second as a failure declaration.
        let (filtered, declarations) = SwimPacket::decode(&truncated)
            .unwrap()
            .filter_updates(keep_only_suspicions);
        assert_eq!(filtered.bytes, truncated);
        assert_eq!(declarations, []);
    }

    /// An update is unproven if this node lacks the signature of the member that it describes.
    #[test]
    fn unproven_update_is_not_returned_from_malformed_message() {
        let readable = MemberState::alive(peer(3));
        let cut_off = MemberState::down(peer(4));
        let mut truncated = message(&[readable, cut_off], b"");
        truncated.pop();

        let (filtered, _declarations) = SwimPacket::decode(&truncated)
            .unwrap()
            .filter_updates(|_| UpdateDisposition::Unproven);

        assert_eq!(filtered.updates, []);
    }

    #[test]
    fn message_without_updates_is_unchanged_even_if_its_count_is_cut_off() {
        let without_updates = message(&[], b"");

        // The last two bytes are the number of updates.
        for length in [
            without_updates.len(),
            without_updates.len() - 1,
            without_updates.len() - 2,
        ] {
            let received = &without_updates[..length];

            let (filtered, _declarations) = SwimPacket::decode(received)
                .unwrap()
                .filter_updates(keep_only_suspicions);

            assert_eq!(filtered.bytes[..], *received, "cut to {length} bytes");
        }
    }
}
