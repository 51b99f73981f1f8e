//! Checks the command reference against the definition of the command line. `UPDATE_PAGES=1` rewrites that page.

use std::{env, fmt::Write as _, fs, path::Path};

use clap::{Arg, Command};

use super::{COMMON_COMMANDS, EXAMPLES, GROUPS};
use crate::cli::commands;

const PAGE: &str = "docs/reference/commands.md";

const INTRODUCTION: &str = "# Commands

Without a command, `chronik-agent` runs the agent, with [these flags](flags.md).
This page is generated from the same definitions as `chronik-agent COMMAND --help`.
See also the [exit codes](exit-codes.md).
";

const TABLE_HEAD: &str = "| Argument | Meaning |\n|---|---|";

#[test]
fn commands_page_matches_the_command_line() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(PAGE);

    let expected = render_page();
    if env::var_os("UPDATE_PAGES").is_some() {
        fs::write(&path, &expected).unwrap();
    }

    assert_eq!(
        fs::read_to_string(&path).unwrap(),
        expected,
        "{PAGE} is out of date: run this test once with UPDATE_PAGES=1"
    );
}

/// Renders an index in the groups of `--help`, and then the commands in alphabetical order.
fn render_page() -> String {
    let mut program = commands::program();
    program.build();
    let mut page = INTRODUCTION.to_owned();

    write_index(&mut page, &program, "Common commands", COMMON_COMMANDS);
    for (title, names) in GROUPS {
        write_index(&mut page, &program, title, names);
    }

    let mut api_rows = argument_rows(program.find_subcommand("members").unwrap());
    api_rows.retain(|row| row.starts_with("| `--http"));
    page += "\n## API flags\n\nThe commands that contact a running agent share these flags.\n";
    writeln!(page, "\n{TABLE_HEAD}\n{}", api_rows.join("\n")).unwrap();

    let mut sorted = subcommands(&program);
    sorted.sort_by(|a, b| a.get_name().cmp(b.get_name()));
    for command in sorted {
        write_command(&mut page, command, command.get_name(), &api_rows);
    }
    page
}

fn write_index(page: &mut String, program: &Command, title: &str, names: &[&str]) {
    writeln!(page, "\n| {title} | Purpose |\n|---|---|").unwrap();
    for name in names {
        let about = program.find_subcommand(name).unwrap().get_about().unwrap();
        writeln!(page, "| [`{name}`](#{name}) | {about} |").unwrap();
    }
}

/// Writes the sections of a command and its subcommands. `name` is the full name, such as `keys list`.
fn write_command(page: &mut String, command: &Command, name: &str, api_rows: &[String]) {
    let level = if name.contains(' ') { "###" } else { "##" };
    writeln!(page, "\n{level} `{name}`").unwrap();
    if let Some(about) = command.get_long_about().or(command.get_about()) {
        writeln!(page, "\n{}", sentences(&about.to_string()).join(" ")).unwrap();
    }

    let usage = command.clone().render_usage();
    writeln!(page, "\n```text\n{usage}\n```").unwrap();

    let mut rows = argument_rows(command);
    if api_rows.iter().all(|row| rows.contains(row)) {
        rows.retain(|row| !api_rows.contains(row));
        page.push_str("\nTakes the [API flags](#api-flags).\n");
    }
    if !rows.is_empty() {
        writeln!(page, "\n{TABLE_HEAD}\n{}", rows.join("\n")).unwrap();
    }

    if let Some(notes) = command.get_after_help() {
        writeln!(page, "\n```text\n{notes}\n```").unwrap();
    }
    for (owner, line, meaning) in EXAMPLES {
        if *owner == name {
            writeln!(page, "\n```sh\n# {meaning}\nchronik-agent {line}\n```").unwrap();
        }
    }

    for subcommand in subcommands(command) {
        let full_name = format!("{name} {}", subcommand.get_name());
        write_command(page, subcommand, &full_name, api_rows);
    }
}

fn subcommands(command: &Command) -> Vec<&Command> {
    command
        .get_subcommands()
        .filter(|subcommand| !subcommand.is_hide_set() && subcommand.get_name() != "help")
        .collect()
}

fn argument_rows(command: &Command) -> Vec<String> {
    command
        .get_arguments()
        .filter(|arg| !arg.is_hide_set() && arg.get_long() != Some("help"))
        .map(|arg| {
            format!(
                "| `{}` | {} |",
                table_cell(&arg.to_string()),
                table_cell(&describe(arg))
            )
        })
        .collect()
}

/// Returns an argument's help, values, default and environment variable, each on its own line.
fn describe(arg: &Arg) -> String {
    let mut lines = Vec::new();
    if let Some(help) = arg.get_long_help().or(arg.get_help()) {
        lines.extend(sentences(&help.to_string()));
    }

    for value in arg.get_possible_values() {
        if value.is_hide_set() {
            continue;
        }
        match value.get_help() {
            Some(help) => lines.push(format!("`{}`: {help}", value.get_name())),
            None => lines.push(format!("`{}`", value.get_name())),
        }
    }

    if arg.get_action().takes_values() {
        for default in arg.get_default_values() {
            lines.push(format!("Default: `{}`", default.to_string_lossy()));
        }
    }
    if let Some(variable) = arg.get_env() {
        lines.push(format!("Variable: `{}`", variable.to_string_lossy()));
    }
    lines.join("\n")
}

/// Splits a help text into its paragraphs, and ends each with the full stop that clap's summaries lack.
fn sentences(help: &str) -> Vec<String> {
    help.split("\n\n")
        .map(|paragraph| format!("{}.", paragraph.trim_end_matches('.')))
        .collect()
}

fn table_cell(text: &str) -> String {
    text.replace('|', "\\|").replace('\n', "<br>")
}
