//! The Kafka cluster that a node or `annulus connect kafka` copies changes to.

mod copying;

use annulus_connect::kafka::KafkaSink;
use clap::ValueEnum;
use serde::Serialize;

pub use self::copying::{Copying, Route, parse_route};
use crate::units::Endpoint;

/// What a record says about its fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Schema {
    /// Nothing
    #[default]
    None,
    /// Each record contains its schema, as Kafka Connect and Debezium's transformations need it
    Inline,
}

/// Where changes go, except for the topic.
#[derive(Clone, Debug, Default)]
pub struct Target {
    /// Some brokers of the Kafka cluster.
    pub brokers: Vec<Endpoint>,
    /// What each record says about its fields.
    pub schema: Schema,
}

impl Target {
    /// Writes the changes of a bucket to a topic.
    pub fn sink(&self, topic: &str, bucket: &str) -> KafkaSink {
        let sink = KafkaSink::new(self.brokers.iter().map(ToString::to_string).collect(), topic, bucket);
        match self.schema {
            Schema::None => sink,
            Schema::Inline => sink.with_schema(),
        }
    }
}
