//! Adapts to running in a Kubernetes pod, where there is no service manager and hosts are pods.

/// Returns true if this process runs in a pod. The kubelet sets this variable in every container.
pub(crate) fn is_in_pod() -> bool {
    std::env::var_os("KUBERNETES_SERVICE_HOST").is_some_and(|host| !host.is_empty())
}

/// Returns the namespace of this pod, if it has a service account.
pub(crate) fn namespace() -> Option<String> {
    let file = is_in_pod().then_some("/var/run/secrets/kubernetes.io/serviceaccount/namespace")?;
    Some(std::fs::read_to_string(file).ok()?.trim().to_owned())
}

/// Returns a text that tells this pod's namespace from those of the same name in other Kubernetes clusters.
pub(crate) fn namespace_identity() -> Option<String> {
    Some(
        namespace()?
            + &std::fs::read_to_string("/var/run/secrets/kubernetes.io/serviceaccount/ca.crt").ok()?,
    )
}

/// Returns the name of this pod's node, which the chart passes through the downward API.
pub(crate) fn node_name() -> Option<String> {
    std::env::var_os("KUBERNETES_NODE_NAME")?.into_string().ok().filter(|name| !name.is_empty())
}

/// Returns the advice for servers that are down, if this process runs in a pod. `pods` is a comma-separated list.
pub(crate) fn advice_for_stopped_servers(pods: &str) -> Option<String> {
    let first = pods.split(',').next().unwrap_or(pods);
    is_in_pod().then(|| format!("unless it is starting, run `kubectl logs {first}` to see why it is down"))
}

/// Returns the advice for a pod on a dead node, if this process runs in a pod. No kubelet confirms that such a pod has
/// stopped, so only a forced deletion lets the StatefulSet replace it.
pub(crate) fn advice_for_lost_node(pod: &str) -> Option<String> {
    is_in_pod().then(|| {
        format!(
            "if its node and its volume are permanently gone, run `kubectl delete pvc/data-{pod} pod/{pod} --force`"
        )
    })
}

/// Returns the advice for agents that are down, if this process runs in a pod. `pods` is a comma-separated list.
pub(crate) fn advice_for_stopped_pods(pods: &str) -> Option<String> {
    let first = pods.split(',').next().unwrap_or(pods);
    is_in_pod()
        .then(|| format!("unless it is restarting, run `kubectl describe pod {first}` to see why it is down"))
}

/// Returns the ordinal of a StatefulSet's pod, or `None` if `pod` is not the name of one of its pods.
pub(crate) fn pod_ordinal(pod: &str, statefulset: &str) -> Option<u32> {
    let digits = pod.strip_prefix(statefulset)?.strip_prefix('-')?;
    digits.parse().ok().filter(|ordinal: &u32| ordinal.to_string() == digits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinal_needs_the_exact_name_of_the_statefulset() {
        let ordinals = ["db-0", "db-12", "db-a-1", "db-01", "db", "xdb-1"].map(|pod| pod_ordinal(pod, "db"));
        assert_eq!(ordinals, [Some(0), Some(12), None, None, None, None]);
    }
}
