//! The gossip components and the dispatch loop, which executes actions and processes the SWIM engine's output.
//! Components do not call each other; only this file, `input_handlers`, `identity_check` and `identity::generation`
//! coordinate them.

use std::{
    collections::{BTreeSet, VecDeque},
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use super::{
    coordinates::Coordinates,
    detector::{self, Detector, probe_schedule},
    encoding::{
        cbor::{self, FrameError},
        metadata::{MAX_RUMOUR, MetadataTooLarge},
        packet::UpdateDisposition,
        tcp_messages::{EncodedState, MAX_MEMBERS, Request, SharedState},
    },
    identity::{
        future_epoch_check::EpochLimit,
        local_key::LocalKey,
        peer::Peer,
        signed_record::{GenerationProof, LeaveMessage, Record, Stamp, UnverifiedProof},
    },
    inter_component_action::{
        Action, ActionQueue, DialPurpose, Dissemination, OutboundRequest, SuspicionReport,
        SuspicionSource, SwimMessage,
    },
    join::{JoinDialResult, JoinState},
    keyring_rpc::KeyringRpc,
    leave,
    members::{MemberLiveness, MemberTable, RefreshResult},
    net::{
        packet_io::Link,
        request_content::{DialContent, Recipient},
    },
    output::{Dial, Event},
    read_only_context::gossip_context,
    swim::{
        codec::put_item,
        foca_adapter::{FocaAdapter, FocaOutput, OutgoingMessage},
        member::{MemberState, SwimStatus},
        message::MessageType,
    },
    sync::{
        anti_entropy::{AntiEntropy, ScheduledSync, spare_rumour_capacity},
        buckets, merge,
        partition_recovery::PartitionHealer,
        relay::{MAX_UNRELAYED_SIZE, RecordRelay, is_learning_cluster},
        rumours::{Evidence, Rumour},
    },
    timer_queue::{GossipTimers, TimerDelay, TimerEvent},
    timing_profiles::Timing,
};
use crate::{
    membership::{MemberStatus, Metadata},
    node::{NodeId, Role},
    wire::{Kind, MAX_PAYLOAD, MemberKeys},
};

/// Number of members heard from up to which this node counts as having just joined.
const MAX_CONTACTS_AT_JOIN: usize = 3;

/// Error message for a request that is not sent because this node has stopped gossiping.
const NOT_RUNNING_ERROR: &str =
    "this agent is leaving, or has stopped because of a duplicate node id";

/// The components of the gossip state machine, each of which owns its state.
pub(super) struct GossipComponents {
    /// The SWIM engine.
    pub(super) swim: FocaAdapter,
    /// The member table, with each member's identity and liveness status.
    pub(super) members: MemberTable,
    /// The failure detector, which tracks probes and suspicions.
    pub(super) detector: Detector,
    /// State for recovering from network partitions.
    pub(super) partition: PartitionHealer,
    /// Seed addresses and join attempts.
    pub(super) joining: JoinState,
    /// The anti-entropy sync schedule.
    pub(super) anti_entropy: AntiEntropy,
    /// Packet encoding and outbound connections.
    pub(super) link: Link,
    /// Pending keyring requests.
    pub(super) keyring_rpc: KeyringRpc,
    /// The timer queue and the RNG.
    pub(super) timers: GossipTimers,
    /// Vivaldi network coordinates.
    pub(super) coordinates: Coordinates,
    /// This node's signing key and duplicate detection.
    pub(super) local_key: LocalKey,
    /// The check that rejects node start timestamps (epochs) that lie implausibly far in the future.
    pub(super) epoch_limit: EpochLimit,
    /// Pending actions. Empty between inputs.
    pub(super) actions: ActionQueue,
    pub(super) timing: Timing,
    pub(super) phase: GossipPhase,
    /// Events for the caller.
    pub(super) events: VecDeque<Event>,
}

/// This node's lifecycle phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum GossipPhase {
    /// The node is gossiping normally.
    Running,
    /// The node has announced that it is leaving, and no incoming message may make it rejoin.
    Leaving {
        /// True once a member has answered the request with this node's last record.
        has_handed_over: bool,
    },
    /// The node has stopped gossiping because an older process uses the same node id.
    Duplicate,
}

impl GossipPhase {
    pub(super) const HANDED_OVER: Self = Self::Leaving {
        has_handed_over: true,
    };

    pub(super) fn is_leaving(self) -> bool {
        matches!(self, Self::Leaving { .. })
    }
}

impl GossipComponents {
    /// Schedules the recurring tasks: joining, partition healing and anti-entropy sync.
    pub(super) fn start_timers(&mut self, now: Instant) {
        // Any earlier timers of sweeps and relay rounds have been cancelled.
        self.detector.sweeps_mut().reset();
        *self.anti_entropy.relay() = RecordRelay::default();

        self.timers.schedule(now, TimerEvent::JoinRound);

        let heal_delay = TimerDelay::WideJitter(self.timing.heal_period);
        self.timers
            .schedule_after(now, heal_delay, TimerEvent::Heal);

        let first_sync = self.anti_entropy.next(&self.timing);
        self.schedule_sync(first_sync, now);
    }

    /// Sets the timer for an anti-entropy sync.
    pub(super) fn schedule_sync(&mut self, sync: ScheduledSync, now: Instant) {
        let after = sync.after * self.timers.cpu_state(now).interval_factor();
        let delay = TimerDelay::WideJitter(after.min(self.timing.compare_period));
        self.timers
            .schedule_after(now, delay, TimerEvent::Sync(sync.schedule_id));
    }

    /// Runs the dispatch loop until no work is left. The SWIM engine's output is processed first, so that each action
    /// sees an up-to-date member table. Then come actions, then received rumours, and finally deferred actions.
    pub(super) fn dispatch(&mut self, now: Instant) {
        loop {
            self.drain_foca(now);

            if let Some(action) = self.actions.pop() {
                self.run_action(action, now);
                continue;
            }

            if let Some(rumour) = self.swim.poll_rumour() {
                self.handle_rumour(rumour, now);
                continue;
            }

            // A requested sync is a newly queued action, which must run before the deferred ones.
            let has_requested_sync = self.adapt_to_load();
            if has_requested_sync {
                continue;
            }

            let Some(action) = self.actions.pop_deferred() else {
                return;
            };
            self.run_action(action, now);
        }
    }

    /// Tunes the SWIM engine to the current cluster size, and requests an early anti-entropy sync if the gossip queue
    /// has just filled up. Returns true if it requested one.
    fn adapt_to_load(&mut self) -> bool {
        self.swim.adapt_to_size(&self.timing);

        let mut out = Vec::new();
        self.anti_entropy
            .check_backlog(self.swim.backlog(), &mut out);
        let has_requested_sync = !out.is_empty();
        self.actions.push_front(out);
        has_requested_sync
    }

    /// Drains the SWIM engine's output and updates the member table.
    fn drain_foca(&mut self, now: Instant) {
        let mut out = Vec::new();
        while let Some(output) = self.swim.poll_output() {
            self.handle_output(output, &mut out, now);
        }
        self.actions.push_front(out);

        let touched = self.swim.take_touched();
        let refreshed = self
            .members
            .update_from_swim(touched, &self.swim, self.own_status(), now);
        self.propagate_changes(&refreshed, now);
    }

    /// Handles one output of the SWIM engine.
    fn handle_output(&mut self, output: FocaOutput, out: &mut Vec<Action>, now: Instant) {
        match output {
            FocaOutput::ProbeFailed {
                target,
                incarnation,
            } => {
                out.push(Action::Suspect(SuspicionReport {
                    accused: target,
                    incarnation,
                    evidence: Evidence::Silent,
                    source: SuspicionSource::Probe,
                }));
            }
            // The detector adapts probe timers to the measured round-trip times and to local health.
            FocaOutput::Timer(timer, after) => {
                let delay = self.detector.timer_delay(&timer, after, &self.timing);
                self.timers
                    .schedule_after(now, delay, TimerEvent::Swim(timer));
            }
            FocaOutput::Send(message) => self.send_foca_message(message, now),
            // No other member is active any more, so this node tries to join again.
            FocaOutput::Alone => {
                let context = gossip_context!(self, now);
                self.joining.schedule_round_now(&context, out);
            }
            FocaOutput::Renewed(me) => {
                tracing::info!(
                    rejoins = me.rejoins(),
                    "peers declared this agent failed; it is rejoining the gossip pool"
                );
                // This node was isolated or paused, so discard its failure declarations by restarting the engine.
                self.actions.defer_first(Action::Renew {
                    me,
                    other_side: vec![],
                });
            }
            // A member has appeared or restarted. If no metadata of it is stored, a fetch is scheduled.
            FocaOutput::NewGeneration(peer) => {
                if self.members.record(&peer.id).is_none() {
                    self.anti_entropy.on_missing_record(&self.timing, out);
                }
            }
        }
    }

    /// Sends a message that the SWIM engine has built, unless it is a ping to another datacenter.
    fn send_foca_message(&mut self, mut message: OutgoingMessage, now: Instant) {
        // If this node has no local member to probe, foca chooses a remote one. That ping is dropped, because the
        // failure detector probes other datacenters on a schedule of its own.
        let is_ping = matches!(message.header.message, MessageType::Ping(_));
        if is_ping && self.members.remote_datacenter(&message.to.id).is_some() {
            return;
        }

        // The detector tracks a ping as its current probe, and counts a refutation against local health.
        self.detector.record_sent(&message, &self.members, now);

        let to = message.to.addr();
        // An ack may get this node's coordinate appended, unless the anti-amplification limits apply to the address.
        if self.link.is_unlimited(to) {
            self.coordinates.append_to(&mut message);
        }
        self.append_digest(message.header.message, &mut message.bytes, now);
        self.link.send_swim(to, &message.bytes);
    }

    /// Adds the digest of the member table to an encoded message, if that is a ping and has room.
    fn append_digest(&mut self, message: MessageType, ping: &mut Vec<u8>, now: Instant) {
        let MessageType::Ping(number) = message else {
            return;
        };
        let context = gossip_context!(self, now);
        let Some(digest) = self
            .anti_entropy
            .comparison()
            .digest_for_ping(number, &context)
        else {
            return;
        };
        let item = digest.encode();

        // Only a mutant in the simulator disables sweeps.
        let fits = ping.len() + size_of::<u16>() + item.len() <= MAX_PAYLOAD;
        if fits && self.detector.sweeps().is_enabled() {
            put_item(&item, ping);
        }
    }

    /// Records that a message has arrived directly from `sender`.
    pub(super) fn record_contact(&mut self, sender: Peer, now: Instant) {
        self.detector.end_silence(&gossip_context!(self, now));
        self.members.record_contact(sender, now);
    }

    /// Propagates member table changes to the other components.
    pub(super) fn propagate_changes(&mut self, refreshed: &RefreshResult, now: Instant) {
        for change in &refreshed.changes {
            let id = change.after.peer.id;
            if change.is_refutation() {
                self.timers.starvation().record_false_suspicion(now);
            }

            // The detector returns a time if the member is flapping. The timer clears the degraded flag after that
            // time.
            if let Some(until) = self.detector.record_change(change, &self.timing, now) {
                self.timers.schedule(until, TimerEvent::RefreshDegraded(id));
            }

            let is_degraded = self.detector.is_degraded(id, now);
            self.members.set_degraded(id, is_degraded);
            if is_degraded && change.after.status == MemberStatus::Alive {
                // A ping that is sent now might be embedded in the reply to the member's own connection.
                self.timers.schedule(now, TimerEvent::CheckAddress(id));
            }
        }

        if !refreshed.gone.is_empty() {
            self.detector.retain(|id| self.members.contains(id));
            self.coordinates.retain(|id| self.members.contains(id));
        }
    }

    /// Does the housekeeping after an input: restarts the gossip timer if there is something to gossip, and drops data
    /// about non-members if too much has accumulated.
    pub(super) fn finish_input(&mut self, now: Instant) {
        if let Some(timer) = self.swim.resume_gossip() {
            // Start the first round early, because the delay at each hop adds to a rumour's latency.
            let delay = TimerDelay::UpTo(self.timing.gossip_period / 4);
            self.timers
                .schedule_after(now, delay, TimerEvent::Swim(timer));
        }

        // A sweep (fast probing during a mass failure) that this input has started needs the timer for its first round.
        let is_sweep_starting = self.detector.sweeps_mut().take_start();
        if is_sweep_starting {
            self.timers.schedule(now, TimerEvent::Sweep);
        }

        self.members.prune_non_members();
        self.anti_entropy
            .comparison()
            .track_changes(&self.members, now);
    }

    /// Executes one action, and queues the actions that result from it ahead of all others.
    fn run_action(&mut self, action: Action, now: Instant) {
        let mut out = Vec::new();
        let context = gossip_context!(self, now);

        match action {
            Action::Probe => self
                .timers
                .bring_forward(|event| self.swim.is_probe(event), now),
            Action::SkipProbe => {
                probe_schedule::schedule_next_probe(&mut self.timers, Duration::ZERO, &context)
            }
            Action::SpreadLeave(leave) => self.spread_leave(leave, &mut out, now),
            Action::Apply(members, dissemination) => self.swim.apply_all(members, dissemination),
            Action::AddMember(member) => self.add_member(member),
            Action::Relay(member) => self.relay(member, &mut out, now),
            Action::MergeMembers(members, dissemination) => {
                merge::merge_members(members, dissemination, &context, &mut out)
            }
            Action::SuspectDeclared(member) => {
                self.detector
                    .suspect_declared(&member.peer, member.incarnation, &context, &mut out)
            }
            Action::HandleOwnEntry(claim) => self.handle_own_entry(claim, &mut out, now),
            Action::HandleForeignGeneration(proof) => {
                self.handle_foreign_generation(&proof, &mut out, now)
            }
            Action::Challenge(to) => self.challenge_untrusted(to, now),
            Action::RecordLeave(leave) => self.record_leave(leave),
            Action::Forget(identity) => self.forget(&identity, now),
            Action::RecordAbsence(absences) => self.record_absence(absences, now),
            Action::RunTimer(timer) => self.swim.run_timer(timer),
            Action::Reap => self.reap(now),
            Action::Gossip => self.swim.gossip(),
            Action::Leave => self.swim.leave(),
            Action::Renew { me, other_side } => self.renew(me, other_side, &mut out, now),
            Action::Broadcast(rumour) => self.swim.broadcast(&rumour.encode()),
            Action::BroadcastMetadata(owner) => self.broadcast_metadata(owner),
            Action::SendLeave(recipients) => {
                let payload = leave::payload(&self.local_key.sign_leave(context.me()));
                for to in recipients {
                    self.link.send(to, Kind::Goodbye, &payload);
                }
            }
            Action::HandOver(to) => self.hand_over(to),
            Action::Send(to, message) => {
                let mut encoded = self.swim.encode(&to, &message);
                // Only these pings compare the tables of two datacenters.
                if self.members.remote_datacenter(&to.id).is_some() {
                    self.append_digest(message.message, &mut encoded, now);
                }
                self.link.send_unsolicited(to.addr(), &encoded);
            }
            Action::Dial {
                to,
                request,
                purpose,
            } => self.queue_request(to, request, purpose, &mut out, now),
            Action::ScheduleAfter(delay, event) => self.timers.schedule_after(now, delay, event),
            Action::ScheduleAt(at, event) => self.timers.schedule(at, event),
            Action::SyncSoon => {
                let sync = self.anti_entropy.restart_schedule(&self.timing);
                self.schedule_sync(sync, now);
            }
            Action::Suspect(report) => self.suspect(report, &mut out, now),
            Action::TrackSuspicion(report) => {
                self.detector
                    .track_suspicion(&report, &context, self.timers.rng(), &mut out);
            }
            // Partition recovery notes a declaration made while cut off, and discards it when contact returns.
            Action::DeclareFailed {
                accused,
                incarnation,
                connectivity,
            } => {
                self.partition.record_declaration(connectivity);
                self.swim.declare_failed(accused, incarnation);
            }
            Action::HandleDeclarations {
                from,
                mut declarations,
            } => {
                // A sender's claims that members have failed are ignored unless it is active itself. They are handled
                // one at a time, so that each sees the consequences of the previous one.
                if self.members.liveness(&from).is_active() && !declarations.is_empty() {
                    let first = declarations.remove(0);
                    self.detector.handle_declaration(&first, &context, &mut out);
                    out.push(Action::HandleDeclarations { from, declarations });
                }
            }
            // A sender that is still suspect is reminded to refute. If this node has declared failures while it was cut
            // off, contact with an active member makes it discard them and rejoin.
            Action::RecordContact(peer) => {
                self.detector.remind(&peer, &context, &mut out);
                self.partition.handle_contact(&peer, &context, &mut out);
            }
            // The regular probe has been answered, so its timers move to the next period.
            Action::RecordRoundTrip(peer, round_trip) => {
                probe_schedule::schedule_next_probe(&mut self.timers, round_trip, &context);
                self.coordinates.measure(peer.id, round_trip);
                self.detector
                    .repeat_lasting_suspicions(peer, &context, &mut out);
            }
            Action::UpdateCoordinate(id, round_trip) => self.coordinates.measure(id, round_trip),
            Action::Emit(event) => self.events.push_back(event),
        }

        self.actions.push_front(out);
    }

    fn hand_over(&mut self, to: Peer) {
        let nothing_wanted = Vec::new().into();
        let request =
            Request::SyncEntries(self.last_state().encode().checked(), nothing_wanted, None);

        self.link.queue_request_for(
            to.addr(),
            DialPurpose::Handover,
            DialContent::encode(&request),
            Recipient::Identified(to.id),
        );
    }

    /// Returns the record and the leave message of this node, which is leaving. It claims no quorum, so that nobody
    /// takes it for the stronger side of a partition.
    pub(super) fn last_state(&self) -> SharedState {
        let me = self.swim.me();
        SharedState {
            records: Vec::from_iter(self.members.record(&me.id).cloned()),
            left: vec![self.local_key.sign_leave(me)],
            ..SharedState::empty(me)
        }
    }

    /// Removes the departed members that `members::retention` no longer keeps.
    fn reap(&mut self, now: Instant) {
        let unix_time = self.epoch_limit.unix_time(now);
        let reaped = self.members.reap(&self.timing, unix_time, now);
        if reaped.is_empty() {
            return;
        }

        for peer in &reaped {
            self.swim.remove_down(*peer);
        }
        self.release(&reaped);
    }

    /// Frees what the components have cached about members that were removed for good.
    pub(super) fn release(&mut self, removed: &[Peer]) {
        let mut unused_addrs: BTreeSet<_> = removed.iter().map(Peer::addr).collect();
        for member in self.swim.members() {
            unused_addrs.remove(&member.addr());
        }
        for addr in unused_addrs {
            self.joining.release(addr);
            self.link.release(addr);
        }

        self.link.prune_senders(|id| self.members.contains(id));
        self.swim.release_rumours(removed);
    }

    fn broadcast_metadata(&mut self, owner: Peer) {
        if let Some(record) = self.members.record(&owner.id) {
            self.swim
                .broadcast(&Rumour::Metadata(owner, Arc::clone(record)).encode());
        }
    }

    /// Starts suspecting that a member has failed, on the given evidence. If it is already suspected, adds the evidence
    /// to that suspicion.
    fn suspect(&mut self, report: SuspicionReport, out: &mut Vec<Action>, now: Instant) {
        let context = gossip_context!(self, now);
        let is_already_suspected = self.detector.add_evidence(&report, &context, out);
        if is_already_suspected {
            return;
        }

        // The engine ignores an outdated suspicion. `TrackSuspicion` starts a timeout only if it has accepted this one.
        let update = MemberState::new(report.accused, report.incarnation, SwimStatus::Suspect);
        self.swim.apply(update, Dissemination::Gossiped);
        out.push(Action::TrackSuspicion(report));
    }

    /// Queues an outbound request. Skips a redundant state or digest request, and fails the request if this node has
    /// stopped gossiping.
    ///
    /// A state or digest request is redundant if one with the same purpose is already pending for that address.
    /// Requests that carry member entries go through `queue_checked`, which may first ask the peer for its identity.
    fn queue_request(
        &mut self,
        to: SocketAddr,
        request: OutboundRequest,
        purpose: DialPurpose,
        out: &mut Vec<Action>,
        now: Instant,
    ) {
        let is_encoded_later = matches!(request, OutboundRequest::State | OutboundRequest::Digest);
        if is_encoded_later && self.link.is_pending(to, purpose) {
            // A join round must count the skipped dial as ended, or it would stay outstanding.
            self.skip_dial(purpose);
            return;
        }
        if self.phase != GossipPhase::Running {
            self.fail_unsent(to, purpose, out);
            return;
        }

        match request {
            OutboundRequest::State => {
                let identified_recipient = None;
                self.queue_checked((to, purpose), DialContent::State, identified_recipient)
            }
            OutboundRequest::Entries(request, recipient) => {
                self.queue_checked((to, purpose), DialContent::encode(&request), recipient);
            }
            OutboundRequest::Digest => self.link.queue_request(to, purpose, DialContent::Digest),
            OutboundRequest::Swim(peer, message) => {
                let request = Request::Swim(self.swim.encode(&peer, &message).into());
                self.link
                    .queue_request(to, purpose, DialContent::encode(&request));
            }
            OutboundRequest::EncodedSwim(message) => {
                let request = Request::Swim(message.into());
                self.link
                    .queue_request(to, purpose, DialContent::encode(&request));
            }
            OutboundRequest::Ready(request) => {
                self.link
                    .queue_request(to, purpose, DialContent::encode(&request))
            }
        }

        // A full queue drops an older dial to make room. The timer reports that dial as failed to whoever asked for it.
        if self.link.dials().has_dropped() {
            self.timers.schedule(now, TimerEvent::FailDroppedDials);
        }
    }

    /// Returns the next outbound connection to open, encoding its request now.
    pub(super) fn poll_dial(&mut self) -> Option<Dial> {
        let (queued, content) = self.link.next_dial()?;
        let payload = match content {
            DialContent::State => {
                let state = self.state_to_send(queued.to, queued.purpose).checked();
                cbor::write(&Request::Exchange(
                    state.with_lineage(self.joining.checked_lineage()),
                ))
            }
            DialContent::Digest => {
                let buckets = buckets::encode_digests(&self.members).map(Into::into);
                let failed = Some(self.members.failed_digest());
                cbor::write(&Request::SyncDigest(self.members.digest(), buckets, failed))
            }
            DialContent::Payload(payload) => payload,
            // A retry already holds its encoded request, and keeps the default connect timeout.
            DialContent::Retry(retries) => return Some(self.link.open_retry(&queued, retries)),
        };
        let mut dial = self.link.open_stream(&queued, payload);

        // A probe gives up connecting early if that timeout is evidence that the host is down. It is not while packets
        // are being lost, or across datacenters.
        if let DialPurpose::Ping(peer) | DialPurpose::Check(peer) = queued.purpose
            && self
                .detector
                .is_connect_timeout_conclusive(&peer, &self.members)
        {
            dial.connect_within = dial.connect_within.min(self.timing.unreached);
        }
        Some(dial)
    }

    /// Handles an outbound connection that was skipped. If it was part of an automatic attempt to join the cluster, it
    /// is counted as failed.
    fn skip_dial(&mut self, purpose: DialPurpose) {
        if purpose == DialPurpose::JoinRound {
            self.joining.record_dial_result(JoinDialResult::Failed);
        }
    }

    /// Fails a request that is not sent because this node has stopped gossiping, so that nothing waits for its result.
    fn fail_unsent(&mut self, to: SocketAddr, purpose: DialPurpose, out: &mut Vec<Action>) {
        self.skip_dial(purpose);

        // An operator's join and a keyring request report their results only once every dial has ended.
        if let DialPurpose::OperatorJoin(join_id) = purpose {
            let outcome = Err(NOT_RUNNING_ERROR.to_owned());
            self.joining.end_operator_dial(join_id, to, outcome, out);
        } else if let DialPurpose::Keys(request_id, member_id) = purpose {
            let response = MemberKeys {
                id: member_id,
                addr: to,
                state: Err(NOT_RUNNING_ERROR.to_owned()),
            };
            self.keyring_rpc.end(
                request_id,
                response,
                self.link.keyring(),
                &self.swim.me(),
                out,
            );
        }
    }

    /// Processes a newly received rumour, and gossips it further if appropriate.
    pub(super) fn handle_rumour(&mut self, rumour: Rumour, now: Instant) {
        // A rumour that names a start time implausibly far in the future is dropped.
        if !self.epoch_limit.allows(rumour.epoch(), now) {
            self.link.count_refused();
            return;
        }

        // In a large cluster, a new record may be relayed to a few chosen members (see `sync::relay`). It is then
        // gossiped as well only if delivery is unreliable, because the neighbours count on the relay either way.
        let mut out = Vec::new();
        if let Rumour::Metadata(owner, record) = &rumour
            && self.wants_record(owner.id, record.stamp())
            && self.should_relay(owner, record)
        {
            self.members.store_records(vec![Arc::clone(record)]);
            self.relay(MemberState::alive(*owner), &mut out, now);
            self.actions.push_front(out);
            return;
        }

        if self.should_forward(&rumour) {
            if let Rumour::Left(leave) = &rumour {
                self.spread_leave(**leave, &mut out, now);
            } else {
                self.swim.broadcast(&rumour.encode());
            }
        }

        let context = gossip_context!(self, now);
        match rumour {
            Rumour::Metadata(owner, record) => self.handle_metadata(&owner, record, &mut out),
            Rumour::Announced(owner, proof) => self.handle_announcement(&owner, &proof, &mut out),
            // A leave message about this node, such as one of an earlier run, is not recorded.
            Rumour::Left(leave) => {
                if leave.peer().id != context.me().id {
                    out.push(Action::RecordLeave(*leave));
                }
            }
            Rumour::Accused(accusation) => {
                self.detector
                    .handle_accusation(accusation, &context, &mut out);
            }
            // Another node suspects a member, and asks this node to probe it too.
            Rumour::Check {
                asker,
                accused,
                incarnation,
            } => {
                self.detector
                    .start_confirm_probe(asker, &accused, incarnation, &context, &mut out);
            }
            // If this node also has `there` marked as failed, it schedules a state exchange with that side of the
            // partition.
            Rumour::Healed { there, .. } => {
                self.partition
                    .handle_healed(&there, &context, self.timers.rng(), &mut out);
            }
            // A member that probed indirectly for this node got no answer from the target either.
            Rumour::Nack(number) => self.detector.record_nack(number),
            Rumour::Coordinate(peer, coordinate) => self.coordinates.set_peer(peer.id, coordinate),
        }

        self.actions.push_front(out);
    }

    /// Stores a gossiped metadata record if it is new, and adds its owner as a member.
    fn handle_metadata(&mut self, owner: &Peer, record: Arc<Record>, out: &mut Vec<Action>) {
        let proof = record.generation();
        if self.local_key.is_from_other_process(&proof.claimed()) {
            out.push(Action::HandleForeignGeneration(*proof));
        } else if self.wants_record(owner.id, record.stamp()) {
            self.members.store_records(vec![record]);
        }

        out.extend(self.add_if_new(owner));
    }

    /// Handles the notice that `owner` has metadata that is too large to gossip. Adds the owner as a member, and
    /// schedules a retry of the fetch, which `process_packet` starts.
    fn handle_announcement(
        &mut self,
        owner: &Peer,
        proof: &GenerationProof,
        out: &mut Vec<Action>,
    ) {
        // Another process has signed this with this node's key: an earlier run, or a copy.
        if self.local_key.is_from_other_process(&proof.claimed()) {
            out.push(Action::HandleForeignGeneration(*proof));
        }

        // The proof vouches for the owner's start time and address until the metadata arrives, which `add_if_new`
        // requires.
        self.members.store_proof(*proof);
        out.extend(self.add_if_new(owner));

        if self.wants_record(owner.id, proof.stamp()) {
            self.anti_entropy.on_announced_record(&self.timing, out);
        }
    }

    /// Decides whether a received membership update is passed to the SWIM engine, dropped, or checked further. Updates
    /// about the current run of this node are passed on, so that the engine can refute them; those about its other runs
    /// are dropped. So are updates with an implausible start time, or about a node that an operator has removed and
    /// that has not restarted or rejoined since.
    pub(super) fn classify_update(&self, update: &MemberState, now: Instant) -> UpdateDisposition {
        let peer = &update.peer;
        if !self.epoch_limit.allows(peer.epoch(), now) {
            return UpdateDisposition::Drop;
        }

        let me = self.swim.identity();
        if peer.id == me.id {
            let is_current_run = peer.epoch() == me.epoch();
            // The engine answers each copy of a suspicion with a gossip round, even if it has already refuted it.
            let is_refuted = update.status == SwimStatus::Suspect
                && update.incarnation < self.swim.incarnation();
            let is_too_costly = is_refuted && self.timers.cpu_state(now).limits_traffic();
            return if is_current_run && !is_too_costly {
                UpdateDisposition::Keep
            } else {
                UpdateDisposition::Drop
            };
        }

        if self.members.is_forgotten(peer) {
            return UpdateDisposition::Drop;
        }
        // The member's own signature over this start time and address is missing. The caller drops the update, and asks
        // the sender for the signed record.
        if !self.members.is_proven(peer) {
            return UpdateDisposition::Unproven;
        }
        // The table drops an update that says nothing new, and returns `Declaration` if it marks an active member as
        // down.
        self.members.classify_update(update)
    }

    /// Returns true if this node should pass a received rumour on to other nodes. Nothing is passed on while the gossip
    /// queue is full, by the limit for that kind of rumour; this bounds the queue, because a hostile member can create
    /// any number of rumours.
    ///
    /// Metadata is passed on only if it is new to this node. When many nodes join at once, most metadata arrives over
    /// TCP first, and gossiping it again would take half a minute. A report that a member is suspected is passed on
    /// only until enough nodes are known to suspect that member, and not after the member has refuted it. A mass join
    /// over slow links raises about one refuted suspicion per node, and they would keep every queue full.
    fn should_forward(&self, rumour: &Rumour) -> bool {
        let backlog = self.swim.backlog();
        let has_room = backlog.items < MAX_MEMBERS;

        match rumour {
            Rumour::Metadata(owner, record) => {
                self.wants_record(owner.id, record.stamp()) && spare_rumour_capacity(backlog) > 0
            }
            // Recipients fetch the record from the sender, so it is announced once it has arrived here.
            Rumour::Announced(..) => false,
            Rumour::Left(leave) => {
                let known = self.members.peer(&leave.peer().id);
                let has_returned = known.is_some_and(|known| known.is_later_than(leave.peer()));
                has_room && !has_returned && !self.members.has_left(leave.peer())
            }
            // Only the side that has yet to rejoin needs this.
            Rumour::Healed { there, .. } => {
                has_room && self.members.liveness(there) == MemberLiveness::Failed
            }
            Rumour::Accused(accusation) => {
                let known = self.members.active_state(&accusation.accused);
                let is_refuted =
                    known.is_some_and(|known| known.incarnation > accusation.incarnation);
                detector::has_room_for_accusation(backlog, self.detector.sweeps().began())
                    && !is_refuted
                    && !self.detector.is_redundant(accusation)
            }
            // These are addressed to this node alone.
            Rumour::Check { .. } | Rumour::Nack(_) | Rumour::Coordinate(..) => false,
        }
    }

    /// Returns true if a new record is relayed instead of gossiped. That applies to a new or restarted member, and to a
    /// minor change of an active one. A voter's restart and a change in a server's health are gossiped, because the
    /// quorum depends on them.
    pub(super) fn should_relay(&self, owner: &Peer, record: &Record) -> bool {
        // Relaying is less redundant than gossip, so a small cluster uses it only for a new observer, on which no quorum
        // depends.
        let is_newcomer = !self.members.contains(&owner.id);
        let is_new_observer = is_newcomer && record.metadata().role == Role::Observer;
        let can_relay = (self.swim.size() > MAX_UNRELAYED_SIZE || is_new_observer)
            && self.detector.sweeps().is_enabled()
            && record.bytes().len() <= MAX_RUMOUR;
        if !can_relay {
            return false;
        }

        let known = self.members.peer(&owner.id);
        if known.is_some_and(|known| known.epoch() < owner.epoch()) {
            return !self.members.is_voter(&owner.id);
        }
        is_newcomer || self.is_minor_change(owner, record.metadata())
    }

    /// Returns true if `owner` is active, and the change of its metadata to `new` may be relayed, which is less
    /// redundant than gossip. That holds for every change but one of a server's health or, in an established cluster,
    /// of its tags, which carry its leadership, its faults and its report for a recovery.
    fn is_minor_change(&self, owner: &Peer, new: &Metadata) -> bool {
        if !self.members.liveness(owner).is_active() {
            return false;
        }
        let Some(old_record) = self.members.record(&owner.id) else {
            return false;
        };

        let old = old_record.metadata();
        // An observer runs no server, so none of its changes affects the quorum.
        if old.role == Role::Observer {
            return true;
        }

        let has_health_changed = old.bootstrap.server_up != new.bootstrap.server_up;
        let has_established_server_changed_tags = new.bootstrap.established && old.tags != new.tags;
        !has_health_changed && !has_established_server_changed_tags
    }

    /// Queues a member's record to be relayed. A new member is first added. Both are gossiped only if there are signs
    /// of packet loss or of a mass failure.
    fn relay(&mut self, member: MemberState, out: &mut Vec<Action>, now: Instant) {
        let id = member.peer.id;
        let mut dissemination = Dissemination::LocalOnly;
        if !self.detector.is_delivery_reliable() && spare_rumour_capacity(self.swim.backlog()) > 0 {
            dissemination = Dissemination::Gossiped;
            self.broadcast_metadata(member.peer);
        }

        let is_newcomer = self.add_if_new(&member.peer).is_some();
        if is_newcomer && self.members.has_room_for(&id) {
            self.swim.apply(member, dissemination);
            // The member table must have the new entry, because the relay drops the records of nodes that are not
            // members.
            self.drain_foca(now);
        }

        let context = gossip_context!(self, now);
        let has_joined_here = is_newcomer && self.members.heard(&id).is_some();
        if has_joined_here && is_learning_cluster(&id, &context) {
            let delay = TimerDelay::Exactly(self.timing.gossip_period);
            out.push(Action::ScheduleAfter(
                delay,
                TimerEvent::RelayFirstRecord(id),
            ));
            return;
        }

        self.anti_entropy
            .relay()
            .push(id, is_newcomer, &context, out);
    }

    /// Relays a leave message in a large cluster. Like a record, it is gossiped too if delivery is unreliable, or if the
    /// quorum depends on it.
    fn spread_leave(&mut self, leave: LeaveMessage, out: &mut Vec<Action>, now: Instant) {
        let id = leave.peer().id;
        let context = gossip_context!(self, now);
        let is_relayed = self.swim.size() > MAX_UNRELAYED_SIZE
            && self.anti_entropy.relay().push_leave(id, &context, out);

        if !is_relayed || !self.detector.is_delivery_reliable() || self.members.is_voter(&id) {
            self.swim.broadcast(&Rumour::Left(leave.into()).encode());
        }
    }

    pub(super) fn wants_record(&self, owner: NodeId, stamp: Stamp) -> bool {
        self.members.wants_record(self.swim.me().id, owner, stamp)
    }

    /// Returns the action that adds `peer` as a member, or `None` if it should not be added. The identity must be newer
    /// than any known for that node, must be backed by the node's own signature, and must not have left or been
    /// removed. Probes later determine whether the member is really alive.
    pub(super) fn add_if_new(&self, peer: &Peer) -> Option<Action> {
        let known = self.members.peer(&peer.id);
        let is_news = known.is_none_or(|known| peer.is_later_than(&known));
        let is_other = peer.id != self.swim.me().id;
        let is_retired = self.members.has_left(peer) || self.members.is_forgotten(peer);

        if is_other && is_news && self.members.is_proven(peer) && !is_retired {
            Some(Action::AddMember(MemberState::alive(*peer)))
        } else {
            None
        }
    }

    /// Adds a member unless the member table is full. The addition is gossiped only if the rumour queue has room.
    fn add_member(&mut self, member: MemberState) {
        if !self.members.has_room_for(&member.peer.id) {
            return;
        }

        let dissemination = if spare_rumour_capacity(self.swim.backlog()) > 0 {
            Dissemination::Gossiped
        } else {
            Dissemination::LocalOnly
        };
        self.swim.apply(member, dissemination);
    }

    /// Records a leave message and immediately marks that member as down.
    ///
    /// That status is not gossiped. Being smaller, it would overtake the leave message, and be checked as a failure.
    fn record_leave(&mut self, left: LeaveMessage) {
        self.members.record_leave(left);
        if self.members.liveness(left.peer()).is_active()
            && let Some(peer) = self.members.peer(&left.peer().id)
        {
            self.swim
                .apply(MemberState::down(peer), Dissemination::LocalOnly);
        }
    }

    /// Signs and stores new metadata for this node, and gossips it.
    pub(super) fn write_metadata(&mut self, metadata: Metadata) -> Result<(), MetadataTooLarge> {
        self.store_metadata(metadata)?;
        self.broadcast_metadata(self.swim.me());
        Ok(())
    }

    /// As [`Self::write_metadata`], but minor changes in quick succession are gossiped together.
    pub(super) fn change_metadata(
        &mut self,
        metadata: Metadata,
        now: Instant,
    ) -> Result<(), MetadataTooLarge> {
        let before = self.own_metadata().clone();
        self.store_metadata(metadata.clone())?;

        // The state exchange by which this node meets another carries the record, and its recipient passes that on.
        if self.swim.is_alone() {
            return Ok(());
        }

        // An outage that no probe notices can swallow every copy of a rumour, such as that of a drain.
        if metadata.tags != before.tags {
            let sync = self
                .anti_entropy
                .sync_unless_compared(&gossip_context!(self, now));
            self.actions.push_front(sync);
        }

        if before.bootstrap.cluster_id.is_none() && metadata.bootstrap.cluster_id.is_some() {
            self.send_record_to_seed();
        }

        // The pacer returns a time if the change is minor and closely follows the last announcement.
        match self.anti_entropy.pacer().delay(&before, &metadata, now) {
            Some(due) => self.timers.schedule(due, TimerEvent::Announce),
            None => self.broadcast_metadata(self.swim.me()),
        }
        Ok(())
    }

    /// Sends this node's record to the members that it has heard from, if it has only just joined a large cluster. Its seed
    /// is waiting to relay the record, and the others do not accept its datagrams yet.
    fn send_record_to_seed(&mut self) {
        let me = self.swim.me();
        let has_just_joined = self.members.contacts().count() <= MAX_CONTACTS_AT_JOIN;

        if has_just_joined
            && self.swim.size() > MAX_UNRELAYED_SIZE
            && let Some(record) = self.members.record(&me.id)
        {
            let item = Rumour::Metadata(me, Arc::clone(record)).encode();
            for contact in self.members.contacts() {
                self.actions
                    .defer([Action::Send(contact.peer, SwimMessage::item(item.clone()))]);
            }
        }
    }

    /// Gossips this node's record if a change to it is waiting.
    pub(super) fn announce_waiting_change(&mut self, now: Instant) {
        if self.anti_entropy.pacer().take_waiting(now) {
            self.broadcast_metadata(self.swim.me());
        }
    }

    /// Signs `metadata` as the next version of this node's record, and stores it.
    pub(super) fn store_metadata(&mut self, metadata: Metadata) -> Result<(), MetadataTooLarge> {
        let me = self.swim.me();
        let version = self
            .members
            .record(&me.id)
            .map_or(1, |record| record.stamp().version + 1);
        let stamp = Stamp {
            epoch: me.epoch(),
            version,
        };

        let record = self.local_key.record(me.addr(), stamp, metadata)?;
        self.members.store_own_record(record);
        Ok(())
    }

    /// Returns this node's metadata.
    pub(super) fn own_metadata(&self) -> &Metadata {
        let record = self.members.record(&self.swim.identity().id);
        record
            .expect("a node has its own metadata from the start")
            .metadata()
    }

    /// Returns all members, metadata records and leave messages that this node knows, to be sent to a peer in a
    /// push/pull exchange.
    pub(super) fn shared_state(&self) -> SharedState {
        let members = self.swim.states().collect();
        let records = self
            .members
            .records()
            .map(|(_, record)| Arc::clone(record))
            .collect();
        self.build_state(members, records, self.members.left().copied().collect())
    }

    /// Returns the state that opens an exchange with `to`, with no more metadata records than the peer will verify.
    /// Encoding and encrypting all of them would block the event loop in a very large cluster.
    ///
    /// A member has most records already. In a large cluster, it is only sent the list, and a sync follows.
    fn state_to_send(&self, to: SocketAddr, purpose: DialPurpose) -> EncodedState {
        // An outdated agent would merge the state, and list this node. It answers an anonymous one with its own,
        // which shows when it has been upgraded.
        if self.joining.is_outdated(to) {
            return EncodedState::identity_query(self.swim.me().addr());
        }

        let state = self.shared_state();

        // Of the members that have had this address, the one that started last is most likely to answer.
        let recipient = state
            .members
            .iter()
            .map(|member| member.peer)
            .filter(|peer| peer.addr() == to)
            .max_by_key(Peer::epoch)
            .unwrap_or(state.sender);

        let is_member = recipient.id != state.sender.id;
        if purpose == DialPurpose::Exchange && is_member && self.members.len() > MAX_UNRELAYED_SIZE
        {
            state.list_for(recipient.id).encode().list_only()
        } else {
            state.limit_for(recipient.id).encode()
        }
    }

    /// Returns the member entries, metadata and leave messages of the given nodes, to be sent to a peer. Each node
    /// is looked up instead of scanning the whole table, because a node that joins a large cluster makes about a
    /// hundred such requests. The peer has the records of the nodes in `statuses`.
    pub(super) fn state_of(
        &self,
        entries: &BTreeSet<NodeId>,
        statuses: &BTreeSet<NodeId>,
    ) -> SharedState {
        let ids = entries | statuses;
        let me = self.swim.me().id;
        // This node gets no member entry. The state names it as the sender.
        let members = ids
            .iter()
            .filter(|id| **id != me)
            .filter_map(|id| self.members.member_state(id))
            .collect();
        let records = entries
            .difference(statuses)
            .filter_map(|id| self.members.record(id).cloned())
            .collect();
        let left = ids
            .iter()
            .filter_map(|id| self.members.leave_of(id))
            .copied()
            .collect();
        self.build_state(members, records, left)
    }

    /// Builds the membership state to send to a peer from the given members, metadata records and leave messages. Adds
    /// how long each failed or departed member has been gone. Also adds whether this node sees a quorum and how many
    /// members it hears from, which decides who must rejoin after a network partition.
    fn build_state(
        &self,
        members: Vec<MemberState>,
        records: Vec<Arc<Record>>,
        left: Vec<LeaveMessage>,
    ) -> SharedState {
        let sender = self.swim.me();
        let now = self.timers.last_poll();

        let absences = members
            .iter()
            .filter(|member| member.status == SwimStatus::Down)
            .map(|member| (member.peer.id, self.members.absent_for(&member.peer, now)))
            .collect();
        let strength = self.partition.side_strength(
            &sender,
            &self.members,
            self.timing.isolation_timeout(),
            now,
        );

        SharedState {
            sender,
            members,
            left,
            records,
            strength,
            absences,
            is_partial: false,
        }
    }

    /// Decodes the membership state received from a peer. Metadata records and leave messages that this node has or
    /// does not want are skipped, which saves verifying them. Only a limited number is verified; if more are left,
    /// the state is marked as partial. Fails if the state is malformed or too large, or has a forged leave message.
    pub(super) fn decode_state(&self, state: EncodedState) -> Result<SharedState, FrameError> {
        let now = self.timers.last_poll();
        let unwanted =
            self.members
                .unwanted(&state.absences()?, &state.left_ids()?, &self.timing, now);

        // A record that another process has signed with this node's key is kept too, because it may reveal a duplicate.
        let is_wanted_record = |proof: &UnverifiedProof| {
            let is_new = self.wants_record(proof.owner, proof.stamp);
            self.local_key.is_from_other_process(proof)
                || (is_new && !unwanted.contains(&proof.owner))
        };
        let is_new_leave =
            |peer: &Peer| !self.members.has_left(peer) && !unwanted.contains(&peer.id);

        let me = self.swim.me().id;
        SharedState::decode(
            state,
            is_wanted_record,
            is_new_leave,
            me,
            self.swim.verifier(),
        )
    }
}
