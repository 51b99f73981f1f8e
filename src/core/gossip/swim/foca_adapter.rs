//! Adapter for foca, the SWIM engine. It also tracks state that foca does not expose: its timer token, its incarnation,
//! and which members each input may have changed.

use std::{
    collections::BTreeSet,
    num::{NonZeroU32, NonZeroUsize},
    time::Duration,
};

use bytes::BufMut as _;
use foca::{AccumulatingRuntime, Foca, Member, OwnedNotification, Timer};
use rand::rngs::StdRng;

use super::{
    codec::{get_header, put_header, put_item, put_member},
    foca_traits::FocaCodec,
    member::{MemberState, SwimStatus},
    message::{MessageType, SwimHeader},
    timer::SwimTimer,
};
use crate::{
    gossip::{
        encoding::packet::FilteredMessage,
        identity::{peer::Peer, signed_record::RecordVerifier},
        inter_component_action::{Dissemination, SwimMessage},
        sync::rumours::{Rumour, RumourChannels, RumourHandler},
        timer_queue::TimerEvent,
        timing_profiles::{Timing, transmissions},
    },
    node::NodeId,
    wire::MAX_PAYLOAD,
};

/// Number of member states applied in one call above which foca's output queues are reallocated afterwards, to free
/// memory. Each member state may add an entry to those queues.
const SHRINK_THRESHOLD: usize = 64;

/// A wrapper around the foca SWIM engine. Each call queues its output. Before the next input, drain `poll_output` and
/// then `poll_rumour`.
pub(crate) struct FocaAdapter {
    foca: Foca<Peer, FocaCodec, StdRng, RumourHandler>,
    runtime: AccumulatingRuntime<Peer>,
    rumours: RumourChannels,
    verifier: RecordVerifier,
    /// The number with which foca tags its timers, so that it can ignore outdated ones. It is copied from those timers,
    /// because foca has no accessor for it.
    token: u8,
    /// This node's identity and incarnation in the last message sent.
    last_sent: SentIdentity,
    /// foca's gossip timer, suspended while there is nothing to gossip.
    suspended_gossip: Option<SwimTimer>,
    /// Cluster size that foca is currently configured for.
    configured_size: usize,
    /// The member to probe next, overriding foca's random choice.
    probe_target: Option<Peer>,
    touched: TouchedMembers,
    /// True if the output queues have grown large and should be reallocated once empty.
    needs_shrink: bool,
    /// Number of inputs that foca rejected.
    refused: u64,
}

/// Members that may have changed since the member table was last reconciled with the SWIM engine.
#[derive(Debug, Default)]
pub(crate) struct TouchedMembers {
    pub(crate) ids: BTreeSet<NodeId>,
    /// True if the engine was restarted, so that any member may have changed.
    pub(crate) all: bool,
}

/// This node's identity and incarnation as last sent to a peer.
#[derive(Debug, Clone, Copy)]
struct SentIdentity {
    peer: Peer,
    incarnation: u16,
}

/// An output of the SWIM engine.
#[derive(Debug)]
pub(crate) enum FocaOutput {
    /// A timer to schedule after the given delay.
    Timer(SwimTimer, Duration),
    /// A message to send.
    Send(OutgoingMessage),
    /// foca's own probe got no ack, and it has marked the target as suspect. The failure detector takes over the
    /// suspicion.
    ProbeFailed { target: Peer, incarnation: u16 },
    /// A member has become active, restarted or rejoined. This is only a hint: foca does not report every change, so
    /// the member table does not rely on it.
    NewGeneration(Peer),
    /// No other member is active any more.
    Alone,
    /// This node has switched to the given new identity, because it was declared failed or ran out of incarnations.
    Renewed(Peer),
}

/// An outgoing message from foca.
#[derive(Debug)]
pub(crate) struct OutgoingMessage {
    pub(crate) to: Peer,
    pub(crate) header: SwimHeader,
    pub(crate) bytes: Vec<u8>,
    /// True if foca has raised this node's incarnation since the last message in order to refute a suspicion.
    pub(crate) refutes: bool,
}

/// The probe stage that a foca timer triggers.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ProbeStage {
    /// The ack timeout: if the ping is still unanswered, other members are asked to ping the target.
    Indirect,
    /// The current probe ends and the next one starts.
    Next,
}

impl FocaAdapter {
    /// Creates an engine with no members.
    pub(crate) fn new(me: Peer, timing: &Timing, rng: StdRng, reader: RecordVerifier) -> Self {
        let (handler, rumours) = RumourHandler::new(reader.clone());
        Self {
            foca: Foca::with_custom_broadcast(me, foca_config(timing, 1), rng, FocaCodec, handler),
            runtime: AccumulatingRuntime::new(),
            rumours,
            verifier: reader,
            token: 0,
            last_sent: SentIdentity {
                peer: me,
                incarnation: 0,
            },
            suspended_gossip: None,
            configured_size: 1,
            probe_target: None,
            touched: TouchedMembers::default(),
            needs_shrink: false,
            refused: 0,
        }
    }

    /// Restarts the SWIM engine under the new identity `me`. It starts with the members that are active now, plus those
    /// from the `other_side` of a partition; none of them is gossiped. Members that this node had
    /// marked as failed are dropped, because they may only have been unreachable.
    pub(crate) fn restart(
        &mut self,
        me: Peer,
        other_side: Vec<MemberState>,
        timing: &Timing,
        rng: StdRng,
    ) {
        // This node's suspects may only have been unreachable. The caller must probe those that `other_side` lists.
        let mut members: Vec<_> = self.active_states().map(without_suspicion).collect();
        let mut down = Vec::new();
        for member in other_side {
            if member.peer.id == me.id {
                continue;
            }
            if member.status == SwimStatus::Down {
                down.push(member);
            } else {
                members.push(member);
            }
        }

        // foca never revives a generation once it is marked failed. A member that the other side lists as down is
        // therefore added as down only if it is not active on either side.
        let active: BTreeSet<_> = members.iter().map(|member| member.peer.id).collect();
        down.retain(|failed| !active.contains(&failed.peer.id));
        members.extend(down);

        let (handler, rumours) = RumourHandler::new(self.verifier.clone());
        let config = foca_config(timing, self.configured_size);
        self.foca = Foca::with_custom_broadcast(me, config, rng, FocaCodec, handler);
        self.rumours = rumours;
        self.last_sent = SentIdentity {
            peer: me,
            incarnation: 0,
        };
        self.token = 0;
        self.suspended_gossip = None;

        self.touched.all = true;
        self.apply_all(members, Dissemination::LocalOnly);
    }

    /// Calls foca and counts the input as rejected if the call fails.
    fn call(
        &mut self,
        call: impl FnOnce(
            &mut Foca<Peer, FocaCodec, StdRng, RumourHandler>,
            &mut AccumulatingRuntime<Peer>,
        ) -> Result<(), foca::Error>,
    ) {
        if let Err(error) = call(&mut self.foca, &mut self.runtime) {
            tracing::trace!(%error, "the SWIM engine returned an error");
            self.refused += 1;
        }
    }

    /// Applies member states, and gossips them unless `dissemination` is `LocalOnly`.
    pub(crate) fn apply_all(&mut self, members: Vec<MemberState>, dissemination: Dissemination) {
        self.touched
            .ids
            .extend(members.iter().map(|member| member.peer.id));
        self.needs_shrink |= members.len() > SHRINK_THRESHOLD;
        let should_gossip = dissemination == Dissemination::Gossiped;
        self.call(|foca, runtime| {
            foca.apply_many(
                members.into_iter().map(Member::from),
                should_gossip,
                runtime,
            )
        });
    }

    /// Applies one member state.
    pub(crate) fn apply(&mut self, member: MemberState, dissemination: Dissemination) {
        self.apply_all(vec![member], dissemination);
    }

    /// Processes a filtered incoming SWIM message.
    pub(crate) fn receive(&mut self, message: &FilteredMessage) {
        self.touched.ids.extend(&message.affected);
        self.call(|foca, runtime| foca.handle_data(&message.bytes, runtime));
    }

    /// Sets the target of the next probe.
    pub(crate) fn set_probe_target(&mut self, target: Option<Peer>) {
        self.probe_target = target;
    }

    /// Gives foca a fake ack for the ping that it has just sent, so that foca never suspects the member by itself. The
    /// agent's own failure detector tracks the real probe instead.
    fn fake_ack(&mut self, chosen: Peer, number: u8) {
        let known = self
            .foca
            .iter_members()
            .find(|member| *member.id() == chosen);
        let src_incarnation = known.map_or(0, Member::incarnation);
        let header = SwimHeader {
            src: chosen,
            src_incarnation,
            dst: self.me(),
            message: MessageType::Ack(number),
        };

        // The header is followed by an empty list of updates.
        let mut bytes = Vec::new();
        put_header(&header, &mut bytes);
        bytes.put_u16(0);
        self.call(|foca, runtime| foca.handle_data(&bytes, runtime));
    }

    /// Fires a timer that the engine requested.
    pub(crate) fn run_timer(&mut self, timer: SwimTimer) {
        self.call(|foca, runtime| foca.handle_timer(timer.into(), runtime));
    }

    /// Declares a member failed if its incarnation is still `incarnation`. foca notifies the member either way, so the
    /// caller must check that the suspicion has not been refuted.
    pub(crate) fn declare_failed(&mut self, accused: Peer, incarnation: u16) {
        let timer = Timer::ChangeSuspectToDown {
            member_id: accused,
            incarnation,
            token: self.token,
        };
        self.touched.ids.insert(accused.id);
        self.call(|foca, runtime| foca.handle_timer(timer, runtime));
    }

    /// Removes a member if it is down.
    pub(crate) fn remove_down(&mut self, member: Peer) {
        self.touched.ids.insert(member.id);
        self.call(|foca, runtime| foca.handle_timer(Timer::RemoveDown(member), runtime));
    }

    /// Removes a member, whatever its state.
    pub(crate) fn forget(&mut self, member: Peer) {
        self.apply(MemberState::down(member), Dissemination::LocalOnly);
        self.remove_down(member);
    }

    /// Forgets which rumours about the `removed` members have been seen.
    pub(crate) fn release_rumours(&mut self, removed: &[Peer]) {
        for peer in removed {
            self.rumours.removed.send(peer.id).ok();
        }
    }

    /// Runs a gossip round immediately.
    pub(crate) fn gossip(&mut self) {
        self.call(|foca, runtime| foca.gossip(runtime));
    }

    /// Announces that this node is leaving the cluster.
    pub(crate) fn leave(&mut self) {
        self.touched.ids.insert(self.me().id);
        self.call(|foca, runtime| foca.leave_cluster(runtime));
    }

    /// Switches this node's identity to `me`, under which it rejoins the cluster.
    pub(crate) fn change_identity(&mut self, me: Peer) {
        self.touched.ids.insert(me.id);
        self.call(|foca, runtime| foca.change_identity(me, runtime));
    }

    /// Queues an encoded rumour for dissemination.
    pub(crate) fn broadcast(&mut self, rumour: &[u8]) {
        if let Err(error) = self.foca.add_broadcast(rumour) {
            tracing::debug!(%error, "cannot broadcast a rumour");
        }
    }

    /// Updates foca's size-dependent configuration if the cluster size has changed by more than 20%.
    pub(crate) fn adapt_to_size(&mut self, timing: &Timing) {
        let size = self.size();
        if size.abs_diff(self.configured_size) * 5 > self.configured_size {
            self.configured_size = size;
            if let Err(error) = self.foca.set_config(foca_config(timing, size)) {
                tracing::debug!(%error, size, "cannot update the SWIM engine's settings");
            }
        }
    }

    /// Returns the next queued output: timers first, then messages, then notifications.
    pub(crate) fn poll_output(&mut self) -> Option<FocaOutput> {
        while let Some((after, timer)) = self.runtime.to_schedule() {
            if let Some(output) = self.convert_timer(&timer, after) {
                return Some(output);
            }
        }

        if let Some((to, bytes)) = self.runtime.to_send() {
            return Some(FocaOutput::Send(self.prepare_outgoing(to, bytes.to_vec())));
        }

        while let Some(notification) = self.runtime.to_notify() {
            if let Some(output) = self.convert_notification(&notification) {
                return Some(output);
            }
        }

        // The queues are empty now, so replacing them loses nothing.
        if self.needs_shrink {
            self.needs_shrink = false;
            self.runtime = AccumulatingRuntime::new();
        }
        None
    }

    /// Converts a timer that foca requested. Returns `None` if nothing needs to be scheduled.
    fn convert_timer(&mut self, timer: &Timer<Peer>, after: Duration) -> Option<FocaOutput> {
        match *timer {
            Timer::ProbeRandomMember(token) => {
                self.token = token;
                Some(FocaOutput::Timer(SwimTimer::NextProbe { token }, after))
            }
            Timer::SendIndirectProbe { probed_id, token } => Some(FocaOutput::Timer(
                SwimTimer::AckTimeout {
                    chosen: probed_id,
                    token,
                },
                after,
            )),
            Timer::PeriodicGossip(token) => {
                let timer = SwimTimer::Gossip { token };
                if self.is_backlog_empty() {
                    // `resume_gossip` hands the timer out once there is something to gossip.
                    self.suspended_gossip = Some(timer);
                    None
                } else {
                    self.suspended_gossip = None;
                    Some(FocaOutput::Timer(timer, after))
                }
            }
            // foca has suspected a member, which `fake_ack` normally prevents. The failure detector runs the timeout
            // instead of foca's timer.
            Timer::ChangeSuspectToDown {
                member_id,
                incarnation,
                ..
            } => Some(FocaOutput::ProbeFailed {
                target: member_id,
                incarnation,
            }),
            // Disabled in `foca_config`.
            Timer::RemoveDown(_) | Timer::PeriodicAnnounce(_) | Timer::PeriodicAnnounceDown(_) => {
                None
            }
        }
    }

    /// Converts a foca notification into an output for the caller, or returns `None` if the caller does not need it.
    /// Also notes that the member concerned may have changed, so that the member table is updated.
    fn convert_notification(
        &mut self,
        notification: &OwnedNotification<Peer>,
    ) -> Option<FocaOutput> {
        match *notification {
            OwnedNotification::MemberUp(peer) | OwnedNotification::Rename(_, peer) => {
                self.touched.ids.insert(peer.id);
                Some(FocaOutput::NewGeneration(peer))
            }
            OwnedNotification::MemberDown(peer) => {
                self.touched.ids.insert(peer.id);
                None
            }
            OwnedNotification::Rejoin(me) => {
                self.touched.ids.insert(me.id);
                Some(FocaOutput::Renewed(me))
            }
            OwnedNotification::Idle => Some(FocaOutput::Alone),
            // These report foca's own state: it has found an active member, or it no longer takes part.
            OwnedNotification::Active | OwnedNotification::Defunct => None,
        }
    }

    /// Post-processes an outgoing message: redirects a ping to the scheduled probe target, and records this node's
    /// incarnation, which foca does not expose.
    fn prepare_outgoing(&mut self, mut to: Peer, mut bytes: Vec<u8>) -> OutgoingMessage {
        let mut body = bytes.as_slice();
        let mut header = get_header(&mut body).expect("the codec produced a valid header");

        // Send the ping to the scheduled target instead of foca's random choice. foca still expects an ack from its own
        // choice, and gets a fake one whether or not the ping was redirected.
        if let MessageType::Ping(number) = header.message {
            let chosen_by_foca = to;
            let scheduled_target = self.probe_target.take();
            if let Some(target) = scheduled_target
                && target != chosen_by_foca
            {
                to = target;
                header.dst = target;

                let mut ping = Vec::with_capacity(bytes.len());
                put_header(&header, &mut ping);
                ping.extend(body);
                bytes = ping;
            }
            self.fake_ack(chosen_by_foca, number);
        }

        let refutes = header.src == self.last_sent.peer
            && header.src_incarnation > self.last_sent.incarnation;
        self.last_sent = SentIdentity {
            peer: header.src,
            incarnation: header.src_incarnation,
        };

        OutgoingMessage {
            to,
            header,
            bytes,
            refutes,
        }
    }

    /// Returns the next newly received rumour.
    pub(crate) fn poll_rumour(&mut self) -> Option<Rumour> {
        self.rumours.received.try_recv().ok()
    }

    /// Returns the members that may have changed since the last call, or `None` if there are none.
    pub(crate) fn take_touched(&mut self) -> Option<TouchedMembers> {
        if !self.touched.all && self.touched.ids.is_empty() {
            return None;
        }
        Some(std::mem::take(&mut self.touched))
    }

    /// Returns the suspended gossip timer for rescheduling, if there is now something to gossip.
    pub(crate) fn resume_gossip(&mut self) -> Option<SwimTimer> {
        if self.is_backlog_empty() {
            None
        } else {
            self.suspended_gossip.take()
        }
    }

    fn is_backlog_empty(&self) -> bool {
        self.backlog() == Backlog::default()
    }

    /// Returns whether `timer` is the ack timeout of the current probe or the start of the next probe. Returns `None`
    /// for any other timer, and for an outdated one.
    pub(crate) fn stage(&self, timer: &SwimTimer) -> Option<ProbeStage> {
        match timer {
            SwimTimer::AckTimeout { token, .. } if *token == self.token => {
                Some(ProbeStage::Indirect)
            }
            SwimTimer::NextProbe { token } if *token == self.token => Some(ProbeStage::Next),
            SwimTimer::AckTimeout { .. }
            | SwimTimer::NextProbe { .. }
            | SwimTimer::Gossip { .. } => None,
        }
    }

    /// Returns true if `tick` is one of the two current probe timers: the ack timeout, which fires even if an ack has
    /// arrived, or the start of the next probe.
    pub(crate) fn is_probe(&self, tick: &TimerEvent) -> bool {
        matches!(tick, TimerEvent::Swim(timer) if self.stage(timer).is_some())
    }

    /// Returns this node's incarnation as last sent, because foca does not expose it. It is zero for an identity that has
    /// sent nothing yet.
    pub(crate) fn incarnation(&self) -> u16 {
        if self.last_sent.peer == self.me() {
            self.last_sent.incarnation
        } else {
            0
        }
    }

    /// Encodes a SWIM message that was built outside the engine.
    pub(crate) fn encode(&self, to: &Peer, swim_message: &SwimMessage) -> Vec<u8> {
        let header = SwimHeader {
            src: self.me(),
            src_incarnation: self.incarnation(),
            dst: *to,
            message: swim_message.message,
        };

        let mut out = Vec::new();
        put_header(&header, &mut out);
        out.put_u16(u16::try_from(swim_message.updates.len()).unwrap_or(0));
        for update in &swim_message.updates {
            put_member(update, &mut out);
        }
        for item in &swim_message.items {
            put_item(item, &mut out);
        }
        out
    }

    /// Returns the verifier for other nodes' signed records.
    pub(crate) fn verifier(&self) -> &RecordVerifier {
        &self.verifier
    }

    /// Returns this node's gossip identity, which changes with each restart or rejoin.
    pub(crate) fn me(&self) -> Peer {
        *self.identity()
    }

    /// Returns a reference to this node's gossip identity, which changes with each restart or rejoin.
    pub(crate) fn identity(&self) -> &Peer {
        self.foca.identity()
    }

    /// Returns the number of active nodes, including this one.
    pub(crate) fn size(&self) -> usize {
        self.foca.num_members() + 1
    }

    /// Returns true if this node is the only active member.
    pub(crate) fn is_alone(&self) -> bool {
        self.foca.num_members() == 0
    }

    /// Returns the other active members, in arbitrary order.
    pub(crate) fn members(&self) -> impl Iterator<Item = &Peer> {
        self.foca.iter_members().map(Member::id)
    }

    /// Returns the SWIM states of the other active members.
    pub(crate) fn active_states(&self) -> impl Iterator<Item = MemberState> {
        self.foca.iter_members().map(MemberState::from)
    }

    /// Returns the SWIM states of all members, including failed ones and this node's identities from earlier starts and
    /// rejoins.
    pub(crate) fn states(&self) -> impl Iterator<Item = MemberState> {
        self.foca.iter_membership_state().map(MemberState::from)
    }

    /// Returns the number of rumours queued for dissemination.
    pub(crate) fn backlog(&self) -> Backlog {
        Backlog {
            updates: self.foca.updates_backlog(),
            items: self.foca.custom_broadcast_backlog(),
        }
    }

    /// Returns the number of inputs that foca rejected.
    pub(crate) fn refused(&self) -> u64 {
        self.refused
    }
}

/// The lengths of the queues of rumours awaiting dissemination.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Backlog {
    /// Number of queued membership updates.
    pub updates: usize,
    /// Number of queued piggybacked items: metadata, leave messages and accusations.
    pub items: usize,
}

/// Returns foca's configuration for a cluster of `size` nodes. Its periodic announcements are disabled, because the
/// join and heal loop replaces them.
fn foca_config(timing: &Timing, size: usize) -> foca::Config {
    let mut config = foca::Config::new_lan(NonZeroU32::MIN);
    config.probe_period = timing.probe_period;
    config.probe_rtt = timing.probe_rtt;
    config.max_transmissions = transmissions(size);
    config.suspect_to_down_after = timing.suspicion;
    config.max_packet_size = NonZeroUsize::new(MAX_PAYLOAD).expect("the payload limit is not zero");
    config.remove_down_after = None;
    config.notify_down_members = true;
    config.periodic_announce = None;
    config.periodic_announce_to_down_members = None;
    if let Some(gossip) = &mut config.periodic_gossip {
        gossip.frequency = timing.gossip_period;
    }
    config
}

/// Returns a member's state reset to alive.
fn without_suspicion(member: MemberState) -> MemberState {
    MemberState {
        status: SwimStatus::Alive,
        ..member
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        gossip::fixture::{ClusterFixture, peer, signed_leave},
        node::Epoch,
    };

    fn take_touched_ids(swim: &mut FocaAdapter) -> Vec<NodeId> {
        swim.take_touched()
            .map(|touched| touched.ids.into_iter().collect())
            .unwrap_or_default()
    }

    fn drain(swim: &mut FocaAdapter) -> Vec<FocaOutput> {
        std::iter::from_fn(|| swim.poll_output()).collect()
    }

    /// The adapter marks members as "touched", so that the member table reads only their states from foca again.
    #[test]
    fn each_input_marks_the_members_that_it_may_change() {
        const FAILING: u8 = 2;
        const HEALTHY: u8 = 3;
        let mut swim = ClusterFixture::of([FAILING, HEALTHY]).swim;

        let incarnation = 0;
        swim.apply(
            MemberState::new(peer(FAILING), incarnation, SwimStatus::Suspect),
            Dissemination::LocalOnly,
        );
        assert_eq!(take_touched_ids(&mut swim), [peer(FAILING).id]);

        swim.declare_failed(peer(FAILING), incarnation);
        assert_eq!(take_touched_ids(&mut swim), [peer(FAILING).id]);
        assert_eq!(swim.members().collect::<Vec<_>>(), [&peer(HEALTHY)]);

        // Discard the failure's remaining output and marks.
        drain(&mut swim);
        swim.take_touched();
        swim.gossip();
        assert!(
            swim.take_touched().is_none(),
            "a gossip round changes no member"
        );
    }

    /// The adapter chooses each probe's target and gives foca a fake ack, so that foca never suspects a member itself.
    #[test]
    fn ping_goes_to_scheduled_target_and_foca_raises_no_suspicion() {
        let mut swim = ClusterFixture::of([2, 3, 4]).swim;
        // A timer without the current token would be ignored as outdated.
        let token = swim.token;

        for target in [2, 3, 4] {
            let probe_timer = SwimTimer::NextProbe { token };
            assert_eq!(
                swim.stage(&probe_timer),
                Some(ProbeStage::Next),
                "target {target}"
            );
            swim.set_probe_target(Some(peer(target)));
            swim.run_timer(probe_timer);

            // The ping goes to the chosen target, and foca sets its timer for indirect probes.
            let mut has_pinged = false;
            let mut indirect_timer = None;
            for output in drain(&mut swim) {
                match output {
                    FocaOutput::Send(sent) => {
                        assert!(
                            matches!(sent.header.message, MessageType::Ping(_)),
                            "{sent:?}"
                        );
                        let header_on_wire = get_header(&mut &sent.bytes[..]).unwrap();
                        assert_eq!(sent.to, peer(target));
                        assert_eq!(header_on_wire.dst, peer(target));
                        has_pinged = true;
                    }
                    FocaOutput::Timer(timer, _) => {
                        let stage = swim.stage(&timer);
                        if stage == Some(ProbeStage::Indirect) {
                            indirect_timer = Some(timer);
                        }
                    }
                    FocaOutput::ProbeFailed { .. } => panic!("foca suspects a member"),
                    FocaOutput::NewGeneration(_) | FocaOutput::Alone | FocaOutput::Renewed(_) => {}
                }
            }

            assert!(has_pinged, "target {target}");

            // The target never answers. Without the fake ack, this timer would make foca request indirect probes.
            swim.run_timer(indirect_timer.unwrap());
            assert!(
                drain(&mut swim).is_empty(),
                "foca has received the fake ack of target {target}"
            );
        }

        for member in swim.states() {
            assert_eq!(member.status, SwimStatus::Alive, "{member:?}");
        }
    }

    /// `resume_gossip` returns the suspended timer, for rescheduling, if there is something to gossip.
    #[test]
    fn gossip_timer_is_suspended_while_backlog_is_empty() {
        let mut swim = ClusterFixture::of([2]).swim;

        assert!(swim.is_backlog_empty());

        swim.run_timer(SwimTimer::Gossip { token: swim.token });
        let is_rescheduled = drain(&mut swim)
            .iter()
            .any(|output| matches!(output, FocaOutput::Timer(..)));
        assert!(!is_rescheduled);
        assert_eq!(swim.resume_gossip(), None);

        // A new rumour resumes the timer, once.
        swim.broadcast(&Rumour::Left(signed_leave(9).into()).encode());
        assert!(swim.resume_gossip().is_some());
        assert!(swim.resume_gossip().is_none());
        assert_eq!(
            swim.backlog(),
            Backlog {
                updates: 0,
                items: 1
            },
            "the rumour is queued until that timer fires"
        );
    }

    /// After a partition, this node restarts the SWIM engine in a new generation with the other side's member list.
    #[test]
    fn restart_keeps_both_sides_and_drops_locally_failed_members() {
        const SUSPECT_HERE: u8 = 2;
        const FAILED_THERE: u8 = 3;
        const FAILED_HERE: u8 = 4;
        const UNKNOWN_ALIVE: u8 = 5;
        const UNKNOWN_FAILED: u8 = 6;
        let mut view = ClusterFixture::of([SUSPECT_HERE, FAILED_THERE, FAILED_HERE]);
        let incarnation = 3;
        view.suspect(SUSPECT_HERE, incarnation);
        view.apply(MemberState::down(peer(FAILED_HERE)));
        let next_generation = 1;
        let me = peer(1).with_generation(Epoch(1), next_generation);
        let other_side = vec![
            MemberState::alive(peer(UNKNOWN_ALIVE)),
            MemberState::down(peer(FAILED_THERE)),
            MemberState::down(peer(UNKNOWN_FAILED)),
            MemberState::down(me),
        ];

        view.swim.restart(
            me,
            other_side,
            &Timing::LAN,
            rand::SeedableRng::seed_from_u64(1),
        );
        drain(&mut view.swim);

        // A member that is active on either side is now alive. `FAILED_HERE` is forgotten, because it may only have
        // been unreachable. The other side's claim that this node has failed is ignored.
        let mut states: Vec<_> = view
            .swim
            .states()
            .map(|it| (it.peer.id, it.status))
            .collect();
        states.sort_by_key(|(id, _)| *id);
        let alive = |number| (peer(number).id, SwimStatus::Alive);
        assert_eq!(
            states,
            [
                alive(SUSPECT_HERE),
                alive(FAILED_THERE),
                alive(UNKNOWN_ALIVE),
                (peer(UNKNOWN_FAILED).id, SwimStatus::Down)
            ],
            "no suspicion is left"
        );
        assert_eq!(view.swim.me(), me);

        let possibly_changed = view.swim.take_touched().unwrap();
        assert!(possibly_changed.all, "every member must be read again");
    }
}
