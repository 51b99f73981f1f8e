//! Wire format of the membership RPC between agents.
//!
//! Every struct is a CBOR map with numbered fields, and unknown fields are skipped. The first byte distinguishes these
//! messages from bootstrap messages, which are maps at the top level.

use minicbor::{Decode, Encode};

use crate::{
    bootstrap::{AdmissionStatus, cbor},
    membership::Reach,
    node::NodeId,
    shared_state::{Attachment, HostReport},
};

/// A membership RPC message. Its sender signs it.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(super) enum MembershipRpcMessage {
    /// Request for a status report.
    #[n(0)]
    SurveyRequest(#[n(0)] SurveyRequest),
    /// Response with a status report.
    #[n(1)]
    SurveyResponse(#[n(0)] SurveyResponse),
    /// Notification that tells an agent the membership status of its server.
    #[n(2)]
    AdmissionStatus(#[n(0)] Box<AdmissionStatus>),
    /// An operator's membership change request, forwarded to the leader's agent.
    #[n(3)]
    ChangeRequest(#[n(0)] ChangeRequest),
    /// Response to a membership change request.
    #[n(4)]
    ChangeResponse(#[n(0)] ChangeResponse),
}

/// A request for an agent's status report.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub(super) struct SurveyRequest {
    /// Random request id, chosen by the sender.
    #[n(0)]
    pub(super) request_id: u64,
    /// Nodes whose liveness the response should report.
    #[n(1)]
    pub(super) about: Vec<NodeId>,
    /// The sender's shared state.
    #[n(2)]
    pub(super) attachment: Option<Box<Attachment>>,
}

/// The response to a status request.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub(super) struct SurveyResponse {
    /// Id of the request being answered.
    #[n(0)]
    pub(super) request_id: u64,
    /// The responding agent's status report.
    #[n(1)]
    pub(super) report: AgentStatusReport,
}

/// An agent's report on the current state of its server and its view of other nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct AgentStatusReport {
    /// State of the agent's local server.
    #[n(0)]
    pub server: ReportedServerState,
    /// Last log index applied by the agent's server, or `None` if the server is not responding.
    #[n(1)]
    pub applied: Option<u64>,
    /// Highest assigned ordinal (integer member id) that the agent has persisted, or `None` if it knows of no cluster.
    #[n(2)]
    pub number: Option<u16>,
    /// Of the nodes that the request asked about, those that the responding agent does not see as alive in gossip.
    #[n(3)]
    pub(super) inactive: Vec<NodeId>,
    /// For each node that the request asked about and that is alive in gossip, how the responding agent last reached
    /// it.
    #[n(4)]
    pub ways: Vec<ProbedPath>,
    /// The sender's shared state.
    #[n(5)]
    pub(super) attachment: Option<Box<Attachment>>,
    /// Present and true if the responding agent ignores the requester's services and events.
    #[n(6)]
    pub ignores_requester: Option<bool>,
}

/// Reachability of one agent from another, according to the last probe.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct ProbedPath {
    /// The probed agent.
    #[cbor(n(0), with = "cbor::node_id")]
    pub to: NodeId,
    /// The path over which the probed agent responded, or `None` if it did not.
    #[n(1)]
    pub by: Option<Reach>,
    /// Smoothed UDP round-trip time, in microseconds.
    #[n(2)]
    pub rtt_us: Option<u64>,
}

impl AgentStatusReport {
    /// Creates a status report with no information about other nodes.
    pub fn of(server: ReportedServerState, number: Option<u16>) -> Self {
        Self {
            server,
            number,
            ..Self::default()
        }
    }

    /// Returns the agent's report on its host.
    pub fn host(&self) -> Option<&HostReport> {
        self.attachment.as_ref().map(|attachment| &attachment.host)
    }

    /// Returns true if the reporting agent sees `node` as inactive.
    pub fn has_away(&self, node: NodeId) -> bool {
        self.inactive.contains(&node)
    }
}

/// State of a server, as reported by its agent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum ReportedServerState {
    /// The state is unknown, or the server has no data and no launcher is waiting to start it.
    #[n(0)]
    #[default]
    Unknown,
    /// The server is waiting to be started. It has no data, or has data that still allows it to join.
    #[n(1)]
    Waiting,
    /// The server has been started or has data.
    #[n(2)]
    Begun,
    /// The server was started as a member and still is one, but has lost its data.
    #[n(3)]
    Lost,
}

/// An operator's membership change request, forwarded from the agent that received it to the leader's agent.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct ChangeRequest {
    /// Random request id, chosen by the forwarding agent.
    #[n(0)]
    pub(super) request_id: u64,
    /// The requested operation.
    #[n(1)]
    pub verb: ChangeOperation,
    /// Id or name of the agent or member to change, which may have the consent appended. [`Self::target`] reads both.
    #[n(2)]
    pub node: String,
    /// The single-use token that was issued with the plan to apply, or `None` to request a plan.
    #[n(3)]
    pub ticket: Option<u64>,
    /// True if the operator accepts the loss of that member's data. If it is absent, the suffix of `node` decides.
    #[n(4)]
    pub(super) accepts_data_loss: Option<bool>,
}

/// The operation in a membership change request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum ChangeOperation {
    /// Make the server a voter.
    #[n(0)]
    Add,
    /// Remove the member from the cluster.
    #[n(1)]
    Remove,
    /// Replace the voter with another server, or with the same server on an empty data directory.
    #[n(2)]
    Replace,
}

/// The response to a membership change request, as sent to the requesting agent.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct ChangeResponse {
    /// Id of the request being answered.
    #[n(0)]
    pub(super) request_id: u64,
    /// The kind of result.
    #[n(1)]
    pub verdict: ChangeResultKind,
    /// Human-readable description of the plan, the applied step, or the reason for waiting or refusing.
    #[n(2)]
    pub text: String,
    /// Single-use token to send back in order to apply the planned membership change.
    #[n(3)]
    pub ticket: Option<u64>,
    /// Node id of the agent whose server must be added next, if this step removed a voter to make room for it.
    #[n(4)]
    pub newcomer: Option<String>,
    /// True if the request must go to another agent, because this one does not act for the leader. If it is absent,
    /// `text` decides.
    #[n(5)]
    pub(super) is_not_leader: Option<bool>,
}

impl ChangeResponse {
    /// Builds the response to a membership change request that an operator submitted directly at the leader's agent.
    /// Only forwarded requests need a token to confirm a plan, so a plan in this response carries a placeholder token.
    pub fn here(result: ChangeResult) -> Self {
        let ticket = (result.verdict == ChangeResultKind::Plan).then_some(0);
        Self::new(0, result, ticket)
    }

    pub(super) fn new(request_id: u64, result: ChangeResult, ticket: Option<u64>) -> Self {
        let is_not_leader = result == ChangeResult::not_leader();
        Self {
            request_id,
            verdict: result.verdict,
            text: result.text,
            ticket,
            newcomer: result.newcomer,
            is_not_leader: Some(is_not_leader),
        }
    }
}

/// Result of processing a membership change request, before the request id and confirmation token are attached.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangeResult {
    /// The kind of result.
    pub verdict: ChangeResultKind,
    /// Human-readable description of the result.
    pub text: String,
    /// Node id of the agent whose server must be added next, if any.
    pub newcomer: Option<String>,
}

impl ChangeResult {
    /// Returns a function that builds a result of the given kind from its description.
    pub fn of(verdict: ChangeResultKind) -> impl Fn(String) -> Self {
        move |text| Self {
            verdict,
            text,
            newcomer: None,
        }
    }
}

/// The kind of result that a membership change request produced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum ChangeResultKind {
    /// The cluster is already in the requested state.
    #[n(0)]
    Done,
    /// A plan is proposed, and nothing has been changed yet.
    #[n(1)]
    Plan,
    /// The first step of the plan was applied.
    #[n(2)]
    Made,
    /// An earlier step has not taken effect yet.
    #[n(3)]
    Waits,
    /// The request is refused.
    #[n(4)]
    Refused,
}

impl MembershipRpcMessage {
    /// Decodes a message. Returns `None` if the bytes are not a valid membership RPC message.
    pub(super) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        minicbor::decode(bytes).ok()
    }

    /// Encodes the message as CBOR.
    pub(super) fn to_bytes(&self) -> Vec<u8> {
        minicbor::to_vec(self).expect("writing to a vector cannot fail")
    }
}
