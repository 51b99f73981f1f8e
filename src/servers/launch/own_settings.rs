//! Finds out whether a command gives its server cluster settings of its own. It looks only for their names, wherever
//! the server or a script could read them.

use std::path::{Path, PathBuf};

use super::{built_in_template::BuiltInTemplate, config_file, wrapped_command::ServerCommandLine};

/// Signs that a template or script takes the members from the agent.
const AGENT_WORDS: [&str; 4] = ["founders", "voters", "members", "me.ordinal"];
/// The files that are followed from the command: a file of variables, the configuration, and two levels of includes.
const MAX_DEPTH: u32 = 4;

/// Returns true if `launch`, which is not rendered yet, runs the server of `template` without any cluster setting.
pub(crate) fn are_missing(launch: &ServerCommandLine, template: &BuiltInTemplate) -> bool {
    if !launch.runs_server() {
        return false;
    }
    let words = launch
        .argv
        .iter()
        .map(|word| word.to_string_lossy().into_owned());
    let mut text = words.chain(launch.script()).collect::<Vec<_>>().join("\n");
    // The files of a container are out of sight.
    if launch.is_in_container()
        && ["conf", "cfg", "env-file"]
            .iter()
            .any(|it| text.contains(it))
    {
        return false;
    }
    // ZooKeeper's variables begin with ZOO.
    let prefix: String = template.name.to_uppercase().chars().take(3).collect();
    for (name, value) in launch
        .env
        .iter()
        .map(|(name, value)| (name.to_string_lossy(), value.to_string_lossy()))
    {
        let is_read =
            name.starts_with(&prefix) || text.replace("${", "$").contains(&format!("${name}"));
        if is_read && !value.is_empty() {
            text = format!("{text}\n{name}={value}");
        }
    }
    let home = launch.executable().unwrap_or_default().with_file_name("");
    let defaults = template
        .cluster_settings
        .default_files
        .iter()
        .map(|file| home.join(file).display().to_string());
    !(AGENT_WORDS.iter().any(|word| text.contains(word))
        || defaults
            .chain([text])
            .any(|text| names_setting(template, &text, Path::new(""), MAX_DEPTH)))
}

/// Searches `text`, and the files that it names relative to `dir`.
fn names_setting(template: &BuiltInTemplate, text: &str, dir: &Path, depth: u32) -> bool {
    let lines = text
        .lines()
        .map(str::trim)
        .filter(|line| !line.starts_with(['#', '%']) && !line.starts_with("//"));
    let words = lines
        .flat_map(|line| line.split(|it: char| it.is_whitespace() || "=:;,\"'{}[]()".contains(it)));
    words.filter(|word| !word.is_empty()).any(|word| {
        let name = word.to_lowercase().replace('_', "-");
        let name = name.trim_end_matches(|it: char| it.is_ascii_digit());
        let is_in_file = |file: &PathBuf| {
            // The server's own start script mentions settings that it does not make.
            let text = config_file::read(file, &[]).unwrap_or_default();
            let is_server =
                text.starts_with("#!") && template.programs.iter().any(|it| file.ends_with(it));
            !is_server && names_setting(template, &text, &file.with_file_name(""), depth - 1)
        };
        !word.contains('/')
            && template
                .cluster_settings
                .names
                .iter()
                .any(|setting| name.ends_with(setting))
            || depth > 0
                // A bare `*` in a script names no configuration.
&& word.contains(char::is_alphanumeric)
                && files_at(&dir.join(word)).iter().any(is_in_file)
    })
}

/// Returns the files that a path or pattern names, or the configuration files in a directory.
fn files_at(path: &Path) -> Vec<PathBuf> {
    let endings = ["", ".conf", "/*.conf", "/*.config", "/*.cfg"];
    endings
        .iter()
        .flat_map(|ending| config_file::glob_files(&format!("{}{ending}", path.display())))
        .collect()
}
