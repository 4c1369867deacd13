//! Causality tracking: dots, causal contexts, sibling versions, and the merge that makes replicas converge.
//!
//! This crate is pure. Time is an argument, there is no I/O, and every function returns the same result on every node. It
//! guarantees:
//!
//! - A [`Dot`] identifies one write and is never reused. Its counter is at least 1.
//! - A [`CausalContext`] is a set of dots in canonical form. Equal sets compare equal and have equal encodings.
//! - [`Object::join`] is the only merge. It is commutative, associative and idempotent under every [`ConflictPolicy`]. Replicas
//!   that have incorporated the same writes therefore hold the same live versions.
//! - [`Object::strip`] removes from a stored object what its replica's clock already records. [`Object::filled`] restores it.
//! - Clusters that have merged each other's [`Export`]s of a key show the same, in whatever order and however often they did so.
//! - Decoding untrusted bytes never panics. It allocates at most a small multiple of the input size.
//!
//! The theory: dotted version vectors (Preguiça et al. 2010; Almeida et al. 2014) and node-wide dot-based clocks (Gonçalves et
//! al., "Anti-Entropy without Merkle Trees, Deletes without Tombstones", SRDS 2017).

mod abridged;
mod birth;
mod codec;
mod context;
mod copies;
mod counter;
mod dot;
mod expiry;
mod linked;
mod object;
mod replacement;
mod run;
mod strong_counter;
mod time;
mod token;
mod total;
mod typed;
mod version;
mod void;

pub use abridged::Abridged;
pub use birth::{Birth, Origin, Reach, Replaced};
pub use codec::{DecodeError, DecodeErrorKind, Reader, put_bytes, put_u8, put_varint};
pub use context::CausalContext;
pub use copies::{Clash, Conflict, Provenance};
pub use counter::{Count, Held, Lifetime, Standing};
pub use dot::{Actor, Dot};
pub use expiry::Era;
pub use linked::{Admitted, Export, Merge, MergeEffect};
pub use object::{ConflictPolicy, Object, etag, revision_of};
pub use replacement::{Contents, Replacement};
pub use run::Span;
pub use time::{HybridClock, Instant, MAX_CLOCK_STEP, MAX_SKEW, SkewError, Timestamp};
pub use token::{MAX_TOKEN_BYTES, TokenError, TokenKey, sealed_bytes};
pub use total::Total;
pub use typed::{
    Change, ChangeError, Contribution, Coordinator, Element, Field, MAX_COLLECTION_BYTES, MAX_ELEMENT_BYTES,
    MAX_ENTRIES, MAX_FIELD_BYTES,
};
pub use version::{MAX_REVISION, Version};
pub use void::Side;
