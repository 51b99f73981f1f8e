//! The fields that a migrated node adds to its signed report.
//!
//! Agents that do not know these fields skip them, but store and relay the signed bytes unchanged. Neither the state
//! format nor the wire format needs a new version for them.

use minicbor::{Decode, Decoder, Encode, Encoder};

use crate::{
    bootstrap::{
        cbor,
        cluster::initial_config::{ClusterId, InitialConfig},
        replicated::signed_server_report::Report,
    },
    node::{ClusterName, NodeId},
    signing::{NodeKey, Signed},
};

/// CBOR map key of the [`MigrationOrigin`] in a report. It is the first entry of the map, so that a report without one
/// costs nothing to check.
const ORIGIN_KEY: u8 = 16;
/// CBOR map key of the initial configuration in a migrated node's report. It is the second entry of the map.
const INITIAL_CONFIG_KEY: u8 = 17;

/// The identity that a node had before the migration, and the clusters that it knew.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub(crate) struct MigrationOrigin {
    #[cbor(n(0), with = "cbor::node_id")]
    pub former_id: NodeId,
    /// The node's cluster before the migration; `None` if the rest of the report already describes that cluster fully.
    #[n(1)]
    pub cluster_id: Option<ClusterId>,
    /// A second cluster with the same name.
    #[n(2)]
    pub rival: Option<ClusterId>,
    /// True if the report is not replicated. There may be more observers than there is room for reports.
    #[n(3)]
    pub is_local: bool,
}

impl MigrationOrigin {
    /// Extracts the migration details from a report, if it has any. A node cannot claim a former id that is derived
    /// from a key.
    pub(crate) fn of(report: &Signed<Report>) -> Option<Self> {
        let origin: Self = decoder_at_origin(report)?.decode().ok()?;
        origin.former_id.is_legacy().then_some(origin)
    }

    /// Returns the clusters that the node knew before the migration.
    pub(crate) fn claimed_clusters(self) -> impl Iterator<Item = ClusterId> {
        self.cluster_id.into_iter().chain(self.rival)
    }

    /// Signs a report together with this origin and the initial configuration of its cluster.
    pub(crate) fn sign(
        self,
        initial_config: Option<&InitialConfig>,
        key: &NodeKey,
        name: &ClusterName,
        report: Report,
    ) -> Signed<Report> {
        let plain = minicbor::to_vec(&report).expect("writing to a vector cannot fail");
        let mut fields = Decoder::new(&plain);
        let count = fields.map().ok().flatten().expect("a report is a map with a length");
        let mut bytes = Vec::new();
        Encoder::new(&mut bytes)
            .map(count + 2)
            .and_then(|map| {
                map.u8(ORIGIN_KEY)?.encode(self)?.u8(INITIAL_CONFIG_KEY)?.encode(initial_config)?.ok()
            })
            .expect("writing to a vector cannot fail");
        bytes.extend(&plain[fields.position()..]);
        Signed::with_bytes(key, name, report, bytes)
    }
}

/// Returns the initial configuration embedded in a migrated node's report, as the node stored it. Its digest is not
/// checked.
pub(crate) fn embedded_initial_config(report: &Signed<Report>) -> Option<InitialConfig> {
    let mut fields = decoder_at_origin(report)?;
    fields.skip().ok()?;
    (fields.u8().ok()? == INITIAL_CONFIG_KEY).then(|| fields.decode().ok())?
}

/// Returns true if this report is sent to other nodes.
pub(crate) fn is_replicated(report: &Signed<Report>) -> bool {
    MigrationOrigin::of(report).is_none_or(|origin| !origin.is_local)
}

fn decoder_at_origin(report: &Signed<Report>) -> Option<Decoder<'_>> {
    let mut fields = Decoder::new(report.bytes());
    fields.map().ok()?;
    (fields.u8().ok()? == ORIGIN_KEY).then_some(fields)
}
