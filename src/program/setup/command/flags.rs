//! Defines the subcommands of `secrets`, which every build has in its help.

use std::{path::PathBuf, time::Duration};

use chronik_servers::pki::fingerprints::Secret;
use clap::{Args, Subcommand, ValueHint};

use crate::cli::api_flags::ApiFlags;

#[derive(Debug, Subcommand)]
pub(super) enum SecretsSubcommand {
    /// Write a gossip key, a backup key and a CA to a new private file, for `setup`
    Create {
        /// The file to write, which must not exist
        #[arg(value_hint = ValueHint::FilePath)]
        file: PathBuf,
        /// Use your own CA: its certificate and key as PEM; repeat the flag if they are in two files
        #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
        ca_file: Vec<PathBuf>,
    },
    /// Begin to replace the secrets in the file, and print what to do next
    ///
    /// Run this on one of the cluster's hosts. It changes only the file, which `setup` then installs.
    Rotate {
        #[command(flatten)]
        flags: RotationFlags,
        /// Replace only these secrets [default: all]
        #[arg(long, value_enum, value_name = "SECRET", value_delimiter = ',')]
        only: Vec<Secret>,
    },
    /// Take the next step of a rotation, once the file is saved and on every host
    ///
    /// Otherwise it changes nothing, names what is missing and exits with code 1. It is safe to run again.
    Continue {
        #[command(flatten)]
        flags: RotationFlags,
        /// The copy that you keep outside the cluster: a file, a pipe or env:NAME
        #[arg(long, value_name = "COPY", value_hint = ValueHint::FilePath)]
        saved: PathBuf,
        /// Retire the old CA without asking whether all clients have new certificates
        #[arg(long)]
        yes: bool,
    },
    /// Write the secrets that `setup` has installed on this etcd host to a new private file
    Export {
        /// The file to write, which must not exist
        #[arg(value_hint = ValueHint::FilePath)]
        file: PathBuf,
    },
}

#[derive(Debug, Args)]
pub(super) struct RotationFlags {
    /// The cluster's secrets file, which is rewritten
    #[arg(value_hint = ValueHint::FilePath)]
    pub(super) file: PathBuf,
    /// Go on without this host, which is down, cannot be checked or is no voter
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub(super) without: Vec<String>,
    /// How long to wait for the hosts to report the file's secrets
    #[arg(
        long,
        value_name = "DURATION",
        default_value = "20s",
        value_parser = humantime::parse_duration
    )]
    pub(super) timeout: Duration,
    #[command(flatten)]
    pub(super) at: ApiFlags,
}
