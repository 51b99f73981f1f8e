//! Defines the commands about the seats.

use chronik_core::{
    bootstrap::DataLoss,
    seats::{Asker, CreatorRefused, NoPeers, Peers, RecordAs, RenewalRefused, SeatReport},
};
use tokio::sync::oneshot;

use super::error::HandleError;

type Reply<T, R> = oneshot::Sender<Result<T, HandleError<R>>>;

#[derive(Debug)]
pub(crate) enum PeersRequest {
    Ask {
        asker: Asker,
        /// True if the same HTTP request has asked before.
        is_retry: bool,
        reply: Reply<Peers, NoPeers>,
    },
    CheckReport {
        report: Box<SeatReport>,
        reply: Reply<RecordAs, NoPeers>,
    },
    RefuseDirectory {
        reply: Reply<(), !>,
    },
    IsReportPending {
        reply: Reply<bool, !>,
    },
    /// An operator's command to make this host the creator of the cluster.
    OrderCreation {
        loss: DataLoss,
        reply: Reply<(), CreatorRefused>,
    },
    /// An operator's command to give the seats of a lost majority to the waiting hosts.
    RenewVoters {
        reply: Reply<bool, RenewalRefused>,
    },
    /// An operator's word that the former host of the local data no longer runs it.
    DeclareDataMoved {
        reply: Reply<bool, !>,
    },
}
