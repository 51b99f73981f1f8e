//! Caches member records, so that a record shared by all simulated nodes is verified and stored once.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    sync::Arc,
};

use chronik_core::{
    gossip::{MetadataError, Record, Stamp, UnverifiedProof},
    node::{ClusterName, NodeId},
    signing::SignatureWithKey,
};

type SharedRecordCache =
    BTreeMap<(NodeId, Stamp), BTreeMap<(SignatureWithKey, Box<[u8]>), Arc<Record>>>;

thread_local! {
    static RECORDS: RefCell<SharedRecordCache> = RefCell::default();
    static READS: Cell<u64> = Cell::default();
}

/// Returns how many records the nodes on this thread would have verified without the cache.
pub(crate) fn reads() -> u64 {
    READS.get()
}

/// Frees the records of earlier runs on this thread.
pub(super) fn clear() {
    RECORDS.take();
}

/// Decodes a node's record, or returns the copy that another node on this thread has already decoded.
pub(super) fn decode_cached(
    cluster: &ClusterName,
    claimed: UnverifiedProof,
    bytes: &[u8],
) -> Result<Arc<Record>, MetadataError> {
    READS.set(READS.get() + 1);
    RECORDS.with_borrow_mut(|records| {
        let alike = records.entry((claimed.owner, claimed.stamp)).or_default();
        let name = (claimed.seal, Box::from(bytes));
        if let Some(record) = alike.get(&name) {
            return Ok(record.clone());
        }
        let record = Record::read(cluster, claimed, bytes)?;
        alike.insert(name, record.clone());
        Ok(record)
    })
}
