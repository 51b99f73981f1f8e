//! Handles `GET /v1/health`, which is `health --for` for load balancers.

use axum::{
    extract::State,
    http::{StatusCode, Uri},
};
use chronik_os::clock::now;

use crate::{
    api::health::{HealthCheck, HealthEvidence},
    handle::Handle,
    http::{
        endpoints::{bootstrap::to_api_bootstrap, local_server::to_api_server},
        request::query::Query,
        response::problem::Problem,
        state::Api,
    },
    operator::repair,
    snapshot::Snapshot,
};

/// Responds with HTTP 200 if the condition in `for` holds, and otherwise with 503 and the reasons. `for=vote` also
/// fails while the server is being drained for its maintenance turn.
pub(crate) async fn get(State(api): State<Api>, uri: Uri) -> Result<String, Problem> {
    let checks = Query::parse(&uri, &["for"])?.choices::<HealthCheck>("for")?;
    let [check] = checks[..] else {
        return Err(Problem::bad_request(
            "the query needs one condition, such as `for=vote`",
        ));
    };

    let snapshot = api.handle.snapshot();
    let report = to_api_server(&api.shared.last_report, &snapshot);
    let evidence = HealthEvidence {
        report,
        ..health_evidence(&api.handle, &snapshot)
    };

    let failed = |detail: &str| Problem::new(StatusCode::SERVICE_UNAVAILABLE, detail);
    if evidence.voters.is_none() && api.shared.driver.is_some() {
        return Err(failed("the local server has not been polled yet"));
    }
    if check == HealthCheck::Vote && api.handle.operator.turns.turn().is_draining(now()) {
        return Err(failed(
            "the local server is about to go out of service for its maintenance turn",
        ));
    }

    match evidence.check(check) {
        Ok(passed) => Ok(format!("{passed}\n")),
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
        status: handle.status(&handle.snapshot()),
    }
}
