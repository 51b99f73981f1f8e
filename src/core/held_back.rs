//! Handles the reserved tag in which an agent says that its server must not start because of its data.

use crate::{
    bootstrap::{Reason, Voter, WaitCause},
    membership::{Member, Membership, ReservedTag},
};

/// A fault in a server's data that keeps it from starting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct HeldBack {
    /// The code or cause of the reason to wait.
    pub code: &'static str,
    /// The fault, as a phrase that follows "the server".
    pub predicate: &'static str,
}

impl HeldBack {
    /// The server has lost its data, and its agent remembers that it had some.
    pub const DATA_LOST: Self = Self {
        code: "server_state_lost",
        predicate: "has lost its data",
    };
    const REINSTALLED: Self = Self {
        code: WaitCause::ENDPOINT_IN_USE.code,
        predicate: "has no data, because its host is a new one",
    };
    const ALL: [Self; 5] = [
        Self::DATA_LOST,
        Self::REINSTALLED,
        Self {
            code: "server_state_old",
            predicate: "has outdated data",
        },
        Self {
            code: "server_disagrees",
            predicate: "has the data of another cluster",
        },
        Self {
            code: "cluster_given_up",
            predicate: "has the data of an abandoned cluster",
        },
    ];

    /// Returns the fault among the local server's reasons to wait.
    pub fn of_reasons(reasons: &[Reason]) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|held| reasons.iter().any(|reason| reason.cause() == held.code))
    }

    /// Returns true if `reason` says that the local server's data is lost, outdated or of another cluster.
    /// Unlike [`Self::of_reasons`], this leaves out a reinstalled host, whose server is known to be empty.
    pub(crate) fn is_data_fault(reason: &Reason) -> bool {
        Self::ALL.iter().any(|held| held.code == reason.code())
    }

    /// Returns the fault that a voter's agent announces, if that agent is active. Otherwise returns `REINSTALLED` if an
    /// active agent with the voter's endpoints announces it; any other fault of such an agent is ignored.
    pub fn of_voter(voter: &Voter, membership: &Membership) -> Option<Self> {
        if let Some(agent) = membership.agent_of(voter)
            && agent.status.is_active()
        {
            return Self::of_member(agent);
        }

        let successors = membership
            .active()
            .filter(|agent| agent.endpoints == voter.endpoints);
        successors
            .filter_map(Self::of_member)
            .find(|held| *held == Self::REINSTALLED)
    }

    /// Returns the fault that an agent announces, provided that it also reports its server as down.
    fn of_member(member: &Member) -> Option<Self> {
        if member.bootstrap.server_up != Some(false) {
            return None;
        }
        Self::announced_by(member)
    }

    /// Returns the fault that an agent announces.
    pub fn announced_by(member: &Member) -> Option<Self> {
        let code = ReservedTag::Held.of(&member.tags)?;
        Self::ALL.into_iter().find(|held| held.code == code)
    }
}
