//! Tests of what each kind of poll result keeps, renews and proves.

use std::time::Duration;

use super::*;

const MINUTE: Duration = Duration::from_secs(60);

#[test]
fn partial_poll_does_not_renew_the_addresses_that_it_keeps() {
    let first = start();
    let second = first + MINUTE;
    let mut provider = unpolled();
    provider.handle_poll(PollResult::Complete(listing([1, 2])), first);

    provider.handle_poll(PollResult::Partial(listing([2, 3]), Gap::Outage), second);
    let listed = listings(&[provider.clone().into()]).listed_at;
    assert_eq!(
        listed,
        [(addr(1), first), (addr(2), second), (addr(3), second)].into()
    );

    provider.handle_poll(PollResult::Complete(listing([1])), second);
    let listed = listings(&[provider.into()]).listed_at;
    assert_eq!(listed, [(addr(1), second)].into());
}

#[test]
fn omitted_address_expires_after_ten_minutes_only_if_names_are_unresolved() {
    for (result, remaining) in [
        (PollResult::Partial(listing([1]), Gap::Unresolved), 1),
        (PollResult::Partial(listing([1]), Gap::Outage), 2),
        (PollResult::Absent, 2),
        (PollResult::Failed, 2),
    ] {
        let now = start();
        let mut provider = unpolled();
        provider.handle_poll(PollResult::Complete(listing([1, 2])), now);

        for (minute, expected) in [(60, 2), (69, 2), (70, remaining)] {
            provider.handle_poll(result.clone(), now + minute * MINUTE);
            assert_eq!(provider.addrs().count(), expected, "{result:?}, {minute}");
        }
    }
}

#[test]
fn long_outage_keeps_a_bounded_number_of_the_latest_addresses() {
    let mut provider = unpolled();
    for round in 0..3 {
        let hosts = listing(round * 10_000..(round + 1) * 10_000);
        provider.handle_poll(
            PollResult::Partial(hosts, Gap::Outage),
            start() + round * MINUTE,
        );
    }

    assert_eq!(provider.addrs().count(), 16_384);
    assert_eq!(provider.addrs().min(), Some(addr(10_000)));
}

#[test]
fn seeds_are_complete_only_if_every_last_poll_was_conclusive() {
    let now = start();
    let mut discovery = Discovery::default();
    assert_eq!(discovery.complete_seeds(), Some([].into()));

    let mut working = unpolled();
    working.handle_poll(PollResult::Complete(listing([1])), now);
    let mut other = unpolled();
    discovery.set_providers(&[working.clone().into(), other.clone().into()], now);
    assert_eq!(discovery.complete_seeds(), None);

    for (result, expected) in [
        (
            PollResult::Complete(listing([2])),
            Some([addr(1), addr(2)].into()),
        ),
        (PollResult::Failed, None),
        (PollResult::Partial(listing([2]), Gap::Unresolved), None),
        (PollResult::Partial(listing([2]), Gap::Outage), None),
        (PollResult::Absent, Some([addr(1)].into())),
    ] {
        other.handle_poll(result.clone(), now);
        discovery.set_providers(&[working.clone().into(), other.clone().into()], now);
        assert_eq!(discovery.complete_seeds(), expected, "{result:?}");
    }
}

#[test]
fn any_provider_is_assumed_to_find_all_hosts_until_it_has_answered() {
    for finds_all_hosts in [false, true] {
        let traits = ProviderTraits {
            finds_all_hosts,
            ..ProviderTraits::default()
        };
        let mut provider = ProviderSeeds::new("test", String::new(), traits);
        assert!(listings(&[provider.clone().into()]).finds_all_hosts);

        provider.handle_poll(PollResult::Complete(listing([1])), start());
        assert_eq!(
            listings(&[provider.into()]).finds_all_hosts,
            finds_all_hosts
        );
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "tests need an arbitrary start time"
)]
fn start() -> Instant {
    Instant::now()
}

fn unpolled() -> ProviderSeeds {
    ProviderSeeds::new("test", String::new(), ProviderTraits::default())
}

fn addr(host: u32) -> SocketAddr {
    (host.to_be_bytes(), 7946).into()
}

fn listing(hosts: impl IntoIterator<Item = u32>) -> Listing {
    Listing {
        addrs: hosts.into_iter().map(addr).collect(),
        ..Listing::default()
    }
}
