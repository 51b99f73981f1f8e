//! Connects the core's view to the state machine and to the sockets of its probes.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::Instant,
};

use chronik_core::{
    machine::Machine,
    node::NodeId,
    view::{ViewInputs, ViewTracker},
};

use crate::{
    agent::checks::absent_members::{ProbeReport, Prober},
    handle::LoopChannels,
    snapshot::AgentStartupInfo,
};

#[derive(Debug)]
pub(crate) struct ViewDriver {
    pub(crate) tracker: ViewTracker,
    prober: Prober,
    is_stopped: bool,
}

impl ViewDriver {
    pub(crate) fn new(remembered: &BTreeMap<SocketAddr, NodeId>, about: &AgentStartupInfo) -> Self {
        Self {
            tracker: ViewTracker::new(remembered, about.started.instant),
            prober: Prober::new(about.bound.ip()),
            is_stopped: false,
        }
    }

    /// Updates the view, and returns true if it has changed.
    pub(crate) fn update(
        &mut self,
        machine: &Machine,
        channels: &LoopChannels,
        confirmed_servers: &BTreeSet<NodeId>,
        now: Instant,
    ) -> bool {
        // The view must not give up on a host whose response is already here.
        self.read_reports(now);

        let gossip = machine.gossip();
        let inputs = ViewInputs {
            me: machine.me(),
            membership: machine.membership(),
            is_trusted: machine.is_trusted_by_others(),
            has_joined: gossip.joined(),
            is_stale: gossip.is_stale(now),
            last_silence: gossip.last_silence(now),
            is_unreachable: &|member| gossip.is_unreachable(member.id),
            has_proven_address: &|member| gossip.has_proven_address(member),
            providers: &channels.seeds.borrow(),
            has_clients: *channels.has_clients.borrow(),
            confirmed_servers,
        };
        self.tracker.update(&inputs, now)
    }

    /// Keeps the view as it is. An agent that is leaving no longer follows the others.
    pub(crate) fn stop(&mut self) {
        self.is_stopped = true;
    }

    pub(crate) fn next_update(&self) -> Option<Instant> {
        if self.is_stopped {
            return None;
        }
        self.tracker.next_update()
    }

    /// Records the outcomes that have arrived, and starts the probes that are due.
    pub(crate) fn run_probes(&mut self, now: Instant) {
        self.read_reports(now);

        for probe in self.tracker.poll_probes(now) {
            self.prober.start(probe);
        }
    }

    /// Waits for the outcome of a probe. It is safe to cancel.
    pub(crate) async fn next_report(&mut self) -> Option<ProbeReport> {
        self.prober.reports.recv().await
    }

    fn read_reports(&mut self, now: Instant) {
        while let Ok((id, outcome)) = self.prober.reports.try_recv() {
            self.tracker.handle_probe(id, outcome, now);
        }
    }
}
