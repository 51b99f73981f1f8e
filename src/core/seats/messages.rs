//! Handles the peers' messages about the seats.

use std::time::Instant;

use super::{
    Succession, announcement,
    consensus::{Body, Consensus, Message, Vote},
    envelope::{Envelope, SuccessionMessage},
    evidence::Host,
    inquiry::Inquiry,
    intent::Participation,
    seat_list::Seats,
    view::SuccessionView,
    voter_list::VoterList,
};
use crate::{bootstrap::ClusterId, membership::Member, node::NodeId};

impl Succession {
    pub(crate) fn handle_message(
        &mut self,
        from: NodeId,
        SuccessionMessage(envelope): SuccessionMessage,
        view: &SuccessionView<'_>,
        now: Instant,
    ) {
        let (Envelope::Succession(cluster_id, ..)
        | Envelope::Inquiry(cluster_id)
        | Envelope::Hosts(cluster_id, ..)
        | Envelope::Recheck(cluster_id, _)) = envelope;
        if cluster_id != view.cluster.id {
            return;
        }
        self.select_cluster(view.cluster);

        match envelope {
            Envelope::Succession(_, message, seats) => {
                self.learn(from, &message.list, seats.clone(), view);
                self.derive_missing_seats(view);

                if self.has_better_seats_for(&message, seats.as_ref()) {
                    self.send_list(from);
                } else {
                    self.process(from, message, view, now);
                }
            }
            Envelope::Inquiry(_) => self.answer_inquiry(from, cluster_id),
            Envelope::Recheck(_, message) => self.rechecks.handle_message(from, message, now),
            Envelope::Hosts(_, list, hosts, seats) => {
                self.learn(from, &list, seats, view);
                self.derive_missing_seats(view);
                self.hosts.complete(&self.present_voters(view), hosts);
            }
        }
    }

    /// Returns true if `message` begins a ballot that builds on `seats`, and this node's are better derived.
    fn has_better_seats_for(&self, message: &Message, seats: Option<&Seats>) -> bool {
        let own = self.consensus().and_then(Consensus::seats);
        let is_better = own.zip(seats).is_some_and(|(own, theirs)| {
            own.index == theirs.index && own.without_contents() < theirs.without_contents()
        });
        is_better && matches!(message.body, Body::Prepare(_))
    }

    fn send_list(&mut self, to: NodeId) {
        if let Some(consensus) = self.consensus() {
            self.hold(consensus.reply(to, Body::Learn));
        }
    }

    /// Adopts `list` if it is later than this node's, and `from`, which reports that it has been chosen, can be
    /// trusted. With a gossip key, every member is trusted. Without one, any host can join and make that claim, so it
    /// is believed only if `from` is a voter, if this node has voted for that list, if no majority of the voters is alive
    /// to ask, or if the list has been restarted by hosts that the providers list. The same goes for `seats`.
    pub(super) fn learn(
        &mut self,
        from: NodeId,
        list: &VoterList,
        seats: Option<Seats>,
        view: &SuccessionView<'_>,
    ) {
        let Some(state) = self.consensus().map(Consensus::state) else {
            return;
        };
        let is_later = list.outranks(&state.list);
        if !is_later && *list != state.list {
            return;
        }

        let is_own_vote = is_later
            && list.index - 1 == state.list.index
            && state
                .accepted
                .as_ref()
                .is_some_and(|vote| vote.voters == list.voters);
        let is_live = |id: &NodeId| {
            view.membership
                .members
                .get(id)
                .is_some_and(|it| it.status.is_active())
        };
        let is_trusted = view.has_key
            || state.list.voters.contains(&from)
            || is_own_vote
            || (is_later && !state.list.has_majority(is_live))
            || (list.is_restarted() && is_announced_by_listed_majority(list, view));
        let Some((_, consensus)) = &mut self.current else {
            return;
        };
        if !is_trusted {
            return;
        }

        let has_new_voters = list.voters != consensus.list().voters;
        consensus.learn(list);
        if let Some(seats) = seats {
            consensus.learn_seats(seats);
        }

        if has_new_voters {
            self.on_new_list(view.membership);
        } else if is_later {
            self.schedule.cancel();
        }
    }

    /// Passes the message to the consensus if this node may vote, and queues the replies.
    pub(super) fn process(
        &mut self,
        from: NodeId,
        message: Message,
        view: &SuccessionView<'_>,
        now: Instant,
    ) {
        // A `Learn` message carries nothing but the list.
        if !self.may_vote(view) || message.body == Body::Learn {
            return;
        }

        let Some(policy) = self.policy(view) else {
            return;
        };
        let list = policy.list.clone();
        if let Body::Prepare(vote) = &message.body
            && message.list == list
            && !(policy.agrees(from, &vote.voters, now)
                && self.agrees_to_seats(from, vote, view, now))
        {
            self.deferred = Some((from, message));
            return;
        }
        // A ballot that advances is neither started again nor outbid, however slow the voters' disks are.
        let is_progress = matches!(
            message.body,
            Body::Promise(..) | Body::Accept(_) | Body::Accepted(_)
        );
        if is_progress && message.list == list {
            self.schedule.record_progress(now);
        }
        if matches!(message.body, Body::RollCall(_)) && view.has_had_server {
            return;
        }

        let Some((_, consensus)) = &mut self.current else {
            return;
        };
        // A change to which this node does not consent has been deferred above. An acceptance that completes a majority
        // makes the consensus adopt the new list.
        let replies = consensus.handle(from, message, |_next| true);

        if consensus.list().voters != list.voters {
            self.on_new_list(view.membership);
        } else if consensus.list().index != list.index {
            self.schedule.cancel();
        }
        self.derive_missing_seats(view);
        self.hold(replies);
    }

    /// A stored vote may have no seats, and a later ballot may have to propose it again.
    fn agrees_to_seats(
        &self,
        proposer: NodeId,
        vote: &Vote,
        view: &SuccessionView<'_>,
        now: Instant,
    ) -> bool {
        match (&vote.seats, self.seating(view)) {
            (Some(seats), Some(seating)) => seating.agrees(proposer, &vote.voters, seats, now),
            (None, _) | (_, None) => true,
        }
    }

    /// Handles the messages from this node to itself. Its votes too wait until the state is stored.
    pub(super) fn deliver_own_messages(&mut self, view: &SuccessionView<'_>, now: Instant) {
        while let Some(position) = self.next_releasable(|to| to == self.me) {
            let (_, message) = self.held.remove(position);
            self.process(self.me, message, view, now);
        }
    }

    pub(super) fn inquire_if_due(&mut self, view: &SuccessionView<'_>, now: Instant) {
        if !self.has_untraceable_voter(view) {
            self.inquiry = Inquiry::default();
            return;
        }
        if let Some(member) = self.inquiry.poll_member(self.me, view.membership, now) {
            self.unheld
                .push((member, Envelope::Inquiry(view.cluster.id)));
        }
    }

    /// Returns true if this node could act on the termination of a missing voter, but does not know its host.
    fn has_untraceable_voter(&self, view: &SuccessionView<'_>) -> bool {
        let members = &view.membership.members;
        let Some(own) = members.get(&self.me).and_then(Host::of) else {
            return false;
        };
        let may_act = self.intent.participation == Participation::Driver
            || (own.scope.is_some() && self.may_vote(view));

        let is_untraceable = |voter: &NodeId| {
            let is_live = members.get(voter).is_some_and(|it| it.status.is_active());
            !is_live && self.hosts.instance_of(voter).is_none()
        };
        may_act && self.present_voters(view).iter().any(is_untraceable)
    }

    fn answer_inquiry(&mut self, from: NodeId, cluster_id: ClusterId) {
        // An adopted cluster has no list of the agents, and the empty one outranks none.
        let consensus = self.consensus();
        let list = consensus.map(|it| it.list().clone()).unwrap_or_default();
        let seats = consensus.and_then(Consensus::seats).cloned();

        let answer = Envelope::Hosts(cluster_id, list, self.hosts.clone(), seats);
        self.unheld.push((from, answer));
    }
}

/// Returns true if most voters of `list` announce it, and are alive at addresses that the providers list.
fn is_announced_by_listed_majority(list: &VoterList, view: &SuccessionView<'_>) -> bool {
    let confirms = |member: &Member| {
        member.status.is_active()
            && view.discovery.seeds().contains_key(&member.addr)
            && announcement::list_of(member, view.cluster.id).as_ref() == Some(list)
    };
    list.has_majority(|id| view.membership.members.get(id).is_some_and(confirms))
}
