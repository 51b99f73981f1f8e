//! Takes fleets with clients, untagged hosts and services through ordinary events. Once the faults stop, every agent
//! must offer exactly the working, trusted hosts, without a command.
//!
//! `world/services/cloud` states the property. `FLEET_SEEDS=0..2000` selects other random seeds.

use std::{ops::Range, time::Duration};

use rand::{
    RngExt as _,
    seq::{IndexedRandom as _, SliceRandom as _},
};

use crate::{
    support::seed_count,
    world::{
        HostIndex,
        services::{
            cloud::{CloudFleet, CloudMutant, Kind},
            host::Service,
        },
    },
};

type Outcome = Result<(), String>;
type Action = fn(&mut CloudFleet) -> Outcome;

const EVENTS: [(&str, Action); 17] = [
    ("instance refresh", instance_refresh),
    ("slow termination", slow_termination),
    ("agents lose their state", agents_lose_their_state),
    ("blue and green", blue_and_green),
    ("scale-in", scale_in),
    ("night", night),
    ("all servers are replaced", all_servers_are_replaced),
    ("spot interruption", spot_interruption),
    ("power cut", power_cut),
    ("blip", blip),
    ("host freezes", host_freezes),
    ("bad release", bad_release),
    ("lookups fail", lookups_fail),
    ("address is reused", address_is_reused),
    ("agents are cut off", agents_are_cut_off),
    ("agents are lost", agents_are_lost),
    ("cloud outage", cloud_outage),
];

/// Each seed begins with one event in turn, with and without a key, and continues with two random ones.
#[test]
fn every_agent_offers_the_working_hosts_once_the_faults_stop() {
    let events = Vec::from_iter(EVENTS.iter().flat_map(|event| [*event; 2]));
    let mut failures = Vec::new();
    for (seed, first) in seed_count::selected_or_each_case("FLEET_SEEDS", 200, &events) {
        let mut cloud = CloudFleet::start(seed, None);
        let [second, third] = [(); 2].map(|()| *EVENTS.choose(cloud.fleet.rng()).unwrap());
        let events = [first, second, third];

        if let Err(error) = run(&mut cloud, &events) {
            let names = events.map(|(name, _)| name);
            failures.push(format!("seed {seed}, {names:?}: {error}"));
        }
    }

    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn each_mutant_is_caught() {
    let cases: [(CloudMutant, Action); 4] = [
        (CloudMutant::NeverFollows, all_servers_are_replaced),
        (CloudMutant::WaitsForIgnoredHost, cloud_outage),
        (CloudMutant::ForgetsTrust, cloud_outage),
        (CloudMutant::OneAgentTakesAll, agents_are_lost),
    ];

    for (mutant, action) in cases {
        let fails =
            |seed, mutant| run(&mut CloudFleet::start(seed, mutant), &[("", action)]).is_err();
        let seed = (0..40).find(|seed| fails(*seed, Some(mutant)));

        assert!(seed.is_some_and(|seed| !fails(seed, None)), "{mutant:?}");
    }
}

/// Each event ends with three servers, and with all agents running.
fn run(cloud: &mut CloudFleet, events: &[(&str, Action)]) -> Outcome {
    cloud.settle_with_quorum()?;
    for (name, action) in events {
        let outcome = action(cloud).and_then(|()| cloud.settle());
        outcome.map_err(|error| format!("{name}: {error}"))?;
    }
    Ok(())
}

/// One or two at a time, before or after their successors, whose services may start late.
fn instance_refresh(cloud: &mut CloudFleet) -> Outcome {
    let batch_size = cloud.fleet.rng().random_range(1..=2);
    let launches_first: bool = cloud.fleet.rng().random();

    for batch in servers(cloud).chunks(batch_size) {
        if !launches_first {
            end_hosts(cloud, batch);
        }
        let new = launch_servers(cloud, batch.len());
        set_services(cloud, &new, Service::Stopped);
        wait(cloud, 0.0..20.0);

        if launches_first {
            end_hosts(cloud, batch);
        }
        set_services(cloud, &new, Service::Working);
    }
    Ok(())
}

fn slow_termination(cloud: &mut CloudFleet) -> Outcome {
    let old = some(cloud, servers(cloud), 1..2);
    cloud.hide(&old);
    launch_servers(cloud, 1);
    wait(cloud, 1.0..120.0);

    end_hosts(cloud, &old);
    Ok(())
}

/// A new root volume, or a rollout of containers at the old addresses.
fn agents_lose_their_state(cloud: &mut CloudFleet) -> Outcome {
    let hosts = some(cloud, all(cloud), 1..5);
    for host in &hosts {
        end_agent(cloud, *host);
    }
    wait(cloud, 1.0..30.0);

    for host in hosts {
        cloud.fleet.delete_state(host);
        cloud.fleet.start_agent(host);
    }
    Ok(())
}

fn blue_and_green(cloud: &mut CloudFleet) -> Outcome {
    let old = servers(cloud);
    launch_servers(cloud, 3);
    wait(cloud, 0.0..30.0);

    end_hosts(cloud, &old);
    Ok(())
}

fn scale_in(cloud: &mut CloudFleet) -> Outcome {
    launch_servers(cloud, 5);
    cloud.settle()?;

    let oldest = &servers(cloud)[..5];
    end_hosts(cloud, oldest);
    Ok(())
}

/// The group shrinks to one host or none, as also when its stack is deleted and created again.
fn night(cloud: &mut CloudFleet) -> Outcome {
    let old = some(cloud, servers(cloud), 2..4);
    end_hosts(cloud, &old);
    cloud.settle()?;
    wait(cloud, 0.0..200.0);

    launch_servers(cloud, 1);
    if cloud.fleet.rng().random() {
        cloud.settle()?;
    }
    launch_servers(cloud, old.len() - 1);
    if old.len() == 3 {
        cloud.settle_with_quorum()?;
    }
    Ok(())
}

/// Some clients may be off, and the others may meet the new servers before or after their bootstrap.
fn all_servers_are_replaced(cloud: &mut CloudFleet) -> Outcome {
    let clients = cloud.hosts(|kind| kind != Kind::Server);
    let off = some(cloud, clients.clone(), 0..3);
    cloud.fleet.power_off(&off);
    cloud.hide(&off);
    end_hosts(cloud, &servers(cloud));
    wait(cloud, 0.0..40.0);

    if cloud.fleet.rng().random() {
        cloud.fleet.isolate(&clients);
    }
    launch_servers(cloud, 3);
    wait(cloud, 0.0..40.0);
    cloud.fleet.isolate(&[]);
    wait(cloud, 0.0..40.0);

    cloud.list_all();
    boot(cloud, &off);
    cloud.settle_with_quorum()
}

fn spot_interruption(cloud: &mut CloudFleet) -> Outcome {
    let old = some(cloud, servers(cloud), 2..3);
    end_hosts(cloud, &old);
    wait(cloud, 0.0..60.0);

    launch_servers(cloud, 2);
    Ok(())
}

fn power_cut(cloud: &mut CloudFleet) -> Outcome {
    let mut hosts = all(cloud);
    cloud.fleet.power_off(&hosts);
    wait(cloud, 1.0..30.0);

    hosts.shuffle(cloud.fleet.rng());
    for host in hosts {
        boot(cloud, &[host]);
        wait(cloud, 0.0..5.0);
    }
    Ok(())
}

/// A server may die meanwhile.
fn blip(cloud: &mut CloudFleet) -> Outcome {
    let zone = some(cloud, all(cloud), 1..4);
    cloud.fleet.isolate(&zone);
    let dead = some(cloud, servers(cloud), 0..2);
    cloud.terminate(&dead);
    wait(cloud, 1.0..5.0);

    cloud.fleet.isolate(&[]);
    launch_servers(cloud, dead.len());
    Ok(())
}

fn host_freezes(cloud: &mut CloudFleet) -> Outcome {
    let host = some(cloud, all(cloud), 1..2)[0];
    cloud.fleet.pause_agent(host);
    cloud.fleet.set_service(host, Service::Frozen);
    wait(cloud, 0.5..60.0);

    cloud.fleet.set_service(host, Service::Working);
    cloud.fleet.resume_agent(host);
    Ok(())
}

/// Every new host's service is broken, and the rollback is another refresh.
fn bad_release(cloud: &mut CloudFleet) -> Outcome {
    let old = some(cloud, servers(cloud), 1..2);
    end_hosts(cloud, &old);
    let broken = launch_servers(cloud, 1);
    let symptoms = [Service::Stopped, Service::Frozen, Service::Failing];
    let symptom = *symptoms.choose(cloud.fleet.rng()).unwrap();
    set_services(cloud, &broken, symptom);
    cloud.settle()?;

    end_hosts(cloud, &broken);
    launch_servers(cloud, 1);
    Ok(())
}

/// Some names do not resolve, and a replacement is listed 30 s late.
fn lookups_fail(cloud: &mut CloudFleet) -> Outcome {
    let unresolved = some(cloud, servers(cloud), 1..3);
    cloud.fail_lookups(&unresolved);
    let old = some(cloud, servers(cloud), 1..2);
    end_hosts(cloud, &old);
    cloud.launch(Kind::Server, true);
    wait(cloud, 29.0..31.0);

    cloud.list_all();
    cloud.fail_lookups(&[]);
    Ok(())
}

fn address_is_reused(cloud: &mut CloudFleet) -> Outcome {
    let old = some(cloud, servers(cloud), 1..2);
    cloud.terminate(&old);
    launch_servers(cloud, 1);
    wait(cloud, 10.0..60.0);

    cloud.fleet.power_on(&old, Service::Unrelated(200));
    Ok(())
}

/// Their consumers can still reach the services.
fn agents_are_cut_off(cloud: &mut CloudFleet) -> Outcome {
    let hosts = some(cloud, all(cloud), 1..3);
    cloud.fleet.block_gossip(&hosts);
    wait(cloud, 1.0..90.0);

    cloud.fleet.block_gossip(&[]);
    Ok(())
}

/// They crash, or stop and do not return, while their services work.
fn agents_are_lost(cloud: &mut CloudFleet) -> Outcome {
    // Each member needs a round of probes to show that its address is its own.
    wait(cloud, 20.0..21.0);
    let serving = cloud.hosts(|kind| matches!(kind, Kind::Server | Kind::Web { .. }));
    let hosts = some(cloud, serving, 1..8);
    for host in &hosts {
        end_agent(cloud, *host);
    }
    cloud.settle()?;
    wait(cloud, 0.0..400.0);
    cloud.settle()?;

    for host in hosts {
        cloud.fleet.start_agent(host);
    }
    Ok(())
}

/// Some hosts reboot, and the other agents restart one at a time meanwhile.
fn cloud_outage(cloud: &mut CloudFleet) -> Outcome {
    cloud.set_cloud_down(true);
    let tagged = cloud.hosts(|kind| matches!(kind, Kind::Server | Kind::Web { is_tagged: true }));
    let away = some(cloud, tagged, 1..3);
    cloud.fleet.power_off(&away);
    wait(cloud, 10.0..20.0);

    for host in all(cloud) {
        if !away.contains(&host) {
            end_agent(cloud, host);
            wait(cloud, 0.5..2.0);
            cloud.fleet.start_agent(host);
            wait(cloud, 2.0..5.0);
        }
    }
    boot(cloud, &away);
    cloud.settle()?;

    cloud.set_cloud_down(false);
    Ok(())
}

/// A third of the hosts are listed a few seconds late.
fn launch_servers(cloud: &mut CloudFleet, count: usize) -> Vec<HostIndex> {
    let mut hosts = Vec::new();
    for _ in 0..count {
        let is_late = cloud.fleet.rng().random_ratio(1, 3);
        let host = cloud.launch(Kind::Server, is_late);
        wait(cloud, 0.0..3.0);
        cloud.list(host);
        hosts.push(host);
    }
    hosts
}

/// Terminates hosts within a second, with or without SIGTERM.
fn end_hosts(cloud: &mut CloudFleet, hosts: &[HostIndex]) {
    for host in hosts {
        end_agent(cloud, *host);
    }
    wait(cloud, 0.0..1.0);
    cloud.terminate(hosts);
}

fn end_agent(cloud: &mut CloudFleet, host: HostIndex) {
    if cloud.fleet.rng().random() {
        cloud.fleet.stop_agent(host);
    } else {
        cloud.fleet.kill_agent(host);
    }
}

fn boot(cloud: &mut CloudFleet, hosts: &[HostIndex]) {
    cloud.fleet.power_on(hosts, Service::Working);
    for host in hosts {
        cloud.fleet.start_agent(*host);
    }
}

fn set_services(cloud: &mut CloudFleet, hosts: &[HostIndex], service: Service) {
    for host in hosts {
        cloud.fleet.set_service(*host, service);
    }
}

fn wait(cloud: &mut CloudFleet, seconds: Range<f64>) {
    let time = Duration::from_secs_f64(cloud.fleet.rng().random_range(seconds));
    cloud.fleet.advance(time);
}

fn some(cloud: &mut CloudFleet, mut hosts: Vec<HostIndex>, count: Range<usize>) -> Vec<HostIndex> {
    let rng = cloud.fleet.rng();
    hosts.shuffle(rng);
    hosts.truncate(rng.random_range(count));
    hosts
}

fn servers(cloud: &CloudFleet) -> Vec<HostIndex> {
    cloud.hosts(|kind| kind == Kind::Server)
}

fn all(cloud: &CloudFleet) -> Vec<HostIndex> {
    cloud.hosts(|_| true)
}
