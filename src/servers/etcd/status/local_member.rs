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
use chronik_os::clock::now;
use tokio::{
    net::{UdpSocket, lookup_host},
    sync::watch,
};

use crate::{
    client::url::Url,
    driver::{Fault, Identity, ServerMember, ServerPollResult, ServerRequestError},
    etcd::{
        client::{
            authenticated_client::{Session, is_refusal},
            messages::{
                Empty, EtcdMemberListResponse, Header, LIST, LOGIN, Method, STATUS, Status, hex,
            },
            peer_client::EtcdPeerClient,
        },
        status::status_from_metrics::Metrics,
    },
    kind::Kind,
};

/// Timeout for one read request. Three of them fit into the timeout for a poll.
pub(crate) const READ_TIMEOUT: Duration = Duration::from_millis(1_300);
/// The same for a member that has served clients. Its peer port is read at the same time, if at all.
const SERVING_TIMEOUT: Duration = Duration::from_millis(3_500);
/// Time after an answer for which silence means that the member is slow, and not that it has restarted and waits for a
/// leader. With one more poll, it is shorter than the time after which a silent server counts as down.
const SERVING_TIME: Duration = Duration::from_secs(11);
pub(crate) const METRICS: &str = "/metrics";
const NO_LEADER: &str = "it has no leader: start a majority of the members, and look at its log";

/// The local etcd member.
#[derive(Debug)]
pub(crate) struct LocalEtcdMember {
    pub(crate) session: Session,
    pub(crate) peers: EtcdPeerClient,
    /// The peer address that the agent advertises.
    pub(crate) address: Option<String>,
    /// The size of the database file in the latest status.
    pub(crate) database_bytes: watch::Sender<Option<u64>>,
    /// The sum of the revision and the term in the latest status, which changes whenever either does.
    pub(crate) data_version: watch::Sender<u64>,
    /// True if the member had no leader at the latest poll. Some polls cannot name the leader that it has.
    pub(crate) is_leaderless: watch::Sender<bool>,
    /// The time of the last poll that the client port served, if all later ones have timed out.
    pub(crate) served_at: watch::Sender<Option<Instant>>,
    /// The id of the data that this host has last reported.
    pub(crate) reported_id: watch::Sender<Option<ServerId>>,
}

impl LocalEtcdMember {
    /// Reads the state of the local etcd member through the v3 API, falling back to `/metrics` or the peer port if the
    /// API cannot serve the request. `known` lists the server ids that agents have reported, from which the cluster id
    /// is inferred if etcd does not give it.
    pub(crate) async fn read_state(
        &self,
        known: &[ServerId],
    ) -> Result<ServerPollResult, ServerRequestError> {
        let since_served = self.served_at.borrow().map(|served_at| now() - served_at);
        let may_have_restarted = since_served.is_some_and(|elapsed| elapsed >= SERVING_TIME);

        // A member that has served clients gets a long timeout, which leaves no time to read its peer port afterwards.
        // So if it has been silent for long enough to have restarted, that port is read concurrently. Otherwise the
        // fallback is just the timeout error.
        let (from_api, fallback_if_silent) = tokio::join!(Box::pin(self.read_from_api()), async {
            let unserved = self.error(STATUS.grpc, Fault::Silent(SERVING_TIMEOUT));
            if may_have_restarted {
                Box::pin(self.read_from_peer_port(unserved)).await
            } else {
                Err(unserved)
            }
        });
        let error = match from_api {
            Ok(poll) => {
                // The concurrent read of the peer port sets `is_leaderless` too, and may have finished last. The API's
                // answer takes precedence.
                self.is_leaderless.send_replace(poll.leader.is_none());
                self.served_at.send_replace(Some(now()));
                return Ok(poll);
            }
            Err(error) => error,
        };

        let has_timed_out = matches!(error.fault, Fault::Silent(_));
        // `since_served` is set if the member had served clients, and so got the long timeout.
        if has_timed_out && since_served.is_some() {
            return fallback_if_silent;
        }
        self.served_at.send_replace(None);

        // A learner or a member without a leader cannot process a login, but `/metrics` needs none.
        let cannot_process_login = error.path == LOGIN.grpc
            && matches!(error.fault, Fault::Refused(_) | Fault::Leaderless);
        if cannot_process_login {
            return self.read_from_metrics(error, known).await;
        }

        // Until its first leader, etcd accepts client connections but does not serve them.
        let may_await_leader = error.path == STATUS.grpc
            && matches!(error.fault, Fault::Silent(_) | Fault::Leaderless);
        if may_await_leader {
            return self.read_from_peer_port(error).await;
        }
        Err(error)
    }

    fn read_timeout(&self) -> Duration {
        if self.served_at.borrow().is_some() {
            SERVING_TIMEOUT
        } else {
            READ_TIMEOUT
        }
    }

    /// Reads the local etcd member's state through the v3 API. The applied index is read before the member list, so the
    /// list is at least as recent as that index. Also updates `data_version`, `database_bytes` and `is_leaderless`.
    pub(crate) async fn read_from_api(&self) -> Result<ServerPollResult, ServerRequestError> {
        let status: Status = self
            .session
            .call(STATUS, &Empty {}, self.read_timeout())
            .await?;
        let identity = self.identity(STATUS, &status.header)?;
        // This number changes with a write to a key or an election. Unlike the index, it stands still during the
        // agent's own write checks, so that an idle cluster stays quiet.
        self.data_version
            .send_replace(status.header.revision.wrapping_add(status.header.raft_term));
        self.database_bytes
            .send_replace(Some(status.database_bytes));

        // A learner does not serve `MemberList`.
        let members = if status.is_learner {
            let from_peer_port = self.peer_list().await;
            self.learner_members(&identity, from_peer_port).await?
        } else {
            self.voter_members(&identity).await?
        };

        let leader = match status.leader {
            0 => None,
            id => Some(hex(id)),
        };
        self.is_leaderless.send_replace(leader.is_none());

        let mut troubles = status.errors;
        for trouble in &mut troubles {
            if trouble == "etcdserver: no leader" {
                *trouble = NO_LEADER.to_owned();
            }
        }

        Ok(ServerPollResult {
            identity,
            version: Some(status.version),
            leader,
            index: Some(status.applied),
            list_version: None,
            members,
            troubles,
        })
    }

    /// Reads the member's state from `/metrics` after a login failed with `login_error`.
    ///
    /// This works only for a learner or a member without a leader, which cannot process logins. If the metrics show any
    /// other member, it returns `login_error`. They lack the cluster id, which comes from the peer port or else from
    /// the `known` server ids. They do not name the leader either, so the result never has one. A voter whose peer port
    /// cannot be read gets an empty member list.
    async fn read_from_metrics(
        &self,
        login_error: ServerRequestError,
        known: &[ServerId],
    ) -> Result<ServerPollResult, ServerRequestError> {
        let is_learner = is_refusal(&login_error, "not supported for learner");
        let Ok(text) = self.session.client.get_prefix(METRICS, READ_TIMEOUT).await else {
            if !is_learner {
                return Err(login_error);
            }
            let problem = "this etcd member is a learner, which cannot process password logins, \
                           and /metrics is unavailable on this port; authenticate with a client \
                           certificate, or point --server at --listen-client-http-urls";
            return Err(self.error("", Fault::refused(problem)));
        };
        let Some(metrics) = Metrics::parse(&String::from_utf8_lossy(&text)) else {
            let fault = Fault::not_understood("etcd's server metrics are missing");
            return Err(self.error(METRICS, fault));
        };

        // A voter with a leader can process logins, so this one has failed for another reason.
        if metrics.has_leader && !is_learner {
            return Err(login_error);
        }

        let from_peer_port = self.peer_list().await;
        let group = match &from_peer_port {
            Ok((cluster, _)) => cluster.clone(),
            Err(_) => metrics.cluster(known).ok_or(login_error)?,
        };
        let identity = Identity {
            group,
            member: metrics.member,
        };
        let members = if is_learner {
            self.learner_members(&identity, from_peer_port).await?
        } else {
            from_peer_port
                .map(|(_, members)| members)
                .unwrap_or_default()
        };

        self.is_leaderless.send_replace(!metrics.has_leader);
        let troubles = if metrics.has_leader {
            Vec::new()
        } else {
            vec![NO_LEADER.to_owned()]
        };
        Ok(ServerPollResult {
            identity,
            version: Some(metrics.version),
            leader: None,
            index: Some(metrics.applied),
            list_version: None,
            members,
            troubles,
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
            // Something answers on the peer port, so the member is running, but its list cannot be read. An agent that
            // advertises no peer address also ends up here.
            Err(error) if error.fault.is_inconclusive() => return Err(leaderless()),
            Err(_) => return Err(unserved),
        };
        // A running member that does not serve its client port is taken to be waiting for its first leader.
        self.is_leaderless.send_replace(true);

        // A joining member is missing from its own list until it has replayed the entry that added it.
        let me = self
            .find_own_entry(&group, &members)
            .ok_or_else(leaderless)?;

        Ok(ServerPollResult {
            identity: Identity {
                group,
                member: me.member.clone(),
            },
            version: None,
            leader: None,
            index: None,
            list_version: None,
            members,
            troubles: vec![NO_LEADER.to_owned()],
        })
    }

    /// Finds the local member in a peer port's list, which does not say who has sent it. The address comes second, because
    /// it may have been another member's.
    fn find_own_entry<'a>(
        &self,
        cluster: &str,
        members: &'a [ServerMember],
    ) -> Option<&'a ServerMember> {
        let has_reported_id = |member: &&ServerMember| {
            let identity = Identity {
                group: cluster.to_owned(),
                member: member.member.clone(),
            };
            let id = identity.server_id(Kind::Etcd);
            id.is_some() && id == *self.reported_id.borrow()
        };
        if let Some(member) = members.iter().find(has_reported_id) {
            return Some(member);
        }

        let own_address = self.address.as_ref()?;
        members
            .iter()
            .find(|member| member.addresses.contains(own_address))
    }

    /// Reads the member list through the API, and checks that it comes from the member `identity` and includes it.
    async fn voter_members(
        &self,
        identity: &Identity,
    ) -> Result<Vec<ServerMember>, ServerRequestError> {
        let list: EtcdMemberListResponse = self
            .session
            .call(LIST, &Empty {}, self.read_timeout())
            .await?;

        let responder = self.identity(LIST, &list.header)?;
        if responder != *identity {
            let fault = Fault::TwoServers(describe(identity), describe(&responder));
            return Err(self.error(LIST.grpc, fault));
        }

        let members = self.peers.record(list.members);
        let is_listed = members
            .iter()
            .any(|member| member.member == identity.member);
        if !is_listed {
            let problem = format!(
                "member {} is missing from its own member list",
                identity.member
            );
            return Err(self.error(LIST.grpc, Fault::NotUnderstood(problem)));
        }
        Ok(members)
    }

    /// Returns the member list when the local etcd member is a learner. `listed` is the result of querying its peer
    /// port. If that port rejected the agent and the learner is on the advertised host, returns a list of only the
    /// learner itself. That is safe, because a list without voters is never reported to other agents.
    async fn learner_members(
        &self,
        identity: &Identity,
        listed: Result<(String, Vec<ServerMember>), ServerRequestError>,
    ) -> Result<Vec<ServerMember>, ServerRequestError> {
        match listed {
            Ok((cluster, members)) => {
                if cluster != identity.group {
                    let other = format!("a member of cluster {cluster}");
                    return Err(self.error("", Fault::TwoServers(describe(identity), other)));
                }
                Ok(members)
            }
            Err(error) => {
                // A fault is inconclusive if the port listens, but rejects the agent or is not understood.
                if !error.fault.is_inconclusive() || !self.is_on_advertised_host().await {
                    return Err(error);
                }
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
        }
    }

    /// Returns true if the host in the `--server` URL is this machine, or is the host of the peer address that the
    /// agent advertises. Only then can that peer address be assumed to belong to the polled server.
    async fn is_on_advertised_host(&self) -> bool {
        let url = self.session.client.url();
        if let Some(address) = &self.address
            && let Ok(peer) = Url::of_port(address)
            && peer.host == url.host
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

    /// Reads the cluster id and the members from the local peer port.
    async fn peer_list(&self) -> Result<(String, Vec<ServerMember>), ServerRequestError> {
        let Some(address) = &self.address else {
            let fault = Fault::not_understood("the agent advertises no peer endpoint");
            return Err(self.error("", fault));
        };
        self.peers.local(address, READ_TIMEOUT).await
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
    pub(crate) fn error(&self, path: &str, fault: Fault) -> ServerRequestError {
        self.session.client.fault(path, fault)
    }
}

fn describe(identity: &Identity) -> String {
    format!("{} of cluster {}", identity.member, identity.group)
}
