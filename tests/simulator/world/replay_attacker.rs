//! Simulates an on-path attacker without the gossip key, who records packets and replays them.

use std::{net::SocketAddr, time::Duration};

use bytes::Bytes;
use chronik_core::{
    gossip::Event,
    wire::{KeyChange, Keyring, MemberKeys},
};

use super::{HostIndex, Simulation, process::SimProcess};

/// Traffic counters and, optionally, the packets themselves.
#[derive(Default)]
pub(crate) struct SimTraffic {
    pub(crate) datagrams: u64,
    /// Bytes in datagrams and streams.
    pub(crate) bytes: u64,
    /// Number of node wake-ups.
    pub(crate) wakes: u64,
    /// Datagrams with a coordinate; counted if set.
    pub(crate) coordinates: Option<u64>,
    /// Packets; recorded if set.
    pub(crate) recording: Option<Vec<RecordedPacket>>,
}

/// A packet as it was sent.
pub(crate) struct RecordedPacket {
    from: SocketAddr,
    to: SocketAddr,
    bytes: Bytes,
    transport: PacketTransport,
}

#[derive(Clone, Copy, PartialEq)]
enum PacketTransport {
    Datagram,
    Stream,
}

impl Simulation {
    pub(super) fn record_datagram(&mut self, from: HostIndex, to: SocketAddr, bytes: &Bytes) {
        self.record_packet(PacketTransport::Datagram, from, to, bytes);
    }

    pub(super) fn record_request(&mut self, from: HostIndex, to: SocketAddr, bytes: &Bytes) {
        self.record_packet(PacketTransport::Stream, from, to, bytes);
    }

    fn record_packet(
        &mut self,
        carrier: PacketTransport,
        from: HostIndex,
        to: SocketAddr,
        bytes: &Bytes,
    ) {
        let from = self.hosts[from].addr;
        if let Some(tape) = &mut self.traffic.recording {
            tape.push(RecordedPacket {
                from,
                to,
                bytes: bytes.clone(),
                transport: carrier,
            });
        }
    }

    /// Returns the destinations of the recorded TCP connections.
    pub(crate) fn dialled(&self) -> impl Iterator<Item = SocketAddr> {
        let tape = self.traffic.recording.iter().flatten();
        tape.filter(|packet| packet.transport == PacketTransport::Stream)
            .map(|packet| packet.to)
    }

    /// Sends each packet again, at once, to its addressee and to every other host. Returns how many requests were
    /// answered with more than a challenge.
    pub(crate) fn replay(&mut self, tape: &[RecordedPacket]) -> usize {
        let mut answered = 0;
        for packet in tape {
            for node in 0..self.hosts.len() {
                let (here, now) = (self.hosts[node].addr, self.now);
                let Some(process) = self.hosts[node].process.as_mut() else {
                    continue;
                };
                if packet.transport == PacketTransport::Stream {
                    let answer = process.handle_request(packet.from, &packet.bytes, now);
                    answered += usize::from(answer.is_some_and(|answer| answer.len() > 64));
                } else if packet.to == here {
                    process.handle_datagram(packet.from, &packet.bytes, now);
                    process.handle_datagram(here, &packet.bytes, now);
                } else {
                    process.handle_datagram(packet.from, &packet.bytes, now);
                }
                self.drain(node);
            }
        }
        answered
    }

    /// Replaces a running process's gossip keys.
    pub(crate) fn set_keyring(&mut self, node: HostIndex, keyring: &Keyring) {
        let gossip = self.hosts[node]
            .process
            .as_mut()
            .and_then(SimProcess::gossip_mut);
        gossip
            .expect("the host runs only gossip")
            .set_keyring(keyring.clone());
    }

    /// Makes a running process ask all members for their keys, and waits for the answers.
    pub(crate) fn query_keys(
        &mut self,
        node: HostIndex,
        change: Option<KeyChange>,
    ) -> Vec<MemberKeys> {
        let now = self.now;
        let gossip = self.hosts[node]
            .process
            .as_mut()
            .and_then(SimProcess::gossip_mut);
        let asked = gossip
            .expect("the host runs only gossip")
            .ask_keys(change, now)
            .expect("it has keys");
        self.drain(node);
        let answered = |world: &Self| {
            world.history.events.iter().find_map(|(_, event)| {
                if let Event::KeysAnswered(id, answers) = event
                    && *id == asked
                {
                    return Some(answers.clone());
                }
                None
            })
        };
        self.run_until(Duration::from_secs(20), |world| answered(world).is_some());
        answered(self).expect("the key query completes")
    }
}
