//! Logs the operators' commands that take effect on this agent, with the names of the hosts that they concern.

use crate::snapshot::Snapshot;

/// Logs the commands that are new since `before`.
pub(crate) fn log_new(before: &Snapshot, after: &Snapshot) {
    if before.founding.directives == after.founding.directives {
        return;
    }

    for directive in &after.founding.directives {
        if before.founding.directives.contains(directive) {
            continue;
        }

        let host = after.membership.members.get(&directive.node);
        let action = after.with_names(&directive.said.to_string());
        tracing::info!(
            by = %directive.by,
            at = %directive.node,
            host = host.map(|host| host.name.as_str()),
            "operator command: {action}"
        );
    }
}
