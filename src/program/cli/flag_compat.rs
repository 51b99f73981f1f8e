//! Adapts the command line for clap: Go-style flags with one dash, Consul's names, unquoted provider specs, and
//! `~` in paths.

use std::{any::TypeId, ffi::OsString, path::PathBuf};

use chronik_node::config::other_names::{self, EQUIVALENTS};
use chronik_providers::{expand_path, text::unquoted};
use clap::{
    Command,
    builder::{PathBufValueParser, TypedValueParser as _},
    error::{ContextKind, ContextValue, ErrorKind},
};

/// Commands and flags that other programs have, each with what to do instead.
const WITHOUT_EQUIVALENT: &[(&[&str], &str)] = &[
    (
        &["start", "run", "serve", "daemon"],
        "leave it out: without a command, the program runs the agent",
    ),
    (&["nodes", "list", "ls"], "'members' lists the agents"),
    (&["leader"], "'status' and 'voters' show the leader"),
    (&["--json"], "most commands take '--format json'"),
    (
        &["--ui"],
        "leave it out: the API always serves a status page",
    ),
    (
        &["--rejoin", "--retry-interval", "--retry-max"],
        "leave it out: the agent always rejoins, and never stops trying",
    ),
    (
        &["kv", "lock"],
        "the agent stores no data: use the server's own client, such as etcdctl",
    ),
    (
        &["query"],
        "there are no queries: send an 'event', and let its handlers answer with 'tags set'",
    ),
    (
        &["services"],
        "there is no service catalog: publish an address with '--endpoint'",
    ),
];

/// Rewrites a command line, including the program's name, into the form that clap expects.
pub(super) fn normalized(words: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let mut words = with_double_dashes(words);

    // Accept Consul's `agent` and `version` commands.
    let has_only_flags = words
        .get(2)
        .is_none_or(|word| word.as_encoded_bytes().starts_with(b"-"));
    match words.get(1).and_then(|word| word.to_str()) {
        Some("agent") if has_only_flags => drop(words.remove(1)),
        Some("version" | "-v") if words.len() == 2 => words[1] = "--version".into(),
        Some(_) | None => {}
    }

    with_joined_specs(words)
}

/// Joins the `KEY=VALUE` words of an unquoted provider spec, after `--retry-join` or `discover`, into one argument.
/// Every word of that form that directly follows is taken to be part of the spec.
fn with_joined_specs(words: Vec<OsString>) -> Vec<OsString> {
    let is_pair = |word: &str| !word.starts_with('-') && word.contains('=');
    let is_discover = words.get(1).is_some_and(|word| word == "discover");

    // The program's name, and everything from `--` on, stay as they are.
    let mut rest = words.into_iter().peekable();
    let mut joined: Vec<OsString> = rest.next().into_iter().collect();
    while let Some(mut word) = rest.next_if(|word| word != "--") {
        let text = word.to_str().unwrap_or_default();
        let expects_spec = is_discover || joined.last().is_some_and(|flag| flag == "--retry-join");
        let spec_start = if let Some(value) = text.strip_prefix("--retry-join=") {
            Some(value)
        } else if expects_spec {
            Some(text)
        } else {
            None
        };

        if let Some(first) = spec_start
            && is_pair(first)
        {
            // An expanded variable is split at spaces, but keeps its quotes. If one opens the whole spec, as in
            // `"provider=aws`, the words are joined as they are, so that the last one closes it.
            let keeps_quotes = is_quoted_provider(first);
            while let Some(pair) = rest.next_if(|next| next.to_str().is_some_and(is_pair)) {
                word.push(" ");
                if keeps_quotes {
                    word.push(pair);
                } else {
                    word.push(with_quoted_value(&pair.to_string_lossy()));
                }
            }
        }
        joined.push(word);
    }

    joined.extend(rest);
    joined
}

/// Returns true if `word` begins with a quotation mark, followed by `provider=`.
fn is_quoted_provider(word: &str) -> bool {
    let bare = word.trim_start_matches(['"', '\'', '“', '‘']);
    bare != word && bare.starts_with("provider=")
}

/// Quotes the value of `KEY=VALUE`, whether or not a shell has removed the quotes that it had.
fn with_quoted_value(pair: &str) -> String {
    let (key, value) = pair.split_once('=').unwrap_or((pair, ""));

    // A command's quotes are for the shell that runs it.
    let value = if key == "command" {
        value
    } else {
        unquoted(value)
    };
    // The spec's parser would end an unquoted key, such as `tag.a b`, at the space.
    let key = if key.contains(char::is_whitespace) {
        double_quoted(key)
    } else {
        key.to_owned()
    };

    format!("{key}={}", double_quoted(value))
}

fn double_quoted(text: &str) -> String {
    let escaped = text.replace('\\', "\\\\").replace('"', "\\\"");
    format!("\"{escaped}\"")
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
    command
        .mut_subcommands(with_expanded_paths)
        .mut_args(|arg| {
            if arg.get_value_parser().type_id() == TypeId::of::<PathBuf>() {
                arg.value_parser(PathBufValueParser::new().try_map(expand_path))
            } else {
                arg
            }
        })
}

/// Returns advice on a command or flag that does not exist. `is_agent` is true if there is no subcommand.
fn advice_for_unknown(word: &str, is_agent: bool) -> Option<String> {
    if word.starts_with("--") && word.contains(' ') {
        let advice = "a flag and its value are in one argument: \
                      make them two items of the list, or write --flag=VALUE";
        return Some(advice.to_owned());
    }
    if word.rsplit('/').next() == Some("chronik-agent") {
        let advice = "leave out the program's name: \
                      a container's command is appended to the image's entry point";
        return Some(advice.to_owned());
    }
    if word.starts_with("provider=") {
        let advice = "put a provider spec after --retry-join, or try it with 'discover'";
        return Some(advice.to_owned());
    }

    let is_agent_flag = is_agent && word.starts_with('-');
    // `guess` knows names that people try for the agent's flags, and returns the real flag with an example value.
    if is_agent_flag && let Some(usage) = other_names::guess(word) {
        return Some(format!("use '{usage}'"));
    }
    if let Some((_, ours)) = EQUIVALENTS.iter().find(|(name, _)| *name == word) {
        let theirs = word.strip_prefix('-').unwrap_or(word);
        return Some(format!(
            "the equivalent of Consul's or Serf's '{theirs}' is '{ours}'"
        ));
    }

    let (_, advice) = WITHOUT_EQUIVALENT
        .iter()
        .find(|(names, _)| names.contains(&word))?;
    Some((*advice).to_owned())
}

/// Replaces clap's guess at an unknown command or flag by what is known about it. `words` is the command line.
pub(super) fn with_advice(mut error: clap::Error, words: &[OsString]) -> clap::Error {
    let command = error.get(ContextKind::InvalidSubcommand);
    let word = command
        .or(error.get(ContextKind::InvalidArg))
        .map(ToString::to_string)
        .unwrap_or_default();
    let is_agent = words
        .get(1)
        .is_some_and(|first| first.as_encoded_bytes().starts_with(b"-"));

    // Clap takes any stray word for a subcommand.
    let is_stray = error.kind() == ErrorKind::ArgumentConflict && command.is_some();
    let is_unknown = matches!(
        error.kind(),
        ErrorKind::UnknownArgument | ErrorKind::InvalidSubcommand
    );
    // Clap reports a `--server` without a value this way. In Consul, that flag is a switch.
    let lacks_server_kind =
        error.kind() == ErrorKind::InvalidValue && word.starts_with("--server <");

    // The value of a pair may be a secret, so the error is replaced by one that shows only the key.
    let may_be_pair = is_stray || word.starts_with("provider=");
    let key = word.split_inclusive('=').next().unwrap_or_default();
    if may_be_pair {
        error = clap::Error::new(ErrorKind::UnknownArgument);
        error.insert(
            ContextKind::InvalidArg,
            ContextValue::String(key.to_owned()),
        );
    }

    let tip = if may_be_pair {
        if key == "provider=" {
            advice_for_unknown(key, is_agent)
        } else {
            let advice = "put a command before its flags, quote a value with spaces, \
                          and write a list as A,B and a switch as --flag=false";
            Some(advice.to_owned())
        }
    } else if is_unknown {
        advice_for_unknown(&word, is_agent)
    } else if lacks_server_kind {
        let advice = "name the kind of server, as in '--server etcd'; \
                      Consul's '-server' is the default here";
        Some(advice.to_owned())
    } else {
        None
    };

    if let Some(tip) = tip {
        error.remove(ContextKind::SuggestedArg);
        error.remove(ContextKind::SuggestedSubcommand);
        error.insert(
            ContextKind::Suggested,
            ContextValue::StyledStrs(vec![tip.into()]),
        );
    }
    error
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::commands::program;

    /// A long flag may be written with one dash, and gets its second before parsing.
    #[test]
    fn rewrites_only_long_flags_before_exec_command() {
        let program_name = "-agent";
        let values = "- -15";
        let child_command = "etcd -name a";
        let typed = format!(
            "{program_name} exec -h -for=quorum -timeout 1s --rewrite {values} -- {child_command}"
        );

        let rewritten = with_double_dashes(typed.split(' ').map(OsString::from));

        let expected = format!(
            "{program_name} exec -h --for=quorum --timeout 1s --rewrite {values} -- {child_command}"
        );
        assert_eq!(rewritten.join(" ".as_ref()), expected.as_str());
    }

    /// A spec's parser would end a bare key at the space, so the key is put in double quotes like the value. Its own
    /// double quotes and backslashes are escaped, so that they survive parsing.
    #[test]
    fn key_with_a_space_is_quoted_and_escaped() {
        for (pair, expected) in [
            ("tag.owner's team=x", r#""tag.owner's team"="x""#),
            (r#"tag.a "b" \c=x"#, r#""tag.a \"b\" \\c"="x""#),
        ] {
            assert_eq!(with_quoted_value(pair), expected, "{pair}");
        }
    }

    /// Either would be ambiguous, because a long flag may also be written with one dash.
    #[test]
    fn commands_have_no_short_flags_or_dash_prefixed_values() {
        let mut commands = vec![program()];

        while let Some(command) = commands.pop() {
            for arg in command.get_arguments() {
                let id = arg.get_id();
                assert!(arg.get_short().is_none(), "{id}");
                assert!(!arg.is_allow_hyphen_values_set(), "{id}");
            }

            commands.extend(command.get_subcommands().cloned());
        }
    }
}
