//! Simulates an untrusted peer on the bridge, which captures gossip and sends datagrams from other hosts' addresses.

use std::{net::UdpSocket, num::NonZeroU32, os::fd::OwnedFd};

use rand::{Rng as _, RngExt as _, rngs::StdRng};
use rustix::net::{AddressFamily, Protocol, RecvFlags, SocketFlags, SocketType, recv, socket_with};

use crate::{
    fault_schedule::Forgery,
    network::{addr, borrow_addr},
};

/// `ETH_P_ALL` in network byte order.
const ETH_P_ALL_BE: u32 = 0x0300;
const GOSSIP_PORT: u16 = 7946;
/// Number of datagrams sent per fault.
const DATAGRAMS_PER_FAULT: usize = 200;
/// Maximum number of captured frames kept.
const MAX_CAPTURED_FRAMES: usize = 2_000;

/// An untrusted peer and the frames that it has captured.
#[derive(Debug)]
pub(crate) struct BridgeAttacker {
    socket: OwnedFd,
    frames: Vec<Vec<u8>>,
}

impl BridgeAttacker {
    pub(crate) fn new() -> Self {
        let protocol = NonZeroU32::new(ETH_P_ALL_BE).map(Protocol::from_raw);
        let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
        let socket = socket_with(AddressFamily::PACKET, SocketType::RAW, flags, protocol).unwrap();
        Self {
            socket,
            frames: Vec::new(),
        }
    }

    /// Reads the packets captured since the last call; the kernel buffers a few hundred.
    pub(crate) fn capture(&mut self) {
        let mut packet = [0; 2048];
        while let Ok((length, _)) = recv(&self.socket, &mut packet[..], RecvFlags::empty()) {
            if let Some(payload) = gossip_payload(&packet[..length]) {
                self.frames.push(payload.to_vec());
            }
        }
        let surplus = self.frames.len().saturating_sub(MAX_CAPTURED_FRAMES);
        self.frames.drain(..surplus);
    }

    /// Sends a burst of datagrams to a host, half of them from another host's address; returns the number sent.
    pub(crate) fn send(
        &mut self,
        to: usize,
        as_if: usize,
        forgery: Forgery,
        rng: &mut StdRng,
    ) -> usize {
        self.capture();
        borrow_addr(as_if, true);
        let sockets = [addr(as_if), crate::network::OWN_ADDR]
            .map(|from| UdpSocket::bind((from, GOSSIP_PORT)).unwrap());
        let mut sent = 0;
        for number in 0..DATAGRAMS_PER_FAULT {
            let mut frame = match forgery {
                Forgery::Garbage => {
                    let mut garbage = vec![0; rng.random_range(0..1400)];
                    rng.fill_bytes(&mut garbage);
                    garbage
                }
                Forgery::Replayed | Forgery::Altered => {
                    if self.frames.is_empty() {
                        break;
                    }
                    self.frames[rng.random_range(0..self.frames.len())].clone()
                }
            };
            if forgery == Forgery::Altered && !frame.is_empty() {
                for _ in 0..rng.random_range(1..4) {
                    let place = rng.random_range(0..frame.len());
                    frame[place] = rng.random();
                }
            }
            sent += usize::from(
                sockets[number % 2]
                    .send_to(&frame, (addr(to), GOSSIP_PORT))
                    .is_ok(),
            );
        }
        borrow_addr(as_if, false);
        sent
    }
}

/// Returns the payload after the Ethernet, IPv4 and UDP headers, if the packet is a gossip datagram.
fn gossip_payload(packet: &[u8]) -> Option<&[u8]> {
    let ip = packet.get(14..)?;
    let is_udp = packet.get(12..14)? == [8, 0] && *ip.get(9)? == 17;
    let udp = ip.get(usize::from(ip.first()? & 15) * 4..)?;
    let port = u16::from_be_bytes([*udp.get(2)?, *udp.get(3)?]);
    (is_udp && port == GOSSIP_PORT).then(|| udp.get(8..))?
}
