//! Implements the `Handle` methods for status reports, membership RPCs, recoveries and configuration changes.

use std::collections::{BTreeMap, BTreeSet};

use chronik_core::{
    bootstrap::Reason,
    gossip::MetadataTooLarge,
    membership_rpc::{AgentStatusReport, ChangeOperation, ChangeResponse},
    node::{Endpoints, NodeId, Tags},
};
use chronik_rules::planner::Update;
use chronik_servers::{ServerStatus, ServerStep, StatusRefused};
use tokio::sync::oneshot;

use super::{
    Command, ConfigureCommand, Handle, HandleError, MembershipRpcCommand, Stopped,
    planner_message::PlannerMessage, recovery_command::RecoveryCommand,
};
use crate::snapshot::ProviderReport;

impl Handle {
    /// Reports the running server's view of its cluster, and returns its next step, if any, within three seconds. Call
    /// it again as soon as the step is done. Dropping the future tells the agent that the server has stopped.
    ///
    /// # Errors
    /// Fails if the agent has stopped or lacks `--server api`, or if the report is invalid.
    pub async fn report_status(
        &self,
        status: ServerStatus,
    ) -> Result<Option<ServerStep>, HandleError<StatusRefused>> {
        let link = self
            .status_link
            .as_ref()
            .ok_or(HandleError::Refused(StatusRefused::NotEnabled))?;

        // The server has data, but is no longer a member. `link.report` tells it to stop only once that has lasted for
        // a while, because a restarted agent may not have heard yet that its server is a learner.
        let is_removed = matches!(
            self.snapshot().founding.decision.reasons(),
            [Reason::RemovedVoter { .. }]
        );
        if is_removed && status.joins_itself && self.is_removal_recorded() {
            // The history of changes confirms the removal, and this kind of server would add itself again during that
            // delay.
            return Ok(Some(link.stop(&status)));
        }

        let is_confirmed = self.snapshot().founding.admits.is_some() || self.is_removal_recorded();
        let counts_as_removed = is_removed && !status.refutes_removal(is_confirmed);

        tokio::select! {
            step = link.report(status, counts_as_removed) => step.map_err(HandleError::Refused),
            () = self.commands.closed() => Err(Stopped.into()),
        }
    }

    /// Announces new endpoints and tags to the other nodes.
    ///
    /// # Errors
    /// `Stopped` if the agent has stopped. The inner error means that they are too large to gossip; nothing is changed.
    pub async fn announce(
        &self,
        endpoints: Endpoints,
        tags: Tags,
    ) -> Result<Result<(), MetadataTooLarge>, Stopped> {
        self.send_command(|reply| {
            Command::Configure(ConfigureCommand::Announce {
                endpoints,
                tags,
                reply,
            })
        })
        .await
    }

    /// Replaces the latest poll results of all discovery providers, keeping the given order.
    ///
    /// # Errors
    /// `Stopped` if the agent has stopped.
    pub(crate) async fn set_providers(&self, reports: Vec<ProviderReport>) -> Result<(), Stopped> {
        self.send_command(|reply| {
            Command::Configure(ConfigureCommand::Providers { reports, reply })
        })
        .await
    }

    /// Asks the other servers' agents for the state of their servers, and which of the nodes in `about` they consider
    /// down.
    ///
    /// # Errors
    /// `Stopped` if the agent has stopped.
    pub async fn survey(
        &self,
        about: BTreeSet<NodeId>,
    ) -> Result<BTreeMap<NodeId, AgentStatusReport>, Stopped> {
        self.send_command(|reply| {
            Command::MembershipRpc(MembershipRpcCommand::Survey {
                about,
                among: false,
                reply,
            })
        })
        .await
    }

    /// Asks the nodes in `about` whether and how they can reach each other.
    ///
    /// # Errors
    /// `Stopped` if the agent has stopped.
    pub async fn survey_ways(
        &self,
        about: BTreeSet<NodeId>,
    ) -> Result<BTreeMap<NodeId, AgentStatusReport>, Stopped> {
        self.send_command(|reply| {
            Command::MembershipRpc(MembershipRpcCommand::Survey {
                about,
                among: true,
                reply,
            })
        })
        .await
    }

    /// Applies `update` to the planners' shared state, without surveying any other agent.
    pub(crate) async fn share_update(&self, update: Update) -> Result<(), Stopped> {
        self.update_and_survey(update, BTreeSet::new(), BTreeSet::new())
            .await
            .map(drop)
    }

    /// Applies `update` to the planners' shared state, and returns the reports of the `asked` agents on the nodes in
    /// `about`.
    pub(crate) async fn update_and_survey(
        &self,
        update: Update,
        asked: BTreeSet<NodeId>,
        about: BTreeSet<NodeId>,
    ) -> Result<BTreeMap<NodeId, AgentStatusReport>, Stopped> {
        self.send_command(|reply| {
            Command::Planner(Box::new(PlannerMessage {
                update,
                asked,
                about,
                reply,
            }))
        })
        .await
    }

    /// Has the event loop carry out a step of a recovery. Fails if the agent is leaving or has stopped.
    pub(crate) async fn send_recovery_step<T>(
        &self,
        step: impl FnOnce(oneshot::Sender<T>) -> RecoveryCommand,
    ) -> Result<T, Stopped> {
        self.send_command(|reply| Command::Recovery(step(reply)))
            .await
    }

    /// Queues a request about the members of the server's cluster, such as adding or removing a voter, without waiting
    /// for a reply.
    ///
    /// # Errors
    /// `Stopped` if the agent has stopped.
    pub async fn membership_rpc(&self, command: MembershipRpcCommand) -> Result<(), Stopped> {
        self.commands
            .send(Command::MembershipRpc(command))
            .await
            .map_err(|_| Stopped)
    }

    /// Forwards an operator's request to add, remove or replace a cluster member to the agent of the leader. Without
    /// `ticket` it is a dry run, which returns the planned change and a one-time number. Passing that number as
    /// `ticket` carries out the plan.
    ///
    /// # Errors
    /// `Stopped` if the agent has stopped.
    pub async fn wish(
        &self,
        leader: NodeId,
        (operation, node): (ChangeOperation, String),
        ticket: Option<u64>,
    ) -> Result<ChangeResponse, Stopped> {
        self.send_command(|reply| {
            Command::MembershipRpc(MembershipRpcCommand::Wish {
                leader,
                verb: operation,
                node,
                ticket,
                reply,
            })
        })
        .await
    }
}
