//! Works with the platform: terminated instances, Auto Scaling groups and StatefulSets.
//!
//! `client` makes every request about instances. `aws_lifecycle/report_rule` decides which may be reported to their
//! Auto Scaling group, and has a model check.

#[cfg(feature = "aws")]
pub(super) mod aws_lifecycle;
pub(super) mod client;
pub(crate) mod endpoint;
mod inventory;
pub(super) mod state;
pub(super) mod statefulset;
#[cfg(feature = "k8s")]
pub(super) mod stuck_rollout;
pub(super) mod task;
pub(super) mod termination_watch;
