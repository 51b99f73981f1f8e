//! Tracks confirmation probes, which this node runs when another node asks it to check a suspected member.

use std::{collections::BTreeMap, time::Instant};

use crate::{
    gossip::{identity::peer::Peer, members::MemberTable},
    node::NodeId,
};

/// Maximum number of suspected members that this node probes at once on behalf of other nodes. It also limits the
/// number of requesting nodes remembered per probe.
const MAX_CONFIRM_PROBES: usize = 64;

/// A probe of a suspected member, which other nodes asked this node to run in order to confirm their suspicion.
#[derive(Debug)]
pub(super) struct ConfirmProbe {
    pub(super) accused: Peer,
    pub(super) since: Instant,
    /// Nodes that requested the probe and will receive its result.
    pub(super) requesters: Vec<Peer>,
}

/// The confirmation probes in progress.
#[derive(Debug, Default)]
pub(super) struct ConfirmProbes {
    running: BTreeMap<NodeId, ConfirmProbe>,
}

impl ConfirmProbes {
    /// Starts a confirmation probe, or adds `asker` to the requesters of one already in progress. Returns true only if
    /// a new probe was started; none is started once the concurrency limit is reached.
    pub(super) fn try_begin(&mut self, accused: Peer, asker: Peer, now: Instant) -> bool {
        if let Some(probe) = self.running.get_mut(&accused.id) {
            probe.requesters.push(asker);
            probe.requesters.truncate(MAX_CONFIRM_PROBES);
            return false;
        }
        if self.running.len() >= MAX_CONFIRM_PROBES {
            return false;
        }

        let probe = ConfirmProbe {
            accused,
            since: now,
            requesters: vec![asker],
        };
        self.running.insert(accused.id, probe);
        true
    }

    /// Returns true if a message from the member has arrived since its confirmation probe started.
    pub(super) fn is_answered(&self, id: &NodeId, members: &MemberTable) -> bool {
        let Some(probe) = self.running.get(id) else {
            return false;
        };
        members
            .heard(id)
            .is_some_and(|heard| heard.at >= probe.since)
    }

    /// Removes and returns a member's confirmation probe.
    pub(super) fn end(&mut self, id: &NodeId) -> Option<ConfirmProbe> {
        self.running.remove(id)
    }

    /// Forgets members that are no longer known.
    pub(super) fn retain(&mut self, known: impl Fn(&NodeId) -> bool) {
        self.running.retain(|id, _| known(id));
    }
}
