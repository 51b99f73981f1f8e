//! Applies a reloaded configuration. Some settings take effect immediately; the rest need a restart.

use chronik_servers::ServerFlag;

use super::{
    Config, error::ConfigError, flags::FLAGS, parsed_settings::ConfigBuilder, replace_failed,
    retry_join, runtime_config_change::Change, validate,
};

impl Config {
    /// Returns this configuration with the reloadable settings taken from `next`, and a list of all differences between
    /// the two.
    ///
    /// # Errors
    /// Fails if the new values conflict with settings that cannot change until a restart.
    pub fn follow(&self, next: &Self) -> Result<(Self, Vec<Change>), ConfigError> {
        let flags = merge_reloadable(&self.flags, &next.flags);
        validate::check(&flags)?;
        validate::check_endpoint_checks(&flags)?;

        let mut origins = self.origins.clone();
        let mut changes = Vec::new();
        for flag in FLAGS {
            // These are the old value, the one in effect after the reload, and the requested one. Secrets are masked in
            // them, so `differs_including_secrets` also compares the flags that can hold any.
            let was = flag.show(&self.flags);
            let applied = flag.show(&flags);
            let now = flag.show(&next.flags);

            // A value that waits for a restart keeps its old origin too.
            let needs_restart =
                applied != now || differs_including_secrets(flag.name, &flags, &next.flags);
            if !needs_restart {
                match next.origins.get(flag.name) {
                    Some(origin) => origins.insert(flag.name, origin.clone()),
                    None => origins.remove(flag.name),
                };
            }

            let has_changed =
                was != now || differs_including_secrets(flag.name, &self.flags, &next.flags);
            if has_changed {
                changes.push(Change {
                    flag: flag.name,
                    was,
                    now,
                    waits: needs_restart,
                });
            }
        }

        let reloaded = Self {
            skips_store: false,
            node_name: self.node_name.clone(),
            state_dir: self.state_dir.clone(),
            retry_join: retry_join(&flags)?,
            replace_failed: replace_failed(&flags),
            admission: self.admission,
            ignored_variables: self.ignored_variables.clone(),
            origins,
            flags,
        };
        Ok((reloaded, changes))
    }
}

/// Returns the `current` flags, with those that can change at run time taken from `next`.
fn merge_reloadable(current: &ConfigBuilder, next: &ConfigBuilder) -> ConfigBuilder {
    let mut merged = current.clone();
    merged.retry_join.clone_from(&next.retry_join);
    merged.join.clone_from(&next.join);
    merged.join_names.clone_from(&next.join_names);
    merged.tags.clone_from(&next.tags);
    merged.http_allow_hosts.clone_from(&next.http_allow_hosts);
    merged.http_token_file.clone_from(&next.http_token_file);
    merged.log_level.clone_from(&next.log_level);

    // A policy that was written for another kind of server waits for the restart that switches to it.
    let current_kind = current.server.as_ref().map(ServerFlag::kind);
    let next_kind = next.server.as_ref().map(ServerFlag::kind);
    if current_kind == next_kind {
        merged.voters = next.voters;
        merged.replace_failed = next.replace_failed;
        merged.auto_replace = next.auto_replace;
        merged.auto_defrag = next.auto_defrag;
    }

    // A driver identifies the local server by its endpoints, so they are reloadable only without `--server`.
    if current.server.is_none() && next.server.is_none() {
        merged.endpoints.clone_from(&next.endpoints);
    }
    // The checks were written for the new endpoints, and so wait for a restart if those do.
    if merged.endpoints == next.endpoints {
        let checks = &next.member.endpoint_checks;
        merged.member.endpoint_checks.clone_from(checks);
    }
    merged
}

/// Returns true if `flag` is one that can contain secrets, and its value differs between the two configurations.
/// Comparing the displayed values would miss a changed secret, because secrets are masked there.
fn differs_including_secrets(flag: &str, one: &ConfigBuilder, other: &ConfigBuilder) -> bool {
    match flag {
        "retry-join" => one.retry_join != other.retry_join,
        "endpoint-check" => one.member.endpoint_checks != other.member.endpoint_checks,
        "on" => one.reactions != other.reactions,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{
        Flag, Host, Options,
        flag_definition::{Origin, RawFlagValues},
    };

    fn config(flags: &[(&str, &str)]) -> Config {
        let host = Host {
            name: "box".to_owned(),
            is_root: true,
            ..Host::default()
        };
        Config::resolve(&Options::from_flags(flags.iter().copied()), &host).unwrap()
    }

    /// Returns settings in which only `flag` differs from its default.
    fn with_changed(flag: &Flag) -> ConfigBuilder {
        // Every flag accepts at least one of these.
        let candidates = "true 3 1s 2m 10.0.0.1:1 web=:80 web=tcp decision=true /backups \
                          10.0.0.0/8 observer etcd zstd wan json debug 0186645a-4ba7-8b32-b5ad-8e5678da2ace";
        let default = flag.show(&ConfigBuilder::default());

        for value in candidates.split(' ') {
            let given = RawFlagValues {
                flag: flag.name,
                values: vec![value.to_owned()],
                origin: Origin::Flag,
            };
            let mut flags = ConfigBuilder::default();
            let is_valid = (flag.set)(&mut flags, &given).is_ok();
            if is_valid && flag.show(&flags) != default {
                return flags;
            }
        }
        panic!("add a value for --{} to the candidates", flag.name);
    }

    #[test]
    fn flags_page_says_which_settings_reload() {
        let page = include_str!("../../../docs/reference/flags.md");

        for flag in FLAGS {
            let next = with_changed(flag);
            let merged = merge_reloadable(&ConfigBuilder::default(), &next);
            let reloads = flag.show(&merged) == flag.show(&next);

            let row = page
                .lines()
                .filter_map(|line| line.strip_prefix("| `--"))
                .find(|row| row.split([' ', '`']).next() == Some(flag.name))
                .unwrap();
            let expected = if reloads { "yes" } else { "no" };
            assert_eq!(row.split(" | ").nth(2), Some(expected), "--{}", flag.name);
        }
    }

    #[test]
    fn reload_reports_all_changes_and_applies_reloadable_ones() {
        let before = config(&[
            ("tag", "zone=a"),
            ("bind", "10.0.0.1:1"),
            ("join", "10.0.0.9"),
        ]);
        let next = config(&[
            ("tag", "zone=b"),
            ("bind", "10.0.0.1:2"),
            ("endpoint", "raft=:5001"),
        ]);

        let (reloaded, changes) = before.follow(&next).unwrap();

        let message: Vec<String> = changes.iter().map(ToString::to_string).collect();
        assert_eq!(
            message,
            [
                "--join is unset, and was 10.0.0.9",
                "--endpoint is raft=:5001, and was unset",
                "--tag is zone=b, and was zone=a",
                "--bind stays 10.0.0.1:1 until a restart, and is 10.0.0.1:2 then",
            ]
        );
        assert_eq!(reloaded.bind, before.bind);
        assert_eq!(reloaded.tags, next.tags);
        assert!(
            reloaded.seed_specs().is_empty(),
            "the seed of --join is gone"
        );

        // Reloading the settings that are already in effect changes nothing.
        let (_, repeated_changes) = reloaded.follow(&reloaded).unwrap();
        assert_eq!(repeated_changes, []);
    }

    #[test]
    fn reload_reports_a_changed_secret_path_without_showing_it() {
        let with = |check| config(&[("endpoint", "web=:80"), ("endpoint-check", check)]);

        let (_, changes) = with("web=http:/up?key=old")
            .follow(&with("web=http:/up?key=new"))
            .unwrap();

        let message: Vec<String> = changes.iter().map(ToString::to_string).collect();
        assert_eq!(
            message,
            ["--endpoint-check is web=http:/…, with a changed secret"]
        );
    }

    /// The policy is `--voters` and `--replace-failed`. If `--server` changes too, both keep their old values.
    #[test]
    fn membership_policy_is_reloaded_unless_the_kind_of_server_changes() {
        let before = config(&[
            ("server", "etcd"),
            ("voters", "3"),
            ("replace-failed", "never"),
        ]);

        let default_replace_failed = "10m";

        let same_server = config(&[("server", "etcd"), ("voters", "5")]);
        let (reloaded, _) = before.follow(&same_server).unwrap();
        assert_eq!(reloaded.voters.unwrap().get(), 5);
        assert_eq!(reloaded.replace_failed.to_string(), default_replace_failed);

        let other_server = config(&[("server", "nats"), ("voters", "5")]);
        let (reloaded, _) = before.follow(&other_server).unwrap();
        assert_eq!(reloaded.voters.unwrap().get(), 3);
        assert_eq!(reloaded.replace_failed.to_string(), "never");
    }

    #[test]
    fn checks_wait_for_a_restart_only_if_the_endpoints_do() {
        let etcd = ("server", "etcd");
        let before = config(&[etcd]);
        let waits = |flags: &[(&str, &str)]| -> Vec<bool> {
            let (_, changes) = before.follow(&config(flags)).unwrap();
            changes.iter().map(|change| change.waits).collect()
        };

        assert_eq!(waits(&[etcd, ("endpoint-check", "client=tcp")]), [false]);
        assert_eq!(
            waits(&[etcd, ("endpoint", "web=:80"), ("endpoint-check", "web=tcp")]),
            [true, true]
        );
    }

    #[test]
    fn changed_hook_arguments_require_restart() {
        let before = config(&[("on", "decision=page --team a")]);
        let edited = config(&[("on", "decision=page --team b")]);

        let (reloaded, changes) = before.follow(&edited).unwrap();

        assert_eq!(changes.len(), 1);
        assert!(changes[0].waits, "the change waits for a restart");
        assert_eq!(
            reloaded.reactions, before.reactions,
            "the old hook stays in effect"
        );
    }

    #[test]
    fn rejects_reload_that_conflicts_with_non_reloadable_settings() {
        let before = config(&[("http", "10.0.0.1:1"), ("http-token-file", "/t")]);
        let without_both_flags = config(&[]);

        // A reload removes the token at once, but --http changes only on a restart. That would expose the API.
        let reloaded = before.follow(&without_both_flags);

        let error = reloaded.unwrap_err().to_string();
        assert!(
            error.starts_with("--http 10.0.0.1:1 is not a loopback address"),
            "{error}"
        );
    }
}
