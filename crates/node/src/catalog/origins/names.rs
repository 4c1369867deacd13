//! The names of the consumers that stand for links at their sources.

use annulus_coordinator::{ConsumerName, LINK_CONSUMER_PREFIX, LinkName};
use annulus_ring::{Bucket, MAX_NAME_BYTES};
use xxhash_rust::xxh3::xxh3_64;

const PART_MARK: &str = "_all_";

/// How the names of a bucket's links begin among the consumers of their sources.
pub(crate) fn consumer_prefix(cluster: &str, bucket: &Bucket) -> String {
    let bucket = xxh3_64(bucket.as_str().as_bytes()) as u32;
    format!("{}{bucket:08x}-", cluster_prefix(cluster))
}

pub(super) fn cluster_prefix(cluster: &str) -> String {
    format!("{LINK_CONSUMER_PREFIX}{cluster:.8}-")
}

/// The name of a cluster's link among the consumers of its source.
pub(crate) fn consumer_name(cluster: &str, bucket: &Bucket, link: &LinkName) -> ConsumerName {
    named(consumer_prefix(cluster, bucket), link.as_str())
}

/// The same for one bucket of a link for all buckets. Among thousands of buckets, two may have the same prefix.
pub(crate) fn part_consumer_name(cluster: &str, bucket: &Bucket, link: &LinkName) -> ConsumerName {
    let rest_of_hash = xxh3_64(bucket.as_str().as_bytes()) >> 32;
    let name = named(
        consumer_prefix(cluster, bucket) + PART_MARK,
        &format!("{rest_of_hash:08x}-{link}"),
    );
    debug_assert!(is_part_consumer(name.as_str()), "a shortened name keeps its mark");
    name
}

/// Whether [`part_consumer_name`] has made this name.
pub(crate) fn is_part_consumer(name: &str) -> bool {
    let rest = name.strip_prefix(LINK_CONSUMER_PREFIX);
    rest.and_then(|rest| rest.splitn(3, '-').nth(2))
        .is_some_and(|rest| rest.starts_with(PART_MARK))
}

fn named(prefix: String, rest: &str) -> ConsumerName {
    let mut name = prefix + rest;
    if name.len() > MAX_NAME_BYTES {
        let hash = format!("-{:016x}", xxh3_64(rest.as_bytes()));
        name.replace_range(MAX_NAME_BYTES - hash.len().., &hash);
    }
    ConsumerName::parse(&name).expect("the parts are valid names, and it is short enough")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn long_names_of_links_stay_distinct_at_the_source() {
        let bucket = Bucket::parse("b").unwrap();
        let name = |link: &str| consumer_name("0123456789abcdef", &bucket, &LinkName::parse(link).unwrap());
        assert!(name("dr").as_str().starts_with("link-01234567-") && name("dr").as_str().ends_with("-dr"));
        assert_ne!(name(&"a".repeat(64)), name(&("a".repeat(63) + "b")));
        let long = LinkName::parse(&"a".repeat(64)).unwrap();
        assert!(
            is_part_consumer(part_consumer_name("0123456789abcdef", &bucket, &long).as_str())
                && !is_part_consumer(name("dr").as_str())
        );
    }
}
