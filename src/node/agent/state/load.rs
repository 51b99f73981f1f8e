//! Loads the node's identity at startup, or creates one.

use std::net::SocketAddr;

use chronik_core::{
    bootstrap::{BootstrapRecord, NodeRecord, Reason},
    node::Epoch,
};

use crate::{
    agent::{
        quarantine::{self, Clearance},
        system::new_key,
    },
    config::Config,
    snapshot::Clock,
    storage::{
        files,
        state_dir::{StateDir, StateError},
        succession_record,
    },
};

/// The persistent state with which the node starts.
pub(crate) struct StartupState {
    pub(crate) node: NodeRecord,
    /// The start timestamp of the agent's previous run, if one was recorded.
    pub(crate) previous_epoch: Option<Epoch>,
    /// The members' addresses from the previous run.
    pub(crate) cached: Vec<SocketAddr>,
    pub(crate) on_disk: StateOnDisk,
}

impl StartupState {
    /// Creates a node with a temporary id, for a run that cannot use the stored state because of `fault`.
    fn temporary(fault: Reason, cached: Vec<SocketAddr>, unix_ms: u64) -> Self {
        let node = NodeRecord {
            epoch: Epoch::next(None, unix_ms),
            bootstrap: BootstrapRecord::empty(new_key()),
        };
        Self {
            node,
            previous_epoch: None,
            cached,
            on_disk: StateOnDisk::Unused(fault),
        }
    }
}

/// How the state on disk relates to the one with which the node starts.
pub(crate) enum StateOnDisk {
    Saved,
    /// It lacks the new epoch. The event loop repeats the write, and reports its failure.
    Unsaved,
    /// The node runs under a temporary id, and does not vote in bootstrap.
    Unused(Reason),
}

/// Saves this run's start timestamp to disk, before any other node can learn of it. If the stored state is unreadable,
/// or is held in quarantine as a possible copy, it is left untouched and the node runs under a temporary id. A copy
/// that is not held (`is_copy`) is used, normally under a new key and id.
pub(crate) fn load_startup_state(
    state: &StateDir,
    config: &Config,
    clearance: &Clearance,
    started: Clock,
) -> Result<StartupState, StateError> {
    let unix_ms = started.unix_ms();
    // The result is examined only after the quarantine, which takes precedence over an unreadable file.
    let loaded = load_node(state, config);

    let (location, is_copy) = match clearance {
        Clearance::Free { record, is_copy } => (record, *is_copy),
        Clearance::Held(quarantine) => {
            let reason = quarantine.reason(config);
            tracing::warn!("{reason}");
            return Ok(StartupState::temporary(reason, Vec::new(), unix_ms));
        }
    };
    let stored = match loaded {
        Ok(stored) => stored,
        Err(error) => {
            log_unusable_state(&error);
            return Ok(StartupState::temporary(
                error.reason(),
                state.peers(),
                unix_ms,
            ));
        }
    };

    let previous_epoch = stored.as_ref().map(|node| node.epoch);
    let epoch = Epoch::next(previous_epoch, unix_ms);
    let initial_config = match stored {
        // A copy keeps its key and id if a cluster may depend on them. Such a copy is not held in quarantine if it runs
        // in the place that its state records, as after a restore on the same host.
        Some(node) if is_copy => renew_copied_identity(node.bootstrap, state, config)?,
        Some(node) => node.bootstrap,
        None => BootstrapRecord::empty(new_key()),
    };
    let node = NodeRecord {
        epoch,
        bootstrap: initial_config,
    };

    // A failed write stops the start, unless this node has already started a server. Such a node starts anyway, and the
    // event loop repeats the write.
    let on_disk = match state.keep_node(&node) {
        Ok(()) => StateOnDisk::Saved,
        Err(_) if node.bootstrap.has_started_server() => StateOnDisk::Unsaved,
        Err(error) => return Err(error),
    };
    // These two records let a later start detect a copy: the directory's fingerprint, and the place in which the node
    // runs. A failure to write either is only logged.
    state.record_location(state.locations());
    quarantine::store_location(location, &config.state_dir);

    Ok(StartupState {
        node,
        previous_epoch,
        cached: state.peers(),
        on_disk,
    })
}

/// Gives a copied record a new key and id. Returns it unchanged if a cluster may depend on its id.
fn renew_copied_identity(
    copied: BootstrapRecord,
    state: &StateDir,
    config: &Config,
) -> Result<BootstrapRecord, StateError> {
    // Copies of one state directory, for example from a machine image, would otherwise share a node id.
    let Some(renewed) = copied.afresh(new_key()) else {
        return Ok(copied);
    };
    tracing::info!(
        "the state directory was copied, so this agent starts as a new node with a new id"
    );

    // An image is often taken from a drained host. Its copies serve, and have their own tags in the cloud.
    if let Err(error) = files::remove_host_facts(&config.state_dir) {
        tracing::warn!(%error, "cannot remove the original's drain and cloud tags: make --state-dir writable");
    }

    if !config.retry_join.is_empty() {
        // The original's peers would connect this agent's seeds to the original's cluster.
        state.keep_peers(&[])?;
    }
    Ok(renewed)
}

/// Reads the stored node. Without a server, its record of the voters must be readable too: the node would otherwise count
/// voters that have been replaced, and report a second quorum with them.
fn load_node(state: &StateDir, config: &Config) -> Result<Option<NodeRecord>, StateError> {
    let node = state.node()?;
    if config.server.is_none() {
        succession_record::load(&config.state_dir)?;
    }
    Ok(node)
}

fn log_unusable_state(error: &impl std::fmt::Display) {
    tracing::error!(
        %error,
        "the state file is unusable, so this agent cannot take part in bootstrapping a cluster: \
         run `chronik-agent bootstrap` and follow its advice"
    );
}
