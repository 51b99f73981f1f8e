//! Finds out whether a command gives its server cluster settings of its own. It looks only for their names, wherever
//! the server or a script could read them.

use std::path::{Path, PathBuf};

use super::{built_in_template::BuiltInTemplate, config_file, wrapped_command::ServerCommandLine};

/// Signs that a template or script takes the members from the agent.
const AGENT_WORDS: [&str; 4] = ["founders", "voters", "members", "me.ordinal"];
/// The files that are followed from the command: a file of variables, the configuration, and two levels of includes.
const MAX_DEPTH: u32 = 4;

/// Returns true if `launch`, which is not rendered yet, runs the server of `template` without any cluster setting.
///
/// Returns false in case of doubt: if the command may not run the server, may name a configuration file inside a
/// container, or seems to take the members from the agent.
pub fn are_missing(launch: &ServerCommandLine, template: &BuiltInTemplate) -> bool {
    if !launch.runs_server() {
        return false;
    }

    // The files of a container cannot be read from here.
    let mut text = command_text(launch);
    let may_name_config_file = ["conf", "cfg", "env-file"]
        .iter()
        .any(|mark| text.contains(mark));
    if launch.is_in_container() && may_name_config_file {
        return false;
    }

    append_variables(&mut text, launch, template);
    let executable_dir = launch.executable().unwrap_or_default().with_file_name("");
    if AGENT_WORDS.iter().any(|word| text.contains(word)) {
        return false;
    }

    // The server reads these files without being told to, so a cluster setting in one of them counts too.
    for file in template.cluster_settings.default_files {
        let path = executable_dir.join(file).display().to_string();
        if names_setting(template, &path, Path::new(""), MAX_DEPTH) {
            return false;
        }
    }
    !names_setting(template, &text, Path::new(""), MAX_DEPTH)
}

/// Returns the command's words, one on each line, followed by the script that runs the server.
fn command_text(launch: &ServerCommandLine) -> String {
    let mut lines: Vec<String> = launch
        .argv
        .iter()
        .map(|word| word.to_string_lossy().into_owned())
        .collect();
    if let Some(script) = launch.script() {
        lines.push(script);
    }
    lines.join("\n")
}

/// Appends a `NAME=VALUE` line for each environment variable that the server or `text` reads.
fn append_variables(text: &mut String, launch: &ServerCommandLine, template: &BuiltInTemplate) {
    // A server's variables are recognised by the first three letters of its name, because ZooKeeper's begin with only
    // ZOO.
    let prefix: String = template.name.to_uppercase().chars().take(3).collect();

    for (name, value) in &launch.env {
        let name = name.to_string_lossy();
        let value = value.to_string_lossy();
        let is_read =
            name.starts_with(&prefix) || text.replace("${", "$").contains(&format!("${name}"));
        if is_read && !value.is_empty() {
            text.push_str(&format!("\n{name}={value}"));
        }
    }
}

/// Searches for a cluster setting in `text`, and up to `depth` levels deep in the files that it names relative to `dir`.
fn names_setting(template: &BuiltInTemplate, text: &str, dir: &Path, depth: u32) -> bool {
    for word in words_outside_comments(text) {
        if is_setting_name(template, word) {
            return true;
        }

        // A bare `*` in a script names no configuration.
        let may_name_file = word.contains(char::is_alphanumeric);
        if depth == 0 || !may_name_file {
            continue;
        }
        for file in files_at(&dir.join(word)) {
            if file_names_setting(template, &file, depth - 1) {
                return true;
            }
        }
    }
    false
}

/// Like [`names_setting`], for the text of `file`.
fn file_names_setting(template: &BuiltInTemplate, file: &Path, depth: u32) -> bool {
    let text = config_file::read(file, &[]).unwrap_or_default();

    // The server's own start script mentions settings that it does not make.
    let has_server_name = template.programs.iter().any(|name| file.ends_with(name));
    if has_server_name && text.starts_with("#!") {
        return false;
    }
    names_setting(template, &text, &file.with_file_name(""), depth)
}

fn words_outside_comments(text: &str) -> impl Iterator<Item = &str> {
    text.lines()
        .map(str::trim)
        .filter(|line| !line.starts_with(['#', '%']) && !line.starts_with("//"))
        .flat_map(|line| line.split(is_separator))
        .filter(|word| !word.is_empty())
}

fn is_separator(char: char) -> bool {
    char.is_whitespace() || "=:;,\"'{}[]()".contains(char)
}

/// Returns true if `word` is not a path and ends with the name of a cluster setting, apart from a final number.
fn is_setting_name(template: &BuiltInTemplate, word: &str) -> bool {
    if word.contains('/') {
        return false;
    }

    let name = word.to_lowercase().replace('_', "-");
    let name = name.trim_end_matches(|char: char| char.is_ascii_digit());
    let settings = template.cluster_settings.names;
    settings.iter().any(|setting| name.ends_with(setting))
}

/// Returns the files that a path or pattern names, or the configuration files in a directory.
fn files_at(path: &Path) -> Vec<PathBuf> {
    let endings = ["", ".conf", "/*.conf", "/*.config", "/*.cfg"];
    endings
        .iter()
        .flat_map(|ending| config_file::glob_files(&format!("{}{ending}", path.display())))
        .collect()
}
