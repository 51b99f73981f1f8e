//! Implements `secrets` and `setup`, which take a blank host to a Chronik or etcd cluster.

mod flags;
#[cfg(all(feature = "tls", feature = "backup"))]
mod secrets;

use std::path::PathBuf;

use chronik_core::escape::shown;
use chronik_node::config::Options;
use clap::{Arg, Args, Command, ValueHint, builder::Resettable};

use self::flags::SecretsSubcommand;
use crate::cli::output::{Completion, Outcome, Output};

/// `CliError` is public and exhaustive, so it cannot carry these commands' usage errors to `main`.
const INVALID: Completion = Completion {
    exit_code: Some(64),
    ..FAILED
};
const FAILED: Completion = Completion {
    outcome: Outcome::Failed,
    degraded: false,
    exit_code: None,
};

/// Create, rotate or export a cluster's secrets
#[derive(Debug, Args)]
pub(crate) struct SecretsArgs {
    #[command(subcommand)]
    act: SecretsSubcommand,
}

/// Configure and start the agent, and Chronik or etcd, on this host
///
/// Run the same command as root on every host. It encrypts gossip and, for etcd, turns on mutual TLS and encrypts
/// backups. Other flags of the agent work too, and are written to /etc/chronik-agent.toml. It overwrites no other
/// settings or data, returns without waiting for the cluster, and is safe to run again.
#[derive(Debug, Args)]
pub(crate) struct SetupArgs {
    /// The file from `secrets create`, or env:NAME for a variable with its contents
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    secrets: PathBuf,
    /// Run the checks and print the steps, but change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    agent: Options,
}

/// Defines `setup`. It ignores the agent's variables, so that every host gets the same settings.
pub(crate) fn command() -> Command {
    SetupArgs::augment_args(Command::new("setup")).mut_args(adapt_flag)
}

/// Adapts one of the agent's flags to `setup`. The help shows only the common ones.
fn adapt_flag(arg: Arg) -> Arg {
    let arg = arg.env(None).help_heading(None);
    match arg.get_id().as_str() {
        // The agent's flag requires `--check`, which `setup` refuses because it runs that check itself.
        "skip-store" => arg
            .requires(Resettable::Reset)
            .help("Do not try out the backup store first"),
        "server" => arg
            .value_name("chronik|etcd")
            .help("The installed server [default: as in an earlier run, or etcd]"),
        "voters" => {
            arg.help("Number of voters, an odd number; further hosts are spares [default: 3]")
        }
        "retry-join" => {
            arg.help("Where to find the other hosts: a list of addresses, or a provider spec")
        }
        "secrets" | "dry_run" | "backup" | "auto-recover" | "advertise" | "tls-name" => arg,
        _ => arg.hide(true),
    }
}

/// Runs `setup`, and prints any error. Invalid flags or secrets give exit code 64.
pub(crate) fn run(args: &SetupArgs, output: &mut Output<'_>) -> Completion {
    if args.agent.config.is_some() || args.agent.check {
        let message = "setup takes neither --config nor --check: \
                       give the settings as flags, and use --dry-run";
        return fail(INVALID, message, output);
    }

    #[cfg(all(feature = "tls", feature = "backup"))]
    {
        use super::install::{self, Error};
        // This becomes the API token if the host has none. It is hexadecimal, so that it is valid in a URL.
        let token =
            zeroize::Zeroizing::new(data_encoding::HEXLOWER.encode(&rand::random::<[u8; 32]>()));
        match install::run(&args.secrets, &token, &args.agent, args.dry_run, output.out) {
            Ok(()) => Outcome::Done.into(),
            Err(Error::Usage(message)) => fail(INVALID, &message, output),
            Err(Error::Failed(message)) => fail(FAILED, &message, output),
        }
    }
    #[cfg(not(all(feature = "tls", feature = "backup")))]
    fail(
        INVALID,
        "setup needs a build with the features `tls` and `backup`",
        output,
    )
}

#[cfg(all(feature = "tls", feature = "backup"))]
pub(crate) async fn secrets(args: &SecretsArgs, output: &mut Output<'_>) -> Completion {
    use super::install::Error;
    match Box::pin(secrets::run(&args.act, output)).await {
        Ok(outcome) => outcome.into(),
        Err(Error::Usage(message)) => fail(INVALID, &message, output),
        Err(Error::Failed(message)) => fail(FAILED, &message, output),
    }
}

#[cfg(not(all(feature = "tls", feature = "backup")))]
pub(crate) fn secrets(_: &SecretsArgs, output: &mut Output<'_>) -> std::future::Ready<Completion> {
    std::future::ready(fail(
        INVALID,
        "secrets needs a build with the features `tls` and `backup`",
        output,
    ))
}

fn fail(completion: Completion, message: &str, output: &mut Output<'_>) -> Completion {
    writeln!(output.err, "chronik-agent: {}", shown(message)).ok();
    completion
}
