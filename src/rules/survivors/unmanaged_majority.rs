//! Describes the servers that stand in the way of a recovery, and says what an operator can do about them.

use std::fmt;

use chronik_core::node::NodeId;

use super::listener::Listener;

/// Voters that may have a quorum among themselves, and that no agent could stop.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UnmanagedMajority {
    pub(super) ejected: Vec<String>,
    /// The others, at whose ports something accepts connections.
    pub(super) answering: Vec<AnsweringServer>,
    /// The number of voters; `None` if their addresses are unknown, so that `answering` has seeds. Those may be only
    /// some of the voters, so one is enough to presume a majority.
    pub(super) voters: Option<usize>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct AnsweringServer {
    pub(super) node: Option<NodeId>,
    /// The voter's name, or the seed's address.
    pub(super) name: String,
    pub(super) address: String,
    pub(super) listener: Listener,
}

impl UnmanagedMajority {
    /// Returns the servers if they are enough for a majority.
    pub(super) fn if_enough(self) -> Option<Self> {
        let count = self.ejected.len() + self.answering.len();
        let half = self.voters.unwrap_or_default() / 2;
        (count > half).then_some(self)
    }

    /// Returns the majority that is left without the unidentified answers.
    pub(crate) fn identified(mut self) -> Option<Self> {
        self.answering
            .retain(|server| server.listener == Listener::Identified);
        self.if_enough()
    }

    /// Returns the majority that is left without the answers from the addresses of the `destroyed` voters.
    pub(crate) fn without(mut self, destroyed: &[NodeId]) -> Option<Self> {
        self.answering
            .retain(|server| server.node.is_none_or(|node| !destroyed.contains(&node)));
        self.if_enough()
    }

    pub(crate) fn is_identified(&self) -> bool {
        self.clone().identified().is_some()
    }

    pub(crate) fn is_presumed(&self) -> bool {
        self.voters.is_none()
    }

    /// Returns the names of the voters, or the addresses of the seeds, at which something answers.
    pub(crate) fn answering(&self) -> Vec<&str> {
        self.answering.iter().map(|server| &*server.name).collect()
    }

    /// Returns true if a recovery must be refused or cancelled, and false if it may wait for these servers to stop.
    ///
    /// Only a reinstatement waits, and only for servers that were found on the seeds. They may belong to the cluster
    /// that it replaces, whose agents read the order from the store even if gossip does not reach them.
    pub(crate) fn rules_out_recovery(&self, is_reinstatement: bool) -> bool {
        let may_obey_order = is_reinstatement && self.is_presumed();
        !may_obey_order
    }

    /// Says what answers at each address.
    pub(crate) fn describe_answers(&self) -> String {
        let mut answers = Vec::new();
        for AnsweringServer {
            name,
            address,
            listener,
            ..
        } in &self.answering
        {
            if self.is_presumed() {
                answers.push(format!("{listener} answers at {address}"));
            } else {
                answers.push(format!("{listener} answers at {address} ({name})"));
            }
        }
        answers.join(", and ")
    }
}

/// The reason why a recovery is refused or waits, with the fix.
impl fmt::Display for UnmanagedMajority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(identified) = self.clone().identified() else {
            return write!(
                f,
                "{}, so the cluster may be running without its agents: start the agents of its \
                 servers, or if you have verified that those servers are down, request the \
                 recovery with --force",
                self.describe_answers()
            );
        };

        let running = identified.answering().join(", ");
        let ejected = self.ejected.join(", ");
        let see_manual = "see \"While other hosts have agents\" in eject.md";

        if self.is_presumed() {
            return write!(
                f,
                "a server answers at {running} without an agent in contact, so the cluster may be \
                 running, and a recovery would make a second one: start the agents on its hosts, \
                 or stop its servers and keep them stopped"
            );
        }
        if running.is_empty() {
            return write!(
                f,
                "most voters are ejected ({ejected}), and would start again as a second cluster: \
                 {see_manual}"
            );
        }
        write!(
            f,
            "most voters run without an agent that could stop them, so a recovery would make a \
             second cluster: start the agents of {running}, or stop their servers and keep them \
             stopped"
        )?;
        if !ejected.is_empty() {
            write!(f, "; for {ejected}, {see_manual}")?;
        }
        Ok(())
    }
}
