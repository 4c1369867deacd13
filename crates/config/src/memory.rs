//! Fits the defaults to the memory that a container or a systemd unit may use.

use std::path::Path;

use super::{Config, Options, Size};

/// What an entry of the replication log takes, and a client's connection with its buffers.
const LOG_ENTRY_BYTES: u64 = 90;
const CONNECTION_BYTES: u64 = 16 << 10;

/// What a busy node with the smallest usual limit needs besides large values in progress.
const OTHER_BYTES: u64 = 384 << 20;

/// The kernel's first version of control groups says "no limit" with a number near the largest one.
const NO_LIMIT: u64 = 1 << 62;

/// The limit of this process's control group. `None` if it has none, or the system is not Linux.
pub fn memory_limit() -> Option<Size> {
    limit_in(|path| std::fs::read_to_string(path).ok())
}

/// The lowest limit of the process's groups and their ancestors. In a container, only the topmost of these directories may exist.
fn limit_in(read: impl Fn(&Path) -> Option<String>) -> Option<Size> {
    let groups = read(Path::new("/proc/self/cgroup"))?;
    let mut limits = Vec::new();
    for line in groups.lines() {
        let [_, controllers, group] = line.splitn(3, ':').collect::<Vec<_>>()[..] else {
            continue;
        };
        let (mount, files): (_, &[&str]) = match controllers {
            "" => ("/sys/fs/cgroup", &["memory.max", "memory.high"]),
            "memory" => ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"]),
            _ => continue,
        };
        for directory in Path::new(group.trim_start_matches('/')).ancestors() {
            let texts = files
                .iter()
                .filter_map(|file| read(&Path::new(mount).join(directory).join(file)));
            limits.extend(texts.filter_map(|text| text.trim().parse::<u64>().ok()));
        }
    }
    limits.into_iter().filter(|bytes| *bytes < NO_LIMIT).min().map(Size)
}

impl Options {
    /// Lowers these defaults until they take less than 60 % of the limit together. The rest is for the index, the queues and the system's cache.
    /// A large value in progress needs many times its size: every owner receives, encodes and logs it, and freed memory is returned late.
    /// `chosen` has the options that the operator has set.
    pub(crate) fn within(self, Size(limit): Size, chosen: &Options) -> Options {
        let mebibytes = |share: u64| Size((limit / share) >> 20 << 20);
        let count = |share: u64, each: u64| usize::try_from(limit / share / each).unwrap_or(usize::MAX).max(1);
        let for_bodies = Size((limit.saturating_sub(OTHER_BYTES) / 16) >> 20 << 20).max(mebibytes(64));
        let one_value = chosen.max_value_bytes.or(self.max_value_bytes);
        Options {
            cache_bytes: self.cache_bytes.min(Some(mebibytes(6))),
            max_inflight_bytes: self.max_inflight_bytes.min(Some(for_bodies)).max(one_value),
            max_log_entries: self.max_log_entries.min(Some(count(16, LOG_ENTRY_BYTES))),
            max_connections: self.max_connections.min(Some(count(4, CONNECTION_BYTES))),
            ..self
        }
    }
}

impl Config {
    /// A warning if the options let the node take more memory than it may have.
    pub fn exceeds(&self, limit: Size) -> Option<String> {
        let (cache, inflight) = (self.cache_bytes, self.max_inflight_bytes);
        (cache.0.saturating_add(inflight.0) > limit.0 / 4 * 3).then(|| {
            format!(
                "--cache-bytes {cache} and --max-inflight-bytes {inflight} leave too little of the {limit} of memory that this process \
                 may use, so the system may kill it; lower them, or raise the limit"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::load_within;

    fn limit(groups: &str, files: &[(&str, &str)]) -> Option<u64> {
        let read = |path: &Path| match path.strip_prefix("/sys/fs/cgroup") {
            Ok(path) => files.iter().find(|(file, _)| path == *file).map(|file| file.1),
            Err(_) => Some(groups),
        };
        limit_in(|path| read(path).map(str::to_owned)).map(|size| size.0)
    }

    #[test]
    fn the_lowest_limit_of_a_group_and_its_ancestors_counts() {
        assert_eq!(limit("0::/\n", &[("memory.max", "512\n")]), Some(512));
        assert_eq!(limit("0::/\n", &[("memory.max", "max\n")]), None);
        let unit = [
            ("a.slice/memory.max", "700"),
            ("a.slice/b:c/memory.max", "max"),
            ("a.slice/b:c/memory.high", "800"),
        ];
        assert_eq!(limit("0::/a.slice/b:c\n", &unit), Some(700));
        let first_version = "5:cpu,cpuacct:/pod\n4:memory:/pod\n0::/\n";
        for (text, bytes) in [("300", Some(300)), ("9223372036854771712", None)] {
            assert_eq!(limit(first_version, &[("memory/memory.limit_in_bytes", text)]), bytes);
        }
    }

    #[test]
    fn a_limit_lowers_only_the_defaults() {
        let load = |flags: &str, limit| load_within(&format!("--name n --data-dir d {flags}"), limit).expect(flags);
        assert_eq!(load("", Some(Size(8 << 30))).to_toml(), load("", None).to_toml());

        let limit = Size(512 << 20);
        let small = load("", Some(limit));
        assert_eq!(
            (small.cache_bytes, small.max_inflight_bytes, small.max_connections),
            (Size(85 << 20), Size(8 << 20), 8192)
        );
        assert_eq!(small.exceeds(limit), None);

        let large = load("--cache-bytes 1Gi", Some(limit));
        assert_eq!(large.cache_bytes, Size(1 << 30));
        assert!(large.exceeds(limit).is_some_and(|text| text.contains("512MiB")));

        let tiny = load("--max-value-bytes 8Mi", Some(Size(64 << 20)));
        assert_eq!(tiny.max_inflight_bytes, Size(8 << 20));
    }
}
