//! Takes snapshots, and restores a member from one.

pub(super) mod agent_user;
pub(super) mod export;
pub(super) mod installation;
pub(super) mod raft_index;
pub(super) mod restore;
pub(super) mod restore_tools;
pub(super) mod revision;
pub(super) mod snapshots;
