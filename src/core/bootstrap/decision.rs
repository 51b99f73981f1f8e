//! Computes the decision for the local server, as a pure function of the saved record, the liveness of peers and the
//! server's own report.

pub(crate) mod admission_status;
pub(crate) mod all_founders_empty_check;
pub(crate) mod cluster_selection;
pub(crate) mod data_identity;
pub(crate) mod expired_history;
pub(crate) mod inputs;
pub(crate) mod instruction;
pub(crate) mod moved_data;
pub(crate) mod reason;
pub(crate) mod recovery;
mod replaced_founders;
pub(crate) mod reused_endpoint;
pub(crate) mod rollback_guard;
pub(crate) mod snapshot_restore;
pub(crate) mod successors;

use std::collections::BTreeSet;

use super::{
    cluster::{
        Cluster, Voter, VoterName,
        initial_config::{ClusterId, InitialConfig},
        server_id::ServerId,
    },
    config::ServerJoinMethod,
    operator::override_proposal,
    replicated::active_clusters::ActiveClusters,
    storage::{
        distrust_reasons::UntrustedRecord, record::BootstrapRecord, start_history::EmptyServerClass,
    },
};
use crate::node::NodeId;
use admission_status::AdmissionDelay;
use inputs::DecisionInputs;
use instruction::{Conflict, Decision, Group, LocalServerRole};
use moved_data::MovedData;
use reason::{
    Reason,
    list_format::{DisplayList, Founders, UnmatchedVoters},
};

/// The instruction for the local server (such as wait, bootstrap or join), with any warnings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct DecisionOutcome {
    pub(super) decision: Decision,
    /// Warnings that need attention but do not prevent the server from acting on the decision.
    pub(super) warnings: Vec<Reason>,
}

/// The inputs from which a decision is computed.
pub(super) struct DecisionContext<'a> {
    pub(super) saved: &'a BootstrapRecord,
    pub(super) inputs: &'a DecisionInputs,
    pub(super) active: &'a ActiveClusters<'a>,
}

impl DecisionOutcome {
    /// Computes the local server's decision and warnings from the `saved` persistent state. `waiting` holds the reasons
    /// to report if no cluster is selected.
    pub(super) fn decide(
        saved: &BootstrapRecord,
        inputs: &DecisionInputs,
        cluster: Option<&Cluster>,
        waiting: &[Reason],
    ) -> Self {
        let active = saved.active_clusters();
        let context = DecisionContext {
            saved,
            inputs,
            active: &active,
        };

        let decision = context.decision(cluster, waiting);
        let warnings = match &decision {
            Decision::Wait { .. } | Decision::Conflict(_) => Vec::new(),
            Decision::Bootstrap(_) | Decision::Resume(_) | Decision::Join(_) => {
                context.warnings(&decision, cluster)
            }
        };

        Self { decision, warnings }
    }

    /// Replaces the decision with `wait`, and drops the warnings that accompanied it.
    pub(super) fn replace_with_wait(&mut self, reasons: Vec<Reason>) {
        self.decision = Decision::Wait { reasons };
        self.warnings.clear();
    }
}

/// Returns the decision to wait for a single reason.
fn wait_for(reason: Reason) -> Decision {
    Decision::Wait {
        reasons: vec![reason],
    }
}

/// Returns the voters in `list` that `other` lacks.
fn voters_only_in(list: &[Voter], other: &[Voter]) -> UnmatchedVoters {
    let is_missing = |voter: &&Voter| !other.iter().any(|known| known.is_same_voter(voter));
    UnmatchedVoters(list.iter().filter(is_missing).cloned().collect())
}

impl Group {
    fn founder_ids(&self) -> Founders {
        Founders(self.founders.iter().map(|founder| founder.id).collect())
    }
}

impl DecisionContext<'_> {
    /// Returns the decision for the local server. A quarantine, a conflict or a pending override comes before any
    /// decision about the selected cluster.
    fn decision(&self, cluster: Option<&Cluster>, waiting: &[Reason]) -> Decision {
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
                replaced_founders::adapt(self.inputs, self.active, cluster, empty_server, decision)
            }
            None => Decision::Wait {
                reasons: self.reasons_without_cluster(waiting),
            },
        }
    }

    /// Returns a conflict if another agent uses this node's id, or if several clusters are active and none can be
    /// selected.
    ///
    /// `selected` is this node's cluster. A node that is pinned with `--cluster-id` never reports a split brain,
    /// because it ignores all other clusters.
    fn conflict(&self, selected: Option<ClusterId>) -> Option<Conflict> {
        let duplicate = self.inputs.peer_view().duplicate;
        let is_split_brain = selected.is_none()
            && self.active.clusters.len() > 1
            && self.inputs.pinned_cluster().is_none();
        if duplicate.is_none() && !is_split_brain {
            return None;
        }

        let mut reasons = Vec::new();
        if let Some(addr) = duplicate {
            reasons.push(Reason::DuplicateId { addr });
        }
        // `doubt` is set if this node has stopped voting because its state was copied or rolled back.
        reasons.extend(self.saved.doubt.map(UntrustedRecord::reason));
        if !is_split_brain {
            return Some(Conflict {
                clusters: selected.into_iter().collect(),
                duplicate,
                reasons,
            });
        }

        // A cluster is disputed if one operator command keeps it and a concurrent one abandons it.
        let disputed = &self.active.directives.disputed_clusters;
        if !disputed.is_empty() {
            let clusters = DisplayList(disputed.iter().copied().collect());
            reasons.push(Reason::OperatorsDisagree { clusters });
        }

        let clusters = self.clusters_with_own_first();
        for rival in &clusters[1..] {
            reasons.push(self.split_brain_reason(clusters[0], *rival));
        }
        Some(Conflict {
            clusters,
            duplicate,
            reasons,
        })
    }

    /// Returns the active clusters, starting with those that have this node as an initial member.
    fn clusters_with_own_first(&self) -> Vec<ClusterId> {
        let me = self.saved.node_id();
        let clusters = &self.active.clusters;
        let (mut ids, others): (Vec<ClusterId>, Vec<ClusterId>) = clusters
            .keys()
            .copied()
            .partition(|id| clusters[id].has_founder(me));
        ids.extend(others);
        ids
    }

    fn split_brain_reason(&self, ours: ClusterId, rival: ClusterId) -> Reason {
        Reason::TwoClusters {
            ours,
            rival,
            behind_ours: self.names_behind(ours),
            behind_rival: self.names_behind(rival),
        }
    }

    /// Returns the sorted names of an active cluster's initial members, and of the nodes that report it.
    fn names_behind(&self, id: ClusterId) -> DisplayList<String> {
        let evidence = &self.active.clusters[&id];
        let mut nodes = evidence.reporters.clone();
        if let Some(initial_config) = &evidence.initial_config {
            nodes.extend(initial_config.ids());
        }

        let names: BTreeSet<String> = nodes
            .into_iter()
            .map(|id| self.inputs.name_of(id))
            .collect();
        DisplayList(names.into_iter().collect())
    }

    /// Returns the reason to wait if this node has accepted an operator override that some of its other initial cluster
    /// members have not accepted yet.
    fn pending_override_reason(&self) -> Option<Reason> {
        let Self { saved, inputs, .. } = self;
        let initial_config = saved.pending_override()?;
        let proposal = override_proposal::list_proposals(&saved.replicated_state)
            .find(|proposal| proposal.initial_config == *initial_config)?;

        let mut missing = Vec::new();
        for (id, reply) in &proposal.missing {
            let name = inputs.name_of(*id);
            missing.push(match reply {
                Some(reply) => format!("{name} {reply}"),
                None => format!("{name} has not answered"),
            });
        }

        let accepted_by = initial_config
            .ids()
            .filter(|id| !proposal.missing.contains_key(id))
            .collect();
        Some(Reason::OverridePending {
            cluster_id: initial_config.id(),
            missing: DisplayList(missing),
            others: Founders(accepted_by),
        })
    }

    /// Returns the reasons to wait while this node has not selected a cluster.
    fn reasons_without_cluster(&self, waiting: &[Reason]) -> Vec<Reason> {
        let clusters = &self.active.clusters;
        match self.inputs.pinned_cluster() {
            Some(cluster_id) if !clusters.is_empty() => {
                let known = DisplayList(clusters.keys().copied().collect());
                vec![Reason::OtherClusters { cluster_id, known }]
            }
            _ => waiting.to_vec(),
        }
    }

    /// Returns a reason why the local server must not start although its cluster is known. For example, its data
    /// belongs to another cluster, or was restored from an old backup.
    fn blocking_reason(&self, cluster: &Cluster, group: &Group) -> Option<Reason> {
        if let Some(reason) = self.other_cluster_reason(cluster) {
            return Some(reason);
        }
        // This applies if the cluster is known only from the reports of nodes that are not alive.
        if let Some(reason) = self.unconfirmed_claim_reason(cluster.id) {
            return Some(reason);
        }
        // Two live agents with the same pre-upgrade id stem from one state file, and must not both act as this voter.
        if group.me.voter
            && let Some(addr) = self.other_holder_of_former_id()
        {
            return Some(Reason::DuplicateId { addr });
        }
        if let Some(reason) = self.outdated_data_reason(cluster) {
            return Some(reason);
        }

        // If another live agent's server has the same id, the data was probably copied. This node gives way unless it
        // is an initial member or a voter.
        let server = self.inputs.server_with_data()?;
        if let Some(other_agent) = self.other_holder(cluster, &server.server_id, group) {
            return Some(Reason::ServerIdTaken {
                server_id: server.server_id.clone(),
                by: self.inputs.name_of(other_agent),
            });
        }

        let moved = MovedData::find(cluster, self.saved, self.inputs)?;
        Some(moved.wait_reason(self.inputs))
    }

    /// Returns the reason to wait if the local server has data of a cluster other than `cluster`, or may have data of one
    /// that was given up.
    fn other_cluster_reason(&self, cluster: &Cluster) -> Option<Reason> {
        let Self { saved, inputs, .. } = self;
        if inputs.server_is_empty() {
            return None;
        }

        let reported = inputs.server().and_then(|server| server.cluster_id);
        if let Some(reported) = reported
            && reported != cluster.id
        {
            if self.is_given_up(reported, cluster) {
                return Some(Reason::ClusterGivenUp {
                    cluster_id: reported,
                });
            }
            return Some(Reason::ServerDisagrees {
                server: reported,
                known: cluster.id,
            });
        }

        // The server has not named another cluster. It may still have the data of the cluster in which it was last
        // started, which blocks the start only if that cluster was given up. `proves` is true if the data itself
        // (etcd's) shows that it belongs to `cluster`.
        let started = saved.started_cluster()?;
        let may_have_other_data =
            started != cluster.id && !data_identity::proves(inputs, cluster.id);
        if may_have_other_data && self.is_given_up(started, cluster) {
            return Some(Reason::ClusterGivenUp {
                cluster_id: started,
            });
        }
        None
    }

    /// Returns true if the cluster `id` was given up by an operator directive, or by the override that created
    /// `selected`.
    fn is_given_up(&self, id: ClusterId, selected: &Cluster) -> bool {
        let initial_config = selected.initial_config.as_ref();
        let is_overridden =
            initial_config.is_some_and(|initial_config| initial_config.replaces(id));
        is_overridden || self.active.directives.retired_clusters.contains(&id)
    }

    /// Returns the reason to wait if the cluster is known only from the reports of nodes that are not alive.
    fn unconfirmed_claim_reason(&self, cluster_id: ClusterId) -> Option<Reason> {
        let evidence = &self.active.clusters[&cluster_id];
        let reporters = &evidence.reporters;
        let is_confirmed = evidence.initial_config.is_some()
            || reporters.iter().any(|id| self.inputs.is_alive(*id));
        if is_confirmed {
            return None;
        }

        let names = reporters.iter().map(|id| self.inputs.name_of(*id));
        Some(Reason::ClaimUnconfirmed {
            cluster_id,
            by: DisplayList(names.collect()),
        })
    }

    /// Returns the reason to wait if the local server's progress counter is lower than one that was recorded for it.
    ///
    /// The data is then an old copy. A fresh restore from a snapshot has its own reason, because an operator may
    /// confirm it, which lowers the recorded counter to match. The other two reasons differ in their remedy: if the
    /// agents manage the cluster's membership, they replace the server themselves.
    fn outdated_data_reason(&self, cluster: &Cluster) -> Option<Reason> {
        let Self { saved, inputs, .. } = self;
        let server = inputs.server_with_data()?;
        // `starts` is the progress counter: a start count or a log index. `known` is the highest value in the start
        // history or in the agents' reports.
        let shows = server.starts?;
        let known = saved.highest_progress(&server.server_id, cluster.id)?;
        if shows >= known {
            return None;
        }

        if let Some(reason) = snapshot_restore::unconfirmed_reason(cluster, inputs) {
            return Some(reason);
        }

        // `Free` means that the agents do not manage the cluster's membership.
        let has_driver = inputs.config().entry != ServerJoinMethod::Free;
        if has_driver {
            Some(Reason::ServerBehind { shows, known })
        } else {
            Some(Reason::ServerStateOld { shows, known })
        }
    }

    /// Returns another live agent whose server uses the same server id in this cluster, which suggests that a data
    /// directory was copied. Always returns `None` if this node is an initial member or a voter entry has its node id,
    /// because the other agent must then give way. An entry that matches only by an endpoint does not count.
    fn other_holder(
        &self,
        cluster: &Cluster,
        server_id: &ServerId,
        group: &Group,
    ) -> Option<NodeId> {
        let me = self.saved.node_id();
        if group.me.founder || group.voters.iter().any(|voter| voter.id == Some(me)) {
            return None;
        }

        for (reporter, report) in &self.saved.replicated_state.reports {
            let Some(claim) = &report.holds else {
                continue;
            };
            let is_same_server = claim.cluster_id == cluster.id && claim.server_id == *server_id;
            if is_same_server && *reporter != me && self.inputs.is_alive(*reporter) {
                return Some(*reporter);
            }
        }
        None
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
        if self.inputs.follows_seats() && (has_lost_data || reused_endpoint.is_some()) {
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
        } = self;
        let history = saved.start_history(cluster.id);
        let holds_data = inputs.server_holds_data();

        // If no voter list is known at all, the server's absence from it does not mean that it was removed, so it may
        // resume with its data. If the cluster is known only from the servers' data, `group_from_data` also requires a
        // live majority of them, and lists those as the voters.
        if holds_data && group.voters.is_empty() {
            return match data_identity::group_from_data(saved, inputs, active, cluster, group) {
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
        let was_voter = was_named && !replaced_founders::holds_seat(inputs, cluster);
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
        let reason = reused_endpoint::wait_reason(cluster, &group.voters, self.saved, self.inputs)?;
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

    /// Collects the warnings that accompany a `bootstrap`, `resume` or `join` decision.
    fn warnings(&self, decision: &Decision, cluster: Option<&Cluster>) -> Vec<Reason> {
        let Self { inputs, active, .. } = self;
        let Some(cluster) = cluster else {
            return Vec::new();
        };

        let mut warnings = Vec::new();
        if let Decision::Join(group) = decision {
            warnings.extend(self.delayed_promotion_warning(cluster.id, group));
        }

        for rival in active.clusters.keys().filter(|id| **id != cluster.id) {
            warnings.push(self.split_brain_reason(cluster.id, *rival));
        }
        // The local server's last voter list was refused because it named this other cluster.
        if let Some(server) = inputs.misreported()
            && server != cluster.id
        {
            warnings.push(Reason::ServerDisagrees {
                server,
                known: cluster.id,
            });
        }

        // Two trusted nodes list different voters under the same version, or after concurrent operator commands.
        if let Some([one, other]) = active.differing_lists(cluster.id, &|id| inputs.is_alive(id)) {
            warnings.push(Reason::VotersDiffer {
                one: DisplayList(one),
                other: DisplayList(other),
            });
        }
        warnings.extend(self.members_differ_warning(cluster));

        // The server has not said whether it has data, so a lost disk would go undetected.
        if matches!(decision, Decision::Bootstrap(_)) && inputs.server().is_none() {
            warnings.push(Reason::ServerUnknown);
        }
        warnings
    }

    /// Returns the reason why the local server, which has been added to the cluster, is not promoted to voter yet. A
    /// reason in free text is left out.
    fn delayed_promotion_warning(&self, cluster_id: ClusterId, group: &Group) -> Option<Reason> {
        let status = self.inputs.admission_status(cluster_id)?;
        // `members` is empty until the leader's agent lists the server as a member. A readmission carries the delay
        // `Removed` only as a marker, so it is no reason for a warning.
        if group.members.is_empty() || status.is_readmission() {
            return None;
        }

        let delay = status.wait.as_ref()?;
        if matches!(delay, AdmissionDelay::Other(..)) {
            return None;
        }
        Some(delay.reason(cluster_id))
    }

    /// Returns a warning if the local server's own voter list differs from the list that the agents use.
    fn members_differ_warning(&self, cluster: &Cluster) -> Option<Reason> {
        let report = self.inputs.server_list()?;
        if report.cluster_id != cluster.id {
            return None;
        }

        // The server names voters by id, number or endpoint. A list that cannot be matched to agents gives no warning.
        let agents = reused_endpoint::known_agents(cluster, self.saved, self.inputs);
        let server_voters = report.resolve(cluster, &agents).ok()?;
        let only_at_server = voters_only_in(&server_voters, &cluster.voters);
        let only_at_agent = voters_only_in(&cluster.voters, &server_voters);
        if only_at_server.0.is_empty() && only_at_agent.0.is_empty() {
            return None;
        }

        Some(Reason::MembersDiffer {
            server: only_at_server,
            counting: only_at_agent,
        })
    }

    /// Describes `cluster`, and the local server's role in it, for a decision that starts the server.
    fn group(&self, cluster: &Cluster) -> Group {
        let voters = self.voters_as_announced(cluster);
        // The members, which include learners, are known only while the leader's agent lists the local server.
        let members = match self.inputs.admission_status(cluster.id) {
            Some(status) if status.is_listed => status.members.clone(),
            Some(_) | None => Vec::new(),
        };
        let founders = cluster.initial_config.as_ref().map(InitialConfig::founders);
        let role = self.local_role(cluster, &voters, &members);

        Group {
            cluster_id: cluster.id,
            established: cluster.established,
            me: role,
            founders: founders.unwrap_or_default().to_vec(),
            // This is true if the server must recover the cluster as its only voter.
            recovers: role.voter && self.inputs.recovering_cluster() == Some(cluster.id),
            members,
            voters,
        }
    }

    /// Returns the cluster's voters, with the names and endpoints that their agents announce now.
    fn voters_as_announced(&self, cluster: &Cluster) -> Vec<Voter> {
        let mut voters = cluster.voters.clone();
        for voter in &mut voters {
            if let Some(announced) = voter.id.and_then(|id| self.inputs.announced(id)) {
                voter.name = Some(VoterName(announced.name.clone()));
                voter.endpoints.clone_from(&announced.endpoints);
            }
        }
        voters
    }

    /// Finds the local server among the initial members, the `voters` and the `members` that the leader's agent lists.
    fn local_role(
        &self,
        cluster: &Cluster,
        voters: &[Voter],
        members: &[Voter],
    ) -> LocalServerRole {
        let Self {
            saved,
            inputs,
            active,
        } = self;
        let me = saved.node_id();
        let is_local = |server: &&Voter| server.is(me, &inputs.own_entry().endpoints);
        let as_voter = voters.iter().find(is_local);
        let as_member = members.iter().find(is_local);
        // This is the node itself, or a dead initial member whose server's data this node now has.
        let as_founder = active.represented_founder(cluster.id, me, &|id| inputs.is_alive(id));

        // The ordinal comes from the voter list, else from the leader's member list, else from the initial
        // configuration. The last does not apply to an initial member that was removed, which is never given its old
        // ordinal again.
        let mut ordinal = as_voter.or(as_member).and_then(|entry| entry.ordinal);
        let is_removed = cluster.established && as_voter.is_none();
        if ordinal.is_none() && !is_removed {
            ordinal = as_founder.and_then(|id| cluster.initial_config.as_ref()?.ordinal(id));
        }

        LocalServerRole {
            founder: as_founder.is_some(),
            voter: as_voter.is_some(),
            ordinal,
        }
    }
}
