//! Implements `provider=k8s`, which finds pods through the Kubernetes API. It accepts go-discover's keys, but also
//! lists pods that are not ready, because no server is ready before the cluster has been bootstrapped.

mod client;
mod node_zones;
mod pod;
mod pod_watch;
mod statefulset;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    num::NonZeroU16,
    path::PathBuf,
    sync::{Arc, OnceLock},
    time::{Duration, SystemTime},
};

use async_trait::async_trait;

pub use self::statefulset::StatefulSet;
use self::{
    client::{NAME, is_object_name},
    pod::Pod,
    pod_watch::{PodQuery, PodWatch},
};
use crate::{
    discover::{Cadence, Discover, ListKind, Presence},
    expand_path::expand_path,
    host_state::LOST_POD,
    registration::{Registration, Source},
    seeds::{DiscoverError, Seeds},
    spec::{
        error::SpecError,
        keys::{Keys, Schema},
    },
};

/// This provider's entry in the registry.
pub(crate) const REGISTRATION: Registration = Registration {
    schema: &Schema {
        provider: NAME,
        keys: &[
            "kubeconfig",
            "namespace",
            "label_selector",
            "field_selector",
            "host_network",
            "node_zones",
            "port",
        ],
        secrets: &[],
    },
    read: |keys| Ok(Arc::new(PodSpec::read(keys)?)),
};

/// Poll intervals. Both are short, because a poll only reads the result of the watch.
const CADENCE: Cadence = Cadence {
    floor: Duration::from_millis(500),
    settled: Duration::from_secs(2),
    rationed: false,
};

/// The validated values of a `k8s` spec.
#[derive(Debug, Clone)]
struct PodSpec {
    query: PodQuery,
    /// True to use the address of each pod's node instead of the pod's own.
    host_network: bool,
    port: Option<NonZeroU16>,
}

impl PodSpec {
    fn read(mut keys: Keys) -> Result<Self, SpecError> {
        let kubeconfig: Option<PathBuf> = match keys.take_optional("kubeconfig") {
            Some(text) => {
                let path = expand_path(&text);
                Some(path.map_err(|problem| keys.bad_value("kubeconfig", &text, problem))?)
            }
            None => None,
        };

        let namespace = keys.take_optional("namespace");
        if let Some(namespace) = &namespace
            && !is_object_name(namespace)
        {
            let remedy = "use lower-case letters, digits and `-`";
            return Err(keys.bad_value("namespace", namespace, remedy));
        }

        let host_network = keys.take_bool("host_network")?.unwrap_or(false);
        let query = PodQuery {
            kubeconfig,
            namespace,
            labels: keys.take_optional("label_selector"),
            fields: keys.take_optional("field_selector"),
            node_zones: keys.take_bool("node_zones")?.unwrap_or(false),
        };
        Ok(Self {
            query,
            host_network,
            port: keys.take_port()?,
        })
    }
}

impl Source for PodSpec {
    fn connect(&self, default_port: u16) -> Result<Box<dyn Discover>, SpecError> {
        let port = self.port.map_or(default_port, NonZeroU16::get);
        Ok(Box::new(Provider {
            spec: self.clone(),
            port,
            watch: OnceLock::new(),
        }))
    }

    fn check_files(&self) -> Result<Vec<String>, String> {
        if let Some(path) = &self.query.kubeconfig {
            client::read_kubeconfig(path)?;
        }
        Ok(Vec::new())
    }
}

/// The `k8s` provider. Its first poll starts the watch.
struct Provider {
    spec: PodSpec,
    port: u16,
    watch: OnceLock<PodWatch>,
}

#[async_trait]
impl Discover for Provider {
    async fn discover(&self) -> Result<Seeds, DiscoverError> {
        let pods = self
            .watch
            .get_or_init(|| PodWatch::start(self.spec.query.clone()))
            .pods()
            .await?;
        Ok(seeds(&pods, self.spec.host_network, self.port))
    }

    fn list_kind(&self) -> ListKind {
        ListKind::Instances
    }

    fn cadence(&self) -> Cadence {
        CADENCE
    }

    async fn implied_place(&self) -> Option<String> {
        let query = &self.spec.query;
        if query.namespace.is_some() {
            return None;
        }

        let client = client::connect(query.kubeconfig.as_deref()).await.ok()?;
        Some(client.default_namespace().to_owned())
    }

    /// Any UID that the namespace lacks is gone, even one from another cluster. That is too weak for
    /// [`Discover::confirms_termination`].
    async fn presence(&self, ids: &[String]) -> Result<BTreeMap<String, Presence>, DiscoverError> {
        let selected = Box::pin(self.spec.query.list()).await?;
        let all_uids = Box::pin(self.spec.query.all_uids()).await?;

        let found = ids
            .iter()
            .map(|uid| (uid.clone(), presence(uid, &selected, &all_uids)));
        Ok(found.collect())
    }

    async fn inventory(&self) -> Result<Seeds, DiscoverError> {
        let pods = Box::pin(self.spec.query.list()).await?;
        Ok(Seeds {
            warnings: pending(&pods),
            ..seeds(&pods, self.spec.host_network, self.port)
        })
    }
}

/// Says whether the pod `uid` can run again. One of a StatefulSet with volumes can, under another UID.
fn presence(uid: &str, selected: &BTreeMap<String, Pod>, all_uids: &BTreeSet<String>) -> Presence {
    if selected.values().any(|pod| pod.is_stateful) {
        return Presence::Exists;
    }

    let has_ended = selected
        .values()
        .any(|pod| pod.instance.id == uid && pod.has_ended());
    if has_ended || !all_uids.contains(uid) {
        Presence::Gone
    } else {
        Presence::Exists
    }
}

/// Returns a warning for each pod that has yet to start. Its volume may hold data.
fn pending(pods: &BTreeMap<String, Pod>) -> Vec<String> {
    let pending = pods
        .iter()
        .filter(|(_, pod)| pod.ip.is_none() && !pod.has_ended());
    pending
        .map(|(name, _)| format!("the pod {name} has no address yet"))
        .collect()
}

/// Returns the addresses of the pods that have one. A pod that has ended is skipped, because its address may have been
/// given to another pod.
fn seeds(pods: &BTreeMap<String, Pod>, host_network: bool, port: u16) -> Seeds {
    #[expect(
        clippy::disallowed_methods,
        reason = "Kubernetes dates a deletion by the wall clock"
    )]
    let now = SystemTime::now();

    let mut seeds = Seeds::default();
    for pod in pods.values().filter(|pod| !pod.has_ended()) {
        let ip = if host_network { pod.host_ip } else { pod.ip };
        let Some(ip) = ip else {
            continue;
        };

        let addr = SocketAddr::new(ip, port);
        let instance = pod.instance_at(now);
        if !seeds.instances.contains_key(&addr) {
            seeds.addrs.push(addr);
        } else if instance.state == LOST_POD {
            // Another pod has its address by now.
            continue;
        }
        seeds.instances.insert(addr, instance);
    }
    seeds
}

#[cfg(test)]
mod tests {
    use kube::api::DynamicObject;
    use serde_json::json;

    use super::*;
    use crate::Spec;

    #[test]
    fn lists_pods_that_are_starting_but_not_those_that_have_ended() {
        let metadata = json!({"uid": "u", "labels": {"topology.kubernetes.io/zone": "a"}});
        let mut pods = BTreeMap::new();
        for (name, status) in [
            (
                "initializing",
                json!({"phase": "Pending", "podIP": "10.1.0.1", "hostIP": "10.0.0.1"}),
            ),
            (
                "running",
                json!({"phase": "Running", "podIP": "fd00::2", "hostIP": "10.0.0.1"}),
            ),
            ("unscheduled", json!({"phase": "Pending"})),
            (
                "ended",
                json!({"phase": "Failed", "podIP": "10.1.0.4", "hostIP": "10.0.0.4"}),
            ),
        ] {
            let pod = parse_pod(json!({"metadata": metadata, "status": status}));
            pods.insert(name.to_owned(), pod);
        }

        let host_network = false;
        let port = 7946;
        let found = seeds(&pods, host_network, port);
        assert_eq!(addr_strings(&found), ["10.1.0.1:7946", "[fd00::2]:7946"]);
        assert_eq!(found.instances[&found.addrs[0]].zone.as_deref(), Some("a"));

        // On the host's network, the initializing and the running pod share the address of their node.
        let host_network = true;
        let port = 1;
        let found = seeds(&pods, host_network, port);
        assert_eq!(addr_strings(&found), ["10.0.0.1:1"]);

        let warnings = pending(&pods);
        assert_eq!(warnings, ["the pod unscheduled has no address yet"]);
    }

    #[test]
    fn pod_is_lost_once_it_is_not_ready_and_past_its_deletion_time() {
        for (deleted, is_ready, expected) in [
            (Some("2020-01-01T00:00:00Z"), "False", LOST_POD),
            (Some("2020-01-01T00:00:00Z"), "True", "Running"),
            (Some("2999-01-01T00:00:00Z"), "False", "Running"),
            (None, "False", "Running"),
        ] {
            let conditions = json!([{"type": "Ready", "status": is_ready}]);
            let pod = parse_pod(json!({
                "metadata": {"uid": "u", "deletionTimestamp": deleted},
                "status": {"phase": "Running", "podIP": "10.1.0.1", "conditions": conditions},
            }));

            let found = seeds(&[("pod".to_owned(), pod)].into(), false, 7946);

            assert_eq!(found.instances[&found.addrs[0]].state, expected);
        }
    }

    fn addr_strings(seeds: &Seeds) -> Vec<String> {
        seeds.addrs.iter().map(ToString::to_string).collect()
    }

    fn parse_pod(pod: serde_json::Value) -> Pod {
        let object: DynamicObject = serde_json::from_value(pod).unwrap();
        Pod::from(&object)
    }

    #[test]
    fn pod_is_gone_once_it_is_deleted_or_has_ended() {
        let evicted =
            parse_pod(json!({"metadata": {"uid": "evicted"}, "status": {"phase": "Failed"}}));
        let pods_matching_selector = BTreeMap::from([("pod".to_owned(), evicted)]);
        let uids_in_namespace = BTreeSet::from(["evicted", "relabelled"].map(str::to_owned));
        let presence_of = |uid: &str| presence(uid, &pods_matching_selector, &uids_in_namespace);

        assert_eq!(presence_of("deleted"), Presence::Gone);
        assert_eq!(presence_of("evicted"), Presence::Gone);

        // This pod no longer matches the selector, but is still in the namespace.
        assert_eq!(presence_of("relabelled"), Presence::Exists);
    }

    /// A StatefulSet with volumes recreates a deleted pod with its data, so that pod counts as existing. The provider
    /// infers the kind of workload from the surviving pods.
    #[test]
    fn pod_of_a_statefulset_with_volumes_may_return() {
        let owner =
            json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "a", "uid": "a"});
        let stateful = json!({
            "metadata": {"uid": "survivor", "ownerReferences": [owner]},
            "spec": {"volumes": [{"persistentVolumeClaim": {"claimName": "state"}}]},
        });
        let stateless = json!({"metadata": {"uid": "survivor"}});

        for (survivor, expected) in [(stateful, Presence::Exists), (stateless, Presence::Gone)] {
            let pods = BTreeMap::from([("pod".to_owned(), parse_pod(survivor.clone()))]);

            // The namespace no longer has the deleted pod, and may have just lost the survivor too.
            for uids_in_namespace in [BTreeSet::from(["survivor".to_owned()]), BTreeSet::new()] {
                let deleted_pod = presence("deleted-uid", &pods, &uids_in_namespace);

                assert_eq!(deleted_pod, expected, "{survivor}, {uids_in_namespace:?}");
            }
        }
    }

    #[test]
    fn accepts_go_discover_specs_and_names_invalid_values() {
        Spec::parse(
            r#"provider=k8s namespace=db label_selector="app=etcd,tier in (a, b)" host_network=T"#,
        )
        .unwrap();

        for (spec, value) in [
            ("namespace=../secrets", "../secrets"),
            ("host_network=maybe", "maybe"),
        ] {
            let error = Spec::parse(&format!("provider=k8s {spec}"))
                .unwrap_err()
                .to_string();
            assert!(error.contains(value), "{spec}: {error}");
        }
    }

    #[test]
    fn invalid_kubeconfig_is_reported_without_its_content() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("kubeconfig");
        std::fs::write(&path, "users: [{name: a, user: {token: s3cret}\n").unwrap();

        let error = Spec::parse(&format!("provider=k8s kubeconfig={}", path.display()))
            .unwrap()
            .check_files();

        let error = error.unwrap_err();
        assert!(error.contains("not a valid kubeconfig"), "{error}");
        assert!(!error.contains("s3cret"), "{error}");
    }
}
