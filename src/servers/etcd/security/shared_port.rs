//! Detects a race in etcd 3.4.23: on a port with both `http` and `https`, it may give the plain gRPC connections to its
//! TLS server (`embed/serve.go`). That lasts until its next start.

use hyper::HeaderMap;
use tokio::time::timeout;

use crate::{
    client::{http::Client, tls::TlsFiles, url::Url},
    driver::Fault,
    etcd::{
        client::{grpc, messages::STATUS},
        status::local_member::READ_TIMEOUT,
    },
};

/// Returns whether the port serves gRPC only over TLS, or `None` if that is not known yet.
pub(crate) async fn has_lost_plain_grpc(url: &Url, files: &TlsFiles) -> Option<bool> {
    let secure = Url {
        is_secure: true,
        ..url.clone()
    };
    let plain = Url {
        is_secure: false,
        ..url.clone()
    };

    if !serves_grpc(&secure, files).await? {
        return Some(false);
    }
    if serves_grpc(&plain, files).await? {
        return Some(false);
    }
    // The plain request may have failed only because the server has stopped serving altogether. So plain gRPC counts as
    // lost only if gRPC over TLS still works.
    serves_grpc(&secure, files).await
}

/// Returns whether `url` answers in gRPC, or `None` if that is unknown, as after a timeout or a TLS failure.
async fn serves_grpc(url: &Url, files: &TlsFiles) -> Option<bool> {
    let client = Client::new(url.clone(), files.clone());
    let request = Box::pin(grpc::call(&client, STATUS.grpc, HeaderMap::new(), &[]));
    match timeout(READ_TIMEOUT, request).await.ok()? {
        Ok(_) | Err(Fault::Refused(_)) => Some(true),
        Err(Fault::Broken(_)) => Some(false),
        Err(_) => None,
    }
}
