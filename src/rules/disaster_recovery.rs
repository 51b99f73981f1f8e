//! Decides when a cluster is backed up, and when and from which copy it is rebuilt, with the backup store as the arbiter.
//!
//! The store holds a series of [`ClusterRecord`]s, each written only if no other has followed its predecessor. One record
//! closes the cluster, upon which every host stops its server and reports its data. The host with the best copy stages a
//! new cluster of one member, and may start it only after a second record has committed it.
//!
//! The modules here are rules without memory. [`Controller`] runs them over time, for the agent and for the simulator.
//!
//! The controller takes events and a view of the agent, and returns actions. `docs/recovery.md` describes the rules.
//!
//! | Question | Rule | File in `disaster_recovery/controller` |
//! |---|---|---|
//! | Which record counts, and whose cluster is it? | `ownership` | `records`, `members` |
//! | What must this host do? | `local` | `host` |
//! | When is a backup taken? | | `schedule`, `shutdown` |
//! | Which host takes it, and which writes the record? | | `view`, which ranks the hosts |
//! | Is it compressed, and for which key is it encrypted? | | `encoding` |
//! | Is a request accepted? | `request` | `command`, `preparation`, `import` |
//! | What is a recovery's next step? | `steps`, `proof`, `choice` | `recovery` |
//!
//! A reinstatement stops the other cluster through the store, so it waits for servers on the seeds instead of being
//! refused. Any host that sees one, or has yet to check all its seeds, reports `CheckingSeeds`, which holds the others
//! back.

mod choice;
mod controller;
mod data_dirs;
mod evidence;
mod local;
#[cfg(test)]
mod model_check;
mod ownership;
mod proof;
mod record;
mod request;
mod steps;
mod without_store;

pub use chronik_core::bootstrap::RECOVERY_AUTHOR;

pub use self::{
    choice::latest_backup,
    controller::{
        Controller,
        messages::{
            Action, BackupKind, ControllerState, Event, Export, HostUpdate, Instruction,
            LastBackup, Launcher, Shutdown,
        },
        view::{ServerFacts, Settings, View, instance_of, peers},
    },
    data_dirs::{DataDirs, ResolvedDirs},
    evidence::{Census, DataCopy, HostReport, Job, Peer, Question, ServerState, StoredBackup},
    local::{Hold, Staged, Task},
    ownership::StoreHead,
    record::{
        ClusterRecord, Deployment, Encoding, KnownCopy, Order, OrderDetails, RecordedMember,
        Recovered, Restoration, imported_cluster,
    },
    request::{Plan, Request, Wanted},
    without_store::direct_launcher,
};
pub use crate::launch::LogEnd;
