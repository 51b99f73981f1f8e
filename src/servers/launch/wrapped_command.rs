//! The command line and environment of a server, seen through wrappers such as `env`, `sudo` and `sh -c`.

use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    fs::File,
    io::Read as _,
    path::{Path, PathBuf},
    process::Command,
};

use super::{
    error::ExecError,
    setting_origin::{Setting, config_error},
};

const SHELLS: &[&str] = &["sh", "ash", "bash", "dash", "ksh", "zsh"];
/// Wrappers that run the server in another file system root, where paths differ from those that `exec` sees.
const CONTAINERS: &[&str] = &[
    "docker",
    "podman",
    "nerdctl",
    "ctr",
    "chroot",
    "bwrap",
    "systemd-nspawn",
];
/// Other programs that run a command which follows their own arguments.
const WRAPPERS: &str = "env sudo doas su runuser setpriv gosu su-exec chpst nice ionice chrt taskset numactl prlimit \
                        nohup setsid stdbuf timeout flock tini dumb-init catatonit nsenter unshare ip systemd-run java";
/// The number of bytes read from a possible wrapper script: enough for any script, without reading a whole binary.
const MAX_SCRIPT_BYTES: u64 = 64 * 1024;

/// A command that is about to be started.
#[derive(Debug, Clone, Default)]
pub struct ServerCommandLine {
    pub argv: Vec<OsString>,
    pub env: BTreeMap<OsString, OsString>,
    /// The names of the server's executable. A final `*` stands for any suffix.
    pub programs: &'static [&'static str],
}

impl ServerCommandLine {
    pub fn into_command(self) -> Command {
        let mut words = self.argv.into_iter();
        let mut command = Command::new(words.next().unwrap_or_default());
        command.args(words).env_clear().envs(self.env);
        command
    }

    /// Returns true if the command line names the server's executable, not just a wrapper.
    pub fn names_server(&self) -> bool {
        self.program_index(&self.expanded_argv()).is_some()
    }

    /// Returns true if the command runs the server, unlike `patroni --dcs etcd`, which only names it.
    ///
    /// It does if the server's executable is the first word, is in a `bin` directory or the command begins with a known
    /// wrapper, a shell, a container tool or an entrypoint, or if the command runs a script file that mentions the
    /// server.
    pub(crate) fn runs_server(&self) -> bool {
        let words = self.expanded_argv();
        let Some(server_index) = self.program_index(&words) else {
            return self.script_file().is_some() && self.script().is_some();
        };

        let first_program = file_name(&words[0]);
        let is_wrapped = WRAPPERS.split(' ').any(|wrapper| wrapper == first_program)
            || SHELLS.contains(&first_program)
            || CONTAINERS.contains(&first_program)
            || first_program.contains("entrypoint");
        let is_path_to_binary = words[server_index].contains("bin/");
        server_index == 0 || is_path_to_binary || is_wrapped
    }

    /// Returns true if the server is not started through a script or container, so all of its settings are visible.
    pub(crate) fn is_direct(&self) -> bool {
        self.names_server() && self.inline_script().is_none() && !self.is_in_container()
    }

    pub fn is_in_container(&self) -> bool {
        self.expanded_argv()
            .iter()
            .take_while(|word| !self.is_program(word))
            .any(|word| CONTAINERS.contains(&file_name(word)) && !Path::new(word).is_dir())
    }

    /// Returns the wrapper command: the arguments that precede the server's executable.
    pub(crate) fn wrapper(&self) -> Vec<String> {
        let mut words = self.expanded_argv();
        words.truncate(self.program_index(&words).unwrap_or(0));
        words
    }

    /// Returns the server's arguments. An unknown wrapper is assumed to forward its own arguments to the server.
    pub(crate) fn arguments(&self) -> Vec<String> {
        let words = self.expanded_argv();
        let first = self.program_index(&words).unwrap_or(0) + 1;
        words.into_iter().skip(first).collect()
    }

    /// Returns the last flag with one of these names. Accepts any number of dashes, and a value after `=` or in the
    /// next argument. A flag without a value is `true`.
    pub(crate) fn flag(&self, names: &[&str]) -> Option<Setting> {
        let words = self.arguments();
        for (index, word) in words.iter().enumerate().rev() {
            let (name, inline_value) = match word.split_once('=') {
                Some((name, value)) => (name, Some(value)),
                None => (word.as_str(), None),
            };
            let is_match = name.starts_with('-') && names.contains(&name.trim_start_matches('-'));
            if !is_match {
                continue;
            }

            let next_word = words.get(index + 1).map(String::as_str);
            let separate_value = next_word.filter(|next| !next.starts_with('-'));
            let value = inline_value.or(separate_value).unwrap_or("true");
            return Some(Setting {
                origin: name.to_owned(),
                value: value.to_owned(),
            });
        }
        None
    }

    /// Returns a non-empty environment variable, whether inherited or set as in `env NAME=VALUE server`.
    pub fn variable(&self, name: &str) -> Option<Setting> {
        let prefix = format!("{name}=");
        let wrapper = self.wrapper();
        let last_assigned = wrapper
            .iter()
            .rev()
            .find_map(|word| word.strip_prefix(&prefix));

        let value = match last_assigned {
            Some(assigned) => assigned.to_owned(),
            None => {
                let inherited = self.env.get(OsStr::new(name))?;
                inherited.to_string_lossy().into_owned()
            }
        };
        if value.is_empty() {
            return None;
        }

        Some(Setting {
            origin: name.to_owned(),
            value,
        })
    }

    pub(crate) fn unset(&mut self, name: &str) {
        self.env.remove(OsStr::new(name));
        if self.is_direct() {
            self.argv
                .retain(|word| !word.to_string_lossy().starts_with(&format!("{name}=")));
        }
    }

    /// Removes the server's flag `name` with its value, unless a script contains it.
    pub(crate) fn remove_flag(&mut self, name: &str) {
        let is_flag = |word: &OsString| {
            let word = word.to_string_lossy();
            word.starts_with('-') && word.trim_start_matches('-').split('=').next() == Some(name)
        };
        while let Some(at) = self.argv.iter().position(is_flag) {
            let flag = self.argv.remove(at);
            let has_inline_value = flag.to_string_lossy().contains('=');
            if !has_inline_value && at < self.argv.len() {
                self.argv.remove(at);
            }
        }
    }

    pub(crate) fn append(&mut self, word: impl Into<OsString>) {
        // The first word after `sh -c SCRIPT` becomes `$0`, which "$@" leaves out.
        if let Some((script_index, script)) = self.inline_script() {
            let is_last_word = script_index + 1 == self.argv.len();
            let reads_dollar_zero = script.contains("$0") || script.contains("${0");
            if is_last_word && !reads_dollar_zero {
                self.argv.push("sh".into());
            }
        }

        self.argv.push(word.into());
    }

    /// Replaces the path `old` with `new` in the last argument that is `old` or `--FLAG=old`. Fails if there is none,
    /// as when the path is inside a shell script.
    pub(crate) fn replace_path(&mut self, old: &str, new: &Path) -> Result<(), ExecError> {
        for word in self.argv.iter_mut().rev() {
            let Some(prefix) = word.to_str().and_then(|word| word.strip_suffix(old)) else {
                continue;
            };
            let is_flag = prefix.starts_with('-') && prefix.ends_with('=');
            if prefix.is_empty() || is_flag {
                let mut replacement = OsString::from(prefix);
                replacement.push(new);
                *word = replacement;
                return Ok(());
            }
        }

        let cause = format!(
            "the path {old} is inside a shell script, so the server would not get the cluster \
             settings"
        );
        Err(config_error(
            cause,
            "name the file as an argument of the script, and pass it to the server with \"$@\"",
        ))
    }

    /// Returns the text of the shell script that runs the server, without comment lines.
    ///
    /// Returns `None` if the command runs no script, or the script does not mention the server's executable.
    pub(crate) fn script(&self) -> Option<String> {
        let text = match self.inline_script() {
            Some((_, text)) => text,
            None => self.script_file()?,
        };
        let lines: Vec<&str> = text
            .lines()
            .filter(|line| !line.trim_start().starts_with('#'))
            .collect();

        let mentions_server = lines
            .iter()
            .flat_map(|line| line.split([' ', '\t', ';', '"', '\'']))
            .any(|word| self.is_program(word));
        if !mentions_server {
            return None;
        }
        Some(lines.join("\n"))
    }

    /// Fails if the server is started by a shell script that does not pass on its arguments, because the cluster
    /// settings that `exec` appends would be lost. A script that contains the text `substitute` is accepted: it
    /// supplies those settings itself.
    pub(crate) fn require_forwarding(&self, substitute: &str) -> Result<(), ExecError> {
        let Some(script) = self.script() else {
            return Ok(());
        };

        let forwards_arguments = ["$@", "${@", "$*", "${*", "$1", "${1", "$2"]
            .iter()
            .any(|mark| script.contains(mark));
        if forwards_arguments || script.contains(substitute) {
            return Ok(());
        }

        Err(config_error(
            "the shell script that runs the server would drop the arguments with the cluster \
             settings",
            "end the server's command in the script with \"$@\"",
        ))
    }

    /// Returns the path of the server's executable.
    pub(crate) fn executable(&self) -> Option<PathBuf> {
        let words = self.expanded_argv();
        self.locate(&words[self.program_index(&words)?])
    }

    /// Looks up `program` in `PATH`, unless it is a path.
    pub(crate) fn locate(&self, program: &str) -> Option<PathBuf> {
        if program.contains('/') {
            return Some(program.into());
        }
        let dirs = std::env::split_paths(self.env.get(OsStr::new("PATH"))?);
        dirs.map(|dir| dir.join(program))
            .find(|path| path.is_file())
    }

    fn argv_strings(&self) -> Vec<String> {
        self.argv
            .iter()
            .map(|word| word.to_string_lossy().into_owned())
            .collect()
    }

    fn is_program(&self, word: &str) -> bool {
        let name = file_name(word);
        let is_named = |program: &&str| match program.strip_suffix('*') {
            Some(prefix) => name.starts_with(prefix),
            None => name == *program,
        };
        self.programs.iter().any(is_named) && !word.contains('=')
    }

    /// Returns the index of the server's executable in `words`. Skips users and directories with the same name, as in
    /// `sudo -u etcd`.
    fn program_index(&self, words: &[String]) -> Option<usize> {
        for (index, word) in words.iter().enumerate() {
            let is_flag_value = index > 0 && takes_name_as_value(&words[index - 1]);
            let is_dir = word.contains('/') && Path::new(word).is_dir();
            if self.is_program(word) && !is_flag_value && !is_dir {
                return Some(index);
            }
        }
        None
    }

    /// Returns the argument index and the text of the script in `sh -c SCRIPT`.
    fn inline_script(&self) -> Option<(usize, String)> {
        let words = self.argv_strings();
        let shell_index = words
            .iter()
            .position(|word| is_shell(word) || word == "su")?;

        // After `sh FILE`, a `-c` belongs to that file.
        let has_options =
            words[shell_index] == "su" || words.get(shell_index + 1)?.starts_with('-');
        if !has_options {
            return None;
        }

        // Short options can be combined, as in `-ec`.
        let has_option_c =
            |word: &str| word.starts_with('-') && !word.starts_with("--") && word.contains('c');
        let option_index = (shell_index..words.len()).find(|&index| has_option_c(&words[index]))?;
        let script_index = option_index + 1;
        Some((script_index, words.get(script_index)?.clone()))
    }

    /// Returns the text of the shell script that the command runs, as `sh FILE` or directly, unless the command line
    /// names the server itself.
    fn script_file(&self) -> Option<String> {
        if self.names_server() {
            return None;
        }

        let words = self.argv_strings();
        let program = words.first()?;
        let is_run_by_shell = is_shell(program);
        let path = if is_run_by_shell {
            PathBuf::from(words.get(1)?)
        } else {
            self.locate(program)?
        };

        let file = File::open(path).ok()?;
        let mut text = String::new();
        file.take(MAX_SCRIPT_BYTES).read_to_string(&mut text).ok()?;

        let interpreter = text.lines().next()?.strip_prefix("#!").unwrap_or_default();
        let has_shell_interpreter = interpreter.split_whitespace().any(is_shell);
        if !is_run_by_shell && !has_shell_interpreter {
            return None;
        }
        Some(text)
    }

    /// Returns the command line, with any `sh -c` script replaced by the command in it that runs the server.
    fn expanded_argv(&self) -> Vec<String> {
        let words = self.argv_strings();
        let Some((script_index, script)) = self.inline_script() else {
            return words;
        };
        let before_option_c = &words[..script_index - 1];
        // The word after the script is `$0`, which "$@" leaves out.
        let script_arguments = words.get(script_index + 2..).unwrap_or_default();

        // The server's command is the last one in the script that names its executable. A script without one is assumed
        // to run its arguments.
        let script = script.replace("\\\n", " ");
        let server_command = script
            .split(['\n', ';', '&', '|'])
            .filter_map(shlex::split)
            .rfind(|command| self.program_index(command).is_some())
            .unwrap_or_else(|| vec!["$@".to_owned()]);

        let mut expanded = before_option_c.to_vec();
        for word in server_command {
            if ["$@", "${@}", "$*"].contains(&word.as_str()) {
                expanded.extend_from_slice(script_arguments);
            } else {
                expanded.push(word);
            }
        }
        expanded
    }
}

/// Returns true if `word` is a wrapper's flag whose value could be mistaken for the server's executable.
fn takes_name_as_value(word: &str) -> bool {
    if ["-u", "-g", "-p"].contains(&word) {
        return true;
    }
    let endings = ["dir", "user", "name", "id"];
    word.starts_with('-') && endings.iter().any(|ending| word.ends_with(ending))
}

pub(super) fn is_shell(word: &str) -> bool {
    SHELLS.contains(&file_name(word))
}

pub(super) fn file_name(word: &str) -> &str {
    word.rsplit('/').next().unwrap_or(word)
}
