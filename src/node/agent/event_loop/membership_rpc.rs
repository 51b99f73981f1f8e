//! Routes membership RPCs between the state machine, the API and the reconciler, which manages the local server.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Instant,
};

use chronik_core::{
    machine::Machine,
    membership_rpc::{AgentStatusReport, ChangeResponse, ChangeResult, ChangeResultKind, Event},
    node::{NodeId, Role},
};
use tokio::sync::{mpsc, oneshot};

use super::pending_replies::PendingReplies;
use crate::handle::{
    MembershipRpcCommand,
    operator_requests::{ChangeRequester, QueuedChangeRequest},
    planner_message::PlannerMessage,
};

/// Capacity of the queue of membership change requests. It is small because operators issue few.
pub(crate) const MAX_QUEUED_REQUESTS: usize = 8;

/// The in-flight membership RPCs, with the clients that are waiting for other nodes to respond.
pub(crate) struct MembershipRpcRouter {
    /// The channel to the reconciler, which handles membership change requests if the local server is the leader.
    reconciler: mpsc::Sender<QueuedChangeRequest>,
    surveys: BTreeMap<u64, oneshot::Sender<BTreeMap<NodeId, AgentStatusReport>>>,
    forwarded_requests: BTreeMap<u64, oneshot::Sender<ChangeResponse>>,
}

impl MembershipRpcRouter {
    pub(crate) fn new(reconciler: mpsc::Sender<QueuedChangeRequest>) -> Self {
        Self {
            reconciler,
            surveys: BTreeMap::new(),
            forwarded_requests: BTreeMap::new(),
        }
    }

    /// Handles a membership command from a local client.
    pub(crate) fn handle_command(
        &mut self,
        command: MembershipRpcCommand,
        machine: &mut Machine,
        replies: &mut PendingReplies,
        now: Instant,
    ) {
        match command {
            // A survey asks other live agents for their status reports: those in `about` if `asks_subjects`, and
            // otherwise the servers. Its reply is sent when it ends. Replies whose clients have gone are dropped here.
            MembershipRpcCommand::Survey {
                about,
                among: asks_subjects,
                reply,
            } => {
                let recipients = survey_recipients(machine, &about, asks_subjects);
                let number = machine.membership_rpc().survey(recipients, &about, now);

                self.surveys.retain(|_, reply| !reply.is_closed());
                self.surveys.insert(number, reply);
            }
            // Each of these agents receives its server's admission status: added, or the reason to wait.
            MembershipRpcCommand::Tell(statuses) => {
                for (to, status) in statuses {
                    machine.membership_rpc().tell(to, status);
                }
            }
            // An operator asks to add, remove or replace a member. A ticket from an earlier dry run confirms its plan.
            // The leader's agent checks the ticket only in a forwarded request, where it prevents a replay. From a
            // local client, any ticket will do.
            MembershipRpcCommand::Wish {
                leader,
                verb: operation,
                node,
                ticket,
                reply,
            } => {
                // The leader's agent handles a change request itself, and any other agent forwards it there. A request
                // without a ticket is a dry run.
                if leader == machine.me().id {
                    let queued = QueuedChangeRequest {
                        operation,
                        node,
                        execute: ticket.is_some(),
                        requester: ChangeRequester::Local(reply),
                    };
                    self.send_to_reconciler(queued, machine, now);
                } else {
                    let number = machine
                        .membership_rpc()
                        .wish(leader, operation, node, ticket);
                    self.forwarded_requests
                        .retain(|_, reply| !reply.is_closed());
                    self.forwarded_requests.insert(number, reply);
                }
            }
            // An operator recovers from a lost quorum by making the local server the cluster's only voter.
            MembershipRpcCommand::Recover { cluster_id, reply } => {
                let result = machine.recover(cluster_id, now);
                replies.reply_after_write(reply, result);
            }
            // The reconciler has a result for a change request that another agent has forwarded.
            MembershipRpcCommand::Grant {
                to,
                wish: request,
                granted,
            } => {
                machine
                    .membership_rpc()
                    .answer_wish(to, &request, granted, now);
            }
        }
    }

    /// Applies the planner's update to the shared state, and starts its survey.
    pub(crate) fn handle_planner_message(
        &mut self,
        message: PlannerMessage,
        machine: &mut Machine,
        now: Instant,
    ) {
        machine
            .membership_rpc()
            .replica()
            .update(message.update, now);

        let number = machine
            .membership_rpc()
            .survey(message.asked, &message.about, now);
        self.surveys.insert(number, message.reply);
    }

    /// Handles a membership RPC event from the state machine.
    pub(crate) fn handle_event(&mut self, event: Event, machine: &mut Machine, now: Instant) {
        match event {
            // A survey has ended. It went only to other agents, so this agent adds its own status report.
            Event::Surveyed(number, mut reports) => {
                if let Some(reply) = self.surveys.remove(&number) {
                    reports.insert(machine.me().id, machine.account(now));
                    // The reconciler may have ended.
                    reply.send(reports).ok();
                }
            }
            // The leader's agent has answered a change request that this agent forwarded.
            Event::Outcome(number, outcome) => {
                if let Some(reply) = self.forwarded_requests.remove(&number) {
                    // The client may have gone.
                    reply.send(outcome).ok();
                }
            }
            // Another agent has forwarded a change request. One without a ticket is a dry run.
            Event::Wished(from, request) => {
                let queued = QueuedChangeRequest {
                    operation: request.verb,
                    node: request.node.clone(),
                    execute: request.ticket.is_some(),
                    requester: ChangeRequester::Remote(from, request),
                };
                self.send_to_reconciler(queued, machine, now);
            }
        }
    }

    /// Queues a change request for the reconciler. If that is impossible, sends a refusal to the requester.
    fn send_to_reconciler(
        &mut self,
        queued: QueuedChangeRequest,
        machine: &mut Machine,
        now: Instant,
    ) {
        let Err(error) = self.reconciler.try_send(queued) else {
            return;
        };

        let text = match error {
            mpsc::error::TrySendError::Full(_) => {
                "too many membership change requests are queued: retry in a moment"
            }
            mpsc::error::TrySendError::Closed(_) => {
                "this agent has no --server: run the command on an agent that has one, \
                 or restart this agent with --server"
            }
        };
        let refusal = ChangeResult {
            verdict: ChangeResultKind::Refused,
            text: text.to_owned(),
            newcomer: None,
        };

        match error.into_inner().requester {
            ChangeRequester::Local(reply) => {
                // The client may have gone.
                reply.send(ChangeResponse::here(refusal)).ok();
            }
            ChangeRequester::Remote(to, request) => {
                machine
                    .membership_rpc()
                    .answer_wish(to, &request, refusal, now);
            }
        }
    }
}

/// Returns the other live members that a survey goes to: its `subjects` if it `asks_subjects`, and otherwise the servers.
fn survey_recipients(
    machine: &Machine,
    subjects: &BTreeSet<NodeId>,
    asks_subjects: bool,
) -> BTreeSet<NodeId> {
    let me = machine.me().id;

    let mut recipients = BTreeSet::new();
    for member in machine.membership().active() {
        let is_asked = if asks_subjects {
            subjects.contains(&member.id)
        } else {
            member.role == Role::Server
        };
        if is_asked && member.id != me {
            recipients.insert(member.id);
        }
    }
    recipients
}
