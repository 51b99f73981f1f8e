//! Probes members of other datacenters. These probes run alongside the regular ones, each with the timeout of its own
//! link, so a slow or broken link never delays failure detection inside a datacenter.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use rand::{rngs::StdRng, seq::IteratorRandom as _};

use super::{
    link_rtt::LinkRtts,
    local_health::LocalHealthScore,
    probe::{RETRY_SLACK, SCHEDULING_SLACK, Transport, acknowledged_probe, request_indirect_probes},
};
use crate::{
    gossip::{
        identity::peer::Peer,
        inter_component_action::{
            Action, DialPurpose, OutboundRequest, SuspicionReport, SuspicionSource, SwimMessage,
        },
        members::{MemberLiveness, MemberTable},
        read_only_context::GossipContext,
        swim::message::{MessageType, SwimHeader},
        sync::rumours::Evidence,
        timer_queue::{TimerDelay, TimerEvent},
    },
    membership::Reach,
    node::NodeId,
};

/// Maximum number of probes in progress.
const MAX_PROBES: usize = 32;
/// Number of further members that are probed at once if nothing in a datacenter responds. Each of those failures starts
/// more probes, so the outage of a large datacenter is recognised within a few timeouts.
const OUTAGE_FANOUT: usize = 4;
/// Time for which the ack of an expired probe still counts as a sample, so that a link that became slower is measured.
const LATE_ACK_WINDOW: Duration = Duration::from_secs(2);

/// The reason for a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ProbePurpose {
    /// A target that does not respond is suspected.
    DetectFailure,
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
struct RemoteProbe {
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

/// The probes in progress, and the round-trip times that earlier ones have measured.
#[derive(Debug, Default)]
pub(super) struct RemoteProbes {
    running: BTreeMap<NodeId, RemoteProbe>,
    links: LinkRtts,
    last_number: u8,
}

fn ping(number: u8) -> SwimMessage {
    SwimMessage { message: MessageType::Ping(number), updates: vec![], items: vec![] }
}

fn wake_after(wait: Duration, probe: &RemoteProbe) -> Action {
    let event = TimerEvent::RemoteProbe { target: probe.target.id, number: probe.number };
    Action::ScheduleAfter(TimerDelay::Exactly(wait), event)
}

impl RemoteProbes {
    /// Returns the time to allow for one round trip to a member's datacenter, or zero if the member is local.
    pub(super) fn link_delay(&self, id: &NodeId, members: &MemberTable) -> Duration {
        members.remote_datacenter(id).map_or(Duration::ZERO, |datacenter| self.links.bound(datacenter))
    }

    /// Pings a member, unless it is not active or is already being probed.
    pub(super) fn start(
        &mut self,
        target: Peer,
        purpose: ProbePurpose,
        context: &GossipContext<'_>,
        out: &mut Vec<Action>,
    ) {
        let Some(known) = context.members.active_state(&target) else { return };
        if self.running.len() >= MAX_PROBES || self.running.contains_key(&target.id) {
            return;
        }
        // Zero is the number of the pings that notify a suspect.
        self.last_number = self.last_number.checked_add(1).unwrap_or(1);
        let (incarnation, number) = (known.incarnation, self.last_number);
        let probe =
            RemoteProbe { target, incarnation, number, sent: context.now, stage: Stage::Sent, purpose };
        let slack = match purpose {
            ProbePurpose::DetectFailure => RETRY_SLACK,
            ProbePurpose::MakeContact => context.timing.probe_rtt,
        };
        out.push(Action::Send(target, ping(number)));
        out.push(wake_after(self.link_delay(&target.id, context.members) + slack, &probe));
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
        let probe = self.running.get(&target.id).filter(|it| it.target == target && it.number == number)?;
        let rtt = (reach == Reach::Datagram).then(|| context.now.duration_since(probe.sent));
        self.running.remove(&target.id);
        if let (Some(rtt), Some(datacenter)) = (rtt, context.members.remote_datacenter(&target.id)) {
            self.links.record(datacenter, rtt, context.now);
        }
        Some(ProbeAnswer { target, reach, rtt })
    }

    /// Moves an unanswered probe to its next stage when its timer fires.
    pub(super) fn advance(
        &mut self,
        (id, number): (NodeId, u8),
        health: LocalHealthScore,
        context: &GossipContext<'_>,
        rng: &mut StdRng,
        out: &mut Vec<Action>,
    ) {
        let round_trip = self.link_delay(&id, context.members) + SCHEDULING_SLACK;
        let Some(probe) = self.running.get_mut(&id).filter(|probe| probe.number == number) else { return };
        let (target, sent) = (probe.target, probe.sent);
        match probe.stage {
            Stage::Sent => {
                probe.stage = Stage::Retried;
                let question = OutboundRequest::Swim(target, ping(number));
                out.push(Action::Dial { to: target.addr(), question, purpose: DialPurpose::Ping(target) });
                request_indirect_probes(target, number, context, rng, out);
                // Both kinds of retry take two round trips.
                out.push(wake_after(health.scale((round_trip * 2).max(context.timing.probe_period)), probe));
            }
            Stage::Retried => {
                probe.stage = Stage::Expired;
                out.push(wake_after(LATE_ACK_WINDOW, probe));
                if let Some(report) = self.suspicion_of(&target, Evidence::Silent, context) {
                    out.push(Action::Suspect(report));
                    self.check_for_outage(&id, sent, context, rng, out);
                }
            }
            Stage::Expired => _ = self.running.remove(&id),
        }
    }

    /// Returns the suspicion to raise if the probe of `target` has failed. There is none if the target has refuted an
    /// earlier one, or has sent a message that cannot have been in flight when the probe started.
    pub(super) fn suspicion_of(
        &self,
        target: &Peer,
        evidence: Evidence,
        context: &GossipContext<'_>,
    ) -> Option<SuspicionReport> {
        let probe = self.running.get(&target.id).filter(|probe| probe.target == *target)?;
        let incarnation = context.members.active_state(target)?.incarnation;
        let in_flight_until = probe.sent + self.link_delay(&target.id, context.members);
        let is_silent = !context.members.was_heard_since(&target.id, in_flight_until);
        (probe.purpose == ProbePurpose::DetectFailure && incarnation == probe.incarnation && is_silent)
            .then_some(SuspicionReport {
                accused: *target,
                incarnation,
                evidence,
                source: SuspicionSource::Probe,
            })
    }

    /// Probes more members of the datacenter of `failed`, if none has answered after `since`.
    fn check_for_outage(
        &mut self,
        failed: &NodeId,
        since: Instant,
        context: &GossipContext<'_>,
        rng: &mut StdRng,
        out: &mut Vec<Action>,
    ) {
        let datacenter = context.members.remote_datacenter(failed);
        let Some(datacenter) = datacenter.filter(|it| !self.links.has_answered_since(*it, since)) else {
            return;
        };
        let is_unchecked = |peer: &Peer| {
            matches!(context.members.liveness(peer), MemberLiveness::Alive { .. })
                && !self.running.contains_key(&peer.id)
        };
        let members = context.members.active_with_datacenters().filter(|(_, it)| *it == datacenter);
        for peer in members.map(|(peer, _)| peer).filter(is_unchecked).sample(rng, OUTAGE_FANOUT) {
            self.start(peer, ProbePurpose::DetectFailure, context, out);
        }
    }

    /// Abandons all probes, because this node was paused or has rejoined and may have missed their acks.
    pub(super) fn abandon(&mut self) {
        self.running.clear();
    }
}
