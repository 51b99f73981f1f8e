//! Checks an operator's request to change a list of voters that the agents keep themselves.
//!
//! `voters replace` and `voters add` make these checks, and so does the status before it suggests either command.

use std::collections::BTreeSet;

use chronik_core::{
    bootstrap::Cluster,
    membership::{Member, Membership},
    node::NodeId,
    quorum::Quorum,
    seats,
    suggestion::Suggestion,
};

/// What the agent that receives the request knows.
#[derive(Debug, Clone, Copy)]
pub struct SeatChange<'a> {
    pub me: NodeId,
    pub membership: &'a Membership,
    pub cluster: &'a Cluster,
    pub quorum: &'a Quorum,
    /// The number of voters that the agents aim for.
    pub size: usize,
    /// The voters whose seats may have the last copy of the data, unless the operator accepts its loss.
    pub last_copies: &'a BTreeSet<NodeId>,
    /// The members that nothing reaches at their advertised address. A vote of theirs would never count.
    pub unreachable: &'a [NodeId],
}

/// A change that the voters are expected to accept.
#[derive(Debug)]
pub struct Plan {
    pub successor: NodeId,
    pub predecessor: Option<NodeId>,
    pub text: String,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("{0} is not a voter: `chronik-agent status` lists the voters")]
    NoVoter(String),
    #[error("{0} is alive: run `chronik-agent leave --for-good` on it instead")]
    Alive(String),
    #[error(
        "no host is waiting to take the place of {0}: start an agent with the role `server` on a \
         new one"
    )]
    NoSuccessor(String),
    #[error("{0} may have the last copy of the data: bring it back, or add --i-will-lose-data")]
    LastCopy(String),
    #[error("{0} cannot be reached at its address: correct its --advertise, or open that port")]
    Unreachable(String),
    #[error(
        "an earlier replacement is unfinished: first run {command}",
        command = Suggestion::AddVoter(&.0.to_string())
    )]
    Unfinished(NodeId),
    #[error("{0} is not a live agent with the role `server`: see `chronik-agent members`")]
    NoServer(String),
    #[error(
        "the cluster keeps its {0} voters: raise --bootstrap-expect on each of them, or use \
         `chronik-agent voters replace` for one that is gone"
    )]
    Full(usize),
    #[error(
        "a majority of the voters must agree, and too few are alive: see `chronik-agent status`"
    )]
    NoQuorum,
}

impl SeatChange<'_> {
    /// Plans to replace the voter that `node` names with a waiting host.
    ///
    /// # Errors
    /// Fails if `node` names no voter or only live ones, if that may have the last copy, if no reachable host is waiting, if an earlier replacement has
    /// left the cluster short of a voter, or without a quorum.
    pub fn plan_replacement(&self, node: &str) -> Result<Plan, Refusal> {
        let named_voters = self.voters_named(node);
        if named_voters.is_empty() {
            return Err(Refusal::NoVoter(node.to_owned()));
        }

        // A successor often has the name of the host that it replaces, so look for the voter that is gone.
        let is_alive = |id: &NodeId| {
            let member = self.membership.members.get(id);
            member.is_some_and(|member| member.status.is_active())
        };
        let Some(predecessor) = named_voters.into_iter().find(|id| !is_alive(id)) else {
            return Err(Refusal::Alive(node.to_owned()));
        };

        if self.last_copies.contains(&predecessor) {
            return Err(Refusal::LastCopy(node.to_owned()));
        }

        // Unreachable hosts and possible clients come last, and otherwise this host first, because `false` sorts before
        // `true`. A waiting host is a live agent with the role `server` that is not a voter.
        let waiting = seats::waiting_hosts(self.cluster, self.membership);
        let rank = |host: &&Member| {
            let is_unreachable = self.unreachable.contains(&host.id);
            let may_be_client = !seats::seeks_vote(host);
            (is_unreachable, may_be_client, host.id != self.me, host.id)
        };
        let Some(successor) = waiting.min_by_key(rank) else {
            return Err(Refusal::NoSuccessor(node.to_owned()));
        };
        self.require_reachable(successor)?;
        if self.cluster.voters.len() < self.size {
            return Err(Refusal::Unfinished(successor.id));
        }
        self.require_quorum()?;

        Ok(Plan {
            successor: successor.id,
            predecessor: Some(predecessor),
            text: format!("replace voter {node} with {}", successor.name),
        })
    }

    /// Plans to add the live agent `node` as a voter. Returns `None` if it is a voter already.
    ///
    /// # Errors
    /// Fails if `node` names no reachable agent with the role `server`, if the cluster has its size, or without a quorum.
    pub fn plan_addition(&self, node: &str) -> Result<Option<Plan>, Refusal> {
        let is_named = |host: &&Member| host.name.as_str() == node || host.id.is_printed_as(node);
        let Some(member) = self.membership.active_servers().find(is_named) else {
            return Err(Refusal::NoServer(node.to_owned()));
        };

        if self.cluster.has_voter(member.id) {
            return Ok(None);
        }
        if self.cluster.voters.len() >= self.size {
            return Err(Refusal::Full(self.cluster.voters.len()));
        }
        self.require_reachable(member)?;
        self.require_quorum()?;

        Ok(Some(Plan {
            successor: member.id,
            predecessor: None,
            text: format!("add {} as a voter", member.name),
        }))
    }

    fn voters_named(&self, node: &str) -> Vec<NodeId> {
        let mut named = Vec::new();
        for voter in &self.cluster.voters {
            let Some(id) = voter.id else {
                continue;
            };
            let name = match self.membership.members.get(&id) {
                Some(member) => member.name.to_string(),
                None => voter.to_string(),
            };
            if name == node || id.is_printed_as(node) {
                named.push(id);
            }
        }
        named
    }

    fn require_reachable(&self, host: &Member) -> Result<(), Refusal> {
        if self.unreachable.contains(&host.id) {
            Err(Refusal::Unreachable(host.name.to_string()))
        } else {
            Ok(())
        }
    }

    fn require_quorum(&self) -> Result<(), Refusal> {
        if self.quorum.has_quorum() {
            Ok(())
        } else {
            Err(Refusal::NoQuorum)
        }
    }
}
