//! Reads the zones of pods from their nodes (`node_zones=true`), for clusters that do not copy the label to pods.

use std::collections::BTreeMap;

use kube::{
    Api, Client,
    api::{ApiResource, DynamicObject, GroupVersionKind},
};
use tokio::time::timeout;

use super::{
    client::REQUEST_TIMEOUT,
    pod::{Pod, zone_label},
};

/// The zones of the nodes that have been read. A node that could not be read has none.
pub(super) struct NodeZones {
    api: Api<DynamicObject>,
    known: BTreeMap<String, Option<String>>,
}

impl NodeZones {
    pub(super) fn new(client: Client) -> Self {
        let resource = ApiResource::from_gvk(&GroupVersionKind::gvk("", "v1", "Node"));
        Self {
            api: Api::all_with(client, &resource),
            known: BTreeMap::new(),
        }
    }

    /// Gives each pod without a zone that of its node. A failure is only logged, because discovery works without zones.
    pub(super) async fn fill(&mut self, pods: &mut BTreeMap<String, Pod>) {
        for pod in pods.values_mut() {
            if pod.instance.zone.is_some() {
                continue;
            }
            let Some(node) = &pod.node else {
                continue;
            };

            if !self.known.contains_key(node) {
                let zone = self.read(node).await.unwrap_or_else(|error| {
                    tracing::warn!(
                        node,
                        error,
                        "cannot read the zone of a node, which needs the verb `get` on `nodes`"
                    );
                    None
                });
                // A failure is cached too, as "no zone", so this value never asks for the same node twice.
                self.known.insert(node.clone(), zone);
            }
            pod.instance.zone = self.known.get(node).cloned().flatten();
        }
    }

    async fn read(&self, node: &str) -> Result<Option<String>, String> {
        let response = timeout(REQUEST_TIMEOUT, self.api.get_opt(node))
            .await
            .map_err(|elapsed| elapsed.to_string())?;
        let object = response.map_err(|error| error.to_string())?;
        Ok(object.as_ref().and_then(zone_label))
    }
}
