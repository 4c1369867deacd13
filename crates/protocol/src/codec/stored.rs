//! How records are stored. The first byte of a link or a declaration tells a whole record from the shorter one of an earlier data format.

use annulus_causality::{DecodeError, Dot, Reader};
use annulus_coordinator::{LineResult, Link};

use super::value::Wire;
use crate::access::AccessRecord;
use crate::groups::Told;
use crate::links::{CheckBasis, ClusterProgress, LinkProgress, LinkRecord};
use crate::message::{BucketRecord, ConsumerRecord};

/// The first byte of a stored link. All fields follow, as in a message. In data format 6, a link's progress also begins with this byte.
const WHOLE: u8 = 11;

/// The first byte of a link's progress.
const PROGRESS: u8 = 12;

/// The first byte of a record that lacks the last fields. Data formats 5 and 6 have these.
const SHORT: u8 = 10;

/// Stores records as messages encode them, after a first byte if they have one.
macro_rules! stored {
    ($($name:ty $(: $first:expr $(=> [$($earlier:pat => $read_earlier:ident),+])?)?),+ $(,)?) => { $(
        impl $name {
            /// Appends the encoding for the disk.
            pub fn encode(&self, out: &mut Vec<u8>) {
                $( out.push($first); )?
                self.put(out);
            }

            /// Decodes a record from the disk.
            ///
            /// # Errors
            /// If the bytes are not a valid record.
            pub fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
                $( match reader.u8("link")? {
                    first if first == $first => {}
                    $($( $earlier => return $read_earlier(reader), )+)?
                    _ => return Err(reader.malformed("form of a link")),
                } )?
                Self::read(reader, stringify!($name))
            }
        }
    )+ };
}

stored!(AccessRecord, ConsumerRecord, Told);
stored!(LinkRecord: WHOLE => [SHORT => short_record]);
stored!(LinkProgress: PROGRESS => [SHORT => short_progress, WHOLE => progress_of_format_6]);
stored!(ClusterProgress: PROGRESS => [WHOLE => cluster_progress_of_format_6]);

/// Reads the fields of a struct that are listed before the `;`. The others get their default values.
macro_rules! read_first {
    ($reader:ident, $name:ident { $($field:ident),+; $($missing:ident),+ }) => {
        $name {
            $( $field: Wire::read($reader, stringify!($field))?, )+
            $( $missing: Default::default(), )+
        }
    };
}

fn short_record(reader: &mut Reader) -> Result<LinkRecord, DecodeError> {
    let mut record = read_first!(reader, LinkRecord { name, version, by, created; link });
    if bool::read(reader, "link")? {
        record.link = Some(read_first!(reader, Link {
            from, covers, role, credentials;
            declared, order, accounts, standby_since, trusts_imports, role_since
        }));
    }
    Ok(record)
}

fn short_progress(reader: &mut Reader) -> Result<LinkProgress, DecodeError> {
    Ok(read_first!(reader, LinkProgress {
        name, version, by, created, access_hash, bucket, source_bucket, source_cluster, position, is_copying, error,
        unconfirmed, current_at_ms, lag_ms, is_source_promoted, is_source_behind, is_source_restored, source_wall_ms, counts;
        checks, source, is_part, handovers, passed
    }))
}

fn progress_of_format_6(reader: &mut Reader) -> Result<LinkProgress, DecodeError> {
    let mut progress = short_progress(reader)?;
    ((progress.checks, progress.source), progress.is_part) = Wire::read(reader, "progress")?;
    Ok(progress)
}

fn cluster_progress_of_format_6(reader: &mut Reader) -> Result<ClusterProgress, DecodeError> {
    let ((created, version), (declared, links_version)) = Wire::read(reader, "progress")?;
    // 2 stands for a hub that has taken no writes.
    let unchecked = reader.u8("progress")? == 1;
    let rest = read_first!(reader, ClusterProgress {
        source_cluster, standby_link, source_error, error, warning, is_copying, differs, current_at_ms, lag_ms, order,
        waits_for, verified, counts, buckets, left_out;
        created, version, declared, links_version, unchecked, handovers
    });
    Ok(ClusterProgress {
        created,
        version,
        declared,
        links_version,
        unchecked,
        ..rest
    })
}

/// Data format 6 has a fourth number, which is no longer used.
impl Wire for CheckBasis {
    fn put(&self, out: &mut Vec<u8>) {
        ((self.source_loss, self.own_loss), (self.equal_as, 0_u64)).put(out);
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        let ((source_loss, own_loss), (equal_as, _)) = <(_, (_, u64))>::read(reader, what)?;
        Ok(CheckBasis {
            source_loss,
            own_loss,
            equal_as,
        })
    }
}

/// In data format 6, the answers that are kept for retries have a list of increments after each value.
pub(super) fn found_with_lineage(reader: &mut Reader) -> Result<LineResult, DecodeError> {
    let (version, _) = <(_, Vec<(bool, (u64, Dot))>)>::read(reader, "result")?;
    Ok(LineResult::Found(version))
}

/// The first byte of a declaration. In data formats 3 to 6, that is the length of the bucket's name, which is never 0.
const WHOLE_DECLARATION: u8 = 0;

impl BucketRecord {
    /// Appends the encoding for the disk.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(WHOLE_DECLARATION);
        self.put(out);
    }

    /// Decodes a declaration from the disk. Data formats 3 to 6 lack the fields after `config`, or store them in other records.
    ///
    /// # Errors
    /// If the bytes are not a valid declaration.
    pub fn decode(reader: &mut Reader) -> Result<BucketRecord, DecodeError> {
        if reader.clone().u8("bucket declaration")? != WHOLE_DECLARATION {
            return Ok(
                read_first!(reader, BucketRecord { bucket, version, by, config; eras, placed, authored, lacks_keys }),
            );
        }
        reader.u8("bucket declaration")?;
        BucketRecord::read(reader, "bucket declaration")
    }
}
