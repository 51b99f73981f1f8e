//! Takes the view of one agent through restarts, partitions and scale-ins, on simulated time.

use std::{net::SocketAddr, time::Instant};

use chronik_core::{
    discovery::{Listing, PollResult, ProviderTraits},
    membership::{
        Member,
        MemberStatus::{Alive, Failed, Left},
    },
    node::Epoch,
    view::Completeness::{Complete, CutOff, Joining},
};

use super::*;
use crate::{
    http::fixture,
    net::port_probes::PortState::{self, Open, Pending, Refused, Unreachable},
    snapshot::ProviderReport,
};

/// The member number of the agent under test.
const THIS_AGENT: u8 = 1;

/// A peer's agent stops, but the service on its host keeps accepting connections.
#[test]
fn service_outlives_its_agent_for_a_limited_time() {
    let running_peer = 2;
    let stopped_peer = 3;

    for (status, grace_seconds) in [(Left, 60), (Failed, 300)] {
        let mut agent = TestAgent::with_live_peers([running_peer, stopped_peer]);
        agent.service_probe_result = Open;

        agent.set_peer_status(stopped_peer, status);
        agent.advance_seconds(grace_seconds - 1);
        assert_eq!(agent.view_completeness(), Complete, "{status:?}");
        assert_eq!(
            agent.view_members(),
            [THIS_AGENT, running_peer, stopped_peer],
            "{status:?}"
        );

        agent.advance_seconds(1);
        assert_eq!(agent.view_completeness(), Complete, "{status:?}");
        assert_eq!(
            agent.view_members(),
            [THIS_AGENT, running_peer],
            "{status:?}"
        );
    }
}

#[test]
fn departed_peer_is_listed_until_a_probe_of_its_service_fails() {
    let running_peer = 2;
    let departed_peer = 3;
    let mut agent = TestAgent::with_live_peers([running_peer, departed_peer]);

    agent.service_probe_result = Pending;
    agent.set_peer_status(departed_peer, Left);
    assert_eq!(agent.view_completeness(), Complete);
    assert_eq!(
        agent.view_members(),
        [THIS_AGENT, running_peer, departed_peer]
    );

    agent.service_probe_result = Refused;
    agent.update_view();
    assert_eq!(agent.view_completeness(), Complete);
    assert_eq!(agent.view_members(), [THIS_AGENT, running_peer]);
}

/// An open service port keeps a departed member in the view, unless its address now belongs to another member.
#[test]
fn new_agent_at_the_same_address_replaces_the_old_one() {
    let peer = 2;
    let departed = 3;
    let newcomer = 4;

    for (reuses_address, expected) in [
        (false, vec![THIS_AGENT, peer, departed, newcomer]),
        (true, vec![THIS_AGENT, peer, newcomer]),
    ] {
        let mut agent = TestAgent::with_live_peers([peer, departed, newcomer]);
        agent.service_probe_result = Open;
        if reuses_address {
            agent.member(newcomer).addr = agent.member(departed).addr;
        }

        agent.set_peer_status(departed, Left);

        assert_eq!(agent.view_completeness(), Complete, "{reuses_address}");
        assert_eq!(agent.view_members(), expected, "{reuses_address}");
    }
}

/// An agent that hears from nobody assumes that it is itself cut off. It cannot probe peers that have no endpoints, so
/// it keeps listing them.
#[test]
fn isolated_agent_keeps_members_without_endpoints_while_it_loses_and_regains_them() {
    let peers = [2, 3, 4, 5];
    let everyone = [THIS_AGENT, 2, 3, 4, 5];
    let mut agent = TestAgent::with_live_peers(peers);
    for peer in peers {
        let metadata = Arc::make_mut(&mut agent.member(peer).metadata);
        metadata.endpoints.clear();
    }

    // Gossip goes stale because no messages arrive, and declares the peers failed one by one.
    agent.set_gossip_stale(true);
    for peer in peers {
        agent.set_peer_status(peer, Failed);

        assert_eq!(agent.view_completeness(), CutOff, "lost {peer}");
        assert_eq!(agent.view_members(), everyone, "lost {peer}");
    }

    // Gossip is no longer stale, but having no live peer keeps the agent cut off for up to 300 s.
    agent.set_gossip_stale(false);
    let well_within_that_limit = 120;
    agent.advance_seconds(well_within_that_limit);
    assert_eq!(agent.view_completeness(), CutOff);

    // Each peer returns just before the agent would stop waiting for the next.
    let arrival_timeout_seconds = 3;
    for peer in peers {
        agent.advance_seconds(arrival_timeout_seconds - 1);
        assert_eq!(agent.view_completeness(), CutOff, "awaiting {peer}");
        assert_eq!(agent.view_members(), everyone, "awaiting {peer}");

        agent.set_peer_status(peer, Alive);
    }

    assert_eq!(agent.view_completeness(), Complete);
    assert_eq!(agent.view_members(), everyone);
}

/// If most agents seem to have failed although their services accept connections, this agent concludes that it is
/// itself cut off, and keeps listing them.
#[test]
fn minority_is_cut_off_for_as_long_as_the_other_services_work() {
    let everyone = Vec::from_iter(THIS_AGENT..=10);

    for (case, failed_peers) in [("no live peer", 2..=10), ("two live peers", 4..=10)] {
        let mut agent = TestAgent::with_live_peers(2..=10);
        agent.service_probe_result = Open;

        agent.set_peer_statuses(failed_peers, Failed);
        // A failed member is otherwise dropped after a grace period of 300 s.
        let far_beyond_the_grace_period = 1_000;
        agent.advance_seconds(far_beyond_the_grace_period);

        assert_eq!(agent.view_completeness(), CutOff, "{case}");
        assert_eq!(agent.view_members(), everyone, "{case}");
    }
}

/// Most peers disappear. Given any evidence that its own network works, the agent drops them from its view without
/// waiting, instead of assuming that it is cut off.
#[test]
fn scale_in_with_any_evidence_is_complete_at_once() {
    for (evidence, removed_peers, status, probe_result, remaining) in [
        (
            "live peers and leave messages",
            4..=10,
            Left,
            Unreachable,
            vec![THIS_AGENT, 2, 3],
        ),
        (
            "live peers",
            4..=10,
            Failed,
            Unreachable,
            vec![THIS_AGENT, 2, 3],
        ),
        (
            "leave messages",
            2..=10,
            Left,
            Unreachable,
            vec![THIS_AGENT],
        ),
        (
            "refused connections",
            2..=10,
            Failed,
            Refused,
            vec![THIS_AGENT],
        ),
    ] {
        let mut agent = TestAgent::with_live_peers(2..=10);
        agent.service_probe_result = probe_result;
        agent.gossip_probe_result = probe_result;

        agent.set_peer_statuses(removed_peers, status);
        // The results of the gossip probes arrive one update later.
        agent.update_view();

        assert_eq!(agent.view_completeness(), Complete, "{evidence}");
        assert_eq!(agent.view_members(), remaining, "{evidence}");
    }
}

#[test]
fn sole_survivor_drops_an_unreachable_peer_and_assumes_a_partition_until_a_timeout() {
    let only_peer = 2;
    let partition_timeout_seconds = 300;
    let arrival_timeout_seconds = 3;
    let mut agent = TestAgent::with_live_peers([only_peer]);
    agent.service_probe_result = Unreachable;

    // The agent cannot tell a crash of its only peer from a failure of its own network.
    agent.set_peer_status(only_peer, Failed);
    assert_eq!(agent.view_completeness(), CutOff);
    assert_eq!(agent.view_members(), [THIS_AGENT]);

    agent.advance_seconds(partition_timeout_seconds);
    assert_eq!(agent.view_completeness(), CutOff);

    // After a last wait for returning peers, the agent accepts that it is alone.
    agent.advance_seconds(arrival_timeout_seconds);
    assert_eq!(agent.view_completeness(), Complete);
    assert_eq!(agent.view_members(), [THIS_AGENT]);
}

#[test]
fn restarted_agent_waits_for_the_members_that_it_remembers() {
    let peers = [2, 3, 4, 5];
    let mut agent = TestAgent::restarted_remembering(peers);

    // The peers return 10 s apart, within the 15 s for which the agent waits for the next one.
    for peer in peers {
        agent.advance_seconds(10);
        let members_for_clients = agent.tracker.current().members();
        assert_eq!(members_for_clients, None, "awaiting {peer}");

        agent.set_peer_status(peer, Alive);
    }

    assert_eq!(agent.view_completeness(), Complete);
    assert_eq!(agent.view_members(), [THIS_AGENT, 2, 3, 4, 5]);
}

#[test]
fn restarted_agent_gives_up_on_members_that_do_not_return() {
    let timeout_seconds = 15;
    let former_peers = 2..=10;
    let mut agent = TestAgent::restarted_remembering(former_peers);

    agent.set_peer_statuses([2, 3], Alive);
    agent.advance_seconds(timeout_seconds - 1);
    assert_eq!(agent.view_completeness(), Joining);

    agent.advance_seconds(1);
    assert_eq!(agent.view_completeness(), Complete);
    assert_eq!(agent.view_members(), [THIS_AGENT, 2, 3]);
}

#[test]
fn restarted_agent_probes_the_members_that_are_still_restarting() {
    let running_peer = 2;
    let restarting_peer = 3;
    let mut agent = TestAgent::restarted_remembering([running_peer, restarting_peer]);

    // The view is incomplete until the probe of the restarting peer's service has a result.
    agent.service_probe_result = Pending;
    agent.set_peer_status(running_peer, Alive);
    agent.set_peer_status(restarting_peer, Left);
    assert_eq!(agent.view_completeness(), Joining);
    assert_eq!(agent.view_members(), [THIS_AGENT, running_peer]);

    // The service answers, so the peer is listed although its agent is still down.
    agent.service_probe_result = Open;
    agent.update_view();
    assert_eq!(agent.view_completeness(), Complete);
    assert_eq!(
        agent.view_members(),
        [THIS_AGENT, running_peer, restarting_peer]
    );
}

/// Gossip still reports a departed member that this agent does not remember. An open service port does not get it
/// listed, because another host may have its address by now.
#[test]
fn restarted_agent_does_not_revive_a_dropped_member_whose_address_answers() {
    let remembered_peer = 2;
    let dropped_peer = 3;

    for status in [Left, Failed] {
        let mut agent = TestAgent::restarted_remembering([remembered_peer]);
        agent.service_probe_result = Open;
        agent.set_peer_status(remembered_peer, Alive);

        agent.set_peer_status(dropped_peer, status);

        assert_eq!(agent.view_completeness(), Complete, "{status:?}");
        assert_eq!(
            agent.view_members(),
            [THIS_AGENT, remembered_peer],
            "{status:?}"
        );
    }
}

/// The provider lists another host, which the agent never meets. A static list may be outdated, so the agent eventually
/// accepts that it is alone (`Complete`). A cloud's list is current, so it keeps searching (`Joining`).
#[test]
fn search_for_an_absent_seed_times_out_only_with_a_static_list() {
    let timeout_seconds = 300;
    let just_before_timeout = timeout_seconds - 10;
    let just_after_timeout = timeout_seconds + 10;
    let absent_seed = "10.0.0.2:7946".parse().unwrap();

    for (provider, after_timeout) in [("static", Complete), ("aws", Joining)] {
        let no_former_peers = [];
        let mut agent = TestAgent::restarted_remembering(no_former_peers);
        let own_addr = agent.snapshot.about.advertised;
        agent.set_discovered_seeds(provider, vec![absent_seed, own_addr]);
        agent.snapshot.joined = false;

        agent.advance_seconds(just_before_timeout);
        assert_eq!(agent.view_completeness(), Joining, "{provider}");
        assert_eq!(agent.view_members(), [THIS_AGENT], "{provider}");

        agent.advance_seconds(just_after_timeout - just_before_timeout);
        assert_eq!(agent.view_completeness(), after_timeout, "{provider}");
        assert_eq!(agent.view_members(), [THIS_AGENT], "{provider}");
    }
}

/// With more than 16 live members, only agents that have clients probe, so that a service is not flooded.
#[test]
fn agent_without_clients_probes_nothing_in_a_large_fleet() {
    let departed_peer = 40;
    let mut agent = TestAgent::with_live_peers(2..=40);
    agent.set_peer_status(departed_peer, Left);

    for (has_clients, expected) in [(true, vec![fixture::id(departed_peer)]), (false, vec![])] {
        let ports_to_probe = agent.tracker.wanted_ports(&agent.snapshot, has_clients);

        let probed_members: Vec<_> = ports_to_probe.into_keys().map(|(id, _addr)| id).collect();
        assert_eq!(probed_members, expected, "has clients: {has_clients}");
    }
}

/// The agent on the first of several numbered web servers.
struct TestAgent {
    tracker: ViewTracker,
    snapshot: Snapshot,
    /// The result of each probe of an endpoint.
    service_probe_result: PortState,
    /// The result of each probe of a gossip port.
    gossip_probe_result: PortState,
}

impl TestAgent {
    fn with_live_peers(peers: impl IntoIterator<Item = u8> + Clone) -> Self {
        let mut agent = Self::restarted_remembering(peers.clone());
        agent.set_peer_statuses(peers, Alive);
        agent
    }

    fn restarted_remembering(peers: impl IntoIterator<Item = u8>) -> Self {
        let snapshot = Snapshot {
            membership: Arc::default(),
            discovery: Arc::default(),
            ..fixture::snapshot(1)
        };
        let mut agent = Self {
            tracker: ViewTracker::new(peers.into_iter().map(fixture::id).collect(), &snapshot),
            snapshot,
            service_probe_result: Open,
            gossip_probe_result: Unreachable,
        };
        agent.member(THIS_AGENT);
        agent
    }

    /// Returns a member's entry, after adding it if it is new.
    fn member(&mut self, number: u8) -> &mut Member {
        let new = web_server(number, self.snapshot.taken);
        let members = &mut Arc::make_mut(&mut self.snapshot.membership).members;
        members.entry(new.id).or_insert(new)
    }

    fn set_peer_status(&mut self, number: u8, status: MemberStatus) {
        self.set_peer_statuses([number], status);
    }

    fn set_peer_statuses(&mut self, numbers: impl IntoIterator<Item = u8>, status: MemberStatus) {
        for number in numbers {
            self.member(number).status = status;
            self.member(number).since = self.snapshot.taken;
        }
        self.update_view();
    }

    fn advance_seconds(&mut self, seconds: u32) {
        for _ in 0..seconds {
            self.snapshot.taken += Duration::from_secs(1);
            self.update_view();
        }
    }

    fn update_view(&mut self) {
        self.tracker.handle_snapshot(&self.snapshot);

        let mut ports = PortStates::new();
        for (id, addr) in self.tracker.wanted_ports(&self.snapshot, true).into_keys() {
            let state = if addr.port() == 80 {
                self.service_probe_result
            } else {
                self.gossip_probe_result
            };
            ports.insert((id, addr), state);
        }

        let reports = self.snapshot.discovery.providers.iter();
        let providers: Vec<_> = reports.map(seeds_of).collect();
        self.tracker.update(&self.snapshot, &providers, &ports);
    }

    fn set_gossip_stale(&mut self, is_stale: bool) {
        Arc::make_mut(&mut self.snapshot.quorum).stale = is_stale;
    }

    fn set_discovered_seeds(&mut self, provider: &'static str, seeds: Vec<SocketAddr>) {
        let mut discovery = Arc::unwrap_or_clone(fixture::snapshot(1).discovery);
        discovery.providers[0].provider = provider;
        discovery.providers[0].addrs = seeds;
        self.snapshot.discovery = Arc::new(discovery);
    }

    fn view_completeness(&self) -> Completeness {
        self.tracker.current().completeness
    }

    /// Returns the numbers of the members in the view, in ascending order.
    fn view_members(&self) -> Vec<u8> {
        let mut numbers = Vec::new();
        for member in &self.tracker.current().members {
            let number = (1..=u8::MAX).find(|number| fixture::id(*number) == member.id);
            numbers.push(number.unwrap());
        }
        numbers.sort_unstable();
        numbers
    }
}

fn seeds_of(report: &ProviderReport) -> Arc<ProviderSeeds> {
    let traits = ProviderTraits {
        is_fixed: report.provider == "static",
        ..ProviderTraits::default()
    };
    let mut seeds = ProviderSeeds::new(report.provider, report.spec.clone(), traits);

    if let Some(at) = report.answered {
        let listing = Listing {
            addrs: report.addrs.clone(),
            ..Listing::default()
        };
        seeds.handle_poll(PollResult::Complete(listing), at);
    }
    seeds.into()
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
