//! Provides an in-memory EC2 endpoint that serves fuzzer input as its responses.

#![expect(
    clippy::unwrap_in_result,
    reason = "a broken invariant should stop the fuzzer"
)]

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use aws_config::{BehaviorVersion, Region, retry::RetryConfig};
use aws_sdk_ec2::{Client, config::Credentials};
use aws_smithy_runtime_api::client::{
    http::{
        HttpClient, HttpConnector, HttpConnectorFuture, HttpConnectorSettings, SharedHttpConnector,
    },
    orchestrator::{HttpRequest, HttpResponse},
    runtime_components::RuntimeComponents,
};

use super::{
    error::AwsEndpointInfo,
    instances, region,
    spec::{Ec2InstanceFilter, SCHEMA},
};
use crate::{
    seeds::{DiscoverError, Seeds},
    spec::{keys::Keys, pairs},
};

/// A fake EC2 server that returns its pages in order, and starts again after the last one.
#[derive(Debug, Clone)]
struct Ec2 {
    pages: Arc<Vec<Vec<u8>>>,
    /// Number of requests so far.
    requests: Arc<AtomicUsize>,
}

impl HttpConnector for Ec2 {
    fn call(&self, _: HttpRequest) -> HttpConnectorFuture {
        let number = self.requests.fetch_add(1, Ordering::Relaxed);
        let page = &self.pages[number % self.pages.len()];
        let (status, body) = page.split_first().unwrap_or((&0, &[]));
        let status = [200, 200, 200, 400, 401, 403, 500, 503][usize::from(*status) % 8];
        let status = u16::try_into(status).expect("the status is valid");
        HttpConnectorFuture::ready(Ok(HttpResponse::new(status, body.to_vec().into())))
    }
}

impl HttpClient for Ec2 {
    fn http_connector(
        &self,
        _: &HttpConnectorSettings,
        _: &RuntimeComponents,
    ) -> SharedHttpConnector {
        SharedHttpConnector::new(self.clone())
    }
}

/// Polls for instances with `data` as the responses: pages separated by zero bytes, each a status byte followed by a
/// body. Also parses the whole input as ECS task metadata.
pub(crate) fn poll_with_responses(data: &[u8]) -> Result<Seeds, DiscoverError> {
    drop(region::parse_task_region(data));
    let pages = data.split(|byte| *byte == 0).map(<[u8]>::to_vec).collect();
    let ec2 = Ec2 {
        pages: Arc::new(pages),
        requests: Arc::default(),
    };
    let config = aws_sdk_ec2::Config::builder()
        .behavior_version(BehaviorVersion::latest())
        .region(Region::new("us-east-1"))
        .credentials_provider(Credentials::new("any", "any", None, None, "fuzzing"))
        .retry_config(RetryConfig::disabled())
        .http_client(ec2)
        .build();
    let client = Client::from_conf(config);
    let pairs = pairs::parse("tag.a=b addr_type=public_v6").expect("the spec is valid");
    let mut keys = Keys::new(&SCHEMA, pairs).expect("the provider takes these keys");
    let spec = Ec2InstanceFilter::read(&mut keys).expect("the values are valid");
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build();
    let runtime = runtime.expect("a runtime without sockets");
    let seeds = runtime.block_on(instances::list(
        &client,
        &spec,
        7946,
        &AwsEndpointInfo::default(),
        &mut super::copy_tags::TagCollector::default(),
    ));
    super::into_discover_result(seeds)
}
