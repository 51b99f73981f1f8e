//! Passes TCP requests and responses between other agents and the state machine.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    time::{Duration, Instant},
};

use chronik_core::{gossip::ExchangeId, machine::Machine};
use chronik_os::clock::now;
use tokio::{net::TcpStream, task::JoinSet};

use super::{
    pending_replies::PendingReplies,
    per_source_cpu_limit::{CpuLimiter, CpuStopwatch},
};
use crate::net::{
    neighbour::NeighbourConnection,
    transport::{self, CompletedDial, Frame, Request, TransportQuotas},
};

/// The agent's TCP requests in both directions, and their limits.
pub(super) struct TcpExchanges {
    pub(super) quotas: TransportQuotas,
    pub(super) cpu_limiter: CpuLimiter,
    /// The address from which requests are sent.
    source: IpAddr,
    /// The outgoing requests that await their responses.
    pub(super) in_flight: JoinSet<CompletedDial>,
    /// The connections of exchanges that may continue with another request.
    open: BTreeMap<ExchangeId, TcpStream>,
    /// True if outgoing TCP requests may still be waiting because the last event loop iteration ran out of time to
    /// start them. Starting one can be slow, because it may have to encode thousands of members.
    pub(super) has_backlog: bool,
    pub(super) neighbour: NeighbourConnection,
}

impl TcpExchanges {
    pub(super) fn new(machine: &Machine, source: IpAddr) -> Self {
        Self {
            quotas: TransportQuotas::new(machine.gossip().gate()),
            cpu_limiter: CpuLimiter::default(),
            source,
            in_flight: JoinSet::new(),
            open: BTreeMap::new(),
            has_backlog: false,
            neighbour: NeighbourConnection::new(source),
        }
    }

    /// Answers another agent's request, unless its host has used up its share of the CPU time. Returning early drops
    /// `reply`, which leaves the request unanswered. That also happens if the state machine has no answer, or if the
    /// quotas have no room for it.
    pub(super) fn handle_request(
        &mut self,
        request: Request,
        machine: &mut Machine,
        replies: &mut PendingReplies,
        now: Instant,
    ) {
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
        let answer = machine.handle_request(from, frame.bytes(), now);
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
        response.expects_follow_up = machine.gossip().expects_follow_up();
        // Like a datagram, the response may depend on state that must be persisted first.
        replies.reply_after_iteration(reply, response);
    }

    /// Passes the result of an outgoing TCP request to the state machine, and keeps its connection for a follow-up.
    pub(super) fn handle_completed_dial(
        &mut self,
        dial: CompletedDial,
        machine: &mut Machine,
        now: Instant,
    ) {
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
        machine.handle_reply(exchange, answer, now);
        drop(reservation);

        if let Some(stream) = stream {
            self.open.insert(exchange, stream);
        }
    }

    /// Starts queued TCP requests until `time_limit` has passed, closes the connections of finished exchanges, and
    /// keeps one to the neighbour.
    pub(super) fn start_dials(&mut self, machine: &mut Machine, time_limit: Duration) {
        let began = now();
        self.has_backlog = false;
        while let Some(dial) = machine.poll_dial() {
            let open = self.open.remove(&dial.exchange);
            let request = transport::send_request(dial, open, self.source, self.quotas.clone());
            self.in_flight.spawn(request);

            if began.elapsed() > time_limit {
                self.has_backlog = true;
                break;
            }
        }

        self.open
            .retain(|exchange, _| machine.gossip().is_exchange_pending(*exchange));
        self.neighbour.follow(machine.gossip().neighbour());
    }
}
