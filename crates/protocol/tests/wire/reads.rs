//! Reads between nodes, and what their answers leave out.

use annulus_coordinator::Omit;
use annulus_protocol::{Asks, Known, Message, PeerRead};
use proptest::prelude::*;

use crate::strategies::{instant, number, object, result, wire_key};

fn omit() -> impl Strategy<Value = Omit> {
    prop_oneof![
        Just(Omit::Nothing),
        number().prop_map(|digest| Omit::Object { digest }),
        number().prop_map(|digest| Omit::Versions { digest }),
    ]
}

pub(crate) fn asks() -> impl Strategy<Value = Asks> {
    let r = || 1..=16_u8;
    prop_oneof![
        r().prop_map(|r| Asks::Object { r }),
        r().prop_map(|r| Asks::ObjectInRegion { r }),
        Just(Asks::Hints)
    ]
}

pub(crate) fn message() -> impl Strategy<Value = Message> {
    let known = prop_oneof![
        Just(Known::Same),
        object().prop_map(Known::SameVersions),
        object().prop_map(Known::Object)
    ];
    prop_oneof![
        (number(), instant(), number(), wire_key(), omit(), asks()).prop_map(
            |(request, deadline, epoch, at, omit, asks)| Message::Read(PeerRead {
                request,
                deadline,
                epoch,
                at,
                omit,
                asks
            })
        ),
        (number(), result(known)).prop_map(|(request, result)| Message::ReadDone { request, result }),
    ]
}
