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
        signed_record::{LeaveMessage, Record, Stamp, UnverifiedProof},
    },
    inter_component_action::{
        Action, ActionQueue, DialPurpose, Dissemination, OutboundRequest, SuspicionReport,
        SuspicionSource,
    },
    join::{JoinDialResult, JoinState},
    keyring_rpc::KeyringRpc,
    leave,
    members::{MemberTable, RefreshResult},
    net::{packet_io::Link, request_content::DialContent},
    output::{Dial, Event},
    read_only_context::gossip_context,
    swim::{
        foca_adapter::{FocaAdapter, FocaOutput},
        member::{MemberState, SwimStatus},
        message::MessageType,
    },
    sync::{
        anti_entropy::{AntiEntropy, ScheduledSync, spare_rumour_capacity},
        merge,
        partition_recovery::PartitionHealer,
        relay::{MAX_UNRELAYED_SIZE, RecordRelay},
        rumours::{Evidence, Rumour},
    },
    timer_queue::{GossipTimers, TimerDelay, TimerEvent},
    timing_profiles::Timing,
};
use crate::{
    membership::Metadata,
    node::{NodeId, Role},
    wire::{Kind, MemberKeys},
};

/// Maximum random delay before this node fetches a member's new metadata over TCP, which it does if the metadata is too
/// large to gossip. The delay keeps all nodes from contacting that member at once.
const MAX_FETCH_JITTER: Duration = Duration::from_secs(1);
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
    Leaving,
    /// The node has stopped gossiping because an older process uses the same node id.
    Duplicate,
}

impl GossipComponents {
    /// Schedules the recurring tasks: joining, partition healing and anti-entropy sync.
    pub(super) fn start_timers(&mut self, now: Instant) {
        self.detector.sweeps_mut().reset();
        *self.anti_entropy.relay() = RecordRelay::default();
        self.timers.schedule(now, TimerEvent::JoinRound);
        self.timers.schedule_after(
            now,
            TimerDelay::WideJitter(self.timing.heal_period),
            TimerEvent::Heal,
        );
        let first = self.anti_entropy.next(&self.timing);
        self.timers.schedule_after(
            now,
            TimerDelay::WideJitter(first.after),
            TimerEvent::Sync(first.schedule_id),
        );
    }

    /// Runs the dispatch loop until no work is left. The SWIM engine's output is processed first, so that each action
    /// sees an up-to-date member table. Then come actions, then received rumours, and finally deferred actions.
    pub(super) fn dispatch(&mut self, now: Instant) {
        loop {
            self.drain_foca(now);
            if let Some(action) = self.actions.pop() {
                self.run_action(action, now);
            } else if let Some(rumour) = self.swim.poll_rumour() {
                self.handle_rumour(rumour, now);
            } else if !self.adapt_to_load() {
                let Some(action) = self.actions.pop_deferred() else {
                    return;
                };
                self.run_action(action, now);
            }
        }
    }

    /// Tunes the SWIM engine to the current cluster size, and requests an early anti-entropy sync if the gossip queue
    /// has just filled up. Returns true if it requested one.
    fn adapt_to_load(&mut self) -> bool {
        self.swim.adapt_to_size(&self.timing);
        let mut out = Vec::new();
        self.anti_entropy
            .check_backlog(self.swim.backlog(), &mut out);
        let any = !out.is_empty();
        self.actions.push_front(out);
        any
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
            .refresh(touched, &self.swim, self.own_status(), now);
        self.propagate_changes(&refreshed, now);
    }

    fn handle_output(&mut self, output: FocaOutput, out: &mut Vec<Action>, now: Instant) {
        match output {
            FocaOutput::ProbeFailed {
                target: accused,
                incarnation,
            } => {
                let (evidence, source) = (Evidence::Silent, SuspicionSource::Probe);
                out.push(Action::Suspect(SuspicionReport {
                    accused,
                    incarnation,
                    evidence,
                    source,
                }));
            }
            FocaOutput::ReapAfter(identity, after) => {
                self.timers.schedule_after(
                    now,
                    TimerDelay::Exactly(after),
                    TimerEvent::Reap(identity),
                );
            }
            FocaOutput::Timer(timer, after) => {
                let wait = self.detector.timer_delay(&timer, after, &self.timing);
                self.timers
                    .schedule_after(now, wait, TimerEvent::Swim(timer));
            }
            // This node has no local member to probe, so foca chose a remote one. Those have their own schedule.
            FocaOutput::Send(sent)
                if matches!(sent.header.message, MessageType::Ping(_))
                    && self.members.remote_datacenter(&sent.to.id).is_some() => {}
            FocaOutput::Send(mut sent) => {
                self.detector.record_sent(&sent, &self.members, now);
                if self.link.is_unlimited(sent.to.addr()) {
                    self.coordinates.append_to(&mut sent);
                }
                self.link.send_swim(sent.to.addr(), &sent.bytes);
            }
            FocaOutput::Alone => self
                .joining
                .schedule_round_now(&gossip_context!(self, now), out),
            FocaOutput::Renewed(me) => {
                tracing::info!(
                    bump = me.bump(),
                    "peers declared this agent failed; it is rejoining the gossip pool"
                );
                // This node was isolated or paused, so discard its failure declarations by restarting the engine.
                self.actions
                    .defer_first(Action::Renew { me, there: vec![] });
            }
            FocaOutput::NewGeneration(peer) => {
                if self.members.record(&peer.id).is_none() {
                    self.anti_entropy.on_missing_record(&self.timing, out);
                }
            }
        }
    }

    /// Propagates member table changes to the other components.
    pub(super) fn propagate_changes(&mut self, refreshed: &RefreshResult, now: Instant) {
        for change in &refreshed.changes {
            let id = change.after.peer.id;
            if let Some(until) = self.detector.record_change(change, &self.timing, now) {
                self.timers.schedule(until, TimerEvent::RefreshDegraded(id));
            }
            self.members
                .set_degraded(id, self.detector.is_degraded(id, now));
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
            self.timers.schedule_after(
                now,
                TimerDelay::UpTo(self.timing.gossip_period / 4),
                TimerEvent::Swim(timer),
            );
        }
        if self.detector.sweeps_mut().take_start() {
            self.timers.schedule(now, TimerEvent::Sweep);
        }
        self.members.prune_non_members();
    }

    fn run_action(&mut self, action: Action, now: Instant) {
        let mut out = Vec::new();
        let context = gossip_context!(self, now);
        match action {
            Action::Probe => self
                .timers
                .bring_forward(|tick| self.swim.is_probe(tick), now),
            Action::Apply(members, dissemination) => self.swim.apply_all(members, dissemination),
            Action::AddMember(member) => self.add_member(member),
            Action::Relay(member) => self.relay(member, &mut out, now),
            Action::MergeMembers(members, spread) => {
                merge::merge_members(members, spread, &context, &mut out)
            }
            Action::SuspectDeclared(member) => {
                detector::suspect_declared(&member.peer, member.incarnation, &context, &mut out)
            }
            Action::HandleOwnEntry(claim) => self.handle_own_entry(claim, &mut out, now),
            Action::HandleForeignGeneration(peer) => {
                self.handle_foreign_generation(&peer, &mut out, now)
            }
            Action::Challenge(to) => self.challenge_untrusted(to, now),
            Action::RecordLeave(left) => self.record_leave(left),
            Action::Forget(identity) => self.forget(&identity),
            Action::RecordAbsence(absences) => self.record_absence(absences, now),
            Action::RunTimer(timer) => self.swim.run_timer(timer),
            Action::RemoveDown(identity) => self.swim.remove_down(identity),
            Action::Gossip => self.swim.gossip(),
            Action::Leave => self.swim.leave(),
            Action::Renew { me, there } => self.renew(me, there, &mut out, now),
            Action::Broadcast(rumour) => self.swim.broadcast(&rumour.encode()),
            Action::BroadcastMetadata(owner) => self.broadcast_metadata(owner),
            Action::SendLeave(recipients) => {
                let payload = leave::payload(&self.local_key.sign_leave(context.me()));
                recipients
                    .into_iter()
                    .for_each(|to| self.link.send(to, Kind::Goodbye, &payload));
            }
            Action::Send(to, msg) => self
                .link
                .send_unsolicited(to.addr(), &self.swim.encode(&to, &msg)),
            Action::Dial {
                to,
                question,
                purpose,
            } => self.queue_request(to, question, purpose, &mut out, now),
            Action::ScheduleAfter(wait, tick) => self.timers.schedule_after(now, wait, tick),
            Action::ScheduleAt(at, tick) => self.timers.schedule(at, tick),
            Action::SyncSoon => {
                let ScheduledSync {
                    after,
                    schedule_id: id,
                } = self.anti_entropy.restart_schedule(&self.timing);
                self.timers.schedule_after(
                    now,
                    TimerDelay::WideJitter(after),
                    TimerEvent::Sync(id),
                );
            }
            Action::Suspect(report) => self.suspect(report, &mut out, now),
            Action::TrackSuspicion(suspect) => {
                self.detector
                    .track_suspicion(&suspect, &context, self.timers.rng(), &mut out);
            }
            Action::DeclareFailed {
                accused,
                incarnation,
                judge,
            } => {
                self.partition.record_declaration(judge);
                self.swim.declare_failed(accused, incarnation);
            }
            Action::HandleDeclarations { from, mut verdicts } => {
                if self.members.liveness(&from).is_active() && !verdicts.is_empty() {
                    self.detector
                        .handle_declaration(&verdicts.remove(0), &context, &mut out);
                    out.push(Action::HandleDeclarations { from, verdicts });
                }
            }
            Action::RecordContact(with) => {
                self.detector.remind(&with, &context, &mut out);
                self.partition.handle_contact(&with, &context, &mut out);
            }
            Action::RecordRoundTrip(with, round_trip) => {
                probe_schedule::schedule_next_probe(&mut self.timers, round_trip, &context);
                self.coordinates.measure(with.id, round_trip);
            }
            Action::UpdateCoordinate(id, round_trip) => self.coordinates.measure(id, round_trip),
            Action::Emit(event) => self.events.push_back(event),
        }
        self.actions.push_front(out);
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
        if !self
            .detector
            .add_evidence(&report, &gossip_context!(self, now), out)
        {
            let update = MemberState::new(report.accused, report.incarnation, SwimStatus::Suspect);
            self.swim.apply(update, Dissemination::Gossiped);
            out.push(Action::TrackSuspicion(report));
        }
    }

    /// Queues an outbound request. Skips a redundant state or digest request, and fails the request if this node has
    /// stopped gossiping.
    fn queue_request(
        &mut self,
        to: SocketAddr,
        question: OutboundRequest,
        purpose: DialPurpose,
        out: &mut Vec<Action>,
        now: Instant,
    ) {
        let is_encoded_later = matches!(question, OutboundRequest::State | OutboundRequest::Digest);
        if is_encoded_later && self.link.is_pending(to, purpose) {
            return self.skip_dial(purpose);
        }
        if self.phase != GossipPhase::Running {
            return self.fail_unsent(to, purpose, out);
        }
        let ready = |request: &Request| DialContent::Payload(cbor::write(request));
        match question {
            OutboundRequest::State => {
                self.queue_checked((to, purpose), DialContent::State, None, now)
            }
            OutboundRequest::Entries(request, recipient) => {
                self.queue_checked((to, purpose), ready(&request), recipient, now);
            }
            OutboundRequest::Digest => self.link.queue_request(to, purpose, DialContent::Digest),
            OutboundRequest::Swim(peer, swim_message) => {
                let request = Request::Swim(self.swim.encode(&peer, &swim_message).into());
                self.link.queue_request(to, purpose, ready(&request));
            }
            OutboundRequest::EncodedSwim(message) => {
                self.link
                    .queue_request(to, purpose, ready(&Request::Swim(message.into())));
            }
            OutboundRequest::Ready(request) => {
                self.link.queue_request(to, purpose, ready(&request))
            }
        }
        if self.link.dials().has_dropped() {
            self.timers.schedule(now, TimerEvent::FailDroppedDials);
        }
    }

    /// Returns the next outbound connection to open, encoding its request now.
    pub(super) fn poll_dial(&mut self) -> Option<Dial> {
        let (waiting, content) = self.link.next_dial()?;
        let payload = match content {
            DialContent::State => cbor::write(&Request::Exchange(
                self.state_to_send(waiting.to).encode().checked(),
            )),
            DialContent::Digest => cbor::write(&Request::SyncDigest(self.members.digest())),
            DialContent::Payload(payload) => payload,
            DialContent::Retry(again) => return Some(self.link.open_retry(&waiting, again)),
        };
        let mut dial = self.link.open_stream(&waiting, payload);
        if let DialPurpose::Ping(peer) | DialPurpose::Check(peer) = waiting.purpose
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

    fn fail_unsent(&mut self, to: SocketAddr, purpose: DialPurpose, out: &mut Vec<Action>) {
        self.skip_dial(purpose);
        if let DialPurpose::OperatorJoin(join) = purpose {
            self.joining
                .end_operator_dial(join, to, Err(NOT_RUNNING_ERROR.to_owned()), out);
        } else if let DialPurpose::Keys(question, id) = purpose {
            let answer = MemberKeys {
                id,
                addr: to,
                state: Err(NOT_RUNNING_ERROR.to_owned()),
            };
            self.keyring_rpc
                .end(question, answer, self.link.keyring(), &self.swim.me(), out);
        }
    }

    /// Processes a newly received rumour, and gossips it further if appropriate.
    pub(super) fn handle_rumour(&mut self, rumour: Rumour, now: Instant) {
        if !self.epoch_limit.allows(rumour.epoch(), now) {
            return self.link.count_refused();
        }
        let mut out = Vec::new();
        if let Rumour::Metadata(owner, record) = &rumour
            && self.wants_record(owner.id, record.stamp())
            && self.should_relay(owner, record)
        {
            self.members.store_records(vec![Arc::clone(record)]);
            self.relay(MemberState::alive(*owner), &mut out, now);
            return self.actions.push_front(out);
        }
        if self.should_forward(&rumour) {
            self.swim.broadcast(&rumour.encode());
        }
        let context = gossip_context!(self, now);
        let me = context.me();
        match rumour {
            Rumour::Metadata(owner, record) => {
                if self
                    .local_key
                    .is_from_other_process(&record.life().claimed())
                {
                    out.push(Action::HandleForeignGeneration(*record.life()));
                } else if self.wants_record(owner.id, record.stamp()) {
                    self.members.store_records(vec![record]);
                }
                out.extend(self.add_if_new(&owner));
            }
            Rumour::Announced(owner, generation) => {
                let stamp = generation.stamp();
                if self.local_key.is_from_other_process(&generation.claimed()) {
                    out.push(Action::HandleForeignGeneration(*generation));
                }
                self.members.store_proof(*generation);
                out.extend(self.add_if_new(&owner));
                if self.wants_record(owner.id, stamp) {
                    out.push(Action::ScheduleAfter(
                        TimerDelay::UpTo(MAX_FETCH_JITTER),
                        TimerEvent::Exchange(owner.addr()),
                    ));
                }
            }
            Rumour::Left(leave) => {
                out.extend((leave.peer().id != me.id).then_some(Action::RecordLeave(*leave)));
            }
            Rumour::Accused(accusation) => self
                .detector
                .handle_accusation(accusation, &context, &mut out),
            Rumour::Check {
                asker,
                accused,
                incarnation,
            } => {
                self.detector
                    .start_confirm_probe(asker, &accused, incarnation, &context, &mut out);
            }
            Rumour::Healed { there, .. } => {
                self.partition
                    .handle_healed(&there, &context, self.timers.rng(), &mut out);
            }
            Rumour::Nack(number) => self.detector.record_nack(number),
            Rumour::Coordinate(peer, coordinate) => self.coordinates.set_peer(peer.id, coordinate),
        }
        self.actions.push_front(out);
    }

    /// Decides whether a received membership update is passed to the SWIM engine, dropped, or checked further. Updates
    /// about the current run of this node are always passed on, so that the engine can refute them.
    pub(super) fn classify_update(&self, update: &MemberState, now: Instant) -> UpdateDisposition {
        let (peer, me) = (&update.peer, self.swim.identity());
        if !self.epoch_limit.allows(peer.epoch(), now) {
            UpdateDisposition::Drop
        } else if peer.id == me.id {
            if peer.epoch() == me.epoch() {
                UpdateDisposition::Keep
            } else {
                UpdateDisposition::Drop
            }
        } else if self.members.is_forgotten(peer) {
            UpdateDisposition::Drop
        } else if self.members.is_proven(peer) {
            self.members.classify_update(update)
        } else {
            UpdateDisposition::Unproven
        }
    }

    /// Returns true if this node should pass a received rumour on to other nodes. Nothing is passed on while the gossip
    /// queue is full; this bounds the queue, because a hostile member can create any number of rumours.
    ///
    /// Metadata is passed on only if it is new to this node. When many nodes join at once, most metadata arrives over
    /// TCP first, and gossiping it again would take half a minute. A report that a member is suspected is passed on
    /// only until enough nodes are known to suspect that member, and not after the member has refuted it. A mass join
    /// over slow links raises about one refuted suspicion per node, and they would keep every queue full.
    fn should_forward(&self, rumour: &Rumour) -> bool {
        let backlog = self.swim.backlog();
        let is_news =
            |owner, stamp| self.wants_record(owner, stamp) && spare_rumour_capacity(backlog) > 0;
        let has_room = backlog.items < MAX_MEMBERS;
        match rumour {
            Rumour::Metadata(owner, record) => is_news(owner.id, record.stamp()),
            Rumour::Announced(owner, generation) => is_news(owner.id, generation.stamp()),
            Rumour::Left(_) | Rumour::Healed { .. } => has_room,
            Rumour::Accused(accusation) => {
                let known = self.members.active_state(&accusation.accused);
                let is_refuted =
                    known.is_some_and(|known| known.incarnation > accusation.incarnation);
                backlog.items < detector::MAX_QUEUED_ACCUSATIONS
                    && !is_refuted
                    && !self.detector.is_redundant(accusation)
            }
            Rumour::Check { .. } | Rumour::Nack(_) | Rumour::Coordinate(..) => false,
        }
    }

    /// Returns true if a new record is relayed instead of gossiped. Restarts and changes in a server's health are always
    /// gossiped, because the quorum depends on them.
    pub(super) fn should_relay(&self, owner: &Peer, record: &Record) -> bool {
        let new = record.metadata();
        let is_minor = self.members.liveness(owner).is_active()
            && self
                .members
                .record(&owner.id)
                .map(|it| it.metadata())
                .is_some_and(|old| {
                    old.role == Role::Observer
                        || old.founding.server_up == new.founding.server_up
                            && (!new.founding.established || old.tags == new.tags)
                });
        self.swim.size() > MAX_UNRELAYED_SIZE
            && self.detector.is_delivery_reliable()
            && record.bytes().len() <= MAX_RUMOUR
            && (is_minor || !self.members.contains(&owner.id))
    }

    fn relay(&mut self, member: MemberState, out: &mut Vec<Action>, now: Instant) {
        let is_newcomer = self.add_if_new(&member.peer).is_some();
        if is_newcomer && self.members.has_room_for(&member.peer.id) {
            self.swim.apply(member, Dissemination::LocalOnly);
            self.drain_foca(now);
        }
        self.anti_entropy.relay().push(
            member.peer.id,
            is_newcomer,
            &gossip_context!(self, now),
            out,
        );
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
        let should_add = is_other && is_news && self.members.is_proven(peer) && !is_retired;
        should_add.then(|| Action::AddMember(MemberState::new(*peer, 0, SwimStatus::Alive)))
    }

    fn add_member(&mut self, member: MemberState) {
        if self.members.has_room_for(&member.peer.id) {
            let capacity = spare_rumour_capacity(self.swim.backlog());
            self.swim.apply(
                member,
                if capacity > 0 {
                    Dissemination::Gossiped
                } else {
                    Dissemination::LocalOnly
                },
            );
        }
    }

    /// Records a leave message and immediately marks that member as down.
    fn record_leave(&mut self, left: LeaveMessage) {
        self.members.record_leave(left);
        if self.members.liveness(left.peer()).is_active()
            && let Some(peer) = self.members.peer(&left.peer().id)
        {
            self.swim
                .apply(MemberState::down(peer), Dissemination::Gossiped);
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

        match self.anti_entropy.pacer().delay(&before, &metadata, now) {
            Some(due) => self.timers.schedule(due, TimerEvent::Announce),
            None => self.broadcast_metadata(self.swim.me()),
        }
        Ok(())
    }

    /// Gossips this node's record if a change to it is waiting.
    pub(super) fn announce_waiting_change(&mut self, now: Instant) {
        if self.anti_entropy.pacer().take_waiting(now) {
            self.broadcast_metadata(self.swim.me());
        }
    }

    fn store_metadata(&mut self, metadata: Metadata) -> Result<(), MetadataTooLarge> {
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
    fn state_to_send(&self, to: SocketAddr) -> SharedState {
        let state = self.shared_state();
        let at_address = state
            .members
            .iter()
            .map(|member| member.peer)
            .filter(|peer| peer.addr() == to);
        let reader = at_address.max_by_key(Peer::epoch).unwrap_or(state.sender);
        state.limit_for(reader.id)
    }

    /// Returns the member entries, metadata and leave messages of the nodes in `ids`, to be sent to a peer. Each node
    /// is looked up instead of scanning the whole table, because a node that joins a large cluster makes about a
    /// hundred such requests.
    pub(super) fn state_of(&self, ids: &BTreeSet<NodeId>) -> SharedState {
        let others = ids.iter().filter(|id| **id != self.swim.me().id);
        let members = others
            .filter_map(|id| self.members.member_state(id))
            .collect();
        let records = ids
            .iter()
            .filter_map(|id| self.members.record(id).cloned())
            .collect();
        let left = self
            .members
            .left()
            .filter(|leave| ids.contains(&leave.peer().id));
        self.build_state(members, records, left.copied().collect())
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
        let (sender, now) = (self.swim.me(), self.timers.last_poll());
        let down = members
            .iter()
            .filter(|member| member.status == SwimStatus::Down);
        let absences = down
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

    /// Decodes the membership state received from a peer. Metadata records and leave messages that this node already
    /// has are skipped, which saves verifying their signatures.
    pub(super) fn decode_state(&self, state: EncodedState) -> Result<SharedState, FrameError> {
        let Self {
            local_key: own,
            members: table,
            swim,
            ..
        } = self;
        let is_wanted = |record: &UnverifiedProof| {
            own.is_from_other_process(record)
                || table.wants_record(swim.me().id, record.owner, record.stamp)
        };
        let me = swim.me().id;
        SharedState::decode(
            state,
            is_wanted,
            |peer| !table.has_left(peer),
            me,
            swim.verifier(),
        )
    }
}
