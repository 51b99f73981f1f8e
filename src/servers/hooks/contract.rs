//! Defines the contract with a server that has no built-in driver: the status that it reports, and the steps that it
//! carries out. Hooks, the HTTP API and embedded agents all use it.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    driver::{Identity, ServerMember, ServerPollResult},
    kind::Kind,
};

/// A running server's view of its cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ServerStatusRequest")]
#[non_exhaustive]
pub struct ServerStatus {
    /// The local server's member id.
    pub member: String,
    /// The committed member list; empty if the server has none yet.
    pub members: Vec<ReportedMember>,
    /// The leader's member id; null if the server is not in contact with a leader that has a quorum.
    #[serde(default)]
    pub leader: Option<String>,
    /// The version of the member list, read before the list. The applied log index will do.
    #[serde(default)]
    pub index: Option<u64>,
    /// The position in the shared log up to which the local server has applied it; null while it copies a snapshot.
    #[serde(default)]
    pub applied: Option<u64>,
    /// The agents' cluster id, as stored with the server's data. If empty, the server is assumed to be in that cluster.
    #[serde(default)]
    pub group: String,
    /// The server's software version.
    #[serde(default)]
    pub version: Option<String>,
    /// Problems to show in `chronik-agent status`.
    #[serde(default)]
    pub troubles: Vec<String>,
    /// The optional steps that the server can carry out: `promote`, `handover` and `move`.
    #[serde(default)]
    pub supports: Vec<StepAction>,
    /// True if a new server adds itself when it starts, so that the leader gets no `add` step.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub joins_itself: bool,
    /// The reason why the last step failed.
    #[serde(default)]
    pub error: Option<String>,
}

/// A member of the server's cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ReportedMember {
    /// The server's id for the member.
    pub member: String,
    /// The member's peer address, `HOST:PORT`, as its agent announces it with `--endpoint`.
    pub address: String,
    /// A name to show if the member has no agent.
    #[serde(default)]
    pub name: String,
    /// False for a learner.
    #[serde(default = "votes")]
    pub votes: bool,
    /// The member's number, for servers that need small integer ids. The agents then assign one to each new member.
    #[serde(default)]
    pub number: Option<u16>,
    /// Whether the local server is in contact with the member. If null, the member's own agent is trusted.
    #[serde(default)]
    pub up: Option<bool>,
}

fn votes() -> bool {
    true
}

/// What a step asks the server to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum StepAction {
    /// Add a member, as a learner unless `votes` is true. Its server starts afterwards.
    Add,
    /// Make a learner a voter. A server that reports no `applied` must refuse until the learner has caught up.
    Promote,
    /// Remove a member.
    Remove,
    /// Transfer the leadership, preferably to this member.
    Handover,
    /// Change a member's address.
    Move,
    /// Stop the local server, which has been removed, and ask for a bootstrap decision again.
    Stop,
}

/// One step for the local server to carry out.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct ServerStep {
    /// What to do.
    pub action: StepAction,
    /// The member's id; absent for `add`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member: Option<String>,
    /// The member's name. For `add`, the name of its agent.
    pub name: String,
    /// The member's peer address. For `move`, the new one.
    pub address: String,
    /// Whether the member is a voter. For `add`, whether it must join as one.
    pub votes: bool,
    /// The member's number, if members have them. For `add`, one that has never been used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub number: Option<u16>,
    /// The `index` of the report that the step was planned for, for servers that can make a change conditional on it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub index: Option<u64>,
}

impl ServerStatus {
    /// Creates the status of the server `member`. Set the other fields afterwards.
    pub fn new(
        member: impl Into<String>,
        members: impl IntoIterator<Item = ReportedMember>,
    ) -> Self {
        Self {
            member: member.into(),
            members: members.into_iter().collect(),
            ..Self::default()
        }
    }

    /// Rejects a list from which the planner would count the wrong number of voters: one with a repeated id, or with an
    /// id from which no server id can be made. The local server's id is checked too.
    pub(super) fn check(&self) -> Result<(), String> {
        let mut ids = BTreeSet::new();
        for listed in &self.members {
            let is_new = ids.insert(&listed.member);
            if !is_new {
                return Err(format!(
                    "`members` lists {:?} twice: give each member its own id",
                    listed.member
                ));
            }
        }

        for id in ids {
            self.check_member_id(id)?;
        }
        self.check_member_id(&self.member)
    }

    /// Fails if the agents cannot make a server id from the member id `id`.
    fn check_member_id(&self, id: &str) -> Result<(), String> {
        if self.identity(id).server_id(Kind::Hooks).is_none() {
            return Err(format!(
                "the member id {id:?} is too long or not printable: use a short one"
            ));
        }
        Ok(())
    }

    pub(super) fn leads(&self) -> bool {
        self.leader.as_ref() == Some(&self.member)
    }

    /// Returns true if this report outweighs the local agent's finding that the server was removed, which is also what a
    /// former voter that is now a learner looks like. `is_confirmed` is true if the leader's agent has said so too.
    pub fn refutes_removal(&self, is_confirmed: bool) -> bool {
        let is_learner = self.find(&self.member).is_some_and(|me| !me.votes);
        let follows_leader = is_learner && self.leader.is_some();

        // A server that joins by itself may also demote itself, as Consul does after a move.
        follows_leader && (self.joins_itself || !is_confirmed)
    }

    pub(super) fn find(&self, member: &str) -> Option<&ReportedMember> {
        self.members.iter().find(|listed| listed.member == member)
    }

    /// Returns true if a step that was planned for `other` may be carried out in this state.
    pub(super) fn has_configuration_of(&self, other: &Self) -> bool {
        self.group == other.group
            && self.member == other.member
            && self.leader == other.leader
            && self.configured_members() == other.configured_members()
    }

    /// Returns each member's id and address, and whether it votes.
    fn configured_members(&self) -> BTreeSet<(&str, &str, bool)> {
        self.members
            .iter()
            .map(|listed| {
                (
                    listed.member.as_str(),
                    listed.address.as_str(),
                    listed.votes,
                )
            })
            .collect()
    }

    /// Converts the report to the result that every driver returns, with the members sorted by id. The contract does
    /// not say whether a member has run. It needs no `list_version`, because each step carries `index` instead.
    pub(super) fn to_poll(&self) -> ServerPollResult {
        let convert = |listed: ReportedMember| ServerMember {
            member: listed.member,
            name: listed.name,
            addresses: vec![listed.address],
            votes: listed.votes,
            number: listed.number,
            has_run: None,
            is_up: listed.up,
        };
        let mut members: Vec<_> = self.members.iter().cloned().map(convert).collect();
        members.sort_by(|a, b| a.member.cmp(&b.member));

        ServerPollResult {
            identity: self.identity(&self.member),
            version: self.version.clone(),
            leader: self.leader.clone(),
            index: self.index,
            list_version: None,
            members,
            troubles: self.troubles.clone(),
        }
    }

    fn identity(&self, member: &str) -> Identity {
        Identity {
            group: self.group.clone(),
            member: member.to_owned(),
        }
    }
}

impl ReportedMember {
    /// Creates a voter. Set the other fields afterwards.
    pub fn new(member: impl Into<String>, address: impl Into<String>) -> Self {
        Self {
            member: member.into(),
            address: address.into(),
            name: String::new(),
            votes: true,
            number: None,
            up: None,
        }
    }
}

impl ServerStep {
    /// Creates the step `action` for `member`. It carries the index of the report `planned_for`, so that the server can
    /// refuse it if the member list has changed since.
    pub(super) fn new(
        action: StepAction,
        member: ReportedMember,
        planned_for: &ServerStatus,
    ) -> Self {
        let ReportedMember {
            member,
            address,
            name,
            votes,
            number,
            ..
        } = member;

        // A member has no id before it is added.
        let member = if action == StepAction::Add {
            None
        } else {
            Some(member)
        };
        Self {
            action,
            member,
            name,
            address,
            votes,
            number,
            index: planned_for.index,
        }
    }

    pub(super) fn stop(status: &ServerStatus) -> Self {
        let me = status.find(&status.member).cloned();
        Self::new(
            StepAction::Stop,
            me.unwrap_or_else(|| ReportedMember::new(&status.member, "")),
            status,
        )
    }

    /// Returns true if `status` shows the result of this step.
    pub(super) fn is_done(&self, status: &ServerStatus) -> bool {
        let listed = self.member.as_ref().and_then(|member| status.find(member));
        match self.action {
            StepAction::Add | StepAction::Move => status
                .members
                .iter()
                .any(|member| member.address == self.address),
            StepAction::Promote => listed.is_some_and(|member| member.votes),
            StepAction::Remove => listed.is_none(),
            StepAction::Handover | StepAction::Stop => !status.leads(),
        }
    }
}
