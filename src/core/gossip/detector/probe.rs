//! Tracks the current probe and the statistics from earlier ones: round-trip times, the timeout derived from them, and
//! the path by which each member responds.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::{Duration, Instant},
};

use bytes::Bytes;
use rand::rngs::StdRng;

use super::{local_health::LocalHealthScore, second_opinion};
use crate::{
    gossip::{
        identity::peer::Peer,
        inter_component_action::{Action, DialPurpose, OutboundRequest, SwimMessage},
        members::MemberTable,
        read_only_context::GossipContext,
        swim::{
            foca_adapter::OutgoingMessage,
            message::{MessageType, SwimHeader},
            timer::SwimTimer,
        },
        sync::rumours::Rumour,
        timer_queue::{TimerDelay, TimerEvent},
        timing_profiles::Timing,
    },
    membership::Reach,
    node::NodeId,
};

/// Number of members asked to probe an unresponsive target indirectly, as in SWIM.
const INDIRECT_PROBES: usize = 3;
/// Maximum number of round-trip times kept. The second largest of them approximates the 99th percentile.
const MAX_RTT_SAMPLES: usize = 128;
/// Age at which a round-trip time is dropped, unless it is among the last `MIN_SAMPLES`.
const MAX_RTT_AGE: Duration = Duration::from_secs(40);
/// Minimum number of probes needed to estimate a round-trip percentile, or to conclude that packet loss has stopped.
const MIN_SAMPLES: usize = 32;
/// Allowance in the probe timeout for the scheduling delay of a healthy process in a virtual machine.
pub(super) const SCHEDULING_SLACK: Duration = Duration::from_millis(60);
/// Allowance for delay before a probe is retried over TCP and indirectly. It is small because a premature retry only
/// costs a connection.
pub(super) const RETRY_SLACK: Duration = Duration::from_millis(10);
/// Maximum number of entries in the set of probes that this node ran for other nodes and that were answered. Each entry
/// is needed only for a fraction of a probe period.
const MAX_RELAYED: usize = 128;
/// Fraction of the probe timeout after which a node that probes on another node's behalf reports "no response" (a
/// nack). It is below 1 so that the nack arrives before the requester's own timeout.
const NACK_AFTER: f64 = 0.8;
/// Weight of a new sample in a member's smoothed round-trip time, as in TCP (RFC 6298).
const GAIN: f64 = 0.125;

/// The state of one probe sent by this node.
#[derive(Debug)]
struct Probe {
    target: Peer,
    /// The target's incarnation when the ping was sent.
    incarnation: u16,
    number: u8,
    sent: Instant,
    /// The encoded ping, kept for a retry over TCP.
    ping: Bytes,
    answered: Option<Reach>,
    /// Number of members asked to probe the target indirectly.
    helpers: u32,
    /// Number of indirect probers that reported no response from the target.
    nacks: u32,
}

/// Measurements of the network path to a member.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct PathStats {
    /// Smoothed round-trip time of UDP probes.
    pub(crate) rtt: Option<Duration>,
    /// Path by which the last probe was answered: UDP, TCP or indirectly.
    pub(crate) reach: Option<Reach>,
}

/// The current probe, and statistics from earlier probes.
#[derive(Debug, Default)]
pub(super) struct Probes {
    current: Option<Probe>,
    /// Recent round-trip times and when they were measured, newest first.
    recent: VecDeque<(Instant, Duration)>,
    /// The 99th percentile of the recent round-trip times.
    percentile: Duration,
    paths: BTreeMap<NodeId, PathStats>,
    /// Number of further probes that must be answered over UDP before the network counts as loss-free again.
    loss_countdown: usize,
    consecutive_failures: usize,
    /// Indirect probes, run for other nodes, that the target has answered and that therefore need no nack.
    relayed: BTreeSet<RelayedProbe>,
}

/// An indirect probe run for another node, identified by its target and probe number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct RelayedProbe {
    target: NodeId,
    number: u8,
}

/// The result of a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SwimProbeOutcome {
    /// The target responded in time.
    Answered,
    /// No response arrived, either directly or indirectly.
    Failed {
        /// Number of members that were asked to probe the target and sent nothing back, not even a nack ("no response
        /// from the target"). `None` if no member was asked.
        silent_helpers: Option<u32>,
    },
}

/// The transport over which a message arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Transport {
    /// A UDP datagram.
    Datagram,
    /// A request or response on a TCP stream.
    Stream,
}

/// Returns the target and number of the probe that a message acknowledges, and the path that the ack took.
pub(super) fn acknowledged_probe(
    header: &SwimHeader,
    transport: Transport,
) -> Option<(Peer, u8, Reach)> {
    if let MessageType::ForwardedAck {
        origin,
        probe_number,
    } = header.message
    {
        return Some((origin, probe_number, Reach::Others));
    }

    let MessageType::Ack(number) = header.message else {
        return None;
    };
    let reach = match transport {
        Transport::Datagram => Reach::Datagram,
        Transport::Stream => Reach::Stream,
    };
    Some((header.src, number, reach))
}

/// Asks other members to probe `target` indirectly. Returns how many were asked.
pub(super) fn request_indirect_probes(
    target: Peer,
    probe_number: u8,
    context: &GossipContext<'_>,
    rng: &mut StdRng,
    out: &mut Vec<Action>,
) -> u32 {
    let mut helpers = 0;
    for helper in second_opinion::choose_members(&target, INDIRECT_PROBES, context, rng) {
        let request = SwimMessage {
            message: MessageType::PingReq {
                target,
                probe_number,
            },
            updates: vec![],
            items: vec![],
        };
        out.push(Action::Send(helper, request));
        helpers += 1;
    }
    helpers
}

impl Probes {
    /// Starts tracking a new probe if the message that foca is about to send is a ping.
    pub(super) fn record_sent(
        &mut self,
        sent: &OutgoingMessage,
        members: &MemberTable,
        now: Instant,
    ) {
        let MessageType::Ping(number) = sent.header.message else {
            return;
        };

        let known = members.member_state(&sent.to.id);
        self.current = Some(Probe {
            target: sent.to,
            incarnation: known.map_or(0, |known| known.incarnation),
            number,
            sent: now,
            ping: Bytes::copy_from_slice(&sent.bytes),
            answered: None,
            helpers: 0,
            nacks: 0,
        });
    }

    /// Records a message if it acknowledges the current probe. Returns the round-trip time for the first UDP ack only.
    pub(super) fn record_ack(
        &mut self,
        header: &SwimHeader,
        transport: Transport,
        now: Instant,
    ) -> Option<Duration> {
        let (target, number, reach) = acknowledged_probe(header, transport)?;
        let probe = self.current.as_mut()?;
        if probe.target != target || probe.number != number {
            return None;
        }

        // One probe can be answered over several paths, which are ordered from best to worst.
        let best = probe.answered.map_or(reach, |earlier| earlier.min(reach));
        let is_first_udp_ack = best == Reach::Datagram && probe.answered != Some(Reach::Datagram);
        probe.answered = Some(best);
        // An ack over TCP or through another member includes the retry delay, and a repeated one adds nothing, so
        // neither is a round-trip sample.
        if !is_first_udp_ack {
            self.record_path(target.id, best, None);
            return None;
        }

        let rtt = now.duration_since(probe.sent);
        self.record_path(target.id, best, Some(rtt));
        self.record_rtt(rtt, now);
        Some(rtt)
    }

    /// Records the path by which a member answered a probe, and the round-trip time if it was measured.
    pub(super) fn record_path(&mut self, id: NodeId, reach: Reach, rtt: Option<Duration>) {
        let path = self.paths.entry(id).or_default();
        path.reach = Some(reach);

        if let Some(rtt) = rtt {
            let smoothed = match path.rtt {
                Some(old) => old.mul_f64(1.0 - GAIN) + rtt.mul_f64(GAIN),
                None => rtt,
            };
            path.rtt = Some(smoothed);
        }
    }

    /// Adds a round-trip time to the recent ones, and estimates their 99th percentile as the second largest.
    fn record_rtt(&mut self, rtt: Duration, now: Instant) {
        self.recent.push_front((now, rtt));
        let fresh = self
            .recent
            .partition_point(|(at, _)| now < *at + MAX_RTT_AGE);
        self.recent
            .truncate(fresh.clamp(MIN_SAMPLES, MAX_RTT_SAMPLES));

        let mut largest = Duration::ZERO;
        let mut second_largest = Duration::ZERO;
        for &(_, sample) in &self.recent {
            if sample > largest {
                second_largest = largest;
                largest = sample;
            } else if sample > second_largest {
                second_largest = sample;
            }
        }
        self.percentile = second_largest;
    }

    /// Counts a nack from an indirect prober, if it belongs to the current probe.
    pub(super) fn record_nack(&mut self, number: u8) {
        if let Some(probe) = self.current.as_mut().filter(|probe| probe.number == number) {
            probe.nacks += 1;
        }
    }

    /// Returns the target and send time of the current probe, if it is still unanswered.
    pub(super) fn pending_target(&self) -> Option<(Peer, Instant)> {
        self.unanswered().map(|probe| (probe.target, probe.sent))
    }

    pub(super) fn current_number(&self) -> Option<u8> {
        self.current.as_ref().map(|probe| probe.number)
    }

    fn unanswered(&self) -> Option<&Probe> {
        self.current
            .as_ref()
            .filter(|probe| probe.answered.is_none())
    }

    /// Returns the current probe's target and incarnation, if the target has neither responded nor refuted a suspicion
    /// since the ping.
    pub(super) fn unresponsive_target(&self, context: &GossipContext<'_>) -> Option<(Peer, u16)> {
        let probe = self.unanswered()?;
        let known = context.members.active_state(&probe.target)?;
        (known.incarnation == probe.incarnation).then_some((probe.target, probe.incarnation))
    }

    /// Returns the target and send time of the current probe, if it has been answered.
    pub(super) fn answered_target(&self) -> Option<(NodeId, Instant)> {
        let probe = self
            .current
            .as_ref()
            .filter(|probe| probe.answered.is_some())?;
        Some((probe.target.id, probe.sent))
    }

    /// Records that a member cannot be reached by any path.
    pub(super) fn mark_unreachable(&mut self, id: NodeId) {
        self.paths.entry(id).or_default().reach = None;
    }

    /// Retries an unanswered probe over TCP, and asks other members to probe the target indirectly. The TCP retry keeps
    /// UDP loss from causing a suspicion, and a refused connection shows that the process has exited.
    pub(super) fn retry(
        &mut self,
        context: &GossipContext<'_>,
        rng: &mut StdRng,
        out: &mut Vec<Action>,
    ) {
        let Some(probe) = &mut self.current else {
            return;
        };
        if probe.answered.is_some() {
            return;
        }

        let target = probe.target;
        out.push(Action::Dial {
            to: target.addr(),
            request: OutboundRequest::EncodedSwim(probe.ping.to_vec()),
            purpose: DialPurpose::Ping(target),
        });
        probe.helpers += request_indirect_probes(target, probe.number, context, rng, out);
    }

    /// Tracks a probe that this node runs on another node's behalf (SWIM's indirect probe). If the target stays silent,
    /// a timer sends the requester a nack, which tells the requester that its own network connection works.
    /// `link_delay` gives the round-trip time to a member's datacenter.
    pub(super) fn relay(
        &mut self,
        header: &SwimHeader,
        timing: &Timing,
        link_delay: impl Fn(&NodeId) -> Duration,
        out: &mut Vec<Action>,
    ) {
        if let MessageType::PingReq {
            target,
            probe_number: number,
        } = header.message
        {
            // Probe numbers repeat, so forget the answer to any earlier probe with this one.
            self.relayed.remove(&RelayedProbe {
                target: target.id,
                number,
            });

            let wait = self.timeout(timing).mul_f64(NACK_AFTER) + link_delay(&target.id);
            let nack = TimerEvent::Nack {
                asker: header.src,
                target: target.id,
                number,
            };
            out.push(Action::ScheduleAfter(TimerDelay::Exactly(wait), nack));
        }

        // The target has answered, so the timer must not send a nack.
        if let MessageType::IndirectAck {
            probe_number: number,
            ..
        } = header.message
        {
            // Clearing a full set costs at most some needless nacks.
            if self.relayed.len() >= MAX_RELAYED {
                self.relayed.clear();
            }
            self.relayed.insert(RelayedProbe {
                target: header.src.id,
                number,
            });
        }
    }

    /// Sends a nack to the node that requested an indirect probe, unless the target has responded.
    pub(super) fn send_nack(
        &mut self,
        asker: Peer,
        target: NodeId,
        number: u8,
        out: &mut Vec<Action>,
    ) {
        let has_answered = self.relayed.remove(&RelayedProbe { target, number });
        if !has_answered {
            let nack = SwimMessage::item(Rumour::Nack(number).encode());
            out.push(Action::Send(asker, nack));
        }
    }

    /// Ends the current probe, if there is one, and returns its result.
    pub(super) fn end(&mut self) -> Option<SwimProbeOutcome> {
        let probe = self.current.take()?;

        let Some(reach) = probe.answered else {
            self.consecutive_failures += 1;
            let silent_helpers = if probe.helpers > 0 {
                Some(probe.helpers.saturating_sub(probe.nacks))
            } else {
                None
            };
            return Some(SwimProbeOutcome::Failed { silent_helpers });
        };

        self.consecutive_failures = 0;
        // An answer that came only over TCP or indirectly means that a datagram was lost.
        self.loss_countdown = if reach == Reach::Datagram {
            self.loss_countdown.saturating_sub(1)
        } else {
            MIN_SAMPLES
        };
        Some(SwimProbeOutcome::Answered)
    }

    /// Returns the probe response timeout: the timing profile's value until enough round trips have been measured, then
    /// their 99th percentile plus a scheduling allowance.
    pub(super) fn timeout(&self, timing: &Timing) -> Duration {
        if self.recent.len() < MIN_SAMPLES {
            return timing.probe_rtt;
        }
        (self.percentile + SCHEDULING_SLACK).min(timing.probe_rtt * 8)
    }

    /// Returns the delay before an unanswered probe is retried over TCP and indirectly. It can be short, because a
    /// retry raises no suspicion by itself and quickly reveals whether the process has exited.
    fn retry_delay(&self, timing: &Timing) -> Duration {
        let usual = if self.recent.len() < MIN_SAMPLES {
            timing.probe_rtt / 3
        } else {
            self.percentile * 2 + RETRY_SLACK
        };
        usual.min(self.timeout(timing))
    }

    /// Returns the actual delay for a timer that foca requested after `wait`, adjusted for measured round-trip times
    /// and local health.
    pub(super) fn timer_delay(
        &self,
        timer: &SwimTimer,
        wait: Duration,
        health: LocalHealthScore,
        timing: &Timing,
    ) -> TimerDelay {
        match timer {
            SwimTimer::AckTimeout { .. } => {
                TimerDelay::Exactly(health.scale(self.retry_delay(timing)))
            }
            SwimTimer::NextProbe { .. } if !wait.is_zero() => {
                // Leave room for the direct probe's timeout and two more for the indirect probe. An ack postpones
                // this timer to the next probe period.
                let deadline = timing.probe_deadline.max(self.timeout(timing) * 3);
                TimerDelay::NarrowJitter(health.scale(deadline))
            }
            SwimTimer::Gossip { .. } => TimerDelay::NarrowJitter(wait),
            // foca asks for this probe to start at once.
            SwimTimer::NextProbe { .. } => TimerDelay::Exactly(wait),
        }
    }

    /// Returns true if a recent probe was answered only over TCP or indirectly, which indicates UDP loss.
    pub(super) fn sees_loss(&self) -> bool {
        self.loss_countdown > 0
    }

    pub(super) fn consecutive_failures(&self) -> usize {
        self.consecutive_failures
    }

    /// Returns true if the previous probe has failed.
    pub(super) fn has_just_failed(&self) -> bool {
        self.consecutive_failures > 0
    }

    /// Returns true if packet loss can explain the failure of the last probe.
    pub(super) fn is_failure_ordinary(&self) -> bool {
        self.sees_loss() && self.consecutive_failures == 1
    }

    /// Returns a member's round-trip time and the path by which it last answered a probe.
    pub(super) fn path_stats(&self, id: &NodeId) -> PathStats {
        self.paths.get(id).copied().unwrap_or_default()
    }

    /// Drops the path measurements of nodes that are no longer known.
    pub(super) fn retain(&mut self, known: impl Fn(&NodeId) -> bool) {
        self.paths.retain(|id, _| known(id));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{gossip::fixture::ClusterFixture, node::Epoch};

    /// The member that `ping` addresses.
    const TARGET: u8 = 1;

    fn peer(last: u8) -> Peer {
        let id = NodeId::try_from([last; 16]).unwrap();
        Peer::new(id, ([10, 0, 0, last], 7946).into(), Epoch(1), 0)
    }

    /// Builds a ping to member 1 with the given probe number.
    fn ping(number: u8) -> OutgoingMessage {
        let header = SwimHeader {
            dst: peer(1),
            ..header(9, MessageType::Ping(number))
        };
        OutgoingMessage {
            to: peer(1),
            header,
            bytes: b"ping".to_vec(),
            refutes: false,
        }
    }

    fn header(src: u8, message: MessageType) -> SwimHeader {
        SwimHeader {
            src: peer(src),
            src_incarnation: 0,
            dst: peer(9),
            message,
        }
    }

    #[test]
    fn timeout_follows_round_trip_times_after_enough_samples() {
        #[expect(
            clippy::disallowed_methods,
            reason = "tests need an arbitrary start time"
        )]
        let mut now = Instant::now();
        let mut probes = Probes::default();
        let timing = Timing::LAN;

        // The target answers each probe after 5 ms.
        for number in 0..40 {
            probes.record_sent(&ping(number), &ClusterFixture::of([]).members, now);
            now += Duration::from_millis(5);
            probes.record_ack(
                &header(TARGET, MessageType::Ack(number)),
                Transport::Datagram,
                now,
            );
            assert_eq!(
                probes.end(),
                Some(SwimProbeOutcome::Answered),
                "probe {number}"
            );

            let has_enough_samples = usize::from(number) + 1 >= MIN_SAMPLES;
            let expected = if has_enough_samples {
                SCHEDULING_SLACK + Duration::from_millis(5)
            } else {
                timing.probe_rtt
            };
            assert_eq!(probes.timeout(&timing), expected, "probe {number}");
        }

        assert_eq!(
            probes.path_stats(&peer(TARGET).id).rtt,
            Some(Duration::from_millis(5))
        );
    }

    #[test]
    fn only_matching_ack_counts_and_udp_path_is_preferred() {
        const BYSTANDER: u8 = 2;
        const PROBE: u8 = 3;
        #[expect(
            clippy::disallowed_methods,
            reason = "tests need an arbitrary start time"
        )]
        let now = Instant::now();
        let mut probes = Probes::default();
        probes.record_sent(&ping(PROBE), &ClusterFixture::of([]).members, now);

        // Neither of these acks ends the wait for the target.
        let wrong_number = (TARGET, MessageType::Ack(PROBE - 1));
        let wrong_sender = (BYSTANDER, MessageType::Ack(PROBE));
        for (from, message) in [wrong_number, wrong_sender] {
            probes.record_ack(&header(from, message), Transport::Datagram, now);
            assert_eq!(
                probes.pending_target(),
                Some((peer(TARGET), now)),
                "ack from {from}"
            );
        }

        // The matching ack arrives over TCP, which is recorded as the path to the target.
        probes.record_ack(
            &header(TARGET, MessageType::Ack(PROBE)),
            Transport::Stream,
            now,
        );
        assert_eq!(
            probes.path_stats(&peer(TARGET).id).reach,
            Some(Reach::Stream)
        );

        // The same ack then arrives over UDP, which replaces TCP as the recorded path.
        probes.record_ack(
            &header(TARGET, MessageType::Ack(PROBE)),
            Transport::Datagram,
            now,
        );
        assert_eq!(
            probes.path_stats(&peer(TARGET).id).reach,
            Some(Reach::Datagram)
        );
        assert_eq!(probes.pending_target(), None);

        // A later ack over TCP does not replace UDP.
        probes.record_ack(
            &header(TARGET, MessageType::Ack(PROBE)),
            Transport::Stream,
            now,
        );
        assert_eq!(
            probes.path_stats(&peer(TARGET).id).reach,
            Some(Reach::Datagram)
        );
    }

    /// A helper that cannot reach the target answers with a nack. A silent helper suggests that the fault is local.
    #[test]
    fn failed_probe_counts_missing_nacks() {
        const PROBE: u8 = 3;
        #[expect(
            clippy::disallowed_methods,
            reason = "tests need an arbitrary start time"
        )]
        let now = Instant::now();
        let mut probes = Probes::default();
        probes.record_sent(&ping(PROBE), &ClusterFixture::of([]).members, now);

        // The unanswered probe is retried once over TCP, and through three helpers.
        let mut out = vec![];
        probes.retry(
            &ClusterFixture::of([2, 3, 4, 5]).context(),
            &mut rand::SeedableRng::seed_from_u64(1),
            &mut out,
        );
        let tcp_retries = 1;
        assert_eq!(out.len(), tcp_retries + INDIRECT_PROBES);
        assert_eq!(INDIRECT_PROBES, 3);

        // Only one of the three reports that it got no answer either.
        probes.record_nack(PROBE);
        assert_eq!(
            probes.end(),
            Some(SwimProbeOutcome::Failed {
                silent_helpers: Some(3 - 1)
            })
        );
    }
}
