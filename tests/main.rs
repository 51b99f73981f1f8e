//! The single integration test crate, which is linked once instead of once per file.
#![expect(
    clippy::unwrap_used,
    clippy::panic,
    clippy::print_stderr,
    reason = "a test that cannot go on should stop where it stands, and say why"
)]

mod addresses;
mod advice;
mod api;
mod awaiting;
mod besieged;
mod bounds;
mod campaigns;
mod cli;
mod cluster;
mod compatibility;
mod convergence;
mod coordinates;
#[path = "../providers/tests/daemon.rs"]
#[cfg_attr(feature = "dns", expect(dead_code, reason = "the providers' own tests have a network for it"))]
mod daemon;
mod deploy;
mod detection;
mod embedded;
mod encryption;
mod encryption_sim;
mod environment;
mod exec;
mod exhausted;
mod flood;
mod forgetting;
mod founding;
mod founding_api;
mod founding_sim;
mod guards;
mod healing;
mod hostile;
mod hosts;
mod identity;
mod inputs;
mod killing;
#[cfg(feature = "dns")]
#[path = "../providers/tests/knot.rs"]
#[expect(dead_code, reason = "the providers' own tests ask a cache too")]
mod knot;
mod loopback;
mod many_addrs;
mod memory;
mod messages;
mod migration;
#[cfg(feature = "aws")]
#[path = "../providers/tests/moto.rs"]
mod moto;
mod node_year;
mod notices;
mod older_agent;
mod pages;
mod parts;
mod performance;
mod polling;
mod protocol;
mod reaping;
mod remedies;
mod reports;
mod rereading;
mod running;
mod scale;
mod scenarios;
#[cfg(feature = "aws")]
mod secrets;
#[cfg(feature = "file")]
mod seeds_file;
mod server_driver;
mod server_stub;
mod service_manager;
mod share;
mod siege;
mod sim;
mod status;
mod strangers;
mod tidy;
mod token;
mod traffic;
mod watchdog;
