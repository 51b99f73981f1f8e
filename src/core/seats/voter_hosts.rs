//! Remembers where each current voter runs, so that its termination can be confirmed although gossip does not name its
//! instance: after a restart of all agents, or after its own while the cloud no longer listed it.

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};
use serde::{Deserialize, Serialize};

use super::{
    evidence::{Departure, Host},
    notes::Notes,
    voter_list::Voters,
};
use crate::{
    membership::{MemberStatus, Membership},
    node::NodeId,
};

/// Stands in for the instance of a host that was too new to be listed.
const NOT_YET_LISTED: &str = "not-yet-listed";

/// The hosts of the current voters, as far as they are known. An entry ends with its voter's place on the list.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, Encode, Decode)]
#[serde(transparent)]
#[cbor(transparent)]
pub struct VoterHosts(#[n(0)] BTreeMap<NodeId, Host>);

impl VoterHosts {
    /// Drops the former voters, and records what the current ones announce.
    pub(super) fn update(&mut self, voters: &Voters, membership: &Membership) {
        self.0.retain(|id, _| voters.contains(id));

        for id in voters {
            let Some(member) = membership.members.get(id) else {
                continue;
            };

            let is_alive = member.status == MemberStatus::Alive;
            let stored = self.host_of(id).cloned();
            let evidence = |instance: &str| Departure::of_instance(instance, membership);

            if let Some(host) = Host::to_store(Host::of(member), stored, is_alive, evidence) {
                self.0.insert(*id, host);
            } else if Notes::of(member).awaits_listing {
                let unlisted = Host {
                    instance: NOT_YET_LISTED.to_owned(),
                    scope: None,
                };
                self.0.insert(*id, unlisted);
            } else if member.status.is_active() {
                self.0.remove(id);
            }
        }
    }

    /// Adds the hosts of `voters` that only a peer knows.
    pub(super) fn complete(&mut self, voters: &Voters, theirs: Self) {
        for (id, host) in theirs.0 {
            if voters.contains(&id) && self.instance_of(&id).is_none() {
                self.0.insert(id, host);
            }
        }
    }

    /// Returns the host that the node announces, or else the one on which it last ran as a voter.
    pub fn last_host(&self, id: NodeId, membership: &Membership) -> Option<Host> {
        let announced = membership.members.get(&id).and_then(Host::of);
        announced.or_else(|| self.host_of(&id).cloned())
    }

    /// Returns the voters whose hosts are known.
    pub fn voters(&self) -> impl Iterator<Item = NodeId> {
        let ids = self.0.keys().copied();
        ids.filter(|id| self.host_of(id).is_some())
    }

    /// Returns true if such a voter is down.
    pub fn has_missing_voter(&self, membership: &Membership) -> bool {
        self.voters().any(|id| {
            let member = membership.members.get(&id);
            member.is_none_or(|member| !member.status.is_active())
        })
    }

    /// Returns the stored host of `voter`.
    pub fn host_of(&self, voter: &NodeId) -> Option<&Host> {
        let host = self.0.get(voter)?;
        (host.instance != NOT_YET_LISTED).then_some(host)
    }

    pub(super) fn instance_of(&self, voter: &NodeId) -> Option<&str> {
        Some(&self.host_of(voter)?.instance)
    }

    pub(super) fn instances(&self) -> Vec<String> {
        let known = self.0.keys().filter_map(|voter| self.instance_of(voter));
        known.map(str::to_owned).collect()
    }

    /// Returns the voters whose hosts were too new to be listed when they were last seen.
    pub(super) fn not_yet_listed(&self) -> impl Iterator<Item = &NodeId> {
        self.0
            .keys()
            .filter(|voter| self.instance_of(voter).is_none())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&NodeId, &Host)> {
        self.0.iter()
    }
}
