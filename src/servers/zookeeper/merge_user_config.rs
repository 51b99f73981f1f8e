//! ZooKeeper's effective configuration: one properties file, named by the last argument of its main class or of
//! `zkServer.sh`.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use crate::launch::{
    config_merge::ConfigMergeContext,
    error::ExecError,
    setting_origin::{Setting, config_error},
};

const COMMAND_WHITELIST_KEY: &str = "4lw.commands.whitelist";

/// Makes ZooKeeper read the generated file. The user's file is copied into it, because ZooKeeper rewrites its file.
pub(super) fn configure(context: &mut ConfigMergeContext<'_>) -> Result<(), ExecError> {
    let generated = properties(context.path, &context.text);
    if let Some(dir) = generated.get("dataDir") {
        context.check_data_dir(dir)?;
    }
    check_log_dir(context, &generated)?;

    // If the command names no file, `pass_file` appends the generated one, or fails for a shell script that would drop
    // it. That file cannot serve a server that had its data before the agents took over its cluster (an adopted one),
    // unless it exists already.
    let Some((argument, user_file)) = config_file_argument(context) else {
        if context.has_data && context.renderer.is_adopted() && !context.path.exists() {
            let cause =
                "only this adopted server's own zoo.cfg records its members and its `dataLogDir`";
            let fix = "name that file at the end of the command";
            return Err(config_error(cause, fix));
        }
        return context.pass_file(None);
    };
    // The command is left as it is if it already names the generated file, or names one that cannot be read from here.
    let has_unexpanded_variable = argument.contains('$');
    if context.is_generated(&user_file)
        || has_unexpanded_variable
        || context.launch.is_in_container()
    {
        context.warn_if_in_container(&user_file.to_string_lossy());
        return Ok(());
    }

    let user_config = properties(&user_file, &context.read(&user_file)?);
    if let Some(dir) = user_config.get("dataDir") {
        context.check_data_dir(dir)?;
    }

    if let Some((_, members)) = user_config.iter().find(|(key, _)| is_membership_key(key)) {
        // The user's member list would replace the one that a bootstrap, a join or a recovery depends on.
        if !context.has_data || context.renderer.is_recovering() {
            return Err(members.overrides_membership());
        }
        // A server with data and its own member list belongs to a cluster that predates the agents. It keeps running
        // from the user's file, and the generated one is not written.
        context.is_kept = true;
        return check_log_dir(context, &user_config);
    }

    // `is_kept` means that ZooKeeper already maintains the generated file, so the user's file is not merged again.
    // `use_copy_of` replaces the user's file in the command with the generated one.
    if !context.is_kept {
        context.text = merge(context, generated, user_config)?;
    }
    context.use_copy_of(&argument)
}

fn is_membership_key(key: &str) -> bool {
    ["server.", "group.", "dynamicConfigFile"]
        .iter()
        .any(|prefix| key.starts_with(prefix))
}

/// Refuses to start a ZooKeeper server that has snapshots but no `version-2` directory in its `dataLogDir`. Without its
/// transaction log, it would take part in elections while missing writes that it has acknowledged. The directory's
/// content is not examined. The check is skipped in a recovery, and in a container, whose paths differ.
fn check_log_dir(
    context: &ConfigMergeContext<'_>,
    properties: &Properties,
) -> Result<(), ExecError> {
    if !context.has_data || context.renderer.is_recovering() || context.launch.is_in_container() {
        return Ok(());
    }
    // Without this setting, the log is in the same directory as the snapshots.
    let Some(dir) = properties.get("dataLogDir") else {
        return Ok(());
    };
    if Path::new(&dir.value).join("version-2").is_dir() {
        return Ok(());
    }

    let cause = format!(
        "{dir}, but that directory has no transaction log although the server has data, so \
         acknowledged writes may be missing"
    );
    let fix = "mount that disk, or move the data directory aside and replace this voter";
    Err(config_error(cause, fix))
}

/// Returns the argument that names ZooKeeper's configuration file, and the path that it resolves to. Returns `None` if
/// the command names only a wrapper, or if the file's position is empty or holds a shell redirection.
fn config_file_argument(context: &ConfigMergeContext<'_>) -> Option<(String, PathBuf)> {
    if !context.launch.names_server() {
        return None;
    }

    // The file follows the action of zkServer.sh, and is the first argument of the main class.
    let arguments = context.launch.arguments();
    let action_index = arguments
        .iter()
        .position(|word| matches!(word.as_str(), "start" | "start-foreground" | "restart"));
    let argument = arguments.get(action_index.map_or(0, |index| index + 1))?;
    let is_redirection = argument.contains('>');
    if is_redirection {
        return None;
    }
    if action_index.is_none() || argument.contains('/') {
        return Some((argument.clone(), PathBuf::from(argument)));
    }

    // zkServer.sh looks up a bare name in its configuration directory.
    let dir = context
        .launch
        .flag(&["config"])
        .or_else(|| context.launch.variable("ZOOCFGDIR"));
    let dir = dir.as_ref().map_or("/etc/zookeeper/conf", |dir| &dir.value);
    Some((argument.clone(), Path::new(dir).join(argument)))
}

/// Returns the text of the `generated` properties with the user's laid over them. Fails if one of the user's conflicts
/// with a setting that the cluster depends on.
fn merge(
    context: &ConfigMergeContext<'_>,
    generated: Properties,
    user_config: Properties,
) -> Result<String, ExecError> {
    let mut merged = generated;
    for (key, mut setting) in user_config {
        match (key.as_str(), merged.get(&key)) {
            // This would decide whether the server votes, which the member list must do.
            ("peerType", _) => return Err(setting.overrides_membership()),
            ("clientPort", _) if !merged.contains_key("secureClientPort") => {
                // The member's `server.N` line holds the port, so the user's setting is only checked and not copied.
                let port = context.evaluate("port(endpoint(node, 'client', 'zk-client'))")?;
                setting.require_port("client", &port)?;
                continue;
            }
            ("standaloneEnabled" | "reconfigEnabled" | "dataLogDir", Some(generated)) => {
                setting.require(&generated.value)?;
            }
            ("DigestAuthenticationProvider.superDigest", Some(generated)) => {
                setting.require_secret(&generated.value)?;
            }
            // The agent needs its own commands to poll the server, so both lists apply.
            (COMMAND_WHITELIST_KEY, Some(generated)) => {
                setting.value = format!("{},{}", setting.value, generated.value);
            }
            _ => {}
        }
        merged.insert(key, setting);
    }

    Ok(merged
        .iter()
        .map(|(key, setting)| format!("{key}={}\n", setting.value))
        .collect())
}

type Properties = BTreeMap<String, Setting>;

/// Parses Java properties. Values keep their escapes, except the needless `\:` and `\=`.
fn properties(file: &Path, text: &str) -> Properties {
    let mut properties = Properties::new();
    let mut lines = text.lines().map(str::trim);
    while let Some(line) = lines.next() {
        if line.is_empty() || line.starts_with(['#', '!']) {
            continue;
        }

        let mut line = line.to_owned();
        while continues_on_next_line(&line) {
            line.pop();
            line.push_str(lines.next().unwrap_or_default());
        }

        // The separator is `=`, `:` or just whitespace.
        let key_length = line.find(['=', ':', ' ', '\t']).unwrap_or(line.len());
        let (key, rest) = line.split_at(key_length);
        let rest = rest.trim_start();
        let value = rest.strip_prefix(['=', ':']).unwrap_or(rest).trim_start();

        let setting = Setting::in_file(file, key, unescape_separators(value));
        properties.insert(key.to_owned(), setting);
    }
    properties
}

/// Returns true if `line` ends with a backslash that is not itself escaped.
fn continues_on_next_line(line: &str) -> bool {
    let backslashes = line.len() - line.trim_end_matches('\\').len();
    backslashes % 2 == 1
}

/// Replaces `\:` and `\=` with the plain characters. An escaped backslash before one of them is left alone.
fn unescape_separators(value: &str) -> String {
    const ESCAPED_BACKSLASH: &str = "\\\\";
    let parts: Vec<_> = value
        .split(ESCAPED_BACKSLASH)
        .map(|part| part.replace("\\:", ":").replace("\\=", "="))
        .collect();
    parts.join(ESCAPED_BACKSLASH)
}
