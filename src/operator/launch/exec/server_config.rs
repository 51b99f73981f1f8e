//! Builds a server's arguments, environment and configuration files from the bootstrap decision, for `exec`.

mod template_lookup;
#[cfg(test)]
mod tests;

use std::{
    ffi::{OsStr, OsString},
    io,
    path::{Path, PathBuf},
    process::Command,
};

use chronik_core::string_enum::StringEnum as _;
use clap::Args;

use self::template_lookup::Template;
use crate::{
    cli::{error::CliError, output::Output},
    servers::{
        Kind, LogDirSettings,
        launch::{
            built_in_template::Directories,
            config_file,
            config_merge::{ConfigMergeContext, ReportedDataDir},
            data_dir,
            error::ExecError,
            own_settings,
            setting_origin::config_error,
            template::{TemplateError, TemplateRenderer},
            wrapped_command::ServerCommandLine,
        },
    },
};

/// The flags of `exec` that control the server's generated configuration.
#[derive(Debug, Clone, Args)]
pub(crate) struct ServerConfigArgs {
    #[arg(long = "template", value_name = template_lookup::value_name(), help = template_lookup::HELP, long_help = template_lookup::long_help())]
    templates: Vec<Template>,
    /// File to write the rendered template to
    ///
    /// Once the server has data, a file that it may maintain is not overwritten, because servers record membership
    /// changes there.
    #[arg(long = "output", value_name = "FILE")]
    outputs: Vec<PathBuf>,
    /// Overwrite each --output on every start; use this if the server never modifies the file
    #[arg(long)]
    rewrite: bool,
    /// Extra variable for `{{ }}` templates, such as `scheme=https` or `node_id=4`; repeatable
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_key_value)]
    set: Vec<(String, String)>,
    /// Environment variable for the command; `{{ }}` in the value is rendered; repeatable
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_key_value)]
    env: Vec<(String, String)>,
    /// The agent's --tls-ca-file, if this process sees it at another path or in another variable
    #[arg(long, value_name = "FILE", env = "CHRONIK_AGENT_TLS_CA_FILE")]
    pub(super) tls_ca_file: Option<PathBuf>,
    /// Shell command that makes the server load a renewed certificate, such as 'kill -HUP $SERVER_PID'
    ///
    /// etcd needs none. Without it, any other server's certificate lasts as long as the CA.
    #[arg(long, value_name = "COMMAND")]
    pub(super) tls_reload: Option<String>,
    #[arg(skip)]
    attested: Option<ReportedDataDir>,
    /// True if the agent's driver forms the cluster without a template, as hooks do.
    #[arg(skip)]
    pub(super) is_managed_otherwise: bool,
    /// The variables that hold the agent's secrets. They are not templates, even if they contain `{{`.
    #[arg(skip)]
    pub(super) secret_variables: Vec<OsString>,
}

/// The command, files and messages for one server start, computed before anything is written.
#[derive(Debug)]
struct ServerLaunchPlan {
    launch: ServerCommandLine,
    files: Vec<config_file::RenderedConfigFile>,
    notes: Vec<String>,
    warning: Option<String>,
}

fn parse_key_value(text: &str) -> Result<(String, String), String> {
    let (key, value) = text
        .split_once('=')
        .filter(|(key, _)| !key.is_empty())
        .ok_or_else(|| "is not KEY=VALUE, such as scheme=https".to_owned())?;
    Ok((key.to_owned(), value.to_owned()))
}

impl ServerConfigArgs {
    /// Checks that there is exactly one `--output` for each template that produces a file.
    pub(crate) fn check(&self) -> Result<(), ExecError> {
        let files = self
            .templates
            .iter()
            .filter(|template| template.generates_file())
            .count();
        let outputs = self.outputs.len();
        match files.cmp(&outputs) {
            std::cmp::Ordering::Equal => Ok(()),
            std::cmp::Ordering::Greater => Err(ExecError::Usage(
                "--template generates a file: give its path with --output, once for each template",
            )),
            std::cmp::Ordering::Less => Err(ExecError::Usage(
                // The public variant holds a static string, and the process exits after printing it.
                format!(
                    "--output needs --template {} or a template file, one for each output",
                    template_lookup::file_template_names()
                )
                .leak(),
            )),
        }
    }

    /// Returns the template variables given with `--set`.
    pub(crate) fn env(&self) -> &[(String, String)] {
        &self.env
    }

    pub(crate) fn set(&self) -> &[(String, String)] {
        &self.set
    }

    /// Returns the paths of the generated files, which do not count as server data.
    pub(crate) fn outputs(&self) -> &[PathBuf] {
        &self.outputs
    }

    /// Returns true if any built-in template is used.
    pub(crate) fn has_built_in_template(&self) -> bool {
        self.templates
            .iter()
            .any(|template| !matches!(template, Template::File(_)))
    }

    /// Returns the server's data directory. This is normally `named`, the directory given on the command line. A
    /// built-in template that has its own default directory may choose a different one, unless the user passed
    /// `--set data_dir`.
    pub(crate) fn choose_data_dir(
        &self,
        named: Option<PathBuf>,
        output: &mut Output<'_>,
    ) -> io::Result<Option<PathBuf>> {
        let mut files = self
            .templates
            .iter()
            .filter(|template| template.generates_file())
            .zip(&self.outputs);
        let chooser =
            files.find_map(|(template, file)| Some((template.rules().choose_data_dir?, file)));
        let is_set = self.set.iter().any(|(key, _)| key == "data_dir");
        let Some((choose, file)) = chooser.filter(|_| !is_set) else {
            return Ok(named);
        };
        let (dir, note) = choose(named, file, &self.outputs);
        if let Some(note) = note {
            writeln!(output.err, "{note}")?;
        }
        Ok(Some(dir))
    }

    /// Returns every file that `exec` may write into the data directory `dir`: the outputs, the merged
    /// configuration files and the certificates.
    pub(crate) fn generated_files(&self, dir: &Path) -> Vec<PathBuf> {
        let merged = Kind::all_templates().flat_map(|template| template.merged_files);
        self.outputs
            .iter()
            .cloned()
            .chain(merged.map(|name| dir.join(name)))
            .chain(crate::pki::host::files(dir))
            .collect()
    }

    /// Returns the data directory specified by the server's command line or configuration.
    pub(crate) fn data_dir(&self, words: &[OsString]) -> Result<Option<PathBuf>, ExecError> {
        let effective = self
            .directories(words)?
            .and_then(|(_, directories)| directories.data?.into_path());
        let set = data_dir::find_dir_setting(&[], &self.set, "data_dir");
        Ok(set
            .or(effective)
            .or_else(|| data_dir::find_dir_setting(words, &[], "data_dir")))
    }

    /// Returns the server's write-ahead log directory, if it has a separate one.
    pub(crate) fn log_dir(
        &self,
        words: &[OsString],
        names: LogDirSettings,
    ) -> Result<Option<PathBuf>, ExecError> {
        let variable = || {
            std::env::var_os(names.log_dir_variable)
                .filter(|dir| !dir.is_empty())
                .map(PathBuf::from)
        };
        Ok(match self.directories(words)? {
            Some((_, directories)) => data_dir::find_dir_setting(&[], &self.set, names.log_dir)
                .or_else(|| directories.log?.into_path()),
            None => data_dir::find_dir_setting(words, &self.set, names.log_dir).or_else(variable),
        })
    }

    /// Records that `dir` is the data directory whose state `exec` reports to the agent. Fails if the server's command
    /// line `words` or its configuration puts the data somewhere else. A subdirectory of `dir` is accepted unless
    /// `is_exact` is true.
    pub(crate) fn set_reported_data_dir(
        &mut self,
        words: &[OsString],
        dir: &Path,
        is_exact: bool,
    ) -> Result<(), ExecError> {
        let visible = self
            .directories(words)?
            .filter(|(launch, _)| !launch.is_in_container());
        let used = visible.and_then(|(_, directories)| directories.data);
        let attested = self.attested.insert(ReportedDataDir {
            dir: dir.to_owned(),
            is_exact,
        });
        used.map_or(Ok(()), |used| attested.check(&used))
    }

    /// Fills in what the user has not specified. Without `--template`, selects the built-in templates for this `kind`
    /// of server. Also defines the template variable `data_dir` as `dir`, and the variables in `values`, unless `--set`
    /// already defines them.
    pub(crate) fn apply_defaults(
        &mut self,
        kind: Option<Kind>,
        dir: &Path,
        values: Vec<(&'static str, String)>,
    ) {
        let own = kind
            .map(|kind| kind.properties().templates)
            .unwrap_or_default();
        for (key, value) in values
            .into_iter()
            .chain([("data_dir", dir.display().to_string())])
        {
            if self.set.iter().all(|(known, _)| known != key) {
                self.set.push((key.to_owned(), value));
            }
        }
        if self.templates.is_empty() {
            self.outputs.extend(
                own.iter()
                    .filter_map(|template| Some(dir.join(template.output?))),
            );
            self.templates = own.iter().map(Template::BuiltIn).collect();
        }
    }

    /// Fails if `words` would start a known server as a cluster of its own. Returns a warning instead if the server
    /// `has_data` and has always run without a generated file, because that data may name its members.
    pub(crate) fn require_cluster_settings(
        &self,
        words: &[OsString],
        has_data: bool,
    ) -> Result<Option<String>, ExecError> {
        let is_waived = self
            .set
            .iter()
            .any(|(key, value)| key == "cluster_settings" && value == "own");
        if !self.templates.is_empty() || self.is_managed_otherwise || is_waived {
            return Ok(None);
        }
        let mut kinds = Kind::ALL
            .iter()
            .filter_map(|kind| Some((*kind, kind.properties().templates.first()?)));
        let found = kinds.find(|(_, it)| {
            own_settings::are_missing(&self.unrendered_command(words, it.programs), it)
        });
        let Some((kind, template)) = found else {
            return Ok(None);
        };
        // A Redis master has no such setting, and RabbitMQ nodes are often joined once they run.
        let (may_join_later, kind) = (matches!(kind, Kind::Redis | Kind::RabbitMq), kind.word());
        let cause = format!(
            "the command gives {kind} no cluster settings, so it may run as a separate cluster"
        );
        let fix = format!(
            "start the agents with --server {kind} and `exec` without --for, or add --set cluster_settings=own if it \
             gets them in another way"
        );
        let generated = self
            .attested
            .as_ref()
            .zip(template.output)
            .map(|(it, file)| it.dir.join(file));
        if (has_data || may_join_later) && !generated.is_some_and(|file| file.exists()) {
            return Ok(Some(format!("{cause}; {fix}")));
        }
        Err(config_error(cause, &fix))
    }

    /// Renders and validates the whole configuration, then writes the files. Returns the command and any warning.
    pub(crate) fn apply(
        &self,
        renderer: &TemplateRenderer,
        words: &[OsString],
        has_data: bool,
        output: &mut Output<'_>,
    ) -> Result<(Command, Option<String>), CliError> {
        let plan = self.plan(renderer, words, has_data)?;
        plan.notes
            .iter()
            .try_for_each(|note| writeln!(output.err, "{note}"))?;
        plan.files
            .iter()
            .try_for_each(config_file::RenderedConfigFile::write)?;
        plan.warning
            .iter()
            .try_for_each(|warning| writeln!(output.err, "chronik-agent: warning: {warning}"))?;
        Ok((plan.launch.into_command(), plan.warning))
    }

    fn plan(
        &self,
        renderer: &TemplateRenderer,
        words: &[OsString],
        has_data: bool,
    ) -> Result<ServerLaunchPlan, ExecError> {
        let mut plan = ServerLaunchPlan {
            launch: self.render_command(renderer, words)?,
            files: Vec::new(),
            notes: Vec::new(),
            warning: None,
        };
        let mut outputs = self.outputs.iter();
        let paired = self.templates.iter().map(|it| {
            (
                it,
                if it.generates_file() {
                    outputs.next()
                } else {
                    None
                },
            )
        });
        let mut paired: Vec<_> = paired.collect();
        // The user's templates first: the server's configuration may be one of their outputs.
        paired.sort_by_key(|(template, _)| !matches!(template, Template::File(_)));
        for (template, path) in paired {
            plan.launch.programs = template.rules().programs;
            let mut renderer = renderer.clone();
            (template.rules().set_defaults)(&plan.launch, &plan.files, &mut renderer)?;
            self.add_template(
                &mut plan,
                template,
                path.map_or(Path::new(""), PathBuf::as_path),
                &renderer,
                has_data,
            )?;
        }
        Ok(plan)
    }

    /// Renders one template, and adds the resulting files and command changes to `plan`. Nothing is written yet.
    fn add_template(
        &self,
        plan: &mut ServerLaunchPlan,
        template: &Template,
        path: &Path,
        renderer: &TemplateRenderer,
        has_data: bool,
    ) -> Result<(), ExecError> {
        let ServerLaunchPlan {
            launch,
            files,
            notes,
            warning,
        } = plan;
        let rules = template.rules();
        let (name, text) = template.read()?;
        let rendered = renderer.render(&name, &text);
        // A server with data may have written a newer member list to its file than any agent knows, so keep the file.
        // Quorum recovery discards that list.
        let is_stale = self.rewrite
            || rules.is_always_rewritten
            || renderer.is_recovering() && rules.is_rewritten_on_recovery;
        let is_kept = has_data && !is_stale && path.exists();
        let text = if is_kept {
            let kept = config_file::read_previous(path);
            if rendered.is_ok_and(|text| text != kept) {
                let path = path.display();
                notes.push(format!(
                    "{path} was not overwritten because the server holds data: pass --rewrite to overwrite it"
                ));
            }
            kept
        } else {
            rendered?
        };
        for (name, value) in rules.variables {
            if !launch.env.contains_key(OsStr::new(name)) {
                let value = renderer.render(&format!("variable {name}"), value)?;
                if !value.is_empty() {
                    launch.env.insert(name.into(), value.into());
                }
            }
        }
        let reported_dir = self.attested.as_ref();
        let mut start = ConfigMergeContext {
            launch,
            renderer,
            reported_dir,
            has_data,
            path,
            text: text.clone(),
            is_kept,
            files,
            notes,
            warning,
        };
        (rules.configure)(&mut start)?;
        if template.generates_file() && !start.is_kept {
            // A merged file may hold the user's secrets.
            let is_private = rules.holds_secret || start.text != text;
            start.files.push(config_file::RenderedConfigFile {
                path: path.to_owned(),
                text: start.text,
                is_private,
            });
        }
        for (file_name, text) in rules.initial_files.iter().filter(|_| !has_data) {
            let dir = data_dir::find_dir_setting(&[], &self.set, "data_dir").unwrap_or_default();
            let text = renderer.render(&name, text)?;
            files.push(config_file::RenderedConfigFile {
                path: dir.join(file_name),
                text,
                is_private: false,
            });
        }
        if let Some(instructions) = rules
            .join_instructions
            .filter(|_| renderer.needs_admission())
        {
            notes.push(renderer.render(&name, instructions)?);
        }
        Ok(())
    }

    /// Reads the data and log directories from the server's own arguments and configuration, and returns them with the
    /// server's command, whose `{{ }}` templates are not rendered yet. The kind of server is taken from `--template`,
    /// or else from the name of the executable. Returns `None` if reading the directories is not supported for that
    /// kind.
    fn directories(
        &self,
        words: &[OsString],
    ) -> Result<Option<(ServerCommandLine, Directories)>, ExecError> {
        for template in Kind::all_templates() {
            let Some(read) = template.read_directories else {
                continue;
            };
            let launch = self.unrendered_command(words, template.programs);
            let is_selected = self
                .templates
                .iter()
                .any(|selected| selected.rules().name == template.name);
            if is_selected || self.templates.is_empty() && launch.names_server() {
                // An output may be the configuration file, and is not rendered yet.
                let pending = |path: &PathBuf| {
                    config_file::RenderedConfigFile::private(path.clone(), String::new())
                };
                let directories = read(
                    &launch,
                    &self.outputs.iter().map(pending).collect::<Vec<_>>(),
                )?;
                return Ok(Some((launch, directories)));
            }
        }
        Ok(None)
    }

    fn unrendered_command(
        &self,
        words: &[OsString],
        programs: &'static [&'static str],
    ) -> ServerCommandLine {
        let given = self
            .env
            .iter()
            .map(|(name, value)| (name.into(), value.into()));
        ServerCommandLine {
            argv: words.to_vec(),
            env: std::env::vars_os().chain(given).collect(),
            programs,
        }
    }

    /// Builds the command, rendering `{{ }}` templates in its arguments and environment variables.
    fn render_command(
        &self,
        renderer: &TemplateRenderer,
        words: &[OsString],
    ) -> Result<ServerCommandLine, ExecError> {
        let mut rendered = Vec::new();
        for (at, word) in words.iter().enumerate() {
            let place = if at == 0 {
                "the command".to_owned()
            } else {
                format!("argument {at}")
            };
            let text = render_if_template(renderer, &place, word)?;
            // Drop an argument whose conditional renders as empty, such as
            // `{% if decision == "join" %}--join{% endif %}`.
            let is_left_out = text.is_empty() && word.to_string_lossy().contains("{%");
            if !is_left_out {
                rendered.push(text);
            }
        }
        let mut launch = ServerCommandLine {
            argv: rendered,
            ..ServerCommandLine::default()
        };
        for (name, value) in std::env::vars_os() {
            let rendered = if self.secret_variables.contains(&name) {
                value
            } else {
                render_if_template(
                    renderer,
                    &format!("variable {}", name.to_string_lossy()),
                    &value,
                )?
            };
            launch.env.insert(name, rendered);
        }
        for (name, value) in &self.env {
            launch.env.insert(
                name.into(),
                render_if_template(renderer, &format!("--env {name}"), OsStr::new(value))?,
            );
        }
        Ok(launch)
    }
}

fn render_if_template(
    renderer: &TemplateRenderer,
    place: &str,
    text: &OsStr,
) -> Result<OsString, TemplateError> {
    match text.to_str() {
        Some(text) if text.contains("{{") || text.contains("{%") => {
            renderer.render(place, text).map(OsString::from)
        }
        Some(_) | None => Ok(text.to_owned()),
    }
}
