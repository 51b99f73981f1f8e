//! Implements `secrets` and `setup`, which take an empty host to a Chronik or etcd cluster.

mod flags;
#[cfg(all(feature = "tls", feature = "backup"))]
mod secrets;

use std::path::PathBuf;

use chronik_node::config::Options;
use clap::{Arg, Args, Command, ValueHint, builder::Resettable};

use self::flags::SecretsSubcommand;
use crate::cli::{
    error::CliError,
    output::{Outcome, Output},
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

/// Adapts the agent's flags to `setup`. It ignores the agent's variables, so that every host gets the same settings.
pub(crate) fn adapt(setup: Command) -> Command {
    setup.mut_args(adapt_flag)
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

pub(crate) fn run(args: &SetupArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    if args.agent.config.is_some() || args.agent.check {
        let message = "setup takes neither --config nor --check: \
                       give the settings as flags, and use --dry-run";
        return Err(CliError::Usage(message.to_owned()));
    }
    install(args, output)
}

#[cfg(all(feature = "tls", feature = "backup"))]
fn install(args: &SetupArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    // This becomes the API token if the host has none. It is hexadecimal, so that it is valid in a URL.
    let token =
        zeroize::Zeroizing::new(data_encoding::HEXLOWER.encode(&rand::random::<[u8; 32]>()));
    super::install::run(&args.secrets, &token, &args.agent, args.dry_run, output.out)?;
    Ok(Outcome::Done)
}

#[cfg(not(all(feature = "tls", feature = "backup")))]
fn install(_: &SetupArgs, _: &mut Output<'_>) -> Result<Outcome, CliError> {
    let message = "setup needs a build with the features `tls` and `backup`";
    Err(CliError::Usage(message.to_owned()))
}

#[cfg(all(feature = "tls", feature = "backup"))]
pub(crate) async fn secrets(
    args: &SecretsArgs,
    output: &mut Output<'_>,
) -> Result<Outcome, CliError> {
    Box::pin(secrets::run(&args.act, output)).await
}

#[cfg(not(all(feature = "tls", feature = "backup")))]
pub(crate) fn secrets(
    _: &SecretsArgs,
    _: &mut Output<'_>,
) -> std::future::Ready<Result<Outcome, CliError>> {
    let message = "secrets needs a build with the features `tls` and `backup`";
    std::future::ready(Err(CliError::Usage(message.to_owned())))
}
