//! Finds a server's client or peer endpoint among those that an agent advertises, without knowing the kind of server.

use chronik_core::{node::Endpoints, string_enum::StringEnum as _};

use super::kind::Kind;

/// What an endpoint is for.
#[derive(Debug, Clone, Copy)]
pub enum EndpointRole {
    /// The address that clients use.
    Client,
    /// The address that the other servers use.
    Peer,
}

impl EndpointRole {
    /// Returns the address of the endpoint with this role.
    ///
    /// A driver's own name for it, such as `client` or `etcd-client`, comes before a similar one from `--endpoint`, such
    /// as `admin-client`. Only a server without a built-in driver is known by such a name alone.
    pub fn address(self, endpoints: &Endpoints) -> Option<&str> {
        let mut candidates = endpoints
            .iter()
            .filter(|(name, _)| self.matches(name.as_str()));
        let standard = candidates
            .clone()
            .find(|(name, _)| is_standard(name.as_str()));

        let (_, address) = standard.or_else(|| candidates.next())?;
        Some(address)
    }

    fn matches(self, name: &str) -> bool {
        match self {
            Self::Client => name.ends_with("client"),
            Self::Peer => name.contains("peer"),
        }
    }
}

/// Returns the addresses at which a listener may be the server itself. An agent may advertise others, such as an
/// exporter's. If nothing tells them apart, all count.
pub fn server_addresses(kind: Option<Kind>, endpoints: &Endpoints) -> Vec<&str> {
    let standard = kind.map_or(&[][..], |kind| kind.properties().endpoints);
    if !standard.is_empty() {
        // A server that can be identified at its peer port, which is the first, is looked for only there.
        let count = if kind.is_some_and(|kind| kind.has_peer_inspection()) {
            1
        } else {
            standard.len()
        };
        let own = standard.iter().take(count);
        return own
            .filter_map(|endpoint| Some(endpoint.of(endpoints)?.1))
            .collect();
    }

    let is_for_peers = |name: &str| EndpointRole::Peer.matches(name) || name.contains("raft");
    let has_peer_port = endpoints
        .iter()
        .any(|(name, _)| is_for_peers(name.as_str()));
    endpoints
        .iter()
        .filter(|(name, _)| !has_peer_port || is_for_peers(name.as_str()))
        .map(|(_, address)| address.as_str())
        .collect()
}

/// Returns true if an endpoint of this name, on a host with a clustered server, is taken to be that server's.
pub fn is_server_endpoint(name: &str) -> bool {
    is_standard(name) || is_client_or_peer(name)
}

/// Returns true if `endpoints` has all those that some kind of server publishes, and `name` is one of them. Gossip does
/// not name a member's driver, and a single name such as `kafka` may belong to a plain service.
pub fn is_in_server_set(name: &str, endpoints: &Endpoints) -> bool {
    if is_client_or_peer(name) {
        let roles = [EndpointRole::Client, EndpointRole::Peer];
        return roles.iter().all(|role| role.address(endpoints).is_some());
    }

    Kind::ALL
        .iter()
        .map(|kind| kind.properties().endpoints)
        .filter(|set| set.iter().any(|endpoint| endpoint.names.contains(&name)))
        .any(|set| set.iter().all(|endpoint| endpoint.of(endpoints).is_some()))
}

fn is_client_or_peer(name: &str) -> bool {
    matches!(name, "client" | "etcd-client-ssl" | "peer")
}

/// Returns true if a built-in driver advertises an endpoint of this name.
fn is_standard(name: &str) -> bool {
    let mut standard = Kind::ALL
        .iter()
        .flat_map(|kind| kind.properties().endpoints);
    standard.any(|endpoint| endpoint.names.contains(&name))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns endpoints whose addresses are their names.
    fn endpoints(names: &[&str]) -> Endpoints {
        names
            .iter()
            .map(|name| (name.parse().unwrap(), (*name).to_owned()))
            .collect()
    }

    /// Returns the name of the endpoint that is chosen among `names`.
    fn choose(role: EndpointRole, names: &[&str]) -> Option<String> {
        role.address(&endpoints(names)).map(str::to_owned)
    }

    #[test]
    fn exporter_is_not_the_server() {
        let etcd = endpoints(&["client", "metrics", "peer"]);
        assert_eq!(server_addresses(Some(Kind::Etcd), &etcd), ["peer"]);
        assert_eq!(
            server_addresses(None, &endpoints(&["metrics", "raft"])),
            ["raft"]
        );
        assert_eq!(
            server_addresses(None, &endpoints(&["db", "metrics"])),
            ["db", "metrics"]
        );
    }

    #[test]
    fn extra_endpoint_with_a_similar_name_does_not_replace_the_drivers() {
        let names = ["admin-client", "bgp-peer", "client", "etcd-peer"];
        assert_eq!(choose(EndpointRole::Client, &names).unwrap(), "client");
        assert_eq!(choose(EndpointRole::Peer, &names).unwrap(), "etcd-peer");
    }

    #[test]
    fn server_without_a_driver_is_known_by_a_similar_name() {
        let names = ["grpc-client", "raft"];
        assert_eq!(choose(EndpointRole::Client, &names).unwrap(), "grpc-client");
        assert_eq!(choose(EndpointRole::Peer, &names), None);
    }
}
