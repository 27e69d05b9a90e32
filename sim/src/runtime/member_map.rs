//! A small map from member ID to value, stored as sorted vectors.
//!
//! The simulator looks up a member at every event. With so few members, a linear scan is faster
//! than a `BTreeMap`.

use std::ops::{Index, IndexMut};

use quorate_core::primitives::types::MemberId;

/// A map with one value per member, which iterates in member ID order.
#[derive(Clone, Debug)]
pub(crate) struct MemberMap<T> {
    ids: Vec<MemberId>,
    /// `values[i]` belongs to `ids[i]`.
    values: Vec<T>,
}

impl<T> Default for MemberMap<T> {
    fn default() -> Self {
        Self {
            ids: Vec::new(),
            values: Vec::new(),
        }
    }
}

impl<T> MemberMap<T> {
    fn position(&self, member: MemberId) -> Option<usize> {
        self.ids.iter().position(|id| *id == member)
    }

    pub(crate) fn get(&self, member: &MemberId) -> Option<&T> {
        self.position(*member)
            .map(|position| &self.values[position])
    }

    pub(crate) fn get_mut(&mut self, member: &MemberId) -> Option<&mut T> {
        let position = self.position(*member)?;
        Some(&mut self.values[position])
    }

    pub(crate) fn contains_key(&self, member: &MemberId) -> bool {
        self.ids.contains(member)
    }

    /// Inserts the member's value, replacing any previous value.
    pub(crate) fn insert(&mut self, member: MemberId, value: T) {
        if let Some(position) = self.position(member) {
            self.values[position] = value;
            return;
        }
        let position = self.ids.partition_point(|id| *id < member);
        self.ids.insert(position, member);
        self.values.insert(position, value);
    }

    /// Exchanges the values of two members.
    pub(crate) fn swap(&mut self, one: MemberId, other: MemberId) {
        let [one, other] =
            [one, other].map(|it| self.position(it).expect("the member is in the map"));
        self.values.swap(one, other);
    }

    pub(crate) fn keys(&self) -> impl DoubleEndedIterator<Item = &MemberId> {
        self.ids.iter()
    }

    pub(crate) fn values(&self) -> impl DoubleEndedIterator<Item = &T> {
        self.values.iter()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&MemberId, &T)> {
        self.ids.iter().zip(&self.values)
    }
}

impl<T> Index<&MemberId> for MemberMap<T> {
    type Output = T;

    fn index(&self, member: &MemberId) -> &T {
        self.get(member).expect("the member is in the map")
    }
}

impl<T> IndexMut<&MemberId> for MemberMap<T> {
    fn index_mut(&mut self, member: &MemberId) -> &mut T {
        self.get_mut(member).expect("the member is in the map")
    }
}

impl<T> FromIterator<(MemberId, T)> for MemberMap<T> {
    fn from_iter<I: IntoIterator<Item = (MemberId, T)>>(items: I) -> Self {
        let mut map = Self::default();
        for (member, value) in items {
            map.insert(member, value);
        }
        map
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lookup_works_and_iteration_is_sorted_by_id() {
        let mut map: MemberMap<&str> = [(MemberId(7), "b"), (MemberId(3), "a")]
            .into_iter()
            .collect();
        map.insert(MemberId(5), "x");
        map.insert(MemberId(5), "c");
        let listed: Vec<_> = map.iter().map(|(id, value)| (id.0, *value)).collect();
        assert_eq!(listed, [(3, "a"), (5, "c"), (7, "b")]);
        assert_eq!((map[&MemberId(7)], map.get(&MemberId(4))), ("b", None));
    }
}
