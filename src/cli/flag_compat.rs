//! Adapts the command line for clap: Go-style flags with one dash, Consul's names, unquoted provider specs, and
//! `~` in paths.

use std::{any::TypeId, ffi::OsString, path::PathBuf};

use chronik_providers::expand_path;
use clap::{
    Command,
    builder::{PathBufValueParser, TypedValueParser as _},
    error::{ContextKind, ContextValue, ErrorKind},
};

/// Commands and flags of Consul and Serf that have another name here, each with the closest equivalent.
const EQUIVALENTS: &[(&str, &str)] = &[
    ("agent", "chronik-agent [OPTIONS]"),
    ("catalog", "servers"),
    ("force-leave", "forget NODE"),
    ("keyring", "keys"),
    ("maint", "maintenance"),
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
    ("--token", "--http-token-file FILE"),
    ("--token-file", "--http-token-file FILE"),
    ("--use", "keys use ID"),
];

/// Commands and flags of Consul and Serf that have no equivalent, with the reason.
const WITHOUT_EQUIVALENT: &[(&[&str], &str)] = &[
    (&["--ui"], "leave it out: the API always serves a status page"),
    (
        &["--rejoin", "--retry-interval", "--retry-max"],
        "leave it out: the agent always rejoins, and never stops trying",
    ),
    (&["kv", "lock"], "the agent stores no data: use the server's own client, such as etcdctl"),
    (
        &["event", "query", "services"],
        "there are no user events, queries or services: publish a value with 'tags set'",
    ),
];

/// Rewrites a command line, including the program's name, into the form that clap expects.
pub(super) fn normalized(words: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let mut words = with_double_dashes(words);
    let has_only_flags = words.get(2).is_none_or(|word| word.as_encoded_bytes().starts_with(b"-"));
    match words.get(1).and_then(|word| word.to_str()) {
        Some("agent") if has_only_flags => drop(words.remove(1)),
        Some("version" | "-v") if words.len() == 2 => words[1] = "--version".into(),
        Some(_) | None => {}
    }
    with_joined_specs(words)
}

/// Joins the `KEY=VALUE` words of an unquoted provider spec. No other argument of that form may follow a spec.
fn with_joined_specs(words: Vec<OsString>) -> Vec<OsString> {
    let is_pair = |word: &str| !word.starts_with('-') && word.contains('=');
    let is_discover = words.get(1).is_some_and(|word| word == "discover");
    let (mut joined, mut rest) = (Vec::<OsString>::new(), words.into_iter().peekable());
    joined.extend(rest.next());
    while let Some(mut word) = rest.next_if(|word| word != "--") {
        let text = word.to_str().unwrap_or_default();
        let expects_spec = is_discover || joined.last().is_some_and(|flag| flag == "--retry-join");
        if text.strip_prefix("--retry-join=").or(expects_spec.then_some(text)).is_some_and(is_pair) {
            while let Some(pair) = rest.next_if(|next| next.to_str().is_some_and(is_pair)) {
                // The shell has removed any quotes around the value.
                let escaped = pair.to_string_lossy().replace('\\', "\\\\").replace('"', "\\\"");
                word.push(format!(" {}\"", escaped.replacen('=', "=\"", 1)));
            }
        }
        joined.push(word);
    }
    joined.into_iter().chain(rest).collect()
}

/// Rewrites `-name` to `--name`, up to the `--` that begins the command of `exec`.
///
/// Clap would parse `-http-addr` as a group of short flags, and print the help for its `h`. The only short flags are
/// `-h` and `-V`, and no value may begin with a dash, so the rewrite is unambiguous.
fn with_double_dashes(words: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let mut words: Vec<_> = words.into_iter().collect();
    for word in words.iter_mut().skip(1).take_while(|word| *word != "--") {
        if matches!(word.as_encoded_bytes(), [b'-', first, _, ..] if first.is_ascii_alphabetic()) {
            *word = ["-".as_ref(), word.as_os_str()].into_iter().collect();
        }
    }
    words
}

/// Makes every path argument of `command` and its subcommands expand `~`, which a shell does not do in `--flag=~/path`.
pub(super) fn with_expanded_paths(command: Command) -> Command {
    command.mut_subcommands(with_expanded_paths).mut_args(|arg| {
        if arg.get_value_parser().type_id() == TypeId::of::<PathBuf>() {
            arg.value_parser(PathBufValueParser::new().try_map(expand_path))
        } else {
            arg
        }
    })
}

/// Replaces clap's guess at an unknown command or flag by what is known about it.
pub(super) fn with_advice(mut error: clap::Error) -> clap::Error {
    let command = error.get(ContextKind::InvalidSubcommand);
    let word = command.or(error.get(ContextKind::InvalidArg)).map(ToString::to_string).unwrap_or_default();
    let tip = if matches!(error.kind(), ErrorKind::UnknownArgument | ErrorKind::InvalidSubcommand) {
        let theirs = word.strip_prefix('-').unwrap_or(&word);
        let equivalent = EQUIVALENTS.iter().find(|(name, _)| *name == word);
        let missing = WITHOUT_EQUIVALENT.iter().find(|(names, _)| names.contains(&word.as_str()));
        (equivalent.map(|(_, ours)| format!("the equivalent of Consul's or Serf's '{theirs}' is '{ours}'")))
            .or(missing.map(|(_, why)| (*why).to_owned()))
    } else if error.kind() == ErrorKind::ArgumentConflict && command.is_some() {
        // Clap takes any stray word for a subcommand. The value of a pair may be a secret.
        let word = word.split_inclusive('=').next().unwrap_or_default();
        error = clap::Error::new(ErrorKind::UnknownArgument);
        error.insert(ContextKind::InvalidArg, ContextValue::String(word.to_owned()));
        Some("put a command before its flags, quote a value with spaces, and write a list as A,B and a switch as --flag=false".to_owned())
    } else {
        (error.kind() == ErrorKind::InvalidValue && word.starts_with("--server <")).then(|| {
            "name the kind of server, as in '--server etcd'; Consul's '-server' is the default here"
                .to_owned()
        })
    };
    if let Some(tip) = tip {
        error.remove(ContextKind::SuggestedArg);
        error.remove(ContextKind::SuggestedSubcommand);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::commands::program;

    #[test]
    fn rewrites_only_long_flags_before_exec_command() {
        let words = "-agent exec -h -for=quorum -timeout 1s --rewrite - -15 -- etcd -name a";
        let expected = "-agent exec -h --for=quorum --timeout 1s --rewrite - -15 -- etcd -name a";
        assert_eq!(with_double_dashes(words.split(' ').map(OsString::from)).join(" ".as_ref()), expected);
    }

    #[test]
    fn commands_have_no_short_flags_or_dash_prefixed_values() {
        let mut commands = vec![program()];
        while let Some(command) = commands.pop() {
            for arg in command.get_arguments() {
                assert!(arg.get_short().is_none() && !arg.is_allow_hyphen_values_set(), "{}", arg.get_id());
            }
            commands.extend(command.get_subcommands().cloned());
        }
    }
}
