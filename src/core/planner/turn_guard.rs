//! Decides whether the cluster can do without a host, and whether a host is back in service.

use super::{
    divergence::Divergence, inputs::WriteCheck, intent, observation::Observer,
    space::is_defragmenting,
};
use crate::{
    admission::{
        ClusterMemberEntry, ClusterObservation, ReplicaGroup, Scheduled, VoterCount, summarize,
    },
    bootstrap::ServerId,
    node::NodeId,
    shared_state::verdict::{MemberState, can_reconnect, host_of},
    turn::{Purpose, Report},
};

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
    #[error("the agent of {0} does not support turns and must be upgraded")]
    OldAgent(String),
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
}

#[derive(Clone, Copy)]
pub(super) struct TurnGuard<'a> {
    pub(super) observer: Observer<'a>,
    pub(super) observation: &'a ClusterObservation,
    pub(super) is_change_due: bool,
    /// The removal or replacement that is planned next.
    pub(super) next: Option<&'a Scheduled>,
    pub(super) divergence: Option<&'a Divergence<'a>>,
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

    /// Returns the voters that keep the cluster running without `node`. Only hosts for which `counts` holds count.
    pub(super) fn check(
        &self,
        node: NodeId,
        purpose: Purpose,
        counts: impl Fn(NodeId) -> bool,
    ) -> Result<Vec<(&ServerId, NodeId)>, Obstacle> {
        let Observer {
            inputs, evidence, ..
        } = self.observer;
        let host = host_of(inputs.agents, node).filter(|_| purpose == Purpose::Restart);
        let stops = |member: &ClusterMemberEntry| {
            member.node.is_some_and(|it| {
                it == node || host.is_some() && host_of(inputs.agents, it) == host
            })
        };
        let voters = self.observation.voters().count();
        let others: Vec<_> = self
            .observation
            .voters()
            .filter(|(_, it)| !stops(it))
            .collect();
        if others.len() <= voters / 2 {
            let desired = inputs
                .desired
                .voters
                .map(VoterCount::get)
                .or(intent::recorded_size(inputs));
            return Err(if desired > Some(voters) {
                Obstacle::TooFewVoters
            } else {
                Obstacle::NoRedundancy
            });
        }
        self.check_other_turns(node, purpose)?;
        if !inputs.has_leader() || evidence.writes == WriteCheck::TimedOut {
            return Err(Obstacle::NoQuorum);
        }
        let stays = |node| {
            counts(node)
                && !inputs
                    .agents
                    .members
                    .get(&node)
                    .is_some_and(is_defragmenting)
                && self
                    .observer
                    .host(node)
                    .is_some_and(|it| it.deadline_in_ms.is_none())
        };
        let mut working = others;
        let mut require = |holds: &dyn Fn(&ServerId, &ClusterMemberEntry) -> bool| {
            let failing = Vec::from_iter(working.extract_if(.., |(id, it)| !holds(id, it)));
            let names =
                || summarize(failing.iter().map(|(_, it)| it.name.as_str())).unwrap_or_default();
            if working.len() > voters / 2 {
                Ok(())
            } else {
                Err(names())
            }
        };
        require(&|_, it| {
            it.node
                .is_none_or(|node| can_reconnect(inputs.agents, node))
        })
        .map_err(Obstacle::CannotReconnect)?;
        require(&|id, it| self.works(id, it) && it.node.is_some_and(stays))
            .map_err(Obstacle::VotersNeeded)?;
        // As the leader, such a voter could overwrite the returning host's data with a snapshot.
        require(&|id, _| !self.divergence.is_some_and(|it| it.is_in_doubt(id)))
            .map_err(Obstacle::DataDiffers)?;
        let working: Vec<_> = working
            .into_iter()
            .filter_map(|(id, it)| Some((id, it.node?)))
            .collect();
        self.check_replicas(
            |id| self.observation.list.members.get(id).is_some_and(stops),
            &working,
        )?;
        // A spare that restarts would delay the repair of another host.
        let is_successor = self.next.is_some_and(|Scheduled { candidate, .. }| {
            let removed = candidate
                .removes
                .as_ref()
                .map(|(member, _)| member.name.clone());
            candidate.replacement == Some(self.name(node)) && removed != candidate.replacement
        });
        if self.is_change_due || is_successor {
            Err(Obstacle::ChangeDue)
        } else {
            Ok(working)
        }
    }

    /// Returns true if the member and all its replicas are current.
    pub(super) fn has_caught_up(&self, id: &ServerId, member: &ClusterMemberEntry) -> bool {
        let mut groups = self.observer.evidence.placement.groups.iter();
        self.works(id, member)
            && groups.all(|it| !it.holders.contains(id) || it.current.contains(id))
    }

    /// Returns the applied index of a host's server, which may be unknown, if the server has answered its last poll.
    pub(super) fn applied(&self, node: NodeId) -> Option<Option<u64>> {
        let inputs = self.observer.inputs;
        Some(if node == inputs.me {
            inputs.server.index
        } else {
            self.observer.host(node)?.server?.applied
        })
    }

    fn works(&self, id: &ServerId, member: &ClusterMemberEntry) -> bool {
        member.node.is_some_and(|node| self.applied(node).is_some())
            && self.observer.progress.state(id) == MemberState::Current
    }

    fn check_other_turns(&self, node: NodeId, purpose: Purpose) -> Result<(), Obstacle> {
        let Observer {
            inputs, evidence, ..
        } = self.observer;
        let ledger = &inputs.shared.turns;
        let active = self
            .reports()
            .filter(|(_, it)| it.active.is_some())
            .map(|(node, _)| node);
        if let Some(other) = active.chain(ledger.holder()).find(|it| *it != node) {
            return Err(Obstacle::Taken(self.name(other)));
        }
        if let Some(turn) = ledger
            .unfinished
            .iter()
            .find(|it| it.node != node && purpose == Purpose::Restart)
        {
            return Err(Obstacle::Stopped(turn.name.clone()));
        }
        // As the next leader's agent, it would replace the host in the middle of its turn.
        let is_old = |node| {
            let has_polled = evidence
                .reports
                .get(&node)
                .is_some_and(|it| it.applied.is_some())
                || self
                    .observer
                    .host(node)
                    .is_some_and(|it| it.server.is_some());
            has_polled && self.report(node).is_none()
        };
        let old = self
            .observation
            .voters()
            .find(|(_, it)| it.node.is_some_and(is_old));
        old.map_or(Ok(()), |(_, it)| Err(Obstacle::OldAgent(it.name.clone())))
    }

    /// A group that tolerates no loss even when it is complete does not count, because no wait would help it.
    fn check_replicas(
        &self,
        stops: impl Fn(&ServerId) -> bool,
        working: &[(&ServerId, NodeId)],
    ) -> Result<(), Obstacle> {
        let placement = &self.observer.evidence.placement;
        let is_endangered = |group: &&ReplicaGroup<ServerId>| {
            let current = working
                .iter()
                .filter(|(id, _)| group.current.contains(*id))
                .count();
            let assigned = group.holders.iter().filter(|id| !stops(id)).count();
            group.holders.iter().any(&stops)
                && group
                    .quorum()
                    .is_some_and(|it| current < it && it <= assigned)
        };
        if let Some(names) = summarize(
            placement
                .groups
                .iter()
                .filter(is_endangered)
                .map(|it| it.name.as_str()),
        ) {
            return Err(Obstacle::ReplicasNeeded(names));
        }
        let can_finish = self.observation.voters().all(|(_, it)| it.is_up())
            || working
                .iter()
                .any(|(id, _)| placement.unlisted.contains(*id));
        placement
            .pending
            .clone()
            .filter(|_| can_finish)
            .map_or(Ok(()), |it| Err(Obstacle::ReplicationPending(it)))
    }
}
