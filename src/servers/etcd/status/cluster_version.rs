//! Reads etcd's cluster version from a running member or from its data.

use std::path::Path;

use chronik_core::server_version::MinorVersion;
use tokio::sync::watch;

use crate::etcd::{
    backup::restore_tools::DATABASE, client::peer_client::read_versions, data::database,
    status::local_member::LocalEtcdMember,
};

/// The cluster version until all initial members have answered.
const UNDECIDED: MinorVersion = MinorVersion { major: 3, minor: 0 };

/// The latest reading, so that one slow response does not let an incompatible server in.
#[derive(Debug, Default)]
pub(crate) struct ClusterVersionReader(watch::Sender<Option<MinorVersion>>);

impl ClusterVersionReader {
    pub(crate) async fn read(&self, local: &LocalEtcdMember) -> Option<MinorVersion> {
        if let Some(versions) = read_versions(&local.session.client).await {
            self.0.send_replace(parse(&versions.cluster));
        }
        *self.0.borrow()
    }
}

pub(crate) fn stored(data_dir: &Path) -> Option<MinorVersion> {
    let version = database::get(&data_dir.join(DATABASE), b"cluster", b"clusterVersion").ok()??;
    parse(str::from_utf8(&version).ok()?)
}

fn parse(text: &str) -> Option<MinorVersion> {
    MinorVersion::parse(text).filter(|version| *version != UNDECIDED)
}
