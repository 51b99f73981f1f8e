//! Detects one-way connectivity: a member's messages arrive, but nothing sent to its advertised address reaches it.
//! This indicates a wrong address or a closed port rather than a failure, so the member keeps its status. One warning
//! is logged per episode.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use super::probe::Probes;
use crate::{
    gossip::{identity::peer::Peer, read_only_context::GossipContext, timing_profiles::Timing},
    node::NodeId,
};

/// Number of consecutive probes that a member must miss, while its own messages still arrive, to count as unreachable.
const MISSED_PROBE_THRESHOLD: u32 = 3;

/// Counts of consecutive missed probes for members whose own messages still arrive.
#[derive(Debug, Default)]
pub(super) struct OneWayDetector {
    missed_probes: BTreeMap<NodeId, u32>,
}

impl OneWayDetector {
    /// Checks the current probe for one-way connectivity. Returns the target's id if it has not answered the probe
    /// although its own messages still arrive. The caller then does not suspect it. Logs when a member has missed
    /// `MISSED_PROBE_THRESHOLD` probes in this way, and when it recovers.
    pub(super) fn check_probe(
        &mut self,
        probes: &mut Probes,
        context: &GossipContext<'_>,
    ) -> Option<NodeId> {
        if let Some((id, _)) = probes.answered_target() {
            self.handle_answer(id, context);
        }

        let (target, sent_at) = probes.pending_target()?;
        let is_active = context.members.liveness(&target).is_active();
        if !is_active || !self.is_still_sending(&target, sent_at, context) {
            return None;
        }

        // This clears the path (UDP, TCP or indirect) that is shown for the member.
        probes.mark_unreachable(target.id);
        if self.record_miss(target.id) {
            warn_of_unreachable(target, context);
        }
        Some(target.id)
    }

    pub(super) fn handle_answer(&mut self, id: NodeId, context: &GossipContext<'_>) {
        let was_unreachable = self.record_ack(&id);
        if was_unreachable {
            let name = name_of(id, context);
            tracing::info!(%id, name, "a member is reachable again at its address");
        }
    }

    /// Records that a member which has never answered has missed another probe, just after a sign of life.
    pub(super) fn handle_failed_check(&mut self, target: Peer, context: &GossipContext<'_>) {
        if !self.is_unreachable(&target.id) {
            self.missed_probes.insert(target.id, MISSED_PROBE_THRESHOLD);
            warn_of_unreachable(target, context);
        }
    }

    /// Returns true if a message from `target` has arrived since this node probed it at `sent`. If the target is
    /// already known to send but not receive, a somewhat older message also counts, because in a large cluster its
    /// messages reach this node only rarely.
    pub(super) fn is_still_sending(
        &self,
        target: &Peer,
        sent: Instant,
        context: &GossipContext<'_>,
    ) -> bool {
        let window = if self.is_unreachable(&target.id) {
            self.window(context.size(), context.timing)
        } else {
            Duration::ZERO
        };
        let heard = context.members.heard(&target.id);
        heard.is_some_and(|heard| heard.peer == *target && heard.at + window > sent)
    }

    /// Returns the time in which a node probes every other member twice, in a cluster of `size` members.
    fn window(&self, size: usize, timing: &Timing) -> Duration {
        timing.probe_period * 2 * u32::try_from(size.max(2)).unwrap_or(u32::MAX)
    }

    /// Counts a missed probe for a member whose own messages still arrive. Returns true when the count reaches the
    /// threshold, so that a warning is logged once.
    pub(super) fn record_miss(&mut self, id: NodeId) -> bool {
        let probes = self.missed_probes.entry(id).or_default();
        *probes = probes.saturating_add(1);
        *probes == MISSED_PROBE_THRESHOLD
    }

    /// Records that a member answered a probe. Returns true if it counted as unreachable until now, so that the
    /// recovery is logged.
    pub(super) fn record_ack(&mut self, id: &NodeId) -> bool {
        self.missed_probes
            .remove(id)
            .is_some_and(|probes| probes >= MISSED_PROBE_THRESHOLD)
    }

    /// Returns true if a member's messages arrive but it has repeatedly missed probes (one-way connectivity).
    pub(super) fn is_unreachable(&self, id: &NodeId) -> bool {
        self.missed_probes
            .get(id)
            .is_some_and(|probes| *probes >= MISSED_PROBE_THRESHOLD)
    }

    pub(super) fn unreachable_members(&self) -> impl Iterator<Item = NodeId> {
        self.missed_probes
            .keys()
            .copied()
            .filter(|id| self.is_unreachable(id))
    }

    pub(super) fn forget(&mut self, id: &NodeId) {
        self.missed_probes.remove(id);
    }

    /// Forgets nodes that are no longer known.
    pub(super) fn retain(&mut self, known: impl Fn(&NodeId) -> bool) {
        self.missed_probes.retain(|id, _| known(id));
    }
}

fn warn_of_unreachable(member: Peer, context: &GossipContext<'_>) {
    tracing::warn!(
        id = %member.id, name = name_of(member.id, context), addr = %member.addr(),
        "a member is sending messages, but nothing that is sent to its address arrives: start its agent with \
         an --advertise address that others can reach, or open that port for UDP and TCP"
    );
}

fn name_of(id: NodeId, context: &GossipContext<'_>) -> String {
    let record = context.members.record(&id);
    record.map_or_else(String::new, |record| record.metadata().name.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gossip::fixture::{ClusterFixture, peer};

    #[test]
    fn member_is_still_sending_only_if_heard_after_the_probe() {
        let mut view = ClusterFixture::of([2, 3]);
        let member = peer(2);
        let detector = OneWayDetector::default();
        let first_probe_at = view.now;
        assert!(!detector.is_still_sending(&member, first_probe_at, &view.context()));

        view.advance(Duration::from_millis(1));
        view.members.record_contact(member, view.now);
        assert!(detector.is_still_sending(&member, first_probe_at, &view.context()));

        let second_probe_at = view.now;
        assert!(!detector.is_still_sending(&member, second_probe_at, &view.context()));
    }

    /// A member that receives nothing is heard only when its own probes come round to this node. Contact from up to two
    /// probe rounds before a probe therefore counts.
    #[test]
    fn unreachable_member_is_still_sending_if_heard_shortly_before_the_probe() {
        let mut view = ClusterFixture::of([2, 3]);
        let member = peer(2);
        let mut detector = OneWayDetector::default();
        view.members.record_contact(member, view.now);
        let probe_soon_after = view.now + Duration::from_millis(300);
        let probe_long_after = view.now + Duration::from_secs(9);
        assert!(!detector.is_still_sending(&member, probe_soon_after, &view.context()));

        for _ in 0..MISSED_PROBE_THRESHOLD {
            detector.record_miss(member.id);
        }
        assert!(detector.is_unreachable(&member.id));

        assert!(detector.is_still_sending(&member, probe_soon_after, &view.context()));
        assert!(!detector.is_still_sending(&member, probe_long_after, &view.context()));
    }

    #[test]
    fn third_missed_probe_and_recovery_are_each_reported_once() {
        let member = peer(2).id;
        let mut detector = OneWayDetector::default();

        for miss in 1..=5 {
            let reports_unreachable = detector.record_miss(member);
            assert_eq!(reports_unreachable, miss == 3, "miss {miss}");
        }

        for ack in 1..=2 {
            let reports_recovery = detector.record_ack(&member);
            assert_eq!(reports_recovery, ack == 1, "ack {ack}");
        }
    }
}
