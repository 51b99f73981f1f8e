//! Computes the decision for the local server, as a pure function of the saved record, the liveness of peers and the
//! server's own report.

pub(crate) mod admission_status;
pub(crate) mod all_founders_empty_check;
pub(crate) mod cluster_selection;
pub(crate) mod data_identity;
pub(crate) mod inputs;
pub(crate) mod instruction;
pub(crate) mod reason;
pub(crate) mod recovery;
pub(crate) mod reused_endpoint;
pub(crate) mod rollback_guard;
pub(crate) mod snapshot_restore;

use std::collections::{BTreeMap, BTreeSet};

use super::{
    cluster::{
        Cluster, Voter, VoterName,
        initial_config::{ClusterId, InitialConfig},
        server_id::ServerId,
    },
    config::ServerJoinMethod,
    operator::{override_proposal, override_reply::OverrideReply},
    replicated::{active_clusters::ActiveClusters, signed_server_report::Report},
    storage::{
        distrust_reasons::UntrustedRecord, record::BootstrapRecord, start_history::EmptyServerClass,
    },
};
use crate::{
    node::{EndpointName, NodeId},
    signing::Signed,
};
use admission_status::AdmissionDelay;
use inputs::{DecisionInputs, EmptyDataCheckStatus};
use instruction::{Conflict, Decision, Group, LocalServerRole};
use reason::{
    Reason,
    list_format::{DisplayList, Founders, UnmatchedVoters},
};

/// The instruction for the local server (such as wait, bootstrap or join), together with the cluster that it refers to
/// and any warnings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct DecisionOutcome {
    pub(super) decision: Decision,
    /// The cluster that this node has selected as its own, if any.
    pub(super) cluster: Option<Cluster>,
    /// Warnings that need attention but do not prevent the server from acting on the decision.
    pub(super) warnings: Vec<Reason>,
    /// Maps the id of each server that holds data of this node's cluster to the node id of that server's agent.
    pub(super) holders: BTreeMap<ServerId, NodeId>,
}

/// The inputs from which a decision is computed.
pub(super) struct DecisionContext<'a> {
    pub(super) saved: &'a BootstrapRecord,
    pub(super) inputs: &'a DecisionInputs,
    pub(super) active: &'a ActiveClusters<'a>,
}

impl DecisionOutcome {
    /// Computes the local server's decision and warnings from the `saved` persistent state. `waiting` holds the reasons
    /// to report if no cluster is active.
    pub(super) fn decide(
        saved: &BootstrapRecord,
        inputs: &DecisionInputs,
        waiting: &[Reason],
    ) -> Self {
        let context = DecisionContext {
            saved,
            inputs,
            active: &saved.active_clusters(),
        };
        let selected = context.select_cluster();
        let is_alive = |id| inputs.is_alive(id);
        let cluster = selected.and_then(|id| context.active.cluster(id, &is_alive));
        let decision = match (&cluster, context.conflict(selected)) {
            _ if let Some(fault) = inputs.fault().filter(|it| it.is_quarantine_fault()) => {
                Decision::Wait {
                    reasons: vec![fault.clone()],
                }
            }
            (_, Some(conflict)) if conflict.duplicate.is_some() => Decision::Conflict(conflict),
            _ if saved.pending_override().is_some() => Decision::Wait {
                reasons: context.pending_override_reason().into_iter().collect(),
            },
            (_, Some(conflict)) => Decision::Conflict(conflict),
            (None, None) => Decision::Wait {
                reasons: context.reasons_without_cluster(waiting),
            },
            (Some(cluster), None) => context.decide_for_cluster(cluster),
        };
        let warnings = match &decision {
            Decision::Wait { .. } | Decision::Conflict(_) => Vec::new(),
            Decision::Bootstrap(_) | Decision::Resume(_) | Decision::Join(_) => {
                context.warnings(&decision, cluster.as_ref())
            }
        };
        let holders = selected
            .map(|id| context.active.holders(id, &is_alive))
            .unwrap_or_default();
        Self {
            decision,
            cluster,
            warnings,
            holders,
        }
    }
}

impl Group {
    fn founder_ids(&self) -> Founders {
        Founders(self.founders.iter().map(|founder| founder.id).collect())
    }
}

impl DecisionContext<'_> {
    /// Returns a conflict if another agent uses this node's id, or if several clusters are active and none can be
    /// selected.
    fn conflict(&self, selected: Option<ClusterId>) -> Option<Conflict> {
        let duplicate = self.inputs.peer_view().duplicate;
        let clusters = &self.active.clusters;
        let is_open =
            selected.is_none() && clusters.len() > 1 && self.inputs.pinned_cluster().is_none();
        if duplicate.is_none() && !is_open {
            return None;
        }
        let me = self.saved.node_id();
        let is_ours = |id: &ClusterId| {
            clusters[id]
                .initial_config
                .as_ref()
                .is_some_and(|initial_config| initial_config.founder(me).is_some())
        };
        let mut ids: Vec<ClusterId> = clusters
            .keys()
            .copied()
            .filter(|_| is_open || selected.is_some())
            .collect();
        ids.sort_by_key(|id| (Some(*id) != selected, !is_ours(id)));
        let mut reasons: Vec<Reason> = duplicate
            .map(|addr| Reason::DuplicateId { addr })
            .into_iter()
            .collect();
        reasons.extend(self.saved.doubt.map(UntrustedRecord::reason));
        if is_open {
            let disputed = &self.active.directives.disputed_clusters;
            if !disputed.is_empty() {
                let clusters = DisplayList(disputed.iter().copied().collect());
                reasons.push(Reason::OperatorsDisagree { clusters });
            }
            reasons.extend(
                ids[1..]
                    .iter()
                    .map(|rival| self.split_brain_reason(ids[0], *rival)),
            );
        } else {
            ids.truncate(1);
        }
        Some(Conflict {
            clusters: ids,
            duplicate,
            reasons,
        })
    }

    fn split_brain_reason(&self, ours: ClusterId, rival: ClusterId) -> Reason {
        let behind = |id: ClusterId| {
            let evidence = &self.active.clusters[&id];
            let founders = evidence
                .initial_config
                .as_deref()
                .into_iter()
                .flat_map(InitialConfig::ids);
            let by: BTreeSet<NodeId> = founders.chain(evidence.reporters.iter().copied()).collect();
            let names: BTreeSet<String> =
                by.into_iter().map(|id| self.inputs.name_of(id)).collect();
            DisplayList(names.into_iter().collect())
        };
        Reason::TwoClusters {
            ours,
            rival,
            behind_ours: behind(ours),
            behind_rival: behind(rival),
        }
    }

    /// Returns the reason to wait if this node has accepted an operator override that some of its other initial cluster
    /// members have not accepted yet.
    fn pending_override_reason(&self) -> Option<Reason> {
        let Self { saved, inputs, .. } = self;
        let initial_config = saved.pending_override()?;
        let proposal = override_proposal::list_proposals(&saved.knowledge)
            .find(|proposal| proposal.founding == *initial_config)?;
        let message = |(id, reply): (&NodeId, &Option<OverrideReply>)| {
            let name = inputs.name_of(*id);
            reply.as_ref().map_or_else(
                || format!("{name} has not answered"),
                |reply| format!("{name} {reply}"),
            )
        };
        let others = initial_config
            .ids()
            .filter(|id| !proposal.missing.contains_key(id))
            .collect();
        Some(Reason::OverridePending {
            cluster_id: initial_config.id(),
            missing: DisplayList(proposal.missing.iter().map(message).collect()),
            others: Founders(others),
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
        let Self {
            saved,
            inputs,
            active,
        } = self;
        let server = inputs.server();
        let held = server.filter(|server| server.has_state);
        let other = held
            .and_then(|server| server.cluster_id)
            .filter(|id| *id != cluster.id);
        let started = saved
            .notes
            .as_ref()
            .filter(|history| history.may_have_started() && history.cluster_id != cluster.id)
            .filter(|_| !data_identity::proves(inputs, cluster.id));
        // A cluster is given up by an operator directive, or by an override that this node has accepted.
        let operator = cluster.founding.as_ref().and_then(InitialConfig::operator);
        let given_up = |id: &ClusterId| {
            active.directives.retired_clusters.contains(id)
                || operator.is_some_and(|operator| operator.overrides.contains(id))
        };
        let is_empty = server.is_some_and(|server| !server.has_state);
        if let Some(id) = other
            .or(started.map(|history| history.cluster_id))
            .filter(given_up)
            .filter(|_| !is_empty)
        {
            return Some(Reason::ClusterGivenUp { cluster_id: id });
        }
        if let Some(other) = other {
            return Some(Reason::ServerDisagrees {
                server: other,
                known: cluster.id,
            });
        }
        let evidence = &active.clusters[&cluster.id];
        if evidence.initial_config.is_none()
            && !evidence.reporters.iter().any(|id| inputs.is_alive(*id))
        {
            let by = DisplayList(
                evidence
                    .reporters
                    .iter()
                    .map(|id| inputs.name_of(*id))
                    .collect(),
            );
            return Some(Reason::ClaimUnconfirmed {
                cluster_id: cluster.id,
                by,
            });
        }
        if let Some(addr) = self.migrated_duplicate().filter(|_| group.me.voter) {
            return Some(Reason::DuplicateId { addr });
        }
        if let Some(server) = held
            && let Some(shows) = server.starts
            && let Some(known) = saved
                .highest_progress(&server.server_id, cluster.id)
                .filter(|known| shows < *known)
        {
            let has_driver = inputs.config().entry != ServerJoinMethod::Free;
            let outdated = if has_driver {
                Reason::ServerBehind { shows, known }
            } else {
                Reason::ServerStateOld { shows, known }
            };
            return snapshot_restore::unconfirmed_reason(cluster, inputs).or(Some(outdated));
        }
        if let Some(server) = held
            && let Some(by) = self.other_holder(cluster, &server.server_id, group)
        {
            let by = inputs.name_of(by);
            return Some(Reason::ServerIdTaken {
                server_id: server.server_id.clone(),
                by,
            });
        }
        None
    }

    /// Returns another live agent whose server uses the same server id in this cluster, which suggests that a data
    /// directory was copied. Always returns `None` if this node is an initial member or a voter, because the other
    /// agent must then give way.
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
        let holds = |(reporter, report): (&NodeId, &Signed<Report>)| {
            let same = report.holds.as_ref().is_some_and(|holding| {
                holding.cluster_id == cluster.id && holding.server_id == *server_id
            });
            (same && *reporter != me && self.inputs.is_alive(*reporter)).then_some(*reporter)
        };
        self.saved.knowledge.reports.iter().find_map(holds)
    }

    /// Chooses between `bootstrap`, `resume`, `join` and `wait` once a cluster is selected. This is the main decision
    /// table.
    fn decide_for_cluster(&self, cluster: &Cluster) -> Decision {
        let group = self.group(cluster);
        if let Some(reason) = self.blocking_reason(cluster, &group) {
            return Decision::Wait {
                reasons: vec![reason],
            };
        }
        let Self { saved, inputs, .. } = self;
        let history = saved.start_history(cluster.id);
        let holds_data = inputs.server_holds_data();
        let blank = inputs
            .server()
            .filter(|server| !server.has_state)
            .map(|server| {
                let history = history.filter(|history| !inputs.is_repeated_start_request(history));
                history.map_or(EmptyServerClass::New, |history| {
                    history.classify_empty_server(server)
                })
            });
        let lost = || Decision::Wait {
            reasons: vec![Reason::ServerStateLost {
                cluster_id: cluster.id,
            }],
        };
        if blank.is_some_and(|class| class == EmptyServerClass::New || !group.me.voter)
            && let Some(reason) = self.reused_endpoint_reason(cluster, &group)
        {
            return Decision::Wait {
                reasons: vec![reason],
            };
        }
        if !group.me.voter {
            let was_voter = group.me.founder || history.is_some_and(|history| history.named);
            let is_held_back = if holds_data {
                was_voter
            } else {
                inputs.config().entry != ServerJoinMethod::Free
            };
            return if holds_data && group.voters.is_empty() {
                data_identity::group_from_data(saved, inputs, self.active, cluster, group)
                    .map_or_else(
                        |reason| Decision::Wait {
                            reasons: vec![reason],
                        },
                        Decision::Resume,
                    )
            } else if holds_data && history.is_some_and(|history| history.newcomer) {
                Decision::Join(group)
            } else if let Some(reason) = self.admission_wait_reason(cluster.id, is_held_back) {
                Decision::Wait {
                    reasons: vec![reason],
                }
            } else if self.holds_unidentified_data(cluster) {
                Decision::Wait {
                    reasons: vec![Reason::ServerHoldsData],
                }
            } else {
                Decision::Join(group)
            };
        }
        let is_readmitted = history.is_some_and(|history| history.is_readmitted(group.me.ordinal))
            || inputs.is_added_again(cluster.id);
        if !group.me.founder || is_readmitted {
            return match blank {
                None => Decision::Resume(group),
                Some(EmptyServerClass::PossibleDataLoss) if is_readmitted => Decision::Join(group),
                Some(EmptyServerClass::New) => Decision::Join(group),
                Some(EmptyServerClass::PossibleDataLoss) => lost(),
            };
        }
        let wait = |reason: Reason| Decision::Wait {
            reasons: vec![reason],
        };
        let EmptyDataCheckStatus {
            has_passed,
            is_start_held: is_held,
            unconfirmed: unseen,
        } = inputs.empty_data_check();
        match (blank, inputs.fault()) {
            (None, _) if cluster.established => Decision::Resume(group),
            (_, None) if !self.consents_to_be_founder(cluster) => wait(Reason::NotAccepted {
                cluster_id: cluster.id,
            }),
            (Some(EmptyServerClass::PossibleDataLoss), _) if cluster.established => lost(),
            (Some(EmptyServerClass::PossibleDataLoss), _) if !has_passed => {
                wait(Reason::StateLostUnseen {
                    cluster_id: cluster.id,
                    unseen: DisplayList(unseen.iter().map(|id| inputs.name_of(*id)).collect()),
                    founders: group.founder_ids(),
                })
            }
            (_, Some(fault)) => wait(fault.clone()),
            (Some(_), None) if *is_held => wait(Reason::OthersLook),
            (Some(_), None) => self
                .founder_moved_reason(&group)
                .map_or(Decision::Bootstrap(group), wait),
            (None, None) => Decision::Bootstrap(group),
        }
    }

    /// Returns the reason to wait for an empty server at a voter's endpoint. If the agents manage the members, the
    /// leader's agent decides, because it knows whether that voter has run.
    fn reused_endpoint_reason(&self, cluster: &Cluster, group: &Group) -> Option<Reason> {
        let reason = reused_endpoint::wait_reason(cluster, &group.voters, self.saved, self.inputs)?;
        match self.inputs.config().entry {
            ServerJoinMethod::Free => Some(reason),
            ServerJoinMethod::Admitted | ServerJoinMethod::ByItself => {
                self.admission_wait_reason(cluster.id, true)
            }
        }
    }

    /// Returns the reason why the local server, which is not a voter, must not start yet. Returns `None` once the
    /// leader's agent confirms that the server is a cluster member.
    ///
    /// If `is_held_back` is true, the server needs that confirmation to start. If it is false, the server waits only if
    /// it has data and the leader's agent reports that it was removed.
    fn admission_wait_reason(&self, id: ClusterId, is_held_back: bool) -> Option<Reason> {
        let status = self.inputs.admission_status(id);
        let wait = status.and_then(|status| status.wait.as_ref());
        match (self.inputs.server_holds_data(), wait) {
            _ if status.is_some_and(|status| status.is_listed) => None,
            (true, Some(AdmissionDelay::Removed)) => Some(Reason::RemovedVoter { cluster_id: id }),
            _ if !is_held_back => None,
            (true, _) => Some(Reason::RemovedVoter { cluster_id: id }),
            (false, Some(wait)) => Some(wait.reason(id)),
            (false, None) => Some(Reason::NobodyAdmits),
        }
    }

    /// Returns a reason to wait if this initial member's endpoints have changed since the initial configuration was
    /// agreed. Its server must not initialise with addresses that differ from those that the other initial members
    /// expect.
    fn founder_moved_reason(&self, group: &Group) -> Option<Reason> {
        let me = self.inputs.own_entry();
        let founded = group.founders.iter().find(|founder| founder.id == me.id)?;
        let is_other =
            |name: &&EndpointName| me.endpoints.get(*name) != founded.endpoints.get(*name);
        let endpoints: Vec<_> = founded.endpoints.keys().filter(is_other).cloned().collect();
        (!endpoints.is_empty()).then(|| Reason::FounderMoved {
            endpoints: DisplayList(endpoints),
            founders: group.founder_ids(),
        })
    }

    /// Collects the warnings that accompany a `bootstrap`, `resume` or `join` decision.
    fn warnings(&self, decision: &Decision, cluster: Option<&Cluster>) -> Vec<Reason> {
        let Self { inputs, active, .. } = self;
        let mut warnings = Vec::new();
        let Some(cluster) = cluster else {
            return warnings;
        };
        if let Decision::Join(group) = decision {
            let status = inputs.admission_status(cluster.id);
            let status = status.filter(|it| !group.members.is_empty() && !it.is_readmission());
            let wait = status.and_then(|status| status.wait.as_ref());
            let wait = wait.filter(|wait| !matches!(wait, AdmissionDelay::Other(..)));
            warnings.extend(wait.map(|wait| wait.reason(cluster.id)));
        }
        let rivals = active.clusters.keys().filter(|id| **id != cluster.id);
        warnings.extend(rivals.map(|rival| self.split_brain_reason(cluster.id, *rival)));
        if let Some(server) = inputs.misreported().filter(|server| *server != cluster.id) {
            warnings.push(Reason::ServerDisagrees {
                server,
                known: cluster.id,
            });
        }
        if let Some([one, other]) = active.differing_lists(cluster.id, &|id| inputs.is_alive(id)) {
            warnings.push(Reason::VotersDiffer {
                one: DisplayList(one),
                other: DisplayList(other),
            });
        }
        warnings.extend(self.members_differ_warning(cluster));
        if matches!(decision, Decision::Bootstrap(_)) && inputs.server().is_none() {
            warnings.push(Reason::ServerUnknown);
        }
        warnings
    }

    /// Returns a warning if the local server's own voter list differs from the list that the agents use.
    fn members_differ_warning(&self, cluster: &Cluster) -> Option<Reason> {
        let list = self
            .inputs
            .server_list()
            .filter(|list| list.cluster_id == cluster.id)?;
        let listed = list
            .resolve(
                cluster,
                &reused_endpoint::known_agents(cluster, self.saved, self.inputs),
            )
            .ok()?;
        let only = |one: &[Voter], other: &[Voter]| {
            let is_missing = |voter: &&Voter| !other.iter().any(|known| known.is_same_voter(voter));
            UnmatchedVoters(one.iter().filter(is_missing).cloned().collect())
        };
        let (server, counting) = (
            only(&listed, &cluster.voters),
            only(&cluster.voters, &listed),
        );
        let differ = !(server.0.is_empty() && counting.0.is_empty());
        differ.then_some(Reason::MembersDiffer { server, counting })
    }

    fn group(&self, cluster: &Cluster) -> Group {
        let Self {
            saved,
            inputs,
            active,
        } = self;
        let me = inputs.own_entry();
        let seat =
            active.represented_founder(cluster.id, saved.node_id(), &|id| inputs.is_alive(id));
        let initial_config = cluster.founding.as_ref();
        let mut voters = cluster.voters.clone();
        for voter in &mut voters {
            let now = voter.id.and_then(|id| inputs.announced(id));
            if let Some(now) = now {
                voter.name = Some(VoterName(now.name.clone()));
                voter.endpoints.clone_from(&now.endpoints);
            }
        }
        let status = inputs
            .admission_status(cluster.id)
            .filter(|status| status.is_listed);
        let mine = voters
            .iter()
            .find(|voter| voter.is(saved.node_id(), &me.endpoints));
        let listed = status.and_then(|status| {
            status
                .members
                .iter()
                .find(|it| it.is(saved.node_id(), &me.endpoints))
        });
        // A founder that was removed from the cluster is never given its old ordinal again.
        let founded = seat.filter(|_| mine.is_some() || !cluster.established);
        let founded = founded.and_then(|seat| initial_config?.ordinal(seat));
        Group {
            cluster_id: cluster.id,
            established: cluster.established,
            me: LocalServerRole {
                founder: seat.is_some(),
                voter: mine.is_some(),
                ordinal: mine.or(listed).and_then(|voter| voter.ordinal).or(founded),
            },
            founders: initial_config
                .map(InitialConfig::founders)
                .unwrap_or_default()
                .to_vec(),
            recovers: mine.is_some() && inputs.recovering_cluster() == Some(cluster.id),
            members: status
                .map(|status| status.members.clone())
                .unwrap_or_default(),
            voters,
        }
    }
}
