//! Decides when a new list may take the place of one without a live majority, if no inventory proves that loss.
//!
//! An operator may ask for that, and the agents do it themselves if only their state was lost. Every check reads stored
//! facts or the providers' present answer, so that a restart of the agents changes no result.

use super::{
    departures::{listed_power, may_be_in_cloud},
    notes::Notes,
    renewal::RenewalRefused,
    seating::Seating,
    voter_list::Voters,
};
use crate::{discovery::Power, membership::Member, node::NodeId};

/// The number of ordinals that an operator's new list skips. The lost majority may have given them to hosts of which the
/// survivors have never heard.
pub(super) const UNSEEN_ORDINALS: u32 = 1_000;

impl Seating<'_> {
    /// Checks that nothing contradicts an operator's word that the voters which are down or `silent` are gone.
    pub(super) fn check_restart(&self, silent: &Voters) -> Result<(), RenewalRefused> {
        if let Some(addr) = self.view.bootstrap.incompatible_peer() {
            return Err(RenewalRefused::IncompatiblePeer(addr));
        }

        let list = self.policy.list;
        let answers = |voter: &NodeId| self.policy.is_live(voter) && !silent.contains(voter);
        if list.has_majority(|voter| answers(voter) || self.is_listed_as_running(*voter)) {
            return Err(RenewalRefused::StillRunning);
        }

        let is_in_cloud =
            |voter: &NodeId| may_be_in_cloud(*voter, self.policy.hosts, self.view.membership);
        let lacks_listing = self.view.discovery.has_unheard_provider()
            && list.has_majority(|voter| answers(voter) || is_in_cloud(voter));
        if lacks_listing {
            return Err(RenewalRefused::NoListing);
        }

        let mut hosts = self.view.membership.active_servers();
        match hosts.find(|host| self.may_have_unreported_data(host)) {
            Some(agent) => Err(RenewalRefused::UnreportedServer(agent.name.to_string())),
            None => Ok(()),
        }
    }

    /// Returns the voters of a new list if most agents have lost their state, but every voter's data is present.
    ///
    /// This node's list may be outdated. A later one would have hosts that are listed and do not answer, so there must be
    /// no such host.
    pub(super) fn holders_and_heirs(&self) -> Option<Voters> {
        if self.policy.has_live_majority() {
            return None;
        }

        let mut voters = Voters::new();
        for seat in &self.seats.entries {
            if !seat.is_vacant && self.policy.is_live(&seat.holder) {
                voters.insert(seat.holder);
            } else if let Some(heir) = self.policy.heir_of(seat)
                && self.policy.is_full(&heir.agent)
            {
                voters.insert(heir.agent);
            } else if !seat.is_vacant {
                return None;
            }
        }

        let membership = self.view.membership;
        let seeds = self.view.discovery.complete_seeds()?;
        let answers = |seed| {
            let host = self.view.discovery.host_at(seed);
            membership.active().any(|agent| host.has_agent(agent))
        };
        let is_complete =
            seeds.into_iter().all(answers) && self.view.bootstrap.incompatible_peer().is_none();
        (is_complete && voters.contains(&self.me)).then_some(voters)
    }

    fn is_listed_as_running(&self, voter: NodeId) -> bool {
        let last_ip = self.seats.seat_of(voter).and_then(|(_, seat)| seat.ip);
        listed_power(voter, last_ip, &self.policy, self.view) == Power::On
    }

    /// Returns true if `host` may have the data of a seat without an heir, and its server has not spoken at all.
    fn may_have_unreported_data(&self, host: &Member) -> bool {
        let seat = self.policy.seat_in_doubt(host);
        seat.is_some_and(|seat| self.policy.heir_of(seat).is_none()) && !Notes::of(host).has_asked
    }
}
