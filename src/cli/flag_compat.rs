//! Adapts the command line for clap: Go-style flags with one dash, Consul's flag names, and `~` in paths.

use std::{any::TypeId, ffi::OsString, path::PathBuf};

use chronik_providers::expand_path;
use clap::{
    Command,
    builder::{PathBufValueParser, TypedValueParser as _},
    error::{ContextKind, ContextValue, ErrorKind},
};

/// Flags of Consul and Serf that have another name here, each with the closest equivalent.
const EQUIVALENTS: &[(&str, &str)] = &[
    ("--bootstrap", "--bootstrap-expect 1"),
    ("--client", "--http ADDR:PORT"),
    ("--config-dir", "--config FILE"),
    ("--config-file", "--config FILE"),
    ("--data-dir", "--state-dir DIR"),
    ("--datacenter", "--cluster NAME"),
    ("--encrypt", "--encrypt-key-file FILE"),
    ("--event-handler", "--on EVENT=CMD"),
    ("--http-addr", "--http ADDR:PORT"),
    ("--http-port", "--http ADDR:PORT"),
    ("--keyring-file", "--encrypt-key-file FILE"),
    ("--log-json", "--log-format json"),
    ("--node", "--node-name NAME"),
    ("--node-meta", "--tag KEY=VALUE"),
    ("--rpc-addr", "--http ADDR:PORT"),
    ("--serf-lan-bind", "--bind ADDR:PORT"),
    ("--serf-lan-port", "--bind ADDR:PORT"),
    ("--token", "--http-token-file FILE"),
    ("--token-file", "--http-token-file FILE"),
];

/// Rewrites `-name` to `--name`, up to the `--` that begins the command of `exec`.
///
/// Clap would parse `-http-addr` as a group of short flags, and print the help for its `h`. The only short flags are
/// `-h` and `-V`, and no value may begin with a dash, so the rewrite is unambiguous.
pub(super) fn with_double_dashes(words: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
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

/// Replaces clap's guess at an unknown flag by the known equivalent, if there is one.
pub(super) fn with_equivalent(mut error: clap::Error) -> clap::Error {
    let flag = error.get(ContextKind::InvalidArg).map(ToString::to_string).unwrap_or_default();
    let equivalent = EQUIVALENTS.iter().find(|(theirs, _)| *theirs == flag);
    if let Some((_, ours)) = equivalent.filter(|_| error.kind() == ErrorKind::UnknownArgument) {
        let tip = format!("the equivalent of Consul's or Serf's '{}' is '{ours}'", &flag[1..]);
        error.remove(ContextKind::SuggestedArg);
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
