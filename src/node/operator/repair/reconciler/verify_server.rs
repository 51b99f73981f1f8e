//! Verifies that the server which responded is the local one, and that it is in the expected cluster.

use chronik_core::{bootstrap::Reason, membership::Member, node::Endpoints};
use chronik_servers::{
    ClusterMatch, Driver, Kind, LocalServerState, ServerMember, ServerPollResult,
};

use super::voter_agents;
use crate::snapshot::Snapshot;

const WRONG_CLUSTER_FIX: &str = "stop it, move its data directory aside and start it with `chronik-agent exec`, \
                                 or point --server at the right server; if all servers were restored from a \
                                 snapshot, keep their data and run `chronik-agent bootstrap adopt`";

/// One poll result from the server, and the agent's state to check it against.
pub(super) struct Verifier<'a> {
    pub(super) driver: &'a dyn Driver,
    /// The server addresses that this agent announces.
    pub(super) own_endpoints: &'a Endpoints,
    pub(super) response: &'a ServerPollResult,
    pub(super) snapshot: &'a Snapshot,
}

impl Verifier<'_> {
    /// Checks whether the poll result must be discarded, because it came from another host's server or from a server in
    /// a separate cluster. If so, returns the state to show for the local server and an error message.
    pub(super) fn rejection(&self) -> Option<(LocalServerState, String)> {
        if let Some(problem) = self.replaced() {
            return Some((LocalServerState::WrongCluster, problem));
        }
        if let Some(rejection) = self.not_local() {
            return Some(rejection);
        }
        let problem = self.separate_cluster()?;
        Some((LocalServerState::WrongCluster, problem))
    }

    /// Returns the responding server's entry in its own member list.
    fn responding_member(&self) -> Option<&ServerMember> {
        let identity = &self.response.identity;
        self.response
            .members
            .iter()
            .find(|member| member.member == identity.member)
    }

    fn agent_of(&self, member: &ServerMember) -> Option<&Member> {
        voter_agents::agent(self.driver.kind(), self.response, member, self.snapshot)
    }

    /// Describes the problem if this agent's server still runs under a number that another has taken over.
    fn replaced(&self) -> Option<String> {
        let reasons = self.snapshot.founding.decision.reasons();
        let is_removed = reasons
            .iter()
            .any(|reason| matches!(reason, Reason::RemovedVoter { .. }));
        // Only with pinned data, which Chronik ties to a member's number, does a replacement get the number of the
        // member that it replaces.
        if !self.driver.kind().properties().has_pinned_data || !is_removed {
            return None;
        }

        let me = self.responding_member()?;
        // After a takeover, this is the agent that has the number now. Without one, it may be this agent itself.
        let successor = self.agent_of(me)?;
        Some(format!(
            "{} still runs under the id {}, which {} has taken over, so writes to it are lost; \
             stop it now, and keep its data",
            self.driver.label(),
            me.member,
            successor.name
        ))
    }

    /// Describes the problem if the server's cluster id is not the expected one, or cannot be verified.
    pub(super) fn cluster_mismatch(&self) -> Option<String> {
        let server = self.driver.label();
        let expected = self.snapshot.founding.cluster.as_ref()?.id;
        match self.cluster_match() {
            ClusterMatch::Same(_) => None,
            ClusterMatch::Open => Some(format!(
                "cannot verify that {server} is in cluster {expected}; start it with \
                 `chronik-agent exec`, or report it with `chronik-agent bootstrap complete`"
            )),
            ClusterMatch::Other(_) => Some(format!(
                "{server} is in the wrong cluster: it reports cluster {}, but should be in \
                 {expected}; {WRONG_CLUSTER_FIX}",
                self.response.identity.group
            )),
        }
    }

    fn cluster_match(&self) -> ClusterMatch {
        let Snapshot {
            about,
            founding: bootstrap,
            ..
        } = self.snapshot;
        ClusterMatch::of(
            self.driver,
            &about.cluster,
            &self.response.identity,
            bootstrap.cluster.as_ref(),
        )
    }

    /// Detects split brain for kinds of server that have no cluster id, and returns an error message if it is found.
    /// The sign is a server that has a leader, but whose member list lacks running servers that make up a majority of
    /// the known voters. A single membership change cannot cause that.
    fn separate_cluster(&self) -> Option<String> {
        let cluster = self.snapshot.founding.cluster.as_ref()?;
        let has_cluster_id = !self.response.identity.group.is_empty();
        if !cluster.established || has_cluster_id || self.response.leader.is_none() {
            return None;
        }

        let mut missing = Vec::new();
        for agent in self.snapshot.membership.active() {
            let is_running_voter =
                cluster.has_voter(agent.id) && agent.bootstrap.server_up == Some(true);
            if is_running_voter && !self.lists_server_of(agent) {
                missing.push(agent.name.as_str());
            }
        }

        let is_majority = missing.len() > cluster.voters.len() / 2;
        if !is_majority {
            return None;
        }
        Some(format!(
            "{} is in the wrong cluster: it should be in {}, but does not list the running voters \
             {}; if this persists, {WRONG_CLUSTER_FIX}",
            self.driver.label(),
            cluster.id,
            missing.join(", ")
        ))
    }

    /// Returns true if the response lists the server of `agent`. The local server always counts as listed.
    fn lists_server_of(&self, agent: &Member) -> bool {
        if agent.id == self.snapshot.about.id {
            return true;
        }
        self.response
            .members
            .iter()
            .filter_map(|member| self.agent_of(member))
            .any(|listed| listed.id == agent.id)
    }

    /// Returns true if `member` is this agent's own voter although it is listed at an address that this agent does not
    /// announce. This applies only to a server that is managed through hooks, because the id stored with its data does
    /// not name the member.
    fn has_moved(&self, member: &ServerMember) -> bool {
        let me = self.snapshot.about.id;
        let cluster = self.snapshot.founding.cluster.as_ref();
        let is_voter = cluster.is_some_and(|cluster| cluster.established && cluster.has_voter(me));
        if self.driver.kind() != Kind::Hooks || !is_voter {
            return false;
        }

        let recorded = voter_agents::agent_by_ordinal(member, self.snapshot)
            .or_else(|| voter_agents::agent_by_recorded_address(member, self.snapshot));
        if let Some(agent) = recorded {
            return agent == me;
        }

        // The agents' voter list may already have the new address, so that the lookup above finds nothing. An
        // unnumbered voter of this very cluster that no agent claims is then the local one.
        member.votes
            && member.number.is_none()
            && !self.response.identity.group.is_empty()
            && matches!(self.cluster_match(), ClusterMatch::Same(_))
            && self.agent_of(member).is_none()
    }

    /// Checks that the server which answered the poll belongs to this agent. It does if this agent advertises its peer
    /// address, or has earlier reported holding its data. If it does not, returns the state to show for the local
    /// server and an error message.
    fn not_local(&self) -> Option<(LocalServerState, String)> {
        let own_id = self.snapshot.about.id;
        let server_id = self.response.identity.server_id(self.driver.kind());
        let holder = server_id.and_then(|id| self.snapshot.founding.holders.get(&id).copied());
        let member = self.responding_member();
        let addresses = member
            .map(|member| member.addresses.as_slice())
            .unwrap_or_default();
        let is_owner = |agent_id, endpoints: &Endpoints| {
            holder == Some(agent_id)
                || endpoints
                    .values()
                    .any(|announced| addresses.contains(announced))
        };

        if is_owner(own_id, self.own_endpoints)
            || member.is_some_and(|member| self.has_moved(member))
        {
            return None;
        }

        let other_owner = self
            .snapshot
            .membership
            .active()
            .find(|agent| agent.id != own_id && is_owner(agent.id, &agent.endpoints));
        let is_foreign = matches!(self.cluster_match(), ClusterMatch::Other(_));
        let is_standalone = self.response.members.len() == 1
            && addresses
                .iter()
                .any(|address| address.starts_with("localhost:"));

        // The server is not this agent's. If no other agent claims it either, it may be a package's standalone server
        // or belong to another cluster. In any other case, the local server's state is unknown.
        if other_owner.is_none() && is_standalone {
            let state = if is_foreign {
                LocalServerState::WrongCluster
            } else {
                LocalServerState::Unknown
            };
            let problem = format!(
                "{} is a standalone server, such as the one that its package starts: stop it, and \
                 start it with `chronik-agent exec`",
                self.driver.label()
            );
            return Some((state, problem));
        }
        if other_owner.is_none() && is_foreign {
            // `cluster_mismatch` always has a message for a foreign cluster.
            return Some((LocalServerState::WrongCluster, self.cluster_mismatch()?));
        }

        let problem = self.describe_other_server(other_owner, addresses);
        Some((LocalServerState::Unknown, problem))
    }

    /// Says how to fix a poll that was answered by the server of `owner`, or by one at `addresses` that no agent claims.
    fn describe_other_server(&self, owner: Option<&Member>, addresses: &[String]) -> String {
        let server = self.driver.label();
        if let Some(owner) = owner {
            return format!(
                "{server} is the local server of agent {}: point --server at this agent's local \
                 server",
                owner.name
            );
        }
        let Some(address) = addresses.first() else {
            return format!(
                "{server} is member {}, which no agent knows: start it with the member number \
                 that its agent has, or point --server at this agent's local server",
                self.response.identity.member
            );
        };

        let is_wildcard = address
            .parse()
            .is_ok_and(|addr: std::net::SocketAddr| addr.ip().is_unspecified());
        if is_wildcard {
            return format!(
                "{server} lists itself at the wildcard address {address}: make it advertise the \
                 address and port of this agent's --endpoint"
            );
        }
        format!(
            "{server} has the peer address {address}, which this agent does not announce: \
             announce it with --endpoint, or point --server at this agent's local server"
        )
    }
}
