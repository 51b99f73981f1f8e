//! Watches the size of the server's database, and defragments it.
//!
//! etcd's database file shrinks only in a defragmentation, which pauses the member. With `--auto-defrag`, the hosts
//! therefore take turns:
//!
//! 1. `task` reads the database's size through the `Defrag` capability (`servers/etcd/maintenance/defrag`), and `rules/defrag`
//!    decides whether the gain is worth a pause.
//! 2. The agent asks for the host's maintenance turn.
//! 3. During the turn, a voter is defragmented through etcd's API. A spare, which replicates but does not vote, refuses
//!    that request, so `exec` stops the server and runs `servers/etcd/maintenance/offline_defrag`. In both cases, `rules/defrag`
//!    sets the timeout and `task` logs the result.
//! 4. The host gossips that it is defragmenting, and `planner/space` keeps it from being replaced as stalled.
//! 5. `planner/space` allows a `NOSPACE` alarm to be cleared once every member has room, because a full one would raise
//!    it again.
//!
//! Separately, `exec/space` reports the free space of the server's volumes, which the agent may not see.
//! `operator/status/host_checks` adds a note to the status if one is nearly full.

pub(crate) mod endpoint;
pub(super) mod state;
pub(super) mod task;
