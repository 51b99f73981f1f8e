//! Tests how gossip, the view and the voters combine into the description of a host.

use std::sync::Arc;

use chronik_core::{
    bootstrap::{Attestation, Cluster, Voter},
    membership::{Member, MemberStatus, Metadata, Reach},
    node::{Epoch, Role},
    quorum::Quorum,
    view::{Completeness, UsableMember, UsableServer, View},
};

use super::*;
use crate::{
    api::hosts::{HostHealth, HostRole, ServiceState},
    http::fixture,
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
    let failing = || tagged(member(2), "chronik.checks", "web=failing");
    let with_kind = tagged(failing(), "chronik.check_failures", "web=503");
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
        (failing(), HostHealth::Failing, "alive, web failing"),
        (drained, HostHealth::Draining, "alive, draining"),
        (
            with_status(failing(), MemberStatus::Failed),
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
fn time_of_a_drain_is_unknown() {
    let drained = tagged(member(2), "chronik.checks", "chronik.host=draining");

    let hosts = describe(vec![member(1), drained], &[], &[1]);

    assert!(hosts[0].since.is_some());
    assert_eq!(hosts[1].since, None);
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

/// Returns the hosts as host-1 shows them. `voters` and `offered` have the numbers of the voters and of the view's members.
fn describe(members: Vec<Member>, voters: &[u8], offered: &[u8]) -> Vec<Host> {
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
            server: Arc::new(UsableServer::of(member, None)),
        }
    });
    let view = Arc::new(View::new(Completeness::Complete, usable.collect()));
    let snapshot = Snapshot { view, ..snapshot };

    let status = fixture::api().0.handle.assess(&snapshot);
    to_api_hosts(&status, &snapshot).hosts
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
