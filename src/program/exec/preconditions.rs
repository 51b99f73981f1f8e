//! The checks that may still hold back a start which the bootstrap decision allows.

use std::{collections::BTreeSet, time::Duration};

use chronik_core::{membership::MemberStatus, node::Endpoints, suggestion::Suggestion};
use chronik_node::api::{
    self,
    bootstrap::{DecisionName, OverrideRequest, OverrideResponse},
    maintenance::MaintenanceStatus,
};
use chronik_rules::launch::{
    Obstacle,
    ObstacleKind::{Delayed, Refused},
};
use chronik_servers::{
    ServerDataDirs,
    capabilities::{ServerStart, StartStep, StartVeto},
    launch::{
        data_dir::{self, DataDir, DataDirInspection, SUCCESSORS_FILE},
        error::ExecError,
    },
};
use futures_util::future::BoxFuture;

use super::{
    decision::{Decision, Node},
    local_server::LocalServer,
    running_settings, voter_check,
};
use crate::cli::{client::Client, error::CliError, output::wait_progress::WaitProgress};

/// How long `exec` may delay the server's start after the agent has started, so that the agent can learn of membership
/// changes made while it was down. Learning them takes two seconds on a busy host.
const STARTUP_SYNC_WINDOW: Duration = Duration::from_secs(5);

/// Returns an obstacle while the agent has started only seconds ago. It may not know yet that this server was removed,
/// or that peer addresses have changed. The delay is bounded even if the wall clock jumps. The outer error is a failure
/// of the check itself.
pub(super) async fn sync(
    client: &Client,
    server: &LocalServer,
    decision: &Decision,
    waiting: &mut WaitProgress<'_, '_>,
) -> Result<Result<(), Obstacle>, CliError> {
    let node: Node = waiting
        .retry(async || client.get_json("/v1/self").await)
        .await?;
    let agent_age = Duration::from_millis(data_dir::unix_ms().saturating_sub(node.epoch));
    if agent_age.max(waiting.elapsed()) >= STARTUP_SYNC_WINDOW {
        return Ok(Ok(()));
    }

    // Stale knowledge matters only if the start would rejoin the cluster or rewrite peer addresses.
    if !server.data.rejoins_on_start() {
        let updated_files = server.data.updated_peer_configs(
            server.configuration.outputs(),
            &decision.endpoints_by_ordinal(&node),
        )?;
        if updated_files.is_empty() {
            return Ok(Ok(()));
        }
    }

    Ok(Err(Delayed.because(
        "the agent has just started and must first learn from the other members whether this \
         server is still a member",
    )))
}

/// Has the founders agree again if they were chosen before their agents had `--server`, and so without the endpoint
/// that every start needs. It sends an override, a request to replace the agreed founders, that names the same ones,
/// and returns an obstacle until the decision has their endpoints. The override is not forced, so a founder whose
/// server has started refuses it.
pub(super) async fn founders(
    client: &Client,
    server: &LocalServer,
    decision: &Decision,
) -> Result<(), Obstacle> {
    let response = &decision.response;
    let is_new_cluster = response.decision == DecisionName::Bootstrap && !response.established;
    if !is_new_cluster || !server.configuration.has_built_in_template() {
        return Ok(());
    }

    let Some(peer_endpoint) = server
        .flag()
        .and_then(|flag| flag.kind().properties().endpoints.first())
    else {
        return Ok(());
    };
    let has_peer_endpoint = |endpoints: &Endpoints| peer_endpoint.of(endpoints).is_some();
    let founders = decision.founders();
    if founders
        .iter()
        .all(|founder| has_peer_endpoint(&founder.endpoints))
    {
        return Ok(());
    }

    // Agreeing again helps only once every founder announces the endpoint.
    for founder in founders {
        let mut voters = response.voters.iter().flatten();
        let announces_it =
            voters.any(|voter| voter.id == Some(founder.id) && has_peer_endpoint(&voter.endpoints));
        if !announces_it {
            return Err(Refused.because(format!(
                "{} announces no server: restart its agent with the same --server and key",
                founder.name
            )));
        }
    }

    // Concurrent overrides would block each other, so only the first founder sends one. Without a gossip key, each
    // other founder must then repeat it on its own agent, which the response shows as `unsaid`.
    let is_first = founders[0].id == server.info.id;
    let must_repeat = response
        .words
        .overrides
        .iter()
        .flat_map(|pending| &pending.missing)
        .any(|missing| missing.id == server.info.id && missing.unsaid);
    if is_first || must_repeat {
        let request = OverrideRequest {
            founders: founders
                .iter()
                .map(|founder| founder.id.to_string())
                .collect(),
            i_will_lose_data: false,
        };
        let result = client
            .post::<OverrideResponse>("/v1/bootstrap/override", &request)
            .await;
        if let Err(error) = result {
            // The server's user may not send an override.
            return Err(Refused.because(format!(
                "cannot add the initial members' endpoints with {}: {error}",
                Suggestion::Override(&request.founders.join(","))
            )));
        }
    }

    let first = &founders[0].name;
    Err(Delayed.because(format!(
        "the initial members were chosen without their endpoints, which `exec` on {first} adds"
    )))
}

/// Refuses to create an empty cluster beside the data of the server that a distribution's package started. A server
/// that resumes or joins gets only a warning, so that restarts and repairs need no operator.
pub(super) fn package_data(
    server: &LocalServer,
    found: &DataDirInspection,
    decision: &Decision,
    waiting: &mut WaitProgress<'_, '_>,
) -> Result<(), Obstacle> {
    // The check needs a driver that can read the data, and knows the subdirectory that the package's service uses.
    let DataDir::DriverInspected { driver, dirs, .. } = &server.data else {
        return Ok(());
    };
    let Some(subdir) = driver.kind().properties().package_subdir else {
        return Ok(());
    };

    let packaged = ServerDataDirs {
        dir: dirs.dir.join(subdir),
        log_dir: None,
    };
    // A directory that cannot be read may hold data.
    if !packaged.dir.is_dir() || matches!(driver.look(&packaged), Ok(None)) {
        return Ok(());
    }

    let other = packaged.dir.display();
    let own = dirs.dir.display();
    let creates_cluster = decision.response.decision == DecisionName::Bootstrap && !found.has_state;
    if !creates_cluster {
        waiting.note(&format!(
            "warning: the server uses {own}, and ignores the data in {other}"
        ));
        return Ok(());
    }

    Err(Refused.because(format!(
        "{other} holds the data of an earlier server, which a new cluster in {own} would not \
         have: move it aside to start empty, or see \"Adopt Debian's data\" in install.md"
    )))
}

/// Asks the driver whether the other servers are ready for this one. Returns what must be done just before the start.
///
/// There is no `client` for a start without the agent.
pub(super) async fn peers(
    client: Option<&Client>,
    server: &LocalServer,
    found: &DataDirInspection,
    decision: &Decision,
) -> Result<Option<Box<dyn StartStep>>, StartVeto> {
    let response = &decision.response;
    let is_joining = !found.has_state && response.decision == DecisionName::Join;
    // A founder that keeps its data only in memory has none after a restart, so it is told to bootstrap again. If the
    // cluster is established, it may have run nevertheless.
    let is_established_founder =
        response.decision == DecisionName::Bootstrap && response.established;
    let may_have_run = found.has_state || is_established_founder;

    // An empty server may have to wait for the servers that start before it, if its driver says so.
    if !found.has_state
        && let Some(why) = server
            .data
            .unmet_precondition(&decision.predecessors())
            .await
    {
        return Err(Delayed.because(why).into());
    }
    if may_have_run {
        check_restart(client, server, decision).await?;
    }

    // Only some kinds of server have a further check of their own. The others may start, without a last step.
    let Some(guard) = &server.start_guard else {
        return Ok(None);
    };
    let start = ServerStart {
        dir: &server.dirs.dir,
        command: &server.command,
        outputs: server.configuration.outputs(),
        set: server.configuration.set(),
        env: server.configuration.env(),
        me: response.me.and_then(|me| me.ordinal).unwrap_or_default(),
        voters: decision.numbered_voters(),
        is_first: !may_have_run && !is_joining,
        is_joining,
        has_auto_replace: server.info.config.auto_replace,
    };
    guard.check(&start).await
}

/// Returns `evidence` if the data of a stranded server may be moved aside now.
pub(super) async fn stranded_data(client: &Client, evidence: String) -> Result<String, Obstacle> {
    let maintenance = client
        .get_json::<MaintenanceStatus>("/v1/maintenance")
        .await
        .map_err(|error| Delayed.because(error.to_string()))?;

    if maintenance.until.is_some() {
        return Err(Delayed.because(format!(
            "{evidence}, but it is not replaced while maintenance mode is on"
        )));
    }
    Ok(evidence)
}

/// Runs the step that [`peers`] has returned. Its result must run beside the server.
pub(super) fn finish(
    server: &LocalServer,
    step: Option<Box<dyn StartStep>>,
    command: &mut std::process::Command,
) -> Result<Option<BoxFuture<'static, ()>>, ExecError> {
    let Some(step) = step else {
        return Ok(None);
    };

    step.configure(command);
    step.run().map(Some).map_err(|error| ExecError::File {
        what: "cannot use",
        path: server.dirs.dir.clone(),
        error,
    })
}

/// Checks a server that may have run before: no voter may have been seen in a newer cluster, and the driver must find
/// nothing that blocks the restart.
async fn check_restart(
    client: Option<&Client>,
    server: &LocalServer,
    decision: &Decision,
) -> Result<(), Obstacle> {
    Box::pin(check_successors(client, server, decision)).await?;

    let blocker = server
        .data
        .restart_blocker(&server.command, &decision.voter_endpoints())
        .await;
    match blocker {
        Some(why) => Err(Delayed.because(why)),
        None => Ok(()),
    }
}

/// Refuses to start once a voter has been seen in another cluster. An agent that cannot gossip with it would not know.
async fn check_successors(
    client: Option<&Client>,
    server: &LocalServer,
    decision: &Decision,
) -> Result<(), Obstacle> {
    // Without an identity in the data, or a way to ask the other servers, there are no clusters to compare.
    let Some(me) = server.data.identity() else {
        return Ok(());
    };
    if server.peer_inspection().is_none() {
        return Ok(());
    }
    let dir = &server.dirs.dir;
    let file = dir.join(SUCCESSORS_FILE);

    let voters = voter_check::other_voters(server, decision);
    let answers = voter_check::ask(server, Some(&me), &voters).await;
    // `remember` drops all stored evidence if one of its voters answers from this cluster. It also does if such a voter
    // no longer shows a newer cluster and its agent is in contact, because that agent would have reported a recovery.
    // If any evidence is left, it deletes the resume record. The agents are listed only if there is an evidence file.
    let agreeing = match client {
        Some(client) if file.exists() => settled_agents(client).await,
        Some(_) | None => BTreeSet::new(),
    };
    let successors =
        voter_check::remember(dir, &me.group, &answers, &agreeing).map_err(|error| {
            Refused.because(format!(
                "cannot use {}, which records that a voter runs another cluster ({error}): repair \
             the volume, or delete the file if no recovery has replaced this cluster",
                file.display()
            ))
        })?;

    let Some(name) = successors.first() else {
        return Ok(());
    };
    Err(Refused.because(format!(
        "{name} was seen in a newer etcd cluster or with newer certificates, as after a \
         recovery, so this server could cause a split brain: see \"A newer cluster\" in \
         recovery.md, which says when to delete {}",
        file.display()
    )))
}

/// Returns the names of the servers' agents that have been in contact for long enough to have reported a recovery.
/// Returns none if the request fails, so that no evidence of a recovery is dropped.
async fn settled_agents(client: &Client) -> BTreeSet<String> {
    let Ok(servers) = client
        .get_json::<api::Members>(running_settings::SERVERS_PATH)
        .await
    else {
        return BTreeSet::new();
    };

    let mut names = BTreeSet::new();
    for member in servers.members {
        // `since` is the last change of status. `last_heard_s` is absent for a member known only through others.
        let since_ms = u64::try_from(member.since.0.as_millisecond()).unwrap_or_default();
        let age = Duration::from_millis(data_dir::unix_ms().saturating_sub(since_ms));
        if member.status == MemberStatus::Alive
            && member.last_heard_s.is_some()
            && age >= STARTUP_SYNC_WINDOW
        {
            names.insert(member.name.to_string());
        }
    }
    names
}
