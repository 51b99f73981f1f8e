//! Detects a race in etcd 3.4.23: on a port with both `http` and `https`, it may give the plain gRPC connections to its
//! TLS server (`embed/serve.go`). That lasts until its next start.

use hyper::HeaderMap;
use tokio::time::timeout;

use super::{grpc, local_member::READ_TIMEOUT, messages::STATUS};
use crate::servers::{
    client::{http::Client, tls::TlsFiles, url::Url},
    driver::Fault,
};

/// Returns whether the port serves gRPC only over TLS, or `None` if that is not known yet.
pub(super) async fn has_lost_plain_grpc(url: &Url, files: &TlsFiles) -> Option<bool> {
    let serves = async |is_secure| {
        let client = Client::new(
            Url {
                is_secure,
                ..url.clone()
            },
            files.clone(),
        );
        match timeout(
            READ_TIMEOUT,
            Box::pin(grpc::call(&client, STATUS.grpc, HeaderMap::new(), &[])),
        )
        .await
        .ok()?
        {
            Ok(_) | Err(Fault::Refused(_)) => Some(true),
            Err(Fault::Broken(_)) => Some(false),
            Err(_) => None,
        }
    };
    Some(serves(true).await? && !serves(false).await? && serves(true).await?)
}
