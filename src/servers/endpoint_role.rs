//! Finds a server's client or peer endpoint among those that an agent advertises, without knowing the kind of server.

use chronik_core::{node::Endpoints, string_enum::StringEnum as _};

use super::kind::Kind;

/// What an endpoint is for.
#[derive(Debug, Clone, Copy)]
pub(crate) enum EndpointRole {
    Client,
    Peer,
}

impl EndpointRole {
    /// Returns the address of the endpoint with this role.
    ///
    /// A driver's own name for it, such as `client` or `etcd-client`, comes before a similar one from `--endpoint`, such
    /// as `admin-client`. Only a server without a built-in driver is known by such a name alone.
    pub(crate) fn address(self, endpoints: &Endpoints) -> Option<&str> {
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

/// Returns true if a built-in driver advertises an endpoint of this name.
fn is_standard(name: &str) -> bool {
    let mut standard = Kind::ALL.iter().flat_map(|kind| kind.facts().endpoints);
    standard.any(|endpoint| endpoint.names.contains(&name))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the name of the endpoint that is chosen among `names`.
    fn choose(role: EndpointRole, names: &[&str]) -> Option<String> {
        let endpoints = names
            .iter()
            .map(|name| (name.parse().unwrap(), (*name).to_owned()))
            .collect();
        role.address(&endpoints).map(str::to_owned)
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
