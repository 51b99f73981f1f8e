//! RPC between agents about the server cluster's membership.
//!
//! The leader's agent collects status reports from the other agents, tells waiting agents why they wait, and receives
//! the membership change requests that operators submit at other agents. No consensus is involved: the responses are
//! used for one membership change and then discarded.
//!
//! Drive it with [`MembershipRpc::survey`], [`MembershipRpc::tell`], [`MembershipRpc::wish`] and
//! [`MembershipRpc::answer_wish`], and pass incoming messages to [`MembershipRpc::handle`]. After each call, send the
//! messages from [`MembershipRpc::poll_talk`] and process the events from [`MembershipRpc::poll_event`]. Call
//! [`MembershipRpc::handle_timeout`] at the time given by [`MembershipRpc::poll_timeout`].

mod compat;
mod message;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::{Duration, Instant},
};

use rand::{RngExt as _, rngs::StdRng};

pub use self::compat::ChangeTarget;
pub use self::message::{
    AgentStatusReport, ChangeOperation, ChangeRequest, ChangeResponse, ChangeResult,
    ChangeResultKind, ProbedPath, ReportedServerState,
};
use self::message::{MembershipRpcMessage, SurveyRequest, SurveyResponse};
use crate::{bootstrap::AdmissionStatus, node::NodeId, shared_state::Replica};

/// Delay before a status request is sent again to an agent that has not responded. TCP retransmits a lost segment after
/// 200 ms.
const RESEND_DELAY: Duration = Duration::from_millis(400);
/// How long to wait for other agents to answer a request for their status. Agents that have not answered by then are
/// left out of the result. It exceeds three intercontinental round trips of 300 ms.
const SURVEY_TIMEOUT: Duration = Duration::from_millis(1_200);
/// Lifetime of the single-use token that authorises a planned membership change. It gives the operator time to read the
/// plan before confirming it.
const TICKET_LIFETIME: Duration = Duration::from_mins(2);
/// Size limit for several collections in the membership RPC: stored tokens for confirming a planned change, forwarded
/// requests that await a response, and the agents that one status query is sent to or asks about.
pub const MOST: usize = 64;
/// Maximum length in bytes of the node id or name in a membership change request.
const MAX_NAME_LEN: usize = 128;

/// An event from the membership RPC that the caller must handle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// The status query with this id, which was sent to several agents, has finished. Carries the reports of the agents
    /// that responded.
    Surveyed(u64, BTreeMap<NodeId, AgentStatusReport>),
    /// Another agent forwarded an operator's membership change request. Respond with [`MembershipRpc::answer_wish`].
    Wished(NodeId, ChangeRequest),
    /// A response has arrived to the membership change request that this agent forwarded under this id.
    Outcome(u64, ChangeResponse),
}

/// Result of passing an incoming message to the membership RPC.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RpcDispatch {
    /// The bytes are not a membership RPC message.
    Foreign,
    /// The message was handled.
    Here,
    /// The message carries the local server's membership status, which the caller must process.
    AdmissionStatus(Box<AdmissionStatus>),
}

/// The local state that is needed to answer membership RPC requests.
pub struct RpcContext<'a> {
    /// State of the local server.
    pub server: ReportedServerState,
    /// Highest assigned ordinal (integer member id) that this agent has persisted.
    pub number: Option<u16>,
    /// Returns true if a node is active in the local gossip view.
    pub is_active: &'a dyn Fn(NodeId) -> bool,
    /// Returns the result of the last probe of an active node.
    pub way: &'a dyn Fn(NodeId) -> Option<ProbedPath>,
    /// Returns true if a node may submit membership change requests: either gossip is encrypted, or the node is a
    /// voter's agent.
    pub may_wish: &'a dyn Fn(NodeId) -> bool,
    /// True if this agent does not trust the sender of the message.
    pub ignores_sender: bool,
}

/// A status survey in progress: one request sent to several agents, and the responses so far.
#[derive(Debug)]
struct Survey {
    /// The nodes whose liveness the agents are asked to report.
    about: Vec<NodeId>,
    /// The agents that were asked and have not responded yet.
    missing: BTreeSet<NodeId>,
    reports: BTreeMap<NodeId, AgentStatusReport>,
    resend_at: Option<Instant>,
    deadline: Instant,
}

impl Survey {
    /// Returns a request for each agent that has not responded.
    fn requests(
        &self,
        request_id: u64,
        replica: &Replica,
        now: Instant,
    ) -> impl Iterator<Item = (NodeId, MembershipRpcMessage)> {
        // Connections are opened in order. The agents that the survey is about come first, because their responses
        // matter most.
        let (members, others): (Vec<&NodeId>, Vec<_>) =
            self.missing.iter().partition(|to| self.about.contains(to));
        members.into_iter().chain(others).map(move |to| {
            let request = SurveyRequest {
                request_id,
                about: self.about.clone(),
                attachment: Some(replica.attachment_for(*to, now)),
            };
            (*to, MembershipRpcMessage::SurveyRequest(request))
        })
    }
}

/// A single-use, expiring authorisation for one agent to have a planned membership change applied.
#[derive(Debug)]
struct Ticket {
    holder: NodeId,
    expires_at: Instant,
}

/// One agent's sans-IO state machine for the membership RPC.
#[derive(Debug)]
pub struct MembershipRpc {
    rng: StdRng,
    /// The surveys in progress, by request id.
    surveys: BTreeMap<u64, Survey>,
    replica: Replica,
    /// Forwarded membership change requests that await a response: the destination of each, keyed by request id.
    forwarded_requests: BTreeMap<u64, NodeId>,
    tickets: BTreeMap<u64, Ticket>,
    /// Last log index applied by the local server.
    applied: Option<u64>,
    /// The agents whose last survey was told that the local server has data.
    reported_data_to: BTreeSet<NodeId>,
    outbox: VecDeque<(NodeId, MembershipRpcMessage)>,
    events: VecDeque<Event>,
}

impl MembershipRpc {
    /// Creates an idle instance. Request ids are random, so a response from before a restart cannot match a new
    /// request.
    pub fn new(rng: StdRng) -> Self {
        Self {
            rng,
            surveys: BTreeMap::new(),
            replica: Replica::default(),
            forwarded_requests: BTreeMap::new(),
            tickets: BTreeMap::new(),
            applied: None,
            reported_data_to: BTreeSet::new(),
            outbox: VecDeque::new(),
            events: VecDeque::new(),
        }
    }

    /// Records the applied log index from the local server's last response, or `None` if it gave none.
    pub fn note_applied(&mut self, applied: Option<u64>) {
        self.applied = applied;
    }

    /// Returns this agent's copy of the state that travels with the surveys.
    pub fn replica(&mut self) -> &mut Replica {
        &mut self.replica
    }

    /// Asks up to [`MOST`] agents in `asked` for their status and for their view of the nodes in `about`. Returns an id
    /// that identifies the results. If [`MOST`] surveys are in progress, the oldest ends now.
    pub fn survey(
        &mut self,
        asked: BTreeSet<NodeId>,
        about: &BTreeSet<NodeId>,
        now: Instant,
    ) -> u64 {
        if self.surveys.len() >= MOST
            && let Some((oldest, _)) = self
                .surveys
                .iter()
                .min_by_key(|(_, survey)| survey.deadline)
        {
            self.end_survey(*oldest);
        }

        let request_id = self.rng.random();
        let has_recipients = !asked.is_empty();
        let survey = Survey {
            about: about.iter().take(MOST).copied().collect(),
            missing: asked.into_iter().take(MOST).collect(),
            reports: BTreeMap::new(),
            resend_at: Some(now + RESEND_DELAY),
            deadline: now + SURVEY_TIMEOUT,
        };
        self.outbox
            .extend(survey.requests(request_id, &self.replica, now));
        self.surveys.insert(request_id, survey);

        // No response will come, so the caller gets its empty result without waiting for the timeout.
        if !has_recipients {
            self.end_survey(request_id);
        }
        request_id
    }

    /// Sends an agent the membership status of its server.
    pub fn tell(&mut self, to: NodeId, status: AdmissionStatus) {
        self.outbox
            .push_back((to, MembershipRpcMessage::AdmissionStatus(Box::new(status))));
    }

    /// Forwards an operator's membership change request to the leader's agent. Returns the request id that the response
    /// will carry. Without a `ticket`, the request only asks for a plan. With a plan's ticket, it asks for the change.
    /// `node` is the result of [`ChangeTarget::to_wire`].
    pub fn wish(
        &mut self,
        to: NodeId,
        operation: ChangeOperation,
        node: String,
        ticket: Option<u64>,
    ) -> u64 {
        let request_id = self.rng.random();
        // The ids are random, so this forgets an arbitrary request. Its response is then ignored.
        if self.forwarded_requests.len() >= MOST {
            self.forwarded_requests.pop_first();
        }
        self.forwarded_requests.insert(request_id, to);

        let target = ChangeTarget::from_wire(&node);
        let request = ChangeRequest::new(request_id, operation, target, ticket);
        self.outbox
            .push_back((to, MembershipRpcMessage::ChangeRequest(request)));
        request_id
    }

    /// Responds to a membership change request that another agent forwarded. If the response is a plan, issues a
    /// single-use token (ticket) for applying it.
    pub fn answer_wish(
        &mut self,
        to: NodeId,
        request: &ChangeRequest,
        result: ChangeResult,
        now: Instant,
    ) {
        let ticket = if result.verdict == ChangeResultKind::Plan {
            Some(self.issue_ticket(to, now))
        } else {
            None
        };

        let response = ChangeResponse::new(request.request_id, result, ticket);
        self.outbox
            .push_back((to, MembershipRpcMessage::ChangeResponse(response)));
    }

    /// Creates a ticket with which `holder` can have a plan applied, and returns its id.
    fn issue_ticket(&mut self, holder: NodeId, now: Instant) -> u64 {
        self.tickets.retain(|_, ticket| ticket.expires_at > now);
        if self.tickets.len() >= MOST {
            self.tickets.pop_first();
        }

        let id = self.rng.random();
        let expires_at = now + TICKET_LIFETIME;
        self.tickets.insert(id, Ticket { holder, expires_at });
        id
    }

    /// Decodes and handles an incoming message.
    pub fn handle(
        &mut self,
        from: NodeId,
        bytes: &[u8],
        view: &RpcContext<'_>,
        now: Instant,
    ) -> RpcDispatch {
        let Some(message) = MembershipRpcMessage::from_bytes(bytes) else {
            return RpcDispatch::Foreign;
        };

        match message {
            MembershipRpcMessage::SurveyRequest(request) => {
                self.answer_survey(from, &request, view, now)
            }
            MembershipRpcMessage::SurveyResponse(SurveyResponse { request_id, report }) => {
                let is_trusted = (view.may_wish)(from);
                self.handle_status_report(from, request_id, report, is_trusted, now);
            }
            MembershipRpcMessage::AdmissionStatus(status) => {
                // A status that does not list the server gives no permission to start it, and is always passed on.
                if !status.is_listed {
                    return RpcDispatch::AdmissionStatus(status);
                }

                // A status that lists the server permits it to start. It is dropped if the leader relied on this
                // agent's report that the server has data, and that data may since have been lost.
                let is_outdated = self.take_outdated_report(from, view.server);
                if !is_outdated {
                    return RpcDispatch::AdmissionStatus(status);
                }
            }
            MembershipRpcMessage::ChangeRequest(request) => {
                self.handle_change_request(from, request, view, now)
            }
            MembershipRpcMessage::ChangeResponse(response) => {
                let request_id = response.request_id;
                // Only the agent that was asked can answer a request, and only once.
                let is_expected = self.forwarded_requests.get(&request_id) == Some(&from);
                if is_expected {
                    self.forwarded_requests.remove(&request_id);
                    self.events.push_back(Event::Outcome(request_id, response));
                }
            }
        }

        RpcDispatch::Here
    }

    /// Ends the surveys that have timed out, and resends the others' requests to agents that have not answered.
    pub fn handle_timeout(&mut self, now: Instant) {
        let timed_out = self
            .surveys
            .extract_if(.., |_, survey| survey.deadline <= now);
        for (request_id, survey) in timed_out {
            self.events
                .push_back(Event::Surveyed(request_id, survey.reports));
        }

        // Each survey is resent only once.
        for (request_id, survey) in &mut self.surveys {
            if survey.resend_at.is_some_and(|at| at <= now) {
                survey.resend_at = None;
                self.outbox
                    .extend(survey.requests(*request_id, &self.replica, now));
            }
        }
    }

    /// Returns the time at which `handle_timeout` must be called next.
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.surveys
            .values()
            .map(|survey| survey.resend_at.unwrap_or(survey.deadline))
            .min()
    }

    /// Returns the next encoded message to send, with its destination.
    pub fn poll_talk(&mut self) -> Option<(NodeId, Vec<u8>)> {
        self.outbox
            .pop_front()
            .map(|(to, message)| (to, message.to_bytes()))
    }

    /// Returns the next pending event.
    pub fn poll_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    /// Takes in the shared state that came with a survey, and responds with this agent's status report.
    fn answer_survey(
        &mut self,
        from: NodeId,
        request: &SurveyRequest,
        view: &RpcContext<'_>,
        now: Instant,
    ) {
        // The shared state (the latest health verdict and the history) is merged only from a trusted agent of the same
        // cluster. Every agent gets a report.
        let is_trusted = (view.may_wish)(from);
        self.replica
            .receive(from, request.attachment.as_deref(), is_trusted, now);

        let report = self.status_report(from, request, view, now);
        // This lets `take_outdated_report` drop a permission to start that relies on data which has since been lost.
        self.record_reported_state(from, report.server);

        let response = SurveyResponse {
            request_id: request.request_id,
            report,
        };
        self.outbox
            .push_back((from, MembershipRpcMessage::SurveyResponse(response)));
    }

    /// Builds the report on the local server, and on the nodes that `request` asks about: which of them are inactive in
    /// gossip, and the result of this agent's last probe of each active one (`ways`).
    fn status_report(
        &self,
        to: NodeId,
        request: &SurveyRequest,
        view: &RpcContext<'_>,
        now: Instant,
    ) -> AgentStatusReport {
        let about = || request.about.iter().take(MOST).copied();
        AgentStatusReport {
            server: view.server,
            applied: self.applied,
            number: view.number,
            inactive: about().filter(|node| !(view.is_active)(*node)).collect(),
            ways: about().filter_map(view.way).collect(),
            attachment: Some(self.replica.attachment_for(to, now)),
            ignores_requester: view.ignores_sender.then_some(true),
        }
    }

    /// Records whether the response to a survey from `to` says that the local server has data.
    fn record_reported_state(&mut self, to: NodeId, server: ReportedServerState) {
        self.reported_data_to.remove(&to);
        if server == ReportedServerState::Begun {
            if self.reported_data_to.len() >= MOST {
                self.reported_data_to.pop_first();
            }
            self.reported_data_to.insert(to);
        }
    }

    /// Returns true, once, if `leader` was last told that the local server has data, and that may no longer be so.
    ///
    /// The leader's agent lets a member that has run start only if its agent reports data. A survey waits for agents
    /// that are down, so the data can be lost before that permission arrives. An empty etcd would then start as the old
    /// member and crash in a loop. The next survey leads to a current status.
    fn take_outdated_report(&mut self, leader: NodeId, server: ReportedServerState) -> bool {
        let had_reported_data = self.reported_data_to.remove(&leader);
        had_reported_data && server != ReportedServerState::Begun
    }

    /// Adds an agent's first response to its survey, and ends the survey once all agents have responded.
    fn handle_status_report(
        &mut self,
        from: NodeId,
        request_id: u64,
        report: AgentStatusReport,
        is_trusted: bool,
        now: Instant,
    ) {
        // The survey has already ended, or was never started by this process.
        let Some(survey) = self.surveys.get_mut(&request_id) else {
            return;
        };

        let was_awaited = survey.missing.remove(&from);
        // The report is kept from any agent that was asked, but its shared state is merged only if `is_trusted`.
        if was_awaited {
            self.replica
                .receive(from, report.attachment.as_deref(), is_trusted, now);
            survey.reports.insert(from, report);
        }

        if survey.missing.is_empty() {
            self.end_survey(request_id);
        }
    }

    fn end_survey(&mut self, request_id: u64) {
        if let Some(survey) = self.surveys.remove(&request_id) {
            self.events
                .push_back(Event::Surveyed(request_id, survey.reports));
        }
    }

    /// Validates a forwarded membership change request, and emits an event or a refusal. Any authorised agent may ask
    /// for a plan. Applying the plan needs its single-use token (ticket), so a replayed request has no effect.
    fn handle_change_request(
        &mut self,
        from: NodeId,
        request: ChangeRequest,
        view: &RpcContext<'_>,
        now: Instant,
    ) {
        match self.authorise(from, &request, view, now) {
            Ok(()) => self.events.push_back(Event::Wished(from, request)),
            Err(reason) => {
                let refusal = ChangeResult::of(ChangeResultKind::Refused)(reason.to_owned());
                self.answer_wish(from, &request, refusal, now);
            }
        }
    }

    /// Checks a forwarded request, and uses up its ticket. The error is the text of the refusal.
    fn authorise(
        &mut self,
        from: NodeId,
        request: &ChangeRequest,
        view: &RpcContext<'_>,
        now: Instant,
    ) -> Result<(), &'static str> {
        if !(view.may_wish)(from) {
            return Err(
                "without --encrypt-key-file membership change requests are only accepted from the \
                 agents of voters: run the command on one of them",
            );
        }
        if request.node.len() > MAX_NAME_LEN {
            return Err("the name is too long for a node name: \
                 use the name that `chronik-agent members` shows");
        }

        // A request without a ticket only asks for a plan.
        let Some(ticket_id) = request.ticket else {
            return Ok(());
        };
        let ticket = self.tickets.remove(&ticket_id);
        let is_valid =
            ticket.is_some_and(|ticket| ticket.holder == from && ticket.expires_at > now);
        if !is_valid {
            return Err("the membership change plan has expired: ask for a new one");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use rand::SeedableRng as _;

    use super::*;
    use crate::membership::Reach;

    const REQUESTER: u8 = 1;
    const RESPONDER: u8 = 2;
    const SILENT: u8 = 3;
    const NOT_ASKED: u8 = 4;
    const REACHED_BY_STREAM: u8 = 5;
    const UNAUTHORISED: u8 = 8;
    const INACTIVE: u8 = 9;
    const LEADER: u8 = RESPONDER;

    const NO_TICKET: Option<u64> = None;

    fn id(number: u8) -> NodeId {
        let mut bytes = [7; 16];
        bytes[15] = number;
        bytes.try_into().unwrap()
    }

    fn now() -> Instant {
        #[expect(
            clippy::disallowed_methods,
            reason = "tests need an arbitrary start time"
        )]
        Instant::now()
    }

    fn view() -> RpcContext<'static> {
        RpcContext {
            server: ReportedServerState::Waiting,
            number: Some(3),
            is_active: &|node| node != id(INACTIVE),
            way: &|to| {
                (to == id(REACHED_BY_STREAM)).then_some(ProbedPath {
                    to,
                    by: Some(Reach::Stream),
                    rtt_us: None,
                })
            },
            may_wish: &|node| node != id(UNAUTHORISED),
            ignores_sender: false,
        }
    }

    fn new_rpc(node: u8) -> MembershipRpc {
        MembershipRpc::new(StdRng::seed_from_u64(node.into()))
    }

    /// A survey asks several agents for status reports. `poll_talk` returns the next outgoing message.
    #[test]
    fn survey_retries_once_and_returns_received_reports() {
        let mut requester = new_rpc(REQUESTER);
        let mut responder = new_rpc(RESPONDER);
        let now = now();
        let recipients = [id(RESPONDER), id(SILENT)].into();
        let subjects = [id(RESPONDER), id(INACTIVE)].into();

        let survey = requester.survey(recipients, &subjects, now);
        let (to, request) = requester.poll_talk().unwrap();
        assert_eq!(to, id(RESPONDER));
        let (to, _lost_request) = requester.poll_talk().unwrap();
        assert_eq!(to, id(SILENT));

        assert_eq!(
            responder.handle(id(REQUESTER), &request, &view(), now),
            RpcDispatch::Here,
            "the request is handled"
        );
        let (to, answer) = responder.poll_talk().unwrap();
        assert_eq!(to, id(REQUESTER));

        // A copy of the answer from a third node does not count.
        requester.handle(id(NOT_ASKED), &answer, &view(), now);
        requester.handle(id(RESPONDER), &answer, &view(), now);
        assert_eq!(requester.poll_event(), None, "the survey is still open");
        assert_eq!(requester.poll_talk(), None);

        requester.handle_timeout(now + RESEND_DELAY);
        assert_eq!(
            requester.poll_talk().map(|(to, _)| to),
            Some(id(SILENT)),
            "only the unresponsive agent is retried"
        );

        requester.handle_timeout(now + SURVEY_TIMEOUT);
        assert_eq!(requester.poll_talk(), None, "there is no second retry");
        let Some(Event::Surveyed(finished, reports)) = requester.poll_event() else {
            panic!("the survey did not finish")
        };
        assert_eq!(finished, survey);
        assert_eq!(reports.keys().copied().collect::<Vec<_>>(), [id(RESPONDER)]);
    }

    #[test]
    fn concurrent_surveys_each_get_their_responses() {
        let mut requester = new_rpc(REQUESTER);
        let mut responder = new_rpc(RESPONDER);
        let now = now();
        let surveys =
            [(); 2].map(|()| requester.survey([id(RESPONDER)].into(), &BTreeSet::new(), now));

        for survey in surveys {
            let (_, request) = requester.poll_talk().unwrap();
            responder.handle(id(REQUESTER), &request, &view(), now);
            let (_, answer) = responder.poll_talk().unwrap();
            requester.handle(id(RESPONDER), &answer, &view(), now);

            let Some(Event::Surveyed(finished, reports)) = requester.poll_event() else {
                panic!("survey {survey} did not finish")
            };
            assert_eq!(finished, survey);
            assert_eq!(reports.len(), 1, "survey {survey}");
        }
    }

    #[test]
    fn survey_omits_unresponsive_agent() {
        let mut requester = new_rpc(REQUESTER);
        let now = now();
        let survey = requester.survey([id(SILENT)].into(), &BTreeSet::new(), now);
        assert!(requester.poll_talk().is_some());

        requester.handle_timeout(now + RESEND_DELAY);
        assert_eq!(
            requester.poll_talk().map(|(to, _)| to),
            Some(id(SILENT)),
            "the request is resent"
        );

        requester.handle_timeout(now + SURVEY_TIMEOUT);
        assert_eq!(
            requester.poll_event(),
            Some(Event::Surveyed(survey, BTreeMap::new()))
        );
        assert_eq!(requester.poll_timeout(), None);
    }

    /// Bootstrap and RPC messages share a channel, and only the former are CBOR maps. `Foreign` tells the caller that a
    /// message is not for the RPC.
    #[test]
    fn bootstrap_message_is_left_to_the_caller() {
        let sender = id(3);
        let empty_cbor_map = [0xa0];
        let mut receiver = new_rpc(RESPONDER);

        let dispatch = receiver.handle(sender, &empty_cbor_map, &view(), now());

        assert_eq!(dispatch, RpcDispatch::Foreign);
    }

    #[test]
    fn status_report_has_server_state_and_inactive_nodes() {
        let mut requester = new_rpc(REQUESTER);
        let mut responder = new_rpc(RESPONDER);
        let now = now();
        responder.note_applied(Some(7));

        let stream_path = |to| ProbedPath {
            to,
            by: Some(Reach::Stream),
            rtt_us: None,
        };
        let responder_state = RpcContext {
            server: ReportedServerState::Waiting,
            number: Some(3),
            is_active: &|node| node != id(INACTIVE),
            way: &|to| (to == id(REACHED_BY_STREAM)).then_some(stream_path(to)),
            ..view()
        };

        let subjects = [id(REACHED_BY_STREAM), id(INACTIVE)].into();
        let survey = requester.survey([id(RESPONDER)].into(), &subjects, now);
        let (_, request) = requester.poll_talk().unwrap();
        responder.handle(id(REQUESTER), &request, &responder_state, now);
        let (_, answer) = responder.poll_talk().unwrap();
        requester.handle(id(RESPONDER), &answer, &view(), now);

        let Some(Event::Surveyed(finished, reports)) = requester.poll_event() else {
            panic!("the survey did not finish")
        };
        let report = &reports[&id(RESPONDER)];
        assert_eq!(finished, survey);
        assert_eq!(report.server, ReportedServerState::Waiting);
        assert_eq!(report.applied, Some(7));
        assert_eq!(report.number, Some(3));
        assert!(report.has_away(id(INACTIVE)));
        assert!(!report.has_away(id(REACHED_BY_STREAM)));
        assert_eq!(report.ways, [stream_path(id(REACHED_BY_STREAM))]);
    }

    /// Sends `leader` a request, which it agrees to if the ticket check lets it through, and returns the response.
    fn request_removal(
        leader: &mut MembershipRpc,
        ticket: Option<u64>,
        now: Instant,
    ) -> ChangeResponse {
        let mut requester = new_rpc(REQUESTER);
        requester.wish(id(LEADER), ChangeOperation::Remove, "c".to_owned(), ticket);
        let (_, request) = requester.poll_talk().unwrap();
        leader.handle(id(REQUESTER), &request, &view(), now);

        if let Some(Event::Wished(from, request)) = leader.poll_event() {
            assert_eq!(from, id(REQUESTER));
            assert_eq!(request.verb, ChangeOperation::Remove);
            assert_eq!(request.node, "c");
            let verdict = if ticket.is_some() {
                ChangeResultKind::Made
            } else {
                ChangeResultKind::Plan
            };
            let result = ChangeResult {
                verdict,
                text: "remove the server".to_owned(),
                newcomer: None,
            };
            leader.answer_wish(from, &request, result, now);
        }

        let (_, response) = leader.poll_talk().unwrap();
        requester.handle(id(NOT_ASKED), &response, &view(), now);
        assert_eq!(
            requester.poll_event(),
            None,
            "a response from the wrong node is ignored"
        );

        requester.handle(id(LEADER), &response, &view(), now);
        let Some(Event::Outcome(_, outcome)) = requester.poll_event() else {
            panic!("no response")
        };
        outcome
    }

    #[test]
    fn forwarded_request_keeps_its_consent() {
        for accepts_data_loss in [false, true] {
            let mut requester = new_rpc(REQUESTER);
            let mut leader = new_rpc(LEADER);
            let target = ChangeTarget {
                node: "c",
                accepts_data_loss,
            };

            requester.wish(
                id(LEADER),
                ChangeOperation::Remove,
                target.to_wire(),
                NO_TICKET,
            );
            let (_, request) = requester.poll_talk().unwrap();
            leader.handle(id(REQUESTER), &request, &view(), now());

            let Some(Event::Wished(_, request)) = leader.poll_event() else {
                panic!("the request was not accepted")
            };
            assert_eq!(request.accepts_data_loss, Some(accepts_data_loss));
            assert_eq!(request.target(), target);
        }
    }

    /// A request without a ticket returns a plan and a ticket. Repeating it with that ticket makes the change.
    #[test]
    fn applying_plan_requires_its_single_use_ticket() {
        let mut leader = new_rpc(LEADER);
        let now = now();

        let plan = request_removal(&mut leader, NO_TICKET, now);
        assert_eq!(plan.verdict, ChangeResultKind::Plan);
        assert_eq!(plan.text, "remove the server");

        let first_use = request_removal(&mut leader, plan.ticket, now);
        assert_eq!(first_use.verdict, ChangeResultKind::Made);

        let second_use = request_removal(&mut leader, plan.ticket, now);
        assert_eq!(second_use.verdict, ChangeResultKind::Refused);
    }

    #[test]
    fn plan_cannot_be_applied_after_its_ticket_expires() {
        let mut leader = new_rpc(LEADER);
        let now = now();
        let plan = request_removal(&mut leader, NO_TICKET, now);
        assert!(plan.ticket.is_some());

        let late = request_removal(&mut leader, plan.ticket, now + TICKET_LIFETIME);

        assert_eq!(late.verdict, ChangeResultKind::Refused);
    }

    /// `wish` sends a membership change request. The leader passes an accepted one on as `Event::Wished`.
    #[test]
    fn change_request_is_accepted_only_from_an_authorised_node() {
        let mut requester = new_rpc(REQUESTER);
        let mut leader = new_rpc(LEADER);
        let context = RpcContext {
            may_wish: &|node| node != id(UNAUTHORISED),
            ignores_sender: false,
            ..view()
        };
        requester.wish(id(LEADER), ChangeOperation::Add, "d".to_owned(), NO_TICKET);
        let (_, request) = requester.poll_talk().unwrap();

        leader.handle(id(UNAUTHORISED), &request, &context, now());
        assert_eq!(leader.poll_event(), None);

        leader.handle(id(REQUESTER), &request, &context, now());
        assert_matches!(leader.poll_event(), Some(Event::Wished(..)));
    }
}
