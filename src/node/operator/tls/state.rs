//! Holds what is known about this host's certificates and secrets.

use std::sync::Arc;

use chronik_rules::status::Problem;
use chronik_servers::pki::{
    finding::{LauncherTls, TlsState},
    fingerprints::Fingerprints,
};
use tokio::sync::watch;

use crate::operator::published::{Changes, Published};

#[derive(Debug)]
pub(crate) struct Tls {
    pub(super) state: Published<Credentials>,
    /// The last report of `exec`.
    pub(super) launcher: watch::Sender<LauncherTls>,
}

impl Tls {
    pub(crate) fn new(changes: &Changes) -> Self {
        Self {
            state: Published::new(changes),
            launcher: watch::Sender::default(),
        }
    }

    pub(crate) fn get(&self) -> Arc<Credentials> {
        self.state.get()
    }
}

#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Credentials {
    pub(crate) tls: TlsState,
    /// All but those of the gossip keys, which the snapshot has.
    pub(crate) fingerprints: Fingerprints,
    pub(crate) secret_notes: Vec<Problem>,
}
