//! Fuzzes the parsing of records, as a damaged disk or another version might leave them.

use std::net::SocketAddr;

use serde::{Serialize, de::DeserializeOwned};

use super::record::{FORMAT, Unsealed, checksum, seal, unseal};
use crate::bootstrap::NodeRecord;

/// Checks that any record which parses also survives a round trip through serialisation.
pub(crate) fn record(data: &[u8]) {
    // Random input almost never has a valid checksum, so also try it with one added.
    let head = format!("{FORMAT}{}\n", checksum(data));
    let sealed = [head.as_bytes(), data, b"\n"].concat();
    for file in [data, &sealed] {
        read::<NodeRecord>(file);
        read::<Vec<SocketAddr>>(file);
    }
}

fn read<T: Serialize + DeserializeOwned + PartialEq + std::fmt::Debug>(file: &[u8]) {
    if let Ok(Unsealed::Present(record)) = unseal::<T>(file) {
        assert_eq!(unseal(&seal(&record)), Ok(Unsealed::Present(record)));
    }
}
