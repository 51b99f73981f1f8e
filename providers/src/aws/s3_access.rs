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
#[non_exhaustive]
pub struct S3Access {
    /// The region to sign requests for.
    pub region: String,
    /// The endpoint, unless it is the region's own in `amazonaws.com`.
    pub endpoint: Option<String>,
    /// True for Amazon S3 in any partition, and false for a compatible server.
    pub is_amazon: bool,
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
    /// Returns one line with the cause and its fix, if the CA bundle is unusable, there are no credentials, or Amazon
    /// S3 is used and no valid region is detected. For another server, `us-east-1` is used then. A given `region` is
    /// not validated.
    pub async fn resolve(region: Option<&str>, endpoint: Option<&str>) -> Result<Self, String> {
        let service = Service::S3;
        let settings = Settings::read(None).await;
        let trust = AwsCaBundle::read(&settings).map_err(|error| error.message)?;
        let metadata = metadata::client(&settings);

        let endpoint = endpoint
            .map(str::to_owned)
            .or_else(|| Settings::endpoint_variable(service.name()))
            .or_else(|| settings.value("endpoint_url").map(str::to_owned));
        let is_amazon = endpoint.as_deref().is_none_or(region::is_aws_endpoint);

        let region = match region {
            Some(region) => Region::new(region.to_owned()),
            // The region of this instance says nothing about a server outside AWS.
            None if !is_amazon => {
                // This disables only EC2 instance metadata. The environment, the profile and ECS are still consulted.
                let no_metadata = Err(String::new());
                let found = region::find(&settings, &no_metadata).await;
                found.unwrap_or(Region::from_static(COMPATIBLE_REGION))
            }
            None => region::find(&settings, &metadata)
                .await
                .map_err(|error| error.message)?,
        };
        let endpoint = endpoint
            .or_else(|| partition_endpoint(&region, settings.endpoint_variant(false).dual_stack));

        let sources = CredentialSources {
            settings: &settings,
            region,
            trust: &trust,
            metadata,
            service,
        };
        let found = Box::pin(credentials::find(&Credentials::Chain, &sources)).await;
        let found = found.map_err(|error| error.message)?;

        Ok(Self {
            region: sources.region.to_string(),
            endpoint,
            is_amazon,
            ca_bundle: settings.setting("AWS_CA_BUNDLE"),
            key_id: found.access_key_id().to_owned(),
            secret_key: found.secret_access_key().to_owned(),
            token: found.session_token().map(str::to_owned),
            expiry: found.expiry(),
        })
    }
}

/// Returns the S3 endpoint of a region outside `amazonaws.com`, and `None` for the others.
fn partition_endpoint(region: &Region, is_dual_stack: bool) -> Option<String> {
    let domain = region::domain(region);
    if domain == region::DEFAULT_DOMAIN {
        return None;
    }

    let host = if is_dual_stack { "s3.dualstack" } else { "s3" };
    Some(format!("https://{host}.{region}.{domain}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A region under `amazonaws.com` needs no explicit endpoint.
    #[test]
    fn endpoint_is_in_the_partition_of_the_region() {
        for (name, is_dual_stack, expected) in [
            ("eu-west-1", false, None),
            ("us-gov-west-1", true, None),
            (
                "cn-north-1",
                true,
                Some("https://s3.dualstack.cn-north-1.amazonaws.com.cn"),
            ),
            (
                "eusc-de-east-1",
                false,
                Some("https://s3.eusc-de-east-1.amazonaws.eu"),
            ),
            (
                "us-isob-east-1",
                false,
                Some("https://s3.us-isob-east-1.sc2s.sgov.gov"),
            ),
        ] {
            let endpoint = partition_endpoint(&Region::new(name), is_dual_stack);

            assert_eq!(endpoint.as_deref(), expected, "{name}");
            if let Some(url) = &endpoint {
                assert!(
                    region::is_aws_endpoint(url),
                    "{url} must not count as a third-party S3 service"
                );
            }
        }
    }
}
