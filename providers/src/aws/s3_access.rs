//! Gives an S3 client the region, the credentials and the trust settings that `provider=aws` would use.

use std::time::SystemTime;

use aws_config::Region;

use super::{
    ca_bundle::AwsCaBundle,
    credentials::{self, CredentialSources},
    env_and_profile::Settings,
    metadata, region,
    spec::{Credentials, Service},
};

/// The region that S3-compatible servers expect unless they are configured otherwise.
const COMPATIBLE_REGION: &str = "us-east-1";

/// What a client needs to call S3. It holds secrets, and so does not implement `Debug`.
#[doc(hidden)]
#[non_exhaustive]
pub struct S3Access {
    /// The region to sign requests for.
    pub region: String,
    /// The custom endpoint, if there is one.
    pub endpoint: Option<String>,
    /// The path of the custom CA bundle, if there is one.
    pub ca_bundle: Option<String>,
    /// The id of the access key.
    pub key_id: String,
    /// The secret of the access key.
    pub secret_key: String,
    /// The session token of temporary credentials.
    pub token: Option<String>,
    /// When temporary credentials expire.
    pub expiry: Option<SystemTime>,
}

impl S3Access {
    /// Queries the standard credential chain. A missing `region` or `endpoint` is detected.
    ///
    /// # Errors
    /// Returns one line with the cause and its fix, if there is no region or there are no credentials.
    pub async fn resolve(region: Option<&str>, endpoint: Option<&str>) -> Result<Self, String> {
        let service = Service::S3;
        let settings = Settings::read(None).await;
        let trust = AwsCaBundle::read(&settings).map_err(|error| error.message)?;
        let metadata = metadata::client(&settings);
        let endpoint = endpoint.map(str::to_owned).or_else(|| Settings::endpoint_variable(service.name()));
        let endpoint = endpoint.or_else(|| settings.value("endpoint_url").map(str::to_owned));
        let region = match region {
            Some(region) => Region::new(region.to_owned()),
            // The region of this instance says nothing about a server outside AWS.
            None if endpoint.as_ref().is_some_and(|url| !url.contains(".amazonaws.com")) => {
                let found = region::find(&settings, &Err(String::new())).await;
                found.unwrap_or(Region::from_static(COMPATIBLE_REGION))
            }
            None => region::find(&settings, &metadata).await.map_err(|error| error.message)?,
        };
        let sources = CredentialSources { settings: &settings, region, trust: &trust, metadata, service };
        let found = Box::pin(credentials::find(&Credentials::Chain, &sources)).await;
        let found = found.map_err(|error| error.message)?;
        Ok(Self {
            region: sources.region.to_string(),
            endpoint,
            ca_bundle: settings.setting("AWS_CA_BUNDLE"),
            key_id: found.access_key_id().to_owned(),
            secret_key: found.secret_access_key().to_owned(),
            token: found.session_token().map(str::to_owned),
            expiry: found.expiry(),
        })
    }
}
