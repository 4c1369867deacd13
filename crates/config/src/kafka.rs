//! The options that copy buckets to Kafka.

use std::collections::BTreeSet;

use annulus_commands::kafka::{Access, Target, parse_route};
use annulus_ring::Bucket;

use crate::{Config, ConfigError, refuse};

impl Config {
    /// The Kafka cluster that this node copies to.
    pub fn kafka_target(&self) -> Target {
        Target {
            brokers: self.kafka_brokers.clone(),
            access: Access {
                kafka_tls: self.kafka_tls == Some(true),
                kafka_authority: self.kafka_authority.clone(),
                kafka_certificate: self.kafka_certificate.clone(),
                kafka_user: self.kafka_user.clone(),
                kafka_password_file: self.kafka_password_file.clone(),
                kafka_sasl: self.kafka_sasl,
            },
            schema: self.kafka_schema,
        }
    }

    pub(crate) fn check_kafka(&self) -> Result<(), ConfigError> {
        match (self.kafka_buckets.is_empty(), self.kafka_brokers.is_empty()) {
            (true, false) => {
                return refuse("kafka-brokers", "needs --kafka-buckets, which says what to copy");
            }
            (false, true) => return refuse("kafka-buckets", "needs --kafka-brokers"),
            _ => {}
        }
        match (&self.kafka_user, &self.kafka_password_file) {
            (Some(_), None) => return refuse("kafka-user", "needs --kafka-password-file"),
            (None, Some(_)) => return refuse("kafka-password-file", "needs --kafka-user"),
            _ => {}
        }
        let mut topics = BTreeSet::new();
        for route in &self.kafka_buckets {
            let (bucket, topic) = parse_route(route);
            if let Err(error) = Bucket::parse(bucket) {
                return refuse("kafka-buckets", &format!("{route:?}: {error}"));
            }
            if !is_topic(topic) {
                let detail = format!("{topic:?} cannot be a topic: use 1 to 249 characters from a-z A-Z 0-9 . _ -");
                return refuse("kafka-buckets", &detail);
            }
            if !topics.insert(topic) {
                let detail = format!("topic {topic} is named twice; each bucket needs a topic of its own");
                return refuse("kafka-buckets", &detail);
            }
        }
        Ok(())
    }
}

/// Whether Kafka accepts this name of a topic.
fn is_topic(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    (1..=249).contains(&name.len()) && name.bytes().all(is_allowed) && !matches!(name, "." | "..")
}
