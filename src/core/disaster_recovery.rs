//! Decides when and from which copy a cluster is rebuilt, with the backup store as the arbiter.
//!
//! The store holds a series of [`ClusterRecord`]s, each written only if no other has followed its predecessor. One record
//! closes the cluster, upon which every host stops its server and reports its data. The host with the best copy stages a
//! new cluster of one member, and may start it only after a second record has committed it.
//!
//! [`LocalHost::duty`] says what one host must do under a record, and [`Evidence::next_step`] which record comes next.

mod choice;
mod evidence;
mod local;
#[cfg(test)]
mod model_check;
mod proof;
mod record;
mod steps;

pub use self::{
    choice::{Source, best_source},
    evidence::{Census, DataCopy, Evidence, HostReport, LogEnd, Peer, ServerState, StoredBackup},
    local::{Duty, Hold, LocalHost, Restoration, Staged, StoreAccess, Task},
    record::{ClusterRecord, Order, RecordedMember, Recovered},
    steps::{OBJECTION_PERIOD, RECORD_POLL_INTERVAL, Step},
};
