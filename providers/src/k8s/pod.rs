//! Extracts the addresses, state and zone from a pod.

use std::{net::IpAddr, time::SystemTime};

use kube::api::DynamicObject;

use super::client::{NAME, is_object_name};
use crate::{
    host_state::{HostState, LOST_POD},
    sanitize::one_line_excerpt,
    seeds::Instance,
};

/// A node's zone. Since 1.35, Kubernetes copies this label to the node's pods by default.
const ZONE_LABEL: &str = "topology.kubernetes.io/zone";

/// The fields of a pod that discovery uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Pod {
    pub(super) ip: Option<IpAddr>,
    pub(super) host_ip: Option<IpAddr>,
    pub(super) node: Option<String>,
    pub(super) instance: Instance,
    /// True for a StatefulSet's pod with a persistent volume, whose replacement continues with its state.
    pub(super) is_stateful: bool,
    /// The end of the grace period of a pod that is being deleted, and is not ready.
    overdue_at: Option<SystemTime>,
}

impl Pod {
    /// Returns true if the pod can never run again.
    pub(super) fn has_ended(&self) -> bool {
        HostState::of(NAME, &self.instance.state) == HostState::Terminated
    }

    /// Describes the pod. On a dead node, it keeps its phase after its deletion, because no kubelet confirms that.
    pub(super) fn instance_at(&self, now: SystemTime) -> Instance {
        let mut instance = self.instance.clone();
        if self.overdue_at.is_some_and(|at| at <= now) {
            LOST_POD.clone_into(&mut instance.state);
        }
        instance
    }
}

impl From<&DynamicObject> for Pod {
    fn from(pod: &DynamicObject) -> Self {
        let status = |field: &str| pod.data.get("status")?.get(field)?.as_str();
        let node = pod
            .data
            .pointer("/spec/nodeName")
            .and_then(|name| name.as_str());

        let mut owners = pod.metadata.owner_references.iter().flatten();
        let is_in_statefulset = owners.any(|owner| owner.kind == "StatefulSet");
        let volumes = pod
            .data
            .pointer("/spec/volumes")
            .and_then(|volumes| volumes.as_array());
        let has_claim = volumes
            .into_iter()
            .flatten()
            .any(|volume| volume.get("persistentVolumeClaim").is_some());

        let conditions = pod
            .data
            .pointer("/status/conditions")
            .and_then(|it| it.as_array());
        let is_ready = conditions
            .into_iter()
            .flatten()
            .any(|condition| condition["type"] == "Ready" && condition["status"] == "True");
        let deleted_at = pod.metadata.deletion_timestamp.as_ref();
        let overdue_at = if is_ready {
            None
        } else {
            deleted_at.map(|time| time.0.into())
        };

        Self {
            overdue_at,
            is_stateful: is_in_statefulset && has_claim,
            ip: status("podIP").and_then(|ip| ip.parse().ok()),
            host_ip: status("hostIP").and_then(|ip| ip.parse().ok()),
            // The name goes into the URL path of the request for the node's zone, so an unsafe one is dropped.
            node: node.filter(|name| is_object_name(name)).map(str::to_owned),
            instance: Instance {
                id: one_line_excerpt(pod.metadata.uid.as_deref().unwrap_or_default()),
                state: one_line_excerpt(status("phase").unwrap_or_default()),
                zone: zone_label(pod),
            },
        }
    }
}

/// Returns the zone of a pod or a node.
pub(super) fn zone_label(object: &DynamicObject) -> Option<String> {
    let zone = object.metadata.labels.as_ref()?.get(ZONE_LABEL)?;
    if zone.is_empty() {
        return None;
    }
    Some(one_line_excerpt(zone))
}
