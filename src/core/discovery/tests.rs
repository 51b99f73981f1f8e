//! Tests of what each kind of poll result keeps, renews and proves.

use std::time::{Duration, SystemTime};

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

#[test]
fn coverage_tells_what_the_polls_so_far_may_have_missed() {
    let began = start();
    let complete = SeedCoverage::default();
    let unresolved = SeedCoverage {
        has_failed_lookup: true,
        ..complete
    };
    let mut provider = unpolled();
    let mut discovery = Discovery::default();
    discovery.set_providers(&[provider.clone().into()], began);
    assert!(discovery.has_unheard_provider());

    // One poll starts each minute.
    let polls = [
        (PollResult::Failed, complete),
        (PollResult::Complete(listing([1])), complete),
        (
            PollResult::Partial(listing([1]), Gap::Unresolved),
            unresolved,
        ),
        (PollResult::Absent, unresolved),
        (
            PollResult::Partial(listing([1]), Gap::Outage),
            SeedCoverage {
                has_outage: true,
                ..complete
            },
        ),
        (PollResult::Complete(listing([1])), complete),
    ];
    for (minute, (result, expected)) in (0..).zip(polls) {
        let now = began + minute * MINUTE;
        provider.handle_poll(result, now);

        discovery.set_providers(&[provider.clone().into()], now);

        assert_eq!(discovery.coverage(), expected, "minute {minute}");
        assert_eq!(discovery.has_unheard_provider(), minute == 0);
    }
}

#[test]
fn seed_names_its_providers_and_keeps_the_time_of_its_first_listing() {
    let first = start();
    let second = first + MINUTE;
    let mut one = unpolled();
    one.handle_poll(PollResult::Complete(listing([1])), first);
    let mut other = unpolled();
    other.handle_poll(PollResult::Complete(listing([1, 2])), second);
    let mut discovery = Discovery::default();

    discovery.set_providers(&[one.clone().into()], first);
    discovery.set_providers(&[one.into(), other.into()], second);

    let listed = |since, numbers: &[u8]| {
        let label =
            |number| format!("provider test, number {number} of `chronik-agent discovery`").into();
        let by = Arc::new(numbers.iter().map(label).collect());
        SeedListing { since, by }
    };
    let expected = [
        (addr(1), listed(first, &[1, 2])),
        (addr(2), listed(second, &[2])),
    ];
    assert_eq!(*discovery.seeds(), expected.into());
}

#[test]
fn older_instance_has_five_minutes_head_start_and_no_reachable_address() {
    let own_launch = SystemTime::UNIX_EPOCH + 60 * MINUTE;
    let reachable = addr(4);
    let mut hosts = listing(1..=5);
    hosts.own_launch = Some(own_launch);
    for (host, id, head_start) in [
        (1, "i-older", 5 * MINUTE),
        (2, "i-booting", 5 * MINUTE - Duration::from_secs(1)),
        (3, "i-reached", 9 * MINUTE),
        (4, "i-reached", 9 * MINUTE),
    ] {
        let instance = LaunchedInstance {
            id: id.to_owned(),
            launched: own_launch - head_start,
        };
        hosts.running.insert(addr(host), instance);
    }
    let mut provider = unpolled();
    provider.handle_poll(PollResult::Complete(hosts), start());
    let mut discovery = Discovery::default();
    discovery.set_providers(&[provider.into()], start());

    let older = discovery.older_instances(|addr| addr != reachable);

    assert_eq!(older, [(addr(1), "i-older".to_owned())].into());
}

#[test]
fn reloaded_provider_keeps_its_seeds_and_announces_its_new_quota() {
    let spec = "provider=test";
    let mut earlier = ProviderSeeds::new("test", spec.to_owned(), ProviderTraits::default());
    earlier.handle_poll(PollResult::Complete(listing([1])), start());
    earlier.handle_poll(PollResult::Failed, start());
    let traits = ProviderTraits {
        is_rationed: true,
        ..ProviderTraits::default()
    };
    let mut reloaded = ProviderSeeds::new("test", spec.to_owned(), traits);

    reloaded.restore(&earlier);

    assert_eq!(Vec::from_iter(reloaded.addrs()), [addr(1)]);
    let mut discovery = Discovery::default();
    discovery.set_providers(&[earlier.into(), reloaded.into()], start());
    let failing = format!("{:08x}!", crc32fast::hash(spec.as_bytes()));
    assert_eq!(discovery.announcement(), Some(failing));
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
