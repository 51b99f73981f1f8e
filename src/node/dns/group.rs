//! Holds the records of a name that stands for some hosts, and those of the services below it.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::{Arc, OnceLock},
};

use chronik_core::{node::Endpoints, view::UsableServer};

use super::{
    record::{Record, labels_below, normalize_name},
    service::Service,
    target,
};

/// The hosts of one name. Each tag makes two groups, and few are ever queried, so the records are encoded on first use.
#[derive(Debug, Default)]
pub(super) struct Group {
    addresses: BTreeSet<IpAddr>,
    hosts: Vec<Arc<UsableServer>>,
    /// The `HOST:PORT` of each SRV record of the group's own name. Only a service has any.
    own_endpoints: Vec<String>,
    /// The records by the labels before the group's name: none, or `_SERVICE._tcp.`.
    records: OnceLock<BTreeMap<String, Vec<Record>>>,
}

impl Group {
    pub(super) fn add_address(&mut self, ip: IpAddr) {
        self.addresses.insert(ip);
    }

    pub(super) fn add_endpoints(&mut self, host: &Arc<UsableServer>) {
        self.hosts.push(Arc::clone(host));
    }

    pub(super) fn add_service(&mut self, service: &Service) {
        for instance in &service.instances {
            self.addresses.extend(instance.ip);
            self.own_endpoints.push(instance.endpoint.clone());
        }
    }

    /// Returns the records of the name that has `prefix` before the group's, or `None` if there is no such name.
    pub(super) fn records(&self, prefix: &str, origin: &str) -> Option<&[Record]> {
        let by_prefix = self.records.get_or_init(|| self.encode(origin));
        if let Some(records) = by_prefix.get(prefix) {
            return Some(records);
        }

        // A name exists if there is anything below it (RFC 8020).
        let is_parent = by_prefix
            .keys()
            .any(|name| labels_below(name, prefix).is_some());
        if is_parent { Some(&[]) } else { None }
    }

    fn encode(&self, origin: &str) -> BTreeMap<String, Vec<Record>> {
        let mut by_prefix = BTreeMap::<String, Vec<Record>>::new();
        for (service, endpoint) in self.hosts.iter().flat_map(|host| services(&host.endpoints)) {
            if let Some(record) = target::service_record(endpoint, origin) {
                let prefix = normalize_name(&format!("_{service}._tcp"));
                by_prefix.entry(prefix).or_default().push(record);
            }
        }

        let own = self
            .own_endpoints
            .iter()
            .filter_map(|endpoint| target::service_record(endpoint, origin));
        by_prefix.insert(String::new(), own.collect());
        for records in by_prefix.values_mut() {
            remove_duplicates(records);
        }

        let addresses = self.addresses.iter().copied().map(Record::address);
        by_prefix
            .entry(String::new())
            .or_default()
            .extend(addresses);
        by_prefix
    }
}

/// Keeps one of each SRV record, and one address for a target that has several ports.
fn remove_duplicates(records: &mut Vec<Record>) {
    records.sort_unstable();
    records.dedup();

    let mut names = BTreeSet::new();
    for record in records {
        let Some(target) = &record.target else {
            continue;
        };
        let is_new = names.insert(target.name.clone());
        if !is_new {
            record.target = None;
        }
    }
}

/// Returns the endpoints by service name. etcd's clients use both of their names if both exist, so `client`
/// stands in for one only if the server has neither.
fn services(endpoints: &Endpoints) -> impl Iterator<Item = (&str, &str)> {
    let named = endpoints
        .iter()
        .map(|(name, endpoint)| (name.as_str(), endpoint.as_str()));
    let has_etcd_name = named
        .clone()
        .any(|(name, _)| matches!(name, "etcd-client" | "etcd-client-ssl"));

    let aliases = named
        .clone()
        .filter(move |(name, _)| *name == "client" && !has_etcd_name)
        .map(|(_, endpoint)| ("etcd-client", endpoint));
    named.chain(aliases)
}
