//! The state of the local member, from the sources that it can serve.
//!
//! | Member | Status | Member list |
//! |---|---|---|
//! | voter | `Status` | `MemberList` |
//! | learner | `Status` | peer port |
//! | needs a login, but is a learner or has no leader | `/metrics` | peer port |
//! | has had no leader since it started | peer port | peer port |
//!
//! A learner whose peer port rejects the agent lists only itself. The password never goes to another member.

use std::time::{Duration, Instant};

use chronik_core::bootstrap::ServerId;
use tokio::{
    net::{UdpSocket, lookup_host},
    sync::watch,
};

use super::{
    authenticated_client::{Session, is_refusal},
    messages::{Empty, EtcdMemberListResponse, Header, LIST, LOGIN, Method, STATUS, Status, hex},
    peer_client::EtcdPeerClient,
    status_from_metrics::Metrics,
};
use crate::{
    os::clock::now,
    servers::{
        client::url::Url,
        driver::{Fault, Identity, ServerMember, ServerPollResult, ServerRequestError},
    },
};

/// Timeout for one read request. Three of them fit into the timeout for a poll.
pub(super) const READ_TIMEOUT: Duration = Duration::from_millis(1_300);
/// The same for a member that has served clients. Its peer port is read at the same time, if at all.
const SERVING_TIMEOUT: Duration = Duration::from_millis(3_500);
/// Time after an answer for which silence means that the member is slow, and not that it has restarted and waits for a
/// leader. With one more poll, it is shorter than the time after which a silent server counts as down.
const SERVING_TIME: Duration = Duration::from_secs(11);
pub(super) const METRICS: &str = "/metrics";
const NO_LEADER: &str = "it has no leader: start a majority of the members, and look at its log";

/// The local etcd member.
#[derive(Debug)]
pub(super) struct LocalEtcdMember {
    pub(super) session: Session,
    pub(super) peers: EtcdPeerClient,
    /// The peer address that the agent advertises.
    pub(super) address: Option<String>,
    /// The size of the database file in the latest status.
    pub(super) database_bytes: watch::Sender<Option<u64>>,
    /// The sum of the revision and the term in the latest status, which changes whenever either does.
    pub(super) data_version: watch::Sender<u64>,
    /// True if the member had no leader at the latest poll. Some polls cannot name the leader that it has.
    pub(super) is_leaderless: watch::Sender<bool>,
    /// The time of the last poll that the client port served, if all later ones have timed out.
    pub(super) served_at: watch::Sender<Option<Instant>>,
}

impl LocalEtcdMember {
    /// Reads the state of the local etcd member through the v3 API, falling back to `/metrics` or the peer port if the
    /// API cannot serve the request. `known` lists the server ids that agents have reported, from which the cluster id
    /// is inferred if etcd does not give it.
    pub(super) async fn read_state(
        &self,
        known: &[ServerId],
    ) -> Result<ServerPollResult, ServerRequestError> {
        let silence = self.served_at.borrow().map(|at| now() - at);
        let may_have_restarted = silence.is_some_and(|it| it >= SERVING_TIME);
        let (result, from_peer_port) = tokio::join!(Box::pin(self.read_from_api()), async {
            let unserved = self.error(STATUS.grpc, Fault::Silent(SERVING_TIMEOUT));
            if may_have_restarted {
                Box::pin(self.read_from_peer_port(unserved)).await
            } else {
                Err(unserved)
            }
        });
        match &result {
            Err(ServerRequestError {
                fault: Fault::Silent(_),
                ..
            }) if silence.is_some() => {
                return from_peer_port;
            }
            // The peer port may have answered last.
            Ok(poll) => self
                .is_leaderless
                .send_modify(|it| *it = poll.leader.is_none()),
            Err(_) => {}
        }
        self.served_at.send_replace(result.is_ok().then(now));
        match result {
            Err(error)
                if error.path == LOGIN.grpc
                    && matches!(error.fault, Fault::Refused(_) | Fault::Leaderless) =>
            {
                self.read_from_metrics(error, known).await
            }
            // Until its first leader, etcd accepts client connections but does not serve them.
            Err(error)
                if error.path == STATUS.grpc
                    && matches!(error.fault, Fault::Silent(_) | Fault::Leaderless) =>
            {
                self.read_from_peer_port(error).await
            }
            result => result,
        }
    }

    fn read_timeout(&self) -> Duration {
        if self.served_at.borrow().is_some() {
            SERVING_TIMEOUT
        } else {
            READ_TIMEOUT
        }
    }

    /// Reads the local etcd member's state through the v3 API. The applied index is read before the member list, so the
    /// list is at least as recent as that index.
    pub(super) async fn read_from_api(&self) -> Result<ServerPollResult, ServerRequestError> {
        let status: Status = self
            .session
            .call(STATUS, &Empty {}, self.read_timeout())
            .await?;
        let identity = self.identity(STATUS, &status.header)?;
        self.data_version
            .send_replace(status.header.revision.wrapping_add(status.header.raft_term));
        self.database_bytes
            .send_replace(Some(status.database_bytes));
        let members = if status.is_learner {
            self.learner_members(&identity, self.peer_list().await)
                .await?
        } else {
            self.voter_members(&identity).await?
        };
        self.is_leaderless.send_replace(status.leader == 0);
        let explain = |error: String| {
            if error == "etcdserver: no leader" {
                NO_LEADER.to_owned()
            } else {
                error
            }
        };
        Ok(ServerPollResult {
            identity,
            version: Some(status.version),
            leader: (status.leader != 0).then(|| hex(status.leader)),
            index: Some(status.applied),
            list_version: None,
            members,
            troubles: status.errors.into_iter().map(explain).collect(),
        })
    }

    /// Reads the member's state from `/metrics` after a login failed with the error `login`.
    async fn read_from_metrics(
        &self,
        login: ServerRequestError,
        known: &[ServerId],
    ) -> Result<ServerPollResult, ServerRequestError> {
        let invalid = |problem: &str| self.error(METRICS, Fault::not_understood(problem));
        let is_learner = is_refusal(&login, "not supported for learner");
        let text = match self.session.client.get_prefix(METRICS, READ_TIMEOUT).await {
            Ok(text) => text,
            Err(_) if is_learner => {
                let problem = "this etcd member is a learner, which cannot process password logins, and /metrics is \
                               unavailable on this port; authenticate with a client certificate, or point --server \
                               at --listen-client-http-urls";
                return Err(self.error("", Fault::refused(problem)));
            }
            Err(_) => return Err(login),
        };
        let metrics = Metrics::parse(&String::from_utf8_lossy(&text))
            .ok_or_else(|| invalid("etcd's server metrics are missing"))?;
        if metrics.has_leader && !is_learner {
            return Err(login);
        }
        let listed = self.peer_list().await;
        let group = listed
            .as_ref()
            .ok()
            .map(|(cluster, _)| cluster.clone())
            .or_else(|| metrics.cluster(known));
        let identity = Identity {
            group: group.ok_or(login)?,
            member: metrics.member,
        };
        let members = if is_learner {
            self.learner_members(&identity, listed).await?
        } else {
            listed.map(|(_, members)| members).unwrap_or_default()
        };
        self.is_leaderless.send_replace(!metrics.has_leader);
        Ok(ServerPollResult {
            identity,
            version: Some(metrics.version),
            leader: None,
            index: Some(metrics.applied),
            list_version: None,
            members,
            troubles: if metrics.has_leader {
                Vec::new()
            } else {
                vec![NO_LEADER.to_owned()]
            },
        })
    }

    /// Reads the cluster id and member list from the local etcd member's peer port. This is the fallback for when the
    /// client port did not serve the request, as happens before the first leader is elected. `unserved` is the client
    /// port's error, which is returned if the peer port is down too.
    async fn read_from_peer_port(
        &self,
        unserved: ServerRequestError,
    ) -> Result<ServerPollResult, ServerRequestError> {
        let leaderless = || self.error("", Fault::Leaderless);
        let (group, members) = match self.peer_list().await {
            Ok(listed) => listed,
            Err(error) if error.fault.is_inconclusive() => return Err(leaderless()),
            Err(_) => return Err(unserved),
        };
        self.is_leaderless.send_replace(true);
        // A joining member is missing from its own list until it has replayed the entry that added it.
        let me = members.iter().find(|member| {
            self.address
                .iter()
                .any(|own| member.addresses.contains(own))
        });
        Ok(ServerPollResult {
            identity: Identity {
                group,
                member: me.ok_or_else(leaderless)?.member.clone(),
            },
            version: None,
            leader: None,
            index: None,
            list_version: None,
            members,
            troubles: vec![NO_LEADER.to_owned()],
        })
    }

    async fn voter_members(
        &self,
        identity: &Identity,
    ) -> Result<Vec<ServerMember>, ServerRequestError> {
        let list: EtcdMemberListResponse = self
            .session
            .call(LIST, &Empty {}, self.read_timeout())
            .await?;
        let other = self.identity(LIST, &list.header)?;
        if *identity != other {
            return Err(self.error(
                LIST.grpc,
                Fault::TwoServers(describe(identity), describe(&other)),
            ));
        }
        let members = self.peers.record(list.members);
        if members
            .iter()
            .all(|member| member.member != identity.member)
        {
            let problem = format!(
                "member {} is missing from its own member list",
                identity.member
            );
            return Err(self.error(LIST.grpc, Fault::NotUnderstood(problem)));
        }
        Ok(members)
    }

    /// Returns the member list when the local etcd member is a learner. `listed` is the result of querying its peer
    /// port. If that port rejected the agent, returns a list of only the learner itself. That is safe, because a list
    /// without voters is never reported to other agents.
    async fn learner_members(
        &self,
        identity: &Identity,
        listed: Result<(String, Vec<ServerMember>), ServerRequestError>,
    ) -> Result<Vec<ServerMember>, ServerRequestError> {
        match listed {
            Ok((cluster, members)) if cluster == identity.group => Ok(members),
            Ok((cluster, _)) => Err(self.error(
                "",
                Fault::TwoServers(describe(identity), format!("a member of cluster {cluster}")),
            )),
            Err(error) if error.fault.is_inconclusive() && self.is_on_advertised_host().await => {
                Ok(vec![ServerMember {
                    member: identity.member.clone(),
                    name: String::new(),
                    addresses: self.address.iter().cloned().collect(),
                    votes: false,
                    number: None,
                    has_run: Some(true),
                    is_up: Some(true),
                }])
            }
            Err(error) => Err(error),
        }
    }

    /// Returns true if the host in the `--server` URL is this machine, or is the host of the peer address that the
    /// agent advertises. Only then can that peer address be assumed to belong to the polled server.
    async fn is_on_advertised_host(&self) -> bool {
        let url = self.session.client.url();
        if self
            .address
            .iter()
            .flat_map(|address| Url::of_port(address))
            .any(|peer| peer.host == url.host)
        {
            return true;
        }
        for addr in lookup_host(url.authority()).await.into_iter().flatten() {
            // Only a local address can be bound.
            if UdpSocket::bind((addr.ip(), 0)).await.is_ok() {
                return true;
            }
        }
        false
    }

    async fn peer_list(&self) -> Result<(String, Vec<ServerMember>), ServerRequestError> {
        let missing = || {
            self.error(
                "",
                Fault::not_understood("the agent advertises no peer endpoint"),
            )
        };
        self.peers
            .local(self.address.as_deref().ok_or_else(missing)?, READ_TIMEOUT)
            .await
    }

    fn identity(&self, method: Method, header: &Header) -> Result<Identity, ServerRequestError> {
        let missing = || {
            self.error(
                method.grpc,
                Fault::not_understood("the response has no cluster or member id"),
            )
        };
        header.identity().ok_or_else(missing)
    }

    /// Builds the error for a failed request to the client port.
    pub(super) fn error(&self, path: &str, fault: Fault) -> ServerRequestError {
        self.session.client.fault(path, fault)
    }
}

fn describe(identity: &Identity) -> String {
    format!("{} of cluster {}", identity.member, identity.group)
}
