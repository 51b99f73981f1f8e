//! Handles `GET /v1/discovery`, which returns the latest result of each seed provider.

use axum::{
    extract::State,
    http::{HeaderMap, Uri},
    response::Response,
};

use crate::{
    api,
    http::{
        request::query::Query,
        response::{IndexedResponse, json::json, problem::Problem},
        state::Api,
    },
    snapshot::{ProviderReport, Snapshot},
};

/// Handles `GET /v1/discovery`: each provider's latest result. A long poll first waits for a change.
pub(crate) async fn get(
    State(api): State<Api>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let query = Query::parse(&uri, &[])?;
    let index = |snapshot: &Snapshot| snapshot.discovery.index;
    let snapshot = api.snapshot(&query, index).await?;

    let providers = snapshot.discovery.providers.iter();
    let body = json(&api::Discovery {
        index: index(&snapshot),
        providers: providers
            .map(|report| provider(&snapshot, report))
            .collect(),
    });
    Ok(IndexedResponse::new(&snapshot, index(&snapshot), body).to_response(&headers))
}

fn provider(snapshot: &Snapshot, report: &ProviderReport) -> api::Provider {
    let to_wall_time = |instant| api::Time::at(&snapshot.about, instant);

    api::Provider {
        provider: report.provider.to_owned(),
        spec: report.spec.clone(),
        addrs: report.addrs.clone(),
        instances: report
            .instances
            .iter()
            .map(|(addr, instance)| (*addr, instance.into()))
            .collect(),
        answered: report.answered.map(to_wall_time),
        took_s: report.took.map(api::seconds),
        warnings: report.warnings.clone(),
        error: report.error.clone(),
        failures: report.failures,
        polls: report.polls,
        next: report.next.map(to_wall_time),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::fixture;

    #[test]
    fn includes_instance_details_for_each_address() {
        // The sample's provider has found one cloud instance.
        let snapshot = fixture::snapshot(1);

        let shown =
            serde_json::to_value(provider(&snapshot, &snapshot.discovery.providers[0])).unwrap();

        let instance =
            serde_json::json!({"id": "i-0123", "state": "running", "zone": "eu-central-1a"});
        assert_eq!(
            shown["instances"],
            serde_json::json!({"10.0.0.2:7946": instance})
        );
    }
}
