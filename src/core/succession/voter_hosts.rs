//! Remembers where each current voter runs, so that its termination can be confirmed by agents that never met it.

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};
use serde::{Deserialize, Serialize};

use super::consensus::Voters;
use crate::{
    membership::{Member, Membership, ReservedTag},
    node::NodeId,
};

/// The hosts of the current voters, as far as they are known. An entry ends with its voter's place on the list.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, Encode, Decode)]
#[serde(transparent)]
#[cbor(transparent)]
pub struct VoterHosts(#[n(0)] BTreeMap<NodeId, Host>);

/// The values of an agent's [`ReservedTag::Instance`] and [`ReservedTag::Scope`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Encode, Decode)]
pub(super) struct Host {
    #[n(0)]
    pub(super) instance: String,
    #[n(1)]
    pub(super) scope: Option<String>,
}

impl Host {
    pub(super) fn of(member: &Member) -> Option<Self> {
        Some(Self {
            instance: ReservedTag::Instance.of(&member.tags)?.to_owned(),
            scope: ReservedTag::Scope.of(&member.tags).map(str::to_owned),
        })
    }
}

impl VoterHosts {
    /// Drops the former voters, and records what the current ones announce.
    pub(super) fn update(&mut self, voters: &Voters, membership: &Membership) {
        self.0.retain(|id, _| voters.contains(id));

        for id in voters {
            if let Some(host) = membership.members.get(id).and_then(Host::of) {
                self.0.insert(*id, host);
            }
        }
    }

    /// Adds the hosts of `voters` that only a peer knows.
    pub(super) fn complete(&mut self, voters: &Voters, theirs: Self) {
        for (id, host) in theirs.0 {
            if voters.contains(&id) {
                self.0.entry(id).or_insert(host);
            }
        }
    }

    pub(super) fn knows(&self, voter: &NodeId) -> bool {
        self.0.contains_key(voter)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&NodeId, &Host)> {
        self.0.iter()
    }
}
