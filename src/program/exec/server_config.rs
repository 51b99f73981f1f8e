//! Builds a server's arguments, environment and configuration files from the bootstrap decision, for `exec`.

mod template_lookup;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeSet,
    ffi::{OsStr, OsString},
    io,
    path::{Path, PathBuf},
    process::Command,
};

use chronik_core::string_enum::StringEnum as _;
use chronik_servers::{
    Kind, LogDirSettings,
    launch::{
        built_in_template::Directories,
        config_file,
        config_merge::{ConfigMergeContext, ReportedDataDir},
        data_dir,
        error::ExecError,
        own_settings,
        setting_origin::config_error,
        shell_script,
        template::{self, Syntax, TemplateError, TemplateRenderer},
        wrapped_command::ServerCommandLine,
    },
};
use clap::Args;

use self::template_lookup::Template;
use crate::cli::{error::CliError, output::Output};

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

    /// Returns the environment variables given with `--env`.
    pub(crate) fn env(&self) -> &[(String, String)] {
        &self.env
    }

    /// Returns the template variables given with `--set`.
    pub(crate) fn set(&self) -> &[(String, String)] {
        &self.set
    }

    /// Returns the paths of the generated files, which do not count as server data.
    pub(crate) fn outputs(&self) -> &[PathBuf] {
        &self.outputs
    }

    /// Returns the variables that the user's templates read, and that `--set` does not define.
    pub(super) fn template_variables(&self, words: &[OsString]) -> BTreeSet<String> {
        let mut texts = self.inline_templates(words);
        texts.extend(self.file_templates());

        let mut names: BTreeSet<_> = texts
            .iter()
            .flat_map(|(_, text)| template::variables(text))
            .collect();
        for (key, _) in &self.set {
            names.remove(key);
        }
        names
    }

    /// Returns the user's templates that each start renders again.
    pub(super) fn templates_of_each_start(&self, words: &[OsString]) -> Vec<(Syntax, String)> {
        let mut texts = self.inline_templates(words);
        if self.rewrite {
            texts.extend(self.file_templates());
        }
        texts
    }

    fn inline_templates(&self, words: &[OsString]) -> Vec<(Syntax, String)> {
        let command = self.unrendered_command(words, &[]);
        let arguments = shell_script::syntax_of_words(words).into_iter().zip(words);
        let variables = command
            .env
            .values()
            .map(|text| (Syntax::Configuration, text));
        arguments
            .chain(variables)
            .filter_map(|(syntax, text)| Some((syntax, text.to_str()?.to_owned())))
            .collect()
    }

    /// A template that cannot be read is left out; rendering it reports the error.
    fn file_templates(&self) -> impl Iterator<Item = (Syntax, String)> {
        let files = self
            .templates_with_outputs()
            .into_iter()
            .filter(|(template, _)| matches!(template, Template::File(_)));
        files.filter_map(|(template, path)| {
            let (_, text) = template.read().ok()?;
            Some((shell_script::syntax_of_file(path, &text), text))
        })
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
        let is_set = self.set.iter().any(|(key, _)| key == "data_dir");
        if is_set {
            return Ok(named);
        }

        let mut files = self
            .templates
            .iter()
            .filter(|template| template.generates_file())
            .zip(&self.outputs);
        let chooser =
            files.find_map(|(template, file)| Some((template.rules().choose_data_dir?, file)));
        let Some((choose, file)) = chooser else {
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
            .chain(chronik_servers::pki::host::files(dir))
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
        if let Some((_, directories)) = self.directories(words)? {
            let from_set = data_dir::find_dir_setting(&[], &self.set, names.log_dir);
            return Ok(from_set.or_else(|| directories.log?.into_path()));
        }

        if let Some(dir) = data_dir::find_dir_setting(words, &self.set, names.log_dir) {
            return Ok(Some(dir));
        }
        let from_environment = std::env::var_os(names.log_dir_variable);
        Ok(from_environment
            .filter(|dir| !dir.is_empty())
            .map(PathBuf::from))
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
        // A path inside a container cannot be compared with one on this host.
        let used_dir = match self.directories(words)? {
            Some((launch, directories)) if !launch.is_in_container() => directories.data,
            Some(_) | None => None,
        };

        let reported = self.attested.insert(ReportedDataDir {
            dir: dir.to_owned(),
            is_exact,
        });
        match used_dir {
            Some(used_dir) => reported.check(&used_dir),
            None => Ok(()),
        }
    }

    /// Fills in what the user has not specified. Without `--template`, selects the built-in templates for this `kind`
    /// of server. Also defines the template variable `data_dir` as `dir`, and the variables in `values`, unless `--set`
    /// already defines them.
    pub(crate) fn apply_defaults(
        &mut self,
        kind: Option<Kind>,
        dir: &Path,
        mut values: Vec<(&'static str, String)>,
    ) {
        values.push(("data_dir", dir.display().to_string()));
        for (key, value) in values {
            let is_set = self.set.iter().any(|(known, _)| known == key);
            if !is_set {
                self.set.push((key.to_owned(), value));
            }
        }

        if self.templates.is_empty()
            && let Some(kind) = kind
        {
            for template in kind.properties().templates {
                self.templates.push(Template::BuiltIn(template));
                if let Some(file_name) = template.output {
                    self.outputs.push(dir.join(file_name));
                }
            }
        }
    }

    /// Fails if `words` would start a known server as a cluster of its own. Returns a warning instead if the server has
    /// always run without a generated file, and either `has_data`, which may name its members, or is of a kind that can
    /// be joined later.
    pub(crate) fn require_cluster_settings(
        &self,
        words: &[OsString],
        has_data: bool,
    ) -> Result<Option<String>, ExecError> {
        // Nothing is missing if a template or the driver supplies the settings, or if the user has waived the check.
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
        let found = kinds.find(|(_, template)| {
            let launch = self.unrendered_command(words, template.programs);
            own_settings::are_missing(&launch, template)
        });
        let Some((kind, template)) = found else {
            return Ok(None);
        };

        // A Redis master has no such setting, and RabbitMQ nodes are often joined once they run.
        let may_join_later = matches!(kind, Kind::Redis | Kind::RabbitMq);
        let kind = kind.word();
        let cause = format!(
            "the command gives {kind} no cluster settings, so it may run as a separate cluster"
        );
        let fix = format!(
            "start the agents with --server {kind} and `exec` without --for, or add \
             --set cluster_settings=own if it gets them in another way"
        );

        let generated_file = match (&self.attested, template.output) {
            (Some(reported), Some(file_name)) => Some(reported.dir.join(file_name)),
            _ => None,
        };
        let may_find_peers = has_data || may_join_later;
        if may_find_peers && !generated_file.is_some_and(|file| file.exists()) {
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

        for note in &plan.notes {
            writeln!(output.err, "{note}")?;
        }
        for file in &plan.files {
            file.write()?;
        }
        if let Some(warning) = &plan.warning {
            writeln!(output.err, "chronik-agent: warning: {warning}")?;
        }
        Ok((plan.launch.into_command(), plan.warning))
    }

    /// Renders the command and every template, without writing anything.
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

        for (template, path) in self.templates_with_outputs() {
            let rules = template.rules();
            // Each template gets its own copy of the variables, with defaults from the server's own configuration.
            plan.launch.programs = rules.programs;
            let mut renderer = renderer.clone();
            (rules.set_defaults)(&plan.launch, &plan.files, &mut renderer)?;
            self.add_template(&mut plan, template, path, &renderer, has_data)?;
        }
        Ok(plan)
    }

    /// Returns the templates in the order of rendering, each with its `--output`, or an empty path if it has none.
    fn templates_with_outputs(&self) -> Vec<(&Template, &Path)> {
        let mut outputs = self.outputs.iter();
        let mut from_user = Vec::new();
        let mut built_in = Vec::new();
        for template in &self.templates {
            let output = if template.generates_file() {
                outputs.next()
            } else {
                None
            };
            let path = output.map_or(Path::new(""), PathBuf::as_path);
            match template {
                Template::File(_) => from_user.push((template, path)),
                Template::BuiltIn(_) => built_in.push((template, path)),
            }
        }

        // The user's templates first: the server's configuration may be one of their outputs.
        [from_user, built_in].concat()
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
        let rendered = renderer.render_as(shell_script::syntax_of_file(path, &text), &name, &text);

        // A server with data may have written a newer member list to its file than any agent knows, so keep the file.
        // Quorum recovery discards that list.
        let is_discarded = renderer.is_recovering() && rules.is_rewritten_on_recovery;
        let is_stale = self.rewrite || rules.is_always_rewritten || is_discarded;
        let is_kept = has_data && !is_stale && path.exists();
        let text = if is_kept {
            let kept = config_file::read_previous(path);
            if rendered.is_ok_and(|text| text != kept) {
                let path = path.display();
                notes.push(format!(
                    "{path} was not overwritten because the server holds data: pass --rewrite \
                     to overwrite it"
                ));
            }
            kept
        } else {
            rendered?
        };

        // A variable that the user has set takes precedence over the template's.
        for (name, value) in rules.variables {
            if launch.env.contains_key(OsStr::new(name)) {
                continue;
            }
            let value = renderer.render(&format!("variable {name}"), value)?;
            if !value.is_empty() {
                launch.env.insert(name.into(), value.into());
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
        // This is the server's own part: it passes the rendered settings to the command, and may merge the user's
        // configuration into `start.text`.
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

        // Some servers need further files in an empty data directory. These are not written again once it has data.
        if !has_data {
            for (file_name, text) in rules.initial_files {
                let dir =
                    data_dir::find_dir_setting(&[], &self.set, "data_dir").unwrap_or_default();
                let text = renderer.render(&name, text)?;
                files.push(config_file::RenderedConfigFile {
                    path: dir.join(file_name),
                    text,
                    is_private: false,
                });
            }
        }

        // A joining server that has not been added to the cluster yet gets the template's instructions as a note.
        // One with data has started before. If it is a spare, its agent may not have heard yet that it is a member.
        if let Some(instructions) = rules.join_instructions
            && !has_data
            && renderer.needs_admission()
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
            let is_implied = self.templates.is_empty() && launch.names_server();
            if !is_selected && !is_implied {
                continue;
            }

            // An output may be the configuration file, and is not rendered yet.
            let pending_files: Vec<_> = self
                .outputs
                .iter()
                .map(|path| config_file::RenderedConfigFile::private(path.clone(), String::new()))
                .collect();
            let directories = read(&launch, &pending_files)?;
            return Ok(Some((launch, directories)));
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
        let syntaxes = shell_script::syntax_of_words(words);
        let mut rendered = Vec::new();
        for (at, word) in words.iter().enumerate() {
            let place = if at == 0 {
                "the command".to_owned()
            } else {
                format!("argument {at}")
            };
            let text = render_if_template(renderer, syntaxes[at], &place, word)?;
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
                let place = format!("variable {}", name.to_string_lossy());
                render_if_template(renderer, Syntax::Configuration, &place, &value)?
            };
            launch.env.insert(name, rendered);
        }

        for (name, value) in &self.env {
            let place = format!("--env {name}");
            let rendered =
                render_if_template(renderer, Syntax::Configuration, &place, OsStr::new(value))?;
            launch.env.insert(name.into(), rendered);
        }
        Ok(launch)
    }
}

fn render_if_template(
    renderer: &TemplateRenderer,
    syntax: Syntax,
    place: &str,
    text: &OsStr,
) -> Result<OsString, TemplateError> {
    match text.to_str() {
        Some(text) if text.contains("{{") || text.contains("{%") => {
            renderer.render_as(syntax, place, text).map(OsString::from)
        }
        Some(_) | None => Ok(text.to_owned()),
    }
}
