//! ZooKeeper's effective configuration: one properties file, named by the last argument of its main class or of
//! `zkServer.sh`.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use crate::servers::launch::{
    config_merge::ConfigMergeContext,
    error::ExecError,
    setting_origin::{Setting, config_error},
};

const COMMAND_WHITELIST_KEY: &str = "4lw.commands.whitelist";

/// Makes ZooKeeper read the generated file. The user's file is copied into it, because ZooKeeper rewrites its file.
pub(super) fn configure(context: &mut ConfigMergeContext<'_>) -> Result<(), ExecError> {
    let generated = properties(context.path, &context.text);
    generated
        .get("dataDir")
        .map_or(Ok(()), |dir| context.check_data_dir(dir))?;
    check_log_dir(context, &generated)?;
    let Some((word, file)) = config_file_argument(context) else {
        if context.has_data && context.renderer.is_adopted() && !context.path.exists() {
            let cause =
                "only this adopted server's own zoo.cfg records its members and its `dataLogDir`";
            return Err(config_error(
                cause,
                "name that file at the end of the command",
            ));
        }
        return context.pass_file(None);
    };
    if context.is_generated(&file) || word.contains('$') || context.launch.is_in_container() {
        return Ok(());
    }
    let own = properties(&file, &context.read(&file)?);
    own.get("dataDir")
        .map_or(Ok(()), |dir| context.check_data_dir(dir))?;
    let is_membership = |key: &str| {
        ["server.", "group.", "dynamicConfigFile"]
            .iter()
            .any(|it| key.starts_with(it))
    };
    if let Some((_, members)) = own.iter().find(|(key, _)| is_membership(key)) {
        // With data, this is a member of a cluster that predates the agents.
        return if context.has_data && !context.renderer.is_recovering() {
            context.is_kept = true;
            check_log_dir(context, &own)
        } else {
            Err(members.overrides_membership())
        };
    }
    if !context.is_kept {
        context.text = merge(context, generated, own)?;
    }
    context.use_copy_of(&word)
}

/// Refuses to start a ZooKeeper server that has snapshots but no transaction log in its `dataLogDir`. It would take
/// part in elections while missing writes that it has acknowledged.
fn check_log_dir(
    context: &ConfigMergeContext<'_>,
    properties: &Properties,
) -> Result<(), ExecError> {
    let applies =
        context.has_data && !context.renderer.is_recovering() && !context.launch.is_in_container();
    match properties.get("dataLogDir") {
        Some(dir) if applies && !Path::new(&dir.value).join("version-2").is_dir() => {
            Err(config_error(
                format!(
                    "{dir}, but that directory has no transaction log although the server has data, so acknowledged \
                 writes may be missing"
                ),
                "mount that disk, or move the data directory aside and replace this voter",
            ))
        }
        _ => Ok(()),
    }
}

/// Returns the argument that names ZooKeeper's configuration file, and the path that it resolves to.
fn config_file_argument(context: &ConfigMergeContext<'_>) -> Option<(String, PathBuf)> {
    let arguments = context.launch.arguments();
    let action = arguments
        .iter()
        .position(|word| ["start", "start-foreground", "restart"].contains(&&**word));
    let word = arguments
        .get(action.map_or(0, |at| at + 1))
        .filter(|_| context.launch.names_server());
    let word = word.filter(|word| !word.contains('>'))?.clone();
    // zkServer.sh looks up a bare name in its configuration directory.
    let dir = context
        .launch
        .flag(&["config"])
        .or_else(|| context.launch.variable("ZOOCFGDIR"));
    let dir = dir.as_ref().map_or("/etc/zookeeper/conf", |dir| &dir.value);
    let file = Path::new(if action.is_some() && !word.contains('/') {
        dir
    } else {
        ""
    })
    .join(&word);
    Some((word, file))
}

fn merge(
    context: &ConfigMergeContext<'_>,
    mut merged: Properties,
    own: Properties,
) -> Result<String, ExecError> {
    for (key, mut setting) in own {
        match (key.as_str(), merged.get(&key)) {
            ("peerType", _) => return Err(setting.overrides_membership()),
            ("clientPort", _) if !merged.contains_key("secureClientPort") => {
                // The member's `server.N` line holds the port.
                setting.require_port(
                    "client",
                    &context.evaluate("port(endpoint(node, 'client', 'zk-client'))")?,
                )?;
                continue;
            }
            ("standaloneEnabled" | "reconfigEnabled" | "dataLogDir", Some(ours)) => {
                setting.require(&ours.value)?
            }
            ("DigestAuthenticationProvider.superDigest", Some(ours)) => {
                setting.require_secret(&ours.value)?
            }
            (COMMAND_WHITELIST_KEY, Some(ours)) => {
                setting.value = format!("{},{}", setting.value, ours.value)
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
    let mut lines = text.lines().map(str::trim);
    let mut properties = Properties::new();
    while let Some(line) = lines.find(|line| !line.is_empty() && !line.starts_with(['#', '!'])) {
        let mut line = line.to_owned();
        while (line.len() - line.trim_end_matches('\\').len()) % 2 == 1 {
            line.pop();
            line.push_str(lines.next().unwrap_or_default());
        }
        let (key, rest) = line.split_at(line.find(['=', ':', ' ', '\t']).unwrap_or(line.len()));
        let value = rest
            .trim_start()
            .strip_prefix(['=', ':'])
            .unwrap_or(rest)
            .trim_start();
        let parts: Vec<_> = value
            .split("\\\\")
            .map(|part| part.replace("\\:", ":").replace("\\=", "="))
            .collect();
        properties.insert(
            key.to_owned(),
            Setting::in_file(file, key, parts.join("\\\\")),
        );
    }
    properties
}
