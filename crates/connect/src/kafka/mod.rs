//! Writes changes to a Kafka topic. All records of a key are in one partition, in order.

mod connection;
mod envelope;
mod images;
mod partition;
mod partitioner;
mod schema;
mod topic;

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    ops::Range,
    path::PathBuf,
    sync::Arc,
};

use annulus_client::KeyState;
use rskafka::client::error::ProtocolError;
use tokio::task::JoinSet;

use crate::sink::{Change, Sink, SinkError};
use connection::{Connection, Failure};
use images::{Afters, Images};
use partition::{Partition, Record, Stored};

/// No bucket has a longer key.
const MAX_KEY_BYTES: usize = 1024;

/// A Kafka topic.
///
/// A partition gets one request at a time, and a failed one is repeated on a new connection after a pause. This keeps the changes of a
/// key in order, unless a broker stores the failed request after later ones. Only an idempotent producer could exclude that, and
/// rskafka has none.
pub struct KafkaSink {
    brokers: Vec<String>,
    topic: String,
    bucket: String,
    has_schema: bool,
    /// The directory of the before-images, if records have them. They are opened with the first write.
    images_in: Option<PathBuf>,
    images: Option<Images>,
    /// The topic's partitions, by number. Empty without a connection.
    partitions: Vec<Arc<Partition>>,
    /// Whether the topic has been seen. A broker that is starting may not know it yet.
    is_known: bool,
    /// The topic's ID when it was last asked for.
    id: Option<String>,
    /// How far [`Sink::next_keys`] has read.
    read: Offsets,
}

/// The offset of the next record, for each partition.
type Offsets = BTreeMap<usize, i64>;

impl KafkaSink {
    /// `brokers` are some of the cluster's brokers, as `host:port`. The records say that they come from this bucket. This does not
    /// connect yet.
    pub fn new(brokers: Vec<String>, topic: &str, bucket: &str) -> Self {
        Self {
            brokers,
            topic: topic.to_owned(),
            bucket: bucket.to_owned(),
            has_schema: false,
            images_in: None,
            images: None,
            partitions: Vec::new(),
            is_known: false,
            id: None,
            read: Offsets::new(),
        }
    }

    /// Each record also contains its schema, in the JSON of Kafka Connect.
    #[must_use]
    pub fn with_schema(self) -> Self {
        Self {
            has_schema: true,
            ..self
        }
    }

    /// The `before` of each record is the `after` of its key's previous one. The sink keeps these in a directory, which takes as much space
    /// as the bucket.
    #[must_use]
    pub fn with_before(self, directory: PathBuf) -> Self {
        Self {
            images_in: Some(directory),
            ..self
        }
    }

    /// Reads the records that the before-images lack: those of a write with an unknown outcome, or of a run without them.
    async fn catch_up(&mut self, images: &mut Images) -> Result<(), SinkError> {
        let id = topic::id(self.partitions[0].leader(), &self.topic).await;
        let id = self.checked(id)?;
        let mut ranges = Vec::new();
        for partition in self.partitions.clone() {
            let appended = partition.appended().await;
            let (appended, stored) = (self.checked(appended)?, self.stored(&partition, i64::MAX).await?);
            // A write that has timed out may be among those records.
            if stored.end < appended {
                return Err(SinkError::Transient(
                    "Kafka is still replicating earlier records".to_owned(),
                ));
            }
            ranges.push((stored, partition));
        }
        let is_outside = |(number, offset): (&usize, &i64)| {
            ranges
                .get(*number)
                .is_none_or(|(stored, _)| !(stored.start..=stored.end).contains(offset))
        };
        let is_other = id.is_some() && images.place.topic_id.is_some() && images.place.topic_id != id;
        if is_other || images.place.offsets.iter().any(is_outside) {
            images.clear()?;
        }
        images.place.topic_id = id;
        for (number, (stored, partition)) in ranges.into_iter().enumerate() {
            let mut next = stored
                .start
                .max(images.place.offsets.get(&number).copied().unwrap_or(0));
            while next < stored.end {
                let records = partition.read(next, 1).await;
                let records = self.checked(records)?;
                // Compaction can leave an offset without a record.
                next = records.last().map_or(next, |record| record.offset) + 1;
                images.advance(afters(&self.bucket, records), [(number, next)])?;
            }
        }
        Ok(())
    }

    async fn write_with_before(&mut self, images: &mut Images, changes: &[Change]) -> Result<(), SinkError> {
        if !mem::take(&mut images.is_current) {
            self.catch_up(images).await?;
        }
        let (mut afters, mut values) = (Afters::new(), Vec::new());
        for change in changes {
            let after = envelope::after_of(change);
            let has_value = after.is_some();
            let before = match afters.insert(change.event.key.clone(), after) {
                Some(before) => before,
                None => images.get(&change.event.key)?,
            };
            // A key may be deleted before the feed has shown its value. Then only its tombstone is written.
            let value = (has_value || before.is_some())
                .then(|| envelope::encode_with_before(&self.bucket, change, before.as_deref()));
            values.push(value.map(|value| if self.has_schema { schema::attach(&value) } else { value }));
        }
        let ends = self.produce(changes, values).await?;
        images.advance(afters, ends)?;
        images.is_current = true;
        Ok(())
    }

    /// Writes the record of each change, and a tombstone after each delete. Returns the offsets after them.
    async fn produce(&mut self, changes: &[Change], values: Vec<Option<Vec<u8>>>) -> Result<Offsets, SinkError> {
        let mut records = vec![Vec::new(); self.partitions.len()];
        for (change, value) in changes.iter().zip(values) {
            let key = &change.event.key;
            let record = |value| Record {
                key: key.clone(),
                value,
            };
            let partition = &mut records[partitioner::partition(key, self.partitions.len())];
            partition.extend(value.map(|value| record(Some(value))));
            if matches!(change.event.state, KeyState::Absent { .. }) {
                // If the last record of a key has no value, compaction removes the key.
                partition.push(record(None));
            }
        }
        let mut writes = JoinSet::new();
        for (number, (partition, records)) in self.partitions.iter().cloned().zip(records).enumerate() {
            writes.spawn(async move { Ok(partition.write(&records).await?.map(|end| (number, end))) });
        }
        let ends: Result<Vec<_>, Failure> = writes.join_all().await.into_iter().collect();
        Ok(self.checked(ends)?.into_iter().flatten().collect())
    }

    async fn connect(&mut self) -> Result<(), SinkError> {
        if self.partitions.iter().any(|partition| partition.leader().is_closed()) {
            self.partitions.clear();
        }
        if self.partitions.is_empty() {
            self.partitions = self.open_partitions().await.map_err(|why| self.explain(why))?;
            self.is_known = true;
        }
        Ok(())
    }

    /// Connects to the leader of each partition.
    async fn open_partitions(&self) -> Result<Vec<Arc<Partition>>, Failure> {
        let mut partitions = Vec::new();
        for (number, leader) in self.find_leaders().await?.iter().enumerate() {
            partitions.push(Arc::new(Partition::open(&self.topic, number, leader).await?));
        }
        Ok(partitions)
    }

    /// Asks one broker after the other, until one knows the leaders.
    async fn find_leaders(&self) -> Result<Vec<String>, Failure> {
        let mut failure = Failure::Broken("there is no broker".to_owned());
        for broker in &self.brokers {
            let found = async { topic::leaders(&Connection::open(broker).await?, &self.topic).await };
            match found.await {
                // The broker may not have heard of a new topic or leader yet.
                Err(
                    why @ (Failure::Broken(_)
                    | Failure::TimedOut(_)
                    | Failure::Refused(ProtocolError::UnknownTopicOrPartition | ProtocolError::LeaderNotAvailable)),
                ) => {
                    // What a broker says explains more than that another one is away.
                    if !matches!(failure, Failure::Refused(_)) {
                        failure = why;
                    }
                }
                answer => return answer,
            }
        }
        Err(failure)
    }

    /// The offsets that a partition has. If the end is `needed` or more, there may be further records after it.
    async fn stored(&mut self, partition: &Partition, needed: i64) -> Result<Range<i64>, SinkError> {
        let (start, end) = (partition.start().await, partition.end().await);
        let (start, mut end) = (self.checked(start)?, self.checked(end)?);
        // Some brokers, such as tansu, report an end that is seconds old. Without the records after it, deletes would be missed.
        while end < needed {
            let later = partition.read(end, 0).await;
            match self.checked(later)?.last() {
                Some(last) => end = last.offset + 1,
                None => break,
            }
        }
        Ok(start..end)
    }

    fn no_topic(&self) -> SinkError {
        let why = format!(
            "Kafka has no topic {topic}. Create it, for example with:\n  kafka-topics.sh --bootstrap-server {broker} --create \
            --topic {topic} --partitions 6 --config cleanup.policy=compact",
            topic = self.topic,
            broker = self.brokers.join(","),
        );
        if self.is_known {
            SinkError::Transient(why)
        } else {
            SinkError::Permanent(why)
        }
    }

    fn explain(&self, why: Failure) -> SinkError {
        match why {
            Failure::TooLarge { key, setting } => SinkError::Permanent(format!(
                "the change of key {key} of bucket {bucket} is larger than {setting} of topic {topic}. Raise it, for example with:\n  \
                kafka-configs.sh --bootstrap-server {broker} --alter --entity-type topics --entity-name {topic} --add-config \
                {setting}=100000000",
                key = key.escape_ascii(),
                bucket = self.bucket,
                topic = self.topic,
                broker = self.brokers.join(","),
            )),
            Failure::Refused(ProtocolError::UnknownTopicOrPartition) => self.no_topic(),
            Failure::Refused(
                why @ (ProtocolError::TopicAuthorizationFailed | ProtocolError::ClusterAuthorizationFailed),
            ) => SinkError::Permanent(format!("Kafka refuses access to topic {}: {why}", self.topic)),
            other => SinkError::Transient(format!("Kafka: {other}")),
        }
    }

    /// Closes the connection after an error, so that the next request looks for the partitions' leaders again.
    fn checked<T>(&mut self, result: Result<T, Failure>) -> Result<T, SinkError> {
        result.map_err(|why| {
            self.partitions.clear();
            // What this broker knows about the leaders may be outdated.
            self.brokers.rotate_left(1);
            self.explain(why)
        })
    }
}

impl Sink for KafkaSink {
    async fn write(&mut self, changes: &[Change]) -> Result<(), SinkError> {
        self.connect().await?;
        if let Some(directory) = &self.images_in {
            let mut images = self.images.take().map_or_else(|| Images::open(directory), Ok)?;
            let written = self.write_with_before(&mut images, changes).await;
            self.images = Some(images);
            return written;
        }
        let encode = if self.has_schema {
            envelope::encode_with_schema
        } else {
            envelope::encode
        };
        let values = changes
            .iter()
            .map(|change| Some(encode(&self.bucket, change)))
            .collect();
        self.produce(changes, values).await.map(drop)
    }

    async fn end(&mut self) -> Result<Option<String>, SinkError> {
        self.connect().await?;
        self.read.clear();
        // The connector begins again, perhaps because the topic is a new one.
        self.images.iter_mut().for_each(|images| images.is_current = false);
        let mut ends = Offsets::new();
        for (number, partition) in self.partitions.clone().into_iter().enumerate() {
            let stored = self.stored(&partition, i64::MAX).await?;
            if !stored.is_empty() {
                ends.insert(number, stored.end);
            }
        }
        Ok((!ends.is_empty()).then(|| serde_json::to_string(&ends).expect("a map of numbers")))
    }

    async fn next_keys(&mut self, before: &str) -> Result<Vec<Vec<u8>>, SinkError> {
        let ends: Offsets = serde_json::from_str(before)
            .map_err(|error| SinkError::Permanent(format!("the position file is damaged: {error}")))?;
        self.connect().await?;
        for (number, end) in ends {
            let Some(partition) = self.partitions.get(number).cloned() else {
                continue;
            };
            // Kafka may have deleted old records in the meantime.
            let stored = self.stored(&partition, end).await?;
            let mut next = self
                .read
                .get(&number)
                .map_or(stored.start, |&next| next.max(stored.start));
            while next < end.min(stored.end) {
                let records = partition.read(next, 1).await;
                let records = self.checked(records)?;
                // Compaction can leave an offset without a record.
                next = records.last().map_or(next, |record| record.offset) + 1;
                self.read.insert(number, next);
                let keys = keys(&self.bucket, records.into_iter().filter(|record| record.offset < end));
                if !keys.is_empty() {
                    return Ok(keys);
                }
            }
        }
        Ok(Vec::new())
    }

    async fn id(&mut self) -> Result<Option<String>, SinkError> {
        self.connect().await?;
        // A topic has at least one partition.
        let id = topic::id(self.partitions[0].leader(), &self.topic).await;
        let id = self.checked(id)?;
        let before = mem::replace(&mut self.id, id.clone());
        if before.is_some() && before != id {
            // The new topic may have more partitions, and other leaders.
            self.partitions.clear();
        }
        Ok(id)
    }
}

/// The `after` of each key's last record here. Records of other programs are ignored.
fn afters(bucket: &str, records: Vec<Stored>) -> Afters {
    let after = |Stored { key, value, .. }| {
        let key = key.filter(|key| (1..=MAX_KEY_BYTES).contains(&key.len()))?;
        Some((
            key,
            value.map_or(Some(None), |value| envelope::after_in(bucket, &value))?,
        ))
    };
    records.into_iter().filter_map(after).collect()
}

/// The keys whose last record here has a value from this bucket. Records of other programs stay.
fn keys(bucket: &str, records: impl Iterator<Item = Stored>) -> Vec<Vec<u8>> {
    let mut keys = BTreeSet::new();
    for record in records {
        match (record.key, record.value) {
            (Some(key), Some(value)) if envelope::is_of(bucket, &value) => drop(keys.insert(key)),
            (Some(key), None) => drop(keys.remove(&key)),
            _ => {}
        }
    }
    keys.into_iter().collect()
}
