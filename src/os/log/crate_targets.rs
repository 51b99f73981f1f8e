//! Lets the name `chronik_agent` in `--log-level` stand for the crates that make up the running agent.

use tracing_subscriber::filter::Targets;

/// The paths below `chronik_agent`, and the crate that each stands for.
const CRATES: [(&str, &str); 5] = [
    ("chronik_agent", "chronik_node"),
    ("chronik_agent::backup_store", "chronik_backup"),
    ("chronik_agent::os", "chronik_os"),
    ("chronik_agent::pki", "chronik_servers::pki"),
    ("chronik_agent::servers", "chronik_servers"),
];

/// Returns `levels` plus an entry for each crate that they select through `chronik_agent`. The longest matching prefix
/// determines the level.
pub(super) fn translate(levels: &Targets) -> Targets {
    // A later entry replaces an earlier one with the same path.
    let mut directives: Vec<_> = levels.iter().collect();
    directives.sort_by_key(|(prefix, _)| prefix.len());

    let mut translated = levels.clone();
    for (prefix, level) in directives {
        for target in paths_in_crates(prefix) {
            if !is_selected_by_crate_name(levels, &target) {
                translated = translated.with_target(target, level);
            }
        }
    }
    translated
}

/// Returns the paths in the other crates that `prefix` stands for.
fn paths_in_crates(prefix: &str) -> Vec<String> {
    let mut paths = Vec::new();
    for (alias, name) in CRATES {
        if alias.starts_with(prefix) {
            paths.push(name.to_owned());
        } else if let Some(rest) = prefix.strip_prefix(alias) {
            paths.push(format!("{name}{rest}"));
        }
    }
    paths
}

/// Returns true if the filter selects `target` by the name of its own crate, which overrides `chronik_agent`.
fn is_selected_by_crate_name(levels: &Targets, target: &str) -> bool {
    let crate_name = target.split("::").next().unwrap_or(target);
    levels
        .iter()
        .any(|(prefix, _)| prefix.starts_with(crate_name) && target.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use tracing::Level;

    use super::*;

    fn logs_debug(filter: &str, target: &str) -> bool {
        translate(&filter.parse().unwrap()).would_enable(target, &Level::DEBUG)
    }

    #[test]
    fn filter_for_the_agent_selects_the_extracted_crates() {
        for target in [
            "chronik_agent::exec",
            "chronik_backup::bucket",
            "chronik_node::http::server",
            "chronik_os::watchdog",
            "chronik_servers::etcd",
        ] {
            assert!(logs_debug("info,chronik_agent=debug", target), "{target}");
            assert!(!logs_debug("debug,chronik_agent=info", target), "{target}");
        }
        assert!(!logs_debug(
            "info,chronik_agent=debug",
            "chronik_core::gossip"
        ));
    }

    #[test]
    fn filter_for_a_module_follows_it_into_its_crate() {
        let filter = "chronik_agent=warn,chronik_agent::servers::etcd=debug,chronik_agent::backup_store=debug";

        assert!(logs_debug(filter, "chronik_servers::etcd::members"));
        assert!(logs_debug(filter, "chronik_backup::bucket"));
        assert!(!logs_debug(filter, "chronik_servers::nats"));
        assert!(!logs_debug(filter, "chronik_node::http::server"));
    }

    #[test]
    fn current_crate_name_overrides_the_former_one() {
        let filter = "chronik_agent=info,chronik_node=debug";

        assert!(logs_debug(filter, "chronik_node::agent::event_loop"));
        assert!(!logs_debug(filter, "chronik_servers::etcd"));
    }
}
