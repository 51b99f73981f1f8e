//! Chooses between `bootstrap`, `resume`, `join`, `wait` and `conflict`, from the saved record and the server's report.

use super::{facts::Facts, group::group_from_data, replaced_founders, reused_endpoint};
use crate::bootstrap::{
    AdmissionDelay, Cluster, ClusterId, Decision, DisplayList, EmptyServerClass, Group, Reason,
    ServerJoinMethod, moved_data,
};

impl Facts<'_> {
    /// Returns the decision for the local server. A quarantine, a conflict or a pending override comes before any
    /// decision about the selected cluster.
    pub(super) fn decision(&self, cluster: Option<&Cluster>, waiting: &[Reason]) -> Decision {
        // A quarantine fault means that the agent's state may be a copy of another node's.
        if let Some(fault) = self.inputs.fault()
            && fault.is_quarantine_fault()
        {
            return wait_for(fault.clone());
        }

        // An override is a list of initial members that an operator has set. It is pending if this node has accepted it
        // and another of those members has not. It is reported instead of a split brain, but not instead of a duplicate
        // node id.
        let has_pending_override = self.saved.pending_override().is_some();
        if let Some(conflict) = self.conflict(cluster.map(|cluster| cluster.id))
            && (conflict.duplicate.is_some() || !has_pending_override)
        {
            return Decision::Conflict(conflict);
        }
        if has_pending_override {
            let reasons = self.pending_override_reason().into_iter().collect();
            return Decision::Wait { reasons };
        }

        match cluster {
            Some(cluster) => {
                let decision = self.decide_for_cluster(cluster);
                let empty_server = self.classify_empty_server(cluster.id);
                replaced_founders::adapt(self, cluster, empty_server, decision)
            }
            None => Decision::Wait {
                reasons: self.reasons_without_cluster(waiting),
            },
        }
    }

    /// Chooses between `bootstrap`, `resume`, `join` and `wait` once a cluster is selected. This is the main decision
    /// table.
    fn decide_for_cluster(&self, cluster: &Cluster) -> Decision {
        let group = self.group(cluster);
        if let Some(reason) = self.blocking_reason(cluster, &group) {
            return wait_for(reason);
        }

        let empty_server = self.classify_empty_server(cluster.id);
        // An empty server must not take over the vote of another server that had its endpoint. A voter that may have
        // lost its own data skips this check, because the rules for voters below cover it.
        let may_reuse_endpoint = match empty_server {
            Some(EmptyServerClass::New) => true,
            Some(EmptyServerClass::PossibleDataLoss) => !group.me.voter,
            None => false,
        };
        let reused_endpoint = may_reuse_endpoint
            .then(|| self.reused_endpoint_reason(cluster, &group))
            .flatten();

        // A server that starts from its seat is a new member in both cases, because it gets a new ordinal.
        let has_lost_data = empty_server == Some(EmptyServerClass::PossibleDataLoss);
        if self.follows_seats && (has_lost_data || reused_endpoint.is_some()) {
            return Decision::Join(group);
        }
        if let Some(reason) = reused_endpoint {
            return wait_for(reason);
        }

        if !group.me.voter {
            return self.decide_for_non_voter(cluster, group);
        }

        let history = self.saved.start_history(cluster.id);
        // A server that was removed and then added again as a new member is expected to have no data.
        let has_new_ordinal =
            history.is_some_and(|history| history.is_readmitted(group.me.ordinal));
        let is_readmitted = has_new_ordinal || self.inputs.is_added_again(cluster.id);
        if group.me.founder && !is_readmitted {
            return self.decide_for_founder(cluster, group, empty_server);
        }

        // This voter was added to the running cluster, so it never initialises one. `None` means that its server has
        // data or has not reported.
        match empty_server {
            None => Decision::Resume(group),
            Some(EmptyServerClass::New) => Decision::Join(group),
            Some(EmptyServerClass::PossibleDataLoss) if is_readmitted => Decision::Join(group),
            Some(EmptyServerClass::PossibleDataLoss) => wait_for(Reason::ServerStateLost {
                cluster_id: cluster.id,
            }),
        }
    }

    /// Returns whether the empty local server is new or may have lost its data. Returns `None` if the server has data or
    /// has not reported.
    fn classify_empty_server(&self, cluster_id: ClusterId) -> Option<EmptyServerClass> {
        let server = self.inputs.server()?;
        if server.has_state {
            return None;
        }

        let Some(history) = self.saved.start_history(cluster_id) else {
            return Some(EmptyServerClass::New);
        };
        // The start was granted before, but the response was lost, so the server has not run.
        if self.inputs.is_repeated_start_request(history) {
            return Some(EmptyServerClass::New);
        }
        // Data may be lost if a server has been started and may have written, or if another was told to initialise.
        Some(history.classify_empty_server(server))
    }

    /// Decides for a local server that is not in the voter list.
    fn decide_for_non_voter(&self, cluster: &Cluster, group: Group) -> Decision {
        let Self {
            saved,
            inputs,
            active,
            ..
        } = self;
        let history = saved.start_history(cluster.id);
        let holds_data = inputs.server_holds_data();

        // If no voter list is known at all, the server's absence from it does not mean that it was removed, so it may
        // resume with its data. If the cluster is known only from the servers' data, `group_from_data` also requires a
        // live majority of them, and lists those as the voters.
        if holds_data && group.voters.is_empty() {
            return match group_from_data(saved, inputs, active, cluster, group) {
                Ok(group) => Decision::Resume(group),
                Err(reason) => wait_for(reason),
            };
        }

        // `newcomer` marks a server that was started to add itself and is not listed yet. It continues that join.
        let has_unfinished_join = holds_data && history.is_some_and(|history| history.newcomer);
        if has_unfinished_join {
            return Decision::Join(group);
        }

        // The leader's agent must confirm the membership in two cases: the server has data and was a voter, so it has
        // presumably been removed; or it has no data and is of a kind that may not start without permission. `named` is
        // true once a voter list has included this node.
        let was_named = group.me.founder || history.is_some_and(|history| history.named);
        let was_voter = was_named && !replaced_founders::holds_seat(self);
        let needs_confirmation = if holds_data {
            was_voter
        } else {
            inputs.config().entry != ServerJoinMethod::Free
        };
        if let Some(reason) = self.admission_wait_reason(cluster.id, needs_confirmation) {
            // The leader's agent finds a server by its agent's claim. Data without one may be a listed member's.
            if !holds_data || was_voter || moved_data::is_claimed(cluster, saved, inputs) {
                return wait_for(reason);
            }
            // A server that adds itself needs no word from that agent, if the check below recognises its data.
            if inputs.config().entry != ServerJoinMethod::ByItself {
                return wait_for(Reason::ServerHoldsData);
            }
        }

        // If nothing links the data to this cluster, joining could discard it or merge two clusters.
        if self.holds_unidentified_data(cluster) {
            return wait_for(Reason::ServerHoldsData);
        }
        Decision::Join(group)
    }

    /// Decides for a voter that is an initial member and has not been removed and added again. `empty_server` is `None`
    /// if the server has data or has not reported.
    fn decide_for_founder(
        &self,
        cluster: &Cluster,
        group: Group,
        empty_server: Option<EmptyServerClass>,
    ) -> Decision {
        let inputs = self.inputs;
        let cluster_id = cluster.id;
        let is_empty = empty_server.is_some();
        if cluster.established && !is_empty {
            return Decision::Resume(group);
        }

        // This node consents if it accepted the configuration, has started under it, or has matching settings. If the
        // agent's state has a fault, consent is not checked. The server waits in any case, for one of the reasons
        // below.
        if inputs.fault().is_none() && !self.consents_to_be_founder(cluster) {
            return wait_for(Reason::NotAccepted { cluster_id });
        }

        // A server that may have lost data initialises again only if no other server can depend on its lost writes: the
        // cluster has never been reported as running, and all initial members were confirmed to be empty.
        let check = inputs.empty_data_check();
        if empty_server == Some(EmptyServerClass::PossibleDataLoss) {
            if cluster.established {
                return wait_for(Reason::ServerStateLost { cluster_id });
            }
            if !check.has_passed {
                let unconfirmed = check.unconfirmed.iter().map(|id| inputs.name_of(*id));
                return wait_for(Reason::StateLostUnseen {
                    cluster_id,
                    unseen: DisplayList(unconfirmed.collect()),
                    founders: group.founder_ids(),
                });
            }
        }

        if let Some(fault) = inputs.fault() {
            return wait_for(fault.clone());
        }
        // Another initial member is checking that all are empty, and a start now would make that check fail.
        if is_empty && check.is_start_held {
            return wait_for(Reason::OthersLook);
        }
        if is_empty && let Some(reason) = self.founder_moved_reason(&group) {
            return wait_for(reason);
        }
        // Its cluster was created on one host, so this server must not initialise, even if it has lost its data unnoticed.
        let history = self.saved.start_history(cluster_id);
        if !is_empty && history.is_some_and(|history| history.has_run_from_peers()) {
            return Decision::Resume(group);
        }
        // Either the cluster is not reported as running yet, and the server may have data or not, or it is running and
        // this initial member's empty server has never taken part in it.
        Decision::Bootstrap(group)
    }

    /// Returns the reason to wait if the empty local server has the endpoint of another voter that may have run. If the
    /// agents manage the members, the leader's agent decides, because it knows whether that voter has run.
    fn reused_endpoint_reason(&self, cluster: &Cluster, group: &Group) -> Option<Reason> {
        let reason = reused_endpoint::wait_reason(
            cluster,
            &group.voters,
            self.successors,
            self.saved,
            self.inputs,
        )?;
        match self.inputs.config().entry {
            ServerJoinMethod::Free => Some(reason),
            ServerJoinMethod::Admitted | ServerJoinMethod::ByItself => {
                let needs_confirmation = true;
                self.admission_wait_reason(cluster.id, needs_confirmation)
            }
        }
    }

    /// Returns the reason why the local server must not start yet, or `None` once the leader's agent confirms that the
    /// server is a cluster member. The server is either not a voter, or is empty and has another voter's endpoint.
    ///
    /// If `needs_confirmation` is true, the server needs that confirmation to start. If it is false, the server waits only if
    /// it has data and the leader's agent reports that it was removed.
    fn admission_wait_reason(
        &self,
        cluster_id: ClusterId,
        needs_confirmation: bool,
    ) -> Option<Reason> {
        // The status is `None` if the leader's agent has sent none in the last ten seconds.
        let status = self.inputs.admission_status(cluster_id);
        if status.is_some_and(|status| status.is_listed) {
            return None;
        }

        let delay = status.and_then(|status| status.wait.as_ref());
        if self.inputs.server_holds_data() {
            let counts_as_removed = needs_confirmation || delay == Some(&AdmissionDelay::Removed);
            return counts_as_removed.then_some(Reason::RemovedVoter { cluster_id });
        }

        if !needs_confirmation {
            return None;
        }
        match delay {
            Some(delay) => Some(delay.reason(cluster_id)),
            None => Some(Reason::NobodyAdmits),
        }
    }

    /// Returns a reason to wait if this initial member's endpoints have changed since the initial configuration was
    /// agreed. Its server must not initialise with addresses that differ from those that the other initial members
    /// expect.
    fn founder_moved_reason(&self, group: &Group) -> Option<Reason> {
        let me = self.inputs.own_entry();
        // A node that stands in for a dead initial member has no entry of its own to compare with.
        let agreed = group.founders.iter().find(|founder| founder.id == me.id)?;

        let mut changed = Vec::new();
        for (name, address) in &agreed.endpoints {
            if me.endpoints.get(name) != Some(address) {
                changed.push(name.clone());
            }
        }
        if changed.is_empty() {
            return None;
        }

        Some(Reason::FounderMoved {
            endpoints: DisplayList(changed),
            founders: group.founder_ids(),
        })
    }

    /// Returns true if this node consents to being an initial member of the cluster: it accepted the initial
    /// configuration, its server was already told to start, or the configuration matches its own bootstrap settings.
    /// Other nodes' signatures are not enough, because any node can sign a configuration that names others.
    fn consents_to_be_founder(&self, cluster: &Cluster) -> bool {
        self.is_acceptable_config(cluster)
            || self.saved.has_accepted(cluster.id)
            || self.saved.may_have_started_in(cluster.id)
    }

    /// Returns true if this node can agree to the cluster's initial configuration without having voted for it.
    ///
    /// - With a certificate, the configuration must be an override, or have been chosen under this node's own bootstrap
    ///   settings.
    /// - If the cluster has no initial configuration, this node must have no bootstrap settings either. This is only a
    ///   fallback: the decision asks for the consent of initial members, and such a cluster has none.
    /// - A configuration without a certificate predates key-based ids. It must be this node's own from before the
    ///   upgrade, or an override while there is a gossip key, or have the expected number of initial members.
    fn is_acceptable_config(&self, cluster: &Cluster) -> bool {
        let Self { saved, inputs, .. } = self;
        let own_expectation = inputs.config().terms.as_ref();
        let is_override = cluster
            .initial_config
            .as_ref()
            .is_some_and(|initial_config| initial_config.operator().is_some());

        if let Some(certificate) = saved.replicated_state.initial_configs.get(&cluster.id) {
            let (_, expectation) = certificate.terms();
            return is_override || own_expectation == Some(expectation);
        }
        let Some(initial_config) = &cluster.initial_config else {
            return own_expectation.is_none();
        };

        // A configuration without a certificate records no bootstrap settings, so only its size can be compared.
        let own_origin = saved.authority().former_ids().own();
        let was_own_cluster =
            own_origin.is_some_and(|origin| origin.cluster_id == Some(cluster.id));
        let is_trusted_override = is_override && saved.trusts_remote_directives();
        let has_expected_size = own_expectation
            .is_some_and(|expectation| expectation.expect() == initial_config.founders().len());
        was_own_cluster || is_trusted_override || has_expected_size
    }
}

/// Returns the decision to wait for a single reason.
fn wait_for(reason: Reason) -> Decision {
    Decision::Wait {
        reasons: vec![reason],
    }
}
