//! Defines the requests that the other tasks send to the event loop.

use std::{collections::BTreeSet, net::SocketAddr};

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
use tokio::sync::{mpsc, oneshot};

use super::{
    config_command::ConfigureCommand,
    error::{HandleError, Stopped},
    membership_command::MembershipRpcCommand,
    peers_request::PeersRequest,
    planner_message::PlannerMessage,
    recovery_command::RecoveryCommand,
};

/// The reply channel for a command that must be persisted. `R` is the error type if the command is rejected.
pub type Reply<T, R = !> = oneshot::Sender<Result<T, HandleError<R>>>;

/// A request to the agent's event loop.
#[derive(Debug)]
pub enum Command {
    /// Contact these addresses now, and retry each for an hour until an agent answers.
    Join {
        /// The gossip addresses to contact.
        addrs: Vec<SocketAddr>,
        /// The outcome for each address, sent once all attempts have finished.
        reply: oneshot::Sender<Vec<JoinOutcome>>,
    },
    /// Send this agent's record, with its latest tags, to a few members.
    OfferRecord {
        /// Sent once one has taken it, or at once if there is no other member.
        reply: oneshot::Sender<()>,
    },
    /// Record the local server's id and whether it has data. When repeated, this serves as the server's heartbeat.
    Attest {
        /// The local server's id and data status.
        report: ServerReport,
        /// The reply, sent once the server's status is processed and, if necessary, persisted.
        reply: Reply<()>,
    },
    /// Get the decision on how the local server should start: wait, bootstrap a new cluster, join or resume. A decision
    /// to bootstrap is recorded on disk before it is returned.
    Ask {
        /// The server's id, if it provides one.
        server_id: Option<ServerId>,
        /// The decision on how the server should start, sent once the request is recorded on disk.
        reply: Reply<Decision>,
    },
    /// Record that the local server is about to be started.
    Begin {
        /// The local server's current id and data status.
        report: ServerReport,
        /// The decision on how the server should start (such as bootstrap, join or resume), sent once the start is
        /// recorded on disk.
        reply: Reply<Decision>,
    },
    /// Withdraw the cluster id and voter list that this agent published for its local server.
    Retract {
        /// The reply, sent once the withdrawal is on disk.
        reply: Reply<()>,
    },
    /// Publish the result of the latest poll of the local server, such as its leader and member list.
    See {
        /// The server's state, to be published as part of the agent's state.
        seen: Box<PolledServerStatus>,
        /// True if the server failed several polls in a row, or is in the wrong cluster.
        is_silent: bool,
        /// The voter list that the local server reports, if it has persistently differed from the list that the agent
        /// has on record.
        list: Option<EstablishedReport>,
    },
    /// Exchange a request with other agents about the members of the server's cluster, such as adding or removing a
    /// voter.
    MembershipRpc(MembershipRpcCommand),
    /// Update the planners' shared state, and survey other agents.
    #[expect(private_interfaces, reason = "only this crate sends it")]
    Planner(Box<PlannerMessage>),
    /// A request about the seats.
    #[expect(private_interfaces, reason = "only this crate sends it")]
    Peers(PeersRequest),
    /// A step of a disaster recovery. An agent that is leaving drops it.
    #[expect(private_interfaces, reason = "only this crate sends it")]
    Recovery(RecoveryCommand),
    /// A request caused by a configuration change.
    Configure(ConfigureCommand),
    /// An operator's command that resolves a split brain, in which several clusters have the same name. It either keeps
    /// one cluster and gives up the others, or gives up that one.
    Resolve {
        /// The id of the cluster to keep or retire.
        cluster_id: ClusterId,
        /// The operator's choice: keep or retire.
        verdict: ClusterResolution,
        /// The operator's name, if given.
        by: Option<PersonName>,
        /// The reply, sent once the operator's command is persisted or rejected.
        reply: Reply<(), ResolveRefused>,
    },
    /// An operator's command that declares a node or address permanently gone.
    Vouch {
        /// The node or address that is gone.
        gone: GoneTarget,
        /// The operator's name, if given.
        by: Option<PersonName>,
        /// The reply, sent once the operator's command is persisted or rejected.
        reply: Reply<(), VouchRefused>,
    },
    /// An operator's command to remove a failed or departed member from every node's member list.
    Forget {
        /// The member to remove.
        id: NodeId,
        /// The operator's name, if given.
        by: Option<PersonName>,
        /// The reply, sent once the removal is persisted or rejected. It is true if the removed member may have voted
        /// in bootstrap, and therefore still counts towards the maximum number of servers.
        reply: Reply<bool, ForgetRefused>,
    },
    /// Record that the local server's cluster is running, and store its voter list.
    Establish {
        /// The cluster's id and voters, as reported by the server.
        report: EstablishedReport,
        /// The reply, sent once the voter list is persisted or rejected.
        reply: Reply<(), ReportRefused>,
    },
    /// An operator's command that forces a new cluster to be bootstrapped, with the given nodes as its initial members.
    Override {
        /// The nodes that will bootstrap the new cluster.
        founders: BTreeSet<NodeId>,
        /// The operator's consent to data loss, required if a cluster has already formed.
        data_loss: DataLoss,
        /// The operator's name, if given.
        by: Option<PersonName>,
        /// The new cluster's id.
        reply: Reply<ClusterId, OverrideRefused>,
    },
    /// An operator's request that this node forget its cluster and restart as a new node.
    Reset {
        /// The operator's consent to data loss, required if the cluster has already formed.
        data_loss: DataLoss,
        /// The operator's name, if given.
        by: Option<PersonName>,
        /// The new node id, under which the agent restarts.
        reply: Reply<NodeId, ResetRefused>,
    },
    /// Replace the gossip keyring, or record why the key file could not be loaded.
    SetKeyring {
        /// The new keyring, or the load error.
        keyring: Result<Keyring, String>,
        /// The reply, sent once the keyring is in use.
        reply: oneshot::Sender<()>,
    },
    /// Ask every member for the state of its keyring.
    Keys {
        /// A keyring change for each member to apply first.
        change: Option<KeyChange>,
        /// The members' responses, sent once all have arrived; `None` if gossip is not encrypted.
        reply: oneshot::Sender<Option<Vec<MemberKeys>>>,
    },
    /// Leave the cluster at the current address, in order to rejoin at a new one.
    Move,
    /// Leave the cluster gracefully and stop.
    Leave {
        /// The reply, sent once the leave has been announced.
        reply: oneshot::Sender<()>,
    },
}

/// An operator's choice to keep or abandon a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClusterResolution {
    /// Keep this cluster, and retire all others with the same name.
    Keep,
    /// Give up this cluster.
    Over,
}

/// The outcome of a join attempt to one address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinOutcome {
    /// The address that was contacted.
    pub addr: SocketAddr,
    /// The error, or `None` on success. Reaching this node itself counts as a failure.
    pub error: Option<String>,
}

/// Sends the command that `build` makes from a reply channel, and waits for the reply.
pub(super) async fn send<T>(
    commands: &mpsc::Sender<Command>,
    build: impl FnOnce(oneshot::Sender<T>) -> Command,
) -> Result<T, Stopped> {
    let (reply, answer) = oneshot::channel();

    commands.send(build(reply)).await.map_err(|_| Stopped)?;
    answer.await.map_err(|_| Stopped)
}
