//! Defines the command line. Without a subcommand the program runs the agent; most subcommands are clients of a running
//! agent's API.

pub(crate) mod api_flags;
pub(crate) mod client;
pub mod commands;
pub(crate) mod confirm;
pub(crate) mod error;
#[doc(hidden)]
pub mod exit;
mod flag_compat;
mod help;
pub(crate) mod output;
pub(crate) mod wait_condition;

pub use self::{
    client::ClientError,
    commands::{AnyCommand, Cli, Command, Invocation},
    error::{CliError, DemoError, KeyInstallInputError, VerifyInputError},
    output::{Completion, Outcome, Output},
};
pub use chronik_servers::launch::{error::ExecError, template::TemplateError};

pub use crate::compat::cli::*;
