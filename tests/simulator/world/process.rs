//! Models a host's process: gossip alone, the full state machine with bootstrap, or the bare SWIM engine as a baseline.

use std::{
    net::SocketAddr,
    time::{Duration, Instant},
};

use bytes::Bytes;
use chronik_core::{
    gossip::{Dial, DialError, Event, ExchangeId, Gossip, Transmit},
    machine::Machine,
    membership::{Member, MemberStatus},
    wire::KeyChange,
};

use super::plain_foca::PlainFoca;

/// A running agent.
pub(crate) enum SimProcess {
    Gossip(Box<Gossip>),
    Machine(Box<Machine>),
    PlainFoca(Box<PlainFoca>),
}

impl SimProcess {
    pub(super) fn gossip(&self) -> &Gossip {
        match self {
            Self::Gossip(gossip) => gossip,
            Self::Machine(machine) => machine.gossip(),
            Self::PlainFoca(_) => panic!("this host runs only the SWIM engine"),
        }
    }

    /// Returns the members that changed since the last call and pass `is_kept`. For a full state machine, returns all
    /// members.
    pub(super) fn poll_changed(&mut self, is_kept: impl Fn(MemberStatus) -> bool) -> Vec<Member> {
        match self {
            Self::Gossip(gossip) => {
                let ids = std::iter::from_fn(|| gossip.poll_change()).collect::<Vec<_>>();
                let kept = ids
                    .into_iter()
                    .filter(|id| gossip.status(*id).is_some_and(&is_kept));
                kept.filter_map(|id| gossip.member(id)).collect()
            }
            Self::Machine(machine) => machine.membership().members.values().cloned().collect(),
            Self::PlainFoca(_) => Vec::new(),
        }
    }

    pub(super) fn machine(&self) -> Option<&Machine> {
        match self {
            Self::Gossip(_) | Self::PlainFoca(_) => None,
            Self::Machine(machine) => Some(machine),
        }
    }

    pub(super) fn machine_mut(&mut self) -> Option<&mut Machine> {
        match self {
            Self::Gossip(_) | Self::PlainFoca(_) => None,
            Self::Machine(machine) => Some(machine),
        }
    }

    /// Returns the gossip state if the process runs only gossip. Only then may a test modify it directly.
    pub(super) fn gossip_mut(&mut self) -> Option<&mut Gossip> {
        match self {
            Self::Gossip(gossip) => Some(gossip),
            Self::Machine(_) | Self::PlainFoca(_) => None,
        }
    }

    pub(super) fn plain_foca(&self) -> Option<&PlainFoca> {
        match self {
            Self::Gossip(_) | Self::Machine(_) => None,
            Self::PlainFoca(bare) => Some(bare),
        }
    }

    pub(super) fn plain_foca_mut(&mut self) -> Option<&mut PlainFoca> {
        match self {
            Self::Gossip(_) | Self::Machine(_) => None,
            Self::PlainFoca(bare) => Some(bare),
        }
    }

    pub(super) fn handle_datagram(&mut self, from: SocketAddr, datagram: &[u8], now: Instant) {
        match self {
            Self::Gossip(gossip) => gossip.handle_datagram(from, datagram, now),
            Self::Machine(machine) => machine.handle_datagram(from, datagram, now),
            Self::PlainFoca(bare) => bare.handle_datagram(datagram, now),
        }
    }

    pub(super) fn handle_request(
        &mut self,
        from: SocketAddr,
        frame: &[u8],
        now: Instant,
    ) -> Option<Bytes> {
        match self {
            Self::Gossip(gossip) => gossip.handle_request(from, &mut frame.to_vec(), now),
            Self::Machine(machine) => machine.handle_request(from, &mut frame.to_vec(), now),
            Self::PlainFoca(_) => None,
        }
    }

    pub(super) fn handle_reply(
        &mut self,
        exchange: ExchangeId,
        reply: Result<&[u8], DialError>,
        now: Instant,
    ) {
        let mut reply = reply.map(<[u8]>::to_vec);
        let reply = reply.as_deref_mut().map_err(|error| error.clone());
        match self {
            Self::Gossip(gossip) => gossip.handle_reply(exchange, reply, now),
            Self::Machine(machine) => machine.handle_reply(exchange, reply, now),
            Self::PlainFoca(_) => {}
        }
    }

    pub(super) fn handle_timeout(&mut self, now: Instant) {
        match self {
            Self::Gossip(gossip) => gossip.handle_timeout(now),
            Self::Machine(machine) => machine.handle_timeout(now),
            Self::PlainFoca(bare) => bare.handle_timeout(now),
        }
    }

    /// Returns true if a timer is due.
    pub(super) fn is_due(&self, now: Instant) -> bool {
        match self {
            Self::Gossip(gossip) => gossip.poll_timeout().is_some_and(|due| due <= now),
            Self::Machine(_) => true,
            Self::PlainFoca(bare) => bare.poll_timeout().is_some_and(|due| due <= now),
        }
    }

    /// Time of the next wake-up: at most a second away for a whole machine, as in the running agent.
    pub(super) fn poll_timeout(&self, now: Instant) -> Option<Instant> {
        match self {
            Self::Gossip(gossip) => gossip.poll_timeout(),
            Self::Machine(machine) => {
                let refresh = now + Duration::from_secs(1);
                Some(
                    machine
                        .poll_timeout()
                        .map_or(refresh, |due| due.min(refresh)),
                )
            }
            Self::PlainFoca(bare) => bare.poll_timeout(),
        }
    }

    pub(super) fn poll_event(&mut self) -> Option<Event> {
        match self {
            Self::Gossip(gossip) => gossip.poll_event(),
            Self::Machine(machine) => machine.poll_event(),
            Self::PlainFoca(_) => None,
        }
    }

    /// Applies a gossip key change requested by a member, as the real agent does to its key file.
    pub(super) fn change_keys(&mut self, change: &KeyChange) {
        let Some(gossip) = self.gossip_mut() else {
            return;
        };
        let mut keyring = gossip.keyring().unwrap().clone();
        match change.apply(&mut keyring) {
            Ok(()) => gossip.set_keyring(keyring),
            Err(error) => gossip.set_key_trouble(error.to_string()),
        }
    }

    pub(super) fn poll_transmit(&mut self) -> Option<Transmit> {
        match self {
            Self::Gossip(gossip) => gossip.poll_transmit(),
            Self::Machine(machine) => machine.poll_transmit(),
            Self::PlainFoca(bare) => bare.transmits.pop_front(),
        }
    }

    pub(super) fn poll_dial(&mut self) -> Option<Dial> {
        match self {
            Self::Gossip(gossip) => gossip.poll_dial(),
            Self::Machine(machine) => machine.poll_dial(),
            Self::PlainFoca(_) => None,
        }
    }

    pub(super) fn leave(&mut self, now: Instant) {
        match self {
            Self::Gossip(gossip) => gossip.leave(now),
            Self::Machine(machine) => machine.leave(now),
            Self::PlainFoca(_) => panic!("the baseline does not leave"),
        }
    }
}
