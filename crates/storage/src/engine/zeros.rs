//! Skips the zeros in files that were allocated ahead. Each start of a node looks at many megabytes of them.

use std::fs::File;

use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;

/// Comparing slices is much faster than a loop over bytes.
static BLOCK: [u8; 4096] = [0; 4096];

/// The length of `bytes` without the zeros at their end.
pub(super) fn used_length(mut bytes: &[u8]) -> usize {
    while let Some(before) = bytes.strip_suffix(&BLOCK) {
        bytes = before;
    }
    bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}

/// An offset from which on the file has only zeros, or `u64::MAX` if its file system does not say. This moves the file's position.
///
/// Reading the space that was never written would take most of the time of a start.
pub(super) fn written_end(file: &File) -> u64 {
    let mut end = 0;
    loop {
        let data = seek(file, SeekFrom::Data(end));
        if data == Err(Errno::NXIO) {
            return end;
        }
        match data.and_then(|data| seek(file, SeekFrom::Hole(data))) {
            Ok(hole) if hole > end => end = hole,
            _ => return u64::MAX,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt as _;

    use super::*;

    #[test]
    fn a_byte_after_a_hole_is_found_before_and_after_a_sync() -> std::io::Result<()> {
        let file = tempfile::tempfile()?;
        file.set_len(16 << 20)?;
        // Not every file system can do it.
        let _ = rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, 8 << 20);
        for at in [0, 3 << 20, 12 << 20, (16 << 20) - 1] {
            file.write_all_at(&[1], at)?;
            assert!(written_end(&file) > at);
            file.sync_all()?;
            rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?;
            assert!(written_end(&file) > at);
        }
        Ok(())
    }

    #[test]
    fn the_last_byte_that_is_set_is_found_in_any_block() {
        let mut bytes = vec![0; 2 * BLOCK.len() + 5];
        assert_eq!(used_length(&bytes), 0);
        for at in [0, 4, 5, BLOCK.len() + 4, BLOCK.len() + 5, bytes.len() - 1] {
            bytes[at] = 1;
            assert_eq!(used_length(&bytes), at + 1);
        }
    }
}
