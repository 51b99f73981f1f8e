//! Builds the messages that announce a suspicion: to the suspect, to members asked to confirm it, and to the wider
//! cluster.

use rand::rngs::StdRng;

use super::second_opinion;
use crate::gossip::{
    identity::peer::Peer,
    inter_component_action::{Action, SwimMessage},
    members::MemberLiveness,
    read_only_context::GossipContext,
    swim::{
        member::{MemberState, SwimStatus},
        message::MessageType,
    },
    sync::rumours::{Accusation, Evidence, Rumour},
};

/// Number of members asked to confirm a suspicion by probing: twice the required confirmations plus one, since some of
/// them may be slow or down too.
const CONFIRM_FANOUT: usize = 5;
/// Number of members asked to confirm a suspicion during a sweep, if all of them are known to have survived.
const SURVIVOR_FANOUT: usize = 3;
/// Maximum number of members notified directly of a crash. The rest learn of it through gossip.
const MAX_NOTIFIED: usize = 64;
/// Maximum number of members of other datacenters that are notified in addition.
const MAX_NOTIFIED_REMOTE: usize = 32;

/// Builds a ping that tells its target that it is suspected. The target's ack carries the refutation.
pub(super) fn accusing_ping(accused: &Peer, incarnation: u16) -> SwimMessage {
    let suspect = MemberState::new(*accused, incarnation, SwimStatus::Suspect);
    SwimMessage {
        message: MessageType::Ping(0),
        updates: vec![suspect],
        items: vec![],
    }
}

/// Returns the action that notifies a member that it is suspected.
pub(super) fn notify_suspect(accused: &Peer, incarnation: u16) -> Action {
    Action::Send(*accused, accusing_ping(accused, incarnation))
}

/// Asks a few random members to probe the suspect themselves.
pub(super) fn request_confirmations(
    accused: &Peer,
    incarnation: u16,
    context: &GossipContext<'_>,
    rng: &mut StdRng,
    out: &mut Vec<Action>,
) {
    // Fewer members suffice if they are known to have survived a mass failure.
    let mut helpers = second_opinion::choose_members(accused, CONFIRM_FANOUT, context, rng);
    let are_first_survivors = helpers
        .iter()
        .take(SURVIVOR_FANOUT)
        .all(|peer| context.is_survivor(&peer.id));
    if are_first_survivors {
        helpers.truncate(SURVIVOR_FANOUT);
    }

    let request = Rumour::Check {
        asker: context.me(),
        accused: *accused,
        incarnation,
    };
    let item = request.encode();
    for helper in helpers {
        out.push(Action::Send(helper, SwimMessage::item(item.clone())));
    }
}

/// Returns the message that confirms `asker`'s suspicion, if the member is failed here. `asker` can miss the gossip about
/// that failure in a mass failure or an outage of any length. It would otherwise get no confirmation, because nodes do
/// not probe a member that they have marked as failed. For a member that has left, the answer is its leave message.
pub(super) fn confirm_failure(
    asker: Peer,
    accused: &Peer,
    context: &GossipContext<'_>,
) -> Option<Action> {
    if context.members.liveness(accused) == MemberLiveness::Left {
        let leave = Rumour::Left(Box::new(*context.members.leave_of(&accused.id)?));
        return Some(Action::Send(asker, SwimMessage::item(leave.encode())));
    }
    if context.members.liveness(accused) != MemberLiveness::Failed {
        return None;
    }

    let known = context.members.member_state(&accused.id)?;
    let accusation = Accusation {
        from: context.me().id,
        accused: known.peer,
        incarnation: known.incarnation,
        evidence: Evidence::Silent,
    };
    let message = SwimMessage::item(Rumour::Accused(accusation).encode());
    Some(Action::Send(asker, message))
}

/// Tells a limited number of local and remote members directly that a member is suspect or has failed. The recipients
/// are the active members that follow this node in id order. Unless those have changed, the ones told of the failure
/// have therefore already been told of the suspicion, without which they would not trust the news.
pub(super) fn notify_members(
    state: &MemberState,
    context: &GossipContext<'_>,
    out: &mut Vec<Action>,
) {
    let others = context.members.ring_after(context.me().id);
    let (mut remote, mut local): (Vec<_>, Vec<_>) = others
        .filter(|other| other.id != state.peer.id)
        .partition(|other| context.members.remote_datacenter(&other.id).is_some());
    local.truncate(MAX_NOTIFIED);
    remote.truncate(MAX_NOTIFIED_REMOTE);

    for recipient in local.into_iter().chain(remote) {
        out.push(Action::Send(recipient, SwimMessage::update(*state)));
    }
}
