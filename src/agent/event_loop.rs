//! Runs the event loop: the one task that owns the state machine, the sockets and the clock. Each iteration of its
//! `select!` has the same order: handle input, fire due timers, persist, send, publish.
//!
//! Gossip continues while a record is written. Only a new epoch is saved before anything is sent. A failed write is
//! retried and reported as `fault`, and the core's `bootstrap/storage/write_failure` lets a voter resume meanwhile.
//!
//! If the loop stalls, a watchdog thread exits the process, which releases the state directory's lock.

mod commands;

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    pin::Pin,
    sync::Arc,
    time::{Duration, Instant},
};

use chronik_core::{
    bootstrap::{EstablishedReport, NodeRecord, Reason, ServerReport},
    gossip::{Event, ExchangeId},
    machine::Machine,
    signing::NodeKey,
    succession::HANDOVER_TIMEOUT,
    wire::{KeyChange, Keyring, MAX_DATAGRAM},
};
use chronik_rules::disaster_recovery::RECOVERY_AUTHOR;
use tokio::{net::TcpStream, sync::mpsc, task::JoinSet};

use super::{
    checks::absent_members::ProbeReport,
    crash_watch::CrashWatch,
    events::dispatch::Dispatcher,
    membership_rpc::MembershipRpcRouter,
    peer_cache::PeerAddressCache,
    pending_replies::PendingReplies,
    per_source_cpu_limit::{CpuLimiter, CpuStopwatch},
    persist::{CompletedWrite, StatePersister},
    provider_updates::ProviderUpdates,
    publish_snapshots::Publisher,
    succession_store::{SuccessionStore, WrittenRecord},
    timerfd::DeadlineTimer,
};
use crate::{
    config::LEAVE_WITHIN,
    handle::{
        Command, JoinOutcome, operator_requests::QueuedChangeRequest, planner_link::PlannerMessage,
    },
    net::{
        sockets::Datagrams,
        transport::{self, CompletedDial, Frame, Request, TransportQuotas},
    },
    operator::loop_hooks::RecoveryInput,
    os::{
        clock::now,
        systemd::{ServiceManager, Stage},
        watchdog::WatchdogHeartbeat,
    },
    retry_join::SeedUpdate,
    servers::PolledServerStatus,
    snapshot::AgentStartupInfo,
    storage::state_dir::StateDir,
};

/// Maximum number of datagrams handled before timers get their turn. It is more than the socket buffer can hold, so
/// that after a process pause all waiting acks are read before any probe times out.
const MAX_DATAGRAMS_BEFORE_TIMERS: usize = 2_048;
/// Time that one event loop iteration may spend on commands and TCP frames, so that a flood of them cannot delay
/// waiting clients. The limit is checked between inputs, so a very large frame can overrun it by 10 ms.
const INPUT_TIME_PER_ITERATION: Duration = Duration::from_millis(2);
/// Minimum and maximum time, from the start of an event loop iteration, after which it stops reading UDP datagrams.
/// Within these bounds, that is as long as all other input took in the previous iteration, so that heavy TCP traffic
/// leaves time for failure detection.
const DATAGRAM_TIME_PER_ITERATION: (Duration, Duration) =
    (Duration::from_millis(2), Duration::from_millis(10));
/// Time that one event loop iteration may spend on starting outgoing TCP requests. At least one is always started; any
/// that do not fit wait for the next iteration.
const DIAL_TIME_PER_ITERATION: Duration = Duration::from_millis(3);
/// Time allowed for announcing the leave. The rest of the shutdown time is for the API's last responses.
const LEAVE_ANNOUNCE_TIMEOUT: Duration = LEAVE_WITHIN.saturating_sub(Duration::from_millis(1_500));

/// The reason why a run of the agent ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AgentExit {
    /// The agent left the cluster gracefully.
    Left,
    /// The node's state was reset. Bind again to start as a new node.
    StartOver,
    /// The host's address changed, or the verdict on state that may be a copy did. Bind again to continue.
    Moved,
}

/// The event loop's inputs: the UDP socket and the channels from other tasks.
#[derive(Debug)]
pub(super) struct EventLoopInputs {
    pub(super) datagrams: Datagrams,
    pub(super) commands: mpsc::Receiver<Command>,
    pub(super) planner: mpsc::Receiver<PlannerMessage>,
    pub(super) requests: mpsc::Receiver<Request>,
    pub(super) provider_updates: ProviderUpdates,
    /// `None` if a driver watches the server.
    pub(super) crash_watch: Option<CrashWatch>,
    pub(super) succession_store: SuccessionStore,
}

/// The channels from the event loop to other tasks.
#[derive(Debug)]
pub(super) struct EventLoopOutputs {
    pub(super) key_changes: mpsc::Sender<KeyChange>,
    /// Operators' membership change requests, sent to the task that manages the local server.
    pub(super) change_requests: mpsc::Sender<QueuedChangeRequest>,
}

/// The progress of a graceful leave.
#[derive(Debug, Default)]
struct LeaveProgress {
    /// Deadline for handing this node's vote over; set while the leave waits for that.
    handover_deadline: Option<Instant>,
    /// Deadline for announcing the leave; set once the agent starts leaving.
    deadline: Option<Instant>,
    /// True once the leave has been announced or its deadline has passed.
    is_done: bool,
    /// True if the node will restart at another address.
    is_moving: bool,
}

impl LeaveProgress {
    /// Makes the leave that is about to begin end in a restart. A leave that has already begun keeps its outcome.
    fn request_restart(&mut self) {
        if self.deadline.is_none() && self.handover_deadline.is_none() {
            self.is_moving = true;
        }
    }
}

/// The state of the event loop.
pub(super) struct EventLoop {
    machine: Machine,
    about: Arc<AgentStartupInfo>,
    inputs: EventLoopInputs,
    dials: OutgoingDials,
    quotas: TransportQuotas,
    cpu_limiter: CpuLimiter,
    publisher: Publisher,
    persister: StatePersister,
    peer_cache: PeerAddressCache,
    replies: PendingReplies,
    rpc_router: MembershipRpcRouter,
    /// Keyring changes, sent to the task that maintains the key file.
    key_changes: mpsc::Sender<KeyChange>,
    leaving: LeaveProgress,
    new_key: fn() -> NodeKey,
    timer: DeadlineTimer,
    liveness: LivenessSignals,
}

/// The agent's outgoing TCP requests.
#[derive(Default)]
struct OutgoingDials {
    in_flight: JoinSet<CompletedDial>,
    /// The connections of exchanges that may continue with another request.
    open: BTreeMap<ExchangeId, TcpStream>,
    /// True if outgoing TCP requests may still be waiting because the last event loop iteration ran out of time to
    /// start them. Starting one can be slow, because it may have to encode thousands of members.
    has_backlog: bool,
}

/// The state for reading datagrams, which is carried from one iteration to the next.
struct DatagramIntake {
    buffer: Vec<u8>,
    /// The time after the start of the next iteration at which it stops reading datagrams.
    time_limit: Duration,
    /// The number of datagrams handled since the timers last ran.
    since_timers: usize,
}

/// The reason why the event loop stopped reading datagrams in one iteration.
enum DatagramsEnd {
    /// No datagram is left in the socket.
    Drained,
    /// The time ran out after this many reads, so more datagrams may be waiting.
    OutOfTime(usize),
}

/// The liveness signals that the event loop sends.
#[derive(Default)]
struct LivenessSignals {
    /// The client that reports the agent's status to systemd. It sends nothing if the agent is embedded in another
    /// program.
    service_manager: ServiceManager,
    /// The heartbeat that the watchdog thread monitors.
    heartbeat: WatchdogHeartbeat,
}

impl std::fmt::Debug for EventLoop {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.machine.fmt(f)
    }
}

/// The reason why the event loop woke up.
enum WakeReason {
    Stop,
    Command(Command),
    Planner(Box<PlannerMessage>),
    Recovery(RecoveryInput),
    Request(Request),
    Update(SeedUpdate),
    DialCompleted(CompletedDial),
    WriteCompleted(Box<CompletedWrite>),
    SuccessionWritten(WrittenRecord),
    Probe(ProbeReport),
    Datagrams,
    Refresh,
    Timer,
}

impl EventLoop {
    /// Creates the event loop around the state machine.
    pub(super) fn new(
        machine: Machine,
        state: StateDir,
        inputs: EventLoopInputs,
        about: Arc<AgentStartupInfo>,
        publisher: Publisher,
        outputs: EventLoopOutputs,
        new_key: fn() -> NodeKey,
    ) -> Self {
        let state = Arc::new(state);
        let quotas = TransportQuotas::new(machine.gossip().gate());

        Self {
            machine,
            inputs,
            dials: OutgoingDials::default(),
            quotas,
            cpu_limiter: CpuLimiter::default(),
            publisher,
            persister: StatePersister::new(state.clone()),
            peer_cache: PeerAddressCache::new(state, about.started.instant),
            replies: PendingReplies::default(),
            rpc_router: MembershipRpcRouter::new(outputs.change_requests),
            about,
            key_changes: outputs.key_changes,
            leaving: LeaveProgress::default(),
            new_key,
            timer: DeadlineTimer::new(),
            liveness: LivenessSignals::default(),
        }
    }

    /// Sets the service manager (such as systemd) to which the agent reports its status.
    pub(super) fn set_service_manager(&mut self, service_manager: ServiceManager) {
        self.liveness.service_manager = service_manager;
    }

    /// Sets the handlers that receive the agent's events.
    pub(super) fn set_handlers(&mut self, handlers: Dispatcher) {
        self.publisher.handlers = handlers;
    }

    /// Returns the quotas that limit peers' TCP connections and memory use.
    pub(super) fn quotas(&self) -> TransportQuotas {
        self.quotas.clone()
    }

    /// Returns the event loop's heartbeat, for the watchdog.
    pub(super) fn heartbeat(&self) -> &WatchdogHeartbeat {
        &self.liveness.heartbeat
    }

    /// Returns the gossip encryption keys in use, if any.
    pub(super) fn keyring(&self) -> Option<&Keyring> {
        self.machine.gossip().keyring()
    }

    /// Runs the event loop until the agent has left the cluster. The other tasks run until `self` is dropped.
    pub(super) async fn run(&mut self, stop: impl Future<Output = ()>) -> AgentExit {
        tokio::pin!(stop);
        let mut has_stop_fired = false;
        let mut intake = DatagramIntake {
            // One byte more lets gossip recognise an oversized datagram.
            buffer: vec![0; MAX_DATAGRAM + 1],
            time_limit: DATAGRAM_TIME_PER_ITERATION.0,
            since_timers: 0,
        };

        // Every member verifies each version of this agent's tags, so set them before it joins.
        self.publisher.apply_results(&mut self.machine, now());
        self.publisher
            .apply_operator_results(&mut self.machine, now());

        while !self.leaving.is_done {
            let wake = self.wait_for_wake(stop.as_mut(), has_stop_fired).await;
            has_stop_fired |= matches!(wake, WakeReason::Stop);

            // The heartbeat stops during a disk write, so that the watchdog treats a hung write as a stall. Without its
            // disk, the agent can neither vote nor learn an outcome.
            if self.persister.is_idle() {
                self.liveness.heartbeat.beat();
            }

            let now = now();
            let mut stopwatch = CpuStopwatch::start();
            self.handle_input_and_timers(wake, &mut intake, now);
            let input_time = now.elapsed();

            self.start_writes(now);
            if self.machine.awaits_save() {
                // After the wait for the disk, this task may run on another thread, which has another CPU clock.
                self.cpu_limiter.record_iteration(stopwatch.elapsed());
                self.wait_for_epoch(now).await;
                stopwatch = CpuStopwatch::start();
            }

            // An iteration that is already long starts only one TCP request.
            let dial_time = if input_time > INPUT_TIME_PER_ITERATION * 2 {
                Duration::ZERO
            } else {
                DIAL_TIME_PER_ITERATION
            };
            self.flush_output(dial_time, now);
            self.cpu_limiter.record_iteration(stopwatch.elapsed());
        }

        // The leave has been announced or has timed out. Pending writes end before the clients that asked for it get
        // their replies.
        self.finish_saving(now()).await;
        self.peer_cache.finish().await;
        // The agent may restart in this process, and must then read the latest record.
        self.inputs.succession_store.wait_for_write().await;
        self.replies.leave_announced();

        // A reset has stored a new identity. It is reported even if `stop` has fired, but the process then still exits.
        if self.persister.is_reset() {
            AgentExit::StartOver
        } else if self.leaving.is_moving {
            AgentExit::Moved
        } else {
            AgentExit::Left
        }
    }

    /// Waits for the next input or deadline. If several are ready, the first in the list wins.
    async fn wait_for_wake(
        &mut self,
        stop: Pin<&mut impl Future<Output = ()>>,
        has_stop_fired: bool,
    ) -> WakeReason {
        let deadline = self.next_deadline();

        tokio::select! {
            biased;
            // A future must not be polled again once it has completed.
            () = stop, if !has_stop_fired => WakeReason::Stop,
            Some(written) = self.persister.wait_for_write() => {
                WakeReason::WriteCompleted(Box::new(written))
            }
            Some(written) = self.inputs.succession_store.wait_for_write() => {
                WakeReason::SuccessionWritten(written)
            }
            () = self.inputs.datagrams.readable() => WakeReason::Datagrams,
            Some(request) = self.inputs.requests.recv() => WakeReason::Request(request),
            Some(Ok(dial)) = self.dials.in_flight.join_next() => WakeReason::DialCompleted(dial),
            Some(command) = self.inputs.commands.recv() => WakeReason::Command(command),
            Some(message) = self.inputs.planner.recv() => WakeReason::Planner(Box::new(message)),
            Some(input) = self.publisher.operator.next_input() => WakeReason::Recovery(input),
            Some(report) = self.publisher.view.next_report() => WakeReason::Probe(report),
            () = self.publisher.channels.refresh.notified() => WakeReason::Refresh,
            Some(update) = self.inputs.provider_updates.recv() => WakeReason::Update(update),
            () = self.timer.wait(deadline, now()) => WakeReason::Timer,
        }
    }

    /// Handles the input that woke the loop, then as much queued input as the time limits allow, and then the timers.
    fn handle_input_and_timers(
        &mut self,
        wake: WakeReason,
        intake: &mut DatagramIntake,
        now: Instant,
    ) {
        self.handle_wake(wake, now);
        self.handle_local_input(now);

        let before_datagrams = now.elapsed();
        let datagrams_end = self.handle_datagrams(&mut intake.buffer, intake.time_limit, now);
        let datagram_time = now.elapsed().saturating_sub(before_datagrams);

        self.handle_frames(now);

        // The next limit for datagrams is the time that all other input took in this iteration, within fixed bounds. It
        // counts from the start of the iteration, so the input that is handled before the datagrams uses it up too.
        let other_input_time = now.elapsed().saturating_sub(datagram_time);
        let (min_time, max_time) = DATAGRAM_TIME_PER_ITERATION;
        intake.time_limit = other_input_time.clamp(min_time, max_time);

        // The timers normally run only once the socket is empty, because a queued datagram may prove that a member is
        // alive. During a flood, they run after every `MAX_DATAGRAMS_BEFORE_TIMERS` datagrams.
        let is_socket_drained = matches!(datagrams_end, DatagramsEnd::Drained);
        if let DatagramsEnd::OutOfTime(count) = datagrams_end {
            intake.since_timers += count;
        }
        if is_socket_drained || intake.since_timers >= MAX_DATAGRAMS_BEFORE_TIMERS {
            intake.since_timers = 0;
            self.machine.handle_timeout(now);
        }
        // Without a driver, this marks the server as down if its ports have closed.
        if let Some(watch) = &mut self.inputs.crash_watch {
            watch.handle_timeout(&mut self.machine, now);
        }

        // This passes events between gossip and bootstrap, queues their messages, and refreshes the cached views.
        self.machine.finish_input(now);
        self.leave_after_handover(now);
    }

    /// Returns the earliest time at which anything is due.
    fn next_deadline(&self) -> Instant {
        // If TCP requests are waiting to be started, the loop must wake at once. The agent's start time serves as a
        // deadline that has already passed.
        let dial_backlog = self.dials.has_backlog.then_some(self.about.started.instant);
        let port_check = self
            .inputs
            .crash_watch
            .as_ref()
            .and_then(CrashWatch::deadline);

        let deadlines = [
            self.machine.poll_timeout(),
            self.persister.retry_deadline(),
            self.leaving.handover_deadline,
            self.leaving.deadline,
            dial_backlog,
            port_check,
        ];
        deadlines
            .into_iter()
            .flatten()
            .fold(self.publisher.next_deadline(&self.machine), Instant::min)
    }

    /// Handles the one input that woke the event loop.
    fn handle_wake(&mut self, wake: WakeReason, now: Instant) {
        match wake {
            WakeReason::Stop => {
                // A stop signal overrides a move that is in progress, so that the agent exits instead of restarting.
                self.leaving.is_moving = false;
                self.stop(now);
            }
            WakeReason::Refresh => self.publisher.refresh(now),
            WakeReason::Probe((id, outcome)) => {
                self.publisher.view.tracker.handle_probe(id, outcome, now)
            }
            WakeReason::Command(command) => self.handle_command(command, now),
            // Each message from the planner of membership changes both updates the shared state and starts a survey.
            WakeReason::Planner(message) => {
                self.rpc_router
                    .handle_planner_message(*message, &mut self.machine, now)
            }
            WakeReason::Recovery(input) => self.handle_recovery_input(input, now),
            WakeReason::Request(request) => self.handle_tcp_request(request, now),
            WakeReason::DialCompleted(dial) => self.handle_completed_dial(dial, now),
            WakeReason::Update(update) => self.handle_provider_updates(update, now),
            WakeReason::WriteCompleted(written) => self.handle_write_result(*written, now),
            // A write of the voters that the agents agree on without a server has ended. A failed one is retried.
            WakeReason::SuccessionWritten(written) => {
                self.inputs
                    .succession_store
                    .handle_result(written, &mut self.machine, now);
            }
            // Whatever woke the loop, the caller reads the datagrams next, and then decides whether the timers run.
            WakeReason::Datagrams | WakeReason::Timer => {}
        }
    }

    /// Passes an input of disaster recovery to the operator, unless the agent is leaving.
    fn handle_recovery_input(&mut self, input: RecoveryInput, now: Instant) {
        if self.leaving.deadline.is_some() {
            return;
        }

        let author = self.author(RECOVERY_AUTHOR.parse().ok(), now);
        self.publisher
            .operator
            .handle_input(input, &mut self.machine, &author, now);
    }

    /// Answers another agent's request, unless its host has used up its share of the CPU time. Returning early drops
    /// `reply`, which leaves the request unanswered. That also happens if the state machine has no answer, or if the
    /// quotas have no room for it.
    fn handle_tcp_request(&mut self, request: Request, now: Instant) {
        let Request {
            from,
            mut frame,
            reply,
            reservation,
        } = request;
        if !self.cpu_limiter.allow(from.ip(), now) {
            return;
        }

        let stopwatch = CpuStopwatch::start();
        let answer = self.machine.handle_request(from, frame.bytes(), now);
        self.cpu_limiter.charge(from.ip(), stopwatch, now);
        // The request's share of the memory quota is released before the response reserves its own.
        drop(reservation);

        let Some(answer) = answer else {
            return;
        };
        let Some(mut response) = self.quotas.reserve_response(from.ip(), answer) else {
            return;
        };
        // The connection stays open if the peer is expected to send another request on it.
        response.expects_follow_up = self.machine.gossip().expects_follow_up();
        // Like a datagram, the response may depend on state that must be persisted first.
        self.replies.reply_after_iteration(reply, response);
    }

    /// Passes the result of an outgoing TCP request to the state machine, and keeps its connection for a follow-up.
    fn handle_completed_dial(&mut self, dial: CompletedDial, now: Instant) {
        let CompletedDial {
            exchange,
            mut answer,
            reservation,
            stream,
        } = dial;

        let answer = answer
            .as_mut()
            .map(Frame::bytes)
            .map_err(|error| error.clone());
        self.machine.handle_reply(exchange, answer, now);
        drop(reservation);

        if let Some(stream) = stream {
            self.dials.open.insert(exchange, stream);
        }
    }

    /// Stores the provider update `first`, and all that are queued behind it.
    fn handle_provider_updates(&mut self, first: SeedUpdate, now: Instant) {
        // `update_provider` returns true if the update carries a new poll, and not just another change of status.
        let mut has_polled = self.publisher.update_provider(first);
        while let Some(update) = self.inputs.provider_updates.try_recv(now) {
            has_polled |= self.publisher.update_provider(update);
        }

        // Applying results rescans all seeds and starts a round of dials, so do it once for all providers.
        if has_polled {
            // A long rescan pauses the queue of updates, so that the loop has time for its other work.
            let before_rescan = now.elapsed();
            self.apply_provider_results(now);
            let after_rescan = now.elapsed();

            self.inputs
                .provider_updates
                .record_rescan(after_rescan - before_rescan, now + after_rescan);
        }
    }

    fn handle_server_report(&mut self, report: ServerReport, now: Instant) {
        // The report may come from the successor of a server that has just crashed.
        if let Some(watch) = &mut self.inputs.crash_watch {
            watch.check(&mut self.machine, now);
        }

        // The leader must not learn that a server waits to join before it learns its version.
        self.publisher
            .operator
            .announce_installed_version(&mut self.machine, now);
        self.machine.server_attests(report, now);
    }

    /// Passes the result of a poll of the local server to the state machine, and publishes it. `is_silent` is true if
    /// the server has failed several polls in a row, has failed one and closed its port, or is in the wrong cluster,
    /// and marks it as down. `voter_list` has the server's voters if they keep differing from the agent's.
    fn handle_poll(
        &mut self,
        status: PolledServerStatus,
        is_silent: bool,
        voter_list: Option<EstablishedReport>,
        now: Instant,
    ) {
        self.machine.server_was_polled(status.answers);
        if is_silent {
            self.machine.server_is_silent(now);
        } else if !status.answers && self.publisher.operator.is_poll_inconclusive() {
            // The poll could not tell whether the server is up, so it is announced as neither up nor down.
            self.machine.server_is_unknown(now);
        }
        // The list is kept only in memory, to warn if it differs from the one that the agents have agreed on.
        self.machine.bootstrap().server_lists(voter_list, now);

        // The server's applied log index is reported in the planners' surveys, but only if it has answered this poll.
        let applied = if status.answers { status.applied } else { None };
        self.machine.council().note_applied(applied);

        self.publisher.update_server(status, now);
    }

    /// Passes the providers' current seeds, zone and region to the state machine.
    fn apply_provider_results(&mut self, now: Instant) {
        self.publisher.announce_location(&mut self.machine, now);

        let providers = self.publisher.channels.seeds.borrow();
        self.machine.set_providers(&providers, now);
    }

    /// Passes received datagrams to the state machine, until the socket is empty or `time_limit` has passed since
    /// `now`, the start of this iteration. Returns which of the two happened.
    fn handle_datagrams(
        &mut self,
        buffer: &mut [u8],
        time_limit: Duration,
        now: Instant,
    ) -> DatagramsEnd {
        let mut count = 0;
        while now.elapsed() < time_limit {
            match self.inputs.datagrams.try_receive(buffer) {
                Ok((length, from)) => {
                    self.machine
                        .handle_datagram(canonical(from), &buffer[..length], now)
                }
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {
                    return DatagramsEnd::Drained;
                }
                // An ICMP error for an earlier send. More datagrams may follow it.
                Err(error) => tracing::trace!(%error, "datagram error"),
            }
            count += 1;
        }
        DatagramsEnd::OutOfTime(count)
    }

    /// Handles queued input from this process: one planner message, the recovery inputs, the provider updates, and as
    /// many client commands as the time limit allows. Peers cannot flood these queues.
    fn handle_local_input(&mut self, now: Instant) {
        if let Ok(message) = self.inputs.planner.try_recv() {
            self.rpc_router
                .handle_planner_message(message, &mut self.machine, now);
        }
        for input in self.publisher.operator.queued_inputs() {
            self.handle_recovery_input(input, now);
        }
        if let Some(update) = self.inputs.provider_updates.try_recv(now) {
            self.handle_provider_updates(update, now);
        }

        while now.elapsed() < INPUT_TIME_PER_ITERATION
            && let Ok(command) = self.inputs.commands.try_recv()
        {
            self.handle_command(command, now);
        }
    }

    /// Handles queued TCP frames. Responses come first, because their number is bounded by this agent's own requests.
    fn handle_frames(&mut self, now: Instant) {
        while now.elapsed() < INPUT_TIME_PER_ITERATION
            && let Some(finished_task) = self.dials.in_flight.try_join_next()
        {
            if let Ok(dial) = finished_task {
                self.handle_completed_dial(dial, now);
            }
        }

        while now.elapsed() < INPUT_TIME_PER_ITERATION
            && let Ok(request) = self.inputs.requests.try_recv()
        {
            self.handle_tcp_request(request, now);
        }
    }

    /// Handles the result of a disk write.
    fn handle_write_result(&mut self, written: CompletedWrite, now: Instant) {
        // The disk may be slow, but it is not hung.
        self.liveness.heartbeat.beat();
        self.persister
            .handle_result(written, &mut self.machine, &mut self.replies, now);
        if self.persister.is_reset() {
            self.leave(now);
        }
    }

    /// Leaves the cluster, but first hands this node's vote over if a host is waiting for one.
    fn stop(&mut self, now: Instant) {
        if self.leaving.deadline.is_some() || self.leaving.handover_deadline.is_some() {
            return;
        }
        if !self.machine.can_hand_over() {
            return self.leave(now);
        }

        tracing::info!("handing this agent's vote over before it leaves");
        self.leaving.handover_deadline = Some(now + HANDOVER_TIMEOUT);
        self.machine.begin_handover();
    }

    /// Begins the leave once the handover has succeeded, has become impossible or has timed out.
    fn leave_after_handover(&mut self, now: Instant) {
        let Some(deadline) = self.leaving.handover_deadline else {
            return;
        };
        if self.machine.can_hand_over() {
            if now < deadline {
                return;
            }
            tracing::warn!("no waiting host has taken this agent's vote in time");
        }

        self.leave(now);
        self.machine.finish_input(now);
    }

    fn leave(&mut self, now: Instant) {
        self.leaving.handover_deadline = None;
        if self.leaving.deadline.is_none() {
            tracing::info!("leaving the cluster");
            self.leaving.deadline = Some(now + LEAVE_ANNOUNCE_TIMEOUT);
            self.publisher.refresh(now);
            self.machine.leave(now);
        }
    }

    /// Starts writing any changed persistent state to disk.
    fn start_writes(&mut self, now: Instant) {
        self.inputs.succession_store.start_write(&self.machine, now);
        self.persister.start_next_write(&mut self.machine, now);
    }

    /// Waits for the write of the node's changed epoch (start counter), which must be on disk before anything is sent.
    /// No other write blocks gossip: the bootstrap protocol itself holds back the messages that depend on unsaved state.
    async fn wait_for_epoch(&mut self, now: Instant) {
        loop {
            let is_writing = self.persister.start_next_write(&mut self.machine, now);
            if !is_writing || !self.machine.awaits_save() {
                return;
            }
            if let Some(written) = self.persister.wait_for_write().await {
                self.handle_write_result(written, now);
            }
        }
    }

    /// Waits for the current and queued writes, which are short, and then sends the pending replies. A failed write is
    /// retried only if that is already due.
    async fn finish_saving(&mut self, now: Instant) {
        while self.persister.start_next_write(&mut self.machine, now) {
            if let Some(written) = self.persister.wait_for_write().await {
                self.handle_write_result(written, now);
            }
        }
        self.flush_replies();
    }

    fn flush_replies(&mut self) {
        // The outcome compares the whole state with the stored one, which most iterations can skip.
        if !self.replies.needs_flush() {
            return;
        }

        self.replies
            .flush(self.persister.outcome(&self.machine).as_ref());
    }

    /// Publishes a snapshot if the members, the quorum or the bootstrap status have changed, or a refresh is due. With
    /// it, this updates the service manager, the gossip tags and the cache of peers. Otherwise it does nothing.
    fn publish(&mut self, now: Instant) {
        if !self
            .publisher
            .is_due(&self.machine, self.replies.needs_flush(), now)
        {
            return;
        }
        let has_change = self.publisher.has_change(&self.machine, now);
        let began = now + now.elapsed();

        // Do not report an in-process restart as stopping, or the service manager would kill the restarted node.
        let is_leaving = self.leaving.deadline.is_some();
        let will_restart = self.persister.is_reset() || self.leaving.is_moving;
        let stage = if is_leaving && !will_restart {
            Stage::Stopping
        } else {
            Stage::Running
        };
        self.liveness.service_manager.tell(stage);

        // The other tasks' results become gossip tags. A leaving node has already told gossip that it is going, and keeps
        // the tags that it had. It still publishes snapshots, which show local clients that it is leaving.
        if !is_leaving {
            self.publisher.apply_results(&mut self.machine, now);
        }
        let needs_snapshot = self.publisher.begin_refresh(&self.machine, now);
        if !needs_snapshot {
            return;
        }
        if !is_leaving {
            self.publisher
                .apply_operator_results(&mut self.machine, now);
        }

        // This updates the members' last contact and round-trip times, which change without a new membership index.
        self.machine.refresh_contact();

        // The snapshot carries the use of the TCP and CPU limits, and the statistics of state writes, for the metrics.
        let mut quotas = self.quotas.use_now().to_vec();
        quotas.extend(self.cpu_limiter.usage(now));
        let writes = self.persister.writes;
        self.publisher
            .publish(&self.machine, quotas, writes, self.leaving.deadline, now);
        if has_change {
            self.publisher.record_change(began.elapsed());
        }

        // The cache holds the addresses that the next start contacts, and stays as it is during a leave. A node with a
        // fault may run under a temporary identity, whose members must not replace the cached peers of the stored one.
        if !is_leaving && self.machine.fault().is_none() {
            let members = self.machine.membership().members.values();
            let others = members.filter(|member| member.id != self.about.id);
            let listed = others.filter(|member| self.publisher.view.tracker.is_listed(member.id));
            self.peer_cache.save_if_changed(listed, now);
        }
    }

    /// Carries out the state machine's output: handles its events, sends its packets, publishes the agent's state, and
    /// finally replies to clients. Any state that the output depends on must already be on disk. `dial_time` limits the
    /// time spent on starting TCP requests, but at least one is always started.
    fn flush_output(&mut self, dial_time: Duration, now: Instant) {
        while let Some(event) = self.machine.poll_event() {
            self.handle_event(event, now);
        }
        // An unknown node has answered at a seed whose listing may be outdated, so the providers are asked to poll
        // again.
        if self.machine.take_poll_request() {
            self.publisher
                .channels
                .seed_poll_requested
                .send_replace(Some(now));
        }

        // The council carries the requests between agents, and the planners' shared verdict and history.
        let shared_state = self.machine.council().replica().state();
        self.publisher.update_shared(shared_state, now);
        while let Some(event) = self.machine.council().poll_event() {
            self.rpc_router.handle_event(event, &mut self.machine, now);
        }

        self.send_datagrams();
        self.start_dials(dial_time);
        self.publish(now);
        // A probe gets little time for its first response, so the time that this iteration has taken must not count.
        self.publisher.view.run_probes(now + now.elapsed());
        self.flush_replies();

        // The loop ends at the deadline even if the leave has not been announced.
        if self
            .leaving
            .deadline
            .is_some_and(|deadline| deadline <= now)
        {
            self.leaving.is_done = true;
        }
    }

    fn send_datagrams(&mut self) {
        while let Some(transmit) = self.machine.poll_transmit() {
            let to = self.map_to_socket_family(transmit.to);
            // If the send buffer is full, the datagram is dropped. The protocol tolerates packet loss.
            if let Err(error) = self.inputs.datagrams.send(&transmit.payload, to) {
                tracing::trace!(%to, %error, "datagram not sent");
                self.quotas.log_send_error(to, &error);
            }
        }
    }

    /// Starts queued TCP requests until `time_limit` has passed, and closes the connections of finished exchanges.
    fn start_dials(&mut self, time_limit: Duration) {
        let began = now();
        self.dials.has_backlog = false;
        while let Some(dial) = self.machine.poll_dial() {
            let open = self.dials.open.remove(&dial.exchange);
            let request =
                transport::send_request(dial, open, self.about.bound.ip(), self.quotas.clone());
            self.dials.in_flight.spawn(request);

            if began.elapsed() > time_limit {
                self.dials.has_backlog = true;
                break;
            }
        }

        self.dials
            .open
            .retain(|exchange, _| self.machine.gossip().is_exchange_pending(*exchange));
    }

    /// Acts on an event from gossip.
    fn handle_event(&mut self, event: Event, now: Instant) {
        match event {
            Event::JoinEnded(join, outcomes) => {
                let outcomes = outcomes
                    .into_iter()
                    .map(|(addr, error)| JoinOutcome { addr, error })
                    .collect();
                // The client's next read must show the members that it has joined.
                self.publisher.refresh(now);
                self.replies.join_ended(join, outcomes);
            }
            Event::KeysAnswered(query, answers) => self.replies.keys_answered(query, answers),
            Event::ChangeKeys(change) => {
                // The task that owns the key file applies the change. If its queue is full or closed, an error is
                // recorded, and the current keys stay in use.
                let queued = self.key_changes.try_send(change);
                if queued.is_err() {
                    let error = "too many gossip key changes at once: try again".to_owned();
                    self.machine.set_keyring(Err(error));
                }
            }
            Event::Left => self.leaving.is_done = true,
            // Another process has used this node's key. `renew_key` restarts the agent under a new id, unless the
            // bootstrap state depends on the current one.
            Event::ForeignLife(_) => self.renew_key(),
            // A running agent has this node's id. The one that started later stops gossiping, and `stopped` is true if
            // that is this one. The key is no longer unique to either, so each takes a new one if its state allows.
            Event::DuplicateId { addr, stopped } => {
                tracing::error!(other = %addr, stopped, "{}", Reason::DuplicateId { addr });
                self.renew_key();
                self.publisher.refresh(now);
            }
            Event::DuplicateGone => {
                tracing::info!("the duplicate agent that was using this node's id is gone");
                self.publisher.refresh(now);
            }
            // The state machine handles these two itself.
            Event::SaveEpoch(_) | Event::Founding(..) => {}
        }
    }

    /// Restarts the agent with a new key and node id, after another process was found to have used the current key.
    /// That happens if the state directory was copied or restored. Does nothing if the bootstrap state depends on the
    /// current id.
    fn renew_key(&mut self) {
        if let Some(founding) = self.machine.bootstrap().afresh((self.new_key)()) {
            tracing::warn!(
                node = %founding.node_id(),
                "another agent has this node's key; continuing under a new node id"
            );
            let record = NodeRecord {
                epoch: self.about.epoch,
                founding,
            };
            self.persister.queue_reset(record, None);
        }
    }

    /// Converts an IPv4 destination to its IPv4-mapped form if the socket is bound to an IPv6 address.
    fn map_to_socket_family(&self, to: SocketAddr) -> SocketAddr {
        match (self.about.bound, to.ip()) {
            (SocketAddr::V6(_), IpAddr::V4(ip)) => {
                SocketAddr::new(ip.to_ipv6_mapped().into(), to.port())
            }
            _ => to,
        }
    }
}

fn canonical(from: SocketAddr) -> SocketAddr {
    SocketAddr::new(from.ip().to_canonical(), from.port())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An agent whose address changes leaves the cluster. It then restarts if `is_moving` is set, and exits otherwise.
    #[test]
    fn second_restart_request_during_the_leave_does_not_cancel_the_first() {
        // The first change requests a restart, and the deadline marks its leave as begun.
        let mut leaving = LeaveProgress::default();
        leaving.request_restart();
        leaving.deadline = Some(now());
        assert!(leaving.is_moving);

        // The address changes again during that leave.
        leaving.request_restart();

        assert!(leaving.is_moving, "the leave still ends in a restart");
    }

    /// `deadline` is set once the agent begins to leave the cluster. It then restarts if `is_moving` is set, or exits.
    #[test]
    fn restart_request_is_ignored_once_the_agent_is_stopping() {
        let mut running = LeaveProgress::default();
        let mut stopping = LeaveProgress {
            deadline: Some(now()),
            ..LeaveProgress::default()
        };

        running.request_restart();
        stopping.request_restart();

        assert!(running.is_moving, "the running agent will restart");
        assert!(!stopping.is_moving, "the stopping agent will still exit");
    }
}
