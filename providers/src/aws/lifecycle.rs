//! Reads this EC2 instance's termination notices, and talks to its Auto Scaling group.

use std::collections::BTreeMap;

use aws_config::imds::{self, client::error::ImdsError};
use serde_json::Value;

use super::{
    auto_scaling::{AutoScaling, GroupInstance, GroupState},
    env_and_profile::Settings,
    metadata,
    spec::Credentials,
};
use crate::{discover::TerminationNotice, error_chain::format_error_chain};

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
        let target_state = self.target_state().await?;
        if target_state.is_some_and(|state| state.ends_with("Terminated")) {
            return Ok(Some(TerminationNotice::AutoScaling));
        }

        if self.spot_termination_time().await?.is_some() {
            return Ok(Some(TerminationNotice::SpotInterruption));
        }
        Ok(None)
    }

    /// Returns the `time` of the notice that this spot instance will be terminated, such as `2017-09-18T08:22:00Z`, or
    /// `None` if there is no notice. The text is not validated.
    ///
    /// # Errors
    /// Instance metadata cannot be read.
    pub async fn spot_termination_time(&self) -> Result<Option<String>, String> {
        let spot = self.read("spot/instance-action").await?.unwrap_or_default();
        let spot: Value = serde_json::from_str(&spot).unwrap_or_default();
        if spot["action"] != "terminate" {
            return Ok(None);
        }
        Ok(Some(spot["time"].as_str().unwrap_or_default().to_owned()))
    }

    /// Returns the state to which Auto Scaling is taking this instance, such as `InService` or `Warmed:Stopped`.
    ///
    /// # Errors
    /// Instance metadata cannot be read.
    pub async fn target_state(&self) -> Result<Option<String>, String> {
        self.read("autoscaling/target-lifecycle-state").await
    }

    /// Lets Auto Scaling continue to launch or terminate this instance. Does nothing if the instance is in no group.
    ///
    /// # Errors
    /// A request failed, or the hook is not waiting for this instance.
    pub async fn complete_hook(&self, hook: &str) -> Result<(), String> {
        let Some(own) = self.in_group().await? else {
            return Ok(());
        };
        client()
            .await?
            .complete_hook(&own.group, hook, &self.id().await?)
            .await
            .map_err(|error| error.message)
    }

    /// Sends a heartbeat for `hook` if this instance's state in its group ends with `state`, such as `Pending:Wait`. A hook then
    /// holds for up to 100 times its heartbeat timeout, and at most for 48 hours.
    ///
    /// # Errors
    /// A request failed.
    pub async fn extend_hook(&self, hook: &str, state: &str) -> Result<(), String> {
        let Some(own) = self
            .in_group()
            .await?
            .filter(|own| own.state.ends_with(state))
        else {
            return Ok(());
        };
        client()
            .await?
            .extend_hook(&own.group, hook, &self.id().await?)
            .await
            .map_err(|error| error.message)
    }

    /// Returns this instance as its group sees it, or `None` if no group lists it.
    ///
    /// # Errors
    /// A request failed.
    pub async fn in_group(&self) -> Result<Option<GroupInstance>, String> {
        let id = self.id().await?;
        let mut instances = Self::group_instances(std::slice::from_ref(&id)).await?;
        Ok(instances.remove(&id))
    }

    /// Looks up 1 to 50 instances by id. Those that are in no group are omitted.
    ///
    /// # Errors
    /// A request failed.
    pub async fn group_instances(
        ids: &[String],
    ) -> Result<BTreeMap<String, GroupInstance>, String> {
        client()
            .await?
            .instances(Some(ids.to_vec()))
            .await
            .map_err(|error| error.message)
    }

    /// Returns how this instance's group would treat a report about `instance`.
    ///
    /// # Errors
    /// A request failed.
    pub async fn group_state(&self, instance: &str) -> Result<GroupState, String> {
        let Some(own) = self.in_group().await? else {
            return Ok(GroupState::Changing);
        };
        client()
            .await?
            .state(&own.group, instance)
            .await
            .map_err(|error| error.message)
    }

    /// Marks `instance` as unhealthy, so that its group terminates and replaces it.
    ///
    /// # Errors
    /// A request failed.
    pub async fn report_unhealthy(instance: &str) -> Result<(), String> {
        client()
            .await?
            .set_unhealthy(instance)
            .await
            .map_err(|error| error.message)
    }

    async fn id(&self) -> Result<String, String> {
        Ok(self
            .read("instance-id")
            .await?
            .ok_or("instance metadata has no instance id")?)
    }

    /// Reads an item of the instance metadata; `None` if it does not exist.
    async fn read(&self, item: &str) -> Result<Option<String>, String> {
        match Box::pin(self.metadata.get(format!("/latest/meta-data/{item}"))).await {
            Ok(value) => Ok(Some(value.as_ref().trim().to_owned())),
            Err(ImdsError::ErrorResponse(error)) if error.response().status().as_u16() == 404 => {
                Ok(None)
            }
            Err(error) => Err(super::credentials::add_hop_limit_hint(&format_error_chain(
                &error,
            ))),
        }
    }
}

async fn client() -> Result<AutoScaling, String> {
    AutoScaling::open(&Credentials::Chain, None)
        .await
        .map_err(|error| error.message)
}
