//! A placement says where the copies of a bucket live. [`Ring::preference_list`](crate::Ring::preference_list) says which nodes have them.

use std::fmt;

use crate::ring::MAX_REPLICAS;

/// The last number of a placement. A session's token has six bits for it.
const LAST: u8 = 63;
/// Set in the number of a strong placement.
const STRONG: u8 = 0x40;

/// Where the copies of a bucket live: so many copies on any nodes, or so many in each of several regions.
///
/// The numbers 1 to [`MAX_REPLICAS`] mean so many copies on any nodes. What the others mean is defined by the ring, and can change:
/// [`Ring::regions_of`](crate::Ring::regions_of).
///
/// Each of these has a [strong](Placement::strong) twin with the same owners, whose partitions only consensus writes to.
///
/// Buckets with the same placement share partitions, with their clocks and logs. This way every owner of a partition stores all of its
/// keys.
///
/// ```
/// use annulus_ring::Placement;
/// assert_eq!(Placement::numbered(3), Some(Placement::anywhere(3)));
/// assert!(Placement::numbered(17).is_some_and(Placement::is_regional));
/// assert_eq!(Placement::numbered(0), None);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Placement(u8);

impl Placement {
    /// This many copies, from 1 to [`MAX_REPLICAS`], on any nodes.
    pub const fn anywhere(copies: u8) -> Placement {
        assert!(copies >= 1 && copies <= MAX_REPLICAS, "a placement has 1 to 16 copies");
        Placement(copies)
    }

    /// All placements whose meaning the ring defines.
    pub fn all_regional() -> impl Iterator<Item = Placement> {
        (MAX_REPLICAS + 1..=LAST).map(Placement)
    }

    /// Whether the ring defines in which regions the copies live.
    pub const fn is_regional(self) -> bool {
        self.eventual().0 > MAX_REPLICAS
    }

    /// The placement with the same owners for strong buckets.
    #[must_use]
    pub const fn strong(self) -> Placement {
        Placement(self.0 | STRONG)
    }

    /// The placement with the same owners for eventual buckets. The ring defines only these.
    #[must_use]
    pub const fn eventual(self) -> Placement {
        Placement(self.0 & !STRONG)
    }

    /// Whether its buckets are strong.
    pub const fn is_strong(self) -> bool {
        self.0 & STRONG != 0
    }

    /// How many copies there are, unless it is [regional](Placement::is_regional).
    pub const fn copies_anywhere(self) -> u8 {
        self.eventual().0
    }

    /// The number that stands for this placement in stored keys, messages and tokens.
    pub const fn number(self) -> u8 {
        self.0
    }

    /// The reverse of [`Placement::number`]. `None` if no placement has this number.
    pub const fn numbered(number: u8) -> Option<Placement> {
        match number & !STRONG {
            1..=LAST => Some(Placement(number)),
            _ => None,
        }
    }
}

impl fmt::Display for Placement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.is_regional() { 'r' } else { 'n' };
        let strong = if self.is_strong() { "s" } else { "" };
        write!(f, "{strong}{kind}{}", self.eventual().0)
    }
}
