//! With automatic TLS, finds the scheme of each member's peer URL, and switches that of a member that is starting.
//!
//! A peer port speaks only one scheme, which must be the one in the member list. Whatever fails here, the member starts
//! with the scheme that the others expect.

use std::collections::BTreeMap;

use chronik_core::{
    certificate::{PlainPeerCause, check_peer_switch},
    node::Endpoints,
};
use futures_util::future::{join_all, select_ok};

use super::{
    CLIENT, PEER,
    authenticated_client::Session,
    local_member::READ_TIMEOUT,
    messages::{Empty, EtcdMemberListResponse, LIST, Member, MemberRequest, UPDATE},
    peer_client::{EtcdPeerClient, read_versions},
    takeover::api_urls,
};
use crate::servers::{
    capabilities::{PeerSchemes, StartingMember},
    client::{http::Client, tls::TlsFiles, url::Url},
    driver::{CHANGE_TIMEOUT, ServerMember, ServerRequestError},
    error::Fault,
};

impl StartingMember<'_> {
    pub(super) async fn settle(&self) -> PeerSchemes {
        match self.dirs.etcd_peer_urls().ok().flatten() {
            Some((_, urls)) if has_tls(&urls) => PeerSchemes::default(),
            Some((id, _)) => PeerSchemes {
                plain: self.switch(id).await.err(),
                listed: BTreeMap::new(),
            },
            None => self.join().await,
        }
    }

    async fn join(&self) -> PeerSchemes {
        let members = self
            .list()
            .await
            .map(|(_, members)| members)
            .unwrap_or_default();
        let urls = members
            .iter()
            .flat_map(|it| &it.peer_urls)
            .filter_map(|it| it.split_once("://"));
        let listed = BTreeMap::from_iter(
            urls.map(|(scheme, address)| (address.to_owned(), scheme.to_owned())),
        );
        let own = PEER
            .of(self.endpoints)
            .and_then(|(_, address)| listed.get(address));
        let is_plain = own.map_or(self.allows_plain, |it| it == "http");
        PeerSchemes {
            plain: is_plain.then_some(PlainPeerCause::NoQuorum),
            listed,
        }
    }

    async fn switch(&self, id: u64) -> Result<(), PlainPeerCause> {
        let (voter, members) = self.list().await.ok_or(PlainPeerCause::NoQuorum)?;
        let me = members
            .iter()
            .find(|it| it.id == id)
            .ok_or(PlainPeerCause::NoQuorum)?;
        // The member's data lacks a change that was made while it was stopped.
        if has_tls(&me.peer_urls) {
            return Ok(());
        }
        if self.allows_plain {
            return Err(PlainPeerCause::Allowed);
        }
        let others = members.iter().filter(|it| it.id != id);
        let others =
            join_all(others.map(async |it| (it.name.clone(), self.serves_tls(it).await))).await;
        check_peer_switch(me.is_learner, &others)?;
        let peer_urls = me
            .peer_urls
            .iter()
            .map(|it| it.replacen("http://", "https://", 1))
            .collect();
        // A request that fails may have been committed.
        let is_switched = voter
            .call::<Empty>(UPDATE, &MemberRequest { id, peer_urls }, CHANGE_TIMEOUT)
            .await
            .is_ok()
            || self
                .list()
                .await
                .is_some_and(|(_, all)| all.iter().any(|it| it.id == id && has_tls(&it.peer_urls)));
        if is_switched {
            Ok(())
        } else {
            Err(PlainPeerCause::NoQuorum)
        }
    }

    /// Returns the first voter that answers, and its member list. A plain answer could be forged to turn TLS off.
    async fn list(&self) -> Option<(Session, Vec<Member>)> {
        let urls = self
            .voters
            .iter()
            .filter_map(|it| Url::of_port(CLIENT.of(it)?.1).ok());
        let ask = async |url| {
            let voter = Session::new(self.client(url));
            let list: EtcdMemberListResponse = voter.call(LIST, &Empty {}, READ_TIMEOUT).await?;
            Ok::<_, ServerRequestError>((voter, list.members))
        };
        let requests =
            Some(Vec::from_iter(urls.map(|url| Box::pin(ask(url))))).filter(|it| !it.is_empty())?;
        Some(select_ok(requests).await.ok()?.0)
    }

    /// A member that serves TLS to clients was started with a peer certificate too.
    async fn serves_tls(&self, member: &Member) -> bool {
        let urls = if has_tls(&member.peer_urls) {
            member
                .peer_urls
                .iter()
                .filter_map(|it| it.parse().ok())
                .collect()
        } else {
            let peer = member
                .peer_urls
                .first()
                .and_then(|it| it.parse::<Url>().ok());
            // Only clients may be able to resolve the advertised names.
            let at_peer = |url: &Url| {
                Some(Url {
                    port: url.port,
                    ..peer.clone()?
                })
            };
            Vec::from_iter(
                api_urls(member)
                    .iter()
                    .flat_map(|url| [at_peer(url), Some(url.clone())])
                    .flatten(),
            )
        };
        join_all(
            urls.into_iter()
                .map(async |url| read_versions(&self.client(url)).await.is_some()),
        )
        .await
        .contains(&true)
    }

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
pub(super) async fn members_at(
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

/// Returns true if the peer port of `voter` fails a request for another reason than being down or slow.
pub(super) async fn rejects_certificate(voter: &Endpoints, files: &TlsFiles) -> bool {
    let Some((_, address)) = PEER.of(voter) else {
        return false;
    };
    let Ok(url) = Url::of_port(address) else {
        return false;
    };

    let peers = EtcdPeerClient::new(Client::new(
        Url {
            is_secure: true,
            ..url
        },
        files.clone(),
    ));
    let result = Box::pin(peers.local(address, READ_TIMEOUT)).await;
    // With TLS 1.3, the rejection follows the handshake, and may show only as a broken connection.
    result.is_err_and(|error| matches!(error.fault, Fault::Tls(_) | Fault::Broken(_)))
}

fn has_tls(urls: &[String]) -> bool {
    urls.iter().all(|url| url.starts_with("https://"))
}
