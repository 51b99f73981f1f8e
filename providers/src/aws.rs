//! Implements `provider=aws`, which discovers EC2 instances and ECS tasks by tag.

mod ca_bundle;
mod credential_process;
mod credentials;
mod ecs_tasks;
mod env_and_profile;
mod error;
mod error_chain;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzzing;
mod instances;
mod proxy;
mod region;
pub(crate) mod spec;

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use async_trait::async_trait;
use aws_config::{
    AppName, BehaviorVersion, Region, imds, provider_config::ProviderConfig, retry::RetryConfig,
    timeout::TimeoutConfig,
};
use tokio::{sync::watch, time::timeout};

use self::{
    ca_bundle::AwsCaBundle,
    credentials::CredentialSources,
    env_and_profile::{Settings, env_var},
    error::{AwsEndpointInfo, AwsPollError},
    spec::{AwsQueryTarget, Credentials, Ec2InstanceFilter, EcsTaskFilter, NAME, Query, SCHEMA},
};
use crate::{
    provider_interface::{Registration, Source},
    provider_trait::{Cadence, Discover, DiscoverError, FailureKind, Seeds},
    spec::error::SpecError,
};

/// This provider's entry in the registry.
pub(crate) const REGISTRATION: Registration =
    Registration { schema: &SCHEMA, read: |keys| Ok(Arc::new(Query::read(keys)?)) };

/// Timeout for connecting to an AWS endpoint. A handshake within a region takes milliseconds. Three attempts of this
/// length, with backoff, fit into [`OPERATION_TIMEOUT`].
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);

/// Timeout for one request attempt. Listing 270 instances takes 1.4 s against moto (an AWS mock written in Python),
/// mostly spent in moto itself; a full page has 1000 instances.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for one page, including retries: two attempts that hang and the start of a third. The SDK sets no limit by
/// default.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(12);

/// Timeout for a whole poll: finding the region and credentials, and fetching all pages. It does not exceed the minimum
/// poll interval.
const POLL_TIMEOUT: Duration = Duration::from_secs(15);

/// How long before their expiry credentials are renewed. This is longer than a poll can take.
const RENEW_BEFORE: Duration = Duration::from_secs(60);

/// IPv4 endpoint of the EC2 instance metadata service (IMDS).
const IMDS_ENDPOINT: &str = "http://169.254.169.254";

/// The poll intervals of the AWS provider: at least 15 s, and 5 min once the agents have found each other.
///
/// EC2 allows an account a burst of 100 calls and then 20 per second in each region, shared with all its other API
/// users. 1000 agents polling every 15 s would need three times that rate, so only an isolated agent polls that often.
/// Connected agents make about one call every 5 min between them, which is enough to find the other side of a
/// partitioned cluster.
const CADENCE: Cadence =
    Cadence { floor: Duration::from_secs(15), settled: Duration::from_secs(300), rationed: true };

impl Source for Query {
    /// Creates the provider. Reads the secrets once, so that a missing one is reported at startup.
    fn connect(&self, default_port: u16) -> Result<Box<dyn Discover>, SpecError> {
        if let Credentials::Keys(keys) = &self.credentials {
            credentials::read(keys)?;
        }
        Ok(Box::new(Provider { spec: self.clone(), default_port, session: watch::Sender::new(None) }))
    }
}

/// The AWS provider, ready to be polled.
struct Provider {
    spec: Query,
    default_port: u16,
    /// The AWS client, created on the first poll and then reused, because it holds connections and creating one costs
    /// four requests to instance metadata. Concurrent polls may each create one, which is harmless.
    session: watch::Sender<Option<Session>>,
}

/// An EC2 or ECS client, with the filter for the machines to list.
#[derive(Clone)]
enum Client {
    Ec2(aws_sdk_ec2::Client, Ec2InstanceFilter),
    Ecs(aws_sdk_ecs::Client, EcsTaskFilter),
}

/// An AWS client whose region and credentials have been resolved.
#[derive(Clone)]
struct Session {
    client: Client,
    endpoint_info: AwsEndpointInfo,
    /// Expiry time of the credentials; `None` if they do not expire.
    expiry: Option<SystemTime>,
}

impl Session {
    /// Returns true if the credentials will remain valid for longer than a poll.
    fn has_valid_credentials(&self) -> bool {
        self.expiry.is_none_or(|expiry| now() + RENEW_BEFORE < expiry)
    }

    /// Resolves the region and credentials, and builds a client from them.
    async fn open(spec: &Query) -> Result<Self, AwsPollError> {
        let service = spec.target.service();
        let settings = Settings::read(spec.credentials.profile()).await;
        let trust = AwsCaBundle::read(&settings)?;
        let metadata = build_imds_client();
        let region = match &spec.region {
            Some(region) => Region::new(region.clone()),
            None => region::find(&settings, &metadata).await?,
        };
        let sources = CredentialSources {
            settings: &settings,
            region: region.clone(),
            trust: &trust,
            metadata,
            service,
        };
        let credentials = credentials::find(&spec.credentials, &sources).await?;
        let expiry = credentials.expiry();
        let loader = aws_config::defaults(BehaviorVersion::latest())
            .region(region.clone())
            .credentials_provider(credentials)
            .profile_name(settings.profile.as_str())
            .timeout_config(timeouts())
            .retry_config(retries())
            .app_name(AppName::new("chronik-agent").expect("letters and a hyphen are allowed"));
        let sdk = trust.apply(loader).load().await;
        let given = endpoint(spec);
        let client = match &spec.target {
            AwsQueryTarget::Instances(filter) => {
                let config = aws_sdk_ec2::config::Builder::from(&sdk);
                let config = given.iter().fold(config, |config, url| config.endpoint_url(url));
                Client::Ec2(aws_sdk_ec2::Client::from_conf(config.build()), filter.clone())
            }
            AwsQueryTarget::Tasks(filter) => {
                let config = aws_sdk_ecs::config::Builder::from(&sdk);
                let config = given.iter().fold(config, |config, url| config.endpoint_url(url));
                Client::Ecs(aws_sdk_ecs::Client::from_conf(config.build()), filter.clone())
            }
        };
        let url = given.or_else(|| sdk.endpoint_url().map(str::to_owned));
        let host = service.name().to_lowercase();
        let url = url.unwrap_or_else(|| format!("https://{host}.{region}.amazonaws.com"));
        Ok(Self {
            client,
            endpoint_info: AwsEndpointInfo { url, bundle: trust.location.clone(), service },
            expiry,
        })
    }
}

/// Returns the custom AWS endpoint URL from the provider spec, or else from the `AWS_ENDPOINT_URL*` environment
/// variables. The SDK reads the same variables, but mistakes an empty one for an endpoint.
fn endpoint(spec: &Query) -> Option<String> {
    let own = format!("AWS_ENDPOINT_URL_{}", spec.target.service().name());
    let variables = || env_var(&own).or_else(|| env_var("AWS_ENDPOINT_URL"));
    spec.endpoint.clone().or_else(variables)
}

/// Builds an instance metadata client for the endpoint set in the environment, or else the standard endpoint.
fn build_imds_client() -> imds::Client {
    let direct = ProviderConfig::without_region().with_http_client(proxy::client_without_proxy());
    let builder = imds::Client::builder().configure(&direct);
    let builder = match env_var("AWS_EC2_METADATA_SERVICE_ENDPOINT") {
        Some(_) => builder,
        None => builder.endpoint(IMDS_ENDPOINT).expect("the constant is a valid URL"),
    };
    builder.build()
}

#[expect(clippy::disallowed_methods, reason = "credentials expire by the wall clock")]
fn now() -> SystemTime {
    SystemTime::now()
}

impl Provider {
    async fn poll(&self) -> Result<Seeds, AwsPollError> {
        let cached = self.session.borrow().clone().filter(Session::has_valid_credentials);
        let session = match cached {
            Some(session) => session,
            None => {
                let session = Session::open(&self.spec).await?;
                self.session.send_replace(Some(session.clone()));
                session
            }
        };
        let port = self.spec.port.map_or(self.default_port, u16::from);
        let seeds = match &session.client {
            Client::Ec2(client, filter) => {
                instances::list(client, filter, port, &session.endpoint_info).await
            }
            Client::Ecs(client, filter) => {
                ecs_tasks::list(client, filter, port, &session.endpoint_info).await
            }
        };
        if matches!(&seeds, Err(AwsPollError { session: error::AwsSessionAction::Renew, .. })) {
            self.session.send_replace(None);
        }
        seeds
    }
}

#[async_trait]
impl Discover for Provider {
    async fn discover(&self) -> Result<Seeds, DiscoverError> {
        let timed_out = || {
            AwsPollError::new(
                FailureKind::Unavailable,
                &format!("timed out: not all result pages were received within {POLL_TIMEOUT:?}"),
            )
        };
        let seeds = timeout(POLL_TIMEOUT, Box::pin(self.poll())).await.unwrap_or_else(|_| Err(timed_out()));
        into_discover_result(seeds)
    }

    fn cadence(&self) -> Cadence {
        CADENCE
    }
}

/// Converts the result of a poll to the provider's public result type.
fn into_discover_result(seeds: Result<Seeds, AwsPollError>) -> Result<Seeds, DiscoverError> {
    seeds.map_err(|e| DiscoverError { provider: NAME, kind: e.kind, message: e.message })
}

fn timeouts() -> TimeoutConfig {
    TimeoutConfig::builder()
        .connect_timeout(CONNECT_TIMEOUT)
        .operation_attempt_timeout(ATTEMPT_TIMEOUT)
        .operation_timeout(OPERATION_TIMEOUT)
        .build()
}

/// Returns the retry policy: three attempts per page. Further retries are left to the next poll, to limit the load on
/// EC2.
fn retries() -> RetryConfig {
    RetryConfig::standard()
        .with_max_attempts(3)
        .with_initial_backoff(Duration::from_millis(300))
        .with_max_backoff(Duration::from_secs(3))
}
