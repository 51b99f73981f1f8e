//! Finds the setting that an unknown flag, variable or key of the config file stands for.

use chronik_providers::misspelling_of;

use super::flags::{FLAGS, find_flag};

/// Commands and flags of Consul and Serf that have another name here, each with the closest equivalent.
pub const EQUIVALENTS: &[(&str, &str)] = &[
    ("agent", "chronik-agent [OPTIONS]"),
    ("catalog", "servers"),
    ("force-leave", "forget NODE"),
    ("keyring", "keys"),
    ("maint", "drain"),
    ("operator", "voters"),
    ("reload", "config reload"),
    ("snapshot", "backup"),
    ("validate", "--check --config FILE"),
    ("watch", "monitor"),
    ("--bootstrap", "--bootstrap-expect 1"),
    ("--client", "--http ADDR:PORT"),
    ("--config-dir", "--config FILE"),
    ("--config-file", "--config FILE"),
    ("--data-dir", "--state-dir DIR"),
    ("--delete", "tags unset KEY"),
    ("--detailed", "members --format wide"),
    ("--dev", "chronik-agent demo"),
    ("--discover", "--retry-join provider=mdns service=NAME"),
    ("--dns-port", "--dns ADDR:PORT"),
    ("--encrypt", "--encrypt-key-file FILE"),
    ("--event-handler", "--on EVENT=CMD"),
    ("--http-addr", "--http ADDR:PORT"),
    ("--http-port", "--http ADDR:PORT"),
    ("--iface", "--advertise INTERFACE"),
    ("--install", "keys install FILE"),
    ("--join-wan", "--join ADDR --datacenter NAME"),
    ("--keyring-file", "--encrypt-key-file FILE"),
    ("--list", "keys list"),
    ("--log-json", "--log-format json"),
    ("--node", "--node-name NAME"),
    ("--node-meta", "--tag KEY=VALUE"),
    ("--remove", "keys remove ID"),
    ("--retry-join-wan", "--retry-join SPEC --datacenter NAME"),
    ("--rpc-addr", "--http ADDR:PORT"),
    ("--rpc-auth", "--http-token-file FILE"),
    ("--serf-lan-bind", "--bind ADDR:PORT"),
    ("--serf-lan-port", "--bind ADDR:PORT"),
    ("--set", "tags set KEY=VALUE"),
    ("--snapshot", "--state-dir DIR"),
    ("--tags-file", "--persist-tags"),
    ("--token", "--http-token-file FILE"),
    ("--token-file", "--http-token-file FILE"),
    ("--use", "keys use ID"),
];

/// Names that other programs use or that are natural guesses, each with the flag to use.
const GUESSES: &[(&[&str], &str)] = &[
    (
        &[
            "seed",
            "seeds",
            "peer",
            "peers",
            "discovery",
            "start-join",
            "initial-cluster",
        ],
        "--retry-join SPEC",
    ),
    (
        &[
            "provider",
            "tag-key",
            "tag-value",
            "region",
            "aws-region",
            "retry-join-ec2",
        ],
        "--retry-join \"provider=aws tag_key=KEY tag_value=VALUE\"",
    ),
    (
        &[
            "expect",
            "cluster-size",
            "size",
            "nodes",
            "replicas",
            "quorum",
        ],
        "--bootstrap-expect N",
    ),
    (
        &[
            "port",
            "gossip-port",
            "listen",
            "bind-addr",
            "bind-address",
            "bind-port",
        ],
        "--bind ADDR:PORT",
    ),
    (
        &[
            "advertise-addr",
            "advertise-address",
            "advertised-addr",
            "interface",
        ],
        "--advertise ADDR",
    ),
    (
        &["api", "api-addr", "api-port", "client-addr"],
        "--http ADDR:PORT",
    ),
    (&["name", "hostname", "node-id"], "--node-name NAME"),
    (&["event-handlers", "watches"], "--on EVENT=CMD"),
    (&["service", "services"], "--endpoint NAME=:PORT"),
    (&["checks"], "--endpoint-check NAME=tcp"),
    (&["snapshot-path"], "--state-dir DIR"),
    (&["cluster-name"], "--cluster NAME"),
    (
        &[
            "key",
            "key-file",
            "gossip-key",
            "encrypt-key",
            "encryption-key",
        ],
        "--encrypt-key-file FILE",
    ),
    (&["debug", "verbose"], "--log-level debug"),
];

/// Returns the flag, with an example value, for a name that no setting has but that people try.
pub fn guess(name: &str) -> Option<&'static str> {
    let name = flag_spelling(name);
    GUESSES
        .iter()
        .find(|(names, _)| names.contains(&name.as_str()))
        .map(|(_, usage)| *usage)
}

/// Returns the name of the setting that `name` means, if it is a known synonym or a misspelling.
pub(super) fn setting(name: &str) -> Option<&'static str> {
    let name = flag_spelling(name);

    if let Some(flag) = find_flag(&name) {
        return Some(flag.name);
    }
    if let Some(setting) = synonym(&name) {
        return Some(setting);
    }
    misspelling_of(&name, FLAGS.iter().map(|flag| flag.name))
}

/// Returns the setting that the tables of guesses and equivalents give for `name`, unless they give a command.
fn synonym(name: &str) -> Option<&'static str> {
    let equivalent = EQUIVALENTS
        .iter()
        .find(|(theirs, _)| theirs.strip_prefix("--") == Some(name))
        .map(|(_, ours)| *ours);
    let usage = guess(name).or(equivalent)?;

    let first_word = usage.split(' ').next()?;
    let flag = find_flag(first_word.strip_prefix("--")?)?;
    Some(flag.name)
}

fn flag_spelling(name: &str) -> String {
    name.trim_start_matches('-')
        .replace('_', "-")
        .to_lowercase()
}
