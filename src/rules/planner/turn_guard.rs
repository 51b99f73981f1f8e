//! Decides whether the cluster can do without a host, and whether a host is back in service.

use chronik_core::{
    bootstrap::ServerId,
    node::NodeId,
    shared_state::{
        server_start::ServerStart,
        verdict::{MemberState, can_reconnect, host_of},
    },
    turn::{Purpose, Report},
};

use super::{
    divergence::Divergence,
    inputs::WriteCheck,
    intent,
    observation::Observer,
    restart_rule::{self, RestartDanger},
    space::{is_defragmenting, is_down},
};
use crate::admission::{ClusterMemberEntry, ClusterObservation, Scheduled, VoterCount, summarize};

/// Why a host does not get its turn now.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum Obstacle {
    #[error("the cluster would have no quorum without it, even if all other voters were up")]
    NoRedundancy,
    #[error("the cluster has too few voters to do without it")]
    TooFewVoters,
    #[error("it is the turn of {0}")]
    Taken(String),
    #[error("{0} has not come back from its turn")]
    Stopped(String),
    #[error("the cluster does not commit writes")]
    NoQuorum,
    #[error("the members are being changed")]
    ChangeDue,
    #[error("the quorum would depend on {0}, whose server or agent is not known to work")]
    VotersNeeded(String),
    #[error("the quorum would depend on {0}, whose data differs")]
    DataDiffers(String),
    #[error(
        "the quorum would depend on {0}, which could not reconnect with an expired certificate"
    )]
    CannotReconnect(String),
    #[error("too few other replicas of {0} are current")]
    ReplicasNeeded(String),
    #[error("replication is not complete: {0}")]
    ReplicationPending(String),
    #[error(transparent)]
    Restart(#[from] RestartDanger),
}

#[derive(Clone, Copy)]
pub(super) struct TurnGuard<'a> {
    pub(super) observer: Observer<'a>,
    pub(super) observation: &'a ClusterObservation,
    /// True if a membership change is made in this round, or waits only for newer evidence.
    pub(super) is_change_due: bool,
    /// The removal or replacement that is planned next.
    pub(super) next: Option<&'a Scheduled>,
    pub(super) divergence: Option<&'a Divergence<'a>>,
}

/// The voters that can be counted on during a turn.
struct RemainingVoters<'a> {
    voters: Vec<(&'a ServerId, &'a ClusterMemberEntry)>,
    /// The number of them that the cluster needs.
    quorum: usize,
}

impl RemainingVoters<'_> {
    fn has_quorum(&self) -> bool {
        self.voters.len() >= self.quorum
    }

    /// Drops the voters that do not meet `condition`. Fails with their names if the others are no quorum.
    fn require(
        &mut self,
        condition: impl Fn(&ServerId, &ClusterMemberEntry) -> bool,
    ) -> Result<(), String> {
        let dropped: Vec<_> = self
            .voters
            .extract_if(.., |(id, voter)| !condition(id, voter))
            .collect();
        if self.has_quorum() {
            return Ok(());
        }

        let names = dropped.iter().map(|(_, voter)| voter.name.as_str());
        Err(summarize(names).unwrap_or_default())
    }
}

impl TurnGuard<'_> {
    pub(super) fn report(&self, node: NodeId) -> Option<&Report> {
        self.observer.host(node)?.turn.as_ref()
    }

    pub(super) fn reports(&self) -> impl Iterator<Item = (NodeId, &Report)> {
        self.observation
            .agents
            .keys()
            .filter_map(|node| Some((*node, self.report(*node)?)))
    }

    pub(super) fn start(&self, member: &ClusterMemberEntry) -> Option<&ServerStart> {
        self.observer.host(member.node?)?.start.as_deref()
    }

    pub(super) fn name(&self, node: NodeId) -> String {
        self.observation
            .agents
            .get(&node)
            .map_or_else(|| node.to_string(), |agent| agent.name.clone())
    }

    pub(super) fn leads(&self, node: NodeId) -> bool {
        let leader = self.observer.inputs.server.leader.as_ref();
        self.observation
            .member_of(node)
            .is_some_and(|(id, _)| Some(id) == leader)
    }

    /// Checks that the cluster can do without `node` during a turn for `purpose`. Returns the working voters that
    /// remain, each with its agent, or else the first obstacle. A voter is relied on only if `counts` is true for its
    /// agent.
    pub(super) fn check(
        &self,
        node: NodeId,
        purpose: Purpose,
        counts: impl Fn(NodeId) -> bool,
    ) -> Result<Vec<(&ServerId, NodeId)>, Obstacle> {
        let Observer {
            inputs, evidence, ..
        } = self.observer;
        let stops = |member: &ClusterMemberEntry| self.stops_in_turn(member, node, purpose);

        let voters = self.observation.voters().count();
        let mut remaining = RemainingVoters {
            voters: self
                .observation
                .voters()
                .filter(|(_, voter)| !stops(voter))
                .collect(),
            quorum: voters / 2 + 1,
        };
        // Even with all other voters up, there would be no quorum. Waiting helps only if the cluster is meant to grow.
        if !remaining.has_quorum() {
            // The intended size is `--voters` or, without that flag, the size that the history records.
            let limit = inputs.desired.voters.map(VoterCount::get);
            let desired = limit.or(intent::recorded_size(inputs));
            if desired.is_some_and(|desired| desired > voters) {
                return Err(Obstacle::TooFewVoters);
            }
            return Err(Obstacle::NoRedundancy);
        }

        self.check_other_turns(node, purpose)?;
        // Refused writes are no obstacle, so that a full database can be defragmented.
        if !inputs.has_leader() || evidence.writes == WriteCheck::TimedOut {
            return Err(Obstacle::NoQuorum);
        }

        if purpose == Purpose::Defragment && self.may_pause_quorum(node) {
            remaining.quorum -= 1;
        }

        // Each condition rules out more voters, and those that are left must still form a quorum.
        remaining
            .require(|_, voter| {
                voter
                    .node
                    .is_none_or(|agent| can_reconnect(inputs.agents, agent))
            })
            .map_err(Obstacle::CannotReconnect)?;
        remaining
            .require(|id, voter| {
                let stays = voter
                    .node
                    .is_some_and(|agent| counts(agent) && self.keeps_running(agent));
                self.works(id, voter) && stays
            })
            .map_err(Obstacle::VotersNeeded)?;
        // A voter with doubtful data could become the leader, and overwrite the returning host's data with a snapshot.
        remaining
            .require(|id, _| {
                !self
                    .divergence
                    .is_some_and(|divergence| divergence.is_in_doubt(id))
            })
            .map_err(Obstacle::DataDiffers)?;

        let working: Vec<_> = remaining
            .voters
            .into_iter()
            .filter_map(|(id, voter)| Some((id, voter.node?)))
            .collect();
        let members = &self.observation.list.members;
        self.check_replicas(|id| members.get(id).is_some_and(stops), &working)?;
        if evidence.placement.is_pinned {
            let others = members.values().filter(|member| !stops(member));
            restart_rule::check_election(others.map(|member| {
                let is_settling = self.start(member).is_some_and(|start| start.is_settling);
                (member.name.as_str(), is_settling)
            }))?;
        }

        // Membership changes come first. A spare that is about to replace another host's member would delay that repair
        // if it restarted.
        if self.is_change_due || self.is_next_successor(node) {
            return Err(Obstacle::ChangeDue);
        }
        Ok(working)
    }

    /// Returns true if the full database of `node` stops all writes while a voter is down. Waiting for that voter would
    /// prolong the outage, whereas the pause only delays reads.
    fn may_pause_quorum(&self, node: NodeId) -> bool {
        let refuses_writes = matches!(self.observer.evidence.writes, WriteCheck::Refused { .. });
        let is_full = self
            .observer
            .host(node)
            .is_some_and(|host| host.has_room == Some(false));

        refuses_writes
            && is_full
            && self
                .observation
                .voters()
                .any(|(id, _)| is_down(id, self.observer))
    }

    /// Returns true if `member` may stop during the turn of `holder`. A restart may stop every server on its host.
    fn stops_in_turn(&self, member: &ClusterMemberEntry, holder: NodeId, purpose: Purpose) -> bool {
        let Some(node) = member.node else {
            return false;
        };
        if node == holder {
            return true;
        }
        if purpose != Purpose::Restart {
            return false;
        }

        let agents = self.observer.inputs.agents;
        let holders_host = host_of(agents, holder);
        holders_host.is_some() && host_of(agents, node) == holders_host
    }

    /// Returns true if an agent has reported, and its host is neither defragmenting nor about to be terminated.
    fn keeps_running(&self, node: NodeId) -> bool {
        let agent = self.observer.inputs.agents.members.get(&node);
        let host = self.observer.host(node);
        !agent.is_some_and(is_defragmenting)
            && host.is_some_and(|host| host.deadline_in_ms.is_none())
    }

    /// Returns true if the next planned change replaces another host's member with this agent's server.
    fn is_next_successor(&self, node: NodeId) -> bool {
        let Some(Scheduled { candidate, .. }) = self.next else {
            return false;
        };

        let name = self.name(node);
        let replaces_itself = candidate
            .removes
            .as_ref()
            .is_some_and(|(member, _)| member.name == name);
        candidate.replacement == Some(name) && !replaces_itself
    }

    /// Returns true if the member and all its replicas are current.
    pub(super) fn has_caught_up(&self, id: &ServerId, member: &ClusterMemberEntry) -> bool {
        let mut groups = self.observer.evidence.placement.groups.iter();
        self.works(id, member)
            && groups.all(|group| !group.holders.contains(id) || group.current.contains(id))
    }

    /// Returns the applied index of a host's server, which may be unknown, if the server has answered its last poll.
    pub(super) fn applied(&self, node: NodeId) -> Option<Option<u64>> {
        let inputs = self.observer.inputs;
        if node == inputs.me {
            return Some(inputs.server.index);
        }

        let server = self.observer.host(node)?.server?;
        Some(server.applied)
    }

    /// Returns true if the member is current, and its agent reports that the server has answered its last poll.
    pub(super) fn works(&self, id: &ServerId, member: &ClusterMemberEntry) -> bool {
        member.node.is_some_and(|node| self.applied(node).is_some())
            && self.observer.progress.state(id) == MemberState::Current
    }

    /// Checks that no other host has a turn or is overdue from one, and that every voter's agent knows about turns.
    fn check_other_turns(&self, node: NodeId, purpose: Purpose) -> Result<(), Obstacle> {
        let ledger = &self.observer.inputs.shared.turns;

        // `active` means that a host holds a granted turn, by its own report. The ledger may not show that turn.
        for (other, report) in self.reports() {
            if other != node && report.active.is_some() {
                return Err(Obstacle::Taken(self.name(other)));
            }
        }
        if let Some(holder) = ledger.holder()
            && holder != node
        {
            return Err(Obstacle::Taken(self.name(holder)));
        }

        // A host that has not come back stops further restarts, but not defragmentations.
        if purpose == Purpose::Restart
            && let Some(overdue) = ledger.unfinished.iter().find(|turn| turn.node != node)
        {
            return Err(Obstacle::Stopped(overdue.name.clone()));
        }
        Ok(())
    }

    /// Checks that every replica group keeps its quorum among the `working` voters, and that replication is complete.
    /// `stops` tells whether a member may stop during the turn.
    ///
    /// A group is ignored if the turn stops none of its holders. It is also ignored if its other holders could not form
    /// a quorum even if all were current, because no wait would help it. For a pinned placement,
    /// [`restart_rule`] says which groups must be complete.
    fn check_replicas(
        &self,
        stops: impl Fn(&ServerId) -> bool,
        working: &[(&ServerId, NodeId)],
    ) -> Result<(), Obstacle> {
        let placement = &self.observer.evidence.placement;

        let mut endangered = Vec::new();
        for group in &placement.groups {
            // A group without replicas has no quorum to keep.
            let Some(quorum) = group.quorum() else {
                continue;
            };
            if placement.is_pinned && restart_rule::is_served_without(group, &stops) {
                continue;
            }

            let assigned = group.holders.iter().filter(|id| !stops(id)).count();
            let current = working
                .iter()
                .filter(|(id, _)| group.current.contains(*id))
                .count();
            let loses_holder = assigned < group.holders.len();
            if loses_holder && current < quorum && assigned >= quorum {
                endangered.push(group.name.as_str());
            }
        }
        if let Some(names) = summarize(endangered.into_iter()) {
            return Err(Obstacle::ReplicasNeeded(names));
        }

        // While a voter is down, replication may never complete. It is then awaited only if the groups above may not be
        // all the data of the working voters.
        let are_all_up = self.observation.voters().all(|(_, voter)| voter.is_up());
        let may_have_unlisted_data = working
            .iter()
            .any(|(id, _)| placement.unlisted.contains(*id));
        if let Some(detail) = &placement.pending
            && (are_all_up || may_have_unlisted_data)
        {
            if placement.is_pinned && placement.unlisted.is_empty() {
                return Ok(restart_rule::check_groups(&placement.groups, stops)?);
            }
            return Err(Obstacle::ReplicationPending(detail.clone()));
        }
        Ok(())
    }
}
