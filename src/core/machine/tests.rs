//! Tests of the combined gossip and bootstrap machine: what bootstrap learns about peers, and what API readers see.

use std::time::Duration;

use rand::SeedableRng as _;

use super::{
    peer_view::{PeerViewBuilder, SeedWaitPolicy},
    *,
};
use crate::{
    bootstrap::{
        Attestation, BallotTiming, BootstrapPolicy, BootstrapRecord, Config, Contact,
        DirectiveScope, EstablishedReport, FounderExpectation, SeedGate, SeedListing,
        ServerJoinMethod, VoterRef,
    },
    gossip::{Record, Settings, Timing},
    membership::{BootstrapSummary, Member, MemberStatus, Metadata},
    membership_rpc::{self, ReportedServerState},
    node::{Endpoints, Epoch, Role, Tags},
    signing::fixture::key,
};

const SECOND: Duration = Duration::from_secs(1);

fn now() -> Instant {
    #[expect(
        clippy::disallowed_methods,
        reason = "tests need an arbitrary start time"
    )]
    Instant::now()
}

fn id(number: u8) -> NodeId {
    key(number).id()
}

fn addr(number: u8) -> SocketAddr {
    ([10, 0, 0, number], 7946).into()
}

fn metadata(name: &str) -> Metadata {
    Metadata {
        name: name.parse().unwrap(),
        role: Role::Server,
        expect: None,
        endpoints: [].into(),
        tags: Tags::new(),
        founding: BootstrapSummary::default(),
    }
}

/// Returns the gossip state of node 0, which has had no contact with any peer.
fn gossip(now: Instant) -> Gossip {
    let settings = Settings {
        cluster: "test".parse().unwrap(),
        timing: Timing::LAN,
        key: key(0),
        addr: addr(0),
        epoch: Epoch(1),
        former: None,
        metadata: metadata("n0"),
        cached: vec![],
        encryption: None,
        read_record: Record::read,
        seed: 1,
    };
    Gossip::new(settings, now).unwrap()
}

fn machine(now: Instant) -> Machine {
    machine_expecting(3, now)
}

/// Returns a machine that expects `expect` founders.
fn machine_expecting(expect: u16, now: Instant) -> Machine {
    machine_with_gate(expect, SeedGate::Strict, now)
}

fn machine_with_gate(expect: u16, seed_gate: SeedGate, now: Instant) -> Machine {
    let Metadata {
        name,
        role,
        endpoints,
        ..
    } = metadata("n0");
    let founding = Config {
        cluster_name: "test".parse().unwrap(),
        role,
        name,
        addr: addr(0),
        endpoints,
        zone: None,
        terms: Some(FounderExpectation::Count(expect.try_into().unwrap())),
        admission: BootstrapPolicy::Found,
        entry: ServerJoinMethod::Free,
        seed_gate,
        words: DirectiveScope::Here,
        timing: BallotTiming::LAN,
    };
    let record = NodeRecord {
        epoch: Epoch(1),
        founding: BootstrapRecord::blank(key(0)),
    };
    Machine::new(gossip(now), founding, record, StdRng::seed_from_u64(1), now)
}

/// Builds member `number` at its own address, with the given bootstrap voting flags.
fn member(
    number: u8,
    status: MemberStatus,
    [may_vote, has_voted]: [bool; 2],
    now: Instant,
) -> Member {
    let summary = BootstrapSummary {
        may_vote,
        has_voted,
        ..BootstrapSummary::default()
    };
    Member {
        id: id(number),
        addr: addr(number),
        status,
        metadata: Arc::new(Metadata {
            founding: summary,
            ..metadata(&format!("n{number}"))
        }),
        epoch: Epoch(1),
        since: now,
        last_heard: None,
        degraded: false,
        rtt: None,
        reach: None,
        coordinate: None,
    }
}

/// Builds the periodic report of a server that has no data.
fn empty_server_report(server_id: &str) -> ServerReport {
    ServerReport::blank(server_id.to_owned().try_into().unwrap())
}

/// Completes all pending writes.
fn save(machine: &mut Machine, now: Instant) {
    while let Some(save) = machine.poll_save() {
        machine.saved(save, now);
    }
}

fn reasons(machine: &Machine) -> Vec<&'static str> {
    machine
        .founding()
        .decision
        .reasons()
        .iter()
        .map(Reason::code)
        .collect()
}

#[test]
fn every_possible_voter_is_counted() {
    use MemberStatus::{Alive, Failed, Left, Suspect};
    let now = now();
    let gossip = gossip(now);
    let mut members = vec![
        (member(0, Alive, [true; 2], now), false),
        (member(1, Alive, [true, false], now), true),
        (member(2, Suspect, [false; 2], now), false),
        (member(3, Left, [false, true], now), true),
        (member(4, Left, [true, false], now), false),
        (member(5, Alive, [true; 2], now), false),
        (member(6, Failed, [true; 2], now), true),
        (member(7, Failed, [true; 2], now), false),
        (member(8, Alive, [true; 2], now), true),
        (member(9, Failed, [true; 2], now), false),
        (member(10, Failed, [true; 2], now), true),
        (member(11, Failed, [true; 2], now), true),
        (member(12, Failed, [true; 2], now), true),
    ];
    let observer = Metadata {
        role: Role::Observer,
        ..metadata("n5")
    };
    members[5].0.metadata = Arc::new(observer);
    members[6].0.metadata = Arc::new(Metadata::placeholder(id(6)));
    // Members 7 and 9 have had their addresses taken over by other nodes.
    members[7].0.addr = addr(8);
    members[9].0.addr = addr(10);
    members[10].0.epoch = Epoch(2);
    // These two share an address and an epoch, so neither is known to have replaced the other.
    members[11].0.addr = addr(12);
    let counted: Vec<NodeId> = members
        .iter()
        .filter(|(_, counts)| *counts)
        .map(|(it, _)| it.id)
        .collect();
    let members = members
        .into_iter()
        .map(|(member, _)| (member.id, member))
        .collect();
    let membership = Membership { index: 1, members };
    let builder = PeerViewBuilder {
        gossip: &gossip,
        membership: &membership,
        seeds: &Seeds::new(),
        forgotten: &BTreeMap::new(),
        seed_wait: SeedWaitPolicy::default(),
        duplicate: None,
    };
    let peer_view = builder.build(now);
    assert_eq!(
        peer_view.counted.ids.keys().copied().collect::<Vec<_>>(),
        counted
    );
    assert_eq!(peer_view.nodes.len(), 12, "the view excludes this node");
    let contacts = [1, 2, 3, 6].map(|number| peer_view.nodes[&id(number)].contact);
    assert_eq!(
        contacts,
        [
            Contact::Reported,
            Contact::Reported,
            Contact::Remembered,
            Contact::Remembered
        ],
        "no member is in direct contact"
    );
}

#[test]
fn seed_of_no_known_member_counts_as_unresponsive() {
    let now = now();
    let (gossip, one) = (gossip(now), member(1, MemberStatus::Alive, [true; 2], now));
    let membership = Membership {
        index: 1,
        members: [(one.id, one)].into(),
    };
    let forgotten = [(
        id(2),
        LastNodeGeneration {
            epoch: Epoch(1),
            bump: 0,
            addr: addr(2),
        },
    )]
    .into();
    let v6: SocketAddr = "[fd00::4]:7946".parse().unwrap();
    let listed = [addr(0), addr(1), addr(2), addr(3), v6];
    let seeds = peer_view::build_seed_list(&Seeds::new(), listed.map(Seed::from), now);
    let of = |both_families| {
        let seed_wait = SeedWaitPolicy {
            both_families,
            ..SeedWaitPolicy::default()
        };
        let builder = PeerViewBuilder {
            gossip: &gossip,
            membership: &membership,
            seeds: &seeds,
            forgotten: &forgotten,
            seed_wait,
            duplicate: None,
        };
        let peer_view = builder.build(now);
        assert_eq!(peer_view.seeds, 4, "this node's own address is not counted");
        peer_view
            .counted
            .silent
            .into_iter()
            .filter(|silent| *silent != addr(0))
            .collect::<Vec<_>>()
    };
    assert_eq!(of(false), [addr(3)]);
    assert_eq!(of(true), [addr(3), v6]);
    let later =
        peer_view::build_seed_list(&seeds, [addr(3), addr(5)].map(Seed::from), now + SECOND);
    let since: Vec<_> = later
        .values()
        .map(|SeedListing { since, .. }| *since)
        .collect();
    assert_eq!(
        since,
        [now, now + SECOND],
        "a seed keeps the time at which it was first listed"
    );
}

#[test]
fn peer_view_goes_stale_when_seeds_or_contact_change() {
    let now = now();
    let mut machine = machine(now);
    machine
        .membership
        .members
        .insert(id(1), member(1, MemberStatus::Alive, [true; 2], now));
    let peer_view = machine.peer_view_builder().build(now);
    machine.bootstrap.handle_sightings(peer_view, now);
    assert!(
        !machine
            .peer_view_builder()
            .has_aged(&machine.bootstrap, now)
    );
    machine.seeds.listed = peer_view::build_seed_list(&Seeds::new(), [Seed::from(addr(3))], now);
    assert!(
        machine
            .peer_view_builder()
            .has_aged(&machine.bootstrap, now),
        "new unresponsive seed"
    );
    machine.seeds.listed.clear();
    machine
        .membership
        .members
        .insert(id(1), member(1, MemberStatus::Failed, [true; 2], now));
    assert!(
        machine
            .peer_view_builder()
            .has_aged(&machine.bootstrap, now),
        "the member has failed"
    );
}

#[test]
fn strict_seed_gate_waits_for_pending_provider() {
    let now = now();
    let mut machine = machine(now);
    for unheard in [true, false] {
        machine.note_unheard_providers(unheard);
        machine.finish_input(now);
        assert_eq!(reasons(&machine).contains(&"unheard_seeds"), unheard);
    }
    machine.set_seeds(["[fd00::4]:7946".parse::<SocketAddr>().unwrap()], now);
    machine.finish_input(now);
    assert!(
        !reasons(&machine).contains(&"unheard_seeds"),
        "a seed of the other IP family is ignored"
    );
    machine.await_both_families();
    machine.refresh_tracker.force_refresh();
    machine.finish_input(now);
    assert!(reasons(&machine).contains(&"unheard_seeds"));
}

#[test]
fn patient_seed_gate_waits_for_the_first_poll_but_not_for_a_failed_provider() {
    let now = now();
    let mut machine = machine_with_gate(3, SeedGate::Patient, now);
    machine.note_unheard_providers(true);

    for is_running in [true, false] {
        machine.note_first_poll_running(is_running);
        machine.finish_input(now);
        assert_eq!(reasons(&machine).contains(&"unheard_seeds"), is_running);
    }
}

#[test]
fn failed_write_is_a_fault_until_retry_succeeds() {
    let now = now();
    let mut machine = machine(now);
    assert!(machine.fault().is_none() && machine.is_durable() && !machine.awaits_save());
    machine.epoch_state.begin(Epoch(2));
    assert!(machine.awaits_save(), "the new epoch is not on disk");
    let save = machine.poll_save().unwrap();
    assert_eq!(save.record().epoch, Epoch(2));
    machine.save_failed("disk full".to_owned(), now);
    assert!(
        machine.fault().is_some() && machine.founding().fault.is_some() && !machine.awaits_save()
    );
    machine.saved(save, now);
    assert!(machine.fault().is_none() && !machine.awaits_save());
}

#[test]
fn unresponsive_server_is_down_and_another_may_start() {
    let now = now();
    let mut machine = machine(now);
    machine.server_attests(empty_server_report("a"), now);
    machine.server_attests(empty_server_report("a"), now);
    machine.finish_input(now);
    let up = |machine: &Machine| machine.founding().server.as_ref().unwrap().up;
    assert_eq!(up(&machine), Some(true));
    let other = "b".to_owned().try_into().unwrap();
    let codes = |decision: Decision| {
        decision
            .reasons()
            .iter()
            .map(Reason::code)
            .collect::<Vec<_>>()
    };
    assert_eq!(
        codes(machine.server_asks(Some(&other), now)),
        ["another_server"]
    );
    assert_eq!(
        codes(machine.server_begins(empty_server_report("b"), now)),
        ["another_server"]
    );
    assert_ne!(
        codes(machine.server_asks(Some(&empty_server_report("a").server_id), now)),
        ["another_server"]
    );
    let own = machine
        .founding()
        .decision_for(Some(&empty_server_report("a").server_id));
    assert_eq!(own, machine.founding().decision);
    machine.server_attests(empty_server_report("b"), now);
    machine.finish_input(now);
    let index = machine.founding().index;
    machine.finish_input(now);
    assert_eq!(machine.founding().index, index);
    machine.server_is_silent(now);
    machine.finish_input(now);
    let server = machine.founding().server.clone().unwrap();
    assert_eq!(
        (server.report, server.up),
        (empty_server_report("a"), Some(false))
    );
    assert_eq!(machine.founding().index, index + 1);
    assert_ne!(
        codes(machine.server_asks(Some(&other), now)),
        ["another_server"]
    );
}

#[test]
fn provider_zone_is_used_unless_zone_tag_is_set() {
    let now = now();
    let mut machine = machine(now);
    let zone = |machine: &Machine| zone_of(&machine.gossip.own_metadata().tags);
    assert_eq!(zone(&machine), None);
    let rack: Tags = [("rack".parse().unwrap(), "7".to_owned())].into();
    let endpoints: Endpoints = [("raft".parse().unwrap(), "10.0.0.1:5001".to_owned())].into();
    machine.announce([].into(), rack.clone(), now).unwrap();
    machine.announce(endpoints.clone(), rack, now).unwrap();
    assert_eq!(
        (zone(&machine), &machine.gossip.own_metadata().endpoints),
        (None, &endpoints)
    );
    for _ in 0..2 {
        machine.note_zone("west", now);
        assert_eq!(zone(&machine).as_deref(), Some("west"));
    }
    machine.note_zone("east", now);
    assert_eq!(zone(&machine).as_deref(), Some("west"));
    assert_eq!(machine.gossip.own_metadata().tags.len(), 2);
}

#[test]
fn reserved_tags_survive_a_reload_and_displace_a_large_tag_only_while_they_are_set() {
    use crate::{gossip::MAX_METADATA, membership::ReservedTag};
    let (now, value) = (now(), "v".repeat(300));
    let mut machine = machine(now);
    ReservedTag::ALL
        .iter()
        .for_each(|tag| machine.set_tag(*tag, Some(&value), now));
    let large = |size| Tags::from([("large".parse().unwrap(), "v".repeat(size))]);
    machine
        .announce([].into(), large(MAX_METADATA - 200), now)
        .unwrap();
    assert!(
        machine
            .announce([].into(), large(MAX_METADATA), now)
            .is_err()
    );
    assert!(
        ReservedTag::ALL
            .iter()
            .all(|tag| tag.of(&machine.gossip.own_metadata().tags) == Some(&value))
    );
    ReservedTag::ALL
        .iter()
        .for_each(|tag| machine.set_tag(*tag, None, now));
    assert_eq!(
        machine.gossip.own_metadata().tags,
        large(MAX_METADATA - 200)
    );
}

/// Returns a machine whose local server has cluster data and sends heartbeats.
fn established(now: Instant) -> Machine {
    let mut machine = machine(now);
    assert!(
        machine.has_aged(now),
        "always true until a cluster is known"
    );
    let report = ServerReport {
        has_state: true,
        cluster_id: Some([7; 16].into()),
        ..empty_server_report("a")
    };
    machine.server_attests(report.clone(), now);
    machine.server_attests(report, now);
    assert!(!machine.is_durable(), "the server's report is not on disk");
    save(&mut machine, now);
    assert!(machine.is_durable() && machine.founding().cluster.is_some());
    machine
}

#[test]
fn missed_heartbeats_are_detected_without_input() {
    let now = now();
    let mut machine = established(now);
    assert!(!machine.has_aged(now));
    let later = now + 31 * SECOND;
    assert!(machine.has_aged(later));
    // Gossip's pause detection would also trigger a refresh, so rule that out.
    machine.quorum.stale = machine.gossip.is_stale(later);
    machine.finish_input(later);
    assert_eq!(machine.founding().server.as_ref().unwrap().up, Some(false));
    machine.quorum.stale = true;
    assert!(machine.has_aged(later));
}

#[test]
fn held_back_server_is_down_unless_it_answers_its_driver() {
    let now = now();
    let mut machine = established(now);
    let running = machine.founding().server.clone().unwrap().report;
    for (starts, has_answered, is_up) in [
        (9, false, true),
        (4, false, false),
        (4, true, true),
        (4, false, false),
    ] {
        machine.server_attests(
            ServerReport {
                starts: Some(starts),
                ..running.clone()
            },
            now + 3 * SECOND,
        );
        machine.server_was_polled(has_answered);
        save(&mut machine, now + 3 * SECOND);
        machine.finish_input(now + 3 * SECOND);
        assert_eq!(
            machine.gossip.own_metadata().founding.server_up,
            Some(is_up),
            "{:?}",
            reasons(&machine)
        );
    }
}

#[test]
fn metadata_and_status_report_reflect_cluster_and_server_state() {
    let now = now();
    let machine = established(now);
    let summary = machine.gossip.own_metadata().founding;
    assert_eq!(
        (summary.cluster_id, summary.attestation),
        (Some([7; 16].into()), Attestation::HoldsData)
    );
    assert_eq!(machine.account(now).server, ReportedServerState::Begun);
    let mut waiting = self::machine(now);
    assert_eq!(waiting.account(now).server, ReportedServerState::Unknown);
    waiting.server_attests(empty_server_report("a"), now);
    assert_eq!(
        waiting.account(now).server,
        ReportedServerState::Unknown,
        "no launcher is waiting"
    );
    waiting.server_attests(
        ServerReport {
            once: true,
            ..empty_server_report("a")
        },
        now,
    );
    assert_eq!(waiting.account(now).server, ReportedServerState::Waiting);
}

#[test]
fn direct_contact_lasts_three_probe_rounds_and_follows_gossip() {
    assert_eq!(
        [3, 10].map(|members| peer_view::direct_contact_window(SECOND, members)),
        [9 * SECOND, 30 * SECOND]
    );
    assert_eq!(peer_view::direct_contact_window(SECOND, 1), 5 * SECOND);
    let now = now();
    let mut machine = machine(now);
    let member = Member {
        last_heard: Some(now),
        ..member(1, MemberStatus::Alive, [true; 2], now)
    };
    machine.membership.members.insert(id(1), member);
    machine.refresh_contact();
    assert_eq!(machine.membership().members[&id(1)].last_heard, None);
}

#[test]
fn bootstrap_certificate_is_published_and_reused() {
    let mut now = now();
    let mut machine = machine_expecting(1, now);
    while machine.founding().certificate.is_none() {
        now += SECOND / 10;
        machine.handle_timeout(now);
        machine.finish_input(now);
        save(&mut machine, now);
    }
    let shown = machine.founding().certificate.clone().unwrap();
    machine.refresh_tracker.mark_outdated();
    machine.finish_input(now);
    assert!(Arc::ptr_eq(
        &shown,
        machine.founding().certificate.as_ref().unwrap()
    ));
}

#[test]
fn reachability_is_reported_only_for_active_members() {
    let now = now();
    let to = |status| way_to(&member(1, status, [true; 2], now)).map(|way| way.to);
    assert_eq!(
        [MemberStatus::Alive, MemberStatus::Failed].map(to),
        [Some(id(1)), None]
    );
}

/// Without a gossip encryption key, an untrusted peer could otherwise request membership changes.
#[test]
fn answers_surveys_and_accepts_change_requests_only_from_voters() {
    let now = now();
    let (mut machine, mut other) = (established(now), machine(now));
    for (number, status) in [(1, MemberStatus::Alive), (2, MemberStatus::Failed)] {
        machine
            .membership
            .members
            .insert(id(number), member(number, status, [true; 2], now));
    }
    let voters = vec![VoterRef::Id(id(1)).into()];
    let report = EstablishedReport {
        cluster_id: [7; 16].into(),
        config_index: Some(1),
        voters,
        highest_number: None,
        adopt: false,
    };
    machine.bootstrap.established(&report, now).unwrap();
    save(&mut machine, now);
    let take = |machine: &mut Machine, from, bytes: &[u8]| {
        let Machine {
            rpc,
            gossip,
            membership,
            bootstrap,
            server,
            ..
        } = machine;
        let state = rpc_dispatch::AgentState {
            gossip,
            membership,
            cluster: bootstrap.cluster(),
            own_status: rpc_dispatch::own_status_report(bootstrap, server, now),
        };
        assert_eq!(
            rpc_dispatch::handle_rpc_message(rpc, state, from, bytes, now),
            RpcDispatch::Here
        );
    };
    other
        .rpc
        .survey([id(0)].into(), &[id(0), id(1), id(2)].into(), now);
    let (_, request) = other.rpc.poll_talk().unwrap();
    take(&mut machine, id(1), &request);
    let (_, response) = machine.rpc.poll_talk().unwrap();
    take(&mut other, id(0), &response);
    let Some(membership_rpc::Event::Surveyed(_, reports)) = other.rpc.poll_event() else {
        panic!("the survey did not finish")
    };
    let account = &reports[&id(0)];
    assert_eq!(
        [0, 1, 2].map(|number| account.has_away(id(number))),
        [false, false, true]
    );
    assert_eq!(
        account.ways.iter().map(|way| way.to).collect::<Vec<_>>(),
        [id(1)]
    );
    for (from, is_accepted) in [(1, true), (2, false)] {
        other.rpc.wish(
            id(0),
            membership_rpc::ChangeOperation::Remove,
            "c".to_owned(),
            None,
        );
        let (_, request) = other.rpc.poll_talk().unwrap();
        take(&mut machine, id(from), &request);
        assert_eq!(machine.rpc.poll_event().is_some(), is_accepted);
    }
}

#[test]
fn member_is_reaped_only_if_no_vote_depends_on_it() {
    let now = now();
    let failed = |votes| member(2, MemberStatus::Failed, votes, now);
    assert!(may_reap(&failed([false, false]), None));
    assert!(!may_reap(&failed([true, false]), None) && !may_reap(&failed([false, true]), None));
    let running = Cluster {
        established: true,
        ..established(now).founding().cluster.clone().unwrap()
    };
    assert!(may_reap(&failed([true, true]), Some(&running)));
    assert!(!may_reap(
        &member(2, MemberStatus::Suspect, [false, false], now),
        Some(&running)
    ));
    let voter = bootstrap::Voter {
        id: Some(id(2)),
        ordinal: None,
        name: None,
        endpoints: Endpoints::new(),
    };
    for cluster in [
        Cluster {
            established: false,
            ..running.clone()
        },
        Cluster {
            voters: vec![voter],
            ..running
        },
    ] {
        assert!(!may_reap(&failed([false, false]), Some(&cluster)));
    }
}
