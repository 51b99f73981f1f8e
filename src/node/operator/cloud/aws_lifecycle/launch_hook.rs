//! Implements `--aws-launch-hook`: puts this instance into service once it passes `health --for caught-up`. The
//! group then terminates an old instance, so a host without a vote also waits while it would not replace that one.

use std::time::Duration;

use chronik_providers::Ec2Lifecycle;
use tokio::time::sleep;

use super::{heartbeat, replacement};
use crate::{
    api::health::HealthCheck,
    handle::{Handle, live_config::LiveConfig},
    operator::clients::health::health_evidence,
};

/// Interval between checks. Two in a row must pass, so that the second rests on a later round of the planner.
const INTERVAL: Duration = Duration::from_secs(5);
/// The longest interval between requests that fail, or that find the instance in a warm pool.
const MAX_INTERVAL: Duration = Duration::from_secs(60);

/// Returns once the group no longer waits for this instance, or at once if the flag is not set.
pub(super) async fn watch(handle: &Handle, configuration: &LiveConfig) {
    let config = configuration.now().config.clone();
    let Some(hook) = &config.aws_hooks.launch else {
        return;
    };

    tokio::select! {
        () = complete(handle, configuration, hook) => {}
        never = heartbeat::send(handle, hook, "Pending:Wait", || is_worth_waiting(handle, hook)) => never,
    }
}

/// Returns false without a quorum, or if the local server has failed to join. The group then tries another instance when
/// the hook times out.
fn is_worth_waiting(handle: &Handle, hook: &str) -> bool {
    let snapshot = handle.snapshot();
    let evidence = health_evidence(handle, &snapshot);

    let is_in_order = evidence.status.copies.is_some() || evidence.is_voter || evidence.is_surplus;
    let is_held = handle.operator.cloud.get().held_hooks.contains_key(hook);
    (is_in_order || is_held) && snapshot.quorum.has_quorum()
}

async fn complete(handle: &Handle, configuration: &LiveConfig, hook: &str) {
    let action = format!("complete the launch hook {hook}");
    let mut had_passed = false;
    let mut interval = INTERVAL;
    loop {
        let config = configuration.now().config.clone();
        let snapshot = handle.snapshot();
        let evidence = health_evidence(handle, &snapshot);
        let is_successor = !evidence.is_voter && snapshot.quorum.has_quorum();
        let obstacle = if is_successor {
            replacement::obstacle(handle, &config)
        } else {
            None
        };

        // If the agent manages a server, the check counts only once the voters are known.
        let is_polled = evidence.voters.is_some() || config.server.is_none();
        let passes =
            is_polled && obstacle.is_none() && evidence.check(HealthCheck::CaughtUp).is_ok();
        let is_ready = had_passed && passes && handle.recheck_copies(&snapshot).await.is_ok();
        had_passed = passes;

        let result = Box::pin(step(hook, is_ready, obstacle.is_some())).await;
        handle.operator.cloud.record_attempt(&action, &result);
        if let Ok(launch) = &result {
            let is_pending = matches!(launch, Launch::Pending);
            let hold = if is_pending { obstacle.as_ref() } else { None };
            handle.operator.cloud.record_hold(hook, hold);
        }

        interval = match result {
            Ok(Launch::Done) => return,
            Ok(Launch::Pending) => INTERVAL,
            Ok(Launch::Warm) | Err(_) => (interval + INTERVAL).min(MAX_INTERVAL),
        };
        sleep(interval).await;
    }
}

enum Launch {
    Pending,
    /// The instance is bound for a warm pool. The hook runs again when it leaves the pool.
    Warm,
    Done,
}

/// Completes the hook if the group waits for it, and either the server `is_ready` or the instance only enters a warm
/// pool. The result describes the state from before that, so a later call confirms a completed hook.
///
/// An instance that `is_held` may never be ready, so the group is asked whether it waits at all.
async fn step(hook: &str, is_ready: bool, is_held: bool) -> Result<Launch, String> {
    let instance = Ec2Lifecycle::new().await?;
    let target = instance.target_state().await?;
    let is_warm = target.is_some_and(|state| state.starts_with("Warmed:"));
    if !is_ready && !is_warm && !is_held {
        return Ok(Launch::Pending);
    }

    let in_group = instance.in_group().await?;
    let state = in_group
        .ok_or("no Auto Scaling group lists this instance")?
        .state;
    let may_enter_pool = state == "Warmed:Pending:Wait";
    let may_enter_service = state == "Pending:Wait" && is_ready;
    if may_enter_pool || may_enter_service {
        instance.complete_hook(hook).await?;
        tracing::info!(hook, "completed the launch hook");
    }

    if state.starts_with("Warmed:") {
        return Ok(Launch::Warm);
    }
    // In any other state, such as `Pending:Proceed` or `InService`, the group no longer waits for this hook.
    Ok(match state.as_str() {
        "" | "Pending" | "Pending:Wait" => Launch::Pending,
        _ => Launch::Done,
    })
}
