//! Tests which clusters a spec without `ecs_cluster` searches.

use std::collections::BTreeMap;

use chronik_providers::{Discover, Seeds, Spec};
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::{
    aws::REGION_AND_CREDENTIALS,
    http_double::{HttpDouble, Reply, Request},
};

const CLUSTERS_IN_ACCOUNT: usize = 40;

/// The account has 40 ECS clusters. To save API calls, a refresh searches only those in which the last poll found
/// servers, and one other.
#[tokio::test]
async fn refresh_searches_the_matching_clusters_and_one_more() {
    let server_clusters = ["3", "20"];
    let account = Account::polled_with_servers_in(&server_clusters).await;
    let calls_before = account.ecs.requests();

    let refreshes = 10;
    for _ in 0..refreshes {
        assert_eq!(
            account.refreshed_ips().await,
            server_clusters.map(task_ip_in)
        );
    }

    let list_clusters_calls = 1;
    let searches = refreshes * (server_clusters.len() + 1);
    let calls_per_search = ["ListTasks", "DescribeTasks"].len();
    assert_eq!(
        account.ecs.requests() - calls_before,
        list_clusters_calls + searches * calls_per_search
    );
}

/// A refresh searches the ECS clusters with known servers, and one of the others in turn.
#[tokio::test]
async fn refresh_finds_another_cluster_within_one_round() {
    let old_cluster = "3";
    let new_cluster = "1";
    let account = Account::polled_with_servers_in(&[old_cluster]).await;

    account.run_task_with_role(new_cluster, "server");
    for _ in 0..CLUSTERS_IN_ACCOUNT {
        account.provider.refresh().await.unwrap();
    }

    assert_eq!(
        account.refreshed_ips().await,
        [task_ip_in(new_cluster), task_ip_in(old_cluster)]
    );
}

/// Unlike a refresh, `discover` searches every ECS cluster of the account.
#[tokio::test]
async fn discover_finds_another_cluster_at_once() {
    let old_cluster = "3";
    let new_cluster = "20";
    let account = Account::polled_with_servers_in(&[old_cluster]).await;

    account.run_task_with_role(new_cluster, "server");
    let seeds = account.provider.discover().await.unwrap();

    assert_eq!(
        ips(&seeds),
        [task_ip_in(old_cluster), task_ip_in(new_cluster)]
    );
}

/// A refresh normally searches few ECS clusters. If the only one with a known server is deleted, a single refresh must
/// still find the server in another.
#[tokio::test]
async fn refresh_follows_the_tasks_out_of_a_deleted_cluster() {
    let old_cluster = "3";
    let new_cluster = "20";
    let account = Account::polled_with_servers_in(&[old_cluster]).await;

    account.run_task_with_role(new_cluster, "server");
    account.delete_cluster(old_cluster);

    assert_eq!(account.refreshed_ips().await, [task_ip_in(new_cluster)]);
}

/// The tag `role` of each cluster's only task. A cluster's name is the last byte of that task's address.
type Roles = BTreeMap<String, &'static str>;

struct Account {
    roles: watch::Sender<Roles>,
    ecs: HttpDouble,
    provider: Box<dyn Discover>,
}

impl Account {
    /// Creates an account with servers in `clusters`, and polls it once.
    async fn polled_with_servers_in(clusters: &[&str]) -> Self {
        let (roles, current) = watch::channel(Roles::new());
        let ecs = HttpDouble::start(move |request, _| reply(request, &current.borrow()));
        let url = ecs.url();
        let spec = format!(
            "provider=aws service=ecs tag.role=server endpoint={url} {REGION_AND_CREDENTIALS}"
        );
        let provider = Spec::parse(&spec).unwrap().connect(7946).unwrap();
        let account = Self {
            roles,
            ecs,
            provider,
        };

        for number in 1..=CLUSTERS_IN_ACCOUNT {
            account.run_task_with_role(&number.to_string(), "web");
        }
        for cluster in clusters {
            account.run_task_with_role(cluster, "server");
        }

        account.provider.discover().await.unwrap();
        account
    }

    fn run_task_with_role(&self, cluster: &str, role: &'static str) {
        self.roles.send_modify(|roles| {
            roles.insert(cluster.to_owned(), role);
        });
    }

    fn delete_cluster(&self, cluster: &str) {
        self.roles.send_modify(|roles| {
            roles.remove(cluster);
        });
    }

    async fn refreshed_ips(&self) -> Vec<String> {
        ips(&self.provider.refresh().await.unwrap())
    }
}

fn task_ip_in(cluster: &str) -> String {
    format!("10.0.0.{cluster}")
}

fn ips(seeds: &Seeds) -> Vec<String> {
    seeds
        .addrs
        .iter()
        .map(|addr| addr.ip().to_string())
        .collect()
}

fn reply(request: &Request, roles: &Roles) -> Reply {
    let respond = |status, body: Value| Reply::Response(status, "", body.to_string());
    let input: Value = serde_json::from_str(&request.body).unwrap();

    let Some(cluster) = input["cluster"].as_str() else {
        return respond(200, json!({"clusterArns": Vec::from_iter(roles.keys())}));
    };
    let Some(role) = roles.get(cluster) else {
        return respond(400, json!({"__type": "ClusterNotFoundException"}));
    };
    if input["tasks"].is_null() {
        return respond(200, json!({"taskArns": [cluster]}));
    }

    let address = json!({"name": "privateIPv4Address", "value": task_ip_in(cluster)});
    let task = json!({
        "taskArn": cluster,
        "lastStatus": "RUNNING",
        "tags": [{"key": "role", "value": role}],
        "attachments": [{"details": [address]}],
    });
    respond(200, json!({"tasks": [task]}))
}
