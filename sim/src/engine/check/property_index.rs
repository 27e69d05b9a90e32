//! Maps a property ID to its index in [`PROPERTIES`], with a perfect hash table that is built at
//! compile time.
//!
//! The lookup must be fast: a run performs millions of checks, and each check looks up its property
//! to increment a counter. Property IDs are constants, so the compiler can do most of the work of
//! each lookup.

use super::PROPERTIES;

/// The size of the hash table. Must be a power of two.
const SLOTS: usize = 1 << 12;
/// Marks an unused slot of the hash table.
const EMPTY: u8 = u8::MAX;

/// The multiplier of the hash function. It is found at compile time, by trying odd numbers until no
/// two property IDs collide.
const FACTOR: u64 = {
    let mut factor = 0x9e37_79b9_7f4a_7c15;
    while build_table(factor).is_none() {
        factor += 2;
    }
    factor
};
static ROWS: [u8; SLOTS] = build_table(FACTOR).expect("FACTOR was chosen to avoid collisions");

/// Returns the index of `property` in [`PROPERTIES`].
#[inline]
pub(super) fn row_of(property: &str) -> usize {
    let row = usize::from(ROWS[slot_of(property, FACTOR)]);
    debug_assert_eq!(
        PROPERTIES[row].id(),
        property,
        "the property is in the table"
    );
    row
}

/// Builds the hash table, which maps the hash of a property ID to its index in [`PROPERTIES`].
/// Returns `None` if two IDs collide with the multiplier `factor`.
const fn build_table(factor: u64) -> Option<[u8; SLOTS]> {
    let mut rows = [EMPTY; SLOTS];
    let mut row = 0;
    while row < PROPERTIES.len() {
        let slot = slot_of(PROPERTIES[row].id(), factor);
        if rows[slot] != EMPTY {
            return None;
        }
        rows[slot] = row as u8;
        row += 1;
    }
    Some(rows)
}

/// Hashes a property ID from its first 8 bytes, its last 8 bytes and its length.
#[inline]
const fn slot_of(name: &str, factor: u64) -> usize {
    let name = name.as_bytes();
    let (Some(first), Some(last)) = (name.first_chunk(), name.last_chunk()) else {
        panic!("a property ID has at least 8 bytes");
    };
    let ends = u64::from_le_bytes(*first).wrapping_mul(factor) ^ u64::from_le_bytes(*last);
    let mixed = (ends ^ name.len() as u64).wrapping_mul(factor);
    (mixed >> (u64::BITS - SLOTS.trailing_zeros())) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_property_id_maps_to_its_row() {
        for (row, property) in PROPERTIES.iter().enumerate() {
            assert_eq!(row_of(property.id()), row);
        }
    }
}
