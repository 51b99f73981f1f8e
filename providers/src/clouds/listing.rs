//! Collects the machines that a cloud lists into seeds.

use std::net::{IpAddr, SocketAddr};

use crate::{
    discover::{Instance, Seeds},
    sanitize::{one_line, one_line_excerpt},
};

/// The machines found so far in one poll.
#[derive(Debug, Default)]
pub(super) struct Listing {
    addrs: Vec<(IpAddr, Option<Instance>)>,
    machines: usize,
    without_address: usize,
    /// Number of matching machines that were left out because they are not running.
    pub(super) stopped: usize,
    pub(super) warnings: Vec<String>,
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
            ..Seeds::default()
        };
        self.addrs.sort_by_key(|(ip, _)| *ip);
        seeds.extend(self.addrs.iter().map(|(ip, _)| SocketAddr::new(*ip, port)));

        for (ip, instance) in self.addrs {
            if let Some(instance) = instance {
                seeds.instances.insert(SocketAddr::new(ip, port), instance);
            }
        }
        seeds
    }
}
