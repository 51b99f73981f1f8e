//! Recognises this host among the cloud instances that a provider lists.

use std::{collections::BTreeMap, net::SocketAddr};

use chronik_providers::Instance;

use super::advertise;

/// Returns the instance that has the `advertised` address, or else its IP with another port, or else another
/// external address of this host. Loopback, link-local and bridge addresses do not count, because hosts can share them.
pub(crate) fn find(
    instances: &BTreeMap<SocketAddr, Instance>,
    advertised: SocketAddr,
) -> Option<&Instance> {
    if instances.is_empty() {
        return None;
    }
    if let Some(instance) = instances.get(&advertised) {
        return Some(instance);
    }

    // Another agent on the same host may have the listed port.
    let at_ip = |ip| {
        instances
            .iter()
            .find(|(addr, _)| addr.ip() == ip)
            .map(|(_, instance)| instance)
    };
    if let Some(instance) = at_ip(advertised.ip()) {
        return Some(instance);
    }

    // Listing the interfaces worked at startup, so treat a failure as transient.
    let interfaces = advertise::interfaces().unwrap_or_default();
    interfaces
        .iter()
        .filter(|interface| interface.is_external())
        .find_map(|interface| at_ip(interface.ip))
}
