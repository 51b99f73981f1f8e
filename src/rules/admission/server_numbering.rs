//! Assigns ordinals to servers that need small integer ids. An ordinal is never reused, except in a
//! [takeover](super::pinned).
//!
//! Bootstrap assigns 1…N. To add a server later, the leader's agent queries a majority of the current voters' agents,
//! and takes the next ordinal above all those in their reports, their ordinal files and the member list. A removal
//! waits until a majority of the remaining voters has persisted the highest ordinal, so that any later majority knows
//! it.
//!
//! Both changes are conditional on the configuration version. A server without versions must reject an ordinal that is
//! in use. Even then, an ordinal can be reused by an agent that was paused across two changes, or after a manual
//! removal.

use std::collections::BTreeMap;

use chronik_core::{bootstrap::ServerId, node::NodeId};

use super::{
    majority::majority,
    member_list::{ClusterMemberEntry, ClusterMemberList},
    wait_reason::MembershipWaitReason,
};

/// The highest ordinal (integer member id, such as ZooKeeper's `myid`) that each agent has stored on disk. The leader's
/// agent collects these values so that it never assigns an ordinal twice. They must be collected after reading the
/// member list, and used for one membership change only.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PersistedOrdinals {
    /// Highest ordinal (integer member id) that each agent, including the local one, has **persisted** in its reports
    /// or its ordinal file.
    pub on_disk: BTreeMap<NodeId, u16>,
}

impl PersistedOrdinals {
    /// Returns the highest ordinal (integer member id) in the member list or in any agent's response.
    pub fn highest(&self, list: &ClusterMemberList) -> u16 {
        let listed = list.members.values().filter_map(|member| member.number);
        listed
            .chain(self.on_disk.values().copied())
            .max()
            .unwrap_or(0)
    }

    /// Returns the ordinal (integer member id) for the next joining server.
    ///
    /// # Errors
    /// Fails if fewer than a majority of the voters' agents responded, or if the ordinals are exhausted.
    pub fn next(&self, list: &ClusterMemberList) -> Result<u16, MembershipWaitReason> {
        self.check_majority_responded(list)?;
        self.highest(list)
            .checked_add(1)
            .ok_or(MembershipWaitReason::NumbersSpent)
    }

    /// Checks that a member can be removed without the cluster forgetting the highest assigned ordinal (integer member
    /// id).
    ///
    /// # Errors
    /// Fails if fewer than a majority of the voters' agents responded, or if fewer than a majority of the remaining
    /// voters have persisted the highest ordinal. In the second case the error names the agents that lack it.
    pub fn may_remove(
        &self,
        list: &ClusterMemberList,
        removed: &ServerId,
    ) -> Result<(), MembershipWaitReason> {
        self.check_majority_responded(list)?;
        let highest = self.highest(list);

        let remaining_voters = list
            .members
            .iter()
            .filter(|(id, member)| member.is_voter && *id != removed);
        let (persisted, lacking): (Vec<_>, Vec<_>) =
            remaining_voters.map(|(_, voter)| voter).partition(|voter| {
                self.reported_by(voter)
                    .is_some_and(|on_disk| on_disk >= highest)
            });

        let need = majority(persisted.len() + lacking.len());
        if persisted.len() >= need {
            return Ok(());
        }
        Err(MembershipWaitReason::NumberNotKept {
            number: highest,
            have: persisted.len(),
            need,
            without: lacking.iter().filter_map(|voter| voter.node).collect(),
        })
    }

    /// Checks that a majority of the voters' agents responded, which guarantees that one of them knows the highest
    /// assigned ordinal (integer member id).
    fn check_majority_responded(
        &self,
        list: &ClusterMemberList,
    ) -> Result<(), MembershipWaitReason> {
        let voters: Vec<_> = list
            .members
            .values()
            .filter(|member| member.is_voter)
            .collect();
        let answered = voters
            .iter()
            .filter(|voter| self.reported_by(voter).is_some())
            .count();

        let need = majority(voters.len());
        if answered >= need {
            Ok(())
        } else {
            Err(MembershipWaitReason::NumberUnknown { answered, need })
        }
    }

    fn reported_by(&self, voter: &ClusterMemberEntry) -> Option<u16> {
        self.on_disk.get(&voter.node?).copied()
    }
}
