//! Implements foca's traits for our types, and converts between foca's types and ours.

use bytes::{Buf, BufMut};
use foca::{Header, Member, Message, State, Timer};

use super::{
    codec::{self, CodecError, MAX_HEADER_LEN, MAX_MEMBER_LEN},
    member::{MemberState, SwimStatus},
    message::{MessageType, SwimHeader},
    timer::SwimTimer,
};
use crate::{
    gossip::{
        identity::peer::Peer,
        sync::rumours::{RumourError, RumourHandler, RumourKey},
    },
    node::NodeId,
};

impl foca::Identity for Peer {
    /// Makes foca tell members apart by node id instead of by socket address. A new node at a dead node's address is
    /// then a different member, and the dead node's failure is detected as usual.
    type Addr = NodeId;

    fn renew(&self) -> Option<Self> {
        self.next_generation()
    }

    fn addr(&self) -> NodeId {
        self.id
    }

    fn win_addr_conflict(&self, adversary: &Self) -> bool {
        self.is_later_than(adversary)
    }
}

impl foca::Invalidates for RumourKey {
    fn invalidates(&self, other: &Self) -> bool {
        self.replaces(other)
    }
}

impl foca::BroadcastHandler<Peer> for RumourHandler {
    type Key = RumourKey;
    type Error = RumourError;

    fn receive_item(
        &mut self,
        bytes: &[u8],
        sender: Option<&Peer>,
    ) -> Result<Option<RumourKey>, RumourError> {
        self.receive(bytes, sender)
    }
}

/// Our wire format as a foca codec. foca encodes into a buffer of limited size, so each write first checks for room.
#[derive(Debug, Clone, Copy)]
pub(super) struct FocaCodec;

impl foca::Codec<Peer> for FocaCodec {
    type Error = CodecError;

    fn encode_header(
        &mut self,
        header: &Header<Peer>,
        mut out: impl BufMut,
    ) -> Result<(), CodecError> {
        if out.remaining_mut() < MAX_HEADER_LEN {
            return Err(CodecError::Full);
        }
        codec::put_header(&header.into(), &mut out);
        Ok(())
    }

    fn decode_header(&mut self, mut bytes: impl Buf) -> Result<Header<Peer>, CodecError> {
        codec::get_header(&mut bytes).map(Header::from)
    }

    fn encode_member(
        &mut self,
        member: &Member<Peer>,
        mut out: impl BufMut,
    ) -> Result<(), CodecError> {
        if out.remaining_mut() < MAX_MEMBER_LEN {
            return Err(CodecError::Full);
        }
        codec::put_member(&member.into(), &mut out);
        Ok(())
    }

    fn decode_member(&mut self, mut bytes: impl Buf) -> Result<Member<Peer>, CodecError> {
        codec::get_member(&mut bytes).map(Member::from)
    }
}

impl From<&Member<Peer>> for MemberState {
    fn from(member: &Member<Peer>) -> Self {
        let status = match member.state() {
            State::Alive => SwimStatus::Alive,
            State::Suspect => SwimStatus::Suspect,
            State::Down => SwimStatus::Down,
        };
        Self::new(*member.id(), member.incarnation(), status)
    }
}

impl From<MemberState> for Member<Peer> {
    fn from(member: MemberState) -> Self {
        let state = match member.status {
            SwimStatus::Alive => State::Alive,
            SwimStatus::Suspect => State::Suspect,
            SwimStatus::Down => State::Down,
        };
        Self::new(member.peer, member.incarnation, state)
    }
}

impl From<&Header<Peer>> for SwimHeader {
    fn from(header: &Header<Peer>) -> Self {
        let message = match header.message {
            Message::Ping(number) => MessageType::Ping(number),
            Message::Ack(number) => MessageType::Ack(number),
            Message::PingReq {
                target,
                probe_number,
            } => MessageType::PingReq {
                target,
                probe_number,
            },
            Message::IndirectPing {
                origin,
                probe_number,
            } => MessageType::IndirectPing {
                origin,
                probe_number,
            },
            Message::IndirectAck {
                target,
                probe_number,
            } => MessageType::IndirectAck {
                target,
                probe_number,
            },
            Message::ForwardedAck {
                origin,
                probe_number,
            } => MessageType::ForwardedAck {
                origin,
                probe_number,
            },
            Message::Announce => MessageType::Announce,
            Message::Feed => MessageType::Feed,
            Message::Gossip => MessageType::Gossip,
            Message::Broadcast => MessageType::Broadcast,
            Message::TurnUndead => MessageType::DeclaredDown,
        };
        Self {
            src: header.src,
            src_incarnation: header.src_incarnation,
            dst: header.dst,
            message,
        }
    }
}

impl From<SwimHeader> for Header<Peer> {
    fn from(header: SwimHeader) -> Self {
        let message = match header.message {
            MessageType::Ping(number) => Message::Ping(number),
            MessageType::Ack(number) => Message::Ack(number),
            MessageType::PingReq {
                target,
                probe_number,
            } => Message::PingReq {
                target,
                probe_number,
            },
            MessageType::IndirectPing {
                origin,
                probe_number,
            } => Message::IndirectPing {
                origin,
                probe_number,
            },
            MessageType::IndirectAck {
                target,
                probe_number,
            } => Message::IndirectAck {
                target,
                probe_number,
            },
            MessageType::ForwardedAck {
                origin,
                probe_number,
            } => Message::ForwardedAck {
                origin,
                probe_number,
            },
            MessageType::Announce => Message::Announce,
            MessageType::Feed => Message::Feed,
            MessageType::Gossip => Message::Gossip,
            MessageType::Broadcast => Message::Broadcast,
            MessageType::DeclaredDown => Message::TurnUndead,
        };
        Self {
            src: header.src,
            src_incarnation: header.src_incarnation,
            dst: header.dst,
            message,
        }
    }
}

impl From<SwimTimer> for Timer<Peer> {
    fn from(timer: SwimTimer) -> Self {
        match timer {
            SwimTimer::NextProbe { token } => Self::ProbeRandomMember(token),
            SwimTimer::AckTimeout { chosen, token } => Self::SendIndirectProbe {
                probed_id: chosen,
                token,
            },
            SwimTimer::Gossip { token } => Self::PeriodicGossip(token),
        }
    }
}

#[cfg(test)]
mod tests {
    use foca::Codec as _;

    use super::*;
    use crate::gossip::fixture::peer;

    /// The tags are the wire format of released versions.
    #[test]
    fn each_foca_message_keeps_its_wire_tag_and_round_trips() {
        let probe_number = 250;
        let target = peer(3);
        let origin = peer(4);
        let messages = [
            (1, Message::Ping(0)),
            (2, Message::Ack(255)),
            (
                3,
                Message::PingReq {
                    target,
                    probe_number,
                },
            ),
            (
                4,
                Message::IndirectPing {
                    origin,
                    probe_number,
                },
            ),
            (
                5,
                Message::IndirectAck {
                    target,
                    probe_number,
                },
            ),
            (
                6,
                Message::ForwardedAck {
                    origin,
                    probe_number,
                },
            ),
            (7, Message::Announce),
            (8, Message::Feed),
            (9, Message::Gossip),
            (10, Message::Broadcast),
            (11, Message::TurnUndead),
        ];

        // The tag follows an IPv4 source, its incarnation and the destination.
        let tag_offset = 31 + 2 + 24;
        for (tag, message) in messages {
            let header = Header {
                src: peer(1),
                src_incarnation: 9,
                dst: peer(2),
                message,
            };

            let mut bytes = Vec::new();
            FocaCodec.encode_header(&header, &mut bytes).unwrap();
            assert_eq!(bytes[tag_offset], tag);
            assert_eq!(FocaCodec.decode_header(&bytes[..]), Ok(header.clone()));

            // A buffer of ten bytes is too small.
            assert_eq!(
                FocaCodec.encode_header(&header, &mut [0; 10][..]),
                Err(CodecError::Full),
                "tag {tag}"
            );
        }
    }

    #[test]
    fn each_foca_state_keeps_its_wire_tag_and_round_trips() {
        for (tag, state) in [(0, State::Alive), (1, State::Suspect), (2, State::Down)] {
            let member = Member::new(peer(1), 12, state);

            let mut bytes = Vec::new();
            FocaCodec.encode_member(&member, &mut bytes).unwrap();
            assert_eq!(bytes.last(), Some(&tag));
            assert_eq!(FocaCodec.decode_member(&bytes[..]), Ok(member.clone()));

            // A buffer of ten bytes is too small.
            assert_eq!(
                FocaCodec.encode_member(&member, &mut [0; 10][..]),
                Err(CodecError::Full),
                "tag {tag}"
            );
        }
    }
}
