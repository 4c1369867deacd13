//! A change of some settings of a bucket, which leaves the others as they are.

use crate::request::Consistency;
use std::collections::BTreeMap;
use std::time::Duration;

use annulus_causality::ConflictPolicy;
use annulus_ring::{Regions, RegionsError};

use crate::failure::Failure;
use crate::request::{BucketSpec, BucketView, Durability, Level, Mode};

/// What happens to one setting.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Patch<T> {
    /// It stays as it is.
    #[default]
    Keep,
    /// It gets the cluster's default.
    Reset,
    /// It gets this value.
    Set(T),
}

impl<T: Clone> Patch<T> {
    /// The value to declare. `None` stands for the default.
    fn over(&self, present: Option<T>) -> Option<T> {
        match self {
            Patch::Keep => present,
            Patch::Reset => None,
            Patch::Set(value) => Some(value.clone()),
        }
    }
}

/// The body of `PATCH /v1/buckets/{bucket}`. [`BucketSpec`] explains the settings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BucketPatch {
    /// Whether the bucket is strong.
    pub consistency: Patch<Consistency>,
    /// The number of copies of each key.
    pub n: Patch<u8>,
    /// The number of copies in each region. Regions that are left out get none.
    pub regions: Patch<BTreeMap<String, u8>>,
    /// The region whose owners coordinate writes.
    pub home: Patch<String>,
    /// The default of `?r=`.
    pub r: Patch<Level>,
    /// The default of `?w=`.
    pub w: Patch<Level>,
    /// The default of `?sloppy=`.
    pub mode: Patch<Mode>,
    /// The default of `?durability=`.
    pub durability: Patch<Durability>,
    /// How concurrent writes are resolved.
    pub conflicts: Patch<ConflictPolicy>,
    /// How long values are kept.
    pub ttl: Patch<Duration>,
    /// The most siblings of a key.
    pub max_siblings: Patch<u16>,
    /// Whether a strong bucket lacks the keys that it has at the source of a standby. A link says so, and an operator accepts the loss.
    pub lacks_keys: Option<bool>,
    /// Whether it is refused if it would drop copies or a region of a bucket that has keys.
    pub keeps_copies: bool,
}

impl BucketPatch {
    /// The whole declaration of a bucket after this change.
    ///
    /// # Errors
    /// [`Failure::Invalid`] if `regions` and `home` are invalid, or do not fit each other.
    pub fn applied_to(&self, present: &BucketView) -> Result<BucketSpec, Failure> {
        let config = &present.config;
        let regions = self.regions_after(present.regions.as_ref())?;
        // With regions, `n` is only their sum.
        let has_own_n = regions.is_none() && present.regions.is_none();
        // Without regions, the majority of one region is the majority of all copies, which is the default.
        let has_regions = regions.is_some();
        let chosen = |level| (has_regions || level != Level::LocalQuorum).then_some(level);
        let consistency = self
            .consistency
            .over(config.placement.is_strong().then_some(Consistency::Strong));
        // A strong bucket has no quorums and no siblings.
        let keeps = consistency != Some(Consistency::Strong) && !config.placement.is_strong();
        Ok(BucketSpec {
            consistency,
            n: self.n.over(has_own_n.then_some(present.n)),

            regions,
            r: self.r.over(chosen(config.r).filter(|_| keeps)),
            w: self.w.over(chosen(config.w).filter(|_| keeps)),
            mode: self.mode.over(keeps.then_some(config.mode)),
            durability: self.durability.over(keeps.then_some(config.durability)),
            conflicts: Some(self.conflicts.over(Some(config.conflicts)).unwrap_or_default()),
            ttl: self.ttl.over(config.ttl),
            max_siblings: self.max_siblings.over(keeps.then_some(config.max_siblings)),
        })
    }

    fn regions_after(&self, present: Option<&Regions>) -> Result<Option<Regions>, Failure> {
        let copies_of = |regions: &Regions| regions.iter().map(|(name, copies)| (name.to_owned(), copies)).collect();
        let home = self.home.over(present.and_then(Regions::home).map(str::to_owned));
        let Some(copies) = self.regions.over(present.map(copies_of)) else {
            return match self.home {
                Patch::Set(_) => Err(Failure::Invalid {
                    parameter: "home",
                    detail: "it needs `regions`, which say where the copies live".to_owned(),
                }),
                Patch::Keep | Patch::Reset => Ok(None),
            };
        };
        let copies = copies.iter().map(|(region, copies)| (region.as_str(), *copies));
        let regions = Regions::new(copies, home.as_deref()).map_err(|error| Failure::Invalid {
            parameter: match error {
                RegionsError::Home { .. } => "home",
                _ => "regions",
            },
            detail: error.to_string(),
        });
        regions.map(Some)
    }
}
