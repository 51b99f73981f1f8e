//! Moves the leadership to the local member. etcd does not forward `MoveLeader`, so the request goes to the leader.

use std::time::Duration;

use chronik_providers::Host;

use crate::{
    client::url::Url,
    driver::{Fault, ServerPollResult, ServerRequestError},
    etcd::{
        client::messages::{
            Empty, EtcdMemberListResponse, LIST, MOVE_LEADER, Member, MoveLeaderRequest, hex,
        },
        status::{
            local_member::{LocalEtcdMember, READ_TIMEOUT},
            progress::{COMMIT_TIMEOUT, commit},
        },
    },
    health_check_results::WriteCheck,
};

/// Timeout for the request at one of the leader's URLs. A transfer takes about one heartbeat interval.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Asks the leader named in `poll` for the leadership. The leader refuses if it no longer leads. Fails as leaderless if
/// `poll` names no leader, or the member list lacks the leader or the local member.
pub(crate) async fn request(
    local: &LocalEtcdMember,
    poll: &ServerPollResult,
) -> Result<(), ServerRequestError> {
    let list: EtcdMemberListResponse = local.session.call(LIST, &Empty {}, READ_TIMEOUT).await?;
    let find = |id: &String| list.members.iter().find(|member| hex(member.id) == *id);
    let leaderless = || local.error("", Fault::Leaderless);
    let leader = poll.leader.as_ref().and_then(find).ok_or_else(leaderless)?;
    let me = find(&poll.identity.member).ok_or_else(leaderless)?;

    // The leader drops all writes while it waits for its successor to catch up. So the local member must first show
    // that it keeps up, by committing an entry that changes no key.
    if commit(local, poll, COMMIT_TIMEOUT).await != WriteCheck::Committed {
        let problem = "this member cannot lead, because it does not keep up with the log";
        return Err(local.error("", Fault::refused(problem)));
    }

    // The leader's URLs are tried in turn. If all fail, the first error is reported.
    let request = MoveLeaderRequest { target: me.id };
    let mut first_error = None;
    for url in api_urls(leader) {
        let result = local
            .session
            .call_at(url, MOVE_LEADER, &request, ATTEMPT_TIMEOUT)
            .await;
        match result {
            Ok(Empty {}) => return Ok(()),
            Err(error) => first_error = first_error.or(Some(error)),
        }
    }

    let Some(error) = first_error else {
        let problem = "the leader advertises no HTTP or HTTPS URL";
        return Err(local.error("", Fault::refused(problem)));
    };
    // The usual fix for this fault, another --server, applies only to the local member.
    if let Fault::Unreachable(cause) = &error.fault {
        let problem = format!("cannot reach the leader at {}: {cause}", error.place);
        return Err(local.error("", Fault::Refused(problem)));
    }
    Err(error)
}

/// Returns the URLs at which another member may serve the API: its client URLs, and then its peer URLs, which do so
/// before etcd 3.6. A loopback or wildcard host is replaced by the host of its peer URL.
pub(crate) fn api_urls(member: &Member) -> Vec<Url> {
    let parse = |urls: &[String]| {
        urls.iter()
            .filter_map(|url| url.parse().ok())
            .collect::<Vec<Url>>()
    };
    let mut urls = parse(&member.client_urls);
    let peers = parse(&member.peer_urls);

    for url in &mut urls {
        let is_local = match &url.host {
            Host::Ip(ip) => ip.is_loopback() || ip.is_unspecified(),
            Host::Name(name) => name.as_str() == "localhost",
        };
        if is_local && let Some(peer) = peers.first() {
            url.host = peer.host.clone();
        }
    }

    urls.extend(peers);
    urls.dedup();
    urls
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_client_urls_mean_the_members_own_host() {
        let member = r#"{"id":1,"peerURLs":["https://b:2380"],
            "clientURLs":["http://localhost:2379","http://[::1]:2379","unix://c:1","http://0.0.0.0:1","https://c:2"]}"#;
        let urls: Vec<_> = api_urls(&serde_json::from_str(member).unwrap())
            .iter()
            .map(Url::to_string)
            .collect();
        assert_eq!(
            urls,
            [
                "http://b:2379",
                "http://b:1",
                "https://c:2",
                "https://b:2380"
            ]
        );
    }
}
