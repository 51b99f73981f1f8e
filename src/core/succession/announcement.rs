//! Encodes a voter list as the value of a reserved tag, `CLUSTER_ID:INDEX:ID,ID,…`.

use super::consensus::VoterList;
use crate::{
    bootstrap::ClusterId,
    membership::{Member, ReservedTag},
};

pub(super) fn encode(cluster_id: ClusterId, list: &VoterList) -> String {
    let voters: Vec<_> = list.voters.iter().map(ToString::to_string).collect();
    format!("{cluster_id}:{}:{}", list.index, voters.join(","))
}

/// Returns the list of this cluster that `member` announces, if its index is above `known_index`.
pub(super) fn later_list(
    member: &Member,
    cluster_id: ClusterId,
    known_index: u64,
) -> Option<VoterList> {
    let (cluster, rest) = ReservedTag::Succession.of(&member.tags)?.split_once(':')?;
    let (index, voters) = rest.split_once(':')?;

    let index: u64 = index.parse().ok()?;
    if index <= known_index || cluster.parse().ok() != Some(cluster_id) {
        return None;
    }

    let voters = voters
        .split(',')
        .map(|id| id.parse().ok())
        .collect::<Option<_>>()?;
    Some(VoterList { index, voters })
}
