//! Finds settings that are valid, but probably do not mean what was intended.

use std::time::Duration;

use chronik_providers::{Spec, text::unquoted};

use super::{
    address::DEFAULT_GOSSIP_PORT, flags::FLAGS, parsed_settings::ParsedFlags, raw_values::Options,
};
use crate::servers::ServerFlag;

/// Ports that are mistaken for the gossip port, each with the service that uses it.
const SERVICE_PORTS: &[(&str, &str)] = &[
    ("7947", "the agent's HTTP API"),
    ("9092", "Chronik's Kafka API"),
    ("9291", "Chronik's replication"),
    ("5001", "Chronik's Raft"),
    ("2379", "etcd's clients"),
    ("2380", "etcd's peers"),
];

pub(super) fn find(given: &Options, draft: &ParsedFlags) -> Vec<String> {
    let mut found = Vec::new();
    for flag in FLAGS {
        let Some(raw) = given.get(flag.name) else {
            continue;
        };
        let mut warn =
            |problem: &str| found.push(format!("--{}{} {problem}", flag.name, raw.origin()));
        let value = flag.show_parsed(draft).join(",");
        if draft.backup.url.is_none()
            && [
                "backup-interval",
                "backup-retention",
                "backup-compression",
                "backup-record-only",
            ]
            .contains(&flag.name)
        {
            warn("has no effect, and no backups are taken: add --backup URL");
        }
        if flag.value_name().starts_with("DURATION")
            && raw.values.iter().any(|it| it.trim().ends_with('M'))
        {
            warn(&format!(
                "has the ambiguous unit `M`, and is read as {value}: write `min` or `months`"
            ));
        } else if flag.name == "backup-retention"
            && draft.backup.retention < Duration::from_hours(1)
        {
            warn(&format!(
                "is {value}, which is less than an hour: `m` means minutes; for months, write `months`"
            ));
        }
        if flag.name == "node-name" && unquoted(&value) != value {
            warn("has quotes, which are part of the name: leave them out");
        }
        if flag.name == "server"
            && draft.server.as_ref().is_some_and(ServerFlag::is_api)
            && draft.endpoints.is_empty()
        {
            warn(
                "is api, but the other servers learn no address of this one: add --endpoint NAME=:PORT",
            );
        }
    }
    for (key, value) in &draft.tags {
        if value
            .split_once(',')
            .is_some_and(|(_, rest)| rest.contains('='))
        {
            found.push(format!(
                "--tag {key}={value} is one tag, with commas in its value: repeat --tag for each tag"
            ));
        }
    }
    let join = Spec::of_addrs(&draft.join).ok();
    for (flag, spec) in draft
        .retry_join
        .iter()
        .map(|it| ("retry-join", it))
        .chain(join.iter().map(|it| ("join", it)))
    {
        let doubts = spec
            .doubts()
            .into_iter()
            .chain(service_port(spec, draft.bind.port()));
        found.extend(doubts.map(|doubt| format!("--{flag}: {doubt}")));
    }
    found
}

/// Returns a warning if a spec sends gossip to the default port of another service.
fn service_port(spec: &Spec, gossip_port: u16) -> Option<String> {
    // Agents on other ports, as on a shared host, can have any port.
    (gossip_port == DEFAULT_GOSSIP_PORT).then_some(())?;
    let text = spec.to_string();
    let seeds = text.split_once(" addrs=").map(|(_, list)| {
        list.split([',', ' ', '"'])
            .filter_map(|it| it.rsplit_once(':'))
    });
    let key = text
        .split(' ')
        .filter_map(|pair| pair.strip_prefix("port="));
    let mut ports = seeds.into_iter().flatten().map(|(_, port)| port).chain(key);
    let (port, owner) =
        ports.find_map(|port| SERVICE_PORTS.iter().find(|(known, _)| *known == port))?;
    Some(format!(
        "{port} is the port of {owner}, but seeds need the agents' gossip port: leave it out to use {gossip_port}"
    ))
}
