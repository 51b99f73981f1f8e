//! Carries out `POST /v1/drain`, which takes this host out of the answers to clients, or puts it back.
//!
//! The host announces a drain among the results of its checks (`core/membership/check_results`).

use std::time::{Duration, Instant};

use axum::{http::StatusCode, response::Response};
use chronik_core::{
    membership::{MemberStatus, check_results},
    mode::expects_cluster,
    node::Role,
};
use chronik_rules::status::list;
use tokio::time::timeout;

use crate::{
    api::drain::DrainResponse,
    handle::{Handle, Stopped},
    http::{
        response::{
            json::{json, ok_response},
            problem::Problem,
        },
        state::Api,
    },
    services::stray_hosts,
    snapshot::Snapshot,
    storage::drain_record,
};

/// Time for a message from any member to show in a snapshot. It covers several probes of the slowest profile.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(10);
const CONTACT_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Number of failed members that a warning names.
const MAX_NAMES: usize = 5;

/// Drains this host, and responds once clients have had `drain_time` to leave. The drain stays in effect after a 503, which
/// means that the other members may not know of it yet.
pub(crate) async fn begin(api: &Api, drain_time: Duration) -> Result<Response, Problem> {
    let draining = true;
    let mut warnings = Vec::from_iter(set_draining(api, draining).await?);
    let announced_at = wait_for_announcement(&api.handle, draining).await?;

    require_current_lists(&api.handle)?;
    wait_for_clients(&api.handle, announced_at, drain_time).await?;
    warnings.extend(failed_members_warning(&api.handle.snapshot()));
    Ok(ok_response(json(&DrainResponse { draining, warnings })))
}

/// Puts this host back into service, and responds once that is announced.
pub(crate) async fn end(api: &Api) -> Result<Response, Problem> {
    let draining = false;
    let warnings = Vec::from_iter(set_draining(api, draining).await?);
    wait_for_announcement(&api.handle, draining).await?;
    Ok(ok_response(json(&DrainResponse { draining, warnings })))
}

/// Stores the change and passes it to the event loop. A failed write gives only a warning, because a broken disk is a
/// reason to drain a host.
pub(crate) async fn set_draining(api: &Api, is_draining: bool) -> Result<Option<String>, Stopped> {
    let state_dir = api.shared.configuration.now().config.state_dir.clone();
    let channels = api.handle.channels.clone();
    let permit = api.shared.drain_writer.clone().acquire_owned().await;

    // The thread finishes even if the client has gone, so the file and the announcement stay in step.
    let change = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        let saved = drain_record::save(&state_dir, is_draining);

        let was_draining = channels.is_draining.send_replace(is_draining);
        channels.refresh.notify_one();
        match (was_draining, is_draining) {
            (false, true) => tracing::info!("draining this host on request"),
            (true, false) => tracing::info!("the drain of this host is cancelled"),
            (false, false) | (true, true) => {}
        }

        let error = saved.err()?;
        Some(format!(
            "this lasts only until the agent restarts, because it cannot write to {}: {error}",
            state_dir.display()
        ))
    });
    change.await.map_err(|_| Stopped)
}

/// Returns the time by which this agent's own record showed the change.
async fn wait_for_announcement(handle: &Handle, is_draining: bool) -> Result<Instant, Problem> {
    let is_announced = |snapshot: &Snapshot| shows_drain(snapshot) == is_draining;
    let is_reversed = || *handle.channels.is_draining.borrow() != is_draining;

    let snapshot = handle
        .wait_for(|next| is_announced(next) || is_reversed())
        .await?;
    if is_reversed() {
        return Err(reversed());
    }
    Ok(snapshot.taken)
}

/// Fails while a stray host holds up the list of servers, because handlers then keep the last one, with this host in it.
fn require_current_lists(handle: &Handle) -> Result<(), Problem> {
    let snapshot = handle.snapshot();
    let strays = stray_hosts::names(&snapshot.membership, &snapshot.founding);

    let may_be_listed = snapshot
        .myself()
        .is_some_and(|me| me.role == Role::Server && !expects_cluster(me, &snapshot.founding));
    if strays.is_empty() || !may_be_listed {
        return Ok(());
    }

    let detail = format!(
        "this host is marked as drained, but handlers may still send clients here: \
         they get no new list while a cluster is expected by {}",
        list(&strays)
    );
    Err(Problem::new(StatusCode::SERVICE_UNAVAILABLE, detail))
}

/// Waits for contact with the members after the announcement, and then for `drain_time`.
async fn wait_for_clients(
    handle: &Handle,
    announced_at: Instant,
    drain_time: Duration,
) -> Result<(), Problem> {
    let is_complete = || handle.view().is_complete();

    let contact = wait_for_contact(handle, announced_at);
    timeout(CONTACT_TIMEOUT, contact)
        .await
        .map_err(|_| no_contact())?;

    let interruption = handle.wait_for(|next| !shows_drain(next) || !is_complete());
    let Ok(interrupted) = timeout(drain_time, interruption).await else {
        return Ok(());
    };

    let snapshot = interrupted?;
    if shows_drain(&snapshot) {
        Err(no_contact())
    } else {
        Err(reversed())
    }
}

fn shows_drain(snapshot: &Snapshot) -> bool {
    snapshot.myself().is_some_and(check_results::is_draining)
}

/// Waits until the view is complete, and shows contact with the members after `since`.
async fn wait_for_contact(handle: &Handle, since: Instant) {
    // Contact is not a change, so it neither causes a snapshot nor wakes those who wait for one.
    while !handle.view().is_complete() || !has_contact_since(&handle.snapshot(), since) {
        handle.channels.refresh.notify_one();
        tokio::time::sleep(CONTACT_POLL_INTERVAL).await;
    }
}

/// Returns true if a member has been heard after `since`, or there is none.
fn has_contact_since(snapshot: &Snapshot, since: Instant) -> bool {
    let others = || {
        snapshot
            .membership
            .active()
            .filter(|member| member.id != snapshot.about.id)
    };
    let is_alone = others().next().is_none();
    is_alone || others().any(|member| member.last_heard > Some(since))
}

/// Names the failed members. One that is only cut off keeps answering with what it knew before.
fn failed_members_warning(snapshot: &Snapshot) -> Option<String> {
    let members = snapshot.membership.members.values();
    let mut names: Vec<_> = members
        .filter(|member| member.status == MemberStatus::Failed)
        .map(|member| member.name.to_string())
        .collect();
    if names.is_empty() {
        return None;
    }

    names.sort();
    if names.len() > MAX_NAMES {
        let rest = names.split_off(MAX_NAMES);
        names.push(format!("and {} more", rest.len()));
    }
    Some(format!(
        "a failed member that still runs may keep sending clients here: {}",
        names.join(", ")
    ))
}

fn no_contact() -> Problem {
    Problem::new(
        StatusCode::SERVICE_UNAVAILABLE,
        "this host is marked as drained, but its agent has no contact with the other members, \
         which may still send clients here",
    )
}

fn reversed() -> Problem {
    Problem::conflict(&"a later request has reversed this one")
}
