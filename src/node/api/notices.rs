//! Defines the response to `GET /v1/notices`, which lists recent events for operators and scripts.

use std::net::SocketAddr;

use chronik_core::{
    membership::{
        Member, MemberStatus, ReservedTag,
        check_results::{self, CheckResults},
    },
    node::{Endpoints, NodeId, Tags},
    string_enum::StringEnum as _,
    view::UsableServer,
};
use chronik_rules::planner::ChangeAction;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Time, peers::Peer};
use crate::{
    notice::{self, user_event::UserEvent},
    snapshot::AgentStartupInfo,
};

/// The response to `GET /v1/notices`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Notices")]
pub struct Events {
    /// The sequence number of the latest event.
    pub index: u64,
    /// The latest events, in the order in which the agent learned of them.
    pub notices: Vec<Event>,
}

/// An event reported to operators, such as a member failure or the loss of quorum.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Notice")]
pub struct Event {
    /// The event's sequence number. It grows by one with each event, and jumps when the agent restarts.
    pub number: u64,
    /// The event type, such as `quorum-lost`.
    pub(crate) event: String,
    /// The severity. Events with `error` or `warn` need action.
    pub level: String,
    /// The time at which the event was reported.
    pub at: Time,
    /// The time at which the reported condition began.
    pub(crate) since: Time,
    /// The members and other nodes that the event concerns.
    members: Vec<Subject>,
    /// The number of voters, if the event concerns the quorum.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) voters: Option<usize>,
    /// Number of voters that are alive.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) voters_alive: Option<usize>,
    /// The number of voters that must be alive for a quorum.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) required: Option<usize>,
    /// A one-sentence description of the event.
    pub text: String,
    /// The suggested fix; absent if no action is needed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remedy: Option<String>,
    /// A machine-readable cause, such as `data_lost`, if the event type has several.
    #[serde(skip_serializing_if = "Option::is_none")]
    cause: Option<String>,
    #[serde(flatten)]
    change: VoterChange,
    /// For `servers-changed`: the new list, as in `GET /v1/servers`.
    #[serde(skip_serializing_if = "Option::is_none")]
    servers: Option<Vec<std::sync::Arc<UsableServer>>>,
    /// For `voters-changed` with the cause `seat_moved`: the seats, as in `GET /v1/peers`.
    #[serde(skip_serializing_if = "Option::is_none")]
    peers: Option<Vec<Peer>>,
    /// For `user`: the event. Its sender is in `members`.
    #[serde(skip_serializing_if = "Option::is_none")]
    user: Option<UserEvent>,
    /// True if the event happened before the agent started; otherwise absent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub past: bool,
}

/// A node that an event concerns.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
struct Subject {
    /// The node's id, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<NodeId>,
    /// The node's human-readable name.
    name: String,
    /// The node's gossip address, if it is a member.
    #[serde(skip_serializing_if = "Option::is_none")]
    addr: Option<SocketAddr>,
    /// The node's liveness status, if it is a member.
    #[serde(skip_serializing_if = "Option::is_none")]
    status: Option<MemberStatus>,
    /// In a member or user event: the member's tags, without the agent's internal ones.
    #[serde(skip_serializing_if = "Option::is_none")]
    tags: Option<Tags>,
    /// In a member or user event: all of the member's addresses, as `HOST:PORT` by name.
    #[serde(skip_serializing_if = "Option::is_none")]
    endpoints: Option<Endpoints>,
    /// In a member or user event: the result of each `--endpoint-check`, by endpoint.
    #[serde(skip_serializing_if = "Option::is_none")]
    checks: Option<CheckResults>,
    /// In a member or user event: true if the member is drained; otherwise absent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    draining: bool,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
struct VoterChange {
    /// For `voters-changed`: `add_learner`, `add_voter`, `promote`, `remove` or `update_address`.
    #[serde(skip_serializing_if = "Option::is_none")]
    action: Option<String>,
    /// The name of the agent at which the change was requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    requester: Option<String>,
    /// The name of the server that is expected to take a removed member's place.
    #[serde(skip_serializing_if = "Option::is_none")]
    replacement: Option<String>,
}

/// The body of `POST /v1/events`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SendEventRequest {
    /// The event's name: 1 to 64 letters, digits, `-`, `_` or `.`.
    pub name: String,
    /// Text of up to 512 bytes.
    #[serde(default)]
    pub payload: String,
}

/// A user event that has been sent.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct SentEvent {
    #[serde(flatten)]
    pub event: UserEvent,
    /// Set if no other member responds, so that only this agent has the event so far.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

impl Subject {
    fn of(subject: &notice::Subject, member: Option<&Member>) -> Self {
        Self {
            id: subject.id,
            name: subject.name.clone(),
            addr: subject.addr,
            status: subject.status,
            tags: member.map(visible_tags),
            endpoints: member.map(|member| member.endpoints.clone()),
            checks: member.map(check_results::results_of),
            draining: member.is_some_and(check_results::is_draining),
        }
    }
}

fn visible_tags(member: &Member) -> Tags {
    let mut tags = member.tags.clone();
    tags.retain(|key, _| !ReservedTag::is_internal(key));
    tags
}

impl Event {
    pub(crate) fn of(event: &notice::Event, about: &AgentStartupInfo) -> Self {
        let change = event.change.as_ref();
        let action = change.map(|change| match change.action {
            ChangeAction::AddLearner => "add_learner",
            ChangeAction::AddVoter => "add_voter",
            ChangeAction::Promote => "promote",
            ChangeAction::Remove => "remove",
            ChangeAction::UpdateAddress => "update_address",
        });

        let members = event
            .subjects
            .iter()
            .map(|subject| Subject::of(subject, event.member(subject)));

        Self {
            number: event.number,
            event: event.kind.word().to_owned(),
            level: event.level.as_str().to_lowercase(),
            at: Time::at(about, event.at),
            since: Time::at(about, event.since),
            members: members.collect(),
            voters: event.tally.map(|tally| tally.voters),
            voters_alive: event.tally.map(|tally| tally.alive),
            required: event.tally.map(|tally| tally.required),
            text: event.sentence.clone(),
            remedy: Some(event.remedy.clone()).filter(|remedy| !remedy.is_empty()),
            cause: event.cause.clone(),
            change: VoterChange {
                action: action.map(str::to_owned),
                requester: change.and_then(|change| change.requester.clone()),
                replacement: change.and_then(|change| change.replacement.clone()),
            },
            servers: event.servers.as_ref().map(|list| list.servers.clone()),
            peers: event
                .peers
                .as_ref()
                .map(|peers| peers.iter().map(Peer::of).collect()),
            user: event.user.as_ref().map(|received| received.event.clone()),
            past: event.is_past,
        }
    }
}
