//! Reads the member list from a stopped etcd's data.

use chronik_core::node::Endpoints;
use serde::Deserialize;

use crate::{
    default_endpoints::etcd::PEER,
    driver::ServerDataDirs,
    etcd::{backup::restore_tools::DATABASE, data::database},
};

#[derive(Deserialize)]
struct StoredMember {
    id: u64,
    name: String,
}

/// Returns the name and peer endpoint of each member that has run.
///
/// The names come from the database and the addresses from the Raft log. A database that etcd 3.4 has restored still
/// lists the members of the original cluster, which the log does not know.
pub(crate) fn read(dirs: &ServerDataDirs) -> Vec<(String, Endpoints)> {
    let members = database::members(&dirs.dir.join(DATABASE)).unwrap_or_default();
    members
        .iter()
        .filter_map(|json| name_and_endpoints(dirs, json))
        .collect()
}

fn name_and_endpoints(dirs: &ServerDataDirs, json: &[u8]) -> Option<(String, Endpoints)> {
    let StoredMember { id, name } = serde_json::from_slice(json).ok()?;
    let urls = dirs.etcd_peer_urls_of(id).ok()??;
    let (_, address) = urls.first()?.split_once("://")?;

    let endpoint_name = PEER.names.first()?.parse().ok()?;
    let endpoints = Endpoints::from([(endpoint_name, address.to_owned())]);
    Some((name, endpoints))
}
