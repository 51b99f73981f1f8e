//! Collects the machines that a cloud lists into seeds.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    time::SystemTime,
};

use azure_core::time::parse_rfc3339;

use crate::{
    host_state::HostState,
    sanitize::{one_line, one_line_excerpt},
    seeds::{Coverage, Instance, Seeds},
};

/// The machines found so far in one poll.
#[derive(Debug, Default)]
pub(super) struct Listing {
    addrs: Vec<(IpAddr, Option<Instance>)>,
    machines: usize,
    without_address: usize,
    /// Number of matching machines that were left out because they are not running.
    pub(super) stopped: usize,
    /// The id and creation time of those among them whose address is known.
    stopped_at: BTreeMap<IpAddr, (String, SystemTime)>,
    pub(super) warnings: Vec<String>,
    pub(super) coverage: Coverage,
    /// When each running machine was created, by its id.
    created: BTreeMap<String, SystemTime>,
}

/// Describes a machine, with the cloud's text made safe to print.
pub(super) fn instance(id: &str, state: &str, zone: Option<&str>) -> Instance {
    let zone = zone.filter(|zone| !zone.is_empty()).map(one_line_excerpt);
    Instance {
        id: one_line(id),
        state: one_line_excerpt(&state.to_lowercase()),
        zone,
    }
}

impl Listing {
    /// Adds a machine with its addresses of the requested type.
    pub(super) fn add<'a>(
        &mut self,
        addrs: impl IntoIterator<Item = &'a str>,
        instance: Option<Instance>,
    ) {
        let count_before = self.addrs.len();
        for text in addrs {
            match text.parse() {
                Ok(ip) => self.addrs.push((ip, instance.clone())),
                Err(_) => self.warnings.push(format!(
                    "the address `{}` is invalid",
                    one_line_excerpt(text)
                )),
            }
        }

        self.machines += 1;
        if self.addrs.len() == count_before {
            self.without_address += 1;
        }
    }

    /// Adds a machine, which is a seed unless `provider` says that it does not run. `created` is ignored unless it is a time in RFC 3339 format.
    pub(super) fn add_machine(
        &mut self,
        provider: &str,
        addr: Option<&str>,
        instance: Instance,
        created: Option<&str>,
    ) {
        let created = created
            .and_then(|time| parse_rfc3339(time).ok())
            .map(SystemTime::from);
        if HostState::of(provider, &instance.state).may_run() {
            self.created
                .extend(created.map(|time| (instance.id.clone(), time)));
            self.add(addr, Some(instance));
            return;
        }

        self.stopped += 1;
        if let Some(Ok(ip)) = addr.map(str::parse)
            && let Some(created) = created
        {
            self.stopped_at.insert(ip, (instance.id, created));
        }
    }

    /// Returns the addresses as seeds on `port`, sorted and without duplicates. If machines share an address, the seed
    /// is attributed to the last described one.
    pub(super) fn into_seeds(mut self, port: u16) -> Seeds {
        if self.without_address > 0 {
            self.warnings.push(format!(
                "{} of {} machines have no address of the requested type, which is private IPv4 by \
                 default",
                self.without_address, self.machines
            ));
        }

        let mut seeds = Seeds {
            warnings: self.warnings,
            coverage: self.coverage,
            ..Seeds::default()
        };
        self.addrs.sort_by_key(|(ip, _)| *ip);
        seeds.extend(self.addrs.iter().map(|(ip, _)| SocketAddr::new(*ip, port)));

        for (ip, instance) in self.addrs {
            if let Some(instance) = instance {
                seeds.instances.insert(SocketAddr::new(ip, port), instance);
            }
        }

        for (ip, machine) in self.stopped_at {
            seeds.stopped.insert(SocketAddr::new(ip, port), machine);
        }

        let instances = seeds.instances.iter();
        seeds.launched = instances
            .filter_map(|(addr, instance)| Some((*addr, *self.created.get(&instance.id)?)))
            .collect();
        seeds
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn stopped_machine_is_reported_but_is_no_seed() {
        let mut listing = Listing::default();
        let created = Some("1970-01-01T00:00:00Z");
        listing.add_machine(
            "hcloud",
            Some("10.0.0.1"),
            instance("1", "off", None),
            created,
        );

        let lookup = listing.into_seeds(7946);

        assert!(lookup.addrs.is_empty());
        let expected = (
            "10.0.0.1:7946".parse().unwrap(),
            ("1".to_owned(), SystemTime::UNIX_EPOCH),
        );
        assert_eq!(lookup.stopped, [expected].into());
    }

    #[test]
    fn creation_time_is_read_in_any_zone_and_ignored_if_invalid() {
        let one_day = SystemTime::UNIX_EPOCH + Duration::from_hours(24);

        for (created, expected) in [
            ("1970-01-02T00:00:00Z", Some(one_day)),
            ("1970-01-01T17:00:00.000-07:00", Some(one_day)),
            ("yesterday", None),
        ] {
            let mut listing = Listing::default();
            listing.add_machine(
                "hcloud",
                Some("10.0.0.1"),
                instance("1", "migrating", None),
                Some(created),
            );

            let lookup = listing.into_seeds(7946);
            assert_eq!(lookup.addrs.len(), 1, "{created}");
            assert_eq!(lookup.launched.into_values().next(), expected, "{created}");
        }
    }
}
