//! Lists the tasks in each ECS cluster, and extracts the addresses of tasks that have their own IP address.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    time::SystemTime,
};

use aws_sdk_ecs::{
    Client,
    operation::list_tasks::ListTasksError,
    types::{DesiredStatus, Task, TaskField},
};

use super::{
    copy_tags::TagCollector,
    error::{AwsEndpointInfo, AwsPollError},
    spec::EcsTaskFilter,
};
use crate::{
    sanitize::one_line_excerpt,
    seeds::{FailureKind, Instance as InstanceInfo, Seeds},
};

/// Maximum number of API calls per poll, the same as the page limit for EC2 instances.
const MAX_CALLS: usize = 200;

/// Maximum number of tasks that one `DescribeTasks` call accepts.
const MAX_TASKS_PER_CALL: usize = 100;

/// What earlier polls have learnt about the account's clusters, for a spec that names none.
#[derive(Clone, Default)]
pub(crate) struct KnownClusters {
    /// The clusters that had a matching task.
    matching: BTreeSet<String>,
    /// The other clusters that have yet to be searched in this round.
    queued: Vec<String>,
}

/// The state of one poll: the task filter, and the API calls and results so far.
struct EcsTaskPoll<'a> {
    client: &'a Client,
    filter: &'a EcsTaskFilter,
    endpoint: &'a AwsEndpointInfo,
    port: u16,
    calls: usize,
    listing: EcsTaskListing,
    collector: &'a mut TagCollector,
}

/// The accumulated results of the tasks read so far.
#[derive(Default)]
struct EcsTaskListing {
    instances: BTreeMap<SocketAddr, InstanceInfo>,
    /// Number of tasks that are running or have an address.
    tasks: usize,
    /// Number of tasks that have an address, but none of the requested type.
    with_other_address: usize,
    /// When each running task was created.
    launched: BTreeMap<SocketAddr, SystemTime>,
}

/// Lists the ECS tasks that match `filter`, and returns their addresses as seeds. If any API call fails, the whole poll
/// fails: the caller replaces its seed list with the result, so a partial list would lose seeds.
pub(crate) async fn list(
    client: &Client,
    filter: &EcsTaskFilter,
    port: u16,
    endpoint: &AwsEndpointInfo,
    collector: &mut TagCollector,
    known: &mut KnownClusters,
) -> Result<Seeds, AwsPollError> {
    let mut poll = EcsTaskPoll {
        client,
        filter,
        endpoint,
        port,
        calls: 0,
        listing: EcsTaskListing::default(),
        collector,
    };

    if let Some(cluster) = &filter.cluster {
        poll.search(cluster).await?;
    } else {
        poll.search_account(known).await?;
    }
    Ok(poll.listing.into_seeds())
}

impl EcsTaskPoll<'_> {
    /// Searches the clusters that had matching tasks, and one of the others in turn, so that the calls do not grow with
    /// the account. If the former have no such task, it searches all.
    async fn search_account(&mut self, known: &mut KnownClusters) -> Result<(), AwsPollError> {
        for cluster in known.matching.clone() {
            if self.search(&cluster).await? == 0 {
                known.matching.remove(&cluster);
            }
        }

        let searches_all = known.matching.is_empty();
        if searches_all || known.queued.is_empty() {
            known.queued = self.clusters().await?;
            known
                .queued
                .retain(|cluster| !known.matching.contains(cluster));
        }

        while let Some(cluster) = known.queued.pop() {
            if self.search(&cluster).await? > 0 {
                known.matching.insert(cluster);
            }
            if !searches_all {
                break;
            }
        }
        Ok(())
    }

    /// Adds the matching tasks of `cluster` to the listing, and returns their number.
    async fn search(&mut self, cluster: &str) -> Result<usize, AwsPollError> {
        let tasks_before = self.listing.tasks;

        let arns = self.list_task_arns(cluster).await?;
        for batch in arns.chunks(MAX_TASKS_PER_CALL) {
            for task in self.describe(cluster, batch).await? {
                self.listing.add(&task, self.filter, self.port);

                let tags = task.tags().iter().map(|tag| (tag.key(), tag.value()));
                self.collector.add(describe_task(&task).id, tags);
            }
        }
        Ok(self.listing.tasks - tasks_before)
    }

    /// Counts an API call, and fails if it or its next page exceeds the limit: an endpoint that paginates endlessly is broken.
    fn count_call(&mut self, next_token: Option<&str>) -> Result<(), AwsPollError> {
        self.calls += 1;

        let has_next_page = next_token.is_some_and(|token| !token.is_empty());
        let calls_needed = self.calls + usize::from(has_next_page);
        if calls_needed <= MAX_CALLS {
            return Ok(());
        }

        let fix = match self.filter.cluster {
            Some(_) => "check that the endpoint is an ECS API",
            None => "add ecs_cluster=NAME, so that the other clusters are not searched",
        };
        let message = format!("ECS returned too many pages: stopped after {MAX_CALLS}; {fix}");
        Err(AwsPollError::new(FailureKind::Unavailable, &message))
    }

    /// Lists the ARNs of all ECS clusters in the region, for a spec that names none.
    async fn clusters(&mut self) -> Result<Vec<String>, AwsPollError> {
        let mut clusters = Vec::new();
        // A repeated token runs into the limit, instead of ending the list early.
        let mut pages = self
            .client
            .list_clusters()
            .into_paginator()
            .stop_on_duplicate_token(false)
            .send();

        while let Some(page) = pages.next().await {
            let page = page.map_err(|e| AwsPollError::from_sdk_error(&e, self.endpoint))?;
            self.count_call(page.next_token())?;
            clusters.extend(page.cluster_arns.unwrap_or_default());
        }
        Ok(clusters)
    }

    /// Lists the tasks in `cluster` that ECS intends to run, including those that are still starting.
    async fn list_task_arns(&mut self, cluster: &str) -> Result<Vec<String>, AwsPollError> {
        let mut arns = BTreeSet::new();
        let request = self
            .client
            .list_tasks()
            .cluster(cluster)
            .desired_status(DesiredStatus::Running)
            .set_family(self.filter.family.clone());
        let mut pages = request
            .into_paginator()
            .stop_on_duplicate_token(false)
            .send();

        while let Some(page) = pages.next().await {
            // The cluster may have been deleted since it was listed.
            if self.filter.cluster.is_none()
                && let Err(error) = &page
                && let Some(ListTasksError::ClusterNotFoundException(_)) = error.as_service_error()
            {
                self.count_call(None)?;
                return Ok(Vec::new());
            }

            let page = page.map_err(|e| AwsPollError::from_sdk_error(&e, self.endpoint))?;
            self.count_call(page.next_token())?;
            arns.extend(page.task_arns.unwrap_or_default());
        }
        Ok(arns.into_iter().collect())
    }

    async fn describe(
        &mut self,
        cluster: &str,
        arns: &[String],
    ) -> Result<Vec<Task>, AwsPollError> {
        self.count_call(None)?;

        let request = self
            .client
            .describe_tasks()
            .cluster(cluster)
            .set_tasks(Some(arns.to_vec()));
        let response = request.include(TaskField::Tags).send().await;
        let response = response.map_err(|e| AwsPollError::from_sdk_error(&e, self.endpoint))?;

        // A task that has ended since it was listed is `MISSING`. Any other failure may hide one that runs.
        let mut reasons = response
            .failures()
            .iter()
            .filter_map(|failure| failure.reason());
        if let Some(reason) = reasons.find(|reason| *reason != "MISSING") {
            let message = format!("ECS cannot describe a task: {}", one_line_excerpt(reason));
            return Err(AwsPollError::new(FailureKind::Unavailable, &message));
        }
        Ok(response.tasks.unwrap_or_default())
    }
}

impl EcsTaskListing {
    /// Records a task's address, if the task has started and has all the tags in `filter`.
    fn add(&mut self, task: &Task, filter: &EcsTaskFilter, port: u16) {
        let addrs = addrs(task);
        // A task stays pending while its server's container waits for the agent, so it counts once it has an address.
        let has_started = match task.last_status() {
            Some("RUNNING") => true,
            Some("PROVISIONING" | "PENDING" | "ACTIVATING") => !addrs.is_empty(),
            _ => false,
        };
        let has_all_tags = filter
            .tags
            .iter()
            .all(|(key, value)| has_tag(task, key, value));
        if !has_started || !has_all_tags {
            return;
        }

        self.tasks += 1;
        if let Some(ip) = addrs.iter().find(|ip| filter.addr_type.matches(**ip)) {
            let addr = SocketAddr::new(*ip, port);
            self.instances.insert(addr, describe_task(task));
            if task.last_status() == Some("RUNNING")
                && let Some(Ok(time)) = task.created_at.map(SystemTime::try_from)
            {
                self.launched.insert(addr, time);
            }
        } else if !addrs.is_empty() {
            self.with_other_address += 1;
        }
    }

    /// Returns the recorded addresses as seeds, with warnings about the matching tasks that gave no usable address.
    fn into_seeds(self) -> Seeds {
        let Self {
            instances,
            tasks,
            with_other_address,
            launched,
        } = self;
        let without_address = tasks.saturating_sub(instances.len() + with_other_address);

        let mut warnings = Vec::new();
        if without_address > 0 {
            warnings.push(format!(
                "{without_address} of {tasks} tasks have no address of their own: run them in the \
                 network mode awsvpc, or look for their instances with service=ec2"
            ));
        }
        if with_other_address > 0 {
            warnings.push(format!(
                "{with_other_address} of {tasks} tasks have only addresses of another type: \
                 addr_type=public_v6 selects IPv6, and addr_type=private_v4 IPv4"
            ));
        }

        let addrs = instances.keys().copied().collect();
        Seeds {
            addrs,
            valid_for: None,
            warnings,
            instances,
            launched,
            ..Seeds::default()
        }
    }
}

/// Returns the addresses of a task's own network interface, which it has only in the network mode `awsvpc`. An IPv6
/// address is read from both the attachment and the containers, so it may be returned more than once.
fn addrs(task: &Task) -> Vec<IpAddr> {
    let mut texts = Vec::new();
    for attachment in task.attachments() {
        for detail in attachment.details() {
            if matches!(detail.name(), Some("privateIPv4Address" | "ipv6Address"))
                && let Some(text) = detail.value()
            {
                texts.push(text);
            }
        }
    }

    for container in task.containers() {
        let interfaces = container.network_interfaces().iter();
        texts.extend(interfaces.filter_map(|interface| interface.ipv6_address()));
    }

    texts.iter().filter_map(|text| text.parse().ok()).collect()
}

fn has_tag(task: &Task, key: &str, value: &str) -> bool {
    task.tags()
        .iter()
        .any(|tag| tag.key() == Some(key) && tag.value() == Some(value))
}

/// Returns the id, state and availability zone of a task.
fn describe_task(task: &Task) -> InstanceInfo {
    let id = task
        .task_arn()
        .and_then(|arn| arn.rsplit('/').next())
        .unwrap_or_default();
    InstanceInfo {
        id: one_line_excerpt(id),
        state: one_line_excerpt(&task.last_status().unwrap_or_default().to_lowercase()),
        zone: task
            .availability_zone()
            .filter(|zone| !zone.is_empty())
            .map(one_line_excerpt),
    }
}
