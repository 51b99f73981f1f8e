//! Keeps `--log-level` directives working if they name a module by its path in an earlier release.

use tracing_subscriber::filter::Targets;

/// One line for each module that logs and has moved: its former path, a space, and its current path. Both are written
/// as if the crates in [`EXTRACTED`] were still part of `chronik_agent`.
const MOVED: &str = include_str!("former_targets.txt");

/// The parts of `chronik_agent` that are now in other crates, with their current paths.
const EXTRACTED: [(&str, &str); 5] = [
    ("chronik_agent", "chronik_node"),
    ("chronik_agent::backup_store", "chronik_backup"),
    ("chronik_agent::os", "chronik_os"),
    ("chronik_agent::pki", "chronik_servers::pki"),
    ("chronik_agent::servers", "chronik_servers"),
];

fn moves() -> impl Iterator<Item = (&'static str, &'static str)> {
    MOVED.lines().filter_map(|line| line.split_once(' '))
}

/// Adapts a log filter that uses old module paths, so that it keeps working after modules were renamed. Returns
/// `levels` plus an entry for the current path of each renamed module that the filter matches. The longest matching
/// prefix determines the level.
pub(super) fn translate(levels: &Targets) -> Targets {
    let renamed = follow_moves(levels);

    // A later entry replaces an earlier one with the same path.
    let mut directives: Vec<_> = renamed.iter().collect();
    directives.sort_by_key(|(prefix, _)| prefix.len());

    let mut translated = renamed.clone();
    for (prefix, level) in directives {
        for target in extracted_paths(prefix) {
            if !is_selected_by_crate_name(levels, &target) {
                translated = translated.with_target(target, level);
            }
        }
    }
    translated
}

/// Returns the paths in the extracted crates that `prefix` used to match.
fn extracted_paths(prefix: &str) -> Vec<String> {
    let mut paths = Vec::new();
    for (former, current) in EXTRACTED {
        if former.starts_with(prefix) {
            paths.push(current.to_owned());
        } else if let Some(rest) = prefix.strip_prefix(former) {
            paths.push(format!("{current}{rest}"));
        }
    }
    paths
}

/// Returns true if the filter selects `target` by the name of its current crate, which overrides all former names.
fn is_selected_by_crate_name(levels: &Targets, target: &str) -> bool {
    let crate_name = target.split("::").next().unwrap_or(target);
    levels
        .iter()
        .any(|(prefix, _)| prefix.starts_with(crate_name) && target.starts_with(prefix))
}

fn follow_moves(levels: &Targets) -> Targets {
    let mut translated = levels.clone();
    for (_, current) in moves() {
        let most_specific = levels
            .iter()
            .filter(|(prefix, _)| matches_any_path(prefix, current))
            .max_by_key(|(prefix, _)| prefix.len());

        if let Some((_, level)) = most_specific {
            translated = translated.with_target(current, level);
        }
    }
    translated
}

/// Returns true if `prefix` matches the module's `current` path, or any of its former ones.
fn matches_any_path(prefix: &str, current: &str) -> bool {
    let matches_former =
        moves().any(|(former, moved_to)| moved_to == current && former.starts_with(prefix));
    matches_former || current.starts_with(prefix)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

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

    /// The event loop and the reconciler were once below `host`. The HTTP server never was.
    #[test]
    fn former_prefix_selects_the_moved_modules_only() {
        let filter = "info,chronik_agent::host=debug";

        assert!(logs_debug(filter, "chronik_node::agent::event_loop"));
        assert!(logs_debug(
            filter,
            "chronik_node::operator::repair::reconciler::apply"
        ));
        assert!(!logs_debug(filter, "chronik_node::http::server"));
    }

    /// A log filter that names the reconciler by either of its former paths still applies to it.
    #[test]
    fn module_that_moved_twice_has_both_former_paths() {
        let current_path = "chronik_node::operator::repair::reconciler::apply";

        for former in ["host::reporter", "reconciler"] {
            let filter = format!("chronik_agent=info,chronik_agent::{former}=debug");

            assert!(logs_debug(&filter, current_path), "{former}");
        }
    }

    #[test]
    fn filter_for_the_core_selects_the_modules_that_moved_to_the_rules() {
        let formerly_in_core = "chronik_rules::planner::comparison";

        assert!(logs_debug("info,chronik_core=debug", formerly_in_core));
        assert!(!logs_debug("info", formerly_in_core));
    }

    /// A log filter may name a module by its current path or by a former one.
    #[test]
    fn longest_prefix_applies() {
        let filter = [
            "chronik_agent::host=debug",
            "chronik_agent::host::reporter=warn",
            "chronik_agent::agent::event_loop=off",
        ]
        .join(",");
        let formerly_in_host = "chronik_node::agent::state::persist";
        let formerly_in_host_reporter = "chronik_node::operator::repair::reconciler::apply";
        let formerly_in_host_but_turned_off = "chronik_node::agent::event_loop";

        assert!(logs_debug(&filter, formerly_in_host));
        assert!(!logs_debug(&filter, formerly_in_host_reporter));
        assert!(!logs_debug(&filter, formerly_in_host_but_turned_off));
    }

    /// `MOVED` maps former module paths to current ones, so that old log filters keep working. Each current path must
    /// have a source file.
    #[test]
    fn every_current_path_is_a_module() {
        assert_eq!(moves().count(), MOVED.lines().count());

        for (_former, current) in moves() {
            let file = current
                .replace("chronik_agent::backup_store", "src/backup")
                .replace("chronik_agent::os", "src/os")
                .replace("chronik_agent::servers", "src/servers")
                .replace("chronik_agent", "src/node")
                .replace("chronik_core", "src/core")
                .replace("chronik_rules", "src/rules")
                .replace("chronik_providers", "providers/src")
                .replace("::", "/");

            assert!(
                Path::new(env!("CARGO_MANIFEST_DIR"))
                    .join(format!("../../{file}.rs"))
                    .exists(),
                "{current}"
            );
        }
    }
}
