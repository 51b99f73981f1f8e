//! Items of earlier releases that have since been moved, renamed or removed, kept so that their users still compile.
//!
//! Each submodule is re-exported by the module that had its items. `reexports` has the former names of the lower
//! crates' items. The core has a file like this one.

pub(crate) mod removed;

pub(crate) mod cli {
    pub use crate::cli::{
        KeyInstallInputError as KeyFault, VerifyInputError as ProofFault, commands::bootstrap,
        commands::check as plan, commands::completions_and_man as generate,
        commands::config_and_tags as settings, commands::debug, commands::demo, commands::discover,
        commands::exec, commands::forget, commands::join_leave as act, commands::keys,
        commands::members, commands::monitor, commands::reachability, commands::rtt,
        commands::show_endpoint as show, commands::voters, commands::wait,
    };
}

pub(crate) mod cli_commands_keys {
    pub use crate::cli::commands::keys::KeyInstallInputError as KeyFault;
}

pub(crate) mod cli_commands {
    /// The text of `--check`.
    pub mod check {
        pub use chronik_node::config_summary::plan;
    }

    /// The `exec` command.
    pub mod exec {
        pub use crate::exec::{ExecArgs, ExecError};
    }
}
