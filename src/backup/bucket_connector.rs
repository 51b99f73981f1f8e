//! Keeps requests for the metadata services of Google Cloud and Azure away from a proxy, which would see their tokens.
//! `object_store` applies the proxy variables to all of its requests.

use chronik_providers::async_trait;
use object_store::{
    ClientOptions,
    client::{
        HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService,
        ReqwestConnector,
    },
};

/// The headers that the metadata services require, whatever their address: Google Cloud's, and Azure's.
const METADATA_HEADERS: [&str; 2] = ["metadata-flavor", "metadata"];

/// Creates HTTP clients that reach a metadata service directly.
#[derive(Debug)]
pub(super) struct BucketConnector;

impl HttpConnector for BucketConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        // No option turns the proxy off, but an explicit proxy replaces the variables, and this one applies to no host.
        let without_proxy = options
            .clone()
            .with_proxy_url("http://unused.invalid")
            .with_proxy_excludes("*")
            .with_no_system_certificates(true);

        let connector = ReqwestConnector::default();
        Ok(HttpClient::new(Clients {
            direct: connector.connect(&without_proxy)?,
            ordinary: connector.connect(options)?,
        }))
    }
}

#[derive(Debug)]
struct Clients {
    /// For plain HTTP only.
    direct: HttpClient,
    ordinary: HttpClient,
}

#[async_trait]
impl HttpService for Clients {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let is_plain = request.uri().scheme_str() == Some("http");
        let is_for_metadata = METADATA_HEADERS
            .iter()
            .any(|name| request.headers().contains_key(*name));

        if is_plain && is_for_metadata {
            self.direct.execute(request).await
        } else {
            self.ordinary.execute(request).await
        }
    }
}
