//! Reads the command line, and starts the agent or a subcommand.

use std::{
    io::{self, IsTerminal},
    process::ExitCode,
};

use chronik_node::{
    agent,
    config::{Host, LogFormat, Options, sources::Sources},
    storage::api_token::Token,
};
use chronik_os::{log, signals::interrupted};

use crate::{
    cli::{
        Command, Invocation, Output,
        exit::{self, EXIT_FAILURE, EXIT_USAGE, fail, warn},
    },
    pid_one, preflight,
};

/// Runs the program with the arguments of this process.
pub fn main() -> ExitCode {
    pid_one::run(run)
}

fn run() -> ExitCode {
    let invocation = match Invocation::read() {
        Ok(invocation) => invocation,
        Err(error) => return exit::after_parse_error(&error),
    };

    // For `backup`, and `--check` of the system's configuration, this may replace the process with one that has the
    // store's credentials from the systemd unit's environment file.
    if let Err(error) = invocation.load_unit_environment(|warning| warn(&warning)) {
        // A restore must not depend on that file, but `--check` would verify other settings than the unit's.
        match invocation {
            Invocation::Command(_) => warn(&error),
            Invocation::Agent(_) => return fail(&error, EXIT_USAGE),
        }
    }

    let unit_warnings = invocation.unit_environment_warnings();
    match invocation {
        Invocation::Command(command) => run_command(*command),
        Invocation::Agent(options) => run_agent(*options, &unit_warnings),
    }
}

/// Runs the agent until it stops, or with `--check` only validates its configuration.
fn run_agent(options: Options, unit_warnings: &[String]) -> ExitCode {
    let check = options.check;
    let read =
        Sources::read(options, Host::here()).and_then(|sources| Ok((sources.config()?, sources)));
    let (config, sources) = match read {
        Ok(read) => read,
        Err(error) => return fail(&error, EXIT_USAGE),
    };

    if check {
        return preflight::command::run(&config, &sources);
    }

    // The agent reads the token again later. This read only catches a mistake before anything starts.
    if let Some(Err(error)) = config.http_token_file.as_deref().map(Token::read) {
        return fail(&error, EXIT_USAGE);
    }

    if let Err(error) = preflight::check_running_server(&config) {
        return fail(&error, EXIT_USAGE);
    }

    // The agent sets the mode of each of its files and sockets. The umask covers any that a library creates.
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o077));
    // `--backup` with a server that cannot be backed up is an error, but only a warning if the cluster may already
    // depend on this agent or its store. `true` says that this is a real start.
    let no_backups = match preflight::check_backup_support(&config, true) {
        Ok(warning) => warning,
        Err(error) => return fail(&error, EXIT_USAGE),
    };

    let (log, levels) =
        match log::subscriber::begin(config.log_format == LogFormat::Json, &config.log_level) {
            Ok(begun) => begun,
            Err(error) => {
                return fail(
                    &format_args!("cannot start the logging thread: {error}"),
                    EXIT_FAILURE,
                );
            }
        };
    for warning in sources
        .warnings()
        .iter()
        .chain(&no_backups)
        .chain(unit_warnings)
    {
        tracing::warn!("possible configuration mistake: {warning}");
    }

    // The runtime has two worker threads, however many CPUs the host has. Gossip has a runtime of its own.
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let runtime = match builder.worker_threads(2).enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            return fail(
                &format_args!("cannot start the runtime: {error}"),
                EXIT_FAILURE,
            );
        }
    };
    let ended = runtime.block_on(agent::run(config, sources, (&log, levels)));
    // Do not wait for blocking DNS lookups or disk I/O: they cannot be cancelled, and their results are not needed.
    runtime.shutdown_background();

    let code = match ended {
        Ok(()) => {
            tracing::info!("stopped");
            ExitCode::SUCCESS
        }
        Err(error) => {
            tracing::error!("the agent is exiting: {error}");
            if error.is_of_configuration() {
                EXIT_USAGE.into()
            } else {
                ExitCode::FAILURE
            }
        }
    };
    log.flush();
    code
}

fn run_command(command: Command) -> ExitCode {
    let runtime = match tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
    {
        Ok(runtime) => runtime,
        Err(error) => {
            return fail(
                &format_args!("cannot start the runtime: {error}"),
                EXIT_FAILURE,
            );
        }
    };

    let terminal = io::stdout().is_terminal();
    let mut out = io::stdout();
    let mut err = io::stderr();
    let mut output = Output {
        out: &mut out,
        err: &mut err,
        terminal,
    };
    let done = runtime.block_on(Box::pin(command.run(&mut output, interrupted())));
    // Do not wait for blocking DNS lookups or disk I/O, which cannot be cancelled.
    runtime.shutdown_background();

    exit::after_command(done)
}
