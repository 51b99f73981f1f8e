//! Defines the commands that apply a configuration change to the running agent.

use chronik_core::{
    gossip::MetadataTooLarge,
    node::{Endpoints, Tags},
};
use tokio::sync::oneshot;

use crate::snapshot::ProviderReport;

/// A command with which a configuration reload passes new endpoints, tags or seed providers to the event loop.
#[derive(Debug)]
pub enum ConfigureCommand {
    /// Announce new endpoints and tags to the other nodes.
    Announce {
        /// The local server's new endpoints.
        endpoints: Endpoints,
        /// This node's new tags.
        tags: Tags,
        /// The reply, sent once the new metadata is announced or rejected.
        reply: oneshot::Sender<Result<(), MetadataTooLarge>>,
    },
    /// Replace the list of seed providers.
    Providers {
        /// The latest poll result of each discovery provider, in the configured order.
        reports: Vec<ProviderReport>,
        /// The reply, sent once the list is replaced.
        reply: oneshot::Sender<()>,
    },
}
