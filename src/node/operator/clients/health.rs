//! Handles `GET /v1/health`, which is `health --for` for load balancers.

use axum::{
    extract::State,
    http::{StatusCode, Uri, header::CONTENT_TYPE},
    response::{IntoResponse as _, Response},
};
use bytes::Bytes;
use chronik_os::clock::now;

use crate::{
    api::{
        bootstrap::Server,
        health::{HealthCheck, HealthEvidence},
    },
    handle::Handle,
    http::{
        endpoints::{bootstrap::to_api_bootstrap, local_server::to_api_server},
        request::query::Query,
        response::{cache::CacheKey, problem::Problem},
        state::Api,
    },
    operator::repair,
    snapshot::Snapshot,
};

/// Responds with HTTP 200 if the condition in `for` holds, and otherwise with 503 and the reasons. `for=vote` and
/// `for=ready` also fail while the server is being drained for its maintenance turn.
pub(crate) async fn get(State(api): State<Api>, uri: Uri) -> Result<Response, Problem> {
    let query = Query::parse(&uri, &["for"])?;
    let checks = query.choices::<HealthCheck>("for")?;
    let [check] = checks[..] else {
        return Err(Problem::bad_request(
            "the query needs one condition, such as `for=vote`",
        ));
    };

    let assessed = api.handle.assessed_status();
    let snapshot = &assessed.snapshot;
    let report = to_api_server(&api.shared.last_report, snapshot);
    // The turn of `drain` outlasts its timeout, and restarts of the server and the agent.
    let turn = api.handle.operator.turns.turn();
    let is_drained = turn.ask().is_some() && *api.handle.channels.is_draining.borrow();
    let is_draining = is_drained || turn.is_draining(now());

    // A heartbeat and a drain expire without a new assessment.
    let is_up = report.as_ref().and_then(|report| report.up);
    let key = CacheKey::new("/v1/health")
        .with_query(&query)
        .with_version(assessed.revision)
        .with_version(is_up == Some(true))
        .with_version(is_draining);
    let render = || evaluate(&api, check, snapshot, report, is_draining);
    let body = api.shared.response_cache.try_get(key, render)?;

    if !check.is_readiness()
        && let Err(reason) = api.handle.recheck_copies(snapshot).await
    {
        return Err(Problem::new(
            StatusCode::SERVICE_UNAVAILABLE,
            reason.to_string(),
        ));
    }
    Ok(([(CONTENT_TYPE, "text/plain; charset=utf-8")], body.bytes()).into_response())
}

fn evaluate(
    api: &Api,
    check: HealthCheck,
    snapshot: &Snapshot,
    report: Option<Server>,
    is_draining: bool,
) -> Result<Bytes, Problem> {
    let evidence = HealthEvidence {
        report,
        ..health_evidence(&api.handle, snapshot)
    };

    let failed = |detail: &str| Problem::new(StatusCode::SERVICE_UNAVAILABLE, detail);
    if evidence.voters.is_none() && api.shared.driver.is_some() {
        return Err(failed("the local server has not been polled yet"));
    }
    if check.is_for_any_voter() && is_draining {
        return Err(failed(
            "the local server is about to go out of service for its maintenance turn",
        ));
    }

    match evidence.check(check) {
        Ok(passed) => Ok(format!("{passed}\n").into()),
        Err(problems) => Err(failed(&problems.join("; "))),
    }
}

/// Returns the evidence for a health check, apart from the server's own report, which only the HTTP server has.
pub(crate) fn health_evidence(handle: &Handle, snapshot: &Snapshot) -> HealthEvidence {
    let known = to_api_bootstrap(&snapshot.founding, snapshot);
    let reason_codes = known.reasons.iter().map(|listed| listed.code.as_str());

    HealthEvidence {
        id: snapshot.about.id,
        is_surplus: HealthEvidence::is_surplus(known.decision, reason_codes),
        is_voter: known.has_vote(handle.roster().source),
        report: None,
        voters: repair::endpoint::build_voters_response(handle, snapshot).ok(),
        status: handle.status(),
    }
}
