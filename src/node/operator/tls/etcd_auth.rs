//! Implements `--etcd-enable-auth`.

use chronik_servers::{ServerFlag, enable_etcd_auth};

use crate::{config::Config, handle::Handle, snapshot::Snapshot};

/// Enables authentication in each new cluster, because a restored snapshot may have it turned off.
pub(crate) async fn watch(handle: &Handle, config: &Config) {
    if !config.etcd_enable_auth {
        return;
    }
    let Some(ServerFlag::Etcd(url)) = &config.server else {
        return;
    };

    let cluster_id =
        |snapshot: &Snapshot| snapshot.founding.cluster.as_ref().map(|cluster| cluster.id);
    loop {
        // This retries until etcd requires authentication. The wait below fails only when the agent stops.
        Box::pin(enable_etcd_auth(url.clone(), config.server_tls.clone())).await;

        let secured = cluster_id(&handle.snapshot());
        let is_new_cluster = |snapshot: &Snapshot| cluster_id(snapshot) != secured;
        if handle.wait_for(is_new_cluster).await.is_err() {
            return;
        }
    }
}
