//! The fields that a migrated node adds to its signed report.
//!
//! Agents that do not know these fields skip them, but store and relay the signed bytes unchanged. Neither the state
//! format nor the wire format needs a new version for them.

use minicbor::{Decode, Decoder, Encode, Encoder};

use crate::{
    bootstrap::{
        cbor, cluster::initial_config::InitialConfig, replicated::signed_server_report::Report,
    },
    cluster_id::ClusterId,
    node::{ClusterName, NodeId},
    signing::{NodeKey, Signed},
};

/// CBOR map key of the [`MigrationOrigin`] in the server status that a node gossips. It is the first entry of the map,
/// so that a status without one costs nothing to check.
const ORIGIN_KEY: u8 = 16;
/// CBOR map key of the initial configuration in the server status that an upgraded node gossips. It is the second entry
/// of the map.
const INITIAL_CONFIG_KEY: u8 = 17;

/// What a node knew before it was upgraded to a key-based id: its old id and its clusters. It is embedded in the node's
/// signed report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub(crate) struct MigrationOrigin {
    #[cbor(n(0), with = "cbor::node_id")]
    pub former_id: NodeId,
    /// The cluster that the node belonged to before its upgrade to a key-based id. `None` if there was none, or if the
    /// published voter list already says all that is known about it.
    #[n(1)]
    pub cluster_id: Option<ClusterId>,
    /// A second cluster with the same name.
    #[n(2)]
    pub rival: Option<ClusterId>,
    /// True if this node keeps its server status and voter list to itself instead of gossiping them. Upgraded observers
    /// do so, because there may be more of them than the replicated state has room for.
    #[n(3)]
    pub is_local: bool,
}

impl MigrationOrigin {
    /// Returns the node's old id and clusters from the server status that it gossips, if it was upgraded from the old
    /// state format. Returns `None` if the claimed old id is a key-based one, so that a node cannot impersonate a
    /// current node.
    pub(crate) fn of(report: &Signed<Report>) -> Option<Self> {
        let origin: Self = decoder_at_origin(report)?.decode().ok()?;
        origin.former_id.is_legacy().then_some(origin)
    }

    /// Returns the clusters that the node knew before the migration.
    pub(crate) fn claimed_clusters(self) -> impl Iterator<Item = ClusterId> {
        self.cluster_id.into_iter().chain(self.rival)
    }

    /// Signs the server status that this node gossips, with two extra fields from before the node's upgrade: its old
    /// identity (`self`), and its cluster's initial configuration.
    pub(crate) fn sign(
        self,
        initial_config: Option<&InitialConfig>,
        key: &NodeKey,
        name: &ClusterName,
        report: Report,
    ) -> Signed<Report> {
        let mut fields = Vec::new();
        Encoder::new(&mut fields)
            .u8(ORIGIN_KEY)
            .and_then(|map| {
                map.encode(self)?
                    .u8(INITIAL_CONFIG_KEY)?
                    .encode(initial_config)?
                    .ok()
            })
            .expect("writing to a vector cannot fail");

        let bytes = report.encode_after(&fields, 2);
        Signed::with_bytes(key, name, report, bytes)
    }
}

/// Returns the initial configuration embedded in the server status that an upgraded node gossips, as the node stored
/// it. Its digest is not checked.
pub(crate) fn embedded_initial_config(report: &Signed<Report>) -> Option<InitialConfig> {
    let mut fields = decoder_at_origin(report)?;
    fields.skip().ok()?;
    let key = fields.u8().ok()?;
    if key != INITIAL_CONFIG_KEY {
        return None;
    }
    fields.decode().ok()
}

/// Returns true if this server status is gossiped to other nodes, not kept locally.
pub(crate) fn is_replicated(report: &Signed<Report>) -> bool {
    MigrationOrigin::of(report).is_none_or(|origin| !origin.is_local)
}

fn decoder_at_origin(report: &Signed<Report>) -> Option<Decoder<'_>> {
    let mut fields = Decoder::new(report.bytes());
    fields.map().ok()?;
    let key = fields.u8().ok()?;
    (key == ORIGIN_KEY).then_some(fields)
}
