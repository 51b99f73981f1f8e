//! Works with the platform: terminated instances, Auto Scaling groups and StatefulSets.
//!
//! `termination` decides which members' instances are gone, and `aws_lifecycle/report_rule` which may be reported to
//! their Auto Scaling group. Each has its own model check.

#[cfg(feature = "aws")]
pub(super) mod aws_lifecycle;
pub(crate) mod endpoint;
mod inventory;
pub(super) mod state;
pub(super) mod statefulset;
#[cfg(feature = "k8s")]
pub(super) mod stuck_rollout;
pub(super) mod task;
pub(super) mod termination;
pub(super) mod termination_watch;
