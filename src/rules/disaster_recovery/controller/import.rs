//! Decides when `--restore-from` creates the first cluster of an empty store, and on which host.

use std::time::{Duration, Instant};

use super::{
    messages::{Action, Outbox},
    records::Records,
    view::View,
};
use crate::disaster_recovery::{
    evidence::ServerState,
    local::StoreAccess,
    request::{Request, Wanted},
};

const RETRY_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct Import {
    /// True while the source is being copied into the store, or the request to restore it is under way.
    is_busy: bool,
    /// The id of the imported backup. A source is imported once, so that a bad one does not fill the store.
    backup: Option<String>,
    failure: Option<(Instant, String)>,
}

impl Import {
    /// Returns true if the import takes the place of a bootstrap.
    pub(super) fn is_pending(records: &Records, view: &View<'_>) -> bool {
        view.settings.import_quorum.is_some()
            && records.known().is_none()
            && view.cluster_id().is_none()
            && view.peers.values().all(|peer| peer.report.data.is_none())
    }

    pub(super) fn error(&self) -> Option<&String> {
        self.failure.as_ref().map(|(_, error)| error)
    }

    /// Returns what a pending import is waiting for; `None` if it is up to this host.
    pub(super) fn obstacle(view: &View<'_>) -> Option<String> {
        let ready: Vec<_> = view
            .peers
            .iter()
            .filter(|(_, peer)| {
                peer.report.can_import && peer.report.server == ServerState::Stopped
            })
            .collect();
        let count = ready.len();
        // The import takes the place of a bootstrap, and so waits for as many hosts as a bootstrap would.
        let needed = view.settings.import_quorum.unwrap_or(1);
        if count == 0 || count < needed {
            return Some(format!(
                "{count} of {needed} hosts have --restore-from and a waiting `exec`"
            ));
        }

        // The ready host with the lowest id does the import.
        let (importer, peer) = ready[0];
        if *importer == view.me {
            return None;
        }
        Some(peer.describe_progress())
    }

    /// Advances a pending import if it is up to this host. Once the source is in the store, this returns the request to
    /// restore it, whose result must be passed to [`Self::finish`].
    pub(super) fn poll(
        &mut self,
        records: &Records,
        view: &View<'_>,
        out: &mut Outbox,
    ) -> Option<Request> {
        let has_just_failed = self
            .failure
            .as_ref()
            .is_some_and(|(at, _)| view.now < *at + RETRY_INTERVAL);
        if self.is_busy || has_just_failed || records.access() != StoreAccess::Read {
            return None;
        }
        if !Self::is_pending(records, view) || Self::obstacle(view).is_some() {
            return None;
        }

        // The source is first copied into the store. A later poll then restores it like any backup.
        self.is_busy = true;
        let Some(backup) = &self.backup else {
            out.actions.push(Action::Import);
            return None;
        };
        Some(Request {
            wanted: Wanted::Backup(backup.clone()),
            is_confirmed: true,
            ..Request::default()
        })
    }

    pub(super) fn handle_imported(&mut self, result: Result<String, String>, now: Instant) {
        self.backup = result.clone().ok();
        self.finish(result.err(), now);
    }

    pub(super) fn finish(&mut self, error: Option<String>, now: Instant) {
        self.is_busy = false;
        self.failure = error.map(|error| (now, error));
    }
}
