//! Counts what ordinary events cost each member beyond its idle cost, and compares two sizes of fleet.

mod overload;

use std::time::Duration;

use chronik_core::membership::MemberStatus;

use super::{
    fleet::{Fleet, FleetEvent, SECOND},
    scale::cpu_time,
};

const MEASURES: [&str; 3] = ["bytes", "connections", "work"];

/// One figure for each of the `MEASURES`.
type Cost = [u64; 3];

/// Syncs happen at random times, so a member may take part in a few more during an event than at rest.
const NOISE_OF_MEAN: Cost = [500, 1, 5];
const NOISE_OF_BUSIEST: Cost = [6_000, 6, 30];

const EVENTS: [FleetEvent; 9] = [
    FleetEvent::Join,
    FleetEvent::TagChange,
    FleetEvent::UserEvent,
    FleetEvent::Restart,
    FleetEvent::HostBlip,
    FleetEvent::TagChangeOnAll,
    FleetEvent::RollingRestart,
    FleetEvent::ZoneBlip,
    FleetEvent::HealedPartition,
];

#[derive(Debug, Default)]
struct EventCost {
    mean: Cost,
    busiest: Cost,
}

fn totals(fleet: &Fleet) -> Vec<Cost> {
    let costs = fleet.hosts.iter().map(|host| fleet.world.costs(*host));
    costs
        .map(|costs| [costs.bytes, costs.connections, costs.work])
        .collect()
}

/// Returns the cost of `action` for the hosts that ran before it, and the simulated time that it took.
fn measure(fleet: &mut Fleet, action: impl FnOnce(&mut Fleet)) -> (EventCost, Duration) {
    let before = totals(fleet);
    let began = fleet.world.now;

    action(fleet);

    let after = totals(fleet);
    let mut cost = EventCost::default();
    for index in 0..MEASURES.len() {
        let used = before
            .iter()
            .zip(&after)
            .map(|(before, after)| after[index] - before[index]);
        cost.mean[index] = used.clone().sum::<u64>() / before.len() as u64;
        cost.busiest[index] = used.max().unwrap();
    }
    (cost, fleet.world.now - began)
}

/// Prints and returns the cost of each of the `EVENTS`. The processor time includes idle work, and is not checked.
fn costs_among(size: u32, seed: u64) -> Vec<EventCost> {
    let mut fleet = Fleet::grow_to(size, seed);
    fleet.world.run_for(10 * SECOND);
    let (idle, idle_time) = measure(&mut fleet, |fleet| fleet.world.run_for(10 * SECOND));
    eprintln!("{size} members, at rest: {MEASURES:?} {idle:?} in {idle_time:.1?}");

    let mut costs = Vec::new();
    for event in EVENTS {
        let cpu_before = cpu_time();
        let (mut cost, time) = measure(&mut fleet, |fleet| {
            fleet.cause(event);
            fleet.settle();
            fleet.world.run_for(3 * SECOND);
        });

        for (index, at_rest) in idle.mean.into_iter().enumerate() {
            let at_rest =
                u64::try_from(u128::from(at_rest) * time.as_millis() / idle_time.as_millis())
                    .unwrap();
            cost.mean[index] = cost.mean[index].saturating_sub(at_rest);
            cost.busiest[index] = cost.busiest[index].saturating_sub(at_rest);
        }
        let cpu = cpu_time().saturating_sub(cpu_before) / size;
        eprintln!(
            "{size} members, {event:?}: {MEASURES:?} {cost:?}, {cpu:.1?} of CPU in {time:.1?}"
        );
        costs.push(cost);
    }
    costs
}

/// A rumour takes each member at least twelve packets of 200 bytes.
#[test]
fn leave_of_a_member_without_a_vote_costs_a_few_packets_and_reaches_all() {
    let mut fleet = Fleet::grow_to(50, 0);
    fleet.world.run_for(40 * SECOND);
    let (&leaver, others) = fleet.hosts.split_last().unwrap();
    let others = others.to_vec();

    let (idle, _) = measure(&mut fleet, |fleet| fleet.world.run_for(3 * SECOND));
    let (leave, _) = measure(&mut fleet, |fleet| {
        fleet.world.leave(leaver);
        fleet.world.run_for(3 * SECOND);
    });

    assert!(
        fleet
            .world
            .all_report_status(&others, leaver, MemberStatus::Left)
    );
    assert!(
        leave.mean[0] < idle.mean[0] + 1_400,
        "{leave:?}, idle {idle:?}"
    );
}

/// Returns the mean of several runs. When few hosts restart, chance decides how many of them choose the same seed.
fn mean_costs_among(size: u32, runs: u64) -> Vec<EventCost> {
    let all = Vec::from_iter((0..runs).map(|seed| costs_among(size, seed)));

    let mut means = Vec::new();
    for event in 0..EVENTS.len() {
        let of_event = || all.iter().map(|costs| &costs[event]);
        let mut cost = EventCost::default();
        for index in 0..MEASURES.len() {
            cost.mean[index] = of_event().map(|it| it.mean[index]).sum::<u64>() / runs;
            cost.busiest[index] = of_event().map(|it| it.busiest[index]).sum::<u64>() / runs;
        }
        means.push(cost);
    }
    means
}

/// Returns the cost of the copies of the table that the busiest member sends or receives, one for each host that starts
/// or rejoins. The three seeds share those of a rolling restart.
fn exempt_cost(event: FleetEvent, size: u64) -> Cost {
    let copies = match event {
        FleetEvent::Join | FleetEvent::Restart | FleetEvent::HostBlip => 1,
        FleetEvent::RollingRestart => size / 30,
        FleetEvent::TagChange
        | FleetEvent::UserEvent
        | FleetEvent::TagChangeOnAll
        | FleetEvent::ZoneBlip
        | FleetEvent::HealedPartition => 0,
    };
    let one_copy = [350 * size, size / 100, size];
    one_copy.map(|cost| cost * copies)
}

/// A change to one member may cost twice as much in the large fleet, and a change to a share of them one and a half
/// times the ratio of the sizes.
fn assert_costs_scale(small_size: u32, large_size: u32, runs: u64) {
    let small = mean_costs_among(small_size, runs);
    let large = mean_costs_among(large_size, runs);

    let mut excesses = Vec::new();
    for ((event, small), large) in EVENTS.into_iter().zip(small).zip(large) {
        let factor = if event.is_about_one_member() {
            2
        } else {
            u64::from(3 * large_size / small_size / 2)
        };
        let exempt = exempt_cost(event, large_size.into());

        for (index, name) in MEASURES.into_iter().enumerate() {
            if large.mean[index] > factor * small.mean[index] + NOISE_OF_MEAN[index] {
                excesses.push(format!("{event:?}: mean {name}"));
            }
            if large.busiest[index]
                > factor * small.busiest[index] + NOISE_OF_BUSIEST[index] + exempt[index]
            {
                excesses.push(format!("{event:?}: {name} of the busiest member"));
            }
        }
    }
    assert!(excesses.is_empty(), "{excesses:#?}");
}

#[test]
fn costs_scale_from_50_to_200_members() {
    assert_costs_scale(50, 200, 4);
}

#[test]
#[ignore = "takes minutes"]
fn costs_scale_from_100_to_1000_members() {
    assert_costs_scale(100, 1_000, 1);
}

#[test]
fn large_record_arrives_although_its_owner_is_unreachable_for_some() {
    let mut fleet = Fleet::grow_to(30, 0);
    let sender = 4;
    fleet.world.cut(&[sender], &fleet.hosts[25..]);

    fleet.send_user_event(sender);
    fleet.world.run_for(2 * SECOND);

    assert!(fleet.is_known_to_all(sender));
}

#[test]
fn many_leaves_at_once_raise_no_suspicion_by_gossip() {
    let mut fleet = Fleet::grow_to(200, 0);
    fleet.world.run_for(10 * SECOND);
    let leaving = fleet.hosts.split_off(170);

    let (cost, _) = measure(&mut fleet, |fleet| {
        for host in leaving {
            fleet.world.leave(host);
        }
        fleet.world.run_for(2 * SECOND);
    });

    // Each suspicion makes five members connect to the suspect.
    let [_, connections, _] = cost.mean;
    assert!(connections <= 2, "{cost:?}");
}
