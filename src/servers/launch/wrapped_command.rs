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
pub(crate) struct ServerCommandLine {
    pub(crate) argv: Vec<OsString>,
    pub(crate) env: BTreeMap<OsString, OsString>,
    /// The names of the server's executable. A final `*` stands for any suffix.
    pub(crate) programs: &'static [&'static str],
}

impl ServerCommandLine {
    pub(crate) fn into_command(self) -> Command {
        let mut words = self.argv.into_iter();
        let mut command = Command::new(words.next().unwrap_or_default());
        command.args(words).env_clear().envs(self.env);
        command
    }

    /// Returns true if the command line names the server's executable, not just a wrapper.
    pub(crate) fn names_server(&self) -> bool {
        self.program_index(&self.expanded_argv()).is_some()
    }

    /// Returns true if the command runs the server, unlike `patroni --dcs etcd`, which only names it.
    pub(crate) fn runs_server(&self) -> bool {
        let words = self.expanded_argv();
        let Some(at) = self.program_index(&words) else {
            return self.script_file().and(self.script()).is_some();
        };
        let first = file_name(&words[0]);
        let mut wrappers = WRAPPERS
            .split(' ')
            .chain(SHELLS.iter().chain(CONTAINERS).copied());
        at == 0
            || words[at].contains("bin/")
            || first.contains("entrypoint")
            || wrappers.any(|it| it == first)
    }

    /// Returns true if the server is not started through a script or container, so all of its settings are visible.
    pub(crate) fn is_direct(&self) -> bool {
        self.names_server() && self.inline_script().is_none() && !self.is_in_container()
    }

    pub(crate) fn is_in_container(&self) -> bool {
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

    /// Returns the last flag with one of these names. Accepts one or two dashes, and a value after `=` or in the next
    /// argument. A flag without a value is `true`.
    pub(crate) fn flag(&self, names: &[&str]) -> Option<Setting> {
        let words = self.arguments();
        words.iter().enumerate().rev().find_map(|(at, word)| {
            let next = words.get(at + 1).filter(|next| !next.starts_with('-'));
            let (name, value) = word
                .split_once('=')
                .unwrap_or((word, next.map_or("true", String::as_str)));
            let is_match = name.starts_with('-') && names.contains(&name.trim_start_matches('-'));
            is_match.then(|| Setting {
                origin: name.to_owned(),
                value: value.to_owned(),
            })
        })
    }

    /// Returns a non-empty environment variable, whether inherited or set as in `env NAME=VALUE server`.
    pub(crate) fn variable(&self, name: &str) -> Option<Setting> {
        let prefix = format!("{name}=");
        let assigned = self
            .wrapper()
            .iter()
            .rev()
            .find_map(|word| word.strip_prefix(&prefix).map(str::to_owned));
        let value = assigned.or_else(|| {
            Some(
                self.env
                    .get(OsStr::new(name))?
                    .to_string_lossy()
                    .into_owned(),
            )
        })?;
        (!value.is_empty()).then(|| Setting {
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
            let has_value = self.argv.remove(at).to_string_lossy().contains('=');
            if !has_value && at < self.argv.len() {
                self.argv.remove(at);
            }
        }
    }

    pub(crate) fn append(&mut self, word: impl Into<OsString>) {
        // The first word after `sh -c SCRIPT` becomes `$0`, which "$@" leaves out.
        let last = self
            .inline_script()
            .filter(|(at, _)| at + 1 == self.argv.len());
        if last.is_some_and(|(_, script)| !script.contains("$0") && !script.contains("${0")) {
            self.argv.push("sh".into());
        }
        self.argv.push(word.into());
    }

    /// Replaces the path `old` with `new` in the argument that contains it.
    pub(crate) fn replace_path(&mut self, old: &str, new: &Path) -> Result<(), ExecError> {
        for word in self.argv.iter_mut().rev() {
            let prefix = word.to_str().and_then(|word| word.strip_suffix(old));
            if let Some(prefix) =
                prefix.filter(|it| it.is_empty() || it.starts_with('-') && it.ends_with('='))
            {
                *word = [OsStr::new(prefix), new.as_os_str()].into_iter().collect();
                return Ok(());
            }
        }
        let cause = format!(
            "the path {old} is inside a shell script, so the server would not get the cluster settings"
        );
        Err(config_error(
            cause,
            "name the file as an argument of the script, and pass it to the server with \"$@\"",
        ))
    }

    /// Returns the text of the shell script that runs the server, without comment lines.
    pub(crate) fn script(&self) -> Option<String> {
        let text = self
            .inline_script()
            .map(|(_, text)| text)
            .or_else(|| self.script_file())?;
        let lines: Vec<&str> = text
            .lines()
            .filter(|line| !line.trim_start().starts_with('#'))
            .collect();
        let mut words = lines
            .iter()
            .flat_map(|line| line.split([' ', '\t', ';', '"', '\'']));
        words
            .any(|word| self.is_program(word))
            .then(|| lines.join("\n"))
    }

    /// Fails if the server is started by a shell script that does not pass on its arguments, because the cluster
    /// settings that `exec` appends would be lost. A script that contains the text `substitute` is accepted: it
    /// supplies those settings itself.
    pub(crate) fn require_forwarding(&self, substitute: &str) -> Result<(), ExecError> {
        let marks = ["$@", "${@", "$*", "${*", "$1", "${1", "$2", substitute];
        if self
            .script()
            .is_none_or(|script| marks.iter().any(|mark| script.contains(mark)))
        {
            return Ok(());
        }
        Err(config_error(
            "the shell script that runs the server would drop the arguments with the cluster settings",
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
        (0..words.len()).find(|&at| {
            let previous = at.checked_sub(1).map_or("", |before| &words[before]);
            let is_value = ["-u", "-g", "-p"].contains(&previous)
                || previous.starts_with('-')
                    && ["dir", "user", "name", "id"]
                        .iter()
                        .any(|end| previous.ends_with(end));
            let is_dir = words[at].contains('/') && Path::new(&words[at]).is_dir();
            self.is_program(&words[at]) && !is_value && !is_dir
        })
    }

    /// Returns the argument index and the text of the script in `sh -c SCRIPT`.
    fn inline_script(&self) -> Option<(usize, String)> {
        let words = self.argv_strings();
        let shell = words
            .iter()
            .position(|word| SHELLS.contains(&file_name(word)) || word == "su")?;
        let is_option =
            |word: &str| word.starts_with('-') && !word.starts_with("--") && word.contains('c');
        // After `sh FILE`, a `-c` belongs to that file.
        let has_options = words[shell] == "su" || words.get(shell + 1)?.starts_with('-');
        let at = (shell..words.len()).find(|&at| has_options && is_option(&words[at]))? + 1;
        Some((at, words.get(at)?.clone()))
    }

    fn script_file(&self) -> Option<String> {
        let words = self.argv_strings();
        let by_shell = SHELLS.contains(&file_name(words.first()?));
        let name = words
            .get(usize::from(by_shell))
            .filter(|_| !self.names_server())?;
        let path = if by_shell {
            name.into()
        } else {
            self.locate(name)?
        };
        let mut text = String::new();
        File::open(path)
            .ok()?
            .take(MAX_SCRIPT_BYTES)
            .read_to_string(&mut text)
            .ok()?;
        let interpreter = text.lines().next()?.strip_prefix("#!").unwrap_or_default();
        let is_shell = interpreter
            .split_whitespace()
            .any(|word| SHELLS.contains(&file_name(word)));
        (by_shell || is_shell).then_some(text)
    }

    /// Returns the command line, with any `sh -c` script replaced by the command in it that runs the server.
    fn expanded_argv(&self) -> Vec<String> {
        let words = self.argv_strings();
        let Some((at, script)) = self.inline_script() else {
            return words;
        };
        let passed = words.get(at + 2..).unwrap_or_default();
        let script = script.replace("\\\n", " ");
        let commands = script.split(['\n', ';', '&', '|']).filter_map(shlex::split);
        let command = commands
            .rev()
            .find(|command| self.program_index(command).is_some());
        let command = command
            .unwrap_or_else(|| vec!["$@".to_owned()])
            .into_iter()
            .flat_map(|word| {
                if ["$@", "${@}", "$*"].contains(&word.as_str()) {
                    passed.to_vec()
                } else {
                    vec![word]
                }
            });
        words[..at - 1].iter().cloned().chain(command).collect()
    }
}

fn file_name(word: &str) -> &str {
    word.rsplit('/').next().unwrap_or(word)
}
