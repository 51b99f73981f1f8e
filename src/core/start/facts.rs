//! Defines what the decision table reads.

use crate::bootstrap::{ActiveClusters, BootstrapRecord, DecisionInputs, Successors};

pub(super) struct Facts<'a> {
    pub(super) saved: &'a BootstrapRecord,
    pub(super) inputs: &'a DecisionInputs,
    pub(super) active: &'a ActiveClusters<'a>,
    /// The present voters of this node's cluster, if they are not its initial members.
    pub(super) successors: Option<&'a Successors>,
    /// True if a launcher starts the local server only on an answer about its seat.
    pub(super) follows_seats: bool,
}
