//! Asks a server's Kafka port whether partitions have ever had a message. The admin API shows no offsets.

use std::collections::BTreeSet;

use bytes::{Buf as _, BufMut as _};

use crate::client::{line_protocol::LineConnection, tls::TlsFiles, url::Url};

const LIST_OFFSETS: i16 = 2;
const API_VERSION: i16 = 1;
const CORRELATION_ID: i32 = 1;
const CLIENT_ID: &str = "chronik-agent";
/// The replica id of a client that is no broker.
const CONSUMER: i32 = -1;
/// The timestamp that asks for the offset of the next message.
const LATEST: i64 = -1;

/// Returns those of the `partitions` whose next offset is zero, or `None` if the server does not say.
pub(super) async fn empty_partitions(
    url: &Url,
    tls: &TlsFiles,
    topic: &str,
    partitions: &[u32],
) -> Option<BTreeSet<u32>> {
    let mut connection = LineConnection::open(url).await.ok()?;
    if url.is_secure {
        connection = connection.upgrade_to_tls(url, tls).await.ok()?;
    }

    connection
        .send_bytes(&encode_request(topic, partitions)?)
        .await
        .ok()?;

    let header = connection.bytes(4).await.ok()?;
    let length = header.as_slice().try_get_u32().ok()?;
    let response = connection.bytes(length.into()).await.ok()?;
    decode_response(&response, topic)
}

fn encode_request(topic: &str, partitions: &[u32]) -> Option<Vec<u8>> {
    let mut request = Vec::new();
    request.put_i16(LIST_OFFSETS);
    request.put_i16(API_VERSION);
    request.put_i32(CORRELATION_ID);
    put_string(CLIENT_ID, &mut request)?;

    request.put_i32(CONSUMER);
    put_only_topic(topic, &mut request)?;
    request.put_u32(partitions.len().try_into().ok()?);
    for partition in partitions {
        request.put_u32(*partition);
        request.put_i64(LATEST);
    }

    let length = u32::try_from(request.len()).ok()?;
    Some([&length.to_be_bytes()[..], &request].concat())
}

fn decode_response(response: &[u8], topic: &str) -> Option<BTreeSet<u32>> {
    let mut header = Vec::new();
    header.put_i32(CORRELATION_ID);
    put_only_topic(topic, &mut header)?;
    let mut rest = response.strip_prefix(header.as_slice())?;

    let mut empty = BTreeSet::new();
    for _ in 0..rest.try_get_u32().ok()? {
        let partition = rest.try_get_u32().ok()?;
        let error_code = rest.try_get_i16().ok()?;
        let _timestamp = rest.try_get_i64().ok()?;
        let offset = rest.try_get_i64().ok()?;

        if error_code != 0 {
            return None;
        }
        if offset == 0 {
            empty.insert(partition);
        }
    }
    Some(empty)
}

/// Begins an array of one topic.
fn put_only_topic(topic: &str, out: &mut Vec<u8>) -> Option<()> {
    out.put_i32(1);
    put_string(topic, out)
}

fn put_string(text: &str, out: &mut Vec<u8>) -> Option<()> {
    out.put_i16(text.len().try_into().ok()?);
    out.put_slice(text.as_bytes());
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the response about partition 2 of the topic `t`.
    fn response(error_code: i16, offset: i64) -> Vec<u8> {
        let mut bytes = vec![0, 0, 0, 1, 0, 0, 0, 1, 0, 1, b't', 0, 0, 0, 1, 0, 0, 0, 2];
        bytes.put_i16(error_code);
        bytes.put_i64(-1);
        bytes.put_i64(offset);
        bytes
    }

    #[test]
    fn only_a_successful_offset_of_zero_is_empty() {
        let not_authorized = 29;

        assert_eq!(decode_response(&response(0, 0), "t"), Some([2].into()));
        assert_eq!(decode_response(&response(0, 1), "t"), Some([].into()));
        assert_eq!(decode_response(&response(0, -1), "t"), Some([].into()));
        assert_eq!(decode_response(&response(not_authorized, 0), "t"), None);
        assert_eq!(decode_response(&response(0, 0), "u"), None);
        assert_eq!(decode_response(&response(0, 0)[..30], "t"), None);
    }
}
