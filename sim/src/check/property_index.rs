//! Where a property stands in the table. Facts are counted by the million, and the names of their properties are constants:
//! so the compiler can do most of the search.

use super::PROPERTIES;

/// Places of the table below; a power of two.
const SLOTS: usize = 1 << 12;
/// A place without a property.
const EMPTY: u8 = u8::MAX;

/// The first factor by which each property has a place of its own.
const FACTOR: u64 = {
    let mut factor = 0x9e37_79b9_7f4a_7c15;
    while build_table(factor).is_none() {
        factor += 2;
    }
    factor
};
static ROWS: [u8; SLOTS] = build_table(FACTOR).expect("it was chosen so");

/// The row of a property in [`PROPERTIES`].
#[inline]
pub(super) fn row_of(property: &str) -> usize {
    let row = usize::from(ROWS[slot_of(property, FACTOR)]);
    debug_assert_eq!(PROPERTIES[row].0, property, "the property is in the table");
    row
}

/// The rows of all properties; `None` if two of them have one place.
const fn build_table(factor: u64) -> Option<[u8; SLOTS]> {
    let mut rows = [EMPTY; SLOTS];
    let mut row = 0;
    while row < PROPERTIES.len() {
        let slot = slot_of(PROPERTIES[row].0, factor);
        if rows[slot] != EMPTY {
            return None;
        }
        rows[slot] = row as u8;
        row += 1;
    }
    Some(rows)
}

/// By the beginning, the end and the length of a name.
#[inline]
const fn slot_of(name: &str, factor: u64) -> usize {
    let name = name.as_bytes();
    let first = name.first_chunk().expect("no name is so short");
    let last = name.last_chunk().expect("no name is so short");
    let ends = u64::from_le_bytes(*first).wrapping_mul(factor) ^ u64::from_le_bytes(*last);
    let mixed = (ends ^ name.len() as u64).wrapping_mul(factor);
    (mixed >> (u64::BITS - SLOTS.trailing_zeros())) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_property_id_maps_to_its_row() {
        for (row, (name, _)) in PROPERTIES.iter().enumerate() {
            assert_eq!(row_of(name), row);
        }
    }
}
