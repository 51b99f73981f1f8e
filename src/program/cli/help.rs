//! Provides the command groups, examples and exit codes shown in `--help` and the manual.

#[cfg(test)]
mod reference;

use std::{ffi::OsString, fmt::Write as _};

use clap::{Arg, ArgAction, Command};

/// The subcommands that most users need.
const COMMON_COMMANDS: &[&str] = &[
    "members",
    "quorum",
    "status",
    "discover",
    "exec",
    "demo",
    "secrets",
    "setup",
    "servers",
    "backup",
    "maintenance",
];

/// The main uses as (command line, explanation), which come first in the help and among the manual's examples.
pub(super) const FIRST_STEPS: &[(&str, &str)] = &[
    (
        "chronik-agent --retry-join \"provider=aws tag_key=chronik tag_value=server\"",
        "finds the other hosts by their EC2 tag",
    ),
    (
        "chronik-agent --retry-join SPEC --bootstrap-expect 3 \
         --server chronik \\\n    --server-secret-file FILE",
        "runs beside Chronik, as a sidecar container or a service",
    ),
    (
        "chronik-agent exec --attest /var/lib/chronik -- chronik-server start",
        "starts Chronik once the agents agree on its cluster",
    ),
    (
        "curl localhost:7947/v1/members",
        "lists the agents as JSON; your own server asks /v1/peers for its peers",
    ),
];

const COMMON_FLAGS: &str = "
Common flags of the agent:
  --retry-join <SPEC>        Where to find the other agents: addresses, or a provider spec
  --bootstrap-expect <N>     Number of voters that form the cluster
  --server <KIND>            Kind of the local server, such as chronik or etcd
  --encrypt-key-file <FILE>  Gossip key from `keygen`, which automatic repair requires
  --backup <URL>             Shared directory or bucket for backups
  --config <FILE>            Read flags from a TOML file
  --check                    Check the configuration, and exit
";

/// The other flags that a sidecar commonly needs.
const SIDECAR_FLAGS: &str = "
More flags of the sidecar:
  --cluster <NAME>           Agents with different cluster names never merge
  --node-name <NAME>         Name of this member; by default, the host's name
  --role observer            Only gossip and answer queries, and never vote
  --replace-voters           Move a vote whenever its host stops or fails
  --bind <ADDR[:PORT]>       Listen address for gossip; 0.0.0.0:7946 by default
  --advertise <ADDR[:PORT]>  Address at which the other agents reach this one
  --http <ADDR:PORT>         Listen address of the API; 127.0.0.1:7947 by default
  --http-token-file <FILE>   Token that protects the API
  --dns <ADDR:PORT>          Answer DNS queries for members and services
  --tag <KEY=VALUE>          Metadata to publish
  --endpoint <NAME=:PORT>    Address of a local service to publish
  --endpoint-check <CHECK>   Check of that service, such as web=http:/health
  --on <EVENT=CMD>           Shell command to run on an event
  --state-dir <DIR>          Directory for the agent's identity and state
  --log-level <LEVEL>        error, warn, info, debug or trace
";

/// The other subcommands, grouped by purpose for `--help`.
const GROUPS: &[(&str, &[&str])] = &[
    (
        "The servers' cluster, in more detail than `status`",
        &["voters", "bootstrap", "clone"],
    ),
    (
        "All agents",
        &["join", "forget", "event", "keys", "reachability", "rtt"],
    ),
    (
        "This agent",
        &[
            "config",
            "tags",
            "drain",
            "discovery",
            "self",
            "info",
            "monitor",
            "debug",
            "leave",
        ],
    ),
    ("For scripts and probes", &["peers", "wait", "health"]),
    (
        "Without an agent",
        &[
            "keygen",
            "tls",
            "eject",
            "copy-binary",
            "completions",
            "man",
        ],
    ),
];

/// Usage examples as (subcommand, arguments, explanation). An empty subcommand means the agent itself.
/// `tests/conformance/test_help.py` runs them.
pub(super) const EXAMPLES: &[(&str, &str, &str)] = &[
    (
        "",
        "--retry-join host-1,host-2,host-3 --bootstrap-expect 3 --server etcd \
         --tls-ca-file /etc/chronik-agent/ca.pem",
        "runs on each of three hosts, with a CA from `tls init`; `exec` then starts etcd",
    ),
    (
        "",
        "--check --config /etc/chronik-agent.toml",
        "shows what the agent would do at startup, and any configuration \
        problems",
    ),
    (
        "secrets",
        "secrets create cluster.secrets",
        "run once, and copy the file to every host",
    ),
    (
        "setup",
        "setup --secrets cluster.secrets --retry-join host-1,host-2,host-3",
        "run on every host, including later ones; add --backup URL for backups",
    ),
    (
        "status",
        "status --watch",
        "shows the cluster's health and what to do, and again after each change",
    ),
    (
        "members",
        "members --status failed",
        "lists failed members; exit code 2 if there are none",
    ),
    (
        "members",
        "members --format template --template '{{ name }} {{ addr }}'",
        "prints one line per member, for scripts",
    ),
    (
        "servers",
        "servers --watch",
        "lists the usable servers, and again after each change",
    ),
    (
        "quorum",
        "quorum --watch",
        "shows the quorum status, and again after each change",
    ),
    (
        "bootstrap",
        "bootstrap",
        "shows the bootstrap decision, and why the server is waiting",
    ),
    (
        "voters",
        "voters replace host-2",
        "replaces a dead voter with a server that is waiting to join",
    ),
    (
        "wait",
        "wait --for quorum --timeout 5m",
        "blocks until there is a majority; exit code 3 after 5 minutes",
    ),
    (
        "peers",
        "peers --data-dir /var/lib/my-server",
        "waits for a seat, and prints the peers and whether to create the cluster",
    ),
    (
        "exec",
        "exec --attest /var/lib/chronik -- chronik-server start",
        "waits for the decision of an agent with --server chronik, then runs Chronik",
    ),
    (
        "exec",
        "exec -- etcd --data-dir /var/lib/etcd --listen-peer-urls http://0.0.0.0:2380 \
         --listen-client-urls http://0.0.0.0:2379",
        "waits for an agent with --server etcd and --tls-ca-file, then runs etcd with TLS",
    ),
    (
        "health",
        "health --for vote",
        "healthy once the server is a voter",
    ),
    (
        "monitor",
        "monitor --since 1h",
        "shows the last hour's events, then streams new ones",
    ),
    (
        "event",
        "event deploy v2",
        "runs the handlers for user:deploy on every agent",
    ),
    (
        "forget",
        "forget host-2",
        "removes a dead member from every agent's member list",
    ),
    (
        "maintenance",
        "maintenance run -- systemctl reboot",
        "reboots when the cluster can do without this host",
    ),
    (
        "maintenance",
        "maintenance on --for 30m",
        "pauses automatic voter replacement for 30 minutes",
    ),
    ("backup", "backup now", "takes a backup"),
    (
        "backup",
        "backup restore",
        "after the loss of a majority, shows what a recovery would lose",
    ),
    (
        "clone",
        "clone detach",
        "turns copies of a cluster's disks into an independent cluster",
    ),
    (
        "tags",
        "tags set release=v2",
        "sets a tag until the agent restarts",
    ),
    (
        "config",
        "config show",
        "each setting and where it comes from",
    ),
    (
        "config",
        "config reload",
        "reloads the configuration file atomically",
    ),
    (
        "discover",
        "discover 'provider=static addrs=host-1,host-2'",
        "shows the addresses that a provider spec finds, and any errors",
    ),
    (
        "tls",
        "tls issue app",
        "writes a client certificate to the current directory",
    ),
    ("keys", "keys list", "which keys each member has"),
    (
        "debug",
        "debug bundle --output -",
        "prints all of the agent's diagnostics, without secrets",
    ),
];

/// Exit codes and their meanings.
pub(super) const EXIT_CODES: &[(u8, &str)] = &[
    (0, "done"),
    (1, "failed"),
    (
        2,
        "nothing matched; for `quorum` and `status`: there is no quorum",
    ),
    (3, "timed out"),
    (4, "a provider failed"),
    (5, "for `status`: the cluster is degraded"),
    (
        64,
        "invalid usage or configuration: the message names the flag, the value and the fix",
    ),
];

/// The room for an example's arguments in a terminal of 80 columns.
const MAX_EXAMPLE_LEN: usize = 64;

const WRITE_INFALLIBLE: &str = "writing to a String cannot fail";

/// How much the program's own help shows. Each level begins with the one before it.
#[derive(Debug, Clone, Copy)]
pub(super) enum HelpLevel {
    /// `-h`: the first steps, and the common commands and flags.
    Summary,
    /// `--help`: every command, and the sidecar's flags.
    Sidecar,
    /// `--help-all`: every command, and every flag with its description, default and variable.
    All,
}

impl HelpLevel {
    pub(super) fn requested_by(words: &[OsString]) -> Self {
        if words.iter().any(|word| word == "--help-all") {
            Self::All
        } else if words.iter().any(|word| word == "-h") {
            Self::Summary
        } else {
            Self::Sidecar
        }
    }
}

/// Returns `program` with its subcommands grouped in the help text and examples appended to each command's help.
pub(super) fn with_grouped_help(program: Command, level: HelpLevel) -> Command {
    let mut text =
        "{about-with-newline}\n{usage-heading} chronik-agent [OPTIONS]   Run the agent\n       \
                    chronik-agent <COMMAND>   Run a command; each has its own --help\n"
            .to_owned();
    text += "\nGet started:\n";
    for (command, meaning) in FIRST_STEPS {
        writeln!(text, "  {command}\n      {meaning}").expect(WRITE_INFALLIBLE);
    }
    text += &group(&program, "Common commands", COMMON_COMMANDS);
    text += COMMON_FLAGS;

    match level {
        HelpLevel::Summary => {
            text += "\nUse --help for all commands and more flags, and --help-all for every flag.";
        }
        HelpLevel::Sidecar => {
            text += SIDECAR_FLAGS;
            text += "\nUse --help-all for every flag.\n";
            text += &other_commands(&program);
            text += &format!("{{after-help}}\n\n{}", examples(""));
        }
        HelpLevel::All => {
            text += &other_commands(&program);
            text += &format!("\n{{all-args}}{{after-help}}\n\n{}", examples(""));
        }
    }

    let help_all = Arg::new("help-all")
        .long("help-all")
        .action(ArgAction::HelpShort)
        .help("Print help with every flag");

    // The subcommands are hidden from clap's own list, because the groups above replace it.
    program
        .arg(help_all)
        .mut_subcommands(|command| with_examples(command).hide(true))
        .help_template(text)
}

fn other_commands(program: &Command) -> String {
    GROUPS
        .iter()
        .map(|(title, names)| group(program, title, names))
        .collect()
}

/// Appends a subcommand's examples, if it has any, to its help.
fn with_examples(command: Command) -> Command {
    let has_examples = EXAMPLES
        .iter()
        .any(|(name, ..)| *name == command.get_name());
    if !has_examples {
        return command;
    }

    let mut after_help = match command.get_after_help() {
        Some(text) => format!("{text}\n\n"),
        None => String::new(),
    };
    after_help += &examples(command.get_name());
    command.after_help(after_help)
}

/// Lists the subcommands `names` under a title, each with a short description.
fn group(program: &Command, title: &str, names: &[&str]) -> String {
    let mut text = format!("\n{title}:\n");
    for command in names
        .iter()
        .filter_map(|name| program.find_subcommand(name))
    {
        let about = command
            .get_about()
            .map(ToString::to_string)
            .unwrap_or_default();
        // List only the first clause. The subcommand's own help shows the rest.
        let about = about.split([';', ':']).next().unwrap_or_default();
        writeln!(text, "  {:<13} {about}", command.get_name()).expect(WRITE_INFALLIBLE);
    }
    text
}

fn examples(name: &str) -> String {
    let mut text = "Examples:".to_owned();
    for (_, command, meaning) in EXAMPLES.iter().filter(|(of, ..)| *of == name) {
        // Clap would wrap a long line without a backslash, so that it could not be pasted.
        let command = if command.len() > MAX_EXAMPLE_LEN {
            command
                .replace(" --", " \\\n    --")
                .replace(" \\\n    -- ", " -- ")
        } else {
            (*command).to_owned()
        };
        write!(text, "\n  chronik-agent {command}\n      {meaning}").expect(WRITE_INFALLIBLE);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::commands;

    #[test]
    fn every_command_is_in_one_group() {
        let program = commands::program();
        let mut grouped: Vec<&str> = GROUPS
            .iter()
            .flat_map(|(_, names)| names.iter().copied())
            .collect();
        grouped.extend(COMMON_COMMANDS);
        grouped.sort_unstable();

        let mut defined: Vec<&str> = program.get_subcommands().map(Command::get_name).collect();
        defined.sort_unstable();

        assert_eq!(grouped, defined);
    }

    #[test]
    fn every_flag_in_the_short_help_exists() {
        let program = commands::program();
        let first_steps = FIRST_STEPS.iter().map(|(line, _)| *line);

        for text in first_steps.chain([COMMON_FLAGS, SIDECAR_FLAGS]) {
            // The flags are the agent's, unless the second word names a subcommand.
            let second_word = text.split_whitespace().nth(1).unwrap();
            let command = program.find_subcommand(second_word).unwrap_or(&program);
            let flags = text
                .split_whitespace()
                .take_while(|word| *word != "--")
                .filter_map(|word| word.strip_prefix("--"));

            for flag in flags {
                assert!(
                    command
                        .get_arguments()
                        .any(|arg| arg.get_long() == Some(flag)),
                    "{flag}"
                );
            }
        }
    }

    #[test]
    fn every_example_parses_as_its_command() {
        for (subcommand, example, _explanation) in EXAMPLES {
            // Split the example as a shell would. Only its last argument may be quoted.
            let (plain, quoted) = example.split_once('\'').unwrap_or((example, ""));
            let quoted = quoted.strip_suffix('\'');
            let words = ["chronik-agent"]
                .into_iter()
                .chain(plain.split_whitespace())
                .chain(quoted);

            let parsed = commands::program().try_get_matches_from(words);
            let parsed = parsed.unwrap_or_else(|error| panic!("{example}: {error}"));

            // An example for the agent itself has an empty subcommand.
            assert_eq!(
                parsed.subcommand_name().unwrap_or_default(),
                *subcommand,
                "{example}"
            );
        }
    }
}
