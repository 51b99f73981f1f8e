//! Describes the list of voters for the status and the API.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use super::{
    copies::{Copies, Holder, Incomplete, MustStay, PlannedStop},
    data_problem::DataProblem,
    evidence::Departure,
    identity::RefusalKind,
    notes::{Notes, Obstacle},
    peers::Peer,
    recheck::{Rechecked, has_answered},
    voter_hosts::VoterHosts,
};
use crate::{bootstrap::Cluster, membership::Membership, node::NodeId};

/// What is known about the voters' data, and about changes to their list.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ListState {
    /// The evidence that missing voters are gone.
    pub gone: BTreeMap<NodeId, Departure>,
    /// The number of voters that the agents aim for.
    pub target_size: usize,
    /// True if the list was restarted after the loss of a majority.
    pub is_restarted: bool,
    /// A number that changes with each restart of the list.
    pub generation: u64,
    /// When this agent saw the list restart, if it did since its own start.
    pub restarted_at: Option<Instant>,
    /// True if most agents on the list are down, even if new agents run beside their servers.
    pub lacks_majority: bool,
    /// This agent's `--replace-failed`; `None` for `never`.
    pub replace_after: Option<Duration>,
    /// The names of the voters that refuse to replace a missing one, because of `--replace-failed never`.
    pub refused_by: Vec<String>,
    /// What blocks a new list.
    pub obstacle: Option<Obstacle>,
    /// True if a server has reported data, which rules out a new list.
    pub has_had_server: bool,
    /// Set if servers wait for their cluster, or if a seat lacks its data.
    pub data_problem: Option<DataProblem>,
    /// The names of the hosts whose servers have presented data that may not start there.
    pub refused_data: Vec<(String, RefusalKind)>,
    /// The names of the members that count a restarted list, which this agent cannot verify.
    pub rivals: Vec<String>,
    /// The voters whose seats are full.
    pub full: BTreeSet<NodeId>,
    /// Those of them that may have the last copy, because no other live voter has one.
    pub last_copies: BTreeSet<NodeId>,
    /// The seats in order; empty while the address of one is unknown.
    pub peers: Vec<Peer>,
    /// The copies of the data in those seats.
    pub copies: Copies,
    /// The checked copies that have passed again at this agent's request.
    pub rechecked: Rechecked,
    /// How this host wants to go, if it does, and whether it may.
    pub planned_stop: Option<(PlannedStop, Result<(), MustStay>)>,
    /// The hosts for whose data a vacant seat is reserved.
    pub awaited_heirs: Vec<NodeId>,
}

impl ListState {
    /// Checks that this host has asked to go in at least this way, and may do so now.
    ///
    /// # Errors
    /// Fails with the reason for it to stay.
    pub fn check_stop(&self, wanted: PlannedStop) -> Result<(), MustStay> {
        match &self.planned_stop {
            Some((planned_stop, result)) if *planned_stop >= wanted => result.clone(),
            Some(_) | None => Err(MustStay::Agreeing),
        }
    }

    /// Checks that this host may take a turn. Once that has a drain, the other copies must pass again after its end.
    ///
    /// # Errors
    /// Fails with the reason for it to stay.
    pub fn check_turn(&self, drained_at: Option<Instant>) -> Result<(), MustStay> {
        self.check_stop(PlannedStop::Temporary)?;

        let holders = Vec::from_iter(self.copies.checked().cloned());
        drained_at.map_or(Ok(()), |since| self.check_again(&holders, since))
    }

    /// Checks that these `holders`, which had checked copies at `since`, have all passed checks that began later.
    ///
    /// # Errors
    /// Fails with one that no longer has such a copy, or else with one whose answer is missing.
    pub fn check_again(&self, holders: &[Holder], since: Instant) -> Result<(), MustStay> {
        let is_checked = |id| self.copies.checked().any(|holder| holder.id == id);
        if let Some(failed) = holders.iter().find(|holder| !is_checked(holder.id)) {
            let fault = self.copies.holder(failed.id).and_then(Holder::fault);
            let gap = fault.unwrap_or_else(|| Incomplete::Failing(failed.name.clone()));
            return Err(MustStay::CopyNeeded(gap));
        }

        let is_awaited = |holder: &&Holder| !has_answered(&self.rechecked, holder.id, since);
        match holders.iter().find(is_awaited) {
            Some(holder) => Err(MustStay::Rechecking(holder.name.clone())),
            None => Ok(()),
        }
    }

    /// Adds what the live members announce about the missing voters of `cluster`.
    pub(crate) fn add_announcements(
        &mut self,
        cluster: &Cluster,
        hosts: &VoterHosts,
        membership: &Membership,
    ) {
        let mut missing = Vec::new();
        for id in cluster.voters.iter().filter_map(|voter| voter.id) {
            let member = membership.members.get(&id);
            if member.is_some_and(|member| member.status.is_active()) {
                continue;
            }
            missing.push(id);

            let host = hosts.last_host(id, membership);
            if let Some(departure) = Departure::in_gossip(id, host.as_ref(), membership) {
                self.gone.insert(id, departure);
            }
        }
        if missing.is_empty() {
            return;
        }

        for member in membership.active_servers() {
            let notes = Notes::of(member);
            self.obstacle = self.obstacle.take().or(notes.obstacle);
            if !cluster.has_voter(member.id) {
                continue;
            }

            if notes.keeps_voters {
                self.refused_by.push(member.name.to_string());
            }
            for (id, departure) in notes.gone {
                if missing.contains(&id) {
                    self.gone.entry(id).or_insert(departure);
                }
            }
        }
    }
}
