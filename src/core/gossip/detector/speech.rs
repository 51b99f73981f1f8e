//! Detects one-way connectivity: a member's messages arrive, but nothing sent to its advertised address reaches it.
//! This indicates a wrong address or a closed port rather than a failure, so the member keeps its status. One warning
//! is logged per episode.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use super::probe::Probes;
use crate::{
    gossip::{facts::Facts, peer::Peer, timing::Timing},
    node::NodeId,
};

/// Number of consecutive probes that a member must miss, while its own messages still arrive, to count as unreachable.
const PROBES: u32 = 3;

/// Counts of consecutive missed probes for members whose own messages still arrive.
#[derive(Debug, Default)]
pub(super) struct Speech {
    unreached: BTreeMap<NodeId, u32>,
}

impl Speech {
    /// Returns the current probe's target if it missed the probe but is still sending messages. Logs when a member
    /// becomes unreachable or reachable again.
    pub(super) fn answer(&mut self, probes: &mut Probes, facts: &Facts<'_>) -> Option<NodeId> {
        if let Some((id, _)) = probes.reached()
            && self.note_reached(&id)
        {
            tracing::info!(%id, "a member is reachable again at its address");
        }
        let (target, sent) = probes.open()?;
        if !facts.roster.state(&target).is_active() || !self.has_spoken(&target, sent, facts) {
            return None;
        }
        probes.note_unreached(target.id);
        if self.note_unreached(target.id) {
            let name = facts.roster.record(&target.id).map(|record| record.metadata().name.to_string());
            tracing::warn!(
                id = %target.id, name = name.unwrap_or_default(), addr = %target.addr(),
                "a member is sending messages, but nothing that is sent to its address arrives: start its agent with \
                 an --advertise address that others can reach, or open that port for UDP and TCP"
            );
        }
        Some(target.id)
    }

    /// Returns true if a message from the target has arrived since the probe was sent at `sent`. For a member already
    /// known to be unreachable, somewhat older messages count too, because in a large cluster each node rarely hears
    /// from it.
    pub(super) fn has_spoken(&self, target: &Peer, sent: Instant, facts: &Facts<'_>) -> bool {
        let window = if self.is_unreachable(&target.id) {
            self.window(facts.size(), facts.timing)
        } else {
            Duration::ZERO
        };
        let heard = facts.roster.heard(&target.id);
        heard.is_some_and(|heard| heard.life == *target && heard.at + window > sent)
    }

    /// Returns the time in which a node probes every other member twice, in a cluster of `size` members.
    fn window(&self, size: usize, timing: &Timing) -> Duration {
        timing.probe_period * 2 * u32::try_from(size.max(2)).unwrap_or(u32::MAX)
    }

    /// Counts a missed probe for a member whose own messages still arrive. Returns true when the count reaches the
    /// threshold, so that a warning is logged once.
    pub(super) fn note_unreached(&mut self, id: NodeId) -> bool {
        let probes = self.unreached.entry(id).or_default();
        *probes = probes.saturating_add(1);
        *probes == PROBES
    }

    /// Records that a member answered a probe. Returns true if it counted as unreachable until now, so that the
    /// recovery is logged.
    pub(super) fn note_reached(&mut self, id: &NodeId) -> bool {
        self.unreached.remove(id).is_some_and(|probes| probes >= PROBES)
    }

    /// Returns true if a member's messages arrive but it has repeatedly missed probes (one-way connectivity).
    pub(super) fn is_unreachable(&self, id: &NodeId) -> bool {
        self.unreached.get(id).is_some_and(|probes| *probes >= PROBES)
    }

    /// Forgets nodes that are no longer known.
    pub(super) fn retain(&mut self, known: impl Fn(&NodeId) -> bool) {
        self.unreached.retain(|id, _| known(id));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gossip::fixture::{View, peer};

    #[test]
    fn whoever_speaks_is_no_failure_and_whoever_falls_silent_is_one() {
        let mut view = View::of([2, 3]);
        let (mut speech, sent) = (Speech::default(), view.now);
        assert!(!speech.has_spoken(&peer(2), sent, &view.facts()));
        view.wait(Duration::from_millis(1));
        view.roster.note_heard(peer(2), view.now);
        assert!(speech.has_spoken(&peer(2), sent, &view.facts()));
        assert!(!speech.has_spoken(&peer(2), view.now, &view.facts()), "it was heard before it was probed");
        let told: Vec<_> = (0..5).map(|_| speech.note_unreached(peer(2).id)).collect();
        assert_eq!(told, [false, false, true, false, false], "once");
        let probed = view.now + Duration::from_millis(300);
        assert!(speech.has_spoken(&peer(2), probed, &view.facts()), "it speaks to others meanwhile");
        assert!(!speech.has_spoken(&peer(2), view.now + Duration::from_secs(9), &view.facts()));
        assert!(speech.note_reached(&peer(2).id) && !speech.note_reached(&peer(2).id));
    }
}
