//! The failure detector: tracks which members are suspected, how long they have to refute, and when they are declared
//! failed. In foca a suspicion is a single timer on the probing node. Here the timeout shrinks as other members confirm
//! (Lifeguard's dynamic suspicion), other members are asked to probe at once instead of at their next scheduled probe,
//! and the suspect is notified directly.
//!
//! Unlike SWIM's, the suspicion timeout does not grow with the cluster, because each accuser notifies the suspect
//! directly. Members do not forward a failure ahead of the next gossip round, because it would overtake refutations.
//!
//! The regular probes stay inside a datacenter. `extra_probe` runs the others concurrently, with timeouts from
//! `link_rtt`, by which bootstrap also scales its own. `second_opinion` chooses who probes indirectly, and who confirms
//! a suspicion. `sweep` adds probes during a mass failure, with messages that every release understands.

mod confirmations;
mod extra_probe;
mod flapping;
mod link_rtt;
mod local_health;
mod neighbour;
mod one_way_link;
mod pause_check;
mod peer_requested_probe;
mod probe;
pub(super) mod probe_schedule;
mod second_opinion;
mod suspicion;
mod suspicion_messages;
mod sweep;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use rand::{rngs::StdRng, seq::IteratorRandom as _};

pub(super) use self::probe::{PathStats, Transport};
use self::{
    confirmations::Confirmations,
    extra_probe::{ExtraProbes, ProbeAnswer, ProbeFailure, ProbePurpose},
    flapping::FlapDetector,
    local_health::LocalHealthScore,
    one_way_link::OneWayDetector,
    pause_check::PauseCheck,
    peer_requested_probe::{ConfirmProbe, ConfirmProbes},
    probe::{Probes, SwimProbeOutcome},
    suspicion::{CONFIRMATIONS, Suspicion, SuspicionTimeouts},
    suspicion_messages::{
        accusing_ping, confirm_failure, notify_members, notify_suspect, request_confirmations,
    },
    sweep::{Sweeps, is_long_suspected},
};
use super::{
    identity::peer::Peer,
    inter_component_action::{
        Action, DialPurpose, Dissemination, LocalConnectivity, OutboundRequest, SuspicionReport,
        SuspicionSource, SwimMessage,
    },
    members::{MemberLiveness, MemberTable, MemberTransition},
    output::{DialError, Silence},
    read_only_context::GossipContext,
    swim::{
        foca_adapter::{Backlog, OutgoingMessage},
        member::{MemberState, SwimStatus},
        message::{MessageType, SwimHeader},
        timer::SwimTimer,
    },
    sync::rumours::{Accusation, Evidence, Rumour},
    timer_queue::{TimerDelay, TimerEvent},
    timing_profiles::Timing,
};
use crate::{membership::MemberStatus, node::NodeId};

/// Number of members that must ignore a request for an indirect probe for its failure to start a sweep.
const MIN_SILENT_HELPERS: u32 = 2;
/// Number of probes without any message that count as a silence.
const SILENT_PROBES: u32 = 3;
/// Number of open probes and suspicions at which a sweep pauses, and other nodes' declarations are left to it. Each
/// suspicion sends packets until it ends.
const MAX_PENDING: usize = 96;
const MAX_PENDING_WHEN_STARVED: usize = 1;
/// Maximum number of lasting suspicions that are repeated to one member. They fit in a datagram, even with IPv6.
const MAX_REPEATED_SUSPICIONS: usize = 16;
/// Maximum number of stale suspects that are pinged per heal period.
const MAX_STALE_SUSPECT_PINGS: usize = 8;
/// Length of the rumour queue at which accusations are no longer gossiped. Confirmations are also sent directly.
const MAX_QUEUED_ACCUSATIONS: usize = 64;

/// Number of queued status updates at which the same applies. Accusations take four times the space of the suspicion,
/// and would crowd out the verdicts in a mass failure.
const MAX_UPDATES_BESIDE_ACCUSATIONS: usize = 3;

fn max_pending(context: &GossipContext<'_>) -> usize {
    if context.cpu.limits_traffic() {
        MAX_PENDING_WHEN_STARVED
    } else {
        MAX_PENDING
    }
}

fn silent_since(context: &GossipContext<'_>) -> Option<Instant> {
    let shortest = context.timing.time_for_probes(SILENT_PROBES);
    let last_contact = context.members.last_contact()?;
    (context.now >= last_contact + shortest).then_some(last_contact)
}

/// During a sweep, the survivors confirm suspicions directly, and most gossip would go to dead members.
pub(super) fn has_room_for_accusation(backlog: Backlog, sweep_began: Option<Instant>) -> bool {
    sweep_began.is_none()
        && backlog.items < MAX_QUEUED_ACCUSATIONS
        && backlog.updates < MAX_UPDATES_BESIDE_ACCUSATIONS
}

/// The failure detector's state: open suspicions, and the probe history of each member.
#[derive(Debug, Default)]
pub(super) struct Detector {
    /// Suspicions that this node is tracking, by suspected member.
    open_suspicions: BTreeMap<NodeId, Suspicion>,
    confirm_probes: ConfirmProbes,
    confirmations: Confirmations,
    /// For each suspected member, the time at which it was last reminded to refute the suspicion. Reminders go to
    /// suspects that keep sending messages without refuting.
    reminded: BTreeMap<NodeId, Instant>,
    /// Members that another node has declared failed and that still have time to refute. A timer is running for each,
    /// after which this node accepts the failure.
    pending_declarations: BTreeSet<NodeId>,
    probes: Probes,
    extra_probes: ExtraProbes,
    sweeps: Sweeps,
    /// Present from a pause of this process until enough members have answered.
    pause_check: Option<PauseCheck>,
    one_way: OneWayDetector,
    flapping: FlapDetector,
    health: LocalHealthScore,
    /// The last period in which this node heard from nobody, once it has ended.
    last_silence: Option<Silence>,
    /// Number of suspicions that this node has opened since startup.
    suspicions: u64,
}

impl Detector {
    /// Adds evidence to the open suspicion of a member. Returns false if no matching suspicion is open.
    pub(super) fn add_evidence(
        &mut self,
        suspect: &SuspicionReport,
        context: &GossipContext<'_>,
        out: &mut Vec<Action>,
    ) -> bool {
        let SuspicionReport {
            accused,
            incarnation,
            evidence,
            source,
        } = *suspect;

        let Some(suspicion) = self.open_suspicions.get_mut(&accused.id) else {
            return false;
        };
        // The open suspicion does not match if it is about another generation of the member, or an earlier incarnation.
        if suspicion.accused != accused || suspicion.incarnation < incarnation {
            return false;
        }

        // From now on, only the timeout of this suspicion decides, and further declarations are ignored.
        if source == SuspicionSource::Declaration {
            suspicion.from_declaration = true;
        }

        // Stronger evidence is news to the other members, and may shorten the timeout.
        let is_stronger = evidence == Evidence::Refused && suspicion.evidence != Evidence::Refused;
        if is_stronger {
            suspicion.evidence = evidence;
            self.accuse(&accused, incarnation, evidence, context, out);
            self.schedule_review(&accused.id, context, out);
        }
        true
    }

    /// Starts tracking a suspicion and notifies the suspect and other members. Does nothing unless foca has marked the
    /// member as suspect at this incarnation.
    pub(super) fn track_suspicion(
        &mut self,
        report: &SuspicionReport,
        context: &GossipContext<'_>,
        rng: &mut StdRng,
        out: &mut Vec<Action>,
    ) {
        let SuspicionReport {
            accused,
            incarnation,
            evidence,
            source,
        } = *report;
        let liveness = context.members.liveness(&accused);
        if !liveness.is_suspect_at(incarnation) {
            return;
        }

        let suspicion = Suspicion::new(report, context);
        let is_announced = suspicion.is_announced;
        self.open_suspicions.insert(accused.id, suspicion);
        self.suspicions += 1;

        self.accuse(&accused, incarnation, evidence, context, out);
        out.push(notify_suspect(&accused, incarnation));
        match source {
            SuspicionSource::Probe | SuspicionSource::Declaration => {
                request_confirmations(&accused, incarnation, context, rng, out)
            }
            // The node that asked for the check has already asked other members too.
            SuspicionSource::Check => {}
        }
        // This node's own probe was refused, which indicates a crash, so members are told without waiting for gossip.
        // That is not done during a sweep (fast probing in a mass failure), which finds too many crashes.
        if is_announced {
            let suspect = MemberState::new(accused, incarnation, SwimStatus::Suspect);
            notify_members(&suspect, context, out);
        }

        self.schedule_review(&accused.id, context, out);
    }

    /// Gossips that this node suspects a member, unless the rumour queue is too long, or enough other members have
    /// already gossiped the same suspicion.
    fn accuse(
        &self,
        accused: &Peer,
        incarnation: u16,
        evidence: Evidence,
        context: &GossipContext<'_>,
        out: &mut Vec<Action>,
    ) {
        let accusation = Accusation {
            from: context.me().id,
            accused: *accused,
            incarnation,
            evidence,
        };

        let has_room = has_room_for_accusation(context.swim.backlog(), context.sweep_began);
        if has_room && !self.is_redundant(&accusation) {
            out.push(Action::Broadcast(Rumour::Accused(accusation)));
        }
    }

    /// Returns true if enough nodes are already known to suspect the member, on evidence at least as strong, that
    /// gossiping `accusation` would add nothing.
    pub(super) fn is_redundant(&self, accusation: &Accusation) -> bool {
        self.confirmations.is_redundant(accusation)
    }

    /// Handles an accusation: another node's message that it suspects a member.
    ///
    /// If the suspect is this node, it refutes the suspicion, even if the message was only passed on by a third node.
    /// The accuser may be unable to reach this node directly. Left unrefuted, the accusation could count as
    /// confirmation of an unrelated suspicion an hour later.
    pub(super) fn handle_accusation(
        &mut self,
        accusation: Accusation,
        context: &GossipContext<'_>,
        out: &mut Vec<Action>,
    ) {
        let Accusation {
            from,
            accused,
            incarnation,
            ..
        } = accusation;
        let me = context.me();

        if accused == me {
            // The SWIM engine refutes an update that marks this node as suspect.
            let suspect = MemberState::new(me, incarnation, SwimStatus::Suspect);
            out.push(Action::Apply(vec![suspect], Dissemination::Gossiped));
            return;
        }

        // Store the accusation as a confirmation, which may shorten the timeout of this node's own suspicion. This
        // node's own accusation, gossiped back to it, confirms nothing.
        let is_known_generation = !matches!(
            context.members.liveness(&accused),
            MemberLiveness::Unknown | MemberLiveness::OtherGeneration
        );
        if from != me.id && is_known_generation && !self.is_redundant(&accusation) {
            self.confirmations.insert(accusation);
            self.schedule_review(&accused.id, context, out);
        }
    }

    /// Returns when a suspicion times out, given its confirmations, the suspect's distance and its past false failures.
    fn deadline(&self, suspicion: &Suspicion, context: &GossipContext<'_>) -> Instant {
        let accused = &suspicion.accused;
        let flap_factor = self.flapping.timeout_factor(accused.id, context.now);
        let factor = flap_factor.max(context.cpu.timeout_factor());
        let link_delay = self.link_delay(&accused.id, context.members);
        let confirmed = (context.timing.suspicion + link_delay * 2) * factor;

        // A connection timeout shortens the wait only if it is good evidence that the host is down. It is not if the
        // member was recently declared failed by mistake, or if this node is starved.
        let is_conclusive =
            factor == 1 && self.is_connect_timeout_conclusive(accused, context.members);
        let unreachable = if is_conclusive {
            context.timing.unreached
        } else {
            confirmed
        };

        let timeouts = SuspicionTimeouts {
            confirmed,
            unreachable,
            refused: context.timing.refute_timeout() + link_delay,
        };
        // Every member can confirm, except this node and the suspect.
        let possible_confirmers = context.size().saturating_sub(2);
        // `refused` applies after enough refused connections. Otherwise the wait is `confirmed` (or `unreachable`,
        // after a connection timeout) with all confirmations, and up to four times `confirmed` without them.
        suspicion.deadline(&self.confirmers(suspicion), timeouts, possible_confirmers)
    }

    /// Returns the evidence reported by each other node that confirms this suspicion.
    fn confirmers(&self, suspicion: &Suspicion) -> Vec<Evidence> {
        self.confirmations
            .evidence(&suspicion.accused, suspicion.incarnation)
    }

    /// Schedules the next review of a suspicion: when it times out or when the suspect is due another notification,
    /// whichever comes first.
    fn schedule_review(&self, id: &NodeId, context: &GossipContext<'_>, out: &mut Vec<Action>) {
        let Some(suspicion) = self.open_suspicions.get(id) else {
            return;
        };

        let next_notification = suspicion.last_notified
            + context.timing.notify_interval() * context.cpu.timeout_factor();
        let at = self.deadline(suspicion, context).min(next_notification);
        out.push(Action::ScheduleAt(
            at.max(context.now),
            TimerEvent::ReviewSuspicion(*id),
        ));
    }

    /// Checks an open suspicion when its timer fires. The first of these cases applies:
    ///
    /// - The member is no longer suspect at that incarnation, for example because it has refuted. The suspicion is
    ///   closed.
    /// - The timeout has not passed. Messages that may have been lost are repeated, and the next review is scheduled.
    /// - This node appears to be, or to have just been, cut off from the network. The timeout starts again.
    /// - There is reason to doubt the failure. The timeout starts again, a limited number of times.
    /// - Otherwise the member is declared failed.
    ///
    /// The timer of a suspicion that has been refuted is never passed to the SWIM library. foca 2.0.0 would tell the
    /// member that it is down even though it refuted in time, which forces a healthy member to rejoin. At 20 % packet
    /// loss, a three-node cluster would then never stabilise.
    pub(super) fn review(
        &mut self,
        id: NodeId,
        context: &GossipContext<'_>,
        rng: &mut StdRng,
        out: &mut Vec<Action>,
    ) {
        let Some(suspicion) = self.open_suspicions.get(&id) else {
            return;
        };
        let Suspicion {
            accused,
            incarnation,
            is_announced,
            ..
        } = *suspicion;

        let liveness = context.members.liveness(&accused);
        if !liveness.is_suspect_at(incarnation) {
            self.open_suspicions.remove(&id);
            return;
        }

        if self.deadline(suspicion, context) > context.now {
            self.continue_suspicion(id, context, rng, out);
            return;
        }

        // The suspicion has timed out. It starts again if this node may be the one that is cut off. `is_isolated` stops
        // holding the declaration back once the silence has lasted for `ISOLATION_GRACE`.
        let confirmers = self.confirmers(suspicion);
        if suspicion.is_isolated(&confirmers, context) {
            self.restart_suspicion(id, context, rng, out);
            return;
        }

        // This node can therefore still be cut off here. The declaration then says so, and is discarded once this node
        // hears from a member again. If the suspect is the only other member, silence is what its failure would cause.
        // A refused connection shows a crash either way, so `silence` then returns `None`.
        let is_cut_off = context.others() > 1 && suspicion.silence(&confirmers, context).is_some();
        let is_uncorroborated = suspicion.is_uncorroborated(&confirmers, context);

        // The failure is in doubt if the suspect has sent a message, or if other members are reachable and none
        // confirms the suspicion. Once the postponements are used up, the member is declared failed regardless.
        if is_uncorroborated && let Some(suspicion) = self.open_suspicions.get_mut(&id) {
            let is_postponed = suspicion.try_postpone();
            if is_postponed {
                self.restart_suspicion(id, context, rng, out);
                return;
            }
        }

        self.open_suspicions.remove(&id);
        // The members that were told of the suspicion directly are also told of the failure, unless it is still in
        // doubt. In that case they learn of it only through gossip.
        if is_announced && !is_uncorroborated {
            let down = MemberState::new(accused, incarnation, SwimStatus::Down);
            notify_members(&down, context, out);
        }

        let connectivity = if is_cut_off {
            LocalConnectivity::CutOff
        } else {
            LocalConnectivity::Connected
        };
        out.push(Action::DeclareFailed {
            accused,
            incarnation,
            connectivity,
        });
    }

    /// Repeats the messages of a suspicion that has not timed out, and schedules its next review.
    fn continue_suspicion(
        &mut self,
        id: NodeId,
        context: &GossipContext<'_>,
        rng: &mut StdRng,
        out: &mut Vec<Action>,
    ) {
        let Some(suspicion) = self.open_suspicions.get_mut(&id) else {
            return;
        };

        let confirmers = self
            .confirmations
            .evidence(&suspicion.accused, suspicion.incarnation);
        let needed = CONFIRMATIONS.min(context.size().saturating_sub(2));
        if confirmers.len() < needed && suspicion.take_second_request(context) {
            self.restart_suspicion(id, context, rng, out);
            return;
        }

        // The earlier notification may have been lost, or dropped by a flooded host.
        if suspicion.last_notified + context.timing.notify_interval() * context.cpu.timeout_factor()
            <= context.now
        {
            suspicion.last_notified = context.now;
            out.push(notify_suspect(&suspicion.accused, suspicion.incarnation));
        }
        self.schedule_review(&id, context, out);
    }

    /// Restarts a suspicion's timeout, notifies the suspect, and asks other members to probe it again.
    fn restart_suspicion(
        &mut self,
        id: NodeId,
        context: &GossipContext<'_>,
        rng: &mut StdRng,
        out: &mut Vec<Action>,
    ) {
        let Some(suspicion) = self.open_suspicions.get_mut(&id) else {
            return;
        };
        suspicion.restart(context);

        let accused = suspicion.accused;
        let incarnation = suspicion.incarnation;
        out.push(notify_suspect(&accused, incarnation));
        request_confirmations(&accused, incarnation, context, rng, out);
        self.schedule_review(&id, context, out);
    }

    /// Restarts the timeout of every suspicion after this process was paused, since it could not receive refutations
    /// during the pause. Extra probes and the sweep are abandoned, because their acks may have been missed.
    pub(super) fn record_pause(&mut self, now: Instant) {
        self.pause_check = Some(PauseCheck::default());
        self.extra_probes.abandon();
        self.extra_probes
            .reserve_number(self.probes.current_number());
        self.sweeps.abandon();

        for suspicion in self.open_suspicions.values_mut() {
            suspicion.since = now;
            suspicion.connect_timed_out = false;
        }
    }

    /// Returns the members that must answer before this node trusts its view after a pause. `required` is the size of the
    /// quorum.
    pub(super) fn awaited_after_pause(
        &self,
        required: usize,
        context: &GossipContext<'_>,
    ) -> Vec<Peer> {
        let Some(check) = &self.pause_check else {
            return Vec::new();
        };
        check.awaited(self.sweeps.voters(), required, context)
    }

    /// Keeps a probe running for each member that is awaited after a pause, and ends the check if there is none.
    pub(super) fn advance_pause_check(
        &mut self,
        required: usize,
        context: &GossipContext<'_>,
        out: &mut Vec<Action>,
    ) {
        let awaited = self.awaited_after_pause(required, context);
        if awaited.is_empty() {
            self.pause_check = None;
        }

        for member in awaited {
            self.extra_probes.forget_if_expired(&member.id);
            self.extra_probes
                .start(member, ProbePurpose::Sweep, context, out);
        }
    }

    /// Starts probing a member over both UDP and TCP, because the node `asker` suspects it and wants a second opinion.
    ///
    /// No probe is needed if the member has already refuted the suspicion: `asker` is sent its current state. Nor is
    /// there one if the member is not active here; if it has been declared failed, `asker` is sent a confirmation.
    pub(super) fn start_confirm_probe(
        &mut self,
        asker: Peer,
        accused: &Peer,
        incarnation: u16,
        context: &GossipContext<'_>,
        out: &mut Vec<Action>,
    ) {
        let Some(known) = context.members.active_state(accused) else {
            // Only a mutant in the simulator disables sweeps.
            if self.sweeps.is_enabled() {
                out.extend(confirm_failure(asker, accused, context));
            }
            return;
        };

        let is_refuted = known.incarnation > incarnation;
        if is_refuted {
            out.push(Action::Send(asker, SwimMessage::update(known)));
            return;
        }

        // A starved node would read the answer too late, and confirm a false suspicion.
        if context.cpu.is_late() {
            return;
        }

        // The request does not include the suspect's address, so use the locally known one.
        let accused = known.peer;
        let is_new_probe = self.confirm_probes.try_begin(accused, asker, context.now);
        // Either a probe of this member is running and `asker` has been added to its requesters, or too many probes are
        // running and the request is dropped.
        if !is_new_probe {
            return;
        }

        // The UDP ping and the TCP ping both carry the suspicion, so that the ack carries the refutation.
        out.push(notify_suspect(&accused, incarnation));
        out.push(Action::Dial {
            to: accused.addr(),
            request: OutboundRequest::Swim(accused, accusing_ping(&accused, incarnation)),
            purpose: DialPurpose::Check(accused),
        });

        let round_trip =
            self.probe_timeout(context.timing) + self.link_delay(&accused.id, context.members);
        out.push(Action::ScheduleAfter(
            TimerDelay::Exactly(round_trip * 2),
            TimerEvent::ConfirmTimeout(accused.id),
        ));
    }

    /// Ends a probe of a suspected member that other nodes asked this node to run, and sends them the result. Called
    /// after a response, a refused connection or a timeout.
    ///
    /// `evidence` is `Refused` after a refused connection. It is `Silent` after both a response and a timeout, which
    /// are told apart by whether the member has been heard from since the probe began. If it has not, or a connection
    /// was refused, this node suspects it too, and confirms the requesters' suspicion.
    pub(super) fn end_confirm_probe(
        &mut self,
        id: &NodeId,
        evidence: Evidence,
        context: &GossipContext<'_>,
        out: &mut Vec<Action>,
    ) {
        // The timeout also fires for a probe that has already ended.
        let Some(probe) = self.confirm_probes.end(id) else {
            return;
        };
        let ConfirmProbe {
            accused,
            since,
            requesters,
        } = probe;
        // If the member has failed, left or restarted meanwhile, the requesters get no answer.
        let Some(known) = context.members.active_state(&accused) else {
            return;
        };

        // If the suspect has answered and no connection was refused, the requesters get its current state.
        let heard = context.members.heard(id);
        let has_answered = heard.is_some_and(|heard| heard.peer == accused && heard.at >= since);
        if has_answered && evidence == Evidence::Silent {
            for requester in requesters {
                out.push(Action::Send(requester, SwimMessage::update(known)));
            }
            return;
        }

        let incarnation = known.incarnation;
        out.push(Action::Suspect(SuspicionReport {
            accused,
            incarnation,
            evidence,
            source: SuspicionSource::Check,
        }));

        // During a mass failure, the requesters' own accusations are mostly gossiped to dead members and may never
        // arrive here. The request of a survivor, which is a member that was heard from recently and during the current
        // sweep, therefore counts as its accusation.
        for requester in &requesters {
            if context.is_survivor(&requester.id) {
                self.confirmations.insert(Accusation {
                    from: requester.id,
                    accused,
                    incarnation,
                    evidence: Evidence::Silent,
                });
            }
        }

        let confirmation = Accusation {
            from: context.me().id,
            accused,
            incarnation,
            evidence,
        };
        let item = Rumour::Accused(confirmation).encode();
        for requester in requesters {
            out.push(Action::Send(requester, SwimMessage::item(item.clone())));
        }
    }

    /// Handles the end of a TCP ping or confirmation probe. `failure` is `None` if a response arrived.
    pub(super) fn end_tcp_probe(
        &mut self,
        purpose: DialPurpose,
        failure: Option<&DialError>,
        context: &GossipContext<'_>,
        out: &mut Vec<Action>,
    ) {
        match (purpose, failure) {
            // The connection timed out, which may shorten the timeout of an open suspicion.
            (
                DialPurpose::Ping(accused) | DialPurpose::Check(accused),
                Some(DialError::Unreached(_)),
            ) => {
                if let Some(suspicion) = self.open_suspicions.get_mut(&accused.id)
                    && suspicion.accused == accused
                {
                    suspicion.connect_timed_out = true;
                    self.schedule_review(&accused.id, context, out);
                }
            }
            (DialPurpose::Ping(target), Some(DialError::Refused)) => {
                self.handle_refused_ping(target, context, out)
            }
            (DialPurpose::Check(accused), Some(DialError::Refused)) => {
                self.end_confirm_probe(&accused.id, Evidence::Refused, context, out);
            }
            (DialPurpose::Check(accused), _) => {
                // An unanswered probe stays open until its timeout.
                let is_answered = self
                    .confirm_probes
                    .is_answered(&accused.id, context.members);
                if is_answered {
                    self.end_confirm_probe(&accused.id, Evidence::Silent, context, out);
                }
            }
            // The ack of a ping has been processed as a SWIM message, and other failures are no evidence.
            _ => {}
        }
    }

    /// Handles a refused connection for a TCP ping, which suggests that the target's process has exited.
    fn handle_refused_ping(
        &self,
        target: Peer,
        context: &GossipContext<'_>,
        out: &mut Vec<Action>,
    ) {
        // The ping may belong to an extra probe, to the regular probe, or to neither if the probe has ended.
        if let Some(report) = self
            .extra_probes
            .suspicion_of(&target, Evidence::Refused, context)
        {
            out.push(Action::Suspect(report));
        }

        let Some((probed, sent_at)) = self.probes.pending_target() else {
            return;
        };
        // A target whose own messages still arrive is running, although its advertised address refuses connections.
        if probed != target || self.one_way.is_still_sending(&target, sent_at, context) {
            return;
        }
        let Some(known) = context.members.active_state(&target) else {
            return;
        };

        out.push(Action::Suspect(SuspicionReport {
            accused: target,
            incarnation: known.incarnation,
            evidence: Evidence::Refused,
            source: SuspicionSource::Probe,
        }));
    }

    /// Handles another node's claim that a member has failed, when the member is still active in this node's view. The
    /// claim is not trusted at once, because its sender may be the one that is cut off. This node first treats the
    /// member as suspect, which gives the member time to refute.
    pub(super) fn handle_declaration(
        &mut self,
        declaration: &MemberState,
        context: &GossipContext<'_>,
        out: &mut Vec<Action>,
    ) {
        let accused = declaration.peer;
        let incarnation = declaration.incarnation;
        // An earlier claim is being checked by a suspicion of this node's own, whose timeout decides.
        if self.is_verifying_declaration(&accused) {
            return;
        }

        let liveness = context.members.liveness(&accused);
        let Some(suspect_since) = liveness.suspect_since(incarnation) else {
            // The member is not suspect at this incarnation. Suspect it now, unless a sweep is running and is at its
            // limits; the sweep then probes the member later.
            let has_room = self.open_suspicions.len() < MAX_PENDING;
            let is_left_to_sweep = self.sweeps.try_defer(accused.id, has_room);
            if !is_left_to_sweep {
                self.suspect_declared(&accused, incarnation, context, out);
            }
            return;
        };

        // The member is already suspect, so the claim is accepted once it has had time to refute.
        let link_delay = self.link_delay(&accused.id, context.members);
        let refute_deadline = suspect_since + context.timing.refute_timeout() + link_delay;
        if refute_deadline <= context.now {
            self.apply_declaration(&accused, incarnation, context, out);
            return;
        }

        // One timer per member is enough, however many nodes repeat the claim.
        let needs_timer = self.pending_declarations.insert(accused.id);
        if needs_timer {
            let event = TimerEvent::ApplyDeclaration {
                accused,
                incarnation,
            };
            out.push(Action::ScheduleAt(refute_deadline, event));
        }
    }

    /// Checks a member that another node lists as failed. That claim alone never fails the member, which gets a chance to
    /// refute it.
    pub(super) fn suspect_declared(
        &mut self,
        accused: &Peer,
        declared_incarnation: u16,
        context: &GossipContext<'_>,
        out: &mut Vec<Action>,
    ) {
        let Some(known) = context.members.active_state(accused) else {
            return;
        };
        let has_refuted = known.incarnation > declared_incarnation;
        if has_refuted {
            return;
        }

        let is_suspect = known.status == SwimStatus::Suspect;
        if is_suspect && let Some(suspicion) = self.open_suspicions.get_mut(&accused.id) {
            suspicion.record_lost_request();
            return;
        }
        if !is_suspect && !context.is_settling && !context.cpu.limits_traffic() {
            out.push(Action::Suspect(SuspicionReport {
                accused: known.peer,
                incarnation: declared_incarnation,
                evidence: Evidence::Silent,
                source: SuspicionSource::Declaration,
            }));
            return;
        }

        // After a partition most claims are outdated, and the verdict on a suspect is usually on its way. A ping finds the
        // exceptions without spreading a suspicion.
        let heard = context.members.heard(&accused.id);
        let was_just_heard =
            heard.is_some_and(|heard| context.now < heard.at + context.timing.suspicion);
        if !was_just_heard && self.pending() < max_pending(context) {
            self.extra_probes.forget_if_expired(&accused.id);
            self.extra_probes
                .start(known.peer, ProbePurpose::CheckDeclaration, context, out);
        }
    }

    /// Returns the number of open suspicions and extra probes.
    fn pending(&self) -> usize {
        self.extra_probes.pending() + self.open_suspicions.len()
    }

    /// Returns true if this node has an open suspicion of `accused` because of another node's declaration. That
    /// suspicion's own timeout then decides, and further declarations are ignored.
    fn is_verifying_declaration(&self, accused: &Peer) -> bool {
        self.open_suspicions
            .get(&accused.id)
            .is_some_and(|suspicion| suspicion.from_declaration && suspicion.accused == *accused)
    }

    /// Marks a member as failed because another node declared it failed, provided that it is still suspect after having
    /// had time to refute.
    pub(super) fn apply_declaration(
        &mut self,
        accused: &Peer,
        incarnation: u16,
        context: &GossipContext<'_>,
        out: &mut Vec<Action>,
    ) {
        self.pending_declarations.remove(&accused.id);

        let liveness = context.members.liveness(accused);
        let is_still_suspect = liveness.suspect_since(incarnation).is_some();
        // If this node has opened its own suspicion to verify the claim, that suspicion's timeout decides instead.
        if is_still_suspect && !self.is_verifying_declaration(accused) {
            let down = MemberState::new(*accused, incarnation, SwimStatus::Down);
            out.push(Action::Apply(vec![down], Dissemination::Gossiped));
        }
    }

    /// Reminds a suspect, after a message from it, that it is suspected. The first notification may have been lost, and
    /// the member stays suspect until it refutes.
    pub(super) fn remind(
        &mut self,
        sender: &Peer,
        context: &GossipContext<'_>,
        out: &mut Vec<Action>,
    ) {
        let MemberLiveness::Suspect { incarnation, .. } = context.members.liveness(sender) else {
            return;
        };

        let last_reminder = self.reminded.get(&sender.id);
        let is_due =
            last_reminder.is_none_or(|at| context.now >= *at + context.timing.refute_timeout());
        if is_due {
            self.reminded.insert(sender.id, context.now);
            out.push(notify_suspect(sender, incarnation));
        }
    }

    /// Pings members that other nodes reported as suspect long ago. This node may have missed their refutations, which no
    /// sync delivers, because digests do not tell suspect from alive. An ack carries the refutation.
    pub(super) fn ping_stale_suspects(
        &self,
        context: &GossipContext<'_>,
        rng: &mut StdRng,
        out: &mut Vec<Action>,
    ) {
        if context.cpu.is_late() || context.swim.backlog().updates > 0 {
            return;
        }

        let stale = context.members.suspects().filter(|peer| {
            is_long_suspected(peer, context) && !self.open_suspicions.contains_key(&peer.id)
        });
        for suspect in stale.sample(rng, MAX_STALE_SUSPECT_PINGS) {
            out.push(Action::Send(suspect, extra_probe::ping(0)));
        }
    }

    /// Tells a member that has answered a probe of the suspicions that outlast the usual timeout, as those of flapping
    /// members do. It may have missed their rumours, and digests do not tell suspect from alive.
    pub(super) fn repeat_lasting_suspicions(
        &self,
        to: Peer,
        context: &GossipContext<'_>,
        out: &mut Vec<Action>,
    ) {
        let is_confirmed = |suspect: &Peer| {
            let suspicion = self.open_suspicions.get(&suspect.id);
            suspicion.is_some_and(|suspicion| {
                context.now > suspicion.since + context.timing.suspicion
                    && self.confirmers(suspicion).len() >= CONFIRMATIONS
            })
        };

        let updates: Vec<_> = context
            .members
            .suspects()
            .filter(|peer| is_confirmed(peer) || is_long_suspected(peer, context))
            .filter_map(|peer| context.members.active_state(&peer))
            .take(MAX_REPEATED_SUSPICIONS)
            .collect();

        if !updates.is_empty() {
            out.push(Action::Send(
                to,
                SwimMessage {
                    updates,
                    ..SwimMessage::header()
                },
            ));
        }
    }

    /// Notes an outgoing SWIM message, in order to track probes. If the message refutes a suspicion of this node, the
    /// local health score gets worse, because being suspected suggests that this node is slow.
    pub(super) fn record_sent(
        &mut self,
        sent: &OutgoingMessage,
        members: &MemberTable,
        now: Instant,
    ) {
        if sent.refutes {
            self.health.worsen(1);
        }
        self.probes.record_sent(sent, members, now);
    }

    /// Returns the latest period in which this node has heard from nobody. One that lasts counts only if there is a live
    /// member to hear from.
    pub(super) fn last_silence(&self, context: &GossipContext<'_>) -> Option<Silence> {
        match silent_since(context) {
            Some(began) if context.others() > 0 => Some(Silence { began, ended: None }),
            Some(_) | None => self.last_silence,
        }
    }

    /// Notes the end of a silence, if there was one. Call it before a message is recorded as a contact.
    pub(super) fn end_silence(&mut self, context: &GossipContext<'_>) {
        if let Some(began) = silent_since(context) {
            let ended = Some(context.now);
            self.last_silence = Some(Silence { began, ended });
        }
    }

    /// Records a received SWIM message, which may acknowledge the regular probe or an extra one. Returns the round-trip
    /// time if it is the first UDP ack for the current probe.
    pub(super) fn record_received(
        &mut self,
        header: &SwimHeader,
        transport: Transport,
        context: &GossipContext<'_>,
        out: &mut Vec<Action>,
    ) -> Option<Duration> {
        let round_trip = self.probes.record_ack(header, transport, context.now);
        if let Some(answer) = self.extra_probes.record_ack(header, transport, context) {
            self.record_extra_answer(answer, context, out);
        }

        // If the message asks this node to probe indirectly, `relay` schedules the nack. The target's ack cancels it.
        let link_delay = |id: &NodeId| self.extra_probes.link_delay(id, context.members);
        self.probes.relay(header, context.timing, link_delay, out);

        // An incoming ping starts this node's own probe for the period, so that one wake-up serves both.
        let is_ping = matches!(header.message, MessageType::Ping(_));
        let last_probe_sent_at = self.probes.answered_target().map(|(_, sent_at)| sent_at);
        if is_ping && probe_schedule::is_due(last_probe_sent_at, context) {
            out.push(Action::Probe);
        }

        round_trip
    }

    /// Records the answer to a probe that ran alongside the regular one.
    fn record_extra_answer(
        &mut self,
        answer: ProbeAnswer,
        context: &GossipContext<'_>,
        out: &mut Vec<Action>,
    ) {
        let ProbeAnswer { target, reach, rtt } = answer;
        self.probes.record_path(target.id, reach, rtt);
        self.sweeps.record_answer(&target.id);
        self.one_way.handle_answer(target.id, context);
        // A pause abandons all extra probes, so this one was sent after it.
        if let Some(check) = &mut self.pause_check {
            check.record_answer(target.id);
        }

        // An answer over TCP or through another member measures no round trip.
        let Some(rtt) = rtt else {
            return;
        };
        // In a mass failure, the regular probes fail through no fault of this node, and worsen its health score. A
        // prompt answer during a sweep makes up for that.
        if context.sweep_began.is_some() && rtt <= context.timing.probe_rtt {
            self.health.improve();
        }
        out.push(Action::UpdateCoordinate(target.id, rtt));
    }

    /// Records a nack: a member asked to probe indirectly got no response from the target either.
    pub(super) fn record_nack(&mut self, number: u8) {
        self.probes.record_nack(number);
    }

    /// Sends a nack to the node that requested an indirect probe, unless the target has responded.
    pub(super) fn send_nack(
        &mut self,
        asker: Peer,
        target: NodeId,
        number: u8,
        out: &mut Vec<Action>,
    ) {
        self.probes.send_nack(asker, target, number, out);
    }

    /// Retries the current probe over TCP and indirectly through other members, if the target has not responded yet.
    pub(super) fn retry_probe(
        &mut self,
        context: &GossipContext<'_>,
        rng: &mut StdRng,
        out: &mut Vec<Action>,
    ) {
        if self.is_retry_worthwhile(context) {
            self.probes.retry(context, rng, out);
        }
    }

    /// On a starved node, a first missing ack is probably just late, and a retry costs ten times as much as the probe.
    fn is_retry_worthwhile(&self, context: &GossipContext<'_>) -> bool {
        !context.cpu.is_late() || self.probes.has_just_failed()
    }

    /// Ends the current probe, just before the next one starts. A target that did not respond is suspected, unless its
    /// own messages still arrive (one-way connectivity). In that case its id is returned instead. Nor is it suspected
    /// if it has refuted a suspicion since the ping, or is no longer active. The outcome also updates the local health
    /// score.
    pub(super) fn end_probe(
        &mut self,
        context: &GossipContext<'_>,
        out: &mut Vec<Action>,
    ) -> Option<NodeId> {
        let one_way_target = self.one_way.check_probe(&mut self.probes, context);
        let is_one_way = one_way_target.is_some();

        if !is_one_way
            && self.is_retry_worthwhile(context)
            && let Some((accused, incarnation)) = self.probes.unresponsive_target(context)
        {
            out.push(Action::Suspect(SuspicionReport {
                accused,
                incarnation,
                evidence: Evidence::Silent,
                source: SuspicionSource::Probe,
            }));
        }

        match self.probes.end() {
            Some(SwimProbeOutcome::Answered) => self.health.improve(),
            // Each member that was asked to probe indirectly and sent no nack suggests a local problem. If none could
            // be asked, the failed probe counts as one such sign.
            Some(SwimProbeOutcome::Failed { silent_helpers }) => {
                self.health.worsen(silent_helpers.unwrap_or(1));

                // If the members that were asked to help are silent too, many may have failed, so start or extend a
                // sweep. That does not apply if a one-way link or packet loss explains the failure.
                let are_helpers_silent =
                    silent_helpers.is_some_and(|count| count >= MIN_SILENT_HELPERS);
                if are_helpers_silent && !is_one_way && !self.probes.is_failure_ordinary() {
                    let silent_datacenter = None;
                    self.sweeps
                        .record_failed_probe(silent_datacenter, context.now);
                }
            }
            None => {}
        }

        one_way_target
    }

    /// Returns the members whose messages arrive, but that keep missing probes.
    pub(super) fn unreachable_members(&self) -> impl Iterator<Item = NodeId> {
        self.one_way.unreachable_members()
    }

    pub(super) fn is_unreachable(&self, id: &NodeId) -> bool {
        self.one_way.is_unreachable(id)
    }

    /// Probes a member that is alive but keeps missing probes, unless it has ever answered this node. Its advertised
    /// address may be wrong, which the regular probes would take minutes to show in a large cluster.
    pub(super) fn check_address(
        &mut self,
        id: &NodeId,
        context: &GossipContext<'_>,
        out: &mut Vec<Action>,
    ) {
        let Some(member) = context.members.peer(id) else {
            return;
        };
        let path = self.probes.path_stats(id);
        let has_answered = path.reach.is_some() || path.rtt.is_some();
        if has_answered || self.pending() >= max_pending(context) {
            return;
        }

        self.extra_probes.forget_if_expired(&member.id);
        self.extra_probes
            .start(member, ProbePurpose::CheckAddress, context, out);
    }

    /// Starts this period's probe of a member of another datacenter, if one is scheduled.
    pub(super) fn start_remote_probe(
        &mut self,
        context: &GossipContext<'_>,
        rng: &mut StdRng,
        out: &mut Vec<Action>,
    ) {
        if let Some(target) = probe_schedule::remote_probe_target(context, rng) {
            self.extra_probes
                .start(target, ProbePurpose::DetectFailure, context, out);
        }
    }

    /// Pings a member outside the schedule, without suspecting it if it does not respond.
    pub(super) fn make_contact(
        &mut self,
        with: Peer,
        context: &GossipContext<'_>,
        out: &mut Vec<Action>,
    ) {
        self.extra_probes
            .start(with, ProbePurpose::MakeContact, context, out);
    }

    /// Probes a member outside the schedule, because its process may have exited. One whose address is already known not
    /// to reach it is left to the regular probes.
    pub(super) fn check_for_crash(
        &mut self,
        target: Peer,
        context: &GossipContext<'_>,
        out: &mut Vec<Action>,
    ) {
        if self.one_way.is_unreachable(&target.id) {
            return;
        }

        self.extra_probes.forget_if_expired(&target.id);
        self.extra_probes
            .start(target, ProbePurpose::DetectFailure, context, out);
    }

    /// Returns the target of the next regular probe.
    pub(super) fn next_target(&self, context: &GossipContext<'_>) -> Option<Peer> {
        probe_schedule::probe_target(self.probes.consecutive_failures(), context)
    }

    /// Retries or ends the probe with the given target and number, if it is still unanswered.
    pub(super) fn advance_extra_probe(
        &mut self,
        probe: (NodeId, u8),
        context: &GossipContext<'_>,
        rng: &mut StdRng,
        out: &mut Vec<Action>,
    ) {
        let failure = self
            .extra_probes
            .advance(probe, self.health, context, rng, out);
        match failure {
            Some(ProbeFailure::Wider { outage }) => {
                self.sweeps.record_failed_probe(outage, context.now);
            }
            Some(ProbeFailure::Address(target)) => {
                self.one_way.handle_failed_check(target, context)
            }
            None => {}
        }
    }

    /// Starts the next probes of the current sweep, and schedules its next round. A sweep probes many members in quick
    /// succession while a mass failure is likely.
    pub(super) fn advance_sweep(
        &mut self,
        context: &GossipContext<'_>,
        rng: &mut StdRng,
        out: &mut Vec<Action>,
    ) {
        // Open probes and suspicions limit the round, except for the voters, which are probed regardless.
        let room = max_pending(context).saturating_sub(self.pending());
        let is_pending =
            |id: &NodeId| self.extra_probes.contains(id) || self.open_suspicions.contains_key(id);
        // `None` means that the sweep has ended, so no further round is scheduled.
        let Some(targets) = self.sweeps.next_round(room, is_pending, context, rng) else {
            return;
        };

        for target in targets {
            self.extra_probes
                .start(target, ProbePurpose::Sweep, context, out);
        }
        out.push(Action::ScheduleAfter(
            TimerDelay::Exactly(context.timing.gossip_period),
            TimerEvent::Sweep,
        ));
    }

    pub(super) fn sweeps(&self) -> &Sweeps {
        &self.sweeps
    }

    pub(super) fn sweeps_mut(&mut self) -> &mut Sweeps {
        &mut self.sweeps
    }

    /// Returns true if nothing indicates packet loss or a mass failure.
    pub(super) fn is_delivery_reliable(&self) -> bool {
        !self.probes.sees_loss() && self.sweeps.is_enabled() && self.sweeps.began().is_none()
    }

    /// Returns the time to allow for one round trip to a member's datacenter, or zero if the member is local.
    pub(super) fn link_delay(&self, id: &NodeId, members: &MemberTable) -> Duration {
        self.extra_probes.link_delay(id, members)
    }

    /// Worsens the local health score because this node is running slowly.
    pub(super) fn record_slow(&mut self) {
        self.health.worsen(1);
    }

    /// Returns the probe response timeout, scaled by the local health score.
    fn probe_timeout(&self, timing: &Timing) -> Duration {
        self.health.scale(self.probes.timeout(timing))
    }

    /// Returns the actual delay for a timer that foca requested after `wait`. Probe timers take longer if local health
    /// is poor or the network is slow.
    pub(super) fn timer_delay(
        &self,
        timer: &SwimTimer,
        wait: Duration,
        timing: &Timing,
    ) -> TimerDelay {
        self.probes.timer_delay(timer, wait, self.health, timing)
    }

    /// Records a change in a member's state, in order to detect flapping. If the member is flapping and this change
    /// counted against it, returns the time until which it is marked as degraded.
    pub(super) fn record_change(
        &mut self,
        change: &MemberTransition,
        timing: &Timing,
        now: Instant,
    ) -> Option<Instant> {
        let before = change.before.status;
        let after = change.after.status;
        // Several failures in a short time start or extend a sweep, and a refutation reduces its budget of probes.
        if before.is_active() && after == MemberStatus::Failed {
            self.sweeps.record_failure(timing, now);
        } else if before == MemberStatus::Suspect && after == MemberStatus::Alive {
            self.sweeps.record_refutation();
        }

        if change.before.peer.addr() != change.after.peer.addr() {
            self.one_way.forget(&change.after.peer.id);
        }

        self.flapping.record_change(change, timing.suspicion, now)
    }

    /// Returns true if a member is flapping, or if its messages arrive but its address is unreachable.
    pub(super) fn is_degraded(&self, id: NodeId, now: Instant) -> bool {
        self.flapping.degraded_until(id, now).is_some() || self.one_way.is_unreachable(&id)
    }

    /// Returns true if a brief connection timeout is good evidence that a member's host is down. It is not while packets
    /// are being lost, or across datacenters.
    pub(super) fn is_connect_timeout_conclusive(&self, peer: &Peer, members: &MemberTable) -> bool {
        !self.probes.sees_loss() && members.remote_datacenter(&peer.id).is_none()
    }

    /// Returns a member's round-trip time and the path by which it last answered a probe.
    pub(super) fn path_stats(&self, id: &NodeId) -> PathStats {
        self.probes.path_stats(id)
    }

    /// Returns the number of suspicions that this node has opened since startup.
    pub(super) fn suspicions(&self) -> u64 {
        self.suspicions
    }

    /// Drops all state about nodes for which `known` returns false.
    pub(super) fn retain(&mut self, known: impl Fn(&NodeId) -> bool) {
        self.confirmations.retain(&known);
        self.open_suspicions.retain(|id, _| known(id));
        self.confirm_probes.retain(&known);
        self.reminded.retain(|id, _| known(id));
        self.pending_declarations.retain(&known);
        self.probes.retain(&known);
        self.one_way.retain(&known);
        self.flapping.retain(known);
    }

    /// Clears all suspicions, both this node's own and those reported by other nodes. Also abandons the confirmation
    /// probes, the extra probes and the sweep.
    pub(super) fn clear_suspicions(&mut self) {
        self.open_suspicions.clear();
        self.extra_probes.abandon();
        self.sweeps.abandon();
        self.confirm_probes = ConfirmProbes::default();
        self.confirmations = Confirmations::default();
        self.reminded.clear();
        self.pending_declarations.clear();
    }
}
