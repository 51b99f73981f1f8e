//! Interrupted bootstraps of real RabbitMQ servers. The conformance suite covers everything after the bootstrap.

use super::{
    documented_cluster::{DocumentedCluster, DocumentedHost, TIMEOUT},
    require_commands,
};
use crate::{
    api::bootstrap::{PEEK_DECISION_PATH, wait_until},
    daemon::free_port,
    support::{process::run, wait::poll_until},
};

/// The real server script in Debian's package. The wrapper on `PATH` drops root privileges, and then cannot read the
/// test's files.
const SERVER: &str = "/usr/lib/rabbitmq/bin/rabbitmq-server";

fn site(more: &[&str]) -> DocumentedCluster {
    require_commands(&[(SERVER, "rabbitmq-server"), ("epmd", "erlang-base")]);
    let places = &[
        ("--server rabbitmq", "--server rabbitmq=ADDR:25672"),
        ("/var/lib/rabbitmq", "DIR/data"),
        ("-- rabbitmq-server", "-- /usr/lib/rabbitmq/bin/rabbitmq-server"),
    ];
    DocumentedCluster::from_page(include_str!("../../docs/servers/rabbitmq.md"), places, more)
}

/// Starts the server on this host for the first time. A host normally has one epmd, in which only one node may be
/// called `rabbit`. Here each server has its own epmd, and its peers reach it on the documented port.
fn start(host: &mut DocumentedHost) {
    let names = free_port();
    let addr = host.addr.replace('.', ",");
    let erlang = format!(
        "+S 1:1 +SDcpu 1:1 -start_epmd false -erl_epmd_port 25672 -kernel inet_dist_use_interface {{{addr}}}"
    );
    let home = host.agent.dir.0.display().to_string();
    host.set_env("HOME", &home);
    host.set_env("RABBITMQ_LOG_BASE", &home);
    host.set_env("RUNNING_UNDER_SYSTEMD", "1");
    host.set_env("ERL_CRASH_DUMP", "/dev/null");
    host.set_env("ERL_EPMD_PORT", &names.to_string());
    // This port is unused but must be free; an ephemeral port might be taken by then.
    host.set_env("RABBITMQ_DIST_PORT", "25673");
    host.set_env("RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS", &erlang);
    host.add_companion(&format!("exec epmd -port {names}"));
    host.exec();
}

/// The data written so far belongs to no listed member, and must not be mistaken for that of a removed member.
#[test]
fn rabbitmq_is_restarted_after_crash_in_first_start() {
    let site = site(&[]);
    let mut hosts = site.hosts();
    hosts.iter_mut().for_each(start);
    let first = &wait_until(&hosts[0].agent, PEEK_DECISION_PATH, |answer| answer["founders"].is_array())["founders"]
        [0]["name"];
    let late = &mut hosts[if first == "c" { 1 } else { 2 }];
    let nodes_own = late.data().join(format!("mnesia/rabbit@{}", late.addr));
    poll_until(TIMEOUT, || if nodes_own.exists() { Ok(()) } else { Err(late.server_log()) });
    late.kill_server();
    late.exec();
    hosts.iter().for_each(|host| host.wait_for_voters(&["a", "b", "c"]));
}

/// All other founders wait for the first, because two nodes that start simultaneously may form two clusters.
#[test]
fn first_founder_lost_before_start_is_excluded() {
    let site = site(&[]);
    let mut hosts = site.hosts();
    for host in &hosts {
        wait_until(&host.agent, PEEK_DECISION_PATH, |answer| answer["decision"] == "bootstrap");
    }
    let first = &hosts[0].agent.get(PEEK_DECISION_PATH).json()["founders"][0]["name"];
    let at = ["a", "b", "c"].iter().position(|name| first == name).unwrap();
    let mut gone = hosts.remove(at);
    gone.kill();
    hosts.iter_mut().for_each(start);
    let lack = format!("no node runs at {}:25672", gone.addr);
    poll_until(TIMEOUT, || {
        let log = hosts[0].server_log();
        if log.contains(&lack) && log.contains("bootstrap override --founders") { Ok(()) } else { Err(log) }
    });
    let ids = hosts.iter().map(|host| host.agent.get("/v1/self").json()["id"].as_str().unwrap().to_owned());
    let ids = ids.collect::<Vec<_>>().join(",");
    let ended = run(["bootstrap", "override", "--founders", &ids, "--yes", &hosts[0].agent.http_flag()]);
    assert_eq!(ended.code, 0, "{ended:?}");
    let names: Vec<&str> = ["a", "b", "c"].into_iter().filter(|name| first != name).collect();
    hosts.iter().for_each(|host| host.wait_for_voters(&names));
}
