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
        let before = self.addrs.len();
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
        self.without_address += usize::from(self.addrs.len() == before);
    }

    pub(super) fn into_seeds(mut self, port: u16) -> Seeds {
        if self.without_address > 0 {
            let (some, all) = (self.without_address, self.machines);
            self.warnings.push(format!(
                "{some} of {all} machines have no address of the requested type, which is private IPv4 by default"
            ));
        }
        self.addrs.sort_by_key(|(ip, _)| *ip);
        let mut seeds = Seeds {
            warnings: self.warnings,
            ..Seeds::default()
        };
        seeds.extend(self.addrs.iter().map(|(ip, _)| SocketAddr::new(*ip, port)));
        let described = self
            .addrs
            .into_iter()
            .filter_map(|(ip, it)| Some((SocketAddr::new(ip, port), it?)));
        seeds.instances = described.collect();
        seeds
    }
}
