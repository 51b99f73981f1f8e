//! Implements `--etcd-enable-auth`.

use crate::{
    config::Config,
    handle::Handle,
    servers::{ServerFlag, enable_etcd_auth},
    snapshot::Snapshot,
};

/// Enables authentication in each new cluster, because a restored snapshot may have it turned off.
pub(crate) async fn watch(handle: &Handle, config: &Config) {
    let cluster_id =
        |snapshot: &Snapshot| snapshot.founding.cluster.as_ref().map(|cluster| cluster.id);
    while let (true, Some(ServerFlag::Etcd(url))) = (config.flags.etcd_enable_auth, &config.server)
    {
        Box::pin(enable_etcd_auth(url.clone(), config.server_tls.clone())).await;
        let secured = cluster_id(&handle.snapshot());
        if handle
            .wait_for(|it| cluster_id(it) != secured)
            .await
            .is_err()
        {
            return;
        }
    }
}
