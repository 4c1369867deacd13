//! The configuration of a node. Options come from flags, the environment, a file and defaults, and are checked together.
#![allow(rustdoc::bare_urls, reason = "the comments of options are their help")]

mod instance;
mod kafka;
mod layers;
mod memory;
pub mod security;

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use annulus_commands::engine::EngineKind;
use annulus_commands::kafka::{Sasl, Schema};
use annulus_commands::logs::{self, LogFormat};
use annulus_commands::otlp::OtlpEndpoint;
use annulus_commands::units::LARGEST_VALUE_BYTES;
use annulus_gateway::GateLimits;
use annulus_http::{Limits, Sites};
use annulus_node::Settings;
use annulus_ring::{Capacity, MAX_REPLICAS, MachineName, NodeName, Partitions};
use clap::builder::BoolishValueParser;
use serde::Serialize;

use crate::security::Plain;

pub use annulus_commands::units::{Endpoint, Size, Span};
pub use layers::Arguments;
pub use memory::memory_limit;

/// Why a configuration is invalid. `place` is the option, variable or file that is wrong.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{place}: {detail}")]
pub struct ConfigError {
    place: String,
    detail: String,
    /// Whether another start may succeed without a change of the configuration.
    pub may_pass: bool,
}

impl ConfigError {
    /// An error that stays until somebody corrects the configuration.
    pub fn new(place: &str, detail: &str) -> ConfigError {
        ConfigError {
            place: place.to_owned(),
            detail: detail.trim_end().to_owned(),
            may_pass: false,
        }
    }
}

/// Generates two structs from one list of options: `Options` for a layer, where any option may be missing, and `Config`.
macro_rules! options {
    (
        required { $( #[doc = $r_doc:literal] $(#[arg($($r_arg:tt)*)])? $r_name:ident: $r_kind:ty, )* }
        optional { $( #[doc = $o_doc:literal] $(#[arg($($o_arg:tt)*)])? $o_name:ident: $o_kind:ty, )* }
        defaulted { $( #[doc = $d_doc:literal] $(#[arg($($d_arg:tt)*)])? $d_name:ident: $d_kind:ty = $default:expr, )* }
    ) => {
        /// One layer of the configuration: the flags, the environment, the file, or the defaults.
        #[derive(clap::Args, Clone, Debug, Default)]
        struct Options {
            $( #[doc = $r_doc] #[arg(long $(, $($r_arg)*)?)] $r_name: Option<$r_kind>, )*
            $( #[doc = $o_doc] #[arg(long $(, $($o_arg)*)?)] $o_name: Option<$o_kind>, )*
            $(
                #[arg(long, help = format!("{} [default: {}]", $d_doc.trim(), $default) $(, $($d_arg)*)?)]
                $d_name: Option<$d_kind>,
            )*
        }

        impl Options {
            /// Fills the options that this layer does not set from a weaker layer.
            fn or(self, weaker: Options) -> Options {
                Options {
                    $( $r_name: self.$r_name.or(weaker.$r_name), )*
                    $( $o_name: self.$o_name.or(weaker.$o_name), )*
                    $( $d_name: self.$d_name.or(weaker.$d_name), )*
                }
            }
        }

        /// The options of a node, after all layers were merged and checked.
        #[derive(Clone, Debug, Serialize)]
        pub struct Config {
            $( #[doc = $r_doc] pub $r_name: $r_kind, )*
            $( #[doc = $o_doc] #[serde(skip_serializing_if = "Option::is_none")] pub $o_name: Option<$o_kind>, )*
            $( #[doc = $d_doc] pub $d_name: $d_kind, )*
        }

        impl Config {
            fn of(options: Options) -> Result<Config, ConfigError> {
                let config = Config {
                    $( $r_name: options.$r_name.ok_or_else(|| missing(stringify!($r_name)))?, )*
                    $( $o_name: options.$o_name, )*
                    $( $d_name: options.$d_name.ok_or_else(|| missing(stringify!($d_name)))?, )*
                };
                config.check().map(|()| config)
            }
        }

        /// The default values, as text.
        fn default_texts() -> Vec<(&'static str, String)> {
            vec![$( (stringify!($d_name), $default.to_string()), )*]
        }
    };
}

/// The defaults of the node, which are also those of its options.
fn node() -> Settings {
    let name = NodeName::parse("default").expect("a valid name");
    Settings::new(name, String::new(), String::new())
}

options! {
    required {
        /// Name of this node, unique in the cluster: 1 to 64 characters from a-z A-Z 0-9 . _ -
        #[arg(value_name = "NAME", value_parser = NodeName::parse)]
        name: NodeName,
        /// Data directory; it belongs to this node for good, and no other node can use it
        #[arg(value_name = "DIR")]
        data_dir: PathBuf,
    }
    optional {
        /// Address that clients connect to, if it differs from --http
        #[arg(value_name = "HOST:PORT")]
        advertise_http: Endpoint,
        /// Address that other nodes connect to, if it differs from --peer
        #[arg(value_name = "HOST:PORT")]
        advertise_peer: Endpoint,
        /// For scripts: form a cluster without `annulus init` once this many empty nodes see each other; set the same number on all of them
        #[arg(value_name = "NODES", value_parser = parse_positive)]
        bootstrap_expect: usize,
        /// Name of the machine, if several nodes share it; the replicas of a key are spread over machines
        #[arg(value_name = "NAME", value_parser = MachineName::parse)]
        machine: MachineName,
        /// The data directory was restored from a backup: wait for the other members before serving; use it for one start only
        #[arg(value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = BoolishValueParser::new())]
        restored: bool,
        /// The data directory was copied here after a clean stop, and the original has not been used since; use it for one start only
        #[arg(value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = BoolishValueParser::new())]
        moved: bool,
        /// Listen beyond loopback without a certificate, so that anybody who reaches the node can read and change everything
        #[arg(value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = BoolishValueParser::new())]
        insecure: bool,
        /// File with this node's key, certificate and authority, or a directory with tls.key, tls.crt and ca.crt; both ports then need TLS, and clients need credentials
        #[arg(value_name = "FILE")]
        certificate: PathBuf,
        /// Another key and certificate to show to clients, such as a public one: a file, or a directory with tls.key and tls.crt
        #[arg(value_name = "FILE")]
        http_certificate: PathBuf,
        /// Append the audit log to this file [default: stderr with --certificate, and none without]
        #[arg(value_name = "FILE")]
        audit_log: PathBuf,
        /// Send traces to this OpenTelemetry collector, by OTLP over HTTP, such as http://localhost:4318
        #[arg(value_name = "URL")]
        otlp_endpoint: OtlpEndpoint,
        /// Trust the Kafka brokers that this authority has signed [default: those of the system]
        #[arg(value_name = "FILE")]
        kafka_authority: PathBuf,
        /// File with the key and the certificate to show to Kafka, or a directory with tls.key and tls.crt
        #[arg(value_name = "FILE")]
        kafka_certificate: PathBuf,
        /// Log in to Kafka as this user
        #[arg(value_name = "NAME")]
        kafka_user: String,
        /// File with that user's password
        #[arg(value_name = "FILE")]
        kafka_password_file: PathBuf,
        /// Use TLS towards Kafka; an authority, a certificate or a user implies this
        #[arg(value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = BoolishValueParser::new())]
        kafka_tls: bool,
        /// Storage engine [default: the one that the data directory has, and `append` for a new one]
        engine: EngineKind,
        /// Threads that serve clients; with 0, the node's thread does that too [default: one for every four processors, 3 at most]
        #[arg(value_name = "COUNT")]
        http_threads: usize,
    }
    defaulted {
        /// Address to listen on for clients (HTTP)
        #[arg(value_name = "HOST:PORT")]
        http: Endpoint = "127.0.0.1:8101",
        /// Address to listen on for other nodes
        #[arg(value_name = "HOST:PORT")]
        peer: Endpoint = "127.0.0.1:7101",
        /// Addresses of other nodes, separated by commas; this node's own address may be among them
        #[arg(value_name = "HOST:PORT,…", value_parser = parse_list::<Endpoint>)]
        join: Endpoints = "",
        /// While a cluster switches to --certificate or back: whom to serve without TLS and without credentials
        #[arg(value_name = "WHOM")]
        allow_plain: Plain = "none",
        /// Region of this node
        #[arg(value_name = "NAME", value_parser = parse_place)]
        region: String = node().region,
        /// For trials on one machine: delay everything that this node sends to other regions by this time
        #[arg(value_name = "TIME")]
        region_latency: Span = "0s",
        /// Data that this node sends per second to each other region; 0 sets no limit
        #[arg(value_name = "SIZE")]
        region_bandwidth: Size = "0",
        /// Failure domain inside the region, such as a rack; the replicas of a key are spread over zones
        #[arg(value_name = "NAME", value_parser = parse_place)]
        zone: String = node().zone,
        /// Relative capacity, 0.01 to 1000; a node with twice the capacity stores twice the data
        #[arg(value_name = "WEIGHT", value_parser = parse_capacity)]
        capacity: Capacity = node().capacity.as_f64(),
        /// Maximum size of the engine's cache
        #[arg(value_name = "SIZE")]
        cache_bytes: Size = "128MiB",
        /// Replicas of each key in a new cluster
        #[arg(value_name = "COPIES", value_parser = clap::value_parser!(u8).range(1..=i64::from(MAX_REPLICAS)))]
        replicas: u8 = node().replicas,
        /// Partitions of the ring in a new cluster, a power of two
        #[arg(value_name = "COUNT", value_parser = parse_partitions)]
        partitions: Partitions = node().partitions.count(),
        /// Time limit for a request that does not set its own
        #[arg(value_name = "TIME")]
        timeout: Span = Span(node().timeout),
        /// Maximum size of a value
        #[arg(value_name = "SIZE")]
        max_value_bytes: Size = Size(GateLimits::default().max_value_bytes as u64),
        /// Close a connection if the headers of a request take longer than this, or if its body or response stalls for this long
        #[arg(value_name = "TIME")]
        request_timeout: Span = Span(Limits::default().request_timeout),
        /// Close a client's connection after this time without a request
        #[arg(value_name = "TIME")]
        idle_timeout: Span = Span(Limits::default().idle_timeout),
        /// Web pages that may use this node from a browser, such as https://shop.example; separated by commas, or * for all
        #[arg(value_name = "ORIGIN,…", value_parser = parse_list::<String>)]
        allow_origins: Texts = "",
        /// Maximum number of client connections
        #[arg(value_name = "COUNT", value_parser = parse_positive)]
        max_connections: usize = GateLimits::default().max_connections,
        /// Maximum number of requests in progress; further requests are answered with 429
        #[arg(value_name = "COUNT", value_parser = parse_positive)]
        max_inflight_requests: usize = GateLimits::default().max_inflight_requests,
        /// Maximum size of all request bodies in progress; further requests are answered with 429
        #[arg(value_name = "SIZE")]
        max_inflight_bytes: Size = Size(GateLimits::default().max_inflight_bytes as u64),
        /// With less free disk space than this, store no new values; other owners of the keys store them
        #[arg(value_name = "SIZE")]
        min_free_bytes: Size = Size(node().min_free_bytes),
        /// Maximum size of the hints kept for one peer
        #[arg(value_name = "SIZE")]
        hint_bytes_per_peer: Size = Size(node().hint_bytes_per_peer),
        /// Maximum number of log entries kept for owners or regions that are away; beyond that, they compare whole partitions
        #[arg(value_name = "COUNT")]
        max_log_entries: usize = node().max_log_entries,
        /// Maximum size of the log that is kept for change feeds
        #[arg(value_name = "SIZE")]
        change_history: Size = Size(node().history_bytes),
        /// How long to keep a hint for an owner that is down; after that, two other owners get it
        #[arg(value_name = "TIME")]
        hint_lifetime: Span = Span(node().hint_lifetime),
        /// How long to remember a deleted key from a linked cluster after all of them have confirmed the delete
        #[arg(value_name = "TIME")]
        link_delete_lifetime: Span = Span(node().link_delete_lifetime),
        /// Maximum size of the log that is kept for a consumer of a change feed that is away
        #[arg(value_name = "SIZE")]
        consumer_history: Size = Size(node().consumer_history_bytes),
        /// How long to keep the log for a consumer that does not store its position
        #[arg(value_name = "TIME")]
        consumer_lifetime: Span = Span(node().consumer_lifetime),
        /// Buckets whose changes this node copies to Kafka, separated by commas; set this on one node only
        #[arg(value_name = "BUCKET[=TOPIC],…", value_parser = parse_list::<String>)]
        kafka_buckets: Texts = "",
        /// Some brokers of the Kafka cluster, separated by commas
        #[arg(value_name = "HOST:PORT,…", value_parser = parse_list::<Endpoint>)]
        kafka_brokers: Endpoints = "",
        /// Whether each record in Kafka contains its schema
        kafka_schema: Schema = "none",
        /// How Kafka checks the password
        #[arg(value_name = "MECHANISM")]
        kafka_sasl: Sasl = "scram-sha-512",
        /// Limit of the stored data to check for damage per second, in the background; 0 turns the check off
        #[arg(value_name = "SIZE")]
        scrub_rate: Size = Size(node().scrub_bytes_per_second),
        /// Data sent per second to owners that catch up; 0 sends as much as client requests leave room for
        #[arg(value_name = "SIZE")]
        catch_up_rate: Size = Size(node().catch_up_bytes_per_second),
        /// Time between two heartbeats to a peer
        #[arg(value_name = "TIME")]
        heartbeat: Span = Span(node().heartbeat),
        /// After SIGTERM, serve requests for this long while GET /ready answers 503, if anything has asked for it lately
        #[arg(value_name = "TIME")]
        drain_delay: Span = "7s",
        /// How long requests in progress may take to finish when the node stops
        #[arg(value_name = "TIME")]
        drain_timeout: Span = "20s",
        /// Log requests for data that take at least this long, with their steps; 0s logs none
        #[arg(value_name = "TIME")]
        slow_request: Span = "500ms",
        /// Memory for the flight recorder, which keeps the node's last events
        #[arg(value_name = "SIZE")]
        recorder_bytes: Size = "8MiB",
        /// What to log: off, error, warn, info, debug or trace, and levels for single modules, as in info,annulus_http=debug
        #[arg(value_name = "FILTER", value_parser = parse_filter)]
        log: String = "info,fjall=warn,lsm_tree=warn,rskafka=error",
        /// Log format
        log_format: LogFormat = "text",
    }
}

/// Several addresses in one option. With a plain `Vec`, clap would expect one flag per address.
type Endpoints = Vec<Endpoint>;
type Texts = Vec<String>;

impl Config {
    /// Reads all layers, merges them, and checks the result.
    ///
    /// # Errors
    /// [`ConfigError`] names the place and the option.
    pub fn load(arguments: Arguments) -> Result<Config, ConfigError> {
        Config::load_with(arguments, |variable| std::env::var_os(variable), memory_limit())
    }

    /// Like [`Config::load`], with this environment and this limit of memory.
    pub fn load_with(
        arguments: Arguments,
        environment: impl Fn(&str) -> Option<OsString>,
        memory: Option<Size>,
    ) -> Result<Config, ConfigError> {
        let instance = arguments.instance;
        let config = Config::of(arguments.layered(environment, memory)?)?;
        match instance {
            Some(number) => config.of_instance(number),
            None => Ok(config),
        }
    }

    /// A configuration file that gives this configuration.
    pub fn to_toml(&self) -> String {
        toml::to_string(self).expect("options are texts, numbers and lists of texts")
    }

    /// The address that other nodes connect to. A port of 0 is replaced once the listener is open.
    pub fn peer_address(&self) -> &Endpoint {
        self.advertise_peer.as_ref().unwrap_or(&self.peer)
    }

    /// The address that clients connect to. A port of 0 is replaced once the listener is open.
    pub fn http_address(&self) -> &Endpoint {
        self.advertise_http.as_ref().unwrap_or(&self.http)
    }

    /// The names of this node, and the web pages that may use it.
    pub fn sites(&self) -> Result<Sites, ConfigError> {
        let addresses = [&self.http, self.http_address(), &self.peer, self.peer_address()];
        let origins = self.allow_origins.iter().map(String::as_str);
        Sites::new(addresses.map(Endpoint::host), origins).map_err(|text| {
            let detail = format!("{text:?} is not an origin, such as https://shop.example or http://localhost:3000");
            ConfigError::new("allow-origins", &detail)
        })
    }

    /// Checks the options that depend on each other, and the ranges.
    fn check(&self) -> Result<(), ConfigError> {
        if self.data_dir.as_os_str().is_empty() {
            return refuse("data-dir", "is empty");
        }
        if self.moved == Some(true) && self.restored == Some(true) {
            return refuse(
                "moved",
                "says that the data directory is complete, and --restored that it is old; use one of them",
            );
        }
        if self.http == self.peer && self.http.port() != 0 {
            return refuse(
                "http",
                &format!(
                    "{} is also --peer; clients and other nodes need different ports",
                    self.http
                ),
            );
        }
        for (option, address) in [
            ("advertise-http", self.http_address()),
            ("advertise-peer", self.peer_address()),
        ] {
            if address.is_unspecified() {
                return refuse(
                    option,
                    &format!("nobody can connect to {address}; set the address that others use to reach this node"),
                );
            }
        }
        if self.http_certificate.is_some() && self.certificate.is_none() {
            return refuse(
                "http-certificate",
                "needs --certificate, by which the node recognises its peers and administrators; `annulus cert cluster` makes one",
            );
        }
        self.check_quantities()?;
        self.check_kafka()?;
        self.sites()?;
        let known = self
            .join
            .iter()
            .chain([self.peer_address()])
            .collect::<BTreeSet<_>>()
            .len();
        match self.bootstrap_expect {
            Some(expected) if expected > known && !self.join.iter().any(Endpoint::is_name) => refuse(
                "bootstrap-expect",
                &format!(
                    "{expected} nodes are expected, but --join and this node's own address {} name only {known}; \
                    add the other nodes to --join",
                    self.peer_address()
                ),
            ),
            _ => Ok(()),
        }
    }

    fn check_quantities(&self) -> Result<(), ConfigError> {
        let times = [
            ("timeout", self.timeout),
            ("request-timeout", self.request_timeout),
            ("idle-timeout", self.idle_timeout),
            ("hint-lifetime", self.hint_lifetime),
            ("link-delete-lifetime", self.link_delete_lifetime),
            ("consumer-lifetime", self.consumer_lifetime),
            ("heartbeat", self.heartbeat),
        ];
        for (option, span) in times {
            if !(Duration::from_millis(10)..=Duration::from_secs(366 * 86_400)).contains(&span.0) {
                return refuse(option, &format!("{span} is not between 10ms and one year"));
            }
        }
        if self.region_latency > LARGEST_REGION_LATENCY {
            let detail = format!(
                "{} is more than {LARGEST_REGION_LATENCY}; the nodes could not greet each other in time",
                self.region_latency
            );
            return refuse("region-latency", &detail);
        }
        let largest = LARGEST_VALUE_LIMIT;
        if self.max_value_bytes > largest {
            let detail = format!(
                "{} is more than {largest}, the largest value that annulus supports",
                self.max_value_bytes
            );
            return refuse("max-value-bytes", &detail);
        }
        if self.recorder_bytes > Size(1 << 30) {
            let detail = format!(
                "{} is more than 1GiB; the node pauses while it copies a recording",
                self.recorder_bytes
            );
            return refuse("recorder-bytes", &detail);
        }
        let rates = [
            ("catch-up-rate", self.catch_up_rate),
            ("region-bandwidth", self.region_bandwidth),
        ];
        for (option, rate) in rates {
            if rate != Size(0) && rate < LEAST_CATCH_UP_RATE {
                let detail = format!(
                    "{rate} per second is less than {LEAST_CATCH_UP_RATE}; owners would time out before they get an answer"
                );
                return refuse(option, &detail);
            }
        }
        if self.max_inflight_bytes < self.max_value_bytes {
            let detail = format!(
                "{} is less than --max-value-bytes {}",
                self.max_inflight_bytes, self.max_value_bytes
            );
            return refuse("max-inflight-bytes", &detail);
        }
        Ok(())
    }
}

/// At a lower rate, two owners that catch up would not get their pages before they time out and ask again.
const LEAST_CATCH_UP_RATE: Size = Size(1 << 20);

/// A handshake takes twice as long, and must end within five seconds.
const LARGEST_REGION_LATENCY: Span = Span(Duration::from_secs(2));

/// A value must fit into a frame between nodes, together with its key, context and metadata.
const LARGEST_VALUE_LIMIT: Size = Size(LARGEST_VALUE_BYTES);

fn refuse(option: &str, detail: &str) -> Result<(), ConfigError> {
    Err(ConfigError::new(option, detail))
}

fn missing(field: &str) -> ConfigError {
    let option = field.replace('_', "-");
    let detail = format!(
        "not set; use --{option}, {}, or {field} in the file",
        layers::variable(&option)
    );
    ConfigError::new(&option, &detail)
}

fn parse_place(text: &str) -> Result<String, String> {
    NodeName::parse(text)
        .map(|_| text.to_owned())
        .map_err(|error| error.0.to_string())
}

fn parse_list<T: FromStr>(text: &str) -> Result<Vec<T>, T::Err> {
    text.split(',')
        .map(str::trim)
        .filter(|item| !item.is_empty())
        .map(str::parse)
        .collect()
}

fn parse_positive(text: &str) -> Result<usize, String> {
    text.parse()
        .ok()
        .filter(|number| *number > 0)
        .ok_or_else(|| format!("{text:?} is not a whole number of at least 1"))
}

fn parse_capacity(text: &str) -> Result<Capacity, String> {
    let number = text.parse().map_err(|_| format!("{text:?} is not a number"))?;
    Capacity::parse(number).map_err(|error| error.to_string())
}

fn parse_partitions(text: &str) -> Result<Partitions, String> {
    let count = text.parse().map_err(|_| format!("{text:?} is not a whole number"))?;
    Partitions::new(count).map_err(|error| error.to_string())
}

fn parse_filter(text: &str) -> Result<String, String> {
    logs::parse_filter(text).map(|_| text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{Args, Command, FromArgMatches};

    pub(super) fn load(flags: &str) -> Result<Config, ConfigError> {
        load_within(flags, None)
    }

    pub(super) fn load_within(flags: &str, memory: Option<Size>) -> Result<Config, ConfigError> {
        let command = Arguments::augment_args(Command::new("test").no_binary_name(true));
        let matches = command
            .try_get_matches_from(flags.split_whitespace())
            .expect("valid flags");
        Config::load_with(
            Arguments::from_arg_matches(&matches).expect("valid flags"),
            |_| None,
            memory,
        )
    }

    #[test]
    fn a_name_and_a_directory_are_enough() {
        let config = load("--name n1 --data-dir d").expect("a valid configuration");
        assert_eq!(
            (config.replicas, config.partitions.count(), config.bootstrap_expect),
            (3, 1024, None)
        );
        assert_eq!(config.http.to_string(), "127.0.0.1:8101");
        assert_eq!(config.drain_timeout.0, Duration::from_secs(20));
    }

    #[test]
    fn conflicting_options_are_refused_by_name() {
        for (flags, says) in [
            (
                "--data-dir d",
                "name: not set; use --name, ANNULUS_NAME, or name in the file",
            ),
            (
                "--name n1",
                "data-dir: not set; use --data-dir, ANNULUS_DATA_DIR, or data_dir in the file",
            ),
            (
                "--name n1 --data-dir d --http a:1 --peer a:1",
                "http: a:1 is also --peer",
            ),
            (
                "--name n1 --data-dir d --peer 0.0.0.0:7101",
                "advertise-peer: nobody can connect to 0.0.0.0:7101",
            ),
            (
                "--name n1 --data-dir d --bootstrap-expect 2",
                "bootstrap-expect: 2 nodes are expected",
            ),
            (
                "--name n1 --data-dir d --bootstrap-expect 3 --join 127.0.0.1:7101,10.0.0.2:1,10.0.0.2:1",
                "name only 2",
            ),
            (
                "--name n1 --data-dir d --max-value-bytes 1GiB",
                "max-value-bytes: 1GiB is more than",
            ),
            (
                "--name n1 --data-dir d --max-inflight-bytes 1KiB",
                "max-inflight-bytes: 1KiB is less than",
            ),
            (
                "--name n1 --data-dir d --region-bandwidth 1MB",
                "region-bandwidth: 1000000B per second is less than 1MiB",
            ),
            (
                "--name n1 --data-dir d --region-latency 3s",
                "region-latency: 3s is more than 2s",
            ),
            (
                "--name n1 --data-dir d --kafka-user mia",
                "kafka-user: needs --kafka-password-file",
            ),
            (
                "--name n1 --data-dir d --http-certificate public",
                "http-certificate: needs --certificate",
            ),
            (
                "--name n1 --data-dir d --heartbeat 0s",
                "heartbeat: 0s is not between 10ms",
            ),
        ] {
            let error = load(flags).expect_err(flags).to_string();
            assert!(error.contains(says), "{flags}: {error}");
        }
    }

    #[test]
    fn its_own_address_in_the_join_list_counts_once() {
        let flags = "--name n1 --data-dir d --join 127.0.0.1:7101,127.0.0.1:7102,127.0.0.1:7103 --bootstrap-expect 3";
        assert!(load(flags).is_ok());
        assert!(
            load("--name n1 --data-dir d --bootstrap-expect 1").is_ok(),
            "a cluster of one node needs no --join"
        );
        assert!(load("--name n1 --data-dir d --join b:1 --bootstrap-expect 2").is_ok());
        assert!(
            load("--name n1 --data-dir d --join nodes:1 --bootstrap-expect 3").is_ok(),
            "a name can stand for several nodes"
        );
    }
}
