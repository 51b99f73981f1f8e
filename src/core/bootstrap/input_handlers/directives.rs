//! Carries out an operator's directives.

use std::{collections::BTreeSet, time::Instant};

use crate::{
    bootstrap::{
        Bootstrap, cluster_selection,
        operator::{
            self, DataLoss, OverrideRefused, author::Author, directive::DirectiveAction,
            override_reply::OverrideReply,
        },
    },
    cluster_id::ClusterId,
    node::NodeId,
};

impl Bootstrap {
    /// Proposes an override: a new cluster with exactly these initial members, which replaces all clusters known to
    /// this node. Returns the new cluster id.
    ///
    /// The override takes effect once every initial member has accepted it. It then applies to the initial members, and
    /// to nodes whose server has no data and was never told to start. Other nodes see it as a rival cluster.
    ///
    /// # Errors
    /// Fails if this agent's state has a fault, `founders` is empty or too long, one of them is unknown, or too many
    /// configurations are stored. If this node is named, it also fails if its state is distrusted. Unless `loss` allows
    /// it, it fails too if the local server is named and has been started, or if a cluster has already formed and this
    /// node's state is trusted. A join-only agent can also refuse the choice of servers, as described below.
    pub fn override_founders(
        &mut self,
        founders: &BTreeSet<NodeId>,
        loss: DataLoss,
        by: Author,
        now: Instant,
    ) -> Result<ClusterId, OverrideRefused> {
        if self.inputs.fault().is_some() {
            return Err(OverrideRefused::Fault);
        }
        // A join-only agent refuses a list in which no server may bootstrap or is a voter, if there is such a server
        // among its live peers. That list would create a second cluster.
        if cluster_selection::bypasses_founders(founders, &self.inputs, self.cluster()) {
            return Err(OverrideRefused::Nobody);
        }

        let certificate = operator::build_override(
            self.paxos.record(),
            founders,
            &self.inputs.known_nodes(),
            self.timers.highest_round(),
            loss,
            by,
            self.inputs.server_data_state(now),
        )?;
        let id = certificate.id();
        let is_founder = certificate.founder(self.paxos.me()).is_some();

        self.paxos.store_certificate(certificate);
        // `build_override` has already run this node's checks, so its acceptance is published at once.
        if is_founder {
            self.paxos.update_report(|own| {
                own.consents.insert(id, OverrideReply::Accepted);
            });
        }

        self.broadcast_state();
        self.note_input(now);
        Ok(id)
    }

    pub(crate) fn has_forget_directive(&self, id: NodeId) -> bool {
        let mut directives = self.paxos.record().replicated_state.directives.values();
        directives.any(|directive| directive.said.forgets(id))
    }

    /// Stores an operator's command, such as `forget`, and broadcasts the updated state.
    pub(in crate::bootstrap) fn issue_directive(
        &mut self,
        action: DirectiveAction,
        by: Author,
        now: Instant,
    ) {
        self.paxos.issue_directive(action, by);
        self.push_state(self.inputs.peer_ids());
        self.note_input(now);
    }
}
