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
    Sha256::digest(json)
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect()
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

pub(super) fn decode_record<T: DeserializeOwned>(
    file: &[u8],
) -> Result<DecodedRecordFile<T>, String> {
    let former = LEGACY_FORMATS
        .iter()
        .find_map(|format| file.strip_prefix(format.as_bytes()));
    let text = former.or_else(|| file.strip_prefix(FORMAT.as_bytes()));
    let text = text.ok_or("it is not a chronik-agent state file")?;
    let end = text
        .iter()
        .position(|byte| *byte == b'\n')
        .ok_or("it is truncated")?;
    let (sum, json) = (&text[..end], &text[end + 1..]);
    let json = json.strip_suffix(b"\n").ok_or("it is truncated")?;
    if sum != checksum(json).as_bytes() {
        return Err("its checksum does not match".to_owned());
    }
    if former.is_some() {
        return Ok(DecodedRecordFile::Legacy(json.to_owned()));
    }
    serde_json::from_slice(json)
        .map(DecodedRecordFile::Current)
        .map_err(|error| error.to_string())
}
