//! Cluster-wide keyring operations: sends list and change requests to all members and collects their responses.
//!
//! This module only emits a change as an event; the running agent applies it to its key file. A member responds with
//! its current keyring, so the requester must repeat the request until every member has applied the change.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    net::SocketAddr,
};

use super::{
    encoding::{
        cbor,
        keyring_messages::{KeyReply, KeyRequest, KeyringOperation},
        tcp_messages::{Reply, Request},
    },
    identity::peer::Peer,
    inter_component_action::{Action, DialPurpose, OutboundRequest},
    output::{Event, KeysId},
    read_only_context::GossipContext,
};
use crate::{
    node::NodeId,
    wire::{KeyChange, KeyState, Keyring, Kind, MemberKeys, OpenedPacket, WireError},
};

/// Pending keyring requests, and this node's last keyring error.
#[derive(Debug, Default)]
pub(super) struct KeyringRpc {
    pending: BTreeMap<KeysId, PendingKeyRequest>,
    next_id: u64,
    /// The error that prevented the last keyring update. It is reported to every member that asks.
    error: Option<String>,
}

/// A keyring request to all members, with the responses received so far.
#[derive(Debug)]
struct PendingKeyRequest {
    outstanding: usize,
    responses: Vec<MemberKeys>,
}

impl KeyringRpc {
    /// Clears the keyring error after a successful update.
    pub(super) fn clear_error(&mut self) {
        self.error = None;
    }

    /// Records why the keyring could not be updated.
    pub(super) fn set_error(&mut self, problem: String) {
        self.error = Some(problem);
    }

    /// Returns the key ids in `keyring` together with this node's last keyring error.
    pub(super) fn state(&self, keyring: &Keyring) -> KeyState {
        KeyState {
            keys: keyring.ids().collect(),
            trouble: self.error.clone(),
        }
    }

    /// Queries the keyring of every member that has not left, including failed ones, and, if `change` is given, asks
    /// them and this node to apply it.
    pub(super) fn request_all(
        &mut self,
        change: Option<KeyChange>,
        own: &Keyring,
        context: &GossipContext<'_>,
        out: &mut Vec<Action>,
    ) -> KeysId {
        let id = KeysId(self.next_id);
        self.next_id += 1;

        let members: Vec<_> = context
            .swim
            .states()
            .map(|member| member.peer)
            .filter(|peer| !context.members.has_left(peer))
            .collect();
        self.pending.insert(
            id,
            PendingKeyRequest {
                outstanding: members.len(),
                responses: Vec::new(),
            },
        );

        for peer in members {
            let request = OutboundRequest::Ready(Request::Keys(KeyRequest::new(change.as_ref())));
            out.push(Action::Dial {
                to: peer.addr(),
                request,
                purpose: DialPurpose::Keys(id, peer.id),
            });
        }
        if let Some(change) = change {
            self.change(change, out);
        }

        // If there are no other members, the request has already finished.
        self.finish(id, Some(own), &context.me(), out);
        id
    }

    /// Emits the event that makes the agent apply a change to its gossip keyring. Clears the error from any earlier
    /// change, so that it is not mistaken for the result of this one.
    fn change(&mut self, change: KeyChange, out: &mut Vec<Action>) {
        self.error = None;
        out.push(Action::Emit(Event::ChangeKeys(change)));
    }

    /// Answers another member's keyring request. Returns `None` if the request is malformed.
    pub(super) fn answer(
        &mut self,
        request: &KeyRequest,
        own: &Keyring,
        out: &mut Vec<Action>,
    ) -> Option<KeyReply> {
        match request.read()? {
            KeyringOperation::State => {}
            KeyringOperation::Change(change) => self.change(change, out),
        }
        Some(KeyReply::new(&self.state(own)))
    }

    /// Records one member's response or error, and emits the result once all members are accounted for.
    pub(super) fn end(
        &mut self,
        id: KeysId,
        answer: MemberKeys,
        own: Option<&Keyring>,
        me: &Peer,
        out: &mut Vec<Action>,
    ) {
        if let Some(request) = self.pending.get_mut(&id) {
            request.outstanding -= 1;
            request.responses.push(answer);
        }
        self.finish(id, own, me, out);
    }

    /// Reports the responses to a request, and this node's own keyring, once no member's response is outstanding.
    fn finish(&mut self, id: KeysId, own: Option<&Keyring>, me: &Peer, out: &mut Vec<Action>) {
        let Entry::Occupied(entry) = self.pending.entry(id) else {
            return;
        };
        if entry.get().outstanding > 0 {
            return;
        }

        let mut responses = entry.remove().responses;
        // `own` is `None` if encryption is off.
        if let Some(own) = own {
            responses.push(MemberKeys {
                id: me.id,
                addr: me.addr(),
                state: Ok(self.state(own)),
            });
        }
        out.push(Action::Emit(Event::KeysAnswered(id, responses)));
    }
}

/// Decodes a member's response to a keyring request.
pub(super) fn decode_response(
    id: NodeId,
    addr: SocketAddr,
    answer: Result<OpenedPacket<'_>, String>,
) -> MemberKeys {
    MemberKeys {
        id,
        addr,
        state: answer.and_then(|opened| read_state(&opened)),
    }
}

fn read_state(opened: &OpenedPacket<'_>) -> Result<KeyState, String> {
    if opened.kind != Kind::Reply {
        return Err(WireError::Foreign.to_string());
    }
    match cbor::read(&opened.payload).map_err(|error| error.to_string())? {
        Reply::Keys(keys) => Ok(keys.read()),
        Reply::Declined => Err(super::encoding::tcp_messages::DECLINED_ERROR.to_owned()),
        Reply::State(_)
        | Reply::Same
        | Reply::Ack
        | Reply::Swim(_)
        | Reply::Differ(..)
        | Reply::OtherCluster
        | Reply::Proof(_) => Err(WireError::Foreign.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        gossip::fixture::{ClusterFixture, peer, signed_leave},
        wire::Key,
    };

    fn keyring() -> Keyring {
        Keyring::single(Key::new(zeroize::Zeroizing::new([1; Key::LEN])))
    }

    #[test]
    fn keyring_request_skips_left_members_and_includes_this_node() {
        const ALIVE: u8 = 2;
        const LEFT: u8 = 3;
        let mut view = ClusterFixture::of([ALIVE, LEFT]);
        view.members.record_leave(signed_leave(LEFT));
        let mut keyrings = KeyringRpc::default();
        let own = keyring();

        // The request dials only the live member, and changes this node's own keys.
        let mut out = vec![];
        let change = KeyChange::Use(own.sending().id());
        let id = keyrings.request_all(Some(change), &own, &view.context(), &mut out);
        let [
            Action::Dial { to, purpose, .. },
            Action::Emit(Event::ChangeKeys(_)),
        ] = &out[..]
        else {
            panic!("{out:?}")
        };
        assert_eq!(*to, peer(ALIVE).addr());
        assert_eq!(*purpose, DialPurpose::Keys(id, peer(ALIVE).id));

        // The dial fails. The result lists that failure and this node's own answer.
        let mut out = vec![];
        let answer = decode_response(
            peer(ALIVE).id,
            peer(ALIVE).addr(),
            Err("unreachable".to_owned()),
        );
        let local = peer(1);
        keyrings.end(id, answer, Some(&own), &local, &mut out);

        let [Action::Emit(Event::KeysAnswered(_, answers))] = &out[..] else {
            panic!("{out:?}")
        };
        let [member_answer, own_answer] = &answers[..] else {
            panic!("{answers:?}")
        };
        assert_eq!(member_answer.id, peer(ALIVE).id);
        assert_eq!(member_answer.state, Err("unreachable".to_owned()));
        assert_eq!(own_answer.id, local.id);
        assert_eq!(own_answer.state, Ok(keyrings.state(&own)));
    }

    #[test]
    fn keyring_error_is_reported_until_next_change() {
        let mut keyrings = KeyringRpc::default();
        let own = keyring();
        let reported_error = |keyrings: &KeyringRpc| keyrings.state(&own).trouble;

        keyrings.set_error("read-only".to_owned());
        assert_eq!(reported_error(&keyrings).as_deref(), Some("read-only"));

        // Any change that a peer requests clears the error, as soon as it is passed on to be applied.
        let mut out = vec![];
        let change = KeyRequest::new(Some(&KeyChange::Remove(own.sending().id())));
        keyrings.answer(&change, &own, &mut out);
        assert!(matches!(
            out[..],
            [Action::Emit(Event::ChangeKeys(KeyChange::Remove(_)))]
        ));
        assert_eq!(reported_error(&keyrings), None);
    }
}
