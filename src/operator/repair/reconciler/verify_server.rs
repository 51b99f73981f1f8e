//! Verifies that the server which responded is the local one, and that it is in the expected cluster.

use chronik_core::{bootstrap::Reason, membership::Member, node::Endpoints};

use super::voter_agents;
use crate::{
    servers::{ClusterMatch, Driver, Kind, LocalServerState, ServerMember, ServerPollResult},
    snapshot::Snapshot,
};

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
        let wrong_cluster = |problem| (LocalServerState::WrongCluster, problem);
        let replaced = self.replaced().map(wrong_cluster);
        replaced
            .or_else(|| self.not_local())
            .or_else(|| self.separate_cluster().map(wrong_cluster))
    }

    /// Describes the problem if this agent's server still runs under a number that another has taken over.
    fn replaced(&self) -> Option<String> {
        let Self {
            driver,
            response,
            snapshot,
            ..
        } = *self;
        let is_removed = |it: &Reason| matches!(it, Reason::RemovedVoter { .. });
        if !driver.kind().properties().has_pinned_data
            || !snapshot.founding.decision.reasons().iter().any(is_removed)
        {
            return None;
        }
        let me = response
            .members
            .iter()
            .find(|member| member.member == response.identity.member)?;
        let successor = voter_agents::agent(driver.kind(), response, me, snapshot)?;
        Some(format!(
            "{} still runs under the id {}, which {} has taken over, so writes to it are lost; stop it now, and keep its data",
            driver.label(),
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
                "cannot verify that {server} is in cluster {expected}; start it with `chronik-agent exec`, or report \
                 it with `chronik-agent bootstrap complete`"
            )),
            ClusterMatch::Other(_) => Some(format!(
                "{server} is in the wrong cluster: it reports cluster {}, but should be in {expected}; \
                 {WRONG_CLUSTER_FIX}",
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
        let Self {
            driver,
            response,
            snapshot,
            ..
        } = *self;
        let cluster = snapshot
            .founding
            .cluster
            .as_ref()
            .filter(|cluster| cluster.established)?;
        if !response.identity.group.is_empty() || response.leader.is_none() {
            return None;
        }
        let is_listed = |agent: &Member| {
            let is_its = |member: &ServerMember| {
                voter_agents::agent(driver.kind(), response, member, snapshot)
                    .is_some_and(|it| it.id == agent.id)
            };
            agent.id == snapshot.about.id || response.members.iter().any(is_its)
        };
        let voters = snapshot
            .membership
            .active()
            .filter(|agent| cluster.has_voter(agent.id));
        let missing =
            voters.filter(|agent| agent.founding.server_up == Some(true) && !is_listed(agent));
        let missing: Vec<&str> = missing.map(|agent| agent.name.as_str()).collect();
        (missing.len() > cluster.voters.len() / 2).then(|| {
            format!(
                "{} is in the wrong cluster: it should be in {}, but does not list the running voters {}; if \
                 this persists, {WRONG_CLUSTER_FIX}",
                driver.label(),
                cluster.id,
                missing.join(", ")
            )
        })
    }

    /// Returns true if `member`, whose address this agent does not announce, is nevertheless its voter. Without a built-in
    /// driver, the id in the data does not name the member.
    fn has_moved(&self, member: &ServerMember) -> bool {
        let Self {
            response, snapshot, ..
        } = *self;
        let (kind, me) = (self.driver.kind(), snapshot.about.id);
        let is_voter = snapshot
            .founding
            .cluster
            .as_ref()
            .is_some_and(|it| it.established && it.has_voter(me));
        let recorded = voter_agents::agent_by_ordinal(member, snapshot)
            .or_else(|| voter_agents::agent_by_recorded_address(member, snapshot));
        // The record may already have the new address. A voter of this cluster that no agent claims is then the local one.
        let is_unclaimed = || {
            member.votes
                && member.number.is_none()
                && !response.identity.group.is_empty()
                && matches!(self.cluster_match(), ClusterMatch::Same(_))
                && voter_agents::agent(kind, response, member, snapshot).is_none()
        };
        kind == Kind::Hooks && is_voter && recorded.map_or_else(is_unclaimed, |id| id == me)
    }

    /// Checks that the server which answered the poll belongs to this agent. It does if this agent advertises its peer
    /// address, or has earlier reported holding its data. If it does not, returns the state to show for the local
    /// server and an error message.
    fn not_local(&self) -> Option<(LocalServerState, String)> {
        let Self {
            response, snapshot, ..
        } = *self;
        let (kind, server) = (self.driver.kind(), self.driver.label());
        let about = &snapshot.about;
        let holder = response
            .identity
            .server_id(kind)
            .and_then(|id| snapshot.founding.holders.get(&id).copied());
        let me = response
            .members
            .iter()
            .find(|member| member.member == response.identity.member);
        let addresses = me.map(|me| me.addresses.as_slice()).unwrap_or_default();
        let is_announced = |announced: &String| addresses.contains(announced);
        let is_mine = self.own_endpoints.values().any(is_announced);
        if is_mine || holder == Some(about.id) || me.is_some_and(|me| self.has_moved(me)) {
            return None;
        }
        let others = snapshot
            .membership
            .active()
            .filter(|member| member.id != about.id);
        let other = others
            .into_iter()
            .find(|other| holder == Some(other.id) || other.endpoints.values().any(is_announced));
        let is_foreign = matches!(self.cluster_match(), ClusterMatch::Other(_));
        if other.is_none()
            && response.members.len() == 1
            && addresses.iter().any(|it| it.starts_with("localhost:"))
        {
            let problem = format!(
                "{server} is a standalone server, such as the one that its package starts: stop it, and start it \
                 with `chronik-agent exec`"
            );
            return Some((
                if is_foreign {
                    LocalServerState::WrongCluster
                } else {
                    LocalServerState::Unknown
                },
                problem,
            ));
        }
        if other.is_none() && is_foreign {
            return Some((LocalServerState::WrongCluster, self.cluster_mismatch()?));
        }
        let problem = match other {
            None if addresses.is_empty() => format!(
                "{server} is member {}, which no agent knows: start it with the member number that its agent has, \
                 or point --server at this agent's local server",
                response.identity.member
            ),
            None if addresses[0]
                .parse()
                .is_ok_and(|addr: std::net::SocketAddr| addr.ip().is_unspecified()) =>
            {
                format!(
                    "{server} lists itself at the wildcard address {}: make it advertise the address and port of this \
                 agent's --endpoint",
                    addresses[0]
                )
            }
            Some(other) => format!(
                "{server} is the local server of agent {}: point --server at this agent's local server",
                other.name
            ),
            None => format!(
                "{server} has the peer address {}, which this agent does not announce: announce it with \
                 --endpoint, or point --server at this agent's local server",
                addresses[0]
            ),
        };
        Some((LocalServerState::Unknown, problem))
    }
}
