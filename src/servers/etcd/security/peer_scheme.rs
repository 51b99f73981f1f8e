//! With automatic TLS, finds the scheme of each member's peer URL, and switches that of a member that is starting.
//!
//! A peer port speaks only one scheme, which must be the one in the member list. Whatever fails here, the member starts
//! with the scheme that the others expect.

use std::collections::BTreeMap;

use chronik_core::node::Endpoints;
use chronik_rules::certificate::{PlainPeerCause, check_peer_switch};
use futures_util::future::{join_all, select_ok};

use crate::{
    capabilities::{PeerSchemes, StartingMember},
    client::{http::Client, tls::TlsFiles, url::Url},
    default_endpoints::etcd::{CLIENT, PEER},
    driver::{CHANGE_TIMEOUT, ServerMember, ServerRequestError},
    error::Fault,
    etcd::{
        client::{
            authenticated_client::Session,
            messages::{Empty, EtcdMemberListResponse, LIST, Member, MemberRequest, UPDATE},
            peer_client::{EtcdPeerClient, read_versions},
        },
        maintenance::takeover::api_urls,
        status::local_member::READ_TIMEOUT,
    },
};

impl StartingMember<'_> {
    /// Decides whether the starting member's peer port stays plain. A member whose data has HTTPS peer URLs uses TLS.
    /// One with plain URLs is switched if possible, and one without stored URLs follows the voters' member list.
    pub(crate) async fn settle(&self) -> PeerSchemes {
        let Ok(Some((id, stored_urls))) = self.dirs.etcd_peer_urls() else {
            return self.join().await;
        };
        if has_tls(&stored_urls) {
            return PeerSchemes::default();
        }

        PeerSchemes {
            plain: self.switch(id).await.err(),
            listed: BTreeMap::new(),
        }
    }

    /// Returns the schemes for a member without stored peer URLs, as the voters list them.
    async fn join(&self) -> PeerSchemes {
        let members = match self.list().await {
            Some((_, members)) => members,
            None => Vec::new(),
        };

        let mut listed = BTreeMap::new();
        for url in members.iter().flat_map(|member| &member.peer_urls) {
            if let Some((scheme, address)) = url.split_once("://") {
                listed.insert(address.to_owned(), scheme.to_owned());
            }
        }

        let own_scheme = PEER
            .of(self.endpoints)
            .and_then(|(_, address)| listed.get(address));
        // A listed member must use its listed scheme. One that is not listed, or that gets no list, follows
        // `--tls-allow-plain`. The cause only selects a warning, and `NoQuorum` gives the one for a peer URL that was
        // left unchanged. With `--tls-allow-plain`, `exec` warns about that flag instead, whatever the cause.
        let is_plain = match own_scheme {
            Some(scheme) => scheme == "http",
            None => self.allows_plain,
        };
        PeerSchemes {
            plain: is_plain.then_some(PlainPeerCause::NoQuorum),
            listed,
        }
    }

    /// Changes the peer URLs of the stopped member `id` to HTTPS in the member list, or returns why they stay plain.
    /// `NoQuorum` stands for any failure to read the list, to find the member in it, or to update it.
    async fn switch(&self, id: u64) -> Result<(), PlainPeerCause> {
        let (voter, members) = self.list().await.ok_or(PlainPeerCause::NoQuorum)?;
        let me = members
            .iter()
            .find(|member| member.id == id)
            .ok_or(PlainPeerCause::NoQuorum)?;

        // The member list already has HTTPS URLs: they were changed while the member was stopped, so only its own data
        // is out of date.
        if has_tls(&me.peer_urls) {
            return Ok(());
        }
        if self.allows_plain {
            return Err(PlainPeerCause::Allowed);
        }

        let probes = members
            .iter()
            .filter(|member| member.id != id)
            .map(async |member| (member.name.clone(), self.serves_tls(member).await));
        let others = join_all(probes).await;
        // This refuses if another member serves no TLS, because it could no longer connect, and for a learner, which
        // most etcd versions would mark as a voter.
        check_peer_switch(me.is_learner, &others)?;

        let peer_urls = me
            .peer_urls
            .iter()
            .map(|url| url.replacen("http://", "https://", 1))
            .collect();
        let request = MemberRequest { id, peer_urls };
        let update = voter.call::<Empty>(UPDATE, &request, CHANGE_TIMEOUT).await;
        if update.is_ok() {
            return Ok(());
        }

        // A request that fails may have been committed.
        let (_, members) = self.list().await.ok_or(PlainPeerCause::NoQuorum)?;
        let is_switched = members
            .iter()
            .any(|member| member.id == id && has_tls(&member.peer_urls));
        if !is_switched {
            return Err(PlainPeerCause::NoQuorum);
        }
        Ok(())
    }

    /// Returns a session with the first voter that answers, and that voter's member list. The voters are asked only
    /// over TLS, because a plain answer could be forged to turn TLS off.
    async fn list(&self) -> Option<(Session, Vec<Member>)> {
        let mut requests = Vec::new();
        for voter in self.voters.iter() {
            if let Some((_, address)) = CLIENT.of(voter)
                && let Ok(url) = Url::of_port(address)
            {
                requests.push(Box::pin(self.list_at(url)));
            }
        }

        // `select_ok` panics without a future.
        if requests.is_empty() {
            return None;
        }
        let (first_answer, _) = select_ok(requests).await.ok()?;
        Some(first_answer)
    }

    async fn list_at(&self, url: Url) -> Result<(Session, Vec<Member>), ServerRequestError> {
        let voter = Session::new(self.client(url));
        let list: EtcdMemberListResponse = voter.call(LIST, &Empty {}, READ_TIMEOUT).await?;
        Ok((voter, list.members))
    }

    /// Returns true if `member` answers over TLS on its peer port or, if that is plain, on its client port. A member
    /// that serves TLS to clients was started with a peer certificate too.
    async fn serves_tls(&self, member: &Member) -> bool {
        let probes = tls_probe_urls(member)
            .into_iter()
            .map(async |url| read_versions(&self.client(url)).await.is_some());
        join_all(probes).await.contains(&true)
    }

    /// Returns a client that uses TLS, whatever the scheme of `url`.
    fn client(&self, url: Url) -> Client {
        Client::new(
            Url {
                is_secure: true,
                ..url
            },
            self.files.clone(),
        )
    }
}

/// Returns the cluster id and the members that the peer port of `voter` reports, in either scheme.
pub(crate) async fn members_at(
    voter: &Endpoints,
    files: &TlsFiles,
) -> Option<(String, Vec<ServerMember>)> {
    let (_, address) = PEER.of(voter)?;
    let url = Url {
        is_secure: files.cert.is_some(),
        ..Url::of_port(address).ok()?
    };
    let peers = EtcdPeerClient::new(Client::new(url, files.clone()));
    Box::pin(peers.local(address, READ_TIMEOUT)).await.ok()
}

/// Returns true if a request to the peer port of `voter`, with the certificate in `files`, ends in a TLS error or a
/// broken connection. After a TLS error, `local` retries without TLS, so a plain port that answers does not count.
pub(crate) async fn rejects_certificate(voter: &Endpoints, files: &TlsFiles) -> bool {
    let Some((_, address)) = PEER.of(voter) else {
        return false;
    };
    let Ok(url) = Url::of_port(address) else {
        return false;
    };

    let url = Url {
        is_secure: true,
        ..url
    };
    let peers = EtcdPeerClient::new(Client::new(url, files.clone()));
    let result = Box::pin(peers.local(address, READ_TIMEOUT)).await;
    // With TLS 1.3, the rejection follows the handshake, and may show only as a broken connection.
    result.is_err_and(|error| matches!(error.fault, Fault::Tls(_) | Fault::Broken(_)))
}

/// Returns the URLs at which `member` may answer over TLS: its peer URLs if they are HTTPS, and otherwise those of its
/// API. The caller uses TLS whatever their scheme.
fn tls_probe_urls(member: &Member) -> Vec<Url> {
    if has_tls(&member.peer_urls) {
        let peer_urls = member.peer_urls.iter();
        return peer_urls.filter_map(|url| url.parse().ok()).collect();
    }

    let peer_url: Option<Url> = member.peer_urls.first().and_then(|url| url.parse().ok());
    let mut urls = Vec::new();
    for api_url in api_urls(member) {
        // The advertised host name may resolve only for clients, so the API's port is also tried on the host of the
        // peer URL.
        if let Some(peer_url) = &peer_url {
            urls.push(Url {
                port: api_url.port,
                ..peer_url.clone()
            });
        }
        urls.push(api_url);
    }
    urls
}

fn has_tls(urls: &[String]) -> bool {
    urls.iter().all(|url| url.starts_with("https://"))
}
