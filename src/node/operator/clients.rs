//! Tells clients and load balancers which servers to use.
//!
//! Every agent, including an observer on a client's host, lists the servers that clients should use. The list comes
//! from gossip, because the planner's verdict reaches observers too slowly:
//!
//! 1. A voter's agent publishes what only it knows, such as whether its server leads, in a reserved tag
//!    (`server_list`). `own_claim` marks the server as unusable if it lags, or if a maintenance turn is
//!    draining it (`turn/host`).
//! 2. On each agent, `usable_servers` takes the voters, and drops those that are down, are unusable or have lost their
//!    data.
//! 3. While a voter's agent is gone, its server stays listed if `core/view` finds its client port open.
//! 4. `/v1/servers`, the event for `--on` and `dns` all show that one list.
//!
//! A load balancer can instead ask each host about its own server. `api/health` holds those checks, for both
//! `chronik-agent health` and `GET /v1/health`.

pub(crate) mod endpoint;
pub(crate) mod health;
pub(super) mod own_claim;
pub(super) mod usable_servers;
