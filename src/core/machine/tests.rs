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
/// The number of the node under test.
const THIS_NODE: u8 = 0;

// A member's part in the bootstrap, as `[may_vote, has_voted]`.
const NEVER_VOTES: [bool; 2] = [false, false];
const MAY_VOTE: [bool; 2] = [true, false];
const HAS_VOTED: [bool; 2] = [true, true];
const NO_LONGER_VOTES: [bool; 2] = [false, true];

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

/// Bootstrap must count every peer that may vote or may have voted, even one that is down.
#[test]
fn every_possible_voter_is_counted() {
    use MemberStatus::{Alive, Failed, Left, Suspect};
    const COUNTED: bool = true;
    const IGNORED: bool = false;
    let now = now();
    let gossip = gossip(now);

    // The third argument is what the member announces about its vote. A server counts unless it has ruled out voting,
    // or has left without having voted. An observer never votes, but a node of unknown role might.
    let alive = member(1, Alive, MAY_VOTE, now);
    let suspect = member(2, Suspect, NEVER_VOTES, now);
    let left_after_voting = member(3, Left, NO_LONGER_VOTES, now);
    let left_before_voting = member(4, Left, MAY_VOTE, now);
    let mut observer = member(5, Alive, HAS_VOTED, now);
    observer.metadata = Arc::new(Metadata {
        role: Role::Observer,
        ..metadata("n5")
    });
    let mut without_metadata = member(6, Failed, HAS_VOTED, now);
    without_metadata.metadata = Arc::new(Metadata::placeholder(without_metadata.id));
    let expected_contacts = [
        (alive.id, Contact::Reported),
        (suspect.id, Contact::Reported),
        (left_after_voting.id, Contact::Remembered),
        (without_metadata.id, Contact::Remembered),
    ];

    // A failed member is gone for good once a live or later node has its address.
    let mut replaced_by_live = member(7, Failed, HAS_VOTED, now);
    let live_successor = member(8, Alive, HAS_VOTED, now);
    replaced_by_live.addr = live_successor.addr;
    let mut replaced_by_later = member(9, Failed, HAS_VOTED, now);
    let mut later_successor = member(10, Failed, HAS_VOTED, now);
    replaced_by_later.addr = later_successor.addr;
    later_successor.epoch = Epoch(2);

    // These two share an address and an epoch, so neither is known to have replaced the other.
    let mut twin = member(11, Failed, HAS_VOTED, now);
    let other_twin = member(12, Failed, HAS_VOTED, now);
    twin.addr = other_twin.addr;

    let members = [
        (member(THIS_NODE, Alive, HAS_VOTED, now), IGNORED),
        (alive, COUNTED),
        (suspect, IGNORED),
        (left_after_voting, COUNTED),
        (left_before_voting, IGNORED),
        (observer, IGNORED),
        (without_metadata, COUNTED),
        (replaced_by_live, IGNORED),
        (live_successor, COUNTED),
        (replaced_by_later, IGNORED),
        (later_successor, COUNTED),
        (twin, COUNTED),
        (other_twin, COUNTED),
    ];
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

    // No member has been heard from directly, so active ones are `Reported` and departed ones are `Remembered`.
    for (peer, contact) in expected_contacts {
        assert_eq!(peer_view.nodes[&peer].contact, contact, "{peer}");
    }
}

/// No seed has answered. Bootstrap counts such a seed as silent, unless its address belongs to a member or to a node
/// that an operator has removed with `forget`.
#[test]
fn seed_of_no_known_member_counts_as_unresponsive() {
    const MEMBER: u8 = 1;
    const FORGOTTEN: u8 = 2;
    const STRANGER: u8 = 3;
    const LISTED_LATER: u8 = 5;
    let now = now();
    let gossip = gossip(now);
    let known = member(MEMBER, MemberStatus::Alive, HAS_VOTED, now);
    let membership = Membership {
        index: 1,
        members: [(known.id, known)].into(),
    };
    let forgotten = [(
        id(FORGOTTEN),
        LastNodeGeneration {
            epoch: Epoch(1),
            bump: 0,
            addr: addr(FORGOTTEN),
        },
    )]
    .into();
    let v6: SocketAddr = "[fd00::4]:7946".parse().unwrap();
    let listed = [
        addr(THIS_NODE),
        addr(MEMBER),
        addr(FORGOTTEN),
        addr(STRANGER),
        v6,
    ];
    let seeds = peer_view::build_seed_list(&Seeds::new(), listed.map(Seed::from), now);

    let silent_seeds = |both_families| {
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
            .filter(|silent| *silent != addr(THIS_NODE))
            .collect::<Vec<_>>()
    };

    // This node uses IPv4, so the IPv6 seed counts only with `both_families`.
    assert_eq!(silent_seeds(false), [addr(STRANGER)]);
    assert_eq!(silent_seeds(true), [addr(STRANGER), v6]);

    // A second later, the providers list the stranger again, and one new address.
    let later = peer_view::build_seed_list(
        &seeds,
        [addr(STRANGER), addr(LISTED_LATER)].map(Seed::from),
        now + SECOND,
    );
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
    const PEER: u8 = 1;
    const NEW_SEED: u8 = 3;
    let now = now();
    let mut machine = machine(now);
    machine
        .membership
        .members
        .insert(id(PEER), member(PEER, MemberStatus::Alive, HAS_VOTED, now));
    let peer_view = machine.peer_view_builder().build(now);
    machine.bootstrap.handle_sightings(peer_view, now);
    assert!(
        !machine
            .peer_view_builder()
            .has_aged(&machine.bootstrap, now)
    );

    machine.seeds.listed =
        peer_view::build_seed_list(&Seeds::new(), [Seed::from(addr(NEW_SEED))], now);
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
        .insert(id(PEER), member(PEER, MemberStatus::Failed, HAS_VOTED, now));
    assert!(
        machine
            .peer_view_builder()
            .has_aged(&machine.bootstrap, now),
        "the member has failed"
    );
}

/// A provider without a result may yet list the hosts of an existing cluster, so bootstrap waits with the reason
/// `unheard_seeds`. It does the same for a seed that has not answered.
#[test]
fn strict_seed_gate_waits_for_pending_provider() {
    let now = now();
    let expected_servers = 3;
    let mut machine = machine_with_gate(expected_servers, SeedGate::Strict, now);

    machine.note_unheard_providers(true);
    machine.finish_input(now);
    assert!(reasons(&machine).contains(&"unheard_seeds"));

    machine.note_unheard_providers(false);
    machine.finish_input(now);
    assert!(!reasons(&machine).contains(&"unheard_seeds"));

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
    let expected_servers = 3;
    let mut machine = machine_with_gate(expected_servers, SeedGate::Patient, now);

    // A provider has no result because its first poll is running. Bootstrap waits, with the reason `unheard_seeds`.
    machine.note_unheard_providers(true);

    machine.note_first_poll_running(true);
    machine.finish_input(now);
    assert!(reasons(&machine).contains(&"unheard_seeds"));

    // The poll ends without a result, so the provider has failed.
    machine.note_first_poll_running(false);
    machine.finish_input(now);
    assert!(!reasons(&machine).contains(&"unheard_seeds"));
}

#[test]
fn failed_write_is_a_fault_until_retry_succeeds() {
    let now = now();
    let mut machine = machine(now);
    assert!(machine.fault().is_none());
    assert!(machine.is_durable());
    assert!(!machine.awaits_save());

    machine.epoch_state.begin(Epoch(2));
    assert!(machine.awaits_save(), "the new epoch is not on disk");
    let save = machine.poll_save().unwrap();
    assert_eq!(save.record().epoch, Epoch(2));

    machine.save_failed("disk full".to_owned(), now);
    assert!(machine.fault().is_some());
    assert!(machine.founding().fault.is_some());
    assert!(
        !machine.awaits_save(),
        "a failed write must not block gossip"
    );

    machine.saved(save, now);
    assert!(machine.fault().is_none());
    assert!(!machine.awaits_save());
}

#[test]
fn unresponsive_server_is_down_and_another_may_start() {
    let now = now();
    let mut machine = machine(now);

    // Server "a" repeats its report, which counts as a heartbeat.
    machine.server_attests(empty_server_report("a"), now);
    machine.server_attests(empty_server_report("a"), now);
    machine.finish_input(now);
    let up = |machine: &Machine| machine.founding().server.as_ref().unwrap().up;
    assert_eq!(up(&machine), Some(true));

    // While it is up, server "b" on the same host is told to wait, and "a" itself is not.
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

    // A report from "b" does not displace "a", and the status keeps its index while nothing happens.
    machine.server_attests(empty_server_report("b"), now);
    machine.finish_input(now);
    let index = machine.founding().index;
    machine.finish_input(now);
    assert_eq!(machine.founding().index, index);

    // Once "a" stops responding, it no longer blocks "b".
    machine.server_is_silent(now);
    machine.finish_input(now);
    let server = machine.founding().server.clone().unwrap();
    assert_eq!(server.report, empty_server_report("a"));
    assert_eq!(server.up, Some(false));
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

    // Other tags and endpoints do not set a zone.
    let rack: Tags = [("rack".parse().unwrap(), "7".to_owned())].into();
    let endpoints: Endpoints = [("raft".parse().unwrap(), "10.0.0.1:5001".to_owned())].into();
    machine.announce([].into(), rack.clone(), now).unwrap();
    machine.announce(endpoints.clone(), rack, now).unwrap();
    assert_eq!(zone(&machine), None);
    assert_eq!(machine.gossip.own_metadata().endpoints, endpoints);

    // The first zone that a provider reports becomes the tag, which later reports do not change.
    for poll in 0..2 {
        machine.note_zone("west", now);
        assert_eq!(zone(&machine).as_deref(), Some("west"), "poll {poll}");
    }

    machine.note_zone("east", now);
    assert_eq!(zone(&machine).as_deref(), Some("west"));
    assert_eq!(machine.gossip.own_metadata().tags.len(), 2, "rack and zone");
}

#[test]
fn reserved_tags_survive_a_reload_and_displace_a_large_tag_only_while_they_are_set() {
    use crate::{gossip::MAX_METADATA, membership::ReservedTag};
    let now = now();
    let value = "v".repeat(300);
    let mut machine = machine(now);
    for tag in ReservedTag::ALL {
        machine.set_tag(*tag, Some(&value), now);
    }

    // A reload accepts a user's tag that fits by itself, even if it does not fit beside the reserved tags.
    let large = |size| Tags::from([("large".parse().unwrap(), "v".repeat(size))]);
    machine
        .announce([].into(), large(MAX_METADATA - 200), now)
        .unwrap();
    assert!(
        machine
            .announce([].into(), large(MAX_METADATA), now)
            .is_err()
    );

    // The reserved tags are all still announced, which leaves no room for the large tag.
    for tag in ReservedTag::ALL {
        let announced = tag.of(&machine.gossip.own_metadata().tags);
        assert_eq!(announced, Some(value.as_str()), "{}", tag.name());
    }

    // Clearing the reserved tags makes room for the user's tag.
    for tag in ReservedTag::ALL {
        machine.set_tag(*tag, None, now);
    }
    assert_eq!(
        machine.gossip.own_metadata().tags,
        large(MAX_METADATA - 200)
    );
}

/// Returns a machine whose local server has cluster data and sends heartbeats.
fn machine_with_running_server(now: Instant) -> Machine {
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
    assert!(machine.is_durable());
    assert!(machine.founding().cluster.is_some());
    machine
}

/// `has_aged` is true when the status needs a refresh although the membership has not changed.
#[test]
fn missed_heartbeats_are_detected_without_input() {
    let now = now();
    let mut machine = machine_with_running_server(now);
    assert!(!machine.has_aged(now));

    // The server's last heartbeat expires after 30 seconds, and the next refresh reports the server as down.
    let later = now + 31 * SECOND;
    assert!(machine.has_aged(later));

    // The jump in time may look like a pause to gossip. Record that beforehand, so that only the expired heartbeat can
    // cause the refresh.
    machine.quorum.stale = machine.gossip.is_stale(later);
    machine.finish_input(later);
    assert_eq!(machine.founding().server.as_ref().unwrap().up, Some(false));

    // Apart from heartbeats, a view that is stale after a pause always needs a refresh.
    machine.quorum.stale = true;
    assert!(machine.has_aged(later));
}

/// A server whose progress counter (`starts`) goes back is told to wait. Its reports may then come from a waiting
/// launcher, so only an answer to the driver's poll shows that it runs.
#[test]
fn held_back_server_is_down_unless_it_answers_its_driver() {
    let now = now();
    let mut machine = machine_with_running_server(now);
    let running = machine.founding().server.clone().unwrap().report;

    for (case, starts, has_answered, is_up) in [
        ("running", 9, false, true),
        ("rolled back", 4, false, false),
        ("answers a poll", 4, true, true),
        ("stops answering", 4, false, false),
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
            "{case}: {:?}",
            reasons(&machine)
        );
    }
}

#[test]
fn metadata_and_status_report_reflect_cluster_and_server_state() {
    let now = now();

    // The server has reported that it holds data of the cluster with the id `[7; 16]`.
    let machine = machine_with_running_server(now);

    let summary = machine.gossip.own_metadata().founding;
    let servers_cluster_id = [7; 16];
    assert_eq!(summary.cluster_id, Some(servers_cluster_id.into()));
    assert_eq!(summary.attestation, Attestation::HoldsData);

    // `account` is the status report for other agents. It shows a server that has data as `Begun`.
    assert_eq!(machine.account(now).server, ReportedServerState::Begun);
}

#[test]
fn empty_server_is_reported_as_waiting_only_after_its_launcher_asks() {
    let now = now();
    let mut machine = machine(now);
    assert_eq!(machine.account(now).server, ReportedServerState::Unknown);

    machine.server_attests(empty_server_report("a"), now);
    assert_eq!(
        machine.account(now).server,
        ReportedServerState::Unknown,
        "no launcher is waiting"
    );

    // A one-off report comes from a launcher.
    machine.server_attests(
        ServerReport {
            once: true,
            ..empty_server_report("a")
        },
        now,
    );
    assert_eq!(machine.account(now).server, ReportedServerState::Waiting);
}

#[test]
fn direct_contact_lasts_three_probe_rounds_and_at_least_five_seconds() {
    let probe_period = SECOND;

    // A round probes each member once.
    for (members, expected) in [(3, 9 * SECOND), (10, 30 * SECOND), (1, 5 * SECOND)] {
        let window = peer_view::direct_contact_window(probe_period, members);
        assert_eq!(window, expected, "{members} members");
    }
}

#[test]
fn cached_last_contact_follows_gossip() {
    const PEER: u8 = 1;
    let now = now();
    let mut machine = machine(now);
    let member = Member {
        last_heard: Some(now),
        ..member(PEER, MemberStatus::Alive, HAS_VOTED, now)
    };
    machine.membership.members.insert(id(PEER), member);

    machine.refresh_contact();

    // Gossip has never heard from this peer, and its record replaces the cached time.
    assert_eq!(machine.membership().members[&id(PEER)].last_heard, None);
}

#[test]
fn bootstrap_certificate_is_published_and_reused() {
    let mut now = now();
    // The only founder bootstraps by itself as time passes.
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

    // The rebuilt status shares the certificate instead of copying it.
    assert!(Arc::ptr_eq(
        &shown,
        machine.founding().certificate.as_ref().unwrap()
    ));
}

#[test]
fn reachability_is_reported_only_for_active_members() {
    let now = now();
    let alive = member(1, MemberStatus::Alive, HAS_VOTED, now);
    let failed = member(1, MemberStatus::Failed, HAS_VOTED, now);

    assert_eq!(way_to(&alive).map(|way| way.to), Some(alive.id));
    assert_eq!(way_to(&failed).map(|way| way.to), None);
}

/// Without a gossip encryption key, an untrusted peer could otherwise request membership changes.
#[test]
fn answers_surveys_and_accepts_change_requests_only_from_voters() {
    const VOTER: u8 = 1;
    const NON_VOTER: u8 = 2;
    let now = now();
    let mut responder = machine_with_running_server(now);
    let mut requester = machine(now);
    for (number, status) in [
        (VOTER, MemberStatus::Alive),
        (NON_VOTER, MemberStatus::Failed),
    ] {
        responder
            .membership
            .members
            .insert(id(number), member(number, status, HAS_VOTED, now));
    }

    // The responder learns that `VOTER` is the cluster's only voter.
    let voters = vec![VoterRef::Id(id(VOTER)).into()];
    let report = EstablishedReport {
        cluster_id: [7; 16].into(),
        config_index: Some(1),
        voters,
        highest_number: None,
        adopt: false,
    };
    responder.bootstrap.established(&report, now).unwrap();
    save(&mut responder, now);

    // Hands `machine` an RPC message as if `from` had sent it, so that one requester can play both peers.
    let deliver = |machine: &mut Machine, from, bytes: &[u8]| {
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

    // The responder, which is `THIS_NODE`, is asked for its view of all three nodes.
    requester.rpc.survey(
        [id(THIS_NODE)].into(),
        &[id(THIS_NODE), id(VOTER), id(NON_VOTER)].into(),
        now,
    );
    let (_, request) = requester.rpc.poll_talk().unwrap();
    deliver(&mut responder, id(VOTER), &request);
    let (_, response) = responder.rpc.poll_talk().unwrap();
    deliver(&mut requester, id(THIS_NODE), &response);
    let Some(membership_rpc::Event::Surveyed(_, reports)) = requester.rpc.poll_event() else {
        panic!("the survey did not finish")
    };

    // It reports the failed member as away, and a network path to the live one.
    let account = &reports[&id(THIS_NODE)];
    assert!(!account.has_away(id(THIS_NODE)));
    assert!(!account.has_away(id(VOTER)));
    assert!(account.has_away(id(NON_VOTER)));
    assert_eq!(
        account.ways.iter().map(|way| way.to).collect::<Vec<_>>(),
        [id(VOTER)]
    );

    // Both peers ask it to remove a server. Only an accepted request becomes an event for it to act on.
    for (from, is_accepted) in [(VOTER, true), (NON_VOTER, false)] {
        requester.rpc.wish(
            id(THIS_NODE),
            membership_rpc::ChangeOperation::Remove,
            "c".to_owned(),
            None,
        );
        let (_, request) = requester.rpc.poll_talk().unwrap();
        deliver(&mut responder, id(from), &request);
        assert_eq!(
            responder.rpc.poll_event().is_some(),
            is_accepted,
            "from {from}"
        );
    }
}

#[test]
fn member_is_reaped_only_if_no_vote_depends_on_it() {
    const PEER: u8 = 2;
    let now = now();
    let failed = |votes| member(PEER, MemberStatus::Failed, votes, now);

    // Before a cluster is known, the bootstrap may depend on any member that takes part.
    assert!(may_reap(&failed(NEVER_VOTES), None));
    assert!(!may_reap(&failed(MAY_VOTE), None));
    assert!(!may_reap(&failed(NO_LONGER_VOTES), None));

    // In an established cluster, a non-voter is reaped once it has failed.
    let running = Cluster {
        established: true,
        ..machine_with_running_server(now)
            .founding()
            .cluster
            .clone()
            .unwrap()
    };
    assert!(may_reap(&failed(HAS_VOTED), Some(&running)));
    assert!(!may_reap(
        &member(PEER, MemberStatus::Suspect, NEVER_VOTES, now),
        Some(&running)
    ));

    // It is kept if the cluster is not established yet, or lists it as a voter.
    let voter = bootstrap::Voter {
        id: Some(id(PEER)),
        ordinal: None,
        name: None,
        endpoints: Endpoints::new(),
    };
    let starting = Cluster {
        established: false,
        ..running.clone()
    };
    let with_voter = Cluster {
        voters: vec![voter],
        ..running
    };
    assert!(!may_reap(&failed(NEVER_VOTES), Some(&starting)));
    assert!(!may_reap(&failed(NEVER_VOTES), Some(&with_voter)));
}
