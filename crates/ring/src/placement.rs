//! A placement says where the copies of a bucket live. [`Ring::preference_list`](crate::Ring::preference_list) says which nodes have them.

use std::fmt;

use crate::ring::MAX_REPLICAS;

/// The last number of a placement. A session's token has six bits for it.
const LAST: u8 = 63;
/// Set in the number of a strong placement.
const STRONG: u8 = 0x40;

/// How often buckets can be [split off](crate::Layout) in the life of a cluster.
pub const MAX_SPLITS: u8 = 64;

/// Names a set of partitions, with their clocks and logs. Buckets with the same placement share them. This way every owner of a partition
/// stores all of its keys.
///
/// A bucket is declared with a *number*, which begins its stored keys and is part of its tokens. The numbers 1 to [`MAX_REPLICAS`] mean so many
/// copies on any nodes. The ring defines what the others mean, and can change that: [`Ring::shape_of`](crate::Ring::shape_of).
///
/// Buckets that were [split off](crate::Layout) keep their number, and get a *branch* of it. The ring defines what each branch means.
///
/// Each number has a [strong](Placement::strong) twin with the same owners, whose partitions only consensus writes to.
///
/// ```
/// use annulus_ring::Placement;
/// assert_eq!(Placement::numbered(3), Some(Placement::anywhere(3)));
/// assert_eq!(Placement::anywhere(3).fixed_copies(), Some(3));
/// assert_eq!(Placement::numbered(17).and_then(Placement::fixed_copies), None);
/// assert_eq!(Placement::numbered(0), None);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Placement {
    number: u8,
    branch: u8,
}

impl Placement {
    /// This many copies, from 1 to [`MAX_REPLICAS`], on any nodes.
    pub const fn anywhere(copies: u8) -> Placement {
        assert!(copies >= 1 && copies <= MAX_REPLICAS, "a placement has 1 to 16 copies");
        Placement {
            number: copies,
            branch: 0,
        }
    }

    /// All numbers whose meaning the ring defines.
    pub fn all_definable() -> impl Iterator<Item = Placement> {
        (MAX_REPLICAS + 1..=LAST).map(|number| Placement { number, branch: 0 })
    }

    /// So many copies live on any nodes. `None` if the ring defines where they live.
    pub const fn fixed_copies(self) -> Option<u8> {
        match self.eventual() {
            Placement {
                number: copies @ ..=MAX_REPLICAS,
                branch: 0,
            } => Some(copies),
            _ => None,
        }
    }

    /// Whether the ring defines where the copies live.
    pub const fn is_definable(self) -> bool {
        self.fixed_copies().is_none()
    }

    /// The placement with the same owners for strong buckets. They are never split off, so it has no branch.
    #[must_use]
    pub const fn strong(self) -> Placement {
        Placement {
            number: self.number | STRONG,
            branch: 0,
        }
    }

    /// The placement with the same owners for eventual buckets. The ring defines only these.
    #[must_use]
    pub const fn eventual(self) -> Placement {
        Placement {
            number: self.number & !STRONG,
            branch: self.branch,
        }
    }

    /// Whether its buckets are strong.
    pub const fn is_strong(self) -> bool {
        self.number & STRONG != 0
    }

    /// The placement that the declarations of its buckets name: the same number, without a branch.
    #[must_use]
    pub const fn declared(self) -> Placement {
        Placement {
            number: self.number,
            branch: 0,
        }
    }

    /// The number that begins stored keys and the scopes of tokens. It is the same for all branches.
    pub const fn number(self) -> u8 {
        self.number
    }

    /// The declared placement with this number. `None` if there is none.
    pub const fn numbered(number: u8) -> Option<Placement> {
        match number & !STRONG {
            1..=LAST => Some(Placement { number, branch: 0 }),
            _ => None,
        }
    }

    /// Which split has created it, counted from 1. A declared placement has 0.
    pub const fn branch(self) -> u8 {
        self.branch
    }

    /// The placement with the same number and this branch. `None` if there can be no such branch.
    pub const fn with_branch(self, branch: u8) -> Option<Placement> {
        if branch > MAX_SPLITS || (branch > 0 && self.is_strong()) {
            return None;
        }
        Some(Placement {
            number: self.number,
            branch,
        })
    }
}

impl fmt::Display for Placement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.declared().is_definable() { 'r' } else { 'n' };
        let strong = if self.is_strong() { "s" } else { "" };
        write!(f, "{strong}{kind}{}", self.eventual().number)?;
        match self.branch {
            0 => Ok(()),
            branch => write!(f, ".{branch}"),
        }
    }
}
