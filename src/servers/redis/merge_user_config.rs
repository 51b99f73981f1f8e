//! Redis's effective configuration: the file in the first argument with its includes, then the flags. The last
//! directive wins.

use std::path::Path;

use super::adoption::SERVER_SETTINGS;
use crate::servers::launch::{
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
    update_announced_host(context);
    if !context.launch.names_server() || context.launch.is_in_container() {
        return Ok(());
    }
    let arguments = context.launch.arguments();
    let named = arguments.first().filter(|word| !word.starts_with("--"));
    if named.is_some_and(|file| file.contains('$'))
        || arguments.iter().any(|word| word == "--sentinel")
    {
        return Ok(());
    }
    let generated = RedisDirectives::load(context, Some(context.path), &[])?;
    let own = RedisDirectives::load(context, named.map(Path::new), &arguments)?;
    if generated.all.is_empty() && context.renderer.is_adopted() {
        if named.is_none_or(|file| context.is_generated(file)) {
            let cause = format!(
                "{} does not hold this adopted server's replication role",
                context.path.display()
            );
            return Err(config_error(
                cause,
                "pass the server's own redis.conf as the first argument to Redis",
            ));
        }
        return check(context, &own, &generated);
    }
    if own.includes_generated {
        return check(context, &own, &generated);
    }
    if named.is_some() && context.is_kept && !context.text.contains(MERGED_MARKER) {
        // Redis got its data while running from the user's file, so that file records its role.
        return check(context, &own, &generated);
    }
    let Some(file) = named else {
        let path = context.path.display();
        let cause = format!("Redis would not read {path}, which holds its replication role");
        return Err(config_error(
            cause,
            "pass that file as the first argument to Redis, and put your settings there",
        ));
    };
    if !context.is_kept {
        merge(context, Path::new(file), &generated)?;
    }
    check(
        context,
        &RedisDirectives::load(context, Some(context.path), &arguments)?,
        &generated,
    )?;
    context.use_copy_of(file)
}

/// Corrects `replica-announce-ip` in a file that Redis maintains, after the host's address has changed.
fn update_announced_host(context: &mut ConfigMergeContext<'_>) {
    const KEY: &str = "replica-announce-ip ";
    let Ok(host) = context.evaluate("host(endpoint(node, 'redis'))") else {
        return;
    };
    let host = host.trim_matches(['[', ']']);
    let Some(old) = context.text.lines().rfind(|line| line.starts_with(KEY)) else {
        return;
    };
    if context.is_kept && old.trim_start_matches(KEY).trim().trim_matches('"') != host {
        let new = format!("{KEY}{host}");
        let text = context
            .text
            .lines()
            .flat_map(|line| [if line == old { &new } else { line }, "\n"])
            .collect();
        context
            .files
            .push(RenderedConfigFile::private(context.path.to_owned(), text));
    }
}

fn merge(
    context: &mut ConfigMergeContext<'_>,
    file: &Path,
    generated: &RedisDirectives,
) -> Result<(), ExecError> {
    let mut own = RedisDirectives::load(context, Some(file), &[])?;
    // Ignore the defaults of the stock redis.conf, which are not a deliberate choice by the user.
    let stock = [("dir", "./"), ("port", "6379")];
    own.all
        .retain(|(key, setting)| !stock.contains(&(key.as_str(), setting.value.as_str())));
    // Sentinel has written the master of that time into an adopted server's file.
    own.all
        .retain(|(key, _)| key != "replicaof" || !context.renderer.is_adopted());
    check(context, &own, generated)?;
    let is_remote = |bind: &Setting| {
        bind.value
            .split(' ')
            .any(|host| !is_loopback(host.trim_start_matches('-')))
    };
    let mut text = format!("{MERGED_MARKER}\n{}\n", context.read(file)?);
    for line in context.text.clone().lines() {
        let key = line.split(' ').next().unwrap_or_default();
        match own.get(key).filter(|own| {
            generated
                .get(key)
                .is_some_and(|ours| ours.value != own.value)
        }) {
            // The user's value is the stricter one.
            Some(own) if key == "bind" && is_remote(own) => continue,
            Some(own) if key == "min-replicas-to-write" && own.value != "0" => continue,
            Some(_)
                if SERVER_SETTINGS.contains(&key) && context.renderer.running(key).is_some() =>
            {
                continue;
            }
            Some(own) if key == "bind" && generated.get("masterauth").is_none() => {
                let cause = format!(
                    "{own}, so replicas cannot connect, and `exec` does not open Redis to other hosts \
                     without a password"
                );
                return Err(config_error(
                    cause,
                    "give the agent --server-secret-file, or change the setting",
                ));
            }
            Some(own) => context.note_replaced(own),
            None => {}
        }
        text.extend([line, "\n"]);
    }
    context.text = text;
    Ok(())
}

fn check(
    context: &ConfigMergeContext<'_>,
    own: &RedisDirectives,
    generated: &RedisDirectives,
) -> Result<(), ExecError> {
    if let Some(dir) = own.get("dir") {
        context.check_data_dir(dir)?;
    }
    if let Some(cluster) = own
        .get("cluster-enabled")
        .filter(|own| own.value.eq_ignore_ascii_case("yes"))
    {
        return Err(cluster.overrides_membership());
    }
    // After a failover Redis records its role in its file. A flag would undo that at every start.
    let is_other = |own: &&Setting| {
        generated
            .get("replicaof")
            .is_none_or(|ours| ours.value != own.value)
    };
    let is_users = |own: &&Setting| !context.has_data || own.origin.starts_with('-');
    if let Some(master) = own.get("replicaof").filter(is_other).filter(is_users) {
        return Err(master.overrides_membership());
    }
    let port = context.evaluate("port(endpoint(node, 'redis'))")?;
    if !context.has_data
        && own
            .get("tls-port")
            .or(generated.get("tls-port"))
            .is_none_or(|tls| tls.value != port)
    {
        own.get("port")
            .map_or(Ok(()), |own| own.require_port("redis", &port))?;
    }
    for key in ["requirepass", "masterauth"] {
        if let Some((own, ours)) = own
            .get(key)
            .zip(generated.get(key))
            .filter(|_| !context.has_data)
        {
            own.require_secret(&ours.value)?;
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
    fn load(
        context: &ConfigMergeContext<'_>,
        file: Option<&Path>,
        arguments: &[String],
    ) -> Result<Self, ExecError> {
        let mut directives = Self::default();
        file.map_or(Ok(()), |file| directives.include(context, file, 0))?;
        for flag in arguments
            .chunk_by(|_, next| !next.starts_with("--"))
            .map(|words| words.join(" "))
        {
            if let Some((key, value)) = flag
                .strip_prefix("--")
                .and_then(|flag| flag.split_once(' '))
            {
                directives.add(
                    context,
                    key,
                    Setting {
                        origin: format!("--{key}"),
                        value: value.to_owned(),
                    },
                    0,
                )?;
            }
        }
        Ok(directives)
    }

    fn get(&self, key: &str) -> Option<&Setting> {
        self.all
            .iter()
            .rfind(|(name, _)| name == key)
            .map(|(_, setting)| setting)
    }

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
        for line in context
            .read(file)?
            .lines()
            .map(str::trim)
            .filter(|line| !line.starts_with('#'))
        {
            let Some((key, value)) = line.split_once(char::is_whitespace) else {
                continue;
            };
            let value = value.trim();
            let quoted = shlex::split(value).filter(|_| value.starts_with(['"', '\'']));
            let value = quoted.map_or_else(|| value.to_owned(), |words| words.join(" "));
            self.add(context, key, Setting::in_file(file, key, value), depth)?;
        }
        Ok(())
    }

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
        let path = Path::new(self.get("dir").map_or("", |dir| &dir.value)).join(&setting.value);
        let pattern = path.display().to_string();
        let mut files = if pattern.contains(['*', '?', '[']) {
            glob_files(&pattern)
        } else {
            vec![path]
        };
        if glob::Pattern::new(&pattern).is_ok_and(|pattern| pattern.matches_path(context.path)) {
            files.push(context.path.to_owned());
            files.sort();
        }
        files
            .iter()
            .try_for_each(|file| self.include(context, file, depth + 1))
    }
}
