//! How many copies of a bucket's keys live in which region.

use std::collections::BTreeMap;

use annulus_sorting::Gather as _;

use crate::key::Bucket;
use crate::name::MAX_NAME_BYTES;
use crate::ring::MAX_REPLICAS;

/// How many copies of each key live in which region, and which region coordinates writes.
///
/// ```
/// use annulus_ring::Regions;
///
/// let regions = Regions::new([("eu", 3), ("us", 2)], Some("eu"))?;
/// assert_eq!((regions.copies(), regions.copies_in("us"), regions.home()), (5, 2, Some("eu")));
/// assert!(Regions::new([("eu", 3)], Some("us")).is_err());
/// # Ok::<(), annulus_ring::RegionsError>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Regions {
    /// At least one region, each with at least one copy.
    copies: BTreeMap<String, u8>,
    home: Option<String>,
    reserved_for: Option<Bucket>,
}

/// Why copies cannot be placed like this.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RegionsError {
    /// No region is named.
    #[error("name at least one region, such as {{\"eu\":3}}")]
    Empty,
    /// The name of a region is empty or too long.
    #[error("a region's name has 1 to {MAX_NAME_BYTES} bytes")]
    Name,
    /// A region would have no copy.
    #[error("region {region:?} needs at least 1 copy; leave it out if it is to have none")]
    NoCopies {
        /// The region.
        region: String,
    },
    /// There are too many copies in total.
    #[error("a key has at most {MAX_REPLICAS} copies in all regions together, not {got}")]
    TooMany {
        /// The number of copies asked for.
        got: u32,
    },
    /// The home has no copies.
    #[error("the home {home:?} is not one of the regions with copies")]
    Home {
        /// The home asked for.
        home: String,
    },
}

impl Regions {
    /// Checks the names and numbers.
    ///
    /// # Errors
    /// See [`RegionsError`].
    pub fn new<'a>(
        copies: impl IntoIterator<Item = (&'a str, u8)>,
        home: Option<&str>,
    ) -> Result<Regions, RegionsError> {
        let copies: BTreeMap<String, u8> = copies
            .into_iter()
            .map(|(region, copies)| (region.to_owned(), copies))
            .gather();
        if copies.is_empty() {
            return Err(RegionsError::Empty);
        }
        for (region, copies) in &copies {
            if region.is_empty() || region.len() > MAX_NAME_BYTES {
                return Err(RegionsError::Name);
            }
            if *copies == 0 {
                let region = region.clone();
                return Err(RegionsError::NoCopies { region });
            }
        }
        let got = copies.values().copied().map(u32::from).sum();
        if got > u32::from(MAX_REPLICAS) {
            return Err(RegionsError::TooMany { got });
        }
        if let Some(home) = home.filter(|home| !copies.contains_key(*home)) {
            let home = home.to_owned();
            return Err(RegionsError::Home { home });
        }
        Ok(Regions {
            copies,
            home: home.map(str::to_owned),
            reserved_for: None,
        })
    }

    /// The same places, as the placement of this bucket. The ring stores the name, because the bucket is declared only afterwards, and no
    /// other one must take the placement in between.
    #[must_use]
    pub fn reserve(self, bucket: Bucket) -> Regions {
        Regions {
            reserved_for: Some(bucket),
            ..self
        }
    }

    pub(crate) fn without_reservation(self) -> Regions {
        Regions {
            reserved_for: None,
            ..self
        }
    }

    /// See [`Regions::reserve`].
    pub fn reserved_for(&self) -> Option<&Bucket> {
        self.reserved_for.as_ref()
    }

    /// The same places, with other names for some regions. `None` if a new name is invalid.
    pub(crate) fn renamed(&self, names: &BTreeMap<String, String>) -> Option<Regions> {
        let copies = self.copies.iter();
        let copies = copies.map(|(region, copies)| (names.get(region).unwrap_or(region).as_str(), *copies));
        let home = self.home.as_ref().map(|home| names.get(home).unwrap_or(home).as_str());
        Some(Regions {
            reserved_for: self.reserved_for.clone(),
            ..Regions::new(copies, home).ok()?
        })
    }

    /// Whether both have the same copies and the same home.
    pub fn has_same_places(&self, other: &Regions) -> bool {
        (&self.copies, &self.home) == (&other.copies, &other.home)
    }

    /// Each region and its number of copies, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, u8)> {
        self.copies.iter().map(|(region, copies)| (region.as_str(), *copies))
    }

    /// The number of copies in all regions together.
    pub fn copies(&self) -> u8 {
        self.copies.values().sum()
    }

    /// The number of copies in one region.
    pub fn copies_in(&self, region: &str) -> u8 {
        self.copies.get(region).copied().unwrap_or(0)
    }

    /// The region whose owners coordinate writes. Without one, the owners near the client do.
    pub fn home(&self) -> Option<&str> {
        self.home.as_deref()
    }
}
