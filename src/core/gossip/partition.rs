//! Recovery from a network partition. When a partition heals, each side considers the other failed, and in the SWIM
//! engine that state is final. Every node would have to start a new generation, and would be declared failed on its own
//! side while doing so. Instead only the weaker side yields: its nodes restart their engines in a new generation that
//! knows both sides, and the stronger side simply sees those members return.

use std::{
    cmp::Reverse,
    time::{Duration, Instant},
};

use rand::{RngExt as _, rngs::StdRng};

use super::{
    action::{Action, Judge},
    clock::{Tick, Wait},
    facts::Facts,
    peer::Peer,
    roster::{Heard, Life, Roster},
    rumours::Rumour,
    state::{Majority, SharedState, Standing},
    swim::member::{MemberState, SwimStatus},
};
use crate::{membership::MemberStatus, node::NodeId};

/// Time after rejoining during which a node raises no suspicions from other nodes' failure declarations, because its
/// former side may still consider the other side of the partition failed.
const SETTLES_WITHIN: Duration = Duration::from_secs(30);
/// Size of a partition's other side up to which all rejoining nodes contact the same node there. Above it, each picks
/// one at random.
const FEW: usize = 32;
/// Maximum number of recent contacts counted towards a node's partition weight. Probes and gossip produce fewer, but a
/// seed for thousands of nodes has heard from them all and would count them for every response.
const MOST_HEARD: usize = 128;

/// State used to decide which side yields when a partition heals.
#[derive(Debug, Default)]
pub(super) struct Partition {
    /// Voters of the bootstrapped cluster. Empty unless this node sees a quorum.
    voters: Vec<NodeId>,
    /// Number of voters required for a quorum.
    required: usize,
    /// Time at which this node last rejoined in a new generation.
    healed: Option<Instant>,
    /// True if this node has declared members failed while it was hearing from no peer.
    judged_alone: bool,
    /// Number of times that this node has started a new generation because peers declared it failed.
    renewals: u64,
}

/// One node's view of another node's current generation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Belief {
    /// The current generation is marked failed.
    Down,
    /// An earlier generation is marked failed.
    Reborn,
    /// Neither the current generation nor an earlier one is marked failed.
    Other,
}

impl Belief {
    /// Classifies `peer`, given the entry `known` that the observing node has for the same id.
    fn of(peer: &Peer, known: Option<&MemberState>) -> Self {
        match known.filter(|member| member.status == SwimStatus::Down).map(|member| &member.peer) {
            Some(known) if known == peer => Self::Down,
            Some(known) if peer.is_later_than(known) => Self::Reborn,
            Some(_) | None => Self::Other,
        }
    }
}

/// The result of checking a peer's state for a healed partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Meeting {
    /// Neither node considers the other failed.
    SameSide,
    /// One node considers the other failed. One side must yield, and the peer's state is not merged further.
    Parted,
}

/// The weight of one side of a partition; the lighter side yields. On a tie, the side with the smallest node id wins.
/// If just two members consider each other failed, all others are on both sides, and the smaller of those two ids wins.
type Weight = (Standing, Reverse<NodeId>, Reverse<NodeId>);

fn weight(standing: Standing, alive: impl Iterator<Item = NodeId>, sender: NodeId) -> Weight {
    let least = alive.chain([sender]).min().unwrap_or(sender);
    (standing, Reverse(least), Reverse(sender))
}

impl Partition {
    /// Sets the voters of the bootstrapped cluster and the number that a quorum requires.
    pub(super) fn set_voters(&mut self, voters: Vec<NodeId>, required: usize) {
        (self.voters, self.required) = (voters, required);
    }

    /// Returns true if a node is a voter in the bootstrapped cluster.
    pub(super) fn is_voter(&self, id: &NodeId) -> bool {
        self.voters.contains(id)
    }

    /// Records that this node declared a member failed, and whether it was isolated at the time.
    pub(super) fn note_verdict(&mut self, judge: Judge) {
        self.judged_alone |= judge == Judge::CutOff;
    }

    /// Records that this node has started a new generation, which discards its failure declarations.
    pub(super) fn note_renewal(&mut self, now: Instant) {
        self.healed = Some(now);
        self.judged_alone = false;
        self.renewals += 1;
    }

    /// Returns the number of times that this node has started a new generation because peers declared it failed.
    pub(super) fn renewals(&self) -> u64 {
        self.renewals
    }

    /// Returns true if this node rejoined so recently that nodes on its former side may still consider the other side
    /// failed.
    pub(super) fn is_settling(&self, now: Instant) -> bool {
        self.healed.is_some_and(|at| now.duration_since(at) < SETTLES_WITHIN)
    }

    /// Returns the strength of this node's side: whether it has a quorum, and how many members it has heard from within
    /// `window`. Suspects do not count, and silent members do not count as certain, because failures are declared one
    /// by one and the smaller side would otherwise look as large as the other. A fully isolated node counts only
    /// itself.
    pub(super) fn standing(&self, me: &Peer, roster: &Roster, window: Duration, now: Instant) -> Standing {
        let is_recent = |heard: &Heard| {
            heard.at + window >= now && matches!(roster.state(&heard.life), Life::Alive { .. })
        };
        let is_heard = |id: &NodeId| *id == me.id || roster.heard(id).as_ref().is_some_and(is_recent);
        let is_alive = |id: &NodeId| *id == me.id || roster.status(id) == Some(MemberStatus::Alive);
        let is_majority = |there: usize| there > 0 && there >= self.required;
        let certain = self.voters.iter().filter(|voter| is_heard(voter)).count();
        let perhaps = self.voters.iter().filter(|voter| is_alive(voter)).count();
        let majority = match (is_majority(certain), is_majority(perhaps)) {
            // This node was isolated when it declared failures, so its view of the others is unreliable.
            _ if self.judged_alone => Majority::No,
            (true, _) => Majority::Certain,
            (false, true) => Majority::Perhaps,
            (false, false) => Majority::No,
        };
        // Such a node also does not count the peers heard from since, because they belong to the other side.
        let others = roster.contacts().filter(|heard| heard.life.id != me.id && is_recent(heard));
        let heard = if self.judged_alone { 1 } else { 1 + others.take(MOST_HEARD).count() };
        Standing { majority, heard: u32::try_from(heard).unwrap_or(u32::MAX) }
    }

    /// Resolves a healed partition: if this node or the sender of `theirs` considers the other failed, the weaker side
    /// starts a new generation.
    pub(super) fn meet(&self, theirs: &SharedState, facts: &Facts<'_>, out: &mut Vec<Action>) -> Meeting {
        let me = facts.me();
        let ours = Belief::of(&theirs.sender, facts.roster.member_state(&theirs.sender.id).as_ref());
        let is_me = |member: &&MemberState| member.peer.id == me.id && member.status == SwimStatus::Down;
        let mine = Belief::of(&me, theirs.members.iter().find(is_me));
        let standing = || self.standing(&me, facts.roster, facts.timing.deaf_after(), facts.now);
        let lighter = || {
            let there = theirs.members.iter().filter(|member| member.status == SwimStatus::Alive);
            let there = weight(theirs.standing, there.map(|member| member.peer.id), theirs.sender.id);
            let here = facts.engine.active_states().filter(|member| member.status == SwimStatus::Alive);
            weight(standing(), here.map(|member| member.peer.id), me.id) < there
        };
        let here = || standing().majority != Majority::No;
        let there = theirs.standing.majority != Majority::No;
        let yields = match (mine, ours) {
            // Each node declared the other failed, although one may have since learnt this and started a new
            // generation.
            (Belief::Down, Belief::Down | Belief::Reborn) | (Belief::Reborn, Belief::Down) => lighter(),
            // If only one node is considered failed, it was isolated or paused and its view is stale, so it yields. The
            // exception is if only that node has a quorum: then the other node was the isolated one and has since been
            // added as a new member.
            (Belief::Down, Belief::Other) => there || !here(),
            (Belief::Other, Belief::Down) => there && !here(),
            (Belief::Reborn, Belief::Reborn | Belief::Other)
            | (Belief::Other, Belief::Reborn | Belief::Other) => false,
        };
        if yields {
            give_way(&me, theirs, out);
        }
        if mine == Belief::Down || ours == Belief::Down { Meeting::Parted } else { Meeting::SameSide }
    }

    /// Handles the rumour that a node has yielded to the side containing `there`. If this node also considers `there`
    /// failed, schedules a state exchange with that side.
    pub(super) fn hear_healed(
        &self,
        there: &Peer,
        facts: &Facts<'_>,
        rng: &mut StdRng,
        out: &mut Vec<Action>,
    ) {
        let failed: Vec<_> = facts.roster.failed(facts.me().id).collect();
        if !failed.contains(there) {
            return;
        }
        let chosen = if failed.len() <= FEW { *there } else { failed[rng.random_range(0..failed.len())] };
        let wait = Wait::Within(facts.timing.gossip_period);
        out.push(Action::After(wait, Tick::Reach(chosen.addr())));
    }

    /// Handles contact with a member. If this node declared members failed while it was isolated, they may well be
    /// alive, so it starts a new generation and relearns them.
    pub(super) fn note_contact(&self, with: &Peer, facts: &Facts<'_>, out: &mut Vec<Action>) {
        if self.judged_alone
            && facts.roster.state(with).is_active()
            && let Some(me) = facts.me().next_generation()
        {
            tracing::info!(
                "peers are reachable again; this node is discarding its list of failed members and rejoining"
            );
            out.push(Action::Renew { me, there: vec![] });
        }
    }
}

/// Yields to the other side of a partition: starts a new generation that knows both sides, and prompts the rest of this
/// side to do the same.
fn give_way(me: &Peer, theirs: &SharedState, out: &mut Vec<Action>) {
    let Some(me) = me.next_generation() else { return };
    tracing::info!(with = %theirs.sender.addr(), "peers declared this node failed; it is rejoining");
    let there = theirs.members.iter().copied().chain([MemberState::alive(theirs.sender)]).collect();
    out.push(Action::Renew { me, there });
    out.push(Action::Tell(Rumour::Healed { who: me, there: theirs.sender }));
    out.push(Action::exchange(theirs.sender.addr()));
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;
    use rand::SeedableRng as _;

    use crate::gossip::{
        Gossip, Timing,
        fixture::{View, peer},
        tests::{acquainted, start, talk},
    };
    use crate::{gossip::action::Telling, node::Epoch};

    /// Returns two nodes that both know a third member, which has the smallest id. All three are voters.
    fn three(now: Instant) -> (Gossip, Gossip) {
        let (mut a, mut b) = acquainted(now);
        let least = NodeId::try_from(1_u128.to_be_bytes()).unwrap();
        let third = Peer::new(least, ([127, 0, 0, 3], 7946).into(), Epoch(1), 0);
        let voters = vec![a.me().id, b.me().id, third.id];
        for node in [&mut a, &mut b] {
            apply(node, MemberState::alive(third), now);
            node.set_voters(voters.clone(), 2);
        }
        (a, b)
    }

    /// Applies a member state to a node without gossiping it.
    fn apply(node: &mut Gossip, belief: MemberState, now: Instant) {
        node.parts.agenda.put_first([Action::Apply(vec![belief], Telling::Quiet)]);
        node.parts.pump(now);
        while node.poll_transmit().is_some() {}
    }

    /// Makes `a` dial `b`, asserts that they end up as members of each other, and returns how often each started a new
    /// generation.
    fn meet(mut a: Gossip, mut b: Gossip, now: Instant) -> (u16, u16) {
        a.parts.agenda.put_first([Action::exchange(b.me().addr())]);
        a.parts.pump(now);
        talk(&mut a, &mut b, now + Duration::from_millis(1));
        assert!(a.parts.roster.state(b.me()).is_active() && b.parts.roster.state(a.me()).is_active());
        (a.me().bump(), b.me().bump())
    }

    /// Just as a partition ended, each node declared the other failed, but neither declared the third failed.
    #[test]
    fn two_that_alone_call_each_other_failed_come_together_again() {
        let now = start();
        let (mut a, mut b) = three(now);
        let (us, them) = (*a.me(), *b.me());
        apply(&mut a, MemberState::down(them), now);
        apply(&mut b, MemberState::down(us), now);
        assert_eq!(meet(a, b, now), (0, 1));
    }

    /// The isolated node still lists the long-silent third member as alive, so it would otherwise appear to have a
    /// quorum.
    #[test]
    fn a_node_that_judged_while_it_heard_nobody_gives_way() {
        let now = start();
        let (a, mut b) = three(now);
        apply(&mut b, MemberState::down(*a.me()), now);
        b.parts.partition.note_verdict(Judge::CutOff);
        let heard = b.parts.partition.standing(b.me(), &b.parts.roster, Timing::LAN.deaf_after(), now).heard;
        assert_eq!(heard, 1, "the third that it has heard is of the other side");
        assert_eq!(meet(a, b, now), (0, 1));
    }

    #[test]
    fn a_belief_counts_only_about_a_life_that_failed_or_the_next() {
        let id = NodeId::try_from([7; 16]).unwrap();
        let peer = Peer::new(id, ([127, 0, 0, 7], 7946).into(), Epoch(1), 0);
        let next = peer.reborn(Epoch(1), 1);
        assert_eq!(Belief::of(&peer, Some(&MemberState::down(peer))), Belief::Down);
        assert_eq!(Belief::of(&next, Some(&MemberState::down(peer))), Belief::Reborn);
        assert_eq!(Belief::of(&peer, Some(&MemberState::down(next))), Belief::Other);
        assert_eq!(Belief::of(&peer, Some(&MemberState::alive(peer))), Belief::Other);
        assert_eq!(Belief::of(&peer, None), Belief::Other);
    }

    #[test]
    fn a_node_follows_its_side_only_if_it_is_parted_from_the_other() {
        let mut view = View::of([2, 3]);
        let partition = Partition::default();
        let hear = |view: &View| {
            let mut out = vec![];
            partition.hear_healed(&peer(2), &view.facts(), &mut StdRng::seed_from_u64(1), &mut out);
            out
        };
        assert!(hear(&view).is_empty(), "it is a member here");
        view.apply(MemberState::down(peer(2)));
        let reached = hear(&view);
        assert!(matches!(&reached[..], [Action::After(_, Tick::Reach(to))] if *to == peer(2).addr()));
    }

    #[test]
    fn verdicts_of_a_node_that_heard_nobody_are_forgotten_at_the_first_contact() {
        let view = View::of([2]);
        let mut partition = Partition::default();
        let contact = |partition: &Partition| {
            let mut out = vec![];
            partition.note_contact(&peer(2), &view.facts(), &mut out);
            out
        };
        partition.note_verdict(Judge::Connected);
        assert!(contact(&partition).is_empty());
        partition.note_verdict(Judge::CutOff);
        let out = contact(&partition);
        let [Action::Renew { me, there }] = &out[..] else { panic!("{out:?}") };
        assert_eq!((me.bump(), there.len()), (1, 0));
        partition.note_renewal(view.now);
        assert!(contact(&partition).is_empty() && partition.is_settling(view.now));
    }

    #[test]
    fn a_majority_is_certain_if_it_was_heard_and_none_if_this_node_judged_alone() {
        let mut view = View::of([2, 3]);
        let mut partition = Partition::default();
        let majority = |partition: &Partition, view: &View| {
            partition.standing(&peer(1), &view.roster, Duration::from_secs(2), view.now).majority
        };
        assert_eq!(majority(&partition, &view), Majority::No, "nothing is founded");
        partition.set_voters([1, 2, 3].map(|number| peer(number).id).into(), 2);
        assert_eq!(majority(&partition, &view), Majority::Perhaps);
        view.hear(2);
        assert_eq!(majority(&partition, &view), Majority::Certain);
        view.wait(Duration::from_secs(3));
        assert_eq!(majority(&partition, &view), Majority::Perhaps, "it hears nobody any more");
        view.hear(2);
        view.suspect(2, 0);
        assert_eq!(majority(&partition, &view), Majority::Perhaps, "a suspect does not count");
        partition.note_verdict(Judge::CutOff);
        assert_eq!(majority(&partition, &view), Majority::No);
    }
}
