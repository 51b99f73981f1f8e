//! Chronik's effective configuration: one TOML file, whose node id a flag or variable overrides. In a cluster, Chronik
//! takes its data directory and peers from that file only.

use std::path::Path;

use toml::{Table, Value};

use crate::servers::launch::{
    config_merge::ConfigMergeContext,
    error::ExecError,
    setting_origin::{Setting, config_error},
};

/// Makes Chronik read the generated file, with the user's configuration file merged into it.
pub(super) fn configure(context: &mut ConfigMergeContext<'_>) -> Result<(), ExecError> {
    let mut merged = parse(context, context.path)?;
    let flag = context.launch.flag(&["c", "config"]);
    let named = flag
        .clone()
        .or_else(|| context.launch.variable("CHRONIK_CONFIG"));
    let is_readable = |named: &Setting| named.is_literal() && !context.launch.is_in_container();
    if let Some(named) =
        named.filter(|named| is_readable(named) && !context.is_generated(&named.value))
    {
        let file = Path::new(&named.value);
        let own = parse(context, file)?;
        setting(file, &own, "data_dir").map_or(Ok(()), |dir| context.check_data_dir(&dir))?;
        if context.has_data && flag.is_some() && own.contains_key("peers") {
            // A member of a cluster that predates the agents. Chronik reads its voters from the file at each start, so
            // the list must be superseded if a driver changes the members.
            if context.evaluate("api_port").is_err() {
                return Ok(());
            }
            check_identity(context, &merged, file, &own)?;
        }
        merge(context, &mut merged, file, own)?;
        context.text = merged.to_string();
        if flag.is_some() {
            context.launch.replace_path(&named.value, context.path)?;
        }
    }
    setting(context.path, &merged, "data_dir")
        .map_or(Ok(()), |dir| context.check_data_dir(&dir))?;
    let node_id = context
        .launch
        .flag(&["node-id"])
        .or_else(|| context.launch.variable("CHRONIK_NODE_ID"));
    if let Some((own, ours)) = node_id.zip(setting(context.path, &merged, "node_id")) {
        own.require(&ours.value)?;
    }
    if let (Some(own), Ok(key)) = (
        context.launch.variable("CHRONIK_ADMIN_API_KEY"),
        context.evaluate("api_key"),
    ) {
        own.require_secret(&key)?;
    }
    if let (Some(own), Ok(port)) = (
        context.launch.variable("CHRONIK_UNIFIED_API_PORT"),
        context.evaluate("api_port"),
    ) {
        own.require(&port)?;
    }
    if flag.is_some() {
        Ok(())
    } else {
        context.pass_file(Some("--config"))
    }
}

/// Fails if the generated settings would change the node id or the ports of an existing member.
fn check_identity(
    context: &ConfigMergeContext<'_>,
    generated: &Table,
    file: &Path,
    own: &Table,
) -> Result<(), ExecError> {
    if let Some((own, ours)) =
        setting(file, own, "node_id").zip(setting(file, generated, "node_id"))
    {
        own.require(&ours.value)?;
    }
    let Some(Value::Table(advertised)) = own.get("advertise") else {
        return Ok(());
    };
    ["kafka", "wal", "raft"].into_iter().try_for_each(|name| {
        let port = context.evaluate(&format!("port(endpoint(node, '{name}'))"))?;
        setting(file, advertised, name).map_or(Ok(()), |own| own.require_port(name, &port))
    })
}

fn merge(
    context: &mut ConfigMergeContext<'_>,
    merged: &mut Table,
    file: &Path,
    own: Table,
) -> Result<(), ExecError> {
    for (key, value) in own {
        let is_decided =
            ["enabled", "node_id", "peers", "advertise", "auto_recover"].contains(&key.as_str());
        match (merged.get_mut(&key), value) {
            (Some(ours), value) if is_decided && *ours != value => {
                let own = Setting::in_file(file, &key, "");
                if !context.has_data {
                    return Err(own.overrides_membership());
                }
                context.note_replaced(&own);
            }
            (Some(Value::Table(ours)), Value::Table(own)) => ours.extend(own),
            (_, value) => merged.extend([(key, value)]),
        }
    }
    Ok(())
}

fn parse(context: &ConfigMergeContext<'_>, file: &Path) -> Result<Table, ExecError> {
    context
        .read(file)?
        .parse()
        .map_err(|error: toml::de::Error| {
            config_error(
                format!("{} is not valid TOML ({})", file.display(), error.message()),
                "correct the file",
            )
        })
}

fn setting(file: &Path, table: &Table, key: &str) -> Option<Setting> {
    let value = table.get(key)?;
    Some(Setting::in_file(
        file,
        key,
        value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned),
    ))
}
