//! Describes a built-in template of `exec`, and how it is combined with the server's own configuration.

use std::path::{Path, PathBuf};

use super::{
    config_file::RenderedConfigFile, config_merge::ConfigMergeContext, error::ExecError,
    setting_origin::Setting, template::TemplateRenderer, wrapped_command::ServerCommandLine,
};

/// A template that is compiled into the agent and selected with `--template NAME` or by the agent's `--server`.
#[derive(Debug)]
pub struct BuiltInTemplate {
    /// The name in `--template`.
    pub name: &'static str,
    /// The template's source.
    pub text: &'static str,
    /// The default path of the rendered file, relative to the data directory; `None` if the template renders arguments.
    pub output: Option<&'static str>,
    /// The possible names of the server's executable.
    pub programs: &'static [&'static str],
    pub(crate) cluster_settings: ClusterSettings,
    /// True if the server never modifies the file, so it is rendered again at every start.
    pub is_always_rewritten: bool,
    /// True if the server's configuration file must be rendered again to recover from quorum loss, even though the
    /// server has data. False if recovery is done by sending commands to the running server.
    pub is_rewritten_on_recovery: bool,
    /// True if the rendered file contains the server's credential.
    pub holds_secret: bool,
    /// The names and templates of defaults for the server's environment variables. One that renders as empty is not
    /// set.
    pub variables: &'static [(&'static str, &'static str)],
    /// The names and templates of further files to write to the data directory while the server has no data.
    pub initial_files: &'static [(&'static str, &'static str)],
    /// The files that `configure` may write to the data directory, which do not count as server data.
    pub merged_files: &'static [&'static str],
    /// The template of the instructions for adding the server to its cluster manually.
    pub join_instructions: Option<&'static str>,
    /// Sets defaults for template variables from the server's own configuration, before the template is rendered.
    pub set_defaults: fn(
        &ServerCommandLine,
        &[RenderedConfigFile],
        &mut TemplateRenderer,
    ) -> Result<(), ExecError>,
    /// Merges the rendered template with the server's own configuration, and fails if they conflict.
    pub configure: fn(&mut ConfigMergeContext<'_>) -> Result<(), ExecError>,
    /// The function that reads the server's directories from its own configuration before the bootstrap decision is
    /// known; `None` if they cannot be read then.
    pub read_directories: Option<ReadDirectories>,
    /// The function that chooses the data directory, if the template has a default one of its own.
    pub choose_data_dir: Option<ChooseDataDir>,
}

/// How to recognise a server that is put into a cluster without the template.
#[derive(Debug)]
pub(crate) struct ClusterSettings {
    /// How the settings' names end, in lower case and with `-` for `_`.
    pub(crate) names: &'static [&'static str],
    /// The files or directories that the server reads unasked, relative to its executable.
    pub(crate) default_files: &'static [&'static str],
}

/// Reads the server's directories from its command and configuration, given the files that are not written yet.
type ReadDirectories =
    fn(&ServerCommandLine, &[RenderedConfigFile]) -> Result<Directories, ExecError>;

/// Chooses the data directory if there is no `--set data_dir`. Takes the directory named on the command line, this
/// template's output file and all output files. Returns the directory and, optionally, a message for standard error.
type ChooseDataDir = fn(Option<PathBuf>, &Path, &[PathBuf]) -> (PathBuf, Option<String>);

/// The directories named by a server's own configuration.
#[derive(Debug)]
pub struct Directories {
    pub data: Option<Setting>,
    /// The directory of the write-ahead log, if it is kept separately.
    pub log: Option<Setting>,
}

impl BuiltInTemplate {
    /// Creates a template with the default rules: the rendered text is not merged with the server's own configuration,
    /// and the output file is not overwritten once the server has data, except to recover from quorum loss.
    pub const fn new(name: &'static str, text: &'static str) -> Self {
        Self {
            name,
            text,
            output: None,
            programs: &[],
            cluster_settings: ClusterSettings {
                names: &[],
                default_files: &[],
            },
            is_always_rewritten: false,
            is_rewritten_on_recovery: true,
            holds_secret: false,
            variables: &[],
            initial_files: &[],
            merged_files: &[],
            join_instructions: None,
            set_defaults: |_, _, _| Ok(()),
            configure: |_| Ok(()),
            read_directories: None,
            choose_data_dir: None,
        }
    }
}
