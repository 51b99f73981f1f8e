//! Resolves `--template` to a built-in template or a file, and lists the built-in ones for help texts and errors.

use std::{path::PathBuf, str::FromStr};

use chronik_providers::{expand_path, text};
use chronik_servers::{
    Kind,
    launch::{built_in_template::BuiltInTemplate, config_file, error::ExecError},
};

/// A template that `exec` renders from the bootstrap decision, in addition to the command line.
#[derive(Debug, Clone)]
pub(super) enum Template {
    /// A template of one of the supported servers.
    BuiltIn(&'static BuiltInTemplate),
    /// A template file supplied by the user.
    File(PathBuf),
}

/// The rules for a template file supplied by the user, which are the defaults.
static USER_FILE: BuiltInTemplate = BuiltInTemplate::new("", "");

impl FromStr for Template {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match Kind::all_templates().find(|template| template.name == text) {
            Some(template) => Ok(Self::BuiltIn(template)),
            None => expand_path(text).map(Self::File),
        }
    }
}

impl Template {
    /// Returns the rules for applying this template.
    pub(super) fn rules(&self) -> &'static BuiltInTemplate {
        match self {
            Self::BuiltIn(template) => template,
            Self::File(_) => &USER_FILE,
        }
    }

    pub(super) fn generates_file(&self) -> bool {
        match self {
            Self::BuiltIn(template) => template.output.is_some(),
            Self::File(_) => true,
        }
    }

    /// Returns the template's name for error messages, and its text.
    pub(super) fn read(&self) -> Result<(String, String), ExecError> {
        Ok(match self {
            Self::BuiltIn(template) => (
                format!("the {} template", template.name),
                template.text.to_owned(),
            ),
            Self::File(path) => {
                let text = text::read(path, config_file::MAX_CONFIG_FILE_BYTES)
                    .map_err(config_file::map_file_error("cannot read", path))?;
                (path.display().to_string(), text)
            }
        })
    }
}

/// The summary in the help text of `--template`.
pub(super) const HELP: &str = "Built-in template or template file to render; repeatable [default: the template for the agent's --server]";

/// Returns the full help text of `--template`.
pub(super) fn long_help() -> String {
    format!(
        "{HELP}\n\nTemplates that append the cluster settings to the command as flags: {}. Templates that write the \
         server's configuration file to --output and, where possible, pass it to the command: {}. Any other value is \
         the path of your own template, which is rendered to --output. Give one --output for each template that \
         writes a file, in the same order.",
        names(|template| template.output.is_none()).join(", "),
        file_template_names(),
    )
}

/// Returns the placeholder for the value of `--template`.
pub(super) fn value_name() -> String {
    format!("{}|FILE", names(|_| true).join("|"))
}

/// Returns the comma-separated names of the built-in templates that write a file.
pub(super) fn file_template_names() -> String {
    names(|template| template.output.is_some()).join(", ")
}

fn names(is_included: fn(&BuiltInTemplate) -> bool) -> Vec<&'static str> {
    Kind::all_templates()
        .filter(|template| is_included(template))
        .map(|template| template.name)
        .collect()
}
