//! Starts a new voter list once a majority of the old one can never return.
//!
//! 1. An inventory shows that those voters are gone, and that every host that exists has a live agent.
//! 2. In a roll call, each of these agents gives up all earlier lists.
//! 3. A second inventory shows that no host has appeared meanwhile, which could have inherited such a list.
//!
//! A host that is stopped or cut off is still in the inventory, so no side of a partition can do this alone.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    time::{Duration, Instant},
};

use rand::{Rng as _, rngs::StdRng};

use super::{
    consensus::{Consensus, Outgoing},
    inventory::{Inventory, InventoryRequest},
    notes::Obstacle,
    voter_hosts::VoterHosts,
    voter_list::Voters,
};
use crate::membership::Membership;

/// Bounds of the pause before an attempt, which is a tenth of the outage's duration. The cloud limits its requests.
const MIN_PAUSE: Duration = Duration::from_secs(2);
const MAX_PAUSE: Duration = Duration::from_secs(30);
/// Time allowed for the platform's two requests.
const INVENTORY_TIMEOUT: Duration = Duration::from_secs(30);
/// Time allowed for a round trip to every host, with a write to its disk.
const ROLL_CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Time after which the platform would have listed a new host, if that still existed. EC2 can be 30 s late.
pub(super) const LISTING_DELAY: Duration = Duration::from_secs(45);

/// The reason why an operator cannot start a new list on this agent.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RenewalRefused {
    #[error("this agent knows no cluster: see `chronik-agent status`")]
    NoCluster,
    #[error("a server lists the voters, so the agents cannot: see `chronik-agent status`")]
    ListedByServer,
    #[error("this agent cannot use its state: run the command on another host")]
    Untrusted,
    #[error("this agent has just started, and may not have met the voters: retry in ten seconds")]
    Starting,
    #[error(
        "the cloud still lists most voters as running, so this host may be the one that is cut off: \
         restore the network or their agents, or stop their instances or delete their pods, and retry"
    )]
    StillRunning,
    #[error(
        "the cloud has not answered since this agent started, so most voters may still run: see \
         `chronik-agent discovery`"
    )]
    NoListing,
    #[error(
        "{0} is at the address of a voter that had data, and its server has not reported: have it \
         report its data, or ask for its peers if it has none, and retry"
    )]
    UnreportedServer(String),
    #[error(
        "an incompatible agent has answered at {0}, and may still have a quorum: upgrade it as \
         `chronik-agent status` says; if it is gone, restart this agent and retry"
    )]
    IncompatiblePeer(SocketAddr),
    #[error("no live host of this cluster can take a seat: start one with --bootstrap-expect {0}")]
    NoHosts(usize),
}

/// The attempts of the agent that leads a renewal.
#[derive(Debug)]
pub(super) struct Renewal {
    began: Instant,
    stage: Stage,
    /// The end of the pause, or the time at which the attempt is given up.
    deadline: Instant,
    /// The instances in this attempt's first inventory.
    listed: BTreeSet<String>,
    /// What has ended the last attempt.
    pub(super) obstacle: Option<Obstacle>,
}

#[derive(Debug)]
enum Stage {
    Pause,
    FirstInventory(InventoryRequest),
    RollCall,
    SecondInventory(InventoryRequest),
}

/// What the leading agent knows.
#[derive(Debug)]
pub(super) struct RenewalView<'a> {
    pub(super) membership: &'a Membership,
    pub(super) hosts: &'a VoterHosts,
    pub(super) scope: &'a str,
    pub(super) new_voters: Voters,
}

impl Renewal {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            began: now,
            stage: Stage::Pause,
            deadline: now + MIN_PAUSE,
            listed: BTreeSet::new(),
            obstacle: None,
        }
    }

    pub(super) fn poll_timeout(&self) -> Instant {
        self.deadline
    }

    pub(super) fn request(&self) -> Option<&InventoryRequest> {
        match &self.stage {
            Stage::FirstInventory(request) | Stage::SecondInventory(request) => Some(request),
            Stage::Pause | Stage::RollCall => None,
        }
    }

    /// Requests an inventory if one is due, and gives up an attempt that has timed out.
    pub(super) fn update(
        &mut self,
        consensus: &Consensus,
        hosts: &VoterHosts,
        rng: &mut StdRng,
        now: Instant,
    ) {
        if matches!(self.stage, Stage::RollCall) && consensus.is_roll_call_complete() {
            self.stage = Stage::SecondInventory(InventoryRequest {
                number: rng.next_u64(),
                instances: Vec::new(),
            });
            self.deadline = now + INVENTORY_TIMEOUT;
        }
        if now < self.deadline {
            return;
        }

        match self.stage {
            Stage::Pause => {
                self.stage = Stage::FirstInventory(InventoryRequest {
                    number: rng.next_u64(),
                    instances: hosts.instances(),
                });
                self.deadline = now + INVENTORY_TIMEOUT;
            }
            Stage::RollCall => self.give_up(Obstacle::NoConsent, now),
            Stage::FirstInventory(_) | Stage::SecondInventory(_) => {
                self.give_up(Obstacle::NoInventory, now);
            }
        }
    }

    /// Takes the next step with the answer to [`Self::request`], and returns the messages to send.
    pub(super) fn handle_inventory(
        &mut self,
        inventory: &Inventory,
        consensus: &mut Consensus,
        view: RenewalView<'_>,
        now: Instant,
    ) -> Outgoing {
        let result = match self.stage {
            Stage::FirstInventory(_) => self.call_roll(inventory, consensus, &view, now),
            Stage::SecondInventory(_) => self.finish(inventory, consensus, view),
            Stage::Pause | Stage::RollCall => return Vec::new(),
        };
        result.unwrap_or_else(|obstacle| {
            self.give_up(obstacle, now);
            Vec::new()
        })
    }

    fn call_roll(
        &mut self,
        inventory: &Inventory,
        consensus: &mut Consensus,
        view: &RenewalView<'_>,
        now: Instant,
    ) -> Result<Outgoing, Obstacle> {
        let electorate = inventory.electorate(&consensus.list().voters, view.membership)?;
        let mut gone = inventory.gone_voters(view.hosts, view.scope, view.membership);

        // Such a voter has named no instance. Every listed host has answered, so none of them can be its host.
        if now >= self.began + LISTING_DELAY {
            let unnamed = view.hosts.not_yet_listed();
            gone.extend(unnamed.filter(|voter| !electorate.contains(voter)));
        }

        let messages = consensus
            .close(&gone, electorate, inventory.number)
            .ok_or(Obstacle::VotersMayReturn)?;

        self.listed = inventory.hosts.keys().cloned().collect();
        self.stage = Stage::RollCall;
        self.deadline = now + ROLL_CALL_TIMEOUT;
        Ok(messages)
    }

    fn finish(
        &self,
        inventory: &Inventory,
        consensus: &mut Consensus,
        view: RenewalView<'_>,
    ) -> Result<Outgoing, Obstacle> {
        // A new host may have the address of an agent that has answered.
        if inventory
            .hosts
            .keys()
            .any(|host| !self.listed.contains(host))
        {
            return Err(Obstacle::HostsChanged);
        }

        let electorate = inventory.electorate(&consensus.list().voters, view.membership)?;
        consensus
            .renew(&electorate, view.new_voters)
            .ok_or(Obstacle::HostsChanged)
    }

    /// Ends this attempt, and schedules the next.
    pub(super) fn give_up(&mut self, obstacle: Obstacle, now: Instant) {
        if self.obstacle.as_ref() != Some(&obstacle) {
            tracing::info!("cannot start a new list of voters yet: {obstacle}");
        }
        self.obstacle = Some(obstacle);

        let outage = now - self.began;
        self.stage = Stage::Pause;
        self.deadline = now + (outage / 10).clamp(MIN_PAUSE, MAX_PAUSE);
    }
}
