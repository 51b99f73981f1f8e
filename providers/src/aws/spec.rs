//! Defines the keys of `provider=aws`, and parses their values into a query: which machines to list, in which region,
//! and with which credentials.

use std::{collections::BTreeMap, net::IpAddr, num::NonZeroU16};

use aws_sdk_ec2::types::InstanceStateName;

use super::copy_tags::CopyTags;
use crate::{
    secret::SecretSource,
    spec::{
        error::SpecError,
        keys::{Keys, Schema},
    },
};

/// The provider's name, as in `provider=NAME`.
pub(crate) const NAME: &str = "aws";

/// The accepted keys, documented in `docs/reference/providers.md`. The access key id is not secret in itself, but is
/// redacted because logs do not need it.
pub(crate) const SCHEMA: Schema = Schema {
    provider: NAME,
    keys: &[
        "tag_key",
        "tag_value",
        "tag.KEY",
        "service",
        "ecs_cluster",
        "ecs_family",
        "region",
        "addr_type",
        "endpoint",
        "access_key_id",
        "secret_access_key",
        "session_token",
        "profile",
        "states",
        "port",
        "page_size",
        "copy_tags",
    ],
    secrets: &["access_key_id", "secret_access_key", "session_token"],
};

/// The largest page size that EC2 allows, which minimises the number of calls.
const MAX_PAGE_SIZE: i32 = 1000;

/// The smallest page size that EC2 allows.
const MIN_PAGE_SIZE: i32 = 5;

/// The validated values of an AWS spec.
#[derive(Clone)]
pub(crate) struct Query {
    /// The machines to look for.
    pub(crate) target: AwsQueryTarget,
    /// The region; `None` to detect it on the first poll.
    pub(crate) region: Option<String>,
    /// URL of the service; `None` for the region's standard endpoint.
    pub(crate) endpoint: Option<String>,
    /// The source of the credentials for API calls.
    pub(crate) credentials: Credentials,
    /// The port to use with every discovered address; `None` for the gossip port.
    pub(crate) port: Option<NonZeroU16>,
    /// The tags that become member tags.
    pub(super) copy_tags: CopyTags,
}

/// The machines to look for.
#[derive(Clone)]
pub(crate) enum AwsQueryTarget {
    /// EC2 instances (`service=ec2`).
    Instances(Ec2InstanceFilter),
    /// ECS tasks (`service=ecs`).
    Tasks(EcsTaskFilter),
}

impl AwsQueryTarget {
    /// Returns the AWS service that lists these machines.
    pub(crate) fn service(&self) -> Service {
        match self {
            Self::Instances(_) => Service::Ec2,
            Self::Tasks(_) => Service::Ecs,
        }
    }
}

/// An AWS service that the agent calls.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Service {
    /// EC2, which lists instances.
    #[default]
    Ec2,
    /// EC2 when asked for volumes, which needs another permission.
    Ec2Volumes,
    /// ECS, which lists tasks.
    Ecs,
    /// Auto Scaling, which has the lifecycle hooks.
    AutoScaling,
    /// S3, which stores backups.
    S3,
}

impl Service {
    /// Returns the service's name for use in messages.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Ec2 | Self::Ec2Volumes => "EC2",
            Self::Ecs => "ECS",
            Self::AutoScaling => "Auto Scaling",
            Self::S3 => "S3",
        }
    }

    /// Returns the IAM permissions that the API calls need.
    pub(crate) fn permission(self) -> &'static str {
        match self {
            Self::Ec2 => "ec2:DescribeInstances",
            Self::Ec2Volumes => "ec2:DescribeVolumes",
            Self::Ecs => {
                "ecs:ListTasks, ecs:DescribeTasks and, without ecs_cluster, ecs:ListClusters"
            }
            Self::AutoScaling => "for this Auto Scaling action",
            Self::S3 => "access to the bucket",
        }
    }
}

/// A filter for EC2 instances.
#[derive(Clone)]
pub(crate) struct Ec2InstanceFilter {
    /// The tags that an instance must all have, as keys and values. Never empty.
    pub(crate) tags: BTreeMap<String, String>,
    /// The instance states to include.
    pub(crate) states: Vec<InstanceStateName>,
    /// The type of address to use as the seed.
    pub(crate) addr_type: AddrType,
    /// Number of instances requested per page.
    pub(crate) page_size: i32,
}

/// The states of an instance that keeps its volumes, and runs again once it is started.
pub(super) const STOPPED: [InstanceStateName; 2] =
    [InstanceStateName::Stopping, InstanceStateName::Stopped];

impl Ec2InstanceFilter {
    /// Widens the filter to stopped instances.
    pub(super) fn including_stopped(&self) -> Self {
        let mut widened = self.clone();
        let missing = STOPPED
            .into_iter()
            .filter(|state| !self.states.contains(state));
        widened.states.extend(missing);
        widened
    }

    /// Widens the filter to every state but `terminated`.
    pub(crate) fn unless_terminated(self) -> Self {
        use InstanceStateName::{Pending, Running, ShuttingDown, Stopped, Stopping};
        Self {
            states: vec![Pending, Running, Stopping, Stopped, ShuttingDown],
            ..self
        }
    }
}

/// A filter for running ECS tasks.
#[derive(Clone)]
pub(crate) struct EcsTaskFilter {
    /// The tags that a task must all have, as keys and values.
    pub(crate) tags: BTreeMap<String, String>,
    /// Name or ARN of the ECS cluster to search; `None` for all clusters.
    pub(crate) cluster: Option<String>,
    /// The task definition family; `None` for any.
    pub(crate) family: Option<String>,
    /// The type of address to use as the seed.
    pub(crate) addr_type: AddrType,
}

/// The source of AWS credentials.
#[derive(Clone)]
pub(crate) enum Credentials {
    /// An access key that the spec contains or refers to.
    Keys(AccessKeys),
    /// A profile in the shared configuration files. It takes precedence over the environment.
    Profile(String),
    /// The standard AWS credential chain: the first source that has credentials.
    Chain,
}

impl Credentials {
    /// Returns the profile name, if the spec gives one.
    pub(crate) fn profile(&self) -> Option<&str> {
        match self {
            Self::Profile(name) => Some(name),
            Self::Keys(_) | Self::Chain => None,
        }
    }
}

/// An access key.
#[derive(Clone)]
pub(crate) struct AccessKeys {
    /// The value of `access_key_id`.
    pub(crate) id: SecretSource,
    /// The value of `secret_access_key`.
    pub(crate) secret: SecretSource,
    /// The value of `session_token`, which only temporary keys have.
    pub(crate) token: Option<SecretSource>,
}

/// The type of instance address to use as a seed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AddrType {
    /// The private IPv4 address of the primary interface.
    PrivateV4,
    /// The public IPv4 address.
    PublicV4,
    /// Every unique local IPv6 address (fc00::/7) of every interface.
    PrivateV6,
    /// Every IPv6 address of every interface, as in go-discover.
    PublicV6,
}

impl AddrType {
    const ALL: [Self; 4] = [
        Self::PrivateV4,
        Self::PublicV4,
        Self::PrivateV6,
        Self::PublicV6,
    ];

    /// Returns true if `ip` can be an address of this type.
    pub(crate) fn matches(self, ip: IpAddr) -> bool {
        match (ip, self) {
            (IpAddr::V4(_), Self::PrivateV4 | Self::PublicV4) | (IpAddr::V6(_), Self::PublicV6) => {
                true
            }
            (IpAddr::V6(ip), Self::PrivateV6) => ip.is_unique_local(),
            _ => false,
        }
    }

    /// Returns the `addr_type` value that selects this type in a spec.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::PrivateV4 => "private_v4",
            Self::PublicV4 => "public_v4",
            Self::PrivateV6 => "private_v6",
            Self::PublicV6 => "public_v6",
        }
    }
}

impl Query {
    /// Parses and validates the values of a spec.
    pub(crate) fn read(mut keys: Keys) -> Result<Self, SpecError> {
        let target = match keys.take_optional("service").as_deref() {
            None | Some("ec2") => AwsQueryTarget::Instances(Ec2InstanceFilter::read(&mut keys)?),
            Some("ecs") => AwsQueryTarget::Tasks(EcsTaskFilter::read(&mut keys)?),
            Some(other) => {
                let remedy = "is not a supported service: write service=ec2 or service=ecs";
                return Err(keys.bad_value("service", other, remedy));
            }
        };
        Ok(Self {
            target,
            region: region(&mut keys)?,
            endpoint: endpoint(&mut keys)?,
            credentials: credentials(&mut keys)?,
            port: keys.take_port()?,
            copy_tags: CopyTags::read(&mut keys)?,
        })
    }
}

impl Ec2InstanceFilter {
    pub(crate) fn read(keys: &mut Keys) -> Result<Self, SpecError> {
        reject_keys(keys, ["ecs_cluster", "ecs_family"], "ecs")?;
        let tags = tags(keys)?;
        if tags.is_empty() {
            let problem = "no tag to look for: add tag_key=KEY tag_value=VALUE, or tag.KEY=VALUE";
            return Err(keys.conflict(problem));
        }

        Ok(Self {
            tags,
            states: states(keys)?,
            addr_type: addr_type(keys)?,
            page_size: page_size(keys)?,
        })
    }
}

impl EcsTaskFilter {
    fn read(keys: &mut Keys) -> Result<Self, SpecError> {
        reject_keys(keys, ["states", "page_size"], "ec2")?;

        let addr_type = addr_type(keys)?;
        if addr_type == AddrType::PublicV4 {
            return Err(keys.conflict(
                "ECS does not list the public IPv4 addresses of tasks: leave addr_type out",
            ));
        }

        let tags = tags(keys)?;
        let family = keys.take_optional("ecs_family");
        if tags.is_empty() && family.is_none() {
            let problem =
                "no task to look for: add ecs_family=NAME, or tag_key=KEY tag_value=VALUE";
            return Err(keys.conflict(problem));
        }

        Ok(Self {
            tags,
            cluster: keys.take_optional("ecs_cluster"),
            family,
            addr_type,
        })
    }
}

/// Fails if the spec sets one of the keys in `others`. These keys are valid only for `service` (EC2 or ECS), which is
/// not the service that the spec selects.
fn reject_keys(keys: &mut Keys, others: [&'static str; 2], service: &str) -> Result<(), SpecError> {
    for key in others {
        let value = keys.take_optional(key);
        if value.is_some() {
            return Err(keys.conflict(format!(
                "{key} belongs to service={service}: leave it out, or change service"
            )));
        }
    }
    Ok(())
}

/// Takes the tags to look for: every `tag.KEY=VALUE`, and the one that `tag_key` and `tag_value` give.
fn tags(keys: &mut Keys) -> Result<BTreeMap<String, String>, SpecError> {
    let mut tags = keys.take_prefixed("tag.");

    // An empty `tag_key` counts as missing, but an empty `tag_value` is a value, because a tag may have one.
    match (keys.take_optional("tag_key"), keys.take("tag_value")) {
        (Some(key), Some(value)) => {
            if tags.contains_key(&key) {
                return Err(keys.conflict(format!(
                    "tag_key={key} and tag.{key} name the same tag: keep one"
                )));
            }
            tags.insert(key, value);
        }
        (Some(key), None) => {
            return Err(keys.conflict(format!("tag_key={key} needs a value: add tag_value=VALUE")));
        }
        (None, Some(_)) => {
            return Err(keys.conflict("tag_value needs the tag's name: add tag_key=KEY"));
        }
        (None, None) => {}
    }
    Ok(tags)
}

fn states(keys: &mut Keys) -> Result<Vec<InstanceStateName>, SpecError> {
    let Some(list) = keys.take_optional("states") else {
        return Ok(vec![InstanceStateName::Running]);
    };

    let mut states = Vec::new();
    for name in list.split(',').map(str::trim) {
        let state = InstanceStateName::try_parse(name).map_err(|_| {
            let known = InstanceStateName::values().join(", ");
            keys.bad_value(
                "states",
                name,
                format!("is not an instance state: the states are {known}"),
            )
        })?;
        states.push(state);
    }
    Ok(states)
}

fn region(keys: &mut Keys) -> Result<Option<String>, SpecError> {
    let region = keys.take_optional("region");
    match &region {
        Some(text) if !is_region(text) => Err(keys.bad_value(
            "region",
            text,
            "is not a valid region: write one like us-east-1",
        )),
        _ => Ok(region),
    }
}

/// Returns true if `text` has only characters that are valid in a region, which becomes part of a host name.
pub(crate) fn is_region(text: &str) -> bool {
    text.bytes()
        .all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-')
}

fn endpoint(keys: &mut Keys) -> Result<Option<String>, SpecError> {
    let Some(url) = keys.take_optional("endpoint") else {
        return Ok(None);
    };
    if !is_valid_endpoint(&url) {
        let remedy = "is not a valid endpoint: write https://HOST[:PORT][/PATH] or http://…";
        return Err(keys.bad_value("endpoint", &url, remedy));
    }
    Ok(Some(url))
}

/// Returns true for an HTTP or HTTPS URL with a host, and with neither a user nor a query.
fn is_valid_endpoint(url: &str) -> bool {
    let Ok(uri) = url.parse::<http::Uri>() else {
        return false;
    };

    let is_http = matches!(uri.scheme_str(), Some("http" | "https"));
    let has_host = uri.host().is_some_and(|host| !host.is_empty());
    let has_user = uri
        .authority()
        .is_some_and(|authority| authority.as_str().contains('@'));
    is_http && has_host && !has_user && uri.query().is_none()
}

fn credentials(keys: &mut Keys) -> Result<Credentials, SpecError> {
    let profile = keys.take_optional("profile");
    let id = SecretSource::take(keys, "access_key_id")?;
    let secret = SecretSource::take(keys, "secret_access_key")?;
    let token = SecretSource::take(keys, "session_token")?;

    let problem = match (profile, id, secret, token) {
        (None, Some(id), Some(secret), token) => {
            return Ok(Credentials::Keys(AccessKeys { id, secret, token }));
        }
        (Some(profile), None, None, None) => return Ok(Credentials::Profile(profile)),
        (None, None, None, None) => return Ok(Credentials::Chain),
        (Some(_), ..) => {
            "profile and access keys are mutually exclusive: keep profile, or access_key_id and \
             secret_access_key"
        }
        (None, Some(_), None, _) => "access_key_id cannot be used alone: add secret_access_key",
        (None, None, Some(_), _) => "secret_access_key cannot be used alone: add access_key_id",
        (None, None, None, Some(_)) => {
            "session_token needs access keys: add access_key_id and secret_access_key"
        }
    };
    Err(keys.conflict(problem))
}

fn addr_type(keys: &mut Keys) -> Result<AddrType, SpecError> {
    let Some(name) = keys.take_optional("addr_type") else {
        return Ok(AddrType::PrivateV4);
    };

    let addr_type = AddrType::ALL
        .into_iter()
        .find(|addr_type| addr_type.name() == name);
    addr_type.ok_or_else(|| {
        let known = AddrType::ALL.map(AddrType::name).join(", ");
        let remedy = format!("is not an address type: the types are {known}");
        keys.bad_value("addr_type", &name, remedy)
    })
}

fn page_size(keys: &mut Keys) -> Result<i32, SpecError> {
    let Some(text) = keys.take_optional("page_size") else {
        return Ok(MAX_PAGE_SIZE);
    };
    let size = text
        .parse()
        .ok()
        .filter(|size| (MIN_PAGE_SIZE..=MAX_PAGE_SIZE).contains(size));
    size.ok_or_else(|| {
        let remedy = format!(
            "is not a valid EC2 page size: use a number from {MIN_PAGE_SIZE} to {MAX_PAGE_SIZE}"
        );
        keys.bad_value("page_size", &text, remedy)
    })
}
