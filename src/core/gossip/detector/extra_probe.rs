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
    /// Another node lists the target as failed. It is suspected if it does not respond.
    CheckDeclaration,
    /// The probe only establishes direct contact and measures the link.
    MakeContact,
    /// The target is known to run. The probe shows whether its advertised address reaches it.
    CheckAddress,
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

/// A failed probe that says more than that its target may have failed.
#[derive(Debug, Clone, Copy)]
pub(super) enum ProbeFailure {
    /// It starts or extends a sweep.
    Wider {
        /// The target's datacenter, if it is remote and nothing there has answered.
        outage: Option<DatacenterKey>,
    },
    /// This member runs, but its address has not answered.
    Address(Peer),
}

/// The probes in progress, and the round-trip times that earlier ones have measured.
#[derive(Debug, Default)]
pub(super) struct ExtraProbes {
    running: BTreeMap<NodeId, ExtraProbe>,
    links: LinkRtts,
    last_number: u8,
    reserved_number: Option<u8>,
}

pub(super) fn ping(number: u8) -> SwimMessage {
    SwimMessage {
        message: MessageType::Ping(number),
        updates: vec![],
        items: vec![],
    }
}

/// Returns true if this node may be unable to receive: it is isolated, or has heard from nobody since the sweep began.
/// Once the isolation has lasted for `ISOLATION_GRACE`, returns false, because the others may really be down.
fn may_be_deaf(context: &GossipContext<'_>) -> bool {
    if let Some(silence) = context.isolated_for() {
        return silence < ISOLATION_GRACE;
    }

    let Some(last_contact) = context.members.last_contact() else {
        return true;
    };
    context
        .sweep_began
        .is_some_and(|began| last_contact <= began)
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

    /// Pings a member, unless it is not active, is already being probed, or `MAX_PROBES` are in progress. A timer then
    /// calls `advance` to retry the probe.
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

        let number = self.next_number();
        let probe = ExtraProbe {
            target,
            incarnation: known.incarnation,
            number,
            sent: context.now,
            stage: Stage::Sent,
            purpose,
        };

        // The slack is how long the ack may take, beyond the link's round trip, before the ping is retried over TCP and
        // through other members. It is shortest for failure detection, where an early retry only costs a connection.
        let slack = match purpose {
            ProbePurpose::DetectFailure => RETRY_SLACK,
            ProbePurpose::Sweep | ProbePurpose::CheckDeclaration => SCHEDULING_SLACK,
            ProbePurpose::MakeContact | ProbePurpose::CheckAddress => context.timing.probe_rtt,
        };
        let retry_delay = self.link_delay(&target.id, context.members) + slack;

        out.push(Action::Send(target, ping(number)));
        out.push(wake_after(retry_delay, &probe));
        self.running.insert(target.id, probe);
    }

    fn next_number(&mut self) -> u8 {
        loop {
            // Zero is the number of the pings that notify a suspect.
            self.last_number = self.last_number.checked_add(1).unwrap_or(1);
            if Some(self.last_number) != self.reserved_number {
                return self.last_number;
            }
        }
    }

    /// Keeps later probes from using the number of a regular probe whose ack may still be waiting to be read.
    pub(super) fn reserve_number(&mut self, number: Option<u8>) {
        self.reserved_number = number;
    }

    /// Ends the probe that a message acknowledges, if there is one.
    pub(super) fn record_ack(
        &mut self,
        header: &SwimHeader,
        transport: Transport,
        context: &GossipContext<'_>,
    ) -> Option<ProbeAnswer> {
        let (target, number, reach) = acknowledged_probe(header, transport)?;
        let probe = self.running.get(&target.id)?;
        if probe.target != target || probe.number != number {
            return None;
        }

        // An ack over TCP or through another member includes the retry delay, so it does not measure the link.
        let rtt = if reach == Reach::Datagram {
            Some(context.now.duration_since(probe.sent))
        } else {
            None
        };
        self.running.remove(&target.id);

        if let Some(rtt) = rtt
            && let Some(datacenter) = context.members.remote_datacenter(&target.id)
        {
            self.links.record(datacenter, rtt, context.now);
        }
        Some(ProbeAnswer { target, reach, rtt })
    }

    /// Stops waiting for a late ack from a member, so that it can be probed again.
    pub(super) fn forget_if_expired(&mut self, id: &NodeId) {
        if self
            .running
            .get(id)
            .is_some_and(|probe| probe.stage == Stage::Expired)
        {
            self.running.remove(id);
        }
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

    /// Moves an unanswered probe to its next stage when its timer fires. Returns its failure if that suggests that
    /// other members have failed too, or that the target's address is wrong.
    ///
    /// The stages are `Sent`, `Retried` and `Expired`. At the first timer, the probe is repeated over TCP and through
    /// other members. At the second, it has failed, and the target is suspected if `suspicion_of` allows it. At the
    /// third, the probe is forgotten; until then a late ack still measures the link.
    pub(super) fn advance(
        &mut self,
        (id, number): (NodeId, u8),
        health: LocalHealthScore,
        context: &GossipContext<'_>,
        rng: &mut StdRng,
        out: &mut Vec<Action>,
    ) -> Option<ProbeFailure> {
        let round_trip = self.link_delay(&id, context.members) + SCHEDULING_SLACK;
        let probe = self.running.get_mut(&id)?;
        // This timer belongs to an earlier probe of the same member.
        if probe.number != number {
            return None;
        }
        let target = probe.target;
        let sent_at = probe.sent;
        let is_sweep = probe.purpose == ProbePurpose::Sweep;

        match probe.stage {
            Stage::Sent => {
                probe.stage = Stage::Retried;
                if !context.cpu.is_late() {
                    out.push(Action::Dial {
                        to: target.addr(),
                        request: OutboundRequest::Swim(target, ping(number)),
                        purpose: DialPurpose::Ping(target),
                    });
                    request_indirect_probes(target, number, context, rng, out);
                }

                // Both kinds of retry take two round trips.
                let healthy_timeout = (round_trip * 2).max(context.timing.probe_deadline);
                let scaled = health.scale(healthy_timeout);
                let timeout = match probe.purpose {
                    ProbePurpose::DetectFailure
                    | ProbePurpose::MakeContact
                    | ProbePurpose::CheckAddress => scaled,
                    ProbePurpose::Sweep => scaled.min(healthy_timeout * MAX_SWEEP_SLOWDOWN),
                    // The outage that hid the failure has also ruined the health score.
                    ProbePurpose::CheckDeclaration => healthy_timeout,
                };
                out.push(wake_after(timeout, probe));
                None
            }
            Stage::Retried => {
                probe.stage = Stage::Expired;
                out.push(wake_after(LATE_ACK_WINDOW, probe));
                if probe.purpose == ProbePurpose::CheckAddress {
                    // The members that were asked to help answer within this time, unless this node is cut off.
                    let asked_at = sent_at + context.timing.probe_rtt;
                    let is_connected = context.members.last_contact() > Some(asked_at);
                    let current_addr = context.members.peer(&id).map(|peer| peer.addr());
                    let has_moved = current_addr != Some(target.addr());
                    return (is_connected && !has_moved).then_some(ProbeFailure::Address(target));
                }

                let report = self.suspicion_of(&target, Evidence::Silent, context)?;
                // A sweep probes many members, so it raises no suspicion while this node may be the one that receives
                // nothing.
                if !is_sweep || !(may_be_deaf(context) || context.cpu.is_late()) {
                    out.push(Action::Suspect(report));
                }

                // Only a probe for which `suspicion_of` has returned a report gets here. That of a sweep then extends
                // the sweep, even if no suspicion was raised. Any other starts or extends one only if the target's
                // whole datacenter is silent.
                let outage = self.silent_datacenter(&id, sent_at, context);
                if is_sweep || outage.is_some() {
                    Some(ProbeFailure::Wider { outage })
                } else {
                    None
                }
            }
            Stage::Expired => {
                self.running.remove(&id);
                None
            }
        }
    }

    /// Returns the datacenter of the member `id` if it is remote, has other active members, and has answered no probe
    /// after `since`.
    fn silent_datacenter(
        &self,
        id: &NodeId,
        since: Instant,
        context: &GossipContext<'_>,
    ) -> Option<DatacenterKey> {
        let theirs = context.members.remote_datacenter(id)?;
        if self.links.has_answered_since(theirs, since) {
            return None;
        }

        let has_other_members = context
            .members
            .active_with_datacenters()
            .any(|(peer, datacenter)| datacenter == theirs && peer.id != *id);
        has_other_members.then_some(theirs)
    }

    /// Returns the suspicion to raise if the probe of `target` has failed. There is none if no such probe is running,
    /// it only makes contact, or the target is no longer active. Nor is there one if the target has refuted a suspicion
    /// since the ping, or has sent a message that cannot have been in flight when the probe started.
    pub(super) fn suspicion_of(
        &self,
        target: &Peer,
        evidence: Evidence,
        context: &GossipContext<'_>,
    ) -> Option<SuspicionReport> {
        let probe = self.running.get(&target.id)?;
        let only_makes_contact = matches!(
            probe.purpose,
            ProbePurpose::MakeContact | ProbePurpose::CheckAddress
        );
        if probe.target != *target || only_makes_contact {
            return None;
        }

        let incarnation = context.members.active_state(target)?.incarnation;
        let has_refuted = incarnation != probe.incarnation;
        let in_flight_until = probe.sent + self.link_delay(&target.id, context.members);
        if has_refuted || context.members.was_heard_since(&target.id, in_flight_until) {
            return None;
        }

        Some(SuspicionReport {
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
