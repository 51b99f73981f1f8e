//! Providers of seed addresses, and the specs that say which one to ask. A provider returns addresses and how long they
//! hold, nothing else: it knows no node, no cluster and no quorum.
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
