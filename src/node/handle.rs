//! Provides the in-process client of a running agent, which reads the latest snapshot and sends commands.

mod command;
mod config_command;
mod error;
pub mod live_config;
mod loop_channels;
mod membership_command;
pub(crate) mod operator_requests;
pub(crate) mod peers_link;
mod peers_request;
pub(crate) mod planner_message;
mod recheck;
pub(crate) mod recovery_command;
mod request_methods;
pub(crate) mod server_metrics;
pub(crate) mod user_event_link;

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use chronik_core::{
    bootstrap::{
        ClusterId, DataLoss, Decision, EstablishedReport, ForgetRefused, GoneTarget,
        OverrideRefused, ReportRefused, ResetRefused, ResolveRefused, ServerId, ServerReport,
        VouchRefused,
    },
    node::{NodeId, PersonName},
    wire::{KeyChange, Keyring, MemberKeys},
};
use chronik_servers::PolledServerStatus;
use tokio::sync::{mpsc, oneshot, watch};

use crate::{
    api::status::ClusterStatus,
    operator::{
        state::OperatorState,
        status::{assessed::AssessedStatus, current},
    },
    snapshot::Snapshot,
    storage::location::request::{CloneRequest, CloneTask},
};

pub(crate) use self::loop_channels::{LoopChannels, SeatTurn};
pub use self::{
    command::{ClusterResolution, Command, JoinOutcome, Reply},
    config_command::ConfigureCommand,
    error::{HandleError, Stopped, Unwritten},
    membership_command::MembershipRpcCommand,
};

/// Time after which a record is offered to other members.
const OFFER_TIMEOUT: Duration = Duration::from_secs(1);

/// The connection to the task that holds back a possible copy.
#[derive(Debug, Clone)]
pub(crate) struct QuarantineLink {
    /// The operator's requests, each with the channel for its refusal.
    pub(crate) requests: mpsc::Sender<(CloneRequest, oneshot::Sender<Result<(), String>>)>,
    pub(crate) task: Option<CloneTask>,
}

/// A cheaply cloneable handle for querying and controlling a running agent.
#[derive(Debug, Clone)]
pub struct Handle {
    snapshots: watch::Receiver<Arc<Snapshot>>,
    commands: mpsc::Sender<Command>,
    pub(crate) channels: Arc<LoopChannels>,
    pub(crate) quarantine: watch::Sender<Option<QuarantineLink>>,
    /// Set with `--server api`.
    pub(crate) status_link: Option<chronik_servers::StatusLink>,
    pub(crate) peers: peers_link::PeersLink,
    pub(crate) operator: Arc<OperatorState>,
}

impl Handle {
    /// Creates a handle from the channels that carry an agent's published state and its commands.
    pub fn new(snapshots: watch::Receiver<Arc<Snapshot>>, commands: mpsc::Sender<Command>) -> Self {
        Self {
            snapshots,
            commands,
            channels: Arc::default(),
            quarantine: watch::Sender::default(),
            status_link: None,
            peers: peers_link::PeersLink::default(),
            operator: Arc::default(),
        }
    }

    /// Returns the agent's latest published state.
    pub fn snapshot(&self) -> Arc<Snapshot> {
        self.snapshots.borrow().clone()
    }

    /// Returns a receiver that is notified of each change to the published state.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Arc<Snapshot>> {
        self.snapshots.clone()
    }

    /// Returns the response to `GET /v1/status`.
    pub(crate) fn status(&self) -> ClusterStatus {
        self.assessed_status().report.response.clone()
    }

    /// Returns the current status, with its snapshot and the state of each host.
    pub(crate) fn assessed_status(&self) -> Arc<AssessedStatus> {
        current::status(&self.operator, || self.snapshot(), chronik_os::clock::now())
    }

    /// Returns whose list of voters counts.
    pub(crate) fn roster(&self) -> chronik_core::roster::Roster {
        self.snapshot().roster.clone()
    }

    /// Asks the voters to let this host go permanently, or withdraws that.
    pub(crate) fn set_retiring(&self, is_retiring: bool) {
        if self.channels.is_retiring.send_replace(is_retiring) != is_retiring {
            self.channels.refresh.notify_one();
        }
    }

    /// Tells the status whether the handler `id` is failing. If it is, `shown` is its value of `--on`.
    pub(crate) fn set_handler_failing(&self, id: &str, shown: Option<String>) {
        self.operator.set_handler_failing(id, shown);
    }

    /// Returns the change index of the planners' verdict.
    pub(crate) fn verdict_index(&self) -> u64 {
        self.operator.verdict_index()
    }

    /// Returns the members and endpoints that clients can use, and whether those are all.
    pub(crate) fn view(&self) -> Arc<chronik_core::view::View> {
        self.snapshot().view.clone()
    }

    pub(crate) fn server_metrics(&self) -> server_metrics::ServerMetrics {
        self.operator.server_metrics()
    }

    /// Returns true if the history of membership changes says why the local server was removed.
    fn is_removal_recorded(&self) -> bool {
        self.operator.is_removal_recorded(self.snapshot().about.id)
    }

    /// Waits for the agent's published state to satisfy `ready`, which it may do already.
    ///
    /// # Errors
    /// `Stopped` if the agent stops first.
    pub async fn wait_for(
        &self,
        mut ready: impl FnMut(&Snapshot) -> bool,
    ) -> Result<Arc<Snapshot>, Stopped> {
        let mut snapshots = self.snapshots.clone();
        let mut operator_state = self.operator.subscribe();

        loop {
            let snapshot = snapshots.borrow_and_update().clone();
            if ready(&snapshot) {
                return Ok(snapshot);
            }

            // `ready` may read the operator's state too, so a change there is also a reason to check again.
            tokio::select! {
                changed = snapshots.changed() => changed.map_err(|_| Stopped)?,
                Ok(()) = operator_state.changed() => {}
            }
        }
    }

    /// Waits until the agents have decided how the local server should start, and that decision is on disk. Never
    /// returns [`Decision::Wait`]; in the meantime, [`Self::snapshot`] shows what the agent is waiting for.
    ///
    /// Call this only on the server's behalf. A decision to bootstrap is recorded as delivered, so that a server that
    /// later loses its data does not bootstrap again.
    ///
    /// Call it again after every restart: once [`Self::establish`] has reported the cluster, [`Decision::Bootstrap`]
    /// becomes [`Decision::Resume`].
    ///
    /// # Errors
    /// Fails if the agent stops first, or if the disk write fails.
    pub async fn decision(&self) -> Result<Decision, HandleError<!>> {
        let is_wait = |decision: &Decision| matches!(decision, Decision::Wait { .. });
        loop {
            let decided = self
                .wait_for(|snapshot| !is_wait(&snapshot.founding.decision))
                .await?;
            let decision = decided.founding.decision.clone();
            if !matches!(decision, Decision::Bootstrap(_)) {
                return Ok(decision);
            }

            // Asking records the decision as delivered. It may have become `Wait` again in the meantime.
            let recorded = self.ask_decision(None).await?;
            if !is_wait(&recorded) {
                return Ok(recorded);
            }
        }
    }

    /// Tries to join the agents at `addrs` now. Returns the outcome for each address.
    ///
    /// # Errors
    /// `Stopped` if the agent has stopped.
    pub async fn join(&self, addrs: Vec<SocketAddr>) -> Result<Vec<JoinOutcome>, Stopped> {
        self.send_command(|reply| Command::Join { addrs, reply })
            .await
    }

    /// Returns once another member has this agent's latest tags, or at once if there is none.
    pub(crate) async fn hand_record_over(&self) -> Result<(), Stopped> {
        loop {
            let offer = self.send_command(|reply| Command::OfferRecord { reply });
            if let Ok(result) = tokio::time::timeout(OFFER_TIMEOUT, offer).await {
                return result;
            }
        }
    }

    /// Tells the agent the local server's id and whether it has data. When repeated, this serves as the server's
    /// heartbeat.
    ///
    /// # Errors
    /// `Stopped` if the agent has stopped. A failed disk write is not an error here; if it matters, the decision
    /// reports a `fault`.
    pub async fn attest(&self, report: ServerReport) -> Result<(), Stopped> {
        // The report is repeated every few seconds, so one failed write does not lose it.
        self.send_command(|reply| Command::Attest { report, reply })
            .await
            .map(|_: Result<(), HandleError<!>>| ())
    }

    /// Returns the current decision on how the local server should start, and records that the server has been given
    /// it. `server_id` is the server's own id, if it has one.
    ///
    /// # Errors
    /// Fails if the agent has stopped or a needed write fails. The decision must then not be passed to the server.
    pub async fn ask_decision(
        &self,
        server_id: Option<ServerId>,
    ) -> Result<Decision, HandleError<!>> {
        self.send_command(|reply| Command::Ask { server_id, reply })
            .await?
    }

    /// Records that the local server is about to start, and returns the decision on how it should start, such as
    /// bootstrap, join or resume.
    ///
    /// # Errors
    /// Fails if the agent has stopped or a needed write fails. The server must then not be started.
    pub async fn begin(&self, report: ServerReport) -> Result<Decision, HandleError<!>> {
        self.send_command(|reply| Command::Begin { report, reply })
            .await?
    }

    /// Withdraws the cluster id and voter list that this agent published for its local server.
    ///
    /// # Errors
    /// Fails if the agent has stopped or the disk write fails.
    pub async fn retract(&self) -> Result<(), HandleError<!>> {
        self.send_command(|reply| Command::Retract { reply })
            .await?
    }

    /// Publishes the result of the latest poll of the local server, such as its leader and member list.
    ///
    /// # Errors
    /// `Stopped` if the agent has stopped.
    pub async fn see(
        &self,
        seen: PolledServerStatus,
        is_silent: bool,
        list: Option<EstablishedReport>,
    ) -> Result<(), Stopped> {
        #[expect(
            clippy::disallowed_methods,
            reason = "the handle is outside the sans-IO core"
        )]
        let now = Instant::now();
        // The operator's state gets the result directly. The event loop then marks the server as down if `is_silent` is
        // set: it has stopped, keeps failing its polls, or is not the expected one. `list` is the server's voter list
        // if that keeps differing from the agents'. It corrects theirs, or else causes a warning, which `None` clears.
        self.operator.handle_poll(&seen, now);

        let command = Command::See {
            seen: Box::new(seen),
            is_silent,
            list,
        };
        self.commands.send(command).await.map_err(|_| Stopped)
    }

    /// Resolves a split brain, in which several clusters have the same name. Depending on `verdict`, either keeps the
    /// given cluster and gives up the others, or gives up the given cluster.
    ///
    /// # Errors
    /// Fails if the agent has stopped, no such cluster is active, or the disk write fails.
    pub async fn resolve(
        &self,
        cluster_id: ClusterId,
        verdict: ClusterResolution,
        by: Option<PersonName>,
    ) -> Result<(), HandleError<ResolveRefused>> {
        self.send_command(|reply| Command::Resolve {
            cluster_id,
            verdict,
            by,
            reply,
        })
        .await?
    }

    /// Declares a node or address permanently gone, so that it no longer counts in bootstrap.
    ///
    /// # Errors
    /// Fails if the agent has stopped, the node is alive or is not counted anyway, or the disk write fails.
    pub async fn vouch(
        &self,
        gone: GoneTarget,
        by: Option<PersonName>,
    ) -> Result<(), HandleError<VouchRefused>> {
        self.send_command(|reply| Command::Vouch { gone, by, reply })
            .await?
    }

    /// Removes a failed or departed member from every node's member list, until it proves to be alive again. Returns
    /// true if it still counts towards the maximum number of servers, because it may have voted in bootstrap.
    ///
    /// # Errors
    /// Fails if the agent has stopped, the member is alive or unknown, or the disk write fails.
    pub async fn forget(
        &self,
        id: NodeId,
        by: Option<PersonName>,
    ) -> Result<bool, HandleError<ForgetRefused>> {
        self.send_command(|reply| Command::Forget { id, by, reply })
            .await?
    }

    /// Tells the agent that the local server's cluster is running, and who its voters are.
    ///
    /// # Errors
    /// Fails if the agent has stopped, the voter list contradicts known state, or the disk write fails (then retry).
    pub async fn establish(
        &self,
        report: EstablishedReport,
    ) -> Result<(), HandleError<ReportRefused>> {
        self.send_command(|reply| Command::Establish { report, reply })
            .await?
    }

    /// Declares the local server the only voter from now on, so that it recovers as a single-server cluster.
    ///
    /// # Errors
    /// Fails if the agent has stopped, this node has no authority over the voter list, or the disk write fails.
    pub async fn recover(&self, cluster_id: ClusterId) -> Result<(), HandleError<ReportRefused>> {
        self.send_command(|reply| {
            Command::MembershipRpc(MembershipRpcCommand::Recover { cluster_id, reply })
        })
        .await?
    }

    /// Forces a new cluster to be bootstrapped with exactly these nodes as its initial members, overriding what the
    /// agents have agreed so far. Returns the new cluster's id.
    ///
    /// # Errors
    /// Fails if the agent has stopped, the override is rejected, or the disk write fails.
    pub async fn override_founders(
        &self,
        founders: BTreeSet<NodeId>,
        data_loss: DataLoss,
        by: Option<PersonName>,
    ) -> Result<ClusterId, HandleError<OverrideRefused>> {
        self.send_command(|reply| Command::Override {
            founders,
            data_loss,
            by,
            reply,
        })
        .await?
    }

    /// Makes this node forget its cluster and restart as a new node. Returns the new node id.
    ///
    /// # Errors
    /// Fails if the agent has stopped, the cluster is established and data loss is not accepted, or the write fails.
    pub async fn reset(
        &self,
        data_loss: DataLoss,
        by: Option<PersonName>,
    ) -> Result<NodeId, HandleError<ResetRefused>> {
        self.send_command(|reply| Command::Reset {
            data_loss,
            by,
            reply,
        })
        .await?
    }

    /// Replaces the gossip keyring, or records why it could not be loaded. Does nothing if the agent was started
    /// without keys.
    ///
    /// # Errors
    /// `Stopped` if the agent has stopped.
    pub async fn set_keyring(&self, keyring: Result<Keyring, String>) -> Result<(), Stopped> {
        self.send_command(|reply| Command::SetKeyring { keyring, reply })
            .await
    }

    /// Queries every member's keyring, after asking it to apply `change`. Members apply the change asynchronously, so
    /// query again to confirm it. Returns `None` if the agent was started without keys.
    ///
    /// # Errors
    /// `Stopped` if the agent has stopped.
    pub async fn keys(
        &self,
        change: Option<KeyChange>,
    ) -> Result<Option<Vec<MemberKeys>>, Stopped> {
        self.send_command(|reply| Command::Keys { change, reply })
            .await
    }

    /// Leaves the cluster at the current address, in order to rejoin at a new one.
    pub(crate) async fn leave_to_move(&self) {
        // If the agent has already stopped, there is nothing to move.
        self.commands.send(Command::Move).await.ok();
    }

    /// Leaves the cluster gracefully and stops the agent.
    ///
    /// # Errors
    /// `Stopped` if the agent has already stopped.
    pub async fn leave(&self) -> Result<(), Stopped> {
        self.send_command(|reply| Command::Leave { reply }).await
    }

    async fn send_command<T>(
        &self,
        build: impl FnOnce(oneshot::Sender<T>) -> Command,
    ) -> Result<T, Stopped> {
        command::send(&self.commands, build).await
    }
}
