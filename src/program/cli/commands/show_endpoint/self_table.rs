//! Prints this agent's identity and state on a terminal.

use std::io;

use chronik_core::membership::ReservedTag;
use chronik_node::api::{
    LocalAgentInfo,
    bootstrap::{Driver, Server},
    hosts::Hosts,
};

use crate::cli::output::{Output, relative_time::ago, table};

type Row = (&'static str, String);

pub(super) fn print(
    me: &LocalAgentInfo,
    hosts: Option<&Hosts>,
    output: &mut Output<'_>,
) -> io::Result<()> {
    let role = match hosts.and_then(|hosts| hosts.get(me.id)) {
        Some(host) => host.role.word().to_owned(),
        None => me.role.to_string(),
    };
    let tags = me
        .tags
        .iter()
        .filter(|(key, _)| !ReservedTag::is_internal(key));

    let mut rows = vec![("Name", me.name.to_string()), ("Id", me.id.to_string())];
    rows.extend(me.former_id.map(|id| ("Former id", id.to_string())));
    rows.extend([
        ("Cluster", me.cluster.to_string()),
        ("Role", role),
        ("State", state(me).to_owned()),
        ("Started", ago(me.started)),
        ("Address", format!("{} ({})", me.addr, me.addr_because)),
        ("Bound to", me.bound.to_string()),
        (
            "Endpoints",
            table::join_pairs(&me.endpoints, output.terminal),
        ),
        ("Tags", table::join_pairs(tags, output.terminal)),
    ]);
    rows.extend(me.driver.iter().flat_map(driver_rows));
    rows.extend(me.server.iter().flat_map(server_rows));

    table::show_pairs(output, rows)
}

fn state(me: &LocalAgentInfo) -> &'static str {
    if me.leaving {
        "leaving"
    } else if me.joined {
        "has joined other agents"
    } else {
        "has not met another agent"
    }
}

fn driver_rows(driver: &Driver) -> Vec<Row> {
    let state = if driver.answers {
        "responds"
    } else {
        "does not respond"
    };
    let mut rows = vec![("Server", format!("{} ({state})", driver.server))];

    rows.extend(
        driver
            .version
            .clone()
            .map(|version| ("Server version", version)),
    );
    rows.extend(driver.user.clone().map(|user| ("Server user", user)));
    rows.extend(driver.group.clone().map(|group| ("Server cluster", group)));
    if driver.answers {
        let leader = match &driver.leader {
            Some(leader) => leader
                .name
                .as_ref()
                .map_or(leader.member.clone(), ToString::to_string),
            None => "none".to_owned(),
        };
        rows.push(("Leader", leader));
        rows.push(("Voters", driver.voters.to_string()));
    }
    rows.extend(
        driver
            .applied_index
            .map(|index| ("Applied index", index.to_string())),
    );

    for trouble in &driver.troubles {
        rows.push(("Problem", trouble.clone()));
    }
    rows
}

fn server_rows(server: &Server) -> Vec<Row> {
    let data = match server.cluster_id {
        _ if !server.has_state => "none".to_owned(),
        Some(cluster) => format!("of cluster {cluster}"),
        None => "present".to_owned(),
    };
    let mut rows = vec![
        ("Server id", server.server_id.clone()),
        ("Server data", data),
    ];

    if let Some(is_up) = server.up {
        let state = if is_up { "up" } else { "down" };
        rows.push(("Server state", state.to_owned()));
    }
    rows
}
