//! A map from partitions to values that finds each value without a search.

use crate::PartitionId;

/// A value for some partitions, in the order of their IDs.
///
/// Each request looks up its partition in several maps. A tree would miss the processor's cache at each of its levels. This map instead takes
/// eight bytes for each partition that it lacks, so it does not suit what a node knows of each of its peers.
///
/// ```
/// use annulus_ring::{PartitionMap, Partitions, Placement};
///
/// let partition = Partitions::default().id(Placement::anywhere(3), 7);
/// let mut writes = PartitionMap::<u64>::default();
/// *writes.get_or_default(partition) += 1;
/// assert_eq!(Vec::from_iter(writes.iter()), [(partition, &1)]);
/// ```
#[derive(Clone, Debug)]
pub struct PartitionMap<T> {
    /// Sorted. There are only a few.
    rows: Vec<Row<T>>,
    len: usize,
}

/// The partitions of one placement and size.
#[derive(Clone, Debug)]
struct Row<T> {
    /// The one with the index 0.
    first: PartitionId,
    values: Vec<Option<Box<T>>>,
}

impl<T> Default for PartitionMap<T> {
    fn default() -> Self {
        PartitionMap {
            rows: Vec::new(),
            len: 0,
        }
    }
}

impl<T> PartitionMap<T> {
    /// The number of values.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether it has no value.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The value of a partition.
    pub fn get(&self, partition: PartitionId) -> Option<&T> {
        let row = self.rows.iter().find(|row| row.first == with_index(partition, 0))?;
        row.values.get(partition.index as usize)?.as_deref()
    }

    /// The value of a partition, to change it.
    pub fn get_mut(&mut self, partition: PartitionId) -> Option<&mut T> {
        self.existing_slot(partition)?.as_deref_mut()
    }

    /// The value of a partition, which gets the default if it has none.
    pub fn get_or_default(&mut self, partition: PartitionId) -> &mut T
    where
        T: Default,
    {
        let slot = slot(&mut self.rows, partition);
        self.len += usize::from(slot.is_none());
        slot.get_or_insert_default()
    }

    /// Sets the value of a partition.
    pub fn insert(&mut self, partition: PartitionId, value: T) {
        match slot(&mut self.rows, partition) {
            Some(before) => **before = value,
            empty => {
                *empty = Some(Box::new(value));
                self.len += 1;
            }
        }
    }

    /// Removes the value of a partition, and returns it.
    pub fn remove(&mut self, partition: PartitionId) -> Option<T> {
        let value = self.existing_slot(partition)?.take()?;
        self.len -= 1;
        Some(*value)
    }

    /// All values, in order.
    pub fn iter(&self) -> impl Iterator<Item = (PartitionId, &T)> {
        self.rows.iter().flat_map(|row| {
            let slots = (0..).zip(&row.values);
            slots.filter_map(|(index, value)| Some((with_index(row.first, index), value.as_deref()?)))
        })
    }

    /// Removes all values, and returns them in order.
    pub fn take_all(&mut self) -> impl Iterator<Item = (PartitionId, T)> + use<T> {
        std::mem::take(self).rows.into_iter().flat_map(|Row { first, values }| {
            let slots = (0..).zip(values);
            slots.filter_map(move |(index, value)| Some((with_index(first, index), *value?)))
        })
    }

    fn existing_slot(&mut self, partition: PartitionId) -> Option<&mut Option<Box<T>>> {
        let row = self.rows.iter_mut().find(|row| row.first == with_index(partition, 0))?;
        row.values.get_mut(partition.index as usize)
    }
}

impl<T> Extend<(PartitionId, T)> for PartitionMap<T> {
    fn extend<I: IntoIterator<Item = (PartitionId, T)>>(&mut self, values: I) {
        for (partition, value) in values {
            self.insert(partition, value);
        }
    }
}

fn slot<T>(rows: &mut Vec<Row<T>>, partition: PartitionId) -> &mut Option<Box<T>> {
    let (first, index) = (with_index(partition, 0), partition.index as usize);
    let row = rows
        .binary_search_by_key(&first, |row| row.first)
        .unwrap_or_else(|place| {
            let values = Vec::new();
            rows.insert(place, Row { first, values });
            place
        });
    let values = &mut rows[row].values;
    if values.len() <= index {
        values.resize_with(index + 1, || None);
    }
    &mut values[index]
}

fn with_index(mut partition: PartitionId, index: u32) -> PartitionId {
    partition.index = index;
    partition
}
