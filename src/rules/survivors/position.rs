//! Works out what an agent announces about its server's data while that server is not serving the cluster.

use std::collections::BTreeSet;

use chronik_core::{
    bootstrap::{Attestation, Cluster, Reason},
    machine::Machine,
    membership::{Member, Membership, ReservedTag},
    node::NodeId,
};
use serde::{Deserialize, Serialize};

use crate::launch::ObstacleKind;

/// The state of a server's data. A server that follows the cluster's leader has none, so writes cause no gossip.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Position {
    /// The last committed index. Later entries may be a deposed leader's, so they do not rank the copies.
    Committed(u64),
    /// Neither the server nor `exec` has reported an index since the server last had a leader.
    Unread,
    Unmounted,
    /// The agent cannot poll the server.
    Unchecked,
    /// The data is missing, unreadable or another cluster's.
    NoData,
    /// A recovery has continued without this server.
    Dropped,
    /// The same, and its data may have acknowledged writes that the kept server never saw. It is not moved aside.
    Diverged,
    /// The same, and it still has a leader.
    SecondCluster,
}

/// What an agent knows about its own server.
#[derive(Debug, Clone, Copy)]
pub struct LocalServer<'a> {
    /// False if the last poll showed neither that the server runs nor that it is down.
    pub is_checked: bool,
    pub has_leader: bool,
    /// The leader's agent, if known.
    pub leader: Option<NodeId>,
    pub committed: Option<u64>,
    pub obstacle: Option<ObstacleKind>,
    pub outlived: &'a Outlived,
}

impl Position {
    const NAMES: [(Self, &str); 7] = [
        (Self::Unread, "unread"),
        (Self::Unmounted, "unmounted"),
        (Self::Unchecked, "unchecked"),
        (Self::NoData, "no_data"),
        (Self::Dropped, "dropped"),
        (Self::Diverged, "diverged"),
        (Self::SecondCluster, "second_cluster"),
    ];

    /// Returns the position that a member announces. A value of a later release counts as unread.
    pub fn of(member: &Member) -> Option<Self> {
        let value = ReservedTag::Position.of(&member.tags)?;
        if let Ok(index) = value.parse() {
            return Some(Self::Committed(index));
        }

        let named = Self::NAMES.iter().find(|(_, name)| *name == value);
        Some(named.map_or(Self::Unread, |(position, _)| *position))
    }

    /// Returns the value of the tag.
    pub fn encode(self) -> String {
        match Self::NAMES.iter().find(|(position, _)| *position == self) {
            Some((_, name)) => (*name).to_owned(),
            None => self.index().unwrap_or_default().to_string(),
        }
    }

    pub fn index(self) -> Option<u64> {
        if let Self::Committed(index) = self {
            Some(index)
        } else {
            None
        }
    }

    /// Returns true if the data may have acknowledged writes that the recovered cluster lacks.
    pub fn has_diverged(self) -> bool {
        matches!(self, Self::Diverged | Self::SecondCluster)
    }

    /// Returns the position that this agent announces for its server. Returns `None` if there is no established
    /// cluster, if the server follows that cluster's leader, or if the server is empty and not a voter.
    pub fn own(machine: &Machine, server: LocalServer<'_>) -> Option<Self> {
        let status = machine.bootstrap_status();
        let cluster = status
            .cluster
            .as_ref()
            .filter(|cluster| cluster.established)?;
        // If a recovery has taken the local server's vote, this holds the agent of the server that was kept, and
        // whether the local server last listed that server as a voter.
        let dropped = machine.dropped_by_recovery();

        // A server with a leader has a position only if it runs in a second cluster: a recovery has dropped it, and its
        // leader is not known to be a voter of the recovered cluster.
        if server.has_leader {
            let follows_voter = server
                .leader
                .is_some_and(|leader| cluster.has_voter(leader));
            let is_second_cluster = dropped.is_some() && !follows_voter;
            return is_second_cluster.then_some(Self::SecondCluster);
        }

        let is_empty = machine.gossip().own_metadata().bootstrap.attestation == Attestation::Empty;
        if is_empty && !cluster.has_voter(machine.me().id) {
            return None;
        }

        // A dropped server is announced as `Dropped` or `Diverged` only until the bootstrap decision lets it start
        // again.
        let may_start = status.decision.group().is_some();
        if let Some((kept, was_peer)) = dropped
            && !may_start
        {
            // The result is `Diverged` if this server's last voter list lacked `kept`, with or without a leader, or if
            // it had a leader while `kept` was out of contact. Its data may then have writes that `kept` never saw.
            return Some(server.outlived.after_recovery(kept, was_peer));
        }

        if !server.is_checked {
            return Some(Self::Unchecked);
        }
        if server.obstacle == Some(ObstacleKind::VolumeMissing) {
            return Some(Self::Unmounted);
        }

        let is_unreadable = server.obstacle == Some(ObstacleKind::DataUnreadable);
        let is_foreign = matches!(
            status.decision.reasons(),
            [Reason::ServerDisagrees { .. } | Reason::ClusterGivenUp { .. }]
        );
        if is_empty || is_unreadable || is_foreign {
            return Some(Self::NoData);
        }
        Some(server.committed.map_or(Self::Unread, Self::Committed))
    }
}

/// The voters that were out of contact while the local server had a leader. Any of them may have been made the only voter
/// in that time. The set must survive restarts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outlived(BTreeSet<NodeId>);

impl Outlived {
    /// Updates the set. Call this while the server of the agent `me` has a leader. A voter is added when its agent is
    /// not active, and removed once that agent is active again and has the same replicated bootstrap state as `me`. In
    /// a second cluster, all voters are added. Otherwise the set stays as it is unless `me` is a voter.
    pub fn observe(&mut self, me: &Member, cluster: &Cluster, membership: &Membership) {
        let voters = cluster.voters.iter().filter_map(|voter| voter.id);
        // A server in a second cluster can accept writes that none of the recovered cluster's voters sees.
        if Position::of(me) == Some(Position::SecondCluster) {
            self.0.extend(voters);
            return;
        }
        if !cluster.has_voter(me.id) {
            return;
        }

        let mut outlived = BTreeSet::new();
        for id in voters {
            let agent = membership.members.get(&id);
            let is_outlived = match agent.filter(|agent| agent.status.is_active()) {
                None => true,
                // Contact returns before the news of a recovery arrives, so the replicated state must match too.
                Some(agent) => {
                    self.0.contains(&id)
                        && agent.bootstrap.replicated_state != me.bootstrap.replicated_state
                }
            };
            if is_outlived {
                outlived.insert(id);
            }
        }
        self.0 = outlived;
    }

    /// `was_peer` is true if the local server last listed `kept` as a voter.
    pub(super) fn after_recovery(&self, kept: NodeId, was_peer: bool) -> Position {
        if was_peer && !self.0.contains(&kept) {
            Position::Dropped
        } else {
            Position::Diverged
        }
    }
}
