//! Simulates the anomaly from the Lifeguard paper: a member blocks just before sending and just after receiving, while
//! its timers keep running. All held input and output is released when the anomaly ends.

use chronik_core::gossip::{Dial, Transmit};

use super::{HostIndex, SOCKET_BUFFER, Simulation, network::SimEvent, process::SimProcess};

/// Input and output that wait for the end of an anomaly.
#[derive(Default)]
pub(super) struct BlockedIo {
    received: Vec<SimEvent>,
    transmits: Vec<Transmit>,
    dials: Vec<Dial>,
}

impl BlockedIo {
    pub(super) fn hold(
        &mut self,
        transmits: impl Iterator<Item = Transmit>,
        dials: impl Iterator<Item = Dial>,
    ) {
        self.transmits.extend(transmits);
        self.dials.extend(dials);
    }
}

impl Simulation {
    /// Begins an anomaly at a member.
    pub(crate) fn block(&mut self, node: HostIndex) {
        self.hosts[node].blocked = Some(BlockedIo::default());
    }

    /// Ends the anomaly: sends the held output, then delivers the held input.
    pub(crate) fn unblock(&mut self, node: HostIndex) {
        let BlockedIo {
            received,
            transmits,
            dials,
        } = self.hosts[node].blocked.take().unwrap();
        for Transmit { to, payload } in transmits {
            self.send_datagram(node, to, payload);
        }
        for dial in dials {
            self.open_stream(node, dial);
        }
        for event in received {
            self.deliver(node, event);
        }
    }

    /// Holds input for a blocked member; returns the input if it should be delivered now.
    pub(super) fn hold_back(&mut self, node: HostIndex, event: SimEvent) -> Option<SimEvent> {
        let Some(blocked) = &mut self.hosts[node].blocked else {
            return Some(event);
        };
        match event {
            SimEvent::NeighbourClosed(..) | SimEvent::Wake(_) | SimEvent::Heartbeat(..) => {
                Some(event)
            }
            SimEvent::Datagram { .. } | SimEvent::Request { .. } | SimEvent::Reply { .. } => {
                if blocked.received.len() < SOCKET_BUFFER {
                    blocked.received.push(event);
                }
                None
            }
        }
    }

    /// Adds and starts `count` hosts that run only the SWIM engine and already know each other.
    pub(crate) fn add_plain_foca_hosts(
        &mut self,
        count: usize,
        config: foca::Config,
    ) -> Vec<HostIndex> {
        self.plain_foca_config = Some(config);
        let nodes = self.add_hosts(count, "bare");
        nodes.iter().for_each(|node| self.start(*node));
        let peers: Vec<_> = nodes.iter().map(|node| self.peer(*node)).collect();
        let now = self.now;
        for node in &nodes {
            let bare = self.hosts[*node]
                .process
                .as_mut()
                .and_then(SimProcess::plain_foca_mut)
                .unwrap();
            bare.add_members(peers.iter().copied(), now);
            self.drain(*node);
        }
        nodes
    }
}
