//! Reads the hashes of the members' key-value histories.
//!
//! etcd's own checks compare the same hashes, but the periodic ones raise an alarm that stops all writes, and the initial
//! one keeps a member from starting even if that member is right.

use std::{collections::BTreeMap, time::Duration};

use chronik_core::bootstrap::ServerId;
use chronik_rules::planner::{Hashes, MemberHash};

use crate::{
    client::{http::Client, tls::TlsFiles, url::Url},
    driver::{Fault, Identity, ServerRequestError},
    etcd::{
        client::{
            authenticated_client::{Session, is_refusal},
            messages::{
                Count, CountRequest, Empty, EtcdMemberListResponse, HASH, Hash, HashRequest, LIST,
                Member, RANGE, hex,
            },
            peer_client::cluster_of,
        },
        maintenance::takeover::api_urls,
        status::local_member::READ_TIMEOUT,
    },
    kind::Kind,
};

const PEER_HASH: &str = "/members/hashkv";
/// etcd shows no progress of a hash, so the timeout grows with the data. A disk reads a hundred times as fast.
const MIN_TIMEOUT: Duration = Duration::from_secs(30);
const MIN_BYTES_PER_SECOND: u64 = 1 << 20;

/// One pass over the members.
#[derive(Debug)]
pub(crate) struct EtcdHashes {
    session: Session,
    local: Identity,
    timeout: Duration,
}

impl EtcdHashes {
    pub(crate) fn new(url: Url, tls: TlsFiles, local: Identity, data_bytes: u64) -> Self {
        let timeout = MIN_TIMEOUT + Duration::from_secs(data_bytes / MIN_BYTES_PER_SECOND);
        Self {
            session: Session::new(Client::new(url, tls)),
            local,
            timeout,
        }
    }

    /// Hashes the local member, and then those `others` that respond. A member applies no write while it hashes, so
    /// they take turns.
    ///
    /// The local member is hashed at `revision`, or at its latest one if that is `None` or unavailable. The others are
    /// hashed at the same revision as the local member where possible.
    pub(crate) async fn read(
        &self,
        others: &[ServerId],
        revision: Option<u64>,
    ) -> Result<Hashes, ServerRequestError> {
        let list: EtcdMemberListResponse = self.session.call(LIST, &Empty {}, READ_TIMEOUT).await?;
        let me = list
            .members
            .iter()
            .find(|member| self.identity(member) == self.local)
            .ok_or_else(|| self.other_server())?;
        let own_id = self.server_id(me).ok_or_else(|| self.other_server())?;

        let own = self.hash_or_latest(me, revision).await?;
        let mut members = BTreeMap::from([(own_id, own)]);

        // If the local revision is that of the last compaction, the others are asked for their latest hash instead. For
        // that revision, 3.4 returns an error, and 3.5 may return a hash from before the compaction.
        let compared_revision = if own.revision == own.compacted {
            None
        } else {
            Some(own.revision)
        };
        for member in &list.members {
            let Some(id) = self.server_id(member).filter(|id| others.contains(id)) else {
                continue;
            };
            match self.hash_or_latest(member, compared_revision).await {
                Ok(hash) => {
                    members.insert(id, hash);
                }
                Err(error) => {
                    tracing::info!(member = member.name, %error, "cannot compare a member's data")
                }
            }
        }

        // The response's header has the latest revision. If that is the hashed one, no key has changed since.
        let keys: Count = self
            .session
            .call(RANGE, &CountRequest::all(own.revision), self.timeout)
            .await?;
        Ok(Hashes {
            revision: own.revision,
            is_quiet: keys.header.revision == own.revision,
            has_keys: keys.count > 0,
            members,
        })
    }

    async fn hash_or_latest(
        &self,
        member: &Member,
        revision: Option<u64>,
    ) -> Result<MemberHash, ServerRequestError> {
        match self.hash(member, revision).await {
            Err(error) if lacks_revision(&error) => self.hash(member, None).await,
            result => result,
        }
    }

    /// Returns the hash of `member` at `revision`, or at its latest revision if that is `None`.
    async fn hash(
        &self,
        member: &Member,
        revision: Option<u64>,
    ) -> Result<MemberHash, ServerRequestError> {
        let request = HashRequest {
            revision: revision.unwrap_or(0),
        };
        let response = self.request_hash(member, &request).await?;

        // etcd reports -1 before the first compaction.
        let compacted = response.compact_revision.try_into().unwrap_or(0);
        let latest = response.header.revision;
        Ok(MemberHash {
            value: response.hash,
            compacted,
            revision: revision.unwrap_or(latest),
            latest,
        })
    }

    /// Requests the hash of `member`. The local member is asked through its API. Any other is asked at its peer port,
    /// which needs no login and also serves a learner, and then at each of its API URLs, until a result is final. If
    /// none is, the peer port's error is returned. A hash, a timeout, and the reply that the member lacks the revision
    /// are final.
    async fn request_hash(
        &self,
        member: &Member,
        request: &HashRequest,
    ) -> Result<Hash, ServerRequestError> {
        let identity = self.identity(member);
        if identity == self.local {
            let hash = self.session.call(HASH, request, self.timeout).await?;
            return self.check_sender(hash, &identity);
        }

        let from_peer_port = self.ask_peer_port(member, request).await;
        if is_final(&from_peer_port) {
            return from_peer_port;
        }

        for url in api_urls(member) {
            let from_api = self
                .session
                .call_at(url, HASH, request, self.timeout)
                .await
                .and_then(|hash| self.check_sender(hash, &identity));
            if is_final(&from_api) {
                return from_api;
            }
        }
        from_peer_port
    }

    /// Returns `hash` if it comes from the `expected` member.
    fn check_sender(&self, hash: Hash, expected: &Identity) -> Result<Hash, ServerRequestError> {
        if hash.header.identity().as_ref() != Some(expected) {
            return Err(self.other_server());
        }
        Ok(hash)
    }

    /// Requests the hash at the first valid peer URL of `member`. Fails if the response is from another cluster.
    async fn ask_peer_port(
        &self,
        member: &Member,
        request: &HashRequest,
    ) -> Result<Hash, ServerRequestError> {
        let url = member
            .peer_urls
            .iter()
            .find_map(|url| url.parse().ok())
            .ok_or_else(|| self.other_server())?;
        let client = Client::new(url, self.session.client.tls().clone());
        let invalid =
            |error: serde_json::Error| client.fault(PEER_HASH, Fault::not_understood(error));

        let body = serde_json::to_vec(request).map_err(invalid)?;
        let reply = Box::pin(client.get_with_body(PEER_HASH, body.into(), self.timeout)).await?;
        if cluster_of(&reply).as_ref() != Some(&self.local.group) {
            return Err(self.other_server());
        }
        serde_json::from_slice(&reply.body).map_err(invalid)
    }

    fn identity(&self, member: &Member) -> Identity {
        Identity {
            group: self.local.group.clone(),
            member: hex(member.id),
        }
    }

    fn server_id(&self, member: &Member) -> Option<ServerId> {
        self.identity(member).server_id(Kind::Etcd)
    }

    fn other_server(&self) -> ServerRequestError {
        self.session.client.fault(
            HASH.grpc,
            Fault::not_understood("the member is not at its listed address"),
        )
    }
}

/// Returns true if the member's other URLs are not tried after this result: a hash, a missing revision or a timeout.
fn is_final(result: &Result<Hash, ServerRequestError>) -> bool {
    match result {
        Ok(_) => true,
        Err(error) => lacks_revision(error) || matches!(error.fault, Fault::Silent(_)),
    }
}

/// Returns true if the revision is compacted, or in the member's future.
fn lacks_revision(error: &ServerRequestError) -> bool {
    is_refusal(error, "required revision")
}
