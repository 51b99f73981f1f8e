//! The rules for merging a peer's member list into the local one.

use super::{
    action::{Action, Telling},
    clock::{Tick, Wait},
    comparing::room_for_rumours,
    facts::Facts,
    swim::member::{MemberState, SwimStatus},
};

/// Maximum number of members dialled per merge because the peer lists them as alive while this node considers them
/// failed.
const MAX_REACHED: usize = 16;
/// Maximum number of updates applied per merge, because the SWIM engine scans all members for each. Later syncs deliver
/// the rest.
const MAX_CHANGED: usize = 512;
/// Maximum number of members suspected per merge because the peer lists them as failed. Each suspicion sends three
/// messages.
const MAX_DOUBTED: usize = 32;

/// Merges the members from a peer's state. If `telling` allows it, gossips as many updates as the rumour queue has room
/// for.
pub(super) fn take_over(
    theirs: Vec<MemberState>,
    telling: Telling,
    facts: &Facts<'_>,
    out: &mut Vec<Action>,
) {
    let (mut updates, mut suspects, mut unreached) = (Vec::new(), Vec::new(), Vec::new());
    let mut room = facts.roster.room();
    for member in theirs {
        if updates.len() == MAX_CHANGED {
            break;
        }
        let ours = facts.roster.member_state(&member.peer.id);
        if ours.is_none() {
            match room.checked_sub(1) {
                Some(left) => room = left,
                None => continue,
            }
        }
        // Skip identical entries, because the SWIM engine would scan all members for each.
        if ours.as_ref() == Some(&member) {
            continue;
        }
        match weigh(&member, ours.as_ref()) {
            Consequence::Apply(update) => updates.push(update),
            Consequence::Suspect(suspect) => suspects.push(suspect),
            Consequence::Reach => unreached.push(member.peer.addr()),
            Consequence::Ignore => {}
        }
    }
    let told = match telling {
        Telling::Aloud => room_for_rumours(facts.engine.backlog()),
        Telling::Quiet => 0,
    };
    let quiet = updates.split_off(told.min(updates.len()));
    out.extend([Action::Apply(updates, Telling::Aloud), Action::Apply(quiet, Telling::Quiet)]);
    out.extend(suspects.into_iter().take(MAX_DOUBTED).map(Action::Doubt));
    let reach = |to| Action::After(Wait::Within(facts.timing.gossip_period), Tick::Reach(to));
    out.extend(unreached.into_iter().take(MAX_REACHED).map(reach));
}

/// The result of merging one entry from a peer's state.
#[derive(Debug, PartialEq, Eq)]
enum Consequence {
    /// Apply the peer's entry.
    Apply(MemberState),
    /// The peer lists the member as failed, but it is alive here. Suspect the member so that it can refute; a peer's
    /// claim alone never marks a member failed.
    Suspect(MemberState),
    /// The member is failed here but active on the peer. Contact the member directly.
    Reach,
    /// Ignore the entry.
    Ignore,
}

/// Decides how to merge a peer's entry for a member with the local entry.
fn weigh(theirs: &MemberState, ours: Option<&MemberState>) -> Consequence {
    let Some(ours) = ours else {
        return match theirs.status {
            // Applying a suspicion about an unknown node would add it as an active member, and nothing would resolve
            // the suspicion.
            SwimStatus::Suspect => Consequence::Ignore,
            SwimStatus::Alive | SwimStatus::Down => Consequence::Apply(*theirs),
        };
    };
    let same_life = theirs.peer == ours.peer;
    match (theirs.status, ours.status) {
        (SwimStatus::Alive | SwimStatus::Suspect, SwimStatus::Down) if same_life => Consequence::Reach,
        (SwimStatus::Down, SwimStatus::Alive) if same_life => {
            let incarnation = theirs.incarnation.max(ours.incarnation);
            Consequence::Suspect(MemberState::new(ours.peer, incarnation, SwimStatus::Suspect))
        }
        (SwimStatus::Down, SwimStatus::Suspect) if same_life => Consequence::Ignore,
        _ => Consequence::Apply(*theirs),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gossip::fixture::{View, peer};

    #[test]
    fn a_state_is_taken_over_but_no_life_of_a_member_ends_or_begins_again_by_anothers_word() {
        let mut view = View::of([2, 3, 4, 5]);
        view.apply(MemberState::down(peer(4)));
        let next = peer(5).reborn(peer(5).epoch(), 1);
        let theirs = [MemberState::alive(peer(2)), MemberState::down(peer(3)), MemberState::alive(peer(4))];
        let theirs =
            theirs.into_iter().chain([MemberState::alive(next), MemberState::alive(peer(6))]).collect();
        let mut out = vec![];
        take_over(theirs, Telling::Aloud, &view.facts(), &mut out);
        let [Action::Apply(aloud, Telling::Aloud), Action::Apply(quiet, Telling::Quiet), rest @ ..] =
            &out[..]
        else {
            panic!("{out:?}")
        };
        assert_eq!(
            (&aloud[..], &quiet[..]),
            (&[MemberState::alive(next), MemberState::alive(peer(6))][..], &[][..])
        );
        let [Action::Doubt(doubted), Action::After(_, Tick::Reach(reached))] = rest else {
            panic!("{rest:?}")
        };
        assert_eq!((doubted.peer, *reached), (peer(3), peer(4).addr()));
    }

    #[test]
    fn a_suspicion_about_a_stranger_is_no_news() {
        let suspect = MemberState::new(peer(7), 0, SwimStatus::Suspect);
        assert_eq!(weigh(&suspect, None), Consequence::Ignore);
        assert_eq!(weigh(&MemberState::down(peer(7)), None), Consequence::Apply(MemberState::down(peer(7))));
    }
}
