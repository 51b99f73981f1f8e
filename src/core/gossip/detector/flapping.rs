//! Detects flapping members: those that are suspected repeatedly, or return shortly after being declared failed. They
//! are shown as degraded, and false failures earn them a longer suspicion timeout to damp the flapping.

use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

use crate::{gossip::members::MemberTransition, membership::MemberStatus, node::NodeId};

/// Number of penalty points within `FLAP_WINDOW` at which a member is marked as degraded.
const DEGRADED_POINTS: usize = 3 * DISTURBANCE_POINTS;
/// Penalty points that a member gets each time this node sees it become suspect, fail, or return from failure. A member
/// that collects enough points is marked as degraded. A suspicion that was refuted before this node learnt of it scores
/// only one point.
///
/// The value trades detection speed against false alarms. In a ten-node cluster, values of 1, 3 and 4 mark a barely
/// responsive member after about 2.4, 4.2 and 5 s. At 25 % packet loss, they mark healthy members 45, 8 and 4 % of the
/// time.
const DISTURBANCE_POINTS: usize = 4;
/// Sliding window over which a member's penalty points for flapping are counted. A flapping member also stays marked as
/// degraded for this long after it last got points.
const FLAP_WINDOW: Duration = Duration::from_secs(15);
/// How long a member gets a longer suspicion timeout after it was wrongly declared failed. The period restarts whenever
/// only the longer timeout saves the member from being declared failed again. It is long enough to cover outages that
/// recur every 40 s, as in the experiments of the Rapid membership paper.
const EXTENSION_PERIOD: Duration = Duration::from_secs(60);
/// Factor by which a member's suspicion timeout grows after the member was wrongly declared failed once. The timeout
/// then outlasts the two seconds for which failing machines and overloaded processes commonly hang.
const TIMEOUT_FACTOR: u32 = 3;
/// Number of times that a member must be wrongly declared failed before its suspicion timeout is multiplied by
/// `MAX_TIMEOUT_FACTOR`. The count restarts if `EXTENSION_PERIOD` passes without such a mistake.
const REPEAT_THRESHOLD: u32 = 2;
/// Factor by which a member's suspicion timeout grows after the member was wrongly declared failed repeatedly. With a
/// dozen members, the timeout then outlasts a 20 s outage, as used in the Rapid membership paper's experiments. A real
/// crash is still detected quickly, because the host then refuses connections.
const MAX_TIMEOUT_FACTOR: u32 = 30;

#[derive(Debug, Default)]
struct FlapHistory {
    /// Time of each penalty point, newest first.
    points: VecDeque<Instant>,
    degraded_until: Option<Instant>,
    /// The last time that the member came back after being wrongly declared failed, or was saved from that only by its
    /// extended suspicion timeout.
    last_false_failure: Option<Instant>,
    /// Number of times that the member was wrongly declared failed since it last had the normal suspicion timeout.
    false_failures: u32,
}

impl FlapHistory {
    /// Adds the penalty points for one suspicion, failure or return from failure. If the member is already marked as
    /// degraded, one such event is enough to prolong that, because in a large cluster each node sees only some of them.
    fn add_disturbance(&mut self, now: Instant) {
        self.add_points(DISTURBANCE_POINTS, now);
        if self.degraded_until.is_some_and(|until| now < until) {
            self.degraded_until = Some(now + FLAP_WINDOW);
        }
    }

    /// Adds penalty points, and marks the member as degraded if it has enough of them within `FLAP_WINDOW`.
    fn add_points(&mut self, points: usize, now: Instant) {
        for _ in 0..points {
            self.points.truncate(DEGRADED_POINTS - 1);
            self.points.push_front(now);
        }

        let oldest_needed = self.points.get(DEGRADED_POINTS - 1);
        if oldest_needed.is_some_and(|at| now.duration_since(*at) <= FLAP_WINDOW) {
            self.degraded_until = Some(now + FLAP_WINDOW);
        }
    }
}

/// The recent flapping history of each member.
#[derive(Debug, Default)]
pub(super) struct FlapDetector {
    members: BTreeMap<NodeId, FlapHistory>,
}

impl FlapDetector {
    /// Records a change in a member's state, in order to detect flapping. If the member is flapping and this change
    /// counted against it, returns the time until which it is marked as degraded.
    ///
    /// `confirmed` is the normal suspicion timeout, without any extension, that applies once two other members have
    /// confirmed a suspicion. A refutation that takes longer counts as late.
    pub(super) fn record_change(
        &mut self,
        change: &MemberTransition,
        confirmed: Duration,
        now: Instant,
    ) -> Option<Instant> {
        let MemberTransition { before, after } = change;
        let id = after.peer.id;
        let has_restarted = before.peer.epoch() != after.peer.epoch();
        // This node has rejoined and withdrawn its verdict, but the member has shown no sign of life.
        let is_reopened = before.peer == after.peer
            && before.status == MemberStatus::Failed
            && after.status == MemberStatus::Suspect;
        // Neither that nor a restart is flapping.
        if has_restarted || is_reopened {
            return None;
        }

        let has_refuted =
            before.status == MemberStatus::Suspect && after.status == MemberStatus::Alive;
        let has_refuted_late = has_refuted && now.duration_since(before.since) > confirmed;
        if has_refuted_late {
            self.record_late_refutation(id, now);
        }

        // Incarnations are comparable only within one generation.
        let unseen_refutations = if before.peer == after.peer {
            count_unseen_refutations(change)
        } else {
            0
        };
        if unseen_refutations > 0 {
            self.record_unseen_suspicions(id, unseen_refutations, now);
        }

        // A member that was degraded when it failed is degraded again when it returns.
        if before.status == MemberStatus::Failed && after.status.is_active() {
            self.resume_degraded(id, before.since, now);
        }

        let has_rejoined = before.peer.rejoins() < after.peer.rejoins();
        let is_disturbance = self.record_status(id, before.status, after.status, has_rejoined, now);

        if is_disturbance || has_refuted_late || unseen_refutations > 0 {
            self.degraded_until(id, now)
        } else {
            None
        }
    }

    /// Marks a returning member as degraded again if it was degraded at `failed_at`. A failed member cannot be
    /// suspected, so the lack of suspicions since then does not show that it has recovered.
    fn resume_degraded(&mut self, id: NodeId, failed_at: Instant, now: Instant) {
        if self.degraded_until(id, failed_at).is_some() {
            self.members.entry(id).or_default().degraded_until = Some(now + FLAP_WINDOW);
        }
    }

    /// Records a change in a member's status, and returns true if it counts as flapping: an alive member became suspect
    /// or failed, or a member returned from failure. A suspect that fails is not counted again. A return also lengthens
    /// the member's suspicion timeout, because its failure was false.
    ///
    /// `has_rejoined` is true if the member has rejoined without restarting. That counts as a return from failure even
    /// if this node never saw it fail, because a member rejoins only after it was declared failed, removed or cut off.
    fn record_status(
        &mut self,
        id: NodeId,
        before: MemberStatus,
        after: MemberStatus,
        has_rejoined: bool,
        now: Instant,
    ) -> bool {
        use MemberStatus::{Alive, Failed, Suspect};

        let was_declared_failed = before == Failed || (has_rejoined && before.is_active());
        let has_returned = was_declared_failed && after.is_active();
        let has_stopped_responding = before == Alive && matches!(after, Suspect | Failed);
        if !has_returned && !has_stopped_responding {
            return false;
        }

        let is_extended = self.timeout_factor(id, now) > 1;
        let history = self.members.entry(id).or_default();
        // Earlier false failures stop counting once the longer timeout that they earned has expired.
        if !is_extended {
            history.false_failures = 0;
        }
        if has_returned {
            history.false_failures = history.false_failures.saturating_add(1);
            history.last_false_failure = Some(now);
        }

        history.add_disturbance(now);
        true
    }

    /// Penalises a member that refuted a suspicion so late that it would have been declared failed if two other members
    /// had confirmed the suspicion. If the member has an extended suspicion timeout, the extension is renewed. Timely
    /// refutations do not renew it, because occasional packet loss causes those too.
    fn record_late_refutation(&mut self, id: NodeId, now: Instant) {
        let is_extended = self.timeout_factor(id, now) > 1;
        let history = self.members.entry(id).or_default();
        history.add_disturbance(now);
        if is_extended {
            history.last_false_failure = Some(now);
        }
    }

    /// Adds one penalty point for each suspicion that a member refuted before this node heard of it. The suspicions may
    /// have been spread over a long time, so one call never adds enough points to mark the member as degraded by
    /// itself.
    fn record_unseen_suspicions(&mut self, id: NodeId, suspicions: u16, now: Instant) {
        let points = usize::from(suspicions).min(DEGRADED_POINTS - 1);
        self.members.entry(id).or_default().add_points(points, now);
    }

    /// Returns the time until which a member is degraded, or `None` if it is not degraded.
    pub(super) fn degraded_until(&self, id: NodeId, now: Instant) -> Option<Instant> {
        self.members
            .get(&id)?
            .degraded_until
            .filter(|until| *until > now)
    }

    /// Returns a member's suspicion timeout multiplier: 1 unless it was recently declared failed by mistake.
    pub(super) fn timeout_factor(&self, id: NodeId, now: Instant) -> u32 {
        let Some(history) = self.members.get(&id) else {
            return 1;
        };
        let is_extended = history
            .last_false_failure
            .is_some_and(|at| now.duration_since(at) < EXTENSION_PERIOD);

        if !is_extended {
            1
        } else if history.false_failures >= REPEAT_THRESHOLD {
            MAX_TIMEOUT_FACTOR
        } else {
            TIMEOUT_FACTOR
        }
    }

    /// Forgets nodes that are no longer known.
    pub(super) fn retain(&mut self, known: impl Fn(&NodeId) -> bool) {
        self.members.retain(|id, _| known(id));
    }
}

/// Returns how many suspicions a member refuted between `before` and `after` that this node never heard of. The count
/// is derived from the member's incarnation number, which each refutation increments. In a large cluster, most
/// suspicions are refuted before they reach any given node.
fn count_unseen_refutations(MemberTransition { before, after }: &MemberTransition) -> u16 {
    use MemberStatus::{Alive, Suspect};
    let refuted = after.incarnation.saturating_sub(before.incarnation);
    match (before.status, after.status) {
        // This node has seen one of the refuted suspicions.
        (Suspect, Alive) => refuted.saturating_sub(1),
        (Alive, Alive | Suspect) | (Suspect, Suspect) => refuted,
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gossip::{
        fixture::{peer, start},
        members::MemberSnapshot,
    };

    const SECOND: Duration = Duration::from_secs(1);
    const SAME_GENERATION: bool = false;
    const NEW_GENERATION: bool = true;

    /// Records that a member is suspected and declared failed, and turns out to be alive.
    fn record_false_failure(detector: &mut FlapDetector, id: NodeId, at: Instant) {
        use MemberStatus::{Alive, Failed, Suspect};
        for (before, after) in [(Alive, Suspect), (Suspect, Failed), (Failed, Alive)] {
            detector.record_status(id, before, after, SAME_GENERATION, at);
        }
    }

    #[test]
    fn third_disturbance_degrades_member_for_one_window() {
        use MemberStatus::{Alive, Failed, Suspect};
        let id = peer(1).id;
        let mut now = start();
        let mut detector = FlapDetector::default();

        // A suspicion and the resulting failure are one disturbance. The return is the second.
        for (before, after, is_disturbance) in [
            (Alive, Suspect, true),
            (Suspect, Failed, false),
            (Failed, Alive, true),
        ] {
            let was_counted = detector.record_status(id, before, after, SAME_GENERATION, now);
            assert_eq!(was_counted, is_disturbance, "becoming {after:?}");
            assert_eq!(detector.degraded_until(id, now), None, "becoming {after:?}");
            now += SECOND;
        }

        let was_counted = detector.record_status(id, Alive, Suspect, SAME_GENERATION, now);
        assert!(was_counted);

        let end_of_window = now + FLAP_WINDOW;
        assert_eq!(detector.degraded_until(id, now), Some(end_of_window));
        assert_eq!(detector.degraded_until(id, end_of_window), None);
    }

    #[test]
    fn return_from_failure_extends_suspicion_timeout_for_a_minute() {
        use MemberStatus::{Alive, Failed, Suspect};
        let id = peer(1).id;
        let suspected_at = start();
        let failed_at = suspected_at + SECOND;
        let returned_at = failed_at + SECOND;
        let mut detector = FlapDetector::default();

        detector.record_status(id, Alive, Suspect, SAME_GENERATION, suspected_at);
        detector.record_status(id, Suspect, Failed, SAME_GENERATION, failed_at);
        assert_eq!(detector.timeout_factor(id, failed_at), 1);

        detector.record_status(id, Failed, Alive, SAME_GENERATION, returned_at);
        assert_eq!(
            detector.timeout_factor(id, returned_at + SECOND),
            TIMEOUT_FACTOR
        );

        // Another suspicion does not prolong the extension.
        detector.record_status(id, Alive, Suspect, SAME_GENERATION, returned_at + SECOND);
        let expiry = returned_at + 60 * SECOND;
        assert_eq!(detector.timeout_factor(id, expiry - SECOND), TIMEOUT_FACTOR);
        assert_eq!(detector.timeout_factor(id, expiry), 1);
    }

    /// A member that was wrongly declared failed gets a longer suspicion timeout for `EXTENSION_PERIOD`.
    #[test]
    fn repeated_false_failure_gives_longest_timeout_only_during_extension() {
        let id = peer(1).id;
        let mut now = start();
        let mut detector = FlapDetector::default();
        record_false_failure(&mut detector, id, now);
        assert_eq!(detector.timeout_factor(id, now), TIMEOUT_FACTOR);

        now += EXTENSION_PERIOD / 2;
        record_false_failure(&mut detector, id, now);
        assert_eq!(detector.timeout_factor(id, now), MAX_TIMEOUT_FACTOR);

        now += 2 * EXTENSION_PERIOD;
        record_false_failure(&mut detector, id, now);
        assert_eq!(
            detector.timeout_factor(id, now),
            TIMEOUT_FACTOR,
            "earlier false failures have expired"
        );
    }

    /// False failures extend a member's suspicion timeout for `EXTENSION_PERIOD`. A refutation is late if it takes
    /// longer than the normal timeout.
    #[test]
    fn late_refutation_renews_extension_unless_it_has_expired() {
        let id = peer(1).id;
        let now = start();
        let mut detector = FlapDetector::default();
        record_false_failure(&mut detector, id, now);
        record_false_failure(&mut detector, id, now);
        assert_eq!(detector.timeout_factor(id, now), MAX_TIMEOUT_FACTOR);

        let refuted_at = now + EXTENSION_PERIOD - 10 * SECOND;
        detector.record_late_refutation(id, refuted_at);
        let new_expiry = refuted_at + EXTENSION_PERIOD;
        assert_eq!(
            detector.timeout_factor(id, new_expiry - SECOND),
            MAX_TIMEOUT_FACTOR
        );

        detector.record_late_refutation(id, new_expiry);
        assert_eq!(detector.timeout_factor(id, new_expiry), 1);
    }

    /// A member rejoins in a new generation after it was declared failed, which this node may never have seen.
    #[test]
    fn new_generation_of_alive_member_extends_its_suspicion_timeout() {
        use MemberStatus::Alive;
        let id = peer(1).id;
        let now = start();
        let mut detector = FlapDetector::default();

        let is_disturbance = detector.record_status(id, Alive, Alive, SAME_GENERATION, now);
        assert!(!is_disturbance);
        assert_eq!(detector.timeout_factor(id, now), 1);

        let is_disturbance = detector.record_status(id, Alive, Alive, NEW_GENERATION, now);
        assert!(is_disturbance);
        assert_eq!(detector.timeout_factor(id, now), TIMEOUT_FACTOR);
    }

    #[test]
    fn member_returns_degraded_only_if_it_was_degraded_when_it_failed() {
        let start = start();
        let peer = peer(1);
        let id = peer.id;
        let snapshot = |status, since| MemberSnapshot {
            peer,
            status,
            incarnation: 0,
            since,
        };
        let returned_at = start + 3 * FLAP_WINDOW;
        let while_degraded = start + FLAP_WINDOW / 2;
        let after_recovery = start + FLAP_WINDOW;

        // Three suspicions degrade a member for one `FLAP_WINDOW`, and two do not. The member returns long after that.
        for (suspicions, failed_at, is_degraded) in [
            (3, while_degraded, true),
            (3, after_recovery, false),
            (2, start, false),
        ] {
            let mut detector = FlapDetector::default();
            for _ in 0..suspicions {
                detector.record_status(
                    id,
                    MemberStatus::Alive,
                    MemberStatus::Suspect,
                    SAME_GENERATION,
                    start,
                );
            }

            let was_degraded_at_failure = detector.degraded_until(id, failed_at).is_some();
            assert_eq!(
                was_degraded_at_failure, is_degraded,
                "{suspicions} suspicions"
            );

            let change = MemberTransition {
                before: snapshot(MemberStatus::Failed, failed_at),
                after: snapshot(MemberStatus::Alive, returned_at),
            };
            let unused_suspicion_timeout = Duration::MAX;
            let degraded_until =
                detector.record_change(&change, unused_suspicion_timeout, returned_at);

            let end_of_new_window = returned_at + FLAP_WINDOW;
            assert_eq!(
                degraded_until,
                is_degraded.then_some(end_of_new_window),
                "{suspicions} suspicions"
            );
        }
    }
}
