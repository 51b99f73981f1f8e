//! Sends the few requests that Chronik takes only on its Kafka port.

use std::{collections::BTreeMap, time::Duration};

use bytes::{Buf as _, Bytes};
use kafka_protocol::{
    ResponseError,
    messages::{
        AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, ApiKey, BrokerId,
        FetchRequest, FetchResponse, ListOffsetsRequest, ListOffsetsResponse, RequestHeader,
        ResponseHeader, TopicName,
        alter_partition_reassignments_request::{ReassignablePartition, ReassignableTopic},
        fetch_request::{FetchPartition, FetchTopic},
        list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic},
    },
    protocol::{Decodable, Encodable, StrBytes},
    records::RecordBatchDecoder,
};
use tokio::time::timeout;

use super::admin_api::{AdminApi, Partition};
use crate::{
    client::{line_protocol::LineConnection, tls::TlsFiles, url::Url},
    driver::Fault,
};

/// The timestamp that asks for the offset of the next message.
pub(super) const LATEST: i64 = -1;
/// The timestamp that asks for the start of the log.
pub(super) const EARLIEST: i64 = -2;

/// The requests, each with the version that is sent.
const LIST_OFFSETS: (ApiKey, i16) = (ApiKey::ListOffsets, 1);
const FETCH: (ApiKey, i16) = (ApiKey::Fetch, 4);
const REASSIGN: (ApiKey, i16) = (ApiKey::AlterPartitionReassignments, 0);
/// The replica id of a client that is no broker.
const CONSUMER: BrokerId = BrokerId(-1);
/// As long as Chronik itself waits for a read.
const TIMEOUT: Duration = Duration::from_secs(30);
/// A response has at least one batch of messages, however large that is.
const MAX_RESPONSE_BYTES: u64 = 128 << 20;

/// The Kafka port of one server.
#[derive(Debug, Clone)]
pub(super) struct KafkaPort {
    url: Url,
    tls: TlsFiles,
}

/// An offset for each topic and partition.
#[derive(Debug, Default)]
pub(super) struct Offsets(BTreeMap<String, BTreeMap<u32, i64>>);

/// What a leader has at or after some offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NextMessage {
    At {
        offset: i64,
        timestamp: i64,
    },
    Missing,
    /// Consumers may not read that far yet.
    Uncommitted,
}

impl KafkaPort {
    /// Returns `port` on the host of `api`. Chronik uses TLS on both or on neither.
    pub(super) fn beside(api: &AdminApi, port: u16) -> Self {
        Self {
            url: Url {
                port,
                ..api.client.url().clone()
            },
            tls: api.client.tls().clone(),
        }
    }

    /// Returns the first offset at or after `timestamp` in each partition. A follower answers from its own copy.
    pub(super) async fn offsets(
        &self,
        partitions: &[&Partition],
        timestamp: i64,
    ) -> Result<Offsets, Fault> {
        let topics = by_topic(partitions).map(|(name, partitions)| {
            let items = partitions.iter().map(|partition| {
                ListOffsetsPartition::default()
                    .with_partition_index(partition.partition.cast_signed())
                    .with_timestamp(timestamp)
            });
            ListOffsetsTopic::default()
                .with_name(name)
                .with_partitions(items.collect())
        });
        let request = ListOffsetsRequest::default()
            .with_replica_id(CONSUMER)
            .with_topics(topics.collect());

        let response: ListOffsetsResponse = self.send(LIST_OFFSETS, &request).await?;
        let mut offsets = Offsets::default();
        for topic in response.topics {
            let of_topic = offsets.0.entry(topic.name.to_string()).or_default();
            for partition in topic.partitions {
                check(partition.error_code)?;
                of_topic.insert(partition.partition_index.cast_unsigned(), partition.offset);
            }
        }
        Ok(offsets)
    }

    /// Asks the leader of `partition` for its first message from `offset` on.
    pub(super) async fn next_message(
        &self,
        partition: &Partition,
        offset: i64,
    ) -> Result<NextMessage, Fault> {
        let item = FetchPartition::default()
            .with_partition(partition.partition.cast_signed())
            .with_fetch_offset(offset)
            .with_partition_max_bytes(1);
        let topic = FetchTopic::default()
            .with_topic(topic_name(partition))
            .with_partitions(vec![item]);
        let request = FetchRequest::default()
            .with_replica_id(CONSUMER)
            .with_topics(vec![topic]);

        let response: FetchResponse = self.send(FETCH, &request).await?;
        let data = response
            .responses
            .into_iter()
            .find_map(|topic| topic.partitions.into_iter().next())
            .ok_or_else(|| Fault::not_understood("the response lacks the partition"))?;
        check(data.error_code)?;
        if data.high_watermark <= offset {
            return Ok(NextMessage::Uncommitted);
        }

        let batches = RecordBatchDecoder::decode_batch_info(&mut data.records.unwrap_or_default())
            .map_err(Fault::not_understood)?;
        let first = batches.iter().find(|batch| batch.record_count > 0);
        Ok(first.map_or(NextMessage::Missing, |batch| NextMessage::At {
            offset: batch.min_offset,
            timestamp: batch.min_timestamp,
        }))
    }

    /// Gives each partition the replicas that it names. The new ones then copy it.
    pub(super) async fn reassign(&self, partitions: &[&Partition]) -> Result<(), Fault> {
        let topics = by_topic(partitions).map(|(name, partitions)| {
            let items = partitions.iter().map(|partition| {
                let replicas = partition.replicas.iter().map(|id| BrokerId((*id).into()));
                ReassignablePartition::default()
                    .with_partition_index(partition.partition.cast_signed())
                    .with_replicas(Some(replicas.collect()))
            });
            ReassignableTopic::default()
                .with_name(name)
                .with_partitions(items.collect())
        });
        let request = AlterPartitionReassignmentsRequest::default().with_topics(topics.collect());

        let response: AlterPartitionReassignmentsResponse = self.send(REASSIGN, &request).await?;
        check(response.error_code)?;
        let mut results = response
            .responses
            .iter()
            .flat_map(|topic| &topic.partitions);
        results.try_for_each(|partition| check(partition.error_code))
    }

    async fn send<R: Decodable>(
        &self,
        (key, version): (ApiKey, i16),
        request: &impl Encodable,
    ) -> Result<R, Fault> {
        let header = RequestHeader::default()
            .with_request_api_key(key as i16)
            .with_request_api_version(version)
            .with_client_id(Some(StrBytes::from_static_str("chronik-agent")));
        let mut message = Vec::new();
        header
            .encode(&mut message, key.request_header_version(version))
            .and_then(|()| request.encode(&mut message, version))
            .map_err(Fault::not_understood)?;

        let mut response = timeout(TIMEOUT, Box::pin(self.exchange(&message)))
            .await
            .map_err(|_| Fault::Silent(TIMEOUT))??;
        ResponseHeader::decode(&mut response, key.response_header_version(version))
            .and_then(|_| R::decode(&mut response, version))
            .map_err(Fault::not_understood)
    }

    /// Sends one message and returns the reply. Each is preceded by its length.
    async fn exchange(&self, message: &[u8]) -> Result<Bytes, Fault> {
        let mut connection = LineConnection::open(&self.url).await?;
        if self.url.is_secure {
            connection = connection.upgrade_to_tls(&self.url, &self.tls).await?;
        }
        connection.reset_limit(MAX_RESPONSE_BYTES);

        let length = u32::try_from(message.len()).map_err(Fault::not_understood)?;
        connection
            .send_bytes(&[&length.to_be_bytes(), message].concat())
            .await?;

        let length = connection.bytes(4).await?.as_slice().get_u32();
        Ok(connection.bytes(length.into()).await?.into())
    }
}

impl Offsets {
    pub(super) fn of(&self, partition: &Partition) -> Result<i64, Fault> {
        let topic = self.0.get(&partition.topic);
        let offset = topic.and_then(|topic| topic.get(&partition.partition));
        offset
            .copied()
            .ok_or_else(|| Fault::not_understood("the response lacks a partition"))
    }
}

/// Groups partitions that are sorted by topic.
fn by_topic<'a>(
    partitions: &'a [&'a Partition],
) -> impl Iterator<Item = (TopicName, &'a [&'a Partition])> {
    partitions
        .chunk_by(|one, other| one.topic == other.topic)
        .map(|group| (topic_name(group[0]), group))
}

fn topic_name(partition: &Partition) -> TopicName {
    TopicName(StrBytes::from_string(partition.topic.clone()))
}

fn check(error_code: i16) -> Result<(), Fault> {
    match ResponseError::try_from_code(error_code) {
        Some(error) => Err(Fault::refused(&error.to_string())),
        None => Ok(()),
    }
}
