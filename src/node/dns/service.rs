//! Finds the hosts at which each endpoint works, for the names `NAME.service.ZONE`.
//!
//! A clustered server's own endpoints come from the list of usable servers, because a spare or a lagging voter accepts
//! connections too. All other endpoints come from the usable members.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
};

use chronik_core::{
    node::{EndpointName, Role},
    view::{UsableMember, UsableServer},
};
use chronik_servers::{is_in_server_set, is_server_endpoint};

use super::target;
use crate::services::server_list::ServerList;

#[derive(Debug, Default)]
pub(super) struct Service {
    pub(super) instances: Vec<Instance>,
    /// True if there may be further instances, because the usable servers are not known.
    pub(super) is_partial: bool,
}

/// One host's working endpoint.
#[derive(Debug)]
pub(super) struct Instance {
    /// `None` if the endpoint names a host that its agent cannot resolve.
    pub(super) ip: Option<IpAddr>,
    /// The `HOST:PORT` for the SRV record.
    pub(super) endpoint: String,
}

pub(super) fn by_name<'a>(
    members: &'a [UsableMember],
    servers: Option<&'a ServerList>,
) -> BTreeMap<&'a EndpointName, Service> {
    let mut services = BTreeMap::<_, Service>::new();
    for server in servers.iter().flat_map(|list| &list.servers) {
        for (name, endpoint) in &*server.endpoints {
            if is_server_endpoint(name.as_str()) {
                let service = services.entry(name).or_default();
                service
                    .instances
                    .extend(Instance::new(name, endpoint, server));
            }
        }
    }
    let of_servers: BTreeSet<_> = services.keys().copied().collect();

    for member in members.iter().filter(|member| !member.is_draining) {
        for (name, endpoint) in &*member.endpoints {
            let belongs_to_server = member.role == Role::Server
                && (of_servers.contains(name)
                    || is_in_server_set(name.as_str(), &member.endpoints));

            let service = services.entry(name).or_default();
            if belongs_to_server {
                service.is_partial = servers.is_none();
            } else {
                service
                    .instances
                    .extend(Instance::new(name, endpoint, member));
            }
        }
    }
    services
}

impl Instance {
    /// The member's address stands in for a host such as `0.0.0.0` or `localhost`, which leads a client to itself.
    fn new(name: &EndpointName, endpoint: &str, member: &UsableServer) -> Option<Self> {
        let member_ip = member.ip;
        let (host, port) = endpoint.rsplit_once(':')?;
        let ip = target::ip_of_host(host);
        let leads_to_client = match ip {
            Some(ip) if ip.is_loopback() => !member_ip.is_loopback(),
            Some(ip) => ip.is_unspecified(),
            None => host.eq_ignore_ascii_case("localhost"),
        };

        if leads_to_client {
            return Some(Self {
                ip: Some(member_ip),
                endpoint: SocketAddr::new(member_ip, port.parse().ok()?).to_string(),
            });
        }

        let of_name = member.endpoint_ips.get(name).copied();
        Some(Self {
            ip: ip.or(of_name.unwrap_or(Some(member_ip))),
            endpoint: endpoint.to_owned(),
        })
    }
}
