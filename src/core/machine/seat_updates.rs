//! Drives the seats: passes them messages, inventories and commands, and sends their output.

use std::time::Instant;

use super::{Machine, voter_succession::surroundings};
use crate::{
    held_back::HeldBack,
    membership::ReservedTag,
    node::NodeId,
    seats::{Inventory, RenewalRefused, SuccessionMessage},
};

impl Machine {
    /// Runs the succession, by which the agents replace voters until a server lists them. Sends its messages, and
    /// announces its voter list in a reserved tag.
    pub(super) fn update_succession(&mut self, now: Instant) {
        let reasons = self.start.decision.reasons();
        self.voters.succession.intent.is_held_back = HeldBack::of_reasons(reasons).is_some();

        let view = surroundings!(self).view(&self.voters.succession);
        // This adopts later voter lists that members announce, and starts a ballot if one is due. Without a cluster
        // there is no view, and it only cancels the scheduled ballot.
        self.voters.succession.update(view.as_ref(), now);

        let announcement = self.voters.succession.announcement();
        let seats = self.voters.succession.announced_seats();
        let notes = view.and_then(|view| self.voters.succession.notes(&view, now));
        let tags = [
            (ReservedTag::VoterNotes, notes.as_deref()),
            (ReservedTag::Succession, announcement.as_deref()),
            (ReservedTag::Seats, seats.as_deref()),
            (ReservedTag::Successor, self.voters.succession.readiness()),
        ];
        self.set_tags_if_changed(tags, now);

        while let Some((to, message)) = self.voters.succession.poll_message() {
            self.gossip.send_bootstrap_message(to, message, now);
        }
    }

    /// Passes a peer's message to the succession of voters. The message is dropped if no cluster is known.
    pub(super) fn handle_succession_message(
        &mut self,
        from: NodeId,
        message: SuccessionMessage,
        now: Instant,
    ) {
        if let Some(view) = surroundings!(self).view(&self.voters.succession) {
            self.voters
                .succession
                .handle_message(from, message, &view, now);
            self.refresh_tracker.mark_outdated();
        }
    }

    /// Returns true if this node has a vote that a waiting host can take. After [`Self::begin_handover`], the leave should
    /// wait for as long as this holds, up to [`crate::seats::HANDOVER_TIMEOUT`].
    pub fn can_hand_over(&self) -> bool {
        let view = surroundings!(self).view(&self.voters.succession);
        view.is_some_and(|view| self.voters.succession.can_hand_over(&view))
    }

    /// Gives the seats of a lost majority to the waiting hosts, on an operator's word that it is permanently gone.
    /// Returns false, and changes nothing, if most voters are alive.
    ///
    /// # Errors
    /// Fails unless the agents keep the voters of a cluster, this agent can use its state, and some host can vote.
    pub fn renew_voters(&mut self, now: Instant) -> Result<bool, RenewalRefused> {
        let silent = self.silent_members(self.gossip.is_stale(now), now);
        let view = surroundings!(self).view(&self.voters.succession);
        let view = view.ok_or(RenewalRefused::NoCluster)?;

        self.refresh_tracker.mark_outdated();
        self.voters.succession.restart_list(&silent, &view, now)
    }

    /// Returns why [`Self::renew_voters`] would fail now. It is `None` while there is nothing to renew.
    pub fn renewal_refusal(&self, now: Instant) -> Option<RenewalRefused> {
        if self.quorum().has_quorum() {
            return None;
        }

        let view = surroundings!(self).view(&self.voters.succession)?;
        let silent = self.silent_members(self.gossip.is_stale(now), now);
        self.voters
            .succession
            .plan_restart(&silent, &view, now)
            .err()
    }

    /// Handles the answer to [`Self::inventory_request`]. One to an earlier request is ignored.
    pub fn handle_inventory(&mut self, inventory: &Inventory, now: Instant) {
        let awaited = self.inventory_request().map(|request| request.number);
        if awaited != Some(inventory.number) {
            return;
        }

        let builder = self.peer_view_builder();
        let with_agents = inventory.without_minority(|addr| builder.lacks_agent(addr, now));
        match surroundings!(self).view(&self.voters.succession) {
            Some(view) => self
                .voters
                .succession
                .handle_inventory(&with_agents, &view, now),
            None => self
                .voters
                .succession
                .handle_inventory_in_conflict(inventory, &self.membership),
        }
        self.refresh_tracker.mark_outdated();
    }

    /// Handles the failure of the [`Self::inventory_request`] with this `number`.
    pub fn handle_inventory_failure(&mut self, number: u64, now: Instant) {
        let awaited = self.inventory_request().map(|request| request.number);
        if awaited == Some(number) {
            self.voters.succession.handle_inventory_failure(now);
            self.refresh_tracker.mark_outdated();
        }
    }

    /// Drops the clusters without a server that have ended with their last host, before they can cause a conflict.
    pub(super) fn discard_abandoned_clusters(&mut self, now: Instant) {
        let rivals = self.bootstrap.serverless_rivals();
        for id in self
            .voters
            .succession
            .abandoned_clusters(&rivals, &self.membership, now)
        {
            tracing::debug!(cluster = %id, "dropping a cluster that has neither a server nor a voter");
            self.bootstrap.discard_cluster(id, now);
        }
    }
}
