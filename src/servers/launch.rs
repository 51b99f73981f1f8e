//! The parts of starting a server that all kinds share: inspecting its data directory, rendering templates, and reading
//! and editing its command line and configuration files. The `exec` command uses them.

pub(crate) mod agentless_marker;
pub(crate) mod built_in_template;
pub(crate) mod config_file;
pub(crate) mod config_merge;
pub(crate) mod data_archive;
pub(crate) mod data_dir;
mod data_layout;
pub(crate) mod error;
pub(crate) mod own_settings;
pub(crate) mod restore_journal;
pub(crate) mod setting_origin;
pub(crate) mod template;
pub(crate) mod wrapped_command;
