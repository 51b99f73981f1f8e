//! NATS's effective configuration: flags override the file, and a later block replaces an earlier one
//! (`server/opts.go`).

use std::path::{Path, PathBuf};

use super::{authentication, config_parser::NatsConfigOutline};
use crate::{
    launch::{
        config_file::{RenderedConfigFile, read_previous},
        config_merge::ConfigMergeContext,
        error::ExecError,
        setting_origin::{Setting, config_error, is_loopback, resolve, split_address},
    },
    running_settings::{FILE_COMMENT, SERVER_NAME},
};

pub(super) const TEMPLATE: &str = include_str!("templates/nats.conf");

const STORE_DIR_KEYS: &[&str] = &[
    "jetstream.store_dir",
    "jetstream.storedir",
    "jetstream.store",
    "store_dir",
    "storedir",
];

/// Makes NATS read the generated file, followed by the user's configuration file if there is one.
pub(super) fn configure(context: &mut ConfigMergeContext<'_>) -> Result<(), ExecError> {
    if context.has_data {
        keep_earlier_settings(context)?;
    }

    let generated = NatsConfigOutline::parse(context, &[context.path])?;
    let Some(config_flag) = context.launch.flag(&["c", "config"]) else {
        check(context, &generated, &generated)?;
        return context.pass_file(Some("--config"));
    };
    // The user's file cannot be read from here, so the command is left as it is.
    if !config_flag.is_literal() || context.launch.is_in_container() {
        context.warn_if_in_container(&config_flag.value);
        return Ok(());
    }

    let user_file = Path::new(&config_flag.value);
    let user_config = NatsConfigOutline::parse(context, &[user_file])?;
    // The user's file already includes the generated one, so it is only checked.
    if user_config.includes_generated {
        return check(context, &user_config, &generated);
    }

    let has_own_cluster = user_config.get(&["server_name"]).is_some()
        && user_config.get(&["cluster.routes"]).is_some();
    if context.has_data && has_own_cluster {
        // This member of a cluster that predates the agents keeps running from its own file. `FILE_COMMENT` is removed
        // from the generated file, because `check_adopted` takes it to mean that the server has run with that file, and
        // would skip its checks at a later switch.
        context.text = context
            .text
            .split_inclusive('\n')
            .filter(|line| !line.starts_with(FILE_COMMENT))
            .collect();
        if let Some(store_dir) = store_dir_setting(context, &user_config) {
            context.check_data_dir(&store_dir)?;
        }
        return Ok(());
    }

    let effective = NatsConfigOutline::parse(context, &[context.path, user_file])?;
    check(context, &effective, &generated)?;

    // NATS is given a third file that includes both. Unlike a merged copy, that keeps `nats-server --signal reload`
    // working.
    let merged = resolve(context.path).with_added_extension("merged");
    context.launch.replace_path(&config_flag.value, &merged)?;
    let text = include_line(&merged, context.path)? + &include_line(&merged, user_file)?;
    context
        .files
        .push(RenderedConfigFile::private(merged, text));
    Ok(())
}

/// Renders the file of a server with data again, without a password or `sync_interval` that it has not had before.
/// Streams cannot move to the password's account, and a server with another route password would be cut off.
fn keep_earlier_settings(context: &mut ConfigMergeContext<'_>) -> Result<(), ExecError> {
    let previous = read_previous(context.path);
    // The file may have been outside the data directory, on a host that has been replaced.
    if previous.is_empty() && !context.renderer.is_adopted() {
        return Ok(());
    }

    let had_password = previous.contains(authentication::AGENT_USER);
    let has_password = context.text.contains(authentication::AGENT_USER);
    if had_password && !has_password {
        let cause = format!(
            "{} has a password, but the agent has none",
            context.path.display()
        );
        return Err(config_error(cause, "give the agent --server-secret-file"));
    }
    if has_password && !had_password {
        let note = "this NATS server's data was created without a password, so \
                    --server-secret-file has no effect";
        context.notes.push(note.to_owned());
    }

    let mut renderer = context.renderer.clone();
    renderer.set("uses_password", had_password.into());
    renderer.set("syncs", previous.contains("sync_interval").into());
    context.text = renderer.render("nats", TEMPLATE)?;
    Ok(())
}

/// Returns the line with which the file `including` includes `file`.
fn include_line(including: &Path, file: &Path) -> Result<String, ExecError> {
    // Symbolic links are not resolved, because a mounted file may be replaced by pointing the link elsewhere.
    let absolute = std::path::absolute(file).unwrap_or_else(|_| file.to_owned());
    let absolute = absolute.display().to_string();
    if absolute.contains(['"', '\n']) {
        let cause = format!("NATS cannot include the path {absolute:?}");
        return Err(config_error(cause, "rename the file"));
    }

    // The path must be relative, so it first climbs to the root, with one `..` for each directory.
    let to_root: PathBuf = including.ancestors().skip(2).map(|_| "..").collect();
    Ok(format!("include \"{}{absolute}\"\n", to_root.display()))
}

fn store_dir_setting(
    context: &ConfigMergeContext<'_>,
    config: &NatsConfigOutline,
) -> Option<Setting> {
    flag_or_key(context, config, &["sd", "store_dir"], STORE_DIR_KEYS)
}

/// Returns the setting that NATS uses: one of `flags` if it is given, or else one of `keys`.
fn flag_or_key(
    context: &ConfigMergeContext<'_>,
    config: &NatsConfigOutline,
    flags: &[&str],
    keys: &[&str],
) -> Option<Setting> {
    context.launch.flag(flags).or_else(|| config.get(keys))
}

/// Checks a server's first start with the generated file against the adopted cluster. Later changes are deliberate.
fn check_adopted(
    context: &ConfigMergeContext<'_>,
    config: &NatsConfigOutline,
    name: &str,
) -> Result<(), ExecError> {
    if !context.renderer.is_adopted() {
        return Ok(());
    }
    let has_run_with_generated_file =
        context.has_data && read_previous(context.path).contains(FILE_COMMENT);
    if has_run_with_generated_file {
        return Ok(());
    }

    check_name_is_kept(context, name)?;

    if let Some(setting) = first_missing_setting(context, config) {
        let cause = format!(
            "the adopted cluster has `{setting}`, but this server's configuration does not"
        );
        let fix = "add it to a file given with -c, or for `cluster`, with --set cluster_include";
        return Err(config_error(cause, fix));
    }
    Ok(())
}

/// Fails if a server of an adopted cluster has run, or may have run, under a name other than `name`.
fn check_name_is_kept(context: &ConfigMergeContext<'_>, name: &str) -> Result<(), ExecError> {
    // `running` returns the name that the agent read from the local server while it ran in the adopted cluster.
    let Some(former_name) = context.renderer.running(SERVER_NAME) else {
        // The name is unknown for a server that has data but has never had a generated file.
        if context.has_data && !context.path.exists() {
            let cause =
                "the agent has not seen this NATS server running, so its `server_name` is unknown";
            return Err(config_error(
                cause,
                "pass its own configuration file with -c",
            ));
        }
        return Ok(());
    };

    if former_name != name {
        let cause =
            format!("NATS ran as {former_name:?}, and would give up its streams as {name:?}");
        let fix = "write the former name to .chronik-server-id in the data directory";
        return Err(config_error(cause, fix));
    }
    Ok(())
}

/// Returns a setting that the adopted cluster has and `config` lacks, as `KEY: VALUE` or `KEY`.
fn first_missing_setting(
    context: &ConfigMergeContext<'_>,
    config: &NatsConfigOutline,
) -> Option<String> {
    // These must have the same value.
    // `running` returns the adopted cluster's value, or `None` if it has none.
    for (running_key, key) in [
        ("cluster_name", "cluster.name"),
        ("domain", "jetstream.domain"),
    ] {
        let Some(value) = context.renderer.running(running_key) else {
            continue;
        };
        let has_value = config
            .get(&[key])
            .is_some_and(|setting| setting.require(value).is_ok());
        if !has_value {
            return Some(format!("{key}: {value}"));
        }
    }

    // These blocks must only be present.
    for key in context.renderer.running("required")?.split(',') {
        let is_in_file = config.get(&[&key.to_lowercase()]).is_some();
        let is_in_flags = key == "tls" && context.launch.flag(&["tlscert"]).is_some();
        if !is_in_file && !is_in_flags {
            return Some(key.to_owned());
        }
    }
    None
}

/// Fails if the flags or the effective `config` override a `generated` setting that the cluster depends on.
fn check(
    context: &ConfigMergeContext<'_>,
    config: &NatsConfigOutline,
    generated: &NatsConfigOutline,
) -> Result<(), ExecError> {
    // The generated file sets the store directory, the routes and the cluster name, so one is missing only if a user's
    // block has replaced the generated block.
    let Some(store_dir) = store_dir_setting(context, config) else {
        return Err(replaced_block_error(config, "jetstream", "store_dir"));
    };
    context.check_data_dir(&store_dir)?;

    let server_name = value_or_empty(generated, "server_name");
    if let Some(name) = flag_or_key(
        context,
        config,
        &["n", "name", "server_name"],
        &["server_name"],
    ) {
        name.require(&server_name)?;
    }
    check_adopted(context, config, &server_name)?;

    let Some(routes) = flag_or_key(context, config, &["routes"], &["cluster.routes"]) else {
        return Err(replaced_block_error(config, "cluster", "routes"));
    };
    if !context.has_data {
        let Some(name) = flag_or_key(context, config, &["cluster_name"], &["cluster.name"]) else {
            return Err(replaced_block_error(config, "cluster", "name"));
        };
        name.require(&value_or_empty(generated, "cluster.name"))?;
        check_routes_flag(context, &routes)?;
    }

    check_ports(context, config)?;
    check_client_host(context, config)?;
    authentication::require(context, config)
}

/// Fails if `routes` is a flag that names none of the servers in the generated file.
fn check_routes_flag(context: &ConfigMergeContext<'_>, routes: &Setting) -> Result<(), ExecError> {
    let is_flag = routes.origin.starts_with('-');
    if !is_flag || !routes.is_literal() {
        return Ok(());
    }

    for url in routes.value.split(',') {
        let address = url.rsplit(['/', '@']).next().unwrap_or(url).trim();
        if context.text.contains(address) {
            return Ok(());
        }
    }
    Err(routes.overrides_membership())
}

/// Fails if a new server would listen on ports other than those that the agent announces.
fn check_ports(
    context: &ConfigMergeContext<'_>,
    config: &NatsConfigOutline,
) -> Result<(), ExecError> {
    let route = flag_or_key(
        context,
        config,
        &["cluster", "cluster_listen"],
        &["cluster.port", "cluster.listen"],
    );
    let client = flag_or_key(context, config, &["p", "port"], &["port", "listen"]);

    for (endpoint, listen) in [("nats-route", route), ("nats", client)] {
        let port = context.evaluate(&format!("port(endpoint(node, '{endpoint}'))"))?;
        // The ports are not checked on a server with data, which has already worked with them, for example behind a
        // port mapping.
        if !context.has_data
            && let Some(listen) = listen
        {
            listen.require_port(endpoint, &port)?;
        }
    }
    Ok(())
}

/// Fails if `host` is a loopback address while `listen` is not. NATS applies `host` and `listen` in random order.
fn check_client_host(
    context: &ConfigMergeContext<'_>,
    config: &NatsConfigOutline,
) -> Result<(), ExecError> {
    let Some(host) = config.get(&["host", "net"]) else {
        return Ok(());
    };

    let listen = value_or_empty(config, "listen");
    let (listen_host, _) = split_address(&listen);
    let narrows_listen = is_loopback(&host.value) && !is_loopback(listen_host);
    let is_overridden_by_flag = context.launch.flag(&["a", "addr", "net"]).is_some();
    if narrows_listen && !is_overridden_by_flag {
        return Err(config_error(
            format!("{host}, a loopback address, but the server must accept clients at {listen}"),
            "remove the setting; `--set bind=ADDRESS` restricts the listeners",
        ));
    }
    Ok(())
}

fn value_or_empty(config: &NatsConfigOutline, key: &str) -> String {
    config
        .get(&[key])
        .map(|setting| setting.value)
        .unwrap_or_default()
}

/// Builds the error for a user's `block` that has replaced the generated one, and so removed its `key`.
fn replaced_block_error(config: &NatsConfigOutline, block: &str, key: &str) -> ExecError {
    let origin = match config.get(&[block]) {
        Some(setting) => setting.origin,
        None => block.to_owned(),
    };
    let cause =
        format!("{origin} replaces the agent's generated `{block}` block, but has no `{key}`");
    config_error(cause, &format!("remove the block, or add `{key}` to it"))
}
