//! Routes membership RPCs between the state machine, the API and the reconciler, which manages the local server.

use std::{collections::BTreeMap, time::Instant};

use chronik_core::{
    machine::Machine,
    membership::Member,
    membership_rpc::{
        AgentStatusReport, ChangeRequest, ChangeResponse, ChangeResult, ChangeResultKind, Event,
    },
    node::{NodeId, Role},
};
use tokio::sync::{mpsc, oneshot};

use super::pending_replies::PendingReplies;
use crate::handle::{
    MembershipRpcCommand,
    operator_requests::{ChangeRequester, QueuedChangeRequest},
    planner_link::PlannerMessage,
};

/// Capacity of the queue of membership change requests. It is small because operators issue few.
pub(super) const MAX_QUEUED_REQUESTS: usize = 8;

/// The in-flight membership RPCs, with the clients that are waiting for other nodes to respond.
pub(super) struct MembershipRpcRouter {
    /// The channel to the reconciler, which handles membership change requests if the local server is the leader.
    reconciler: mpsc::Sender<QueuedChangeRequest>,
    surveys: BTreeMap<u64, oneshot::Sender<BTreeMap<NodeId, AgentStatusReport>>>,
    forwarded_requests: BTreeMap<u64, oneshot::Sender<ChangeResponse>>,
}

impl MembershipRpcRouter {
    pub(super) fn new(reconciler: mpsc::Sender<QueuedChangeRequest>) -> Self {
        Self {
            reconciler,
            surveys: BTreeMap::new(),
            forwarded_requests: BTreeMap::new(),
        }
    }

    /// Handles a membership command from a local client.
    pub(super) fn handle_command(
        &mut self,
        command: MembershipRpcCommand,
        machine: &mut Machine,
        replies: &mut PendingReplies,
        now: Instant,
    ) {
        match command {
            MembershipRpcCommand::Survey {
                about,
                among,
                reply,
            } => {
                let me = machine.me().id;
                let is_asked = |member: &&Member| {
                    member.id != me
                        && if among {
                            about.contains(&member.id)
                        } else {
                            member.role == Role::Server
                        }
                };
                let asked = machine
                    .membership()
                    .active()
                    .filter(is_asked)
                    .map(|member| member.id)
                    .collect();
                let number = machine.council().survey(asked, &about, now);
                self.surveys.retain(|_, reply| !reply.is_closed());
                self.surveys.insert(number, reply);
            }
            MembershipRpcCommand::Tell(statuses) => {
                statuses
                    .into_iter()
                    .for_each(|(to, status)| machine.council().tell(to, status));
            }
            MembershipRpcCommand::Wish {
                leader,
                verb,
                node,
                ticket,
                reply,
            } if leader == machine.me().id => {
                let queued = QueuedChangeRequest {
                    operation: verb,
                    node,
                    execute: ticket.is_some(),
                    requester: ChangeRequester::Local(reply),
                };
                self.send_to_reconciler(queued, machine, now);
            }
            MembershipRpcCommand::Wish {
                leader,
                verb,
                node,
                ticket,
                reply,
            } => {
                let number = machine.council().wish(leader, verb, node, ticket);
                self.forwarded_requests
                    .retain(|_, reply| !reply.is_closed());
                self.forwarded_requests.insert(number, reply);
            }
            MembershipRpcCommand::Recover { cluster_id, reply } => {
                let taken = machine.bootstrap().recover(cluster_id, now);
                replies.reply_after_write(reply, taken);
            }
            MembershipRpcCommand::Grant {
                to,
                wish: request,
                granted,
            } => {
                machine.council().answer_wish(to, &request, granted, now);
            }
        }
    }

    /// Applies the planner's update to the shared state, and starts its survey.
    pub(super) fn handle_planner_message(
        &mut self,
        message: PlannerMessage,
        machine: &mut Machine,
        now: Instant,
    ) {
        machine.council().replica().update(message.update, now);
        self.surveys.insert(
            machine.council().survey(message.asked, &message.about, now),
            message.reply,
        );
    }

    /// Handles a membership RPC event from the state machine.
    pub(super) fn handle_event(&mut self, event: Event, machine: &mut Machine, now: Instant) {
        match event {
            Event::Surveyed(number, mut reports) => {
                if let Some(reply) = self.surveys.remove(&number) {
                    reports.insert(machine.me().id, machine.account(now));
                    // The reconciler may have ended.
                    reply.send(reports).ok();
                }
            }
            Event::Outcome(number, outcome) => {
                if let Some(reply) = self.forwarded_requests.remove(&number) {
                    // The client may have gone.
                    reply.send(outcome).ok();
                }
            }
            Event::Wished(from, request) => {
                let ChangeRequest {
                    verb, node, ticket, ..
                } = request.clone();
                let requester = ChangeRequester::Remote(from, request);
                self.send_to_reconciler(
                    QueuedChangeRequest {
                        operation: verb,
                        node,
                        execute: ticket.is_some(),
                        requester,
                    },
                    machine,
                    now,
                );
            }
        }
    }

    fn send_to_reconciler(
        &mut self,
        queued: QueuedChangeRequest,
        machine: &mut Machine,
        now: Instant,
    ) {
        let Err(refused) = self.reconciler.try_send(queued) else {
            return;
        };
        let text = match refused {
            mpsc::error::TrySendError::Full(_) => {
                "too many membership change requests are queued: retry in a moment"
            }
            mpsc::error::TrySendError::Closed(_) => {
                "this agent has no --server: run the command on an agent that has one, or restart this agent with \
                 --server"
            }
        };
        let granted = ChangeResult {
            verdict: ChangeResultKind::Refused,
            text: text.to_owned(),
            newcomer: None,
        };
        match refused.into_inner().requester {
            ChangeRequester::Local(reply) => drop(reply.send(ChangeResponse::here(granted))),
            ChangeRequester::Remote(to, request) => {
                machine.council().answer_wish(to, &request, granted, now)
            }
        }
    }
}
