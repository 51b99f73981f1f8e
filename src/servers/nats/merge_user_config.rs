//! NATS's effective configuration: flags override the file, and a later block replaces an earlier one
//! (`server/opts.go`).

use std::path::{Path, PathBuf};

use super::config_parser::NatsConfigOutline;
use crate::servers::{
    launch::{
        config_file::{RenderedConfigFile, read_previous},
        config_merge::ConfigMergeContext,
        error::ExecError,
        setting_origin::{Setting, config_error, is_loopback, resolve, split_address},
    },
    running_settings::{FILE_COMMENT, SERVER_NAME},
};

const STORE_DIR_KEYS: &[&str] = &[
    "jetstream.store_dir",
    "jetstream.storedir",
    "jetstream.store",
    "store_dir",
    "storedir",
];

/// Makes NATS read the generated file, followed by the user's configuration file if there is one.
pub(super) fn configure(context: &mut ConfigMergeContext<'_>) -> Result<(), ExecError> {
    let generated = NatsConfigOutline::parse(context, &[context.path])?;
    let Some(named) = context.launch.flag(&["c", "config"]) else {
        check(context, &generated, &generated)?;
        return context.pass_file(Some("--config"));
    };
    if !named.is_literal() || context.launch.is_in_container() {
        return Ok(());
    }
    let file = Path::new(&named.value);
    let own = NatsConfigOutline::parse(context, &[file])?;
    if own.includes_generated {
        return check(context, &own, &generated);
    }
    if context.has_data
        && own
            .get(&["server_name"])
            .and(own.get(&["cluster.routes"]))
            .is_some()
    {
        // A member of a cluster that predates the agents. Without the comment, a later change to the generated file is
        // still checked.
        context.text = context
            .text
            .split_inclusive('\n')
            .filter(|line| !line.starts_with(FILE_COMMENT))
            .collect();
        return store_dir_setting(context, &own)
            .map_or(Ok(()), |store| context.check_data_dir(&store));
    }
    check(
        context,
        &NatsConfigOutline::parse(context, &[context.path, file])?,
        &generated,
    )?;
    // Includes, unlike a copy, keep `nats-server --signal reload` working. Their paths must be relative.
    let merged = resolve(context.path).with_added_extension("merged");
    let root: PathBuf = merged.ancestors().skip(2).map(|_| "..").collect();
    let include = |file: &Path| {
        // The link, not its target: a mounted file may be replaced by pointing the link elsewhere.
        let file = std::path::absolute(file)
            .unwrap_or_else(|_| file.to_owned())
            .display()
            .to_string();
        if file.contains(['"', '\n']) {
            return Err(config_error(
                format!("NATS cannot include the path {file:?}"),
                "rename the file",
            ));
        }
        Ok(format!("include \"{}{file}\"\n", root.display()))
    };
    context.launch.replace_path(&named.value, &merged)?;
    context.files.push(RenderedConfigFile::private(
        merged,
        include(context.path)? + &include(file)?,
    ));
    Ok(())
}

fn store_dir_setting(
    context: &ConfigMergeContext<'_>,
    file: &NatsConfigOutline,
) -> Option<Setting> {
    context
        .launch
        .flag(&["sd", "store_dir"])
        .or_else(|| file.get(STORE_DIR_KEYS))
}

/// Checks a server's first start with the generated file against the adopted cluster. Later changes are deliberate.
fn check_adopted(
    context: &ConfigMergeContext<'_>,
    file: &NatsConfigOutline,
    name: &str,
) -> Result<(), ExecError> {
    let renderer = context.renderer;
    if !renderer.is_adopted()
        || context.has_data && read_previous(context.path).contains(FILE_COMMENT)
    {
        return Ok(());
    }
    match renderer.running(SERVER_NAME) {
        Some(running) if running != name => {
            let cause =
                format!("NATS ran as {running:?}, and would give up its streams as {name:?}");
            return Err(config_error(
                cause,
                "write the former name to .chronik-server-id in the data directory",
            ));
        }
        None if context.has_data && !context.path.exists() => {
            let cause =
                "the agent has not seen this NATS server running, so its `server_name` is unknown";
            return Err(config_error(
                cause,
                "pass its own configuration file with -c",
            ));
        }
        _ => {}
    }
    let differs = |what: String| {
        let cause =
            format!("the adopted cluster has {what}, but this server's configuration does not");
        Err(config_error(
            cause,
            "add it to a file given with -c, or for `cluster`, with --set cluster_include",
        ))
    };
    for (running, key) in [
        ("cluster_name", "cluster.name"),
        ("domain", "jetstream.domain"),
    ] {
        let is_set = |value: &&str| {
            file.get(&[key])
                .is_some_and(|own| own.require(value).is_ok())
        };
        if let Some(value) = renderer.running(running).filter(|value| !is_set(value)) {
            return differs(format!("`{key}: {value}`"));
        }
    }
    let is_set = |key: &&str| {
        file.get(&[&key.to_lowercase()]).is_some()
            || *key == "tls" && context.launch.flag(&["tlscert"]).is_some()
    };
    let mut required = renderer
        .running("required")
        .into_iter()
        .flat_map(|keys| keys.split(','));
    required
        .find(|key| !is_set(key))
        .map_or(Ok(()), |key| differs(format!("`{key}`")))
}

fn check(
    context: &ConfigMergeContext<'_>,
    file: &NatsConfigOutline,
    generated: &NatsConfigOutline,
) -> Result<(), ExecError> {
    let get = |flags: &[&str], keys: &[&str]| context.launch.flag(flags).or_else(|| file.get(keys));
    let expected = |key| {
        generated
            .get(&[key])
            .map(|setting| setting.value)
            .unwrap_or_default()
    };
    let lost = |block: &str, key: &str| {
        let origin = file
            .get(&[block])
            .map_or_else(|| block.to_owned(), |block| block.origin);
        let cause =
            format!("{origin} replaces the agent's generated `{block}` block, but has no `{key}`");
        config_error(cause, &format!("remove the block, or add `{key}` to it"))
    };
    context.check_data_dir(
        &store_dir_setting(context, file).ok_or_else(|| lost("jetstream", "store_dir"))?,
    )?;
    if let Some(name) = get(&["n", "name", "server_name"], &["server_name"]) {
        name.require(&expected("server_name"))?;
    }
    check_adopted(context, file, &expected("server_name"))?;
    let routes = get(&["routes"], &["cluster.routes"]).ok_or_else(|| lost("cluster", "routes"))?;
    if !context.has_data {
        let name =
            get(&["cluster_name"], &["cluster.name"]).ok_or_else(|| lost("cluster", "name"))?;
        name.require(&expected("cluster.name"))?;
        let is_member = |url: &str| {
            context
                .text
                .contains(url.rsplit(['/', '@']).next().unwrap_or(url).trim())
        };
        if routes.origin.starts_with('-')
            && routes.is_literal()
            && !routes.value.split(',').any(is_member)
        {
            return Err(routes.overrides_membership());
        }
    }
    let route = get(
        &["cluster", "cluster_listen"],
        &["cluster.port", "cluster.listen"],
    );
    let client = get(&["p", "port"], &["port", "listen"]);
    for (endpoint, listen) in [("nats-route", &route), ("nats", &client)] {
        let port = context.evaluate(&format!("port(endpoint(node, '{endpoint}'))"))?;
        // A server with data has already worked with these ports, for example behind a port mapping.
        listen
            .iter()
            .filter(|_| !context.has_data)
            .try_for_each(|listen| listen.require_port(endpoint, &port))?;
    }
    // NATS applies `host` and `listen` in random order.
    let listen = file
        .get(&["listen"])
        .map(|listen| listen.value)
        .unwrap_or_default();
    let is_wider =
        |host: &Setting| is_loopback(&host.value) && !is_loopback(split_address(&listen).0);
    match file.get(&["host", "net"]).filter(is_wider) {
        Some(host) if context.launch.flag(&["a", "addr", "net"]).is_none() => Err(config_error(
            format!("{host}, a loopback address, but the server must accept clients at {listen}"),
            "remove the setting; `--set bind=ADDRESS` restricts the listeners",
        )),
        _ => Ok(()),
    }
}
