//! Runs `maintenance run` on the hosts, and checks each turn against the true state of the model.

use std::time::Duration;

use chronik_core::turn::{Ask, HostTurn, Purpose, RestartFacts, RestartResponse, Until};
use chronik_rules::planner::Safeguard;

use super::{
    Deployment, ServerKind,
    faults::FaultKind,
    oracle::{EVIDENCE_DELAY, Property},
};
use crate::world::HostIndex;

pub(crate) const TURN_TIMEOUT: Duration = Duration::from_secs(200);
/// The time from `systemctl reboot` until the server stops.
const SHUTDOWN_DELAY: Duration = Duration::from_secs(8);
const OWNER: &str = "reboot";

/// A reboot, with the fault that stands for it.
#[derive(Clone, Copy)]
pub(super) struct Job {
    effect: FaultKind,
    lasts: Duration,
    granted_at: Option<Duration>,
    is_cancelled: bool,
}

impl Deployment {
    pub(crate) fn ask_to_reboot(&mut self, host: HostIndex, effect: FaultKind, lasts: Duration) {
        self.hosts[host].job = Some(Job {
            effect,
            lasts,
            granted_at: None,
            is_cancelled: false,
        });
    }

    /// Returns the hosts with a running agent that have yet to reboot.
    pub(crate) fn awaiting_reboot(&self) -> Vec<HostIndex> {
        (0..self.hosts.len())
            .filter(|host| self.hosts[*host].job.is_some() && self.has_agent(*host))
            .collect()
    }

    pub(crate) fn has_turn(&self, host: HostIndex) -> bool {
        self.hosts[host]
            .job
            .is_some_and(|job| job.granted_at.is_some())
    }

    pub(crate) fn is_draining(&self, host: HostIndex) -> bool {
        self.hosts[host].turn.is_draining(self.world.now)
    }

    /// Runs `maintenance release --node` on `host`.
    pub(crate) fn dismiss(&mut self, host: HostIndex, missing: HostIndex) {
        self.hosts[host].turn.dismiss(&format!("n{missing}"));
    }

    pub(super) fn restore_turn(&mut self, host: HostIndex) {
        let first_id = self.now.as_millis().try_into().unwrap();
        self.hosts[host].turn = HostTurn::new(
            first_id,
            self.hosts[host].turn.held(),
            false,
            self.world.now,
        );
    }

    pub(super) fn observe_turn(&mut self, host: HostIndex, is_server_up: bool) {
        let (me, now) = (self.world.machine(host).me().id, self.world.now);
        let ledger = &self
            .world
            .machine_mut(host)
            .unwrap()
            .membership_rpc()
            .replica()
            .state()
            .turns;
        self.hosts[host].turn.observe(me, ledger, is_server_up, now);
        let is_broken = self.hosts[host].launcher.history.is_broken(now);
        self.hosts[host]
            .turn
            .observe_outcome(me, is_server_up, is_broken);
    }

    pub(super) fn seems_needed(&mut self, host: HostIndex) -> bool {
        let machine = self.world.machine_mut(host).unwrap();
        let shared = machine.membership_rpc().replica().state().clone();
        shared.depends_on(machine.me().id, machine.membership())
            && self.setup.mutant != Some(Safeguard::TurnTolerance)
    }

    pub(super) fn run_job(&mut self, host: HostIndex) {
        let Some(job) = self.hosts[host]
            .job
            .filter(|it| !it.is_cancelled && self.has_agent(host))
        else {
            return;
        };
        let (me, is_server_needed) = (self.node_id(host), self.seems_needed(host));
        let shared = self
            .world
            .machine_mut(host)
            .unwrap()
            .membership_rpc()
            .replica()
            .state();
        let is_rollout_stopped = shared
            .failed_turn(me, self.hosts[host].turn.ledger())
            .is_some()
            && self.setup.mutant != Some(Safeguard::StoppedRollout);
        let facts = RestartFacts {
            is_rollout_stopped,
            is_server_needed,
            ..RestartFacts::default()
        };
        let ask = Ask {
            owner: OWNER.to_owned(),
            purpose: Purpose::Restart,
            timeout: TURN_TIMEOUT,
            until: Until::Exit,
        };
        if let RestartResponse::Cancelled(_) =
            self.hosts[host]
                .turn
                .request_restart(&ask, facts, self.world.now)
        {
            self.hosts[host].job = Some(Job {
                is_cancelled: true,
                ..job
            });
            return;
        }
        match job.granted_at {
            None if self.hosts[host].turn.is_granted(OWNER) => {
                self.note(format_args!("n{host} has the turn"));
                self.hosts[host].job = Some(Job {
                    granted_at: Some(self.now),
                    ..job
                });
                self.check_turn(host);
            }
            Some(at) if self.now >= at + SHUTDOWN_DELAY => {
                self.hosts[host].job = None;
                self.inject(job.effect, host, job.lasts);
            }
            None | Some(_) => {}
        }
    }

    /// Only a fault that is too recent to be known excuses a turn that costs the quorum.
    fn check_turn(&mut self, host: HostIndex) {
        let is_excused = self
            .faults
            .iter()
            .any(|it| self.now < it.at + EVIDENCE_DELAY);
        let voters = if is_excused {
            self.voters()
        } else {
            self.working_voters()
        };
        let remaining = voters.into_iter().filter(|it| !self.has_turn(*it)).count();
        let leads =
            self.raft.leader == Some(host) && self.setup.kind == ServerKind::Etcd && !is_excused;
        if leads || remaining <= self.voters().len() / 2 {
            self.violate(
                Property::SafeTurn,
                &format!("n{host} may stop beside {remaining} voters; leads: {leads}"),
            );
        }
    }
}
