//! The failure detector: tracks which members are suspected, how long they have to refute, and when they are declared
//! failed. In foca a suspicion is a single timer on the probing node. Here the timeout shrinks as other members confirm
//! (Lifeguard's dynamic suspicion), other members are asked to probe at once instead of in their own time, and the
//! suspect is notified directly.

mod accusers;
mod asking;
mod case;
mod checks;
mod health;
mod probe;
mod speech;
#[cfg(test)]
mod tests;
mod trouble;
pub(super) mod turns;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use rand::rngs::StdRng;

use self::{
    accusers::Accusers,
    asking::{accusing_ping, announce, ask_others, warning},
    case::{Case, Waits},
    checks::{Check, Checks},
    health::Health,
    probe::{Outcome, Probes},
    speech::Speech,
    trouble::Trouble,
};
pub(super) use self::{
    case::doubt,
    probe::{Transport, Way},
};
use super::{
    action::{Action, Draft, Judge, Purpose, Question, Source, Suspect, Telling},
    clock::{Tick, Wait},
    facts::Facts,
    output::NoAnswer,
    peer::Peer,
    roster::{Change, Life, Roster},
    rumours::{Accusation, Evidence, Rumour},
    swim::{
        foca_adapter::Sent,
        member::{MemberState, SwimStatus},
        message::{MessageType, SwimHeader},
        timer::SwimTimer,
    },
    timing::Timing,
};
use crate::node::NodeId;

/// The failure detector's state: open suspicions, and the probe history of each member.
#[derive(Debug, Default)]
pub(super) struct Detector {
    /// Suspicions that this node is tracking, by suspected member.
    cases: BTreeMap<NodeId, Case>,
    checks: Checks,
    accusers: Accusers,
    /// Time of the last reminder sent to each suspect that is still sending messages but has not refuted.
    reminded: BTreeMap<NodeId, Instant>,
    /// Members that another node has declared failed, and for which a timer is running to apply that declaration.
    sentenced: BTreeSet<NodeId>,
    probes: Probes,
    speech: Speech,
    trouble: Trouble,
    health: Health,
    /// Number of suspicions that this node has opened since startup.
    suspicions: u64,
}

impl Detector {
    /// Adds evidence to the open suspicion of a member. Returns false if no matching suspicion is open.
    pub(super) fn add_evidence(
        &mut self,
        suspect: &Suspect,
        facts: &Facts<'_>,
        out: &mut Vec<Action>,
    ) -> bool {
        let Suspect { accused, incarnation, evidence, source } = *suspect;
        let case = self.cases.get_mut(&accused.id);
        let Some(case) = case.filter(|case| case.accused == accused && case.incarnation >= incarnation)
        else {
            return false;
        };
        case.doubted |= source == Source::Verdict;
        if evidence == Evidence::Refused && case.evidence != evidence {
            case.evidence = evidence;
            self.accuse(&accused, incarnation, evidence, facts, out);
            self.plan_verdict(&accused.id, facts, out);
        }
        true
    }

    /// Starts tracking a suspicion and notifies the suspect and other members. Does nothing unless foca has marked the
    /// member as suspect at this incarnation.
    pub(super) fn open_case(
        &mut self,
        suspect: &Suspect,
        facts: &Facts<'_>,
        rng: &mut StdRng,
        out: &mut Vec<Action>,
    ) {
        let Suspect { accused, incarnation, evidence, source } = *suspect;
        if !facts.roster.state(&accused).is_suspect_at(incarnation) {
            return;
        }
        let case = Case::new(suspect, facts);
        let is_announced = case.is_announced;
        self.cases.insert(accused.id, case);
        self.suspicions += 1;
        self.accuse(&accused, incarnation, evidence, facts, out);
        out.push(warning(&accused, incarnation));
        match source {
            Source::Probe | Source::Verdict => ask_others(&accused, incarnation, facts, rng, out),
            Source::Check => {}
        }
        if is_announced {
            announce(&MemberState::new(accused, incarnation, SwimStatus::Suspect), facts, out);
        }
        self.plan_verdict(&accused.id, facts, out);
    }

    /// Gossips that this node suspects a member, unless enough other members have already reported the same.
    fn accuse(
        &self,
        accused: &Peer,
        incarnation: u16,
        evidence: Evidence,
        facts: &Facts<'_>,
        out: &mut Vec<Action>,
    ) {
        let said = Accusation { from: facts.me().id, accused: *accused, incarnation, evidence };
        if !self.has_enough(&said) {
            out.push(Action::Tell(Rumour::Accused(said)));
        }
    }

    /// Returns true if enough equivalent accusations against the member are known that another would be redundant.
    pub(super) fn has_enough(&self, said: &Accusation) -> bool {
        self.accusers.are_enough(said)
    }

    /// Handles another node's accusation, that is, its report that it suspects a member.
    ///
    /// This node refutes accusations against itself, even second-hand ones: a partitioned accuser cannot notify it
    /// directly, and an unrefuted accusation could confirm an unrelated suspicion an hour later.
    pub(super) fn hear_accusation(&mut self, said: Accusation, facts: &Facts<'_>, out: &mut Vec<Action>) {
        let Accusation { from, accused, incarnation, .. } = said;
        let me = facts.me();
        if accused == me {
            let suspect = MemberState::new(me, incarnation, SwimStatus::Suspect);
            return out.push(Action::Apply(vec![suspect], Telling::Aloud));
        }
        let is_present = !matches!(facts.roster.state(&accused), Life::Unknown | Life::Other);
        if from != me.id && is_present && !self.has_enough(&said) {
            self.accusers.remember(said);
            self.plan_verdict(&accused.id, facts, out);
        }
    }

    fn verdict_at(&self, case: &Case, facts: &Facts<'_>) -> Instant {
        let patience = self.trouble.patience(case.accused.id, facts.now);
        let confirmed = facts.timing.suspicion * patience;
        // A failed connection is weak evidence if packets are being lost, or if the member was wrongly declared failed
        // before.
        let unreached = if patience > 1 || self.sees_loss() { confirmed } else { facts.timing.unreached };
        let waits = Waits { confirmed, unreached, gone: facts.timing.gone_after() };
        case.verdict_at(&self.confirmers(case), waits, facts.size().saturating_sub(2))
    }

    /// Returns the evidence reported by each other node that confirms this suspicion.
    fn confirmers(&self, case: &Case) -> Vec<Evidence> {
        self.accusers.evidence(&case.accused, case.incarnation)
    }

    /// Schedules the next review of a suspicion: when it times out or when the suspect is due another notification,
    /// whichever comes first.
    fn plan_verdict(&self, id: &NodeId, facts: &Facts<'_>, out: &mut Vec<Action>) {
        if let Some(case) = self.cases.get(id) {
            let at = self.verdict_at(case, facts).min(case.warned + facts.timing.warning_period());
            out.push(Action::At(at.max(facts.now), Tick::Verdict(*id)));
        }
    }

    /// Reviews a suspicion, and declares the member failed if the suspicion has timed out.
    ///
    /// When its suspicion timer fires, foca 2.0.0 tells the member that it is down even if it refuted in time. The
    /// healthy member then rejoins under a new generation, and at 20 % packet loss a three-node cluster never
    /// stabilises. The timeout of a refuted suspicion is therefore never passed to foca.
    pub(super) fn review(&mut self, id: NodeId, facts: &Facts<'_>, rng: &mut StdRng, out: &mut Vec<Action>) {
        let Some(case) = self.cases.get(&id) else { return };
        let (accused, incarnation) = (case.accused, case.incarnation);
        if !facts.roster.state(&accused).is_suspect_at(incarnation) {
            self.cases.remove(&id);
            return;
        }
        if self.verdict_at(case, facts) > facts.now {
            // Notify the suspect again: the earlier datagram may have been lost, or dropped by a flooded host.
            if let Some(case) = self.cases.get_mut(&id)
                && case.warned + facts.timing.warning_period() <= facts.now
            {
                case.warned = facts.now;
                out.push(warning(&accused, incarnation));
            }
            return self.plan_verdict(&id, facts, out);
        }
        let confirmers = self.confirmers(case);
        if case.is_cut_off(&confirmers, facts) {
            return self.begin_again(id, facts, rng, out);
        }
        let is_alone = facts.others() > 1 && case.silence(&confirmers, facts).is_some();
        let unshared = case.is_unshared(&confirmers, facts);
        if unshared && self.cases.get_mut(&id).is_some_and(Case::try_put_off) {
            return self.begin_again(id, facts, rng, out);
        }
        if self.cases.remove(&id).is_some_and(|case| case.is_announced) && !unshared {
            announce(&MemberState::new(accused, incarnation, SwimStatus::Down), facts, out);
        }
        let judge = if is_alone { Judge::CutOff } else { Judge::Connected };
        out.push(Action::Condemn { accused, incarnation, judge });
    }

    /// Restarts a suspicion's timeout, notifies the suspect, and asks other members to probe it again.
    fn begin_again(&mut self, id: NodeId, facts: &Facts<'_>, rng: &mut StdRng, out: &mut Vec<Action>) {
        let Some(case) = self.cases.get_mut(&id) else { return };
        case.begin(facts);
        let (accused, incarnation) = (case.accused, case.incarnation);
        out.push(warning(&accused, incarnation));
        ask_others(&accused, incarnation, facts, rng, out);
        self.plan_verdict(&id, facts, out);
    }

    /// Restarts the timeout of every suspicion after this process was paused, since it could not receive refutations
    /// during the pause.
    pub(super) fn begin_all_again(&mut self, now: Instant) {
        self.cases.values_mut().for_each(|case| (case.since, case.is_unreached) = (now, false));
    }

    /// Starts a confirmation probe, over both UDP and TCP, of a member that `asker` suspects.
    pub(super) fn check(
        &mut self,
        asker: Peer,
        accused: &Peer,
        incarnation: u16,
        facts: &Facts<'_>,
        out: &mut Vec<Action>,
    ) {
        let Some(known) = facts.roster.active_state(accused) else { return };
        // The request does not include the suspect's address, so use the locally known one.
        let accused = known.peer;
        if known.incarnation > incarnation {
            return out.push(Action::Send(asker, Draft::update(known)));
        }
        if !self.checks.try_begin(accused, asker, facts.now) {
            return;
        }
        out.push(warning(&accused, incarnation));
        let question = Question::Swim(accused, accusing_ping(&accused, incarnation));
        out.push(Action::Ask { to: accused.addr(), question, purpose: Purpose::Check(accused) });
        let wait = Wait::Exactly(self.answer_within(facts.timing) * 2);
        out.push(Action::After(wait, Tick::CheckEnds(accused.id)));
    }

    /// Ends a confirmation probe after a response, a refused connection or a timeout, and reports the result to the
    /// nodes that requested it.
    pub(super) fn end_check(
        &mut self,
        id: &NodeId,
        evidence: Evidence,
        facts: &Facts<'_>,
        out: &mut Vec<Action>,
    ) {
        let Some(Check { accused, since, askers }) = self.checks.end(id) else { return };
        let Some(known) = facts.roster.active_state(&accused) else { return };
        let heard = facts.roster.heard(id);
        let answered = heard.is_some_and(|heard| heard.life == accused && heard.at >= since);
        if answered && evidence == Evidence::Silent {
            let tell = |asker| Action::Send(asker, Draft::update(known));
            return out.extend(askers.into_iter().map(tell));
        }
        let incarnation = known.incarnation;
        out.push(Action::Suspect(Suspect { accused, incarnation, evidence, source: Source::Check }));
        let said = Accusation { from: facts.me().id, accused, incarnation, evidence };
        let item = Rumour::Accused(said).encode();
        out.extend(askers.into_iter().map(|asker| Action::Send(asker, Draft::item(item.clone()))));
    }

    /// Handles the end of a TCP ping or confirmation probe. `failure` is `None` if a response arrived.
    pub(super) fn end_stream(
        &mut self,
        purpose: Purpose,
        failure: Option<&NoAnswer>,
        facts: &Facts<'_>,
        out: &mut Vec<Action>,
    ) {
        match (purpose, failure) {
            (Purpose::Ping(accused) | Purpose::Check(accused), Some(NoAnswer::Unreached(_))) => {
                if let Some(case) = self.cases.get_mut(&accused.id).filter(|case| case.accused == accused) {
                    case.is_unreached = true;
                    self.plan_verdict(&accused.id, facts, out);
                }
            }
            (Purpose::Ping(target), Some(NoAnswer::Refused)) => self.note_refused_ping(target, facts, out),
            (Purpose::Check(accused), Some(NoAnswer::Refused)) => {
                self.end_check(&accused.id, Evidence::Refused, facts, out);
            }
            (Purpose::Check(accused), _) if self.checks.is_answered(&accused.id, facts.roster) => {
                self.end_check(&accused.id, Evidence::Silent, facts, out);
            }
            _ => {}
        }
    }

    /// Handles a refused connection for a TCP ping, which suggests that the target's process has exited.
    fn note_refused_ping(&self, target: Peer, facts: &Facts<'_>, out: &mut Vec<Action>) {
        if let Some((_, sent)) = self.probes.open().filter(|(open, _)| *open == target)
            && !self.speech.has_spoken(&target, sent, facts)
            && let Some(known) = facts.roster.active_state(&target)
        {
            let (incarnation, evidence) = (known.incarnation, Evidence::Refused);
            let suspect = Suspect { accused: target, incarnation, evidence, source: Source::Probe };
            out.push(Action::Suspect(suspect));
        }
    }

    /// Handles another node's declaration that an active member has failed. That node may have been partitioned from
    /// the member or from the whole cluster, so the declaration is applied only after the member has been suspect here
    /// for long enough to refute.
    pub(super) fn hear_verdict(&mut self, verdict: &MemberState, facts: &Facts<'_>, out: &mut Vec<Action>) {
        let (accused, incarnation) = (verdict.peer, verdict.incarnation);
        if self.is_doubted(&accused) {
            return;
        }
        let Some(since) = facts.roster.state(&accused).suspect_since(incarnation) else {
            return doubt(&accused, incarnation, facts, out);
        };
        let at = since + facts.timing.gone_after();
        if at <= facts.now {
            self.carry_out(&accused, incarnation, facts, out);
        } else if self.sentenced.insert(accused.id) {
            out.push(Action::At(at, Tick::Sentence { accused, incarnation }));
        }
    }

    fn is_doubted(&self, accused: &Peer) -> bool {
        self.cases.get(&accused.id).is_some_and(|case| case.doubted && case.accused == *accused)
    }

    /// Applies another node's failure declaration if the member has had time to refute and is still suspect.
    pub(super) fn carry_out(
        &mut self,
        accused: &Peer,
        incarnation: u16,
        facts: &Facts<'_>,
        out: &mut Vec<Action>,
    ) {
        self.sentenced.remove(&accused.id);
        if facts.roster.state(accused).suspect_since(incarnation).is_some() && !self.is_doubted(accused) {
            let down = MemberState::new(*accused, incarnation, SwimStatus::Down);
            out.push(Action::Apply(vec![down], Telling::Aloud));
        }
    }

    /// Reminds a suspect, after a message from it, that it is suspected. The first notification may have been lost, and
    /// the member stays suspect until it refutes.
    pub(super) fn remind(&mut self, heard: &Peer, facts: &Facts<'_>, out: &mut Vec<Action>) {
        let Life::Suspect { incarnation, .. } = facts.roster.state(heard) else { return };
        let is_due = |at: &Instant| facts.now >= *at + facts.timing.gone_after();
        if self.reminded.get(&heard.id).is_none_or(is_due) {
            self.reminded.insert(heard.id, facts.now);
            out.push(warning(heard, incarnation));
        }
    }

    /// Records a message that foca is about to send. Having to refute a suspicion worsens the local health score.
    pub(super) fn note_sent(&mut self, sent: &Sent, roster: &Roster, now: Instant) {
        if sent.refutes {
            self.health.worsen(1);
        }
        self.probes.note_sent(sent, roster, now);
    }

    /// Records a received SWIM message. Returns the round-trip time if it is the first UDP ack for the current probe.
    pub(super) fn note_received(
        &mut self,
        header: &SwimHeader,
        transport: Transport,
        facts: &Facts<'_>,
        out: &mut Vec<Action>,
    ) -> Option<Duration> {
        let round_trip = self.probes.note_answer(header, transport, facts.now);
        self.probes.relay(header, facts.timing, out);
        let last = self.probes.reached().map(|(_, sent)| sent);
        let begins = matches!(header.message, MessageType::Ping(_)) && turns::is_due(last, facts);
        out.extend(begins.then_some(Action::Probe));
        round_trip
    }

    /// Records a nack: a member asked to probe indirectly got no response from the target either.
    pub(super) fn note_nack(&mut self, number: u8) {
        self.probes.note_nack(number);
    }

    /// Sends a nack to the node that requested an indirect probe, unless the target has responded.
    pub(super) fn tell_nack(&mut self, asker: Peer, target: NodeId, number: u8, out: &mut Vec<Action>) {
        self.probes.tell_nack(asker, target, number, out);
    }

    /// Retries the current probe over TCP and indirectly through other members, if the target has not responded yet.
    pub(super) fn ask_otherwise(&mut self, facts: &Facts<'_>, rng: &mut StdRng, out: &mut Vec<Action>) {
        self.probes.ask_otherwise(facts, rng, out);
    }

    /// Ends the current probe just before the next one starts, and suspects the target if it did not respond. If the
    /// target missed the probe but its own messages still arrive (one-way connectivity), returns its id instead of
    /// suspecting it.
    pub(super) fn end_probe(&mut self, facts: &Facts<'_>, out: &mut Vec<Action>) -> Option<NodeId> {
        let speaker = self.speech.answer(&mut self.probes, facts);
        if speaker.is_none()
            && let Some((accused, incarnation)) = self.probes.silent(facts)
        {
            let (evidence, source) = (Evidence::Silent, Source::Probe);
            out.push(Action::Suspect(Suspect { accused, incarnation, evidence, source }));
        }
        match self.probes.end() {
            Some(Outcome::Answered) => self.health.improve(),
            Some(Outcome::Failed { silent_helpers }) => self.health.worsen(silent_helpers.unwrap_or(1)),
            None => {}
        }
        speaker
    }

    /// Worsens the local health score because this node is running slowly.
    pub(super) fn note_slow(&mut self) {
        self.health.worsen(1);
    }

    /// Returns the probe response timeout, scaled by the local health score.
    fn answer_within(&self, timing: &Timing) -> Duration {
        self.health.stretch(self.probes.wait(timing))
    }

    /// Returns the actual delay for a timer that foca requested after `wait`. Probe timers take longer if local health
    /// is poor or the network is slow.
    pub(super) fn pace(&self, timer: &SwimTimer, wait: Duration, timing: &Timing) -> Wait {
        self.probes.pace(timer, wait, self.health, timing)
    }

    /// Records a change in a member's state for flap detection. Returns the time until which the member counts as
    /// degraded, if this change may have extended it.
    pub(super) fn note_change(
        &mut self,
        change: &Change,
        confirmed: Duration,
        now: Instant,
    ) -> Option<Instant> {
        self.trouble.note_change(change, confirmed, now)
    }

    /// Returns true if a member is flapping, or if its messages arrive but its address is unreachable.
    pub(super) fn is_degraded(&self, id: NodeId, now: Instant) -> bool {
        self.trouble.degraded_until(id, now).is_some() || self.speech.is_unreachable(&id)
    }

    /// Returns true if UDP probes of live members were recently lost.
    pub(super) fn sees_loss(&self) -> bool {
        self.probes.sees_loss()
    }

    /// Returns a member's round-trip time and the path by which it last answered a probe.
    pub(super) fn way(&self, id: &NodeId) -> Way {
        self.probes.way(id)
    }

    /// Returns the number of suspicions that this node has opened since startup.
    pub(super) fn suspicions(&self) -> u64 {
        self.suspicions
    }

    /// Drops all state about nodes for which `known` returns false.
    pub(super) fn retain(&mut self, known: impl Fn(&NodeId) -> bool) {
        self.accusers.retain(&known);
        self.cases.retain(|id, _| known(id));
        self.checks.retain(&known);
        self.reminded.retain(|id, _| known(id));
        self.sentenced.retain(&known);
        self.probes.retain(&known);
        self.speech.retain(&known);
        self.trouble.retain(known);
    }

    /// Clears all suspicions, both this node's own and those reported by other nodes.
    pub(super) fn forget_suspicions(&mut self) {
        let Self { cases, checks, accusers, reminded, sentenced, .. } = self;
        cases.clear();
        (*checks, *accusers) = (Checks::default(), Accusers::default());
        reminded.clear();
        sentenced.clear();
    }
}
