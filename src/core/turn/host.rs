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
    /// This host's open request, whether it waits or has been granted.
    claim: Option<Claim>,
    last_id: u64,
    /// The id of the last request whose owner has reported that its command failed.
    failed_command: Option<u64>,
    /// The id of the last request in whose turn the server has failed.
    failed: Option<u64>,
    drain_time: Option<Duration>,
    /// When the last turn that this host's seat has granted becomes overdue.
    seat_turn_due_at: Option<Instant>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Claim {
    ask: Ask,
    id: u64,
    stage: Stage,
    /// The start of the stage.
    since: Instant,
    renewed_at: Instant,
    /// True while a grant by the seats waits for the other copies to pass their checks after the drain.
    awaits_recheck: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Stage {
    Waiting {
        offered_at: Option<Instant>,
    },
    /// Granted, but the owner has not been told.
    Draining,
    /// Granted, and the owner may stop the server.
    Running(Restarted),
    /// Released, but the server may be about to stop.
    Lingering,
}

/// What has been restarted since the turn was granted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Restarted {
    Nothing,
    Server,
    Agent,
}

impl HostTurn {
    /// Returns the state at an agent's start. `held` is the stored result of [`Self::held`], whose turn continues.
    /// Request ids count up from `first_id`, which must not be close to that of an earlier start.
    pub fn new(
        first_id: u64,
        held: Option<(u64, Ask)>,
        is_reboot_pending: bool,
        now: Instant,
    ) -> Self {
        // A turn that was taken for a reboot is released, unless that reboot has yet to happen.
        let held = held.filter(|(_, ask)| ask.until != Until::Reboot || is_reboot_pending);
        let claim =
            held.map(|(id, ask)| Claim::new(ask, id, Stage::Running(Restarted::Agent), now));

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

    /// Asks for the turn, or renews the request. A renewal after the drain time completes the grant. Another owner's
    /// open request is left in place, unless `ask` is more urgent and that request has no offer yet.
    ///
    /// If the quorum now depends on this server (`is_server_needed`), a grant that its owner has not been told of is
    /// given back, and `ask` becomes a new request.
    pub fn request(&mut self, ask: Ask, is_server_needed: bool, now: Instant) {
        self.expire(now);

        if let Some(claim) = &self.claim {
            let must_give_back = is_server_needed && claim.stage == Stage::Draining;

            // A more urgent request displaces one that has no offer yet. A restart can wait for long, as in a stopped
            // rollout, while the database fills.
            let has_no_offer = claim.stage == Stage::Waiting { offered_at: None };
            let is_displaced =
                has_no_offer && claim.ask.owner != ask.owner && ask.purpose > claim.ask.purpose;

            if must_give_back || is_displaced {
                self.claim = None;
            }
        }

        let is_drained = self.drained_at().is_some_and(|at| at <= now);
        let Some(claim) = &mut self.claim else {
            // A new request gets a new id, so that the grant of an earlier one does not apply to it.
            self.last_id = self.last_id.wrapping_add(1);
            let stage = Stage::Waiting { offered_at: None };
            self.claim = Some(Claim::new(ask, self.last_id, stage, now));
            return;
        };
        if claim.ask.owner != ask.owner {
            return;
        }

        claim.ask.until = ask.until;
        claim.renewed_at = now;

        if is_drained && !claim.awaits_recheck {
            claim.enter(Stage::Running(Restarted::Nothing), now);
        }
    }

    /// Returns the end of the drain time, from the grant until the owner has been told of it.
    pub fn drained_at(&self) -> Option<Instant> {
        let claim = self.claim.as_ref()?;
        let drain_time = self.drain_time.unwrap_or(DEFAULT_DRAIN_TIME);
        (claim.stage == Stage::Draining).then(|| claim.since + drain_time)
    }

    pub fn is_granted(&self, owner: &str) -> bool {
        self.claim.as_ref().is_some_and(|claim| {
            claim.ask.owner == owner && matches!(claim.stage, Stage::Running(_))
        })
    }

    /// Records that the command of `owner` has failed.
    pub fn fail(&mut self, owner: &str) {
        if self.is_granted(owner) {
            self.failed_command = self.claim.as_ref().map(|claim| claim.id);
        }
    }

    /// Gives up the turn or the request of `owner`, if it has one.
    pub fn release(&mut self, owner: &str, now: Instant) {
        let Some(claim) = &mut self.claim else {
            return;
        };
        if claim.ask.owner != owner {
            return;
        }

        // A command may have ordered a restart that has yet to stop the server, so its turn lingers until the server
        // stops or `STOP_GRACE` has passed. Releasing it again does not shorten that.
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
        let turn = self.ledger.turn.clone().filter(is_kept);
        let mut unfinished = self.ledger.unfinished.clone();
        unfinished.retain(is_kept);

        self.ledger = self.ledger.next(turn, unfinished);
    }

    /// Merges the latest ledger, and advances this host's request: a waiting one notes its offer and then its grant,
    /// and a granted restart notes that the server has stopped. An expired request is dropped first. `is_server_up` is
    /// true if the server has answered its poll.
    pub fn observe(&mut self, me: NodeId, ledger: &Ledger, is_server_up: bool, now: Instant) {
        self.ledger.merge(ledger);
        self.expire(now);
        let Some(claim) = &mut self.claim else { return };

        match claim.stage {
            Stage::Waiting { offered_at } => {
                let turn = self.ledger.turn.as_ref();
                let Some(own_turn) =
                    turn.filter(|turn| turn.node == me && turn.request.id == claim.id)
                else {
                    // The ledger has no offer for this request, so any earlier one has been withdrawn.
                    claim.stage = Stage::Waiting { offered_at: None };
                    return;
                };

                // The planner first offers the turn, and grants it once enough other voters have confirmed the offer. A
                // grant counts only if this host first saw its offer less than `GRANT_WINDOW` ago, so that those
                // confirmations are recent. Otherwise, the request is dropped, and the owner's next renewal makes a new
                // one.
                if !own_turn.is_granted {
                    let offered_at = Some(offered_at.unwrap_or(now));
                    claim.stage = Stage::Waiting { offered_at };
                } else if offered_at.is_some_and(|at| now < at + GRANT_WINDOW) {
                    claim.enter(Stage::Draining, now);
                } else {
                    self.claim = None;
                }
            }
            Stage::Running(Restarted::Nothing)
                if !is_server_up && claim.ask.purpose == Purpose::Restart =>
            {
                // The stop has happened, so clients need no longer avoid the server, and a release need not linger.
                claim.stage = Stage::Running(Restarted::Server);
            }
            // The stop for which the released turn was kept has happened.
            Stage::Lingering if !is_server_up => self.claim = None,
            Stage::Draining | Stage::Running(_) | Stage::Lingering => {}
        }
    }

    /// Takes the place of a planner, on a host without a driver. `may_go` is true once the voters have marked its seat,
    /// and the other copies have passed their checks since any [`Self::drained_at`].
    ///
    /// The turn lasts until it is released and the server is up.
    pub fn observe_seat(
        &mut self,
        me: NodeId,
        name: &str,
        may_go: bool,
        is_server_up: bool,
        now: Instant,
    ) {
        self.expire(now);
        if let Some(claim) = &mut self.claim {
            claim.awaits_recheck = claim.is_waiting() || !may_go;
            if claim.is_waiting() && may_go {
                claim.enter(Stage::Draining, now);
            }
        }

        let ledger = match self.claim.as_ref().filter(|claim| !claim.is_waiting()) {
            Some(claim) => {
                self.seat_turn_due_at = claim.since.checked_add(claim.ask.timeout);
                let turn = Turn {
                    node: me,
                    name: name.to_owned(),
                    request: claim.request(),
                    is_granted: true,
                    was_member: true,
                };
                self.ledger.next(Some(turn), Vec::new())
            }
            None if is_server_up => self.ledger.next(None, Vec::new()),
            None if self.seat_turn_due_at.is_some_and(|at| at <= now) => self
                .ledger
                .next(None, self.ledger.turns().cloned().collect()),
            None => self.ledger.clone(),
        };
        self.observe(me, &ledger, is_server_up, now);
    }

    /// Returns true from a request until the end of its turn, on a host without a driver.
    pub fn needs_seat_marked(&self) -> bool {
        self.claim.is_some() || self.ledger.turns().next().is_some()
    }

    /// Marks this host's turn as failed until it ends, if the server is broken, or is down after a failed command.
    pub fn observe_outcome(&mut self, me: NodeId, is_server_up: bool, is_broken: bool) {
        let own_restart = self.ledger.turn.as_ref().filter(|turn| {
            let is_own_grant = turn.node == me && turn.is_granted;
            is_own_grant && turn.was_member && turn.request.purpose == Purpose::Restart
        });
        let id = own_restart.map(|turn| turn.request.id);

        // Outside such a turn, `id` is `None`, and so the mark can only be cleared.
        let is_down_after_failed_command = !is_server_up && id == self.failed_command;
        if is_broken || is_down_after_failed_command {
            self.failed = id;
        }
    }

    /// Returns what this host tells the others: its ledger, the id of its last failed turn, and its request. That is
    /// either waiting, with its age in seconds, or active, from the grant until the claim ends, even if the server is
    /// stopped.
    pub fn report(&self, now: Instant) -> Report {
        let mut report = Report {
            ledger: self.ledger.clone(),
            waiting: None,
            active: None,
            failed: self.failed,
        };

        if let Some(claim) = &self.claim {
            if claim.is_waiting() {
                let age = now.saturating_duration_since(claim.since);
                report.waiting = Some((claim.request(), age.as_secs()));
            } else {
                report.active = Some(claim.request());
            }
        }
        report
    }

    /// Returns the state of an operator's open request, or `None` if there is no request or it is for a
    /// defragmentation.
    pub fn request_state(&self) -> Option<State> {
        let claim = self.claim.as_ref()?;
        if claim.ask.purpose != Purpose::Restart {
            return None;
        }

        let state = match claim.stage {
            // While clients drain, the owner has not been told of the grant, and must not stop the server yet.
            Stage::Waiting { .. } | Stage::Draining => State::Waiting,
            Stage::Running(_) => State::Granted,
            Stage::Lingering => State::Recovering,
        };
        Some(state)
    }

    /// Returns the state of this host's turn for a restart. If the ledger still has a granted turn that this host has
    /// released, that is `Recovering` while the host is the ledger's holder, and `Overdue` afterwards. Otherwise, it is
    /// the state of the open request, or `Idle`.
    pub fn state(&self, me: NodeId) -> State {
        let open_request = self.claim.as_ref().map(|claim| claim.id);
        let has_released_turn = self.ledger.turns().any(|turn| {
            let is_own_restart =
                turn.node == me && turn.is_granted && turn.request.purpose == Purpose::Restart;
            is_own_restart && Some(turn.request.id) != open_request
        });

        if !has_released_turn {
            self.request_state().unwrap_or(State::Idle)
        } else if self.ledger.holder() == Some(me) {
            State::Recovering
        } else {
            State::Overdue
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
            .filter(|claim| claim.ask.purpose == Purpose::Restart && !claim.is_waiting())?;
        Some((claim.id, claim.ask.clone()))
    }

    /// Returns true if clients should avoid the server, because it is about to go out of service.
    pub fn is_draining(&self, now: Instant) -> bool {
        let Some(claim) = &self.claim else {
            return false;
        };

        let is_stop_ahead = matches!(
            claim.stage,
            Stage::Draining | Stage::Running(Restarted::Nothing) | Stage::Lingering
        );
        is_stop_ahead && now < claim.since + claim.ask.timeout
    }

    fn expire(&mut self, now: Instant) {
        if self
            .claim
            .as_ref()
            .is_some_and(|claim| claim.has_expired(now))
        {
            self.claim = None;
        }
    }
}

impl Claim {
    fn new(ask: Ask, id: u64, stage: Stage, now: Instant) -> Self {
        Self {
            ask,
            id,
            stage,
            since: now,
            renewed_at: now,
            awaits_recheck: false,
        }
    }

    fn enter(&mut self, stage: Stage, now: Instant) {
        self.stage = stage;
        self.since = now;
    }

    /// Returns true if the owner has stopped renewing a claim that ends with it, or a released one has lingered enough.
    fn has_expired(&self, now: Instant) -> bool {
        let is_abandoned = now >= self.renewed_at + LEASE;
        match self.stage {
            Stage::Waiting { .. } | Stage::Draining => is_abandoned,
            // An owner that was killed may have left its command running. Its turn therefore expires only once the
            // timeout has passed or the agent has restarted, as in a reboot.
            Stage::Running(restarted) => {
                let is_over = restarted == Restarted::Agent || now >= self.since + self.ask.timeout;
                self.ask.until == Until::Exit && is_abandoned && is_over
            }
            Stage::Lingering => now >= self.since + STOP_GRACE,
        }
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
