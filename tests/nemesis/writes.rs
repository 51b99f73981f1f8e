//! Writes continuously through each server, and reads back the keys to check acknowledged writes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::mpsc::{Receiver, RecvTimeoutError},
    time::{Duration, Instant},
};

use serde_json::{Value, json};

use crate::{
    history::millis_since,
    host::NemesisHost,
    http::{request, request_etcd},
    support::wait::now,
};

const BASE64_ALPHABET: &[u8; 64] =
    b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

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
        if let Ok((200, answer)) = request_etcd(
            NemesisHost::client_addr(host),
            "/v3/kv/put",
            &body.to_string(),
        ) {
            let cluster = answer["header"]["cluster_id"]
                .as_str()
                .unwrap_or_default()
                .to_owned();
            written.push(AcknowledgedWrite {
                at: millis_since(begin),
                host,
                key,
                cluster,
            });
        }
    }
    written
}

/// Returns etcd's cluster id and the existing keys, using a read that needs a leader.
pub(crate) fn read(host: usize) -> Result<(String, BTreeSet<String>), String> {
    let body = json!({ "key": base64("w/"), "range_end": base64("w0"), "keys_only": true });
    let (status, answer) = request_etcd(
        NemesisHost::client_addr(host),
        "/v3/kv/range",
        &body.to_string(),
    )?;
    if status != 200 {
        return Err(format!("{status}: {answer}"));
    }
    let pairs = answer["kvs"].as_array().cloned().unwrap_or_default();
    let keys = pairs
        .iter()
        .map(|pair| decode_base64(&pair["key"]))
        .collect();
    Ok((
        answer["header"]["cluster_id"]
            .as_str()
            .unwrap_or_default()
            .to_owned(),
        keys,
    ))
}

/// Expects the writes up to the time `lost_at` in the cluster that a recovery has since made on `hosts`.
pub(crate) fn carry_over(writes: &mut [AcknowledgedWrite], lost_at: u64, hosts: &BTreeSet<usize>) {
    let begin = now();
    while begin.elapsed() < Duration::from_secs(10) {
        if let Some((cluster, _)) = hosts.iter().find_map(|host| read(*host).ok()) {
            return writes
                .iter_mut()
                .filter(|it| it.at < lost_at)
                .for_each(|it| it.cluster.clone_from(&cluster));
        }
    }
}

/// Describes the acknowledged writes that a host lacks, if any. `cluster` and `keys` were read from that host.
pub(crate) fn find_lost(
    host: usize,
    writes: &[AcknowledgedWrite],
    cluster: &str,
    keys: &BTreeSet<String>,
) -> Option<String> {
    let lost: Vec<_> = writes
        .iter()
        .filter(|write| write.cluster != cluster || !keys.contains(&write.key))
        .collect();
    let (first, lost, all) = (lost.first()?, lost.len(), writes.len());
    Some(format!(
        "host {host} lacks {lost} of {all} acknowledged writes, the first of them {first:?}"
    ))
}

/// Describes the voters of one cluster that hold different data, if any. Call it once the writers have stopped.
pub(crate) fn find_divergence(hosts: usize) -> Option<String> {
    // A write that timed out may still be applied between two reads.
    let begin = now();
    loop {
        let copies = Vec::from_iter((0..hosts).filter_map(|host| Some((host, fingerprint(host)?))));
        let finding = describe_divergence(&copies);
        if finding.is_none() || begin.elapsed() > Duration::from_secs(15) {
            return finding;
        }
    }
}

/// Returns a server's cluster and leader, and the revision and hash of its data, if it is a voter that has caught up.
fn fingerprint(host: usize) -> Option<(String, String)> {
    let (cluster, _) = read(host).ok()?;
    let client = NemesisHost::client_addr(host);
    let (_, status) = request_etcd(client, "/v3/maintenance/status", "{}").ok()?;
    // The gateway of 3.4 has no route for this hash.
    let (code, hash) = request((client.ip(), 2380).into(), "GET", "/members/hashkv", "{}").ok()?;
    assert_eq!(code, 200, "the etcd of host {host} gives no hash: {hash}");
    let data = format!(
        "revision {}, hash {}",
        hash["header"]["revision"], hash["hash"]
    );
    Some((format!("{cluster} under {}", status["leader"]), data))
}

fn describe_divergence(copies: &[(usize, (String, String))]) -> Option<String> {
    let mut clusters = BTreeMap::<_, BTreeMap<_, Vec<_>>>::new();
    for (host, (cluster, data)) in copies {
        clusters
            .entry(cluster)
            .or_default()
            .entry(data)
            .or_default()
            .push(host);
    }
    let (cluster, hosts) = clusters
        .into_iter()
        .find(|(_, versions)| versions.len() > 1)?;
    Some(format!(
        "the voters of cluster {cluster} hold different data: {hosts:?}"
    ))
}

fn base64(text: &str) -> String {
    let mut out = String::new();
    for three in text.as_bytes().chunks(3) {
        let bits = three
            .iter()
            .fold(0_u32, |bits, byte| (bits << 8) | u32::from(*byte))
            << (8 * (3 - three.len()));
        for digit in 0..4 {
            let index = (bits >> (18 - 6 * digit)) & 63;
            out.push(if digit > three.len() {
                '='
            } else {
                char::from(BASE64_ALPHABET[index as usize])
            });
        }
    }
    out
}

fn decode_base64(value: &Value) -> String {
    let mut bytes = Vec::new();
    let (mut bits, mut count) = (0_u32, 0);
    for digit in value.as_str().unwrap_or_default().bytes() {
        let Some(index) = BASE64_ALPHABET.iter().position(|known| *known == digit) else {
            break;
        };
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
        let write = |key: &str| AcknowledgedWrite {
            at: 1,
            host: 0,
            key: key.to_owned(),
            cluster: "1".to_owned(),
        };
        let keys = BTreeSet::from(["a".to_owned()]);
        assert_eq!(find_lost(2, &[write("a")], "1", &keys), None);
        assert!(
            find_lost(2, &[write("a"), write("b")], "1", &keys)
                .unwrap()
                .starts_with("host 2 lacks 1 of 2 ")
        );
        assert!(
            find_lost(2, &[write("a")], "2", &keys)
                .unwrap()
                .starts_with("host 2 lacks 1 of 1 ")
        );
    }

    #[test]
    fn finds_different_data_only_within_a_cluster() {
        let copy = |host, cluster: &str, data: &str| (host, (cluster.to_owned(), data.to_owned()));
        let copies = [
            copy(0, "1", "a"),
            copy(1, "2", "b"),
            copy(2, "1", "a"),
            copy(3, "1", "b"),
        ];
        assert_eq!(describe_divergence(&copies[..3]), None);
        let expected = r#"the voters of cluster 1 hold different data: {"a": [0, 2], "b": [3]}"#;
        assert_eq!(describe_divergence(&copies).unwrap(), expected);
    }

    #[test]
    fn base64_matches_etcd_encoding() {
        for (text, coded) in [
            ("", ""),
            ("w", "dw=="),
            ("w/", "dy8="),
            ("w/1", "dy8x"),
            ("w/1/22", "dy8xLzIy"),
        ] {
            assert_eq!(base64(text), coded);
            assert_eq!(decode_base64(&Value::from(coded)), text);
        }
    }
}
