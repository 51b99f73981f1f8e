//! Remembers where probes and this node's own connections have come from, which shows whether it is behind a NAT.

use std::{collections::BTreeSet, net::IpAddr};

/// Number of sources that each set keeps. The first few are enough to tell neighbours from other networks.
const MAX_SOURCES: usize = 64;

/// The source addresses of some of the messages that have reached this node.
#[derive(Debug, Clone, Default)]
pub struct Callers {
    /// The sources of pings. Unlike a reply or a join, a ping is always sent to the advertised address.
    pub probers: BTreeSet<IpAddr>,
    /// The sources of state exchanges that name this node's address as their sender's.
    pub own_dials: BTreeSet<IpAddr>,
}

impl Callers {
    pub(super) fn record_probe(&mut self, source: IpAddr) {
        insert_if_room(&mut self.probers, source);
    }

    pub(super) fn record_own_dial(&mut self, source: IpAddr) {
        insert_if_room(&mut self.own_dials, source);
    }
}

fn insert_if_room(sources: &mut BTreeSet<IpAddr>, source: IpAddr) {
    if sources.len() < MAX_SOURCES {
        sources.insert(source.to_canonical());
    }
}
