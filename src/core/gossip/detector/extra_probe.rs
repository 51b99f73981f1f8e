//! Runs the probes of other datacenters and of sweeps alongside the regular one. Each has the timeout of its own
//! link, so a slow or broken link never delays failure detection inside a datacenter.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use rand::rngs::StdRng;

use super::{
    link_rtt::LinkRtts,
    local_health::LocalHealthScore,
    probe::{
        RETRY_SLACK, SCHEDULING_SLACK, Transport, acknowledged_probe, request_indirect_probes,
    },
    suspicion::ISOLATION_GRACE,
};
use crate::{
    gossip::{
        identity::peer::Peer,
        inter_component_action::{
            Action, DialPurpose, OutboundRequest, SuspicionReport, SuspicionSource, SwimMessage,
        },
        members::{DatacenterKey, MemberTable},
        read_only_context::GossipContext,
        swim::message::{MessageType, SwimHeader},
        sync::rumours::Evidence,
        timer_queue::{TimerDelay, TimerEvent},
    },
    membership::Reach,
    node::NodeId,
};

/// Maximum number of probes in progress, including the expired ones that await a late ack.
const MAX_PROBES: usize = 256;
/// Limit on the factor by which poor local health lengthens a sweep's probe. A mass failure itself worsens that score.
const MAX_SWEEP_SLOWDOWN: u32 = 3;
/// Time for which the ack of an expired probe still counts as a sample, so that a link that became slower is measured.
const LATE_ACK_WINDOW: Duration = Duration::from_secs(2);

/// The reason for a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ProbePurpose {
    /// A target that does not respond is suspected.
    DetectFailure,
    /// Likewise, but only if another member has been heard from meanwhile, so that a deaf node accuses few.
    Sweep,
    /// The probe only establishes direct contact and measures the link.
    MakeContact,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Sent,
    /// The probe was repeated over TCP and through other members.
    Retried,
    Expired,
}

#[derive(Debug)]
struct ExtraProbe {
    target: Peer,
    /// The target's incarnation when the ping was sent.
    incarnation: u16,
    number: u8,
    sent: Instant,
    stage: Stage,
    purpose: ProbePurpose,
}

/// The answer to a probe.
#[derive(Debug, Clone, Copy)]
pub(super) struct ProbeAnswer {
    pub(super) target: Peer,
    pub(super) reach: Reach,
    /// The round-trip time, if the answer came directly over UDP.
    pub(super) rtt: Option<Duration>,
}

/// A failed probe that starts or extends a sweep.
#[derive(Debug, Clone, Copy)]
pub(super) struct WiderFailure {
    /// The target's datacenter, if it is remote and nothing there has answered.
    pub(super) outage: Option<DatacenterKey>,
}

/// The probes in progress, and the round-trip times that earlier ones have measured.
#[derive(Debug, Default)]
pub(super) struct ExtraProbes {
    running: BTreeMap<NodeId, ExtraProbe>,
    links: LinkRtts,
    last_number: u8,
}

fn ping(number: u8) -> SwimMessage {
    SwimMessage {
        message: MessageType::Ping(number),
        updates: vec![],
        items: vec![],
    }
}

/// Returns true if nobody has answered the sweep lately, unless that has lasted so long that they must count as failed.
fn may_be_deaf(context: &GossipContext<'_>) -> bool {
    context.isolated_for().map_or(
        context.members.last_contact() <= context.sweep_began,
        |silence| silence < ISOLATION_GRACE,
    )
}

fn wake_after(wait: Duration, probe: &ExtraProbe) -> Action {
    let event = TimerEvent::ExtraProbe {
        target: probe.target.id,
        number: probe.number,
    };
    Action::ScheduleAfter(TimerDelay::Exactly(wait), event)
}

impl ExtraProbes {
    /// Returns the time to allow for one round trip to a member's datacenter, or zero if the member is local.
    pub(super) fn link_delay(&self, id: &NodeId, members: &MemberTable) -> Duration {
        members
            .remote_datacenter(id)
            .map_or(Duration::ZERO, |datacenter| self.links.bound(datacenter))
    }

    /// Pings a member, unless it is not active or is already being probed.
    pub(super) fn start(
        &mut self,
        target: Peer,
        purpose: ProbePurpose,
        context: &GossipContext<'_>,
        out: &mut Vec<Action>,
    ) {
        let Some(known) = context.members.active_state(&target) else {
            return;
        };
        if self.running.len() >= MAX_PROBES || self.running.contains_key(&target.id) {
            return;
        }
        // Zero is the number of the pings that notify a suspect.
        self.last_number = self.last_number.checked_add(1).unwrap_or(1);
        let (incarnation, number) = (known.incarnation, self.last_number);
        let probe = ExtraProbe {
            target,
            incarnation,
            number,
            sent: context.now,
            stage: Stage::Sent,
            purpose,
        };
        let slack = match purpose {
            ProbePurpose::DetectFailure => RETRY_SLACK,
            ProbePurpose::Sweep => SCHEDULING_SLACK,
            ProbePurpose::MakeContact => context.timing.probe_rtt,
        };
        out.push(Action::Send(target, ping(number)));
        out.push(wake_after(
            self.link_delay(&target.id, context.members) + slack,
            &probe,
        ));
        self.running.insert(target.id, probe);
    }

    /// Ends the probe that a message acknowledges, if there is one.
    pub(super) fn record_ack(
        &mut self,
        header: &SwimHeader,
        transport: Transport,
        context: &GossipContext<'_>,
    ) -> Option<ProbeAnswer> {
        let (target, number, reach) = acknowledged_probe(header, transport)?;
        let probe = self
            .running
            .get(&target.id)
            .filter(|it| it.target == target && it.number == number)?;
        let rtt = (reach == Reach::Datagram).then(|| context.now.duration_since(probe.sent));
        self.running.remove(&target.id);
        if let (Some(rtt), Some(datacenter)) = (rtt, context.members.remote_datacenter(&target.id))
        {
            self.links.record(datacenter, rtt, context.now);
        }
        Some(ProbeAnswer { target, reach, rtt })
    }

    pub(super) fn contains(&self, id: &NodeId) -> bool {
        self.running.contains_key(id)
    }

    /// Returns the number of probes that have not expired.
    pub(super) fn pending(&self) -> usize {
        self.running
            .values()
            .filter(|probe| probe.stage != Stage::Expired)
            .count()
    }

    /// Moves an unanswered probe to its next stage when its timer fires. Returns its failure if that suggests more.
    pub(super) fn advance(
        &mut self,
        (id, number): (NodeId, u8),
        health: LocalHealthScore,
        context: &GossipContext<'_>,
        rng: &mut StdRng,
        out: &mut Vec<Action>,
    ) -> Option<WiderFailure> {
        let round_trip = self.link_delay(&id, context.members) + SCHEDULING_SLACK;
        let probe = self
            .running
            .get_mut(&id)
            .filter(|probe| probe.number == number)?;
        let (target, sent, is_sweep) = (
            probe.target,
            probe.sent,
            probe.purpose == ProbePurpose::Sweep,
        );
        match probe.stage {
            Stage::Sent => {
                probe.stage = Stage::Retried;
                let question = OutboundRequest::Swim(target, ping(number));
                out.push(Action::Dial {
                    to: target.addr(),
                    question,
                    purpose: DialPurpose::Ping(target),
                });
                request_indirect_probes(target, number, context, rng, out);
                // Both kinds of retry take two round trips.
                let wait = (round_trip * 2).max(context.timing.probe_period);
                let limit = if is_sweep {
                    wait * MAX_SWEEP_SLOWDOWN
                } else {
                    Duration::MAX
                };
                out.push(wake_after(health.scale(wait).min(limit), probe));
            }
            Stage::Retried => {
                probe.stage = Stage::Expired;
                out.push(wake_after(LATE_ACK_WINDOW, probe));
                let report = self.suspicion_of(&target, Evidence::Silent, context)?;
                out.extend((!is_sweep || !may_be_deaf(context)).then_some(Action::Suspect(report)));
                let has_others = |datacenter| {
                    context
                        .members
                        .active_with_datacenters()
                        .any(|(peer, it)| it == datacenter && peer.id != id)
                };
                let outage = context
                    .members
                    .remote_datacenter(&id)
                    .filter(|it| !self.links.has_answered_since(*it, sent) && has_others(*it));
                return (is_sweep || outage.is_some()).then_some(WiderFailure { outage });
            }
            Stage::Expired => _ = self.running.remove(&id),
        }
        None
    }

    /// Returns the suspicion to raise if the probe of `target` has failed. There is none if the target has refuted an
    /// earlier one, or has sent a message that cannot have been in flight when the probe started.
    pub(super) fn suspicion_of(
        &self,
        target: &Peer,
        evidence: Evidence,
        context: &GossipContext<'_>,
    ) -> Option<SuspicionReport> {
        let probe = self
            .running
            .get(&target.id)
            .filter(|probe| probe.target == *target)?;
        let incarnation = context.members.active_state(target)?.incarnation;
        let in_flight_until = probe.sent + self.link_delay(&target.id, context.members);
        let is_silent = !context.members.was_heard_since(&target.id, in_flight_until);
        (probe.purpose != ProbePurpose::MakeContact
            && incarnation == probe.incarnation
            && is_silent)
            .then_some(SuspicionReport {
                accused: *target,
                incarnation,
                evidence,
                source: SuspicionSource::Probe,
            })
    }

    /// Abandons all probes, because this node was paused or has rejoined and may have missed their acks.
    pub(super) fn abandon(&mut self) {
        self.running.clear();
    }
}
