//! Encodings of the messages for change feeds and their consumers.

use annulus_causality::{DecodeError, Reader, put_bytes};
use annulus_coordinator::{
    Asked, Consumer, ConsumerName, Follower, HeldKeys, HiddenChanges, KeyEvent, KeyState, Part, Place, Removal, Values,
};

use super::value::{Wire, wire_enum, wire_struct};
use crate::changes::{Pull, PullFrom, Pulled};
use crate::message::ConsumerRecord;

wire_struct!(Pull {
    epoch,
    bucket,
    placement,
    prefix,
    part,
    values,
    before,
    from,
    limit,
    gaps_end,
    at_least
});

wire_enum!(PullFrom {
    0 => End,
    1 => Log(place),
    2 => Keys(start),
});

wire_struct!(Pulled {
    events,
    until,
    next_key,
    is_complete,
    covered,
    gaps,
    siblings_shown_by,
    lag,
    behind
});

wire_struct!(Place {
    incarnation,
    batch,
    entry
});

wire_enum!(Values {
    0 => Included,
    1 => LeftOut,
    2 => Exported { receiver, held, follower },
    3 => Digests { from },
    4 => Objects,
});

wire_struct!(HeldKeys { keys, until, asked });
wire_struct!(Follower { checked_loss, barrier });

wire_enum!(Asked {
    0 => All,
    1 => Differing(digests),
    2 => Named,
    3 => Ends,
});

wire_struct!(KeyEvent {
    key,
    id,
    token,
    state,
    revision
});

wire_enum!(KeyState {
    0 => Present { etag, versions },
    1 => Absent { reason },
    2 => Exported(export),
    3 => Digest(digest),
    4 => Object(object),
});

wire_struct!(HiddenChanges { dots, logged_ms });

wire_enum!(Removal {
    0 => Deleted,
    1 => Expired,
});

impl Wire for Part {
    fn put(&self, out: &mut Vec<u8>) {
        (self.number(), self.of()).put(out);
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        let (number, of) = Wire::read(reader, what)?;
        Part::new(number, of).ok_or_else(|| reader.malformed(what))
    }
}

wire_struct!(ConsumerRecord {
    name,
    version,
    by,
    consumer
});

wire_struct!(Consumer {
    bucket,
    prefix,
    part,
    token
});

impl Wire for ConsumerName {
    fn put(&self, out: &mut Vec<u8>) {
        put_bytes(out, self.as_str().as_bytes());
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        Self::parse(&reader.string(what)?).map_err(|_| reader.malformed(what))
    }
}

impl ConsumerRecord {
    /// Appends the encoded record to `out`. Disk and network use the same encoding.
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.put(out);
    }

    /// Decodes a record.
    ///
    /// # Errors
    /// If the bytes are not a valid record.
    pub fn decode(reader: &mut Reader) -> Result<ConsumerRecord, DecodeError> {
        ConsumerRecord::read(reader, "consumer")
    }
}
