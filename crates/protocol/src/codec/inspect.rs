//! Encodings of explanations: the questions about a key or a node, their answers, and the timeline of a forwarded request.

use std::borrow::Cow;

use annulus_api::{HintsFor, PeerLag, Storage};
use annulus_causality::{DecodeError, Reader, put_bytes};
use annulus_coordinator::{CopiesReport, ImpairedCopy, Load, Micros, NodeReport, Step, Timeline};

use super::value::{Wire, wire_as, wire_enum, wire_struct};
use crate::inspect::{Finding, KeyFinding, Outline, Question, SizeSample, VersionOutline};

wire_enum!(Question { 0 => Key(at), 1 => Node, 2 => History, 3 => Sample { placement, from } });
wire_enum!(Finding { 0 => Key(finding), 1 => Node(report), 2 => History(steps), 3 => Sample(sample) });
wire_struct!(SizeSample { covered, buckets, next });
wire_struct!(KeyFinding {
    copy,
    hinted,
    hinted_for
});
wire_struct!(Outline { versions, context });
wire_struct!(VersionOutline {
    dot,
    modified,
    expires,
    bytes,
    born_as,
    content_hash
});

wire_struct!(NodeReport {
    not_ready,
    uptime_seconds,
    load,
    storage,
    partitions_recovering,
    recovering,
    peers,
    unreached,
    hints,
    warnings,
    copies
});
wire_struct!(CopiesReport {
    is_serving,
    impaired,
    has_more
});
wire_struct!(ImpairedCopy {
    partition,
    is_recovering,
    counts_up_to,
    counts_in_region_up_to,
    coordinates_sloppy
});
wire_struct!(Load {
    window,
    requests,
    errors,
    latencies
});
wire_struct!(Storage {
    keys,
    bytes,
    free_bytes,
    min_free_bytes,
    is_full
});
wire_struct!(PeerLag {
    name,
    behind,
    ahead,
    partitions
});
wire_struct!(HintsFor { owner, count, bytes });

wire_struct!(Timeline { took, steps });
wire_struct!(Step {
    name,
    detail,
    start,
    took,
    depth
});

wire_as! { Micros as u32, |micros| micros.0, |micros| Some(Micros(micros)) }

impl Wire for Cow<'static, str> {
    fn put(&self, out: &mut Vec<u8>) {
        put_bytes(out, self.as_bytes());
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        reader.string(what).map(Cow::Owned)
    }
}
