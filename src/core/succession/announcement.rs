//! Encodes the succession's reserved tags: an agent's readiness, and a voter list as `CLUSTER_ID:INDEX:ID,ID,…`.

use super::consensus::VoterList;
use crate::{
    bootstrap::ClusterId,
    membership::{Member, ReservedTag},
    node::NodeId,
};

/// What an agent that replaces voters says about itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Readiness {
    /// It takes a vote if one is free.
    Ready,
    /// It wants to hand its vote over, and takes none.
    Stopping,
}

impl Readiness {
    pub(super) fn of(member: &Member) -> Option<Self> {
        let word = ReservedTag::Successor.of(&member.tags)?;
        [Self::Ready, Self::Stopping]
            .into_iter()
            .find(|readiness| readiness.word() == word)
    }

    pub(super) fn word(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Stopping => "stopping",
        }
    }
}

pub(super) fn encode(cluster_id: ClusterId, list: &VoterList) -> String {
    let voters: Vec<_> = list.voters.iter().map(ToString::to_string).collect();
    format!("{cluster_id}:{}:{}", list.index, voters.join(","))
}

/// Returns the list of this cluster that `member` announces.
pub(super) fn list_of(member: &Member, cluster_id: ClusterId) -> Option<VoterList> {
    let (announced, list) = decode(ReservedTag::Succession.of(&member.tags)?)?;
    (announced == cluster_id).then_some(list)
}

/// Returns the index of the list that `member` announces, without parsing its voters.
pub(super) fn index_of(member: &Member) -> Option<u64> {
    let value = ReservedTag::Succession.of(&member.tags)?;
    value.split(':').nth(1)?.parse().ok()
}

/// Returns the cluster and the voters in a value of [`ReservedTag::Succession`].
pub fn announced_voters(value: &str) -> Option<(ClusterId, Vec<NodeId>)> {
    let (cluster_id, list) = decode(value)?;
    Some((cluster_id, list.voters.iter().copied().collect()))
}

fn decode(value: &str) -> Option<(ClusterId, VoterList)> {
    let (cluster, rest) = value.split_once(':')?;
    let (index, voters) = rest.split_once(':')?;

    let index = index.parse().ok()?;
    let voters = voters
        .split(',')
        .map(|id| id.parse().ok())
        .collect::<Option<_>>()?;
    Some((cluster.parse().ok()?, VoterList { index, voters }))
}
