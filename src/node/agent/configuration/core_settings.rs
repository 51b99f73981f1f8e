//! Derives the core's settings from the agent's configuration.

use std::{net::SocketAddr, num::NonZeroU16};

use chronik_core::{
    bootstrap::{self, BallotTiming, DirectiveScope, ServerJoinMethod},
    gossip::{self, Settings, Timing},
    machine::zone_of,
    membership::{BootstrapSummary, Metadata, ReservedTag},
    node::check_tag_value,
};
use chronik_os::kubernetes;
use chronik_servers::Driver;

use crate::{
    agent::error::AgentError,
    config::{Config, Profile},
};

/// Checks that the node name, endpoints and tags fit into the member entry that is gossiped to other nodes, as is done
/// at startup.
///
/// # Errors
/// Fails if they are too large.
pub fn check_metadata(config: &Config, advertised: SocketAddr) -> Result<(), AgentError> {
    gossip::encode(&metadata(config, advertised))?;
    Ok(())
}

/// Returns what this node announces about itself in gossip. An endpoint without a host of its own gets the `advertised`
/// IP address.
pub(crate) fn metadata(config: &Config, advertised: SocketAddr) -> Metadata {
    let endpoints = config.endpoints.iter().map(|endpoint| {
        let addr = match &endpoint.host {
            Some(host) => format!("{host}:{}", endpoint.port),
            None => SocketAddr::new(advertised.ip(), endpoint.port).to_string(),
        };
        (endpoint.name.clone(), addr)
    });

    // `--datacenter` and the Kubernetes node override a `--tag` with the same key.
    let mut tags = config.tags.clone();
    let host = kubernetes::node_name().filter(|name| check_tag_value(name).is_ok());
    for (tag, value) in [
        (ReservedTag::Datacenter, &config.datacenter),
        (ReservedTag::Host, &host),
    ] {
        tag.write(&mut tags, value.as_deref().or(tag.of(&config.tags)));
    }

    // This is `--bootstrap-expect` or the number of `--founders`, and `None` for an agent that has neither.
    let expected_servers = config
        .terms()
        .and_then(|expectation| u16::try_from(expectation.expect()).ok())
        .and_then(NonZeroU16::new);
    Metadata {
        name: config.node_name.clone(),
        role: config.role,
        expect: expected_servers,
        endpoints: endpoints.collect(),
        tags,
        bootstrap: BootstrapSummary::default(),
    }
}

/// Returns the settings of the bootstrap protocol. `driver` is that of the local server, if there is one.
pub(crate) fn bootstrap_config(
    config: &Config,
    settings: &Settings,
    driver: Option<&dyn Driver>,
) -> bootstrap::Config {
    // This is how a new server enters an existing cluster. Some kinds add themselves once they may start. If the driver
    // can change the membership (`ability`), the leader's agent adds the server before it starts. Otherwise the server
    // starts at once, and the agents do not arrange its membership.
    let join_method = match driver {
        Some(driver) if driver.kind().properties().takes_place_itself => ServerJoinMethod::ByItself,
        Some(driver) if driver.ability().is_some() => ServerJoinMethod::Admitted,
        Some(_) | None => ServerJoinMethod::Free,
    };

    // Without a gossip key, anyone could join and issue an operator's directive, such as `forget`, so a directive then
    // applies only at the agent where it was issued.
    let directive_scope = if settings.encryption.is_some() {
        DirectiveScope::Everywhere
    } else {
        DirectiveScope::Here
    };

    bootstrap::Config {
        cluster_name: config.cluster.clone(),
        role: config.role,
        name: config.node_name.clone(),
        addr: settings.addr,
        endpoints: settings.metadata.endpoints.clone(),
        zone: zone_of(&config.tags),
        terms: config.terms(),
        admission: config.admission,
        entry: join_method,
        directive_scope,
        timing: ballot_timing(config.profile),
    }
}

pub(crate) fn timing(config: &Config) -> Timing {
    let timing = match config.profile {
        Profile::Local => Timing::LOCAL,
        Profile::Lan => Timing::LAN,
        Profile::Wan => Timing::WAN,
    };
    let probe_interval = config.member.probe_interval;
    Timing {
        probe_period: probe_interval.unwrap_or(timing.probe_period),
        reap_failed: config.reap_failed.0,
        reap_left: config.reap_left.0,
        ..timing
    }
}

pub(crate) fn ballot_timing(profile: Profile) -> BallotTiming {
    match profile {
        Profile::Local => BallotTiming::LOCAL,
        Profile::Lan => BallotTiming::LAN,
        Profile::Wan => BallotTiming::WAN,
    }
}
