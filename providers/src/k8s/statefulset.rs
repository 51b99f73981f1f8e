//! Reads which pods a StatefulSet should have, and moves its rollout past a pod that cannot become ready.

use std::{fmt, ops::Range};

use kube::{
    Api, Client,
    api::{ApiResource, DeleteParams, DynamicObject, GroupVersionKind, Preconditions},
};

use super::client::{self, Access, is_object_name};
use crate::seeds::{DiscoverError, FailureKind};

/// A StatefulSet in the namespace of the default credentials, which in a pod is the pod's own.
pub struct StatefulSet {
    name: String,
    /// The client of the last successful request.
    client: Option<Client>,
}

impl StatefulSet {
    /// Creates a reader for the StatefulSet with this name. It does not use the network yet.
    #[must_use]
    pub fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            client: None,
        }
    }

    /// Asks the API server for the ordinals of the desired pods.
    ///
    /// # Errors
    /// Returns a one-line message that says what failed and how to fix it.
    pub async fn ordinals(&mut self) -> Result<Range<u32>, DiscoverError> {
        let (client, api) = self.connect().await?;
        let access = Access {
            verb: "get",
            resource: "statefulsets",
            namespace: client.default_namespace(),
        };
        let set = access.request(api.get(&self.name)).await?;
        self.client = Some(client);
        Ok(ordinals(&set))
    }

    /// Deletes the pod with this ordinal if a rolling update has yet to replace it. Returns true if it did.
    ///
    /// # Errors
    /// As for [`Self::ordinals`].
    pub async fn delete_if_outdated(&mut self, ordinal: u32) -> Result<bool, DiscoverError> {
        let (client, api) = self.connect().await?;
        let access = |verb, resource| Access {
            verb,
            resource,
            namespace: client.default_namespace(),
        };

        let resource = ApiResource::from_gvk(&GroupVersionKind::gvk("", "v1", "Pod"));
        let pods: Api<DynamicObject> = Api::default_namespaced_with(client.clone(), &resource);
        let name = format!("{}-{ordinal}", self.name);
        let pod = access("get", "pods").request(pods.get(&name)).await?;
        let set = access("get", "statefulsets")
            .request(api.get(&self.name))
            .await?;

        // The pod is kept if this cannot be told, as with the update strategy `OnDelete`.
        let is_outdated = is_outdated(&set, &pod, ordinal) == Some(true);
        if is_outdated {
            // The pod may have been replaced since it was read.
            let same_pod = Preconditions {
                uid: pod.metadata.uid,
                resource_version: None,
            };
            let options = DeleteParams::default().preconditions(same_pod);
            access("delete", "pods")
                .request(pods.delete(&name, &options))
                .await?;
        }

        // `connect` took the stored client, so after a failed request the next call creates a new one.
        self.client = Some(client);
        Ok(is_outdated)
    }

    /// Takes the stored client, or creates one. The caller stores it again only if its requests succeed.
    async fn connect(&mut self) -> Result<(Client, Api<DynamicObject>), DiscoverError> {
        if !is_object_name(&self.name) {
            let message = format!("{:?} is not the name of a StatefulSet", self.name);
            return Err(client::failure(FailureKind::Rejected, message));
        }

        let client = match self.client.take() {
            Some(client) => client,
            None => client::connect(None).await?,
        };
        let resource = ApiResource::from_gvk(&GroupVersionKind::gvk("apps", "v1", "StatefulSet"));
        let api: Api<DynamicObject> = Api::default_namespaced_with(client.clone(), &resource);
        Ok((client, api))
    }
}

fn ordinals(set: &DynamicObject) -> Range<u32> {
    // The API server may omit a value of zero.
    let number = |path| {
        let value = set.data.pointer(path);
        let number = value.and_then(|value| value.as_u64()?.try_into().ok());
        number.unwrap_or(0)
    };

    let start: u32 = number("/spec/ordinals/start");
    start..start.saturating_add(number("/spec/replicas"))
}

/// Tells whether a rolling update has yet to replace `pod`. Returns `None` with the strategy `OnDelete`, which has no
/// partition, or if the revisions cannot be compared.
fn is_outdated(set: &DynamicObject, pod: &DynamicObject, ordinal: u32) -> Option<bool> {
    let partition = set
        .data
        .pointer("/spec/updateStrategy/rollingUpdate/partition")?
        .as_u64()?;
    let status = set.data.get("status")?;
    let labels = pod.metadata.labels.as_ref()?;
    let pod_revision = labels.get("controller-revision-hash")?;

    let is_status_current = status["observedGeneration"].as_i64() == set.metadata.generation;
    // The partition counts from the start ordinal.
    let position = ordinal.checked_sub(ordinals(set).start)?;
    let is_part_of_rollout = u64::from(position) >= partition;
    if !is_status_current || !is_part_of_rollout {
        return Some(false);
    }
    Some(status["updateRevision"].as_str()? != pod_revision)
}

impl fmt::Debug for StatefulSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("StatefulSet").field(&self.name).finish()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn ordinals_and_the_partition_count_from_the_start_ordinal() {
        let set = |spec| -> DynamicObject {
            let status = json!({"updateRevision": "new"});
            from_value(json!({"metadata": {}, "spec": spec, "status": status})).unwrap()
        };
        let pod = from_value(json!({"metadata": {"labels": {"controller-revision-hash": "old"}}}))
            .unwrap();
        let strategy = json!({"rollingUpdate": {"partition": 2}});
        let from_five =
            set(json!({"replicas": 3, "ordinals": {"start": 5}, "updateStrategy": strategy}));

        assert_eq!(ordinals(&set(json!({"replicas": 3}))), 0..3);
        assert_eq!(ordinals(&from_five), 5..8);
        assert_eq!(is_outdated(&from_five, &pod, 6), Some(false));
        assert_eq!(is_outdated(&from_five, &pod, 7), Some(true));
    }

    /// A rolling update replaces the pods of another revision whose ordinal is at least its partition.
    #[test]
    fn only_a_pod_that_the_rollout_would_replace_is_outdated() {
        let pod = from_value(json!({"metadata": {"labels": {"controller-revision-hash": "old"}}}))
            .unwrap();
        let from_ordinal = |partition: u32| json!({"rollingUpdate": {"partition": partition}});
        let pod_ordinal = 1;
        let generation = 2;

        for (strategy, observed_generation, update_revision, expected) in [
            // The rollout of the new revision has reached the pod.
            (from_ordinal(1), generation, "new", Some(true)),
            // The pod's ordinal is below the partition.
            (from_ordinal(2), generation, "new", Some(false)),
            // The pod already has the revision.
            (from_ordinal(0), generation, "old", Some(false)),
            // The controller has not seen the latest spec yet.
            (from_ordinal(0), generation - 1, "new", Some(false)),
            // Without a rolling update, there is no answer.
            (json!({"type": "OnDelete"}), generation, "new", None),
        ] {
            let status = json!({"observedGeneration": observed_generation, "updateRevision": update_revision});
            let set = json!({"metadata": {"generation": generation}, "spec": {"updateStrategy": strategy}, "status": status});

            assert_eq!(
                is_outdated(&from_value(set.clone()).unwrap(), &pod, pod_ordinal),
                expected,
                "{set}"
            );
        }
    }
}
