//! Works with this instance's Auto Scaling group. With `--aws-lifecycle-hook`, when EC2 announces the termination of the
//! instance, the agent removes its server from the cluster, completes the lifecycle hook and stops.

mod data_copy;
mod group_health;
mod launch_hook;
mod report_rule;

use std::{
    convert::Infallible,
    time::{Duration, Instant, SystemTime},
};

use chronik_core::{
    membership_rpc::{ChangeOperation, ChangeResponse, ChangeResultKind, ChangeTarget},
    node::NodeId,
};
use chronik_providers::{Ec2Lifecycle, TerminationNotice};
use tokio::time::sleep;

use self::data_copy::DataCopy;
use crate::{
    config::Config,
    handle::{Handle, live_config::LiveConfig},
    operator::repair::change_request,
    snapshot::Snapshot,
    storage::removal_record,
};

/// Interval between reads of the instance metadata, as AWS recommends for spot instances.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Interval between the steps of the removal.
const STEP_INTERVAL: Duration = Duration::from_millis(500);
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

/// Waits for a termination notice, removes the local server, completes the lifecycle hook and makes the agent leave.
/// Returns at once without `--aws-lifecycle-hook`.
async fn watch_termination(handle: Handle, configuration: LiveConfig) {
    let hook = configuration.now().config.aws_hooks.termination.clone();
    let Some(hook) = hook else {
        return;
    };

    let (instance, notice) = wait_for_notice(&handle).await;
    tracing::info!(
        ?notice,
        "this instance is about to be terminated; handing over the server's vote"
    );

    let action = format!("complete the lifecycle hook {hook}");
    loop {
        // Each attempt checks the removal again. `watch_deadline` only publishes the time of a spot interruption, and
        // does not end the wait.
        tokio::select! {
            () = remove_local_server(&handle, &configuration) => {}
            never = watch_deadline(&handle, &instance) => match never {},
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
async fn watch_deadline(handle: &Handle, instance: &Ec2Lifecycle) -> Infallible {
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

/// Removes the local server as `leave --for-good` does. There is no timeout: a voter that cannot be removed safely is
/// most useful if it runs until the hook expires.
async fn remove_local_server(handle: &Handle, configuration: &LiveConfig) {
    let mut logged = String::new();
    while let Some(progress) = removal_step(handle, &configuration.now().config.clone()).await {
        if progress != logged {
            tracing::info!(
                progress,
                "removing the local server before the instance is terminated"
            );
            logged = progress;
        }
        sleep(STEP_INTERVAL).await;
    }
}

/// Takes the next step of the removal and describes it. Returns `None` once the instance may be terminated.
async fn removal_step(handle: &Handle, config: &Config) -> Option<String> {
    // Without a driver, there is no server to remove, so the instance may go.
    let has_driver = config.server.is_some();
    if !has_driver {
        return None;
    }

    // The first request is a dry run. If it returns a plan, the second confirms it with the plan's ticket.
    let me = handle.snapshot().about.id;
    let node = me.to_string();
    let send = |ticket| {
        change_request::forward(
            handle,
            (ChangeOperation::Remove, ChangeTarget::new(&node)),
            ticket,
        )
    };
    let response = match send(None).await {
        Ok(ChangeResponse {
            verdict: ChangeResultKind::Plan,
            ticket: ticket @ Some(_),
            ..
        }) => send(ticket).await,
        other => other,
    };

    let snapshot = handle.snapshot();
    // Even a removed server keeps its instance if its data may be another cluster's, or may have writes that the other
    // side of a recovery lacks.
    let objection_to_deleting = || DataCopy::of(&snapshot, me).objection().map(str::to_owned);
    // The request has failed, so the leader's agent cannot say whether the server is needed. The local state decides.
    let Ok(ChangeResponse { verdict, text, .. }) = response else {
        if may_be_needed(&snapshot, me) {
            return Some("waiting for the leader's agent".to_owned());
        }
        return objection_to_deleting();
    };

    // `Made` means that this request has changed the membership. The removal is recorded, so that the server does not
    // rejoin. Only `Done`, the answer once nothing is left to do, lets the instance go.
    if verdict == ChangeResultKind::Made {
        let written = removal_record::write(config);
        handle
            .operator
            .repair
            .record_write(removal_record::SUBJECT, &written);
    }
    if verdict != ChangeResultKind::Done {
        return Some(text);
    }
    objection_to_deleting()
}

/// Returns true if the cluster is established, and the local server is one of its voters or has data. Without a leader,
/// a spare may have the best copy that is left.
fn may_be_needed(snapshot: &Snapshot, me: NodeId) -> bool {
    let Some(cluster) = &snapshot.founding.cluster else {
        return false;
    };
    let server = snapshot.founding.server.as_ref();
    let has_data = server.is_some_and(|server| server.report.has_state);
    cluster.established && (has_data || cluster.has_voter(me))
}
