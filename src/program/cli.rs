//! Defines the command line. Without a subcommand the program runs the agent; most subcommands are clients of a running
//! agent's API.

pub(crate) mod api_flags;
pub(crate) mod client;
pub(crate) mod commands;
pub(crate) mod confirm;
pub(crate) mod error;
pub(crate) mod exit;
mod flag_compat;
mod help;
pub(crate) mod output;
pub(crate) mod this_program;
pub(crate) mod wait_condition;

pub(crate) use self::{
    commands::{Command, Invocation},
    output::Output,
};
