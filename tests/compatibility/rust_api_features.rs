//! Uses the released items that need a feature which the `rust-api` script leaves out. The check is that this compiles.

#[cfg(feature = "aws")]
#[expect(dead_code, reason = "only compiled")]
fn ec2_lifecycle(hook: &str) -> impl Future<Output = Result<impl std::fmt::Debug, String>> + Send {
    use chronik_providers::{Ec2Lifecycle, TerminationNotice};
    async {
        let lifecycle: Result<Ec2Lifecycle, String> = Ec2Lifecycle::new().await;
        let lifecycle = lifecycle?;
        let notice: Result<Option<TerminationNotice>, String> =
            lifecycle.termination_notice().await;
        lifecycle
            .complete_hook(hook)
            .await
            .map(|()| (lifecycle, notice))
    }
}

#[cfg(feature = "k8s")]
#[expect(dead_code, reason = "only compiled")]
fn stateful_set(name: &str) -> impl Future<Output = impl std::fmt::Debug> + Send {
    use chronik_providers::{DiscoverError, StatefulSet};
    let mut set: StatefulSet = StatefulSet::new(name);
    async {
        let replicas: Result<u32, DiscoverError> = set.replicas().await;
        (set, replicas)
    }
}
