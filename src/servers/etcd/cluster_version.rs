//! Reads etcd's cluster version from a running member or from its data.

use std::path::Path;

use chronik_core::server_version::MinorVersion;
use tokio::sync::watch;

use super::{
    database, local_member::LocalEtcdMember, peer_client::read_versions, restore_tools::DATABASE,
};

/// The cluster version until all initial members have answered.
const UNDECIDED: MinorVersion = MinorVersion { major: 3, minor: 0 };

/// The latest reading, so that one slow response does not let an incompatible server in.
#[derive(Debug, Default)]
pub(super) struct ClusterVersionReader(watch::Sender<Option<MinorVersion>>);

impl ClusterVersionReader {
    pub(super) async fn read(&self, local: &LocalEtcdMember) -> Option<MinorVersion> {
        if let Some(versions) = read_versions(&local.session.client).await {
            self.0.send_replace(parse(&versions.cluster));
        }
        *self.0.borrow()
    }
}

pub(super) fn stored(data_dir: &Path) -> Option<MinorVersion> {
    let version = database::get(&data_dir.join(DATABASE), b"cluster", b"clusterVersion").ok()??;
    parse(str::from_utf8(&version).ok()?)
}

fn parse(text: &str) -> Option<MinorVersion> {
    MinorVersion::parse(text).filter(|version| *version != UNDECIDED)
}
