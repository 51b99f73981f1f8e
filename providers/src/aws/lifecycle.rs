//! Reads this EC2 instance's termination notices, and completes its Auto Scaling lifecycle hook.

use aws_config::imds::{self, client::error::ImdsError};
use aws_sdk_autoscaling::Client;
use serde_json::Value;

use super::{
    env_and_profile::Settings,
    error::AwsPollError,
    metadata, sdk_config,
    spec::{Credentials, Service},
};
use crate::{error_chain::format_error_chain, provider_trait::TerminationNotice};

/// The lifecycle of the EC2 instance that this process runs on. The region and credentials come from the standard AWS
/// chain.
#[derive(Debug)]
pub struct Ec2Lifecycle {
    metadata: imds::Client,
}

impl Ec2Lifecycle {
    /// Reads the AWS settings, without using the network.
    ///
    /// # Errors
    /// The settings for instance metadata are invalid.
    pub async fn new() -> Result<Self, String> {
        metadata::client(&Settings::read(None).await).map(|metadata| Self { metadata })
    }

    /// Returns the notice that this instance is about to be terminated, if there is one. A spot instance that is only
    /// stopped or hibernated returns with its data, so it has none.
    ///
    /// # Errors
    /// Instance metadata cannot be read.
    pub async fn termination_notice(&self) -> Result<Option<TerminationNotice>, String> {
        if self.read("autoscaling/target-lifecycle-state").await?.is_some_and(|it| it.ends_with("Terminated"))
        {
            return Ok(Some(TerminationNotice::AutoScaling));
        }
        Ok(self.spot_termination_time().await?.map(|_| TerminationNotice::SpotInterruption))
    }

    /// Returns the `time` of the notice that this spot instance will be terminated, such as `2017-09-18T08:22:00Z`, or
    /// `None` if there is no notice. The text is not validated.
    ///
    /// # Errors
    /// Instance metadata cannot be read.
    pub async fn spot_termination_time(&self) -> Result<Option<String>, String> {
        let spot = self.read("spot/instance-action").await?.unwrap_or_default();
        let spot: Value = serde_json::from_str(&spot).unwrap_or_default();
        Ok((spot["action"] == "terminate").then(|| spot["time"].as_str().unwrap_or_default().to_owned()))
    }

    /// Lets Auto Scaling continue to terminate this instance. Does nothing if the instance is in no group.
    ///
    /// # Errors
    /// A request failed, or the hook is not waiting for this instance.
    pub async fn complete_hook(&self, hook: &str) -> Result<(), String> {
        let instance = self.read("instance-id").await?.ok_or("instance metadata has no instance id")?;
        Box::pin(complete_hook(&instance, hook)).await.map_err(|error| error.message)
    }

    /// Reads an item of the instance metadata; `None` if it does not exist.
    async fn read(&self, item: &str) -> Result<Option<String>, String> {
        match Box::pin(self.metadata.get(format!("/latest/meta-data/{item}"))).await {
            Ok(value) => Ok(Some(value.as_ref().trim().to_owned())),
            Err(ImdsError::ErrorResponse(error)) if error.response().status().as_u16() == 404 => Ok(None),
            Err(error) => Err(super::credentials::add_hop_limit_hint(&format_error_chain(&error))),
        }
    }
}

async fn complete_hook(instance: &str, hook: &str) -> Result<(), AwsPollError> {
    let resolved = sdk_config::resolve(Service::AutoScaling, &Credentials::Chain, None, None).await?;
    let config = aws_sdk_autoscaling::config::Builder::from(&resolved.sdk);
    let client =
        Client::from_conf(resolved.endpoint.iter().fold(config, |it, url| it.endpoint_url(url)).build());
    let found = client.describe_auto_scaling_instances().instance_ids(instance).send().await;
    let found = found.map_err(|error| AwsPollError::from_sdk_error(&error, &resolved.endpoint_info))?;
    let Some(group) = found.auto_scaling_instances().first().and_then(|it| it.auto_scaling_group_name())
    else {
        return Ok(());
    };
    let request = client.complete_lifecycle_action().auto_scaling_group_name(group).lifecycle_hook_name(hook);
    let completed = request.instance_id(instance).lifecycle_action_result("CONTINUE").send().await;
    completed.map(drop).map_err(|error| AwsPollError::from_sdk_error(&error, &resolved.endpoint_info))
}
