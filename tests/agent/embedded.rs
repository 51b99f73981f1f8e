//! Tests the agent embedded as a library: the decision as a Rust value, and the example that bootstraps a real Raft
//! group.

use std::{
    net::{Ipv4Addr, SocketAddr},
    num::NonZeroU16,
    time::Duration,
};

use chronik_core::bootstrap::Decision;
use chronik_node::{
    agent::{Agent, AgentExit},
    config::{Config, ConfigBuilder, Host, HttpAddr},
    handle::{HandleError, Stopped},
    snapshot::Snapshot,
};
use tokio::{sync::oneshot, task::JoinSet, time::timeout};

use crate::support::{
    cluster::addrs,
    process::{AgentProcess, TestDir},
    wait::poll_until,
};

#[path = "../../examples/embedded/main.rs"]
#[expect(dead_code, reason = "the test does not call `main`")]
mod example;

const TIMEOUT: Duration = Duration::from_secs(30);
/// An agent that has joined its peers waits at least 15 s before polling its provider again.
const JOINED_POLL_DELAY: Duration = Duration::from_secs(14);

fn on_free_ports(dir: &TestDir) -> ConfigBuilder {
    let any_port = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let state_dir = Some(dir.0.clone());
    ConfigBuilder {
        bind: any_port,
        http: vec![HttpAddr::Tcp(any_port)],
        state_dir,
        ..ConfigBuilder::default()
    }
}

#[tokio::test]
async fn embedded_server_awaits_decision_as_rust_value() {
    let dir = TestDir::new();
    let builder = ConfigBuilder {
        node_name: Some("only".parse().unwrap()),
        bootstrap_expect: NonZeroU16::new(1),
        ..on_free_ports(&dir)
    };
    let agent = Agent::bind(Config::new(builder, &Host::here()).unwrap())
        .await
        .unwrap();
    let handle = agent.handle();

    // There is no decision until the agent runs.
    assert!(matches!(
        handle.snapshot().founding.decision,
        Decision::Wait { .. }
    ));

    let mut tasks = JoinSet::new();
    tasks.spawn(agent.run(std::future::pending()));
    let decision = timeout(TIMEOUT, handle.decision()).await.unwrap();

    let Ok(Decision::Bootstrap(group)) = decision else {
        panic!("{decision:?}")
    };
    let founders: Vec<_> = group
        .founders
        .iter()
        .map(|founder| founder.name.as_str())
        .collect();
    assert_eq!(founders, ["only"]);
    assert_eq!(group.me.ordinal, Some(1));
}

/// The test's only thread would also serve the API, and is blocked while another agent joins.
#[tokio::test]
async fn gossip_continues_while_the_callers_runtime_is_blocked() {
    let dir = TestDir::new();
    let config = Config::new(on_free_ports(&dir), &Host::here()).unwrap();
    let agent = Agent::bind(config).await.unwrap();
    let handle = agent.handle();
    let mut tasks = JoinSet::new();
    tasks.spawn(agent.run(std::future::pending()));
    // The event loop replies once it runs.
    handle.keys(None).await.unwrap();

    let addr = handle.snapshot().about.advertised.to_string();
    let flags = [
        "--bind",
        "127.0.0.1:0",
        "--node-name",
        "other",
        "--join",
        &addr,
    ];
    let _other = AgentProcess::launch(TestDir::new(), &flags);

    poll_until(TIMEOUT, || {
        match handle.snapshot().membership.active().count() {
            2 => Ok(()),
            count => Err(format!("{count} members are live")),
        }
    });
}

#[tokio::test]
async fn dropping_a_running_agent_releases_its_gossip_port() {
    let dir = TestDir::new();
    let config = Config::new(on_free_ports(&dir), &Host::here()).unwrap();
    let agent = Agent::bind(config).await.unwrap();
    let handle = agent.handle();
    let mut tasks = JoinSet::new();
    tasks.spawn(agent.run(std::future::pending()));
    handle.keys(None).await.unwrap();

    tasks.shutdown().await;

    let bound = handle.snapshot().about.bound;
    std::net::UdpSocket::bind(bound).unwrap();
    std::net::TcpListener::bind(bound).unwrap();
}

#[tokio::test]
async fn stopped_agent_returns_no_decision() {
    let dir = TestDir::new();
    let config = Config::new(on_free_ports(&dir), &Host::here()).unwrap();
    let agent = Agent::bind(config).await.unwrap();
    let handle = agent.handle();

    drop(agent);

    assert_eq!(
        timeout(TIMEOUT, handle.decision()).await.unwrap(),
        Err(HandleError::Stopped(Stopped))
    );
}

/// An agent's provider task exits when its event loop ends. If it finishes first on another thread, `run` must still
/// report a normal leave, and not a failed task. Many agents are stopped to make that race likely.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopped_agents_shut_down_cleanly() {
    const AGENTS: usize = 16;
    let (addrs, seeds) = addrs(AGENTS);
    let mut agents = Vec::new();
    for addr in addrs {
        let dir = TestDir::new();
        let bind = format!("{addr}:7946").parse().unwrap();
        let builder = ConfigBuilder {
            bind,
            retry_join: vec![seeds.parse().unwrap()],
            ..on_free_ports(&dir)
        };
        let agent = Agent::bind(Config::new(builder, &Host::here()).unwrap())
            .await
            .unwrap();
        let handle = agent.handle();
        let (stop, stopped) = oneshot::channel::<()>();
        let mut tasks = JoinSet::new();
        tasks.spawn(agent.run(async move { drop(stopped.await) }));
        agents.push((handle, stop, tasks, dir));
    }

    for (handle, ..) in &agents {
        let is_joined = |snapshot: &Snapshot| snapshot.membership.active().count() == AGENTS;
        timeout(TIMEOUT, handle.wait_for(is_joined))
            .await
            .unwrap()
            .unwrap();

        // Wait until the next poll for seeds is far off, so that only the shutdown wakes the provider task.
        let provider_is_idle = handle.wait_for(|snapshot| {
            let provider = &snapshot.discovery.providers[0];
            provider
                .answered
                .zip(provider.next)
                .is_some_and(|(answered, next)| next - answered > JOINED_POLL_DELAY)
        });
        timeout(TIMEOUT, provider_is_idle).await.unwrap().unwrap();
    }

    for (handle, stop, mut tasks, dir) in agents {
        // The shutdown also wakes these tasks. Tokio keeps only the last one woken on the event loop's thread, so they
        // let the provider task move to the other thread.
        let mut waiting = JoinSet::new();
        for _ in 0..8 {
            let handle = handle.clone();
            waiting.spawn(async move { drop(handle.wait_for(|_| false).await) });
        }

        stop.send(()).unwrap();
        let ended = timeout(TIMEOUT, tasks.join_next())
            .await
            .unwrap()
            .unwrap()
            .unwrap();

        assert!(
            matches!(ended, Ok(AgentExit::Left)),
            "{}: {ended:?}",
            dir.0.display()
        );
    }
}

/// In the example, three servers bootstrap and write `colour=blue`. The leader crashes, the survivors write
/// `colour=green`, and `n4` replaces the leader. Each server prints a line for each of its steps.
#[tokio::test(flavor = "multi_thread")]
async fn example_bootstraps_raft_group_and_replaces_dead_leader() {
    let mut output = Vec::new();
    // The example has its own timeout.
    let ended = example::run_example(&mut output).await;
    let output = String::from_utf8(output).unwrap();
    println!("{output}");
    ended.unwrap();

    let lines_with = |what: &str| output.lines().filter(|line| line.contains(what)).count();
    let founders = 3;
    let survivors = founders - 1;
    let final_voters = survivors + 1;

    assert_eq!(lines_with(": `bootstrap` cluster "), founders);
    assert_eq!(lines_with("reads colour=blue"), founders);

    assert_eq!(lines_with("crashed without a leave message"), 1);
    assert_eq!(lines_with("n4: `join` cluster "), 1);
    assert_eq!(lines_with("Raft id 4"), 1);

    // Each server prints `all 3 voters are alive: NAME, NAME, NAME` before the crash and after the replacement.
    assert_eq!(
        lines_with("all 3 voters are alive"),
        founders + final_voters
    );
    let voter_lists_with_n4 = lines_with(", n4");
    assert_eq!(voter_lists_with_n4, final_voters);

    // Green is read both before and after the replacement.
    assert_eq!(lines_with("reads colour=green"), survivors + final_voters);
    assert_eq!(lines_with("left the cluster"), final_voters);
}
