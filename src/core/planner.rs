//! The state that the agents' planners share.

pub use crate::shared_state::{
    HostReport, LocalServer, Replica, SharedState, Update,
    history::{ChangeAction, ChangeRecord, History, SizeRecord},
    verdict::{Assessment, Finding, Health, MemberState, MemberVerdict, NextStep, Verdict},
};
