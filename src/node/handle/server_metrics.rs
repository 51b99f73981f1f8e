//! The measurements of the server and its host that `/metrics` shows beside the snapshot.

use std::collections::BTreeMap;

use chronik_core::shared_state::RepairCause;
use chronik_rules::{defrag::Database, planner::Verdict};
use chronik_servers::pki::finding::TlsState;

use crate::storage::disk_space::VolumeSpace;

#[derive(Debug, Default)]
pub(crate) struct ServerMetrics {
    pub(crate) verdict: Option<Verdict>,
    /// Number of automatic repairs, by cause.
    pub(crate) repairs: BTreeMap<RepairCause, u64>,
    pub(crate) database: Option<Database>,
    pub(crate) volumes: Vec<VolumeSpace>,
    pub(crate) tls: TlsState,
}
