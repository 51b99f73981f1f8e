//! Determines the AWS region if the spec names none, from the environment, the shared configuration files, or the
//! platform that the agent runs on (ECS or EC2).

use std::{error::Error, time::Duration};

use aws_config::Region;
use http::{Request, StatusCode, header::HOST};
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::{net::TcpStream, task::JoinSet, time::timeout};

use super::{
    credentials::add_hop_limit_hint, env_and_profile::Settings, error::AwsPollError,
    metadata::MetadataClient, spec::is_region,
};
use crate::{environment::env_var, error_chain::format_error_chain, seeds::FailureKind};

/// The environment variable in which ECS gives a task the URL of its metadata endpoint.
const ECS_METADATA: &str = "ECS_CONTAINER_METADATA_URI_V4";

/// Timeout for fetching task metadata. The service is link-local and responds in milliseconds; the SDK uses the same
/// timeout for instance metadata.
const ECS_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum response size, in bytes. Task metadata is far smaller: a few KiB per container.
const MAX_ECS_RESPONSE_BYTES: usize = 1 << 20;

/// Path of the region in instance metadata.
const METADATA_PATH: &str = "/latest/meta-data/placement/region";

/// The domain of the commercial regions and of GovCloud.
pub(crate) const DEFAULT_DOMAIN: &str = "amazonaws.com";

/// The region prefixes and domains of the other partitions, as in the SDK's private table.
const PARTITIONS: [(&str, &str); 6] = [
    ("cn-", "amazonaws.com.cn"),
    ("eusc-", "amazonaws.eu"),
    ("eu-isoe-", "cloud.adc-e.uk"),
    ("us-iso-", "c2s.ic.gov"),
    ("us-isob-", "sc2s.sgov.gov"),
    ("us-isof-", "csp.hci.ic.gov"),
];

/// Returns the domain of a region's endpoints.
pub(crate) fn domain(region: &Region) -> &'static str {
    let partition = PARTITIONS
        .iter()
        .find(|(prefix, _)| region.as_ref().starts_with(prefix));
    partition.map_or(DEFAULT_DOMAIN, |(_, domain)| domain)
}

pub(crate) fn is_aws_endpoint(url: &str) -> bool {
    let mut domains = PARTITIONS
        .iter()
        .map(|(_, domain)| *domain)
        .chain([DEFAULT_DOMAIN]);
    domains.any(|domain| url.contains(&format!(".{domain}")))
}

/// Tries each source of the region in turn. An invalid value in the environment or the profile gives an error that
/// names its source. A region from ECS or instance metadata is not validated.
pub(crate) async fn find(
    settings: &Settings,
    metadata: &MetadataClient,
) -> Result<Region, AwsPollError> {
    for name in ["AWS_REGION", "AWS_DEFAULT_REGION"] {
        if let Some(value) = env_var(name) {
            return check(name, value);
        }
    }
    if let Some(value) = settings.value("region") {
        let origin = format!("region of the profile `{}`", settings.profile.as_str());
        return check(&origin, value.to_owned());
    }

    // Outside ECS, this sends no request. On ECS, a failure logs a warning, and instance metadata is tried next.
    if let Some(region) = fetch_from_ecs().await {
        return Ok(region);
    }
    let reason = match fetch_from_imds(metadata).await {
        Ok(region) => return Ok(region),
        Err(reason) => reason,
    };

    // Configuration files that cannot be parsed may hold the region, so they are reported instead.
    // Otherwise the failure of instance metadata is quoted, with a hint about its hop limit only if it is a timeout.
    let reason = match &settings.profiles {
        Ok(_) => add_hop_limit_hint(&reason),
        Err(broken) => format!("the AWS configuration files cannot be parsed: {broken}"),
    };
    let message =
        "no region in the spec, AWS_REGION, a profile, ECS or instance metadata: add region=REGION";
    Err(AwsPollError::new(
        FailureKind::Rejected,
        &format!("{message} ({reason})"),
    ))
}

fn check(origin: &str, value: String) -> Result<Region, AwsPollError> {
    if is_region(&value) {
        return Ok(Region::new(value));
    }
    let message =
        format!("{origin} is {value:?}, which is not a valid region: write one like us-east-1");
    Err(AwsPollError::new(FailureKind::Rejected, &message))
}

async fn fetch_from_imds(metadata: &MetadataClient) -> Result<Region, String> {
    if env_var("AWS_EC2_METADATA_DISABLED").is_some_and(|value| value.eq_ignore_ascii_case("true"))
    {
        return Err("AWS_EC2_METADATA_DISABLED disables instance metadata".to_owned());
    }

    let region = metadata
        .as_ref()?
        .get(METADATA_PATH)
        .await
        .map_err(|e| format_error_chain(&e))?;
    Ok(Region::new(String::from(region)))
}

/// Returns the region of the ECS task that the agent runs in; `None` outside ECS or if the request fails.
async fn fetch_from_ecs() -> Option<Region> {
    let uri = env_var(ECS_METADATA)?;
    match timeout(ECS_TIMEOUT, fetch_task_region(&uri)).await {
        Ok(Ok(region)) => Some(region),
        Ok(Err(error)) => {
            tracing::warn!(
                uri,
                %error,
                "the ECS task's metadata does not provide the region"
            );
            None
        }
        Err(_) => {
            tracing::warn!(uri, "the ECS task's metadata does not answer");
            None
        }
    }
}

/// Fetches the region from the task metadata endpoint. The connection is direct, whatever proxy is configured.
async fn fetch_task_region(uri: &str) -> Result<Region, Box<dyn Error + Send + Sync>> {
    let uri: http::Uri = uri
        .parse()
        .map_err(|e| format!("{ECS_METADATA} is not a valid URL: {e}"))?;
    let authority = uri
        .authority()
        .ok_or_else(|| format!("{ECS_METADATA} has no host"))?;

    let addr = (authority.host(), authority.port_u16().unwrap_or(80));
    let stream = TcpStream::connect(addr).await?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    let mut driver = JoinSet::new();
    driver.spawn(connection);

    let request = Request::get(format!("{}/task", uri.path().trim_end_matches('/')))
        .header(HOST, authority.as_str())
        .body(Empty::<&[u8]>::new())?;
    let response = sender.send_request(request).await?;
    if response.status() != StatusCode::OK {
        return Err(format!("HTTP {}", response.status().as_u16()).into());
    }

    let body = Limited::new(response.into_body(), MAX_ECS_RESPONSE_BYTES)
        .collect()
        .await?;
    Ok(parse_task_region(&body.to_bytes())?)
}

/// Parses the region out of `{"TaskARN": "arn:aws:ecs:REGION:ACCOUNT:task/…"}`.
pub(super) fn parse_task_region(body: &[u8]) -> Result<Region, String> {
    let task: serde_json::Value =
        serde_json::from_slice(body).map_err(|e| format!("the response is not valid JSON: {e}"))?;
    let arn = task["TaskARN"]
        .as_str()
        .ok_or("the response has no TaskARN")?;
    match arn.split(':').nth(3) {
        Some(region) if !region.is_empty() => Ok(Region::new(region.to_owned())),
        _ => Err(format!("the TaskARN {arn} has no region")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_region_from_task_metadata() {
        let region_in = |response: &str| {
            parse_task_region(response.as_bytes()).map(|region| region.to_string())
        };

        let arn = "{\"TaskARN\":\"arn:aws:ecs:eu-north-1:1:task/c/t\"}";
        assert_eq!(region_in(arn), Ok("eu-north-1".to_owned()));

        for (response, error) in [
            ("{}", "the response has no TaskARN"),
            (
                "{\"TaskARN\":\"arn:aws\"}",
                "the TaskARN arn:aws has no region",
            ),
        ] {
            assert_eq!(region_in(response), Err(error.to_owned()), "{response:?}");
        }
    }
}
