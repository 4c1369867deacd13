//! An object without the contents of its versions, for a replica that is expected to have them.

use crate::codec::{DecodeError, Reader};
use crate::context::CausalContext;
use crate::object::Object;

/// Stands for a filled object. It has the whole context, but only the dots of the versions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Abridged {
    live: CausalContext,
    /// Has no versions.
    rest: Object,
}

impl Abridged {
    /// Abridges a filled object.
    pub fn of(whole: &Object) -> Abridged {
        Abridged {
            live: whole.dots().collect(),
            rest: Object {
                versions: Vec::new(),
                context: whole.context.clone(),
                replaced: whole.replaced.clone(),
            },
        }
    }

    /// An object that has the same effect as the whole one if it is joined into `own`, which must be filled.
    ///
    /// `None` if `own` has never had one of the versions. Then the context alone would remove what that version has replaced, and leave
    /// nothing in its place.
    pub fn completed_by(&self, mut own: Object) -> Option<Object> {
        if !self.live.is_subset(&own.context) {
            return None;
        }
        own.versions.retain(|(dot, _)| self.live.contains(*dot));
        Some(Object {
            versions: own.versions,
            ..self.rest.clone()
        })
    }

    /// Whether a [completed](Abridged::completed_by) object has all versions of the whole one. Otherwise its replica takes some for removed.
    pub fn is_whole_in(&self, completed: &Object) -> bool {
        self.live.count() == completed.versions.len() as u64
    }

    /// Appends the encoding: the dots of the versions, then the object without them.
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.live.encode(out);
        self.rest.encode(out);
    }

    /// Reads the encoding of [`Abridged::encode`].
    pub fn decode(reader: &mut Reader) -> Result<Abridged, DecodeError> {
        let (live, rest) = (CausalContext::decode(reader)?, Object::decode(reader)?);
        if !rest.versions.is_empty() {
            return Err(reader.malformed("abridged object"));
        }
        Ok(Abridged { live, rest })
    }
}
