//! Resolves the region, the credentials and the endpoint from which an SDK client is built.

use std::time::{Duration, SystemTime};

use aws_config::{
    AppName, BehaviorVersion, Region, SdkConfig, retry::RetryConfig, timeout::TimeoutConfig,
};

use super::{
    ca_bundle::AwsCaBundle,
    credentials::{self, CredentialSources},
    env_and_profile::Settings,
    error::{AwsEndpointInfo, AwsPollError},
    metadata, region,
    spec::{Credentials, Service},
};

/// Timeout for connecting to an AWS endpoint. A handshake within a region takes milliseconds. Three attempts of this
/// length, with backoff, fit into [`OPERATION_TIMEOUT`].
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);

/// Timeout for one request attempt. Listing 270 instances takes 1.4 s against moto (an AWS mock written in Python),
/// mostly spent in moto itself; a full page has 1000 instances.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for one page, including retries: two attempts that hang and the start of a third. The SDK sets no limit by
/// default.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(12);

/// Everything that a client of one service needs.
pub(super) struct ResolvedConfig {
    pub(super) sdk: SdkConfig,
    /// The endpoint from the spec or the environment, which the client must be given.
    pub(super) endpoint: Option<String>,
    pub(super) endpoint_info: AwsEndpointInfo,
    /// Expiry time of the credentials; `None` if they do not expire.
    pub(super) expiry: Option<SystemTime>,
}

/// Resolves the configuration for `service`. A missing `region` or `endpoint` is detected.
pub(super) async fn resolve(
    service: Service,
    credentials: &Credentials,
    region: Option<&str>,
    endpoint: Option<&str>,
) -> Result<ResolvedConfig, AwsPollError> {
    let settings = Settings::read(credentials.profile()).await;
    let trust = AwsCaBundle::read(&settings)?;
    let metadata = metadata::client(&settings);
    let region = match region {
        Some(region) => Region::new(region.to_owned()),
        None => region::find(&settings, &metadata).await?,
    };

    let sources = CredentialSources {
        settings: &settings,
        region: region.clone(),
        trust: &trust,
        metadata,
        service,
    };
    let credentials = credentials::find(credentials, &sources).await?;
    let expiry = credentials.expiry();

    let endpoint = endpoint
        .map(str::to_owned)
        .or_else(|| Settings::endpoint_variable(service.name()));
    // Dual-stack and FIPS are turned off for a custom endpoint, because the SDK rejects that combination.
    let variant = settings.endpoint_variant(endpoint.is_some());
    let loader = aws_config::defaults(BehaviorVersion::latest())
        .region(region.clone())
        .credentials_provider(credentials)
        .profile_name(settings.profile.as_str())
        .use_dual_stack(variant.dual_stack)
        .use_fips(variant.fips)
        .timeout_config(timeouts())
        .retry_config(retries())
        .app_name(AppName::new("chronik-agent").expect("letters and a hyphen are allowed"));
    let sdk = trust.apply(loader).load().await;

    // The SDK chooses the URL itself. This one is only for error messages.
    let url = endpoint
        .clone()
        .or_else(|| sdk.endpoint_url().map(str::to_owned));
    let host = service.name().to_lowercase().replace(' ', "");
    let url = url.unwrap_or_else(|| format!("https://{host}.{region}.{}", region::domain(&region)));
    let endpoint_info = AwsEndpointInfo {
        url,
        bundle: trust.location.clone(),
        service,
    };

    Ok(ResolvedConfig {
        sdk,
        endpoint,
        endpoint_info,
        expiry,
    })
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
