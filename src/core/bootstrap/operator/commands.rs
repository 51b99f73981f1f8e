//! Handles the operators' commands that resolve a split brain or declare a node gone, and lists their effects.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Instant,
};

use super::{
    ResolveRefused, VouchRefused,
    author::Author,
    directive::{DirectiveAction, DirectiveSummary, GoneTarget},
    forget_directive::{ForgetRefused, LastNodeGeneration},
    override_proposal::{self, OverrideProposal},
};
use crate::{
    bootstrap::{Bootstrap, operator, successors::Successors},
    cluster_id::ClusterId,
    node::NodeId,
};

impl Bootstrap {
    /// Resolves a split brain: keeps the cluster `kept` and gives up every other active cluster with the same name.
    ///
    /// # Errors
    /// Fails if `kept` is not an active cluster.
    pub fn resolve(
        &mut self,
        kept: ClusterId,
        by: Author,
        now: Instant,
    ) -> Result<(), ResolveRefused> {
        let active = self.paxos.record().active_clusters();
        if !active.clusters.contains_key(&kept) {
            return Err(ResolveRefused::Unknown(kept));
        }

        // Proposed overrides are given up too, so that they cannot become rival clusters later.
        let mut given_up: BTreeSet<ClusterId> = active.clusters.keys().copied().collect();
        for proposal in self.offers() {
            given_up.insert(proposal.initial_config.id());
        }
        given_up.remove(&kept);

        self.issue_directive(DirectiveAction::Keep { kept, given_up }, by, now);
        Ok(())
    }

    /// Records an operator's command to abandon the cluster `id`, so that it no longer counts as active.
    ///
    /// # Errors
    /// Fails if `id` is neither an active cluster nor a proposed override.
    pub fn give_up(
        &mut self,
        id: ClusterId,
        by: Author,
        now: Instant,
    ) -> Result<(), ResolveRefused> {
        let proposals = self.offers();
        let is_proposed = proposals
            .iter()
            .any(|proposal| proposal.initial_config.id() == id);
        let active = self.paxos.record().active_clusters();
        if !is_proposed && !active.clusters.contains_key(&id) {
            return Err(ResolveRefused::Unknown(id));
        }

        self.issue_directive(DirectiveAction::Over(id), by, now);
        Ok(())
    }

    /// Records an operator's declaration that a node, or a seed address that never answered, is permanently gone.
    /// Unless it responds again, it is no longer counted as a possible participant in the bootstrap vote. This unblocks
    /// a bootstrap that is waiting because too many servers are known.
    ///
    /// # Errors
    /// Fails if the node is alive, or if the node or address is not counted as a possible participant.
    pub fn vouch(
        &mut self,
        gone: GoneTarget,
        by: Author,
        now: Instant,
    ) -> Result<(), VouchRefused> {
        let action = operator::departed_node_checks::build_gone_directive(gone, &self.inputs)?;
        self.issue_directive(action, by, now);
        Ok(())
    }

    /// Handles an operator's `forget` command for a node that has failed or left, so that the server status and voter
    /// list that it published are ignored. `last` identifies the last known run of its agent, if it is a gossip member.
    /// Returns true if the node is still counted as a participant in the bootstrap vote, because it may already have
    /// voted.
    ///
    /// # Errors
    /// Fails if the node is this one, is alive or is unknown.
    pub(crate) fn forget(
        &mut self,
        id: NodeId,
        last: Option<LastNodeGeneration>,
        by: Author,
        successors: Option<&Successors>,
        now: Instant,
    ) -> Result<bool, ForgetRefused> {
        let mut forgotten = operator::departed_node_checks::build_tombstone(
            id,
            last,
            self.paxos.record(),
            &self.inputs,
        )?;

        // The oldest commands expire first, so a new one must be the latest even if another host's clock is ahead.
        let latest = self.paxos.replicated_state().latest_forget_ms();
        let at_ms = by.at_ms.max(latest.map_or(0, |at| at.saturating_add(1)));
        let by = Author { at_ms, ..by };

        // A cluster without a server's list ends once all its founders count as gone. A tombstone
        // that matches no report only removes the member.
        let is_founder_with_successors = self.cluster().is_some_and(|cluster| {
            cluster.has_founder(id)
                && !cluster.established
                && Successors::of(successors, cluster.id).is_some()
        });
        if is_founder_with_successors {
            forgotten.report = u64::MAX;
        }
        self.issue_directive(DirectiveAction::Forgotten(forgotten), by, now);
        Ok(self.inputs.electorate().ids.contains_key(&id))
    }

    /// Returns the nodes that operators have removed with `forget`, according to the saved state, each with the last
    /// known run of its agent. Nodes without a known run are omitted.
    pub fn forgotten(&self) -> BTreeMap<NodeId, LastNodeGeneration> {
        let tombstones = self.outbox.record().replicated_state.tombstones_by_node();
        tombstones
            .into_values()
            .filter_map(|tombstone| Some((tombstone.id, tombstone.last?)))
            .collect()
    }

    /// Returns the known overrides (lists of initial cluster members that an operator set by hand), each with the
    /// initial members that have not accepted it.
    pub fn offers(&self) -> Vec<OverrideProposal> {
        override_proposal::list_proposals(self.paxos.replicated_state()).collect()
    }

    /// Returns the manual bootstrap commands that are in effect: those that choose which cluster to keep after a split
    /// brain, and those that declare a node or address permanently gone. A declaration is omitted if its node or
    /// address is responding again.
    pub fn directives(&self) -> Vec<DirectiveSummary> {
        let is_responding_again = |action: &DirectiveAction| {
            action
                .gone()
                .is_some_and(|gone| self.inputs.is_responding(gone))
        };
        operator::directive::summarize_directives(&self.paxos.replicated_state().directives)
            .filter(|directive| !is_responding_again(&directive.said))
            .collect()
    }
}
