//! Tests how the status combines the verdict with gossip.

mod golden;

use std::{sync::Arc, time::Duration};

use chronik_core::{
    bootstrap::{Attestation, Cluster, Voter},
    membership::{MemberStatus, Metadata, ReservedTag},
    mode::VoterSource,
    quorum::{Quorum, QuorumStatus},
    roster::Roster,
    view::View,
};
use chronik_os::clock::now;
use chronik_rules::planner::{Finding, MemberState, MemberVerdict, NextStep, SharedState, Verdict};

use super::*;
use crate::{
    api::status::{ClusterStatus, Health},
    http::fixture,
    operator::status::report,
    snapshot::{ShownVerdict, Snapshot},
};

#[test]
fn only_a_verdict_makes_the_view_complete() {
    let facts = |it: ClusterStatus| {
        (
            it.health,
            it.failures_tolerated,
            it.writable,
            it.view.partial,
        )
    };
    assert_eq!(
        facts(show(&cluster(), verdict(MemberState::Current, None))),
        (Health::Healthy, Some(1), Some(true), false)
    );
    assert_eq!(
        facts(status(&fixture::api().0, &cluster())),
        (Health::Healthy, Some(1), None, true)
    );
    assert_eq!(
        facts(show(&cluster(), verdict(MemberState::Unverified, None))),
        (Health::Degraded, Some(0), Some(true), true)
    );
}

#[test]
fn stalled_voter_is_unavailable_and_its_problem_has_the_next_step() {
    let next = NextStep {
        member: "node-3".to_owned(),
        action: "replace node-3 with node-4".to_owned(),
        cause: "stalled".to_owned(),
        due_in_ms: 5_000,
        delay: Some("its data may be intact".to_owned()),
    };
    let stalled = verdict(MemberState::Stalled, Some("voter_stalled"));
    let status = show(
        &cluster(),
        Verdict {
            next: Some(next.clone()),
            ..stalled
        },
    );
    assert_eq!(
        (status.health, codes(&status)),
        (Health::Degraded, vec!["voter_stalled"])
    );
    assert_eq!(
        status.summary,
        "2 of 3 voters are alive. One more failure stops the cluster."
    );
    assert_eq!(
        status
            .failure_domains
            .iter()
            .map(|it| it.survives_loss)
            .collect::<Vec<_>>(),
        [false, true]
    );
    let shown = status.problems[0].next_action.clone().unwrap();
    assert_eq!(shown.due.to_string(), "2026-11-22T18:00:07.000Z");
    assert_eq!(
        (shown.action, shown.cause, shown.delay),
        (next.action, Some(next.cause), next.delay)
    );
}

#[test]
fn failing_writes_make_the_cluster_unavailable_and_come_first() {
    let full = Verdict {
        is_writable: false,
        ..verdict(MemberState::Down, Some("writes_failing"))
    };
    let status = show(&cluster(), full);
    assert_eq!(
        (status.health, status.writable, status.failures_tolerated),
        (Health::Unavailable, Some(false), None)
    );
    assert_eq!(codes(&status), ["writes_failing", "server_down"]);
}

#[test]
fn each_fault_is_listed_once() {
    let mut snapshot = cluster();
    assert_eq!(
        codes(&show(
            &snapshot,
            verdict(MemberState::Down, Some("volume_missing"))
        )),
        ["volume_missing"]
    );
    let agents = &mut Arc::make_mut(&mut snapshot.membership).members;
    agents.get_mut(&fixture::id(3)).unwrap().status = MemberStatus::Failed;
    for finding in ["voter_unverified", "leader_agent_down"] {
        assert_eq!(
            codes(&show(
                &snapshot,
                verdict(MemberState::Unverified, Some(finding))
            )),
            ["agent_down"]
        );
    }
}

#[test]
fn index_changes_when_a_verdict_arrives_or_expires_but_not_when_it_repeats() {
    let mut snapshot = cluster();
    let latest = Some((verdict(MemberState::Current, None), snapshot.taken));
    let (shared, mut shown) = (
        SharedState {
            latest,
            ..SharedState::default()
        },
        ShownVerdict::default(),
    );
    let changes = [0, 1, 60, 1].map(|seconds| {
        snapshot.taken += Duration::from_secs(seconds);
        shown = shown.next(&shared, &snapshot);
        shown.index
    });
    assert_eq!(changes, [1, 1, 2, 2]);
}

#[test]
fn failed_write_degrades_the_status_until_the_same_fact_is_stored() {
    let (api, ..) = fixture::api();
    let repair = &api.handle.operator.repair;

    repair.record_write("one fact", &Err(std::io::Error::other("disk full")));
    repair.record_write("another fact", &Ok(()));
    let failing = status(&api, &cluster());
    assert_eq!(failing.health, Health::Degraded);
    assert_eq!(codes(&failing), ["state_unsaved"]);
    assert_eq!(
        failing.problems[0].message,
        "node-1 cannot store one fact: disk full"
    );

    repair.record_write("one fact", &Ok(()));
    assert_eq!(status(&api, &cluster()).health, Health::Healthy);
}

#[test]
fn non_voter_down_ends_once_its_server_responds() {
    let (api, ..) = fixture::api();
    let mut snapshot = cluster();
    let voters = &mut Arc::make_mut(&mut snapshot.founding).cluster;
    voters.as_mut().unwrap().voters.pop();

    for (is_up, expected) in [(false, vec!["non_voter_down"]), (true, vec![])] {
        let summary = &mut metadata(&mut snapshot, 3).bootstrap;
        summary.attestation = Attestation::HoldsData;
        summary.server_up = Some(is_up);

        let status = status(&api, &snapshot);
        assert_eq!((status.health, codes(&status)), (Health::Healthy, expected));
    }
}

#[test]
fn host_unlisted_ends_once_the_platform_lists_the_host() {
    let (api, ..) = fixture::api();
    api.handle.operator.status.set_roster(&Roster {
        source: VoterSource::Agents,
        ..Roster::default()
    });
    let mut snapshot = cluster();
    for node in [1, 3] {
        ReservedTag::Successor.write(&mut metadata(&mut snapshot, node).tags, Some("ready"));
    }

    for (listed, expected) in [(1, vec!["host_unlisted"]), (3, vec![])] {
        ReservedTag::Scope.write(&mut metadata(&mut snapshot, listed).tags, Some("group"));

        assert_eq!(codes(&status(&api, &snapshot)), expected);
    }
}

#[test]
fn member_unlisted_is_shown_until_the_member_is_trusted() {
    let (api, ..) = fixture::api();
    let mut snapshot = cluster();

    for (standing, health, expected) in [
        (Some("silenced"), Health::Degraded, vec!["member_unlisted"]),
        (Some("ignored"), Health::Healthy, vec!["member_unlisted"]),
        (Some("remembered"), Health::Healthy, vec!["member_unlisted"]),
        (Some("reader"), Health::Healthy, vec![]),
        (None, Health::Healthy, vec![]),
    ] {
        ReservedTag::Trust.write(&mut metadata(&mut snapshot, 3).tags, standing);

        let status = status(&api, &snapshot);
        assert_eq!((status.health, codes(&status)), (health, expected));
    }
}

fn metadata(snapshot: &mut Snapshot, node: u8) -> &mut Metadata {
    let members = &mut Arc::make_mut(&mut snapshot.membership).members;
    Arc::make_mut(&mut members.get_mut(&fixture::id(node)).unwrap().metadata)
}

fn show(snapshot: &Snapshot, verdict: Verdict) -> ClusterStatus {
    let (api, ..) = fixture::api();
    api.handle.operator.repair.update(|it| {
        it.verdict = ShownVerdict {
            index: 1,
            current: Some((verdict, snapshot.taken)),
        }
    });
    status(&api, snapshot)
}

fn status(api: &Api, snapshot: &Snapshot) -> ClusterStatus {
    report::assess_with_view(&api.handle.operator, snapshot, &View::default(), now()).response
}

fn codes(status: &ClusterStatus) -> Vec<&str> {
    status
        .problems
        .iter()
        .map(|problem| problem.code.as_str())
        .collect()
}

/// Returns an established cluster of three voters in which gossip shows no fault.
fn cluster() -> Snapshot {
    let mut snapshot = Snapshot {
        discovery: Arc::default(),
        ..fixture::snapshot(7)
    };
    Arc::make_mut(&mut snapshot.membership)
        .members
        .values_mut()
        .for_each(|it| it.status = MemberStatus::Alive);
    let voter = |number| Voter {
        id: Some(fixture::id(number)),
        ordinal: None,
        name: None,
        endpoints: [].into(),
    };
    Arc::make_mut(&mut snapshot.founding).cluster = Some(Cluster {
        id: "62561a31-11e1-d629-f1b5-a5b7a7bc0a3b".parse().unwrap(),
        initial_config: None,
        voters: (1..=3).map(voter).collect(),
        config_index: 1,
        established: true,
    });
    let quorum = Quorum {
        status: QuorumStatus::Quorate,
        voters: 3,
        voters_alive: 3,
        required: 2,
        ..Quorum::clone(&snapshot.quorum)
    };
    Snapshot {
        quorum: quorum.into(),
        ..snapshot
    }
}

/// Returns a verdict with the given state of, and finding about, node 3.
fn verdict(state: MemberState, finding: Option<&str>) -> Verdict {
    let member = |number| MemberVerdict {
        name: format!("node-{number}"),
        node: Some(fixture::id(number)),
        is_voter: true,
        version: None,
        is_leader: number == 1,
        state: if number == 3 {
            state
        } else {
            MemberState::Current
        },
        has_agent: true,
    };
    let finding = finding.map(|code| Finding {
        code: code.to_owned(),
        degrades: true,
        node: Some("node-3".to_owned()),
        message: String::new(),
        fix: None,
    });
    Verdict {
        author: fixture::id(1),
        cluster_version: None,
        members: (1..=3).map(member).collect(),
        is_writable: true,
        commit_age_ms: None,
        data_tolerance: None,
        replaceable: None,
        no_replacement: None,
        findings: finding.into_iter().collect(),
        next: None,
    }
}
