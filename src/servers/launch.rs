//! The parts of starting a server that all kinds share: inspecting its data directory, rendering templates, and reading
//! and editing its command line and configuration files. The `exec` command uses them.

pub mod agentless_marker;
pub mod built_in_template;
pub mod config_file;
pub mod config_merge;
pub mod data_archive;
pub mod data_dir;
mod data_layout;
pub mod error;
#[cfg(feature = "drivers")]
pub mod own_settings;
pub mod restore_journal;
pub mod seat_file;
pub mod setting_origin;
pub mod shell_script;
pub mod template;
pub mod wrapped_command;
