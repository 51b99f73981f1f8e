//! Handles `GET /v1/rtt`, which returns the measured or estimated round-trip time between two members.

use axum::{
    extract::State,
    http::{HeaderMap, StatusCode, Uri},
    response::Response,
};
use chronik_core::membership::{Member, former_id};
use chronik_providers::nearest;

use crate::{
    api::{
        self,
        rtt::{Rtt, RttBasis, RttEnd},
    },
    http::{
        request::query::Query,
        response::{IndexedResponse, cache::CacheKey, json::json, problem::Problem},
        state::Api,
    },
    snapshot::Snapshot,
};

pub(crate) async fn get(
    State(api): State<Api>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let query = Query::parse(&uri, &["from", "to"])?;
    let index = |snapshot: &Snapshot| snapshot.membership.index;
    let snapshot = api.snapshot(&query, index).await?;
    let from = query.one("from")?;
    let to = query.one("to")?;

    let key = CacheKey::new("/v1/rtt")
        .with_query(&query)
        .with_snapshot(&snapshot);
    let render = || Ok(json(&rtt(&snapshot, from, to)?));
    let body = api.shared.response_cache.try_get(key, render)?;
    // Derive the ETag from the body, because round-trip times change without increasing the index.
    Ok(IndexedResponse::with_content_etag(index(&snapshot), body).to_response(&headers))
}

/// Returns the round-trip time between two members; `from` defaults to this agent. A measurement is preferred to the
/// estimate from network coordinates. With neither, the request succeeds and `rtt_s` is `None`.
fn rtt(snapshot: &Snapshot, from: Option<&str>, to: Option<&str>) -> Result<Rtt, Problem> {
    let to = to.ok_or_else(|| {
        Problem::bad_request("`to` is missing: send /v1/rtt?to=NAME, or from= and to=")
    })?;
    let from = match from {
        Some(from) => find(snapshot, "from", from)?,
        None => snapshot.myself().ok_or_else(|| {
            Problem::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "this agent is not in its own member list yet: retry",
            )
        })?,
    };
    let to = find(snapshot, "to", to)?;
    if from.id == to.id {
        let detail = format!("`from` and `to` are both {}: name two members", from.id);
        return Err(Problem::bad_request(detail));
    }

    let end = |member: &Member| RttEnd {
        id: member.id,
        name: member.name.clone(),
    };
    let mut response = Rtt {
        from: end(from),
        to: end(to),
        rtt_s: None,
        basis: None,
        relative_error: None,
    };

    // This agent has measurements only of its own round trips.
    let myself = snapshot.about.id;
    let measured = if from.id == myself {
        to.rtt
    } else if to.id == myself {
        from.rtt
    } else {
        None
    };

    if let Some(rtt) = measured {
        response.rtt_s = Some(rtt.as_secs_f64());
        response.basis = Some(RttBasis::Measured);
    } else if let Some(one) = from.coordinate
        && let Some(other) = to.coordinate
    {
        response.rtt_s = Some(one.round_trip(&other).as_secs_f64());
        response.basis = Some(RttBasis::Estimated);
        response.relative_error = Some(api::share(one.error().max(other.error())));
    }
    Ok(response)
}

/// Finds the single member whose id or name is `text`. `key` names the query parameter in error messages.
fn find<'a>(snapshot: &'a Snapshot, key: &str, text: &str) -> Result<&'a Member, Problem> {
    let members = &snapshot.membership.members;
    // An id that a member had earlier also finds it.
    if let Ok(id) = text.parse()
        && let Some(member) = members.get(&former_id::resolve(&snapshot.membership, id))
    {
        return Ok(member);
    }

    let named: Vec<_> = members
        .values()
        .filter(|member| member.name.as_str() == text)
        .collect();
    if named.is_empty() {
        let names = members.values().map(|member| member.name.as_str());
        let remedy = match nearest(text, names) {
            Some(near) => format!("did you mean `{near}`?"),
            None => "/v1/members lists names and ids".to_owned(),
        };
        let detail = format!("`{key}={text}` does not match any member's name or id: {remedy}");
        return Err(Problem::new(StatusCode::NOT_FOUND, detail));
    }
    if let [member] = named[..] {
        return Ok(member);
    }

    // If several members share the name, choose the live one; the others are its predecessors.
    let live: Vec<_> = named
        .iter()
        .copied()
        .filter(|member| member.status.is_active())
        .collect();
    if let [member] = live[..] {
        return Ok(member);
    }

    let ids: Vec<_> = named.iter().map(|member| member.id.to_string()).collect();
    let detail = format!(
        "`{key}={text}` is the name of {} members: send one of their ids, {}",
        ids.len(),
        ids.join(", ")
    );
    Err(Problem::new(StatusCode::CONFLICT, detail))
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, time::Duration};

    use super::*;
    use crate::http::fixture;
    use chronik_core::membership::Coordinate;

    fn member_mut(snapshot: &mut Snapshot, number: u8) -> &mut Member {
        let members = &mut Arc::make_mut(&mut snapshot.membership).members;
        members.get_mut(&fixture::id(number)).unwrap()
    }

    fn id_and_name(number: u8) -> serde_json::Value {
        serde_json::json!({"id": fixture::id(number), "name": format!("node-{number}")})
    }

    #[test]
    fn prefers_measured_rtt_to_estimate() {
        // This agent is node-1. It has a measurement for node-2, and both have coordinates for an estimate.
        let mut snapshot = fixture::snapshot(7);
        let coordinate = Coordinate::new([0.0; 3], 0.002, 0.4).unwrap();
        member_mut(&mut snapshot, 1).coordinate = Some(coordinate);
        member_mut(&mut snapshot, 2).coordinate = Some(coordinate);
        member_mut(&mut snapshot, 2).rtt = Some(Duration::from_millis(1));
        let from_this_agent = None;

        let outward = rtt(&snapshot, from_this_agent, Some("node-2")).unwrap();
        let inward = rtt(&snapshot, Some("node-2"), Some("node-1")).unwrap();

        let expected = serde_json::json!({
            "from": id_and_name(1), "to": id_and_name(2),
            "rtt_s": 0.001, "basis": "measured", "relative_error": null,
        });
        assert_eq!(serde_json::to_value(outward).unwrap(), expected);
        assert_eq!(serde_json::to_value(inward).unwrap()["basis"], "measured");
    }

    #[test]
    fn rtt_between_two_peers_is_unknown_if_one_has_no_coordinate() {
        // This agent is node-1, so it cannot measure this round trip.
        let mut snapshot = fixture::snapshot(7);
        member_mut(&mut snapshot, 3).coordinate = None;
        let node_3_id = fixture::id(3).to_string();

        let response = rtt(&snapshot, Some("node-2"), Some(&node_3_id)).unwrap();

        let expected = serde_json::json!({
            "from": id_and_name(2), "to": id_and_name(3),
            "rtt_s": null, "basis": null, "relative_error": null,
        });
        assert_eq!(serde_json::to_value(response).unwrap(), expected);
    }

    #[test]
    fn rtt_between_two_peers_is_estimated_from_their_coordinates() {
        let mut snapshot = fixture::snapshot(7);
        for (peer, position_s, height_s, error) in [
            (2, [0.003, -0.004, 0.0], 0.001, 0.2),
            (3, [0.0; 3], 0.002, 0.4),
        ] {
            let coordinate = Coordinate::new(position_s, height_s, error).unwrap();
            member_mut(&mut snapshot, peer).coordinate = Some(coordinate);
        }

        let response = rtt(&snapshot, Some("node-2"), Some("node-3")).unwrap();

        // The positions are 5 ms apart, and the heights add 1 ms and 2 ms. The larger error is shown.
        let expected = serde_json::json!({
            "from": id_and_name(2), "to": id_and_name(3),
            "rtt_s": 0.008, "basis": "estimated", "relative_error": 0.4,
        });
        assert_eq!(serde_json::to_value(response).unwrap(), expected);
    }

    #[test]
    fn rejects_ambiguous_unknown_identical_or_missing_member() {
        // This agent is node-1. Both of its peers are made live members named node-2.
        let mut snapshot = fixture::snapshot(7);
        let members = &mut Arc::make_mut(&mut snapshot.membership).members;
        members.get_mut(&fixture::id(2)).unwrap().status =
            chronik_core::membership::MemberStatus::Alive;
        Arc::make_mut(&mut members.get_mut(&fixture::id(3)).unwrap().metadata).name =
            "node-2".parse().unwrap();

        // Without `from`, the round trip starts at this agent.
        let refused = |from, to| rtt(&snapshot, from, to).unwrap_err();

        let [two, three] = [2, 3].map(fixture::id);
        let conflict =
            format!("`to=node-2` is the name of 2 members: send one of their ids, {two}, {three}");
        assert_eq!(
            refused(None, Some("node-2")),
            Problem::new(StatusCode::CONFLICT, conflict)
        );

        let unknown = "`from=node1` does not match any member's name or id: did you mean `node-1`?";
        assert_eq!(
            refused(Some("node1"), Some("x")),
            Problem::new(StatusCode::NOT_FOUND, unknown)
        );

        let unknown =
            "`to=x` does not match any member's name or id: /v1/members lists names and ids";
        assert_eq!(
            refused(None, Some("x")),
            Problem::new(StatusCode::NOT_FOUND, unknown)
        );

        let same = format!(
            "`from` and `to` are both {}: name two members",
            fixture::id(1)
        );
        assert_eq!(refused(None, Some("node-1")), Problem::bad_request(same));

        let missing = "`to` is missing: send /v1/rtt?to=NAME, or from= and to=";
        assert_eq!(refused(None, None), Problem::bad_request(missing));
    }
}
