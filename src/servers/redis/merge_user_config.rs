//! Redis's effective configuration: the file in the first argument with its includes, then the flags. The last
//! directive wins.

use std::path::Path;

use super::adoption::SERVER_SETTINGS;
use crate::launch::{
    config_file::{RenderedConfigFile, glob_files},
    config_merge::ConfigMergeContext,
    error::ExecError,
    setting_origin::{Setting, config_error, is_loopback},
    template::TemplateRenderer,
};

/// The comment line that marks a merged file. It survives `CONFIG REWRITE`, which preserves comments.
pub(super) const MERGED_MARKER: &str =
    "# Merged by chronik-agent from the user's file and the cluster settings.";
/// The maximum include depth, which stops include cycles.
const MAX_DEPTH: usize = 16;

/// Sets the variable `has_own_file` for an adopted server that resumes without the generated file `name`.
pub(super) fn detect_own_file(
    renderer: &mut TemplateRenderer,
    name: &str,
) -> Result<(), ExecError> {
    // The result is empty unless the server resumes.
    let dir = renderer.render(
        name,
        "{% if decision == 'resume' %}{{ data_dir }}{% endif %}",
    )?;

    if renderer.is_adopted() && !dir.is_empty() && !Path::new(&dir).join(name).exists() {
        renderer.set_default("has_own_file", "yes");
    }
    Ok(())
}

/// Makes Redis read the generated file. The user's file is copied into it, because Redis rewrites the file it was
/// started with.
pub(super) fn configure(context: &mut ConfigMergeContext<'_>) -> Result<(), ExecError> {
    if context.needs_authentication()? && context.evaluate("password | default")?.is_empty() {
        return Err(config_error(
            "the new Redis cluster would accept any client",
            "give the agent --server-secret-file; if you protect Redis in another way, add \
             --set authentication=own",
        ));
    }

    update_announced_host(context);
    // The command is left as it is if Redis's own arguments or files cannot be read, or if it starts a Sentinel.
    if !context.launch.names_server() || context.launch.is_in_container() {
        return Ok(());
    }

    let arguments = context.launch.arguments();
    let user_file = arguments.first().filter(|word| !word.starts_with("--"));
    let has_unexpanded_variable = user_file.is_some_and(|file| file.contains('$'));
    let is_sentinel = arguments.iter().any(|word| word == "--sentinel");
    if has_unexpanded_variable || is_sentinel {
        return Ok(());
    }

    let generated = RedisDirectives::load(context, Some(context.path), &[])?;
    let user_config = RedisDirectives::load(context, user_file.map(Path::new), &arguments)?;

    // Nothing is generated for an adopted server that goes on running from its own file.
    if generated.all.is_empty() && context.renderer.is_adopted() {
        if user_file.is_none_or(|file| context.is_generated(file)) {
            let path = context.path.display();
            let cause = format!("{path} does not hold this adopted server's replication role");
            let fix = "pass the server's own redis.conf as the first argument to Redis";
            return Err(config_error(cause, fix));
        }
        return check(context, &user_config, &generated);
    }
    if user_config.includes_generated {
        return check(context, &user_config, &generated);
    }

    let Some(user_file) = user_file else {
        let path = context.path.display();
        let cause = format!("Redis would not read {path}, which holds its replication role");
        let fix = "pass that file as the first argument to Redis, and put your settings there";
        return Err(config_error(cause, fix));
    };
    if context.is_kept && !context.text.contains(MERGED_MARKER) {
        // Redis got its data while running from the user's file, so that file records its role.
        return check(context, &user_config, &generated);
    }

    // `is_kept` means that Redis already maintains the generated file, so the user's file is not merged again.
    if !context.is_kept {
        merge(context, Path::new(user_file), &generated)?;
    }
    let effective = RedisDirectives::load(context, Some(context.path), &arguments)?;
    check(context, &effective, &generated)?;
    context.use_copy_of(user_file)
}

/// Corrects `replica-announce-ip` in a file that Redis maintains, after the host's address has changed. The corrected
/// file is added to those that `exec` will write. Does nothing if the file has no such line or the host is unknown.
fn update_announced_host(context: &mut ConfigMergeContext<'_>) {
    const KEY: &str = "replica-announce-ip ";

    let Ok(host) = context.evaluate("host(endpoint(node, 'redis'))") else {
        return;
    };
    let host = host.trim_matches(['[', ']']);
    let Some(old_line) = context.text.lines().rfind(|line| line.starts_with(KEY)) else {
        return;
    };
    let old_host = old_line.trim_start_matches(KEY).trim().trim_matches('"');
    // A file that is not kept has just been rendered with the current address.
    if !context.is_kept || old_host == host {
        return;
    }

    let new_line = format!("{KEY}{host}");
    let mut text = String::new();
    for line in context.text.lines() {
        text.push_str(if line == old_line { &new_line } else { line });
        text.push('\n');
    }
    let file = RenderedConfigFile::private(context.path.to_owned(), text);
    context.files.push(file);
}

/// Puts the user's `file` before the generated text, whose directives therefore win. A generated line is left out in
/// favour of the user's value if that is a `bind` beyond loopback or a `min-replicas-to-write` above 0, or if the line
/// was only copied from an adopted cluster.
fn merge(
    context: &mut ConfigMergeContext<'_>,
    file: &Path,
    generated: &RedisDirectives,
) -> Result<(), ExecError> {
    let mut user_config = RedisDirectives::load(context, Some(file), &[])?;
    // Ignore the defaults of the stock redis.conf, which are not a deliberate choice by the user.
    let stock = [("dir", "./"), ("port", "6379")];
    user_config
        .all
        .retain(|(key, setting)| !stock.contains(&(key.as_str(), setting.value.as_str())));
    // An adopted server's own file names the master that Sentinel last gave it, which is not a choice by the user and
    // may be out of date.
    if context.renderer.is_adopted() {
        user_config.all.retain(|(key, _)| key != "replicaof");
    }
    check(context, &user_config, generated)?;

    let mut text = format!("{MERGED_MARKER}\n{}\n", context.read(file)?);
    for line in context.text.clone().lines() {
        let key = line.split(' ').next().unwrap_or_default();
        if let Some(user_setting) = user_config.get(key)
            && let Some(generated_setting) = generated.get(key)
            && user_setting.value != generated_setting.value
        {
            if keeps_user_value(context, key, user_setting) {
                continue;
            }
            // The user binds only loopback addresses here. `masterauth` is generated only if there is a password.
            if key == "bind" && generated.get("masterauth").is_none() {
                let cause = format!(
                    "{user_setting}, so replicas cannot connect, and `exec` does not open Redis to \
                     other hosts without a password"
                );
                let fix = "give the agent --server-secret-file, or change the setting";
                return Err(config_error(cause, fix));
            }
            context.note_replaced(user_setting);
        }
        text.extend([line, "\n"]);
    }

    context.text = text;
    Ok(())
}

/// Returns true if the user's `setting` for `key` takes precedence over a generated one that differs.
fn keeps_user_value(context: &ConfigMergeContext<'_>, key: &str, setting: &Setting) -> bool {
    // The user's value is kept if it binds an address that other hosts can reach, or makes writes depend on replicas.
    let is_stricter = match key {
        "bind" => {
            let mut hosts = setting.value.split(' ');
            hosts.any(|host| !is_loopback(host.trim_start_matches('-')))
        }
        "min-replicas-to-write" => setting.value != "0",
        _ => false,
    };

    // The generated value was only copied from the adopted cluster.
    let is_adopted_setting =
        SERVER_SETTINGS.contains(&key) && context.renderer.running(key).is_some();
    is_stricter || is_adopted_setting
}

/// Fails if `config` overrides a `generated` setting that the cluster depends on.
fn check(
    context: &ConfigMergeContext<'_>,
    config: &RedisDirectives,
    generated: &RedisDirectives,
) -> Result<(), ExecError> {
    if let Some(dir) = config.get("dir") {
        context.check_data_dir(dir)?;
    }
    if let Some(cluster_mode) = config.get("cluster-enabled")
        && cluster_mode.value.eq_ignore_ascii_case("yes")
    {
        return Err(cluster_mode.overrides_membership());
    }

    // After a failover Redis records its role in its file. A flag would undo that at every start.
    if let Some(master) = config.get("replicaof") {
        let is_generated_master = generated
            .get("replicaof")
            .is_some_and(|setting| setting.value == master.value);
        let is_flag = master.origin.starts_with('-');
        let may_be_from_failover = context.has_data && !is_flag;
        if !is_generated_master && !may_be_from_failover {
            return Err(master.overrides_membership());
        }
    }

    // The port and the passwords are compared only on a server without data. Later the operator changes them in the
    // server's file. The endpoint is evaluated first, so a missing one is an error for every server.
    let port = context.evaluate("port(endpoint(node, 'redis'))")?;
    if context.has_data {
        return Ok(());
    }

    // If the announced port is the TLS port, the plain port may have any value.
    let tls_port = config.get("tls-port").or(generated.get("tls-port"));
    let announces_tls_port = tls_port.is_some_and(|setting| setting.value == port);
    if !announces_tls_port && let Some(plain_port) = config.get("port") {
        plain_port.require_port("redis", &port)?;
    }

    for key in ["requirepass", "masterauth"] {
        if let Some(password) = config.get(key)
            && let Some(expected) = generated.get(key)
        {
            password.require_secret(&expected.value)?;
        }
    }
    Ok(())
}

/// Redis configuration directives, in the order in which Redis applies them.
#[derive(Default)]
struct RedisDirectives {
    all: Vec<(String, Setting)>,
    includes_generated: bool,
}

impl RedisDirectives {
    /// Reads the directives in `file`, and then those in the flags among `arguments`.
    fn load(
        context: &ConfigMergeContext<'_>,
        file: Option<&Path>,
        arguments: &[String],
    ) -> Result<Self, ExecError> {
        let mut directives = Self::default();
        if let Some(file) = file {
            directives.include(context, file, 0)?;
        }

        // A flag's value is all the words up to the next flag. The file argument and flags without a value are skipped.
        for words in arguments.chunk_by(|_, next| !next.starts_with("--")) {
            let text = words.join(" ");
            let Some((key, value)) = text
                .strip_prefix("--")
                .and_then(|flag| flag.split_once(' '))
            else {
                continue;
            };
            let setting = Setting {
                origin: format!("--{key}"),
                value: value.to_owned(),
            };
            directives.add(context, key, setting, 0)?;
        }
        Ok(directives)
    }

    fn get(&self, key: &str) -> Option<&Setting> {
        self.all
            .iter()
            .rfind(|(name, _)| name == key)
            .map(|(_, setting)| setting)
    }

    /// Appends the directives in `file` and in the files that it includes, and records whether one of these is the
    /// generated file. For that file, the text in `context` is read instead of the disk. `depth` counts nested
    /// includes.
    fn include(
        &mut self,
        context: &ConfigMergeContext<'_>,
        file: &Path,
        depth: usize,
    ) -> Result<(), ExecError> {
        if depth > MAX_DEPTH {
            return Err(config_error(
                format!("{} includes itself", file.display()),
                "remove the include",
            ));
        }
        self.includes_generated |= context.is_generated(file);

        for line in context.read(file)?.lines().map(str::trim) {
            if line.starts_with('#') {
                continue;
            }
            let Some((key, value)) = line.split_once(char::is_whitespace) else {
                continue;
            };
            let setting = Setting::in_file(file, key, unquote(value.trim()));
            self.add(context, key, setting, depth)?;
        }
        Ok(())
    }

    /// Appends a directive, with its synonyms normalised. An `include` is replaced by the directives in its files.
    fn add(
        &mut self,
        context: &ConfigMergeContext<'_>,
        key: &str,
        setting: Setting,
        depth: usize,
    ) -> Result<(), ExecError> {
        let key = key
            .to_lowercase()
            .replace("slave", "replica")
            .replace("primary", "master");
        if key != "include" {
            self.all.push((key, setting));
            return Ok(());
        }

        // `dir` changes the working directory as soon as it is read.
        let working_dir = self.get("dir").map_or("", |dir| &dir.value);
        let path = Path::new(working_dir).join(&setting.value);
        let pattern = path.display().to_string();
        let mut files = if pattern.contains(['*', '?', '[']) {
            glob_files(&pattern)
        } else {
            vec![path]
        };

        // The generated file may not be on disk yet.
        if glob::Pattern::new(&pattern).is_ok_and(|pattern| pattern.matches_path(context.path)) {
            files.push(context.path.to_owned());
            files.sort();
        }

        for file in &files {
            self.include(context, file, depth + 1)?;
        }
        Ok(())
    }
}

/// Removes the quotes from a value that begins with one. A value with invalid quoting is returned unchanged.
fn unquote(value: &str) -> String {
    if value.starts_with(['"', '\''])
        && let Some(words) = shlex::split(value)
    {
        return words.join(" ");
    }
    value.to_owned()
}
