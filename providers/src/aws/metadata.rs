//! Creates the client for the EC2 instance metadata service (IMDS).

use aws_config::{imds, provider_config::ProviderConfig};

use super::{env_and_profile::Settings, proxy};

/// A client, or the reason why the settings allow none. That matters only if instance metadata is needed.
pub(super) type MetadataClient = Result<imds::Client, String>;

/// Builds a client for the endpoint that the environment or the profile selects. The SDK reads the same settings, but
/// mistakes an empty variable for a value.
pub(super) fn client(settings: &Settings) -> MetadataClient {
    let endpoint = endpoint(
        settings.setting("AWS_EC2_METADATA_SERVICE_ENDPOINT"),
        settings.setting("AWS_EC2_METADATA_SERVICE_ENDPOINT_MODE"),
    )?;

    // A proxy could see the role's keys, or reply with its own.
    let direct = ProviderConfig::without_region().with_http_client(proxy::client_without_proxy());
    let builder = imds::Client::builder()
        .configure(&direct)
        .endpoint(&endpoint);
    builder.map(imds::client::Builder::build).map_err(|_| {
        format!(
            "the instance metadata endpoint {endpoint:?} is not a URL: correct \
             AWS_EC2_METADATA_SERVICE_ENDPOINT"
        )
    })
}

fn endpoint(given: Option<String>, mode: Option<String>) -> Result<String, String> {
    match (given, mode.as_deref().map(str::to_lowercase).as_deref()) {
        (Some(url), _) => Ok(url),
        (None, None | Some("ipv4")) => Ok("http://169.254.169.254".to_owned()),
        (None, Some("ipv6")) => Ok("http://[fd00:ec2::254]".to_owned()),
        (None, Some(other)) => Err(format!(
            "AWS_EC2_METADATA_SERVICE_ENDPOINT_MODE is {other:?}: write IPv4 or IPv6"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mode_selects_the_address_unless_an_endpoint_is_given() {
        let endpoint =
            |url: Option<&str>, mode: &str| endpoint(url.map(str::to_owned), Some(mode.to_owned()));

        assert_eq!(endpoint(None, "IPv4").unwrap(), "http://169.254.169.254");
        assert_eq!(endpoint(None, "IPv6").unwrap(), "http://[fd00:ec2::254]");
        assert_eq!(
            endpoint(Some("http://[::1]:1"), "IPv4").unwrap(),
            "http://[::1]:1"
        );

        let error = endpoint(None, "6").unwrap_err();
        assert!(error.contains("write IPv4 or IPv6"), "{error}");
    }
}
