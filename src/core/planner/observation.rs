//! Combines the server's view, gossip and the evidence into the input of the membership change rules.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::{
    inputs::{Evidence, Inputs, ListedMember},
    intent,
    progress::Progress,
};
use crate::{
    admission::{
        AbsenceReason, Agent, AgentLiveness, AgentServerState, ClusterMemberEntry,
        ClusterMemberList, ClusterObservation, Facts, Hold, LayoutInputs, LearnerFacts,
        ObservedHealth, PersistedOrdinals, Placement, ReconfigCapabilities, RepairInputs,
        Safeguards, Settings,
    },
    bootstrap::{Attestation, ServerId},
    machine::zone_of,
    membership::{Member, MemberStatus, ReservedTag, datacenter},
    node::{NodeId, Role},
    shared_state::{
        HostReport,
        verdict::{MemberState, host_of},
    },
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

impl Observer<'_> {
    pub(super) fn observation(&self) -> ClusterObservation {
        let Inputs {
            server,
            cluster,
            desired,
            agents,
            ..
        } = self.inputs;
        let servers = agents
            .members
            .values()
            .filter(|agent| agent.role == Role::Server)
            .map(|agent| agent.id);
        let nodes = servers.chain(server.members.values().filter_map(|member| member.node));
        let ordinals = self
            .evidence
            .reports
            .iter()
            .filter_map(|(node, report)| Some((*node, report.number?)));
        ClusterObservation {
            list: ClusterMemberList {
                kind: server.abilities.changes.unwrap_or(NO_CHANGES),
                version: server.version,
                members: server
                    .members
                    .iter()
                    .map(|(id, it)| (id.clone(), self.member(id, it)))
                    .collect(),
            },
            agents: nodes.map(|node| (node, self.agent(node))).collect(),
            settings: Settings {
                voters: desired.voters,
                founders: cluster
                    .founding
                    .as_ref()
                    .map_or(cluster.voters.len(), |it| it.founders().len()),
                replace_failed: desired
                    .replace_failed
                    .filter(|_| server.abilities.changes.is_some()),
                has_group_key: desired.has_gossip_key,
            },
            numbers: server
                .members
                .values()
                .any(|it| it.number.is_some())
                .then(|| PersistedOrdinals {
                    on_disk: ordinals.collect(),
                }),
        }
    }

    pub(super) fn facts(
        &self,
        observation: &ClusterObservation,
        defragmenting: BTreeSet<NodeId>,
    ) -> Facts {
        let Inputs {
            server,
            agents,
            now,
            ..
        } = *self.inputs;
        let voters = |states: &[MemberState]| -> BTreeSet<ServerId> {
            observation
                .voters()
                .map(|(id, _)| id)
                .filter(|id| states.contains(&self.progress.state(id)))
                .cloned()
                .collect()
        };
        let by_agent = |value: &dyn Fn(&Member) -> Option<String>| -> BTreeMap<NodeId, String> {
            observation
                .agents
                .keys()
                .filter_map(|node| Some((*node, value(agents.members.get(node)?)?)))
                .collect()
        };
        let hosts = || {
            self.evidence
                .reports
                .keys()
                .filter_map(|node| Some((*node, self.host(*node)?)))
        };
        let rebuildable = hosts()
            .filter(|(_, host)| host.can_rebuild)
            .map(|(node, _)| node);
        let zones = by_agent(&|it| zone_of(&it.tags));
        let datacenters = by_agent(&|it| datacenter::of(&it.tags).map(str::to_owned));
        let shrink_target = |it: &Member| ReservedTag::Voters.of(&it.tags)?.parse().ok();
        let unknown = voters(&[MemberState::Unknown])
            .into_iter()
            .map(|id| (id.clone(), self.probe_error(&id)));
        let failed_joins = intent::failed_joins(self.inputs);
        // A server that still has data must first hear that it was removed.
        let empty_servers = observation.agents.iter().filter(|(_, it)| {
            matches!(
                it.server,
                AgentServerState::Waiting | AgentServerState::Lost
            )
        });
        let turn = self.turn_holder(observation);
        let unfit = empty_servers.filter_map(|(node, agent)| {
            // The holder could not be promoted during its turn, and would keep the others from the learner's place.
            if turn == Some(*node) && observation.member_of(*node).is_none() {
                return Some((*node, Hold::MaintenanceTurn(agent.name.clone())));
            }

            let backs_off = failed_joins.get(node).is_some_and(|it| it.backs_off);
            Some((
                *node,
                self.lack_of_space(*node)
                    .or(backs_off.then_some(Hold::BackingOff))?,
            ))
        });
        Facts {
            repair: self.repair_inputs(),
            layout: LayoutInputs {
                zones: if datacenter::spans_several(agents) {
                    &datacenters
                } else {
                    &zones
                }
                .clone(),
                leader: server
                    .leader
                    .as_ref()
                    .and_then(|id| server.members.get(id)?.node),
                shrink_targets: agents
                    .active()
                    .filter_map(|it| Some((it.id, shrink_target(it)?)))
                    .collect(),
            },
            safeguards: Safeguards {
                unknown: unknown.collect(),
                replication_pending: self.evidence.placement.pending.clone(),
                disputed: BTreeSet::new(),
            },
            placement: self.evidence.placement.clone(),
            accepts_data_loss: self
                .inputs
                .request
                .is_some_and(|request| request.accepts_data_loss),
            lagging: voters(&[MemberState::Behind, MemberState::Unverified]),
            stalled: voters(&[MemberState::Stalled]),
            learners: self.learners(observation),
            defragmenting,
            rebuildable: rebuildable.chain(self.stranded()).collect(),
            unfit: unfit.collect(),
            failed_joins: failed_joins
                .iter()
                .map(|(node, it)| (*node, it.count))
                .collect(),
            deadlines: hosts()
                .filter_map(|(node, it)| {
                    Some((
                        node,
                        now.checked_add(Duration::from_millis(it.deadline_in_ms?))?,
                    ))
                })
                .collect(),
            failure_domains: [by_agent(&|it| host_of(agents, it.id)), zones, datacenters],
            turn,
            handover: intent::handover(self.inputs),
        }
    }

    /// Completes a pinned placement, which is only the local server's view. A member holds nothing only if its own agent
    /// says so, because a server accepts new data without the others.
    pub(super) fn pinned_placement(&self, observation: &ClusterObservation) -> Placement<ServerId> {
        let (mut placement, members) = (self.evidence.placement.clone(), &observation.list.members);
        for group in &mut placement.groups {
            group
                .current
                .retain(|id| members.get(id).is_some_and(|it| it.is_up()));
        }
        for (id, member) in members
            .iter()
            .filter(|(id, _)| **id != self.inputs.server.me)
        {
            let known = member
                .node
                .and_then(|node| self.host(node)?.server?.all_groups());
            let is_empty = placement.groups.is_empty()
                && member
                    .node
                    .and_then(|node| self.inputs.agents.members.get(&node))
                    .is_some_and(|it| {
                        it.status.is_active() && it.founding.attestation == Attestation::Blank
                    });
            match known.filter(|_| member.is_up()) {
                Some(count) if count > placement.groups.len() && !placement.is_replicated => {
                    placement.unlisted.extend(members.keys().cloned())
                }
                None if !is_empty && !placement.groups.iter().any(|it| it.holders.contains(id)) => {
                    placement.unlisted.insert(id.clone());
                }
                Some(_) | None => {}
            }
        }
        placement
    }

    /// A holder that was removed because it lost its data must be able to join again, or its turn would never end.
    fn turn_holder(&self, observation: &ClusterObservation) -> Option<NodeId> {
        let turn = self.inputs.shared.turns.turn.as_ref()?;
        let is_released = self
            .host(turn.node)
            .and_then(|it| it.turn.as_ref())
            .is_some_and(|it| it.active.is_none() && it.waiting.is_none());
        (!is_released || observation.member_of(turn.node).is_some()).then_some(turn.node)
    }

    fn learners(&self, observation: &ClusterObservation) -> LearnerFacts {
        let Inputs {
            server,
            agents,
            now,
            ..
        } = *self.inputs;
        let is_absent =
            |it: &Member| !it.status.is_active() && now >= it.since + AGENT_RESTART_TIME;
        let nodes = observation.learners().filter_map(|(_, it)| it.node);
        let slow = observation.learners().filter(|(id, it)| {
            let stuck_since = self.progress.stuck_since(id);
            stuck_since.is_some_and(|at| now - at >= intent::catch_up_timeout(it.node, self.inputs))
        });
        LearnerFacts {
            slow: slow.map(|(id, _)| id.clone()).collect(),
            absent: nodes
                .filter(|node| agents.members.get(node).is_none_or(is_absent))
                .collect(),
            is_address_fixed: !server.abilities.can_move_learner,
            promote_themselves: server.abilities.promotes_itself(),
            is_progress_unknown: server.abilities.is_progress_unknown(),
        }
    }

    /// Returns the live agents of the members that have moved, if the server cannot change their addresses.
    fn stranded(&self) -> impl Iterator<Item = NodeId> {
        let Inputs { server, .. } = self.inputs;
        server
            .members
            .values()
            .filter(|_| !server.abilities.can_move_voter)
            .filter_map(|member| {
                let node = member.node.filter(|node| self.inputs.is_active(*node))?;
                (!member.addresses.contains(self.inputs.address_of(node)?)).then_some(node)
            })
    }

    fn repair_inputs(&self) -> RepairInputs {
        let agents = self.inputs.agents;
        let empty = agents
            .members
            .values()
            .filter(|agent| agent.founding.attestation == Attestation::Blank);
        RepairInputs {
            is_timeout_explicit: self.inputs.desired.is_timeout_explicit,
            empty_servers: empty.map(|agent| agent.id).collect(),
            terminated: self.inputs.terminated.clone(),
            unhealthy: self.inputs.unhealthy.clone(),
            in_unreachable_datacenter: datacenter::unreachable(agents)
                .values()
                .flatten()
                .map(|it| it.id)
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

    fn lack_of_space(&self, node: NodeId) -> Option<Hold> {
        let needed = self.inputs.server.data_bytes?;
        (self.host(node)?.free_bytes? < needed).then(|| Hold::NoDiskSpace {
            needed_mib: needed.div_ceil(1 << 20),
        })
    }

    fn member(&self, id: &ServerId, member: &ListedMember) -> ClusterMemberEntry {
        let announced = member.node.and_then(|node| self.inputs.address_of(node));
        let seen = match self.progress.state(id) {
            MemberState::Down | MemberState::Stalled => ObservedHealth::Down,
            MemberState::Unknown if member.is_voter => ObservedHealth::Down,
            _ if member.is_voter || self.progress.is_stable(id, self.inputs.now) => {
                ObservedHealth::CaughtUp
            }
            // A learner that cannot be checked is neither promoted nor timed out, and so holds up nothing else.
            MemberState::Unknown
            | MemberState::Current
            | MemberState::Unverified
            | MemberState::Behind => ObservedHealth::Up,
        };
        ClusterMemberEntry {
            name: member
                .node
                .and_then(|node| self.name(node))
                .unwrap_or_else(|| member.name.clone()),
            node: member.node,
            is_voter: member.is_voter,
            seen,
            has_run: member.has_run,
            address: announced
                .filter(|it| member.addresses.contains(it))
                .or(member.addresses.first())
                .cloned(),
            number: member.number,
        }
    }

    /// Returns an agent's name. The voter list still has it after a restart has emptied the gossip view.
    fn name(&self, node: NodeId) -> Option<String> {
        let gossiped = self
            .inputs
            .agents
            .members
            .get(&node)
            .map(|agent| &agent.name);
        let mut voters = self
            .inputs
            .cluster
            .voters
            .iter()
            .filter(|voter| voter.id == Some(node));
        gossiped
            .or_else(|| Some(&voters.next()?.name.as_ref()?.0))
            .map(ToString::to_string)
    }

    fn agent(&self, node: NodeId) -> Agent {
        let (gossiped, report) = (
            self.inputs.agents.members.get(&node),
            self.evidence.reports.get(&node),
        );
        let is_me = node == self.inputs.me;
        let absent = |reason| {
            if self.is_confirmed_absent(node) {
                AgentLiveness::AwayForAll(reason)
            } else {
                AgentLiveness::AwayForSome(reason)
            }
        };
        // The local server has just responded, so it has been started.
        let unreported = if is_me {
            AgentServerState::Begun
        } else {
            AgentServerState::Unknown
        };
        Agent {
            name: self.name(node).unwrap_or_else(|| node.to_string()),
            life: match gossiped.map(|agent| agent.status) {
                _ if is_me => AgentLiveness::Alive,
                Some(MemberStatus::Alive | MemberStatus::Suspect) => AgentLiveness::Alive,
                Some(MemberStatus::Failed) => absent(AbsenceReason::Failed),
                Some(MemberStatus::Left) => absent(AbsenceReason::Left),
                None => absent(AbsenceReason::Forgotten),
            },
            role: gossiped.map_or(Role::Server, |agent| agent.role),
            server: report.map_or(unreported, |report| report.server.into()),
            is_proven: self.inputs.desired.has_gossip_key && (is_me || report.is_some()),
            // A voter that is about to be terminated requests its own removal, which waits for a successor.
            is_leaving: self
                .host(node)
                .is_some_and(|it| it.deadline_in_ms.is_some())
                && !self.voters().any(|it| it == node),
            address: self.inputs.address_of(node).cloned(),
        }
    }

    fn voters(&self) -> impl Iterator<Item = NodeId> {
        self.inputs
            .server
            .members
            .values()
            .filter(|member| member.is_voter)
            .filter_map(|member| member.node)
    }

    /// Returns true if the live agents of all other voters have confirmed that `node` is down.
    fn is_confirmed_absent(&self, node: NodeId) -> bool {
        let mut others = self
            .voters()
            .filter(|it| *it != self.inputs.me && self.inputs.is_active(*it));
        others.all(|other| {
            self.evidence
                .reports
                .get(&other)
                .is_some_and(|report| report.has_away(node))
        })
    }
}
