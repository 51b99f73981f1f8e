//! Takes the view of one agent through restarts, partitions and scale-ins, on simulated time.

use std::{ops::RangeInclusive, time::Instant};

use chronik_core::{
    membership::{
        Member,
        MemberStatus::{Alive, Failed, Left},
    },
    node::Epoch,
};

use super::*;
use crate::{
    http::fixture,
    net::port_probes::PortState::{self, Open, Pending, Refused, Unreachable},
    view::Completeness::{Complete, CutOff, Joining},
};

/// The number of the member whose agent leaves or fails. The observing agent is member 1.
const DEPARTED: u8 = 3;

/// The member's service keeps answering probes, so the member stays in the view until the hold ends.
#[test]
fn service_outlives_its_agent_for_a_limited_time() {
    for (status, hold) in [(Left, 60), (Failed, 300)] {
        let mut fleet = Fleet::of(3);

        fleet.set_status(DEPARTED, status);
        fleet.wait_seconds(hold - 1);
        assert_eq!(fleet.completeness_and_size(), (Complete, 3), "{status:?}");

        fleet.wait_seconds(1);
        assert_eq!(fleet.completeness_and_size(), (Complete, 2), "{status:?}");
    }
}

#[test]
fn service_goes_with_its_first_failed_probe() {
    let mut fleet = Fleet::of(3);
    fleet.service_ports = Pending;

    // The member stays in the view while the probe of its service has no result.
    fleet.set_status(DEPARTED, Left);
    assert_eq!(fleet.completeness_and_size(), (Complete, 3));

    fleet.service_ports = Refused;
    fleet.update();
    assert_eq!(fleet.completeness_and_size(), (Complete, 2));
}

/// A member that left normally stays listed while its port is open, but that port now belongs to the successor.
#[test]
fn new_agent_at_the_same_address_replaces_the_old_one() {
    let successor = 4;
    let mut fleet = Fleet::of(4);
    fleet.member(successor).addr = fleet.member(DEPARTED).addr;

    fleet.set_status(DEPARTED, Left);

    assert_eq!(fleet.completeness_and_size(), (Complete, 3));
}

/// Members without endpoints cannot be probed. An agent that is itself cut off must not drop them as failed.
#[test]
fn isolated_agent_keeps_members_without_endpoints_while_it_loses_and_regains_them() {
    let mut fleet = Fleet::of(5);
    for number in 2..=5 {
        Arc::make_mut(&mut fleet.member(number).metadata)
            .endpoints
            .clear();
    }
    // The agent has stopped hearing from its peers.
    Arc::make_mut(&mut fleet.snapshot.quorum).stale = true;

    for number in 2..=5 {
        fleet.set_status(number, Failed);
        assert_eq!(
            fleet.completeness_and_size(),
            (CutOff, 5),
            "lost member {number}"
        );
    }

    // The network heals, and the peers return one by one.
    Arc::make_mut(&mut fleet.snapshot.quorum).stale = false;
    fleet.wait_seconds(120);
    for number in 2..=5 {
        fleet.wait_seconds(2);
        assert_eq!(
            fleet.completeness_and_size(),
            (CutOff, 5),
            "before member {number} returns"
        );
        fleet.set_status(number, Alive);
    }

    assert_eq!(fleet.completeness_and_size(), (Complete, 5));
}

#[test]
fn minority_is_cut_off_for_as_long_as_the_other_services_work() {
    for first_lost in [2, 4] {
        let mut fleet = Fleet::of(10);

        // Most agents seem to fail, but their services keep answering probes.
        fleet.set_statuses(first_lost..=10, Failed);
        fleet.wait_seconds(1_000);

        assert_eq!(
            fleet.completeness_and_size(),
            (CutOff, 10),
            "lost members {first_lost} to 10"
        );
    }
}

/// The evidence against a partition is that other peers remain, that the members left, or that their hosts refuse
/// connections.
#[test]
fn scale_in_with_any_evidence_is_complete_at_once() {
    for (remaining, status, ports) in [
        (3, Left, Unreachable),
        (3, Failed, Unreachable),
        (1, Left, Unreachable),
        (1, Failed, Refused),
    ] {
        let mut fleet = Fleet::of(10);
        fleet.service_ports = ports;
        fleet.gossip_ports = ports;

        fleet.set_statuses(remaining + 1..=10, status);
        // Gossip ports are probed only once the view is cut off, so their results take a second update.
        fleet.update();

        assert_eq!(
            fleet.completeness_and_size(),
            (Complete, remaining.into()),
            "{remaining} remain, the others are {status:?} and {ports:?}"
        );
    }
}

#[test]
fn sole_survivor_drops_silent_services_at_once_and_stops_doubting_later() {
    let only_peer = 2;
    let mut fleet = Fleet::of(2);
    fleet.service_ports = Unreachable;

    fleet.set_status(only_peer, Failed);
    assert_eq!(fleet.completeness_and_size(), (CutOff, 1));

    // Silence may mean a partition, which the agent assumes for about five minutes.
    fleet.wait_seconds(303);
    assert_eq!(fleet.completeness_and_size(), (Complete, 1));
}

#[test]
fn restarted_agent_waits_for_the_members_that_it_remembers() {
    // The agent is member 1, and remembers members 2 to 5. It offers no list of members until all are back.
    let mut fleet = Fleet::after_own_restart(5);

    for number in 2..=5 {
        fleet.wait_seconds(10);
        assert_eq!(
            fleet.tracker.current().members(),
            None,
            "before member {number} returns"
        );
        fleet.set_status(number, Alive);
    }

    assert_eq!(fleet.completeness_and_size(), (Complete, 5));
}

#[test]
fn restarted_agent_gives_up_on_members_that_do_not_return() {
    let mut fleet = Fleet::after_own_restart(10);

    // Only two of its nine former peers return. It waits 15 seconds for another arrival.
    fleet.set_statuses(2..=3, Alive);
    fleet.wait_seconds(15);

    assert_eq!(fleet.completeness_and_size(), (Complete, 3));
}

#[test]
fn restarted_agent_probes_the_members_that_are_still_restarting() {
    let running_peer = 2;
    let mut fleet = Fleet::after_own_restart(3);
    fleet.service_ports = Pending;

    // Of two remembered peers, one runs and one has left to restart. The view waits for the probe of its service.
    fleet.set_status(running_peer, Alive);
    fleet.set_status(DEPARTED, Left);
    assert_eq!(fleet.completeness_and_size(), (Joining, 2));

    fleet.service_ports = Open;
    fleet.update();
    assert_eq!(fleet.completeness_and_size(), (Complete, 3));
}

#[test]
fn restarted_agent_does_not_revive_a_dropped_member_whose_address_answers() {
    for status in [Left, Failed] {
        let mut fleet = Fleet::of(2);

        // Gossip reports a third member that this agent does not remember. Its service port is open.
        fleet.set_status(DEPARTED, status);

        assert_eq!(fleet.completeness_and_size(), (Complete, 2), "{status:?}");
    }
}

/// An agent that is among its own seeds finds nobody else. With a static list, it accepts after five minutes that it is
/// alone.
#[test]
fn only_a_static_seed_stops_searching() {
    for (provider, expected) in [("static", Complete), ("aws", Joining)] {
        let mut fleet = Fleet::after_own_restart(1);
        let mut discovery = Arc::unwrap_or_clone(fixture::snapshot(1).discovery);
        discovery.providers[0].provider = provider;
        discovery.providers[0]
            .addrs
            .push(fleet.snapshot.about.advertised);
        fleet.snapshot.discovery = Arc::new(discovery);
        fleet.snapshot.joined = false;

        fleet.wait_seconds(290);
        assert_eq!(fleet.completeness_and_size(), (Joining, 1), "{provider}");

        fleet.wait_seconds(20);
        assert_eq!(fleet.completeness_and_size(), (expected, 1), "{provider}");
    }
}

#[test]
fn agent_without_clients_probes_nothing_in_a_large_fleet() {
    let departed = 40;
    let mut fleet = Fleet::of(40);

    fleet.set_status(departed, Left);

    // The only port to probe is that of the departed member's service.
    for (has_clients, probes) in [(true, 1), (false, 0)] {
        let ports = fleet.tracker.wanted_ports(&fleet.snapshot, has_clients);
        assert_eq!(ports.len(), probes, "has clients: {has_clients}");
    }
}

/// Numbered web servers, as the agent of the first sees them.
struct Fleet {
    tracker: ViewTracker,
    snapshot: Snapshot,
    /// The result of each probe of an endpoint.
    service_ports: PortState,
    /// The result of each probe of a gossip port.
    gossip_ports: PortState,
}

impl Fleet {
    fn of(size: u8) -> Self {
        let mut fleet = Self::after_own_restart(size);
        fleet.set_statuses(2..=size, Alive);
        fleet
    }

    fn after_own_restart(size: u8) -> Self {
        let snapshot = Snapshot {
            membership: Arc::default(),
            discovery: Arc::default(),
            ..fixture::snapshot(1)
        };
        let mut fleet = Self {
            tracker: ViewTracker::new((2..=size).map(fixture::id).collect(), &snapshot),
            snapshot,
            service_ports: Open,
            gossip_ports: Unreachable,
        };
        fleet.member(1);
        fleet
    }

    /// Returns a member's entry, after adding it if it is new.
    fn member(&mut self, number: u8) -> &mut Member {
        let new = web_server(number, self.snapshot.taken);
        let members = &mut Arc::make_mut(&mut self.snapshot.membership).members;
        members.entry(new.id).or_insert(new)
    }

    fn set_status(&mut self, number: u8, status: MemberStatus) {
        self.set_statuses(number..=number, status);
    }

    fn set_statuses(&mut self, numbers: RangeInclusive<u8>, status: MemberStatus) {
        for number in numbers {
            self.member(number).status = status;
            self.member(number).since = self.snapshot.taken;
        }
        self.update();
    }

    fn wait_seconds(&mut self, seconds: u32) {
        for _ in 0..seconds {
            self.snapshot.taken += Duration::from_secs(1);
            self.update();
        }
    }

    fn update(&mut self) {
        self.tracker.handle_snapshot(&self.snapshot);

        let mut ports = PortStates::new();
        for (id, addr) in self.tracker.wanted_ports(&self.snapshot, true).into_keys() {
            let state = if addr.port() == 80 {
                self.service_ports
            } else {
                self.gossip_ports
            };
            ports.insert((id, addr), state);
        }
        self.tracker.update(&self.snapshot, &ports);
    }

    /// Returns the view's completeness and its number of members.
    fn completeness_and_size(&self) -> (Completeness, usize) {
        let view = self.tracker.current();
        (view.completeness, view.members.len())
    }
}

fn web_server(number: u8, since: Instant) -> Member {
    let mut member = Member {
        id: fixture::id(number),
        addr: ([10, 0, 0, number], 7946).into(),
        epoch: Epoch(number.into()),
        since,
        ..fixture::snapshot(1).myself().unwrap().clone()
    };

    let metadata = Arc::make_mut(&mut member.metadata);
    metadata.name = format!("web-{number}").parse().unwrap();
    metadata.endpoints = [("web".parse().unwrap(), format!("10.0.0.{number}:80"))].into();
    member
}
