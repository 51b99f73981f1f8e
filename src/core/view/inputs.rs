//! Defines what the view is derived from, apart from its own probes.

use std::{collections::BTreeSet, fmt, sync::Arc, time::Instant};

use crate::{
    discovery::ProviderSeeds,
    gossip::{Peer, Silence},
    membership::{Member, Membership},
    node::NodeId,
};

pub struct ViewInputs<'a> {
    pub me: &'a Peer,
    pub membership: &'a Membership,
    /// False if the other agents do not offer this host.
    pub is_trusted: bool,
    /// True once this agent has heard from another.
    pub has_joined: bool,
    /// True if gossip may be outdated, as after a pause or without any message.
    pub is_stale: bool,
    pub last_silence: Option<Silence>,
    /// Tells whether a member's agent runs, but cannot be reached at the address that it advertises.
    pub is_unreachable: &'a dyn Fn(&Member) -> bool,
    /// Tells whether a member has shown that it receives what is sent to the address that it advertises.
    pub has_proven_address: &'a dyn Fn(&Member) -> bool,
    pub providers: &'a [Arc<ProviderSeeds>],
    /// True if anything reads this agent's view.
    pub has_clients: bool,
    /// The members whose servers the operator keeps for as long as their ports are open.
    pub confirmed_servers: &'a BTreeSet<NodeId>,
}

impl ViewInputs<'_> {
    /// Returns the last time at which this agent heard from nobody, even for only a second.
    pub(super) fn silent_at(&self, now: Instant) -> Option<Instant> {
        self.last_silence
            .map(|silence| silence.ended.unwrap_or(now))
    }

    /// Returns the other members that are alive or suspect.
    pub(super) fn others(&self) -> impl Iterator<Item = &Member> {
        self.membership
            .active()
            .filter(|member| member.id != self.me.id)
    }
}

impl fmt::Debug for ViewInputs<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ViewInputs").finish_non_exhaustive()
    }
}
