//! Keeps `--log-level` directives working if they name a module by its path in an earlier release.

use tracing_subscriber::filter::Targets;

/// The former and the current path of each module that logs and has moved.
const MOVED: &[(&str, &str)] = &[
    (
        "chronik_providers::checked",
        "chronik_providers::validate_poll_results",
    ),
    (
        "chronik_providers::group",
        "chronik_providers::process_group",
    ),
    (
        "chronik_core::bootstrap::campaign",
        "chronik_core::bootstrap::paxos::proposer_ballot_state",
    ),
    (
        "chronik_core::bootstrap::knowledge",
        "chronik_core::bootstrap::replicated::state",
    ),
    (
        "chronik_core::bootstrap::word",
        "chronik_core::bootstrap::operator::directive",
    ),
    (
        "chronik_core::gossip::course",
        "chronik_core::gossip::input_handlers",
    ),
    (
        "chronik_core::gossip::detector::speech",
        "chronik_core::gossip::detector::one_way_link",
    ),
    (
        "chronik_core::gossip::engine",
        "chronik_core::gossip::swim::foca_adapter",
    ),
    (
        "chronik_core::gossip::joining::findings",
        "chronik_core::gossip::join::peer_compatibility",
    ),
    (
        "chronik_core::gossip::link",
        "chronik_core::gossip::net::packet_io",
    ),
    (
        "chronik_core::gossip::lives",
        "chronik_core::gossip::identity::generation",
    ),
    (
        "chronik_core::gossip::partition",
        "chronik_core::gossip::sync::partition_recovery",
    ),
    (
        "chronik_core::gossip::parts",
        "chronik_core::gossip::component_dispatch",
    ),
    (
        "chronik_core::gossip::roster",
        "chronik_core::gossip::members",
    ),
    (
        "chronik_core::machine::readers",
        "chronik_core::machine::view_refresh",
    ),
    (
        "chronik_agent::host::accepting",
        "chronik_agent::os::accept_loop",
    ),
    ("chronik_agent::host::agent", "chronik_agent::agent"),
    (
        "chronik_agent::host::agent::alarm",
        "chronik_agent::agent::event_loop::timerfd",
    ),
    (
        "chronik_agent::host::agent::asking",
        "chronik_agent::agent::seeds::seed_polling",
    ),
    (
        "chronik_agent::host::agent::core",
        "chronik_agent::agent::event_loop",
    ),
    (
        "chronik_agent::host::agent::keys",
        "chronik_agent::agent::configuration::key_reload",
    ),
    (
        "chronik_agent::host::agent::lasting",
        "chronik_agent::agent::publishing::wait_reason_log",
    ),
    (
        "chronik_agent::host::agent::peers",
        "chronik_agent::agent::seeds::peer_cache",
    ),
    (
        "chronik_agent::host::agent::publish",
        "chronik_agent::agent::publishing::publish_snapshots",
    ),
    (
        "chronik_agent::host::agent::rereading",
        "chronik_agent::agent::configuration::reload",
    ),
    (
        "chronik_agent::host::agent::saving",
        "chronik_agent::agent::state::persist",
    ),
    (
        "chronik_agent::host::agent::tolls",
        "chronik_agent::agent::event_loop::per_source_cpu_limit",
    ),
    ("chronik_agent::host::budget", "chronik_agent::os::quota"),
    (
        "chronik_agent::host::descriptors",
        "chronik_agent::os::fd_limit",
    ),
    (
        "chronik_agent::host::hindrance",
        "chronik_agent::net::send_errors",
    ),
    (
        "chronik_agent::host::reactions",
        "chronik_agent::agent::events::handler",
    ),
    (
        "chronik_agent::agent::event_hooks",
        "chronik_agent::agent::events::handler",
    ),
    (
        "chronik_agent::agent::user_events",
        "chronik_agent::agent::events::user_events",
    ),
    (
        "chronik_agent::agent::endpoint_checks",
        "chronik_agent::agent::checks::own_endpoints",
    ),
    (
        "chronik_agent::host::reporter::changing",
        "chronik_agent::operator::repair::reconciler::apply",
    ),
    (
        "chronik_agent::host::reporter::complaint",
        "chronik_agent::operator::repair::reconciler::error_log",
    ),
    (
        "chronik_agent::host::retry_join",
        "chronik_agent::retry_join",
    ),
    (
        "chronik_agent::host::service_manager",
        "chronik_agent::os::systemd",
    ),
    (
        "chronik_agent::host::shutdown",
        "chronik_agent::os::signals",
    ),
    (
        "chronik_agent::host::sockets",
        "chronik_agent::net::sockets",
    ),
    (
        "chronik_agent::host::state_dir",
        "chronik_agent::storage::state_dir",
    ),
    (
        "chronik_agent::host::state_dir::migration",
        "chronik_agent::storage::state_dir::migration",
    ),
    (
        "chronik_agent::host::state_dir::modes",
        "chronik_agent::storage::state_dir::permissions",
    ),
    (
        "chronik_agent::host::transport",
        "chronik_agent::net::transport",
    ),
    (
        "chronik_agent::host::watchdog",
        "chronik_agent::os::watchdog",
    ),
    (
        "chronik_agent::http::endpoints::server_status",
        "chronik_agent::operator::launch::server_status",
    ),
    (
        "chronik_agent::statefulset",
        "chronik_agent::operator::cloud::statefulset",
    ),
    (
        "chronik_agent::agent::aws_lifecycle",
        "chronik_agent::operator::cloud::aws_lifecycle",
    ),
    (
        "chronik_agent::agent::aws_lifecycle::group_health",
        "chronik_agent::operator::cloud::aws_lifecycle::group_health",
    ),
    (
        "chronik_agent::agent::aws_lifecycle::launch_hook",
        "chronik_agent::operator::cloud::aws_lifecycle::launch_hook",
    ),
    (
        "chronik_agent::agent::backup::cloud",
        "chronik_agent::operator::cloud::client",
    ),
    (
        "chronik_agent::operator::backup::task::cloud",
        "chronik_agent::operator::cloud::client",
    ),
    (
        "chronik_agent::agent::backup::jobs",
        "chronik_agent::operator::backup::task::jobs",
    ),
    (
        "chronik_agent::agent::defrag",
        "chronik_agent::operator::space::task",
    ),
    (
        "chronik_agent::agent::finding_log",
        "chronik_agent::operator::status::finding_log",
    ),
    (
        "chronik_agent::agent::history_store",
        "chronik_agent::operator::repair::history_store",
    ),
    (
        "chronik_agent::agent::maintenance_relay",
        "chronik_agent::operator::turns::window_relay",
    ),
    (
        "chronik_agent::agent::stuck_rollout",
        "chronik_agent::operator::cloud::stuck_rollout",
    ),
    (
        "chronik_agent::agent::termination_watch",
        "chronik_agent::operator::cloud::termination_watch",
    ),
    (
        "chronik_agent::agent::turn_store",
        "chronik_agent::operator::turns::task",
    ),
    (
        "chronik_agent::agent::usable_servers",
        "chronik_agent::operator::clients::usable_servers",
    ),
    (
        "chronik_agent::http::endpoints::backup",
        "chronik_agent::operator::backup::endpoint",
    ),
    (
        "chronik_agent::http::endpoints::server_disk",
        "chronik_agent::operator::launch::server_disk",
    ),
    (
        "chronik_agent::reconciler::adoption",
        "chronik_agent::operator::repair::reconciler::adoption",
    ),
    (
        "chronik_agent::reconciler::apply",
        "chronik_agent::operator::repair::reconciler::apply",
    ),
    (
        "chronik_agent::reconciler::error_log",
        "chronik_agent::operator::repair::reconciler::error_log",
    ),
    (
        "chronik_agent::reconciler::hashing",
        "chronik_agent::operator::repair::reconciler::hashing",
    ),
    (
        "chronik_agent::reconciler::removal_watch",
        "chronik_agent::operator::repair::reconciler::removal_watch",
    ),
    (
        "chronik_agent::reconciler::repair_log",
        "chronik_agent::operator::repair::reconciler::repair_log",
    ),
    (
        "chronik_agent::reconciler::space_alarm",
        "chronik_agent::operator::repair::reconciler::space_alarm",
    ),
    (
        "chronik_agent::repair_inputs::statefulset",
        "chronik_agent::operator::cloud::statefulset",
    ),
    (
        "chronik_core::disaster_recovery::controller",
        "chronik_rules::disaster_recovery::controller",
    ),
    (
        "chronik_core::disaster_recovery::controller::recovery",
        "chronik_rules::disaster_recovery::controller::recovery",
    ),
    (
        "chronik_core::disaster_recovery::controller::schedule",
        "chronik_rules::disaster_recovery::controller::schedule",
    ),
    (
        "chronik_core::disaster_recovery::controller::shutdown",
        "chronik_rules::disaster_recovery::controller::shutdown",
    ),
    (
        "chronik_core::planner::comparison",
        "chronik_rules::planner::comparison",
    ),
    (
        "chronik_agent::agent::key_reload",
        "chronik_agent::agent::configuration::key_reload",
    ),
    (
        "chronik_agent::agent::next_start",
        "chronik_agent::agent::configuration::next_start",
    ),
    (
        "chronik_agent::agent::persistent_tags",
        "chronik_agent::agent::configuration::persistent_tags",
    ),
    (
        "chronik_agent::agent::reload",
        "chronik_agent::agent::configuration::reload",
    ),
    (
        "chronik_agent::agent::cloud_tags",
        "chronik_agent::agent::seeds::cloud_tags",
    ),
    (
        "chronik_agent::agent::peer_cache",
        "chronik_agent::agent::seeds::peer_cache",
    ),
    (
        "chronik_agent::agent::seed_polling",
        "chronik_agent::agent::seeds::seed_polling",
    ),
    (
        "chronik_agent::agent::persist",
        "chronik_agent::agent::state::persist",
    ),
    (
        "chronik_agent::agent::succession_store",
        "chronik_agent::agent::state::succession_store",
    ),
    (
        "chronik_agent::agent::directive_log",
        "chronik_agent::agent::publishing::directive_log",
    ),
    (
        "chronik_agent::agent::publish_snapshots",
        "chronik_agent::agent::publishing::publish_snapshots",
    ),
    (
        "chronik_agent::agent::view_driver",
        "chronik_agent::agent::publishing::view_driver",
    ),
    (
        "chronik_agent::agent::wait_reason_log",
        "chronik_agent::agent::publishing::wait_reason_log",
    ),
    (
        "chronik_agent::agent::per_source_cpu_limit",
        "chronik_agent::agent::event_loop::per_source_cpu_limit",
    ),
    (
        "chronik_agent::agent::timerfd",
        "chronik_agent::agent::event_loop::timerfd",
    ),
];

/// Adapts a log filter that uses old module paths, so that it keeps working after modules were renamed. Returns
/// `levels` plus an entry for the current path of each renamed module that the filter matches. The longest matching
/// prefix determines the level.
pub(super) fn translate(levels: &Targets) -> Targets {
    let mut translated = levels.clone();
    for (_, current) in MOVED {
        let most_specific = levels
            .iter()
            .filter(|(prefix, _)| matches_any_path(prefix, current))
            .max_by_key(|(prefix, _)| prefix.len());

        if let Some((_, level)) = most_specific {
            translated = translated.with_target(*current, level);
        }
    }
    translated
}

/// Returns true if `prefix` matches the module's `current` path, or any of its former ones.
fn matches_any_path(prefix: &str, current: &str) -> bool {
    let matches_former = MOVED
        .iter()
        .any(|(former, moved_to)| *moved_to == current && former.starts_with(prefix));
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
        for (_former, current) in MOVED {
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
