//! Agents of other deployments: hosts that no provider lists, and clusters that meet.

use std::{collections::BTreeSet, time::Duration};

use chronik_core::{
    membership::standing::Standing,
    node::{Endpoints, Role, Tags},
    seats::Participation,
};

use crate::world::{HostIndex, Simulation, discovery::PollMutant, servers::SimBootstrapSettings};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const FOUNDERS: [HostIndex; 3] = [0, 1, 2];

#[test]
fn vacant_seat_goes_to_a_host_only_once_it_is_listed() {
    for mutant in [None, Some(PollMutant::TrustsEveryone)] {
        let mut world = listed_cluster(3, mutant);
        world.leave(FOUNDERS[2]);

        let newcomer = start_unlisted(&mut world, Role::Server);
        world.run_for(3 * MINUTE);
        assert_eq!(has_seat(&world, newcomer), mutant.is_some());
        assert_eq!(knows_of_its_refusal(&world, newcomer), mutant.is_none());

        list(&mut world, &FOUNDERS, &[0, 1, newcomer]);
        let took = world.run_until(MINUTE, |world| has_seat(world, newcomer));
        assert!(took.is_some(), "{}", world.describe());
        world.run_for(MINUTE);
        assert!(!knows_of_its_refusal(&world, newcomer));
    }
}

#[test]
fn unlisted_host_completes_no_bootstrap() {
    for mutant in [None, Some(PollMutant::TrustsEveryone)] {
        let mut world = Simulation::new(1);
        world.poll_mutant = mutant;
        let listed = world.add_servers(2, 3);
        list(&mut world, &listed, &listed);
        world.start_all(&listed);

        let unlisted = start_unlisted(&mut world, Role::Server);
        world.run_for(2 * MINUTE);

        for host in [0, 1, unlisted] {
            assert_eq!(has_cluster(&world, host), mutant.is_some(), "host {host}");
        }
    }
}

#[test]
fn unlisted_observer_learns_the_cluster_and_causes_no_polls() {
    let mut world = listed_cluster(3, None);
    let calls_before = world.provider_calls;

    let observer = start_unlisted(&mut world, Role::Observer);
    world.drive_machine(observer, |machine, now| {
        machine
            .announce(Endpoints::new(), Tags::new(), now)
            .unwrap();
    });
    world.run_for(MINUTE);

    assert!(has_cluster(&world, observer));
    assert_eq!(standing(&world, 0, observer), Some(Standing::Reader));
    assert!(world.provider_calls - calls_before <= 9);
}

/// The new agent may belong to another deployment, and have been given a terminated host's address.
#[test]
fn listing_from_before_a_hosts_arrival_does_not_admit_it() {
    let mut world = listed_cluster(4, None);
    for host in FOUNDERS {
        world.set_provider_down(host, true);
    }
    world.run_for(MINUTE);

    world.crash(3);
    world.wipe(3);
    world.start(3);
    world.run_for(MINUTE);

    assert_eq!(standing(&world, 0, 3), Some(Standing::Ignored));
}

#[test]
fn member_stays_trusted_without_its_listing_and_across_a_restart() {
    let mut world = listed_cluster(4, None);
    list(&mut world, &FOUNDERS, &FOUNDERS);
    world.run_for(10 * MINUTE);
    assert_eq!(standing(&world, 0, 3), Some(Standing::Remembered));

    world.save_peers(0);
    world.crash(0);
    world.set_provider_down(0, true);
    world.start(0);
    world.run_for(MINUTE);

    assert_eq!(standing(&world, 0, 3), None);
}

#[test]
fn agents_on_standby_trust_a_newcomer_without_polling() {
    let mut world = listed_cluster(30, None);
    world.run_for(2 * MINUTE);
    let newcomer = world.add_server(SimBootstrapSettings::expect(3), vec![]);
    let all = Vec::from_iter(0..=newcomer);
    list(&mut world, &all, &all);
    let calls_before = world.provider_calls;

    world.start(newcomer);
    world.run_for(5 * SECOND);

    for host in all {
        assert_eq!(standing(&world, host, newcomer), None, "host {host}");
    }
    world.run_for(15 * SECOND);
    let calls = world.provider_calls - calls_before;
    assert!(calls <= 12, "{calls}");
}

#[test]
fn admission_hardly_delays_a_listed_replacement() {
    let [with, without] = [None, Some(PollMutant::TrustsEveryone)].map(time_to_seat);
    assert!(with <= without + 3 * SECOND, "{with:?} against {without:?}");
}

/// Prints the figures in the manual's page on performance.
#[test]
fn admission_adds_few_calls_in_a_large_fleet() {
    let [with, without] = [None, Some(PollMutant::TrustsEveryone)].map(calls_of_large_fleet);
    println!("calls to start, and in the next ten minutes: {with:?}, against {without:?}");
    for (with, without) in with.into_iter().zip(without) {
        assert!(with <= without + without / 10);
    }
}

#[test]
fn formed_clusters_merge_neither_by_a_seed_nor_by_a_join_nor_through_an_observer() {
    for link in ["seed", "join", "observer"] {
        for is_mutant in [false, true] {
            let mut world = Simulation::new(1);
            world.ignores_lineage = is_mutant;
            let production = world.add_servers(3, 3);
            let staging = world.add_servers(3, 3);
            world.bootstrap(&production, MINUTE);
            world.bootstrap(&staging, MINUTE);

            let both = [production[0], staging[0], staging[1], staging[2]].map(Simulation::addr_of);
            match link {
                "seed" => world.set_seeds(staging[0], both.to_vec()),
                "join" => world.drive_machine(staging[0], |machine, now| {
                    machine.join([both[0]], now);
                }),
                _ => {
                    let observer = world.add_server(settings(Role::Observer), both.to_vec());
                    world.start(observer);
                }
            }
            world.run_for(5 * MINUTE);

            let has_merged = knows(&world, production[1], staging[1]);
            assert_eq!(has_merged, is_mutant, "{link}");
            assert_eq!(
                knows(&world, staging[1], production[1]),
                is_mutant,
                "{link}"
            );
            if link == "seed" && !is_mutant {
                let remarks = &world.machine(staging[0]).bootstrap_status().remarks;
                let causes = Vec::from_iter(remarks.iter().map(|remark| remark.cause()));
                assert!(causes.contains(&"foreign_seed"), "{causes:?}");
            }
        }
    }
}

/// The new hosts were launched while the old ones were off, and with nine spares their voters rarely poll.
#[test]
fn voters_that_list_each_other_report_a_split_brain() {
    let mut world = listed_cluster(3, None);
    for host in FOUNDERS {
        world.crash(host);
    }
    let new = world.add_servers(12, 3);
    list(&mut world, &new, &new);
    world.bootstrap(&new, MINUTE);
    world.run_for(2 * MINUTE);

    let all = [&FOUNDERS[..], &new].concat();
    list(&mut world, &all, &all);
    world.start_all(&FOUNDERS);

    let took = world.run_until(20 * SECOND, |world| {
        all.iter()
            .all(|host| world.decision_name(*host) == "conflict")
    });
    assert!(took.is_some(), "{}", world.describe());
}

/// They have the servers' flags, but no tag.
#[test]
fn unlisted_servers_delay_a_bootstrap_only_while_they_may_be_listed_late() {
    let mut world = Simulation::new(1);
    let all = world.add_servers(7, 3);
    list(&mut world, &all, &FOUNDERS);
    world.start(0);
    world.start_all(&all[3..]);
    world.run_for(5 * SECOND);
    world.start_all(&FOUNDERS[1..]);

    world.run_for(30 * SECOND);
    assert!(!has_cluster(&world, 0));

    let took = world.run_until(2 * MINUTE, |world| has_cluster(world, 0));
    assert!(took.is_some(), "{}", world.describe());
}

/// The old voters have lost their tag, and still look for the hosts that have it.
#[test]
fn unlisted_voters_hold_a_bootstrap_until_they_are_listed() {
    let mut world = listed_cluster(3, None);
    let new = world.add_servers(3, 3);
    let all = [&FOUNDERS[..], &new].concat();
    list(&mut world, &all, &new);
    world.start(new[0]);
    world.run_for(MINUTE);
    world.start_all(&new[1..]);
    world.run_for(5 * MINUTE);
    for host in &new {
        assert!(world.reason_codes(*host).contains(&"learning"));
    }

    list(&mut world, &all, &all);
    world.run_for(2 * MINUTE);

    for host in new {
        assert_eq!(world.decision_name(host), "join");
    }
}

/// More hosts are ignored than an announcement names.
#[test]
fn every_ignored_host_is_told() {
    let mut world = listed_cluster(3, None);
    let unlisted = world.add_servers(12, 3);
    list(&mut world, &unlisted, &FOUNDERS);
    world.start_all(&unlisted);
    world.run_for(2 * MINUTE);

    for host in unlisted {
        assert!(knows_of_its_refusal(&world, host), "host {host}");
    }
    assert!(!knows_of_its_refusal(&world, 0));
}

#[test]
fn listed_hosts_without_agents_hold_a_bootstrap_unless_nothing_is_stored() {
    // The participation, the hosts that refuse connections, those that drop packets, and whether a server has reported.
    for (case, has_quorum) in [
        ((Participation::Successor, 4, 0, false), true),
        ((Participation::Successor, 0, 1, false), true),
        ((Participation::Successor, 0, 2, false), false),
        ((Participation::Successor, 1, 0, true), false),
        ((Participation::Voter, 1, 0, false), false),
    ] {
        let (participation, refusing, dropping, has_server) = case;
        let mut world = Simulation::new(1);
        let all = world.add_servers(3 + refusing + dropping, 3);
        for host in FOUNDERS {
            world.set_participation(host, participation);
        }
        if has_server {
            world.attach_server(0);
        }
        world.cut(&FOUNDERS, &all[3 + refusing..]);
        list(&mut world, &all, &all);

        world.start_all(&FOUNDERS);
        world.run_for(30 * SECOND);

        assert_eq!(world.quorum(0).has_quorum(), has_quorum, "{case:?}");
    }
}

/// The second address of each host leads nowhere.
#[test]
fn one_answer_from_each_listed_host_is_enough_for_a_bootstrap() {
    for (listed_hosts, knows_hosts, has_quorum) in
        [(3, true, true), (3, false, false), (4, true, false)]
    {
        let mut world = Simulation::new(1);
        world.add_servers(3, 3);
        let hosts = Vec::from_iter((0..listed_hosts).map(|host| [host, 100 + host]));
        list(&mut world, &FOUNDERS, &hosts.concat());
        for addrs in hosts.iter().filter(|_addrs| knows_hosts) {
            world.list_as_one_host(&FOUNDERS, addrs.map(Simulation::addr_of));
        }

        world.start_all(&FOUNDERS);
        world.run_for(MINUTE);

        assert_eq!(world.quorum(0).has_quorum(), has_quorum, "{hosts:?}");
    }
}

/// Starts `count` servers that the provider lists. The first three are the founders.
fn listed_cluster(count: usize, mutant: Option<PollMutant>) -> Simulation {
    let mut world = Simulation::new(1);
    world.poll_mutant = mutant;
    let all = world.add_servers(count, 3);
    for host in &all {
        world.set_participation(*host, Participation::Successor);
    }

    list(&mut world, &FOUNDERS, &FOUNDERS);
    world.bootstrap(&FOUNDERS, MINUTE);
    list(&mut world, &all, &all);
    world.start_all(&all[3..]);
    world.run_for(MINUTE);
    world
}

fn time_to_seat(mutant: Option<PollMutant>) -> Duration {
    let mut world = listed_cluster(3, mutant);
    world.leave(FOUNDERS[2]);
    world.run_for(MINUTE);

    let new = world.add_server(settings(Role::Server), vec![]);
    world.set_participation(new, Participation::Successor);
    list(&mut world, &[0, 1, new], &[0, 1, new]);
    world.start(new);
    let took = world.run_until(MINUTE, |world| has_seat(world, new));
    took.expect("the replacement gets the seat")
}

/// Returns the calls to the provider until 200 agents have started, and those in the next ten minutes.
fn calls_of_large_fleet(mutant: Option<PollMutant>) -> [u64; 2] {
    let mut world = listed_cluster(200, mutant);
    let to_start = world.provider_calls;
    world.run_for(10 * MINUTE);
    [to_start, world.provider_calls - to_start]
}

/// Starts an agent whose only seed is the first host.
fn start_unlisted(world: &mut Simulation, role: Role) -> HostIndex {
    let host = world.add_server(settings(role), vec![Simulation::addr_of(0)]);
    if role == Role::Server {
        world.set_participation(host, Participation::Successor);
    }
    world.start(host);
    host
}

fn settings(role: Role) -> SimBootstrapSettings {
    let mut settings = SimBootstrapSettings::expect(3);
    settings.role = role;
    if role == Role::Observer {
        settings.expect = None;
    }
    settings
}

fn list(world: &mut Simulation, readers: &[HostIndex], listed: &[HostIndex]) {
    let addrs = listed.iter().copied().map(Simulation::addr_of);
    world.list_in_provider(readers, addrs.collect());
}

fn standing(world: &Simulation, reader: HostIndex, host: HostIndex) -> Option<Standing> {
    Standing::of(&world.machine(reader).membership().members[&world.id(host)])
}

fn knows(world: &Simulation, reader: HostIndex, host: HostIndex) -> bool {
    let members = &world.machine(reader).membership().members;
    members.contains_key(&world.id(host))
}

fn knows_of_its_refusal(world: &Simulation, host: HostIndex) -> bool {
    world.machine(host).trust_findings().ignored_by.is_some()
}

fn has_cluster(world: &Simulation, host: HostIndex) -> bool {
    world.machine(host).bootstrap_status().cluster.is_some()
}

fn has_seat(world: &Simulation, host: HostIndex) -> bool {
    let cluster = world.machine(0).bootstrap_status().cluster.iter();
    let voters = cluster.flat_map(|cluster| &cluster.voters);
    BTreeSet::from_iter(voters.filter_map(|voter| voter.id)).contains(&world.id(host))
}
