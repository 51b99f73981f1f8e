//! Tests that a user event reaches another agent.

use crate::support::{
    process::{AgentProcess, STEP_TIMEOUT, run},
    wait::poll_until,
};

#[test]
fn event_of_another_member_arrives_once() {
    let receiver = AgentProcess::start(&["--profile", "local"]);
    let myself = receiver.get("/v1/self").json();
    let seed = myself["addr"].as_str().unwrap();
    let sender = AgentProcess::start(&["--profile", "local", "--join", seed]);
    for agent in [&receiver, &sender] {
        assert_eq!(run(["wait", "--for=members=2", &agent.http_flag()]).code, 0);
    }

    for name in ["first-deploy", "second-deploy"] {
        assert_eq!(run(["event", name, &sender.http_flag()]).code, 0);
    }

    let (notices, _) = poll_until(STEP_TIMEOUT, || {
        let notices = receiver.get("/v1/notices").body;
        if notices.contains("second-deploy") {
            Ok(notices)
        } else {
            Err(notices)
        }
    });
    let mentions = |name| notices.matches(name).count();
    assert_eq!(
        mentions("first-deploy"),
        mentions("second-deploy"),
        "{notices}"
    );
}

/// The later events make the record too large for a datagram.
#[test]
fn events_outlive_a_sender_that_is_killed_once_the_command_has_returned() {
    let receiver = AgentProcess::start(&["--profile", "local"]);
    let myself = receiver.get("/v1/self").json();
    let seed = myself["addr"].as_str().unwrap();
    let mut sender = AgentProcess::start(&["--profile", "local", "--join", seed]);
    for agent in [&receiver, &sender] {
        assert_eq!(run(["wait", "--for=members=2", &agent.http_flag()]).code, 0);
    }

    let payload = "x".repeat(500);
    for name in ["first", "second", "third", "last-deploy"] {
        assert_eq!(run(["event", name, &payload, &sender.http_flag()]).code, 0);
    }
    sender.kill();

    poll_until(STEP_TIMEOUT, || {
        let notices = receiver.get("/v1/notices").body;
        notices.contains("last-deploy").ok_or(notices)
    });
}

#[test]
fn sender_warns_if_all_other_agents_have_crashed() {
    let mut other = AgentProcess::start(&["--profile", "local"]);
    let myself = other.get("/v1/self").json();
    let seed = myself["addr"].as_str().unwrap();
    let sender = AgentProcess::start(&["--profile", "local", "--join", seed]);
    let joined = run(["wait", "--for=members=2", &sender.http_flag()]);
    assert_eq!(joined.code, 0);
    other.kill();
    poll_until(STEP_TIMEOUT, || {
        let members = sender.get("/v1/members").body;
        members.contains(r#""status":"failed""#).ok_or(members)
    });

    let sent = run(["event", "deploy", &sender.http_flag()]);

    assert_eq!(sent.code, 0, "{sent:?}");
    assert!(sent.stderr.contains("no other member responds"), "{sent:?}");
}
