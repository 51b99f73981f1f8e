//! Implements `eject`, which leaves a systemd host with a plain etcd.

use std::path::PathBuf;

use clap::{Args, ValueHint};

use crate::cli::{
    error::CliError,
    output::{Outcome, Output},
};

/// Make this host's etcd independent of chronik-agent
///
/// Run it as root. It makes etcd.service start etcd directly, issues certificates that last as long as the CA, and stops
/// the agent. It needs no working agent and does not restart a running etcd, so it is safe on all hosts at once, and to
/// run again. Read how-to/eject.md first.
#[derive(Debug, Args)]
pub(crate) struct EjectArgs {
    /// With automatic TLS: the CA file, or the cluster's secrets file
    #[arg(
        long,
        value_name = "FILE",
        value_hint = ValueHint::FilePath,
        default_value = "/etc/chronik-agent/ca.pem"
    )]
    ca_file: PathBuf,
    /// If `exec` is still waiting, start etcd without the agent's checks of its data
    #[arg(long)]
    start: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

pub(crate) fn run(args: &EjectArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    eject(args, output).map_err(CliError::Failed)
}

#[cfg(all(feature = "tls", feature = "backup"))]
fn eject(args: &EjectArgs, output: &mut Output<'_>) -> Result<Outcome, String> {
    use chronik_core::escape::shown;

    use super::install::eject::Ejection;
    use crate::cli::confirm::ask_confirmation;

    let ejection = Ejection::prepare(&args.ca_file, args.start)?;
    // A host that is already ejected has no summary to confirm. `apply` then only finishes the earlier run.
    if let Some(summary) = ejection.summary() {
        for line in summary {
            writeln!(output.out, "{}", shown(line)).ok();
        }
        output.out.flush().ok();
        if !ask_confirmation(args.yes, output).map_err(|error| error.to_string())? {
            return Ok(Outcome::Failed);
        }
    }

    let mut warn = |warning: String| {
        writeln!(output.err, "chronik-agent: warning: {}", shown(&warning)).ok();
    };
    let result = ejection
        .apply(&mut warn)
        .map_err(|why| format!("cannot finish: {why}; run eject again"))?;
    writeln!(output.out, "{result}").ok();
    Ok(Outcome::Done)
}

#[cfg(not(all(feature = "tls", feature = "backup")))]
fn eject(_: &EjectArgs, _: &mut Output<'_>) -> Result<Outcome, String> {
    Err("eject needs a build with the features `tls` and `backup`".to_owned())
}
