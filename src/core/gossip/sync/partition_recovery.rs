//! Recovery from a network partition. When a partition heals, each side considers the other failed, and in the SWIM
//! engine that state is final. Every node would have to start a new generation, and would be declared failed on its own
//! side while doing so. Instead only the weaker side yields: its nodes restart their engines in a new generation that
//! knows both sides, and the stronger side simply sees those members return.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    net::SocketAddr,
    time::{Duration, Instant},
};

use rand::{RngExt as _, rngs::StdRng};

use super::{
    healing_pacer::{HealingCause, HealingPacer},
    rumours::Rumour,
};
use crate::{
    gossip::{
        encoding::tcp_messages::{QuorumConfidence, SharedState, SideStrength},
        identity::peer::Peer,
        inter_component_action::{Action, LocalConnectivity},
        members::{LastContact, MemberLiveness, MemberTable},
        read_only_context::GossipContext,
        swim::member::{MemberState, SwimStatus},
        timer_queue::{TimerDelay, TimerEvent},
    },
    membership::MemberStatus,
    node::NodeId,
};

/// Time after this node has rejoined during which it pings a member that others list as failed, before suspecting it.
/// After a network partition, each side keeps making such claims about the other for a while.
const SETTLING_PERIOD: Duration = Duration::from_secs(30);
/// After a network partition, if the other side has at most this many members, all nodes that rejoin it contact the
/// same member. If it is larger, each node picks a member at random.
const MAX_SMALL_SIDE: usize = 32;
/// Cap on the number of recently heard members that a node counts when the two sides of a healed partition compare
/// their sizes. The cap bounds the work per response on a seed that has just heard from thousands of nodes. Normal
/// probing and gossip stay below it.
const MAX_COUNTED_CONTACTS: usize = 128;

/// State used to decide which side must rejoin the other when a partition heals.
#[derive(Debug, Default)]
pub(crate) struct PartitionHealer {
    /// Voters of the bootstrapped cluster. Empty unless this node sees a quorum.
    voters: Vec<NodeId>,
    /// Number of voters required for a quorum.
    required: usize,
    /// Time at which this node last rejoined the cluster under a new gossip identity.
    last_renewal: Option<Instant>,
    /// True if this node has declared members failed while it was hearing from no peer.
    declared_while_isolated: bool,
    /// Number of times that this node has restarted its SWIM engine to rejoin the cluster.
    renewals: u64,
    pacer: HealingPacer,
}

/// Whether one node (the observer) lists another node as failed, and if so, whether that node has restarted or rejoined
/// since.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum GenerationStatus {
    /// The observer lists the node as failed under its current gossip identity.
    Down,
    /// The observer lists the node as failed under an earlier identity; the node has since restarted or rejoined.
    Renewed,
    /// The observer does not list the node as failed, under its current identity or an earlier one.
    Other,
}

impl GenerationStatus {
    /// Determines whether an observing node lists `peer` as failed. `known` is the observer's member entry for the same
    /// node id.
    fn of(peer: &Peer, known: Option<&MemberState>) -> Self {
        let Some(known) = known else {
            return Self::Other;
        };

        if known.status != SwimStatus::Down {
            Self::Other
        } else if known.peer == *peer {
            Self::Down
        } else if peer.is_later_than(&known.peer) {
            Self::Renewed
        } else {
            Self::Other
        }
    }
}

/// The result of checking a peer's state for a healed partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PartitionCheck {
    /// Neither node considers the other failed.
    SameSide,
    /// One of the two nodes considers the other failed, so they were on different sides of a partition. The peer's
    /// member list is not merged; one side must first rejoin the other.
    Partitioned,
}

/// The sort key that decides which side of a healed partition rejoins the other: the side with the smaller key rejoins.
///
/// Sides are compared by quorum, then by the number of members recently heard from. On a tie, the side that contains
/// the lowest node id stays. If both sides contain that node, the two nodes that are comparing use their own ids, and
/// the lower one stays.
type SideWeight = (SideStrength, Reverse<NodeId>, Reverse<NodeId>);

/// Returns the weight of a side of a partition, given its `members` and the `representative` that compares for it.
fn weight(
    strength: SideStrength,
    members: impl Iterator<Item = MemberState>,
    representative: NodeId,
) -> SideWeight {
    let lowest_id = members
        .filter(|member| member.status == SwimStatus::Alive)
        .map(|member| member.peer.id)
        .fold(representative, NodeId::min);
    (strength, Reverse(lowest_id), Reverse(representative))
}

impl PartitionHealer {
    /// Sets the voters of the bootstrapped cluster and the number that a quorum requires.
    pub(crate) fn set_voters(&mut self, voters: Vec<NodeId>, required: usize) {
        self.voters = voters;
        self.required = required;
    }

    /// Returns the number of voters that a quorum requires.
    pub(crate) fn required(&self) -> usize {
        self.required
    }

    /// Records that this node declared a member failed, and whether it was isolated at the time.
    pub(crate) fn record_declaration(&mut self, connectivity: LocalConnectivity) {
        self.declared_while_isolated |= connectivity == LocalConnectivity::CutOff;
    }

    /// Records that this node has rejoined the cluster under a new identity. Rejoining discards its list of failed
    /// members, so it no longer matters whether it was cut off when it marked them.
    pub(crate) fn record_renewal(&mut self, now: Instant) {
        self.last_renewal = Some(now);
        self.declared_while_isolated = false;
        self.renewals += 1;
    }

    /// Returns the number of times that this node has restarted its SWIM engine to rejoin the cluster.
    pub(crate) fn renewals(&self) -> u64 {
        self.renewals
    }

    /// Returns true for a short time after this node has rejoined at the end of a network partition. During that time,
    /// nodes that were on this node's side may still wrongly report the other side's members as failed.
    pub(crate) fn is_settling(&self, now: Instant) -> bool {
        self.last_renewal
            .is_some_and(|at| now.duration_since(at) < SETTLING_PERIOD)
    }

    /// Measures how much of the cluster this node can reach: whether it sees a quorum of voters, and how many members
    /// it has heard from within `window`. After a network partition, the side that reaches less rejoins the other.
    ///
    /// Being listed as a member is not enough to count, because failures are declared one by one, and the smaller side
    /// would look as large as the other in the meantime. A node that was completely cut off counts only itself.
    pub(crate) fn side_strength(
        &self,
        me: &Peer,
        members: &MemberTable,
        window: Duration,
        now: Instant,
    ) -> SideStrength {
        // This node was isolated when it declared failures, so its view of the others is unreliable. It also does not
        // count the peers heard from since, because they belong to the other side.
        if self.declared_while_isolated {
            return SideStrength {
                majority: QuorumConfidence::No,
                recent_contacts: 1,
            };
        }

        let is_recent = |heard: LastContact| {
            heard.at + window >= now
                && matches!(members.liveness(&heard.peer), MemberLiveness::Alive { .. })
        };

        let mut heard_voters = 0;
        let mut alive_voters = 0;
        for voter in &self.voters {
            let is_me = *voter == me.id;
            if is_me || members.heard(voter).is_some_and(is_recent) {
                heard_voters += 1;
            }
            if is_me || members.status(voter) == Some(MemberStatus::Alive) {
                alive_voters += 1;
            }
        }

        // Before a cluster is known, `required` may be zero, which must not count as a quorum.
        let required = self.required.max(1);
        let majority = if heard_voters >= required {
            QuorumConfidence::Certain
        } else if alive_voters >= required {
            QuorumConfidence::Possible
        } else {
            QuorumConfidence::No
        };

        let other_contacts = members
            .contacts()
            .filter(|heard| heard.peer.id != me.id && is_recent(*heard))
            .take(MAX_COUNTED_CONTACTS)
            .count();
        SideStrength {
            majority,
            recent_contacts: u32::try_from(1 + other_contacts).unwrap_or(u32::MAX),
        }
    }

    /// Checks whether this node and the sender of `theirs` were on different sides of a network partition, that is,
    /// whether either considers the other failed. If so, and this node's side is the weaker one, this node rejoins the
    /// other side. Sides are compared mainly by which one has a quorum, then by how many members each has recently
    /// heard from.
    pub(crate) fn resolve(
        &self,
        theirs: &SharedState,
        context: &GossipContext<'_>,
        out: &mut Vec<Action>,
    ) -> PartitionCheck {
        use GenerationStatus::{Down, Other};

        let me = context.me();
        let our_entry_for_them = context.members.member_state(&theirs.sender.id);
        let their_down_entry_for_me = theirs
            .members
            .iter()
            .find(|member| member.peer.id == me.id && member.status == SwimStatus::Down);

        let they_see_me = GenerationStatus::of(&me, their_down_entry_for_me);
        let we_see_them = GenerationStatus::of(&theirs.sender, our_entry_for_them.as_ref());
        if they_see_me != Down && we_see_them != Down {
            return PartitionCheck::SameSide;
        }

        let window = context.timing.isolation_timeout();
        let our_strength = self.side_strength(&me, context.members, window, context.now);
        let we_have_quorum = our_strength.majority != QuorumConfidence::No;
        let they_have_quorum = theirs.strength.majority != QuorumConfidence::No;

        let must_yield = match (they_see_me, we_see_them) {
            // Only this node is considered failed. It was isolated or paused and its view is stale, so it yields. The
            // exception is if only this node has a quorum: then the other node was the isolated one, and has since been
            // added here as a new member.
            (Down, Other) => they_have_quorum || !we_have_quorum,
            // Only the other node is considered failed. By the same rule, this node yields only if the other node has a
            // quorum and this node has none.
            (Other, Down) => they_have_quorum && !we_have_quorum,
            // The early return above leaves only `(Down, Down)`, `(Down, Renewed)` and `(Renewed, Down)`. In all three,
            // each node has declared the other failed; `Renewed` means that the node has started a new generation
            // since. Neither view is more credible, so the side with the smaller `SideWeight` yields.
            _ => {
                let our_weight = weight(our_strength, context.swim.active_states(), me.id);
                let their_members = theirs.members.iter().copied();
                let their_weight = weight(theirs.strength, their_members, theirs.sender.id);
                our_weight < their_weight
            }
        };
        if must_yield {
            yield_to_other_side(&me, theirs, out);
        }

        PartitionCheck::Partitioned
    }

    /// Handles the news that a network partition has healed and that another node has reached the member `there` on the
    /// far side. If this node still considers `there` failed, it schedules a state exchange with that side in order to
    /// rejoin too.
    pub(crate) fn handle_healed(
        &self,
        there: &Peer,
        context: &GossipContext<'_>,
        rng: &mut StdRng,
        out: &mut Vec<Action>,
    ) {
        let failed: Vec<_> = context.members.failed(context.me().id).collect();
        if !failed.contains(there) {
            return;
        }

        // The members that this node considers failed stand for the other side. If that side is large, the nodes of
        // this side spread their connections over it instead of all dialling `there`.
        let chosen = if failed.len() <= MAX_SMALL_SIDE {
            *there
        } else {
            failed[rng.random_range(0..failed.len())]
        };
        let wait = TimerDelay::UpTo(context.timing.gossip_period);
        out.push(Action::ScheduleAfter(
            wait,
            TimerEvent::Exchange(chosen.addr()),
        ));
    }

    /// Starts an exchange with the node at `to`, unless another has just started, or the report is outdated.
    pub(crate) fn exchange(
        &mut self,
        to: SocketAddr,
        cause: HealingCause,
        context: &GossipContext<'_>,
    ) -> Option<Action> {
        let mut failed = context.members.failed(context.me().id);
        if cause == HealingCause::Report && !failed.any(|peer| peer.addr() == to) {
            return None;
        }
        self.pacer
            .try_start(cause, context)
            .then(|| Action::exchange(to))
    }

    /// Handles a message from an active member. If this node marked members as failed while it was itself cut off, they
    /// are probably alive. It then discards those marks and rejoins under a new identity.
    pub(crate) fn handle_contact(
        &self,
        with: &Peer,
        context: &GossipContext<'_>,
        out: &mut Vec<Action>,
    ) {
        if self.declared_while_isolated
            && context.members.liveness(with).is_active()
            && let Some(me) = context.me().next_generation()
        {
            tracing::info!(
                "peers are reachable again; this node is discarding its list of failed members \
                 and rejoining"
            );
            out.push(Action::Renew {
                me,
                other_side: vec![],
            });
        }
    }
}

/// Edits the `other_side`'s list for a rejoin, so that the rejoin revives no dead host: a suspect of either side stays one
/// unless it is alive on the other. Returns the suspects for which neither side vouches, which must be probed.
pub(crate) fn merge_suspicions(
    other_side: &mut [MemberState],
    context: &GossipContext<'_>,
) -> Vec<MemberState> {
    let mut doubtful: BTreeMap<_, _> = context
        .swim
        .active_states()
        .filter(|ours| ours.status == SwimStatus::Suspect)
        .map(|ours| (ours.peer.id, ours))
        .collect();

    for theirs in other_side {
        let id = theirs.peer.id;
        match theirs.status {
            SwimStatus::Alive => {
                doubtful.remove(&id);
            }
            SwimStatus::Suspect if context.members.status(&id) == Some(MemberStatus::Alive) => {
                theirs.status = SwimStatus::Alive;
            }
            SwimStatus::Suspect | SwimStatus::Down if doubtful.contains_key(&id) => {
                *theirs = doubtful[&id]
            }
            SwimStatus::Suspect => {
                doubtful.insert(id, *theirs);
            }
            SwimStatus::Down => {}
        }
    }
    doubtful.into_values().collect()
}

/// Rejoins the other side of a partition: takes a new gossip identity, keeps the members of both sides, and prompts the
/// rest of this side to do the same.
fn yield_to_other_side(me: &Peer, theirs: &SharedState, out: &mut Vec<Action>) {
    // There is no next generation once the rejoin count is exhausted.
    let Some(me) = me.next_generation() else {
        return;
    };
    tracing::info!(with = %theirs.sender.addr(), "peers declared this node failed; it is rejoining");

    let mut other_side = theirs.members.clone();
    other_side.push(MemberState::alive(theirs.sender));
    out.push(Action::Renew { me, other_side });

    out.push(Action::Broadcast(Rumour::Healed {
        who: me,
        there: theirs.sender,
    }));
    out.push(Action::sync(theirs.sender.addr()));
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;
    use crate::{
        gossip::{
            Gossip, Timing,
            fixture::{ClusterFixture, peer},
            inter_component_action::Dissemination,
            tests::{exchange_all, joined_pair, start},
        },
        node::Epoch,
    };
    use rand::SeedableRng as _;

    /// Returns two nodes that both know a third member, which has the smallest id. All three are voters.
    fn pair_with_third_voter(now: Instant) -> (Gossip, Gossip) {
        let (mut a, mut b) = joined_pair(now);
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
    fn apply(node: &mut Gossip, state: MemberState, now: Instant) {
        node.parts
            .actions
            .push_front([Action::Apply(vec![state], Dissemination::LocalOnly)]);
        node.parts.dispatch(now);
        while node.poll_transmit().is_some() {}
    }

    /// Makes `caller` dial `callee`, and delivers all messages that result.
    fn dial_and_exchange_states(caller: &mut Gossip, callee: &mut Gossip, now: Instant) {
        caller
            .parts
            .actions
            .push_front([Action::exchange(callee.me().addr())]);
        caller.parts.dispatch(now);
        exchange_all(caller, callee, now + Duration::from_millis(1));
    }

    /// Returns how often a node has started a new generation.
    fn times_rejoined(node: &Gossip) -> u16 {
        node.me().rejoins()
    }

    /// Just as a partition ended, each node declared the other failed, but neither declared the third failed.
    #[test]
    fn two_nodes_that_declared_each_other_failed_reconnect() {
        let now = start();
        let (mut caller, mut callee) = pair_with_third_voter(now);
        apply(&mut caller, MemberState::down(*callee.me()), now);
        apply(&mut callee, MemberState::down(*caller.me()), now);

        dial_and_exchange_states(&mut caller, &mut callee, now);

        assert!(caller.parts.members.liveness(callee.me()).is_active());
        assert!(callee.parts.members.liveness(caller.me()).is_active());

        // Exactly one side must yield, by starting a new generation. They are equally strong, so their fixed ids decide
        // which.
        assert_eq!(times_rejoined(&caller), 0);
        assert_eq!(times_rejoined(&callee), 1);
    }

    /// After a partition, the side without a quorum yields. The isolated node still lists the third of three voters as
    /// alive, but must not claim a quorum from that, because it declared a failure while it was cut off.
    #[test]
    fn node_that_declared_failures_while_isolated_yields() {
        let now = start();
        let (mut connected, mut isolated) = pair_with_third_voter(now);
        apply(&mut isolated, MemberState::down(*connected.me()), now);
        isolated
            .parts
            .partition
            .record_declaration(LocalConnectivity::CutOff);

        dial_and_exchange_states(&mut connected, &mut isolated, now);

        assert!(connected.parts.members.liveness(isolated.me()).is_active());
        assert!(isolated.parts.members.liveness(connected.me()).is_active());

        // To yield is to rejoin in a new generation.
        assert_eq!(times_rejoined(&connected), 0);
        assert_eq!(times_rejoined(&isolated), 1);
    }

    /// After a partition, the two sides compare their strength. A peer that an isolated node has heard from belongs to
    /// the other side.
    #[test]
    fn node_that_declared_failures_while_isolated_counts_only_itself_on_its_side() {
        let now = start();
        let (just_heard, mut isolated) = pair_with_third_voter(now);
        apply(&mut isolated, MemberState::down(*just_heard.me()), now);
        isolated
            .parts
            .partition
            .record_declaration(LocalConnectivity::CutOff);
        let contact_window = Timing::LAN.isolation_timeout();

        let strength = isolated.parts.partition.side_strength(
            isolated.me(),
            &isolated.parts.members,
            contact_window,
            now,
        );

        assert_eq!(strength.recent_contacts, 1, "only the node itself");
    }

    /// `GenerationStatus::of` compares a generation with the entry that a member list has for the same node.
    #[test]
    fn classifies_failed_and_renewed_generations() {
        let id = NodeId::try_from([7; 16]).unwrap();
        let peer = Peer::new(id, ([127, 0, 0, 7], 7946).into(), Epoch(1), 0);
        let next = peer.with_generation(Epoch(1), 1);

        assert_eq!(
            GenerationStatus::of(&peer, Some(&MemberState::down(peer))),
            GenerationStatus::Down
        );
        assert_eq!(
            GenerationStatus::of(&next, Some(&MemberState::down(peer))),
            GenerationStatus::Renewed
        );

        // Neither applies if a later generation failed, if the node is alive, or if it is not listed.
        assert_eq!(
            GenerationStatus::of(&peer, Some(&MemberState::down(next))),
            GenerationStatus::Other
        );
        assert_eq!(
            GenerationStatus::of(&peer, Some(&MemberState::alive(peer))),
            GenerationStatus::Other
        );
        assert_eq!(GenerationStatus::of(&peer, None), GenerationStatus::Other);
    }

    #[test]
    fn healed_rumour_triggers_exchange_only_if_other_side_is_failed() {
        let other_side = peer(2);
        let mut view = ClusterFixture::of([2, 3]);
        let partition = PartitionHealer::default();
        let hear_healed = |view: &ClusterFixture| {
            let mut out = vec![];
            partition.handle_healed(
                &other_side,
                &view.context(),
                &mut StdRng::seed_from_u64(1),
                &mut out,
            );
            out
        };

        assert!(hear_healed(&view).is_empty(), "the member is active here");

        view.apply(MemberState::down(other_side));
        let actions = hear_healed(&view);
        assert!(
            matches!(&actions[..], [Action::ScheduleAfter(_, TimerEvent::Exchange(to))] if *to == other_side.addr())
        );
    }

    #[test]
    fn node_that_declared_a_failure_in_isolation_rejoins_once_on_contact() {
        let view = ClusterFixture::of([2]);
        let mut partition = PartitionHealer::default();
        let actions_on_contact = |partition: &PartitionHealer| {
            let mut out = vec![];
            partition.handle_contact(&peer(2), &view.context(), &mut out);
            out
        };

        // This node declares a member failed while it can reach others. That declaration stands.
        partition.record_declaration(LocalConnectivity::Connected);
        assert!(actions_on_contact(&partition).is_empty());

        // After a declaration in isolation, contact causes `Renew`. That restarts the node in its next generation
        // without its failed members.
        partition.record_declaration(LocalConnectivity::CutOff);
        let out = actions_on_contact(&partition);
        let [Action::Renew { me, other_side }] = &out[..] else {
            panic!("{out:?}")
        };
        let generation = me.rejoins();
        assert_eq!(generation, view.context().me().rejoins() + 1);
        assert!(other_side.is_empty(), "no members are adopted");

        // Once renewed, it does not renew again, and is in the settling period in which failure reports may be
        // outdated.
        partition.record_renewal(view.now);
        assert!(actions_on_contact(&partition).is_empty());
        assert!(partition.is_settling(view.now));
    }

    /// A quorum is `Possible` if enough voters are listed as alive, as all are at first. It is `Certain` if they have
    /// also been heard from recently.
    #[test]
    fn majority_needs_recent_contact_and_no_isolated_declarations() {
        const LOCAL: u8 = 1;
        const PEER: u8 = 2;
        const NEVER_HEARD: u8 = 3;
        let mut view = ClusterFixture::of([PEER, NEVER_HEARD]);
        let mut partition = PartitionHealer::default();
        let contact_window = Duration::from_secs(2);
        let majority = |partition: &PartitionHealer, view: &ClusterFixture| {
            partition
                .side_strength(&peer(LOCAL), &view.members, contact_window, view.now)
                .majority
        };

        assert_eq!(
            majority(&partition, &view),
            QuorumConfidence::No,
            "no cluster has been bootstrapped"
        );

        // This node is one of three voters, so contact with one other makes a quorum.
        let quorum = 2;
        partition.set_voters(
            [LOCAL, PEER, NEVER_HEARD]
                .map(|number| peer(number).id)
                .into(),
            quorum,
        );
        assert_eq!(majority(&partition, &view), QuorumConfidence::Possible);

        view.record_contact(PEER);
        assert_eq!(majority(&partition, &view), QuorumConfidence::Certain);

        view.advance(contact_window + Duration::from_secs(1));
        assert_eq!(
            majority(&partition, &view),
            QuorumConfidence::Possible,
            "no recent contact"
        );

        view.record_contact(PEER);
        let incarnation = 0;
        view.suspect(PEER, incarnation);
        assert_eq!(
            majority(&partition, &view),
            QuorumConfidence::Possible,
            "contact with a suspect does not count, but `NEVER_HEARD` is still listed as alive"
        );

        // A node that declares a member failed while it is cut off cannot trust its member list.
        partition.record_declaration(LocalConnectivity::CutOff);
        assert_eq!(majority(&partition, &view), QuorumConfidence::No);
    }
}
