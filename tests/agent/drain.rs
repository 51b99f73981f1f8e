//! Tests `drain`. `tests/conformance/test_services.py` covers DNS and the loss of contact.

use std::time::Duration;

use crate::{
    api::bootstrap::{agent_slots, establish_cluster, wait_until},
    support::{
        cluster::{addrs, start},
        process::{AgentProcess, run},
        wait::poll_until,
    },
};

/// A drained host keeps running, but is left out of `/v1/servers`, the list that each wait reads from the given agent.
#[test]
fn drained_host_is_unlisted_across_a_crash_until_cancelled() {
    let (addrs, seeds) = addrs(2);
    let flags = ["--join", &seeds, "--drain-time", "1s"];
    let proxy = start("proxy", &addrs[0], &flags);
    let mut web = start("web", &addrs[1], &flags);
    wait_until_lists_servers(&proxy, &["proxy", "web"]);

    let drained = run(["drain", &web.http_flag()]);

    assert_eq!(drained.code, 0, "{}", drained.stderr);
    wait_until_lists_servers(&proxy, &["proxy"]);

    web.kill();
    web.restart();

    // `web` has rejoined and still omits itself, so it has remembered the drain.
    wait_until_lists_servers(&web, &["proxy"]);

    let cancelled = run(["drain", "--cancel", &web.http_flag()]);

    assert_eq!(cancelled.code, 0, "{}", cancelled.stderr);
    wait_until_lists_servers(&proxy, &["proxy", "web"]);
}

/// Only the first request changes the host's state. The later ones must not time out waiting for a change.
#[test]
fn repeated_drain_is_confirmed_although_it_changes_nothing() {
    let (addrs, seeds) = addrs(2);
    let flags = ["--join", &seeds, "--drain-time", "1s"];
    let _proxy = start("proxy", &addrs[0], &flags);
    let web = start("web", &addrs[1], &flags);
    wait_until_lists_servers(&web, &["proxy", "web"]);

    for attempt in 1..=4 {
        let response = web.post("/v1/drain", r#"{"draining":true}"#);

        assert_eq!(response.status(), 200, "attempt {attempt}");
    }
}

/// A host with `--server` cannot be drained directly. The refusal names the command to use instead.
#[test]
fn host_with_a_server_is_referred_to_its_maintenance_turn() {
    let (addrs, _) = addrs(1);
    let server = format!("etcd=http://{}:2379", addrs[0]);
    let agent = start("voter", &addrs[0], &["--server", &server]);

    let (status, detail) = agent.post("/v1/drain", r#"{"draining":true}"#).problem();

    assert_eq!(status, 409);
    assert!(detail.contains("maintenance run"), "{detail}");
}

#[test]
fn host_that_expects_a_cluster_holds_up_the_list_only_until_it_goes() {
    let (addrs, _) = addrs(3);
    let flags = ["--join", &addrs[0], "--drain-time", "1s"];
    let proxy = start("proxy", &addrs[0], &[]);
    let web = start("web", &addrs[1], &flags);
    wait_until_lists_servers(&proxy, &["proxy", "web"]);

    let mut stray = start(
        "stray",
        &addrs[2],
        &["--join", &addrs[0], "--bootstrap-expect", "5"],
    );

    wait_until(&web, "/v1/status", |status| {
        status.to_string().contains("stray waits for a cluster")
    });
    let (status, detail) = web.post("/v1/drain", r#"{"draining":true}"#).problem();
    assert_eq!(status, 503);
    assert!(detail.ends_with("stray"), "{detail}");

    stray.kill();

    wait_until_lists_servers(&proxy, &["proxy"]);
    assert_eq!(run(["drain", &web.http_flag()]).code, 0);
}

#[test]
fn departed_host_with_data_keeps_plain_members_from_being_listed() {
    let slots = agent_slots(3);
    let (voters, _) = establish_cluster(&slots);
    let (addrs, _) = addrs(1);
    let web = start("web", &addrs[0], &["--join", &slots[0].gossip]);
    wait_until(&web, "/v1/status", |status| status["agents_alive"] == 4);

    for voter in &voters {
        voter.signal("TERM");
    }

    wait_until(&web, "/v1/status", |status| status["agents_alive"] == 1);
    let list = web.get("/v1/servers").body;
    assert!(!list.contains("web"), "{list}");
}

#[track_caller]
fn wait_until_lists_servers(agent: &AgentProcess, expected: &[&str]) {
    poll_until(Duration::from_secs(30), || {
        let list = agent.get("/v1/servers").json();
        let servers = list["servers"].as_array().into_iter().flatten();
        let names: Vec<_> = servers
            .filter_map(|server| server["name"].as_str())
            .collect();

        if names == expected {
            Ok(())
        } else {
            Err(list.to_string())
        }
    });
}
