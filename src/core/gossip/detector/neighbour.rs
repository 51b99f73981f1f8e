//! Chooses the member to which this node keeps a TCP connection, so that a crash need not wait for the next probe.
//!
//! The kernel closes that connection when the member's process exits. So do proxies and firewalls, so a
//! close only starts a probe. Every member is the neighbour of the one before it in id order.

use std::time::Instant;

use crate::gossip::{
    Gossip, component_dispatch::GossipPhase, identity::peer::Peer,
    read_only_context::gossip_context,
};

impl Gossip {
    /// Returns the member to keep a connection to: the next active one in id order, in this datacenter if it has any.
    pub fn neighbour(&self) -> Option<Peer> {
        if self.parts.phase != GossipPhase::Running {
            return None;
        }

        let members = &self.parts.members;
        let ring = || members.ring_after(self.me().id);
        ring()
            .find(|peer| members.remote_datacenter(&peer.id).is_none())
            .or_else(|| ring().next())
    }

    /// Probes `neighbour` now, because the connection to it has closed or could not be opened.
    pub fn handle_neighbour_closed(&mut self, neighbour: Peer, now: Instant) {
        if self.parts.phase != GossipPhase::Running {
            return;
        }

        let mut out = Vec::new();
        let context = gossip_context!(self.parts, now);
        self.parts
            .detector
            .check_for_crash(neighbour, &context, &mut out);
        self.run_actions(out, now);
    }
}
