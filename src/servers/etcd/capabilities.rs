//! Offers etcd's TLS handling and its checks of other members as capabilities.

use std::ffi::OsString;

use chronik_core::{bootstrap::ServerId, node::Endpoints};
use chronik_rules::planner::{HashRequest, Hashes};
use futures_util::future::BoxFuture;

use super::{
    backup::restore,
    client::{
        authenticated_client::Session,
        messages::{Empty, STATUS, Status},
    },
    data::stored_members,
    security::{peer_scheme, shared_port},
    settings::merge_user_config,
    status::{
        hashes::EtcdHashes,
        local_member::{METRICS, READ_TIMEOUT},
        status_from_metrics::Metrics,
    },
};
use crate::{
    capabilities::{ManagedTls, PeerInspection, PeerSchemes, StartingMember},
    client::{http::Client, tls::TlsFiles, url::Url},
    default_endpoints::etcd::PEER,
    driver::{Identity, ServerDataDirs, ServerMember, ServerRequestError},
};

/// The address and credentials of the local etcd.
#[derive(Debug)]
pub(super) struct EtcdAccess {
    pub(super) url: Url,
    pub(super) tls: TlsFiles,
}

impl PeerInspection for EtcdAccess {
    /// Returns the cluster id and the members that the peer port of `voter` reports. It tries the agent's TLS files
    /// first, and then the peer certificate that etcd's command line, `server`, configures.
    fn members_at<'a>(
        &'a self,
        voter: &'a Endpoints,
        server: &'a [OsString],
    ) -> BoxFuture<'a, Option<(String, Vec<ServerMember>)>> {
        Box::pin(async {
            if let Some(found) = peer_scheme::members_at(voter, &self.tls).await {
                return Some(found);
            }
            let files = merge_user_config::peer_tls_files(&restore::command_line(server))?;
            peer_scheme::members_at(voter, &files).await
        })
    }

    fn identity_at<'a>(
        &'a self,
        address: &'a str,
        known: &'a [ServerId],
    ) -> BoxFuture<'a, Option<Identity>> {
        Box::pin(async move {
            let url = Url {
                is_secure: self.url.is_secure || self.tls.cert.is_some(),
                ..Url::of_port(address).ok()?
            };
            let session = Session::new(Client::new(url, self.tls.clone()));
            let status: Result<Status, _> =
                Box::pin(session.send(STATUS, &Empty {}, READ_TIMEOUT)).await;
            if let Ok(status) = status {
                return status.header.identity();
            }

            let text = Box::pin(session.client.get_prefix(METRICS, READ_TIMEOUT))
                .await
                .ok()?;
            let metrics = Metrics::parse(&String::from_utf8_lossy(&text))?;
            Some(Identity {
                group: metrics.cluster(known)?,
                member: metrics.member,
            })
        })
    }

    fn rejects_certificate<'a>(
        &'a self,
        voter: &'a Endpoints,
        files: &'a TlsFiles,
    ) -> BoxFuture<'a, bool> {
        Box::pin(peer_scheme::rejects_certificate(voter, files))
    }

    fn stored_members(&self, dirs: &ServerDataDirs) -> Vec<(String, Endpoints)> {
        stored_members::read(dirs)
    }

    fn hashes(
        &self,
        request: HashRequest,
        local: Identity,
        data_bytes: u64,
    ) -> BoxFuture<'static, Result<Hashes, ServerRequestError>> {
        let hashes = EtcdHashes::new(self.url.clone(), self.tls.clone(), local, data_bytes);
        Box::pin(async move { Box::pin(hashes.read(&request.others, request.revision)).await })
    }
}

impl ManagedTls for EtcdAccess {
    fn peer_address<'a>(&self, endpoints: &'a Endpoints) -> Option<&'a str> {
        Some(PEER.of(endpoints)?.1)
    }

    fn settle_schemes<'a>(&'a self, member: &'a StartingMember<'a>) -> BoxFuture<'a, PeerSchemes> {
        Box::pin(member.settle())
    }

    fn has_lost_plain_clients(&self) -> BoxFuture<'_, Option<bool>> {
        Box::pin(shared_port::has_lost_plain_grpc(&self.url, &self.tls))
    }
}
