//! One host's side of the maintenance turns: its request, and how long it keeps a granted turn.

use std::time::{Duration, Instant};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::ledger::{Ledger, Purpose, Report, Request, Turn};
use crate::node::NodeId;

/// Time without a repetition after which a request's owner counts as gone.
const LEASE: Duration = Duration::from_secs(10);
/// Time from the offer within which its grant must arrive. The evidence for a later one is too old.
const GRANT_WINDOW: Duration = Duration::from_secs(25);
/// Time that clients and load balancers get to move to the other servers.
pub const DEFAULT_DRAIN_TIME: Duration = Duration::from_secs(3);
/// Time for which a command's turn is kept if its server has not stopped, as after `systemctl restart --no-block`.
const STOP_GRACE: Duration = Duration::from_secs(15);

/// A local client's request for a turn.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Ask {
    pub owner: String,
    pub purpose: Purpose,
    /// The time for which repair is held off.
    pub timeout: Duration,
    pub until: Until,
}

/// What releases a turn, apart from a request to do so.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Until {
    /// Nothing.
    #[default]
    Released,
    /// The owner no longer repeats its request, and the agent has restarted or the timeout has expired.
    Exit,
    /// The agent's next start.
    Reboot,
}

/// The progress of a host's turn.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "TurnState")]
pub enum State {
    /// The host has no turn, and wants none.
    Idle,
    /// The server must stay in service.
    Waiting,
    /// The server may be stopped.
    Granted,
    /// The turn is released, and ends when the server is current.
    Recovering,
    /// The turn is released, but the server was not current in time.
    Overdue,
}

/// Call [`Self::observe`] after every poll of the server, and store [`Self::held`] whenever it changes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct HostTurn {
    ledger: Ledger,
    claim: Option<Claim>,
    last_id: u64,
    /// The last requests whose command, and whose server, have failed.
    failed_command: Option<u64>,
    failed: Option<u64>,
    drain_time: Option<Duration>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Claim {
    ask: Ask,
    id: u64,
    stage: Stage,
    /// The start of the stage.
    since: Instant,
    renewed_at: Instant,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Stage {
    Waiting {
        offered_at: Option<Instant>,
    },
    /// Granted, but the owner has not been told.
    Draining,
    Running(Restarted),
    /// Released, but the server may be about to stop.
    Lingering,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Restarted {
    Nothing,
    Server,
    Agent,
}

impl HostTurn {
    /// Returns the state at an agent's start. `first_id` must not be close to that of an earlier start.
    pub fn new(
        first_id: u64,
        held: Option<(u64, Ask)>,
        is_reboot_pending: bool,
        now: Instant,
    ) -> Self {
        let held = held.filter(|(_, ask)| ask.until != Until::Reboot || is_reboot_pending);
        let stage = Stage::Running(Restarted::Agent);
        let claim = held.map(|(id, ask)| Claim {
            ask,
            id,
            stage,
            since: now,
            renewed_at: now,
        });
        Self {
            claim,
            last_id: first_id,
            ..Self::default()
        }
    }

    #[must_use]
    pub fn with_drain_time(self, time: Duration) -> Self {
        Self {
            drain_time: Some(time),
            ..self
        }
    }

    /// Asks for the turn, or renews the request. It has no effect while another owner's request is open.
    ///
    /// If the quorum now depends on this server, a grant that the owner has not been told of is given back.
    pub fn request(&mut self, ask: Ask, is_server_needed: bool, now: Instant) {
        self.expire(now);
        self.claim
            .take_if(|claim| is_server_needed && claim.stage == Stage::Draining);
        match &mut self.claim {
            None => {
                self.last_id = self.last_id.wrapping_add(1);
                let stage = Stage::Waiting { offered_at: None };
                self.claim = Some(Claim {
                    ask,
                    id: self.last_id,
                    stage,
                    since: now,
                    renewed_at: now,
                });
            }
            Some(claim) if claim.ask.owner == ask.owner => {
                (claim.ask.until, claim.renewed_at) = (ask.until, now);
                if claim.stage == Stage::Draining
                    && now >= claim.since + self.drain_time.unwrap_or(DEFAULT_DRAIN_TIME)
                {
                    claim.enter(Stage::Running(Restarted::Nothing), now);
                }
            }
            // A restart can wait for long, as in a stopped rollout, while the database fills.
            Some(claim)
                if claim.stage == (Stage::Waiting { offered_at: None })
                    && ask.purpose > claim.ask.purpose =>
            {
                self.claim = None;
                self.request(ask, is_server_needed, now);
            }
            Some(_) => {}
        }
    }

    pub fn is_granted(&self, owner: &str) -> bool {
        self.claim
            .as_ref()
            .is_some_and(|it| it.ask.owner == owner && matches!(it.stage, Stage::Running(_)))
    }

    /// Records that the command of `owner` has failed.
    pub fn fail(&mut self, owner: &str) {
        if self.is_granted(owner) {
            self.failed_command = self.claim.as_ref().map(|claim| claim.id);
        }
    }

    /// Gives up the turn or the request of `owner`, if it has one.
    pub fn release(&mut self, owner: &str, now: Instant) {
        let Some(claim) = self.claim.as_mut().filter(|it| it.ask.owner == owner) else {
            return;
        };
        let is_command = claim.ask.purpose == Purpose::Restart && claim.ask.until == Until::Exit;
        match claim.stage {
            Stage::Running(Restarted::Nothing) if is_command => claim.enter(Stage::Lingering, now),
            Stage::Lingering => {}
            Stage::Waiting { .. } | Stage::Draining | Stage::Running(_) => self.claim = None,
        }
    }

    /// Stops waiting for the host `name`. A host that still uses its turn gets it back from the planner.
    pub fn dismiss(&mut self, name: &str) {
        let is_kept = |turn: &Turn| turn.name != name;
        let Ledger {
            turn, unfinished, ..
        } = self.ledger.clone();
        self.ledger = self.ledger.next(
            turn.filter(is_kept),
            unfinished.into_iter().filter(is_kept).collect(),
        );
    }

    /// Takes the latest ledger, and whether the server has answered its poll.
    pub fn observe(&mut self, me: NodeId, ledger: &Ledger, is_server_up: bool, now: Instant) {
        self.ledger.merge(ledger);
        self.expire(now);
        let Some(claim) = &mut self.claim else { return };
        let own = self
            .ledger
            .turn
            .as_ref()
            .filter(|it| it.node == me && it.request.id == claim.id);
        match (claim.stage, own.map(|turn| turn.is_granted)) {
            (
                Stage::Waiting {
                    offered_at: Some(at),
                },
                Some(true),
            ) if now < at + GRANT_WINDOW => {
                claim.enter(Stage::Draining, now);
            }
            (Stage::Waiting { .. }, Some(true)) => self.claim = None,
            (Stage::Waiting { offered_at }, offer) => {
                claim.stage = Stage::Waiting {
                    offered_at: offer.map(|_| offered_at.unwrap_or(now)),
                };
            }
            (Stage::Running(Restarted::Nothing), _)
                if !is_server_up && claim.ask.purpose == Purpose::Restart =>
            {
                claim.stage = Stage::Running(Restarted::Server);
            }
            (Stage::Lingering, _) if !is_server_up => self.claim = None,
            (Stage::Draining | Stage::Running(_) | Stage::Lingering, _) => {}
        }
    }

    /// Marks this host's turn as failed until it ends, if the server is broken, or is down after a failed command.
    pub fn observe_outcome(&mut self, me: NodeId, is_server_up: bool, is_broken: bool) {
        let own = self
            .ledger
            .turn
            .as_ref()
            .filter(|it| it.node == me && it.is_granted && it.was_member);
        let id = own
            .filter(|it| it.request.purpose == Purpose::Restart)
            .map(|it| it.request.id);
        if is_broken || !is_server_up && id == self.failed_command {
            self.failed = id;
        }
    }

    pub fn report(&self, now: Instant) -> Report {
        let claim = |is_waiting| {
            self.claim
                .as_ref()
                .filter(|it| it.is_waiting() == is_waiting)
        };
        Report {
            ledger: self.ledger.clone(),
            waiting: claim(true).map(|it| {
                (
                    it.request(),
                    now.saturating_duration_since(it.since).as_secs(),
                )
            }),
            failed: self.failed,
            active: claim(false).map(Claim::request),
        }
    }

    /// Returns the state of an operator's open request.
    pub fn request_state(&self) -> Option<State> {
        Some(
            match self
                .claim
                .as_ref()
                .filter(|it| it.ask.purpose == Purpose::Restart)?
                .stage
            {
                Stage::Waiting { .. } | Stage::Draining => State::Waiting,
                Stage::Running(_) => State::Granted,
                Stage::Lingering => State::Recovering,
            },
        )
    }

    /// Returns the state of a released turn that has not ended, or else that of the open request.
    pub fn state(&self, me: NodeId) -> State {
        let is_released = |Turn {
                               node,
                               request,
                               is_granted,
                               ..
                           }: &Turn| {
            let is_open = self.claim.as_ref().is_some_and(|it| it.id == request.id);
            *node == me && *is_granted && request.purpose == Purpose::Restart && !is_open
        };
        match self.ledger.turns().any(is_released) {
            true if self.ledger.holder() == Some(me) => State::Recovering,
            true => State::Overdue,
            false => self.request_state().unwrap_or(State::Idle),
        }
    }

    /// Returns the open request, whether or not it has been granted.
    pub fn ask(&self) -> Option<&Ask> {
        self.claim.as_ref().map(|claim| &claim.ask)
    }

    pub fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// Returns the request that must outlast a restart of the agent, with its id.
    pub fn held(&self) -> Option<(u64, Ask)> {
        let claim = self
            .claim
            .as_ref()
            .filter(|it| it.ask.purpose == Purpose::Restart && !it.is_waiting())?;
        Some((claim.id, claim.ask.clone()))
    }

    /// Returns true if clients should avoid the server, because it is about to go out of service.
    pub fn is_draining(&self, now: Instant) -> bool {
        self.claim.as_ref().is_some_and(|it| {
            matches!(
                it.stage,
                Stage::Draining | Stage::Running(Restarted::Nothing) | Stage::Lingering
            ) && now < it.since + it.ask.timeout
        })
    }

    fn expire(&mut self, now: Instant) {
        self.claim.take_if(|claim| {
            let is_abandoned = now >= claim.renewed_at + LEASE;
            match claim.stage {
                Stage::Waiting { .. } | Stage::Draining => is_abandoned,
                // The action can outlive an owner that was killed, unless a reboot killed it.
                Stage::Running(restarted) => {
                    let is_over =
                        restarted == Restarted::Agent || now >= claim.since + claim.ask.timeout;
                    claim.ask.until == Until::Exit && is_abandoned && is_over
                }
                Stage::Lingering => now >= claim.since + STOP_GRACE,
            }
        });
    }
}

impl Claim {
    fn enter(&mut self, stage: Stage, now: Instant) {
        (self.stage, self.since) = (stage, now);
    }

    fn is_waiting(&self) -> bool {
        matches!(self.stage, Stage::Waiting { .. })
    }

    fn request(&self) -> Request {
        Request {
            id: self.id,
            purpose: self.ask.purpose,
            timeout_s: self.ask.timeout.as_secs(),
        }
    }
}
