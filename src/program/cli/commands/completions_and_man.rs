//! Implements `completions` and `man`, which generate their output from the flag definitions.

use std::io;

use chronik_node::config::{FLAGS, words};
use clap::{Args, Command, builder::PossibleValuesParser};
use clap_mangen::{
    Man,
    roff::{Roff, bold, roman},
};

use crate::cli::{
    error::CliError,
    help::{EXAMPLES, EXIT_CODES, FIRST_STEPS},
    output::{Outcome, Output},
};

/// The flags of `completions`.
#[derive(Debug, Args)]
pub(crate) struct CompletionsArgs {
    /// Shell to generate completions for
    shell: clap_complete::Shell,
}

/// Prints a shell completion script, including the possible values of enumerated flags.
pub(crate) fn completions(
    args: &CompletionsArgs,
    mut program: Command,
    output: &mut Output<'_>,
) -> Result<Outcome, CliError> {
    for flag in FLAGS.iter() {
        let values = words(flag.name);
        if !values.is_empty() {
            let parser = PossibleValuesParser::new(values);
            program = program.mut_arg(flag.name, |arg| arg.value_parser(parser));
        }
    }

    let mut text = Vec::new();
    clap_complete::generate(args.shell, &mut program, "chronik-agent", &mut text);
    output.out.write_all(&text)?;
    Ok(Outcome::Done)
}

/// The flags of `man`.
#[derive(Debug, Args)]
pub(crate) struct ManArgs {
    /// Subcommand whose page to print [default: the main page]
    command: Option<String>,
}

/// Prints the manual page of the program or of one of its commands.
pub(crate) fn man(
    args: ManArgs,
    mut program: Command,
    output: &mut Output<'_>,
) -> Result<Outcome, CliError> {
    program.build();
    let name = args.command.clone().unwrap_or_default();
    let page = match args.command {
        None => program,
        Some(name) => program
            .find_subcommand(&name)
            .cloned()
            .ok_or(CliError::NoCommand(name))?,
    };

    let man = Man::new(page).manual("chronik-agent");
    man.render_title(output.out)?;
    man.render_name_section(output.out)?;
    man.render_synopsis_section(output.out)?;
    man.render_description_section(output.out)?;
    man.render_options_section(output.out)?;
    if name.is_empty() {
        man.render_subcommands_section(output.out)?;
    }
    write_extra_sections(&name, output.out)?;
    Ok(Outcome::Done)
}

/// The FILES section of the manual: the files that an agent reads and writes.
const FILES: &[(&str, &str)] = &[
    (
        "/etc/chronik-agent.toml",
        "the configuration file that the systemd unit passes with --config",
    ),
    (
        "/var/lib/chronik-agent/node.json",
        "this node's private key, bootstrap votes and other state: \
         never copy it or restore it from a backup",
    ),
    (
        "/var/lib/chronik-agent/peers.json",
        "addresses of the members, for the next start",
    ),
    (
        "/var/lib/chronik-agent/peer-ids.json",
        "node ids of the members at those addresses",
    ),
    (
        "$XDG_STATE_HOME/chronik-agent/",
        "the state directory for non-root users; change it with --state-dir",
    ),
];

/// The ENVIRONMENT section of a subcommand's manual page.
const VARIABLES: &[(&str, &str)] = &[
    ("CHRONIK_AGENT_HTTP", "address of the agent's API"),
    (
        "CHRONIK_AGENT_HTTP_TOKEN_FILE",
        "file containing the API token",
    ),
];

/// Writes the manual sections that clap does not generate: environment, files, exit status and examples. `name` is the
/// subcommand, or empty for the main page.
fn write_extra_sections(name: &str, out: &mut dyn io::Write) -> io::Result<()> {
    let is_main_page = name.is_empty();
    let mut roff = Roff::new();

    if is_main_page {
        let variables = FLAGS
            .iter()
            .map(|flag| (flag.variable(), format!("the same as --{}", flag.name)));
        add_section(&mut roff, "ENVIRONMENT", variables.collect());
        add_section(&mut roff, "FILES", owned_rows(FILES));
    } else {
        add_section(&mut roff, "ENVIRONMENT", owned_rows(VARIABLES));
    }

    let codes = EXIT_CODES
        .iter()
        .map(|(code, meaning)| (code.to_string(), (*meaning).to_owned()));
    add_section(&mut roff, "EXIT STATUS", codes.collect());

    let mut examples = if is_main_page {
        owned_rows(FIRST_STEPS)
    } else {
        Vec::new()
    };
    for (command, line, meaning) in EXAMPLES {
        if *command == name {
            examples.push((format!("chronik-agent {line}"), (*meaning).to_owned()));
        }
    }
    add_section(&mut roff, "EXAMPLES", examples);

    roff.to_writer(out)
}

/// Adds a section that lists terms with their meanings, unless there are none.
fn add_section(roff: &mut Roff, title: &str, rows: Vec<(String, String)>) {
    if !rows.is_empty() {
        roff.control("SH", [title]);
    }
    for (term, meaning) in rows {
        roff.control("TP", []);
        roff.text([bold(term)]);
        roff.text([roman(meaning)]);
    }
}

fn owned_rows(rows: &[(&str, &str)]) -> Vec<(String, String)> {
    rows.iter()
        .map(|(term, meaning)| ((*term).to_owned(), (*meaning).to_owned()))
        .collect()
}
