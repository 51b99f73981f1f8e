//! RabbitMQ's effective configuration. Its start script sources rabbitmq-env.conf, so `RABBITMQ_NAME` there overrides
//! the environment, while a bare `NAME` is only a fallback. conf.d overrides the main file, and advanced.config
//! overrides both.

use std::{
    fs,
    path::{Path, PathBuf},
};

use crate::servers::launch::{
    config_file::glob_files,
    config_merge::ConfigMergeContext,
    error::ExecError,
    setting_origin::{Setting, config_error},
    wrapped_command::ServerCommandLine,
};

const CONFIG_FILE: &str = "RABBITMQ_CONFIG_FILE";

/// Makes RabbitMQ read the generated file, with the user's main file merged into it.
pub(super) fn configure(context: &mut ConfigMergeContext<'_>) -> Result<(), ExecError> {
    check_adopted(context)?;
    if context.launch.is_in_container() {
        context
            .launch
            .env
            .entry(CONFIG_FILE.into())
            .or_insert_with(|| context.path.into());
        return Ok(());
    }
    let variables = RabbitMqEnv::load(context)?;
    check_identity(context, &variables)?;
    let extra = variables.path("CONFIG_FILES", "conf.d/*.conf");
    let extra = if extra.is_dir() {
        extra.join("*")
    } else {
        extra
    }
    .display()
    .to_string();
    let main = variables.path("CONFIG_FILE", "rabbitmq.conf");
    let main = if main.extension().is_none() {
        main.with_extension("conf")
    } else {
        main
    };
    // Peer discovery runs only on a node without data.
    if !context.has_data {
        check_discovery(context, &variables, &extra)?;
    }
    let is_named = variables.exact(CONFIG_FILE);
    let is_extra =
        glob::Pattern::new(&extra).is_ok_and(|pattern| pattern.matches_path(context.path));
    if is_named.is_some() && (is_extra || context.is_generated(&main)) {
        return Ok(());
    }
    let is_classic = !main.with_extension("conf").exists()
        && main.with_extension("config").exists()
        || main
            .extension()
            .is_some_and(|extension| extension == "config");
    if let Some(named) =
        is_named.filter(|it| it.origin != CONFIG_FILE || is_classic || !it.is_literal())
    {
        let cause = format!(
            "{named}, so RabbitMQ would not read the generated file with the cluster settings"
        );
        let fix = "name a .conf file with CONFIG_FILE in rabbitmq-env.conf instead";
        return if context.has_data {
            Ok(())
        } else {
            Err(config_error(cause, fix))
        };
    }
    let is_rendered = context.files.iter().any(|file| file.path == main);
    if (main.is_file() || is_rendered) && !is_classic && !context.is_generated(&main) {
        merge(context, &main)?;
    }
    context.launch.unset(CONFIG_FILE);
    context.launch.env.insert(
        CONFIG_FILE.into(),
        std::path::absolute(context.path).unwrap_or_default().into(),
    );
    Ok(())
}

/// Refuses a new node that could not connect to an adopted cluster, or would add a plain listener to it.
fn check_adopted(context: &ConfigMergeContext<'_>) -> Result<(), ExecError> {
    let running = |key| context.renderer.running(key).filter(|_| !context.has_data);
    let Some((names, port)) = running("node_names").zip(running("dist_port")) else {
        return Ok(());
    };
    let endpoint = context.evaluate("endpoint(node, 'rabbitmq')")?;
    if endpoint.contains('.') != (names == "long") || !endpoint.ends_with(&format!(":{port}")) {
        let host = if names == "long" {
            "a full host name or an IP address"
        } else {
            "a host name without dots"
        };
        return Err(config_error(
            format!(
                "the adopted cluster uses {names} node names and port {port}, but the agent announces {endpoint}"
            ),
            &format!("start the agent with --endpoint rabbitmq=HOST:{port}, where HOST is {host}"),
        ));
    }
    if running("scheme") == Some("amqps") && context.evaluate("scheme | default")?.is_empty() {
        return Err(config_error(
            "the adopted cluster accepts only TLS clients",
            "add --set scheme=amqps",
        ));
    }
    Ok(())
}

fn check_identity(
    context: &ConfigMergeContext<'_>,
    variables: &RabbitMqEnv,
) -> Result<(), ExecError> {
    let wrapper = context.launch.wrapper();
    let keeps_environment = wrapper.iter().any(|word| {
        word.starts_with("--preserve-env") || word.starts_with('-') && word.contains('E')
    });
    if wrapper.iter().any(|word| Path::new(word).ends_with("sudo"))
        && !keeps_environment
        && !context.has_data
    {
        return Err(config_error(
            "sudo would drop the variables with the cluster settings",
            "use `sudo -E`",
        ));
    }
    let own_dir = variables.get("MNESIA_DIR");
    let base = variables.get("MNESIA_BASE");
    own_dir
        .as_ref()
        .or(base.as_ref())
        .map_or(Ok(()), |dir| context.check_data_dir(dir))?;
    let Some(name) = variables
        .get("NODENAME")
        .filter(|name| name.is_literal() && name.value.contains('@'))
    else {
        return Ok(());
    };
    let host = context.evaluate("host(endpoint(node, 'rabbitmq'))")?;
    let prefix = context.renderer.running("node_prefix").unwrap_or("rabbit");
    let fix =
        format!("start the agent with --endpoint rabbitmq=HOST:25672 for the node {prefix}@HOST");
    if !context.has_data && name.value != format!("{prefix}@{host}") {
        let cause =
            format!("{name}, but the other nodes expect this node to be named {prefix}@{host}");
        return Err(config_error(
            cause,
            &format!("remove the setting, or {fix}"),
        ));
    }
    // The data is in a subdirectory named after the node. Under another name, RabbitMQ starts empty.
    let base =
        base.filter(|base| own_dir.is_none() && !Path::new(&base.value).join(&name.value).exists());
    let entries = base
        .into_iter()
        .filter_map(|base| fs::read_dir(base.value).ok())
        .flatten()
        .flatten();
    match entries
        .map(|entry| entry.path())
        .find(|dir| dir.join("msg_stores").is_dir())
    {
        Some(other) => Err(config_error(
            format!(
                "{name}, but the data in {} belongs to another node name",
                other.display()
            ),
            &format!("{fix}, or move the data directory aside if that data is not needed"),
        )),
        None => Ok(()),
    }
}

fn check_discovery(
    context: &ConfigMergeContext<'_>,
    variables: &RabbitMqEnv,
    extra: &str,
) -> Result<(), ExecError> {
    for file in glob_files(extra)
        .into_iter()
        .filter(|file| !context.is_generated(file))
    {
        if let Some((key, _)) = context
            .read(&file)?
            .lines()
            .filter_map(parse_assignment)
            .find(|pair| selects_peers(*pair))
        {
            return Err(Setting::in_file(&file, key, "").overrides_membership());
        }
    }
    let file = variables.path("ADVANCED_CONFIG_FILE", "advanced.config");
    let text = if file.is_file() {
        context.read(&file)?
    } else {
        String::new()
    };
    let code: String = text
        .lines()
        .filter_map(|line| line.split('%').next())
        .collect();
    let flags = ["SERVER_START_ARGS", "SERVER_ADDITIONAL_ERL_ARGS"].map(|name| variables.get(name));
    for key in ["cluster_nodes", "peer_discovery_backend"] {
        let advanced = Setting::in_file(&file, key, &code);
        if let Some(own) = flags
            .iter()
            .flatten()
            .chain([&advanced])
            .find(|own| own.value.contains(key))
        {
            return Err(own.overrides_membership());
        }
    }
    match (
        variables.get("ERLANG_COOKIE").filter(Setting::is_literal),
        context.evaluate("cookie"),
    ) {
        (Some(own), Ok(cookie)) => own.require_secret(&cookie),
        _ => Ok(()),
    }
}

/// Merges the user's settings with the generated ones. The user's settings take precedence, except for cluster
/// formation.
fn merge(context: &mut ConfigMergeContext<'_>, file: &Path) -> Result<(), ExecError> {
    let generated = std::mem::take(&mut context.text);
    let mut ours: Vec<&str> = generated.lines().collect();
    for line in context.read(file)?.lines() {
        if let Some((key, value)) = parse_assignment(line) {
            let is_same = |line: &&str| {
                let is_listener =
                    key.starts_with("listeners.tcp") && line.starts_with("listeners.tcp");
                is_listener || parse_assignment(line).is_some_and(|(ours, _)| ours == key)
            };
            if selects_peers((key, value))
                || key.starts_with("cluster_formation.") && ours.iter().any(is_same)
            {
                context.note_replaced(&Setting::in_file(file, key, value));
                continue;
            }
            ours.retain(|line| !is_same(line));
        }
        context.text.extend([line, "\n"]);
    }
    context
        .text
        .extend(ours.into_iter().flat_map(|line| [line, "\n"]));
    Ok(())
}

fn selects_peers((key, value): (&str, &str)) -> bool {
    key.starts_with("cluster_formation.classic_config.")
        || key == "cluster_formation.peer_discovery_backend" && !value.contains("classic")
}

fn parse_assignment(line: &str) -> Option<(&str, &str)> {
    let (key, value) = line.split_once('=').filter(|(key, _)| !key.contains('#'))?;
    Some((key.trim(), value.trim()))
}

/// The environment and the assignments in rabbitmq-env.conf. That file is never executed: `exec` may run as root, and
/// the file belongs to the rabbitmq user.
struct RabbitMqEnv {
    launch: ServerCommandLine,
    file: Vec<(String, Setting)>,
}

impl RabbitMqEnv {
    fn load(context: &ConfigMergeContext<'_>) -> Result<Self, ExecError> {
        let mut variables = Self {
            launch: context.launch.clone(),
            file: Vec::new(),
        };
        let path = variables.path("CONF_ENV_FILE", "rabbitmq-env.conf");
        let text = if path.is_file() {
            context.read(&path)?
        } else {
            String::new()
        };
        for word in text.lines().filter_map(shlex::split).flatten() {
            let setting = parse_assignment(&word)
                .map(|(key, value)| (key.to_owned(), Setting::in_file(&path, key, value)));
            variables.file.extend(setting);
        }
        Ok(variables)
    }

    fn exact(&self, name: &str) -> Option<Setting> {
        let assigned = self
            .file
            .iter()
            .rfind(|(key, _)| key == name)
            .map(|(_, setting)| setting.clone());
        assigned.or_else(|| self.launch.variable(name))
    }

    fn get(&self, name: &str) -> Option<Setting> {
        self.exact(&format!("RABBITMQ_{name}"))
            .or_else(|| self.exact(name))
    }

    fn path(&self, name: &str, default: &str) -> PathBuf {
        // The generic Unix build keeps its configuration in its own tree.
        let own = self
            .launch
            .executable()
            .map(|path| path.with_file_name("../etc/rabbitmq"));
        let dir = own
            .filter(|dir| dir.is_dir())
            .unwrap_or_else(|| "/etc/rabbitmq".into());
        self.get(name)
            .map_or_else(|| dir.join(default), |path| path.value.into())
    }
}
