//! Starts a new list after the loss of a majority, and asks the platform for the inventories that this takes.

use std::time::Instant;

use super::{
    Succession,
    abandoned::Rivalry,
    consensus::Consensus,
    inventory::{Inventory, InventoryRequest},
    notes::Obstacle,
    renewal::{Renewal, RenewalRefused, RenewalView},
    restart,
    view::SuccessionView,
    voter_list::Voters,
};
use crate::{
    bootstrap::{ClusterId, InitialConfig},
    membership::{Membership, ReservedTag},
    node::NodeId,
};

impl Succession {
    /// Starts a new list, on an operator's word that the voters which are down or `silent` are permanently gone. Returns
    /// false if most voters are alive. Nothing is changed then, so that the command can be repeated on any host.
    pub(crate) fn restart_list(
        &mut self,
        silent: &Voters,
        view: &SuccessionView<'_>,
        now: Instant,
    ) -> Result<bool, RenewalRefused> {
        let Some(voters) = self.plan_restart(silent, view, now)? else {
            return Ok(false);
        };
        self.start_list(voters, restart::UNSEEN_ORDINALS, view);
        Ok(true)
    }

    /// Returns the voters that [`Self::restart_list`] would choose, or `None` if most of the present ones are alive.
    pub(crate) fn plan_restart(
        &self,
        silent: &Voters,
        view: &SuccessionView<'_>,
        now: Instant,
    ) -> Result<Option<Voters>, RenewalRefused> {
        if view.is_listed_by_server {
            return Err(RenewalRefused::ListedByServer);
        }
        let seating = self.seating(view).ok_or(RenewalRefused::NoCluster)?;
        let policy = seating.policy;
        let list = policy.list;
        if list.has_majority(|voter| policy.is_live(voter) && !silent.contains(voter)) {
            return Ok(None);
        }
        if !self.may_vote(view) {
            return Err(RenewalRefused::Untrusted);
        }
        if policy.is_still_joining(now) {
            return Err(RenewalRefused::Starting);
        }
        seating.check_restart(silent)?;

        // A host that has not joined this cluster would never hear of its seat.
        let has_joined = |id: &NodeId| {
            let host = view.membership.members.get(id);
            *id == self.me
                || host.is_some_and(|it| it.bootstrap.cluster_id == Some(view.cluster.id))
        };
        let mut voters = policy.remaining_hosts(silent);
        voters.retain(has_joined);
        if voters.is_empty() {
            return Err(RenewalRefused::NoHosts(policy.target_size));
        }
        Ok(Some(voters))
    }

    /// Starts a new list if the agents that lack a majority have been replaced by new ones beside the same data.
    pub(super) fn seat_heirs(&mut self, view: &SuccessionView<'_>) {
        if self.may_vote(view)
            && let Some(voters) = self
                .seating(view)
                .and_then(|seating| seating.holders_and_heirs())
        {
            tracing::warn!("most voters have new agents, so their hosts start a new list");
            self.start_list(voters, 0, view);
        }
    }

    fn start_list(&mut self, voters: Voters, unseen_ordinals: u32, view: &SuccessionView<'_>) {
        let Some((_, consensus)) = &mut self.current else {
            return;
        };

        let messages = consensus.restart(voters);
        self.carry_seats_over(unseen_ordinals, view);
        self.on_new_list(view.membership);
        self.hold(messages);
    }

    pub(super) fn update_renewal(&mut self, view: &SuccessionView<'_>, now: Instant) {
        if self.renewed_voters(view).is_none() {
            self.renewal = None;
            return;
        }
        if let Some((_, consensus)) = &self.current {
            let renewal = self.renewal.get_or_insert_with(|| Renewal::new(now));
            renewal.update(consensus, &self.hosts, &mut self.rng, now);
        }
    }

    /// Returns the voters of a new list, if this node should try to start one.
    fn renewed_voters(&self, view: &SuccessionView<'_>) -> Option<Voters> {
        if !self.intent.is_eager() || view.has_had_server || !self.may_vote(view) {
            return None;
        }
        self.policy(view)?.renewed_by(self.me)
    }

    /// Returns those of the `rivals` that have ended. If this node's own cluster may be one, it asks the platform.
    pub(crate) fn abandoned_clusters(
        &mut self,
        rivals: &[InitialConfig],
        membership: &Membership,
        now: Instant,
    ) -> Vec<ClusterId> {
        let rivalry = Rivalry {
            rivals,
            membership,
            me: self.me,
            own_cluster: self.current.as_ref().map(|(id, _)| *id),
            end_check: &self.end_check,
        };
        let abandoned = rivalry.abandoned_clusters();

        let is_live = |id: &NodeId| membership.active().any(|member| member.id == *id);
        let is_remnant = |consensus: &Consensus| {
            consensus.state().was_voter && !consensus.list().has_majority(is_live)
        };
        let may_have_ended = rivalry.has_working_rival()
            && self.intent.is_eager()
            && self.own_scope(membership).is_some()
            && self.consensus().is_some_and(is_remnant);
        if may_have_ended {
            self.end_check.ask_if_due(&self.hosts, &mut self.rng, now);
        } else {
            self.end_check.stop_asking();
        }
        abandoned
    }

    pub(crate) fn inventory_request(&self) -> Option<&InventoryRequest> {
        match &self.renewal {
            Some(renewal) => renewal.request(),
            None => self.end_check.request.as_ref(),
        }
    }

    /// Continues a renewal with the answer to the current [`Self::inventory_request`].
    pub(crate) fn handle_inventory(
        &mut self,
        inventory: &Inventory,
        view: &SuccessionView<'_>,
        now: Instant,
    ) {
        let membership = view.membership;
        let Some(new_voters) = self.renewed_voters(view) else {
            return;
        };
        let Some(scope) = self.own_scope(membership) else {
            return;
        };
        let Some(renewal) = &mut self.renewal else {
            return;
        };
        let Some((_, consensus)) = &mut self.current else {
            return;
        };

        let old_voters = consensus.list().voters.clone();
        let old_index = consensus.list().index;
        let renewal_view = RenewalView {
            membership,
            hosts: &self.hosts,
            scope,
            new_voters,
        };
        let messages = renewal.handle_inventory(inventory, consensus, renewal_view, now);

        let list = consensus.list().clone();
        if list.index != old_index {
            self.carry_seats_over(0, view);
        }
        if list.voters != old_voters {
            tracing::warn!("most voters are terminated, so the remaining hosts start a new list");
            self.on_new_list(membership);
        }
        self.hold(messages);
    }

    /// Handles the answer to the current [`Self::inventory_request`] while a conflict leaves this node without a cluster.
    pub(crate) fn handle_inventory_in_conflict(
        &mut self,
        inventory: &Inventory,
        membership: &Membership,
    ) {
        if let Some(scope) = self.own_scope(membership)
            && let Some((cluster_id, consensus)) = &self.current
        {
            let list = (*cluster_id, consensus.list());
            self.end_check
                .handle_inventory(inventory, list, &self.hosts, scope, membership);
        }
    }

    /// Handles the failure of the current [`Self::inventory_request`].
    pub(crate) fn handle_inventory_failure(&mut self, now: Instant) {
        if let Some(renewal) = &mut self.renewal {
            renewal.give_up(Obstacle::NoInventory, now);
        }
    }

    pub(super) fn own_scope<'a>(&self, membership: &'a Membership) -> Option<&'a str> {
        ReservedTag::Scope.of(&membership.members.get(&self.me)?.tags)
    }
}
