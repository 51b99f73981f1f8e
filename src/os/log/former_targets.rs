//! Keeps `--log-level` directives working if they name a module by its path in an earlier release.

use tracing_subscriber::filter::Targets;

/// One line for each module that logs and has moved: its former path, a space, and its current path.
const MOVED: &str = include_str!("former_targets.txt");

fn moves() -> impl Iterator<Item = (&'static str, &'static str)> {
    MOVED.lines().filter_map(|line| line.split_once(' '))
}

/// Adapts a log filter that uses old module paths, so that it keeps working after modules were renamed. Returns
/// `levels` plus an entry for the current path of each renamed module that the filter matches. The longest matching
/// prefix determines the level.
pub(super) fn translate(levels: &Targets) -> Targets {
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

    /// The event loop and the reconciler were once below `host`. The HTTP server never was.
    #[test]
    fn former_prefix_selects_the_moved_modules_only() {
        let filter = "info,chronik_agent::host=debug";

        assert!(logs_debug(filter, "chronik_agent::agent::event_loop"));
        assert!(logs_debug(
            filter,
            "chronik_agent::operator::repair::reconciler::apply"
        ));
        assert!(!logs_debug(filter, "chronik_agent::http::server"));
    }

    /// A log filter that names the reconciler by either of its former paths still applies to it.
    #[test]
    fn module_that_moved_twice_has_both_former_paths() {
        let current_path = "chronik_agent::operator::repair::reconciler::apply";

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
        let formerly_in_host = "chronik_agent::agent::state::persist";
        let formerly_in_host_reporter = "chronik_agent::operator::repair::reconciler::apply";
        let formerly_in_host_but_turned_off = "chronik_agent::agent::event_loop";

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
                .replace("chronik_agent", "src")
                .replace("chronik_core", "src/core")
                .replace("chronik_rules", "src/rules")
                .replace("chronik_providers", "providers/src")
                .replace("::", "/");

            assert!(
                Path::new(env!("CARGO_MANIFEST_DIR"))
                    .join(file + ".rs")
                    .exists(),
                "{current}"
            );
        }
    }
}
