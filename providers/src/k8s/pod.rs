//! Extracts the addresses, state and zone from a pod.

use std::net::IpAddr;

use kube::api::DynamicObject;

use crate::{provider_trait::Instance, sanitize::one_line_excerpt};

/// The label that Kubernetes copies from a pod's node.
const ZONE_LABEL: &str = "topology.kubernetes.io/zone";

/// The fields of a pod that discovery uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Pod {
    pub(super) ip: Option<IpAddr>,
    pub(super) host_ip: Option<IpAddr>,
    pub(super) instance: Instance,
}

impl From<&DynamicObject> for Pod {
    fn from(pod: &DynamicObject) -> Self {
        let status = |field: &str| pod.data.get("status")?.get(field)?.as_str();
        let zone = pod.metadata.labels.as_ref().and_then(|labels| labels.get(ZONE_LABEL));
        Self {
            ip: status("podIP").and_then(|ip| ip.parse().ok()),
            host_ip: status("hostIP").and_then(|ip| ip.parse().ok()),
            instance: Instance {
                id: one_line_excerpt(pod.metadata.uid.as_deref().unwrap_or_default()),
                state: one_line_excerpt(status("phase").unwrap_or_default()),
                zone: zone.filter(|zone| !zone.is_empty()).map(|zone| one_line_excerpt(zone)),
            },
        }
    }
}
