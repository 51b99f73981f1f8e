//! Adapts to running in a Kubernetes pod, where there is no service manager and hosts are pods.

pub use chronik_core::node::pod_ordinal;

/// Returns true if this process runs in a pod. The kubelet sets this variable in every container.
pub fn is_in_pod() -> bool {
    std::env::var_os("KUBERNETES_SERVICE_HOST").is_some_and(|host| !host.is_empty())
}

/// Returns the namespace of this pod, if it has a service account.
pub fn namespace() -> Option<String> {
    if !is_in_pod() {
        return None;
    }

    let file = "/var/run/secrets/kubernetes.io/serviceaccount/namespace";
    Some(std::fs::read_to_string(file).ok()?.trim().to_owned())
}

/// Returns a text that tells this pod's namespace from those of the same name in other Kubernetes clusters.
pub fn namespace_identity() -> Option<String> {
    let namespace = namespace()?;
    let ca_file = "/var/run/secrets/kubernetes.io/serviceaccount/ca.crt";
    let cluster_ca = std::fs::read_to_string(ca_file).ok()?;
    Some(namespace + &cluster_ca)
}

/// Returns the name of this pod's node, which the chart passes through the downward API.
pub fn node_name() -> Option<String> {
    std::env::var_os("KUBERNETES_NODE_NAME")?
        .into_string()
        .ok()
        .filter(|name| !name.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinal_needs_the_exact_name_of_the_statefulset() {
        for (pod, ordinal) in [
            ("db-0", Some(0)),
            ("db-12", Some(12)),
            ("db-a-1", None),
            ("db-01", None),
            ("db", None),
            ("xdb-1", None),
        ] {
            assert_eq!(pod_ordinal(pod, "db"), ordinal, "{pod}");
        }
    }
}
