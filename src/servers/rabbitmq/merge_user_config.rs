//! RabbitMQ's effective configuration. Its start script sources rabbitmq-env.conf, so `RABBITMQ_NAME` there overrides
//! the environment, while a bare `NAME` is only a fallback. conf.d overrides the main file, and advanced.config
//! overrides both.

use std::{
    fs,
    path::{Path, PathBuf},
};

use crate::launch::{
    config_file::glob_files,
    config_merge::ConfigMergeContext,
    error::ExecError,
    setting_origin::{Setting, config_error},
    wrapped_command::ServerCommandLine,
};

const CONFIG_FILE: &str = "RABBITMQ_CONFIG_FILE";

/// Makes RabbitMQ read the generated file in place of the user's main file, whose settings are merged into it. A main
/// file in the classic format is not merged. Unless RabbitMQ still reads it, the user gets a warning.
pub(super) fn configure(context: &mut ConfigMergeContext<'_>) -> Result<(), ExecError> {
    check_adopted(context)?;
    // The files in a container cannot be read from here, so the generated file is only named, unless the environment
    // already names one.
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

    let extra_files = variables.extra_files_pattern();
    let main_file = variables.main_file();
    // Peer discovery runs only on a node without data.
    if !context.has_data {
        check_discovery(context, &variables, &extra_files)?;
    }

    let is_classic = is_classic_format(&main_file);
    // The user has set `RABBITMQ_CONFIG_FILE`. Nothing needs to change if RabbitMQ reads the generated file anyway.
    if let Some(setting) = variables.exact(CONFIG_FILE) {
        if reads_generated_file(context, &main_file, &extra_files) {
            return Ok(());
        }

        // An assignment in rabbitmq-env.conf would override the variable that `replace_main_file` sets.
        let is_from_environment = setting.origin == CONFIG_FILE;
        let can_replace = is_from_environment && setting.is_literal() && !is_classic;
        if !can_replace {
            // The node will not read the generated file. That is an error only without data, when it must find its
            // peers.
            return check_start_without_generated_file(context, &setting);
        }
    }

    warn_about_classic_file(context, &variables);
    replace_main_file(context, &main_file, is_classic)
}

/// Warns if the generated file takes the place of a main file in the classic format.
fn warn_about_classic_file(context: &mut ConfigMergeContext<'_>, variables: &RabbitMqEnv) {
    let classic_file = variables.main_file().with_extension("config");
    let advanced_file = variables.path("ADVANCED_CONFIG_FILE", "advanced.config");
    if !classic_file.is_file() || classic_file == advanced_file {
        return;
    }

    *context.warning = Some(format!(
        "RabbitMQ will not read {}, because the classic format cannot be merged with the cluster \
         settings; move its settings to {}, which has the same format",
        classic_file.display(),
        advanced_file.display()
    ));
}

/// Returns true if the generated file is the main file, or matches the pattern `extra_files`.
fn reads_generated_file(
    context: &ConfigMergeContext<'_>,
    main_file: &Path,
    extra_files: &str,
) -> bool {
    let is_among_extra_files =
        glob::Pattern::new(extra_files).is_ok_and(|pattern| pattern.matches_path(context.path));
    is_among_extra_files || context.is_generated(main_file)
}

/// Lets only a node with data start although `setting` keeps it from reading the generated file.
fn check_start_without_generated_file(
    context: &ConfigMergeContext<'_>,
    setting: &Setting,
) -> Result<(), ExecError> {
    if context.has_data {
        return Ok(());
    }

    let cause = format!(
        "{setting}, so RabbitMQ would not read the generated file with the cluster settings"
    );
    let fix = "name a .conf file with CONFIG_FILE in rabbitmq-env.conf instead";
    Err(config_error(cause, fix))
}

/// Makes the generated file the main file. The user's `main_file` is merged into it, unless it has the classic format.
fn replace_main_file(
    context: &mut ConfigMergeContext<'_>,
    main_file: &Path,
    is_classic: bool,
) -> Result<(), ExecError> {
    let is_rendered = context.files.iter().any(|file| file.path == main_file);
    let has_main_file = main_file.is_file() || is_rendered;
    if has_main_file && !is_classic && !context.is_generated(main_file) {
        merge(context, main_file)?;
    }

    let generated_file = std::path::absolute(context.path).unwrap_or_default();
    context.launch.unset(CONFIG_FILE);
    context
        .launch
        .env
        .insert(CONFIG_FILE.into(), generated_file.into());
    Ok(())
}

/// Returns true if the main file is a `.config` file of Erlang terms, which cannot be merged.
fn is_classic_format(main_file: &Path) -> bool {
    let is_named_classic = main_file
        .extension()
        .is_some_and(|extension| extension == "config");
    let only_classic_exists =
        !main_file.with_extension("conf").exists() && main_file.with_extension("config").exists();
    is_named_classic || only_classic_exists
}

/// Refuses a new node that could not connect to an adopted cluster, or would add a plain listener to it.
fn check_adopted(context: &ConfigMergeContext<'_>) -> Result<(), ExecError> {
    if context.has_data {
        return Ok(());
    }
    // `running` returns a setting of the adopted cluster, and `None` if there is no such cluster or setting.
    let Some(names) = context.renderer.running("node_names") else {
        return Ok(());
    };
    let Some(port) = context.renderer.running("dist_port") else {
        return Ok(());
    };

    let endpoint = context.evaluate("endpoint(node, 'rabbitmq')")?;
    let uses_long_names = names == "long";
    let has_long_name = endpoint.contains('.');
    if has_long_name != uses_long_names || !endpoint.ends_with(&format!(":{port}")) {
        let host = if uses_long_names {
            "a full host name or an IP address"
        } else {
            "a host name without dots"
        };
        let cause = format!(
            "the adopted cluster uses {names} node names and port {port}, but the agent announces \
             {endpoint}"
        );
        let fix =
            format!("start the agent with --endpoint rabbitmq=HOST:{port}, where HOST is {host}");
        return Err(config_error(cause, &fix));
    }

    let accepts_only_tls = context.renderer.running("scheme") == Some("amqps");
    if accepts_only_tls && context.evaluate("scheme | default")?.is_empty() {
        return Err(config_error(
            "the adopted cluster accepts only TLS clients",
            "add --set scheme=amqps",
        ));
    }
    Ok(())
}

/// Fails if the node would start with the wrong data directory or under the wrong name.
fn check_identity(
    context: &ConfigMergeContext<'_>,
    variables: &RabbitMqEnv,
) -> Result<(), ExecError> {
    // `sudo` matters only for a node without data, which needs the generated file, named by a variable, to find its
    // peers.
    if !context.has_data && sudo_drops_environment(context) {
        return Err(config_error(
            "sudo would drop the variables with the cluster settings",
            "use `sudo -E`",
        ));
    }

    let node_dir = variables.get("MNESIA_DIR");
    let base_dir = variables.get("MNESIA_BASE");
    if let Some(dir) = node_dir.as_ref().or(base_dir.as_ref()) {
        context.check_data_dir(dir)?;
    }

    let Some(name) = variables.get("NODENAME") else {
        return Ok(());
    };
    // A name that has yet to be expanded, or has no host part, cannot be compared.
    if !name.is_literal() || !name.value.contains('@') {
        return Ok(());
    }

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
    if node_dir.is_none()
        && let Some(base_dir) = base_dir
        && let Some(other_dir) = data_of_other_node(Path::new(&base_dir.value), &name.value)
    {
        let other_dir = other_dir.display();
        return Err(config_error(
            format!("{name}, but the data in {other_dir} belongs to another node name"),
            &format!("{fix}, or move the data directory aside if that data is not needed"),
        ));
    }
    Ok(())
}

/// Returns true if the server is started through `sudo` without `-E` or `--preserve-env`.
fn sudo_drops_environment(context: &ConfigMergeContext<'_>) -> bool {
    let wrapper = context.launch.wrapper();
    let uses_sudo = wrapper.iter().any(|word| Path::new(word).ends_with("sudo"));
    let keeps_environment = wrapper.iter().any(|word| {
        word.starts_with("--preserve-env") || (word.starts_with('-') && word.contains('E'))
    });
    uses_sudo && !keeps_environment
}

/// Returns a node's data directory in `base_dir`, unless the node `name` has a directory there.
fn data_of_other_node(base_dir: &Path, name: &str) -> Option<PathBuf> {
    if base_dir.join(name).exists() {
        return None;
    }

    let entries = fs::read_dir(base_dir).ok()?;
    entries
        .flatten()
        .map(|entry| entry.path())
        .find(|dir| dir.join("msg_stores").is_dir())
}

/// Fails if a setting that takes precedence over the generated file selects other peers or another cookie.
fn check_discovery(
    context: &ConfigMergeContext<'_>,
    variables: &RabbitMqEnv,
    extra_files: &str,
) -> Result<(), ExecError> {
    for file in glob_files(extra_files) {
        if context.is_generated(&file) {
            continue;
        }
        for (key, value) in context.read(&file)?.lines().filter_map(parse_assignment) {
            if selects_peers(key, value) {
                return Err(Setting::in_file(&file, key, "").overrides_membership());
            }
        }
    }

    check_erlang_settings(context, variables)?;

    // The cookies are compared only if the user's needs no expansion and the template variable `cookie` is defined.
    let user_cookie = variables.get("ERLANG_COOKIE").filter(Setting::is_literal);
    match (user_cookie, context.evaluate("cookie")) {
        (Some(user_cookie), Ok(cookie)) => user_cookie.require_secret(&cookie),
        _ => Ok(()),
    }
}

/// Fails if the Erlang arguments or advanced.config mention a key that selects peers.
fn check_erlang_settings(
    context: &ConfigMergeContext<'_>,
    variables: &RabbitMqEnv,
) -> Result<(), ExecError> {
    let advanced_file = variables.path("ADVANCED_CONFIG_FILE", "advanced.config");
    let text = read_if_present(context, &advanced_file)?;
    let without_comments: String = text
        .lines()
        .filter_map(|line| line.split('%').next())
        .collect();
    let arguments =
        ["SERVER_START_ARGS", "SERVER_ADDITIONAL_ERL_ARGS"].map(|name| variables.get(name));

    for key in ["cluster_nodes", "peer_discovery_backend"] {
        for setting in arguments.iter().flatten() {
            if setting.value.contains(key) {
                return Err(setting.overrides_membership());
            }
        }

        let advanced = Setting::in_file(&advanced_file, key, &without_comments);
        if advanced.value.contains(key) {
            return Err(advanced.overrides_membership());
        }
    }
    Ok(())
}

fn read_if_present(context: &ConfigMergeContext<'_>, file: &Path) -> Result<String, ExecError> {
    if file.is_file() {
        context.read(file)
    } else {
        Ok(String::new())
    }
}

/// Merges the user's settings with the generated ones. The user's settings take precedence, except for cluster
/// formation.
fn merge(context: &mut ConfigMergeContext<'_>, file: &Path) -> Result<(), ExecError> {
    let generated = std::mem::take(&mut context.text);
    let mut generated_lines: Vec<&str> = generated.lines().collect();

    for user_line in context.read(file)?.lines() {
        if let Some((key, value)) = parse_assignment(user_line) {
            let replaces_formation = key.starts_with("cluster_formation.")
                && generated_lines.iter().any(|line| sets_same_key(line, key));
            if selects_peers(key, value) || replaces_formation {
                context.note_replaced(&Setting::in_file(file, key, value));
                continue;
            }
            generated_lines.retain(|line| !sets_same_key(line, key));
        }
        context.text.extend([user_line, "\n"]);
    }

    for line in generated_lines {
        context.text.extend([line, "\n"]);
    }
    Ok(())
}

/// Returns true if `line` sets `key`. All plain TCP listeners count as one key.
fn sets_same_key(line: &str, key: &str) -> bool {
    let are_listeners = key.starts_with("listeners.tcp") && line.starts_with("listeners.tcp");
    are_listeners || parse_assignment(line).is_some_and(|(line_key, _)| line_key == key)
}

/// Returns true if a setting lists peers, or replaces the discovery backend that reads the generated list.
fn selects_peers(key: &str, value: &str) -> bool {
    let is_other_backend =
        key == "cluster_formation.peer_discovery_backend" && !value.contains("classic");
    key.starts_with("cluster_formation.classic_config.") || is_other_backend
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
        let text = read_if_present(context, &path)?;

        for word in text.lines().filter_map(shlex::split).flatten() {
            if let Some((key, value)) = parse_assignment(&word) {
                let setting = Setting::in_file(&path, key, value);
                variables.file.push((key.to_owned(), setting));
            }
        }
        Ok(variables)
    }

    /// Returns the last assignment to `name` in the file, or else the environment variable.
    fn exact(&self, name: &str) -> Option<Setting> {
        let assigned = self
            .file
            .iter()
            .rfind(|(key, _)| key == name)
            .map(|(_, setting)| setting.clone());
        assigned.or_else(|| self.launch.variable(name))
    }

    /// Returns `RABBITMQ_NAME`, or else `NAME`.
    fn get(&self, name: &str) -> Option<Setting> {
        self.exact(&format!("RABBITMQ_{name}"))
            .or_else(|| self.exact(name))
    }

    /// Returns the path in the variable `name`, or else `default` within the configuration directory.
    fn path(&self, name: &str, default: &str) -> PathBuf {
        if let Some(setting) = self.get(name) {
            return setting.value.into();
        }

        // The generic Unix build keeps its configuration in its own tree.
        let config_dir = self
            .launch
            .executable()
            .map(|path| path.with_file_name("../etc/rabbitmq"))
            .filter(|dir| dir.is_dir())
            .unwrap_or_else(|| "/etc/rabbitmq".into());
        config_dir.join(default)
    }

    /// Returns the path of the user's main file, with `.conf` added if it has no extension.
    fn main_file(&self) -> PathBuf {
        let path = self.path("CONFIG_FILE", "rabbitmq.conf");
        if path.extension().is_none() {
            path.with_extension("conf")
        } else {
            path
        }
    }

    /// Returns the glob pattern of the files that override the main file.
    fn extra_files_pattern(&self) -> String {
        let mut pattern = self.path("CONFIG_FILES", "conf.d/*.conf");
        if pattern.is_dir() {
            pattern.push("*");
        }
        pattern.display().to_string()
    }
}
