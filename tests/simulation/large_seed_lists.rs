//! Tests providers that list ten thousand addresses, nearly all of them dead. The live ones must be found cheaply.

use std::{collections::BTreeSet, fmt::Write as _, net::SocketAddr, time::Duration};

use crate::{
    api::limits::p99,
    sim::Simulation,
    simulation::malicious_packets::{check_peak_memory, rss_mb},
    support::{
        cluster::{addrs, all_list_members, loopback, start},
        limits,
        process::{AgentProcess, TestDir},
        wait::{now, poll_until},
    },
};

const SEED_COUNT: usize = 10_000;
/// Maximum number of addresses in one `--retry-join`.
const MAX_SEEDS_PER_LIST: usize = 250;

/// Returns a configuration that lists `SEED_COUNT` loopback addresses, only one of which has a listener.
fn large_seed_config(real: &str) -> String {
    let mut addrs: Vec<_> = (0..SEED_COUNT - 1).map(|n| format!("{real}:{}", 20_000 + n)).collect();
    addrs.insert(SEED_COUNT / 2, format!("{real}:7946"));
    let specs: Vec<_> =
        addrs.chunks(MAX_SEEDS_PER_LIST).map(|list| format!("{:?}", list.join(","))).collect();
    let mut text = String::new();
    writeln!(text, "retry-join = [{}]", specs.join(",")).unwrap();
    text
}

#[test]
fn finds_live_seed_among_ten_thousand() {
    let (addrs, _) = addrs(1);
    let a = start("a", &addrs[0], &["--bootstrap-expect", "2"]);
    let dir = TestDir::new();
    let config = dir.file("config.toml", &large_seed_config(&addrs[0]));
    let begin = now();
    let bind = loopback().to_string();
    let flags = ["--node-name", "b", "--bind", &bind, "--bootstrap-expect", "2", "--config", &config];
    let b = AgentProcess::launch(dir, &flags);
    // Addresses are dialled 56 at a time, and each batch makes the bootstrap decision rescan all of them. That takes
    // half a minute on a busy machine.
    let (_, waited) = poll_until(Duration::from_secs(180), || {
        all_list_members([&a, &b], &[("a", "alive"), ("b", "alive")])
    });
    let joined = begin.elapsed();
    limits::check(waited < Duration::from_secs(60), &format!("joined after {waited:?}"));
    poll_until(Duration::from_secs(20), || {
        let discovery = b.get("/v1/discovery").json();
        let listed =
            discovery["providers"].as_array().unwrap().iter().map(|p| p["addrs"].as_array().unwrap().len());
        let listed: usize = listed.sum();
        if listed == SEED_COUNT { Ok(()) } else { Err(format!("{listed} addresses")) }
    });
    let p99 = p99(&b, 300);
    let response = b.get("/v1/bootstrap");
    eprintln!(
        "{SEED_COUNT} addresses: joined after {joined:.2?}, p99 of the API {p99:.2?}, {} MB at the peak, {} bytes of reasons",
        rss_mb(&b),
        response.body.len()
    );
    limits::check(p99 < Duration::from_millis(500), &format!("p99 {p99:?}"));
    check_peak_memory(&b);
    // A message that lists ten thousand addresses would be unusable.
    assert!(response.body.len() < 4_096, "{}", response.body);
    assert!(b.log().lines().all(|line| line.len() < 16_384), "a line of the log is too long");
}

/// Returns the address of an unresponsive host. The agent dials 56 of these at a time, for 1.5 s.
fn unresponsive_addr(number: u16) -> SocketAddr {
    let [high, low] = number.to_be_bytes();
    ([192, 0, high, low], 7946).into()
}

#[test]
fn thousands_of_unresponsive_seeds_are_all_dialled_and_retried() {
    let seeds: Vec<_> = (0..4_000).map(unresponsive_addr).collect();
    let mut world = Simulation::new(1);
    let alone = world.add_host("chronik", seeds.clone());
    world.traffic.recording = Some(Vec::new());
    world.start(alone);
    // Each round takes 4,000 / 56 * 1.5 s = 107 s, and some for its beginning; an address
    // that is still being dialled when the next one begins is left to the one after that.
    for round in 0..3 {
        world.run_for(Duration::from_secs(if round == 0 { 160 } else { 320 }));
        let dialled: BTreeSet<_> = world.dialled().collect();
        let missed = seeds.iter().filter(|seed| !dialled.contains(seed)).count();
        assert_eq!(missed, 0, "seeds not dialled in round {round}, out of 4,000");
        world.traffic.recording = Some(Vec::new());
    }
}

#[test]
fn new_live_seed_is_found_promptly_among_unresponsive_ones() {
    let mut world = Simulation::new(2);
    let there = world.add_host("chronik", vec![]);
    let alone = world.add_host("chronik", (0..4_000).map(unresponsive_addr).collect());
    let nodes = [there, alone];
    world.start(there);
    world.start(alone);
    world.run_for(Duration::from_secs(10));
    world.drive_gossip(alone, |gossip, now| {
        gossip.set_seeds((0..4_000).map(unresponsive_addr).chain([Simulation::addr_of(there)]), now);
    });
    // The dials under way have to end first.
    let joined = world.run_until(Duration::from_secs(2), |world| world.all_agree(&nodes));
    assert!(joined.is_some());
}

#[test]
fn dial_rate_stays_bounded_as_seeds_are_added() {
    let mut world = Simulation::new(3);
    // None of their processes runs, and their hosts refuse connections.
    let hosts = world.add_hosts(201, "chronik");
    let alone = hosts[200];
    world.start(alone);
    for seed in &hosts[..200] {
        world.drive_gossip(alone, |gossip, now| gossip.set_seeds([Simulation::addr_of(*seed)], now));
        world.run_for(Duration::from_secs(1));
    }
    world.traffic.recording = Some(Vec::new());
    world.run_for(Duration::from_secs(60));
    // Four sequences of rounds go on, 1.5 s apart, and once a second a missing address is dialled.
    let dials = world.dialled().count();
    assert!((20..=320).contains(&dials), "{dials} in a minute");
}
