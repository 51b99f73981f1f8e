//! Starts the server once that is safe: `exec`, and the agent's answers to its checks.
//!
//! `exec/launcher` obeys `rules/launch`, to whose checks a kind of server can add a `StartGuard`. `exec/recorder` keeps
//! the resume record. With or without an agent, `exec/voter_check` asks the other voters' servers for a newer cluster.
//!
//! Chronik reads its peers' addresses once. `exec/launch_report` keeps telling the agent which it was given, and
//! `turns/running_server` puts them into the host's report. `planner/address_findings` says when a restart is due, by
//! the model-checked `planner/restart_rule`, and `turns/launch_endpoint` orders it in a turn.

pub(crate) mod old_data;
pub(crate) mod server_disk;
pub(crate) mod server_status;
pub(super) mod state;
