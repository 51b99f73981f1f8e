//! Chronik's effective configuration: one TOML file, whose node id a flag or variable overrides. In a cluster, Chronik
//! takes its data directory and peers from that file only.

use std::path::Path;

use toml::{Table, Value};

use crate::launch::{
    config_merge::ConfigMergeContext,
    error::ExecError,
    setting_origin::{Setting, config_error},
};

/// Makes Chronik read the generated file, with the user's configuration file merged into it. An existing member
/// without a driver instead keeps its own `--config` file, if that lists peers.
///
/// The user's file is the one that `--config` or `CHRONIK_CONFIG` names. It is not merged if its path has yet to be
/// expanded, is inside a container, or is that of the generated file. A `--config` flag is then left as it is, so
/// Chronik reads the generated file only if that flag leads to it.
pub(super) fn configure(context: &mut ConfigMergeContext<'_>) -> Result<(), ExecError> {
    let mut merged = parse(context, context.path)?;
    let flag = context.launch.flag(&["c", "config"]);
    let has_flag = flag.is_some();
    let user_file = flag.or_else(|| context.launch.variable("CHRONIK_CONFIG"));

    if let Some(user_file) = &user_file {
        context.warn_if_in_container(&user_file.value);
    }

    if let Some(user_file) = user_file
        && user_file.is_literal()
        && !context.launch.is_in_container()
        && !context.is_generated(&user_file.value)
    {
        let path = Path::new(&user_file.value);
        let user_config = parse(context, path)?;
        check_data_dir(context, path, &user_config)?;

        if context.has_data && has_flag && user_config.contains_key("peers") {
            // This is a member of a cluster that predates the agents. Chronik reads its voters from the file at each
            // start, so the user's `peers` must be superseded if a driver changes the members. Without a driver, the
            // server keeps running from the user's file. The driver is what defines the variable `api_port`.
            let has_driver = context.evaluate("api_port").is_ok();
            if !has_driver {
                return Ok(());
            }
            check_identity(context, &merged, path, &user_config)?;
        }

        merge(context, &mut merged, path, user_config)?;
        context.text = merged.to_string();
        if has_flag {
            context
                .launch
                .replace_path(&user_file.value, context.path)?;
        }
    }

    check_data_dir(context, context.path, &merged)?;
    check_overrides(context, &merged)?;
    // `pass_file` appends `--config` and the generated file's path. An existing flag is not repeated.
    if !has_flag {
        context.pass_file(Some("--config"))?;
    }
    Ok(())
}

/// Fails if `config`, the content of `file`, names a data directory that `exec` does not watch.
fn check_data_dir(
    context: &ConfigMergeContext<'_>,
    file: &Path,
    config: &Table,
) -> Result<(), ExecError> {
    match setting(file, config, "data_dir") {
        Some(dir) => context.check_data_dir(&dir),
        None => Ok(()),
    }
}

/// Fails if a flag or variable contradicts the node id in `merged`, or the agent's API key or port.
fn check_overrides(context: &ConfigMergeContext<'_>, merged: &Table) -> Result<(), ExecError> {
    let node_id = context
        .launch
        .flag(&["node-id"])
        .or_else(|| context.launch.variable("CHRONIK_NODE_ID"));
    if let Some(node_id) = node_id
        && let Some(expected) = setting(context.path, merged, "node_id")
    {
        node_id.require(&expected.value)?;
    }

    // `api_key` is defined only if a driver has a key, and `api_port` only if there is a driver. Otherwise there is
    // nothing to compare.
    if let Some(key) = context.launch.variable("CHRONIK_ADMIN_API_KEY")
        && let Ok(expected) = context.evaluate("api_key")
    {
        key.require_secret(&expected)?;
    }

    if let Some(port) = context.launch.variable("CHRONIK_UNIFIED_API_PORT")
        && let Ok(expected) = context.evaluate("api_port")
    {
        port.require(&expected)?;
    }
    Ok(())
}

/// Fails if the generated settings would change the node id or the ports of an existing member.
fn check_identity(
    context: &ConfigMergeContext<'_>,
    generated: &Table,
    file: &Path,
    user_config: &Table,
) -> Result<(), ExecError> {
    if let Some(node_id) = setting(file, user_config, "node_id")
        && let Some(expected) = setting(file, generated, "node_id")
    {
        node_id.require(&expected.value)?;
    }

    let Some(Value::Table(advertised)) = user_config.get("advertise") else {
        return Ok(());
    };
    for name in ["kafka", "wal", "raft"] {
        let port = context.evaluate(&format!("port(endpoint(node, '{name}'))"))?;
        if let Some(address) = setting(file, advertised, name) {
            address.require_port(name, &port)?;
        }
    }
    Ok(())
}

/// Adds the user's settings from `file` to the generated ones in `merged`. The user's value wins, except in the
/// settings that the agents decide.
///
/// If the user's value differs in one of those, a server without data is refused. A server with data gets the generated
/// value, and the user gets a note.
fn merge(
    context: &mut ConfigMergeContext<'_>,
    merged: &mut Table,
    file: &Path,
    user_config: Table,
) -> Result<(), ExecError> {
    for (key, value) in user_config {
        // `auto_recover` is among them because it must stay off: only the agents add and remove members.
        let is_decided_by_agents =
            ["enabled", "node_id", "peers", "advertise", "auto_recover"].contains(&key.as_str());
        let differs = merged
            .get(&key)
            .is_some_and(|generated| *generated != value);
        if is_decided_by_agents && differs {
            let conflicting = Setting::in_file(file, &key, "");
            if !context.has_data {
                return Err(conflicting.overrides_membership());
            }
            context.note_replaced(&conflicting);
            continue;
        }

        match (merged.get_mut(&key), value) {
            (Some(Value::Table(generated)), Value::Table(user)) => generated.extend(user),
            (_, value) => {
                merged.insert(key, value);
            }
        }
    }
    Ok(())
}

fn parse(context: &ConfigMergeContext<'_>, file: &Path) -> Result<Table, ExecError> {
    let text = context.read(file)?;
    text.parse().map_err(|error: toml::de::Error| {
        let cause = format!("{} is not valid TOML ({})", file.display(), error.message());
        config_error(cause, "correct the file")
    })
}

fn setting(file: &Path, table: &Table, key: &str) -> Option<Setting> {
    let value = table.get(key)?;
    let text = match value.as_str() {
        Some(text) => text.to_owned(),
        None => value.to_string(),
    };
    Some(Setting::in_file(file, key, text))
}
