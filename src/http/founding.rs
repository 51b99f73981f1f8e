//! Handles the routes under `/v1/bootstrap`, and converts the bootstrap decision to its API form.

use std::{collections::BTreeSet, fmt::Display, str::FromStr, sync::Arc, time::Duration};

use axum::{body::Body, extract::State, http::HeaderMap, response::Response};
use bytes::Bytes;

use super::{
    body::read,
    group,
    json::{done, json},
    offers,
    person::Person,
    problem::Problem,
    rendered::Rendered,
    state::Api,
};
use crate::{
    api::{self, founding as shape, words::Words},
    bootstrap::{
        Cluster, Conflict, DataLoss, Decision, EstablishedReport, Gone, Reason, ResetRefused, Status,
        VoterRef, VoterReport,
    },
    handle::{NotDone, Verdict},
    node::check_endpoint,
    servers::{Leader, Seen},
    snapshot::Snapshot,
};

const ESTABLISHED_SHAPE: &str = r#"send {"cluster_id":"…","config_index":7,"voters":[{"id":"…"},{"ordinal":2},{"endpoint":{"raft":"10.0.0.9:5001"}}]}"#;
const OVERRIDE_SHAPE: &str = r#"send {"founders":["…"]} with the ids that `chronik-agent members` lists"#;
const RESET_SHAPE: &str = r#"send {"i_will_lose_data":false}"#;
const RESOLVE_SHAPE: &str = r#"send {"keep":"…"} with the id of the cluster to keep"#;
const VOUCH_SHAPE: &str =
    r#"send {"gone":"…"} with the id or the address of an agent that is permanently gone"#;

/// The time allowed for live founders to respond to an override, which takes a few messages and one disk write each.
const ACCEPTED_WITHIN: Duration = Duration::from_secs(3);

/// Records the local server's report that the cluster has formed, and returns the resulting decision.
pub(super) async fn established(
    State(api): State<Api>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let request: shape::EstablishedRequest = read(&headers, body, ESTABLISHED_SHAPE).await?;
    let voters = request.voters.into_iter().enumerate();
    let report = EstablishedReport {
        cluster_id: parse("cluster_id", &request.cluster_id)?,
        config_index: request.config_index,
        voters: voters.map(|(at, voter)| voter_report(at, voter)).collect::<Result<_, _>>()?,
        highest_number: None,
        adopt: request.adopt,
    };
    api.handle.establish(report).await?;
    Ok(decision_now(&api))
}

/// Withdraws the local server's report that the cluster has formed, and returns the resulting decision.
pub(super) async fn retract(State(api): State<Api>) -> Result<Response, Problem> {
    api.handle.retract().await?;
    Ok(decision_now(&api))
}

pub(super) async fn resolve(
    State(api): State<Api>,
    Person(by): Person,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let request: shape::ResolveRequest = read(&headers, body, RESOLVE_SHAPE).await?;
    api.handle.resolve(parse("keep", &request.keep)?, Verdict::Keep, by).await?;
    Ok(decision_now(&api))
}

pub(super) async fn vouch(
    State(api): State<Api>,
    Person(by): Person,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let request: shape::VouchRequest = read(&headers, body, VOUCH_SHAPE).await?;
    let addr = request.gone.parse().map(Gone::Addr).ok();
    let gone = addr.map_or_else(|| parse("gone", &request.gone).map(Gone::Id), Ok)?;
    api.handle.vouch(gone, by).await?;
    Ok(decision_now(&api))
}

pub(super) async fn override_founders(
    State(api): State<Api>,
    Person(by): Person,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let request: shape::OverrideRequest = read(&headers, body, OVERRIDE_SHAPE).await?;
    if request.founders.is_empty() {
        return Err(Problem::bad_request(format!("`founders` is empty: {OVERRIDE_SHAPE}")));
    }
    let founders: BTreeSet<_> =
        request.founders.iter().map(|id| parse("founders", id)).collect::<Result<_, _>>()?;
    let consent = if request.i_will_lose_data { DataLoss::Allowed } else { DataLoss::Refused };
    let cluster_id = api.handle.override_founders(founders, consent, by).await?;
    let said = |snapshot: &Snapshot| {
        snapshot.founding.offers.iter().find(|offer| offer.founding.id() == cluster_id).cloned()
    };
    let is_answered =
        |snapshot: &Snapshot| said(snapshot).is_some_and(|offer| offer.missing.values().all(Option::is_some));
    let answered = tokio::time::timeout(ACCEPTED_WITHIN, api.handle.wait_for(is_answered)).await;
    let snapshot = answered.unwrap_or_else(|_| Ok(api.handle.snapshot()))?;
    let missing = said(&snapshot).map(|said| offers::shown(&said).missing).unwrap_or_default();
    Ok(done(json(&shape::OverrideAnswer { cluster_id, complete: missing.is_empty(), missing })))
}

pub(super) async fn reset(
    State(api): State<Api>,
    Person(by): Person,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let request: shape::ResetRequest = read(&headers, body, RESET_SHAPE).await?;
    let consent = if request.i_will_lose_data { DataLoss::Allowed } else { DataLoss::Refused };
    let response = |forgotten, new_id| {
        done(json(&shape::ResetResponse {
            forgotten: Some(forgotten),
            answer: shape::ResetAnswer { new_id },
        }))
    };
    if let Some(cluster_id) = &request.cluster_id {
        api.handle.resolve(parse("cluster_id", cluster_id)?, Verdict::Over, by).await?;
        return Ok(response(shape::Forgotten::Rival, None));
    }
    match api.handle.reset(consent, by).await {
        Ok(new_id) => Ok(response(shape::Forgotten::Everything, Some(new_id))),
        // Phrase the fix in terms of the JSON field rather than the CLI flag.
        Err(NotDone::Refused(ResetRefused(id))) => {
            let remedy = "forgetting it needs \"i_will_lose_data\":true";
            Err(Problem::conflict(&format!("cluster {id} is established: {remedy}")))
        }
        Err(not_done) => Err(not_done.into()),
    }
}

pub(super) fn wrong(field: &str, error: &impl Display) -> Problem {
    Problem::bad_request(format!("`{field}`: {error}"))
}

pub(super) fn parse<T: FromStr<Err: Display>>(field: &str, text: &str) -> Result<T, Problem> {
    text.parse().map_err(|error| wrong(field, &error))
}

/// Parses the voter at index `at` of the request, which must be identified in exactly one way. Combined with an id or
/// endpoint, `ordinal` gives the voter's number instead of identifying it.
fn voter_report(at: usize, mut voter: shape::VoterRequest) -> Result<VoterReport, Problem> {
    let is_named = voter.id.is_some() || voter.endpoint.is_some();
    let number = if is_named { voter.ordinal.take() } else { None };
    Ok(VoterReport { voter: voter_ref(at, voter)?, number })
}

fn voter_ref(at: usize, voter: shape::VoterRequest) -> Result<VoterRef, Problem> {
    let field = |name: &str| format!("voters[{at}].{name}");
    let many = || {
        Problem::bad_request(format!(
            "`voters[{at}]` must name one of `id`, `ordinal` and `endpoint`: {ESTABLISHED_SHAPE}"
        ))
    };
    match (voter.id, voter.ordinal, voter.endpoint) {
        (Some(id), None, None) => parse(&field("id"), &id).map(VoterRef::Id),
        (None, Some(ordinal), None) => Ok(VoterRef::Ordinal(ordinal)),
        (None, None, Some(endpoint)) => {
            let mut pairs = endpoint.into_iter();
            match (pairs.next(), pairs.next()) {
                (Some((name, address)), None) => {
                    check_endpoint(&address)
                        .map_err(|error| Problem::bad_request(format!("`{}`: {error}", field("endpoint"))))?;
                    Ok(VoterRef::Endpoint(parse(&field("endpoint"), &name)?, address))
                }
                _ => Err(Problem::bad_request(format!(
                    "`voters[{at}].endpoint` must have one name and its address: {ESTABLISHED_SHAPE}"
                ))),
            }
        }
        _ => Err(many()),
    }
}

/// Returns the JSON body of `GET /v1/bootstrap`, cached per snapshot.
pub(super) fn rendered(cache: &Rendered, snapshot: &Arc<Snapshot>) -> Bytes {
    cache.of(snapshot).bootstrap.get_or_init(|| json(&bootstrap(&snapshot.founding))).clone()
}

/// Returns a response with the current decision, for use after a change.
fn decision_now(api: &Api) -> Response {
    done(rendered(&api.shared.rendered, &api.handle.snapshot()))
}

pub(super) fn bootstrap(founding: &Status) -> shape::Bootstrap {
    let facts = summary(founding);
    let mut answer = shape::Bootstrap {
        index: founding.index,
        decision: facts.decision,
        cluster_id: facts.cluster_id,
        established: facts.established,
        config_index: facts.config_index,
        me: None,
        founders: None,
        voters: None,
        recover: false,
        members: None,
        voting: None,
        certificate: founding.certificate.as_deref().cloned(),
        clusters: None,
        words: Words {
            overrides: founding.offers.iter().map(offers::shown).collect(),
            vouched: offers::vouched(&founding.words),
            resolved: offers::resolved(&founding.words),
        },
        reasons: reasons(founding),
    };
    match &founding.decision {
        Decision::Wait { .. } => {}
        Decision::Bootstrap(group) | Decision::Resume(group) | Decision::Join(group) => {
            answer.me = Some(group::me(group));
            answer.founders = Some(group::founders(group));
            answer.voters = Some(group.voters.iter().map(group::voter).collect());
            answer.recover = group.recovers;
            let is_admitted = matches!(founding.decision, Decision::Join(_)) && !group.members.is_empty();
            answer.voting = is_admitted.then_some(group.me.voter);
            answer.members = is_admitted.then(|| group.members.iter().map(group::voter).collect());
        }
        Decision::Conflict(Conflict { clusters, .. }) => answer.clusters = Some(clusters.clone()),
    }
    answer
}

/// Summarises the bootstrap state for `GET /v1/info` and the metrics.
pub(super) fn summary(founding: &Status) -> api::Founding {
    let cluster = founding.cluster.as_ref();
    api::Founding {
        decision: match &founding.decision {
            Decision::Wait { .. } => shape::DecisionName::Wait,
            Decision::Bootstrap(_) => shape::DecisionName::Bootstrap,
            Decision::Resume(_) => shape::DecisionName::Resume,
            Decision::Join(_) => shape::DecisionName::Join,
            Decision::Conflict(_) => shape::DecisionName::Conflict,
        },
        cluster_id: cluster.map(|cluster: &Cluster| cluster.id),
        established: cluster.is_some_and(|cluster| cluster.established),
        config_index: cluster.map_or(0, |cluster| cluster.config_index),
    }
}

/// Returns the distinct reason codes of the current decision, including any fault.
pub(super) fn codes(founding: &Status) -> BTreeSet<&'static str> {
    let mut codes: BTreeSet<_> = match &founding.decision {
        Decision::Wait { reasons } => reasons.iter().map(|reason| reason.code()).collect(),
        Decision::Conflict(conflict) => conflict.reasons.iter().map(Reason::code).collect(),
        Decision::Bootstrap(_) | Decision::Resume(_) | Decision::Join(_) => {
            founding.remarks.iter().map(Reason::code).collect()
        }
    };
    codes.extend(founding.fault.as_ref().map(Reason::code));
    codes
}

/// Converts the driver's last observation of the local server to its API form.
pub(super) fn driver(seen: &Seen) -> shape::Driver {
    let leader = |leader: &Leader| shape::Leader {
        member: leader.member.clone(),
        id: leader.id,
        name: leader.name.clone(),
    };
    shape::Driver {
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

/// Returns the reasons for the decision, or the warnings that accompany it. A fault is included with any decision,
/// because it needs action even if the server may start.
fn reasons(founding: &Status) -> Vec<shape::Reason> {
    let reason = |why: &Reason| shape::Reason { code: why.code().to_owned(), message: why.to_string() };
    let mut reasons: Vec<_> = match &founding.decision {
        Decision::Wait { reasons } => reasons.iter().map(reason).collect(),
        Decision::Conflict(conflict) => conflict.reasons.iter().map(reason).collect(),
        Decision::Bootstrap(_) | Decision::Resume(_) | Decision::Join(_) => {
            founding.remarks.iter().map(reason).collect()
        }
    };
    if let Some(fault) = &founding.fault
        && reasons.iter().all(|reason| reason.code != fault.code())
    {
        reasons.push(reason(fault));
    }
    reasons
}
