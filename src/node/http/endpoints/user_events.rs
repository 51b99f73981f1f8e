//! Handles `POST /v1/events`, which sends a user event to all members.

use std::{cmp::Reverse, collections::BTreeSet, time::Duration};

use axum::{
    body::Body,
    extract::State,
    http::{HeaderMap, StatusCode},
    response::Response,
};
use chronik_core::{membership::MemberStatus, node::NodeId};
use chronik_os::clock::now;

use crate::{
    api::notices::{SendEventRequest, SentEvent},
    handle::{Handle, user_event_link::SendRefused},
    http::{
        request::body::read_json,
        response::{
            json::{json, ok_response},
            problem::Problem,
        },
        state::Api,
    },
    notice::user_event,
    snapshot::Snapshot,
};

const BODY_HINT: &str = r#"send {"name":"deploy","payload":"v2"}"#;
/// Time that an agent gets to join, so that a script can start one and send at once.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of members that are asked in turn whether they trust this host, and the pause between two such requests.
const WITNESSES: usize = 3;
const ASK_INTERVAL: Duration = Duration::from_millis(200);
const NOT_SPREAD: &str = "the event is stored, but no other member responds; they get it if contact returns within five \
     minutes, so keep this agent running, and do not send it again";

pub(crate) async fn send(
    State(api): State<Api>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let SendEventRequest { name, payload } = read_json(&headers, body, BODY_HINT).await?;
    user_event::check(&name, &payload).map_err(|error| Problem::bad_request(error.to_string()))?;

    // The survivor of a pair must still act. If it is only cut off, the others get the event when contact returns.
    let is_sole_survivor = || api.handle.view().is_sole_survivor;
    let contact = api
        .handle
        .wait_for(|_| api.handle.view().is_complete() || is_sole_survivor());
    if tokio::time::timeout(CONTACT_TIMEOUT, contact)
        .await
        .is_err()
    {
        return Err(refusal(&SendRefused::NoContact));
    }

    let sending = api.handle.channels.user_events.send(name, payload);
    let event = sending.await.map_err(|refused| refusal(&refused))?;

    if is_sole_survivor() || api.handle.snapshot().membership.have_all_others_failed() {
        let response = SentEvent {
            event,
            warning: Some(NOT_SPREAD.to_owned()),
        };
        return Ok(ok_response(json(&response)));
    }

    // Once a member has the event, this agent may stop.
    let handover = tokio::time::timeout(CONTACT_TIMEOUT, api.handle.hand_record_over());
    let (handover, is_ignored) = tokio::join!(handover, is_ignored(&api.handle));
    if is_ignored {
        // Otherwise it would run once this host is trusted, possibly after newer events.
        let withdrawal = api.handle.channels.user_events.withdraw(event.ltime);
        withdrawal
            .await
            .map_err(|stopped| refusal(&stopped.into()))?;

        let network = ipnet::IpNet::from(api.handle.snapshot().about.advertised.ip());
        let detail = format!(
            "the other agents ignore the event, because no provider of theirs lists this host: \
             start them with --trust-network {network}, or have a provider list it, and send the event again"
        );
        return Err(Problem::new(StatusCode::FORBIDDEN, detail));
    }
    if handover != Ok(Ok(())) {
        return Err(Problem::new(StatusCode::SERVICE_UNAVAILABLE, NOT_SPREAD));
    }
    Ok(ok_response(json(&SentEvent {
        event,
        warning: None,
    })))
}

/// Returns true if the members that answer do not trust this host, even after they have had time to ask their providers.
async fn is_ignored(handle: &Handle) -> bool {
    let deadline = now() + CONTACT_TIMEOUT;
    let mut is_ignored = false;
    for witness in witnesses(&handle.snapshot()).into_iter().cycle() {
        let reports = handle.survey_ways([witness].into()).await;
        if let Some(report) = reports.unwrap_or_default().get(&witness) {
            is_ignored = report.ignores_requester == Some(true);
            if !is_ignored {
                break;
            }
        }
        if now() >= deadline {
            break;
        }
        tokio::time::sleep(ASK_INTERVAL).await;
    }
    is_ignored
}

/// Returns the members to ask whether they trust this host. Other clients may have other settings, so seeds come first.
fn witnesses(snapshot: &Snapshot) -> Vec<NodeId> {
    if !snapshot.encryption.keys.is_empty() {
        return Vec::new();
    }

    let providers = snapshot.discovery.providers.iter();
    let seeds = BTreeSet::from_iter(providers.flat_map(|report| &report.addrs));
    let members = snapshot.membership.members.values();
    let mut others = Vec::from_iter(
        members.filter(|it| it.id != snapshot.about.id && it.status == MemberStatus::Alive),
    );
    if others.iter().any(|member| seeds.contains(&member.addr)) {
        others.retain(|member| seeds.contains(&member.addr));
    }
    others.sort_unstable_by_key(|member| Reverse(member.last_heard));
    others.iter().take(WITNESSES).map(|it| it.id).collect()
}

fn refusal(refused: &SendRefused) -> Problem {
    let status = match refused {
        SendRefused::Full(_) => StatusCode::TOO_MANY_REQUESTS,
        SendRefused::NoRoom | SendRefused::Quarantined => StatusCode::CONFLICT,
        SendRefused::Unwritten(_) | SendRefused::NoContact | SendRefused::Stopped(_) => {
            StatusCode::SERVICE_UNAVAILABLE
        }
    };
    Problem::new(status, format!("the event was not sent, because {refused}"))
}
