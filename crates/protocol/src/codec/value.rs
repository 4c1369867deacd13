//! The basic encodings, and the macros that derive the others. A decoder never allocates more than the received bytes justify.

use std::mem::size_of;
use std::sync::Arc;
use std::time::Duration;

use annulus_causality::{
    Abridged, CausalContext, DecodeError, Dot, Instant, Object, Reader, Timestamp, Version, put_bytes, put_u8,
    put_varint,
};
use annulus_coordinator::{AccountName, ConsumerName, LinkName};
use annulus_ring::Bucket;
use bytes::Bytes;

use crate::message::Refusal;

/// A value in a message, or in a stored record.
pub trait Wire: Sized {
    /// Appends the encoding.
    fn put(&self, out: &mut Vec<u8>);

    /// Decodes a value. `what` is the field's name, for the error message.
    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError>;
}

/// An enum whose encoding starts with a tag byte.
pub trait Tagged {
    /// The tag and name of each variant, in ascending order.
    const VARIANTS: &'static [(u8, &'static str)];

    /// The name of this variant.
    fn variant(&self) -> &'static str;
}

/// Implements [`Wire`] for a struct. The fields are encoded in the order listed.
#[macro_export]
macro_rules! wire_struct {
    ($name:ident { $($field:ident),+ $(,)? }) => {
        impl $crate::Wire for $name {
            fn put(&self, out: &mut Vec<u8>) {
                let Self { $($field),+ } = self;
                $( $crate::Wire::put($field, out); )+
            }

            fn read(
                reader: &mut annulus_causality::Reader,
                _: &'static str,
            ) -> Result<Self, annulus_causality::DecodeError> {
                $( let $field = $crate::Wire::read(reader, stringify!($field))?; )+
                Ok(Self { $($field),+ })
            }
        }
    };
}
pub(crate) use wire_struct;

/// Implements [`Wire`] and [`Tagged`] for an enum, from a list of tags, variants and fields. A tag after `;` is only in stored data.
#[macro_export]
macro_rules! wire_enum {
    ($name:ident {
        $( $tag:literal => $variant:ident $( ( $($inner:ident),+ ) )? $( { $($field:ident),+ } )? ),+ $(,)?
        $( ; $stored_tag:literal => $read_stored:ident )?
    }) => {
        impl $crate::Wire for $name {
            fn put(&self, out: &mut Vec<u8>) {
                match self {
                    $( Self::$variant $( ( $($inner),+ ) )? $( { $($field),+ } )? => {
                        out.push($tag);
                        $( $( $crate::Wire::put($inner, out); )+ )?
                        $( $( $crate::Wire::put($field, out); )+ )?
                    } )+
                }
            }

            fn read(
                reader: &mut annulus_causality::Reader,
                what: &'static str,
            ) -> Result<Self, annulus_causality::DecodeError> {
                match reader.u8(what)? {
                    $( $tag => {
                        $( $( let $inner = $crate::Wire::read(reader, stringify!($inner))?; )+ )?
                        $( $( let $field = $crate::Wire::read(reader, stringify!($field))?; )+ )?
                        Ok(Self::$variant $( ( $($inner),+ ) )? $( { $($field),+ } )?)
                    } )+
                    $( $stored_tag => $read_stored(reader), )?
                    _ => Err(reader.malformed(what)),
                }
            }
        }

        impl $crate::Tagged for $name {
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
        impl $crate::Wire for $name {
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

/// Implements [`Wire`] for a type that is encoded as another one, from the conversions there and back. The way back may fail.
macro_rules! wire_as {
    ($name:ty as $other:ty, $there:expr, $back:expr) => {
        impl $crate::Wire for $name {
            fn put(&self, out: &mut Vec<u8>) {
                let there: fn(&Self) -> $other = $there;
                $crate::Wire::put(&there(self), out);
            }

            fn read(
                reader: &mut annulus_causality::Reader,
                what: &'static str,
            ) -> Result<Self, annulus_causality::DecodeError> {
                let back: fn($other) -> Option<Self> = $back;
                back($crate::Wire::read(reader, what)?).ok_or_else(|| reader.malformed(what))
            }
        }
    };
}
pub(crate) use wire_as;

/// Implements [`Wire`] for names, which are text that their `parse` checks.
macro_rules! wire_name {
    ($($name:ty),+) => { $(
        impl Wire for $name {
            fn put(&self, out: &mut Vec<u8>) {
                put_bytes(out, self.as_str().as_bytes());
            }

            fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
                reader.parse_string(what, |name| Self::parse(name).ok())
            }
        }
    )+ };
}

wire_name!(AccountName, Bucket, ConsumerName, LinkName);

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

/// Bytes without a length prefix.
impl<const N: usize> Wire for [u8; N] {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self);
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        let mut bytes = [0; N];
        bytes.copy_from_slice(&reader.take(N, what)?);
        Ok(bytes)
    }
}

// A hash, so it has a fixed length: a varint would make it longer.
wire_as! { u128 as [u8; 16], |hash| hash.to_le_bytes(), |bytes| Some(u128::from_le_bytes(bytes)) }

// The value of a counter. It has a fixed length, because a varint would make negative numbers longer.
wire_as! { i128 as u128, |count| count.cast_unsigned(), |bits| Some(bits.cast_signed()) }

wire_as! { bool as u8, |flag| u8::from(*flag), |byte| (byte <= 1).then_some(byte == 1) }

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

// Nanoseconds, as a varint.
wire_as! { Instant as u64, |at| at.nanos(), |nanos| Some(Instant::from_nanos(nanos)) }

wire_as! {
    Duration as (u64, u32),
    |duration| (duration.as_secs(), duration.subsec_nanos()),
    |(seconds, nanos)| (nanos < 1_000_000_000).then(|| Duration::new(seconds, nanos))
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
        let start = out.len();
        for item in self {
            item.put(out);
        }
        debug_assert!(out.len() - start >= self.len(), "each item has at least one byte");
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
