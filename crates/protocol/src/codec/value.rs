//! The basic encodings, and the macros that derive the others. A decoder never allocates more than the received bytes justify.

use std::mem::size_of;
use std::sync::Arc;
use std::time::Duration;

use annulus_causality::{
    Abridged, CausalContext, DecodeError, Dot, Instant, Object, Reader, Timestamp, Version, put_bytes, put_u8,
    put_varint,
};
use bytes::Bytes;

use crate::message::Refusal;

/// A value in a message.
pub(crate) trait Wire: Sized {
    fn put(&self, out: &mut Vec<u8>);

    /// Decodes a value. `what` is the field's name, for the error message.
    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError>;
}

/// An enum whose encoding starts with a tag byte.
pub(crate) trait Tagged {
    /// The tag and name of each variant, in ascending order.
    const VARIANTS: &'static [(u8, &'static str)];

    fn variant(&self) -> &'static str;
}

/// Implements [`Wire`] for a struct. The fields are encoded in the order listed.
macro_rules! wire_struct {
    ($name:ident { $($field:ident),+ $(,)? }) => {
        impl $crate::codec::value::Wire for $name {
            fn put(&self, out: &mut Vec<u8>) {
                let Self { $($field),+ } = self;
                $( $crate::codec::value::Wire::put($field, out); )+
            }

            fn read(
                reader: &mut annulus_causality::Reader,
                _: &'static str,
            ) -> Result<Self, annulus_causality::DecodeError> {
                $( let $field = $crate::codec::value::Wire::read(reader, stringify!($field))?; )+
                Ok(Self { $($field),+ })
            }
        }
    };
}
pub(crate) use wire_struct;

/// Implements [`Wire`] and [`Tagged`] for an enum, from a list of tags, variants and fields.
macro_rules! wire_enum {
    ($name:ident {
        $( $tag:literal => $variant:ident $( ( $($inner:ident),+ ) )? $( { $($field:ident),+ } )? ),+ $(,)?
    }) => {
        impl $crate::codec::value::Wire for $name {
            fn put(&self, out: &mut Vec<u8>) {
                match self {
                    $( Self::$variant $( ( $($inner),+ ) )? $( { $($field),+ } )? => {
                        out.push($tag);
                        $( $( $crate::codec::value::Wire::put($inner, out); )+ )?
                        $( $( $crate::codec::value::Wire::put($field, out); )+ )?
                    } )+
                }
            }

            fn read(
                reader: &mut annulus_causality::Reader,
                what: &'static str,
            ) -> Result<Self, annulus_causality::DecodeError> {
                match reader.u8(what)? {
                    $( $tag => {
                        $( $( let $inner = $crate::codec::value::Wire::read(reader, stringify!($inner))?; )+ )?
                        $( $( let $field = $crate::codec::value::Wire::read(reader, stringify!($field))?; )+ )?
                        Ok(Self::$variant $( ( $($inner),+ ) )? $( { $($field),+ } )?)
                    } )+
                    _ => Err(reader.malformed(what)),
                }
            }
        }

        impl $crate::codec::value::Tagged for $name {
            const VARIANTS: &'static [(u8, &'static str)] = &[ $( ($tag, stringify!($variant)) ),+ ];

            fn variant(&self) -> &'static str {
                match self {
                    $( Self::$variant { .. } => stringify!($variant) ),+
                }
            }
        }
    };
}
pub(crate) use wire_enum;

/// Implements [`Wire`] for types that have their own `encode` and `decode`.
macro_rules! wire_by_itself {
    ($($name:ty),+ $(,)?) => { $(
        impl $crate::codec::value::Wire for $name {
            fn put(&self, out: &mut Vec<u8>) {
                self.encode(out);
            }

            fn read(
                reader: &mut annulus_causality::Reader,
                _: &'static str,
            ) -> Result<Self, annulus_causality::DecodeError> {
                Self::decode(reader)
            }
        }
    )+ };
}
pub(crate) use wire_by_itself;

wire_by_itself!(Abridged, CausalContext, Dot, Object, Timestamp, Version);

/// Encodes integers as varints. Decoding rejects numbers that are too large for the type.
macro_rules! wire_varint {
    ($($name:ty),+) => { $(
        impl Wire for $name {
            fn put(&self, out: &mut Vec<u8>) {
                put_varint(out, *self as u64);
            }

            fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
                Self::try_from(reader.varint(what)?).map_err(|_| reader.malformed(what))
            }
        }
    )+ };
}

wire_varint!(u16, u32, u64, usize);

impl Wire for u8 {
    fn put(&self, out: &mut Vec<u8>) {
        put_u8(out, *self);
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        reader.u8(what)
    }
}

/// Reads `N` bytes that have no length prefix.
pub(crate) fn fixed<const N: usize>(reader: &mut Reader, what: &'static str) -> Result<[u8; N], DecodeError> {
    let mut bytes = [0; N];
    bytes.copy_from_slice(&reader.take(N, what)?);
    Ok(bytes)
}

/// A hash, so it has a fixed length: a varint would make it longer.
impl Wire for u128 {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.to_le_bytes());
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        fixed(reader, what).map(Self::from_le_bytes)
    }
}

/// The value of a counter. It has a fixed length, because a varint would make negative numbers longer.
impl Wire for i128 {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.to_le_bytes());
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        fixed(reader, what).map(Self::from_le_bytes)
    }
}

impl Wire for bool {
    fn put(&self, out: &mut Vec<u8>) {
        put_u8(out, u8::from(*self));
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        match reader.u8(what)? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(reader.malformed(what)),
        }
    }
}

impl Wire for () {
    fn put(&self, _: &mut Vec<u8>) {}

    fn read(_: &mut Reader, _: &'static str) -> Result<Self, DecodeError> {
        Ok(())
    }
}

impl Wire for Bytes {
    fn put(&self, out: &mut Vec<u8>) {
        put_bytes(out, self);
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        reader.bytes(what)
    }
}

impl Wire for String {
    fn put(&self, out: &mut Vec<u8>) {
        put_bytes(out, self.as_bytes());
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        reader.string(what)
    }
}

/// Nanoseconds, as a varint.
impl Wire for Instant {
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.nanos());
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        reader.varint(what).map(Self::from_nanos)
    }
}

/// Whole seconds, then the remaining nanoseconds.
impl Wire for Duration {
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.as_secs());
        put_varint(out, u64::from(self.subsec_nanos()));
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        let seconds = reader.varint(what)?;
        match u32::read(reader, what)? {
            nanos @ 0..1_000_000_000 => Ok(Self::new(seconds, nanos)),
            _ => Err(reader.malformed(what)),
        }
    }
}

impl<T: Wire> Wire for Box<T> {
    fn put(&self, out: &mut Vec<u8>) {
        (**self).put(out);
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        T::read(reader, what).map(Box::new)
    }
}

impl<T: Wire> Wire for Arc<T> {
    fn put(&self, out: &mut Vec<u8>) {
        (**self).put(out);
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        T::read(reader, what).map(Arc::new)
    }
}

impl<T: Wire> Wire for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            None => put_u8(out, 0),
            Some(value) => {
                put_u8(out, 1);
                value.put(out);
            }
        }
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        if bool::read(reader, what)? {
            T::read(reader, what).map(Some)
        } else {
            Ok(None)
        }
    }
}

/// A replica's answer. Answers to clients have their own encoding, see [`annulus_coordinator::Reply`].
impl<T: Wire> Wire for Result<T, Refusal> {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Ok(value) => {
                put_u8(out, 0);
                value.put(out);
            }
            Err(refusal) => {
                put_u8(out, 1);
                refusal.put(out);
            }
        }
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        if bool::read(reader, what)? {
            Refusal::read(reader, what).map(Err)
        } else {
            T::read(reader, what).map(Ok)
        }
    }
}

impl<A: Wire, B: Wire> Wire for (A, B) {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
        self.1.put(out);
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        Ok((A::read(reader, what)?, B::read(reader, what)?))
    }
}

impl<T: Wire> Wire for Vec<T> {
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.len() as u64);
        for item in self {
            item.put(out);
        }
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        let count = reader.count(1, what)?;
        // Do not trust `count`: an item can need more bytes in memory than in the frame.
        let mut items = Self::with_capacity(count.min(reader.remaining() / size_of::<T>().max(1)));
        for _ in 0..count {
            items.push(T::read(reader, what)?);
        }
        Ok(items)
    }
}
