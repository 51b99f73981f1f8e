//! Lists the running tasks in each ECS cluster, and extracts the addresses of tasks that have their own IP address.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{Ipv4Addr, SocketAddr},
};

use aws_sdk_ecs::{
    Client,
    types::{DesiredStatus, Task, TaskField},
};

use super::{
    failure::{Failure, Way},
    spec::Tasks,
};
use crate::{
    discovery::{FailureKind, Instance as Facts, Seeds},
    line::short,
};

/// Maximum number of API calls per poll, the same as the page limit for EC2 instances.
const MAX_CALLS: usize = 200;

/// The state of one poll: the task filter, and the number of API calls made so far.
struct Poll<'a> {
    client: &'a Client,
    sought: &'a Tasks,
    way: &'a Way,
    calls: usize,
}

/// The accumulated results of the tasks read so far.
#[derive(Default)]
struct Listing {
    instances: BTreeMap<SocketAddr, Facts>,
    /// Number of tasks.
    tasks: usize,
}

/// Fetches all matching tasks from ECS. If any call fails, the whole poll fails, because a partial list would make the
/// caller forget the remaining seeds.
pub(crate) async fn list(client: &Client, sought: &Tasks, port: u16, way: &Way) -> Result<Seeds, Failure> {
    let mut poll = Poll { client, sought, way, calls: 0 };
    let clusters = match &sought.cluster {
        Some(cluster) => vec![cluster.clone()],
        None => poll.clusters().await?,
    };
    let mut listing = Listing::default();
    for cluster in clusters {
        let arns = poll.tasks_of(&cluster).await?;
        for arns in arns.chunks(100) {
            for task in poll.describe(&cluster, arns).await? {
                listing.add(&task, sought, port);
            }
        }
    }
    Ok(listing.into_seeds())
}

impl Poll<'_> {
    /// Counts an API call, and fails above the limit: an endpoint that paginates endlessly is broken.
    fn call(&mut self) -> Result<(), Failure> {
        self.calls += 1;
        if self.calls > MAX_CALLS {
            let sentence =
                format!("ECS returned too many pages: stopped after {MAX_CALLS}; is the endpoint ECS?");
            return Err(Failure::new(FailureKind::Unavailable, &sentence));
        }
        Ok(())
    }

    async fn clusters(&mut self) -> Result<Vec<String>, Failure> {
        let (mut clusters, mut token) = (Vec::new(), None);
        loop {
            self.call()?;
            let page = self.client.list_clusters().set_next_token(token).send().await;
            let page = page.map_err(|e| Failure::of_call(&e, self.way))?;
            clusters.extend(page.cluster_arns.unwrap_or_default());
            token = page.next_token.filter(|next| !next.is_empty());
            if token.is_none() {
                return Ok(clusters);
            }
        }
    }

    async fn tasks_of(&mut self, cluster: &str) -> Result<Vec<String>, Failure> {
        let (mut arns, mut token) = (BTreeSet::new(), None);
        loop {
            self.call()?;
            let question = self.client.list_tasks().cluster(cluster).desired_status(DesiredStatus::Running);
            let question = question.set_family(self.sought.family.clone()).set_next_token(token);
            let page = question.send().await.map_err(|e| Failure::of_call(&e, self.way))?;
            arns.extend(page.task_arns.unwrap_or_default());
            token = page.next_token.filter(|next| !next.is_empty());
            if token.is_none() {
                return Ok(arns.into_iter().collect());
            }
        }
    }

    async fn describe(&mut self, cluster: &str, arns: &[String]) -> Result<Vec<Task>, Failure> {
        self.call()?;
        let question = self.client.describe_tasks().cluster(cluster).set_tasks(Some(arns.to_vec()));
        let answer = question.include(TaskField::Tags).send().await;
        Ok(answer.map_err(|e| Failure::of_call(&e, self.way))?.tasks.unwrap_or_default())
    }
}

impl Listing {
    fn add(&mut self, task: &Task, sought: &Tasks, port: u16) {
        let has = |(key, value): (&String, &String)| {
            task.tags().iter().any(|tag| tag.key() == Some(key) && tag.value() == Some(value))
        };
        // A task that is about to start has no address yet.
        if !sought.tags.iter().all(has) || task.last_status() != Some("RUNNING") {
            return;
        }
        self.tasks += 1;
        let details = task.attachments().iter().flat_map(|attachment| attachment.details());
        let addr =
            details.filter(|detail| detail.name() == Some("privateIPv4Address")).find_map(|it| it.value());
        if let Some(ip) = addr.and_then(|addr| addr.parse::<Ipv4Addr>().ok()) {
            self.instances.insert((ip, port).into(), facts(task));
        }
    }

    fn into_seeds(self) -> Seeds {
        let Self { instances, tasks } = self;
        let bare = tasks - instances.len().min(tasks);
        let warning = format!(
            "{bare} of {tasks} tasks have no address of their own: run them in the network mode awsvpc, or look for their \
             instances with service=ec2"
        );
        let addrs = instances.keys().copied().collect();
        let warnings = (bare > 0).then_some(warning).into_iter().collect();
        Seeds { addrs, valid_for: None, warnings, instances }
    }
}

/// Returns the id, state and availability zone of a task.
fn facts(task: &Task) -> Facts {
    let id = task.task_arn().and_then(|arn| arn.rsplit('/').next()).unwrap_or_default();
    Facts {
        id: short(id),
        state: short(&task.last_status().unwrap_or_default().to_lowercase()),
        zone: task.availability_zone().filter(|zone| !zone.is_empty()).map(short),
    }
}
