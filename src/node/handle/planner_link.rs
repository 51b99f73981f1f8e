//! Connects the reconciler to the event loop, which owns the planners' shared state and sends the surveys.

use std::collections::{BTreeMap, BTreeSet};

use chronik_core::{membership_rpc::AgentStatusReport, node::NodeId};
use chronik_rules::planner::Update;
use tokio::sync::{mpsc, oneshot};

use super::Stopped;

/// An update of the shared state, followed by a survey that carries it.
#[derive(Debug)]
pub(crate) struct PlannerMessage {
    pub(crate) update: Update,
    pub(crate) asked: BTreeSet<NodeId>,
    pub(crate) about: BTreeSet<NodeId>,
    /// The responses, sent once the resulting shared state is published.
    pub(crate) reply: oneshot::Sender<BTreeMap<NodeId, AgentStatusReport>>,
}

/// The reconciler's end of the channel.
#[derive(Debug)]
pub(crate) struct PlannerLink(pub(crate) mpsc::Sender<PlannerMessage>);

impl PlannerLink {
    /// Applies `update` to the shared state, without surveying any other agent.
    pub(crate) async fn share(&self, update: Update) -> Result<(), Stopped> {
        self.survey(update, BTreeSet::new(), BTreeSet::new())
            .await
            .map(drop)
    }

    /// Applies `update` to the shared state, and returns the reports of the `asked` agents on the nodes in `about`.
    pub(crate) async fn survey(
        &self,
        update: Update,
        asked: BTreeSet<NodeId>,
        about: BTreeSet<NodeId>,
    ) -> Result<BTreeMap<NodeId, AgentStatusReport>, Stopped> {
        let (reply, reports) = oneshot::channel();
        let message = PlannerMessage {
            update,
            asked,
            about,
            reply,
        };

        self.0.send(message).await.map_err(|_| Stopped)?;
        reports.await.map_err(|_| Stopped)
    }
}
