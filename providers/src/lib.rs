//! Discovers seed addresses through providers, and parses the specs that select and configure a provider. A provider
//! returns only addresses and how long they stay valid; it knows nothing about nodes, clusters or quorums.
//!
//! The crate also has the input handling that it shares with the agent: [`text`] and [`expand_path`].

mod address;
#[cfg(feature = "aws")]
mod aws;
mod checked;
#[cfg(feature = "exec")]
mod command;
mod discovery;
#[cfg(feature = "dns")]
mod dns;
#[cfg(feature = "exec")]
mod exec;
#[cfg(feature = "file")]
mod file;
mod fixed;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod fuzzing;
#[cfg(any(feature = "aws", feature = "exec"))]
mod group;
mod hosts;
mod line;
#[cfg(any(feature = "exec", feature = "file"))]
mod listed;
#[cfg(any(feature = "aws", feature = "exec", test))]
mod masking;
mod nearest;
mod path;
mod registration;
mod registry;
#[cfg(feature = "aws")]
mod secret;
mod spec;
pub mod text;

pub use crate::{
    address::{Address, AddressFault, Host, HostName, parse_port},
    checked::Reach,
    discovery::{Cadence, Discover, DiscoverError, FailureKind, Instance, Seeds},
    nearest::nearest,
    path::expand_path,
    registry::Spec,
    spec::{error::SpecError, pairs::GrammarFault},
};
