//! Finds the arguments and files that a shell will interpret, so that other hosts' texts stay out of them.

use std::{ffi::OsString, path::Path};

use super::{
    template::Syntax,
    wrapped_command::{file_name, is_shell},
};

/// Programs that pass the value of their `-c` or `--command` to a shell.
const SHELL_RUNNERS: &[&str] = &["su", "runuser", "flock", "script"];

/// Returns the syntax of each word of a command. A script may follow any wrapper, also in another script's arguments.
pub fn syntax_of_words(words: &[OsString]) -> Vec<Syntax> {
    let mut is_after_shell = false;
    let mut is_script_next = false;
    let mut syntaxes = Vec::new();

    for (at, word) in words.iter().enumerate() {
        let previous = words[at.saturating_sub(1)].to_string_lossy();
        let word = word.to_string_lossy();
        let is_option = word.starts_with(['-', '+']);
        // Further options may come between `-c` and its script, such as `-o pipefail`.
        let is_setting = previous.starts_with(['-', '+']) && previous.ends_with(['o', 'O']);
        let is_operand = !is_option && !is_setting;
        let is_script =
            (is_script_next && is_operand) || (is_after_shell && word.starts_with("--command="));

        if is_script {
            is_after_shell = false;
            is_script_next = false;
            syntaxes.push(Syntax::Shell);
            continue;
        }

        is_script_next |= is_after_shell && is_script_option(&word);
        is_after_shell |= is_shell(&word) || SHELL_RUNNERS.contains(&file_name(&word));
        syntaxes.push(Syntax::Configuration);
    }
    syntaxes
}

/// Returns the syntax of the file at `output`, which is rendered from the template `text`.
pub fn syntax_of_file(output: &Path, text: &str) -> Syntax {
    let first_line = text.lines().next().unwrap_or_default();
    let interpreter = first_line.strip_prefix("#!").unwrap_or_default();
    let has_shell_extension = output
        .extension()
        .is_some_and(|extension| extension == "sh");

    if has_shell_extension || interpreter.split_whitespace().any(is_shell) {
        Syntax::Shell
    } else {
        Syntax::Configuration
    }
}

/// Short options can be combined, as in `-ec`.
fn is_script_option(word: &str) -> bool {
    let letters = word.strip_prefix('-').unwrap_or_default();
    let is_short = letters.chars().all(|letter| letter.is_ascii_alphabetic());
    word == "--command" || (is_short && letters.contains('c'))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `S` stands for a script, and `A` for an argument that no shell interprets.
    #[test]
    fn finds_the_scripts_of_a_command() {
        for command in [
            "sh -c S",
            "/bin/bash -euc S sh A",
            "bash -o pipefail -c S",
            "bash -co pipefail -- S A",
            "env A setpriv --reuid A busybox sh -c S name -c A",
            "sh -c S sh bash -c S",
            "su -s /bin/sh etcd -c S",
            "su etcd --command=S",
            "runuser etcd --command S",
            "flock /run/lock -c S",
            "nats-server -c A",
            "sh start --cluster A",
        ] {
            let words = Vec::from_iter(command.split(' ').map(OsString::from));
            let is_script = |syntax| syntax == Syntax::Shell;
            let found = Vec::from_iter(syntax_of_words(&words).into_iter().map(is_script));

            let expected = Vec::from_iter(command.split(' ').map(|word| word.ends_with('S')));
            assert_eq!(found, expected, "{command}");
        }
    }

    #[test]
    fn file_is_a_script_by_its_first_line_or_its_name() {
        for (output, text, expected) in [
            ("start", "#!/bin/sh\nexec server", Syntax::Shell),
            ("start", "#!/usr/bin/env bash\n", Syntax::Shell),
            ("env.sh", "PEERS=a", Syntax::Shell),
            ("server.toml", "# sh\n", Syntax::Configuration),
        ] {
            assert_eq!(syntax_of_file(Path::new(output), text), expected, "{text}");
        }
    }
}
