//! Handles the routes under `/v1/bootstrap`, and converts the bootstrap decision to its API form.

pub(crate) mod cluster_to_json;
pub(crate) mod directives_to_json;

use std::{collections::BTreeSet, fmt::Display, str::FromStr, sync::Arc, time::Duration};

use axum::{body::Body, extract::State, http::HeaderMap, response::Response};
use bytes::Bytes;
use chronik_core::{
    bootstrap::{
        Cluster, ClusterId, Conflict, DataLoss, Decision, EstablishedReport, GoneTarget,
        OverrideProposal, Reason, ResetRefused, Status, VoterRef, VoterReport, WaitCause,
    },
    membership::ReservedTag,
    mode::ServerSigns,
    node::check_endpoint,
    seats,
};
use chronik_servers::PolledServerStatus;

use crate::{
    api::{self, bootstrap as schema, directives::OperatorDirectives},
    config::parse_value::gossip_addr,
    handle::{ClusterResolution, HandleError},
    http::{
        request::{body::read_json, operator_name::OperatorFromHeader},
        response::{
            cache::{ApiResponseCache, CacheKey},
            json::{json, ok_response},
            problem::Problem,
        },
        state::Api,
    },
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

    // With `adopt`, an operator vouches for the report, so it can put another cluster in place of the known one.
    check_replaceable(&api.handle.snapshot(), &report)?;
    api.handle.establish(report).await?;
    Ok(current_decision_response(&api))
}

/// Refuses to adopt another cluster in place of the known one while a voter on another host is running. A voter that
/// has already adopted that cluster does not count: without a gossip key, the hosts adopt it one after another.
fn check_replaceable(snapshot: &Snapshot, report: &EstablishedReport) -> Result<(), Problem> {
    let Some(known) = &snapshot.founding.cluster else {
        return Ok(());
    };
    let replaces_known = report.adopt && known.id != report.cluster_id;
    if !replaces_known {
        return Ok(());
    }

    for member in snapshot.membership.active() {
        let is_other_voter = member.id != snapshot.about.id && known.has_voter(member.id);
        // The voter's server is up, and its agent does not belong to the cluster that is being adopted.
        if is_other_voter && member.bootstrap.runs_server_outside(report.cluster_id) {
            return Err(Problem::conflict(&format!(
                "the server of {} still runs in cluster {}: stop it before adopting cluster {}",
                member.name, known.id, report.cluster_id
            )));
        }
    }
    Ok(())
}

/// Withdraws the cluster id and voter list that this agent published, and returns the resulting bootstrap decision.
pub(crate) async fn retract(State(api): State<Api>) -> Result<Response, Problem> {
    api.handle.retract().await?;
    Ok(current_decision_response(&api))
}

/// Records which cluster to keep after a split brain.
pub(crate) async fn resolve(
    State(api): State<Api>,
    OperatorFromHeader(by): OperatorFromHeader,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let request: schema::ResolveRequest = read_json(&headers, body, RESOLVE_BODY_HINT).await?;
    let keep = parse_field("keep", &request.keep)?;

    api.handle
        .resolve(keep, ClusterResolution::Keep, by)
        .await?;
    Ok(current_decision_response(&api))
}

/// Records that an agent, named by its address or its id, is permanently gone.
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
        .or_else(|| gossip_addr(&request.gone, api.handle.snapshot().about.bound.port()));
    let gone = match addr {
        Some(addr) => GoneTarget::Addr(addr),
        None => GoneTarget::Id(request.gone.parse().map_err(|error| {
            invalid_field(
                "gone",
                &format!("{error}; or give the IP address of a seed"),
            )
        })?),
    };

    api.handle.vouch(gone, by).await?;
    Ok(current_decision_response(&api))
}

/// Forces a bootstrap with the given founders, and reports those that have not accepted it.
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

    let consent = data_loss_consent(request.i_will_lose_data);
    let cluster_id = api.handle.override_founders(founders, consent, by).await?;

    // A founder stays in `missing` until it accepts; the value is its refusal, once it has replied.
    let all_have_replied = |snapshot: &Snapshot| {
        find_proposal(snapshot, cluster_id)
            .is_some_and(|proposal| proposal.missing.values().all(Option::is_some))
    };
    let replies = api.handle.wait_for(all_have_replied);
    // A timeout is not an error: the override stands, and the response names the founders that have yet to accept.
    let snapshot = match tokio::time::timeout(OVERRIDE_ACCEPT_TIMEOUT, replies).await {
        Ok(snapshot) => snapshot?,
        Err(_timed_out) => api.handle.snapshot(),
    };

    // An override stays listed once it is complete or replaced, so it is absent only if this agent's state was
    // discarded meanwhile. No founder is then reported as missing.
    let missing = match find_proposal(&snapshot, cluster_id) {
        Some(proposal) => directives_to_json::to_api_override(proposal).missing,
        None => Vec::new(),
    };
    Ok(ok_response(json(&schema::OverrideResponse {
        cluster_id,
        complete: missing.is_empty(),
        missing,
    })))
}

/// Returns the override that would create the cluster `cluster_id`.
fn find_proposal(snapshot: &Snapshot, cluster_id: ClusterId) -> Option<&OverrideProposal> {
    let mut proposals = snapshot.founding.offers.iter();
    proposals.find(|proposal| proposal.initial_config.id() == cluster_id)
}

pub(super) fn data_loss_consent(i_will_lose_data: bool) -> DataLoss {
    if i_will_lose_data {
        DataLoss::Allowed
    } else {
        DataLoss::Refused
    }
}

/// Abandons the cluster that the request names. If it names none, resets this agent, which gets a new node id.
pub(crate) async fn reset(
    State(api): State<Api>,
    OperatorFromHeader(by): OperatorFromHeader,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let request: schema::ResetRequest = read_json(&headers, body, RESET_BODY_HINT).await?;
    let response = |forgotten, new_id| {
        ok_response(json(&schema::ResetResponse {
            forgotten: Some(forgotten),
            new_id,
        }))
    };

    if let Some(cluster_id) = &request.cluster_id {
        let abandoned = parse_field("cluster_id", cluster_id)?;
        api.handle
            .resolve(abandoned, ClusterResolution::Over, by)
            .await?;
        return Ok(response(schema::ResetScope::Rival, None));
    }

    let consent = data_loss_consent(request.i_will_lose_data);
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

/// Parses the one field that identifies the voter at index `at` of the request.
fn voter_ref(at: usize, voter: schema::VoterRequest) -> Result<VoterRef, Problem> {
    let field = |name: &str| format!("voters[{at}].{name}");

    match (voter.id, voter.ordinal, voter.endpoint) {
        (Some(id), None, None) => parse_field(&field("id"), &id).map(VoterRef::Id),
        (None, Some(ordinal), None) => Ok(VoterRef::Ordinal(ordinal)),
        (None, None, Some(endpoint)) => {
            let has_one_entry = endpoint.len() == 1;
            match endpoint.into_iter().next() {
                Some((name, address)) if has_one_entry => {
                    let field = field("endpoint");
                    check_endpoint(&address).map_err(|error| invalid_field(&field, &error))?;
                    Ok(VoterRef::Endpoint(parse_field(&field, &name)?, address))
                }
                _ => Err(Problem::bad_request(format!(
                    "`voters[{at}].endpoint` must have one name and its address: \
                     {ESTABLISHED_BODY_HINT}"
                ))),
            }
        }
        _ => Err(Problem::bad_request(format!(
            "`voters[{at}]` must name one of `id`, `ordinal` and `endpoint`: \
             {ESTABLISHED_BODY_HINT}"
        ))),
    }
}

/// Returns the JSON body of `GET /v1/bootstrap`, cached until the agent next publishes its state.
pub(crate) fn cached_body(cache: &ApiResponseCache, snapshot: &Arc<Snapshot>) -> Bytes {
    let key = CacheKey::new("/v1/bootstrap").with_snapshot(snapshot);
    let render = || json(&to_api_bootstrap(&snapshot.founding, snapshot));
    cache.get(key, render).bytes()
}

/// Returns a response with the current decision, for use after a change.
fn current_decision_response(api: &Api) -> Response {
    ok_response(cached_body(
        &api.shared.response_cache,
        &api.handle.snapshot(),
    ))
}

/// Returns true if this agent takes part in keeping the list of voters.
fn keeps_voters(snapshot: &Snapshot) -> bool {
    snapshot.myself().is_some_and(|me| {
        seats::replaces_voters(me) || ReservedTag::Succession.of(&me.tags).is_some()
    })
}

/// Converts the bootstrap state to its API form. The local role, founders and voters are set only if the server may
/// start, and `clusters` only in a conflict. `snapshot` is used to word the reasons.
pub(crate) fn to_api_bootstrap(
    bootstrap: &Status,
    snapshot: &Snapshot,
) -> schema::BootstrapResponse {
    let overview = summary(bootstrap);
    let signs = ServerSigns {
        bootstrap,
        ..snapshot.server_signs()
    };
    let mut response = schema::BootstrapResponse {
        index: bootstrap.index,
        decision: overview.decision,
        cluster_id: overview.cluster_id,
        established: overview.established,
        serverless: signs.is_serverless(keeps_voters(snapshot)),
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
            vouched: directives_to_json::gone_agent_directives(&bootstrap.directives),
            resolved: directives_to_json::resolve_directives(&bootstrap.directives),
        },
        reasons: reasons(bootstrap, snapshot),
        // `complete_decision` fills in these two when a server with `--server api` reports its data.
        endpoints: None,
        move_data_aside: false,
    };

    match &bootstrap.decision {
        // A host has its vote while its server waits for its seat.
        Decision::Wait { .. } if response.has_cause(WaitCause::SEAT) => {
            let role = |cluster: &Cluster| cluster.role_of(snapshot.about.id);
            response.me = bootstrap
                .cluster
                .as_ref()
                .map(role)
                .map(cluster_to_json::local_role);
        }
        Decision::Wait { .. } => {}
        Decision::Bootstrap(group) | Decision::Resume(group) | Decision::Join(group) => {
            let to_api = |list| cluster_to_json::voters(list, group, &snapshot.membership);
            response.me = Some(cluster_to_json::local_role(group.me));
            response.founders = Some(cluster_to_json::founders(group));
            response.voters = Some(to_api(&group.voters));
            response.recover = group.recovers;

            // `members` is filled in only from when the leader's agent confirms a joining server's membership until
            // that server is a voter with data.
            let is_admitted =
                matches!(bootstrap.decision, Decision::Join(_)) && !group.members.is_empty();
            if is_admitted {
                response.voting = Some(group.me.voter);
                response.members = Some(to_api(&group.members));
            }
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
        cluster_id: cluster.map(|cluster| cluster.id),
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

    if let Some(fault) = &bootstrap.fault {
        codes.insert(fault.code());
    }
    codes
}

/// Converts the driver's last observation of the local server to its API form.
pub(crate) fn to_api_driver(seen: &PolledServerStatus) -> schema::Driver {
    let leader = seen.leader.as_ref().map(|leader| schema::Leader {
        member: leader.member.clone(),
        id: leader.id,
        name: leader.name.clone(),
    });

    schema::Driver {
        server: seen.server.clone(),
        user: seen.user.clone(),
        answers: seen.answers,
        version: seen.version.clone(),
        group: seen.group.clone(),
        leader,
        voters: seen.voters,
        applied_index: seen.applied,
        troubles: seen.troubles.clone(),
    }
}

/// Returns the `reasons` field of `GET /v1/bootstrap`. For a `wait` or `conflict` decision, these explain the decision;
/// for the others, they are warnings. An error in the agent's persistent state is always included, because it needs
/// action even if the server may start.
fn reasons(bootstrap: &Status, snapshot: &Snapshot) -> Vec<schema::ReasonWithCause> {
    let to_api = |why: &Reason| schema::ReasonWithCause {
        code: why.code().to_owned(),
        message: snapshot.explain(why),
        cause: why.wait_cause().map(|cause| cause.code.to_owned()),
    };

    let mut reasons: Vec<_> = match &bootstrap.decision {
        Decision::Wait { reasons } => reasons.iter().map(to_api).collect(),
        Decision::Conflict(conflict) => conflict.reasons.iter().map(to_api).collect(),
        Decision::Bootstrap(_) | Decision::Resume(_) | Decision::Join(_) => {
            bootstrap.remarks.iter().map(to_api).collect()
        }
    };

    if let Some(fault) = &bootstrap.fault {
        let is_listed = reasons.iter().any(|listed| listed.code == fault.code());
        if !is_listed {
            reasons.push(to_api(fault));
        }
    }
    reasons
}
