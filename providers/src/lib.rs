//! Discovers seed addresses through providers, and parses the specs that select and configure a provider. A provider
//! returns only addresses and how long they stay valid; it knows nothing about nodes, clusters or quorums.
//!
//! The crate also has the input handling that it shares with the agent: [`text`], [`subprocess`] and [`expand_path()`].

mod address;
#[cfg(any(feature = "clouds", feature = "exec", feature = "file"))]
mod address_list;
#[cfg(feature = "aws")]
mod aws;
#[cfg(feature = "clouds")]
mod clouds;
mod custom;
mod discover;
#[cfg(feature = "dns")]
mod dns;
#[cfg(any(feature = "aws", feature = "clouds"))]
mod environment;
#[cfg(any(feature = "aws", feature = "clouds"))]
mod error_chain;
#[cfg(feature = "exec")]
mod exec;
mod expand_path;
mod failure;
#[cfg(feature = "file")]
mod file;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod fuzzing;
mod host_state;
#[cfg(feature = "k8s")]
mod k8s;
#[cfg(feature = "mdns")]
mod mdns;
mod redact;
mod registration;
mod registry;
mod resolve_hosts;
mod sanitize;
mod secret;
mod seeds;
mod spec;
mod static_list;
pub mod subprocess;
mod suggest;
pub mod text;
mod validate_poll_results;

pub use async_trait::async_trait;

#[cfg(feature = "aws")]
pub use crate::aws::{Ec2Lifecycle, GroupInstance, GroupState, S3Access};
#[cfg(feature = "k8s")]
pub use crate::k8s::StatefulSet;
pub use crate::{
    address::{Address, AddressFault, Host, HostName, parse_port},
    custom::Options,
    discover::{Cadence, Discover, InstanceState, ListKind, Presence, TerminationNotice},
    expand_path::expand_path,
    host_state::HostState,
    registry::{Registry, Spec},
    seeds::{Coverage, DiscoverError, FailureKind, Instance, Seeds},
    spec::{error::SpecError, pairs::GrammarFault},
    suggest::{misspelling_of, nearest},
    validate_poll_results::Reach,
};
