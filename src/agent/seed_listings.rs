//! Tracks when a provider last returned each seed. The reports alone do not tell, because a failed or partial poll keeps
//! the earlier addresses.

use std::{collections::BTreeMap, net::SocketAddr, time::Instant};

use chronik_core::gossip::SeedListings;

use crate::snapshot::ProviderReport;

/// The providers whose lists are written by hand, and may name only some of a cluster's hosts.
const MANUAL_PROVIDERS: [&str; 4] = ["static", "file", "dns", "srv"];

#[derive(Debug, Default)]
pub(super) struct SeedListingTracker {
    listed_at: BTreeMap<SocketAddr, Instant>,
}

impl SeedListingTracker {
    /// Takes in the providers' latest reports, and returns how current each of their seeds is. Gossip uses those times
    /// to tell whether a listing is about the node that is at an address now, or about an earlier one. A provider that
    /// has never answered contributes no seeds.
    pub(super) fn update(&mut self, reports: &[ProviderReport]) -> SeedListings {
        let before = std::mem::take(&mut self.listed_at);
        for report in reports {
            let Some(answered) = report.answered else {
                continue;
            };

            // A provider's result may describe any moment during the poll, so the seeds are dated to its beginning.
            let poll_began = report
                .took
                .and_then(|took| answered.checked_sub(took))
                .unwrap_or(answered);
            // A failed or partial poll repeats the earlier seeds without confirming them, so those keep their earlier
            // time.
            let repeats_earlier_seeds =
                report.error.is_some() || ProviderReport::is_partial(&report.warnings);

            for addr in &report.addrs {
                let listed_at = match before.get(addr) {
                    Some(earlier) if repeats_earlier_seeds => *earlier,
                    Some(_) | None => poll_began,
                };
                // If several providers list a seed, the latest time counts.
                let latest = self.listed_at.entry(*addr).or_insert(listed_at);
                *latest = listed_at.max(*latest);
            }
        }

        // The providers can be expected to find every host if one of them lists an inventory, as a cloud does. One
        // that has yet to answer counts too, whatever its kind, because it may still list this node's cluster.
        let finds_all_hosts = reports.iter().any(|report| {
            report.answered.is_none() || !MANUAL_PROVIDERS.contains(&report.provider)
        });
        SeedListings {
            listed_at: self.listed_at.clone(),
            finds_all_hosts,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use chronik_providers::Seeds;

    use super::*;
    use crate::os::clock::now;

    fn addr(host: u8) -> SocketAddr {
        ([10, 0, 0, host], 7946).into()
    }

    fn report(
        provider: &'static str,
        addrs: &[SocketAddr],
        answered: Option<Instant>,
    ) -> ProviderReport {
        ProviderReport {
            provider,
            spec: String::new(),
            addrs: addrs.to_vec(),
            instances: BTreeMap::new(),
            answered,
            took: None,
            warnings: Vec::new(),
            error: None,
            failures: 0,
            polls: 1,
            next: None,
        }
    }

    /// `listed_at` has the time at which a provider last confirmed each address.
    #[test]
    fn partial_poll_does_not_renew_the_addresses_that_it_keeps() {
        let [kept, also_kept, added] = [1, 2, 3].map(addr);
        let mut tracker = SeedListingTracker::default();
        let first_poll_at = now();
        let second_poll_at = first_poll_at + Duration::from_secs(60);
        tracker.update(&[report("aws", &[kept, also_kept], Some(first_poll_at))]);

        // This warning marks a poll as partial. Its report repeats the earlier addresses without confirming them, so
        // only the added one gets the later time.
        let warnings = vec![Seeds::PARTIAL.to_owned()];
        let partial = ProviderReport {
            warnings,
            ..report("aws", &[kept, also_kept, added], Some(second_poll_at))
        };
        let listed = tracker.update(&[partial]).listed_at;
        assert_eq!(
            listed,
            [
                (kept, first_poll_at),
                (also_kept, first_poll_at),
                (added, second_poll_at)
            ]
            .into()
        );

        // A complete poll renews the address that it lists, and drops the others.
        let complete = report("aws", &[kept], Some(second_poll_at));
        let listed = tracker.update(&[complete]).listed_at;
        assert_eq!(listed, [(kept, second_poll_at)].into());
    }

    /// A cloud lists every host, whereas a handwritten `static` list may name only some.
    #[test]
    fn cloud_provider_finds_all_hosts_but_a_static_list_may_not() {
        let answered_at = Some(now());
        let cloud_report = report("aws", &[addr(1)], answered_at);
        let static_report = report("static", &[addr(1)], answered_at);

        let from_cloud = SeedListingTracker::default().update(&[cloud_report]);
        let from_static_list = SeedListingTracker::default().update(&[static_report]);

        assert!(from_cloud.finds_all_hosts);
        assert!(!from_static_list.finds_all_hosts);
    }

    /// Until a provider has answered, any host may still appear in its list.
    #[test]
    fn static_list_is_assumed_to_find_all_hosts_until_it_has_been_read() {
        let answered_at = None;
        let unread_list = report("static", &[], answered_at);

        let listings = SeedListingTracker::default().update(&[unread_list]);

        assert!(listings.finds_all_hosts);
    }
}
