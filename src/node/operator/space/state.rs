//! Holds the state of the defragmentation, and the volumes that `exec` reports.

use std::sync::Arc;

use chronik_rules::defrag::Defragmenter;
use chronik_servers::capabilities::Defrag;
use tokio::sync::watch;

use crate::{
    config::Config,
    operator::published::{Changes, Published},
    storage::disk_space::{LauncherSpace, OldCopies},
};

#[derive(Debug)]
pub(crate) struct Space {
    pub(super) defragmenter: Published<Defragmenter>,
    /// The exchange with `exec`.
    pub(super) launcher: watch::Sender<LauncherSpace>,
}

impl Space {
    pub(crate) fn new(changes: &Changes) -> Self {
        Self {
            defragmenter: Published::new(changes),
            launcher: watch::Sender::default(),
        }
    }

    pub(crate) fn defragmenter(&self) -> Arc<Defragmenter> {
        self.defragmenter.get()
    }

    pub(crate) fn launcher(&self) -> watch::Ref<'_, LauncherSpace> {
        self.launcher.borrow()
    }

    pub(crate) fn record_old_copies(&self, copies: OldCopies) {
        self.launcher
            .send_modify(|launcher| launcher.old_copies = copies);
    }
}

/// Returns the means to defragment the local server, if `--auto-defrag` applies to it.
pub(crate) fn auto_defrag(config: &Config) -> Option<Arc<dyn Defrag>> {
    if !config.auto_defrag {
        return None;
    }
    config.server.as_ref()?.defrag(&config.server_tls)
}
