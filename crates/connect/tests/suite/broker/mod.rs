//! A Kafka broker with one topic, in memory. It limits, delays and closes what a real one does.

use std::{
    io::{Cursor, Read},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use rskafka::protocol::{
    primitives::Records,
    record::{ControlBatchOrRecords, Record, RecordBatch, RecordBatchCompression, RecordBatchTimestampType},
    traits::{ReadType as _, WriteType as _},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    sync::watch,
};

/// The name of the topic.
pub(crate) const TOPIC: &str = "orders";

const UNKNOWN_TOPIC: i16 = 3;
const MESSAGE_TOO_LARGE: i16 = 10;

/// The key and the value of a record.
pub(crate) type Pair = (Vec<u8>, Option<Vec<u8>>);

#[derive(Default)]
pub(crate) struct Topic {
    pub(crate) id: u8,
    pub(crate) partitions: Vec<Vec<Pair>>,
    /// `max.message.bytes`
    pub(crate) max_batch: usize,
}

impl Topic {
    pub(crate) fn new(id: u8, partitions: usize) -> Self {
        Self {
            id,
            partitions: vec![Vec::new(); partitions],
            max_batch: 1 << 20,
        }
    }
}

#[derive(Default)]
pub(crate) struct State {
    pub(crate) topic: Option<Topic>,
    /// The newest version of the request for metadata. IDs of topics came with version 10.
    pub(crate) metadata_version: i16,
    /// What the broker asks producers to wait.
    pub(crate) pause: Duration,
    /// Batches that were refused, because they were too large.
    pub(crate) refused: usize,
}

#[derive(Clone)]
pub(crate) struct Broker {
    pub(crate) address: String,
    state: Arc<Mutex<State>>,
    /// A change closes all connections.
    connections: watch::Sender<()>,
}

impl Broker {
    pub(crate) async fn start(partitions: usize) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let state = State {
            topic: Some(Topic::new(1, partitions)),
            metadata_version: 12,
            ..State::default()
        };
        let broker = Self {
            address: listener.local_addr().unwrap().to_string(),
            state: Arc::new(Mutex::new(state)),
            connections: watch::Sender::new(()),
        };
        let serving = broker.clone();
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let broker = serving.clone();
                let mut closed = broker.connections.subscribe();
                tokio::spawn(async move {
                    tokio::select! {
                        _ = broker.serve(client) => {}
                        _ = closed.changed() => {}
                    }
                });
            }
        });
        broker
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    pub(crate) fn close_connections(&self) {
        self.connections.send_replace(());
    }

    /// The keys of all records with a value, partition by partition.
    pub(crate) fn keys(&self) -> Vec<String> {
        let state = self.state();
        let records = state.topic.iter().flat_map(|topic| topic.partitions.iter().flatten());
        let records = records.filter(|(_, value)| value.is_some());
        records.map(|(key, _)| key.escape_ascii().to_string()).collect()
    }

    async fn serve(&self, mut client: TcpStream) -> std::io::Result<()> {
        loop {
            let mut request = vec![0; client.read_u32().await? as usize];
            client.read_exact(&mut request).await?;
            let response = self.answer(Cursor::new(request));
            client.write_u32(response.len() as u32).await?;
            client.write_all(&response).await?;
        }
    }

    fn answer(&self, mut request: Cursor<Vec<u8>>) -> Vec<u8> {
        let (api, version) = (short(&mut request), short(&mut request));
        let mut response = Response(int(&mut request).to_be_bytes().to_vec());
        text(&mut request);
        match (api, version) {
            (0, _) => self.produce(&mut request, &mut response),
            (1, _) => self.fetch(&mut request, &mut response),
            (2, _) => self.list_offsets(&mut request, &mut response),
            (3, ..9) => self.metadata(&mut response),
            (3, _) => self.metadata_with_id(version, &mut response),
            (18, _) => self.versions(&mut response),
            other => panic!("unexpected request {other:?}"),
        }
        response.0
    }

    fn versions(&self, response: &mut Response) {
        let apis = [
            (0, 3, 7),
            (1, 4, 4),
            (2, 1, 3),
            (3, 0, self.state().metadata_version),
            (18, 0, 3),
        ];
        response.short(0).byte(apis.len() as u8 + 1);
        for (api, oldest, newest) in apis {
            response.short(api).short(oldest).short(newest).byte(0);
        }
        response.int(0).byte(0);
    }

    fn metadata(&self, response: &mut Response) {
        let (host, port) = self.address.split_once(':').unwrap();
        response.int(0).int(1).int(7).text(host).int(port.parse().unwrap());
        response.short(-1).short(-1).int(7);
        let state = self.state();
        let topics = state.topic.as_slice();
        response.int(topics.len() as i32);
        for topic in topics {
            response.short(0).text(TOPIC).byte(0).int(topic.partitions.len() as i32);
            for number in 0..topic.partitions.len() as i32 {
                response.short(0).int(number).int(7).int(1).int(7).int(1).int(7);
            }
        }
    }

    fn metadata_with_id(&self, version: i16, response: &mut Response) {
        let (host, port) = self.address.split_once(':').unwrap();
        response.byte(0).int(0).byte(2).int(7);
        response.short_text(host).int(port.parse().unwrap()).byte(0).byte(0);
        response.byte(0).int(7).byte(2);
        let state = self.state();
        let (error, id, partitions) = match &state.topic {
            Some(topic) => (0, topic.id, topic.partitions.len() as u8),
            None => (UNKNOWN_TOPIC, 0, 0),
        };
        response.short(error).short_text(TOPIC).0.extend([id; 16]);
        response.byte(0).byte(partitions + 1);
        for number in 0..partitions {
            response.short(0).int(number.into()).int(7).int(0);
            response.byte(2).int(7).byte(2).int(7).byte(1).byte(0);
        }
        response.int(0).byte(0);
        if version == 10 {
            response.int(0);
        }
        response.byte(0);
    }

    fn produce(&self, request: &mut Cursor<Vec<u8>>, response: &mut Response) {
        text(request);
        assert_eq!(short(request), -1, "all in-sync replicas must have the records");
        int(request);
        let number = partition(request);
        let bytes = request.get_ref().len() - request.position() as usize;
        let records = pairs(request);
        let mut state = self.state();
        let first = state.topic.as_ref().map_or(0, |topic| topic.partitions[number].len());
        let error = match &mut state.topic {
            None => UNKNOWN_TOPIC,
            Some(topic) if bytes > topic.max_batch => MESSAGE_TOO_LARGE,
            Some(topic) => {
                topic.partitions[number].extend(records);
                0
            }
        };
        state.refused += usize::from(error == MESSAGE_TOO_LARGE);
        response.int(1).text(TOPIC).int(1).int(number as i32);
        response.short(error).long(first as i64).long(-1).long(0);
        response.int(state.pause.as_millis() as i32);
    }

    fn list_offsets(&self, request: &mut Cursor<Vec<u8>>, response: &mut Response) {
        int(request);
        byte(request);
        let number = partition(request);
        let is_latest = long(request) == -1;
        let state = self.state();
        let stored = state.topic.as_ref().map_or(0, |topic| topic.partitions[number].len());
        response.int(0).int(1).text(TOPIC).int(1).int(number as i32);
        response
            .short(0)
            .long(-1)
            .long(if is_latest { stored as i64 } else { 0 });
    }

    fn fetch(&self, request: &mut Cursor<Vec<u8>>, response: &mut Response) {
        request.set_position(request.position() + 17);
        let number = partition(request);
        let from = long(request);
        let stored = self
            .state()
            .topic
            .as_ref()
            .map(|topic| topic.partitions[number].clone())
            .unwrap_or_default();
        let end = stored.len() as i64;
        response.int(0).int(1).text(TOPIC).int(1).int(number as i32);
        response.short(0).long(end).long(end).int(0);
        let batches = (0..)
            .zip(stored)
            .skip(from as usize)
            .map(|(offset, pair)| batch(offset, pair));
        Records(batches.collect()).write(&mut response.0).unwrap();
    }
}

fn batch(offset: i64, (key, value): Pair) -> RecordBatch {
    let record = Record {
        timestamp_delta: 0,
        offset_delta: 0,
        key: Some(key),
        value,
        headers: Vec::new(),
    };
    RecordBatch {
        base_offset: offset,
        partition_leader_epoch: 0,
        last_offset_delta: 0,
        first_timestamp: 0,
        max_timestamp: 0,
        producer_id: -1,
        producer_epoch: -1,
        base_sequence: -1,
        records: ControlBatchOrRecords::Records(vec![record]),
        compression: RecordBatchCompression::NoCompression,
        is_transactional: false,
        timestamp_type: RecordBatchTimestampType::CreateTime,
    }
}

/// Reads the only partition of the only topic.
fn partition(request: &mut Cursor<Vec<u8>>) -> usize {
    assert_eq!(int(request), 1, "one topic");
    assert_eq!(text(request).as_deref(), Some(TOPIC));
    assert_eq!(int(request), 1, "one partition");
    int(request) as usize
}

fn pairs(request: &mut Cursor<Vec<u8>>) -> Vec<Pair> {
    let batches = Records::read(request).unwrap().0;
    let records = batches.into_iter().flat_map(|batch| match batch.records {
        ControlBatchOrRecords::Records(records) => records,
        ControlBatchOrRecords::ControlBatch(_) => panic!("a producer sends no control batches"),
    });
    records.map(|record| (record.key.unwrap(), record.value)).collect()
}

fn bytes<const N: usize>(request: &mut Cursor<Vec<u8>>) -> [u8; N] {
    let mut bytes = [0; N];
    Read::read_exact(request, &mut bytes).unwrap();
    bytes
}

fn byte(request: &mut Cursor<Vec<u8>>) -> u8 {
    u8::from_be_bytes(bytes(request))
}

fn short(request: &mut Cursor<Vec<u8>>) -> i16 {
    i16::from_be_bytes(bytes(request))
}

fn int(request: &mut Cursor<Vec<u8>>) -> i32 {
    i32::from_be_bytes(bytes(request))
}

fn long(request: &mut Cursor<Vec<u8>>) -> i64 {
    i64::from_be_bytes(bytes(request))
}

fn text(request: &mut Cursor<Vec<u8>>) -> Option<String> {
    let mut text = vec![0; usize::try_from(short(request)).ok()?];
    Read::read_exact(request, &mut text).unwrap();
    Some(String::from_utf8(text).unwrap())
}

struct Response(Vec<u8>);

impl Response {
    fn byte(&mut self, value: u8) -> &mut Self {
        self.0.push(value);
        self
    }

    fn short(&mut self, value: i16) -> &mut Self {
        self.0.extend(value.to_be_bytes());
        self
    }

    fn int(&mut self, value: i32) -> &mut Self {
        self.0.extend(value.to_be_bytes());
        self
    }

    fn long(&mut self, value: i64) -> &mut Self {
        self.0.extend(value.to_be_bytes());
        self
    }

    fn text(&mut self, text: &str) -> &mut Self {
        self.short(text.len() as i16).0.extend(text.as_bytes());
        self
    }

    /// A text in the newer encoding, with at most 126 bytes.
    fn short_text(&mut self, text: &str) -> &mut Self {
        self.byte(text.len() as u8 + 1).0.extend(text.as_bytes());
        self
    }
}
