//! Works with this instance's Auto Scaling group. With `--aws-lifecycle-hook`, when EC2 announces the termination of the
//! instance, the agent holds the lifecycle hook until the cluster can do without this host, completes it and stops.

mod data_copy;
mod group_health;
mod handover;
mod heartbeat;
mod launch_hook;
mod replacement;
mod report_rule;

use std::time::{Duration, Instant, SystemTime};

use chronik_providers::{Ec2Lifecycle, TerminationNotice};
use tokio::time::sleep;

use crate::handle::{Handle, live_config::LiveConfig};

/// Interval between reads of the instance metadata, as AWS recommends for spot instances.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The end of each state in which the termination hook holds an instance, also on its way back into a warm pool.
const WAITING_STATE: &str = ":Wait";
/// The time from a spot notice to the termination. It bounds the effect of a wrong wall clock.
const SPOT_NOTICE_PERIOD: Duration = Duration::from_secs(120);

/// Runs the watchers that the `--aws-*` flags ask for.
pub(crate) async fn watch(handle: Handle, configuration: LiveConfig) {
    tokio::join!(
        launch_hook::watch(&handle, &configuration),
        group_health::watch(&handle, &configuration),
        Box::pin(watch_termination(handle.clone(), configuration.clone())),
    );
}

/// Waits for a termination notice, hands this host's part over, completes the lifecycle hook and makes the agent leave.
/// Returns at once without `--aws-lifecycle-hook`.
async fn watch_termination(handle: Handle, configuration: LiveConfig) {
    let hook = configuration.now().config.aws_hooks.termination.clone();
    let Some(hook) = hook else {
        return;
    };

    let (instance, notice) = wait_for_notice(&handle).await;
    tracing::info!(
        ?notice,
        "this instance is about to be terminated; waiting until the cluster can do without it"
    );

    let action = format!("complete the lifecycle hook {hook}");
    loop {
        // Each attempt checks the handover again. `watch_deadline` only publishes the time of a spot interruption, and
        // does not end the wait.
        tokio::select! {
            () = Box::pin(handover::wait(&handle, &configuration, &hook)) => {}
            never = Box::pin(heartbeat::send(&handle, &hook, WAITING_STATE, || handover::can_succeed(&handle))) => never,
            never = watch_deadline(&handle, &instance) => never,
        }

        match instance.complete_hook(&hook).await {
            Ok(()) => {
                tracing::info!(hook, "completed the lifecycle hook");
                break;
            }
            // A spot interruption has no lifecycle hook to complete, so the failure is expected.
            Err(_) if notice == TerminationNotice::SpotInterruption => break,
            // Auto Scaling starts the hook only after the load balancers have drained the instance, so an early attempt
            // fails and is repeated.
            failure @ Err(_) => handle.operator.cloud.record_attempt(&action, &failure),
        }
        sleep(POLL_INTERVAL).await;
    }

    // This fails only if the agent is already stopping.
    handle.leave().await.ok();
}

/// Polls the instance metadata until it announces the termination. After an error, the client is created again.
async fn wait_for_notice(handle: &Handle) -> (Ec2Lifecycle, TerminationNotice) {
    let action = "read termination notices from the EC2 instance metadata";
    let mut cached = None;
    let mut was_in_service = false;

    loop {
        let result = poll_notice(cached.take(), &mut was_in_service).await;
        handle.operator.cloud.record_attempt(action, &result);

        match result {
            Ok((instance, Some(notice))) => return (instance, notice),
            Ok((instance, None)) => cached = Some(instance),
            Err(_) => {}
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Reads the instance metadata once. Returns the client for reuse, and any termination notice.
async fn poll_notice(
    cached: Option<Ec2Lifecycle>,
    was_in_service: &mut bool,
) -> Result<(Ec2Lifecycle, Option<TerminationNotice>), String> {
    let instance = match cached {
        Some(instance) => instance,
        None => Ec2Lifecycle::new().await?,
    };

    // A warm pool as the target counts as a termination only if the instance has been in service. A return to the pool
    // runs the termination hook, whereas a launch into the pool does not.
    let target = instance.target_state().await?.unwrap_or_default();
    if target == "InService" {
        *was_in_service = true;
    }
    if *was_in_service && target.starts_with("Warmed:") {
        return Ok((instance, Some(TerminationNotice::AutoScaling)));
    }

    let notice = instance.termination_notice().await?;
    Ok((instance, notice))
}

/// Records the time of a spot interruption, whose notice can also follow one from Auto Scaling.
#[expect(
    clippy::disallowed_methods,
    reason = "the notice gives a wall-clock time"
)]
async fn watch_deadline(handle: &Handle, instance: &Ec2Lifecycle) -> ! {
    loop {
        if let Ok(Some(time)) = instance.spot_termination_time().await {
            let left = match humantime::parse_rfc3339(&time) {
                Ok(time) => time.duration_since(SystemTime::now()).unwrap_or_default(),
                Err(_) => SPOT_NOTICE_PERIOD,
            };
            let deadline = Instant::now() + left.min(SPOT_NOTICE_PERIOD);
            handle.operator.launch.record_termination_notice(deadline);
        }
        sleep(POLL_INTERVAL).await;
    }
}
