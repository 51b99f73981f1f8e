//! Announces in a reserved gossip tag that this agent wants fewer voters. The leader's agent removes a running voter
//! only if all voters' agents do, so neither a half-finished rollout nor an older agent can shrink the cluster.

use std::collections::BTreeMap;

use crate::{
    admission::VoterCount,
    membership::Membership,
    node::{NodeId, TagKey},
};

/// The key of the reserved tag. Its value is the agent's `--voters`.
pub(crate) const TAG: &str = "chronik.voters";

/// Decides whether this agent asks for the cluster to shrink.
#[derive(Debug, Default)]
pub(super) struct ShrinkRequest {
    /// The current `--voters`, if the cluster has been within it. Voters added after that were added on purpose.
    met: Option<VoterCount>,
}

impl ShrinkRequest {
    /// Returns the number of voters to ask for, given the current `--voters` and the current number of voters.
    pub(super) fn update(&mut self, target: Option<VoterCount>, voters: usize) -> Option<usize> {
        self.met = target.filter(|target| self.met == Some(*target) || voters <= target.get());
        target.filter(|_| self.met.is_none()).map(VoterCount::get)
    }
}

/// Returns the number of voters that each live agent asks for.
pub(super) fn requests(membership: &Membership) -> BTreeMap<NodeId, usize> {
    let key = tag_key();
    membership.active().filter_map(|member| Some((member.id, member.tags.get(&key)?.parse().ok()?))).collect()
}

fn tag_key() -> TagKey {
    TAG.parse().expect("the reserved key is a valid tag key")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lower_target_is_requested_until_met_and_voters_added_on_purpose_stay() {
        let mut request = ShrinkRequest::default();
        let mut update = |target: u16, voters| request.update(target.try_into().ok(), voters);
        assert_eq!([update(5, 5), update(3, 5), update(3, 4), update(3, 3)], [None, Some(3), Some(3), None]);
        assert_eq!([update(3, 4), update(1, 4), update(0, 4), update(3, 4)], [None, Some(1), None, Some(3)]);
    }
}
