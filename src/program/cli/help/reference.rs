//! Checks the command reference against the definition of the command line. `UPDATE_PAGES=1` rewrites that page.

use std::{env, fmt::Write as _, fs, path::Path};

use clap::{Arg, Command};

use super::{COMMON_COMMANDS, EXAMPLES, GROUPS};
use crate::cli::commands;

const PAGE: &str = "docs/reference/commands.md";

const INTRODUCTION: &str = "# Commands

Without a command, `chronik-agent` runs the agent, with [these flags](flags.md).
This page is generated from the same definitions as `chronik-agent COMMAND --help`.
See also the [exit codes](#exit-codes).
";

const EXIT_CODES: &str = "
## Exit codes

These codes apply to the agent and to all commands.
`maintenance run` passes on the code of a command that fails.

| Code | Meaning |
|---|---|
| 0 | Success |
| 1 | Failure, including an agent that cannot be reached |
| 2 | Nothing matched, or `quorum` or `status` found no quorum, failing writes, a conflict \
or a cluster that has not formed yet |
| 3 | Timeout |
| 4 | A provider failed |
| 5 | `status` found that the cluster is degraded |
| 64 | Invalid usage or configuration. The message names the flag, the value and the fix |
| 143 | A signal interrupted a command before it had finished, such as \
an `exec` that was still waiting to start its server |
";

/// A flag that this many commands describe in the same words is described once. For a rarer one, the saving is not
/// worth the reader's detour.
const MIN_SHARING_COMMANDS: usize = 5;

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

/// One argument in a table.
#[derive(Clone, PartialEq)]
struct Row {
    argument: String,
    meaning: String,
}

/// The rows that the page shows once instead of under each command.
struct SharedRows {
    /// The flags that select the agent, which nearly every command takes.
    api: Vec<Row>,
    /// The other frequent flags, which a command's section only names.
    frequent: Vec<Row>,
}

impl SharedRows {
    fn find(program: &Command, commands: &[&Command]) -> Self {
        let mut api = argument_rows(program.find_subcommand("members").unwrap());
        api.retain(|row| row.argument.starts_with("--http"));

        let all: Vec<_> = commands.iter().copied().flat_map(argument_rows).collect();
        let mut frequent = Vec::new();
        for row in &all {
            let uses = all.iter().filter(|other| *other == row).count();
            let is_listed = api.contains(row) || frequent.contains(row);
            if uses >= MIN_SHARING_COMMANDS && !is_listed {
                frequent.push(row.clone());
            }
        }
        Self { api, frequent }
    }

    fn has_api_flags(&self, command: &Command) -> bool {
        let rows = argument_rows(command);
        self.api.iter().all(|row| rows.contains(row))
    }
}

/// Renders an index in the groups of `--help`, what the commands share, and then the commands in alphabetical order.
fn render_page() -> String {
    let mut program = commands::program();
    program.build();
    let mut page = INTRODUCTION.to_owned();

    write_index(&mut page, &program, "Common commands", COMMON_COMMANDS);
    for (title, names) in GROUPS {
        write_index(&mut page, &program, title, names);
    }

    page += EXIT_CODES;

    let mut top_level = subcommands(&program);
    top_level.sort_by_key(|command| command.get_name());
    let commands: Vec<_> = top_level.into_iter().flat_map(with_descendants).collect();
    let shared = SharedRows::find(&program, &commands);

    write_shared_flags(&mut page, &commands, &shared);
    for command in commands {
        write_command(&mut page, command, &shared);
    }
    page
}

fn write_index(page: &mut String, program: &Command, title: &str, names: &[&str]) {
    writeln!(page, "\n| {title} | Purpose |\n|---|---|").unwrap();
    for name in names {
        let command = program.find_subcommand(name).unwrap();
        let about = command.get_about().unwrap();
        let anchor = anchor(&synopsis(command));
        writeln!(page, "| [`{name}`](#{anchor}) | {about} |").unwrap();
    }
}

fn write_shared_flags(page: &mut String, commands: &[&Command], shared: &SharedRows) {
    page.push_str("\n## Shared flags\n\nThese flags tell a command how to contact the agent:\n");
    write_table(page, &shared.api);

    let exceptions: Vec<_> = commands
        .iter()
        .filter(|command| !command.is_subcommand_required_set() && !shared.has_api_flags(command))
        .map(|command| format!("`{}`", full_name(command)))
        .collect();
    writeln!(
        page,
        "\nEvery command takes them, except for {}.",
        exceptions.join(", ")
    )
    .unwrap();

    page.push_str("\nA command takes the following flags only if its section says so:\n");
    write_table(page, &shared.frequent);
}

fn write_command(page: &mut String, command: &Command, shared: &SharedRows) {
    let name = full_name(command);
    let level = if name.contains(' ') { "###" } else { "##" };
    writeln!(page, "\n{level} `{}`", synopsis(command)).unwrap();
    if let Some(about) = command.get_long_about().or(command.get_about()) {
        writeln!(page, "\n{}", sentences(&about.to_string()).join(" ")).unwrap();
    }

    write_arguments(page, command, shared);

    if let Some(notes) = command.get_after_help() {
        writeln!(page, "\n```text\n{notes}\n```").unwrap();
    }
    let examples: Vec<_> = EXAMPLES
        .iter()
        .filter(|(owner, ..)| *owner == name)
        .map(|(_, line, meaning)| format!("# {meaning}\nchronik-agent {line}"))
        .collect();
    if !examples.is_empty() {
        writeln!(page, "\n```sh\n{}\n```", examples.join("\n\n")).unwrap();
    }
}

fn write_arguments(page: &mut String, command: &Command, shared: &SharedRows) {
    let mut rows = argument_rows(command);
    if shared.has_api_flags(command) {
        rows.retain(|row| !shared.api.contains(row));
    }

    let links: Vec<_> = rows
        .extract_if(.., |row| shared.frequent.contains(row))
        .map(|row| format!("[`{}`](#shared-flags)", row.argument))
        .collect();
    if !links.is_empty() {
        writeln!(page, "Takes {}.", links.join(" and ")).unwrap();
    }
    if !rows.is_empty() {
        write_table(page, &rows);
    }
}

fn write_table(page: &mut String, rows: &[Row]) {
    writeln!(page, "\n{TABLE_HEAD}").unwrap();
    for row in rows {
        let argument = table_cell(&row.argument);
        let meaning = table_cell(&row.meaning);
        writeln!(page, "| `{argument}` | {meaning} |").unwrap();
    }
}

/// Returns a name such as `keys list`.
fn full_name(command: &Command) -> &str {
    let invocation = command.get_bin_name().unwrap();
    invocation.strip_prefix("chronik-agent ").unwrap()
}

/// Returns the full name with the positional arguments and the required flags, such as `keys use <ID>`.
fn synopsis(command: &Command) -> String {
    let usage = command.clone().render_usage().to_string();
    // A second line only says that there are subcommands, which have their own headings.
    let first_line = usage.lines().next().unwrap();
    first_line
        .trim_start_matches("Usage: chronik-agent ")
        .replace(" [OPTIONS]", "")
}

/// Returns the anchor that GitHub and mdBook generate for a heading.
fn anchor(heading: &str) -> String {
    let mut anchor = heading.to_lowercase().replace(' ', "-");
    anchor.retain(|c| c.is_alphanumeric() || matches!(c, '-' | '_'));
    anchor
}

fn with_descendants(command: &Command) -> Vec<&Command> {
    let mut commands = vec![command];
    commands.extend(subcommands(command).into_iter().flat_map(with_descendants));
    commands
}

fn subcommands(command: &Command) -> Vec<&Command> {
    command
        .get_subcommands()
        .filter(|subcommand| !subcommand.is_hide_set() && subcommand.get_name() != "help")
        .collect()
}

fn argument_rows(command: &Command) -> Vec<Row> {
    command
        .get_arguments()
        .filter(|arg| !arg.is_hide_set() && arg.get_long() != Some("help"))
        .map(|arg| Row {
            argument: arg.to_string(),
            meaning: describe(arg),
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
