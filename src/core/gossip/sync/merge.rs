//! The rules for merging a peer's member list into the local one.

use std::{collections::BTreeMap, net::SocketAddr};

use super::anti_entropy::spare_rumour_capacity;
use crate::gossip::{
    identity::peer::Peer,
    inter_component_action::{Action, Dissemination},
    read_only_context::GossipContext,
    swim::member::{MemberState, SwimStatus},
    timer_queue::{TimerDelay, TimerEvent},
};

/// Maximum number of members that this node may contact after receiving one member list, to check on those that it
/// considers failed but the list shows as alive. The `healing_pacer` lets the first one through.
const MAX_DIALS_PER_MERGE: usize = 16;
/// Maximum number of updates applied per merge, because the SWIM engine scans all members for each. Later syncs deliver
/// the rest.
const MAX_UPDATES_PER_MERGE: usize = 512;
/// Maximum number of members that this node starts to suspect because one received member list shows them as failed.
/// Each suspicion costs three messages.
const MAX_SUSPICIONS_PER_MERGE: usize = 32;

/// Merges the members from a peer's state. If `dissemination` allows it, gossips as many updates as the rumour queue
/// has room for.
pub(crate) fn merge_members(
    theirs: Vec<MemberState>,
    dissemination: Dissemination,
    context: &GossipContext<'_>,
    out: &mut Vec<Action>,
) {
    let mut updates = Vec::new();
    let mut suspects = Vec::new();
    let mut disputed = Vec::new();
    let mut room_for_members = context.members.room();

    for member in theirs {
        if updates.len() == MAX_UPDATES_PER_MERGE {
            break;
        }

        let ours = context.members.member_state(&member.peer.id);
        // The member table has a size limit. Once that is reached, unknown members are skipped.
        if ours.is_none() {
            if room_for_members == 0 {
                continue;
            }
            room_for_members -= 1;
        }

        // Skip identical entries, because the SWIM engine would scan all members for each.
        if ours == Some(member) {
            continue;
        }

        // A rejoin drops the members that had failed here. The peer may need this node to confirm its suspicion of one.
        if context.is_settling && ours.is_none() && member.status == SwimStatus::Suspect {
            updates.push(member);
            suspects.push(member);
            continue;
        }

        match decide_merge(&member, ours.as_ref()) {
            MergeDecision::Apply(update) => updates.push(update),
            MergeDecision::Suspect(suspect) => suspects.push(suspect),
            MergeDecision::Contact => disputed.push(member.peer),
            MergeDecision::Ignore => {}
        }
    }

    // Gossip the first updates, as many as the rumour queue has room for, and apply the rest only locally.
    let gossip_limit = match dissemination {
        Dissemination::Gossiped => spare_rumour_capacity(context.swim.backlog()),
        Dissemination::LocalOnly => 0,
    };
    let local_only = updates.split_off(gossip_limit.min(updates.len()));
    out.push(Action::Apply(updates, Dissemination::Gossiped));
    out.push(Action::Apply(local_only, Dissemination::LocalOnly));

    for suspect in suspects.into_iter().take(MAX_SUSPICIONS_PER_MERGE) {
        out.push(Action::SuspectDeclared(suspect));
    }

    // These members are failed here but active on the peer. A direct state exchange settles which view is right.
    for addr in addrs_to_contact(disputed, context)
        .into_iter()
        .take(MAX_DIALS_PER_MERGE)
    {
        let delay = TimerDelay::UpTo(context.timing.gossip_period);
        out.push(Action::ScheduleAfter(delay, TimerEvent::Exchange(addr)));
    }
}

/// Returns the addresses of the `disputed` members, except those that a later agent has taken over. An exchange with that
/// agent would settle nothing, and its list would start as many further exchanges.
fn addrs_to_contact(disputed: Vec<Peer>, context: &GossipContext<'_>) -> Vec<SocketAddr> {
    if disputed.is_empty() {
        return Vec::new();
    }

    let me = context.me();
    let mut latest_starts = BTreeMap::from([(me.addr(), me.epoch())]);
    for holder in context.swim.members() {
        let latest = latest_starts.entry(holder.addr()).or_insert(holder.epoch());
        *latest = holder.epoch().max(*latest);
    }

    let keeps_address = |peer: &&Peer| {
        latest_starts
            .get(&peer.addr())
            .is_none_or(|latest| *latest <= peer.epoch())
    };
    disputed
        .iter()
        .filter(keeps_address)
        .map(|peer| peer.addr())
        .collect()
}

/// The result of merging one entry from a peer's state.
#[derive(Debug, PartialEq, Eq)]
enum MergeDecision {
    /// Apply the peer's entry.
    Apply(MemberState),
    /// The peer lists the member as failed, but it is active here. Suspect the member so that it can refute; a peer's
    /// claim alone never marks the generation that is known here as failed.
    Suspect(MemberState),
    /// The member is failed here but active on the peer. Contact the member directly.
    Contact,
    /// Ignore the entry.
    Ignore,
}

/// Decides how to merge a peer's entry for a member with the local entry.
fn decide_merge(theirs: &MemberState, ours: Option<&MemberState>) -> MergeDecision {
    let Some(ours) = ours else {
        return match theirs.status {
            // Applying a suspicion about an unknown node would add it as an active member, and nothing would resolve
            // the suspicion.
            SwimStatus::Suspect => MergeDecision::Ignore,
            SwimStatus::Alive | SwimStatus::Down => MergeDecision::Apply(*theirs),
        };
    };

    // The SWIM engine keeps the later of two generations (starts or rejoins of the member). If that is the peer's, its
    // status is adopted too, even if it is `Down`.
    if theirs.peer != ours.peer {
        return MergeDecision::Apply(*theirs);
    }

    match (theirs.status, ours.status) {
        (SwimStatus::Alive | SwimStatus::Suspect, SwimStatus::Down) => MergeDecision::Contact,
        (SwimStatus::Down, SwimStatus::Alive | SwimStatus::Suspect) => {
            let incarnation = theirs.incarnation.max(ours.incarnation);
            MergeDecision::Suspect(MemberState::new(
                ours.peer,
                incarnation,
                SwimStatus::Suspect,
            ))
        }
        // Both entries are active or both are down. The SWIM engine decides between them by incarnation.
        _ => MergeDecision::Apply(*theirs),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gossip::fixture::{ClusterFixture, peer};

    /// This node ("here") merges the member list of a peer ("there"). Either list may be outdated, so neither decides
    /// alone that a member has failed or recovered. A member that rejoins does so in a new generation.
    #[test]
    fn disputed_failures_are_checked_instead_of_merged() {
        const UNCHANGED: u8 = 2;
        const FAILED_THERE: u8 = 3;
        const FAILED_HERE: u8 = 4;
        const REJOINED: u8 = 5;
        const NEWCOMER: u8 = 6;
        let mut view = ClusterFixture::of([UNCHANGED, FAILED_THERE, FAILED_HERE, REJOINED]);
        view.apply(MemberState::down(peer(FAILED_HERE)));
        let next_generation = peer(REJOINED).with_generation(peer(REJOINED).epoch(), 1);
        let remote_list = vec![
            MemberState::alive(peer(UNCHANGED)),
            MemberState::down(peer(FAILED_THERE)),
            MemberState::alive(peer(FAILED_HERE)),
            MemberState::alive(next_generation),
            MemberState::alive(peer(NEWCOMER)),
        ];

        let mut out = vec![];
        merge_members(
            remote_list,
            Dissemination::Gossiped,
            &view.context(),
            &mut out,
        );

        // Only the new generation and the newcomer are applied directly.
        let [
            Action::Apply(gossiped, Dissemination::Gossiped),
            Action::Apply(local_only, Dissemination::LocalOnly),
            rest @ ..,
        ] = &out[..]
        else {
            panic!("{out:?}")
        };
        assert_eq!(
            gossiped[..],
            [
                MemberState::alive(next_generation),
                MemberState::alive(peer(NEWCOMER))
            ]
        );
        assert!(local_only.is_empty(), "{local_only:?}");

        // Where the two sides disagree about a failure, the member is suspected or contacted instead.
        let [
            Action::SuspectDeclared(suspect),
            Action::ScheduleAfter(_, TimerEvent::Exchange(contacted)),
        ] = rest
        else {
            panic!("{rest:?}")
        };
        assert_eq!(suspect.peer, peer(FAILED_THERE));
        assert_eq!(*contacted, peer(FAILED_HERE).addr());
    }

    /// A peer's member list has a suspect for which this node has no entry.
    #[test]
    fn ignores_suspicion_of_unknown_node() {
        let local_entry = None;
        let suspect = MemberState::new(peer(7), 0, SwimStatus::Suspect);

        assert_eq!(decide_merge(&suspect, local_entry), MergeDecision::Ignore);
    }

    /// A peer's member list has a failed node for which this node has no entry, so nothing contradicts the failure.
    #[test]
    fn applies_failure_of_unknown_node() {
        let local_entry = None;
        let failed = MemberState::down(peer(7));

        assert_eq!(
            decide_merge(&failed, local_entry),
            MergeDecision::Apply(failed)
        );
    }
}
