//! Encodings of reads and writes on replicas.

use annulus_coordinator::Omit;

use super::value::{wire_enum, wire_struct};
use crate::message::{Asks, Delta, DeltaKind, HintOffer, Known, Refusal, WireKey};

wire_struct!(WireKey {
    placement,
    divisions,
    bucket,
    key
});

wire_struct!(Delta { at, dots, object, kind });

wire_enum!(DeltaKind {
    0 => Write,
    1 => Merge,
    2 => Expiry,
});

wire_struct!(HintOffer {
    sequence,
    at,
    dots,
    live,
    context
});

wire_enum!(Refusal {
    0 => Storage,
    1 => Damaged,
    2 => Overloaded,
    3 => NotOwner,
    4 => Expired,
    5 => Recovering,
    6 => HandedOver,
    7 => OldEpoch,
    8 => TooOld,
    9 => Restored,
    10 => Trimmed,
    11 => LacksVersions,
});

wire_enum!(Omit {
    0 => Nothing,
    1 => Object { digest },
    2 => Versions { digest },
});

wire_enum!(Asks {
    0 => Object { r },
    1 => Hints,
    2 => ObjectInRegion { r },
});

wire_enum!(Known {
    0 => Same,
    1 => Object(object),
    2 => Unconfirmed(object),
    3 => SameVersions(object),
});
