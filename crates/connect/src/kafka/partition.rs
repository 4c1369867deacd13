//! A connection to the leader of a partition.

use std::{
    sync::atomic::{AtomicUsize, Ordering},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use rskafka::{
    client::error::ProtocolError,
    protocol::{
        messages::{
            FetchRequest, FetchRequestPartition, FetchRequestTopic, IsolationLevel, ListOffsetsRequest,
            ListOffsetsRequestPartition, ListOffsetsRequestTopic, NORMAL_CONSUMER, ProduceRequest,
            ProduceRequestPartitionData, ProduceRequestTopicData,
        },
        primitives::{Int16, Int32, Int64, NullableString, Records, String_},
        record::{self, ControlBatchOrRecords, RecordBatch, RecordBatchCompression, RecordBatchTimestampType},
    },
};
use tokio::time::sleep;

use super::connection::{Connection, Failure, accept};

/// Bytes in one batch at first. Kafka's default limit is slightly more than 1 MiB.
const BATCH_BYTES: usize = 900_000;
/// Most bytes to read at a time.
const READ_BYTES: i32 = 4 << 20;
/// How long a broker may wait for records, in milliseconds.
const READ_WAIT: i32 = 1000;
/// How long a broker may wait for the other replicas, in milliseconds.
const WRITE_WAIT: i32 = 30_000;
/// Kafka tells this reader the end of its log, instead of the high watermark.
const DEBUGGING_REPLICA: Int32 = Int32(-2);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) key: Vec<u8>,
    /// `None` says that the key was deleted.
    pub(super) value: Option<Vec<u8>>,
}

impl Record {
    fn size(&self) -> usize {
        self.key.len() + self.value.as_ref().map_or(0, Vec::len)
    }
}

/// A record that was read.
pub(super) struct Stored {
    pub(super) offset: i64,
    pub(super) key: Option<Vec<u8>>,
    pub(super) value: Option<Vec<u8>>,
}

pub(super) struct Partition {
    topic: String,
    number: i32,
    leader: Connection,
    /// The limit of a batch. It shrinks when the topic allows less.
    batch_bytes: AtomicUsize,
}

impl Partition {
    pub(super) async fn open(topic: &str, number: usize, leader: &str) -> Result<Self, Failure> {
        Ok(Self {
            topic: topic.to_owned(),
            number: number as i32,
            leader: Connection::open(leader).await?,
            batch_bytes: AtomicUsize::new(BATCH_BYTES),
        })
    }

    pub(super) fn leader(&self) -> &Connection {
        &self.leader
    }

    /// Writes all records in order. Returns the offset after the last one, when all in-sync replicas have them.
    pub(super) async fn write(&self, mut records: &[Record]) -> Result<Option<i64>, Failure> {
        let mut end = None;
        while !records.is_empty() {
            let limit = self.batch_bytes.load(Ordering::Relaxed);
            let (batch, rest) = records.split_at(fitting(records, limit));
            match self.produce(batch).await {
                Ok(first) => (records, end) = (rest, Some(first + batch.len() as i64)),
                Err(Failure::TooLarge { .. }) if batch.len() > 1 => {
                    let bytes: usize = batch.iter().map(Record::size).sum();
                    self.batch_bytes.store(bytes / 2, Ordering::Relaxed);
                }
                Err(other) => return Err(other),
            }
        }
        Ok(end)
    }

    /// Returns the offset of the first record.
    async fn produce(&self, records: &[Record]) -> Result<i64, Failure> {
        let request = ProduceRequest {
            transactional_id: NullableString(None),
            // All in-sync replicas.
            acks: Int16(-1),
            timeout_ms: Int32(WRITE_WAIT),
            topic_data: vec![ProduceRequestTopicData {
                name: String_(self.topic.clone()),
                partition_data: vec![ProduceRequestPartitionData {
                    index: Int32(self.number),
                    records: Records(vec![batch(records)]),
                }],
            }],
        };
        let response = self.leader.request(request).await?;
        // By now the records are stored. The broker reads no further request during this time.
        sleep(milliseconds(response.throttle_time_ms)).await;
        let partition = first(first(response.responses)?.partition_responses)?;
        let too_large = |setting| {
            let key = records[0].key.clone();
            Err(Failure::TooLarge { key, setting })
        };
        match partition.error {
            Some(ProtocolError::MessageTooLarge) => too_large("max.message.bytes"),
            Some(ProtocolError::RecordListTooLarge) => too_large("segment.bytes"),
            other => accept(other).map(|()| partition.base_offset.0),
        }
    }

    /// The offset of the first record.
    pub(super) async fn start(&self) -> Result<i64, Failure> {
        self.offset(-2, NORMAL_CONSUMER).await
    }

    /// The offset after the last record.
    pub(super) async fn end(&self) -> Result<i64, Failure> {
        self.offset(-1, NORMAL_CONSUMER).await
    }

    /// Like [`Partition::end`], with the records that not all in-sync replicas have yet, and that nobody can read so far.
    pub(super) async fn appended(&self) -> Result<i64, Failure> {
        self.offset(-1, DEBUGGING_REPLICA).await
    }

    async fn offset(&self, which: i64, replica_id: Int32) -> Result<i64, Failure> {
        let request = ListOffsetsRequest {
            replica_id,
            isolation_level: Some(IsolationLevel::ReadCommitted),
            topics: vec![ListOffsetsRequestTopic {
                name: String_(self.topic.clone()),
                partitions: vec![ListOffsetsRequestPartition {
                    partition_index: Int32(self.number),
                    timestamp: Int64(which),
                    max_num_offsets: None,
                }],
            }],
        };
        let response = self.leader.request(request).await?;
        sleep(milliseconds(response.throttle_time_ms)).await;
        let partition = first(first(response.topics)?.partitions)?;
        accept(partition.error_code)?;
        Ok(first(partition.offset)?.0)
    }

    /// Reads records from this offset on. Waits a moment until there are `min_bytes`.
    pub(super) async fn read(&self, offset: i64, min_bytes: i32) -> Result<Vec<Stored>, Failure> {
        let request = FetchRequest {
            replica_id: NORMAL_CONSUMER,
            max_wait_ms: Int32(READ_WAIT),
            min_bytes: Int32(min_bytes),
            max_bytes: Some(Int32(READ_BYTES)),
            isolation_level: Some(IsolationLevel::ReadCommitted),
            topics: vec![FetchRequestTopic {
                topic: String_(self.topic.clone()),
                partitions: vec![FetchRequestPartition {
                    partition: Int32(self.number),
                    fetch_offset: Int64(offset),
                    partition_max_bytes: Int32(READ_BYTES),
                }],
            }],
        };
        loop {
            let response = self.leader.request(&request).await?;
            let pause = milliseconds(response.throttle_time_ms);
            sleep(pause).await;
            let partition = first(first(response.responses)?.partitions)?;
            accept(partition.error_code)?;
            let batches = partition.records.0.into_iter().flat_map(stored);
            // A broker sends whole batches, also if they begin earlier.
            let records: Vec<_> = batches.filter(|record| record.offset >= offset).collect();
            // If a consumer exceeds its quota, it gets nothing until it has waited.
            if pause.is_zero() || !records.is_empty() {
                return Ok(records);
            }
        }
    }
}

/// How many of these records fit into a batch. At least one.
fn fitting(records: &[Record], limit: usize) -> usize {
    let mut bytes = 0;
    let fitting = records.iter().take_while(|record| {
        bytes += record.size();
        bytes <= limit
    });
    fitting.count().max(1)
}

fn batch(records: &[Record]) -> RecordBatch {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now = now.as_millis() as i64;
    let numbered = records.iter().zip(0..).map(|(record, number)| record::Record {
        timestamp_delta: 0,
        offset_delta: number,
        key: Some(record.key.clone()),
        value: record.value.clone(),
        headers: Vec::new(),
    });
    RecordBatch {
        base_offset: 0,
        partition_leader_epoch: 0,
        last_offset_delta: records.len() as i32 - 1,
        first_timestamp: now,
        max_timestamp: now,
        // Only idempotent producers have an ID.
        producer_id: -1,
        producer_epoch: -1,
        base_sequence: -1,
        records: ControlBatchOrRecords::Records(numbered.collect()),
        compression: RecordBatchCompression::NoCompression,
        is_transactional: false,
        timestamp_type: RecordBatchTimestampType::CreateTime,
    }
}

fn stored(batch: RecordBatch) -> Vec<Stored> {
    let ControlBatchOrRecords::Records(records) = batch.records else {
        return Vec::new();
    };
    let records = records.into_iter().map(|record| Stored {
        offset: batch.base_offset + i64::from(record.offset_delta),
        key: record.key,
        value: record.value,
    });
    records.collect()
}

fn milliseconds(time: Option<Int32>) -> Duration {
    Duration::from_millis(time.map_or(0, |time| time.0.max(0) as u64))
}

/// Brokers answer for each topic and partition that a request names. These requests name one.
fn first<T>(answers: impl IntoIterator<Item = T>) -> Result<T, Failure> {
    let missing = || Failure::Broken("the answer of the broker is incomplete".to_owned());
    answers.into_iter().next().ok_or_else(missing)
}
