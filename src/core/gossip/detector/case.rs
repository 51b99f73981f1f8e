//! One suspicion that this node follows up: how long the accused has to refute it, and what speaks for the accused.

use std::time::{Duration, Instant};

use crate::gossip::{
    action::{Action, Source, Suspect},
    facts::Facts,
    peer::Peer,
    roster::Life,
    rumours::Evidence,
};

/// Factor between the wait of an unconfirmed suspicion and that of a confirmed one. Others are asked at once, so that a
/// dead member's suspicion is confirmed within two waits for an answer; six as in Lifeguard would only add to the case of a
/// node that nobody answers, which is the one at fault.
const UNCONFIRMED: u32 = 4;
/// Number of confirmations for the shortest wait; fewer are needed if fewer members could confirm. Lifeguard's K.
pub(super) const CONFIRMATIONS: usize = 2;
/// Number of times that a verdict is put off because nobody confirms it though others are heard from.
const PUT_OFF: u32 = 3;
/// Time for which a node that hears nobody judges nobody: it is cut off or stands still, and the fault is its own. Its
/// quorum is stale meanwhile, and so not claimed. The outages of Rapid's campaign take 20 s; an operator who looks half a
/// minute later should see who is missing, for it may be true that all others are gone.
const CUT_OFF_JUDGES_AFTER: Duration = Duration::from_secs(25);

/// A suspicion that this node follows up.
#[derive(Debug)]
pub(super) struct Case {
    pub(super) accused: Peer,
    pub(super) incarnation: u16,
    /// Time from which on the accused has its time to refute.
    pub(super) since: Instant,
    /// Time at which the accused was last told.
    pub(super) warned: Instant,
    pub(super) evidence: Evidence,
    /// Set if its host has taken no connection from this node, so that it is not the process alone that stands still.
    pub(super) is_unreached: bool,
    /// Set if it began with the refusal of this node's own probe. One node in a period finds a crash so, and no overload looks like
    /// it, so that this one can afford to tell everybody.
    pub(super) is_announced: bool,
    put_off: u32,
    /// Set if it began with another node's verdict, which is not to be believed before it has run out.
    pub(super) doubted: bool,
    /// Set if this node heard nobody when the accused was given its time.
    deaf: bool,
}

/// Times that a suspicion may take.
#[derive(Debug, Clone, Copy)]
pub(super) struct Waits {
    /// Wait of a confirmed suspicion.
    pub(super) confirmed: Duration,
    /// Wait of a confirmed suspicion if the host is silent, too.
    pub(super) unreached: Duration,
    /// Wait if hosts say that the process is gone.
    pub(super) gone: Duration,
}

impl Case {
    /// Opens the case of a suspicion.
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

    /// Gives the accused its time from now on.
    pub(super) fn begin(&mut self, facts: &Facts<'_>) {
        (self.since, self.warned, self.is_unreached) = (facts.now, facts.now, false);
        self.deaf = facts.long_silence().is_some();
    }

    /// Time at which the accused has had its time. `confirmers` is the evidence that others found, `others` the number of
    /// members that could confirm.
    pub(super) fn verdict_at(&self, confirmers: &[Evidence], waits: Waits, others: usize) -> Instant {
        self.since + self.wait(confirmers, waits, others)
    }

    fn wait(&self, confirmers: &[Evidence], waits: Waits, others: usize) -> Duration {
        let needed = CONFIRMATIONS.min(others);
        let confirmations = confirmers.len().min(needed);
        let refused = confirmers.iter().filter(|evidence| **evidence == Evidence::Refused).count()
            + usize::from(self.evidence == Evidence::Refused);
        // One host's word is not enough if another could look: a firewall refuses, too.
        if refused > needed.min(1) {
            return waits.gone.min(waits.confirmed);
        }
        let (shortest, longest) = (waits.confirmed, waits.confirmed * UNCONFIRMED);
        if confirmations == needed {
            // A node that nobody confirms cannot tell whose host is cut off.
            return if self.is_unreached && needed > 0 { waits.unreached.min(shortest) } else { shortest };
        }
        let counted = |count: usize| f64::from(u32::try_from(count + 1).unwrap_or(u32::MAX)).ln();
        longest - (longest - shortest).mul_f64(counted(confirmations) / counted(needed))
    }

    /// Time for which this node has heard nobody at all, if that is long and no host has refused it.
    pub(super) fn silence(&self, confirmers: &[Evidence], facts: &Facts<'_>) -> Option<Duration> {
        facts.long_silence().filter(|_| !self.is_refused(confirmers))
    }

    fn is_refused(&self, confirmers: &[Evidence]) -> bool {
        self.evidence == Evidence::Refused || confirmers.contains(&Evidence::Refused)
    }

    /// True if this node is cut off and its verdict can wait: it hears nobody, though there are others beside the accused.
    pub(super) fn is_cut_off(&self, confirmers: &[Evidence], facts: &Facts<'_>) -> bool {
        let may_wait = || match facts.long_silence() {
            Some(silence) => silence < CUT_OFF_JUDGES_AFTER,
            None => self.was_unheard(facts),
        };
        facts.others() > 1 && !self.is_refused(confirmers) && may_wait()
    }

    /// True if the accused had no time in which this node could have heard it: the node was deaf when that began, or has heard nobody
    /// since. A moment in which it hears somebody in between does not make it a judge.
    fn was_unheard(&self, facts: &Facts<'_>) -> bool {
        self.deaf || facts.roster.last_contact().is_some_and(|at| at <= self.since)
    }

    /// True if the verdict would be this node's alone: the accused itself was heard since, or nobody confirms though
    /// others are there to do so.
    pub(super) fn is_unshared(&self, confirmers: &[Evidence], facts: &Facts<'_>) -> bool {
        let Self { accused, since, .. } = self;
        let heard = facts.roster.heard(&accused.id);
        let itself = heard.is_some_and(|heard| heard.at > *since && heard.life == *accused);
        let mut others = facts.engine.members().map(|peer| peer.id).filter(|id| *id != accused.id);
        itself || (confirmers.is_empty() && others.any(|id| facts.roster.was_heard_since(&id, *since)))
    }

    /// Puts the verdict off once more; false if that was done often enough.
    pub(super) fn try_put_off(&mut self) -> bool {
        let may = self.put_off < PUT_OFF;
        self.put_off += u32::from(may);
        may
    }
}

/// Suspects a member against which nothing was heard here, because another node calls it failed. It gets the chance to
/// refute: another's word alone kills nobody.
pub(in crate::gossip) fn doubt(accused: &Peer, at: u16, facts: &Facts<'_>, out: &mut Vec<Action>) {
    // The former side of a node that has given way may say so for a while.
    if facts.is_settling {
        return;
    }
    // A member that has refuted a later suspicion has refuted this one.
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
