//! Tests that an agent which takes over a member's address is not mistaken for that member.

use std::{fs, time::Duration};

use crate::support::{
    cluster::{addrs, all_list_members, start},
    process::AgentProcess,
    wait::poll_until,
};

const TIMEOUT: Duration = Duration::from_secs(60);

fn await_file(agent: &AgentProcess, name: &str) {
    let path = agent.dir.0.join("state").join(name);
    poll_until(TIMEOUT, || {
        path.exists()
            .then_some(())
            .ok_or_else(|| format!("no {name}"))
    });
}

/// Waits until `agent` has answered a few dials, any of which would have introduced the caller.
fn wait_until_dialled_three_times(agent: &AgentProcess) {
    poll_until(TIMEOUT, || {
        let dials = agent.get("/v1/info").json()["counters"]["exchanges_in"]
            .as_u64()
            .unwrap();
        (dials >= 3)
            .then_some(())
            .ok_or_else(|| format!("{dials} dials"))
    });
}

/// Returns two members and their addresses. The second has no seeds, and has saved its peer cache.
fn start_a_and_seedless_b() -> (AgentProcess, AgentProcess, Vec<String>) {
    let (addrs, _) = addrs(2);
    let a = start("a", &addrs[0], &["--join", &addrs[1]]);
    let b = start("b", &addrs[1], &[]);
    poll_until(TIMEOUT, || {
        all_list_members([&a, &b], &[("a", "alive"), ("b", "alive")])
    });
    await_file(&b, "peers.json");
    (a, b, addrs)
}

/// After a restart, `b` dials the cached address of `a`, and must join only if `a` is the one that answers.
#[test]
fn peer_cache_finds_the_remembered_member_and_no_other() {
    let (mut a, mut b, addrs) = start_a_and_seedless_b();
    a.kill();
    b.kill();

    // An unrelated agent takes over the address of `a`.
    let unknown = start("unknown", &addrs[0], &[]);
    b.restart();
    wait_until_dialled_three_times(&unknown);

    // Any of those dials by `b` could have joined the two, but each still lists only itself.
    assert_eq!(all_list_members([&b], &[("b", "alive")]), Ok(()));
    assert_eq!(
        all_list_members([&unknown], &[("unknown", "alive")]),
        Ok(())
    );
    drop(unknown);

    // Without seeds and a cache of its own, `a` can only be found through the cache of `b`.
    fs::remove_file(a.dir.0.join("state/peers.json")).ok();
    let flags = [
        "--node-name",
        "a",
        "--bind",
        &addrs[0],
        "--profile",
        "local",
    ];
    let a = AgentProcess::launch(a.dir.clone(), &flags);

    poll_until(TIMEOUT, || {
        all_list_members([&a, &b], &[("a", "alive"), ("b", "alive")])
    });
}

/// Earlier releases cached addresses without `peer-ids.json`, so any agent at a cached address is accepted.
#[test]
fn peer_cache_of_an_earlier_release_still_connects_agents_without_seeds() {
    let (a, mut b, addrs) = start_a_and_seedless_b();
    b.kill();
    drop(a);
    fs::remove_file(b.dir.0.join("state/peer-ids.json")).unwrap();

    // The newcomer takes over the address of `a`, which `b` has cached.
    let newcomer = start("newcomer", &addrs[0], &[]);
    b.restart();

    poll_until(TIMEOUT, || {
        all_list_members([&b, &newcomer], &[("b", "alive"), ("newcomer", "alive")])
    });
}

/// The provider's last result still has the member's address when an unrelated agent answers there. Only a new poll
/// shows that the address is no longer a seed.
#[cfg(feature = "file")]
#[test]
fn new_agent_at_a_former_seed_address_is_joined_only_once_the_address_is_listed_again() {
    let (addrs, _) = addrs(2);
    let watcher_addr = &addrs[0];
    let reused_addr = &addrs[1];
    let dir = crate::support::process::TestDir::new();
    let path = dir.file("seeds", &addrs.join("\n"));
    let watcher = start(
        "watcher",
        watcher_addr,
        &["--retry-join", &format!("provider=file path={path}")],
    );
    let member = start("member", reused_addr, &[]);
    poll_until(TIMEOUT, || {
        all_list_members(
            [&watcher, &member],
            &[("watcher", "alive"), ("member", "alive")],
        )
    });

    // While the watcher is paused, a newcomer takes the member's address, and the file stops listing it.
    watcher.signal("STOP");
    drop(member);
    let newcomer = start("newcomer", reused_addr, &[]);
    fs::rename(dir.file("next", watcher_addr), &path).unwrap();
    watcher.signal("CONT");

    // The watcher keeps dialling the address, but does not introduce itself, so the newcomer stays alone.
    wait_until_dialled_three_times(&newcomer);
    assert_eq!(
        all_list_members([&newcomer], &[("newcomer", "alive")]),
        Ok(())
    );

    // Once the file lists the address again, the newcomer is a legitimate seed.
    fs::rename(dir.file("next", &addrs.join("\n")), &path).unwrap();

    poll_until(TIMEOUT, || {
        all_list_members(
            [&watcher],
            &[
                ("watcher", "alive"),
                ("member", "failed"),
                ("newcomer", "alive"),
            ],
        )
    });
}
