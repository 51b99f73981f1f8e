//! Carries the requests about the seats to the event loop, and the news of their changes back.

use std::future::pending;

use chronik_core::{
    bootstrap::DataLoss,
    seats::{
        Asker, CreatorRefused, NoPeers, Peers, RecordAs, RenewalRefused, SeatReport, SeatsVersion,
    },
};
use tokio::sync::{mpsc, watch};

pub(crate) use super::peers_request::PeersRequest;
use super::{
    command::{self, Command, Reply},
    error::{HandleError, Stopped},
};

/// The event loop's end of the link.
#[derive(Debug)]
pub(crate) struct SeatsNotifier(watch::Sender<Option<SeatsVersion>>);

impl SeatsNotifier {
    /// Wakes the requests that wait for a change of the seats, if `version` is one.
    pub(crate) fn publish(&self, version: Option<SeatsVersion>) {
        self.0
            .send_if_modified(|known| std::mem::replace(known, version) != version);
    }
}

/// The API's end of the link. It is unconnected in a handle that an embedder has created.
#[derive(Debug, Clone, Default)]
pub(crate) struct PeersLink(Option<Connection>);

#[derive(Debug, Clone)]
struct Connection {
    commands: mpsc::Sender<Command>,
    version: watch::Receiver<Option<SeatsVersion>>,
}

impl PeersLink {
    /// Creates both ends of a link whose requests are sent as `commands`.
    pub(crate) fn new(commands: mpsc::Sender<Command>) -> (Self, SeatsNotifier) {
        let (version_tx, version) = watch::channel(None);

        let connection = Connection { commands, version };
        (Self(Some(connection)), SeatsNotifier(version_tx))
    }

    /// Completes with the first change of the seats after this call, or when the agent stops. Call it before the
    /// request whose answer the change would outdate.
    pub(crate) fn next_change(&self) -> impl Future<Output = ()> + use<> {
        let mut version = self.0.as_ref().map(|link| link.version.clone());
        if let Some(version) = &mut version {
            version.mark_unchanged();
        }

        async move {
            match version {
                Some(mut version) => version.changed().await.unwrap_or_default(),
                None => pending().await,
            }
        }
    }

    /// Returns this host's seat and peers, once anything that the answer depends on is on disk.
    pub(crate) async fn ask(
        &self,
        asker: Asker,
        is_retry: bool,
    ) -> Result<Peers, HandleError<NoPeers>> {
        self.send(|reply| PeersRequest::Ask {
            asker,
            is_retry,
            reply,
        })
        .await
    }

    /// Fails if the reported data may not start on this host, or if the server may not create its cluster yet.
    /// Returns `None` from an embedder's handle, which has no seats.
    pub(crate) async fn check_report(
        &self,
        report: SeatReport,
    ) -> Result<Option<RecordAs>, HandleError<NoPeers>> {
        if self.0.is_none() {
            return Ok(None);
        }

        let report = Box::new(report);
        self.send(|reply| PeersRequest::CheckReport { report, reply })
            .await
            .map(Some)
    }

    /// Tells the other agents that the local server cannot start on its directory.
    pub(crate) async fn refuse_directory(&self) -> Result<(), HandleError<!>> {
        self.send(|reply| PeersRequest::RefuseDirectory { reply })
            .await
    }

    /// Returns true if the voters are about to agree that this host's seat is full.
    pub(crate) async fn is_report_pending(&self) -> bool {
        let is_pending = self.send(|reply| PeersRequest::IsReportPending { reply });
        is_pending.await.unwrap_or(false)
    }

    /// Returns once this agent has accepted the command. The other voters have yet to agree.
    pub(crate) async fn order_creation(
        &self,
        loss: DataLoss,
    ) -> Result<(), HandleError<CreatorRefused>> {
        self.send(|reply| PeersRequest::OrderCreation { loss, reply })
            .await
    }

    /// Returns true if this agent has started a new list of voters, and false if most voters are alive.
    pub(crate) async fn renew_voters(&self) -> Result<bool, HandleError<RenewalRefused>> {
        self.send(|reply| PeersRequest::RenewVoters { reply }).await
    }

    /// Returns true if the local data has waited for this, and now takes its voter's place.
    pub(crate) async fn declare_data_moved(&self) -> Result<bool, HandleError<!>> {
        self.send(|reply| PeersRequest::DeclareDataMoved { reply })
            .await
    }

    async fn send<T, R>(
        &self,
        request: impl FnOnce(Reply<T, R>) -> PeersRequest,
    ) -> Result<T, HandleError<R>> {
        let commands = &self.0.as_ref().ok_or(Stopped)?.commands;
        command::send(commands, |reply| Command::Peers(request(reply))).await?
    }
}
