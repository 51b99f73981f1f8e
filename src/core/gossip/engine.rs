//! Adapter for foca, the SWIM engine. It also tracks state that foca does not expose: its timer token, its incarnation,
//! and which members each input may have changed.

use std::{collections::BTreeSet, sync::mpsc, time::Duration};

use bytes::BufMut as _;
use foca::{AccumulatingRuntime, Codec as _, Foca, Header, Member, Message, OwnedNotification, State, Timer};
use rand::rngs::StdRng;

use super::{
    action::{Draft, Telling},
    codec::{SwimCodec, put_item},
    packet::Sifted,
    peer::Peer,
    record::Reader,
    rumours::{Rumour, Rumours},
    timing::Timing,
};
use crate::node::NodeId;

/// Batch size above which foca's output queues are reallocated once drained, because each member state may queue a
/// notification.
const MANY: usize = 64;

/// A wrapper around the foca SWIM engine. Each call queues its output. Before the next input, drain `poll_output` and
/// then `poll_rumour`.
pub(super) struct Engine {
    foca: Foca<Peer, SwimCodec, StdRng, Rumours>,
    runtime: AccumulatingRuntime<Peer>,
    rumours: mpsc::Receiver<Rumour>,
    reader: Reader,
    /// foca's current timer token, copied from its timers because there is no accessor.
    token: u8,
    /// This node's identity and incarnation in the last message sent.
    said: Said,
    /// foca's gossip timer, suspended while there is nothing to gossip.
    resting: Option<Timer<Peer>>,
    /// Cluster size that foca is currently configured for.
    configured_size: usize,
    /// The member to probe next, overriding foca's random choice.
    turn: Option<Peer>,
    touched: Touched,
    /// True if the output queues have grown large and should be reallocated once empty.
    is_swollen: bool,
    /// Number of inputs that foca rejected.
    refused: u64,
}

/// Members that may have changed since the member table was last reconciled with the SWIM engine.
#[derive(Debug, Default)]
pub(super) struct Touched {
    pub(super) ids: BTreeSet<NodeId>,
    /// True if the engine was restarted, so that any member may have changed.
    pub(super) all: bool,
}

/// This node's identity and incarnation as last sent to a peer.
#[derive(Debug, Clone, Copy)]
struct Said {
    life: Peer,
    incarnation: u16,
}

/// An output of the SWIM engine.
#[derive(Debug)]
pub(super) enum Output {
    /// A timer to schedule after the given delay.
    Timer(Timer<Peer>, Duration),
    /// A message to send.
    Send(Sent),
    /// A foca notification. The member table is not built from these, because they do not report every change.
    Notice(OwnedNotification<Peer>),
}

/// An outgoing message from foca.
#[derive(Debug)]
pub(super) struct Sent {
    pub(super) to: Peer,
    pub(super) header: Header<Peer>,
    pub(super) bytes: Vec<u8>,
    /// True if foca has raised this node's incarnation since the last message in order to refute a suspicion.
    pub(super) refutes: bool,
}

/// The probe stage that a foca timer triggers.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// The ack timeout: if the ping is still unanswered, other members are asked to ping the target.
    Indirect,
    /// The current probe ends and the next one starts.
    Next,
}

impl Engine {
    /// Creates an engine with no members.
    pub(super) fn new(me: Peer, timing: &Timing, rng: StdRng, reader: Reader) -> Self {
        let (handler, rumours) = Rumours::new(reader.clone());
        Self {
            foca: Foca::with_custom_broadcast(me, timing.engine(1), rng, SwimCodec, handler),
            runtime: AccumulatingRuntime::new(),
            rumours,
            reader,
            token: 0,
            said: Said { life: me, incarnation: 0 },
            resting: None,
            configured_size: 1,
            turn: None,
            touched: Touched::default(),
            is_swollen: false,
            refused: 0,
        }
    }

    /// Restarts the engine as `me`, with the currently active members plus those in `there`, and gossips none of them.
    /// Members that this node considered failed are dropped, because it was partitioned from them at the time.
    pub(super) fn restart(&mut self, me: Peer, there: Vec<Member<Peer>>, timing: &Timing, rng: StdRng) {
        let active: Vec<_> = self.active_states().cloned().collect();
        // foca never revives a generation once it is marked failed, so active entries take precedence.
        let others = there.into_iter().filter(|member| member.id().id != me.id);
        let (up, down): (Vec<_>, Vec<_>) = others.partition(|member| member.state() != State::Down);
        let is_up = |id: &NodeId| active.iter().chain(&up).any(|member| member.id().id == *id);
        let down: Vec<_> = down.into_iter().filter(|member| !is_up(&member.id().id)).collect();
        let members = active.into_iter().chain(up).map(without_suspicion).chain(down).collect();
        let (handler, rumours) = Rumours::new(self.reader.clone());
        let config = timing.engine(self.configured_size);
        self.foca = Foca::with_custom_broadcast(me, config, rng, SwimCodec, handler);
        self.rumours = rumours;
        (self.said, self.token, self.resting) = (Said { life: me, incarnation: 0 }, 0, None);
        self.touched.all = true;
        self.apply_all(members, Telling::Quiet);
    }

    /// Calls foca and counts the input as rejected if the call fails.
    fn call(
        &mut self,
        call: impl FnOnce(
            &mut Foca<Peer, SwimCodec, StdRng, Rumours>,
            &mut AccumulatingRuntime<Peer>,
        ) -> Result<(), foca::Error>,
    ) {
        if let Err(error) = call(&mut self.foca, &mut self.runtime) {
            tracing::trace!(%error, "the SWIM engine returned an error");
            self.refused += 1;
        }
    }

    /// Applies member states, and gossips them if `telling` says so.
    pub(super) fn apply_all(&mut self, members: Vec<Member<Peer>>, telling: Telling) {
        self.touched.ids.extend(members.iter().map(|member| member.id().id));
        self.is_swollen |= members.len() > MANY;
        let tell = telling == Telling::Aloud;
        self.call(|foca, runtime| foca.apply_many(members.into_iter(), tell, runtime));
    }

    /// Applies one member state.
    pub(super) fn apply(&mut self, member: Member<Peer>, telling: Telling) {
        self.apply_all(vec![member], telling);
    }

    /// Processes a filtered incoming SWIM message.
    pub(super) fn receive(&mut self, message: &Sifted) {
        self.touched.ids.extend(&message.about);
        self.call(|foca, runtime| foca.handle_data(&message.bytes, runtime));
    }

    /// Sets the target of the next probe.
    pub(super) fn set_turn(&mut self, turn: Option<Peer>) {
        self.turn = turn;
    }

    /// Feeds foca a fake ack from the member that it chose to probe. The failure detector tracks the real probe, so
    /// foca must not time it out.
    fn answer_ping(&mut self, drawn: Peer, number: u8) {
        let known = self.active_states().find(|member| *member.id() == drawn);
        let src_incarnation = known.map_or(0, Member::incarnation);
        let header = Header { src: drawn, src_incarnation, dst: self.me(), message: Message::Ack(number) };
        let mut bytes = Vec::new();
        SwimCodec.encode_header(&header, &mut bytes).expect("a vector has room");
        bytes.put_u16(0);
        self.call(|foca, runtime| foca.handle_data(&bytes, runtime));
    }

    /// Fires one of foca's timers.
    pub(super) fn run_timer(&mut self, timer: Timer<Peer>) {
        let about = match &timer {
            Timer::RemoveDown(peer) | Timer::ChangeSuspectToDown { member_id: peer, .. } => Some(peer.id),
            Timer::ProbeRandomMember(_)
            | Timer::SendIndirectProbe { .. }
            | Timer::PeriodicAnnounce(_)
            | Timer::PeriodicAnnounceDown(_)
            | Timer::PeriodicGossip(_) => None,
        };
        self.touched.ids.extend(about);
        self.call(|foca, runtime| foca.handle_timer(timer, runtime));
    }

    /// Declares a member failed if it is still suspect at this incarnation.
    pub(super) fn condemn(&mut self, accused: Peer, incarnation: u16) {
        let token = self.token;
        self.run_timer(Timer::ChangeSuspectToDown { member_id: accused, incarnation, token });
    }

    /// Removes a member, whatever its state.
    pub(super) fn forget(&mut self, member: Peer) {
        self.apply(Member::down(member), Telling::Quiet);
        self.run_timer(Timer::RemoveDown(member));
    }

    /// Runs a gossip round immediately.
    pub(super) fn gossip(&mut self) {
        self.call(|foca, runtime| foca.gossip(runtime));
    }

    /// Announces that this node is leaving the cluster.
    pub(super) fn leave(&mut self) {
        self.touched.ids.insert(self.me().id);
        self.call(|foca, runtime| foca.leave_cluster(runtime));
    }

    /// Switches this node's identity to `me`, a later generation.
    pub(super) fn change_identity(&mut self, me: Peer) {
        self.touched.ids.insert(me.id);
        self.call(|foca, runtime| foca.change_identity(me, runtime));
    }

    /// Queues an encoded rumour for dissemination.
    pub(super) fn tell(&mut self, rumour: &[u8]) {
        if let Err(error) = self.foca.add_broadcast(rumour) {
            tracing::debug!(%error, "cannot broadcast a rumour");
        }
    }

    /// Updates foca's size-dependent configuration if the cluster size has changed by more than 20%.
    pub(super) fn fit(&mut self, timing: &Timing) {
        let size = self.size();
        if size.abs_diff(self.configured_size) * 5 > self.configured_size {
            self.configured_size = size;
            if let Err(error) = self.foca.set_config(timing.engine(size)) {
                tracing::debug!(%error, size, "cannot update the SWIM engine's settings");
            }
        }
    }

    /// Returns the next queued output: timers first, then messages, then notifications.
    pub(super) fn poll_output(&mut self) -> Option<Output> {
        while let Some((after, timer)) = self.runtime.to_schedule() {
            if let Timer::ProbeRandomMember(token) = timer {
                self.token = token;
            }
            if matches!(timer, Timer::PeriodicGossip(_)) {
                self.resting = self.has_nothing_to_tell().then(|| timer.clone());
                if self.resting.is_some() {
                    continue;
                }
            }
            return Some(Output::Timer(timer, after));
        }
        if let Some((to, bytes)) = self.runtime.to_send() {
            return Some(Output::Send(self.note_sent(to, bytes.to_vec())));
        }
        let Some(notice) = self.runtime.to_notify() else {
            if std::mem::take(&mut self.is_swollen) {
                self.runtime = AccumulatingRuntime::new();
            }
            return None;
        };
        let about = match &notice {
            OwnedNotification::MemberUp(peer)
            | OwnedNotification::MemberDown(peer)
            | OwnedNotification::Rename(_, peer)
            | OwnedNotification::Rejoin(peer) => Some(peer.id),
            OwnedNotification::Idle | OwnedNotification::Active | OwnedNotification::Defunct => None,
        };
        self.touched.ids.extend(about);
        Some(Output::Notice(notice))
    }

    /// Post-processes an outgoing message: redirects a ping to the scheduled probe target, and records this node's
    /// incarnation, which foca does not expose.
    fn note_sent(&mut self, mut to: Peer, mut bytes: Vec<u8>) -> Sent {
        let mut body = bytes.as_slice();
        let mut header = SwimCodec.decode_header(&mut body).expect("the codec wrote it");
        if let Message::Ping(number) = header.message {
            let drawn = to;
            if let Some(turn) = self.turn.take().filter(|turn| *turn != drawn) {
                (to, header.dst) = (turn, turn);
                let mut ping = Vec::with_capacity(bytes.len());
                SwimCodec.encode_header(&header, &mut ping).expect("a vector has room");
                ping.extend(body);
                bytes = ping;
            }
            self.answer_ping(drawn, number);
        }
        let refutes = header.src == self.said.life && header.src_incarnation > self.said.incarnation;
        self.said = Said { life: header.src, incarnation: header.src_incarnation };
        Sent { to, header, bytes, refutes }
    }

    /// Returns the next newly received rumour.
    pub(super) fn poll_rumour(&mut self) -> Option<Rumour> {
        self.rumours.try_recv().ok()
    }

    /// Returns the members that may have changed since the last call, or `None` if there are none.
    pub(super) fn take_touched(&mut self) -> Option<Touched> {
        let any = self.touched.all || !self.touched.ids.is_empty();
        any.then(|| std::mem::take(&mut self.touched))
    }

    /// Returns the suspended gossip timer for rescheduling, if there is now something to gossip.
    pub(super) fn wake(&mut self) -> Option<Timer<Peer>> {
        if self.has_nothing_to_tell() { None } else { self.resting.take() }
    }

    fn has_nothing_to_tell(&self) -> bool {
        self.backlog() == Backlog::default()
    }

    /// Returns the probe stage that `timer` triggers, or `None` if it is not a probe timer or its token is stale.
    pub(super) fn stage(&self, timer: &Timer<Peer>) -> Option<Stage> {
        match timer {
            Timer::SendIndirectProbe { token, .. } if *token == self.token => Some(Stage::Indirect),
            Timer::ProbeRandomMember(token) if *token == self.token => Some(Stage::Next),
            Timer::SendIndirectProbe { .. }
            | Timer::ProbeRandomMember(_)
            | Timer::ChangeSuspectToDown { .. }
            | Timer::PeriodicAnnounce(_)
            | Timer::PeriodicAnnounceDown(_)
            | Timer::PeriodicGossip(_)
            | Timer::RemoveDown(_) => None,
        }
    }

    /// Returns true for the current probe's indirect-stage timer, which fires even after an ack, and for the timer that
    /// starts the next probe.
    pub(super) fn is_probe(&self, tick: &super::clock::Tick) -> bool {
        matches!(tick, super::clock::Tick::Swim(timer) if self.stage(timer).is_some())
    }

    /// Encodes a SWIM message that was built outside the engine.
    pub(super) fn write(&self, to: &Peer, draft: &Draft) -> Vec<u8> {
        let me = self.me();
        let src_incarnation = if self.said.life == me { self.said.incarnation } else { 0 };
        let header = Header { src: me, src_incarnation, dst: *to, message: draft.message.clone() };
        let mut out = Vec::new();
        SwimCodec.encode_header(&header, &mut out).expect("a vector has room");
        out.put_u16(u16::try_from(draft.updates.len()).unwrap_or(0));
        for update in &draft.updates {
            SwimCodec.encode_member(update, &mut out).expect("a vector has room");
        }
        for item in &draft.items {
            put_item(item, &mut out);
        }
        out
    }

    /// Returns the verifier for other nodes' signed records.
    pub(super) fn reader(&self) -> &Reader {
        &self.reader
    }

    /// Returns this node's identity in its current generation.
    pub(super) fn me(&self) -> Peer {
        *self.identity()
    }

    /// Returns a reference to this node's identity in its current generation.
    pub(super) fn identity(&self) -> &Peer {
        self.foca.identity()
    }

    /// Returns the number of active nodes, including this one.
    pub(super) fn size(&self) -> usize {
        self.foca.num_members() + 1
    }

    /// Returns true if this node is the only active member.
    pub(super) fn is_alone(&self) -> bool {
        self.foca.num_members() == 0
    }

    /// Returns the other active members, in arbitrary order.
    pub(super) fn members(&self) -> impl Iterator<Item = &Peer> {
        self.foca.iter_members().map(Member::id)
    }

    /// Returns the SWIM states of the other active members.
    pub(super) fn active_states(&self) -> impl Iterator<Item = &Member<Peer>> {
        self.foca.iter_members()
    }

    /// Returns the SWIM states of all members, including failed ones and earlier generations of this node.
    pub(super) fn states(&self) -> impl Iterator<Item = &Member<Peer>> {
        self.foca.iter_membership_state()
    }

    /// Returns the number of rumours queued for dissemination.
    pub(super) fn backlog(&self) -> Backlog {
        Backlog { updates: self.foca.updates_backlog(), items: self.foca.custom_broadcast_backlog() }
    }

    /// Returns the number of inputs that foca rejected.
    pub(super) fn refused(&self) -> u64 {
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

/// Returns a member's state reset to alive. A restarted engine has no timer that would resolve a suspicion.
fn without_suspicion(member: Member<Peer>) -> Member<Peer> {
    Member::new(*member.id(), member.incarnation(), State::Alive)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        gossip::fixture::{View, goodbye, peer},
        node::Epoch,
    };

    fn touched(engine: &mut Engine) -> Vec<NodeId> {
        engine.take_touched().map(|touched| touched.ids.into_iter().collect()).unwrap_or_default()
    }

    fn drain(engine: &mut Engine) -> Vec<Output> {
        std::iter::from_fn(|| engine.poll_output()).collect()
    }

    #[test]
    fn each_input_marks_the_members_that_it_may_change() {
        let mut engine = View::of([2, 3]).engine;
        engine.apply(Member::new(peer(2), 0, State::Suspect), Telling::Quiet);
        assert_eq!(touched(&mut engine), [peer(2).id]);
        engine.condemn(peer(2), 0);
        assert_eq!(touched(&mut engine), [peer(2).id]);
        assert_eq!(engine.members().collect::<Vec<_>>(), [&peer(3)]);
        drain(&mut engine);
        engine.take_touched();
        engine.gossip();
        assert!(engine.take_touched().is_none(), "gossip changes nobody");
    }

    #[test]
    fn a_ping_goes_to_the_member_whose_turn_it_is_and_foca_suspects_nobody() {
        let mut engine = View::of([2, 3, 4]).engine;
        let timer = || Timer::ProbeRandomMember(engine.token);
        let timers = [timer(), timer(), timer()];
        for (turn, timer) in [2, 3, 4].into_iter().zip(timers) {
            assert_eq!(engine.stage(&timer), Some(Stage::Next));
            engine.set_turn(Some(peer(turn)));
            engine.run_timer(timer);
            let indirect = drain(&mut engine).into_iter().find_map(|output| match output {
                Output::Send(sent) => {
                    assert!(matches!(sent.header.message, Message::Ping(_)), "{sent:?}");
                    let written = SwimCodec.decode_header(&sent.bytes[..]).unwrap();
                    assert_eq!((sent.to, written.dst), (peer(turn), peer(turn)));
                    None
                }
                Output::Timer(timer, _) => (engine.stage(&timer) == Some(Stage::Indirect)).then_some(timer),
                Output::Notice(_) => None,
            });
            engine.run_timer(indirect.unwrap());
            assert!(drain(&mut engine).is_empty(), "it has its answer");
        }
        assert!(engine.states().all(|member| member.state() == State::Alive));
    }

    #[test]
    fn its_gossip_rests_while_there_is_nothing_to_tell() {
        let mut engine = View::of([2]).engine;
        engine.run_timer(Timer::PeriodicGossip(engine.token));
        assert!(drain(&mut engine).iter().all(|output| !matches!(output, Output::Timer(..))));
        assert_eq!(engine.wake(), None);
        engine.tell(&Rumour::Left(goodbye(9).into()).encode());
        assert!(engine.wake().is_some() && engine.wake().is_none());
        assert_eq!(engine.backlog(), Backlog { updates: 0, items: 1 });
    }

    #[test]
    fn a_new_life_knows_both_halves_but_not_whom_its_own_called_failed() {
        let mut view = View::of([2, 3, 4]);
        view.suspect(2, 3);
        view.apply(Member::down(peer(4)));
        let me = peer(1).reborn(Epoch(1), 1);
        let there =
            vec![Member::alive(peer(5)), Member::down(peer(3)), Member::down(peer(6)), Member::down(me)];
        view.engine.restart(me, there, &Timing::LAN, rand::SeedableRng::seed_from_u64(1));
        drain(&mut view.engine);
        let mut states: Vec<_> = view.engine.states().map(|it| (it.id().id, it.state())).collect();
        states.sort_by_key(|(id, _)| *id);
        let alive = |number| (peer(number).id, State::Alive);
        assert_eq!(states, [alive(2), alive(3), alive(5), (peer(6).id, State::Down)], "no suspicion is left");
        assert_eq!((view.engine.me(), view.engine.take_touched().is_some_and(|it| it.all)), (me, true));
    }
}
