//! Tracks a single suspicion: computes its timeout, and decides whether the failure declaration should be postponed.

use std::time::{Duration, Instant};

use crate::gossip::{
    identity::peer::Peer,
    inter_component_action::{SuspicionReport, SuspicionSource},
    read_only_context::GossipContext,
    sync::rumours::Evidence,
};

/// Factor by which the suspicion timeout is longer while no other member has confirmed the suspicion.
///
/// The Lifeguard paper uses 6. Less is enough here, because other members are asked to probe the suspect at once, so a
/// real failure is confirmed within two probe timeouts.
const UNCONFIRMED_FACTOR: u32 = 4;
/// Number of confirmations at which the suspicion timeout reaches its minimum (Lifeguard's K). Fewer are needed if
/// fewer members are available to confirm.
pub(super) const CONFIRMATIONS: usize = 2;
/// Maximum number of times that a timed-out suspicion is restarted instead of declaring the member failed. It is
/// restarted if no reachable member confirms it, or if the suspect is still sending messages.
const MAX_POSTPONEMENTS: u32 = 3;
/// How long a node that receives no messages at all waits before it declares other members failed. Such a node is
/// probably cut off or stalled itself. While it waits, it reports its view as stale and reports no quorum.
///
/// The value outlasts a 20 s network outage, as used in the Rapid membership paper's experiments. It stays below half a
/// minute because the other members may really be down, and an operator should then see that.
pub(super) const ISOLATION_GRACE: Duration = Duration::from_secs(25);

/// Number of probe deadlines without any message after which requests for confirmation are taken to be lost.
const SILENT_DEADLINES: u32 = 2;

/// Whether other members must be asked a second time to confirm a suspicion, ahead of its timeout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SecondRequest {
    NotNeeded,
    /// An outage has probably swallowed the first request.
    Needed,
    Sent,
}

/// An open suspicion of one member.
#[derive(Debug)]
pub(super) struct Suspicion {
    pub(super) accused: Peer,
    pub(super) incarnation: u16,
    /// Time at which the suspicion timeout started, or was last restarted.
    pub(super) since: Instant,
    /// Time at which the suspect was last notified.
    pub(super) last_notified: Instant,
    pub(super) evidence: Evidence,
    /// Set if a TCP connection to the suspect's host timed out, which indicates a host or network outage rather than
    /// just a stalled process.
    pub(super) connect_timed_out: bool,
    /// True if this node tells other members about the suspicion directly, in addition to gossiping it. That is the
    /// case if its own probe had its TCP connection refused, which indicates a crash. The extra traffic is small,
    /// because only one node probes a member per period and mere overload does not cause refusals. Nothing is announced
    /// during a sweep (fast probing in a mass failure), which finds too many crashes.
    pub(super) is_announced: bool,
    postponements: u32,
    /// True if this suspicion was opened because another node declared the member failed. This node accepts the failure
    /// only once its own suspicion has timed out.
    pub(super) from_declaration: bool,
    /// Set if this node had received no messages for a long time when the suspicion timeout started.
    was_isolated: bool,
    second_request: SecondRequest,
}

/// The suspicion timeouts for each kind of evidence.
#[derive(Debug, Clone, Copy)]
pub(super) struct SuspicionTimeouts {
    /// Timeout for a confirmed suspicion.
    pub(super) confirmed: Duration,
    /// Timeout for a confirmed suspicion if TCP connections to the host also time out.
    pub(super) unreachable: Duration,
    /// Timeout if the host refuses connections, which indicates that the process has exited.
    pub(super) refused: Duration,
}

impl Suspicion {
    /// Opens a suspicion, starting its timeout now.
    pub(super) fn new(report: &SuspicionReport, context: &GossipContext<'_>) -> Self {
        let is_own_probe_refused =
            report.source == SuspicionSource::Probe && report.evidence == Evidence::Refused;

        Self {
            accused: report.accused,
            incarnation: report.incarnation,
            since: context.now,
            last_notified: context.now,
            evidence: report.evidence,
            connect_timed_out: false,
            is_announced: is_own_probe_refused && context.sweep_began.is_none(),
            postponements: 0,
            from_declaration: report.source == SuspicionSource::Declaration,
            was_isolated: context.isolated_for().is_some(),
            second_request: SecondRequest::NotNeeded,
        }
    }

    /// Records a sign that the request for confirmations has reached nobody who could give one.
    pub(super) fn record_lost_request(&mut self) {
        if self.second_request == SecondRequest::NotNeeded {
            self.second_request = SecondRequest::Needed;
        }
    }

    /// Returns true if the request for confirmations was probably lost, and messages arrive again. Repeating it restarts
    /// the timeout, so this is true only once.
    pub(super) fn take_second_request(&mut self, context: &GossipContext<'_>) -> bool {
        let silence = context.members.silence(context.now).unwrap_or_default();
        if silence > context.timing.probe_deadline * SILENT_DEADLINES {
            self.record_lost_request();
            return false;
        }

        let is_due = self.second_request == SecondRequest::Needed;
        if is_due {
            self.second_request = SecondRequest::Sent;
        }
        is_due
    }

    /// Restarts the suspicion timeout.
    pub(super) fn restart(&mut self, context: &GossipContext<'_>) {
        self.since = context.now;
        self.last_notified = context.now;
        self.connect_timed_out = false;
        self.was_isolated = context.isolated_for().is_some();
    }

    /// Returns the time at which the suspicion times out. `confirmers` is the evidence reported by other nodes, and
    /// `others` is the number of members that could confirm.
    pub(super) fn deadline(
        &self,
        confirmers: &[Evidence],
        waits: SuspicionTimeouts,
        others: usize,
    ) -> Instant {
        self.since + self.timeout(confirmers, waits, others)
    }

    /// Returns how long the suspect has to refute. Refused connections and confirmations shorten that time.
    ///
    /// `confirmers` holds the evidence of each other node that confirms the suspicion, and `others` is the number of
    /// members that could confirm it.
    fn timeout(
        &self,
        confirmers: &[Evidence],
        waits: SuspicionTimeouts,
        others: usize,
    ) -> Duration {
        let needed = CONFIRMATIONS.min(others);
        let confirmations = confirmers.len().min(needed);

        // One refused connection is not enough if another member could check too: a firewall also refuses connections.
        let needed_refusals = if needed > 0 { 2 } else { 1 };
        let own_refusals = usize::from(self.evidence == Evidence::Refused);
        let reported_refusals = confirmers
            .iter()
            .filter(|evidence| **evidence == Evidence::Refused)
            .count();
        if own_refusals + reported_refusals >= needed_refusals {
            return waits.refused.min(waits.confirmed);
        }

        let shortest = waits.confirmed;
        if confirmations == needed {
            // The suspicion is fully confirmed, or nobody else could confirm it (`needed` is zero). A connection
            // timeout shortens the wait only in the first case: alone, this node cannot tell whether its own host or
            // the suspect's is partitioned.
            return if self.connect_timed_out && needed > 0 {
                waits.unreachable.min(shortest)
            } else {
                shortest
            };
        }

        // As in Lifeguard, the timeout falls logarithmically with the number of confirmations.
        let longest = shortest * UNCONFIRMED_FACTOR;
        let ln = |count: usize| f64::from(u32::try_from(count).unwrap_or(u32::MAX)).ln();
        let progress = ln(confirmations + 1) / ln(needed + 1);
        longest - (longest - shortest).mul_f64(progress)
    }

    /// Returns how long this node has heard from no one, if that is long enough to suggest that it is cut off. Returns
    /// `None` if the suspect's host has refused a connection, because that is evidence of a crash either way.
    pub(super) fn silence(
        &self,
        confirmers: &[Evidence],
        context: &GossipContext<'_>,
    ) -> Option<Duration> {
        if self.is_refused(confirmers) {
            return None;
        }
        context.isolated_for()
    }

    fn is_refused(&self, confirmers: &[Evidence]) -> bool {
        self.evidence == Evidence::Refused || confirmers.contains(&Evidence::Refused)
    }

    /// Returns true if this node should not declare the suspect failed yet, because this node itself appears to be, or
    /// to have just been, cut off from the network. Always false if the suspect is the only other member, or if its
    /// host has refused a connection.
    pub(super) fn is_isolated(&self, confirmers: &[Evidence], context: &GossipContext<'_>) -> bool {
        if context.others() <= 1 || self.is_refused(confirmers) {
            return false;
        }

        match context.isolated_for() {
            Some(silence) => silence < ISOLATION_GRACE,
            None => self.may_have_missed_refutation(context),
        }
    }

    /// Returns true if the suspect may have refuted without this node hearing of it. That is possible if this node was
    /// cut off when the suspicion timeout started, or has received no message since then.
    fn may_have_missed_refutation(&self, context: &GossipContext<'_>) -> bool {
        self.was_isolated
            || context
                .members
                .last_contact()
                .is_some_and(|at| at <= self.since)
    }

    /// Returns true if there is reason to doubt that the suspect has failed. Either it has sent a message since the
    /// suspicion timeout started, or other members are reachable and none of them confirms the suspicion.
    pub(super) fn is_uncorroborated(
        &self,
        confirmers: &[Evidence],
        context: &GossipContext<'_>,
    ) -> bool {
        let heard = context.members.heard(&self.accused.id);
        let was_suspect_heard =
            heard.is_some_and(|heard| heard.at > self.since && heard.peer == self.accused);
        if was_suspect_heard {
            return true;
        }
        if !confirmers.is_empty() {
            return false;
        }

        context
            .swim
            .members()
            .filter(|peer| peer.id != self.accused.id)
            .any(|peer| context.members.was_heard_since(&peer.id, self.since))
    }

    /// Counts one postponement of the failure declaration. Returns false if the limit has already been reached.
    pub(super) fn try_postpone(&mut self) -> bool {
        if self.postponements >= MAX_POSTPONEMENTS {
            return false;
        }
        self.postponements += 1;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gossip::fixture::{ClusterFixture, peer};

    /// A number of other members that is ample to confirm a suspicion.
    const MANY_OTHERS: usize = 8;

    const TIMEOUTS: SuspicionTimeouts = SuspicionTimeouts {
        confirmed: Duration::from_secs(1),
        unreachable: Duration::from_millis(500),
        refused: Duration::from_millis(300),
    };

    fn new_suspicion(evidence: Evidence) -> Suspicion {
        let suspect = SuspicionReport {
            accused: peer(2),
            incarnation: 0,
            evidence,
            source: SuspicionSource::Probe,
        };
        Suspicion::new(&suspect, &ClusterFixture::of([]).context())
    }

    #[test]
    fn confirmations_and_two_refusals_shorten_timeout() {
        use Evidence::{Refused, Silent};

        // `confirmers` holds the evidence of each confirming member, and `others` counts those that could confirm.
        let timeout_secs = |own_evidence, confirmers: &[_], others| {
            new_suspicion(own_evidence)
                .timeout(confirmers, TIMEOUTS, others)
                .as_secs_f64()
        };

        // The timeout falls logarithmically, from four seconds without a confirmation to one second with two.
        assert_eq!(timeout_secs(Silent, &[], MANY_OTHERS), 4.0);
        let after_one = 4.0 - (4.0 - 1.0) * 2_f64.ln() / 3_f64.ln();
        assert!((timeout_secs(Silent, &[Silent], MANY_OTHERS) - after_one).abs() < 0.001);
        assert_eq!(timeout_secs(Silent, &[Silent, Silent], MANY_OTHERS), 1.0);
        assert_eq!(
            timeout_secs(Silent, &[Silent], 1),
            1.0,
            "with three members, only one can confirm"
        );
        assert_eq!(
            timeout_secs(Silent, &[], 0),
            1.0,
            "with two members, none can confirm"
        );

        // Refused connections show that the process has exited, so the shortest timeout applies.
        assert_eq!(
            timeout_secs(Refused, &[], MANY_OTHERS),
            4.0,
            "one refused connection is not enough"
        );
        let shortest = TIMEOUTS.refused.as_secs_f64();
        assert_eq!(timeout_secs(Refused, &[Refused], MANY_OTHERS), shortest);
        assert_eq!(
            timeout_secs(Refused, &[], 0),
            shortest,
            "one refusal is enough if no other member can probe"
        );
    }

    /// A TCP connection to the suspect has timed out. That evidence no longer counts once the suspicion restarts.
    #[test]
    fn connect_timeout_shortens_only_first_confirmed_timeout() {
        let mut suspicion = Suspicion {
            connect_timed_out: true,
            ..new_suspicion(Evidence::Silent)
        };

        let one_confirmation = [Evidence::Silent];
        let two_confirmations = [Evidence::Silent; 2];
        let one_other_member = 1;
        let no_other_members = 0;
        assert!(TIMEOUTS.unreachable < TIMEOUTS.confirmed);

        // The short timeout needs two confirmations, or one if only one member can confirm.
        assert_eq!(
            suspicion.timeout(&two_confirmations, TIMEOUTS, MANY_OTHERS),
            TIMEOUTS.unreachable
        );
        assert_eq!(
            suspicion.timeout(&one_confirmation, TIMEOUTS, one_other_member),
            TIMEOUTS.unreachable
        );

        // With fewer, the connection timeout makes no difference.
        let ordinary = new_suspicion(Evidence::Silent);
        assert_eq!(
            suspicion.timeout(&one_confirmation, TIMEOUTS, MANY_OTHERS),
            ordinary.timeout(&one_confirmation, TIMEOUTS, MANY_OTHERS)
        );
        assert_eq!(
            suspicion.timeout(&[], TIMEOUTS, MANY_OTHERS),
            TIMEOUTS.confirmed * UNCONFIRMED_FACTOR
        );
        assert_eq!(
            suspicion.timeout(&[], TIMEOUTS, no_other_members),
            TIMEOUTS.confirmed
        );

        suspicion.restart(&ClusterFixture::of([]).context());
        assert_eq!(
            suspicion.timeout(&two_confirmations, TIMEOUTS, MANY_OTHERS),
            TIMEOUTS.confirmed
        );
    }

    #[test]
    fn declaration_is_postponed_at_most_three_times() {
        let mut suspicion = new_suspicion(Evidence::Silent);

        let tries: Vec<_> = (0..5).map(|_| suspicion.try_postpone()).collect();

        assert_eq!(tries, [true, true, true, false, false]);
    }
}
