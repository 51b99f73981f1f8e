//! Implements `--check`.

use std::{
    io::{self, Write as _},
    os::unix::{fs::MetadataExt as _, process::CommandExt as _},
    process::{Command, ExitCode},
};

use chronik_node::{
    agent,
    config::{Config, sources::Sources},
    config_summary::plan,
    net::advertise::{self, ListenAddrs},
    storage::{api_token::Token, key_file},
};

use super::{check_files, obstacles};
use crate::cli::exit::{EXIT_FAILURE, EXIT_USAGE, fail, report, warn};

/// Checks the configuration as the agent's user, and returns the program's exit code.
pub(crate) fn run(config: &Config, sources: &Sources) -> ExitCode {
    if let Err(error) = restart_as_service_user(config) {
        return fail(
            &format_args!("cannot run setpriv ({error}): run --check as the agent's user"),
            EXIT_FAILURE,
        );
    }

    if let Some(Err(error)) = config.http_token_file.as_deref().map(Token::read) {
        return fail(&error, EXIT_USAGE);
    }
    for warning in sources.warnings().iter() {
        warn(warning);
    }

    check_config(config)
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

/// Validates the configuration, prints what the agent would do, and reports any obstacle.
fn check_config(config: &Config) -> ExitCode {
    let interfaces = match advertise::interfaces() {
        Ok(interfaces) => interfaces,
        Err(error) => {
            return fail(
                &format_args!("cannot list the addresses of this host: {error}"),
                EXIT_FAILURE,
            );
        }
    };
    let bound = ListenAddrs::of(config, &interfaces).gossip;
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
        if let Err(error) = spec.connect(config.seed_port()) {
            return fail(&format_args!("--retry-join {spec}: {error}"), EXIT_USAGE);
        }
    }
    if let Some(Err(error)) = config.encrypt_key_file.as_deref().map(key_file::read) {
        return fail(&error, EXIT_USAGE);
    }

    let files = check_files(config);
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
