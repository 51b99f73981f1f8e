//! Tests how gossip and the status combine into the description of a host.

use serde_json::{Value, json};

use super::*;

#[test]
fn hosts_are_sorted_in_natural_order_and_only_voters_are_called_so() {
    let members = [
        member(10, json!({})),
        member(2, json!({})),
        member(1, json!({})),
    ];
    let voters = json!([voter(2, json!({"leader": true})), voter(1, json!({}))]);

    let hosts = describe(&members, &voters, &json!([]));

    let roles = Vec::from_iter(
        hosts
            .iter()
            .map(|host| (host.name.as_str(), host.role.word())),
    );
    assert_eq!(
        roles,
        [
            ("host-1", "voter"),
            ("host-2", "leader"),
            ("host-10", "server")
        ]
    );
}

#[test]
fn member_without_a_vote_is_described_by_gossip() {
    let failing = json!({"checks": {"web": "failing"}, "check_failures": {"web": "status 503"}});
    for (changes, health, summary) in [
        (json!({}), HostHealth::Ok, "alive"),
        (json!({"status": "suspect"}), HostHealth::Warning, "suspect"),
        (
            json!({"reach": "stream"}),
            HostHealth::Warning,
            "alive, TCP only",
        ),
        (
            json!({"server": "silent"}),
            HostHealth::Failing,
            "alive, server down",
        ),
        (
            failing,
            HostHealth::Failing,
            "alive, web failing (status 503)",
        ),
        (
            json!({"checks": {"web": "failing"}}),
            HostHealth::Failing,
            "alive, web failing",
        ),
        (
            json!({"checks": {"web": "failing"}, "draining": true}),
            HostHealth::Draining,
            "alive, draining",
        ),
        (
            json!({"checks": {"web": "failing"}, "status": "failed"}),
            HostHealth::Failed,
            "failed",
        ),
        (json!({"status": "left"}), HostHealth::Left, "left"),
    ] {
        let hosts = describe(&[member(1, changes)], &json!([]), &json!([]));

        assert_eq!(
            (hosts[0].health, hosts[0].summary().as_str()),
            (health, summary)
        );
    }
}

#[test]
fn voter_is_described_by_the_status_too() {
    for (of_member, of_voter, health, summary) in [
        (
            json!({}),
            json!({"progress": "behind"}),
            HostHealth::Warning,
            "alive, server behind",
        ),
        (
            json!({}),
            json!({"progress": "stalled"}),
            HostHealth::Failing,
            "alive, server stalled",
        ),
        (
            json!({"server": "silent"}),
            json!({"server": "data_lost"}),
            HostHealth::Failing,
            "alive, server data lost",
        ),
        (
            json!({"status": "failed"}),
            json!({}),
            HostHealth::Failed,
            "failed, server up",
        ),
        (
            json!({"status": "left"}),
            json!({"server": "down"}),
            HostHealth::Failed,
            "left, server down",
        ),
    ] {
        let hosts = describe(
            &[member(1, of_member)],
            &json!([voter(1, of_voter)]),
            &json!([]),
        );

        assert_eq!(
            (hosts[0].health, hosts[0].summary().as_str()),
            (health, summary)
        );
    }
}

#[test]
fn services_follow_the_server_and_not_its_agent() {
    let members = [member(1, json!({})), member(2, json!({"status": "failed"}))];
    let voters = json!([voter(1, json!({"server": "down"})), voter(2, json!({}))]);

    let hosts = describe(&members, &voters, &json!([]));

    assert_eq!(hosts[0].services[0].state, ServiceState::Down);
    assert_eq!(hosts[1].services[0].state, ServiceState::Unchecked);
}

#[test]
fn service_without_an_agent_is_unknown_unless_it_is_still_offered() {
    let absent = member(1, json!({"status": "failed"}));
    let offered = absent.member.endpoints.clone();
    let passing = CheckResults::from([("web".parse().unwrap(), CheckState::Passing)]);

    for (offered, checks, state, summary) in [
        (&Endpoints::new(), &passing, ServiceState::Unknown, "failed"),
        (
            &offered,
            &passing,
            ServiceState::Passing,
            "failed, web still offered",
        ),
        (
            &offered,
            &CheckResults::new(),
            ServiceState::Unchecked,
            "failed, web still offered",
        ),
    ] {
        let mut host = describe(std::slice::from_ref(&absent), &json!([]), &json!([])).remove(0);

        host.add_offered(offered, checks);

        assert_eq!(host.services[0].state, state);
        assert_eq!(host.summary(), summary);
    }
}

#[test]
fn time_is_that_of_the_fault_or_unknown() {
    let down_since = "2026-01-02T00:00:00Z";
    let members = [member(1, json!({})), member(2, json!({"draining": true}))];
    let voters = json!([voter(
        1,
        json!({"server": "down", "down_since": down_since})
    )]);

    let hosts = describe(&members, &voters, &json!([]));

    assert_eq!(hosts[0].since, Some(Time(down_since.parse().unwrap())));
    assert_eq!(hosts[1].since, None);
}

#[test]
fn voter_that_gossip_does_not_know_is_listed_as_failed() {
    let voters = json!([voter(2, json!({"agent": null, "server": "unknown"}))]);

    let hosts = describe(&[member(1, json!({}))], &voters, &json!([]));

    assert_eq!(hosts[1].name, "host-2");
    assert_eq!(
        (hosts[1].health, hosts[1].summary().as_str()),
        (HostHealth::Failed, "not seen")
    );
}

#[test]
fn failed_predecessor_is_a_fault_only_if_it_has_a_vote() {
    let members = [
        member(1, json!({"status": "failed"})),
        member(2, json!({"addr": "10.0.0.1:7946"})),
    ];

    let without_vote = describe(&members, &json!([]), &json!([]));
    let with_vote = describe(&members, &json!([voter(1, json!({}))]), &json!([]));

    assert_eq!(without_vote[0].health, HostHealth::Left);
    assert_eq!(with_vote[0].health, HostHealth::Failed);
}

#[test]
fn problem_marks_its_host_but_a_note_does_not() {
    let problems = json!([
        {"code": "certificate_expired", "degrades": true, "node": "host-1", "message": ""},
        {"code": "old_data_kept", "degrades": false, "node": "host-2", "message": ""},
    ]);

    let hosts = describe(
        &[member(1, json!({})), member(2, json!({}))],
        &json!([]),
        &problems,
    );

    assert_eq!(hosts[0].summary(), "alive, problem certificate_expired");
    assert_eq!(
        [hosts[0].health, hosts[1].health],
        [HostHealth::Warning, HostHealth::Ok]
    );
}

fn describe(members: &[VersionedMember], voters: &Value, problems: &Value) -> Vec<Host> {
    let status = json!({
        "index": 1, "cluster": "chronik", "node": "host-1", "health": "healthy", "summary": "",
        "agents": 1, "agents_alive": 1, "discovery": [], "voters": voters, "problems": problems,
    });
    let status = serde_json::from_value(status).unwrap();
    describe_all(members.iter().cloned(), &status, &BTreeSet::new())
}

fn member(number: u8, changes: Value) -> VersionedMember {
    let member = json!({
        "id": id(number), "name": format!("host-{number}"), "addr": format!("10.0.0.{number}:7946"),
        "status": "alive", "role": "server", "self": false, "tags": {}, "endpoints": {"web": "10.0.0.1:80"},
        "epoch": 1, "since": "2026-01-01T00:00:00Z", "degraded": false, "source": "gossip",
    });
    serde_json::from_value(changed(member, changes)).unwrap()
}

fn voter(number: u8, changes: Value) -> Value {
    let voter = json!({
        "id": id(number), "name": format!("host-{number}"), "agent": "alive", "server": "up",
        "leader": false, "available": true,
    });
    changed(voter, changes)
}

fn id(number: u8) -> String {
    format!("00000000-0000-8000-8000-{number:012}")
}

fn changed(mut object: Value, mut changes: Value) -> Value {
    let fields = object.as_object_mut().unwrap();
    fields.append(changes.as_object_mut().unwrap());
    object
}
