//! Runs the event loop: the one task that owns the state machine, the sockets and the clock. Each iteration of its
//! `select!` (a turn) has the same order: handle input, fire due timers, persist, send, publish.

mod commands;

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::{
    sync::{mpsc, watch},
    task::JoinSet,
};

use super::{
    alarm::Alarm,
    peers::KeptPeers,
    publish::Publisher,
    replies::Replies,
    saving::{Saving, Written},
    talks::Talks,
    tolls::{Tolls, Took},
};
use crate::{
    bootstrap::{NodeRecord, Reason},
    config::LEAVE_WITHIN,
    gossip::Event,
    handle::{Command, JoinOutcome},
    machine::Machine,
    reporter::Wished,
    retry_join::Update,
    service_manager::{ServiceManager, Stage},
    signing::NodeKey,
    snapshot::{About, ProviderReport, Snapshot},
    sockets::Datagrams,
    state_dir::StateDir,
    transport::{self, Budgets, Dialled, Frame, Request},
    watchdog::Pulse,
    wire::{KeyChange, Keyring, MAX_DATAGRAM},
};

/// Maximum datagrams handled before timers must run; more than the socket buffer can hold after a pause.
const DATAGRAMS_BEFORE_TIMERS: usize = 2_048;
/// Time after which a loop iteration takes no more commands or TCP frames, so that a flood cannot delay waiting
/// clients. The largest frame may start just before this limit and take another 10 ms.
const INPUT_A_TURN: Duration = Duration::from_millis(2);
/// Minimum and maximum time for datagrams per loop iteration. Within these, datagrams get as long as other input took
/// in the previous iteration, so that TCP traffic leaves half of the time for failure detection.
const DATAGRAMS_A_TURN: (Duration, Duration) = (Duration::from_millis(2), Duration::from_millis(10));
/// Time per loop iteration for starting TCP requests. After a large frame, only one starts and the rest wait.
const DIALS_A_TURN: Duration = Duration::from_millis(3);
/// Time allowed for announcing the leave. The rest of the shutdown time is for the API's last responses.
const GOODBYE_WITHIN: Duration = LEAVE_WITHIN.saturating_sub(Duration::from_millis(1_500));

/// The reason why a run of the agent ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ended {
    /// The agent left the cluster gracefully.
    Left,
    /// The node's state was reset. Bind again to start as a new node.
    StartOver,
    /// The host's address changed. Bind again to continue as the same node at the new address.
    Moved,
}

/// The event loop's inputs: the UDP socket and the channels from other tasks.
#[derive(Debug)]
pub(super) struct Inputs {
    pub(super) datagrams: Datagrams,
    pub(super) asked: mpsc::Receiver<Command>,
    pub(super) requested: mpsc::Receiver<Request>,
    pub(super) updated: mpsc::Receiver<Update>,
}

/// The channels from the event loop to other tasks.
#[derive(Debug)]
pub(super) struct Outputs {
    pub(super) key_changes: mpsc::Sender<KeyChange>,
    /// Operators' membership change requests, sent to the task that manages the local server.
    pub(super) reporter: mpsc::Sender<Wished>,
}

/// The progress of a graceful leave.
#[derive(Debug, Default)]
struct Leaving {
    /// Deadline for announcing the leave; set once the agent starts leaving.
    by: Option<Instant>,
    /// True once the leave has been announced or its deadline has passed.
    is_over: bool,
    /// True if the node will restart at another address.
    moves: bool,
}

/// The state of the event loop.
pub(super) struct Core {
    machine: Machine,
    about: Arc<About>,
    inputs: Inputs,
    dials: Dials,
    budgets: Budgets,
    tolls: Tolls,
    publisher: Publisher,
    saving: Saving,
    peers: KeptPeers,
    replies: Replies,
    talks: Talks,
    /// Keyring changes, sent to the task that maintains the key file.
    key_changes: mpsc::Sender<KeyChange>,
    leaving: Leaving,
    new_key: fn() -> NodeKey,
    alarm: Alarm,
    watched: Watched,
}

/// The agent's outgoing TCP requests.
#[derive(Default)]
struct Dials {
    under_way: JoinSet<Dialled>,
    /// True if the last loop iteration ran out of time to start requests. Each may encode thousands of members.
    are_behind: bool,
}

/// The liveness signals that the event loop sends.
#[derive(Default)]
struct Watched {
    /// Inactive if the agent is embedded in another program.
    service_manager: ServiceManager,
    /// The heartbeat that the watchdog thread monitors.
    pulse: Pulse,
}

impl std::fmt::Debug for Core {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.machine.fmt(f)
    }
}

/// The reason why the event loop woke up.
enum Wake {
    Stop,
    Command(Command),
    Request(Request),
    Update(Update),
    Dialled(Dialled),
    Written(Box<Written>),
    Datagrams,
    Time,
}

impl Core {
    /// Creates the event loop around the state machine, and returns it with the receiver of its snapshots.
    pub(super) fn new(
        machine: Machine,
        state: StateDir,
        inputs: Inputs,
        about: Arc<About>,
        reports: Vec<ProviderReport>,
        Outputs { key_changes, reporter }: Outputs,
        new_key: fn() -> NodeKey,
    ) -> (Self, watch::Receiver<Arc<Snapshot>>) {
        let state = Arc::new(state);
        let (publisher, seen) = Publisher::new(&machine, about.clone(), reports);
        let budgets = Budgets::new(machine.gossip().gate());
        let core = Self {
            machine,
            inputs,
            dials: Dials::default(),
            budgets,
            tolls: Tolls::default(),
            publisher,
            saving: Saving::new(state.clone()),
            peers: KeptPeers::new(state, about.started.instant),
            replies: Replies::default(),
            talks: Talks::new(reporter),
            about,
            key_changes,
            leaving: Leaving::default(),
            new_key,
            alarm: Alarm::new(),
            watched: Watched::default(),
        };
        (core, seen)
    }

    /// Sets the service manager (such as systemd) to which the agent reports its status.
    pub(super) fn tell(&mut self, service_manager: ServiceManager) {
        self.watched.service_manager = service_manager;
    }

    /// Returns the quotas that limit peers' TCP connections and memory use.
    pub(super) fn budgets(&self) -> Budgets {
        self.budgets.clone()
    }

    /// Returns the event loop's heartbeat, for the watchdog.
    pub(super) fn pulse(&self) -> &Pulse {
        &self.watched.pulse
    }

    /// Returns the gossip encryption keys in use, if any.
    pub(super) fn keyring(&self) -> Option<&Keyring> {
        self.machine.gossip().keyring()
    }

    /// Runs the event loop until the agent has left the cluster. The other tasks run until `self` is dropped.
    pub(super) async fn run(&mut self, stop: impl Future<Output = ()>) -> Ended {
        tokio::pin!(stop);
        let mut buffer = vec![0; MAX_DATAGRAM + 1];
        let mut stopped = false;
        let (mut unjudged, mut share) = (0, DATAGRAMS_A_TURN.0);
        while !self.leaving.is_over {
            let due = self.due();
            let wake = tokio::select! {
                biased;
                () = &mut stop, if !stopped => Wake::Stop,
                Some(written) = self.saving.ended() => Wake::Written(Box::new(written)),
                () = self.inputs.datagrams.readable() => Wake::Datagrams,
                Some(request) = self.inputs.requested.recv() => Wake::Request(request),
                Some(Ok(dialled)) = self.dials.under_way.join_next() => Wake::Dialled(dialled),
                Some(command) = self.inputs.asked.recv() => Wake::Command(command),
                Some(update) = self.inputs.updated.recv() => Wake::Update(update),
                () = self.alarm.wait(due, now()) => Wake::Time,
            };
            // A hung disk write counts as a stall: without its disk, the agent can neither vote nor learn an outcome.
            if self.saving.is_idle() {
                self.watched.pulse.beat();
            }
            let now = now();
            stopped |= matches!(wake, Wake::Stop);
            let began = Took::begin();
            self.take(wake, now);
            self.take_what_was_asked_for(now);
            let before = now.elapsed();
            let more = self.take_datagrams(&mut buffer, share, now);
            let datagrams = now.elapsed().saturating_sub(before);
            self.take_frames(now);
            let others = now.elapsed().saturating_sub(datagrams);
            share = others.clamp(DATAGRAMS_A_TURN.0, DATAGRAMS_A_TURN.1);
            unjudged += more.unwrap_or_default();
            // Run timers only after the queued datagrams, which may prove that a member is alive.
            if more.is_none() || unjudged >= DATAGRAMS_BEFORE_TIMERS {
                unjudged = 0;
                self.machine.handle_timeout(now);
            }
            self.machine.finish_input(now);
            let took = began.elapsed();
            self.persist(now).await;
            let began = Took::begin();
            self.drain(if took > INPUT_A_TURN * 2 { Duration::ZERO } else { DIALS_A_TURN }, now);
            self.tolls.note_turn(took + began.elapsed());
        }
        self.finish_saving(now()).await;
        self.peers.finish().await;
        self.replies.goodbye_said();
        match (self.saving.starts_over(), self.leaving.moves) {
            (true, _) => Ended::StartOver,
            (false, true) => Ended::Moved,
            (false, false) => Ended::Left,
        }
    }

    fn due(&self) -> Instant {
        let dues = [self.machine.poll_timeout(), self.saving.due(), self.leaving.by];
        let at_once = self.dials.are_behind.then_some(self.about.started.instant);
        dues.into_iter().chain([at_once]).flatten().fold(self.publisher.due(), Instant::min)
    }

    fn take(&mut self, wake: Wake, now: Instant) {
        match wake {
            Wake::Stop => {
                self.leaving.moves = false;
                self.leave(now);
            }
            Wake::Command(command) => self.take_command(command, now),
            Wake::Request(Request { from, mut frame, reply, held }) => {
                if !self.tolls.admit(from.ip(), now) {
                    return;
                }
                let began = Took::begin();
                let answer = self.machine.handle_request(from, frame.bytes(), now);
                self.tolls.charge(from.ip(), began, now);
                drop(held);
                // Like a datagram, the response may depend on state that must be persisted first.
                if let Some(answer) = answer.and_then(|frame| self.budgets.answer(from.ip(), frame)) {
                    self.replies.await_turn(reply, answer);
                }
            }
            Wake::Dialled(Dialled { exchange, mut answer, held }) => {
                let answer = answer.as_mut().map(Frame::bytes).map_err(|error| error.clone());
                self.machine.handle_reply(exchange, answer, now);
                drop(held);
            }
            Wake::Update(update) => {
                self.publisher.take_update(update);
                self.follow_providers(now);
            }
            Wake::Written(written) => self.take_written(*written, now),
            Wake::Datagrams | Wake::Time => {}
        }
    }

    /// Passes the providers' current seeds and zone to the state machine.
    fn follow_providers(&mut self, now: Instant) {
        if let Some(zone) = self.publisher.zone_of(self.machine.me().addr()) {
            self.machine.note_zone(&zone, now);
        }
        self.machine.note_unheard_providers(self.publisher.has_unheard_provider());
        self.machine.set_seeds(self.publisher.seeds(), now);
        self.publisher.refresh(now);
    }

    /// Handles queued datagrams until this iteration has lasted `share`. Returns their count if time ran out.
    fn take_datagrams(&mut self, buffer: &mut [u8], share: Duration, now: Instant) -> Option<usize> {
        let mut count = 0;
        while now.elapsed() < share {
            match self.inputs.datagrams.try_receive(buffer) {
                Ok((length, from)) => self.machine.handle_datagram(canonical(from), &buffer[..length], now),
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => return None,
                // An ICMP error for an earlier send. More datagrams may follow it.
                Err(error) => tracing::trace!(%error, "datagram error"),
            }
            count += 1;
        }
        Some(count)
    }

    /// Handles provider updates and client commands. They originate on this host, so peers cannot flood them.
    fn take_what_was_asked_for(&mut self, now: Instant) {
        while let Ok(update) = self.inputs.updated.try_recv() {
            self.take(Wake::Update(update), now);
        }
        while now.elapsed() < INPUT_A_TURN
            && let Ok(command) = self.inputs.asked.try_recv()
        {
            self.take(Wake::Command(command), now);
        }
    }

    /// Handles queued TCP frames. Responses come first, because their number is bounded by this agent's own requests.
    fn take_frames(&mut self, now: Instant) {
        while now.elapsed() < INPUT_A_TURN
            && let Some(dialled) = self.dials.under_way.try_join_next()
        {
            if let Ok(dialled) = dialled {
                self.take(Wake::Dialled(dialled), now);
            }
        }
        while now.elapsed() < INPUT_A_TURN
            && let Ok(request) = self.inputs.requested.try_recv()
        {
            self.take(Wake::Request(request), now);
        }
    }

    /// Handles the result of a disk write.
    fn take_written(&mut self, written: Written, now: Instant) {
        // The disk may be slow, but it is not hung.
        self.watched.pulse.beat();
        self.saving.take(written, &mut self.machine, &mut self.replies, now);
        if self.saving.starts_over() {
            self.leave(now);
        }
    }

    fn leave(&mut self, now: Instant) {
        if self.leaving.by.is_none() {
            tracing::info!("leaving the cluster");
            self.leaving.by = Some(now + GOODBYE_WITHIN);
            self.publisher.refresh(now);
            self.machine.leave(now);
        }
    }

    /// Starts persisting changed state. Waits only for a new epoch, which must be on disk before anything is sent.
    /// Bootstrap holds back its own messages that depend on unsaved state, so a slow disk does not block gossip.
    async fn persist(&mut self, now: Instant) {
        while self.saving.begin(&mut self.machine, now) && self.machine.awaits_save() {
            if let Some(written) = self.saving.ended().await {
                self.take_written(written, now);
            }
        }
    }

    /// Waits for the current and queued writes, which are short. A failed write is not retried.
    async fn finish_saving(&mut self, now: Instant) {
        while self.saving.begin(&mut self.machine, now) {
            if let Some(written) = self.saving.ended().await {
                self.take_written(written, now);
            }
        }
        self.end_turn();
    }

    fn end_turn(&mut self) {
        self.replies.end_turn(self.saving.outcome(&self.machine).as_ref());
    }

    fn publish(&mut self, now: Instant) {
        if !self.publisher.is_due(&self.machine, now) {
            return;
        }
        let leaving = self.leaving.by.is_some();
        // Do not report an in-process restart as stopping, or the service manager would kill the restarted node.
        let ends = leaving && !self.saving.starts_over() && !self.leaving.moves;
        self.watched.service_manager.tell(if ends { Stage::Stopping } else { Stage::Running });
        self.machine.refresh_contact();
        let budgets = self.budgets.use_now().into_iter().chain(self.tolls.use_now(now)).collect();
        self.publisher.publish(&self.machine, (budgets, self.saving.writes), self.leaving.by, now);
        if !leaving {
            self.peers.keep(self.machine.membership(), self.about.id, now);
        }
    }

    /// Sends and publishes the state machine's output once the state it depends on is on disk, and replies to clients
    /// last. Spends up to `dialling` on starting TCP requests, but always starts at least one.
    fn drain(&mut self, dialling: Duration, now: Instant) {
        while let Some(event) = self.machine.poll_event() {
            self.act_on(event, now);
        }
        while let Some(event) = self.machine.council().poll_event() {
            self.talks.act(event, &mut self.machine, now);
        }
        while let Some(transmit) = self.machine.poll_transmit() {
            let to = self.reachable(transmit.to);
            // If the send buffer is full, the datagram is dropped. The protocol tolerates packet loss.
            if let Err(error) = self.inputs.datagrams.send(&transmit.payload, to) {
                tracing::trace!(%to, %error, "datagram not sent");
                self.budgets.note_unsent(to, &error);
            }
        }
        let began = self::now();
        self.dials.are_behind = loop {
            let Some(dial) = self.machine.poll_dial() else { break false };
            self.dials.under_way.spawn(transport::dial(dial, self.about.bound.ip(), self.budgets.clone()));
            if began.elapsed() > dialling {
                break true;
            }
        };
        self.publish(now);
        self.end_turn();
        self.leaving.is_over |= self.leaving.by.is_some_and(|by| by <= now);
    }

    fn act_on(&mut self, event: Event, now: Instant) {
        match event {
            Event::JoinEnded(join, outcomes) => {
                let outcomes =
                    outcomes.into_iter().map(|(addr, error)| JoinOutcome { addr, error }).collect();
                self.replies.join_ended(join, outcomes);
            }
            Event::KeysAnswered(asked, answers) => self.replies.keys_answered(asked, answers),
            Event::ChangeKeys(change) => {
                if self.key_changes.try_send(change).is_err() {
                    self.machine.set_keyring(Err("too many key changes at once: try again".to_owned()));
                }
            }
            Event::Left => self.leaving.is_over = true,
            Event::ForeignLife(_) => self.renew_key(),
            Event::DuplicateId { addr, stopped } => {
                tracing::error!(other = %addr, stopped, "{}", Reason::DuplicateId { addr });
                self.renew_key();
                self.publisher.refresh(now);
            }
            Event::DuplicateGone => {
                tracing::info!("the other agent with this node's id is gone");
                self.publisher.refresh(now);
            }
            Event::SaveEpoch(_) | Event::Founding(..) => {}
        }
    }

    /// Restarts as a new node if the state is a copy or outdated, provided that nothing depends on the current id.
    fn renew_key(&mut self) {
        if let Some(founding) = self.machine.bootstrap().afresh((self.new_key)()) {
            tracing::warn!(
                node = %founding.node_id(),
                "another agent has this node's key; continuing under a new node id"
            );
            let record = NodeRecord { epoch: self.about.epoch, founding };
            self.saving.start_over(record, None);
        }
    }

    /// Converts an IPv4 destination to its IPv4-mapped form if the socket is bound to an IPv6 address.
    fn reachable(&self, to: SocketAddr) -> SocketAddr {
        match (self.about.bound, to.ip()) {
            (SocketAddr::V6(_), IpAddr::V4(ip)) => SocketAddr::new(ip.to_ipv6_mapped().into(), to.port()),
            _ => to,
        }
    }
}

fn canonical(from: SocketAddr) -> SocketAddr {
    SocketAddr::new(from.ip().to_canonical(), from.port())
}

#[expect(clippy::disallowed_methods, reason = "the one place where the running agent reads the clock")]
fn now() -> Instant {
    Instant::now()
}
