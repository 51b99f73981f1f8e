//! Encodes and decodes the record file format: a header line with the format and checksum, then JSON.

use serde::{Serialize, de::DeserializeOwned};
use sha2::{Digest as _, Sha256};

/// The header prefix of the current state file format.
pub(super) const FORMAT: &str = "chronik-agent keyed record 1 sha256 ";
/// The header of the state file format without node keys, which is migrated at startup.
pub(super) const RECORD_1: &str = "chronik-agent record 1 sha256 ";
/// The header prefixes of legacy state file formats.
const LEGACY_FORMATS: [&str; 2] = [RECORD_1, "chronik-agent record 2 sha256 "];

pub(super) fn checksum(json: &[u8]) -> String {
    data_encoding::HEXLOWER.encode(&Sha256::digest(json))
}

pub(super) fn encode_record<T: Serialize>(record: &T) -> Vec<u8> {
    let json = serde_json::to_vec_pretty(record).expect("a record has string keys only");
    let mut file = format!("{FORMAT}{}\n", checksum(&json)).into_bytes();
    file.extend(json);
    file.push(b'\n');
    file
}

/// The content of a state file with a verified checksum, in either the current or a legacy format.
#[derive(Debug, PartialEq)]
pub(super) enum DecodedRecordFile<T> {
    /// The parsed content of a state file in the current format.
    Current(T),
    /// The raw JSON of a state file in a legacy format.
    Legacy(Vec<u8>),
}

/// Verifies a record file's header and checksum, and parses its JSON unless it is in a legacy format.
pub(super) fn decode_record<T: DeserializeOwned>(
    file: &[u8],
) -> Result<DecodedRecordFile<T>, String> {
    let after_legacy_prefix = LEGACY_FORMATS
        .iter()
        .find_map(|format| file.strip_prefix(format.as_bytes()));
    let is_legacy = after_legacy_prefix.is_some();
    let rest = after_legacy_prefix
        .or_else(|| file.strip_prefix(FORMAT.as_bytes()))
        .ok_or("it is not a chronik-agent state file")?;

    // The rest of the header line is the checksum of the JSON that follows.
    let header_end = rest
        .iter()
        .position(|byte| *byte == b'\n')
        .ok_or("it is truncated")?;
    let stored_checksum = &rest[..header_end];
    let json = rest[header_end + 1..]
        .strip_suffix(b"\n")
        .ok_or("it is truncated")?;
    if stored_checksum != checksum(json).as_bytes() {
        return Err("its checksum does not match".to_owned());
    }

    if is_legacy {
        return Ok(DecodedRecordFile::Legacy(json.to_owned()));
    }
    serde_json::from_slice(json)
        .map(DecodedRecordFile::Current)
        .map_err(|error| error.to_string())
}
