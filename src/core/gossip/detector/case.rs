//! Tracks a single suspicion: computes its timeout, and decides whether the failure declaration should be postponed.

use std::time::{Duration, Instant};

use crate::gossip::{
    action::{Action, Source, Suspect},
    facts::Facts,
    peer::Peer,
    roster::Life,
    rumours::Evidence,
};

/// Ratio of the unconfirmed suspicion timeout to the confirmed one. Other members are asked to confirm immediately, so
/// a dead member's suspicion is confirmed within two probe timeouts. Lifeguard's factor of six would only prolong the
/// suspicions of a node that gets no responses at all, which is itself the faulty one.
const UNCONFIRMED: u32 = 4;
/// Number of confirmations at which the suspicion timeout reaches its minimum (Lifeguard's K). Fewer are needed if
/// fewer members are available to confirm.
pub(super) const CONFIRMATIONS: usize = 2;
/// Maximum number of times that a failure declaration is postponed because reachable members do not confirm it, or
/// because the suspect is still sending messages.
const PUT_OFF: u32 = 3;
/// How long a node that receives no messages at all refrains from declaring failures, since it is probably partitioned
/// or stalled itself. Meanwhile its view is stale and it does not report a quorum. The value exceeds the 20 s outages
/// in the Rapid paper's experiments, but an operator who looks after half a minute should see which members are
/// missing, because all the others may really be down.
const CUT_OFF_JUDGES_AFTER: Duration = Duration::from_secs(25);

/// An open suspicion of one member.
#[derive(Debug)]
pub(super) struct Case {
    pub(super) accused: Peer,
    pub(super) incarnation: u16,
    /// Time at which the suspicion timeout started, or was last restarted.
    pub(super) since: Instant,
    /// Time at which the suspect was last notified.
    pub(super) warned: Instant,
    pub(super) evidence: Evidence,
    /// Set if a TCP connection to the suspect's host timed out, which indicates a host or network outage rather than
    /// just a stalled process.
    pub(super) is_unreached: bool,
    /// Set if the suspicion began when this node's own probe had its connection refused. Only one node per probe period
    /// detects a crash this way, and overload does not cause refusals, so that node can afford to notify other members
    /// directly.
    pub(super) is_announced: bool,
    put_off: u32,
    /// Set if the suspicion was prompted by another node's failure declaration. That declaration is not applied until
    /// this suspicion times out.
    pub(super) doubted: bool,
    /// Set if this node had received no messages for a long time when the suspicion timeout started.
    deaf: bool,
}

/// The suspicion timeouts for each kind of evidence.
#[derive(Debug, Clone, Copy)]
pub(super) struct Waits {
    /// Timeout for a confirmed suspicion.
    pub(super) confirmed: Duration,
    /// Timeout for a confirmed suspicion if TCP connections to the host also time out.
    pub(super) unreached: Duration,
    /// Timeout if the host refuses connections, which indicates that the process has exited.
    pub(super) gone: Duration,
}

impl Case {
    /// Opens a suspicion, starting its timeout now.
    pub(super) fn new(suspect: &Suspect, facts: &Facts<'_>) -> Self {
        let Suspect { accused, incarnation, evidence, source } = *suspect;
        let (since, doubted) = (facts.now, source == Source::Verdict);
        let deaf = facts.long_silence().is_some();
        Self {
            accused,
            incarnation,
            since,
            warned: since,
            evidence,
            is_unreached: false,
            is_announced: source == Source::Probe && evidence == Evidence::Refused,
            put_off: 0,
            doubted,
            deaf,
        }
    }

    /// Restarts the suspicion timeout.
    pub(super) fn begin(&mut self, facts: &Facts<'_>) {
        (self.since, self.warned, self.is_unreached) = (facts.now, facts.now, false);
        self.deaf = facts.long_silence().is_some();
    }

    /// Returns the time at which the suspicion times out. `confirmers` is the evidence reported by other nodes, and
    /// `others` is the number of members that could confirm.
    pub(super) fn verdict_at(&self, confirmers: &[Evidence], waits: Waits, others: usize) -> Instant {
        self.since + self.wait(confirmers, waits, others)
    }

    fn wait(&self, confirmers: &[Evidence], waits: Waits, others: usize) -> Duration {
        let needed = CONFIRMATIONS.min(others);
        let confirmations = confirmers.len().min(needed);
        let refused = confirmers.iter().filter(|evidence| **evidence == Evidence::Refused).count()
            + usize::from(self.evidence == Evidence::Refused);
        // One refused connection is not enough if another member could check too: a firewall also refuses connections.
        if refused > needed.min(1) {
            return waits.gone.min(waits.confirmed);
        }
        let (shortest, longest) = (waits.confirmed, waits.confirmed * UNCONFIRMED);
        if confirmations == needed {
            // Without any confirmation, this node cannot tell whether its own host or the suspect's is partitioned.
            return if self.is_unreached && needed > 0 { waits.unreached.min(shortest) } else { shortest };
        }
        let counted = |count: usize| f64::from(u32::try_from(count + 1).unwrap_or(u32::MAX)).ln();
        longest - (longest - shortest).mul_f64(counted(confirmations) / counted(needed))
    }

    /// Returns how long this node has received no messages at all, if that is abnormally long and the suspect's host
    /// has not refused a connection.
    pub(super) fn silence(&self, confirmers: &[Evidence], facts: &Facts<'_>) -> Option<Duration> {
        facts.long_silence().filter(|_| !self.is_refused(confirmers))
    }

    fn is_refused(&self, confirmers: &[Evidence]) -> bool {
        self.evidence == Evidence::Refused || confirmers.contains(&Evidence::Refused)
    }

    /// Returns true if the failure declaration should wait because this node appears to be isolated: it receives no
    /// messages, although the cluster has members other than the suspect.
    pub(super) fn is_cut_off(&self, confirmers: &[Evidence], facts: &Facts<'_>) -> bool {
        let may_wait = || match facts.long_silence() {
            Some(silence) => silence < CUT_OFF_JUDGES_AFTER,
            None => self.was_unheard(facts),
        };
        facts.others() > 1 && !self.is_refused(confirmers) && may_wait()
    }

    /// Returns true if this node may have been unable to receive a refutation: it was isolated when the timeout
    /// started, or has received nothing since. Brief contact after isolation is not enough to declare a failure.
    fn was_unheard(&self, facts: &Facts<'_>) -> bool {
        self.deaf || facts.roster.last_contact().is_some_and(|at| at <= self.since)
    }

    /// Returns true if only this node would consider the member failed: either the suspect has sent a message since the
    /// timeout started, or other members are reachable and none confirms.
    pub(super) fn is_unshared(&self, confirmers: &[Evidence], facts: &Facts<'_>) -> bool {
        let Self { accused, since, .. } = self;
        let heard = facts.roster.heard(&accused.id);
        let itself = heard.is_some_and(|heard| heard.at > *since && heard.life == *accused);
        let mut others = facts.engine.members().map(|peer| peer.id).filter(|id| *id != accused.id);
        itself || (confirmers.is_empty() && others.any(|id| facts.roster.was_heard_since(&id, *since)))
    }

    /// Counts one postponement of the failure declaration. Returns false if the limit has already been reached.
    pub(super) fn try_put_off(&mut self) -> bool {
        let may = self.put_off < PUT_OFF;
        self.put_off += u32::from(may);
        may
    }
}

/// Suspects a member that is alive in the local view because another node has declared it failed. This lets the member
/// refute: a remote declaration alone never marks it as failed.
pub(in crate::gossip) fn doubt(accused: &Peer, at: u16, facts: &Facts<'_>, out: &mut Vec<Action>) {
    // After this node has rejoined across a healed partition, its former side may keep sending outdated declarations
    // for a while.
    if facts.is_settling {
        return;
    }
    // A higher incarnation means that the member has already refuted this suspicion.
    if let Life::Alive { incarnation } = facts.roster.state(accused)
        && incarnation <= at
        && let Some(accused) = facts.roster.peer(&accused.id)
    {
        let evidence = Evidence::Silent;
        out.push(Action::Suspect(Suspect { accused, incarnation: at, evidence, source: Source::Verdict }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gossip::fixture::{View, peer};

    const WAITS: Waits = Waits {
        confirmed: Duration::from_secs(1),
        unreached: Duration::from_millis(500),
        gone: Duration::from_millis(300),
    };

    fn case(evidence: Evidence) -> Case {
        let suspect = Suspect { accused: peer(2), incarnation: 0, evidence, source: Source::Probe };
        Case::new(&suspect, &View::of([]).facts())
    }

    #[test]
    fn confirmations_shorten_the_wait_and_two_refusals_end_it() {
        use Evidence::{Refused, Silent};
        let wait =
            |evidence, confirmers: &[_], others| case(evidence).wait(confirmers, WAITS, others).as_secs_f64();
        assert_eq!(wait(Silent, &[], 8), 4.0);
        assert!((wait(Silent, &[Silent], 8) - 2.107).abs() < 0.001);
        assert_eq!(wait(Silent, &[Silent, Silent], 8), 1.0);
        assert_eq!(wait(Silent, &[Silent], 1), 1.0, "of three members one can confirm");
        assert_eq!(wait(Silent, &[], 0), 1.0, "of two none can");
        assert_eq!(wait(Refused, &[], 8), 4.0, "one host's word is not enough");
        assert_eq!(wait(Refused, &[Refused], 8), 0.3);
        assert_eq!(wait(Refused, &[], 0), 0.3, "unless nobody else can look");
    }

    #[test]
    fn a_silent_host_shortens_only_the_first_wait_of_a_suspicion_that_others_confirm() {
        let mut case = Case { is_unreached: true, ..case(Evidence::Silent) };
        let wait = |case: &Case, confirmers, others| {
            case.wait(&vec![Evidence::Silent; confirmers], WAITS, others).as_millis()
        };
        let waits = [(2, 8), (1, 1), (1, 8), (0, 8), (0, 0)]
            .map(|(confirmers, others)| wait(&case, confirmers, others));
        assert_eq!(waits, [500, 500, 2_107, 4_000, 1_000]);
        case.begin(&View::of([]).facts());
        assert_eq!(wait(&case, 2, 8), 1_000);
    }

    #[test]
    fn a_verdict_is_put_off_three_times() {
        let mut case = case(Evidence::Silent);
        let tries: Vec<_> = (0..5).map(|_| case.try_put_off()).collect();
        assert_eq!(tries, [true, true, true, false, false]);
    }
}
