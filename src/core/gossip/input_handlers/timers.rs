//! Runs the timers that are due, and begins a leave.

use std::time::Instant;

use crate::gossip::{
    Gossip,
    component_dispatch::GossipPhase,
    inter_component_action::Action,
    leave,
    output::Event,
    read_only_context::gossip_context,
    swim::{foca_adapter::ProbeStage, timer::SwimTimer},
    sync::{
        healing_pacer::HealingCause,
        relay::is_learning_cluster,
        rumours::{Evidence, Rumour},
    },
    timer_queue::{Lateness, TimerDelay, TimerEvent},
};

impl Gossip {
    /// Runs all due timers. The caller must deliver all pending socket input first.
    pub fn handle_timeout(&mut self, now: Instant) {
        let stall_threshold = self.parts.timing.stall();
        match self.parts.timers.check_lateness(stall_threshold, now) {
            Lateness::OnTime => {}
            // A late timer worsens the local health score, which lengthens this node's probe timeouts.
            Lateness::Slow => self.parts.detector.record_slow(),
            Lateness::Paused(late) => {
                self.parts.detector.record_slow();
                tracing::warn!(
                    late_s = late.as_secs_f64(),
                    "this process was paused; failure detection is postponed"
                );
                // Refutations may have been missed during the pause, so every suspicion timeout starts again.
                self.parts.detector.record_pause(now);
            }
        }

        self.parts
            .timers
            .track_starvation(self.parts.swim.size(), now);
        if self.parts.timers.cpu_state(now).is_late() {
            self.parts.detector.record_slow();
        }

        while let Some(event) = self.parts.timers.pop_due(now) {
            self.run_timer(event, now);
            self.parts.dispatch(now);
        }

        if self.parts.phase == GossipPhase::Running {
            let mut out = Vec::new();
            let context = gossip_context!(self.parts, now);
            let required = self.parts.partition.required();
            self.parts
                .detector
                .advance_pause_check(required, &context, &mut out);
            self.run_actions(out, now);
        }
        self.parts.finish_input(now);
    }

    /// Handles one due timer, and queues the resulting actions. Most timers are ignored once gossiping has stopped.
    fn run_timer(&mut self, event: TimerEvent, now: Instant) {
        let runs_in_every_phase = matches!(
            event,
            TimerEvent::Swim(_)
                | TimerEvent::LeaveRound(_)
                | TimerEvent::DuplicateCheck
                | TimerEvent::FailDroppedDials
        );
        if !runs_in_every_phase && self.parts.phase != GossipPhase::Running {
            return;
        }

        let mut out = Vec::new();
        let parts = &mut *self.parts;
        let context = gossip_context!(parts, now);
        let rng = parts.timers.rng();

        match event {
            TimerEvent::Swim(timer) => self.run_swim_timer(timer, &mut out, now),
            TimerEvent::LeaveRound(round) => {
                let has_handed_over = parts.phase == GossipPhase::HANDED_OVER;
                leave::run_round(round, has_handed_over, &context, rng, &mut out);
            }
            TimerEvent::DuplicateCheck => self.check_duplicate(now),
            TimerEvent::FailDroppedDials => {
                while let Some(exchange) = self.parts.link.dials().poll_dropped() {
                    let no_reply = None;
                    self.end_dial(exchange, no_reply, now);
                }
            }
            // A sweep probes many members in quick succession while a mass failure is likely.
            TimerEvent::Sweep => parts.detector.advance_sweep(&context, rng, &mut out),
            // Waiting metadata records go to a few chosen members instead of being gossiped.
            TimerEvent::Relay => parts
                .anti_entropy
                .relay()
                .run_round(&context, rng, &mut out),
            TimerEvent::RelayFirstRecord(id) => {
                if is_learning_cluster(&id, &context) {
                    let is_new_member = true;
                    parts
                        .anti_entropy
                        .relay()
                        .push(id, is_new_member, &context, &mut out);
                }
            }
            TimerEvent::Announce => parts.announce_waiting_change(now),
            // The timer frees its place among the scheduled rounds. Once there are other members, the rounds stop.
            TimerEvent::JoinRound => {
                parts.joining.on_round_timer();
                if parts.swim.is_alone() {
                    parts.joining.begin_round(&context, rng, &mut out);
                }
            }
            TimerEvent::ReviewSuspicion(id) => parts.detector.review(id, &context, rng, &mut out),
            // Another node has declared the member failed. That is accepted if the member is still suspect, unless this
            // node is checking the claim with a suspicion of its own.
            TimerEvent::ApplyDeclaration {
                accused,
                incarnation,
            } => {
                parts
                    .detector
                    .apply_declaration(&accused, incarnation, &context, &mut out);
            }
            TimerEvent::ConfirmTimeout(id) => {
                parts
                    .detector
                    .end_confirm_probe(&id, Evidence::Silent, &context, &mut out);
            }
            TimerEvent::ExtraProbe { target, number } => {
                parts
                    .detector
                    .advance_extra_probe((target, number), &context, rng, &mut out);
            }
            TimerEvent::Nack {
                asker,
                target,
                number,
            } => parts.detector.send_nack(asker, target, number, &mut out),
            TimerEvent::CheckAddress(id) => parts.detector.check_address(&id, &context, &mut out),
            TimerEvent::RefreshDegraded(id) => {
                let is_degraded = parts.detector.is_degraded(id, now);
                parts.members.set_degraded(id, is_degraded);
            }
            TimerEvent::NextJoinBatch => parts.joining.dial_next_batch(&context, &mut out),
            // `heal` dials failed members, and seeds that are not members, in case a partition has ended.
            TimerEvent::Heal => {
                let delay = TimerDelay::WideJitter(parts.timing.heal_period);
                parts.timers.schedule_after(now, delay, TimerEvent::Heal);
                parts.joining.heal(&context, parts.timers.rng(), &mut out);
                parts
                    .detector
                    .ping_stale_suspects(&context, parts.timers.rng(), &mut out);
                out.push(Action::Reap);
            }
            // The timer is obsolete if the sync schedule has been restarted since it was set.
            TimerEvent::Sync(schedule_id) => {
                if parts.anti_entropy.is_current(schedule_id) {
                    self.start_sync(now);
                }
            }
            TimerEvent::FetchRecords => {
                let chosen = parts
                    .anti_entropy
                    .choose_fetch_peer(&context, rng, &mut out);
                // Fetch the missing records by a sync, unless one is already running. A retry is scheduled either way.
                if let Some(to) = chosen
                    && parts.link.syncs() == 0
                {
                    out.insert(0, Action::sync(to));
                }
            }
            TimerEvent::Exchange(to) => {
                out.extend(parts.partition.exchange(to, HealingCause::Report, &context))
            }
        }

        self.parts.actions.push_front(out);
    }

    /// Challenges the known duplicate of this node again, and schedules the next check.
    fn check_duplicate(&mut self, now: Instant) {
        if self.parts.phase.is_leaving() {
            return;
        }
        let Some(duplicate_addr) = self.parts.local_key.duplicates.addr() else {
            return;
        };

        let delay = TimerDelay::Exactly(self.parts.timing.probe_deadline);
        self.parts
            .timers
            .schedule_after(now, delay, TimerEvent::DuplicateCheck);
        self.parts.challenge(duplicate_addr);
    }

    /// Handles a timer of the SWIM engine. If it is a probe timer, the failure detector first retries or ends its
    /// current probe. The timer is then passed on to the engine.
    fn run_swim_timer(&mut self, timer: SwimTimer, out: &mut Vec<Action>, now: Instant) {
        let parts = &mut *self.parts;
        let context = gossip_context!(parts, now);
        let rng = parts.timers.rng();

        let mut has_no_target = false;
        match parts.swim.stage(&timer) {
            // The time to wait for a direct ack is over. An unanswered probe is retried over TCP and through other
            // members.
            Some(ProbeStage::Indirect) => parts.detector.retry_probe(&context, rng, out),
            // The probe's time is over. `end_probe` normally suspects a target that did not answer. If the target's own
            // messages still arrive, it returns the target instead, which may make it degraded.
            Some(ProbeStage::Next) => {
                let one_way_target = parts.detector.end_probe(&context, out);
                parts.detector.start_remote_probe(&context, rng, out);

                // The engine's next ping goes to the member that the probe schedule names, instead of its own random
                // choice.
                let next_target = parts.detector.next_target(&context);
                has_no_target = next_target.is_none();
                parts.swim.set_probe_target(next_target);

                if let Some(id) = one_way_target {
                    let is_degraded = parts.detector.is_degraded(id, now);
                    parts.members.set_degraded(id, is_degraded);
                    out.push(Action::ScheduleAt(now, TimerEvent::CheckAddress(id)));
                }
            }
            // This is the gossip timer or an outdated probe timer.
            None => {}
        }

        out.push(Action::RunTimer(timer));
        if has_no_target {
            out.push(Action::SkipProbe);
        }
    }

    /// Reconciles the member table with the SWIM engine, schedules the next anti-entropy sync, and starts one with a
    /// random member if that is needed.
    fn start_sync(&mut self, now: Instant) {
        let parts = &mut *self.parts;

        let own_status = parts.own_status();
        let refreshed = parts.members.audit(&parts.swim, own_status, now);
        parts.propagate_changes(&refreshed, now);

        let is_skipped = parts.anti_entropy.try_skip(&gossip_context!(parts, now));
        let next_sync = parts.anti_entropy.next(&parts.timing);
        parts.schedule_sync(next_sync, now);

        let context = gossip_context!(parts, now);
        if !is_skipped && let Some(to) = context.random_peer(parts.timers.rng()) {
            parts.actions.push_front([Action::sync(to)]);
        }
    }

    /// Leaves the cluster gracefully: sends a leave message directly to members, hands it to a few together with the last
    /// record, and gossips it for a few rounds.
    /// `Event::Left` signals completion. From this call on, incoming messages no longer change the state.
    pub fn leave(&mut self, now: Instant) {
        // A node that is already leaving, or has stopped as a duplicate, reports completion at once.
        if self.parts.phase != GossipPhase::Running {
            self.parts.events.push_back(Event::Left);
            return;
        }

        // A delayed metadata change is gossiped now, because its timer is ignored while leaving.
        self.parts.announce_waiting_change(now);
        self.parts.phase = GossipPhase::Leaving {
            has_handed_over: false,
        };

        // A queued state exchange would make this node rejoin.
        self.parts.link.dials().drop_all();
        self.parts
            .timers
            .schedule(now, TimerEvent::FailDroppedDials);

        let leave_message = self.parts.local_key.sign_leave(self.parts.swim.me());
        self.parts
            .swim
            .broadcast(&Rumour::Left(leave_message.into()).encode());

        // These nodes are no members here yet, but may list this one.
        let mut out = vec![Action::SendLeave(self.parts.link.unanswered_joins())];
        let context = gossip_context!(self.parts, now);
        leave::send_directly(&context, self.parts.timers.rng(), &mut out);
        leave::hand_over(&context, self.parts.timers.rng(), &mut out);
        out.extend([Action::Leave, leave::schedule_next_round(0, &context)]);
        self.run_actions(out, now);
        self.parts.finish_input(now);
    }
}
