//! Handles the routes under `/v1/bootstrap`, and converts the bootstrap decision to its API form.

pub(crate) mod cluster_to_json;
pub(crate) mod directives_to_json;

use std::{collections::BTreeSet, fmt::Display, str::FromStr, sync::Arc, time::Duration};

use axum::{body::Body, extract::State, http::HeaderMap, response::Response};
use bytes::Bytes;
use chronik_core::{
    bootstrap::{
        Cluster, Conflict, DataLoss, Decision, EstablishedReport, GoneTarget, Reason, ResetRefused,
        Status, VoterRef, VoterReport, WaitCause,
    },
    node::check_endpoint,
};

use crate::{
    api::{self, bootstrap as schema, directives::OperatorDirectives},
    config::parse_value::gossip_addr,
    handle::{ClusterResolution, HandleError},
    http::{
        request::{body::read_json, operator_name::OperatorFromHeader},
        response::{
            cache::ApiResponseCache,
            json::{json, ok_response},
            problem::Problem,
        },
        state::Api,
    },
    servers::{Leader, PolledServerStatus},
    snapshot::Snapshot,
};

const ESTABLISHED_BODY_HINT: &str = r#"send {"cluster_id":"…","config_index":7,"voters":[{"id":"…"},{"ordinal":2},{"endpoint":{"raft":"10.0.0.9:5001"}}]}"#;
const OVERRIDE_BODY_HINT: &str =
    r#"send {"founders":["…"]} with the ids that `chronik-agent members` lists"#;
const RESET_BODY_HINT: &str = r#"send {"i_will_lose_data":false}"#;
const RESOLVE_BODY_HINT: &str = r#"send {"keep":"…"} with the id of the cluster to keep"#;
const VOUCH_BODY_HINT: &str =
    r#"send {"gone":"…"} with the id or the address of an agent that is permanently gone"#;

/// The time allowed for live initial cluster members to respond to a forced bootstrap (an override), which takes a few
/// messages and one disk write each.
const OVERRIDE_ACCEPT_TIMEOUT: Duration = Duration::from_secs(3);

/// Records that the cluster has formed, with the voter list that the local server sent, and returns the resulting
/// bootstrap decision.
pub(crate) async fn established(
    State(api): State<Api>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let request: schema::EstablishedRequest =
        read_json(&headers, body, ESTABLISHED_BODY_HINT).await?;
    let voters = request.voters.into_iter().enumerate();
    let report = EstablishedReport {
        cluster_id: parse_field("cluster_id", &request.cluster_id)?,
        config_index: request.config_index,
        voters: voters
            .map(|(at, voter)| voter_report(at, voter))
            .collect::<Result<_, _>>()?,
        highest_number: None,
        adopt: request.adopt,
    };
    check_replaceable(&api.handle.snapshot(), &report)?;
    api.handle.establish(report).await?;
    Ok(current_decision_response(&api))
}

/// Refuses to adopt another cluster in place of the known one while a voter of the known one is running. A voter that
/// has already adopted that cluster does not count: without a gossip key, the hosts adopt it one after another.
fn check_replaceable(snapshot: &Snapshot, report: &EstablishedReport) -> Result<(), Problem> {
    let replaced = snapshot
        .founding
        .cluster
        .as_ref()
        .filter(|known| report.adopt && known.id != report.cluster_id);
    let Some(known) = replaced else { return Ok(()) };
    let mut others = snapshot
        .membership
        .active()
        .filter(|member| member.id != snapshot.about.id);
    match others.find(|member| {
        known.has_voter(member.id) && member.founding.runs_server_outside(report.cluster_id)
    }) {
        Some(running) => Err(Problem::conflict(&format!(
            "the server of {} still runs in cluster {}: stop it before adopting cluster {}",
            running.name, known.id, report.cluster_id
        ))),
        None => Ok(()),
    }
}

/// Withdraws the cluster id and voter list that this agent published, and returns the resulting bootstrap decision.
pub(crate) async fn retract(State(api): State<Api>) -> Result<Response, Problem> {
    api.handle.retract().await?;
    Ok(current_decision_response(&api))
}

pub(crate) async fn resolve(
    State(api): State<Api>,
    OperatorFromHeader(by): OperatorFromHeader,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let request: schema::ResolveRequest = read_json(&headers, body, RESOLVE_BODY_HINT).await?;
    api.handle
        .resolve(
            parse_field("keep", &request.keep)?,
            ClusterResolution::Keep,
            by,
        )
        .await?;
    Ok(current_decision_response(&api))
}

pub(crate) async fn vouch(
    State(api): State<Api>,
    OperatorFromHeader(by): OperatorFromHeader,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let request: schema::VouchRequest = read_json(&headers, body, VOUCH_BODY_HINT).await?;
    let addr = request
        .gone
        .parse()
        .ok()
        .or_else(|| gossip_addr(&request.gone))
        .map(GoneTarget::Addr);
    let gone = addr.map_or_else(
        || parse_field("gone", &request.gone).map(GoneTarget::Id),
        Ok,
    )?;
    api.handle.vouch(gone, by).await?;
    Ok(current_decision_response(&api))
}

pub(crate) async fn override_founders(
    State(api): State<Api>,
    OperatorFromHeader(by): OperatorFromHeader,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let request: schema::OverrideRequest = read_json(&headers, body, OVERRIDE_BODY_HINT).await?;
    if request.founders.is_empty() {
        return Err(Problem::bad_request(format!(
            "`founders` is empty: {OVERRIDE_BODY_HINT}"
        )));
    }
    let founders: BTreeSet<_> = request
        .founders
        .iter()
        .map(|id| parse_field("founders", id))
        .collect::<Result<_, _>>()?;
    let consent = if request.i_will_lose_data {
        DataLoss::Allowed
    } else {
        DataLoss::Refused
    };
    let cluster_id = api.handle.override_founders(founders, consent, by).await?;
    let find_proposal = |snapshot: &Snapshot| {
        snapshot
            .founding
            .offers
            .iter()
            .find(|proposal| proposal.founding.id() == cluster_id)
            .cloned()
    };
    let is_answered = |snapshot: &Snapshot| {
        find_proposal(snapshot)
            .is_some_and(|proposal| proposal.missing.values().all(Option::is_some))
    };
    let answered =
        tokio::time::timeout(OVERRIDE_ACCEPT_TIMEOUT, api.handle.wait_for(is_answered)).await;
    let snapshot = answered.unwrap_or_else(|_| Ok(api.handle.snapshot()))?;
    let missing = find_proposal(&snapshot)
        .map(|it| directives_to_json::to_api_override(&it).missing)
        .unwrap_or_default();
    Ok(ok_response(json(&schema::OverrideResponse {
        cluster_id,
        complete: missing.is_empty(),
        missing,
    })))
}

pub(crate) async fn reset(
    State(api): State<Api>,
    OperatorFromHeader(by): OperatorFromHeader,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let request: schema::ResetRequest = read_json(&headers, body, RESET_BODY_HINT).await?;
    let consent = if request.i_will_lose_data {
        DataLoss::Allowed
    } else {
        DataLoss::Refused
    };
    let response = |forgotten, new_id| {
        ok_response(json(&schema::ResetResponse {
            forgotten: Some(forgotten),
            answer: schema::ResetAnswer { new_id },
        }))
    };
    if let Some(cluster_id) = &request.cluster_id {
        api.handle
            .resolve(
                parse_field("cluster_id", cluster_id)?,
                ClusterResolution::Over,
                by,
            )
            .await?;
        return Ok(response(schema::ResetScope::Rival, None));
    }
    match api.handle.reset(consent, by).await {
        Ok(new_id) => Ok(response(schema::ResetScope::Everything, Some(new_id))),
        // Phrase the fix in terms of the JSON field rather than the CLI flag.
        Err(HandleError::Refused(ResetRefused(id))) => {
            let remedy = "forgetting it needs \"i_will_lose_data\":true";
            Err(Problem::conflict(&format!(
                "cluster {id} has already formed: {remedy}"
            )))
        }
        Err(error) => Err(error.into()),
    }
}

pub(crate) fn invalid_field(field: &str, error: &impl Display) -> Problem {
    Problem::bad_request(format!("`{field}`: {error}"))
}

pub(crate) fn parse_field<T: FromStr<Err: Display>>(field: &str, text: &str) -> Result<T, Problem> {
    text.parse().map_err(|error| invalid_field(field, &error))
}

/// Parses the voter at index `at` of the request, which must be identified in exactly one way. If `ordinal` accompanies
/// an id or endpoint, it sets the voter's small integer id, such as ZooKeeper's `myid`.
fn voter_report(at: usize, mut voter: schema::VoterRequest) -> Result<VoterReport, Problem> {
    let is_named = voter.id.is_some() || voter.endpoint.is_some();
    let number = if is_named { voter.ordinal.take() } else { None };
    Ok(VoterReport {
        voter: voter_ref(at, voter)?,
        number,
    })
}

fn voter_ref(at: usize, voter: schema::VoterRequest) -> Result<VoterRef, Problem> {
    let field = |name: &str| format!("voters[{at}].{name}");
    let many = || {
        Problem::bad_request(format!(
            "`voters[{at}]` must name one of `id`, `ordinal` and `endpoint`: {ESTABLISHED_BODY_HINT}"
        ))
    };
    match (voter.id, voter.ordinal, voter.endpoint) {
        (Some(id), None, None) => parse_field(&field("id"), &id).map(VoterRef::Id),
        (None, Some(ordinal), None) => Ok(VoterRef::Ordinal(ordinal)),
        (None, None, Some(endpoint)) => {
            let mut pairs = endpoint.into_iter();
            match (pairs.next(), pairs.next()) {
                (Some((name, address)), None) => {
                    check_endpoint(&address).map_err(|error| {
                        Problem::bad_request(format!("`{}`: {error}", field("endpoint")))
                    })?;
                    Ok(VoterRef::Endpoint(
                        parse_field(&field("endpoint"), &name)?,
                        address,
                    ))
                }
                _ => Err(Problem::bad_request(format!(
                    "`voters[{at}].endpoint` must have one name and its address: {ESTABLISHED_BODY_HINT}"
                ))),
            }
        }
        _ => Err(many()),
    }
}

/// Returns the JSON body of `GET /v1/bootstrap`, cached until the agent next publishes its state.
pub(crate) fn cached_body(cache: &ApiResponseCache, snapshot: &Arc<Snapshot>) -> Bytes {
    cache
        .entry(snapshot)
        .bootstrap
        .get_or_init(|| json(&to_api_bootstrap(&snapshot.founding, snapshot)))
        .clone()
}

/// Returns a response with the current decision, for use after a change.
fn current_decision_response(api: &Api) -> Response {
    ok_response(cached_body(
        &api.shared.response_cache,
        &api.handle.snapshot(),
    ))
}

pub(crate) fn to_api_bootstrap(
    bootstrap: &Status,
    snapshot: &Snapshot,
) -> schema::BootstrapResponse {
    let overview = summary(bootstrap);
    let mut response = schema::BootstrapResponse {
        index: bootstrap.index,
        decision: overview.decision,
        cluster_id: overview.cluster_id,
        established: overview.established,
        config_index: overview.config_index,
        me: None,
        founders: None,
        voters: None,
        recover: false,
        members: None,
        voting: None,
        certificate: bootstrap.certificate.as_deref().cloned(),
        clusters: None,
        words: OperatorDirectives {
            overrides: bootstrap
                .offers
                .iter()
                .map(directives_to_json::to_api_override)
                .collect(),
            vouched: directives_to_json::gone_agent_directives(&bootstrap.words),
            resolved: directives_to_json::resolve_directives(&bootstrap.words),
        },
        reasons: reasons(bootstrap, snapshot),
        endpoints: None,
        move_data_aside: false,
    };
    match &bootstrap.decision {
        Decision::Wait { .. } => {}
        Decision::Bootstrap(group) | Decision::Resume(group) | Decision::Join(group) => {
            response.me = Some(cluster_to_json::local_role(group));
            response.founders = Some(cluster_to_json::founders(group));
            response.voters = Some(group.voters.iter().map(cluster_to_json::voter).collect());
            response.recover = group.recovers;
            let is_admitted =
                matches!(bootstrap.decision, Decision::Join(_)) && !group.members.is_empty();
            response.voting = is_admitted.then_some(group.me.voter);
            response.members =
                is_admitted.then(|| group.members.iter().map(cluster_to_json::voter).collect());
        }
        Decision::Conflict(Conflict { clusters, .. }) => response.clusters = Some(clusters.clone()),
    }
    response
}

/// Summarises the bootstrap state for `GET /v1/info` and the metrics.
pub(crate) fn summary(bootstrap: &Status) -> api::BootstrapOverview {
    let cluster = bootstrap.cluster.as_ref();
    api::BootstrapOverview {
        decision: match &bootstrap.decision {
            Decision::Wait { .. } => schema::DecisionName::Wait,
            Decision::Bootstrap(_) => schema::DecisionName::Bootstrap,
            Decision::Resume(_) => schema::DecisionName::Resume,
            Decision::Join(_) => schema::DecisionName::Join,
            Decision::Conflict(_) => schema::DecisionName::Conflict,
        },
        cluster_id: cluster.map(|cluster: &Cluster| cluster.id),
        established: cluster.is_some_and(|cluster| cluster.established),
        config_index: cluster.map_or(0, |cluster| cluster.config_index),
    }
}

/// Returns the distinct codes of the reasons and warnings that come with the current bootstrap decision. If the agent
/// cannot read, trust or write its persistent state, the code of that error is included.
pub(crate) fn reason_codes(bootstrap: &Status) -> BTreeSet<&'static str> {
    let mut codes: BTreeSet<_> = match &bootstrap.decision {
        Decision::Wait { reasons } => reasons.iter().map(|reason| reason.code()).collect(),
        Decision::Conflict(conflict) => conflict.reasons.iter().map(Reason::code).collect(),
        Decision::Bootstrap(_) | Decision::Resume(_) | Decision::Join(_) => {
            bootstrap.remarks.iter().map(Reason::code).collect()
        }
    };
    codes.extend(bootstrap.fault.as_ref().map(Reason::code));
    codes
}

/// Converts the driver's last observation of the local server to its API form.
pub(crate) fn to_api_driver(seen: &PolledServerStatus) -> schema::Driver {
    let leader = |leader: &Leader| schema::Leader {
        member: leader.member.clone(),
        id: leader.id,
        name: leader.name.clone(),
    };
    schema::Driver {
        server: seen.server.clone(),
        user: seen.user.clone(),
        answers: seen.answers,
        version: seen.version.clone(),
        group: seen.group.clone(),
        leader: seen.leader.as_ref().map(leader),
        voters: seen.voters,
        applied_index: seen.applied,
        troubles: seen.troubles.clone(),
    }
}

/// Returns the `reasons` field of `GET /v1/bootstrap`. For a `wait` or `conflict` decision, these explain the decision;
/// for the others, they are warnings. An error in the agent's persistent state is always included, because it needs
/// action even if the server may start.
fn reasons(bootstrap: &Status, snapshot: &Snapshot) -> Vec<schema::ReasonWithCause> {
    let reason = |why: &Reason| schema::ReasonWithCause {
        reason: schema::Reason {
            code: why.code().to_owned(),
            message: snapshot.explain(why),
        },
        cause: WaitCause::of(why).map(|cause| cause.code.to_owned()),
    };
    let mut reasons: Vec<_> = match &bootstrap.decision {
        Decision::Wait { reasons } => reasons.iter().map(reason).collect(),
        Decision::Conflict(conflict) => conflict.reasons.iter().map(reason).collect(),
        Decision::Bootstrap(_) | Decision::Resume(_) | Decision::Join(_) => {
            bootstrap.remarks.iter().map(reason).collect()
        }
    };
    if let Some(fault) = &bootstrap.fault
        && reasons
            .iter()
            .all(|listed| listed.reason.code != fault.code())
    {
        reasons.push(reason(fault));
    }
    reasons
}
