//! Tells both hooks whether the agents would replace a voter that the group terminates.

use chronik_rules::{
    admission::{NoReplacement, Unmet},
    planner::Finding,
};

use crate::{config::Config, handle::Handle};

/// Returns why that would need an operator. Without a driver, the seats decide instead.
pub(super) fn obstacle(handle: &Handle, config: &Config) -> Option<Finding> {
    let server = config.server.as_ref()?;
    let snapshot = handle.snapshot();
    let repair = handle.operator.repair.get();

    // Even an expired verdict counts, or a change of leader would release the hook. This one is at least as new as any
    // turn that has been granted.
    let latest = repair.shared.latest.as_ref();
    if let Some(obstacle) = latest.and_then(|(verdict, _)| verdict.replacement_obstacle()) {
        return Some(obstacle.clone());
    }

    // The verdict's author may not have heard from this agent yet.
    let needs_consent = server.kind().properties().has_pinned_data && !config.auto_replace;
    let unmet = Unmet::Consent(snapshot.myself()?.name.to_string());
    needs_consent.then(|| NoReplacement::Takeover(unmet).finding())
}
