//! Judges whether the host from which the local server's data has come may still run that server.

use std::collections::BTreeSet;

use crate::{
    bootstrap::{Attestation, Bootstrap},
    membership::{Member, Membership, ReservedTag},
    node::NodeId,
    seats::{Consequence, Departure, VoterHosts},
};

/// What is known about the host of a voter whose data is now on this one.
#[derive(Debug, Clone, Copy, Default)]
pub struct FormerHost {
    /// The evidence that the host is gone, if there is any.
    pub departure: Option<Departure>,
    /// True if its agent names a cloud instance in gossip.
    pub is_in_cloud: bool,
    /// True if this host has the voter's endpoints.
    pub has_same_endpoints: bool,
    /// True if that instance has another live agent, whose server is not known to be empty.
    pub may_have_server: bool,
}

impl FormerHost {
    /// Returns true if the data can resume here without making two servers act as one member.
    pub fn has_stopped(self) -> bool {
        // The data is where the other members expect it, and no cloud says that it has moved at all.
        if self.has_same_endpoints && !self.is_in_cloud {
            return true;
        }

        // A server outlives its agent's state.
        let may_run_under_new_agent = self.departure == Some(Departure::NewAgent)
            && self.may_have_server
            && !self.has_same_endpoints;
        let is_gone = self
            .departure
            .is_some_and(|departure| departure.permits(Consequence::ResumeData));
        is_gone && !may_run_under_new_agent
    }

    fn of(
        former: NodeId,
        has_same_endpoints: bool,
        me: NodeId,
        hosts: &VoterHosts,
        membership: &Membership,
    ) -> Self {
        let member = membership.members.get(&former);
        let host = hosts.last_host(former, membership);
        let instance = host.as_ref().map(|host| host.instance.as_str());
        let may_have_server = membership.active_servers().any(|agent| {
            let is_there = instance.is_some() && instance_of(agent) == instance;
            is_there && agent.id != me && agent.bootstrap.attestation != Attestation::Empty
        });

        Self {
            departure: Departure::in_gossip(former, host.as_ref(), membership),
            // A stored host has no address, without which a new agent on that very instance would wait forever.
            is_in_cloud: member.and_then(instance_of).is_some(),
            has_same_endpoints,
            may_have_server,
        }
    }
}

/// Returns the earlier agents of the data of the agent `me` whose hosts no longer run it.
pub(super) fn stopped_agents(
    bootstrap: &Bootstrap,
    me: NodeId,
    hosts: &VoterHosts,
    membership: &Membership,
) -> BTreeSet<NodeId> {
    bootstrap
        .former_agents()
        .into_iter()
        .filter(|(id, is_here)| FormerHost::of(*id, *is_here, me, hosts, membership).has_stopped())
        .map(|(id, _)| id)
        .collect()
}

/// Returns true if a host that is no voter waits to start a server on data of which no fault is known.
pub(super) fn is_data_waiting(bootstrap: &Bootstrap, membership: &Membership) -> bool {
    let Some(cluster) = bootstrap.cluster().filter(|cluster| cluster.established) else {
        return false;
    };

    membership.active_servers().any(|agent| {
        agent.bootstrap.attestation == Attestation::HoldsData
            && agent.bootstrap.server_up != Some(true)
            && !cluster.has_voter(agent.id)
            && ReservedTag::Held.of(&agent.tags).is_none()
    })
}

fn instance_of(member: &Member) -> Option<&str> {
    ReservedTag::Instance.of(&member.tags)
}
