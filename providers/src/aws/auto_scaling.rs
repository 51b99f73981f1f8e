//! Calls the Auto Scaling API.

use std::collections::BTreeMap;

use aws_sdk_autoscaling::{
    Client,
    types::{AutoScalingInstanceDetails, Instance},
};

use super::{
    error::{AwsEndpointInfo, AwsPollError},
    sdk_config,
    spec::{Credentials, Service},
};
use crate::seeds::FailureKind;

/// Maximum number of pages in a listing, at 50 instances each.
const MAX_PAGES: usize = 200;

/// The processes of a group that take part in replacing an unhealthy instance.
const REPLACEMENT_PROCESSES: [&str; 4] = ["Launch", "Terminate", "HealthCheck", "ReplaceUnhealthy"];

/// An instance as its Auto Scaling group sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupInstance {
    /// The group's name.
    pub group: String,
    /// The availability zone.
    pub zone: String,
    /// The lifecycle state, such as `Pending:Wait` or `InService`.
    pub state: String,
    /// True if the group has marked the instance for replacement.
    pub is_unhealthy: bool,
}

/// How a group would treat the report that one of its instances is unhealthy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum GroupState {
    /// It has its desired capacity, and all its instances are healthy and in service.
    Settled,
    /// It is replacing or missing instances, or does not contain that one.
    Changing,
    /// It would act on the report only when a suspended process is resumed.
    Suspended,
    /// Zonal shift is enabled. Only Application Recovery Controller's API shows whether a shift is active.
    MayBeShifted,
}

/// An Auto Scaling client whose region and credentials have been resolved.
pub(super) struct AutoScaling {
    client: Client,
    endpoint: AwsEndpointInfo,
}

impl AutoScaling {
    /// Resolves the region and credentials, and builds a client. A spec's `endpoint` is for EC2, so it is not used
    /// here.
    pub(super) async fn open(
        credentials: &Credentials,
        region: Option<&str>,
    ) -> Result<Self, AwsPollError> {
        let resolved = Box::pin(sdk_config::resolve(
            Service::AutoScaling,
            credentials,
            region,
            None,
        ))
        .await?;

        let mut config = aws_sdk_autoscaling::config::Builder::from(&resolved.sdk);
        if let Some(url) = &resolved.endpoint {
            config = config.endpoint_url(url);
        }

        Ok(Self {
            client: Client::from_conf(config.build()),
            endpoint: resolved.endpoint_info,
        })
    }

    /// Looks up instances by id, or with `None` those of all groups in the region. The caller must pass at most 50 ids.
    pub(super) async fn instances(
        &self,
        ids: Option<Vec<String>>,
    ) -> Result<BTreeMap<String, GroupInstance>, AwsPollError> {
        // A lookup by id must be complete, so there a repeated token runs into the limit. The list of all groups serves
        // only a result that is marked as partial.
        let may_end_early = ids.is_none();
        let mut pages = self
            .client
            .describe_auto_scaling_instances()
            .set_instance_ids(ids)
            .into_paginator()
            .stop_on_duplicate_token(may_end_early)
            .send();

        let mut found = BTreeMap::new();
        for _ in 0..MAX_PAGES {
            let Some(page) = pages.next().await else {
                return Ok(found);
            };
            let page = page.map_err(|e| AwsPollError::from_sdk_error(&e, &self.endpoint))?;
            let instances = page.auto_scaling_instances.unwrap_or_default();
            found.extend(instances.into_iter().filter_map(to_group_instance));
        }

        let message = format!("Auto Scaling returned too many pages: stopped after {MAX_PAGES}");
        Err(AwsPollError::new(FailureKind::Unavailable, &message))
    }

    /// Returns how `group` would treat a report that `instance` is unhealthy. The operator makes such a report only if
    /// the result is `Settled`. A group that is not found counts as `Changing`.
    pub(super) async fn state(
        &self,
        group: &str,
        instance: &str,
    ) -> Result<GroupState, AwsPollError> {
        let request = self
            .client
            .describe_auto_scaling_groups()
            .auto_scaling_group_names(group);
        let response = Box::pin(request.send()).await;
        let response = response.map_err(|e| AwsPollError::from_sdk_error(&e, &self.endpoint))?;
        let Some(group) = response.auto_scaling_groups().first() else {
            return Ok(GroupState::Changing);
        };

        // This API does not show whether a shift away from a zone is active, so a group that allows one may be in one.
        if let Some(policy) = group.availability_zone_impairment_policy()
            && policy.zonal_shift_enabled() != Some(false)
        {
            return Ok(GroupState::MayBeShifted);
        }

        let is_replacement_suspended = group
            .suspended_processes()
            .iter()
            .filter_map(|process| process.process_name())
            .any(|name| REPLACEMENT_PROCESSES.contains(&name));
        if is_replacement_suspended {
            return Ok(GroupState::Suspended);
        }

        let members = group.instances();
        let has_desired_capacity = group.desired_capacity() == i32::try_from(members.len()).ok();
        let has_instance = members
            .iter()
            .any(|member| member.instance_id() == Some(instance));
        if has_desired_capacity && has_instance && members.iter().all(is_healthy_and_in_service) {
            Ok(GroupState::Settled)
        } else {
            Ok(GroupState::Changing)
        }
    }

    pub(super) async fn set_unhealthy(&self, instance: &str) -> Result<(), AwsPollError> {
        let request = self
            .client
            .set_instance_health()
            .instance_id(instance)
            .health_status("Unhealthy");
        Box::pin(request.send())
            .await
            .map(drop)
            .map_err(|e| AwsPollError::from_sdk_error(&e, &self.endpoint))
    }

    /// Restarts the heartbeat timeout of `hook` for `instance`.
    pub(super) async fn extend_hook(
        &self,
        group: &str,
        hook: &str,
        instance: &str,
    ) -> Result<(), AwsPollError> {
        let request = self
            .client
            .record_lifecycle_action_heartbeat()
            .auto_scaling_group_name(group)
            .lifecycle_hook_name(hook)
            .instance_id(instance);
        Box::pin(request.send())
            .await
            .map(drop)
            .map_err(|e| AwsPollError::from_sdk_error(&e, &self.endpoint))
    }

    /// Completes the lifecycle action of `hook`, so that Auto Scaling goes on launching or terminating `instance`.
    pub(super) async fn complete_hook(
        &self,
        group: &str,
        hook: &str,
        instance: &str,
    ) -> Result<(), AwsPollError> {
        let request = self
            .client
            .complete_lifecycle_action()
            .auto_scaling_group_name(group)
            .lifecycle_hook_name(hook)
            .instance_id(instance)
            .lifecycle_action_result("CONTINUE");
        Box::pin(request.send())
            .await
            .map(drop)
            .map_err(|e| AwsPollError::from_sdk_error(&e, &self.endpoint))
    }
}

/// Returns an instance's id and description; `None` if the response lacks its id or its group.
fn to_group_instance(details: AutoScalingInstanceDetails) -> Option<(String, GroupInstance)> {
    let instance = GroupInstance {
        is_unhealthy: has_health(details.health_status(), "Unhealthy"),
        group: details.auto_scaling_group_name?,
        zone: details.availability_zone.unwrap_or_default(),
        state: details.lifecycle_state.unwrap_or_default(),
    };
    Some((details.instance_id?, instance))
}

fn is_healthy_and_in_service(instance: &Instance) -> bool {
    let is_in_service = instance
        .lifecycle_state()
        .is_some_and(|state| state.as_str() == "InService");
    is_in_service && has_health(instance.health_status(), "Healthy")
}

/// Compares a health status, whose case differs between operations.
fn has_health(status: Option<&str>, expected: &str) -> bool {
    status.is_some_and(|status| status.eq_ignore_ascii_case(expected))
}

#[cfg(test)]
mod tests {
    use aws_config::{BehaviorVersion, Region};
    use aws_smithy_runtime_api::client::{
        http::{HttpConnector, HttpConnectorFuture, SharedHttpConnector, http_client_fn},
        orchestrator::{HttpRequest, HttpResponse},
    };

    use super::*;

    /// A lookup by id must be complete, so it follows the tokens up to the limit of 200 pages. The list of all
    /// instances may be partial, so it ends without an error.
    #[tokio::test]
    async fn repeated_page_token_fails_only_a_lookup_by_id() {
        let auto_scaling = client_receiving_empty_pages_with_the_same_token();

        let by_id = Box::pin(auto_scaling.instances(Some(vec!["i-1".to_owned()]))).await;
        assert_eq!(
            by_id.unwrap_err().message,
            "Auto Scaling returned too many pages: stopped after 200"
        );

        let no_id_filter = None;
        let all = Box::pin(auto_scaling.instances(no_id_filter)).await;
        assert!(all.unwrap().is_empty());
    }

    fn client_receiving_empty_pages_with_the_same_token() -> AutoScaling {
        let credentials =
            aws_sdk_autoscaling::config::Credentials::new("any", "any", None, None, "test");
        let config = aws_sdk_autoscaling::Config::builder()
            .behavior_version(BehaviorVersion::latest())
            .region(Region::new("us-east-1"))
            .credentials_provider(credentials)
            .http_client(http_client_fn(|_, _| SharedHttpConnector::new(SameToken)))
            .build();
        AutoScaling {
            client: Client::from_conf(config),
            endpoint: AwsEndpointInfo::default(),
        }
    }

    /// An in-memory endpoint that answers every request with the same page token.
    #[derive(Debug)]
    struct SameToken;

    impl HttpConnector for SameToken {
        fn call(&self, _: HttpRequest) -> HttpConnectorFuture {
            let body = "<DescribeAutoScalingInstancesResponse><DescribeAutoScalingInstancesResult>\
                        <NextToken>t</NextToken>\
                        </DescribeAutoScalingInstancesResult></DescribeAutoScalingInstancesResponse>";
            let status = 200_u16.try_into().unwrap();
            HttpConnectorFuture::ready(Ok(HttpResponse::new(status, body.into())))
        }
    }
}
