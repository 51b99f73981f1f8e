//! Tests of the combined gossip and bootstrap machine: what bootstrap learns about peers, and what API readers see.

mod cluster;
mod seats;
mod transcript;
mod trust;
mod voter_hosts;

use std::time::Duration;

use rand::RngExt as _;

use super::{change_urgency::Urgency, *};
use crate::{
    bootstrap::{
        Attestation, BallotTiming, BootstrapPolicy, BootstrapRecord, Config, Contact, Decision,
        DirectiveScope, EstablishedReport, FounderExpectation, SeedListing, ServerJoinMethod,
        ServerReport, VoterRef,
    },
    gossip::{Record, Settings, Timing},
    membership::{BootstrapSummary, Member, MemberStatus, Metadata},
    membership_rpc::{self, ReportedServerState},
    node::{Endpoints, Epoch, Role, Tags},
    signing::fixture::key,
    string_enum::StringEnum as _,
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
        bootstrap: BootstrapSummary::default(),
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
    let Metadata {
        name,
        role,
        endpoints,
        ..
    } = metadata("n0");
    let config = Config {
        cluster_name: "test".parse().unwrap(),
        role,
        name,
        addr: addr(0),
        endpoints,
        zone: None,
        terms: Some(FounderExpectation::Count(expect.try_into().unwrap())),
        admission: BootstrapPolicy::Found,
        entry: ServerJoinMethod::Free,
        directive_scope: DirectiveScope::Here,
        timing: BallotTiming::LAN,
    };
    let record = NodeRecord {
        epoch: Epoch(1),
        bootstrap: BootstrapRecord::empty(key(0)),
    };
    Machine::new(gossip(now), config, record, StdRng::seed_from_u64(1), now)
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
            bootstrap: summary,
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
    wait_reasons(&machine.bootstrap_status().decision)
}

/// Returns what bootstrap learns about `members` from a node that has had no direct contact with any of them.
fn peer_view_of(members: &[&Member], now: Instant) -> bootstrap::PeerView {
    let mut machine = machine(now);
    for member in members {
        machine.set_member(member.id, Some(Member::clone(member)), now);
    }
    machine.bootstrap.peers().view().clone()
}

/// Bootstrap must count every peer that may vote or may have voted, even one that is down.
#[test]
fn every_possible_voter_is_counted() {
    use MemberStatus::{Alive, Failed, Left, Suspect};
    let now = now();
    let this_node = member(THIS_NODE, Alive, HAS_VOTED, now);
    let may_vote = member(1, Alive, MAY_VOTE, now);
    let never_votes = member(2, Suspect, NEVER_VOTES, now);
    let left_after_voting = member(3, Left, NO_LONGER_VOTES, now);
    let left_before_voting = member(4, Left, MAY_VOTE, now);
    let mut observer = member(5, Alive, NEVER_VOTES, now);
    observer.metadata = Arc::new(Metadata {
        role: Role::Observer,
        ..metadata("n5")
    });
    let mut unknown_role = member(6, Failed, MAY_VOTE, now);
    unknown_role.metadata = Arc::new(Metadata::placeholder(unknown_role.id));
    let members = [
        &this_node,
        &may_vote,
        &never_votes,
        &left_after_voting,
        &left_before_voting,
        &observer,
        &unknown_role,
    ];

    let view = peer_view_of(&members, now);

    let counted: Vec<_> = view.counted.ids.keys().copied().collect();
    assert_eq!(
        counted,
        [may_vote.id, left_after_voting.id, unknown_role.id]
    );
    assert_eq!(view.nodes.len(), members.len() - 1, "all but this node");
}

#[test]
fn failed_voter_is_not_counted_once_a_live_or_later_node_has_its_address() {
    use MemberStatus::{Alive, Failed};
    let now = now();
    let failed = Member {
        epoch: Epoch(1),
        ..member(1, Failed, HAS_VOTED, now)
    };

    for (case, status, epoch, is_still_counted) in [
        ("the other node is alive", Alive, Epoch(1), false),
        ("the other node started later", Failed, Epoch(2), false),
        ("neither is known to be later", Failed, Epoch(1), true),
    ] {
        let other = Member {
            addr: failed.addr,
            epoch,
            ..member(2, status, HAS_VOTED, now)
        };

        let view = peer_view_of(&[&failed, &other], now);

        let counted = &view.counted.ids;
        assert_eq!(counted.contains_key(&failed.id), is_still_counted, "{case}");
        assert!(counted.contains_key(&other.id), "{case}");
        assert_eq!(view.nodes.len(), 2, "both stay in the view: {case}");
    }
}

/// `Reported` means that other nodes say that the peer is up. `Remembered` means that it is known only from the past.
#[test]
fn contact_with_a_peer_that_was_never_heard_directly_follows_its_status() {
    let now = now();

    for (status, expected) in [
        (MemberStatus::Alive, Contact::Reported),
        (MemberStatus::Suspect, Contact::Reported),
        (MemberStatus::Left, Contact::Remembered),
        (MemberStatus::Failed, Contact::Remembered),
    ] {
        let peer = member(1, status, HAS_VOTED, now);
        assert_eq!(peer.last_heard, None);

        let view = peer_view_of(&[&peer], now);

        assert_eq!(view.nodes[&peer.id].contact, expected, "{status:?}");
    }
}

/// No seed has answered this node, which uses IPv4. Bootstrap counts such a seed as silent, unless its address
/// belongs to this node, to a member, or to a node that an operator has removed with `forget`.
#[test]
fn seed_of_no_known_member_counts_as_unresponsive() {
    const MEMBER: u8 = 1;
    const FORGOTTEN: u8 = 2;
    const UNKNOWN: u8 = 3;
    const IPV4_ONLY: bool = false;
    const BOTH_FAMILIES: bool = true;
    let now = now();
    let mut machine = machine(now);
    assert_eq!(machine.me().addr(), addr(THIS_NODE));
    add_member(&mut machine, MEMBER, MemberStatus::Alive, now);
    machine.forgotten = [(
        id(FORGOTTEN),
        LastNodeGeneration {
            epoch: Epoch(1),
            rejoins: 0,
            addr: addr(FORGOTTEN),
        },
    )]
    .into();
    let unknown_ipv6: SocketAddr = "[fd00::4]:7946".parse().unwrap();
    let listed = [
        addr(THIS_NODE),
        addr(MEMBER),
        addr(FORGOTTEN),
        addr(UNKNOWN),
        unknown_ipv6,
    ];
    machine.set_seeds(listed, now);

    let mut silent_seeds = |both_families| {
        machine.seeds.wait.both_families = both_families;
        machine.update_peer_view(now);
        let peer_view = machine.bootstrap.peers().view().clone();
        assert_eq!(
            peer_view.seeds,
            listed.len() - 1,
            "this node's own address is not counted"
        );
        peer_view.counted.silent.into_iter().collect::<Vec<_>>()
    };

    assert_eq!(silent_seeds(IPV4_ONLY), [addr(UNKNOWN)]);
    assert_eq!(silent_seeds(BOTH_FAMILIES), [addr(UNKNOWN), unknown_ipv6]);
}

#[test]
fn seed_keeps_the_time_at_which_it_was_first_listed() {
    let first_poll = now();
    let second_poll = first_poll + SECOND;
    let old = addr(3);
    let new = addr(5);
    let delisted = addr(1);
    let mut machine = machine(first_poll);
    machine.set_seeds([delisted, old], first_poll);

    machine.set_seeds([old, new], second_poll);

    let after = machine.seeds.discovery.seeds();
    let listed_since: Vec<_> = after
        .iter()
        .map(|(seed, SeedListing { since, .. })| (*seed, *since))
        .collect();
    assert_eq!(listed_since, [(old, first_poll), (new, second_poll)]);
}

#[test]
fn peer_view_goes_stale_when_seeds_change_and_follows_a_failure_at_once() {
    const PEER: u8 = 1;
    const NEW_SEED: u8 = 3;
    let now = now();
    let mut machine = machine(now);
    add_member(&mut machine, PEER, MemberStatus::Alive, now);
    let is_view_stale = |machine: &Machine| machine.peer_view_builder().have_seeds_changed(now);

    // Bootstrap gets its view of the seeds only this once.
    machine.update_peer_view(now);
    assert!(!is_view_stale(&machine));

    machine.set_seeds([addr(NEW_SEED)], now);
    assert!(is_view_stale(&machine), "a seed was added");

    machine.set_seeds(Vec::<Seed>::new(), now);
    assert!(!is_view_stale(&machine), "the seeds are as before");

    add_member(&mut machine, PEER, MemberStatus::Failed, now);
    let peer = &machine.bootstrap.peers().view().nodes[&id(PEER)];
    assert_eq!(peer.contact, Contact::Remembered);
}

/// A provider without a result may yet list the hosts of an existing cluster, so bootstrap waits with the reason
/// `unheard_seeds`.
#[test]
fn bootstrap_waits_for_pending_provider() {
    let now = now();
    let expected_servers = 3;
    let mut machine = machine_expecting(expected_servers, now);

    machine.note_unheard_providers(true);
    machine.finish_input(now);
    assert!(reasons(&machine).contains(&"unheard_seeds"));

    machine.note_unheard_providers(false);
    machine.finish_input(now);
    assert!(!reasons(&machine).contains(&"unheard_seeds"));
}

/// Bootstrap gives the reason `unheard_seeds` while it waits for a seed to answer.
#[test]
fn unanswered_ipv6_seed_delays_an_ipv4_node_only_if_it_awaits_both_families() {
    let now = now();
    let expected_servers = 3;
    let mut machine = machine_expecting(expected_servers, now);
    let ipv6_seed: SocketAddr = "[fd00::4]:7946".parse().unwrap();

    machine.set_seeds([ipv6_seed], now);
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
fn bootstrap_waits_until_a_poll_succeeds() {
    let now = now();
    let expected_servers = 3;
    let mut machine = machine_expecting(expected_servers, now);

    // A provider has no result because its first poll is running. Bootstrap waits, with the reason `unheard_seeds`.
    let mut provider =
        ProviderSeeds::new("test", String::new(), discovery::ProviderTraits::default());
    machine.set_providers(&[provider.clone().into()], now);
    machine.finish_input(now);
    assert!(reasons(&machine).contains(&"unheard_seeds"));

    // The poll ends without a result, so the provider has failed.
    provider.handle_poll(discovery::PollResult::Failed, now);
    machine.set_providers(&[provider.clone().into()], now);
    machine.finish_input(now);
    assert!(reasons(&machine).contains(&"unheard_seeds"));

    let empty = discovery::PollResult::Complete(discovery::Listing::default());
    provider.handle_poll(empty, now);
    machine.set_providers(&[provider.into()], now);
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

    // A new epoch has to be written to disk, and gossip waits for that.
    machine.epoch_state.begin(Epoch(2));
    assert!(machine.awaits_save(), "the new epoch is not on disk");
    let save = machine.poll_save().unwrap();
    assert_eq!(save.record().epoch, Epoch(2));

    machine.save_failed("disk full".to_owned(), now);
    assert!(machine.fault().is_some());
    let published_status = machine.bootstrap_status();
    assert!(published_status.fault.is_some());
    assert!(
        !machine.awaits_save(),
        "a failed write must not block gossip"
    );

    // The same write is retried, and succeeds.
    machine.saved(save, now);
    assert!(machine.fault().is_none());
    assert!(!machine.awaits_save());
}

/// Returns a machine whose local server has repeated `report`, and so counts as up.
fn machine_with_heartbeats_from(report: &ServerReport, now: Instant) -> Machine {
    let mut machine = machine(now);
    machine.server_attests(report.clone(), now);
    machine.server_attests(report.clone(), now);
    machine.finish_input(now);
    assert_eq!(
        machine.bootstrap_status().server.as_ref().unwrap().up,
        Some(true)
    );
    machine
}

fn wait_reasons(decision: &Decision) -> Vec<&'static str> {
    decision
        .reasons()
        .iter()
        .map(bootstrap::Reason::code)
        .collect()
}

#[test]
fn second_server_on_a_host_waits_until_the_first_stops_responding() {
    let now = now();
    let first = empty_server_report("a");
    let second = empty_server_report("b");
    let mut machine = machine_with_heartbeats_from(&first, now);

    let on_asking = machine.server_asks(Some(&second.server_id), now);
    let on_starting = machine.server_begins(second.clone(), now);
    assert_eq!(wait_reasons(&on_asking), ["another_server"]);
    assert_eq!(wait_reasons(&on_starting), ["another_server"]);

    // The first server stops responding.
    machine.server_is_silent(now);
    machine.finish_input(now);

    let on_asking_again = machine.server_asks(Some(&second.server_id), now);
    assert_ne!(wait_reasons(&on_asking_again), ["another_server"]);
}

#[test]
fn running_server_is_not_mistaken_for_a_second_server_on_its_host() {
    let now = now();
    let running = empty_server_report("a");
    let mut machine = machine_with_heartbeats_from(&running, now);

    let decision = machine.server_asks(Some(&running.server_id), now);

    assert_ne!(wait_reasons(&decision), ["another_server"]);
    let status = machine.bootstrap_status();
    assert_eq!(
        status.decision_for(Some(&running.server_id)),
        status.decision,
        "it gets the host's general decision"
    );
}

#[test]
fn report_of_a_second_server_does_not_displace_the_running_one() {
    let now = now();
    let running = empty_server_report("a");
    let mut machine = machine_with_heartbeats_from(&running, now);

    machine.server_attests(empty_server_report("b"), now);
    machine.finish_input(now);

    assert_eq!(
        machine.bootstrap_status().server.as_ref().unwrap().report,
        running
    );
}

#[test]
fn unresponsive_server_is_shown_as_down_under_a_new_status_index() {
    let now = now();
    let report = empty_server_report("a");
    let mut machine = machine_with_heartbeats_from(&report, now);
    let index = machine.bootstrap_status().index;

    machine.finish_input(now);
    assert_eq!(
        machine.bootstrap_status().index,
        index,
        "nothing has changed"
    );

    machine.server_is_silent(now);
    machine.finish_input(now);

    let server = machine.bootstrap_status().server.clone().unwrap();
    assert_eq!(server.report, report);
    assert_eq!(server.up, Some(false));
    assert_eq!(machine.bootstrap_status().index, index + 1);
}

#[test]
fn provider_zone_is_used_unless_zone_tag_is_set() {
    let now = now();
    let mut machine = machine(now);
    let zone = |machine: &Machine| zone_of(&machine.gossip.own_metadata().tags);
    assert_eq!(zone(&machine), None);

    machine.note_zone("from-provider", now);
    assert_eq!(zone(&machine).as_deref(), Some("from-provider"));

    let configured: Tags = [("zone".parse().unwrap(), "configured".to_owned())].into();
    machine.announce(Endpoints::new(), configured, now).unwrap();
    assert_eq!(zone(&machine).as_deref(), Some("configured"));

    machine.note_zone("from-provider", now);
    assert_eq!(zone(&machine).as_deref(), Some("configured"));
}

#[test]
fn new_endpoints_are_announced_although_the_tags_are_unchanged() {
    let now = now();
    let mut machine = machine(now);
    let rack: Tags = [("rack".parse().unwrap(), "7".to_owned())].into();
    let endpoints: Endpoints = [("raft".parse().unwrap(), "10.0.0.1:5001".to_owned())].into();
    machine
        .announce(Endpoints::new(), rack.clone(), now)
        .unwrap();

    machine
        .announce(endpoints.clone(), rack.clone(), now)
        .unwrap();

    assert_eq!(machine.gossip.own_metadata().endpoints, endpoints);
    assert_eq!(machine.gossip.own_metadata().tags, rack);
}

#[test]
fn first_zone_from_a_provider_is_added_to_the_tags_and_never_changes() {
    let now = now();
    let mut machine = machine(now);
    let zone = |machine: &Machine| zone_of(&machine.gossip.own_metadata().tags);
    let rack: Tags = [("rack".parse().unwrap(), "7".to_owned())].into();
    machine.announce(Endpoints::new(), rack, now).unwrap();
    assert_eq!(zone(&machine), None);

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

    // A reload calls `announce`, which accepts a user's tag if it would fit without the reserved tags.
    let large = |size| Tags::from([("large".parse().unwrap(), "v".repeat(size))]);
    let fits_alone = large(MAX_METADATA - 200);
    let never_fits = large(MAX_METADATA);
    machine
        .announce(Endpoints::new(), fits_alone.clone(), now)
        .unwrap();
    assert!(machine.announce(Endpoints::new(), never_fits, now).is_err());

    let tags = &machine.gossip.own_metadata().tags;
    assert!(!tags.keys().any(|name| name.as_str() == "large"));
    for tag in ReservedTag::ALL {
        let announced = tag.of(tags);
        assert_eq!(announced, Some(value.as_str()), "{}", tag.name());
    }

    // Clearing the reserved tags makes room for the user's tag.
    for tag in ReservedTag::ALL {
        machine.set_tag(*tag, None, now);
    }
    assert_eq!(machine.gossip.own_metadata().tags, fits_alone);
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
    assert!(machine.bootstrap_status().cluster.is_some());
    machine
}

/// `has_aged` is true when the status needs a refresh although the membership has not changed.
#[test]
fn server_is_shown_as_down_once_its_last_heartbeat_expires() {
    let now = now();
    let mut machine = machine_with_running_server(now);
    let is_shown_up = |machine: &Machine| machine.bootstrap_status().server.as_ref().unwrap().up;
    assert_eq!(is_shown_up(&machine), Some(true));
    assert!(!machine.has_aged(now));

    let heartbeat_timeout = 30 * SECOND;
    let later = now + heartbeat_timeout + SECOND;
    assert!(machine.has_aged(later));

    // The jump in time may look like a pause to gossip. Record that beforehand, so that only the expired heartbeat can
    // cause the refresh.
    machine.quorum.stale = machine.gossip.is_stale(later);
    machine.finish_input(later);
    assert_eq!(is_shown_up(&machine), Some(false));
}

#[test]
fn view_that_is_stale_after_a_pause_always_needs_a_refresh() {
    let now = now();
    let mut machine = machine_with_running_server(now);
    let needs_refresh = |machine: &Machine| machine.has_aged(now);
    assert!(!needs_refresh(&machine));

    machine.quorum.stale = true;

    assert!(needs_refresh(&machine));
}

/// A server whose progress counter (`starts`) goes back may not start. Its reports may then come from its waiting
/// launcher, so only an answer to the agent's poll shows that it runs.
#[test]
fn rolled_back_server_is_down_unless_it_answers_polls() {
    const ANSWERS: bool = true;
    const NO_ANSWER: bool = false;
    const UP: Option<bool> = Some(true);
    const DOWN: Option<bool> = Some(false);
    let start = now();
    let mut machine = machine_with_running_server(start);
    let running = machine.bootstrap_status().server.clone().unwrap().report;
    // A new counter is recorded only two seconds after the first report.
    let now = start + 3 * SECOND;
    let original = 9;
    let rolled_back = 4;

    for (step, counter, poll_result, expected) in [
        ("running", original, NO_ANSWER, UP),
        ("rolled back", rolled_back, NO_ANSWER, DOWN),
        ("answers a poll", rolled_back, ANSWERS, UP),
        ("stops answering", rolled_back, NO_ANSWER, DOWN),
    ] {
        let report = ServerReport {
            starts: Some(counter),
            ..running.clone()
        };

        // The agent receives the report, polls the server, and writes its state to disk.
        machine.server_attests(report, now);
        machine.server_was_polled(poll_result);
        save(&mut machine, now);
        machine.finish_input(now);

        let announced_to_peers = machine.gossip.own_metadata().bootstrap.server_up;
        assert_eq!(
            announced_to_peers,
            expected,
            "{step}: {:?}",
            reasons(&machine)
        );
    }
}

#[test]
fn agent_tells_its_peers_that_its_server_has_cluster_data() {
    let now = now();

    let mut machine = machine(now);
    let cluster_id = Some([7; 16].into());
    let report = ServerReport {
        has_state: true,
        cluster_id,
        ..empty_server_report("a")
    };

    // A repeated report shows that the server is running.
    machine.server_attests(report.clone(), now);
    machine.server_attests(report, now);
    save(&mut machine, now);

    let gossiped = machine.gossip.own_metadata().bootstrap;
    assert_eq!(gossiped.cluster_id, cluster_id);
    assert_eq!(gossiped.attestation, Attestation::HoldsData);

    let status_report = machine.account(now);
    assert_eq!(
        status_report.server,
        ReportedServerState::Begun,
        "a server that has data has begun"
    );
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
fn refresh_clears_cached_last_contact_of_a_peer_that_gossip_never_heard() {
    const PEER: u8 = 1;
    let now = now();
    let mut machine = machine(now);

    // The peer is added only to the cached member list. No packet from it has arrived.
    let member = Member {
        last_heard: Some(now),
        ..member(PEER, MemberStatus::Alive, HAS_VOTED, now)
    };
    machine.membership.members.insert(id(PEER), member);

    machine.refresh_contact();

    assert_eq!(machine.membership().members[&id(PEER)].last_heard, None);
}

#[test]
fn rebuilt_status_shares_the_bootstrap_certificate_instead_of_copying_it() {
    let mut now = now();
    // The only founder bootstraps by itself as time passes.
    let mut machine = machine_expecting(1, now);
    while machine.bootstrap_status().certificate.is_none() {
        now += SECOND / 10;
        machine.handle_timeout(now);
        machine.finish_input(now);
        save(&mut machine, now);
    }
    let before = machine.bootstrap_status().certificate.clone().unwrap();

    // Force the status to be rebuilt.
    machine.refresh_tracker.mark_outdated();
    machine.finish_input(now);

    let after = machine.bootstrap_status().certificate.clone().unwrap();
    assert!(Arc::ptr_eq(&before, &after));
}

#[test]
fn reachability_is_reported_only_for_active_members() {
    let now = now();
    let alive = member(1, MemberStatus::Alive, HAS_VOTED, now);
    let failed = member(1, MemberStatus::Failed, HAS_VOTED, now);

    let path_to_alive = way_to(&alive);
    let path_to_failed = way_to(&failed);

    assert_eq!(path_to_alive.unwrap().to, alive.id);
    assert!(path_to_failed.is_none());
}

fn add_member(machine: &mut Machine, number: u8, status: MemberStatus, now: Instant) {
    let peer = member(number, status, HAS_VOTED, now);
    machine.set_member(peer.id, Some(peer), now);
}

fn establish_cluster_with_only_voter(machine: &mut Machine, voter: u8, now: Instant) {
    let voters = vec![VoterRef::Id(id(voter)).into()];
    let report = EstablishedReport {
        cluster_id: [7; 16].into(),
        config_index: Some(1),
        voters,
        highest_number: None,
        adopt: false,
    };
    machine.established(&report, now).unwrap();
    save(machine, now);
}

fn receive_rpc_from(machine: &mut Machine, from: NodeId, bytes: &[u8], now: Instant) {
    let Machine {
        rpc,
        gossip,
        membership,
        bootstrap,
        start,
        server,
        ..
    } = machine;
    let state = rpc_dispatch::AgentState {
        is_sender_trusted: true,
        gossip,
        membership,
        cluster: bootstrap.cluster(),
        own_status: rpc_dispatch::own_status_report(bootstrap, &start.decision, server, now),
    };
    assert_eq!(
        rpc_dispatch::handle_rpc_message(rpc, state, from, bytes, now),
        RpcDispatch::Here
    );
}

#[test]
fn survey_response_lists_failed_members_and_paths_to_live_ones() {
    const LIVE: u8 = 1;
    const FAILED: u8 = 2;
    let now = now();
    let mut this_node = machine_with_running_server(now);
    add_member(&mut this_node, LIVE, MemberStatus::Alive, now);
    add_member(&mut this_node, FAILED, MemberStatus::Failed, now);

    // The live peer asks this node for its view of all three nodes.
    let mut peer = machine(now);
    let subjects = [id(THIS_NODE), id(LIVE), id(FAILED)].into();
    peer.rpc.survey([id(THIS_NODE)].into(), &subjects, now);
    let (_, request) = peer.rpc.poll_talk().unwrap();
    receive_rpc_from(&mut this_node, id(LIVE), &request, now);
    let (_, response) = this_node.rpc.poll_talk().unwrap();
    receive_rpc_from(&mut peer, id(THIS_NODE), &response, now);

    let Some(membership_rpc::Event::Surveyed(_, reports)) = peer.rpc.poll_event() else {
        panic!("the survey did not finish")
    };
    let report = &reports[&id(THIS_NODE)];
    let is_reported_down = |number| report.has_away(id(number));
    assert!(!is_reported_down(THIS_NODE));
    assert!(!is_reported_down(LIVE));
    assert!(is_reported_down(FAILED));

    let reachable: Vec<_> = report.ways.iter().map(|path| path.to).collect();
    assert_eq!(reachable, [id(LIVE)]);
}

/// Without a gossip encryption key, an untrusted peer could otherwise request membership changes.
#[test]
fn accepts_change_requests_only_from_voters() {
    use membership_rpc::ChangeOperation::Remove;
    const VOTER: u8 = 1;
    const NON_VOTER: u8 = 2;
    const FAILED_NON_VOTER: u8 = 3;
    let now = now();
    let mut this_node = machine_with_running_server(now);
    add_member(&mut this_node, VOTER, MemberStatus::Alive, now);
    add_member(&mut this_node, NON_VOTER, MemberStatus::Alive, now);
    add_member(&mut this_node, FAILED_NON_VOTER, MemberStatus::Failed, now);
    establish_cluster_with_only_voter(&mut this_node, VOTER, now);

    // This machine only encodes the requests, which are then delivered in the name of each peer.
    let mut requester = machine(now);
    let server_to_remove = "c";
    let no_ticket = None;

    for (from, expected) in [(VOTER, true), (NON_VOTER, false), (FAILED_NON_VOTER, false)] {
        requester.rpc.wish(
            id(THIS_NODE),
            Remove,
            server_to_remove.to_owned(),
            no_ticket,
        );
        let (_, removal_request) = requester.rpc.poll_talk().unwrap();

        receive_rpc_from(&mut this_node, id(from), &removal_request, now);

        let is_accepted = this_node.rpc.poll_event().is_some();
        assert_eq!(is_accepted, expected, "from {from}");
    }
}

/// To reap a member is to remove it from the member list. The bootstrap may depend on any member that takes part.
#[test]
fn member_is_reaped_before_bootstrap_only_if_it_is_down_and_never_votes() {
    const PEER: u8 = 2;
    let now = now();
    let failed = |votes| member(PEER, MemberStatus::Failed, votes, now);

    let no_cluster = None;

    for &status in MemberStatus::ALL {
        let is_down = matches!(status, MemberStatus::Failed | MemberStatus::Left);
        let bystander = member(PEER, status, NEVER_VOTES, now);
        assert_eq!(may_reap(&bystander, no_cluster), is_down, "{status:?}");
    }

    assert!(!may_reap(&failed(MAY_VOTE), no_cluster));
    assert!(
        !may_reap(&failed(NO_LONGER_VOTES), no_cluster),
        "its earlier vote still counts"
    );
}

/// To reap a member is to remove it from the member list. Once a cluster is known, its voter list decides, whatever
/// the member's part in the bootstrap was.
#[test]
fn known_cluster_reaps_only_failed_or_left_non_voters_once_established() {
    const PEER: u8 = 2;
    let now = now();
    let voter = bootstrap::Voter {
        id: Some(id(PEER)),
        ordinal: None,
        name: None,
        endpoints: Endpoints::new(),
    };

    for (established, voters, reaps_if_down) in [
        (true, vec![], true),
        (true, vec![voter.clone()], false),
        (false, vec![], false),
        (false, vec![voter], false),
    ] {
        let cluster = Cluster {
            id: [7; 16].into(),
            initial_config: None,
            voters,
            config_index: 1,
            established,
        };

        for &status in MemberStatus::ALL {
            let is_down = matches!(status, MemberStatus::Failed | MemberStatus::Left);
            for votes in [NEVER_VOTES, MAY_VOTE, HAS_VOTED, NO_LONGER_VOTES] {
                let peer = member(PEER, status, votes, now);

                let is_reaped = may_reap(&peer, Some(&cluster));

                assert_eq!(is_reaped, is_down && reaps_if_down, "{peer:?}, {cluster:?}");
            }
        }
    }
}

/// Returns the member `number` in a random state, mostly that of a bystander.
fn random_member(number: u8, rng: &mut StdRng, now: Instant) -> Member {
    let status = MemberStatus::ALL[rng.random_range(0..MemberStatus::ALL.len())];
    let mut member = member(number, status, NEVER_VOTES, now);
    let metadata = Arc::make_mut(&mut member.metadata);
    match rng.random_range(0..12) {
        0 => member.addr = addr(rng.random_range(0..4)),
        1 => metadata.bootstrap.attestation = Attestation::HoldsData,
        2 => metadata.bootstrap.server_up = Some(false),
        3 => metadata.bootstrap.cluster_id = Some([8; 16].into()),
        4 => metadata.expect = NonZeroU16::new(3),
        5 => metadata.role = Role::Observer,
        6 => ReservedTag::Events.write(&mut metadata.tags, Some("[]")),
        7 => metadata.bootstrap.may_vote = true,
        _ => {}
    }
    member
}

#[test]
fn change_without_urgency_alters_no_answer() {
    const VOTER: u8 = 1;
    let now = now();
    let mut rng = StdRng::seed_from_u64(1);
    let evaluate = |machine: &mut Machine| {
        machine.refresh_tracker.force_refresh();
        machine.finish_input(now);
        (
            machine.bootstrap_status.clone(),
            machine.quorum.clone(),
            machine.voters.roster.clone(),
        )
    };

    for has_cluster in [false, true] {
        let config = Config {
            terms: None,
            ..machine(now).bootstrap.config().clone()
        };
        let record = NodeRecord {
            epoch: Epoch(1),
            bootstrap: BootstrapRecord::empty(key(THIS_NODE)),
        };
        let mut machine = Machine::new(gossip(now), config, record, StdRng::seed_from_u64(1), now);
        for number in 1..=20 {
            add_member(&mut machine, number, MemberStatus::Alive, now);
        }
        if has_cluster {
            let report = EstablishedReport {
                cluster_id: [7; 16].into(),
                config_index: Some(1),
                voters: vec![VoterRef::Id(id(VOTER)).into()],
                highest_number: None,
                adopt: true,
            };
            machine.established(&report, now).unwrap();
            save(&mut machine, now);
        }

        let mut skipped = 0;
        let mut before = evaluate(&mut machine);
        for step in 0..3_000 {
            let member = random_member(rng.random_range(1..=4), &mut rng, now);
            let id = member.id;
            let member = rng.random_ratio(9, 10).then_some(member);
            let urgency = machine.evaluation().urgency(id, member.as_ref());
            machine.set_member(id, member, now);

            let after = evaluate(&mut machine);
            if urgency == Urgency::None {
                assert_eq!(before, after, "cluster: {has_cluster}, step {step}");
                skipped += 1;
            }
            before = after;
        }
        assert!(skipped > 50, "cluster: {has_cluster}, {skipped} skipped");
    }
}
