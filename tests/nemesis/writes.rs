//! Writes continuously through each server, and reads back the keys to check acknowledged writes.

use std::{
    collections::BTreeSet,
    sync::mpsc::{Receiver, RecvTimeoutError},
    time::{Duration, Instant},
};

use serde_json::{Value, json};

use crate::{history::millis_since, host::NemesisHost, http::request_etcd};

const BASE64_ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

/// A write that etcd has acknowledged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct AcknowledgedWrite {
    /// Millisecond of the acknowledgement.
    pub(crate) at: u64,
    pub(crate) host: usize,
    pub(crate) key: String,
    /// The cluster that acknowledged it, by etcd's own id.
    pub(crate) cluster: String,
}

/// Writes through one server until told to stop; returns what was acknowledged.
pub(crate) fn write(
    host: usize,
    begin: Instant,
    interval: Duration,
    stop: &Receiver<()>,
) -> Vec<AcknowledgedWrite> {
    let mut written = Vec::new();
    while stop.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
        let key = format!("w/{host}/{}", millis_since(begin));
        let body = json!({ "key": base64(&key), "value": base64(&key) });
        if let Ok((200, answer)) =
            request_etcd(NemesisHost::client_addr(host), "/v3/kv/put", &body.to_string())
        {
            let cluster = answer["header"]["cluster_id"].as_str().unwrap_or_default().to_owned();
            written.push(AcknowledgedWrite { at: millis_since(begin), host, key, cluster });
        }
    }
    written
}

/// Returns etcd's cluster id and the existing keys, using a read that needs a leader.
pub(crate) fn read(host: usize) -> Result<(String, BTreeSet<String>), String> {
    let body = json!({ "key": base64("w/"), "range_end": base64("w0"), "keys_only": true });
    let (status, answer) = request_etcd(NemesisHost::client_addr(host), "/v3/kv/range", &body.to_string())?;
    if status != 200 {
        return Err(format!("{status}: {answer}"));
    }
    let pairs = answer["kvs"].as_array().cloned().unwrap_or_default();
    let keys = pairs.iter().map(|pair| decode_base64(&pair["key"])).collect();
    Ok((answer["header"]["cluster_id"].as_str().unwrap_or_default().to_owned(), keys))
}

/// Describes the acknowledged writes that a host lacks, if any. `cluster` and `keys` were read from that host.
pub(crate) fn find_lost(
    host: usize,
    writes: &[AcknowledgedWrite],
    cluster: &str,
    keys: &BTreeSet<String>,
) -> Option<String> {
    let lost: Vec<_> =
        writes.iter().filter(|write| write.cluster != cluster || !keys.contains(&write.key)).collect();
    let (first, lost, all) = (lost.first()?, lost.len(), writes.len());
    Some(format!("host {host} lacks {lost} of {all} acknowledged writes, the first of them {first:?}"))
}

fn base64(text: &str) -> String {
    let mut out = String::new();
    for three in text.as_bytes().chunks(3) {
        let bits =
            three.iter().fold(0_u32, |bits, byte| (bits << 8) | u32::from(*byte)) << (8 * (3 - three.len()));
        for digit in 0..4 {
            let index = (bits >> (18 - 6 * digit)) & 63;
            out.push(if digit > three.len() { '=' } else { char::from(BASE64_ALPHABET[index as usize]) });
        }
    }
    out
}

fn decode_base64(value: &Value) -> String {
    let mut bytes = Vec::new();
    let (mut bits, mut count) = (0_u32, 0);
    for digit in value.as_str().unwrap_or_default().bytes() {
        let Some(index) = BASE64_ALPHABET.iter().position(|known| *known == digit) else { break };
        (bits, count) = ((bits << 6) | u32::try_from(index).unwrap(), count + 6);
        if count >= 8 {
            count -= 8;
            bytes.push(u8::try_from((bits >> count) & 255).unwrap());
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_missing_writes_and_writes_of_another_cluster() {
        let write =
            |key: &str| AcknowledgedWrite { at: 1, host: 0, key: key.to_owned(), cluster: "1".to_owned() };
        let keys = BTreeSet::from(["a".to_owned()]);
        assert_eq!(find_lost(2, &[write("a")], "1", &keys), None);
        assert!(
            find_lost(2, &[write("a"), write("b")], "1", &keys).unwrap().starts_with("host 2 lacks 1 of 2 ")
        );
        assert!(find_lost(2, &[write("a")], "2", &keys).unwrap().starts_with("host 2 lacks 1 of 1 "));
    }

    #[test]
    fn base64_matches_etcd_encoding() {
        for (text, coded) in
            [("", ""), ("w", "dw=="), ("w/", "dy8="), ("w/1", "dy8x"), ("w/1/22", "dy8xLzIy")]
        {
            assert_eq!(base64(text), coded);
            assert_eq!(decode_base64(&Value::from(coded)), text);
        }
    }
}
