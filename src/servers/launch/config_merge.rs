//! The inputs and results of reconciling a server's own configuration with the bootstrap decision.

use std::path::{Path, PathBuf};

use super::{
    config_file::{self, RenderedConfigFile},
    error::ExecError,
    setting_origin::{Setting, config_error, resolve},
    template::TemplateRenderer,
    wrapped_command::ServerCommandLine,
};

/// The data directory whose state is reported to the agent.
#[derive(Debug, Clone)]
pub struct ReportedDataDir {
    pub dir: PathBuf,
    /// True if a driver reads the data at fixed paths, so the server must use exactly this directory. Otherwise a
    /// subdirectory is accepted too.
    pub is_exact: bool,
}

impl ReportedDataDir {
    /// Fails if the server's data directory `setting` points away from the directory that `exec` reports to the agent.
    /// The agent would then watch the wrong directory and not notice data loss. A value that a shell or a template has
    /// yet to expand cannot be checked, and passes.
    pub fn check(&self, setting: &Setting) -> Result<(), ExecError> {
        let used = resolve(&setting.value);
        let attested = resolve(&self.dir);
        let is_accepted_subdir = !self.is_exact && used.starts_with(&attested);
        if !setting.is_literal() || used == attested || is_accepted_subdir {
            return Ok(());
        }

        let cause = format!(
            "{setting}, but `exec` looks for the server's data in {} (--attest)",
            self.dir.display()
        );
        Err(config_error(
            cause,
            "make --attest and that setting name the same directory",
        ))
    }
}

/// The working state for applying one built-in template. Nothing is written until all templates have been accepted.
pub struct ConfigMergeContext<'a> {
    pub launch: &'a mut ServerCommandLine,
    pub renderer: &'a TemplateRenderer,
    pub reported_dir: Option<&'a ReportedDataDir>,
    pub has_data: bool,
    /// The path of the generated file; empty for etcd, whose template gives flags.
    pub path: &'a Path,
    /// The content of the generated file.
    pub text: String,
    /// True if the server now maintains the generated file, so `text` was read from that file and is not written back.
    /// Set it if the server uses another file instead.
    pub is_kept: bool,
    /// The other files to write.
    pub files: &'a mut Vec<RenderedConfigFile>,
    /// Messages for standard error.
    pub notes: &'a mut Vec<String>,
    /// A doubtful setting, which `status` shows if the server then does not respond.
    pub warning: &'a mut Option<String>,
}

impl ConfigMergeContext<'_> {
    /// Evaluates a template expression.
    pub(crate) fn evaluate(&self, expression: &str) -> Result<String, ExecError> {
        Ok(self.renderer.render(
            "the server's configuration",
            &format!("{{{{ {expression} }}}}"),
        )?)
    }

    /// Returns true if the server founds a cluster, and the user has not waived the check of its authentication.
    pub(crate) fn needs_authentication(&self) -> Result<bool, ExecError> {
        let is_founding = !self.has_data && self.evaluate("decision")? == "bootstrap";
        let is_waived = self.evaluate("authentication | default")? == "own";
        Ok(is_founding && !is_waived)
    }

    pub(crate) fn check_data_dir(&self, setting: &Setting) -> Result<(), ExecError> {
        let Some(reported_dir) = self.reported_dir else {
            return Ok(());
        };
        // Paths in a container differ from those that `exec` sees.
        if self.launch.is_in_container() {
            return Ok(());
        }
        reported_dir.check(setting)
    }

    pub(crate) fn is_generated(&self, path: impl AsRef<Path>) -> bool {
        resolve(path) == resolve(self.path)
    }

    /// Returns the contents that the file at `path` will have when the server starts. For a file that `exec` is about
    /// to write, this is the generated text.
    pub(crate) fn read(&self, path: &Path) -> Result<String, ExecError> {
        if self.is_generated(path) {
            Ok(self.text.clone())
        } else {
            config_file::read(path, self.files)
        }
    }

    /// Appends `flag`, if given, and the path of the generated configuration file to the server's command line. Does
    /// nothing if the command line already names that file.
    pub(crate) fn pass_file(&mut self, flag: Option<&str>) -> Result<(), ExecError> {
        let arguments = self.launch.arguments();
        if arguments.iter().any(|word| self.is_generated(word)) {
            return Ok(());
        }

        let file_name = self.path.file_name().unwrap_or_default().to_string_lossy();
        self.launch.require_forwarding(&file_name)?;

        if let Some(flag) = flag {
            self.launch.append(flag);
        }
        self.launch.append(self.path);
        Ok(())
    }

    /// Warns if the server runs in a container and is given a `file` other than the generated one. The command is not
    /// changed, because `file` may be the generated file's path inside the container.
    pub(crate) fn warn_if_in_container(&mut self, file: &str) {
        if !self.launch.is_in_container() || self.is_generated(file) {
            return;
        }

        let path = self.path.display();
        *self.warning = Some(format!(
            "{file} is inside a container, so it is not merged with the cluster settings in \
             {path}; unless it is a mount of that file or includes it, run `exec` inside the \
             container"
        ));
    }

    pub(crate) fn note_replaced(&mut self, setting: &Setting) {
        self.notes.push(format!(
            "{} is superseded by the cluster settings that the agent generates",
            setting.origin
        ));
    }

    /// Changes the server's command line to name the generated configuration file instead of the user's `file`, whose
    /// settings have been merged into it. This is for servers that rewrite their own configuration file.
    pub(crate) fn use_copy_of(&mut self, file: &str) -> Result<(), ExecError> {
        let path = self.path.display();
        self.notes.push(format!(
            "{file} is merged into {path} only until the server has data; \
             after that, edit {path} instead"
        ));
        self.launch.replace_path(file, self.path)
    }
}
