//! Tests which clusters a spec without `ecs_cluster` searches.

use std::collections::BTreeMap;

use chronik_providers::{Discover, Seeds, Spec};
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::{
    aws::REGION_AND_CREDENTIALS,
    http_double::{HttpDouble, Reply, Request},
};

const CLUSTERS: usize = 40;

/// A first poll has found servers in two of the account's 40 ECS clusters. The task of cluster N has the address
/// 10.0.0.N.
#[tokio::test]
async fn refresh_searches_the_matching_clusters_and_one_more() {
    let account = Account::polled_with_servers_in(&["3", "20"]).await;
    let calls_before = account.ecs.requests();

    for _ in 0..10 {
        assert_eq!(account.refresh().await, ["10.0.0.3", "10.0.0.20"]);
    }

    // The clusters are listed once. Searching one takes two calls, to list and to describe its tasks, so six calls per
    // refresh mean three clusters: the two with servers and one more.
    assert_eq!(account.ecs.requests() - calls_before, 1 + 10 * 6);
}

/// Each refresh searches one further ECS cluster in turn. The task of cluster N has the address 10.0.0.N.
#[tokio::test]
async fn refresh_finds_another_cluster_within_one_round() {
    let account = Account::polled_with_servers_in(&["3"]).await;

    // After the first poll, a server starts in cluster 1. A round is one refresh for each of the account's clusters.
    account.run_task("1", "server");
    for _ in 0..CLUSTERS {
        account.refresh().await;
    }

    assert_eq!(account.refresh().await, ["10.0.0.1", "10.0.0.3"]);
}

/// Unlike a refresh, a full poll searches every ECS cluster. The task of cluster N has the address 10.0.0.N.
#[tokio::test]
async fn discover_finds_another_cluster_at_once() {
    let account = Account::polled_with_servers_in(&["3"]).await;

    account.run_task("20", "server");
    let seeds = account.provider.discover().await.unwrap();

    assert_eq!(ips(&seeds), ["10.0.0.3", "10.0.0.20"]);
}

/// The only ECS cluster with a known server is deleted. The task of cluster N has the address 10.0.0.N.
#[tokio::test]
async fn refresh_follows_the_tasks_out_of_a_deleted_cluster() {
    let account = Account::polled_with_servers_in(&["3"]).await;

    account.run_task("20", "server");
    account.delete_cluster("3");

    assert_eq!(account.refresh().await, ["10.0.0.20"]);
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

        for number in 1..=CLUSTERS {
            account.run_task(&number.to_string(), "web");
        }
        for cluster in clusters {
            account.run_task(cluster, "server");
        }

        account.provider.discover().await.unwrap();
        account
    }

    fn run_task(&self, cluster: &str, role: &'static str) {
        self.roles.send_modify(|roles| {
            roles.insert(cluster.to_owned(), role);
        });
    }

    fn delete_cluster(&self, cluster: &str) {
        self.roles.send_modify(|roles| {
            roles.remove(cluster);
        });
    }

    async fn refresh(&self) -> Vec<String> {
        ips(&self.provider.refresh().await.unwrap())
    }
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

    let address = json!({"name": "privateIPv4Address", "value": format!("10.0.0.{cluster}")});
    let task = json!({
        "taskArn": cluster,
        "lastStatus": "RUNNING",
        "tags": [{"key": "role", "value": role}],
        "attachments": [{"details": [address]}],
    });
    respond(200, json!({"tasks": [task]}))
}
