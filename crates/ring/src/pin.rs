//! A pin keeps the buckets without regions of their own in some regions.

use std::collections::BTreeSet;

use annulus_sorting::Gather as _;

use crate::member::Member;

/// The regions whose members store the buckets that name no regions. Other members are neither owners nor fallbacks of these buckets.
///
/// The default is empty, and allows all members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pin(BTreeSet<String>);

pub(crate) static NO_PIN: Pin = Pin(BTreeSet::new());

impl Pin {
    /// A pin to these regions.
    pub fn new<'a>(regions: impl IntoIterator<Item = &'a str>) -> Pin {
        Pin(regions.into_iter().map(str::to_owned).gather())
    }

    /// The regions, sorted by name.
    pub fn regions(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(String::as_str)
    }

    /// Whether it names no region.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether this member may store the buckets without regions.
    pub fn allows(&self, member: &Member) -> bool {
        self.0.is_empty() || self.0.contains(&member.region)
    }

    /// The same pin without the regions that have none of these members. So it allows at least one of them.
    #[must_use]
    pub fn among(&self, members: &[Member]) -> Pin {
        let has_members = |region: &&str| members.iter().any(|member| member.region == *region);
        Pin::new(self.regions().filter(has_members))
    }

    /// The indexes of the members that it allows, in ascending order.
    pub(crate) fn indexes_in(&self, members: &[Member]) -> Vec<u16> {
        let allowed = members.iter().zip(0..).filter(|(member, _)| self.allows(member));
        allowed.map(|(_, index)| index).collect()
    }

    /// The members that it allows.
    pub(crate) fn select(&self, members: &[Member]) -> Vec<Member> {
        members.iter().filter(|member| self.allows(member)).cloned().collect()
    }
}
