//! Decides how a client's request to restart its host is answered.

use std::time::Instant;

use super::{
    host::{Ask, HostTurn, State},
    ledger::Purpose,
};

/// What the agent knows when the request arrives.
#[derive(Debug, Clone, Copy, Default)]
pub struct RestartFacts {
    /// True if another host's turn has failed or is overdue.
    pub is_rollout_stopped: bool,
    /// True if the server may hold the only copy of some data, and the client has not accepted that.
    pub risks_data: bool,
    /// True if the quorum depends on the local server.
    pub is_server_needed: bool,
    pub is_server_down: bool,
    /// True if the agent has no verdict on the cluster to go by.
    pub lacks_verdict: bool,
    /// True if the planner has found that this host cannot get a turn by waiting.
    pub is_refused: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestartResponse {
    /// The request waits or has been granted.
    Open,
    /// Another client has asked for this host's turn first.
    OtherOwner,
    /// The client must wait. The host keeps the turn, because it may already be acting on the first answer.
    Suspended,
    Cancelled(RestartRefusal),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestartRefusal {
    RolloutStopped,
    RisksData,
    ByPlanner,
}

impl HostTurn {
    /// Makes or renews a client's request for a turn to restart this host, and returns how to answer the client. A
    /// refusal also withdraws the request.
    pub fn request_restart(
        &mut self,
        ask: &Ask,
        facts: RestartFacts,
        now: Instant,
    ) -> RestartResponse {
        // A client that has been granted the turn may already be acting on it, so only other requests are refused.
        let was_granted = self.is_granted(&ask.owner);
        if !was_granted && facts.is_rollout_stopped {
            return self.cancel(ask, RestartRefusal::RolloutStopped, now);
        }
        if !was_granted && facts.risks_data {
            return self.cancel(ask, RestartRefusal::RisksData, now);
        }

        // A host has one request at a time, and a restart is the least urgent kind. So `request` leaves another owner's
        // in place, unless it has expired or is a grant that must be given back before that owner is told of it.
        self.request(ask.clone(), facts.is_server_needed, now);
        if self.ask().is_some_and(|open| open.owner != ask.owner) {
            return RestartResponse::OtherOwner;
        }

        // A client that asks again for its turn must wait if stopping the running server could now cost the quorum, or if
        // no verdict shows that it would not. After a restart of the agent, it may never have been told of the grant.
        let may_cost_quorum =
            !facts.is_server_down && (facts.lacks_verdict || facts.is_server_needed);
        if was_granted && may_cost_quorum {
            return RestartResponse::Suspended;
        }

        // The planner's refusal cancels only a request that the client has not been granted.
        let is_waiting = self
            .request_state()
            .is_none_or(|state| state == State::Waiting);
        if facts.is_refused && is_waiting {
            return self.cancel(ask, RestartRefusal::ByPlanner, now);
        }
        RestartResponse::Open
    }

    /// Releases the turn of `owner`, or else that of any client. The agent's own work is not affected.
    pub fn release_restart(&mut self, owner: Option<&str>, now: Instant) {
        if let Some(ask) = self
            .ask()
            .filter(|ask| ask.purpose == Purpose::Restart)
            .cloned()
        {
            self.release(owner.unwrap_or(&ask.owner), now);
        }
    }

    fn cancel(&mut self, ask: &Ask, refusal: RestartRefusal, now: Instant) -> RestartResponse {
        self.release_restart(Some(&ask.owner), now);
        RestartResponse::Cancelled(refusal)
    }
}
