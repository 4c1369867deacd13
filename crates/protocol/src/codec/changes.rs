//! Encodings of the messages for change feeds and their consumers.

use annulus_coordinator::{
    Asked, Consumer, Follower, HeldKeys, HiddenChanges, KeyEvent, KeyState, LogPlace, Part, Removal, Values,
};

use super::value::{wire_as, wire_enum, wire_struct};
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

wire_struct!(LogPlace {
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

wire_as! { Part as (u32, u32), |part| (part.number(), part.of()), |(number, of)| Part::new(number, of) }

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
