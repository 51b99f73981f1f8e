//! Takes fleets of web hosts through ordinary events, and checks the answers of their agents from both sides.
//!
//! `world/services/oracle` states the property and its exceptions. `VIEW_SEEDS=0..1000` selects other random seeds.

use std::{ops::Range, time::Duration};

use chronik_core::gossip::Timing;
use rand::{
    RngExt as _,
    seq::{IndexedRandom as _, SliceRandom as _},
};

use crate::{
    support::seed_count,
    world::{
        HostIndex,
        services::{
            MAX_CLIENTS, ServiceFleet, ViewMutant,
            host::Service,
            oracle::{Fault, Violation},
        },
    },
};

const SIZES: [usize; 4] = [2, 3, 12, 60];
const EVENTS_PER_SEED: usize = 3;
/// Outlasts the wait for remembered members.
const SETTLE_TIME: Duration = Duration::from_secs(20);
/// The time within which handlers must know of a power loss.
const HANDLER_TIME: Duration = Duration::from_secs(12);
/// The time within which even a sole survivor must have declared all others failed.
const MAX_VERDICT_TIME: Duration = Duration::from_secs(300);

type Outcome = Result<(), Violation>;
type Action = fn(&mut ServiceFleet) -> Outcome;
type Event = (&'static str, Action);

const EVENTS: [Event; 14] = [
    ("service fails", service_fails),
    ("agents restart", agents_restart),
    (
        "service fails without its agent",
        service_fails_without_its_agent,
    ),
    ("agent pauses", agent_pauses),
    ("host freezes", host_freezes),
    ("hosts lose power", hosts_lose_power),
    ("short blip", short_blip),
    ("short blip without an agent", short_blip_without_an_agent),
    ("outage hides a death", outage_hides_a_death),
    ("host dies after two blips", host_dies_after_two_blips),
    ("gossip is lost", gossip_is_lost),
    ("address is reused", address_is_reused),
    (
        "address is reused during a restart",
        address_is_reused_during_a_restart,
    ),
    ("wrong address is advertised", wrong_address_is_advertised),
];

#[test]
fn answers_are_true_after_each_event_at_each_size() {
    let mut failures = Vec::new();
    for size in SIZES {
        for event in EVENTS {
            for seed in 0..seed_count::scaled(4) {
                let mut fleet = ServiceFleet::start(size, seed, None);
                if let Err(violation) = run_events(&mut fleet, &[event]) {
                    failures.push(format!("{size} hosts, seed {seed}: {violation:?}"));
                }
            }
        }
    }

    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn answers_are_true_among_random_events_in_small_fleets() {
    check_random_events(&[2, 3, 12], 200);
}

#[test]
fn answers_are_true_among_random_events_in_a_fleet_of_sixty() {
    check_random_events(&[60], 20);
}

/// In this run, a probe of the wrong address is still pending when the agent returns at the right one.
#[test]
fn verdict_on_an_old_address_does_not_apply_to_the_new_one() {
    let outcome = run_random_events(60, 575);

    assert!(outcome.is_ok(), "{outcome:?}");
}

/// In this run, an agent hears nobody while its only peer restarts, and another server takes a dead host's address.
#[test]
fn restart_of_the_only_peer_does_not_excuse_a_vacant_address() {
    let outcome = run_random_events(3, 302);

    assert!(outcome.is_ok(), "{outcome:?}");
}

/// In this run, an agent starts while a dead host that has had a blip is still suspect, and its address is reused.
#[test]
fn host_that_is_suspect_at_an_agents_start_gets_no_grace() {
    let outcome = run_random_events(3, 172);

    assert!(outcome.is_ok(), "{outcome:?}");
}

/// The survivor still lists the old agents as alive, so the lists disagree about members whose addresses answer.
#[test]
fn new_agents_at_the_addresses_of_dead_ones_cause_no_storm() {
    let size = 60;
    let replaced = Vec::from_iter(1..size);
    let mut fleet = ServiceFleet::start(size, 0, None);
    settle(&mut fleet).unwrap();
    fleet.power_off(&replaced);
    fleet.run(HANDLER_TIME).unwrap();

    for host in &replaced {
        fleet.delete_state(*host);
    }
    boot(&mut fleet, &replaced);

    for _ in 0..SETTLE_TIME.as_secs() {
        fleet.run(Duration::from_secs(1)).unwrap();
        let requests = fleet.tcp_requests_per_agent();
        assert!(requests < 10 * size as u64, "{requests} requests");
    }
    fleet.check_handlers().unwrap();
}

#[test]
fn handlers_do_not_get_a_host_back_after_it_has_left() {
    for size in [2, 3, 12] {
        for seed in 0..seed_count::scaled(8) {
            let mut fleet = ServiceFleet::start(size, seed, None);

            let outcome = run_events(&mut fleet, &[("host leaves", host_leaves)]);

            assert!(outcome.is_ok(), "{size} hosts, seed {seed}: {outcome:?}");
        }
    }
}

#[test]
fn each_mutant_is_caught() {
    let cases: [(ViewMutant, Action, Fault); 12] = [
        (
            ViewMutant::TrustsOpenPort,
            host_freezes,
            Fault::OffersDeadService,
        ),
        (
            ViewMutant::TrustsOpenPort,
            address_is_reused_during_a_restart,
            Fault::OffersDeadService,
        ),
        (
            ViewMutant::MissesFrozenAgent,
            host_freezes,
            Fault::OffersDeadService,
        ),
        (
            ViewMutant::NoProbeSucceeds,
            agents_restart,
            Fault::OmitsWorkingService,
        ),
        (
            ViewMutant::FailureIsFinal,
            gossip_is_lost,
            Fault::OmitsWorkingService,
        ),
        (
            ViewMutant::WithholdsEvents,
            hosts_lose_power,
            Fault::WrongHandlerList,
        ),
        (
            ViewMutant::JoinsFirst,
            agents_restart,
            Fault::WrongHandlerList,
        ),
        (
            ViewMutant::UpdatesDepartedMember,
            host_leaves,
            Fault::WrongHandlerList,
        ),
        (ViewMutant::NoPacing, short_blip, Fault::TooManyRuns),
        (
            ViewMutant::OverlooksVacancy,
            address_is_reused,
            Fault::OffersDeadService,
        ),
        (
            ViewMutant::TrustsProxy,
            hosts_lose_power,
            Fault::OffersDeadService,
        ),
        (
            ViewMutant::TrustsAdvertisedAddress,
            wrong_address_is_advertised,
            Fault::OffersDeadService,
        ),
    ];

    for (mutant, action, expected) in cases {
        // A failed agent's host is offered only if no other has a service, which needs a small fleet.
        let mut runs = (0..100).flat_map(|seed| [(12, seed), (2, seed)]);
        let violation = runs.find_map(|(size, seed)| {
            let mut fleet = ServiceFleet::start(size, seed, Some(mutant));
            run_events(&mut fleet, &[("mutant", action)]).err()
        });

        assert_eq!(
            violation.map(|found| found.fault),
            Some(expected),
            "{mutant:?}"
        );
    }
}

fn check_random_events(sizes: &[usize], usual_seeds: u64) {
    let mut failures = Vec::new();
    for seed in seed_count::selected("VIEW_SEEDS", usual_seeds) {
        for &size in sizes {
            if let Err(violation) = run_random_events(size, seed) {
                eprintln!("{violation:?}");
                failures.push(format!("{size} hosts, seed {seed}: {violation:?}"));
            }
        }
    }

    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

fn run_random_events(size: usize, seed: u64) -> Outcome {
    let mut fleet = ServiceFleet::start(size, seed, None);
    let events = [(); EVENTS_PER_SEED].map(|()| *EVENTS.choose(fleet.rng()).unwrap());

    let names = events.map(|(name, _)| name);
    eprintln!("{size} hosts, seed {seed}: {names:?}");
    run_events(&mut fleet, &events)
}

/// Each event ends by restoring all hosts.
fn run_events(fleet: &mut ServiceFleet, events: &[Event]) -> Outcome {
    settle(fleet)?;

    for (name, action) in events {
        let outcome = action(fleet).and_then(|()| settle(fleet));
        outcome.map_err(|violation| Violation {
            detail: format!("{name}: {}", violation.detail),
            ..violation
        })?;
    }
    Ok(())
}

/// Also waits for one round of probes, in which each member shows every other that its address is its own.
fn settle(fleet: &mut ServiceFleet) -> Outcome {
    let round = Timing::LAN.probe_period.mul_f64((fleet.size() + 2) as f64);
    fleet.run(SETTLE_TIME.max(round))?;
    fleet.check_handlers()
}

fn service_fails(fleet: &mut ServiceFleet) -> Outcome {
    let host = one_host(fleet);
    interrupt_service(fleet, host)
}

/// An upgrade, a crash or a rollout of containers, which have no state.
fn agents_restart(fleet: &mut ServiceFleet) -> Outcome {
    let size = fleet.size();
    let hosts = some_hosts(fleet, &[1, size.div_ceil(4), size]);
    let loses_state = fleet.rng().random();
    let downtime = if fleet.rng().random() {
        0.1..1.0
    } else {
        1.0..30.0
    };

    for host in &hosts {
        end_agent(fleet, *host);
    }
    wait(fleet, downtime)?;

    for host in hosts {
        if loses_state {
            fleet.delete_state(host);
        }
        fleet.start_agent(host);
        wait(fleet, 0.0..0.05)?;
    }
    Ok(())
}

/// The command `leave` drains the host, so the others can learn of the drain together with the departure, or after it.
fn host_leaves(fleet: &mut ServiceFleet) -> Outcome {
    let host = one_host(fleet);
    fleet.drain(host);
    fleet.stop_agent(host);
    fleet.set_service(host, Service::Stopped);
    settle(fleet)?;

    fleet.set_service(host, Service::Working);
    fleet.start_agent(host);
    Ok(())
}

fn service_fails_without_its_agent(fleet: &mut ServiceFleet) -> Outcome {
    let host = one_host(fleet);
    end_agent(fleet, host);
    wait(fleet, 0.0..20.0)?;

    interrupt_service(fleet, host)?;
    wait(fleet, 6.0..10.0)?;

    fleet.start_agent(host);
    Ok(())
}

fn agent_pauses(fleet: &mut ServiceFleet) -> Outcome {
    let host = one_host(fleet);
    fleet.pause_agent(host);
    wait(fleet, 0.5..12.0)?;

    fleet.resume_agent(host);
    Ok(())
}

fn host_freezes(fleet: &mut ServiceFleet) -> Outcome {
    let host = one_host(fleet);
    fleet.pause_agent(host);
    fleet.set_service(host, Service::Frozen);
    wait(fleet, 5.0..30.0)?;

    fleet.set_service(host, Service::Working);
    fleet.resume_agent(host);
    Ok(())
}

/// A spot interruption, the loss of a zone, or a night with one host.
fn hosts_lose_power(fleet: &mut ServiceFleet) -> Outcome {
    let size = fleet.size();
    let hosts = some_hosts(fleet, &[1, size.div_ceil(3), size - 1]);
    fleet.power_off(&hosts);
    fleet.run(HANDLER_TIME)?;
    fleet.check_lists()?;

    if fleet.rng().random() {
        wait_for_verdicts(fleet)?;
        fleet.check_handlers()?;
    }
    wait(fleet, 0.0..20.0)?;

    if fleet.rng().random() {
        for host in &hosts {
            fleet.delete_state(*host);
        }
    }
    boot(fleet, &hosts);
    Ok(())
}

fn short_blip(fleet: &mut ServiceFleet) -> Outcome {
    let hosts = host_or_zone(fleet);
    count_runs_for_blip(fleet, &hosts)
}

fn count_runs_for_blip(fleet: &mut ServiceFleet, hosts: &[HostIndex]) -> Outcome {
    fleet.take_list_runs();

    blip(fleet, hosts, 0.5..3.0)?;
    fleet.run(HANDLER_TIME)?;

    let runs = fleet.take_list_runs();
    if runs > 2 {
        return Err(Violation {
            fault: Fault::TooManyRuns,
            detail: format!("{runs} runs for a blip of {hosts:?}"),
        });
    }
    Ok(())
}

fn short_blip_without_an_agent(fleet: &mut ServiceFleet) -> Outcome {
    let host = one_host(fleet);
    fleet.kill_agent(host);
    wait(fleet, 12.0..40.0)?;

    let isolated = if fleet.rng().random() {
        host
    } else {
        one_host(fleet)
    };
    count_runs_for_blip(fleet, &[isolated])?;

    fleet.start_agent(host);
    Ok(())
}

fn outage_hides_a_death(fleet: &mut ServiceFleet) -> Outcome {
    let isolated = host_or_zone(fleet);
    let dead = some_hosts(fleet, &[fleet.size().div_ceil(12)]);
    let length = if fleet.rng().random() {
        1.0..5.0
    } else {
        5.0..60.0
    };

    fleet.power_off(&dead);
    blip(fleet, &isolated, length)?;
    fleet.run(HANDLER_TIME)?;

    boot(fleet, &dead);
    Ok(())
}

fn host_dies_after_two_blips(fleet: &mut ServiceFleet) -> Outcome {
    let host = [one_host(fleet)];
    for _ in 0..2 {
        blip(fleet, &host, 1.0..5.0)?;
        wait(fleet, 6.0..10.0)?;
    }

    fleet.power_off(&host);
    wait(fleet, 11.0..30.0)?;

    boot(fleet, &host);
    Ok(())
}

/// A firewall drops one agent's gossip. Meanwhile, its network blips, a service fails and a host dies.
fn gossip_is_lost(fleet: &mut ServiceFleet) -> Outcome {
    let cut_off = [one_host(fleet)];
    fleet.block_gossip(&cut_off);
    wait(fleet, 5.0..20.0)?;

    blip(fleet, &cut_off, 1.0..8.0)?;
    wait(fleet, 6.0..8.0)?;

    service_fails(fleet)?;
    wait(fleet, 6.0..8.0)?;

    let dead = [one_host(fleet)];
    fleet.power_off(&dead);
    wait(fleet, 11.0..15.0)?;

    fleet.block_gossip(&[]);
    boot(fleet, &dead);
    Ok(())
}

/// Another server takes a host's address, or only its port, and would even pass the check.
fn address_is_reused(fleet: &mut ServiceFleet) -> Outcome {
    let host = one_host(fleet);
    let outlives_agent = fleet.rng().random();
    let is_only_port = fleet.rng().random();
    let vacancy = if fleet.rng().random() {
        0.0..5.0
    } else {
        5.0..40.0
    };

    end_agent(fleet, host);
    if outlives_agent {
        wait(fleet, 0.0..20.0)?;
    }

    if is_only_port {
        fleet.set_service(host, Service::Stopped);
    } else {
        fleet.power_off(&[host]);
    }
    wait(fleet, vacancy)?;

    fleet.power_on(&[host], Service::Unrelated(200));
    wait(fleet, 12.0..15.0)?;

    boot(fleet, &[host]);
    Ok(())
}

/// A new agent advertises the address of its container on a bridge, where the others find another server.
fn wrong_address_is_advertised(fleet: &mut ServiceFleet) -> Outcome {
    let host = fleet.size() - 1;
    fleet.power_off(&[host]);
    fleet.delete_state(host);
    fleet.run(HANDLER_TIME)?;

    fleet.misaddress(host, true);
    boot(fleet, &[host]);
    wait(fleet, 25.0..40.0)?;

    end_agent(fleet, host);
    wait(fleet, 0.0..20.0)?;

    fleet.misaddress(host, false);
    fleet.start_agent(host);
    Ok(())
}

fn address_is_reused_during_a_restart(fleet: &mut ServiceFleet) -> Outcome {
    let client = 0;
    let host = [fleet.size() - 1];
    end_agent(fleet, client);
    fleet.power_off(&host);
    wait(fleet, 5.0..20.0)?;

    fleet.power_on(&host, Service::Unrelated(404));
    fleet.start_agent(client);
    fleet.run(SETTLE_TIME)?;

    boot(fleet, &host);
    Ok(())
}

/// Events about members follow gossip, which is slow if a member was flapping, or if no other can confirm its failure.
fn wait_for_verdicts(fleet: &mut ServiceFleet) -> Outcome {
    let step = Duration::from_secs(3);
    let mut waited = Duration::ZERO;
    while fleet.has_undecided_failure() && waited < MAX_VERDICT_TIME {
        fleet.run(step)?;
        waited += step;
    }
    fleet.run(step)
}

fn interrupt_service(fleet: &mut ServiceFleet, host: HostIndex) -> Outcome {
    let fault = *[Service::Stopped, Service::Frozen, Service::Failing]
        .choose(fleet.rng())
        .unwrap();
    fleet.set_service(host, fault);
    wait(fleet, 1.0..20.0)?;

    fleet.set_service(host, Service::Working);
    Ok(())
}

fn blip(fleet: &mut ServiceFleet, hosts: &[HostIndex], seconds: Range<f64>) -> Outcome {
    fleet.isolate(hosts);
    wait(fleet, seconds)?;

    fleet.isolate(&[]);
    Ok(())
}

fn end_agent(fleet: &mut ServiceFleet, host: HostIndex) {
    if fleet.rng().random() {
        fleet.stop_agent(host);
    } else {
        fleet.kill_agent(host);
    }
}

fn boot(fleet: &mut ServiceFleet, hosts: &[HostIndex]) {
    fleet.power_on(hosts, Service::Working);
    for host in hosts {
        fleet.start_agent(*host);
    }
}

fn wait(fleet: &mut ServiceFleet, seconds: Range<f64>) -> Outcome {
    let time = Duration::from_secs_f64(fleet.rng().random_range(seconds));
    fleet.run(time)
}

fn one_host(fleet: &mut ServiceFleet) -> HostIndex {
    some_hosts(fleet, &[1])[0]
}

fn host_or_zone(fleet: &mut ServiceFleet) -> Vec<HostIndex> {
    some_hosts(fleet, &[1, fleet.size().div_ceil(3)])
}

/// Picks one of the `counts`, and that many hosts. One host with clients is always spared unless all are picked, and
/// another is picked at least half of the time, so that a fault is seen from both sides.
fn some_hosts(fleet: &mut ServiceFleet, counts: &[usize]) -> Vec<HostIndex> {
    let count = *counts.choose(fleet.rng()).unwrap();
    let mut clients = Vec::from_iter(0..fleet.size().min(MAX_CLIENTS));
    clients.shuffle(fleet.rng());

    let mut hosts = Vec::from_iter(0..fleet.size());
    hosts.shuffle(fleet.rng());
    hosts.sort_by_key(|host| *host == clients[0]);
    if fleet.rng().random() {
        hosts.sort_by_key(|host| *host != clients[1]);
    }

    hosts.truncate(count);
    hosts
}
