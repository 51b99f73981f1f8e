//! Discovers seed addresses through providers, and parses the specs that select and configure a provider. A provider
//! returns only addresses and how long they stay valid; it knows nothing about nodes, clusters or quorums.
//!
//! The crate also has the input handling that it shares with the agent: [`text`] and [`expand_path()`].

mod address;
#[cfg(any(feature = "exec", feature = "file"))]
mod address_list;
#[cfg(feature = "aws")]
mod aws;
#[cfg(feature = "exec")]
mod command;
#[cfg(feature = "dns")]
mod dns;
#[cfg(feature = "exec")]
mod exec;
mod expand_path;
#[cfg(feature = "file")]
mod file;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod fuzzing;
#[cfg(feature = "k8s")]
mod k8s;
#[cfg(any(feature = "aws", feature = "exec"))]
mod process_group;
mod provider_interface;
mod provider_trait;
#[cfg(any(feature = "aws", feature = "exec", test))]
mod redact;
mod registry;
mod resolve_hosts;
mod sanitize;
#[cfg(feature = "aws")]
mod secret;
mod spec;
mod static_list;
mod suggest;
pub mod text;
mod validate_poll_results;

#[cfg(feature = "k8s")]
pub use crate::k8s::StatefulSet;
pub use crate::{
    address::{Address, AddressFault, Host, HostName, parse_port},
    expand_path::expand_path,
    provider_trait::{Cadence, Discover, DiscoverError, FailureKind, Instance, Seeds},
    registry::Spec,
    spec::{error::SpecError, pairs::GrammarFault},
    suggest::nearest,
    validate_poll_results::Reach,
};
