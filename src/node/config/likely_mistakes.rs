//! Finds settings that are valid, but probably do not mean what was intended.

use std::time::Duration;

use chronik_core::node::Role;
use chronik_os::spelling::ip_and_port;
use chronik_providers::{Spec, text::unquoted};
use chronik_servers::ServerFlag;

use super::{
    address::DEFAULT_GOSSIP_PORT,
    flag_definition::{Flag, Origin, RawFlagValues},
    flags::FLAGS,
    parsed_settings::ConfigBuilder,
    raw_values::Options,
};

/// Ports that are mistaken for the gossip port, each with the service that uses it.
const SERVICE_PORTS: &[(&str, &str)] = &[
    ("7947", "the agent's HTTP API"),
    ("9092", "Chronik's Kafka API"),
    ("9291", "Chronik's replication"),
    ("5001", "Chronik's Raft"),
    ("2379", "etcd's clients"),
    ("2380", "etcd's peers"),
];

/// Number of places at which a value is tried as two. Each costs two parses, and a real mistake shows early.
const MAX_SPLITS: usize = 32;

/// Returns a warning for each likely mistake. `flags` are the parsed values of `given`.
pub(super) fn find(given: &Options, flags: &ConfigBuilder) -> Vec<String> {
    let mut warnings = Vec::new();

    for flag in FLAGS {
        let Some(raw) = given.get(flag.name) else {
            continue;
        };
        for problem in flag_problems(flag, raw, flags) {
            warnings.push(format!("--{}{} {problem}", flag.name, raw.origin()));
        }
    }

    warnings.extend(endpoint_warnings(flags));

    let gossip_port = flags.bind.port();
    for spec in &flags.retry_join {
        warnings.extend(spec_warnings("retry-join", spec, gossip_port));
    }
    // This treats the `--join` addresses as a static provider. Invalid ones are an error that `Config` reports.
    if let Ok(Some(spec)) = flags.join_spec() {
        warnings.extend(spec_warnings("join", &spec, gossip_port));
    }
    warnings
}

/// Returns the likely mistakes in one flag that was given as `raw`, each phrased to follow the flag's name.
fn flag_problems(flag: &Flag, raw: &RawFlagValues, flags: &ConfigBuilder) -> Vec<String> {
    let mut problems = Vec::from_iter(merged_values(flag, raw));
    let value = flag.show(flags).join(",");

    let needs_backup = matches!(
        flag.name,
        "backup-interval" | "backup-retention" | "backup-compression" | "backup-record-only"
    );
    if needs_backup && flags.backup.url.is_none() {
        problems.push("has no effect, and no backups are taken: add --backup URL".to_owned());
    }

    // An observer may share its file with the servers.
    if flags.server.is_none() && flags.role == Role::Server {
        if flag.name == "voters" {
            problems.push("has no effect without --server: use --bootstrap-expect".to_owned());
        }
        if matches!(
            flag.name,
            "server-timeout" | "auto-defrag" | "no-periodic-comparison"
        ) && !value.is_empty()
        {
            problems.push("has no effect without --server: leave it out".to_owned());
        }
    }
    if flag.name == "replace-failed" && flags.replace_voters {
        problems.push("does not delay or stop --replace-voters: leave one of them out".to_owned());
    }

    // The parser reads `M` as months and `m` as minutes, which are easily confused.
    let is_duration = flag.value_name().starts_with("DURATION");
    if is_duration && raw.values.iter().any(|text| text.trim().ends_with('M')) {
        problems.push(format!(
            "has the ambiguous unit `M`, and is read as {value}: write `min` or `months`"
        ));
    } else if flag.name == "backup-retention" && flags.backup.retention < Duration::from_hours(1) {
        problems.push(format!(
            "is {value}, which is less than an hour: `m` means minutes; for months, write `months`"
        ));
    }

    if flag.name == "node-name" && unquoted(&value) != value {
        problems.push("has quotes, which are part of the name: leave them out".to_owned());
    }

    let is_api = flags.server.as_ref().is_some_and(ServerFlag::is_api);
    if flag.name == "server" && is_api && flags.endpoints.is_empty() {
        let problem = "is api, but the other servers learn no address of this one: \
                       add --endpoint NAME=:PORT";
        problems.push(problem.to_owned());
    }
    problems
}

/// Describes the first value of a list that looks like several with a wrong separator. It stays one value, because a
/// tag, a command or a path may contain any separator.
fn merged_values(flag: &Flag, raw: &RawFlagValues) -> Option<String> {
    let separator = flag.arity.variable_separator()?;
    // A spec may list several addresses, and its parser refuses a second provider.
    if flag.name == "retry-join" {
        return None;
    }

    let merged = raw.values.iter().find(|value| reads_as_two(flag, value))?;
    // This form has its secrets masked.
    let shown = flag
        .show(&flag.parse(std::slice::from_ref(merged))?)
        .concat();
    let fix = match raw.origin {
        Origin::Flag => format!("repeat --{} for each", flag.name),
        Origin::Environment => format!("separate them with `{separator}`"),
        Origin::File(_) => "write them as a list".to_owned(),
    };
    Some(format!(
        "has the single value `{shown}`, which looks like several: {fix}"
    ))
}

/// Returns true if a common separator outside of quotes divides `value` into two that are valid for `flag`.
fn reads_as_two(flag: &Flag, value: &str) -> bool {
    const QUOTES: [char; 2] = ['"', '\''];
    let is_separator = |char: char| char.is_whitespace() || matches!(char, ',' | ';');
    let is_valid = |part: &str| !part.is_empty() && flag.accepts(&[part.to_owned()]);

    value
        .match_indices(is_separator)
        .take(MAX_SPLITS)
        .any(|(at, separator)| {
            let head = &value[..at];
            let tail = &value[at + separator.len()..];
            let has_open_quote = QUOTES
                .iter()
                .any(|quote| head.matches(*quote).count() % 2 == 1);
            let is_quoted = has_open_quote || tail.trim_start().starts_with(QUOTES);
            !is_quoted && is_valid(head) && is_valid(tail)
        })
}

/// Returns a warning for each endpoint whose host would lead a client to itself.
fn endpoint_warnings(flags: &ConfigBuilder) -> Vec<String> {
    let is_loopback = |text: &str| ip_and_port(text).is_some_and(|(ip, _)| ip.is_loopback());
    let is_on_one_host = flags.bind.ip().is_loopback()
        || flags
            .advertise
            .as_ref()
            .is_some_and(|address| is_loopback(&address.to_string()));

    let mut warnings = Vec::new();
    for endpoint in &flags.endpoints {
        let Some((ip, _)) = endpoint.host.as_deref().and_then(ip_and_port) else {
            continue;
        };
        if ip.is_unspecified() || (ip.is_loopback() && !is_on_one_host) {
            warnings.push(format!(
                "--endpoint {endpoint} cannot be reached from other hosts: \
                 write {}=:{} to publish the advertised address",
                endpoint.name, endpoint.port
            ));
        }
    }
    warnings
}

/// Returns the warnings about one seed provider, which was given with the flag `flag`.
fn spec_warnings(flag: &str, spec: &Spec, gossip_port: u16) -> Vec<String> {
    let mut doubts = spec.doubts();
    if let Some(doubt) = service_port(spec, gossip_port) {
        doubts.push(doubt);
    }
    doubts
        .iter()
        .map(|doubt| format!("--{flag}: {doubt}"))
        .collect()
}

/// Returns a warning if a spec sends gossip to the default port of another service.
fn service_port(spec: &Spec, gossip_port: u16) -> Option<String> {
    // Agents on other ports, as on a shared host, can have any port.
    if gossip_port != DEFAULT_GOSSIP_PORT {
        return None;
    }

    // A port is part of an address in `addrs=`, or the value of `port=`.
    let text = spec.to_string();
    let mut ports = Vec::new();
    if let Some((_, list)) = text.split_once(" addrs=") {
        let addrs = list.split([',', ' ', '"']);
        ports.extend(
            addrs
                .filter_map(|addr| addr.rsplit_once(':'))
                .map(|(_, port)| port),
        );
    }
    ports.extend(
        text.split(' ')
            .filter_map(|pair| pair.strip_prefix("port=")),
    );

    let (port, owner) = ports
        .into_iter()
        .find_map(|port| SERVICE_PORTS.iter().find(|(known, _)| *known == port))?;
    Some(format!(
        "{port} is the port of {owner}, but seeds need the agents' gossip port: \
         leave it out to use {gossip_port}"
    ))
}
