//! Checks the limits and the long waits of one agent's view. The simulator's `usable_members` checks whole fleets.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use super::{
    Completeness::{self, Complete, CutOff, Joining},
    UsableMember, ViewInputs, ViewTracker,
    absence::CLOSED_PORT,
    list_pacer::Activity::{AfterFailure, Calm, Unsettled},
    probe::{
        Probe, ProbeKind,
        ProbeOutcome::{self, Closed, Connected, Hung, Refused, Status, Unreachable},
    },
};
use crate::{
    discovery::{Listing, PollResult, ProviderSeeds, ProviderTraits},
    gossip::{Peer, Silence},
    membership::{
        Member,
        MemberStatus::{self, Alive, Failed, Left, Suspect},
        Membership, Metadata, ReservedTag,
    },
    node::{Epoch, NodeId, Role},
    signing::fixture::key,
};

const OPEN: ProbeOutcome = ProbeOutcome::Open { was_seen: false };

/// The member number of the agent under test.
const THIS_AGENT: u8 = 1;

#[test]
fn hosts_without_agents_stay_while_fewer_than_half_have_one() {
    for status in [Failed, Left] {
        for (lost, offered) in [(1, 5), (3, 3), (4, 6), (5, 6)] {
            let mut agent = TestAgent::with_live_peers(2..=7);
            agent.metadata(THIS_AGENT).endpoints.clear();
            agent.gossip_probe_result = Refused;

            agent.set_peer_statuses(2..2 + lost, status);
            agent.advance_seconds(3_600);

            assert_eq!(agent.view_completeness(), Complete);
            assert_eq!(agent.view_members().len() - 1, offered, "{lost} {status:?}");
            assert_eq!(agent.tracker.current().working().len(), 7);
        }
    }
}

#[test]
fn ignored_member_delays_the_answers_only_while_nobody_is_trusted() {
    for (trusted, expected) in [(vec![3], Complete), (vec![], Joining)] {
        let mut agent = TestAgent::with_live_peers(trusted);
        let silent = ProviderSeeds::new("aws", String::new(), ProviderTraits::default());
        agent.tracker = ViewTracker::new(&BTreeMap::new(), agent.now);
        agent.providers = vec![silent.into()];
        ReservedTag::Trust.write(&mut agent.metadata(2).tags, Some("ignored"));
        ReservedTag::Trust.write(&mut agent.metadata(4).tags, Some("reader"));

        agent.advance_seconds(5);

        assert_eq!(agent.view_completeness(), expected);
        assert!(!agent.is_listed(id(2)) && !agent.is_listed(id(4)));
    }
}

/// A peer's agent stops, but the service on its host keeps accepting connections.
#[test]
fn service_outlives_its_agent_for_a_limited_time() {
    let running_peer = 2;
    let stopped_peer = 3;

    for (status, grace_seconds) in [(Left, 60), (Failed, 5)] {
        let mut agent = TestAgent::with_live_peers([running_peer, stopped_peer]);
        agent.service_probe_result = OPEN;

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

    agent.service_probe_result = Connected;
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
        agent.service_probe_result = OPEN;
        if reuses_address {
            agent.member(newcomer).addr = agent.member(departed).addr;
        }

        agent.set_peer_status(departed, Left);

        assert_eq!(agent.view_completeness(), Complete, "{reuses_address}");
        assert_eq!(agent.view_members(), expected, "{reuses_address}");
    }
}

/// A member without an endpoint cannot be probed. It stays if another's service shows that only gossip is lost.
#[test]
fn isolated_agent_keeps_a_member_without_endpoints_only_beside_a_working_service() {
    let web_server = 2;
    let plain_host = 3;

    for (probe_result, expected) in [
        (OPEN, vec![THIS_AGENT, web_server, plain_host]),
        (Unreachable, vec![THIS_AGENT]),
    ] {
        let mut agent = TestAgent::with_live_peers([web_server, plain_host]);
        agent.metadata(plain_host).endpoints.clear();
        agent.service_probe_result = probe_result;

        agent.set_peer_statuses([web_server, plain_host], Failed);
        agent.advance_seconds(120);

        assert_eq!(agent.view_completeness(), CutOff, "{probe_result:?}");
        assert_eq!(agent.view_members(), expected, "{probe_result:?}");
    }
}

/// If most agents seem to have failed although their services accept connections, this agent concludes that it is
/// itself cut off, and keeps listing them.
#[test]
fn minority_is_cut_off_for_as_long_as_the_other_services_work() {
    let everyone = Vec::from_iter(THIS_AGENT..=10);

    for (case, failed_peers) in [("no live peer", 2..=10), ("two live peers", 4..=10)] {
        let mut agent = TestAgent::with_live_peers(2..=10);
        agent.service_probe_result = OPEN;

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
fn agent_keeps_joining_while_it_ignores_a_member_and_its_provider_has_not_answered() {
    let mut agent = TestAgent::restarted_remembering([]);
    let unheard = ProviderSeeds::new("aws", String::new(), ProviderTraits::default());
    agent.providers = vec![unheard.into()];
    ReservedTag::Trust.write(&mut agent.metadata(2).tags, Some("ignored"));

    agent.advance_seconds(120);
    assert_eq!(agent.view_completeness(), Joining);

    agent.set_discovered_seeds("aws", vec![addr(THIS_AGENT)]);
    agent.advance_seconds(1);
    assert_eq!(agent.view_completeness(), Complete);
    assert_eq!(agent.view_members(), [THIS_AGENT]);
}

#[test]
fn index_of_the_members_rises_when_the_view_becomes_complete() {
    let mut agent = TestAgent::restarted_remembering([2, 3]);
    agent.service_probe_result = Connected;
    agent.set_peer_status(2, Alive);
    agent.set_peer_status(3, Left);
    assert_eq!(agent.view_completeness(), Joining);
    let before = agent.tracker.members_index(&agent.membership);

    agent.service_probe_result = OPEN;
    agent.update_view();

    assert_eq!(agent.view_completeness(), Complete);
    assert!(agent.tracker.members_index(&agent.membership) > before);
}

#[test]
fn restarted_agent_probes_the_members_that_are_still_restarting() {
    let running_peer = 2;
    let restarting_peer = 3;
    let mut agent = TestAgent::restarted_remembering([running_peer, restarting_peer]);

    // The view is incomplete until the probe of the restarting peer's service has a result.
    agent.service_probe_result = Connected;
    agent.set_peer_status(running_peer, Alive);
    agent.set_peer_status(restarting_peer, Left);
    assert_eq!(agent.view_completeness(), Joining);
    assert_eq!(agent.view_members(), [THIS_AGENT, running_peer]);

    // The service answers, so the peer is listed although its agent is still down.
    agent.service_probe_result = OPEN;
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
        agent.service_probe_result = OPEN;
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
        let own_addr = addr(THIS_AGENT);
        agent.set_discovered_seeds(provider, vec![absent_seed, own_addr]);
        agent.has_joined = false;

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

    for has_clients in [true, false] {
        let mut agent = TestAgent::with_live_peers(2..=40);
        agent.has_clients = has_clients;

        agent.set_peer_status(departed_peer, Left);

        assert_eq!(agent.started.is_empty(), !has_clients);
    }
}

#[test]
fn usable_server_survives_a_round_trip_with_its_endpoints_and_tags_as_objects() {
    let mut member = web_server(2, start_time());
    let tags = &mut Arc::make_mut(&mut member.metadata).tags;
    tags.insert("tier".parse().unwrap(), "prod".to_owned());
    ReservedTag::Events.write(tags, Some("[]"));
    let server = super::UsableServer::of(&member, None);

    let shown = serde_json::to_value(&server).unwrap();

    assert_eq!(shown["endpoints"], serde_json::json!(member.endpoints));
    assert_eq!(shown["tags"], serde_json::json!({"tier": "prod"}));
    assert_eq!(server, serde_json::from_value(shown).unwrap());
}

#[test]
fn server_sees_at_most_twenty_connections_even_from_an_agent_that_is_cut_off() {
    let mut agent = TestAgent::with_live_peers([2]);
    agent.service_probe_result = ProbeOutcome::Open { was_seen: true };

    agent.set_peer_status(2, Failed);
    agent.advance_seconds(3_600);

    assert_eq!(agent.service_probes().len(), 20);
}

#[test]
fn probes_of_a_dead_host_end() {
    for outcome in [Unreachable, Refused] {
        let mut agent = TestAgent::with_live_peers([2, 3]);
        agent.announce_check(3, "web=http/health");
        agent.service_probe_result = outcome;
        agent.gossip_probe_result = outcome;

        agent.set_peer_status(3, Failed);
        agent.advance_seconds(301);

        assert!(!agent.tracker.is_probing(), "{outcome:?}");
    }
}

#[test]
fn check_goes_to_the_members_own_address_whatever_it_names() {
    for endpoint in ["10.9.9.9:80", "127.0.0.1:80", "other.example:80"] {
        let mut agent = TestAgent::with_live_peers([2, 3]);
        agent.metadata(3).endpoints = [("web".parse().unwrap(), endpoint.to_owned())].into();
        agent.announce_check(3, "web=http,port=81,name=other.example/health");

        agent.set_peer_status(3, Failed);

        assert_eq!(
            agent.service_probes()[0].addr.to_string(),
            "10.0.0.3:81",
            "{endpoint}"
        );
    }
}

#[test]
fn no_request_goes_to_an_address_that_the_member_has_only_claimed() {
    for is_proven in [true, false] {
        let mut agent = TestAgent::with_live_peers([2]);
        agent.are_addresses_proven = is_proven;
        agent.announce_check(3, "web=http/health");

        agent.set_peer_status(3, Failed);

        let sends_request = agent.service_probes()[0].kind != ProbeKind::Port;
        assert_eq!(sends_request, is_proven);
    }
}

#[test]
fn status_counts_by_what_the_member_has_announced() {
    for (check, status, stays) in [
        ("web=http/health", 302, true),
        ("web=http/health", 403, true),
        ("web=http/health", 404, true),
        ("web=http/health", 503, false),
        ("web=http", 404, true),
        ("web=http", 500, true),
        ("web=http", 502, false),
    ] {
        let mut agent = TestAgent::with_live_peers([2, 3]);
        agent.announce_check(3, check);
        agent.service_probe_result = Status(status);

        agent.set_peer_status(3, Failed);

        assert_eq!(
            agent.view_members().contains(&3),
            stays,
            "{check}: {status}"
        );
    }
}

#[test]
fn missing_health_page_is_a_failure_once_this_agent_has_seen_it() {
    let mut agent = TestAgent::with_live_peers([2, 3]);
    agent.announce_check(3, "web=http/health");
    agent.service_probe_result = Status(200);
    agent.set_peer_status(3, Failed);

    agent.service_probe_result = Status(404);
    agent.advance_seconds(2);

    assert_eq!(agent.view_members(), [THIS_AGENT, 2]);
}

#[test]
fn agent_without_a_network_drops_all_members_at_the_same_time() {
    let mut agent = TestAgent::with_live_peers([2, 3, 4]);
    agent.service_probe_result = Unreachable;
    for peer in [2, 3] {
        agent.set_peer_status(peer, Suspect);
        agent.advance_seconds(1);
    }

    agent.is_stale = true;
    agent.advance_seconds(2);
    assert_eq!(agent.view_members(), [THIS_AGENT, 2, 3, 4]);

    agent.advance_seconds(1);
    assert_eq!(agent.view_members(), [THIS_AGENT]);
    assert_eq!(agent.view_completeness(), CutOff);
}

#[test]
fn service_returns_without_its_agent_only_if_its_port_has_stayed_open() {
    for (check, success, failure, is_behind_proxy, returns) in [
        ("web=http/health", Status(200), Status(503), false, true),
        ("web=http/health", Status(200), Hung, false, true),
        ("web=http/health", Status(200), Refused, false, false),
        ("web=http/health", Status(200), Unreachable, false, false),
        ("web=http/health", Status(200), Closed, false, false),
        ("web=http/health", Status(200), Status(503), true, false),
        ("web=http/health", Status(200), Hung, true, false),
        ("web=http", Status(200), Refused, false, false),
        ("web=tcp", OPEN, Refused, false, false),
    ] {
        let mut agent = TestAgent::with_live_peers([2, 3]);
        agent.announce_check(3, check);
        agent.is_behind_proxy = is_behind_proxy;
        agent.service_probe_result = success;
        agent.set_peer_status(3, Failed);

        agent.service_probe_result = failure;
        agent.advance_seconds(1);
        agent.service_probe_result = success;
        agent.advance_seconds(3);

        let case = format!("{check}: {failure:?}, proxy: {is_behind_proxy}");
        assert_eq!(agent.is_listed(id(3)), returns, "{case}");
    }
}

#[test]
fn failed_probe_is_excused_by_a_silence_only_if_that_was_not_over_before() {
    for (silence_after_seconds, returns) in [(0, false), (1, true)] {
        let mut agent = TestAgent::with_live_peers([2, 3]);
        agent.set_peer_status(3, Failed);

        agent.last_silence = Some(Silence {
            began: agent.now,
            ended: Some(agent.now + Duration::from_secs(silence_after_seconds)),
        });
        agent.service_probe_result = Unreachable;
        agent.advance_seconds(1);
        agent.service_probe_result = OPEN;
        agent.advance_seconds(2);

        assert_eq!(agent.is_listed(id(3)), returns);
    }
}

/// The member's agent crashes meanwhile, so only a probe can bring its service back.
#[test]
fn probes_start_again_after_a_short_outage_of_this_agent() {
    for (outage_seconds, returns) in [(4, true), (5, false)] {
        let mut agent = TestAgent::with_live_peers([2, 3]);
        let began = agent.now;
        agent.service_probe_result = Unreachable;
        agent.set_peer_status(3, Suspect);
        agent.advance_seconds(outage_seconds);

        let ended = Some(agent.now);
        agent.last_silence = Some(Silence { began, ended });
        agent.service_probe_result = OPEN;
        agent.set_peer_status(3, Failed);

        assert_eq!(agent.is_listed(id(3)), returns);
    }
}

/// No other agent's silence can show the survivor that its own network was down.
#[test]
fn survivor_of_a_pair_excuses_a_blip_but_no_refusal() {
    for (failure, seconds, returns) in [
        (Unreachable, 5, true),
        (Unreachable, 8, false),
        (Refused, 1, false),
    ] {
        let mut agent = TestAgent::with_live_peers([2]);
        agent.metadata(THIS_AGENT).endpoints.clear();
        agent.gossip_probe_result = Refused;
        agent.set_peer_status(2, Failed);

        agent.service_probe_result = failure;
        agent.advance_seconds(seconds);
        agent.service_probe_result = OPEN;
        agent.advance_seconds(2);

        assert_eq!(agent.is_listed(id(2)), returns, "{failure:?}, {seconds} s");
    }
}

#[test]
fn sole_survivor_learns_from_a_late_refusal_that_its_network_works() {
    let mut agent = TestAgent::with_live_peers([2]);
    agent.service_probe_result = Unreachable;
    agent.set_peer_status(2, Failed);
    agent.advance_seconds(40);
    assert_eq!(agent.view_completeness(), CutOff);

    agent.service_probe_result = OPEN;
    agent.gossip_probe_result = Refused;
    agent.advance_seconds(2);

    assert_eq!(agent.view_completeness(), Complete);
    assert_eq!(agent.view_members(), [THIS_AGENT]);
}

#[test]
fn host_that_answers_only_a_repeated_syn_is_not_the_member() {
    for (delay_ms, stays) in [(899, true), (900, false)] {
        let mut agent = TestAgent::with_live_peers([2, 3]);
        agent.member(3).status = Failed;
        agent.update_tracker();
        let probes = agent.tracker.poll_probes(agent.now);

        agent.now += Duration::from_millis(delay_ms);
        agent.tracker.handle_probe(probes[0].id, OPEN, agent.now);
        agent.update_tracker();

        assert_eq!(agent.is_listed(id(3)), stays, "{delay_ms} ms");
    }
}

#[test]
fn open_port_behind_a_proxy_keeps_an_endpoint_for_only_five_seconds() {
    let mut agent = TestAgent::with_live_peers([2, 3]);
    agent.is_behind_proxy = true;

    agent.set_peer_status(3, Failed);
    agent.advance_seconds(4);
    assert_eq!(agent.view_members(), [THIS_AGENT, 2, 3]);

    agent.advance_seconds(1);
    assert_eq!(agent.view_members(), [THIS_AGENT, 2]);
}

#[test]
fn unreachable_member_is_probed_only_at_an_address_that_is_its_own() {
    for is_proven in [true, false] {
        let mut agent = TestAgent::with_live_peers([2]);
        for other in [THIS_AGENT, 2] {
            agent.metadata(other).endpoints.clear();
        }
        agent.are_addresses_proven = is_proven;
        agent.unreachable.insert(id(3));

        for status in [Alive, Failed] {
            agent.set_peer_status(3, status);
            agent.advance_seconds(10);

            assert_eq!(agent.is_listed(id(3)), is_proven, "{status:?}");
            assert_eq!(agent.started.is_empty(), !is_proven, "{status:?}");
        }
    }
}

#[test]
fn late_record_does_not_bring_a_departed_member_back() {
    let mut agent = TestAgent::with_live_peers([2, 3]);
    agent.service_probe_result = Unreachable;
    agent.set_peer_status(3, Left);

    agent.service_probe_result = Status(200);
    agent.announce_check(3, "web=http/health");
    agent.advance_seconds(3);

    assert_eq!(agent.view_members(), [THIS_AGENT, 2]);
}

#[test]
fn verdict_keeps_a_server_beside_a_frozen_agent_beyond_the_hold() {
    let mut agent = TestAgent::with_live_peers([2, 3, 4]);
    agent.gossip_probe_result = Hung;
    agent.confirmed_servers.insert(id(3));

    agent.set_peer_statuses([3, 4], Failed);
    agent.advance_seconds(5);
    assert_eq!(agent.view_members(), [THIS_AGENT, 2, 3]);

    agent.advance_seconds(1_000);
    assert_eq!(agent.view_members(), [THIS_AGENT, 2, 3]);
}

#[test]
fn update_reports_each_change_once() {
    let mut agent = TestAgent::with_live_peers([2]);
    assert!(!agent.update_tracker());
    assert!(!agent.is_listed(id(3)));

    agent.member(3);
    assert!(agent.update_tracker());
    assert!(!agent.update_tracker());
    assert!(agent.is_listed(id(3)));
}

#[test]
fn suspicion_or_failure_disturbs_the_fleet_for_five_seconds() {
    for (status, outcome, at_first, afterwards) in [
        (Alive, OPEN, Calm, Calm),
        (Suspect, OPEN, Unsettled, Calm),
        (Failed, OPEN, AfterFailure, Calm),
        (Failed, Connected, Unsettled, Unsettled),
        (Left, Refused, Calm, Calm),
        (Left, Unreachable, AfterFailure, Calm),
    ] {
        let case = format!("{status:?}, {outcome:?}");
        let mut agent = TestAgent::with_live_peers([2, 3]);
        agent.service_probe_result = outcome;

        agent.set_peer_status(3, status);
        agent.advance_seconds(4);
        assert_eq!(agent.tracker.activity(), at_first, "{case}");

        agent.advance_seconds(1);
        assert_eq!(agent.tracker.activity(), afterwards, "{case}");
    }
}

#[test]
fn agent_that_hears_nobody_expects_dropped_members_back_unless_it_is_the_sole_survivor() {
    let plain_host = 3;

    for (outcome, listed, activity, is_sole_survivor) in [
        (OPEN, vec![THIS_AGENT, 2], Unsettled, false),
        (Refused, vec![THIS_AGENT], Calm, true),
    ] {
        let mut agent = TestAgent::with_live_peers([2, plain_host]);
        agent.metadata(plain_host).endpoints.clear();
        agent.service_probe_result = outcome;
        agent.gossip_probe_result = Refused;

        agent.is_stale = true;
        agent.advance_seconds(10);

        assert_eq!(agent.view_members(), listed, "{outcome:?}");
        assert_eq!(agent.tracker.activity(), activity, "{outcome:?}");
        assert_eq!(
            agent.tracker.current().is_sole_survivor,
            is_sole_survivor,
            "{outcome:?}"
        );
    }
}

#[test]
fn stale_gossip_cuts_an_agent_off_two_seconds_after_the_last_message() {
    let mut agent = TestAgent::with_live_peers([2, 3]);
    agent.member(2).last_heard = Some(agent.now);
    agent.is_stale = true;

    agent.advance_seconds(1);
    assert_eq!(agent.view_completeness(), Complete);

    agent.advance_seconds(1);
    assert_eq!(agent.view_completeness(), CutOff);
}

/// Gossip has listed all three peers as alive throughout, so only news shows which of them still are.
#[test]
fn member_returns_after_a_loss_of_contact_with_news_or_after_five_seconds() {
    let heard_peer = 2;
    let refuting_peer = 3;
    let silent_peer = 4;
    let mut agent = TestAgent::with_live_peers([heard_peer, refuting_peer, silent_peer]);
    agent.member(silent_peer).last_heard = Some(agent.now);
    agent.service_probe_result = Unreachable;
    agent.is_stale = true;
    agent.advance_seconds(10);
    assert_eq!(agent.view_members(), [THIS_AGENT]);

    agent.is_stale = false;
    agent.member(heard_peer).last_heard = Some(agent.now);
    agent.member(refuting_peer).since = agent.now;
    agent.advance_seconds(2);
    assert_eq!(agent.view_completeness(), CutOff);

    agent.advance_seconds(2);
    assert_eq!(agent.view_completeness(), Complete);
    assert_eq!(
        agent.view_members(),
        [THIS_AGENT, heard_peer, refuting_peer]
    );

    agent.advance_seconds(1);
    assert_eq!(
        agent.view_members(),
        [THIS_AGENT, heard_peer, refuting_peer, silent_peer]
    );
}

#[test]
fn agent_is_cut_off_only_if_failed_members_with_services_outnumber_the_live_ones() {
    for (last_peer, expected) in [(4, Complete), (5, CutOff)] {
        let mut agent = TestAgent::with_live_peers(2..=last_peer);

        agent.set_peer_statuses(3..=last_peer, Failed);

        assert_eq!(agent.view_completeness(), expected, "{last_peer} members");
    }
}

#[test]
fn sole_survivor_doubts_its_network_for_exactly_five_minutes() {
    let last_doubt_seconds = 299;
    let arrival_timeout_seconds = 3;
    let mut agent = TestAgent::with_live_peers([2]);
    agent.service_probe_result = Unreachable;
    agent.set_peer_status(2, Failed);

    agent.advance_seconds(last_doubt_seconds + arrival_timeout_seconds - 1);
    assert_eq!(agent.view_completeness(), CutOff);

    agent.advance_seconds(1);
    assert_eq!(agent.view_completeness(), Complete);
}

#[test]
fn reaped_member_stays_listed_only_while_the_agent_is_cut_off() {
    for (failed_peers, expected) in [
        (3..=3, vec![THIS_AGENT, 2]),
        (2..=3, vec![THIS_AGENT, 2, 3]),
    ] {
        let mut agent = TestAgent::with_live_peers([2, 3]);
        agent.set_peer_statuses(failed_peers.clone(), Failed);

        agent.membership.members.remove(&id(3));
        agent.advance_seconds(1);

        assert_eq!(agent.view_members(), expected, "{failed_peers:?}");
    }
}

/// A peer that started over a minute before this agent has not restarted with it, and so knows all members.
#[test]
fn joining_agent_waits_less_if_it_meets_a_senior_member() {
    for (remembered, seed, head_start_ms, wait_seconds) in [
        (2, 2, 0, 0),
        (2, 3, 60_000, 3),
        (2, 3, 60_001, 0),
        (3, 2, 60_000, 15),
        (3, 2, 60_001, 3),
    ] {
        let mut agent = TestAgent::restarted_remembering([remembered]);
        agent.set_discovered_seeds("aws", vec![addr(seed)]);
        agent.epoch = Epoch(agent.member(2).epoch.0 + head_start_ms);
        agent.member(THIS_AGENT).epoch = agent.epoch;
        agent.update_view();

        for second in 0..=wait_seconds {
            assert_eq!(
                agent.tracker.current().is_complete(),
                second == wait_seconds,
                "remembers {remembered}, seed {seed}, {head_start_ms} ms, at {second} s"
            );
            agent.advance_seconds(1);
        }
    }
}

#[test]
fn joining_ends_after_a_minute_although_members_keep_arriving() {
    let mut agent = TestAgent::restarted_remembering(2..=10);
    for peer in 2..=6 {
        agent.advance_seconds(10);
        agent.set_peer_status(peer, Alive);
    }

    agent.advance_seconds(9);
    assert_eq!(agent.view_completeness(), Joining);

    agent.advance_seconds(1);
    assert_eq!(agent.view_completeness(), Complete);
}

#[test]
fn placeholder_delays_the_join_but_never_replaces_known_metadata() {
    let known = web_server(2, start_time()).metadata;
    let mut agent = TestAgent::restarted_remembering([2]);
    *agent.metadata(2) = Metadata::placeholder(id(2));
    agent.update_view();
    assert_eq!(agent.view_completeness(), Joining);

    agent.member(2).metadata = known.clone();
    agent.update_view();
    assert_eq!(agent.view_completeness(), Complete);

    *agent.metadata(2) = Metadata::placeholder(id(2));
    agent.update_view();
    assert_eq!(agent.listed(2).name, known.name);
}

#[test]
fn view_follows_a_members_new_address() {
    let mut agent = TestAgent::with_live_peers([2]);

    agent.member(2).addr = addr(9);
    agent.update_view();

    assert_eq!(agent.listed(2).ip, addr(9).ip());
}

#[test]
fn suspect_member_gets_a_new_grace_period_only_if_it_has_restarted() {
    for has_restarted in [false, true] {
        let mut agent = TestAgent::with_live_peers([2, 3]);
        agent.service_probe_result = Unreachable;
        agent.set_peer_status(3, Suspect);
        agent.advance_seconds(5);

        agent.member(3).degraded = true;
        agent.member(3).epoch.0 += u64::from(has_restarted);
        agent.update_view();

        assert_eq!(agent.is_listed(id(3)), has_restarted);
    }
}

#[test]
fn waits_for_a_silent_host_grow_with_its_round_trip_time() {
    let millis = Duration::from_millis;
    let mut agent = TestAgent::with_live_peers([2, 3]);
    agent.member(3).rtt = Some(millis(100));
    agent.member(3).status = Failed;
    agent.update_tracker();
    assert_eq!(agent.tracker.next_probe(), Some(agent.now));
    assert_eq!(agent.tracker.next_update(), Some(agent.now + millis(5_000)));

    let probes = agent.tracker.poll_probes(agent.now);
    assert_eq!(probes[0].connect_timeout(), millis(1_500 + 2 * 100));
    assert_eq!(probes[0].response_timeout(), millis(2_000 + 3 * 100));
    assert!(agent.tracker.is_probing());

    let deadline = agent.now + millis(250 + 2 * 100);
    assert_eq!(agent.tracker.next_update(), Some(deadline));
    for (now, is_listed) in [(deadline - millis(1), true), (deadline, false)] {
        agent.now = now;
        agent.update_tracker();

        assert_eq!(agent.is_listed(id(3)), is_listed);
        assert!(agent.tracker.next_update() > Some(now));
    }
}

#[test]
fn probe_asks_for_an_update_only_if_its_outcome_is_news() {
    for (service_outcome, agent_outcome, is_news) in [
        (OPEN, Refused, false),
        (Refused, Refused, true),
        (OPEN, Closed, true),
    ] {
        let mut agent = TestAgent::with_live_peers([2, 3]);
        agent.gossip_probe_result = Refused;
        agent.set_peer_status(3, Failed);
        agent.now += Duration::from_secs(2);

        let [of_service, of_agent] = agent.tracker.poll_probes(agent.now).try_into().unwrap();
        agent
            .tracker
            .handle_probe(of_service.id, service_outcome, agent.now);
        agent
            .tracker
            .handle_probe(of_agent.id, agent_outcome, agent.now);

        assert_eq!(
            agent.tracker.next_update() == Some(agent.now),
            is_news,
            "{service_outcome:?}, {agent_outcome:?}"
        );
    }
}

#[test]
fn probe_interval_grows_to_two_seconds_or_to_five_without_a_check() {
    let step = Duration::from_millis(200);

    for (check, longest_in_steps) in [("web=tcp", 10), ("", 25)] {
        let mut agent = TestAgent::with_live_peers([2, 3]);
        agent.announce_check(3, check);
        agent.set_peer_status(3, Failed);

        for steps in (1..=longest_in_steps).chain([longest_in_steps]) {
            agent.started.clear();
            agent.now += step * steps - Duration::from_millis(1);
            agent.update_view();
            assert_eq!(agent.service_probes().len(), 0, "{check}: {steps}");

            agent.now += Duration::from_millis(1);
            agent.update_view();
            assert_eq!(agent.service_probes().len(), 1, "{check}: {steps}");
        }
    }
}

/// A closed port at the agent's address says nothing about an endpoint on another host, unless it was open before.
#[test]
fn endpoint_on_another_host_outlives_a_closed_port_for_five_seconds() {
    for (endpoint, first_outcome, stays) in [
        ("10.9.9.9:80", Refused, true),
        ("other.example:80", Refused, true),
        ("10.9.9.9:80", OPEN, false),
        ("10.0.0.3:80", Refused, false),
        ("0.0.0.0:80", Refused, false),
    ] {
        let case = format!("{endpoint}, {first_outcome:?}");
        let mut agent = TestAgent::with_live_peers([2, 3]);
        agent.metadata(3).endpoints = [("web".parse().unwrap(), endpoint.to_owned())].into();
        agent.service_probe_result = first_outcome;
        agent.set_peer_status(3, Failed);

        agent.service_probe_result = Refused;
        agent.advance_seconds(4);
        assert_eq!(agent.is_listed(id(3)), stays, "{case}");

        agent.advance_seconds(1);
        assert_eq!(agent.view_members(), [THIS_AGENT, 2], "{case}");
    }
}

#[test]
fn dropped_endpoint_counts_as_a_failing_check_only_if_it_had_one() {
    for (results, has_failing_check) in [("web=passing", true), ("db=passing", false)] {
        let mut agent = TestAgent::with_live_peers([2, 3]);
        let metadata = agent.metadata(3);
        metadata
            .endpoints
            .insert("db".parse().unwrap(), "10.9.9.9:5432".to_owned());
        ReservedTag::Checks.write(&mut metadata.tags, Some(results));
        agent.service_probe_result = Refused;

        agent.set_peer_status(3, Failed);

        let listed = agent.listed(3);
        let names = Vec::from_iter(listed.endpoints.keys().map(ToString::to_string));
        assert_eq!(names, ["db"], "{results}");
        assert_eq!(listed.has_failing_check, has_failing_check, "{results}");
    }
}

/// A cloud's metadata service has a link-local address.
#[test]
fn previous_run_vouches_for_a_departed_members_address_unless_it_is_link_local() {
    for (peer_addr, sends_request) in [
        ("10.0.0.3:7946", true),
        ("169.254.0.3:7946", false),
        ("[::ffff:169.254.0.3]:7946", false),
        ("[fe80::3]:7946", false),
    ] {
        let peer_addr = peer_addr.parse().unwrap();
        let mut agent = TestAgent::restarted_remembering([]);
        agent.tracker = ViewTracker::new(&[(peer_addr, id(3))].into(), agent.now);
        agent.are_addresses_proven = false;
        agent.member(3).addr = peer_addr;
        agent.member(3).status = Left;

        agent.announce_check(3, "web=http/health");

        let kind = &agent.service_probes()[0].kind;
        assert_eq!(*kind != ProbeKind::Port, sends_request, "{peer_addr}");
    }
}

#[test]
fn proof_of_an_address_lasts_until_the_member_moves() {
    for (host, sends_request) in [(3, true), (9, false)] {
        let mut agent = TestAgent::with_live_peers([2, 3]);
        agent.announce_check(3, "web=http/health");
        agent.are_addresses_proven = false;
        agent.member(3).addr = addr(host);

        agent.set_peer_status(3, Failed);

        let kind = &agent.service_probes()[0].kind;
        assert_eq!(*kind != ProbeKind::Port, sends_request, "host {host}");
    }
}

#[test]
fn long_silence_is_excused_only_if_the_agent_is_cut_off_and_the_service_had_responded() {
    for (failed_peers, first_outcome, returns) in [
        (2..=3, Status(200), true),
        (2..=3, Unreachable, false),
        (3..=3, Status(200), false),
    ] {
        let mut agent = TestAgent::with_live_peers([2, 3]);
        agent.announce_check(3, "web=http/health");
        agent.service_probe_result = first_outcome;
        agent.set_peer_statuses(failed_peers.clone(), Failed);

        agent.service_probe_result = Unreachable;
        agent.advance_seconds(30);
        agent.service_probe_result = Status(200);
        agent.advance_seconds(2);

        assert_eq!(
            agent.is_listed(id(3)),
            returns,
            "{failed_peers:?}, {first_outcome:?}"
        );
    }
}

/// The agent on the first of several numbered web servers.
struct TestAgent {
    tracker: ViewTracker,
    now: Instant,
    epoch: Epoch,
    membership: Membership,
    providers: Vec<Arc<ProviderSeeds>>,
    has_joined: bool,
    is_stale: bool,
    has_clients: bool,
    last_silence: Option<Silence>,
    unreachable: BTreeSet<NodeId>,
    is_behind_proxy: bool,
    are_addresses_proven: bool,
    confirmed_servers: BTreeSet<NodeId>,
    /// The result of each probe of an endpoint. `Connected` leaves the probe in flight.
    service_probe_result: ProbeOutcome,
    /// The result of each probe of a gossip port.
    gossip_probe_result: ProbeOutcome,
    started: Vec<Probe>,
    in_flight: Vec<Probe>,
}

impl TestAgent {
    fn with_live_peers(peers: impl IntoIterator<Item = u8> + Clone) -> Self {
        let mut agent = Self::restarted_remembering(peers.clone());
        agent.set_peer_statuses(peers, Alive);
        agent
    }

    fn restarted_remembering(peers: impl IntoIterator<Item = u8>) -> Self {
        let now = start_time();
        let remembered = peers
            .into_iter()
            .map(|peer| (addr(peer), id(peer)))
            .collect();
        let mut agent = Self {
            tracker: ViewTracker::new(&remembered, now),
            now,
            epoch: Epoch(1),
            membership: Membership::default(),
            providers: Vec::new(),
            has_joined: true,
            is_stale: false,
            has_clients: true,
            last_silence: None,
            unreachable: BTreeSet::new(),
            is_behind_proxy: false,
            are_addresses_proven: true,
            confirmed_servers: BTreeSet::new(),
            service_probe_result: OPEN,
            gossip_probe_result: Unreachable,
            started: Vec::new(),
            in_flight: Vec::new(),
        };
        agent.member(THIS_AGENT);
        agent
    }

    /// Returns a member's entry, after adding it if it is new.
    fn member(&mut self, number: u8) -> &mut Member {
        let new = web_server(number, self.now);
        self.membership.members.entry(new.id).or_insert(new)
    }

    fn metadata(&mut self, number: u8) -> &mut Metadata {
        Arc::make_mut(&mut self.member(number).metadata)
    }

    fn announce_check(&mut self, number: u8, spec: &str) {
        ReservedTag::CheckSpecs.write(&mut self.metadata(number).tags, Some(spec));
        self.update_view();
    }

    fn set_peer_status(&mut self, number: u8, status: MemberStatus) {
        self.set_peer_statuses([number], status);
    }

    fn set_peer_statuses(&mut self, numbers: impl IntoIterator<Item = u8>, status: MemberStatus) {
        for number in numbers {
            self.member(number).status = status;
            self.member(number).since = self.now;
        }
        self.update_view();
    }

    fn advance_seconds(&mut self, seconds: u32) {
        for _ in 0..seconds {
            self.now += Duration::from_secs(1);
            self.update_view();
        }
    }

    /// Updates the view, answers the probes that are due, and updates it again.
    fn update_view(&mut self) {
        self.update_tracker();

        let due = self.tracker.poll_probes(self.now);
        self.started.extend(due.clone());
        self.in_flight.extend(due);

        for probe in std::mem::take(&mut self.in_flight) {
            let outcome = if probe.kind == ProbeKind::Agent {
                self.gossip_probe_result
            } else if probe.addr.port() != CLOSED_PORT {
                self.service_probe_result
            } else if self.is_behind_proxy {
                OPEN
            } else {
                Unreachable
            };
            self.tracker.handle_probe(probe.id, outcome, self.now);
            if outcome == Connected {
                self.in_flight.push(probe);
            }
        }

        self.update_tracker();
    }

    /// Returns true if the view has changed.
    fn update_tracker(&mut self) -> bool {
        let inputs = ViewInputs {
            me: &Peer::new(id(THIS_AGENT), addr(THIS_AGENT), self.epoch, 0),
            membership: &self.membership,
            is_trusted: true,
            has_joined: self.has_joined,
            is_stale: self.is_stale,
            last_silence: self.last_silence,
            is_unreachable: &|member| self.unreachable.contains(&member.id),
            has_proven_address: &|_| self.are_addresses_proven,
            providers: &self.providers,
            has_clients: self.has_clients,
            confirmed_servers: &self.confirmed_servers,
        };
        self.tracker.update(&inputs, self.now)
    }

    fn set_discovered_seeds(&mut self, provider: &'static str, addrs: Vec<SocketAddr>) {
        let traits = ProviderTraits {
            is_fixed: provider == "static",
            ..ProviderTraits::default()
        };
        let listing = Listing {
            addrs,
            ..Listing::default()
        };

        let mut seeds = ProviderSeeds::new(provider, String::new(), traits);
        seeds.handle_poll(PollResult::Complete(listing), self.now);
        self.providers = vec![seeds.into()];
    }

    fn service_probes(&self) -> Vec<&Probe> {
        self.started
            .iter()
            .filter(|probe| probe.kind != ProbeKind::Agent && probe.addr.port() != CLOSED_PORT)
            .collect()
    }

    fn is_listed(&self, id: NodeId) -> bool {
        self.tracker.current().member(id).is_some()
    }

    fn listed(&self, number: u8) -> &UsableMember {
        self.tracker.current().member(id(number)).unwrap()
    }

    fn view_completeness(&self) -> Completeness {
        self.tracker.current().completeness
    }

    /// Returns the numbers of the members in the view, in ascending order.
    fn view_members(&self) -> Vec<u8> {
        let view = self.tracker.current();
        (1..=40)
            .filter(|number| view.member(id(*number)).is_some())
            .collect()
    }
}

fn id(number: u8) -> NodeId {
    key(number).id()
}

fn addr(number: u8) -> SocketAddr {
    ([10, 0, 0, number], 7946).into()
}

pub(super) fn web_server(number: u8, since: Instant) -> Member {
    let metadata = Metadata {
        name: format!("web-{number}").parse().unwrap(),
        role: Role::Server,
        endpoints: [("web".parse().unwrap(), format!("10.0.0.{number}:80"))].into(),
        ..Metadata::placeholder(id(number))
    };

    Member {
        id: id(number),
        addr: addr(number),
        status: Alive,
        metadata: metadata.into(),
        epoch: Epoch(number.into()),
        since,
        last_heard: None,
        degraded: false,
        rtt: None,
        reach: None,
        coordinate: None,
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "tests need an arbitrary start time"
)]
pub(super) fn start_time() -> Instant {
    Instant::now()
}
