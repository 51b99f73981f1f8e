//! Handles `POST /v1/voters/recover`, which recovers the cluster from the local server's data, with or without a store.

use axum::{body::Body, extract::State, http::HeaderMap, response::Response};
use chronik_core::{
    bootstrap::{ClusterId, Decision},
    membership::{ReservedTag, former_id},
    node::NodeName,
    suggestion::Suggestion,
};
use chronik_rules::{
    disaster_recovery::{HostReport, Request, ServerState},
    survivors::{self, Position, Refusal},
};
use chronik_servers::PolledServerStatus;

use super::endpoint;
use crate::{
    api::voters::RecoverRequest,
    http::{
        request::body::read_json,
        response::{
            json::{json, ok_response},
            problem::Problem,
        },
        state::Api,
    },
    operator::repair::{
        endpoint::{build_voters_response, describe_unknown_state},
        survivor, unmanaged_ports,
    },
    snapshot::Snapshot,
};

const RECOVER_BODY_HINT: &str =
    r#"send {"keep":"…","i_will_lose_data":true} to the agent of the server to keep"#;

/// Starts recovery from quorum loss, and responds with the current voters without waiting for it. With a usable backup
/// store, the cluster is rebuilt from the most advanced copy. Otherwise, the local server becomes its only voter.
pub(crate) async fn post(
    State(api): State<Api>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let request: RecoverRequest = read_json(&headers, body, RECOVER_BODY_HINT).await?;
    // A majority of voters that still run without an agent forbids a recovery, so their ports are checked afresh.
    let configuration = api.shared.configuration.now();
    Box::pin(unmanaged_ports::refresh(&api.handle, &configuration.config)).await;
    let snapshot = api.handle.snapshot();
    let cluster_id =
        check_recoverable(&api, &snapshot, &request).map_err(|why| Problem::conflict(&why))?;

    // A repeated request leaves a pending recovery as it is.
    let group = snapshot.founding.decision.group();
    if group.is_some_and(|group| group.recovers) {
        return current_voters_response(&api);
    }

    if is_store_usable(&api, &snapshot) {
        let request = Request {
            force: request.force,
            is_confirmed: true,
            ..Request::default()
        };
        endpoint::plan(&api, request).await?;
    } else {
        api.handle.recover(cluster_id).await?;
    }
    current_voters_response(&api)
}

/// Returns true if the store can arbitrate the recovery, which lets a majority that is only cut off cancel it. The
/// store restores the best copy, so the local one must take part in that comparison, and no earlier recovery may have
/// left it behind.
fn is_store_usable(api: &Api, snapshot: &Snapshot) -> bool {
    let Some(link) = &api.handle.operator.backup.link else {
        return false;
    };
    let Some(me) = snapshot.myself() else {
        return false;
    };
    let own: HostReport = ReservedTag::Recovery
        .of(&me.tags)
        .and_then(|tag| serde_json::from_str(tag).ok())
        .unwrap_or_default();

    let store_compares_own_copy = {
        let state = link.state.borrow();
        let record = state.record.as_ref();
        state.can_restore && record.is_some_and(|record| own.has_current_data(record))
    };
    // `can_prepare` means that the host answers the question that precedes a recovery.
    // The state is `Unknown` if the server is neither known to run nor confirmed by `exec` to be stopped.
    let is_host_ready =
        own.can_prepare && own.server != ServerState::Unknown && own.error.is_none();
    let do_flags_allow = api
        .shared
        .configuration
        .now()
        .config
        .recovery_obstacle()
        .is_none();
    // `Unread` data only lacks an index so far. Any other position means that the data cannot be checked or used, or
    // that a recovery has left it behind. There is no position while the server follows a leader.
    let is_current_history = matches!(
        Position::of(me),
        Some(Position::Committed(_) | Position::Unread)
    );

    store_compares_own_copy && is_host_ready && do_flags_allow && is_current_history
}

fn current_voters_response(api: &Api) -> Result<Response, Problem> {
    let voters = build_voters_response(&api.handle, &api.handle.snapshot())?;
    Ok(ok_response(json(&voters)))
}

/// Checks that the request names the local server, which may be kept, and accepts the loss. Returns the cluster id.
fn check_recoverable(
    api: &Api,
    snapshot: &Snapshot,
    request: &RecoverRequest,
) -> Result<ClusterId, String> {
    let me = snapshot.myself().ok_or("this agent is not ready: retry")?;
    // `keep` is a name or a node id. An id that this host had earlier counts too.
    let kept_id = former_id::resolve_text(&snapshot.membership, &request.keep);
    let keeps_this_host = kept_id == me.id.to_string() || request.keep == me.name.as_str();
    if !keeps_this_host {
        return Err(format!(
            "this is the agent of {}: run the command on the agent of {}",
            me.name, request.keep
        ));
    }

    // The check for a learner comes before the check for a lost quorum. A learner keeps naming a leader that has
    // failed, so it would be told that the cluster still has one.
    if let Some(seen) = &snapshot.server {
        check_not_learner(api, snapshot, seen)?;
    }

    let view = (
        &*snapshot.membership,
        &*snapshot.founding,
        &*snapshot.quorum,
    );
    let mut unmanaged = api.handle.operator.repair.get().absent.unmanaged.clone();
    if request.force {
        unmanaged = unmanaged.identified();
    }
    // This fails unless the quorum is lost and the local copy may be kept. `describe_refusal` lists the reasons.
    survivors::choose(
        view,
        &unmanaged,
        survivor::support(&api.handle),
        Some(me.id),
    )
    .map_err(|refusal| describe_refusal(api, snapshot, refusal))?;

    if let Some(cluster) = &snapshot.founding.cluster
        && request.i_will_lose_data
    {
        return Ok(cluster.id);
    }
    Err(format!(
        "writes not replicated to the server of {} will be lost: confirm with \
         \"i_will_lose_data\":true",
        me.name
    ))
}

/// Returns the reason why the local server may not be kept, with what the operator can do instead.
fn describe_refusal(api: &Api, snapshot: &Snapshot, refusal: Refusal<'_>) -> String {
    let seen = snapshot.server.as_deref();
    match refusal {
        Refusal::Unsupported => String::from(
            "this agent cannot recover its server as a single-node cluster: use the server's own \
             tool",
        ),
        Refusal::Preempted => String::from(
            "a recovery through the backup store has begun: see \"A recovery that cannot finish\" \
             in runbook.md",
        ),
        Refusal::Unmanaged(majority) => majority.to_string(),
        Refusal::NoCluster => String::from(
            "this agent knows no cluster that has formed: see `chronik-agent bootstrap`",
        ),
        Refusal::Silent(host) => format!(
            "{}: retry then",
            survivors::describe_silence(host.name.as_str())
        ),
        Refusal::HasLeader if !snapshot.quorum.has_quorum() => String::from(
            "most voters are down, but the local server still names a leader: retry in a few \
             seconds, when it has noticed that",
        ),
        Refusal::HasLeader => {
            let leader = seen.and_then(|seen| seen.leader.as_ref()?.name.as_ref());
            format!(
                "{} is the leader, so quorum is not lost: replace a failed voter with \
                 `chronik-agent voters replace`",
                leader.map_or("another server", NodeName::as_str)
            )
        }
        Refusal::NoData => String::from(
            "this server has no usable data of the cluster: keep another one, or see \"Old data\" \
             in runbook.md",
        ),
        Refusal::Unchecked(_) => {
            let problem = seen.and_then(|seen| describe_unknown_state(api, seen));
            format!(
                "cannot tell whether the quorum is lost: {}",
                problem.as_deref().unwrap_or("retry")
            )
        }
        Refusal::Uncompared(host) => {
            let fix = match Position::of(host) {
                Some(Position::Unmounted) => "mount its data volume",
                Some(_) => "restart its server through `exec`, which reads the data",
                None => "upgrade its agent",
            };
            format!(
                "{} may have the newest data: {fix}, or stop its agent to give that copy up",
                host.name
            )
        }
        Refusal::Behind(best) => format!(
            "{} has newer data: run {} there, or stop its agent to give that copy up",
            best.name,
            Suggestion::Recover(best.name.as_str()).accepting_loss()
        ),
        Refusal::Running { other, .. } => format!(
            "the agent of {} is alive and its server may still be running: stop that server \
             first, or it would keep running with the old membership",
            other.name
        ),
    }
}

/// Fails with the manual steps if the local server is a learner of a kind that cannot become the only voter.
fn check_not_learner(
    api: &Api,
    snapshot: &Snapshot,
    seen: &PolledServerStatus,
) -> Result<(), String> {
    let me = snapshot.about.id;
    // The server's own member list decides. If that lacks this node, the bootstrap decision says whether it joined
    // without a vote.
    let is_learner = match seen.members.iter().find(|member| member.id == Some(me)) {
        Some(member) => !member.votes,
        None => matches!(&snapshot.founding.decision, Decision::Join(group) if !group.me.voter),
    };
    if !is_learner {
        return Ok(());
    }

    let driver = api.shared.driver.as_deref();
    // A kind without manual steps for a learner is not refused here.
    let Some(restore) =
        driver.and_then(|driver| driver.kind().properties().recovery.learner_restore)
    else {
        return Ok(());
    };
    Err(format!(
        "this server is a learner, which cannot become the only voter: keep a voter instead. If \
         every voter is lost permanently, stop all servers. For this one, {restore}. Start it \
         through `exec`, run {}, and start the others with their data moved aside",
        Suggestion::Adopt(&me.to_string())
    ))
}
