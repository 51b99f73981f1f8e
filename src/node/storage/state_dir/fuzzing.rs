//! Fuzzes the parsing of records, as a damaged disk or another version might leave them.

use std::net::SocketAddr;

use chronik_core::bootstrap::NodeRecord;
use serde::{Serialize, de::DeserializeOwned};

use super::file_format::{DecodedRecordFile, FORMAT, checksum, decode_record, encode_record};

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
    if let Ok(DecodedRecordFile::Current(record)) = decode_record::<T>(file) {
        assert_eq!(
            decode_record(&encode_record(&record)),
            Ok(DecodedRecordFile::Current(record))
        );
    }
}
