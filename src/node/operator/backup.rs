//! Takes backups, and recovers the cluster from the most advanced copy of its data.
//!
//! Only the agent writes to the store (`backup_store`), and only `exec` touches the data: `exec/supervisor` stops the
//! server, and `exec/recovery` stages, installs and exports copies through `servers/snapshots`. Hosts report in a
//! reserved tag. Bootstrap never reads the store: it is given a reason to wait, and the clusters to abandon.
//!
//! `voters_recover` passes its request to the controller if the store is usable. Otherwise bootstrap holds the request,
//! and `rules/disaster_recovery/without_store` gives `exec` the same tasks. Bootstrap's `recover` decision remains for
//! the servers and settings with which a cluster must keep its id.

pub(crate) mod endpoint;
pub(super) mod state;
pub(super) mod task;
pub(crate) mod voters_recover;
