//! Handles `GET /v1/keys` and `POST /v1/keys/{install,use,remove}`, which list and change the gossip encryption keys of
//! all members. Responses identify keys by id only.

use std::{collections::BTreeSet, time::Duration};

use axum::{
    body::Body,
    extract::State,
    http::{HeaderMap, StatusCode},
    response::Response,
};
use chronik_core::{
    node::NodeId,
    wire::{Key, KeyChange, KeyId, KeyState, MemberKeys},
};
use chronik_os::private_file;
use tokio::time::{sleep, timeout};
use zeroize::Zeroizing;

use crate::{
    api::keys::{InstallRequest, KeyIdRequest, KeysResponse, MemberKeyring},
    http::{
        request::body::read_json,
        response::{
            json::{json, ok_response},
            problem::Problem,
        },
        state::Api,
    },
    snapshot::Snapshot,
    storage::key_file,
};

const INSTALL_BODY_HINT: &str =
    r#"send {"key":"…"} with a key as `chronik-agent keygen` prints it"#;
const KEY_ID_BODY_HINT: &str =
    r#"send {"id":"1a2b3c4d"} with an id as `chronik-agent keys list` shows it"#;
/// The time allowed for members to write a keyring change to their key files.
const KEY_CHANGE_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval at which members are polled while a keyring change is pending.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) async fn list(State(api): State<Api>) -> Result<Response, Problem> {
    let members = query_keyrings(&api, None).await?;
    Ok(ok_response(json(&build_response(&api, members, None))))
}

pub(crate) async fn install(
    State(api): State<Api>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let request: InstallRequest = read_json(&headers, body, INSTALL_BODY_HINT).await?;
    let text = Zeroizing::new(request.key);
    let key = Key::parse(text.trim()).ok_or_else(|| {
        Problem::bad_request(format!(
            "`key` is not a valid gossip key: {INSTALL_BODY_HINT}"
        ))
    })?;
    apply_key_change(&api, KeyChange::Install(key)).await
}

pub(crate) async fn use_key(
    State(api): State<Api>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    apply_key_change(&api, KeyChange::Use(read_id(&headers, body).await?)).await
}

pub(crate) async fn remove(
    State(api): State<Api>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    apply_key_change(&api, KeyChange::Remove(read_id(&headers, body).await?)).await
}

async fn read_id(headers: &HeaderMap, body: Body) -> Result<KeyId, Problem> {
    let request: KeyIdRequest = read_json(headers, body, KEY_ID_BODY_HINT).await?;
    request
        .id
        .parse()
        .map_err(|error| Problem::bad_request(format!("`id`: {error}")))
}

/// Sends a keyring change to every member, then polls until each responsive member has applied or rejected it, or the
/// timeout expires.
async fn apply_key_change(api: &Api, change: KeyChange) -> Result<Response, Problem> {
    let config = api.shared.configuration.now().config.clone();
    let key_path = config.encrypt_key_file.as_deref();
    // Keys that come from an environment variable have no file to which a change could be written.
    if let Some(name) = key_path.and_then(private_file::variable) {
        let message = format!("--encrypt-key-file env:{name}: {}", key_file::IN_VARIABLE);
        return Err(Problem::new(StatusCode::CONFLICT, message));
    }

    let mut members = query_keyrings(api, Some(change.clone())).await?;
    let mut unreached = unreached_among(&members);
    let poll_until_settled = async {
        loop {
            sleep(POLL_INTERVAL).await;
            members = query_keyrings(api, None).await?;
            let pending = members.iter().filter(|it| is_pending(it, &change));
            let pending = BTreeSet::from_iter(pending.map(|member| member.id));
            if pending.is_empty() {
                return Ok::<_, Problem>(());
            }
            // A member that has just restarted may have missed the change. Repeating it is harmless.
            if !pending.is_disjoint(&unreached) {
                unreached = unreached_among(&query_keyrings(api, Some(change.clone())).await?);
            }
        }
    };

    // A timeout is not an error: the response names the members that have not finished.
    if let Ok(Err(problem)) = timeout(KEY_CHANGE_TIMEOUT, poll_until_settled).await {
        return Err(problem);
    }

    let response = build_response(api, members, Some(&change));
    Ok(ok_response(json(&response)))
}

fn unreached_among(members: &[MemberKeys]) -> BTreeSet<NodeId> {
    let unreached = members.iter().filter(|member| member.state.is_err());
    unreached.map(|member| member.id).collect()
}

/// Returns true if the member responds, but has neither applied the change nor reported a problem.
fn is_pending(member: &MemberKeys, change: &KeyChange) -> bool {
    match &member.state {
        Ok(state) => state.trouble.is_none() && !change.is_done(&state.keys),
        Err(_) => false,
    }
}

async fn query_keyrings(api: &Api, change: Option<KeyChange>) -> Result<Vec<MemberKeys>, Problem> {
    let members = api.handle.keys(change).await?;
    members.ok_or_else(|| {
        Problem::new(
            StatusCode::CONFLICT,
            "gossip is not encrypted: give every agent --encrypt-key-file first, even one that is down",
        )
    })
}

fn build_response(api: &Api, members: Vec<MemberKeys>, change: Option<&KeyChange>) -> KeysResponse {
    let snapshot = api.handle.snapshot();
    let members: Vec<_> = members
        .into_iter()
        .map(|member| to_member_keyring(&snapshot, member, change))
        .collect();
    let done = members.iter().all(|member| member.error.is_none());
    KeysResponse { done, members }
}

/// Converts a member's reply to its API form. A member that has not applied `change` gets a timeout error, unless it
/// has another error already.
fn to_member_keyring(
    snapshot: &Snapshot,
    member: MemberKeys,
    change: Option<&KeyChange>,
) -> MemberKeyring {
    let MemberKeys { id, addr, state } = member;
    let name = snapshot
        .membership
        .members
        .get(&id)
        .map(|member| member.name.clone());

    let (keys, mut error) = match state {
        Ok(KeyState { keys, trouble }) => (keys, trouble),
        Err(error) => (Vec::new(), Some(error)),
    };
    if error.is_none() && change.is_some_and(|change| !change.is_done(&keys)) {
        error = Some(format!(
            "the key change did not finish within {} s: check with `chronik-agent keys list`",
            KEY_CHANGE_TIMEOUT.as_secs()
        ));
    }

    let keys: Vec<_> = keys.iter().map(ToString::to_string).collect();
    MemberKeyring {
        id,
        name,
        addr,
        sends: keys.first().cloned(),
        keys,
        error,
    }
}
