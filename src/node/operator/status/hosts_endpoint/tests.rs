//! Tests how gossip, the view and the voters combine into the description of a host.

use std::{
    num::NonZeroU16,
    sync::Arc,
    time::{Duration, Instant},
};

use chronik_core::{
    bootstrap::{Attestation, Cluster, Voter},
    membership::{Member, MemberStatus, Metadata, Reach},
    mode::VoterSource,
    node::{Epoch, Role},
    quorum::Quorum,
    seats::{Holder, Peer, PeerStatus},
    view::{Completeness, UsableMember, UsableServer, View},
};

use chronik_rules::status::Health;

use super::{history::MAX_CHANGES, *};
use crate::{
    api::hosts::{HostChange, HostHealth, HostRole, Seat, ServiceState},
    http::fixture,
    operator::status::report,
    snapshot::AgentStartupInfo,
};

#[test]
fn hosts_are_sorted_in_natural_order_and_only_voters_are_called_so() {
    let hosts = describe(vec![member(10), member(2), member(1)], &[1, 2], &[]);

    let roles = Vec::from_iter(hosts.iter().map(|host| (host.name.as_str(), host.role)));
    assert_eq!(
        roles,
        [
            ("host-1", HostRole::Voter),
            ("host-2", HostRole::Voter),
            ("host-10", HostRole::Server)
        ]
    );
}

#[test]
fn member_without_a_vote_is_described_by_gossip() {
    let with_kind = tagged(failing(member(2)), "chronik.check_failures", "web=503");
    let drained = tagged(
        member(2),
        "chronik.checks",
        "web=failing,chronik.host=draining",
    );
    let over_tcp = Member {
        reach: Some(Reach::Stream),
        ..member(2)
    };
    let flapped_and_left = Member {
        degraded: true,
        ..with_status(member(2), MemberStatus::Left)
    };

    for (other, health, summary) in [
        (member(2), HostHealth::Ok, "alive"),
        (
            with_status(member(2), MemberStatus::Suspect),
            HostHealth::Warning,
            "suspect",
        ),
        (over_tcp, HostHealth::Warning, "alive, TCP only"),
        (
            with_stopped_server(Attestation::HoldsData),
            HostHealth::Failing,
            "alive, server down",
        ),
        (
            with_stopped_server(Attestation::Empty),
            HostHealth::Ok,
            "alive, server not started",
        ),
        (
            with_kind,
            HostHealth::Failing,
            "alive, web failing (status 503)",
        ),
        (
            failing(member(2)),
            HostHealth::Failing,
            "alive, web failing",
        ),
        (drained, HostHealth::Draining, "alive, draining"),
        (
            with_status(failing(member(2)), MemberStatus::Failed),
            HostHealth::Failed,
            "failed",
        ),
        (flapped_and_left, HostHealth::Left, "left"),
    ] {
        let hosts = describe(vec![member(1), other], &[], &[1]);

        assert_eq!(
            (hosts[1].health, hosts[1].summary().as_str()),
            (health, summary)
        );
    }
}

#[test]
fn voter_is_faulty_while_its_agent_is_absent_or_its_server_is_down() {
    let stopped = with_stopped_server(Attestation::HoldsData);
    let left = with_status(member(2), MemberStatus::Left);

    let with_stopped = describe(vec![member(1), stopped], &[1, 2], &[1, 2]);
    let with_left = describe(vec![member(1), left], &[1, 2], &[1]);
    let with_unseen = describe(vec![member(1)], &[1, 2], &[1]);

    assert_eq!(with_stopped[1].health, HostHealth::Failing);
    assert_eq!(with_stopped[1].services[0].state, ServiceState::Down);
    assert_eq!(with_left[1].health, HostHealth::Failed);

    let unseen = with_unseen.iter().find(|host| !host.is_local).unwrap();
    assert_eq!(
        (unseen.health, unseen.summary().as_str()),
        (HostHealth::Failed, "not seen")
    );
}

#[test]
fn service_works_exactly_if_the_view_offers_it() {
    let absent = || with_status(member(2), MemberStatus::Failed);
    let checked = || tagged(absent(), "chronik.checks", "web=passing");

    for (other, offered, state, summary) in [
        (checked(), &[1][..], ServiceState::Unknown, "failed"),
        (
            checked(),
            &[1, 2],
            ServiceState::Passing,
            "failed, web still offered",
        ),
        (
            absent(),
            &[1, 2],
            ServiceState::Unchecked,
            "failed, web still offered",
        ),
        (member(2), &[1], ServiceState::Unknown, "alive"),
    ] {
        let hosts = describe(vec![member(1), other], &[], offered);

        assert_eq!(hosts[1].services[0].state, state);
        assert_eq!(hosts[1].summary(), summary);
    }
}

#[test]
fn since_is_the_last_change_of_health_and_unknown_if_this_agent_has_missed_it() {
    let mut watcher = Watcher::new();
    let started = |number, epoch| Member {
        epoch: Epoch(epoch),
        ..member(number)
    };
    let [own, old, new] = [started(1, 5), started(2, 4), started(3, 6)];
    let gone = with_status(started(4, 4), MemberStatus::Failed);
    let fleet = |old: &Member| {
        let members = [&own, old, &new, &gone].map(Member::clone);
        snapshot(members.into(), &[], &[1])
    };

    let first = watcher.see(fleet(&old), 1).hosts;
    assert_eq!(first[1].since, None);
    assert_eq!(first[1].observed_since, Some(watcher.time_of(old.since)));
    for (position, member) in [(0, &own), (2, &new), (3, &gone)] {
        assert_eq!(first[position].since, Some(watcher.time_of(member.since)));
    }

    for (member, second, since) in [
        (failing(old.clone()), 10, 10),
        (failing(old.clone()), 15, 10),
        (old.clone(), 17, 17),
        (old.clone(), 60, 17),
    ] {
        let hosts = watcher.see(fleet(&member), second).hosts;

        assert_eq!(hosts[1].since, Some(watcher.time_of(watcher.at(since))));
        assert_eq!(hosts[2].since, first[2].since);
    }
}

#[test]
fn changes_of_services_are_kept_and_those_of_agents_are_left_to_the_notices() {
    let mut watcher = Watcher::new();
    let drained = |member| tagged(member, "chronik.checks", "chronik.host=draining");
    let unnamed = Member {
        metadata: Metadata::placeholder(fixture::id(3)).into(),
        ..member(3)
    };

    let steps = [
        [member(2), unnamed],
        [member(2), failing(member(3))],
        [member(2), member(3)],
        [failing(member(2)), failing(member(3))],
        [
            drained(member(2)),
            with_status(member(3), MemberStatus::Failed),
        ],
        [drained(member(2)), failing(member(3))],
    ];
    let mut changes = Vec::new();
    for (second, [two, three]) in (0..).zip(steps) {
        let snapshot = snapshot(vec![member(1), two, three], &[], &[1]);
        changes = watcher.see(snapshot, second).changes;
    }

    let expected = [
        (2, false, "host-3: OK"),
        (3, true, "host-2, host-3: web failing"),
        (4, false, "host-2: draining"),
    ];
    let expected = expected.map(|(second, faulty, text)| HostChange {
        at: watcher.time_of(watcher.at(second)),
        faulty,
        text: text.to_owned(),
    });
    assert_eq!(changes, expected);
}

#[test]
fn what_an_agent_learns_while_it_joins_is_no_change() {
    let mut watcher = Watcher::new();
    let joining = Snapshot {
        view: Arc::default(),
        ..snapshot(vec![member(1), member(2)], &[], &[])
    };

    watcher.see(joining, 0);
    let hosts = watcher.see(snapshot(vec![member(1), failing(member(2))], &[], &[1]), 1);

    assert_eq!(hosts.changes, []);
}

#[test]
fn only_the_latest_changes_are_kept() {
    let mut watcher = Watcher::new();

    let mut changes = Vec::new();
    for second in 0..100_u64 {
        let flapping = if second.is_multiple_of(2) {
            member(1)
        } else {
            failing(member(1))
        };
        changes = watcher
            .see(snapshot(vec![flapping], &[], &[1]), second)
            .changes;
    }

    assert_eq!(changes.len(), MAX_CHANGES);
    assert_eq!(changes.last().unwrap().at, watcher.time_of(watcher.at(99)));
}

#[test]
fn vacant_seat_is_never_healthy() {
    let full = seated([Some(1), Some(2), Some(3)]);
    assert_eq!(assess(&full).health, Health::Healthy);
    assert_eq!(seat_healths(&full), [HostHealth::Ok; 3]);

    let vacant = seated([Some(1), None, Some(3)]);
    assert_eq!(assess(&vacant).health, Health::Degraded);
    assert_eq!(
        seat_healths(&vacant),
        [HostHealth::Ok, HostHealth::Failed, HostHealth::Ok]
    );

    // The seats have no numbers while the address of one is unknown.
    let mut unnumbered = vacant;
    unnumbered.roster.list.peers.clear();
    assert_eq!(
        seat_healths(&unnumbered),
        [HostHealth::Ok, HostHealth::Ok, HostHealth::Failed]
    );
}

#[test]
fn seat_without_a_complete_copy_says_why() {
    let mut snapshot = seated([Some(3), Some(1), Some(2)]);
    snapshot.roster.list.copies.holders[0].is_reported = false;

    let seats = Watcher::new().see(snapshot, 0).seats;

    let empty = Seat {
        number: Some(1),
        id: Some(fixture::id(3)),
        name: Some("host-3".to_owned()),
        health: HostHealth::Warning,
        gap: Some("the server on host-3 has not reported data".to_owned()),
    };
    assert_eq!(seats[0], empty);
    assert_eq!((seats[1].health, &seats[1].gap), (HostHealth::Ok, &None));
}

#[test]
fn move_of_a_seat_is_a_change() {
    let mut watcher = Watcher::new();

    watcher.see(seated([Some(1), Some(2), Some(3)]), 0);
    watcher.see(seated([Some(1), None, Some(3)]), 1);
    let changes = watcher.see(seated([Some(1), Some(4), Some(3)]), 2).changes;

    let changes = changes.iter().map(|change| (change.faulty, &*change.text));
    assert_eq!(
        Vec::from_iter(changes),
        [(true, "seat 2 is vacant"), (false, "host-4 took seat 2")]
    );
}

#[test]
fn host_waits_if_it_is_alive_and_wants_a_seat() {
    let expecting = |number| {
        let mut member = member(number);
        Arc::make_mut(&mut member.metadata).expect = NonZeroU16::new(3);
        member
    };
    let mut plain = member(5);
    Arc::make_mut(&mut plain.metadata).expect = None;

    let mut snapshot = seated([Some(1), Some(2), Some(3)]);
    let members = &mut Arc::make_mut(&mut snapshot.membership).members;
    let failed = with_status(expecting(6), MemberStatus::Failed);
    for member in [expecting(3), expecting(4), plain, failed] {
        members.insert(member.id, member);
    }

    let hosts = Watcher::new().see(snapshot, 0).hosts;

    assert_eq!(
        Vec::from_iter(hosts[2..].iter().map(Host::summary)),
        ["alive", "alive, waiting", "alive", "failed"]
    );
}

#[test]
fn host_waits_for_a_servers_cluster_only_if_it_has_no_data() {
    for (attestation, is_waiting) in [(Attestation::Empty, true), (Attestation::HoldsData, false)] {
        let members = vec![member(1), with_stopped_server(attestation)];

        assert_eq!(describe(members, &[1], &[1])[1].waiting, is_waiting);
    }
}

#[test]
fn failed_predecessor_is_a_fault_only_if_it_has_a_vote() {
    for status in [MemberStatus::Alive, MemberStatus::Left] {
        let old = with_status(member(2), MemberStatus::Failed);
        let new = Member {
            addr: old.addr,
            epoch: Epoch(old.epoch.0 + 1),
            ..with_status(member(3), status)
        };
        let members = vec![member(1), old, new];

        let without_vote = describe(members.clone(), &[], &[1]);
        let with_vote = describe(members, &[1, 2], &[1]);

        assert_eq!(without_vote[1].health, HostHealth::Left);
        assert_eq!(with_vote[1].health, HostHealth::Failed);
    }
}

#[test]
fn problem_marks_its_host_but_a_note_does_not() {
    let expired = tagged(
        member(2),
        "chronik.condition",
        "certificate_expired expired",
    );
    let nearly_full = tagged(member(3), "chronik.condition", "disk_nearly_full /data");

    let hosts = describe(
        vec![member(1), expired, nearly_full],
        &[1, 2, 3],
        &[1, 2, 3],
    );

    assert_eq!(hosts[1].summary(), "alive, problem certificate_expired");
    assert_eq!(
        [hosts[1].health, hosts[2].health],
        [HostHealth::Warning, HostHealth::Ok]
    );
}

#[test]
fn instance_is_shown_although_its_tag_is_internal() {
    let on_ec2 = tagged(member(1), ReservedTag::Instance.name(), "aws:i-0123");

    let hosts = describe(vec![on_ec2], &[], &[1]);

    assert_eq!(hosts[0].instance.as_deref(), Some("aws:i-0123"));
    assert!(hosts[0].tags.is_empty());
}

/// The agent of host-1, which follows a series of snapshots.
struct Watcher {
    about: Arc<AgentStartupInfo>,
    history: HostHistory,
}

impl Watcher {
    fn new() -> Self {
        Self {
            about: fixture::snapshot(1).about,
            history: HostHistory::default(),
        }
    }

    /// Records `snapshot` as taken in this `second` of the agent's run, and returns the response for it.
    fn see(&mut self, mut snapshot: Snapshot, second: u64) -> Hosts {
        snapshot.about = self.about.clone();
        snapshot.taken = self.at(second);

        let status = assess(&snapshot);
        if let Some(next) = self.history.next(&status, &snapshot, &snapshot.view) {
            self.history = next;
        }
        to_api_hosts(&status, &self.history, &snapshot)
    }

    fn at(&self, second: u64) -> Instant {
        self.about.started.instant + Duration::from_secs(second)
    }

    fn time_of(&self, instant: Instant) -> Time {
        Time::at(&self.about, instant)
    }
}

/// Returns the hosts as host-1 shows them.
fn describe(members: Vec<Member>, voters: &[u8], offered: &[u8]) -> Vec<Host> {
    Watcher::new()
        .see(snapshot(members, voters, offered), 2)
        .hosts
}

fn seat_healths(snapshot: &Snapshot) -> Vec<HostHealth> {
    let hosts = to_api_hosts(&assess(snapshot), &HostHistory::default(), snapshot);
    hosts.seats.iter().map(|seat| seat.health).collect()
}

fn assess(snapshot: &Snapshot) -> Status {
    let handle = fixture::api().0.handle;
    handle.operator.status.set_roster(&snapshot.roster);
    report::assess(&handle.operator, snapshot, snapshot.taken).status
}

/// Returns the snapshot of a cluster in which the hosts with these numbers hold the seats, each with a complete copy.
fn seated(holders: [Option<u8>; 3]) -> Snapshot {
    let voters = Vec::from_iter(holders.into_iter().flatten());
    let members = voters.iter().map(|number| member(*number)).collect();
    let mut snapshot = snapshot(members, &voters, &voters);
    snapshot.roster.source = VoterSource::Agents;
    snapshot.discovery = Arc::default();

    let list = &mut snapshot.roster.list;
    list.target_size = holders.len();
    list.copies.wanted = holders.len();
    list.copies.has_data = true;
    for (seat, holder) in (1..).zip(holders) {
        let number = holder.unwrap_or_default();
        let name = format!("host-{number}");

        list.peers.push(Peer {
            seat,
            ordinal: number.into(),
            name: name.clone(),
            ip: [10, 0, 0, number].into(),
            status: holder.map_or(PeerStatus::Gone, |_number| PeerStatus::Alive),
            has_data: holder.is_some(),
        });
        list.copies.holders.extend(holder.map(|number| Holder {
            id: fixture::id(number),
            name,
            ordinal: number.into(),
            is_live: true,
            is_full: true,
            is_reported: true,
            is_refused: false,
            has_failing_check: false,
            is_certain: true,
            planned_stop: None,
        }));
    }
    snapshot
}

/// `voters` and `offered` have the numbers of the voters and of the view's members.
fn snapshot(members: Vec<Member>, voters: &[u8], offered: &[u8]) -> Snapshot {
    let mut snapshot = fixture::snapshot(1);
    let by_id = members.into_iter().map(|member| (member.id, member));
    Arc::make_mut(&mut snapshot.membership).members = by_id.collect();
    if !voters.is_empty() {
        Arc::make_mut(&mut snapshot.founding).cluster = Some(cluster(voters));
    }
    snapshot.quorum =
        Quorum::assess(&snapshot.membership, &snapshot.founding, None, None, None).into();

    let usable = offered.iter().map(|number| {
        let member = &snapshot.membership.members[&fixture::id(*number)];
        UsableMember {
            role: member.role,
            is_draining: false,
            has_lost_agent: false,
            server: Arc::new(UsableServer::of(member, None)),
        }
    });
    let view = Arc::new(View::new(Completeness::Complete, usable.collect()));
    Snapshot { view, ..snapshot }
}

fn cluster(voters: &[u8]) -> Cluster {
    let voter = |number: &u8| Voter {
        id: Some(fixture::id(*number)),
        ordinal: None,
        name: None,
        endpoints: [].into(),
    };
    Cluster {
        id: "62561a31-11e1-d629-f1b5-a5b7a7bc0a3b".parse().unwrap(),
        initial_config: None,
        voters: voters.iter().map(voter).collect(),
        config_index: 1,
        established: true,
    }
}

fn member(number: u8) -> Member {
    let sample = fixture::snapshot(1).membership.members[&fixture::id(1)].clone();
    let metadata = Metadata {
        name: format!("host-{number}").parse().unwrap(),
        role: Role::Server,
        endpoints: [("web".parse().unwrap(), format!("10.0.0.{number}:80"))].into(),
        tags: [].into(),
        ..Metadata::clone(&sample.metadata)
    };
    Member {
        id: fixture::id(number),
        addr: format!("10.0.0.{number}:7946").parse().unwrap(),
        metadata: Arc::new(metadata),
        ..sample
    }
}

fn with_status(member: Member, status: MemberStatus) -> Member {
    Member { status, ..member }
}

fn failing(member: Member) -> Member {
    tagged(member, "chronik.checks", "web=failing")
}

fn tagged(mut member: Member, key: &str, value: &str) -> Member {
    let tags = &mut Arc::make_mut(&mut member.metadata).tags;
    tags.insert(key.parse().unwrap(), value.to_owned());
    member
}

fn with_stopped_server(attestation: Attestation) -> Member {
    let mut member = member(2);
    let summary = &mut Arc::make_mut(&mut member.metadata).bootstrap;
    summary.server_up = Some(false);
    summary.attestation = attestation;
    member
}
