//! Runs the event loop: the one task that owns the state machine, the sockets and the clock. Each iteration of its
//! `select!` has the same order: handle input, fire due timers, persist, send, publish. This file decides when
//! each step runs, and its submodules what an input does.
//!
//! Gossip continues while a record is written. Only a new epoch is saved before anything is sent. A failed write is
//! retried and reported as `fault`, and the core's `bootstrap/storage/write_failure` lets a voter resume meanwhile.
//!
//! If the loop stalls, a watchdog thread exits the process, which releases the state directory's lock.

mod announcements;
mod command_handlers;
mod departure;
mod gossip_events;
mod leave;
pub(super) mod membership_rpc;
mod peers;
pub(super) mod pending_replies;
mod per_source_cpu_limit;
mod planned_stop;
mod provider_results;
mod tcp;
mod timerfd;
mod udp;

use std::{
    pin::Pin,
    sync::Arc,
    time::{Duration, Instant},
};

use chronik_core::{
    gossip::Peer,
    machine::{Machine, RecordKind},
    signing::NodeKey,
    wire::{KeyChange, Keyring, MAX_DATAGRAM},
};
use chronik_os::{
    clock::now,
    systemd::{ServiceManager, Stage},
    watchdog::WatchdogHeartbeat,
};
use chronik_rules::disaster_recovery::RECOVERY_AUTHOR;
use tokio::sync::mpsc;

use self::{
    announcements::Announcer, leave::LeaveProgress, membership_rpc::MembershipRpcRouter,
    pending_replies::PendingReplies, per_source_cpu_limit::CpuStopwatch, tcp::TcpExchanges,
    timerfd::DeadlineTimer, udp::DatagramsEnd,
};
use super::{
    address::{address_watch::StandIn, bridge_watch::BridgeWatch},
    checks::{absent_members::ProbeReport, crash_watch::CrashWatch},
    events::dispatch::Dispatcher,
    publishing::publish_snapshots::{Publisher, SnapshotSources},
    seeds::{peer_cache::PeerAddressCache, provider_updates::ProviderUpdates},
    state::{persist::StatePersister, write::CompletedWrite},
};
use crate::{
    handle::{
        Command, operator_requests::QueuedChangeRequest, peers_link::SeatsNotifier,
        recovery_command::RecoveryCommand,
    },
    net::{
        sockets::Datagrams,
        transport::{CompletedDial, Request, TransportQuotas},
    },
    retry_join::SeedUpdate,
    snapshot::AgentStartupInfo,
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
    pub(super) requests: mpsc::Receiver<Request>,
    pub(super) provider_updates: ProviderUpdates,
    /// `None` if a driver watches the server.
    pub(super) crash_watch: Option<CrashWatch>,
}

/// The channels from the event loop to other tasks.
#[derive(Debug)]
pub(super) struct EventLoopOutputs {
    pub(super) key_changes: mpsc::Sender<KeyChange>,
    /// Operators' membership change requests, sent to the task that manages the local server.
    pub(super) change_requests: mpsc::Sender<QueuedChangeRequest>,
    pub(super) seats: SeatsNotifier,
}

/// The state of the event loop.
pub(super) struct EventLoop {
    machine: Machine,
    about: Arc<AgentStartupInfo>,
    inputs: EventLoopInputs,
    tcp: TcpExchanges,
    announcer: Announcer,
    sources: SnapshotSources,
    publisher: Publisher,
    handlers: Dispatcher,
    persister: StatePersister,
    peer_cache: PeerAddressCache,
    replies: PendingReplies,
    rpc_router: MembershipRpcRouter,
    /// Keyring changes, sent to the task that maintains the key file.
    key_changes: mpsc::Sender<KeyChange>,
    seats: SeatsNotifier,
    leaving: LeaveProgress,
    new_key: fn() -> NodeKey,
    timer: DeadlineTimer,
    liveness: LivenessSignals,
}

/// The state for reading datagrams, which is carried from one iteration to the next.
struct DatagramIntake {
    buffer: Vec<u8>,
    /// The time after the start of the next iteration at which it stops reading datagrams.
    time_limit: Duration,
    /// The number of datagrams handled since the timers last ran.
    since_timers: usize,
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
    Request(Request),
    Update(SeedUpdate),
    DialCompleted(CompletedDial),
    NeighbourClosed(Peer),
    WriteCompleted(Box<CompletedWrite>),
    Probe(ProbeReport),
    Datagrams,
    Refresh,
    Timer,
}

impl EventLoop {
    /// Creates the event loop around the state machine.
    pub(super) fn new(
        machine: Machine,
        persister: StatePersister,
        inputs: EventLoopInputs,
        sources: SnapshotSources,
        publisher: Publisher,
        outputs: EventLoopOutputs,
        new_key: fn() -> NodeKey,
    ) -> Self {
        let about = publisher.latest().about.clone();
        let tcp = TcpExchanges::new(&machine, about.bound.ip());

        Self {
            machine,
            inputs,
            tcp,
            announcer: Announcer::default(),
            sources,
            publisher,
            handlers: Dispatcher::default(),
            peer_cache: PeerAddressCache::new(persister.state_dir(), about.started.instant),
            persister,
            replies: PendingReplies::default(),
            rpc_router: MembershipRpcRouter::new(outputs.change_requests),
            about,
            key_changes: outputs.key_changes,
            seats: outputs.seats,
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

    /// Makes the event loop watch for a container bridge that hides the advertised address.
    pub(super) fn set_bridge_watch(&mut self, watch: BridgeWatch) {
        self.announcer.bridge_watch = Some(watch);
    }

    /// Makes the event loop hold back the advertised address while it only stands in for a better one.
    pub(super) fn set_stand_in(&mut self, stand_in: StandIn) {
        self.announcer.stand_in = Some(stand_in);
    }

    /// Sets the handlers that receive the agent's events.
    pub(super) fn set_handlers(&mut self, handlers: Dispatcher) {
        self.handlers = handlers;
    }

    /// Returns the quotas that limit peers' TCP connections and memory use.
    pub(super) fn quotas(&self) -> TransportQuotas {
        self.tcp.quotas.clone()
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
        self.announcer
            .apply(&mut self.machine, &mut self.sources, now());
        self.announce_operator_results(now());

        while !self.leaving.is_done {
            let wake = self.wait_for_wake(stop.as_mut(), has_stop_fired).await;
            has_stop_fired |= matches!(wake, WakeReason::Stop);

            // The heartbeat stops while the node's record is written, so that the watchdog treats a hung write as a
            // stall. Without its disk, the agent can neither vote nor learn an outcome.
            if !self.persister.is_writing_node() {
                self.liveness.heartbeat.beat();
            }

            let now = now();
            let mut stopwatch = CpuStopwatch::start();
            self.handle_input_and_timers(wake, &mut intake, now);
            let input_time = now.elapsed();

            self.persister.start_writes(&mut self.machine, now);
            if self.machine.awaits_save() {
                // After the wait for the disk, this task may run on another thread, which has another CPU clock.
                self.tcp.cpu_limiter.record_iteration(stopwatch.elapsed());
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
            self.tcp.cpu_limiter.record_iteration(stopwatch.elapsed());
        }

        // The leave has been announced or has timed out. Pending writes end before the clients that asked for it get
        // their replies.
        self.finish_saving(now()).await;
        self.peer_cache.finish().await;
        // The agent may restart in this process, and must then read the succession's latest record.
        self.persister.wait_for_write().await;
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
            () = self.inputs.datagrams.readable() => WakeReason::Datagrams,
            Some(request) = self.inputs.requests.recv() => WakeReason::Request(request),
            Some(Ok(dial)) = self.tcp.in_flight.join_next() => WakeReason::DialCompleted(dial),
            peer = self.tcp.neighbour.closed() => WakeReason::NeighbourClosed(peer),
            Some(command) = self.inputs.commands.recv() => WakeReason::Command(command),
            Some(report) = self.sources.view.next_report() => WakeReason::Probe(report),
            () = self.sources.channels.refresh.notified() => WakeReason::Refresh,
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
        let datagrams_end = udp::receive(
            &self.inputs.datagrams,
            &mut self.machine,
            &mut intake.buffer,
            intake.time_limit,
            now,
        );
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
        planned_stop::share_latest_recheck(&self.machine, &self.sources.channels);
        self.leave_after_handover(now);
    }

    /// Returns the earliest time at which anything is due.
    fn next_deadline(&self) -> Instant {
        // If TCP requests are waiting to be started, the loop must wake at once. The agent's start time serves as a
        // deadline that has already passed.
        let dial_backlog = self.tcp.has_backlog.then_some(self.about.started.instant);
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
        deadlines.into_iter().flatten().fold(
            self.publisher.next_deadline(&self.machine, &self.sources),
            Instant::min,
        )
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
                self.sources.view.tracker.handle_probe(id, outcome, now)
            }
            WakeReason::Command(command) => self.handle_command(command, now),
            WakeReason::Request(request) => {
                self.tcp
                    .handle_request(request, &mut self.machine, &mut self.replies, now)
            }
            WakeReason::DialCompleted(dial) => {
                self.tcp.handle_completed_dial(dial, &mut self.machine, now)
            }
            WakeReason::NeighbourClosed(peer) => self.machine.handle_neighbour_closed(peer, now),
            WakeReason::Update(update) => self.handle_provider_updates(update, now),
            WakeReason::WriteCompleted(written) => self.handle_write_result(*written, now),
            // Whatever woke the loop, the caller reads the datagrams next, and then decides whether the timers run.
            WakeReason::Datagrams | WakeReason::Timer => {}
        }
    }

    /// Passes a step of a disaster recovery to the operator, unless the agent is leaving.
    fn handle_recovery(&mut self, command: RecoveryCommand, now: Instant) {
        if self.leaving.deadline.is_some() {
            return;
        }

        let author = self.author(RECOVERY_AUTHOR.parse().ok(), now);
        self.sources
            .operator
            .handle_recovery(command, &mut self.machine, &author, now);
    }

    /// Handles queued input from this process: the provider updates, and as many commands as the time limit allows.
    /// Peers cannot flood these queues.
    fn handle_local_input(&mut self, now: Instant) {
        if let Some(update) = self.inputs.provider_updates.try_recv(now) {
            self.handle_provider_updates(update, now);
        }
        // A leaving node keeps the mark of its seat.
        if self.leaving.deadline.is_none() {
            planned_stop::pass_requests(&mut self.machine, &self.sources.channels, now);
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
            && let Some(finished_task) = self.tcp.in_flight.try_join_next()
        {
            if let Ok(dial) = finished_task {
                self.tcp.handle_completed_dial(dial, &mut self.machine, now);
            }
        }

        while now.elapsed() < INPUT_TIME_PER_ITERATION
            && let Ok(request) = self.inputs.requests.try_recv()
        {
            self.tcp
                .handle_request(request, &mut self.machine, &mut self.replies, now);
        }
    }

    /// Handles the result of a disk write.
    fn handle_write_result(&mut self, written: CompletedWrite, now: Instant) {
        // The disk may be slow, but it is not hung. A write of another record must not hide a hung write of the node's.
        if written.kind() == RecordKind::Node {
            self.liveness.heartbeat.beat();
        }

        self.persister
            .handle_result(written, &mut self.machine, &mut self.replies, now);
        if self.persister.is_reset() {
            self.leave(now);
        }
    }

    /// Waits for the write of the node's changed epoch (start counter), which must be on disk before anything is sent.
    /// No other write blocks gossip: the bootstrap protocol itself holds back the messages that depend on unsaved state.
    async fn wait_for_epoch(&mut self, now: Instant) {
        loop {
            let is_writing = self.persister.start_node_write(&mut self.machine, now);
            if !is_writing || !self.machine.awaits_save() {
                return;
            }
            if let Some(written) = self.persister.wait_for_write().await {
                self.handle_write_result(written, now);
            }
        }
    }

    /// Waits for the current and queued writes of the node's record, which are short, and then sends the pending
    /// replies. A failed write is retried only if that is already due.
    async fn finish_saving(&mut self, now: Instant) {
        while self.persister.start_node_write(&mut self.machine, now) {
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
        if !self.publisher.is_due(
            &self.machine,
            &self.sources,
            self.replies.needs_flush(),
            now,
        ) {
            return;
        }
        let has_change = self.publisher.has_change(&self.machine, &self.sources, now);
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
            self.announcer
                .apply(&mut self.machine, &mut self.sources, now);
        }
        let needs_snapshot = self
            .publisher
            .begin_refresh(&self.machine, &mut self.sources, now);
        if !needs_snapshot {
            return;
        }
        if !is_leaving {
            self.announce_operator_results(now);
        }

        // This updates the members' last contact and round-trip times, which change without a new membership index.
        self.machine.refresh_contact();

        // The snapshot carries the use of the TCP and CPU limits, and the statistics of state writes, for the metrics.
        let mut quotas = self.tcp.quotas.use_now().to_vec();
        quotas.extend(self.tcp.cpu_limiter.usage(now));
        let writes = self.persister.writes;
        let events = self.publisher.publish(
            &self.machine,
            &mut self.sources,
            quotas,
            writes,
            self.leaving.deadline,
            now,
        );
        self.handlers.dispatch(events, self.publisher.latest());
        if has_change {
            self.publisher.record_change(began.elapsed());
        }

        // The cache holds the addresses that the next start contacts, and stays as it is during a leave. A node with a
        // fault may run under a temporary identity, whose members must not replace the cached peers of the stored one.
        if !is_leaving && self.machine.fault().is_none() {
            let members = self.machine.membership().members.values();
            let tracker = &self.sources.view.tracker;
            let working = members
                .filter(|member| member.id != self.about.id && tracker.is_working(member.id));
            self.peer_cache
                .save_if_changed(working, || self.machine.trusted_ids(), now);
        }
    }

    /// Gossips what the operator announces, and reaps terminated members. This reads the tags of every member.
    fn announce_operator_results(&mut self, now: Instant) {
        let server = self.publisher.server();
        let encryption = &self.publisher.latest().encryption;
        self.sources
            .operator
            .announce(&mut self.machine, server, encryption, now);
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
            self.sources
                .channels
                .seed_poll_requested
                .send_replace(Some(now));
        }

        // The membership RPC carries the requests between agents, and the planners' shared verdict and history.
        let shared_state = self.machine.membership_rpc().replica().state();
        if self.sources.operator.record_shared(shared_state) {
            self.publisher.refresh(now);
        }
        while let Some(event) = self.machine.membership_rpc().poll_event() {
            self.rpc_router.handle_event(event, &mut self.machine, now);
        }

        udp::send(
            &self.inputs.datagrams,
            self.about.bound,
            &mut self.machine,
            &self.tcp.quotas,
        );
        self.tcp.start_dials(&mut self.machine, dial_time);
        self.publish(now);
        // A probe gets little time for its first response, so the time that this iteration has taken must not count.
        self.sources.view.run_probes(now + now.elapsed());
        self.flush_replies();
        self.seats.publish(self.machine.seats_version());

        // The loop ends at the deadline even if the leave has not been announced.
        if self
            .leaving
            .deadline
            .is_some_and(|deadline| deadline <= now)
        {
            self.leaving.is_done = true;
        }
    }
}
