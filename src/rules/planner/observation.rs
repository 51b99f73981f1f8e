//! Combines the server's view, gossip and the evidence into the input of the membership change rules.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use chronik_core::{
    bootstrap::{Attestation, ServerId},
    machine::zone_of,
    membership::{Member, MemberStatus, ReservedTag, datacenter},
    node::{NodeId, Role},
    shared_state::{
        HostReport,
        server_start::CopyDoubt,
        verdict::{MemberState, host_of},
    },
};

use super::{
    inputs::{Evidence, Inputs, ListedMember},
    intent,
    progress::Progress,
};
use crate::admission::{
    AbsenceReason, Agent, AgentLiveness, AgentServerState, AutoReplaceFacts, ClusterMemberEntry,
    ClusterMemberList, ClusterObservation, Facts, Hold, LayoutInputs, LearnerFacts, ObservedHealth,
    PersistedOrdinals, Placement, ReconfigCapabilities, RepairInputs, Safeguards, Settings,
};

/// Time for which a learner without its agent keeps a slot that another server needs.
const AGENT_RESTART_TIME: Duration = Duration::from_secs(12);

const NO_CHANGES: ReconfigCapabilities = ReconfigCapabilities {
    learner_room: 0,
    can_swap: false,
    admits_beside_the_dead: false,
};

/// All that is known in one round.
#[derive(Clone, Copy)]
pub(super) struct Observer<'a> {
    pub(super) inputs: &'a Inputs<'a>,
    pub(super) evidence: &'a Evidence,
    pub(super) progress: &'a Progress,
}

impl<'a> Observer<'a> {
    pub(super) fn new(
        inputs: &'a Inputs<'a>,
        evidence: &'a Evidence,
        progress: &'a Progress,
    ) -> Self {
        Self {
            inputs,
            evidence,
            progress,
        }
    }

    /// Returns the members, their agents and the settings, as the membership change rules need them. The facts
    /// are left empty, because [`Self::facts`] needs the history with the outcomes that this observation shows.
    pub(super) fn observation(&self) -> ClusterObservation {
        let Inputs { server, agents, .. } = self.inputs;

        let list = ClusterMemberList {
            kind: server.abilities.changes.unwrap_or(NO_CHANGES),
            version: server.version,
            members: server
                .members
                .iter()
                .map(|(id, member)| (id.clone(), self.member(id, member)))
                .collect(),
        };

        // A member's agent counts even if gossip has forgotten it.
        let gossiped_servers = agents
            .members
            .values()
            .filter(|agent| agent.role == Role::Server)
            .map(|agent| agent.id);
        let member_agents = server.members.values().filter_map(|member| member.node);
        let nodes = gossiped_servers.chain(member_agents);

        ClusterObservation {
            list,
            agents: nodes.map(|node| (node, self.agent(node))).collect(),
            settings: self.settings(),
            numbers: self.persisted_ordinals(),
            facts: Facts::default(),
        }
    }

    /// Returns the operator's settings and the number of founders. The present voters stand for the founders if the
    /// initial configuration is not recorded. Automatic replacement is off if the agents cannot change this server's members.
    fn settings(&self) -> Settings {
        let Inputs {
            server,
            cluster,
            desired,
            ..
        } = self.inputs;
        // For a server without learners, the number of founders is the default for `--voters`.
        let founders = match &cluster.initial_config {
            Some(initial_config) => initial_config.founders().len(),
            None => cluster.voters.len(),
        };
        let can_change_members = server.abilities.changes.is_some();

        Settings {
            voters: desired.voters,
            founders,
            replace_failed: if can_change_members {
                desired.replace_failed
            } else {
                None
            },
            has_group_key: desired.has_gossip_key,
        }
    }

    /// Returns the highest ordinal that each surveyed agent has stored, or `None` if the server uses no ordinals.
    fn persisted_ordinals(&self) -> Option<PersistedOrdinals> {
        let mut members = self.inputs.server.members.values();
        let uses_ordinals = members.any(|member| member.number.is_some());
        if !uses_ordinals {
            return None;
        }

        let reports = self.evidence.reports.iter();
        let on_disk = reports
            .filter_map(|(node, report)| Some((*node, report.number?)))
            .collect();
        Some(PersistedOrdinals { on_disk })
    }

    /// Returns the facts that complete `observation`. `defragmenting` holds the agents
    /// whose servers are defragmenting or have yet to catch up after that.
    pub(super) fn facts(
        &self,
        observation: &ClusterObservation,
        defragmenting: BTreeSet<NodeId>,
    ) -> Facts {
        let inputs = self.inputs;
        let agents = inputs.agents;

        // Voters are spread across datacenters if there are several, and otherwise across zones.
        let hosts = self.label_agents(observation, |agent| host_of(agents, agent.id));
        let zones = self.label_agents(observation, |agent| zone_of(&agent.tags));
        let datacenters = self.label_agents(observation, |agent| {
            datacenter::of(&agent.tags).map(str::to_owned)
        });
        let layout = if datacenter::spans_several(agents) {
            self.layout_inputs(datacenters.clone())
        } else {
            self.layout_inputs(zones.clone())
        };

        // `Divergence::restrict` fills in `disputed` if the members' data differs.
        let mut safeguards = Safeguards {
            replication_pending: self.evidence.placement.pending.clone(),
            ..Safeguards::default()
        };

        // The rules allow a change only if it is safe whether these voters are up or down.
        for id in self.voters_in_states(observation, &[MemberState::Unknown]) {
            let error = self.probe_error(&id);
            safeguards.unknown.insert(id, error);
        }

        let failed_joins = intent::failed_joins(inputs);
        let turn = self.turn_holder(observation);
        Facts {
            repair: self.repair_inputs(observation),
            layout,
            safeguards,
            placement: self.evidence.placement.clone(),
            accepts_data_loss: inputs
                .request
                .is_some_and(|request| request.accepts_data_loss),
            lagging: self
                .voters_in_states(observation, &[MemberState::Behind, MemberState::Unverified]),
            stalled: self.voters_in_states(observation, &[MemberState::Stalled]),
            learners: self.learners(observation),
            defragmenting,
            rebuildable: self.rebuildable(),
            unfit: self.unfit_joiners(observation, turn, &failed_joins),
            failed_joins: failed_joins
                .iter()
                .map(|(node, joins)| (*node, joins.count))
                .collect(),
            deadlines: self.deadlines(),
            failure_domains: [hosts, zones, datacenters],
            turn,
            // This is a move between zones whose new voter has been promoted. It is not a transfer of the leadership.
            handover: intent::handover(inputs),
        }
    }

    /// Returns what the hosts report for `--auto-replace`.
    fn auto_replace(&self, observation: &ClusterObservation) -> AutoReplaceFacts {
        let mut facts = AutoReplaceFacts {
            is_in_maintenance: self.inputs.desired.is_in_maintenance,
            ..AutoReplaceFacts::default()
        };

        for &node in observation.agents.keys() {
            if let Some(report) = self.host(node).and_then(|host| host.auto_replace) {
                facts.consenting.insert(node);
                if report.has_safe_settings {
                    facts.prepared.insert(node);
                }
            }

            if let Some(agent) = self.inputs.agents.members.get(&node)
                && agent.status == MemberStatus::Left
                && agent.bootstrap.server_up == Some(false)
            {
                facts.shut_down.insert(node);
            }
        }
        facts
    }

    /// Returns a label, such as the zone, for each observed agent that is in gossip and has one.
    fn label_agents(
        &self,
        observation: &ClusterObservation,
        label_of: impl Fn(&Member) -> Option<String>,
    ) -> BTreeMap<NodeId, String> {
        let mut labels = BTreeMap::new();
        for node in observation.agents.keys() {
            if let Some(agent) = self.inputs.agents.members.get(node)
                && let Some(label) = label_of(agent)
            {
                labels.insert(*node, label);
            }
        }
        labels
    }

    fn voters_in_states(
        &self,
        observation: &ClusterObservation,
        states: &[MemberState],
    ) -> BTreeSet<ServerId> {
        observation
            .voters()
            .filter(|(id, _)| states.contains(&self.progress.state(id)))
            .map(|(id, _)| id.clone())
            .collect()
    }

    /// Returns the inputs for scale-downs and moves between zones: the leader's agent, and the number of voters that
    /// each active agent asks to shrink to. `zones` gives each agent's zone or datacenter.
    fn layout_inputs(&self, zones: BTreeMap<NodeId, String>) -> LayoutInputs {
        let Inputs { server, agents, .. } = self.inputs;
        let leader = server
            .leader
            .as_ref()
            .and_then(|id| server.members.get(id)?.node);

        let mut shrink_targets = BTreeMap::new();
        for agent in agents.active() {
            if let Some(tag) = ReservedTag::Voters.of(&agent.tags)
                && let Ok(target) = tag.parse()
            {
                shrink_targets.insert(agent.id, target);
            }
        }

        LayoutInputs {
            zones,
            leader,
            shrink_targets,
        }
    }

    /// Returns the agents whose empty servers must not be added now, each with the reason: a split brain, or the host
    /// has the maintenance turn, lacks disk space, or backs off after failed joins. `turn` is the agent that has the
    /// turn or its offer.
    fn unfit_joiners(
        &self,
        observation: &ClusterObservation,
        turn: Option<NodeId>,
        failed_joins: &BTreeMap<NodeId, intent::FailedJoins>,
    ) -> BTreeMap<NodeId, Hold> {
        let mut unfit = BTreeMap::new();
        for (&node, agent) in &observation.agents {
            // Only a server that was told to join (`Waiting`) or has lost its data (`Lost`) gets a hold. One that still
            // has data must first be told that it was removed.
            let is_empty = matches!(
                agent.server,
                AgentServerState::Waiting | AgentServerState::Lost
            );
            if !is_empty {
                continue;
            }

            if self.is_blocked_by_split_brain(node) {
                unfit.insert(node, Hold::TwoClusters);
                continue;
            }

            // If the turn's holder were added as a learner, it could not be promoted during its turn, and would occupy
            // the learner's slot that another server could use.
            if turn == Some(node) && observation.member_of(node).is_none() {
                unfit.insert(node, Hold::MaintenanceTurn(agent.name.clone()));
            } else if let Some(hold) = self.lack_of_space(node) {
                unfit.insert(node, hold);
            } else if failed_joins.get(&node).is_some_and(|joins| joins.backs_off) {
                unfit.insert(node, Hold::BackingOff);
            }
        }
        unfit
    }

    /// Returns true if an active agent announces another cluster, and `node` does not announce this one. Its server
    /// would not start here, and the other cluster might add it too. An agent announces this cluster once the split
    /// brain is resolved in its favour, or if `--cluster-id` names it.
    fn is_blocked_by_split_brain(&self, node: NodeId) -> bool {
        let agents = self.inputs.agents;
        let ours = self.inputs.cluster.id;
        let joiner = agents.members.get(&node);
        if joiner.is_some_and(|agent| agent.bootstrap.cluster_id == Some(ours)) {
            return false;
        }

        agents
            .active()
            .any(|agent| agent.bootstrap.cluster_id.is_some_and(|id| id != ours))
    }

    /// Returns the agents whose servers can be repaired by starting them again without their data.
    fn rebuildable(&self) -> BTreeSet<NodeId> {
        let mut nodes = self.stranded();
        for node in self.evidence.reports.keys() {
            if self.host(*node).is_some_and(|host| host.can_rebuild) {
                nodes.insert(*node);
            }
        }
        nodes
    }

    /// Returns the times at which the surveyed hosts expect to be terminated.
    fn deadlines(&self) -> BTreeMap<NodeId, Instant> {
        let deadline_of = |node: NodeId| {
            let remaining = Duration::from_millis(self.host(node)?.deadline_in_ms?);
            self.inputs.now.checked_add(remaining)
        };
        let surveyed = self.evidence.reports.keys();
        surveyed
            .filter_map(|node| Some((*node, deadline_of(*node)?)))
            .collect()
    }

    /// Returns which members hold each replica group, starting from the local server's view. A member that is down has
    /// no current copy. One that cannot be asked may hold unknown groups, because a server accepts new data without the
    /// others, so it is added to `unlisted`.
    pub(super) fn pinned_placement(&self, observation: &ClusterObservation) -> Placement<ServerId> {
        let members = &observation.list.members;
        let mut placement = self.evidence.placement.clone();
        placement.exclude_down_members(|id| members.get(id).is_some_and(|member| member.is_up()));

        for (id, member) in members {
            let name = &member.name;
            match self.copy_doubt(member) {
                Some(CopyDoubt::Uncompared) => {
                    let reason = format!("the copy of {name} is not confirmed as whole yet");
                    placement.exclude_doubtful(id, reason);
                }
                Some(CopyDoubt::Gap(_)) => {
                    placement.exclude_doubtful(id, format!("the copy of {name} has a gap"));
                }
                Some(CopyDoubt::Incomparable(why)) => {
                    placement = placement.with_unknown_version(format!(
                        "the server of {name} is newer than this agent, and its copy cannot be \
                         checked: {why}"
                    ));
                }
                None => {}
            }
            if self.is_copy_unconfirmed(member) {
                placement.exclude_doubtful(id, format!("{name} is making its first copy"));
            }

            // The placement already says what the local server holds.
            if *id == self.inputs.server.me {
                continue;
            }

            if self.lists_all_groups(member) {
                continue;
            }

            // This member cannot say what it holds. If it holds a known group, the rules judge its removal by that
            // group. Otherwise, it is unlisted, unless no group is known at all and its agent announces no data.
            let is_known_empty = placement.groups.is_empty() && self.announces_no_data(member);
            let holds_known_group = placement
                .groups
                .iter()
                .any(|group| group.holders.contains(id));
            if !is_known_empty && !holds_known_group {
                placement.unlisted.insert(id.clone());
            }
        }
        placement
    }

    /// Returns why the copy of a running member is not known to be whole.
    pub(super) fn copy_doubt(&self, member: &ClusterMemberEntry) -> Option<&CopyDoubt> {
        if !member.is_up() {
            return None;
        }
        self.host(member.node?)?.start.as_ref()?.copy_doubt.as_ref()
    }

    fn is_copy_unconfirmed(&self, member: &ClusterMemberEntry) -> bool {
        let report = member.node.and_then(|node| self.host(node)?.auto_replace);
        report.is_some_and(|report| report.is_copy_unconfirmed)
    }

    /// Returns true if a member runs, and its agent reports that it lists all groups.
    fn lists_all_groups(&self, member: &ClusterMemberEntry) -> bool {
        let server = member.node.and_then(|node| self.host(node)?.server);
        member.is_up() && server.is_some_and(|server| server.all_groups().is_some())
    }

    /// Returns true if the member's agent is active, and says in gossip that its server has no data.
    fn announces_no_data(&self, member: &ClusterMemberEntry) -> bool {
        let agent = member
            .node
            .and_then(|node| self.inputs.agents.members.get(&node));
        agent.is_some_and(|agent| {
            agent.status.is_active() && agent.bootstrap.attestation == Attestation::Empty
        })
    }

    /// Returns the agent that has the maintenance turn or the offer of it.
    ///
    /// A holder that was removed because it lost its data must be able to join again, or its turn would never end.
    fn turn_holder(&self, observation: &ClusterObservation) -> Option<NodeId> {
        let holder = self.inputs.shared.turns.turn.as_ref()?.node;
        // A host has released its turn if it reports neither a granted request (`active`) nor a waiting one.
        let report = self.host(holder).and_then(|host| host.turn.as_ref());
        let is_released =
            report.is_some_and(|report| report.active.is_none() && report.waiting.is_none());
        if is_released && observation.member_of(holder).is_none() {
            return None;
        }
        Some(holder)
    }

    /// Returns the learners that have made no progress for too long (`slow`), the learners' agents that have been gone
    /// for longer than a restart takes (`absent`), and how this kind of server treats learners. A slow or absent
    /// learner may have to give its slot to a waiting server.
    fn learners(&self, observation: &ClusterObservation) -> LearnerFacts {
        let Inputs { server, now, .. } = *self.inputs;

        let mut slow = BTreeSet::new();
        let mut absent = BTreeSet::new();
        for (id, learner) in observation.learners() {
            if let Some(since) = self.progress.stuck_since(id)
                && now - since >= intent::catch_up_timeout(learner.node, self.inputs)
            {
                slow.insert(id.clone());
            }
            if let Some(node) = learner.node
                && self.is_absent_beyond_restart(node)
            {
                absent.insert(node);
            }
        }

        LearnerFacts {
            slow,
            absent,
            is_address_fixed: !server.abilities.can_move_learner,
            promote_themselves: server.abilities.promotes_itself(),
            is_progress_unknown: server.abilities.is_progress_unknown(),
        }
    }

    /// Returns true if an agent is not in gossip, or has been inactive for longer than its restart takes.
    fn is_absent_beyond_restart(&self, node: NodeId) -> bool {
        let Some(agent) = self.inputs.agents.members.get(&node) else {
            return true;
        };
        !agent.status.is_active() && self.inputs.now >= agent.since + AGENT_RESTART_TIME
    }

    /// Returns the live agents that announce a peer address which their member is not listed with. The result is empty
    /// if the server can change a voter's address, because such a member is then simply updated.
    fn stranded(&self) -> BTreeSet<NodeId> {
        let inputs = self.inputs;
        if inputs.server.abilities.can_move_voter {
            return BTreeSet::new();
        }

        let mut stranded = BTreeSet::new();
        for member in inputs.server.members.values() {
            if let Some(node) = member.node
                && inputs.is_active(node)
                && let Some(announced) = inputs.address_of(node)
                && !member.addresses.contains(announced)
            {
                stranded.insert(node);
            }
        }
        stranded
    }

    /// Returns what gossip and the cloud provider say about lost data and lost hosts, for the rules of automatic
    /// repair.
    fn repair_inputs(&self, observation: &ClusterObservation) -> RepairInputs {
        let agents = self.inputs.agents;
        // `Empty` is an agent's statement in gossip that its server has no data.
        let empty = agents
            .members
            .values()
            .filter(|agent| agent.bootstrap.attestation == Attestation::Empty);

        RepairInputs {
            is_timeout_explicit: self.inputs.desired.is_timeout_explicit,
            empty_servers: empty.map(|agent| agent.id).collect(),
            auto_replace: self.auto_replace(observation),
            terminated: self.inputs.terminated.clone(),
            unhealthy: self.inputs.unhealthy.clone(),
            in_unreachable_datacenter: datacenter::unreachable(agents)
                .values()
                .flatten()
                .map(|agent| agent.id)
                .collect(),
        }
    }

    /// Returns an agent's report on its host in this round.
    pub(super) fn host(&self, node: NodeId) -> Option<&HostReport> {
        if node == self.inputs.me {
            Some(self.inputs.host)
        } else {
            self.evidence.reports.get(&node)?.host()
        }
    }

    /// Returns the members that could not be checked, each with the error.
    pub(super) fn unknown_members(&self) -> BTreeMap<ServerId, String> {
        let unknown = self
            .inputs
            .server
            .members
            .keys()
            .filter(|id| self.progress.reported_state(id, self.inputs) == MemberState::Unknown);
        unknown
            .map(|id| (id.clone(), self.probe_error(id)))
            .collect()
    }

    /// Returns why the state of a member is unknown.
    fn probe_error(&self, id: &ServerId) -> String {
        // A member that has only just stopped answering is still shown as unknown. The probe's error takes precedence.
        let is_silent = self.progress.state(id) == MemberState::Down;
        let otherwise = if is_silent {
            "it has not answered in time"
        } else {
            "its agent cannot query it"
        };
        self.evidence
            .unknown
            .get(id)
            .map_or(otherwise, String::as_str)
            .to_owned()
    }

    /// Returns a hold if the agent's host is known to have less free space than a new member needs.
    fn lack_of_space(&self, node: NodeId) -> Option<Hold> {
        let needed = self.inputs.server.data_bytes?;
        let free = self.host(node)?.free_bytes?;
        if free >= needed {
            return None;
        }

        let needed_mib = needed.div_ceil(1 << 20);
        Some(Hold::no_disk_space(needed_mib))
    }

    /// Converts a listed member for the membership change rules. It is named after its agent, if that name is known.
    fn member(&self, id: &ServerId, member: &ListedMember) -> ClusterMemberEntry {
        let agent_name = member.node.and_then(|node| self.name(node));

        // Of several addresses, prefer the one that the agent announces, so that the member does not seem to have moved.
        let announced = member.node.and_then(|node| self.inputs.address_of(node));
        let address = announced
            .filter(|address| member.addresses.contains(address))
            .or(member.addresses.first());

        ClusterMemberEntry {
            name: agent_name.unwrap_or_else(|| member.name.clone()),
            node: member.node,
            is_voter: member.is_voter,
            seen: self.health(id, member),
            has_run: member.has_run,
            address: address.cloned(),
            number: member.number,
        }
    }

    /// Reduces a member's state to the three that the membership change rules know. A stalled member counts as down. A
    /// voter that only lags is `CaughtUp`, because [`Facts::lagging`] carries its lag. A learner is `CaughtUp` only
    /// once it is stable.
    fn health(&self, id: &ServerId, member: &ListedMember) -> ObservedHealth {
        match self.progress.state(id) {
            MemberState::Down | MemberState::Stalled => ObservedHealth::Down,
            // Such a voter is also listed in `Safeguards::unknown`, so that the rules consider that it may be up.
            MemberState::Unknown if member.is_voter => ObservedHealth::Down,
            // A learner that cannot be checked is `Up`, so it is neither promoted nor removed for being down. It can
            // still lose its slot as a slow learner.
            MemberState::Unknown
            | MemberState::Current
            | MemberState::Unverified
            | MemberState::Behind => {
                if member.is_voter || self.progress.is_stable(id, self.inputs.now) {
                    ObservedHealth::CaughtUp
                } else {
                    ObservedHealth::Up
                }
            }
        }
    }

    /// Returns an agent's name. The voter list still has it after a restart has emptied the gossip view.
    fn name(&self, node: NodeId) -> Option<String> {
        if let Some(agent) = self.inputs.agents.members.get(&node) {
            return Some(agent.name.to_string());
        }

        let mut voters = self.inputs.cluster.voters.iter();
        let voter = voters.find(|voter| voter.id == Some(node))?;
        Some(voter.name.as_ref()?.0.to_string())
    }

    /// Describes an agent for the membership change rules, from gossip and its response to this round's survey.
    fn agent(&self, node: NodeId) -> Agent {
        let inputs = self.inputs;
        let gossiped = inputs.agents.members.get(&node);
        let report = self.evidence.reports.get(&node);
        let is_me = node == inputs.me;

        let server = match report {
            Some(report) => report.server.into(),
            // The local server has just responded, so it has been started.
            None if is_me => AgentServerState::Begun,
            None => AgentServerState::Unknown,
        };

        // A host that is about to be terminated counts as leaving, unless its server is a voter. A voter requests its
        // own removal instead, which waits for a successor. A leaving host is not added, and its learner is removed.
        let has_deadline = self
            .host(node)
            .is_some_and(|host| host.deadline_in_ms.is_some());
        let is_leaving = has_deadline && !inputs.voter_agents().any(|voter| voter == node);

        Agent {
            name: self.name(node).unwrap_or_else(|| node.to_string()),
            liveness: self.liveness(node),
            role: gossiped.map_or(Role::Server, |agent| agent.role),
            server,
            // With a gossip key, a response to the survey proves that the agent belongs to this cluster.
            is_proven: inputs.desired.has_gossip_key && (is_me || report.is_some()),
            is_leaving,
            address: inputs.address_of(node).cloned(),
        }
    }

    /// Returns whether an agent is alive according to gossip, in which a suspect still counts as alive. An absent agent
    /// is `AwayForAll` if each other voter's agent that is alive has confirmed its absence, even if there is no such
    /// agent, and otherwise `AwayForSome`.
    fn liveness(&self, node: NodeId) -> AgentLiveness {
        if node == self.inputs.me {
            return AgentLiveness::Alive;
        }

        let gossiped = self.inputs.agents.members.get(&node);
        let reason = match gossiped.map(|agent| agent.status) {
            Some(MemberStatus::Alive | MemberStatus::Suspect) => return AgentLiveness::Alive,
            Some(MemberStatus::Failed) => AbsenceReason::Failed,
            Some(MemberStatus::Left) => AbsenceReason::Left,
            None => AbsenceReason::Forgotten,
        };

        if self.is_confirmed_absent(node) {
            AgentLiveness::AwayForAll(reason)
        } else {
            AgentLiveness::AwayForSome(reason)
        }
    }

    /// Returns true if the live agents of all other voters have confirmed that `node` is down.
    fn is_confirmed_absent(&self, node: NodeId) -> bool {
        let mut others = self
            .inputs
            .voter_agents()
            .filter(|voter| *voter != self.inputs.me && self.inputs.is_active(*voter));
        others.all(|other| {
            self.evidence
                .reports
                .get(&other)
                .is_some_and(|report| report.has_away(node))
        })
    }
}
