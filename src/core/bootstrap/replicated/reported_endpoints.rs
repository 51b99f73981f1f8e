//! The field in which a node adds its server's endpoints to its report, so that they outlast its entry in the member list.
//!
//! Agents that do not know the field skip it, but store and relay the signed bytes unchanged.

use minicbor::{Decode, Decoder, Encode, Encoder};

use super::signed_server_report::Report;
use crate::{
    bootstrap::cbor,
    node::{ClusterName, Endpoints},
    signing::{NodeKey, Signed},
};

/// The field's key in the report's CBOR map, of which it is the first entry.
const KEY: u8 = 18;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(transparent)]
pub(crate) struct ReportedEndpoints(#[cbor(n(0), with = "cbor::endpoints")] pub(crate) Endpoints);

impl ReportedEndpoints {
    pub(crate) fn of(report: &Signed<Report>) -> Option<Self> {
        let mut fields = Decoder::new(report.bytes());
        fields.map().ok()?;
        if fields.u8().ok()? != KEY {
            return None;
        }
        fields.decode().ok()
    }

    /// Signs `report` together with these endpoints.
    pub(crate) fn sign(&self, key: &NodeKey, name: &ClusterName, report: Report) -> Signed<Report> {
        let mut field = Vec::new();
        Encoder::new(&mut field)
            .u8(KEY)
            .and_then(|field| field.encode(self)?.ok())
            .expect("writing to a vector cannot fail");

        let bytes = report.encode_after(&field, 1);
        Signed::with_bytes(key, name, report, bytes)
    }
}
