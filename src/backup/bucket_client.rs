//! Builds the client for S3, GCS or Azure, with its credentials.

use std::{
    fmt,
    path::Path,
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use chronik_os::clock;
use chronik_providers::{S3Access, async_trait, text};
use object_store::{
    Certificate, ClientOptions, CredentialProvider, ObjectStore, RetryConfig,
    aws::{AmazonS3Builder, AmazonS3ConfigKey, AwsCredential, Checksum},
    azure::MicrosoftAzureBuilder,
    gcp::GoogleCloudStorageBuilder,
    multipart::MultipartStore,
};
use tokio::{sync::watch, task::spawn_blocking};

use super::{
    backend::Failure,
    bucket_connector::BucketConnector,
    url::{BucketAddress, Service, check_endpoint},
};

/// Allows for one lost SYN packet.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// AWS credentials are looked up again this often, to follow rotated files and changed roles. EC2 offers new ones at
/// least this long before the old ones expire.
const RENEW_EVERY: Duration = Duration::from_secs(300);

/// Longer than the retries of a signed request.
const RENEW_BEFORE: Duration = Duration::from_secs(120);

pub(super) trait Client: ObjectStore + MultipartStore {}

impl<T: ObjectStore + MultipartStore> Client for T {}

pub(super) async fn connect(
    address: BucketAddress,
    needs_checksums: bool,
) -> Result<Arc<dyn Client>, Failure> {
    // Building a client reads certificates and key files.
    let built = match address.service {
        Service::S3 => {
            let access = resolve(address.region.as_deref(), address.endpoint.as_deref()).await?;
            spawn_blocking(move || s3(&address, access, needs_checksums))
        }
        Service::Gcs => spawn_blocking(move || gcs(&address)),
        Service::Azure => spawn_blocking(move || azure(&address)),
    };
    built.await?
}

/// Builds the S3 client from the `AWS_*` variables and the resolved `access`. `needs_checksums` is true once the store
/// has asked for checksums. Amazon's own S3 gets them unasked. `AWS_CHECKSUM_ALGORITHM` overrides the algorithm.
fn s3(
    address: &BucketAddress,
    access: S3Access,
    needs_checksums: bool,
) -> Result<Arc<dyn Client>, Failure> {
    let mut builder = AmazonS3Builder::new();
    // Object Lock requires checksums, and some other servers reject them.
    if needs_checksums || access.is_amazon {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }

    // The variables are copied one by one, because `AmazonS3Builder::from_env` would mistake an empty variable for a
    // value.
    for (name, value) in std::env::vars_os() {
        let name = name.to_string_lossy().to_lowercase();
        let value = value.to_string_lossy();
        if name.starts_with("aws_")
            && !value.trim().is_empty()
            && let Ok(key) = name.parse()
        {
            builder = builder.with_config(key, value);
        }
    }

    let mut options = options(access.endpoint.as_deref());
    if let Some(endpoint) = &access.endpoint {
        check_endpoint(endpoint)
            .map_err(|rule| Failure::Other(format!("AWS_ENDPOINT_URL {rule}")))?;
        builder = builder.with_config(AmazonS3ConfigKey::S3Endpoint, endpoint);
        // Plain HTTP needs no CA certificates, and loading them fails on a host that has none.
        options = options.with_no_system_certificates(endpoint.starts_with("http:"));
    }
    if let Some(path) = &access.ca_bundle {
        let fix = "correct AWS_CA_BUNDLE";
        let pem = text::read_pem(Path::new(path)).map_err(|error| setup_failure(&error, fix))?;
        let certificates = Certificate::from_pem_bundle(pem.as_bytes())
            .map_err(|error| setup_failure(&error, fix))?;
        for certificate in certificates {
            options = options
                .with_no_system_certificates(true)
                .with_root_certificate(certificate);
        }
    }

    let builder = builder
        .with_bucket_name(&address.bucket)
        .with_region(&access.region);
    let credentials = AwsChain(watch::Sender::new((clock::now(), Arc::new(access))));
    let client = builder
        .with_credentials(Arc::new(credentials))
        // Signing would hash each part a second time, on a thread of the runtime.
        .with_unsigned_payload(true)
        // Not every compatible server implements bulk deletion.
        .with_disable_bulk_delete(true)
        .with_client_options(options)
        .with_retry(retries())
        .build()
        .map_err(|error| setup_failure(&error, "correct the AWS_* variables"))?;
    Ok(Arc::new(client))
}

/// Builds the client for Google Cloud Storage, with the credentials from the environment or the instance.
fn gcs(address: &BucketAddress) -> Result<Arc<dyn Client>, Failure> {
    let mut builder = GoogleCloudStorageBuilder::from_env().with_bucket_name(&address.bucket);
    if let Some(endpoint) = &address.endpoint {
        builder = builder.with_base_url(endpoint.trim_end_matches('/'));
    }
    // Not every compatible server implements bulk deletion.
    let builder = builder.with_disable_bulk_delete(true).with_retry(retries());

    // The metadata server speaks plain HTTP.
    let built = builder
        .with_client_options(options(None).with_allow_http(true))
        .with_http_connector(BucketConnector)
        .build();

    let explain = |error: object_store::Error| {
        if !error.to_string().contains("unknown variant") {
            return setup_failure(&error, "correct GOOGLE_APPLICATION_CREDENTIALS");
        }
        Failure::Other(
            "only Google credentials of the types service_account and authorized_user are \
             supported, not external_account: name such a file in \
             GOOGLE_APPLICATION_CREDENTIALS, or use the instance's service account"
                .to_owned(),
        )
    };
    Ok(Arc::new(built.map_err(explain)?))
}

/// Builds the client for Azure Blob Storage. The account and the endpoint in the URL override those in the environment.
fn azure(address: &BucketAddress) -> Result<Arc<dyn Client>, Failure> {
    let mut builder = MicrosoftAzureBuilder::from_env().with_container_name(&address.bucket);
    if let Some(account) = &address.account {
        builder = builder.with_account(account);
    }
    if let Some(endpoint) = &address.endpoint {
        builder = builder.with_endpoint(endpoint.clone());
    }

    let has_account = builder
        .get_config_value(&object_store::azure::AzureConfigKey::AccountName)
        .is_some();
    let fix = if has_account {
        "correct the AZURE_* variables"
    } else {
        "add ?account=NAME to the URL"
    };

    let built = builder
        .with_client_options(options(address.endpoint.as_deref()))
        .with_http_connector(BucketConnector)
        .with_retry(retries())
        .build();
    Ok(Arc::new(built.map_err(|error| setup_failure(&error, fix))?))
}

/// The default timeout covers a whole download. The callers detect stalls instead.
fn options(endpoint: Option<&str>) -> ClientOptions {
    let is_plain = endpoint.is_some_and(|url| url.starts_with("http:"));
    ClientOptions::new()
        .with_allow_http(is_plain)
        .with_connect_timeout(CONNECT_TIMEOUT)
        .with_timeout_disabled()
}

/// Three retries wait for under a second in total, so that the cause is reported instead of a timeout. `Bucket` retries
/// a throttled request for longer.
fn retries() -> RetryConfig {
    RetryConfig {
        max_retries: 3,
        retry_timeout: Duration::from_secs(60),
        ..RetryConfig::default()
    }
}

fn setup_failure(error: &(dyn std::error::Error + 'static), fix: &str) -> Failure {
    let mut causes = std::iter::successors(Some(error), |error| error.source());
    if causes.any(|cause| cause.to_string().contains("No CA certificates")) {
        return Failure::Other(
            "this host has no CA certificates: install them, or set SSL_CERT_FILE".to_owned(),
        );
    }
    Failure::Other(format!("{error}: {fix}"))
}

async fn resolve(region: Option<&str>, endpoint: Option<&str>) -> Result<S3Access, Failure> {
    // The messages are worded for `--retry-join`.
    let reword = |text: String| {
        text.replace("in the spec, ", "in ")
            .replace("add region=REGION", "add ?region=REGION to the URL")
    };
    Box::pin(S3Access::resolve(region, endpoint))
        .await
        .map_err(|text| Failure::Other(reword(text)))
}

/// The latest credentials from the chain of `provider=aws`, and when they were last looked up.
struct AwsChain(watch::Sender<(Instant, Arc<S3Access>)>);

impl fmt::Debug for AwsChain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AwsChain")
    }
}

#[async_trait]
impl CredentialProvider for AwsChain {
    type Credential = AwsCredential;

    /// Returns the cached credentials, after renewing them if they expire soon or were last looked up [`RENEW_EVERY`]
    /// ago. A failed renewal is an error only if they expire soon.
    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let (looked_up, mut access) = self.0.borrow().clone();
        let must_renew = expires_soon(&access);
        let is_due = clock::now().duration_since(looked_up) > RENEW_EVERY;
        if must_renew || is_due {
            // The time of the lookup is recorded first, so that other requests keep using the valid credentials even if
            // this lookup hangs.
            self.0
                .send_modify(|(looked_up, _)| *looked_up = clock::now());
            match resolve(Some(&access.region), None).await {
                Ok(renewed) => {
                    access = Arc::new(renewed);
                    self.0.send_replace((clock::now(), Arc::clone(&access)));
                }
                Err(failure) if must_renew => {
                    return Err(object_store::Error::Generic {
                        store: "S3",
                        source: Box::new(failure),
                    });
                }
                Err(failure) => {
                    tracing::debug!(%failure, "keeping the previous credentials for S3")
                }
            }
        }

        Ok(Arc::new(AwsCredential {
            key_id: access.key_id.clone(),
            secret_key: access.secret_key.clone(),
            token: access.token.clone(),
        }))
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "credentials expire by the wall clock"
)]
fn expires_soon(access: &S3Access) -> bool {
    access
        .expiry
        .is_some_and(|expiry| expiry < SystemTime::now() + RENEW_BEFORE)
}
