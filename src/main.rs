//! The binary's entry point: parses arguments, sets up logging and runs a command. All exit codes are chosen here.

use std::{
    fmt::Display,
    io::{self, IsTerminal, Write},
    os::unix::{fs::MetadataExt as _, process::CommandExt as _},
    process::{Command, ExitCode},
};

use chronik_agent::{
    agent,
    cli::{AnyCommand, CliError, ExecError, Invocation, Outcome, Output, commands::check::plan},
    config::{Config, DEFAULT_GOSSIP_PORT, Host, LogFormat, Options, sources::Sources},
    escape::shown,
    net::advertise,
    os::log,
    preflight::{self, obstacles},
    storage::{api_token::Token, key_file},
};
use chronik_providers::text::abridged;
use tokio::signal::unix::{SignalKind, signal};

/// Exit code for a usage or configuration error: EX_USAGE in sysexits.h. Clap's default, 2, means "nothing matched"
/// here.
const EXIT_USAGE: u8 = 64;

/// Length limit of a line in an error message, which may quote an oversized value.
const MAX_ERROR_LINE_LEN: usize = 4000;

fn main() -> ExitCode {
    let invocation = match Invocation::read() {
        Ok(invocation) => invocation,
        // A usage error may quote an oversized argument, which `fail` shortens.
        Err(error) if error.use_stderr() && error.to_string().len() > MAX_ERROR_LINE_LEN => {
            return fail(&error, EXIT_USAGE);
        }
        // Clap also returns `--help` and `--version` as errors. They go to standard output, and succeed.
        Err(error) => {
            // If standard output or error is closed, there is nothing left to do.
            error.print().ok();
            return if error.use_stderr() {
                EXIT_USAGE.into()
            } else {
                ExitCode::SUCCESS
            };
        }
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
        Invocation::Command(command) => run_command(command),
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

    if check && let Err(error) = restart_as_service_user(&config) {
        return fail(
            &format_args!("cannot run setpriv ({error}): run --check as the agent's user"),
            1,
        );
    }

    // The agent reads the token again later. This read only catches a mistake before anything starts.
    if let Some(Err(error)) = config.http_token_file.as_deref().map(Token::read) {
        return fail(&error, EXIT_USAGE);
    }
    if check {
        for warning in sources.warnings().iter() {
            warn(warning);
        }
        return run_config_check(&config);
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
                return fail(&format_args!("cannot start the logging thread: {error}"), 1);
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

    // The runtime has two worker threads, however many CPUs the host has. No task is tied to either.
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let runtime = match builder.worker_threads(2).enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return fail(&format_args!("cannot start the runtime: {error}"), 1),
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

/// If root checks a service whose state and secrets belong to another user, runs this process again as that user.
/// Root's own result would advise taking those files away from the service.
fn restart_as_service_user(config: &Config) -> io::Result<()> {
    let Ok(state) = config.state_dir.symlink_metadata() else {
        return Ok(());
    };
    if !rustix::process::geteuid().is_root() || state.uid() == 0 {
        return Ok(());
    }

    let secret_files = [&config.http_token_file, &config.encrypt_key_file];
    let service_user_owns_secret = secret_files
        .into_iter()
        .flatten()
        .any(|file| std::fs::metadata(file).is_ok_and(|secret| secret.uid() == state.uid()));
    if !service_user_owns_secret {
        return Ok(());
    }

    // `exec` returns only if it fails.
    Err(Command::new("setpriv")
        .args([
            &format!("--reuid={}", state.uid()),
            &format!("--regid={}", state.gid()),
            "--init-groups",
        ])
        .arg(std::env::current_exe()?)
        .args(std::env::args_os().skip(1))
        .env("CHRONIK_AGENT_STATE_DIR", &config.state_dir)
        .exec())
}

/// Implements `--check`: validates the configuration, prints what the agent would do, and reports any obstacle.
fn run_config_check(config: &Config) -> ExitCode {
    let interfaces = match advertise::interfaces() {
        Ok(interfaces) => interfaces,
        Err(error) => {
            return fail(
                &format_args!("cannot list the addresses of this host: {error}"),
                1,
            );
        }
    };
    let bound = advertise::bound_for(config.bind, &interfaces);
    let advertised = advertise::choose(config.advertise.as_ref(), bound, &interfaces);
    let advertised_addr = match &advertised {
        Ok(advertised) => advertised.addr,
        Err(error) => return fail(error, EXIT_USAGE),
    };
    if let Err(error) = agent::check_metadata(config, advertised_addr) {
        return fail(&error, EXIT_USAGE);
    }

    // `connect` only creates the provider, which reads its secrets. It does not ask for seeds.
    for spec in &config.retry_join {
        if let Err(error) = spec.connect(DEFAULT_GOSSIP_PORT) {
            return fail(&format_args!("--retry-join {spec}: {error}"), EXIT_USAGE);
        }
    }
    if let Some(Err(error)) = config.encrypt_key_file.as_deref().map(key_file::read) {
        return fail(&error, EXIT_USAGE);
    }

    let files = preflight::check_files(config);
    files.warnings.iter().for_each(|warning| warn(warning));
    if !files.errors.is_empty() {
        files.errors.iter().for_each(|error| report(error));
        return EXIT_USAGE.into();
    }

    if write!(io::stdout(), "{}", plan(config, &advertised)).is_err() {
        return ExitCode::FAILURE;
    }
    // The configuration is valid. Obstacles, such as a port in use or an unusable state directory, exit with 1 instead.
    let obstacles = obstacles(config, &interfaces);
    obstacles.iter().for_each(|obstacle| report(obstacle));
    if obstacles.is_empty() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

fn run_command(command: AnyCommand) -> ExitCode {
    let runtime = match tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
    {
        Ok(runtime) => runtime,
        Err(error) => return fail(&format_args!("cannot start the runtime: {error}"), 1),
    };

    let terminal = io::stdout().is_terminal();
    let mut out = io::stdout();
    let mut err = io::stderr();
    let mut output = Output {
        out: &mut out,
        err: &mut err,
        terminal,
    };
    let done = runtime.block_on(command.run_boxed(&mut output, Box::pin(interrupted())));
    // Do not wait for blocking DNS lookups or disk I/O, which cannot be cancelled.
    runtime.shutdown_background();

    // A command can name its own code: that of a program that it ran, or 64 for a usage error that `CliError` lacks.
    if let Some(code) = done.as_ref().ok().and_then(|done| done.exit_code) {
        return code.into();
    }
    // `status` sets this if it finds the cluster degraded.
    let degraded = done.as_ref().is_ok_and(|done| done.degraded);
    match done.map(|done| done.outcome) {
        Ok(Outcome::Done) if degraded => 5.into(),
        Ok(Outcome::Done) => ExitCode::SUCCESS,
        Ok(Outcome::Failed) => ExitCode::FAILURE,
        Ok(Outcome::NothingMatched) => 2.into(),
        Ok(Outcome::TimedOut) => 3.into(),
        Ok(Outcome::ProviderFailed) => 4.into(),
        // The code that a shell reports for a process killed by SIGTERM.
        Ok(Outcome::Stopped) => 143.into(),
        Err(
            error @ (CliError::Spec(_)
            | CliError::Token(_)
            | CliError::NoCommand(_)
            | CliError::Exec(ExecError::Usage(_))),
        ) => fail(&error, EXIT_USAGE),
        // A closed pipe is not an error, as in `chronik-agent members | head -1`.
        Err(CliError::Output(error)) if error.kind() == io::ErrorKind::BrokenPipe => {
            ExitCode::SUCCESS
        }
        Err(error) => fail(&error, 1),
    }
}

/// Completes on SIGINT or SIGTERM. The handlers are installed on the first poll, so a command that never polls this
/// future is killed by either signal.
async fn interrupted() {
    let terminate = signal(SignalKind::terminate());
    let interrupt = signal(SignalKind::interrupt());
    let Ok(mut terminate) = terminate else {
        return std::future::pending().await;
    };
    let Ok(mut interrupt) = interrupt else {
        return std::future::pending().await;
    };

    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
}

fn fail(error: &dyn Display, code: u8) -> ExitCode {
    report(error);
    code.into()
}

fn warn(warning: &dyn Display) {
    report(&format_args!("warning: {warning}"));
}

fn report(message: &dyn Display) {
    // The message may quote text from another host, so control characters are escaped.
    let message = message.to_string();
    let lines: Vec<_> = message
        .lines()
        .map(|line| abridged(&shown(line), MAX_ERROR_LINE_LEN).into_owned())
        .collect();
    // If standard error is closed, there is nothing left to do.
    writeln!(io::stderr(), "chronik-agent: {}", lines.join("\n")).ok();
}
