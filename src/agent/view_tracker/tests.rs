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

/// The agent of one of three members leaves or fails, but its service keeps answering probes. The view lists that
/// member for `hold` more seconds, and then shrinks to two.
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

    // One member's agent leaves. The view still lists all three while the probe of its service has no result.
    fleet.set_status(DEPARTED, Left);
    assert_eq!(fleet.completeness_and_size(), (Complete, 3));

    // The probe fails, and the view drops that member without any time passing.
    fleet.service_ports = Refused;
    fleet.update();
    assert_eq!(fleet.completeness_and_size(), (Complete, 2));
}

/// All service ports are open, which would normally keep a member in the view after its agent has left. Here, the
/// address and its ports belong to a successor.
#[test]
fn new_agent_at_the_same_address_replaces_the_old_one() {
    let successor = 4;
    let mut fleet = Fleet::of(4);
    fleet.member(successor).addr = fleet.member(DEPARTED).addr;

    fleet.set_status(DEPARTED, Left);

    // The view has dropped the departed member at once. Without the shared address, it would still list four.
    assert_eq!(fleet.completeness_and_size(), (Complete, 3));
}

/// Members without endpoints cannot be probed. The agent, member 1, must still list all five while it considers itself
/// `CutOff`, because the failures that it sees may be its own.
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

    // With no live peer, the agent stays cut off even without the stale flag: 120 s is within the five minutes for
    // which it assumes a partition.
    Arc::make_mut(&mut fleet.snapshot.quorum).stale = false;
    fleet.wait_seconds(120);
    for number in 2..=5 {
        // The peers return 2 s apart. The agent would give up on the rest only after 3 s without an arrival.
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

/// The agent, member 1 of 10, is left alone or with two peers. It concludes that it is itself `CutOff`, and keeps
/// listing all ten.
#[test]
fn minority_is_cut_off_for_as_long_as_the_other_services_work() {
    for first_lost in [2, 4] {
        let mut fleet = Fleet::of(10);

        // Most agents seem to fail, but their services keep answering probes.
        fleet.set_statuses(first_lost..=10, Failed);

        // This is far beyond the five minutes after which a failed member is otherwise dropped.
        fleet.wait_seconds(1_000);

        assert_eq!(
            fleet.completeness_and_size(),
            (CutOff, 10),
            "lost members {first_lost} to 10"
        );
    }
}

/// A fleet of ten shrinks. With evidence against a partition, the agent's view is `Complete` instead of `CutOff`, and
/// lists only the remaining members, without any time passing.
#[test]
fn scale_in_with_any_evidence_is_complete_at_once() {
    for (remaining, status, ports) in [
        // The evidence is that two peers are still alive.
        (3, Left, Unreachable),
        (3, Failed, Unreachable),
        // The others announced their leave.
        (1, Left, Unreachable),
        // Their hosts refuse connections, so the network works.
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

    // The view shrinks to the agent itself. It is marked `CutOff`, because the silence may be a partition.
    fleet.set_status(only_peer, Failed);
    assert_eq!(fleet.completeness_and_size(), (CutOff, 1));

    // The agent doubts for 300 s, and waits 3 s more for arrivals. Then it accepts that it is alone.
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

    // Of two remembered peers, one runs and one has left to restart. While the probe of the latter's service is
    // pending, the view stays `Joining`, with only this agent and the running peer.
    fleet.set_status(running_peer, Alive);
    fleet.set_status(DEPARTED, Left);
    assert_eq!(fleet.completeness_and_size(), (Joining, 2));

    // The service answers, so its member is listed although its agent is still away.
    fleet.service_ports = Open;
    fleet.update();
    assert_eq!(fleet.completeness_and_size(), (Complete, 3));
}

#[test]
fn restarted_agent_does_not_revive_a_dropped_member_whose_address_answers() {
    for status in [Left, Failed] {
        // The fixture's agent has just restarted. It remembers only member 2, which is alive.
        let mut fleet = Fleet::of(2);

        // Gossip still reports a third member, which was dropped before the restart. Its service port is open.
        fleet.set_status(DEPARTED, status);

        // The open port would keep a remembered member in the view, but this one is not added.
        assert_eq!(fleet.completeness_and_size(), (Complete, 2), "{status:?}");
    }
}

/// The provider lists this agent and another host, but the agent meets nobody. A static list may be outdated, so
/// after 300 s the agent accepts that it is alone (`Complete`). A cloud's list is current, so it keeps searching
/// (`Joining`).
#[test]
fn only_a_static_seed_stops_searching() {
    for (provider, expected) in [("static", Complete), ("aws", Joining)] {
        let mut fleet = Fleet::after_own_restart(1);

        // The fixture's provider already lists another host. Add the agent's own address.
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

/// With more than 16 live members, only agents that have clients probe, so that a service is not flooded.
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
