//! Sends requests to etcd peer ports, whose scheme and certificates are independent of the client port's.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use chronik_os::clock::now;
use futures_util::future::join_all;
use tokio::sync::watch;

use crate::{
    client::{
        http::{Client, Reply},
        url::Url,
    },
    driver::{Fault, PROBE_TIMEOUT, ServerMember, ServerPollResult, ServerRequestError},
    etcd::client::messages::{Member, Versions, hex},
    health_check_results::MemberHealth,
};

const MEMBERS: &str = "/members";
/// A version changes only when a member restarts, so most probes need not read it.
const VERSION_MAX_AGE: Duration = Duration::from_secs(10);

/// A client of the members' peer ports.
#[derive(Debug)]
pub(crate) struct EtcdPeerClient {
    client: Client,
    /// The peer URLs of the latest member list. [`ServerMember`] drops their schemes.
    urls: watch::Sender<Vec<String>>,
    versions: watch::Sender<BTreeMap<String, CachedVersion>>,
}

/// When a member was last asked for its version, and its latest answer.
#[derive(Debug)]
struct CachedVersion {
    requested_at: Instant,
    version: Option<String>,
}

impl EtcdPeerClient {
    /// Creates a peer client that uses the certificates of `client`, but never its password.
    pub(crate) fn new(client: Client) -> Self {
        Self {
            client,
            urls: watch::Sender::new(Vec::new()),
            versions: Default::default(),
        }
    }

    /// Converts etcd's member list, and remembers the URL schemes of its peer addresses.
    pub(crate) fn record(&self, members: Vec<Member>) -> Vec<ServerMember> {
        self.urls.send_replace(
            members
                .iter()
                .flat_map(|member| member.peer_urls.clone())
                .collect(),
        );
        members.into_iter().map(ServerMember::from).collect()
    }

    /// Turns a peer's `HOST:PORT` into a URL by adding `http://` or `https://`. Uses the scheme that etcd's member list
    /// gives for that address. If the address is not listed, uses the scheme of the other members, preferring TLS, or
    /// failing that the scheme of the client port.
    pub(crate) fn url(&self, address: &str) -> String {
        let urls = self.urls.borrow();
        let listed = || urls.iter().filter_map(|url| url.split_once("://"));
        let best_match = listed()
            .find(|(_, listed_address)| *listed_address == address)
            .or_else(|| listed().find(|(scheme, _)| *scheme == "https"))
            .or_else(|| listed().next_back());

        let client_scheme = if self.client.url().is_secure {
            "https"
        } else {
            "http"
        };
        let scheme = best_match.map_or(client_scheme, |(scheme, _)| scheme);
        format!("{scheme}://{address}")
    }

    /// Fetches the cluster id and member list from the local peer port. Its scheme may not be known yet, so the other
    /// one may be tried too. The list's schemes are remembered for later requests.
    pub(crate) async fn local(
        &self,
        address: &str,
        limit: Duration,
    ) -> Result<(String, Vec<ServerMember>), ServerRequestError> {
        let url = self.parse(address)?;
        let with_other_scheme = Url {
            is_secure: !url.is_secure,
            ..url.clone()
        };

        let (cluster, members) = match self.members(url, limit).await {
            Ok(response) => response,
            Err(error) => {
                // The other scheme is tried only if no member list has been recorded yet, and something answers on the
                // port.
                let was_scheme_guessed = self.urls.borrow().is_empty();
                if !was_scheme_guessed || !error.fault.is_inconclusive() {
                    return Err(error);
                }
                // If both fail, the first error is reported.
                self.members(with_other_scheme, limit)
                    .await
                    .map_err(|_| error)?
            }
        };
        Ok((cluster, self.record(members)))
    }

    /// Checks concurrently which of `members` are up, by querying their peer ports. A member counts as up only if the
    /// etcd at its address reports the cluster id `cluster`. Otherwise it is of unknown health if a port listens but
    /// rejects the agent or is not understood, and else down, which puts it in neither set. Also refreshes the cached
    /// versions.
    pub(crate) async fn probe(&self, cluster: &str, members: &[&ServerMember]) -> MemberHealth {
        let probes = members.iter().map(|member| {
            let addresses = member.addresses.iter();
            join_all(addresses.map(|address| self.cluster_at(address)))
        });
        let refresh_versions = self.versions(members, VERSION_MAX_AGE);
        let (results_by_member, _) = tokio::join!(join_all(probes), refresh_versions);

        let mut health = MemberHealth::default();
        for (member, results) in members.iter().zip(results_by_member) {
            let is_up = results.iter().flatten().any(|reported| reported == cluster);
            let inconclusive_error = results
                .iter()
                .filter_map(|result| result.as_ref().err())
                .find(|error| error.fault.is_inconclusive());

            if is_up {
                health.up.insert(member.member.clone());
            } else if let Some(error) = inconclusive_error {
                health
                    .unknown
                    .insert(member.member.clone(), error.to_string());
            }
        }
        health
    }

    /// Returns the known versions of `members`, after asking those that were not asked within `max_age`. Forgets all
    /// other members.
    pub(crate) async fn versions(
        &self,
        members: &[&ServerMember],
        max_age: Duration,
    ) -> Vec<String> {
        let refreshes = members
            .iter()
            .map(|member| self.refresh_version(member, max_age));
        join_all(refreshes).await;

        self.versions.send_modify(|cache| {
            cache.retain(|id, _| members.iter().any(|member| member.member == *id));
        });

        members
            .iter()
            .filter_map(|member| self.known_version(member))
            .collect()
    }

    pub(crate) fn known_version(&self, member: &ServerMember) -> Option<String> {
        self.versions.borrow().get(&member.member)?.version.clone()
    }

    /// Asks `member` for its version and caches the answer, unless it has been asked within `max_age`.
    async fn refresh_version(&self, member: &ServerMember, max_age: Duration) {
        let is_fresh = self
            .versions
            .borrow()
            .get(&member.member)
            .is_some_and(|cached| now() - cached.requested_at < max_age);
        if is_fresh {
            return;
        }

        // A member that does not answer keeps its last known version.
        let reported = self.read_version(member).await;
        let version = reported.or_else(|| self.known_version(member));
        self.versions.send_modify(|cache| {
            let cached = CachedVersion {
                requested_at: now(),
                version,
            };
            cache.insert(member.member.clone(), cached);
        });
    }

    async fn read_version(&self, member: &ServerMember) -> Option<String> {
        let url = self.parse(member.addresses.first()?).ok()?;
        let versions = read_versions(&self.client.for_url(url)).await?;
        Some(versions.server)
    }

    async fn cluster_at(&self, address: &str) -> Result<String, ServerRequestError> {
        Ok(self.members(self.parse(address)?, PROBE_TIMEOUT).await?.0)
    }

    fn parse(&self, address: &str) -> Result<Url, ServerRequestError> {
        let url = self.url(address);
        url.parse().map_err(|_| {
            self.client.fault(
                "",
                Fault::NotUnderstood(format!("unsupported peer URL {url:?}")),
            )
        })
    }

    async fn members(
        &self,
        url: Url,
        limit: Duration,
    ) -> Result<(String, Vec<Member>), ServerRequestError> {
        let client = self.client.for_url(url);
        let reply = Box::pin(client.send(MEMBERS, None, limit)).await?;

        let invalid = |problem: &str| client.fault(MEMBERS, Fault::not_understood(problem));
        let cluster =
            cluster_of(&reply).ok_or_else(|| invalid("the response has no cluster id"))?;
        let members =
            serde_json::from_slice(&reply.body).map_err(|error| invalid(&error.to_string()))?;
        Ok((cluster, members))
    }
}

/// Returns the cluster id in a peer port's response.
pub(crate) fn cluster_of(reply: &Reply) -> Option<String> {
    let header = reply.headers.get("x-etcd-cluster-id")?.to_str().ok()?;
    u64::from_str_radix(header, 16).ok().map(hex)
}

pub(crate) fn other_members(poll: &ServerPollResult) -> Vec<&ServerMember> {
    poll.members
        .iter()
        .filter(|member| member.member != poll.identity.member)
        .collect()
}

/// Reads the versions from a peer port or a client port.
pub(crate) async fn read_versions(client: &Client) -> Option<Versions> {
    let request = Box::pin(client.send("/version", None, PROBE_TIMEOUT));
    let reply = request.await.ok()?;
    serde_json::from_slice(&reply.body).ok()
}
