//! Options of a single request. An option that is not set has the bucket's default, or else the cluster's.

use std::time::Duration;

use annulus_api::{Durability, Quorum};

use crate::path;

/// What to do after an attempt of a write that may or may not have taken effect. In a strong bucket, the client always retries a write of a
/// key, because the nodes recognise the retry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnUnknown {
    /// Return the error without a retry.
    #[default]
    Report,
    /// Retry it. If another client has changed the key since the first attempt, the retry may undo that change, or bring a
    /// deleted value back. A context does not always prevent that.
    ///
    /// Increments are never retried. Neither are writes with a [`Condition`](crate::Condition), because the first attempt may
    /// have made the condition false.
    Retry,
}

/// Options of a single request. Reads ignore `w` and `durability`, and writes ignore `r`.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Number of replicas that must answer a read.
    pub r: Option<Quorum>,
    /// Number of replicas that must acknowledge a write.
    pub w: Option<Quorum>,
    /// Whether fallbacks may replace owners that are down (sloppy quorum).
    pub sloppy: Option<bool>,
    /// Time limit for one attempt. The node applies it too.
    pub timeout: Option<Duration>,
    /// What a replica must do before it acknowledges a write.
    pub durability: Option<Durability>,
    /// Time limit for all attempts together. Default: that of the client.
    pub deadline: Option<Duration>,
    /// Maximum number of attempts. Default: that of the client.
    pub attempts: Option<u32>,
    /// Whether to retry a write that may have taken effect.
    pub on_unknown: OnUnknown,
    /// Lets the nearest copy answer a read alone, also without a majority. It may lack the latest writes.
    pub stale: bool,
    /// Names a write, in 1 to 255 visible ASCII characters. For 24 hours, a strong bucket answers the same write with the same name without
    /// doing it again. Default: a random name that lasts as long as the call. Eventual buckets refuse it. [`batch`](crate::Client::batch) and
    /// [`update`](crate::Client::update) ignore it.
    pub idempotency_key: Option<String>,
}

impl Options {
    /// Also retries a write that may have taken effect. Use this if it does no harm that the write may replace one that another client has
    /// made in the meantime. See [`OnUnknown::Retry`].
    ///
    /// ```no_run
    /// # use annulus_client::{Client, Options, Put};
    /// # async fn example(client: Client) -> Result<(), annulus_client::Error> {
    /// client.put("themes", "mia", Put::new("dark"), &Options::default().idempotent()).await?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn idempotent(mut self) -> Self {
        self.on_unknown = OnUnknown::Retry;
        self
    }

    pub(crate) fn read_parameters(&self, path: &mut String) {
        if let Some(r) = self.r {
            path::parameter(path, "r", r.to_string());
        }
        if self.stale {
            path::parameter(path, "stale", "true");
        }
        self.common_parameters(path);
    }

    pub(crate) fn write_parameters(&self, path: &mut String) {
        if let Some(w) = self.w {
            path::parameter(path, "w", w.to_string());
        }
        if let Some(durability) = self.durability {
            path::parameter(path, "durability", durability.to_string());
        }
        self.common_parameters(path);
    }

    fn common_parameters(&self, path: &mut String) {
        if let Some(sloppy) = self.sloppy {
            path::parameter(path, "sloppy", sloppy.to_string());
        }
        self.timeout_parameter(path);
    }

    pub(crate) fn timeout_parameter(&self, path: &mut String) {
        if let Some(timeout) = self.timeout {
            path::parameter(path, "timeout", format!("{}ms", timeout.as_millis().max(1)));
        }
    }
}

/// Selects a page of a bucket's keys. Default: the first page, with all keys.
#[derive(Clone, Debug, Default)]
pub struct Page {
    /// List only keys that start with these bytes.
    pub prefix: Vec<u8>,
    /// Where the page starts: [`Listing::next`](crate::Listing::next) of the previous page.
    pub start: Option<String>,
    /// Maximum number of keys. The node may return fewer.
    pub limit: Option<usize>,
    /// With `false`, the listing fails if too few owners answer. Otherwise it contains the keys known to those that do.
    pub sloppy: Option<bool>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_and_writes_send_only_their_own_options() {
        let options = Options {
            r: Some(Quorum::One),
            w: Some(Quorum::All),
            sloppy: Some(false),
            timeout: Some(Duration::from_millis(750)),
            durability: Some(Durability::Memory),
            ..Options::default()
        };
        let (mut read, mut write) = (String::new(), String::new());
        options.read_parameters(&mut read);
        options.write_parameters(&mut write);
        assert_eq!(read, "?r=one&sloppy=false&timeout=750ms");
        assert_eq!(write, "?w=all&durability=memory&sloppy=false&timeout=750ms");
    }

    #[test]
    fn quorum_in_json_is_a_word_or_a_number() {
        let parsed: Vec<Quorum> = serde_json::from_str(r#"["quorum",2,"3"]"#).expect("valid quorums");
        assert_eq!(
            serde_json::to_string(&parsed).expect("serializable"),
            r#"["quorum",2,3]"#
        );
        assert!(serde_json::from_str::<Quorum>("0").is_err());
    }
}
